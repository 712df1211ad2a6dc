// Tests of secrets that need a cluster, a terminal or a running application. The others are in
// testdata/script. Test plaintexts contain the word "hunter".

package main

import (
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"
	"filippo.io/age/plugin"
	"golang.org/x/sys/unix"
)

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
	ana := newIdentity(t)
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

		// The placeholder of "export -hide" replaces no secret.
		const refused = http.StatusUnprocessableEntity
		send(n, "PATCH", ns+"?raw&seal", "LOG_LEVEL=debug\nNEW='(sealed)'\n", http.StatusConflict, "NEW")
		send(n, "PATCH", ns+"?raw&seal&key=DB_PIN", "DB_PIN=h\nNEW='(sealed)'\n", http.StatusConflict, "NEW")
		send(n, "PATCH", ns+"?raw&seal", `{"TOKEN":"(sealed)"}`, http.StatusOK, `"changed":0`)
		send(n, "PATCH", ns+"?seal", `{"TOKEN":"(sealed)"}`, http.StatusOK, `"changed":0`)
		send(n, "PUT", ns+"/TOKEN?raw&seal", "(sealed)", refused, "TOKEN")
		batch := `{"changes":{"TOKEN":{"value":"(sealed)","seal":true}}}`
		if resp := n.request(t, "POST", "/api/v1/batch/"+ns, batch); resp.status != refused {
			t.Errorf("a batch with the placeholder: got %v, want %d", resp, refused)
		}
		send(n, "PATCH", ns+"?raw&seal&format=env", "TOKEN='(sealed)'\n", http.StatusOK, `"changed":0`)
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
				state, err := unix.IoctlGetTermios(int(s.ptmx.Fd()), getTermios)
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

// TestReplacementPrompts checks that import offers to replace a secret along with its user name, and
// that set offers to encrypt what replaces a placeholder or a deleted secret, and asks before a blank replaces one.
func TestReplacementPrompts(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.resetHome()
	const ns = "replacement-prompts"
	s.okWithStderr("not encrypting", "", "set", "-y", ns, recipientsKey+"="+s.newAgeKey("ana"), "DB_PASSWORD=todo", "SMTP_PASS=hunter1")
	want := func(settings string) {
		t.Helper()
		if got := s.mustRun("get", ns, "-show"); !strings.Contains(got, settings) {
			t.Errorf("got %q, want %q", got, settings)
		}
	}
	s.wantInTerminal(0, "+ DB_PASSWORD='(sealed)'", replyTo("Encrypt them?", "y\n"), "set", ns, "DB_USER=a", "DB_PASSWORD=old")

	writeFile(t, filepath.Join(s.dir, "new.env"), "DB_USER=b\nDB_PASSWORD=new\n")
	s.wantInTerminal(0, "1 changed", replyTo("DB_PASSWORD. Replace them?", "n\n"), "import", ns, "new.env")
	want("DB_PASSWORD=old\nDB_USER=b\n")
	s.mustRun("set", ns, "DB_USER=a")
	s.wantInTerminal(0, "2 changed", replyTo("DB_PASSWORD. Replace them?", "y\n"), "import", ns, "new.env")
	want("DB_PASSWORD=new\nDB_USER=b\n")
	s.wantInTerminal(0, "DB_PASSWORD='(sealed)'", nil, "get", ns)
	s.wantInTerminal(1, "unset variable", replyTo("Erase them?", "\n"), "set", ns, "DB_PASSWORD=")
	want("DB_PASSWORD=new\n")
	s.wantInTerminal(0, "1 changed", replyTo("Erase them?", "y\n"), "set", ns, "DB_PASSWORD=")

	s.okWithStderr("encrypted to", "word", "set", ns, "-secret", "SAFE")
	s.mustRun("rm", ns, "SAFE")
	s.wantInTerminal(0, "+ SAFE='(sealed)'", replyTo("Encrypt them?", "y\n"), "set", ns, "SAFE=word")

	// A secret cannot revert to plaintext, so there is nothing to offer.
	s.wantInTerminal(0, "not encrypting", replyTo("Encrypt them?", "y\n"), "set", ns, "SMTP_PASS=word", "-revert", "1h")
	s.mustRun("set", ns, "RESET_PASSWORD=off")
	temporary := []string{"set", ns, "RESET_PASSWORD=hunter2", "-revert", "1h"}
	s.wantInTerminal(1, "nothing was changed", replyTo("plaintext?", "\n"), temporary...)
	s.wantInTerminal(0, "1 changed", replyTo("plaintext?", "y\n"), temporary...)

	// A .env file turns a boolean into a string only after a yes.
	s.mustRun("set", ns, "-type", "bool", "DEBUG=true")
	s.writeText("debug.env", "DEBUG=off\n")
	s.wantInTerminal(1, "nothing was changed", replyTo("[y/N]", "\n"), "import", ns, "debug.env")
	want("DEBUG=true\n")
	s.wantInTerminal(0, "1 changed", replyTo("[y/N]", "y\n"), "import", ns, "debug.env")
	want("DEBUG=off\n")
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
		"DATABASE_URL, SMTP_PASS. " + prompt, "your private key is in ", "4 changed",
	} {
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("first import: got exit code %d, %q; want 0 and %q", code, out, want)
		}
	}
	if strings.Contains(out, "confman share") {
		t.Errorf("first import: got %q, want no advice to share", out)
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

	// Declining stores the value unencrypted. The next change prompts again, because the stored value
	// may have been a placeholder.
	s.wantInTerminal(0, "1 changed", replyTo("[Y/n]", "n\n"), "set", "shop", "OTHER_PASS=visible")
	s.wantInTerminal(0, prompt, decline, "set", "shop", "OTHER_PASS=visible2")
	wantNoPrompt("", "set", "shop", "OTHER_PASS=visible2")

	// An existing namespace may have applications without a private key, so there is no default.
	s.mustRun("set", "old", "PORT=1")
	out = s.wantInTerminal(0, "1 changed", replyTo("a private key to start. [y/n]", "\nn\n"), "set", "old", "SMTP_PASS=visible")
	if strings.Count(out, "[y/n]") != 2 {
		t.Errorf("existing namespace: got %q, want the prompt twice", out)
	}

	// There is no prompt in a script, with -y, or in CI.
	s.wantExit(1, "SMTP_PASS=visible\n", "set script", "-secret=SMTP_PASS", "-y")
	wantNoPrompt("-secret SMTP_PASS", "set", "quiet", "SMTP_PASS=visible", "-y")
	s.env = append(s.env, "CI=true")
	s.wantInTerminal(1, "-y", nil, "set", "ci", "SMTP_PASS=visible")

	// No private key is generated in a container, where it would be lost.
	s.resetHome()
	s.env = append(s.env, "KUBERNETES_SERVICE_HOST=10.0.0.1")
	s.wantInTerminal(1, "nothing was changed: pod has no recipients", replyTo("[Y/n]", "y\n"), "set", "pod", "SMTP_PASS=hunter5")
	s.mustFail(1, "namespace pod", "get", "pod")
}

// TestOfferNamesRecipients checks that the offer to encrypt shows who could then decrypt.
func TestOfferNamesRecipients(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, startCluster(t, 1).nodes...)
	s.resetHome()
	s.mustRun("share", "-always", "*", "spare", newIdentity(t).Recipient().String(), "-y")
	s.mustRun("share", "-always", "*-production", "hosts", newIdentity(t).Recipient().String(), "-y")
	s.mustRun("set", "existing", "PORT=1")
	check := func(ns, key string, want ...string) {
		t.Helper()
		s.writeText("app.env", key+"=hunter2\n")
		out := s.wantInTerminal(0, "(sealed)", replyTo("Encrypt them?", "y\n"), "import", ns, "app.env")
		_, prompt, _ := strings.Cut(out, "Encrypt them?")
		prompt, _, _ = strings.Cut(prompt, "/n]")
		if got := found(prompt, `\b(you|hosts|spare)\b`); !slices.Equal(got, want) {
			t.Errorf("%s in %s: the prompt %q names %q, want %q", key, ns, prompt, got, want)
		}
	}

	check("base", "DB_PASSWORD", "spare", "you") // generates the private key
	check("base", "SMTP_PASS", "spare", "you")
	check("common", "DB_PASSWORD", "spare", "you")
	check("existing", "DB_PASSWORD", "spare", "you")
	check("shop-production", "DB_PASSWORD", "hosts", "spare")
}

// Tests of labels, and of the guarantee that re-encryption adds only recipients who were named.

func armored(raw string) string {
	var b strings.Builder
	w := armor.NewWriter(&b)
	io.WriteString(w, raw)
	w.Close()
	return b.String()
}

func dearmored(secret string) string {
	raw, _ := io.ReadAll(armor.NewReader(strings.NewReader(secret)))
	return string(raw)
}

// encryptUnlabelled encrypts as the age tool and released clients do.
func encryptUnlabelled(tb testing.TB, value string, recipients ...age.Recipient) string {
	tb.Helper()
	r, err := age.EncryptReader(strings.NewReader(value), recipients...)
	if err != nil {
		tb.Fatal(err)
	}
	raw, err := io.ReadAll(r)
	if err != nil {
		tb.Fatal(err)
	}
	return armored(string(raw))
}

// TestLabel checks that a label survives encryption, and that changing it prevents decryption.
func TestLabel(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	for range 20 {
		id := newIdentity(t)
		recipients := []age.Recipient{id.Recipient()}
		for range r.IntN(7) {
			recipients = append(recipients, newIdentity(t).Recipient())
		}
		want := label{ns: fmt.Sprint("shop.", r.Uint32()), typ: "number", stanzas: len(recipients), mustRotate: r.IntN(2) == 0}
		if r.IntN(2) == 0 {
			want.setAt = time.Unix(0, r.Int64()).UTC()
		}
		for _, recipient := range recipients {
			want.recipients = append(want.recipients, fingerprintOf(fmt.Sprint(recipient)))
		}
		secret, err := encryptWithLabel(recipients, want, "7")
		if got := readLabel(secret); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("got label %+v, %v; want %+v", got, err, want)
		}
		if got, _ := openWith(id, secret); got != "7" {
			t.Errorf("got plaintext %q, want 7", got)
		}
		forged := armored(strings.Replace(dearmored(secret), " shop.", " test.", 1))
		if _, ok := openWith(id, forged); ok || !readLabel(forged).isForeign(want.ns) {
			t.Errorf("changed label %+v: got decryption %v, want a foreign label that fails", readLabel(forged), ok)
		}
	}
}

// TestLabelGuidesDecryption checks that only the user's own stanza is tried, and that a label
// that points to another cannot keep a recipient from decrypting.
func TestLabelGuidesDecryption(t *testing.T) {
	t.Parallel()
	own, other := newIdentity(t), newIdentity(t)
	fileKey := make([]byte, 16)
	stanzas := func(recipients ...age.Recipient) (all []*age.Stanza) {
		for _, r := range recipients {
			s, err := r.Wrap(fileKey)
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, s...)
		}
		return all
	}
	label := func(recipients ...age.Recipient) age.Recipient { return labelWriter{label{ns: "web"}, recipients} }
	a, b := other.Recipient(), own.Recipient()

	fatalIfTried := stanzas(a, b, label(a, b))
	fatalIfTried[0].Args = nil
	for name, header := range map[string][]*age.Stanza{
		"own stanza only": fatalIfTried,
		"wrong order":     stanzas(a, b, label(b, a)),
		"not listed":      stanzas(a, b, label(a)),
		"beyond the end":  stanzas(b, label(a, a, a, b)),
	} {
		if got, err := (labelGuided{newIdentity(t), own}).Unwrap(header); err != nil || !slices.Equal(got, fileKey) {
			t.Errorf("%s: got file key %x, %v", name, got, err)
		}
	}
	if _, err := (labelGuided{own}).Unwrap(stanzas(a, label(b))); !errors.Is(err, age.ErrIncorrectIdentity) {
		t.Errorf("not a recipient: got %v", err)
	}
}

func FuzzReadLabel(f *testing.F) {
	secret, _ := encryptSecret([]age.Recipient{newIdentity(f).Recipient()}, "shop", "string", "")
	raw := dearmored(secret)
	for _, args := range []string{" shop string", "", " shop", " ../shop string", " shop STRING", " shop string more", " shop string rotate set=x"} {
		f.Add(strings.Replace(raw, " shop string", args, 1))
	}
	f.Fuzz(func(t *testing.T, raw string) {
		l := readLabel(armored(raw))
		var isValid bool
		if l.exists() {
			isValid = validNamespace(l.ns) && typeNamePattern.MatchString(l.typ)
		} else {
			isValid = l.mayInclude(nil)
		}
		if !isValid {
			t.Errorf("got label %+v", l)
		}
	})
}

// TestLabelTypes checks that the server and the CLI record a value's type, and that re-encryption
// keeps it.
func TestLabelTypes(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	n.put(t, "label-types", recipientsKey, s.newAgeKey("age.key"))
	n.request(t, "PUT", "/api/v1/config/label-types/yaml?seal&raw&type=yaml", "a: 1")
	n.request(t, "PATCH", "/api/v1/config/label-types?seal", `{"bool":true}`)
	s.okWithStderr("encrypted to", `{"number":1,"string":"a"}`, "set", "label-types", "-secret")
	s.okWithStderr("encrypted to", "", "reseal", "label-types")
	for _, typ := range []string{"yaml", "bool", "number", "string"} {
		if l := readLabel(n.get(t, "label-types", typ).Value); l.ns != "label-types" || l.typ != typ {
			t.Errorf("got label %+v, want type %s", l, typ)
		}
	}
}

// TestPrivateKeyWithPassphrase checks that the error tells the output of "age -p" from other text.
func TestPrivateKeyWithPassphrase(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]bool{
		"age-encryption.org/v1\n-> scrypt c2FsdA 18\n\xff":   true,
		"\r\n-----BEGIN AGE ENCRYPTED FILE-----\r\nYWdl\r\n": true,
		"age1public": false,
	} {
		_, err := parseIdentities("age.key", []byte(text))
		if err == nil || strings.Contains(err.Error(), "passphrase") != want {
			t.Errorf("%q: got %v, want an error about a passphrase: %t", text, err, want)
		}
	}
}

// TestPostQuantumRecipients checks that post-quantum keys work, but not together with classic ones.
func TestPostQuantumRecipients(t *testing.T) {
	t.Parallel()
	id, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	secret, err := encryptSecret([]age.Recipient{id.Recipient()}, "shop", "string", "hunter2")
	if got, _ := openWith(id, secret); got != "hunter2" || !readLabel(secret).has(id.Recipient().String()) {
		t.Errorf("got plaintext %q, label %+v, %v", got, readLabel(secret), err)
	}

	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "post-quantum", "AGE_RECIPIENTS="+s.newAgeKey("age.key"))
	s.mustFail(1, "cannot be used together", "share", "post-quantum", "pq", id.Recipient().String(), "-y")
}

// TestUnlabelledSecrets checks that a secret of a released client gets a label, but not the
// recipients that were listed after it was stored.
func TestUnlabelledSecrets(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	own, err := parseRecipients(s.newAgeKey("age.key"))
	if err != nil {
		t.Fatal(err)
	}
	ana := newIdentity(t)
	bo := newIdentity(t)
	slipped := newIdentity(t)
	list := fmt.Sprint(own[0], " ", ana.Recipient(), " ", bo.Recipient())
	n.put(t, "unlabelled", recipientsKey, list)
	n.put(t, "unlabelled", "TOKEN", encryptUnlabelled(t, "hunter2", own[0], ana.Recipient(), bo.Recipient()))
	n.put(t, "unlabelled", recipientsKey, fmt.Sprint(list, " ", slipped.Recipient()))

	s.okWithStderr("TOKEN in unlabelled has no label and was stored by ops@test", "",
		"unshare", "unlabelled", ana.Recipient().String(), "-y")
	secret := n.get(t, "unlabelled", "TOKEN").Value
	for id, want := range map[*age.X25519Identity]bool{ana: false, bo: true, slipped: false} {
		if _, got := openWith(id, secret); got != want || readLabel(secret).has(id.Recipient().String()) != want {
			t.Errorf("%s: got access %v and label %+v, want %v", id.Recipient(), got, readLabel(secret), want)
		}
	}
	// Re-encryption does not invent the time at which the value was set.
	if _, table, _ := s.run("", "secrets", "unlabelled"); !strings.Contains(table, "TOKEN  unknown") {
		t.Errorf("confman secrets: want an unknown time in\n%s", table)
	}

	// reseal asks on a terminal, even about a public key that the user added.
	s.wantInTerminal(1, "gains access to TOKEN", replyTo("[y/N]", "n\n"), "reseal", "unlabelled")
}

// TestUnlabelledSecretWithRedactedList checks that the current list does not stand in for a
// redacted one, and that nobody loses access for lack of it.
func TestUnlabelledSecretWithRedactedList(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	own, err := parseRecipients(s.newAgeKey("age.key"))
	if err != nil {
		t.Fatal(err)
	}
	ana, host, slipped := newIdentity(t), newIdentity(t), newIdentity(t)
	list := fmt.Sprint(own[0], " ", ana.Recipient(), " ", host.Recipient())
	n.put(t, namesNamespace, "ana", ana.Recipient().String())
	n.put(t, "app", recipientsKey, list)
	n.put(t, "app", "TOKEN", encryptUnlabelled(t, "hunter2", own[0], ana.Recipient(), host.Recipient()))
	n.put(t, "app", recipientsKey, fmt.Sprint(list, " ", slipped.Recipient()))
	s.okWithStderr("older backups", "", "redact", "app", recipientsKey, "-y")

	code, _, stderr := s.run("", "share", "app", "bo", newIdentity(t).Recipient().String(), "-y")
	if code != 1 || !strings.Contains(stderr, `run "confman reseal app" first`) {
		t.Errorf("share: got status %d, want 1 and a hint: %s", code, stderr)
	}
	wantAccess := func(want map[*age.X25519Identity]bool) {
		t.Helper()
		for id, want := range want {
			if _, got := openWith(id, n.get(t, "app", "TOKEN").Value); got != want {
				t.Errorf("%s: got access %t, want %t", id.Recipient(), got, want)
			}
		}
	}
	s.wantExit(1, "", "unshare * ana -y", "ana may still decrypt TOKEN", `"confman reseal app"`)
	wantAccess(map[*age.X25519Identity]bool{host: true, slipped: false})

	s.wantExit(1, "", "unshare app -y "+slipped.Recipient().String(), `"confman reseal app"`)
	s.wantExit(0, "", "reseal app -y")
	s.wantExit(0, "", "unshare * ana -y")
	wantAccess(map[*age.X25519Identity]bool{ana: false, host: true, slipped: false})
	s.mustRun("get", "app", "TOKEN")
}

func TestRecipientSequences(t *testing.T) {
	slowTest(t)
	t.Parallel()
	testRecipientSequences(t, 3, 10)
}

// testRecipientSequences runs random commands as an admin, and as a writer of staging and
// confman.names who starts without access to any secret.
func testRecipientSequences(t *testing.T, sequences, steps int) {
	r := seededRand(t)
	for range sequences {
		rng := rand.New(rand.NewPCG(r.Uint64(), 0))
		t.Run("", func(t *testing.T) {
			t.Parallel()
			m := newSharingModel(t, rng)
			for range steps {
				m.step()
			}
		})
	}
}

// A sharingModel tracks who has ever been able to decrypt each plaintext. It tries their private
// keys, and never reads a label.
type sharingModel struct {
	t             *testing.T
	r             *rand.Rand
	node          *node
	admin, writer *shell
	people        map[string]*age.X25519Identity
	access        map[string][]string // by plaintext
	revisions     []string
	log           []string
}

var (
	sharingNamespaces = []string{"production", "staging"}
	sharingPeople     = []string{"admin", "ana", "bo", "writer"}
)

func newSharingModel(t *testing.T, r *rand.Rand) *sharingModel {
	writerKey := generateAPIKey()
	n := startCluster(t, 1, withAPIKey(writerKey, "writer", "admin",
		"Namespaces", []string{"staging", namesNamespace}, "Reads", []string{"*"})).nodes[0]
	m := &sharingModel{t: t, r: r, node: n, admin: newShell(t, adminKey, n), writer: newShell(t, writerKey, n),
		people: map[string]*age.X25519Identity{}, access: map[string][]string{}}
	for _, name := range sharingPeople {
		m.people[name] = newIdentity(t)
		n.put(t, namesNamespace, name, m.publicKey(name))
	}
	for name, s := range map[string]*shell{"admin": m.admin, "writer": m.writer} {
		file := filepath.Join(s.dir, "age.key")
		writeFile(t, file, m.people[name].String())
		s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+file)
	}
	for _, ns := range sharingNamespaces {
		n.request(t, "PATCH", "/api/v1/config/"+ns+"?seal",
			fmt.Sprintf(`{"AGE_RECIPIENTS":"%s %s","A":"a-%[3]s","B":"b-%[3]s"}`, m.publicKey("admin"), m.publicKey("ana"), ns))
	}
	m.check(func(string) bool { return true })
	return m
}

func (m *sharingModel) publicKey(name string) string { return m.people[name].Recipient().String() }

func (m *sharingModel) pick(options ...string) string { return options[m.r.IntN(len(options))] }

// step runs one random command and checks its effect.
func (m *sharingModel) step() {
	s := m.admin
	actor := "admin"
	ns := m.pick(sharingNamespaces...)
	verb := m.pick("set", "copy", "undo", "share", "share", "unshare", "unshare", "reseal", "list")
	if m.r.IntN(5) < 2 {
		s = m.writer
		actor = "writer"
		ns = "staging"
		verb = m.pick("set", "copy", "copy", "undo", "share", "unshare", "reseal", "list", "list", "list", "name")
	}
	person := m.pick("ana", "bo")
	key := m.pick("A", "B")
	past := "@" + m.pick(m.revisions...)

	var args []string
	switch verb {
	case "set":
		args = []string{"set", ns, "-secret", key}
	case "list":
		args = []string{"set", ns, "AGE_RECIPIENTS=" + m.publicKey("admin") + " " + m.publicKey(person) + " " + m.publicKey(m.pick(actor, "ana"))}
	case "name":
		args = []string{"set", namesNamespace, m.pick(person, alwaysRecipient) + "=" + m.publicKey(person) + " " + m.publicKey("writer")}
	case "copy":
		args = []string{"copy", m.pick(sharingNamespaces...) + m.pick("", past), ns, key, "-y"}
	case "undo":
		args = []string{"undo", ns + past, m.pick(key, recipientsKey), "-y"}
	case "share":
		args = []string{"share", m.pick(ns, "*"), person, m.pick("-y", m.publicKey(person)), "-y"}
	case "unshare":
		args = []string{"unshare", m.pick(ns, "*"), person, "-y"}
	case "reseal":
		args = []string{"reseal", ns, m.pick("-y", "-y=false")}
	}
	if !strings.HasSuffix(verb, "share") && verb != "reseal" && m.r.IntN(4) == 0 {
		args = append(args, "-revert", m.pick("1s", "1h"))
	}

	code, _, stderr := s.run(fmt.Sprint("value-", len(m.log)), args...)
	m.log = append(m.log, fmt.Sprintf("%s: confman %s: exit %d\n%s", actor, strings.Join(args, " "), code, stderr))
	if code > 1 {
		m.fail("unexpected exit code")
	}
	m.check(func(name string) bool {
		isNamed := strings.Contains(stderr, abbreviateKey(m.publicKey(name)))
		switch verb {
		case "share":
			return name == person
		case "reseal":
			return isNamed && (name != "writer" || slices.Contains(args, "-y") || !strings.Contains(stderr, "by writer"))
		}
		return verb == "copy" && (isNamed || name == actor)
	})

	if verb == "unshare" && code == 0 {
		m.awaitShortReverts()
		for _, e := range m.entries() {
			_, canOpen := openWith(m.people[person], e.Value)
			if matchWildcard(args[1], e.Namespace) && (canOpen || strings.Contains(e.Value, m.publicKey(person))) {
				m.fail("%s is still in %s/%s", person, e.Namespace, e.Key)
			}
		}
	}
}

// awaitShortReverts waits for the reverts that were scheduled with a delay of one second.
func (m *sharingModel) awaitShortReverts() {
	eventually(m.t, waitTimeout, func() error {
		for _, r := range sharingItems[pendingRevert](m, "/api/v1/reverts?consistent") {
			if r.RevertsAt < formatTime(time.Now().Add(time.Minute).UnixNano()) {
				return fmt.Errorf("revision %d has not been reverted", r.Revision)
			}
		}
		return nil
	})
}

func sharingItems[T any](m *sharingModel, path string) []T {
	resp := m.node.request(m.t, "GET", path, "")
	var page listPage[T]
	if err := json.Unmarshal(resp.body, &page); err != nil || resp.status != http.StatusOK {
		m.fail("GET %s: got %v, %v", path, resp, err)
	}
	return page.Items
}

func (m *sharingModel) entries() (all []entry) {
	for _, ns := range append([]string{namesNamespace}, sharingNamespaces...) {
		all = append(all, sharingItems[entry](m, "/api/v1/config/"+ns+"?consistent")...)
	}
	return all
}

// check fails if a plaintext that existed before has gained a recipient who may not gain it.
func (m *sharingModel) check(mayGain func(name string) bool) {
	before := maps.Clone(m.access)
	for _, e := range m.entries() {
		if e.Namespace != namesNamespace {
			m.revisions = uniqueStrings(m.revisions, []string{fmt.Sprint(e.Revision)})
		}
		for _, name := range sharingPeople {
			plaintext, ok := openWith(m.people[name], e.Value)
			if !ok {
				continue
			}
			if known := before[plaintext]; known != nil && !slices.Contains(known, name) && !mayGain(name) {
				m.fail("%s has gained access to %s/%s", name, e.Namespace, e.Key)
			}
			m.access[plaintext] = uniqueStrings(m.access[plaintext], []string{name})
		}
	}
}

func (m *sharingModel) fail(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("%s, after:\n%s", fmt.Sprintf(format, args...), strings.Join(m.log, ""))
}

// Tests of password detection.

// fakeTokens expands placeholders to tokens in well-known formats. They are assembled at run time so
// that secret scanners do not mistake them for real ones.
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

// TestCredentialShapes checks that no name made of ordinary words is hidden, and that a key of
// every kind is, wherever it stands.
func TestCredentialShapes(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	pick := func(list ...string) string { return list[r.IntN(len(list))] }
	words := strings.Fields(`age backstage storage image package plugin plugins secret key private pq
		survey journey monkey job jobs json jwt scheduler scaffolder configuration max threads v1`)
	capitalize := func(word string) string { return strings.ToUpper(word[:1]) + word[1:] }
	styles := []struct {
		separator string
		spell     func(string) string
	}{
		{"-", strings.ToLower}, {"-", strings.ToUpper}, {"-", capitalize}, {"_", strings.ToLower},
		{"_", strings.ToUpper}, {"", capitalize}, {" ", strings.ToLower},
	}
	newName := func() string {
		style := styles[r.IntN(len(styles))]
		parts := make([]string, 1+r.IntN(5))
		for i := range parts {
			parts[i] = style.spell(pick(words...))
		}
		return strings.Join(parts, style.separator)
	}
	for range 20_000 {
		name := newName() + pick(".", "/", ":", "-", "_") + newName() + pick("", "-1", "-123456", "-1.12.0")
		if got := hideCredentials(name); got != name {
			t.Fatalf("%s became %s", name, got)
		}
	}

	randomBytes := func(n int) []byte {
		b := make([]byte, n)
		for i := range b {
			b[i] = byte(r.Uint32())
		}
		return b
	}
	hybrid, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	encode := base64.RawURLEncoding.EncodeToString
	for range 300 {
		jwtStart := encode([]byte(`{"alg":"RS256","typ":"JWT"}`)) + "." + encode([]byte(`{"sub":"`+newName()+`"}`)) + "."
		jweStart := encode([]byte(pick(`{"alg":"dir","enc":"A256GCM"}`, `{"enc":"A256GCM","alg":"dir"}`))) + ".."
		pemKey := string(pem.EncodeToMemory(&pem.Block{Type: pick("", "EC ", "OPENSSH ") + "PRIVATE KEY", Bytes: randomBytes(48)}))
		pluginKey := plugin.EncodeIdentity(pick("yubikey", "se", "fido2-hmac", "1p"), randomBytes(32))
		ageKey := pick(newIdentity(t).String(), hybrid.String(), pluginKey)
		ageKey = pick(ageKey, strings.ToLower(ageKey))
		for _, key := range []struct {
			text     string
			secretAt int // the offset of its secret part
			shortest int // how many bytes of that part it needs to be recognized
		}{
			{ageKey, strings.LastIndex(ageKey, "-1") + 2, 7},
			{jwtStart + encode(randomBytes(64)), len(jwtStart), 7},
			{jweStart + encode(randomBytes(12)) + "." + encode(randomBytes(64)), len(jweStart), 10},
			{generateAPIKey(), len("cm_"), 43},
			{pemKey, strings.Index(pemKey, "\n") + 1, 7},
		} {
			end := key.secretAt + key.shortest
			end += r.IntN(len(key.text) - end + 1)
			text := pick(key.text, truncate(key.text, end))
			forms := []string{text, fmt.Sprintf("%q", "\n"+text), newName() + pick("", "-", "_", ".", "=") + text + newName()}
			if key.text != pemKey {
				forms = append(forms, url.PathEscape("Bearer "+text), url.QueryEscape("key="+text))
			}
			for _, form := range forms {
				if got := hideCredentials(form); strings.Contains(got, key.text[key.secretAt:][:7]) {
					t.Fatalf("%s became %s", form, got)
				}
			}
		}
	}
}

// A passwordCase is a setting and whether it holds a password.
type passwordCase struct {
	Name, Value string
	IsPassword  bool
}

// documentedPasswords returns the cases in testdata/passwords.txt.
func documentedPasswords(t *testing.T) (cases []passwordCase) {
	t.Helper()
	linePattern := regexp.MustCompile(`(?m)^(yes|no) \S+ ([^=\n]+)=(.+)$`)
	for _, m := range linePattern.FindAllStringSubmatch(text(t, "testdata/passwords.txt"), -1) {
		cases = append(cases, passwordCase{m[2], fakeTokens.Replace(m[3]), m[1] == "yes"})
	}
	if len(cases) != 200 {
		t.Errorf("testdata/passwords.txt: got %d settings, want 200", len(cases))
	}
	return cases
}

// TestPasswordDetectionAccuracy measures the error rate on the settings of well-known projects.
func TestPasswordDetectionAccuracy(t *testing.T) {
	t.Parallel()
	var falsePositives, falseNegatives []string
	for _, c := range documentedPasswords(t) {
		switch got := looksLikePassword(c.Name, c.Value); {
		case got && !c.IsPassword:
			falsePositives = append(falsePositives, c.Name)
		case !got && c.IsPassword:
			falseNegatives = append(falseNegatives, c.Name)
		}
	}
	t.Logf("false positives: %q", falsePositives)
	t.Logf("false negatives: %q", falseNegatives)
	if len(falsePositives) > 1 || len(falseNegatives) > 5 {
		t.Errorf("got %d false positives and %d false negatives, want at most 1 and 5", len(falsePositives), len(falseNegatives))
	}
}

// passwordEdgeCases returns settings on both sides of each detection rule.
func passwordEdgeCases() (cases []passwordCase) {
	add := func(isPassword bool, settings ...string) {
		for _, s := range settings {
			name, value, _ := strings.Cut(fakeTokens.Replace(s), "=")
			cases = append(cases, passwordCase{name, value, isPassword})
		}
	}
	// Decided by the name.
	add(true, "DB_PASSWORD=tulpe", "db/password=tulpe", "smtp.pass=tulpe", "smtpPass=tulpe", "my-api-key=tulpe",
		"apiKey=tulpe", "clientsecret=tulpe", "PWD=tulpe", "LDAP_BIND_PW=tulpe", "JWT_PRIVATE_KEY=tulpe",
		"GOOGLE_CREDENTIALS={\"a\":1}", "API_TOKEN_2=tulpe", "PASSWORD_OLD=tulpe", "DB_PASSWORD_PROD=tulpe",
		"AWS_SECRET_ACCESS_KEY={aws-secret}", "PASS=$ecret", "PASS=5e8d1c7f", "PASS=/9j4+AAQ/Sk", "PASS= tulpe ")
	add(false, "PASSWORD_MIN_LENGTH=twelve", "TOKEN_TTL=long", "SECRET_NAME=shop-tls",
		"PASSWORD_RESET_URL=reset.html", "TOKEN_ISSUER=shop", "AWS_ACCESS_KEY_ID={aws-id}", "COMPASS=north",
		"BYPASS=cache", "TOKENIZER=bpe", "MONKEY=tulpe", "PUBLIC_KEY=tulpe", "NEXT_PUBLIC_MAPS_API_KEY=tulpe",
		"GREETING=tulpe", "=tulpe")

	// The last word may describe a credential, but one that identifies its owner does not.
	add(false, "TOKEN_STORE=redis", "tokenStorage=cookie", "SECRET_MANAGER_PROJECT=acme-prod", "SECRETS_MANAGER=vault",
		"secret/namespace=shop", "PASSWORD_HASHER=argon2", "PASSWORD_HASHERS=argon2,bcrypt", "TOKEN_DRIVER=jwt",
		"TOKEN_EXPIRES_IN=2 hrs", "PASSWORD_RESET_FROM=noreply@example.com", "PASSWORD_RESET_EMAIL=help@example.com",
		"PASSWORD_RESET_REPLY_TO=help@example.com", `A={"tokenStore":"redis"}`)
	add(true, "DB_PASSWORD_PROD=hunter2", "PASSWORD_USER=tulpe", "PASSWORD_EMAIL=tulpe", "PASSWORD_MANAGER=tulpe",
		"PRIVATE_KEY_SENDER=tulpe", "STORE_PASSWORD=tulpe", "PROJECT_TOKEN=tulpe", "PASSWORD_KEYSTORE=tulpe",
		"PASSWORD=p@ssw0rd.com", "TOKEN_STORE=redis://:tulpe@db", "TOKEN_SOURCE={github-token}",
		"DB_PASSWORD_SOURCE=tulpe", "PASSWORD_KEY_STORE=changeit9", "PASSWORD_TRUST_STORE=changeit9", "SHARED_SECRET_APP_STORE=tulpe",
		"GITLAB_TOKEN_PROJECT=mK2vX8qLr5tZn0wY", "SECRET_KEY_STORAGE=5e8d1c7f0a2b4963")

	// A key is a credential if its value looks random, unless it is public or only identifies something.
	add(true, "Jwt/Key=a sentence that signs tokens", "JWT_KEY=tulpe", "APP_KEY=mK2vX8qLr5tZn0wY", "maps/key2=5e8d1c7f0a2b4963",
		"Session:Key=3c9f1f8e-6a0d-4a55-9c8e-2b7f4d1e0a6b", `A={"appKey":"mK2vX8qLr5tZn0wY"}`)
	add(false, "APP_KEY=shop", "SORT_KEY=created_at", "CACHE_KEY=5e8d1c7f0a2b4963", "RECAPTCHA_SITE_KEY=mK2vX8qLr5tZn0wY",
		"APP_KEY_ID=mK2vX8qLr5tZn0wY", "TLS_KEY=/etc/5e8d1c7f0a2b4963.pem")

	// A long number counts if the name ends in the word for a credential.
	add(true, "ADMIN_PASSWORD=123456", "db/pass=1234", "PGPASS=1234", "smtpPwd=0000", "API_TOKEN=1234567890",
		"clientSecret=1234567890", "API_KEY=1234567890", "APP_KEY=1234567890", `A={"password":123456}`)
	add(false, "ADMIN_PASSWORD=123", "API_TOKEN=123456789", "APP_KEY=123456789", "TOKEN_TTL=86400",
		"TOKEN_TTL=31536000000", "PASSWORD_ROTATION=7776000", "MAX_TOKEN=1234567890", "TOKEN_BYPASS=1234", "COMPASS=1234",
		"PARTITION_KEY=1234567890", "MONKEY=1234567890", "PASSWORD=1234ms")

	// Empty collections and references to Kubernetes Secrets.
	add(false, "imagePullSecrets=[]", "secrets={ }", `imagePullSecrets=[{"name":"registry"}]`, "auth/existingSecret=shop-db")

	// Never passwords, whatever the name.
	add(false, "PASSWORD=", "PASSWORD= ", "PASSWORD=12", "PASSWORD=-1.5", "PASSWORD=True", "PASSWORD=off",
		"TOKEN=1h30m", "TOKEN=30 days", "TOKEN=PT15M", "SECRET=/run/secrets/db", "SECRET=./db.txt",
		`SECRET=C:\keys\db`, "CREDENTIALS=service-account.json", "PASSWORD=${DB_PASSWORD}", "PASSWORD=$DB_PASSWORD",
		"PASSWORD={{ db.password }}", "PASSWORD=<your password>", "SECRET=https://vault:8200/v1/db",
		"SECRET=arn:aws:secretsmanager:eu:1:secret:db", "TOKEN=ssh-ed25519 AAAAC3", "TOKEN=age1qqq",
		"JWT_SECRET=-----BEGIN PUBLIC KEY-----\nMIIB\n-----END PUBLIC KEY-----\n",
		"JWT_SECRET=-----BEGIN CERTIFICATE-----\nMIIB",
		"crt=-----BEGIN CERTIFICATE-----\nTlgbU4Jg0EbPwQIw==\n-----END CERTIFICATE-----",
		`tls={"crt":"-----BEGIN CERTIFICATE-----\nTlgbU4Jg0EbPwQI=\n-----END CERTIFICATE-----\n"}`,
		"PASSWORD=-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n-----END AGE ENCRYPTED FILE-----\n")

	// A sentence in any script is a text for users if it has two of three signs: the word for a
	// password, closing punctuation, and a prompt's name.
	for _, sentence := range []string{"Forgot your password?", "Passwords do not match.", "Забыли пароль?",
		"Введите пароль:", "Пароль должен содержать 8 символов.", "Ξεχάσατε τον κωδικό σας;", "هل نسيت كلمة المرور؟",
		"שכחת את הסיסמה?", "पासवर्ड भूल गए?", "忘记密码？", "密码至少需要8个字符。", "パスワードをお忘れですか？",
		"IDまたはパスワードが違います。", "비밀번호는 8자 이상입니다.", "ลืมรหัสผ่าน?", "Passwort vergessen?",
		"Mot de passe oublié\u00a0?", "¿Olvidaste tu contraseña?", "Nie pamiętasz hasła?",
		strings.Repeat("Это очень длинный текст. ", 6) + "Введите пароль."} {
		add(false, "login/forgot_password="+sentence, "login/password="+sentence, `A={"password":"`+sentence+`"}`)
	}
	add(false, "login/forgot_password=დაგავიწყდათ პაროლი?", "errors/wrongPassword=Nenosiri si sahihi.",
		"account/change_password=Passwort ändern", "login/forgot_password=忘记密码")
	for _, password := range []string{"correct horse battery staple", "пароль123", "pässwörd!", "Passwort!", "Пароль 123",
		"Mein Passwort1!", "мой секретный пароль", "密码", "我的密码123", "我的密码abc"} {
		add(true, "DB_PASSWORD="+password, "login/forgot_password="+password)
	}
	add(true, "DB_PASSWORD=Correct horse battery staple.", "DB_PASSWORD=Who let the dogs out?",
		"DB_PASSWORD=Мама мыла раму!", "DB_PASSWORD=床前明月光。", "DB_PASSWORD=Mein geheimes Passwort", "DB_PASSWORD=Mein geheimes Passwort!",
		"DB_PASSWORD=パスワード", "RESET_PASSWORD=Correct horse battery staple",
		"FORGOT_PASSWORD_SECRET=Correct horse battery staple.")

	// Decided by the value.
	add(true, "A=postgres://shop:tulpe@db/shop", "A=redis://:tulpe@db:6379", "A=shop:tulpe@tcp(db:3306)/shop",
		"A=Server=db;Password=tulpe;", "A=host=db password='tulpe'",
		"A=https://hook.example.com/?token=0123456789abcdef", "A={\"key\":\"{google-key}\"}", "A={github-token}",
		"A={gitlab-token}", "A={google-key}", "A={jwt}", "A={key}", "A={npm-token}", "A={private-key}",
		"A={slack-token}", "A={slack-webhook}", "A={stripe-key}", "A=smtp://ana@example.com:tulpe@mail")
	add(false, "PASSWORD=(sealed)", "A=postgres://db/shop", "A=postgres://shop@db/shop",
		"A=postgres://shop:@db/shop", "A=postgres://shop:${DB_PASSWORD}@db/shop", "A=http://db:80/a@b",
		"A=Server=db;Password=;Database=shop", "A=password=\nuser=shop", "A=host=db password=$PGPASSWORD",
		"A={aws-id}", "A=ana@example.com", "A=cm_short", "A=npm_config_registry_of_the_company",
		"A=sk-ecdsa-sha2-nistp256@openssh.com AAAA")

	// The word for a password may be anywhere in the name, and a password may start like a placeholder.
	add(true, "DB_PASSWORD_REPLICA=tulpe", "API_KEY_EU=tulpe", "db/pass/replica=tulpe", "TOKEN_GITHUB=tulpe",
		"PASSWORD=$madeUp77", "A=postgres://u:$madeUp77@db/x", "A=postgres://u:*madeUp77@db/x",
		"A=u:$madeUp77@tcp(db)/x", "A=Server=db;Password=$madeUp77;", "A=postgres://u:1234@db/x")
	add(false, "PASSWORD_RESET_SUBJECT=Hello", "MAX_TOKENS=many", "A=postgres://u:$DB_PASSWORD@db/x",
		"A=postgres://u:****@db/x", "A=postgres://u:{{.Password}}@db/x", "A=postgres://u:<password>@db/x")

	// Inside JSON, files and command lines.
	add(true, `A={"Host":"db","Password":"madeUp77"}`, `A={"db":[{"apiKey" : "tulpe"}]}`, `A={"tokens":["tulpe"]}`,
		`A={"db":"{\"password\":\"tulpe\"}"}`, `A={"auths":{"r":{"auth":"dXNlcjp0dWxwZQ=="}}}`,
		"A=db:\n  host: db\n  password: tulpe\n", "A=[db]\nclient_secret = tulpe\n", "A=HOST=db\nexport API_TOKEN='tulpe'\n",
		"A=<db><password>tulpe</password></db>", `A=<add key="Smtp:Password" value="tulpe"/>`,
		"A=env:\n- name: DB_PASSWORD\n  value: tulpe\n", `A=[{"name":"DB_PASSWORD","value":"tulpe"}]`,
		"A=define('DB_PASSWORD', 'tulpe');", "A=['secret' => 'tulpe']", "A=-Xmx1g -Dtrust.storePass=tulpe",
		"A=serve --api-key tulpe", "A=port 6379\nrequirepass tulpe\n", "A=machine db login ana password tulpe",
		"A=db:5432:shop:ana:tulpe", "A=CREATE USER ana IDENTIFIED BY 'tulpe'", "A=jdbc:oracle:thin:ana/tulpe@db:1521/x",
		"A=Authorization: Bearer 0123456789abcdef", "A=X-Api-Key: tulpe")
	add(false, `A={"Host":"db","Password":""}`, `A={"password":null}`, `A={"password":{"minLength":12}}`,
		`A={"password":"${DB_PASSWORD}"}`, "A=password: ${DB_PASSWORD}", `A={"passwordFile":"db"}`, `A={"token":3600}`,
		`A={"password":"Enter your password"}`, "A=password:\n  file: db\n", "A=serve --password --verbose",
		"A=<password></password>", "A=Forgot your password? Call us.", "A=proxy_pass http://db;")
	return cases
}

func TestLooksLikePassword(t *testing.T) {
	t.Parallel()
	for _, c := range passwordEdgeCases() {
		if got := looksLikePassword(c.Name, c.Value); got != c.IsPassword {
			t.Errorf("%s=%q: got %v, want %v", c.Name, c.Value, got, c.IsPassword)
		}
	}
}

// previewCases returns settings that are not detected as passwords, and whether previews hide them.
func previewCases() (cases []passwordCase) {
	add := func(isHidden bool, settings ...string) {
		for _, s := range settings {
			name, value, _ := strings.Cut(s, "=")
			cases = append(cases, passwordCase{name, value, isHidden})
		}
	}
	add(true, "API_TOKEN=12345678", "PIN=1234", "DB_PASSWORD=/tulpe", "DB_PASSWORD=ssh-tulpe", "PASSWORD_HINT=tulpe",
		"MAPS_KEY=tulpe", "NEXT_PUBLIC_API_KEY=tulpe", "SESSION_COOKIE=tulpe", "DBCREDS=tulpe", "SECRET_URL=https://x/tulpe",
		"A=5e8d1c7f0a2b4963", "A=mKvXqLrTzNwY", "A=3c9f1f8e-6a0d-4a55-9c8e-2b7f4d1e0a6b", "A=https://tulpe@sentry.io/1",
		"A=postgres://u:tul/pe@db/x", "A=ana:tulpe@db", "A=mysql -u ana -ptulpe", "A=curl -u ana:tulpe x",
		`A={"pin":1234}`, "A=token: |\n  tulpe\n", "A=the password is tulpe")
	add(false, "DB_HOST=10.0.0.7", "LEVEL=debug", "URL=https://shop.example.com/a?b=1", "MAIL=ana@example.com",
		"PASSWORD=", "PASSWORD=(sealed)", "PASSWORD=${DB_PASSWORD}", "USE_AUTH=true", "TOKEN_TTL=15m", "MAX_TOKENS=4096",
		"IMAGE=shop:1.2@sha256:5e8d1c7f0a2b4963", "GIT_SHA=5e8d1c7f0a2b4963", "SINCE=1700000000000",
		"AGE_RECIPIENTS=age1q5e8d1c7f0a2b4963 age1z5e8d1c7f0a2b4963", `A={"host":"db","port":5432}`,
		"PASSWORD=-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n-----END AGE ENCRYPTED FILE-----\n")
	return cases
}

func TestMayBePassword(t *testing.T) {
	t.Parallel()
	for _, c := range previewCases() {
		if got := mayBePassword(c.Name, c.Value); got != c.IsPassword || looksLikePassword(c.Name, c.Value) {
			t.Errorf("%s=%q: got hidden %v, want %v without an offer to encrypt", c.Name, c.Value, got, c.IsPassword)
		}
	}
	for _, c := range slices.Concat(documentedPasswords(t), passwordEdgeCases()) {
		if c.IsPassword && !mayBePassword(c.Name, c.Value) {
			t.Errorf("%s=%q is not hidden", c.Name, c.Value)
		}
	}
	if !mayBePassword("A", strings.Repeat("a", maxPreviewScan+1)) {
		t.Error("a value that is too large to scan is not hidden")
	}
}

// TestPatternLists checks that the CLI finds every pattern in console/patterns.js, and skips none that matches.
func TestPatternLists(t *testing.T) {
	t.Parallel()
	got := 0
	for _, list := range patternLists {
		got += len(list())
	}
	other := regexp.MustCompile(`(?m)^( *//.*|export const \w+ = \[|\]|)\n`)
	if want := strings.Count(other.ReplaceAllString(patternsJS, ""), "\n"); got != want {
		t.Errorf("got %d patterns, want %d", got, want)
	}
	for _, c := range slices.Concat(documentedPasswords(t), passwordEdgeCases()) {
		checkNoPatternSkipped(t, nameWords(c.Name), c.Value)
	}
}

func checkNoPatternSkipped(t *testing.T, texts ...string) {
	t.Helper()
	for _, list := range patternLists {
		for _, p := range list() {
			for _, text := range texts {
				if !hasLiterals(text, p.tree) && p.compiled().MatchString(text) {
					t.Errorf("%s matches %q, but is skipped", p.compiled(), text)
				}
			}
		}
	}
}

// FuzzPasswordDetection checks that previews hide whatever is detected as a password.
func FuzzPasswordDetection(f *testing.F) {
	for _, c := range passwordEdgeCases() {
		f.Add(c.Name, c.Value)
	}
	f.Fuzz(func(t *testing.T, name, value string) {
		if looksLikePassword(name, value) && !mayBePassword(name, value) && !strings.Contains(value, "age1") {
			t.Errorf("%s=%q is detected but not hidden", name, value)
		}
		checkNoPatternSkipped(t, nameWords(name), value)
	})
}

// randomPasswords splices random pieces of the other cases, and labels the results with
// looksLikePassword.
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

// TestPasswordDetectionProperties checks that a short number or an empty value is never a password,
// and that a value that is detected on its own is detected under any name.
func TestPasswordDetectionProperties(t *testing.T) {
	t.Parallel()
	for _, c := range randomPasswords(t) {
		if looksLikePassword(c.Name, "600") || looksLikePassword(c.Name, "") {
			t.Errorf("name %q: a number or an empty value is detected as a password", c.Name)
		}
		if looksLikePassword("A", c.Value) && !c.IsPassword {
			t.Errorf("value %q is detected under the name A, but not under %q", c.Value, c.Name)
		}
	}
}

// TestSealedBatch checks that a batch encrypts only the chosen keys and keeps their types, for the
// recipients that it sets or for the stored ones.
func TestSealedBatch(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	id := newIdentity(t)
	for _, n := range []*node{c.leader(), c.followers()[0]} {
		ns := fmt.Sprint("sealed-batch-", time.Now().UnixNano())
		for i, list := range []string{fmt.Sprintf(`"AGE_RECIPIENTS":{"value":"%s"},`, id.Recipient()), ""} {
			want := fmt.Sprint(4321 + i)
			a := n.request(t, "POST", "/api/v1/batch/"+ns,
				`{"changes":{`+list+`"pin":{"value":"`+want+`","type":"number","seal":true},"user":{"value":"ana"}}}`)
			if a.status != 200 {
				t.Fatalf("%s: got %v, want 200", n.id, a)
			}
			pin := n.get(t, ns, "pin")
			r, err := age.Decrypt(armor.NewReader(strings.NewReader(pin.Value)), id)
			if err != nil {
				t.Fatal(err)
			}
			got, _ := io.ReadAll(r)
			if l := readLabel(pin.Value); string(got) != want || l.typ != "number" || l.ns != ns || n.get(t, ns, "user").Value != "ana" {
				t.Errorf("%s: got %q with label %+v, want the number %s beside a plaintext user", n.id, got, l, want)
			}
		}
	}
}

// TestForwardedBatch checks that a follower forwards a batch without the plaintext of its secrets.
func TestForwardedBatch(t *testing.T) {
	t.Parallel()
	c := &request{s: newReadOnlyServer(newTestStore(t, t.TempDir())), route: &route{pattern: batchPath}, ns: "app"}
	c.r, c.start = httptest.NewRequest("POST", "/", nil), time.Now().Add(time.Hour) // it never expires
	c.s.node.readIndex.freshAsOf.Store(&c.start)
	c.rawBody = fmt.Appendf(nil, `{"changes":{"AGE_RECIPIENTS":{"value":"%s"},"pw":{"value":"hunter 2","seal":true,"ifRevision":7}}}`,
		newIdentity(t).Recipient())
	w, err := c.withoutPlaintext()
	if body := string(w.body); err != nil || strings.Contains(body, "hunter 2") || strings.Contains(body, `"seal"`) {
		t.Fatalf("got %s, %v; want only a ciphertext", body, err)
	}
	mustContain(t, string(w.body), armor.Header, `"ifRevision":7`)
}

// TestKillSwitchOrPassword checks that -now excuses the words that people type in an incident, and hardly any
// password from a generator.
func TestKillSwitchOrPassword(t *testing.T) {
	t.Parallel()
	for _, value := range []string{
		"paused", "read-only", "DisabledByOnCall2027", "OffUntil20270110", "disabledForIncident4471", "off-in-eu-1", "INC-4471",
		"blocked:eu,us", "MAINTENANCE_MODE", "отключено", "v2-disabled", "paused until 18:00, see INC20270109001",
	} {
		if !mayBeKillSwitch(value) {
			t.Errorf("%q is not excused", value)
		}
	}
	for _, value := range []string{"{private-key}", "Bearer {jwt}", "use {github-token}", "postgres://shop:correcthorse@localhost"} {
		if mayBeKillSwitch(fakeTokens.Replace(value)) {
			t.Errorf("%q is excused", value)
		}
	}

	const letters, digits = "abcdefghijklmnopqrstuvwxyz", "0123456789"
	alphanumeric, r := letters+strings.ToUpper(letters)+digits, seededRand(t)
	for alphabet, length := range map[string]int{alphanumeric: 16, alphanumeric + "!#$%&*+-@^_": 16, letters + digits: 32, digits + "abcdef": 32} {
		const tries = 1000
		excused := 0
		for range tries {
			password := make([]byte, length)
			for i := range password {
				password[i] = alphabet[r.IntN(len(alphabet))]
			}
			if mayBeKillSwitch(string(password)) {
				excused++
			}
		}
		t.Logf("%d of %d passwords of %d characters from %s are excused", excused, tries, length, alphabet)
		if excused > tries/20 {
			t.Error("want at most 5%")
		}
	}
}
