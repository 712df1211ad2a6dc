package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"golang.org/x/sys/unix"
)

// trickyValues are values that a careless wrapper would change or, worse, run.
var trickyValues = []string{
	"", " ", "two words", " both ends ", "it's", `say "hi"`, `back\slash\`, "$(touch broken)", "`touch broken`", "$HOME ${HOME}", "line\nfeed\n", "tab\there", "# no comment",
	"a=b=c", "ü€😀", "'", `"`, `\`, "\r\n", `'"$x\`,
}

// TestValueRoundTrip: whatever a value is, it arrives as it was given: from the command line, from standard input, in a shell and in a program's environment.
func TestValueRoundTrip(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	s, ns := newShell(t, adminKey, c.nodes...), "client-values"
	args := []string{"set", ns, "-m", "all at once"}
	for i, v := range trickyValues {
		args = append(args, fmt.Sprintf("V%d=%s", i, v))
	}
	if out := s.mustRun(args...); !strings.HasPrefix(out, fmt.Sprint(len(trickyValues), " changed, revision ")) {
		t.Errorf("set prints %q", out)
	}
	if e := c.nodes[0].lastEvent(t, ns); e.Comment != "all at once" {
		t.Errorf("the trail has %+v", e)
	}
	big := strings.Repeat("0123456789 '$x\n\\", 1<<16)[:1<<20]
	if code, _, log := s.run("BIG="+shellQuote(big)+"\n", "set", ns); code != 0 {
		t.Errorf("1 MiB from standard input: %s", log)
	}
	if out := s.mustRun("get", ns, "BIG"); out != big {
		t.Errorf("1 MiB comes back as %d bytes", len(out))
	}
	s.mustFail(1, "BIG is too large", "run", ns, "--", "true")
	if code, _, log := s.run("", "set", ns, "BIG="+strings.Repeat("x", 100_000)); code != 0 {
		t.Error(log)
	}

	code, lines, log := s.run("", "get", ns)
	if code != 0 || !strings.HasPrefix(log, "confman: some settings mean something else to dotenv (") || strings.Count(log, "\n") != 1 {
		t.Errorf("get: exit status %d, %q", code, log)
	}
	if err := os.WriteFile(filepath.Join(s.dir, "all.env"), []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	for i, v := range trickyValues {
		name := fmt.Sprintf("V%d", i)
		if out := s.mustRun("get", ns, name); out != v {
			t.Errorf("%q comes back as %q", v, out)
		}
		show := fmt.Sprintf(`printf '%%s|' "$%s"`, name)
		if out := s.mustRun("run", ns, "--", "sh", "-c", show); out != v+"|" {
			t.Errorf("a program is given %q as %q", v, out)
		}
		cmd := exec.Command("sh", "-c", `. ./all.env; `+show)
		cmd.Dir = s.dir
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != v+"|" {
			t.Errorf("a shell reads %q as %q (%v)", v, out, err)
		}
	}
	if _, err := os.Stat(filepath.Join(s.dir, "broken")); err == nil {
		t.Error("a command in a value was run")
	}
	// The file goes back as it came.
	if code, out, _ := s.run(lines, "set", ns); code != 0 || out != "nothing to change\n" {
		t.Errorf("the same lines again: %q", out)
	}

	// Keys that are no names of variables.
	s.mustRun("set", "client-names", "db/primary-host=a", "9lives=b")
	if out := s.mustRun("get", "client-names"); out != "DB_PRIMARY_HOST=a\n_9LIVES=b\n" {
		t.Errorf("get prints %q", out)
	}
	s.mustRun("set", "client-names", "DB_PRIMARY_HOST=c")
	if e := c.nodes[0].get(t, "client-names", "db/primary-host"); e.Version != 2 {
		t.Errorf("the name that get prints means another key: %+v", e)
	}
	s.mustFail(1, "both map to the variable DB_PRIMARY_HOST", "set", "client-names", "DB/primary_host=d")
	c.nodes[0].put(t, "client-names", "DB/primary_host", "d")
	s.mustFail(1, "both map to the variable DB_PRIMARY_HOST", "get", "client-names")
}

// TestClientFiles: the command reads files and writes them in each form, and finds a key by any name that it prints.
func TestClientFiles(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	const ns = "client-files"
	code, out, log := s.run("http_proxy=http://a\ndb/host=$HOME\nKEY=\"1\\n2\"\n", "set", ns)
	if code != 0 || !strings.HasPrefix(out, "3 changed") || !strings.Contains(log, "which is not expanded") || !strings.Contains(log, "confman: line 3: ") {
		t.Errorf("set: exit status %d, %q, %q", code, out, log)
	}
	code, out, log = s.run("A 1\nB=2\nC='3\n", "set", ns)
	if code != 1 || out != "" || strings.Count(log, "\n") != 2 || !strings.Contains(log, "confman: line 1: missing =") || !strings.Contains(log, "line 3: unterminated single quote") {
		t.Errorf("set of a file with faults: exit status %d, %q, %q", code, out, log)
	}

	for _, m := range []struct{ args, want string }{
		{"", "DB_HOST='$HOME'\nHTTP_PROXY=http://a\nKEY='1\n2'\n"},
		{"-own", "DB_HOST='$HOME'\nHTTP_PROXY=http://a\nKEY='1\n2'\nhttp_proxy=http://a\n"},
		{"-map", `{"KEY":"1\n2","db/host":"$HOME","http_proxy":"http://a"}` + "\n"},
		{"DB_HOST", "$HOME"},
		{"db/host", "$HOME"},
		{"HTTP_PROXY", "http://a"},
	} {
		if out := s.mustRun(append([]string{"get", ns}, strings.Fields(m.args)...)...); out != m.want {
			t.Errorf("get %s prints %q, want %q", m.args, out, m.want)
		}
	}
	s.mustFail(1, "multi-line values: KEY", "get", ns, "-plain")
	if out := s.mustRun("rm", ns, "KEY"); !strings.HasPrefix(out, "1 changed") {
		t.Errorf("rm prints %q", out)
	}
	if out := s.mustRun("get", ns, "-plain"); out != "DB_HOST=$HOME\nHTTP_PROXY=http://a\n" {
		t.Errorf("get -plain prints %q", out)
	}
	if out := s.mustRun("rm", ns, "DB_HOST"); !strings.HasPrefix(out, "1 changed") {
		t.Errorf("rm of a name that get prints: %q", out)
	}
}

// TestSetRequestCount: a change by confman set is two requests, of which the first one only asks and costs the nodes nothing, and one append to the log.
func TestSetRequestCount(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	proxy := newNodeProxy(t, n)
	url, asked := newCountingServer(t, proxy.ServeHTTP)
	s := newShell(t, adminKey, &node{url: url})
	s.mustRun("set", "set-once", "A=0")

	appends := func() string {
		values, _ := metricsOf(t, n)
		return values["confman_log_append_seconds_count"]
	}
	value := 0
	eventually(t, waitTimeout, func() error { // the node may write something of its own meanwhile
		value++
		before, requests := appends(), asked.Load()
		s.mustRun("set", "set-once", fmt.Sprint("A=", value))
		after := appends()
		if b, err := strconv.Atoi(before); err != nil || after != strconv.Itoa(b+1) || asked.Load() != requests+2 {
			return fmt.Errorf("%d requests, and %s appends after %s", asked.Load()-requests, after, before)
		}
		return nil
	})
}

// TestSetTerminalDiff: on a terminal set shows what it has changed, but no password. In a script it prints what it always did.
func TestSetTerminalDiff(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.env = append(s.env, "CI=true") // nobody is asked about passwords
	const ns = "set-shows"
	shows := func(want string, args ...string) {
		t.Helper()
		code, out := s.runInTerminal(nil, append([]string{"set", ns}, args...)...)
		before, _, isDone := strings.Cut(strings.ReplaceAll(out, "\r", ""), "1 changed, revision ")
		if code != 0 || !isDone || before != want {
			t.Errorf("set %q: exit status %d, %q, want %q", args, code, out, want)
		}
	}
	shows("confman: set-shows is a new namespace\n+ URL='http://x/?a=1'\n", "URL=http://x/?a=1")
	shows("- URL='http://x/?a=1'\n+ URL='http://x/?a=1&b=2'\n", "URL=http://x/?a=1&b=2")
	const note = "confman: not encrypting values that look like passwords: SMTP_PASS; use -secret=SMTP_PASS to encrypt them\n"
	shows(note+"+ SMTP_PASS='(hidden)'\n", "SMTP_PASS=hunter2", "URL=http://x/?a=1&b=2")
	shows("- URL='http://x/?a=1&b=2'\n+ URL='(hidden)'\n", "URL=http://x:hunter2@y/")
	if code, out := s.runInTerminal(nil, "set", ns, "SMTP_PASS=hunter2"); code != 0 || out != "nothing to change\r\n" {
		t.Errorf("set of the same value: exit status %d, %q", code, out)
	}
	if out := s.mustRun("set", ns, "URL=x"); !strings.HasPrefix(out, "1 changed, revision ") {
		t.Errorf("in a script set prints %q", out)
	}
	args := []string{"set", ns}
	for i := range 30 {
		args = append(args, fmt.Sprintf("K%02d=%d", i, i))
	}
	if _, out := s.runInTerminal(nil, args...); !strings.Contains(out, "+ K19=19\r\n… and 10 lines more\r\n30 changed") {
		t.Errorf("set of many settings prints %q", out)
	}
}

// TestClientDaily goes through the commands that change many settings, and those that look at several namespaces.
func TestClientDaily(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, withAPIKey("cm_test_limited_2xTnVb7kQm5wRz", "Daily", "reader", "Namespaces", []string{"web", "common"}))
	c.start()
	n := c.nodes[0]
	s := newShell(t, adminKey, n)
	writeFile(t, filepath.Join(s.dir, "key.pem"), "line 1\nline 2\n")
	s.mustRun("set", "common", "LOG=info", "PORT=80")
	s.mustRun("set", "web", "PORT=8080", "db/host=a b", "-f", "KEY=key.pem")
	if e := n.get(t, "web", "KEY"); e.Value != "line 1\nline 2\n" {
		t.Errorf("-f has set %+v", e)
	}
	if code, _, log := s.run("", "set", "web", "FILE=@key.pem"); code != 0 || !strings.Contains(log, "-f FILE=key.pem") {
		t.Errorf("set FILE=@key.pem: %d, %s", code, log)
	}
	s.mustFail(2, "argument 3 is not KEY=VALUE", "set", "web", "GREETING=hello", "world")

	if out := s.mustRun("get", "common,web", "-map"); out != `{"DB_HOST":"a b","FILE":"@key.pem","KEY":"line 1\nline 2\n","LOG":"info","PORT":"8080"}`+"\n" {
		t.Errorf("get of two layers prints %s", out)
	}
	if out := s.mustRun("get", "common,web", "PORT"); out != "8080" {
		t.Errorf("get of one setting of two layers prints %s", out)
	}
	if code, out, log := s.run("", "diff", "common", "common,web"); code != 1 || !strings.Contains(out, "- PORT=80\n+ PORT=8080\n") || strings.Contains(out, "LOG") {
		t.Errorf("diff of layers: %d, %q, %s", code, out, log)
	}

	// copy deletes nothing, and asks.
	s.mustRun("set", "live", "OWN=1", "PORT=1")
	s.mustFailAfterPreview(t, 1, "-y", "copy", "web", "live")
	if out := s.mustRun("copy", "web", "live", "PORT", "DB_HOST", "-y"); !strings.HasSuffix(out, "2 changed, revision 5\n") {
		t.Errorf("copy prints %q", out)
	}
	if out := s.mustRun("get", "live"); out != "DB_HOST='a b'\nOWN=1\nPORT=8080\n" {
		t.Errorf("after copy there is %s", out)
	}

	s.mustRun("set", "own", "http_proxy=a", "HTTP_PROXY=b")
	if out := s.mustRun("get", "common,own", "http_proxy"); out != "a" {
		t.Errorf("get of a key with a name of its own prints %s", out)
	}
	s.mustFail(2, "the namespace is missing", "set", "EMAIL=ana@example.com")

	// rm takes several settings, or all.
	s.mustFail(1, "live has no setting NONE, so nothing was changed; confman get live lists those that there are", "rm", "live", "PORT", "NONE")
	if out := s.mustRun("rm", "live", "PORT", "DB_HOST"); !strings.HasPrefix(out, "2 changed") {
		t.Errorf("rm of two settings prints %q", out)
	}
	for from := range 2 { // more than one request may delete
		var lines strings.Builder
		for i := range maxChanges/2 + 1 {
			fmt.Fprintf(&lines, "K%d_%d=\n", from, i)
		}
		n.request(t, "PATCH", "/api/v1/config/large?raw", lines.String())
	}
	if code, out, log := s.run("", "rm", "large", "-y"); code != 0 || !strings.Contains(out, "large is deleted") {
		t.Errorf("rm of a large namespace: %d, %.100q, %s", code, out, log)
	}
	s.mustFailAfterPreview(t, 1, "-y", "rm", "web")
	if out := s.mustRun("rm", "web", "-y"); !strings.Contains(out, "web is deleted") {
		t.Errorf("rm of a namespace prints %q", out)
	}
	if out := s.mustRun("ls"); !strings.Contains(out, "common     2") || strings.Contains(out, "web") {
		t.Errorf("ls prints %q", out)
	}
	if out := s.mustRun("list", "comm"); !strings.Contains(out, "common") || strings.Contains(out, "live") {
		t.Errorf("ls of a prefix prints %q", out)
	}

	// Without a namespace log shows all that the key may read.
	if out := s.mustRun("log"); strings.Count(out, "\n") < 12 || !strings.Contains(out, "  live  PORT  ") || strings.Contains(out, " ago ") {
		t.Errorf("log of everything prints %q", out)
	}
	s.env[2] = "CONFMAN_KEY=cm_test_limited_2xTnVb7kQm5wRz"
	if out := s.mustRun("log"); !strings.Contains(out, "  common  LOG  ") || strings.Contains(out, "live") {
		t.Errorf("log of a limited key prints %q", out)
	}
	s.env[2] = "CONFMAN_KEY=" + adminKey

	// A backup replaces the file only when it is whole.
	file := filepath.Join(s.dir, "b.backup")
	writeFile(t, file, "old")
	s.mustRun("backup", file)
	good, err := os.ReadFile(file)
	if err != nil || !strings.HasPrefix(string(good), "confman-backup 1 ") {
		t.Errorf("the backup is %.40q, %v", good, err)
	}
	s.env[1] = "CONFMAN_URL=" + unreachableURL
	if code, _, _ := s.run("", "backup", file); code != 1 {
		t.Errorf("a backup of nothing: exit status %d", code)
	}
	if again, err := os.ReadFile(file); err != nil || len(again) != len(good) {
		t.Errorf("a failed backup leaves %d bytes of %d, %v", len(again), len(good), err)
	}
	s.env[1] = "CONFMAN_URL=" + n.url

	// A long reason is shortened.
	if code, _, stderr := s.run("", "set", "common", "LOG=debug", "--message", strings.Repeat("why\n", 300)); code != 0 {
		t.Errorf("exit status %d: %s", code, stderr)
	}
	if e := n.lastEvent(t, "common"); len([]rune(e.Comment)) != 500 {
		t.Errorf("the trail has a comment of %d characters", len([]rune(e.Comment)))
	}
}

// unreachableURL is an address where nobody listens.
const unreachableURL = "http://127.0.0.1:1"

// mustFailAfterPreview is fails for a command that prints what it would do first.
func (s *shell) mustFailAfterPreview(t *testing.T, want int, why string, args ...string) {
	t.Helper()
	code, out, log := s.run("", args...)
	if code != want || out == "" || !strings.Contains(log, why) {
		t.Errorf("confman %q: exit status %d, %q, %q; want %d and %q", args, code, out, log, want, fmt.Sprint(why))
	}
}

// TestPromptOnStderr checks that the y/N prompt stays out of redirected standard output.
func TestPromptOnStderr(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "prompt-from", "A=1")
	ptmx, tty := openTerminal(t)
	defer ptmx.Close()
	defer tty.Close()
	if _, err := ptmx.WriteString("y\n"); err != nil {
		t.Fatal(err)
	}
	var out, log strings.Builder
	cmd := s.command("copy", "prompt-from", "prompt-to")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, &out, &log
	err := cmd.Run()
	if err != nil || strings.Contains(out.String(), "[y/N]") || !strings.Contains(log.String(), "[y/N]") {
		t.Errorf("copy: %v, stdout %q, stderr %q", err, &out, &log)
	}
}

// draftPathPattern matches where edit leaves what it could not save.
var draftPathPattern = regexp.MustCompile(`/\S+/confman/edits/\d+-\d+/\S+\.env`)

// TestEdit: edit saves what the editor leaves. What it cannot save stays in a file that is named.
func TestEdit(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	const ns = "edit-live"
	s.mustRun("set", ns, "DB_HOST=a b", "OWN=1", "PORT=8080")
	editor := func(command string) { s.env = append(s.env, "VISUAL="+command) }
	unsaved := func(command, why, want string) {
		t.Helper()
		editor(command)
		code, _, log := s.run("", "edit", ns)
		kept := draftPathPattern.FindString(log)
		text, err := os.ReadFile(kept)
		if code != 1 || !strings.Contains(log, why) || string(text) != want {
			t.Errorf("edit: exit status %d, %s, and the file holds %q, %v; want %q", code, log, text, err, want)
		}
		editor("true")
		if _, _, log := s.run("", "edit", ns); !strings.Contains(log, "an earlier edit was not saved, and is in "+kept) {
			t.Errorf("the next edit says %q", log)
		}
		os.RemoveAll(filepath.Dir(kept))
	}

	editor("sed -i d")
	s.mustFail(1, "confman rm edit-live deletes all settings", "edit", ns)
	editor("sed -i -e '/OWN/d' -e 's/8080/9090 # the \"new\" one/'")
	s.mustRun("edit", ns, "-m", "by hand")
	if out := s.mustRun("get", ns); out != "DB_HOST='a b'\nPORT=9090\n" {
		t.Errorf("after edit there is %s", out)
	}

	writeFile(t, filepath.Join(s.dir, "the editor"), "#!/bin/sh\n"+s.command().Path+" set edit-live PORT=$(date +%N) >/dev/null\necho NEW=1 >>\"$1\"\n")
	if err := os.Chmod(filepath.Join(s.dir, "the editor"), 0o700); err != nil {
		t.Fatal(err)
	}
	unsaved("'"+filepath.Join(s.dir, "the editor")+"'", "somebody has changed edit-live meanwhile", "NEW=1\n")
	s.mustRun("set", ns, "PORT=1")
	unsaved(`sed -i '$aA=1\nB'`, "line 4", "DB_HOST='a b'\nPORT=1\nA=1\nB\n")
	editor(`kill -9 $PPID; : `) // as if the line to this machine were cut
	s.run("", "edit", ns)
	editor("true")
	if _, _, log := s.run("", "edit", ns); draftPathPattern.FindString(log) == "" {
		t.Errorf("after an edit that was cut, the next one says %q", log)
	}
	files, err := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "edits", "*", "*"))
	if len(files) != 1 {
		t.Errorf("there are %q, %v", files, err)
	}
}

// TestEditWaitsForGUIEditor: an editor with a window of its own returns at once, and edit waits until somebody has saved.
func TestEditWaitsForGUIEditor(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "edit-window", "A=1")
	s.env = append(s.env, `VISUAL=sh -c 'echo "$1" >name' -`)
	answer := func(printed string) string {
		if !strings.Contains(printed, "Press Enter when you have saved. ") {
			return ""
		}
		name, err := os.ReadFile(filepath.Join(s.dir, "name"))
		if err != nil {
			t.Error(err)
		}
		writeFile(t, strings.TrimSpace(string(name)), "A=2\n")
		return "\n"
	}
	eventually(t, waitTimeout, func() error { // an editor that takes 3 s to return may be one that has waited itself
		code, out := s.runInTerminal(answer, "edit", "edit-window")
		if code != 0 || s.mustRun("get", "edit-window", "A") != "2" {
			return fmt.Errorf("exit status %d, %s", code, out)
		}
		return nil
	})
	if out := s.mustRun("edit", "edit-window"); out != "nothing to change\n" { // nobody could press Enter
		t.Errorf("in a script edit prints %q", out)
	}
}

// TestEditHangupKeepsDraft: if the line to a terminal is cut while somebody edits, what he has saved is kept, and the next edit names it.
func TestEditHangupKeepsDraft(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "edit-cut", "A=1")
	s.env = append(s.env, `VISUAL=sh -c 'echo A=2 >"$1"; echo editing; sleep 600' -`)
	s.runInTerminal(func(printed string) string {
		if strings.Contains(printed, "editing") {
			s.ptmx.Close()
		}
		return ""
	}, "edit", "edit-cut")

	s.env = append(s.env, "VISUAL=true")
	_, _, log := s.run("", "edit", "edit-cut")
	kept := draftPathPattern.FindString(log)
	text, err := os.ReadFile(kept)
	if !strings.Contains(log, "an earlier edit was not saved") || string(text) != "A=2\n" {
		t.Errorf("the next edit says %q, and the file holds %q, %v", log, text, err)
	}
}

// TestKeep: what -revert has changed takes itself back, unless somebody keeps it.
func TestKeep(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "keep-typed"
	s.mustRun("set", ns, "LEVEL=info", "POOL=20")

	code, out, log := s.run("", "set", ns, "LEVEL=debug", "-revert", "tomorrow 8:00")
	said := regexp.MustCompile(`^confman: this takes itself back at \d{4}-\d\d-\d\d 08:00; confman keep (\d+) keeps it\n$`).FindStringSubmatch(log)
	if code != 0 || said == nil {
		t.Fatalf("set -revert: exit status %d, %s%s", code, out, log)
	}
	if out := s.mustRun("keep"); !regexp.MustCompile(`(?m)^` + said[1] + ` +keep-typed +LEVEL +\d{4}-\d\d-\d\d 08:00 +ops@test`).MatchString(out) {
		t.Errorf("keep lists %s", out)
	}
	code, _, log = s.run("", "set", ns, "LEVEL=debug")
	if code != 0 || !strings.HasSuffix(log, "08:00, when change "+said[1]+" takes itself back; confman keep "+said[1]+" keeps it\n") {
		t.Errorf("set of a value that takes itself back: exit status %d, %s", code, log)
	}
	if code, out := s.runInTerminal(nil, "keep"); code != 0 || !strings.Contains(out, said[1]+" ") {
		t.Errorf("keep on a terminal: exit status %d, %s", code, out)
	}
	if out := s.mustRun("keep", "@"+said[1]); out != "change "+said[1]+" stays\n" {
		t.Errorf("keep prints %q", out)
	}
	s.mustFail(1, said[1], "keep", said[1])

	// What somebody has taken back is no matter any more.
	s.okWithStderr("takes itself back", "", "set", ns, "POOL=30", "-revert", "1h")
	taken := fmt.Sprint(n.lastEvent(t, ns).Revision)
	s.mustRun("undo", ns, taken, "-y")
	if out, _ := s.runInTerminal(nil, "keep"); strings.Contains(fmt.Sprint(out), taken) {
		t.Errorf("keep lists a change that was taken back: %v", out)
	}
	s.mustFail(1, taken+" has no scheduled revert", "keep", taken)

	for _, args := range []string{"rm keep-typed POOL", "undo keep-typed " + said[1] + " -y", "copy keep-typed keep-copy LEVEL -y"} {
		if code, out, log := s.run("", append(strings.Fields(args), "-revert", "1s")...); code != 0 || !strings.Contains(log, "takes itself back at ") {
			t.Errorf("%s -revert 1s: exit status %d, %s%s", args, code, out, log)
		}
	}
	eventually(t, waitTimeout, func() error {
		if out := s.mustRun("get", ns); out != "LEVEL=debug\nPOOL=20\n" {
			return fmt.Errorf("it holds %q", out)
		}
		return nil
	})
	s.mustFail(2, "-revert is for single settings", "rm", ns, "-revert", "30m", "-y")
	s.mustFail(2, "\"someday\" is no time to come", "set", ns, "A=1", "-revert", "someday")

	if code, out := s.runInTerminal(nil, "set", ns, "LEVEL=info", "-revert", "30m"); code != 0 || !strings.Contains(out, "takes itself back at "+formatLocalMinute(time.Now().Add(30 * time.Minute))[:10]) {
		t.Errorf("set -revert on a terminal: exit status %d, %q", code, out)
	}
}

// TestNotFoundWithoutArguments checks that a 404 is an ordinary error for commands that list.
func TestNotFoundWithoutArguments(t *testing.T) {
	t.Parallel()
	url, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `{"type":"not-found","status":404,"detail":"there is no key here"}`)
	})
	s := newShell(t, adminKey, &node{url: url})
	for _, verb := range []string{"keep", "ls", "log", "key"} {
		s.mustFail(1, "there is no key here", verb)
	}
}

// TestUndoTyped: a change may be named as log prints it. What goes back to a change says that it keeps it.
func TestUndoTyped(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "undo-typed"
	var changes []string
	for i := range 4 {
		n.put(t, ns, "A", fmt.Sprint(i))
		changes = append(changes, fmt.Sprint("@", n.lastEvent(t, ns).Revision))
	}
	if out := s.mustRun("undo", ns, changes[3], "-y"); !strings.HasPrefix(out, "- A=3\n+ A=2\n1 changed, revision ") {
		t.Errorf("undo of one change prints %q", out)
	}
	code, out := s.runInTerminal(func(printed string) string {
		if !strings.HasSuffix(printed, "[y/N] ") {
			return ""
		}
		return "y\n"
	}, "undo", ns+changes[0])
	if want := fmt.Sprintf("\nkeeps change %s, and takes back the 4 after it: change %s like this? [y/N] ", changes[0][1:], ns); code != 0 || !strings.Contains(strings.ReplaceAll(out, "\r", ""), want) {
		t.Errorf("undo to a change: exit status %d, %q, want %q", code, out, want)
	}
	if e := n.get(t, ns, "A"); e.Value != "0" {
		t.Errorf("after it A is %s", e.Value)
	}
	s.mustFail(2, "NAMESPACE REVISION", "undo", ns, "@")

	// The same the other way round: one change on a terminal, and a moment in a script.
	n.put(t, ns, "A", "5")
	n.put(t, ns, "B", "6")
	change := n.lastEvent(t, ns).Revision
	code, out = s.runInTerminal(func(printed string) string {
		if !strings.HasSuffix(printed, "change "+ns+" like this? [y/N] ") {
			return ""
		}
		return "y\n"
	}, "undo", ns, fmt.Sprint("@", change))
	if code != 0 || s.mustRun("get", ns) != "A=5\n" {
		t.Errorf("undo of one change on a terminal: exit status %d, %q", code, out)
	}
	if out := s.mustRun("undo", fmt.Sprint(ns, "@", change), "-y"); !strings.HasPrefix(out, "+ B=6\n1 changed, revision ") {
		t.Errorf("undo to a change in a script prints %q", out)
	}

	// What others have changed since stays, and the line that takes it back as well is named.
	n.put(t, ns, "B", "7")
	code, out, log := s.run("", "undo", ns, fmt.Sprint(change), "-y")
	if want := fmt.Sprintf("confman undo %s@%d B also takes back what came later\n", ns, change-1); code != 0 || out != "nothing to change\n" || !strings.HasSuffix(log, want) {
		t.Errorf("undo of what was changed since: exit status %d, %q, %q, want %q", code, out, log, want)
	}
}

// TestGetFile: get -o leaves what a redirection would, in a file that is replaced as a whole or not at all.
func TestGetFile(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "get-file", "GREETING=hello world", "PORT=80")
	in := func(name string) string { return filepath.Join(s.dir, name) }
	holds := func(name, want string, rights os.FileMode) {
		t.Helper()
		text, err := os.ReadFile(in(name))
		if err != nil || string(text) != want {
			t.Errorf("%s holds %q, %v; want %q", name, text, err, want)
		}
		if info, err := os.Stat(in(name)); err != nil || info.Mode().Perm() != rights {
			t.Errorf("%s has the rights %v, %v; want %v", name, info.Mode(), err, rights)
		}
	}
	const lines = "GREETING='hello world'\nPORT=80\n"

	for args, want := range map[string]string{
		"get-file": lines, "get-file -plain": "GREETING=hello world\nPORT=80\n", "get-file -map": `{"GREETING":"hello world","PORT":"80"}` + "\n",
		"get-file PORT": "80", "get-file,get-file": lines, "get-file,get-file PORT": "80",
	} {
		if out := s.mustRun(append([]string{"get", "-o", "new.env"}, strings.Fields(args)...)...); out != "" {
			t.Errorf("get -o prints %q", out)
		}
		holds("new.env", want, 0o600)
	}
	if code, out := s.runInTerminal(nil, "get", "get-file", "-o", "new.env"); code != 0 || out != "" {
		t.Errorf("get -o on a terminal: exit status %d, %q", code, out)
	}
	holds("new.env", lines, 0o600)
	if out := s.mustRun("get", "get-file", "PORT", "-json", "-o", "new.env"); out != "" {
		t.Errorf("get -json -o prints %q", out)
	}

	// A file that is there keeps its rights, also behind a link, and its content if something fails.
	writeFile(t, in("old.env"), "old")
	if err := os.Chmod(in("old.env"), 0o640); err != nil {
		t.Fatal(err)
	}
	// New files get an access list, which lets user 1234 read them.
	forUser := []byte("\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x02\x00\x04\x00\xd2\x04\x00\x00" +
		"\x04\x00\x05\x00\xff\xff\xff\xff" + "\x10\x00\x07\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff")
	if err := unix.Setxattr(s.dir, "system.posix_acl_default", forUser, 0); err != nil {
		t.Logf("without access lists: %v", err)
	}
	s.mustFail(1, "there is no namespace", "get", "get-none", "-o", "old.env")
	holds("old.env", "old", 0o640)
	if err := os.Symlink("old.env", in("link.env")); err != nil {
		t.Fatal(err)
	}
	s.mustRun("get", "get-file", "-o", "link.env")
	holds("old.env", lines, 0o640)
	if n, err := unix.Getxattr(in("old.env"), "system.posix_acl_access", nil); err == nil {
		t.Errorf("old.env has got an access list of %d bytes", n)
	}
	if target, err := os.Readlink(in("link.env")); target != "old.env" {
		t.Errorf("the link is %q, %v", target, err)
	}
	if err := os.Symlink("later.env", in("early.env")); err != nil {
		t.Fatal(err)
	}
	s.mustRun("get", "get-file", "-o", "early.env")
	holds("later.env", lines, 0o600)

	// What cannot be replaced is refused.
	if err := os.Link(in("old.env"), in("same.env")); err != nil {
		t.Fatal(err)
	}
	s.mustFail(1, "cannot replace old.env: its other hard links", "get", "get-file", "-o", "old.env")
	s.mustFail(1, "cannot replace /dev/null: not a regular file", "get", "get-file", "-o", "/dev/null")
	if out := s.mustRun("get", "get-file", "-o", "-"); out != lines { // as everywhere
		t.Errorf("get -o - prints %q", out)
	}
	s.mustFail(1, "cannot replace", "get", "get-file", "-o", "none/new.env")
	files, err := filepath.Glob(in(".*"))
	if len(files) > 0 {
		t.Errorf("there are also %q, %v", files, err)
	}
}

// TestPlainLineLimit: a line that kubectl would drop, with all that follow it, is refused.
func TestPlainLineLimit(t *testing.T) {
	t.Parallel()
	for length, fits := range map[int]bool{64<<10 - 1: true, 64 << 10: false} {
		variables := map[string]string{"LONG": strings.Repeat("x", length-len("LONG=")), "PORT": "80"}
		text, err := formatEnvFile(variables, true)
		if (err == nil) != fits || fits && !strings.HasSuffix(text, "\nPORT=80\n") || !fits && !strings.Contains(asProblem(err).detail, "bytes: LONG;") {
			t.Errorf("a line of %d bytes: %v", length, err)
		}
	}
}

// TestGetWhere: a line says from which of several namespaces it is. A shell reads it all the same.
func TestGetWhere(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "where-common", "LOG=info", "PORT=80", "TITLE=two words")
	s.mustRun("set", "where-shop", "db/host=a", "PORT=8080")
	const lines = "DB_HOST=a # where-shop\nLOG=info # where-common\nPORT=8080 # where-shop\nTITLE='two words' # where-common\n"
	if out := s.mustRun("get", "where-common,where-shop", "-where"); out != lines {
		t.Errorf("get -where prints %s", out)
	}
	if code, out := s.runInTerminal(nil, "get", "where-common,where-shop", "-where"); code != 0 || strings.ReplaceAll(out, "\r", "") != lines {
		t.Errorf("get -where on a terminal: exit status %d, %s", code, out)
	}
	if out := s.mustRun("get", "where-common,where-shop", "PORT", "-where"); out != "PORT=8080 # where-shop\n" {
		t.Errorf("get -where of one setting prints %s", out)
	}
	if code, out, _ := s.run(lines, "set", "where-copy"); code != 0 || !strings.HasPrefix(out, "4 changed") || s.mustRun("get", "where-copy", "TITLE") != "two words" {
		t.Errorf("what it prints is set as %q", out)
	}
}

// TestGetMap: a program that reads JSON gets secrets open too, and all other values with the types that they have.
func TestGetMap(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "get-map"
	n.request(t, "PATCH", "/api/v1/config/"+ns, `{"debug":false,"id":12345678901234567890,"limits":{"max":[1,2]},"title":"<a> & \"b\""}`)
	s.mustRun("set", ns, "AGE_RECIPIENTS="+s.newAgeKey("ana.key"))
	s.okWithStderr("sealed", "two\nlines \"7\"", "set", ns, "-secret", "db/password")
	s.mustRun("set", ns+"-office", "TITLE=c")

	readers := s.mustRun("get", ns, "AGE_RECIPIENTS")
	open := `{"AGE_RECIPIENTS":"` + readers + `","db/password":"two\nlines \"7\"","debug":false,"id":12345678901234567890,"limits":{"max":[1,2]},"title":"<a> & \"b\""}` + "\n"
	if out := s.mustRun("get", ns, "-map", "-show"); out != open {
		t.Errorf("get -map -show prints %s, want %s", out, open)
	}
	layers := `{"AGE_RECIPIENTS":"` + readers + `","DB_PASSWORD":"two\nlines \"7\"","DEBUG":"false","ID":"12345678901234567890","LIMITS":"{\"max\":[1,2]}","TITLE":"c"}` + "\n"
	if out := s.mustRun("get", ns+","+ns+"-office", "-map", "-show"); out != layers {
		t.Errorf("get -map -show of two namespaces prints %s, want %s", out, layers)
	}
	s.okWithStderr("written sealed: db/password; -show opens them", "", "get", ns, "-map")
	s.okWithStderr("written sealed: DB_PASSWORD; -show opens them", "", "get", ns+","+ns+"-office", "-map")
}

// TestGetClosed: get -show names all secrets that it cannot open, and what to do about it.
func TestGetClosed(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	ana, bob := newShell(t, adminKey, n), newShell(t, adminKey, n)
	const ns = "get-closed"
	ana.mustRun("set", ns, "AGE_RECIPIENTS="+ana.newAgeKey("ana.key"), "PORT=80")
	ana.okWithStderr("sealed", "A=1\nB=2\n", "set", ns, "-secret")
	bobs := bob.newAgeKey("bob.key")
	for _, args := range [][]string{{"get", ns, "-show"}, {"get", ns + "," + ns, "-show"}, {"get", ns, "-show", "-where"}, {"get", ns, "-show", "-map"}, {"run", ns, "--", "true"}} {
		bob.mustFail(1, "cannot decrypt A, B: it is encrypted for other recipients; ask a recipient to run: confman share "+ns+" YOUR-NAME "+bobs, args...)
	}
	bob.mustFail(1, "nothing was changed in "+ns+": A, B are secrets", "reseal", ns)

	// A key that is made in a container is lost with it.
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(bob.dir, "none.key"), "KUBERNETES_SERVICE_HOST=10.0.0.1")
	bob.mustFail(1, "none.key; mount one into the container", "get", ns, "-show")
}

// TestLinkedDirectories checks that ".." after a linked directory refers to its real parent.
func TestLinkedDirectories(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "linked-dirs", "A=1")
	for _, dir := range []string{"releases/v2", "releases/settings"} {
		if err := os.MkdirAll(filepath.Join(s.dir, dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for link, target := range map[string]string{
		"current":          "releases/v2",
		"releases/v2/.env": "../shared.env",
		"indirect":         "current/../indirect.env",
		"latest":           "releases/1.backup",
	} {
		if err := os.Symlink(target, filepath.Join(s.dir, link)); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{
		"current/.env":                        "releases/shared.env",
		"indirect":                            "releases/indirect.env",
		"current/../settings/linked-dirs.env": "releases/settings/linked-dirs.env",
	} {
		s.mustRun("get", "linked-dirs", "-o", name)
		if got, err := os.ReadFile(filepath.Join(s.dir, want)); string(got) != "A=1\n" {
			t.Errorf("-o %s: %s holds %q, %v", name, want, got, err)
		}
	}
	s.mustRun("apply", "-n", "current/../settings")
	s.mustRun("backup", "latest")
	if !fileExists(filepath.Join(s.dir, "releases/1.backup")) {
		t.Error("backup did not follow a dangling link")
	}
}

// TestTerminalEscapes checks that control characters reach pipes and files, but never a terminal.
func TestTerminalEscapes(t *testing.T) {
	t.Parallel()
	const ns, value = "escapes", "a\x1b[31m\u009b0m\amark"
	s := newShell(t, adminKey, sharedNode(t))
	s.okWithStderr("", "", "set", ns, "A="+value)
	writeFile(t, filepath.Join(s.dir, value), "")
	for _, line := range []string{
		"get escapes", "get escapes A", "get escapes -plain", "get escapes -where", "get escapes -map",
		"get escapes -map -show", "get escapes -json", "get escapes A -json", "get escapes,escapes",
		"get escapes,escapes -map", "log escapes -json",
		"get escapes,escapes " + value, // an error
		"set escapes-note B=@" + value, // a warning
	} {
		_, out := s.runInTerminal(nil, strings.Fields(line)...)
		if strings.ContainsAny(out, "\x1b\u009b\a") || !strings.Contains(out, "mark") {
			t.Errorf("%q prints %q", line, out)
		}
	}

	if out := s.mustRun("get", ns, "A"); out != value {
		t.Errorf("a pipe gets %q", out)
	}
	s.mustFail(1, value, "get", "escapes,escapes", value)
	s.runInTerminal(nil, "get", ns, "A", "-o", "out")
	if got := text(t, filepath.Join(s.dir, "out")); got != value {
		t.Errorf("a file gets %q", got)
	}
}

// newEncryptedValue returns a secret that a key of this test can open.
func newEncryptedValue(t *testing.T, value string) (secret, recipient string) {
	t.Helper()
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	secret, err = encryptSecret([]age.Recipient{id.Recipient()}, value)
	if err != nil {
		t.Fatal(err)
	}
	return secret, id.Recipient().String()
}

// TestApply is the way of a change through a repository: a merge request shows it, a pipeline makes it, and at night it shows what somebody has changed by hand.
func TestApply(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	pipeline, reads := newShell(t, adminKey, n), newShell(t, readerKey, n)
	reads.dir = pipeline.dir
	file := func(name, text string) { writeFile(t, filepath.Join(pipeline.dir, "settings", name), text) }
	if err := os.Mkdir(filepath.Join(pipeline.dir, "settings"), 0o700); err != nil {
		t.Fatal(err)
	}
	differs := func(want string) {
		t.Helper()
		code, out, log := reads.run("", "apply", "-n", "settings")
		if (code == 1) != (want != "") || code > 1 || out != want {
			t.Errorf("apply -n: exit status %d, %s, %s; want %s", code, out, log, want)
		}
	}
	pipeline.mustFail(1, "settings has no file NS.env", "apply", "settings")

	file("apply-common.env", "LOG_LEVEL=info\n")
	file("apply-shop.env", "# reviewed\nDB_POOL=20\nexport TITLE='two words'\n")
	file("apply-staging.env", "db/pool=5\n")
	file("apply-texts.env", "HELLO='line 1\nline 2'\n")
	file("README.md", "Nobody reads this.\n")
	n.put(t, "apply-staging", "db/pool", "20")
	n.put(t, "apply-staging", "left", "over")
	n.put(t, "apply-staging", "a", "1")
	n.put(t, "apply-staging", "b", "2")
	n.put(t, "apply-other", "A", "1")
	file("apply-staging.env", "A=1\nB=2\nDB_POOL=5\n")
	const all = "apply-common, which has no settings yet:\n+ LOG_LEVEL=info\napply-shop, which has no settings yet:\n+ DB_POOL=20\n+ TITLE='two words'\n" +
		"apply-staging:\n- db/pool=20\n+ db/pool=5\n- left=over\napply-texts, which has no settings yet:\n+ HELLO='line 1\nline 2'\n"
	differs(all)
	if code, out, log := pipeline.run("", "apply", "settings"); code != 1 || out != all || !strings.Contains(log, "use -y") {
		t.Errorf("apply without anybody to ask: exit status %d, %s, %s", code, out, log)
	}
	if out := pipeline.mustRun("apply", "settings", "-y", "-m", "merge 7"); !strings.HasPrefix(out, all+"apply-common: 1 changed, revision ") || strings.Count(out, " changed, ") != 4 {
		t.Errorf("apply prints %s", out)
	}
	if e := n.lastEvent(t, "apply-staging"); e.Comment != "merge 7" {
		t.Errorf("the trail has %+v", e)
	}
	differs("")
	if out := pipeline.mustRun("apply", "settings", "-y"); out != "nothing to change\n" {
		t.Errorf("the second apply prints %s", out)
	}
	if e := n.get(t, "apply-other", "A"); e.Value != "1" {
		t.Errorf("a namespace without a file has %+v", e)
	}

	// What is as the files say may be so only for a while.
	pipeline.okWithStderr("takes itself back", "", "set", "apply-common", "LOG_LEVEL=debug", "-revert", "1h")
	file("apply-common.env", "LOG_LEVEL=debug\n")
	reads.okWithStderr("apply-common: LOG_LEVEL is like this only until ", "", "apply", "-n", "settings")
	pipeline.mustRun("set", "apply-common", "LOG_LEVEL=info")
	file("apply-common.env", "LOG_LEVEL=info\n")

	pipeline.mustRun("set", "apply-shop", "DB_POOL=99", "HAND=made")
	differs("apply-shop:\n- DB_POOL=99\n+ DB_POOL=20\n- HAND=made\n")
	reads.mustFail(2, "no such file", "apply", "-n", "none.env")
	reads.mustFail(2, "call it NS.env", "apply", "-n", "settings/README.md")

	// What somebody changes before the answer was not shown, so it stays.
	code, out := pipeline.runInTerminal(func(out string) string {
		if !strings.HasSuffix(out, "change apply-shop like this? [y/N] ") {
			return ""
		}
		n.put(t, "apply-shop", "DB_POOL", "100")
		return "y\n"
	}, "apply", "settings")
	if e := n.get(t, "apply-shop", "DB_POOL"); code != 1 || e.Value != "100" || !strings.Contains(out, "somebody has changed apply-shop meanwhile") {
		t.Errorf("apply after somebody else: exit status %d, %s, and DB_POOL is %s", code, out, e.Value)
	}

	// What is wrong in any file is said before the first change.
	file("apply-common.env", "LOG_LEVEL=debug\n")
	file("apply-shop.env", "<<<<<<< HEAD\nDB_POOL=20\n=======\n")
	code, out, log := pipeline.run("", "apply", "settings", "-y")
	if e := n.get(t, "apply-common", "LOG_LEVEL"); code != 1 || out != "" || strings.Count(log, "apply-shop.env: in line ") != 2 || e.Value != "info" {
		t.Errorf("apply of a file that is not merged: exit status %d, %q, %s; LOG_LEVEL is %s", code, out, log, e.Value)
	}
}

// TestApplyCut: a file that was cut off deletes nothing, unless somebody says that it is whole.
func TestApplyCut(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "apply-cut"
	whole := ""
	for i := range 10 {
		whole += fmt.Sprintf("SETTING_%d=%s\n", i, strings.Repeat("x", 10*i))
	}
	name := filepath.Join(s.dir, ns+".env")
	writeFile(t, name, whole)
	s.mustRun("apply", name, "-y")
	lines := strings.SplitAfter(whole, "\n")
	for _, text := range []string{"", whole[:len(whole)/2], strings.Join(lines[:5], ""), strings.TrimSuffix(strings.Join(lines[:9], ""), "\n")} {
		writeFile(t, name, text)
		code, _, log := s.run("", "apply", name, "-y")
		if code != 1 || !strings.Contains(log, "may have been cut off") || len(n.listAll(t, "/api/v1/namespaces/"+ns+"/keys", nil)) != 10 {
			t.Errorf("apply of %d bytes: exit status %d, %s", len(text), code, log)
		}
		if code, _, log := s.run("", "apply", "-n", name); code != 1 || !strings.Contains(log, "apply -y refuses this: ") {
			t.Errorf("apply -n of %d bytes: exit status %d, %s", len(text), code, log)
		}
	}
	writeFile(t, name, strings.Join(lines[:6], ""))
	if out := s.mustRun("apply", name, "-y"); !strings.Contains(out, "4 changed") {
		t.Errorf("apply of most lines prints %s", out)
	}
	writeFile(t, name, "")
	if out := s.mustRun("apply", name, "-y", "-delete"); !strings.Contains(out, "6 changed") {
		t.Errorf("apply -delete of an empty file prints %s", out)
	}
}

// TestApplySecrets: secrets and who can open them stay, whatever a file says.
func TestApplySecrets(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "apply-secrets"
	secret, recipient := newEncryptedValue(t, "hunter2")
	n.put(t, ns, "DB_PASSWORD", secret)
	n.put(t, ns, "AGE_RECIPIENTS", recipient)
	n.put(t, ns, "A", "1")
	name := filepath.Join(s.dir, ns+".env")

	s.mustRun("get", ns, "-hide", "-o", name)
	if text, err := os.ReadFile(name); err != nil || string(text) != "A=1\nDB_PASSWORD='(sealed)'\n" {
		t.Errorf("get -hide writes %s, %v", text, err)
	}
	for text, want := range map[string]string{
		"A=1\nDB_PASSWORD='(sealed)'\n": "nothing to change\n",
		"A=1\n":                         "nothing to change\n",
		"A=1\nDB_PASSWORD='" + secret + "'\nAGE_RECIPIENTS=" + recipient + "\n": "nothing to change\n",
		"A=2\nDB_PASSWORD=(sealed)\n":                                           ns + ":\n- A=1\n+ A=2\n" + ns + ": 1 changed",
	} {
		writeFile(t, name, text)
		n.put(t, ns, "A", "1")
		if out := s.mustRun("apply", name, "-y"); !strings.HasPrefix(out, want) {
			t.Errorf("apply of %q prints %s", text, out)
		}
	}
	other, _ := newEncryptedValue(t, "hunter2")
	for text, want := range map[string]string{
		"DB_PASSWORD=hunter2\n":         "no file gives a secret its value, but this one does: DB_PASSWORD;",
		"DB_PASSWORD='" + other + "'\n": "no file gives a secret its value, but this one does: DB_PASSWORD;",
		"TOKEN=(sealed)\nA=2\n":         ns + " has no such secrets yet: TOKEN; confman set " + ns + " -secret TOKEN makes one",
	} {
		writeFile(t, name, text)
		code, out, log := s.run("", "apply", name, "-y")
		if code != 1 || !strings.Contains(log, want) || strings.Contains(out+log, "hunter2") || strings.Contains(log, "looks like passwords") {
			t.Errorf("apply of %q: exit status %d, %s, %s", text, code, out, log)
		}
	}
	if e := n.get(t, ns, "DB_PASSWORD"); e.Value != secret || n.get(t, ns, "AGE_RECIPIENTS").Value != recipient {
		t.Errorf("the secret is %s", e.Value)
	}
}

// TestApplyRefused: if one namespace cannot be changed, the others that were before it are, and the message says which. Rules come first.
func TestApplyRefused(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	_, key, _ := s.run("", "key", "add", "apply-refused", "-role", "admin", "-namespaces", "refused-a,refused-c.rules,refused-none", "-reads", "*")
	limited := newShell(t, strings.TrimSpace(key), n)
	dir := filepath.Join(limited.dir, "settings")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "refused-a.env"), "A=1\n")
	writeFile(t, filepath.Join(dir, "refused-b.env"), "A=1\n")
	writeFile(t, filepath.Join(dir, "refused-c.rules.env"), "RULES_FOR=refused-a\n")
	code, out, log := limited.run("", "apply", dir, "-y")
	if code != 1 || !strings.HasPrefix(out, "refused-c.rules, which") || !strings.Contains(log, "changed before: refused-c.rules, refused-a; not yet: refused-b; call confman apply again") {
		t.Errorf("apply with a key for some namespaces: exit status %d, %s, %s", code, out, log)
	}
	if out := s.mustRun("apply", dir, "-y"); !strings.HasPrefix(out, "refused-b, which has no settings yet:\n+ A=1\nrefused-b: 1 changed") {
		t.Errorf("the second apply prints %s", out)
	}
}

// TestApplyRules: a merge request shows which values rules forbid, also rules that come with them, and then no namespace is changed.
func TestApplyRules(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	pipeline, reads := newShell(t, adminKey, n), newShell(t, readerKey, n)
	reads.dir = pipeline.dir
	file := func(ns, text string) { writeFile(t, filepath.Join(pipeline.dir, ns+".env"), text) }
	refused := func(why ...string) {
		t.Helper()
		want := "confman: " + strings.Join(append(why, "nothing was changed\n"), "\nconfman: ")
		for _, of := range []struct {
			shell *shell
			flag  string
			code  int
		}{{reads, "-n", 2}, {pipeline, "-y", 1}} {
			code, out, log := of.shell.run("", "apply", ".", of.flag)
			if code != of.code || benignNotes.ReplaceAllString(log, "") != want || strings.Contains(out, "revision") {
				t.Errorf("apply %s: exit status %d, %s, %s; want %s", of.flag, code, out, log, want)
			}
		}
	}
	n.request(t, "PATCH", "/api/v1/config/applied.rules", `{"RULES_FOR":"applied-a applied-b","POOL":"1..100"}`)
	n.put(t, "applied-a", "POOL", "20")

	file("applied-a", "POOL=30\n")
	file("applied-b", "POOL=many\n")
	refused("applied-b.env: POOL must be 1..100 (rule in applied.rules)")
	file("applied.rules", "RULES_FOR='applied-a applied-b'\nPOOL=1..200\nLEVEL='(info'\nDB_PASSWORD='.{12,}'\n")
	refused("applied.rules.env: LEVEL is neither a range such as 1..100 nor a regular expression: missing closing )", "applied-b.env: POOL must be 1..200 (rule in applied.rules)")
	file("applied-b", "POOL=150\n")
	file("applied.rules", "RULES_FOR='applied-a applied-b'\nPOOL=1..200\nDB_PASSWORD='.{12,}'\n")
	if code, out, log := pipeline.run("", "apply", ".", "-y"); code != 0 || strings.Count(out, " changed, ") != 3 {
		t.Errorf("apply of new rules, and of values that fit them: exit status %d, %s, %s", code, out, log)
	}
}

// TestConcurrentApply: of pipelines at the same time each one makes its whole change, or none.
func TestConcurrentApply(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const ns = "apply-together"
	var wg sync.WaitGroup
	for pipeline := range 2 {
		s := newShell(t, adminKey, n)
		wg.Go(func() {
			for i := range 4 {
				value := fmt.Sprint(pipeline, "-", i)
				text := "A=" + value + "\nB=" + value + "\nOF_" + fmt.Sprint(pipeline) + "=1\n"
				name := filepath.Join(s.dir, ns+".env")
				writeFile(t, name, text)
				code, out, log := s.run("", "apply", name, "-y", "-delete")
				if code != 0 {
					if !strings.Contains(log, "somebody has changed "+ns+" meanwhile") {
						t.Errorf("exit status %d, %s", code, log)
					}
					continue
				}
				_, revision, _ := strings.Cut(out, "revision ")
				then := strings.TrimSpace(revision)
				if then == "" { // nothing to change
					continue
				}
				if got := s.mustRun("get", ns+"@"+then); got != text {
					t.Errorf("after it there was %q, want %q", got, text)
				}
			}
		})
	}
	wg.Wait()
}

// TestApplyPlanMatchesServer: what a file means is the same for the command, which compares, and for a node, which changes. After that nothing differs.
func TestApplyPlanMatchesServer(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	r := seededRand(t)
	secret, _ := newEncryptedValue(t, "hunter2")
	const ns = "apply-as-nodes"
	names := []string{"A", "a", "b.c", "B_C", "d/e", "D_E", "http_proxy", "HTTP_PROXY", "f", "G"}
	values := []string{"", "1", "20", "true", "two words", `{"x":[1, 2]}`, "line 1\nline 2", `C:\new`, "(x)", "it's", "'\"$x\\"}
	some := func(also ...string) map[string]string {
		all := map[string]string{}
		for _, name := range names {
			if r.IntN(2) == 0 {
				all[name] = append(values, also...)[r.IntN(len(values)+len(also))]
			}
		}
		return all
	}
	read := func() map[string]string {
		there := map[string]string{}
		for _, item := range n.listAll(t, "/api/v1/config/"+ns, nil) {
			var e entryDoc
			if err := json.Unmarshal(item, &e); err != nil {
				t.Fatal(err)
			}
			there[e.Key] = e.Value
		}
		return there
	}
	changed := 0
	for range 60 {
		for key, value := range some(secret, secret) {
			n.put(t, ns, key, value)
		}
		there := read()
		text, err := formatEnvFile(some(), false)
		if err != nil {
			t.Fatal(err)
		}
		f, err := parseNamespaceFile("x.env", ns, []byte(text))
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		d, err := f.compare(there)
		if err != nil { // it names a secret, or two keys have one name
			for key := range there {
				n.delete(t, ns, key)
			}
			continue
		}
		if len(d.differences) == 0 {
			continue
		}
		w := d.request()
		method, query := http.MethodPatch, ""
		if w.replace {
			method, query = http.MethodPut, "raw"
		}
		body, err := w.body()
		if err != nil {
			t.Fatal(err)
		}
		var done struct{ Changed int }
		a := n.request(t, method, "/api/v1/config/"+ns+"?"+query, string(body))
		if a.status == http.StatusGatewayTimeout { // the next round reads anew
			continue
		}
		if a.status != http.StatusOK || json.Unmarshal(a.body, &done) != nil || done.Changed != len(d.differences) {
			t.Fatalf("%q over %q: %v, and the command sees %d differences", text, there, a, len(d.differences))
		}
		changed++
		now := read()
		if again, err := f.compare(now); err != nil || len(again.differences) > 0 {
			t.Fatalf("%q over %q: afterwards there is %q, and still differs: %+v, %v", text, there, now, again.differences, err)
		}
		for key, value := range there {
			if isEncrypted(value) && now[key] != value {
				t.Fatalf("%q over %q has changed the secret %s", text, there, key)
			}
		}
	}
	if changed < 5 {
		t.Errorf("only %d files changed something", changed)
	}
}

// TestApplyPlan: what files say is read before anything else happens.
func TestApplyPlan(t *testing.T) {
	t.Parallel()
	for _, m := range []struct {
		text, there, want string
	}{
		{"A=1\n", "A=1", ""},
		{"A=1\n", "a=1", ""},
		{"A=1\na=2\n", "a=1", "x.env: A and a both mean the key a; remove one"},
		{"A=1\n", "B=1 C=1", "+A -B -C"},
		{"A: 1\nB\n", "", "x.env: line 1: use NAME=VALUE instead of NAME: VALUE\nx.env: line 2: missing ="},
		{"AGE_RECIPIENTS=\n", "", "AGE_RECIPIENTS is empty"},
		{"b.c=1\nb/c=1\n", "", "both map to the variable B_C"},
		{"\ufeffA=1\r\nB=2\r\n", "A=1 B=3", "+B"},
		{"S=(sealed)\n", "S=1", "+S"},
	} {
		there := map[string]string{}
		for word := range strings.FieldsSeq(m.there) {
			key, value, _ := strings.Cut(word, "=")
			there[key] = value
		}
		f, err := parseNamespaceFile("x.env", "x", []byte(m.text))
		var d plan
		if err == nil {
			d, err = f.compare(there)
		}
		var got []string
		for _, of := range d.differences {
			if of.To != nil {
				got = append(got, "+"+of.Key)
			} else {
				got = append(got, "-"+of.Key)
			}
		}
		said := strings.Join(got, " ")
		if err != nil {
			said = err.Error()
		}
		if said != m.want && (err == nil || !strings.Contains(said, m.want)) {
			t.Errorf("%q over %q: %q, want %q", m.text, m.there, said, m.want)
		}
	}
}
