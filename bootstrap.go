// This file starts a node whose data directory is empty: it either bootstraps a new cluster with
// its peers, or asks the leader of the existing cluster to admit it.
//
// A node that has lost its directory looks like a new one. It would vote with an empty log, and
// could elect a leader that lacks entries this node had acknowledged. So an empty node does not
// start Raft until it knows whether it belongs to a new cluster, which starts with the same members
// everywhere, or to a cluster with data, whose leader must demote it first (membership.handleJoin).
//
// To tell the two apart, each directory has a random number, its identity. A node that bootstraps a
// cluster records the identities of the directories that were empty at the time. A peer that
// presents one of them has never held data, so it may still bootstrap the same cluster.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/hashicorp/raft"
)

// startEmpty starts Raft in an empty data directory as soon as this node may take part.
func (n *raftNode) startEmpty() error {
	b := bootstrapper{node: n, started: time.Now()}
	if err := b.run(); err != nil {
		return err
	}
	n.members.waitReason.Store(nil)
	return n.startRaft()
}

// A bootstrapper prepares an empty data directory for Raft. It runs with or without -join.
type bootstrapper struct {
	node    *raftNode
	started time.Time
	sawData bool // a peer had data in an earlier survey
}

// run returns when Raft may start: the node has bootstrapped a new cluster, or the leader of the
// existing one has admitted it as a nonvoter.
func (b *bootstrapper) run() error {
	logged := ""
	for {
		s := b.survey()
		next, why := s.decide()
		switch next {
		case bootstrapCluster:
			return b.bootstrap(s.statuses)
		case joinCluster:
			b.sawData = true
			index, err := b.node.peers.requestJoin(s.statuses)
			if index > 0 {
				b.node.log.Info("joining without a vote")
				return b.node.identity.recordStart(nil, index)
			}
			if err != nil {
				why += fmt.Sprintf(": %v", err)
			} else {
				why += "; it is no member: add it with " + b.addNodeRequest()
			}
		}

		if why != logged && time.Since(b.started) > bootstrapGrace/4 {
			logged = why
			b.node.log.Warn(why)
		}
		b.node.members.waitReason.Store(&why)
		if !sleepContext(b.node.ctx, 50*time.Millisecond) {
			return b.node.ctx.Err()
		}
	}
}

// bootstrapGrace is how long an empty node waits for all others to answer, before a majority is enough.
const bootstrapGrace = 3 * time.Second

// A survey is what an empty node knows when it decides how to begin.
type survey struct {
	joinOnly     bool                  // it was started with -join, so it never forms a cluster
	requireAll   bool                  // Cluster.Bootstrap is "all"
	contacted    bool                  // some node counts this one as a member of its cluster
	graceExpired bool                  // the others have had enough time to answer
	sawData      bool                  // a node had data when this one asked before
	configured   []string              // the nodes of the configuration file, this one among them
	statuses     map[string]nodeStatus // what those of them say that answer, this one among them
}

// survey asks the configured nodes whether they have data.
func (b *bootstrapper) survey() survey {
	moment := max(bootstrapGrace, 3*b.node.electionTimeout())
	cfg, listed := b.node.cfg, b.node.members.configured()
	s := survey{joinOnly: cfg.join, requireAll: cfg.Cluster.Bootstrap == bootstrapAll, sawData: b.sawData, configured: memberIDs(listed)}

	// The order of these two counts. A node forms a cluster first and calls its members afterwards. So if a listed node
	// has called before it is asked, its report shows the cluster.
	s.contacted = time.Since(time.Unix(0, b.node.network.lastEarlyDial.Load())) < moment
	s.statuses = b.node.peers.statuses(b.node.ctx, listed)

	s.graceExpired = time.Since(b.started) > moment
	return s
}

// A bootstrapAction is what an empty node does next.
type bootstrapAction int

const (
	waitForPeers     bootstrapAction = iota
	joinCluster                      // of the cluster that is there, to let this node in
	bootstrapCluster                 // with all nodes of the configuration file
)

// decide says what the node does next. why is the reason if it does not form a cluster.
func (s survey) decide() (next bootstrapAction, why string) {
	isForming := false
	for _, id := range s.configured { // in order, so that the reason does not change each time
		r := s.statuses[id]
		if r.Holds == holdsData || r.Holds == holdsFormation && s.joinOnly {
			return joinCluster, fmt.Sprintf("this node's directory is empty, but node %s has data: waiting until the leader lets this node in", id)
		}
		hasStartedRaft := r.Term > 0
		isForming = isForming || r.Holds == holdsFormation && hasStartedRaft
	}
	if s.joinOnly {
		return waitForPeers, "started with -join: waiting until a node of the cluster answers, one of Cluster.Nodes that has data"
	}
	if s.contacted && !isForming {
		return waitForPeers, "a node that is not in Cluster.Nodes counts this one as a member of its cluster: " +
			"list the other nodes of that cluster, or start those that are listed"
	}

	// Nobody who answers has older data. Those that have formed a cluster did so with the same members.
	allAnswer := len(s.statuses) == len(s.configured)
	mostAnswer := len(s.statuses) > len(s.configured)/2
	needNotWait := !s.requireAll && !s.sawData && (s.graceExpired || isForming)
	if allAnswer || mostAnswer && needNotWait {
		return bootstrapCluster, ""
	}
	if s.sawData {
		return waitForPeers, "this node's directory is empty, but another node had data: waiting until all nodes answer"
	}
	if s.requireAll {
		silent := slices.DeleteFunc(slices.Clone(s.configured), func(id string) bool { return s.statuses[id].Holds != "" })
		return waitForPeers, fmt.Sprintf(`this node's directory is empty, and Cluster.Bootstrap is "all": waiting for %s; `+
			"if this node had data, check that its volume is mounted", strings.Join(silent, ", "))
	}
	return waitForPeers, "this node's directory is empty: waiting until the other nodes have said whether they have data"
}

// bootstrap begins a cluster of all nodes in the configuration file. The others begin the same one. reports are from
// those that answered.
func (b *bootstrapper) bootstrap(reports map[string]nodeStatus) error {
	listed := memberIDs(b.node.members.configured())
	b.node.log.Info("forming a new cluster", "empty", len(reports), "nodes", len(listed))
	if b.node.cfg.file != "" {
		b.node.log.Warn("the data directory was empty, so this node begins without data; if it had some, stop it and look whether the volume is mounted",
			"directory", b.node.disk.dir)
	}

	identities := map[string]uint64{}
	for id, r := range reports {
		identities[id] = r.Identity
	}
	if err := b.node.identity.recordStart(identities, 0); err != nil {
		return err
	}

	var all raft.Configuration
	for _, id := range listed {
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(b.node.id)
	if err := raft.BootstrapCluster(conf, b.node.logs, b.node.logs, b.node.snapshots, nil, all); err != nil {
		return fmt.Errorf("begin a cluster in %s: %w", b.node.disk.dir, err)
	}
	return nil
}

// addNodeRequest is the request that makes this node a member.
func (b *bootstrapper) addNodeRequest() string {
	me := b.node.cfg.self()
	return fmt.Sprintf(`PUT /api/v1/cluster/nodes/%s {"address":"%s","apiPort":%d,"raftPort":%d}`, me.Id, me.Address, me.ApiPort, me.RaftPort)
}

// catchingUp reports whether this node joined with an empty disk and has not yet copied all that it may have
// acknowledged before. Until then it votes for nobody, and does not stand for election. Raft would let it do both: it
// knows of no members yet, or of those that there were long ago, perhaps itself alone.
func (n *raftNode) catchingUp() bool {
	r := n.raft.Load()
	return n.identity.file.Joined > 0 && (r == nil || r.LastIndex() < n.identity.file.Joined)
}

// enableElectionsAfterCatchUp lets a node that joined with an empty disk stand for election as soon as it has caught up.
func (n *raftNode) enableElectionsAfterCatchUp() error {
	if n.identity.file.Joined == 0 {
		return nil
	}
	if !pollUntil(n.ctx, func() bool { return !n.catchingUp() }) {
		return nil
	}
	r := n.raft.Load()
	conf := r.ReloadableConfig()
	conf.HeartbeatTimeout = n.electionTimeout()
	conf.ElectionTimeout = n.electionTimeout()
	return r.ReloadConfig(conf)
}

// A dirIdentity is the file identity of a data directory.
type dirIdentity struct {
	dir  string
	file struct { // as JSON
		Node   string            `json:"node"` // whose directory this is; empty in a file of an older program
		Number uint64            `json:"identity"`
		Used   bool              `json:"used"`            // raft has started in this directory
		Formed map[string]uint64 `json:"formed"`          // the numbers of the directories with which its cluster began, by node
		Joined uint64            `json:"joined"`          // the last raft entry that this node may have confirmed before its disk was lost, see catchingUp
		IsOnly bool              `json:"isOnly,omitzero"` // no cluster from before was heard any more, see oldClusterGuard.watch
	}
	founders atomic.Pointer[map[string]uint64] // file.Formed; nil while the directory is empty
}

// open reads the file, or makes it. hasNodeData says whether raft has state in this directory. An empty directory gets a new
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
		d.founders.Store(&d.file.Formed) // a damaged file names nobody, which is the safe side
		return nil
	}
	if !isDamaged && !d.file.Used {
		return nil
	}
	d.file.Number = uint64(rand.Int64())
	d.file.Used = false
	return d.write()
}

// recordStart notes with whom the cluster begins, or at which raft entry this node joins it. From now on this node answers that
// it has data.
func (d *dirIdentity) recordStart(formed map[string]uint64, joined uint64) error {
	d.file.Formed = formed
	d.file.Joined = joined
	err := d.write()
	d.founders.Store(&formed)
	return err
}

// markUsed notes that raft has members here and is about to vote. A node that is killed before is as empty as it was.
func (d *dirIdentity) markUsed() error {
	d.file.Used = true
	return d.write()
}

// setNoOldCluster notes whether no cluster from before is heard any more.
func (d *dirIdentity) setNoOldCluster(isOnly bool) error {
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

// dataStatus returns what this node holds, for a node that asks with the number of its directory.
func (d *dirIdentity) dataStatus(asking string, number uint64) string {
	formed := d.founders.Load()
	if formed == nil {
		return holdsNothing
	}
	if number != 0 && (*formed)[asking] == number {
		return holdsFormation
	}
	return holdsData
}
