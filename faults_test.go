//go:build integration

// Cluster fault scenarios that are too slow for the default suite, or need network namespaces.

package main

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// TestOldFiles: two nodes of three, whose files do not list the two that came later, lose their disks while the third is away. They
// are a majority of their files, and begin no new cluster beside the one that calls them.
func TestOldFiles(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	first := c.nodes[0]
	for _, id := range []string{"node4", "node5"} {
		first.add(t, c.newcomer(id, c.nodes[2]), "")
	}
	first.shows(t, "node1", "node2", "node3", "node4", "node5")
	first.put(t, "app", "k", "v")
	c.converge()
	for _, n := range c.nodes[:3] {
		n.kill()
	}
	for _, n := range c.nodes[:2] {
		n.wipe()
		n.start()
	}
	first.says(t, http.StatusServiceUnavailable, "counts this one as a member")
	time.Sleep(formMoment + time.Second) // what must not happen has no bell
	if text := first.logged(); strings.Count(text, "forming a new cluster") != 1 {
		t.Fatal("node1 begins a cluster of its own")
	}
	c.nodes[2].start()
	c.ready()
	first.shows(t, "node1", "node2", "node3", "node4", "node5")
	if e := first.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("%+v", e)
	}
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
	optIn(t, "CONFMAN_LONG")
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

// TestMembersUnderLoad: three nodes become five and three again, one is replaced by a new one under its id, and the power of all
// fails, while clients write. Each round begins with the nodes that the one before has left.
func TestMembersUnderLoad(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	c := startCluster(t, 3)
	load := startLoad(c, 4)
	enter := func(id string) {
		t.Helper()
		at := c.nodes[0]
		at.add(t, c.newcomer(id, at), "")
		load.use(c.nodes)
	}
	leave := func(n *node) {
		t.Helper()
		c.nodes = slices.DeleteFunc(slices.Clone(c.nodes), func(o *node) bool { return o == n })
		load.use(c.nodes)
		if a := c.nodes[0].ask(t, "DELETE", "/api/v1/cluster/nodes/"+n.id, ""); a.status != http.StatusNoContent && a.status != http.StatusNotFound {
			t.Fatalf("DELETE of %s: %v", n.id, a)
		}
		n.kill()
	}
	settled := func() {
		t.Helper()
		var ids []string
		for _, n := range c.nodes {
			ids = append(ids, n.id)
		}
		slices.Sort(ids)
		c.nodes[0].shows(t, ids...)
		load.more(50)
	}
	for round := range 5 {
		for i := range 2 {
			enter(fmt.Sprintf("node%d", 4+2*round+i))
			settled()
		}
		lost := c.nodes[2]
		lost.kill()
		load.more(50)
		leave(lost)
		lost.wipe()
		enter(lost.id) // at other ports
		settled()
		leave(c.leader())
		settled()
		leave(c.followers()[0])
		settled()
		for _, n := range c.nodes {
			n.kill()
			if err := os.Remove(filepath.Join(n.data, "state.mark")); err != nil {
				t.Fatal(err)
			}
		}
		c.start()
		settled()
	}
	load.check()
}

// TestPausedLeader pauses the leader with requests in its sockets, again and again, while another leads. What it reads when it goes
// on, and hears of its successor at the same moment, gives no stale answers and does not make the nodes differ. TestFaults does the
// same a few times.
func TestPausedLeader(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	c := startCluster(t, 3, quick)
	load := startLoad(c, 48)
	for range 100 {
		old := c.leader()
		old.pause()
		load.more(50)
		old.resume()
		c.ready()
	}
	load.check()

	c.followers()[0].pause()
	c.leader().stop() // a node that hangs does not keep it
}

// onNetwork runs a test again in a process with a network of its own. It returns false where the test has run there already.
func onNetwork(t *testing.T) (inside bool) {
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
	testAddress = "10.9.0.1"
	farAddress  = "10.9.0.2"
	newAddress  = "10.9.0.3"
)

// A farMachine has a network of its own and a cable to that of the tests.
type farMachine struct {
	tb  testing.TB
	pid string // of a process there
}

func newMachine(t *testing.T) *farMachine {
	t.Helper()
	holder := exec.Command("unshare", "-n", "sleep", "infinity")
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { holder.Process.Kill(); holder.Wait() })
	m := &farMachine{t, strconv.Itoa(holder.Process.Pid)}
	until(t, patience, func() error {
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
	m.run("ip", "address", "add", farAddress+"/24", "dev", "far")
	m.run("ip", "link", "set", "far", "up")
	return m
}

// run runs a command on the machine.
func (m *farMachine) run(args ...string) string {
	m.tb.Helper()
	return runOrFail(m.tb, "nsenter", append([]string{"--net=/proc/" + m.pid + "/ns/net"}, args...)...)
}

// slow limits what the tests' end of the cable sends.
func (m *farMachine) slow(rate string) {
	m.tb.Helper()
	out, err := exec.Command("tc", "qdisc", "replace", "dev", "near", "root", "tbf", "rate", rate, "burst", "64kb", "latency", "100ms").CombinedOutput()
	if err != nil {
		m.tb.Fatalf("needs a kernel with tbf: %v: %s", err, out)
	}
}

// startFar starts three nodes, the last one on another machine.
func startFar(t *testing.T) (c *cluster, m *farMachine, far *node) {
	t.Helper()
	m = newMachine(t)
	c = newCluster(t, 3)
	far = c.nodes[2]
	for _, n := range c.nodes {
		address := testAddress
		if n == far {
			address = farAddress
		}
		n.settle(address)
	}
	c.addresses()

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

// settle gives a node another address.
func (n *node) settle(address string) {
	api, raft := n.ports()
	n.api, n.raft = hostPort(address, api), hostPort(address, raft)
	n.url = "http://" + n.api
}

// near returns a node that leads and is not the far one.
func near(t *testing.T, c *cluster, far *node) *node {
	t.Helper()
	if leader := c.leader(); leader != far {
		return leader
	}
	c.nodes[0].lead(t, c.nodes[0])
	return c.nodes[0]
}

// TestSlowLine: a node behind a line of 20 Mbit/s catches up with 66 values of 900 kB that were written while it was off.
func TestSlowLine(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	if !onNetwork(t) {
		return
	}
	c, m, far := startFar(t)
	leader := near(t, c, far)
	far.stop()
	for i := range 66 {
		leader.put(t, "large", fmt.Sprint("k", i), strings.Repeat("x", 900_000))
	}
	m.slow("20mbit")
	far.start()
	until(t, 4*patience, func() error {
		_, st, err := far.status()
		if err != nil || st.Revision < 66 {
			return fmt.Errorf("%s is at revision %d (%v)", far.id, st.Revision, err)
		}
		return nil
	})
	until(t, patience, far.ready)
}

// TestPowerCutInSnapshot: a machine loses its power while it receives a snapshot, and is back soon at another address. It does not wait until the leader's
// connection to the old one ends by itself, which takes a quarter of an hour.
func TestPowerCutInSnapshot(t *testing.T) {
	if !onNetwork(t) {
		return
	}
	c, m, far := startFar(t)
	leader := near(t, c, far)
	far.stop()
	// More entries than raft keeps behind a snapshot, and as many bytes as make it take one.
	for i := range 1200 {
		leader.put(t, "many", fmt.Sprint("k", i), strings.Repeat("x", 60_000))
	}
	until(t, patience, func() error {
		if !strings.Contains(leader.logged(), "compacting logs") {
			return errors.New("the leader has its whole log")
		}
		return nil
	})
	m.slow("10mbit")
	far.start()
	until(t, patience, func() error {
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
	runOrFail(t, "ip", "neighbour", "replace", farAddress, "lladdr", hardware, "nud", "permanent", "dev", "near")
	m.slow("10gbit")

	far.settle(newAddress)
	c.addresses()
	far.start()
	until(t, 30*time.Second, far.ready) // ten of them pass until the leader gives the old connection up, and few more
	if _, st, err := far.status(); err != nil || st.Revision < 1200 {
		t.Errorf("%s is ready with revision %d, %v", far.id, st.Revision, err)
	}
}
