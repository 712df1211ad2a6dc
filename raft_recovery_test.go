//go:build integration

// Slow scenarios of bootstrap, membership changes, restores and lost data.

package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestBackupStale checks that after quorum loss, backup fails and suggests -stale, and that -stale
// backs up the surviving node.
func TestBackupStale(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	survivor, file := c.nodes[0], filepath.Join(t.TempDir(), "last.backup")
	survivor.put(t, "app", "k", "v")
	c.converge()
	c.nodes[1].kill()
	c.nodes[2].kill()
	s := newShell(t, adminKey, survivor)
	eventually(t, waitTimeout, func() error {
		code, out, stderr := s.run("", "backup", file)
		if code != 1 || !strings.Contains(stderr, "confman backup -stale") {
			return fmt.Errorf("backup: exit status %d, %s%s", code, out, stderr)
		}
		return nil
	})
	if out := s.mustRun("backup", "-stale", file); !strings.HasPrefix(out, "revision 1 is in ") {
		t.Errorf("backup -stale printed %q, want revision 1", out)
	}
}

// TestBootstrapWithKills checks that a cluster forms even if nodes are killed repeatedly during
// bootstrap.
func TestBootstrapWithKills(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	for range rounds(1, 20) {
		c := newCluster(t, 3)
		for _, n := range c.nodes {
			n.start()
		}
		for range 5 {
			time.Sleep(time.Duration(rng.IntN(400)) * time.Millisecond) // kill at a random point
			n := c.nodes[rng.IntN(3)]
			n.kill()
			n.start()
		}
		c.waitReady()
		c.leader().put(t, "app", "k", "v")
		c.checkAndStop()
	}
}

// TestSplitBrainWithoutWrites covers a second cluster that has no revision to compare yet.
func TestSplitBrainWithoutWrites(t *testing.T) {
	t.Parallel()
	c, _ := startSecondCluster(t, 3)
	survivor := c.nodes[2]
	survivor.setTerm(1)
	survivor.start()
	mustContain(t, survivor.waitForFailure(t), "committed changes that the cluster lacks")
}

// TestFollowerAheadOfLeader checks that a follower stops if it has applied entries that its leader
// lacks, even though Raft sees no conflict between their logs.
func TestFollowerAheadOfLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	c.nodes[0].put(t, "app", "before", "x")
	c.converge()
	ahead, rolledBack := c.nodes[0], c.nodes[1]
	c.stop()
	image := filepath.Join(t.TempDir(), "image")
	if out, err := exec.Command("cp", "-a", rolledBack.data, image).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ahead.start()
	rolledBack.start()
	c.waitReady()
	for i := range 3 {
		ahead.put(t, "app", fmt.Sprint("k", i), "x")
	}
	c.converge()
	c.stop()

	rolledBack.wipe()
	if err := os.Rename(image, rolledBack.data); err != nil {
		t.Fatal(err)
	}
	rolledBack.start()
	c.nodes[2].start()
	c.waitReady()
	ahead.setTerm(1) // so that it cannot depose the leader
	ahead.start()
	mustContain(t, ahead.waitForFailure(t), "committed changes that the cluster lacks", "from its backup")
}

// TestTamperedReplica checks that a replica with a modified state is isolated until it rejoins
// empty.
func TestTamperedReplica(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.nodes[0].put(t, "app", "k", "v")
	c.converge()
	c.expectedErrors = []string{"different history"}
	n := c.followers()[0]
	n.stop()
	before, err := os.ReadFile(filepath.Join(n.data, "state.db"))
	if err != nil {
		t.Fatal(err)
	}
	n.start()
	c.waitReady()
	c.nodes[0].put(t, "app", "k", "w")
	c.converge()
	n.stop()
	w := newTestStore(t, n.data)
	index := w.st.applied().index
	if err := w.st.Close(); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(n.data, "state.db"), string(before))
	w = newTestStore(t, n.data)
	w.index = index - 1
	w.apply(setCommand("app", "k", "tampered"))
	if err := w.st.Close(); err != nil {
		t.Fatal(err)
	}
	n.start()
	n.waitForStatus(t, http.StatusServiceUnavailable, "has a different history at revision 2")
	healthy := c.nodes[(slices.Index(c.nodes, n)+1)%3]
	newShell(t, readerKey, healthy).waitForStatusOutput(1, `^`+n.id+` .*different history from `+healthy.id)
	n.stop()
	n.wipe()
	n.start()
	c.waitReady()
}

// TestJoinAfterRestore checks that empty nodes join a restored cluster automatically. A node that
// was not wiped and has newer data than the backup must neither join nor disrupt it.
func TestJoinAfterRestore(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	first := c.nodes[0]
	forgotten := c.nodes[1]
	third := c.nodes[2]
	c.expectedErrors = errorsOfTwoClusters
	first.put(t, "app", "k", "in the backup")
	backup := first.backup(t, "?consistent").file
	restore := func() {
		t.Helper()
		first.restore(t, backup)
		first.start()
		eventually(t, waitTimeout, first.checkReady)
	}
	first.put(t, "app", "k", "after the backup")
	c.converge()
	c.stop()
	third.wipe()
	restore()
	forgotten.start()
	forgotten.waitForStatus(t, http.StatusServiceUnavailable, "belongs to another cluster")
	first.waitForMembers(t, "node1", "node2-", "node3-")
	third.start()
	eventually(t, waitTimeout, third.checkReady)
	first.waitForMembers(t, "node1", "node2-", "node3")
	forgotten.kill()
	forgotten.wipe()
	forgotten.start()
	c.waitReady()
	first.waitForMembers(t, "node1", "node2", "node3")
	for _, n := range c.nodes {
		if e := n.get(t, "app", "k"); e.Value != "in the backup" {
			t.Errorf("%s: got %+v, want the value from the backup", n.id, e)
		}
	}
	third.put(t, "app", "k", "new")

	// The restored node loses its disk. The first configuration that it replicates lists it as the
	// only voter, and it must not act on that.
	first.kill()
	first.wipe()
	first.start()
	c.waitReady()
	third.waitForMembers(t, "node1", "node2", "node3")
	if e := first.get(t, "app", "k"); e.Value != "new" {
		t.Errorf("%s after losing its disk: got %+v, want the value new", first.id, e)
	}

	// Restore again, from an up-to-date backup. A node that is still running has the same history,
	// but must start empty too.
	backup = first.backup(t, "?consistent").file
	first.kill()
	forgotten.kill()
	forgotten.wipe()
	restore()
	forgotten.start()
	third.waitForStatus(t, http.StatusServiceUnavailable, "belongs to another cluster")
	third.kill()
	third.wipe()
	third.start()
	c.waitReady()
	third.put(t, "app", "k", "after the second restore")
}

// TestRestoreWhileOldClusterRuns restores one node from a backup while the old cluster is still
// running. The node must reject writes and report why, whichever side can reach the other, and also
// after a restart. Once the old nodes stop, it bootstraps a new cluster that they join empty.
func TestRestoreWhileOldClusterRuns(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.expectedErrors = errorsOfTwoClusters
	restored := c.nodes[0]
	second := c.nodes[1]
	third := c.nodes[2]
	second.put(t, "app", "k", "in the backup")
	backup := second.backup(t, "?consistent").file
	second.put(t, "app", "k", "after the backup")
	original := *restored
	single := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: []*node{restored}}

	// checkRejectsWrites starts the restored node and attempts writes until it reports the old
	// cluster's leader.
	checkRejectsWrites := func(name string) {
		t.Helper()
		restored.start()
		eventually(t, waitTimeout, func() error {
			resp, err := do("PUT", restored.url+keyPath("app", "second"), adminKey, `{"value":"v"}`)
			if err == nil && resp.status < 300 {
				t.Fatalf("%s: the restored node accepted a write while the old cluster is running: %v", name, resp)
			}
			code, st, err := restored.status()
			if err != nil || code != http.StatusServiceUnavailable || !strings.Contains(st.Reason, "still leads the previous cluster") {
				return fmt.Errorf("%s: %d %+v (%v)", name, code, st, err)
			}
			return nil
		})
		second.put(t, "app", "k", name)
	}
	for _, tc := range []struct {
		name    string
		prepare func()
	}{
		{"outbound only", func() {
			restored.assignNewPorts()
			single.listOnly(second, third)
		}},
		{"inbound only", func() {
			*restored = original
			single.listOnly()
		}},
		{"both directions", func() { restored.args = original.args }},
	} {
		restored.kill()
		tc.prepare()
		restored.restore(t, backup)
		checkRejectsWrites(tc.name)
		restored.kill()
		checkRejectsWrites(tc.name + ", after restart")
	}

	second.stop()
	third.stop()
	eventually(t, waitTimeout, restored.checkReady)
	if e := restored.get(t, "app", "k"); e.Value != "in the backup" {
		t.Errorf("new cluster: got %+v, want the value from the backup", e)
	}
	restored.put(t, "app", "k", "new")
	eventually(t, waitTimeout, func() error { // recorded so that the next start can skip the check
		if identity, err := os.ReadFile(filepath.Join(restored.data, "identity")); !strings.Contains(string(identity), `"isOnly":true`) {
			return fmt.Errorf("identity = %s, %v; want isOnly set", identity, err)
		}
		return nil
	})
	for _, n := range []*node{second, third} {
		n.wipe()
		n.start()
	}
	c.waitReady()
}

// formOwnCluster starts a node empty, with a file that lists only itself, and gives it a history of its
// own. It then stops the node.
func (c *cluster) formOwnCluster(t *testing.T, lost *node) {
	lost.kill()
	lost.wipe()
	single := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: []*node{lost}}
	single.listOnly()
	others := c.live()
	for _, n := range others {
		n.pause() // a node does not bootstrap once a peer has contacted it
	}
	lost.start()
	eventually(t, waitTimeout, lost.checkReady)
	lost.put(t, "demo", "greeting", "hello")
	lost.stop()
	for _, n := range others {
		n.resume()
	}
	waitForLeader(t, others)
}

// TestReplacementBootstrappedAlone covers a replacement machine whose packaged service bootstrapped
// a cluster of its own before it got the real configuration. It must reject writes and report why.
func TestReplacementBootstrappedAlone(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.expectedErrors = []string{"previous cluster is still running", "leader of another cluster", "different history"}
	lost := c.nodes[0]
	c.nodes[1].put(t, "app", "k", "v")
	clusterArgs := lost.args
	c.formOwnCluster(t, lost)

	lost.args = clusterArgs
	lost.start()
	lost.waitForStatus(t, http.StatusServiceUnavailable, "bootstrapped its own cluster")
	if resp, err := do("PUT", lost.url+keyPath("app", "k"), adminKey, `{"value":"lost"}`); err == nil && resp.status < 300 {
		t.Errorf("the replacement accepted a write outside the cluster: %v", resp)
	}
	lost.kill()
	lost.wipe()
	lost.start()
	c.waitReady()
	if e := lost.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("replacement node: got %+v, want the value v", e)
	}
}

// TestOutdatedConfigFiles covers outdated configuration files that list only three of five members.
// Two of the three lose their disks while the third is down. They form a quorum according to their
// files, but must not bootstrap a second cluster while the real one is contacting them.
func TestOutdatedConfigFiles(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	first := c.nodes[0]
	for _, id := range []string{"node4", "node5"} {
		first.addMember(t, c.startJoiningNode(id, c.nodes[2]), "")
	}
	first.waitForMembers(t, "node1", "node2", "node3", "node4", "node5")
	first.put(t, "app", "k", "v")
	c.converge()
	for _, n := range c.nodes[:3] {
		n.kill()
	}
	for _, n := range c.nodes[:2] {
		n.wipe()
		n.start()
	}
	first.waitForStatus(t, http.StatusServiceUnavailable, "considers this node a member")
	if strings.Count(first.logOutput(), "bootstrapping a new cluster") != 1 {
		t.Fatal("node1 did not bootstrap exactly once")
	}
	c.nodes[2].start()
	c.waitReady()
	first.waitForMembers(t, "node1", "node2", "node3", "node4", "node5")
	if e := first.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("got %+v, want the value v", e)
	}
}

// TestMembershipChangesUnderLoad changes membership while clients write. Each round grows the
// cluster from three nodes to five, replaces a node under the same ID, shrinks back to three and
// then simulates a power failure on every node.
func TestMembershipChangesUnderLoad(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	c := startCluster(t, 3)
	load := startWorkload(c, 4)
	add := func(id string) {
		t.Helper()
		seed := c.nodes[0]
		seed.addMember(t, c.startJoiningNode(id, seed), "")
		load.setTargets(c.nodes)
	}
	remove := func(n *node) {
		t.Helper()
		c.nodes = slices.DeleteFunc(slices.Clone(c.nodes), func(o *node) bool { return o == n })
		load.setTargets(c.nodes)
		if resp := c.nodes[0].request(t, "DELETE", "/api/v1/cluster/nodes/"+n.id, ""); resp.status != http.StatusNoContent && resp.status != http.StatusNotFound {
			t.Fatalf("removing %s: got %v, want 204 or 404", n.id, resp)
		}
		n.kill()
	}
	waitSettled := func() {
		t.Helper()
		var ids []string
		for _, n := range c.nodes {
			ids = append(ids, n.id)
		}
		slices.Sort(ids)
		c.nodes[0].waitForMembers(t, ids...)
		load.awaitWrites(50)
	}
	for round := range 5 {
		for i := range 2 {
			add(fmt.Sprintf("node%d", 4+2*round+i))
			waitSettled()
		}
		lost := c.nodes[2]
		lost.kill()
		load.awaitWrites(50)
		remove(lost)
		lost.wipe()
		add(lost.id) // on new ports
		waitSettled()
		remove(c.leader())
		waitSettled()
		remove(c.followers()[0])
		waitSettled()
		for _, n := range c.nodes {
			n.kill()
			if err := os.Remove(filepath.Join(n.data, "state.mark")); err != nil {
				t.Fatal(err)
			}
		}
		c.start()
		waitSettled()
	}
	load.check()
}

// TestNodeAddressChanges checks that nodes form one cluster even if their configuration files use
// different names for the same hosts. A node that moves is found when only its own file is updated,
// and the cluster recovers when every node moves at once.
func TestNodeAddressChanges(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	// Each node's file uses a different name for this machine.
	hosts := map[string]string{"node1": "127.0.0.1", "node2": "localhost", "node3": "127.0.0.3"}
	writeConfigs := func(nodes ...*node) {
		subset := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: nodes}
		subset.writeNodeConfigs(func(n *node, doc map[string]any) {
			var entries []any
			for _, m := range c.nodes {
				entries = append(entries, m.configEntry(hosts[n.id]))
			}
			if n.id == "node2" {
				slices.Reverse(entries)
			}
			withConfig("Cluster", "Nodes", entries)(doc)
			withConfig("Cluster", "Listen", "0.0.0.0")(doc)
		})
	}
	// waitForAddresses waits until every node reports the given leader, and lists each member at
	// the address from that member's own file.
	waitForAddresses := func(leader *node) {
		t.Helper()
		for _, n := range c.nodes {
			eventually(t, waitTimeout, func() error {
				if c.leader() != leader { // an election can happen at any time
					leader.moveLeader(t, leader)
				}
				for i, row := range n.clusterStatus(t).Nodes {
					member := c.nodes[i]
					api, raft := member.ports()
					if row.ID != member.id || row.Address != hosts[member.id] || row.APIPort != api || row.RaftPort != raft || !row.Voter {
						return fmt.Errorf("%s reports %+v, want %s at %s", n.id, row, member.id, member.api)
					}
				}
				api, _ := leader.ports()
				want := "http://" + hostPort(hosts[leader.id], api)
				if _, st, err := n.status(); err != nil || st.Leader != want {
					return fmt.Errorf("%s reports leader %q, want %q (%v)", n.id, st.Leader, want, err)
				}
				return nil
			})
		}
	}
	writeConfigs(c.nodes...)
	c.start()
	waitForAddresses(c.leader())

	load := startWorkload(c, 4)
	load.awaitWrites(20)
	moved := c.followers()[0]
	moved.stop()
	moved.assignNewPorts()
	writeConfigs(moved)
	load.setTargets(c.nodes)
	moved.start()
	c.waitReady()
	load.awaitWrites(20)
	moved.moveLeader(t, moved)
	waitForAddresses(moved)
	load.awaitWrites(20)

	// Move a node that is needed for quorum, so that no leader can announce its new address. The
	// remaining node has the longest log, so only it can be elected.
	down := c.followers()
	down[0].stop()
	down[1].stop()
	down[1].assignNewPorts()
	writeConfigs(down[1])
	load.setTargets(c.nodes)
	down[1].start()
	eventually(t, waitTimeout, down[1].checkReady)
	load.awaitWrites(20)
	down[0].start()
	c.waitReady()

	c.stop()
	for _, n := range c.nodes {
		n.assignNewPorts()
	}
	writeConfigs(c.nodes...)
	load.setTargets(c.nodes)
	c.start()
	waitForAddresses(c.leader())
	load.awaitWrites(20)
	load.check()
}

// TestOldDiskImage loses a committed write: one node missed it and another is restored from an old
// disk image, and the two form a quorum. The third node, which applied the write, must exit rather
// than discard it, even if there are no further writes.
func TestOldDiskImage(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	c.nodes[0].put(t, "app", "before", "x")
	c.converge()
	intact, others := c.roles()
	restored, offline := others[0], others[1]

	offline.stop()
	restored.stop()
	image := filepath.Join(t.TempDir(), "copy")
	copyDir := func(from, to string) {
		t.Helper()
		if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	copyDir(restored.data, image)
	restored.start()
	eventually(t, waitTimeout, restored.checkReady)
	waitForLeader(t, []*node{intact, restored}).put(t, "app", "lost", "x")
	var before readyDoc
	eventually(t, waitTimeout, func() (err error) {
		_, before, err = intact.status()
		if err != nil || before.Revision != 2 {
			return fmt.Errorf("%+v, %v", before, err)
		}
		return nil
	})
	restored.stop()
	intact.stop()
	restored.wipe()
	copyDir(image, restored.data)

	// The last leader has the newest log and would win an election. Raise the term, as many
	// elections would, so that the other two stay in charge.
	restored.setTerm(before.Term + 100)
	restored.start()
	offline.start()
	waitForLeader(t, []*node{restored, offline})

	intact.start()
	mustContain(t, intact.waitForFailure(t), "committed changes that the cluster lacks", "from its backup", "move this node's data directory away")

	// The node has kept its data, so it fails the same way again.
	intact.start()
	mustContain(t, intact.waitForFailure(t), "committed changes that the cluster lacks")
	intact.wipe()
	intact.start()
	c.waitReady()
}

// TestSecretRotation rotates the cluster secret in three steps, under load. No write may fail, and
// connections that use the old secret must be closed. A configuration without a secret is rejected
// and changes nothing.
func TestSecretRotation(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader, withTrustedProxies)
	checkAuditSources(t, c, "sources", clusterSecret)
	c.expectedErrors = append(c.expectedErrors, logReloadFailed)
	_, before, _ := c.leader().status()
	load := startWorkload(c, 2)
	load.awaitWrites(50)
	c.checkSecretRemovalRejected(c.nodes[0])
	load.awaitWrites(50)

	var oldConns []net.Conn // opened with the old secret just before it is removed
	for _, secrets := range [][]string{{clusterSecret, otherSecret}, {otherSecret, clusterSecret}, {otherSecret}} {
		c.configure(plaintext, withConfig("Cluster", "Secrets", secrets))
		if len(secrets) == 1 {
			for _, n := range c.nodes {
				conn, err := newPeerNetwork(t, otherNodeID(n), c.nodes, clusterSecret, otherSecret).dial(t.Context(), "http", n.id)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				oldConns = append(oldConns, conn)
			}
		}
		for _, n := range c.nodes {
			if lines := n.reload(); !strings.Contains(lines, logReloaded) || strings.Contains(lines, "require a restart") {
				t.Errorf("%s: %s", n.id, lines)
			}
			load.awaitWrites(50)
		}
	}
	for i, conn := range oldConns {
		conn.SetReadDeadline(time.Now().Add(waitTimeout))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection to %s with the old secret is still open (%v)", c.nodes[i].id, err)
		}
	}
	for _, n := range c.nodes {
		if err := pingPeer(newPeerNetwork(t, otherNodeID(n), c.nodes, clusterSecret, otherSecret), n.id); err == nil || !strings.Contains(err.Error(), "bad certificate") {
			t.Errorf("%s with the old secret: got %v, want bad certificate", n.id, err)
		}
		if err := pingPeer(newPeerNetwork(t, otherNodeID(n), c.nodes, otherSecret), n.id); err != nil {
			t.Errorf("%s rejects the new secret: %v", n.id, err)
		}
		if strings.Contains(n.logOutput(), otherSecret) {
			t.Errorf("the log of %s contains the secret", n.id)
		}
	}
	load.check()
	if _, after, _ := c.leader().status(); len(load.unknown) > 0 && after.Term == before.Term { // an election can happen at any time
		t.Errorf("%d writes have an unknown outcome without an election: %v", len(load.unknown), load.unknown)
	}
	n := c.followers()[0] // a restarted node rejoins with the new secret
	n.stop()
	n.start()
	c.waitReady()
}

// TestLostDisks checks that a node that lost its disk does not help elect a candidate that lacks
// writes it had acknowledged, and that a majority of empty nodes does not bootstrap a new cluster
// while another node has data.
func TestLostDisks(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	c.nodes[0].put(t, "app", "before", "x")
	c.converge()
	a, others := c.roles()
	b, laggard := others[0], others[1]

	// Only a and b have the writes. Then b is wiped and a goes down. The remaining two are a
	// majority, but neither may become leader.
	laggard.pause()
	for i := range 20 {
		a.put(t, "app", fmt.Sprint("k", i), fmt.Sprint(i))
	}
	b.kill()
	b.wipe()
	a.kill()
	laggard.resume()
	b.start()
	b.waitForStatus(t, http.StatusServiceUnavailable, "node "+laggard.id+" has data")
	elections := func() int { return strings.Count(laggard.logOutput(), "entering candidate state") }
	before := elections()
	eventually(t, waitTimeout, func() error {
		for _, n := range []*node{b, laggard} {
			if _, st, err := n.status(); err == nil && st.Role == "leader" {
				t.Fatalf("%s became leader while %s is down: %+v", n.id, a.id, st)
			}
		}
		if n := elections() - before; n < 4 {
			return fmt.Errorf("%s started %d elections, want at least 4", laggard.id, n)
		}
		return nil
	})
	a.start()
	c.waitReady()
	c.converge()
	for _, n := range c.nodes {
		for i := range 20 {
			if e := n.get(t, "app", fmt.Sprint("k", i)); e.Value != fmt.Sprint(i) {
				t.Errorf("%s: got %+v, want the value %d", n.id, e, i)
			}
		}
	}
	a.waitForMembers(t, "node1", "node2", "node3")
	a.kill() // the next write needs b's vote for quorum
	b.put(t, "app", "after", "x")
	a.start()
	c.waitReady()

	// Two nodes lose their disks. The third cannot accept writes alone.
	c.stop()
	b.wipe()
	laggard.wipe()
	for _, n := range c.nodes {
		n.start()
	}
	for _, n := range []*node{b, laggard} {
		n.waitForStatus(t, http.StatusServiceUnavailable, "node "+a.id+" has data")
	}
	if resp, err := do("PUT", a.url+keyPath("app", "last"), adminKey, `{"value":"y"}`); err != nil || resp.status != http.StatusServiceUnavailable {
		t.Errorf("write to the surviving node: got %v, %v; want 503", resp, err)
	}
	a.kill() // as during a restart; the empty nodes are still a majority
	for _, n := range []*node{b, laggard} {
		n.waitForStatus(t, http.StatusServiceUnavailable, "waiting for "+a.id)
	}

	// Recovery needs a backup, as in TestJoinAfterRestore. A copy of another node's directory is
	// rejected, because it contains that node's voting state.
	c.stop()
	b.wipe()
	if err := os.CopyFS(b.data, os.DirFS(a.data)); err != nil {
		t.Fatal(err)
	}
	code, _, stderr := runNode(t, t.TempDir(), b.args...)
	if code != 1 || !strings.Contains(stderr, "holds the data of node "+a.id) {
		t.Errorf("starting with the data of %s: got exit status %d, %s; want 1", a.id, code, stderr)
	}
	b.wipe()
}

// TestRemoveAndDemoteNodes checks that the leader can be removed and stays out, even when wiped,
// until it is added again. A membership change that would lose quorum requires ?force.
func TestRemoveAndDemoteNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	removed, others := c.roles()
	peer := others[0]
	peer.put(t, "app", "k", "v")
	eventually(t, waitTimeout, func() error { // the cluster may still be adding a node
		resp, err := do("DELETE", peer.url+"/api/v1/cluster/nodes/"+removed.id, adminKey, "")
		if err == nil && resp.status != http.StatusNoContent && resp.status != http.StatusNotFound {
			err = errors.New(resp.String())
		}
		return err
	})
	remaining := []string{others[0].id, others[1].id}
	peer.waitForMembers(t, remaining...)
	removed.waitForStatus(t, http.StatusServiceUnavailable, "was removed")
	peer.wantMembershipError(t, "PUT", "nodes/"+removed.id, removed.memberBody(""), 409, "already has data")
	removed.kill()
	removed.start()
	removed.waitForStatus(t, http.StatusServiceUnavailable, "was removed")
	removed.kill()
	removed.wipe()
	removed.start()
	removed.waitForStatus(t, http.StatusServiceUnavailable, "confman node add "+removed.id)
	others[1].waitForMembers(t, remaining...)
	peer.addMember(t, removed, "")
	c.waitReady()
	peer.waitForMembers(t, "node1", "node2", "node3")

	// A leader can demote itself by transferring leadership first.
	leader := c.leader()
	eventually(t, waitTimeout, func() error { // the connection may break when it steps down
		resp, err := do("PUT", leader.url+"/api/v1/cluster/nodes/"+leader.id, adminKey, leader.memberBody(`,"voter":false`))
		if err != nil || resp.status != http.StatusOK {
			return fmt.Errorf("demoting the leader: got %v, %v; want 200", resp, err)
		}
		return nil
	})
	if got := c.leader(); got == leader {
		t.Errorf("non-voter %s is still the leader", got.id)
	}
	peer.addMember(t, leader, "")
	c.waitReady()

	// A dead node can be demoted immediately, so that it no longer counts toward quorum.
	leader, others = c.roles()
	others[0].kill()
	eventually(t, waitTimeout, func() error { // the live follower must respond within a second
		resp := leader.request(t, "PUT", "/api/v1/cluster/nodes/"+others[0].id, others[0].memberBody(`,"voter":false`))
		if resp.status != http.StatusOK || !bytes.Contains(resp.body, []byte(`"voter":false`)) {
			return fmt.Errorf("demoting a dead node: got %v, want 200 and a non-voter", resp)
		}
		return nil
	})
	others[0].start()
	others[0].waitForStatus(t, http.StatusOK, "")
	leader.addMember(t, others[0], "")
	leader.waitForMembers(t, "node1", "node2", "node3")

	leader, others = c.roles()
	others[0].kill()
	leader.wantMembershipError(t, "DELETE", "nodes/"+others[1].id, "", 409, "?force")
	leader.wantMembershipError(t, "PUT", "nodes/"+others[1].id, others[1].memberBody(`,"voter":false`), 409, "?force")
	leader.wantMembershipError(t, "DELETE", "nodes/"+leader.id, "", 409, "?force")
	eventually(t, waitTimeout, func() error {
		for _, row := range leader.clusterStatus(t).Nodes {
			want := nodeRowDoc{ID: row.ID, Address: row.Address, APIPort: row.APIPort, RaftPort: row.RaftPort, Role: "unreachable", Voter: true,
				StalenessMs: -1, LastContactMs: -1, DiskFreeBytes: -1}
			if (row == want) != (row.ID == others[0].id) {
				return fmt.Errorf("with %s dead: %+v", others[0].id, row)
			}
		}
		return nil
	})
	// A forced removal commits once the dead node returns.
	if resp := leader.request(t, "DELETE", "/api/v1/cluster/nodes/"+others[1].id+"?force", ""); resp.status != http.StatusGatewayTimeout {
		t.Errorf("DELETE with ?force: got %v, want 504 because the remaining nodes lack quorum", resp)
	}
	others[1].kill()
	others[0].start()
	c.waitReady()
	remaining = []string{leader.id, others[0].id}
	slices.Sort(remaining)
	leader.waitForMembers(t, remaining...)
	if e := leader.lastEvent(t, ""); e.Action != "node.remove" || e.Key != others[1].id || e.Actor != "ops@test" ||
		e.OldValue == nil || !strings.Contains(*e.OldValue, `"voter":true`) {
		t.Errorf("last audit event = %s, want the node's removal", e.raw)
	}
}

// TestInvalidMembershipChanges checks that invalid membership changes are rejected and have no
// effect.
func TestInvalidMembershipChanges(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, withConfig("Cluster", "LowerElectionTimeout", 3*electionTimeout))
	c.expectedErrors = append(c.expectedErrors, "disk nearly full")
	c.writeNodeConfigs(func(n *node, doc map[string]any) {
		if n.id == "node1" {
			withConfig("Storage", "MinFreeMiB", 1<<30)(doc)
		}
	})
	other := startCluster(t, 1, withConfig("Cluster", "Secret", clusterSecret)) // same node IDs, same secret
	c.start()
	eventually(t, waitTimeout, func() error { // a leader that is low on disk space steps down
		if c.leader() == c.nodes[0] {
			return errors.New("node1 is still the leader")
		}
		return nil
	})
	foreign := other.nodes[0]
	leader := c.leader()
	follower := c.nodes[1]
	if leader == follower {
		follower = c.nodes[2]
	}
	foreign.put(t, "app", "k", "another")
	leader.put(t, "app", "k", "v")
	dead := &node{tb: t, id: "node9"}
	dead.assignNewPorts()
	for _, tc := range []struct {
		target             *node
		method, path, body string
		status             int
		phrase             string
	}{
		{leader, "PUT", "nodes/node9", dead.memberBody(""), 409, "cannot reach"},
		{leader, "PUT", "nodes/node9", follower.memberBody(""), 409, follower.id},
		{leader, "PUT", "nodes/Node1", dead.memberBody(""), 409, "node1"},
		{leader, "PUT", "nodes/node9", `{"apiPort":1,"raftPort":2}`, 400, "address"},
		{leader, "PUT", "nodes/node9", `{"address":"a b","apiPort":1,"raftPort":2}`, 422, "Address"},
		{leader, "PUT", "nodes/node9", `{"address":"a","apiPort":70000,"raftPort":2}`, 422, "ApiPort"},
		{leader, "PUT", "nodes/-", "{}", 400, "node ID"},
		{leader, "DELETE", "nodes/node9", "", 404, "node9"},
		{leader, "POST", "leader", `{"node":"node9"}`, 404, "node9"},
		{leader, "POST", "leader", `{"node":"node1"}`, 409, "disk"},
		{leader, "POST", "leader", `{}`, 400, `{\"node\":\"node2\"}`},
		{leader, "PUT", "nodes/" + leader.id, dead.memberBody(""), 409, "is configured as"},
		{leader, "PUT", "nodes/" + follower.id, dead.memberBody(""), 409, "cannot reach"},
		{foreign, "PUT", "nodes/node2", c.nodes[1].memberBody(""), 409, "single-node cluster"},
		{foreign, "DELETE", "nodes/node1", "", 409, "last voter"},
	} {
		tc.target.wantMembershipError(t, tc.method, tc.path, tc.body, tc.status, tc.phrase)
	}
	leader.wantMembershipError(t, "PUT", "nodes/node1", foreign.memberBody(""), 409, "another cluster")
	// A second node with the same ID would acknowledge entries that the first one lacks.
	duplicate := &node{tb: t, id: follower.id, cwd: c.dir, data: filepath.Join(c.dir, "second", follower.id),
		out: filepath.Join(c.dir, "second.out"), log: filepath.Join(c.dir, "second.log")}
	duplicate.assignNewPorts()
	duplicateCluster := &cluster{tb: t, dir: t.TempDir(), doc: c.doc, nodes: []*node{duplicate}}
	duplicateCluster.writeNodeConfigs(func(_ *node, doc map[string]any) {
		withConfig("Cluster", "Nodes", []any{leader.configEntry("127.0.0.1"), duplicate.configEntry("127.0.0.1")})(doc)
		withConfig("Storage", "DataPath", filepath.Dir(duplicate.data))(doc)
	})
	c.expectedErrors = append(c.expectedErrors, "two copies")
	duplicate.start()
	defer duplicate.kill()
	duplicate.waitForStatus(t, http.StatusServiceUnavailable, " at "+follower.raft)
	leader.waitForMembers(t, "node1", "node2", "node3")
	if rev := leader.clusterStatus(t).Revision; rev != 1 {
		t.Errorf("revision after rejected changes = %d, want 1", rev)
	}
}

// TestCorruptPages flips single bits in the state file and checks that every read returns either
// the correct response or an error. Flips in a record, including the key that bbolt navigates by,
// are applied to an open store. Flips in a page header can hide records, so they are applied before
// the store is opened, which may rebuild the file.
func TestCorruptPages(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	w := newTestStore(t, t.TempDir())
	for i := range 300 {
		w.apply(setCommand([]string{"app", "bpp", "cpp"}[i%3], fmt.Sprintf("k%03d", i/2), strings.Repeat(fmt.Sprint(i), 40)))
	}
	paths := []string{
		"/api/v1/config/app?limit=10000&", "/api/v1/config/cpp?limit=60&", "/api/v1/config/bpp?prefix=k1&",
		"/api/v1/namespaces?", "/api/v1/namespaces/bpp/keys?", "/api/v1/namespaces/bpp?",
		"/api/v1/audit/app?limit=1000&", "/api/v1/audit/cpp?limit=30&", "/api/v1/audit?limit=1000&",
		"/api/v1/audit?limit=20&since=270&", "/api/v1/verify?", "/api/v1/verify?from=100&to=200&",
		keyPath("bpp", "k400") + "?", "/api/v1/namespaces/nobody?",
	}
	for i := 0; i < 150; i += 9 {
		paths = append(paths, keyPath([]string{"app", "bpp", "cpp"}[i*2%3], fmt.Sprintf("k%03d", i))+"?")
	}
	cursors := regexp.MustCompile(`"nextCursor":"[^"]+"`)
	readAll := func(st *store) (responses []string) {
		s := newReadOnlyServer(&testStore{tb: t, st: st})
		for _, path := range paths {
			req, rec := httptest.NewRequest("GET", path+"stale", nil), httptest.NewRecorder()
			req.Header.Set("X-API-Key", adminKey)
			s.ServeHTTP(rec, req)
			body := cursors.ReplaceAllString(rec.Body.String(), "") // cursors contain a timestamp
			if rec.Code == http.StatusNotFound {
				body = "" // the body contains a unique request ID
			}
			responses = append(responses, fmt.Sprint(rec.Code, " ", body))
		}
		return responses
	}
	want := readAll(w.st)
	// Closing writes the freelist. Without it, bbolt scans the file on open and crashes the process
	// on a corrupt page.
	if err := w.st.Close(); err != nil {
		t.Fatal(err)
	}
	good, err := os.ReadFile(w.st.path())
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(w.st.path(), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	live := newTestStore(t, w.st.dir).st // sees writes to f immediately
	// Find the leaf pages. A page starts with id[8] flags[2] count[2] overflow[4], followed by
	// flags[4] pos[4] ksize[4] vsize[4] for each record.
	var leaves []int
	for page := 2 * 4096; page < len(good); page += 4096 {
		if head := good[page:]; binary.LittleEndian.Uint16(head[8:]) == 2 && binary.LittleEndian.Uint64(head) == uint64(page/4096) && head[10] > 0 {
			leaves = append(leaves, page)
		}
	}
	if len(leaves) < 20 {
		t.Fatalf("got %d leaf pages of 4096 bytes, want at least 20", len(leaves))
	}
	outcomes := map[string]int{}
	for round := range rounds(200, 20_000) {
		page := leaves[rng.IntN(len(leaves))]
		st := live
		state := "in use"
		records := page + 16 + 16*int(binary.LittleEndian.Uint16(good[page+10:]))
		offset, bit := records+rng.IntN(page+4096-records), rng.IntN(8)
		if round%4 == 0 {
			offset = page + rng.IntN(records-page)
			bad := bytes.Clone(good)
			bad[offset] ^= 1 << bit
			dir := t.TempDir()
			err := os.WriteFile(filepath.Join(dir, "state.db"), bad, 0o600)
			if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "state.mark"), []byte(markerClean), 0o600)); err != nil {
				t.Fatal(err)
			}
			if st, state, err = openStore(dir); err != nil {
				t.Fatalf("bit %d of byte %d: %v", bit, offset, err)
			}
		} else if _, err := f.WriteAt([]byte{good[offset] ^ 1<<bit}, int64(offset)); err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(state, "rebuilding") {
			outcomes[state]++
		} else {
			outcome := state + ", not detected"
			for i, got := range readAll(st) {
				if strings.HasPrefix(got, "500 ") || strings.HasPrefix(got, `200 {"ok":false`) {
					outcome = state + ", returned an error"
				} else if got != want[i] {
					t.Errorf("bit %d of byte %d, %s: GET %s = %.200s, want %.200s", bit, offset, state, paths[i], got, want[i])
				}
			}
			outcomes[outcome]++
		}
		if st != live {
			st.db.Close()
		} else if _, err := f.WriteAt(good[offset:offset+1], int64(offset)); err != nil {
			t.Fatal(err)
		}
	}
	t.Log(outcomes)
	if outcomes["in use, returned an error"] == 0 || outcomes["rebuilding after damage"] == 0 {
		t.Error("want at least one read error and one rebuild")
	}
}

// TestCommandsDuringOutage takes a cluster from healthy to one node without a quorum.
func TestCommandsDuringOutage(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, withConfig("Cluster", "MaxStaleness", 1000))
	survivor, others := c.roles()
	s := newShell(t, adminKey, survivor)
	s.mustRun("set", "common", "A=0", "B=2")
	s.mustRun("set", "web", "A=1")
	s.waitForStatusOutput(0, `^node1 .* ok\nnode2 .* ok\nnode3 .* ok$`, ` leader `)
	forms := [][]string{
		{"web"}, {"web", "A"}, {"web", "-json"}, {"web", "A", "-json"}, {"web", "-map"}, {"web", "-plain"},
		{"web", "-where"}, {"common,web"}, {"common,web", "B"}, {"common@1"}, {"common@1,web"}, {"web@-0s"},
	}
	var want []string
	for _, form := range forms {
		want = append(want, s.mustRun(append([]string{"get"}, form...)...))
	}

	others[0].kill()
	s.waitForStatusOutput(1, `^`+others[0].id+` .* unreachable$`, `^`+others[1].id+` .* ok$`)
	if _, stdout, _ := s.run("", "status", "-json"); !strings.Contains(stdout, `"healthy":false,"quorum":true`) {
		t.Errorf("with one node down: got %s, want an unhealthy cluster with a quorum", stdout)
	}
	s.mustFail(1, "add -force", "node", "rm", others[1].id)

	others[1].kill()
	s.waitForStatusOutput(1, `^`+survivor.id+` .* no leader, stale for `, `no quorum`)
	for i, form := range forms {
		if got := s.mustRun(append([]string{"get", "-stale"}, form...)...); got != want[i] {
			t.Errorf("get -stale %q: got %q, want %q", form, got, want[i])
		}
	}
	s.mustFail(1, "confman ls", "get", "-stale", "typo")
	s.mustFail(1, "namespace typo", "get", "-stale", "web,typo")
	s.mustFail(1, "confman status", "set", "web", "A=2")
}

// TestAPIKeyRotationUnderLoad checks that a client that adopts each new secret sees no failures
// during repeated rotations.
func TestAPIKeyRotationUnderLoad(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	c.nodes[0].put(t, "key-rotation", "k", "v")
	var mu sync.Mutex
	key := c.putAPIKey("key-rotation", `{"role":"reader","namespaces":["key-rotation"]}`)
	stop, counts := make(chan struct{}), make(chan int)
	for _, n := range c.nodes {
		go func() {
			count := 0
			defer func() { counts <- count }()
			for ; ; count++ {
				select {
				case <-stop:
					return
				default:
				}
				mu.Lock()
				current := key
				mu.Unlock()
				if resp, err := do("GET", n.url+keyPath("key-rotation", "k")+"?stale", current, ""); err != nil || resp.status != http.StatusOK {
					t.Errorf("on %s: got %v, %v; want 200", n.id, resp, err)
					return
				}
			}
		}()
	}
	for range 5 {
		next := c.putAPIKey("key-rotation?rotate=1h", "")
		mu.Lock()
		key = next
		mu.Unlock()
	}
	close(stop)
	for range c.nodes {
		if count := <-counts; count < 5 {
			t.Errorf("got %d requests during the rotations, want at least 5", count)
		}
	}
	c.deleteAPIKey("key-rotation")
}

// TestSplitBrain checks that two clusters with the same node IDs leave each other's data alone,
// whichever has the longer log or the later term.
func TestSplitBrain(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		oldKeys, newKeys int
		laterTerm        bool
	}{
		"longer log and later term": {oldKeys: 9, newKeys: 2, laterTerm: true},
		"shorter log":               {oldKeys: 2, newKeys: 9},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, original := startSecondCluster(t, tc.oldKeys)
			for i := range tc.newKeys {
				c.nodes[0].put(t, "new", fmt.Sprint("k", i), "v")
			}
			c.converge()
			survivor := c.nodes[2]
			if tc.laterTerm {
				survivor.setTerm(1000)
			}
			survivor.start()
			survivor.waitForStatus(t, http.StatusServiceUnavailable, fmt.Sprintf(
				"node3 is at revision %[1]d with %[1]d keys, node1 is at revision %[2]d with %[2]d keys", tc.oldKeys, tc.newKeys))

			c.nodes[0].put(t, "new", "later", "v")
			if _, st, err := c.nodes[0].status(); err != nil || st.Term >= 1000 {
				t.Errorf("the second cluster adopted the survivor's term: %+v, %v", st, err)
			}
			if b := survivor.backup(t, "?stale"); b.hash != original.Hash {
				t.Errorf("the survivor's backup has hash %s, want %s", b.hash, original.Hash)
			}
			if _, st, _ := survivor.status(); strings.Contains(st.Reason, "directory") {
				t.Errorf("the reason advises discarding data: %s", st.Reason)
			}

			survivor.stop()
			survivor.wipe()
			survivor.start()
			c.waitReady()
		})
	}
}

// startSecondCluster writes oldKeys keys to a cluster, stops it, and lets its nodes form a second
// cluster from empty directories. node3 then stops, and gets the original data back.
func startSecondCluster(t *testing.T, oldKeys int, edits ...edit) (*cluster, readyDoc) {
	t.Helper()
	c := startCluster(t, 3, append(edits, fastElections)...)
	c.expectedErrors = []string{"different history"}
	for i := range oldKeys {
		c.nodes[0].put(t, "old", fmt.Sprint("k", i), "v")
	}
	original := c.converge()
	c.stop()
	survivor := c.nodes[2]
	volume := filepath.Join(t.TempDir(), "volume")
	if err := os.Rename(survivor.data, volume); err != nil {
		t.Fatal(err)
	}
	c.writeNodeConfigs(func(n *node, doc map[string]any) {
		if n == survivor { // it must not become the leader, or its return would meet an election
			withConfig("Cluster", "LowerElectionTimeout", 600_000)(doc)
		}
	})
	for _, n := range c.nodes {
		n.wipe()
		n.start()
	}
	c.waitReady()
	survivor.kill()
	survivor.wipe()
	if err := os.Rename(volume, survivor.data); err != nil {
		t.Fatal(err)
	}
	c.writeNodeConfigs(func(*node, map[string]any) {})
	return c, original
}

// setTerm changes the Raft term of a stopped node.
func (n *node) setTerm(term uint64) {
	n.tb.Helper()
	logs, err := openRaftLog(newDisk(n.data, 0, slog.New(slog.DiscardHandler), nil), nil)
	if err != nil {
		n.tb.Fatal(err)
	}
	if err := errors.Join(logs.SetUint64([]byte("CurrentTerm"), term), logs.db.Close()); err != nil {
		n.tb.Fatal(err)
	}
}
