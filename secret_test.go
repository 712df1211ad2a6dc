// Tests of secrets that need a cluster, a terminal or a running application. The others are in
// testdata/script. Test plaintexts contain the word "hunter".

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
	"filippo.io/age/armor"
	"golang.org/x/sys/unix"
)

// newAgeKey switches the shell to a private key file, creating it if necessary, and returns the
// public key.
func (s *shell) newAgeKey(name string) (public string) {
	s.tb.Helper()
	file := filepath.Join(s.dir, name)
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+file)
	_, public, _ = s.run("", "-keygen", "age")
	if !strings.HasPrefix(public, "age1") {
		s.tb.Fatalf("-keygen age: got %q, want a public key", public)
	}
	if again := s.mustRun("-keygen", "age"); again != public {
		s.tb.Errorf("second -keygen age: got %q, want %q", again, public)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		s.tb.Errorf("private key file: got %v, %v; want mode 0600", info, err)
	}
	return strings.TrimSpace(public)
}

// okWithStderr runs a command that must succeed and print a phrase to standard error.
func (s *shell) okWithStderr(phrase, stdin string, args ...string) {
	s.tb.Helper()
	if code, _, stderr := s.run(stdin, args...); code != 0 || !strings.Contains(stderr, phrase) {
		s.tb.Errorf("confman %q: got exit code %d, %q; want 0 and %q", args, code, stderr, phrase)
	}
}

// resetHome gives the shell an empty home directory, outside CI and containers.
func (s *shell) resetHome() {
	home := s.tb.TempDir()
	s.env = append(s.env, "HOME="+home, "XDG_CONFIG_HOME="+filepath.Join(home, "config"),
		"CI=", "TEST_IS_HOST=1", "KUBERNETES_SERVICE_HOST=", "CONFMAN_AGE_KEY_FILE=")
}

// replyTo returns a callback for runInTerminal that types reply once prompt has appeared.
func replyTo(prompt, reply string) func(string) string {
	return func(printed string) string {
		if strings.Contains(printed, prompt) {
			return reply
		}
		return ""
	}
}

// checkTextAbsent returns an error if a file under dir contains text, or if there are no files.
func checkTextAbsent(text, dir string) error {
	files := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		files++
		data, err := os.ReadFile(path)
		if bytes.Contains(data, []byte(text)) {
			return fmt.Errorf("%s contains %q", path, text)
		}
		return err
	})
	if err == nil && files == 0 {
		return fmt.Errorf("%s contains no files", dir)
	}
	return err
}

func checkNoPlaintext(t *testing.T, dirs ...string) {
	t.Helper()
	for _, dir := range dirs {
		if err := checkTextAbsent("hunter", dir); err != nil {
			t.Error(err)
		}
	}
}

// TestServerSideEncryption checks that every node encrypts a value sent with ?seal to the
// namespace's recipients.
func TestServerSideEncryption(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ana, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	recipients := ana.Recipient().String()
	wantSecret := func(ns, key, want string) {
		t.Helper()
		e := c.nodes[0].get(t, ns, key)
		r, err := age.Decrypt(armor.NewReader(strings.NewReader(e.Value)), ana)
		if err != nil || e.Type != "string" {
			t.Fatalf("%s/%s: got %+v, %v; want an encrypted string", ns, key, e, err)
		}
		if got, err := io.ReadAll(r); err != nil || string(got) != want {
			t.Errorf("%s/%s: got plaintext %q, %v; want %q", ns, key, got, err, want)
		}
	}
	send := func(n *node, method, path, body string, status int, want string) {
		t.Helper()
		resp := n.request(t, method, "/api/v1/config/"+path, body)
		if resp.status != status || !strings.Contains(string(resp.body), want) {
			t.Errorf("%s %s: got %v, want %d with %q", method, path, resp, status, want)
		}
	}

	for i, n := range c.nodes {
		ns := fmt.Sprintf("seal-%d", i)
		send(n, "PUT", ns+"/PASSWORD?seal", `{"value":"a"}`, http.StatusConflict, "has no recipients")
		send(n, "PATCH", ns+"?seal", `{"AGE_RECIPIENTS":"`+recipients+`","PORT":5432,"db/password":"b","gone":null}`,
			http.StatusOK, `"changed":3`)
		send(n, "PATCH", ns+"?raw&seal=true", "DB_PASSWORD='c d'\nTOKEN=e\n", http.StatusOK, `"changed":2`)
		send(n, "PUT", ns+"/PASSWORD?seal&comment=new", `{"value":20}`, http.StatusCreated, "BEGIN AGE")
		send(n, "PUT", ns+"/pin?raw&seal&type=number", "7", http.StatusCreated, `"type":"string"`)
		send(n, "PATCH", ns+"?raw&seal&key=API_TOKEN&key=DB_PIN", "API_TOKEN=f\nDB_PIN=g\nLOG_LEVEL=info\n",
			http.StatusOK, `"changed":3`)
		send(n, "PATCH", ns+"?raw&seal&key=PASWORD", "PASSWORD=h\n", http.StatusBadRequest, "cannot encrypt PASWORD")
		c.converge()
		if got := n.get(t, ns, "LOG_LEVEL").Value; got != "info" {
			t.Errorf("%s: got LOG_LEVEL %.100q, want it unencrypted", n.id, got)
		}
		for key, want := range map[string]string{
			"API_TOKEN": "f", "DB_PIN": "g", "PORT": "5432", "db/password": "c d", "TOKEN": "e", "PASSWORD": "20", "pin": "7",
		} {
			wantSecret(ns, key, want)
		}

		send(n, "PATCH", ns+"?seal&from=web", "", http.StatusBadRequest, "mutually exclusive")
		send(n, "PATCH", ns+"?seal&rename=TOKEN&to=T", "", http.StatusBadRequest, "mutually exclusive")
		send(n, "PUT", ns+"?seal&undo=1", "", http.StatusBadRequest, "seal")
		send(n, "PUT", ns+"/AGE_RECIPIENTS?seal", `{"value":"x"}`, http.StatusBadRequest, "omit seal")

		// A rollback never turns a secret back into plaintext.
		send(n, "PUT", ns+"/late", `{"value":"h"}`, http.StatusCreated, "")
		send(n, "PUT", ns+"/other", `{"value":"1"}`, http.StatusCreated, "")
		plainAt := n.get(t, ns, "other").Revision
		send(n, "PATCH", ns+"?seal", `{"late":"i"}`, http.StatusOK, "")
		encryptedAt := n.get(t, ns, "late").Revision
		send(n, "PUT", ns+"/other", `{"value":"2"}`, http.StatusOK, "")
		send(n, "PUT", fmt.Sprintf("%s?undo=%d", ns, encryptedAt), "", http.StatusOK, `"changed":0,"notes":["late: skipped`)
		send(n, "PUT", fmt.Sprintf("%s?from=%s@%d", ns, ns, plainAt), "", http.StatusOK, `"changed":1,"notes":["late: skipped`)
		c.converge()
		wantSecret(ns, "late", "i")

		// A write without ?seal replaces a secret with plaintext, and returns a note.
		send(n, "PUT", ns+"/pin", `{"value":"8"}`, http.StatusOK, `"notes":["pin is no longer encrypted`)
		send(n, "PATCH", ns, `{"TOKEN":"f","PORT":null}`, http.StatusOK, `"notes":["TOKEN is no longer encrypted`)
	}

	// The name "always" is the default recipient in a new namespace, also for single-key writes.
	send(c.nodes[0], "PUT", "confman.names/always", `{"value":"`+recipients+`"}`, http.StatusCreated, "")
	send(c.nodes[1], "PATCH", "seal-new?seal", `{"PASSWORD":"g"}`, http.StatusOK, `"changed":2`)
	c.converge()
	for i, n := range c.nodes {
		send(n, "PUT", fmt.Sprint("seal-alone/KEY", i, "?seal"), `{"value":"h"}`, http.StatusCreated, "BEGIN AGE")
	}
	c.nodes[0].delete(t, "confman.names", "always")
	c.converge()
	wantSecret("seal-new", "PASSWORD", "g")
	if got := c.nodes[0].get(t, "seal-new", "AGE_RECIPIENTS").Value; got != recipients {
		t.Errorf("new namespace: got recipients %q, want %q", got, recipients)
	}

	var result struct {
		Notes []string `json:"notes"`
	}
	resp := c.nodes[0].request(t, "PATCH", "/api/v1/config/seal-new?seal", `{"PASSWORD":null}`)
	if json.Unmarshal(resp.body, &result) != nil || resp.status != http.StatusOK || result.Notes != nil {
		t.Errorf("deleting a secret: got %v, want 200 without notes", resp)
	}
}

// TestClusterStoresNoPlaintext checks that no node writes a plaintext to disk, whether the client,
// the leader or a follower encrypts it.
func TestClusterStoresNoPlaintext(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := newShell(t, adminKey, c.nodes...)
	s.mustRun("set", "web", "AGE_RECIPIENTS="+s.newAgeKey("ana.key"))
	s.okWithStderr("encrypted to", "hunter2", "set", "web", "-secret", "DB_PASSWORD")
	for _, n := range c.nodes {
		if resp := n.request(t, "PATCH", "/api/v1/config/web?seal", `{"SENT_TO_`+n.id+`":"hunter"}`); resp.status != http.StatusOK {
			t.Errorf("%s: got %v, want 200", n.id, resp)
		}
	}
	s.mustRun("backup", "all.backup")
	checkNoPlaintext(t, c.dir, s.dir)
}

// TestSecretPrompt checks that a typed secret is not echoed, and that extra pasted lines are
// rejected instead of reaching the shell.
func TestSecretPrompt(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "typed", "AGE_RECIPIENTS="+s.newAgeKey("ana.key"))
	typeSecret := func(input string) (code int, out string) {
		return s.runInTerminal(func(printed string) string {
			if !strings.Contains(printed, "PASSWORD: ") {
				return ""
			}
			eventually(t, waitTimeout, func() error {
				state, err := unix.IoctlGetTermios(int(s.ptmx.Fd()), unix.TCGETS)
				if err == nil && state.Lflag&unix.ECHO != 0 {
					return errors.New("terminal echo is still on")
				}
				return err
			})
			return input
		}, "set", "typed", "-secret", "PASSWORD")
	}
	if code, out := typeSecret("hunter2\n"); code != 0 || strings.Contains(out, "hunter") {
		t.Errorf("got exit code %d, %q; want 0 and no echo", code, out)
	}
	if got := s.mustRun("get", "typed", "PASSWORD"); got != "hunter2" {
		t.Errorf("got secret %q, want hunter2", got)
	}
	if code, out := typeSecret("hunter3\nline 2\nline 3"); code == 0 || !strings.Contains(out, "only one line") {
		t.Errorf("several lines: got exit code %d, %q; want an error", code, out)
	}
	s.wantInTerminal(0, "PASSWORD='(sealed)'", nil, "get", "typed")
}

// wantInTerminal runs a command on a terminal, checks its exit code and a phrase in its output, and
// returns the output.
func (s *shell) wantInTerminal(wantCode int, phrase string, reply func(string) string, args ...string) string {
	s.tb.Helper()
	code, out := s.runInTerminal(reply, args...)
	if code != wantCode || !strings.Contains(out, phrase) {
		s.tb.Errorf("confman %q: got exit code %d, %q; want %d and %q", args, code, out, wantCode, phrase)
	}
	return out
}

// TestRunSecrets checks that an application keeps running when a secret is only re-encrypted, or
// can no longer be decrypted.
func TestRunSecrets(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedCluster(t).leader())
	public := s.newAgeKey("age.key")
	s.mustRun("set", "sealed", "AGE_RECIPIENTS="+public)
	s.okWithStderr("encrypted to", "one", "set", "sealed", "-secret", "LEVEL")
	app := s.startService("sealed", "--", "sh", "-c", noteScript)
	app.waitForNote("one")

	bob := newShell(t, adminKey, sharedCluster(t).leader())
	bobPublic := bob.newAgeKey("bob.key")
	s.okWithStderr("reseal", "", "set", "sealed", "AGE_RECIPIENTS="+public+" "+bobPublic)
	s.okWithStderr("2 recipients", "", "reseal", "sealed")
	s.okWithStderr("removing recipients "+public, "", "set", "sealed", "AGE_RECIPIENTS="+bobPublic)
	bob.okWithStderr("1 recipient", "two", "set", "sealed", "-secret", "LEVEL")
	app.waitForStderr("cannot decrypt LEVEL: it is encrypted for other recipients")
	s.okWithStderr("removing recipients", "", "set", "sealed", "AGE_RECIPIENTS="+public)
	s.okWithStderr("1 recipient", "three", "set", "sealed", "-secret", "LEVEL")
	app.waitForNote("three")
	if starts := app.readNotes(); len(starts) != 2 {
		t.Errorf("got starts with %q, want two", starts)
	}

	// Without the private key the application is not started, not even from cached settings.
	eventually(t, waitTimeout, func() error {
		files, _ := filepath.Glob(filepath.Join(s.dir, "cache", "confman", "*.json"))
		if len(files) < 2 {
			return fmt.Errorf("got cache files %q, want two", files)
		}
		return nil
	})
	app.stop(7)
	s.mustRun("set", "sealed", "OTHER=1")
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, "lost.key"))
	app = s.startService("sealed", "--", "sh", "-c", noteScript)
	app.waitForStderr("cannot decrypt LEVEL")
	if got := app.errorOutput(); strings.Contains(got, "starting with") {
		t.Errorf("without the private key: got %q, want no start", got)
	}
}

// TestSharePrompts checks that the confirmation prompts identify the public key, and warn users who
// would lose their own access.
func TestSharePrompts(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	bo, ana := newShell(t, adminKey, n), newShell(t, adminKey, n)
	boKey, anaKey := bo.newAgeKey("bo.key"), ana.newAgeKey("ana.key")
	for _, ns := range []string{"shop", "other"} {
		bo.okWithStderr("1 recipient", "AGE_RECIPIENTS="+boKey+"\nDB_PASSWORD=hunter2\n", "set", ns, "-secret")
	}
	bo.mustRun("share", "shop", "ana", anaKey, "-y")

	decline := replyTo("[y/N]", "n\n")
	bo.wantInTerminal(1, "..."+anaKey[len(anaKey)-8:]+", added to confman.names/ana by ops@test", decline, "share", "other", "ana")
	ana.wantInTerminal(1, "you will lose access to the secrets of shop", decline, "unshare", "sh*", "ana")
	ana.okWithStderr("", "", "set", "shop", "AGE_RECIPIENTS="+boKey)
	ana.wantInTerminal(1, "you will lose access to the secrets of shop", decline, "reseal", "shop")
}

// TestOfferEncryption checks the prompt for values that look like passwords. If the user accepts,
// no node ever sees them.
func TestOfferEncryption(t *testing.T) {
	t.Parallel()
	const (
		envFile = "DATABASE_URL=postgres://u:hunter2@db/shop\nSMTP_PASS=hunter3\nPORT=8080\n"
		prompt  = "Encrypt them?"
	)
	c := startCluster(t, 3)
	s := newShell(t, adminKey, c.nodes...)
	s.resetHome()
	accept, decline := replyTo("[Y/n]", "\n"), replyTo(prompt, "n\n")
	wantNoPrompt := func(phrase string, args ...string) {
		t.Helper()
		if out := s.wantInTerminal(0, phrase, decline, args...); strings.Contains(out, prompt) {
			t.Errorf("confman %q: got %q, want no prompt", args, out)
		}
	}

	code, out := s.runInTerminalWithStdin(strings.NewReader(envFile), accept, "set", "shop")
	for _, want := range []string{
		"DATABASE_URL, SMTP_PASS. " + prompt, "your private key is in ", "confman share shop NAME age1...", "4 changed",
	} {
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("first import: got exit code %d, %q; want 0 and %q", code, out, want)
		}
	}
	got := s.mustRun("run", "shop", "--", "sh", "-c", `printf "$DATABASE_URL $SMTP_PASS $PORT"`)
	if want := "postgres://u:hunter2@db/shop hunter3 8080"; got != want {
		t.Errorf("run: got %q, want %q", got, want)
	}

	// Importing the same file again changes nothing. A new password prompts again.
	code, out = s.runInTerminalWithStdin(strings.NewReader(envFile), decline, "set", "shop")
	if code != 0 || !strings.Contains(out, "nothing to change") {
		t.Errorf("second import: got exit code %d, %q; want no change", code, out)
	}
	s.wantInTerminal(0, "1 changed", accept, "set", "shop", "NEW_PASS=hunter4")
	s.mustRun("backup", "all.backup")
	checkNoPlaintext(t, c.dir, s.dir)

	// Declining stores the value unencrypted, and later changes do not prompt.
	s.wantInTerminal(0, "1 changed", replyTo("[Y/n]", "n\n"), "set", "shop", "OTHER_PASS=visible")
	wantNoPrompt("", "set", "shop", "OTHER_PASS=visible2")

	// An existing namespace may have applications without a private key, so there is no default.
	s.mustRun("set", "old", "PORT=1")
	out = s.wantInTerminal(0, "1 changed", replyTo("a private key to start. [y/n]", "\nn\n"), "set", "old", "SMTP_PASS=visible")
	if strings.Count(out, "[y/n]") != 2 {
		t.Errorf("existing namespace: got %q, want the prompt twice", out)
	}

	// There is no prompt in a script, with -y, or in CI.
	s.okWithStderr("use -secret=SMTP_PASS", "SMTP_PASS=visible\n", "set", "script")
	wantNoPrompt("-secret=SMTP_PASS", "set", "quiet", "SMTP_PASS=visible", "-y")
	s.env = append(s.env, "CI=true")
	wantNoPrompt("", "set", "ci", "SMTP_PASS=visible")

	// No private key is generated in a container, where it would be lost.
	s.resetHome()
	s.env = append(s.env, "KUBERNETES_SERVICE_HOST=10.0.0.1")
	s.wantInTerminal(1, "nothing was changed: pod has no recipients", replyTo("[Y/n]", "y\n"), "set", "pod", "SMTP_PASS=hunter5")
	s.mustFail(1, "there is no namespace", "get", "pod")
}
