// Tests of the audit log: events and their hashes, past versions of keys, listing, and retention.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// A storeModel is a naive reference implementation of the store.
type storeModel struct {
	rev        uint64
	trimmed    int                   // number of leading events that were trimmed
	events     []eventDoc            // including trimmed ones; hashes are copied from the store
	states     map[string][]keyState // by namespace/key, oldest first
	namespaces map[string]*nsMeta    // existing namespaces only
	etags      map[string]string     // listings by namespace, prefix and ETag
}

// A keyState is the state of a key after an event.
type keyState struct {
	id    eventID
	entry *entry // nil if the key was deleted
}

func newStoreModel() *storeModel {
	return &storeModel{states: map[string][]keyState{}, namespaces: map[string]*nsMeta{}, etags: map[string]string{}}
}

// current returns the entry of a key, or nil.
func (m *storeModel) current(name string) *entry {
	if all := m.states[name]; len(all) > 0 {
		return all[len(all)-1].entry
	}
	return nil
}

// entryAt returns the entry of a key as of rev, or nil.
func (m *storeModel) entryAt(name string, rev uint64) (e *entry) {
	for _, s := range m.states[name] {
		if s.id.Rev <= rev {
			e = s.entry
		}
	}
	return e
}

// keyCount counts the keys of a namespace.
func (m *storeModel) keyCount(ns string) (n int) {
	for name := range m.states {
		if strings.HasPrefix(name, ns+"/") && m.current(name) != nil {
			n++
		}
	}
	return n
}

// lastTrimmed returns the ID of the newest trimmed event.
func (m *storeModel) lastTrimmed() eventID {
	if m.trimmed == 0 {
		return eventID{}
	}
	return mustParseEventID(m.events[m.trimmed-1].ID)
}

// mustParseEventID parses an ID such as "42-0".
func mustParseEventID(s string) (id eventID) {
	fmt.Sscanf(s, "%d-%d", &id.Rev, &id.Index)
	return id
}

// apply applies c to the model. It returns false if the store should reject c.
func (m *storeModel) apply(c *command) bool {
	next := eventID{m.rev + 1, 0}
	timestamp := formatTime(c.Time)
	addEvent := func(e eventDoc) {
		e.ID = next.String()
		e.Revision = next.Rev
		e.Timestamp = timestamp
		e.Actor = c.Actor
		e.Comment = c.Comment
		e.CorrelationID = c.CorrelationID
		e.Source = c.Source
		m.events = append(m.events, e)
		m.rev = next.Rev
		next.Index++
	}
	meta := m.namespaces[c.NS]
	switch c.Op {
	case "set", "delete", "patch":
		if c.Op == "delete" && m.current(c.NS+"/"+c.Changes[0].Key) == nil {
			return false
		}
		for _, ch := range c.Changes {
			name := c.NS + "/" + ch.Key
			old := m.current(name)
			staysAbsent := ch.Value == nil && old == nil
			staysPresent := ch.Value != nil && old != nil
			keepsValue := staysPresent && old.Value == *ch.Value && old.Type == ch.Type
			if staysAbsent || keepsValue {
				continue
			}
			e := eventDoc{Action: "config.set", Namespace: c.NS, Key: ch.Key, Type: ch.Type, Version: 1, NewValue: ch.Value}
			if old != nil {
				e.OldValue, e.Version = &old.Value, old.Version+1
			}
			state := keyState{id: next}
			if ch.Value == nil {
				e.Action = "config.delete"
				e.Type = old.Type
				e.Version = old.Version
			} else {
				state.entry = &entry{c.NS, ch.Key, *ch.Value, ch.Type, e.Version, next.Rev, timestamp, c.Actor}
			}
			addEvent(e)
			m.states[name] = append(m.states[name], state)
			if meta == nil {
				meta = &nsMeta{Owner: c.Actor}
				m.namespaces[c.NS] = meta
			}
		}
	case "describe":
		e := eventDoc{Action: "namespace.set", Namespace: c.NS, Type: "json", NewValue: c.Meta.eventValue()}
		if meta != nil {
			e.OldValue = meta.eventValue()
		}
		m.namespaces[c.NS] = &c.Meta
		addEvent(e)
	case "drop":
		if meta == nil || m.keyCount(c.NS) > 0 {
			return false
		}
		addEvent(eventDoc{Action: "namespace.delete", Namespace: c.NS, Type: "json", OldValue: meta.eventValue()})
		delete(m.namespaces, c.NS)
	case "trim":
		from := m.trimmed
		for m.events[m.trimmed].Revision <= c.Trim.Through {
			m.trimmed++
			if m.trimmed == len(m.events) {
				break
			}
		}
		value := fmt.Sprintf(`{"through":%d,"events":%d,"hash":"%s"}`,
			c.Trim.Through, m.trimmed-from, m.events[m.trimmed-1].Hash)
		addEvent(eventDoc{Action: "audit.trim", Type: "json", NewValue: &value})
	}
	return true
}

// fastDiff is cmp.Diff with a fast path for equal values.
func fastDiff(want, got any) string {
	if reflect.DeepEqual(want, got) {
		return ""
	}
	return cmp.Diff(want, got)
}

// check compares a store with the model: every event, and every version of every key.
func (m *storeModel) check(v *view, r *rand.Rand) error {
	state := v.appliedState()
	retained := len(m.events) - m.trimmed
	if state.Revision != m.rev || state.Trimmed != m.lastTrimmed() || state.Events != uint64(retained) {
		return fmt.Errorf("got state %+v, want revision %d with %d events after %v", state, m.rev, retained, m.lastTrimmed())
	}
	if err := m.checkEvents(v, state, r); err != nil {
		return err
	}
	for name := range m.states {
		if err := m.checkKey(v, name, r); err != nil {
			return fmt.Errorf("key %s: %w", name, err)
		}
	}
	for _, ns := range modelNamespaces {
		for _, prefix := range []string{"a", "a/", "b"} {
			if err := errors.Join(m.checkETag(v, ns, prefix), m.checkPast(v, ns, prefix, r)); err != nil {
				return fmt.Errorf("prefix %s of %s: %w", prefix, ns, err)
			}
		}
	}
	v.verifyAll()
	v.verifyChainTail()
	return nil
}

func (m *storeModel) checkEvents(v *view, state *appliedState, r *rand.Rand) error {
	retained, n := m.events[m.trimmed:], 0
	for e := range v.eventsAfter(eventID{}) {
		if n == len(retained) {
			return fmt.Errorf("unexpected event %v", e.id)
		}
		want := &retained[n]
		n++
		if want.raw == "" { // not seen before
			var got eventDoc
			if err := json.Unmarshal(e.json, &got); err != nil {
				return err
			}
			want.Hash = got.Hash // the whole chain is checked below
			if diff := cmp.Diff(*want, got, cmp.AllowUnexported(eventDoc{})); diff != "" {
				return fmt.Errorf("event %v (-model +store):\n%s", e.id, diff)
			}
			want.raw = string(e.json)
		} else if want.raw != string(e.json) {
			return fmt.Errorf("event %v changed: got %s, want %s", e.id, e.json, want.raw)
		}
	}
	if n < len(retained) {
		return fmt.Errorf("event %s is missing", retained[n].ID)
	}
	if err := checkHashChain(retained, readyDoc{Revision: state.Revision, Hash: fmt.Sprintf("%x", state.Hash)}); err != nil {
		return err
	}

	// Iterate from a random position in both directions, with and without a namespace.
	from := eventID{r.Uint64N(m.rev + 2), uint16(r.IntN(3))}
	ids := func(ns string, keep func(eventID) bool) (all []string) {
		for _, e := range retained {
			if (ns == "" || e.Namespace == ns) && keep(mustParseEventID(e.ID)) {
				all = append(all, e.ID)
			}
		}
		return all
	}
	var after []string
	for e := range v.eventsAfter(from) {
		after = append(after, e.id.String())
	}
	if diff := fastDiff(ids("", from.before), after); diff != "" {
		return fmt.Errorf("events after %v (-model +store):\n%s", from, diff)
	}
	for _, ns := range append(modelNamespaces, "") {
		var backward []string
		for e := range v.eventsBackward(ns, from) {
			backward = append(backward, e.id.String())
		}
		slices.Reverse(backward)
		if diff := fastDiff(ids(ns, func(id eventID) bool { return !from.before(id) }), backward); diff != "" {
			return fmt.Errorf("events of %q up to %v (-model +store):\n%s", ns, from, diff)
		}
	}
	return nil
}

func (m *storeModel) checkKey(v *view, name string, r *rand.Rand) error {
	ns, key, _ := strings.Cut(name, "/")
	states, trimmed := m.states[name], m.lastTrimmed()
	latest := states[len(states)-1]
	rec := v.record(bucketEntries, entryKey(ns, key))
	if (rec != nil) != (latest.entry != nil) {
		return fmt.Errorf("got exists=%t, want %t", rec != nil, latest.entry != nil)
	}
	if rec != nil {
		if diff := fastDiff(latest.entry, rec.entry()); diff != "" {
			return fmt.Errorf("(-model +store)\n%s", diff)
		}
		for version := uint64(1); version < rec.version; version++ {
			i := len(states) - 1 - int(rec.version-version)
			got, err := v.entryVersion(rec, version)
			if trimmed.before(states[i+1].id) { // a version is stored in the event that replaced it
				if diff := fastDiff(states[i].entry, got); diff != "" || err != nil {
					return fmt.Errorf("version %d (-model +store): %v\n%s", version, err, diff)
				}
			} else if !errors.Is(err, errGone) {
				return fmt.Errorf("trimmed version %d: got %+v, %v, want errGone", version, got, err)
			}
		}
		if got, err := v.entryVersion(rec, rec.version+1); !errors.Is(err, errNotFound) {
			return fmt.Errorf("future version: got %+v, %v, want errNotFound", got, err)
		}
	} else if rec = v.record(bucketDeleted, entryKey(ns, key)); (rec != nil) != trimmed.before(latest.id) {
		return fmt.Errorf("deleted at %v, trimmed up to %v: got tombstone %+v", latest.id, trimmed, rec)
	}

	// Read random past revisions, across deletions and recreations.
	for range 3 {
		rev := trimmed.Rev + r.Uint64N(m.rev-trimmed.Rev+1)
		rec, err := v.recordAt(ns, key, rev)
		if diff := fastDiff(m.entryAt(name, rev), rec.entry()); diff != "" || err != nil {
			return fmt.Errorf("at revision %d (-model +store): %v\n%s", rev, err, diff)
		}
	}
	return nil
}

// checkPast compares the entries under a prefix as of a random revision.
func (m *storeModel) checkPast(v *view, ns, prefix string, r *rand.Rand) error {
	rev := m.lastTrimmed().Rev + r.Uint64N(m.rev-m.lastTrimmed().Rev+1)
	want, got := []entry{}, []entry{}
	for _, name := range slices.Sorted(maps.Keys(m.states)) {
		if e := m.entryAt(name, rev); e != nil && strings.HasPrefix(name, ns+"/"+prefix) {
			want = append(want, *e)
		}
	}
	records, err := v.entriesAt(ns, prefix, "", rev)
	if err != nil {
		return err
	}
	for r := range records {
		got = append(got, *r.entry())
	}
	if diff := fastDiff(want, got); diff != "" {
		return fmt.Errorf("at revision %d (-model +store):\n%s", rev, diff)
	}
	return nil
}

// checkETag checks that two different listings never share an ETag.
func (m *storeModel) checkETag(v *view, ns, prefix string) error {
	rev := v.prefixRevision(ns, prefix)
	var list strings.Builder
	for _, name := range slices.Sorted(maps.Keys(m.states)) {
		if e := m.current(name); e != nil && strings.HasPrefix(name, ns+"/"+prefix) {
			fmt.Fprintf(&list, "%s at %d, ", name, e.Revision)
		}
	}
	id := fmt.Sprintf("%s/%s at %d", ns, prefix, rev)
	if prev, ok := m.etags[id]; ok && prev != list.String() {
		return fmt.Errorf("ETag %d is shared by %q and %q", rev, prev, &list)
	}
	m.etags[id] = list.String()
	return nil
}

// These names are adjacent in the store's sort order.
var (
	modelNamespaces = []string{"ap", "app"}
	modelKeys       = strings.Fields("a a.b a/b ab b b/a \u00fc")
)

// randomCommand returns a random command that the model supports.
func (m *storeModel) randomCommand(r *rand.Rand) *command {
	c := &command{
		NS: modelNamespaces[r.IntN(len(modelNamespaces))], Actor: fmt.Sprintf("ops \"%d\"", r.IntN(3)),
		Source: "::1", Comment: "why <", CorrelationID: fmt.Sprint(r.IntN(100)),
	}
	randomChange := func(key string, deleteTenths int) change {
		if r.IntN(10) < deleteTenths {
			return change{Key: key}
		}
		v := fmt.Sprint(r.IntN(4), "\x00\"\u2028")
		return change{Key: key, Value: &v, Type: []string{"string", "toml"}[r.IntN(2)]}
	}
	switch kind := r.IntN(19); {
	case kind < 10:
		c.Op, c.Changes = "set", []change{randomChange(modelKeys[r.IntN(len(modelKeys))], 0)}
	case kind < 14:
		c.Op, c.Changes = "delete", []change{{Key: modelKeys[r.IntN(len(modelKeys))]}}
	case kind < 16:
		c.Op = "patch"
		for _, key := range modelKeys {
			if r.IntN(2) == 0 {
				c.Changes = append(c.Changes, randomChange(key, 5))
			}
		}
	case kind == 16:
		c.Op, c.Meta = "describe", nsMeta{fmt.Sprint(r.Uint64()), "team"}
	case kind == 17:
		c.Op = "drop"
	case m.rev > m.lastTrimmed().Rev:
		c.Op, c.NS = "trim", ""
		after := m.lastTrimmed().Rev
		c.Trim = &trimRequest{After: after, Through: after + 1 + r.Uint64N(m.rev-after)/(1+r.Uint64N(8))}
	default:
		return m.randomCommand(r)
	}
	return c
}

// TestStoreModel applies random commands and compares the store with the model after each one. A
// second store applies the same log in different transactions and must end up identical.
func TestStoreModel(t *testing.T) {
	skipIfShort(t)
	sequentialTest(t)
	t.Parallel()
	steps := 600
	if os.Getenv("CONFMAN_LONG") != "" {
		steps = 20_000
	}
	r := seededRand(t)
	m := newStoreModel()
	ts := newTestStore(t, t.TempDir())
	other := newTestStore(t, t.TempDir())
	var logs []*raft.Log // not yet applied to the second store
	applied := map[string]int{}
	for step := range steps {
		c := m.randomCommand(r)
		switch step % 50 { // a namespace is rarely empty by chance
		case 48:
			c = deleteKeys("app", modelKeys...)
		case 49:
			c = &command{Op: "drop", NS: "app", Actor: "ops@test", CorrelationID: "drop"}
		}
		l := ts.entry(c)
		logs = append(logs, l)
		out, err := ts.st.apply([]*raft.Log{l})
		if err != nil {
			t.Fatal(err)
		}
		res := out[0].([]*result)[0]
		ok := m.apply(c)
		hasWrongRevision := ok && res.rev != m.rev
		if ok != (res.err == nil) || hasWrongRevision {
			t.Fatalf("step %d, %s: got %+v, want revision %d, rejected %t", step, c.Op, res, m.rev, !ok)
		} else if ok {
			applied[string(c.Op)]++
		}
		if err := ts.st.view(func(v *view) error { return m.check(v, r) }); err != nil {
			t.Fatalf("step %d, %s: %v", step, c.Op, err)
		}
		if r.IntN(20) == 0 || step == steps-1 {
			if _, err := other.st.apply(logs); err != nil {
				t.Fatal(err)
			}
			logs = logs[:0]
		}
	}
	for _, op := range strings.Fields("set delete patch describe drop trim") {
		if applied[op] < 3 {
			t.Errorf("op %s was applied %d times, want at least 3", op, applied[op])
		}
	}
	checkStoresEqual(t, ts.st, other.st)
	t.Logf("revision %d, %d of %d events trimmed", m.rev, m.trimmed, len(m.events))
}

// TestAuditLogCorruption checks that reading past a missing event reports corruption, and that
// verification finds a modified event.
func TestAuditLogCorruption(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	for v := range 30 {
		ts.apply(setCommand("app", "k", fmt.Sprint("v", v)))
	}
	ts.apply(ts.trimCommand(10)) // 31
	errRollback := errors.New("rolled back")
	// withDamage applies change to the audit bucket, calls f, and rolls back.
	withDamage := func(change func(audit *bbolt.Bucket) error, f func(v *view)) {
		t.Helper()
		err := ts.st.db.Update(func(tx *bbolt.Tx) error {
			if err := change(tx.Bucket(bucketAudit)); err != nil {
				return err
			}
			f(&view{tx: tx})
			return errRollback
		})
		if err != errRollback {
			t.Fatal(err)
		}
	}
	drain := func(events iter.Seq[*eventRecord]) error {
		return abortError(func() { _ = slices.Collect(events) })
	}
	for _, rev := range []uint64{11, 20, 31} {
		withDamage(func(audit *bbolt.Bucket) error { return audit.Delete(eventID{rev, 0}.appendTo(nil)) }, func(v *view) {
			rec := v.record(bucketEntries, entryKey("app", "k"))
			versionErr := abortError(func() { v.entryVersion(rec, rev-1) })
			if rev == 31 { // the trim event holds no version
				versionErr = errCorrupt
			}
			for op, err := range map[string]error{
				"forward scan":  drain(v.eventsAfter(eventID{})),
				"backward scan": drain(v.eventsBackward("", revisionEnd(math.MaxUint64))),
				"past version":  versionErr,
				"check on open": abortError(v.verifyChainTail),
			} {
				if !errors.Is(err, errCorrupt) {
					t.Errorf("without event %d-0, %s: got %v, want errCorrupt", rev, op, err)
				}
			}
			if err := drain(v.eventsBackward("app", revisionEnd(math.MaxUint64))); rev != 31 && !errors.Is(err, errCorrupt) {
				t.Errorf("without event %d-0, namespace scan: got %v, want errCorrupt", rev, err)
			}
		})
	}

	k := eventID{15, 0}.appendTo(nil)
	err := ts.st.db.Update(func(tx *bbolt.Tx) error {
		audit := tx.Bucket(bucketAudit)
		forged := bytes.Replace(audit.Get(k)[4:], []byte(`"newValue":"v14"`), []byte(`"newValue":"v41"`), 1)
		return audit.Put(k, withChecksum(k, forged))
	})
	if err != nil {
		t.Fatal(err)
	}
	s := newReadOnlyServer(ts)
	resp := serveGet(t, s, "/api/v1/verify?stale")
	if !strings.HasPrefix(string(resp.body), `{"ok":false,"events":4,"first":"11-0","last":"14-0",`) ||
		!strings.Contains(string(resp.body), `"event":"15-0"`) {
		t.Errorf("verify: got %v, want a failure at event 15-0", resp)
	}
	resp = serveGet(t, s, "/api/v1/verify?stale&from=16")
	if !strings.HasPrefix(string(resp.body), `{"ok":true,"events":16,`) {
		t.Errorf("verify from revision 16: got %v, want 16 valid events", resp)
	}
}

// TestNextTrim checks which revisions the leader selects for trimming.
func TestNextTrim(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	start := ts.now
	second := func(n int) int64 { return start + int64(n)*int64(time.Second) }
	// Revision r is r seconds after start. Revision 3 has 1000 events, and the others have one.
	ts.apply(setCommand("app", "k", "1"), setCommand("app", "k", "2"), patchRange("app", 0, 1000, "v"))
	for v := range 997 {
		ts.apply(setCommand("app", "k", fmt.Sprint("v", v)))
	}
	nextTrim := func(keep uint64, cutoff int64) string {
		t.Helper()
		got, err := inView(ts.st, func(v *view) *trimRequest { return v.nextTrim(keep, cutoff) })
		if err != nil {
			t.Fatal(err)
		}
		if got == nil {
			return "nothing"
		}
		return fmt.Sprintf("%d to %d", got.After+1, got.Through)
	}
	hour := int(maxTrimDelay / time.Second)
	for _, tc := range []struct {
		keep   uint64
		cutoff int64
		want   string
	}{
		{0, 0, "nothing"},
		{1999, 0, "nothing"},
		{1500, 0, "nothing"}, // 499 excess events
		{1499, 0, "1 to 2"},  // 500, but revisions are trimmed whole
		{998, 0, "1 to 2"},   // 1001
		{997, 0, "1 to 3"},   // 1002
		{900, 0, "1 to 100"}, // 1099
		{1, 0, "1 to 999"},   // the newest revision is always kept
		{0, second(1), "nothing"},
		{0, second(3), "nothing"}, // two expired events can wait
		{0, second(4), "1 to 3"},
		{0, second(2 + hour), "1 to 999"},
		{0, second(100), "1 to 99"},
		{1499, second(100), "1 to 99"}, // the limit that trims more wins
		{900, second(4), "1 to 100"},
	} {
		if got := nextTrim(tc.keep, tc.cutoff); got != tc.want {
			t.Errorf("keep %d, cutoff at second %v: got %s, want %s",
				tc.keep, time.Duration(tc.cutoff-start).Seconds(), got, tc.want)
		}
	}
	// A few expired events are trimmed once the oldest is an hour overdue. Trim events alone are
	// not, because each trim would add another.
	ts.apply(ts.trimCommand(998))
	for cutoff, want := range map[int]string{1000: "nothing", 999 + hour: "nothing", 1000 + hour: "999 to 1000"} {
		if got := nextTrim(0, second(cutoff)); got != want {
			t.Errorf("cutoff at second %d: got %s, want %s", cutoff, got, want)
		}
	}
	ts.apply(ts.trimCommand(1000))
	ts.apply(ts.trimCommand(1001))
	if got := nextTrim(0, second(10*hour)); got != "nothing" {
		t.Errorf("only trim events: got %s, want nothing", got)
	}
	ts.apply(setCommand("app", "k", "after"), setCommand("app", "k", "and on"))
	if got := nextTrim(0, second(10*hour)); got != "1002 to 1004" {
		t.Errorf("a trim event and a change: got %s, want 1002 to 1004", got)
	}
}

// TestNextTrimLimitsBytes checks that a few large events are trimmed promptly, and in several steps.
func TestNextTrimLimitsBytes(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	const count = maxTrimBytes>>20 + 3
	for i := range count {
		ts.apply(setCommand("app", fmt.Sprint("k", i), strings.Repeat("v", 1<<20)))
	}
	got, err := inView(ts.st, func(v *view) *trimRequest { return v.nextTrim(0, ts.now) })
	if err != nil || got == nil || got.Through != maxTrimBytes>>20 {
		t.Errorf("got %+v, %v; want a trim through revision %d", got, err, maxTrimBytes>>20)
	}
}

// TestTrim checks that trimmed events are gone for every kind of read and that the rest are
// unchanged, also after reopening the store and after restoring a snapshot.
func TestTrim(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ts := newTestStore(t, dir)
	ts.apply(setCommand("gone", "k", "v"), deleteCommand("gone", "k"), setCommand("quiet", "k", "v")) // 1 to 3
	ts.apply(&command{Op: "drop", NS: "gone", Actor: "ops@test", CorrelationID: "of-a-drop"})         // 4
	ts.apply(patchRange("app", 0, 600, "v"))                                                          // 5
	for v := range 20 {
		ts.apply(setCommand("app", "k", fmt.Sprint(v))) // 6 to 25
	}
	ts.apply(patchRange("other", 0, 3, "v"), setCommand("app", "after", "v")) // 26, 27
	s := newReadOnlyServer(ts)
	_, trimmedCursor := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=24"))
	_, trimmedAppCursor := eventIDs(serveGet(t, s, "/api/v1/audit/app?stale&limit=21"))
	_, validCursor := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=17"))
	hashes := map[uint64][32]byte{}
	for rev := uint64(1); rev <= 27; rev++ {
		h, ok, err := ts.st.hashAt(rev)
		if err != nil || !ok {
			t.Fatalf("hashAt(%d): got ok=%t, %v, want a hash", rev, ok, err)
		}
		hashes[rev] = h
	}

	if res := ts.apply(ts.trimCommand(10))[0]; res.err != nil || res.rev != 28 || ts.st.applied().Events != 19+1 {
		t.Fatalf("trim: got %+v and state %+v, want revision 28 with 20 events", res, ts.st.applied())
	}
	state := *ts.st.applied()
	for _, invalid := range []*trimRequest{
		{After: 0, Through: 12}, {After: 10, Through: 10}, {After: 10, Through: 5}, {After: 10, Through: 29},
	} {
		ts.apply(&command{Op: "trim", Trim: invalid})
		state.index++
		if *ts.st.applied() != state {
			t.Errorf("invalid trim %+v: got state %+v, want %+v", invalid, *ts.st.applied(), state)
		}
	}

	const appIDs, allIDs = "27-0 25-0 24-0 23-0 22-0 21-0 20-0 19-0 18-0 17-0 16-0 15-0 14-0 13-0 12-0 11-0",
		"28-0 27-0 26-2 26-1 26-0 25-0 24-0 23-0 22-0 21-0 20-0 19-0 18-0 17-0 16-0 15-0 14-0 13-0 12-0 11-0"
	stream := []string{"Accept", "text/event-stream"}
	resumeAfter := func(id string) []string { return append([]string{"Last-Event-ID", id}, stream...) }
	reversed := func(ids string) string {
		all := strings.Fields(ids)
		slices.Reverse(all)
		return strings.Join(all, " ")
	}
	for _, stage := range []string{"after the trim", "reopened", "from a snapshot"} {
		switch stage {
		case "reopened":
			if err := ts.st.Close(); err != nil {
				t.Fatal(err)
			}
			ts = newTestStore(t, dir)
		case "from a snapshot":
			var snap bytes.Buffer
			err := ts.st.view(func(v *view) error {
				_, err := v.copyTo(&snap)
				return err
			})
			ts = newTestStore(t, t.TempDir())
			if err = errors.Join(err, ts.st.restore(&snap)); err != nil {
				t.Fatal(err)
			}
			ts.index, ts.now = ts.st.applied().index, ts.st.applied().Time
		}
		s = newReadOnlyServer(ts)
		for _, tc := range []struct {
			path    string
			headers []string
			want    string
		}{
			{"/api/v1/audit?limit=1000", nil, allIDs},
			{"/api/v1/audit?since=3", nil, allIDs},
			{"/api/v1/audit/app?limit=1000", nil, appIDs},
			{"/api/v1/audit/app?key=k&since=23", nil, "25-0 24-0"},
			{"/api/v1/audit/gone?", nil, ""},
			{"/api/v1/audit/quiet?", nil, ""},
			{"/api/v1/audit/never?", nil, "404 not-found"},
			{"/api/v1/audit?cursor=" + validCursor, nil, "12-0 11-0"},
			{"/api/v1/audit?cursor=" + trimmedCursor, nil, "410 gone"},
			{"/api/v1/audit/app?cursor=" + trimmedAppCursor, nil, "410 gone"},

			{"/api/v1/audit?since=10", stream, reversed(allIDs)},
			{"/api/v1/audit?since=9", stream, "410 gone"},
			{"/api/v1/audit?since=0", stream, "410 gone"},
			{"/api/v1/audit?", resumeAfter("9-0"), "410 gone"},
			{"/api/v1/audit?", resumeAfter("10-0"), reversed(allIDs)},
			{"/api/v1/audit?", resumeAfter("26-1"), "26-2 27-0 28-0"},
			{"/api/v1/audit/app?since=10", stream, reversed(appIDs)},
			{"/api/v1/audit/app?", resumeAfter("9-0"), "410 gone"},
			{"/api/v1/audit/app?", resumeAfter("10-0"), reversed(appIDs)},
			{"/api/v1/audit/quiet?since=2", stream, "410 gone"},
			{"/api/v1/audit/gone?", resumeAfter("2-0"), "410 gone"},
			{"/api/v1/audit/never?", stream, "404 not-found"},
			// In these namespaces, the client has already seen every trimmed event.
			{"/api/v1/audit/other?since=0", stream, "26-0 26-1 26-2"},
			{"/api/v1/audit/quiet?since=3", stream, ""},
			{"/api/v1/audit/gone?", resumeAfter("4-0"), ""},
		} {
			if got, _ := eventIDs(serveGet(t, s, tc.path+"&stale", tc.headers...)); got != tc.want {
				t.Errorf("%s: %s %q: got %s, want %s", stage, tc.path, tc.headers, got, tc.want)
			}
		}
		verified := func(events int, first, last string, hash [32]byte) string {
			return fmt.Sprintf(`200 {"ok":true,"events":%d,"first":%q,"last":%q,"hash":"%x"}`, events, first, last, hash)
		}
		for path, want := range map[string]string{
			keyPath("app", "k") + "?version=4":         "410 gone", // was stored in the event of version 5
			keyPath("app", "k") + "?version=5&raw":     "200 4",
			keyPath("app", "k") + "?version=21":        "404 not-found",
			keyPath("quiet", "k") + "?version=1&raw":   "200 v",
			"/api/v1/verify?from=10":                   "410 gone",
			"/api/v1/verify?from=1&to=3":               "410 gone",
			"/api/v1/verify?to=10":                     "410 gone",
			"/api/v1/verify?":                          verified(20, "11-0", "28-0", state.Hash),
			"/api/v1/verify?from=11&to=26":             verified(18, "11-0", "26-2", hashes[26]),
			"/api/v1/verify?from=27&to=27":             verified(1, "27-0", "27-0", hashes[27]),
			"/api/v1/verify?from=29":                   `200 {"ok":true,"events":0,"first":"","last":"","hash":""}`,
			"/api/v1/verify?from=12&to=11":             "400 bad-request",
			"/api/v1/audit?since=27&key=k&key=another": "400 bad-request",
		} {
			resp := serveGet(t, s, path+"&stale")
			got := fmt.Sprint(resp.status, " ", resp.slug())
			if resp.status == http.StatusOK {
				got = "200 " + strings.TrimSpace(string(resp.body))
			}
			if got != want {
				t.Errorf("%s: %s: got %s, want %s", stage, path, got, want)
			}
		}
		for rev := uint64(1); rev <= 27; rev++ {
			h, ok, err := ts.st.hashAt(rev)
			hasWrongHash := ok && h != hashes[rev]
			if ok != (rev >= 10) || err != nil || hasWrongHash {
				t.Errorf("%s: hashAt(%d): got %x, %t, %v, want %x from revision 10 on", stage, rev, h, ok, err, hashes[rev])
			}
		}
	}
	// A trim can remove everything except its own event.
	ts.apply(ts.trimCommand(28))
	if got, _ := eventIDs(serveGet(t, newReadOnlyServer(ts), "/api/v1/audit?stale")); got != "29-0" {
		t.Errorf("got events %s, want 29-0", got)
	}
}

// TestKeepDays checks that a running node trims the events that are older than KeepDays, and that
// the settings outlive them.
func TestKeepDays(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.now = time.Now().AddDate(0, 0, -8).UnixNano()
	ts.apply(setCommand("app", "old", "1"), setCommand("app", "old", "2"))
	ts.apply(setCommand("app", "gone", "1"), deleteCommand("app", "gone"))
	ts.now = time.Now().AddDate(0, 0, -6).UnixNano()
	recent := ts.apply(setCommand("app", "recent", "1"))[0].rev
	var before struct{ Items []entryDoc }
	resp := serveGet(t, newReadOnlyServer(ts), "/api/v1/config/app?stale")
	if err := json.Unmarshal(resp.body, &before); err != nil || len(before.Items) != 2 {
		t.Fatalf("got %v (%v), want two settings", resp, err)
	}

	n := startNodeWith(t, ts, func(doc map[string]any) { doc["Audit"] = map[string]any{"KeepDays": 7} })
	isTrim := func(e eventDoc) bool { return e.Action == "audit.trim" }
	eventually(t, waitTimeout, func() error {
		if !slices.ContainsFunc(n.auditLog(t, ""), isTrim) {
			return errors.New("the audit log has not been trimmed")
		}
		return nil
	})
	if events := n.auditLog(t, "app"); len(events) != 1 || events[0].Revision != recent {
		t.Errorf("got the events %+v, want only that of revision %d", events, recent)
	}
	want := map[string]entryDoc{"old": before.Items[0], "recent": before.Items[1]}
	if got := n.entriesByKey(t, "app"); !maps.Equal(got, want) {
		t.Errorf("got the settings %+v, want %+v", got, want)
	}
}

// TestTrimBoundsFileSize checks that the file stops growing when the audit log is trimmed
// regularly.
func TestTrimBoundsFileSize(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	var sizes []int64
	for round := range 8 {
		for i := range 20 {
			ts.apply(patchRange("app", 100*i, 100*(i+1), fmt.Sprint(round, strings.Repeat("x", 100))))
		}
		ts.apply(ts.trimCommand(ts.st.applied().Revision))
		err := ts.st.view(func(v *view) error {
			sizes = append(sizes, v.tx.Size())
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if second, last := sizes[1], sizes[len(sizes)-1]; last > second+second/10 {
		t.Errorf("got file sizes %d, want at most 10%% growth after the second", sizes)
	}
}

// TestAuditLogPagination checks that paging through the audit log returns each event once and in
// order, despite concurrent writes.
func TestAuditLogPagination(t *testing.T) {
	slowTest(t)
	sequentialTest(t)
	t.Parallel()
	var ts *testStore
	var s *server
	for path, want := range map[string]string{
		"/api/v1/audit?":              "11-0 10-0 9-0 8-0 7-0 6-0 5-0 4-0 3-0 2-0 1-2 1-1 1-0",
		"/api/v1/audit?since=1&key=k": "11-0 10-0 9-0 8-0 7-0 6-0 5-0 4-0 3-0 2-0",
		"/api/v1/audit/a?":            "10-0 8-0 6-0 4-0 2-0 1-2 1-1 1-0",
		"/api/v1/audit/b?key=k":       "11-0 9-0 7-0 5-0 3-0",
	} {
		for limit := 1; limit <= 4; limit++ {
			ts = newTestStore(t, t.TempDir())
			s = newReadOnlyServer(ts)
			ts.apply(patchRange("a", 0, 3, "v")) // 1
			for i := range 10 {
				ts.apply(setCommand([]string{"a", "b"}[i%2], "k", fmt.Sprint(i))) // 2 to 11
			}
			var all []string
			for cursor, more := "", true; more; {
				var ids string
				ids, cursor = eventIDs(serveGet(t, s, fmt.Sprintf("%s&stale&limit=%d%s", path, limit, cursor)))
				all = append(all, ids)
				more, cursor = cursor != "", "&cursor="+cursor
				ts.apply(setCommand("a", "k", fmt.Sprint(ts.index)), setCommand("b", "k", fmt.Sprint(ts.index)))
			}
			if got := strings.Join(all, " "); got != want {
				t.Errorf("%s with limit %d: got %s, want %s", path, limit, got, want)
			}
		}
	}

	// A cursor from another list never reveals events outside this one.
	_, globalCursor := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=1"))
	_, cursorA := eventIDs(serveGet(t, s, "/api/v1/audit/a?stale&limit=1"))
	for _, path := range []string{"/api/v1/audit/a?cursor=" + globalCursor, "/api/v1/audit/b?cursor=" + cursorA} {
		resp := serveGet(t, s, path+"&stale")
		ns := path[len("/api/v1/audit/"):][:1]
		got := strings.Count(string(resp.body), `"namespace":"`+ns+`"`)
		if got != strings.Count(string(resp.body), `"namespace":`) || got < 5 {
			t.Errorf("%s: got %v, want at least 5 events, all of namespace %s", path, resp, ns)
		}
	}
	for _, path := range []string{"/api/v1/namespaces?cursor=" + cursorA, "/api/v1/config/a?cursor=" + cursorA} {
		if resp := serveGet(t, s, path+"&stale"); resp.status != http.StatusBadRequest {
			t.Errorf("%s: got %v, want 400", path, resp)
		}
	}

	// A page of large events ends early without losing any.
	for i := range 12 {
		ts.apply(setCommand("large", "k", strings.Repeat(fmt.Sprint(i%10), 1<<20)))
	}
	pages, events := 0, 0
	for cursor, more := "", true; more; pages++ {
		resp := serveGet(t, s, "/api/v1/audit/large?stale&limit=1000"+cursor)
		var ids string
		ids, cursor = eventIDs(resp)
		events += len(strings.Fields(ids))
		if len(resp.body) > maxPageBytes+3<<20 {
			t.Errorf("got a page of %d bytes, want about maxPageBytes", len(resp.body))
		}
		more, cursor = cursor != "", "&cursor="+cursor
	}
	if pages != 3 || events != 12 {
		t.Errorf("got %d pages with %d events, want 3 with 12", pages, events)
	}
}

// TestKeyEvents checks that following a key's history finds the same events as filtering those of
// its namespace, on every page, across deletes, redactions and trims.
func TestKeyEvents(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	r, s := seededRand(t), newReadOnlyServer(ts)
	ts.apply(setCommand("app", "other", "1"))
	for step := range 200 {
		key, state := []string{"a", `"b"`}[r.IntN(2)], ts.st.applied()
		switch kind := r.IntN(20); {
		case kind < 3:
			ts.apply(deleteCommand("app", key))
		case kind < 6 && step > 50:
			ts.apply(&command{Op: "redact", NS: "app", Redact: &redactRequest{key, 1 + r.IntN(3), 10_000}})
		case kind == 6:
			ts.apply(ts.trimCommand(state.Trimmed.Rev + r.Uint64N(state.Revision-state.Trimmed.Rev)))
		default:
			ts.apply(setCommand([]string{"app", "app", "web"}[r.IntN(3)], key, fmt.Sprint(step)))
		}
		if r.IntN(3) > 0 {
			continue
		}

		state = ts.st.applied()
		until := state.Revision - r.Uint64N(state.Revision-state.Trimmed.Rev)/2
		want, _ := inView(ts.st, func(v *view) (ids []string) {
			for e := range v.walkLogBackward(revisionEnd(until)) {
				if ev := e.event(); ev.Namespace == "app" && ev.Key == key {
					ids = append(ids, ev.ID)
				}
			}
			return ids
		})
		got, _ := listEventIDs(t, s, fmt.Sprintf("/api/v1/audit/app?stale&limit=4&until=%d&key=%s", until, url.QueryEscape(key)))
		if !slices.Equal(got, want) {
			t.Fatalf("step %d, key %s until %d: got %v, want %v", step, key, until, got, want)
		}
	}
}

// listEventIDs reads all pages of the audit log from an in-process server.
func listEventIDs(t *testing.T, s *server, path string) (ids []string, pages int) {
	t.Helper()
	for cursor := ""; pages == 0 || cursor != ""; pages++ {
		rec := httptest.NewRecorder()
		s.ServeHTTP(rec, newAdminRequest(t.Context(), path+"&cursor="+cursor))
		p, err := decodeResponse[listPage[event]](apiResponse{body: rec.Body.Bytes()}, nil)
		if err != nil || rec.Code != http.StatusOK {
			t.Fatalf("GET %s: %d %s (%v)", path, rec.Code, rec.Body, err)
		}
		for _, e := range p.Items {
			ids = append(ids, e.ID)
		}
		cursor = p.Pagination.NextCursor
	}
	return ids, pages
}
