// Tests of labels, and of the guarantee that re-encryption adds only recipients who were named.

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"
)

func newIdentity(tb testing.TB) *age.X25519Identity {
	tb.Helper()
	id, err := age.GenerateX25519Identity()
	if err != nil {
		tb.Fatal(err)
	}
	return id
}

// openWith decrypts a secret without any of Confman's code.
func openWith(id age.Identity, secret string) (plaintext string, ok bool) {
	r, err := age.Decrypt(armor.NewReader(strings.NewReader(secret)), id)
	if err != nil {
		return "", false
	}
	b, err := io.ReadAll(r)
	return string(b), err == nil
}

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
		want := label{ns: fmt.Sprint("shop.", r.Uint32()), typ: "number", stanzas: len(recipients)}
		for _, recipient := range recipients {
			want.recipients = append(want.recipients, fingerprintOf(fmt.Sprint(recipient)))
		}
		secret, err := encryptSecret(recipients, want.ns, want.typ, "7")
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

func FuzzReadLabel(f *testing.F) {
	secret, _ := encryptSecret([]age.Recipient{newIdentity(f).Recipient()}, "shop", "string", "")
	raw := dearmored(secret)
	for _, args := range []string{" shop string", "", " shop", " ../shop string", " shop STRING", " shop string more"} {
		f.Add(strings.Replace(raw, " shop string", args, 1))
	}
	f.Fuzz(func(t *testing.T, raw string) {
		l := readLabel(armored(raw))
		if l.exists() && (!validNamespace(l.ns) || !typeNamePattern.MatchString(l.typ)) || !l.exists() && !l.mayInclude(nil) {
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
	ana, bo, slipped := newIdentity(t), newIdentity(t), newIdentity(t)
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

	// reseal asks on a terminal, even about a public key that the user added.
	s.wantInTerminal(1, "gains access to TOKEN", replyTo("[y/N]", "n\n"), "reseal", "unlabelled")
}

// TestUnlabelledSecretWithRedactedList checks that the current list does not stand in for a
// redacted one.
func TestUnlabelledSecretWithRedactedList(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	own, err := parseRecipients(s.newAgeKey("age.key"))
	if err != nil {
		t.Fatal(err)
	}
	ana, slipped := newIdentity(t), newIdentity(t)
	list := fmt.Sprint(own[0], " ", ana.Recipient())
	n.put(t, "app", recipientsKey, list)
	n.put(t, "app", "TOKEN", encryptUnlabelled(t, "hunter2", own[0], ana.Recipient()))
	n.put(t, "app", recipientsKey, fmt.Sprint(list, " ", slipped.Recipient()))
	s.okWithStderr("older backups", "", "redact", "app", recipientsKey, "-y")

	code, _, stderr := s.run("", "share", "app", "bo", newIdentity(t).Recipient().String(), "-y")
	if code != 1 || !strings.Contains(stderr, `run "confman reseal app" first`) {
		t.Errorf("share: got status %d, want 1 and a hint: %s", code, stderr)
	}
	s.okWithStderr("is on the list but does not get TOKEN", "", "unshare", "app", ana.Recipient().String(), "-y")
	for _, id := range []*age.X25519Identity{ana, slipped} {
		if _, ok := openWith(id, n.get(t, "app", "TOKEN").Value); ok {
			t.Errorf("%s can decrypt the secret", id.Recipient())
		}
	}
	s.mustRun("get", "app", "TOKEN")
}

func TestRecipientSequences(t *testing.T) {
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
	s, actor, ns := m.admin, "admin", m.pick(sharingNamespaces...)
	verb := m.pick("set", "copy", "undo", "share", "share", "unshare", "unshare", "reseal", "list")
	if m.r.IntN(5) < 2 {
		s, actor, ns = m.writer, "writer", "staging"
		verb = m.pick("set", "copy", "copy", "undo", "share", "unshare", "reseal", "list", "list", "list", "name")
	}
	person, key, past := m.pick("ana", "bo"), m.pick("A", "B"), "@"+m.pick(m.revisions...)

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
