// Tests of long polls and event streams: no change is missed or delivered twice, and slow,
// disconnected or excess clients do not affect the others.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// TestLongPollMaxWait checks that Limits.MaxWait caps every long poll, including Consul's blocking
// queries.
func TestLongPollMaxWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ts := newTestStore(t, t.TempDir())
		ts.apply(setCommand("app", "k", "v"))
		s := newReadOnlyServer(ts)
		s.cfg.Limits.MaxWait = "55s"
		now := time.Now()
		s.node.readIndex.freshAsOf.Store(&now)
		clients := map[*fakeClient]int{
			startRequest(s, keyPath("app", "k")+"?stale&wait=5m", "If-None-Match", `"1"`): http.StatusNotModified,
			startRequest(s, "/v1/kv/app/k?stale&index=1"):                                 http.StatusOK,
		}
		time.Sleep(54 * time.Second)
		synctest.Wait()
		for client := range clients {
			if client.isDone() {
				t.Errorf("before MaxWait: got %v, want no response yet", client.response())
			}
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		for client, want := range clients {
			if resp := client.response(); resp.status != want {
				t.Errorf("after MaxWait: got %v, want %d", resp, want)
			}
		}
	})
}

// TestLongPollClientDisconnect checks that a client that disconnects while waiting is recorded as a
// 499, not as a server error, regardless of what it waited for and how long.
func TestLongPollClientDisconnect(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ts := newTestStore(t, t.TempDir())
		ts.apply(setCommand("app", "k", "v"))
		s := newReadOnlyServer(ts)
		now := time.Now()
		s.node.readIndex.freshAsOf.Store(&now)
		clients := map[string]*fakeClient{
			"a change":        startRequest(s, keyPath("app", "k")+"?wait=5m", "If-None-Match", `"1"`),
			"a Consul change": startRequest(s, "/v1/kv/app/k?stale&index=1&wait=5m"),
			"a revision":      startRequest(s, keyPath("app", "k"), "Confman-Min-Revision", "2"),
		}
		for _, delay := range []time.Duration{4 * time.Second, time.Minute} { // waiting for a revision times out after 5s
			time.Sleep(delay)
			for name, client := range clients {
				if delay < 5*time.Second && name != "a revision" {
					continue
				}
				client.stop()
				<-client.done
				if resp := client.response(); resp.status != 499 {
					t.Errorf("disconnect while waiting for %s: got %v, want 499", name, resp)
				}
			}
			delete(clients, "a revision")
		}
	})
}

// TestLongPoll checks that a long poll returns when its resource changes, and on no other change.
func TestLongPoll(t *testing.T) {
	t.Parallel()
	describe := func(ns, text string) *command {
		return &command{Op: "describe", NS: ns, Meta: nsMeta{text, "team"}, Actor: "ops@test", CorrelationID: "describe"}
	}
	const all, db = "/api/v1/config/app", "/api/v1/config/app?prefix=db/"
	k := keyPath("app", "k")
	synctest.Test(t, func(t *testing.T) {
		var ts *testStore
		var s *server
		for _, tc := range []struct {
			name, path string
			sendETag   bool       // send the current ETag in If-None-Match
			unrelated  []*command // must not end the long poll
			change     []*command // must end it
			status     int
			wantBody   string // substring of the response body
		}{
			{"a key", k, true,
				[]*command{setCommand("app", "k2", "v"), setCommand("app2", "k", "v"), setCommand("app", "a", "v"),
					deleteCommand("app", "a"), describe("app", "text"), setCommand("app", "k", "old")},
				[]*command{setCommand("app", "k", "new")}, 200, `"value":"new"`},
			{"a key, in a patch", k, true, []*command{patchRange("app", 0, 3, "v")},
				[]*command{{Op: "patch", NS: "app", Changes: []change{{Key: "a"}, setCommand("app", "k", "new").Changes[0]},
					CorrelationID: "p"}},
				200, `"value":"new"`},
			{"a key, deleted", k, true, nil, []*command{deleteCommand("app", "k")}, 404, "not-found"},
			{"a key, deleted and recreated", k, true, nil,
				[]*command{deleteCommand("app", "k"), setCommand("app", "k", "recreated")}, 200, `"version":1,`},
			{"a missing key", keyPath("app", "missing"), false,
				[]*command{setCommand("app", "missing2", "v"), setCommand("app2", "missing", "v"),
					deleteCommand("app2", "missing")},
				[]*command{setCommand("app", "missing", "new")}, 200, `"value":"new"`},
			{"a namespace", all, true, []*command{setCommand("app2", "k", "v"), setCommand("app", "k", "old")},
				[]*command{setCommand("app", "new", "v")}, 200, `"key":"new"`},
			{"a namespace, a key deleted", all, true, []*command{deleteCommand("app2", "k")},
				[]*command{deleteCommand("app", "db/a")}, 200, `"key":"k"`},
			{"a namespace, emptied", all, true, nil, []*command{deleteKeys("app", "db/a", "db/b", "k")}, 200, `"items":[]`},
			{"a missing namespace", "/api/v1/config/none", false,
				[]*command{setCommand("non", "k", "v"), setCommand("nones", "k", "v")},
				[]*command{setCommand("none", "k", "v")}, 200, `"key":"k"`},
			{"a description", "/api/v1/namespaces/app", true, []*command{describe("app2", "text")},
				[]*command{describe("app", "new text")}, 200, "new text"},
			{"key names", "/api/v1/namespaces/app/keys", true, []*command{setCommand("app2", "new", "v")},
				[]*command{setCommand("app", "new", "v")}, 200, `"new"`},
			// Keys outside the prefix are unrelated, even in the same namespace.
			{"a prefix", db, true,
				[]*command{setCommand("app", "db", "v"), setCommand("app", "db.x", "v"), setCommand("app", "dba", "v"),
					setCommand("app", "d", "v"), deleteCommand("app", "d"),
					describe("app", "text"), deleteKeys("app", "k", "db", "dba")},
				[]*command{setCommand("app", "db/new", "v")}, 200, `"key":"db/new"`},
			{"a prefix, a key deleted", db, true, []*command{deleteCommand("app", "k")},
				[]*command{deleteCommand("app", "db/a")}, 200, `"items":[{"namespace":"app","key":"db/b"`},
			{"a prefix, emptied", db, true, nil, []*command{deleteKeys("app", "db/a", "db/b")}, 200, `"items":[]`},
			{"a prefix without keys", "/api/v1/config/app?prefix=none/", true, []*command{setCommand("app", "none", "v")},
				[]*command{setCommand("app", "none/k", "v")}, 200, `"key":"none/k"`},
			{"names under a prefix", "/api/v1/namespaces/app/keys?prefix=db/", true, []*command{setCommand("app", "k", "v")},
				[]*command{deleteCommand("app", "db/b")}, 200, `"items":["db/a"]`},
		} {
			ts = newTestStore(t, t.TempDir())
			s = newReadOnlyServer(ts)
			ts.apply(setCommand("app", "db/a", "old"), setCommand("app", "db/b", "old"),
				setCommand("app", "k", "old"), setCommand("app2", "k", "old"))
			path := tc.path + "?stale"
			if strings.Contains(tc.path, "?") {
				path = tc.path + "&stale"
			}
			var headers []string
			if tc.sendETag {
				headers = []string{"If-None-Match", serveGet(t, s, path).header.Get("ETag")}
			}
			client := startRequest(s, path+"&wait=1m", headers...)
			for i, c := range append([]*command{nil}, tc.unrelated...) {
				if c != nil {
					ts.apply(c)
				}
				synctest.Wait()
				if client.isDone() {
					t.Errorf("%s: after %d unrelated changes: got %v, want no response yet", tc.name, i, client.response())
				}
			}
			ts.apply(tc.change...)
			synctest.Wait()
			resp := client.response()
			if !client.isDone() || resp.status != tc.status || !strings.Contains(string(resp.body), tc.wantBody) {
				t.Errorf("%s: after the change: got %v, want %d with %s", tc.name, resp, tc.status, tc.wantBody)
			}
			if want := fmt.Sprintf(`"%d"`, ts.st.applied().Revision); resp.status == 200 && resp.header.Get("ETag") != want {
				t.Errorf("%s: got ETag %s, want %s", tc.name, resp.header.Get("ETag"), want)
			}
			client.stop()
			<-client.done
		}

		// Long polls that return immediately, and those that time out.
		ts.apply(setCommand("app", "k", "v"), setCommand("app", "other", "v"))
		etag := func(path string) string { return serveGet(t, s, path+"?stale").header.Get("ETag") }
		for _, tc := range []struct {
			path    string
			headers []string
			status  int
			blocks  bool
		}{
			{k + "?wait=1m", []string{"If-None-Match", `"1"`}, 200, false}, // the client is behind
			{k + "?wait=1m", nil, 200, false},
			{k + "2?wait=1m", []string{"If-None-Match", etag(k)}, 404, false}, // the client saw a key that is gone
			{k + "?wait=1m", []string{"If-Match", `"1"`}, 412, false},
			{all + "?wait=1m", []string{"If-None-Match", `"1"`}, 200, false},
			{db + "&wait=1m", []string{"If-None-Match", etag(all)}, 200, false},
			{k + "?wait=1m", []string{"If-None-Match", etag(k)}, 304, true},
			{k + "?wait=1m", []string{"If-None-Match", "*"}, 304, true},
			{all + "?wait=1m", []string{"If-None-Match", etag(all)}, 304, true},
			{k + "2?wait=1m", nil, 404, true},
			{"/api/v1/config/never?wait=1m", nil, 404, true},
		} {
			start := time.Now()
			resp := serveGet(t, s, tc.path+"&stale", tc.headers...)
			took := time.Since(start)
			if want := map[bool]time.Duration{true: time.Minute}[tc.blocks]; resp.status != tc.status || took != want {
				t.Errorf("%s %q: got %v after %v, want %d after %v", tc.path, tc.headers, resp, took, tc.status, want)
			}
			if resp.status == 304 && (resp.header.Get("ETag") == "" || len(resp.body) > 0) {
				t.Errorf("%s %q: got %v, %v, want an ETag and no body", tc.path, tc.headers, resp, resp.header)
			}
		}
		for _, path := range []string{
			k + "?wait=", k + "?wait=x", k + "?wait=5", k + "?wait=-1s", k + "?wait=0s", k + "?wait=5m1s",
			k + "?wait=1s&version=1", k + "?wait=1s&wait=2s", "/api/v1/namespaces?wait=1s", "/api/v1/audit/app?wait=1s",
		} {
			if resp := serveGet(t, s, path+"&stale"); resp.status != http.StatusBadRequest {
				t.Errorf("%s: got %v, want 400", path, resp)
			}
		}

		// On shutdown, a node responds as if the long poll had timed out, and closes the connection.
		clients := map[*fakeClient]int{
			startRequest(s, k+"?stale&wait=1m", "If-None-Match", etag(k)):                                    304,
			startRequest(s, k+"2?stale&wait=1m"):                                                             404,
			startRequest(s, all+"?stale&wait=1m", "If-None-Match", etag(all)):                                304,
			startRequest(s, "/api/v1/audit/app?stale", "Accept", "text/event-stream", "Connection", "close"): 200,
		}
		synctest.Wait()
		close(s.closing)
		synctest.Wait()
		for client, want := range clients {
			resp := client.response()
			if !client.isDone() || client.aborted || resp.status != want || resp.header.Get("Connection") != "close" {
				t.Errorf("on shutdown: got %v, %v, want %d and Connection: close", resp, resp.header, want)
			}
		}
		if len(s.store.notifier.topics) > 0 || s.streams.streams+s.streams.polls+len(s.streams.byKey) > 0 {
			t.Errorf("got subscriptions %v and watch slots %+v, want none", s.store.notifier.topics, &s.streams)
		}
	})
}

// deleteKeys returns a patch that deletes the given keys.
func deleteKeys(ns string, keys ...string) *command {
	c := &command{Op: "patch", NS: ns, Actor: "ops@test", CorrelationID: "unset"}
	for _, k := range keys {
		c.Changes = append(c.Changes, change{Key: k})
	}
	return c
}

// TestWatchOnPartitionedNode checks that a partitioned node ends its long polls and streams, so
// that clients can fail over.
func TestWatchOnPartitionedNode(t *testing.T) {
	t.Parallel()
	c, links := newLinkedCluster(t, nil, withConfig("Cluster", "MaxStaleness", shortWait.Milliseconds()))
	c.start()
	n := c.followers()[0]
	n.put(t, "app", "k", "v")
	stream, resp, err := openStream(n, "app", "")
	if resp != nil && resp.status == http.StatusServiceUnavailable { // stale on a busy machine
		eventually(t, waitTimeout, n.checkReady)
		stream, resp, err = openStream(n, "app", "")
	}
	if err != nil || resp != nil {
		t.Fatalf("got %v, %v, want an open stream", resp, err)
	}
	polled := make(chan *httpResponse, 1)
	go func() {
		resp, _ := do("GET", n.url+keyPath("app", "none")+"?wait=5m", readerKey, "")
		polled <- resp
	}()
	eventually(t, waitTimeout, func() error {
		if v, _ := metricsOf(t, n); v["confman_waits"] != "1" || v["confman_streams"] != "1" {
			return errors.New("the long poll and the stream are not open yet")
		}
		return nil
	})
	links.partition(n, true)
	for err == nil {
		_, err = stream.next()
	}
	if resp := <-polled; resp == nil || resp.slug() != "stale-read" {
		t.Errorf("long poll on a partitioned node: got %v, want stale-read", resp)
	}
	links.partition(n, false)
	c.waitReady()
}

// TestLongPollSeesTrimmedDelete checks that a delete changes the ETag of a prefix, even after the
// delete has been trimmed from the audit log.
func TestLongPollSeesTrimmedDelete(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("app", "db/old", "v"), setCommand("app", "db/new", "v"))
	s := newReadOnlyServer(ts)
	const path = "/api/v1/config/app?stale&prefix=db/"
	etag := serveGet(t, s, path).header.Get("ETag")
	ts.apply(deleteCommand("app", "db/old"))
	ts.apply(ts.trimCommand(ts.st.applied().Revision))
	if resp := serveGet(t, s, path, "If-None-Match", etag); resp.status != http.StatusOK || resp.header.Get("ETag") == etag {
		t.Errorf("got %v, %v, want 200 with a new ETag", resp, resp.header)
	}
}

// TestAbandonedWatchesAreReleased checks that disconnected clients leak no watch slots or
// subscriptions.
func TestAbandonedWatchesAreReleased(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("app", "k", "v"))
	s := newReadOnlyServer(ts)
	srv := httptest.NewServer(s)
	defer srv.Close()
	waitForWatches := func(want int) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			s.streams.mu.Lock()
			defer s.streams.mu.Unlock()
			s.store.notifier.mu.Lock()
			defer s.store.notifier.mu.Unlock()
			subscriptions := 0
			for _, subs := range s.store.notifier.topics {
				subscriptions += len(subs)
			}
			if open := s.streams.streams + s.streams.polls; open != want || subscriptions != want {
				return fmt.Errorf("got %d watch slots and %d subscriptions, want %d of each", open, subscriptions, want)
			}
			return nil
		})
	}
	var conns []net.Conn
	for i := range 200 {
		conn, err := net.Dial("tcp", srv.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conns = append(conns, conn)
		path := []string{
			keyPath("app", "k") + "?wait=5m", "/api/v1/config/app?wait=5m",
			"/api/v1/config/app?prefix=k&wait=5m", "/api/v1/audit/app?since=1",
		}[i%4]
		fmt.Fprintf(conn, "GET %s&stale HTTP/1.1\r\nHost: test\r\nX-API-Key: %s\r\n"+
			"Accept: text/event-stream\r\nIf-None-Match: \"1\"\r\n\r\n", path, adminKey)
	}
	waitForWatches(len(conns))
	for _, conn := range conns {
		conn.Close()
	}
	waitForWatches(0)
}

// TestLongPollAcrossNodes checks that clients that send each long poll to a different node never
// see an older state, and eventually see the last change.
func TestLongPollAcrossNodes(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	const changes = 40
	ns := "wait-anywhere"
	first := c.nodes[0].put(t, ns, "db/k", "0").Revision
	var clients sync.WaitGroup
	for i, path := range []string{
		keyPath(ns, "db/k") + "?", "/api/v1/config/" + ns + "?prefix=db/",
		"/api/v1/config/" + ns + "?stale", "/api/v1/namespaces/" + ns + "?consistent",
	} {
		clients.Go(func() {
			seen := first
			for attempt := i; ; attempt++ {
				n := c.nodes[attempt%len(c.nodes)]
				resp, err := do("GET", n.url+path+"&wait=30s", adminKey, "", "If-None-Match", fmt.Sprintf(`"%d"`, seen))
				if err == nil && (resp.status == http.StatusServiceUnavailable || resp.status == http.StatusNotModified) {
					continue // an election or a timeout
				}
				var rev uint64
				if err == nil && resp.status == http.StatusOK {
					_, err = fmt.Sscanf(resp.header.Get("ETag"), `"%d"`, &rev)
				}
				if err != nil || resp.status != http.StatusOK || rev <= seen {
					t.Errorf("%s on %s after revision %d: got %v, %v, want a newer revision", path, n.id, seen, resp, err)
					return
				}
				seen = rev
				if strings.Contains(string(resp.body), `"last"`) {
					return
				}
			}
		})
	}
	for i := range changes {
		c.nodes[i%len(c.nodes)].put(t, ns, "db/k", fmt.Sprint(i+1))
	}
	if resp := c.nodes[0].request(t, "PUT", "/api/v1/namespaces/"+ns, `{"description":"last"}`); resp.status != http.StatusOK {
		t.Error(resp)
	}
	c.nodes[0].put(t, ns, "db/k", "last")
	clients.Wait()

	// A follower may not have applied a revision that the leader has just acknowledged.
	leader, followers := c.roles()
	for i := range 10 {
		known := leader.put(t, ns, "db/k", fmt.Sprint("known ", i)).Revision
		var conns []*rawConn
		for _, n := range followers {
			conn := newRawConn(t, n)
			conns = append(conns, conn)
			conn.send("GET", keyPath(ns, "db/k")+"?stale&wait=30s", "", "If-None-Match", fmt.Sprintf(`"%d"`, known))
		}
		next := leader.put(t, ns, "db/k", fmt.Sprint("next ", i)).Revision
		for _, conn := range conns {
			if resp, err := conn.response(); err != nil || resp.header.Get("ETag") != fmt.Sprintf(`"%d"`, next) {
				t.Errorf("long poll on a follower after revision %d: got %v, %v, want revision %d", known, resp, err, next)
			}
		}
	}
	for _, n := range c.nodes { // a future revision can only come from another cluster
		resp := n.request(t, "GET", keyPath(ns, "db/k")+"?wait=5m", "", "If-None-Match", `"123456789012"`)
		if resp.status != http.StatusOK {
			t.Errorf("foreign ETag on %s: got %v, want 200", n.id, resp)
		}
		for _, id := range []string{"123456789012-0", fmt.Sprintf("%d-0", first+1e6)} {
			if s, resp, err := openStream(n, ns, "", "Last-Event-ID", id); s != nil || err != nil || resp.slug() != "gone" {
				t.Errorf("stream after %s on %s: got %v, %v, want gone", id, n.id, resp, err)
			}
		}
	}
}

// TestStreamParameters checks where a stream starts and how it is filtered.
func TestStreamParameters(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("a", "1", "v"), setCommand("b", "1", "v"), setCommand("a", "2", "v"),
		setCommand("a", "1", "w"), setCommand("b", "2", "v"), deleteCommand("a", "2"))
	ts.apply(patchRange("a", 7, 10, "v")) // 7-0, 7-1 and 7-2
	s := newReadOnlyServer(ts)
	for _, tc := range []struct{ path, id, want string }{
		{"/api/v1/audit?since=0", "", "1-0 2-0 3-0 4-0 5-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?since=0", "", "1-0 3-0 4-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?since=3", "", "4-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?since=5", "", "6-0 7-0 7-1 7-2"},
		{"/api/v1/audit?", "4-0", "5-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?", "5-0", "6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?", "7-1", "7-2"},
		{"/api/v1/audit/b?", "7-1", ""},
		{"/api/v1/audit?since=1", "4-0", "5-0 6-0 7-0 7-1 7-2"}, // a reconnecting browser sends both
		{"/api/v1/audit/a?since=0&key=1", "", "1-0 4-0"},
		{"/api/v1/audit?since=0&key=1", "", "1-0 2-0 4-0"},
		{"/api/v1/audit?since=0&actor=ops@test&correlationId=id-2", "", "3-0 5-0 6-0"},
		{"/api/v1/audit?since=0&actor=ops", "", ""},
		{"/api/v1/audit/a?", "", ""}, // starts at the current revision
		{"/api/v1/audit/a?", "x", "400 bad-request"},
		{"/api/v1/audit/a?", "4", "400 bad-request"},
		{"/api/v1/audit/a?", "+4-0", "400 bad-request"},
		{"/api/v1/audit/a?", "4-0-0", "400 bad-request"},
		{"/api/v1/audit/a?", "4--1", "400 bad-request"},
		{"/api/v1/audit/a?since=x", "", "400 bad-request"},
		{"/api/v1/audit/a?limit=3", "", "400 bad-request"},
		{"/api/v1/audit/a?sinse=3", "", "400 bad-request"},
		{"/api/v1/audit/never?since=0", "", "404 not-found"},
	} {
		resp := serveGet(t, s, tc.path+"&stale", "Accept", "text/event-stream", "Last-Event-ID", tc.id)
		if got, _ := eventIDs(resp); got != tc.want {
			t.Errorf("%s after %q: got %s, want %s", tc.path, tc.id, got, tc.want)
		}
		h := resp.header
		if resp.status == 200 && (h.Get("Cache-Control") != "no-store, no-transform" || h.Get("Confman-Revision") != "7" ||
			h.Get("Confman-Staleness-Ms") == "") {
			t.Errorf("%s: got headers %v, want no-store and no-transform, revision 7 and the staleness", tc.path, h)
		}
	}
	resp := serveGet(t, s, "/api/v1/audit/b?since=4&stale", "Accept", "text/event-stream")
	data := serveGet(t, s, "/api/v1/audit/b?limit=1&stale").body
	data = bytes.TrimPrefix(data[:bytes.Index(data, []byte(`],"pagination"`))], []byte(`{"items":[`))
	if want := fmt.Sprintf("id: 4-0\n\nid: 5-0\nevent: config.set\ndata: %s\n\n", data); string(resp.body) != want {
		t.Errorf("got stream %q, want %q", resp.body, want)
	}
	for _, accept := range []string{"", "*/*", "application/json", "application/json, text/event-stream"} {
		resp := serveGet(t, s, "/api/v1/audit/a?since=0&stale", "Accept", accept)
		if resp.header.Get("Content-Type") != "application/json" {
			t.Errorf("Accept %q: got headers %v, want JSON", accept, resp.header)
		}
	}
}

// TestAuditLogVisibility checks that an API key sees only the events of its namespaces, in lists
// and in streams. Events outside any namespace require read access to everything.
func TestAuditLogVisibility(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("a", "k", "1"), setCommand("ab", "k", "2"), setCommand("b", "k", "3"), setCommand("a", "k", "4"))
	key := apiKey{Name: "ci", Digest: fmt.Sprintf("%064x", 1), keyPolicy: keyPolicy{Role: "reader", Principal: "ci"}}
	ts.apply(&command{Op: "key", KeyName: "ci", NewKey: &key, Actor: "ops@test", CorrelationID: "of-a-key"},
		setCommand("c", "k", "6"))
	s := newReadOnlyServer(ts)
	const (
		unscoped = "cm_test_all_Qm4xZs8vUc1eRt"
		scoped   = "cm_test_limited_Qm4xZs8vUc1e"
		wildcard = "cm_test_star_Qm4xZs8vUc1eRt"
		other    = "cm_test_other_Qm4xZs8vUc1eRt"
	)
	s.auth.setKeys(configKeys(
		keyConfig{Key: unscoped, Name: "All", Role: "reader"},
		keyConfig{Key: scoped, Name: "Limited", Role: "admin", Namespaces: []string{"a", "b*"}},
		keyConfig{Key: wildcard, Name: "Star", Role: "reader", Namespaces: []string{"*"}},
		keyConfig{Key: other, Name: "Other", Role: "reader", Namespaces: []string{"d"}},
	))

	for _, tc := range []struct{ key, want string }{
		{unscoped, "1-0 2-0 3-0 4-0 5-0 6-0"}, {scoped, "1-0 3-0 4-0"},
		{wildcard, "1-0 2-0 3-0 4-0 5-0 6-0"}, {other, ""},
	} {
		var listed []string
		for cursor, more := "", true; more; more = cursor != "" {
			ids, next := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=1&cursor="+cursor, "X-API-Key", tc.key))
			listed = append(strings.Fields(ids), listed...)
			cursor = next
		}
		if got := strings.Join(listed, " "); got != tc.want {
			t.Errorf("list for %s: got %q, want %q", tc.key, got, tc.want)
		}
		stream := serveGet(t, s, "/api/v1/audit?stale&since=0", "X-API-Key", tc.key, "Accept", "text/event-stream")
		if got, _ := eventIDs(stream); got != tc.want {
			t.Errorf("stream for %s: got %q, want %q", tc.key, got, tc.want)
		}
	}

	// Only a stream refuses an unreadable namespace, and only one that it names.
	const stream = "text/event-stream"
	for _, tc := range []struct {
		namespaces, accept string
		want               int
	}{{"a,c", stream, 403}, {"a,c*", stream, 200}, {"a,b-missing", stream, 200}, {"a,c", "application/json", 200}} {
		resp := serveGet(t, s, "/api/v1/audit?stale&since=0&namespaces="+tc.namespaces, "X-API-Key", scoped, "Accept", tc.accept)
		if resp.status != tc.want {
			t.Errorf("%s as %s: got status %d, want %d", tc.namespaces, tc.accept, resp.status, tc.want)
		}
	}
}

// TestStreamInitialID checks that a client that disconnects before the first event can resume from
// the stream's initial ID without a gap: in an empty store, after an explicit ID, and when only
// other namespaces have changed.
func TestStreamInitialID(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	s := newReadOnlyServer(ts)
	initialID := func(path, last string) string {
		t.Helper()
		resp := serveGet(t, s, path, "Accept", "text/event-stream", "Last-Event-ID", last)
		id, _, ok := strings.Cut(strings.TrimPrefix(string(resp.body), "id: "), "\n\n")
		if !ok {
			t.Fatalf("%s: got %q, want an initial ID", path, resp.body)
		}
		return id
	}

	id := initialID("/api/v1/audit?stale", "")
	ts.apply(setCommand("quiet", "k", "v"))
	got, _ := eventIDs(serveGet(t, s, "/api/v1/audit?stale", "Accept", "text/event-stream", "Last-Event-ID", id))
	if got != "1-0" {
		t.Errorf("after ID %s of an empty store: got %q, want 1-0", id, got)
	}

	ts.apply(setCommand("busy", "k", "v"))
	const path = "/api/v1/audit/quiet?stale"
	for _, tc := range []struct{ path, last, want string }{
		{path, "", "2-0"}, {path, "1-0", "1-0"}, {path + "&since=1", "", "1-0"},
	} {
		if id := initialID(tc.path, tc.last); id != tc.want {
			t.Errorf("%s after %q: got initial ID %s, want %s", tc.path, tc.last, id, tc.want)
		}
	}
	id = initialID(path, "")
	ts.apply(setCommand("quiet", "k", "w"))
	if got, _ := eventIDs(serveGet(t, s, path, "Accept", "text/event-stream", "Last-Event-ID", id)); got != "3-0" {
		t.Errorf("after ID %s: got %q, want 3-0", id, got)
	}
}

// TestStreamKeepAlive checks that an idle stream sends a comment every 15 seconds, and that each
// write has a 30-second deadline.
func TestStreamKeepAlive(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ts := newTestStore(t, t.TempDir())
		ts.apply(setCommand("app", "k", "v"))
		client := startRequest(newReadOnlyServer(ts), "/api/v1/audit/app?stale", "Accept", "text/event-stream")
		time.Sleep(14 * time.Second)
		ts.apply(setCommand("app", "k", "w"))
		time.Sleep(50 * time.Second)
		ts.apply(setCommand("app", "k", "x"))
		synctest.Wait()
		var got []string
		for part := range strings.SplitSeq(string(client.response().body), "\n\n") {
			line, _, _ := strings.Cut(part, "\n")
			got = append(got, line)
		}
		if want := []string{"id: 1-0", "id: 2-0", ": ", ": ", ": ", ": ", "id: 3-0", ""}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		for i, part := range client.writes {
			if part.timeout != 30*time.Second {
				t.Errorf("write %d: got timeout %v, want 30s", i, part.timeout)
			}
		}
		client.stop()
		<-client.done
	})
}

// TestStreamSlowClient checks that a client that pauses still receives every event, in bounded
// chunks. A client that stops reading is disconnected, and one that is overtaken by a trim gets a
// 410 when it reconnects. Trims in other namespaces do not matter.
func TestStreamSlowClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ts := newTestStore(t, t.TempDir())
		ts.apply(setCommand("busy", "k", "v"), setCommand("quiet", "k", "v"))
		s := newReadOnlyServer(ts)
		sse := []string{"Accept", "text/event-stream"}
		busy := startRequest(s, "/api/v1/audit/busy?stale", sse...)
		stuck := startRequest(s, "/api/v1/audit/busy?stale", sse...)
		all := startRequest(s, "/api/v1/audit?stale", sse...)
		quiet := startRequest(s, "/api/v1/audit/quiet?stale", sse...)
		synctest.Wait()
		slow := []*fakeClient{busy, stuck, all}
		for _, client := range slow {
			client.setReading(false)
		}
		value := strings.Repeat("x", 20<<10)
		var want []string
		for i := range 100 {
			ts.apply(setCommand("busy", "k", fmt.Sprint(i, value)))
			want = append(want, fmt.Sprintf("%d-0", i+3))
		}
		time.Sleep(20 * time.Second)
		busy.setReading(true)
		synctest.Wait()
		time.Sleep(time.Second)
		if got, _ := eventIDs(busy.response()); got != strings.Join(want, " ") || busy.isDone() {
			t.Errorf("slow client: got %s, want %s on an open stream", got, want)
		}
		for _, part := range busy.writes {
			if part.size > streamChunkBytes+50<<10 {
				t.Errorf("got a write of %d bytes, want about streamChunkBytes at most", part.size)
			}
		}

		// Trim events that the paused clients have not received yet.
		busy.setReading(false)
		ts.apply(setCommand("busy", "k", "more"))
		time.Sleep(time.Second)
		ts.apply(setCommand("busy", "k", "more and more"), ts.trimCommand(ts.st.applied().Revision))
		ts.apply(ts.trimCommand(ts.st.applied().Revision))
		busy.setReading(true)
		time.Sleep(time.Second)
		resp := busy.response()
		got, _ := eventIDs(resp)
		last := got[strings.LastIndex(got, " ")+1:]
		if !busy.isDone() || busy.aborted || last != "103-0" {
			t.Errorf("overtaken stream: got open=%t, aborted=%t after %s, want a clean end after 103-0",
				!busy.isDone(), busy.aborted, last)
		}
		resp = serveGet(t, s, "/api/v1/audit/busy?stale", "Last-Event-ID", last, "Accept", "text/event-stream")
		if resp.slug() != "gone" {
			t.Errorf("reconnect: got %v, want gone", resp)
		}
		time.Sleep(20 * time.Second)
		for _, client := range []*fakeClient{stuck, all} {
			if !client.isDone() || !client.aborted {
				t.Error("the stream of a client that has not read for 40s was not aborted")
			}
		}
		ts.apply(setCommand("busy", "k", "and more"), setCommand("busy", "k", "and on")) // does not wake the quiet stream
		ts.apply(ts.trimCommand(ts.st.applied().Revision))
		ts.apply(setCommand("quiet", "k", "w"))
		synctest.Wait()
		if got, _ := eventIDs(quiet.response()); got != fmt.Sprintf("%d-0", ts.st.applied().Revision) || quiet.isDone() {
			t.Errorf("quiet stream: got %s, want the newest event on an open stream", got)
		}
		quiet.stop()
		<-quiet.done
		if n := len(s.store.notifier.topics); n > 0 {
			t.Errorf("got subscriptions to %d topics, want none", n)
		}
	})
}

// TestWatchLimits checks the per-node and per-key limits on streams and long polls, and that slots
// are released even when an API key is revoked and restored.
func TestWatchLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ts := newTestStore(t, t.TempDir())
		ts.apply(setCommand("app", "k", "v"))
		s := newReadOnlyServer(ts)
		s.cfg.Limits.MaxStreams, s.cfg.Limits.MaxStreamsPerKey = 3, 2
		const otherKey = "cm_test_other_Qm4xZs8vUc1eRt"
		other := keyConfig{Key: otherKey, Name: "Other", Role: "reader"}
		keys := configKeys(append(slices.Clone(s.cfg.Auth.ApiKeys), other)...)
		s.auth.setKeys(keys)
		open := func(key string, poll bool) *fakeClient {
			path, headers := "/api/v1/audit/app?stale", []string{"X-API-Key", key, "Accept", "text/event-stream"}
			if poll {
				path, headers = keyPath("app", "k")+"?stale&wait=5m", []string{"X-API-Key", key, "If-None-Match", `"1"`}
			}
			client := startRequest(s, path, headers...)
			synctest.Wait()
			return client
		}
		wantRejected := func(name string, client *fakeClient, limit string) {
			t.Helper()
			resp := client.response()
			if resp.slug() != "too-many-requests" || resp.header.Get("Retry-After") == "" ||
				!strings.Contains(string(resp.body), "("+limit+")") {
				t.Errorf("%s: got %v, want a 429 that names %s", name, resp, limit)
			}
		}
		for round := range 3 {
			watches := []*fakeClient{open(otherKey, false), open(otherKey, true)}
			wantRejected("a key's third stream", open(otherKey, false), "Limits.MaxStreamsPerKey")
			wantRejected("a key's third long poll", open(otherKey, true), "Limits.MaxStreamsPerKey")
			watches = append(watches, open(adminKey, true))
			wantRejected("a fourth stream", open(adminKey, false), "Limits.MaxStreams")
			if resp := serveGet(t, s, keyPath("app", "k")+"?stale"); resp.status != http.StatusOK {
				t.Errorf("plain read at the limit: got %v, want 200", resp)
			}
			if round == 1 {
				s.auth.setKeys(keys[:1])
				synctest.Wait()
				if !watches[0].isDone() || watches[0].aborted ||
					!watches[1].isDone() || watches[1].response().status != http.StatusUnauthorized {
					t.Errorf("after revocation: got stream %v and long poll %v, want a clean end and 401",
						watches[0].response(), watches[1].response())
				}
				s.auth.setKeys(keys)
			}
			for _, client := range watches {
				if client.isDone() != (round == 1 && client != watches[2]) {
					t.Errorf("round %d: got done=%t (%v), want only revoked watches to end", round, client.isDone(), client.response())
				}
				client.stop()
				<-client.done
			}
		}
		if s.streams.streams+s.streams.polls+len(s.streams.byKey) > 0 {
			t.Errorf("got watch slots %+v, want none", &s.streams)
		}
	})
}

// TestStreamSurvivesRestore checks that a stream continues without gaps or duplicates when a
// snapshot replaces the state.
func TestStreamSurvivesRestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		leader, follower := newTestStore(t, t.TempDir()), newTestStore(t, t.TempDir())
		write := func(from, to int, stores ...*testStore) {
			for i := from; i <= to; i++ {
				for _, ts := range stores {
					ts.apply(setCommand([]string{"app", "other"}[i%2], "k", fmt.Sprint(i)))
				}
			}
		}
		write(1, 20, leader, follower)
		s := newReadOnlyServer(follower)
		all := startRequest(s, "/api/v1/audit?since=0&stale", "Accept", "text/event-stream")
		app := startRequest(s, "/api/v1/audit/app?since=9&stale", "Accept", "text/event-stream")
		synctest.Wait()
		write(21, 60, leader) // the follower misses these
		var snap bytes.Buffer
		err := leader.st.view(func(v *view) error {
			_, err := v.copyTo(&snap)
			return err
		})
		if err := errors.Join(err, follower.st.restore(&snap)); err != nil {
			t.Fatal(err)
		}
		follower.index = follower.st.applied().index
		write(61, 70, follower)
		synctest.Wait()
		for client, first := range map[*fakeClient]int{all: 1, app: 10} {
			var want []string
			for i := first; i <= 70; i++ {
				if client == all || i%2 == 0 {
					want = append(want, fmt.Sprintf("%d-0", i))
				}
			}
			if got, _ := eventIDs(client.response()); got != strings.Join(want, " ") {
				t.Errorf("got %s, want %s", got, want)
			}
			client.stop()
			<-client.done
		}
	})
}

// TestNotifyOnce checks that a batch of commands visits each subscriber once.
func TestNotifyOnce(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	sub := make(subscription, 10) // unlike a real one, it keeps every wakeup
	ts.st.notifier.topics = map[string]map[subscription]struct{}{"app": {sub: {}}}
	if _, err := ts.st.apply([]*raft.Log{ts.entry(setCommand("app", "a", "1"), setCommand("app", "b", "1"))}); err != nil {
		t.Fatal(err)
	}
	if len(sub) != 1 {
		t.Errorf("got %d wakeups, want 1", len(sub))
	}
}
