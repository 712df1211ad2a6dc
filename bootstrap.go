// How a node with an empty directory begins: it forms a new cluster with others, or asks the leader of the cluster that is there to let it in.
// A node that has lost its disk looks like a new one; raft_identity.go tells the two apart.
// This is a guard. Skip it at first.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/hashicorp/raft"
)

// joinOrForm runs on every node with an empty directory, with -join or without. It returns when raft may start: the
// node has begun a new cluster, or the leader of the cluster that is there has let it in without a vote.
func (n *raftNode) joinOrForm() error {
	began := time.Now()
	logged := ""
	hadData := false
	for {
		s := n.askAround(began)
		s.hadData = hadData
		next, why := s.decide()
		hadData = hadData || next == askLeader
		switch next {
		case formCluster:
			return n.formCluster(s.reports)
		case askLeader:
			index, err := n.askToJoin(s.reports)
			if index > 0 {
				n.log.Info("joining without a vote")
				return n.identity.begin(nil, index)
			}
			if err != nil {
				why += fmt.Sprintf(": %v", err)
			} else {
				why += "; it is no member: add it with " + n.requestToAdd()
			}
		}

		if why != logged && time.Since(began) > formMoment/4 {
			logged = why
			n.log.Warn(why)
		}
		n.membership.waitsFor.Store(&why)
		if !rest(n.ctx, 50*time.Millisecond) {
			return n.ctx.Err()
		}
	}
}

// formMoment is how long an empty node waits for all others to answer, before a majority is enough.
const formMoment = 3 * time.Second

// A survey is what an empty node knows when it decides how to begin.
type survey struct {
	joins    bool              // it was started with -join, so it never forms a cluster
	needsAll bool              // Cluster.Bootstrap is "all"
	isCalled bool              // some node counts this one as a member of its cluster
	isLate   bool              // the others have had enough time to answer
	hadData  bool              // a node had data when this one asked before
	listed   []string          // the nodes of the configuration file, this one among them
	reports  map[string]report // what those of them say that answer, this one among them
}

// askAround asks the other nodes what they have. began is when this node asked first.
func (n *raftNode) askAround(began time.Time) survey {
	moment := max(formMoment, 3*time.Duration(n.cfg.Cluster.LowerElectionTimeout)*time.Millisecond)
	s := survey{joins: n.cfg.join, needsAll: n.cfg.Cluster.Bootstrap == bootstrapAll, listed: ids(n.configuredNodes())}

	// The order of these two counts. A node forms a cluster first and calls its members afterwards. So if a listed node
	// has called before it is asked, its report shows the cluster.
	s.isCalled = time.Since(time.Unix(0, n.network.called.Load())) < moment
	s.reports = n.askNodes(n.ctx, s.listed, 0)

	s.isLate = time.Since(began) > moment
	return s
}

// A beginning is what an empty node does next.
type beginning int

const (
	waitForOthers beginning = iota
	askLeader               // of the cluster that is there, to let this node in
	formCluster             // with all nodes of the configuration file
)

// decide says what the node does next. why is the reason if it does not form a cluster.
func (s survey) decide() (next beginning, why string) {
	isForming := false
	for _, id := range s.listed { // in order, so that the reason does not change each time
		r := s.reports[id]
		if r.Holds == holdsData || r.Holds == holdsFormation && s.joins {
			return askLeader, fmt.Sprintf("this node's directory is empty, but node %s has data: waiting until the leader lets this node in", id)
		}
		hasStartedRaft := r.Term > 0
		isForming = isForming || r.Holds == holdsFormation && hasStartedRaft
	}
	if s.joins {
		return waitForOthers, "started with -join: waiting until a node of the cluster answers, one of Cluster.Nodes that has data"
	}
	if s.isCalled && !isForming {
		return waitForOthers, "a node that is not in Cluster.Nodes counts this one as a member of its cluster: " +
			"list the other nodes of that cluster, or start those that are listed"
	}

	// Nobody who answers has older data. Those that have formed a cluster did so with the same members.
	allAnswer := len(s.reports) == len(s.listed)
	mostAnswer := len(s.reports) > len(s.listed)/2
	needNotWait := !s.needsAll && !s.hadData && (s.isLate || isForming)
	if allAnswer || mostAnswer && needNotWait {
		return formCluster, ""
	}
	if s.hadData {
		return waitForOthers, "this node's directory is empty, but another node had data: waiting until all nodes answer"
	}
	if s.needsAll {
		silent := slices.DeleteFunc(slices.Clone(s.listed), func(id string) bool { return s.reports[id].Holds != "" })
		return waitForOthers, fmt.Sprintf(`this node's directory is empty, and Cluster.Bootstrap is "all": waiting for %s; `+
			"if this node had data, check that its volume is mounted", strings.Join(silent, ", "))
	}
	return waitForOthers, "this node's directory is empty: waiting until the other nodes have said whether they have data"
}

// formCluster begins a cluster of all nodes in the configuration file. The others begin the same one. reports are from
// those that answered.
func (n *raftNode) formCluster(reports map[string]report) error {
	listed := ids(n.configuredNodes())
	n.log.Info("forming a new cluster", "empty", len(reports), "nodes", len(listed))
	if n.cfg.file != "" {
		n.log.Warn("the data directory was empty, so this node begins without data; if it had some, stop it and look whether the volume is mounted",
			"directory", n.disk.dir)
	}

	identities := map[string]uint64{}
	for id, r := range reports {
		identities[id] = r.Identity
	}
	if err := n.identity.begin(identities, 0); err != nil {
		return err
	}

	var all raft.Configuration
	for _, id := range listed {
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(n.id)
	if err := raft.BootstrapCluster(conf, n.logs, n.logs, n.snaps, nil, all); err != nil {
		return fmt.Errorf("begin a cluster in %s: %w", n.disk.dir, err)
	}
	return nil
}

// askToJoin asks the leader to send this node its log. reports, the answers of the other nodes, say who leads. It returns the
// last raft entry that the leader has applied, or 0 without an error if this node is no member.
func (n *raftNode) askToJoin(reports map[string]report) (index uint64, err error) {
	var leader member
	term := uint64(0)
	for _, r := range reports {
		known := parseAddress(r.Leader)
		if known.Id != "" && r.Term >= term {
			leader = known
			term = r.Term
		}
	}
	if leader.Id == "" || leader.Id == n.id {
		return 0, errors.New("no node that answers knows one")
	}

	ctx, cancel := context.WithTimeout(n.ctx, 2*n.cfg.requestTimeout())
	defer cancel()
	err = n.askAt(ctx, leader.Id, append(n.addresses(leader.Id), leader.at()), "/join", &index)
	return index, err
}

// requestToAdd is the request that makes this node a member.
func (n *raftNode) requestToAdd() string {
	me := n.cfg.self()
	return fmt.Sprintf(`PUT /api/v1/cluster/nodes/%s {"address":"%s","apiPort":%d,"raftPort":%d}`, me.Id, me.Address, me.ApiPort, me.RaftPort)
}

// answerJoin makes the leader call the node that asks. The answer is the last raft entry that the leader has applied,
// or 0 if the node is no member. An empty node loses its vote first. A node that has moved is called where it is now.
func (n *raftNode) answerJoin(ctx context.Context, q url.Values) (any, error) {
	n.membership.changing.Lock()
	defer n.membership.changing.Unlock()
	if !n.leads() {
		return nil, errNotLeading
	}

	asking := parseAddress(q.Get("from"))
	listed, isMember := n.member(asking.Id)
	if !isMember {
		isIn, err := n.letIn(ctx, asking, q.Get("identity"))
		if err != nil || !isIn {
			return 0, err
		}
		listed = asking
	}
	actual := listed
	actual.nodeConfig = asking.nodeConfig
	actual.bare = false

	said, err := n.askNode(ctx, listed.Id, 0)
	if err == nil && said.Holds != holdsNothing && actual == listed {
		return n.store.at().index, nil
	}

	said, err = n.askEverywhere(ctx, actual, q.Get("identity"))
	if err != nil {
		return nil, err
	}
	if said.Holds != holdsNothing {
		if err := n.sameTrail(ctx, said); err != nil {
			return nil, err
		}
	}
	if said.Holds == holdsNothing && listed.voter {
		n.log.Warn("a node came back empty: its vote is taken away until it has caught up", "member", listed.Id)
		if err := n.demote(listed.Id); err != nil {
			return nil, err
		}
	}
	if actual != listed {
		n.log.Info("a member has moved", "member", listed.Id, "from", listed.at(), "to", actual.at())
		if err := n.move(listed, actual); err != nil {
			return nil, err
		}
	}

	// Its vote may have been taken away by a change that no majority has yet. When this command is committed, that is,
	// too.
	_, err = n.proposeOwn(&command{Op: "begin"})
	return n.store.at().index, err
}

// letIn makes a node a member that this node's file lists, and that has an empty directory. A node that somebody has removed stays
// out until somebody adds it.
func (n *raftNode) letIn(ctx context.Context, asking member, identity string) (isIn bool, err error) {
	isListed := n.cfg.node(asking.Id).Id != ""
	if !isListed {
		return false, nil
	}
	wasRemoved, err := n.wasRemoved(asking.Id)
	if err != nil || wasRemoved {
		return false, err
	}
	if err := n.checkOthers(asking); err != nil {
		return false, err
	}
	said, err := n.askEverywhere(ctx, asking, identity)
	if err != nil || said.Holds != holdsNothing {
		return false, err
	}

	n.log.Info("a node comes in that the configuration file lists", "member", asking.Id, "at", asking.at())
	added := &note{Action: "node.add", Subject: asking.Id, New: asking.text()}
	if _, err := n.proposeOwn(&command{Op: "note", Note: added}); err != nil {
		return false, err
	}
	return true, n.setMember(asking)
}

// A standing is what the trail says of a node up to a revision.
type standing struct {
	revision   uint64
	wasRemoved bool
}

// wasRemoved reports whether somebody has removed a node, and nobody has added it since.
func (n *raftNode) wasRemoved(id string) (bool, error) {
	var s standing
	if known, ok := n.membership.standings.Load(id); ok {
		s = known.(standing)
	}
	err := n.store.view(func(v *view) error {
		pos, err := v.position()
		if err != nil {
			return err
		}
		for e, err := range v.upTo("", endOf(pos.Revision)) {
			if err != nil {
				return err
			}
			if e.at.Rev <= s.revision {
				break
			}
			action := e.member("action")
			isAboutIt := (action == "node.add" || action == "node.remove") && e.member("key") == id
			if isAboutIt {
				s.wasRemoved = action == "node.remove"
				break
			}
		}
		s.revision = pos.Revision
		return nil
	})
	if err != nil {
		return false, err
	}
	n.membership.standings.Store(id, s)
	return s.wasRemoved, nil
}

// askEverywhere asks a node how it is, at every place where it may be. What one node has stored must not count for
// another. So it is an error if a node of this id with another identity answers anywhere.
func (n *raftNode) askEverywhere(ctx context.Context, m member, identity string) (said report, err error) {
	isFound := false
	for _, place := range append(n.addresses(m.Id), m.at()) {
		var r report
		placeCtx, cancel := context.WithTimeout(ctx, askTime)
		err = n.askAt(placeCtx, m.Id, []string{place}, "/node", &r)
		cancel()
		if err != nil {
			continue
		}
		if strconv.FormatUint(r.Identity, 10) != identity {
			return report{}, fmt.Errorf("another node answers at %s as node %s; stop one of them", place, m.Id)
		}
		said = r
		isFound = true
	}
	if isFound {
		return said, nil
	}
	return report{}, err
}

// catchingUp reports whether this node joined with an empty disk and has not yet copied all that it may have
// acknowledged before. Until then it votes for nobody, and does not stand for election. Raft would let it do both: it
// knows of no members yet, or of those that there were long ago, perhaps itself alone.
func (n *raftNode) catchingUp() bool {
	r := n.raft.Load()
	return n.identity.file.Joined > 0 && (r == nil || r.LastIndex() < n.identity.file.Joined)
}

// endCatchingUp lets a node that joined with an empty disk stand for election as soon as it has caught up.
func (n *raftNode) endCatchingUp() error {
	if n.identity.file.Joined == 0 {
		return nil
	}
	hasCaughtUp := func() bool { return !n.catchingUp() }
	if !await(n.ctx, hasCaughtUp) {
		return nil
	}
	r := n.raft.Load()
	conf := r.ReloadableConfig()
	conf.HeartbeatTimeout = n.electionTimeout()
	conf.ElectionTimeout = n.electionTimeout()
	return r.ReloadConfig(conf)
}

// The file identity says which data directory this is.
// This is a guard. Skip it at first.
//
// A node whose directory was lost looks like a new one. It would vote with an empty log, for a leader that lacks what this node had
// confirmed. So an empty node does not start raft before it knows which of two it is: one of a new cluster, which begins with the same
// members everywhere, or one of a cluster that holds data, whose leader takes its vote away first (raft_join.go).
//
// Each directory has a random number. A node that forms a cluster keeps the numbers of the directories that were empty then. A node that
// asks with one of these has never held data, so it may still form the same cluster.

// A dirIdentity is the file identity of a data directory.
type dirIdentity struct {
	dir  string
	file struct { // as JSON
		Node   string            `json:"node"` // whose directory this is; empty in a file of an older program
		Number uint64            `json:"identity"`
		Used   bool              `json:"used"`            // raft has started in this directory
		Formed map[string]uint64 `json:"formed"`          // the numbers of the directories with which its cluster began, by node
		Joined uint64            `json:"joined"`          // the last raft entry that this node may have confirmed before its disk was lost, see catchingUp
		IsOnly bool              `json:"isOnly,omitzero"` // no cluster from before was heard any more, see watchOldCluster
	}
	formed atomic.Pointer[map[string]uint64] // file.Formed; nil while the directory is empty
}

// open reads the file, or makes it. hasData says whether raft has state in this directory. An empty directory gets a new
// number if the file is missing or damaged, or says that raft had state. Data of another node than id is refused.
func (d *dirIdentity) open(dir, id string, hasData bool) error {
	d.dir = dir
	text, err := os.ReadFile(d.path())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	isDamaged := json.Unmarshal(text, &d.file) != nil
	owner := cmp.Or(d.file.Node, id)
	if hasData && owner != id {
		return fmt.Errorf("%s holds the data of node %s: start it as %s, or move the directory away, so that %s gets its data from the other nodes", dir, owner, owner, id)
	}
	d.file.Node = id
	if hasData {
		d.formed.Store(&d.file.Formed) // a damaged file names nobody, which is the safe side
		return nil
	}
	if !isDamaged && !d.file.Used {
		return nil
	}
	d.file.Number = uint64(rand.Int64())
	d.file.Used = false
	return d.write()
}

// begin notes with whom the cluster begins, or at which raft entry this node joins it. From now on this node answers that
// it has data.
func (d *dirIdentity) begin(formed map[string]uint64, joined uint64) error {
	d.file.Formed = formed
	d.file.Joined = joined
	err := d.write()
	d.formed.Store(&formed)
	return err
}

// use notes that raft has members here and is about to vote. A node that is killed before is as empty as it was.
func (d *dirIdentity) use() error {
	d.file.Used = true
	return d.write()
}

// noteOnly notes whether no cluster from before is heard any more.
func (d *dirIdentity) noteOnly(isOnly bool) error {
	if d.file.IsOnly == isOnly {
		return nil
	}
	d.file.IsOnly = isOnly
	return d.write()
}

func (d *dirIdentity) path() string { return filepath.Join(d.dir, "identity") }

func (d *dirIdentity) write() error {
	text, err := json.Marshal(d.file)
	if err != nil {
		return err
	}
	return writeFileSync(d.path(), text)
}

// What a node holds.
const (
	holdsNothing   = "nothing"   // raft has no state there
	holdsData      = "data"      // the node that asks may have had part in it
	holdsFormation = "formation" // data of a cluster that began when the directory of the node that asks was empty
)

// holds returns what this node holds, for a node that asks with the number of its directory.
func (d *dirIdentity) holds(asking string, number uint64) string {
	formed := d.formed.Load()
	if formed == nil {
		return holdsNothing
	}
	if number != 0 && (*formed)[asking] == number {
		return holdsFormation
	}
	return holdsData
}
