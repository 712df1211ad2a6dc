// Tests of the leader's write path.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"
)

// TestImportDuringWrites checks that a busy key neither starves the import of other keys, nor makes
// it fill the Raft log with failed attempts.
func TestImportDuringWrites(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withConfig("Cluster", "RequestTimeout", 20_000)).nodes[0]
	var writers sync.WaitGroup
	var stop atomic.Bool
	var writes atomic.Int64
	for range 6 {
		writers.Go(func() {
			for !stop.Load() {
				a, err := do("PUT", n.url+keyPath("app", "busy")+"?raw", adminKey, fmt.Sprint(writes.Add(1)))
				if err != nil || a.status >= 300 {
					t.Errorf("a plain write: got %v, %v", a, err)
					return
				}
			}
		})
	}
	stopWriters := func() { stop.Store(true); writers.Wait() }
	defer stopWriters()
	n.request(t, "GET", keyPath("app", "busy")+"?wait=20s", "")

	const imports = 3
	for round := range imports {
		var file strings.Builder
		for i := range 1000 {
			fmt.Fprintf(&file, "KEY_%d=round-%d\n", i, round)
		}
		if a := n.request(t, "PATCH", "/api/v1/config/app?raw&format=env", file.String()); a.status != 200 {
			t.Fatalf("import %d: got %v, want 200", round, a)
		}
	}
	stopWriters()
	n.get(t, "app", "KEY_499")

	n.stop()
	db, err := bbolt.Open(filepath.Join(n.data, "raft.db"), 0o600, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	attempts := 0
	db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("logs")).ForEach(func(_, entry []byte) error {
			attempts += bytes.Count(entry, []byte(`"KEY_499"`))
			return nil
		})
	})
	if attempts < imports || attempts > 2*imports {
		t.Errorf("the Raft log has %d copies of %d imports, want 1 or 2 of each", attempts, imports)
	}
}

// TestNamespaceLocks checks that a waiting exclusive lock holds up later writes to its own namespace
// only, that every wait ends at its deadline, and that unused locks are freed.
func TestNamespaceLocks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var locks namespaceLocks
		lock := func(ns string, mode lockMode, timeout time.Duration, want error) func() {
			t.Helper()
			unlock, err := locks.lock(ns, mode, time.Now().Add(timeout))
			if err != want {
				t.Errorf("lock %s with weight %d: got %v, want %v", ns, mode, err, want)
			}
			return unlock
		}
		unlock := lock("a", sharedLock, time.Second, nil)
		lock("a", sharedLock, time.Second, nil)()
		go func() { lock("a", exclusiveLock, time.Hour, nil)() }()
		synctest.Wait()
		lock("a", sharedLock, time.Second, errRequestExpired)
		lock("b", exclusiveLock, time.Second, nil)()
		unlock()
		synctest.Wait()
		if len(locks.locks) != 0 {
			t.Errorf("%d locks remain", len(locks.locks))
		}
	})
}

// TestDuplicateChanges checks that a command that changes a key twice never reaches the Raft log.
func TestDuplicateChanges(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	c := s.newRequest(httptest.NewRecorder(), newAdminRequest(t.Context(), "/api/v1/config/app"))
	_, err := s.propose(c, &command{Op: opPatch, NS: "app", Changes: []change{{Key: "a"}, {Key: "b"}, {Key: "a"}}})
	if err == nil || asProblem(err).kind != errInternal || !strings.Contains(err.Error(), "twice") {
		t.Errorf("got %v, want an internal error about the duplicate", err)
	}
}

// TestSlowBody checks that the upload of a body does not count towards RequestTimeout, on the leader
// and through a follower.
func TestSlowBody(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, stableLeader, withConfig("Cluster", "RequestTimeout", 1000))
	eventually(t, waitTimeout, func() (err error) { // a busy machine may exceed so short a timeout
		var conns []*rawConn
		for _, n := range c.nodes {
			conn := newRawConn(t, n)
			conn.send("PUT", keyPath("app", n.id)+"?raw", "slo", "Content-Length", strconv.Itoa(len("slow")))
			conns = append(conns, conn)
		}
		time.Sleep(c.requestTimeout() * 3 / 2)
		for _, conn := range conns {
			conn.write("w")
			if a, failure := conn.response(); failure != nil || a.status >= 300 {
				err = errors.Join(err, fmt.Errorf("got %v, %v; want success", a, failure))
			}
		}
		return err
	})
	for _, n := range c.nodes {
		if got := n.get(t, "app", n.id).Value; got != "slow" {
			t.Errorf("%s: got %q, want the whole body", n.id, got)
		}
	}
}

// TestSlowBodyOfLostClient checks that a write whose sender has disconnected gets no extra time. The
// sender may already have concluded from the audit log that the write failed.
func TestSlowBodyOfLostClient(t *testing.T) {
	t.Parallel()
	for _, disconnects := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ctx, disconnect := context.WithCancel(t.Context())
			defer disconnect()
			c := &request{s: &server{cfg: defaultConfig()}, r: httptest.NewRequestWithContext(ctx, "PUT", "/", nil), start: time.Now()}
			time.Sleep(20 * time.Second)
			if disconnects {
				time.AfterFunc(time.Millisecond, disconnect) // the end of the connection follows the body
			}
			c.excludeUpload()
			if expired := time.Now().After(c.deadline()); expired != disconnects {
				t.Errorf("disconnected %t: got expired %t", disconnects, expired)
			}
		})
	}
}

// TestTrimOverRevert is TestImportOverRevert for trimming the events of a temporary delete.
func TestTrimOverRevert(t *testing.T) {
	const keys = 300
	ts := newTestStore(t, t.TempDir())
	temporary := patchRange("web", 0, keys, "v")
	for i := range temporary.Changes {
		temporary.Changes[i] = change{Key: temporary.Changes[i].Key}
	}
	temporary.RevertsAt = 1
	ts.apply(patchRange("web", 0, keys, "v"), temporary, setCommand("web", "k", "v"))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	ts.apply(&command{Op: opTrim, Trim: &trimRequest{Through: 2}})
	runtime.ReadMemStats(&after)
	if allocs := after.Mallocs - before.Mallocs; ts.st.applied().Trimmed.Rev != 2 || allocs > 200*keys {
		t.Errorf("trimmed through %v with %d allocations, want revision 2 and at most 200 for each key", ts.st.applied().Trimmed, allocs)
	}
}
