package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A caller's shell, in which the client is called as people do.
type shell struct {
	tb  testing.TB
	dir string // working directory, and home of the cache
	env []string
	tty *os.File // the last terminal, from the side of the person
}

// newShell returns a shell that knows the nodes of a cluster and a key.
func newShell(tb testing.TB, key string, nodes ...*node) *shell {
	tb.Helper()
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.url)
	}
	dir := tb.TempDir()
	return &shell{tb: tb, dir: dir, env: []string{
		"CONFMAN_NODE=" + manualNode, "CONFMAN_URL=" + strings.Join(urls, ","), "CONFMAN_KEY=" + key, "CI=", "XDG_CACHE_HOME=" + filepath.Join(dir, "cache"),
	}}
}

// command returns the client with args, not started yet.
func (s *shell) command(args ...string) *exec.Cmd {
	s.tb.Helper()
	exe, err := os.Executable()
	if err != nil {
		s.tb.Fatal(err)
	}
	cmd := exec.Command(exe, args...)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.env...)
	return cmd
}

// call runs the client with some standard input. It returns the exit status and what was printed. A node of a busy machine may keep a read waiting for longer
// than the client does, so then the command is tried again.
func (s *shell) call(stdin string, args ...string) (code int, stdout, stderr string) {
	s.tb.Helper()
	for range 3 {
		var out, log bytes.Buffer
		cmd := s.command(args...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &log
		if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
			s.tb.Fatal(err)
		}
		code, stdout, stderr = cmd.ProcessState.ExitCode(), out.String(), log.String()
		if !strings.Contains(stderr, "timeout awaiting response headers") {
			break
		}
	}
	return code, stdout, stderr
}

// tookLong matches what commands say when a busy machine takes long.
const tookLong = `it is not known yet.*|.*; trying for .*|.* so this may be .*old`

// saidBeside matches what commands say when all goes well, also that set has made a namespace.
var saidBeside = regexp.MustCompile(`(?m)^confman: (?:\S+ is a new namespace|` + tookLong + `)\n`)

// ok is call for what has to go well. It returns what was printed.
func (s *shell) ok(args ...string) string {
	s.tb.Helper()
	code, out, log := s.call("", args...)
	said := saidBeside.ReplaceAllString(log, "")
	if code != 0 || said != "" {
		s.tb.Errorf("confman %q: exit status %d, %s", args, code, log)
	}
	return out
}

// fails is call for what has to fail, with one line that says why.
func (s *shell) fails(want int, why string, args ...string) {
	s.tb.Helper()
	code, out, log := s.call("", args...)
	said := saidBeside.ReplaceAllString(log, "")
	if code != want || out != "" || strings.Count(said, "\n") != 1 || !strings.Contains(said, why) {
		s.tb.Errorf("confman %q: exit status %d, %q, %q; want %d and one line with %q", args, code, out, log, want, why)
	}
}

// openTerminal makes a terminal. What is written to ptmx is typed, and tty is for programs.
func openTerminal(tb testing.TB) (ptmx, tty *os.File) {
	tb.Helper()
	ptmx, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		tb.Skip(err)
	}
	number, err := unix.IoctlGetInt(int(ptmx.Fd()), unix.TIOCGPTN)
	if err = cmp.Or(err, unix.IoctlSetPointerInt(int(ptmx.Fd()), unix.TIOCSPTLCK, 0)); err != nil {
		tb.Fatal(err)
	}
	tty, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		tb.Skip(err)
	}
	return ptmx, tty
}

// terminal runs the client on a terminal. answer says what is typed, given what was printed, and is asked until it says something.
func (s *shell) terminal(answer func(printed string) string, args ...string) (code int, out string) {
	s.tb.Helper()
	return s.terminalWith(nil, answer, args...)
}

// terminalWith is terminal with another standard input, if one is given.
func (s *shell) terminalWith(stdin io.Reader, answer func(printed string) string, args ...string) (code int, out string) {
	s.tb.Helper()
	ptmx, tty := openTerminal(s.tb)
	defer ptmx.Close()
	s.tty = ptmx
	cmd := s.command(args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	if stdin != nil {
		cmd.Stdin = stdin
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: 1}
	err := cmd.Start()
	tty.Close()
	if err != nil {
		s.tb.Fatal(err)
	}
	defer time.AfterFunc(patience, func() { cmd.Process.Kill() }).Stop() // it may ask what nobody answers
	for b := make([]byte, 4096); ; {                                     // until nobody has the terminal any more
		n, err := ptmx.Read(b)
		out += string(b[:n])
		if answer != nil {
			if text := answer(out); text != "" {
				ptmx.WriteString(text)
				answer = nil
			}
		}
		if err != nil {
			break
		}
	}
	cmd.Wait()
	return cmd.ProcessState.ExitCode(), out
}

// TestClientHelp: the commands are explained on one screen, each has an example that works when pasted, and a mistake is one line that says what to do.
func TestClientHelp(t *testing.T) {
	notShort(t)
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	_, out, log := s.call("", "-h")
	if lines := strings.Count(out+log, "\n"); lines > 24 {
		t.Errorf("confman -h has %d lines", lines)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(exe, filepath.Join(s.dir, "confman")); err != nil {
		t.Fatal(err)
	}
	for _, verb := range []string{"set", "get", "ls", "log", "diff", "copy", "edit", "rm", "undo", "key", "run", "backup", "completion"} {
		help := s.ok(verb, "-h")
		_, example, _ := strings.Cut(help, "For example:\n\n  ")
		example, _, _ = strings.Cut(example, "\n")
		if verb == "undo" {
			example += " -y"
		}
		example = strings.Replace(example, "sleep 600", "true", 1)
		cmd := exec.Command("sh", "-c", example)
		cmd.Dir, cmd.Env = s.dir, append(os.Environ(), append(s.env, "PATH="+s.dir+":"+os.Getenv("PATH"))...)
		if text, err := cmd.CombinedOutput(); len(text) == 0 || err != nil && !(verb == "diff" && cmd.ProcessState.ExitCode() == 1) {
			t.Errorf("%s: %v\n%s", example, err, text)
		}
		s.ok("set", "web", "GREETING=hello") // undo has taken it away
	}
	s.fails(2, "confman -h lists them", "sett", "web")
	s.fails(2, "for example: confman set web", "set")
	s.fails(2, "confman get -h shows an example", "get", "-bogus")
	s.fails(1, "there is no namespace", "get", "nothing")
	s.fails(1, "there is no namespace", "run", "nothing", "--", "true")
	s.env[2] = "CONFMAN_KEY=" + readerKey
	s.fails(1, "admin", "set", "web", "a=b")
	s.env[2] = "CONFMAN_KEY=" + wrongKey
	s.fails(1, "API key", "get", "web")
	s.env[1] = "CONFMAN_URL=127.0.0.1:1"
	s.fails(1, "no answer from http://127.0.0.1:1: ", "get", "web")
	s.env[2] = "CONFMAN_KEY="
	s.fails(1, "set CONFMAN_KEY", "get", "web")
	s.fails(2, "set CONFMAN_KEY", "diff", "web", "web")
	// The key of this directory's node is sent to no other.
	if err := os.MkdirAll(filepath.Join(s.dir, "data", "node1"), 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(s.dir, "data", "node1", adminKeyFile), adminKey)
	s.fails(1, "set CONFMAN_KEY", "get", "web")
}

// TestMeant: whoever types what other programs take reads the line that he has meant.
func TestMeant(t *testing.T) {
	notShort(t)
	t.Parallel()
	tried := 0
	for typed, want := range typedMistakes(t) {
		tried++
		_, _, err := understand(typed, time.Now())
		begin, isCut := strings.CutSuffix(want, "...")
		if !errors.Is(err, errUsage) || err.Error() != want && !(isCut && strings.HasPrefix(err.Error(), begin)) {
			t.Errorf("confman %q says\n\t%v\nwant\n\t%s", typed, err, want)
		}
	}
	if tried < 100 {
		t.Errorf("there are only %d mistakes", tried)
	}

	// The same comes from the program, on a terminal too. What only a server knows is answered in this way as well.
	s := newShell(t, adminKey, common(t).leader())
	s.ok("set", "meant", "A=1")
	for line, want := range map[string]struct {
		code int
		says string
	}{
		"set meant A 1":                       {2, "confman set meant A=1"},
		"import web prod.env":                 {2, "confman set web <prod.env"},
		"log meant@friday":                    {2, "confman log meant -since friday"},
		"get MEANT_KEY":                       {1, "confman get NS MEANT_KEY"},
		"diff meant 1":                        {2, "confman diff meant@1 meant"},
		"copy meant A meant-copy":             {1, "confman copy meant meant-copy A"},
		"keep 999999999":                      {1, "confman keep lists those that do"},
		"get mean":                            {1, "did you mean confman get meant?"},
		"get MEANT A":                         {1, "did you mean confman get meant A?"},
		"diff meant mean":                     {2, "did you mean confman diff meant meant?"},
		"get meant.A":                         {1, "a key stands behind its namespace: confman get meant A"},
		"get meant a":                         {1, "did you mean confman get meant A?"},
		"log meant a":                         {0, "did you mean confman log meant A?"},
		"get namespaces":                      {1, "confman ls lists the namespaces"},
		"rm meant.env -y":                     {1, "did you mean confman rm meant?"},
		"copy meant to meant-copy":            {1, "leave out to: confman copy meant meant-copy"},
		"share meant-ana":                     {1, "confman share NS meant-ana lets somebody with this name open the secrets of NS"},
		"key add meant -role writer":          {1, `-role: "writer" must be reader or admin`},
		"run sh true":                         {1, "confman run NS -- sh true"},
		"share meant-ana meant":               {1, "confman ls lists those that there are"},
		"undo meant@-0s NONE -y":              {1, "meant never had a key NONE"},
		"set meant/production A=1":            {1, "such as meant-production"},
		"get meant -o none/json -map -secret": {2, "confman get -h shows an example"},
	} {
		s.fails(want.code, want.says, strings.Fields(line)...)
		if code, out := s.terminal(nil, strings.Fields(line)...); code != want.code || !strings.Contains(out, want.says) {
			t.Errorf("on a terminal confman %s says %q", line, out)
		}
	}
	s.ok("set", "meant-other", "A=1")
	s.ok("set", "meant-gone", "A=1")
	s.ok("rm", "meant-gone", "-y")
	s.fails(1, "confman log meant-gone shows who has deleted it", "get", "meant-gone")
	s.fails(1, "did you mean confman get meant,meant-other?", "get", "meant", "meant-other")
	s.fails(127, "sh -c 'echo hi'", "run", "meant", "echo hi")
	if out := s.ok("help", "keep"); !strings.HasPrefix(out, "confman keep [REVISION]\n") {
		t.Errorf("confman help keep prints %q", out)
	}
	if out := s.ok("ls", "mean*"); !strings.Contains(out, "meant ") {
		t.Errorf("confman ls mean* prints %q", out)
	}
}

// FuzzUnderstand: whatever is typed, there is an answer to it.
func FuzzUnderstand(f *testing.F) {
	for _, line := range []string{"", "set shop/ = ", "-n", "get @ -", "get -n", "run -- --", "log -5 --", "diff ..", "undo -1h", "key add -x", "copy / /", "put =", "set -=x a", "kv : =", "undo a @", "key x rm", "get a. -f", "apply -f"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		words := strings.Split(line, " ")
		understand(words, time.Now())
		for verb := range verbs {
			understand(slices.Concat([]string{verb}, words), time.Now())
		}
	})
}

// typedMistakes returns the lines of testdata/mistakes.txt as a shell splits them, each with what is said to it.
func typedMistakes(t *testing.T) iter.Seq2[[]string, string] {
	t.Helper()
	var script strings.Builder
	var says []string
	for line := range strings.Lines(text(t, "testdata/mistakes.txt")) {
		if typed, isTyped := strings.CutPrefix(line, "confman "); isTyped {
			fmt.Fprintf(&script, "printf '%%s\\0' %s; echo\n", strings.TrimSpace(typed))
		} else if answer, isAnswer := strings.CutPrefix(line, "\t"); isAnswer {
			says = append(says, strings.TrimSpace(answer))
		}
	}
	split, err := exec.Command("sh", "-c", "set -f\n"+script.String()).Output()
	lines := strings.Split(strings.TrimSpace(string(split)), "\n")
	if err != nil || len(lines) != len(says) {
		t.Fatalf("%d lines and %d answers, %v", len(lines), len(says), err)
	}
	return func(yield func([]string, string) bool) {
		for i, line := range lines {
			if !yield(strings.Split(strings.TrimSuffix(line, "\x00"), "\x00"), says[i]) {
				return
			}
		}
	}
}

// TestIgnoredFlags checks that a flag without effect is a usage error.
func TestIgnoredFlags(t *testing.T) {
	t.Parallel()
	for line, name := range map[string]string{
		"key rm ci -role admin":         "-role",
		"key rm ci -namespaces web":     "-namespaces",
		"key -role admin":               "-role",
		"key -for web -expires 1d":      "-expires",
		"login -ca ca.pem":              "-ca",
		"init -http":                    "-http",
		"init 10.0.1.10 -http -also lb": "-also",
		"share web -m why":              "-m",
		"get web -json -plain":          "-plain",
		"get web -json -own":            "-own",
	} {
		_, _, err := understand(strings.Fields(line), time.Now())
		if !errors.Is(err, errUsage) || !strings.HasPrefix(err.Error(), name+" ") {
			t.Errorf("confman %s: %v; want a usage error about %s", line, err, name)
		}
	}
	for _, line := range []string{"key rm ci", "key -for web", "init lb -http", "share web ana -m why"} {
		if _, _, err := understand(strings.Fields(line), time.Now()); err != nil {
			t.Errorf("confman %s: %v", line, err)
		}
	}
}

// TestDoubleDash checks that "--" ends the flags, unless it is the value of a flag.
func TestDoubleDash(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"rm web -- -a -b -y":           "web -a -b -y",
		"rm -y -- web -a -- -b":        "web -a -- -b",
		"rm web -m -- A -y":            "web A",
		"rm web -m -- -- A -y":         "web A -y",
		"rm web -m=x -- A -y":          "web A -y",
		"set web -secret -- A -b":      "web A -b",
		"log -- web -json":             "web -json",
		"run web -- ls -l -- x":        "web ls -l -- x",
		"run -once -- web -- ls -once": "web ls -once",
	} {
		args := strings.Fields(line)
		words, err := newCLI(args[0]).parse(args[1:])
		if got := strings.Join(words, " "); err != nil || got != want {
			t.Errorf("confman %s: arguments %q, %v; want %q", line, got, err, want)
		}
	}
}
