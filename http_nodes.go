// Who belongs to the cluster: nodes are listed, added and removed, and one of them is made the leader.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// getCluster answers who belongs to the cluster, and how each node is.
func (s *server) getCluster(c *call) error {
	c.untimed = true // for nodes that do not answer
	all := s.node.members()
	slices.SortFunc(all, func(a, b member) int { return strings.Compare(a.Id, b.Id) })
	leader, _ := s.node.leader()
	return c.sendJSON(http.StatusOK, struct {
		LeaderID string    `json:"leaderId"` // empty if unknown
		Term     uint64    `json:"term"`
		Revision uint64    `json:"revision"`
		Nodes    []nodeRow `json:"nodes"` // by id
	}{leader, s.node.term(), s.store.at().Revision, s.node.rows(c.r.Context(), all...)})
}

// putNode adds a node to the cluster, or changes where it is and whether it votes.
func (s *server) putNode(c *call) error {
	wanted, err := c.readMember()
	if err != nil {
		return err
	}
	ctx, release, err := s.changeMembers(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	listed, isMember := n.member(wanted.Id)
	if err := checkUntagged(c.r, isMember); err != nil {
		return err
	}
	wanted.voter = listed.voter
	wanted.bare = listed.bare
	if isMember && wanted == listed {
		return c.sendJSON(http.StatusOK, n.rows(ctx, listed)[0])
	}
	if err := n.checkOthers(wanted); err != nil {
		return err
	}

	losesVote := listed.voter && wanted.replica
	if losesVote {
		if err := s.checkMajorityWithout(c, wanted.Id); err != nil {
			return err
		}
	}
	if losesVote && wanted.Id == n.id {
		release()
		return s.stepAside(c)
	}
	if !isMember && len(n.cfg.Cluster.Nodes) == 1 {
		return errConflict.because("a one-node cluster takes in another node only after its configuration file lists a second one: "+
			"with its disk lost it would begin a new cluster. List the new node in the Cluster.Nodes of node %s, too, restart it and try again", n.id)
	}
	if wanted.nodeConfig != listed.nodeConfig {
		if err := n.probe(ctx, wanted, isMember); err != nil {
			return err
		}
	}

	added := &note{Action: "node.add", Subject: wanted.Id, New: wanted.text()}
	if isMember {
		added.Old = listed.text()
	}
	if _, err := s.propose(c, &command{Op: "note", Note: added}); err != nil {
		return err
	}
	notConfirmed := &problem{kind: errUnknown, detail: "no majority confirmed the change of the members in time; GET /api/v1/cluster shows what became of it"}
	if err := n.setMember(wanted); err != nil {
		notConfirmed.cause = err
		return notConfirmed
	}
	if losesVote {
		if err := n.demote(wanted.Id); err != nil {
			notConfirmed.cause = err
			return notConfirmed
		}
	}

	// tendMembers gives the member its vote when it has caught up. The answer waits for that, if it does not take
	// too long.
	release()
	hasItsVote := func() bool {
		m, _ := n.member(wanted.Id)
		return m.voter != m.replica
	}
	await(ctx, hasItsVote)
	now, _ := n.member(wanted.Id)
	status := http.StatusCreated
	if isMember {
		status = http.StatusOK
	}
	return c.sendJSON(status, n.rows(c.r.Context(), now)[0])
}

// readMember reads from the path and the body what a member is to be.
func (c *call) readMember() (member, error) {
	id, err := c.nodeOf()
	if err != nil {
		return member{}, err
	}
	var body struct {
		Address  string `json:"address"`
		APIPort  int    `json:"apiPort"`
		RaftPort int    `json:"raftPort"`
		Voter    *bool  `json:"voter"` // missing: true
	}
	if err := c.body(&body); err != nil {
		return member{}, err
	}
	if body.Address == "" || body.APIPort == 0 || body.RaftPort == 0 {
		return member{}, errBadRequest.because("address, apiPort or raftPort is missing; send, for example, %s", c.route.example)
	}
	m := member{nodeConfig: nodeConfig{Id: id, Address: body.Address, ApiPort: body.APIPort, RaftPort: body.RaftPort}}
	m.replica = body.Voter != nil && !*body.Voter
	if err := m.check(nil); err != nil {
		return member{}, errInvalidValue.quoting("%v", err)
	}
	return m, nil
}

// deleteNode removes a node from the cluster.
func (s *server) deleteNode(c *call) error {
	id, err := c.nodeOf()
	if err != nil {
		return err
	}
	_, release, err := s.changeMembers(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	m, isMember := n.member(id)
	if !isMember {
		return errNotFound.because("there is no node %s", id)
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if m.voter {
		if err := s.checkMajorityWithout(c, id); err != nil {
			return err
		}
	}
	if id == n.id {
		release()
		return s.stepAside(c)
	}

	removed := &note{Action: "node.remove", Subject: id, Old: m.text()}
	if _, err := s.propose(c, &command{Op: "note", Note: removed}); err != nil {
		return err
	}
	if err := n.removeMember(id); err != nil {
		detail := "no majority confirmed the removal in time; GET /api/v1/cluster shows what became of it"
		return &problem{kind: errUnknown, cause: err, detail: detail}
	}
	n.log.Info("a node is removed", "member", id)
	return c.sendNothing(http.StatusNoContent)
}

// moveLeader makes another node the leader.
func (s *server) moveLeader(c *call) error {
	var body struct {
		Node string `json:"node"`
	}
	if err := c.body(&body); err != nil {
		return err
	}
	if body.Node == "" {
		return errBadRequest.because("node is missing; send, for example, %s", c.route.example)
	}
	ctx, release, err := s.changeMembers(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	next, isMember := n.member(body.Node)
	if !isMember {
		return errNotFound.quoting("there is no node %q", clip(body.Node, 70))
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if !next.voter || next.replica {
		return errConflict.because("node %s does not vote, so it cannot lead", next.Id)
	}
	if next.Id != n.id {
		if err := s.leaveLead(ctx, c, next); err != nil {
			return err
		}
	}
	return c.sendJSON(http.StatusOK, struct {
		LeaderID string `json:"leaderId"`
		Term     uint64 `json:"term"`
	}{next.Id, n.term()})
}

// leaveLead hands the leadership from this node to the next one, and waits until that leads.
func (s *server) leaveLead(ctx context.Context, c *call, next member) error {
	n := s.node
	said, err := n.askNode(ctx, next.Id, 0)
	if err != nil || !n.keepsUp(said) {
		return &problem{kind: errUnavailable, cause: err, detail: fmt.Sprintf("node %s does not answer or has not caught up; try again", next.Id)}
	}
	if said.Full {
		return errConflict.because("the disk of node %s is nearly full, so it would take deletes only; free some space there first", next.Id)
	}

	text := func(id string) *string {
		s := fmt.Sprintf(`{"leader":%q}`, id)
		return &s
	}
	moved := &note{Action: "leader.move", Subject: next.Id, Old: text(n.id), New: text(next.Id)}
	if _, err := s.propose(c, &command{Op: "note", Note: moved}); err != nil {
		return err
	}
	err = n.transferLeadership(next)
	if err == nil {
		nextLeads := func() bool {
			leader, _ := n.leader()
			return leader == next.Id
		}
		if await(ctx, nextLeads) {
			return nil
		}
		err = errors.New("it does not lead yet")
	}

	// The trail has the change already, and raft may have asked the node to stand for election.
	detail := fmt.Sprintf("node %s does not lead (%v), for example because its disk is full: GET /api/v1/cluster says who leads", next.Id, err)
	return &problem{kind: errUnknown, cause: err, detail: detail}
}

// nodeOf reads the id in the path.
func (c *call) nodeOf() (string, error) {
	id := c.r.PathValue("id")
	if !nodeID.MatchString(id) {
		return "", errBadRequest.quoting("%q is not a node's id: %s", clip(id, 70), nodeID)
	}
	return id, nil
}

// changeMembers waits until no other request changes the members, and keeps others out until release is called. ctx
// ends early enough for the answer to reach a node that passed the request on.
func (s *server) changeMembers(c *call) (ctx context.Context, release func(), err error) {
	c.untimed = true
	ctx, cancel := context.WithTimeout(c.r.Context(), time.Until(c.deadline())*3/4)
	changing := &s.node.membership.changing
	if !await(ctx, changing.TryLock) {
		cancel()
		return nil, nil, errUnavailable.because("another change of the members is under way; try again")
	}
	context.AfterFunc(ctx, cancel) // the request's end is soon enough
	return ctx, sync.OnceFunc(changing.Unlock), nil
}

// checkMajorityWithout refuses to take a vote away, unless the voters that are left and answer are a majority of those
// that are left.
func (s *server) checkMajorityWithout(c *call, id string) error {
	left := slices.DeleteFunc(s.node.voters(), func(m member) bool { return m.Id == id })
	if !slices.ContainsFunc(left, func(m member) bool { return !m.replica }) {
		return errConflict.because("node %s is the last one that votes; add another first", id)
	}
	live := 0
	for _, said := range s.node.askNodes(c.r.Context(), ids(left), 0) {
		if said.Holds != holdsNothing && !said.Stuck {
			live++
		}
	}
	needed := len(left)/2 + 1
	if live < needed && !c.q.Has("force") {
		return errConflict.because("without node %s, %d voters are left; %d of them can take writes, and %d must: start the others first, or add ?force",
			id, len(left), live, needed)
	}
	return nil
}

// stepAside lets another node lead and sends the request there. A leader cannot take its own vote away without an
// election.
func (s *server) stepAside(c *call) error {
	if err := s.node.handOver(); err != nil {
		return &problem{kind: errUnavailable, cause: err, detail: "this node leads, and no other could take over; try again"}
	}
	ctx, cancel := context.WithDeadline(c.r.Context(), c.deadline())
	defer cancel()
	await(ctx, s.node.knowsLeader)
	if _, err := s.node.leaderRevision(ctx, confirmed); err != nil { // until then the next leader would refuse
		return err
	}
	delete(c.r.Header, headerForwarded) // a follower may have passed it on to this node
	if done, err := s.toLeader(c); done || err != nil {
		return err
	}
	return errUnavailable.because("this node leads again; try again")
}
