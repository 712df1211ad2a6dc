package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"encoding/json"

	"github.com/google/go-cmp/cmp"
)

// TestKeyHistorySearch: the event behind any state of a key is found in few steps, however many changes and lives it has had.
func TestKeyHistorySearch(t *testing.T) {
	t.Parallel()
	const changes = 1 << 12
	w := newTestStore(t, t.TempDir())
	var cmds []*command
	for n := 1; n <= changes; n++ { // revision and number of the change are the same
		c := setCommand("app", "k", fmt.Sprint(n))
		if n%1000 == 0 {
			c = deleteCommand("app", "k")
		}
		cmds = append(cmds, c)
	}
	w.apply(cmds...)
	err := w.st.view(func(v *view) error {
		rec := v.record(bucketEntries, entryKey("app", "k"))
		for n := uint64(1); n <= changes; n++ {
			looked := 0
			e := v.searchHistory(rec.history, func(number uint64, at eventID) bool {
				if looked++; number != at.Rev {
					t.Errorf("the event at %v is said to be number %d", at, number)
				}
				return number >= n
			})
			if e == nil || e.id.Rev != n || e.history.seq != n {
				return fmt.Errorf("change %d: found %+v", n, e)
			}
			if most := 13 * 13; looked > most {
				return fmt.Errorf("change %d of %d is found after %d looks, want at most %d", n, changes, looked, most)
			}
		}
		if e := v.searchHistory(rec.history, func(n uint64, _ eventID) bool { return n > changes }); e != nil {
			return fmt.Errorf("an event behind the newest: %+v", e)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// trickyKeys are keys that are easily taken for something else.
var trickyKeys = []string{"a", "a/b", "a/b/c", "a0", "a b", "a'b\"c$(d)`", `back\slash`, "ключ/値", "a=b", "a@41", "-10m", "%2F", "🙂", "A", "z.y-x", "a/b.c", "#no", "export X"}

// randomChanges makes a set, delete, patch or change of types in ns.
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
		c.Op = map[bool]string{true: "delete", false: "set"}[c.Changes[0].Value == nil]
	}
	return c
}

// readNamespaceAt reads a namespace as it was after a revision: the JSON of its entries by key, in the order in which they come.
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

// TestPastRevisions: after random changes of two namespaces, with trims in between, every revision that the trail reaches gives what was there, entry for entry.
func TestPastRevisions(t *testing.T) {
	t.Parallel()
	r, w := seededRand(t), newTestStore(t, t.TempDir())
	type moment struct {
		rev  uint64
		time int64
		was  map[string]map[string]string
	}
	var moments []moment
	for i := range 3000 {
		ns := []string{"a", "b"}[r.IntN(2)]
		w.apply(randomChanges(r, ns))
		if i%700 == 699 {
			w.apply(&command{Op: "trim", Trim: &trimRequest{After: w.st.applied().Trimmed.Rev, Through: w.st.applied().Trimmed.Rev + 200}, Actor: "confman"})
		}
		if r.IntN(10) == 0 && w.st.applied().Revision > 0 { // before the first revision there was nothing, whatever was trimmed
			m := moment{w.st.applied().Revision, w.now, map[string]map[string]string{}}
			for _, ns := range []string{"a", "b"} {
				_, m.was[ns] = readNamespaceAt(t, w.st, ns, "", "", m.rev) // it is the present
			}
			moments = append(moments, m)
		}
	}
	cut, gone := w.st.applied().Trimmed.Rev, 0
	for _, m := range moments {
		if m.rev < cut {
			gone++
			err := w.st.view(func(v *view) error {
				_, err := v.entriesAt("a", "", "", m.rev)
				return err
			})
			if err == nil || asProblem(err).kind != errGone {
				t.Fatalf("revision %d was trimmed, and reading it gives %v", m.rev, err)
			}
			continue
		}
		for ns, was := range m.was {
			keys, got := readNamespaceAt(t, w.st, ns, "", "", m.rev)
			if diff := cmp.Diff(was, got); diff != "" || !slices.IsSorted(keys) {
				t.Fatalf("%s@%d (-was +now):\n%s", ns, m.rev, diff)
			}
			from := trickyKeys[r.IntN(len(trickyKeys))]
			part, _ := readNamespaceAt(t, w.st, ns, "a", from, m.rev)
			want := slices.DeleteFunc(keys, func(k string) bool { return k < from || !strings.HasPrefix(k, "a") })
			if !slices.Equal(part, want) {
				t.Fatalf("%s@%d under a from %q: %q, want %q", ns, m.rev, from, part, want)
			}
			err := w.st.view(func(v *view) error {
				if rev, err := v.revisionAt(time.Unix(0, m.time)); rev != m.rev || err != nil {
					t.Errorf("at %v the revision was %d, not %d (%v)", time.Unix(0, m.time), m.rev, rev, err)
				}
				for _, key := range trickyKeys {
					e, err := v.recordAt(ns, key, m.rev)
					if err != nil {
						return err
					}
					if e == nil {
						e = &record{}
					}
					if string(e.json) != was[key] {
						t.Errorf("%s/%s@%d is %s, was %s", ns, key, m.rev, e.json, was[key])
					}
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	if gone == 0 || gone == len(moments) {
		t.Errorf("%d of %d moments were trimmed", gone, len(moments))
	}
}

// decodeDiff reads a list of differences.
func decodeDiff(t *testing.T, a *httpResponse) (items []difference) {
	t.Helper()
	var page struct{ Items []difference }
	if err := json.Unmarshal(a.body, &page); err != nil || a.status != 200 {
		t.Fatalf("%v (%v)", a, err)
	}
	return page.Items
}

// TestCopyFrom: a namespace that was made equal to another differs from it in nothing, and a dry run shows exactly what then happens.
func TestCopyFrom(t *testing.T) {
	t.Parallel()
	r, c := seededRand(t), sharedSingle(t)
	n := c.leader()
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
		query := "?from=" + []string{"from-b", "from-a@0", "from-a@" + before}[i%3]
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
		if left := decodeDiff(t, n.request(t, "GET", "/api/v1/config/from-a?diff="+strings.TrimPrefix(query, "?from="), "")); len(left) > 0 {
			t.Fatalf("after PUT %s there is a difference: %+v", query, left)
		}
	}

	// Others write. The namespace is made equal in one revision nevertheless. They pause, because whoever writes without a pause may win each time, and the
	// longer, the slower the machine is.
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
		a := n.request(t, "PUT", "/api/v1/config/from-a?from=from-b", "")
		at := strings.Trim(a.header.Get("Etag"), `"`)
		if left := decodeDiff(t, n.request(t, "GET", "/api/v1/config/from-a@"+at+"?diff=from-b", "")); len(left) > 0 {
			t.Errorf("at revision %s, which made the namespaces equal, they differ: %+v", at, left)
		}
		if a := n.request(t, "PUT", "/api/v1/config/from-a?from=from-a", ""); !bytes.Contains(a.body, []byte(`"changed":0`)) {
			t.Errorf("a namespace that is made what it is takes back what others write: %v", a)
		}
	}
	close(stop)
	wg.Wait()
}

// TestHistoryWithScopedKey: a key that is limited to some namespaces compares and copies only these, and sees and keeps only their reverts.
func TestHistoryWithScopedKey(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n := c.leader()
	var made struct{ Key string }
	a := n.request(t, "PUT", "/api/v1/keys/past-limited", `{"role":"admin","namespaces":["limited-*"]}`)
	if err := json.Unmarshal(a.body, &made); err != nil || made.Key == "" {
		t.Fatalf("%v (%v)", a, err)
	}
	reverts := map[string]string{}
	for _, ns := range []string{"limited-a", "limited-b", "unlimited"} {
		n.put(t, ns, "k", "1")
		a := n.request(t, "PUT", "/api/v1/config/"+ns+"/k?revert=1h", `{"value":"2"}`)
		reverts[ns] = strings.Trim(a.header.Get("Etag"), `"`)
		c.waitWriteApplied(a)
	}
	for _, q := range []struct {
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
		for _, at := range c.nodes {
			eventually(t, waitTimeout, func() error {
				a, err := do(q.method, at.url+"/api/v1/"+q.path, made.Key, "")
				switch {
				case err != nil:
					return err
				case a.status == 401 || a.status == 503: // this node does not know the key yet, or there is an election
					return fmt.Errorf("%s: %v", at.id, a)
				case a.status != q.status:
					t.Errorf("%s %s at %s: %v, want %d", q.method, q.path, at.id, a, q.status)
				}
				return nil
			})
			if q.status == 204 {
				break // once
			}
		}
	}
	a, err := do("GET", n.url+"/api/v1/reverts", made.Key, "")
	if err != nil || !strings.Contains(string(a.body), `"limited-b"`) || strings.Contains(string(a.body), `"unlimited"`) || strings.Contains(string(a.body), `"limited-a"`) {
		t.Errorf("the limited key sees %v (%v)", a, err)
	}
	a, err = do("GET", n.url+"/api/v1/whoami", made.Key, "")
	if want := `{"actor":"past-limited","role":"admin","namespaces":["limited-*"],"notAfter":null,"grants":[{"role":"admin","namespaces":["limited-*"]}]}` + "\n"; err != nil || string(a.body) != want {
		t.Errorf("whoami: %v (%v), want %s", a, err, want)
	}
}

// TestOverlappingReverts: changes that take themselves back end in any order, between changes that last, some that are kept, and trims. A key
// that nobody has touched since then has the newest value that was meant to last.
func TestOverlappingReverts(t *testing.T) {
	t.Parallel()
	r, w := seededRand(t), newTestStore(t, t.TempDir())
	type value struct {
		rev  uint64
		text string // empty: the key is not there
		over bool   // it was to be taken back, and was replaced before that
	}
	history := map[string][]*value{} // by key
	var pending []uint64             // revisions that will take themselves back
	now := func(key string) string {
		_, entries := readNamespaceAt(t, w.st, "a", key, key, w.st.applied().Revision)
		var e entryDoc
		if entries[key] != "" {
			if err := json.Unmarshal([]byte(entries[key]), &e); err != nil {
				t.Fatal(err)
			}
		}
		return e.Value
	}
	keys := []string{"k1", "k2", "k3"}
	returned := 0
	for i := range 5000 {
		before := w.st.applied().Revision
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
			if res := w.apply(c)[0]; res.changed > 0 && c.RevertsAt != 0 {
				pending = append(pending, res.rev)
			}
		case op < 9 && len(pending) > 0:
			n := r.IntN(len(pending))
			rev := pending[n]
			pending = slices.Delete(pending, n, n+1)
			if op == 5 {
				w.apply(&command{Op: "keep", NS: "a", Revert: rev, Actor: "ops@test"})
				break
			}
			want := map[string]string{}
			for _, key := range keys {
				want[key] = now(key)
				h := history[key]
				i := slices.IndexFunc(h, func(v *value) bool { return v.rev == rev })
				if i < 0 {
					continue
				}
				if i < len(h)-1 {
					h[i].over = true
					continue
				}
				returned++
				want[key] = ""
				for _, v := range slices.Backward(h[:i]) {
					if !v.over && !slices.Contains(pending, v.rev) {
						want[key] = v.text
						break
					}
				}
			}
			w.apply(&command{Op: "revert", Revert: rev, Actor: "confman"})
			for _, key := range keys {
				if got := now(key); got != want[key] {
					t.Fatalf("step %d: after revision %d took itself back, %s is %q, want %q", i, rev, key, got, want[key])
				}
			}
			w.apply(&command{Op: "revert", Revert: rev, Actor: "confman"}) // of another leader: nothing happens twice
		case op == 9:
			w.apply(&command{Op: "trim", Trim: &trimRequest{After: w.st.applied().Trimmed.Rev, Through: before - uint64(r.IntN(3))}, Actor: "confman"})
		}
		for _, key := range keys {
			h := history[key]
			if v := now(key); len(h) == 0 && v != "" || len(h) > 0 && h[len(h)-1].text != v || keyRevision(t, w.st, key) > before {
				history[key] = append(h, &value{rev: keyRevision(t, w.st, key), text: v})
			}
		}
	}
	if returned < 100 {
		t.Errorf("only %d keys returned", returned)
	}
}

// keyRevision returns the revision of a key's newest change.
func keyRevision(t *testing.T, st *store, key string) (rev uint64) {
	t.Helper()
	rev, err := inView(st, func(v *view) uint64 { return v.modRevision("a", key) })
	if err != nil {
		t.Fatal(err)
	}
	return rev
}

// TestDropNamespaceCancelsReverts: nothing comes back into a namespace that was deleted meanwhile.
func TestDropNamespaceCancelsReverts(t *testing.T) {
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "k", "1"))
	w.apply(&command{Op: "delete", NS: "app", Changes: []change{{Key: "k"}}, RevertsAt: 1})
	w.apply(&command{Op: "drop", NS: "app"})
	at := w.st.applied().Revision
	if res := w.apply(&command{Op: "revert", Revert: 2})[0]; res.err != nil || w.st.applied().Revision != at {
		t.Errorf("a deletion in a namespace that is gone takes itself back: %+v", res)
	}
}
