// The audit trail: events and their hashes, earlier versions of keys, lists, and what is left after a trim.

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

// A storeModel is what a store should hold after some commands, kept in the plainest way.
type storeModel struct {
	rev        uint64
	trimmed    int                   // how many of events are not in the trail any more
	events     []eventDoc            // all that were ever made; the hash of each is what the store first said
	states     map[string][]keyState // of each key, by namespace/key, oldest first
	namespaces map[string]*nsMeta    // of the namespaces that are there
	etags      map[string]string     // what was listed, by namespace, prefix and ETag
}

// A keyState is what a key was after an event.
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

// entryAt returns the entry that a key was after a revision, or nil.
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

// lastTrimmed is the place of the newest event that was trimmed.
func (m *storeModel) lastTrimmed() eventID {
	if m.trimmed == 0 {
		return eventID{}
	}
	return mustParseEventID(m.events[m.trimmed-1].ID)
}

// mustParseEventID returns the place that an event's id names.
func mustParseEventID(id string) (p eventID) {
	fmt.Sscanf(id, "%d-%d", &p.Rev, &p.Index)
	return p
}

// apply makes the changes of a command. It returns false if the store should refuse the command.
func (m *storeModel) apply(c *command) bool {
	next := eventID{m.rev + 1, 0}
	when := formatTime(c.Time)
	log := func(e eventDoc) {
		e.ID, e.Revision, e.Timestamp = next.String(), next.Rev, when
		e.Actor, e.Comment, e.CorrelationID, e.Source = c.Actor, c.Comment, c.CorrelationID, c.Source
		m.events = append(m.events, e)
		m.rev = next.Rev
		next.Index++
	}
	there := m.namespaces[c.NS]
	switch c.Op {
	case "set", "delete", "patch":
		if c.Op == "delete" && m.current(c.NS+"/"+c.Changes[0].Key) == nil {
			return false
		}
		for _, ch := range c.Changes {
			name := c.NS + "/" + ch.Key
			was := m.current(name)
			if ch.Value == nil && was == nil || ch.Value != nil && was != nil && was.Value == *ch.Value && was.Type == ch.Type {
				continue
			}
			e := eventDoc{Action: "config.set", Namespace: c.NS, Key: ch.Key, Type: ch.Type, Version: 1, NewValue: ch.Value}
			if was != nil {
				e.OldValue, e.Version = &was.Value, was.Version+1
			}
			is := keyState{id: next}
			if ch.Value == nil {
				e.Action, e.Type, e.Version = "config.delete", was.Type, was.Version
			} else {
				is.entry = &entry{c.NS, ch.Key, *ch.Value, ch.Type, e.Version, next.Rev, when, c.Actor}
			}
			log(e)
			m.states[name] = append(m.states[name], is)
			if there == nil {
				there = &nsMeta{Owner: c.Actor}
				m.namespaces[c.NS] = there
			}
		}
	case "describe":
		e := eventDoc{Action: "namespace.set", Namespace: c.NS, Type: "json", NewValue: c.Meta.eventValue()}
		if there != nil {
			e.OldValue = there.eventValue()
		}
		m.namespaces[c.NS] = &c.Meta
		log(e)
	case "drop":
		if there == nil || m.keyCount(c.NS) > 0 {
			return false
		}
		log(eventDoc{Action: "namespace.delete", Namespace: c.NS, Type: "json", OldValue: there.eventValue()})
		delete(m.namespaces, c.NS)
	case "trim":
		from := m.trimmed
		for m.events[m.trimmed].Revision <= c.Trim.Through {
			if m.trimmed++; m.trimmed == len(m.events) {
				break
			}
		}
		said := fmt.Sprintf(`{"through":%d,"events":%d,"hash":"%s"}`, c.Trim.Through, m.trimmed-from, m.events[m.trimmed-1].Hash)
		log(eventDoc{Action: "audit.trim", Type: "json", NewValue: &said})
	}
	return true
}

// fastDiff returns how two values differ, or nothing. Most are equal, and cmp is slow.
func fastDiff(want, got any) string {
	if reflect.DeepEqual(want, got) {
		return ""
	}
	return cmp.Diff(want, got)
}

// check compares a store with the model: every event, and every version of every key.
func (m *storeModel) check(v *view, r *rand.Rand) error {
	pos := v.appliedState()
	if kept := len(m.events) - m.trimmed; pos.Revision != m.rev || pos.Trimmed != m.lastTrimmed() || pos.Events != uint64(kept) {
		return fmt.Errorf("the store is at %+v, want revision %d, %d events behind %v", pos, m.rev, kept, m.lastTrimmed())
	}
	if err := m.checkEvents(v, pos, r); err != nil {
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

func (m *storeModel) checkEvents(v *view, pos *appliedState, r *rand.Rand) error {
	kept, n := m.events[m.trimmed:], 0
	for e := range v.eventsAfter(eventID{}) {
		if n == len(kept) {
			return fmt.Errorf("unexpected event %v", e.id)
		}
		want := &kept[n]
		n++
		if want.raw == "" { // it is new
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
			return fmt.Errorf("event %v was %s and is %s", e.id, want.raw, e.json)
		}
	}
	if n < len(kept) {
		return fmt.Errorf("event %s is missing", kept[n].ID)
	}
	if err := checkHashChain(kept, readyDoc{Revision: pos.Revision, Hash: fmt.Sprintf("%x", pos.Hash)}); err != nil {
		return err
	}

	// From any place, either way, of all and of one namespace.
	from := eventID{r.Uint64N(m.rev + 2), uint16(r.IntN(3))}
	ids := func(ns string, keep func(eventID) bool) (all []string) {
		for _, e := range kept {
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
		return fmt.Errorf("events behind %v (-model +store):\n%s", from, diff)
	}
	for _, ns := range append(modelNamespaces, "") {
		var upTo []string
		for e := range v.eventsBackward(ns, from) {
			upTo = append(upTo, e.id.String())
		}
		slices.Reverse(upTo)
		if diff := fastDiff(ids(ns, func(p eventID) bool { return !from.before(p) }), upTo); diff != "" {
			return fmt.Errorf("events of %q up to %v (-model +store):\n%s", ns, from, diff)
		}
	}
	return nil
}

func (m *storeModel) checkKey(v *view, name string, r *rand.Rand) error {
	ns, key, _ := strings.Cut(name, "/")
	all, cut := m.states[name], m.lastTrimmed()
	is := all[len(all)-1] // as it is now
	rec := v.record(bucketEntries, entryKey(ns, key))
	if (rec != nil) != (is.entry != nil) {
		return fmt.Errorf("there: %t, want %t", rec != nil, is.entry != nil)
	}
	if rec != nil {
		if diff := fastDiff(is.entry, rec.entry()); diff != "" {
			return fmt.Errorf("(-model +store)\n%s", diff)
		}
		for want := uint64(1); want < rec.version; want++ {
			i := len(all) - 1 - int(rec.version-want)
			got, err := v.entryVersion(rec, want)
			if cut.before(all[i+1].id) { // the event that replaced it holds it
				if diff := fastDiff(all[i].entry, got); diff != "" || err != nil {
					return fmt.Errorf("version %d (-model +store): %v\n%s", want, err, diff)
				}
			} else if !errors.Is(err, errGone) {
				return fmt.Errorf("version %d was trimmed: %+v, %v", want, got, err)
			}
		}
		if got, err := v.entryVersion(rec, rec.version+1); !errors.Is(err, errNotFound) {
			return fmt.Errorf("a version that is still to come: %+v, %v", got, err)
		}
	} else if rec = v.record(bucketDeleted, entryKey(ns, key)); (rec != nil) != cut.before(is.id) {
		return fmt.Errorf("deleted at %v, trimmed up to %v: what is left of it is %+v", is.id, cut, rec)
	}

	// What it was at any time, over all its lives.
	for range 3 {
		rev := cut.Rev + r.Uint64N(m.rev-cut.Rev+1)
		rec, err := v.recordAt(ns, key, rev)
		if diff := fastDiff(m.entryAt(name, rev), rec.entry()); diff != "" || err != nil {
			return fmt.Errorf("at revision %d (-model +store): %v\n%s", rev, err, diff)
		}
	}
	return nil
}

// checkPast compares the entries under a prefix as they were after some revision.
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

// checkETag checks that no ETag of a list stands for two different lists.
func (m *storeModel) checkETag(v *view, ns, prefix string) error {
	rev := v.prefixRevision(ns, prefix)
	var list strings.Builder
	for _, name := range slices.Sorted(maps.Keys(m.states)) {
		if e := m.current(name); e != nil && strings.HasPrefix(name, ns+"/"+prefix) {
			fmt.Fprintf(&list, "%s at %d, ", name, e.Revision)
		}
	}
	id := fmt.Sprintf("%s/%s at %d", ns, prefix, rev)
	if was, ok := m.etags[id]; ok && was != list.String() {
		return fmt.Errorf("the ETag %d is that of %q and of %q", rev, was, &list)
	}
	m.etags[id] = list.String()
	return nil
}

// The names of the model's keys lie beside each other in the store's order.
var (
	modelNamespaces = []string{"ap", "app"}
	modelKeys       = strings.Fields("a a.b a/b ab b b/a \u00fc")
)

// randomCommand makes a command of a kind that the model knows.
func (m *storeModel) randomCommand(r *rand.Rand) *command {
	c := &command{NS: modelNamespaces[r.IntN(len(modelNamespaces))], Actor: fmt.Sprintf("ops \"%d\"", r.IntN(3)), Source: "::1", Comment: "why <", CorrelationID: fmt.Sprint(r.IntN(100))}
	changeOf := func(key string, deletes int) change {
		if r.IntN(10) < deletes {
			return change{Key: key}
		}
		v := fmt.Sprint(r.IntN(4), "\x00\"\u2028")
		return change{Key: key, Value: &v, Type: []string{"string", "toml"}[r.IntN(2)]}
	}
	switch kind := r.IntN(19); {
	case kind < 10:
		c.Op, c.Changes = "set", []change{changeOf(modelKeys[r.IntN(len(modelKeys))], 0)}
	case kind < 14:
		c.Op, c.Changes = "delete", []change{{Key: modelKeys[r.IntN(len(modelKeys))]}}
	case kind < 16:
		c.Op = "patch"
		for _, key := range modelKeys {
			if r.IntN(2) == 0 {
				c.Changes = append(c.Changes, changeOf(key, 5))
			}
		}
	case kind == 16:
		c.Op, c.Meta = "describe", nsMeta{fmt.Sprint(r.Uint64()), "team"}
	case kind == 17:
		c.Op = "drop"
	case m.rev > m.lastTrimmed().Rev:
		c.Op, c.NS = "trim", ""
		left := m.rev - m.lastTrimmed().Rev
		c.Trim = &trimRequest{After: m.lastTrimmed().Rev, Through: m.lastTrimmed().Rev + 1 + r.Uint64N(left)/(1+r.Uint64N(8))}
	default:
		return m.randomCommand(r)
	}
	return c
}

// TestStoreModel applies random commands and compares the store with a model after each. A second store gets the same log in other
// transactions, and is replaced by copies of itself: both must be equal in the end.
func TestStoreModel(t *testing.T) {
	t.Parallel()
	steps := 600
	if os.Getenv("CONFMAN_LONG") != "" {
		steps = 20_000
	}
	r := seededRand(t)
	m, w, other := newStoreModel(), newTestStore(t, t.TempDir()), newTestStore(t, t.TempDir())
	var logs []*raft.Log // that the other store has not got yet
	done := map[string]int{}
	for step := range steps {
		c := m.randomCommand(r)
		switch step % 50 { // a namespace is seldom empty by chance
		case 48:
			c = deleteKeys("app", modelKeys...)
		case 49:
			c = &command{Op: "drop", NS: "app", Actor: "ops@test", CorrelationID: "drop"}
		}
		l := w.entry(c)
		logs = append(logs, l)
		out, err := w.st.apply([]*raft.Log{l})
		if err != nil {
			t.Fatal(err)
		}
		res := out[0].([]*result)[0]
		if ok := m.apply(c); ok != (res.err == nil) || ok && res.rev != m.rev {
			t.Fatalf("step %d, %s: %+v, want revision %d, refused %t", step, c.Op, res, m.rev, !ok)
		} else if ok {
			done[c.Op]++
		}
		if err := w.st.view(func(v *view) error { return m.check(v, r) }); err != nil {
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
		if done[op] < 3 {
			t.Errorf("only %d of op %s had an effect", done[op], op)
		}
	}
	err := w.st.view(func(a *view) error {
		return other.st.view(func(b *view) error { return diffBuckets("", a.tx, b.tx) })
	})
	if err != nil {
		t.Errorf("one log, two stores: %v", err)
	}
	t.Logf("revision %d, %d of %d events trimmed", m.rev, m.trimmed, len(m.events))
}

// patchRange makes the command that sets the keys with some numbers.
func patchRange(ns string, from, to int, value string) *command {
	c := &command{Op: "patch", NS: ns, Actor: "ops@test", CorrelationID: "of-a-patch"}
	for k := from; k < to; k++ {
		c.Changes = append(c.Changes, change{Key: fmt.Sprintf("k%06d", k), Value: &value, Type: "string"})
	}
	return c
}

// TestAuditLogCorruption: an event that is missing is noticed by whoever reads past it, and one that was changed by who verifies.
func TestAuditLogCorruption(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	for v := range 30 {
		w.apply(setCommand("app", "k", fmt.Sprint("v", v)))
	}
	w.apply(w.trimCommand(10)) // 31
	errUndo := errors.New("undo")
	// damaged calls f with the store after change has been at the trail, and undoes the change.
	damaged := func(change func(trail *bbolt.Bucket) error, f func(v *view)) {
		t.Helper()
		err := w.st.db.Update(func(tx *bbolt.Tx) error {
			if err := change(tx.Bucket(bucketAudit)); err != nil {
				return err
			}
			f(&view{tx: tx})
			return errUndo
		})
		if err != errUndo {
			t.Fatal(err)
		}
	}
	last := func(events iter.Seq[*eventRecord]) error {
		return abortError(func() { _ = slices.Collect(events) })
	}
	for _, rev := range []uint64{11, 20, 31} {
		damaged(func(trail *bbolt.Bucket) error { return trail.Delete(eventID{rev, 0}.appendTo(nil)) }, func(v *view) {
			rec := v.record(bucketEntries, entryKey("app", "k"))
			versionErr := abortError(func() { v.entryVersion(rec, rev-1) })
			if rev == 31 { // it is the trim
				versionErr = errCorrupt
			}
			for what, err := range map[string]error{
				"reading on": last(v.eventsAfter(eventID{})), "reading back": last(v.eventsBackward("", revisionEnd(math.MaxUint64))), "its version": versionErr, "opening": abortError(v.verifyChainTail),
			} {
				if !errors.Is(err, errCorrupt) {
					t.Errorf("event %d-0 is missing, and %s says %v", rev, what, err)
				}
			}
			if err := last(v.eventsBackward("app", revisionEnd(math.MaxUint64))); rev != 31 && !errors.Is(err, errCorrupt) {
				t.Errorf("event %d-0 is missing, and reading the namespace back says %v", rev, err)
			}
		})
	}

	k := eventID{15, 0}.appendTo(nil)
	err := w.st.db.Update(func(tx *bbolt.Tx) error {
		trail := tx.Bucket(bucketAudit)
		return trail.Put(k, withChecksum(k, bytes.Replace(trail.Get(k)[4:], []byte(`"newValue":"v14"`), []byte(`"newValue":"v41"`), 1)))
	})
	if err != nil {
		t.Fatal(err)
	}
	s := newReadOnlyServer(w)
	if a := serveGet(t, s, "/api/v1/verify?stale"); !strings.HasPrefix(string(a.body), `{"ok":false,"events":4,"first":"11-0","last":"14-0",`) || !strings.Contains(string(a.body), `"event":"15-0"`) {
		t.Errorf("event 15-0 was changed: %v", a)
	}
	if a := serveGet(t, s, "/api/v1/verify?stale&from=16"); !strings.HasPrefix(string(a.body), `{"ok":true,"events":16,`) {
		t.Errorf("behind the changed event: %v", a)
	}
}

// TestNextTrim: what a leader finds worth a trim.
func TestNextTrim(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	began := w.now
	second := func(n int) int64 { return began + int64(n)*int64(time.Second) }
	// Revision r is r seconds after began. Revision 3 has a thousand events, each other one has one.
	w.apply(setCommand("app", "k", "1"), setCommand("app", "k", "2"), patchRange("app", 0, 1000, "v"))
	for v := range 997 {
		w.apply(setCommand("app", "k", fmt.Sprint("v", v)))
	}
	look := func(keep uint64, horizon int64) string {
		t.Helper()
		got, err := inView(w.st, func(v *view) *trimRequest { return v.nextTrim(keep, horizon) })
		if err != nil {
			t.Fatal(err)
		}
		if got == nil {
			return "nothing"
		}
		return fmt.Sprintf("%d to %d", got.After+1, got.Through)
	}
	hour := int(maxTrimDelay / time.Second)
	for _, m := range []struct {
		keep    uint64
		horizon int64
		want    string
	}{
		{0, 0, "nothing"},
		{1999, 0, "nothing"},
		{1500, 0, "nothing"}, // 499 are too many
		{1499, 0, "1 to 2"},  // 500 are, but a revision goes whole
		{998, 0, "1 to 2"},   // 1001 are
		{997, 0, "1 to 3"},   // 1002 are
		{900, 0, "1 to 100"}, // 1099 are
		{1, 0, "1 to 999"},   // the newest event stays
		{0, second(1), "nothing"},
		{0, second(3), "nothing"}, // two are too old, which can wait
		{0, second(4), "1 to 3"},
		{0, second(2 + hour), "1 to 999"},
		{0, second(100), "1 to 99"},
		{1499, second(100), "1 to 99"}, // whichever is more
		{900, second(4), "1 to 100"},
	} {
		if got := look(m.keep, m.horizon); got != m.want {
			t.Errorf("keep %d events, and those since second %v: %s, want %s", m.keep, time.Duration(m.horizon-began).Seconds(), got, m.want)
		}
	}
	// A few that are too old go when the first has been so for an hour. Trims alone do not go: each would leave another one.
	w.apply(w.trimCommand(998))
	for horizon, want := range map[int]string{1000: "nothing", 999 + hour: "nothing", 1000 + hour: "999 to 1000"} {
		if got := look(0, second(horizon)); got != want {
			t.Errorf("horizon at second %d: %s, want %s", horizon, got, want)
		}
	}
	w.apply(w.trimCommand(1000))
	w.apply(w.trimCommand(1001))
	if got := look(0, second(10*hour)); got != "nothing" {
		t.Errorf("of trims alone: %s", got)
	}
	w.apply(setCommand("app", "k", "after"), setCommand("app", "k", "and on"))
	if got := look(0, second(10*hour)); got != "1002 to 1004" {
		t.Errorf("of a trim and a change: %s", got)
	}
}

// trimCommand makes the command that trims a writer's trail up to a revision.
func (w *testStore) trimCommand(rev uint64) *command {
	return &command{Op: "trim", Trim: &trimRequest{After: w.st.applied().Trimmed.Rev, Through: rev}, Actor: "confman", CorrelationID: "of-a-trim"}
}

// TestTrim: what was trimmed is gone for every reader, and what is kept is what it was; also when the store is opened again or comes from a
// snapshot.
func TestTrim(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w := newTestStore(t, dir)
	w.apply(setCommand("gone", "k", "v"), deleteCommand("gone", "k"), setCommand("quiet", "k", "v")) // 1 to 3
	w.apply(&command{Op: "drop", NS: "gone", Actor: "ops@test", CorrelationID: "of-a-drop"})         // 4
	w.apply(patchRange("app", 0, 600, "v"))                                                          // 5
	for v := range 20 {
		w.apply(setCommand("app", "k", fmt.Sprint(v))) // 6 to 25
	}
	w.apply(patchRange("other", 0, 3, "v"), setCommand("app", "after", "v")) // 26, 27
	s := newReadOnlyServer(w)
	_, deep := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=24"))
	_, deepApp := eventIDs(serveGet(t, s, "/api/v1/audit/app?stale&limit=21"))
	_, high := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=17"))
	hashes := map[uint64][32]byte{}
	for rev := uint64(1); rev <= 27; rev++ {
		h, ok, err := w.st.hashAt(rev)
		if err != nil || !ok {
			t.Fatalf("hash of %d: %t, %v", rev, ok, err)
		}
		hashes[rev] = h
	}

	if res := w.apply(w.trimCommand(10))[0]; res.err != nil || res.rev != 28 || w.st.applied().Events != 19+1 {
		t.Fatalf("%+v, the store is at %+v", res, w.st.applied())
	}
	at := *w.st.applied()
	for _, no := range []*trimRequest{{After: 0, Through: 12}, {After: 10, Through: 10}, {After: 10, Through: 5}, {After: 10, Through: 29}} {
		w.apply(&command{Op: "trim", Trim: no})
		if at.index++; *w.st.applied() != at {
			t.Errorf("trim %+v moved the store from %+v to %+v", no, at, *w.st.applied())
		}
	}

	const app, kept = "27-0 25-0 24-0 23-0 22-0 21-0 20-0 19-0 18-0 17-0 16-0 15-0 14-0 13-0 12-0 11-0",
		"28-0 27-0 26-2 26-1 26-0 25-0 24-0 23-0 22-0 21-0 20-0 19-0 18-0 17-0 16-0 15-0 14-0 13-0 12-0 11-0"
	stream := []string{"Accept", "text/event-stream"}
	behind := func(id string) []string { return append([]string{"Last-Event-ID", id}, stream...) }
	backwards := func(ids string) string {
		all := strings.Fields(ids)
		slices.Reverse(all)
		return strings.Join(all, " ")
	}
	for _, stage := range []string{"at once", "opened again", "from a snapshot"} {
		switch stage {
		case "opened again":
			if err := w.st.Close(); err != nil {
				t.Fatal(err)
			}
			w = newTestStore(t, dir)
		case "from a snapshot":
			var snap bytes.Buffer
			err := w.st.view(func(v *view) error {
				_, err := v.copyTo(&snap)
				return err
			})
			w = newTestStore(t, t.TempDir())
			if err = errors.Join(err, w.st.restore(&snap)); err != nil {
				t.Fatal(err)
			}
			w.index, w.now = w.st.applied().index, w.st.applied().Time
		}
		s = newReadOnlyServer(w)
		for _, m := range []struct {
			path    string
			headers []string
			want    string
		}{
			{"/api/v1/audit?limit=1000", nil, kept},
			{"/api/v1/audit?since=3", nil, kept},
			{"/api/v1/audit/app?limit=1000", nil, app},
			{"/api/v1/audit/app?key=k&since=23", nil, "25-0 24-0"},
			{"/api/v1/audit/gone?", nil, ""},
			{"/api/v1/audit/quiet?", nil, ""},
			{"/api/v1/audit/never?", nil, "404 not-found"},
			{"/api/v1/audit?cursor=" + high, nil, "12-0 11-0"},
			{"/api/v1/audit?cursor=" + deep, nil, "410 gone"},
			{"/api/v1/audit/app?cursor=" + deepApp, nil, "410 gone"},

			{"/api/v1/audit?since=10", stream, backwards(kept)},
			{"/api/v1/audit?since=9", stream, "410 gone"},
			{"/api/v1/audit?since=0", stream, "410 gone"},
			{"/api/v1/audit?", behind("9-0"), "410 gone"},
			{"/api/v1/audit?", behind("10-0"), backwards(kept)},
			{"/api/v1/audit?", behind("26-1"), "26-2 27-0 28-0"},
			{"/api/v1/audit/app?since=10", stream, backwards(app)},
			{"/api/v1/audit/app?", behind("9-0"), "410 gone"},
			{"/api/v1/audit/app?", behind("10-0"), backwards(app)},
			{"/api/v1/audit/quiet?since=2", stream, "410 gone"},
			{"/api/v1/audit/gone?", behind("2-0"), "410 gone"},
			{"/api/v1/audit/never?", stream, "404 not-found"},
			// Of these namespaces nothing was trimmed that the client has not seen.
			{"/api/v1/audit/other?since=0", stream, "26-0 26-1 26-2"},
			{"/api/v1/audit/quiet?since=3", stream, ""},
			{"/api/v1/audit/gone?", behind("4-0"), ""},
		} {
			if got, _ := eventIDs(serveGet(t, s, m.path+"&stale", m.headers...)); got != m.want {
				t.Errorf("%s: %s %q: %s, want %s", stage, m.path, m.headers, got, m.want)
			}
		}
		for path, want := range map[string]string{
			keyPath("app", "k") + "?version=4":         "410 gone", // the event of version 5 held it
			keyPath("app", "k") + "?version=5&raw":     "200 4",
			keyPath("app", "k") + "?version=21":        "404 not-found",
			keyPath("quiet", "k") + "?version=1&raw":   "200 v",
			"/api/v1/verify?from=10":                   "410 gone",
			"/api/v1/verify?from=1&to=3":               "410 gone",
			"/api/v1/verify?to=10":                     "410 gone",
			"/api/v1/verify?":                          fmt.Sprintf(`200 {"ok":true,"events":20,"first":"11-0","last":"28-0","hash":"%x"}`, at.Hash),
			"/api/v1/verify?from=11&to=26":             fmt.Sprintf(`200 {"ok":true,"events":18,"first":"11-0","last":"26-2","hash":"%x"}`, hashes[26]),
			"/api/v1/verify?from=27&to=27":             fmt.Sprintf(`200 {"ok":true,"events":1,"first":"27-0","last":"27-0","hash":"%x"}`, hashes[27]),
			"/api/v1/verify?from=29":                   `200 {"ok":true,"events":0,"first":"","last":"","hash":""}`,
			"/api/v1/verify?from=12&to=11":             "400 bad-request",
			"/api/v1/audit?since=27&key=k&key=another": "400 bad-request",
		} {
			a := serveGet(t, s, path+"&stale")
			got := fmt.Sprint(a.status, " ", a.slug())
			if a.status == http.StatusOK {
				got = "200 " + strings.TrimSpace(string(a.body))
			}
			if got != want {
				t.Errorf("%s: %s: %s, want %s", stage, path, got, want)
			}
		}
		for rev := uint64(1); rev <= 27; rev++ {
			h, ok, err := w.st.hashAt(rev)
			if ok != (rev >= 10) || err != nil || ok && h != hashes[rev] {
				t.Errorf("%s: hash of %d: %x, %t, %v", stage, rev, h, ok, err)
			}
		}
	}
	// Everything can go but the event that says so.
	w.apply(w.trimCommand(28))
	if got, _ := eventIDs(serveGet(t, newReadOnlyServer(w), "/api/v1/audit?stale")); got != "29-0" {
		t.Errorf("the trail has %s", got)
	}
}

// TestTrimBoundsFileSize: a store whose trail is trimmed while it grows does not need more and more space.
func TestTrimBoundsFileSize(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	var sizes []int64
	for round := range 8 {
		for i := range 20 {
			w.apply(patchRange("app", 100*i, 100*(i+1), fmt.Sprint(round, strings.Repeat("x", 100))))
		}
		w.apply(w.trimCommand(w.st.applied().Revision))
		err := w.st.view(func(v *view) error {
			sizes = append(sizes, v.tx.Size())
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if second, last := sizes[1], sizes[len(sizes)-1]; last > second+second/10 {
		t.Errorf("after each round the file had %d bytes", sizes)
	}
}

// TestAuditLogPagination: whoever reads the trail page by page sees each event that was there once, and in order, whoever writes meanwhile.
func TestAuditLogPagination(t *testing.T) {
	t.Parallel()
	var w *testStore
	var s *server
	for path, want := range map[string]string{
		"/api/v1/audit?":              "11-0 10-0 9-0 8-0 7-0 6-0 5-0 4-0 3-0 2-0 1-2 1-1 1-0",
		"/api/v1/audit?since=1&key=k": "11-0 10-0 9-0 8-0 7-0 6-0 5-0 4-0 3-0 2-0",
		"/api/v1/audit/a?":            "10-0 8-0 6-0 4-0 2-0 1-2 1-1 1-0",
		"/api/v1/audit/b?key=k":       "11-0 9-0 7-0 5-0 3-0",
	} {
		for limit := 1; limit <= 4; limit++ {
			w = newTestStore(t, t.TempDir())
			s = newReadOnlyServer(w)
			w.apply(patchRange("a", 0, 3, "v")) // 1
			for i := range 10 {
				w.apply(setCommand([]string{"a", "b"}[i%2], "k", fmt.Sprint(i))) // 2 to 11
			}
			var all []string
			for cursor, more := "", true; more; {
				var ids string
				ids, cursor = eventIDs(serveGet(t, s, fmt.Sprintf("%s&stale&limit=%d%s", path, limit, cursor)))
				all = append(all, ids)
				more, cursor = cursor != "", "&cursor="+cursor
				w.apply(setCommand("a", "k", fmt.Sprint(w.index)), setCommand("b", "k", fmt.Sprint(w.index)))
			}
			if got := strings.Join(all, " "); got != want {
				t.Errorf("%s by %d: %s, want %s", path, limit, got, want)
			}
		}
	}

	// A cursor shows nothing that its list does not hold, wherever it is from.
	_, ofAll := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=1"))
	_, ofA := eventIDs(serveGet(t, s, "/api/v1/audit/a?stale&limit=1"))
	for _, path := range []string{"/api/v1/audit/a?cursor=" + ofAll, "/api/v1/audit/b?cursor=" + ofA} {
		a := serveGet(t, s, path+"&stale")
		ns := path[len("/api/v1/audit/"):][:1]
		if got := strings.Count(string(a.body), `"namespace":"`+ns+`"`); got != strings.Count(string(a.body), `"namespace":`) || got < 5 {
			t.Errorf("%s: %v", path, a)
		}
	}
	for _, path := range []string{"/api/v1/namespaces?cursor=" + ofA, "/api/v1/config/a?cursor=" + ofA} {
		if a := serveGet(t, s, path+"&stale"); a.status != http.StatusBadRequest {
			t.Errorf("%s: %v, want 400", path, a)
		}
	}

	// A page of large events ends early, and nothing is lost by that.
	for i := range 12 {
		w.apply(setCommand("large", "k", strings.Repeat(fmt.Sprint(i%10), 1<<20)))
	}
	pages, events := 0, 0
	for cursor, more := "", true; more; pages++ {
		a := serveGet(t, s, "/api/v1/audit/large?stale&limit=1000"+cursor)
		var ids string
		ids, cursor = eventIDs(a)
		if events += len(strings.Fields(ids)); len(a.body) > maxPageBytes+3<<20 {
			t.Errorf("a page has %d bytes", len(a.body))
		}
		more, cursor = cursor != "", "&cursor="+cursor
	}
	if pages != 3 || events != 12 {
		t.Errorf("%d pages with %d events", pages, events)
	}
}
