// How raft's log becomes the state. What the commands mean, TestStoreModel knows.

package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// newFSM makes the state machine of a store. What would end the process is an error of the test, unless halt is given.
func newFSM(tb testing.TB, st *store, halt func(error)) *fsm {
	if halt == nil {
		halt = func(err error) { tb.Error(err); runtime.Goexit() }
	}
	log := slog.New(slog.DiscardHandler)
	return &fsm{store: st, disk: newDisk(st.dir, 1, log, halt), log: log}
}

// A memorySink is a raft.SnapshotSink.
type memorySink struct {
	bytes.Buffer
	closed bool
}

func (s *memorySink) ID() string { return "in memory" }

func (s *memorySink) Close() error { s.closed = true; return nil }

func (s *memorySink) Cancel() error { s.closed = false; return nil }

// takeSnapshot writes a snapshot as raft does.
func takeSnapshot(tb testing.TB, st *store) []byte {
	tb.Helper()
	snap, err := newFSM(tb, st, nil).Snapshot()
	if err != nil {
		tb.Fatal(err)
	}
	defer snap.Release()
	sink := &memorySink{}
	if err := snap.Persist(sink); err != nil || !sink.closed {
		tb.Fatalf("persist: %v, closed %t", err, sink.closed)
	}
	return sink.Bytes()
}

// An commandGen makes random commands. It looks at the state that they make, so that conditions often hold and deletes often find something.
type commandGen struct {
	*rand.Rand
	*testStore
}

func (a *commandGen) pick(some ...string) string { return some[a.IntN(len(some))] }

// change makes a change of a key: a new value, often one that it has already, or none.
func (a *commandGen) change(key string, deletes bool) change {
	if deletes && a.IntN(3) == 0 {
		return change{Key: key}
	}
	v := a.pick("", "true", "1", `{"a":[1]}`, "\x00\n\"\\\u2028", strconv.Itoa(a.IntN(4)), strings.Repeat("v", a.IntN(3000)))
	return change{Key: key, Value: &v, Type: a.pick("string", "string", "toml", "x")}
}

// condition makes a condition about what command c changes. Most are none.
func (a *commandGen) condition(c *command) condition {
	revs := []uint64{a.Uint64N(a.st.applied().Revision + 2)}
	err := a.st.view(func(v *view) error {
		if len(c.Changes) == 1 {
			r := v.record(bucketEntries, entryKey(c.NS, c.Changes[0].Key))
			if r != nil {
				revs = append(revs, r.rev)
			}
			return nil
		}
		n := v.namespace(c.NS)
		if n != nil {
			revs = append(revs, n.Revision)
		}
		return nil
	})
	if err != nil {
		a.tb.Fatal(err)
	}
	switch a.IntN(15) {
	case 0:
		return condition{Match: &etagList{Any: true}}
	case 1:
		return condition{None: &etagList{Any: true}}
	case 2:
		return condition{None: &etagList{Revisions: revs}}
	case 3, 4:
		return condition{Match: &etagList{Revisions: revs}}
	}
	return condition{}
}

// pendingRevert names a change that takes itself back, if there is one.
func (a *commandGen) pendingRevert() (rev uint64) {
	err := a.st.view(func(v *view) error {
		for p := range v.reverts(0) {
			if rev = p.revision; a.IntN(3) == 0 {
				break
			}
		}
		return nil
	})
	if err != nil {
		a.tb.Fatal(err)
	}
	return rev
}

// command makes a command. Most are about one of two namespaces, so that the others are often empty.
func (a *commandGen) command() *command {
	c := &command{
		NS: a.pick("app", "app", "app", "ap", "ap", "empty", "rare", "Z"), Actor: a.pick("ops@test", "svc \"x\"@test"),
		Source: a.pick("127.0.0.1", "::1"), CorrelationID: strconv.Itoa(a.IntN(100)),
	}
	switch a.IntN(40) {
	default:
		c.Op, c.Changes = "set", []change{a.change(a.pick(randomKeys...), false)}
	case 0, 1, 2, 3, 4, 5, 6, 7:
		c.Op, c.Changes = "delete", []change{{Key: a.pick(randomKeys...)}}
	case 8, 9, 10, 11:
		c.Op = "patch"
		for i, k := range slices.Sorted(slices.Values(randomKeys)) {
			if i%2 == a.IntN(3) {
				c.Changes = append(c.Changes, a.change(k, true))
			}
		}
	case 12, 13, 14, 15:
		c.Op, c.Meta = "describe", nsMeta{Description: a.pick("", "one\ntwo"), Owner: a.pick("", "team")}
	case 16, 17:
		c.Op = "drop"
	case 18:
		c.Op, c.Revert = a.pick("revert", "keep"), a.pendingRevert()
	case 19:
		c.Op, c.NS, c.KeyName = "key", "", a.pick("ci", "cd")
		if a.IntN(2) == 0 {
			c.NewKey = &apiKey{}
		}
	case 20:
		c.Op, c.NS = "begin", ""
		if pos := a.st.applied(); a.IntN(5) == 0 {
			c.Op, c.Trim = "trim", &trimRequest{After: pos.Trimmed.Rev, Through: pos.Trimmed.Rev + a.Uint64N((pos.Revision-pos.Trimmed.Rev)/2+1)}
		}
	}
	switch keyed := len(c.Changes) > 0; {
	case c.NS == "empty" && keyed: // it never holds a key, and is dropped as often as made
		c.NS = "app"
	case c.NS == "rare" && keyed && c.Op != "patch": // one key, so it is emptied as often as filled
		c.Changes[0].Key = "k"
	}
	if c.NS != "" {
		c.If = a.condition(c)
	}
	if len(c.Changes) > 0 && a.IntN(10) == 0 {
		c.RevertsAt = a.now
	}
	c.Time = a.now + a.Int64N(2_000_000_000) - 500_000_000 // clocks of successive leaders differ
	if c.Deadline = math.MaxInt64; a.IntN(10) == 0 {
		c.Deadline = a.now + 1_500_000_000
	}
	return c
}

// randomKeys are few, so that they have long histories, and their names lie beside each other in the store's order.
var randomKeys = strings.Fields("a a/b a/b/c a.b ab b \u00fc \U0001f600 k1 k10 k100 k2 k3 k4 k5 k6")

// A replica is a state machine under test, and what it said to each log entry.
type replica struct {
	*fsm
	results map[uint64]string
}

// apply delivers entries. To one that it has had it must say nothing, and to one that a restored state lacks what it said before.
func (m *replica) apply(t *testing.T, logs []*raft.Log) {
	t.Helper()
	at := m.store.applied().index
	out := m.ApplyBatch(logs)
	if len(out) != len(logs) {
		t.Fatalf("%d answers to %d entries", len(out), len(logs))
	}
	for i, l := range logs {
		text := ""
		results, _ := out[i].([]*result)
		for _, res := range results {
			if res.err != nil {
				p := asProblem(res.err)
				text += fmt.Sprintf("%s: %s, %+v\n", p.kind.slug, p.detail, p.current)
				continue
			}
			text += fmt.Sprintf("revision %d: created %t, changed %d, tag %d, %s\n", res.rev, res.created, res.changed, res.etag, res.body)
		}
		if was, ok := m.results[l.Index]; (text != "") != (l.Index > at && l.Type == raft.LogCommand) || text != "" && ok && was != text {
			t.Fatalf("entry %d of kind %v, at index %d: %q, before %q", l.Index, l.Type, at, text, was)
		} else if text != "" {
			m.results[l.Index] = text
		}
	}
}

// TestReplicasConverge applies one log of random commands on two state machines. They cut it into different transactions, both are handed
// entries again that they have, and one goes back to snapshots of itself. They must end equal, byte by byte, and as the trail says.
func TestReplicasConverge(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	a := &commandGen{seededRand(t), w}
	one, other := &replica{newFSM(t, w.st, nil), map[uint64]string{}}, &replica{newFSM(t, newTestStore(t, t.TempDir()).st, nil), map[uint64]string{}}

	// The first machine applies while the log is written, because the author looks at its state.
	var log []*raft.Log
	for count := rounds(1500, 50_000); len(log) < count; {
		batch := make([]*raft.Log, 0, 40)
		for range 1 + a.IntN(40) {
			if a.IntN(50) == 0 { // what raft writes for itself
				a.index++
				batch = append(batch, &raft.Log{Index: a.index, Type: raft.LogConfiguration, Data: []byte("not a command")})
				continue
			}
			cmds := []*command{a.command()}
			if len(log) == 0 { // chance may leave this out
				cmds = []*command{{Op: "drop", NS: "never", Time: a.now, Deadline: math.MaxInt64}}
			}
			for a.IntN(3) == 0 {
				cmds = append(cmds, a.command())
			}
			l := a.entry(cmds...)
			l.AppendedAt = time.Unix(0, a.now+int64(a.IntN(2))*int64(time.Second)) // or a second later: after some deadlines
			batch = append(batch, l)
		}
		log = append(log, batch...)
		one.apply(t, log[max(0, len(log)-len(batch)-a.IntN(3)):])
		if a.IntN(20) == 0 {
			one.apply(t, log[a.IntN(len(log)):])
		}
	}

	var kept []byte // a snapshot of the other machine
	restored := 0
	for at := uint64(0); at < uint64(len(log)); at = other.store.applied().index {
		from := max(0, int(at)-a.IntN(5)*a.IntN(20)) // log[at] is the first that it lacks
		other.apply(t, log[from:min(len(log), int(at)+1+a.IntN(100))])
		switch r := a.IntN(20); { // the first time at once, so that it happens whatever chance says
		case kept == nil && (r < 3 || restored == 0):
			kept = takeSnapshot(t, other.store)
		case kept != nil && (r < 6 || restored == 0):
			if err := other.Restore(io.NopCloser(bytes.NewReader(kept))); err != nil {
				t.Fatal(err)
			}
			kept = nil
			restored++
		}
	}
	at := *other.store.applied()
	if other.apply(t, log); at != *other.store.applied() || at != *one.store.applied() || restored == 0 {
		t.Errorf("after %d restores at %+v, with the log delivered again at %+v, the other at %+v", restored, at, *other.store.applied(), *one.store.applied())
	}
	if diff := cmp.Diff(one.results, other.results); diff != "" {
		t.Errorf("answers (-one +other):\n%s", diff)
	}
	checkStoresEqual(t, one.store, other.store)
	w.verify()
	for _, kind := range []string{"revision ", "not-found: there is no key", "not-found: there is no namespace", "conflict: ", "precondition-failed: ", "unavailable: "} {
		if !slices.ContainsFunc(slices.Collect(maps.Values(one.results)), func(s string) bool { return strings.HasPrefix(s, kind) }) {
			t.Errorf("no answer was %q", kind)
		}
	}
	t.Logf("%d entries, revision %d, trimmed up to %v, %d restores", len(log), at.Revision, at.Trimmed, restored)
}

// TestApplyFailureHalts: a store that cannot apply the log ends the process, with the file and what to do, also where bbolt panics on what it finds.
func TestApplyFailureHalts(t *testing.T) {
	t.Parallel()
	flip := func(w *testStore, at int64) {
		f, err := os.OpenFile(w.st.path(), os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		b := make([]byte, 1)
		if _, err := f.ReadAt(b, at); err != nil {
			t.Fatal(err)
		}
		if _, err := f.WriteAt([]byte{b[0] ^ 0xff}, at); err != nil {
			t.Fatal(err)
		}
	}
	for _, m := range []struct {
		name string
		fail func(w *testStore, page int64) // page is where the entries begin in the file
		cmd  *command
		want []string
	}{
		{"closed", func(w *testStore, _ int64) { w.st.db.Close() }, setCommand("app", "k", "w"), []string{"not open", adviceCheckDisk}},
		{"damaged record", func(w *testStore, page int64) { flip(w, page+4000) }, setCommand("app", "k", "w"), []string{"checksum", "restart the node"}},
		{"damaged page", func(w *testStore, page int64) { flip(w, page+8) }, setCommand("app", "k", "w"), []string{"page", "restart the node"}},
		{"an operation of a newer program", func(*testStore, int64) {}, &command{Op: "rename", NS: "app"}, []string{`"rename"`, "upgrade it"}},
	} {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", strings.Repeat("x", 3000)), setCommand("app", "l", strings.Repeat("x", 3000)))
		before, page := *w.st.applied(), int64(0)
		if err := w.st.view(func(v *view) error { page = int64(v.tx.Bucket(bucketEntries).Root()); return nil }); err != nil || page == 0 {
			t.Fatalf("the entries begin at page %d, %v", page, err)
		}
		logs := w.logEntries(setCommand("app", "other", "v"), m.cmd)
		m.fail(w, page*4096)
		ended := make(chan error, 1)
		halt := func(err error) {
			ended <- err
			select {} // like the real one, it does not return
		}
		w.st.halt = halt
		go func() { ended <- fmt.Errorf("ApplyBatch returns %v", newFSM(t, w.st, halt).ApplyBatch(logs)) }()
		t.Run(m.name, func(t *testing.T) { mustContain(t, (<-ended).Error(), append(m.want, w.st.path())...) })
		if *w.st.applied() != before {
			t.Errorf("%s: the store moved from %+v to %+v", m.name, before, *w.st.applied())
		}
		w.st.db = new(bbolt.DB) // its transaction stays open, and Close would wait for that
	}
}

// TestApplyBatchSplitsTransactions: what raft hands over at once is applied in transactions of a bounded size, however much it is. So readers
// see changes soon.
func TestApplyBatchSplitsTransactions(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	transactions := func() (id int) {
		if err := w.st.view(func(v *view) error { id = v.tx.ID(); return nil }); err != nil {
			t.Fatal(err)
		}
		return id
	}
	for _, m := range []struct{ entries, bytes, want int }{{32, 100, 1}, {8, maxApplyBytes, 8}, {8, maxApplyBytes/2 - 1000, 4}, {1, 3 * maxApplyBytes, 1}} {
		var cmds []*command
		for i := range m.entries {
			cmds = append(cmds, setCommand("app", fmt.Sprint("k", i), strings.Repeat("x", m.bytes)))
		}
		logs, before := w.logEntries(cmds...), transactions()
		out := newFSM(t, w.st, nil).ApplyBatch(logs)
		if got := transactions() - before; got != m.want || len(out) != m.entries || w.st.applied().index != w.index {
			t.Errorf("%d entries of %d bytes: %d answers in %d transactions, want %d", m.entries, m.bytes, len(out), got, m.want)
		}
	}
}

// TestApplied: what is applied never changes, because old and new nodes apply the same log. testdata/applied.txt.gz is a log with a line for
// each entry: when the leader appended it, and its commands. want is the checksum of all records that the commands have made since the
// first release. Never change either of them. New commands can have a log of their own.
func TestApplied(t *testing.T) {
	t.Parallel()
	const want = "ef0e1c0842a75a72ea76296ea3dd63818af712c8f3adf53026c31cb89181768d"
	f, err := os.Open("testdata/applied.txt.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	text, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}

	var logs []*raft.Log
	for lines := bufio.NewScanner(text); lines.Scan(); {
		when, cmds, _ := strings.Cut(lines.Text(), " ")
		nanos, err := strconv.ParseInt(when, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		entry := append(recordCRC(nil, []byte(cmds)), cmds...)
		logs = append(logs, &raft.Log{Index: uint64(len(logs) + 1), Data: entry, AppendedAt: time.Unix(0, nanos)})
	}
	st := newTestStore(t, t.TempDir()).st
	if _, err := st.apply(logs); err != nil {
		t.Fatal(err)
	}

	sum := sha256.New()
	err = st.db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(k, v []byte) error {
				fmt.Fprintf(sum, "%s %x %x\n", name, k, v)
				return nil
			})
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprintf("%x", sum.Sum(nil)); got != want {
		t.Errorf("%d entries were applied up to revision %d, and the records have the checksum %s, want %s", len(logs), st.applied().Revision, got, want)
	}
}

// FuzzCommands: what is read from raft's log, whatever it is, is the same when it is written and read again. One bit that is another is noticed.
func FuzzCommands(f *testing.F) {
	for _, text := range []string{"", "[]", "[null]", `[{"op":"set","ns":"app","changes":[{"k":"a/b","v":"\u2028","t":"json"},{"k":"c"}],"if":{"match":{"revisions":[7]},"none":{"any":true}},"at":5,"until":9}]`,
		`[{"op":"trim","trim":{"after":1,"through":2},"at":1},{"op":"note","note":{"action":"a","subject":"s","old":"o"},"id":"i"},{"op":"describe","meta":{"description":"d","owner":"o"}}]`,
		`[{"op":"set","op":"drop"}]`, `[{"later":1}]`, `[{"op":"\ud800"}]`, `[{"op":"set"}] `} {
		f.Add([]byte(text), uint(37))
	}
	f.Fuzz(func(t *testing.T, text []byte, bit uint) {
		data := append(recordCRC(nil, text), text...)
		cs, err := decodeCommands(data)
		bad := bytes.Clone(data)
		bad[bit/8%uint(len(bad))] ^= 1 << (bit % 8)
		if _, err := decodeCommands(bad); !errors.Is(err, errCorrupt) || !errors.Is(err, errBadLogEntry) {
			t.Fatalf("%q is read with bit %d changed: %v", text, bit, err)
		}
		if err != nil {
			return
		}
		once, err := encodeCommands(cs)
		if err != nil {
			t.Fatalf("%q is read as %v, which is not written: %v", text, cs, err)
		}
		again, err := decodeCommands(once)
		if diff := cmp.Diff(cs, again, cmpopts.EquateEmpty()); diff != "" || err != nil {
			t.Fatalf("%q is written as %q, which is read as (-first +again): %v\n%s", text, once, err, diff)
		}
	})
}

// TestStateFormat: the state file has format 1 until something is applied that the programs which write it do not know, and format 2 from then on.
func TestStateFormat(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w := newTestStore(t, dir)
	format := func(want string) {
		t.Helper()
		err := w.st.view(func(v *view) error {
			if got := fmt.Sprintf("%x", v.tx.Bucket(bucketMeta).Get(keyFormat)); got != want {
				t.Errorf("the format is %s, want %s", got, want)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	key := &apiKey{Name: "ana", Digest: configDigest("ana")[len(digestPrefix):], keyPolicy: keyPolicy{Role: "reader", Principal: "ana"}}
	w.apply(setCommand("app", "k", "v"), &command{Op: "key", KeyName: "ana", NewKey: key})
	format("00000001")
	later := *key
	later.Reads = patterns{"*"}
	w.apply(&command{Op: "grant", KeyName: "ana", NewKey: &later})
	format("00000002")
	w.apply(&command{Op: "key", KeyName: "ana"})
	format("00000002")

	if err := w.st.Close(); err != nil {
		t.Fatal(err)
	}
	w = newTestStore(t, dir)
	format("00000002")
}
