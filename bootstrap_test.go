package main

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestDecide: an empty node begins a cluster only if nobody can have data from before.
func TestDecide(t *testing.T) {
	t.Parallel()
	empty := report{Holds: holdsNothing}
	formed := report{Holds: holdsFormation}           // has begun the cluster, but not raft
	started := report{Holds: holdsFormation, Term: 1} // calls the members of its cluster
	data := report{Holds: holdsData, Term: 1}
	for _, c := range []struct {
		name    string
		s       survey
		reports []report // of node1, node2 and node3; one that holds "" does not answer
		want    beginning
		why     string
	}{
		{"alone at first", survey{}, []report{empty, {}, {}}, waitForOthers, "waiting until the other nodes"},
		{"alone for long", survey{isLate: true}, []report{empty, {}, {}}, waitForOthers, "waiting until the other nodes"},
		{"two at first", survey{}, []report{empty, empty, {}}, waitForOthers, "waiting until the other nodes"},
		{"two for long", survey{isLate: true}, []report{empty, empty, {}}, formCluster, ""},
		{"two for long, and the third one had data", survey{isLate: true, hadData: true}, []report{empty, empty, {}}, waitForOthers, "had data"},
		{"one has started, and the third one had data", survey{hadData: true}, []report{empty, started, {}}, waitForOthers, "had data"},
		{"all, and one had data", survey{hadData: true}, []report{empty, empty, empty}, formCluster, ""},
		{"all", survey{}, []report{empty, empty, empty}, formCluster, ""},
		{"all, and one is ahead", survey{}, []report{empty, formed, empty}, formCluster, ""},
		{"two, and one has started", survey{}, []report{empty, started, {}}, formCluster, ""},
		{"Bootstrap all, two for long", survey{needsAll: true, isLate: true}, []report{empty, empty, {}}, waitForOthers, "waiting for node3"},
		{"Bootstrap all, one has started", survey{needsAll: true}, []report{empty, started, {}}, waitForOthers, "waiting for node3"},
		{"Bootstrap all, peers are forming", survey{needsAll: true}, []report{empty, started, formed}, formCluster, ""},
		{"Bootstrap all, one has data", survey{needsAll: true}, []report{empty, {}, data}, askLeader, "node3 has data"},
		{"Bootstrap all, -join", survey{needsAll: true, joins: true}, []report{empty, empty, empty}, waitForOthers, "-join"},
		{"one has data", survey{isLate: true}, []report{empty, empty, data}, askLeader, "node3 has data"},
		{"one has data, one forms", survey{isCalled: true}, []report{empty, started, data}, askLeader, "node3 has data"},
		{"called by a stranger", survey{isCalled: true, isLate: true}, []report{empty, empty, empty}, waitForOthers, "not in Cluster.Nodes"},
		{"called by a listed node", survey{isCalled: true}, []report{empty, started, empty}, formCluster, ""},
		{"-join, all are empty", survey{joins: true, isLate: true}, []report{empty, empty, empty}, waitForOthers, "-join"},
		{"-join, one forms", survey{joins: true}, []report{empty, formed, empty}, askLeader, "node2 has data"},
		{"-join, one has data", survey{joins: true}, []report{empty, {}, data}, askLeader, "node3 has data"},
	} {
		c.s.reports = map[string]report{}
		for i, r := range c.reports {
			id := fmt.Sprint("node", i+1)
			c.s.listed = append(c.s.listed, id)
			if r.Holds != "" {
				c.s.reports[id] = r
			}
		}
		next, why := c.s.decide()
		if next != c.want || !strings.Contains(why, c.why) || (why == "") != (next == formCluster) {
			t.Errorf("%s: %v, %q; want %v, %q", c.name, next, why, c.want, c.why)
		}
	}
}

// TestLostDisks: a node that has lost its disk votes for nobody who lacks what it had acknowledged, and a majority of such nodes
// does not begin anew beside one that has data.
func TestLostDisks(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, quick)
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
	b.says(t, http.StatusServiceUnavailable, "node "+laggard.id+" has data")
	tries := func() int { return strings.Count(laggard.logged(), "entering candidate state") }
	before := tries()
	until(t, patience, func() error {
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
	c.ready()
	c.converge()
	for _, n := range c.nodes {
		for i := range 20 {
			if e := n.get(t, "app", fmt.Sprint("k", i)); e.Value != fmt.Sprint(i) {
				t.Errorf("%s shows %+v", n.id, e)
			}
		}
	}
	a.shows(t, "node1", "node2", "node3")
	a.kill() // b's vote is worth something: without it there is no majority
	b.put(t, "app", "after", "x")
	a.start()
	c.ready()

	// Two have lost their disks, and the third one alone takes no writes.
	c.stop()
	b.wipe()
	laggard.wipe()
	for _, n := range c.nodes {
		n.start()
	}
	for _, n := range []*node{b, laggard} {
		n.says(t, http.StatusServiceUnavailable, "node "+a.id+" has data")
	}
	if got, err := do("PUT", a.url+keyPath("app", "last"), adminKey, `{"value":"y"}`); err != nil || got.status != http.StatusServiceUnavailable {
		t.Errorf("a write at the node that is left: %v, %v", got, err)
	}
	a.kill() // while it starts again, say, the two are most of all nodes
	for _, n := range []*node{b, laggard} {
		n.says(t, http.StatusServiceUnavailable, "another node had data")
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

// TestFormationKills: nodes that are killed again and again while they begin a cluster have one in the end.
func TestFormationKills(t *testing.T) {
	t.Parallel()
	rng := seeded(t)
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
		c.ready()
		c.leader().put(t, "app", "k", "v")
		c.finish()
	}
}

// TestEmptyDirectory: a node that begins a cluster says that its directory was empty, because a volume may be missing.
func TestEmptyDirectory(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.stop()
	n.start()
	c.ready()
	if text := n.logged(); strings.Count(text, `level=WARN msg="the data directory was empty`) != 1 {
		t.Errorf("the log does not say once that the directory was empty:\n%s", text)
	}
}

// TestBootstrapAll checks that two nodes that lost their data wait for the third instead of
// forming a second cluster.
func TestBootstrapAll(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, quick, with("Cluster", "Bootstrap", "all"))
	c.nodes[0].put(t, "app", "k", "v")
	c.converge()
	c.stop()
	empty, survivor := c.nodes[:2], c.nodes[2]
	for _, n := range empty {
		n.wipe()
		n.start()
	}
	for _, n := range empty {
		n.says(t, http.StatusServiceUnavailable, `Cluster.Bootstrap is "all": waiting for node3;`)
	}
	survivor.start()
	for _, n := range empty {
		n.says(t, http.StatusServiceUnavailable, "node node3 has data")
	}
	c.stop()
}

// startSecondCluster writes oldKeys keys to a cluster, stops it, and lets node1 and node2 form a
// second cluster from empty directories. node3 stays down with the original data.
func startSecondCluster(t *testing.T, oldKeys int, edits ...edit) (*cluster, readyDoc) {
	t.Helper()
	c := startCluster(t, 3, append(edits, quick)...)
	c.expects = []string{"different history"}
	for i := range oldKeys {
		c.nodes[0].put(t, "old", fmt.Sprint("k", i), "v")
	}
	original := c.converge()
	c.stop()
	for _, n := range c.nodes[:2] {
		n.wipe()
		n.start()
	}
	c.ready()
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
			survivor.says(t, http.StatusServiceUnavailable, fmt.Sprintf(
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
			c.ready()
		})
	}
}

// TestSplitBrainWithoutWrites covers a second cluster that has no revision to compare yet.
func TestSplitBrainWithoutWrites(t *testing.T) {
	t.Parallel()
	c, _ := startSecondCluster(t, 3)
	survivor := c.nodes[2]
	survivor.setTerm(1)
	survivor.start()
	names(t, survivor.fails(t), "committed changes that the cluster lacks")
}

// TestFollowerAheadOfLeader checks that a follower stops if it has applied entries that its leader
// lacks, even though Raft sees no conflict between their logs.
func TestFollowerAheadOfLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, quick)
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
	c.ready()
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
	c.ready()
	ahead.setTerm(1) // so that it cannot depose the leader
	ahead.start()
	names(t, ahead.fails(t), "committed changes that the cluster lacks", "from its backup")
}

// TestElectionsUnderLoad checks that no healthy follower takes itself to be ahead of its leader.
func TestElectionsUnderLoad(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, quick, with("Cluster", "MaxStaleness", 100)) // a read index every 20 ms
	load := startLoad(c, 8)
	for i := range rounds(4, 40) {
		load.more(50)
		target := c.nodes[i%3]
		do("POST", target.url+"/api/v1/cluster/leader", adminKey, `{"node":"`+target.id+`"}`) // may lose a race with an election
	}
	load.check()
	if live := c.live(); len(live) != 3 {
		t.Errorf("only %d nodes are still running", len(live))
	}
}

// TestTampered checks that a replica with a modified state is isolated until it rejoins empty.
func TestTampered(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.nodes[0].put(t, "app", "k", "v")
	c.converge()
	c.expects = []string{"different history"}
	n := c.followers()[0]
	n.stop()
	before, err := os.ReadFile(filepath.Join(n.data, "state.db"))
	if err != nil {
		t.Fatal(err)
	}
	n.start()
	c.ready()
	c.nodes[0].put(t, "app", "k", "w")
	c.converge()
	n.stop()
	w := newWriter(t, n.data)
	index := w.st.at().index
	if err := w.st.Close(); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(n.data, "state.db"), string(before))
	w = newWriter(t, n.data)
	w.index = index - 1
	w.apply(set("app", "k", "tampered"))
	if err := w.st.Close(); err != nil {
		t.Fatal(err)
	}
	n.start()
	n.says(t, http.StatusServiceUnavailable, "has a different history at revision 2")
	n.stop()
	n.wipe()
	n.start()
	c.ready()
}

// restore makes the data of a node that does not run from a backup.
func (n *node) restore(tb testing.TB, backup string) {
	tb.Helper()
	n.wipe()
	if code, _, stderr := runNode(tb, tb.TempDir(), append(slices.Clone(n.args), "-restore", backup)...); code != 0 {
		tb.Fatal(stderr)
	}
}

// TestRestoredMembers: the other nodes come into a cluster that was made from a backup by themselves, with empty directories. A
// forgotten one that holds newer data than the backup neither comes in nor disturbs.
func TestRestoredMembers(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	first, forgotten, third := c.nodes[0], c.nodes[1], c.nodes[2]
	c.expects = []string{"the cluster before this one goes on"}
	first.put(t, "app", "k", "in the backup")
	backup := first.backup(t, "?consistent").file
	restore := func() {
		t.Helper()
		first.restore(t, backup)
		first.start()
		until(t, patience, first.ready)
	}
	first.put(t, "app", "k", "behind the backup")
	c.converge()
	c.stop()
	third.wipe()
	restore()
	forgotten.start()
	forgotten.says(t, http.StatusServiceUnavailable, "is of another cluster")
	first.shows(t, "node1", "node2-", "node3-")
	third.start()
	until(t, patience, third.ready)
	first.shows(t, "node1", "node2-", "node3")
	forgotten.kill()
	forgotten.wipe()
	forgotten.start()
	c.ready()
	first.shows(t, "node1", "node2", "node3")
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
	c.ready()
	third.shows(t, "node1", "node2", "node3")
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
	c.ready()
	third.put(t, "app", "k", "after the second restore")
}

// TestOldClusterGoesOn: one node is made from a backup while the others go on. It takes no changes and says why, whether they call it or only it can ask them,
// and after a restart too. When they are gone, it begins the new cluster, which they join with empty directories.
func TestOldClusterGoesOn(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.expects = []string{"the cluster before this one goes on"}
	restored, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
	second.put(t, "app", "k", "in the backup")
	backup := second.backup(t, "?consistent").file
	second.put(t, "app", "k", "behind the backup")
	usual := *restored

	// lists gives the restored node a file of its own with these nodes.
	lists := func(nodes ...*node) {
		alone := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: []*node{restored}}
		alone.own(func(_ *node, doc map[string]any) {
			var rows []any
			for _, n := range nodes {
				rows = append(rows, n.row("127.0.0.1"))
			}
			with("Cluster", "Nodes", rows)(doc)
		})
	}

	// givesWay starts the restored node and writes to it until it says who leads the old cluster.
	givesWay := func(way string) {
		t.Helper()
		restored.start()
		until(t, patience, func() error {
			a, err := do("PUT", restored.url+keyPath("app", "second"), adminKey, `{"value":"v"}`)
			if err == nil && a.status < 300 {
				t.Fatalf("%s: the restored node takes a change beside the others: %v", way, a)
			}
			code, st, err := restored.status()
			if err != nil || code != http.StatusServiceUnavailable || !strings.Contains(st.Reason, "still leads the cluster before it") {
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
			restored.move()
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
	until(t, patience, restored.ready)
	if e := restored.get(t, "app", "k"); e.Value != "in the backup" {
		t.Errorf("the new cluster begins with %+v", e)
	}
	restored.put(t, "app", "k", "new")
	until(t, patience, func() error { // so that the next start need not look again
		if text, err := os.ReadFile(filepath.Join(restored.data, "identity")); !strings.Contains(string(text), `"isOnly":true`) {
			return fmt.Errorf("the node does not note that it is the only one: %s (%v)", text, err)
		}
		return nil
	})
	for _, n := range []*node{second, third} {
		n.wipe()
		n.start()
	}
	c.ready()
}

// TestUnusedServer: a machine takes the place of a lost one, and its package has begun a server of its own there before it got the cluster's configuration.
// That takes no changes beside the cluster, and says what to do.
func TestUnusedServer(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.expects = []string{"the cluster before this one goes on", "refused a leader of another cluster", "different history"}
	lost := c.nodes[0]
	c.nodes[1].put(t, "app", "k", "v")
	lost.kill()
	lost.wipe()

	usual := lost.args
	alone := &cluster{tb: t, dir: c.dir, doc: c.doc, nodes: []*node{lost}}
	alone.own(func(n *node, doc map[string]any) { with("Cluster", "Nodes", []any{n.row("127.0.0.1")})(doc) })
	others := c.live()
	for _, n := range others {
		n.pause() // a node that they have called begins nothing
	}
	lost.start()
	until(t, patience, lost.ready)
	lost.put(t, "demo", "greeting", "hello")
	lost.stop()
	for _, n := range others {
		n.resume()
	}
	elected(t, others)

	lost.args = usual
	lost.start()
	lost.says(t, http.StatusServiceUnavailable, "this node has begun a cluster of its own, and node ")
	if a, err := do("PUT", lost.url+keyPath("app", "k"), adminKey, `{"value":"lost"}`); err == nil && a.status < 300 {
		t.Errorf("it takes a change beside the cluster: %v", a)
	}
	lost.kill()
	lost.wipe()
	lost.start()
	c.ready()
	if e := lost.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("in the place of the lost node there is %+v", e)
	}
}
