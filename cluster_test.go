// This file holds the multi-process test harness, and then the tests of formation, failover and
// loss of quorum on three nodes.
//
// Each node is a real process. node.start forks the test binary with CONFMAN_NODE set, so that its
// TestMain calls nodeMain instead of running tests. The node reads a configuration file, is reached
// over loopback, and is stopped with signals.

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

// A cluster is a set of nodes that share a configuration file and a temporary directory.
type cluster struct {
	tb     testing.TB
	dir    string
	config string // path of the configuration file
	doc    map[string]any
	nodes  []*node

	stopsFirst     []*node  // checkAndStop stops these before the others, so that none becomes the leader
	finished       bool     // checkAndStop has run
	expectedErrors []string // substrings that excuse an error in the log
}

// A node is one process of the cluster under test.
type node struct {
	tb   testing.TB
	id   string
	url  string // base URL of the API
	api  string // host:port
	raft string
	data string   // data directory
	cwd  string   // working directory
	args []string // unchanged across restarts
	exe  string   // binary to run; defaults to the test binary
	env  []string // additional environment
	out  string   // path of stdout, appended to across restarts
	log  string   // path of stderr, appended to across restarts

	cmd     *exec.Cmd
	exited  chan struct{} // closed when the process exits; nil before the first start
	exitErr error         // valid once exited is closed
	replica bool          // it is ready without a vote
	paused  bool
	pauses  []pause
}

// startCluster starts size nodes and waits until each one knows the leader and has caught up.
func startCluster(tb testing.TB, size int, edits ...edit) *cluster {
	tb.Helper()
	c := newCluster(tb, size, edits...)
	c.start()
	return c
}

// newCluster configures a cluster without starting it, and registers the final consistency checks.
func newCluster(tb testing.TB, size int, edits ...edit) *cluster {
	tb.Helper()
	skipIfShort(tb)
	c := &cluster{tb: tb, dir: tb.TempDir()}
	c.config = filepath.Join(c.dir, "cluster.json")
	data := filepath.Join(c.dir, "data")

	var members []any
	for i := range size {
		id := fmt.Sprintf("node%d", i+1)
		api := freePort(tb)
		raft := freePort(tb)
		members = append(members, map[string]any{"Id": id, "Address": "127.0.0.1", "ApiPort": api, "RaftPort": raft})
		c.nodes = append(c.nodes, &node{
			tb:   tb,
			id:   id,
			api:  fmt.Sprintf("127.0.0.1:%d", api),
			raft: fmt.Sprintf("127.0.0.1:%d", raft),
			url:  fmt.Sprintf("http://127.0.0.1:%d", api),
			data: filepath.Join(data, id),
			args: []string{"-config", c.config, "-node", id},
			cwd:  c.dir,
			out:  filepath.Join(c.dir, id+".out"),
			log:  filepath.Join(c.dir, id+".log"),
		})
	}
	c.doc = map[string]any{
		"Cluster": map[string]any{"Nodes": members},
		"Storage": map[string]any{"DataPath": data},
		"Auth": map[string]any{"ApiKeys": []any{
			map[string]any{"Key": adminKey, "Name": "Operators", "Principal": "ops@test", "Role": "admin"},
			map[string]any{"Key": readerKey, "Name": "Service", "Principal": "svc@test", "Role": "reader"},
		}},
	}
	if size > 1 {
		withConfig("Cluster", "Secret", clusterSecret)(c.doc)
	}
	if _, ok := tb.(*testing.B); !ok { // benchmarks measure the default timeouts
		withConfig("Cluster", "LowerElectionTimeout", electionTimeout)(c.doc)
		withConfig("Cluster", "RequestTimeout", testRequestTimeout)(c.doc)
		withConfig("Cluster", "MaxStaleness", testMaxStaleness)(c.doc)
	}
	c.configure(edits...)
	tb.Cleanup(c.cleanUp)
	tb.Cleanup(c.checkAndStop) // runs before cleanUp
	return c
}

// start starts every node and waits until all are ready.
func (c *cluster) start() {
	c.tb.Helper()
	for _, n := range c.nodes {
		n.start()
	}
	c.waitReady()
}

// start starts the process without waiting for it to become ready.
func (n *node) start() {
	n.tb.Helper()
	skipIfShort(n.tb)
	exe := executable(n.tb)
	cmd := exec.Command(cmp.Or(n.exe, exe), n.args...)
	cmd.Dir = n.cwd
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+n.id, "GORACE=exitcode=0 atexit_sleep_ms=0")
	cmd.Env = slices.Concat(cmd.Env, childRuntimeEnv(n.tb), n.env)
	// Use files rather than pipes, so that the node never blocks on its output.
	open := func(path string) *os.File {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			n.tb.Fatal(err)
		}
		return f
	}
	stdout, stderr := open(n.out), open(n.log)
	defer stdout.Close()
	defer stderr.Close()
	cmd.Stdout, cmd.Stderr = stdout, stderr
	if _, err := cmd.StdinPipe(); err != nil { // closed by Wait or when the tests exit
		n.tb.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		n.tb.Fatal(err)
	}
	gone := make(chan struct{})
	n.cmd = cmd
	n.exited = gone
	n.paused = false
	go func() {
		n.exitErr = cmd.Wait()
		close(gone)
	}()
}

// nodeMain runs main. The process exits when stdin closes, so that it cannot outlive the tests, and
// prints its goroutine count on SIGUSR1.
func nodeMain(id string) {
	if id != manualNode {
		go func() {
			io.Copy(io.Discard, os.Stdin)
			os.Exit(3)
		}()
	}
	if os.Getenv("TEST_IS_HOST") != "" {
		containerMarkers = nil // the tests may be running in a container
	}
	if os.Getenv("TEST_IS_IDLE") != "" {
		commitTimeout *= 10 // which cuts the CPU time of an idle cluster
	}
	if os.Getenv("TEST_SMALL_LOG") != "" {
		shrinkLogLimits()
	}
	if offset, err := time.ParseDuration(os.Getenv("TEST_CLOCK_OFFSET")); err == nil {
		wallClock = offsetClock(offset)
	}
	if delay, err := time.ParseDuration(os.Getenv("TEST_LOOKUP_DELAY")); err == nil {
		useSlowNameServer(delay)
	}
	if onMacOS {
		honorCertFile()
	}
	count := make(chan os.Signal, 1)
	signal.Notify(count, syscall.SIGUSR1)
	go func() {
		for range count {
			fmt.Fprintf(os.Stderr, "%s%d\n", goroutineCountPrefix, runtime.NumGoroutine())
		}
	}()
	main()
	os.Exit(0)
}

// waitReady waits until every live node is ready.
func (c *cluster) waitReady() {
	c.tb.Helper()
	for _, n := range c.live() {
		eventually(c.tb, waitTimeout, n.checkReady)
	}
}

// stop shuts down all live nodes gracefully and simultaneously.
func (c *cluster) stop() {
	c.tb.Helper()
	live := c.live()
	for _, n := range live {
		n.signal(syscall.SIGTERM)
	}
	for _, n := range live {
		n.waitForExit()
	}
}

// stop sends SIGTERM and expects exit status 0.
func (n *node) stop() {
	n.tb.Helper()
	n.signal(syscall.SIGTERM)
	n.waitForExit()
}

// kill sends SIGKILL and waits for the process to exit.
func (n *node) kill() {
	if n.exited == nil {
		return // never started
	}
	n.cmd.Process.Kill() // fails only if it has already exited
	<-n.exited
	n.paused = false
}

// signal sends sig and does not wait.
func (n *node) signal(sig os.Signal) {
	n.tb.Helper()
	if err := n.cmd.Process.Signal(sig); err != nil {
		n.tb.Errorf("%v to %s: %v", sig, n.id, err)
	}
}

// waitForExit expects the process to exit with status 0.
func (n *node) waitForExit() {
	n.tb.Helper()
	select {
	case <-n.exited:
		if n.exitErr != nil {
			n.tb.Errorf("%s exited with %v, want status 0", n.id, n.exitErr)
		}
	case <-time.After(waitTimeout):
		n.tb.Errorf("%s is still running after %v, want it to exit", n.id, waitTimeout)
	}
}

// running reports whether the process exists, even if it is paused.
func (n *node) running() bool {
	if n.exited == nil {
		return false
	}
	select {
	case <-n.exited:
		return false
	default:
		return true
	}
}

// live returns the nodes that are running and not paused.
func (c *cluster) live() []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.paused || !n.running() })
}

// TestClusterFormation checks that nodes started one at a time form a cluster once the last one
// runs, and that every node accepts writes.
func TestClusterFormation(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, fastElections)
	first := c.nodes[2]
	second := c.nodes[0]
	third := c.nodes[1]
	first.start()
	eventually(t, waitTimeout, func() error {
		code, st, err := first.status()
		if err == nil && (code != http.StatusServiceUnavailable || st.Status != "not-ready" || st.Reason == "") {
			t.Fatalf("one node of three: got %d %+v, want not-ready with a reason", code, st)
		}
		return err
	})
	if resp, err := do("GET", first.url+"/health", "", ""); err != nil || resp.status != http.StatusOK {
		t.Errorf("/health on one node of three: got %v, %v; want 200", resp, err)
	}
	second.start()
	second.waitForStatus(t, http.StatusServiceUnavailable, "waiting for "+third.id)
	third.start()
	c.waitReady()
	var want []entryDoc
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
			t.Errorf("%s has %+v, want %+v", n.id, got, want)
		}
	}
}

// TestFirstWriteIsUsable checks that a node that has only just started serves what it has
// acknowledged, both as the leader and as a follower.
func TestFirstWriteIsUsable(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3} {
		var g errgroup.Group
		for _, n := range newCluster(t, size, fastElections).nodes {
			n.start()
			g.Go(func() error {
				// Retry quickly, to arrive before the node's own poll of the leader.
				var key struct{ Key string }
				for i, deadline := 0, time.Now().Add(waitTimeout); key.Key == "" && time.Now().Before(deadline); i++ {
					if resp, err := do("PUT", fmt.Sprintf("%s/api/v1/keys/%s-%d", n.url, n.id, i), adminKey, `{"role":"reader"}`); err == nil {
						json.Unmarshal(resp.body, &key) // an error response has no key
					}
					time.Sleep(time.Millisecond)
				}
				if resp, err := do("GET", n.url+"/api/v1/namespaces?stale", key.Key, ""); err != nil || resp.status != http.StatusOK {
					return fmt.Errorf("%s of %d: got %v, %v; want 200", n.id, size, resp, err)
				}
				return nil
			})
		}
		if err := g.Wait(); err != nil {
			t.Error(err)
		}
	}
}

// TestFailover kills the leader of three real processes with default timeouts, restarts it, and
// checks that no write is lost. It is not parallel, because those timeouts do not allow for the
// load of other tests. BenchmarkTargets measures the same.
func TestFailover(t *testing.T) {
	c := newCluster(t, 3, func(doc map[string]any) {
		for _, field := range []string{"LowerElectionTimeout", "RequestTimeout", "MaxStaleness"} {
			delete(doc["Cluster"].(map[string]any), field)
		}
	})
	c.start()
	leader := c.leader()

	var last entryDoc
	for i := range 100 {
		last = leader.put(t, "app", "key", strconv.Itoa(i))
	}
	for _, n := range c.nodes {
		if resp := n.request(t, "GET", keyPath("app", "key"), ""); resp.status != http.StatusOK {
			t.Fatalf("read: %v", resp)
		}
	}

	leader, followers := c.roles() // a busy machine may have caused an election
	leader.kill()
	successor := waitForLeader(t, followers)

	afterFailover := successor.put(t, "app", "failover", "done")
	leader.start()
	c.waitReady()
	c.converge()
	for _, n := range c.nodes {
		for _, want := range []entryDoc{last, afterFailover} {
			if got := n.get(t, "app", want.Key); got != want {
				t.Errorf("%s has %+v, want %+v", n.id, got, want)
			}
		}
	}
}

// TestQuorumLoss kills two of three nodes. The last one acknowledges no write, serves only ?stale
// reads, and tells clients why. It accepts writes again once the others return.
func TestQuorumLoss(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections, withConfig("Cluster", "RequestTimeout", 2000), withConfig("Cluster", "MaxStaleness", 1000))
	want := c.leader().put(t, "app", "k", "with a quorum")
	c.converge()

	alone, others := c.roles()
	for _, n := range others {
		n.kill()
	}
	eventually(t, waitTimeout, func() error { // at first it still considers itself the leader
		resp, err := do("PUT", alone.url+keyPath("app", "other"), adminKey, `{"value":"x"}`)
		if err == nil && resp.status != http.StatusServiceUnavailable && resp.status != http.StatusGatewayTimeout {
			t.Fatalf("write without a quorum: got %v, want 503 or 504", resp)
		}
		if err == nil && (resp.slug() != "no-leader" || resp.header.Get("Retry-After") == "") {
			err = fmt.Errorf("write without a leader: got %v %v, want no-leader with Retry-After", resp, resp.header)
		}
		return err
	})
	eventually(t, waitTimeout, func() error {
		resp, err := do("GET", alone.url+keyPath("app", "k"), readerKey, "")
		if err == nil && resp.slug() != "stale-read" {
			err = fmt.Errorf("read without a quorum: got %v, want stale-read", resp)
		}
		return err
	})
	if got := alone.get(t, "app", "k"); got != want {
		t.Errorf("?stale without a quorum: got %+v, want %+v", got, want)
	}
	if code, st, err := alone.status(); err != nil || code != http.StatusServiceUnavailable || st.Reason == "" {
		t.Errorf("/health/ready without a quorum: got %d %+v, %v; want 503 with a reason", code, st, err)
	}
	for _, n := range others {
		n.start()
	}
	c.waitReady()
	alone.put(t, "app", "k", "quorum restored")
}
