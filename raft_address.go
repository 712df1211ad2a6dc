// This file decides where a node is dialed. A node can have several candidate addresses, and more than
// one process may respond under its ID: a clone, or the node's predecessor from before a restore.

package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// addresses returns the candidate addresses of a node: from the configuration file, from the Raft
// configuration, and from the node itself.
func (p *peerClient) addresses(id string) (addrs []string) {
	candidates := p.node.members.known()
	if m, ok := p.moved.Load(id); ok {
		candidates = append(candidates, member{nodeConfig: m.(nodeConfig)})
	}
	for _, m := range candidates {
		locatesNode := m.Id == id && m.Address != ""
		if locatesNode && !slices.Contains(addrs, m.raftAddr()) {
			addrs = append(addrs, m.raftAddr())
		}
	}
	return addrs
}

// recordMove remembers the new address of a known node, and returns an error if that is a clone's. This
// cannot wait for a change to the Raft configuration, because the cluster may have no quorum until the
// node is reachable again.
func (p *peerClient) recordMove(from nodeConfig, identity uint64) error {
	if known, _ := p.identities.Load(from.Id); known != identity {
		return nil
	}
	return p.acceptAddress(from)
}

// acceptAddress makes the address that a process claims a candidate, unless checkMove fails.
func (p *peerClient) acceptAddress(claimed nodeConfig) error {
	current, _ := p.node.members.get(claimed.Id)
	accepted, _ := p.moved.Load(claimed.Id)
	if claimed.raftAddr() == current.raftAddr() || accepted == claimed {
		return nil
	}
	if err := p.checkMove(claimed); err != nil {
		return err
	}
	p.moved.Store(claimed.Id, claimed)
	return nil
}

// checkMove returns an error if a process claims a member's ID at a new address while another one
// still claims the member's current address. Both may have the same directory identity, as clones do.
// One process with two addresses reports the same one wherever it is reached.
func (p *peerClient) checkMove(to nodeConfig) error {
	current, isMember := p.node.members.get(to.Id)
	isFromRaft := isMember && !current.idOnly && p.node.term() > 0 // a file may be outdated
	hasOtherAddress := isFromRaft && current.raftAddr() != to.raftAddr()
	if !hasOtherAddress || !p.isStillAt(current) {
		return nil
	}

	p.moved.CompareAndDelete(to.Id, to)
	last, _ := p.clones.Swap(to.Id, refusedClone{to, current.raftAddr(), time.Now()})
	if logged, _ := last.(refusedClone); logged.nodeConfig != to {
		p.node.log.Error("two copies of a node are running; stop one of them",
			"member", to.Id, "at", current.raftAddr(), "and", to.raftAddr())
	}
	return fmt.Errorf("node %s is still running at %s; stop one of its two copies", to.Id, current.raftAddr())
}

// A refusedClone is a process that checkMove has refused.
type refusedClone struct {
	nodeConfig
	memberAddr string // of the copy that is the member
	at         time.Time
}

// cloneWarningTime outlasts the pause between the calls of a clone that is running.
const cloneWarningTime = 15 * time.Second

// cloneWarnings describes the clones that this node has refused recently. They do not say which copy
// to stop, because the refused one is the original if a clone has already taken its place.
func (p *peerClient) cloneWarnings() (warnings []string) {
	for _, value := range p.clones.Range {
		clone := value.(refusedClone)
		if time.Since(clone.at) < cloneWarningTime {
			warnings = append(warnings, fmt.Sprintf("two copies of %s are running, at %s and %s; stop the clone",
				clone.Id, clone.memberAddr, clone.raftAddr()))
		}
	}
	slices.Sort(warnings)
	return warnings
}

// isStillAt reports whether a process of this cluster claims the ID and the address of a member.
func (p *peerClient) isStillAt(m member) bool {
	if m.Id == p.node.id {
		return false // this node knows its own address, and cannot dial itself
	}
	query := func(address string) (status nodeStatus, err error) {
		// Without a sender, so that two nodes that have both moved do not keep asking each other.
		rpc := peerRequest{id: m.Id, path: "/node", timeout: unpooledRPCTimeout, addresses: []string{address}}
		err = p.node.network.send(p.node.ctx, rpc, &status)
		return status, err
	}
	for r := range fanOut(p.addresses(m.Id), query) {
		isInCluster := r.err == nil && !isAcrossRestore(p.node.term(), r.value.Term)
		if isInCluster && r.value.config().raftAddr() == m.raftAddr() {
			return true
		}
	}
	return false
}

// checkAddress returns an error unless the process at one of a node's several addresses is the member
// of the cluster that is in the given term.
func (p *peerClient) checkAddress(ctx context.Context, id, address string, term uint64) error {
	var status nodeStatus
	rpc := peerRequest{id: id, path: p.statusPath(id, 0), addresses: []string{address}}
	if err := p.node.network.send(ctx, rpc, &status); err != nil {
		return err
	}
	if isAcrossRestore(term, status.Term) {
		return &acrossRestoreError{id, status.Term > term}
	}
	return p.acceptAddress(status.config())
}

// statusAtAllAddresses queries a node at each of its candidate addresses. One node must not be
// credited with what another has stored, so it fails if any response from this side of a restore has
// the same ID but a different directory identity.
func (p *peerClient) statusAtAllAddresses(ctx context.Context, m member, identity string) (status nodeStatus, err error) {
	found := false
	query := func(address string) (nodeStatus, error) {
		status, err := p.statusAt(ctx, m.Id, address, unpooledRPCTimeout)
		if err != nil {
			return status, err
		}
		return status, p.node.histories.checkTerm(m.Id, status.Term)
	}
	for r := range fanOut(uniqueStrings(p.addresses(m.Id), []string{m.raftAddr()}), query) {
		if r.err != nil {
			err = r.err
			continue
		}
		if strconv.FormatUint(r.value.Identity, 10) != identity {
			return nodeStatus{}, fmt.Errorf("another node at %s also has the ID %s; stop one of them", r.target, m.Id)
		}
		status, found = r.value, true
	}
	if found {
		return status, nil
	}
	return nodeStatus{}, err
}
