// Tests of reading and writing keys: limits, dry runs, consistency and pagination.

package main

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"
)

// TestDryRun checks that no kind of dry run, on any node, appends to a Raft log.
func TestDryRun(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader := c.leader()
	leader.put(t, "app", "k", "1")
	leader.put(t, "app", "k", "2")

	appends := func() (all []string) {
		for _, n := range c.nodes {
			values, _ := metricsOf(t, n)
			all = append(all, values["confman_log_append_seconds_count"])
		}
		return all
	}
	eventually(t, waitTimeout, func() error { // a new cluster briefly appends entries of its own
		before := appends()
		for _, n := range c.nodes {
			for _, tt := range []struct{ method, path, body string }{
				{"PUT", "app/k?dry-run", `{"value":"3"}`},
				{"DELETE", "app/k?dry-run", ""},
				{"PATCH", "app?dry-run", `{"k":"3"}`},
				{"PATCH", "app?raw&dry-run", "k=3"},
				{"PUT", "app?from=app@1&dry-run", ""},
				{"PUT", "app?undo=2&dry-run", ""},
				{"PATCH", "app?rename=k&to=l&dry-run", ""},
			} {
				items := decodeDiff(t, n.request(t, tt.method, "/api/v1/config/"+tt.path, tt.body))
				if len(items) == 0 || items[0].From == nil || items[0].From.Value != "2" {
					t.Errorf("%s %s on %s: got %+v, want a diff from the value 2", tt.method, tt.path, n.id, items)
				}
			}
		}
		if after := appends(); !slices.Equal(before, after) {
			return fmt.Errorf("dry runs raised the append counts from %v to %v", before, after)
		}
		return nil
	})

	before := appends()
	leader.put(t, "app", "k", "3")
	if slices.Equal(before, appends()) {
		t.Error("a real write did not raise the append counts")
	}
}

// TestMapRoundTrip checks that sending the output of ?map to PATCH preserves every value. A value
// whose type JSON cannot express becomes a string, and a null an empty one.
func TestMapRoundTrip(t *testing.T) {
	t.Parallel()
	r, n := seededRand(t), sharedNode(t)
	values := []string{
		`1`, `1.50`, `-0`, `1e999`, `true`, `null`, `"a"`, `{"a": [1, null]}`, ` {} `, `{"a":1,"a":2}`, "a: 1\n",
		strings.Repeat("[", 99) + strings.Repeat("]", 99), strings.Repeat("[", 100) + strings.Repeat("]", 100),
		"", "é\u2028\x00",
	}
	for i := range 100 {
		typ := []string{"string", "number", "bool", "json", "yaml"}[r.IntN(5)]
		body, err := json.Marshal(map[string]string{"value": values[r.IntN(len(values))], "type": typ})
		if err != nil {
			t.Fatal(err)
		}
		n.request(t, "PUT", fmt.Sprintf("/api/v1/config/map-a/k%d", i), string(body)) // some combinations are rejected
	}
	object := n.request(t, "GET", "/api/v1/config/map-a?map&consistent", "")
	n.patch(t, "map-b", string(object.body))
	for _, d := range decodeDiff(t, n.request(t, "GET", "/api/v1/config/map-a?diff=map-b&consistent", "")) {
		if d.From == nil || d.To == nil || d.From.Value != (typedValue{d.To.Value, d.To.Type}).text() || d.From.Type != "string" {
			t.Errorf("%s: got %+v after the round trip, want the value of %+v", d.Key, d.From, d.To)
		}
	}
}

// TestEnvFileMatchesETag checks that the ETag of a ?raw read matches its body despite concurrent
// writes, so that a client that long polls with it misses no change.
func TestEnvFileMatchesETag(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "k", "1"))
	s, done := newReadOnlyServer(w), make(chan struct{})
	go func() {
		defer close(done)
		for seen := ""; seen != "1000"; {
			a := serveGet(t, s, "/api/v1/config/app?raw&stale")
			seen = strings.Trim(a.header.Get("Etag"), `"`)
			if want := "K=" + seen + "\n"; string(a.body) != want {
				t.Errorf("ETag %s: got %q, want %q", seen, a.body, want)
				return
			}
		}
	}()
	for i := range 999 {
		w.apply(setCommand("app", "k", fmt.Sprint(i+2)))
	}
	<-done

	// Revision 0 is always empty, even after the audit log has been trimmed.
	w.apply(w.trimCommand(900))
	a := serveGet(t, s, "/api/v1/config/app@0?stale")
	if a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`"items":[]`)) {
		t.Errorf("revision 0: got %v, want an empty list", a)
	}
	if a := serveGet(t, s, "/api/v1/config/app@1?stale"); a.status != http.StatusGone {
		t.Errorf("trimmed revision: got %v, want 410", a)
	}
}

// TestReadYourWrites checks that a client sees its own write on the node that accepted it, and with
// Confman-Min-Revision on any node at any consistency level.
func TestReadYourWrites(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	path := keyPath("own-writes", "k")
	for i := range 10 {
		want := c.nodes[i%3].put(t, "own-writes", "k", strconv.Itoa(i))
		if got := c.nodes[i%3].get(t, "own-writes", "k"); got != want { // a follower waits for a write that it forwards
			t.Errorf("read after write on %s: got %+v, want %+v", c.nodes[i%3].id, got, want)
		}
		for _, n := range c.nodes {
			for _, mode := range readModes {
				a := n.request(t, "GET", path+mode, "", "Confman-Min-Revision", strconv.FormatUint(want.Revision, 10))
				var got entryDoc
				if err := json.Unmarshal(a.body, &got); err != nil || got != want {
					t.Errorf("read %q on %s: got %v, want revision %d", mode, n.id, a, want.Revision)
				}
				rev, err := strconv.ParseUint(a.header.Get("Confman-Revision"), 10, 64)
				if err != nil || rev < want.Revision {
					t.Errorf("%s: got revision %q, want at least %d", n.id, a.header.Get("Confman-Revision"), want.Revision)
				}
			}
		}
	}
	for _, v := range []string{"", "x", "-1", "1.5", "1,2", "18446744073709551616", `"1"`} {
		if a := c.nodes[0].request(t, "GET", path, "", "Confman-Min-Revision", v); a.status != http.StatusBadRequest {
			t.Errorf("Confman-Min-Revision %q: got %v, want 400", v, a)
		}
	}
	// Every kind of read blocks until the revision is written.
	for i, target := range []string{
		path, "/api/v1/config/own-writes", "/api/v1/namespaces", "/api/v1/namespaces/own-writes/keys",
		"/api/v1/audit/own-writes", keyPath("own-writes", "missing"),
	} {
		n, next := c.nodes[i%3], c.nodes[0].put(t, "own-writes", "k", target).Revision+1
		p := newRawConn(t, n)
		p.send("GET", target, "", "Confman-Min-Revision", strconv.FormatUint(next, 10))
		c.nodes[0].put(t, "own-writes", "k", "next")
		a, err := p.response()
		if err != nil {
			t.Fatal(err)
		}
		exists := !strings.HasSuffix(target, "missing")
		rev, err := strconv.ParseUint(a.header.Get("Confman-Revision"), 10, 64)
		hasFailed := exists && a.status != http.StatusOK
		if err != nil || rev < next || hasFailed {
			t.Errorf("GET %s on %s: got %v at revision %d, want at least %d", target, n.id, a, rev, next)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("own-writes", "k", "v"))
		a := serveGet(t, newReadOnlyServer(w), path+"?stale", "Confman-Min-Revision", "2")
		if a.slug() != "behind" || a.header.Get("Retry-After") == "" {
			t.Errorf("future revision: got %v, %v, want 503 behind with Retry-After", a, a.header)
		}
	})
}

// TestRelativeTimeReads checks that all pages of a list resolve a relative time the same way, and
// that a recent time is rejected while changes are dated in the future.
func TestRelativeTimeReads(t *testing.T) {
	w := newTestStore(t, t.TempDir())
	s, now := newReadOnlyServer(w), time.Now()
	for i, ago := range []time.Duration{65 * time.Minute, 2 * time.Minute, time.Minute} {
		w.now = now.Add(-ago).UnixNano()
		w.apply(setCommand("app", "k", fmt.Sprint(i)))
	}
	var page struct{ Pagination struct{ NextCursor string } }
	a := serveGet(t, s, "/api/v1/audit/app?stale&since=-10m&limit=1")
	if err := json.Unmarshal(a.body, &page); err != nil {
		t.Fatalf("%v: %v", a, err)
	}
	b, err := base64.RawURLEncoding.DecodeString(page.Pagination.NextCursor)
	if err != nil {
		t.Fatal(err)
	}
	binary.BigEndian.PutUint64(b[2:], uint64(now.Add(-time.Hour).UnixNano())) // backdate the first page by an hour
	a = serveGet(t, s, "/api/v1/audit/app?stale&since=-10m&cursor="+base64.RawURLEncoding.EncodeToString(b))
	if got := bytes.Count(a.body, []byte(`"config.set"`)); got != 2 {
		t.Errorf("second page: got %d changes, want 2: %v", got, a)
	}
	w.now = now.Add(3 * time.Hour).UnixNano()
	w.apply(setCommand("app", "k", "written with a fast clock"))
	if a := serveGet(t, s, "/api/v1/config/app@-30s?stale"); a.status != http.StatusGone {
		t.Errorf("@-30s with changes dated in the future: got %v, want 410", a)
	}
	a = serveGet(t, s, "/api/v1/config/app@-1h?stale")
	if a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`"value":"0"`)) {
		t.Errorf("@-1h: got %v, want the value 0", a)
	}
}

// TestPaginationDuringWrites creates and deletes keys and namespaces between pages. Items that
// exist throughout must appear exactly once, in byte order.
func TestPaginationDuringWrites(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	for _, path := range []string{
		"/api/v1/config/a?", "/api/v1/config/a?prefix=k/&", "/api/v1/namespaces/a/keys?", "/api/v1/namespaces?",
	} {
		for limit := 1; limit <= 5; limit++ {
			w := newTestStore(t, t.TempDir())
			s := newReadOnlyServer(w)
			var want, seen []string
			for i := range 10 {
				name := fmt.Sprintf("k/%d", i)
				w.apply(setCommand("a", name, "v"))
				if path == "/api/v1/namespaces?" {
					name = fmt.Sprintf("n%d", i)
					w.apply(setCommand(name, "k", "v"))
				}
				want = append(want, name)
			}
			for cursor, more := "", true; more; {
				var page struct {
					Items      []any
					Pagination struct{ NextCursor *string }
				}
				a := serveGet(t, s, fmt.Sprintf("%sstale&limit=%d%s", path, limit, cursor))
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
					i := rng.IntN(10)
					w.apply(setCommand("a", fmt.Sprintf("k/%d", i), "w"),
						setCommand("a", fmt.Sprintf("k/%d-temp", i), "v"),
						deleteCommand("a", fmt.Sprintf("k/%d-temp", rng.IntN(10))),
						&command{Op: "describe", NS: fmt.Sprintf("n%d-temp", i)},
						&command{Op: "drop", NS: fmt.Sprintf("n%d-temp", rng.IntN(10))})
				}
			}
			got := slices.DeleteFunc(slices.Clone(seen), func(name string) bool {
				return strings.HasSuffix(name, "-temp") || name == "a"
			})
			if !slices.Equal(got, want) || !slices.IsSorted(seen) || len(slices.Compact(slices.Clone(seen))) != len(seen) {
				t.Errorf("%s with limit %d: got %q, want a sorted list without duplicates that includes %q",
					path, limit, seen, want)
			}
		}
	}
}

// TestEntriesByVariable compares the search that skips key prefixes with a scan.
func TestEntriesByVariable(t *testing.T) {
	t.Parallel()
	ts, r := newTestStore(t, t.TempDir()), seededRand(t)
	alphabet := []rune("aAb1_.~üÜσςΣɐⱯı北京\u200c\u3000“\U0010ffff")
	r.Shuffle(len(alphabet), func(i, j int) { alphabet[i], alphabet[j] = alphabet[j], alphabet[i] })
	alphabet = alphabet[:10] // so that keys share names
	randomKey := func() (key string) {
		for range 1 + r.IntN(4) {
			key += string(alphabet[r.IntN(len(alphabet))])
		}
		return key
	}
	var cmds []*command
	for range 300 {
		cmds = append(cmds, setCommand([]string{"app", "app", "app1"}[r.IntN(3)], randomKey(), "v"))
	}
	ts.apply(cmds...)
	ts.st.view(func(v *view) error {
		for range 100 {
			var names, got, want []string
			for range r.IntN(4) {
				names = append(names, envName(randomKey()))
			}
			for e := range v.entriesByVariable("app", names) {
				got = append(got, e.name())
			}
			for e := range v.entries("app", "", "") {
				if slices.Contains(names, envName(e.name())) {
					want = append(want, e.name())
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("keys of %q: got %q, want %q", names, got, want)
			}
		}
		return nil
	})
}

// TestSpellingsOfEveryCharacter checks that the search by variable name can reach every key.
func TestSpellingsOfEveryCharacter(t *testing.T) {
	t.Parallel()
	for r := rune(1); r <= unicode.MaxRune; r++ {
		mapped := envRune(r)
		if mapped == r && r != '_' {
			continue
		}
		spellings, takesSeparator := nextCharacters([]string{string(mapped)}, 0)
		if takesSeparator {
			spellings = separatorRunes()
		}
		if _, found := slices.BinarySearch(spellings, r); !found || envRune(mapped) != mapped {
			t.Errorf("%U becomes %U, and then %U; found among its spellings: %t", r, mapped, envRune(mapped), found)
		}
	}
}

// TestFieldNamesInAnyCase sends the bodies that .NET's default serializer writes.
func TestFieldNamesInAnyCase(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for _, tt := range []struct{ method, path, body, want string }{
		{"PUT", "config/any-case/k", `{"Value":"1","TYPE":"number"}`, `"value":"1","type":"number"`},
		{"PUT", "config/any-case/k", `{"Value":{"a":1,"A":2},"Type":null}`, `{\"a\":1,\"A\":2}`},
		{"PUT", "config/any-case/k", `{"Value":"1","value":"2"}`, `"status":400`},
		{"PUT", "namespaces/any-case", `{"Description":"d","Owner":"o"}`, `"description":"d","owner":"o"`},
		{"PUT", "namespaces/any-case", `{"owner":"a","OWNER":"b"}`, `"status":400`},
		{"PATCH", "config/any-case", `{"Value":"1","value":"2"}`, `"changed":2`},
	} {
		if resp := n.request(t, tt.method, "/api/v1/"+tt.path, tt.body); !strings.Contains(string(resp.body), tt.want) {
			t.Errorf("%s %s: got %v, want %s", tt.path, tt.body, resp, tt.want)
		}
	}
}
