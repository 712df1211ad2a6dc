//go:build integration

// Cluster fault scenarios that are too slow for the default suite, or need network namespaces.

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"
)

// resourceUsage is what a node takes of its machine.
func (n *node) resourceUsage(tb testing.TB) map[string]int64 {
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
	said := strings.Count(n.logOutput(), goroutineCountPrefix)
	n.signal(syscall.SIGUSR1)
	eventually(tb, waitTimeout, func() error {
		log := n.logOutput()
		line, _, whole := strings.Cut(log[max(strings.LastIndex(log, goroutineCountPrefix), 0):], "\n")
		if !whole || strings.Count(log, goroutineCountPrefix) == said {
			return fmt.Errorf("%s does not say how many goroutines it has", n.id)
		}
		f["goroutines"], err = strconv.ParseInt(strings.TrimPrefix(line, goroutineCountPrefix), 10, 64)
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
	optIn(t, "CONFMAN_LONG")
	length := 10 * time.Minute
	if s := os.Getenv("CONFMAN_SOAK"); s != "" {
		var err error
		if length, err = time.ParseDuration(s); err != nil {
			t.Fatal(err)
		}
	}
	c := startCluster(t, 3)
	load := startWorkload(c, 8)
	load.awaitWrites(1)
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
			for what, size := range n.resourceUsage(t) {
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
	load.stop()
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
	c.verifyAuditLogs()
}

// TestPausedLeader pauses the leader with requests in its sockets, again and again, while another leads. What it reads when it goes
// on, and hears of its successor at the same moment, gives no stale answers and does not make the nodes differ. TestFaults does the
// same a few times.
func TestPausedLeader(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	load := startWorkload(c, 48)
	for range 100 {
		old := c.leader()
		old.pause()
		load.awaitWrites(50)
		old.resume()
		c.waitReady()
	}
	load.check()

	c.followers()[0].pause()
	c.leader().stop() // a node that hangs does not keep it
}

// inNetworkNamespace runs a test again in a process with a network of its own. It returns false where the test has run there already.
func inNetworkNamespace(t *testing.T) (inside bool) {
	t.Helper()
	if os.Getenv("TEST_NETWORK") != "" {
		runOrFail(t, "ip", "link", "set", "lo", "up")
		return true
	}
	if os.Geteuid() != 0 {
		t.Fatal("needs root: it makes networks")
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("unshare", "-n", exe, "-test.run", "^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), "TEST_NETWORK=own")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return false
}

// The addresses of a machine, and of the other end of its cable, where the tests are.
const (
	testAddress   = "10.9.0.1"
	remoteAddress = "10.9.0.2"
	newAddress    = "10.9.0.3"
)

// A remoteHost has a network of its own and a cable to that of the tests.
type remoteHost struct {
	tb  testing.TB
	pid string // of a process there
}

func newRemoteHost(t *testing.T) *remoteHost {
	t.Helper()
	holder := exec.Command("unshare", "-n", "sleep", "infinity")
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { holder.Process.Kill(); holder.Wait() })
	m := &remoteHost{t, strconv.Itoa(holder.Process.Pid)}
	eventually(t, waitTimeout, func() error {
		own, err := os.Readlink("/proc/self/ns/net")
		there, err2 := os.Readlink("/proc/" + m.pid + "/ns/net")
		if own == there {
			return errors.New("the machine has no network yet")
		}
		return errors.Join(err, err2)
	})
	if out, err := exec.Command("ip", "link", "add", "name", "near", "type", "veth", "peer", "name", "far").CombinedOutput(); err != nil {
		t.Fatalf("needs a kernel with veth: %v: %s", err, out)
	}
	runOrFail(t, "ip", "link", "set", "far", "netns", m.pid)
	runOrFail(t, "ip", "address", "add", testAddress+"/24", "dev", "near")
	runOrFail(t, "ip", "link", "set", "near", "up")
	m.run("ip", "link", "set", "lo", "up")
	m.run("ip", "address", "add", remoteAddress+"/24", "dev", "far")
	m.run("ip", "link", "set", "far", "up")
	return m
}

// run runs a command on the machine.
func (m *remoteHost) run(args ...string) string {
	m.tb.Helper()
	return runOrFail(m.tb, "nsenter", append([]string{"--net=/proc/" + m.pid + "/ns/net"}, args...)...)
}

// throttle limits what the tests' end of the cable sends.
func (m *remoteHost) throttle(rate string) {
	m.tb.Helper()
	out, err := exec.Command("tc", "qdisc", "replace", "dev", "near", "root", "tbf", "rate", rate, "burst", "64kb", "latency", "100ms").CombinedOutput()
	if err != nil {
		m.tb.Fatalf("needs a kernel with tbf: %v: %s", err, out)
	}
}

// startWithRemoteNode starts three nodes, the last one on another machine.
func startWithRemoteNode(t *testing.T) (c *cluster, m *remoteHost, far *node) {
	t.Helper()
	m = newRemoteHost(t)
	c = newCluster(t, 3)
	far = c.nodes[2]
	for _, n := range c.nodes {
		address := testAddress
		if n == far {
			address = remoteAddress
		}
		n.setAddress(address)
	}
	c.writeAddresses()

	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	far.exe = filepath.Join(c.dir, "far")
	script := fmt.Sprintf("#!/bin/sh\nexec nsenter --net=/proc/%s/ns/net %s \"$@\"\n", m.pid, exe)
	if err := os.WriteFile(far.exe, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	c.start()
	return c, m, far
}

// setAddress gives a node another address.
func (n *node) setAddress(address string) {
	api, raft := n.ports()
	n.api, n.raft = hostPort(address, api), hostPort(address, raft)
	n.url = "http://" + n.api
}

// localLeader returns a node that leads and is not the far one.
func localLeader(t *testing.T, c *cluster, far *node) *node {
	t.Helper()
	if leader := c.leader(); leader != far {
		return leader
	}
	c.nodes[0].moveLeader(t, c.nodes[0])
	return c.nodes[0]
}

// TestSlowNetwork: a node behind a line of 20 Mbit/s catches up with 66 values of 900 kB that were written while it was off.
func TestSlowNetwork(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	if !inNetworkNamespace(t) {
		return
	}
	c, m, far := startWithRemoteNode(t)
	leader := localLeader(t, c, far)
	far.stop()
	for i := range 66 {
		leader.put(t, "large", fmt.Sprint("k", i), strings.Repeat("x", 900_000))
	}
	m.throttle("20mbit")
	far.start()
	eventually(t, 4*waitTimeout, func() error {
		_, st, err := far.status()
		if err != nil || st.Revision < 66 {
			return fmt.Errorf("%s is at revision %d (%v)", far.id, st.Revision, err)
		}
		return nil
	})
	eventually(t, waitTimeout, far.checkReady)
}

// TestPowerCutInSnapshot: a machine loses its power while it receives a snapshot, and is back soon at another address. It does not wait until the leader's
// connection to the old one ends by itself, which takes a quarter of an hour.
func TestPowerCutInSnapshot(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	c, m, far := startWithRemoteNode(t)
	leader := localLeader(t, c, far)
	far.stop()
	// More entries than raft keeps behind a snapshot, and as many bytes as make it take one.
	for i := range 1200 {
		leader.put(t, "many", fmt.Sprint("k", i), strings.Repeat("x", 60_000))
	}
	eventually(t, waitTimeout, func() error {
		if !strings.Contains(leader.logOutput(), "compacting logs") {
			return errors.New("the leader has its whole log")
		}
		return nil
	})
	m.throttle("10mbit")
	far.start()
	eventually(t, waitTimeout, func() error {
		if files, _ := filepath.Glob(filepath.Join(far.data, "snapshots", "*.tmp")); files == nil {
			return errors.New("no snapshot is on its way")
		}
		return nil
	})

	// Nothing leaves the machine any more, so the leader's end of the connection does not learn that it has ended. The kernel still sends to the old address.
	_, hardware, _ := strings.Cut(m.run("ip", "-o", "link", "show", "far"), "link/ether ")
	hardware, _, _ = strings.Cut(hardware, " ")
	m.run("ip", "link", "set", "far", "down")
	far.kill()
	m.run("ip", "address", "flush", "dev", "far")
	m.run("ip", "address", "add", newAddress+"/24", "dev", "far")
	m.run("ip", "link", "set", "far", "up")
	runOrFail(t, "ip", "neighbour", "replace", remoteAddress, "lladdr", hardware, "nud", "permanent", "dev", "near")
	m.throttle("10gbit")

	far.setAddress(newAddress)
	c.writeAddresses()
	far.start()
	eventually(t, 30*time.Second, far.checkReady) // ten of them pass until the leader gives the old connection up, and few more
	if _, st, err := far.status(); err != nil || st.Revision < 1200 {
		t.Errorf("%s is ready with revision %d, %v", far.id, st.Revision, err)
	}
}

// TestElectionsUnderLoad checks that no healthy follower takes itself to be ahead of its leader.
func TestElectionsUnderLoad(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections, withConfig("Cluster", "MaxStaleness", 100)) // a read index every 20 ms
	load := startWorkload(c, 8)
	for i := range rounds(4, 40) {
		load.awaitWrites(50)
		target := c.nodes[i%3]
		do("POST", target.url+"/api/v1/cluster/leader", adminKey, `{"node":"`+target.id+`"}`) // may lose a race with an election
	}
	load.check()
	if live := c.live(); len(live) != 3 {
		t.Errorf("only %d nodes are still running", len(live))
	}
}

// TestCLIReadsLatest: a read sees what somebody has changed a moment ago, at any node. Without a leader it takes what a node has, and says how old that can be.
func TestCLIReadsLatest(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, withConfig("Cluster", "MaxStaleness", 60_000))
	reads := rounds(60, 10_000)
	took := make([]time.Duration, reads)
	var old atomic.Int32 // how many answers said that they may be old
	var shells []*shell
	for _, n := range c.nodes {
		shells = append(shells, newShell(t, adminKey, n))
	}
	var all errgroup.Group
	all.SetLimit(2 * runtime.GOMAXPROCS(0))
	for i := range reads {
		all.Go(func() error {
			writer, reader := c.nodes[i%3], i/3%3
			ns, value := fmt.Sprint("read-newest-", i/9), fmt.Sprint(i) // most are there already
			key := fmt.Sprint("K", i%9)
			writer.put(t, ns, key, "before")
			writer.put(t, ns, key, value)

			began := time.Now()
			code, out, log := shells[reader].run("", "get", ns, key)
			took[i] = time.Since(began)
			saysOld := benignNotes.MatchString(log)
			if saysOld {
				old.Add(1)
			}
			if !saysOld && (code != 0 || out != value) {
				t.Errorf("right after a change at %s, get at %s ends with %d, %q, %s", writer.id, c.nodes[reader].id, code, out, log)
			}
			return nil
		})
		if i%1000 == 999 { // the leader may change at any time
			c.leader().request(t, "POST", "/api/v1/cluster/leader", `{"node":"`+c.followers()[0].id+`"}`)
		}
	}
	all.Wait()
	slices.Sort(took)
	t.Logf("%d reads took %v in the middle, 99%% at most %v, all at most %v; %d said that they may be old", reads, took[reads/2], took[reads*99/100], took[reads-1], old.Load())

	leader, followers := c.roles()
	other := followers[0]
	s := newShell(t, adminKey, other)
	leader.put(t, "read-new", "A", "1")
	if code, out, log := s.run("", "get", "read-new"); !benignNotes.MatchString(log) && (code != 0 || out != "A=1\n") {
		t.Errorf("of a new namespace get prints %q, %s", out, log)
	}
	c.converge()
	if code, out := s.runInTerminal(nil, "get", "read-new", "A"); code != 0 || benignNotes.ReplaceAllString(strings.ReplaceAll(out, "\r", ""), "") != "1\n" {
		t.Errorf("get on a terminal: exit status %d, %q", code, out)
	}

	for _, n := range c.nodes {
		if n.id != other.id {
			n.stop()
		}
	}
	for args, want := range map[string]string{
		"log read-new -json": `"newValue":"1"`, "get read-new": "A=1\n", "get read-new A": "1", "get read-new,read-new": "A=1\n", "get read-newer": "", "get read-new NONE": "",
	} {
		all.Go(func() error {
			code, out, log := s.run("", strings.Fields(args)...)
			said := strings.Count(log, "\n")
			if (code == 0) != (want != "") || !strings.Contains(out, want) || said != 1+code || !benignNotes.MatchString(log) {
				t.Errorf("without a leader %s ends with %d, %q, %q", args, code, out, log)
			}
			return nil
		})
	}
	all.Wait()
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
	c := startCluster(t, 3, withConfig("Cluster", "RequestTimeout", 30_000)) // a slow machine leaves nobody in doubt
	_, first, err := c.leader().status()
	if err != nil {
		t.Fatal(err)
	}
	load, terms := startWorkload(c, 8), first.Term
	for range rounds(1, 10) {
		for _, n := range c.nodes {
			load.awaitWrites(50)
			if n == c.leader() {
				terms++
			}
			n.stop()
			load.awaitWrites(20)
			n.start()
			c.waitReady()
		}
	}
	load.check()
	_, last, err := c.leader().status()
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range c.nodes[0].auditLog(t, "load") {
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
	rng := seededRand(t)
	c, ways := newLinkedCluster(t, nil, fastElections, withConfig("Cluster", "RequestTimeout", 2000))
	c.start()
	load := startWorkload(c, 12)
	work := func() { // while the fault lasts
		t.Helper()
		load.awaitWrites(1 + rng.IntN(rounds(50, 200)))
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
			waitForLeader(t, others)
			work()
			leader.resume()
		}},
		{"the followers are paused", func(leader *node, others []*node) {
			for _, n := range others {
				n.pause()
			}
			eventually(t, waitTimeout, func() error {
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
			ways.partition(leader, true)
			waitForLeader(t, others)
			work()
			ways.partition(leader, false)
		}},
		{"the leader is not heard", func(leader *node, others []*node) {
			hold := func(held bool) {
				for _, n := range others {
					ways.between(leader, n).block(outbound, held)
					ways.between(n, leader).block(inbound, held)
				}
			}
			hold(true)
			waitForLeader(t, others)
			work()
			hold(false)
		}},
		{"the leader and a follower do not hear each other", func(leader *node, others []*node) {
			hold := func(held bool) {
				for _, l := range []*link{ways.between(leader, others[0]), ways.between(others[0], leader)} {
					l.update(func() { l.blocked = [2]bool{held, held} })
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
			c.waitReady()
			t.Logf("%s: all are ready again after %v", faults[i].name, time.Since(start).Round(time.Millisecond))
		}
	}
	work()
	load.check()
}

// block holds back one direction, or lets it go.
func (l *link) block(way int, held bool) { l.update(func() { l.blocked[way] = held }) }

// blockRequests keeps from a node the calls that stops picks, or none if it is nil.
func (ls links) blockRequests(n *node, stops func(call []byte) bool) {
	for ids, l := range ls {
		if ids[1] == n.id {
			l.update(func() { l.blockIf = stops })
		}
	}
}

// TestUnknownOutcome: a write that its sender has given up is not made later, one whose answer is lost is made once, and the trail says which it was.
func TestUnknownOutcome(t *testing.T) {
	t.Parallel()
	// An election takes longer than the pause.
	c, ways := newLinkedCluster(t, nil, withConfig("Cluster", "RequestTimeout", electionTimeout), withConfig("Cluster", "LowerElectionTimeout", electionTimeout*5/2))
	c.start()
	path, put := keyPath("app", "k"), `{"value":"v"}`
	c.leader().put(t, "app", "k", "there")
	// told expects the answer to a write to be one of some problems, and to say what that means for the write.
	told := func(t *testing.T, id string, p *rawConn, slugs ...string) {
		t.Helper()
		a, err := p.response()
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
		way := ways.between(f, leader)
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
			way.block(inbound, true)
			p := newRawConn(t, f)
			p.send(m.method, path, put, append([]string{"X-Correlation-Id", id}, m.headers...)...)
			eventually(t, waitTimeout, func() error {
				if len(leader.listAll(t, "/api/v1/audit/app", url.Values{"correlationId": {id}, "stale": {""}})) == 0 {
					return fmt.Errorf("%s is not made", id)
				}
				return nil
			})
			way.closeConns()
			way.block(inbound, false)
			told(t, id, p, "outcome-unknown")
			if events := resolveWrite(t, f, "app", id); len(events) != 1 {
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
		way := ways.between(f, leader)
		way.block(inbound, true)
		var sent []*rawConn
		for range writes {
			p := newRawConn(t, f)
			p.send("PUT", path, put)
			sent = append(sent, p)
		}
		eventually(t, waitTimeout, func() error {
			if got := way.blockedCount(inbound); got < len(sent) {
				return fmt.Errorf("%d writes are on their way", got)
			}
			return nil
		})
		way.block(inbound, false)
		for _, p := range sent {
			if _, err := p.response(); err != nil {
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
		c.waitReady()
		for i := range writes {
			for _, n := range c.nodes {
				if events := resolveWrite(t, n, "app", fmt.Sprintf("given-up-%d", i)); len(events) > 0 {
					t.Errorf("given up, and in the trail: %+v", events)
				}
			}
		}
	})

	t.Run("the body comes too late", func(t *testing.T) {
		var sent []*rawConn
		for i, n := range c.nodes {
			p := newRawConn(t, n)
			p.send("PUT", path, "", "X-Correlation-Id", fmt.Sprintf("too-late-%d", i), "Content-Length", strconv.Itoa(len(put)), "Expect", "100-continue")
			if a, err := p.response(); err != nil || a.status != http.StatusContinue { // its time has begun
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
				ways.between(leader, n).block(outbound, held)
			}
		}
		hold(true)
		write := newRawConn(t, leader)
		write.send("PUT", path, put, "X-Correlation-Id", "in-the-log")
		told(t, "in-the-log", write, "outcome-unknown")
		var settling []*rawConn
		for _, n := range c.nodes {
			p := newRawConn(t, n)
			p.send("GET", "/api/v1/audit/app?consistent&correlationId=in-the-log", "")
			settling = append(settling, p)
		}
		hold(false)

		found := map[int]bool{} // numbers of events
		for _, p := range settling {
			a, err := p.response()
			if err != nil {
				t.Fatal(err)
			}
			if a.status == http.StatusOK {
				found[strings.Count(string(a.body), `"correlationId":"in-the-log"`)] = true
			}
		}
		c.waitReady()
		for _, n := range c.nodes {
			found[len(resolveWrite(t, n, "app", "in-the-log"))] = true
		}
		if len(found) != 1 || found[2] {
			t.Errorf("a write is settled in different ways, with these numbers of events: %v", found)
		}
	})

	t.Run("there is no way to the leader", func(t *testing.T) {
		leader, followers := c.roles()
		f := followers[0]
		way := ways.between(f, leader)
		way.ln.Close()
		way.closeConns()
		eventually(t, waitTimeout, func() error { // a connection that it still has is found broken first
			a, err := do("PUT", f.url+path, adminKey, put)
			if err == nil && a.slug() != "unavailable" {
				err = fmt.Errorf("a write that cannot reach the leader: %v", a)
			}
			return err
		})
	})

	for _, e := range c.leader().auditLog(t, "") {
		if strings.HasPrefix(e.CorrelationID, "given-up") || strings.HasPrefix(e.CorrelationID, "too-late") {
			t.Errorf("given up, and in the trail at the end: %s", e.raw)
		}
	}
}

// A pastState state is what two namespaces held at some moment, as the API showed them.
type pastState struct {
	rev       string
	time      string
	responses map[string]string // the answers, by namespace
}

// TestHistoryOnAllNodes: after thousands of random changes through the API, every moment that was kept aside comes back byte for byte: by
// revision and by time, on a leader, on a node that was killed, and on one that lost its data and was caught up by a snapshot.
// Meanwhile a change takes itself back, once, although its leader is killed.
func TestHistoryOnAllNodes(t *testing.T) {
	t.Parallel()
	r, c := seededRand(t), startCluster(t, 3, stableLeader)
	leader := c.leader()
	leader.put(t, "a", "first", "1")
	leader.put(t, "b", "first", "1")
	var moments []pastState
	for range rounds(1100, 2000) { // raft keeps the newest 1,024 entries of its log, and these are more
		patch := map[string]any{}
		for range 10 {
			patch[trickyKeys[r.IntN(len(trickyKeys))]] = []any{nil, nil, "1", "it's", 1, 2.50, true, []int{1}}[r.IntN(8)]
		}
		body, err := json.Marshal(patch)
		if err != nil {
			t.Fatal(err)
		}
		ns := []string{"a", "b"}[r.IntN(2)]
		eventually(t, waitTimeout, func() error { // on a busy machine an election may come in between
			if a := leader.request(t, "PATCH", "/api/v1/config/"+ns, string(body)); a.status != 200 {
				return fmt.Errorf("%s: %v", body, a)
			}
			return nil
		})
		if r.IntN(8) > 0 {
			continue
		}
		m := pastState{responses: map[string]string{}}
		for _, ns := range []string{"a", "b"} {
			a := leader.request(t, "GET", "/api/v1/config/"+ns+"?consistent", "")
			m.responses[ns], m.rev, m.time = string(a.body), a.header.Get("Confman-Revision"), time.Now().Format(time.RFC3339Nano)
		}
		moments = append(moments, m)
	}

	// A change takes itself back although its leader is gone. A key that was changed meanwhile stays.
	leader.put(t, "temp", "kept", "0")
	leader.put(t, "temp", "back", "0")
	a := leader.request(t, "PATCH", "/api/v1/config/temp?revert="+shortWait.String(), `{"back":"1","kept":"1","made":"1"}`)
	if a.status != 200 || a.header.Get("Confman-Reverts-At") == "" {
		t.Fatalf("PATCH with revert: %v %v", a, a.header)
	}
	leader.put(t, "temp", "kept", "2")
	leader.kill()
	eventually(t, waitTimeout, func() error {
		a := c.leader().request(t, "GET", "/api/v1/config/temp?raw&consistent", "")
		if string(a.body) != "BACK=0\nKEPT=2\n" {
			return fmt.Errorf("the change has not taken itself back: %v", a)
		}
		return nil
	})
	leader.start()

	// Fill the log until the nodes cut it. Writes that are refused leave nothing else behind; in the log each of their bytes is six.
	wiped := c.followers()[0]
	wiped.kill()
	for range 12 {
		eventually(t, waitTimeout, func() error {
			if a := c.leader().request(t, "PUT", "/api/v1/config/a/big?raw", strings.Repeat("\x01", 1<<20), "If-Match", `"1"`); a.status != http.StatusPreconditionFailed {
				return fmt.Errorf("%v", a)
			}
			return nil
		})
	}
	now := c.leader()
	eventually(t, waitTimeout, func() error {
		if !strings.Contains(now.logOutput(), "snapshot written") {
			return fmt.Errorf("%s has written no snapshot", now.id)
		}
		return nil
	})
	if err := os.RemoveAll(wiped.data); err != nil {
		t.Fatal(err)
	}
	wiped.start()
	c.waitReady()
	if !strings.Contains(wiped.logOutput(), "state restored from snapshot") {
		t.Errorf("%s was not caught up by a snapshot", wiped.id)
	}
	if events := now.auditLog(t, "temp"); len(events) != 8 || events[6].Actor != "confman" || events[7].Actor != "confman" {
		t.Errorf("the change did not take itself back once: %+v", events)
	}

	if len(moments) < 50 {
		t.Errorf("only %d moments were kept aside", len(moments))
	}
	var wg sync.WaitGroup
	for _, n := range c.nodes {
		wg.Go(func() {
			for _, m := range moments {
				for ns, was := range m.responses {
					for _, when := range []string{m.rev, m.time} {
						a, err := do("GET", n.url+"/api/v1/config/"+ns+"@"+when+"?stale", adminKey, "")
						if err != nil || string(a.body) != was || a.header.Get("Confman-At") != m.rev {
							t.Errorf("%s@%s at %s is %v (%v); it was, at revision %s, %s", ns, when, n.id, a, err, m.rev, was)
							return
						}
					}
				}
			}
		})
	}
	wg.Wait()
}

// carriesEntries picks the calls by which raft sends entries, and no heartbeats: its messages name their members.
func carriesEntries(call []byte) bool { return bytes.Contains(call, []byte("AppendedAt")) }

// TestStaleness: whatever keeps a node from hearing of writes, its plain reads are never older than MaxStaleness, and the header of every read is a bound.
func TestStaleness(t *testing.T) {
	t.Parallel()
	const most = time.Second
	c, ways := newLinkedCluster(t, nil, plaintext, fastElections, withConfig("Cluster", "MaxStaleness", most.Milliseconds()), withConfig("Cluster", "RequestTimeout", 2*electionTimeout))
	c.start()
	c.leader().put(t, "app", "k", "v")
	c.converge()
	load := startWorkload(c, 9)
	// reads waits until a plain read at n is answered with a status, while others write.
	reads := func(n *node, status int) {
		t.Helper()
		load.awaitWrites(2)
		eventually(t, waitTimeout, func() error {
			a, err := do("GET", n.url+keyPath("app", "k"), readerKey, "")
			if err == nil && a.status != status {
				err = fmt.Errorf("%s answers a plain read with %v, want %d", n.id, a, status)
			}
			return err
		})
	}
	// behind waits until a node that hears of no writes says so.
	behind := func(n *node) {
		t.Helper()
		reads(n, http.StatusServiceUnavailable)
		if code, st, err := n.status(); err != nil || code != http.StatusServiceUnavailable || st.Reason == "" || st.StalenessMs <= most.Milliseconds() {
			t.Errorf("%s, cut off, is %d %+v (%v)", n.id, code, st, err)
		}
	}

	for _, n := range []*node{c.followers()[0], c.leader()} {
		ways.partition(n, true)
		behind(n)
		ways.partition(n, false)
		reads(n, http.StatusOK)

		n.pause() // a leader may be replaced meanwhile, without knowing
		for _, other := range c.live() {
			reads(other, http.StatusOK)
		}
		time.Sleep(most) // until all that it knew is too old
		n.resume()
		reads(n, http.StatusOK)
	}

	// Heartbeats pass and entries do not: contact with the leader is perfect.
	leader, followers := c.roles()
	f := followers[0]
	_, before, err := f.status()
	if err != nil {
		t.Fatal(err)
	}
	ways.blockRequests(f, carriesEntries)
	behind(f)
	if _, st, err := f.status(); err != nil || st.LeaderID != leader.id || st.Term != before.Term {
		t.Logf("with heartbeats %s is %+v (%v), which shows less than to be a follower of %s in term %d still", f.id, st, err, leader.id, before.Term)
	}
	ways.blockRequests(f, nil)
	reads(f, http.StatusOK)

	load.check()
	for _, try := range load.completed {
		if try.method == "GET" && try.query == "" && try.staleness > most {
			t.Errorf("a plain read is older than %v: %v", most, try)
		}
	}
	testStartBehind(t, c, ways)
	testNewLeader(t, c, ways)
}

// testStartBehind: a node that starts and has not caught up says so. It answers no plain read with what it has, nor with 404 what it has not.
func testStartBehind(t *testing.T, c *cluster, ways links) {
	late := c.followers()[0]
	late.kill()
	ways.blockRequests(late, carriesEntries)
	want := c.leader().put(t, "app", "k", "new")
	late.start()
	reads := []string{keyPath("app", "k"), keyPath("app", "missing"), "/api/v1/config/app", "/api/v1/config/none", "/api/v1/namespaces", "/api/v1/audit/none"}
	leader := waitForLeader(t, slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == late }))
	asked := ways.between(late, leader).rpcCount()
	eventually(t, waitTimeout, func() error {
		for _, path := range reads {
			if a, err := do("GET", late.url+path, adminKey, ""); err == nil && a.slug() != "stale-read" && a.slug() != "unavailable" { // it may still open its state
				t.Fatalf("%s has not caught up and answers GET %s with %v", late.id, path, a)
			}
		}
		if now := ways.between(late, leader).rpcCount(); now < asked+3 {
			return fmt.Errorf("%s has asked %s %d times", late.id, leader.id, now-asked)
		}
		return nil
	})
	if a := late.request(t, "GET", keyPath("app", "k")+"?stale", ""); a.status != http.StatusOK || a.header.Get("Confman-Staleness-Ms") != "-1" {
		t.Errorf("%s has not caught up and answers ?stale with %d, %v", late.id, a.status, a.header)
	}
	if a, err := do("GET", late.url+keyPath("app", "k")+"?consistent", adminKey, ""); err != nil || a.status != http.StatusServiceUnavailable {
		t.Errorf("%s has not caught up and answers ?consistent with %v, %v", late.id, a, err)
	}
	ways.blockRequests(late, nil)
	c.waitReady()
	if a := late.request(t, "GET", keyPath("app", "k"), ""); !strings.Contains(string(a.body), fmt.Sprintf(`"revision":%d`, want.Revision)) {
		t.Errorf("the first plain read shows %v", a)
	}
}

// testNewLeader: a leader that has just been elected holds what its predecessor acknowledged, but does not know that it is committed before an entry of its own
// term is. Until then it answers no consistent read.
func testNewLeader(t *testing.T, c *cluster, ways links) {
	a, others := c.roles()
	b, third := others[0], others[1]
	before := a.put(t, "app", "k", "before")
	c.converge()
	// Only b gets the entry. So nobody else can be elected, and b does not hear that it is committed.
	last := false
	ways.between(a, third).update(func() { ways.between(a, third).blockIf = carriesEntries })
	ways.between(a, b).update(func() {
		ways.between(a, b).blockIf = func(call []byte) bool {
			was := last
			last = last || bytes.Contains(call, []byte("acknowledged"))
			return was
		}
	})
	want := a.put(t, "app", "k", "acknowledged")
	ways.between(b, third).update(func() { ways.between(b, third).blockIf = carriesEntries }) // b leads and commits nothing
	a.kill()
	eventually(t, waitTimeout, func() error {
		_, st, err := b.status()
		if err == nil && st.Role != "leader" {
			err = fmt.Errorf("%s is %+v", b.id, st)
		}
		return err
	})
	if got := b.get(t, "app", "k"); got != before {
		t.Errorf("%s shows %+v, which it should not know to be committed", b.id, got)
	}
	if a, err := do("GET", b.url+keyPath("app", "k")+"?consistent", adminKey, ""); err != nil || a.status != http.StatusServiceUnavailable {
		t.Errorf("%s has committed nothing and answers a consistent read with %v, %v; %+v is acknowledged", b.id, a, err, want)
	}
	b.stop() // although it can commit nothing
	for _, l := range ways {
		l.update(func() { l.blockIf = nil })
	}
	b.start()
	eventually(t, waitTimeout, b.checkReady)
	b.checkConsistentRead(t, want)
	a.start()
	c.waitReady()
}

// TestLateAcknowledgements: what followers said before a read began does not confirm it, however late it arrives. A leader that
// trusts raft's VerifyLeader is confirmed by it, and shows what was overwritten.
func TestLateAcknowledgements(t *testing.T) {
	t.Parallel()
	c, ways := newLinkedCluster(t, func(n *node, doc map[string]any) {
		lower := 1700 // more than the time between heartbeats of node1, of which an answer is to be held
		if n.id == "node1" {
			lower = 8000 // its lease, too: it believes in itself for as long
		}
		withConfig("Cluster", "LowerElectionTimeout", lower)(doc)
	}, plaintext, withConfig("Cluster", "RequestTimeout", 2000))
	c.start()
	old, others := c.nodes[0], c.nodes[1:]
	eventually(t, waitTimeout, func() error {
		if c.leader() == old {
			return nil
		}
		return fmt.Errorf("%s does not lead: %v", old.id, c.leader().request(t, "POST", "/api/v1/cluster/leader", `{"node":"node1"}`))
	})
	old.put(t, "app", "k", "before")
	c.converge()
	for _, n := range others {
		ways.between(old, n).block(inbound, true)
		ways.between(n, old).block(outbound, true) // by these it would hear of its successor
	}
	want := waitForLeader(t, others).put(t, "app", "k", "after")
	var reads []*rawConn
	for range 8 {
		p := newRawConn(t, old)
		p.send("GET", keyPath("app", "k")+"?consistent", "")
		reads = append(reads, p)
	}
	begun := func() { // the old leader has dealt with what came before these
		for range 100 {
			if _, st, err := old.status(); err != nil || st.Role != "leader" {
				t.Logf("%s found out early that it was replaced, which shows less: %+v, %v", old.id, st, err)
				return
			}
		}
	}
	begun()
	for _, n := range others { // one may confirm a question that was asked before the reads, and the next one theirs
		ways.between(old, n).update(func() { ways.between(old, n).blocked = [2]bool{outbound: true} })
		begun()
	}
	for _, p := range reads {
		a, err := p.response()
		if err != nil {
			t.Fatal(err)
		}
		var got entryDoc
		if json.Unmarshal(a.body, &got); a.status != http.StatusServiceUnavailable && got != want {
			t.Errorf("a consistent read is answered with %v, want %+v or a refusal", a, want)
		}
	}
	ways.partition(old, false)
	c.waitReady()
	old.checkConsistentRead(t, want)
}

// TestLeaderStallsInSnapshot: a leader that stands still while it sends a snapshot does not keep the node that receives it from voting.
func TestLeaderStallsInSnapshot(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.nodes[0].put(t, "app", "k", "v")
	c.converge()
	leader, others := c.roles()
	follower, other := others[0], others[1]
	_, st, err := leader.status()
	if err != nil {
		t.Fatal(err)
	}
	p := newNetwork(leader.id, nil, func(string) []string { return []string{follower.raft} }, slog.New(slog.DiscardHandler))
	if err := p.setSecrets(parseTestSecrets(t, clusterSecret)); err != nil {
		t.Fatal(err)
	}
	head := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(leader.id), Addr: []byte(leader.id)}
	request := &raft.InstallSnapshotRequest{
		RPCHeader: head, SnapshotVersion: 1, Term: st.Term, LastLogIndex: 1 << 40, LastLogTerm: st.Term, Size: 1000,
		Configuration: raft.EncodeConfiguration(raft.Configuration{}),
	}
	half, stop := io.Pipe()
	defer stop.Close()
	go func() {
		from := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: raftStream{p.listen(p.raftConns), func(context.Context, string) error { return nil }}, Logger: hclog.NewNullLogger(), Timeout: waitTimeout})
		half.CloseWithError(from.InstallSnapshot(raft.ServerID(follower.id), raft.ServerAddress(follower.id), request, new(raft.InstallSnapshotResponse), half))
	}()
	if _, err := stop.Write(make([]byte, 500)); err != nil {
		t.Fatal(err)
	}
	eventually(t, waitTimeout, func() error {
		if !strings.Contains(follower.logOutput(), "snapshot") {
			return errors.New("the follower receives nothing")
		}
		return nil
	})
	leader.kill()
	other.put(t, "app", "k", "v2")
	leader.start()
}

// A streamClient hears the events of a namespace, or all, through whatever ends its streams. Each stream is of another node than the one before.
type streamClient struct {
	ns      string
	nodes   []*node
	rng     *rand.Rand
	streams int
	err     error

	mu  sync.Mutex // guards ids
	ids []string
}

// received returns what has come so far.
func (f *streamClient) received() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.ids)
}

// follow listens until ctx ends.
func (f *streamClient) follow(ctx context.Context) {
	for at := f.rng.IntN(len(f.nodes)); ctx.Err() == nil; at += 1 + f.rng.IntN(len(f.nodes)-1) {
		query, headers := "?since=0", []string(nil)
		if ids := f.received(); len(ids) > 0 {
			query, headers = "", []string{"Last-Event-ID", ids[len(ids)-1]}
		}
		s, a, err := openStream(f.nodes[at%len(f.nodes)], f.ns, query, headers...)
		if a != nil && a.status != http.StatusServiceUnavailable {
			f.err = fmt.Errorf("a stream behind %q is refused: %v", headers, a)
			return
		}
		if s == nil {
			select {
			case <-ctx.Done():
			case <-time.After(20 * time.Millisecond): // the pace of the question
			}
			continue
		}
		f.streams++
		unhook := context.AfterFunc(ctx, s.close)
		for most := 50 + f.rng.IntN(300); most > 0 && err == nil; most-- {
			var e sseEvent
			if e, err = s.next(); errors.Is(err, errMalformedStream) {
				f.err = err
				return
			} else if err == nil {
				f.mu.Lock()
				f.ids = append(f.ids, e.id)
				f.mu.Unlock()
			}
		}
		unhook()
		s.close()
	}
}

// TestStreamFailover: clients at all nodes hear of every change once and in order, while leaders are killed and every client goes from node to node.
func TestStreamFailover(t *testing.T) {
	t.Parallel()
	followers, changes := 15, 100
	if os.Getenv("CONFMAN_LONG") != "" {
		followers, changes = 99, 3000
	}
	c := startCluster(t, 3, withConfig("Cluster", "MaxStaleness", 60_000))
	spaces := []string{"", "load", "patched"}
	for _, ns := range spaces[1:] {
		c.nodes[0].put(t, ns, "first", "v")
	}
	c.converge() // a node that has not heard of a namespace yet would answer 404
	ctx, cancel := context.WithCancel(t.Context())
	var heard sync.WaitGroup
	t.Cleanup(func() { // before the nodes go, however the test ends
		cancel()
		heard.Wait()
	})
	all := make([]*streamClient, followers)
	for i := range all {
		all[i] = &streamClient{ns: spaces[i%len(spaces)], nodes: c.nodes, rng: rand.New(rand.NewPCG(1, uint64(i)))}
		heard.Go(func() { all[i].follow(ctx) })
	}
	load := startWorkload(c, 6)
	for round := range 3 {
		for i := range changes / 10 { // these are events that share a revision
			c.nodes[i%3].request(t, "PATCH", "/api/v1/config/patched", fmt.Sprintf(`{"a":"%d.%d","b":"%d.%d","c":null}`, round, i, round, i))
		}
		load.awaitWrites(changes)
		if round < 2 {
			old := c.leader()
			old.kill()
			c.leader()
			old.start()
			c.waitReady()
		}
	}
	load.check()

	want := map[string][]string{}
	for _, e := range c.nodes[0].auditLog(t, "") {
		want[""] = append(want[""], e.ID)
		if e.Namespace != "" {
			want[e.Namespace] = append(want[e.Namespace], e.ID)
		}
	}
	streams := 0
	for _, f := range all {
		eventually(t, waitTimeout, func() error {
			if got := f.received(); f.err == nil && len(got) < len(want[f.ns]) {
				return fmt.Errorf("a client of %q has %d events, want %d", f.ns, len(got), len(want[f.ns]))
			}
			return nil
		})
	}
	cancel()
	heard.Wait()
	for _, f := range all {
		streams += f.streams
		if diff := fastDiff(want[f.ns], f.received()); f.err != nil || diff != "" {
			t.Errorf("a client of %q: %v (-trail +streams)\n%s", f.ns, f.err, diff)
		}
	}
	t.Logf("%d events, %d clients, %d streams", len(want[""]), len(all), streams)

	// A node that stops ends its streams and waits as if their time were over.
	n := c.followers()[0]
	s, a, err := openStream(n, "load", "")
	if err != nil || s == nil {
		t.Fatal(a, err)
	}
	defer s.close()
	p := newRawConn(t, n)
	p.send("GET", keyPath("load", "first")+"?wait=5m", "", "If-None-Match", n.request(t, "GET", keyPath("load", "first"), "").header.Get("ETag"))
	eventually(t, waitTimeout, func() error {
		if a := n.request(t, "GET", "/metrics", ""); !strings.Contains(string(a.body), "\nconfman_streams 1\n") ||
			!strings.Contains(string(a.body), "\nconfman_waits 1\n") {
			return errors.New("the node does not count one stream and one wait")
		}
		return nil
	})
	n.stop()
	if e, err := s.next(); err != io.EOF {
		t.Errorf("the stream of a node that stops: %+v, %v, want its end", e, err)
	}
	if a, err := p.response(); err != nil || a.status != http.StatusNotModified {
		t.Errorf("the wait at a node that stops: %v, %v", a, err)
	}
}

// TestScriptsForwarded runs the scripts in testdata/api through a follower. A client must not notice
// that its writes are forwarded.
func TestScriptsForwarded(t *testing.T) {
	t.Parallel()
	runAPIScripts(t, true)
}

// blockedCount returns how many pieces are held back in one direction.
func (l *link) blockedCount(way int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.waiting[way]
}

// rpcCount returns how many questions have come by.
func (l *link) rpcCount() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rpcs
}

// between returns the link from one node to another.
func (ls links) between(from, to *node) *link { return ls[[2]string{from.id, to.id}] }

// checkConsistentRead expects that a consistent read of app/k at n shows want.
func (n *node) checkConsistentRead(tb testing.TB, want entryDoc) {
	tb.Helper()
	a := n.request(tb, "GET", keyPath("app", "k")+"?consistent", "")
	var got entryDoc
	if err := json.Unmarshal(a.body, &got); err != nil || got != want {
		tb.Errorf("%s answers a consistent read with %v, want %+v", n.id, a, want)
	}
}
