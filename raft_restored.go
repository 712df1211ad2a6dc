// One node is made from a backup while others of its old cluster go on: then there would be two clusters that take changes under the same names.
// So a node that was made from a backup does not lead while it hears a leader of the old cluster. It is the same with a machine that takes the place of a lost
// one, and whose package has begun a server of its own before it got the configuration of the cluster.
// This is a guard. Skip it at first.

package main

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// An oldCluster is what a node knows of a cluster that was there before its own.
type oldCluster struct {
	why   atomic.Pointer[string] // why this node does not lead beside it; nil if it may
	heard atomic.Bool            // one of its leaders, since watchOldCluster has looked
}

// whyNotLead returns why this node does not lead, or "".
func (o *oldCluster) whyNotLead() string {
	if why := o.why.Load(); why != nil {
		return *why
	}
	return ""
}

// hearOld notes that a node leads the old cluster.
func (n *raftNode) hearOld(leader string) {
	begin := "made from a backup"
	if !n.isRestored() {
		begin = "this node has begun a cluster of its own"
	}
	why := fmt.Sprintf("%s, and node %s still leads the cluster before it: to keep that one, move this node's data directory away "+
		"and start it again; to replace it, stop its nodes and move their data away", begin, leader)
	n.old.why.Store(&why)
	n.old.heard.Store(true)
}

// couldBeSecond reports whether this node alone has a vote, and was made from a backup or is to be one of several.
func (n *raftNode) couldBeSecond() bool {
	return (n.isRestored() || len(n.configuredNodes()) > 1) && n.votesAlone()
}

// isRestored reports whether the cluster was made from a backup. Only then it has such high revisions.
func (n *raftNode) isRestored() bool { return n.store.at().Revision >= restoreGap }

// lookFirst makes a node that could be the second one look for the old cluster before it leads, unless it did so at an earlier start.
// Without a configuration file no other node has its secret.
func (n *raftNode) lookFirst() {
	if n.couldBeSecond() && n.cfg.file != "" && !n.identity.file.IsOnly {
		why := "looking whether other nodes go on with a cluster that was there before this one"
		n.old.why.Store(&why)
	}
}

// watchOldCluster looks for the old cluster for as long as there can be one. Its leader may call this node, see foreign. This
// node may have another address since, so it also asks the others. It leads when it has heard nothing for a while. That is
// counted in looks, because a process that was paused has heard nothing either.
func (n *raftNode) watchOldCluster() error {
	const pause = 500 * time.Millisecond
	enough := int(max(formMoment, 3*n.electionTimeout()) / pause)
	quiet := 0 // looks since a leader was heard
	goesOn := false
	for rest(n.ctx, pause) {
		if !n.couldBeSecond() {
			n.old.why.Store(nil)
			continue
		}
		if leader := n.askForOldLeader(); leader != "" {
			n.hearOld(leader)
		}

		quiet++
		isHeard := n.old.heard.Swap(false)
		if isHeard {
			quiet = 0
		}
		if isHeard && !goesOn {
			goesOn = true
			n.log.Error("the cluster before this one goes on, so this node takes no changes", "reason", n.old.whyNotLead())
		}
		isOver := quiet >= enough
		if isOver {
			goesOn = false
			n.old.why.Store(nil)
		}
		if !isHeard && !isOver {
			continue
		}
		if err := n.identity.noteOnly(isOver); err != nil {
			n.disk.halt(fmt.Errorf("write %s: %w; %s", n.identity.path(), err, checkDisk))
		}
	}
	return nil
}

// askForOldLeader asks the nodes that have not joined this node's cluster who leads them.
func (n *raftNode) askForOldLeader() string {
	var others []member
	for _, m := range append(n.configuredNodes(), n.members()...) {
		listed, _ := n.member(m.Id)
		hasJoined := listed.voter || listed.Id != "" && !listed.bare
		if !hasJoined {
			others = append(others, m)
		}
	}
	return n.oldLeaderIn(n.askNodes(n.ctx, ids(others), 0))
}

// oldLeaderIn returns the node by which others are led, or "". If two nodes were made from one backup and lead already, the one in
// the later term gives way.
func (n *raftNode) oldLeaderIn(reports map[string]report) string {
	for _, said := range reports {
		leader := parseAddress(said.Leader).Id
		isOther := leader != "" && leader != n.id
		itGivesWay := n.leads() && said.Term >= n.term()
		if isOther && !itGivesWay {
			return leader
		}
	}
	return ""
}

// foreign returns why a call cannot be from a node of this one's cluster. Nodes of the cluster before a restore may still
// run under the same ids, and raft would take the one log for the other. So a node that alone has a vote follows nobody, and
// votes for nobody. No leader lacks what this node has applied, but one of the old cluster does.
func (n *raftNode) foreign(rpc raft.RPC) error {
	isFromLeader := true
	switch cmd := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		isFromLeader = false
	case *raft.InstallSnapshotRequest:
		if applied := n.store.at().index; cmd.LastLogIndex < applied {
			return fmt.Errorf("a snapshot ends at entry %d, and this node has applied entry %d", cmd.LastLogIndex, applied)
		}
	}
	if !n.votesAlone() {
		return nil
	}
	if !isFromLeader {
		return errVotesAlone
	}
	if n.couldBeSecond() {
		n.hearOld(sender(rpc))
	}
	return fmt.Errorf("node %s alone has a vote in its cluster, and follows nobody", n.id)
}

// errVotesAlone is why a node votes for no other.
var errVotesAlone = errors.New("this node alone has a vote in its cluster")
