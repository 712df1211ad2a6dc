// Tests of bootstrapping and split-brain protection.

package main

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// TestBootstrapDecision checks that an empty node bootstraps only if no node can have older data.
func TestBootstrapDecision(t *testing.T) {
	t.Parallel()
	empty := nodeStatus{Holds: holdsNothing}
	formed := nodeStatus{Holds: holdsFormation}           // bootstrapped, but Raft has not started
	started := nodeStatus{Holds: holdsFormation, Term: 1} // dials the members of its cluster
	data := nodeStatus{Holds: holdsData, Term: 1}
	for _, c := range []struct {
		name     string
		s        survey
		statuses []nodeStatus // of node1 to node3; the zero value means no response
		want     bootstrapAction
		reason   string
	}{
		{"alone at first", survey{}, []nodeStatus{empty, {}, {}}, waitForPeers, "waiting for the other nodes"},
		{"alone after the grace period", survey{graceExpired: true}, []nodeStatus{empty, {}, {}}, waitForPeers, "waiting for the other nodes"},
		{"two at first", survey{}, []nodeStatus{empty, empty, {}}, waitForPeers, "waiting for the other nodes"},
		{"two after the grace period", survey{graceExpired: true}, []nodeStatus{empty, empty, {}}, bootstrapCluster, ""},
		{"two after the grace period, and the third one had data", survey{graceExpired: true, sawData: true}, []nodeStatus{empty, empty, {}}, waitForPeers, "had data"},
		{"one has started, and the third one had data", survey{sawData: true}, []nodeStatus{empty, started, {}}, waitForPeers, "had data"},
		{"all, and one had data", survey{sawData: true}, []nodeStatus{empty, empty, empty}, bootstrapCluster, ""},
		{"all", survey{}, []nodeStatus{empty, empty, empty}, bootstrapCluster, ""},
		{"all, and one is ahead", survey{}, []nodeStatus{empty, formed, empty}, bootstrapCluster, ""},
		{"two, and one has started", survey{}, []nodeStatus{empty, started, {}}, bootstrapCluster, ""},
		{"Bootstrap all, two after the grace period", survey{requireAll: true, graceExpired: true}, []nodeStatus{empty, empty, {}}, waitForPeers, "waiting for node3"},
		{"Bootstrap all, one has started", survey{requireAll: true}, []nodeStatus{empty, started, {}}, waitForPeers, "waiting for node3"},
		{"Bootstrap all, peers are bootstrapping", survey{requireAll: true}, []nodeStatus{empty, started, formed}, bootstrapCluster, ""},
		{"Bootstrap all, one has data", survey{requireAll: true}, []nodeStatus{empty, {}, data}, joinCluster, "node3 has data"},
		{"Bootstrap all, -join", survey{requireAll: true, joinOnly: true}, []nodeStatus{empty, empty, empty}, waitForPeers, "-join"},
		{"one has data", survey{graceExpired: true}, []nodeStatus{empty, empty, data}, joinCluster, "node3 has data"},
		{"one has data, one is bootstrapping", survey{contacted: true}, []nodeStatus{empty, started, data}, joinCluster, "node3 has data"},
		{"dialed by an unlisted node", survey{contacted: true, graceExpired: true}, []nodeStatus{empty, empty, empty}, waitForPeers, "not in Cluster.Nodes"},
		{"dialed by a listed node", survey{contacted: true}, []nodeStatus{empty, started, empty}, bootstrapCluster, ""},
		{"-join, all are empty", survey{joinOnly: true, graceExpired: true}, []nodeStatus{empty, empty, empty}, waitForPeers, "-join"},
		{"-join, one is bootstrapping", survey{joinOnly: true}, []nodeStatus{empty, formed, empty}, joinCluster, "node2 has data"},
		{"-join, one has data", survey{joinOnly: true}, []nodeStatus{empty, {}, data}, joinCluster, "node3 has data"},
	} {
		c.s.statuses = map[string]nodeStatus{}
		for i, r := range c.statuses {
			id := fmt.Sprint("node", i+1)
			c.s.configured = append(c.s.configured, id)
			if r.Holds != "" {
				c.s.statuses[id] = r
			}
		}
		next, reason := c.s.decide()
		if next != c.want || !strings.Contains(reason, c.reason) || (reason == "") != (next == bootstrapCluster) {
			t.Errorf("%s: got %v, %q; want %v, %q", c.name, next, reason, c.want, c.reason)
		}
	}
}

// TestEmptyDirectoryWarning checks that only the first start warns about an empty data directory,
// which may mean that a volume is not mounted.
func TestEmptyDirectoryWarning(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.stop()
	n.start()
	c.waitReady()
	if text := n.logOutput(); strings.Count(text, `level=WARN msg="the data directory was empty`) != 1 {
		t.Errorf("want one warning about the empty directory, got log:\n%s", text)
	}
}

// TestBootstrapAll checks that two nodes that lost their data wait for the third instead of
// forming a second cluster.
func TestBootstrapAll(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections, withConfig("Cluster", "Bootstrap", "all"))
	c.nodes[0].put(t, "app", "k", "v")
	c.converge()
	c.stop()
	empty, survivor := c.nodes[:2], c.nodes[2]
	for _, n := range empty {
		n.wipe()
		n.start()
	}
	for _, n := range empty {
		n.waitForStatus(t, http.StatusServiceUnavailable, `Cluster.Bootstrap is "all": waiting for node3;`)
	}
	survivor.start()
	for _, n := range empty {
		n.waitForStatus(t, http.StatusServiceUnavailable, "node node3 has data")
	}
	c.stop()
}
