// The way of a write to the leader, and what becomes of writes whose outcome nobody was told.

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestUnknown: a write that its sender has given up is not made later, one whose answer is lost is made once, and the trail says which it was.
func TestUnknown(t *testing.T) {
	t.Parallel()
	// An election takes longer than the pause.
	c, ways := newLinked(t, nil, with("Cluster", "RequestTimeout", electionTimeout), with("Cluster", "LowerElectionTimeout", electionTimeout*5/2))
	c.start()
	path, put := keyPath("app", "k"), `{"value":"v"}`
	c.leader().put(t, "app", "k", "there")
	// told expects the answer to a write to be one of some problems, and to say what that means for the write.
	told := func(t *testing.T, id string, p *pending, slugs ...string) {
		t.Helper()
		a, err := p.answer()
		if err != nil {
			t.Fatal(err)
		}
		outcome := "not-applied"
		if a.slug() == "outcome-unknown" {
			outcome = "unknown"
		}
		if !slices.Contains(slugs, a.slug()) || !strings.Contains(string(a.body), `"outcome":"`+outcome+`"`) {
			t.Errorf("%s: %v, want one of %v", id, a, slugs)
		}
	}

	t.Run("the answer is lost", func(t *testing.T) {
		leader, followers := c.roles()
		f := followers[0]
		way := ways.of(f, leader)
		for i, m := range []struct {
			method  string
			headers []string
		}{
			{"PUT", nil},
			{"DELETE", nil},
			{"PUT", []string{"Idempotency-Key", "1"}}, // with these Go's transport would send it again
			{"DELETE", []string{"X-Idempotency-Key", "2"}},
		} {
			id := fmt.Sprintf("lost-%d", i)
			f.put(t, "app", "warm", id) // so that there is a connection that can be used again
			way.hold(replies, true)
			p := newPending(t, f)
			p.send(m.method, path, put, append([]string{"X-Correlation-Id", id}, m.headers...)...)
			until(t, patience, func() error {
				if len(leader.items(t, "/api/v1/audit/app", url.Values{"correlationId": {id}, "stale": {""}})) == 0 {
					return fmt.Errorf("%s is not made", id)
				}
				return nil
			})
			way.snap()
			way.hold(replies, false)
			told(t, id, p, "outcome-unknown")
			if events := settle(t, f, "app", id); len(events) != 1 {
				t.Errorf("%s is in the trail %d times", id, len(events))
			}
		}
	})

	t.Run("the leader stands still", func(t *testing.T) {
		leader, followers := c.roles()
		f := followers[0]
		leader.put(t, "app", "k", "there")
		writes := []struct{ method, path, body string }{
			{"PUT", path, `{"value":"given up"}`},
			{"DELETE", path, ""},
			{"PATCH", "/api/v1/config/app", `{"k":"given up"}`},
			{"PUT", "/api/v1/namespaces/app", `{"owner":"given up"}`},
		}
		// The follower needs as many connections to the leader, or the writes would not come into the leader's sockets.
		way := ways.of(f, leader)
		way.hold(replies, true)
		var sent []*pending
		for range writes {
			p := newPending(t, f)
			p.send("PUT", path, put)
			sent = append(sent, p)
		}
		until(t, patience, func() error {
			if got := way.holds(replies); got < len(sent) {
				return fmt.Errorf("%d writes are on their way", got)
			}
			return nil
		})
		way.hold(replies, false)
		for _, p := range sent {
			if _, err := p.answer(); err != nil {
				t.Fatal(err)
			}
		}

		leader.pause()
		for i, w := range writes {
			sent[i].send(w.method, w.path, w.body, "X-Correlation-Id", fmt.Sprintf("given-up-%d", i))
		}
		for i, p := range sent {
			told(t, fmt.Sprintf("given-up-%d", i), p, "outcome-unknown", "unavailable", "no-leader")
		}
		leader.resume()
		c.ready()
		for i := range writes {
			for _, n := range c.nodes {
				if events := settle(t, n, "app", fmt.Sprintf("given-up-%d", i)); len(events) > 0 {
					t.Errorf("given up, and in the trail: %+v", events)
				}
			}
		}
	})

	t.Run("the body comes too late", func(t *testing.T) {
		var sent []*pending
		for i, n := range c.nodes {
			p := newPending(t, n)
			p.send("PUT", path, "", "X-Correlation-Id", fmt.Sprintf("too-late-%d", i), "Content-Length", strconv.Itoa(len(put)), "Expect", "100-continue")
			if a, err := p.answer(); err != nil || a.status != http.StatusContinue { // its time has begun
				t.Fatal(a, err)
			}
			sent = append(sent, p)
		}
		time.Sleep(c.requestTimeout() + 100*time.Millisecond)
		for i, p := range sent {
			p.write(put)
			told(t, fmt.Sprintf("too-late-%d", i), p, "unavailable")
		}
	})

	t.Run("no majority confirms it yet", func(t *testing.T) {
		leader, others := c.roles()
		hold := func(held bool) {
			for _, n := range others {
				ways.of(leader, n).hold(calls, held)
			}
		}
		hold(true)
		write := newPending(t, leader)
		write.send("PUT", path, put, "X-Correlation-Id", "in-the-log")
		told(t, "in-the-log", write, "outcome-unknown")
		var settling []*pending
		for _, n := range c.nodes {
			p := newPending(t, n)
			p.send("GET", "/api/v1/audit/app?consistent&correlationId=in-the-log", "")
			settling = append(settling, p)
		}
		hold(false)

		found := map[int]bool{} // numbers of events
		for _, p := range settling {
			a, err := p.answer()
			if err != nil {
				t.Fatal(err)
			}
			if a.status == http.StatusOK {
				found[strings.Count(string(a.body), `"correlationId":"in-the-log"`)] = true
			}
		}
		c.ready()
		for _, n := range c.nodes {
			found[len(settle(t, n, "app", "in-the-log"))] = true
		}
		if len(found) != 1 || found[2] {
			t.Errorf("a write is settled in different ways, with these numbers of events: %v", found)
		}
	})

	t.Run("there is no way to the leader", func(t *testing.T) {
		leader, followers := c.roles()
		f := followers[0]
		way := ways.of(f, leader)
		way.ln.Close()
		way.snap()
		until(t, patience, func() error { // a connection that it still has is found broken first
			a, err := do("PUT", f.url+path, adminKey, put)
			if err == nil && a.slug() != "unavailable" {
				err = fmt.Errorf("a write that cannot reach the leader: %v", a)
			}
			return err
		})
	})

	for _, e := range c.leader().trail(t, "") {
		if strings.HasPrefix(e.CorrelationID, "given-up") || strings.HasPrefix(e.CorrelationID, "too-late") {
			t.Errorf("given up, and in the trail at the end: %s", e.raw)
		}
	}
}

// TestDeadlines: a write that is passed on says by the leader's clock when its sender gives it up, however far apart the two clocks
// are. The leader believes that, but gives no write more time than RequestTimeout.
func TestDeadlines(t *testing.T) {
	t.Parallel()
	s := newReader(newWriter(t, t.TempDir()))
	timeout := s.cfg.requestTimeout()
	for _, m := range []struct {
		name     string
		deadline string // the header
		believed bool
	}{
		{"none", "", false},
		{"an earlier one", strconv.FormatInt(time.Now().Add(timeout/2).UnixNano(), 10), true},
		{"one that is over", strconv.FormatInt(time.Now().Add(-time.Hour).UnixNano(), 10), true},
		{"a later one", strconv.FormatInt(time.Now().Add(time.Hour).UnixNano(), 10), false},
		{"no number", "soon", false},
	} {
		r := httptest.NewRequest("PUT", keyPath("app", "k"), nil)
		r.Header.Set("Confman-Deadline", m.deadline)
		c := s.newCall(httptest.NewRecorder(), r)
		want := c.start.Add(timeout).UnixNano()
		if m.believed {
			want, _ = strconv.ParseInt(m.deadline, 10, 64) // made above
		}
		if got := c.deadline().UnixNano(); got != want {
			t.Errorf("%s: the deadline is %v off", m.name, time.Duration(got-want))
		}
	}

	passed := make(chan string, 1)
	leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		passed <- r.Header.Get("Confman-Deadline")
		w.WriteHeader(http.StatusConflict) // behind a success this node would wait for the revision
	}))
	defer leader.Close()
	s.node.network = &network{}
	s.node.network.writes.Store(&http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", leader.Listener.Addr().String())
	}})
	for _, ahead := range []time.Duration{time.Hour, -time.Hour} {
		here := time.Now()
		there := here.Add(ahead)
		s.node.fresh.clock.Store(&clockReading{"node2", there.UnixNano(), here})
		c := s.newCall(httptest.NewRecorder(), httptest.NewRequest("PUT", keyPath("app", "k"), strings.NewReader(`{"value":"v"}`)))
		c.route = &route{role: admin}
		if err := s.forward(c, "node2"); err != nil {
			t.Fatal(err)
		}
		want := there.Add(c.start.Sub(here) + timeout).UnixNano()
		if got, err := strconv.ParseInt(<-passed, 10, 64); err != nil || got != want {
			t.Errorf("of a leader whose clock is %v ahead: the deadline is %v off (%v)", ahead, time.Duration(got-want), err)
		}
	}
	// Another node's clock says nothing of this leader's, and neither does a reading of long ago.
	for leader, age := range map[string]time.Duration{"node3": 0, "node2": time.Minute} {
		s.node.fresh.clock.Store(&clockReading{"node2", 0, time.Now().Add(-age)})
		if nanos, err := s.node.fresh.leaderTime(t.Context(), leader, time.Now()); !errors.Is(err, errNoLeader) {
			t.Errorf("of %s, by a reading of node2's clock %v ago: %d, %v", leader, age, nanos, err)
		}
	}
}

// TestPassedOn: what the leader takes, it takes from a follower that passes it on: a head that is as large as allowed, and many
// writes at once. They push nobody's connections out of the leader's Raft port.
func TestPassedOn(t *testing.T) {
	t.Parallel()
	c := common(t)
	leader, followers := c.roles()
	follower := followers[0]
	head := []string{"X-API-Key: " + adminKey}
	for range 16000 { // net/http writes each of them with a space more
		head = append(head, "a:")
	}
	for _, n := range []*node{leader, follower} {
		until(t, patience, func() error {
			r := &rawRequest{node: n, method: "PUT", target: keyPath("passed-on", n.id), header: head, body: []byte(`{"value":"v"}`)}
			a, err := r.send()
			if err == nil && a.status/100 != 2 {
				err = fmt.Errorf("at %s: %v", n.id, a)
			}
			return err
		})
	}
	_, before, err := follower.status()
	if err != nil {
		t.Fatal(err)
	}
	const clients = 2 * maxUnknown
	refused := make(chan string, clients)
	var all sync.WaitGroup
	for i := range clients {
		all.Go(func() {
			began := time.Now()
			a, err := do("PUT", follower.url+keyPath("passed-on", "k"), adminKey, fmt.Sprintf(`{"value":"%d"}`, i))
			if (err != nil || a.status/100 != 2) && time.Since(began) < c.requestTimeout() {
				refused <- fmt.Sprint(a, err)
			}
		})
	}
	all.Wait()
	_, after, err := follower.status()
	if err != nil {
		t.Fatal(err)
	}
	if len(refused) > 0 && after.Term == before.Term { // an election may come at any time
		t.Errorf("%d of %d writes at once are refused, the first with %s", len(refused), clients, <-refused)
	}
}
