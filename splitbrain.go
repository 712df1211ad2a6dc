// This file keeps nodes with different histories apart. Raft identifies an entry by index and term
// alone, so it would merge the logs of two clusters that use the same node IDs and secret.

package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// peerHistories records the outcome of comparing this node's hash chain with each peer's.
type peerHistories struct {
	mu        sync.Mutex           // guards the fields below
	checked   map[string]time.Time // by node ID: when the latest comparison started
	conflicts map[string]error     // by node ID: proof that the histories differ
}

// conflict returns an error if the peer is known to have a different history.
func (h *peerHistories) conflict(id string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.conflicts[id]
}

// anyConflict returns the conflict with the peer that has the lowest ID, or nil.
func (h *peerHistories) anyConflict() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.conflicts) == 0 {
		return nil
	}
	return h.conflicts[slices.Min(slices.Collect(maps.Keys(h.conflicts)))]
}

func (h *peerHistories) checkedSince(id string, t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.checked[id].Before(t)
}

// record stores the outcome of a comparison, and reports whether it found a new conflict.
func (h *peerHistories) record(id string, started time.Time, conflict error) (isNew bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.checked == nil {
		h.checked, h.conflicts = map[string]time.Time{}, map[string]error{}
	}
	if started.Before(h.checked[id]) {
		return false // a later comparison finished first
	}
	h.checked[id] = started
	isNew = conflict != nil && h.conflicts[id] == nil
	if conflict == nil {
		delete(h.conflicts, id)
	} else {
		h.conflicts[id] = conflict
	}
	return isNew
}

// checkHistory compares this node's history with a peer's, and returns an error if they are known
// to differ. Only different hashes at a revision that both nodes hold are proof. If the peer does
// not respond, the previous outcome still applies.
func (n *raftNode) checkHistory(ctx context.Context, id string) error {
	started := time.Now()
	conflict := n.histories.conflict(id)
	if revision, err := n.findDivergence(ctx, id); err == nil {
		conflict = nil
		if revision > 0 {
			conflict = n.describeConflict(ctx, id, revision)
		}
	}
	if n.histories.record(id, started, conflict) {
		n.log.Error("refusing Raft traffic from a node with a different history", "peer", id, "reason", conflict)
	}
	return conflict
}

// checkCaller is checkHistory for the sender of a Raft RPC. The sender checks when it dials, but
// older versions do not. The comparison is repeated only after a new connection, which may come
// from a restarted peer, and it is brief so that it cannot make an election time out.
func (n *raftNode) checkCaller(id string) error {
	accepted := n.network.raftAccepted.Load()
	if accepted == nil || n.histories.checkedSince(id, *accepted) {
		return n.histories.conflict(id)
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.electionTimeout()/4)
	defer cancel()
	return n.checkHistory(ctx, id)
}

// findDivergence returns a revision at which the peer has a different hash, or 0 if there is no
// proof of one. It compares the newest revision of whichever node is behind. A restore skips
// revisions, so if the other node lacks that one, it tries this node's oldest.
func (n *raftNode) findDivergence(ctx context.Context, id string) (uint64, error) {
	pos := n.store.at()
	if pos.Revision == 0 {
		return 0, nil
	}
	for _, revision := range []uint64{pos.Revision, max(pos.Cut.Rev, 1)} {
		peer, err := n.askNode(ctx, id, revision)
		if err != nil {
			return 0, err
		}
		theirs := peer.HashAt
		if peer.Revision < revision && theirs == "" {
			revision, theirs = peer.Revision, peer.Hash
		}
		ours, ok, err := n.store.hashAt(revision)
		switch {
		case err != nil:
			return 0, err
		case !ok || theirs == "":
			continue
		case hex.EncodeToString(ours[:]) == theirs:
			return 0, nil
		}
		return revision, nil
	}
	return 0, nil
}

// describeConflict returns the error that an operator needs to choose between two histories.
func (n *raftNode) describeConflict(ctx context.Context, id string, revision uint64) error {
	describe := func(id string) string {
		r, err := n.askNode(ctx, id, 0)
		if err != nil {
			return id + " does not respond"
		}
		keys, err := n.askKeyCount(ctx, id)
		if err != nil {
			return fmt.Sprintf("%s is at revision %d (key count unknown)", id, r.Revision)
		}
		return fmt.Sprintf("%s is at revision %d with %d keys", id, r.Revision, keys)
	}
	return fmt.Errorf("node %s has a different history at revision %d: %s, %s; either may be the only copy, "+
		`so run "confman backup -stale" against both before you choose one`, id, revision, describe(n.id), describe(id))
}

// askKeyCount returns the number of keys on a node. It fails for older versions.
func (n *raftNode) askKeyCount(ctx context.Context, id string) (keys uint64, err error) {
	if id == n.id {
		return n.store.keyCount()
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	err = ask(ctx, n.network.asks.Load(), id, "/keycount", &keys)
	return keys, err
}

// watchHistories repeats the comparison with every member, to detect replicas that diverge while
// they are connected and to readmit a peer whose data directory has been replaced.
func (n *raftNode) watchHistories() error {
	for pause := time.Second; rest(n.ctx, pause); {
		var wg sync.WaitGroup
		for _, m := range n.members() {
			if m.Id != n.id {
				wg.Go(func() { n.checkHistory(n.ctx, m.Id) })
			}
		}
		wg.Wait()
		pause = 5 * time.Second
		if n.histories.anyConflict() != nil {
			pause = time.Second
		}
	}
	return nil
}

// sameTrail refuses a node whose trail is not this cluster's. Clusters that share a secret, or have none, often have
// nodes of the same names.
func (n *raftNode) sameTrail(ctx context.Context, said report) error {
	if said.Revision == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	n.store.waitFor(ctx, said.Revision)
	if said.Revision < n.store.at().Cut.Rev {
		return nil // it was trimmed, so there is nothing to compare
	}
	hash, isKnown, err := n.store.hashAt(said.Revision)
	if err != nil {
		return err
	}
	if isKnown && hex.EncodeToString(hash[:]) == said.Hash {
		return nil
	}
	return errConflict.because("node %s at %s is of another cluster: this one has no such revision %d",
		said.ID, hostPort(said.Address, said.RaftPort), said.Revision)
}

// One node is made from a backup while others of its old cluster go on: then there would be two clusters that take changes under the same names.
// So a node that was made from a backup does not lead while it hears a leader of the old cluster. It is the same with a machine that takes the place of a lost
// one, and whose package has begun a server of its own before it got the configuration of the cluster.
// This is a guard. Skip it at first.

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
