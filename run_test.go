package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// A service is a program under confman run. It notes what happens to it, a line each.
type service struct {
	tb     testing.TB
	cmd    *exec.Cmd // confman
	notes  string    // the file of its notes
	stderr string
}

// noting is a program that notes the LEVEL with which it was started, and the signals USR1. Told to end it ends with status 7. Where LEVEL is
// bad it fails.
const noting = `trap 'echo told >>notes' USR1; trap 'kill $!; exit 7' TERM; echo "$LEVEL" >>notes; [ "$LEVEL" = bad ] && exit 3; while :; do sleep 600 & wait; done`

// newService starts confman run with args, which end with the program. It ends with the test.
func (s *shell) newService(args ...string) *service {
	s.tb.Helper()
	v := s.prepareService(args...)
	v.start()
	return v
}

// prepareService returns a service that is not started yet.
func (s *shell) prepareService(args ...string) *service {
	s.tb.Helper()
	dir := s.tb.TempDir()
	cmd := s.command(append([]string{"run"}, args...)...)
	cmd.Dir = dir
	return &service{s.tb, cmd, filepath.Join(dir, "notes"), filepath.Join(dir, "stderr")}
}

// start starts a service.
func (v *service) start() {
	v.tb.Helper()
	log, err := os.Create(v.stderr)
	if err != nil {
		v.tb.Fatal(err)
	}
	defer log.Close()
	v.cmd.Stderr = log
	if err := v.cmd.Start(); err != nil {
		v.tb.Fatal(err)
	}
	v.tb.Cleanup(func() {
		if v.cmd.ProcessState == nil {
			v.cmd.Process.Signal(syscall.SIGTERM)
			defer time.AfterFunc(patience, v.killProgram).Stop()
			v.cmd.Wait()
		}
		if v.tb.Failed() {
			v.tb.Logf("%q: %v\nnotes: %q\n%s", v.cmd.Args[1:], v.cmd.ProcessState, v.noted(), v.said())
		}
	})
}

// killProgram ends the program, which may not hear SIGTERM.
func (v *service) killProgram() {
	for _, q := range processes() {
		if q.parent == v.cmd.Process.Pid {
			syscall.Kill(q.pid, syscall.SIGKILL)
		}
	}
}

// noted returns the notes.
func (v *service) noted() []string {
	b, _ := os.ReadFile(v.notes)
	return strings.Fields(string(b))
}

// said returns what confman and the program have printed on standard error.
func (v *service) said() string {
	b, _ := os.ReadFile(v.stderr)
	return string(b)
}

// awaitNote waits until the last note is the one that is wanted.
func (v *service) awaitNote(want string) {
	v.tb.Helper()
	until(v.tb, patience, func() error {
		all := v.noted()
		if len(all) == 0 || all[len(all)-1] != want {
			return fmt.Errorf("the notes are %q, want %s in the end; it says %q", all, want, v.said())
		}
		return nil
	})
}

// awaitWord waits until confman has said something on standard error.
func (v *service) awaitWord(want string) {
	v.tb.Helper()
	until(v.tb, patience, func() error {
		if said := v.said(); !strings.Contains(said, want) {
			return fmt.Errorf("confman says %q, want %q", said, want)
		}
		return nil
	})
}

// end tells confman to end, and waits until it has.
func (v *service) end(status int) {
	v.tb.Helper()
	v.cmd.Process.Signal(syscall.SIGTERM)
	v.ended(status)
}

// ended waits until confman has ended.
func (v *service) ended(status int) {
	v.tb.Helper()
	v.cmd.Wait()
	if code := v.cmd.ProcessState.ExitCode(); code != status {
		v.tb.Errorf("confman run has ended with status %d, want %d; it says %q", code, status, v.said())
	}
}

// TestRun: a program always runs with the newest settings, whatever the nodes do, and is never started for nothing.
func TestRun(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, "base", "LEVEL", "base")
	c.nodes[0].put(t, "web", "LEVEL", "0")

	v := s.newService("base,web", "--", "sh", "-c", noting)
	v.awaitNote("0") // the later namespace wins
	for i := range 10 {
		c.nodes[i%3].put(t, "web", "LEVEL", fmt.Sprint(i+1))
	}
	v.awaitNote("10")
	leader := c.leader()
	leader.kill()
	c.followers()[0].put(t, "web", "LEVEL", "killed")
	v.awaitNote("killed")
	for _, n := range c.live() {
		n.kill()
	}
	c.start()
	c.nodes[0].put(t, "base", "LEVEL", "hidden")
	c.nodes[1].put(t, "web", "LEVEL", "up")
	v.awaitNote("up")
	all := v.noted()
	if again := slices.Compact(slices.Clone(all)); len(again) != len(all) {
		t.Errorf("started for nothing: %q", all)
	}
	v.end(7)

	v = s.newService("web", "-signal", "USR1", "--", "sh", "-c", noting)
	v.awaitNote("up")
	c.nodes[0].put(t, "web", "LEVEL", "signalled")
	v.awaitNote("told")
	v.end(7)

	// A node that is frozen does not use up the time of the others.
	frozen := c.followers()[0]
	frozen.pause()
	urls := s.env[1]
	s.env[1] = "CONFMAN_URL=" + frozen.url + "," + c.leader().url
	until(t, patience, func() error {
		if code, _, log := s.call("", "run", "web", "--", "true"); code != 0 || strings.Contains(log, "starts with the settings from") {
			return fmt.Errorf("beside a frozen node: exit status %d, %s", code, log)
		}
		return nil
	})
	s.env[1] = urls
	frozen.resume()

	// Where no node is ready the last settings are used. One that has lost its state, as after a power cut, cannot tell whether this key is right.
	s.env[2] = "CONFMAN_KEY=" + c.makeKey("program", `{"role":"reader"}`)
	s.ok("run", "web", "--", "true")
	for _, n := range c.nodes {
		n.kill()
	}
	if err := os.Remove(filepath.Join(c.nodes[0].data, "state.db")); err != nil {
		t.Fatal(err)
	}
	c.nodes[0].start()
	v = s.newService("web", "--", "sh", "-c", noting)
	v.awaitNote("signalled")
	v.end(7)
	if said := v.said(); !strings.Contains(said, "the program starts with the settings from") {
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
	c.ready()
	// A key that is refused is an error, although there are settings that were kept for it.
	c.dropKey("program")
	c.known(strings.TrimPrefix(s.env[2], "CONFMAN_KEY="), false)
	s.fails(1, "API key", "run", "web", "--", "true")
}

// TestRunLayers: a namespace may be empty or removed, but not all of them. One that never was is a mistake.
func TestRunLayers(t *testing.T) {
	notShort(t)
	t.Parallel()
	n := common(t).nodes[0]
	s := newShell(t, adminKey, common(t).nodes...)
	n.put(t, "run-layers-common", "LEVEL", "common")
	n.put(t, "run-layers-shop", "LEVEL", "shop")

	v := s.newService("run-layers-common,run-layers-shop", "--", "sh", "-c", noting)
	v.awaitNote("shop")
	n.delete(t, "run-layers-shop", "LEVEL")
	v.awaitNote("common")
	if a := n.ask(t, "DELETE", "/api/v1/namespaces/run-layers-shop", ""); a.status != http.StatusNoContent {
		t.Fatalf("the namespace is not removed: %v", a)
	}
	if out := s.ok("run", "run-layers-common,run-layers-shop", "--", "sh", "-c", `echo "$LEVEL"`); out != "common\n" {
		t.Errorf("beside a removed namespace the program has %q", out)
	}
	n.put(t, "run-layers-shop", "LEVEL", "again")
	v.awaitNote("again")
	n.delete(t, "run-layers-shop", "LEVEL")
	v.awaitNote("common")
	n.delete(t, "run-layers-common", "LEVEL")
	v.awaitWord("goes on with the settings that it has")
	s.fails(1, "confman set", "run", "run-layers-common,run-layers-shop", "--", "true")
	v.end(7)
	s.fails(1, "there is no namespace run-layers-comon; look at its spelling", "run", "run-layers-comon,run-layers-shop", "--", "true")
}

// TestRunBack: a program that does not like a change gets back the settings that it had, and the next change is tried again.
func TestRunBack(t *testing.T) {
	notShort(t)
	t.Parallel()
	c := common(t)
	n, ns := c.nodes[0], "run-back"
	s := newShell(t, adminKey, c.nodes...)
	n.put(t, ns, "LEVEL", "1")
	v := s.newService(ns, "--", "sh", "-c", noting)
	v.awaitNote("1")
	n.put(t, ns, "LEVEL", "2")
	v.awaitNote("2")
	n.put(t, ns, "LEVEL", "bad")
	revision := n.newest(t, ns).Revision
	v.awaitWord(fmt.Sprintf("%s@%d (LEVEL)", ns, revision))
	v.awaitNote("2")
	if all := strings.Join(v.noted(), " "); all != "1 2 bad 2" {
		t.Errorf("started with %s", all)
	}

	// What no program can be given does not end the one that runs. The line names the setting.
	n.put(t, ns, "LARGE", strings.Repeat("x", mostVariable))
	v.awaitWord("LARGE has ")
	n.delete(t, ns, "LARGE")
	n.put(t, ns, "LEVEL", "3")
	v.awaitNote("3")

	// Ten seconds later the program is known to live with its settings. So they are there for its next start.
	until(t, patience, func() error {
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*.json"))
		kept := 0 // for any program, and for this one
		for _, name := range files {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), `"LEVEL":"3"`) {
				kept++
			}
		}
		if kept != 2 {
			return fmt.Errorf("%d of %q have the newest settings", kept, files)
		}
		return nil
	})
	n.put(t, ns, "LEVEL", "bad")
	until(t, patience, func() error {
		if all := strings.Join(v.noted(), " "); !strings.HasSuffix(all, "3 bad 3") {
			return fmt.Errorf("started with %s", all)
		}
		return nil
	})
	v.end(7)
	v = s.newService(ns, "--", "sh", "-c", noting)
	v.awaitNote("3")
	if all := strings.Join(v.noted(), " "); all != "bad 3" {
		t.Errorf("the next start begins with %s", all)
	}
	v.end(7)

	// Who does not know the signal that tells him to read his settings again is ended by it, and goes on with those from before.
	n.put(t, ns, "LEVEL", "4")
	v = s.newService("-signal", "HUP", ns, "--", "sh", "-c", `trap 'kill $!; exit 7' TERM; echo "$LEVEL" >>notes; sleep 600 & wait`)
	v.awaitNote("4")
	n.put(t, ns, "LEVEL", "5")
	until(t, patience, func() error {
		if all := strings.Join(v.noted(), " "); all != "4 4" {
			return fmt.Errorf("started with %s", all)
		}
		return nil
	})
	v.end(7)

	n.put(t, ns, "LEVEL", "bad")

	// Another command never had these settings. It just fails.
	if code, out, log := s.call("", "run", ns, "--", "sh", "-c", `echo "$LEVEL"; exit 3`); code != 3 || out != "bad\n" || saidBeside.ReplaceAllString(log, "") != "" {
		t.Errorf("a command that fails at once: exit status %d, %q, %q", code, out, log)
	}
}

// TestRunEnds: with a program ends what it has started, also if it ignores SIGTERM. What has a session of its own stays. confman ends as a shell does.
func TestRunEnds(t *testing.T) {
	t.Parallel()
	c := common(t)
	n, ns := c.nodes[0], "run-ends"
	s := newShell(t, adminKey, c.nodes...)
	n.put(t, ns, "LEVEL", "1")

	writeFile(t, filepath.Join(s.dir, "script"), "echo")
	s.fails(127, "there is no command no-such-command", "run", ns, "--", "no-such-command")
	s.fails(127, "there is no command no-such-command", "run", "-once", ns, "--", "no-such-command")
	s.fails(126, "chmod +x", "run", ns, "--", "./script")
	if err := os.Chmod(filepath.Join(s.dir, "script"), 0o700); err != nil {
		t.Fatal(err)
	}
	s.fails(126, "#!/bin/sh", "run", ns, "--", "./script")
	writeFile(t, filepath.Join(s.dir, "script"), "#!/no/such/shell")
	s.fails(127, "its first line names", "run", ns, "--", "./script")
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
	v := s.newService("-kill", "1s", ns, "--", "sh", "-c", "touch notes; "+family)
	v.ended(5)
	for i, text := range v.noted() {
		var pid int
		fmt.Sscan(text, &pid)
		until(t, patience, func() error { // who is killed takes a moment to end
			command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if strings.Contains(string(command), "602") {
				syscall.Kill(pid, syscall.SIGKILL)
			} else if len(command) > 0 {
				return fmt.Errorf("process %d, the %d. that the program has started, still runs: %q", pid, i+1, command)
			}
			return nil
		})
	}

	v = s.newService("-kill", "1s", ns, "--", "sh", "-c", `trap "" TERM; echo "$LEVEL" >>notes; while :; do sleep 1; done`)
	v.awaitNote("1")
	n.put(t, ns, "LEVEL", "2")
	v.awaitNote("2")
	v.awaitWord("-kill gives it more time")
	v.cmd.Process.Signal(syscall.SIGUSR1) // that ends it
	v.ended(128 + int(syscall.SIGUSR1))

	// Who tells confman to end decides how long the program may take, also if it ends for a change already.
	ended, err := startChild(newCommand([]string{"true"}, nil))
	if err != nil {
		t.Fatal(err)
	}
	<-ended.ended
	p := &program{phase: restarting, late: make(chan time.Time), child: ended, systemd: standBeforeSystemd()}
	if p.handOn(syscall.SIGTERM); p.phase != leaving || p.late != nil {
		t.Errorf("after SIGTERM the program is still to be killed: %+v", p)
	}
}

// TestRunSignals: confman hands every signal on that a program can use.
func TestRunSignals(t *testing.T) {
	t.Parallel()
	c := common(t)
	ns := "run-signals"
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, ns, "LEVEL", "1")
	v := s.newService(ns, "--", "bash", "-c", `for s in HUP INT QUIT TRAP ABRT USR1 USR2 ALRM TERM CONT WINCH IO PWR SYS RTMAX; do trap "echo $s >>notes" $s; done
		mkfifo wait; exec 3<>wait; echo ready >>notes; while :; do read -t 0.1 -u 3; done`)
	v.awaitNote("ready")
	for name, number := range map[string]syscall.Signal{
		"HUP": 1, "INT": 2, "QUIT": 3, "TRAP": 5, "ABRT": 6, "USR1": 10, "USR2": 12, "ALRM": 14, "TERM": 15, "CONT": 18, "WINCH": 28, "IO": 29, "PWR": 30, "SYS": 31, "RTMAX": 64,
	} {
		if signal.Ignored(number) { // as under nohup, and then a shell cannot hear of it
			continue
		}
		v.cmd.Process.Signal(number)
		v.awaitNote(name)
	}
	v.cmd.Process.Signal(syscall.SIGTTIN) // it would stop confman, which has no terminal, and nobody would hear of it
	v.cmd.Process.Signal(syscall.SIGCONT)
	v.awaitNote("CONT")
	if slices.Contains(v.noted(), "TTIN") {
		t.Error("a signal that stops processes was handed on")
	}
	v.cmd.Process.Signal(syscall.SIGTERM)
	v.killProgram()
	v.ended(-1) // by the same signal
}

// TestRunFirst: as process 1 of a container, confman collects the orphans.
func TestRunFirst(t *testing.T) {
	t.Parallel()
	c := common(t)
	ns := "run-first"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	own := []string{"-p", "-f", "--kill-child", "--mount-proc"}
	if os.Getuid() != 0 {
		own = append(own, "-r")
	}
	if out, err := exec.Command("unshare", append(own, "true")...).CombinedOutput(); err != nil {
		t.Skipf("this needs namespaces, and so root or a kernel that gives them to users: %v: %s", err, out)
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

// TestRunOnce: with -once confman becomes the program.
func TestRunOnce(t *testing.T) {
	t.Parallel()
	c := common(t)
	ns := "run-once"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	confman := s.command("run", "-once", ns, "--", "sh", "-c", `echo $$ $LEVEL`)
	cmd := exec.Command("sh", append([]string{"-c", `echo $$ 1; exec "$0" "$@"`}, confman.Args...)...)
	cmd.Env = confman.Env
	out, err := cmd.Output()
	lines := strings.Split(string(out), "\n")
	if err != nil || len(lines) != 3 || lines[0] != lines[1] {
		t.Errorf("the process and its program print %q (%v)", out, err)
	}
	s.fails(2, "-once is for a job", "run", "-once", "-splay", "0s", ns, "--", "true")
}

// TestRunManual: the manual has each flag with its default, and its service starts a program as confman run takes it.
func TestRunManual(t *testing.T) {
	t.Parallel()
	c := newCLI("run")
	var want, got []string
	c.flags.VisitAll(func(f *flag.Flag) { want = append(want, f.Name+" "+cmp.Or(f.DefValue, "none")) })
	for _, row := range table(t, "docs/run.md", "Flag") {
		got = append(got, found(row[0], "`-(\\w+)")[0]+" "+strings.Trim(row[1], "`"))
	}
	slices.Sort(got)
	same(t, "flags of confman run", want, got)

	service := found(text(t, "docs/run.md"), `(?m)^ExecStart=/usr/bin/confman run (.*)$`)[0]
	words, err := c.parse(strings.Fields(service))
	if err != nil || !slices.Equal(words, []string{"common,shop", "/usr/local/bin/shop"}) || c.options.splay == 0 {
		t.Errorf("the service runs %q with %+v (%v)", words, c.options, err)
	}
}

// A relay stands between clients and a node, like a network.
type relay struct {
	url    string
	isOpen atomic.Bool  // otherwise it closes each connection at once, as if no node ran yet
	closed atomic.Int32 // how many it has closed

	mu   sync.Mutex // protects left
	left []int      // how many more bytes of answers each connection passes on; then it is dead, and nobody hears of it
}

// newRelay makes a relay to a node. It is open.
func newRelay(tb testing.TB, n *node) *relay {
	tb.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { ln.Close() })
	r := &relay{url: "http://" + ln.Addr().String()}
	r.isOpen.Store(true)
	go func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			r.connect(client, n)
		}
	}()
	return r
}

// connect passes on what a client says, and what the node answers.
func (r *relay) connect(client net.Conn, n *node) {
	if !r.isOpen.Load() {
		r.closed.Add(1)
		client.Close()
		return
	}
	node, err := net.Dial("tcp", n.api)
	if err != nil {
		client.Close()
		return
	}
	r.mu.Lock()
	r.left = append(r.left, 1<<40)
	number := len(r.left) - 1
	r.mu.Unlock()
	go io.Copy(node, client)
	go r.answer(number, node, client)
}

// answer passes the answers of a node on.
func (r *relay) answer(number int, node, client net.Conn) {
	b := make([]byte, 4096)
	for {
		n, err := node.Read(b)
		if err != nil {
			client.Close()
			return
		}
		r.mu.Lock()
		n = min(n, r.left[number])
		r.left[number] -= n
		r.mu.Unlock()
		client.Write(b[:n])
	}
}

// die lets the connections that are open pass on only so many more bytes of answers.
func (r *relay) die(bytes int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.left {
		r.left[i] = bytes
	}
}

// TestRunDeadConnection: a connection that dies without a word, before an answer or within one, keeps no change from a program.
func TestRunDeadConnection(t *testing.T) {
	long(t)
	t.Parallel()
	c := common(t)
	ns := "run-dead"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	var services []*service
	for _, left := range []int{0, 50} {
		r := newRelay(t, c.nodes[0])
		v := newShell(t, adminKey, &node{url: r.url}).newService(ns, "--", "sh", "-c", noting)
		v.awaitNote("1")
		services = append(services, v)
		r.die(left)
	}
	c.nodes[0].put(t, ns, "LEVEL", "2")
	for _, v := range services {
		v.awaitNote("2")
	}
}

// TestRunTogether: on a machine that starts together with the nodes, a program waits for them, and does not start with the settings of yesterday.
func TestRunTogether(t *testing.T) {
	t.Parallel()
	c := common(t)
	ns := "run-together"
	c.nodes[0].put(t, ns, "LEVEL", "yesterday")
	r := newRelay(t, c.nodes[0])
	s := newShell(t, adminKey, &node{url: r.url})
	s.ok("run", ns, "--", "true") // the settings are kept now
	r.isOpen.Store(false)
	c.nodes[0].put(t, ns, "LEVEL", "today")

	v := s.newService(ns, "--", "sh", "-c", noting)
	until(t, patience, func() error {
		if r.closed.Load() == 0 {
			return errors.New("confman has not looked for the node")
		}
		return nil
	})
	r.isOpen.Store(true)
	v.awaitNote("today")
	v.end(7)
	if all := v.noted(); len(all) != 1 {
		t.Errorf("started with %q", all)
	}
}

// TestRunSignIn: behind the sign-in page of a network a program starts with the settings that it had, and those stay kept.
func TestRunSignIn(t *testing.T) {
	notShort(t)
	t.Parallel()
	n, ns := common(t).nodes[0], "run-sign-in"
	n.put(t, ns, "LEVEL", "1")
	proxy := proxyOf(t, n)
	var signedIn atomic.Bool
	signedIn.Store(true)
	url, _ := answering(t, func(w http.ResponseWriter, r *http.Request) {
		if signedIn.Load() {
			proxy.ServeHTTP(w, r)
		} else {
			signIn(w, r)
		}
	})
	s := newShell(t, adminKey, &node{url: url})
	s.ok("run", ns, "--", "true")
	signedIn.Store(false)
	v := s.newService(ns, "--", "sh", "-c", noting)
	other := newShell(t, adminKey, &node{url: url}).newService(ns, "--", "sh", "-c", noting)
	v.awaitNote("1")
	v.awaitWord("Confman-Node is missing")
	v.end(7)
	if kept, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", ns+"*")); len(kept) != 1 || !strings.Contains(text(t, kept[0]), `"LEVEL":"1"`) {
		t.Errorf("after the sign-in page there is %q", kept)
	}

	// Without earlier settings it does not start.
	other.ended(1)
	if len(other.noted()) > 0 || !strings.Contains(other.said(), "Confman-Node is missing") {
		t.Errorf("without earlier settings: %q, %q", other.noted(), other.said())
	}
}

// A test binary that is called like this is a small web program. It shows its LEVEL, and ends with an error where that is bad.
const webProgram = "a small web program"

func init() {
	if len(os.Args) != 3 || os.Args[1] != webProgram {
		return
	}
	level := os.Getenv("LEVEL")
	if level == "bad" {
		os.Exit(1)
	}
	fmt.Println(http.ListenAndServe(os.Args[2], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, level) })))
	os.Exit(1)
}

// shows returns the LEVEL of the web program at an address, or nothing if nobody listens there.
func shows(addr string) string {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: patience}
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
	notShort(t)
	t.Parallel()
	c := common(t)
	n, ns := c.nodes[0], "run-replicas"
	s := newShell(t, adminKey, c.nodes...)
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	n.put(t, ns, "LEVEL", "first")
	become := func(level string, addrs ...string) {
		t.Helper()
		until(t, 10*time.Minute, func() error {
			for _, addr := range addrs {
				if now := shows(addr); now != level {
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
		replicas = append(replicas, s.newService("-splay", "5s", ns, "--", exe, webProgram, addr))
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
			if shows(addrs[i%3]) != "" {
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
			until(t, 10*time.Minute, func() error {
				if !strings.Contains(v.said(), "it goes on with the settings that it had before") {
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

// TestRunTerminal: Ctrl-C in a terminal reaches the program once. If it survives, it goes on as before, and still gets new settings and signals.
func TestRunTerminal(t *testing.T) {
	t.Parallel()
	c := common(t)
	n, ns := c.nodes[0], "run-terminal"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes...)
	ptmx, tty := openTerminal(t)
	defer ptmx.Close()
	go io.Copy(io.Discard, ptmx)
	v := s.prepareService("-kill", "2s", ns, "--", "sh", "-c", `trap 'echo key >>notes' INT; `+noting)
	v.cmd.Stdin = tty
	v.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	v.start()
	tty.Close()
	v.awaitNote("1")
	ptmx.WriteString("\x03")
	v.awaitNote("key")
	v.cmd.Process.Signal(syscall.SIGUSR1)
	v.awaitNote("told")
	n.put(t, ns, "LEVEL", "2")
	v.awaitNote("2")
	v.end(7)
	if all := strings.Join(v.noted(), " "); all != "1 key told 2" {
		t.Errorf("the notes are %s", all)
	}
}

// TestRunNames: a program gets names as they are spelled, and keeps what it needs of its surroundings unless a key is spelled exactly so.
func TestRunNames(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	bin := t.TempDir()
	writeFile(t, filepath.Join(bin, "hello"), "#!/bin/sh\necho \"$http_proxy $HTTP_PROXY $DB_HOST $home $USER\"\n")
	if err := os.Chmod(filepath.Join(bin, "hello"), 0o755); err != nil {
		t.Fatal(err)
	}
	s.env = append(s.env, "USER=me")
	s.ok("set", "run-names", "http_proxy=a", "db/host=b", "home=c", "user=d", "PATH="+bin+":/bin")
	code, out, log := s.call("", "run", "run-names", "--", "hello")
	if code != 0 || out != "a a b c me\n" || !strings.Contains(log, "the key home does not replace HOME") {
		t.Errorf("exit status %d, %q, %q", code, out, log)
	}
}

// A typist has a terminal with an interactive shell on it, in a directory of its own.
type typist struct {
	tb     testing.TB
	dir    string
	ptmx   *os.File // what is written to it is typed
	mu     sync.Mutex
	screen strings.Builder // what was printed
}

// newTypist opens a terminal. In its shell $RUN stands in front of commands: it is empty, or confman run with the settings of a namespace.
func (s *shell) newTypist(run string) *typist {
	s.tb.Helper()
	w := &typist{tb: s.tb, dir: s.tb.TempDir()}
	ptmx, tty := openTerminal(s.tb)
	w.ptmx = ptmx
	rc := filepath.Join(s.dir, "rc")
	writeFile(s.tb, rc, "PS1='$ ' PROMPT_COMMAND='note prompt $?'")
	cmd := exec.Command("bash", "--rcfile", rc, "-i")
	cmd.Dir = w.dir
	cmd.Env = append(os.Environ(), s.env...)
	cmd.Env = append(cmd.Env, "PATH="+s.binDir()+":"+os.Getenv("PATH"), "RUN="+run, "TERM=xterm", "HISTFILE=", "LC_ALL=C")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		s.tb.Fatal(err)
	}
	tty.Close()

	var reading sync.WaitGroup
	reading.Go(func() {
		for b := make([]byte, 4096); ; {
			n, err := ptmx.Read(b)
			w.mu.Lock()
			w.screen.Write(b[:n])
			w.mu.Unlock()
			if err != nil {
				return
			}
		}
	})
	s.tb.Cleanup(func() {
		cmd.Process.Kill() // so the terminal hangs up on everybody who has it
		cmd.Wait()
		ptmx.Close()
		reading.Wait()
		if s.tb.Failed() {
			s.tb.Logf("on the terminal with RUN=%q:\n%s\nnotes: %q", run, w.printed(), w.noted())
		}
	})
	return w
}

// binDir returns a directory in which this program is called confman. Beside it, note notes a line, noted waits for one, ready says that a setting may change
// now, and go waits until that has happened.
func (s *shell) binDir() string {
	s.tb.Helper()
	exe, err := os.Executable()
	if err != nil {
		s.tb.Fatal(err)
	}
	dir := filepath.Join(s.dir, "bin")
	if err := os.Mkdir(dir, 0o700); errors.Is(err, os.ErrExist) {
		return dir
	}
	if err := os.Symlink(exe, filepath.Join(dir, "confman")); err != nil {
		s.tb.Fatal(err)
	}
	for name, script := range map[string]string{"note": `echo "$*" >>notes`, "ready": `note ready`, "go": `until [ -e gone ]; do sleep 0.1; done`,
		"noted": `until grep -qs "$1" notes; do sleep 0.1; done`} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			s.tb.Fatal(err)
		}
	}
	return dir
}

func (w *typist) printed() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.screen.String()
}

func (w *typist) keys(text string) {
	w.tb.Helper()
	if _, err := io.WriteString(w.ptmx, text); err != nil {
		w.tb.Fatal(err)
	}
}

// noted returns the lines of the file notes.
func (w *typist) noted() []string {
	b, _ := os.ReadFile(filepath.Join(w.dir, "notes"))
	return strings.FieldsFunc(string(b), func(c rune) bool { return c == '\n' })
}

// awaitNote waits for a line in the file notes.
func (w *typist) awaitNote(want string) {
	w.tb.Helper()
	until(w.tb, patience, func() error {
		if !slices.Contains(w.noted(), want) {
			return fmt.Errorf("the notes are %q, want %s", w.noted(), want)
		}
		return nil
	})
}

// TestRunUnnoticed: with confman run in front of them, programs on a terminal do the same as without it, also if a setting changes while they work.
func TestRunUnnoticed(t *testing.T) {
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
	c := common(t)
	for i, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath(test.needs); test.needs != "" && err != nil {
				t.Skip(err)
			}
			ns := fmt.Sprint("run-unnoticed-", i)
			c.nodes[0].put(t, ns, "LEVEL", "1")
			s := newShell(t, adminKey, c.nodes...)
			var results [][]string
			for _, run := range []string{"", "confman run " + ns + " --"} {
				w := s.newTypist(run)
				for name, text := range test.files {
					writeFile(t, filepath.Join(w.dir, name), text)
				}
				w.awaitNote("prompt 0")
				w.keys(test.line + "\n")
				change := func() {
					if run == "" || test.isNoJob {
						return
					}
					c.nodes[0].put(t, ns, "LEVEL", "2")
					s.awaitKept(ns, `"LEVEL":"2"`)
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
						w.awaitNote(stage.note)
					}
					if stage.note == "ready" {
						change()
					}
					w.keys(stage.keys)
				}
				writeFile(t, filepath.Join(w.dir, "gone"), "")
				until(t, patience, func() error {
					if n := strings.Count(strings.Join(w.noted(), "\n"), "prompt "); n < prompts {
						return fmt.Errorf("there are %d prompts, want %d", n, prompts)
					}
					return nil
				})
				notes := w.noted()
				if last := len(notes) - 1; notes[last] == "prompt 2" { // make was told later than its child
					notes[last] = "prompt 130"
				}
				results = append(results, notes)
			}
			same(t, "what "+test.name+" does under confman run", results[0], results[1])
		})
	}
}

// awaitKept waits until the settings that confman run keeps of a namespace have a text.
func (s *shell) awaitKept(ns, text string) {
	s.tb.Helper()
	until(s.tb, patience, func() error {
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", ns+"-*.json"))
		for _, name := range files {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), text) {
				return nil
			}
		}
		return fmt.Errorf("none of %q has %s", files, text)
	})
}

// TestRunScripts: in scripts without a terminal, too, programs do the same with confman run in front of them, and those who have started them see the same.
func TestRunScripts(t *testing.T) {
	t.Parallel()
	const catches = `python3 -c 'import signal, os, sys, time
signal.signal(signal.SIGINT, lambda *a: (os.system("note told"), os._exit(0)))
os.system("ready")
while 1: time.sleep(1)'`
	c := common(t)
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
				w := &typist{tb: t, dir: t.TempDir()}
				writeFile(t, filepath.Join(w.dir, "input"), "1\n")
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				cmd := exec.CommandContext(ctx, "bash", "-c", test.script)
				cmd.Dir = w.dir
				cmd.Env = append(os.Environ(), append(s.env, "PATH="+path, "RUN="+run)...)
				cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
				cmd.WaitDelay = time.Second
				out, err := cmd.CombinedOutput()
				if err != nil || strings.Contains(saidBeside.ReplaceAllString(string(out), ""), "confman:") {
					t.Errorf("with RUN=%q: %v, %s", run, err, out)
				}
				results = append(results, w.noted())
			}
			same(t, "what it does under confman run", results[0], results[1])
		})
	}
}

// TestRunGuess: without -once and -splay confman run starts a service again at a change, and no job. It says so, and which flag was meant.
func TestRunGuess(t *testing.T) {
	t.Parallel()
	c := common(t)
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
		{"a file", nil, func(t *testing.T, cmd *exec.Cmd) { cmd.Stdout = open(t, "dump", 0) }, "writes into a file"},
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
			v.awaitNote("1")
			c.nodes[0].put(t, ns, "LEVEL", "2")
			if test.why == "" {
				v.awaitNote("2")
				if wantsOnce := strings.Contains(v.said(), "wants -once"); wantsOnce != (test.flags == nil) {
					t.Errorf("after the first change it says %q", v.said())
				}
				v.end(7)
				return
			}
			v.awaitWord(fmt.Sprintf("%s@%d (LEVEL) has changed, and counts from the next start, because the program %s; with -splay 0s", ns,
				c.nodes[0].newest(t, ns).Revision, test.why))
			writeFile(t, filepath.Join(v.cmd.Dir, "gone"), "")
			v.ended(3)
			if all := strings.Join(v.noted(), " "); all != "1 end" {
				t.Errorf("the job notes %s", all)
			}
		})
	}
}

// TestGuessFastReader checks that a child which consumes its input before any other goroutine has
// run is still recognized as a job. It replaces standard input, so it must not run in parallel.
func TestGuessFastReader(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	must := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// replaceStdin makes standard input a pipe or a socket, and returns the other end.
	replaceStdin := func(t *testing.T, kind string) int {
		var fds [2]int
		var err error
		if kind == "socket" {
			fds, err = syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
		} else {
			err = syscall.Pipe(fds[:])
		}
		must(t, err)
		saved, err := syscall.Dup(0)
		must(t, err)
		must(t, syscall.Dup3(fds[0], 0, 0))
		t.Cleanup(func() {
			must(t, syscall.Dup3(saved, 0, 0))
			for _, fd := range []int{saved, fds[0], fds[1]} {
				syscall.Close(fd)
			}
		})
		return fds[1]
	}

	for _, kind := range []string{"pipe", "socket"} {
		for _, when := range []string{"before", "after"} {
			t.Run(kind+" written "+when+" the start", func(t *testing.T) {
				writer := replaceStdin(t, kind)
				send := func() {
					_, err := syscall.Write(writer, []byte("1"))
					must(t, err)
				}
				if when == "before" {
					send()
				}
				g := newGuess()
				g.why = "" // standard output may be a file
				if when == "after" {
					send()
				}
				_, err := syscall.Read(0, make([]byte, 1))
				must(t, err)
				if g.look(); g.why != "reads its input" {
					t.Errorf("reason = %q, want the consumed input", g.why)
				}
			})
		}
	}

	t.Run("pipe that cannot be watched", func(t *testing.T) {
		replaceStdin(t, "pipe")
		must(t, syscall.Fchmod(0, 0))
		if os.Geteuid() == 0 { // root ignores the mode; Setfsuid affects only this thread
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			must(t, syscall.Setfsuid(65534))
			defer syscall.Setfsuid(0)
		}
		if g := newGuess(); !strings.Contains(g.why, "cannot be watched") {
			t.Errorf("reason = %q, want the unwatched input", g.why)
		}
	})
}

// TestRunGuessFailedJob checks that a job which reads its input and fails immediately is not run
// again with the previous settings.
func TestRunGuessFailedJob(t *testing.T) {
	t.Parallel()
	c, ns := common(t), "run-guess-failed"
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
	v.awaitNote("idle")
	c.nodes[0].put(t, ns, "LEVEL", "2")
	v.ended(3)
}

// TestRunKillJob: a service in the background of a terminal ends when its shell tells it to, also right after a change.
func TestRunKillJob(t *testing.T) {
	t.Parallel()
	c := common(t)
	ns := "run-kill-job"
	c.nodes[0].put(t, ns, "LEVEL", "1")
	w := newShell(t, adminKey, c.nodes...).newTypist("confman run " + ns + " --")
	w.keys("$RUN sh -c 'note level $LEVEL; exec sleep 60' &\n")
	w.awaitNote("level 1")
	c.nodes[0].put(t, ns, "LEVEL", "2")
	w.awaitNote("level 2")
	w.keys("kill %1; wait %1; note ended $?\n")
	w.awaitNote("ended 143")
	if all := strings.Join(w.noted(), " "); strings.Count(all, "level") != 2 || strings.Contains(w.printed(), "settings that it had before") {
		t.Errorf("the notes are %s", all)
	}
}
