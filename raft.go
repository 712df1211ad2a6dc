// The cluster: this file and raft_*.go. This is what the API may rely on:
//
//	propose         Without an error the change is on the disks of a majority, and every reader of this node sees it. After errUnknown
//	                it may or may not be made. After any other error it is not made, and never will be.
//	leaderRevision  A node that has this revision has every change that was confirmed before the call.
//	staleness       This node's state is not older than that, whatever has failed.
//	leader, member  What this node knows now. It may have changed already.
//
// A node that cannot keep this ends its process, and says what to do.
//
// raft_start.go puts the cluster's part of a node together. raft_transport.go has the guards around raft.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"
)

// A raftNode is this process's part in the cluster: raft and its files.
type raftNode struct {
	id      string
	cfg     *config
	log     *slog.Logger
	store   *store
	disk    *disk
	network *network // by which the nodes reach each other

	raft        atomic.Pointer[raft.Raft] // nil until the node may take part, see joinOrForm
	logs        *raftLog
	snaps       *snapshotStore
	proposals   chan *proposal
	leadingTerm atomic.Uint64 // the term in which this node leads and has applied all that earlier leaders committed

	clock      clock         // by which the cluster goes while this node leads
	identity   dirIdentity   // of the data directory
	membership membership    // who belongs to the cluster
	fresh      freshness     // how old this node's state can be
	histories  peerHistories // which peers have a different history
	old        oldCluster    // that goes on beside this one
	programs   programs      // that run with the settings

	ctx   context.Context // ends when the node stops
	stop  context.CancelFunc
	tasks errgroup.Group
}

// term is raft's current term, 0 before raft has started.
func (n *raftNode) term() uint64 {
	if r := n.raft.Load(); r != nil {
		return r.CurrentTerm()
	}
	return 0
}

// leads reports whether raft takes this node for the leader, and it has caught up with its predecessors. It may have
// been replaced already.
func (n *raftNode) leads() bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Leader && n.leadingTerm.Load() == r.CurrentTerm() && n.old.whyNotLead() == ""
}

// leadsInTerm reports whether raft takes this node for the leader of a term.
func (n *raftNode) leadsInTerm(term uint64) bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Leader && r.CurrentTerm() == term
}

// leader returns the id of the leader that this node knows and the base URL of its API, or "". The address is never
// taken from a request, because a client's key follows a redirect.
func (n *raftNode) leader() (id, api string) {
	r := n.raft.Load()
	if r == nil {
		return "", ""
	}
	_, leader := r.LeaderWithID()
	m, ok := n.member(string(leader))
	mayNotLead := m.Id == n.id && n.old.whyNotLead() != ""
	if !ok || mayNotLead {
		return "", ""
	}
	return m.Id, n.cfg.scheme() + hostPort(m.Address, m.ApiPort)
}

// knowsLeader reports whether this node knows who leads.
func (n *raftNode) knowsLeader() bool {
	id, _ := n.leader()
	return id != ""
}

// role is what /health/ready calls the node.
func (n *raftNode) role() string {
	r := n.raft.Load()
	if r == nil {
		return "nonvoter"
	}
	switch {
	case r.State() == raft.Leader && n.old.whyNotLead() == "":
		return "leader"
	case r.State() == raft.Leader || r.State() == raft.Candidate:
		return "candidate"
	}
	if m, _ := n.member(n.id); m.voter {
		return "follower"
	}
	return "nonvoter"
}

// A proposal is a command on its way into raft's log.
type proposal struct {
	cmd     *command
	encoded []byte       // cmd as JSON
	taken   atomic.Bool  // once runProposals has taken the command, or propose has given it up
	done    chan outcome // has room for the one that comes
}

// An outcome is what became of a proposal.
type outcome struct {
	res *result
	err error
}

// Commands that wait together share one raft entry, and so its fsyncs and messages: this many, or so many bytes of
// values.
const sharedCommands, sharedBytes = 256, 1 << 20

// propose commits a command and returns what applying it gave. It gives up at the deadline. An error is errUnknown if
// the command may or may not be applied. After any other error the command is not applied and will not be.
func (n *raftNode) propose(cmd *command, deadline time.Time) (*result, error) {
	start := time.Now()
	if err := n.checkOp(cmd.Op); err != nil {
		return nil, err
	}
	cmd.At, cmd.Until = n.clock.now().UnixNano(), deadline.UnixNano()
	encoded, err := encodeCommand(cmd) // before batching, so that a failure affects no other command
	if err != nil {
		return nil, err
	}
	p := &proposal{cmd: cmd, encoded: encoded, done: make(chan outcome, 1)}
	ctx, cancel := context.WithDeadline(n.ctx, deadline) // when the node stops, nobody takes proposals any more
	defer cancel()
	if ctx.Err() != nil { // otherwise chance decides
		return nil, errLate
	}
	select {
	case n.proposals <- p:
	case <-ctx.Done():
		return nil, errLate
	}
	select {
	case o := <-p.done:
		if o.err != nil {
			return nil, o.err
		}
		commitSeconds.UpdateDuration(start)
		return o.res, o.res.err
	case <-ctx.Done():
		if p.taken.CompareAndSwap(false, true) {
			return nil, errLate
		}
		return nil, errUnknown.because("no majority confirmed the write in time; it may or may not be made: %s", settleIt)
	}
}

// checkOp refuses an op if a node that answers does not know it, and would stop at it. A node that is away now stops when it meets it, and says what to do.
// Once the state has the newest format, no older program goes on, so nobody is asked.
func (n *raftNode) checkOp(op string) error {
	if !slices.Contains(laterOps, op) {
		return nil
	}
	isNewest := false
	err := n.store.view(func(v *view) error {
		isNewest = bytes.Equal(v.tx.Bucket(bucketMeta).Get(keyFormat), formatNumber(storeFormat))
		return nil
	})
	if err != nil || isNewest {
		return err
	}
	reports := n.askNodes(n.ctx, ids(n.members()), 0)
	for _, id := range slices.Sorted(maps.Keys(reports)) {
		if !slices.Contains(reports[id].Knows, op) {
			return errConflict.because("node %s has an older version, %s, which does not know this and would stop; start the newer one there first", id, reports[id].Version)
		}
	}
	return nil
}

// proposeOwn proposes a command of the cluster's own.
func (n *raftNode) proposeOwn(c *command) (*result, error) {
	c.Actor, c.ID = "confman", rand.Text()
	return n.propose(c, n.ownDeadline())
}

// ownDeadline is when an operation of the cluster's own is given up that begins now.
func (n *raftNode) ownDeadline() time.Time { return time.Now().Add(n.cfg.requestTimeout()) }

// runProposals puts commands into raft's log until the node stops. One entry is on its way at a time, and meanwhile
// commands gather for the next one.
func (n *raftNode) runProposals() error {
	for {
		select {
		case first := <-n.proposals:
			if entry := n.gather(first); len(entry) > 0 {
				n.submit(entry)
			}
		case <-n.ctx.Done():
			return nil
		}
	}
}

// gather returns the proposals for the next entry: those that wait now, without any that were given up.
func (n *raftNode) gather(first *proposal) (entry []*proposal) {
	size := 0
	for p := first; ; p = <-n.proposals {
		if p.taken.CompareAndSwap(false, true) {
			entry = append(entry, p)
			size += p.cmd.size()
		}
		if len(entry) == sharedCommands || size >= sharedBytes || len(n.proposals) == 0 {
			return entry
		}
	}
}

// size is about how many bytes a command takes in the log.
func (c *command) size() (bytes int) {
	for _, change := range c.Changes {
		bytes += len(change.Key)
		if change.Value != nil {
			bytes += len(*change.Value)
		}
	}
	return bytes
}

// submit puts commands into raft's log as one entry. It returns when their outcome is known, or when it is too late for
// all of them.
func (n *raftNode) submit(entry []*proposal) {
	var cmds [][]byte
	var deadline time.Time // the latest one
	for _, p := range entry {
		cmds = append(cmds, p.encoded)
		if t := time.Unix(0, p.cmd.Until); t.After(deadline) {
			deadline = t
		}
	}

	f := n.raft.Load().Apply(joinCommands(cmds), max(time.Until(deadline), time.Millisecond))
	settled := make(chan struct{})
	go func() {
		defer close(settled)
		results, err := resultsOf(f, len(entry))
		for i, p := range entry {
			if err != nil {
				p.done <- outcome{err: err}
			} else {
				p.done <- outcome{res: results[i]}
			}
		}
	}()
	select {
	case <-settled:
	case <-time.After(time.Until(deadline)): // followers may refuse the entry because their disks are full
	case <-n.ctx.Done():
	}
}

// resultsOf waits for an entry and returns the results of its commands.
func resultsOf(f raft.ApplyFuture, commands int) ([]*result, error) {
	err := f.Error()
	switch {
	case err == nil:
		results, _ := f.Response().([]*result)
		if len(results) != commands {
			return nil, errUnknown.because("the write was committed, but this node cannot say what became of it: read the key")
		}
		return results, nil
	case errors.Is(err, raft.ErrNotLeader):
		return nil, errNoLeader.because("this node ceased to lead before it proposed the write; try again")
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return nil, errUnavailable.because("leadership is being handed over; try again")
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return nil, errLate
	}
	return nil, &problem{kind: errUnknown, cause: err, detail: "leadership was lost with the write in flight; it may or may not be made: " + settleIt}
}

// within waits for a future of raft's, which has no clock.
func within(f raft.Future, deadline time.Time) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	timer := time.NewTimer(time.Until(deadline))
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
		return errors.New("not confirmed in time")
	}
}
