// This file holds the orderly transfer of leadership. The leader finishes the writes in progress, and
// holds new ones until it has a successor to pass them to. So a handover leaves no outcome unknown.

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
)

// stepDown transfers leadership to another voter. It does nothing if this node is not the leader.
func (n *raftNode) stepDown() error {
	r := n.raft.Load()
	if r == nil {
		return nil
	}

	// Raft gives the successor one election timeout, which is short on a busy machine, so retry.
	err := errors.New("no other voter is reachable and caught up")
	lastFailed := ""
	for range 3 {
		if r.State() != raft.Leader {
			return nil
		}
		if next, ok := n.pickSuccessor(n.peers.statuses(n.ctx, n.members.voters()), lastFailed); ok {
			if err = n.transferLeadership(next); err == nil {
				return nil
			}
			lastFailed = next.Id
		}
		sleepContext(n.ctx, 50*time.Millisecond)
	}
	if r.State() != raft.Leader {
		return nil
	}
	n.log.Warn("leadership transfer failed", "error", err)
	return err
}

// stepDownWhenDone is stepDown, once the writes and any change of membership in progress have ended. New
// writes continue meanwhile.
func (n *raftNode) stepDownWhenDone() {
	ctx, cancel := context.WithDeadline(n.ctx, n.internalDeadline())
	defer cancel()
	n.writeGate.drain(ctx)
	if pollUntil(ctx, n.members.changeMu.TryLock) {
		defer n.members.changeMu.Unlock()
	}
	n.stepDown() // logs any error
}

// stepDownIfDiskFull transfers leadership if this node's disk is nearly full and the successor's is
// not. A leader with a nearly full disk accepts only deletes.
func (n *raftNode) stepDownIfDiskFull(statuses map[string]nodeStatus) {
	next, ok := n.pickSuccessor(statuses, "")
	successorHasSpace := ok && !statuses[next.Id].Full
	if !statuses[n.id].Full || !successorHasSpace {
		return
	}
	n.log.Warn("disk nearly full; transferring leadership", "leader", next.Id)
	if err := n.transferLeadership(next); err != nil {
		n.log.Warn("leadership transfer failed", "error", err)
	}
}

// watchLogFile notices the loss of raft.db. A leader then steps down as soon as the others can elect a
// successor without its vote. Until then it stays, so that reads continue.
func (n *raftNode) watchLogFile() error {
	for n.logs.checkFile() == nil {
		if !sleepContext(n.ctx, watchdogInterval) {
			return nil
		}
	}
	// The same command may have deleted the others' logs, so give them time to notice.
	for sleepContext(n.ctx, 2*watchdogInterval) {
		if n.isLeaderInTerm(n.term()) && n.othersAreQuorum() {
			n.stepDown() // logs any error
		}
	}
	return nil
}

// othersAreQuorum reports whether enough other voters are reachable, and willing to vote.
func (n *raftNode) othersAreQuorum() bool {
	voters := n.members.voters()
	willing := 0
	for id, status := range n.peers.statuses(n.ctx, voters) {
		if id != n.id && status.isCaughtUp() {
			willing++
		}
	}
	return willing > len(voters)/2
}

// pickSuccessor returns a reachable, caught-up voter to transfer leadership to. It prefers one that
// has disk space and is not the node named by avoid. Raft's own choice could be a node that is
// down.
func (n *raftNode) pickSuccessor(statuses map[string]nodeStatus, avoid string) (best member, ok bool) {
	for _, m := range n.members.voters() {
		status := statuses[m.Id]
		mayTakeOver := m.Id != n.id && !m.replica
		if !mayTakeOver || !status.isCaughtUp() {
			continue
		}
		preferred := !status.Full && m.Id != avoid
		if preferred || !ok {
			best, ok = m, true
		}
	}
	return best, ok
}

// isCaughtUp reports whether a node was close enough to the leader to vote or take over. Raft 1.7
// rejects writes for as long as it is transferring leadership to a node that is far behind.
func (status nodeStatus) isCaughtUp() bool {
	const maxLag = 256 // log entries
	hasStartedRaft := status.Term > 0
	mayVote := hasStartedRaft && !status.Behind && !status.LogLost
	return mayVote && status.Applied+maxLag >= status.appliedHere
}

// transferLeadership makes a member the leader, and waits until this node knows the election's winner.
//
// It first waits until the member has applied what this node has. Otherwise, Raft would reject writes
// while it sends the missing entries, and would reject them forever after a second attempt on a node
// whose disk hangs.
func (n *raftNode) transferLeadership(to member) error {
	applied := n.store.applied().index
	ctx, cancel := context.WithTimeout(n.ctx, rpcTimeout)
	defer cancel()
	hasApplied := func() bool {
		status, err := n.peers.status(ctx, to.Id, 0)
		return err == nil && status.Applied >= applied
	}
	if !pollUntil(ctx, hasApplied) {
		return fmt.Errorf("node %s is unreachable or is not applying entries", to.Id)
	}

	reopen := n.writeGate.close()
	defer reopen()
	// One slow write, such as a large import, must not stall all others. It fails as not applied instead.
	draining, cancel := context.WithTimeout(n.ctx, min(n.electionTimeout(), n.cfg.requestTimeout()/2))
	defer cancel()
	n.writeGate.drain(draining)

	f := n.raft.Load().LeadershipTransferToServer(raft.ServerID(to.Id), to.serverAddress())
	if err := awaitFuture(f, n.internalDeadline()); err != nil {
		return err
	}
	// If every node is stopping, there may be no winner.
	election, cancel := context.WithTimeout(n.ctx, min(2*n.electionTimeout(), n.cfg.requestTimeout()))
	defer cancel()
	pollUntil(election, n.hasLeader)
	return nil
}

// A writeGate lets a handover wait for the writes in progress, and hold new ones back.
type writeGate struct {
	closing sync.Mutex // held while the gate is closed

	mu       sync.Mutex          // guards the fields below
	admitted *semaphore.Weighted // each write since the last drain holds 1, until it leaves
	reopened chan struct{}       // nil unless the gate is closed
}

const writeGateSize = math.MaxInt32

func newWriteGate() *writeGate { return &writeGate{admitted: semaphore.NewWeighted(writeGateSize)} }

// enter waits until the gate is open. The caller must then check that this node is still the leader, and
// call leave once its write has ended.
func (g *writeGate) enter(ctx context.Context, deadline time.Time) (leave func(), err error) {
	for {
		g.mu.Lock()
		admitted, reopened := g.admitted, g.reopened
		isAdmitted := reopened == nil && admitted.TryAcquire(1)
		g.mu.Unlock()
		if isAdmitted {
			return func() { admitted.Release(1) }, nil
		}
		select {
		case <-reopened:
		case <-time.After(time.Until(deadline)):
			return nil, errRequestExpired
		case <-ctx.Done():
			return nil, errRequestExpired
		}
	}
}

// drain waits until the writes that have entered so far have left, or ctx is done.
func (g *writeGate) drain(ctx context.Context) {
	g.mu.Lock()
	admitted := g.admitted
	g.admitted = semaphore.NewWeighted(writeGateSize)
	g.mu.Unlock()
	admitted.Acquire(ctx, writeGateSize)
}

// close holds new writes back until reopen is called.
func (g *writeGate) close() (reopen func()) {
	g.closing.Lock()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.reopened = make(chan struct{})
	return func() {
		defer g.closing.Unlock()
		g.mu.Lock()
		defer g.mu.Unlock()
		close(g.reopened)
		g.reopened = nil
	}
}
