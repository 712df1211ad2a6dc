package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestLongPollMaxWait: no answer is held for longer than Limits.MaxWait, whatever a client asks for, also one that was written for Consul.
func TestLongPollMaxWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", "v"))
		s := newReadOnlyServer(w)
		s.cfg.Limits.MaxWait = "55s"
		now := time.Now()
		s.node.readIndex.freshAsOf.Store(&now)
		clients := map[*fakeClient]int{
			startRequest(s, keyPath("app", "k")+"?stale&wait=5m", "If-None-Match", `"1"`): http.StatusNotModified,
			startRequest(s, "/v1/kv/app/k?stale&index=1"):                                 http.StatusOK,
		}
		time.Sleep(54 * time.Second) // synctest's
		synctest.Wait()
		for l := range clients {
			if l.isDone() {
				t.Errorf("it is answered before the time is over: %v", l.response())
			}
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		for l, want := range clients {
			if a := l.response(); a.status != want {
				t.Errorf("after the time: %v, want %d", a, want)
			}
		}
	})
}

// TestLongPollClientDisconnect: a client that goes away while it waits is no failure of the node, however long it has waited, and whatever for.
func TestLongPollClientDisconnect(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", "v"))
		s := newReadOnlyServer(w)
		now := time.Now()
		s.node.readIndex.freshAsOf.Store(&now)
		clients := map[string]*fakeClient{
			"a change":        startRequest(s, keyPath("app", "k")+"?wait=5m", "If-None-Match", `"1"`),
			"Consul's change": startRequest(s, "/v1/kv/app/k?stale&index=1&wait=5m"),
			"a revision":      startRequest(s, keyPath("app", "k"), "Confman-Min-Revision", "2"),
		}
		for _, after := range []time.Duration{4 * time.Second, time.Minute} { // a request for a revision waits for 5 s
			time.Sleep(after)
			for what, l := range clients {
				if after < 5*time.Second && what != "a revision" {
					continue
				}
				l.stop()
				<-l.done
				if a := l.response(); a.status != 499 {
					t.Errorf("a client that went away while it waited for %s counts as %v", what, a)
				}
			}
			delete(clients, "a revision")
		}
	})
}

// TestLongPoll: a wait is answered when what it asks for changes, and at no other change.
func TestLongPoll(t *testing.T) {
	t.Parallel()
	describe := func(ns, text string) *command {
		return &command{Op: "describe", NS: ns, Meta: nsMeta{text, "team"}, Actor: "ops@test", CorrelationID: "describe"}
	}
	const all, db = "/api/v1/config/app", "/api/v1/config/app?prefix=db/"
	k := keyPath("app", "k")
	synctest.Test(t, func(t *testing.T) {
		var w *testStore
		var s *server
		for _, m := range []struct {
			name, path string
			known      bool       // the client sends the ETag of what it has seen
			others     []*command // what must not end the wait
			change     []*command // what must
			status     int
			holds      string // what the answer's body holds
		}{
			{"a key", k, true,
				[]*command{setCommand("app", "k2", "v"), setCommand("app2", "k", "v"), setCommand("app", "a", "v"), deleteCommand("app", "a"), describe("app", "text"), setCommand("app", "k", "old")},
				[]*command{setCommand("app", "k", "new")}, 200, `"value":"new"`},
			{"a key, in a patch", k, true, []*command{patchRange("app", 0, 3, "v")},
				[]*command{{Op: "patch", NS: "app", Changes: []change{{Key: "a"}, setCommand("app", "k", "new").Changes[0]}, CorrelationID: "p"}}, 200, `"value":"new"`},
			{"a key, deleted", k, true, nil, []*command{deleteCommand("app", "k")}, 404, "not-found"},
			{"a key, deleted and made anew", k, true, nil, []*command{deleteCommand("app", "k"), setCommand("app", "k", "anew")}, 200, `"version":1,`},
			{"a key that is not there", keyPath("app", "missing"), false, []*command{setCommand("app", "missing2", "v"), setCommand("app2", "missing", "v"), deleteCommand("app2", "missing")},
				[]*command{setCommand("app", "missing", "new")}, 200, `"value":"new"`},
			{"a namespace", all, true, []*command{setCommand("app2", "k", "v"), setCommand("app", "k", "old")}, []*command{setCommand("app", "new", "v")}, 200, `"key":"new"`},
			{"a namespace, a key deleted", all, true, []*command{deleteCommand("app2", "k")}, []*command{deleteCommand("app", "db/a")}, 200, `"key":"k"`},
			{"a namespace, emptied", all, true, nil, []*command{deleteKeys("app", "db/a", "db/b", "k")}, 200, `"items":[]`},
			{"a namespace that is not there", "/api/v1/config/none", false, []*command{setCommand("non", "k", "v"), setCommand("nones", "k", "v")},
				[]*command{setCommand("none", "k", "v")}, 200, `"key":"k"`},
			{"a description", "/api/v1/namespaces/app", true, []*command{describe("app2", "text")}, []*command{describe("app", "new text")}, 200, "new text"},
			{"names of keys", "/api/v1/namespaces/app/keys", true, []*command{setCommand("app2", "new", "v")}, []*command{setCommand("app", "new", "v")}, 200, `"new"`},
			// Keys outside the prefix are others, although they are of the namespace.
			{"a prefix", db, true,
				[]*command{setCommand("app", "db", "v"), setCommand("app", "db.x", "v"), setCommand("app", "dba", "v"), setCommand("app", "d", "v"), deleteCommand("app", "d"),
					describe("app", "text"), deleteKeys("app", "k", "db", "dba")},
				[]*command{setCommand("app", "db/new", "v")}, 200, `"key":"db/new"`},
			{"a prefix, a key deleted", db, true, []*command{deleteCommand("app", "k")}, []*command{deleteCommand("app", "db/a")}, 200, `"items":[{"namespace":"app","key":"db/b"`},
			{"a prefix, emptied", db, true, nil, []*command{deleteKeys("app", "db/a", "db/b")}, 200, `"items":[]`},
			{"a prefix without keys", "/api/v1/config/app?prefix=none/", true, []*command{setCommand("app", "none", "v")},
				[]*command{setCommand("app", "none/k", "v")}, 200, `"key":"none/k"`},
			{"names under a prefix", "/api/v1/namespaces/app/keys?prefix=db/", true, []*command{setCommand("app", "k", "v")},
				[]*command{deleteCommand("app", "db/b")}, 200, `"items":["db/a"]`},
		} {
			w = newTestStore(t, t.TempDir())
			s = newReadOnlyServer(w)
			w.apply(setCommand("app", "db/a", "old"), setCommand("app", "db/b", "old"), setCommand("app", "k", "old"), setCommand("app2", "k", "old"))
			path := m.path + "?stale"
			if strings.Contains(m.path, "?") {
				path = m.path + "&stale"
			}
			var headers []string
			if m.known {
				headers = []string{"If-None-Match", serveGet(t, s, path).header.Get("ETag")}
			}
			l := startRequest(s, path+"&wait=1m", headers...)
			for i, c := range append([]*command{nil}, m.others...) {
				if c != nil {
					w.apply(c)
				}
				if synctest.Wait(); l.isDone() {
					t.Errorf("%s: after %d changes of something else the answer is %v", m.name, i, l.response())
				}
			}
			w.apply(m.change...)
			synctest.Wait()
			a := l.response()
			if !l.isDone() || a.status != m.status || !strings.Contains(string(a.body), m.holds) {
				t.Errorf("%s: after the change the answer is %v, want %d with %s", m.name, a, m.status, m.holds)
			}
			if want := fmt.Sprintf(`"%d"`, w.st.applied().Revision); a.status == 200 && a.header.Get("ETag") != want {
				t.Errorf("%s: the ETag is %s, want that of the newest change, %s", m.name, a.header.Get("ETag"), want)
			}
			l.stop()
			<-l.done
		}

		// What is answered at once, and what waits in vain.
		w.apply(setCommand("app", "k", "v"), setCommand("app", "other", "v"))
		tag := func(path string) string { return serveGet(t, s, path+"?stale").header.Get("ETag") }
		for _, m := range []struct {
			path    string
			headers []string
			status  int
			waits   bool
		}{
			{k + "?wait=1m", []string{"If-None-Match", `"1"`}, 200, false}, // the client is behind
			{k + "?wait=1m", nil, 200, false},
			{k + "2?wait=1m", []string{"If-None-Match", tag(k)}, 404, false}, // it has seen what is not there any more
			{k + "?wait=1m", []string{"If-Match", `"1"`}, 412, false},
			{all + "?wait=1m", []string{"If-None-Match", `"1"`}, 200, false},
			{db + "&wait=1m", []string{"If-None-Match", tag(all)}, 200, false},
			{k + "?wait=1m", []string{"If-None-Match", tag(k)}, 304, true},
			{k + "?wait=1m", []string{"If-None-Match", "*"}, 304, true},
			{all + "?wait=1m", []string{"If-None-Match", tag(all)}, 304, true},
			{k + "2?wait=1m", nil, 404, true},
			{"/api/v1/config/never?wait=1m", nil, 404, true},
		} {
			start := time.Now()
			a := serveGet(t, s, m.path+"&stale", m.headers...)
			took := time.Since(start)
			if want := map[bool]time.Duration{true: time.Minute}[m.waits]; a.status != m.status || took != want {
				t.Errorf("%s %q: %v after %v, want %d after %v", m.path, m.headers, a, took, m.status, want)
			}
			if a.status == 304 && (a.header.Get("ETag") == "" || len(a.body) > 0) {
				t.Errorf("%s %q: %v, %v", m.path, m.headers, a, a.header)
			}
		}
		for _, path := range []string{k + "?wait=", k + "?wait=x", k + "?wait=5", k + "?wait=-1s", k + "?wait=0s", k + "?wait=5m1s", k + "?wait=1s&version=1",
			k + "?wait=1s&wait=2s", "/api/v1/namespaces?wait=1s", "/api/v1/audit/app?wait=1s"} {
			if a := serveGet(t, s, path+"&stale"); a.status != http.StatusBadRequest {
				t.Errorf("%s: %v, want 400", path, a)
			}
		}

		// A node that stops answers as if the time were over, and sends its clients elsewhere.
		waits := map[*fakeClient]int{
			startRequest(s, k+"?stale&wait=1m", "If-None-Match", tag(k)):                                     304,
			startRequest(s, k+"2?stale&wait=1m"):                                                             404,
			startRequest(s, all+"?stale&wait=1m", "If-None-Match", tag(all)):                                 304,
			startRequest(s, "/api/v1/audit/app?stale", "Accept", "text/event-stream", "Connection", "close"): 200,
		}
		synctest.Wait()
		close(s.closing)
		synctest.Wait()
		for l, want := range waits {
			if a := l.response(); !l.isDone() || l.aborted || a.status != want || a.header.Get("Connection") != "close" {
				t.Errorf("at the end of the node: %v, %v, want %d", a, a.header, want)
			}
		}
		if len(s.store.notifier.topics) > 0 || s.streams.streams+s.streams.polls+len(s.streams.byKey) > 0 {
			t.Errorf("when nobody waits, %v is watched and the places are %+v", s.store.notifier.topics, &s.streams)
		}
	})
}

// deleteKeys makes the patch that deletes some keys.
func deleteKeys(ns string, keys ...string) *command {
	c := &command{Op: "patch", NS: ns, Actor: "ops@test", CorrelationID: "unset"}
	for _, k := range keys {
		c.Changes = append(c.Changes, change{Key: k})
	}
	return c
}

// TestWatchOnPartitionedNode: clients that wait at a node which hears nothing new are told so, and can ask another one.
func TestWatchOnPartitionedNode(t *testing.T) {
	t.Parallel()
	c, ways := newLinkedCluster(t, nil, withConfig("Cluster", "MaxStaleness", shortWait.Milliseconds()))
	c.start()
	n := c.followers()[0]
	n.put(t, "app", "k", "v")
	s, a, err := openStream(n, "app", "")
	if err != nil || a != nil {
		t.Fatalf("%v, %v", a, err)
	}
	waited := make(chan *httpResponse, 1)
	go func() {
		a, _ := do("GET", n.url+keyPath("app", "none")+"?wait=5m", readerKey, "")
		waited <- a
	}()
	eventually(t, waitTimeout, func() error {
		if v, _ := metricsOf(t, n); v["confman_waits"] != "1" || v["confman_streams"] != "1" {
			return errors.New("they do not wait yet")
		}
		return nil
	})
	ways.partition(n, true)
	for err == nil {
		_, err = s.next()
	}
	if a := <-waited; a == nil || a.slug() != "stale-read" {
		t.Errorf("a wait at a node that is cut off: %v", a)
	}
	ways.partition(n, false)
	c.waitReady()
}

// TestLongPollSeesTrimmedDelete: a client that was away while a key under its prefix was deleted is told so, also when the trail does not have the delete any more.
func TestLongPollSeesTrimmedDelete(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "db/old", "v"), setCommand("app", "db/new", "v"))
	s := newReadOnlyServer(w)
	const path = "/api/v1/config/app?stale&prefix=db/"
	tag := serveGet(t, s, path).header.Get("ETag")
	w.apply(deleteCommand("app", "db/old"))
	w.apply(w.trimCommand(w.st.applied().Revision))
	if a := serveGet(t, s, path, "If-None-Match", tag); a.status != http.StatusOK || a.header.Get("ETag") == tag {
		t.Errorf("%v, %v", a, a.header)
	}
}

// TestAbandonedWatchesAreReleased: clients that went away while they waited leave nothing behind.
func TestAbandonedWatchesAreReleased(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "k", "v"))
	s := newReadOnlyServer(w)
	ts := httptest.NewServer(s)
	defer ts.Close()
	places := func(want int) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			s.streams.mu.Lock()
			defer s.streams.mu.Unlock()
			s.store.notifier.mu.Lock()
			defer s.store.notifier.mu.Unlock()
			bells := 0
			for _, of := range s.store.notifier.topics {
				bells += len(of)
			}
			if open := s.streams.streams + s.streams.polls; open != want || bells != want {
				return fmt.Errorf("%d places are taken and %d wait for changes, want %d", open, bells, want)
			}
			return nil
		})
	}
	var conns []net.Conn
	for i := range 200 {
		conn, err := net.Dial("tcp", ts.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conns = append(conns, conn)
		path := []string{keyPath("app", "k") + "?wait=5m", "/api/v1/config/app?wait=5m", "/api/v1/config/app?prefix=k&wait=5m", "/api/v1/audit/app?since=1"}[i%4]
		fmt.Fprintf(conn, "GET %s&stale HTTP/1.1\r\nHost: test\r\nX-API-Key: %s\r\nAccept: text/event-stream\r\nIf-None-Match: \"1\"\r\n\r\n", path, adminKey)
	}
	places(len(conns))
	for _, conn := range conns {
		conn.Close()
	}
	places(0)
}

// TestLongPollAcrossNodes: clients that wait for a key, a prefix and a namespace, each time at another node, are never shown something
// older than what they have seen, and see the last change.
func TestLongPollAcrossNodes(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	const changes = 40
	ns := "wait-anywhere"
	first := c.nodes[0].put(t, ns, "db/k", "0").Revision
	var clients sync.WaitGroup
	for i, path := range []string{
		keyPath(ns, "db/k") + "?", "/api/v1/config/" + ns + "?prefix=db/", "/api/v1/config/" + ns + "?stale", "/api/v1/namespaces/" + ns + "?consistent",
	} {
		clients.Go(func() {
			seen := first // at the first node
			for at := i; ; at++ {
				n := c.nodes[at%len(c.nodes)]
				a, err := do("GET", n.url+path+"&wait=30s", adminKey, "", "If-None-Match", fmt.Sprintf(`"%d"`, seen))
				if err == nil && (a.status == http.StatusServiceUnavailable || a.status == http.StatusNotModified) {
					continue // an election, or no change for so long
				}
				var rev uint64
				if err == nil && a.status == http.StatusOK {
					_, err = fmt.Sscanf(a.header.Get("ETag"), `"%d"`, &rev)
				}
				if err != nil || a.status != http.StatusOK || rev <= seen {
					t.Errorf("%s at %s, from one who knew revision %d: %v, %v", path, n.id, seen, a, err)
					return
				}
				if seen = rev; strings.Contains(string(a.body), `"last"`) {
					return
				}
			}
		})
	}
	for i := range changes {
		c.nodes[i%len(c.nodes)].put(t, ns, "db/k", fmt.Sprint(i+1))
	}
	if a := c.nodes[0].request(t, "PUT", "/api/v1/namespaces/"+ns, `{"description":"last"}`); a.status != http.StatusOK {
		t.Error(a)
	}
	c.nodes[0].put(t, ns, "db/k", "last")
	clients.Wait()

	// A follower has not heard of a change yet that the leader has just told.
	leader, followers := c.roles()
	for i := range 10 {
		known := leader.put(t, ns, "db/k", fmt.Sprint("known ", i)).Revision
		var waits []*rawConn
		for _, n := range followers {
			p := newRawConn(t, n)
			waits = append(waits, p)
			p.send("GET", keyPath(ns, "db/k")+"?stale&wait=30s", "", "If-None-Match", fmt.Sprintf(`"%d"`, known))
		}
		next := leader.put(t, ns, "db/k", fmt.Sprint("next ", i)).Revision
		for _, p := range waits {
			if a, err := p.response(); err != nil || a.header.Get("ETag") != fmt.Sprintf(`"%d"`, next) {
				t.Errorf("a follower tells one who knows revision %d, when the next is %d: %v, %v", known, next, a, err)
			}
		}
	}
	for _, n := range c.nodes { // a revision that is still to come was seen in another cluster, if at all
		if a := n.request(t, "GET", keyPath(ns, "db/k")+"?wait=5m", "", "If-None-Match", `"123456789012"`); a.status != http.StatusOK {
			t.Errorf("a tag that is none of this cluster at %s: %v", n.id, a)
		}
		for _, id := range []string{"123456789012-0", fmt.Sprintf("%d-0", first+1e6)} {
			if s, a, err := openStream(n, ns, "", "Last-Event-ID", id); s != nil || err != nil || a.slug() != "gone" {
				t.Errorf("a stream behind %s at %s: %v, %v", id, n.id, a, err)
			}
		}
	}
}

// Event streams: nobody misses a change or is told one twice, and clients that are slow, gone or too many hold up nobody else.

// eventIDs returns the ids of the events in a list or a stream, and of a list the cursor behind them. What is neither is
// returned as its status and slug.
func eventIDs(a *httpResponse) (ids, cursor string) {
	if a.status != http.StatusOK {
		return fmt.Sprint(a.status, " ", a.slug()), ""
	}
	var all []string
	if a.header.Get("Content-Type") == "text/event-stream" {
		for _, m := range regexp.MustCompile(`(?m)^id: (.*)\nevent: `).FindAllSubmatch(a.body, -1) {
			all = append(all, string(m[1]))
		}
		return strings.Join(all, " "), ""
	}
	var page struct {
		Items      []eventDoc
		Pagination struct{ NextCursor string }
	}
	if err := json.Unmarshal(a.body, &page); err != nil {
		return err.Error(), ""
	}
	for _, e := range page.Items {
		all = append(all, e.ID)
	}
	return strings.Join(all, " "), page.Pagination.NextCursor
}

// TestStreamParameters: what a stream begins with and what a filter leaves out.
func TestStreamParameters(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("a", "1", "v"), setCommand("b", "1", "v"), setCommand("a", "2", "v"), setCommand("a", "1", "w"), setCommand("b", "2", "v"), deleteCommand("a", "2"))
	w.apply(patchRange("a", 7, 10, "v")) // 7-0, 7-1 and 7-2
	s := newReadOnlyServer(w)
	for _, m := range []struct{ path, id, want string }{
		{"/api/v1/audit?since=0", "", "1-0 2-0 3-0 4-0 5-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?since=0", "", "1-0 3-0 4-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?since=3", "", "4-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?since=5", "", "6-0 7-0 7-1 7-2"},
		{"/api/v1/audit?", "4-0", "5-0 6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?", "5-0", "6-0 7-0 7-1 7-2"},
		{"/api/v1/audit/a?", "7-1", "7-2"},
		{"/api/v1/audit/b?", "7-1", ""},
		{"/api/v1/audit?since=1", "4-0", "5-0 6-0 7-0 7-1 7-2"}, // a browser that connects again sends both
		{"/api/v1/audit/a?since=0&key=1", "", "1-0 4-0"},
		{"/api/v1/audit?since=0&key=1", "", "1-0 2-0 4-0"},
		{"/api/v1/audit?since=0&actor=ops@test&correlationId=id-2", "", "3-0 5-0 6-0"},
		{"/api/v1/audit?since=0&actor=ops", "", ""},
		{"/api/v1/audit/a?", "", ""}, // from now on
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
		a := serveGet(t, s, m.path+"&stale", "Accept", "text/event-stream", "Last-Event-ID", m.id)
		if got, _ := eventIDs(a); got != m.want {
			t.Errorf("%s behind %q: %s, want %s", m.path, m.id, got, m.want)
		}
		if h := a.header; a.status == 200 && (h.Get("Cache-Control") != "no-store" || h.Get("Confman-Revision") != "7" || h.Get("Confman-Staleness-Ms") == "") {
			t.Errorf("%s: %v", m.path, h)
		}
	}
	a := serveGet(t, s, "/api/v1/audit/b?since=4&stale", "Accept", "text/event-stream")
	data := serveGet(t, s, "/api/v1/audit/b?limit=1&stale").body
	data = bytes.TrimPrefix(data[:bytes.Index(data, []byte(`],"pagination"`))], []byte(`{"items":[`))
	if want := fmt.Sprintf("id: 4-0\n\nid: 5-0\nevent: config.set\ndata: %s\n\n", data); string(a.body) != want {
		t.Errorf("a stream is %q, want %q", a.body, want)
	}
	for _, accept := range []string{"", "*/*", "application/json", "application/json, text/event-stream"} {
		if a := serveGet(t, s, "/api/v1/audit/a?since=0&stale", "Accept", accept); a.header.Get("Content-Type") != "application/json" {
			t.Errorf("Accept %q: %v", accept, a.header)
		}
	}
}

// TestAuditLogVisibility: each key sees the changes of its namespaces, in a list and in a stream. Those that belong to no namespace are for who may read
// everything.
func TestAuditLogVisibility(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("a", "k", "1"), setCommand("ab", "k", "2"), setCommand("b", "k", "3"), setCommand("a", "k", "4"))
	key := apiKey{Name: "ci", Digest: fmt.Sprintf("%064x", 1), keyPolicy: keyPolicy{Role: "reader", Principal: "ci"}}
	w.apply(&command{Op: "key", KeyName: "ci", NewKey: &key, Actor: "ops@test", CorrelationID: "of-a-key"}, setCommand("c", "k", "6"))
	s := newReadOnlyServer(w)
	const readsAll, limited, everyName, other = "cm_test_all_Qm4xZs8vUc1eRt", "cm_test_limited_Qm4xZs8vUc1e", "cm_test_star_Qm4xZs8vUc1eRt", "cm_test_other_Qm4xZs8vUc1eRt"
	s.auth.setKeys(configKeys(keyConfig{Key: readsAll, Name: "All", Role: "reader"}, keyConfig{Key: limited, Name: "Limited", Role: "admin", Namespaces: []string{"a", "b*"}},
		keyConfig{Key: everyName, Name: "Star", Role: "reader", Namespaces: []string{"*"}}, keyConfig{Key: other, Name: "Other", Role: "reader", Namespaces: []string{"d"}}))

	for _, m := range []struct{ key, sees string }{
		{readsAll, "1-0 2-0 3-0 4-0 5-0 6-0"}, {limited, "1-0 3-0 4-0"}, {everyName, "1-0 2-0 3-0 4-0 5-0 6-0"}, {other, ""},
	} {
		var listed []string
		for cursor, more := "", true; more; more = cursor != "" {
			ids, next := eventIDs(serveGet(t, s, "/api/v1/audit?stale&limit=1&cursor="+cursor, "X-API-Key", m.key))
			listed = append(strings.Fields(ids), listed...)
			cursor = next
		}
		if got := strings.Join(listed, " "); got != m.sees {
			t.Errorf("%s lists %q, want %q", m.key, got, m.sees)
		}
		if got, _ := eventIDs(serveGet(t, s, "/api/v1/audit?stale&since=0", "X-API-Key", m.key, "Accept", "text/event-stream")); got != m.sees {
			t.Errorf("%s is sent %q, want %q", m.key, got, m.sees)
		}
	}
}

// TestStreamInitialID: a client whose stream breaks before the first event comes back with the id that the stream began with, and misses nothing. That
// is so in an empty store, behind an id, and where only others have changed something.
func TestStreamInitialID(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	s := newReadOnlyServer(w)
	begin := func(path, last string) string {
		t.Helper()
		a := serveGet(t, s, path, "Accept", "text/event-stream", "Last-Event-ID", last)
		id, _, ok := strings.Cut(strings.TrimPrefix(string(a.body), "id: "), "\n\n")
		if !ok {
			t.Fatalf("%s begins with %q", path, a.body)
		}
		return id
	}

	id := begin("/api/v1/audit?stale", "")
	w.apply(setCommand("quiet", "k", "v"))
	if got, _ := eventIDs(serveGet(t, s, "/api/v1/audit?stale", "Accept", "text/event-stream", "Last-Event-ID", id)); got != "1-0" {
		t.Errorf("behind %s, of an empty store, comes %q", id, got)
	}

	w.apply(setCommand("busy", "k", "v"))
	const path = "/api/v1/audit/quiet?stale"
	for _, m := range []struct{ path, last, want string }{
		{path, "", "2-0"}, {path, "1-0", "1-0"}, {path + "&since=1", "", "1-0"},
	} {
		if id := begin(m.path, m.last); id != m.want {
			t.Errorf("%s behind %q begins with %s, want %s", m.path, m.last, id, m.want)
		}
	}
	id = begin(path, "")
	w.apply(setCommand("quiet", "k", "w"))
	if got, _ := eventIDs(serveGet(t, s, path, "Accept", "text/event-stream", "Last-Event-ID", id)); got != "3-0" {
		t.Errorf("behind %s comes %q, want 3-0", id, got)
	}
}

// TestStreamKeepAlive: a stream that has nothing to say says so every 15 seconds, and its client has 30 seconds to take each part.
func TestStreamKeepAlive(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", "v"))
		l := startRequest(newReadOnlyServer(w), "/api/v1/audit/app?stale", "Accept", "text/event-stream")
		time.Sleep(14 * time.Second)
		w.apply(setCommand("app", "k", "w"))
		time.Sleep(50 * time.Second)
		w.apply(setCommand("app", "k", "x"))
		synctest.Wait()
		var said []string
		for part := range strings.SplitSeq(string(l.response().body), "\n\n") {
			line, _, _ := strings.Cut(part, "\n")
			said = append(said, line)
		}
		if want := []string{"id: 1-0", "id: 2-0", ": ", ": ", ": ", ": ", "id: 3-0", ""}; !slices.Equal(said, want) {
			t.Errorf("it says %q, want %q", said, want)
		}
		for i, part := range l.writes {
			if part.timeout != 30*time.Second {
				t.Errorf("part %d may take %v", i, part.timeout)
			}
		}
		l.stop()
		<-l.done
	})
}

// TestStreamSlowClient: a client that does not take its events for a while gets all of them, from parts that are not large. One that takes
// nothing for too long is cut, and one under whom the trail is trimmed is told so when it comes back. What is trimmed of others does
// not matter.
func TestStreamSlowClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("busy", "k", "v"), setCommand("quiet", "k", "v"))
		s := newReadOnlyServer(w)
		sse := []string{"Accept", "text/event-stream"}
		busy, stuck, all, quiet := startRequest(s, "/api/v1/audit/busy?stale", sse...), startRequest(s, "/api/v1/audit/busy?stale", sse...),
			startRequest(s, "/api/v1/audit?stale", sse...), startRequest(s, "/api/v1/audit/quiet?stale", sse...)
		synctest.Wait()
		slow := []*fakeClient{busy, stuck, all}
		for _, l := range slow {
			l.setReading(false)
		}
		value := strings.Repeat("x", 20<<10)
		var want []string
		for i := range 100 {
			w.apply(setCommand("busy", "k", fmt.Sprint(i, value)))
			want = append(want, fmt.Sprintf("%d-0", i+3))
		}
		time.Sleep(20 * time.Second)
		busy.setReading(true)
		synctest.Wait()
		time.Sleep(time.Second)
		if got, _ := eventIDs(busy.response()); got != strings.Join(want, " ") || busy.isDone() {
			t.Errorf("a client that was slow has got %s", got)
		}
		for _, part := range busy.writes {
			if part.size > streamChunkBytes+50<<10 {
				t.Errorf("%d bytes were kept for a client that took nothing", part.size)
			}
		}

		// Now all events are trimmed that two of them have not got.
		busy.setReading(false)
		w.apply(setCommand("busy", "k", "more"))
		time.Sleep(time.Second)
		w.apply(setCommand("busy", "k", "more and more"), w.trimCommand(w.st.applied().Revision))
		w.apply(w.trimCommand(w.st.applied().Revision))
		busy.setReading(true)
		time.Sleep(time.Second)
		a := busy.response()
		got, _ := eventIDs(a)
		if last := got[strings.LastIndex(got, " ")+1:]; !busy.isDone() || busy.aborted || last != "103-0" {
			t.Errorf("a stream that was overtaken goes on or was cut: %t, %t, behind %s", !busy.isDone(), busy.aborted, last)
		} else if a := serveGet(t, s, "/api/v1/audit/busy?stale", append([]string{"Last-Event-ID", last}, sse...)...); a.slug() != "gone" {
			t.Errorf("its client comes back and is answered %v", a)
		}
		time.Sleep(20 * time.Second)
		for _, l := range []*fakeClient{stuck, all} {
			if !l.isDone() || !l.aborted {
				t.Error("a client that has taken nothing for 40 s has its stream still")
			}
		}
		w.apply(setCommand("busy", "k", "and more"), setCommand("busy", "k", "and on")) // the quiet stream has not looked since
		w.apply(w.trimCommand(w.st.applied().Revision))
		w.apply(setCommand("quiet", "k", "w"))
		synctest.Wait()
		if got, _ := eventIDs(quiet.response()); got != fmt.Sprintf("%d-0", w.st.applied().Revision) || quiet.isDone() {
			t.Errorf("the stream of another namespace has %s", got)
		}
		quiet.stop()
		<-quiet.done
		if n := len(s.store.notifier.topics); n > 0 {
			t.Errorf("%d subjects are watched when nobody listens", n)
		}
	})
}

// TestWatchLimits: streams and waits have places, in all and for each key, and give them back, also when the key is taken away and comes back.
func TestWatchLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", "v"))
		s := newReadOnlyServer(w)
		s.cfg.Limits.MaxStreams, s.cfg.Limits.MaxStreamsPerKey = 3, 2
		const otherKey = "cm_test_other_Qm4xZs8vUc1eRt"
		keys := configKeys(append(slices.Clone(s.cfg.Auth.ApiKeys), keyConfig{Key: otherKey, Name: "Other", Role: "reader"})...)
		s.auth.setKeys(keys)
		open := func(key string, wait bool) *fakeClient {
			path, headers := "/api/v1/audit/app?stale", []string{"X-API-Key", key, "Accept", "text/event-stream"}
			if wait {
				path, headers = keyPath("app", "k")+"?stale&wait=5m", []string{"X-API-Key", key, "If-None-Match", `"1"`}
			}
			l := startRequest(s, path, headers...)
			synctest.Wait()
			return l
		}
		refused := func(what string, l *fakeClient, limit string) {
			t.Helper()
			if a := l.response(); a.slug() != "too-many-requests" || a.header.Get("Retry-After") == "" || !strings.Contains(string(a.body), "("+limit+")") {
				t.Errorf("%s: %v, want a 429 that names %s", what, a, limit)
			}
		}
		for round := range 3 {
			held := []*fakeClient{open(otherKey, false), open(otherKey, true)}
			refused("a key's third stream", open(otherKey, false), "Limits.MaxStreamsPerKey")
			refused("a key's third wait", open(otherKey, true), "Limits.MaxStreamsPerKey")
			held = append(held, open(adminKey, true))
			refused("a fourth stream", open(adminKey, false), "Limits.MaxStreams")
			if a := serveGet(t, s, keyPath("app", "k")+"?stale"); a.status != http.StatusOK {
				t.Errorf("a read beside them: %v", a)
			}
			if round == 1 {
				s.auth.setKeys(keys[:1])
				synctest.Wait()
				if !held[0].isDone() || held[0].aborted || !held[1].isDone() || held[1].response().status != http.StatusUnauthorized {
					t.Errorf("the key is gone; its stream is %v and its wait %v", held[0].response(), held[1].response())
				}
				s.auth.setKeys(keys)
			}
			for _, l := range held {
				if l.isDone() != (round == 1 && l != held[2]) {
					t.Errorf("round %d: it ended: %v", round, l.response())
				}
				l.stop()
				<-l.done
			}
		}
		if s.streams.streams+s.streams.polls+len(s.streams.byKey) > 0 {
			t.Errorf("places are taken when all have gone: %+v", &s.streams)
		}
	})
}

// TestStreamSurvivesRestore: a stream goes on without gap or repeat when the state under it is replaced by a snapshot.
func TestStreamSurvivesRestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		leader, follower := newTestStore(t, t.TempDir()), newTestStore(t, t.TempDir())
		write := func(from, to int, writers ...*testStore) {
			for i := from; i <= to; i++ {
				for _, w := range writers {
					w.apply(setCommand([]string{"app", "other"}[i%2], "k", fmt.Sprint(i)))
				}
			}
		}
		write(1, 20, leader, follower)
		s := newReadOnlyServer(follower)
		all := startRequest(s, "/api/v1/audit?since=0&stale", "Accept", "text/event-stream")
		app := startRequest(s, "/api/v1/audit/app?since=9&stale", "Accept", "text/event-stream")
		synctest.Wait()
		write(21, 60, leader) // these the follower does not hear of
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
		for l, first := range map[*fakeClient]int{all: 1, app: 10} {
			var want []string
			for i := first; i <= 70; i++ {
				if l == all || i%2 == 0 {
					want = append(want, fmt.Sprintf("%d-0", i))
				}
			}
			if got, _ := eventIDs(l.response()); got != strings.Join(want, " ") {
				t.Errorf("got %s, want %s", got, want)
			}
			l.stop()
			<-l.done
		}
	})
}
