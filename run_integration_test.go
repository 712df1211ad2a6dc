//go:build integration

// Tests of "confman run" that need bash, systemd, namespaces or other external tools.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// bootWithServer returns root's terminal on a host whose package runs a server on localhost. Each unit
// logs to /run/NAME.log.
func bootWithServer(t *testing.T) *hostTerminal {
	t.Helper()
	h := newHostNetwork(t).boot("10.0.1.10")[0]
	h.installPackage()
	root := h.root().redirected()
	root.retry("confman set web LEVEL=0")
	root.run(`mkdir /etc/systemd/system/service.d
		printf '[Service]\nStandardOutput=append:/run/%%p.log\nStandardError=inherit\n' >/etc/systemd/system/service.d/log.conf`)
	return root
}

// TestRunSystemd checks that the supervisor is transparent to a systemd service, and that restarts
// of the child are invisible to systemd.
func TestRunSystemd(t *testing.T) {
	t.Parallel()
	root := bootWithServer(t)
	root.run(`
key=$(confman key add units)
program() { cat >/usr/bin/$1; chmod +x /usr/bin/$1; }
unit() {
	{ printf '[Service]\nExecStart=/usr/bin/confman run -splay 0s web -- /usr/bin/%s\nKillMode=mixed\n' $1; cat; } >/etc/systemd/system/$1.service
	printf 'Environment=CONFMAN_URL=http://127.0.0.1:5000 CONFMAN_KEY=%s HOME=/run/%s\n' $key $1 >>/etc/systemd/system/$1.service
}

# Sends STOPPING=1, which would make systemd stop the service if it were relayed.
program says <<'END'
#!/bin/bash
trap 'systemd-notify STOPPING=1; exit' TERM
echo $LEVEL
systemd-notify --ready --status="level $LEVEL"
while :; do sleep 0.1; done
END
unit says <<'END'
Type=notify
TimeoutStopSec=3
END

# Takes longer to exit than the watchdog timeout.
program slow <<'END'
#!/bin/bash
trap 'sleep 7; exit' TERM
echo $LEVEL
systemd-notify --ready
while :; do systemd-notify WATCHDOG=1; sleep 0.5; done
END
unit slow <<'END'
Type=notify
WatchdogSec=5
END

# Uses socket activation.
program listens <<'END'
#!/usr/bin/python3
import os, socket
assert os.environ["LISTEN_PID"] == os.environ["SYSTEMD_EXEC_PID"] == str(os.getpid()) and "WATCHDOG_PID" not in os.environ
print(os.environ["LEVEL"], flush=True)
s = socket.socket(fileno=3)
while True:
    c, _ = s.accept()
    c.recv(1000)
    c.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + os.environ["LEVEL"].encode())
    c.close()
END
unit listens </dev/null
printf '[Socket]\nListenStream=127.0.0.1:8000\n' >/etc/systemd/system/listens.socket

systemctl daemon-reload
systemctl start says slow listens.socket
[ "$(curl -s http://127.0.0.1:8000)" = 0 ]
`)
	for level := 1; level <= 10; level++ {
		root.run(fmt.Sprintf("level=%d; confman set web LEVEL=$level", level))
		root.retry(`[ "$(tail -qn 1 /run/says.log /run/slow.log /run/listens.log | grep -cx $level)" = 3 ]`)
		root.run(`[ "$(curl -s http://127.0.0.1:8000)" = $level ]
			systemctl is-active says slow listens listens.socket`)
	}
	root.run(`
[ "$(systemctl show -P NRestarts says slow listens | tr -d '\n')" = 000 ]
systemctl show -P StatusText says | grep -x 'level 10'

# An application that does not catch SIGTERM exits as it does without confman.
unit alone </dev/null
sed 's,/usr/bin/confman run .* -- ,,' /etc/systemd/system/alone.service >/etc/systemd/system/bare.service
printf '#!/bin/sh\nexec sleep 600\n' | program alone
systemctl daemon-reload
systemctl start alone bare
until [ "$(pgrep -cxf 'sleep 600')" = 2 ]; do sleep 0.1; done
systemctl stop alone bare
for name in alone bare; do systemctl show -p ActiveState -p Result -p ExecMainCode -p ExecMainStatus $name | sort >$name; done
diff bare alone

# A destination is a default in a unit, but not for an orphan, whose parent is systemd too.
confman set jobs DB_HOST=stored
export CONFMAN_URL=http://127.0.0.1:5000 CONFMAN_KEY=$key
[ "$(systemd-run -qP -E CONFMAN_URL -E CONFMAN_KEY -E DB_HOST=unit confman run -once jobs -- printenv DB_HOST)" = stored ]
orphan='until [ $(ps -o ppid= $$) = 1 ]; do sleep 0.1; done; exec confman run -once jobs -- printenv DB_HOST'
env -u INVOCATION_ID DB_HOST=mine setsid -f sh -c "$orphan" 2>&1 | grep 'env DB_HOST='
`)
}

// TestRunSystemdWrapperScript checks that an application below a wrapper script can notify systemd
// with the default NotifyAccess=, even if TMPDIR is too long for a socket.
func TestRunSystemdWrapperScript(t *testing.T) {
	t.Parallel()
	bootWithServer(t).run(`
long=/run/$(printf %0120d 0)
mkdir -m 1777 $long
cat >/etc/systemd/system/wrapped.service <<END
[Service]
Type=notify
User=nobody
RuntimeDirectory=wrapped
ExecStart=/usr/bin/confman run web -- sh -c 'systemd-notify --ready; exec sleep infinity'
Environment=CONFMAN_URL=http://127.0.0.1:5000 CONFMAN_KEY=$(confman key add units) HOME=/run/wrapped TMPDIR=$long
END
systemctl daemon-reload
systemctl start wrapped
systemctl stop wrapped
[ -z "$(ls $long)" ]
`)
}

// TestRunKillsDescendants checks that the child's descendants are terminated with it, even if they
// ignore SIGTERM, unless they have their own session. It also checks that exit statuses match a
// shell's.
func TestRunKillsDescendants(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n, ns := c.nodes[0], "run-ends"
	s := newShell(t, adminKey, c.nodes...)
	n.put(t, ns, "LEVEL", "1")

	writeFile(t, filepath.Join(s.dir, "script"), "echo")
	s.mustFail(127, "command not found: no-such-command", "run", ns, "--", "no-such-command")
	s.mustFail(127, "command not found: no-such-command", "run", "-once", ns, "--", "no-such-command")
	s.mustFail(126, "chmod +x", "run", ns, "--", "./script")
	if err := os.Chmod(filepath.Join(s.dir, "script"), 0o700); err != nil {
		t.Fatal(err)
	}
	s.mustFail(126, "#!/bin/sh", "run", ns, "--", "./script")
	writeFile(t, filepath.Join(s.dir, "script"), "#!/no/such/shell")
	s.mustFail(127, "interpreter", "run", ns, "--", "./script")
	for signal, want := range map[string]string{
		"HUP": "signal: hangup", "INT": "signal: interrupt", "TERM": "signal: terminated", "KILL": "signal: killed",
		"USR1": "exit status 138", "ABRT": "exit status 134",
	} {
		cmd := s.command("run", ns, "--", "sh", "-c", "kill -"+signal+" $$")
		if err := cmd.Run(); err == nil || err.Error() != want {
			t.Errorf("child killed by SIG%s: got %v, want %s", signal, err, want)
		}
	}

	// Each descendant records its PID. The second one survives SIGTERM and stops the supervisor for
	// 3s, as a very busy machine might. It must still be killed.
	const descendants = `sh -c 'echo $$ >>notes; exec sleep 601' &
		sh -c 'trap "kill -STOP $0; sleep 3; kill -CONT $0" TERM; echo $$ >>notes; while :; do sleep 1; done' $PPID &
		setsid sh -c 'echo $$ >>notes; exec sleep 602' & until [ $(wc -l <notes) = 3 ]; do sleep 0.1; done; exit 5`
	svc := s.startService("-kill", "1s", ns, "--", "sh", "-c", "touch notes; "+descendants)
	svc.waitForExit(5)
	for i, text := range svc.readNotes() {
		var pid int
		fmt.Sscan(text, &pid)
		eventually(t, waitTimeout, func() error { // SIGKILL is asynchronous
			command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if strings.Contains(string(command), "602") {
				syscall.Kill(pid, syscall.SIGKILL)
			} else if len(command) > 0 {
				return fmt.Errorf("descendant %d (PID %d) is still running: %q", i+1, pid, command)
			}
			return nil
		})
	}

	svc = s.startService("-healthy", "10s", "-kill", "1s", ns, "--", "sh", "-c", `trap "" TERM; echo "$LEVEL" >>notes; while :; do sleep 1; done`)
	svc.waitForNote("1")
	n.put(t, ns, "LEVEL", "2")
	svc.waitForNote("2")
	svc.waitForStderr("raise -kill")
	svc.cmd.Process.Signal(syscall.SIGUSR1) // terminates the child
	svc.waitForExit(128 + int(syscall.SIGUSR1))

	// SIGTERM cancels the kill timer of a restart in progress, because the sender now controls the
	// timeout.
	child, err := startChild(newCommand([]string{"true"}, nil), syscall.SIGTERM, false)
	if err != nil {
		t.Fatal(err)
	}
	<-child.exited
	p := &application{stopSignal: syscall.SIGTERM, phase: phaseRestarting, killTimer: make(chan time.Time), child: child, systemd: newSystemdProxy()}
	p.forward(syscall.SIGTERM)
	if p.phase != phaseStopping || p.killTimer != nil {
		t.Errorf("after SIGTERM: got %+v, want phaseStopping and no kill timer", p)
	}
}

// TestRunAsPID1 checks that the supervisor reaps orphans as a container's init process.
func TestRunAsPID1(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-first"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	unshareFlags := []string{"-p", "-f", "--kill-child", "--mount-proc"}
	if os.Getuid() != 0 {
		unshareFlags = append(unshareFlags, "-r")
	}
	if out, err := exec.Command("unshare", append(unshareFlags, "true")...).CombinedOutput(); err != nil {
		t.Fatalf("this test requires root or user namespaces: %v: %s", err, out)
	}
	for _, flags := range [][]string{nil, {"-once"}} {
		confman := s.command(append(append([]string{"run"}, flags...), ns, "--", "sh", "-c", `for i in 1 2 3; do sh -c 'sleep 0.1 & exec true'; done
			for i in $(seq 600); do sleep 0.1; [ "$(grep -l '^State:.Z' /proc/[0-9]*/status | wc -l)" = 0 ] && exit 8; done; ps -ef`)...)
		cmd := exec.Command("unshare", append(unshareFlags, confman.Args...)...)
		cmd.Env, cmd.Dir = confman.Env, confman.Dir
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != 8 {
			t.Errorf("flags %q: orphans were not reaped: %v\n%s", flags, err, out)
		}
	}
	killed := s.command("run", ns, "--", "sh", "-c", "kill -KILL $$")
	cmd := exec.Command("unshare", append(unshareFlags, killed.Args...)...)
	cmd.Env = killed.Env
	cmd.Run()
	if cmd.ProcessState.ExitCode() != 128+9 {
		t.Errorf("after SIGKILL to the child: got %v, want exit status 137", cmd.ProcessState)
	}

	// A destination is a default if the container has started with it.
	c.nodes[0].put(t, ns, "DB_HOST", "stored")
	job := s.command("run", "-once", ns, "--", "printenv", "DB_HOST")
	for script, want := range map[string]string{`exec "$@"`: "stored\n", `"$@"; exit`: "stored\n", `DB_HOST=mine "$@"; exit`: ""} {
		cmd := exec.Command("unshare", slices.Concat(unshareFlags, []string{"sh", "-c", script, "sh"}, job.Args)...)
		cmd.Env = append(job.Env, "DB_HOST=image")
		if out, err := cmd.Output(); string(out) != want || (err == nil) != (want != "") {
			t.Errorf("%s: got %q, %v; want %q", script, out, err, want)
		}
	}
}

// stallAfter makes each open connection stall after forwarding that many more response bytes.
func (r *relay) stallAfter(bytes int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.left {
		r.left[i] = bytes
	}
}

// TestRunDeadConnection checks that a change still arrives if the connection silently stalls before
// or during a response.
func TestRunDeadConnection(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-dead"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	var services []*service
	for _, left := range []int{0, 50} {
		r := newRelay(t, c.nodes[0])
		svc := newShell(t, adminKey, &node{url: r.url}).startService("-healthy", "10s", ns, "--", "sh", "-c", noteScript)
		svc.waitForNote("1")
		services = append(services, svc)
		r.stallAfter(left)
	}
	c.nodes[0].put(t, ns, "LEVEL", "2")
	for _, svc := range services {
		svc.waitForNote("2")
	}
}

// TestRunTerminal checks that Ctrl-C reaches the child exactly once, and that a child that survives
// it still receives changes and signals.
func TestRunTerminal(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n, ns := c.nodes[0], "run-terminal"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	svc, keyboard := s.startOnTerminal("-healthy", "10s", "-kill", "2s", ns, "--", "sh", "-c", `trap 'echo key >>notes' INT; `+noteScript)
	svc.waitForNote("1")
	keyboard.WriteString("\x03")
	svc.waitForNote("key")
	svc.cmd.Process.Signal(syscall.SIGUSR1)
	svc.waitForNote("reloaded")
	n.put(t, ns, "LEVEL", "2")
	svc.waitForNote("2")
	svc.stop(7)
	if notes := strings.Join(svc.readNotes(), " "); notes != "1 key reloaded 2" {
		t.Errorf("got notes %q, want 1 key reloaded 2", notes)
	}
}

// TestRunTransparentOnTerminal checks that commands on a terminal behave the same with and without
// the supervisor, even if a setting changes while they run.
func TestRunTransparentOnTerminal(t *testing.T) {
	t.Parallel()
	type stage struct{ note, keys string } // wait for the note, then type the keys
	cases := []struct {
		name      string
		needs     string            // required executable
		files     map[string]string // created in the working directory
		line      string            // typed into the shell
		stages    []stage
		isService bool // a change would restart it, so none is made
		needsTTY  bool // as its output, which -mask replaces with a pipe
	}{
		{name: "a dump into a file", line: `$RUN sh -c 'echo 1; ready; go; echo 2' >dump; note $(cat dump)`},
		{name: "a dump that fails", line: `$RUN sh -c 'echo 1; ready; go; exit 3' >dump || note $? $(cat dump)`},
		{name: "input from a file", files: map[string]string{"lines": "1\n2\n"}, line: `$RUN sh -c 'read a; ready; go; read b; note $a $b' <lines`},
		{name: "input from a slow pipe", line: `(sleep 0.3; echo 1; go; echo 2) | $RUN sh -c 'read a; ready; read b; note $a $b'`},
		{name: "the rest of a file", files: map[string]string{"lines": "1\n2\n3\n"},
			line: `(read a; $RUN bash -c 'read b; ready; go; note $b'; read c; note $a $c) <lines`},
		{name: "a loop in a script", isService: true, files: map[string]string{"script": `for i in 1 2 3; do $RUN sh -c 'ready; exec sleep 60'; note next; done`},
			line: `bash script`, stages: []stage{{"ready", "\x03"}}},
		{name: "make", needs: "make", isService: true, files: map[string]string{"Makefile": "all:\n\t$(RUN) sh -c 'ready; exec sleep 60'\n\tnote next\n"},
			line: `make`, stages: []stage{{"ready", "\x03"}}},
		// The terminal sends SIGINT some time after Ctrl-C, so the programs must run until it has
		// arrived. Without a trap, bash dies of a SIGINT that arrives before it has begun to wait.
		{name: "two programs at once", isService: true,
			files: map[string]string{"script": `trap : INT
				$RUN sh -c 'note first; go' &
				$RUN sh -c 'trap "note second; exit 4" INT; noted first; ready; while :; do sleep 0.1; done'
				note next $?; wait`},
			line: `bash script`, stages: []stage{{"ready", "\x03"}, {"second", ""}}},
		{name: "into less", needs: "less", line: `$RUN sh -c 'seq 100; ready; go; seq 100' | less`, stages: []stage{{"ready", "Gq"}}},
		{name: "bash", needsTTY: true, line: `$RUN bash --norc -i`, stages: []stage{{"", "ready\n"}, {"ready", "note $((6*7))\nexit 5\n"}}},
		{name: "python3", needs: "python3", needsTTY: true, line: `$RUN python3 -q`,
			stages: []stage{{"", "import os; x = os.system('ready')\n"}, {"ready", "x = os.system(f'note {6*7}')\nexit(6)\n"}}},
		{name: "vi", needs: "vi", needsTTY: true, line: `$RUN vi text; note $(cat text)`, stages: []stage{{"", ":silent !ready\n"}, {"ready", "ihello\x1b:wq\n"}}},
		// The loop must not fork, because dash hangs if Ctrl-Z arrives during a fork.
		{name: "Ctrl-Z and fg", isService: true, line: `$RUN sh -c 'echo ready >>notes; until [ -e gone ]; do :; done; note done'`,
			stages: []stage{{"ready", "\x1a"}, {"prompt 148", "fg\n"}}},
	}
	c := sharedCluster(t)
	for i, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath(test.needs); test.needs != "" && err != nil {
				t.Fatal(err)
			}
			ns := fmt.Sprint("run-unnoticed-", i)
			c.nodes[0].put(t, ns, "LEVEL", "1")
			s := newShell(t, adminKey, c.nodes...)
			var results [][]string
			supervised := "confman run " + ns + " --"
			runs := []string{"", supervised}
			if !test.needsTTY {
				runs = append(runs, "confman run -once -mask "+ns+" --")
			}
			for _, run := range runs {
				term := s.newTerminalSession(run)
				for name, text := range test.files {
					writeFile(t, filepath.Join(term.dir, name), text)
				}
				term.waitForNote("prompt 0")
				term.typeKeys(test.line + "\n")
				change := func() {
					if run != supervised || test.isService {
						return
					}
					c.nodes[0].waitForState(t, ns, stateNextStart) // it may be slow to take the terminal
					c.nodes[0].put(t, ns, "LEVEL", "2")
					s.waitForCache(ns, cachedLevel("2"))
					time.Sleep(2 * time.Second) // outlasts the supervisor's one-second debounce
				}
				stages, prompts := test.stages, 2
				if stages == nil {
					stages = []stage{{"ready", ""}}
				}
				for _, stage := range stages {
					if strings.HasPrefix(stage.note, "prompt") {
						prompts++
					}
					if stage.note != "" {
						term.waitForNote(stage.note)
					}
					if stage.note == "ready" {
						change()
					}
					term.typeKeys(stage.keys)
				}
				writeFile(t, filepath.Join(term.dir, "gone"), "")
				eventually(t, waitTimeout, func() error {
					if n := strings.Count(strings.Join(term.readNotes(), "\n"), "prompt "); n < prompts {
						return fmt.Errorf("got %d prompts, want %d", n, prompts)
					}
					return nil
				})
				notes := term.readNotes()
				if last := len(notes) - 1; notes[last] == "prompt 2" { // make received SIGINT after its child
					notes[last] = "prompt 130"
				}
				results = append(results, notes)
			}
			for i := 1; i < len(runs); i++ {
				same(t, "notes under "+runs[i], results[0], results[i])
			}
		})
	}
}

// cachedLevel returns the text by which a cache file holds a value of LEVEL.
func cachedLevel(value string) string { return `"LEVEL":{"value":"` + value + `"` }

// waitForCache waits until a cache file of the namespace contains text.
func (s *shell) waitForCache(ns, text string) {
	s.tb.Helper()
	eventually(s.tb, waitTimeout, func() error {
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", ns+"-*.json"))
		for _, name := range files {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), text) {
				return nil
			}
		}
		return fmt.Errorf("none of %q contains %s", files, text)
	})
}

// TestRunTransparentInScripts checks that, without a terminal, commands and the scripts that call
// them behave the same with and without the supervisor.
func TestRunTransparentInScripts(t *testing.T) {
	t.Parallel()
	// os.system would ignore a SIGINT that arrives before "ready" has exited.
	const sigintHandler = `python3 -c 'import signal, os, subprocess, time
signal.signal(signal.SIGINT, lambda *a: (os.system("note told"), os._exit(0)))
subprocess.call("ready", shell=True)
while 1: time.sleep(1)'`
	c := sharedCluster(t)
	c.nodes[0].put(t, "run-scripts", "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	path := s.binDir() + ":" + os.Getenv("PATH")
	for _, test := range []struct{ name, script string }{
		// A background server, as in CI. It inherits SIGINT as ignored but installs a handler.
		{"SIGINT to a background server", `$RUN ` + sigintHandler + ` & noted ready; kill -INT $!; wait $!; note $?`},
		{"three signals", `$RUN sh -c 'ready; exec sleep 60' & noted ready; kill -INT $!; kill -QUIT $!; kill $!; wait $!; note $?`},
		{"a trap", `$RUN sh -c 'trap "touch gone; note told; exit 3" TERM; ready; go & wait' & noted ready; kill $!; wait $!; note $?`},
		// Killing the supervisor kills the child.
		{"SIGKILL", `$RUN sh -c 'echo $$ >pid; ready; exec sleep 60' & noted ready; kill -KILL $!; wait $!; note $?
			while kill -0 $(cat pid); do sleep 0.1; done; note gone`},
		{"timeout", `timeout -s KILL 1 $RUN sh -c 'echo $$ >pid; exec sleep 60'; note $?; while kill -0 $(cat pid); do sleep 0.1; done; note gone`},
		// Workers receive signals only from their parent.
		{"workers", `$RUN sh -c 'trap "touch gone; wait; note told" TERM; sh -c "trap \"note worker\" TERM; ready; go" & wait' &
			noted ready; kill $!; wait $!; note $?`},
		{"nohup", `nohup $RUN sh -c 'ready; go; note done' & noted ready; kill -HUP $!; touch gone; wait $!; note $?`},
		{"extra file descriptors", `$RUN sh -c 'cat <&3; echo 2 >&4' 3<input 4>output; note $? $(cat output)`},
		{"pipes", `echo 1 | $RUN cat | $RUN sh -c 'read a; note $a'; note ${PIPESTATUS[*]}`},
		{"yes into head", `$RUN yes | head -n 1; note ${PIPESTATUS[*]}`},
		{"a silent writer into head", `echo 1 >log; $RUN tail -f log | head -n 1; note ${PIPESTATUS[*]}`},
		{"exit status 143", `$RUN sh -c 'exit 143'; note $?`},
		{"limits and arguments", `umask 027; ulimit -n 500; $RUN sh -c 'note $(umask) $(ulimit -n) $0 "$@"' name "a  b" ""; note $?`},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var results [][]string
			for _, run := range []string{"", "confman run run-scripts --", "confman run -once -mask run-scripts --"} {
				term := &terminalSession{tb: t, dir: t.TempDir()}
				writeFile(t, filepath.Join(term.dir, "input"), "1\n")
				ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
				defer cancel()
				cmd := exec.CommandContext(ctx, "bash", "-c", test.script)
				cmd.Dir = term.dir
				cmd.Env = append(os.Environ(), append(s.env, "PATH="+path, "RUN="+run)...)
				cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
				cmd.WaitDelay = time.Second
				out, err := cmd.CombinedOutput()
				if err != nil || strings.Contains(benignNotes.ReplaceAllString(string(out), ""), "confman:") {
					t.Errorf("with RUN=%q: %v, %s", run, err, out)
				}
				results = append(results, term.readNotes())
			}
			same(t, "notes under confman run", results[0], results[1])
			same(t, "notes with -mask", results[0], results[2])
		})
	}
}

// TestRunWithoutMode checks that, without a mode flag, a change restarts a command only if all its
// standard streams are a terminal.
func TestRunWithoutMode(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	// The job prints two lines, and waits for the file "gone" between them.
	const job = `echo "begin $LEVEL"; note "start $LEVEL"; until [ -e gone ]; do sleep 0.1; done; echo "end $LEVEL"`
	const oneRun = "begin 1\nend 1\n"
	for i, test := range []struct {
		name   string
		flags  string
		line   string // typed into the shell
		reason string // why a change does not restart it, if it does not
		dump   string // what the file of that name holds in the end
	}{
		{name: "a terminal", line: `$RUN sh job`},
		{name: "redirected input", line: `$RUN sh job </dev/null`, reason: "has redirected input"},
		{name: "input from a pipe", line: `echo 1 | $RUN sh job`, reason: "has redirected input"},
		{name: "a dump through gzip", line: `$RUN sh job | gzip >dump.gz; gunzip dump.gz`, reason: reasonUnattended, dump: oneRun},
		{name: "a dump into a file", line: `$RUN sh job >dump`, reason: reasonUnattended, dump: oneRun},
		{name: "a log", line: `$RUN sh job >>dump`, reason: reasonUnattended, dump: oneRun},
		{name: "CI", line: `CI=true $RUN sh job`, reason: reasonUnattended},
		{name: "cron", line: `: | setsid -w $RUN sh job 2> >(cat >&2) | cat >dump`, reason: reasonUnattended, dump: oneRun},
		{name: "a mode", flags: "-splay 0s", line: `$RUN sh job </dev/null >dump`, dump: "begin 1\nbegin 2\nend 2\n"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			n, ns := c.nodes[0], fmt.Sprint("run-without-mode-", i)
			n.put(t, ns, "LEVEL", "1")
			term := newShell(t, adminKey, n).newTerminalSession(fmt.Sprintf("confman run %s %s --", test.flags, ns))
			writeFile(t, filepath.Join(term.dir, "job"), job)
			waitForOutput := func(want string) {
				t.Helper()
				eventually(t, waitTimeout, func() error {
					if !strings.Contains(term.output(), want) {
						return fmt.Errorf("the terminal does not show %q", want)
					}
					return nil
				})
			}
			term.waitForNote("prompt 0")
			term.typeKeys(test.line + "; note exit $?\n")
			term.waitForNote("start 1")

			wantStarts := 1
			if test.reason == "" {
				wantStarts = 2
				n.put(t, ns, "LEVEL", "2")
				term.waitForNote("start 2")
			} else {
				waitForOutput("ignores changes, because it " + test.reason)
				if p := n.waitForState(t, ns, stateNextStart); p.isUnattended() != (test.reason == reasonUnattended) {
					t.Errorf("got the report %+v for a command that %s", p, test.reason)
				}
				n.put(t, ns, "LEVEL", "2")
				waitForOutput("will not be restarted")
			}
			writeFile(t, filepath.Join(term.dir, "gone"), "")
			term.waitForNote("exit 0")

			if notes := strings.Join(term.readNotes(), " "); strings.Count(notes, "start") != wantStarts {
				t.Errorf("got notes %q, want %d starts", notes, wantStarts)
			}
			if got, _ := os.ReadFile(filepath.Join(term.dir, "dump")); string(got) != test.dump {
				t.Errorf("got the dump %q, want %q", got, test.dump)
			}
			if strings.Contains(term.output(), modeHint) != (test.reason == reasonUnattended) {
				t.Error("want a hint about the mode flags exactly if the command is unattended")
			}
		})
	}
}

// TestWaitRevert runs three replicas, each connected to a different node. When a change crashes one
// of them, -wait names it and -revert rolls the change back. An open interactive shell does not
// block the rollout.
func TestWaitRevert(t *testing.T) {
	t.Parallel()
	c, ns := sharedCluster(t), "wait-revert"
	s := newShell(t, adminKey, c.nodes...)
	first := c.nodes[0].put(t, ns, "DB_POOL", "10").Revision

	var replicas []*service
	for i, name := range []string{"one", "two", "three"} {
		script := filepath.Join(s.dir, name)
		text := `#!/bin/sh
[ "$DB_POOL" = many ] && [ "${0##*/}" = two ] && exit 3
echo "$DB_POOL" >>notes
trap 'kill $!; exit 7' TERM
sleep 600 & wait`
		if err := os.WriteFile(script, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
		client := newShell(t, adminKey, c.nodes[i])
		replicas = append(replicas, client.startService("-healthy", "10s", ns, "--", script))
	}
	term := s.newTerminalSession("confman run " + ns)
	term.typeKeys("$RUN bash --norc\n")
	s.waitForPrograms(ns, `(?s)(running.*){3}`)
	s.waitForPrograms(ns, `bash@\S+ .* next-start`)

	decline := func(output string) string {
		if strings.Contains(output, "[y/N]") {
			return "n\n"
		}
		return ""
	}
	eventually(t, waitTimeout, func() error { // a slow node is omitted from the list
		_, preview := s.runInTerminal(decline, "undo", ns, fmt.Sprint(first))
		if !regexp.MustCompile(`restarts: one@\S+, three@\S+, two@\S+; at next start: bash@`).MatchString(preview) {
			return fmt.Errorf("on a terminal: got %q, want a preview of the restarts", preview)
		}
		code, out, stderr := s.run("", "set", ns, "DB_POOL=10", "-wait", "1m")
		if code != 0 || !regexp.MustCompile(`^nothing to change\n3 of 3 programs up to date; at next start: bash@\S+\n$`).MatchString(out) {
			return fmt.Errorf("no-op change: got status %d, stdout %q, stderr %q; want the rollout status", code, out, stderr)
		}
		return nil
	})

	s = newShell(t, adminKey, c.nodes[1]) // the node that the failing replica reports to
	code, out, stderr := s.run("", "set", ns, "DB_POOL=many", "-wait", "1m", "-revert", "30m")
	if code != 1 || !regexp.MustCompile(`(?m)^confman: reported by API key ops@test: two@\S+ failed: exit status 3; rolled back in revision \d+\n$`).MatchString(stderr) {
		t.Errorf("bad change: got status %d, stdout %q, stderr %q; want 1 and a rollback", code, out, stderr)
	}
	if got := s.mustRun("get", ns, "DB_POOL"); got != "10" {
		t.Errorf("DB_POOL = %q, want 10", got)
	}
	replicas[1].checkNotes("10", "10")
}

// TestRunForwardsSignals checks that the supervisor forwards every signal that a child can use.
func TestRunForwardsSignals(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-signals"
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, ns, "LEVEL", "1")
	svc := s.startService(ns, "--", "bash", "-c", `for s in HUP INT QUIT TRAP ABRT USR1 USR2 ALRM TERM CONT WINCH IO PWR SYS RTMAX; do trap "echo $s >>notes" $s; done
		mkfifo wait; exec 3<>wait; echo ready >>notes; while :; do read -t 0.1 -u 3; done`)
	svc.waitForNote("ready")
	for name, number := range map[string]syscall.Signal{
		"HUP": 1, "INT": 2, "QUIT": 3, "TRAP": 5, "ABRT": 6, "USR1": 10, "USR2": 12,
		"ALRM": 14, "TERM": 15, "CONT": 18, "WINCH": 28, "IO": 29, "PWR": 30, "SYS": 31, "RTMAX": 64,
	} {
		if signal.Ignored(number) { // a shell cannot trap a signal that it inherits as ignored
			continue
		}
		svc.cmd.Process.Signal(number)
		svc.waitForNote(name)
	}
	svc.cmd.Process.Signal(syscall.SIGTERM)
	svc.killChild()
	svc.waitForExit(-1) // killed by the child's signal
}

// TestRunFailedJobWithoutMode checks that a job which fails immediately is not run again with the
// previous settings.
func TestRunFailedJobWithoutMode(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)

	t.Run("unattended", func(t *testing.T) {
		t.Parallel()
		const ns = "run-failed-unattended"
		n.put(t, ns, "LEVEL", "1")
		s := newShell(t, adminKey, n)
		job := []string{ns, "--", "sh", "-c", noteScript}
		service := append([]string{"-healthy", "1s"}, job...)
		svc := s.startService(service...) // leaves its settings in the cache
		n.waitForState(t, ns, stateRunning)
		svc.stop(7)

		n.put(t, ns, "LEVEL", "bad")
		svc = s.startService(job...)
		svc.waitForNote("bad")
		defer time.AfterFunc(waitTimeout, svc.killChild).Stop()
		svc.waitForExit(3)
		svc.checkNotes("bad")
		s.startService(service...).checkNotes("bad", "1")
	})

	// It becomes interactive after a restart, and fails before the supervisor's periodic check.
	t.Run("interactive", func(t *testing.T) {
		t.Parallel()
		const ns = "run-failed-interactive"
		n.put(t, ns, "LEVEL", "1")
		term := newShell(t, adminKey, n).newTerminalSession("confman run " + ns + " --")
		writeFile(t, filepath.Join(term.dir, "job"), `[ "$LEVEL" = 2 ] && stty -icanon && exit 3
			[ -e started ] && exit 4; touch started; note idle; exec sleep 600`)
		term.waitForNote("prompt 0")
		term.typeKeys("$RUN sh job\n")
		term.waitForNote("idle")
		n.put(t, ns, "LEVEL", "2")
		term.waitForNote("prompt 3")
	})
}

// TestRunKillBackgroundJob checks that "kill %1" stops a background service, even right after a
// change, instead of triggering a rollback.
func TestRunKillBackgroundJob(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-kill-job"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	term := newShell(t, adminKey, c.nodes...).newTerminalSession("confman run -healthy 10s " + ns + " --")
	term.typeKeys("$RUN sh -c 'note level $LEVEL; exec sleep 60' &\n")
	term.waitForNote("level 1")
	c.nodes[0].put(t, ns, "LEVEL", "2")
	term.waitForNote("level 2")
	term.typeKeys("kill %1; wait %1; note ended $?\n")
	term.waitForNote("ended 143")
	if notes := strings.Join(term.readNotes(), " "); strings.Count(notes, "level") != 2 || strings.Contains(term.output(), "previous settings") {
		t.Errorf("got notes %q, want two starts and no rollback", notes)
	}
}

// fetchLevel returns the LEVEL of the webProgram at addr, or "" if it is not listening.
func fetchLevel(addr string) string {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitTimeout}
	resp, err := client.Get("http://" + addr)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	level, _ := io.ReadAll(resp.Body)
	return string(level)
}

// TestRunReplicas checks that a change never takes down all three replicas at once, even if it
// crashes them.
func TestRunReplicas(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n, ns := c.nodes[0], "run-replicas"
	s := newShell(t, adminKey, c.nodes...)
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	n.put(t, ns, "LEVEL", "first")
	waitForLevel := func(level string, addrs ...string) {
		t.Helper()
		eventually(t, 10*time.Minute, func() error {
			for _, addr := range addrs {
				if got := fetchLevel(addr); got != level {
					return fmt.Errorf("replica %s: got LEVEL %q, want %s", addr, got, level)
				}
			}
			return nil
		})
	}

	var replicas []*service
	var addrs []string
	for range 3 {
		addr := fmt.Sprintf("127.0.0.1:%d", freePort(t))
		addrs = append(addrs, addr)
		replicas = append(replicas, s.startService("-splay", "5s", ns, "--", exe, webProgram, addr))
	}
	waitForLevel("first", addrs...)

	// Probe the replicas round-robin. After five consecutive failures, all three were down at the
	// third, because the other two were down both before and after it.
	done := make(chan struct{})
	var prober sync.WaitGroup
	prober.Go(func() {
		ticker := time.NewTicker(10 * time.Millisecond)
		defer ticker.Stop()
		failures := 0
		for i := 0; ; i++ {
			select {
			case <-done:
				return
			case <-ticker.C:
			}
			failures++
			if fetchLevel(addrs[i%3]) != "" {
				failures = 0
			}
			if failures == 5 {
				t.Error("all replicas were down at once")
			}
		}
	})
	changes := []string{"1", "2", "3", "4", "bad", "5", "6", "7", "8", "9"}
	for i, level := range changes[:rounds(1, len(changes))] {
		n.put(t, ns, "LEVEL", level)
		if level != "bad" {
			waitForLevel(level, addrs...)
			continue
		}
		for _, svc := range replicas {
			eventually(t, 10*time.Minute, func() error {
				if !strings.Contains(svc.errorOutput(), "using the previous settings") {
					return errors.New("a replica has not tried the bad change")
				}
				return nil
			})
		}
		waitForLevel(changes[i-1], addrs...)
	}
	close(done)
	prober.Wait()
}

// TestRun checks that the child follows the latest settings through node failures, and is never
// restarted needlessly.
func TestRun(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, "base", "LEVEL", "base")
	c.nodes[0].put(t, "web", "LEVEL", "0")

	svc := s.startService("-healthy", "10s", "base,web", "--", "sh", "-c", noteScript)
	svc.waitForNote("0") // the later namespace wins
	for i := range 10 {
		c.nodes[i%3].put(t, "web", "LEVEL", fmt.Sprint(i+1))
	}
	svc.waitForNote("10")
	leader := c.leader()
	leader.kill()
	c.followers()[0].put(t, "web", "LEVEL", "killed")
	svc.waitForNote("killed")
	for _, n := range c.live() {
		n.kill()
	}
	c.start()
	c.nodes[0].put(t, "base", "LEVEL", "hidden")
	c.nodes[1].put(t, "web", "LEVEL", "up")
	svc.waitForNote("up")
	starts := svc.readNotes()
	if distinct := slices.Compact(slices.Clone(starts)); len(distinct) != len(starts) {
		t.Errorf("got starts %q, want no repeats", starts)
	}
	svc.stop(7)

	svc = s.startService("web", "-signal", "USR1", "-live", "*", "--", "sh", "-c", noteScript)
	svc.waitForNote("up")
	c.nodes[0].put(t, "web", "LEVEL", "signalled")
	svc.waitForNote("reloaded")
	svc.stop(7)

	// A frozen node must not use up the failover timeout.
	frozen := c.followers()[0]
	frozen.pause()
	urls := s.env[1]
	s.env[1] = "CONFMAN_URL=" + frozen.url + "," + c.leader().url
	eventually(t, waitTimeout, func() error {
		if code, _, stderr := s.run("", "run", "web", "--", "true"); code != 0 || strings.Contains(stderr, "starting with cached settings") {
			return fmt.Errorf("with a frozen node: got status %d, stderr %q; want a start without the cache", code, stderr)
		}
		return nil
	})
	s.env[1] = urls
	frozen.resume()

	// The cache is used if no node is ready. A node that has lost its store, as after a power cut,
	// cannot tell whether the API key is valid.
	s.env[2] = "CONFMAN_KEY=" + c.putAPIKey("program", `{"role":"reader"}`)
	s.mustRun("run", "web", "--", "true")
	for _, n := range c.nodes {
		n.kill()
	}
	if err := os.Remove(filepath.Join(c.nodes[0].data, "state.db")); err != nil {
		t.Fatal(err)
	}
	c.nodes[0].start()
	svc = s.startService("-healthy", "10s", "web", "--", "sh", "-c", noteScript)
	svc.waitForNote("signalled")
	svc.stop(7)
	if stderr := svc.errorOutput(); !strings.Contains(stderr, "starting with cached settings") {
		t.Errorf("with no ready node: got stderr %q, want a start from the cache", stderr)
	}
	cached, err := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*"))
	if err != nil || len(cached) < 2 {
		t.Errorf("got cache files %q (%v), want at least two", cached, err)
	}
	for _, name := range cached {
		if st, err := os.Stat(name); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v (%v), want 0600", name, st.Mode(), err)
		}
	}
	c.nodes[1].start()
	c.nodes[2].start()
	c.waitReady()
	// A rejected API key is an error even though the settings are cached.
	c.deleteAPIKey("program")
	c.waitKeyKnown(strings.TrimPrefix(s.env[2], "CONFMAN_KEY="), false)
	s.mustFail(1, "API key", "run", "web", "--", "true")
}

// TestRunBehindCaptivePortal checks that behind a captive portal the child starts with cached
// settings, and the cache stays intact.
func TestRunBehindCaptivePortal(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-sign-in"
	n.put(t, ns, "LEVEL", "1")
	proxy := newNodeProxy(t, n)
	var signedIn atomic.Bool
	signedIn.Store(true)
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		if signedIn.Load() {
			proxy.ServeHTTP(w, r)
		} else {
			serveCaptivePortal(w, r)
		}
	})
	s := newShell(t, adminKey, &node{url: url})
	s.mustRun("run", ns, "--", "true")
	signedIn.Store(false)
	svc := s.startService(ns, "--", "sh", "-c", noteScript)
	uncached := newShell(t, adminKey, &node{url: url}).startService(ns, "--", "sh", "-c", noteScript)
	svc.waitForNote("1")
	svc.waitForStderr("without a Confman-Node header")
	svc.stop(7)
	cached, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", ns+"*"))
	if len(cached) != cacheCopies || !strings.Contains(text(t, cached[0]), cachedLevel("1")) {
		t.Errorf("got cache files %q, want only those with LEVEL=1", cached)
	}

	// Without a cache, the child does not start.
	uncached.waitForExit(1)
	if len(uncached.readNotes()) > 0 || !strings.Contains(uncached.errorOutput(), "without a Confman-Node header") {
		t.Errorf("without a cache: got starts %q and stderr %q, want no start", uncached.readNotes(), uncached.errorOutput())
	}
}

// deleteDespiteInstances deletes a namespace with the given keys through the API, which unlike
// "confman rm" does not check whether it is in use.
func (n *node) deleteDespiteInstances(tb testing.TB, ns string, keys ...string) {
	tb.Helper()
	if keys != nil {
		n.patch(tb, ns, `{"`+strings.Join(keys, `":null,"`)+`":null}`)
	}
	if resp := n.request(tb, "DELETE", "/api/v1/namespaces/"+ns, ""); resp.status != http.StatusNoContent {
		tb.Fatalf("deleting the namespace %s: got %v, want 204", ns, resp)
	}
}

// TestRunEmptyAndDeletedNamespaces checks that some namespaces, but not all, may be empty, and that
// one that has been deleted or has never existed is an error, which a service outlasts.
func TestRunEmptyAndDeletedNamespaces(t *testing.T) {
	t.Parallel()
	const common, shop = "run-layers-common", "run-layers-shop"
	const layers = common + "," + shop
	n := sharedCluster(t).nodes[0]
	s := newShell(t, adminKey, sharedCluster(t).nodes...)
	n.put(t, common, "LEVEL", "common")
	n.put(t, shop, "LEVEL", "shop")

	svc := s.startService("-healthy", "10s", layers, "--", "sh", "-c", noteScript)
	svc.waitForNote("shop")
	n.delete(t, shop, "LEVEL")
	svc.waitForNote("common")
	n.deleteDespiteInstances(t, shop)
	svc.waitForStderr("has been deleted")
	n.put(t, common, "LEVEL", "withheld")
	s.mustFail(1, "has been deleted", "run", layers, "--", "printenv", "LEVEL")
	n.put(t, shop, "LEVEL", "again")
	svc.waitForNote("again")
	svc.checkNotes("shop", "common", "again")

	n.delete(t, shop, "LEVEL")
	svc.waitForNote("withheld")
	n.delete(t, common, "LEVEL")
	svc.waitForStderr(errNoSettings.Error() + "; keeping the current settings")
	s.mustFail(1, "confman set", "run", layers, "--", "true")
	svc.stop(7)
	s.mustFail(1, "namespace run-layers-comon", "run", "run-layers-comon,"+shop, "--", "true")
}

// TestRunSecrets checks that an application keeps running when a secret is only re-encrypted, or
// can no longer be decrypted.
func TestRunSecrets(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedCluster(t).leader())
	public := s.newAgeKey("age.key")
	s.mustRun("set", "sealed", "AGE_RECIPIENTS="+public)
	s.okWithStderr("encrypted to", "one", "set", "sealed", "-secret", "LEVEL")
	app := s.startService("-healthy", "10s", "sealed", "--", "sh", "-c", noteScript)
	app.waitForNote("one")

	bob := newShell(t, adminKey, sharedCluster(t).leader())
	bobPublic := bob.newAgeKey("bob.key")
	s.okWithStderr("reseal", "", "set", "sealed", "AGE_RECIPIENTS="+public+" "+bobPublic)
	s.okWithStderr("2 recipients", "", "reseal", "sealed")
	s.okWithStderr("removing recipients "+public, "", "set", "sealed", "AGE_RECIPIENTS="+bobPublic)
	bob.okWithStderr("1 recipient", "two", "set", "sealed", "-secret", "LEVEL")
	app.waitForStderr("cannot decrypt LEVEL: it is encrypted for other recipients")
	s.okWithStderr("removing recipients", "", "set", "sealed", "AGE_RECIPIENTS="+public)
	s.okWithStderr("1 recipient", "three", "set", "sealed", "-secret", "LEVEL")
	app.waitForNote("three")
	if starts := app.readNotes(); len(starts) != 2 {
		t.Errorf("got starts with %q, want two", starts)
	}

	// Without the private key the application is not started, not even from cached settings.
	eventually(t, waitTimeout, func() error {
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*.json"))
		if len(files) < 2*cacheCopies {
			return fmt.Errorf("got cache files %q, want the latest and the good settings", files)
		}
		return nil
	})
	app.stop(7)
	s.mustRun("set", "sealed", "OTHER=1")
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, "lost.key"))
	app = s.startService("-healthy", "10s", "sealed", "--", "sh", "-c", noteScript)
	app.waitForStderr("cannot decrypt LEVEL")
	if got := app.errorOutput(); strings.Contains(got, "starting with") {
		t.Errorf("without the private key: got %q, want no start", got)
	}
}

// TestMaskExceptions checks -mask against what real runtimes print about a password, in whichever form.
func TestMaskExceptions(t *testing.T) {
	t.Parallel()
	const password = `Left p@ss/w"é<&'(~*!+=$,;:#?^|[{%\Right`
	inURL := url.UserPassword("shop", password).String()
	s := newMaskShell(t, sharedNode(t), "mask-exceptions", map[string]string{
		"PASSWORD":     password,
		"DATABASE_URL": "postgres://" + strings.Replace(inURL, "Left", "Left2", 1) + "@db:port/shop",
		"ACCOUNT":      `{"user":"shop","password":"Left3-Right"}`,
	})
	for _, command := range [][]string{
		{"node", "-e", `new URL(process.env.DATABASE_URL)`},
		{"node", "-e", `throw new Error(JSON.stringify({password: process.env.PASSWORD}))`},
		{"node", "-e", `throw new Error("GET /?p=" + encodeURIComponent(process.env.PASSWORD))`},
		{"node", "-e", `throw new Error(new URLSearchParams({p: process.env.PASSWORD}) + " " + encodeURI(process.env.PASSWORD))`},
		{"node", "-e", `const u = new URL("postgres://shop@db"); u.password = process.env.PASSWORD; throw new Error(u.href)`},
		{"node", "-e", `throw Object.assign(new Error("refused"), {config: JSON.parse(process.env.ACCOUNT)})`},
		{"python3", "-c", `import os; int(os.environ["DATABASE_URL"])`},
		{"python3", "-c", `import os, json; raise Exception(json.dumps(os.environ["PASSWORD"]))`},
		{"python3", "-c", `import os, urllib.parse as p; raise Exception(p.quote(os.environ["PASSWORD"]), p.quote_plus(os.environ["PASSWORD"]))`},
		{"python3", "-c", `import os, urllib.parse as p; raise Exception(p.unquote(p.urlsplit(os.environ["DATABASE_URL"]).password))`},
		{"php", "-r", `throw new Exception(json_encode(getenv("PASSWORD")) . urlencode(getenv("PASSWORD")));`},
	} {
		requireTool(t, command[0])
		args := append([]string{"mask-exceptions", "--"}, command...)
		wantCode, stdout, stderr := s.run("", append([]string{"run", "-once"}, args...)...)
		if wantCode == 0 || !strings.Contains(stdout+stderr, "Right") {
			t.Errorf("%q without -mask: got status %d and %s; want an exception with the password", command, wantCode, stdout+stderr)
		}
		code, stdout, stderr := s.run("", append([]string{"run", "-once", "-mask"}, args...)...)
		out := stdout + stderr
		if code != wantCode || !strings.Contains(out, maskText) || regexp.MustCompile("Left|Right").MatchString(out) {
			t.Errorf("%q: got status %d and %s; want %d and no part of the password", command, code, out, wantCode)
		}
	}
}

// TestMaskMemory checks that the peak memory of -mask is the same after 16 MiB of output as after a line
// of 1 GiB, which often seems to begin a secret.
func TestMaskMemory(t *testing.T) {
	t.Parallel()
	s := newMaskShell(t, sharedNode(t), "mask-memory", map[string]string{"PASSWORD": "abababababab!"})
	const script = `
import os, re, sys
def write(mebibytes):
    for _ in range(mebibytes):
        os.write(1, b"x" * ((1 << 20) - 1024) + b"ab" * 512)
    print(re.search(r"VmHWM:\s*(\d+)", open(f"/proc/{os.getppid()}/status").read())[1], file=sys.stderr)
write(16)
write(1024)`
	var stderr strings.Builder
	cmd := s.command("run", "-once", "-mask", "mask-memory", "--", requireTool(t, "python3"), "-c", script)
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v: %s", err, &stderr)
	}
	var before, after int
	if _, err := fmt.Sscan(errorText(stderr.String()), &before, &after); err != nil || after > before+16<<10 {
		t.Errorf("got %q (%v), want two peaks in KiB that are close", &stderr, err)
	}
	t.Logf("peak memory: %d KiB, then %d KiB", before, after)
}

// TestRunRollsBackFailedChange checks that a child that fails after a change is restarted with its
// previous settings, and still receives the next change.
func TestRunRollsBackFailedChange(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n, ns := c.nodes[0], "run-back"
	s := newShell(t, adminKey, c.nodes...)
	n.put(t, ns, "LEVEL", "1")
	svc := s.startService("-healthy", "10s", ns, "--", "sh", "-c", noteScript)
	svc.waitForNote("1")
	n.put(t, ns, "LEVEL", "2")
	svc.waitForNote("2")
	n.put(t, ns, "LEVEL", "bad")
	revision := n.lastEvent(t, ns).Revision
	svc.waitForStderr(fmt.Sprintf("after receiving %s@%d (LEVEL)", ns, revision))
	svc.waitForNote("2")
	if starts := strings.Join(svc.readNotes(), " "); starts != "1 2 bad 2" {
		t.Errorf("got starts %q, want 1 2 bad 2", starts)
	}

	// Invalid settings leave the child running, and the warning names the key.
	n.put(t, ns, "LARGE", strings.Repeat("x", maxVariableSize))
	svc.waitForStderr("LARGE is too large")
	n.delete(t, ns, "LARGE")
	n.put(t, ns, "LEVEL", "3")
	svc.waitForNote("3")

	// After probation, the settings are cached as the fallback for the next start.
	eventually(t, waitTimeout, func() error {
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*.json"))
		cached := 0 // for the namespace, and for this service
		for _, name := range files {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), cachedLevel("3")) {
				cached++
			}
		}
		if cached != 2*cacheCopies {
			return fmt.Errorf("%d of %q have the latest settings, want %d", cached, files, 2*cacheCopies)
		}
		return nil
	})
	n.put(t, ns, "LEVEL", "bad")
	eventually(t, waitTimeout, func() error {
		if starts := strings.Join(svc.readNotes(), " "); !strings.HasSuffix(starts, "3 bad 3") {
			return fmt.Errorf("got starts %q, want 3 bad 3 last", starts)
		}
		return nil
	})
	svc.stop(7)
	svc = s.startService("-healthy", "10s", ns, "--", "sh", "-c", noteScript)
	svc.waitForNote("3")
	if starts := strings.Join(svc.readNotes(), " "); starts != "bad 3" {
		t.Errorf("after a new supervisor: got starts %q, want bad 3", starts)
	}
	svc.stop(7)

	// A child that dies from the reload signal is rolled back too.
	n.put(t, ns, "LEVEL", "4")
	svc = s.startService("-signal", "HUP", "-live", "*", ns, "--", "sh", "-c", `trap 'kill $!; exit 7' TERM; echo "$LEVEL" >>notes; sleep 600 & wait`)
	svc.waitForNote("4")
	n.put(t, ns, "LEVEL", "5")
	eventually(t, waitTimeout, func() error {
		if starts := strings.Join(svc.readNotes(), " "); starts != "4 4" {
			return fmt.Errorf("got starts %q, want 4 4", starts)
		}
		return nil
	})
	svc.stop(7)

	n.put(t, ns, "LEVEL", "bad")

	// A different command has no fallback, so it just fails.
	code, out, stderr := s.run("", "run", "-healthy", "10s", ns, "--", "sh", "-c", `echo "$LEVEL"; exit 3`)
	if code != 3 || out != "bad\n" || benignNotes.ReplaceAllString(stderr, "") != "" {
		t.Errorf("got status %d, stdout %q, stderr %q; want 3, bad and no warning", code, out, stderr)
	}
}

// A rollingFleet is four instances of webProgram under -rolling and -probe, each with its own home.
type rollingFleet struct {
	instances []*service
	addrs     []string
	fewestUp  atomic.Int32 // the fewest healthy instances that a client has found
}

// startRollingFleet starts the instances, spread over the nodes, and a client that keeps using them.
func startRollingFleet(t *testing.T, c *cluster, ns string, healthy time.Duration) *rollingFleet {
	f := &rollingFleet{}
	exe, _ := os.Executable()
	for i := range 4 {
		addr := fmt.Sprint("127.0.0.1:", freePort(t))
		s := newShell(t, adminKey, slices.Concat(c.nodes[i%3:], c.nodes[:i%3])...)
		s.env = append(s.env, "HOME="+s.dir)
		f.addrs = append(f.addrs, addr)
		f.instances = append(f.instances, s.startService("-rolling", "-probe", "http://"+addr, "-healthy", healthy.String(), ns, "--",
			"sh", "-c", `echo "$LEVEL" >>notes; sleep 0.5; exec "$0" "$@"`, exe, webProgram, addr))
	}
	newShell(t, adminKey, c.nodes...).waitForPrograms(ns, `(?s)(\d +running .*){4}`)

	f.fewestUp.Store(4)
	var client sync.WaitGroup
	t.Cleanup(client.Wait)
	client.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
			// A slow round may span two restarts. Those that fail two rounds were down together.
			down := slices.Clone(f.addrs)
			for range 2 {
				down = slices.DeleteFunc(down, func(addr string) bool { return probeURL(context.Background(), "http://"+addr) == nil })
			}
			f.fewestUp.Store(min(int32(len(f.addrs)-len(down)), f.fewestUp.Load()))
		}
	})
	return f
}

// starts returns the values of LEVEL with which each instance was started, sorted.
func (f *rollingFleet) starts() (starts []string) {
	for _, svc := range f.instances {
		starts = append(starts, strings.Join(svc.readNotes(), " "))
	}
	slices.Sort(starts)
	return starts
}

// TestRollingUpdate checks that a good change restarts four instances one at a time, and that a bad
// one reaches one of them and is rolled back, also if the leader is killed meanwhile.
func TestRollingUpdate(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		level      string
		killLeader bool
	}{{"2", false}, {"2", true}, {"sick", false}, {"sick", true}} {
		t.Run(fmt.Sprintf("LEVEL=%s,killLeader=%v", test.level, test.killLeader), func(t *testing.T) {
			t.Parallel()
			// An application that takes longer than -healthy to start rightly fails its rollout.
			for healthy := 3 * time.Second; !checkRollingUpdate(t, test.level, test.killLeader, healthy); healthy *= 3 {
				if healthy > 10*time.Second {
					t.Fatalf("the application did not listen within %v", healthy)
				}
			}
		})
	}
}

// checkRollingUpdate rolls out one value of LEVEL. It returns false if the application was too slow
// for that value of -healthy.
func checkRollingUpdate(t *testing.T, level string, killLeader bool, healthy time.Duration) (ok bool) {
	c := startCluster(t, 3)
	leader := c.leader()
	leader.put(t, "shop", "LEVEL", "1")
	f, s := startRollingFleet(t, c, "shop", healthy), newShell(t, adminKey, c.nodes...)

	var code int
	var stdout, stderr string
	var command sync.WaitGroup
	command.Go(func() {
		code, stdout, stderr = s.run("", "set", "shop", "LEVEL="+level, "-wait", "3m", "-rollback")
	})
	if killLeader {
		eventually(t, waitTimeout, func() error {
			if f.starts()[3] == "1" {
				return errors.New("no instance has taken the change")
			}
			return nil
		})
		c.leader().kill()
	}
	command.Wait()
	if strings.Contains(stderr, "-probe failed: connect: connection refused") {
		return false
	}

	wantCode := 0
	wantOutput := "4 of 4 programs up to date"
	wantStarts := []string{"1 2", "1 2", "1 2", "1 2"}
	if level == "sick" {
		wantCode = 1
		wantOutput = "HTTP status 500; rolled back in"
		wantStarts = []string{"1", "1", "1", "1 sick 1"}
	}
	if code != wantCode || !strings.Contains(stdout+stderr, wantOutput) {
		t.Errorf("got status %d, %q, %q; want %d and %q", code, stdout, stderr, wantCode, wantOutput)
	}
	s.waitForPrograms("shop", fmt.Sprintf(`(?s)(shop@%d +running .*){4}`, c.leader().lastEvent(t, "shop").Revision))
	if got := f.starts(); !slices.Equal(got, wantStarts) {
		t.Errorf("got starts %q, want %q", got, wantStarts)
	}
	if got := f.fewestUp.Load(); got != 3 {
		t.Errorf("at worst %d instances were up, want 3", got)
	}
	return true
}

// TestRunFileOffline checks that files come from the cache when no server responds, even if the
// process that filled it used only variables.
func TestRunFileOffline(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-file-offline"
	n.patch(t, ns, `{"db/pool":5}`)
	r := newRelay(t, n)
	s := newShell(t, adminKey, &node{url: r.url})
	s.mustRun("run", ns, "--", "true")
	r.isOpen.Store(false)
	svc := s.startService("-once", "-file", "app.yml", ns)
	svc.waitForExit(0)
	svc.waitForStderr("starting with cached settings")
	svc.checkFile("app.yml", "db:\n  pool: 5\n")
}
