// This file holds the orderly transfer of leadership. The leader finishes the writes in progress, and
// holds new ones until it has a successor to pass them to. So a handover refuses no write, and leaves
// none with an unknown outcome.

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/hashicorp/raft"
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

// stepDownBetweenChanges is stepDown, once a change of membership in progress has ended.
func (n *raftNode) stepDownBetweenChanges() {
	ctx, cancel := context.WithDeadline(n.ctx, n.internalDeadline())
	defer cancel()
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
		if id != n.id && n.isCaughtUp(status) {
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
		if !mayTakeOver || !n.isCaughtUp(status) {
			continue
		}
		preferred := !status.Full && m.Id != avoid
		if preferred || !ok {
			best, ok = m, true
		}
	}
	return best, ok
}

// isCaughtUp reports whether a node is close enough to the leader to vote or take over. Raft 1.7
// rejects writes for as long as it is transferring leadership to a node that is far behind.
func (n *raftNode) isCaughtUp(status nodeStatus) bool {
	const maxLag = 256 // log entries
	hasStartedRaft := status.Term > 0
	mayVote := hasStartedRaft && !status.Behind && !status.LogLost
	return mayVote && status.Applied+maxLag >= n.store.applied().index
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

	defer n.holdWrites()()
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

// writeGateSize is the weight of raftNode.writeGate. A write takes 1, and a handover all of it.
const writeGateSize = math.MaxInt32

// admitWrite waits for a handover in progress, and keeps the next one waiting until done is called. The
// caller must then check that this node is still the leader.
func (n *raftNode) admitWrite(ctx context.Context, deadline time.Time) (done func(), err error) {
	if !n.writeGate.TryAcquire(1) {
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		if n.writeGate.Acquire(ctx, 1) != nil {
			return nil, errRequestExpired
		}
	}
	return func() { n.writeGate.Release(1) }, nil
}

// holdWrites waits for the admitted writes, and admits no others until release is called. It gives up
// after RequestTimeout, when those writes have expired.
func (n *raftNode) holdWrites() (release func()) {
	ctx, cancel := context.WithDeadline(n.ctx, n.internalDeadline())
	defer cancel()
	if n.writeGate.Acquire(ctx, writeGateSize) != nil {
		return func() {}
	}
	return func() { n.writeGate.Release(writeGateSize) }
}
