package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
)

// TestTooMuch: one write changes at most 16 MiB. More is refused, and the nodes go on. TestManyKeys has the number of keys.
func TestTooMuch(t *testing.T) {
	t.Parallel()
	c := common(t)
	n := c.leader()
	value, keys := strings.Repeat("x", 1<<20), map[string]any{}
	for i := range 20 {
		key := fmt.Sprint("k", i)
		if a := n.ask(t, "PUT", "/api/v1/config/much/"+key+"?raw", value); a.status != 201 {
			t.Fatal(a)
		}
		keys[key] = nil
	}
	all, err := json.Marshal(keys)
	if err != nil {
		t.Fatal(err)
	}
	for _, q := range []struct{ method, path, body string }{
		{"PATCH", "much", string(all)},
		{"PATCH", "much?dry-run", string(all)},
		{"PUT", "much?from=much@0", ""},
		{"PUT", "much-2?from=much&dry-run", ""},
		{"PUT", "much-2?from=much", ""},
		{"PUT", "much?raw", "A=1"},
	} {
		if a := n.ask(t, q.method, "/api/v1/config/"+q.path, q.body); a.status != 413 || !strings.Contains(string(a.body), "some keys at a time") {
			t.Errorf("%s %s: %v", q.method, q.path, a)
		}
	}
	if a := n.ask(t, "GET", "/api/v1/config/much?raw", ""); a.status != 413 || !strings.Contains(string(a.body), "to read it in pages") {
		t.Errorf("a namespace of 20 MiB as text: %v", a)
	}
	if a := n.ask(t, "PUT", "/api/v1/config/much-2?from=much&key=k1&key=k2", ""); a.status != 200 {
		t.Errorf("two keys of the same: %v", a)
	}
	if a := n.ask(t, "PUT", "/api/v1/config/much?from=much@0&key=k1&key=k2&revert=1s", ""); a.status != 200 {
		t.Errorf("two keys of the same: %v", a)
	}
	until(t, patience, func() error {
		if a := n.ask(t, "GET", "/api/v1/config/much/k2?consistent", ""); a.status != 200 {
			return fmt.Errorf("it has not come back: %v", a)
		}
		return nil
	})
	c.ready()
}

// TestManyKeys changes as many keys as one write may, and one more.
func TestManyKeys(t *testing.T) {
	t.Parallel()
	n := common(t).nodes[0]
	patch := func(keys int) string {
		var b strings.Builder
		for i := range keys {
			fmt.Fprintf(&b, `,"k%05d":%d`, i, i)
		}
		return "{" + b.String()[1:] + "}"
	}
	if a := n.ask(t, "PATCH", "/api/v1/config/many-keys", patch(maxChanges+1)); a.status != http.StatusRequestEntityTooLarge || !strings.Contains(string(a.body), "some keys at a time") {
		t.Errorf("%d keys: %v, want 413", maxChanges+1, a)
	}
	if a := n.ask(t, "GET", "/api/v1/config/many-keys?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("after the refusal: %v, want 404", a)
	}
	var done struct{ Revision, Changed uint64 }
	if a := n.ask(t, "PATCH", "/api/v1/config/many-keys", patch(maxChanges)); json.Unmarshal(a.body, &done) != nil || done.Changed != maxChanges {
		t.Fatalf("%d keys: %v, want all changed", maxChanges, a)
	}
	for i, item := range n.items(t, "/api/v1/namespaces/many-keys/keys", url.Values{"limit": {"10000"}}) {
		if want := fmt.Sprintf(`"k%05d"`, i); string(item) != want {
			t.Fatalf("key %d is %s, want %s", i, item, want)
		}
	}
	events := n.trail(t, "many-keys")
	if last := events[len(events)-1]; len(events) != maxChanges || last.ID != fmt.Sprintf("%d-%d", done.Revision, maxChanges-1) {
		t.Errorf("%d events, the last one %s, want %d of revision %d", len(events), last.ID, maxChanges, done.Revision)
	}
}

// TestDryRun: a dry run is a question, and no write. Whatever is asked for, on whichever node, no node writes anything to its log.
func TestDryRun(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, calm)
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
	until(t, patience, func() error { // a new cluster has entries of its own for a moment
		before := appends()
		for _, n := range c.nodes {
			for _, m := range []struct{ method, path, body string }{
				{"PUT", "app/k?dry-run", `{"value":"3"}`},
				{"DELETE", "app/k?dry-run", ""},
				{"PATCH", "app?dry-run", `{"k":"3"}`},
				{"PATCH", "app?raw&dry-run", "k=3"},
				{"PUT", "app?from=app@1&dry-run", ""},
				{"PUT", "app?undo=2&dry-run", ""},
				{"PATCH", "app?rename=k&to=l&dry-run", ""},
			} {
				items := listed(t, n.ask(t, m.method, "/api/v1/config/"+m.path, m.body))
				if len(items) == 0 || items[0].From == nil || items[0].From.Value != "2" {
					t.Errorf("%s %s on %s: %+v", m.method, m.path, n.id, items)
				}
			}
		}
		if after := appends(); !slices.Equal(before, after) {
			return fmt.Errorf("questions took the nodes from %v to %v appends", before, after)
		}
		return nil
	})

	before := appends()
	leader.put(t, "app", "k", "3")
	if slices.Equal(before, appends()) {
		t.Error("a write is not counted")
	}
}

// TestMap: PATCH makes of the object the same values as there were. Those that JSON cannot make with their type become strings.
func TestMap(t *testing.T) {
	t.Parallel()
	r, n := seeded(t), common(t).leader()
	values := []string{`1`, `1.50`, `-0`, `1e999`, `true`, `null`, `"a"`, `{"a": [1, null]}`, ` {} `, `{"a":1,"a":2}`, "a: 1\n", strings.Repeat("[", 99) + strings.Repeat("]", 99), strings.Repeat("[", 100) + strings.Repeat("]", 100), "", "é\u2028\x00"}
	for i := range 100 {
		typ := []string{"string", "number", "bool", "json", "yaml"}[r.IntN(5)]
		body, err := json.Marshal(map[string]string{"value": values[r.IntN(len(values))], "type": typ})
		if err != nil {
			t.Fatal(err)
		}
		n.ask(t, "PUT", fmt.Sprintf("/api/v1/config/map-a/k%d", i), string(body)) // it may be refused
	}
	object := n.ask(t, "GET", "/api/v1/config/map-a?map&consistent", "")
	n.patch(t, "map-b", string(object.body))
	for _, d := range listed(t, n.ask(t, "GET", "/api/v1/config/map-a?diff=map-b&consistent", "")) {
		if d.From == nil || d.To == nil || d.From.Value != d.To.Value || d.From.Type != "string" {
			t.Errorf("%s was sent back as %+v, and was %+v", d.Key, d.From, d.To)
		}
	}
}

// TestTextWhole: a namespace as text has the ETag of what it holds, whoever writes meanwhile. A program that waits for a change by that ETag misses none.
func TestTextWhole(t *testing.T) {
	t.Parallel()
	w := newWriter(t, t.TempDir())
	w.apply(set("app", "k", "1"))
	s, done := newReader(w), make(chan struct{})
	go func() {
		defer close(done)
		for seen := ""; seen != "1000"; {
			a := tell(t, s, "/api/v1/config/app?raw&stale")
			seen = strings.Trim(a.header.Get("Etag"), `"`)
			if want := "K=" + seen + "\n"; string(a.body) != want {
				t.Errorf("with ETag %s comes %q, want %q", seen, a.body, want)
				return
			}
		}
	}()
	for i := range 999 {
		w.apply(set("app", "k", fmt.Sprint(i+2)))
	}
	<-done

	// Before the first revision there was nothing, whatever the trail still knows.
	w.apply(w.trimTo(900))
	if a := tell(t, s, "/api/v1/config/app@0?stale"); a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`"items":[]`)) {
		t.Errorf("the namespace before everything: %v", a)
	}
	if a := tell(t, s, "/api/v1/config/app@1?stale"); a.status != http.StatusGone {
		t.Errorf("the namespace in a revision that was trimmed: %v", a)
	}
}
