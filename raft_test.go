package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/VictoriaMetrics/metrics"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A fakeFuture is an entry whose end is known.
type fakeFuture struct {
	raft.ApplyFuture // what is not asked
	err              error
	response         any
}

func (f fakeFuture) Error() error { return f.err }

func (f fakeFuture) Response() any { return f.response }

// TestProposalOutcomes: a write is called not applied only where raft says that its entry never was in the log.
func TestProposalOutcomes(t *testing.T) {
	t.Parallel()
	one, two := &result{rev: 1}, &result{rev: 2}
	for _, m := range []struct {
		name string
		f    fakeFuture
		want *problemKind // nil: the results
	}{
		{"applied", fakeFuture{response: []*result{one, two}}, nil},
		{"not the leader", fakeFuture{err: raft.ErrNotLeader}, errNoLeader},
		{"being handed over", fakeFuture{err: raft.ErrLeadershipTransferInProgress}, errUnavailable},
		{"not taken in time", fakeFuture{err: raft.ErrEnqueueTimeout}, errUnavailable},
		{"leadership lost", fakeFuture{err: raft.ErrLeadershipLost}, errOutcomeUnknown},
		{"shut down", fakeFuture{err: raft.ErrRaftShutdown}, errOutcomeUnknown},
		{"a store's error", fakeFuture{err: io.ErrShortWrite, response: []*result{one, two}}, errOutcomeUnknown},
		{"not seen by the state machine", fakeFuture{}, errOutcomeUnknown},
		{"too few answers", fakeFuture{response: []*result{one}}, errOutcomeUnknown},
	} {
		got, err := awaitResults(m.f, 2)
		if m.want == nil && (err != nil || !slices.Equal(got, []*result{one, two})) || m.want != nil && (got != nil || !errors.Is(err, m.want)) {
			t.Errorf("%s: %v, %v", m.name, got, err)
		}
	}

	// A proposal that is given up before anybody takes it is not applied, and nobody will propose it. After that its outcome is unknown.
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	n.ctx, n.stop = context.WithCancel(t.Context())
	n.proposals = make(chan *proposal, 1)
	if _, err := n.propose(&command{}, time.Now().Add(time.Second)); !errors.Is(err, errUnavailable) || !(<-n.proposals).claimed.Load() {
		t.Errorf("a proposal that nobody took: %v", err)
	}
	go func() {
		(<-n.proposals).claimed.Store(true)
		n.stop()
	}()
	if _, err := n.propose(&command{}, time.Now().Add(waitTimeout)); !errors.Is(err, errOutcomeUnknown) {
		t.Errorf("a proposal that was taken: %v", err)
	}
}

// TestCommandDeadline: an entry that was appended after the time of its command changes nothing. All nodes see the same time: it comes out of
// the log and of raft's messages as it went in, to the nanosecond.
func TestCommandDeadline(t *testing.T) {
	t.Parallel()
	w, now := newTestStore(t, t.TempDir()), time.Now()
	for i, late := range []time.Duration{0, 1} {
		cmd := setCommand("app", strconv.Itoa(i), "v")
		cmd.Deadline = now.UnixNano()
		entry := w.entry(cmd)
		entry.AppendedAt = now.Add(late)
		res, err := w.st.apply([]*raft.Log{entry})
		if err != nil {
			t.Fatal(err)
		}
		if got := res[0].([]*result)[0]; (got.err != nil) != (late > 0) || got.err != nil && !errors.Is(got.err, errUnavailable) || w.st.applied().Revision != 1 {
			t.Errorf("appended %v late: %+v, and the revision is %d", late, got, w.st.applied().Revision)
		}
	}

	var logs []*raft.Log
	for i := range 100 {
		at := time.Now()
		if i%2 == 0 {
			at = time.Unix(0, rand.Int64()).In(time.FixedZone("east", 5*3600+1800))
		}
		logs = append(logs, &raft.Log{Index: uint64(i + 1), Term: 1, Type: raft.LogCommand, Data: []byte("x"), AppendedAt: at})
	}
	same := func(where string, got *raft.Log) {
		t.Helper()
		if want := logs[got.Index-1].AppendedAt; got.AppendedAt.UnixNano() != want.UnixNano() {
			t.Errorf("%s: entry %d, appended at %v, comes back with %v", where, got.Index, want, got.AppendedAt)
		}
	}
	l, err := openRaftLog(newReadOnlyServer(w).node.disk, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.db.Close()
	if err := l.StoreLogs(logs); err != nil {
		t.Fatal(err)
	}
	for _, want := range logs {
		var got raft.Log
		if err := l.GetLog(want.Index, &got); err != nil {
			t.Fatal(err)
		}
		same("log", &got)
	}
	from, to := newTCPTransport(t), newTCPTransport(t)
	go func() {
		rpc := <-to.Consumer()
		for _, got := range rpc.Command.(*raft.AppendEntriesRequest).Entries {
			same("message", got)
		}
		rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
	}()
	if err := from.AppendEntries("x", to.LocalAddr(), &raft.AppendEntriesRequest{Term: 1, Entries: logs}, new(raft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
}

// newTCPTransport makes one of raft's transports on the loopback.
func newTCPTransport(t *testing.T) *raft.NetworkTransport {
	t.Helper()
	tr, err := raft.NewTCPTransportWithLogger("127.0.0.1:0", nil, 4, waitTimeout, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return tr
}

// startInmemRaft starts a raft of a node called b that keeps everything in memory. Two nodes are a cluster in which nobody stands for election; alone it leads.
func startInmemRaft(t *testing.T, n *raftNode, f raft.FSM, ids ...raft.ServerID) *raft.InmemTransport {
	t.Helper()
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger, conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = "b", hclog.NewNullLogger(), time.Hour, time.Hour, time.Hour
	if len(ids) == 1 {
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 10*time.Millisecond, 10*time.Millisecond, 10*time.Millisecond
	}
	var all raft.Configuration
	for _, id := range ids {
		all.Servers = append(all.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	logs, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	_, trans := raft.NewInmemTransport("b")
	if err := raft.BootstrapCluster(conf, logs, logs, snaps, trans, all); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, f, logs, logs, snaps, trans)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Shutdown().Error() })
	n.id = "b"
	n.raft.Store(r)
	return trans
}

// TestCheckOpSupported: the nodes are asked whether they know a later op until the first one is applied. After that a login does not wait for a machine that is off.
func TestCheckOpSupported(t *testing.T) {
	t.Parallel()
	older := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("{}")) }))
	defer older.Close()
	w := newTestStore(t, t.TempDir())
	n := newReadOnlyServer(w).node
	n.ctx = t.Context()
	n.cfg.Cluster.Nodes = []nodeConfig{{Id: "node2"}}
	n.network.rpcTransport.Store(&http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", older.Listener.Addr().String())
	}})
	if err := n.checkOpSupported("login"); !errors.Is(err, errConflict) {
		t.Errorf("beside a node that does not know it: %v", err)
	}
	w.apply(&command{Op: "grant", KeyName: "ci", NewKey: &apiKey{Name: "ci", keyPolicy: keyPolicy{Role: "reader", Principal: "ci", Issuer: "ci", Claims: requiredClaims{"sub": "1"}}}})
	if err := n.checkOpSupported("login"); err != nil {
		t.Errorf("after the first one: %v", err)
	}
}

// TestUnencodableCommand checks that a command that cannot be encoded does not fail the commands
// that would have shared its Raft entry.
func TestUnencodableCommand(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	n.ctx = t.Context()
	n.proposals = make(chan *proposal, 3)
	startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "b")
	namespaces := []string{"app", "caf\xe9", "web"}
	results := make([]chan error, len(namespaces))
	for i, ns := range namespaces {
		results[i] = make(chan error, 1)
		go func() {
			_, err := n.propose(setCommand(ns, "k", "v"), time.Now().Add(2*waitTimeout))
			results[i] <- err
		}()
	}
	eventually(t, waitTimeout, func() error {
		if n.raft.Load().State() != raft.Leader || len(n.proposals)+len(results[1]) < 3 {
			return errors.New("no leader yet, or not all commands are queued")
		}
		return nil
	})
	n.submitBatch(n.collectBatch(<-n.proposals))
	for i, want := range []error{nil, errBadRequest, nil} {
		if err := <-results[i]; !errors.Is(err, want) {
			t.Errorf("write to %q: got %v, want %v", namespaces[i], err, want)
		}
	}
}

// TestLeaderChanges: a leader that is heard again after a pause is no new one.
func TestLeaderChanges(t *testing.T) {
	t.Parallel()
	changes := metrics.NewSet().NewCounter("changes")
	observe := countLeaderChanges(changes)
	for _, leader := range []raft.ServerID{"node1", "", "node1", "", "node2", "node1"} {
		if observe(&raft.Observation{Data: raft.LeaderObservation{LeaderID: leader}}) {
			t.Error("an observation is let through")
		}
	}
	observe(&raft.Observation{Data: raft.Follower})
	if got := changes.Get(); got != 3 {
		t.Errorf("%d changes are counted, want 3: node1, node2 and node1", got)
	}
}

// TestCleanShutdownLogsNoErrors: nodes that are stopped and started again leave no line with ERROR, neither in their own log nor in those of the others, so that an alert can
// watch all of them.
func TestCleanShutdownLogsNoErrors(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for _, n := range c.nodes {
		n.stop()
		_, last, _ := strings.Cut(n.logOutput(), `msg="shutting down"`)
		if strings.Contains(last, "closed network connection") {
			t.Errorf("%s complains that it has closed its own connections: %s", n.id, last)
		}
		n.start()
		c.waitReady()
	}
	c.stop()
	for _, n := range c.nodes {
		for line := range strings.Lines(n.logOutput()) {
			if strings.Contains(line, "level=ERROR") {
				t.Errorf("%s logs an error: %s", n.id, line)
			}
		}
	}
}

// TestFailedTaskStopsNode checks that the error of a background task stops the node.
func TestFailedTaskStopsNode(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := ln.Addr().(*net.TCPAddr).Port
	cfg := defaultConfig()
	cfg.Cluster.NodeId = "node1"
	cfg.Cluster.Nodes = []nodeConfig{{Id: "node1", Address: "127.0.0.1", RaftPort: port}}
	st := newTestStore(t, t.TempDir()).st
	log := slog.New(slog.DiscardHandler)
	halted := make(chan error, 16)
	n, err := startNode(cfg, st, newDisk(st.dir, 1, log, func(err error) { halted <- err }), ln, nil, log)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	eventually(t, waitTimeout, func() error {
		if !n.isLeader() {
			return errors.New("not the leader yet")
		}
		return nil
	})

	n.network.Close() // fails the task that serves peer requests
	select {
	case err := <-halted:
		mustContain(t, err.Error(), "background task")
	case <-time.After(waitTimeout):
		t.Error("the node continues without the task")
	}
}

// TestStepDownOnShutdown: a leader that is stopped lets another node lead first. Nobody waits for an election, which would take longer than the test here.
func TestStepDownOnShutdown(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	leader, others := c.roles()
	c.configure(withConfig("Cluster", "LowerElectionTimeout", 600_000))
	for _, n := range others {
		n.stop()
		n.start()
		c.waitReady()
	}
	leader.stop()
	others[0].put(t, "app", "k", "v")
	leader.start()
	c.waitReady()
}

// TestRetention: a cluster that is told to keep few events trims its trail by itself, and goes on.
func TestRetention(t *testing.T) {
	t.Parallel()
	const keep = 200
	c := startCluster(t, 1, stableLeader, func(doc map[string]any) { doc["Audit"] = map[string]any{"KeepEvents": keep} })
	n := c.nodes[0]
	for i := range 10 {
		keys := map[string]int{}
		for k := range 100 {
			keys[fmt.Sprint("k", k)] = i
		}
		body, err := json.Marshal(keys)
		if err != nil {
			t.Fatal(err)
		}
		if a := n.request(t, "PATCH", "/api/v1/config/app", string(body)); a.status != http.StatusOK {
			t.Fatal(a)
		}
	}
	eventually(t, waitTimeout, func() error {
		if events := len(n.auditLog(t, "")); events >= keep+minTrimEvents || events < keep/2 {
			return fmt.Errorf("%d events are kept, want %d and a few that are not worth a trim yet", events, keep)
		}
		return nil
	})
	if s, a, err := openStream(n, "app", "?since=0"); s != nil || err != nil || a.slug() != "gone" {
		t.Errorf("a stream from the beginning: %v, %v", a, err)
	}
	if e := n.put(t, "app", "k1", "new"); e.Version != 11 {
		t.Errorf("after the trim a key is at version %d, want 11", e.Version)
	}
	if a := n.request(t, "PUT", "/api/v1/config/app?undo=1", ""); a.slug() != "gone" {
		t.Errorf("undo of a change that was trimmed: %v", a)
	}
	if a := n.request(t, "GET", keyPath("app", "k1")+"?version=1", ""); a.slug() != "gone" {
		t.Errorf("its first version: %v", a)
	}
}

// stepWallClock returns what time.Now would have returned instead of now had the system clock been
// stepped by d: the wall reading moves and the monotonic reading does not. Package time has no API
// for that, because Add moves both.
func stepWallClock(t *testing.T, now time.Time, d time.Duration) time.Time {
	t.Helper()
	type layout struct {
		wall      uint64
		monotonic int64
	}
	stepped := now.Add(d)
	(*layout)(unsafe.Pointer(&stepped)).monotonic = (*layout)(unsafe.Pointer(&now)).monotonic
	if stepped.Sub(now) != 0 || stepped.Round(0).Sub(now) != d {
		t.Fatal("the layout of time.Time has changed")
	}
	return stepped
}

// TestClockJump: a jump of the machine's clock is not followed before it has lasted, and a correction is.
func TestClockJump(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	began := time.Now() // has a monotonic reading, as in production
	c := &leaderClock{log: slog.New(slog.DiscardHandler)}
	for _, m := range []struct {
		after, ahead, want time.Duration // since the beginning, and how far the clock and the time of changes are ahead
	}{
		{0, 0, 0},
		{time.Hour, time.Minute, time.Minute},
		{2 * time.Hour, -time.Minute, -time.Minute},
		{3 * time.Hour, 2 * year, -time.Minute},
		{3*time.Hour + time.Minute, 2 * year, -time.Minute},
		{3*time.Hour + 2*time.Minute, 0, 0}, // somebody has set it right
		{5 * time.Hour, time.Hour, 0},
		{5*time.Hour + clockJumpGrace - 1, time.Hour, 0},
		{5*time.Hour + clockJumpGrace, time.Hour, time.Hour}, // the machine may have stood still
		{6 * time.Hour, time.Hour, time.Hour},
		{7 * time.Hour, 0, 0},
	} {
		got := c.adjust(stepWallClock(t, began.Add(m.after), m.ahead), time.Minute+m.after)
		if got := got.Round(0).Sub(began) - m.after; got != m.want {
			t.Errorf("after %v, with a clock that is %v ahead, the time is %v ahead, want %v", m.after, m.ahead, got, m.want)
		}
	}
}

// TestProposalTimestamp: a leader gives changes the time of its clock.
func TestProposalTimestamp(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	n := s.node
	n.proposals = make(chan *proposal, 1)
	n.ctx = t.Context()
	ahead := 2 * 365 * 24 * time.Hour
	n.clock.adjust(stepWallClock(t, time.Now(), -ahead), uptime()) // so the machine's clock has jumped since

	go n.propose(setCommand("app", "k", "v"), time.Now().Add(time.Minute))
	p := <-n.proposals
	p.done <- proposalResult{res: &result{}}
	if off := time.Unix(0, p.cmd.Time).Sub(time.Now().Add(-ahead)).Abs(); off > clockJumpThreshold {
		t.Errorf("the change is dated %v, %v off", time.Unix(0, p.cmd.Time), off)
	}
}

// TestForwardDeadline: a write that is passed on says by the leader's clock when its sender gives it up, however far apart the two clocks
// are. The leader believes that, but gives no write more time than RequestTimeout.
func TestForwardDeadline(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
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
		c := s.newRequest(httptest.NewRecorder(), r)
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
	s.node.network.forwardTransport.Store(&http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", leader.Listener.Addr().String())
	}})
	for _, ahead := range []time.Duration{time.Hour, -time.Hour} {
		here := time.Now()
		there := here.Add(ahead)
		s.node.readIndex.lastClockReading.Store(&clockReading{"node2", there.UnixNano(), here})
		c := s.newRequest(httptest.NewRecorder(), httptest.NewRequest("PUT", keyPath("app", "k"), strings.NewReader(`{"value":"v"}`)))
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
		s.node.readIndex.lastClockReading.Store(&clockReading{"node2", 0, time.Now().Add(-age)})
		if nanos, err := s.node.readIndex.leaderTime(t.Context(), leader, time.Now()); !errors.Is(err, errNoLeader) {
			t.Errorf("of %s, by a reading of node2's clock %v ago: %d, %v", leader, age, nanos, err)
		}
	}
}

// TestForwardLimits: what the leader takes, it takes from a follower that passes it on: a head that is as large as allowed, and many
// writes at once. They push nobody's connections out of the leader's Raft port.
func TestForwardLimits(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	leader, followers := c.roles()
	follower := followers[0]
	head := []string{"X-API-Key: " + adminKey}
	for range 16000 { // net/http writes each of them with a space more
		head = append(head, "a:")
	}
	for _, n := range []*node{leader, follower} {
		eventually(t, waitTimeout, func() error {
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
	const clients = 2 * maxHandshakes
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

// A pausableFSM applies nothing while its lock is held.
type pausableFSM struct {
	fsm
	sync.Mutex
}

func (f *pausableFSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

func (f *pausableFSM) ApplyBatch(logs []*raft.Log) []any {
	f.Lock()
	defer f.Unlock()
	return f.fsm.ApplyBatch(logs)
}

// TestReadIndexWaitsForApply: followers may have applied and shown what their leader has committed and not applied. So the leader answers
// no consistent read before it has. That costs no entry in the log. A node whose predecessors' writes may not be applied yet does
// not answer at all.
func TestReadIndexWaitsForApply(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	f := &pausableFSM{fsm: fsm{store: n.store, disk: n.disk, log: n.log}}
	startInmemRaft(t, n, f, "b")
	r := n.raft.Load()
	eventually(t, waitTimeout, func() error {
		if r.State() != raft.Leader {
			return errors.New("nobody leads")
		}
		return nil
	})
	apply := func(cmd *command) raft.ApplyFuture {
		cmd.Deadline = time.Now().Add(waitTimeout).UnixNano()
		data, err := encodeCommands([]*command{cmd})
		if err != nil {
			t.Fatal(err)
		}
		return r.Apply(data, 0)
	}
	if err := apply(&command{Op: "begin"}).Error(); err != nil {
		t.Fatal(err)
	}
	if _, err := n.readIndex.linearizableRevision(t.Context(), false); !errors.Is(err, errNotCurrentLeader) {
		t.Errorf("before it has applied a command of its own term it answers %v", err)
	}
	n.leaderTerm.Store(r.CurrentTerm())
	f.Lock()
	last := r.LastIndex()
	set := apply(setCommand("app", "k", "v"))
	eventually(t, waitTimeout, func() error {
		if r.CommitIndex() <= last {
			return errors.New("nothing is committed")
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if rev, err := n.readIndex.linearizableRevision(ctx, false); err == nil {
		t.Errorf("with a committed write that is not applied it answers revision %d", rev)
	}
	f.Unlock()
	if rev, err := n.readIndex.linearizableRevision(t.Context(), false); err != nil || rev != 1 || set.Error() != nil {
		t.Errorf("revision %d, %v, want 1", rev, err)
	}
	if now := r.LastIndex(); now != last+1 {
		t.Errorf("one write and some reads took the log from entry %d to %d", last, now)
	}
}

// TestCoalescedCall: whoever waits for a call gets one that began after he came. One runs at a time, and many share it. Giving up ends the wait and not the call.
func TestCoalescedCall(t *testing.T) {
	t.Parallel()
	const clients, each = 32, 50
	var (
		s          coalescedCall
		begun, now atomic.Int64
		wg         sync.WaitGroup
	)
	f := func() (uint64, error) {
		if now.Add(1) != 1 {
			t.Error("two calls run at once")
		}
		defer now.Add(-1)
		n := begun.Add(1)
		time.Sleep(time.Millisecond) // what a question takes
		return uint64(n), nil
	}
	for range clients {
		wg.Go(func() {
			for range each {
				came := begun.Load()
				if got, err := s.do(t.Context(), f); err != nil || got <= uint64(came) {
					t.Errorf("call %d, %v, for one who came during call %d", got, err, came)
				}
			}
		})
	}
	wg.Wait()
	if calls := begun.Load(); calls > clients*each/2 {
		t.Errorf("%d calls for %d who waited", calls, clients*each)
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	ended, gone := make(chan struct{}), make(chan struct{})
	_, err := s.do(over, func() (uint64, error) {
		<-gone
		close(ended)
		return 0, nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("a wait that is given up: %v", err)
	}
	close(gone)
	<-ended
}
