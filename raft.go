// This file holds the Raft node: startup and shutdown, proposals, and the leader's loops. The API
// relies on these guarantees:
//
//	propose                   On success the change is on the disks of a quorum and visible to every
//	                          reader of this node. After errOutcomeUnknown it may or may not be applied.
//	                          After any other error it is not applied and never will be.
//	readIndex.leaderRevision  A node at this revision has every change committed before the call.
//	readIndex.staleness       This node's state is no older than this, whatever has failed.
//	leader, membership.get    What this node knows now, which may already be out of date.
//
// A node that cannot keep them exits with a message that says what to do. The workarounds for
// hashicorp/raft are listed in transport.go.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"
)

// A raftNode is this process's part in the cluster: raft and its files.
type raftNode struct {
	id      string
	cfg     *config
	log     *slog.Logger
	store   *store
	disk    *disk
	network *network // by which the nodes reach each other

	raft       atomic.Pointer[raft.Raft] // nil until the node may take part, see bootstrapper.run
	logs       *raftLog
	snapshots  *snapshotStore
	proposals  chan *proposal
	leaderTerm atomic.Uint64 // the term in which this node leads and has applied all that earlier leaders committed

	clock      leaderClock      // timestamps proposals while this node is the leader
	identity   dirIdentity      // of the data directory
	programs   programRegistry  // status reports from "confman run"
	peers      *peerClient      // sends RPCs to other nodes
	members    *membership      // reads and changes Raft's configuration
	readIndex  *readIndex       // bounds the staleness of reads
	histories  *historyGuard    // refuses peers with a different history
	oldCluster *oldClusterGuard // refuses to lead beside an earlier cluster

	ctx   context.Context // ends when the node stops
	stop  context.CancelFunc
	tasks errgroup.Group
}

// newRaftNode returns a node that has neither files nor a network yet; see startNode.
func newRaftNode(ctx context.Context, cfg *config, st *store, d *disk, logger *slog.Logger) *raftNode {
	n := &raftNode{
		id: cfg.Cluster.NodeId, cfg: cfg, log: logger, store: st, disk: d, clock: leaderClock{log: logger},
		proposals: make(chan *proposal, 4*maxBatchCommands),
	}
	n.ctx, n.stop = context.WithCancel(ctx)
	n.peers = &peerClient{node: n}
	n.members = &membership{node: n}
	n.readIndex = &readIndex{node: n}
	n.histories = &historyGuard{node: n, checked: map[string]time.Time{}, conflicts: map[string]error{}}
	n.oldCluster = &oldClusterGuard{node: n}
	return n
}

// startNode opens raft's files and takes part in the cluster on ln. If there is nothing of raft's, the node first finds
// out whether it may begin, see bootstrapper.run. Until then it serves its API without a leader. api answers the writes that
// other nodes pass on.
func startNode(cfg *config, st *store, d *disk, ln net.Listener, api http.Handler, logger *slog.Logger) (*raftNode, error) {
	n := newRaftNode(context.Background(), cfg, st, d, logger)
	var err error
	n.logs, err = openRaftLog(d, func() uint64 { return st.applied().index })
	if err != nil {
		return nil, err
	}
	n.snapshots, err = openSnapshotStore(d, newRaftLogger(logger))
	if err != nil {
		return nil, err
	}
	if err := n.checkStorage(); err != nil {
		return nil, err
	}
	hasData, err := raft.HasExistingState(n.logs, n.logs, n.snapshots)
	if err != nil {
		return nil, err
	}
	if err := n.identity.open(d.dir, n.id, hasData); err != nil {
		return nil, err
	}

	n.network = newNetwork(n.id, ln, n.peers.addresses, logger)
	if err := n.network.setSecrets(cfg.secrets); err != nil {
		return nil, err
	}
	go n.network.acceptLoop()
	go d.watchStalls()
	go d.watchSpace()
	n.startTask(func() error { return n.servePeers(api) })

	if hasData {
		return n, n.startRaft()
	}
	n.tasks.Go(func() error {
		if err := n.startEmpty(); err != nil && n.ctx.Err() == nil {
			d.halt(err)
		}
		return nil
	})
	return n, nil
}

// startTask runs a background task that the node cannot work without. If the task fails, the node
// stops. Close returns an error that occurs during shutdown.
func (n *raftNode) startTask(task func() error) {
	n.tasks.Go(func() error {
		err := task()
		if err != nil && n.ctx.Err() == nil {
			n.log.Error("background task failed", "error", err)
			n.disk.halt(fmt.Errorf("background task failed: %w; restart the node", err))
		}
		return err
	})
}

// startRaft starts raft on the files that are there. A new cluster has begun in them already, see bootstrapper.run.
func (n *raftNode) startRaft() error {
	conf, err := n.raftConfig()
	if err != nil {
		return err
	}
	recent, err := raft.NewLogCache(2*conf.MaxAppendEntries, n.logs) // replication reads what was just written from memory
	if err != nil {
		return err
	}
	trans := openTransport(n, conf.Logger)
	if err := n.identity.markUsed(); err != nil { // before the first vote
		return err
	}
	r, err := raft.NewRaft(conf, &fsm{store: n.store, disk: n.disk, log: n.log}, recent, n.logs, n.snapshots, trans)
	if err != nil {
		return fmt.Errorf("start raft in %s: %w; %s", n.disk.dir, err, adviceRejoin)
	}
	r.RegisterObserver(raft.NewObserver(nil, false, countLeaderChanges(leaderChanges)))
	n.raft.Store(r)
	n.oldCluster.blockUntilChecked()
	n.network.raftStarted.Store(true)

	if n.members.isSoleVoter() {
		trans.campaign()
	}
	for _, task := range []func() error{
		n.enableElectionsAfterCatchUp, n.oldCluster.monitor, n.watchLeadership, n.runProposals, n.readIndex.pollLeader,
		n.members.monitorLeader, n.members.reconcile, n.histories.monitor, n.revertLoop, n.retentionLoop, n.snapshotOnLogGrowth,
	} {
		n.startTask(task)
	}
	return nil
}

// raftConfig returns raft's settings for this node.
func (n *raftNode) raftConfig() (*raft.Config, error) {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(n.id)
	conf.Logger = newRaftLogger(n.log)
	conf.ShutdownOnRemove = false // a removed node stays up and says so
	conf.NoLegacyTelemetry = true

	conf.LeaderLeaseTimeout = n.electionTimeout()
	conf.HeartbeatTimeout = n.electionTimeout()
	conf.ElectionTimeout = n.electionTimeout()
	if n.identity.file.Joined > 0 {
		conf.HeartbeatTimeout = time.Hour // until enableElectionsAfterCatchUp
		conf.ElectionTimeout = time.Hour
	}

	// A follower learns of a commit with the next entries, or after once to twice this time. Shorter times cost an idle
	// cluster more.
	conf.CommitTimeout = 20 * time.Millisecond
	conf.MaxAppendEntries = 64 // sent at once; see also maxAppendBytes
	conf.TrailingLogs = 1024

	// A state file that holds the newest snapshot need not be made from it again.
	snapshots, err := n.snapshots.List()
	if err != nil {
		return nil, err
	}
	conf.NoSnapshotRestoreOnStart = len(snapshots) == 0 || n.store.applied().index >= snapshots[0].Index
	return conf, nil
}

// electionTimeout is how long a follower does without its leader before it may stand for election.
func (n *raftNode) electionTimeout() time.Duration {
	return time.Duration(n.cfg.Cluster.LowerElectionTimeout) * time.Millisecond
}

// Close ends raft. The store is not used by it afterwards.
func (n *raftNode) Close() error {
	n.stop()
	err := n.tasks.Wait() // one of them may be about to start raft
	if r := n.raft.Load(); r != nil {
		over := r.Shutdown()
		n.network.Close() // Shutdown waits for what this node has asked others, and they may wait for this one
		err = errors.Join(err, over.Error())
	}
	n.network.Close()
	return errors.Join(err, n.logs.db.Close())
}

// term is raft's current term, 0 before raft has started.
func (n *raftNode) term() uint64 {
	if r := n.raft.Load(); r != nil {
		return r.CurrentTerm()
	}
	return 0
}

// isLeader reports whether raft takes this node for the leader, and it has caught up with its predecessors. It may have
// been replaced already.
func (n *raftNode) isLeader() bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Leader && n.leaderTerm.Load() == r.CurrentTerm() && n.oldCluster.blockReason() == ""
}

// isLeaderInTerm reports whether raft takes this node for the leader of a term.
func (n *raftNode) isLeaderInTerm(term uint64) bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Leader && r.CurrentTerm() == term
}

// leader returns the id of the leader that this node knows and the base URL of its API, or "". The address is never
// taken from a request, because a client's key follows a redirect.
func (n *raftNode) leader() (id, api string) {
	r := n.raft.Load()
	if r == nil {
		return "", ""
	}
	_, leader := r.LeaderWithID()
	m, ok := n.members.get(string(leader))
	mayNotLead := m.Id == n.id && n.oldCluster.blockReason() != ""
	if !ok || mayNotLead {
		return "", ""
	}
	return m.Id, n.cfg.scheme() + hostPort(m.Address, m.ApiPort)
}

// leaderID returns the ID of the leader that this node knows, or "".
func (n *raftNode) leaderID() string {
	id, _ := n.leader()
	return id
}

// hasLeader reports whether this node knows who leads.
func (n *raftNode) hasLeader() bool { return n.leaderID() != "" }

// role is what /health/ready calls the node.
func (n *raftNode) role() string {
	r := n.raft.Load()
	if r == nil {
		return "nonvoter"
	}
	switch {
	case r.State() == raft.Leader && n.oldCluster.blockReason() == "":
		return "leader"
	case r.State() == raft.Leader || r.State() == raft.Candidate:
		return "candidate"
	}
	if m, _ := n.members.get(n.id); m.voter {
		return "follower"
	}
	return "nonvoter"
}

// A proposal is a command on its way into raft's log.
type proposal struct {
	cmd     *command
	encoded []byte              // cmd as JSON
	claimed atomic.Bool         // once runProposals has taken the command, or propose has given it up
	done    chan proposalResult // has room for the one that comes
}

// An proposalResult is what became of a proposal.
type proposalResult struct {
	res *result
	err error
}

// Commands that wait together share one raft entry, and so its fsyncs and messages: this many, or so many bytes.
const maxBatchCommands, maxBatchBytes = 256, 1 << 20

// propose commits a command and returns what applying it gave. It gives up at the deadline. An error is errOutcomeUnknown if
// the command may or may not be applied. After any other error the command is not applied and will not be.
func (n *raftNode) propose(cmd *command, deadline time.Time) (*result, error) {
	start := time.Now()
	if err := n.checkOpSupported(cmd.Op); err != nil {
		return nil, err
	}
	cmd.Time, cmd.Deadline = n.clock.now().UnixNano(), deadline.UnixNano()
	encoded, err := encodeCommand(cmd) // before batching, so that a failure affects no other command
	if err != nil {
		return nil, err
	}
	p := &proposal{cmd: cmd, encoded: encoded, done: make(chan proposalResult, 1)}
	ctx, cancel := context.WithDeadline(n.ctx, deadline) // when the node stops, nobody takes proposals any more
	defer cancel()
	if ctx.Err() != nil { // otherwise chance decides
		return nil, errRequestExpired
	}
	select {
	case n.proposals <- p:
	case <-ctx.Done():
		return nil, errRequestExpired
	}
	select {
	case o := <-p.done:
		if o.err != nil {
			return nil, o.err
		}
		commitSeconds.UpdateDuration(start)
		return o.res, o.res.err
	case <-ctx.Done():
		if p.claimed.CompareAndSwap(false, true) {
			return nil, errRequestExpired
		}
		return nil, errOutcomeUnknown.errorf("no majority confirmed the write in time; it may or may not be made: %s", unknownOutcomeHint)
	}
}

// checkOpSupported refuses an op if a node that answers does not know it, and would stop at it. A node that is away now stops when it meets it, and says what to do.
// Once the state has the newest format, no older program goes on, so nobody is asked.
func (n *raftNode) checkOpSupported(op string) error {
	if !slices.Contains(format2Ops, op) {
		return nil
	}
	isNewest := false
	err := n.store.view(func(v *view) error {
		isNewest = bytes.Equal(v.tx.Bucket(bucketMeta).Get(keyFormat), encodeFormat(storeFormat))
		return nil
	})
	if err != nil || isNewest {
		return err
	}
	reports := n.peers.statuses(n.ctx, n.members.all())
	for _, id := range slices.Sorted(maps.Keys(reports)) {
		if !slices.Contains(reports[id].Knows, op) {
			return errConflict.errorf("node %s has an older version, %s, which does not know this and would stop; start the newer one there first", id, reports[id].Version)
		}
	}
	return nil
}

// proposeInternal proposes a command of the cluster's own.
func (n *raftNode) proposeInternal(c *command) (*result, error) {
	c.Actor, c.CorrelationID = "confman", rand.Text()
	return n.propose(c, n.internalDeadline())
}

// internalDeadline is when an operation of the cluster's own is given up that begins now.
func (n *raftNode) internalDeadline() time.Time { return time.Now().Add(n.cfg.requestTimeout()) }

// runProposals puts commands into raft's log until the node stops. One entry is on its way at a time, and meanwhile
// commands gather for the next one.
func (n *raftNode) runProposals() error {
	for {
		select {
		case first := <-n.proposals:
			if entry := n.collectBatch(first); len(entry) > 0 {
				n.submitBatch(entry)
			}
		case <-n.ctx.Done():
			return nil
		}
	}
}

// collectBatch returns the proposals for the next entry: those that wait now, without any that were given up.
func (n *raftNode) collectBatch(first *proposal) (entry []*proposal) {
	size := 0
	for p := first; ; p = <-n.proposals {
		if p.claimed.CompareAndSwap(false, true) {
			entry = append(entry, p)
			size += len(p.encoded)
		}
		if len(entry) == maxBatchCommands || size >= maxBatchBytes || len(n.proposals) == 0 {
			return entry
		}
	}
}

// submitBatch puts commands into raft's log as one entry. It returns when their outcome is known, or when it is too late for
// all of them.
func (n *raftNode) submitBatch(entry []*proposal) {
	var cmds [][]byte
	var latest int64
	for _, p := range entry {
		cmds = append(cmds, p.encoded)
		latest = max(latest, p.cmd.Deadline)
	}
	deadline := time.Unix(0, latest)

	f := n.raft.Load().Apply(joinCommands(cmds), max(time.Until(deadline), time.Millisecond))
	settled := make(chan struct{})
	go func() {
		defer close(settled)
		results, err := awaitResults(f, len(entry))
		for i, p := range entry {
			if err != nil {
				p.done <- proposalResult{err: err}
			} else {
				p.done <- proposalResult{res: results[i]}
			}
		}
	}()
	select {
	case <-settled:
	case <-time.After(time.Until(deadline)): // followers may refuse the entry because their disks are full
	case <-n.ctx.Done():
	}
}

// awaitResults waits for an entry and returns the results of its commands.
func awaitResults(f raft.ApplyFuture, commands int) ([]*result, error) {
	err := f.Error()
	switch {
	case err == nil:
		results, _ := f.Response().([]*result)
		if len(results) != commands {
			return nil, errOutcomeUnknown.errorf("the write was committed, but this node cannot say what became of it: read the key")
		}
		return results, nil
	case errors.Is(err, raft.ErrNotLeader):
		return nil, errNoLeader.errorf("this node ceased to lead before it proposed the write; try again")
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return nil, errUnavailable.errorf("leadership is being handed over; try again")
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return nil, errRequestExpired
	}
	return nil, &problem{kind: errOutcomeUnknown, cause: err, detail: "leadership was lost with the write in flight; it may or may not be made: " + unknownOutcomeHint}
}

// awaitFuture waits for a future of raft's, which has no clock.
func awaitFuture(f raft.Future, deadline time.Time) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-time.After(time.Until(deadline)):
		return errors.New("not confirmed in time")
	}
}

// watchLeadership sets leaderTerm when this node begins to lead.
func (n *raftNode) watchLeadership() error {
	r := n.raft.Load()
	for {
		select {
		case <-n.ctx.Done():
			return nil
		case <-r.LeaderCh():
		}
		n.leaderTerm.Store(0)
		for term := r.CurrentTerm(); n.isLeaderInTerm(term); {
			// When this command is applied, all that earlier leaders committed is applied, too.
			_, err := n.proposeInternal(&command{Op: "begin"})
			if err == nil && n.isLeaderInTerm(term) {
				n.leaderTerm.Store(term)
				n.log.Info("leading", "term", term, "revision", n.store.applied().Revision)
				break
			}
			if !sleepContext(n.ctx, 10*time.Millisecond) {
				return nil
			}
		}
	}
}

// stepDown gives leadership away, if this node has it and another can take it.
func (n *raftNode) stepDown() error {
	r := n.raft.Load()
	if r == nil {
		return nil
	}

	// Raft gives the next leader one election timeout, which is short on a busy machine. So this tries it three times.
	err := errors.New("no other node that votes answers and has caught up")
	failed := "" // the node that did not take over
	for range 3 {
		if r.State() != raft.Leader {
			return nil
		}
		next, ok := n.pickSuccessor(n.peers.statuses(n.ctx, n.members.voters()), failed)
		if ok {
			err = n.transferLeadership(next)
			if err == nil {
				return nil
			}
			failed = next.Id
		}
		sleepContext(n.ctx, 50*time.Millisecond)
	}
	if r.State() != raft.Leader {
		return nil
	}
	n.log.Warn("leadership not handed over", "error", err)
	return err
}

// stepDownIfDiskFull lets another node lead if the disk of this one is nearly full. Such a leader takes deletes only.
func (n *raftNode) stepDownIfDiskFull(reports map[string]nodeStatus) {
	next, ok := n.pickSuccessor(reports, "")
	if !ok || !reports[n.id].Full || reports[next.Id].Full {
		return
	}
	n.log.Warn("another node is to lead, because the disk of this one is nearly full", "leader", next.Id)
	if err := n.transferLeadership(next); err != nil {
		n.log.Warn("leadership not handed over", "error", err)
	}
}

// pickSuccessor returns the node that can best lead instead of this one. It answers and keeps up. If there is a choice, its disk
// has room, and it is not the one that has failed to take over. Raft's own choice may be a node that is off.
func (n *raftNode) pickSuccessor(reports map[string]nodeStatus, failed string) (best member, ok bool) {
	for _, m := range n.members.voters() {
		said := reports[m.Id]
		canLead := m.Id != n.id && !m.replica && n.isCaughtUp(said)
		isGood := !said.Full && m.Id != failed
		if canLead && (isGood || !ok) {
			best = m
			ok = true
		}
	}
	return best, ok
}

// isCaughtUp reports whether a node is so close to the leader that it may vote and lead. Raft 1.8 takes no writes for as
// long as it hands leadership to a node that is far behind.
func (n *raftNode) isCaughtUp(said nodeStatus) bool {
	const most = 256 // entries
	return said.Term > 0 && !said.Behind && said.Applied+most >= n.store.applied().index
}

// transferLeadership hands leadership over to a member, as soon as that has applied what this node has now. Raft would take no writes while it sends
// the rest. After a second try with a node whose disk hangs it would never take any again.
func (n *raftNode) transferLeadership(to member) error {
	applied := n.store.applied().index
	ctx, cancel := context.WithTimeout(n.ctx, rpcTimeout)
	defer cancel()
	hasApplied := func() bool {
		said, err := n.peers.status(ctx, to.Id, 0)
		return err == nil && said.Applied >= applied
	}
	if !pollUntil(ctx, hasApplied) {
		return fmt.Errorf("node %s does not answer, or applies nothing", to.Id)
	}
	return awaitFuture(n.raft.Load().LeadershipTransferToServer(raft.ServerID(to.Id), to.serverAddress()), n.internalDeadline())
}

// A leaderClock gives the time by which the cluster goes: that of events, of changes that take themselves back, and of the trail's end.
// It is the machine's, except after a jump ahead. Times never go back along the log, so events after a jump by mistake would all
// have the same time for as long as the jump was. Therefore the clock goes on from the time before for a while.
type leaderClock struct {
	log *slog.Logger

	mu       sync.Mutex    // guards the rest
	bootTime time.Time     // when the machine started, as the clock had it when it was believed last
	jumpedAt time.Duration // since then, when the clock jumped; 0 if it is believed
}

const (
	clockJumpThreshold = 5 * time.Minute  // what is less is a correction
	clockJumpGrace     = 10 * time.Minute // a clock that is ahead for longer is believed
)

func (c *leaderClock) now() time.Time { return c.adjust(time.Now(), uptime()) }

// adjust returns the time that holds while the machine's clock says wall.
func (c *leaderClock) adjust(wall time.Time, sinceStart time.Duration) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Strip the monotonic reading. Sub would prefer it, and it does not move when the clock is set.
	wall = wall.Round(0)
	started := wall.Add(-sinceStart) // another time only when somebody sets the clock
	ahead := started.Sub(c.bootTime)
	isJump := !c.bootTime.IsZero() && ahead > clockJumpThreshold
	if isJump && c.jumpedAt == 0 {
		c.jumpedAt = sinceStart
		c.log.Error("the clock has jumped ahead; changes get the time before the jump for now", "by", ahead, "for", clockJumpGrace)
	}
	if isJump && sinceStart < c.jumpedAt+clockJumpGrace {
		return c.bootTime.Add(sinceStart)
	}

	if isJump {
		c.log.Warn("the clock is still ahead; changes get its time from now on", "by", ahead)
	} else if c.jumpedAt != 0 {
		c.log.Info("the clock is right again")
	}
	c.bootTime = started
	c.jumpedAt = 0
	return wall
}

// countLeaderChanges returns a filter of what raft observes. It counts how often another node leads than before, and lets
// nothing through.
func countLeaderChanges(changes *metrics.Counter) raft.FilterFn {
	last := raft.ServerID("")
	return func(o *raft.Observation) bool {
		l, ok := o.Data.(raft.LeaderObservation)
		if ok && l.LeaderID != "" && l.LeaderID != last {
			last = l.LeaderID
			changes.Inc()
		}
		return false
	}
}

// newRaftLogger passes raft's log lines on to slog.
func newRaftLogger(to *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Debug})
	l.RegisterSink(slogSink{to})
	return l
}

// A slogSink is a hclog.SinkAdapter.
type slogSink struct{ *slog.Logger }

// Accept implements hclog.SinkAdapter.
func (s slogSink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	var attrs []any
	for pair := range slices.Chunk(args, 2) {
		if err, ok := pair[len(pair)-1].(error); ok && errors.Is(err, net.ErrClosed) { // this node has closed the connection itself
			return
		}
		switch v := pair[len(pair)-1].(type) {
		case *raft.Raft: // this node, which every line names
			continue
		case hclog.Format:
			text := fmt.Sprintf(fmt.Sprint(v[0]), v[1:]...)
			attrs = append(attrs, pair[0], text)
		default:
			attrs = append(attrs, pair...)
		}
	}
	s.Log(context.Background(), slogLevel(level), "raft: "+msg, attrs...)
}

// slogLevel returns the level of a line of raft's. What raft calls an error is a warning: mostly another node has ended or has yet
// to catch up. What somebody must look at, such as a failing disk, this program says itself.
func slogLevel(level hclog.Level) slog.Level {
	switch level {
	case hclog.Info:
		return slog.LevelInfo
	case hclog.Warn, hclog.Error:
		return slog.LevelWarn
	}
	return slog.LevelDebug
}
