// The tests of this file's neighbours run the real thing: every node is a
// process of its own, started from a configuration file, spoken to over
// loopback, killed by signals. Nothing here looks into the program; names of
// members and headers are those of the contract, restated by hand.

package main

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// The keys every test cluster knows. No log line of any node may hold them.
const (
	adminKey  = "cm_test_admin_Zk3vT9qWx1LmNp7R" // principal ops@test
	readerKey = "cm_test_reader_Bd8sHy2FjKc5GtQ" // principal svc@test
	wrongKey  = "cm_test_wrong_Qw8rTz4UiOp2AsDf" // nobody's
)

// goroutineCountPrefix begins the line by which a node of the tests answers SIGUSR1.
const goroutineCountPrefix = "goroutines: "

// The secret of every test cluster of more than one node, so that whatever is tested is tested with
// TLS between the nodes. No log line may hold it either.
const clusterSecret = "nQ1uZ7cXf0vK3tYb8mHdLw5RgPjE2sAoI9xVyUeT6kM"

// plaintext is the edit for clusters whose nodes talk in plain text.
func plaintext(doc map[string]any) { delete(doc["Cluster"].(map[string]any), "Secret") }

// manualNode is the CONFMAN_NODE of nodes that the manual's commands start: their end is that of the
// namespace in which they run.
const manualNode = "manual"

// TestMain lets the test binary be a node: node.start runs it again with CONFMAN_NODE set.
func TestMain(m *testing.M) {
	if id := os.Getenv("CONFMAN_NODE"); id != "" {
		nodeMain(id)
	}
	if addr := os.Getenv("CONFMAN_HANDLER"); addr != "" {
		serveAnswer(addr)
	}
	unignoreSignals()
	setParallel()
	// By default the race detector delays the exit of every child process by a second.
	os.Setenv("GORACE", "atexit_sleep_ms=0")
	useRAMDisk()
	code := m.Run()
	for _, line := range targetReport {
		fmt.Println(line)
	}
	if suite.tearDown() {
		code = max(code, 1)
	}
	// A request whose failure its test expects, or takes for a node's, may have failed by this.
	undocumented.Lock()
	for _, err := range undocumented.all {
		fmt.Println(err)
		code = max(code, 1)
	}
	os.Exit(code)
}

// unignoreSignals keeps programs of the tests from ignoring what the tests ignore, as under nohup.
func unignoreSignals() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}

// nodeMain runs the program, which sees an ordinary command line. A node of the tests reads standard input only to notice that they are gone, however they
// went, and says at SIGUSR1 how many goroutines it has.
func nodeMain(id string) {
	if id != manualNode {
		go func() {
			io.Copy(io.Discard, os.Stdin)
			os.Exit(3)
		}()
	}
	if os.Getenv("TEST_IS_HOST") != "" {
		containerMarkers = nil // this machine may be a container itself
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

// setParallel raises the default of -parallel, because most tests spend their time waiting for a
// node rather than computing.
func setParallel() {
	flag.Parse()
	explicit := false
	flag.Visit(func(f *flag.Flag) { explicit = explicit || f.Name == "test.parallel" })
	if explicit {
		return
	}
	perCore := 8
	if raceEnabled || withIntegration { // the race detector and browsers need far more CPU time
		perCore = 3
	}
	flag.Set("test.parallel", strconv.Itoa(perCore*runtime.GOMAXPROCS(0)))
}

// diskTempDir is the temporary directory as it was before useRAMDisk.
var diskTempDir = os.TempDir()

// withIntegration reports whether the integration tests are compiled in.
var withIntegration bool

// useRAMDisk moves temporary files to /dev/shm if that is large enough and allows executables.
// Otherwise most of the suite's time goes into waiting for fsync. An explicit TMPDIR is respected.
// Benchmarks and integration tests always use the disk.
func useRAMDisk() {
	if withIntegration || os.Getenv("TMPDIR") != "" || flag.Lookup("test.bench").Value.String() != "" {
		return
	}
	const ramDisk, minFree = "/dev/shm", 4 << 30
	var stat unix.Statfs_t
	err := unix.Statfs(ramDisk, &stat)
	if err == nil && stat.Flags&(unix.ST_NOEXEC|unix.ST_RDONLY) == 0 && stat.Bavail*uint64(stat.Bsize) >= minFree {
		os.Setenv("TMPDIR", ramDisk)
	}
}

// childRuntimeEnv tunes the Go runtime of nodes and CLI processes. Dozens of them run at once, so
// more threads and frequent garbage collections only waste CPU time. The race detector, benchmarks
// and integration tests get the defaults.
func childRuntimeEnv(tb testing.TB) []string {
	if _, isBenchmark := tb.(*testing.B); isBenchmark || raceEnabled || withIntegration {
		return nil
	}
	return []string{"GOMAXPROCS=1", "GOGC=400"}
}

// Timeouts of test clusters, in milliseconds. They leave room for a heavily loaded machine, on which
// syncing a vote to disk can take most of a second.
const (
	electionTimeout      = 2000
	quickElectionTimeout = 1000 // for tests that wait for many elections
	testRequestTimeout   = 12_000
	testMaxStaleness     = 12_000
)

// runConcurrently runs a subtest for each name, as many at the same time as there are cores. With t.Parallel they would wait until every other test has begun, and
// keep what they share waiting, too.
func runConcurrently(t *testing.T, names []string, test func(t *testing.T, name string)) {
	t.Helper()
	var all errgroup.Group
	all.SetLimit(runtime.GOMAXPROCS(0))
	for _, name := range names {
		all.Go(func() error {
			t.Run(name, func(t *testing.T) { test(t, name) })
			return nil
		})
	}
	all.Wait()
}

// update tells the tests that compare with a file or with the manual to write it anew instead.
var update = flag.Bool("update", false, "write anew what the selected test compares with")

// rounds returns how often a test repeats what it does: long with CONFMAN_LONG, else short.
func rounds(short, long int) int {
	if os.Getenv("CONFMAN_LONG") != "" {
		return long
	}
	return short
}

// raceEnabled says that this binary, and so every node, has the race detector in it.
var raceEnabled = func() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}()

// waitTimeout is how long a test waits for what must come. It is generous: the machine may do much else, and a test that passes does not wait.
const waitTimeout = 2 * time.Minute

// shortWait is long enough for a few requests, even on a loaded machine.
const shortWait = 5 * time.Second

// eventually calls f every 20ms until it returns nil. It fails the test, with f's
// last complaint, when that takes longer than d.
func eventually(tb testing.TB, d time.Duration, f func() error) {
	tb.Helper()
	deadline := time.Now().Add(d)
	pace := time.NewTicker(20 * time.Millisecond) // the pace of the question, not the answer
	defer pace.Stop()
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			tb.Fatalf("after %v: %v", d, err)
		}
		<-pace.C
	}
}

// ports are the addresses this process may give to nodes: blocks of numbers
// below the ephemeral range, where no outgoing connection can take one while a
// node restarts. A block belongs to the process that holds the flock of its
// file, so that several runs of the tests at once keep out of each other's way.
var ports struct {
	sync.Mutex            // protects the rest
	next, end  int        // what is left of the newest block
	held       []*os.File // the blocks' locks; they end with the process
}

const (
	portBlock = 50     // ports covered by one lock
	firstPort = 10_000 // above the ports of most services on a developer's machine
	lastPort  = 32_767 // below the default ephemeral range of Linux
)

// freePort returns a port on 127.0.0.1 that is free now and that no other test
// is given.
func freePort(tb testing.TB) int {
	tb.Helper()
	ports.Lock()
	defer ports.Unlock()
	for {
		for ports.next < ports.end {
			port := ports.next
			ports.next++
			ln, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
			if err != nil {
				continue // somebody else's
			}
			ln.Close()
			return port
		}
		if err := reservePortBlock(); err != nil {
			tb.Fatal(err)
		}
	}
}

// reservePortBlock takes another block. ports is locked.
func reservePortBlock() error {
	for _, block := range rand.Perm((lastPort - firstPort) / portBlock) {
		f, err := lockFile(fmt.Sprintf("ports-%d", block), syscall.LOCK_NB)
		if errors.Is(err, syscall.EWOULDBLOCK) {
			continue
		}
		if err != nil {
			return err
		}
		ports.held = append(ports.held, f)
		ports.next = firstPort + block*portBlock
		ports.end = ports.next + portBlock
		return nil
	}
	return errors.New("every block of ports is taken by another test process")
}

// lockFile takes the lock called name among all test processes of this machine.
// Closing the file gives it back.
func lockFile(name string, how int) (*os.File, error) {
	dir := filepath.Join(diskTempDir, "confman-test-locks")
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR|os.O_CREATE, 0o666)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|how); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// An edit changes a configuration document before it is written.
type edit = func(doc map[string]any)

// withConfig returns the edit that sets a member of one of the document's sections.
func withConfig(section, member string, v any) edit {
	return func(doc map[string]any) { doc[section].(map[string]any)[member] = v }
}

// fastElections makes elections short, for tests that wait for many of them.
func fastElections(doc map[string]any) {
	withConfig("Cluster", "LowerElectionTimeout", quickElectionTimeout)(doc)
}

// stableLeader makes elections and unknown outcomes rarer on a busy machine, for tests that are about one leader and about answers that do not
// depend on time.
func stableLeader(doc map[string]any) {
	withConfig("Cluster", "RequestTimeout", 20_000)(doc)
	withConfig("Cluster", "LowerElectionTimeout", 3000)(doc)
	withConfig("Cluster", "UpperElectionTimeout", 6000)(doc)
	withConfig("Cluster", "MaxStaleness", 60_000)(doc)
}

// withLimits returns the edit that sets members of Limits: names and numbers in turn.
func withLimits(of ...any) edit {
	members := map[string]any{}
	for pair := range slices.Chunk(of, 2) {
		members[pair[0].(string)] = pair[1]
	}
	return func(doc map[string]any) { doc["Limits"] = members }
}

// A cluster is the nodes of one configuration file and the directory that
// holds all they write.
type cluster struct {
	tb     testing.TB
	dir    string
	config string // path of the file
	doc    map[string]any
	nodes  []*node

	finished       bool     // finish has run
	expectedErrors []string // what lines at level Error may hold
}

// newCluster makes directories, addresses and the configuration file, and
// arranges for finish. It starts nothing.
func newCluster(tb testing.TB, size int, edits ...edit) *cluster {
	tb.Helper()
	c := &cluster{tb: tb, dir: tb.TempDir()}
	c.config = filepath.Join(c.dir, "cluster.json")
	data := filepath.Join(c.dir, "data")

	var members []any
	for i := range size {
		id, api, raft := fmt.Sprintf("node%d", i+1), freePort(tb), freePort(tb)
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
	if _, ok := tb.(*testing.B); !ok { // many nodes share this machine; benchmarks measure the default
		withConfig("Cluster", "LowerElectionTimeout", electionTimeout)(c.doc)
		withConfig("Cluster", "RequestTimeout", testRequestTimeout)(c.doc)
		withConfig("Cluster", "MaxStaleness", testMaxStaleness)(c.doc)
	}
	c.configure(edits...)
	tb.Cleanup(c.cleanUp)
	tb.Cleanup(c.checkAndStop) // runs first; whatever it finds, dispose still runs
	return c
}

// configure changes the configuration and writes the file anew. Nodes that run do not notice.
func (c *cluster) configure(edits ...edit) {
	c.tb.Helper()
	for _, e := range edits {
		e(c.doc)
	}
	text, err := json.MarshalIndent(c.doc, "", "  ")
	if err != nil {
		c.tb.Fatal(err)
	}
	if err := os.WriteFile(c.config, text, 0o600); err != nil {
		c.tb.Fatal(err)
	}
}

// requestTimeout is how long a write may take.
func (c *cluster) requestTimeout() time.Duration {
	ms, ok := c.doc["Cluster"].(map[string]any)["RequestTimeout"].(int)
	if !ok {
		ms = defaultConfig().Cluster.RequestTimeout
	}
	return time.Duration(ms) * time.Millisecond
}

// withAPIKey returns the edit that adds a key to the configuration; more are members and values in turn.
func withAPIKey(key, name, role string, more ...any) edit {
	k := map[string]any{"Key": key, "Name": name, "Role": role}
	for pair := range slices.Chunk(more, 2) {
		k[pair[0].(string)] = pair[1]
	}
	return func(doc map[string]any) {
		auth := doc["Auth"].(map[string]any)
		auth["ApiKeys"] = append(auth["ApiKeys"].([]any), k)
	}
}

// withoutAPIKey returns the edit that takes a key out.
func withoutAPIKey(name string) edit {
	return func(doc map[string]any) {
		auth := doc["Auth"].(map[string]any)
		auth["ApiKeys"] = slices.DeleteFunc(slices.Clone(auth["ApiKeys"].([]any)), func(k any) bool { return k.(map[string]any)["Name"] == name })
	}
}

// sharedCluster returns a cluster of three nodes that tests share. Such a test works in namespaces of its own, whose names begin with
// the test's, and neither stops a node nor counts revisions of the whole store.
func sharedCluster(t *testing.T) *cluster {
	t.Helper()
	suite.Lock()
	defer suite.Unlock()
	if suite.cluster == nil {
		suite.cluster = startCluster(&suite, 3, stableLeader)
	}
	return suite.cluster.forTest(t)
}

// sharedSingle returns a single-node cluster that tests share, under the same rules as common.
// Prefer it unless the test needs followers: it starts at once, and a write costs a third as much.
func sharedSingle(t *testing.T) *cluster {
	t.Helper()
	suite.Lock()
	defer suite.Unlock()
	if suite.single == nil {
		suite.single = startCluster(&suite, 1, stableLeader)
	}
	return suite.single.forTest(t)
}

// sharedNode returns the node of sharedSingle.
func sharedNode(t *testing.T) *node {
	t.Helper()
	return sharedSingle(t).nodes[0]
}

// forTest returns the same cluster for another test, which fails by itself and stops no node.
func (c *cluster) forTest(t *testing.T) *cluster {
	same := *c
	same.tb, same.nodes = t, nil
	for _, n := range c.nodes {
		mine := *n
		mine.tb = t
		same.nodes = append(same.nodes, &mine)
	}
	return &same
}

// suite is the testing.TB of what outlives a test.
var suite suiteTB

type suiteTB struct {
	testing.TB // nil: whatever is not below is not used
	sync.Mutex // held while common is made
	cluster    *cluster
	single     *cluster
	cleanups   []func()
	failed     bool
}

func (o *suiteTB) Helper()          {}
func (o *suiteTB) Name() string     { return "common" }
func (o *suiteTB) Failed() bool     { return o.failed }
func (o *suiteTB) Cleanup(f func()) { o.cleanups = append(o.cleanups, f) }
func (o *suiteTB) Log(args ...any)  { fmt.Println(args...) }
func (o *suiteTB) Logf(format string, args ...any) {
	fmt.Printf(format+"\n", args...)
}
func (o *suiteTB) Error(args ...any) {
	o.failed = true
	o.Log(args...)
}
func (o *suiteTB) Errorf(format string, args ...any) { o.Error(fmt.Sprintf(format, args...)) }
func (o *suiteTB) Fatal(args ...any) {
	o.Error(args...)
	panic("the common cluster failed")
}
func (o *suiteTB) Fatalf(format string, args ...any) { o.Fatal(fmt.Sprintf(format, args...)) }
func (o *suiteTB) TempDir() string {
	dir, err := os.MkdirTemp("", "confman-test-")
	if err != nil {
		o.Fatal(err)
	}
	o.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// tearDown ends what was made for the suite, and reports whether something of it failed.
func (o *suiteTB) tearDown() bool {
	for _, c := range []*cluster{o.cluster, o.single} {
		if c == nil {
			continue
		}
		for _, n := range c.nodes {
			if !n.running() {
				o.Errorf("%s of the common cluster has ended by itself", n.id)
			}
		}
	}
	for _, f := range slices.Backward(o.cleanups) {
		f()
	}
	return o.failed
}

// startCluster starts size nodes and waits until each one answers /health/ready
// with 200, which it does once it knows a leader and has applied what the
// leader had committed.
func startCluster(tb testing.TB, size int, edits ...edit) *cluster {
	tb.Helper()
	c := newCluster(tb, size, edits...)
	c.start()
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

// stop ends every live node cleanly, all at once, as machines that shut down do.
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

// waitReady waits until every live node is ready.
func (c *cluster) waitReady() {
	c.tb.Helper()
	for _, n := range c.live() {
		eventually(c.tb, waitTimeout, n.checkReady)
	}
}

// live returns the nodes whose process runs and is not paused.
func (c *cluster) live() []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.paused || !n.running() })
}

// leader waits until one live node says that it leads and all others agree.
func (c *cluster) leader() *node {
	c.tb.Helper()
	var leader *node
	eventually(c.tb, waitTimeout, func() error {
		leader = nil
		live := c.live()
		var says []string
		for _, n := range live {
			code, st, err := n.status()
			if err != nil {
				return err
			}
			if st.Role == "leader" && code == http.StatusOK {
				leader = n
			}
			says = append(says, st.LeaderID)
		}
		if leader == nil {
			return fmt.Errorf("nobody leads; leaderId is %q", says)
		}
		for i, id := range says {
			if id != leader.id {
				return fmt.Errorf("%s leads, %s says %q does", leader.id, live[i].id, id)
			}
		}
		return nil
	})
	return leader
}

// roles returns the leader and the other live nodes, as of one moment.
func (c *cluster) roles() (leader *node, followers []*node) {
	c.tb.Helper()
	leader = c.leader()
	return leader, slices.DeleteFunc(c.live(), func(n *node) bool { return n == leader })
}

// followers returns the live nodes that do not lead.
func (c *cluster) followers() []*node {
	c.tb.Helper()
	_, followers := c.roles()
	return followers
}

// converge waits until all live nodes show the same revision and hash, and
// returns it. Raft repeats a failed replication after up to 10s, hence 15s.
func (c *cluster) converge() readyDoc {
	c.tb.Helper()
	var first readyDoc
	eventually(c.tb, waitTimeout, func() error {
		for i, n := range c.live() {
			_, st, err := n.status()
			if err != nil {
				return err
			}
			if i == 0 {
				first = st
			}
			if st.Revision != first.Revision || st.Hash != first.Hash {
				return fmt.Errorf("%s is at revision %d, hash %q; %s at %d, %q",
					first.Node, first.Revision, first.Hash, st.Node, st.Revision, st.Hash)
			}
		}
		return nil
	})
	return first
}

// checkAndStop is how every cluster test ends: the live nodes come to the same
// revision and hash, the trail's hashes are right, the nodes stop cleanly, and
// their state files are equal, bucket by bucket. Nodes that the test left dead
// are not compared.
func (c *cluster) checkAndStop() {
	if c.finished || c.tb.Failed() {
		return // a failed test explains itself; dispose shows the logs
	}
	c.finished = true
	for _, n := range c.nodes {
		if n.paused {
			n.resume()
		}
	}
	live := c.live()
	if len(live) > 0 {
		eventually(c.tb, waitTimeout, func() error { // a leader may still be about to write its own address
			st := c.converge()
			return checkHashChain(live[0].auditLog(c.tb, ""), st)
		})
	}
	c.stop()
	for _, n := range live {
		if err := diffState(live[0].data, n.data); err != nil {
			c.tb.Errorf("state of %s and %s: %v", live[0].id, n.id, err)
		}
	}
}

// withoutKnownRace takes a race in hashicorp/raft 1.8.0 out of a log: it writes the new address of a follower while it reads the
// follower's id, which stays as it is.
func withoutKnownRace(log string) string {
	parts := strings.Split(log, "==================\n")
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool {
		return strings.Contains(s, "DATA RACE") && strings.Contains(s, "raft.updateLastAppended()")
	}), "")
}

// cleanUp kills what still runs, looks through what the nodes left on disk and,
// where the test failed, shows it.
func (c *cluster) cleanUp() {
	for _, n := range c.nodes {
		n.kill()
	}
	for _, n := range c.nodes {
		text := withoutKnownRace(n.logOutput())
		for _, bad := range []string{"panic:", "fatal error:", "DATA RACE", adminKey, readerKey, clusterSecret} {
			if strings.Contains(text, bad) {
				c.tb.Errorf("the log of %s holds %q", n.id, bad)
			}
		}
		for line := range strings.Lines(text) {
			if strings.Contains(line, "level=ERROR") && !slices.ContainsFunc(c.expectedErrors, func(s string) bool { return strings.Contains(line, s) }) {
				c.tb.Errorf("%s logs an error: %s", n.id, line)
			}
		}
		if err := checkModes(n.data); err != nil {
			c.tb.Error(err)
		}
	}
	if !c.tb.Failed() {
		return
	}
	for _, n := range c.nodes {
		text := n.logOutput()
		if tail := 32 << 10; len(text) > tail {
			text = "[...]" + text[len(text)-tail:]
		}
		c.tb.Logf("---- %s (%v)\n%s", n.id, n.exitErr, text)
	}
	if dir := os.Getenv("CONFMAN_LOGS"); dir != "" {
		kept := filepath.Join(dir, strings.ReplaceAll(c.tb.Name(), "/", "-"))
		if err := errors.Join(os.RemoveAll(kept), os.MkdirAll(dir, 0o700), os.CopyFS(kept, os.DirFS(c.dir))); err != nil {
			c.tb.Log(err)
		}
	}
}

// checkModes walks a node's data directory: files are 0600, directories 0700,
// from the directory itself down.
func checkModes(dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) && path == dir {
			return nil // a node that was never started
		}
		if err != nil {
			return err
		}
		st, err := os.Stat(path) // of what a link leads to
		if err != nil {
			return err
		}
		want := fs.FileMode(0o600)
		if d.IsDir() {
			want = 0o700
		}
		if got := st.Mode().Perm(); got != want {
			return fmt.Errorf("%s has mode %04o, want %04o", path, got, want)
		}
		return nil
	})
}

// bucketReader is what a transaction and a bucket of bbolt have in common.
type bucketReader interface {
	Cursor() *bbolt.Cursor
	Bucket(name []byte) *bbolt.Bucket
}

// diffState compares the state files in two nodes' data directories.
func diffState(a, b string) error {
	var txs []*bbolt.Tx
	for _, dir := range []string{a, b} {
		db, err := bbolt.Open(filepath.Join(dir, "state.db"), 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
		if err != nil {
			return err
		}
		defer db.Close()
		tx, err := db.Begin(false)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		txs = append(txs, tx)
	}
	return diffBuckets("", txs[0], txs[1])
}

// diffBuckets returns the first difference between a and b, which are both called path. How far raft has come may differ: meta's "applied".
func diffBuckets(path string, a, b bucketReader) error {
	ca, cb := a.Cursor(), b.Cursor()
	ka, va := ca.First()
	kb, vb := cb.First()
	for ka != nil || kb != nil {
		switch {
		case ka == nil || kb == nil || !bytes.Equal(ka, kb):
			return fmt.Errorf("in %s/, one has key %q where the other has %q", path, ka, kb)
		case (va == nil) != (vb == nil):
			return fmt.Errorf("%s/%q is a bucket in one and a value in the other", path, ka)
		case va == nil:
			if err := diffBuckets(path+"/"+string(ka), a.Bucket(ka), b.Bucket(kb)); err != nil {
				return err
			}
		case !bytes.Equal(va, vb) && path+"/"+string(ka) != "/meta/applied":
			return fmt.Errorf("%s/%q is %.300q in one and %.300q in the other", path, ka, va, vb)
		}
		ka, va = ca.Next()
		kb, vb = cb.Next()
	}
	return nil
}

// A node is one process of the cluster under test.
type node struct {
	tb   testing.TB
	id   string
	url  string // of the API, as it stands in Location
	api  string // host:port
	raft string
	data string   // its own data directory
	cwd  string   // where it runs
	args []string // the same for every start: addresses and directory survive
	exe  string   // the test binary that is the node; this one if empty
	env  []string // besides what the tests have themselves
	out  string   // file of its standard output, over all starts
	log  string   // file of its standard error, over all starts

	cmd     *exec.Cmd
	exited  chan struct{} // closed when the process has been waited for; nil before the first start
	exitErr error         // valid once gone is closed
	paused  bool
	pauses  []pause
}

// A pause is a time in which a process stood still. It has no end if the process was killed in it.
type pause struct{ start, end time.Time }

// start runs the node and returns at once; ready tells when it serves.
func (n *node) start() {
	n.tb.Helper()
	exe, err := os.Executable()
	if err != nil {
		n.tb.Fatal(err)
	}
	cmd := exec.Command(cmp.Or(n.exe, exe), n.args...)
	cmd.Dir = n.cwd
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+n.id, "GORACE=exitcode=0 atexit_sleep_ms=0")
	cmd.Env = slices.Concat(cmd.Env, childRuntimeEnv(n.tb), n.env)
	// Files, not pipes: nobody here has to be awake for the node to write.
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
	if _, err := cmd.StdinPipe(); err != nil { // held open until Wait or our death
		n.tb.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		n.tb.Fatal(err)
	}
	gone := make(chan struct{})
	n.cmd, n.exited, n.paused = cmd, gone, false
	go func() {
		n.exitErr = cmd.Wait()
		close(gone)
	}()
}

// running says whether the process is there, paused or not.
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

// signal sends sig and does not wait.
func (n *node) signal(sig os.Signal) {
	n.tb.Helper()
	if err := n.cmd.Process.Signal(sig); err != nil {
		n.tb.Errorf("%v to %s: %v", sig, n.id, err)
	}
}

// The lines by which a node says what came of SIGHUP.
const (
	logReloaded     = `msg="configuration reloaded"`
	logReloadFailed = `msg="configuration reload failed; keeping the previous configuration"`
)

// reload has the node read its configuration again and returns what it logs of that.
func (n *node) reload() (lines string) {
	n.tb.Helper()
	before := len(n.logOutput())
	n.signal(syscall.SIGHUP)
	eventually(n.tb, waitTimeout, func() error {
		if lines = n.logOutput()[before:]; !strings.Contains(lines, logReloaded) && !strings.Contains(lines, logReloadFailed) {
			return fmt.Errorf("%s does not say that it has read its configuration again", n.id)
		}
		return nil
	})
	return lines
}

// waitForExit expects the process to end with exit status 0.
func (n *node) waitForExit() {
	n.tb.Helper()
	select {
	case <-n.exited:
		if n.exitErr != nil {
			n.tb.Errorf("%s ended with %v, want exit status 0", n.id, n.exitErr)
		}
	case <-time.After(waitTimeout):
		n.tb.Errorf("%s still runs %v after it was told to stop", n.id, waitTimeout)
	}
}

// stop is a clean end: SIGTERM, exit status 0.
func (n *node) stop() {
	n.tb.Helper()
	n.signal(syscall.SIGTERM)
	n.waitForExit()
}

// kill is the power cord. It waits until the process is gone.
func (n *node) kill() {
	if n.exited == nil {
		return // never started
	}
	n.cmd.Process.Kill() // an error says that it is gone already
	<-n.exited
	n.paused = false
}

// resume ends a pause.
func (n *node) resume() {
	n.tb.Helper()
	n.pauses[len(n.pauses)-1].end = time.Now()
	n.signal(syscall.SIGCONT)
	n.paused = false
}

// logOutput returns what the node has written to standard error so far.
func (n *node) logOutput() string {
	text, err := os.ReadFile(n.log)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.tb.Error(err)
	}
	return string(text)
}

// readyDoc is the answer of /health/ready, whatever its status.
type readyDoc struct {
	Status, Node, Role, Leader, LeaderID, Hash, Transport, Reason string
	Term, Revision                                                uint64
	StalenessMs                                                   int64
}

// status asks /health/ready once.
func (n *node) status() (code int, st readyDoc, err error) {
	a, err := do("GET", n.url+"/health/ready", "", "")
	if err != nil {
		return 0, st, err
	}
	if err := json.Unmarshal(a.body, &st); err != nil {
		return 0, st, fmt.Errorf("%s: /health/ready: %v in %q", n.id, err, a.body)
	}
	return a.status, st, nil
}

// checkReady returns nil when the node says that it is ready.
func (n *node) checkReady() error {
	code, st, err := n.status()
	if err != nil {
		if !n.running() {
			return fmt.Errorf("%s has ended: %v", n.id, n.exitErr)
		}
		return err
	}
	if code != http.StatusOK {
		return fmt.Errorf("%s: /health/ready: %d %+v", n.id, code, st)
	}
	// One that came later than the others could wait for has its vote a moment after it is ready.
	if st.Role == "nonvoter" {
		return fmt.Errorf("%s has no vote yet: %+v", n.id, st)
	}
	return nil
}

// checkHashChain recomputes the hashes of a whole trail the way a stranger would:
// SHA-256 of the previous event's hash (64 zeros before the first, or what the newest
// audit.trim names), a newline, and the event's text without its last member, which is the hash. No revision
// is missing, none is there twice, no time goes back, and the last hash is the
// one the node shows.
func checkHashChain(events []eventDoc, st readyDoc) error {
	last := eventDoc{Hash: strings.Repeat("0", 64)}
	for _, e := range slices.Backward(events) {
		if e.Action != "audit.trim" {
			continue
		}
		var cut struct {
			Through uint64
			Hash    string
		}
		if err := json.Unmarshal([]byte(*e.NewValue), &cut); err != nil {
			return fmt.Errorf("event %s: %v", e.raw, err)
		}
		last = eventDoc{Revision: cut.Through, Hash: cut.Hash}
		break
	}
	index := 0
	for _, e := range events {
		if index++; e.Revision != last.Revision {
			index = 0
			// A cluster that is made from a backup leaves numbers out.
			if e.Revision != last.Revision+1 && (e.Action != "store.restore" || e.Revision < last.Revision) {
				return fmt.Errorf("revision %d follows %d", e.Revision, last.Revision)
			}
		}
		if want := fmt.Sprintf("%d-%d", e.Revision, index); e.ID != want {
			return fmt.Errorf("event %q stands where %q belongs", e.ID, want)
		}
		if e.Timestamp < last.Timestamp {
			return fmt.Errorf("event %s is of %s, the one before of %s", e.ID, e.Timestamp, last.Timestamp)
		}
		text, ok := strings.CutSuffix(e.raw, `,"hash":"`+e.Hash+`"}`)
		if !ok {
			return fmt.Errorf("event %s does not end in its hash: %s", e.ID, e.raw)
		}
		sum := sha256.Sum256([]byte(last.Hash + "\n" + text + "}"))
		if got := hex.EncodeToString(sum[:]); got != e.Hash {
			return fmt.Errorf("event %s has hash %s, its text gives %s: %s", e.ID, e.Hash, got, e.raw)
		}
		last = e
	}
	if last.Revision != st.Revision {
		return fmt.Errorf("the trail ends at revision %d, %s is at %d", last.Revision, st.Node, st.Revision)
	}
	if len(events) > 0 && last.Hash != st.Hash {
		return fmt.Errorf("the trail ends with hash %s, %s shows %s", last.Hash, st.Node, st.Hash)
	}
	return nil
}

// seededRand returns the source of what a test leaves to chance. CONFMAN_SEED repeats a run.
func seededRand(tb testing.TB) *rand.Rand {
	tb.Helper()
	seed := rand.Uint64()
	if s := os.Getenv("CONFMAN_SEED"); s != "" {
		var err error
		if seed, err = strconv.ParseUint(s, 10, 64); err != nil {
			tb.Fatalf("CONFMAN_SEED: %v", err)
		}
	}
	tb.Logf("CONFMAN_SEED=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// verifyAuditLogs waits until all live nodes are equal, and has each of them check its whole trail.
func (c *cluster) verifyAuditLogs() {
	c.tb.Helper()
	c.waitReady()
	st := c.converge()
	for _, n := range c.live() {
		var v struct {
			OK   bool
			Hash string
		}
		a := n.request(c.tb, "GET", "/api/v1/verify?stale", "")
		if err := json.Unmarshal(a.body, &v); err != nil || !v.OK || st.Revision > 0 && v.Hash != st.Hash {
			c.tb.Errorf("%s says of its trail %v, and the last hash is %s (%v)", n.id, a, st.Hash, err)
		}
	}
}

// runNode runs the program with args in dir until it ends by itself.
func runNode(tb testing.TB, dir string, args ...string) (code int, stdout, stderr string) {
	tb.Helper()
	n := &node{tb: tb, id: "node1", args: args, cwd: dir, out: filepath.Join(dir, "run.out"), log: filepath.Join(dir, "run.log")}
	if err := errors.Join(os.RemoveAll(n.out), os.RemoveAll(n.log)); err != nil {
		tb.Fatal(err)
	}
	n.start()
	defer n.kill()
	select {
	case <-n.exited:
	case <-time.After(waitTimeout):
		tb.Fatalf("%q still runs: %s", args, n.logOutput())
	}
	text, err := os.ReadFile(n.out)
	if err != nil {
		tb.Fatal(err)
	}
	return n.cmd.ProcessState.ExitCode(), string(text), n.logOutput()
}

// mustContain complains unless text, one line for an operator, holds all of want.
func mustContain(tb testing.TB, text string, want ...string) {
	tb.Helper()
	if strings.Contains(strings.TrimSuffix(text, "\n"), "\n") {
		tb.Errorf("not one line: %q", text)
	}
	for _, w := range want {
		if !strings.Contains(text, w) {
			tb.Errorf("%q does not name %q", text, w)
		}
	}
}

// A testStore is a store without a cluster, and the log that makes it. Every command goes through the bytes that raft carries.
type testStore struct {
	tb    testing.TB
	st    *store
	index uint64
	now   int64 // time of the newest command; each is one second after the one before
}

// newTestStore opens the store in dir, an empty directory or one with a state file.
func newTestStore(tb testing.TB, dir string) *testStore {
	tb.Helper()
	st, _, err := openStore(dir)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { st.db.Close() }) // a second time does nothing
	w := &testStore{tb: tb, st: st, index: st.applied().index, now: st.applied().Time}
	if w.now == 0 {
		w.now = time.Date(2026, 1, 2, 3, 4, 5, 678, time.UTC).UnixNano()
	}
	return w
}

// encodeCommands returns the Raft entry that holds the commands.
func encodeCommands(cmds []*command) ([]byte, error) {
	var encoded [][]byte
	for _, c := range cmds {
		text, err := encodeCommand(c)
		if err != nil {
			return nil, err
		}
		encoded = append(encoded, text)
	}
	return joinCommands(encoded), nil
}

// entry makes the log entry that holds these commands, stamped as a leader does.
func (w *testStore) entry(cmds ...*command) *raft.Log {
	w.tb.Helper()
	w.index++
	for _, c := range cmds {
		w.now += int64(time.Second)
		if c.Time == 0 {
			c.Time = w.now
		}
	}
	data, err := encodeCommands(cmds)
	if err != nil {
		w.tb.Fatal(err)
	}
	return &raft.Log{Index: w.index, Type: raft.LogCommand, Data: data}
}

// apply applies commands in one transaction, each in a log entry of its own.
func (w *testStore) apply(cmds ...*command) (results []*result) {
	w.tb.Helper()
	out, err := w.st.apply(w.logEntries(cmds...))
	if err != nil {
		w.tb.Fatal(err)
	}
	for _, o := range out {
		results = append(results, o.([]*result)...)
	}
	return results
}

// setCommand makes the command that sets a key to a string.
func setCommand(ns, key, value string) *command {
	return &command{Op: "set", NS: ns, Changes: []change{{Key: key, Value: &value, Type: "string"}}, Actor: "ops@test", Source: "127.0.0.1", CorrelationID: "id-" + key}
}

// deleteCommand makes the command that deletes a key.
func deleteCommand(ns, key string) *command {
	return &command{Op: "delete", NS: ns, Changes: []change{{Key: key}}, Actor: "ops@test", Source: "127.0.0.1", CorrelationID: "id-" + key}
}

// newReadOnlyServer makes a server of a writer's store, for reads with ?stale.
func newReadOnlyServer(w *testStore) *server {
	cfg := defaultConfig()
	cfg.Cluster.NodeId = "node1"
	cfg.Auth.ApiKeys = []keyConfig{{Key: adminKey, Name: "Operators", Role: "admin"}}
	log := slog.New(slog.DiscardHandler)
	d := newDisk(w.st.dir, 1, log, func(err error) { w.tb.Error(err) })
	s := newServer(cfg, log)
	n := newRaftNode(w.tb.Context(), cfg, w.st, d, log)
	n.network = new(network)
	s.startServing(w.st, n)
	s.auth.keysSynced.Store(true)
	return s
}

// waitForFailure waits until the process ends by itself with exit status 1, and returns the last line of its log, which is to name what failed and what to do.
func (n *node) waitForFailure(tb testing.TB) string {
	tb.Helper()
	select {
	case <-n.exited:
	case <-time.After(waitTimeout):
		tb.Fatalf("%s still runs", n.id)
	}
	lines := strings.Split(strings.TrimSpace(n.logOutput()), "\n")
	line := lines[len(lines)-1]
	if code := n.cmd.ProcessState.ExitCode(); code != 1 || !strings.HasPrefix(line, "confman: ") {
		tb.Errorf("%s ended with %v, want exit status 1 and a last line with the reason: %s", n.id, n.exitErr, line)
	}
	return line
}

// lastOpenLog returns what the node's last start said of its state file.
func (n *node) lastOpenLog() (how string) {
	for line := range strings.Lines(n.logOutput()) {
		if _, rest, ok := strings.Cut(line, `msg="state opened"`); ok {
			how = rest
		}
	}
	return how
}
