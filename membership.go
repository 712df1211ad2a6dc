// Who belongs to the cluster, where each member is, and how the leader keeps raft's list of them right.

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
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
	bare    bool // raft has the id alone, and the rest is from this node's file
}

// at is where the node's Raft port is.
func (c nodeConfig) at() string { return hostPort(c.Address, c.RaftPort) }

func (m member) address() raft.ServerAddress {
	a := fmt.Sprintf("%s@%s/%d", m.Id, m.at(), m.ApiPort)
	if m.replica {
		a += "/replica"
	}
	return raft.ServerAddress(a)
}

// parseAddress reads an address, or an id alone.
func parseAddress(a string) (m member) {
	a, m.replica = strings.CutSuffix(a, "/replica")
	id, at, _ := strings.Cut(a, "@")
	at, api, _ := strings.Cut(at, "/")
	host, port, _ := net.SplitHostPort(at)
	m.nodeConfig = nodeConfig{Id: id, Address: host}
	m.RaftPort, _ = strconv.Atoi(port)
	m.ApiPort, _ = strconv.Atoi(api)
	return m
}

// text is the member as events show it.
func (m member) text() *string {
	b, _ := json.Marshal(struct {
		ID       string `json:"id"`
		Address  string `json:"address"`
		APIPort  int    `json:"apiPort"`
		RaftPort int    `json:"raftPort"`
		Voter    bool   `json:"voter"`
	}{m.Id, m.Address, m.ApiPort, m.RaftPort, !m.replica})
	s := string(b)
	return &s
}

// ids returns the ids of members, sorted.
func ids(ms []member) (all []string) {
	for _, m := range ms {
		all = append(all, m.Id)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// membership is what a node knows of the cluster beside raft's configuration.
type membership struct {
	waitsFor atomic.Pointer[string] // why no leader calls this node, if that is known
	removed  atomic.Bool            // the leader said that this node is no member any more
	moved    sync.Map               // member by id: where nodes that asked something said that they are, if that was news
	seen     sync.Map               // identity by id, as the nodes answered last

	standings sync.Map // standing by id, of nodes that are no members

	changing sync.Mutex                        // held while the leader changes raft's configuration
	reports  atomic.Pointer[map[string]report] // on the leader: what the members said last
}

// members returns the members of the cluster: those of raft's newest configuration, or those of the file before raft has
// any.
func (n *raftNode) members() (ms []member) {
	r := n.raft.Load()
	if r == nil {
		return n.configuredNodes()
	}
	for _, s := range r.GetConfiguration().Configuration().Servers {
		m := parseAddress(string(s.Address))
		m.voter = s.Suffrage == raft.Voter
		if m.Address == "" {
			m.bare = true
			m.nodeConfig = n.cfg.node(m.Id)
			m.Id = string(s.ID)
		}
		ms = append(ms, m)
	}
	if len(ms) == 0 {
		return n.configuredNodes()
	}
	return ms
}

// configuredNodes returns the nodes of this node's file.
func (n *raftNode) configuredNodes() (ms []member) {
	for _, f := range n.cfg.Cluster.Nodes {
		ms = append(ms, member{nodeConfig: f})
	}
	return ms
}

// member finds a member.
func (n *raftNode) member(id string) (member, bool) {
	for _, m := range n.members() {
		if m.Id == id {
			return m, true
		}
	}
	return member{}, false
}

// voters returns the members that vote.
func (n *raftNode) voters() []member {
	return slices.DeleteFunc(n.members(), func(m member) bool { return !m.voter })
}

// votesAlone reports whether this node is the only one in its cluster that has a vote.
func (n *raftNode) votesAlone() bool {
	voters := n.voters()
	return len(voters) == 1 && voters[0].Id == n.id && !n.catchingUp()
}

// addresses returns where a node may be: where this node's file says, where raft's configuration says, and where it
// said itself that it is.
func (n *raftNode) addresses(id string) (places []string) {
	all := append(n.configuredNodes(), n.members()...)
	if m, ok := n.membership.moved.Load(id); ok {
		all = append(all, m.(member))
	}
	for _, m := range all {
		if m.Id == id && m.Address != "" && !slices.Contains(places, m.at()) {
			places = append(places, m.at())
		}
	}
	return places
}

// watchMembership looks for the leader when this node has not heard from it for a while, until the node stops. It also
// says so when the configuration file lists other nodes than the cluster has.
func (n *raftNode) watchMembership() error {
	logged := ""
	for pause := 100 * time.Millisecond; rest(n.ctx, pause); pause = time.Second {
		if ms := n.staleness(); ms < 0 || ms > 2000 {
			n.seekLeader()
			continue
		}
		n.membership.removed.Store(false)
		n.membership.waitsFor.Store(nil)

		members := ids(n.members())
		if now := strings.Join(members, " "); now != logged {
			logged = now
			if err := n.compareWithFile(members); err != nil {
				return err
			}
		}
	}
	return nil
}

// compareWithFile says which nodes are in the configuration file and not in the cluster, or the reverse.
func (n *raftNode) compareWithFile(members []string) error {
	listed := ids(n.configuredNodes())
	isRight := !slices.ContainsFunc(members, func(id string) bool { return !slices.Contains(listed, id) })
	var missing []string // no members yet
	for _, id := range listed {
		if slices.Contains(members, id) {
			continue
		}
		wasRemoved, err := n.wasRemoved(id)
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
		n.log.Warn("Cluster.Nodes in the configuration file does not list the cluster's members; change it, "+
			"because a node that has lost its disk finds the others by it", "members", strings.Join(members, " "))
	}
	switch len(missing) {
	case 0:
	case 1:
		n.log.Warn(missing[0] + " is listed, but is no member yet: start it with an empty directory")
	default:
		n.log.Warn(strings.Join(missing, " and ") + " are listed, but are no members yet: start them with empty directories")
	}
	return nil
}

// seekLeader asks the leader to send this node its log, because no leader does. It may have moved, or it was removed.
func (n *raftNode) seekLeader() {
	known := append(n.configuredNodes(), n.members()...)
	index, err := n.askToJoin(n.askNodes(n.ctx, ids(known), 0))
	if err != nil {
		why := "no leader is known: " + err.Error()
		n.membership.waitsFor.Store(&why)
		return
	}
	isRemoved := index == 0
	wasRemoved := n.membership.removed.Swap(isRemoved)
	if isRemoved && !wasRemoved {
		n.log.Warn("this node was removed from the cluster; it is no member any more")
	}
}

// tendMembers is the leader's work for the members. Each second, and more often while one waits for its vote, it asks them how they are, keeps
// what they say for clusterHasRoom, hands leadership over if its own disk is full, and corrects raft's configuration.
func (n *raftNode) tendMembers() error {
	var looked time.Time
	for rest(n.ctx, 100*time.Millisecond) {
		if !n.leads() {
			n.membership.reports.Store(nil)
			continue
		}
		all := n.members()
		isWaiting := slices.ContainsFunc(all, func(m member) bool { return !m.voter && !m.replica })
		if !isWaiting && time.Since(looked) < time.Second {
			continue
		}
		looked = time.Now()

		reports := n.askNodes(n.ctx, ids(all), 0)
		maps.DeleteFunc(reports, func(id string, _ report) bool { return n.histories.conflict(id) != nil })
		n.membership.reports.Store(&reports)
		n.handOverIfFull(reports)
		for _, m := range all {
			said, ok := reports[m.Id]
			if !ok {
				continue
			}
			if err := n.correct(m, said); err != nil {
				n.log.Warn("the members of the cluster are not changed", "member", m.Id, "error", err)
			}
		}
	}
	return nil
}

// correct makes one change if raft's configuration is wrong about a member. listed is what it has, and said is what the
// member says of itself.
func (n *raftNode) correct(listed member, said report) error {
	mustAskToJoin := said.Holds == holdsNothing || listed.bare && !listed.voter
	if mustAskToJoin {
		return nil
	}

	actual := listed
	actual.Address = said.Address
	actual.ApiPort = said.APIPort
	actual.RaftPort = said.RaftPort
	actual.bare = false

	hasMoved := actual != listed
	losesVote := listed.voter && listed.replica
	getsVote := !listed.voter && !listed.replica && n.keepsUp(said)
	if losesVote && listed.Id == n.id {
		return n.handOver() // the next leader takes the vote away
	}
	if !hasMoved && !losesVote && !getsVote {
		return nil
	}

	n.membership.changing.Lock()
	defer n.membership.changing.Unlock()
	now, ok := n.member(listed.Id)
	if !ok || now != listed {
		return nil // somebody else has changed it, so look again
	}
	switch {
	case hasMoved:
		return n.move(listed, actual)
	case losesVote:
		return n.demote(listed.Id)
	default:
		return n.giveVote(listed)
	}
}

// giveVote makes a member vote. It asks the member again first, because its disk may have been lost since. A member
// that is emptied later asks to join, and waits there until this change is made. So it does not vote by what it had
// before.
func (n *raftNode) giveVote(m member) error {
	said, err := n.askNode(n.ctx, m.Id, 0)
	if err != nil || said.Holds == holdsNothing || said.Behind {
		return err
	}
	n.log.Info("a node has caught up and votes", "member", m.Id)
	change := n.raft.Load().AddVoter(raft.ServerID(m.Id), m.address(), 0, n.cfg.requestTimeout())
	return within(change, n.ownDeadline())
}

// What follows changes raft's configuration. Raft refuses that if this node does not lead, and makes one change at a time.

// setMember makes raft's configuration hold a member's address. A member that votes keeps its vote, and a new one has
// none.
func (n *raftNode) setMember(m member) error {
	change := n.raft.Load().AddNonvoter(raft.ServerID(m.Id), m.address(), 0, n.cfg.requestTimeout())
	return within(change, n.ownDeadline())
}

// move changes a member's address from what raft's configuration has to what the member says.
func (n *raftNode) move(listed, actual member) error {
	if !listed.bare { // the first address is no change
		moved := &note{Action: "node.add", Subject: listed.Id, Old: listed.text(), New: actual.text()}
		if _, err := n.proposeOwn(&command{Op: "note", Note: moved}); err != nil {
			return err
		}
	}
	return n.setMember(actual)
}

// demote takes a member's vote away.
func (n *raftNode) demote(id string) error {
	change := n.raft.Load().DemoteVoter(raft.ServerID(id), 0, n.cfg.requestTimeout())
	return within(change, n.ownDeadline())
}

// removeMember takes a member out of the cluster.
func (n *raftNode) removeMember(id string) error {
	change := n.raft.Load().RemoveServer(raft.ServerID(id), 0, n.cfg.requestTimeout())
	return within(change, n.ownDeadline())
}

// checkOthers refuses a member whose id or address is that of another one.
func (n *raftNode) checkOthers(wanted member) error {
	var others []nodeConfig
	for _, m := range n.members() {
		if m.Id != wanted.Id {
			others = append(others, m.nodeConfig)
		}
	}
	if err := wanted.check(others); err != nil {
		return errConflict.quoting("%v", err)
	}
	return nil
}

// probe makes sure that a node answers at its address, and that it may be let in: with an empty directory, unless it is
// a member.
func (n *raftNode) probe(ctx context.Context, m member, isMember bool) error {
	var said report
	var err error
	if m.Id == n.id { // it cannot call itself
		said, err = n.askNode(ctx, m.Id, 0)
	} else {
		err = n.askAt(ctx, m.Id, []string{m.at()}, "/node", &said)
	}
	if err != nil {
		return errConflict.because("node %s does not answer at %s: start it there first, with -join, the cluster's secret and an empty directory (%v)",
			m.Id, m.at(), err)
	}

	isThere := strings.EqualFold(said.Address, m.Address) && said.APIPort == m.ApiPort && said.RaftPort == m.RaftPort
	if !isThere {
		return errConflict.because("by its own file node %s is at %s, API port %d; change that file or the request",
			m.Id, hostPort(said.Address, said.RaftPort), said.APIPort)
	}
	if said.Holds == holdsNothing {
		return nil
	}
	if !isMember {
		return errConflict.because("node %s holds data: stop it, move its directory away, start it with -join and try again", m.Id)
	}
	return n.sameTrail(ctx, said)
}

// Who belongs to the cluster: nodes are listed, added and removed, and one of them is made the leader.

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
