// Tests of salts. checkHashChain also checks, for every cluster, that no event lacks one.

package main

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

var (
	saltField = regexp.MustCompile(`,"salt":"[^"]*"`)
	pinValue  = regexp.MustCompile(`Value":"\d{4}"`)
)

// A guesser tries to recover redacted PINs. It gets more help than a real one: the rest of each version
// of an event, including its other value.
type guesser struct {
	versions []string // the previous hash, a newline, and an event as it was at some time
}

// remember records the current version of each event, with and without its hash.
func (g *guesser) remember(t *testing.T, n *node) {
	previous := strings.Repeat("0", 64)
	for _, e := range n.auditLog(t, "") {
		text := e.raw
		if e.Redacted == nil {
			text = strings.Replace(text, hashPrefix+e.Hash+`"`, "", 1)
		}
		g.versions = uniqueStrings(g.versions, []string{previous + "\n" + text})
		previous = e.Hash
	}
}

// recover returns the PINs that a hash in fetched confirms. It tries every guess without a salt,
// and with each salt in fetched, also as the seed of another.
func (g *guesser) recover(fetched string) (pins []string) {
	hashes := map[[sha256.Size]byte]bool{}
	for _, text := range found(fetched, `([0-9a-f]{64})`) {
		b, _ := hex.DecodeString(text)
		hashes[[sha256.Size]byte(b)] = true
	}
	salts := found(fetched, `"(?:salt|seed)":"([^"]*)"`)
	for _, version := range g.versions {
		var id eventID
		fmt.Sscanf(version[65:], `{"id":"%d-%d"`, &id.Rev, &id.Index)
		fields := []string{""}
		for _, salt := range salts {
			fields = append(fields, `,"salt":"`+salt+`"`, `,"salt":"`+(&command{Seed: salt}).salt(id)+`"`)
		}
		for _, field := range fields {
			text := []byte(saltField.ReplaceAllLiteralString(version, field))
			for _, at := range pinValue.FindAllIndex(text, -1) {
				pins = append(pins, guessPIN(text, at[1]-len(`0000"`), hashes)...)
			}
		}
	}
	pins = uniqueStrings(pins)
	slices.Sort(pins)
	return pins
}

// guessPIN returns the PINs that give text one of the hashes, in place of the one at an offset.
func guessPIN(text []byte, offset int, hashes map[[sha256.Size]byte]bool) (pins []string) {
	text = slices.Clone(text)
	for guess := range 10_000 {
		pin := fmt.Appendf(text[offset:offset], "%04d", guess)
		if hashes[sha256.Sum256(text)] {
			pins = append(pins, string(pin))
		}
	}
	return pins
}

// redactPINs writes PINs in every way that an event can get a value, and redacts them. It returns the
// guesses that succeed afterwards, and what "confman redact" has printed to standard error.
func redactPINs(t *testing.T, n *node) (pins []string, stderr string) {
	t.Helper()
	var g guesser
	s := newShell(t, adminKey, n)
	redact := func() {
		g.remember(t, n)
		code, _, printed := s.run("", "redact", "-y", "bank", "PIN")
		if code != 0 {
			t.Fatalf("redact: got exit code %d: %s", code, printed)
		}
		stderr += printed
		g.remember(t, n)
	}

	n.patch(t, "bank", `{"OTHER":"stays","PIN":"1111"}`) // the salt of OTHER stays too
	first := n.lastEvent(t, "bank").Revision
	s.wantExit(0, "", "set bank PIN=2222 -revert 1s")
	eventually(t, waitTimeout, func() error {
		if e := n.lastEvent(t, "bank"); e.Actor != internalActor {
			return errors.New("the change has not reverted")
		}
		return nil
	})
	author := n.addKey(t, "ana", "admin")
	n.wantApproval(t, adminKey, n.propose(t, author, "bank", `{"PIN":"3333"}`), http.StatusOK)
	s.wantExit(0, "", fmt.Sprint("undo -y bank@", first))
	n.put(t, "bank", "PIN", "4444")
	redact() // keeps 4444, in an event whose digest stays in the log
	n.delete(t, "bank", "PIN")
	redact()

	fetched := text(t, n.backup(t, "").file)
	for _, path := range []string{"/api/v1/audit?limit=1000", "/api/v1/audit/bank?key=PIN", "/api/v1/verify", "/api/v1/cluster", "/health/ready"} {
		fetched += string(n.request(t, "GET", path, "").body)
	}
	return g.recover(fetched), stderr
}

// TestRedactedValueCannotBeGuessed tries every PIN against all that remains after a redaction.
func TestRedactedValueCannotBeGuessed(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	if pins, stderr := redactPINs(t, n); pins != nil || strings.Contains(stderr, "salt") {
		t.Errorf("recovered %q, and redact printed %q; want no PIN and no warning", pins, stderr)
	}
	if resp := n.request(t, "GET", "/api/v1/audit?omit-values", ""); saltField.Match(resp.body) {
		t.Errorf("omit-values: got %v, want no salt", resp)
	}
	c.verifyAuditLogs()
}

// wantNoSaltsLogged checks that a leader has named the node because of which it adds no salts.
func (n *node) wantNoSaltsLogged(t *testing.T, cause *node) {
	t.Helper()
	eventually(t, waitTimeout, func() error {
		if found(n.logOutput(), `(WARN.*salts.*node `+cause.id+`)`) == nil {
			return fmt.Errorf("%s has logged no warning about %s", n.id, cause.id)
		}
		return nil
	})
}

// TestFirstChangeWithNodeDown checks that a new cluster accepts writes without salts, and says so. It
// also shows that the guesses of TestRedactedValueCannotBeGuessed can succeed.
func TestFirstChangeWithNodeDown(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader, followers := c.roles()
	followers[0].stop()
	leader.put(t, "app", "k", "v")
	leader.wantNoSaltsLogged(t, followers[0])
	followers[0].start()
	c.waitReady()

	pins, stderr := redactPINs(t, leader)
	if want := []string{"1111", "2222", "3333", "4444"}; !slices.Equal(pins, want) {
		t.Errorf("recovered %q, want %q", pins, want)
	}
	mustContain(t, oneLine.Replace(stderr), "no salt")
}

// TestSaltsStartWithFirstChange checks that only a change raises the format of a new cluster, whatever
// its op, and that opSalt takes no revision.
func TestSaltsStartWithFirstChange(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.request(t, "PUT", keyPath("app", "k")+"?dry-run", `{"value":"v"}`)
	n.request(t, "PUT", keyPath("app", "k"), `{"value":"v"}`, "If-Match", `"7"`)
	n.request(t, "DELETE", keyPath("app", "k"), "")
	n.request(t, "PATCH", "/api/v1/config/app", `{"k":null}`)
	n.request(t, "DELETE", "/api/v1/keys/nobody", "")
	n.stop()
	if state, err := peekAppliedState(n.data); err != nil || state.Revision != 0 || state.format != 1 {
		t.Fatalf("after refused writes: got %+v, %v; want format 1", state, err)
	}

	c.start()
	n.addKey(t, "ci", "reader")
	if e := n.lastEvent(t, ""); e.Revision != 1 || e.Salt == "" || n.backup(t, "").revision != 1 {
		t.Errorf("got %s, want a salted event and a backup at revision 1", e.raw)
	}
}

// TestSaltsOfStoredClusters checks that a cluster salts its events only if its data or its backup did.
func TestSaltsOfStoredClusters(t *testing.T) {
	t.Parallel()
	for sample, want := range map[string]bool{"6-single": false, "7-single": true} {
		for _, mode := range []string{"rebuilt", "restored"} {
			n := openSample(t, sample, mode)
			n.put(t, "app", "k", "v")
			if e := n.lastEvent(t, "app"); (e.Salt != "") != want {
				t.Errorf("%s, %s: got %s, want a salt = %t", sample, mode, e.raw, want)
			}
		}
	}
}

// TestEmptyStoreMayLag checks that a node does not take its cluster for new until it has applied
// the log.
func TestEmptyStoreMayLag(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "b")
	pollUntil(t.Context(), func() bool { return n.raft.Load().State() == raft.Leader })
	go n.drainQueue()
	_, err := n.propose(setCommand("app", "k", "v"), time.Now().Add(waitTimeout))
	if state := n.store.applied(); !errors.Is(err, errNoLeader) || state.format != 1 || state.Revision != 0 {
		t.Errorf("got %v and %+v, want a refusal that changes nothing", err, state)
	}
}

// TestSaltIsNoChange checks that a server whose first write was cut short still counts as unused.
func TestSaltIsNoChange(t *testing.T) {
	t.Parallel()
	if mayChangeState(newTestStore(t, t.TempDir()).entry(&command{Op: opSalt})) {
		t.Error("opSalt counts as a change")
	}
}

// newMixedLog returns a store that has unsalted and salted events, some of them redacted once or twice.
func newMixedLog(t *testing.T) *testStore {
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("app", "k", "1"), setCommand("app", "old", "1"), setCommand("app", "old", "2"), &command{Op: opSalt})
	for i, c := range []*command{
		setCommand("app", "k", "2"), redactCommand("app", "k", 10), redactCommand("app", "old", 10),
		setCommand("app", "k", "3"), redactCommand("app", "k", 10), setCommand("app", "new", "1"),
	} {
		c.Seed = fmt.Sprint(i)
		ts.apply(c)
	}
	return ts
}

// TestRedactReportsUnsaltedEvents checks the warning in a log that has both kinds. An event stays
// guessable after its first redaction, so its second one warns too.
func TestRedactReportsUnsaltedEvents(t *testing.T) {
	t.Parallel()
	ts := newMixedLog(t)
	for key, want := range map[string]bool{"old": true, "k": false, "new": false} {
		remove := deleteCommand("app", key)
		remove.Seed = key
		notes := ts.apply(remove, redactCommand("app", key, 10))[1].redaction.Notes
		if (notes != nil) != want {
			t.Errorf("%s: got the notes %q, want a warning = %t", key, notes, want)
		}
	}
	ts.verify()
}
