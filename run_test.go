package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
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
	tb        testing.TB
	cmd       *exec.Cmd // confman
	notesFile string    // the file of its notes
	stderr    string
}

// noteScript is a program that notes the LEVEL with which it was started, and the signals USR1. Told to end it ends with status 7. Where LEVEL is
// bad it fails.
const noteScript = `trap 'echo told >>notes' USR1; trap 'kill $!; exit 7' TERM; echo "$LEVEL" >>notes; [ "$LEVEL" = bad ] && exit 3; while :; do sleep 600 & wait; done`

// startService starts confman run with args, which end with the program. It ends with the test.
func (s *shell) startService(args ...string) *service {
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
			defer time.AfterFunc(waitTimeout, v.killChild).Stop()
			v.cmd.Wait()
		}
		if v.tb.Failed() {
			v.tb.Logf("%q: %v\nnotes: %q\n%s", v.cmd.Args[1:], v.cmd.ProcessState, v.readNotes(), v.errorOutput())
		}
	})
}

// killChild ends the program, which may not hear SIGTERM.
func (v *service) killChild() {
	for _, q := range processes() {
		if q.parent == v.cmd.Process.Pid {
			syscall.Kill(q.pid, syscall.SIGKILL)
		}
	}
}

// readNotes returns the notes.
func (v *service) readNotes() []string {
	b, _ := os.ReadFile(v.notesFile)
	return strings.Fields(string(b))
}

// errorOutput returns what confman and the program have printed on standard error.
func (v *service) errorOutput() string {
	b, _ := os.ReadFile(v.stderr)
	return string(b)
}

// waitForNote waits until the last note is the one that is wanted.
func (v *service) waitForNote(want string) {
	v.tb.Helper()
	eventually(v.tb, waitTimeout, func() error {
		all := v.readNotes()
		if len(all) == 0 || all[len(all)-1] != want {
			return fmt.Errorf("the notes are %q, want %s in the end; it says %q", all, want, v.errorOutput())
		}
		return nil
	})
}

// waitForStderr waits until confman has said something on standard error.
func (v *service) waitForStderr(want string) {
	v.tb.Helper()
	eventually(v.tb, waitTimeout, func() error {
		if said := v.errorOutput(); !strings.Contains(said, want) {
			return fmt.Errorf("confman says %q, want %q", said, want)
		}
		return nil
	})
}

// stop tells confman to end, and waits until it has.
func (v *service) stop(status int) {
	v.tb.Helper()
	v.cmd.Process.Signal(syscall.SIGTERM)
	v.waitForExit(status)
}

// waitForExit waits until confman has ended.
func (v *service) waitForExit(status int) {
	v.tb.Helper()
	v.cmd.Wait()
	if code := v.cmd.ProcessState.ExitCode(); code != status {
		v.tb.Errorf("confman run has ended with status %d, want %d; it says %q", code, status, v.errorOutput())
	}
}

// TestRunEmptyAndDeletedNamespaces: a namespace may be empty or removed, but not all of them. One that never was is a mistake.
func TestRunEmptyAndDeletedNamespaces(t *testing.T) {
	t.Parallel()
	n := sharedCluster(t).nodes[0]
	s := newShell(t, adminKey, sharedCluster(t).nodes...)
	n.put(t, "run-layers-common", "LEVEL", "common")
	n.put(t, "run-layers-shop", "LEVEL", "shop")

	v := s.startService("run-layers-common,run-layers-shop", "--", "sh", "-c", noteScript)
	v.waitForNote("shop")
	n.delete(t, "run-layers-shop", "LEVEL")
	v.waitForNote("common")
	if a := n.request(t, "DELETE", "/api/v1/namespaces/run-layers-shop", ""); a.status != http.StatusNoContent {
		t.Fatalf("the namespace is not removed: %v", a)
	}
	if out := s.mustRun("run", "run-layers-common,run-layers-shop", "--", "sh", "-c", `echo "$LEVEL"`); out != "common\n" {
		t.Errorf("beside a removed namespace the program has %q", out)
	}
	n.put(t, "run-layers-shop", "LEVEL", "again")
	v.waitForNote("again")
	n.delete(t, "run-layers-shop", "LEVEL")
	v.waitForNote("common")
	n.delete(t, "run-layers-common", "LEVEL")
	v.waitForStderr("keeping the current settings")
	s.mustFail(1, "confman set", "run", "run-layers-common,run-layers-shop", "--", "true")
	v.stop(7)
	s.mustFail(1, "run-layers-comon not found", "run", "run-layers-comon,run-layers-shop", "--", "true")
}

// TestRunRollsBackFailedChange: a program that does not like a change gets back the settings that it had, and the next change is tried again.
func TestRunRollsBackFailedChange(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n, ns := c.nodes[0], "run-back"
	s := newShell(t, adminKey, c.nodes...)
	n.put(t, ns, "LEVEL", "1")
	v := s.startService(ns, "--", "sh", "-c", noteScript)
	v.waitForNote("1")
	n.put(t, ns, "LEVEL", "2")
	v.waitForNote("2")
	n.put(t, ns, "LEVEL", "bad")
	revision := n.lastEvent(t, ns).Revision
	v.waitForStderr(fmt.Sprintf("%s@%d (LEVEL)", ns, revision))
	v.waitForNote("2")
	if all := strings.Join(v.readNotes(), " "); all != "1 2 bad 2" {
		t.Errorf("started with %s", all)
	}

	// What no program can be given does not end the one that runs. The line names the setting.
	n.put(t, ns, "LARGE", strings.Repeat("x", maxVariableSize))
	v.waitForStderr("LARGE is too large")
	n.delete(t, ns, "LARGE")
	n.put(t, ns, "LEVEL", "3")
	v.waitForNote("3")

	// Ten seconds later the program is known to live with its settings. So they are there for its next start.
	eventually(t, waitTimeout, func() error {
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
	eventually(t, waitTimeout, func() error {
		if all := strings.Join(v.readNotes(), " "); !strings.HasSuffix(all, "3 bad 3") {
			return fmt.Errorf("started with %s", all)
		}
		return nil
	})
	v.stop(7)
	v = s.startService(ns, "--", "sh", "-c", noteScript)
	v.waitForNote("3")
	if all := strings.Join(v.readNotes(), " "); all != "bad 3" {
		t.Errorf("the next start begins with %s", all)
	}
	v.stop(7)

	// Who does not know the signal that tells him to read his settings again is ended by it, and goes on with those from before.
	n.put(t, ns, "LEVEL", "4")
	v = s.startService("-signal", "HUP", ns, "--", "sh", "-c", `trap 'kill $!; exit 7' TERM; echo "$LEVEL" >>notes; sleep 600 & wait`)
	v.waitForNote("4")
	n.put(t, ns, "LEVEL", "5")
	eventually(t, waitTimeout, func() error {
		if all := strings.Join(v.readNotes(), " "); all != "4 4" {
			return fmt.Errorf("started with %s", all)
		}
		return nil
	})
	v.stop(7)

	n.put(t, ns, "LEVEL", "bad")

	// Another command never had these settings. It just fails.
	if code, out, log := s.run("", "run", ns, "--", "sh", "-c", `echo "$LEVEL"; exit 3`); code != 3 || out != "bad\n" || benignNotes.ReplaceAllString(log, "") != "" {
		t.Errorf("a command that fails at once: exit status %d, %q, %q", code, out, log)
	}
}

// TestRunOnceExecs: with -once confman becomes the program.
func TestRunOnceExecs(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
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
	s.mustFail(2, "-once is for a job", "run", "-once", "-splay", "0s", ns, "--", "true")
}

// TestRunManual: the manual has each flag with its default, and its service starts a program as confman run takes it.
func TestRunManual(t *testing.T) {
	t.Parallel()
	_, act := findCommand("run").instantiate()
	c := act.(*runCmd)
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
			r.proxy(client, n)
		}
	}()
	return r
}

// proxy passes on what a client says, and what the node answers.
func (r *relay) proxy(client net.Conn, n *node) {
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
	go r.copyResponses(number, node, client)
}

// copyResponses passes the answers of a node on.
func (r *relay) copyResponses(number int, node, client net.Conn) {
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

// TestRunWaitsForServer: on a machine that starts together with the nodes, a program waits for them, and does not start with the settings of yesterday.
func TestRunWaitsForServer(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "run-together"
	c.nodes[0].put(t, ns, "LEVEL", "yesterday")
	r := newRelay(t, c.nodes[0])
	s := newShell(t, adminKey, &node{url: r.url})
	s.mustRun("run", ns, "--", "true") // the settings are kept now
	r.isOpen.Store(false)
	c.nodes[0].put(t, ns, "LEVEL", "today")

	v := s.startService(ns, "--", "sh", "-c", noteScript)
	eventually(t, waitTimeout, func() error {
		if r.closed.Load() == 0 {
			return errors.New("confman has not looked for the node")
		}
		return nil
	})
	r.isOpen.Store(true)
	v.waitForNote("today")
	v.stop(7)
	if all := v.readNotes(); len(all) != 1 {
		t.Errorf("started with %q", all)
	}
}

// TestRunBehindCaptivePortal: behind the sign-in page of a network a program starts with the settings that it had, and those stay kept.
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
	v := s.startService(ns, "--", "sh", "-c", noteScript)
	other := newShell(t, adminKey, &node{url: url}).startService(ns, "--", "sh", "-c", noteScript)
	v.waitForNote("1")
	v.waitForStderr("without a Confman-Node header")
	v.stop(7)
	if kept, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", ns+"*")); len(kept) != 1 || !strings.Contains(text(t, kept[0]), `"LEVEL":"1"`) {
		t.Errorf("after the sign-in page there is %q", kept)
	}

	// Without earlier settings it does not start.
	other.waitForExit(1)
	if len(other.readNotes()) > 0 || !strings.Contains(other.errorOutput(), "without a Confman-Node header") {
		t.Errorf("without earlier settings: %q, %q", other.readNotes(), other.errorOutput())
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

// TestRunVariableNames: a program gets names as they are spelled, and keeps what it needs of its surroundings unless a key is spelled exactly so.
func TestRunVariableNames(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	bin := t.TempDir()
	writeFile(t, filepath.Join(bin, "hello"), "#!/bin/sh\necho \"$http_proxy $HTTP_PROXY $DB_HOST $home $USER\"\n")
	if err := os.Chmod(filepath.Join(bin, "hello"), 0o755); err != nil {
		t.Fatal(err)
	}
	s.env = append(s.env, "USER=me")
	s.mustRun("set", "run-names", "http_proxy=a", "db/host=b", "home=c", "user=d", "PATH="+bin+":/bin")
	code, out, log := s.run("", "run", "run-names", "--", "hello")
	if code != 0 || out != "a a b c me\n" || !strings.Contains(log, "does not override HOME") {
		t.Errorf("exit status %d, %q, %q", code, out, log)
	}
}

// TestJobDetectorFastReader checks that a child which consumes its input before any other goroutine has
// run is still recognized as a job. It replaces standard input, so it must not run in parallel.
func TestJobDetectorFastReader(t *testing.T) {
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
				g := newJobDetector()
				g.reason = "" // standard output may be a file
				if when == "after" {
					send()
				}
				_, err := syscall.Read(0, make([]byte, 1))
				must(t, err)
				if g.check(); g.reason != "reads its input" {
					t.Errorf("reason = %q, want the consumed input", g.reason)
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
		if g := newJobDetector(); !strings.Contains(g.reason, "cannot be watched") {
			t.Errorf("reason = %q, want the unwatched input", g.reason)
		}
	})
}
