// Tests of the Consul-compatible KV API.

package main

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// consulRequest sends a request as a Consul client would, with the API key in X-Consul-Token.
func consulRequest(tb testing.TB, n *node, method, target, token, body string, headers ...string) *httpResponse {
	tb.Helper()
	if token != "" {
		headers = append(headers, "X-Consul-Token", token)
	}
	return mustDo(tb, method, n.url+"/v1/"+target, "", body, headers...)
}

// consulIndex returns the X-Consul-Index of a response.
func consulIndex(tb testing.TB, a *httpResponse) uint64 {
	tb.Helper()
	n, err := strconv.ParseUint(a.header.Get("X-Consul-Index"), 10, 64)
	if err != nil || n == 0 {
		tb.Errorf("got X-Consul-Index %q in %v, want a positive integer", a.header.Get("X-Consul-Index"), a)
	}
	return n
}

// consulKeys returns the entries of a response as key=value.
func consulKeys(tb testing.TB, a *httpResponse) (all []string) {
	tb.Helper()
	var items []struct {
		LockIndex, Flags         *int
		Key                      string
		Value                    *string
		CreateIndex, ModifyIndex uint64
	}
	if err := json.Unmarshal(a.body, &items); err != nil {
		tb.Errorf("%v: %v", err, a)
	}
	for _, it := range items {
		value := ""
		if it.Value != nil {
			b, err := base64.StdEncoding.DecodeString(*it.Value)
			if err != nil || len(b) == 0 {
				tb.Errorf("%s: got value %q (%v), want non-empty base64", it.Key, *it.Value, err)
			}
			value = string(b)
		}
		if it.LockIndex == nil || it.Flags == nil || it.CreateIndex == 0 || it.CreateIndex > it.ModifyIndex {
			tb.Errorf("entry is not in Consul's format: %s", a.body)
		}
		all = append(all, it.Key+"="+value)
	}
	return all
}

// TestConsul runs a sequence of requests on the leader and on a follower. want is the exact body,
// the entries as key=value, or a substring of the error.
func TestConsul(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	for i, n := range []*node{c.leader(), c.followers()[0]} {
		ns := fmt.Sprintf("consul%d", i)
		for _, row := range []struct {
			request, body string
			status        int
			want          string
		}{
			// A missing key is a 404 without a body, even if its name is invalid.
			{"GET kv/NS/a", "", 404, ""},
			{"GET kv/NS", "", 404, ""},
			{"GET kv/NS/", "", 404, ""},
			{"GET kv/NS/a/", "", 404, ""},
			{"GET kv/-/x", "", 404, ""},
			{"GET kv/NS/?recurse", "", 404, ""}, {"GET kv/NS/?keys", "", 404, ""}, {"GET kv/NS?recurse", "", 404, ""},
			// Writes.
			{"PUT kv/NS/a", "1", 200, "true\n"},
			{"PUT kv/NS/ab", `{"x":1}`, 200, "true\n"},
			{"PUT kv/NS/a/b", "", 200, "true\n"},
			{"PUT kv/NS/a/c/d?flags=42", "4", 200, "true\n"},
			{"PUT kv/NS/folder/", "", 200, "true\n"},
			{"PUT kv/NS%2Fz%2Fy", "5", 200, "true\n"},
			{"PUT kv/%2FNS/z/x", "6", 200, "true\n"},
			{"PUT kv/NS", "", 200, "true\n"},
			{"DELETE kv/NS", "", 200, "true\n"},
			{"DELETE kv/NS/folder/", "", 200, "true\n"},
			{"PUT kv/NS/a?cas=0", "9", 200, "false\n"},
			{"PUT kv/NS/new?cas=0", "7", 200, "true\n"},
			{"PUT kv/NS/a?cas=99999999", "9", 200, "false\n"},
			{"DELETE kv/NS/new?cas=1", "", 200, "false\n"},
			{"DELETE kv/NS/none", "", 200, "true\n"},
			{"DELETE kv/NS/none?cas=1", "", 200, "true\n"},
			{"DELETE kv/NS/new", "", 200, "true\n"},
			{"PUT kv/NS/a?dc=dc1&ns=default&partition=default", "1", 200, "true\n"},
			{"GET kv/NS/a?dc=dc1&ns=default&partition=default", "", 200, "NS/a=1"},
			// Reads.
			{"GET kv/NS/a", "", 200, "NS/a=1"},
			{"GET kv/NS/a?raw", "", 200, "1"},
			{"GET kv/NS/a/b", "", 200, "NS/a/b="},
			{"GET kv/NS/a/b?raw", "", 200, ""},
			{"GET kv/NS%2Fa", "", 200, "NS/a=1"},
			{"GET kv/NS/a?consistent", "", 200, "NS/a=1"},
			{"GET kv/NS/a?stale&bogus=1", "", 200, "NS/a=1"},
			{"GET kv/NS/a?recurse", "", 200, `NS/a=1 NS/a/b= NS/a/c/d=4 NS/ab={"x":1}`},
			{"GET kv/NS/a?recurse=true", "", 200, `NS/a=1 NS/a/b= NS/a/c/d=4 NS/ab={"x":1}`},
			{"GET kv/NS/a/?recurse=", "", 200, "NS/a/b= NS/a/c/d=4"},
			{"GET kv/NS?recurse", "", 200, `NS/a=1 NS/a/b= NS/a/c/d=4 NS/ab={"x":1} NS/z/x=6 NS/z/y=5`},
			{"GET kv/NS/?keys", "", 200, `["NS/a","NS/a/b","NS/a/c/d","NS/ab","NS/z/x","NS/z/y"]`},
			{"GET kv/NS/?keys&separator=/", "", 200, `["NS/a","NS/a/","NS/ab","NS/z/"]`},
			{"GET kv/NS/a/?keys&separator=/", "", 200, `["NS/a/b","NS/a/c/"]`},
			{"GET kv/NS?keys&separator=/", "", 200, `["NS/"]`}, {"GET kv/NS?keys&seperator=/", "", 200, `["NS/"]`},
			// Invalid requests and edge cases.
			{"GET kv/NS/a?stale&consistent", "", 400, "exclusive"},
			{"GET kv/NS/a?dc=east", "", 400, "dc"},
			{"GET kv/NS/a?ns=x", "", 400, "ns"},
			{"PUT kv/NS/a?partition=x", "2", 400, "partition"}, {"PUT kv/NS/a?datacenter=east", "2", 400, "datacenter"},
			{"PUT kv/NS/a?cas=", "2", 400, "cas"},
			{"PUT kv/NS/a?cas", "2", 400, "cas"},
			{"DELETE kv/NS/a?cas=", "", 400, "cas"},
			{"DELETE kv/NS/a?recurse&cas=1", "", 400, "cas"},
			{"DELETE kv/NS/a?recurse&cas=", "", 400, "cas"},
			{"GET kv/NS/a", "", 200, "NS/a=1"},
			{"GET kv/NS/a?dc=", "", 200, "NS/a=1"},
			{"GET kv/NS/a?index=x", "", 400, "index"},
			{"GET kv/NS/a?index=1&wait=x", "", 400, "wait"},
			{"GET kv/NS/a?index=&wait=1s", "", 200, "NS/a=1"},
			{"GET kv/NS/a?index=0&wait=5m", "", 200, "NS/a=1"},
			{"GET kv/NS/a?index=-1&wait=5m", "", 200, "NS/a=1"},
			{"GET kv/NS/a?wait=5m", "", 200, "NS/a=1"},
			{"GET kv/NS/a?index=99999999&wait=5m", "", 200, "NS/a=1"},
			{"PUT kv/NS/a?acquire=x", "2", 400, "cas"},
			{"PUT kv/NS/a?release=x", "2", 400, "cas"},
			{"PUT kv/NS/a?cas=x", "2", 400, "cas"},
			{"PUT kv/NS", "2", 400, "key"},
			{"PUT kv/NS/a//b", "2", 400, "."},
			{"PUT kv/-/b", "2", 400, "namespace"},
			{"PUT kv/NS/a", "\xff", 400, "UTF-8"},
			{"PUT kv/NS/a", strings.Repeat("x", 1<<20+1), 413, "bytes"},
			{"PUT kv/", "", 400, "namespace"},
			{"DELETE kv/", "", 400, "namespace"},
			{"POST kv/NS/a", "", 405, "POST"},
			{"GET kv/NS/../a", "", 404, ""},
			{"GET kv/..", "", 404, ""},
			{"GET kv//NS/a", "", 200, "NS/a=1"},
			{"GET kv", "", 404, ""}, {"GET status//leader", "", 404, "KV"}, {"PUT status/leader", "", 404, "KV"},
			{"PUT kv/NS/a?dry-run&seal&revert=x", "1", 200, "true\n"}, // native parameters have no effect
			{"GET kvx/a", "", 404, "KV"}, {"PUT session/create", "", 404, "session"}, {"PUT txn", "[]", 404, "txn"},
			{"GET catalog/services", "", 404, "catalog"}, {"GET agent/members", "", 404, "agent"},
			// Only reads collapse repeated slashes, so an empty variable cannot widen a delete.
			{"DELETE kv/NS//a", "", 400, "segment"},
			{"DELETE kv/NS//?recurse", "", 200, "true\n"},
			{"DELETE kv/NS/a//?recurse", "", 200, "true\n"},
			{"GET kv/NS/a//b", "", 200, "NS/a/b="},
			{"GET kv///NS///a/%2Fc//d?raw", "", 200, "4"},
			{"GET kv/NS//a//?recurse", "", 200, "NS/a/b= NS/a/c/d=4"},
			{"GET kv/NS/a//?keys&separator=/", "", 200, `["NS/a/b","NS/a/c/"]`},
			{"GET kv/NS/a//", "", 404, ""},
			// Recursive deletes.
			{"DELETE kv/NS?recurse", "", 400, "/"},
			{"DELETE kv/NS/a?recurse", "", 200, "true\n"},
			{"GET kv/NS/?keys", "", 200, `["NS/z/x","NS/z/y"]`},
			{"DELETE kv/NS/none?recurse", "", 200, "true\n"},
			{"DELETE kv/NS/?recurse", "", 200, "true\n"},
			{"GET kv/NS/?recurse", "", 404, ""},
		} {
			method, target, _ := strings.Cut(strings.ReplaceAll(row.request, "NS", ns), " ")
			a := consulRequest(t, n, method, target, adminKey, row.body,
				"Content-Type", "application/x-www-form-urlencoded")
			want, got := strings.ReplaceAll(row.want, "NS", ns), string(a.body)
			media := "text/plain; charset=utf-8"
			switch {
			case a.status == 404 && want == "":
				media = ""
			case a.status != 200:
				if strings.Contains(got, want) && strings.Count(got, "\n") == 1 && got[0] != '{' {
					want = got
				}
			case strings.Contains(target, "raw"):
				if a.header.Get("X-Content-Type-Options") != "nosniff" {
					t.Errorf("%s %s lacks X-Content-Type-Options: nosniff", method, target)
				}
			case method == "GET" && want[0] != '[':
				got, media = strings.Join(consulKeys(t, a), " "), "application/json"
			default:
				media = "application/json"
				if want[0] == '[' {
					got = strings.TrimSuffix(got, "\n")
				}
			}
			if a.status != row.status || got != want || a.header.Get("Content-Type") != media {
				t.Errorf("%s %s on %s: got %d %q of type %q, want %d %q",
					method, target, n.id, a.status, got, a.header.Get("Content-Type"), row.status, want)
			}
			if method == "GET" && (a.status == 200 || want == "") {
				consulIndex(t, a)
				age, err := strconv.Atoi(a.header.Get("X-Consul-LastContact"))
				isTooStale := age > 0 && !strings.Contains(target, "stale")
				if err != nil || age < 0 || isTooStale {
					t.Errorf("%s: X-Consul-LastContact is %q", target, a.header.Get("X-Consul-LastContact"))
				}
				if a.header.Get("X-Consul-KnownLeader") != "true" {
					t.Errorf("%s: X-Consul-KnownLeader is %q", target, a.header.Get("X-Consul-KnownLeader"))
				}
			}
		}
		// The writes are audited under the API key's owner, and have type string.
		if e := n.auditLog(t, ns); len(e) < 8 || e[0].Actor != "ops@test" || e[len(e)-1].Type != "string" {
			t.Errorf("unexpected audit log: %+v", e)
		}
		a := consulRequest(t, n, "GET", "status/leader", "", "")
		if string(a.body) != fmt.Sprintf("%q\n", c.leader().api) {
			t.Errorf("status/leader: got %v, want the leader's address", a)
		}
		// The Terraform provider echoes this datacenter, and the Java client requests it first.
		want := fmt.Sprintf(`{"Config":{"Datacenter":"dc1","NodeName":%q,"Server":true}}`+"\n", n.id)
		if a := consulRequest(t, n, "GET", "agent/self", readerKey, ""); a.status != 200 || string(a.body) != want {
			t.Errorf("agent/self: got %v, want %s", a, want)
		}
		if a := consulRequest(t, n, "GET", "agent/self", "", ""); a.status != 403 {
			t.Errorf("agent/self without an API key: got %v, want 403", a)
		}
		for _, header := range []string{"X-Consul-Namespace", "X-Consul-Partition"} {
			if a := consulRequest(t, n, "PUT", "kv/"+ns+"/a", adminKey, "2", header, "team"); a.status != 400 {
				t.Errorf("%s: team: got %v, want 400", header, a)
			}
			if a := consulRequest(t, n, "PUT", "kv/"+ns+"/a", adminKey, "2", header, "default"); a.status != 200 {
				t.Errorf("%s: default: got %v, want 200", header, a)
			}
		}
	}
}

// TestConsulBlockingQuery checks that a query blocks until its result changes, and then returns a
// higher index.
func TestConsulBlockingQuery(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "consul-wait"
	c.nodes[0].put(t, ns, "a", "1")
	c.nodes[0].put(t, ns, "p/x", "1")
	for _, n := range []*node{c.leader(), c.followers()[0]} {
		indexOf := func(target string) uint64 {
			t.Helper()
			return consulIndex(t, consulRequest(t, n, "GET", "kv/"+ns+target, adminKey, ""))
		}
		block := func(target string, index uint64) *rawConn {
			t.Helper()
			p := newRawConn(t, n)
			sep := "?"
			if strings.Contains(target, "?") {
				sep = "&"
			}
			p.send("GET", fmt.Sprintf("/v1/kv/%s%s%swait=2m&index=%d", ns, target, sep, index), "")
			return p
		}
		expectWoken := func(what string, p *rawConn, after uint64) uint64 {
			t.Helper()
			a, err := p.response()
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			index := consulIndex(t, a)
			if index <= after {
				t.Errorf("%s: got index %d, want more than %d", what, index, after)
			}
			return index
		}
		a, listIndex := indexOf("/a"), indexOf("/p?recurse")
		key := block("/a", a)
		prefix := block("/p?recurse", listIndex)
		none := block("/later", indexOf("/later"))
		if e := c.nodes[0].get(t, ns, "a"); e.Revision != a {
			t.Errorf("got index %d, want the key's revision %d", a, e.Revision)
		}
		// Unrelated and no-op writes wake no query, and a timeout leaves the index unchanged.
		c.nodes[1].put(t, ns, "other", n.id)
		c.nodes[1].put(t, ns, "a", c.nodes[0].get(t, ns, "a").Value)
		for _, target := range []string{"/a?", "/p?recurse&", "/p?keys&"} {
			index := a
			if target != "/a?" {
				index = listIndex
			}
			if got := indexOf(fmt.Sprintf("%sindex=%d&wait=50ms", target, index)); got != index {
				t.Errorf("%s after a timeout: got index %d, want %d", target, got, index)
			}
		}
		c.nodes[1].put(t, ns, "a", "2 "+n.id)
		next := expectWoken("key updated", key, a)
		c.nodes[1].delete(t, ns, "p/x")
		expectWoken("key deleted under the prefix", prefix, listIndex)
		c.nodes[1].put(t, ns, "later", "1")
		expectWoken("key created", none, 0)
		// A query returns immediately if the change has already happened.
		expectWoken("earlier update", block("/a", a), a)
		c.nodes[1].delete(t, ns, "a")
		expectWoken("earlier delete", block("/a", next), next)
		c.nodes[1].delete(t, ns, "later")
		c.nodes[1].put(t, ns, "a", "1")
		c.nodes[1].put(t, ns, "p/x", "1")
	}
}

// TestConsulBlockingQueryOnEmptyStore checks that the very first write wakes a blocking query.
func TestConsulBlockingQueryOnEmptyStore(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	index := consulIndex(t, consulRequest(t, n, "GET", "kv/app/k", adminKey, ""))
	p := newRawConn(t, n)
	p.send("GET", fmt.Sprintf("/v1/kv/app/k?wait=2m&index=%d", index), "")
	target := fmt.Sprintf("kv/app/k?wait=50ms&index=%d", index)
	if got := consulIndex(t, consulRequest(t, n, "GET", target, adminKey, "")); got != index {
		t.Errorf("after a timeout: got index %d, want %d", got, index)
	}
	n.put(t, "app", "k", "v")
	a, err := p.response()
	if err != nil {
		t.Fatal(err)
	}
	if a.status != 200 || consulIndex(t, a) != 1 {
		t.Errorf("after the first write: got %v, want 200 with index 1", a)
	}
}

// TestConsulAccess tries every kind of request with every kind of caller and token location, on the
// leader and on a follower. Every denial must be a 403.
func TestConsulAccess(t *testing.T) {
	slowTest(t)
	t.Parallel()
	c := sharedCluster(t)
	in, out := "consul-in", "consul-out"
	for _, ns := range []string{in, out} {
		c.nodes[0].put(t, ns, "k", "v")
	}
	limited := `,"namespaces":["consul-in"]}`
	callers := []struct{ name, key string }{
		{"nobody", ""}, {"wrong", wrongKey}, {"reader", readerKey}, {"admin", adminKey},
		{"limited-reader", c.putAPIKey("consul-reader", `{"role":"reader"`+limited)},
		{"limited-admin", c.putAPIKey("consul-admin", `{"role":"admin"`+limited)},
	}
	// in and out have one character per caller: + for a 200, - for a 403.
	for _, tt := range []struct{ request, in, out string }{
		{"GET kv/NS/k", "--++++", "--++--"},
		{"GET kv/NS/k?raw", "--++++", "--++--"},
		{"HEAD kv/NS/k", "--++++", "--++--"},
		{"GET kv///NS//k", "--++++", "--++--"}, {"GET kv///NS//?recurse", "--++++", "--++--"},
		{"GET kv/NS/?recurse", "--++++", "--++--"}, {"GET kv/NS/?keys", "--++++", "--++--"},
		{"GET kv/NS/k?index=1&wait=1ms", "--++++", "--++--"},
		{"PUT kv/NS/WHO", "---+-+", "---+--"},
		{"PUT kv/NS/WHO2?cas=0", "---+-+", "---+--"},
		{"DELETE kv/NS/WHO", "---+-+", "---+--"},
		{"DELETE kv/NS/WHO?recurse", "---+-+", "---+--"},
		{"DELETE kv/NS/WHO2?cas=1", "---+-+", "---+--"},
	} {
		for ns, cells := range map[string]string{in: tt.in, out: tt.out} {
			for _, n := range []*node{c.leader(), c.followers()[0]} {
				for i, caller := range callers {
					method, target, _ := strings.Cut(strings.NewReplacer("NS", ns, "WHO", caller.name).Replace(tt.request), " ")
					for _, location := range []string{"X-Consul-Token", "Authorization", "token"} {
						var a *httpResponse
						switch {
						case location == "X-Consul-Token":
							a = consulRequest(t, n, method, target, caller.key, "")
						case location == "Authorization":
							a = consulRequest(t, n, method, target, "", "", location, "Bearer "+caller.key)
						case strings.Contains(target, "?"):
							a = consulRequest(t, n, method, target+"&token="+caller.key, "", "")
						default:
							a = consulRequest(t, n, method, target+"?token="+caller.key, "", "")
						}
						allowed := cells[i] == '+'
						denied := a.status == 403 && a.header.Get("WWW-Authenticate") == ""
						isExpected := denied
						if allowed {
							isExpected = a.status == 200
						}
						if !isExpected {
							t.Errorf("%s %s by %s with %s on %s: got %v, want allowed=%t",
								method, target, caller.name, location, n.id, a, allowed)
						}
					}
				}
			}
		}
	}
	// A list across namespaces includes only those that the API key can read.
	all := consulKeys(t, consulRequest(t, c.nodes[0], "GET", "kv/consul-?recurse", callers[4].key, ""))
	if strings.Contains(strings.Join(all, " "), out) || len(all) == 0 {
		t.Errorf("limited API key: got %q, want only keys in %s", all, in)
	}
	// Changes in other namespaces do not wake its blocking queries.
	index := consulIndex(t, consulRequest(t, c.nodes[0], "GET", "kv/consul-?keys", callers[4].key, ""))
	c.nodes[0].put(t, out, "k", "v2")
	c.nodes[0].put(t, "consul-out2", "k", "v")
	c.nodes[0].request(t, "DELETE", "/api/v1/namespaces/consul-out2", "")
	target := fmt.Sprintf("kv/consul-?keys&wait=50ms&index=%d", index)
	if got := consulIndex(t, consulRequest(t, c.nodes[0], "GET", target, callers[4].key, "")); got != index {
		t.Errorf("after changes in other namespaces: got index %d, want %d", got, index)
	}
	key := c.putAPIKey("consul-none", `{"role":"reader","namespaces":["consul-none"]}`)
	if a := consulRequest(t, c.nodes[0], "GET", "kv/?keys", key, ""); a.status != 200 || string(a.body) != "[]\n" {
		t.Errorf("listing all keys with none visible: got %v, want []", a)
	}
	for _, n := range c.nodes {
		for _, caller := range callers[4:] {
			if strings.Contains(n.logOutput(), caller.key) {
				t.Errorf("the log of %s contains an API key", n.id)
			}
		}
	}
	for _, name := range []string{"consul-reader", "consul-admin", "consul-none"} {
		c.deleteAPIKey(name)
	}
}

// TestConsulUnknownStaleness checks that a node that has not heard from a leader since it started
// rejects even ?stale reads, because clients would render a 404 as an empty file.
func TestConsulUnknownStaleness(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	n := c.followers()[0]
	n.put(t, "web", "k", "v")
	for _, other := range c.nodes {
		other.kill()
	}
	n.start()
	eventually(t, waitTimeout, func() error {
		_, _, err := n.status()
		return err
	})
	for range 20 {
		req, err := http.NewRequest("GET", n.url+"/v1/kv/web/k?stale", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("X-Consul-Token", adminKey)
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if resp.StatusCode < 500 {
			t.Fatalf("restarted node without a quorum: got %s, want 5xx", resp.Status)
		}
	}
	for _, other := range c.nodes {
		if other != n {
			other.start()
		}
	}
	c.waitReady()
	if a := consulRequest(t, n, "GET", "kv/web/k?raw&stale", adminKey, ""); string(a.body) != "v" {
		t.Errorf("with a quorum: got %v, want v", a)
	}
}

// TestConsulForward checks that followers and a stopping leader forward writes even without
// Cluster.Forward, because Consul clients do not follow redirects.
func TestConsulForward(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader, withConfig("Cluster", "Forward", false))
	if a := consulRequest(t, c.followers()[0], "PUT", "kv/app/k", adminKey, "first"); a.status != 200 {
		t.Errorf("write on a follower: got %v, want 200", a)
	}
	n := c.leader()
	client := newRawConn(t, n)
	n.signal(syscall.SIGTERM)
	eventually(t, waitTimeout, func() error {
		conn, err := net.DialTimeout("tcp", n.api, 50*time.Millisecond)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		}
		if err == nil {
			conn.Close()
		}
		return fmt.Errorf("the node is still listening: %v", err)
	})
	waitForLeader(t, slices.DeleteFunc(slices.Clone(c.nodes), func(other *node) bool { return other == n }))
	client.send("PUT", "/v1/kv/app/k", "last", "X-Consul-Token", adminKey)
	a, err := client.response()
	if err != nil || a.status != 200 || string(a.body) != "true\n" {
		t.Errorf("write on a stopping leader: got %v, %v, want 200", a, err)
	}
	n.waitForExit()
	if got := c.leader().get(t, "app", "k").Value; got != "last" {
		t.Errorf("new leader: got %q, want last", got)
	}
}

// TestConsulInvalidUTF8 checks that a write that cannot be encoded is a client error.
func TestConsulInvalidUTF8(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	for _, n := range []*node{c.leader(), c.followers()[0]} {
		a := consulRequest(t, n, "DELETE", "kv/caf%e9/?recurse", adminKey, "")
		if a.status != http.StatusBadRequest {
			t.Errorf("%s: got %v, want status 400", n.id, a)
		}
	}
}
