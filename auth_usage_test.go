// Tests of the record of reads and of API key use.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

type readerDoc struct{ Namespace, Principal, FirstRead, LastRead, Source, APIKey string }

// readers returns the records that GET /api/v1/readers lists for a query.
func (n *node) readers(tb testing.TB, query string) []readerDoc {
	tb.Helper()
	var page struct {
		Items       []readerDoc
		UnreadNodes []string
	}
	eventually(tb, waitTimeout, func() error { // a node can miss the timeout on a busy machine
		page.UnreadNodes = nil
		resp := n.request(tb, "GET", "/api/v1/readers?"+query, "")
		if err := json.Unmarshal(resp.body, &page); err != nil || resp.status != http.StatusOK || page.UnreadNodes != nil {
			return fmt.Errorf("readers?%s: %v, %v", query, resp, err)
		}
		return nil
	})
	return page.Items
}

// lastUsed returns when each API key was last used, or "" if it never was.
func (n *node) lastUsed(tb testing.TB) map[string]string {
	tb.Helper()
	used := map[string]string{}
	for _, raw := range n.listAll(tb, "/api/v1/keys", nil) {
		var k struct{ Name, LastUsed string }
		if err := json.Unmarshal(raw, &k); err != nil {
			tb.Fatal(err)
		}
		used[k.Name] = k.LastUsed
	}
	return used
}

// TestRouteExposure sends a request to every route, and to every write a dry run too. A response
// must count as a read if it holds a stored value, and must not if its route is marked noValues.
func TestRouteExposure(t *testing.T) {
	t.Parallel()
	const canary = "canary-0123456789" // in base64, a prefix of the encoding of any longer value
	c := startCluster(t, 1, stableLeader)
	n := c.nodes[0]
	marks := map[string]exposure{}
	for _, rt := range new(server).routes() {
		marks[operationName(&rt)] = rt.exposes
		if rt.exposes == 0 {
			t.Errorf("%s does not say whether it exposes values", operationName(&rt))
		}
	}

	type sample struct{ operation, method, target, body string }
	samples := []sample{{"GET " + consulKVPath, "GET", "/v1/kv/NS/k", ""}, {"GET " + consulKVPath, "GET", "/v1/kv/?recurse", ""}}
	for _, tc := range accessMatrix {
		samples = append(samples, sample{tc.method + " " + tc.pattern, tc.method, strings.Replace(tc.target, "find=access", "find=canary", 1), tc.body})
		if tc.method != "GET" && strings.HasPrefix(tc.target, "/api/v1/config/") {
			separator := map[bool]string{false: "?", true: "&"}[strings.Contains(tc.target, "?")]
			samples = append(samples, sample{tc.method + " " + tc.pattern, tc.method, strings.Replace(tc.target, "db/WHO", "k", 1) + separator + "dry-run", tc.body})
		}
	}
	exposed := 0
	for i, s := range samples {
		name := fmt.Sprintf("exposure-%d-", i)
		key := c.putAPIKey(name, `{"role":"admin"}`)
		n.put(t, name, "k", canary)
		resp := mustDo(t, s.method, n.url+strings.NewReplacer("NS", name, "WHO", "who").Replace(s.target), key, s.body)
		hasValue := bytes.Contains(resp.body, []byte(canary)) || bytes.Contains(resp.body, []byte(base64.StdEncoding.EncodeToString([]byte(canary))))
		recorded := slices.ContainsFunc(n.readers(t, "apiKey="+name), func(r readerDoc) bool { return r.Namespace == name })
		isMissedRead := hasValue && !recorded
		isSpuriousRead := recorded && marks[s.operation] == noValues
		if isMissedRead || isSpuriousRead {
			t.Errorf("%s %s: the response has a value: %t; it counts as a read: %t", s.method, s.target, hasValue, recorded)
		}
		if hasValue {
			exposed++
		}
	}
	if exposed < 15 {
		t.Errorf("only %d responses had the value, want at least 15", exposed)
	}
}

// TestReaders reads through each kind of route on different nodes, restarts them all, and expects
// every node to list every reader.
func TestReaders(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, func(doc map[string]any) { doc["Audit"] = map[string]any{"LogReads": true} })
	const value = "a-value-to-keep-out-of-logs"
	rev := c.nodes[0].put(t, "shop", "k", value).Revision
	c.nodes[0].put(t, "other", "k", "v")
	etag := fmt.Sprintf(`"%d"`, rev)

	// Each API key is named after its request. want lists the namespaces that the request reads.
	requests := []struct {
		name, method, target string
		headers              []string
		want                 string
	}{
		{"key", "GET", "/api/v1/config/shop/k", nil, "shop"},
		{"past", "GET", fmt.Sprintf("/api/v1/config/shop@%d?raw", rev), nil, "shop"},
		{"diff", "GET", "/api/v1/config/other?diff=shop", nil, "other shop"},
		{"variables", "GET", "/api/v1/variables?layers=shop,other", nil, "other shop"},
		{"export", "GET", "/api/v1/config/shop?format=yaml", nil, "shop"},
		{"audit", "GET", "/api/v1/audit", nil, "other shop"},
		{"search", "GET", "/api/v1/search?find=keep", nil, "shop"},
		{"poll", "GET", "/api/v1/config/shop?wait=1ms", []string{"If-None-Match", etag}, "shop"},
		{"dry", "DELETE", "/api/v1/config/shop/k?dry-run", nil, "shop"},
		{"consul", "GET", "/v1/kv/shop/?recurse", nil, "shop"},
		{"backup", "GET", "/api/v1/backup", nil, "other shop"},
		{"copy", "PATCH", "/api/v1/config/copied?from=shop", nil, "shop"},
		{"head", "HEAD", "/api/v1/search?find=keep", nil, "copied shop"},
		{"cursor", "GET", "/api/v1/search?find=k&limit=1", nil, "copied other"},
		{"nowhere", "PATCH", "/api/v1/config/nowhere?dry-run&from=other", nil, "other"},
		{"names", "GET", "/api/v1/namespaces/shop/keys", nil, ""},
		{"missing", "GET", "/api/v1/config/shop/none", nil, ""},
		{"write", "DELETE", "/api/v1/config/copied/k", nil, ""},
	}
	want := map[string]string{"stream": "shop", "waiting": "shop"}
	for i, r := range requests {
		key := c.putAPIKey(r.name, `{"role":"admin"}`)
		if resp := mustDo(t, r.method, c.nodes[i%3].url+r.target, key, "", r.headers...); resp.status >= 400 && r.name != "missing" {
			t.Fatalf("%s: %v", r.name, resp)
		}
		if r.want != "" {
			want[r.name] = r.want
		}
	}

	// A stream and a long poll count while they are still open.
	ctx, cancel := context.WithCancel(t.Context())
	for name, target := range map[string]string{"stream": "/api/v1/audit/shop", "waiting": "/api/v1/config/shop?wait=5m"} {
		req, _ := http.NewRequestWithContext(ctx, "GET", c.nodes[1].url+target, nil)
		req.Header = http.Header{"X-Api-Key": {c.putAPIKey(name, `{"role":"reader"}`)}, "Accept": {"text/event-stream"}, "If-None-Match": {etag}}
		go http.DefaultClient.Do(req) // cancel closes the response
	}
	var created struct{ Key string } // putAPIKey would use it
	json.Unmarshal(c.nodes[2].request(t, "PUT", "/api/v1/keys/rejected", `{"role":"admin","namespaces":["other"]}`).body, &created)
	rejected := created.Key
	for _, target := range []string{"/api/v1/config/shop/k", "/api/v1/config/other?diff=shop", "/api/v1/namespaces/shop/readers"} {
		if resp := mustDo(t, "GET", c.nodes[2].url+target, rejected, ""); resp.status != http.StatusForbidden {
			t.Fatalf("%s: got %v, want 403", target, resp)
		}
	}
	check := func(n *node) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			got := map[string]string{}
			for _, r := range n.readers(t, "") {
				if r.Source != "127.0.0.1" || r.APIKey != r.Principal || r.FirstRead > r.LastRead {
					t.Errorf("%s: got %+v", n.id, r)
				}
				got[r.Principal] = strings.TrimSpace(got[r.Principal] + " " + r.Namespace)
			}
			if d := cmp.Diff(want, got); d != "" {
				return fmt.Errorf("readers on %s (-want +got):\n%s", n.id, d)
			}
			for name, used := range n.lastUsed(t) {
				if unused := name == "rejected" || name == "Service"; (used == "") != unused {
					return fmt.Errorf("%s: API key %s was last used at %q", n.id, name, used)
				}
			}
			return nil
		})
	}
	check(c.nodes[0])
	cancel()
	c.stop()
	c.start()
	for _, n := range c.nodes {
		check(n)
	}

	var log string
	for _, n := range c.nodes {
		log += n.logOutput()
	}
	logged := found(log, `msg=request .* status=200 .* principal=(\w+) revision=[1-9]\d* source=127.0.0.1 namespace=\S*shop key=`)
	slices.Sort(logged)
	if !slices.Equal(logged, []string{"audit", "backup", "consul", "copy", "diff", "dry", "export", "head", "key", "past", "search", "variables"}) {
		t.Errorf("the logs have reads by %q, want one for each response with values", logged)
	}
	refused := found(log, `status=403 .* principal=rejected .* namespace=(\S+ key=\S+)`)
	if !slices.Equal(refused, []string{`other,shop key=""`, `shop key=""`, "shop key=k"}) {
		t.Errorf("the refused requests name the namespaces %q, want shop in each", refused)
	}
	if strings.Contains(log, value) || !strings.Contains(log, "namespace=shop key=k") {
		t.Errorf("the logs contain the value, or lack its key")
	}

	s, ofShop := newShell(t, adminKey, c.nodes[0]), strings.Count(fmt.Sprint(want), "shop")
	if out := s.mustRun("readers", "shop"); !strings.HasPrefix(out, "PRINCIPAL ") || len(found(out, `(?m)^(\w+) +\S+Z +\S+Z +127.0.0.1$`)) != ofShop {
		t.Errorf("readers shop printed %q, want %d readers", out, ofShop)
	}
	if out := s.mustRun("readers", "-by", "DIFF", "-json"); !slices.Equal(found(out, `"namespace":"(\w+)"`), []string{"other", "shop"}) {
		t.Errorf("readers -by printed %q, want other and shop", out)
	}
	if out := newShell(t, rejected, c.nodes[0]).mustRun("readers", "-by", "diff"); !strings.Contains(out, "other") || strings.Contains(out, "shop") {
		t.Errorf("an admin of other got %q, want only that namespace", out)
	}

	s.mustFail(1, "namespace none", "readers", "none")

	// A node that is down is named, and one whose file is damaged starts and reports the loss.
	damaged := c.nodes[2]
	damaged.stop()
	for _, args := range [][]string{{"readers", "shop"}, {"key"}} {
		eventually(t, waitTimeout, func() error {
			if code, _, stderr := s.run("", args...); code != 0 || !strings.Contains(stderr, "node3") {
				return fmt.Errorf("%s: exit status %d, %q; want a warning about node3", args, code, stderr)
			}
			return nil
		})
	}
	if err := os.WriteFile(filepath.Join(damaged.data, usageFile), []byte(`{"reads":[{`), 0o600); err != nil {
		t.Fatal(err)
	}
	damaged.start()
	c.waitReady()
	if _, _, stderr := newShell(t, adminKey, damaged).run("", "readers", "shop"); !strings.Contains(stderr, "dropped") {
		t.Errorf("after losing a file: got %q, want a warning about dropped records", stderr)
	}
}

// TestUsageLimits checks that the tokens of one API key evict only that key's oldest records, that a
// token's read goes to the API keys that allow it, and what remains of a removed API key.
func TestUsageLimits(t *testing.T) {
	t.Parallel()
	keys := []apiKey{
		{Name: "ci", keyPolicy: keyPolicy{Role: "reader", Issuer: "ci"}},
		{Name: "docs", keyPolicy: keyPolicy{Role: "reader", Issuer: "ci", Namespaces: patterns{"docs"}}},
		{Name: "ana", keyPolicy: keyPolicy{Role: "reader", Principal: "ana"}},
	}
	ring := newTestRing(keys)
	u := newUsageLog()
	start := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	u.record(ring.keys[2].caller, []string{"shop"}, everyKey, "10.0.0.1", start, false)
	u.record(ring.keys[2].caller, []string{"shop"}, everyKey, "10.0.0.2", start.Add(time.Second), false)
	token := ring.inherit(caller{}, "ci", func(requiredClaims) bool { return true })
	for i := range maxReadsPerKey + 1 {
		token.principal = fmt.Sprint("job", i)
		u.record(token, []string{"shop"}, everyKey, "10.0.0.3", start.Add(time.Duration(i)*time.Minute), false)
	}

	query := func(apiKey string) usageSummary {
		return u.summary(usageQuery{reads: true, keys: true, apiKey: apiKey})
	}
	ana := []readRecord{{"shop", "ana", start, start.Add(time.Second), "10.0.0.2", "ana", []readSource{{"10.0.0.1", start}}, false}}
	if d := cmp.Diff(ana, query("ana").Reads); d != "" {
		t.Errorf("reads of ana (-want +got):\n%s", d)
	}
	ci := query("ci")
	if len(ci.Reads) > maxReadsPerKey || len(ci.Reads) < maxReadsPerKey/2 || ci.DroppedBefore.IsZero() ||
		slices.ContainsFunc(ci.Reads, func(r readRecord) bool { return !r.LastRead.After(ci.DroppedBefore) }) {
		t.Errorf("got %d reads of ci, dropped before %v; want only the oldest dropped", len(ci.Reads), ci.DroppedBefore)
	}
	if docs := query("docs"); docs.Reads != nil || docs.LastUsed["docs"].IsZero() {
		t.Errorf("got %d reads of docs, last used %v; want a use without reads", len(docs.Reads), docs.LastUsed["docs"])
	}

	u.prune(ring.keys[:2])
	if sum := query("ana"); len(sum.Reads) != 1 || !slices.Equal(slices.Sorted(maps.Keys(sum.LastUsed)), []string{"ci", "docs"}) {
		t.Errorf("after removing ana: got %+v, want her read but not her last use", sum)
	}
	for i := range maxRevokedKeys {
		gone := newTestRing([]apiKey{{Name: fmt.Sprint("gone", i), keyPolicy: keyPolicy{Role: "reader"}}})
		u.record(gone.keys[0].caller, []string{"shop"}, everyKey, "", start.Add(time.Hour), false)
	}
	u.prune(ring.keys[:2])
	if query("ana").Reads != nil || query("gone0").Reads == nil || query("ci").Reads == nil {
		t.Error("want only the reads of the removed API key that was used least recently to be dropped")
	}
}

// TestUsageEviction checks that a principal with many records cannot evict those of another.
func TestUsageEviction(t *testing.T) {
	t.Parallel()
	u, start := newUsageLog(), time.Now()
	u.add(readRecord{Namespace: "shop", Principal: "quiet", APIKey: "ci", LastRead: start})
	for i := range 2 * maxReadsPerKey {
		u.add(readRecord{Namespace: fmt.Sprint("ns", i), Principal: "busy", APIKey: "ci", LastRead: start.Add(time.Duration(1 + i))})
	}
	count := func(q usageQuery) int { q.reads = true; return len(u.summary(q).Reads) }
	if count(usageQuery{by: "quiet"}) != 1 || count(usageQuery{namespace: "ns0"}) != 0 || count(usageQuery{}) > maxReadsPerKey {
		t.Error("want only the oldest records of the busy principal to be dropped")
	}
}

// TestUsageSources spreads random reads over three nodes, and compares the merged record with them.
func TestUsageSources(t *testing.T) {
	t.Parallel()
	r, start := seededRand(t), time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for range rounds(300, 30_000) {
		nodes, addresses := []*usageLog{newUsageLog(), newUsageLog(), newUsageLog()}, 1+r.IntN(8)
		var truth []readSource // latest first
		for i := range 1 + r.IntN(20) {
			read := readSource{fmt.Sprint("10.0.0.", r.IntN(addresses)), start.Add(time.Duration(i))}
			nodes[r.IntN(3)].add(readRecord{FirstRead: read.LastRead, LastRead: read.LastRead, Source: read.Source})
			truth = append([]readSource{read}, slices.DeleteFunc(truth, func(s readSource) bool { return s.Source == read.Source })...)
		}
		merged, all := newUsageLog(), usageQuery{reads: true}
		for _, n := range nodes {
			for _, record := range n.summary(all).Reads {
				merged.add(record)
			}
		}
		got, kept := merged.summary(all).Reads[0], min(len(truth), 1+maxEarlierSources)
		sources := append([]readSource{{got.Source, got.LastRead}}, got.EarlierSources...)
		if !slices.Equal(sources, truth[:kept]) || got.MoreSources != (kept < len(truth)) || !got.FirstRead.Equal(start) {
			t.Fatalf("got %+v, want the latest of %v", got, truth)
		}
	}
}

// TestUsageIncomplete checks what the CLI says about a record that is complete, one that began after
// the data, and one that the previous release saved.
func TestUsageIncomplete(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, stableLeader)
	n := c.nodes[0]
	s := newShell(t, adminKey, n)
	n.put(t, "shop", "k", "v")
	n.request(t, "GET", "/api/v1/config/nowhere?wait=1ms", "")
	expect := func(pattern string, args ...string) {
		t.Helper()
		if code, stdout, stderr := s.run("", args...); code != 0 || len(found(stdout+stderr, "(?m)("+pattern+")")) != 1 {
			t.Errorf("%s: exit status %d, %q, %q; want %s", args, code, stdout, stderr, pattern)
		}
	}
	restart := func(file string) {
		c.stop()
		path := filepath.Join(n.data, usageFile)
		if file == "none" {
			os.Remove(path)
		} else if file != "" {
			writeFile(t, path, file)
		}
		c.start()
	}
	restart("")
	expect(`^Service .* never +never$`, "key")
	expect("no reads are recorded", "readers", "-by", "ops")

	restart("none")
	expect(`^Service .* not since \S+Z$`, "key")
	expect(`not since \S+Z;`, "readers", "shop")

	at := time.Now().UTC().Truncate(time.Second).Add(time.Second) // after the write
	began := formatUTCSeconds(at.Add(time.Second))
	time.Sleep(time.Until(at))
	restart(fmt.Sprintf(`{"reads":[{"namespace":"shop","principal":"ops@test","apiKey":"Operators",`+
		`"firstRead":%q,"lastRead":%[1]q,"source":"192.0.2.1"}],"lastUsed":{}}`, formatUTCSeconds(at)))
	restart("")
	n.request(t, "GET", "/api/v1/config/shop/k", "")
	expect(`^Service .* not since `+began+`$`, "key")
	expect("reads before "+began, "readers", "shop")
	expect(`^ops@test .* 127.0.0.1 +192.0.2.1$`, "readers", "shop")
	mustContain(t, string(n.request(t, "GET", "/api/v1/readers", "").body), `"earlierSources":[{"source":"192.0.2.1"`, began)
}

// TestUsageOfRemovedNode checks that the record does not look complete once a node has left with
// its share.
func TestUsageOfRemovedNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader, followers := c.roles()
	time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second))) // times have whole seconds
	before := formatUTCSeconds(time.Now())
	if resp := leader.request(t, "DELETE", "/api/v1/cluster/nodes/"+followers[0].id+"?force", ""); resp.status >= 300 {
		t.Fatal(resp)
	}
	followers[0].stop()
	since := found(string(leader.request(t, "GET", "/api/v1/keys", "").body), `"recordedSince":"(.*?)"`)
	if len(since) != 1 || since[0] <= before {
		t.Errorf("got a record since %q, want it to begin after %s", since, before)
	}
}

// TestUsageSavedPeriodically checks that a node that is killed loses at most one interval.
func TestUsageSavedPeriodically(t *testing.T) {
	t.Parallel()
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	synctest.Test(t, func(t *testing.T) {
		u, ring := newUsageLog(), newTestRing([]apiKey{{Name: "ana", keyPolicy: keyPolicy{Role: "reader", Principal: "ana"}}})
		u.load(dir, log)
		go u.saveEvery(t.Context(), time.Minute, dir, log)
		for _, ns := range []string{"first", "second"} {
			u.record(ring.keys[0].caller, []string{ns}, everyKey, "10.0.0.1", time.Now(), false)
			time.Sleep(time.Minute)
			synctest.Wait()
			loaded, q := newUsageLog(), usageQuery{reads: true, keys: true, namespace: ns}
			loaded.load(dir, log)
			if d := cmp.Diff(u.summary(q), loaded.summary(q)); d != "" {
				t.Errorf("saved summary (-want +got):\n%s", d)
			}
		}
	})
}

// TestIdleUsageSavedHourly checks which requests rewrite the file within a minute.
func TestIdleUsageSavedHourly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("web", "k", "v"), setCommand("api", "k", "v"))
		s := newReadOnlyServer(w)
		running, stop := context.WithCancel(t.Context())
		defer stop()
		go s.auth.usage.saveEvery(running, time.Minute, w.st.dir, s.log)
		check := func(name string, within time.Duration, want bool) {
			time.Sleep(within)
			synctest.Wait()
			if isSaved := os.Remove(filepath.Join(w.st.dir, usageFile)) == nil; isSaved != want {
				t.Errorf("%s: saved is %t after %v", name, isSaved, within)
			}
		}
		poll := func(ns, from string) {
			r := newAdminRequest(t.Context(), "/api/v1/config/"+ns+"?stale&wait=10s", "If-None-Match", `"1"`)
			r.RemoteAddr = from + ":1"
			s.ServeHTTP(httptest.NewRecorder(), r)
		}

		poll("web", "10.0.0.1")
		check("the first poll", time.Minute, true)
		poll("web", "10.0.0.2")
		check("a new address", time.Minute, true)
		poll("web", "10.0.0.1")
		poll("missing", "10.0.0.1")
		check("unchanged polls", 55*time.Minute, false)
		check("unchanged polls", 5*time.Minute, true)
		check("no request", 2*time.Hour, false)
		for range 2 {
			poll("api", "10.0.0.1")
			check("a poll that returns settings", time.Minute, true)
		}

		checkIn := newAdminRequest(t.Context(), rolloutsPath)
		checkIn.Method = http.MethodPost
		s.ServeHTTP(httptest.NewRecorder(), checkIn)
		check("a check-in", time.Minute, false)
		startRequest(s, "/api/v1/audit/web?stale", "Accept", "text/event-stream")
		check("a new stream", time.Minute, true)
		check("its keep-alives", time.Minute, false)
		close(s.closing)
		stop()
		check("shutdown", 0, true)
	})
}

// TestUsageFileDamaged checks that a truncated or partly zeroed file counts as dropped records,
// and that the next save repairs it.
func TestUsageFileDamaged(t *testing.T) {
	t.Parallel()
	const whole = `{"reads":[{"namespace":"shop","principal":"ana","apiKey":"ana"}],"lastUsed":{"ana":"2026-01-02T03:04:05Z"}}`
	log := slog.New(slog.DiscardHandler)
	stopped, stop := context.WithCancel(t.Context())
	stop()
	for _, size := range []int{0, 1, len(whole) / 2, len(whole) - 1} {
		for _, tail := range []string{"", strings.Repeat("\x00", len(whole)-size)} {
			dir, text := t.TempDir(), whole[:size]+tail
			if err := os.WriteFile(filepath.Join(dir, usageFile), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			u := newUsageLog()
			next := newUsageLog()
			all := usageQuery{reads: true, keys: true}
			u.load(dir, log)
			if sum := u.summary(all); sum.Reads != nil || len(sum.LastUsed) > 0 || sum.DroppedBefore.IsZero() {
				t.Fatalf("%q: got %+v, want only a time before which records were dropped", text, sum)
			}
			u.saveEvery(stopped, time.Hour, dir, log)
			next.load(dir, log)
			if d := cmp.Diff(u.summary(all), next.summary(all)); d != "" {
				t.Fatalf("%q: after a save (-want +got):\n%s", text, d)
			}
		}
	}
}

// TestOmitValues checks that the audit log without values has none, and is not a read.
func TestOmitValues(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n, name := c.leader(), "omit-values-"+strings.ToLower(rand.Text()[:8]) // -count shares the cluster
	key := c.putAPIKey(name, `{"role":"reader"}`)
	n.put(t, name, "k", "canary-1")
	n.put(t, name, "k", "canary-2")
	for _, target := range []string{"/api/v1/audit?namespaces=" + name + "&", "/api/v1/audit/" + name + "?"} {
		body := string(mustDo(t, "GET", n.url+target+"omit-values", key, "").body)
		if strings.Contains(body, "canary") || !strings.Contains(body, `"oldValue":"","newValue":""`) ||
			strings.Count(body, `"hash":""`) != 2 {
			t.Errorf("%s: got %s, want empty values and hashes", target, body)
		}
	}
	for query, want := range map[string]int{"?omit-values": 0, "": 64} {
		req, _ := http.NewRequestWithContext(t.Context(), "GET", n.url+"/api/v1/audit"+query, nil)
		req.Header.Set("Accept", "text/event-stream")
		req.Header.Set("Authorization", "Bearer "+adminKey)
		resp, err := redirectingClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK || len(resp.Header.Get("Confman-Start-Hash")) != want {
			t.Errorf("a stream with %q: got %s and %v, want a hash of %d digits", query, resp.Status, resp.Header, want)
		}
	}
	if reads := n.readers(t, "apiKey="+name); len(reads) > 0 {
		t.Errorf("got the reads %+v, want none", reads)
	}
}
