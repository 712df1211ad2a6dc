package main

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
)

// TestDamagedRecords: a record with one byte changed, one that was cut and one that stands under another key is errCorrupt to whoever reads it, and a command
// that meets it is not applied.
func TestDamagedRecords(t *testing.T) {
	t.Parallel()
	w := newWriter(t, t.TempDir())
	w.apply(set("app", "k", "v"), set("app", "k", "w"), set("app", "gone", "v"), unset("app", "gone"))
	errDone := errors.New("rolled back")
	for _, bucket := range [][]byte{bucketEntries, bucketDeleted, bucketNamespaces, bucketTrail} {
		err := w.st.db.Update(func(tx *bbolt.Tx) error {
			v, b := &view{tx: tx}, tx.Bucket(bucket)
			k, rec := b.Cursor().First()
			k, rec = bytes.Clone(k), bytes.Clone(rec)
			if got, err := v.get(bucket, k); err != nil || !bytes.Equal(got, rec[4:]) {
				t.Errorf("%s: %q, %v", bucket, got, err)
			}
			try := func(what string, key, bad []byte) {
				if err := b.Put(key, bad); err != nil {
					t.Fatal(err)
				}
				if _, err := v.get(bucket, key); !errors.Is(err, errCorrupt) {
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
	w.change(func(tx *bbolt.Tx) error {
		k := entryKey("app", "k")
		rec := bytes.Clone(tx.Bucket(bucketEntries).Get(k))
		rec[len(rec)-3] ^= 1
		return tx.Bucket(bucketEntries).Put(k, rec)
	})
	before := *w.st.at()
	if out, err := w.st.apply(w.entries(set("app", "other", "v"), set("app", "k", "x"))); !errors.Is(err, errCorrupt) || *w.st.at() != before {
		t.Errorf("a transaction that meets it gives %v, %v, and moves the store from %+v to %+v", out, err, before, *w.st.at())
	}
}

// TestAllDeleted: a transaction that removes every key, of many pages, goes on. bbolt finds no last key there, for ever.
func TestAllDeleted(t *testing.T) {
	t.Parallel()
	w := newWriter(t, t.TempDir())
	value, all, none := strings.Repeat("v", 100), &command{Op: "patch", NS: "app"}, &command{Op: "patch", NS: "app"}
	for i := range 1000 {
		key := fmt.Sprintf("k%03d", i)
		all.Changes = append(all.Changes, change{Key: key, Value: &value, Type: "string"})
		none.Changes = append(none.Changes, change{Key: key})
	}
	w.apply(all)
	late := time.AfterFunc(patience, func() { panic("the transaction does not end") }) // a test that fails would wait for it
	defer late.Stop()
	w.apply(none, set("app", "zzz", "v"))
	w.check()
}

// TestDamageRead: a node that reads a damaged value ends, and makes its state again at the next start.
func TestDamageRead(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	was := n.put(t, "app", "k", "the value that is damaged")
	path := filepath.Join(n.data, "state.db")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for from := 0; ; { // also in pages that are free by now
		i := bytes.Index(b[from:], []byte(was.Value))
		if i < 0 {
			break
		}
		if _, err := f.WriteAt([]byte("T"), int64(from+i)); err != nil {
			t.Fatal(err)
		}
		from += i + 1
	}
	if a, err := do("GET", n.url+keyPath("app", "k"), adminKey, ""); err == nil && a.status == http.StatusOK {
		t.Errorf("a damaged value is served: %v", a)
	}
	names(t, n.fails(t), path)
	n.start()
	c.ready()
	if how := n.opened(); !strings.Contains(how, "damage") {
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
	entries := func(v *view) error { _, err := first(v.entries("app", "", "")); return err }
	pulled := func(list iter.Seq2[*record, error]) error {
		next, stop := pull(list)
		defer stop()
		_, err := next()
		return err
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
		{"nil pointer", false, func(v *view) error { return errors.New(v.pos.CutTime) }},
		{"bug in a callback from bbolt", false, func(v *view) error {
			return v.tx.Bucket(bucketEntries).ForEach(func(_, _ []byte) error { panic("bug") })
		}},
		{"bug in a pulled iterator", false, func(*view) error {
			return pulled(func(func(*record, error) bool) { panic("bug") })
		}},
		{"closed transaction", false, func(v *view) error {
			cursor := v.tx.Bucket(bucketEntries).Cursor()
			v.tx.Rollback()
			cursor.First()
			return nil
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
			_, err := unseal(bucketEntries, key, rec)
			return err
		}},
	} {
		w := newWriter(t, t.TempDir())
		w.apply(set("app", "k", strings.Repeat("x", os.Getpagesize()))) // too large to be inlined
		halted := false
		w.st.halt = func(error) { halted = true }
		err := w.st.view(tc.read)
		mark := text(t, filepath.Join(w.st.dir, "state.mark"))
		if err == nil || halted != tc.corrupt || (mark == markDamaged) != tc.corrupt {
			t.Errorf("%s: error %v, halted %t, mark %q", tc.name, err, halted, mark)
		}
	}
}

// TestMissingBucket checks that a write to a file that has lost a bucket reports corruption.
func TestMissingBucket(t *testing.T) {
	t.Parallel()
	for _, bucket := range [][]byte{bucketMeta, bucketEntries, bucketNamespaces, bucketTrail} {
		w := newWriter(t, t.TempDir())
		w.change(func(tx *bbolt.Tx) error { return tx.DeleteBucket(bucket) })
		if _, err := w.st.apply(w.entries(set("app", "k", "v"))); !errors.Is(err, errCorrupt) {
			t.Errorf("without bucket %s: %v", bucket, err)
		}
	}
}
