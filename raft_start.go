// How a node's part in the cluster begins and ends: which files are opened, how raft is set, and which tasks run beside it.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// startNode opens raft's files and takes part in the cluster on ln. If there is nothing of raft's, the node first finds
// out whether it may begin, see joinOrForm. Until then it serves its API without a leader. api answers the writes that
// other nodes pass on.
func startNode(cfg *config, st *store, d *disk, ln net.Listener, api http.Handler, logger *slog.Logger) (*raftNode, error) {
	n := &raftNode{
		id: cfg.Cluster.NodeId, cfg: cfg, log: logger, store: st, disk: d, clock: clock{log: logger},
		proposals: make(chan *proposal, 4*sharedCommands),
	}
	n.ctx, n.stop = context.WithCancel(context.Background())

	var err error
	n.logs, err = openRaftLog(d, func() uint64 { return st.at().index })
	if err != nil {
		return nil, err
	}
	n.snaps, err = openSnapshots(d, raftLogger(logger))
	if err != nil {
		return nil, err
	}
	if err := n.checkFiles(); err != nil {
		return nil, err
	}
	hasData, err := raft.HasExistingState(n.logs, n.logs, n.snaps)
	if err != nil {
		return nil, err
	}
	if err := n.identity.open(d.dir, n.id, hasData); err != nil {
		return nil, err
	}

	n.network = newNetwork(n.id, ln, n.addresses, logger)
	if err := n.network.setSecrets(cfg.secrets); err != nil {
		return nil, err
	}
	go n.network.accept()
	go d.watchCalls()
	go d.watchSpace()
	n.startTask(func() error { return n.serveQuestions(api) })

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

// startEmpty starts raft in an empty directory, as soon as this node may take part.
func (n *raftNode) startEmpty() error {
	if err := n.joinOrForm(); err != nil {
		return err
	}
	n.membership.waitsFor.Store(nil)
	return n.startRaft()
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

// checkFiles refuses files that do not fit together: part of what the node acknowledged was lost then. One case is a
// damaged page of raft.db, by which bbolt goes back one commit without a word.
func (n *raftNode) checkFiles() error {
	snapshots, err := n.snaps.List()
	if err != nil {
		return err
	}
	first, err := n.logs.FirstIndex()
	if err != nil {
		return err
	}
	last, err := n.logs.LastIndex()
	if err != nil {
		return err
	}
	snapshotEnd := uint64(0)
	if len(snapshots) > 0 {
		snapshotEnd = snapshots[0].Index
	}
	end := max(last, snapshotEnd)
	incomplete := func(format string, args ...any) error {
		return fmt.Errorf("%s: %w: part of the directory was lost; %s", n.disk.dir, fmt.Errorf(format, args...), rejoinEmpty)
	}

	if applied := n.store.at().index; applied > end {
		return incomplete("raft's log and snapshots end at entry %d, but state.db has applied entry %d", end, applied)
	}
	if first > snapshotEnd+1 {
		return incomplete("raft's log begins at entry %d, but the newest snapshot ends at entry %d", first, snapshotEnd)
	}
	if last > 0 {
		// Raft would panic.
		var e raft.Log
		if n.logs.GetLog(first, &e) != nil || n.logs.GetLog(last, &e) != nil {
			return incomplete("raft's log goes from entry %d to %d, and one of these is missing", first, last)
		}
	}

	_, termErr := n.logs.GetUint64([]byte("CurrentTerm"))
	_, voteErr := n.logs.GetUint64([]byte("LastVoteTerm"))
	hasTerm, hasVote := termErr == nil, voteErr == nil
	if end > 0 && !hasTerm {
		return incomplete("raft's term is missing (%w)", termErr)
	}
	if end == 0 && hasTerm && !hasVote {
		// The node was killed when it had just begun a cluster, for which raft writes the term first. It is still
		// empty.
		return n.logs.SetUint64([]byte("CurrentTerm"), 0)
	}
	return nil
}

// startRaft starts raft on the files that are there. A new cluster has begun in them already, see joinOrForm.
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
	if err := n.identity.use(); err != nil { // before the first vote
		return err
	}
	r, err := raft.NewRaft(conf, &fsm{store: n.store, disk: n.disk, log: n.log}, recent, n.logs, n.snaps, trans)
	if err != nil {
		return fmt.Errorf("start raft in %s: %w; %s", n.disk.dir, err, rejoinEmpty)
	}
	r.RegisterObserver(raft.NewObserver(nil, false, countLeaders(leaderChanges)))
	n.raft.Store(r)
	n.lookFirst()
	n.network.raftRuns.Store(true)

	if n.votesAlone() {
		trans.standForElection()
	}
	for _, task := range []func() error{
		n.endCatchingUp, n.watchOldCluster, n.watchLeadership, n.runProposals, n.proveFreshness, n.watchMembership, n.tendMembers,
		n.watchHistories, n.takeBackDue, n.trimTrail, n.watchLog,
	} {
		n.startTask(task)
	}
	return nil
}

// raftConfig returns raft's settings for this node.
func (n *raftNode) raftConfig() (*raft.Config, error) {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(n.id)
	conf.Logger = raftLogger(n.log)
	conf.ShutdownOnRemove = false // a removed node stays up and says so
	conf.NoLegacyTelemetry = true

	conf.LeaderLeaseTimeout = n.electionTimeout()
	conf.HeartbeatTimeout = n.electionTimeout()
	conf.ElectionTimeout = n.electionTimeout()
	if n.identity.file.Joined > 0 {
		conf.HeartbeatTimeout = time.Hour // until endCatchingUp
		conf.ElectionTimeout = time.Hour
	}

	// A follower learns of a commit with the next entries, or after once to twice this time. Shorter times cost an idle
	// cluster more.
	conf.CommitTimeout = 20 * time.Millisecond
	conf.MaxAppendEntries = 64 // sent at once; see also appendBytes
	conf.TrailingLogs = 1024

	// A state file that holds the newest snapshot need not be made from it again.
	snapshots, err := n.snaps.List()
	if err != nil {
		return nil, err
	}
	conf.NoSnapshotRestoreOnStart = len(snapshots) == 0 || n.store.at().index >= snapshots[0].Index
	return conf, nil
}

// electionTimeout is how long a follower does without its leader before it may stand for election.
func (n *raftNode) electionTimeout() time.Duration {
	return time.Duration(n.cfg.Cluster.LowerElectionTimeout) * time.Millisecond
}

// countLeaders returns a filter of what raft observes. It counts how often another node leads than before, and lets
// nothing through.
func countLeaders(changes *metrics.Counter) raft.FilterFn {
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

// raftLogger passes raft's log lines on to slog.
func raftLogger(to *slog.Logger) hclog.Logger {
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
