// Tests of what "confman run" does only on Linux: adopting orphans, and pinging the
// watchdog of systemd.

package main

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestReapOrphans checks that reaping needs no scan of /proc, leaves a status to the exec.Cmd that
// waits for it, and does not forget an orphan that exited after that command.
func TestReapOrphans(t *testing.T) {
	t.Parallel()
	if os.Getenv("IS_REAPER_PROCESS") == "" { // this process has the children of other tests
		cmd := exec.Command(os.Args[0], "-test.run=^TestReapOrphans$")
		cmd.Env = append(os.Environ(), "IS_REAPER_PROCESS=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	runtime.LockOSThread() // the kernel lists the children of one thread in order
	waitid := func(cmd *exec.Cmd) error {
		return unix.Waitid(unix.P_PID, cmd.Process.Pid, nil, unix.WEXITED|unix.WNOWAIT, nil)
	}
	zombie := func() *exec.Cmd {
		cmd := exec.Command("sh", "-c", "exit 3")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		for waitid(cmd) == unix.EINTR {
		}
		return cmd
	}
	before := zombie()
	probe := zombie()
	after := zombie()
	r := reaper{wake: make(chan os.Signal, 1), probe: &healthProbe{running: []int{probe.Process.Pid}}}
	app := &child{cmd: &exec.Cmd{Process: &os.Process{Pid: os.Getpid()}}}

	var limit unix.Rlimit
	unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}); err != nil { // so /proc cannot be read
		t.Fatal(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)

	r.reap(app)
	if waitid(before) != unix.ECHILD {
		t.Fatal("an orphan was not reaped")
	}
	waitErr := probe.Wait()
	if probe.ProcessState.ExitCode() != 3 {
		t.Errorf("the probe got %v, want exit status 3", waitErr)
	}
	select {
	case <-r.wake:
	case <-time.After(waitTimeout):
		t.Fatal("the reaper does not try again")
	}
	r.reap(app)
	if waitid(after) != unix.ECHILD {
		t.Error("the orphan behind the probe was not reaped")
	}
}

// TestServerStopsItsWorkers checks that, behind a script without exec, only the server gets SIGTERM.
func TestServerStopsItsWorkers(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "stop-workers"
	n.put(t, ns, "LEVEL", "1")
	const server = `trap 'echo draining >>notes' TERM
		(trap 'echo cut >>notes; exit' TERM; echo "$LEVEL" >>notes; until [ -e finish ]; do sleep 0.1; done; rm finish; echo finished >>notes) &
		until wait; do :; done`
	svc := newShell(t, adminKey, n).startDetached("-healthy", "0s", "-kill", "1h", ns, "--", "sh", "-c", `sh -c "$0"; :`, server)
	t.Cleanup(func() { writeFile(t, svc.cmd.Dir+"/finish", "") })
	svc.waitForNote("1")
	n.put(t, ns, "LEVEL", "2")
	svc.waitForNote("draining")
	writeFile(t, svc.cmd.Dir+"/finish", "")
	svc.waitForNote("2")
	svc.checkNotes("1", "draining", "finished", "2")
}

// TestLeftoversAfterKill checks that a server below a script that traps SIGTERM gets its own once
// -kill has passed, and that a survivor with its own session is named once.
func TestLeftoversAfterKill(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "stop-leftovers"
	n.put(t, ns, "LEVEL", "1")
	const inner = `trap : TERM
		if [ "$LEVEL" = 1 ]; then setsid sh -c 'echo $$ >survivor; exec sleep 600' & until [ -s survivor ]; do sleep 0.1; done; fi
		(trap 'echo terminated >>notes; exit' TERM; sleep 600 & echo "$LEVEL" >>notes; wait) & server=$!
		while kill -0 $server 2>/dev/null; do wait $server; done`
	svc := newShell(t, adminKey, n).startDetached("-healthy", "0s", "-kill", "2s", ns, "--", "sh", "-c", `sh -c "$0"; :`, inner)
	svc.waitForNote("1")
	survivor, _ := strconv.Atoi(strings.TrimSpace(text(t, svc.cmd.Dir+"/survivor")))
	t.Cleanup(func() { syscall.Kill(survivor, syscall.SIGKILL) })
	for _, level := range []string{"2", "3"} {
		n.put(t, ns, "LEVEL", level)
		svc.waitForNote(level)
	}
	log := svc.errorOutput()
	if !slices.Contains(svc.readNotes(), "terminated") || !strings.Contains(log, "-kill") || !strings.Contains(log, "exec") {
		t.Errorf("got %q and the log %q, want SIGTERM and a notice about -kill", svc.readNotes(), log)
	}
	if strings.Count(log, fmt.Sprintf("PID %d", survivor)) != 1 || syscall.Kill(survivor, 0) != nil {
		t.Errorf("got the log %q, want PID %d alive and named once", log, survivor)
	}
}

// TestGroupDiesWithRun kills the supervisor's process group, as a test runner does. A server behind
// a wrapper must not survive that, but a daemon in its own session must.
func TestGroupDiesWithRun(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const wrapper = `setsid sh -c 'echo $$ >daemon$LEVEL; exec sleep 600' & until [ -s daemon$LEVEL ]; do sleep 0.1; done
		sh -c 'echo $$ >server; echo "$LEVEL" >>notes; exec sleep 600'; :`
	for name, test := range map[string]struct {
		stopSignal string
		onTerminal bool
	}{
		"detached": {"TERM", false}, "terminal": {"TERM", true}, "own-group": {"QUIT", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ns := "killed-" + name
			n.put(t, ns, "LEVEL", "1")
			s := newShell(t, adminKey, n)
			args := []string{"-stop-signal", test.stopSignal, "-healthy", "0s", "-kill", "1s", ns, "--", "sh", "-c", "trap '' HUP; " + wrapper}
			var svc *service
			if test.onTerminal {
				svc, _ = s.startOnTerminal(args...)
			} else {
				svc = s.startDetached(args...)
			}
			find := func(file string) int {
				pid, _ := strconv.Atoi(strings.TrimSpace(text(t, filepath.Join(svc.cmd.Dir, file))))
				process, _ := os.FindProcess(pid)
				t.Cleanup(func() { process.Kill() })
				return pid
			}
			isAlive := func(pid int) bool {
				p, err := readProcess(pid)
				return err == nil && !p.zombie
			}
			svc.waitForNote("1")
			n.put(t, ns, "LEVEL", "2")
			svc.waitForNote("2")
			server := find("server")
			daemons := []int{find("daemon1"), find("daemon2")}

			syscall.Kill(-svc.cmd.Process.Pid, syscall.SIGKILL)
			svc.waitForExit(-1)
			eventually(t, waitTimeout, func() error {
				if isAlive(server) {
					return errors.New("the server has survived")
				}
				return nil
			})
			if !isAlive(daemons[0]) || !isAlive(daemons[1]) {
				t.Error("a daemon has been killed")
			}
		})
	}
}

// TestReleasedLifeline checks that releasing a lifeline kills nothing.
func TestReleasedLifeline(t *testing.T) {
	t.Parallel()
	cmd := exec.Command("sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	newLifeline(cmd.Process.Pid).release()
	cmd.Process.Signal(syscall.SIGTERM)
	cmd.Wait()
	if got := cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != syscall.SIGTERM {
		t.Errorf("the process got %v, want it to live until SIGTERM", got)
	}
}

// TestKilledRunSparesScript checks that SIGKILL for the supervisor does not reach the script that shares
// its terminal and process group.
func TestKilledRunSparesScript(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "killed-script"
	n.put(t, ns, "LEVEL", "1")
	keyboard, tty := openTerminal(t)
	defer keyboard.Close()
	defer tty.Close()
	svc := newShell(t, adminKey, n).prepareService("-healthy", "0s", ns, "--", "sh", "-c", noteScript)
	const script = `"$@" & until [ -s notes ]; do sleep 0.1; done; kill -KILL $!; wait $!; exit 5`
	svc.cmd.Args = slices.Concat([]string{"sh", "-c", script, "sh", svc.cmd.Path}, svc.cmd.Args[1:])
	svc.cmd.Path = "/bin/sh"
	svc.cmd.Stdin = tty
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	svc.start()
	svc.waitForExit(5)
}

// TestSessionOfSu checks that a worker in the session that su or runuser has started is stopped
// before the next one starts, and that a daemon which it has detached is not.
func TestSessionOfSu(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const worker = `trap 'echo "stopped-$LEVEL" >>notes; exit' TERM
		if [ "$LEVEL" = 1 ]; then setsid sh -c 'echo $$ >daemon; exec sleep 600' & until [ -s daemon ]; do sleep 0.1; done; fi
		sleep 600 & echo "$LEVEL" >>notes; wait`
	commands := map[string]string{
		"model":  `exec ./su 'sh worker; :'`,
		"script": `./runuser 'sh worker; :'; :`,
	}
	if withIntegration && os.Getuid() == 0 {
		commands["su"] = `exec su nobody -s /bin/sh -c 'sh worker; :'`
		commands["runuser"] = `exec /sbin/runuser nobody -s /bin/sh -c 'sh worker; :'`
	}
	for name, command := range commands {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ns := "session-" + name
			n.put(t, ns, "LEVEL", "1")
			// The real programs need root. Like them, the model signals only the leader of the session.
			const model = "#!/bin/sh\n" + `setsid sh -c "$1" & trap 'kill $!; wait $!; exit' TERM; wait`
			const install = `echo "$1" >worker; echo "$2" >su; cp su runuser; touch notes; chmod 777 . su runuser worker notes; `
			args := []string{"-healthy", "0s", "-kill", "1h", ns, "--", "sh", "-c", install + command, "sh", worker, model}
			svc := newShell(t, adminKey, n).startDetached(args...)
			svc.waitForNote("1")
			daemon, _ := strconv.Atoi(strings.TrimSpace(text(t, svc.cmd.Dir+"/daemon")))
			t.Cleanup(func() { syscall.Kill(daemon, syscall.SIGKILL) })
			n.put(t, ns, "LEVEL", "2")
			svc.waitForNote("2")
			svc.checkNotes("1", "stopped-1", "2")
			svc.cmd.Process.Signal(syscall.SIGTERM)
			svc.waitForNote("stopped-2")
			if p, err := readProcess(daemon); err != nil || p.zombie {
				t.Error("the daemon has been stopped")
			}
		})
	}
}

// TestSuExitsByItself checks that the supervisor also stops the session of a su that it has not
// signaled. It may miss one that exits early, so each attempt lasts longer.
func TestSuExitsByItself(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "session-exit"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, n)
	const model = "#!/bin/sh\n" + `setsid sleep 600 >/dev/null 2>&1 & echo $!; sleep $1; :`
	const command = `echo "$0" >su; chmod +x su; exec ./su $1`
	seconds := 0
	eventually(t, waitTimeout, func() error {
		seconds++
		_, stdout, stderr := s.run("", "run", "-healthy", "0s", ns, "--", "sh", "-c", command, model, fmt.Sprint(seconds))
		worker, err := strconv.Atoi(strings.TrimSpace(stdout))
		if err != nil {
			t.Fatal(stdout, stderr)
		}
		if syscall.Kill(worker, syscall.SIGKILL) == nil {
			return fmt.Errorf("the worker has survived a su that ran for %d s", seconds)
		}
		return nil
	})
}

// Tests of the watchdog pings of "confman run", with a socket in place of systemd.

// A notifySocket receives what a service sends to systemd.
type notifySocket struct {
	t    *testing.T
	conn net.PacketConn
}

// listenAsSystemd gives the shell's commands a socket, and a watchdog with the given timeout.
func (s *shell) listenAsSystemd(t *testing.T, watchdogUsec string) notifySocket {
	address := "@confman-test-" + generateAPIKey()
	conn, err := net.ListenPacket("unixgram", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	s.env = append(s.env, "NOTIFY_SOCKET="+address, "WATCHDOG_USEC="+watchdogUsec)
	return notifySocket{t, conn}
}

// await waits until a message has arrived a number of times, and ignores all others.
func (s notifySocket) await(message string, times int) {
	s.t.Helper()
	s.conn.SetReadDeadline(time.Now().Add(waitTimeout))
	for b := make([]byte, 1000); times > 0; {
		n, _, err := s.conn.ReadFrom(b)
		if err != nil {
			s.t.Fatalf("still waiting for %d times %s: %v", times, message, err)
		}
		if string(b[:n]) == message {
			times--
		}
	}
}

// TestShimHidesGodebug starts a service as systemd does for a socket. The shim would exit on the setting.
func TestShimHidesGodebug(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "shim-godebug"
	n.put(t, ns, "GODEBUG", "tlsrsakex=1")
	const application = `[ $LISTEN_PID = $$ ] && env | grep GODEBUG`
	cmd := newShell(t, adminKey, n).command("run", "-healthy", "0s", ns, "--", "sh", "-c", application)
	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `LISTEN_PID=$$ exec "$0" "$@"`}, cmd.Args...)
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "GODEBUG=tlsrsakex=1\n" {
		t.Errorf("got %q, %v; want only the application's GODEBUG", out, err)
	}
}

// TestWatchdogBeforeStart checks that run pings while it waits for the server.
func TestWatchdogBeforeStart(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "watchdog-start", "LEVEL", "first")
	proxy, serving := newNodeProxy(t, n), make(chan struct{})
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		<-serving
		proxy.ServeHTTP(w, r)
	})
	serve := sync.OnceFunc(func() { close(serving) })
	defer serve()
	s := newShell(t, adminKey, &node{url: url})
	systemd := s.listenAsSystemd(t, "60000")
	svc := s.startService("-healthy", "1s", "watchdog-start", "--", "sh", "-c", noteScript)
	systemd.await("WATCHDOG=1", 5)
	serve()
	systemd.conn.Close() // or the pings would wait for room
	svc.waitForNote("first")
}

// TestWatchdogTimeoutOfApplication checks that the pings during a restart follow a timeout that the
// application has set, and that the next child learns it.
func TestWatchdogTimeoutOfApplication(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "watchdog-timeout", "LEVEL", "first")
	s := newShell(t, adminKey, n)
	systemd := s.listenAsSystemd(t, "3600000000")
	const script = `echo "$NOTIFY_SOCKET" >socket; echo "$LEVEL-$WATCHDOG_USEC" >>notes; exec sleep 600`
	svc := s.startService("-healthy", "1s", "watchdog-timeout", "--", "sh", "-c", script)
	svc.waitForNote("first-3600000000")

	address, _ := os.ReadFile(filepath.Join(svc.cmd.Dir, "socket"))
	child, err := net.Dial("unixgram", string(address[:len(address)-1]))
	if err != nil {
		t.Fatal(err)
	}
	defer child.Close()
	for _, message := range []string{"WATCHDOG_USEC=60000", "WATCHDOG_USEC=soon"} {
		child.Write([]byte(message))
		systemd.await(message, 1)
	}
	n.put(t, "watchdog-timeout", "LEVEL", "second")
	systemd.await("WATCHDOG=1", 5)
	systemd.conn.Close()
	svc.waitForNote("second-60000")
}

// TestWatchdogTurnedOff checks that a child gets no WATCHDOG_USEC=0, which libraries reject.
func TestWatchdogTurnedOff(t *testing.T) {
	t.Parallel()
	p := &systemdProxy{pingTicker: time.NewTicker(time.Hour)}
	p.forward([]byte("WATCHDOG_USEC=0"), nil)
	cmd := &exec.Cmd{Env: []string{"WATCHDOG_USEC=3000000"}}
	if p.prepare(cmd); len(cmd.Env) > 0 {
		t.Errorf("got the environment %q", cmd.Env)
	}
}
