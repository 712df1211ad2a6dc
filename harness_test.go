// This file supports the harness in cluster_test.go: the test process, ports, configuration edits,
// shared clusters, waiting, and the checks that end every cluster. JSON fields and headers are
// spelled out by hand, so that the tests check the wire format independently of the source.

package main

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// API keys of every test cluster. They must never appear in a node's log.
const (
	adminKey  = "cm_test_admin_Zk3vT9qWx1LmNp7R" // principal ops@test
	readerKey = "cm_test_reader_Bd8sHy2FjKc5GtQ" // principal svc@test
	wrongKey  = "cm_test_wrong_Qw8rTz4UiOp2AsDf" // not configured
)

// goroutineCountPrefix starts the line that a test node prints on SIGUSR1.
const goroutineCountPrefix = "goroutines: "

// clusterSecret enables peer TLS in every multi-node test cluster. It must never appear in a log.
const clusterSecret = "nQ1uZ7cXf0vK3tYb8mHdLw5RgPjE2sAoI9xVyUeT6kM"

// plaintext disables peer TLS.
func plaintext(doc map[string]any) { delete(doc["Cluster"].(map[string]any), "Secret") }

// manualNode is the CONFMAN_NODE of nodes started by the manual's examples. They exit with their
// PID namespace instead of watching stdin.
const manualNode = "manual"

// TestMain runs the tests, or acts as the confman binary if CONFMAN_NODE is set.
func TestMain(m *testing.M) {
	if id := os.Getenv("CONFMAN_NODE"); id != "" {
		nodeMain(id)
	}
	unsetInherited()
	unignoreSignals()
	setParallel()
	// By default the race detector delays the exit of every child process by a second.
	os.Setenv("GORACE", "atexit_sleep_ms=0")
	useRAMDisk()
	if !withIntegration { // external tools need their caches
		useEmptyHome()
	}
	if !raceEnabled && flag.Lookup("test.bench").Value.String() == "" {
		debug.SetGCPercent(400) // as in childRuntimeEnv
	}
	code := m.Run()
	if suite.tearDown() {
		code = max(code, 1)
	}
	// Report these here too, because a test that expects a request to fail would hide them.
	undocumented.Lock()
	for _, err := range undocumented.all {
		fmt.Println(err)
		code = max(code, 1)
	}
	os.Exit(code)
}

// onMacOS selects what a portable test expects where the systems differ.
const onMacOS = runtime.GOOS == "darwin"

// developerEnv is the environment as it was before unsetInherited and useEmptyHome. Only commands
// that build or download get it, because they need the developer's caches and proxy.
var developerEnv = slices.Clip(os.Environ()) // so that append copies it

// unsetInherited keeps this process and its children away from the developer's servers, credentials
// and proxies. KUBECONFIG stays, for CONFMAN_KUBERNETES.
func unsetInherited() {
	const (
		confman  = `CONFMAN_(URL|CA|RUN|(AGE_)?KEY(_FILE)?)`
		platform = `ACTIONS_ID_TOKEN_.*|GITHUB_ACTIONS|KUBERNETES_SERVICE_.*|CREDENTIALS_DIRECTORY|NOTIFY_SOCKET`
		tools    = `(CONSUL_|VAULT_|DOCKER_|PG|REDISCLI_|RQ_).*`
		proxies  = `(?i:.*_proxy)`
	)
	unwanted := regexp.MustCompile("^(" + confman + "|" + platform + "|" + tools + "|" + proxies + ")$")
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); unwanted.MatchString(name) {
			os.Unsetenv(name)
		}
	}
}

// useEmptyHome keeps this process and its children away from the developer's logins, private key
// and cache.
func useEmptyHome() {
	for _, variable := range homeEnv(suite.TempDir()) {
		name, value, _ := strings.Cut(variable, "=")
		os.Setenv(name, value)
	}
}

// executable returns the path of the test binary, which is also the server and the CLI.
func executable(tb testing.TB) string {
	exe, err := os.Executable()
	if err != nil {
		tb.Fatal(err)
	}
	return exe
}

// unignoreSignals prevents child processes from inheriting ignored signals, as they would under
// nohup.
func unignoreSignals() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}

// honorCertFile replaces the system's root CAs with those in SSL_CERT_FILE, if there is such a
// file. Go ignores that variable on macOS.
func honorCertFile() {
	certs, err := os.ReadFile(os.Getenv("SSL_CERT_FILE"))
	if err != nil {
		return
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certs)
	os.Setenv("GODEBUG", "x509usefallbackroots=1")
	x509.SetFallbackRoots(roots)
}

// setParallel raises the default of -parallel, because most tests spend their time waiting for a
// node rather than computing. It counts only idle cores: on a busy machine, dozens of starved nodes
// would miss their heartbeats.
func setParallel() {
	flag.Parse()
	explicit := false
	flag.Visit(func(f *flag.Flag) { explicit = explicit || f.Name == "test.parallel" })
	if explicit {
		return
	}
	perCore := 12.0
	if raceEnabled || withIntegration { // the race detector and browsers need far more CPU time
		perCore = 3
	}
	flag.Set("test.parallel", strconv.Itoa(max(3, int(math.Ceil(perCore*availableCores())))))
}

// availableCores measures how much CPU time this process gets when it asks for all of it.
func availableCores() float64 {
	const period = 300 * time.Millisecond
	cpuTime := func() time.Duration {
		var now unix.Timespec
		unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now)
		return time.Duration(now.Nano())
	}
	start, before := time.Now(), cpuTime()
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for time.Since(start) < period {
			}
		})
	}
	wg.Wait()
	return float64(cpuTime()-before) / float64(time.Since(start))
}

// diskTempDir is the temporary directory as it was before useRAMDisk.
var diskTempDir = os.TempDir()

// withIntegration reports whether the integration tests are compiled in.
var withIntegration bool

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

// runConcurrently runs a subtest for each name, one per core at a time. With t.Parallel, the
// subtests and the resources they share would wait until every other test has started.
func runConcurrently(t *testing.T, names []string, test func(t *testing.T, name string)) {
	t.Helper()
	var group errgroup.Group
	group.SetLimit(runtime.GOMAXPROCS(0))
	for _, name := range names {
		group.Go(func() error {
			t.Run(name, func(t *testing.T) { test(t, name) })
			return nil
		})
	}
	group.Wait()
}

var update = flag.Bool("update", false, "rewrite golden files and the manual's example output instead of comparing")

// rounds returns long if CONFMAN_LONG is set, and short otherwise.
func rounds(short, long int) int {
	if os.Getenv("CONFMAN_LONG") != "" {
		return long
	}
	return short
}

// slowRounds is rounds for an expensive test. Without the integration tag, or under the race detector,
// it plays a tenth of usual, and with -short a hundredth. .ci/run finds the tests that call it, and
// plays all their rounds in its stage long.
func slowRounds(usual, long int) int {
	switch {
	case testing.Short():
		usual /= 100
	case !withIntegration, raceEnabled:
		usual /= 10
	}
	return rounds(max(usual, 1), long)
}

// slowTest skips an expensive test without the integration tag. .ci/run finds its callers too, and
// runs each once.
func slowTest(t *testing.T) {
	if !withIntegration {
		t.Skip("slow; needs -tags integration")
	}
}

// sequentialTest skips a test under the race detector, where it would be slow and could not find a
// race, because it runs in one goroutine. If it is also a slowTest, .ci/run runs it in another stage.
func sequentialTest(t *testing.T) {
	if raceEnabled {
		t.Skip("runs in one goroutine")
	}
}

// skipIfShort keeps a test that starts processes or takes seconds out of "go test -short".
func skipIfShort(tb testing.TB) {
	if t, isTest := tb.(*testing.T); isTest && testing.Short() {
		t.Skip("too slow for -short")
	}
}

// raceEnabled reports whether this binary, and therefore every node, has the race detector.
var raceEnabled = func() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}()

// waitTimeout bounds the wait for something that must happen. It is generous because the machine
// may be loaded, and a passing test never reaches it.
const waitTimeout = 2 * time.Minute

// shortWait is long enough for a few requests, even on a loaded machine.
const shortWait = 5 * time.Second

// eventually calls f until it returns nil, less often the longer that takes, because many conditions
// cost a process or a request. After d, it fails the test with f's last error.
func eventually(tb testing.TB, d time.Duration, f func() error) {
	tb.Helper()
	start := time.Now()
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Since(start) > d {
			tb.Fatalf("after %v: %v", d, err)
		}
		time.Sleep(min(20*time.Millisecond+time.Since(start)/10, 100*time.Millisecond))
	}
}

// ports allocates ports in blocks below the ephemeral range, where no outgoing connection can take
// one while a node restarts. Each block is guarded by a file lock, so that concurrent test runs do
// not collide.
var ports struct {
	sync.Mutex            // protects the fields below
	next, end  int        // unused part of the current block
	held       []*os.File // block locks, held until the process exits
}

const (
	portBlock = 50     // ports covered by one lock
	firstPort = 10_000 // above the ports of most services on a developer's machine
	lastPort  = 32_767 // below the default ephemeral range of Linux
)

// freePort reserves an unused port on 127.0.0.1.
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
				continue // in use
			}
			ln.Close()
			return port
		}
		if err := reservePortBlock(); err != nil {
			tb.Fatal(err)
		}
	}
}

// reservePortBlock reserves another block. The caller must hold the ports lock.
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

// lockFile acquires a named lock that all test processes on this machine share. Closing the file
// releases it.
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

// An edit modifies a configuration document before it is written.
type edit = func(doc map[string]any)

// withConfig sets a field in a section of the configuration.
func withConfig(section, field string, v any) edit {
	return func(doc map[string]any) { doc[section].(map[string]any)[field] = v }
}

// fastElections makes elections short, for tests that wait for many of them.
func fastElections(doc map[string]any) {
	withConfig("Cluster", "LowerElectionTimeout", quickElectionTimeout)(doc)
}

// stableLeader raises the timeouts, for tests that a spurious election or timeout would disturb.
func stableLeader(doc map[string]any) {
	withConfig("Cluster", "RequestTimeout", 60_000)(doc)
	withConfig("Cluster", "LowerElectionTimeout", 3000)(doc)
	withConfig("Cluster", "UpperElectionTimeout", 6000)(doc)
	withConfig("Cluster", "MaxStaleness", 60_000)(doc)
}

// withLimits sets the Limits section from alternating names and values.
func withLimits(pairs ...any) edit {
	fields := map[string]any{}
	for pair := range slices.Chunk(pairs, 2) {
		fields[pair[0].(string)] = pair[1]
	}
	return func(doc map[string]any) { doc["Limits"] = fields }
}

// configure applies edits and rewrites the configuration file. It does not reload running nodes.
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

// requestTimeout returns the configured timeout of a write.
func (c *cluster) requestTimeout() time.Duration {
	ms, ok := c.doc["Cluster"].(map[string]any)["RequestTimeout"].(int)
	if !ok {
		ms = defaultConfig().Cluster.RequestTimeout
	}
	return time.Duration(ms) * time.Millisecond
}

// withAPIKey adds an API key to the configuration. fields are alternating names and values.
func withAPIKey(key, name, role string, fields ...any) edit {
	k := map[string]any{"Key": key, "Name": name, "Role": role}
	for pair := range slices.Chunk(fields, 2) {
		k[pair[0].(string)] = pair[1]
	}
	return func(doc map[string]any) {
		auth := doc["Auth"].(map[string]any)
		auth["ApiKeys"] = append(auth["ApiKeys"].([]any), k)
	}
}

// withoutAPIKey removes an API key from the configuration.
func withoutAPIKey(name string) edit {
	return func(doc map[string]any) {
		auth := doc["Auth"].(map[string]any)
		auth["ApiKeys"] = slices.DeleteFunc(slices.Clone(auth["ApiKeys"].([]any)), func(k any) bool { return k.(map[string]any)["Name"] == name })
	}
}

// sharedCluster returns a three-node cluster that tests share. A test must use only namespaces
// named after itself, and must not stop nodes or rely on the global revision.
func sharedCluster(t *testing.T) *cluster {
	t.Helper()
	skipIfShort(t)
	suite.Lock()
	defer suite.Unlock()
	if suite.cluster == nil {
		suite.cluster = startSharedCluster()
	}
	return suite.cluster.forTest(t)
}

// startSharedCluster starts three nodes that run until all tests end, and are idle for most of that
// time. The caller must hold the lock of suite.
func startSharedCluster(edits ...edit) *cluster {
	c := newCluster(&suite, 3, append(edits, stableLeader)...)
	for _, n := range c.nodes {
		n.env = append(n.env, "TEST_IS_IDLE=1")
	}
	c.start()
	return c
}

// sharedSingle returns a shared single-node cluster, under the same rules as sharedCluster. Prefer
// it unless the test needs followers: it starts immediately, and a write costs a third as much.
func sharedSingle(t *testing.T) *cluster {
	t.Helper()
	skipIfShort(t)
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

// forTest returns a copy of a shared cluster that reports failures to t.
func (c *cluster) forTest(t *testing.T) *cluster {
	clone := *c
	clone.tb, clone.nodes = t, nil
	for _, n := range c.nodes {
		nodeCopy := *n
		nodeCopy.tb = t
		clone.nodes = append(clone.nodes, &nodeCopy)
	}
	return &clone
}

// suite is the testing.TB of resources that outlive a single test.
var suite suiteTB

type suiteTB struct {
	testing.TB // nil; only the methods below are used
	sync.Mutex // held while a shared cluster starts
	cluster    *cluster
	single     *cluster
	cleanups   []func()
	failed     bool
}

func (s *suiteTB) Helper()          {}
func (s *suiteTB) Name() string     { return "shared" }
func (s *suiteTB) Failed() bool     { return s.failed }
func (s *suiteTB) Cleanup(f func()) { s.cleanups = append(s.cleanups, f) }
func (s *suiteTB) Log(args ...any)  { fmt.Println(args...) }
func (s *suiteTB) Logf(format string, args ...any) {
	fmt.Printf(format+"\n", args...)
}
func (s *suiteTB) Error(args ...any) {
	s.failed = true
	s.Log(args...)
}
func (s *suiteTB) Errorf(format string, args ...any) { s.Error(fmt.Sprintf(format, args...)) }
func (s *suiteTB) Fatal(args ...any) {
	s.Error(args...)
	panic("a shared cluster failed")
}
func (s *suiteTB) Fatalf(format string, args ...any) { s.Fatal(fmt.Sprintf(format, args...)) }
func (s *suiteTB) TempDir() string {
	dir, err := os.MkdirTemp("", "confman-test-")
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// tearDown releases the suite's resources and reports whether any of them failed.
func (s *suiteTB) tearDown() bool {
	for _, c := range []*cluster{s.cluster, s.single} {
		if c == nil {
			continue
		}
		for _, n := range c.nodes {
			if !n.running() {
				s.Errorf("%s of a shared cluster exited unexpectedly", n.id)
			}
		}
	}
	for _, f := range slices.Backward(s.cleanups) {
		f()
	}
	return s.failed
}

// leader waits until all live nodes agree on a leader, and returns it.
func (c *cluster) leader() *node {
	c.tb.Helper()
	var leader *node
	eventually(c.tb, waitTimeout, func() error {
		leader = nil
		live := c.live()
		var leaderIDs []string
		for _, n := range live {
			code, st, err := n.status()
			if err != nil {
				return err
			}
			if st.Role == "leader" && code == http.StatusOK {
				leader = n
			}
			leaderIDs = append(leaderIDs, st.LeaderID)
		}
		if leader == nil {
			return fmt.Errorf("no leader; nodes report leaderId %q", leaderIDs)
		}
		for i, id := range leaderIDs {
			if id != leader.id {
				return fmt.Errorf("%s is the leader, but %s reports %q", leader.id, live[i].id, id)
			}
		}
		return nil
	})
	return leader
}

// waitForLeader waits until one of nodes is the leader, and returns it.
func waitForLeader(tb testing.TB, nodes []*node) (leader *node) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		for _, n := range nodes {
			if code, st, err := n.status(); err == nil && code == http.StatusOK && st.Role == "leader" {
				leader = n
				return nil
			}
		}
		return errors.New("no leader yet")
	})
	return leader
}

// roles returns the leader and the live followers.
func (c *cluster) roles() (leader *node, followers []*node) {
	c.tb.Helper()
	leader = c.leader()
	return leader, slices.DeleteFunc(c.live(), func(n *node) bool { return n == leader })
}

// followers returns the live nodes other than the leader.
func (c *cluster) followers() []*node {
	c.tb.Helper()
	_, followers := c.roles()
	return followers
}

// converge waits until all live nodes report the same revision and hash, and returns that status.
// It can be slow, because Raft backs off for up to 10s after a failed replication.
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

// checkAndStop ends every cluster test. It checks that the live nodes converge, that the hash chain
// of the audit log is valid, that the nodes shut down cleanly, and that their stores are identical.
// Nodes that the test left stopped are not compared.
func (c *cluster) checkAndStop() {
	if c.finished || c.tb.Failed() {
		return // cleanUp prints the logs of a failed test
	}
	c.finished = true
	for _, n := range c.nodes {
		if n.paused {
			n.resume()
		}
	}
	live := c.live()
	if len(live) > 0 {
		eventually(c.tb, waitTimeout, func() error { // the leader may still commit its own address
			st := c.converge()
			return checkHashChain(live[0].auditLog(c.tb, ""), st)
		})
	}
	for _, n := range c.stopsFirst {
		if n.running() {
			n.stop()
		}
	}
	c.stop()
	for _, n := range live {
		if err := diffState(live[0].data, n.data); err != nil {
			c.tb.Errorf("state of %s and %s: %v", live[0].id, n.id, err)
		}
	}
}

// withoutKnownRace removes the reports of a benign race in hashicorp/raft 1.7.3 from a log: it
// writes a follower's new address while it reads the follower's ID, which does not change.
func withoutKnownRace(log string) string {
	parts := strings.Split(log, "==================\n")
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool {
		return strings.Contains(s, "DATA RACE") && strings.Contains(s, "raft.updateLastAppended()")
	}), "")
}

// cleanUp kills the remaining nodes and checks their logs and file modes. If the test failed, it
// prints the logs.
func (c *cluster) cleanUp() {
	for _, n := range c.nodes {
		n.kill()
	}
	for _, n := range c.nodes {
		text := withoutKnownRace(n.logOutput())
		for _, forbidden := range []string{"panic:", "fatal error:", "DATA RACE", adminKey, readerKey, clusterSecret} {
			if strings.Contains(text, forbidden) {
				c.tb.Errorf("log of %s contains %q", n.id, forbidden)
			}
		}
		for line := range strings.Lines(text) {
			if strings.Contains(line, "level=ERROR") && !slices.ContainsFunc(c.expectedErrors, func(s string) bool { return strings.Contains(line, s) }) {
				c.tb.Errorf("%s logged an error: %s", n.id, line)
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
		saved := filepath.Join(dir, strings.ReplaceAll(c.tb.Name(), "/", "-"))
		if err := errors.Join(os.RemoveAll(saved), os.MkdirAll(dir, 0o700), os.CopyFS(saved, os.DirFS(c.dir))); err != nil {
			c.tb.Log(err)
		}
	}
}

// checkModes checks that all files under dir have mode 0600 and all directories 0700.
func checkModes(dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) && path == dir {
			return nil // a node that was never started
		}
		if err != nil {
			return err
		}
		st, err := os.Stat(path) // follows symlinks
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

// bucketReader is implemented by *bbolt.Tx and *bbolt.Bucket.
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

// diffBuckets returns the first difference between two buckets at path. It ignores the applied
// index, which may differ.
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

// A pause is an interval during which a process was stopped. end is zero if it was killed
// meanwhile.
type pause struct{ start, end time.Time }

// Log messages that report the outcome of SIGHUP.
const (
	logReloaded     = `msg="configuration reloaded"`
	logReloadFailed = `msg="configuration reload failed; keeping the previous configuration"`
)

// reload sends SIGHUP and returns the resulting log lines.
func (n *node) reload() (lines string) {
	n.tb.Helper()
	before := len(n.logOutput())
	n.signal(syscall.SIGHUP)
	eventually(n.tb, waitTimeout, func() error {
		lines = completeLines(n.logOutput()[before:])
		if !strings.Contains(lines, logReloaded) && !strings.Contains(lines, logReloadFailed) {
			return fmt.Errorf("%s has not logged a reload", n.id)
		}
		return nil
	})
	return lines
}

// resume continues a paused node.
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

// readyDoc is the response body of /health/ready, for any status code.
type readyDoc struct {
	Status, Node, Role, Leader, LeaderID, Hash, Transport, Reason string
	Term, Revision                                                uint64
	StalenessMs                                                   int64
}

// status requests /health/ready once.
func (n *node) status() (code int, st readyDoc, err error) {
	resp, err := do("GET", n.url+"/health/ready", "", "")
	if err != nil {
		return 0, st, err
	}
	if err := json.Unmarshal(resp.body, &st); err != nil {
		return 0, st, fmt.Errorf("%s: /health/ready: %v in %q", n.id, err, resp.body)
	}
	return resp.status, st, nil
}

// checkReady returns nil if the node is ready and has a vote.
func (n *node) checkReady() error {
	code, st, err := n.status()
	if err != nil {
		if !n.running() {
			return fmt.Errorf("%s has exited: %v", n.id, n.exitErr)
		}
		return err
	}
	if code != http.StatusOK {
		return fmt.Errorf("%s: /health/ready: %d %+v", n.id, code, st)
	}
	// A node that missed the bootstrap is promoted shortly after it becomes ready.
	if st.Role == "nonvoter" && !n.replica {
		return fmt.Errorf("%s is not a voter yet: %+v", n.id, st)
	}
	return nil
}

// checkHashChain verifies a complete audit log independently of the server's code. An event's hash
// is the SHA-256 of the previous hash, a newline, and the event's JSON without its final field,
// "hash". The chain starts with 64 zeros, or with the hash in the latest audit.trim event.
// Revisions must be consecutive, timestamps monotonic, and the last hash equal to the one in
// status. A redacted event must instead match the digest in the latest redaction that lists it.
func checkHashChain(events []eventDoc, status readyDoc) error {
	digests := map[string]string{}
	for _, e := range events {
		if e.Action == "audit.redact" {
			if err := json.Unmarshal([]byte(*e.NewValue), &struct{ Digests *map[string]string }{&digests}); err != nil {
				return fmt.Errorf("event %s: %v", e.raw, err)
			}
		}
	}
	last := eventDoc{Hash: strings.Repeat("0", 64)}
	for _, e := range slices.Backward(events) {
		if e.Action != "audit.trim" {
			continue
		}
		var trim struct {
			Through uint64
			Hash    string
		}
		if err := json.Unmarshal([]byte(*e.NewValue), &trim); err != nil {
			return fmt.Errorf("event %s: %v", e.raw, err)
		}
		last = eventDoc{Revision: trim.Through, Hash: trim.Hash}
		break
	}
	index, isSalted := 0, false
	for _, e := range events {
		isSalted = isSalted || e.Salt != ""
		hasValue := e.Redacted == nil && (e.OldValue != nil || e.NewValue != nil)
		if isSalted && hasValue && e.Salt == "" && e.Action != "store.restore" {
			return fmt.Errorf("event %s has no salt, although an earlier one has: %s", e.ID, e.raw)
		}
		index++
		if e.Revision != last.Revision {
			index = 0
			// Restoring a backup skips revisions.
			if e.Revision != last.Revision+1 && (e.Action != "store.restore" || e.Revision < last.Revision) {
				return fmt.Errorf("revision %d follows %d", e.Revision, last.Revision)
			}
		}
		if want := fmt.Sprintf("%d-%d", e.Revision, index); e.ID != want {
			return fmt.Errorf("got event %q, want %q", e.ID, want)
		}
		if e.Timestamp < last.Timestamp {
			return fmt.Errorf("event %s has timestamp %s, want at least %s", e.ID, e.Timestamp, last.Timestamp)
		}
		text, ok := strings.CutSuffix(e.raw, `,"hash":"`+e.Hash+`"}`)
		if !ok {
			return fmt.Errorf("event %s does not end with its hash: %s", e.ID, e.raw)
		}
		text, claimed := text+"}", e.Hash
		if digest, ok := digests[e.ID]; ok {
			text, claimed = e.raw, digest
		}
		sum := sha256.Sum256([]byte(last.Hash + "\n" + text))
		if got := hex.EncodeToString(sum[:]); got != claimed {
			return fmt.Errorf("event %s has hash %s, want %s: %s", e.ID, claimed, got, e.raw)
		}
		last = e
	}
	if last.Revision != status.Revision {
		return fmt.Errorf("the audit log ends at revision %d, %s is at %d", last.Revision, status.Node, status.Revision)
	}
	if len(events) > 0 && last.Hash != status.Hash {
		return fmt.Errorf("the audit log ends with hash %s, %s shows %s", last.Hash, status.Node, status.Hash)
	}
	return nil
}

// seededRand returns a random source and logs its seed. Set CONFMAN_SEED to reproduce a run.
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

// verifyAuditLogs waits for the live nodes to converge, and has each one verify its audit log.
func (c *cluster) verifyAuditLogs() {
	c.tb.Helper()
	c.waitReady()
	st := c.converge()
	for _, n := range c.live() {
		var v struct {
			OK   bool
			Hash string
		}
		resp := n.request(c.tb, "GET", "/api/v1/verify?stale", "")
		err := json.Unmarshal(resp.body, &v)
		hasWrongHash := st.Revision > 0 && v.Hash != st.Hash
		if err != nil || !v.OK || hasWrongHash {
			c.tb.Errorf("verify on %s: got %v, want OK with hash %s (%v)", n.id, resp, st.Hash, err)
		}
	}
}

// runNode runs the binary with args in dir until it exits.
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
		tb.Fatalf("%q is still running: %s", args, n.logOutput())
	}
	text, err := os.ReadFile(n.out)
	if err != nil {
		tb.Fatal(err)
	}
	return n.cmd.ProcessState.ExitCode(), string(text), n.logOutput()
}

// mustContain checks that text is a single line that contains all of want.
func mustContain(tb testing.TB, text string, want ...string) {
	tb.Helper()
	if strings.Contains(strings.TrimSuffix(text, "\n"), "\n") {
		tb.Errorf("got %q, want a single line", text)
	}
	for _, substring := range want {
		if !strings.Contains(text, substring) {
			tb.Errorf("got %q, want it to contain %q", text, substring)
		}
	}
}

// waitForFailure expects the process to exit with status 1, and returns its final error message.
func (n *node) waitForFailure(tb testing.TB) string {
	tb.Helper()
	select {
	case <-n.exited:
	case <-time.After(waitTimeout):
		tb.Fatalf("%s is still running", n.id)
	}
	lines := strings.Split(strings.TrimSpace(n.logOutput()), "\n")
	line := lines[len(lines)-1]
	if code := n.cmd.ProcessState.ExitCode(); code != 1 || !strings.HasPrefix(line, "confman: ") {
		tb.Errorf("%s exited with %v, want status 1 and a final error message: %s", n.id, n.exitErr, line)
	}
	return line
}

// lastOpenLog returns the attributes that the node logged when it last opened its store.
func (n *node) lastOpenLog() (attrs string) {
	for line := range strings.Lines(n.logOutput()) {
		if _, rest, ok := strings.Cut(line, `msg="state opened"`); ok {
			attrs = rest
		}
	}
	return attrs
}
