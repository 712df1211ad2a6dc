// Tests of past revisions, diffs, copies and scheduled reverts.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/bbolt"
)

// TestKeyHistorySearch checks that the skip list finds any event of a key in few steps, however
// often the key has been changed, deleted and recreated.
func TestKeyHistorySearch(t *testing.T) {
	t.Parallel()
	const changes = 1 << 12
	ts := newTestStore(t, t.TempDir())
	var cmds []*command
	for n := 1; n <= changes; n++ { // revisions equal sequence numbers
		c := setCommand("app", "k", fmt.Sprint(n))
		if n%1000 == 0 {
			c = deleteCommand("app", "k")
		}
		cmds = append(cmds, c)
	}
	ts.apply(cmds...)
	err := ts.st.view(func(v *view) error {
		rec := v.record(bucketEntries, entryKey("app", "k"))
		for n := uint64(1); n <= changes; n++ {
			steps := 0
			e := v.searchHistory(rec.history, func(seq uint64, id eventID) bool {
				steps++
				if seq != id.Rev {
					t.Errorf("event %v: got sequence number %d, want %d", id, seq, id.Rev)
				}
				return seq >= n
			})
			if e == nil || e.id.Rev != n || e.history.seq != n {
				return fmt.Errorf("search for change %d: got %+v", n, e)
			}
			if maxSteps := 13 * 13; steps > maxSteps {
				return fmt.Errorf("search for change %d of %d: got %d steps, want at most %d", n, changes, steps, maxSteps)
			}
		}
		if e := v.searchHistory(rec.history, func(n uint64, _ eventID) bool { return n > changes }); e != nil {
			return fmt.Errorf("search beyond the newest change: got %+v, want nil", e)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// trickyKeys are keys that could be mistaken for syntax.
var trickyKeys = []string{
	"a", "a/b", "a/b/c", "a0", "a b", "a'b\"c$(d)`", `back\slash`, "ключ/値", "a=b",
	"a@41", "-10m", "%2F", "🙂", "A", "z.y-x", "a/b.c", "#no", "export X",
}

// randomChanges returns a random set, delete or patch in ns. Some change only a key's type.
func randomChanges(r *rand.Rand, ns string) *command {
	c := &command{Op: "patch", NS: ns, Actor: "ops@test", CorrelationID: "id", Comment: "why"}
	for _, i := range slices.Sorted(slices.Values(r.Perm(len(trickyKeys))[:1+r.IntN(3)*r.IntN(3)])) {
		ch := change{Key: trickyKeys[i]}
		if r.IntN(3) > 0 {
			v := fmt.Sprint(r.IntN(4))
			ch.Value, ch.Type = &v, []string{"string", "number", "json"}[r.IntN(3)]
		}
		c.Changes = append(c.Changes, ch)
	}
	slices.SortFunc(c.Changes, func(a, b change) int { return strings.Compare(a.Key, b.Key) })
	if len(c.Changes) == 1 {
		c.Op = map[bool]opName{true: opDelete, false: opSet}[c.Changes[0].Value == nil]
	}
	return c
}

// readNamespaceAt reads a namespace as of rev. It returns the keys in iteration order and the JSON
// of their entries.
func readNamespaceAt(tb testing.TB, st *store, ns, prefix, from string, rev uint64) (keys []string, entries map[string]string) {
	tb.Helper()
	entries = map[string]string{}
	err := st.view(func(v *view) error {
		records, err := v.entriesAt(ns, prefix, from, rev)
		if err != nil {
			return err
		}
		for r := range records {
			keys = append(keys, r.name())
			entries[r.name()] = string(r.json)
		}
		return nil
	})
	if err != nil {
		tb.Fatal(err)
	}
	return keys, entries
}

// TestPastRevisions makes random changes to two namespaces, with trims in between, and checks that
// every revision reads back exactly as it was, unless its namespace has lost a later event.
func TestPastRevisions(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	r, ts := seededRand(t), newTestStore(t, t.TempDir())
	type checkpoint struct {
		rev     uint64
		time    int64
		entries map[string]map[string]string
	}
	var checkpoints []checkpoint
	changedAt := map[string][]uint64{}
	for i := range 3000 {
		ns := []string{"a", "b"}[r.IntN(2)]
		if 400 < i && i < 1500 { // b is quiet around the last trimmed revision
			ns = "a"
		}
		if res := ts.apply(randomChanges(r, ns))[0]; res.changed > 0 {
			changedAt[ns] = append(changedAt[ns], res.rev)
		}
		if i%700 == 699 {
			ts.apply(ts.trimCommand(ts.st.applied().Trimmed.Rev + 200))
		}
		if r.IntN(10) == 0 && ts.st.applied().Revision > 0 { // revision 0 is always readable
			cp := checkpoint{ts.st.applied().Revision, ts.now, map[string]map[string]string{}}
			for _, ns := range []string{"a", "b"} {
				_, cp.entries[ns] = readNamespaceAt(t, ts.st, ns, "", "", cp.rev) // the current revision
			}
			checkpoints = append(checkpoints, cp)
		}
	}
	trimmedRev, trimmed := ts.st.applied().Trimmed.Rev, 0
	for _, cp := range checkpoints {
		if cp.rev < trimmedRev {
			trimmed++
			for ns, entries := range cp.entries {
				isLost := func(rev uint64) bool { return cp.rev < rev && rev <= trimmedRev }
				if !slices.ContainsFunc(changedAt[ns], isLost) {
					if _, got := readNamespaceAt(t, ts.st, ns, "", "", cp.rev); !cmp.Equal(entries, got) {
						t.Fatalf("%s at the trimmed revision %d: got %v, want %v", ns, cp.rev, got, entries)
					}
					continue
				}
				err := ts.st.view(func(v *view) error {
					_, err := v.entriesAt(ns, "", "", cp.rev)
					return err
				})
				if !errors.Is(err, errGone) {
					t.Fatalf("%s at the trimmed revision %d: got %v, want errGone", ns, cp.rev, err)
				}
			}
			continue
		}
		for ns, entries := range cp.entries {
			keys, got := readNamespaceAt(t, ts.st, ns, "", "", cp.rev)
			if diff := cmp.Diff(entries, got); diff != "" || !slices.IsSorted(keys) {
				t.Fatalf("%s@%d (-want +got):\n%s", ns, cp.rev, diff)
			}
			from := trickyKeys[r.IntN(len(trickyKeys))]
			subset, _ := readNamespaceAt(t, ts.st, ns, "a", from, cp.rev)
			want := slices.DeleteFunc(keys, func(k string) bool { return k < from || !strings.HasPrefix(k, "a") })
			if !slices.Equal(subset, want) {
				t.Fatalf("%s@%d with prefix a from %q: got %q, want %q", ns, cp.rev, from, subset, want)
			}
			err := ts.st.view(func(v *view) error {
				if rev, err := v.revisionAt(time.Unix(0, cp.time)); rev != cp.rev || err != nil {
					t.Errorf("revisionAt(%v): got %d (%v), want %d", time.Unix(0, cp.time), rev, err, cp.rev)
				}
				for _, key := range trickyKeys {
					e, err := v.recordAt(ns, key, cp.rev)
					if err != nil {
						return err
					}
					if e == nil {
						e = &record{}
					}
					if string(e.json) != entries[key] {
						t.Errorf("%s/%s@%d: got %s, want %s", ns, key, cp.rev, e.json, entries[key])
					}
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	if trimmed == 0 || trimmed == len(checkpoints) {
		t.Errorf("%d of %d checkpoints were trimmed, want some but not all", trimmed, len(checkpoints))
	}
}

// TestCopyFrom checks that PUT with ?from makes a namespace equal to the source, and that a dry run
// predicts the change exactly.
func TestCopyFrom(t *testing.T) {
	t.Parallel()
	r, c := seededRand(t), sharedSingle(t)
	n := c.leader()
	var first string
	for i := range 30 {
		for _, ns := range []string{"from-a", "from-b"} {
			for range 3 {
				patch := map[string]any{}
				for range 9 {
					patch[trickyKeys[r.IntN(len(trickyKeys))]] = []any{nil, "1", 1, true}[r.IntN(4)]
				}
				body, err := json.Marshal(patch)
				if err != nil {
					t.Fatal(err)
				}
				n.request(t, "PATCH", "/api/v1/config/"+ns, string(body))
			}
		}
		before := n.request(t, "GET", "/api/v1/namespaces/from-a", "").header.Get("Etag")
		before = strings.Trim(before, `"`)
		if i == 0 {
			first = before
		}
		query := "?from=" + []string{"from-b", "from-a@" + first, "from-a@" + before}[i%3]
		want := decodeDiff(t, n.request(t, "PUT", "/api/v1/config/from-a"+query+"&dry-run", ""))
		n.request(t, "PUT", "/api/v1/config/from-a"+query, "")
		got := decodeDiff(t, n.request(t, "GET", "/api/v1/config/from-a?diff=from-a@"+before, ""))
		for i := range got {
			if e := got[i].To; e != nil {
				e.Revision, e.UpdatedAt = 0, ""
			}
		}
		for i := range want {
			if e := want[i].To; e != nil {
				e.UpdatedAt = ""
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("PUT %s (-dry run +change):\n%s", query, diff)
		}
		diffs := decodeDiff(t, n.request(t, "GET", "/api/v1/config/from-a?diff="+strings.TrimPrefix(query, "?from="), ""))
		if len(diffs) > 0 {
			t.Fatalf("after PUT %s: got differences %+v, want none", query, diffs)
		}
	}

	// The copy is atomic despite concurrent writers. They pause in proportion to the machine's
	// speed, because writers that never pause could starve the copy.
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {
			for j := 0; ; j++ {
				start := time.Now()
				do("PUT", n.url+keyPath("from-a", fmt.Sprintf("busy/%d-%d", i, j%5)), adminKey, fmt.Sprintf(`{"value":"%d"}`, j))
				select {
				case <-stop:
					return
				case <-time.After(20 * time.Since(start)):
				}
			}
		})
	}
	for range 10 {
		resp := n.request(t, "PUT", "/api/v1/config/from-a?from=from-b", "")
		rev := strings.Trim(resp.header.Get("Etag"), `"`)
		if diffs := decodeDiff(t, n.request(t, "GET", "/api/v1/config/from-a@"+rev+"?diff=from-b", "")); len(diffs) > 0 {
			t.Errorf("at revision %s of the copy: got differences %+v, want none", rev, diffs)
		}
		resp = n.request(t, "PUT", "/api/v1/config/from-a?from=from-a", "")
		if !bytes.Contains(resp.body, []byte(`"changed":0`)) {
			t.Errorf("copy of a namespace onto itself: got %v, want no changes", resp)
		}
	}
	close(stop)
	wg.Wait()
}

// TestHistoryWithScopedKey checks that an API key scoped to some namespaces can diff and copy only
// those, and can list and cancel only their reverts.
func TestHistoryWithScopedKey(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n := c.leader()
	var created struct{ Key string }
	resp := n.request(t, "PUT", "/api/v1/keys/past-limited", `{"role":"admin","namespaces":["limited-*"]}`)
	if err := json.Unmarshal(resp.body, &created); err != nil || created.Key == "" {
		t.Fatalf("got %v (%v), want a new API key", resp, err)
	}
	reverts := map[string]string{}
	for _, ns := range []string{"limited-a", "limited-b", "unlimited"} {
		n.put(t, ns, "k", "1")
		resp := n.request(t, "PUT", "/api/v1/config/"+ns+"/k?revert=1h", `{"value":"2"}`)
		reverts[ns] = strings.Trim(resp.header.Get("Etag"), `"`)
		c.waitWriteApplied(resp)
	}
	for _, tc := range []struct {
		method, path string
		status       int
	}{
		{"GET", "config/limited-a?diff=limited-b", 200},
		{"GET", "config/limited-a?diff=unlimited@-1m", 403},
		{"GET", "config/limited-a?diff=never", 403},
		{"GET", "config/unlimited@1", 403},
		{"PUT", "config/limited-a?from=limited-b", 200},
		{"PUT", "config/limited-a?from=unlimited", 403},
		{"PUT", "config/unlimited?from=limited-a&dry-run", 403},
		{"DELETE", "reverts/" + reverts["unlimited"], 404},
		{"DELETE", "reverts/" + reverts["limited-a"], 204},
	} {
		for _, node := range c.nodes {
			eventually(t, waitTimeout, func() error {
				resp, err := do(tc.method, node.url+"/api/v1/"+tc.path, created.Key, "")
				switch {
				case err != nil:
					return err
				case resp.status == 401 || resp.status == 503: // the API key has not replicated yet, or an election
					return fmt.Errorf("%s: %v", node.id, resp)
				case resp.status != tc.status:
					t.Errorf("%s %s on %s: got %v, want %d", tc.method, tc.path, node.id, resp, tc.status)
				}
				return nil
			})
			if tc.status == 204 {
				break // a revert can be canceled only once
			}
		}
	}
	resp, err := do("GET", n.url+"/api/v1/reverts", created.Key, "")
	if err != nil || !strings.Contains(string(resp.body), `"limited-b"`) ||
		strings.Contains(string(resp.body), `"unlimited"`) || strings.Contains(string(resp.body), `"limited-a"`) {
		t.Errorf("reverts: got %v (%v), want only that of limited-b", resp, err)
	}
	resp, err = do("GET", n.url+"/api/v1/whoami", created.Key, "")
	want := `{"actor":"past-limited","role":"admin","namespaces":["limited-*"],"notAfter":null,` +
		`"grants":[{"role":"admin","namespaces":["limited-*"]}]}` + "\n"
	if err != nil || string(resp.body) != want {
		t.Errorf("whoami: got %v (%v), want %s", resp, err, want)
	}
}

// TestOverlappingReverts lets temporary changes expire in random order, mixed with permanent
// changes, keeps and trims. A reverted key must end up with its newest permanent value.
func TestOverlappingReverts(t *testing.T) {
	slowTest(t)
	sequentialTest(t)
	t.Parallel()
	r, ts := seededRand(t), newTestStore(t, t.TempDir())
	type value struct {
		rev     uint64
		text    string // empty if the key does not exist
		expired bool   // its revert ran after it had been overwritten
	}
	history := map[string][]*value{} // by key
	var pending []uint64             // revisions with a pending revert
	current := func(key string) string {
		_, entries := readNamespaceAt(t, ts.st, "a", key, key, ts.st.applied().Revision)
		var e entryDoc
		if entries[key] != "" {
			if err := json.Unmarshal([]byte(entries[key]), &e); err != nil {
				t.Fatal(err)
			}
		}
		return e.Value
	}
	keys := []string{"k1", "k2", "k3"}
	reverted := 0
	for i := range 5000 {
		before := ts.st.applied().Revision
		switch op := r.IntN(10); {
		case op < 5:
			c := &command{Op: "patch", NS: "a", Actor: "ops@test"}
			for _, key := range keys {
				if r.IntN(2) == 0 {
					continue
				}
				ch := change{Key: key}
				if r.IntN(4) > 0 {
					v := fmt.Sprint(r.IntN(4))
					ch.Value, ch.Type = &v, "string"
				}
				c.Changes = append(c.Changes, ch)
			}
			if r.IntN(3) > 0 {
				c.RevertsAt = 1
			}
			if res := ts.apply(c)[0]; res.changed > 0 && c.RevertsAt != 0 {
				pending = append(pending, res.rev)
			}
		case op < 9 && len(pending) > 0:
			n := r.IntN(len(pending))
			rev := pending[n]
			pending = slices.Delete(pending, n, n+1)
			if op == 5 {
				ts.apply(&command{Op: "keep", NS: "a", Revert: rev, Actor: "ops@test"})
				break
			}
			want := map[string]string{}
			for _, key := range keys {
				want[key] = current(key)
				h := history[key]
				i := slices.IndexFunc(h, func(v *value) bool { return v.rev == rev })
				if i < 0 {
					continue
				}
				if i < len(h)-1 {
					h[i].expired = true
					continue
				}
				reverted++
				want[key] = ""
				for _, v := range slices.Backward(h[:i]) {
					if !v.expired && !slices.Contains(pending, v.rev) {
						want[key] = v.text
						break
					}
				}
			}
			ts.apply(&command{Op: "revert", Revert: rev, Actor: "confman"})
			for _, key := range keys {
				if got := current(key); got != want[key] {
					t.Fatalf("step %d, revert of revision %d, key %s: got %q, want %q", i, rev, key, got, want[key])
				}
			}
			ts.apply(&command{Op: "revert", Revert: rev, Actor: "confman"}) // a duplicate from another leader is a no-op
		case op == 9:
			ts.apply(ts.trimCommand(before - uint64(r.IntN(3))))
		}
		for _, key := range keys {
			h := history[key]
			v, rev := current(key), keyRevision(t, ts.st, key)
			lastText := ""
			if len(h) > 0 {
				lastText = h[len(h)-1].text
			}
			if v != lastText || rev > before {
				history[key] = append(h, &value{rev: rev, text: v})
			}
		}
	}
	if reverted < 100 {
		t.Errorf("got %d reverted keys, want at least 100", reverted)
	}
}

// keyRevision returns the revision that last changed a key in namespace a.
func keyRevision(t *testing.T, st *store, key string) (rev uint64) {
	t.Helper()
	rev, err := inView(st, func(v *view) uint64 { return v.modRevision("a", key) })
	if err != nil {
		t.Fatal(err)
	}
	return rev
}

// TestDropNamespaceCancelsReverts checks that a revert does not resurrect a deleted namespace.
func TestDropNamespaceCancelsReverts(t *testing.T) {
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("app", "k", "1"))
	ts.apply(&command{Op: "delete", NS: "app", Changes: []change{{Key: "k"}}, RevertsAt: 1})
	ts.apply(&command{Op: "drop", NS: "app"})
	before := ts.st.applied().Revision
	if res := ts.apply(&command{Op: "revert", Revert: 2})[0]; res.err != nil || ts.st.applied().Revision != before {
		t.Errorf("revert in a deleted namespace: got %+v, want a no-op", res)
	}
}

// TestRevertIndex checks that the index always equals one that is rebuilt from the stored reverts.
func TestRevertIndex(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	g := &commandGen{seededRand(t), ts}
	var snapshot []byte
	for step := range 300 {
		c := setCommand("app", g.pick("a", "b"), fmt.Sprint(step))
		switch kind := g.IntN(20); {
		case kind < 10:
			c.Op, c.RevertsAt = "patch", 1
			c.Changes = append(c.Changes, g.change("c", true))
		case kind < 17:
			c = &command{Op: opName(g.pick("revert", "revert", "keep")), Revert: g.pendingRevert()}
		case kind == 17:
			c = &command{Op: "redact", NS: "app", Redact: &redactRequest{"c", 100, 1 << 20}}
		}
		ts.apply(c)
		switch step {
		case 100:
			snapshot = takeSnapshot(t, ts.st)
		case 200:
			if err := ts.st.restore(bytes.NewReader(snapshot)); err != nil {
				t.Fatal(err)
			}
		}

		want := revertIndex{}
		ts.st.view(func(v *view) error {
			for r := range v.reverts(0) {
				want.add(r)
			}
			return nil
		})
		if got := ts.st.revertIndex; got != nil && !reflect.DeepEqual(got, want) {
			t.Fatalf("step %d, %s: got %v, want %v", step, c.Op, got, want)
		}
	}
}

// TestPinnedRevisionAfterTrim checks that a past state stays readable until its own namespace loses a
// later event, or the revision may be one that a restore has lost.
func TestPinnedRevisionAfterTrim(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("common", "k", "pinned"), setCommand("web", "k", "2"), setCommand("web", "k", "3"), setCommand("api", "k", "4"))
	ts.apply(setCommand("web", "k", "5"), ts.trimCommand(4))
	s := newReadOnlyServer(ts)
	check := func(ref, want string) {
		t.Helper()
		for _, path := range []string{ref, ref + "/k"} {
			if resp := serveGet(t, s, "/api/v1/config/"+path+"?stale"); !strings.Contains(string(resp.body), want) {
				t.Errorf("%s: got %v, want %s", path, resp, want)
			}
		}
	}
	check("common@1", "pinned")
	check("common@2", "pinned")
	check("web@2", "errors/gone")
	check("web@3", `"value":"3"`)

	ts.tamper(func(tx *bbolt.Tx) error {
		rebaseRestoredState(tx, ts.st.applied(), backupHeader{})
		return nil
	})
	ts.index = ts.st.applied().index
	restored := ts.st.applied().Revision
	ts.apply(setCommand("web", "k", "new"), ts.trimCommand(restored+1))
	check("common@1", "pinned")
	check("common@7", "errors/gone")
	check(fmt.Sprint("common@", restored), "pinned")
}
