// Tests of the leader's write path.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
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
	if got := n.countInRaftLog(t, `"KEY_499"`); got != imports {
		t.Errorf("the Raft log has %d copies of %d imports, want one of each", got, imports)
	}
}

// newTestWrite returns a write by a caller who has no permissions.
func newTestWrite(t *testing.T) write {
	return write{ctx: t.Context(), start: time.Now(), deadline: time.Now().Add(waitTimeout)}
}

// TestRefusedPlanTakesNoLock checks that other writes do not wait for a plan that refuses its request,
// however long that takes.
func TestRefusedPlanTakesNoLock(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	n := s.node
	startInmemLeader(t, n)
	s.cfg.Cluster.RequestTimeout = 60_000
	unlock, _ := s.namespaces.lock("app", sharedLock, time.Now()) // the exclusive lock is out of reach
	defer unlock()
	for _, plan := range []func(*view) ([]change, error){
		func(*view) ([]change, error) { return nil, errWriteTooLarge },
		func(*view) ([]change, error) { return make([]change, maxChanges+1), nil },
	} {
		if _, err := s.readModifyWrite(newTestWrite(t), "app", condition{}, plan); !errors.Is(err, errWriteTooLarge) {
			t.Errorf("got %v, want %v", err, errWriteTooLarge)
		}
	}
}

// countInRaftLog returns how often text appears in the log entries of a stopped node.
func (n *node) countInRaftLog(t *testing.T, text string) (count int) {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(n.data, "raft.db"), 0o600, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("logs")).ForEach(func(_, entry []byte) error {
			count += bytes.Count(entry, []byte(text))
			return nil
		})
	})
	return count
}

// TestConcurrentBatches checks that batches for separate keys of a namespace all succeed, that each
// is replicated once, and that only those with a precondition depend on the namespace.
func TestConcurrentBatches(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withConfig("Cluster", "RequestTimeout", 60_000)).nodes[0]
	const each = 30
	var writers sync.WaitGroup
	var winners atomic.Int32
	for i := range each {
		for _, change := range []string{
			fmt.Sprintf(`"plain-%d":{"value":"v"}`, i),
			fmt.Sprintf(`"guarded-%d":{"value":"v","ifRevision":0}`, i),
			fmt.Sprintf(`"contested":{"value":"%d","ifRevision":0}`, i),
		} {
			writers.Go(func() {
				a, err := do("POST", n.url+"/api/v1/batch/app", adminKey, `{"changes":{`+change+`}}`)
				isContested := strings.Contains(change, "contested")
				isApplied := err == nil && a.status == 200
				hasLostRace := err == nil && isContested && a.status == 412
				if !isApplied && !hasLostRace {
					t.Errorf("%s: got %v, %v", change, a, err)
				} else if isContested && isApplied {
					winners.Add(1)
				}
			})
		}
	}
	writers.Wait()
	if got := len(n.entriesByKey(t, "app")); got != 2*each+1 || winners.Load() != 1 {
		t.Errorf("got %d keys and %d winners, want %d and 1", got, winners.Load(), 2*each+1)
	}
	n.stop()
	for text, want := range map[string]int{`"plain-`: each, `"guarded-`: each, `"contested"`: 1, `"if":`: each + 1} {
		if got := n.countInRaftLog(t, text); got != want {
			t.Errorf("the Raft log has %s %d times, want %d", text, got, want)
		}
	}
}

// TestBatchOfNoops checks that changes without an effect do not count towards maxChanges.
func TestBatchOfNoops(t *testing.T) {
	t.Parallel()
	var body strings.Builder
	for i := range maxChanges {
		fmt.Fprintf(&body, `"%d":{"delete":true},`, i)
	}
	a := sharedNode(t).request(t, "POST", "/api/v1/batch/batch-of-noops", `{"changes":{`+body.String()+`"k":{"value":"v"}}}`)
	if a.status != 200 {
		t.Errorf("got %v, want 200", a)
	}
}

// TestBodyLimitOnEveryNode checks that Limits.MaxBodyBytes applies to what the client sends, even if
// a follower forwards something larger.
func TestBodyLimitOnEveryNode(t *testing.T) {
	t.Parallel()
	const limit = 2000
	c := startCluster(t, 2, stableLeader, withLimits("MaxValueBytes", limit, "MaxBodyBytes", limit))
	c.leader().put(t, "app", recipientsKey, newIdentity(t).Recipient().String())
	for _, tc := range []struct{ method, path, open, item, close string }{
		{"POST", "batch/app", `{"changes":{`, `"K%d":{"value":"v"},`, `"k":{"delete":true}}}`},
		{"POST", "batch/app", `{"changes":{`, `"K%d":{"value":"v","seal":true},`, `"k":{"delete":true}}}`},
		{"PATCH", "config/app?seal", `{`, `"K%d":"a longer value",`, `"k":null}`},
		{"PATCH", "config/app?raw&seal", "", "K%d=a-longer-value\n", ""},
		{"PATCH", "config/app?raw&format=yaml&seal&key=K0", "", "K%d: a longer value\n", ""},
	} {
		body := tc.open
		for i := 0; len(body) < limit-100; i++ {
			body += fmt.Sprintf(tc.item, i)
		}
		body += tc.close
		for _, n := range c.nodes {
			for size, want := range map[int]int{limit: 200, limit + 1: 413} {
				if a := n.request(t, tc.method, "/api/v1/"+tc.path, body+strings.Repeat("\n", size-len(body))); a.status != want {
					t.Errorf("%s with %d bytes of %s on %s: got %v, want %d", tc.path, size, tc.item, n.id, a, want)
				}
			}
		}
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
	_, err := s.propose(newTestWrite(t), &command{Op: opPatch, NS: "app", Changes: []change{{Key: "a"}, {Key: "b"}, {Key: "a"}}})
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

// TestImportReadsFewValues checks that the memory of a small import does not depend on the values
// that it leaves alone. It is not parallel, because the count is global.
func TestImportReadsFewValues(t *testing.T) {
	const keys, size = 20, 100_000
	ts := newTestStore(t, t.TempDir())
	ts.apply(patchRange("web", 0, keys, strings.Repeat("v", size)), setCommand("web", "db.host", "a"),
		setCommand("web", "pin", "\n "+secretHeader+"\n"), setCommand("web", "token", secretHeader+strings.Repeat("v", size)))
	f, _ := parseFile(formatYAML, []byte("db: {host: b}"), 0)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	stored, err := inView(ts.st, func(v *view) map[string]typedValue {
		stored, _ := v.importTarget("web", f, false)
		return stored
	})
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err != nil || allocated > keys*size/2 {
		t.Errorf("allocated %d bytes among %d bytes of values; error %v", allocated, keys*size, err)
	}
	if len(stored) != keys+3 || stored["db.host"].Value != "a" || !isEncrypted(stored["pin"].Value) || !isEncrypted(stored["token"].Value) {
		t.Errorf("got %.50v, want every key, the value of db.host, and two secrets", stored)
	}
}

func TestSealLimit(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "seal-limit"
	n.put(t, ns, recipientsKey, strings.Repeat(newIdentity(t).Recipient().String()+" ", 200))
	var lines string
	for i := range maxKeyExchanges/200 + 1 {
		lines += fmt.Sprintf("K%d=v\n", i)
	}
	for _, query := range []string{"raw", "raw&format=env"} {
		resp := n.request(t, "PATCH", "/api/v1/config/"+ns+"?seal&dry-run&"+query, lines)
		if resp.status != http.StatusRequestEntityTooLarge || !strings.Contains(string(resp.body), fmt.Sprint("limit of ", maxKeyExchanges)) {
			t.Errorf("%s: got %v, want a 413 with the limit", query, resp)
		}
	}
}

// TestWorkEndsWithRequest gives each loop whose cost a caller controls a request that is active, one
// whose client has left, and a write that has expired.
func TestWorkEndsWithRequest(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("web", "a", "1"), setCommand("rules", "a", "1..5"), setCommand("rules", rulesKey, "web"))
	s := newReadOnlyServer(ts)
	s.cfg.Cluster.RequestTimeout = int(time.Hour.Milliseconds())
	s.node.readIndex.freshAsOf.Store(new(time.Now().Add(time.Hour)))
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	for name, work := range map[string]func(*request) error{
		"seal": func(c *request) error {
			_, _, err := c.encryptValues(map[string]typedValue{"a": {"1", "string"}}, nil, newIdentity(t).Recipient().String())
			return err
		},
		"scan": func(c *request) error {
			return s.viewFresh(c, freshness{level: staleRead}, func(v *view) error { v.prefixRevision("web", ""); return nil })
		},
		"rules": func(c *request) error {
			sets, _ := s.rules.current(s.store)
			_, err := s.findViolations(&pendingWrite{write: c.newWrite(), cmd: setCommand("web", "a", "2")}, sets, false)
			return err
		},
	} {
		for _, tc := range []struct {
			ctx  context.Context
			age  time.Duration
			want error
		}{{t.Context(), time.Minute, nil}, {gone, time.Minute, errClientClosed}, {t.Context(), 2 * time.Hour, errUnavailable}} {
			c := s.newRequest(httptest.NewRecorder(), httptest.NewRequestWithContext(tc.ctx, "PATCH", "/", nil))
			c.ns, c.start = "web", c.start.Add(-tc.age)
			if err := work(c); !errors.Is(err, tc.want) {
				t.Errorf("%s after %v: got %v, want %v", name, tc.age, err, tc.want)
			}
		}
	}
}
