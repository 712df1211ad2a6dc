// Tests of forwarding writes to the leader.

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestForwardDeadline checks that a forwarded write carries its deadline on the leader's clock,
// regardless of clock skew. The leader honors it, up to RequestTimeout.
func TestForwardDeadline(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	timeout := s.cfg.requestTimeout()
	for _, m := range []struct {
		name     string
		deadline string // value of Confman-Deadline
		honored  bool
	}{
		{"none", "", false},
		{"earlier", strconv.FormatInt(time.Now().Add(timeout/2).UnixNano(), 10), true},
		{"expired", strconv.FormatInt(time.Now().Add(-time.Hour).UnixNano(), 10), true},
		{"later", strconv.FormatInt(time.Now().Add(time.Hour).UnixNano(), 10), false},
		{"not a number", "soon", false},
	} {
		r := httptest.NewRequest("PUT", keyPath("app", "k"), nil)
		r.Header.Set("Confman-Deadline", m.deadline)
		c := s.newRequest(httptest.NewRecorder(), r)
		want := c.start.Add(timeout).UnixNano()
		if m.honored {
			want, _ = strconv.ParseInt(m.deadline, 10, 64)
		}
		if got := c.deadline().UnixNano(); got != want {
			t.Errorf("%s: deadline is off by %v", m.name, time.Duration(got-want))
		}
	}

	deadlines := make(chan string, 1)
	leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		deadlines <- r.Header.Get("Confman-Deadline")
		w.WriteHeader(http.StatusConflict) // on success, the follower would wait for the revision
	}))
	defer leader.Close()
	s.node.network = &network{}
	s.node.network.forwardTransport.Store(&http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", leader.Listener.Addr().String())
	}})
	for _, ahead := range []time.Duration{time.Hour, -time.Hour} {
		localNow := time.Now()
		leaderNow := localNow.Add(ahead)
		s.node.readIndex.lastClockReading.Store(&clockReading{"node2", leaderNow.UnixNano(), localNow})
		c := s.newRequest(httptest.NewRecorder(), httptest.NewRequest("PUT", keyPath("app", "k"), strings.NewReader(`{"value":"v"}`)))
		c.route = &route{role: admin}
		if err := s.forward(c, "node2"); err != nil {
			t.Fatal(err)
		}
		want := leaderNow.Add(c.start.Sub(localNow) + timeout).UnixNano()
		if got, err := strconv.ParseInt(<-deadlines, 10, 64); err != nil || got != want {
			t.Errorf("leader's clock %v ahead: deadline is off by %v (error %v)", ahead, time.Duration(got-want), err)
		}
	}
	// A reading from another node, or an old one, must not be used.
	for leader, age := range map[string]time.Duration{"node3": 0, "node2": time.Minute} {
		s.node.readIndex.lastClockReading.Store(&clockReading{"node2", 0, time.Now().Add(-age)})
		if nanos, err := s.node.readIndex.leaderTime(t.Context(), leader, time.Now()); !errors.Is(err, errNoLeader) {
			t.Errorf("leader %s, reading of node2 from %v ago: got %d, %v; want errNoLeader", leader, age, nanos, err)
		}
	}
}

// TestForwardLimits checks that forwarding accepts whatever the leader accepts directly: headers of
// the maximum size, and many concurrent writes. A burst must not evict other handshakes on the
// leader's Raft port.
func TestForwardLimits(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	leader, followers := c.roles()
	follower := followers[0]
	header := []string{"X-API-Key: " + adminKey}
	for range 16000 { // net/http adds a space to each of these
		header = append(header, "a:")
	}
	for _, n := range []*node{leader, follower} {
		eventually(t, waitTimeout, func() error {
			r := &rawRequest{node: n, method: "PUT", target: keyPath("passed-on", n.id), header: header, body: []byte(`{"value":"v"}`)}
			resp, err := r.send()
			if err == nil && resp.status/100 != 2 {
				err = fmt.Errorf("PUT on %s: got %v, want success", n.id, resp)
			}
			return err
		})
	}
	_, before, err := follower.status()
	if err != nil {
		t.Fatal(err)
	}
	const clients = 2 * maxHandshakes
	failures := make(chan string, clients)
	var wg sync.WaitGroup
	for i := range clients {
		wg.Go(func() {
			start := time.Now()
			resp, err := do("PUT", follower.url+keyPath("passed-on", "k"), adminKey, fmt.Sprintf(`{"value":"%d"}`, i))
			if (err != nil || resp.status/100 != 2) && time.Since(start) < c.requestTimeout() {
				failures <- fmt.Sprint(resp, err)
			}
		})
	}
	wg.Wait()
	_, after, err := follower.status()
	if err != nil {
		t.Fatal(err)
	}
	if len(failures) > 0 && after.Term == before.Term { // an election can happen at any time
		t.Errorf("%d of %d concurrent writes failed; the first got %s", len(failures), clients, <-failures)
	}
}
