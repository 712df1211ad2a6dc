// This file keeps nodes with different histories apart. Raft identifies an entry by index and term
// alone, so it would merge the logs of two clusters that use the same node IDs and secret. The same
// check refuses a peer whose version is too old.

package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A historyGuard compares this node's hash chain with each peer's and records the outcome.
type historyGuard struct {
	node *raftNode

	mu        sync.Mutex           // guards the fields below
	checked   map[string]time.Time // by node ID: when the latest comparison started
	conflicts map[string]error     // by node ID: proof that the histories differ, or nil
}

// conflict returns an error if the peer is known to have a different history.
func (h *historyGuard) conflict(id string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.conflicts[id]
}

// anyConflict returns the conflict with the first current member that has one, or nil.
func (h *historyGuard) anyConflict() error {
	for _, id := range memberIDs(h.node.members.all()) {
		if err := h.conflict(id); err != nil {
			return err
		}
	}
	return nil
}

func (h *historyGuard) checkedSince(id string, t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.checked[id].Before(t)
}

// record stores the outcome of a comparison, and reports whether it found a new conflict.
func (h *historyGuard) record(id string, started time.Time, conflict error) (isNew bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if started.Before(h.checked[id]) {
		return false // a later comparison finished first
	}
	h.checked[id] = started
	isNew = conflict != nil && h.conflicts[id] == nil
	h.conflicts[id] = conflict
	return isNew
}

// errPeerTooOld is wrapped by the conflict with a peer that predates oldestPeerFormat.
var errPeerTooOld = errors.New("upgrade the cluster through each release up to c358db7 first, or stop all nodes and start this version on their data")

// check compares this node's history with a peer's, and returns an error if they are known to differ
// or the peer is too old. Only different hashes at a revision that both nodes hold are proof. If the
// peer does not respond, the previous outcome still applies.
func (h *historyGuard) check(ctx context.Context, id string) error {
	started := time.Now()
	conflict := h.conflict(id)
	switch revision, err := h.findDivergence(ctx, id); {
	case errors.Is(err, errPeerTooOld):
		conflict = err
	case err != nil:
	case revision > 0:
		conflict = h.describeConflict(ctx, id, revision)
	default:
		conflict = nil
	}
	if h.record(id, started, conflict) {
		h.node.log.Error("refusing Raft traffic from a node", "peer", id, "reason", conflict)
	}
	return conflict
}

// checkCaller checks the sender of a Raft RPC, which cannot know that it is too old.
// It repeats the check only after a new connection, which may come from a restarted peer. The
// timeout is short so that the check cannot make an election time out.
func (h *historyGuard) checkCaller(id string) error {
	accepted := h.node.network.lastRaftAccept.Load()
	if accepted == nil || h.checkedSince(id, *accepted) {
		return h.conflict(id)
	}
	ctx, cancel := context.WithTimeout(h.node.ctx, h.node.electionTimeout()/4)
	defer cancel()
	return h.check(ctx, id)
}

// findDivergence returns a revision at which the peer has a different hash, or 0 if there is no
// proof of one. It compares the newest revision of whichever node is behind. A restore skips
// revisions, so if the other node lacks that one, it tries this node's oldest.
func (h *historyGuard) findDivergence(ctx context.Context, id string) (uint64, error) {
	pos := h.node.store.applied()
	for _, revision := range []uint64{pos.Revision, max(pos.Trimmed.Rev, 1)} {
		peer, err := h.node.peers.status(ctx, id, revision)
		if err != nil {
			return 0, err
		}
		if !slices.Contains(peer.Knows, opPropose) {
			return 0, fmt.Errorf("node %s runs a version (%s) that is too old for this one; %w", id, peer.Version, errPeerTooOld)
		}
		if pos.Revision == 0 {
			return 0, nil
		}
		theirs := peer.HashAt
		if peer.Revision < revision && theirs == "" {
			revision, theirs = peer.Revision, peer.Hash
		}
		ours, ok, err := h.node.store.hashAt(revision)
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
func (h *historyGuard) describeConflict(ctx context.Context, id string, revision uint64) error {
	describe := func(id string) string {
		r, statusErr := h.node.peers.status(ctx, id, 0)
		keys, countErr := h.node.peers.keyCount(ctx, id)
		if statusErr != nil || countErr != nil {
			return id + " does not respond"
		}
		return fmt.Sprintf("%s is at revision %d with %d keys", id, r.Revision, keys)
	}
	return fmt.Errorf("node %s has a different history at revision %d: %s, %s; either may be the only copy, "+
		`so run "confman backup -stale" against both before you choose one`, id, revision, describe(h.node.id), describe(id))
}

// monitor repeats the comparison with every member, to detect replicas that diverge while they are
// connected and to readmit a peer whose data directory has been replaced.
func (h *historyGuard) monitor() error {
	for pause := time.Second; sleepContext(h.node.ctx, pause); {
		check := func(id string) (any, error) { return nil, h.check(h.node.ctx, id) }
		for range fanOut(memberIDs(withoutMember(h.node.members.all(), h.node.id)), check) {
			// Wait for every comparison; check records the outcome.
		}
		pause = 5 * time.Second
		if h.anyConflict() != nil {
			pause = time.Second
		}
	}
	return nil
}

// checkSameHistory rejects a joining node whose latest revision is not part of this cluster's
// history. Clusters that share a secret, or have none, often use the same node IDs.
func (h *historyGuard) checkSameHistory(ctx context.Context, peer nodeStatus) error {
	if peer.Revision == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, rpcTimeout)
	defer cancel()
	h.node.store.waitForRevision(ctx, peer.Revision)
	if peer.Revision < h.node.store.applied().Trimmed.Rev {
		return nil // trimmed, so there is nothing to compare
	}
	hash, ok, err := h.node.store.hashAt(peer.Revision)
	if err != nil {
		return err
	}
	if ok && hex.EncodeToString(hash[:]) == peer.Hash {
		return nil
	}
	return errConflict.errorf("node %s at %s belongs to another cluster: its revision %d is not in this cluster's history",
		peer.ID, hostPort(peer.Address, peer.RaftPort), peer.Revision)
}

// An oldClusterGuard keeps this node from acting as leader while an earlier cluster still has one.
// Otherwise two clusters would accept writes under the same node IDs. That can happen when one node
// is restored from a backup while its former peers keep running, or when the package on a
// replacement machine starts its own server before the cluster's configuration is installed.
type oldClusterGuard struct {
	node       *raftNode
	reason     atomic.Pointer[string] // why this node must not act as leader; nil if it may
	leaderSeen atomic.Bool            // the old cluster's leader was seen since the last poll
}

// blockReason returns why this node must not act as leader, or "".
func (g *oldClusterGuard) blockReason() string {
	if reason := g.reason.Load(); reason != nil {
		return *reason
	}
	return ""
}

// recordOldLeader blocks this node because the old cluster has a leader.
func (g *oldClusterGuard) recordOldLeader(leader string) {
	origin := "was restored from a backup"
	if !g.isRestored() {
		origin = "bootstrapped its own cluster"
	}
	g.reason.Store(new(fmt.Sprintf("this node %s, but node %s still leads the previous cluster; "+
		"either may be the only copy, so back up both; "+
		"to keep that cluster, move this node's data directory aside and restart the node; "+
		"to replace that cluster, stop its nodes and move their data directories aside", origin, leader)))
	g.leaderSeen.Store(true)
}

// atRisk reports whether this node could be a second cluster: it is the sole voter, and was either
// restored from a backup or configured with peers.
func (g *oldClusterGuard) atRisk() bool {
	mayHaveOldCluster := g.isRestored() || len(g.node.members.configured()) > 1
	return mayHaveOldCluster && g.node.members.isSoleVoter()
}

// isRestored reports whether the cluster was restored from a backup. Only a restore raises the
// revision as high as restoreGap.
func (g *oldClusterGuard) isRestored() bool { return g.node.store.applied().Revision >= restoreGap }

// blockUntilChecked keeps an at-risk node from acting as leader until monitor has looked for the
// old cluster, unless an earlier run found none. A node without a configuration file is exempt,
// because no other node knows its cluster secret.
func (g *oldClusterGuard) blockUntilChecked() {
	hasConfigFile := g.node.cfg.file != ""
	needsCheck := g.atRisk() && hasConfigFile && !g.node.identity.file.NoOldCluster
	if needsCheck {
		g.reason.Store(new("checking whether a previous cluster is still running"))
	}
}

// monitor looks for the old cluster for as long as this node is at risk. The old leader may contact
// this node (see checkRPC), but the node's address may have changed, so it also polls its peers. It
// lifts the block after a quiet period. That period is counted in polls rather than time, so that
// time during which this process was suspended does not count.
func (g *oldClusterGuard) monitor() error {
	const pause = 500 * time.Millisecond
	quietPollsNeeded := int(max(bootstrapGrace, 3*g.node.electionTimeout()) / pause)
	quietPolls := 0 // polls since the old leader was last seen
	logged := false
	for sleepContext(g.node.ctx, pause) {
		if !g.atRisk() {
			g.reason.Store(nil)
			continue
		}
		if leader := g.findLeader(); leader != "" {
			g.recordOldLeader(leader)
		}

		quietPolls++
		seen := g.leaderSeen.Swap(false)
		if seen {
			quietPolls = 0
		}
		if seen && !logged {
			logged = true
			g.node.log.Error("rejecting writes because the previous cluster is still running", "reason", g.blockReason())
		}
		gone := quietPolls >= quietPollsNeeded
		if gone {
			logged = false
			g.reason.Store(nil)
		}
		if !seen && !gone {
			continue
		}
		if g.node.logs.checkFile() != nil {
			continue // the directory may be gone too
		}
		if err := g.node.identity.setNoOldCluster(gone); err != nil {
			g.node.disk.halt(fmt.Errorf("write %s: %w; %s", g.node.identity.path(), err, adviceCheckDisk))
		}
	}
	return nil
}

// findLeader asks the nodes that have not joined this node's cluster for their leader, and returns
// its ID or "". If two nodes were restored from the same backup and both are already leaders, the
// one in the later term yields.
func (g *oldClusterGuard) findLeader() string {
	hasJoined := func(m member) bool {
		listed, _ := g.node.members.get(m.Id)
		return listed.Id != "" && listed.hasJoined()
	}
	for _, status := range g.node.peers.statuses(g.node.ctx, slices.DeleteFunc(g.node.members.known(), hasJoined)) {
		leader := parseMember(status.Leader).Id
		isOther := leader != "" && leader != g.node.id
		peerYields := g.node.isLeader() && status.Term >= g.node.term()
		if isOther && !peerYields {
			return leader
		}
	}
	return ""
}

// checkRPC returns an error if a Raft RPC cannot come from this node's cluster. After a restore,
// the old cluster's nodes may still run under the same IDs, and Raft would confuse the two logs. A
// sole voter therefore neither follows nor votes for another node. A snapshot that ends before this
// node's applied index is also rejected, because only a leader of the old cluster could send one.
func (g *oldClusterGuard) checkRPC(rpc raft.RPC) error {
	fromLeader := true
	switch cmd := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		fromLeader = false
	case *raft.InstallSnapshotRequest:
		if applied := g.node.store.applied().index; cmd.LastLogIndex < applied {
			return fmt.Errorf("snapshot ends at index %d, but this node has applied index %d", cmd.LastLogIndex, applied)
		}
	}
	if !g.node.members.isSoleVoter() {
		return nil
	}
	if !fromLeader {
		return errSoleVoter
	}
	if g.atRisk() {
		g.recordOldLeader(rpcSender(rpc))
	}
	return fmt.Errorf("node %s is the sole voter of its cluster and cannot follow another leader", g.node.id)
}

// errSoleVoter rejects a vote request to the sole voter of a cluster.
var errSoleVoter = errors.New("this node is the sole voter of its cluster")
