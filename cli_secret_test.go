package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// recipient gives a shell another private key, and returns the public one.
func (s *shell) recipient(name string) (public string) {
	s.tb.Helper()
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, name))
	_, public, _ = s.call("", "-keygen", "age")
	if !strings.HasPrefix(public, "age1") {
		s.tb.Fatalf("-keygen age prints %q", public)
	}
	again := s.ok("-keygen", "age")
	if info, err := os.Stat(filepath.Join(s.dir, name)); err != nil || info.Mode().Perm() != 0o600 || again != public {
		s.tb.Errorf("the second time -keygen age prints %q, and its file is %v, %v", again, info, err)
	}
	return strings.TrimSpace(public)
}

// saying calls the client with some standard input, and wants it to succeed and to say something.
func (s *shell) saying(what, stdin string, args ...string) {
	s.tb.Helper()
	if code, _, log := s.call(stdin, args...); code != 0 || !strings.Contains(log, what) {
		s.tb.Errorf("confman %q: exit status %d, %s; want it to say %q", args, code, log, what)
	}
}

// refused calls the client with some standard input, and wants one line that says why it fails. The secret is not in it.
func (s *shell) refused(why, stdin string, args ...string) {
	s.tb.Helper()
	code, out, log := s.call(stdin, args...)
	said := saidBeside.ReplaceAllString(log, "")
	if code == 0 || out != "" || strings.Count(said, "\n") != 1 || !strings.Contains(log, why) || strings.Contains(log, "hunter") {
		s.tb.Errorf("confman %q: exit status %d, %q, %s; want one line with %q", args, code, out, log, why)
	}
}

// TestSecrets stores, changes, copies, undoes and reseals secrets on three nodes. Their readers open them, and no file has them.
func TestSecrets(t *testing.T) {
	notShort(t)
	t.Parallel()
	c := newCluster(t, 3)
	c.start()
	s := newShell(t, adminKey, c.nodes...)
	bob := newShell(t, adminKey, c.nodes...)
	ana, bobs := s.recipient("ana.key"), bob.recipient("bob.key")

	s.refused(`confman set web AGE_RECIPIENTS="$(confman -keygen age)"`, "hunter2\n", "set", "web", "-secret", "DB_PASSWORD")
	s.saying("look like passwords: API_KEY", "", "set", "web", "AGE_RECIPIENTS="+ana, "API_KEY=plain")
	s.saying("sealed for 1 reader, last changed by ops@test", "hunter2\r\n", "set", "web", "-secret", "DB_PASSWORD")
	s.saying("API_KEY was not sealed before", "A=1\nAPI_KEY=hunter3\nPEM=\"hunter4\\nend\"\n", "set", "web", "-secret=API_KEY,PEM")
	if out := s.ok("get", "web", "-show"); out != "A=1\nAGE_RECIPIENTS="+ana+"\nAPI_KEY=hunter3\nDB_PASSWORD=hunter2\nPEM='hunter4\nend'\n" {
		t.Errorf("get -show prints %q", out)
	}

	_, written, note := s.call("", "get", "web")
	if !strings.Contains(note, "written sealed: API_KEY, DB_PASSWORD, PEM") {
		t.Errorf("get web says %q", note)
	}
	if code, out, log := s.call(written, "set", "web"); code != 0 || out != "nothing to change\n" {
		t.Errorf("secrets that are sealed already: %d, %q, %s", code, out, log)
	}
	s.saying("sealed for 1 reader", "AGE_RECIPIENTS="+ana+"\nB=hunter\nC=hunter\n", "set", "file", "-secret")
	if out := s.ok("get", "file", "-show"); out != "AGE_RECIPIENTS="+ana+"\nB=hunter\nC=hunter\n" {
		t.Errorf("-secret <FILE has set %q", out)
	}

	// Whoever sets a secret keeps it one. The same value changes nothing.
	if code, out, log := s.call("", "set", "web", "DB_PASSWORD=hunter2"); code != 0 || out != "nothing to change\n" || !strings.Contains(log, "history of your shell") {
		t.Errorf("the same secret again: %d, %q, %s", code, out, log)
	}
	s.saying("sealed for", `{"DB_PASSWORD":"hunter5","N":5}`, "set", "web")
	s.saying("sealed for", `[{"key":"web/DB_PASSWORD","value":"aHVudGVyNg=="}]`, "set", "web")
	writeFile(t, filepath.Join(s.dir, "editor"), "#!/bin/sh\ngrep hunter \"$1\" && exit 1\nsed -i -e '/^DB_PASSWORD/s/(sealed)/hunter7/' -e s/^A=1/A=2/ \"$1\"\n")
	s.env = append(s.env, "VISUAL=sh "+filepath.Join(s.dir, "editor"))
	s.saying("sealed for", "", "edit", "web")
	if out := s.ok("get", "web", "DB_PASSWORD"); out != "hunter7" {
		t.Errorf("after edit the secret is %q", out)
	}
	if out := s.ok("get", "web", "A"); out != "2" {
		t.Errorf("after edit A is %q", out)
	}

	// Commas may be typed between the recipients, and a list is refused if nothing can be sealed for it.
	s.ok("set", "commas", "AGE_RECIPIENTS="+ana+", "+bobs)
	if e := c.nodes[0].get(t, "commas", "AGE_RECIPIENTS"); e.Value != ana+" "+bobs {
		t.Errorf("recipients with commas are stored as %q", e.Value)
	}
	s.refused("is a key of the age plugin yubikey", "", "set", "commas", "AGE_RECIPIENTS=age1yubikey1qwt50d05nh5vutpdzmlg5wn80xq5negm4uj9ghv0snvdd3yysf5yw3rhl3t")

	// A copy is for the readers there. A new reader gets the old secrets by reseal.
	s.ok("set", "live", "AGE_RECIPIENTS="+bobs)
	s.saying("sealed for 1 reader", "", "copy", "web", "live", "DB_PASSWORD", "-y")
	if out := bob.ok("get", "live", "DB_PASSWORD"); out != "hunter7" {
		t.Errorf("the copy is %q", out)
	}
	bob.ok("set", "own", "AGE_RECIPIENTS="+bobs)
	bob.saying("", "", "copy", "live", "own", "DB_PASSWORD", "-y")
	if out := bob.ok("copy", "live", "own", "DB_PASSWORD", "-y"); out != "nothing to change\n" {
		t.Errorf("a second copy prints %q", out)
	}
	s.refused("sealed for others", "", "get", "live", "-show")
	bob.saying("is not sealed for the readers of own", "", "copy", "web", "own", "PEM", "-y")
	bob.ok("rm", "own", "-y")
	s.refused("a colleague who can open it types: confman share live YOUR-NAME "+ana, "", "get", "live", "DB_PASSWORD")
	s.saying("look like passwords: DB_PASSWORD", "", "set", "plain", "DB_PASSWORD=visible")
	c.nodes[0].ask(t, "PUT", "/api/v1/config/plain/limits", `{"value":"a: 1","type":"yaml"}`)
	s.saying("sealed for 1 reader", "", "copy", "plain", "live", "-y")
	if out := bob.ok("get", "live", "DB_PASSWORD"); out != "visible" || !isSealed(c.nodes[0].get(t, "live", "DB_PASSWORD").Value) {
		t.Errorf("a plain value over a secret is %q", out)
	}
	if e := c.nodes[0].get(t, "live", "limits"); e.Type != "yaml" || e.Value != "a: 1" {
		t.Errorf("beside a secret copy has made %+v", e)
	}
	s.refused("nothing was changed in live: ", "", "reseal", "live")
	bob.refused("sealed for others", "", "run", "web", "--", "echo", "started")
	s.saying("until you call confman reseal web", "", "set", "web", "AGE_RECIPIENTS="+ana+" "+bobs)
	at := fmt.Sprint("web@", c.nodes[0].get(t, "web", "AGE_RECIPIENTS").Revision)
	s.saying("sealed for 2 readers", "", "reseal", "web")
	s.saying("the same secrets, sealed another time: API_KEY, DB_PASSWORD, PEM", "", "diff", at, "web")
	if out := bob.ok("run", "web", "--", "sh", "-c", `printf "$API_KEY, readers: $AGE_RECIPIENTS"`); out != "hunter3, readers: " {
		t.Errorf("a program gets %q", out)
	}

	// Going back leaves the readers alone unless they are named.
	s.saying("AGE_RECIPIENTS stays as it is", "", "undo", "web@2", "-y")
	if out := s.ok("get", "web", "AGE_RECIPIENTS"); out != ana+" "+bobs {
		t.Errorf("after undo the readers are %q", out)
	}
	s.ok("undo", "web@2", "AGE_RECIPIENTS", "-y")
	if out := s.ok("get", "web", "AGE_RECIPIENTS"); out != ana {
		t.Errorf("after undo of them the readers are %q", out)
	}

	for _, args := range [][]string{{"log", "web"}, {"log", "web", "-json"}, {"diff", "web@3", "web"}, {"get", "web"}, {"get", "web", "-map"}, {"get", "web", "-json"}} {
		_, out, log := s.call("", args...)
		if strings.Contains(out+log, "hunter") || out == "" {
			t.Errorf("confman %q prints %s%s", args, out, log)
		}
		isForPeople := len(args) < 3 && args[0] == "log" || args[0] == "diff"
		if strings.Contains(out, "(sealed)") != isForPeople || strings.Contains(out, "BEGIN AGE") == isForPeople {
			t.Errorf("confman %q shows secrets as %s", args, out)
		}
	}
	for _, n := range c.nodes {
		if a := n.ask(t, "PATCH", "/api/v1/config/web?seal", `{"SENT_TO_`+n.id+`":"hunter"}`); a.status != 200 {
			t.Errorf("%s does not seal: %v", n.id, a)
		}
	}
	s.ok("backup", "all.backup")
	for _, dir := range []string{c.dir, s.dir, bob.dir} {
		withoutSecret(t, dir, "editor")
	}
}

// withoutSecret fails if a file below dir holds a secret, unless it has the name of a test's own file.
func withoutSecret(t *testing.T, dir, own string) {
	t.Helper()
	files := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || d.Name() == own {
			return err
		}
		b, err := os.ReadFile(path)
		if bytes.Contains(b, []byte("hunter")) {
			t.Errorf("%s holds a secret", path)
		}
		files++
		return err
	})
	if err != nil || files == 0 {
		t.Errorf("%d files in %s: %v", files, dir, err)
	}
}

// TestSecretFaults: what cannot be sealed or opened says which setting it is, and what to do. Nothing is stored.
func TestSecretFaults(t *testing.T) {
	notShort(t)
	t.Parallel()
	n := common(t).leader()
	s := newShell(t, adminKey, n)
	ana := s.recipient("ana.key")
	s.ok("set", "faults", "AGE_RECIPIENTS="+ana, "PORT=80")
	s.saying("sealed", "hunter2", "set", "faults", "-secret", "PASSWORD")
	private, err := os.ReadFile(filepath.Join(s.dir, "ana.key"))
	if err != nil {
		t.Fatal(err)
	}
	_, secretKey, _ := strings.Cut(strings.TrimSpace(string(private)), "\n")

	s.refused("holds a private key", "", "set", "faults", "AGE_RECIPIENTS="+secretKey)
	s.refused("word 2 of AGE_RECIPIENTS is no public key", "", "set", "faults", "AGE_RECIPIENTS="+ana+" age1hunter")
	s.refused("history of your shell", "", "set", "faults", "-secret", "PASSWORD=hunter2")
	s.refused("no value was given for PASSWORD", "\n", "set", "faults", "-secret", "PASSWORD")
	s.refused("no setting TOKEN to seal", "A=hunter2\n", "set", "faults", "-secret=TOKEN")
	s.refused("BIG cannot be sealed: it has 716801 bytes", strings.Repeat("x", maxSecret+1), "set", "faults", "-secret", "BIG")
	s.refused("PORT is no secret there", "", "set", "faults", "PORT=(sealed)")
	for _, name := range []string{"BIG", "BIGGER"} { // together too large for one revision
		s.saying("sealed", strings.Repeat("x", maxSecret), "set", "faults", "-secret", name)
	}
	if code, out, log := s.call("", "reseal", "faults"); code != 0 || strings.Count(out, " changed, revision ") != 2 || !strings.Contains(log, "may have kept") {
		t.Errorf("reseal of large secrets: %d, %q, %s", code, out, log)
	}
	s.ok("rm", "faults", "BIG", "BIGGER")

	secret := n.get(t, "faults", "PASSWORD").Value
	for _, damaged := range []string{secret[:len(secret)/2], secret[:len(secret)-60] + secret[len(secret)-40:], strings.Replace(secret, "\n", "\nhunter\n", 1)} {
		s.refused("CUT is a damaged text of age", "", "set", "faults", "CUT="+damaged)
		n.put(t, "faults", "CUT", damaged)
		s.refused("CUT is a secret that cannot be opened: its age text is damaged; set it again", "", "run", "faults", "--", "echo", "started")
	}
	s.ok("rm", "faults", "CUT")
	s.ok("set", "faults", "CUT=1")
	if e := n.get(t, "faults", "CUT"); e.Value != "1" {
		t.Errorf("after a secret was deleted, its name has %+v", e)
	}
	s.refused("the key is empty", `{"":"hunter"}`, "set", "faults")

	// A password in the place of a line NAME=VALUE does not become a name.
	for _, password := range []string{"Jvla4MJKg79ZVnKLhunterQYCcXgyUZxDx4=\n", "p@ss=hunter\n"} {
		s.refused("looks like a password", password, "set", "faults", "-secret")
	}
	s.refused("write -secret=A,B", "A=1\nB=2\n", "set", "faults", "-secret", "A,B")
	s.refused("AGE_RECIPIENTS is empty", "", "set", "faults", "AGE_RECIPIENTS=")
	s.refused("in capitals", "", "set", "faults", "age_recipients="+ana)

	// Programs get a secret by its name, so a new key with that name is one too.
	s.saying("sealed", "hunter2", "set", "faults", "-secret", "db/password")
	for _, key := range []string{"db.password", "DB_PASSWORD"} {
		s.saying("sealed", `{"`+key+`":"hunter3"}`, "set", "faults")
		if e := n.get(t, "faults", key); !isSealed(e.Value) {
			t.Errorf("an object has set %+v", e)
		}
		s.ok("rm", "faults", key)
	}

	if _, _, log := s.call("", "set", "faults", "WORD=1", "PASSWORD=hunter2"); !strings.Contains(log, "PASSWORD is a secret, and") || strings.Contains(log, " WORD is") {
		t.Errorf("a secret on the command line: %s", log)
	}

	// Several files of keys count, and the one that fits opens.
	bob := newShell(t, adminKey, n)
	bob.recipient("bob.key")
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(bob.dir, "none.key")+":"+filepath.Join(bob.dir, "bob.key")+":"+filepath.Join(s.dir, "ana.key"))
	if out := bob.ok("get", "faults", "PASSWORD"); out != "hunter2" {
		t.Errorf("with two files of keys the secret is %q", out)
	}
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(bob.dir, "none.key"))
	bob.refused("there is no private key in", "", "run", "faults", "--", "echo", "started")
	writeFile(t, filepath.Join(bob.dir, "none.key"), "hunter2\n")
	bob.refused("is no file of private keys", "", "run", "faults", "--", "echo", "started")
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE=data/age.key")
	if code, _, log := bob.call("", "-keygen", "age"); code != 2 || !strings.Contains(log, "does not belong to the data") {
		t.Errorf("-keygen age below data: %d, %s", code, log)
	}
}

// TestSecretTyped: what is typed is not shown. Lines that do not belong to it do not reach the shell.
func TestSecretTyped(t *testing.T) {
	t.Parallel()
	n := common(t).leader()
	s := newShell(t, adminKey, n)
	s.ok("set", "typed", "AGE_RECIPIENTS="+s.recipient("ana.key"))
	typed := func(text string) func(string) string {
		return func(printed string) string {
			if !strings.Contains(printed, "PASSWORD: ") {
				return ""
			}
			until(t, patience, func() error {
				state, err := unix.IoctlGetTermios(int(s.tty.Fd()), unix.TCGETS)
				if err == nil && state.Lflag&unix.ECHO != 0 {
					return errors.New("the terminal shows what is typed")
				}
				return err
			})
			return text
		}
	}
	if code, out := s.terminal(typed("hunter2\n"), "set", "typed", "-secret", "PASSWORD"); code != 0 || strings.Contains(out, "hunter") {
		t.Errorf("typed: %d, %s", code, out)
	}
	if out := s.ok("get", "typed", "PASSWORD"); out != "hunter2" {
		t.Errorf("what was typed is %q", out)
	}
	if code, out := s.terminal(typed("hunter3\nline 2\nline 3"), "set", "typed", "-secret", "PASSWORD"); code == 0 || !strings.Contains(out, "there are several lines") {
		t.Errorf("several lines: %d, %s", code, out)
	}
	if code, out := s.terminal(nil, "get", "typed"); code != 0 || !strings.Contains(out, "PASSWORD='(sealed)'") {
		t.Errorf("a terminal shows %d, %s", code, out)
	}
}

// TestSecretPrograms: the program age reads what Confman seals, and Confman what it seals.
func TestSecretPrograms(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("age"); err != nil {
		t.Skip("the program age is not installed")
	}
	n := common(t).leader()
	s := newShell(t, adminKey, n)
	public := s.recipient("age.key")
	s.ok("set", "aged", "AGE_RECIPIENTS="+public)
	s.saying("sealed", "hunter2\nline 2\n", "set", "aged", "-secret", "PASSWORD")

	opens := exec.Command("age", "-d", "-i", filepath.Join(s.dir, "age.key"))
	opens.Stdin = strings.NewReader(n.get(t, "aged", "PASSWORD").Value)
	if out, err := opens.CombinedOutput(); err != nil || string(out) != "hunter2\nline 2\n" {
		t.Errorf("age -d prints %q, %v", out, err)
	}

	seals := exec.Command("age", "-a", "-r", public)
	seals.Stdin = strings.NewReader("hunter3")
	secret, err := seals.Output()
	if err != nil {
		t.Fatal(err)
	}
	if code, _, log := s.call("", "set", "aged", "TOKEN="+string(secret)); code != 0 {
		t.Fatal(log)
	}
	if out := s.ok("get", "aged", "TOKEN"); out != "hunter3" {
		t.Errorf("what age has sealed is %q", out)
	}
}

// TestRunSecrets: a program goes on if a secret is only sealed anew, or cannot be opened.
func TestRunSecrets(t *testing.T) {
	notShort(t)
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	public := s.recipient("age.key")
	s.ok("set", "sealed", "AGE_RECIPIENTS="+public)
	s.saying("sealed", "one", "set", "sealed", "-secret", "LEVEL")
	v := s.newService("sealed", "--", "sh", "-c", noting)
	v.awaitNote("one")

	bob := newShell(t, adminKey, common(t).leader())
	s.saying("reseal", "", "set", "sealed", "AGE_RECIPIENTS="+public+" "+bob.recipient("bob.key"))
	s.saying("2 readers", "", "reseal", "sealed")
	s.saying("no readers of secrets any more: "+public, "", "set", "sealed", "AGE_RECIPIENTS="+bob.recipient("bob.key"))
	bob.saying("1 reader", "two", "set", "sealed", "-secret", "LEVEL")
	v.awaitWord("LEVEL is a secret that cannot be opened: it is sealed for others")
	s.saying("no readers", "", "set", "sealed", "AGE_RECIPIENTS="+public)
	s.saying("1 reader", "three", "set", "sealed", "-secret", "LEVEL")
	v.awaitNote("three")
	if notes := v.noted(); len(notes) != 2 {
		t.Errorf("the program was started with %q", notes)
	}

	// A program is not started with a sealed text, also if it had other settings before.
	until(t, patience, func() error { // it lives with its settings, so they are kept for its next start
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*.json"))
		if len(files) < 2 {
			return fmt.Errorf("kept: %q", files)
		}
		return nil
	})
	v.end(7)
	s.ok("set", "sealed", "OTHER=1")
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, "lost.key"))
	v = s.newService("sealed", "--", "sh", "-c", noting)
	v.awaitWord("LEVEL is a secret that cannot be opened")
	if strings.Contains(v.said(), "starts with") {
		t.Errorf("without the private key: %s", v.said())
	}
}

// TestDiffLayerSecrets checks that diff compares the secrets of layers by their plaintext.
func TestDiffLayerSecrets(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	s.env = append(s.env, "XDG_CONFIG_HOME="+s.dir)
	_, recipient, _ := s.call("", "-keygen", "age")
	s.ok("set", "layer-common", "A=1")
	for ns, secret := range map[string]string{"layer-a": "one", "layer-b": "one", "layer-c": "two"} {
		s.saying("", "", "set", ns, recipientsKey+"="+strings.TrimSpace(recipient))
		s.saying("", secret, "set", ns, "-secret", "TOKEN")
	}
	for ns, want := range map[string]int{"layer-b": 0, "layer-c": 1} {
		code, out, log := s.call("", "diff", "layer-common,layer-a", "layer-common,"+ns)
		if code != want || strings.Contains(out, "TOKEN") != (want == 1) {
			t.Errorf("diff with %s: exit status %d, %q, %q", ns, code, out, log)
		}
	}
}
