package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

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
