package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// writeNodeConfigs gives each node a configuration file of its own, after f has changed it.
func (c *cluster) writeNodeConfigs(f func(n *node, doc map[string]any)) {
	c.tb.Helper()
	text, err := json.Marshal(c.doc)
	if err != nil {
		c.tb.Fatal(err)
	}
	for _, n := range c.nodes {
		var doc map[string]any
		if err := json.Unmarshal(text, &doc); err != nil {
			c.tb.Fatal(err)
		}
		f(n, doc)
		own, err := json.Marshal(doc)
		path := filepath.Join(c.dir, n.id+".json")
		if err := errors.Join(err, os.WriteFile(path, own, 0o600)); err != nil {
			c.tb.Fatal(err)
		}
		n.args = []string{"-config", path, "-node", n.id}
	}
}

// ports returns the ports of a node.
func (n *node) ports() (api, raft int) {
	_, a, _ := strings.Cut(n.api, ":")
	_, r, _ := strings.Cut(n.raft, ":")
	api, _ = strconv.Atoi(a)
	raft, _ = strconv.Atoi(r)
	return api, raft
}

// assignNewPorts gives a node other ports. Its configuration is to say so.
func (n *node) assignNewPorts() {
	n.tb.Helper()
	api, raft := freePort(n.tb), freePort(n.tb)
	n.api, n.raft = fmt.Sprintf("127.0.0.1:%d", api), fmt.Sprintf("127.0.0.1:%d", raft)
	n.url = "http://" + n.api
}

// configEntry is what a configuration file says of a node.
func (n *node) configEntry(address string) map[string]any {
	api, raft := n.ports()
	return map[string]any{"Id": n.id, "Address": address, "ApiPort": api, "RaftPort": raft}
}

// memberBody is what a PUT says of a node; more are members behind.
func (n *node) memberBody(more string) string {
	api, raft := n.ports()
	return fmt.Sprintf(`{"address":"127.0.0.1","apiPort":%d,"raftPort":%d%s}`, api, raft, more)
}

// startJoiningNode starts a node with -join and a file that lists itself and one node of the cluster. It belongs to c.nodes from now on.
func (c *cluster) startJoiningNode(id string, beside *node) *node {
	c.tb.Helper()
	n := &node{
		tb: c.tb, id: id, data: filepath.Join(filepath.Dir(beside.data), id), cwd: c.dir,
		out: filepath.Join(c.dir, id+".out"), log: filepath.Join(c.dir, id+".log"),
	}
	n.assignNewPorts()
	alone := &cluster{tb: c.tb, dir: c.dir, doc: c.doc, nodes: []*node{n}}
	alone.writeNodeConfigs(func(_ *node, doc map[string]any) {
		withConfig("Cluster", "Nodes", []any{beside.configEntry("127.0.0.1"), n.configEntry("127.0.0.1")})(doc)
	})
	n.args = append(n.args, "-join")
	c.nodes = append(slices.Clone(c.nodes), n)
	n.start()
	n.waitForStatus(c.tb, http.StatusServiceUnavailable, "PUT /api/v1/cluster/nodes/"+id+" "+n.memberBody(""))
	return n
}

// waitForStatus waits until a node has this status, and a reason that holds part.
func (n *node) waitForStatus(tb testing.TB, status int, part string) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		if code, st, err := n.status(); err != nil || code != status || !strings.Contains(st.Reason, part) {
			return fmt.Errorf("%s is %d %+v (%v), want %d and the reason %q", n.id, code, st, err, status, part)
		}
		return nil
	})
}

// wipe empties the directory of a node that does not run.
func (n *node) wipe() {
	n.tb.Helper()
	if err := os.RemoveAll(n.data); err != nil {
		n.tb.Fatal(err)
	}
}

// clusterDoc is the answer of GET /api/v1/cluster.
type clusterDoc struct {
	LeaderID       string
	Term, Revision uint64
	Nodes          []nodeRowDoc
}

type nodeRowDoc struct {
	ID, Address, Role, Hash, Version          string
	APIPort, RaftPort                         int
	Voter                                     bool
	Revision                                  uint64
	StalenessMs, LastContactMs, DiskFreeBytes int64
}

// clusterStatus asks a node who belongs to the cluster.
func (n *node) clusterStatus(tb testing.TB) (doc clusterDoc) {
	tb.Helper()
	a, err := do("GET", n.url+"/api/v1/cluster", readerKey, "")
	if err != nil || a.status != http.StatusOK {
		tb.Fatalf("GET /api/v1/cluster at %s: %v, %v", n.id, a, err)
	}
	if err := json.Unmarshal(a.body, &doc); err != nil {
		tb.Fatal(err)
	}
	return doc
}

// waitForMembers waits until a node lists these members and no others. Those that end in - have no vote.
func (n *node) waitForMembers(tb testing.TB, want ...string) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		var got []string
		for _, row := range n.clusterStatus(tb).Nodes {
			if !row.Voter {
				row.ID += "-"
			}
			got = append(got, row.ID)
		}
		if !slices.Equal(want, got) {
			return fmt.Errorf("%s lists the members %q, want %q", n.id, got, want)
		}
		return nil
	})
}

// addMember makes a node a member by a request to n; more are members of the body.
func (n *node) addMember(tb testing.TB, which *node, more string) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		a := n.request(tb, "PUT", "/api/v1/cluster/nodes/"+which.id, which.memberBody(more))
		if a.status == http.StatusGatewayTimeout {
			return errors.New(a.String())
		}
		if a.status != http.StatusCreated && a.status != http.StatusOK {
			tb.Fatalf("PUT of %s at %s: %v", which.id, n.id, a)
		}
		return nil
	})
}

// moveLeader makes a node the leader by a request to n.
func (n *node) moveLeader(tb testing.TB, which *node) {
	tb.Helper()
	var a *httpResponse
	eventually(tb, waitTimeout, func() error { // on a busy machine it may not take over in time
		a = n.request(tb, "POST", "/api/v1/cluster/leader", `{"node":"`+which.id+`"}`)
		if a.status >= 500 {
			return fmt.Errorf("POST leader %s at %s: %v", which.id, n.id, a)
		}
		return nil
	})
	if a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`{"leaderId":"`+which.id+`","term":`)) {
		tb.Fatalf("POST leader %s at %s: %v", which.id, n.id, a)
	}
}

// wantMembershipError expects that a change of the members is refused with a status and a detail that holds part, and that nothing was done.
func (n *node) wantMembershipError(tb testing.TB, method, path, body string, status int, part string) {
	tb.Helper()
	a := n.request(tb, method, "/api/v1/cluster/"+path, body)
	if a.status != status || !bytes.Contains(a.body, []byte(part)) || !bytes.Contains(a.body, []byte(`"outcome":"not-applied"`)) {
		tb.Errorf("%s %s %s at %s: %v, want %d with %q", method, path, body, n.id, a, status, part)
	}
}

// TestJoinCluster: a new node waits for its PUT, is a replica for as long as it is told to be one, votes and leads when it may. All nodes
// know where it is, after a restart of all as well, though their files do not.
func TestJoinCluster(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	leader, followers := c.roles()
	beside := followers[0]
	leader.put(t, "app", "k", "v")
	fourth := c.startJoiningNode("node4", beside)
	leader.wantMembershipError(t, "PUT", "nodes/node5", fourth.memberBody(""), 409, "node4") // it does not answer under that name
	beside.addMember(t, fourth, `,"voter":false`)
	fourth.waitForStatus(t, http.StatusOK, "")
	if e := fourth.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("the replica shows %+v", e)
	}
	fourth.put(t, "app", "k", "w") // which goes to the leader
	leader.wantMembershipError(t, "POST", "leader", `{"node":"node4"}`, 409, "vote")

	// Whoever has lost its disk gets its vote back, and the replica still has none. This is so for a replica that has lost its disk, too.
	for _, n := range []*node{fourth, beside} {
		n.kill()
		n.wipe()
		n.start()
		n.waitForStatus(t, http.StatusOK, "")
		c.converge()
	}
	for _, n := range c.nodes {
		n.waitForMembers(t, "node1", "node2", "node3", "node4-")
	}

	began := time.Now()
	if a := beside.request(t, "PUT", "/api/v1/cluster/nodes/node4", fourth.memberBody("")); a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`"voter":true`)) && time.Since(began) < 3*time.Second {
		t.Errorf("the answer does not wait for the vote: %v", a)
	}
	leader.waitForMembers(t, "node1", "node2", "node3", "node4")
	before := leader.clusterStatus(t).Revision
	beside.addMember(t, fourth, "") // there is nothing to change
	beside.addMember(t, leader, "")
	if after := leader.clusterStatus(t).Revision; after != before {
		t.Errorf("a PUT that changes nothing made revision %d of %d", after, before)
	}

	c.stop()
	c.configure(withConfig("Cluster", "Forward", false))
	c.start()
	if c.leader() == fourth {
		fourth.moveLeader(t, beside)
	}
	c.leader().moveLeader(t, fourth)
	fourth.moveLeader(t, fourth) // it leads already
	if got := c.leader(); got != fourth {
		t.Fatalf("%s leads, not node4", got.id)
	}
	for _, n := range c.nodes {
		eventually(t, waitTimeout, func() error { // a node that does not answer within a second is shown without what it says
			doc := n.clusterStatus(t)
			if len(doc.Nodes) != 4 || doc.LeaderID != "node4" {
				return fmt.Errorf("%s shows %+v", n.id, doc)
			}
			for i, row := range doc.Nodes {
				at := c.nodes[i]
				if row.ID != at.id || hostPort(row.Address, row.APIPort) != at.api || hostPort(row.Address, row.RaftPort) != at.raft || !row.Voter ||
					row.Role != "leader" && row.Role != "follower" || row.Version == "" || row.DiskFreeBytes <= 0 || len(row.Hash) != 64 || row.LastContactMs < 0 {
					return fmt.Errorf("%s shows %+v for %s", n.id, row, at.id)
				}
			}
			return nil
		})
		if _, st, err := n.status(); err != nil || st.Leader != fourth.url {
			t.Errorf("/health/ready of %s names the leader %q, want %q (%v)", n.id, st.Leader, fourth.url, err)
		}
		if n == fourth {
			continue
		}
		path := "/api/v1/config/app/db%2Fhost/%C3%A4?raw&type=number"
		if a, err := do("PUT", n.url+path, adminKey, "1", "Host", "elsewhere.example"); err != nil || a.status != http.StatusTemporaryRedirect ||
			a.slug() != "not-leader" || a.header.Get("Location") != fourth.url+path {
			t.Errorf("a write at %s: %v, %v, want a redirect to %s", n.id, a, err, fourth.url)
		}
	}

	c.converge()
	var said []string
	for _, e := range leader.auditLog(t, "") {
		if e.Namespace != "" || e.Key != "node4" {
			continue
		}
		line := e.Action + " " + e.Key + " " + e.Actor + " " + e.Source
		if e.Action != "leader.move" || !slices.Contains(said, line) { // a leader that does not take over in time is asked again
			said = append(said, line)
		}
	}
	want := []string{"node.add node4", "node.add node4", "leader.move node4"}
	for i := range want {
		want[i] += " ops@test 127.0.0.1"
	}
	if d := cmp.Diff(want, said); d != "" {
		t.Errorf("the trail (-want +got):\n%s", d)
	}
}

// TestGrowSingleNode: a cluster of one node takes in others when its file lists them, with empty directories and without a request. It says what is missing.
func TestGrowSingleNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	one, two, three := c.nodes[0], c.nodes[1], c.nodes[2]
	c.writeNodeConfigs(func(n *node, doc map[string]any) {
		if n == one {
			withConfig("Cluster", "Nodes", []any{one.configEntry("127.0.0.1")})(doc)
		}
	})
	one.start()
	eventually(t, waitTimeout, one.checkReady)
	one.put(t, "app", "k", "v")
	two.args = append(two.args, "-join")
	two.start()
	two.waitForStatus(t, http.StatusServiceUnavailable, "add it with PUT")
	one.wantMembershipError(t, "PUT", "nodes/"+two.id, two.memberBody(""), 409, "Cluster.Nodes")
	one.stop()
	two.stop()

	c.writeNodeConfigs(func(*node, map[string]any) {})
	one.start()
	eventually(t, waitTimeout, func() error {
		if log := one.logOutput(); !strings.Contains(log, "node2 and node3 are listed, but are no members yet: start them with empty directories") {
			return fmt.Errorf("%s does not say who is missing", one.id)
		}
		return nil
	})
	if log := one.logOutput(); strings.Contains(log, "does not list the cluster's members") {
		t.Errorf("%s complains of a file that is right: %s", one.id, log)
	}
	two.start()
	three.start()
	c.waitReady()
	one.waitForMembers(t, "node1", "node2", "node3")
	if e := three.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("a new node shows %+v", e)
	}
}
