// Tests of the signals that other programs send to "confman run".

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// syncSignals returns once a child has handled the signals that were sent so far. That child must note
// "usr2" on SIGUSR2. Pending signals arrive in the order of their numbers, so this takes two rounds.
func (svc *service) syncSignals() {
	svc.tb.Helper()
	count := func() int { return strings.Count(strings.Join(svc.readNotes(), " "), "usr2") }
	for range 2 {
		before := count()
		svc.cmd.Process.Signal(syscall.SIGUSR2)
		eventually(svc.tb, waitTimeout, func() error {
			if count() == before {
				return fmt.Errorf("got the notes %q, want another usr2", svc.readNotes())
			}
			return nil
		})
	}
}

// checkNotesWithoutSync is checkNotes without the notes of syncSignals.
func (svc *service) checkNotesWithoutSync(t *testing.T, want ...string) {
	t.Helper()
	got := slices.DeleteFunc(svc.readNotes(), func(note string) bool { return note == "usr2" })
	if !slices.Equal(got, want) {
		t.Errorf("got the notes %q, want %q", got, want)
	}
}

// threadDumper survives SIGQUIT, as a JVM does. Its sleep is in the background, so it ignores Ctrl-\.
const threadDumper = `trap 'echo dump >>notes' QUIT; trap 'echo usr2 >>notes' USR2; ` + noteScript

// startAndQuit starts a threadDumper in one of quitModes, and sends SIGQUIT once it runs beside others.
func (s *shell) startAndQuit(mode, ns, kill string, others int) *service {
	s.tb.Helper()
	args := dumperArgs(mode, ns, kill)
	var svc *service
	var keyboard *os.File
	if mode == "terminal" {
		svc, keyboard = s.startOnTerminal(args...)
	} else {
		svc = s.startDetached(args...)
	}
	svc.waitForNote("1")
	s.waitForPrograms(ns, fmt.Sprintf(`(?s)(running.*){%d}`, others+1))
	if keyboard != nil {
		keyboard.WriteString("\x1c")
	} else {
		svc.cmd.Process.Signal(syscall.SIGQUIT)
	}
	svc.waitForNote("dump")
	return svc
}

var quitModes = []string{"detached", "rolling", "terminal"}

func dumperArgs(mode, ns, kill string) []string {
	return []string{fmt.Sprint("-rolling=", mode == "rolling"), "-healthy", "1s", "-kill", kill, ns, "--", "sh", "-c", threadDumper}
}

// TestThreadDump checks that a service which survives SIGQUIT gets it once, and gets the next change
// after -kill.
func TestThreadDump(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for _, mode := range quitModes {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			ns := "dump-" + mode
			n.put(t, ns, "LEVEL", "1")
			s := newShell(t, adminKey, n)
			svc := s.startAndQuit(mode, ns, "3s", 0)
			svc.syncSignals()
			s.mustRun("set", ns, "LEVEL=2", "-wait", "2m")
			svc.waitForNote("2")
			svc.checkNotesWithoutSync(t, "1", "dump", "2")
		})
	}
}

// TestWaitDuringSIGQUIT checks that a service which may be draining after SIGQUIT gets no change, and
// that -wait does not succeed meanwhile, although another instance has the change.
func TestWaitDuringSIGQUIT(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for _, mode := range quitModes {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			ns := "quit-wait-" + mode
			n.put(t, ns, "LEVEL", "1")
			other := newShell(t, adminKey, n).startDetached(dumperArgs(mode, ns, "1h")...)
			s := newShell(t, adminKey, n)
			svc := s.startAndQuit(mode, ns, "1h", 1)
			if code, _, stderr := s.run("", "set", ns, "LEVEL=2", "-wait", "8s"); code != 1 {
				t.Errorf("-wait exited with %d: %s", code, stderr)
			}
			other.waitForNote("2")
			svc.checkNotes("1", "dump")
			svc.stop(7)
		})
	}
}

// TestStopDuringRestart checks that a worker which drains for a change is not asked again when the
// supervisor is stopped, even if that signal arrives twice. Many take a second signal as an order to
// kill their task.
func TestStopDuringRestart(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for name, test := range map[string]struct {
		stopSignal string
		sent       syscall.Signal
		onTerminal bool
	}{
		"term":        {"TERM", syscall.SIGTERM, false},
		"terminal":    {"TERM", syscall.SIGTERM, true},
		"replaced":    {"INT", syscall.SIGTERM, false},
		"stop-signal": {"INT", syscall.SIGINT, false},
		"usr1":        {"USR1", syscall.SIGTERM, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ns := "stop-restart-" + name
			n.put(t, ns, "LEVEL", "1")
			worker := `trap 'echo asked >>notes' ` + test.stopSignal + `; trap 'echo usr2 >>notes' USR2
				echo "$LEVEL" >>notes; until [ -e finish ]; do sleep 0.02; done`
			args := []string{"-stop-signal", test.stopSignal, "-healthy", "0s", "-kill", "1h", ns, "--", "sh", "-c", worker}
			s := newShell(t, adminKey, n)
			var svc *service
			if test.onTerminal {
				svc, _ = s.startOnTerminal(args...)
			} else {
				svc = s.startDetached(args...)
			}
			finish := func() { writeFile(t, filepath.Join(svc.cmd.Dir, "finish"), "") }
			t.Cleanup(finish)
			svc.waitForNote("1")
			n.put(t, ns, "LEVEL", "2")
			svc.waitForNote("asked")

			sentAt := time.Now()
			svc.cmd.Process.Signal(test.sent)
			svc.syncSignals()
			svc.checkNotesWithoutSync(t, "1", "asked")
			repeatSignal(svc.cmd.Process, test.sent, sentAt)
			svc.syncSignals()
			svc.checkNotesWithoutSync(t, "1", "asked")

			time.Sleep(signalRepeatWindow)
			svc.cmd.Process.Signal(test.sent) // this one is meant as a second
			svc.waitForNote("asked")
			finish()
			svc.waitForExit(0)
			svc.checkNotesWithoutSync(t, "1", "asked", "asked")
		})
	}
}

// TestStopAfterScriptMissedRestart checks that SIGTERM stops a server whose start script was still
// running when the stop signal of a restart arrived.
func TestStopAfterScriptMissedRestart(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for _, name := range []string{"QUIT", "WINCH"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ns := "missed-restart-" + strings.ToLower(name)
			n.put(t, ns, "LEVEL", "1")
			script := `trap 'missed=1' ` + name + `; echo script >>notes
				until [ "$missed" ]; do sleep 0.02; done; exec sh -c "$0"`
			server := `trap 'echo drained >>notes; exit 0' ` + name + `
				echo server >>notes; while :; do sleep 0.02; done`
			args := []string{"-stop-signal", name, "-healthy", "0s", "-kill", "1h", ns, "--", "sh", "-c", script, server}
			svc := newShell(t, adminKey, n).startDetached(args...)
			svc.waitForNote("script")
			n.put(t, ns, "LEVEL", "2")
			svc.waitForNote("server")
			svc.cmd.Process.Signal(syscall.SIGTERM)
			svc.waitForNote("drained")
			svc.waitForExit(0)
			svc.checkNotes("script", "server", "drained")
		})
	}
}

var jobControlSignals = map[string]syscall.Signal{
	"TSTP": syscall.SIGTSTP, "TTIN": syscall.SIGTTIN, "TTOU": syscall.SIGTTOU,
}

// jobControlScript notes each of jobControlSignals by name.
const jobControlScript = `for s in TSTP TTIN TTOU; do trap "echo $s >>notes" $s; done
	trap 'echo usr2 >>notes' USR2; ` + noteScript

// TestJobControlWithoutTerminal checks that the child gets the signals of job control, and that the
// supervisor keeps applying changes.
func TestJobControlWithoutTerminal(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "job-control-detached"
	n.put(t, ns, "LEVEL", "1")
	svc := newShell(t, adminKey, n).startDetached("-healthy", "0s", "-kill", "1h", ns, "--", "sh", "-c", jobControlScript)
	svc.waitForNote("1")
	for name, sig := range jobControlSignals {
		svc.cmd.Process.Signal(sig)
		svc.waitForNote(name)
	}
	n.put(t, ns, "LEVEL", "2")
	svc.waitForNote("2")
	svc.stop(7)
}

// TestJobControlOnTerminal checks that the supervisor leaves those signals to the terminal. They do
// not suspend it here, because no shell controls its process group.
func TestJobControlOnTerminal(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "job-control-terminal"
	n.put(t, ns, "LEVEL", "1")
	svc, keyboard := newShell(t, adminKey, n).startOnTerminal("-healthy", "0s", ns, "--", "sh", "-c", jobControlScript)
	svc.waitForNote("1")
	keyboard.WriteString("\x1a") // Ctrl-Z
	svc.waitForNote("TSTP")
	for _, sig := range jobControlSignals {
		svc.cmd.Process.Signal(sig)
	}
	svc.syncSignals()
	svc.checkNotesWithoutSync(t, "1", "TSTP")
	svc.stop(7)
}

// TestProcessGroups checks that, without a terminal, signals to the process group of the child or of
// the supervisor do not reach the other directly.
func TestProcessGroups(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "process-groups"
	n.put(t, ns, "LEVEL", "1")
	const script = `trap '' TERM; kill 0
		trap 'echo asked >>notes' TERM; trap 'echo usr2 >>notes' USR2; echo $$ >pid
		echo "$LEVEL" >>notes; until [ -e finish ]; do sleep 0.1; done; rm finish`
	svc := newShell(t, adminKey, n).startDetached("-healthy", "0s", "-kill", "1h", ns, "--", "sh", "-c", script)
	finish := func() { writeFile(t, filepath.Join(svc.cmd.Dir, "finish"), "") }
	t.Cleanup(finish)
	svc.waitForNote("1")
	n.put(t, ns, "LEVEL", "2") // the supervisor has outlived "kill 0", and still applies changes
	svc.waitForNote("asked")
	finish()
	svc.waitForNote("2")

	// Two signals in a row could merge, so the supervisor is paused until a direct one would be handled.
	var child int
	fmt.Sscan(text(t, filepath.Join(svc.cmd.Dir, "pid")), &child)
	svc.cmd.Process.Signal(syscall.SIGSTOP)
	defer svc.cmd.Process.Signal(syscall.SIGCONT)
	syscall.Kill(-svc.cmd.Process.Pid, syscall.SIGTERM)
	syscall.Kill(child, syscall.SIGUSR2)
	eventually(t, waitTimeout, func() error {
		if !slices.Contains(svc.readNotes(), "usr2") {
			return fmt.Errorf("got the notes %q, want usr2", svc.readNotes())
		}
		return nil
	})
	svc.cmd.Process.Signal(syscall.SIGCONT)
	svc.syncSignals()
	finish()
	svc.waitForExit(0)
	svc.checkNotesWithoutSync(t, "1", "asked", "2", "asked")
}
