package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// strange are values that a careless wrapper would change or, worse, run.
var strange = []string{
	"", " ", "two words", " both ends ", "it's", `say "hi"`, `back\slash\`, "$(touch broken)", "`touch broken`", "$HOME ${HOME}", "line\nfeed\n", "tab\there", "# no comment",
	"a=b=c", "ü€😀", "'", `"`, `\`, "\r\n", `'"$x\`,
}

// TestClientValues: whatever a value is, it arrives as it was given: from the command line, from standard input, in a shell and in a program's environment.
func TestClientValues(t *testing.T) {
	notShort(t)
	t.Parallel()
	c := common(t)
	s, ns := newShell(t, adminKey, c.nodes...), "client-values"
	args := []string{"set", ns, "-m", "all at once"}
	for i, v := range strange {
		args = append(args, fmt.Sprintf("V%d=%s", i, v))
	}
	if out := s.ok(args...); !strings.HasPrefix(out, fmt.Sprint(len(strange), " changed, revision ")) {
		t.Errorf("set prints %q", out)
	}
	if e := c.nodes[0].newest(t, ns); e.Comment != "all at once" {
		t.Errorf("the trail has %+v", e)
	}
	big := strings.Repeat("0123456789 '$x\n\\", 1<<16)[:1<<20]
	if code, _, log := s.call("BIG="+quote(big)+"\n", "set", ns); code != 0 {
		t.Errorf("1 MiB from standard input: %s", log)
	}
	if out := s.ok("get", ns, "BIG"); out != big {
		t.Errorf("1 MiB comes back as %d bytes", len(out))
	}
	s.fails(1, "BIG has 1048576 bytes", "run", ns, "--", "true")
	if code, _, log := s.call("", "set", ns, "BIG="+strings.Repeat("x", 100_000)); code != 0 {
		t.Error(log)
	}

	code, lines, log := s.call("", "get", ns)
	if code != 0 || !strings.HasPrefix(log, "confman: some settings mean something else to dotenv (") || strings.Count(log, "\n") != 1 {
		t.Errorf("get: exit status %d, %q", code, log)
	}
	if err := os.WriteFile(filepath.Join(s.dir, "all.env"), []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	for i, v := range strange {
		name := fmt.Sprintf("V%d", i)
		if out := s.ok("get", ns, name); out != v {
			t.Errorf("%q comes back as %q", v, out)
		}
		show := fmt.Sprintf(`printf '%%s|' "$%s"`, name)
		if out := s.ok("run", ns, "--", "sh", "-c", show); out != v+"|" {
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
	if code, out, _ := s.call(lines, "set", ns); code != 0 || out != "nothing to change\n" {
		t.Errorf("the same lines again: %q", out)
	}

	// Keys that are no names of variables.
	s.ok("set", "client-names", "db/primary-host=a", "9lives=b")
	if out := s.ok("get", "client-names"); out != "DB_PRIMARY_HOST=a\n_9LIVES=b\n" {
		t.Errorf("get prints %q", out)
	}
	s.ok("set", "client-names", "DB_PRIMARY_HOST=c")
	if e := c.nodes[0].get(t, "client-names", "db/primary-host"); e.Version != 2 {
		t.Errorf("the name that get prints means another key: %+v", e)
	}
	s.fails(1, "would both be called DB_PRIMARY_HOST", "set", "client-names", "DB/primary_host=d")
	c.nodes[0].put(t, "client-names", "DB/primary_host", "d")
	s.fails(1, "would both be called DB_PRIMARY_HOST", "get", "client-names")
}

// TestClientFiles: the command reads files and writes them in each form, and finds a key by any name that it prints.
func TestClientFiles(t *testing.T) {
	notShort(t)
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	const ns = "client-files"
	code, out, log := s.call("http_proxy=http://a\ndb/host=$HOME\nKEY=\"1\\n2\"\n", "set", ns)
	if code != 0 || !strings.HasPrefix(out, "3 changed") || !strings.Contains(log, "confman: in line 2 nothing is expanded") || !strings.Contains(log, "confman: in line 3 ") {
		t.Errorf("set: exit status %d, %q, %q", code, out, log)
	}
	code, out, log = s.call("A 1\nB=2\nC='3\n", "set", ns)
	if code != 1 || out != "" || strings.Count(log, "\n") != 2 || !strings.Contains(log, "confman: in line 1 there is no =") || !strings.Contains(log, "confman: in line 3 a single quote has no end") {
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
		if out := s.ok(append([]string{"get", ns}, strings.Fields(m.args)...)...); out != m.want {
			t.Errorf("get %s prints %q, want %q", m.args, out, m.want)
		}
	}
	s.fails(1, "these have some: KEY", "get", ns, "-plain")
	if out := s.ok("rm", ns, "KEY"); !strings.HasPrefix(out, "1 changed") {
		t.Errorf("rm prints %q", out)
	}
	if out := s.ok("get", ns, "-plain"); out != "DB_HOST=$HOME\nHTTP_PROXY=http://a\n" {
		t.Errorf("get -plain prints %q", out)
	}
	if out := s.ok("rm", ns, "DB_HOST"); !strings.HasPrefix(out, "1 changed") {
		t.Errorf("rm of a name that get prints: %q", out)
	}
}

// TestSetOnce: a change by confman set is two requests, of which the first one only asks and costs the nodes nothing, and one append to the log.
func TestSetOnce(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	proxy := proxyOf(t, n)
	url, asked := answering(t, proxy.ServeHTTP)
	s := newShell(t, adminKey, &node{url: url})
	s.ok("set", "set-once", "A=0")

	appends := func() string {
		values, _ := metricsOf(t, n)
		return values["confman_log_append_seconds_count"]
	}
	value := 0
	until(t, patience, func() error { // the node may write something of its own meanwhile
		value++
		before, requests := appends(), asked.Load()
		s.ok("set", "set-once", fmt.Sprint("A=", value))
		after := appends()
		if b, err := strconv.Atoi(before); err != nil || after != strconv.Itoa(b+1) || asked.Load() != requests+2 {
			return fmt.Errorf("%d requests, and %s appends after %s", asked.Load()-requests, after, before)
		}
		return nil
	})
}

// TestSetShows: on a terminal set shows what it has changed, but no password. In a script it prints what it always did.
func TestSetShows(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	s.env = append(s.env, "CI=true") // nobody is asked about passwords
	const ns = "set-shows"
	shows := func(want string, args ...string) {
		t.Helper()
		code, out := s.terminal(nil, append([]string{"set", ns}, args...)...)
		before, _, isDone := strings.Cut(strings.ReplaceAll(out, "\r", ""), "1 changed, revision ")
		if code != 0 || !isDone || before != want {
			t.Errorf("set %q: exit status %d, %q, want %q", args, code, out, want)
		}
	}
	shows("confman: set-shows is a new namespace\n+ URL='http://x/?a=1'\n", "URL=http://x/?a=1")
	shows("- URL='http://x/?a=1'\n+ URL='http://x/?a=1&b=2'\n", "URL=http://x/?a=1&b=2")
	const note = "confman: not encrypted, though they look like passwords: SMTP_PASS; -secret=SMTP_PASS encrypts them\n"
	shows(note+"+ SMTP_PASS='(hidden)'\n", "SMTP_PASS=hunter2", "URL=http://x/?a=1&b=2")
	shows("- URL='http://x/?a=1&b=2'\n+ URL='(hidden)'\n", "URL=http://x:hunter2@y/")
	if code, out := s.terminal(nil, "set", ns, "SMTP_PASS=hunter2"); code != 0 || out != "nothing to change\r\n" {
		t.Errorf("set of the same value: exit status %d, %q", code, out)
	}
	if out := s.ok("set", ns, "URL=x"); !strings.HasPrefix(out, "1 changed, revision ") {
		t.Errorf("in a script set prints %q", out)
	}
	args := []string{"set", ns}
	for i := range 30 {
		args = append(args, fmt.Sprintf("K%02d=%d", i, i))
	}
	if _, out := s.terminal(nil, args...); !strings.Contains(out, "+ K19=19\r\n… and 10 lines more\r\n30 changed") {
		t.Errorf("set of many settings prints %q", out)
	}
}

// TestInputLimit checks that every command stops reading oversized input and names the limit.
func TestInputLimit(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	for name, size := range map[string]int64{"big.env": 32<<20 + 1, "full": 32 << 20, "byte": 1} {
		path := filepath.Join(s.dir, name)
		writeFile(t, path, "")
		if err := os.Truncate(path, size); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{
		"confman set input-limit <big.env",
		"confman set input-limit -f A=big.env",
		"confman set input-limit -f A=byte -f B=full",
		"confman apply big.env",
		`confman login "$CONFMAN_URL" <big.env`, // the same reader as -secret
		"CONFMAN_KEY= CONFMAN_KEY_FILE=big.env confman ls",
		"CONFMAN_CA=big.env confman ls",
		"CONFMAN_AGE_KEY_FILE=big.env confman -keygen age",
		"VISUAL='cp big.env' confman edit input-limit",
		"confman -check -config big.env",
	} {
		cmd := exec.Command("sh", "-c", strings.Replace(line, "confman", `"$0"`, 1), s.command().Path)
		cmd.Dir, cmd.Env = s.dir, append(s.command().Env, "XDG_CONFIG_HOME="+s.dir)
		out, err := cmd.CombinedOutput()
		if err == nil || !strings.Contains(string(out), "limit of 32 MiB") {
			t.Errorf("%s: %v, %.200q", line, err, out)
		}
	}
}
