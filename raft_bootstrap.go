// This file starts a node whose data directory is empty. The node either bootstraps a new cluster
// with its peers, or asks the leader of the existing cluster to admit it.
//
// A node that has lost its directory looks like a new one. It would vote with an empty log, and
// could elect a leader that lacks entries this node had acknowledged. So an empty node does not
// start Raft until it knows whether it belongs to a new cluster, which starts with the same members
// everywhere, or to a cluster with data, whose leader must demote it first (membership.handleJoin).
//
// A new cluster forms only when every listed node responds and is empty, because a silent one may
// hold the data. Nor does one form while a node has a daily backup, which a file backup may have put
// back. If every node has lost its whole directory, only Cluster.Join prevents a new cluster.
//
// Nodes do not bootstrap at the same instant, so each directory has a random number, its identity.
// A node that bootstraps a cluster records the identities of the directories that were empty at the
// time. A peer that presents one of them has never held data, so it may still bootstrap the same
// cluster.

package main

import (
	"cmp"
	"encoding/json/v2"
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
}

// run returns when Raft may start: the node has bootstrapped a new cluster, or the leader of the
// existing one has admitted it as a nonvoter.
func (b *bootstrapper) run() error {
	logged := ""
	for {
		s := b.survey()
		next, reason := s.decide()
		switch next {
		case bootstrapCluster:
			return b.bootstrap(s)
		case joinCluster:
			term, index, err := b.node.peers.requestJoin(s.statuses)
			if index > 0 {
				b.node.log.Info("joining the cluster as a nonvoter")
				return b.join(term, index)
			}
			if err != nil {
				reason += fmt.Sprintf(": %v", err)
			} else {
				reason += "; this node is not a member, so add it with: " + addNodeCommand(b.node.cfg.self())
			}
		}

		if reason != logged && time.Since(b.started) > bootstrapGrace/4 {
			logged = reason
			b.node.log.Warn(reason)
		}
		b.node.members.waitReason.Store(&reason)
		if !sleepContext(b.node.ctx, 50*time.Millisecond) {
			return b.node.ctx.Err()
		}
	}
}

// join records this node's admission by a leader. The node starts Raft in that leader's term, so that a
// leader on the other side of a restore cannot claim it first.
func (b *bootstrapper) join(term, index uint64) error {
	if err := b.node.logs.SetUint64([]byte("CurrentTerm"), term); err != nil {
		return err
	}
	b.node.network.closeIdleConnections() // the survey has dialed both sides
	return b.node.identity.recordStart(nil, index)
}

// bootstrapGrace is how long a running peer may take to make itself known.
const bootstrapGrace = 3 * time.Second

// A survey is the input to an empty node's decision whether to bootstrap, join or wait.
type survey struct {
	joinOnly   bool                  // -join or Cluster.Join forbids bootstrapping
	contacted  bool                  // a node recently dialed this one as a member of its cluster
	configured []string              // the IDs in Cluster.Nodes, including this node's
	statuses   map[string]nodeStatus // by ID, for the configured nodes that responded
	otherData  []string              // see findOtherData

	self           string // this node's ID
	restoreCommand string // restores this node's daily backup
}

// survey asks the configured nodes whether they have data.
func (b *bootstrapper) survey() survey {
	grace := max(bootstrapGrace, 3*b.node.electionTimeout())
	cfg, configured := b.node.cfg, b.node.members.configured()
	s := survey{joinOnly: cfg.join, configured: memberIDs(configured), self: b.node.id, restoreCommand: cfg.dailyRestoreCommand()}
	s.otherData = findOtherData(cfg.Storage.DataPath, s.configured)

	// The order of these two lines matters. A node bootstraps before it dials its members, so if a
	// configured node has dialed, the status that it reports afterwards shows its cluster.
	s.contacted = time.Since(time.Unix(0, b.node.network.lastEarlyDial.Load())) < grace
	s.statuses = b.node.peers.statuses(b.node.ctx, configured)
	return s
}

// findOtherData returns the directories in dataPath that hold the data of a node that is not configured.
// An empty node may have run in one of them before its ID changed.
func findOtherData(dataPath string, configured []string) (dirs []string) {
	entries, _ := os.ReadDir(dataPath) // the result only improves a warning
	for _, e := range entries {
		dir := filepath.Join(dataPath, e.Name())
		if !slices.Contains(configured, e.Name()) && fileExists(filepath.Join(dir, raftLogFile)) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// missingDataAdvice says where to look for the data that this node may have had.
func (s survey) missingDataAdvice() string {
	if len(s.otherData) == 0 {
		return "if this node had data, stop it and check that its volume is mounted"
	}
	return fmt.Sprintf("the data in %s belongs to no configured node; if this node wrote it, stop the node and put its old ID in Cluster.Nodes",
		strings.Join(s.otherData, ", "))
}

// silentNodes returns the IDs of the configured nodes that have not responded.
func (s survey) silentNodes() []string {
	return slices.DeleteFunc(slices.Clone(s.configured), func(id string) bool { return s.statuses[id].Holds != "" })
}

// backupAdvice says how to continue if any node has a daily backup and no data, or returns "". Only the
// node with the newest file offers to restore it, because each restore creates a cluster of its own.
func (s survey) backupAdvice() string {
	var files []string
	var holder string
	var newest *orphanedBackup
	for _, id := range s.configured {
		backup := s.statuses[id].Backup
		if backup == nil {
			continue
		}
		files = append(files, backup.Path+" on "+id)
		if newest == nil || backup.Revision > newest.Revision {
			holder, newest = id, backup
		}
	}
	if newest == nil {
		return ""
	}

	restore := fmt.Sprintf(`stop this node, run "%s" as the server's user, and start it again`, s.restoreCommand)
	if holder != s.self {
		restore = fmt.Sprintf("use -restore on %s only, as its log describes", holder)
	}
	if newest.Revision == 0 {
		restore = "that backup is damaged or unreadable, so put another copy in its place; to restore that, " + restore
	} else {
		restore = fmt.Sprintf("to restore revision %d, %s", newest.Revision, restore)
	}
	if silent := s.silentNodes(); len(silent) > 0 {
		restore = fmt.Sprintf("waiting for %s, which may have the data; only if no node has it: %s", strings.Join(silent, ", "), restore)
	}
	startEmpty := "move each such file away and restart its node"
	if s.joinOnly {
		startEmpty = "remove -join and Cluster.Join, move each such file away, and restart every node"
	}
	return fmt.Sprintf("the data directory is empty, but a backup prevents a new cluster: %s; %s; to start empty instead, %s",
		strings.Join(files, ", "), restore, startEmpty)
}

// A bootstrapAction is what an empty node does next.
type bootstrapAction int

const (
	waitForPeers     bootstrapAction = iota
	joinCluster                      // ask the leader of the existing cluster for admission
	bootstrapCluster                 // form a new cluster of all configured nodes
)

const unlistedClusterReason = "a node that is not in Cluster.Nodes considers this node a member of its cluster; " +
	"list that cluster's nodes, or start the listed ones"

// decide returns the next action and, unless that is to bootstrap, the reason.
func (s survey) decide() (next bootstrapAction, reason string) {
	backupAdvice := s.backupAdvice()
	mayBootstrap := !s.joinOnly && backupAdvice == ""
	peerBootstrapped := false
	for _, id := range s.configured { // sorted, so that the reason is stable
		r := s.statuses[id]
		hasData := r.Holds == holdsData && r.Backup == nil // see guardBackup
		mustJoinFormation := r.Holds == holdsFormation && !mayBootstrap
		if hasData || mustJoinFormation {
			return joinCluster, fmt.Sprintf("the data directory is empty, but node %s has data; waiting for the leader to admit this node", id)
		}
		if r.Holds == holdsFormation && r.Term > 0 { // the peer has started Raft
			peerBootstrapped = true
		}
	}
	if backupAdvice != "" {
		if s.contacted { // that cluster has the data, so a restore would create a second one
			return waitForPeers, unlistedClusterReason
		}
		return waitForPeers, backupAdvice
	}
	if s.joinOnly && len(s.configured) == 1 {
		return waitForPeers, "the data directory is empty, and Cluster.Join keeps this server from starting without data; " +
			s.missingDataAdvice() + "; if the data is lost, restore a backup, or remove Cluster.Join to start empty"
	}
	allResponded := len(s.statuses) == len(s.configured)
	if s.joinOnly && allResponded {
		return waitForPeers, "started with -join or Cluster.Join, but every node is empty; " +
			"if the cluster had data, check that the volumes are mounted, or restore a backup; " +
			"to form a new cluster, remove -join and Cluster.Join on every node, and restart them"
	}
	if s.joinOnly {
		return waitForPeers, "started with -join; waiting for a response from a node in Cluster.Nodes that has data"
	}
	if s.contacted && !peerBootstrapped {
		return waitForPeers, unlistedClusterReason
	}

	if !allResponded {
		return waitForPeers, fmt.Sprintf("the data directory is empty, and a new cluster needs every listed node: waiting for %s; %s",
			strings.Join(s.silentNodes(), ", "), s.missingDataAdvice())
	}
	// No node has older data. Any that has bootstrapped did so with the same members.
	return bootstrapCluster, ""
}

// bootstrap initializes Raft with all configured nodes as voters, exactly as its peers do.
func (b *bootstrapper) bootstrap(s survey) error {
	configured := memberIDs(b.node.members.configured())
	b.node.log.Info("bootstrapping a new cluster", "nodes", len(configured))
	if b.node.cfg.file != "" {
		b.node.log.Warn("the data directory was empty; "+s.missingDataAdvice(), "directory", b.node.disk.dir)
	}

	identities := map[string]uint64{}
	for id, r := range s.statuses {
		identities[id] = r.Identity
	}
	if err := b.node.identity.recordStart(identities, 0); err != nil {
		return err
	}

	var all raft.Configuration
	for _, id := range configured {
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(b.node.id)
	if err := raft.BootstrapCluster(conf, b.node.logs, b.node.logs, b.node.snapshots, nil, all); err != nil {
		return fmt.Errorf("bootstrap a cluster in %s: %w", b.node.disk.dir, err)
	}
	return nil
}

// catchingUp reports whether this node joined with an empty disk and still lacks entries that it
// may have acknowledged earlier. Until it has them, it must neither vote nor start an election.
// Raft would allow both, because the node has no configuration yet, or an old one in which it may
// be the only voter.
func (n *raftNode) catchingUp() bool {
	r := n.raft.Load()
	if n.identity.file.Joined == 0 {
		return false
	}
	return r == nil || r.LastIndex() < n.identity.file.Joined
}

// enableElectionsAfterCatchUp restores the normal election timeouts once a node that joined with an
// empty disk has caught up.
func (n *raftNode) enableElectionsAfterCatchUp() error {
	if n.identity.file.Joined == 0 || !pollUntil(n.ctx, func() bool { return !n.catchingUp() }) {
		return nil
	}
	r := n.raft.Load()
	conf := r.ReloadableConfig()
	conf.HeartbeatTimeout = n.electionTimeout()
	conf.ElectionTimeout = n.electionTimeout()
	return r.ReloadConfig(conf)
}

// A dirIdentity manages the identityFile of a data directory.
type dirIdentity struct {
	dir  string
	file struct {
		Node   string `json:"node"` // ID of the owning node; older versions omit it
		Number uint64 `json:"identity"`
		Used   bool   `json:"used"` // Raft has started in this directory

		// Formed holds, by node ID, the identities of the directories that bootstrapped the cluster.
		Formed map[string]uint64 `json:"formed"`

		// Joined is the last Raft index that this node may have acknowledged before it lost its
		// disk. See catchingUp.
		Joined uint64 `json:"joined"`

		// NoOldCluster is set once oldClusterGuard.monitor has found no earlier cluster running.
		NoOldCluster bool `json:"isOnly,omitzero"`
	}
	founders atomic.Pointer[map[string]uint64] // file.Formed; nil while the directory is empty
}

// open loads or creates the identity file. hasData reports whether dir contains Raft state, which
// must then belong to node id. A directory without state gets a new identity if the file is missing
// or corrupt, or shows that there once was state.
func (d *dirIdentity) open(dir, id string, hasData bool) error {
	d.dir = dir
	text, err := os.ReadFile(d.path())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	corrupt := json.Unmarshal(text, &d.file) != nil
	owner := cmp.Or(d.file.Node, id)
	if hasData && owner != id {
		return fmt.Errorf("%s holds the data of node %s; start it as %[2]s, or move the directory aside "+
			"so that %s can replicate from its peers", dir, owner, id)
	}
	d.file.Node = id
	if hasData {
		d.founders.Store(&d.file.Formed) // a corrupt file lists no founders, which is safe
		return nil
	}
	if !corrupt && !d.file.Used {
		return nil
	}
	d.file.Number = uint64(rand.Int64())
	d.file.Used = false
	return d.write()
}

// recordStart records the founders of a new cluster, or the Raft index at which this node joins an
// existing one. From then on, the node reports that it has data.
func (d *dirIdentity) recordStart(founders map[string]uint64, joined uint64) error {
	d.file.Formed = founders
	d.file.Joined = joined
	err := d.write()
	d.founders.Store(&founders)
	return err
}

// markUsed records that Raft has a configuration and may vote. A node that is killed before this
// point keeps its identity, because it is still empty.
func (d *dirIdentity) markUsed() error {
	d.file.Used = true
	return d.write()
}

// setNoOldCluster records whether the earlier cluster, if there was one, has gone silent.
func (d *dirIdentity) setNoOldCluster(gone bool) error {
	if d.file.NoOldCluster == gone {
		return nil
	}
	d.file.NoOldCluster = gone
	return d.write()
}

func (d *dirIdentity) path() string { return filepath.Join(d.dir, identityFile) }

func (d *dirIdentity) write() error {
	text, err := json.Marshal(d.file)
	if err != nil {
		return err
	}
	return writeFileSync(d.path(), text)
}

// The values of nodeStatus.Holds. They are part of the peer protocol.
const (
	holdsNothing   = "nothing"   // no Raft state
	holdsData      = "data"      // data that the caller may have acknowledged
	holdsFormation = "formation" // data of a cluster that the caller's directory helped to found
)

// dataStatus returns nodeStatus.Holds for the caller with the given node ID and directory identity.
func (d *dirIdentity) dataStatus(caller string, number uint64) string {
	founders := d.founders.Load()
	if founders == nil {
		return holdsNothing
	}
	if number != 0 && (*founders)[caller] == number {
		return holdsFormation
	}
	return holdsData
}
