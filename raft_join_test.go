package main

import (
	"fmt"
	"net/http"
	"os"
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

// TestOldFiles: two nodes of three, whose files do not list the two that came later, lose their disks while the third is away. They
// are a majority of their files, and begin no new cluster beside the one that calls them.
func TestOldFiles(t *testing.T) {
	long(t)
	t.Parallel()
	c := startCluster(t, 3)
	first := c.nodes[0]
	for _, id := range []string{"node4", "node5"} {
		first.add(t, c.newcomer(id, c.nodes[2]), "")
	}
	first.shows(t, "node1", "node2", "node3", "node4", "node5")
	first.put(t, "app", "k", "v")
	c.converge()
	for _, n := range c.nodes[:3] {
		n.kill()
	}
	for _, n := range c.nodes[:2] {
		n.wipe()
		n.start()
	}
	first.says(t, http.StatusServiceUnavailable, "counts this one as a member")
	time.Sleep(formMoment + time.Second) // what must not happen has no bell
	if text := first.logged(); strings.Count(text, "forming a new cluster") != 1 {
		t.Fatal("node1 begins a cluster of its own")
	}
	c.nodes[2].start()
	c.ready()
	first.shows(t, "node1", "node2", "node3", "node4", "node5")
	if e := first.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("%+v", e)
	}
}

// TestFormationKills: nodes that are killed again and again while they begin a cluster have one in the end.
func TestFormationKills(t *testing.T) {
	notShort(t)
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
