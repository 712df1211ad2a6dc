// This file replaces a lost leader sooner than Raft would. Raft looks for silence only at random
// intervals, and a voter refuses every candidate until its own timer has fired too. That takes two to
// three election timeouts, even if the leader's process is known to have ended.
//
// Instead, a follower that misses its leader asks it. Once a quorum of voters has lost the leader, the
// one with the longest log takes over, as in a leadership transfer. If any step fails, Raft's own
// timers still apply.
//
// The old leader may be alive behind a firewall, and then claims to lead until its lease expires. No
// guarantee depends on when an election happens: see readIndex.

package main

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A failover tracks a follower's contact with its leader.
type failover struct {
	node *raftNode

	// Raft's LastContact would not do, because it also ages while this node waits for its own disk.
	contact atomic.Pointer[leaderContact] // nil until a leader has called
	loss    atomic.Pointer[leaderLoss]    // nil once that leader has called again
}

// A leaderContact is a request from a leader.
type leaderContact struct {
	leader string
	term   uint64
	at     time.Time
}

// A leaderLoss is a leader's failure to confirm that it still leads.
type leaderLoss struct {
	after         *leaderContact
	at            time.Time
	isUnreachable bool // otherwise it has responded, as a follower
}

// leaderOverdue returns the silence after which a follower asks its leader. It is twice Raft's longest
// pause between heartbeats, so that a leader whose connections were reset can dial again first.
func (n *raftNode) leaderOverdue() time.Duration { return n.electionTimeout() * 2 / 5 }

// heardFrom records a request from a leader.
func (f *failover) heardFrom(leader string, term uint64) {
	f.contact.Store(&leaderContact{leader, term, time.Now()})
	if loss := f.loss.Load(); loss != nil && loss.after.leader == leader {
		f.loss.CompareAndSwap(loss, nil)
	}
}

// hasLostLeader reports whether the leader of the current term is lost, and has been silent since.
func (f *failover) hasLostLeader() bool {
	loss := f.loss.Load()
	return loss != nil && loss.after == f.contact.Load() && loss.after.term == f.node.term()
}

// monitor takes over whenever this node is the successor of a lost leader, until the node stops.
func (f *failover) monitor(t *guardedTransport) error {
	for delay := time.Duration(0); sleepContext(f.node.ctx, delay); {
		if f.hasLostLeader() {
			delay = f.trySuccession(t)
		} else {
			delay = f.checkLeader()
		}
	}
	return nil
}

// checkLeader asks an overdue leader whether it still leads, and returns the time until the next step.
// A leader that hangs gets the rest of the election timeout. If its process has ended, the request
// fails immediately.
func (f *failover) checkLeader() (delay time.Duration) {
	n, last := f.node, f.contact.Load()
	if last == nil || last.term != n.term() {
		return n.leaderOverdue()
	}
	if remaining := n.leaderOverdue() - time.Since(last.at); remaining > 0 {
		return remaining
	}
	if self, _ := n.members.get(n.id); !self.voter || n.catchingUp() {
		return n.leaderOverdue()
	}

	ctx, cancel := context.WithTimeout(n.ctx, n.electionTimeout()-n.leaderOverdue())
	defer cancel()
	status, err := n.peers.awaitStatus(ctx, last.leader, 0)
	// A leader that refuses writes reports the role candidate; see raftNode.role.
	stillLeads := err == nil && (status.Role == "leader" || status.Role == "candidate")
	if stillLeads {
		return n.leaderOverdue()
	}
	f.loss.Store(&leaderLoss{after: last, at: time.Now(), isUnreachable: err != nil})
	return 0
}

// trySuccession starts an election if this node should take over, and returns the time until the next
// step. The other voters usually notice a loss within milliseconds. If they do not, it backs off.
func (f *failover) trySuccession(t *guardedTransport) (delay time.Duration) {
	n, loss := f.node, f.loss.Load()
	if loss == nil {
		return 0
	}
	lost := loss.after
	isSuccessor := f.chooseSuccessor(lost) == n.id
	if isSuccessor && t.resumeFollowing(lost) && f.hasLostLeader() {
		n.log.Warn("a quorum has lost the leader; starting an election", "leader", lost.leader)
		t.campaign()
	}
	return min(max(time.Since(loss.at)/8, 5*time.Millisecond), n.leaderOverdue())
}

// chooseSuccessor takes the place of Raft's pre-vote: it asks the other voters, and applies successorAmong.
func (f *failover) chooseSuccessor(lost *leaderContact) string {
	n := f.node
	ctx, cancel := context.WithTimeout(n.ctx, n.leaderOverdue())
	defer cancel()
	voters := n.members.voters()
	quorum := len(voters)/2 + 1
	var statuses []nodeStatus
	for id, status := range n.peers.statuses(ctx, withoutMember(voters, lost.leader)) {
		if n.histories.conflict(id) == nil {
			statuses = append(statuses, status)
		}
	}
	return successorAmong(statuses, lost.term, quorum)
}

// successorAmong returns the voter that should take over, or "" unless a quorum has lost the leader of
// the term. All voters make the same choice, so that their votes are not split: the longest log, which
// Raft requires, then disk space, and then the last ID.
func successorAmong(voters []nodeStatus, term uint64, quorum int) string {
	var willing []nodeStatus
	lost := 0
	for _, status := range voters {
		if status.Term > term {
			return ""
		}
		if status.Term < term || status.Behind || status.LogLost {
			continue
		}
		// Rank the others too: they may be about to notice, and would then choose differently.
		willing = append(willing, status)
		if status.LostLeader {
			lost++
		}
	}
	if lost < quorum {
		return ""
	}
	space := func(s nodeStatus) int {
		if s.Full {
			return 0
		}
		return 1
	}
	return slices.MaxFunc(willing, func(a, b nodeStatus) int {
		return cmp.Or(cmp.Compare(a.LastIndex, b.LastIndex), cmp.Compare(space(a), space(b)), cmp.Compare(a.ID, b.ID))
	}).ID
}

// resumeFollowing reports whether Raft is an idle follower in a lost leader's term, from which campaign
// can start. If Raft's own timer has just fired, it would ignore that call while it waits for a pre-vote
// that the others refuse. So this repeats the leader's heartbeat, as the network could have.
func (t *guardedTransport) resumeFollowing(lost *leaderContact) bool {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(lost.leader), Addr: []byte(lost.leader)}
	response := make(chan raft.RPCResponse, 1)
	heartbeat := raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: header, Term: lost.term}, RespChan: response}
	sendUntilDone(t.node.ctx, t.rpcs, heartbeat)
	select {
	case r := <-response:
		return r.Error == nil && r.Response.(*raft.AppendEntriesResponse).Success
	case <-t.node.ctx.Done():
		return false
	}
}

// campaign starts an election immediately instead of after the election timeout.
func (t *guardedTransport) campaign() {
	t.rpcs <- raft.RPC{
		Command:  &raft.TimeoutNowRequest{ProtocolVersion: raft.ProtocolVersionMax},
		RespChan: make(chan raft.RPCResponse, 1),
	}
}

// awaitLeader lets a request outlast a change of leader. It waits until this node leads, or next hears
// from its leader. It gives up two election timeouts after lastHadLeader, so that a node without a
// quorum keeps no client waiting.
func (f *failover) awaitLeader(ctx context.Context) bool {
	n, last := f.node, f.contact.Load()
	ctx, cancel := context.WithDeadline(ctx, f.lastHadLeader().Add(2*n.electionTimeout()))
	defer cancel()
	return pollUntil(ctx, func() bool {
		latest := f.contact.Load()
		isFollowing := latest != last && n.leaderID() == latest.leader
		return isFollowing || n.isLeader()
	})
}

// lastHadLeader returns when this node last led, voted, or heard from a leader, or the zero time.
func (f *failover) lastHadLeader() (t time.Time) {
	if f.node.leaderTerm.Load() != 0 { // it may be stepping down, and Raft notes that only afterwards
		return time.Now()
	}
	if r := f.node.raft.Load(); r != nil {
		t = r.LastContact()
	}
	if last := f.contact.Load(); last != nil {
		t = laterTime(t, last.at)
	}
	return t
}

// awaitAbandoned waits until a leader has a successor and fails a status request, so that no response
// is to be expected from it. One that has handed over still responds. It returns false if ctx is done
// first.
func (f *failover) awaitAbandoned(ctx context.Context, leader string) bool {
	n := f.node
	hasSuccessor := func() bool {
		current := n.leaderID()
		return current != "" && current != leader
	}
	for pollUntil(ctx, hasSuccessor) {
		if loss := f.loss.Load(); loss != nil && loss.after.leader == leader && loss.isUnreachable {
			return true
		}
		if _, err := n.readIndex.peerTerm(ctx, leader); err != nil {
			return ctx.Err() == nil
		}
		if !sleepContext(ctx, n.leaderOverdue()) {
			break
		}
	}
	return false
}
