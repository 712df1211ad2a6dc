package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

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
	notShort(t)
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
	notShort(t)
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
	notShort(t)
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
