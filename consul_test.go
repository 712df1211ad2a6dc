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

// consulRequest asks a node as a client of Consul does, with the header of Consul's own.
func consulRequest(tb testing.TB, n *node, method, target, token, body string, headers ...string) *httpResponse {
	tb.Helper()
	if token != "" {
		headers = append(headers, "X-Consul-Token", token)
	}
	return mustDo(tb, method, n.url+"/v1/"+target, "", body, headers...)
}

// consulIndex is X-Consul-Index of an answer.
func consulIndex(tb testing.TB, a *httpResponse) uint64 {
	tb.Helper()
	n, err := strconv.ParseUint(a.header.Get("X-Consul-Index"), 10, 64)
	if err != nil || n == 0 {
		tb.Errorf("X-Consul-Index is %q in %v", a.header.Get("X-Consul-Index"), a)
	}
	return n
}

// consulKeys are the keys and values of an answer, as key=value.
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
				tb.Errorf("%s has the value %q (%v)", it.Key, *it.Value, err)
			}
			value = string(b)
		}
		if it.LockIndex == nil || it.Flags == nil || it.CreateIndex == 0 || it.CreateIndex > it.ModifyIndex {
			tb.Errorf("not as Consul shows it: %s", a.body)
		}
		all = append(all, it.Key+"="+value)
	}
	return all
}

// TestConsul goes through consul's requests one by one, on the leader and through a follower. A row is a request, and the status and what is
// answered: text as it stands, or for lists the keys and values.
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
			// Nothing there: 404 without a body, for whatever name.
			{"GET kv/NS/a", "", 404, ""}, {"GET kv/NS", "", 404, ""}, {"GET kv/NS/", "", 404, ""}, {"GET kv/NS/a/", "", 404, ""}, {"GET kv/-/x", "", 404, ""},
			{"GET kv/NS/?recurse", "", 404, ""}, {"GET kv/NS/?keys", "", 404, ""}, {"GET kv/NS?recurse", "", 404, ""},
			// Writing.
			{"PUT kv/NS/a", "1", 200, "true\n"}, {"PUT kv/NS/ab", `{"x":1}`, 200, "true\n"}, {"PUT kv/NS/a/b", "", 200, "true\n"},
			{"PUT kv/NS/a/c/d?flags=42", "4", 200, "true\n"}, {"PUT kv/NS/folder/", "", 200, "true\n"}, {"PUT kv/NS%2Fz%2Fy", "5", 200, "true\n"},
			{"PUT kv/%2FNS/z/x", "6", 200, "true\n"}, {"PUT kv/NS", "", 200, "true\n"}, {"DELETE kv/NS", "", 200, "true\n"}, {"DELETE kv/NS/folder/", "", 200, "true\n"},
			{"PUT kv/NS/a?cas=0", "9", 200, "false\n"}, {"PUT kv/NS/new?cas=0", "7", 200, "true\n"}, {"PUT kv/NS/a?cas=99999999", "9", 200, "false\n"},
			{"DELETE kv/NS/new?cas=1", "", 200, "false\n"}, {"DELETE kv/NS/none", "", 200, "true\n"}, {"DELETE kv/NS/none?cas=1", "", 200, "true\n"},
			{"DELETE kv/NS/new", "", 200, "true\n"},
			{"PUT kv/NS/a?dc=dc1&ns=default&partition=default", "1", 200, "true\n"}, {"GET kv/NS/a?dc=dc1&ns=default&partition=default", "", 200, "NS/a=1"},
			// Reading.
			{"GET kv/NS/a", "", 200, "NS/a=1"}, {"GET kv/NS/a?raw", "", 200, "1"}, {"GET kv/NS/a/b", "", 200, "NS/a/b="}, {"GET kv/NS/a/b?raw", "", 200, ""},
			{"GET kv/NS%2Fa", "", 200, "NS/a=1"}, {"GET kv/NS/a?consistent", "", 200, "NS/a=1"}, {"GET kv/NS/a?stale&bogus=1", "", 200, "NS/a=1"},
			{"GET kv/NS/a?recurse", "", 200, `NS/a=1 NS/a/b= NS/a/c/d=4 NS/ab={"x":1}`},
			{"GET kv/NS/a?recurse=true", "", 200, `NS/a=1 NS/a/b= NS/a/c/d=4 NS/ab={"x":1}`},
			{"GET kv/NS/a/?recurse=", "", 200, "NS/a/b= NS/a/c/d=4"}, {"GET kv/NS?recurse", "", 200, `NS/a=1 NS/a/b= NS/a/c/d=4 NS/ab={"x":1} NS/z/x=6 NS/z/y=5`},
			{"GET kv/NS/?keys", "", 200, `["NS/a","NS/a/b","NS/a/c/d","NS/ab","NS/z/x","NS/z/y"]`},
			{"GET kv/NS/?keys&separator=/", "", 200, `["NS/a","NS/a/","NS/ab","NS/z/"]`}, {"GET kv/NS/a/?keys&separator=/", "", 200, `["NS/a/b","NS/a/c/"]`},
			{"GET kv/NS?keys&separator=/", "", 200, `["NS/"]`}, {"GET kv/NS?keys&seperator=/", "", 200, `["NS/"]`},
			// What is refused.
			{"GET kv/NS/a?stale&consistent", "", 400, "exclusive"}, {"GET kv/NS/a?dc=east", "", 400, "dc"}, {"GET kv/NS/a?ns=x", "", 400, "ns"},
			{"PUT kv/NS/a?partition=x", "2", 400, "partition"}, {"PUT kv/NS/a?datacenter=east", "2", 400, "datacenter"},
			{"PUT kv/NS/a?cas=", "2", 400, "cas"}, {"PUT kv/NS/a?cas", "2", 400, "cas"}, {"DELETE kv/NS/a?cas=", "", 400, "cas"},
			{"DELETE kv/NS/a?recurse&cas=1", "", 400, "cas"}, {"DELETE kv/NS/a?recurse&cas=", "", 400, "cas"}, {"GET kv/NS/a", "", 200, "NS/a=1"},
			{"GET kv/NS/a?dc=", "", 200, "NS/a=1"}, {"GET kv/NS/a?index=x", "", 400, "index"}, {"GET kv/NS/a?index=1&wait=x", "", 400, "wait"},
			{"GET kv/NS/a?index=&wait=1s", "", 200, "NS/a=1"},
			{"GET kv/NS/a?index=0&wait=5m", "", 200, "NS/a=1"}, {"GET kv/NS/a?index=-1&wait=5m", "", 200, "NS/a=1"}, {"GET kv/NS/a?wait=5m", "", 200, "NS/a=1"},
			{"GET kv/NS/a?index=99999999&wait=5m", "", 200, "NS/a=1"},
			{"PUT kv/NS/a?acquire=x", "2", 400, "cas"}, {"PUT kv/NS/a?release=x", "2", 400, "cas"}, {"PUT kv/NS/a?cas=x", "2", 400, "cas"},
			{"PUT kv/NS", "2", 400, "key"}, {"PUT kv/NS/a//b", "2", 400, "."}, {"PUT kv/-/b", "2", 400, "namespace"}, {"PUT kv/NS/a", "\xff", 400, "UTF-8"},
			{"PUT kv/NS/a", strings.Repeat("x", 1<<20+1), 413, "bytes"}, {"PUT kv/", "", 400, "namespace"}, {"DELETE kv/", "", 400, "namespace"}, {"POST kv/NS/a", "", 405, "POST"},
			{"GET kv/NS/a//b", "", 404, ""}, {"GET kv/NS/../a", "", 404, ""}, {"GET kv/..", "", 404, ""}, {"GET kv//NS/a", "", 200, "NS/a=1"},
			{"GET kv", "", 404, ""}, {"GET status//leader", "", 404, "KV"}, {"PUT status/leader", "", 404, "KV"},
			{"PUT kv/NS/a?dry-run&seal&revert=x", "1", 200, "true\n"}, // native parameters have no effect
			{"GET kvx/a", "", 404, "KV"}, {"PUT session/create", "", 404, "session"}, {"PUT txn", "[]", 404, "txn"},
			{"GET catalog/services", "", 404, "catalog"}, {"GET agent/members", "", 404, "agent"},
			// Deleting many.
			{"DELETE kv/NS?recurse", "", 400, "/"}, {"DELETE kv/NS/a?recurse", "", 200, "true\n"}, {"GET kv/NS/?keys", "", 200, `["NS/z/x","NS/z/y"]`},
			{"DELETE kv/NS/none?recurse", "", 200, "true\n"}, {"DELETE kv/NS/?recurse", "", 200, "true\n"}, {"GET kv/NS/?recurse", "", 404, ""},
		} {
			method, target, _ := strings.Cut(strings.ReplaceAll(row.request, "NS", ns), " ")
			a := consulRequest(t, n, method, target, adminKey, row.body, "Content-Type", "application/x-www-form-urlencoded")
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
					t.Errorf("%s %s may be taken for a page", method, target)
				}
			case method == "GET" && want[0] != '[':
				got, media = strings.Join(consulKeys(t, a), " "), "application/json"
			default:
				got, media = strings.TrimSuffix(got, strings.Repeat("\n", strings.Count(want[:1], "["))), "application/json"
			}
			if a.status != row.status || got != want || a.header.Get("Content-Type") != media {
				t.Errorf("%s %s on %s: %d %q of type %q, want %d %q", method, target, n.id, a.status, got, a.header.Get("Content-Type"), row.status, want)
			}
			if method == "GET" && (a.status == 200 || want == "") {
				consulIndex(t, a)
				if age, err := strconv.Atoi(a.header.Get("X-Consul-LastContact")); err != nil || age < 0 || age > 0 && !strings.Contains(target, "stale") {
					t.Errorf("%s: X-Consul-LastContact is %q", target, a.header.Get("X-Consul-LastContact"))
				}
				if a.header.Get("X-Consul-KnownLeader") != "true" {
					t.Errorf("%s: X-Consul-KnownLeader is %q", target, a.header.Get("X-Consul-KnownLeader"))
				}
			}
		}
		// All of it is in the trail, by whose key it was, and the type is string.
		if e := n.auditLog(t, ns); len(e) < 8 || e[0].Actor != "ops@test" || e[len(e)-1].Type != "string" {
			t.Errorf("the trail has %+v", e)
		}
		if a := consulRequest(t, n, "GET", "status/leader", "", ""); string(a.body) != fmt.Sprintf("%q\n", c.leader().api) {
			t.Errorf("status/leader: %v", a)
		}
		// Terraform's provider sends this datacenter back, and Java's client asks before it does anything else.
		want := fmt.Sprintf(`{"Config":{"Datacenter":"dc1","NodeName":%q,"Server":true}}`+"\n", n.id)
		if a := consulRequest(t, n, "GET", "agent/self", readerKey, ""); a.status != 200 || string(a.body) != want {
			t.Errorf("agent/self: %v, want %s", a, want)
		}
		if a := consulRequest(t, n, "GET", "agent/self", "", ""); a.status != 403 {
			t.Errorf("agent/self without a key: %v", a)
		}
		for _, header := range []string{"X-Consul-Namespace", "X-Consul-Partition"} {
			if a := consulRequest(t, n, "PUT", "kv/"+ns+"/a", adminKey, "2", header, "team"); a.status != 400 {
				t.Errorf("%s of another place: %v", header, a)
			}
			if a := consulRequest(t, n, "PUT", "kv/"+ns+"/a", adminKey, "2", header, "default"); a.status != 200 {
				t.Errorf("%s of the usual place: %v", header, a)
			}
		}
	}
}

// TestConsulLargeList: a long list is whole and of one revision, and more than 10,000 keys are not deleted at once.
func TestConsulLargeList(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n, ns := c.followers()[0], "consul-many"
	for i := range 3 {
		var b strings.Builder
		for j := range 4000 {
			fmt.Fprintf(&b, `,"k/%05d":"%d"`, i*4000+j, i)
		}
		if a := n.request(t, "PATCH", "/api/v1/config/"+ns, "{"+b.String()[1:]+"}"); a.status != 200 {
			t.Fatal(a)
		}
	}
	all := consulKeys(t, consulRequest(t, n, "GET", "kv/"+ns+"/?recurse", adminKey, ""))
	if len(all) != 12000 || all[0] != ns+"/k/00000=0" || all[11999] != ns+"/k/11999=2" {
		t.Errorf("the list has %d entries, from %s", len(all), all[0])
	}
	if a := consulRequest(t, n, "DELETE", "kv/"+ns+"/k?recurse", adminKey, ""); a.status != http.StatusRequestEntityTooLarge {
		t.Errorf("12,000 keys are deleted at once: %v", a)
	}
	if a := consulRequest(t, n, "DELETE", "kv/"+ns+"/k/0?recurse", adminKey, ""); a.status != 200 {
		t.Errorf("10,000 keys: %v", a)
	}
	if all := consulKeys(t, consulRequest(t, n, "GET", "kv/"+ns+"?recurse", adminKey, "")); len(all) != 2000 {
		t.Errorf("%d entries are left", len(all))
	}
}

// TestConsulBlockingQuery: an answer is held until the thing that was asked for is another one, and says so by its index.
func TestConsulBlockingQuery(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	ns := "consul-wait"
	c.nodes[0].put(t, ns, "a", "1")
	c.nodes[0].put(t, ns, "p/x", "1")
	for _, n := range []*node{c.leader(), c.followers()[0]} {
		now := func(target string) uint64 {
			t.Helper()
			return consulIndex(t, consulRequest(t, n, "GET", "kv/"+ns+target, adminKey, ""))
		}
		held := func(target string, index uint64) *rawConn {
			t.Helper()
			p := newRawConn(t, n)
			sep := "?"
			if strings.Contains(target, "?") {
				sep = "&"
			}
			p.send("GET", fmt.Sprintf("/v1/kv/%s%s%swait=2m&index=%d", ns, target, sep, index), "")
			return p
		}
		answered := func(what string, p *rawConn, after uint64) uint64 {
			t.Helper()
			a, err := p.response()
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			index := consulIndex(t, a)
			if index <= after {
				t.Errorf("%s: index %d after %d", what, index, after)
			}
			return index
		}
		a, list := now("/a"), now("/p?recurse")
		key, prefix, none := held("/a", a), held("/p?recurse", list), held("/later", now("/later"))
		if e := c.nodes[0].get(t, ns, "a"); e.Revision != a {
			t.Errorf("the index of a key is %d, and its revision %d", a, e.Revision)
		}
		// Other keys end no wait, and a time that is over does not change the index.
		c.nodes[1].put(t, ns, "other", n.id)
		c.nodes[1].put(t, ns, "a", c.nodes[0].get(t, ns, "a").Value)
		for _, target := range []string{"/a?", "/p?recurse&", "/p?keys&"} {
			index := a
			if target != "/a?" {
				index = list
			}
			if got := now(fmt.Sprintf("%sindex=%d&wait=50ms", target, index)); got != index {
				t.Errorf("after the time of %s the index is %d, not %d", target, got, index)
			}
		}
		c.nodes[1].put(t, ns, "a", "2 "+n.id)
		next := answered("a key that changed", key, a)
		c.nodes[1].delete(t, ns, "p/x")
		answered("a prefix under which a key is gone", prefix, list)
		c.nodes[1].put(t, ns, "later", "1")
		answered("a key that came", none, 0)
		// A change that came before the question counts.
		answered("a change that was before the question", held("/a", a), a)
		c.nodes[1].delete(t, ns, "a")
		answered("a deletion that was before the question", held("/a", next), next)
		c.nodes[1].delete(t, ns, "later")
		c.nodes[1].put(t, ns, "a", "1")
		c.nodes[1].put(t, ns, "p/x", "1")
	}
}

// TestConsulBlockingQueryOnEmptyStore: who waits at a store without any change hears of the first one.
func TestConsulBlockingQueryOnEmptyStore(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	index := consulIndex(t, consulRequest(t, n, "GET", "kv/app/k", adminKey, ""))
	p := newRawConn(t, n)
	p.send("GET", fmt.Sprintf("/v1/kv/app/k?wait=2m&index=%d", index), "")
	if now := consulIndex(t, consulRequest(t, n, "GET", fmt.Sprintf("kv/app/k?wait=50ms&index=%d", index), adminKey, "")); now != index {
		t.Errorf("while nothing changes the index goes from %d to %d", index, now)
	}
	n.put(t, "app", "k", "v")
	a, err := p.response()
	if err != nil {
		t.Fatal(err)
	}
	if a.status != 200 || consulIndex(t, a) != 1 {
		t.Errorf("after the first change: %v", a)
	}
}

// TestConsulAccess: every form of a request, by every kind of caller, on the leader and on a follower. Whoever may not is answered 403.
func TestConsulAccess(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	in, out := "consul-in", "consul-out"
	for _, ns := range []string{in, out} {
		c.nodes[0].put(t, ns, "k", "v")
	}
	limited := `,"namespaces":["consul-in"]}`
	callers := []struct{ name, key string }{
		{"nobody", ""}, {"wrong", wrongKey}, {"reader", readerKey}, {"admin", adminKey},
		{"limited-reader", c.putAPIKey("consul-reader", `{"role":"reader"`+limited)}, {"limited-admin", c.putAPIKey("consul-admin", `{"role":"admin"`+limited)},
	}
	for _, m := range []struct{ request, in, out string }{ // + is done, - is 403; by the callers in their order
		{"GET kv/NS/k", "--++++", "--++--"}, {"GET kv/NS/k?raw", "--++++", "--++--"}, {"HEAD kv/NS/k", "--++++", "--++--"},
		{"GET kv/NS/?recurse", "--++++", "--++--"}, {"GET kv/NS/?keys", "--++++", "--++--"},
		{"GET kv/NS/k?index=1&wait=1ms", "--++++", "--++--"}, {"PUT kv/NS/WHO", "---+-+", "---+--"}, {"PUT kv/NS/WHO2?cas=0", "---+-+", "---+--"},
		{"DELETE kv/NS/WHO", "---+-+", "---+--"}, {"DELETE kv/NS/WHO?recurse", "---+-+", "---+--"}, {"DELETE kv/NS/WHO2?cas=1", "---+-+", "---+--"},
	} {
		for ns, cells := range map[string]string{in: m.in, out: m.out} {
			for _, n := range []*node{c.leader(), c.followers()[0]} {
				for i, who := range callers {
					method, target, _ := strings.Cut(strings.NewReplacer("NS", ns, "WHO", who.name).Replace(m.request), " ")
					for _, how := range []string{"X-Consul-Token", "Authorization", "token"} {
						var a *httpResponse
						switch {
						case how == "X-Consul-Token":
							a = consulRequest(t, n, method, target, who.key, "")
						case how == "Authorization":
							a = consulRequest(t, n, method, target, "", "", how, "Bearer "+who.key)
						case strings.Contains(target, "?"):
							a = consulRequest(t, n, method, target+"&token="+who.key, "", "")
						default:
							a = consulRequest(t, n, method, target+"?token="+who.key, "", "")
						}
						if may := cells[i] == '+'; may != (a.status == 200) || !may && (a.status != 403 || a.header.Get("WWW-Authenticate") != "") {
							t.Errorf("%s %s by %s with %s on %s: %v", method, target, who.name, how, n.id, a)
						}
					}
				}
			}
		}
	}
	// A list over several namespaces shows a limited key its own.
	if all := consulKeys(t, consulRequest(t, c.nodes[0], "GET", "kv/consul-?recurse", callers[4].key, "")); strings.Contains(strings.Join(all, " "), out) || len(all) == 0 {
		t.Errorf("a limited key is shown %q", all)
	}
	// What happens in other namespaces ends none of its waits.
	index := consulIndex(t, consulRequest(t, c.nodes[0], "GET", "kv/consul-?keys", callers[4].key, ""))
	c.nodes[0].put(t, out, "k", "v2")
	c.nodes[0].put(t, "consul-out2", "k", "v")
	c.nodes[0].request(t, "DELETE", "/api/v1/namespaces/consul-out2", "")
	if now := consulIndex(t, consulRequest(t, c.nodes[0], "GET", fmt.Sprintf("kv/consul-?keys&wait=50ms&index=%d", index), callers[4].key, "")); now != index {
		t.Errorf("a change that a limited key may not see ends its wait: index %d after %d", now, index)
	}
	if a := consulRequest(t, c.nodes[0], "GET", "kv/?keys", c.putAPIKey("consul-none", `{"role":"reader","namespaces":["consul-none"]}`), ""); a.status != 200 || string(a.body) != "[]\n" {
		t.Errorf("the names of everything where nothing is: %v", a)
	}
	for _, n := range c.nodes {
		for _, who := range callers[4:] {
			if strings.Contains(n.logOutput(), who.key) {
				t.Errorf("the log of %s holds a token", n.id)
			}
		}
	}
	for _, name := range []string{"consul-reader", "consul-admin", "consul-none"} {
		c.deleteAPIKey(name)
	}
}

// TestConsulUnknownStaleness: a node that does not know how old its state is answers nothing, ?stale included: from a 404 clients would write empty files.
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
			t.Fatalf("a node alone, after its start, answers %s", resp.Status)
		}
	}
	for _, other := range c.nodes {
		if other != n {
			other.start()
		}
	}
	c.waitReady()
	if a := consulRequest(t, n, "GET", "kv/web/k?raw&stale", adminKey, ""); string(a.body) != "v" {
		t.Errorf("once it knows: %v", a)
	}
}

// TestConsulForward: a node that does not lead passes writes on, also without Cluster.Forward, for clients of Consul follow no redirect. So does a leader
// that is stopped.
func TestConsulForward(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader, withConfig("Cluster", "Forward", false))
	if a := consulRequest(t, c.followers()[0], "PUT", "kv/app/k", adminKey, "first"); a.status != 200 {
		t.Errorf("a write at a follower: %v", a)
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
		return fmt.Errorf("it still listens: %v", err)
	})
	waitForLeader(t, slices.DeleteFunc(slices.Clone(c.nodes), func(other *node) bool { return other == n }))
	client.send("PUT", "/v1/kv/app/k", "last", "X-Consul-Token", adminKey)
	a, err := client.response()
	if err != nil || a.status != 200 || string(a.body) != "true\n" {
		t.Errorf("a write at a leader that stops: %v, %v", a, err)
	}
	n.waitForExit()
	if got := c.leader().get(t, "app", "k").Value; got != "last" {
		t.Errorf("the next leader has %q", got)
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
