//go:build integration

// Tests of "confman run" that need bash, systemd, namespaces or other external tools.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// underSystemd runs a shell script on a machine of its own, whose first process is the real systemd. It returns what was printed.
func underSystemd(t *testing.T, script string) string {
	t.Helper()
	if _, err := os.Stat("/lib/systemd/systemd"); err != nil || os.Getuid() != 0 {
		t.Fatalf("this needs systemd and root: %v", err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	repository, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "script"), "exec >printed 2>&1\n"+script)

	// systemd needs a group of processes for itself. The kernel shows all groups in a file system, which is mounted for this script alone.
	group := fmt.Sprintf("mount -t cgroup2 none /mnt && group=/mnt/confman-test-%d", os.Getpid())
	enter := group + " && mkdir $group && echo $$ >$group/cgroup.procs"
	if out, err := exec.Command("unshare", "-m", "bash", "-c", enter+" && echo $$ >/mnt/cgroup.procs && rmdir $group").CombinedOutput(); err != nil {
		t.Fatalf("this needs groups of processes: %v: %s", err, out)
	}
	t.Cleanup(func() {
		eventually(t, waitTimeout, func() error { // the processes that are left take a moment to end
			out, err := exec.Command("unshare", "-m", "bash", "-c", group+" && find $group -depth -type d -exec rmdir {} +").CombinedOutput()
			if err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	})

	boot := isolatedMachineScript + `
mount --make-rshared / # or services do not see what is mounted for them
mount -t cgroup2 none /sys/fs/cgroup
cp -L "$PROGRAM" /usr/bin/confman
rm -rf /etc/systemd/system/*
cd /etc/systemd/system
for name in sysinit basic shutdown sockets multi-user; do printf '[Unit]\nDefaultDependencies=no\n' >$name.target; done
printf '[Manager]\nDefaultEnvironment=CONFMAN_NODE=` + manualNode + `\n' >../system.conf
mkdir service.d
printf '[Service]\nStandardOutput=append:/run/%%p.log\nStandardError=inherit\n' >service.d/log.conf
cat >script.service <<END
[Unit]
SuccessAction=exit-force
FailureAction=exit-force
FailureActionExitStatus=1
[Service]
Type=oneshot
Environment=HOME=$HOME
WorkingDirectory=$HOME
ExecStart=/bin/bash -eu script
END
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system:/run/systemd/system /lib/systemd/systemd --unit=script.service`
	ctx, cancel := context.WithTimeout(t.Context(), 5*waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", "-m", "bash", "-c", enter+` && exec unshare -C -m -n -u -p -f --kill-child --mount-proc bash -c "$BOOT"`)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "BOOT="+boot, "REPOSITORY="+repository, "PROGRAM="+exe)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.CombinedOutput()
	printed, _ := os.ReadFile(filepath.Join(dir, "printed"))
	if err != nil {
		t.Fatalf("%v: %s\nthe script has printed: %s", err, out, printed)
	}
	return string(printed)
}

// TestRunSystemd: under systemd, too, no service notices confman run, and systemd does not notice when a change starts the service again.
func TestRunSystemd(t *testing.T) {
	t.Parallel()
	script := `trap 'set +x; tail -n 50 /run/*.log log; systemctl status --no-pager "*.service"' ERR
` + shopProgramScript + singleNodeScript
	for _, b := range manualBlocks(t, "docs/run.md") {
		script += b.text
	}
	script += `
echo == the service of the manual has its settings, and gets new ones
until grep -q '^hello, the password has 32 characters' /run/shop.log; do sleep 0.1; done
confman set shop GREETING=again
until grep -q '^again, the password' /run/shop.log; do sleep 0.1; done
systemctl is-active shop

key=$(confman key add units)
confman set web LEVEL=0
program() { cat >/usr/bin/$1; chmod +x /usr/bin/$1; }
unit() {
	{ printf '[Service]\nExecStart=/usr/bin/confman run -splay 0s web -- /usr/bin/%s\nKillMode=mixed\n' $1; cat; } >/etc/systemd/system/$1.service
	printf 'Environment=CONFMAN_URL=http://127.0.0.1:5000 CONFMAN_KEY=%s HOME=/run/%s\n' $key $1 >>/etc/systemd/system/$1.service
}

# It says that it stops. If systemd heard that, it would end the service.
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

# It takes longer to end than the watchdog has patience.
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

# It takes connections from a socket that systemd has opened.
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
for level in {1..10}; do
	echo == change $level
	confman set web LEVEL=$level
	until [ "$(tail -qn 1 /run/says.log /run/slow.log /run/listens.log | grep -cx $level)" = 3 ]; do sleep 0.1; done
	[ "$(curl -s http://127.0.0.1:8000)" = $level ]
	systemctl is-active says slow listens listens.socket
done
[ "$(systemctl show -P NRestarts says slow listens | tr -d '\n')" = 000 ]
systemctl show -P StatusText says | grep -x 'level 10'

echo == a program that does not catch SIGTERM ends as without confman
unit alone </dev/null
sed 's,/usr/bin/confman run .* -- ,,' /etc/systemd/system/alone.service >/etc/systemd/system/bare.service
printf '#!/bin/sh\nexec sleep 600\n' | program alone
systemctl daemon-reload
systemctl start alone bare
until [ "$(pgrep -cx sleep)" -ge 2 ]; do sleep 0.1; done
systemctl stop alone bare
for name in alone bare; do systemctl show -p ActiveState -p Result -p ExecMainCode -p ExecMainStatus $name | sort >$name; done
diff bare alone
`
	out := underSystemd(t, script)
	if !strings.Contains(out, "== a program that does not catch SIGTERM") {
		t.Errorf("the script did not come to its end: %s", out)
	}
}

// TestRunKillsDescendants: with a program ends what it has started, also if it ignores SIGTERM. What has a session of its own stays. confman ends as a shell does.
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
	for signal, want := range map[string]string{"HUP": "signal: hangup", "INT": "signal: interrupt", "TERM": "signal: terminated", "KILL": "signal: killed",
		"USR1": "exit status 138", "ABRT": "exit status 134"} {
		cmd := s.command("run", ns, "--", "sh", "-c", "kill -"+signal+" $$")
		if err := cmd.Run(); err == nil || err.Error() != want {
			t.Errorf("a program that SIG%s ends: %v, want %s", signal, err, want)
		}
	}

	// Each notes its process. The second one goes on after SIGTERM, and stops confman for 3 s, as if the machine were very busy. Confman kills it all the
	// same.
	const family = `sh -c 'echo $$ >>notes; exec sleep 601' &
		sh -c 'trap "kill -STOP $0; sleep 3; kill -CONT $0" TERM; echo $$ >>notes; while :; do sleep 1; done' $PPID &
		setsid sh -c 'echo $$ >>notes; exec sleep 602' & until [ $(wc -l <notes) = 3 ]; do sleep 0.1; done; exit 5`
	v := s.startService("-kill", "1s", ns, "--", "sh", "-c", "touch notes; "+family)
	v.waitForExit(5)
	for i, text := range v.readNotes() {
		var pid int
		fmt.Sscan(text, &pid)
		eventually(t, waitTimeout, func() error { // who is killed takes a moment to end
			command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if strings.Contains(string(command), "602") {
				syscall.Kill(pid, syscall.SIGKILL)
			} else if len(command) > 0 {
				return fmt.Errorf("process %d, the %d. that the program has started, still runs: %q", pid, i+1, command)
			}
			return nil
		})
	}

	v = s.startService("-kill", "1s", ns, "--", "sh", "-c", `trap "" TERM; echo "$LEVEL" >>notes; while :; do sleep 1; done`)
	v.waitForNote("1")
	n.put(t, ns, "LEVEL", "2")
	v.waitForNote("2")
	v.waitForStderr("raise -kill")
	v.cmd.Process.Signal(syscall.SIGUSR1) // that ends it
	v.waitForExit(128 + int(syscall.SIGUSR1))

	// Who tells confman to end decides how long the program may take, also if it ends for a change already.
	ended, err := startChild(newCommand([]string{"true"}, nil))
	if err != nil {
		t.Fatal(err)
	}
	<-ended.exited
	p := &supervisor{phase: phaseRestarting, killTimer: make(chan time.Time), child: ended, systemd: newSystemdProxy()}
	if p.forwardSignal(syscall.SIGTERM); p.phase != phaseStopping || p.killTimer != nil {
		t.Errorf("after SIGTERM the program is still to be killed: %+v", p)
	}
}

// TestRunAsPID1: as process 1 of a container, confman collects the orphans.
func TestRunAsPID1(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-first"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	own := []string{"-p", "-f", "--kill-child", "--mount-proc"}
	if os.Getuid() != 0 {
		own = append(own, "-r")
	}
	if out, err := exec.Command("unshare", append(own, "true")...).CombinedOutput(); err != nil {
		t.Fatalf("this needs namespaces, and so root or a kernel that gives them to users: %v: %s", err, out)
	}
	for _, flags := range [][]string{nil, {"-once"}} {
		confman := s.command(append(append([]string{"run"}, flags...), ns, "--", "sh", "-c", `for i in 1 2 3; do sh -c 'sleep 0.1 & exec true'; done
			for i in $(seq 600); do sleep 0.1; [ "$(grep -l '^State:.Z' /proc/[0-9]*/status | wc -l)" = 0 ] && exit 8; done; ps -ef`)...)
		cmd := exec.Command("unshare", append(own, confman.Args...)...)
		cmd.Env, cmd.Dir = confman.Env, confman.Dir
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != 8 {
			t.Errorf("with flags %q orphans are left: %v\n%s", flags, err, out)
		}
	}
	killed := s.command("run", ns, "--", "sh", "-c", "kill -KILL $$")
	cmd := exec.Command("unshare", append(own, killed.Args...)...)
	cmd.Env = killed.Env
	if cmd.Run(); cmd.ProcessState.ExitCode() != 128+9 {
		t.Errorf("after a program that was killed, process 1 ends with %v", cmd.ProcessState)
	}
}

// stallAfter lets the connections that are open pass on only so many more bytes of answers.
func (r *relay) stallAfter(bytes int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.left {
		r.left[i] = bytes
	}
}

// TestRunDeadConnection: a connection that dies without a word, before an answer or within one, keeps no change from a program.
func TestRunDeadConnection(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-dead"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	var services []*service
	for _, left := range []int{0, 50} {
		r := newRelay(t, c.nodes[0])
		v := newShell(t, adminKey, &node{url: r.url}).startService(ns, "--", "sh", "-c", noteScript)
		v.waitForNote("1")
		services = append(services, v)
		r.stallAfter(left)
	}
	c.nodes[0].put(t, ns, "LEVEL", "2")
	for _, v := range services {
		v.waitForNote("2")
	}
}

// TestRunTerminal: Ctrl-C in a terminal reaches the program once. If it survives, it goes on as before, and still gets new settings and signals.
func TestRunTerminal(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n, ns := c.nodes[0], "run-terminal"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	ptmx, tty := openTerminal(t)
	defer ptmx.Close()
	go io.Copy(io.Discard, ptmx)
	v := s.prepareService("-kill", "2s", ns, "--", "sh", "-c", `trap 'echo key >>notes' INT; `+noteScript)
	v.cmd.Stdin = tty
	v.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	v.start()
	tty.Close()
	v.waitForNote("1")
	ptmx.WriteString("\x03")
	v.waitForNote("key")
	v.cmd.Process.Signal(syscall.SIGUSR1)
	v.waitForNote("told")
	n.put(t, ns, "LEVEL", "2")
	v.waitForNote("2")
	v.stop(7)
	if all := strings.Join(v.readNotes(), " "); all != "1 key told 2" {
		t.Errorf("the notes are %s", all)
	}
}

// TestRunTransparentOnTerminal: with confman run in front of them, programs on a terminal do the same as without it, also if a setting changes while they work.
func TestRunTransparentOnTerminal(t *testing.T) {
	t.Parallel()
	type stage struct{ note, keys string } // after this note these keys are typed
	cases := []struct {
		name    string
		needs   string            // a program
		files   map[string]string // in the directory
		line    string            // is typed in the shell
		stages  []stage
		isNoJob bool // it would be started again, so no setting changes
	}{
		{name: "a dump into a file", line: `$RUN sh -c 'echo 1; ready; go; echo 2' >dump; note $(cat dump)`},
		{name: "a dump that fails", line: `$RUN sh -c 'echo 1; ready; go; exit 3' >dump || note $? $(cat dump)`},
		{name: "input from a file", files: map[string]string{"lines": "1\n2\n"}, line: `$RUN sh -c 'read a; ready; go; read b; note $a $b' <lines`},
		{name: "input from a slow pipe", line: `(sleep 0.3; echo 1; go; echo 2) | $RUN sh -c 'read a; ready; read b; note $a $b'`},
		{name: "the rest of a file", files: map[string]string{"lines": "1\n2\n3\n"},
			line: `(read a; $RUN bash -c 'read b; ready; go; note $b'; read c; note $a $c) <lines`},
		{name: "a loop in a script", isNoJob: true, files: map[string]string{"script": `for i in 1 2 3; do $RUN sh -c 'ready; exec sleep 60'; note next; done`},
			line: `bash script`, stages: []stage{{"ready", "\x03"}}},
		{name: "make", needs: "make", isNoJob: true, files: map[string]string{"Makefile": "all:\n\t$(RUN) sh -c 'ready; exec sleep 60'\n\tnote next\n"},
			line: `make`, stages: []stage{{"ready", "\x03"}}},
		{name: "two programs at once", isNoJob: true,
			files: map[string]string{"script": `$RUN sh -c 'note first; go' & $RUN sh -c 'trap "note second; exit 4" INT; noted first; ready; go; exit 5'
				note next $?; wait`},
			line: `bash script`, stages: []stage{{"ready", "\x03"}}},
		{name: "into less", needs: "less", line: `$RUN sh -c 'seq 100; ready; go; seq 100' | less`, stages: []stage{{"ready", "Gq"}}},
		{name: "bash", line: `$RUN bash --norc -i`, stages: []stage{{"", "ready\n"}, {"ready", "note $((6*7))\nexit 5\n"}}},
		{name: "python3", needs: "python3", line: `$RUN python3 -q`,
			stages: []stage{{"", "import os; x = os.system('ready')\n"}, {"ready", "x = os.system(f'note {6*7}')\nexit(6)\n"}}},
		{name: "vi", needs: "vi", line: `$RUN vi text; note $(cat text)`, stages: []stage{{"", ":silent !ready\n"}, {"ready", "ihello\x1b:wq\n"}}},
		// The shell starts nothing until it goes on: dash hangs if Ctrl-Z comes while it does.
		{name: "Ctrl-Z and fg", isNoJob: true, line: `$RUN sh -c 'echo ready >>notes; until [ -e gone ]; do :; done; note done'`,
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
			for _, run := range []string{"", "confman run " + ns + " --"} {
				w := s.newTerminalSession(run)
				for name, text := range test.files {
					writeFile(t, filepath.Join(w.dir, name), text)
				}
				w.waitForNote("prompt 0")
				w.typeKeys(test.line + "\n")
				change := func() {
					if run == "" || test.isNoJob {
						return
					}
					c.nodes[0].put(t, ns, "LEVEL", "2")
					s.waitForCache(ns, `"LEVEL":"2"`)
					time.Sleep(2 * time.Second) // confman run waits for a second whether more changes come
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
						w.waitForNote(stage.note)
					}
					if stage.note == "ready" {
						change()
					}
					w.typeKeys(stage.keys)
				}
				writeFile(t, filepath.Join(w.dir, "gone"), "")
				eventually(t, waitTimeout, func() error {
					if n := strings.Count(strings.Join(w.readNotes(), "\n"), "prompt "); n < prompts {
						return fmt.Errorf("there are %d prompts, want %d", n, prompts)
					}
					return nil
				})
				notes := w.readNotes()
				if last := len(notes) - 1; notes[last] == "prompt 2" { // make was told later than its child
					notes[last] = "prompt 130"
				}
				results = append(results, notes)
			}
			same(t, "what "+test.name+" does under confman run", results[0], results[1])
		})
	}
}

// waitForCache waits until the settings that confman run keeps of a namespace have a text.
func (s *shell) waitForCache(ns, text string) {
	s.tb.Helper()
	eventually(s.tb, waitTimeout, func() error {
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", ns+"-*.json"))
		for _, name := range files {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), text) {
				return nil
			}
		}
		return fmt.Errorf("none of %q has %s", files, text)
	})
}

// TestRunTransparentInScripts: in scripts without a terminal, too, programs do the same with confman run in front of them, and those who have started them see the same.
func TestRunTransparentInScripts(t *testing.T) {
	t.Parallel()
	const catches = `python3 -c 'import signal, os, sys, time
signal.signal(signal.SIGINT, lambda *a: (os.system("note told"), os._exit(0)))
os.system("ready")
while 1: time.sleep(1)'`
	c := sharedCluster(t)
	c.nodes[0].put(t, "run-scripts", "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	path := s.binDir() + ":" + os.Getenv("PATH")
	for _, test := range []struct{ name, script string }{
		// A server that a test ends, as in CI. The shell has it ignore SIGINT, and it listens all the same.
		{"a server that a test ends", `$RUN ` + catches + ` & noted ready; kill -INT $!; wait $!; note $?`},
		{"three signals", `$RUN sh -c 'ready; exec sleep 60' & noted ready; kill -INT $!; kill -QUIT $!; kill $!; wait $!; note $?`},
		{"a trap", `$RUN sh -c 'trap "touch gone; note told; exit 3" TERM; ready; go & wait' & noted ready; kill $!; wait $!; note $?`},
		// Whoever kills it has killed it.
		{"SIGKILL", `$RUN sh -c 'echo $$ >pid; ready; exec sleep 60' & noted ready; kill -KILL $!; wait $!; note $?
			while kill -0 $(cat pid); do sleep 0.1; done; note gone`},
		{"timeout", `timeout -s KILL 1 $RUN sh -c 'echo $$ >pid; exec sleep 60'; note $?; while kill -0 $(cat pid); do sleep 0.1; done; note gone`},
		// Workers hear what the program tells them, and nothing else.
		{"workers", `$RUN sh -c 'trap "touch gone; wait; note told" TERM; sh -c "trap \"note worker\" TERM; ready; go" & wait' &
			noted ready; kill $!; wait $!; note $?`},
		{"nohup", `nohup $RUN sh -c 'ready; go; note done' & noted ready; kill -HUP $!; touch gone; wait $!; note $?`},
		{"other files", `$RUN sh -c 'cat <&3; echo 2 >&4' 3<input 4>output; note $? $(cat output)`},
		{"pipes", `echo 1 | $RUN cat | $RUN sh -c 'read a; note $a'; note ${PIPESTATUS[*]}`},
		{"yes into head", `$RUN yes | head -n 1; note ${PIPESTATUS[*]}`},
		{"a status like that of a signal", `$RUN sh -c 'exit 143'; note $?`},
		{"limits and words", `umask 027; ulimit -n 500; $RUN sh -c 'note $(umask) $(ulimit -n) $0 "$@"' name "a  b" ""; note $?`},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var results [][]string
			for _, run := range []string{"", "confman run run-scripts --"} {
				w := &terminalSession{tb: t, dir: t.TempDir()}
				writeFile(t, filepath.Join(w.dir, "input"), "1\n")
				ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
				defer cancel()
				cmd := exec.CommandContext(ctx, "bash", "-c", test.script)
				cmd.Dir = w.dir
				cmd.Env = append(os.Environ(), append(s.env, "PATH="+path, "RUN="+run)...)
				cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
				cmd.WaitDelay = time.Second
				out, err := cmd.CombinedOutput()
				if err != nil || strings.Contains(benignNotes.ReplaceAllString(string(out), ""), "confman:") {
					t.Errorf("with RUN=%q: %v, %s", run, err, out)
				}
				results = append(results, w.readNotes())
			}
			same(t, "what it does under confman run", results[0], results[1])
		})
	}
}

// TestRunGuess: without -once and -splay confman run starts a service again at a change, and no job. It says so, and which flag was meant.
func TestRunGuess(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	s := newShell(t, adminKey, c.nodes...)
	// each notes its LEVEL. A job ends when the file gone is there.
	const program = `trap 'exit 7' TERM; echo "$LEVEL" >>notes; exec 3<&0; head -n 1 <&3 >/dev/null &
		until [ -e gone ]; do sleep 0.1; done; echo end >>notes; exit 3`
	open := func(t *testing.T, name string, flags int) *os.File {
		f, err := os.OpenFile(filepath.Join(t.TempDir(), name), flags|os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		return f
	}
	// channel returns both ends of a pipe or of what node gives its children instead, a socket.
	channel := func(t *testing.T, isSocket bool) (in, out *os.File) {
		fds := make([]int, 2)
		err := syscall.Pipe2(fds, syscall.O_CLOEXEC)
		if isSocket {
			var pair [2]int
			pair, err = syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
			fds = pair[:]
		}
		if err != nil {
			t.Fatal(err)
		}
		in, out = os.NewFile(uintptr(fds[0]), "in"), os.NewFile(uintptr(fds[1]), "out")
		t.Cleanup(func() { in.Close(); out.Close() })
		return in, out
	}

	for i, test := range []struct {
		name  string
		flags []string
		give  func(t *testing.T, cmd *exec.Cmd)
		why   string // it is a job
	}{
		{"nothing", nil, func(*testing.T, *exec.Cmd) {}, ""},
		{"a log", nil, func(t *testing.T, cmd *exec.Cmd) { cmd.Stdout = open(t, "log", os.O_APPEND) }, ""},
		{"a pipe without input, as supervisord gives it", nil, func(t *testing.T, cmd *exec.Cmd) { cmd.Stdin, _ = channel(t, false) }, ""},
		{"a socket without input", nil, func(t *testing.T, cmd *exec.Cmd) { cmd.Stdin, _ = channel(t, true) }, ""},
		{"a pipe that is closed", nil, func(t *testing.T, cmd *exec.Cmd) {
			in, out := channel(t, false)
			cmd.Stdin = in
			out.Close()
		}, ""},
		{"a socket that is closed", nil, func(t *testing.T, cmd *exec.Cmd) {
			in, out := channel(t, true)
			cmd.Stdin = in
			out.Close()
		}, ""},
		{"a file", nil, func(t *testing.T, cmd *exec.Cmd) { cmd.Stdout = open(t, "dump", 0) }, "writes to a file"},
		{"input from a file", nil, func(t *testing.T, cmd *exec.Cmd) {
			f := open(t, "input", 0)
			f.WriteString("1\n2\n")
			f.Seek(0, io.SeekStart)
			cmd.Stdin = f
		}, "reads a file"},
		{"a pipe with input", nil, func(t *testing.T, cmd *exec.Cmd) {
			in, out := channel(t, false)
			cmd.Stdin = in
			out.WriteString("1\n")
		}, "reads its input"},
		{"a socket with input", nil, func(t *testing.T, cmd *exec.Cmd) {
			in, out := channel(t, true)
			cmd.Stdin = in
			out.WriteString("1\n")
		}, "reads its input"},
		{"-splay", []string{"-splay", "0s"}, func(t *testing.T, cmd *exec.Cmd) { cmd.Stdout = open(t, "dump", 0) }, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			ns := fmt.Sprint("run-guess-", i)
			c.nodes[0].put(t, ns, "LEVEL", "1")
			s := *s
			s.tb = t
			v := s.prepareService(append(test.flags, ns, "--", "sh", "-c", program)...)
			test.give(t, v.cmd)
			v.start()
			v.waitForNote("1")
			c.nodes[0].put(t, ns, "LEVEL", "2")
			if test.why == "" {
				v.waitForNote("2")
				if wantsOnce := strings.Contains(v.errorOutput(), "use -once"); wantsOnce != (test.flags == nil) {
					t.Errorf("after the first change it says %q", v.errorOutput())
				}
				v.stop(7)
				return
			}
			v.waitForStderr(fmt.Sprintf("%s@%d (LEVEL) changed, but the program %s", ns, c.nodes[0].lastEvent(t, ns).Revision, test.why))
			v.waitForStderr("-splay 0s")
			writeFile(t, filepath.Join(v.cmd.Dir, "gone"), "")
			v.waitForExit(3)
			if all := strings.Join(v.readNotes(), " "); all != "1 end" {
				t.Errorf("the job notes %s", all)
			}
		})
	}
}

// TestWaitRevert: three replicas run, each at a node of its own, and one of them does not like a change. The command names it, and the change is taken back.
// A shell that somebody has open disturbs nobody.
func TestWaitRevert(t *testing.T) {
	t.Parallel()
	c, ns := sharedCluster(t), "wait-revert"
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, ns, "DB_POOL", "10")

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
		own := newShell(t, adminKey, c.nodes[i])
		replicas = append(replicas, own.startService(ns, "--", script))
	}
	w := s.newTerminalSession("confman run " + ns)
	w.typeKeys("$RUN bash --norc\n")
	s.waitForPrograms(ns, `(?s)(running.*){3}`)
	s.waitForPrograms(ns, `bash@\S+ .* next-start`)

	no := func(printed string) string {
		if strings.Contains(printed, "[y/N]") {
			return "n\n"
		}
		return ""
	}
	eventually(t, waitTimeout, func() error { // a node that does not answer at once is left out
		if _, said := s.runInTerminal(no, "rm", ns); !regexp.MustCompile(`restarts: one@\S+, three@\S+, two@\S+; at next start: bash@`).MatchString(said) {
			return fmt.Errorf("on a terminal the change says %q", said)
		}
		code, out, log := s.run("", "set", ns, "DB_POOL=10", "-wait", "1m")
		if code != 0 || !regexp.MustCompile(`^nothing to change\n3 of 3 programs up to date; at next start: bash@\S+\n$`).MatchString(out) {
			return fmt.Errorf("what has changed nothing says how the programs stand: %d, %q, %q", code, out, log)
		}
		return nil
	})

	s = newShell(t, adminKey, c.nodes[1]) // which knows of the one that fails by itself
	code, out, log := s.run("", "set", ns, "DB_POOL=many", "-wait", "1m", "-revert", "30m")
	if code != 1 || !regexp.MustCompile(`(?m)^confman: two@\S+ failed: exit status 3; rolled back in revision \d+\n$`).MatchString(log) {
		t.Errorf("a change that one does not like: %d, %q, %q", code, out, log)
	}
	if now := s.mustRun("get", ns, "DB_POOL"); now != "10" {
		t.Errorf("DB_POOL is %q afterwards", now)
	}
	if all := replicas[1].readNotes(); strings.Join(all, " ") != "10 10" {
		t.Errorf("the one that failed was started with %q", all)
	}
}

// TestRunForwardsSignals: confman hands every signal on that a program can use.
func TestRunForwardsSignals(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-signals"
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, ns, "LEVEL", "1")
	v := s.startService(ns, "--", "bash", "-c", `for s in HUP INT QUIT TRAP ABRT USR1 USR2 ALRM TERM CONT WINCH IO PWR SYS RTMAX; do trap "echo $s >>notes" $s; done
		mkfifo wait; exec 3<>wait; echo ready >>notes; while :; do read -t 0.1 -u 3; done`)
	v.waitForNote("ready")
	for name, number := range map[string]syscall.Signal{
		"HUP": 1, "INT": 2, "QUIT": 3, "TRAP": 5, "ABRT": 6, "USR1": 10, "USR2": 12, "ALRM": 14, "TERM": 15, "CONT": 18, "WINCH": 28, "IO": 29, "PWR": 30, "SYS": 31, "RTMAX": 64,
	} {
		if signal.Ignored(number) { // as under nohup, and then a shell cannot hear of it
			continue
		}
		v.cmd.Process.Signal(number)
		v.waitForNote(name)
	}
	v.cmd.Process.Signal(syscall.SIGTTIN) // it would stop confman, which has no terminal, and nobody would hear of it
	v.cmd.Process.Signal(syscall.SIGCONT)
	v.waitForNote("CONT")
	if slices.Contains(v.readNotes(), "TTIN") {
		t.Error("a signal that stops processes was handed on")
	}
	v.cmd.Process.Signal(syscall.SIGTERM)
	v.killChild()
	v.waitForExit(-1) // by the same signal
}

// TestRunGuessFailedJob checks that a job which reads its input and fails immediately is not run
// again with the previous settings.
func TestRunGuessFailedJob(t *testing.T) {
	t.Parallel()
	c, ns := sharedCluster(t), "run-guess-failed"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	const program = `echo "$LEVEL" >>notes; [ "$LEVEL" = 2 ] && read line && exit 3
		[ -e started ] && exit 4; touch started; echo idle >>notes; exec sleep 600`
	v := newShell(t, adminKey, c.nodes...).prepareService(ns, "--", "sh", "-c", program)
	name := filepath.Join(t.TempDir(), "input")
	writeFile(t, name, "line\n")
	input, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	v.cmd.Stdin = input
	v.start()
	v.waitForNote("idle")
	c.nodes[0].put(t, ns, "LEVEL", "2")
	v.waitForExit(3)
}

// TestRunKillBackgroundJob: a service in the background of a terminal ends when its shell tells it to, also right after a change.
func TestRunKillBackgroundJob(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-kill-job"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	w := newShell(t, adminKey, c.nodes...).newTerminalSession("confman run " + ns + " --")
	w.typeKeys("$RUN sh -c 'note level $LEVEL; exec sleep 60' &\n")
	w.waitForNote("level 1")
	c.nodes[0].put(t, ns, "LEVEL", "2")
	w.waitForNote("level 2")
	w.typeKeys("kill %1; wait %1; note ended $?\n")
	w.waitForNote("ended 143")
	if all := strings.Join(w.readNotes(), " "); strings.Count(all, "level") != 2 || strings.Contains(w.output(), "previous settings") {
		t.Errorf("the notes are %s", all)
	}
}

// fetchLevel returns the LEVEL of the web program at an address, or nothing if nobody listens there.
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

// TestRunReplicas: changes never take all of three replicas away, also if one of them makes the program crash.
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
	become := func(level string, addrs ...string) {
		t.Helper()
		eventually(t, 10*time.Minute, func() error {
			for _, addr := range addrs {
				if now := fetchLevel(addr); now != level {
					return fmt.Errorf("the replica at %s shows %q, want %s", addr, now, level)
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
	become("first", addrs...)

	// Five questions in turn without an answer: at the third one the two others were away before and after it, and so all three.
	done := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		pace := time.NewTicker(10 * time.Millisecond)
		defer pace.Stop()
		silent := 0
		for i := 0; ; i++ {
			select {
			case <-done:
				return
			case <-pace.C:
			}
			silent++
			if fetchLevel(addrs[i%3]) != "" {
				silent = 0
			}
			if silent == 5 {
				t.Error("all replicas are away")
			}
		}
	})
	changes := []string{"1", "2", "3", "4", "bad", "5", "6", "7", "8", "9"}
	for i, level := range changes[:rounds(1, len(changes))] {
		n.put(t, ns, "LEVEL", level)
		if level != "bad" {
			become(level, addrs...)
			continue
		}
		for _, v := range replicas {
			eventually(t, 10*time.Minute, func() error {
				if !strings.Contains(v.errorOutput(), "using the previous settings") {
					return errors.New("a replica has not tried the bad change")
				}
				return nil
			})
		}
		become(changes[i-1], addrs...)
	}
	close(done)
	watching.Wait()
}

// TestRun: a program always runs with the newest settings, whatever the nodes do, and is never started for nothing.
func TestRun(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, "base", "LEVEL", "base")
	c.nodes[0].put(t, "web", "LEVEL", "0")

	v := s.startService("base,web", "--", "sh", "-c", noteScript)
	v.waitForNote("0") // the later namespace wins
	for i := range 10 {
		c.nodes[i%3].put(t, "web", "LEVEL", fmt.Sprint(i+1))
	}
	v.waitForNote("10")
	leader := c.leader()
	leader.kill()
	c.followers()[0].put(t, "web", "LEVEL", "killed")
	v.waitForNote("killed")
	for _, n := range c.live() {
		n.kill()
	}
	c.start()
	c.nodes[0].put(t, "base", "LEVEL", "hidden")
	c.nodes[1].put(t, "web", "LEVEL", "up")
	v.waitForNote("up")
	all := v.readNotes()
	if again := slices.Compact(slices.Clone(all)); len(again) != len(all) {
		t.Errorf("started for nothing: %q", all)
	}
	v.stop(7)

	v = s.startService("web", "-signal", "USR1", "--", "sh", "-c", noteScript)
	v.waitForNote("up")
	c.nodes[0].put(t, "web", "LEVEL", "signalled")
	v.waitForNote("told")
	v.stop(7)

	// A node that is frozen does not use up the time of the others.
	frozen := c.followers()[0]
	frozen.pause()
	urls := s.env[1]
	s.env[1] = "CONFMAN_URL=" + frozen.url + "," + c.leader().url
	eventually(t, waitTimeout, func() error {
		if code, _, log := s.run("", "run", "web", "--", "true"); code != 0 || strings.Contains(log, "starting with cached settings") {
			return fmt.Errorf("beside a frozen node: exit status %d, %s", code, log)
		}
		return nil
	})
	s.env[1] = urls
	frozen.resume()

	// Where no node is ready the last settings are used. One that has lost its state, as after a power cut, cannot tell whether this key is right.
	s.env[2] = "CONFMAN_KEY=" + c.putAPIKey("program", `{"role":"reader"}`)
	s.mustRun("run", "web", "--", "true")
	for _, n := range c.nodes {
		n.kill()
	}
	if err := os.Remove(filepath.Join(c.nodes[0].data, "state.db")); err != nil {
		t.Fatal(err)
	}
	c.nodes[0].start()
	v = s.startService("web", "--", "sh", "-c", noteScript)
	v.waitForNote("signalled")
	v.stop(7)
	if said := v.errorOutput(); !strings.Contains(said, "starting with cached settings") {
		t.Errorf("the start without a node that is ready says %q", said)
	}
	kept, err := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*"))
	if err != nil || len(kept) < 2 {
		t.Errorf("kept settings: %q, %v", kept, err)
	}
	for _, name := range kept {
		if st, err := os.Stat(name); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v (%v)", name, st.Mode(), err)
		}
	}
	c.nodes[1].start()
	c.nodes[2].start()
	c.waitReady()
	// A key that is refused is an error, although there are settings that were kept for it.
	c.deleteAPIKey("program")
	c.waitKeyKnown(strings.TrimPrefix(s.env[2], "CONFMAN_KEY="), false)
	s.mustFail(1, "API key", "run", "web", "--", "true")
}
