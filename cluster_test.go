// Clusters form, choose leaders and pass writes on. Nodes are killed, paused, cut off and restarted, and nothing that was acknowledged is lost.

package main

import (
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// TestFormation: nodes that start one after another form one cluster as soon as a majority is there, and all of them take writes. Without a majority
// nothing is acknowledged, and everybody is told so.
func TestFormation(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, quick, with("Cluster", "RequestTimeout", 2000), with("Cluster", "MaxStaleness", 1000))
	first, second, third := c.nodes[2], c.nodes[0], c.nodes[1]
	first.start()
	until(t, patience, func() error {
		code, st, err := first.status()
		if err == nil && (code != http.StatusServiceUnavailable || st.Status != "not-ready" || st.Reason == "") {
			t.Fatalf("one of three says %d %+v", code, st)
		}
		return err
	})
	if a, err := do("GET", first.url+"/health", "", ""); err != nil || a.status != http.StatusOK {
		t.Errorf("/health of one of three: %v, %v", a, err)
	}
	second.start()
	c.ready()
	want := []entryDoc{second.put(t, "app", "k", "before the third")}
	third.start()
	c.ready()
	for _, n := range c.nodes {
		n.put(t, "app", n.id, "for a moment")
		n.delete(t, "app", n.id)
		want = append(want, n.put(t, "app", n.id, "through "+n.id))
	}
	c.converge()
	for _, n := range c.nodes {
		var got []entryDoc
		for _, e := range want {
			got = append(got, n.get(t, "app", e.Key))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s shows %+v, want %+v", n.id, got, want)
		}
	}

	alone, others := c.roles()
	for _, n := range others {
		n.kill()
	}
	until(t, patience, func() error { // at first it believes that it leads
		a, err := do("PUT", alone.url+keyPath("app", "other"), adminKey, `{"value":"x"}`)
		if err == nil && a.status != http.StatusServiceUnavailable && a.status != http.StatusGatewayTimeout {
			t.Fatalf("a write without a majority: %v", a)
		}
		if err == nil && (a.slug() != "no-leader" || a.header.Get("Retry-After") == "") {
			err = fmt.Errorf("a write without a leader: %v %v", a, a.header)
		}
		return err
	})
	until(t, patience, func() error {
		a, err := do("GET", alone.url+keyPath("app", "k"), readerKey, "")
		if err == nil && a.slug() != "stale-read" {
			err = fmt.Errorf("a read without a majority: %v", a)
		}
		return err
	})
	if got := alone.get(t, "app", "k"); got != want[0] {
		t.Errorf("?stale without a majority: %+v, want %+v", got, want[0])
	}
	if code, st, err := alone.status(); err != nil || code != http.StatusServiceUnavailable || st.Reason == "" {
		t.Errorf("/health/ready without a majority: %d %+v %v", code, st, err)
	}
	for _, n := range others {
		n.start()
	}
	c.ready()
	alone.put(t, "app", "k", "with a majority again")
}

// TestRollingRestart: nodes are stopped and started one after another, and no client is left in doubt about a write that was made.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	// On a busy machine an unplanned election can leave writes in doubt. Such a run proves nothing
	// and is repeated. The test passes only after a run that leaves no write in doubt.
	const attempts = 5
	for range attempts {
		inconclusive := false
		passed := t.Run("attempt", func(t *testing.T) { inconclusive = rollingRestart(t) })
		if !passed || !inconclusive {
			return
		}
	}
	t.Errorf("all %d attempts had unplanned elections and left committed writes in doubt", attempts)
}

// rollingRestart restarts each node of a new cluster under load. A committed write whose client did
// not learn the outcome fails the test, unless an unplanned election makes the run inconclusive.
func rollingRestart(t *testing.T) (inconclusive bool) {
	c := startCluster(t, 3, with("Cluster", "RequestTimeout", 30_000)) // a slow machine leaves nobody in doubt
	_, first, err := c.leader().status()
	if err != nil {
		t.Fatal(err)
	}
	load, terms := startLoad(c, 8), first.Term
	for range rounds(1, 10) {
		for _, n := range c.nodes {
			load.more(50)
			if n == c.leader() {
				terms++
			}
			n.stop()
			load.more(20)
			n.start()
			c.ready()
		}
	}
	load.check()
	_, last, err := c.leader().status()
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range c.nodes[0].trail(t, "load") {
		saw, inDoubt := load.unknown[e.CorrelationID]
		switch {
		case inDoubt && last.Term > terms:
			t.Logf("term %d, want %d: %s was committed, but its client saw %s", last.Term, terms, e.CorrelationID, saw)
			inconclusive = true
		case inDoubt:
			t.Errorf("%s was made, and its client saw %s", e.CorrelationID, saw)
		}
	}
	return inconclusive
}

// TestFaults: whatever happens to the nodes, acknowledged writes stay and are made once, unknown ones can be settled, and consistent
// reads, writes and conditional writes at all nodes could have been answered by a single copy.
func TestFaults(t *testing.T) {
	t.Parallel()
	rng := seeded(t)
	c, ways := newLinked(t, nil, quick, with("Cluster", "RequestTimeout", 2000))
	c.start()
	load := startLoad(c, 12)
	work := func() { // while the fault lasts
		t.Helper()
		load.more(1 + rng.IntN(rounds(50, 200)))
	}
	faults := []struct {
		name string
		do   func(leader *node, others []*node)
	}{
		{"the leader is killed", func(leader *node, _ []*node) {
			leader.kill()
			work()
			leader.start()
		}},
		{"all are killed", func(*node, []*node) {
			for _, n := range c.nodes {
				n.signal(syscall.SIGKILL)
			}
			for _, n := range c.nodes {
				n.kill() // waits for its end
				n.start()
			}
		}},
		{"the leader is paused", func(leader *node, others []*node) {
			leader.pause()
			elected(t, others)
			work()
			leader.resume()
		}},
		{"the followers are paused", func(leader *node, others []*node) {
			for _, n := range others {
				n.pause()
			}
			until(t, patience, func() error {
				code, st, err := leader.status()
				if err == nil && (code == http.StatusOK || st.Role == "leader") {
					err = fmt.Errorf("without followers %s is %d %+v", leader.id, code, st)
				}
				return err
			})
			for _, n := range others {
				n.resume()
			}
		}},
		{"the leader is cut off", func(leader *node, others []*node) {
			ways.cut(leader, true)
			elected(t, others)
			work()
			ways.cut(leader, false)
		}},
		{"the leader is not heard", func(leader *node, others []*node) {
			hold := func(held bool) {
				for _, n := range others {
					ways.of(leader, n).hold(calls, held)
					ways.of(n, leader).hold(replies, held)
				}
			}
			hold(true)
			elected(t, others)
			work()
			hold(false)
		}},
		{"the leader and a follower do not hear each other", func(leader *node, others []*node) {
			hold := func(held bool) {
				for _, l := range []*link{ways.of(leader, others[0]), ways.of(others[0], leader)} {
					l.set(func() { l.held = [2]bool{held, held} })
				}
			}
			hold(true)
			work()
			hold(false)
		}},
	}
	for range rounds(1, 10) {
		for _, i := range rng.Perm(len(faults)) {
			work()
			start := time.Now()
			faults[i].do(c.roles())
			c.ready()
			t.Logf("%s: all are ready again after %v", faults[i].name, time.Since(start).Round(time.Millisecond))
		}
	}
	work()
	load.check()
}

// footprint is what a node takes of its machine.
func (n *node) footprint(tb testing.TB) map[string]int64 {
	tb.Helper()
	f, proc := map[string]int64{}, fmt.Sprintf("/proc/%d", n.cmd.Process.Pid)
	status, err := os.ReadFile(proc + "/status")
	if err != nil {
		tb.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		if name, value, _ := strings.Cut(line, ":"); name == "RssAnon" || name == "Threads" {
			f[name], err = strconv.ParseInt(strings.Fields(value)[0], 10, 64) // RssAnon in KiB, as the files below
		}
	}
	fds, err := os.ReadDir(proc + "/fd")
	if err != nil {
		tb.Fatal(err)
	}
	f["descriptors"] = int64(len(fds))
	said := strings.Count(n.logged(), goroutinesLine)
	n.signal(syscall.SIGUSR1)
	until(tb, patience, func() error {
		log := n.logged()
		line, _, whole := strings.Cut(log[max(strings.LastIndex(log, goroutinesLine), 0):], "\n")
		if !whole || strings.Count(log, goroutinesLine) == said {
			return fmt.Errorf("%s does not say how many goroutines it has", n.id)
		}
		f["goroutines"], err = strconv.ParseInt(strings.TrimPrefix(line, goroutinesLine), 10, 64)
		return err
	})
	for name, pattern := range map[string]string{"state.db": "state.db", "raft.db": "raft.db", "snapshots": "snapshots/*/*"} {
		files, _ := filepath.Glob(filepath.Join(n.data, pattern))
		for _, path := range files {
			if info, err := os.Stat(path); err == nil { // snapshots come and go
				f[name] += info.Size() >> 10
			}
		}
	}
	return f
}

// TestSoak: under load for ten minutes, with streams that come and go, nothing grows but the trail. CONFMAN_SOAK=1m tries it out.
func TestSoak(t *testing.T) {
	long(t)
	length := 10 * time.Minute
	if s := os.Getenv("CONFMAN_SOAK"); s != "" {
		var err error
		if length, err = time.ParseDuration(s); err != nil {
			t.Fatal(err)
		}
	}
	c := startCluster(t, 3)
	load := startLoad(c, 8)
	load.more(1)
	c.converge() // so that every node has the namespace
	quit, streams := make(chan struct{}), sync.WaitGroup{}
	for i := range 12 {
		streams.Go(func() {
			for n := c.nodes[i%3]; ; {
				select {
				case <-quit:
					return
				default:
				}
				s, a, err := openStream(n, "load", "")
				if err == nil && s == nil && a.status == http.StatusServiceUnavailable {
					time.Sleep(20 * time.Millisecond) // the pace of the question: an election may come at any time
					continue
				}
				if s == nil {
					t.Errorf("a stream at %s: %v, %v", n.id, a, err)
					return
				}
				for range 100 * (i + 1) {
					if _, err := s.next(); err != nil {
						t.Errorf("a stream at %s: %v", n.id, err)
						return
					}
				}
				s.close()
			}
		})
	}

	// The peaks of the second fifth and of the last one are compared, because collections and snapshots make waves.
	peaks := map[string][2]int64{}
	for start := time.Now(); time.Since(start) < length; time.Sleep(length / 100) {
		part := int(5 * time.Since(start) / length)
		for _, n := range c.nodes {
			for what, size := range n.footprint(t) {
				p := peaks[n.id+" "+what]
				if part == 1 {
					p[0] = max(p[0], size)
				} else if part == 4 {
					p[1] = max(p[1], size)
				}
				peaks[n.id+" "+what] = p
			}
		}
	}
	close(quit)
	streams.Wait()
	load.end()
	for what, p := range peaks {
		t.Logf("%s: %d, then %d", what, p[0], p[1])
		id, what, _ := strings.Cut(what, " ")
		most := map[string]int64{
			"RssAnon": p[0]*5/4 + 32<<10, "Threads": p[0] + 8, "descriptors": p[0] + 16, "goroutines": p[0]*5/4 + 32,
			"raft.db": 256 << 10, "snapshots": 3*peaks[id+" state.db"][1] + 32<<10, "state.db": math.MaxInt64,
		}[what]
		if p[1] > most {
			t.Errorf("%s: %s grew from %d to %d", id, what, p[0], p[1])
		}
	}
	c.verify()
}
