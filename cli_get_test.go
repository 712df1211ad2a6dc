package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestGetFile: get -o leaves what a redirection would, in a file that is replaced as a whole or not at all.
func TestGetFile(t *testing.T) {
	notShort(t)
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	s.ok("set", "get-file", "GREETING=hello world", "PORT=80")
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
		if out := s.ok(append([]string{"get", "-o", "new.env"}, strings.Fields(args)...)...); out != "" {
			t.Errorf("get -o prints %q", out)
		}
		holds("new.env", want, 0o600)
	}
	if code, out := s.terminal(nil, "get", "get-file", "-o", "new.env"); code != 0 || out != "" {
		t.Errorf("get -o on a terminal: exit status %d, %q", code, out)
	}
	holds("new.env", lines, 0o600)
	if out := s.ok("get", "get-file", "PORT", "-json", "-o", "new.env"); out != "" {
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
	s.fails(1, "there is no namespace", "get", "get-none", "-o", "old.env")
	holds("old.env", "old", 0o640)
	if err := os.Symlink("old.env", in("link.env")); err != nil {
		t.Fatal(err)
	}
	s.ok("get", "get-file", "-o", "link.env")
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
	s.ok("get", "get-file", "-o", "early.env")
	holds("later.env", lines, 0o600)

	// What cannot be replaced is refused.
	if err := os.Link(in("old.env"), in("same.env")); err != nil {
		t.Fatal(err)
	}
	s.fails(1, "old.env cannot be replaced: it has other names", "get", "get-file", "-o", "old.env")
	s.fails(1, "/dev/null cannot be replaced: it is not a file", "get", "get-file", "-o", "/dev/null")
	if out := s.ok("get", "get-file", "-o", "-"); out != lines { // as everywhere
		t.Errorf("get -o - prints %q", out)
	}
	s.fails(1, "cannot be replaced", "get", "get-file", "-o", "none/new.env")
	files, err := filepath.Glob(in(".*"))
	if len(files) > 0 {
		t.Errorf("there are also %q, %v", files, err)
	}
}

// TestPlainLines: a line that kubectl would drop, with all that follow it, is refused.
func TestPlainLines(t *testing.T) {
	t.Parallel()
	for length, fits := range map[int]bool{64<<10 - 1: true, 64 << 10: false} {
		variables := map[string]string{"LONG": strings.Repeat("x", length-len("LONG=")), "PORT": "80"}
		text, err := linesOf(variables, true)
		if (err == nil) != fits || fits && !strings.HasSuffix(text, "\nPORT=80\n") || !fits && !strings.Contains(problemOf(err).detail, "these have more: LONG;") {
			t.Errorf("a line of %d bytes: %v", length, err)
		}
	}
}

// TestGetWhere: a line says from which of several namespaces it is. A shell reads it all the same.
func TestGetWhere(t *testing.T) {
	notShort(t)
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	s.ok("set", "where-common", "LOG=info", "PORT=80", "TITLE=two words")
	s.ok("set", "where-shop", "db/host=a", "PORT=8080")
	const lines = "DB_HOST=a # where-shop\nLOG=info # where-common\nPORT=8080 # where-shop\nTITLE='two words' # where-common\n"
	if out := s.ok("get", "where-common,where-shop", "-where"); out != lines {
		t.Errorf("get -where prints %s", out)
	}
	if code, out := s.terminal(nil, "get", "where-common,where-shop", "-where"); code != 0 || strings.ReplaceAll(out, "\r", "") != lines {
		t.Errorf("get -where on a terminal: exit status %d, %s", code, out)
	}
	if out := s.ok("get", "where-common,where-shop", "PORT", "-where"); out != "PORT=8080 # where-shop\n" {
		t.Errorf("get -where of one setting prints %s", out)
	}
	if code, out, _ := s.call(lines, "set", "where-copy"); code != 0 || !strings.HasPrefix(out, "4 changed") || s.ok("get", "where-copy", "TITLE") != "two words" {
		t.Errorf("what it prints is set as %q", out)
	}
}

// TestGetMap: a program that reads JSON gets secrets open too, and all other values with the types that they have.
func TestGetMap(t *testing.T) {
	notShort(t)
	t.Parallel()
	n := common(t).leader()
	s := newShell(t, adminKey, n)
	const ns = "get-map"
	n.ask(t, "PATCH", "/api/v1/config/"+ns, `{"debug":false,"id":12345678901234567890,"limits":{"max":[1,2]},"title":"<a> & \"b\""}`)
	s.ok("set", ns, "AGE_RECIPIENTS="+s.recipient("ana.key"))
	s.saying("sealed", "two\nlines \"7\"", "set", ns, "-secret", "db/password")
	s.ok("set", ns+"-office", "TITLE=c")

	readers := s.ok("get", ns, "AGE_RECIPIENTS")
	open := `{"AGE_RECIPIENTS":"` + readers + `","db/password":"two\nlines \"7\"","debug":false,"id":12345678901234567890,"limits":{"max":[1,2]},"title":"<a> & \"b\""}` + "\n"
	if out := s.ok("get", ns, "-map", "-show"); out != open {
		t.Errorf("get -map -show prints %s, want %s", out, open)
	}
	layers := `{"AGE_RECIPIENTS":"` + readers + `","DB_PASSWORD":"two\nlines \"7\"","DEBUG":"false","ID":"12345678901234567890","LIMITS":"{\"max\":[1,2]}","TITLE":"c"}` + "\n"
	if out := s.ok("get", ns+","+ns+"-office", "-map", "-show"); out != layers {
		t.Errorf("get -map -show of two namespaces prints %s, want %s", out, layers)
	}
	s.saying("written sealed: db/password; -show opens them", "", "get", ns, "-map")
	s.saying("written sealed: DB_PASSWORD; -show opens them", "", "get", ns+","+ns+"-office", "-map")
}

// TestGetClosed: get -show names all secrets that it cannot open, and what to do about it.
func TestGetClosed(t *testing.T) {
	t.Parallel()
	n := common(t).leader()
	ana, bob := newShell(t, adminKey, n), newShell(t, adminKey, n)
	const ns = "get-closed"
	ana.ok("set", ns, "AGE_RECIPIENTS="+ana.recipient("ana.key"), "PORT=80")
	ana.saying("sealed", "A=1\nB=2\n", "set", ns, "-secret")
	bobs := bob.recipient("bob.key")
	for _, args := range [][]string{{"get", ns, "-show"}, {"get", ns + "," + ns, "-show"}, {"get", ns, "-show", "-where"}, {"get", ns, "-show", "-map"}, {"run", ns, "--", "true"}} {
		bob.fails(1, "A, B are secrets that cannot be opened: it is sealed for others; a colleague who can open it types: confman share "+ns+" YOUR-NAME "+bobs, args...)
	}
	bob.fails(1, "nothing was changed in "+ns+": A, B are secrets", "reseal", ns)

	// A key that is made in a container is lost with it.
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(bob.dir, "none.key"), "KUBERNETES_SERVICE_HOST=10.0.0.1")
	bob.fails(1, "none.key; mount a file with one into this container, and name it in CONFMAN_AGE_KEY_FILE", "get", ns, "-show")
}

// TestLinkedDirectories checks that ".." after a linked directory refers to its real parent.
func TestLinkedDirectories(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	s.ok("set", "linked-dirs", "A=1")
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
		s.ok("get", "linked-dirs", "-o", name)
		if got, err := os.ReadFile(filepath.Join(s.dir, want)); string(got) != "A=1\n" {
			t.Errorf("-o %s: %s holds %q, %v", name, want, got, err)
		}
	}
	s.ok("apply", "-n", "current/../settings")
	s.ok("backup", "latest")
	if !fileExists(filepath.Join(s.dir, "releases/1.backup")) {
		t.Error("backup did not follow a dangling link")
	}
}

// TestTerminalEscapes checks that control characters reach pipes and files, but never a terminal.
func TestTerminalEscapes(t *testing.T) {
	t.Parallel()
	const ns, value = "escapes", "a\x1b[31m\u009b0m\amark"
	s := newShell(t, adminKey, common(t).leader())
	s.saying("", "", "set", ns, "A="+value)
	writeFile(t, filepath.Join(s.dir, value), "")
	for _, line := range []string{
		"get escapes", "get escapes A", "get escapes -plain", "get escapes -where", "get escapes -map",
		"get escapes -map -show", "get escapes -json", "get escapes A -json", "get escapes,escapes",
		"get escapes,escapes -map", "log escapes -json",
		"get escapes,escapes " + value, // an error
		"set escapes-note B=@" + value, // a warning
	} {
		_, out := s.terminal(nil, strings.Fields(line)...)
		if strings.ContainsAny(out, "\x1b\u009b\a") || !strings.Contains(out, "mark") {
			t.Errorf("%q prints %q", line, out)
		}
	}

	if out := s.ok("get", ns, "A"); out != value {
		t.Errorf("a pipe gets %q", out)
	}
	s.fails(1, value, "get", "escapes,escapes", value)
	s.terminal(nil, "get", ns, "A", "-o", "out")
	if got := text(t, filepath.Join(s.dir, "out")); got != value {
		t.Errorf("a file gets %q", got)
	}
}
