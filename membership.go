// This file holds cluster membership: the list of members, the leader's changes to it, and the API
// handlers that list, add and remove nodes and move the leader.

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/hashicorp/raft"
)

// A member is a node of the cluster. Raft's configuration is the only list of them.
//
// Raft holds for each member an address of the form ID@HOST:RAFTPORT/APIPORT, for example node2@10.0.1.11:5001/5000.
// That of a replica, which never gets a vote, ends in /replica. Every other member without a vote gets one when it has
// caught up.
//
// A cluster begins with ids alone, because the files of its nodes may name the same hosts differently. The leader adds
// what each member says of itself.
type member struct {
	nodeConfig
	voter   bool
	replica bool
	idOnly  bool // raft has the id alone, and the rest is from this node's file
}

// raftAddr is where the node's Raft port is.
func (c nodeConfig) raftAddr() string { return hostPort(c.Address, c.RaftPort) }

func (m member) serverAddress() raft.ServerAddress {
	a := fmt.Sprintf("%s@%s/%d", m.Id, m.raftAddr(), m.ApiPort)
	if m.replica {
		a += "/replica"
	}
	return raft.ServerAddress(a)
}

// parseMember reads an address, or an id alone.
func parseMember(a string) (m member) {
	a, m.replica = strings.CutSuffix(a, "/replica")
	id, at, _ := strings.Cut(a, "@")
	at, api, _ := strings.Cut(at, "/")
	host, port, _ := net.SplitHostPort(at)
	m.nodeConfig = nodeConfig{Id: id, Address: host}
	m.RaftPort, _ = strconv.Atoi(port)
	m.ApiPort, _ = strconv.Atoi(api)
	return m
}

// auditValue is the member as events show it.
func (m member) auditValue() *string {
	b, _ := json.Marshal(struct {
		ID       string `json:"id"`
		Address  string `json:"address"`
		APIPort  int    `json:"apiPort"`
		RaftPort int    `json:"raftPort"`
		Voter    bool   `json:"voter"`
	}{m.Id, m.Address, m.ApiPort, m.RaftPort, !m.replica})
	return new(string(b))
}

// memberIDs returns the ids of members, sorted.
func memberIDs(ms []member) (all []string) {
	for _, m := range ms {
		all = append(all, m.Id)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// withoutMember removes the member with the given ID from members, in place.
func withoutMember(members []member, id string) []member {
	return slices.DeleteFunc(members, func(m member) bool { return m.Id == id })
}

// membership reads and changes Raft's configuration, and holds what is known about the members
// beyond it.
type membership struct {
	node *raftNode

	waitReason atomic.Pointer[string] // why no leader contacts this node, if known
	removed    atomic.Bool            // the leader reported that this node is no longer a member
	removals   sync.Map               // by node ID: the standing of a node that is not a member

	changeMu     sync.Mutex                            // held while the leader changes Raft's configuration
	peerStatuses atomic.Pointer[map[string]nodeStatus] // on the leader: the latest report of each member
}

// all returns the members in Raft's latest configuration, or the nodes in the configuration file if
// Raft has none yet.
func (ms *membership) all() (members []member) {
	r := ms.node.raft.Load()
	if r == nil {
		return ms.configured()
	}
	for _, s := range r.GetConfiguration().Configuration().Servers {
		m := parseMember(string(s.Address))
		m.voter = s.Suffrage == raft.Voter
		if m.Address == "" {
			m.idOnly = true
			m.nodeConfig = ms.node.cfg.node(m.Id)
			m.Id = string(s.ID)
		}
		members = append(members, m)
	}
	if len(members) == 0 {
		return ms.configured()
	}
	return members
}

// configured returns the nodes in this node's configuration file.
func (ms *membership) configured() (nodes []member) {
	for _, c := range ms.node.cfg.Cluster.Nodes {
		nodes = append(nodes, member{nodeConfig: c})
	}
	return nodes
}

// known returns the configured nodes followed by the members, so an ID can appear twice.
func (ms *membership) known() []member { return append(ms.configured(), ms.all()...) }

// get finds a member.
func (ms *membership) get(id string) (member, bool) {
	for _, m := range ms.all() {
		if m.Id == id {
			return m, true
		}
	}
	return member{}, false
}

// voters returns the members that vote.
func (ms *membership) voters() []member {
	return slices.DeleteFunc(ms.all(), func(m member) bool { return !m.voter })
}

// isSoleVoter reports whether this node is the only one in its cluster that has a vote.
func (ms *membership) isSoleVoter() bool {
	voters := ms.voters()
	return len(voters) == 1 && voters[0].Id == ms.node.id && !ms.node.catchingUp()
}

// quorumHasSpace reports whether this node's disk and those of a majority take a write. A node that has not reported
// counts as one with room.
func (ms *membership) quorumHasSpace(grows bool) bool {
	if !ms.node.disk.hasSpace(grows) {
		return false
	}
	var said map[string]nodeStatus
	if reports := ms.peerStatuses.Load(); reports != nil {
		said = *reports
	}
	voters := ms.voters()
	withRoom := 0
	for _, m := range voters {
		r := said[m.Id]
		refuses := r.Stuck || grows && r.Full
		if m.Id == ms.node.id || !refuses {
			withRoom++
		}
	}
	return withRoom > len(voters)/2
}

// lag returns how many raft entries each other member is behind, if this node leads.
func (ms *membership) lag() map[string]int64 {
	reports := ms.peerStatuses.Load()
	if reports == nil || !ms.node.isLeader() {
		return nil
	}
	lag := map[string]int64{}
	for _, m := range withoutMember(ms.all(), ms.node.id) {
		lag[m.Id] = max(int64(ms.node.store.applied().index)-int64((*reports)[m.Id].Applied), 0)
	}
	return lag
}

// A nodeRow is a node as /api/v1/cluster shows it.
type nodeRow struct {
	ID            string `json:"id"`
	Address       string `json:"address"`
	APIPort       int    `json:"apiPort"`
	RaftPort      int    `json:"raftPort"`
	Role          string `json:"role"` // as in /health/ready, or unreachable
	Voter         bool   `json:"voter"`
	Revision      uint64 `json:"revision"`
	Hash          string `json:"hash"`
	StalenessMs   int64  `json:"stalenessMs"`
	LastContactMs int64  `json:"lastContactMs"` // since it heard from a leader; 0 on the leader, -1 if unknown
	Version       string `json:"version"`
	DiskFreeBytes int64  `json:"diskFreeBytes"`
}

// rows returns members as they say themselves how they are, asked now.
func (ms *membership) rows(ctx context.Context, members ...member) (rows []nodeRow) {
	reports := ms.node.peers.statuses(ctx, members)
	for _, m := range members {
		row := nodeRow{Role: "unreachable", StalenessMs: -1, LastContactMs: -1, DiskFreeBytes: -1}
		if said, ok := reports[m.Id]; ok {
			row = said.nodeRow
		}
		row.ID = m.Id
		row.Address = m.Address
		row.APIPort = m.ApiPort
		row.RaftPort = m.RaftPort
		row.Voter = m.voter
		rows = append(rows, row)
	}
	return rows
}

// change submits a change to Raft's configuration and waits for it to commit. Raft makes one change
// at a time, and only on the leader. raft.AddNonvoter also updates the address of an existing
// member, and a voter keeps its vote.
func (ms *membership) change(op raft.ConfigurationChangeCommand, m member) error {
	r, id, timeout := ms.node.raft.Load(), raft.ServerID(m.Id), ms.node.cfg.requestTimeout()
	var future raft.Future
	switch op {
	case raft.AddNonvoter:
		future = r.AddNonvoter(id, m.serverAddress(), 0, timeout)
	case raft.AddVoter:
		future = r.AddVoter(id, m.serverAddress(), 0, timeout)
	case raft.DemoteVoter:
		future = r.DemoteVoter(id, 0, timeout)
	case raft.RemoveServer:
		future = r.RemoveServer(id, 0, timeout)
	}
	return awaitFuture(future, ms.node.internalDeadline())
}

// updateAddress changes a member's address from what raft's configuration has to what the member says.
func (ms *membership) updateAddress(listed, actual member) error {
	if !listed.idOnly { // the first address is no change
		moved := &auditNote{Action: "node.add", Subject: listed.Id, Old: listed.auditValue(), New: actual.auditValue()}
		if _, err := ms.node.proposeInternal(&command{Op: "note", Note: moved}); err != nil {
			return err
		}
	}
	return ms.change(raft.AddNonvoter, actual)
}

// monitorLeader looks for the leader when this node has not heard from it for a while, until the node stops. It also
// says so when the configuration file lists other nodes than the cluster has.
func (ms *membership) monitorLeader() error {
	logged := ""
	for pause := 100 * time.Millisecond; sleepContext(ms.node.ctx, pause); pause = time.Second {
		if age := ms.node.readIndex.staleness(); age < 0 || age > 2000 {
			ms.seekLeader()
			continue
		}
		ms.removed.Store(false)
		ms.waitReason.Store(nil)

		members := memberIDs(ms.all())
		if now := strings.Join(members, " "); now != logged {
			logged = now
			if err := ms.warnIfConfigDiffers(members); err != nil {
				return err
			}
		}
	}
	return nil
}

// warnIfConfigDiffers says which nodes are in the configuration file and not in the cluster, or the reverse.
func (ms *membership) warnIfConfigDiffers(members []string) error {
	listed := memberIDs(ms.configured())
	isRight := !slices.ContainsFunc(members, func(id string) bool { return !slices.Contains(listed, id) })
	var missing []string // no members yet
	for _, id := range listed {
		if slices.Contains(members, id) {
			continue
		}
		wasRemoved, err := ms.wasRemoved(id)
		if err != nil {
			return err
		}
		if wasRemoved {
			isRight = false
		} else {
			missing = append(missing, id)
		}
	}

	if !isRight {
		ms.node.log.Warn("Cluster.Nodes in the configuration file does not list the cluster's members; change it, "+
			"because a node that has lost its disk finds the others by it", "members", strings.Join(members, " "))
	}
	switch len(missing) {
	case 0:
	case 1:
		ms.node.log.Warn(missing[0] + " is listed, but is no member yet: start it with an empty directory")
	default:
		ms.node.log.Warn(strings.Join(missing, " and ") + " are listed, but are no members yet: start them with empty directories")
	}
	return nil
}

// seekLeader asks the leader to send this node its log, because no leader does. It may have moved, or it was removed.
func (ms *membership) seekLeader() {
	index, err := ms.node.peers.requestJoin(ms.node.peers.statuses(ms.node.ctx, ms.known()))
	if err != nil {
		ms.waitReason.Store(new("no leader is known: " + err.Error()))
		return
	}
	isRemoved := index == 0
	wasRemoved := ms.removed.Swap(isRemoved)
	if isRemoved && !wasRemoved {
		ms.node.log.Warn("this node was removed from the cluster; it is no member any more")
	}
}

// reconcile is the leader's work for the members. Each second, and more often while one waits for its vote, it asks them how they are, keeps
// what they say for quorumHasSpace, hands leadership over if its own disk is full, and corrects raft's configuration.
func (ms *membership) reconcile() error {
	var looked time.Time
	for sleepContext(ms.node.ctx, 100*time.Millisecond) {
		if !ms.node.isLeader() {
			ms.peerStatuses.Store(nil)
			continue
		}
		all := ms.all()
		isWaiting := slices.ContainsFunc(all, func(m member) bool { return !m.voter && !m.replica })
		if !isWaiting && time.Since(looked) < time.Second {
			continue
		}
		looked = time.Now()

		reports := ms.node.peers.statuses(ms.node.ctx, all)
		maps.DeleteFunc(reports, func(id string, _ nodeStatus) bool { return ms.node.histories.conflict(id) != nil })
		ms.peerStatuses.Store(&reports)
		ms.node.stepDownIfDiskFull(reports)
		for _, m := range all {
			said, ok := reports[m.Id]
			if !ok {
				continue
			}
			if err := ms.reconcileMember(m, said); err != nil {
				ms.node.log.Warn("the members of the cluster are not changed", "member", m.Id, "error", err)
			}
		}
	}
	return nil
}

// reconcileMember makes one change if raft's configuration is wrong about a member. listed is what it has, and said is what the
// member says of itself.
func (ms *membership) reconcileMember(listed member, said nodeStatus) error {
	mustAskToJoin := said.Holds == holdsNothing || listed.idOnly && !listed.voter
	if mustAskToJoin {
		return nil
	}

	actual := listed
	actual.Address = said.Address
	actual.ApiPort = said.APIPort
	actual.RaftPort = said.RaftPort
	actual.idOnly = false

	hasMoved := actual != listed
	losesVote := listed.voter && listed.replica
	getsVote := !listed.voter && !listed.replica && ms.node.isCaughtUp(said)
	if losesVote && listed.Id == ms.node.id {
		return ms.node.stepDown() // the next leader takes the vote away
	}
	if !hasMoved && !losesVote && !getsVote {
		return nil
	}

	ms.changeMu.Lock()
	defer ms.changeMu.Unlock()
	now, ok := ms.get(listed.Id)
	if !ok || now != listed {
		return nil // somebody else has changed it, so look again
	}
	switch {
	case hasMoved:
		return ms.updateAddress(listed, actual)
	case losesVote:
		return ms.change(raft.DemoteVoter, listed)
	default:
		return ms.promote(listed)
	}
}

// promote makes a member vote. It asks the member again first, because its disk may have been lost since. A member
// that is emptied later asks to join, and waits there until this change is made. So it does not vote by what it had
// before.
func (ms *membership) promote(m member) error {
	said, err := ms.node.peers.status(ms.node.ctx, m.Id, 0)
	if err != nil || said.Holds == holdsNothing || said.Behind {
		return err
	}
	ms.node.log.Info("a node has caught up and votes", "member", m.Id)
	return ms.change(raft.AddVoter, m)
}

// handleJoin makes the leader call the node that asks. The answer is the last raft entry that the leader has applied,
// or 0 if the node is no member. An empty node loses its vote first. A node that has moved is called where it is now.
func (ms *membership) handleJoin(ctx context.Context, q url.Values) (any, error) {
	ms.changeMu.Lock()
	defer ms.changeMu.Unlock()
	if !ms.node.isLeader() {
		return nil, errNotCurrentLeader
	}

	asking := parseMember(q.Get("from"))
	listed, isMember := ms.get(asking.Id)
	if !isMember {
		isIn, err := ms.admit(ctx, asking, q.Get("identity"))
		if err != nil || !isIn {
			return 0, err
		}
		listed = asking
	}
	actual := listed
	actual.nodeConfig = asking.nodeConfig
	actual.idOnly = false

	said, err := ms.node.peers.status(ctx, listed.Id, 0)
	if err == nil && said.Holds != holdsNothing && actual == listed {
		return ms.node.store.applied().index, nil
	}

	said, err = ms.node.peers.statusAtAllAddresses(ctx, actual, q.Get("identity"))
	if err != nil {
		return nil, err
	}
	if said.Holds != holdsNothing {
		if err := ms.node.histories.checkSameHistory(ctx, said); err != nil {
			return nil, err
		}
	}
	if said.Holds == holdsNothing && listed.voter {
		ms.node.log.Warn("a node came back empty: its vote is taken away until it has caught up", "member", listed.Id)
		if err := ms.change(raft.DemoteVoter, listed); err != nil {
			return nil, err
		}
	}
	if actual != listed {
		ms.node.log.Info("a member has moved", "member", listed.Id, "from", listed.raftAddr(), "to", actual.raftAddr())
		if err := ms.updateAddress(listed, actual); err != nil {
			return nil, err
		}
	}

	// Its vote may have been taken away by a change that no majority has yet. When this command is committed, that is,
	// too.
	_, err = ms.node.proposeInternal(&command{Op: "begin"})
	return ms.node.store.applied().index, err
}

// admit makes a node a member that this node's file lists, and that has an empty directory. A node that somebody has removed stays
// out until somebody adds it.
func (ms *membership) admit(ctx context.Context, asking member, identity string) (isIn bool, err error) {
	isListed := ms.node.cfg.node(asking.Id).Id != ""
	if !isListed {
		return false, nil
	}
	wasRemoved, err := ms.wasRemoved(asking.Id)
	if err != nil || wasRemoved {
		return false, err
	}
	if err := ms.checkUnique(asking); err != nil {
		return false, err
	}
	said, err := ms.node.peers.statusAtAllAddresses(ctx, asking, identity)
	if err != nil || said.Holds != holdsNothing {
		return false, err
	}

	ms.node.log.Info("a node comes in that the configuration file lists", "member", asking.Id, "at", asking.raftAddr())
	added := &auditNote{Action: "node.add", Subject: asking.Id, New: asking.auditValue()}
	if _, err := ms.node.proposeInternal(&command{Op: "note", Note: added}); err != nil {
		return false, err
	}
	return true, ms.change(raft.AddNonvoter, asking)
}

// A removalStatus is what the trail says of a node up to a revision.
type removalStatus struct {
	revision uint64
	removed  bool
}

// wasRemoved reports whether somebody has removed a node, and nobody has added it since.
func (ms *membership) wasRemoved(id string) (bool, error) {
	var s removalStatus
	if known, ok := ms.removals.Load(id); ok {
		s = known.(removalStatus)
	}
	err := ms.node.store.view(func(v *view) error {
		pos := v.appliedState()
		for e := range v.eventsBackward("", revisionEnd(pos.Revision)) {
			if e.id.Rev <= s.revision {
				break
			}
			action := e.field("action")
			isAboutIt := (action == "node.add" || action == "node.remove") && e.field("key") == id
			if isAboutIt {
				s.removed = action == "node.remove"
				break
			}
		}
		s.revision = pos.Revision
		return nil
	})
	if err != nil {
		return false, err
	}
	ms.removals.Store(id, s)
	return s.removed, nil
}

// checkUnique refuses a member whose id or address is that of another one.
func (ms *membership) checkUnique(wanted member) error {
	var others []nodeConfig
	for _, m := range withoutMember(ms.all(), wanted.Id) {
		others = append(others, m.nodeConfig)
	}
	if err := wanted.validate(others); err != nil {
		return errConflict.quotef("%v", err)
	}
	return nil
}

// probe makes sure that a node answers at its address, and that it may be let in: with an empty directory, unless it is
// a member.
func (ms *membership) probe(ctx context.Context, m member, isMember bool) error {
	var said nodeStatus
	var err error
	if m.Id == ms.node.id { // it cannot call itself
		said, err = ms.node.peers.status(ctx, m.Id, 0)
	} else {
		said, err = ms.node.peers.statusAt(ctx, m.Id, m.raftAddr(), 0)
	}
	if err != nil {
		return errConflict.errorf("node %s does not answer at %s: start it there first, with -join, the cluster's secret and an empty directory (%v)",
			m.Id, m.raftAddr(), err)
	}

	isThere := strings.EqualFold(said.Address, m.Address) && said.APIPort == m.ApiPort && said.RaftPort == m.RaftPort
	if !isThere {
		return errConflict.errorf("by its own file node %s is at %s, API port %d; change that file or the request",
			m.Id, hostPort(said.Address, said.RaftPort), said.APIPort)
	}
	if said.Holds == holdsNothing {
		return nil
	}
	if !isMember {
		return errConflict.errorf("node %s holds data: stop it, move its directory away, start it with -join and try again", m.Id)
	}
	return ms.node.histories.checkSameHistory(ctx, said)
}

// getCluster answers who belongs to the cluster, and how each node is.
func (s *server) getCluster(c *request) error {
	c.untimed = true // for nodes that do not answer
	all := s.node.members.all()
	slices.SortFunc(all, func(a, b member) int { return strings.Compare(a.Id, b.Id) })
	return c.sendJSON(http.StatusOK, struct {
		LeaderID string    `json:"leaderId"` // empty if unknown
		Term     uint64    `json:"term"`
		Revision uint64    `json:"revision"`
		Nodes    []nodeRow `json:"nodes"` // by id
	}{s.node.leaderID(), s.node.term(), s.store.applied().Revision, s.node.members.rows(c.r.Context(), all...)})
}

// putNode adds a node to the cluster, or changes where it is and whether it votes.
func (s *server) putNode(c *request) error {
	wanted, err := c.parseMemberRequest()
	if err != nil {
		return err
	}
	ctx, release, err := s.lockMembership(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	listed, isMember := n.members.get(wanted.Id)
	if err := checkUntagged(c.r, isMember); err != nil {
		return err
	}
	wanted.voter = listed.voter
	wanted.idOnly = listed.idOnly
	if isMember && wanted == listed {
		return c.sendJSON(http.StatusOK, n.members.rows(ctx, listed)[0])
	}
	if err := n.members.checkUnique(wanted); err != nil {
		return err
	}

	losesVote := listed.voter && wanted.replica
	if losesVote {
		if err := s.checkQuorumWithout(c, wanted.Id); err != nil {
			return err
		}
	}
	if losesVote && wanted.Id == n.id {
		release()
		return s.stepDownAndForward(c)
	}
	if !isMember && len(n.cfg.Cluster.Nodes) == 1 {
		return errConflict.errorf("a one-node cluster takes in another node only after its configuration file lists a second one: "+
			"with its disk lost it would begin a new cluster. List the new node in the Cluster.Nodes of node %s, too, restart it and try again", n.id)
	}
	if wanted.nodeConfig != listed.nodeConfig {
		if err := n.members.probe(ctx, wanted, isMember); err != nil {
			return err
		}
	}

	added := &auditNote{Action: "node.add", Subject: wanted.Id, New: wanted.auditValue()}
	if isMember {
		added.Old = listed.auditValue()
	}
	if _, err := s.propose(c, &command{Op: "note", Note: added}); err != nil {
		return err
	}
	err = n.members.change(raft.AddNonvoter, wanted)
	if err == nil && losesVote {
		err = n.members.change(raft.DemoteVoter, wanted)
	}
	if err != nil {
		detail := "no majority confirmed the change of the members in time; GET /api/v1/cluster shows what became of it"
		return &problem{kind: errOutcomeUnknown, cause: err, detail: detail}
	}

	// membership.reconcile gives the member its vote when it has caught up. The answer waits for that, if it does not take
	// too long.
	release()
	hasItsVote := func() bool {
		m, _ := n.members.get(wanted.Id)
		return m.voter != m.replica
	}
	pollUntil(ctx, hasItsVote)
	now, _ := n.members.get(wanted.Id)
	status := http.StatusCreated
	if isMember {
		status = http.StatusOK
	}
	return c.sendJSON(status, n.members.rows(c.r.Context(), now)[0])
}

// parseMemberRequest reads from the path and the body what a member is to be.
func (c *request) parseMemberRequest() (member, error) {
	id, err := c.pathNodeID()
	if err != nil {
		return member{}, err
	}
	var body struct {
		Address  string `json:"address"`
		APIPort  int    `json:"apiPort"`
		RaftPort int    `json:"raftPort"`
		Voter    *bool  `json:"voter"` // missing: true
	}
	if err := c.decodeBody(&body); err != nil {
		return member{}, err
	}
	if body.Address == "" || body.APIPort == 0 || body.RaftPort == 0 {
		return member{}, errBadRequest.errorf("address, apiPort or raftPort is missing; send, for example, %s", c.route.example)
	}
	m := member{nodeConfig: nodeConfig{Id: id, Address: body.Address, ApiPort: body.APIPort, RaftPort: body.RaftPort}}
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
	_, release, err := s.lockMembership(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	m, isMember := n.members.get(id)
	if !isMember {
		return errNotFound.errorf("there is no node %s", id)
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

	removed := &auditNote{Action: "node.remove", Subject: id, Old: m.auditValue()}
	if _, err := s.propose(c, &command{Op: "note", Note: removed}); err != nil {
		return err
	}
	if err := n.members.change(raft.RemoveServer, m); err != nil {
		detail := "no majority confirmed the removal in time; GET /api/v1/cluster shows what became of it"
		return &problem{kind: errOutcomeUnknown, cause: err, detail: detail}
	}
	n.log.Info("a node is removed", "member", id)
	return c.sendNoContent(http.StatusNoContent)
}

// moveLeader makes another node the leader.
func (s *server) moveLeader(c *request) error {
	var body struct {
		Node string `json:"node"`
	}
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	if body.Node == "" {
		return errBadRequest.errorf("node is missing; send, for example, %s", c.route.example)
	}
	ctx, release, err := s.lockMembership(c)
	if err != nil {
		return err
	}
	defer release()

	n := s.node
	next, isMember := n.members.get(body.Node)
	if !isMember {
		return errNotFound.quotef("there is no node %q", truncate(body.Node, 70))
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if !next.voter || next.replica {
		return errConflict.errorf("node %s does not vote, so it cannot lead", next.Id)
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

// transferLeadershipTo hands the leadership from this node to the next one, and waits until that leads.
func (s *server) transferLeadershipTo(ctx context.Context, c *request, next member) error {
	n := s.node
	said, err := n.peers.status(ctx, next.Id, 0)
	if err != nil || !n.isCaughtUp(said) {
		return &problem{kind: errUnavailable, cause: err, detail: fmt.Sprintf("node %s does not answer or has not caught up; try again", next.Id)}
	}
	if said.Full {
		return errConflict.errorf("the disk of node %s is nearly full, so it would take deletes only; free some space there first", next.Id)
	}

	text := func(id string) *string { return new(fmt.Sprintf(`{"leader":%q}`, id)) }
	moved := &auditNote{Action: "leader.move", Subject: next.Id, Old: text(n.id), New: text(next.Id)}
	if _, err := s.propose(c, &command{Op: "note", Note: moved}); err != nil {
		return err
	}
	err = n.transferLeadership(next)
	if err == nil && !pollUntil(ctx, func() bool { return n.leaderID() == next.Id }) {
		err = errors.New("it does not lead yet")
	}
	if err == nil {
		return nil
	}

	// The trail has the change already, and raft may have asked the node to stand for election.
	detail := fmt.Sprintf("node %s does not lead (%v), for example because its disk is full: GET /api/v1/cluster says who leads", next.Id, err)
	return &problem{kind: errOutcomeUnknown, cause: err, detail: detail}
}

// pathNodeID reads the id in the path.
func (c *request) pathNodeID() (string, error) {
	id := c.r.PathValue("id")
	if !validNodeID.MatchString(id) {
		return "", errBadRequest.quotef("%q is not a node's id: %s", truncate(id, 70), validNodeID)
	}
	return id, nil
}

// lockMembership waits until no other request changes the members, and keeps others out until release is called. ctx
// ends early enough for the answer to reach a node that passed the request on.
func (s *server) lockMembership(c *request) (ctx context.Context, release func(), err error) {
	c.untimed = true
	ctx, cancel := context.WithTimeout(c.r.Context(), time.Until(c.deadline())*3/4)
	changing := &s.node.members.changeMu
	if !pollUntil(ctx, changing.TryLock) {
		cancel()
		return nil, nil, errUnavailable.errorf("another change of the members is under way; try again")
	}
	context.AfterFunc(ctx, cancel) // the request's end is soon enough
	return ctx, sync.OnceFunc(changing.Unlock), nil
}

// checkQuorumWithout refuses to take a vote away, unless the voters that are left and answer are a majority of those
// that are left.
func (s *server) checkQuorumWithout(c *request, id string) error {
	left := withoutMember(s.node.members.voters(), id)
	if !slices.ContainsFunc(left, func(m member) bool { return !m.replica }) {
		return errConflict.errorf("node %s is the last one that votes; add another first", id)
	}
	live := 0
	for _, said := range s.node.peers.statuses(c.r.Context(), left) {
		if said.Holds != holdsNothing && !said.Stuck {
			live++
		}
	}
	needed := len(left)/2 + 1
	if live < needed && !c.query.Has("force") {
		return errConflict.errorf("without node %s, %d voters are left; %d of them can take writes, and %d must: start the others first, or add ?force",
			id, len(left), live, needed)
	}
	return nil
}

// stepDownAndForward lets another node lead and sends the request there. A leader cannot take its own vote away without an
// election.
func (s *server) stepDownAndForward(c *request) error {
	if err := s.node.stepDown(); err != nil {
		return &problem{kind: errUnavailable, cause: err, detail: "this node leads, and no other could take over; try again"}
	}
	ctx, cancel := context.WithDeadline(c.r.Context(), c.deadline())
	defer cancel()
	pollUntil(ctx, s.node.hasLeader)
	if _, err := s.node.readIndex.leaderRevision(ctx, noBarrier); err != nil { // until then the next leader would refuse
		return err
	}
	delete(c.r.Header, headerForwarded) // a follower may have passed it on to this node
	if done, err := s.routeWrite(c); done || err != nil {
		return err
	}
	return errUnavailable.errorf("this node leads again; try again")
}
