// This file holds the handlers with which an operator manages the cluster: they list, add and
// remove nodes, move the leader, and download a backup. raft_membership.go and store_backup.go do
// the work.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// getCluster serves GET /api/v1/cluster, which lists the members and their status.
func (s *server) getCluster(c *request) error {
	c.untimed = true // an unreachable node makes the request slow
	all := s.node.members.all()
	slices.SortFunc(all, func(a, b member) int { return strings.Compare(a.Id, b.Id) })
	return c.sendJSON(http.StatusOK, clusterStatus{
		LeaderID:  s.node.leaderID(),
		Term:      s.node.term(),
		Revision:  s.store.applied().Revision,
		Nodes:     s.node.members.rows(c.r.Context(), all...),
		PlainHTTP: s.cfg.Tls.Cert == "",
	})
}

// putNode adds a node to the cluster, or changes its address or whether it votes.
func (s *server) putNode(c *request) error {
	desired, err := c.parseMemberRequest()
	if err != nil {
		return err
	}
	ctx, release, err := s.lockMembership(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	current, isMember := n.members.get(desired.Id)
	if err := checkUntagged(c.r, isMember); err != nil {
		return err
	}
	desired.voter = current.voter
	desired.idOnly = current.idOnly
	if isMember && desired == current {
		return c.sendJSON(http.StatusOK, n.members.rows(ctx, current)[0])
	}
	if err := n.members.checkUnique(desired); err != nil {
		return err
	}

	demote := current.voter && desired.replica
	if demote {
		if err := s.checkQuorumWithout(c, desired.Id); err != nil {
			return err
		}
	}
	if demote && desired.Id == n.id {
		release()
		return s.stepDownAndForward(c)
	}
	if !isMember && len(n.cfg.Cluster.Nodes) == 1 {
		// If a node that lists only itself lost its disk, it would bootstrap a second cluster.
		return errConflict.errorf("node %s is configured as a single-node cluster; "+
			"add the new node to its Cluster.Nodes, restart it and try again", n.id)
	}
	if desired.nodeConfig != current.nodeConfig {
		if err := n.members.probe(ctx, desired, isMember); err != nil {
			return err
		}
	}

	var old *string
	if isMember {
		old = current.auditValue()
	}
	if _, err := c.propose(c.newWrite(), nodeAddCommand(old, desired)); err != nil {
		return err
	}
	err = n.members.change(raft.AddNonvoter, desired)
	if err == nil && demote {
		err = n.members.change(raft.DemoteVoter, desired)
	}
	if err != nil {
		detail := `the membership change was not committed in time; run "confman status" to see the outcome`
		return &problem{kind: errOutcomeUnknown, cause: err, detail: detail}
	}

	// Wait, as long as the deadline allows, for reconcile to promote the member.
	release()
	pollUntil(ctx, func() bool {
		current, _ = n.members.get(desired.Id)
		return current.voter != current.replica
	})
	status := http.StatusOK
	if !isMember {
		status = http.StatusCreated
		n.peers.status(ctx, desired.Id, 0) // connects to a distant node, which would seem unreachable
	}
	return c.sendJSON(status, n.members.rows(c.r.Context(), current)[0])
}

// parseMemberRequest returns the member that the request's path and body describe.
func (c *request) parseMemberRequest() (member, error) {
	id, err := c.pathNodeID()
	if err != nil {
		return member{}, err
	}
	var body struct {
		Address  string `json:"address"`
		APIPort  int    `json:"apiPort"`
		RaftPort int    `json:"raftPort"`
		Voter    *bool  `json:"voter"` // defaults to true
	}
	if err := c.decodeBody(&body); err != nil {
		return member{}, err
	}
	isIncomplete := body.Address == "" || body.APIPort == 0 || body.RaftPort == 0
	if isIncomplete {
		return member{}, errBadRequest.errorf("address, apiPort and raftPort are required, as in %s", c.route.example)
	}
	m := member{Id: id, Address: body.Address, ApiPort: body.APIPort, RaftPort: body.RaftPort}
	m.replica = body.Voter != nil && !*body.Voter
	if err := m.validate(nil); err != nil {
		return member{}, errInvalidValue.quotef("%v", err)
	}
	return m, nil
}

// deleteNode removes a node from the cluster.
func (s *server) deleteNode(c *request) error {
	id, err := c.pathNodeID()
	if err != nil {
		return err
	}
	ctx, release, err := s.lockMembership(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	m, isMember := n.members.get(id)
	if !isMember {
		return errNotFound.errorf("node %s not found", id)
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if m.voter {
		if err := s.checkQuorumWithout(c, id); err != nil {
			return err
		}
	}
	if id == n.id {
		release()
		return s.stepDownAndForward(c)
	}

	removed := &auditNote{Action: actionNodeRemove, Subject: id, Old: m.auditValue()}
	if _, err := c.propose(c.newWrite(), &command{Op: opNote, Note: removed}); err != nil {
		return err
	}
	s.auth.usage.markIncomplete(time.Now()) // the node takes its summary with it
	if err := n.members.change(raft.RemoveServer, m); err != nil {
		detail := `the removal was not committed in time; run "confman status" to see the outcome`
		return &problem{kind: errOutcomeUnknown, cause: err, detail: detail}
	}
	n.log.Info("node removed", "member", id)
	n.members.notifyRemoved(ctx, m)
	return c.sendNoContent(http.StatusNoContent)
}

// moveLeader transfers leadership to the node named in the request.
func (s *server) moveLeader(c *request) error {
	var body struct {
		Node string `json:"node"`
	}
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	if body.Node == "" {
		return errBadRequest.errorf("node is required, as in %s", c.route.example)
	}
	ctx, release, err := s.lockMembership(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	next, isMember := n.members.get(body.Node)
	if !isMember {
		return errNotFound.quotef("node %q not found", truncate(body.Node, 70))
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if !next.voter || next.replica {
		return errConflict.errorf("node %s is not a voter and cannot become the leader", next.Id)
	}
	if next.Id != n.id {
		if err := s.transferLeadershipTo(ctx, c, next); err != nil {
			return err
		}
	}
	return c.sendJSON(http.StatusOK, struct {
		LeaderID string `json:"leaderId"`
		Term     uint64 `json:"term"`
	}{next.Id, n.term()})
}

// transferLeadershipTo transfers leadership from this node to next, and waits until next has won
// the election.
func (s *server) transferLeadershipTo(ctx context.Context, c *request, next member) error {
	n := s.node
	status, err := n.peers.status(ctx, next.Id, 0)
	if err != nil || !status.isCaughtUp() {
		detail := fmt.Sprintf("node %s is unreachable or has not caught up; try again", next.Id)
		return &problem{kind: errUnavailable, cause: err, detail: detail}
	}
	if status.Full {
		return errConflict.errorf("node %s is low on disk space and would accept only deletes; free some space first", next.Id)
	}

	leaderValue := func(id string) *string { return new(fmt.Sprintf(`{"leader":%q}`, id)) }
	moved := &auditNote{Action: "leader.move", Subject: next.Id, Old: leaderValue(n.id), New: leaderValue(next.Id)}
	if _, err := c.propose(c.newWrite(), &command{Op: opNote, Note: moved}); err != nil {
		return err
	}
	err = n.transferLeadership(next)
	if err == nil && !pollUntil(ctx, func() bool { return n.leaderID() == next.Id }) {
		err = errors.New("timed out")
	}
	if err == nil {
		return nil
	}

	// The outcome is unknown: the audit event is committed, and the election may still succeed.
	detail := fmt.Sprintf("node %s did not become the leader (%v), possibly because its disk is full; "+
		`run "confman status" to see the current leader`, next.Id, err)
	return &problem{kind: errOutcomeUnknown, cause: err, detail: detail}
}

// pathNodeID returns the validated node ID in the request's path.
func (c *request) pathNodeID() (string, error) {
	id := c.r.PathValue("id")
	if !validNodeID.MatchString(id) {
		return "", errBadRequest.quotef("invalid node ID %q: must match %s", truncate(id, 70), validNodeID)
	}
	return id, nil
}

// lockMembership excludes other membership changes until release is called, which is safe to do
// more than once. The returned context expires early enough for the response to reach a follower
// that forwarded the request.
func (s *server) lockMembership(c *request) (ctx context.Context, release func(), err error) {
	c.untimed = true
	c.leaveWriteGate() // this request, or the one that holds the lock, may hand over
	ctx, cancel := context.WithTimeout(c.r.Context(), time.Until(c.deadline())*3/4)
	mu := &s.node.members.changeMu
	if !pollUntil(ctx, mu.TryLock) {
		cancel()
		return nil, nil, errUnavailable.errorf("another membership change is in progress; try again")
	}
	if !s.node.isLeader() { // the lock's previous holder has handed over
		mu.Unlock()
		cancel()
		return nil, nil, errLostLeadership
	}
	context.AfterFunc(ctx, cancel) // at the latest when the request ends
	return ctx, sync.OnceFunc(mu.Unlock), nil
}

// checkQuorumWithout rejects removing or demoting a voter unless a quorum of the remaining voters
// is healthy. ?force overrides that, but cannot remove the last voter.
func (s *server) checkQuorumWithout(c *request, id string) error {
	remaining := withoutMember(s.node.members.voters(), id)
	if !slices.ContainsFunc(remaining, func(m member) bool { return !m.replica }) {
		return errConflict.errorf("node %s is the last voter; add another first", id)
	}
	healthy := 0
	for _, status := range s.node.peers.statuses(c.r.Context(), remaining) {
		if status.Holds != holdsNothing && !status.Stuck {
			healthy++
		}
	}
	quorum := len(remaining)/2 + 1
	if healthy < quorum && !c.query.Has("force") {
		return errConflict.errorf("without node %s, %d of %d voters could accept writes, but a quorum is %d; "+
			"start the others first, or add ?force", id, healthy, len(remaining), quorum)
	}
	return nil
}

// stepDownAndForward transfers leadership and passes the request to the new leader. A leader that
// demoted or removed itself would leave the cluster without one until the next election.
func (s *server) stepDownAndForward(c *request) error {
	if err := s.node.stepDown(); err != nil {
		return &problem{kind: errUnavailable, cause: err, detail: "no other node could take over as leader; try again"}
	}
	if done, err := s.routeWrite(c); done || err != nil {
		return err
	}
	return errUnavailable.errorf("this node became the leader again; try again")
}

const maxConcurrentBackups = 4

// getBackup serves GET /api/v1/backup. It does not go through Raft, so with ?stale even the last
// surviving node of a cluster can provide a backup.
func (s *server) getBackup(c *request) error {
	select {
	case s.backups <- struct{}{}:
	default:
		return errTooManyRequests.errorf("this node is already sending %d backups; try again or use another node", maxConcurrentBackups)
	}
	defer func() { <-s.backups }()
	// Check freshness only before the copy, which can take longer than the staleness limit.
	if _, err := s.awaitFreshness(c); err != nil {
		return err
	}

	f, h, err := s.awaitCopy(c)
	c.extendDeadline(0)
	if err != nil {
		return err
	}
	defer f.Close()
	err = c.viewAuthorized(func(v *view) error { // the copy may be from after a revocation
		for n := range v.allNamespaces("", "") { // a deleted one still has its history
			c.markRead(n.Path)
		}
		return nil
	})
	if err != nil {
		return err
	}
	line := h.line()
	c.setRevision(h.revision)
	header := c.w.Header()
	header.Set("Content-Type", "application/octet-stream")
	header.Set("Content-Disposition", fmt.Sprintf(`attachment; filename="confman-%d.backup"`, h.revision))
	header.Set("Content-Length", strconv.FormatInt(int64(len(line))+h.size, 10))
	c.w.WriteHeader(http.StatusOK)
	if err := c.write([]byte(line)); err != nil || c.r.Method == http.MethodHead {
		return err
	}

	buf := make([]byte, 64<<10)
	for {
		n, err := f.Read(buf)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if err := cmp.Or(c.reauthorize(), s.checkMember()); err != nil {
			return err
		}
		select {
		case <-s.closing:
			return errBackupAtShutdown
		default:
		}
		c.extendDeadline(0)
		if err := c.write(buf[:n]); err != nil {
			return err
		}
	}
}

var errBackupAtShutdown = errUnavailable.errorf("this node is shutting down; use another node")

// maxCopyStallSeconds fails a copy that does not advance. Its client would otherwise wait for as long
// as the node responds to pings.
const maxCopyStallSeconds = 30

// awaitCopy runs copyState in the background, where a hung disk cannot hold up the response. The copy
// stops when the request ends.
func (s *server) awaitCopy(c *request) (*spoolFile, backupHeader, error) {
	release, err := s.node.disk.reserveCopy()
	if err != nil {
		return nil, backupHeader{}, errNoSpace.errorf("%v, or use another node", err)
	}
	var stalledSeconds atomic.Int32 // counts ticks, so that a paused process does not fail the copy
	advance := func() error {
		stalledSeconds.Store(0)
		return c.checkActive()
	}

	var f *spoolFile
	var h backupHeader
	copied := make(chan error)
	abandoned := make(chan struct{})
	defer close(abandoned)
	go func() {
		var err error
		f, h, err = s.store.copyState(advance)
		release()
		select {
		case copied <- err:
		case <-abandoned:
			if err == nil {
				f.Close()
			}
		}
	}()

	for stalledSeconds.Add(1) <= maxCopyStallSeconds {
		select {
		case err := <-copied:
			return f, h, err
		case <-s.closing:
			return nil, backupHeader{}, errBackupAtShutdown
		case <-time.After(time.Second):
		}
	}
	return nil, backupHeader{}, errUnavailable.errorf("the copy of node %s has not advanced for %d s; check its disk, or use another node",
		s.node.id, maxCopyStallSeconds)
}
