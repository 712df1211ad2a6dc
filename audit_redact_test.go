// Tests of redaction. testdata/script/redact.txtar covers the API and the CLI, and
// TestReplicasConverge that replicas stay identical.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
)

// storedRecords returns every record of the store, concatenated.
func (ts *testStore) storedRecords() (all []byte) {
	err := ts.st.db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(_, value []byte) error { all = append(all, value...); return nil })
		})
	})
	if err != nil {
		ts.tb.Fatal(err)
	}
	return all
}

// TestRedactModel applies random changes, reverts, trims and redactions. A redacted value must be
// in no record, every other past value must stay readable, and the hash chain must stay valid.
func TestRedactModel(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	g := &commandGen{seededRand(t), ts}
	keys := []string{"a", "b", "c"}
	type write struct {
		key string
		rev uint64
	}
	values := map[write]string{} // every value that a key has had; each set uses a new one
	redacted := map[write]bool{}
	current := func(key string) *entry {
		e, _ := inView(ts.st, func(v *view) *entry { return v.entry("app", key) })
		return e
	}
	states := map[write]write{} // the write that was current at each revision

	ts.apply(&command{Op: "describe", NS: "app"})
	for step := range rounds(200, 3000) {
		key := g.pick(keys...)
		switch n := g.IntN(20); {
		case n < 11:
			c := setCommand("app", key, fmt.Sprintf("<%d>", step))
			if n < 2 {
				c = deleteCommand("app", key)
			}
			if other := g.pick(keys...); key < other {
				c.Op, c.Changes = "patch", append(c.Changes, change{other, new(fmt.Sprintf("<%d+>", step)), "string"})
			}
			if g.IntN(2) == 0 {
				c.RevertsAt = ts.now
			}
			ts.apply(c)
		case n < 16:
			ts.apply(&command{Op: opName(g.pick("revert", "revert", "keep")), NS: "app", Revert: g.pendingRevert()})
		default:
			var cmds []*command
			state := ts.st.applied()
			if n == 16 { // in the same transaction
				cmds = append(cmds, ts.trimCommand(state.Trimmed.Rev+g.Uint64N(state.Revision-state.Trimmed.Rev)))
			}
			for want := -1; want != 0; cmds = nil {
				limit := 1 + g.IntN(4)
				res := ts.apply(append(cmds, redactCommand("app", key, limit))...)[len(cmds)]
				if errors.Is(res.err, errNotFound) {
					break
				}
				r := res.redaction
				isMiscounted := want > 0 && r.Events+int(r.Remaining) != want
				if r.Events > limit || isMiscounted {
					t.Fatalf("step %d: got %+v, want at most %d of %d events", step, r, limit, want)
				}
				want = int(r.Remaining)
			}
			e, stored := current(key), ts.storedRecords()
			for w, value := range values {
				if w.key == key && (e == nil || e.Revision != w.rev) {
					redacted[w] = true
					if (e == nil || e.Value != value) && bytes.Contains(stored, []byte(value)) {
						t.Fatalf("step %d: the value of %v is still stored", step, w)
					}
				}
			}
			ts.verify()
		}

		rev := ts.st.applied().Revision
		for _, key := range keys {
			if e := current(key); e != nil {
				if !strings.HasPrefix(e.Value, "<") {
					t.Fatalf("step %d: %s has the value %q, which nobody set", step, key, e.Value)
				}
				values[write{key, e.Revision}] = e.Value
				states[write{key, rev}] = write{key, e.Revision}
			}
		}
		trimmed := ts.st.applied().Trimmed.Rev
		past := write{key, trimmed + g.Uint64N(rev-trimmed+1)}
		w, known := states[past]
		got, err := inView(ts.st, func(v *view) *entry {
			r, _ := v.recordAt("app", key, past.rev)
			return r.entry()
		})
		isGone := errors.Is(err, errGone)
		hasValue := got != nil && got.Value == values[w]
		isExpected := hasValue && !isGone
		if redacted[w] {
			isExpected = isGone
		}
		if known && !isExpected {
			t.Fatalf("step %d: read of %v: got %+v, %v; want %q, redacted %t", step, past, got, err, values[w], redacted[w])
		}
	}
}

// TestRedactReverts checks what pending reverts do after a redaction.
func TestRedactReverts(t *testing.T) {
	t.Parallel()
	// In a script, ~ sets a temporary value, - deletes temporarily, ! redacts, and a number reverts
	// that revision. Any other word sets a permanent value. The key "other" changes along with k.
	for script, want := range map[string]string{
		"old ~B ! 2":          "B",
		"old - ! 2":           "",
		"old ~B ~C ! 3 2":     "C",
		"old ~B ~C ! 2 3":     "C",
		"old ~B ! ~C 4":       "B", // B has become permanent
		"old ~B ! ~C 2 4":     "B",
		"~old ! 1":            "", // no value is needed to delete the key
		"~old ~B ! 2":         "",
		"~old ~B ! 1 2":       "",
		"old new ! ~B 4":      "new",
		"old ~B new ! ~C 2 5": "new",
	} {
		ts := newTestStore(t, t.TempDir())
		for _, word := range strings.Fields(script) {
			value, temporary := strings.CutPrefix(word, "~")
			c := &command{Op: "patch", NS: "app", Changes: []change{{"k", &value, "string"}, {"other", new(fmt.Sprint(ts.index)), "string"}}}
			if rev, err := strconv.ParseUint(word, 10, 64); err == nil {
				c = &command{Op: "revert", Revert: rev}
			} else if word == "!" {
				c = redactCommand("app", "k", 10)
			} else if word == "-" {
				c.Changes[0].Value, temporary = nil, true
			}
			if temporary {
				c.RevertsAt = ts.now
			}
			ts.apply(c)
		}
		if got, err := inView(ts.st, func(v *view) string { return v.valueOrEmpty("app", "k") }); got != want || err != nil {
			t.Errorf("%s: got %q (%v), want %q", script, got, err, want)
		}
	}
}

// TestRedactFailsPlannedUndo checks that a write whose changes were computed before a redaction is
// not applied after it.
func TestRedactFailsPlannedUndo(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("app", "k", "old"), setCommand("app", "k", "new"))
	undo := setCommand("app", "k", "old")
	undo.Op = "patch"
	undo.If, _ = inView(ts.st, func(v *view) condition { pin, _ := v.pinNamespace("app", condition{}); return pin })
	if err := ts.apply(redactCommand("app", "k", 10), undo)[1].err; !errors.Is(err, errPrecondition) {
		t.Errorf("got %v, want errPrecondition", err)
	}
}

// TestRedactDuringCopy checks that a copy to another namespace never stores a value after its
// redaction.
func TestRedactDuringCopy(t *testing.T) {
	t.Parallel()
	n, _ := startCluster(t, 1).roles()
	revision := func(resp *httpResponse) uint64 {
		var doc struct{ Revision uint64 }
		if err := json.Unmarshal(resp.body, &doc); err != nil {
			t.Fatal(err)
		}
		return doc.Revision
	}
	for i := range 30 {
		ns := fmt.Sprint("app", i)
		leak := revision(n.request(t, "PUT", "/api/v1/config/"+ns+"/k", `{"value":"leaked"}`))
		n.put(t, ns, "k", "rotated")
		redaction := make(chan *httpResponse, 1)
		go func() {
			resp, _ := do("POST", n.url+"/api/v1/redact/"+ns+"?key=k", adminKey, "")
			redaction <- resp
		}()
		copied := n.request(t, "PATCH", fmt.Sprintf("/api/v1/config/%s-copy?from=%[1]s@%d&key=k", ns, leak), "")
		redacted := <-redaction
		if redacted == nil || redacted.status != http.StatusOK {
			t.Fatalf("redact: got %v, want 200", redacted)
		}
		if copied.status != http.StatusGone && (copied.status != http.StatusOK || revision(copied) > revision(redacted)) {
			t.Fatalf("copy: got %v, want 410 or a revision before %v", copied, redacted)
		}
	}
}

// TestRedactedListHasNoAuthor checks that the last editor of a redacted list is not taken to have
// added all of its public keys.
func TestRedactedListHasNoAuthor(t *testing.T) {
	t.Parallel()
	h := listHistory{{Actor: "ana", OldValue: new(redactionPlaceholder), NewValue: new("age1a"), Redacted: redactionMark{3, true, false}}}
	if e := h.addition("age1a"); e.Actor != "" {
		t.Errorf("got the author %s, want none", e.Actor)
	}
	if keys := h.publicKeys(); !slices.Equal(keys, []string{"age1a"}) {
		t.Errorf("got the public keys %q, want only age1a", keys)
	}
}

// A tamperedLog is a store whose audit log a test rewrites. Key k was set in revisions 2, 4 and 6,
// and redacted in 5 and 7.
type tamperedLog struct {
	*testStore
	original, redactedOnce string // earlier versions of event 4
}

func newTamperedLog(t *testing.T) *tamperedLog {
	l := &tamperedLog{testStore: newTestStore(t, t.TempDir())}
	l.apply(setCommand("app", "x", "1"), setCommand("app", "k", "one"), setCommand("app", "x", "2"), setCommand("app", "k", "two"))
	l.original = l.text(4)
	l.apply(redactCommand("app", "k", 10))
	l.redactedOnce = l.text(4)
	l.apply(setCommand("app", "k", "three"), redactCommand("app", "k", 10), setCommand("app", "x", "3"))
	return l
}

// text returns the JSON of a revision's event.
func (l *tamperedLog) text(rev uint64) string {
	text, _ := inView(l.st, func(v *view) string { return string(v.mustEvent(eventID{rev, 0}).json) })
	return text
}

// put replaces the JSON of a revision's event, with a valid checksum.
func (l *tamperedLog) put(rev uint64, text string) {
	l.tamper(func(tx *bbolt.Tx) error {
		b := &batch{view: view{tx: tx}}
		e := b.mustEvent(eventID{rev, 0})
		e.json = []byte(text)
		b.putEvent(e)
		return nil
	})
}

func (l *tamperedLog) replace(rev uint64, old, new string) {
	l.put(rev, strings.Replace(l.text(rev), old, new, 1))
}

// hash returns the hash that a revision's event claims.
func (l *tamperedLog) hash(rev uint64) [32]byte {
	return (&eventRecord{json: []byte(l.text(rev))}).hash()
}

// rehash makes the hash of a revision's event match its content.
func (l *tamperedLog) rehash(rev uint64) {
	text, _, _ := strings.Cut(l.text(rev), hashPrefix)
	l.put(rev, fmt.Sprintf("%s%s%x%s", text, hashPrefix, hashEvent(l.hash(rev-1), []byte(text+"}")), hashSuffix))
}

// tamperings modify a redacted audit log without changing its last hash.
var tamperings = map[string]func(*tamperedLog){
	"actor of a redacted event": func(l *tamperedLog) { l.replace(2, "ops@test", "eve@test") },
	"value that was kept":       func(l *tamperedLog) { l.replace(6, "three", "other") },
	"placeholder":               func(l *tamperedLog) { l.replace(2, "(redacted)", "other") },
	"event before a redacted one": func(l *tamperedLog) {
		l.replace(3, "ops@test", "eve@test")
		l.rehash(3)
	},
	"mark without a redaction": func(l *tamperedLog) {
		l.replace(3, hashPrefix, `,"redacted":{"revision":5,"oldValue":true,"newValue":true}`+hashPrefix)
	},
	"original event":     func(l *tamperedLog) { l.put(4, l.original) },
	"outdated redaction": func(l *tamperedLog) { l.put(4, l.redactedOnce) },
	"digest": func(l *tamperedLog) {
		old := redactedDigest(l.hash(1), []byte(l.text(2)))
		l.replace(2, "ops@test", "eve@test")
		l.replace(5, old, redactedDigest(l.hash(1), []byte(l.text(2))))
	},
}

// TestRedactTampering checks that a redaction hides no other modification of the audit log.
func TestRedactTampering(t *testing.T) {
	t.Parallel()
	verify := func(l *tamperedLog) (res struct{ OK bool }) {
		if err := json.Unmarshal(serveGet(t, newReadOnlyServer(l.testStore), "/api/v1/verify?stale").body, &res); err != nil {
			t.Fatal(err)
		}
		return res
	}
	l := newTamperedLog(t)
	if !verify(l).OK {
		t.Error("an intact log failed verification")
	}
	stream := serveGet(t, newReadOnlyServer(l.testStore), "/api/v1/audit/app?stale&since=0", "Accept", "text/event-stream").body
	if got := found(string(stream), `"(one|two|three)"`); !slices.Equal(got, []string{"three"}) {
		t.Errorf("got the values %q from the event stream, want only the current one", got)
	}
	for name, tamper := range tamperings {
		l := newTamperedLog(t)
		tamper(l)
		if verify(l).OK {
			t.Errorf("%s: the modification was not detected", name)
		}
	}

	l.replace(3, "ops@test", "eve@test")
	if _, err := l.st.apply(l.logEntries(redactCommand("app", "x", 10))); !errors.Is(err, errCorrupt) {
		t.Errorf("redacting a modified event: got %v, want errCorrupt", err)
	}
}

// TestBackupOmitsRemovedValues checks that a backup has no trace of redacted values, and of trimmed
// ones only what a pending revert restores.
func TestBackupOmitsRemovedValues(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	temporary := func(key, value string) *command {
		c := setCommand("app", key, value)
		c.RevertsAt = math.MaxInt64
		return c
	}
	ts.apply(setCommand("app", "temporary", "1"), temporary("temporary", "2"))
	ts.apply(setCommand("app", "a", strings.Repeat("trimmed", 10_000)), setCommand("app", "a", "1"))
	// One revert is superseded, and the other is active.
	ts.apply(setCommand("app", "b", strings.Repeat("hunter", 10_000)), temporary("b", "2"))
	ts.apply(setCommand("app", "b", "hunter2"), temporary("b", "1"))
	ts.apply(patchRange("large", 0, 30, strings.Repeat("x", 150_000))) // needs several transactions
	ts.apply(ts.trimCommand(4), redactCommand("app", "b", 10))

	backup := serveGet(t, newReadOnlyServer(ts), "/api/v1/backup?stale").body
	for _, value := range []string{"trimmed", "hunter"} {
		if !strings.Contains(text(t, ts.st.path()), value) {
			t.Errorf("state.db lacks %q, so the test proves nothing", value)
		}
		if bytes.Contains(backup, []byte(value)) {
			t.Errorf("the backup contains %q", value)
		}
	}
	restored := newTestStore(t, t.TempDir())
	_, state, _ := bytes.Cut(backup, []byte("\n"))
	if err := restored.st.restore(bytes.NewReader(state)); err != nil {
		t.Fatal(err)
	}
	checkStoresEqual(t, ts.st, restored.st)
}

// TestRedactCluster checks that a node that replays redactions reaches the same state.
func TestRedactCluster(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader, followers := c.roles()
	leader.put(t, "app", "k", "leaked")
	leader.put(t, "app", "k", "rotated")
	const path = "/api/v1/redact/app?key=k"

	if resp := followers[1].request(t, "POST", path, ""); resp.status != http.StatusOK {
		t.Errorf("first redaction: got %v, want 200", resp)
	}

	followers[0].stop()
	leader.put(t, "app", "k", "again")
	if resp := leader.request(t, "POST", path, ""); !bytes.Contains(resp.body, []byte(`"events":2`)) {
		t.Errorf("second redaction: got %v, want 2 events", resp)
	}
	if err := os.Remove(filepath.Join(followers[0].data, "state.db")); err != nil {
		t.Fatal(err)
	}
	followers[0].start()
	c.verifyAuditLogs()
}

// TestRedactRenamesModel plays random writes, renames and trims. However small its batches, a
// redaction must then cover exactly the names that the key has had and that are still unused.
func TestRedactRenamesModel(t *testing.T) {
	t.Parallel()
	r, ts := seededRand(t), newTestStore(t, t.TempDir())
	keys := []string{"a", "b", "c", "d", "e", "f"}
	type rename struct {
		from string
		rev  uint64
	}
	for round := range 40 {
		ns := fmt.Sprint("ns", round)
		values, changedAt := map[string]string{}, map[string]uint64{}
		carried, received := map[string][]rename{}, map[string][]rename{} // by its current value, and ever
		var target string
		var first, last uint64
		for i := range 14 {
			key, to := keys[r.IntN(len(keys))], keys[r.IntN(len(keys))]
			value := values[key]
			switch {
			case value == "" || r.IntN(4) == 0:
				values[key] = fmt.Sprint("value", i)
				last = ts.apply(setCommand(ns, key, values[key]))[0].rev
			case values[to] != "":
				values[key], carried[key] = "", nil
				last = ts.apply(deleteCommand(ns, key))[0].rev
			default:
				changes := []change{{Key: key}, {to, &value, "string"}}
				slices.SortFunc(changes, func(a, b change) int { return strings.Compare(a.Key, b.Key) })
				last = ts.apply(&command{Op: opPatch, NS: ns, Changes: changes})[0].rev
				values[to], carried[to] = value, slices.Concat(carried[key], []rename{{key, last}})
				values[key], carried[key] = "", nil
				received[to] = append(received[to], carried[to]...)
				changedAt[to], target = last, to
			}
			changedAt[key] = last
			if i == 0 {
				first, target = last, key
			}
		}
		trimmed := first + uint64(r.IntN(8))
		if round%2 == 0 && changedAt[target] > trimmed {
			ts.apply(ts.trimCommand(trimmed))
		} else {
			trimmed = 0
		}

		var want, got []string
		for _, x := range received[target] {
			if x.from != target && x.rev == changedAt[x.from] && x.rev > trimmed {
				want = append(want, x.from)
			}
		}
		for {
			var plan *redaction
			if err := ts.st.view(func(v *view) (err error) { plan, err = v.redaction(ns, target); return err }); err != nil {
				t.Fatal(err)
			}
			res := plan.result(*ts.apply(redactCommand(ns, plan.steps[0].args.Key, 1+r.IntN(3)))[0].redaction)
			got = append(got, res.FormerNames...)
			if res.Remaining == 0 {
				break
			}
		}
		want = uniqueStrings(want)
		slices.Sort(want)
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Fatalf("%s/%s: got the former names %q, want %q", ns, target, got, want)
		}
	}
	ts.verify()
}

// TestRedactRenameDuringPrompt checks that redact spares a former name that its preview did not list.
func TestRedactRenameDuringPrompt(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "redact-prompt"
	n.put(t, ns, "old", "precious")
	n.put(t, ns, "key", "hunter")
	n.delete(t, ns, "key")
	confirm := replyTo(defaultNo, "y\n")
	code, out := newShell(t, adminKey, n).runInTerminal(func(printed string) string {
		reply := confirm(printed)
		if reply != "" {
			n.patch(t, ns, `{"old":null,"key":"precious"}`)
		}
		return reply
	}, "redact", ns, "key")
	if code != 1 || n.lastEvent(t, ns).Action == actionRedact {
		t.Errorf("got status %d, want 1 and no redaction: %s", code, out)
	}
}
