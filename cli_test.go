package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"go/build"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sys/unix"
)

// TestCLI runs the scripts in testdata/script. The README there describes their environment.
func TestCLI(t *testing.T) {
	t.Parallel()
	bin := newShell(t, "").binDir()
	testscript.Run(t, testscript.Params{
		Dir:                "testdata/script",
		UpdateScripts:      *update,
		RequireUniqueNames: true,
		Setup:              func(env *testscript.Env) error { return setupScript(env, bin) },
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"confman": scriptConfman,
			"exits":   scriptExits,
			"http":    scriptHTTP,
		},
	})
}

// setupScript gives a script an empty home directory and its own single-node server. The confman
// command is in the directory bin.
func setupScript(env *testscript.Env, bin string) error {
	tb := env.T().(testing.TB)
	server := startCluster(tb, 1).nodes[0]
	env.Values[scriptServer{}] = server
	env.Setenv("HOME", tb.TempDir())
	env.Setenv("PATH", bin+string(os.PathListSeparator)+env.Getenv("PATH"))
	env.Setenv("TZ", "UTC")
	env.Setenv("CONFMAN_NODE", manualNode)
	env.Setenv("CONFMAN_URL", server.url)
	env.Setenv("CONFMAN_KEY", adminKey)
	env.Setenv("ADMIN_KEY", adminKey)
	env.Setenv("READER_KEY", readerKey)
	return nil
}

// scriptServer is the key under which a script's *node is stored.
type scriptServer struct{}

// scriptConfman implements "[!] confman ARG...".
func scriptConfman(ts *testscript.TestScript, neg bool, args []string) {
	err := ts.Exec("confman", args...)
	if !neg {
		ts.Check(err)
	} else if err == nil {
		ts.Fatalf("unexpected success")
	}
}

// scriptExits implements "exits CODE PROGRAM ARG...".
func scriptExits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE PROGRAM [ARG...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)

	got := 0
	err = ts.Exec(args[1], args[2:]...)
	if exitErr, ok := errors.AsType[*exec.ExitError](err); ok {
		got = exitErr.ExitCode()
	} else {
		ts.Check(err)
	}
	if got != want {
		ts.Fatalf("exit code %d, want %d", got, want)
	}
}

// scriptHTTP implements "http STATUS METHOD PATH [BODY [HEADER VALUE]...]".
func scriptHTTP(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 {
		ts.Fatalf("usage: http STATUS METHOD PATH [BODY [HEADER VALUE]...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	method, path := args[1], args[2]
	var body string
	var headers []string
	if len(args) > 3 {
		body, headers = args[3], args[4:]
	}
	if len(headers)%2 != 0 {
		ts.Fatalf("header %s has no value", headers[len(headers)-1])
	}

	server := ts.Value(scriptServer{}).(*node)
	resp, err := do(method, server.url+path, ts.Getenv("CONFMAN_KEY"), body, headers...)
	ts.Check(err)
	ts.Stdout().Write(resp.body)
	resp.header.Write(ts.Stderr())
	if resp.status != want {
		ts.Fatalf("status %d, want %d", resp.status, want)
	}
}

// A caller's shell, in which the client is called as people do.
type shell struct {
	tb   testing.TB
	dir  string // working directory, and home of the cache
	env  []string
	ptmx *os.File // the last terminal, from the side of the person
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
	cmd.Dir, cmd.Env = s.dir, slices.Concat(os.Environ(), childRuntimeEnv(s.tb), s.env)
	return cmd
}

// run runs the client with some standard input. It returns the exit status and what was printed. A node of a busy machine may keep a read waiting for longer
// than the client does, so then the command is tried again.
func (s *shell) run(stdin string, args ...string) (code int, stdout, stderr string) {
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

// slowServerPattern matches what commands say when a busy machine takes long.
const slowServerPattern = `write outcome unknown.*|.*; retrying for .*|.*the result may be stale.*`

// benignNotes matches what commands say when all goes well, also that set has made a namespace.
var benignNotes = regexp.MustCompile(`(?m)^confman: (?:\S+ is a new namespace|` + slowServerPattern + `)\n`)

// mustRun is call for what has to go well. It returns what was printed.
func (s *shell) mustRun(args ...string) string {
	s.tb.Helper()
	code, out, log := s.run("", args...)
	said := benignNotes.ReplaceAllString(log, "")
	if code != 0 || said != "" {
		s.tb.Errorf("confman %q: exit status %d, %s", args, code, log)
	}
	return out
}

// mustFail is call for what has to fail, with one line that says why.
func (s *shell) mustFail(want int, why string, args ...string) {
	s.tb.Helper()
	code, out, log := s.run("", args...)
	said, _, _ := strings.Cut(benignNotes.ReplaceAllString(log, ""), "Usage: confman ")
	if code != want || out != "" || strings.Count(said, "\n") != 1 || !strings.Contains(said, why) {
		s.tb.Errorf("confman %q: exit status %d, %q, %q; want %d and one line with %q", args, code, out, log, want, why)
	}
}

// openTerminal makes a terminal. What is written to ptmx is typed, and tty is for programs.
func openTerminal(tb testing.TB) (ptmx, tty *os.File) {
	tb.Helper()
	ptmx, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		tb.Fatal(err)
	}
	number, err := unix.IoctlGetInt(int(ptmx.Fd()), unix.TIOCGPTN)
	if err = cmp.Or(err, unix.IoctlSetPointerInt(int(ptmx.Fd()), unix.TIOCSPTLCK, 0)); err != nil {
		tb.Fatal(err)
	}
	tty, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		tb.Fatal(err)
	}
	return ptmx, tty
}

// runInTerminal runs the client on a terminal. answer says what is typed, given what was printed, and is asked until it says something.
func (s *shell) runInTerminal(answer func(printed string) string, args ...string) (code int, out string) {
	s.tb.Helper()
	return s.runInTerminalWithStdin(nil, answer, args...)
}

// runInTerminalWithStdin is terminal with another standard input, if one is given.
func (s *shell) runInTerminalWithStdin(stdin io.Reader, answer func(printed string) string, args ...string) (code int, out string) {
	s.tb.Helper()
	ptmx, tty := openTerminal(s.tb)
	defer ptmx.Close()
	s.ptmx = ptmx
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
	defer time.AfterFunc(waitTimeout, func() { cmd.Process.Kill() }).Stop() // it may ask what nobody answers
	for b := make([]byte, 4096); ; {                                        // until nobody has the terminal any more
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

// TestHelpExamples: each command's first example works when pasted, and errors name the next step.
func TestHelpExamples(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	overview := s.mustRun("-h")
	for _, cmd := range commands {
		if !strings.Contains(overview, "\n  "+cmd.name+" ") {
			t.Errorf("confman -h does not list %s", cmd.name)
		}
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(exe, filepath.Join(s.dir, "confman")); err != nil {
		t.Fatal(err)
	}
	for _, verb := range []string{"set", "get", "ls", "log", "diff", "copy", "edit", "rm", "undo", "key", "run", "backup", "completion"} {
		example := "confman " + findCommand(verb).examples[0].line
		if help := s.mustRun("help", verb); !strings.Contains(help, example) {
			t.Errorf("confman help %s lacks its example:\n%s", verb, help)
		}
		if verb == "undo" || verb == "copy" {
			example += " -y"
		}
		cmd := exec.Command("sh", "-c", "VISUAL=true "+example)
		cmd.Dir, cmd.Env = s.dir, append(os.Environ(), append(s.env, "PATH="+s.dir+":"+os.Getenv("PATH"))...)
		if text, err := cmd.CombinedOutput(); len(text) == 0 || err != nil && !(verb == "diff" && cmd.ProcessState.ExitCode() == 1) {
			t.Errorf("%s: %v\n%s", example, err, text)
		}
		s.mustRun("set", "web", "GREETING=hello") // undo has taken it away
	}
	s.mustFail(2, `did you mean "confman set"?`, "sett", "web")
	if code, _, log := s.run("", "set"); code != 2 || !strings.Contains(log, "\nUsage: confman set ") || !strings.Contains(log, "\nExample: confman set web") {
		t.Errorf("confman set: exit status %d, %q", code, log)
	}
	s.mustFail(2, "confman get -h", "get", "-bogus")
	s.mustFail(2, "", "diff", "web", ".env")
	s.mustFail(1, "confman keep", "keep", "999999999")
	s.mustFail(127, "sh -c 'echo hi'", "run", "web", "echo hi")
	if out := s.mustRun("ls", "we*"); !strings.Contains(out, "web ") {
		t.Errorf("confman ls we* prints %q", out)
	}
	s.mustFail(1, "there is no namespace", "get", "nothing")
	s.mustFail(1, "nothing not found", "run", "nothing", "--", "true")
	s.env[2] = "CONFMAN_KEY=" + readerKey
	s.mustFail(1, "admin", "set", "web", "a=b")
	s.env[2] = "CONFMAN_KEY=" + wrongKey
	s.mustFail(1, "API key", "get", "web")
	s.env[1] = "CONFMAN_URL=127.0.0.1:1"
	s.mustFail(1, "cannot reach http://127.0.0.1:1: ", "get", "web")
	s.env[2] = "CONFMAN_KEY="
	s.mustFail(1, "set CONFMAN_KEY", "get", "web")
	s.mustFail(2, "set CONFMAN_KEY", "diff", "web", "web")
	// The key of this directory's node is sent to no other.
	if err := os.MkdirAll(filepath.Join(s.dir, "data", "node1"), 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(s.dir, "data", "node1", adminKeyFile), adminKey)
	s.mustFail(1, "set CONFMAN_KEY", "get", "web")
}

// parseLine parses and checks a command line without running it.
func parseLine(line ...string) ([]string, error) {
	cmd := findCommand(line[0])
	if cmd == nil {
		return nil, unknownCommand(line[0])
	}
	_, act := cmd.instantiate()
	return cmd.parseArgs(act, line[1:])
}

// TestUsageErrors checks that common mistakes are rejected before any server is contacted.
func TestUsageErrors(t *testing.T) {
	t.Parallel()
	for line := range strings.Lines(text(t, "testdata/mistakes.txt")) {
		words := strings.Fields(line)
		if len(words) == 0 || words[0] == "#" {
			continue
		}
		if _, err := parseLine(words...); err == nil {
			t.Errorf("confman %q is accepted", words)
		}
	}
}

func TestSuggestions(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"gte web":             `"confman get"?`,
		"GET web":             `"confman get"?`,
		"rollback web 3":      `"confman undo"?`,
		"restore x":           `"confman -restore"?`,
		"frobnicate":          `"confman -h"`,
		"log -sinc friday":    "-since?",
		"rm web --force":      "-y?",
		"set web A=1 -ttl 1h": "-revert?",
		"key add ci -ttl 1h":  "-expires?",
		"ls --force":          `"confman ls -h"`,
	} {
		if _, err := parseLine(strings.Fields(line)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("confman %s: %v; want %s", line, err, want)
		}
	}
}

// FuzzParseArgs checks that no command line causes a panic.
func FuzzParseArgs(f *testing.F) {
	for _, line := range []string{"", "shop/ = ", "-n", "@ -", "-- --", "-5 --", "..", "add -x", "/ /", "-=x a", "a @", "x rm", "a. -f"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		for _, cmd := range commands {
			parseLine(strings.Split(cmd.name+" "+line, " ")...)
		}
	})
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
		_, err := parseLine(strings.Fields(line)...)
		if err == nil || !strings.HasPrefix(err.Error(), name+" ") {
			t.Errorf("confman %s: %v; want a usage error about %s", line, err, name)
		}
	}
	for _, line := range []string{"key rm ci", "key -for web", "init lb -http", "share web ana -m why"} {
		if _, err := parseLine(strings.Fields(line)...); err != nil {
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
		_, act := findCommand(args[0]).instantiate()
		words, err := act.parse(args[1:])
		if got := strings.Join(words, " "); err != nil || got != want {
			t.Errorf("confman %s: arguments %q, %v; want %q", line, got, err, want)
		}
	}
}

// A timeCase is a line of testdata/moments.txt: what somebody types at a time and a place, and what it means.
type timeCase struct {
	Words  string
	Now    time.Time
	Zone   string
	past   string // begin to end, "change 41", or a minus
	future string
}

const timeCaseLayout = "2006-01-02 15:04 -07:00"

func loadTimeCases(t *testing.T) (all []timeCase) {
	t.Helper()
	var at timeCase
	for line := range strings.Lines(text(t, "testdata/moments.txt")) {
		line = strings.TrimSpace(line)
		if begin, isPlace := strings.CutPrefix(line, "@ "); isPlace {
			place, _, _ := strings.Cut(begin[len(timeCaseLayout)+1:], ":")
			zone, err := time.LoadLocation(place)
			if err != nil {
				t.Fatal(err)
			}
			now, err := time.ParseInLocation(timeCaseLayout, begin[:len(timeCaseLayout)], zone)
			if err != nil {
				t.Fatal(err)
			}
			at = timeCase{Now: now, Zone: place}
			continue
		}
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		columns := strings.Split(line, "|")
		if len(columns) != 3 {
			t.Fatalf("%q has not three columns", line)
		}
		m := at
		m.Words, m.past, m.future = strings.TrimSpace(columns[0]), strings.TrimSpace(columns[1]), strings.TrimSpace(columns[2])
		all = append(all, m)
	}
	return all
}

// format writes a time as the table has it.
func (m timeCase) format(t time.Time) string {
	if t.Second() != 0 {
		return t.In(m.Now.Location()).Format("2006-01-02 15:04:05 -07:00")
	}
	return t.In(m.Now.Location()).Format(timeCaseLayout)
}

// formatPast writes a moment of the past that nodes read as the table has it.
func (m timeCase) formatPast(tb testing.TB, ref string) string {
	tb.Helper()
	rev, t, err := parseWhen(ref, m.Now)
	if err != nil {
		tb.Errorf("%q at %v: %v", m.Words, m.Now, err)
		return "-"
	}
	if t == nil {
		return fmt.Sprint("change ", rev)
	}
	return m.format(*t)
}

// TestParseTimes: the commands take the words of the table.
func TestParseTimes(t *testing.T) {
	t.Parallel()
	for _, m := range loadTimeCases(t) {
		past := "-"
		if begin, end, err := parsePast(m.Words, m.Now); err == nil {
			past = m.formatPast(t, begin)
			if end != begin {
				after, _ := time.Parse(time.RFC3339, end)
				past += " to " + m.format(after.Add(time.Nanosecond))
			}
		}
		ahead := "-"
		if s, err := parseFuture(m.Words, m.Now, "18:00"); err == nil && s.begin.After(m.Now) {
			ahead = m.format(s.begin)
		}
		if past != m.past || ahead != m.future {
			t.Errorf("%q at %v is %s | %s, want %s | %s", m.Words, m.Now, past, ahead, m.past, m.future)
		}
	}
	now := time.Date(2026, 10, 26, 9, 30, 0, 0, time.UTC)
	if refs, err := parseArgReferences("common,web@friday,shop@32,x@-1d", now); err != nil || refs.String() != "common,web@2026-10-23T00:00:00Z,shop@32,x@-1d" {
		t.Errorf("references are %s, %v", refs, err)
	}
}

// TestEmbeddedTimeZones checks that TZ works on machines without a time zone database.
func TestEmbeddedTimeZones(t *testing.T) {
	t.Parallel()
	pkg, err := build.ImportDir(".", 0)
	if err != nil || !slices.Contains(pkg.Imports, "time/tzdata") {
		t.Errorf("the time zone database is not embedded: %v", err)
	}
}

// TestForwarder: a command gets each change in order, although it fails, confman is killed and the node is started again.
func TestForwarder(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	in := func(name string) string { return filepath.Join(s.dir, name) }
	writeFile(t, in("receiver"), "[ ! -e broken ] || exit 3\ncat >>received\n")
	s.mustFail(2, "-state requires", "log", "-f", "-state", "place")
	s.mustFail(127, "command not found: none", "log", "-f", "-state", "place", "--", "none")

	said := in("said")
	begin := func() *exec.Cmd {
		t.Helper()
		cmd := s.command("log", "forwarded", "-f", "-state", "place", "--", "sh", "receiver")
		log, err := os.OpenFile(said, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		cmd.Stderr = log
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			cmd.Process.Kill()
			cmd.Wait()
		})
		return cmd
	}
	holds := func(name, text string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			b, err := os.ReadFile(in(name))
			if err == nil && !strings.Contains(string(b), text) {
				err = fmt.Errorf("%s holds %q, without %q", name, b, text)
			}
			return err
		})
	}
	change := 0
	put := func() string {
		change++
		return fmt.Sprintf(`"newValue":"%s"`, n.put(t, "forwarded", "A", fmt.Sprint(change)).Value)
	}

	put() // it begins after this one
	first := begin()
	holds("place", "\n")
	put()
	holds("received", put())
	writeFile(t, in("broken"), "")
	put()
	holds("said", "sh: exit status 3; trying again")
	first.Process.Kill()
	first.Wait()
	put()
	if err := os.Remove(in("broken")); err != nil {
		t.Fatal(err)
	}
	begin()
	holds("received", put())
	n.kill()
	n.start()
	eventually(t, waitTimeout, n.checkReady)
	holds("received", put())

	text, err := os.ReadFile(in("received"))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for line := range strings.Lines(string(text)) {
		var e eventDoc
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		got = append(got, *e.NewValue)
	}
	if want := []string{"2", "3", "4", "5", "6", "7"}; !slices.Equal(slices.Compact(got), want) {
		t.Errorf("received %q, want %q", got, want)
	}
}

// TestForwarderStateFile: the file of a forwarder is read as it was written, and another file is refused. What was trimmed from the trail is passed over.
func TestForwarderStateFile(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"": "", "42-0\n": "42-0", "42-0\n-17\n": "42-0", "7-65535\n": "7-65535",
		"42-0": "error", "42\n": "error", "\n42-0\n": "error", "A=1\n": "error", "4 2-0\n": "error", strings.Repeat("1", 21) + "-0\n": "error",
	} {
		got, err := parseStateFile(text)
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%q is read as %q, want %q", text, got, want)
		}
	}

	f := &forwarder{command: []string{"true"}, lastID: "3-1"}
	gone := &apiError{status: http.StatusGone, trimmedThrough: 7}
	if err := f.skipTrimmed(gone); err != nil || f.lastID != revisionEnd(7).String() {
		t.Errorf("after a trim up to revision 7 it goes on after %s, %v", f.lastID, err)
	}
}

// FuzzParseStateFile: whatever was in a file, what is read of it is an id that nodes take.
func FuzzParseStateFile(f *testing.F) {
	f.Add("42-0\n-17\n")
	f.Fuzz(func(t *testing.T, text string) {
		id, err := parseStateFile(text)
		if err == nil && id != "" && (!strings.HasPrefix(text, id+"\n") || strings.Trim(id, "0123456789-") != "") {
			t.Errorf("%q is read as %q", text, id)
		}
	})
}

// TestReadStream: each event is taken once, with its id. A line that was cut off says nothing.
func TestReadStream(t *testing.T) {
	t.Parallel()
	const whole = "id: 41-3\n\nid: 42-0\nevent: config.set\ndata: {\"a\":1}\n\n: \n\nid: 142-10\nevent: config.set\ndata: {}\n\n"
	want := []string{"41-3 ", `42-0 {"a":1}`, "142-10 {}"}
	for end := range len(whole) + 1 {
		var got []string
		last, err := readStream(strings.NewReader(whole[:end]), "40-0", func(id string, text []byte) error {
			got = append(got, id+" "+string(text))
			return nil
		})
		newest := "40-0"
		if len(got) > 0 {
			newest, _, _ = strings.Cut(got[len(got)-1], " ")
		}
		if err != nil || last != newest || len(got) > len(want) || !slices.Equal(got, want[:len(got)]) {
			t.Errorf("%q gives %q and %s, %v", whole[:end], got, last, err)
		}
	}
	broken := errors.New("no room")
	last, err := readStream(strings.NewReader(whole), "", func(id string, text []byte) error {
		if text != nil {
			return broken
		}
		return nil
	})
	if last != "41-3" || err != broken {
		t.Errorf("after an error the last id is %s, %v", last, err)
	}
}

// TestClientPast goes through the commands that look back: log, diff and undo.
func TestClientPast(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n, ns := c.nodes[0], "client-past"
	s := newShell(t, adminKey, c.nodes...)
	s.mustRun("set", ns, "pool=20", "level=info")
	before := n.lastEvent(t, ns).Revision
	s.mustRun("set", ns, "pool=50", "-m", "INC-881 spread the load")
	then := fmt.Sprintf("%s@%d", ns, before)

	line := regexp.MustCompile(`^@\d+  [-0-9]{10} [:0-9]{8} [-+:0-9]{6}  ops@test  pool  20 → 50  INC-881 spread the load\n$`)
	if out := s.mustRun("log", ns, "pool", "-since", fmt.Sprint(before)); !line.MatchString(out) {
		t.Errorf("log prints %q", out)
	}
	if out := s.mustRun("log", ns, "-json"); strings.Count(out, "\n") != 3 || !strings.HasPrefix(out, `{"id":`) {
		t.Errorf("log -json prints %s", out)
	}
	if out := s.mustRun("get", then); out != "LEVEL=info\nPOOL=20\n" {
		t.Errorf("get of the past prints %q", out)
	}
	if out := s.mustRun("get", then, "pool"); out != "20" {
		t.Errorf("get of a key in the past prints %q", out)
	}
	if out := s.mustRun("get", ns, "-json"); strings.Count(out, "\n") != 2 || !strings.HasPrefix(out, `{"namespace":`) {
		t.Errorf("get -json prints %s", out)
	}
	if out := s.mustRun("get", then, "POOL"); out != "20" {
		t.Errorf("get of a name that get prints: %q", out)
	}
	if out := s.mustRun("log", ns, "POOL", "-since", fmt.Sprint(before)); !line.MatchString(out) {
		t.Errorf("log of a name that get prints: %q", out)
	}
	if code, out, log := s.run("", "log", ns, "NONE"); code != 0 || out != "" || !strings.Contains(log, "no such changes") {
		t.Errorf("log of a key that never was: exit status %d, %q, %q", code, out, log)
	}
	s.mustFail(1, "ever had a key NONE", "undo", then, "NONE", "-y")
	for _, m := range []struct {
		args      string
		code      int
		out, said string
	}{
		{then + " " + then, 0, "", ""},
		{then + " " + ns, 1, "- pool=20\n+ pool=50\n", ""},
		{ns + " client-none", 2, "", "namespace client-none"},
		{ns, 2, "", "not enough arguments"},
	} {
		code, out, log := s.run("", append([]string{"diff"}, strings.Fields(m.args)...)...)
		if code != m.code || out != m.out || !strings.Contains(log, m.said) {
			t.Errorf("diff %s: exit status %d, %q, %q", m.args, code, out, log)
		}
	}
	changed := n.put(t, ns, "pool", "60")
	n.put(t, ns, "level", "warn")
	if out := s.mustRun("undo", ns, fmt.Sprint(changed.Revision), "-y"); !strings.HasPrefix(out, "- pool=60\n+ pool=50\n1 changed, revision ") {
		t.Errorf("undo of one change prints %q", out)
	}
	s.mustFail(2, "NAMESPACE REVISION", "undo", ns)

	// Nobody can answer here, so undo wants -y.
	if code, out, log := s.run("", "undo", then); code != 1 || !strings.Contains(out, "+ pool=20") || !strings.Contains(log, "-y") {
		t.Errorf("undo without -y: exit status %d, %q, %q", code, out, log)
	}
	if e := n.get(t, ns, "pool"); e.Value != "50" {
		t.Errorf("undo without -y has made it %s", e.Value)
	}
	s.mustRun("set", ns, "level=debug")
	s.mustRun("undo", then, "pool", "-y", "-m", "calm again")
	if pool, level := n.get(t, ns, "pool"), n.get(t, ns, "level"); pool.Value != "20" || level.Value != "debug" {
		t.Errorf("after the undo of pool there are %s and %s", pool.Value, level.Value)
	}
	if e := n.lastEvent(t, ns); e.Comment != "calm again" {
		t.Errorf("the trail has %+v", e)
	}

	// On a terminal undo asks. What somebody else changes before the answer was not shown, so it stays.
	n.put(t, ns, "pool", "60\r\x1b[1A"+strings.Repeat("x", 50))
	for _, answer := range []string{"n", "late", "y"} {
		code, out := s.runInTerminal(func(out string) string {
			if !strings.HasSuffix(out, "[y/N] ") {
				return ""
			}
			if answer == "late" {
				n.put(t, ns, "pool", "70")
			}
			return map[string]string{"n": "n\n", "late": "y\n", "y": "y\n"}[answer]
		}, "undo", then, "pool")
		want := map[string]string{"n": "60\r\x1b[1A" + strings.Repeat("x", 50), "late": "70", "y": "20"}[answer]
		if value := s.mustRun("get", ns, "pool"); value != want || (code == 0) != (answer == "y") {
			t.Errorf("undo with the answer %s: exit status %d, %q, and the value is %q", answer, code, out, value)
		}
	}
	if code, out := s.runInTerminal(nil, "log", ns, "pool"); code != 0 || !strings.Contains(out, "\x1b[2m@") || !strings.Contains(out, "60··[1Axxxx") ||
		strings.Contains(out, strings.Repeat("x", 40)) {
		t.Errorf("log on a terminal: exit status %d, %q", code, out)
	}

	// log -f goes on.
	cmd := s.command("log", ns, "-f")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		cmd.Process.Kill()
		cmd.Wait()
	}()
	seen := make(chan string)
	go func() {
		text, _ := bufio.NewReader(out).ReadString('\n')
		seen <- text
	}()
	for i := 0; ; i++ { // it may not listen yet
		n.put(t, ns, "followed", fmt.Sprint(i))
		select {
		case text := <-seen:
			if !strings.Contains(text, "followed") {
				t.Errorf("log -f prints %q", text)
			}
			return
		case <-time.After(200 * time.Millisecond):
			if i == 300 {
				t.Fatal("log -f prints nothing")
			}
		}
	}
}

// TestLogDays: log takes days in the time zone of the one who asks, and a part of a name.
func TestLogDays(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "log-days"
	n.put(t, ns, "A", "1")
	for args, lines := range map[string]int{
		"-since yesterday": 1, "-since 8:00 -until 2026-01-01": 0, "-until today": 1, "-until yesterday": 0, "-since 2026-01-02 -until 2026-01-03": 0,
		"-by OPS": 1, "-by nobody": 0, "-since yesterday -by ops@test -json": 1, "-since 1d": 1, "-since 1h30m": 1,
	} {
		code, out, log := s.run("", append([]string{"log", ns}, strings.Fields(args)...)...)
		if code != 0 || strings.Count(out, "\n") != lines || (lines == 0) != strings.Contains(log, "no such changes") {
			t.Errorf("log %s: exit status %d, %q, %s", args, code, out, log)
		}
		if code, out := s.runInTerminal(nil, append([]string{"log", ns}, strings.Fields(args)...)...); code != 0 || (lines == 0) != strings.Contains(out, "no such changes") {
			t.Errorf("log %s on a terminal: exit status %d, %q", args, code, out)
		}
	}
	yesterday := time.Now().AddDate(0, 0, -1).Format(time.DateOnly)
	for _, args := range [][]string{{"get", ns + "@yesterday"}, {"get", ns + "@yesterday", "-map"}, {"get", ns + "," + ns + "@yesterday"}, {"copy", ns + "@yesterday", "log-copy", "-y"}} {
		s.mustFail(1, ns+" had nothing yet at "+yesterday+" 00:00; confman log "+ns+" shows what came later", args...)
	}
	s.mustFail(1, "is in the future", "get", ns+"@tomorrow")
	s.mustFail(2, `"someday" is no moment; write yesterday, friday,`, "log", ns, "-since", "someday")
}

// endOfDay is the last second of a day, as keys show it.
func endOfDay(t time.Time) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day()+1, 0, 0, -1, 0, t.Location()).UTC()
}

// TestKeyCommands makes, changes, replaces and removes a key.
func TestKeyCommands(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	has := func(row string) {
		t.Helper()
		if out := s.mustRun("key"); !regexp.MustCompile(`(?m)^` + strings.ReplaceAll(row, " ", " +") + ` `).MatchString(out) {
			t.Errorf("there is no row %s in\n%s", row, out)
		}
	}
	code, key, log := s.run("", "key", "add", "key-ci", "-namespaces", "key-web,key-x*", "-expires", "90d")
	if code != 0 || !strings.HasPrefix(key, "cm_") || !strings.Contains(log, "key-web does not exist yet") {
		t.Fatalf("key add: exit status %d, %q, %s", code, key, log)
	}
	key = strings.TrimSpace(key)
	has(`key-ci reader key-web,key-x\* \d{4}-\d\d-\d\dT\S+Z`)
	if out := s.mustRun("key", "set", "key-ci", "-role", "admin"); !regexp.MustCompile(`(?m)^key-ci +admin +key-web,key-x\* +20`).MatchString(out) || strings.Count(out, "\n") != 2 {
		t.Errorf("key set prints %s", out)
	}
	s.mustRun("key", "set", "key-ci", "-expires", "never")
	has(`key-ci admin key-web,key-x\* never`)
	if code, out := s.runInTerminal(nil, "key", "set", "key-ci", "-namespaces", "key-web"); code != 0 || !strings.Contains(out, "key-ci") {
		t.Errorf("key set on a terminal: exit status %d, %s", code, out)
	}
	has(`key-ci admin key-web never`)
	if code, out := s.runInTerminal(nil, "key", "add", "key-typed", "-namespaces", "key-web", "-expires", "90d"); code != 0 || !strings.Contains(out, "cm_") {
		t.Errorf("key add on a terminal: exit status %d, %s", code, out)
	}
	has(`key-typed reader key-web \d{4}-\d\d-\d\dT\S+Z`)

	code, next, log := s.run("", "key", "rotate", "key-ci")
	if code != 0 || !strings.HasPrefix(next, "cm_") || !strings.Contains(log, "valid for one hour") {
		t.Fatalf("key rotate: exit status %d, %q, %s", code, next, log)
	}
	for _, key := range []string{key, strings.TrimSpace(next)} {
		newShell(t, key, n).mustRun("set", "key-web", "A="+key[:10])
	}

	if out := s.mustRun("key", "-for", "key-web"); !regexp.MustCompile(`(?m)^key-ci +read and change it +admin of key-web +never$`).MatchString(out) || !strings.Contains(out, "admin of all") {
		t.Errorf("those who may change key-web are\n%s", out)
	}
	if code, out := s.runInTerminal(nil, "key", "-for", "key-other"); code != 0 || strings.Contains(out, "key-ci") || !strings.Contains(out, "reader of all") {
		t.Errorf("those who may read key-other are\n%s", out)
	}
	s.mustFail(2, "confman key set", "key", "rotate", "key-ci", "-expires", "1d")
	today := time.Now().Format("2.1.")
	s.mustRun("key", "add", "key-today", "-expires", today)
	has(`key-today reader all ` + endOfDay(time.Now()).Format(time.RFC3339))
	s.mustRun("key", "rm", "key-today")
	s.mustRun("key", "rm", "key-ci")
	s.mustFail(1, "there is no key key-ci", "key", "set", "key-ci", "-role", "admin")
	s.mustFail(1, "there is no key key-ci", "key", "rotate", "key-ci")
	s.mustFail(2, "is no time to come", "key", "add", "key-ci", "-expires", "soon")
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
