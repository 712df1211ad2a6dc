// The state file: how it is opened, read, replaced, and what damage does to it.

package main

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// logEntries makes a log entry of each command.
func (w *testStore) logEntries(cmds ...*command) (logs []*raft.Log) {
	w.tb.Helper()
	for _, c := range cmds {
		logs = append(logs, w.entry(c))
	}
	return logs
}

// tamper changes the state file behind the program's back.
func (w *testStore) tamper(f func(tx *bbolt.Tx) error) {
	w.tb.Helper()
	if err := w.st.db.Update(f); err != nil {
		w.tb.Fatal(err)
	}
}

// recordCRC is the checksum of a record: CRC-32C of the key and of what follows the checksum.
func recordCRC(key, rest []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Checksum(slices.Concat(key, rest), crc32.MakeTable(crc32.Castagnoli)))
}

// checkStoresEqual complains unless two stores are equal, bucket by bucket, "applied" excepted.
func checkStoresEqual(tb testing.TB, a, b *store) {
	tb.Helper()
	err := a.view(func(va *view) error {
		return b.view(func(vb *view) error { return diffBuckets("", va.tx, vb.tx) })
	})
	if err != nil {
		tb.Error(err)
	}
}

// TestStateFileLayout holds the description of the format in record.go against testdata/state.txt, and that against what the program writes. The
// file has a line for each record: the bucket, the key, and the value with its binary fields in hex. The last one is an entry of raft's
// log. After a change of the format go test -run StateFile -update writes it anew.
func TestStateFileLayout(t *testing.T) {
	t.Parallel()
	const path = "testdata/state.txt"
	w := newTestStore(t, t.TempDir())
	cmds := []*command{{Op: "describe", NS: "app", Meta: nsMeta{"The shop", "team-a"}}, setCommand("gone", "k", "v"), deleteCommand("gone", "k"), {Op: "drop", NS: "gone"}}
	for i := len(cmds) + 1; i < 256; i++ {
		cmds = append(cmds, setCommand("other", "k", fmt.Sprint("v", i)))
	}
	w.apply(cmds...)
	brief := deleteCommand("other", "k")
	brief.RevertsAt = w.now
	w.apply(w.trimCommand(252), brief, setCommand("billing", "db.url", "postgres://<db>/?a=\u2028&b=\"\x01\""),
		&command{Op: "key", KeyName: "ci", NewKey: &apiKey{
			Name: "ci", keyPolicy: keyPolicy{Role: "reader", Principal: "ci@test"}, Digest: strings.Repeat("0", 64),
		}},
		&command{Op: "note", Note: &auditNote{Action: "node.remove", Subject: "node3"}})

	var got strings.Builder
	err := w.st.db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(bucket []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(k, v []byte) error {
				text := bytes.Index(v, []byte(`{"`))
				if text < 0 {
					text = len(v)
				}
				got.WriteString(strings.TrimRight(fmt.Sprintf("%s %+q %x %x %s", bucket, k, v[:4], v[4:text], v[text:]), " ") + "\n")
				return nil
			})
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	// An entry of raft's log, which a newer program must read. Each member of a command has a value.
	all := command{
		Op: "patch", NS: "app", Changes: brief.Changes, Meta: nsMeta{"d", "o"}, Note: &auditNote{"a", "s", new("old"), new("new")}, Trim: &trimRequest{1, 2},
		If: condition{&etagList{Revisions: []uint64{7}}, &etagList{Any: true}}, Actor: "ops@test", Source: "127.0.0.1", CorrelationID: "id", Comment: "why",
		RevertsAt: 3, Revert: 4, MaxBytes: 5, DryRun: true, KeyName: "ci", NewKey: &apiKey{Name: "ci", keyPolicy: keyPolicy{Role: "reader"}}, Time: 6, Deadline: 7,
	}
	for name, v := range reflect.ValueOf(all).Fields() {
		if v.IsZero() {
			t.Errorf("give the command's member %s a value here", name.Name)
		}
	}
	data, err := encodeCommands([]*command{&all})
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(&got, "log %x %s\n", data[:4], data[4:])
	if *update {
		if err := os.WriteFile(path, []byte(got.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(strings.Split(string(want), "\n"), strings.Split(got.String(), "\n")); diff != "" {
		t.Errorf("%s (-file +program):\n%s", path, diff)
	}

	// The example in the description: a key in hex, "crc", fields in hex, and the beginning of a JSON object.
	source, err := os.ReadFile("record.go")
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile(`(entries|trail) +([0-9a-f ]+) crc,([0-9a-f ,]+)(\{.*?)\.\.\.\}`)
	examples := example.FindAllStringSubmatch(strings.ReplaceAll(string(source), "\n//\t", " "), -1)
	if len(examples) != 2 {
		t.Errorf("record.go shows %d records, want 2", len(examples))
	}
	plain := strings.NewReplacer(" ", "", ",", "")
	for _, e := range examples {
		key, err := hex.DecodeString(plain.Replace(e[2]))
		if err != nil {
			t.Fatal(err)
		}
		line := fmt.Sprintf("%s %+q ", e[1], key)
		record := regexp.QuoteMeta(line) + `[0-9a-f]{8} ` + plain.Replace(e[3]) + " " + regexp.QuoteMeta(e[4])
		if !regexp.MustCompile(`(?m)^` + record).Match(want) {
			t.Errorf("%s has no record %s%s %s", path, line, e[3], e[4])
		}
	}
}

// verify checks each record of the store, and the hashes of its trail.
func (w *testStore) verify() {
	w.tb.Helper()
	if err := w.st.view(func(v *view) error { v.verifyAll(); v.verifyChain(eventID{}); return nil }); err != nil {
		w.tb.Error(err)
	}
}

// abortError returns the error with which f aborts its transaction, or nil.
func abortError(f func()) error {
	return recoverTx("state.db", func() error { f(); return nil })
}

// TestStoreRestore: a snapshot becomes the state, also on the disk. Whoever was reading goes on reading the old one. What is no snapshot
// changes nothing, and of a damaged state none is made.
func TestStoreRestore(t *testing.T) {
	t.Parallel()
	from, to := newTestStore(t, t.TempDir()), newTestStore(t, t.TempDir())
	from.apply(setCommand("app", "k", "v"), setCommand("other", "k", "v"))
	snap, then := takeSnapshot(t, from.st), *from.st.applied()
	to.apply(setCommand("mine", "k", "v"))
	own := *to.st.applied()
	for name, bad := range map[string]io.Reader{
		"text": strings.NewReader(strings.Repeat("state", 10_000)), "half": bytes.NewReader(snap[:4096]),
		"a reader that fails": io.MultiReader(bytes.NewReader(snap[:8192]), iotest.ErrReader(io.ErrClosedPipe)),
	} {
		if err := to.st.restore(bad); err == nil || *to.st.applied() != own {
			t.Errorf("restoring %s: %v, at %+v", name, err, *to.st.applied())
		}
	}
	// A disk without room is no damage, and who moves the directory away then has less than before.
	for _, m := range []struct {
		r         io.Reader
		says, not string
	}{{iotest.ErrReader(syscall.ENOSPC), adviceCheckDisk, adviceRejoin}, {strings.NewReader("junk"), adviceRejoin, adviceCheckDisk}} {
		var halted error
		newFSM(t, to.st, func(err error) { halted = err }).Restore(io.NopCloser(m.r))
		if halted == nil || !strings.Contains(halted.Error(), m.says) || strings.Contains(halted.Error(), m.not) {
			t.Errorf("a snapshot that cannot be restored: %v, want the advice %q", halted, m.says)
		}
	}
	to.verify()
	bell := to.st.notifier.subscribe(topicCommit)
	err := to.st.view(func(v *view) error {
		if err := to.st.restore(bytes.NewReader(snap)); err != nil {
			return err
		}
		if v.entry("mine", "k") == nil {
			t.Error("a reader has lost its state")
		}
		return nil
	})
	if err != nil || *to.st.applied() != then {
		t.Errorf("%v; at %+v, want %+v", err, *to.st.applied(), then)
	}
	<-bell
	to.index, to.now = from.index, from.now
	for _, w := range []*testStore{from, to} {
		w.apply(setCommand("app", "k", "later"))
		w.verify()
	}
	checkStoresEqual(t, from.st, to.st)
	if err := to.st.Close(); err != nil {
		t.Fatal(err)
	}
	checkStoresEqual(t, from.st, newTestStore(t, to.st.dir).st)

	from.tamper(func(tx *bbolt.Tx) error { return tx.Bucket(bucketAudit).Delete(eventID{Rev: 2}.appendTo(nil)) })
	lost, err := newFSM(t, from.st, nil).Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	defer lost.Release()
	if err := lost.Persist(&memorySink{}); !errors.Is(err, errCorrupt) {
		t.Errorf("a snapshot of a state that lacks an event: %v", err)
	}
}

// TestSlowReaderDoesNotBlockGrowth: a reader who takes its time stops neither writers nor other readers, however much the file grows meanwhile.
func TestSlowReaderDoesNotBlockGrowth(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	err := w.st.view(func(*view) error {
		wrote := make(chan error, 1)
		value := strings.Repeat("x", 1<<20)
		logs := w.logEntries(setCommand("app", "a", value), setCommand("app", "b", value), setCommand("app", "c", value), setCommand("app", "d", value))
		go func() {
			_, err := w.st.apply(logs)
			wrote <- errors.Join(err, w.st.view(func(*view) error { return nil }))
		}()
		select {
		case err := <-wrote:
			return err
		case <-time.After(waitTimeout):
			return errors.New("a reader holds up a writer")
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	w.verify()
}

// TestLimitedAddressSpace: a node that may use little address space works with smaller maps of its files. If a file needs more than there is, the node says what to
// raise, and goes on where that is done.
func TestLimitedAddressSpace(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector needs all address space")
	}
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, 1)
	n := c.nodes[0]
	n.exe = filepath.Join(c.dir, "limited")
	writeFile(t, n.exe, "#!/bin/sh\nulimit -v 4000000\nexec "+exe+` "$@"`)
	if err := os.Chmod(n.exe, 0o700); err != nil {
		t.Fatal(err)
	}
	c.start()
	n.put(t, "app", "k", "v")
	n.stop()

	state := filepath.Join(n.data, "state.db")
	if err := os.Truncate(state, 5<<30); err != nil { // without using the disk
		t.Fatal(err)
	}
	n.start()
	mustContain(t, n.waitForFailure(t), state, "raise ulimit -v, or LimitAS")
	n.exe = ""
	c.start()
	if e := n.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("with more address space there is %+v", e)
	}
	n.stop()
}

// TestCorruptRecords: a record with one byte changed, one that was cut and one that stands under another key is errCorrupt to whoever reads it, and a command
// that meets it is not applied.
func TestCorruptRecords(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "k", "v"), setCommand("app", "k", "w"), setCommand("app", "gone", "v"), deleteCommand("app", "gone"))
	errDone := errors.New("rolled back")
	for _, bucket := range [][]byte{bucketEntries, bucketDeleted, bucketNamespaces, bucketAudit} {
		err := w.st.db.Update(func(tx *bbolt.Tx) error {
			v, b := &view{tx: tx}, tx.Bucket(bucket)
			k, rec := b.Cursor().First()
			k, rec = bytes.Clone(k), bytes.Clone(rec)
			if got := v.get(bucket, k); !bytes.Equal(got, rec[4:]) {
				t.Errorf("%s: %q", bucket, got)
			}
			try := func(what string, key, bad []byte) {
				if err := b.Put(key, bad); err != nil {
					t.Fatal(err)
				}
				if err := abortError(func() { v.get(bucket, key) }); !errors.Is(err, errCorrupt) {
					t.Errorf("%s, %s: %v", bucket, what, err)
				}
			}
			for i := range rec {
				bad := bytes.Clone(rec)
				bad[i] ^= 1
				try(fmt.Sprintf("byte %d changed", i), k, bad)
			}
			for _, short := range []int{0, 3, 4, len(rec) - 1} {
				try(fmt.Sprintf("cut to %d bytes", short), k, rec[:short])
			}
			try("at another key", append(bytes.Clone(k), 'x'), rec)
			return errDone
		})
		if err != errDone {
			t.Fatal(err)
		}
	}
	w.tamper(func(tx *bbolt.Tx) error {
		k := entryKey("app", "k")
		rec := bytes.Clone(tx.Bucket(bucketEntries).Get(k))
		rec[len(rec)-3] ^= 1
		return tx.Bucket(bucketEntries).Put(k, rec)
	})
	before := *w.st.applied()
	if out, err := w.st.apply(w.logEntries(setCommand("app", "other", "v"), setCommand("app", "k", "x"))); !errors.Is(err, errCorrupt) || *w.st.applied() != before {
		t.Errorf("a transaction that meets it gives %v, %v, and moves the store from %+v to %+v", out, err, before, *w.st.applied())
	}
}

// TestDeleteAllKeysInOneTx: a transaction that removes every key, of many pages, goes on. bbolt finds no last key there, for ever.
func TestDeleteAllKeysInOneTx(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	value, all, none := strings.Repeat("v", 100), &command{Op: "patch", NS: "app"}, &command{Op: "patch", NS: "app"}
	for i := range 1000 {
		key := fmt.Sprintf("k%03d", i)
		all.Changes = append(all.Changes, change{Key: key, Value: &value, Type: "string"})
		none.Changes = append(none.Changes, change{Key: key})
	}
	w.apply(all)
	late := time.AfterFunc(waitTimeout, func() { panic("the transaction does not end") }) // a test that fails would wait for it
	defer late.Stop()
	w.apply(none, setCommand("app", "zzz", "v"))
	w.verify()
}

// TestCorruptReadStopsNode: a node that reads a damaged value ends, and makes its state again at the next start.
func TestCorruptReadStopsNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	was := n.put(t, "app", "k", "the value that is damaged")
	path := filepath.Join(n.data, "state.db")
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	// A concurrent commit can move the intact value to a new page, so repeat until the read fails.
	eventually(t, waitTimeout, func() error {
		for _, at := range regexp.MustCompile(was.Value).FindAllStringIndex(text(t, path), -1) {
			if _, err := f.WriteAt([]byte("T"), int64(at[0])); err != nil {
				t.Fatal(err)
			}
		}
		a, err := do("GET", n.url+keyPath("app", "k"), adminKey, "")
		if err != nil || a.status != http.StatusOK {
			return nil
		}
		if !strings.Contains(string(a.body), was.Value) {
			t.Fatalf("the node served a corrupt value: %v", a)
		}
		return errors.New("the value is still intact")
	})
	mustContain(t, n.waitForFailure(t), path)
	n.start()
	c.waitReady()
	if how := n.lastOpenLog(); !strings.Contains(how, "damage") {
		t.Errorf("the next start opens the state %s", how)
	}
	if got := n.get(t, "app", "k"); got != was {
		t.Errorf("after the next start %+v, want %+v", got, was)
	}
}

// TestPanicInView checks that only a panic caused by a damaged file stops the node and marks
// state.db for a rebuild.
func TestPanicInView(t *testing.T) {
	t.Parallel()
	entries := func(v *view) error { v.entry("app", "k"); return nil }
	pulled := func(list iter.Seq[*record]) error {
		for range joinByName(slices.Values([]*record{}), list) {
		}
		return nil
	}
	// damaged overwrites the type of the page that holds the entries, and then calls read.
	damaged := func(read func(*view) error) func(*view) error {
		return func(v *view) error {
			f, err := os.OpenFile(v.tx.DB().Path(), os.O_WRONLY, 0)
			if err != nil {
				return err
			}
			defer f.Close()
			page := int64(v.tx.Bucket(bucketEntries).Root()) * int64(v.tx.DB().Info().PageSize)
			if _, err := f.WriteAt([]byte{0xff}, page+8); err != nil {
				return err
			}
			return read(v)
		}
	}
	for _, tc := range []struct {
		name    string
		corrupt bool
		read    func(*view) error
	}{
		{"explicit panic", false, func(*view) error { panic("bug") }},
		{"nil pointer", false, func(v *view) error { return errors.New(v.state.TrimmedTime) }},
		{"bug in a callback from bbolt", false, func(v *view) error {
			return v.tx.Bucket(bucketEntries).ForEach(func(_, _ []byte) error { panic("bug") })
		}},
		{"bug in a pulled iterator", false, func(*view) error {
			return pulled(func(func(*record) bool) { panic("bug") })
		}},
		{"closed transaction", false, func(v *view) error {
			cursor := v.tx.Bucket(bucketEntries).Cursor()
			v.tx.Rollback()
			cursor.First()
			return nil
		}},
		{"failed write", false, func(v *view) error {
			(&batch{view: *v}).delete(bucketEntries, entryKey("app", "k")) // the transaction is read-only
			return nil
		}},
		{"bad checksum in a pulled iterator", true, func(*view) error {
			return pulled(func(func(*record) bool) { verifyChecksum(bucketEntries, nil, nil) })
		}},
		{"damaged page", true, damaged(entries)},
		{"damaged page in a pulled iterator", true, damaged(func(v *view) error {
			return pulled(v.entries("app", "", ""))
		})},
		{"memory fault outside bbolt", true, func(v *view) error {
			key := entryKey("app", "k")
			rec := v.tx.Bucket(bucketEntries).Get(key)
			if err := os.Truncate(v.tx.DB().Path(), 2*int64(v.tx.DB().Info().PageSize)); err != nil {
				return err
			}
			verifyChecksum(bucketEntries, key, rec)
			return nil
		}},
	} {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", strings.Repeat("x", os.Getpagesize()))) // too large to be inlined
		halted := false
		w.st.halt = func(error) { halted = true }
		err := w.st.view(tc.read)
		mark := text(t, filepath.Join(w.st.dir, "state.mark"))
		if err == nil || halted != tc.corrupt || (mark == markerCorrupt) != tc.corrupt {
			t.Errorf("%s: error %v, halted %t, mark %q", tc.name, err, halted, mark)
		}
	}
}

// TestMissingBucket checks that a write to a file that has lost a bucket reports corruption.
func TestMissingBucket(t *testing.T) {
	t.Parallel()
	for _, bucket := range [][]byte{bucketMeta, bucketEntries, bucketNamespaces, bucketAudit} {
		w := newTestStore(t, t.TempDir())
		w.tamper(func(tx *bbolt.Tx) error { return tx.DeleteBucket(bucket) })
		if _, err := w.st.apply(w.logEntries(setCommand("app", "k", "v"))); !errors.Is(err, errCorrupt) {
			t.Errorf("without bucket %s: %v", bucket, err)
		}
	}
}

// TestOpenStore: the state file is kept after a clean stop and after a killed process. It is removed when it may have missed what the machine forgot, when
// it was damaged, and when its last opening did not come to its end.
func TestOpenStore(t *testing.T) {
	t.Parallel()
	const path, mark = "state.db", "state.mark"
	text := func(name, old, new string) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			b, err := os.ReadFile(filepath.Join(dir, name))
			if err == nil && !bytes.Contains(b, []byte(old)) {
				t.Errorf("%s does not hold %q: %.100q", name, old, b)
			}
			if err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), bytes.Replace(b, []byte(old), []byte(new), 1), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
	}
	lose := func(name string) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			if err := os.Remove(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
		}
	}
	// change makes a change of the file and, with seal, the checksum right: as a lost page would, or somebody who wants it unseen.
	change := func(bucket, key string, seal bool, old, new string) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			db, err := bbolt.Open(filepath.Join(dir, path), 0o600, nil)
			if err != nil {
				t.Fatal(err)
			}
			err = db.Update(func(tx *bbolt.Tx) error {
				b, k := tx.Bucket([]byte(bucket)), []byte(key)
				rec := bytes.Replace(b.Get(k), []byte(old), []byte(new), 1)
				if old == "" {
					return b.Delete(k)
				} else if bytes.Equal(rec, b.Get(k)) {
					return fmt.Errorf("%s %q has no %q", bucket, key, old)
				} else if seal {
					rec = append(recordCRC(k, rec[4:]), rec[4:]...)
				}
				return b.Put(k, rec)
			})
			if err := errors.Join(err, db.Close()); err != nil {
				t.Fatal(err)
			}
		}
	}
	event := func(rev byte) string { return "\x00\x00\x00\x00\x00\x00\x00" + string(rev) + "\x00\x00" }
	const clean, killed, unclean, damaged = "kept after a clean stop", "kept after a killed process", "rebuilding after an unclean stop", "rebuilding after damage"
	for _, m := range []struct {
		name   string
		closed bool
		do     func(*testing.T, string)
		how    string
	}{
		{"clean stop", true, func(*testing.T, string) {}, clean},
		{"killed", false, func(*testing.T, string) {}, killed},
		{"another boot", false, text(mark, "boot ", "boot 0"), unclean},
		{"another mount", false, text(mark, " mount ", " mount 9"), unclean},
		{"a copy of the directory", false, text(mark, " directory ", " directory 9"), unclean},
		{"mark lost", false, lose(mark), unclean},
		{"mark cut", true, text(mark, "clean\n", "clean"), unclean},
		{"killed while it opened", true, text(mark, "clean", "opening"), damaged},
		{"a reader met damage", true, text(mark, "clean", "damaged"), damaged},
		{"file lost", true, lose(path), "new"},
		{"file cut", true, func(t *testing.T, dir string) {
			if err := os.Truncate(filepath.Join(dir, path), 5000); err != nil {
				t.Fatal(err)
			}
		}, damaged},
		{"file of zeros", false, func(t *testing.T, dir string) {
			if err := os.WriteFile(filepath.Join(dir, path), make([]byte, 1<<16), 0o600); err != nil {
				t.Fatal(err)
			}
		}, damaged},
		{"applied", true, change("meta", "applied", false, "\x04", "\x05"), damaged},
		{"position", true, change("meta", "position", false, `n":4`, `n":5`), damaged},
		{"position, sealed", true, change("meta", "position", true, `n":4`, `n":3`), damaged},
		{"event", true, change("trail", event(3), false, "ops@test", "abs@test"), damaged},
		{"event, sealed", true, change("trail", event(3), true, "ops@test", "abs@test"), damaged},
		{"event lost", true, change("trail", event(2), false, "", ""), damaged},
		{"first event lost", true, change("trail", event(1), false, "", ""), damaged},
		{"last event lost", true, change("trail", event(4), false, "", ""), damaged},
		{"entry", true, change("entries", "app\x00l", false, "v", "w"), damaged},
		{"entry lost", true, change("entries", "app\x00l", false, "", ""), damaged},
		{"namespace lost", true, change("namespaces", "app", false, "", ""), damaged},
		{"another format", true, change("meta", "format", false, "\x01", "\x03"), ""},
	} {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			w := newTestStore(t, dir)
			w.apply(setCommand("app", "k", "v"), setCommand("app", "k", "w"), setCommand("app", "l", "v"), setCommand("app", "k", "x"))
			inUse, err := os.ReadFile(filepath.Join(dir, mark))
			end := w.st.db.Close // what is left of a process that was killed: the kernel has its pages, and not its locks
			if m.closed {
				end = w.st.Close
			}
			if err := errors.Join(err, end(), os.WriteFile(filepath.Join(dir, path+".restore"), []byte("half"), 0o600)); err != nil {
				t.Fatal(err)
			}
			m.do(t, dir)
			st, how, err := openStore(dir)
			if m.how == "" {
				if err == nil || errors.Is(err, errCorrupt) {
					t.Fatalf("opened %q, %v", how, err)
				}
				mustContain(t, err.Error(), filepath.Join(dir, path), "newer")
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			defer st.db.Close()
			if rev := st.applied().Revision; how != m.how || rev != map[bool]uint64{true: 4}[strings.HasPrefix(how, "kept")] {
				t.Errorf("opened %q at revision %d, want %q", how, rev, m.how)
			}
			if again, err := os.ReadFile(filepath.Join(dir, mark)); err != nil || !bytes.Equal(again, inUse) || !bytes.HasPrefix(again, []byte("boot ")) {
				t.Errorf("in use the mark says %q, then %q (%v)", inUse, again, err)
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) != 2 {
				t.Errorf("%v are left (%v)", left, err)
			}
		})
	}
}
