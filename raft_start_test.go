package main

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/hashicorp/raft"
)

// TestLeaderChanges: a leader that is heard again after a pause is no new one.
func TestLeaderChanges(t *testing.T) {
	t.Parallel()
	changes := metrics.NewSet().NewCounter("changes")
	observe := countLeaders(changes)
	for _, leader := range []raft.ServerID{"node1", "", "node1", "", "node2", "node1"} {
		if observe(&raft.Observation{Data: raft.LeaderObservation{LeaderID: leader}}) {
			t.Error("an observation is let through")
		}
	}
	observe(&raft.Observation{Data: raft.Follower})
	if got := changes.Get(); got != 3 {
		t.Errorf("%d changes are counted, want 3: node1, node2 and node1", got)
	}
}

// TestNormalStop: nodes that are stopped and started again leave no line with ERROR, neither in their own log nor in those of the others, so that an alert can
// watch all of them.
func TestNormalStop(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for _, n := range c.nodes {
		n.stop()
		_, last, _ := strings.Cut(n.logged(), `msg="shutting down"`)
		if strings.Contains(last, "closed network connection") {
			t.Errorf("%s complains that it has closed its own connections: %s", n.id, last)
		}
		n.start()
		c.ready()
	}
	c.stop()
	for _, n := range c.nodes {
		for line := range strings.Lines(n.logged()) {
			if strings.Contains(line, "level=ERROR") {
				t.Errorf("%s logs an error: %s", n.id, line)
			}
		}
	}
}

// TestFailedTaskStopsNode checks that the error of a background task stops the node.
func TestFailedTaskStopsNode(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := ln.Addr().(*net.TCPAddr).Port
	cfg := defaults()
	cfg.Cluster.NodeId = "node1"
	cfg.Cluster.Nodes = []nodeConfig{{Id: "node1", Address: "127.0.0.1", RaftPort: port}}
	st := newWriter(t, t.TempDir()).st
	log := slog.New(slog.DiscardHandler)
	halted := make(chan error, 16)
	n, err := startNode(cfg, st, newDisk(st.dir, 1, log, func(err error) { halted <- err }), ln, nil, log)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	until(t, patience, func() error {
		if !n.leads() {
			return errors.New("not the leader yet")
		}
		return nil
	})

	n.network.Close() // fails the task that serves peer requests
	select {
	case err := <-halted:
		names(t, err.Error(), "background task")
	case <-time.After(patience):
		t.Error("the node continues without the task")
	}
}
