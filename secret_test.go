package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"encoding/json"

	"filippo.io/age"
	"filippo.io/age/armor"
	"golang.org/x/sys/unix"
)

// TestServerSideEncryption: whichever node gets a value with ?seal, it is stored as a secret that the recipients of the namespace can open. TestSecrets holds that no file has it.
func TestServerSideEncryption(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ana, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	recipients := ana.Recipient().String()
	opened := func(ns, key string) string {
		t.Helper()
		e := c.nodes[0].get(t, ns, key)
		r, err := age.Decrypt(armor.NewReader(strings.NewReader(e.Value)), ana)
		if err != nil || e.Type != "string" {
			t.Fatalf("%s/%s: %v in %+v", ns, key, err, e)
		}
		value, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		return string(value)
	}
	ask := func(n *node, method, path, body string, status int, want string) {
		t.Helper()
		if a := n.request(t, method, "/api/v1/config/"+path, body); a.status != status || !strings.Contains(string(a.body), want) {
			t.Errorf("%s %s: %v, want %d with %q", method, path, a, status, want)
		}
	}

	for i, n := range c.nodes {
		ns := fmt.Sprintf("seal-%d", i)
		ask(n, "PUT", ns+"/PASSWORD?seal", `{"value":"a"}`, http.StatusConflict, "has no recipients")
		ask(n, "PATCH", ns+"?seal", `{"AGE_RECIPIENTS":"`+recipients+`","PORT":5432,"db/password":"b","gone":null}`, http.StatusOK, `"changed":3`)
		ask(n, "PATCH", ns+"?raw&seal=true", "DB_PASSWORD='c d'\nTOKEN=e\n", http.StatusOK, `"changed":2`)
		ask(n, "PUT", ns+"/PASSWORD?seal&comment=new", `{"value":20}`, http.StatusCreated, "BEGIN AGE")
		ask(n, "PUT", ns+"/pin?raw&seal&type=number", "7", http.StatusCreated, `"type":"string"`)
		ask(n, "PATCH", ns+"?raw&seal&key=API_TOKEN&key=DB_PIN", "API_TOKEN=f\nDB_PIN=g\nLOG_LEVEL=info\n", http.StatusOK, `"changed":3`)
		ask(n, "PATCH", ns+"?raw&seal&key=PASWORD", "PASSWORD=h\n", http.StatusBadRequest, "cannot encrypt PASWORD")
		c.converge()
		if e := n.get(t, ns, "LOG_LEVEL"); e.Value != "info" || opened(ns, "API_TOKEN")+opened(ns, "DB_PIN") != "fg" {
			t.Errorf("of three values %s was to seal two; the third is %.100s", n.id, e.Value)
		}
		got := []string{opened(ns, "PORT"), opened(ns, "db/password"), opened(ns, "TOKEN"), opened(ns, "PASSWORD"), opened(ns, "pin")}
		if strings.Join(got, ",") != "5432,c d,e,20,7" {
			t.Errorf("%s has stored %q", n.id, got)
		}

		ask(n, "PATCH", ns+"?seal&from=web", "", http.StatusBadRequest, "mutually exclusive")
		ask(n, "PATCH", ns+"?seal&rename=TOKEN&to=T", "", http.StatusBadRequest, "mutually exclusive")
		ask(n, "PUT", ns+"?seal&undo=1", "", http.StatusBadRequest, "seal")
		ask(n, "PUT", ns+"/AGE_RECIPIENTS?seal", `{"value":"x"}`, http.StatusBadRequest, "omit seal")

		// Going back makes no secret readable.
		ask(n, "PUT", ns+"/late", `{"value":"h"}`, http.StatusCreated, "")
		ask(n, "PUT", ns+"/other", `{"value":"1"}`, http.StatusCreated, "")
		at := c.nodes[i].get(t, ns, "other").Revision
		ask(n, "PATCH", ns+"?seal", `{"late":"i"}`, http.StatusOK, "")
		sealedAt := c.nodes[i].get(t, ns, "late").Revision
		ask(n, "PUT", ns+"/other", `{"value":"2"}`, http.StatusOK, "")
		ask(n, "PUT", fmt.Sprintf("%s?undo=%d", ns, sealedAt), "", http.StatusOK, `"changed":0,"notes":["late: skipped`)
		ask(n, "PUT", fmt.Sprintf("%s?from=%s@%d", ns, ns, at), "", http.StatusOK, `"changed":1,"notes":["late: skipped`)
		c.converge()
		if got := opened(ns, "late"); got != "i" {
			t.Errorf("after going back the secret is %q", got)
		}

		// Without ?seal a secret becomes readable, which is said.
		ask(n, "PUT", ns+"/pin", `{"value":"8"}`, http.StatusOK, `"notes":["pin is no longer encrypted`)
		ask(n, "PATCH", ns, `{"TOKEN":"f","PORT":null}`, http.StatusOK, `"notes":["TOKEN is no longer encrypted`)
	}

	// Who has the name always can open what a new namespace begins with.
	ask(c.nodes[0], "PUT", "confman.names/always", `{"value":"`+recipients+`"}`, http.StatusCreated, "")
	ask(c.nodes[1], "PATCH", "seal-new?seal", `{"PASSWORD":"g"}`, http.StatusOK, `"changed":2`)
	c.converge()
	for i, n := range c.nodes { // also where the first secret came alone
		ask(n, "PUT", fmt.Sprint("seal-alone/KEY", i, "?seal"), `{"value":"h"}`, http.StatusCreated, "BEGIN AGE")
	}
	c.nodes[0].delete(t, "confman.names", "always")
	c.converge()
	if got := opened("seal-new", "PASSWORD"); got != "g" {
		t.Errorf("in a new namespace the secret is %q", got)
	}
	if e := c.nodes[0].get(t, "seal-new", "AGE_RECIPIENTS"); e.Value != recipients {
		t.Errorf("the recipients of a new namespace are %q", e.Value)
	}
	var answer struct{ Notes []string }
	if a := c.nodes[0].request(t, "PATCH", "/api/v1/config/seal-new?seal", `{"PASSWORD":null}`); json.Unmarshal(a.body, &answer) != nil || a.status != http.StatusOK || answer.Notes != nil {
		t.Errorf("a secret is deleted: %v", a)
	}
}

// newAgeKey gives a shell another private key, and returns the public one.
func (s *shell) newAgeKey(name string) (public string) {
	s.tb.Helper()
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, name))
	_, public, _ = s.run("", "-keygen", "age")
	if !strings.HasPrefix(public, "age1") {
		s.tb.Fatalf("-keygen age prints %q", public)
	}
	again := s.mustRun("-keygen", "age")
	if info, err := os.Stat(filepath.Join(s.dir, name)); err != nil || info.Mode().Perm() != 0o600 || again != public {
		s.tb.Errorf("the second time -keygen age prints %q, and its file is %v, %v", again, info, err)
	}
	return strings.TrimSpace(public)
}

// okWithStderr calls the client with some standard input, and wants it to succeed and to say something.
func (s *shell) okWithStderr(what, stdin string, args ...string) {
	s.tb.Helper()
	if code, _, log := s.run(stdin, args...); code != 0 || !strings.Contains(log, what) {
		s.tb.Errorf("confman %q: exit status %d, %s; want it to say %q", args, code, log, what)
	}
}

// failsWithOneLine calls the client with some standard input, and wants one line that says why it fails. The secret is not in it.
func (s *shell) failsWithOneLine(why, stdin string, args ...string) {
	s.tb.Helper()
	code, out, log := s.run(stdin, args...)
	said, _, _ := strings.Cut(benignNotes.ReplaceAllString(log, ""), "Usage: confman ")
	if code == 0 || out != "" || strings.Count(said, "\n") != 1 || !strings.Contains(log, why) || strings.Contains(log, "hunter") {
		s.tb.Errorf("confman %q: exit status %d, %q, %s; want one line with %q", args, code, out, log, why)
	}
}

// TestSecrets stores, changes, copies, undoes and reseals secrets on three nodes. Their readers open them, and no file has them.
func TestSecrets(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.start()
	s := newShell(t, adminKey, c.nodes...)
	bob := newShell(t, adminKey, c.nodes...)
	ana, bobs := s.newAgeKey("ana.key"), bob.newAgeKey("bob.key")

	s.failsWithOneLine(`confman set web AGE_RECIPIENTS="$(confman -keygen age)"`, "hunter2\n", "set", "web", "-secret", "DB_PASSWORD")
	s.okWithStderr("look like passwords: API_KEY", "", "set", "web", "AGE_RECIPIENTS="+ana, "API_KEY=plain")
	s.okWithStderr("sealed for 1 reader, last changed by ops@test", "hunter2\r\n", "set", "web", "-secret", "DB_PASSWORD")
	s.okWithStderr("API_KEY was not sealed before", "A=1\nAPI_KEY=hunter3\nPEM=\"hunter4\\nend\"\n", "set", "web", "-secret=API_KEY,PEM")
	if out := s.mustRun("get", "web", "-show"); out != "A=1\nAGE_RECIPIENTS="+ana+"\nAPI_KEY=hunter3\nDB_PASSWORD=hunter2\nPEM='hunter4\nend'\n" {
		t.Errorf("get -show prints %q", out)
	}

	_, written, note := s.run("", "get", "web")
	if !strings.Contains(note, "ciphertext: API_KEY, DB_PASSWORD, PEM") {
		t.Errorf("get web says %q", note)
	}
	if code, out, log := s.run(written, "set", "web"); code != 0 || out != "nothing to change\n" {
		t.Errorf("secrets that are sealed already: %d, %q, %s", code, out, log)
	}
	s.okWithStderr("sealed for 1 reader", "AGE_RECIPIENTS="+ana+"\nB=hunter\nC=hunter\n", "set", "file", "-secret")
	if out := s.mustRun("get", "file", "-show"); out != "AGE_RECIPIENTS="+ana+"\nB=hunter\nC=hunter\n" {
		t.Errorf("-secret <FILE has set %q", out)
	}

	// Whoever sets a secret keeps it one. The same value changes nothing.
	if code, out, log := s.run("", "set", "web", "DB_PASSWORD=hunter2"); code != 0 || out != "nothing to change\n" || !strings.Contains(log, "shell history") {
		t.Errorf("the same secret again: %d, %q, %s", code, out, log)
	}
	s.okWithStderr("sealed for", `{"DB_PASSWORD":"hunter5","N":5}`, "set", "web")
	s.okWithStderr("sealed for", `[{"key":"web/DB_PASSWORD","value":"aHVudGVyNg=="}]`, "set", "web")
	writeFile(t, filepath.Join(s.dir, "editor"), "#!/bin/sh\ngrep hunter \"$1\" && exit 1\nsed -i -e '/^DB_PASSWORD/s/(sealed)/hunter7/' -e s/^A=1/A=2/ \"$1\"\n")
	s.env = append(s.env, "VISUAL=sh "+filepath.Join(s.dir, "editor"))
	s.okWithStderr("sealed for", "", "edit", "web")
	if out := s.mustRun("get", "web", "DB_PASSWORD"); out != "hunter7" {
		t.Errorf("after edit the secret is %q", out)
	}
	if out := s.mustRun("get", "web", "A"); out != "2" {
		t.Errorf("after edit A is %q", out)
	}

	// Commas may be typed between the recipients, and a list is refused if nothing can be sealed for it.
	s.mustRun("set", "commas", "AGE_RECIPIENTS="+ana+", "+bobs)
	if e := c.nodes[0].get(t, "commas", "AGE_RECIPIENTS"); e.Value != ana+" "+bobs {
		t.Errorf("recipients with commas are stored as %q", e.Value)
	}
	s.failsWithOneLine("age plugin yubikey", "", "set", "commas", "AGE_RECIPIENTS=age1yubikey1qwt50d05nh5vutpdzmlg5wn80xq5negm4uj9ghv0snvdd3yysf5yw3rhl3t")

	// A copy is for the readers there. A new reader gets the old secrets by reseal.
	s.mustRun("set", "live", "AGE_RECIPIENTS="+bobs)
	s.okWithStderr("sealed for 1 reader", "", "copy", "web", "live", "DB_PASSWORD", "-y")
	if out := bob.mustRun("get", "live", "DB_PASSWORD"); out != "hunter7" {
		t.Errorf("the copy is %q", out)
	}
	bob.mustRun("set", "own", "AGE_RECIPIENTS="+bobs)
	bob.okWithStderr("", "", "copy", "live", "own", "DB_PASSWORD", "-y")
	if out := bob.mustRun("copy", "live", "own", "DB_PASSWORD", "-y"); out != "nothing to change\n" {
		t.Errorf("a second copy prints %q", out)
	}
	s.failsWithOneLine("encrypted for other recipients", "", "get", "live", "-show")
	bob.okWithStderr("cannot re-encrypt PEM for own", "", "copy", "web", "own", "PEM", "-y")
	bob.mustRun("rm", "own", "-y")
	s.failsWithOneLine("a colleague who can open it types: confman share live YOUR-NAME "+ana, "", "get", "live", "DB_PASSWORD")
	s.okWithStderr("look like passwords: DB_PASSWORD", "", "set", "plain", "DB_PASSWORD=visible")
	c.nodes[0].request(t, "PUT", "/api/v1/config/plain/limits", `{"value":"a: 1","type":"yaml"}`)
	s.okWithStderr("sealed for 1 reader", "", "copy", "plain", "live", "-y")
	if out := bob.mustRun("get", "live", "DB_PASSWORD"); out != "visible" || !isEncrypted(c.nodes[0].get(t, "live", "DB_PASSWORD").Value) {
		t.Errorf("a plain value over a secret is %q", out)
	}
	if e := c.nodes[0].get(t, "live", "limits"); e.Type != "yaml" || e.Value != "a: 1" {
		t.Errorf("beside a secret copy has made %+v", e)
	}
	s.failsWithOneLine("nothing was changed in live: ", "", "reseal", "live")
	bob.failsWithOneLine("encrypted for other recipients", "", "run", "web", "--", "echo", "started")
	s.okWithStderr("until you call confman reseal web", "", "set", "web", "AGE_RECIPIENTS="+ana+" "+bobs)
	at := fmt.Sprint("web@", c.nodes[0].get(t, "web", "AGE_RECIPIENTS").Revision)
	s.okWithStderr("sealed for 2 readers", "", "reseal", "web")
	s.okWithStderr("unchanged: API_KEY, DB_PASSWORD, PEM", "", "diff", at, "web")
	if out := bob.mustRun("run", "web", "--", "sh", "-c", `printf "$API_KEY, readers: $AGE_RECIPIENTS"`); out != "hunter3, readers: " {
		t.Errorf("a program gets %q", out)
	}

	// Going back leaves the readers alone unless they are named.
	s.okWithStderr("AGE_RECIPIENTS was skipped", "", "undo", "web@2", "-y")
	if out := s.mustRun("get", "web", "AGE_RECIPIENTS"); out != ana+" "+bobs {
		t.Errorf("after undo the readers are %q", out)
	}
	s.mustRun("undo", "web@2", "AGE_RECIPIENTS", "-y")
	if out := s.mustRun("get", "web", "AGE_RECIPIENTS"); out != ana {
		t.Errorf("after undo of them the readers are %q", out)
	}

	for _, args := range [][]string{{"log", "web"}, {"log", "web", "-json"}, {"diff", "web@3", "web"}, {"get", "web"}, {"get", "web", "-map"}, {"get", "web", "-json"}} {
		_, out, log := s.run("", args...)
		if strings.Contains(out+log, "hunter") || out == "" {
			t.Errorf("confman %q prints %s%s", args, out, log)
		}
		isForPeople := len(args) < 3 && args[0] == "log" || args[0] == "diff"
		if strings.Contains(out, "(sealed)") != isForPeople || strings.Contains(out, "BEGIN AGE") == isForPeople {
			t.Errorf("confman %q shows secrets as %s", args, out)
		}
	}
	for _, n := range c.nodes {
		if a := n.request(t, "PATCH", "/api/v1/config/web?seal", `{"SENT_TO_`+n.id+`":"hunter"}`); a.status != 200 {
			t.Errorf("%s does not seal: %v", n.id, a)
		}
	}
	s.mustRun("backup", "all.backup")
	for _, dir := range []string{c.dir, s.dir, bob.dir} {
		checkNoPlaintext(t, dir, "editor")
	}
}

// checkNoPlaintext fails if a file below dir holds a secret, unless it has the name of a test's own file.
func checkNoPlaintext(t *testing.T, dir, own string) {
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

// TestSecretErrors: what cannot be sealed or opened says which setting it is, and what to do. Nothing is stored.
func TestSecretErrors(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	ana := s.newAgeKey("ana.key")
	s.mustRun("set", "faults", "AGE_RECIPIENTS="+ana, "PORT=80")
	s.okWithStderr("sealed", "hunter2", "set", "faults", "-secret", "PASSWORD")
	private, err := os.ReadFile(filepath.Join(s.dir, "ana.key"))
	if err != nil {
		t.Fatal(err)
	}
	_, secretKey, _ := strings.Cut(strings.TrimSpace(string(private)), "\n")

	s.failsWithOneLine("contains a private key", "", "set", "faults", "AGE_RECIPIENTS="+secretKey)
	s.failsWithOneLine("entry 2 of AGE_RECIPIENTS", "", "set", "faults", "AGE_RECIPIENTS="+ana+" age1hunter")
	s.failsWithOneLine("shell history", "", "set", "faults", "-secret", "PASSWORD=hunter2")
	s.failsWithOneLine("no value given for PASSWORD", "\n", "set", "faults", "-secret", "PASSWORD")
	s.failsWithOneLine("no setting TOKEN to seal", "A=hunter2\n", "set", "faults", "-secret=TOKEN")
	s.failsWithOneLine("716801 bytes", strings.Repeat("x", maxSecretSize+1), "set", "faults", "-secret", "BIG")
	s.failsWithOneLine("PORT is no secret there", "", "set", "faults", "PORT=(sealed)")
	for _, name := range []string{"BIG", "BIGGER"} { // together too large for one revision
		s.okWithStderr("sealed", strings.Repeat("x", maxSecretSize), "set", "faults", "-secret", name)
	}
	if code, out, log := s.run("", "reseal", "faults"); code != 0 || strings.Count(out, " changed, revision ") != 2 || !strings.Contains(log, "may have kept") {
		t.Errorf("reseal of large secrets: %d, %q, %s", code, out, log)
	}
	s.mustRun("rm", "faults", "BIG", "BIGGER")

	secret := n.get(t, "faults", "PASSWORD").Value
	for _, damaged := range []string{secret[:len(secret)/2], secret[:len(secret)-60] + secret[len(secret)-40:], strings.Replace(secret, "\n", "\nhunter\n", 1)} {
		s.failsWithOneLine("CUT is a damaged text of age", "", "set", "faults", "CUT="+damaged)
		n.put(t, "faults", "CUT", damaged)
		s.failsWithOneLine("CUT is a secret that cannot be opened: its ciphertext is corrupt", "", "run", "faults", "--", "echo", "started")
	}
	s.mustRun("rm", "faults", "CUT")
	s.mustRun("set", "faults", "CUT=1")
	if e := n.get(t, "faults", "CUT"); e.Value != "1" {
		t.Errorf("after a secret was deleted, its name has %+v", e)
	}
	s.failsWithOneLine("the key is empty", `{"":"hunter"}`, "set", "faults")

	// A password in the place of a line NAME=VALUE does not become a name.
	for _, password := range []string{"Jvla4MJKg79ZVnKLhunterQYCcXgyUZxDx4=\n", "p@ss=hunter\n"} {
		s.failsWithOneLine("bare password", password, "set", "faults", "-secret")
	}
	s.failsWithOneLine("write -secret=A,B", "A=1\nB=2\n", "set", "faults", "-secret", "A,B")
	s.failsWithOneLine("AGE_RECIPIENTS is empty", "", "set", "faults", "AGE_RECIPIENTS=")
	s.failsWithOneLine("in capitals", "", "set", "faults", "age_recipients="+ana)

	// Programs get a secret by its name, so a new key with that name is one too.
	s.okWithStderr("sealed", "hunter2", "set", "faults", "-secret", "db/password")
	for _, key := range []string{"db.password", "DB_PASSWORD"} {
		s.okWithStderr("sealed", `{"`+key+`":"hunter3"}`, "set", "faults")
		if e := n.get(t, "faults", key); !isEncrypted(e.Value) {
			t.Errorf("an object has set %+v", e)
		}
		s.mustRun("rm", "faults", key)
	}

	if _, _, log := s.run("", "set", "faults", "WORD=1", "PASSWORD=hunter2"); !strings.Contains(log, "PASSWORD is a secret, and") || strings.Contains(log, " WORD is") {
		t.Errorf("a secret on the command line: %s", log)
	}

	// Several files of keys count, and the one that fits opens.
	bob := newShell(t, adminKey, n)
	bob.newAgeKey("bob.key")
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(bob.dir, "none.key")+":"+filepath.Join(bob.dir, "bob.key")+":"+filepath.Join(s.dir, "ana.key"))
	if out := bob.mustRun("get", "faults", "PASSWORD"); out != "hunter2" {
		t.Errorf("with two files of keys the secret is %q", out)
	}
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(bob.dir, "none.key"))
	bob.failsWithOneLine("no private key in", "", "run", "faults", "--", "echo", "started")
	writeFile(t, filepath.Join(bob.dir, "none.key"), "hunter2\n")
	bob.failsWithOneLine("is not a private key file", "", "run", "faults", "--", "echo", "started")
	bob.env = append(bob.env, "CONFMAN_AGE_KEY_FILE=data/age.key")
	if code, _, log := bob.run("", "-keygen", "age"); code != 2 || !strings.Contains(log, "with a node's data") {
		t.Errorf("-keygen age below data: %d, %s", code, log)
	}
}

// TestSecretPrompt: what is typed is not shown. Lines that do not belong to it do not reach the shell.
func TestSecretPrompt(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	s.mustRun("set", "typed", "AGE_RECIPIENTS="+s.newAgeKey("ana.key"))
	typed := func(text string) func(string) string {
		return func(printed string) string {
			if !strings.Contains(printed, "PASSWORD: ") {
				return ""
			}
			eventually(t, waitTimeout, func() error {
				state, err := unix.IoctlGetTermios(int(s.ptmx.Fd()), unix.TCGETS)
				if err == nil && state.Lflag&unix.ECHO != 0 {
					return errors.New("the terminal shows what is typed")
				}
				return err
			})
			return text
		}
	}
	if code, out := s.runInTerminal(typed("hunter2\n"), "set", "typed", "-secret", "PASSWORD"); code != 0 || strings.Contains(out, "hunter") {
		t.Errorf("typed: %d, %s", code, out)
	}
	if out := s.mustRun("get", "typed", "PASSWORD"); out != "hunter2" {
		t.Errorf("what was typed is %q", out)
	}
	if code, out := s.runInTerminal(typed("hunter3\nline 2\nline 3"), "set", "typed", "-secret", "PASSWORD"); code == 0 || !strings.Contains(out, "only one line") {
		t.Errorf("several lines: %d, %s", code, out)
	}
	if code, out := s.runInTerminal(nil, "get", "typed"); code != 0 || !strings.Contains(out, "PASSWORD='(sealed)'") {
		t.Errorf("a terminal shows %d, %s", code, out)
	}
}

// TestRunSecrets: a program goes on if a secret is only sealed anew, or cannot be opened.
func TestRunSecrets(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedCluster(t).leader())
	public := s.newAgeKey("age.key")
	s.mustRun("set", "sealed", "AGE_RECIPIENTS="+public)
	s.okWithStderr("sealed", "one", "set", "sealed", "-secret", "LEVEL")
	v := s.startService("sealed", "--", "sh", "-c", noteScript)
	v.waitForNote("one")

	bob := newShell(t, adminKey, sharedCluster(t).leader())
	s.okWithStderr("reseal", "", "set", "sealed", "AGE_RECIPIENTS="+public+" "+bob.newAgeKey("bob.key"))
	s.okWithStderr("2 readers", "", "reseal", "sealed")
	s.okWithStderr("no readers of secrets any more: "+public, "", "set", "sealed", "AGE_RECIPIENTS="+bob.newAgeKey("bob.key"))
	bob.okWithStderr("1 reader", "two", "set", "sealed", "-secret", "LEVEL")
	v.waitForStderr("LEVEL is a secret that cannot be opened: it is encrypted for other recipients")
	s.okWithStderr("no readers", "", "set", "sealed", "AGE_RECIPIENTS="+public)
	s.okWithStderr("1 reader", "three", "set", "sealed", "-secret", "LEVEL")
	v.waitForNote("three")
	if notes := v.readNotes(); len(notes) != 2 {
		t.Errorf("the program was started with %q", notes)
	}

	// A program is not started with a sealed text, also if it had other settings before.
	eventually(t, waitTimeout, func() error { // it lives with its settings, so they are kept for its next start
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*.json"))
		if len(files) < 2 {
			return fmt.Errorf("kept: %q", files)
		}
		return nil
	})
	v.stop(7)
	s.mustRun("set", "sealed", "OTHER=1")
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, "lost.key"))
	v = s.startService("sealed", "--", "sh", "-c", noteScript)
	v.waitForStderr("LEVEL is a secret that cannot be opened")
	if strings.Contains(v.errorOutput(), "starting with") {
		t.Errorf("without the private key: %s", v.errorOutput())
	}
}

// TestDiffLayerSecrets checks that diff compares the secrets of layers by their plaintext.
func TestDiffLayerSecrets(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.env = append(s.env, "XDG_CONFIG_HOME="+s.dir)
	_, recipient, _ := s.run("", "-keygen", "age")
	s.mustRun("set", "layer-common", "A=1")
	for ns, secret := range map[string]string{"layer-a": "one", "layer-b": "one", "layer-c": "two"} {
		s.okWithStderr("", "", "set", ns, recipientsKey+"="+strings.TrimSpace(recipient))
		s.okWithStderr("", secret, "set", ns, "-secret", "TOKEN")
	}
	for ns, want := range map[string]int{"layer-b": 0, "layer-c": 1} {
		code, out, log := s.run("", "diff", "layer-common,layer-a", "layer-common,"+ns)
		if code != want || strings.Contains(out, "TOKEN") != (want == 1) {
			t.Errorf("diff with %s: exit status %d, %q, %q", ns, code, out, log)
		}
	}
}

// resetHome gives a shell an empty home, with no private key in it.
func (s *shell) resetHome() {
	home := s.tb.TempDir()
	s.env = append(s.env, "HOME="+home, "XDG_CONFIG_HOME="+filepath.Join(home, "config"), "CI=", "TEST_IS_HOST=1", "KUBERNETES_SERVICE_HOST=", "CONFMAN_AGE_KEY_FILE=")
}

// replyTo answers a question of a command, once it is asked.
func replyTo(question, answer string) func(string) string {
	return func(printed string) string {
		if strings.Contains(printed, question) {
			return answer
		}
		return ""
	}
}

// declineEncryption answers no to any question, so that no test waits for one that should not be asked.
func declineEncryption(printed string) string {
	if strings.Contains(printed, "Encrypt them?") {
		return "n\n"
	}
	return ""
}

const envFileWithPasswords = "DATABASE_URL=postgres://u:hunter2@db/shop\nSMTP_PASS=hunter3\nPORT=8080\n"

// TestOfferEncryption: whoever imports a file with passwords into a new namespace presses Enter, and no node ever sees them.
func TestOfferEncryption(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.start()
	s := newShell(t, adminKey, c.nodes...)
	s.resetHome()

	code, out := s.runInTerminalWithStdin(strings.NewReader(envFileWithPasswords), replyTo("[Y/n]", "\n"), "set", "shop")
	for _, want := range []string{"these look like passwords: DATABASE_URL, SMTP_PASS. Encrypt them?", "your private key is in ", "confman share shop NAME age1...", "4 changed"} {
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("set <FILE ends with %d and prints %q, want %q", code, out, want)
		}
	}
	if out := s.mustRun("run", "shop", "--", "sh", "-c", `printf "$DATABASE_URL $SMTP_PASS $PORT"`); out != "postgres://u:hunter2@db/shop hunter3 8080" {
		t.Errorf("a program gets %q", out)
	}

	// The second time the same file changes nothing and asks nothing. A new password there is asked about, and "no" stores it as it is.
	if code, out := s.runInTerminalWithStdin(strings.NewReader(envFileWithPasswords), declineEncryption, "set", "shop"); code != 0 || !strings.Contains(out, "nothing to change") {
		t.Errorf("the same file again: %d, %q", code, out)
	}
	if _, out := s.runInTerminal(replyTo("[Y/n]", "\n"), "set", "shop", "NEW_PASS=hunter4"); !strings.Contains(out, "1 changed") {
		t.Errorf("a new password: %q", out)
	}
	s.mustRun("backup", "all.backup")
	for _, dir := range []string{c.dir, s.dir} {
		checkNoPlaintext(t, dir, "none")
	}

	if _, out := s.runInTerminal(replyTo("[Y/n]", "n\n"), "set", "shop", "OTHER_PASS=visible"); !strings.Contains(out, "1 changed") {
		t.Errorf("a refused offer: %q", out)
	}
	if _, out := s.runInTerminal(declineEncryption, "set", "shop", "OTHER_PASS=visible2"); strings.Contains(out, "these look") {
		t.Errorf("what is readable there is asked about again: %q", out)
	}

	// Where programs may run that have no private key, Enter alone is no answer.
	s.mustRun("set", "old", "PORT=1")
	asked := replyTo("only if they have a private key. [y/n]", "\nn\n")
	if code, out := s.runInTerminal(asked, "set", "old", "SMTP_PASS=visible"); code != 0 || strings.Count(out, "[y/n]") != 2 || !strings.Contains(out, "1 changed") {
		t.Errorf("in an old namespace: %d, %q", code, out)
	}

	// Nobody is asked in a script, in CI, or with -y.
	s.okWithStderr("-secret=SMTP_PASS encrypts them", "SMTP_PASS=visible\n", "set", "script")
	if _, out := s.runInTerminal(declineEncryption, "set", "quiet", "SMTP_PASS=visible", "-y"); !strings.Contains(out, "-secret=SMTP_PASS") || strings.Contains(out, "these look") {
		t.Errorf("with -y: %q", out)
	}
	s.env = append(s.env, "CI=true")
	if _, out := s.runInTerminal(declineEncryption, "set", "ci", "SMTP_PASS=visible"); strings.Contains(out, "Encrypt them?") {
		t.Errorf("in CI: %q", out)
	}

	// In a container no question makes a key that is lost with it.
	s.resetHome()
	s.env = append(s.env, "KUBERNETES_SERVICE_HOST=10.0.0.1")
	if code, out := s.runInTerminal(replyTo("[Y/n]", "y\n"), "set", "pod", "SMTP_PASS=hunter5"); code != 1 || !strings.Contains(out, "nothing was changed: nobody can open secrets of pod yet") {
		t.Errorf("in a container: %d, %q", code, out)
	}
	s.mustFail(1, "there is no namespace", "get", "pod")
}

// fakeTokens are tokens of known forms, put together here so that nobody takes them for real ones.
var fakeTokens = strings.NewReplacer(
	"{aws-id}", "AKIA"+strings.Repeat("Q7", 8),
	"{aws-secret}", strings.Repeat("wJ4/rX+9kM", 4),
	"{github-token}", "ghp_"+strings.Repeat("a1B2c3", 6),
	"{gitlab-token}", "glpat-"+strings.Repeat("a1B2c", 4),
	"{google-key}", "AIza"+strings.Repeat("Sy_x7", 7),
	"{huggingface-token}", "hf_"+strings.Repeat("aBcDe", 7),
	"{jwt}", "eyJ"+strings.Repeat("hbGci", 4)+".eyJ"+strings.Repeat("pc3Mi", 8)+"."+strings.Repeat("x9_-Q", 8),
	"{key}", generateAPIKey(),
	"{npm-token}", "npm_"+strings.Repeat("a1B2c3", 6),
	"{private-key}", "-----BEGIN RSA PRIVATE"+" KEY-----\nMIIE\n-----END RSA PRIVATE"+" KEY-----\n",
	"{slack-token}", "xoxb-"+strings.Repeat("1234567890-", 2)+strings.Repeat("aB", 12),
	"{slack-webhook}", "https://hooks.slack.com"+"/services/T0000/B0000/"+strings.Repeat("xY", 12),
	"{stripe-key}", "sk_live"+"_"+strings.Repeat("4eC39H", 4),
	"{stripe-webhook}", "whsec"+"_"+strings.Repeat("4eC39H", 5),
)

// A passwordCase is a setting that holds a password, or none.
type passwordCase struct {
	Name, Value string
	IsPassword  bool
}

// documentedPasswords returns the cases of testdata/passwords.txt.
func documentedPasswords(t *testing.T) (cases []passwordCase) {
	t.Helper()
	for _, line := range regexp.MustCompile(`(?m)^(yes|no) \S+ ([^=\n]+)=(.+)$`).FindAllStringSubmatch(text(t, "testdata/passwords.txt"), -1) {
		cases = append(cases, passwordCase{line[2], fakeTokens.Replace(line[3]), line[1] == "yes"})
	}
	if len(cases) != 200 {
		t.Errorf("testdata/passwords.txt has %d settings, want 200", len(cases))
	}
	return cases
}

// TestPasswordDetectionAccuracy counts for how many settings of well-known projects the rules are wrong.
func TestPasswordDetectionAccuracy(t *testing.T) {
	t.Parallel()
	var asked, missed []string
	for _, c := range documentedPasswords(t) {
		switch looks := looksLikePassword(c.Name, c.Value); {
		case looks && !c.IsPassword:
			asked = append(asked, c.Name)
		case !looks && c.IsPassword:
			missed = append(missed, c.Name)
		}
	}
	t.Logf("%d are taken for passwords and are none: %q", len(asked), asked)
	t.Logf("%d passwords are missed: %q", len(missed), missed)
	if len(asked) > 1 || len(missed) > 5 {
		t.Error("the rules were wrong less often before")
	}
}

// passwordEdgeCases are the edges of the rules.
func passwordEdgeCases() (cases []passwordCase) {
	add := func(isPassword bool, settings ...string) {
		for _, s := range settings {
			name, value, _ := strings.Cut(fakeTokens.Replace(s), "=")
			cases = append(cases, passwordCase{name, value, isPassword})
		}
	}
	// by the name
	add(true, "DB_PASSWORD=tulpe", "db/password=tulpe", "smtp.pass=tulpe", "smtpPass=tulpe", "my-api-key=tulpe", "apiKey=tulpe",
		"clientsecret=tulpe", "PWD=tulpe", "LDAP_BIND_PW=tulpe", "JWT_PRIVATE_KEY=tulpe", "GOOGLE_CREDENTIALS={\"a\":1}", "API_TOKEN_2=tulpe",
		"PASSWORD_OLD=tulpe", "DB_PASSWORD_PROD=tulpe", "AWS_SECRET_ACCESS_KEY={aws-secret}", "PASS=$ecret", "PASS=5e8d1c7f", "PASS=/9j4+AAQ/Sk",
		"PASS= tulpe ")
	add(false, "PASSWORD_MIN_LENGTH=twelve", "TOKEN_TTL=long", "SECRET_NAME=shop-tls", "PASSWORD_RESET_URL=reset.html", "TOKEN_ISSUER=shop",
		"AWS_ACCESS_KEY_ID={aws-id}", "COMPASS=north", "BYPASS=cache", "TOKENIZER=bpe", "MONKEY=tulpe", "PUBLIC_KEY=tulpe",
		"NEXT_PUBLIC_MAPS_API_KEY=tulpe", "GREETING=tulpe", "=tulpe")
	// whatever the name says
	add(false, "PASSWORD=", "PASSWORD= ", "PASSWORD=12", "PASSWORD=-1.5", "PASSWORD=True", "PASSWORD=off", "TOKEN=1h30m", "TOKEN=30 days",
		"TOKEN=PT15M", "SECRET=/run/secrets/db", "SECRET=./db.txt", `SECRET=C:\keys\db`, "CREDENTIALS=service-account.json", "PASSWORD=${DB_PASSWORD}",
		"PASSWORD=$DB_PASSWORD", "PASSWORD={{ db.password }}", "PASSWORD=<your password>", "SECRET=https://vault:8200/v1/db",
		"SECRET=arn:aws:secretsmanager:eu:1:secret:db", "TOKEN=ssh-ed25519 AAAAC3", "TOKEN=age1qqq",
		"JWT_SECRET=-----BEGIN PUBLIC KEY-----\nMIIB\n-----END PUBLIC KEY-----\n", "JWT_SECRET=-----BEGIN CERTIFICATE-----\nMIIB",
		"PASSWORD=-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n-----END AGE ENCRYPTED FILE-----\n")
	// by the value
	add(true, "A=postgres://shop:tulpe@db/shop", "A=redis://:tulpe@db:6379", "A=shop:tulpe@tcp(db:3306)/shop", "A=Server=db;Password=tulpe;",
		"A=host=db password='tulpe'", "A=https://hook.example.com/?token=0123456789abcdef", "A={\"key\":\"{google-key}\"}", "A={github-token}",
		"A={gitlab-token}", "A={google-key}", "A={jwt}", "A={key}", "A={npm-token}", "A={private-key}", "A={slack-token}", "A={slack-webhook}",
		"A={stripe-key}", "A=smtp://ana@example.com:tulpe@mail")
	add(false, "PASSWORD=(sealed)", "A=postgres://db/shop", "A=postgres://shop@db/shop", "A=postgres://shop:@db/shop", "A=postgres://shop:${DB_PASSWORD}@db/shop",
		"A=http://db:80/a@b", "A=Server=db;Password=;Database=shop", "A=password=\nuser=shop", "A=host=db password=$PGPASSWORD", "A={aws-id}",
		"A=ana@example.com", "A=cm_short", "A=npm_config_registry_of_the_company", "A=sk-ecdsa-sha2-nistp256@openssh.com AAAA")
	return cases
}

func TestLooksLikePassword(t *testing.T) {
	t.Parallel()
	for _, c := range passwordEdgeCases() {
		if looksLikePassword(c.Name, c.Value) != c.IsPassword {
			t.Errorf("%s=%q: %v, want %v", c.Name, c.Value, !c.IsPassword, c.IsPassword)
		}
	}
}

// randomPasswords returns settings that are put together from pieces of the others, with what looksLikePassword says of them.
func randomPasswords(t *testing.T) (cases []passwordCase) {
	r, known := seededRand(t), append(documentedPasswords(t), passwordEdgeCases()...)
	piece := func(s string) string {
		from := r.IntN(len(s) + 1)
		return s[from : from+r.IntN(len(s)-from+1)]
	}
	for range 5000 {
		a, b := known[r.IntN(len(known))], known[r.IntN(len(known))]
		name := a.Name + piece(b.Name)
		value := piece(a.Value) + []string{"", " ", "\n", "=", "ü", "😀"}[r.IntN(6)] + piece(b.Value)
		cases = append(cases, passwordCase{name, value, looksLikePassword(name, value)})
	}
	return cases
}

// TestPasswordDetectionProperties: what is a password by its value is one under any name, and a number never is one.
func TestPasswordDetectionProperties(t *testing.T) {
	t.Parallel()
	for _, c := range randomPasswords(t) {
		if looksLikePassword(c.Name, "8080") || looksLikePassword(c.Name, "") {
			t.Errorf("a number or nothing is a password as %q", c.Name)
		}
		if looksLikePassword("A", c.Value) && !c.IsPassword {
			t.Errorf("%q is a password as A, and none as %q", c.Value, c.Name)
		}
	}
}

// TestShare: Ana joins and leaves with one command each, over several namespaces.
func TestShare(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	bo, ana := newShell(t, adminKey, n), newShell(t, adminKey, n)
	bos, anas := bo.newAgeKey("bo.key"), ana.newAgeKey("ana.key")
	for _, ns := range []string{"shop-production", "shop-staging", "other"} {
		bo.mustRun("set", ns, "AGE_RECIPIENTS="+bos, "PORT=1")
		bo.okWithStderr("sealed for 1 reader", "hunter2", "set", ns, "-secret", "DB_PASSWORD")
	}
	bo.failsWithOneLine("no public key of ana is known", "", "share", "shop-*", "ana", "-y")
	bo.failsWithOneLine("invalid public key for ana", "", "share", "none", "ana", "hunter", "-y")
	if code, _, log := bo.run("", "share", "shop-*", "ana", anas); code != 1 || !strings.Contains(log, "use -y") {
		t.Errorf("in a script without -y: %d, %s", code, log)
	}

	bo.failsWithOneLine("there is no namespace sho", "", "share", "sho", "ana", anas, "-y")
	bo.mustRun("share", "shop-*", "ana", anas, "-y")
	if out := bo.mustRun("share", "shop-*", "ana", "-y"); out != "ana can open them already\n" {
		t.Errorf("the second time share prints %q", out)
	}
	if out := bo.mustRun("log", "shop-staging", "AGE_RECIPIENTS"); !strings.Contains(out, "shared with ana") {
		t.Errorf("the history says %q", out)
	}
	for _, ns := range []string{"shop-production", "shop-staging"} {
		if out := ana.mustRun("get", ns, "DB_PASSWORD"); out != "hunter2" {
			t.Errorf("ana reads %q in %s", out, ns)
		}
		if out := bo.mustRun("get", ns, "DB_PASSWORD"); out != "hunter2" {
			t.Errorf("bo reads %q in %s", out, ns)
		}
	}
	want := "NAMESPACE        WHO CAN OPEN ITS SECRETS\nother            you\nshop-production  you, ana\nshop-staging     you, ana\n"
	if out := bo.mustRun("share"); out != want {
		t.Errorf("share prints %q, want %q", out, want)
	}

	if out := ana.mustRun("share", "other"); !strings.Contains(out, "..."+bos[len(bos)-8:]) {
		t.Errorf("a key without a name is shown as %q", out)
	}

	// Her name is known now. On a terminal the question says whose key it is.
	if code, out := bo.runInTerminal(replyTo("[y/N]", "n\n"), "share", "other", "ana"); code != 1 || !strings.Contains(out, "whose key ends with ..."+anas[len(anas)-8:]+" and was stored by ops@test") {
		t.Errorf("the question is %q", out)
	}
	if code, out := ana.runInTerminal(replyTo("[y/N]", "n\n"), "unshare", "shop-*", "ana"); code != 1 || !strings.Contains(out, "you could not open those of shop-production any more yourself") {
		t.Errorf("whoever shuts himself out is asked %q", out)
	}
	ana.okWithStderr("", "", "set", "shop-staging", "AGE_RECIPIENTS="+bos)
	if code, out := ana.runInTerminal(replyTo("[y/N]", "n\n"), "reseal", "shop-staging"); code != 1 || !strings.Contains(out, "you could not open the secrets of shop-staging any more yourself") {
		t.Errorf("whoever shuts himself out by reseal is asked %q", out)
	}
	bo.okWithStderr("", "", "set", "shop-staging", "AGE_RECIPIENTS="+bos+" "+anas)
	bo.okWithStderr("change them where they are used", "", "unshare", "shop-*", "ana", "-y")
	ana.failsWithOneLine("encrypted for other recipients", "", "get", "shop-staging", "-show")
	if out := bo.mustRun("get", "shop-staging", "DB_PASSWORD"); out != "hunter2" {
		t.Errorf("after ana has left bo reads %q", out)
	}

	// What an undo has brought back is sealed for those of then. Sharing the namespace once more lets her open it.
	bo.okWithStderr("", "hunter4", "set", "other", "-secret", "DB_PASSWORD")
	changed := n.lastEvent(t, "other").Revision
	bo.mustRun("share", "other", "ana", "-y")
	bo.okWithStderr("recipients of other@", "", "undo", fmt.Sprint("other@", changed-1), "DB_PASSWORD", "-y")
	ana.failsWithOneLine("confman share other YOUR-NAME "+anas, "", "get", "shop-staging,other", "DB_PASSWORD")
	bo.mustRun("share", "other", "ana", anas, "-y")
	if out := ana.mustRun("get", "other", "DB_PASSWORD"); out != "hunter2" {
		t.Errorf("after an undo ana reads %q", out)
	}
	shared := n.lastEvent(t, "other").Revision
	bo.okWithStderr("change them where they are used", "", "unshare", "other", "ana", "-y")
	bo.okWithStderr("recipients of other@", "", "undo", fmt.Sprint("other@", shared), "DB_PASSWORD", "-y")
	if out := ana.mustRun("get", "other", "DB_PASSWORD"); out != "hunter2" {
		t.Errorf("an undo brings back %q for ana", out)
	}
	bo.okWithStderr("change them where they are used", "", "unshare", "oth*", "ana", "-y")
	ana.failsWithOneLine("encrypted for other recipients", "", "get", "other", "DB_PASSWORD")
	bo.failsWithOneLine("ana is none of those who can open secrets there", "", "unshare", "other", "ana", "-y")

	// Whoever can open secrets can open their copy in a new namespace.
	bo.mustRun("share", "other", "ana", "-y")
	bo.okWithStderr("sealed for 2 readers", "", "copy", "other", "copied", "-y")
	bo.okWithStderr("sealed for 2 readers", "", "copy", "other", "copied-key", "DB_PASSWORD", "-y")
	for _, ns := range []string{"copied", "copied-key"} {
		if out := bo.mustRun("share", ns); !strings.HasSuffix(out, "  you, ana\n") {
			t.Errorf("the copy %s can be opened by %q", ns, out)
		}
	}
	for _, ns := range []string{"copied", "other"} {
		bo.okWithStderr("change them where they are used", "", "unshare", ns, "..."+anas[len(anas)-8:], "-y")
	}

	// A node copies no list. Then a copy belongs to whoever seals it anew.
	n.request(t, "PATCH", "/api/v1/config/copied-plainly?from=other", "")
	bo.okWithStderr("sealed for 1 reader", "", "reseal", "copied-plainly")
	if out := bo.mustRun("share", "copied-plainly"); !strings.HasSuffix(out, "  you\n") {
		t.Errorf("the copy can be opened by %q", out)
	}
	bo.okWithStderr("reverts at", "", "set", "copied", "DB_PASSWORD=temporary", "-revert", "1h")

	// Commas may stand in a list of names, too.
	bo.mustRun("set", "confman.names", "both="+anas+", "+bos)
	bo.okWithStderr("its secrets stay if they are sealed anew now", "", "share", "copied", "both", "-y")
	if list := n.get(t, "copied", "AGE_RECIPIENTS").Value; list != bos+" "+anas {
		t.Errorf("the recipients are %q", list)
	}

	// Who has the name always can open what somebody else stores in a new namespace.
	bo.mustRun("set", "confman.names", "always="+anas)
	bo.okWithStderr("sealed for 2 readers", "hunter2", "set", "new", "-secret", "DB_PASSWORD")
	bo.okWithStderr("", "", "set", "plainly", "A=1")
	bo.mustRun("share", "plainly", "cleo", newShell(t, adminKey, n).newAgeKey("cleo.key"), "-y")
	if list := n.get(t, "plainly", "AGE_RECIPIENTS").Value; !strings.Contains(list, anas) {
		t.Errorf("the first share leaves out who has the name always: %q", list)
	}
	for _, s := range []*shell{bo, ana} {
		if out := s.mustRun("get", "new", "DB_PASSWORD"); out != "hunter2" {
			t.Errorf("in a new namespace the secret is %q", out)
		}
	}

	// If one secret cannot be opened, no namespace changes.
	ana.mustRun("set", "shop-ana", "AGE_RECIPIENTS="+anas)
	ana.okWithStderr("sealed for 1 reader", "hunter3", "set", "shop-ana", "-secret", "DB_PASSWORD")
	before := bo.mustRun("share")
	if code, _, log := bo.run("", "share", "shop-*", "cleo", newShell(t, adminKey, n).newAgeKey("cleo.key"), "-y"); code != 1 || !strings.Contains(log, "nothing was changed in shop-ana: DB_PASSWORD is a secret that cannot be opened") {
		t.Errorf("a secret that bo cannot open: %d, %s", code, log)
	}
	if after := bo.mustRun("share"); after != before {
		t.Errorf("after a refusal share prints %q, before %q", after, before)
	}
	bo.failsWithOneLine("nobody else can open the secrets of other", "", "unshare", "other", bos, "-y")
}
