// Reads of one's own writes, of past moments and of what is still to come.

package main

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestOwnWrites: a client reads its own write at the node that took it, and with Confman-Min-Revision at any node, in every form.
func TestOwnWrites(t *testing.T) {
	t.Parallel()
	c := common(t)
	path := keyPath("own-writes", "k")
	for i := range 10 {
		want := c.nodes[i%3].put(t, "own-writes", "k", strconv.Itoa(i))
		if got := c.nodes[i%3].get(t, "own-writes", "k"); got != want { // it may follow, and then has waited for the write
			t.Errorf("%s answers a write with %+v, and shows %+v", c.nodes[i%3].id, want, got)
		}
		for _, n := range c.nodes {
			for _, form := range readForms {
				a := n.ask(t, "GET", path+form, "", "Confman-Min-Revision", strconv.FormatUint(want.Revision, 10))
				var got entryDoc
				if err := json.Unmarshal(a.body, &got); err != nil || got != want {
					t.Errorf("%s shows %v to a reader %q of revision %d", n.id, a, form, want.Revision)
				}
				if rev, err := strconv.ParseUint(a.header.Get("Confman-Revision"), 10, 64); err != nil || rev < want.Revision {
					t.Errorf("%s shows revision %q to a reader of %d", n.id, a.header.Get("Confman-Revision"), want.Revision)
				}
			}
		}
	}
	for _, v := range []string{"", "x", "-1", "1.5", "1,2", "18446744073709551616", `"1"`} {
		if a := c.nodes[0].ask(t, "GET", path, "", "Confman-Min-Revision", v); a.status != http.StatusBadRequest {
			t.Errorf("Confman-Min-Revision %q: %v, want 400", v, a)
		}
	}
	// Every kind of read waits, and the write wakes it.
	for i, target := range []string{
		path, "/api/v1/config/own-writes", "/api/v1/namespaces", "/api/v1/namespaces/own-writes/keys", "/api/v1/audit/own-writes",
		keyPath("own-writes", "missing"),
	} {
		n, next := c.nodes[i%3], c.nodes[0].put(t, "own-writes", "k", target).Revision+1
		p := newPending(t, n)
		p.send("GET", target, "", "Confman-Min-Revision", strconv.FormatUint(next, 10))
		c.nodes[0].put(t, "own-writes", "k", "next")
		a, err := p.answer()
		if err != nil {
			t.Fatal(err)
		}
		isThere := !strings.HasSuffix(target, "missing")
		if rev, err := strconv.ParseUint(a.header.Get("Confman-Revision"), 10, 64); err != nil || rev < next || a.status != http.StatusOK && isThere {
			t.Errorf("GET %s of revision %d at %s: %v, Confman-Revision %d", target, next, n.id, a, rev)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		w := newWriter(t, t.TempDir())
		w.apply(set("own-writes", "k", "v"))
		if a := tell(t, newReader(w), path+"?stale", "Confman-Min-Revision", "2"); a.slug() != "behind" || a.header.Get("Retry-After") == "" {
			t.Errorf("a revision that does not come: %v, %v; want 503 behind", a, a.header)
		}
	})
}

// A remembered state is what two namespaces held at some moment, as the API showed them.
type remembered struct {
	rev  string
	time string
	was  map[string]string // the answers, by namespace
}

// TestPastEverywhere: after thousands of random changes through the API, every moment that was kept aside comes back byte for byte: by
// revision and by time, on a leader, on a node that was killed, and on one that lost its data and was caught up by a snapshot.
// Meanwhile a change takes itself back, once, although its leader is killed.
func TestPastEverywhere(t *testing.T) {
	t.Parallel()
	r, c := seeded(t), startCluster(t, 3, calm)
	leader := c.leader()
	leader.put(t, "a", "first", "1")
	leader.put(t, "b", "first", "1")
	var moments []remembered
	for range rounds(1100, 2000) { // raft keeps the newest 1,024 entries of its log, and these are more
		patch := map[string]any{}
		for range 10 {
			patch[hostileKeys[r.IntN(len(hostileKeys))]] = []any{nil, nil, "1", "it's", 1, 2.50, true, []int{1}}[r.IntN(8)]
		}
		body, err := json.Marshal(patch)
		if err != nil {
			t.Fatal(err)
		}
		ns := []string{"a", "b"}[r.IntN(2)]
		until(t, patience, func() error { // on a busy machine an election may come in between
			if a := leader.ask(t, "PATCH", "/api/v1/config/"+ns, string(body)); a.status != 200 {
				return fmt.Errorf("%s: %v", body, a)
			}
			return nil
		})
		if r.IntN(8) > 0 {
			continue
		}
		m := remembered{was: map[string]string{}}
		for _, ns := range []string{"a", "b"} {
			a := leader.ask(t, "GET", "/api/v1/config/"+ns+"?consistent", "")
			m.was[ns], m.rev, m.time = string(a.body), a.header.Get("Confman-Revision"), time.Now().Format(time.RFC3339Nano)
		}
		moments = append(moments, m)
	}

	// A change takes itself back although its leader is gone. A key that was changed meanwhile stays.
	leader.put(t, "temp", "kept", "0")
	leader.put(t, "temp", "back", "0")
	a := leader.ask(t, "PATCH", "/api/v1/config/temp?revert="+moment.String(), `{"back":"1","kept":"1","made":"1"}`)
	if a.status != 200 || a.header.Get("Confman-Reverts-At") == "" {
		t.Fatalf("PATCH with revert: %v %v", a, a.header)
	}
	leader.put(t, "temp", "kept", "2")
	leader.kill()
	until(t, patience, func() error {
		a := c.leader().ask(t, "GET", "/api/v1/config/temp?raw&consistent", "")
		if string(a.body) != "BACK=0\nKEPT=2\n" {
			return fmt.Errorf("the change has not taken itself back: %v", a)
		}
		return nil
	})
	leader.start()

	// Fill the log until the nodes cut it. Writes that are refused leave nothing else behind; in the log each of their bytes is six.
	wiped := c.followers()[0]
	wiped.kill()
	for range 12 {
		until(t, patience, func() error {
			if a := c.leader().ask(t, "PUT", "/api/v1/config/a/big?raw", strings.Repeat("\x01", 1<<20), "If-Match", `"1"`); a.status != http.StatusPreconditionFailed {
				return fmt.Errorf("%v", a)
			}
			return nil
		})
	}
	now := c.leader()
	until(t, patience, func() error {
		if !strings.Contains(now.logged(), "snapshot written") {
			return fmt.Errorf("%s has written no snapshot", now.id)
		}
		return nil
	})
	if err := os.RemoveAll(wiped.data); err != nil {
		t.Fatal(err)
	}
	wiped.start()
	c.ready()
	if !strings.Contains(wiped.logged(), "state restored from snapshot") {
		t.Errorf("%s was not caught up by a snapshot", wiped.id)
	}
	if events := now.trail(t, "temp"); len(events) != 8 || events[6].Actor != "confman" || events[7].Actor != "confman" {
		t.Errorf("the change did not take itself back once: %+v", events)
	}

	if len(moments) < 50 {
		t.Errorf("only %d moments were kept aside", len(moments))
	}
	var wg sync.WaitGroup
	for _, n := range c.nodes {
		wg.Go(func() {
			for _, m := range moments {
				for ns, was := range m.was {
					for _, when := range []string{m.rev, m.time} {
						a, err := do("GET", n.url+"/api/v1/config/"+ns+"@"+when+"?stale", adminKey, "")
						if err != nil || string(a.body) != was || a.header.Get("Confman-At") != m.rev {
							t.Errorf("%s@%s at %s is %v (%v); it was, at revision %s, %s", ns, when, n.id, a, err, m.rev, was)
							return
						}
					}
				}
			}
		})
	}
	wg.Wait()
}

// TestMoments: all pages of a list count a time back from the same moment. While changes are dated in the future a time means nothing.
func TestMoments(t *testing.T) {
	w := newWriter(t, t.TempDir())
	s, now := newReader(w), time.Now()
	for i, ago := range []time.Duration{65 * time.Minute, 2 * time.Minute, time.Minute} {
		w.now = now.Add(-ago).UnixNano()
		w.apply(set("app", "k", fmt.Sprint(i)))
	}
	var page struct{ Pagination struct{ NextCursor string } }
	a := tell(t, s, "/api/v1/audit/app?stale&since=-10m&limit=1")
	if err := json.Unmarshal(a.body, &page); err != nil {
		t.Fatalf("%v: %v", a, err)
	}
	b, err := base64.RawURLEncoding.DecodeString(page.Pagination.NextCursor)
	if err != nil {
		t.Fatal(err)
	}
	binary.BigEndian.PutUint64(b[2:], uint64(now.Add(-time.Hour).UnixNano())) // as if the first page had been an hour ago
	a = tell(t, s, "/api/v1/audit/app?stale&since=-10m&cursor="+base64.RawURLEncoding.EncodeToString(b))
	if got := bytes.Count(a.body, []byte(`"config.set"`)); got != 2 {
		t.Errorf("after an hour the second page has %d changes: %v", got, a)
	}
	w.now = now.Add(3 * time.Hour).UnixNano()
	w.apply(set("app", "k", "when a clock was wrong"))
	if a := tell(t, s, "/api/v1/config/app@-30s?stale"); a.status != http.StatusGone {
		t.Errorf("what was 30 seconds ago, while changes are dated in the future: %v", a)
	}
	if a := tell(t, s, "/api/v1/config/app@-1h?stale"); a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`"value":"0"`)) {
		t.Errorf("what was an hour ago: %v", a)
	}
}

// TestPages reads lists page by page while keys and namespaces come and go between the pages. What stays is seen exactly once, and in byte order.
func TestPages(t *testing.T) {
	t.Parallel()
	chance := seeded(t)
	for _, path := range []string{"/api/v1/config/a?", "/api/v1/config/a?prefix=k/&", "/api/v1/namespaces/a/keys?", "/api/v1/namespaces?"} {
		for limit := 1; limit <= 5; limit++ {
			w := newWriter(t, t.TempDir())
			s := newReader(w)
			var stay, seen []string
			for i := range 10 {
				name := fmt.Sprintf("k/%d", i)
				w.apply(set("a", name, "v"))
				if path == "/api/v1/namespaces?" {
					name = fmt.Sprintf("n%d", i)
					w.apply(set(name, "k", "v"))
				}
				stay = append(stay, name)
			}
			for cursor, more := "", true; more; {
				var page struct {
					Items      []any
					Pagination struct{ NextCursor *string }
				}
				a := tell(t, s, fmt.Sprintf("%sstale&limit=%d%s", path, limit, cursor))
				if err := json.Unmarshal(a.body, &page); err != nil || len(page.Items) > limit {
					t.Fatalf("%s: %v (%v)", path, a, err)
				}
				for _, item := range page.Items {
					if m, ok := item.(map[string]any); ok {
						item = cmp.Or(m["key"], m["path"])
					}
					seen = append(seen, item.(string))
				}
				if more = page.Pagination.NextCursor != nil; more {
					cursor = "&cursor=" + *page.Pagination.NextCursor
				}
				for range 5 {
					i := chance.IntN(10)
					w.apply(set("a", fmt.Sprintf("k/%d", i), "w"), set("a", fmt.Sprintf("k/%d-comes", i), "v"), unset("a", fmt.Sprintf("k/%d-comes", chance.IntN(10))),
						&command{Op: "describe", NS: fmt.Sprintf("n%d-comes", i)}, &command{Op: "drop", NS: fmt.Sprintf("n%d-comes", chance.IntN(10))})
				}
			}
			stayed := slices.DeleteFunc(slices.Clone(seen), func(name string) bool { return strings.HasSuffix(name, "-comes") || name == "a" })
			if !slices.Equal(stayed, stay) || !slices.IsSorted(seen) || len(slices.Compact(slices.Clone(seen))) != len(seen) {
				t.Errorf("%s by %d: %q, want %q among them", path, limit, seen, stay)
			}
		}
	}
}
