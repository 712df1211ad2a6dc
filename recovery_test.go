//go:build integration

// Slow scenarios of bootstrap, membership changes, restores and lost data.

package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestBackupStale: when most nodes are lost, a backup of the last one is there for whoever says that it may lack the newest changes.
func TestBackupStale(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	last, file := c.nodes[0], filepath.Join(t.TempDir(), "last.backup")
	last.put(t, "app", "k", "v")
	c.converge()
	c.nodes[1].kill()
	c.nodes[2].kill()
	s := newShell(t, adminKey, last)
	eventually(t, waitTimeout, func() error {
		code, out, log := s.run("", "backup", file)
		if code != 1 || !strings.Contains(log, "confman backup -stale") {
			return fmt.Errorf("backup: exit status %d, %s%s", code, out, log)
		}
		return nil
	})
	if out := s.mustRun("backup", "-stale", file); !strings.HasPrefix(out, "revision 1 is in ") {
		t.Errorf("backup -stale prints %q", out)
	}
}

// TestFormationKills: nodes that are killed again and again while they begin a cluster have one in the end.
func TestFormationKills(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	for range rounds(1, 20) {
		c := newCluster(t, 3)
		for _, n := range c.nodes {
			n.start()
		}
		for range 5 {
			time.Sleep(time.Duration(rng.IntN(400)) * time.Millisecond) // when the kill comes is left to chance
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

// TestTampered checks that a replica with a modified state is isolated until it rejoins empty.
func TestTampered(t *testing.T) {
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
	n.stop()
	n.wipe()
	n.start()
	c.waitReady()
}

// TestRestoredMembers: the other nodes come into a cluster that was made from a backup by themselves, with empty directories. A
// forgotten one that holds newer data than the backup neither comes in nor disturbs.
func TestRestoredMembers(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	first, forgotten, third := c.nodes[0], c.nodes[1], c.nodes[2]
	c.expectedErrors = []string{"previous cluster is still running"}
	first.put(t, "app", "k", "in the backup")
	backup := first.backup(t, "?consistent").file
	restore := func() {
		t.Helper()
		first.restore(t, backup)
		first.start()
		eventually(t, waitTimeout, first.checkReady)
	}
	first.put(t, "app", "k", "behind the backup")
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
			t.Errorf("%s shows %+v", n.id, e)
		}
	}
	third.put(t, "app", "k", "new")

	// The node that began the cluster alone loses its disk. What it copies first says that it alone votes, and it must not believe that.
	first.kill()
	first.wipe()
	first.start()
	c.waitReady()
	third.waitForMembers(t, "node1", "node2", "node3")
	if e := first.get(t, "app", "k"); e.Value != "new" {
		t.Errorf("after the loss of its disk %s shows %+v", first.id, e)
	}

	// The cluster is restored once more, from a backup of everything. An old node that still runs has the same trail, so it may join.
	backup = first.backup(t, "?consistent").file
	first.kill()
	forgotten.kill()
	forgotten.wipe()
	restore()
	forgotten.start()
	c.waitReady()
	third.put(t, "app", "k", "after the second restore")
}

// TestOldClusterGoesOn: one node is made from a backup while the others go on. It takes no changes and says why, whether they call it or only it can ask them,
// and after a restart too. When they are gone, it begins the new cluster, which they join with empty directories.
func TestOldClusterGoesOn(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.expectedErrors = []string{"previous cluster is still running"}
	restored, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
	second.put(t, "app", "k", "in the backup")
	backup := second.backup(t, "?consistent").file
	second.put(t, "app", "k", "behind the backup")
	usual := *restored

	// lists gives the restored node a file of its own with these nodes.
	lists := func(nodes ...*node) {
		alone := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: []*node{restored}}
		alone.writeNodeConfigs(func(_ *node, doc map[string]any) {
			var rows []any
			for _, n := range nodes {
				rows = append(rows, n.configEntry("127.0.0.1"))
			}
			withConfig("Cluster", "Nodes", rows)(doc)
		})
	}

	// givesWay starts the restored node and writes to it until it says who leads the old cluster.
	givesWay := func(way string) {
		t.Helper()
		restored.start()
		eventually(t, waitTimeout, func() error {
			a, err := do("PUT", restored.url+keyPath("app", "second"), adminKey, `{"value":"v"}`)
			if err == nil && a.status < 300 {
				t.Fatalf("%s: the restored node takes a change beside the others: %v", way, a)
			}
			code, st, err := restored.status()
			if err != nil || code != http.StatusServiceUnavailable || !strings.Contains(st.Reason, "still leads the previous cluster") {
				return fmt.Errorf("%s: %d %+v (%v)", way, code, st, err)
			}
			return nil
		})
		second.put(t, "app", "k", way)
	}
	for _, m := range []struct {
		way     string
		prepare func()
	}{
		{"it only asks", func() {
			restored.assignNewPorts()
			lists(restored, second, third)
		}},
		{"it is only called", func() {
			*restored = usual
			lists(restored)
		}},
		{"as usual", func() { restored.args = usual.args }},
	} {
		restored.kill()
		m.prepare()
		restored.restore(t, backup)
		givesWay(m.way)
		restored.kill()
		givesWay(m.way + ", again")
	}

	second.stop()
	third.stop()
	eventually(t, waitTimeout, restored.checkReady)
	if e := restored.get(t, "app", "k"); e.Value != "in the backup" {
		t.Errorf("the new cluster begins with %+v", e)
	}
	restored.put(t, "app", "k", "new")
	eventually(t, waitTimeout, func() error { // so that the next start need not look again
		if text, err := os.ReadFile(filepath.Join(restored.data, "identity")); !strings.Contains(string(text), `"isOnly":true`) {
			return fmt.Errorf("the node does not note that it is the only one: %s (%v)", text, err)
		}
		return nil
	})
	for _, n := range []*node{second, third} {
		n.wipe()
		n.start()
	}
	c.waitReady()
}

// TestUnusedServer: a machine takes the place of a lost one, and its package has begun a server of its own there before it got the cluster's configuration.
// That takes no changes beside the cluster, and says what to do.
func TestUnusedServer(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.expectedErrors = []string{"previous cluster is still running", "leader of another cluster", "different history"}
	lost := c.nodes[0]
	c.nodes[1].put(t, "app", "k", "v")
	lost.kill()
	lost.wipe()

	usual := lost.args
	alone := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: []*node{lost}}
	alone.writeNodeConfigs(func(n *node, doc map[string]any) {
		withConfig("Cluster", "Nodes", []any{n.configEntry("127.0.0.1")})(doc)
	})
	others := c.live()
	for _, n := range others {
		n.pause() // a node that they have called begins nothing
	}
	lost.start()
	eventually(t, waitTimeout, lost.checkReady)
	lost.put(t, "demo", "greeting", "hello")
	lost.stop()
	for _, n := range others {
		n.resume()
	}
	waitForLeader(t, others)

	lost.args = usual
	lost.start()
	lost.waitForStatus(t, http.StatusServiceUnavailable, "bootstrapped its own cluster")
	if a, err := do("PUT", lost.url+keyPath("app", "k"), adminKey, `{"value":"lost"}`); err == nil && a.status < 300 {
		t.Errorf("it takes a change beside the cluster: %v", a)
	}
	lost.kill()
	lost.wipe()
	lost.start()
	c.waitReady()
	if e := lost.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("in the place of the lost node there is %+v", e)
	}
}

// TestOldFiles: two nodes of three, whose files do not list the two that came later, lose their disks while the third is away. They
// are a majority of their files, and begin no new cluster beside the one that calls them.
func TestOldFiles(t *testing.T) {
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
	time.Sleep(bootstrapGrace + time.Second) // what must not happen has no bell
	if text := first.logOutput(); strings.Count(text, "bootstrapping a new cluster") != 1 {
		t.Fatal("node1 begins a cluster of its own")
	}
	c.nodes[2].start()
	c.waitReady()
	first.waitForMembers(t, "node1", "node2", "node3", "node4", "node5")
	if e := first.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("%+v", e)
	}
}

// TestMembersUnderLoad: three nodes become five and three again, one is replaced by a new one under its id, and the power of all
// fails, while clients write. Each round begins with the nodes that the one before has left.
func TestMembersUnderLoad(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	c := startCluster(t, 3)
	load := startWorkload(c, 4)
	enter := func(id string) {
		t.Helper()
		at := c.nodes[0]
		at.addMember(t, c.startJoiningNode(id, at), "")
		load.setTargets(c.nodes)
	}
	leave := func(n *node) {
		t.Helper()
		c.nodes = slices.DeleteFunc(slices.Clone(c.nodes), func(o *node) bool { return o == n })
		load.setTargets(c.nodes)
		if a := c.nodes[0].request(t, "DELETE", "/api/v1/cluster/nodes/"+n.id, ""); a.status != http.StatusNoContent && a.status != http.StatusNotFound {
			t.Fatalf("DELETE of %s: %v", n.id, a)
		}
		n.kill()
	}
	settled := func() {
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
			enter(fmt.Sprintf("node%d", 4+2*round+i))
			settled()
		}
		lost := c.nodes[2]
		lost.kill()
		load.awaitWrites(50)
		leave(lost)
		lost.wipe()
		enter(lost.id) // at other ports
		settled()
		leave(c.leader())
		settled()
		leave(c.followers()[0])
		settled()
		for _, n := range c.nodes {
			n.kill()
			if err := os.Remove(filepath.Join(n.data, "state.mark")); err != nil {
				t.Fatal(err)
			}
		}
		c.start()
		settled()
	}
	load.check()
}

// TestAddresses: nodes whose files name the same hosts differently form one cluster, in whatever order they start. One that moves is
// found though only its own file is changed, and all find each other when all have moved.
func TestAddresses(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	names := map[string]string{"node1": "127.0.0.1", "node2": "localhost", "node3": "127.0.0.3"} // of this machine, in each node's file
	write := func(files ...*node) {
		of := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: files}
		of.writeNodeConfigs(func(n *node, doc map[string]any) {
			var rows []any
			for _, m := range c.nodes {
				rows = append(rows, m.configEntry(names[n.id]))
			}
			if n.id == "node2" {
				slices.Reverse(rows)
			}
			withConfig("Cluster", "Nodes", rows)(doc)
			withConfig("Cluster", "Listen", "0.0.0.0")(doc)
		})
	}
	// known waits until all nodes show where each one is, by its own file, and that this one leads.
	known := func(leader *node) {
		t.Helper()
		for _, n := range c.nodes {
			eventually(t, waitTimeout, func() error {
				if c.leader() != leader { // an election may come at any time
					leader.moveLeader(t, leader)
				}
				for i, row := range n.clusterStatus(t).Nodes {
					at := c.nodes[i]
					api, raft := at.ports()
					if row.ID != at.id || row.Address != names[at.id] || row.APIPort != api || row.RaftPort != raft || !row.Voter {
						return fmt.Errorf("%s shows %+v for %s, which is at %s", n.id, row, at.id, at.api)
					}
				}
				api, _ := leader.ports()
				want := "http://" + hostPort(names[leader.id], api)
				if _, st, err := n.status(); err != nil || st.Leader != want {
					return fmt.Errorf("%s names the leader %q, want %q (%v)", n.id, st.Leader, want, err)
				}
				return nil
			})
		}
	}
	write(c.nodes...)
	first, second, third := c.nodes[2], c.nodes[0], c.nodes[1]
	first.start()
	first.waitForStatus(t, http.StatusServiceUnavailable, "waiting for the other nodes")
	if a, err := do("GET", first.url+"/health", "", ""); err != nil || a.status != http.StatusOK {
		t.Errorf("/health of one of three: %v, %v", a, err)
	}
	second.start()
	c.waitReady()
	second.put(t, "early", "k", "before the third")
	third.start()
	c.waitReady()
	c.converge()
	if e := third.get(t, "early", "k"); e.Value != "before the third" {
		t.Errorf("the third shows %+v", e)
	}
	known(c.leader())

	load := startWorkload(c, 4)
	load.awaitWrites(20)
	moved := c.followers()[0]
	moved.stop()
	moved.assignNewPorts()
	write(moved)
	load.setTargets(c.nodes)
	moved.start()
	c.waitReady()
	load.awaitWrites(20)
	moved.moveLeader(t, moved)
	known(moved)
	load.awaitWrites(20)

	// A node moves whose vote is needed, so no leader can say where it is. The last one had written on for a moment, and only it can lead.
	down := c.followers()
	down[0].stop()
	down[1].stop()
	down[1].assignNewPorts()
	write(down[1])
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
	write(c.nodes...)
	load.setTargets(c.nodes)
	c.start()
	known(c.leader())
	load.awaitWrites(20)
	load.check()
}

// TestOldCopy: two nodes of three go on without a confirmed change, because one was off and the other went back to an older copy of its disk. The third, which has
// applied that change, ends instead of forgetting it, also if nobody writes.
func TestOldCopy(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	c.nodes[0].put(t, "app", "before", "x")
	c.converge()
	faithful, others := c.roles()
	restored, off := others[0], others[1]

	off.stop()
	restored.stop()
	old := filepath.Join(t.TempDir(), "copy")
	copyDir := func(from, to string) {
		t.Helper()
		if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	copyDir(restored.data, old)
	restored.start()
	eventually(t, waitTimeout, restored.checkReady)
	waitForLeader(t, []*node{faithful, restored}).put(t, "app", "lost", "x")
	var before readyDoc
	eventually(t, waitTimeout, func() (err error) {
		_, before, err = faithful.status()
		if err != nil || before.Revision != 2 {
			return fmt.Errorf("%+v, %v", before, err)
		}
		return nil
	})
	restored.stop()
	faithful.stop()
	restored.wipe()
	copyDir(old, restored.data)

	// Whoever led last has the newest log, and would have the others end. So the next leader has a later term, as after many elections.
	restored.setTerm(before.Term + 100)
	restored.start()
	off.start()
	waitForLeader(t, []*node{restored, off})

	faithful.start()
	mustContain(t, faithful.waitForFailure(t), "committed changes that the cluster lacks", "from its backup", "move this node's data directory away")

	// What it had is still there.
	faithful.start()
	mustContain(t, faithful.waitForFailure(t), "committed changes that the cluster lacks")
	faithful.wipe()
	faithful.start()
	c.waitReady()
}

// TestSecretRotation changes the secret of a cluster under load, in three steps. No write fails, and what the old secret opened is
// shut. A mistake, such as a file without a secret, changes nothing.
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

	var old []net.Conn // by the old secret, made when it is about to go
	for _, secrets := range [][]string{{clusterSecret, otherSecret}, {otherSecret, clusterSecret}, {otherSecret}} {
		c.configure(plaintext, withConfig("Cluster", "Secrets", secrets))
		if len(secrets) == 1 {
			for _, n := range c.nodes {
				conn, err := newPeerNetwork(t, otherNodeID(n), c.nodes, clusterSecret, otherSecret).dial(t.Context(), "http", n.id)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				old = append(old, conn)
			}
		}
		for _, n := range c.nodes {
			if lines := n.reload(); !strings.Contains(lines, logReloaded) || strings.Contains(lines, "require a restart") {
				t.Errorf("%s: %s", n.id, lines)
			}
			load.awaitWrites(50)
		}
	}
	for i, conn := range old {
		conn.SetReadDeadline(time.Now().Add(waitTimeout))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection to %s by the old secret is open still (%v)", c.nodes[i].id, err)
		}
	}
	for _, n := range c.nodes {
		if err := pingPeer(newPeerNetwork(t, otherNodeID(n), c.nodes, clusterSecret, otherSecret), n.id); err == nil || !strings.Contains(err.Error(), "bad certificate") {
			t.Errorf("%s takes the old secret: %v", n.id, err)
		}
		if err := pingPeer(newPeerNetwork(t, otherNodeID(n), c.nodes, otherSecret), n.id); err != nil {
			t.Errorf("%s refuses the new secret: %v", n.id, err)
		}
		if strings.Contains(n.logOutput(), otherSecret) {
			t.Errorf("the log of %s holds the secret", n.id)
		}
	}
	load.check()
	if _, after, _ := c.leader().status(); len(load.unknown) > 0 && after.Term == before.Term { // an election may come at any time
		t.Errorf("%d writes of unknown outcome: %v", len(load.unknown), load.unknown)
	}
	n := c.followers()[0] // a node that starts now is one of them
	n.stop()
	n.start()
	c.waitReady()
}

// TestLostDisks: a node that has lost its disk votes for nobody who lacks what it had acknowledged, and a majority of such nodes
// does not begin anew beside one that has data.
func TestLostDisks(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	c.nodes[0].put(t, "app", "before", "x")
	c.converge()
	a, others := c.roles()
	b, laggard := others[0], others[1]

	// The writes are on a and b, b is wiped and a is down. The two that are left are a majority, and neither may lead.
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
	tries := func() int { return strings.Count(laggard.logOutput(), "entering candidate state") }
	before := tries()
	eventually(t, waitTimeout, func() error {
		for _, n := range []*node{b, laggard} {
			if _, st, err := n.status(); err == nil && st.Role == "leader" {
				t.Fatalf("without %s, %s says %+v", a.id, n.id, st)
			}
		}
		if n := tries() - before; n < 4 {
			return fmt.Errorf("%s has stood for election %d times", laggard.id, n)
		}
		return nil
	})
	a.start()
	c.waitReady()
	c.converge()
	for _, n := range c.nodes {
		for i := range 20 {
			if e := n.get(t, "app", fmt.Sprint("k", i)); e.Value != fmt.Sprint(i) {
				t.Errorf("%s shows %+v", n.id, e)
			}
		}
	}
	a.waitForMembers(t, "node1", "node2", "node3")
	a.kill() // b's vote is worth something: without it there is no majority
	b.put(t, "app", "after", "x")
	a.start()
	c.waitReady()

	// Two have lost their disks, and the third one alone takes no writes.
	c.stop()
	b.wipe()
	laggard.wipe()
	for _, n := range c.nodes {
		n.start()
	}
	for _, n := range []*node{b, laggard} {
		n.waitForStatus(t, http.StatusServiceUnavailable, "node "+a.id+" has data")
	}
	if got, err := do("PUT", a.url+keyPath("app", "last"), adminKey, `{"value":"y"}`); err != nil || got.status != http.StatusServiceUnavailable {
		t.Errorf("a write at the node that is left: %v, %v", got, err)
	}
	a.kill() // while it starts again, say, the two are most of all nodes
	for _, n := range []*node{b, laggard} {
		n.waitForStatus(t, http.StatusServiceUnavailable, "another node had data")
	}

	// A backup brings them back, as in TestRestoredMembers. A copy of the directory does not: it would vote with what that node knew.
	c.stop()
	b.wipe()
	if err := os.CopyFS(b.data, os.DirFS(a.data)); err != nil {
		t.Fatal(err)
	}
	code, _, stderr := runNode(t, t.TempDir(), b.args...)
	if code != 1 || !strings.Contains(stderr, "holds the data of node "+a.id) {
		t.Errorf("a start with the data of %s: exit status %d, %s", a.id, code, stderr)
	}
	b.wipe()
}

// TestRemove: a leader can be removed, stays out with an empty directory until it is added again, and no change leaves fewer live voters than a quorum.
func TestRemove(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	gone, others := c.roles()
	beside := others[0]
	beside.put(t, "app", "k", "v")
	eventually(t, waitTimeout, func() error { // the cluster may still be adding a node
		a, err := do("DELETE", beside.url+"/api/v1/cluster/nodes/"+gone.id, adminKey, "")
		if err == nil && a.status != http.StatusNoContent && a.status != http.StatusNotFound {
			err = errors.New(a.String())
		}
		return err
	})
	left := []string{others[0].id, others[1].id}
	beside.waitForMembers(t, left...)
	gone.waitForStatus(t, http.StatusServiceUnavailable, "was removed")
	beside.wantMembershipError(t, "PUT", "nodes/"+gone.id, gone.memberBody(""), 409, "already has data")
	gone.kill()
	gone.start()
	gone.waitForStatus(t, http.StatusServiceUnavailable, "was removed")
	gone.kill()
	gone.wipe()
	gone.start()
	gone.waitForStatus(t, http.StatusServiceUnavailable, "confman node add "+gone.id)
	others[1].waitForMembers(t, left...)
	beside.addMember(t, gone, "")
	c.waitReady()
	beside.waitForMembers(t, "node1", "node2", "node3")

	// A leader gives its own vote away by its word to the next one.
	leader := c.leader()
	eventually(t, waitTimeout, func() error { // the connection to it may break when it steps down
		a, err := do("PUT", leader.url+"/api/v1/cluster/nodes/"+leader.id, adminKey, leader.memberBody(`,"voter":false`))
		if err != nil || a.status != http.StatusOK {
			return fmt.Errorf("a leader that is to lose its vote: %v, %v", a, err)
		}
		return nil
	})
	if got := c.leader(); got == leader {
		t.Errorf("%s leads without a vote", got.id)
	}
	beside.addMember(t, leader, "")
	c.waitReady()

	// A dead node loses its vote at once, so that it counts no more.
	leader, others = c.roles()
	others[0].kill()
	eventually(t, waitTimeout, func() error { // the one that lives must answer within a second
		a := leader.request(t, "PUT", "/api/v1/cluster/nodes/"+others[0].id, others[0].memberBody(`,"voter":false`))
		if a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`"voter":false`)) {
			return fmt.Errorf("a dead node that is to lose its vote: %v", a)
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
	// Forced, it is done when the dead one is back.
	if a := leader.request(t, "DELETE", "/api/v1/cluster/nodes/"+others[1].id+"?force", ""); a.status != http.StatusGatewayTimeout {
		t.Errorf("DELETE with ?force: %v, want 504, since no majority of those that are left is there", a)
	}
	others[1].kill()
	others[0].start()
	c.waitReady()
	left = []string{leader.id, others[0].id}
	slices.Sort(left)
	leader.waitForMembers(t, left...)
	if e := leader.lastEvent(t, ""); e.Action != "node.remove" || e.Key != others[1].id || e.Actor != "ops@test" || e.OldValue == nil || !strings.Contains(*e.OldValue, `"voter":true`) {
		t.Errorf("the trail has %s", e.raw)
	}
}

// TestMembersMistaken: what an operator with bad luck asks for. Nothing of it is done.
func TestMembersMistaken(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, withConfig("Cluster", "LowerElectionTimeout", 3*electionTimeout))
	c.expectedErrors = append(c.expectedErrors, "disk nearly full")
	c.writeNodeConfigs(func(n *node, doc map[string]any) {
		if n.id == "node1" {
			withConfig("Storage", "MinFreeMiB", 1<<30)(doc)
		}
	})
	other := startCluster(t, 1, withConfig("Cluster", "Secret", clusterSecret)) // of the same names, with the same secret
	c.start()
	eventually(t, waitTimeout, func() error { // for a node that takes deletes only does not go on leading
		if c.leader() == c.nodes[0] {
			return errors.New("node1 leads")
		}
		return nil
	})
	lone, leader, beside := other.nodes[0], c.leader(), c.nodes[1]
	if leader == beside {
		beside = c.nodes[2]
	}
	lone.put(t, "app", "k", "another")
	leader.put(t, "app", "k", "v")
	dead := &node{tb: t, id: "node9"}
	dead.assignNewPorts()
	for _, m := range []struct {
		at                 *node
		method, path, body string
		status             int
		part               string
	}{
		{leader, "PUT", "nodes/node9", dead.memberBody(""), 409, "cannot reach"},
		{leader, "PUT", "nodes/node9", beside.memberBody(""), 409, beside.id},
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
		{leader, "PUT", "nodes/" + beside.id, dead.memberBody(""), 409, "cannot reach"},
		{lone, "PUT", "nodes/node2", c.nodes[1].memberBody(""), 409, "single-node cluster"},
		{lone, "DELETE", "nodes/node1", "", 409, "last voter"},
	} {
		m.at.wantMembershipError(t, m.method, m.path, m.body, m.status, m.part)
	}
	leader.wantMembershipError(t, "PUT", "nodes/node1", lone.memberBody(""), 409, "another cluster")
	// A second node of the same id would confirm what the first one does not have.
	second := &node{tb: t, id: beside.id, cwd: c.dir, data: filepath.Join(c.dir, "second", beside.id), out: filepath.Join(c.dir, "second.out"), log: filepath.Join(c.dir, "second.log")}
	second.assignNewPorts()
	both := &cluster{tb: t, dir: t.TempDir(), doc: c.doc, nodes: []*node{second}}
	both.writeNodeConfigs(func(_ *node, doc map[string]any) {
		withConfig("Cluster", "Nodes", []any{leader.configEntry("127.0.0.1"), second.configEntry("127.0.0.1")})(doc)
		withConfig("Storage", "DataPath", filepath.Dir(second.data))(doc)
	})
	second.start()
	defer second.kill()
	second.waitForStatus(t, http.StatusServiceUnavailable, "another node at "+beside.raft)
	leader.waitForMembers(t, "node1", "node2", "node3")
	if rev := leader.clusterStatus(t).Revision; rev != 1 {
		t.Errorf("what was refused has left revision %d, want 1", rev)
	}
}

// TestDamagedPages turns one bit over in a state file. If it is in a record, its key included, by which bbolt finds its way to
// others, no reader gets a wrong answer: each is the right one or none. If it is in what a page says of its records, so that some of
// them may be missing, that holds for a store that is opened then, or the file is made again.
func TestDamagedPages(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	w := newTestStore(t, t.TempDir())
	for i := range 300 {
		w.apply(setCommand([]string{"app", "bpp", "cpp"}[i%3], fmt.Sprintf("k%03d", i/2), strings.Repeat(fmt.Sprint(i), 40)))
	}
	paths := []string{"/api/v1/config/app?limit=10000&", "/api/v1/config/cpp?limit=60&", "/api/v1/config/bpp?prefix=k1&", "/api/v1/namespaces?", "/api/v1/namespaces/bpp/keys?",
		"/api/v1/namespaces/bpp?", "/api/v1/audit/app?limit=1000&", "/api/v1/audit/cpp?limit=30&", "/api/v1/audit?limit=1000&", "/api/v1/audit?limit=20&since=270&",
		"/api/v1/verify?", "/api/v1/verify?from=100&to=200&", keyPath("bpp", "k400") + "?", "/api/v1/namespaces/nobody?"}
	for i := 0; i < 150; i += 9 {
		paths = append(paths, keyPath([]string{"app", "bpp", "cpp"}[i*2%3], fmt.Sprintf("k%03d", i))+"?")
	}
	cursors := regexp.MustCompile(`"nextCursor":"[^"]+"`)
	ask := func(st *store) (said []string) {
		s := newReadOnlyServer(&testStore{tb: t, st: st})
		for _, path := range paths {
			req, rec := httptest.NewRequest("GET", path+"stale", nil), httptest.NewRecorder()
			req.Header.Set("X-API-Key", adminKey)
			s.ServeHTTP(rec, req)
			body := cursors.ReplaceAllString(rec.Body.String(), "") // each holds the time of its list
			if rec.Code == http.StatusNotFound {
				body = "" // it has an id of its own
			}
			said = append(said, fmt.Sprint(rec.Code, " ", body))
		}
		return said
	}
	truth := ask(w.st)
	// Closed, the file holds the list of its free pages. Without that bbolt itself ends the process where it meets damage at the start.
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
	open := newTestStore(t, w.st.dir).st // it sees at once what is written to f
	// Where the pages begin, each with id[8] flags[2] count[2] overflow[4], and flags[4] pos[4] ksize[4] vsize[4] for each record.
	var leaves []int
	for page := 2 * 4096; page < len(good); page += 4096 {
		if head := good[page:]; binary.LittleEndian.Uint16(head[8:]) == 2 && binary.LittleEndian.Uint64(head) == uint64(page/4096) && head[10] > 0 {
			leaves = append(leaves, page)
		}
	}
	if len(leaves) < 20 {
		t.Fatalf("the file has %d leaf pages of 4096 bytes", len(leaves))
	}
	outcomes := map[string]int{}
	for round := range rounds(200, 20_000) {
		page, st, how := leaves[r.IntN(len(leaves))], open, "in use"
		records := page + 16 + 16*int(binary.LittleEndian.Uint16(good[page+10:]))
		at, bit := records+r.IntN(page+4096-records), r.IntN(8)
		if round%4 == 0 {
			at = page + r.IntN(records-page)
			bad := bytes.Clone(good)
			bad[at] ^= 1 << bit
			dir := t.TempDir()
			err := os.WriteFile(filepath.Join(dir, "state.db"), bad, 0o600)
			if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "state.mark"), []byte(markerClean), 0o600)); err != nil {
				t.Fatal(err)
			}
			if st, how, err = openStore(dir); err != nil {
				t.Fatalf("bit %d of byte %d: %v", bit, at, err)
			}
		} else if _, err := f.WriteAt([]byte{good[at] ^ 1<<bit}, int64(at)); err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(how, "rebuilding") {
			outcomes[how]++
		} else {
			outcome := how + ", never met"
			for i, said := range ask(st) {
				if strings.HasPrefix(said, "500 ") || strings.HasPrefix(said, `200 {"ok":false`) {
					outcome = how + ", refused to answer"
				} else if said != truth[i] {
					t.Errorf("bit %d of byte %d, %s: %s says %.200s, want %.200s", bit, at, how, paths[i], said, truth[i])
				}
			}
			outcomes[outcome]++
		}
		if st != open {
			st.db.Close()
		} else if _, err := f.WriteAt(good[at:at+1], int64(at)); err != nil {
			t.Fatal(err)
		}
	}
	t.Log(outcomes)
	if outcomes["in use, refused to answer"] == 0 || outcomes["rebuilding after damage"] == 0 {
		t.Error("some of the damage was never tried")
	}
}
