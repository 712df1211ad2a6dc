// Tests of argument parsing, help, times and the log command.
// Most CLI behavior is tested by the scripts in testdata/script.

package main

import (
	"bufio"
	"errors"
	"fmt"
	"go/build"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rogpeppe/go-internal/testscript"
)

// TestCLI runs the scripts in testdata/script. The README there describes their environment.
func TestCLI(t *testing.T) {
	t.Parallel()
	runCLIScripts(t, "testdata/script")
}

func TestSlowCLI(t *testing.T) {
	slowTest(t)
	t.Parallel()
	runCLIScripts(t, "testdata/script/slow")
}

func runCLIScripts(t *testing.T, dir string) {
	bin := newShell(t, "").binDir()
	testscript.Run(t, testscript.Params{
		Dir:                dir,
		UpdateScripts:      *update,
		RequireUniqueNames: true,
		Setup:              func(env *testscript.Env) error { return setupScript(env, bin) },
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"absent":  scriptAbsent,
			"capture": scriptCapture,
			"confman": scriptConfman,
			"exits":   scriptExits,
			"fails":   scriptFails,
			"http":    scriptHTTP,
			"mode":    scriptMode,
			"quiet":   scriptQuiet,
			"stored":  scriptStored,
		},
	})
}

// setupScript gives a script an empty home directory and its own single-node server. The confman
// command is in the directory bin.
func setupScript(env *testscript.Env, bin string) error {
	tb := env.T().(testing.TB)
	cluster := startCluster(tb, 1)
	server := cluster.nodes[0]
	env.Values[scriptServer{}] = server
	setScriptHome(env, tb.TempDir())
	env.Setenv("PATH", bin+string(os.PathListSeparator)+env.Getenv("PATH"))
	env.Setenv("TZ", "UTC")
	env.Vars = append(env.Vars, childRuntimeEnv(tb)...)
	env.Setenv("CONFMAN_NODE", manualNode)
	env.Setenv("CONFMAN_URL", server.url)
	env.Setenv("CONFMAN_KEY", adminKey)
	env.Setenv("ADMIN_KEY", adminKey)
	env.Setenv("READER_KEY", readerKey)
	env.Setenv("WRONG_KEY", wrongKey)
	env.Setenv("CLOSED_ADDR", fmt.Sprint("127.0.0.1:", freePort(tb)))
	env.Setenv("MAX_CHANGES", strconv.Itoa(maxChanges))
	env.Setenv("SERVER_DIR", cluster.dir)
	source, err := os.Getwd()
	env.Setenv("SOURCE_DIR", source)
	return err
}

// setScriptHome sets $HOME, and names the directories that Go derives from it. It leaves XDG_*
// unset, so that a script can switch to another home directory.
func setScriptHome(env *testscript.Env, home string) {
	config := filepath.Join(home, ".config")
	cache := filepath.Join(home, ".cache")
	if onMacOS {
		config = configDirIn(home)
		cache = cacheDirIn(home)
	}
	env.Setenv("HOME", home)
	env.Setenv("CONFIG_DIR", config)
	env.Setenv("CACHE_DIR", cache)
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

// scriptQuiet implements "quiet ARG...".
func scriptQuiet(ts *testscript.TestScript, neg bool, args []string) {
	if neg {
		ts.Fatalf("usage: quiet ARG...")
	}
	ts.Check(ts.Exec("confman", args...))
	if got := errorText(ts.ReadFile("stderr")); got != "" {
		ts.Fatalf("got stderr %q, want none", got)
	}
}

// scriptFails implements "fails CODE PHRASE ARG...".
func scriptFails(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 {
		ts.Fatalf("usage: fails CODE PHRASE ARG...")
	}
	scriptExits(ts, false, append([]string{args[0], "confman"}, args[2:]...))
	if !isOneLineError(ts.ReadFile("stdout"), ts.ReadFile("stderr"), args[1]) {
		ts.Fatalf("want no stdout, and one line of stderr with %q", args[1])
	}
}

// scriptCapture implements "capture NAME REGEXP".
func scriptCapture(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: capture NAME REGEXP")
	}
	pattern, err := regexp.Compile("(?m)" + args[1])
	ts.Check(err)
	match := pattern.FindStringSubmatch(ts.ReadFile("stdout") + ts.ReadFile("stderr"))
	if len(match) < 2 {
		ts.Fatalf("no submatch for %#q", args[1])
	}
	ts.Setenv(args[0], match[1])
}

// scriptAbsent implements "absent TEXT DIR".
func scriptAbsent(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: absent TEXT DIR")
	}
	ts.Check(checkTextAbsent(args[0], ts.MkAbs(args[1])))
}

// scriptMode implements "mode OCTAL FILE".
func scriptMode(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: mode OCTAL FILE")
	}
	want, err := strconv.ParseUint(args[0], 8, 32)
	ts.Check(err)
	info, err := os.Lstat(ts.MkAbs(args[1]))
	ts.Check(err)
	if info.Mode() != os.FileMode(want) {
		ts.Fatalf("mode %v, want %v", info.Mode(), os.FileMode(want))
	}
}

// scriptStored implements "stored NAMESPACE KEY[=VALUE]...". It appends the write to the Raft log
// of the stopped server, which then applies it like an entry of an older leader, without any check.
func scriptStored(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: stored NAMESPACE KEY[=VALUE]...")
	}
	cmd := &command{Op: opPatch, NS: args[0], Actor: "ops@test", CorrelationID: "stored", Seed: "stored", Time: time.Now().UnixNano()}
	for _, arg := range args[1:] {
		ch := change{Key: arg}
		if key, value, ok := strings.Cut(arg, "="); ok {
			ch = change{key, &value, "string"}
		}
		cmd.Changes = append(cmd.Changes, ch)
	}
	data, err := encodeCommands([]*command{cmd})
	ts.Check(err)

	server := ts.Value(scriptServer{}).(*node)
	server.stop()
	logs, err := openRaftLog(newDisk(server.data, 0, slog.New(slog.DiscardHandler), nil), nil)
	ts.Check(err)
	index, err := logs.LastIndex()
	ts.Check(err)
	var last raft.Log
	ts.Check(logs.GetLog(index, &last))
	ts.Check(logs.StoreLog(&raft.Log{Index: index + 1, Term: last.Term, Type: raft.LogCommand, Data: data}))
	ts.Check(logs.db.Close())
	server.start()
	eventually(server.tb, waitTimeout, server.checkReady)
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

// TestHelpExamples checks that the help lists each command, and that first examples work as shown.
func TestHelpExamples(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, startCluster(t, 1).nodes[0])
	s.env = append(s.env, "PATH="+s.binDir()+":"+os.Getenv("PATH"), "VISUAL=true")
	overview := s.mustRun("-h")
	for _, cmd := range subcommands {
		if !strings.Contains(overview, "\n  "+cmd.name+" ") {
			t.Errorf("confman -h does not list %s", cmd.name)
		}
	}
	for name := range strings.FieldsSeq("set undo get ls log diff copy edit rm key run status backup completion") {
		example := "confman " + findSubcommand(name).examples[0].line
		if help := s.mustRun("help", name); !strings.Contains(help, example) {
			t.Errorf("confman help %s lacks its example:\n%s", name, help)
		}
		if name == "undo" || name == "copy" {
			example += " -y"
		}
		cmd := exec.Command("sh", "-c", example)
		cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.env...)
		out, err := cmd.CombinedOutput()
		differs := name == "diff" && cmd.ProcessState.ExitCode() == 1
		hasFailed := err != nil && !differs
		if len(out) == 0 || hasFailed {
			t.Errorf("%s: %v\n%s", example, err, out)
		}
		s.mustRun("set", "web", "GREETING=hello") // the example may have deleted it
	}
}

// TestManPage checks that the man page has the help of every command.
func TestManPage(t *testing.T) {
	t.Parallel()
	s := newShell(t, "")
	cmd := exec.Command("deploy/manpage", filepath.Join(s.binDir(), "confman"), "v1.2.3")
	cmd.Env = append(os.Environ(), s.env...)
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	page := strings.NewReplacer(`\-`, "-", `\(aq`, "'").Replace(string(out))
	want := []string{"confman v1.2.3", "Server flags:", "-replica", ".SH FILES"}
	for _, cmd := range subcommands {
		want = append(want, cmd.summary+".\n\n"+cmd.synopsis(), cmd.examples[0].line)
	}
	for _, part := range want {
		if !strings.Contains(page, part) {
			t.Errorf("the man page lacks %q", part)
		}
	}
}

// parseLine parses and checks a command line without running it.
func parseLine(line ...string) ([]string, error) {
	cmd := findSubcommand(line[0])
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
			t.Errorf("confman %q: got no error, want a usage error", words)
		}
	}
}

func TestSuggestions(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"gte web":            `"confman get"?`,
		"GET web":            `"confman get"?`,
		"rollback web 3":     `"confman undo"?`,
		"restore x":          `"confman -restore"?`,
		"frobnicate":         `"confman -h"`,
		"log -sinc friday":   "-since?",
		"rm web --force":     "-y?",
		"rm web A -ttl 1h":   "-revert?",
		"key add ci -ttl 1h": "-expires?",
		"ls --force":         `"confman ls -h"`,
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
		for _, cmd := range subcommands {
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
		"key add ci -json":              "-json",
		"node rm node2 -replica":        "-replica",
		"node leader node2 -force":      "-force",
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
		_, act := findSubcommand(args[0]).instantiate()
		words, err := act.parse(args[1:])
		if got := strings.Join(words, " "); err != nil || got != want {
			t.Errorf("confman %s: arguments %q, %v; want %q", line, got, err, want)
		}
	}
}

// TestSuggestedArguments checks that a key or a path in a suggested command stays one argument.
func TestSuggestedArguments(t *testing.T) {
	t.Parallel()
	// An interactive shell expands ! between double quotes.
	mustContain(t, shellArgs("it's!#"), `'it'\''s!#'`)

	p := overridePlanner{ns: "web", isApproval: true}
	mustContain(t, p.advice(7, []string{"-a"}), `undo web@7 -propose -- -a"`)

	// Without its keys, the command would also restore those of later changes.
	refused := []rolloutChange{{Revision: 5, Keys: strings.Fields("a b c d e f g h i j k")}, {Revision: 6, Keys: []string{"z"}}}
	group := rolloutVerdict{Outcome: changeFailed, Delivery: &deliveryVerdict{}, Layers: []layerVerdict{{Namespace: "web", Refused: refused}}}
	progress := releaseProgress{groups: []rolloutVerdict{group}}
	mustContain(t, progress.nextStepAfterOverride(release{ns: "web", revision: 6}), `undo web@4 -now a b c d e f g h i j k"`)
	mustContain(t, restoreCommand("web", 4, slices.Repeat([]string{"key"}, maxChanges)), "web@4 KEY...")

	file := filepath.Join(t.TempDir(), "my files; x.json")
	writeFile(t, file, sampleConfig)
	if err := os.Chmod(file, 0o644); err != nil {
		t.Fatal(err)
	}
	cfg, err := parseServerArgs([]string{"-config", file})
	if err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	cfg.logWarnings(slog.New(slog.NewTextHandler(&log, nil)))
	if want := "chmod o-rwx '" + file + "'"; !strings.Contains(log.String(), want) {
		t.Errorf("got %q, want %q", log.String(), want)
	}
}

// A timeCase is a line of testdata/moments.txt: an input, when and where it is typed, and what it
// means.
type timeCase struct {
	Words  string
	Now    time.Time
	Zone   string
	past   string // a time, "BEGIN to END", "change 41", or "-"
	future string
}

const timeCaseLayout = "2006-01-02 15:04 -07:00"

func loadTimeCases(t *testing.T) (cases []timeCase) {
	t.Helper()
	var base timeCase
	for line := range strings.Lines(text(t, "testdata/moments.txt")) {
		line = strings.TrimSpace(line)
		if header, ok := strings.CutPrefix(line, "@ "); ok {
			zoneName, _, _ := strings.Cut(header[len(timeCaseLayout)+1:], ":")
			zone, err := time.LoadLocation(zoneName)
			if err != nil {
				t.Fatal(err)
			}
			now, err := time.ParseInLocation(timeCaseLayout, header[:len(timeCaseLayout)], zone)
			if err != nil {
				t.Fatal(err)
			}
			base = timeCase{Now: now, Zone: zoneName}
			continue
		}
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		columns := strings.Split(line, "|")
		if len(columns) != 3 {
			t.Fatalf("%q: want three columns", line)
		}
		tc := base
		tc.Words = strings.TrimSpace(columns[0])
		tc.past = strings.TrimSpace(columns[1])
		tc.future = strings.TrimSpace(columns[2])
		cases = append(cases, tc)
	}
	return cases
}

// format formats a time as the table does.
func (tc timeCase) format(t time.Time) string {
	if t.Second() != 0 {
		return t.In(tc.Now.Location()).Format("2006-01-02 15:04:05 -07:00")
	}
	return t.In(tc.Now.Location()).Format(timeCaseLayout)
}

// formatPast formats a revision or time in the API's syntax as the table does.
func (tc timeCase) formatPast(tb testing.TB, ref string) string {
	tb.Helper()
	rev, t, err := parseWhen(ref, tc.Now)
	if err != nil {
		tb.Errorf("%q at %v: %v", tc.Words, tc.Now, err)
		return "-"
	}
	if t == nil {
		return fmt.Sprint("change ", rev)
	}
	return tc.format(*t)
}

func TestParseTimes(t *testing.T) {
	t.Parallel()
	for _, tc := range loadTimeCases(t) {
		past := "-"
		if begin, end, err := parsePast(tc.Words, tc.Now); err == nil {
			past = tc.formatPast(t, begin)
			if end != begin {
				after, _ := time.Parse(time.RFC3339, end)
				past += " to " + tc.format(after.Add(time.Nanosecond))
			}
		}
		future := "-"
		if r, err := parseFuture(tc.Words, tc.Now, "18:00"); err == nil && r.begin.After(tc.Now) {
			future = tc.format(r.begin)
		}
		if past != tc.past || future != tc.future {
			t.Errorf("%q at %v: got %s | %s, want %s | %s", tc.Words, tc.Now, past, future, tc.past, tc.future)
		}
	}
	now := time.Date(2026, 10, 26, 9, 30, 0, 0, time.UTC)
	refs, err := parseArgReferences("common,web@friday,shop@32,x@-1d", now)
	if want := "common,web@2026-10-23T00:00:00Z,shop@32,x@-1d"; err != nil || refs.String() != want {
		t.Errorf("got references %s, %v; want %s", refs, err, want)
	}
}

func TestParseExpiry(t *testing.T) {
	t.Parallel()
	now := time.Date(2027, 8, 31, 9, 30, 0, 0, time.UTC)
	for text, want := range map[string]string{
		"6m": "2027-08-31 09:36", "6 MIN": "2027-08-31 09:36", "90D": "2027-11-29 09:30", "Monday": "2027-09-06 23:59",
		"2 months": "2027-10-31 09:30", "1 Month": "2027-09-30 09:30", "in 6 MONTHS": "2028-02-29 09:30",
		"6mo": "2028-02-29 09:30", "1y": "2028-08-31 09:30", "1.5 years": "2029-02-28 09:30",
		"1 year 2 months 1d": "2028-11-01 09:30", "100 years": "2127-08-31 09:30", "never": "0001-01-01 00:00",

		"6M": "ambiguous", "in 6 M": "ambiguous", "1Y6M": "ambiguous", "6M2d": "ambiguous",
		"0 months": "invalid", "1.5 months": "invalid", "-1 year": "invalid", "101 years": "invalid",
		"1 year ago": "invalid", "months": "invalid", "": "invalid", strings.Repeat("9", 400) + "y": "invalid",
		"yesterday": "in the past",
	} {
		if at, err := parseExpiry(text, now); !strings.Contains(fmt.Sprint(at, err), want) {
			t.Errorf("%q: got %v, %v; want %s", text, at, err, want)
		}
	}

	// From every day of a leap year, n months later is in the nth following month.
	for day := range 366 {
		from, n := time.Date(2028, 1, 1+day, 12, 0, 0, 0, time.UTC), 1+day%25
		at, err := parseExpiry(fmt.Sprint(n, " months"), from)
		months := 12*(at.Year()-from.Year()) + int(at.Month()-from.Month())
		isLastDay := at.AddDate(0, 0, 1).Day() == 1
		isClamped := at.Day() < from.Day() && isLastDay
		isRightDay := at.Day() == from.Day() || isClamped
		if err != nil || months != n || !isRightDay {
			t.Errorf("%d months from %v: got %v, %v", n, from, at, err)
		}
	}
}

// FuzzParseExpiry checks that an accepted expiry is in the future, since the zero time means never.
func FuzzParseExpiry(f *testing.F) {
	for _, seed := range []string{"6M", "90d", "1,5 years 2 weeks", "31.1.", "0y0s"} {
		f.Add(seed)
	}
	now := time.Date(2027, 8, 31, 9, 30, 0, 0, time.UTC)
	f.Fuzz(func(t *testing.T, text string) {
		if at, err := parseExpiry(text, now); err == nil && text != "never" && !at.After(now) {
			t.Errorf("%q: got %v, want a time after %v", text, at, now)
		}
	})
}

// TestEmbeddedTimeZones checks that TZ works on machines without a time zone database.
func TestEmbeddedTimeZones(t *testing.T) {
	t.Parallel()
	pkg, err := build.ImportDir(".", 0)
	if err != nil || !slices.Contains(pkg.Imports, "time/tzdata") {
		t.Errorf("the time zone database is not embedded: %v", err)
	}
}

// TestReadStream checks that each event is handled once, wherever the stream is cut off.
func TestReadStream(t *testing.T) {
	t.Parallel()
	const stream = "id: 41-3\n\nid: 42-0\nevent: config.set\ndata: {\"a\":1}\n\n: \n\nid: 142-10\nevent: config.set\ndata: {}\n\n"
	want := []string{"41-3 ", `42-0 {"a":1}`, "142-10 {}"}
	for end := range len(stream) + 1 {
		var got []string
		last, err := readStream(strings.NewReader(stream[:end]), "40-0", func(id string, text []byte) error {
			got = append(got, id+" "+string(text))
			return nil
		})
		wantLast := "40-0"
		if len(got) > 0 {
			wantLast, _, _ = strings.Cut(got[len(got)-1], " ")
		}
		if err != nil || last != wantLast || len(got) > len(want) || !slices.Equal(got, want[:len(got)]) {
			t.Errorf("%q: got %q, last ID %s, %v; want a prefix of %q", stream[:end], got, last, err, want)
		}
	}
	errFull := errors.New("disk full")
	last, err := readStream(strings.NewReader(stream), "", func(id string, text []byte) error {
		if text != nil {
			return errFull
		}
		return nil
	})
	if last != "41-3" || err != errFull {
		t.Errorf("after an error: got last ID %s, %v; want 41-3 and that error", last, err)
	}
}

// TestLogFollow checks that log -f prints changes as they happen.
func TestLogFollow(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const ns = "log-follow"
	n.put(t, ns, "old", "1")
	cmd := newShell(t, adminKey, n).command("log", ns, "-f")
	stdout, err := cmd.StdoutPipe()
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
	firstLine := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(stdout).ReadString('\n')
		firstLine <- line
	}()
	for i := range 300 { // the command may not be connected yet
		n.put(t, ns, "followed", fmt.Sprint(i))
		select {
		case line := <-firstLine:
			if !strings.Contains(line, "followed") {
				t.Errorf("got %q, want a change of the key followed", line)
			}
			return
		case <-time.After(200 * time.Millisecond):
		}
	}
	t.Fatal("log -f printed nothing")
}

// TestLogOnTerminal checks colors, the shortening and sanitizing of values, and filters.
func TestLogOnTerminal(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "log-terminal"
	n.put(t, ns, "A", "60\r\x1b[1A"+strings.Repeat("x", 50))
	code, out := s.runInTerminal(nil, "log", ns, "A")
	shortened := strings.Contains(out, "60··[1Axxxx") && !strings.Contains(out, strings.Repeat("x", 40))
	if code != 0 || !strings.Contains(out, "\x1b[2m@") || !shortened {
		t.Errorf("got exit code %d, %q; want a faint revision and a short, sanitized value", code, out)
	}
	for flags, wantMatch := range map[string]bool{
		"-since yesterday": true, "-since 1d": true, "-since 1h30m": true, "-until today": true,
		"-by OPS": true, "-since yesterday -by ops@test -json": true,
		"-until yesterday": false, "-by nobody": false,
		"-since 8:00 -until 2026-01-01": false, "-since 2026-01-02 -until 2026-01-03": false,
	} {
		code, out := s.runInTerminal(nil, strings.Fields("log "+ns+" "+flags)...)
		if code != 0 || wantMatch == strings.Contains(out, "no matching changes") {
			t.Errorf("log %s: got exit code %d, %q; want match = %v", flags, code, out, wantMatch)
		}
	}
}

// TestKeyOnTerminal checks that the key subcommands also work on a terminal.
func TestKeyOnTerminal(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	for _, step := range []struct{ line, want string }{
		{"key add key-tty -namespaces key-web,key-x* -expires 90d", `cm_`},
		{"key set key-tty -namespaces key-web", `key-tty`},
		{"key", `(?m)^key-tty +reader +key-web +\d{4}-\d\d-\d\dT\S+Z `},
		{"key -for key-other", `reader of all`},
	} {
		code, out := s.runInTerminal(nil, strings.Fields(step.line)...)
		if code != 0 || !regexp.MustCompile(step.want).MatchString(out) {
			t.Errorf("%s: got exit code %d, %q; want a match for %s", step.line, code, out, step.want)
		}
	}
}

// TestRevertAfterPrompt checks that time at a prompt moves a duration in -revert, but not a time.
func TestRevertAfterPrompt(t *testing.T) {
	t.Parallel()
	typed := time.Date(2026, 3, 2, 17, 0, 0, 0, time.UTC)
	for text, want := range map[string]string{"18:00": "3000s", "until 18:00": "3000s", "1h": "3600s", "in 5m": "300s", "17:05": ""} {
		r, err := parseRevertTime(text, typed)
		if err != nil {
			t.Fatal(err)
		}
		got, err := r.delayFrom(typed.Add(10 * time.Minute))
		if got != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", text, got, err, want)
		}
	}
}
