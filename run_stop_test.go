// Tests of how "confman run" stops an application and the processes that it leaves behind.

package main

import (
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// startDetached starts a service that has no terminal.
func (s *shell) startDetached(args ...string) *service {
	s.tb.Helper()
	svc := s.prepareService(args...)
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	svc.start()
	return svc
}

// TestStopSignal checks that the child gets the stop signal at a restart, and in place of SIGTERM, and
// that a stop with it during probation is no failure.
func TestStopSignal(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for name, sig := range map[string]syscall.Signal{"WINCH": syscall.SIGWINCH, "usr2": syscall.SIGTERM, "SIGHUP": syscall.SIGHUP} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ns := "stop-" + strings.ToLower(name)
			n.put(t, ns, "LEVEL", "1")
			child := `trap 'echo drained >>notes; kill $!; exit 0' ` + signalName(name) + `; trap 'echo cut >>notes; exit 1' TERM
				sleep 600 & echo "$LEVEL" >>notes; wait`
			svc := newShell(t, adminKey, n).startDetached("-stop-signal", name, "-healthy", "1h", "-kill", "1h", ns, "--", "sh", "-c", child)
			svc.waitForNote("1")
			n.put(t, ns, "LEVEL", "2")
			svc.waitForNote("2")
			svc.cmd.Process.Signal(sig)
			svc.waitForExit(0)
			svc.checkNotes("1", "drained", "2", "drained")
			if programs := n.listPrograms(t, ns); slices.ContainsFunc(programs, func(p runningProgram) bool { return p.State == stateFailed }) {
				t.Errorf("got %+v, want no failure", programs)
			}
		})
	}

	n.put(t, "stop-status", "LEVEL", "1")
	s := newShell(t, adminKey, n)
	svc := s.startDetached("-stop-signal", "USR1", "-healthy", "0s", "stop-status", "--", "sh", "-c", "echo up >>notes; exec sleep 600")
	svc.waitForNote("up")
	svc.stop(-1)
	if got := svc.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != syscall.SIGTERM {
		t.Errorf("the supervisor has died of %v, want the signal that it was stopped with", got)
	}
	for _, line := range []string{"KILL web -- true", "QUIT -once web -- true", "HUP -signal hup web -- true", "QUIT -file a.env web"} {
		s.wantExit(2, "", "run -stop-signal "+line, "-stop-signal")
	}
}

// TestStopSignalOnTerminal checks that neither a resize nor the server's own signals to its process
// group end the service, and that a request to stop still does.
func TestStopSignalOnTerminal(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for name, stop := range map[string]syscall.Signal{"winch": syscall.SIGTERM, "quit": syscall.SIGQUIT} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ns := "terminal-" + name
			n.put(t, ns, "LEVEL", "1")
			// Like Apache's prefork module, it ends its workers with a signal to the whole group.
			child := `trap 'trap "" TERM; kill 0; echo drained >>notes; exit 0' ` + signalName(name) + `
				sleep 600 & echo "$LEVEL" >>notes; wait`
			args := []string{"-stop-signal", name, "-healthy", "1h", "-kill", "1h", ns, "--", "sh", "-c", child}
			ptmx, tty := openTerminal(t)
			defer ptmx.Close()
			defer tty.Close()
			svc := newShell(t, adminKey, n).prepareService(args...)
			svc.cmd.Stdin = tty
			svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
			svc.start()
			svc.waitForNote("1")
			syscall.Kill(-svc.cmd.Process.Pid, syscall.SIGWINCH)
			n.put(t, ns, "LEVEL", "2")
			svc.waitForNote("2")
			svc.cmd.Process.Signal(stop)
			svc.waitForExit(0)
			svc.checkNotes("1", "drained", "2", "drained")
		})
	}
}

// TestStopSignalIgnored checks that the supervisor says why it does not exit.
func TestStopSignalIgnored(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "stop-ignored"
	n.put(t, ns, "LEVEL", "1")
	const child = "echo up >>notes; until [ -e finish ]; do sleep 0.1; done"
	svc := newShell(t, adminKey, n).startDetached("-stop-signal", "WINCH", "-healthy", "0s", "-kill", "1s", ns, "--", "sh", "-c", child)
	svc.waitForNote("up")
	svc.cmd.Process.Signal(syscall.SIGTERM)
	svc.waitForStderr("exec")
	writeFile(t, svc.cmd.Dir+"/finish", "")
	svc.waitForExit(0)
}

// TestExitAfterSignal checks which exits a forwarded signal excuses.
func TestExitAfterSignal(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err   error
		after time.Duration
		want  bool
	}{
		"by that signal":    {signalError(syscall.SIGUSR1), time.Minute, true},
		"with its status":   {exitStatus(128 + syscall.SIGUSR1), time.Minute, true},
		"at once":           {exitStatus(1), time.Second, true},
		"later":             {exitStatus(1), 2 * time.Second, false},
		"by another signal": {signalError(syscall.SIGSEGV), 2 * time.Second, false},
	} {
		c, err := startChild(newCommand([]string{"true"}, nil), syscall.SIGTERM)
		if err != nil {
			t.Fatal(err)
		}
		<-c.exited
		a := &application{stopSignal: syscall.SIGTERM, child: c}
		a.forward(syscall.SIGUSR1)
		c.exitedAt = a.forwardedAt.Add(test.after)
		if got := a.wasStoppedByUser(test.err, 0); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}

// TestSignalWithoutFile checks that everything names the variables that a signal cannot change, and
// that the change still succeeds.
func TestSignalWithoutFile(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "stale-variables"
	n.put(t, ns, "LEVEL", "1")
	svc := startRolling(t, adminKey, n, "-signal", "USR1", ns)
	svc.waitForNote("1")
	n.waitForRollout(t, ns, rolloutComplete, 1)
	s := newShell(t, adminKey, n)
	code, stdout, stderr := s.run("", "set", ns, "PASSWORD_FILE=x", "-wait", "3m")
	if code != 0 || !strings.Contains(stdout, "1 of 1") || !strings.Contains(stderr, "PASSWORD_FILE") {
		t.Errorf("got status %d, %q and %q; want success, and the variable on standard error", code, stdout, stderr)
	}
	s.waitForPrograms(ns, "running.*PASSWORD_FILE")
	svc.waitForStderr("next start: PASSWORD_FILE")
}
