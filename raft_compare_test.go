package main

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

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

// TestRollingUpgradeAndRollback checks that the history check admits the previous release, in both
// directions, and that it refuses a cluster of that release with a different history.
func TestRollingUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	previous := older(t)
	c := newCluster(t, 3, quick)
	c.expects = []string{"level=ERROR"} // the previous release logs Raft's warnings as errors
	for _, n := range c.nodes {
		n.exe = previous
	}
	c.start()
	for _, exe := range []string{"", previous} {
		for _, n := range c.nodes {
			n.stop()
			elected(t, c.live()).put(t, "app", n.id, "while it is down"+exe)
			n.exe = exe
			n.start()
			c.ready()
			c.converge()
		}
	}
	for _, n := range c.nodes {
		if strings.Contains(n.logged(), "different history") {
			t.Errorf("%s refused a peer of its own cluster", n.id)
		}
	}

	original := c.converge()
	c.stop()
	for _, n := range c.nodes[:2] {
		n.wipe()
		n.start()
	}
	c.ready()
	for i := range 9 {
		c.nodes[0].put(t, "new", fmt.Sprint("k", i), "v")
	}
	c.converge()
	survivor := c.nodes[2]
	survivor.exe = ""
	survivor.start()
	survivor.says(t, http.StatusServiceUnavailable, "revision 9 (key count unknown)")
	if _, st, err := survivor.status(); err != nil || st.Hash != original.Hash {
		t.Errorf("the survivor's data changed: %+v, %v", st, err)
	}
	survivor.stop()
}

// TestTampered checks that a replica with a modified state is isolated until it rejoins empty.
func TestTampered(t *testing.T) {
	notShort(t)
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
