// Tests of the reads whose cost grows with the store, on a simulated slow disk.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// An errHookContext calls onErr on every call to Err, which a request's scans make for each record.
type errHookContext struct {
	context.Context
	onErr func()
}

func (c errHookContext) Err() error {
	c.onErr()
	return c.Context.Err()
}

// onSlowDisk returns the context of a request for which each record takes some time to read.
func onSlowDisk(ctx context.Context, perRecord time.Duration) context.Context {
	return errHookContext{ctx, func() { time.Sleep(perRecord) }}
}

// newServerWithHistory returns a server whose 300 newest events bury a secret that became plaintext.
func newServerWithHistory(t *testing.T) *server {
	w := newTestStore(t, t.TempDir())
	w.applyShares("app", 1, 1, 1)
	buried := setCommand("app", "S0000", "plain")
	buried.Actor = "ana"
	w.apply(buried, setCommand("other", "k", "1"), setCommand("other", "k", "2"), redactCommand("other", "k", 10))
	for i := range 300 {
		w.apply(setCommand("app", "k", fmt.Sprint(i)))
	}
	return newReadOnlyServer(w)
}

// TestSlowAuditScan checks that a slow scan is not taken for a lost quorum, and misses nothing. Only
// ?by and ?namespaces may end a page early, and never beside a correlation ID.
func TestSlowAuditScan(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServerWithHistory(t)
		for query, endsEarly := range map[string]bool{
			"?actor=ana":                             false,
			"/app?until=3&since=1":                   false,
			"/app?until=3&since=1&by=a":              false,
			"/app?key=S0000&since=1":                 false,
			"/app?correlationId=id-S0000":            false,
			"?correlationId=id-S0000&by=ana":         false,
			"?correlationId=id-S0000&namespaces=app": false,
			"?by=ana":                                true,
		} {
			var found []string
			pages := 0
			for cursor := ""; pages == 0 || cursor != ""; pages++ {
				s.node.readIndex.markFresh(time.Now())
				resp := serveGetContext(t, s, onSlowDisk(t.Context(), 50*time.Millisecond), "/api/v1/audit"+query+"&cursor="+cursor)
				var ids string
				ids, cursor = eventIDs(resp)
				found = append(found, strings.Fields(ids)...)
			}
			if !slices.Equal(found, []string{"2-0"}) || (pages > 1) != endsEarly {
				t.Errorf("%s: got %q on %d pages", query, found, pages)
			}
		}
	})
}

// TestScanStepsByBytes checks that a few large events end a step.
func TestScanStepsByBytes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var budget scanBudget
		large := &eventRecord{json: make([]byte, maxBytesPerView/2)}
		for i, want := range []bool{true, true, false} {
			if budget.take(large) != want {
				t.Errorf("event %d: got %t", i, !want)
			}
		}
	})
}

// TestSlowSecretsScan checks that a node's first listing responds in time, and is complete.
func TestSlowSecretsScan(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServerWithHistory(t)
		c := newPipeClient(t, func(w http.ResponseWriter, r *http.Request) {
			r.URL.RawQuery = strings.Replace(r.URL.RawQuery, "consistent", "stale", 1)
			s.ServeHTTP(w, r.WithContext(onSlowDisk(r.Context(), 100*time.Millisecond)))
		})
		c.key = adminKey
		c.urls = c.urls[:1]
		_, extras, err := c.listSecrets(t.Context(), "*")
		if err != nil || len(extras.Plaintext) != 1 {
			t.Errorf("got %v (%v), want one overwritten secret", extras.Plaintext, err)
		}
		time.Sleep(time.Minute) // for a request that has timed out
	})
}

// TestSlowBackupCopy checks that a copy may take long, but ends if it hangs or its client leaves,
// whichever record it has reached.
func TestSlowBackupCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServerWithHistory(t)
		backUp := func(ctx context.Context) (w *httptest.ResponseRecorder, took time.Duration) {
			start := time.Now()
			w = httptest.NewRecorder()
			s.ServeHTTP(w, newAdminRequest(ctx, "/api/v1/backup?stale"))
			return w, time.Since(start)
		}
		resp, total := backUp(onSlowDisk(t.Context(), time.Second))
		if _, err := verifyBackup(resp.Body, io.Discard); err != nil || total < 10*time.Minute {
			t.Fatalf("got %v after %v, want a backup after reading 300 events twice", err, total)
		}

		for _, after := range []time.Duration{total / 4, total * 3 / 4, total - 4*time.Second} {
			leaving, leave := context.WithTimeout(t.Context(), after)
			if resp, took := backUp(onSlowDisk(leaving, time.Second)); took > after+2*time.Second {
				t.Errorf("the client left after %v: got %d after %v", after, resp.Code, took)
			}
			leave()

			hangsAt := time.Now().Add(after)
			var hasHung atomic.Bool
			resp, took := backUp(errHookContext{t.Context(), func() {
				time.Sleep(time.Second)
				if time.Now().After(hangsAt) && !hasHung.Swap(true) {
					time.Sleep(time.Hour)
				}
			}})
			if stalled := took - after; resp.Code != http.StatusServiceUnavailable || stalled.Round(10*time.Second) != 30*time.Second {
				t.Errorf("the disk hung after %v: got %d after another %v", after, resp.Code, stalled)
			}
			time.Sleep(2 * time.Hour)
			if reserved := s.node.disk.reserved.Load(); reserved != 0 {
				t.Errorf("%d bytes stay reserved", reserved)
			}
		}
	})
}

// TestAbandonedSnapshot stops a node at each step of a snapshot.
func TestAbandonedSnapshot(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(patchRange("app", 0, 10, strings.Repeat("v", 10_000)))
	f := newFSM(t, w.st, nil)
	var partialSizes []int
	for stopAt := 1; ; stopAt++ {
		steps := 0
		f.interrupt = func() error {
			steps++
			if steps >= stopAt {
				return context.Canceled
			}
			return nil
		}
		snapshot, err := f.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		var sink memorySink
		err = snapshot.Persist(&sink)
		snapshot.Release()
		if steps < stopAt {
			break
		}
		if err == nil || sink.closed || steps > stopAt {
			t.Fatalf("stopped at step %d: got %v after %d steps", stopAt, err, steps)
		}
		partialSizes = append(partialSizes, sink.Len())
	}
	if len(partialSizes) < 20 || slices.Max(partialSizes) < 100_000 {
		t.Errorf("stopped after writing %v bytes, want stops throughout the verification and the copy", partialSizes)
	}
}

// TestStopInterruptsSnapshot checks that it is the node's shutdown that abandons a snapshot.
func TestStopInterruptsSnapshot(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	s.cfg.Cluster.Nodes = []nodeConfig{{Id: "node1", Address: "127.0.0.1", ApiPort: 1, RaftPort: 2}}
	files, err := openRaftFiles(s.node.disk, s.log)
	if err != nil {
		t.Fatal(err)
	}
	n, err := buildNode(s.cfg, s.store, files, httptest.NewUnstartedServer(nil).Listener, s.log)
	if err != nil {
		t.Fatal(err)
	}
	if err := n.start(s, nil); err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	eventually(t, waitTimeout, func() error {
		if self, _ := n.members.get(n.id); !n.isLeader() || self.idOnly {
			return errors.New("the node is still starting")
		}
		_, err := n.proposeInternal(setCommand("app", "k", "v"))
		return err
	})
	n.stop()
	err = n.raft.Load().Snapshot().Error()
	if left := filesIn(n.snapshots.dir); err == nil || len(left) > 0 {
		t.Errorf("got %v and the files %q, want an error and none", err, left)
	}
}

// TestReadAhead checks the kernel's advice for state.db during a full scan, and afterwards.
func TestReadAhead(t *testing.T) {
	skipWithoutProc(t)
	s := newServerWithHistory(t)
	readsAhead := func() bool {
		_, mapping, _ := strings.Cut(text(t, "/proc/self/smaps"), s.store.path())
		flags := regexp.MustCompile(`VmFlags:.*`).FindString(mapping)
		return !strings.Contains(flags, " rr") // random reads
	}
	for _, path := range []string{"backup", "secrets", "verify", "audit"} {
		during := false
		serveGetContext(t, s, errHookContext{t.Context(), sync.OnceFunc(func() { during = readsAhead() })}, "/api/v1/"+path+"?stale")
		if after := readsAhead(); !during || after {
			t.Errorf("%s: readahead is %t during the scan, and %t afterwards", path, during, after)
		}
	}
}
