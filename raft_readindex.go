// This file implements the read index, which provides linearizable reads and the staleness bound.
// Both need the leader's revision at a time when a quorum confirmed its leadership. Contact with a
// leader is not enough: heartbeats do not carry the commit index, and a leader that was paused may
// have been deposed without knowing it.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
)

// A readIndex obtains the leader's revision and tracks how stale the local state can be.
type readIndex struct {
	node *raftNode

	// The local state contains every write acknowledged before freshAsOf. It is nil until the first
	// successful check.
	freshAsOf        atomic.Pointer[time.Time]
	lastClockReading atomic.Pointer[clockReading]
	lastFailure      atomic.Pointer[error] // of the latest requestRevision; nil after a success

	// Concurrent reads share these calls.
	quorumCall  coalescedCall    // verifiedCommitIndex
	barrierCall coalescedCall    // barrierRevision
	leaderCalls [2]coalescedCall // requestRevision, without and with a barrier
	termCalls   sync.Map         // node ID to *coalescedCall, for peerTerm
}

// Values for the barrier argument of leaderRevision.
const (
	noBarrier   = false // include every acknowledged write
	withBarrier = true  // also include writes of unknown outcome that are in the leader's log
)

// leaderRevision returns the read index as a revision: a read is linearizable once the local state
// has reached it. The leader may be this node. Any error is errNoLeader.
func (ri *readIndex) leaderRevision(ctx context.Context, barrier bool) (uint64, error) {
	for {
		leader := ri.node.leaderID()
		if leader == "" && ri.node.failover.awaitLeader(ctx) {
			continue
		}
		if leader == "" {
			return 0, errNoLeader.errorf("no leader is known; try again")
		}
		rev, err := ri.revisionFrom(ctx, leader, barrier)
		if err == nil {
			return rev, nil
		}

		// Leadership may have changed, so retry while there is time.
		if !sleepContext(ctx, 20*time.Millisecond) {
			return 0, &problem{kind: errNoLeader, detail: "cannot confirm the leader with a quorum; try again", cause: err}
		}
	}
}

// revisionFrom returns the linearizableRevision of the given node. Concurrent callers share one
// RPC.
func (ri *readIndex) revisionFrom(ctx context.Context, leader string, barrier bool) (uint64, error) {
	if leader == ri.node.id {
		return ri.linearizableRevision(ctx, barrier)
	}
	path, call := "/revision", &ri.leaderCalls[0]
	if barrier {
		path, call = "/revision?settle", &ri.leaderCalls[1]
	}
	return call.do(ctx, func() (uint64, error) { return ri.requestRevision(leader, path) })
}

// requestRevision sends the /revision RPC. The leader may need time to apply pending entries, so
// the call can outlast leaderOverdue, but only while that node remains the leader.
func (ri *readIndex) requestRevision(leader, path string) (uint64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), ri.node.cfg.requestTimeout())
	defer cancel()
	timer := time.AfterFunc(ri.node.leaderOverdue(), func() {
		if pollUntil(ctx, func() bool { return ri.node.leaderID() != leader }) {
			cancel()
		}
	})
	defer timer.Stop()

	var resp revisionResponse
	start := time.Now()
	// Read the local revision first. By the time the response arrives, a healthy follower may have
	// applied more than the leader reported.
	applied := ri.node.store.applied().Revision
	if err := ri.node.network.send(ctx, peerRequest{id: leader, path: path}, &resp); err != nil {
		ri.lastFailure.Store(&err)
		return 0, err
	}
	ri.lastFailure.Store(nil)
	if resp.Revision < applied {
		return 0, ri.node.disk.haltDiverged("it is at revision %d, but leader %s is at revision %d", applied, leader, resp.Revision)
	}
	ri.lastClockReading.Store(&clockReading{leader, resp.Time, time.Now()})
	if ri.node.store.applied().Revision >= resp.Revision {
		ri.markFresh(start)
	}
	return resp.Revision, nil
}

// A revisionResponse is the response to the /revision RPC.
type revisionResponse struct {
	Revision uint64 `json:"revision"`
	Time     int64  `json:"time"` // the leader's clock, in Unix nanoseconds
}

// handleRevision serves the /revision RPC.
func (ri *readIndex) handleRevision(ctx context.Context, q url.Values) (any, error) {
	rev, err := ri.linearizableRevision(ctx, q.Has("settle"))
	return revisionResponse{rev, time.Now().UnixNano()}, err
}

var errNotCurrentLeader = errors.New("this node is not the leader")

// linearizableRevision is the leader's side of the read index (Raft thesis, section 6.4). It
// returns a revision that includes every write acknowledged before the call and everything that any
// node has served. With a barrier, which costs a log entry, it also includes everything in the
// leader's log. It fails if this node is not the leader or cannot reach a quorum.
func (ri *readIndex) linearizableRevision(ctx context.Context, barrier bool) (uint64, error) {
	if barrier {
		return ri.barrierCall.do(ctx, ri.barrierRevision)
	}
	committed, err := ri.quorumCall.do(ctx, ri.verifiedCommitIndex)
	if err != nil {
		return 0, err
	}

	// A follower may already have applied and served committed entries that the leader has not.
	ctx, cancel := context.WithTimeout(ctx, ri.node.cfg.requestTimeout())
	defer cancel()
	if !ri.node.store.waitUntil(ctx, func(s *appliedState) bool { return s.index >= committed }) {
		return 0, fmt.Errorf("timed out applying Raft entry %d", committed)
	}
	return ri.node.store.applied().Revision, nil
}

// confirmLeadership returns an error unless this node is the leader of the given term, and no later one
// had been elected when the call began.
func (ri *readIndex) confirmLeadership(ctx context.Context, term uint64) error {
	if _, err := ri.quorumCall.do(ctx, ri.verifiedCommitIndex); err != nil {
		return err
	}
	if ri.node.leaderTerm.Load() != term {
		return errNotCurrentLeader
	}
	return nil
}

// barrierRevision commits a no-op and returns the revision after it is applied.
func (ri *readIndex) barrierRevision() (uint64, error) {
	if !ri.node.isLeader() {
		return 0, errNotCurrentLeader
	}
	_, err := ri.node.proposeInternal(&command{Op: opBegin})
	return ri.node.store.applied().Revision, err
}

// verifiedCommitIndex returns the commit index at the time of the call, after verifying that this
// node was still the leader.
//
// Everything that earlier leaders committed was applied before leaderTerm was set, and this leader
// acknowledges a write only after applying it. It remains to show that no later leader had been
// elected when the call began.
func (ri *readIndex) verifiedCommitIndex() (uint64, error) {
	start := time.Now()
	term := ri.node.leaderTerm.Load()
	if !ri.node.isLeader() {
		return 0, errNotCurrentLeader
	}
	committed := ri.node.raft.Load().CommitIndex()
	if err := ri.verifyQuorum(term); err != nil {
		return 0, err
	}
	if !ri.node.isLeader() || ri.node.leaderTerm.Load() != term {
		return 0, errNotCurrentLeader
	}
	ri.markFresh(start)
	return committed, nil
}

// verifyQuorum returns nil as soon as a quorum of voters, including this node, reports the given
// term. A later leader needs a vote from at least one of them, so none had been elected when the
// call began. Raft's VerifyLeader is not safe here: it counts responses that sat in a socket buffer
// while this process was paused.
func (ri *readIndex) verifyQuorum(term uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), rpcTimeout)
	defer cancel()
	voters := ri.node.members.voters()
	acks := 0
	var errs []error
	for r := range fanOut(memberIDs(voters), func(id string) (uint64, error) { return ri.voterTerm(ctx, id, term) }) {
		switch {
		case r.err != nil:
			errs = append(errs, r.err)
		case r.value > term:
			return fmt.Errorf("%w: term %d has started", errNotCurrentLeader, r.value)
		case r.value == term:
			acks++
		}
		if acks > len(voters)/2 {
			return nil
		}
	}
	return fmt.Errorf("no quorum in term %d: %w", term, errors.Join(errs...))
}

// voterTerm returns a voter's current term, or localTerm for this node.
func (ri *readIndex) voterTerm(ctx context.Context, id string, localTerm uint64) (uint64, error) {
	if id == ri.node.id {
		return localTerm, nil
	}
	return ri.peerTerm(ctx, id)
}

// peerTerm asks another node for its current term. At most one such RPC is in flight to each node, so
// requests do not pile up on a slow one.
func (ri *readIndex) peerTerm(ctx context.Context, id string) (uint64, error) {
	if err := ri.node.histories.conflict(id); err != nil {
		return 0, err // its term belongs to another cluster
	}
	call, _ := ri.termCalls.LoadOrStore(id, new(coalescedCall))
	return call.(*coalescedCall).do(ctx, func() (uint64, error) {
		status, err := ri.node.peers.status(context.Background(), id, 0)
		return status.Term, err
	})
}

// markFresh records that the local state contains every write acknowledged before t. The first call
// also signals that the store is now complete, and so holds all of the cluster's API keys.
func (ri *readIndex) markFresh(t time.Time) {
	for {
		old := ri.freshAsOf.Load()
		if old != nil && !t.After(*old) {
			return
		}
		if ri.freshAsOf.CompareAndSwap(old, &t) {
			if old == nil {
				ri.node.store.notifier.notify([]string{topicAPIKeys})
				ri.node.store.markComplete()
			}
			return
		}
	}
}

// staleness returns an upper bound on the age of the local state in milliseconds, or -1 if unknown.
func (ri *readIndex) staleness() int64 { return stalenessMs(ri.freshAsOf.Load()) }

// isTooStale reports whether the local state may be older than MaxStaleness.
func (ri *readIndex) isTooStale() bool {
	ms := ri.staleness()
	return ms < 0 || ms > int64(ri.node.cfg.Cluster.MaxStaleness)
}

// syncFailure describes the failed request that keeps a follower too stale, or returns "". The leader may
// still be able to replicate to it, so it need not lack any revision.
func (ri *readIndex) syncFailure() string {
	failure := ri.lastFailure.Load()
	leader := ri.node.leaderID()
	isFollower := leader != "" && leader != ri.node.id
	if failure == nil || !isFollower || !ri.isTooStale() {
		return ""
	}
	cause := strings.ReplaceAll((*failure).Error(), "\n", "; ")
	return "cannot get the leader's revision: " + cause
}

// stalenessMs returns the milliseconds elapsed since a time, rounded up, or -1 if since is nil. It
// uses the larger of the wall and monotonic differences, because the monotonic clock stops while
// the machine is suspended.
func stalenessMs(since *time.Time) int64 {
	if since == nil {
		return -1
	}
	now := time.Now()
	age := max(now.Sub(*since), now.Round(0).Sub(since.Round(0)), 0)
	return int64((age + time.Millisecond - 1) / time.Millisecond)
}

// pollLeader refreshes the staleness bound five times per MaxStaleness, and at least once a second,
// so that default reads can be served locally. It writes no log entries and needs no client
// traffic. When the state becomes too stale, it wakes waiting clients so that they can fail over.
func (ri *readIndex) pollLeader() error {
	interval := min(time.Duration(ri.node.cfg.Cluster.MaxStaleness)*time.Millisecond/5, time.Second)
	const retryDelay = 20 * time.Millisecond
	wasStale := true
	for delay := time.Duration(0); sleepContext(ri.node.ctx, delay); {
		delay = retryDelay
		if ri.catchUp(ri.node.ctx, noBarrier, max(rpcTimeout, 5*interval)) == nil {
			delay = interval
		}

		stale := ri.isTooStale()
		if stale && !wasStale {
			ri.node.store.notifier.notifyAll()
		}
		wasStale = stale
	}
	return nil
}

// catchUp waits until this node has reached leaderRevision, which also refreshes the staleness bound.
func (ri *readIndex) catchUp(ctx context.Context, barrier bool, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	start := time.Now()
	rev, err := ri.leaderRevision(ctx, barrier)
	if err != nil {
		return err
	}
	if err := awaitRevision(ctx, ri.node.store, rev); err != nil {
		return err
	}
	ri.markFresh(start)
	return nil
}

// A clockReading relates the leader's clock to the local one.
type clockReading struct {
	leader      string
	leaderNanos int64     // the leader's clock at some point before receivedAt
	receivedAt  time.Time // the local clock
}

// leaderTime converts the local time t to a lower bound on the leader's clock, in Unix nanoseconds.
// It contacts the leader unless it has a recent reading.
func (ri *readIndex) leaderTime(ctx context.Context, leader string, t time.Time) (int64, error) {
	const maxAge = 10 * time.Second // clocks drift apart
	reading := ri.lastClockReading.Load()
	isFromLeader := reading != nil && reading.leader == leader
	if !isFromLeader || time.Since(reading.receivedAt) > maxAge {
		if _, err := ri.leaderRevision(ctx, noBarrier); err != nil {
			return 0, err
		}
		reading = ri.lastClockReading.Load()
	}
	if reading == nil || reading.leader != leader {
		return 0, errNoLeader.errorf("the leader has just changed; try again")
	}
	return reading.leaderNanos + int64(t.Sub(reading.receivedAt)), nil
}

// A coalescedCall runs a function once for all callers that are waiting when it starts. Unlike with
// plain singleflight, callers that arrive during a run share the next one, so a result is never
// older than the request for it.
type coalescedCall struct {
	flight singleflight.Group
	mu     sync.Mutex // held during a run
}

// do returns the result of the next run of f. Canceling ctx ends the wait, but not the run.
func (c *coalescedCall) do(ctx context.Context, f func() (uint64, error)) (uint64, error) {
	ch := c.flight.DoChan("", func() (any, error) {
		c.mu.Lock() // new callers join this run until the previous one has finished
		defer c.mu.Unlock()
		c.flight.Forget("")
		return f()
	})
	select {
	case r := <-ch:
		n, _ := r.Val.(uint64)
		return n, r.Err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}
