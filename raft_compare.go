// This file keeps nodes with different histories apart. Raft identifies an entry by index and term
// alone, so it would merge the logs of two clusters that use the same node IDs and secret.

package main

import (
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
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
