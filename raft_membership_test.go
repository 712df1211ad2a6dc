// Tests of who belongs to a cluster: bootstrapping, split-brain protection, adding nodes and
// transferring leadership.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// assignNewPorts moves a node to free ports. The caller must update its configuration.
func (n *node) assignNewPorts() {
	n.tb.Helper()
	api, raft := freePort(n.tb), freePort(n.tb)
	n.api, n.raft = fmt.Sprintf("127.0.0.1:%d", api), fmt.Sprintf("127.0.0.1:%d", raft)
	n.url = "http://" + n.api
}

// memberBody returns the body of the PUT that adds the node. extra holds additional JSON fields.
func (n *node) memberBody(extra string) string {
	api, raft := n.ports()
	return fmt.Sprintf(`{"address":"127.0.0.1","apiPort":%d,"raftPort":%d%s}`, api, raft, extra)
}

// memberAddress returns the node's address as "confman node add" expects it.
func (n *node) memberAddress() string {
	api, raft := n.ports()
	return fmt.Sprintf("127.0.0.1:%d:%d", api, raft)
}

// startJoiningNode starts a node with -join and a configuration that lists only itself and peer,
// and appends it to c.nodes.
func (c *cluster) startJoiningNode(id string, peer *node) *node {
	c.tb.Helper()
	n := &node{
		tb: c.tb, id: id, data: filepath.Join(filepath.Dir(peer.data), id), cwd: c.dir,
		out: filepath.Join(c.dir, id+".out"), log: filepath.Join(c.dir, id+".log"),
	}
	n.assignNewPorts()
	single := &cluster{tb: c.tb, dir: c.dir, doc: c.doc, nodes: []*node{n}}
	single.writeNodeConfigs(func(_ *node, doc map[string]any) {
		withConfig("Cluster", "Nodes", []any{peer.configEntry("127.0.0.1"), n.configEntry("127.0.0.1")})(doc)
	})
	n.args = append(n.args, "-join")
	c.nodes = append(slices.Clone(c.nodes), n)
	n.start()
	n.waitForStatus(c.tb, http.StatusServiceUnavailable, "confman node add "+id+" "+n.memberAddress())
	return n
}

// clusterDoc is the response of GET /api/v1/cluster.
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

// addMember adds target to the cluster through n. extra is passed to memberBody.
func (n *node) addMember(tb testing.TB, target *node, extra string) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		a := n.request(tb, "PUT", "/api/v1/cluster/nodes/"+target.id, target.memberBody(extra))
		if a.status == http.StatusGatewayTimeout {
			return errors.New(a.String())
		}
		if a.status != http.StatusCreated && a.status != http.StatusOK {
			tb.Fatalf("PUT of %s at %s: %v", target.id, n.id, a)
		}
		return nil
	})
}

// wantMembershipError checks that a membership request is rejected as not applied, with the given
// status and a body that contains part.
func (n *node) wantMembershipError(tb testing.TB, method, path, body string, status int, part string) {
	tb.Helper()
	a := n.request(tb, method, "/api/v1/cluster/"+path, body)
	if a.status != status || !bytes.Contains(a.body, []byte(part)) || !bytes.Contains(a.body, []byte(`"outcome":"not-applied"`)) {
		tb.Errorf("%s %s %s at %s: got %v, want %d with %q", method, path, body, n.id, a, status, part)
	}
}

// TestRemovalOutlivesRetention checks that a removed node is not admitted again after the event of
// its removal has been trimmed, although the leader's configuration file still lists it.
func TestRemovalOutlivesRetention(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, func(doc map[string]any) { doc["Audit"] = map[string]any{"KeepEvents": 200} })
	leader, followers := c.roles()
	removed := followers[0]
	if resp := leader.request(t, "DELETE", "/api/v1/cluster/nodes/"+removed.id, ""); resp.status != http.StatusNoContent {
		t.Fatal(resp)
	}
	removed.kill()
	removed.wipe()
	removal := leader.auditLog(t, "")[0].Revision
	for i := range 8 {
		var pairs []string
		for k := range 100 {
			pairs = append(pairs, fmt.Sprintf(`"k%d":%d`, k, i))
		}
		leader.patch(t, "app", "{"+strings.Join(pairs, ",")+"}")
	}
	eventually(t, waitTimeout, func() error {
		if first := leader.auditLog(t, "")[0]; first.Revision <= removal+1 {
			return errors.New("the removal has not been trimmed yet")
		}
		return nil
	})

	leader.stop() // so that it forgets what it has cached
	leader.start()
	c.waitReady()
	removed.start()
	removed.waitForStatus(t, http.StatusServiceUnavailable, "this node is not a member")
	leader.addMember(t, removed, "")
	c.waitReady()
}

// TestJoinCluster checks that a new node waits to be added, stays a replica until it is promoted,
// and can then become the leader. All nodes must remember its address across a full restart,
// although their configuration files do not list it.
func TestJoinCluster(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	leader, followers := c.roles()
	peer := followers[0]
	leader.put(t, "app", "k", "v")
	fourth := c.startJoiningNode("node4", peer)
	leader.wantMembershipError(t, "PUT", "nodes/node5", fourth.memberBody(""), 409, "node4") // the node at that address has another ID
	peer.addMember(t, fourth, `,"voter":false`)
	fourth.waitForStatus(t, http.StatusOK, "")
	if e := fourth.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("read from the replica: got %+v, want v", e)
	}
	fourth.put(t, "app", "k", "w") // forwarded to the leader
	leader.wantMembershipError(t, "POST", "leader", `{"node":"node4"}`, 409, "vote")

	// After losing its disk, a voter regains its vote and a replica remains a replica.
	for _, n := range []*node{fourth, peer} {
		n.kill()
		n.wipe()
		n.start()
		n.waitForStatus(t, http.StatusOK, "")
		c.converge()
	}
	for _, n := range c.nodes {
		n.waitForMembers(t, "node1", "node2", "node3", "node4-")
	}

	start := time.Now()
	resp := peer.request(t, "PUT", "/api/v1/cluster/nodes/node4", fourth.memberBody(""))
	returnedEarly := !bytes.Contains(resp.body, []byte(`"voter":true`)) && time.Since(start) < 3*time.Second
	if resp.status != http.StatusOK || returnedEarly {
		t.Errorf("got %v, want a response that waits for the promotion", resp)
	}
	leader.waitForMembers(t, "node1", "node2", "node3", "node4")
	before := leader.clusterStatus(t).Revision
	peer.addMember(t, fourth, "") // no-op
	peer.addMember(t, leader, "")
	if after := leader.clusterStatus(t).Revision; after != before {
		t.Errorf("after no-op PUTs: got revision %d, want %d", after, before)
	}

	c.stop()
	c.configure(withConfig("Cluster", "Forward", false))
	c.start()
	if c.leader() == fourth {
		fourth.moveLeader(t, peer)
	}
	c.leader().moveLeader(t, fourth)
	fourth.moveLeader(t, fourth) // already the leader
	if got := c.leader(); got != fourth {
		t.Fatalf("got leader %s, want node4", got.id)
	}
	for _, n := range c.nodes {
		eventually(t, waitTimeout, func() error { // a node that takes over a second is listed as unreachable
			doc := n.clusterStatus(t)
			if len(doc.Nodes) != 4 || doc.LeaderID != "node4" {
				return fmt.Errorf("%s: got %+v, want four nodes led by node4", n.id, doc)
			}
			for i, row := range doc.Nodes {
				expected := c.nodes[i]
				matches := row.ID == expected.id && row.Voter &&
					hostPort(row.Address, row.APIPort) == expected.api && hostPort(row.Address, row.RaftPort) == expected.raft
				complete := (row.Role == "leader" || row.Role == "follower") && row.Version != "" &&
					row.DiskFreeBytes > 0 && len(row.Hash) == 64 && row.LastContactMs >= 0
				if !matches || !complete {
					return fmt.Errorf("%s: got %+v, want the full status of %s", n.id, row, expected.id)
				}
			}
			return nil
		})
		if _, st, err := n.status(); err != nil || st.Leader != fourth.url {
			t.Errorf("/health/ready of %s: got leader %q, want %q (%v)", n.id, st.Leader, fourth.url, err)
		}
		if n == fourth {
			continue
		}
		path := "/api/v1/config/app/db%2Fhost/%C3%A4?raw&type=number"
		if a, err := do("PUT", n.url+path, adminKey, "1", "Host", "elsewhere.example"); err != nil || a.status != http.StatusTemporaryRedirect ||
			a.slug() != "not-leader" || a.header.Get("Location") != fourth.url+path {
			t.Errorf("write to %s: got %v, %v, want a redirect to %s", n.id, a, err, fourth.url)
		}
	}

	c.converge()
	var events []string
	for _, e := range leader.auditLog(t, "") {
		if e.Namespace != "" || e.Key != "node4" {
			continue
		}
		line := e.Action + " " + e.Key + " " + e.Actor + " " + e.Source
		if e.Action != "leader.move" || !slices.Contains(events, line) { // a transfer that timed out is retried
			events = append(events, line)
		}
	}
	want := []string{"node.add node4", "node.add node4", "leader.move node4"}
	for i := range want {
		want[i] += " ops@test 127.0.0.1"
	}
	if d := cmp.Diff(want, events); d != "" {
		t.Errorf("audit log (-want +got):\n%s", d)
	}
}

// TestGrowSingleNode checks that a single node admits empty nodes without an API request once its
// configuration lists them, and reports which ones have not joined yet.
func TestGrowSingleNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	one := c.nodes[0]
	two := c.nodes[1]
	three := c.nodes[2]
	c.writeNodeConfigs(func(n *node, doc map[string]any) {
		if n == one {
			withConfig("Cluster", "Nodes", []any{one.configEntry("127.0.0.1")})(doc)
		}
	})
	one.start()
	eventually(t, waitTimeout, one.checkReady)
	one.put(t, "app", "k", "v")
	one.put(t, "web", "LEVEL", "single")
	host := newShell(t, adminKey, three, two, one)
	wantSilence(t, host.wantJobLevel("single", "web"))
	two.args = append(two.args, "-join")
	two.start()
	two.waitForStatus(t, http.StatusServiceUnavailable, "confman node add "+two.id)
	one.wantMembershipError(t, "PUT", "nodes/"+two.id, two.memberBody(""), 409, "Cluster.Nodes")
	one.stop()
	two.stop()

	c.writeNodeConfigs(func(*node, map[string]any) {})
	one.start()
	eventually(t, waitTimeout, func() error {
		if log := one.logOutput(); !strings.Contains(log, `nodes="node2 node3"`) {
			return fmt.Errorf("%s has not logged the missing nodes", one.id)
		}
		return nil
	})
	if log := one.logOutput(); strings.Contains(log, "does not match the cluster's members") {
		t.Errorf("%s warned about a correct configuration: %s", one.id, log)
	}
	operator := newShell(t, adminKey, one)
	operator.waitForStatusOutput(0, `^node1 .* leader .*node2, node3`)
	two.start()
	operator.waitForStatusOutput(0, ` leader .*node3`, ` follower .* ok$`)
	three.start()
	c.waitReady()
	one.waitForMembers(t, "node1", "node2", "node3")
	operator.waitForStatusOutput(0, ` leader .* ok$`)
	if e := three.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("read from a new node: got %+v, want v", e)
	}
	wantSilence(t, host.wantJobLevel("single", "web")) // a new node is not another cluster
	host.mustRun("set", "web", "LEVEL=three")
	if _, _, stderr := host.run("", "status"); strings.Contains(stderr, "cluster") {
		t.Errorf("got %q, want no word of another cluster", stderr)
	}

	// A removed node is not missing, although every file still lists it.
	operator.wantExit(0, "", "node rm "+three.id)
	three.stop()
	eventually(t, waitTimeout, func() error {
		for _, n := range []*node{one, two} {
			if !strings.Contains(n.logOutput(), "does not match the cluster's members") {
				return fmt.Errorf("%s has not noticed the removal", n.id)
			}
		}
		return nil
	})
	operator.waitForStatusOutput(0, ` leader .* ok$`)
}

// Tests of "confman status", "confman node" and "confman get -stale" with several nodes.

// waitForStatusOutput waits until "confman status" exits with wantCode and prints a match for each
// pattern.
func (s *shell) waitForStatusOutput(wantCode int, patterns ...string) {
	s.tb.Helper()
	eventually(s.tb, waitTimeout, func() error {
		code, stdout, stderr := s.run("", "status")
		for _, pattern := range patterns {
			if code != wantCode || !regexp.MustCompile("(?m)"+pattern).MatchString(stdout+stderr) {
				return fmt.Errorf("got exit code %d, want %d and %#q:\n%s%s", code, wantCode, pattern, stdout, stderr)
			}
		}
		return nil
	})
}

func TestNodeCommand(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader, followers := c.roles()
	s := newShell(t, adminKey, followers[0])
	s.mustRun("set", "web", "A=1")
	fourth := c.startJoiningNode("node4", leader)

	s.mustFail(1, "cannot reach", "node", "add", "node4", fmt.Sprintf("127.0.0.1:%d:%d", freePort(t), freePort(t)))
	mustContain(t, s.mustRun("node", "add", "node4", fourth.memberAddress(), "-replica"), "node4 is a read replica")
	s.waitForStatusOutput(0, `^node4 +`+fourth.memberAddress()+` +nonvoter .* ok$`)
	s.mustFail(1, "not a voter", "node", "leader", "node4")
	mustContain(t, s.mustRun("node", "add", "node4", fourth.memberAddress()), "a voter")
	s.waitForStatusOutput(0, `^node4 .* follower `)

	mustContain(t, s.mustRun("node", "leader", followers[1].id), followers[1].id+" is the leader")
	s.waitForStatusOutput(0, `^`+followers[1].id+` .* leader `)

	fourth.kill()
	mustContain(t, s.wantExit(0, "", "node rm node4 -m retired", "Cluster.Nodes"), "node4 was removed")
	leader.waitForMembers(t, "node1", "node2", "node3")
	if log := s.mustRun("log"); !strings.Contains(log, "retired") {
		t.Errorf("the audit log lacks the comment:\n%s", log)
	}
}

// TestStatusOfCutOffNode checks what is reported about a follower that cannot connect to its leader, and
// that the view of a node without any peer does not pass for the loss of the quorum.
func TestStatusOfCutOffNode(t *testing.T) {
	t.Parallel()
	c, proxies := newLinkedCluster(t, nil, withConfig("Cluster", "MaxStaleness", 3000))
	c.start()
	leader, followers := c.roles()
	cutOff := followers[0]
	toLeader := proxies[[2]string{cutOff.id, leader.id}]
	toLeader.update(func() { toLeader.to = fmt.Sprint("127.0.0.1:", freePort(t)) })
	toLeader.closeConns()
	eventually(t, waitTimeout, func() error {
		if c.leader() != leader { // an election can happen at any time
			leader.moveLeader(t, leader)
		}
		if _, st, err := cutOff.status(); err != nil || !strings.Contains(st.Reason, "request to node "+leader.id) {
			return fmt.Errorf("got %+v (%v), want a reason that names the failed request", st, err)
		}
		return nil
	})
	newShell(t, readerKey, followers[1]).waitForStatusOutput(1, `^`+cutOff.id+` .*request to node `+leader.id)
	toLeader.update(func() { toLeader.to = leader.raft })

	proxies.partition(cutOff, true)
	s := newShell(t, readerKey, cutOff, leader, followers[1])
	eventually(t, waitTimeout, func() error {
		code, stdout, stderr := s.run("", "status", "-json")
		var report struct {
			Server          string
			Healthy, Quorum bool
		}
		json.Unmarshal([]byte(stdout), &report)
		hasOtherView := report.Quorum && report.Server != cutOff.url && strings.Contains(stderr, cutOff.url)
		if code != 1 || report.Healthy || !hasOtherView || strings.Contains(stderr, "writes fail") {
			return fmt.Errorf("got exit code %d, %s%s; want 1, and the view of a node with a quorum", code, stdout, stderr)
		}
		return nil
	})
	newShell(t, readerKey, cutOff).waitForStatusOutput(1, `only `+cutOff.url+` .*no quorum`)
	proxies.partition(cutOff, false)
	c.waitReady()
}

// TestStatusIgnoresOldCluster checks that the quorum of a cluster from before a restore does not pass for
// that of the restored one.
func TestStatusIgnoresOldCluster(t *testing.T) {
	t.Parallel()
	old := sharedNode(t)
	view := fmt.Sprintf(`{"term":%d,"nodes":[{"id":"node1","role":"candidate","voter":true,"problems":[]}]}`, restoredTerm(restoreGap))
	restored := old.withResponse(t, "/api/v1/cluster", http.StatusOK, view)
	newShell(t, readerKey, restored, old).waitForStatusOutput(1, `^server: `+restored.url, old.url+` .*restore`)
}

func TestStatusLowDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, withConfig("Storage", "MinFreeMiB", 1_000_000))
	c.expectedErrors = []string{"disk nearly full"}
	newShell(t, readerKey, c.nodes[0]).waitForStatusOutput(1, `^node1 .* low disk space$`)
}

// TestDiskFullNamesLargestFile checks the error for the leader's own disk, and for those of followers.
func TestDiskFullNamesLargestFile(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	startInmemRaft(t, s.node, nil, "a", "b")
	d := s.node.disk
	write := &pendingWrite{cmd: setCommand("app", "k", "v")}
	for name, size := range map[string]*atomic.Uint64{"state.db": &d.stateSize, "raft.db": &d.raftSize, "snapshots": &d.snapshotsSize} {
		size.Store(1 << 40)
		d.free.Store(0)
		mustContain(t, fmt.Sprint(s.checkDiskSpace(write)), name)

		status, err := s.node.localStatus("a", 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		d.refreshUsage()
		s.node.members.peerStatuses.Store(&map[string]nodeStatus{"a": status})
		mustContain(t, fmt.Sprint(s.checkDiskSpace(write)), name)
	}

	s.node.members.peerStatuses.Store(&map[string]nodeStatus{"a": {Stuck: true, LogLost: true}})
	if err := s.checkDiskSpace(write); !errors.Is(err, errUnavailable) {
		t.Errorf("a follower without its log: got %v, want no claim of a full disk", err)
	}
}

// TestEvidentProblems checks the problems that follow from a node's row.
func TestEvidentProblems(t *testing.T) {
	t.Parallel()
	leader := nodeRow{Role: "leader", Voter: true, Revision: 100}
	for want, row := range map[string]nodeRow{
		"":                     {Role: "follower", Revision: 90, StalenessMs: 900},
		"stale for 1m0s":       {Role: "follower", Revision: 90, StalenessMs: 60_000},
		"not synchronized yet": {Role: "nonvoter", StalenessMs: -1},
		"no leader":            {Role: "candidate", Revision: 100},
		"unreachable":          {Role: "unreachable", StalenessMs: -1},
	} {
		row.Problems = row.evidentProblems(5000)
		report := newStatusReport(clusterStatus{Nodes: []nodeRow{leader, row}})
		if got := strings.Join(report.Nodes[1].Problems, ", "); got != want || report.Healthy != (want == "") {
			t.Errorf("%+v: got problems %q and healthy=%v, want %q", row, got, report.Healthy, want)
		}
	}
}

func TestNodeAddressRoundTrip(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"10.0.1.13:5000:5001", "[fd00::13]:5000:5001", "db4.example.com:443:5001"} {
		n, err := parseNodeAddress("node4", text)
		if err != nil || formatNodeAddress(n) != text {
			t.Errorf("%s: got %+v, %v", text, n, err)
		}
	}
}

// Tests of bootstrapping and split-brain protection.

// TestLeaderToJoin checks which cluster an empty node chooses if its file lists two.
func TestLeaderToJoin(t *testing.T) {
	t.Parallel()
	const first, sibling, second = 2 * restoreGap * termScale, 3*restoreGap*termScale - 1, 4 * restoreGap * termScale
	for _, tt := range []struct {
		a, b nodeStatus
		want string // empty for an error
	}{
		{nodeStatus{Term: 7, Leader: "a"}, nodeStatus{Term: 8}, "a"},
		{nodeStatus{Term: 7, Leader: "a"}, nodeStatus{Term: first, Leader: "b"}, "b"},
		{nodeStatus{Term: 7, Leader: "a"}, nodeStatus{Term: 2 * restoreGap, Leader: "b"}, "b"},
		{nodeStatus{Term: 7, Leader: "a"}, nodeStatus{Term: first}, ""},
		{nodeStatus{Term: second, Leader: "a"}, nodeStatus{Term: sibling, Leader: "b"}, "a"},
		{nodeStatus{Term: first, Leader: "a"}, nodeStatus{Term: sibling, Leader: "b"}, ""},
	} {
		got, _, err := leaderToJoin(map[string]nodeStatus{"a": tt.a, "b": tt.b})
		if got.Id != tt.want || (err == nil) != (tt.want != "") {
			t.Errorf("terms %d and %d: got %q, %v; want %q", tt.a.Term, tt.b.Term, got.Id, err, tt.want)
		}
	}
}

// TestBootstrapDecision checks that an empty node bootstraps only if no node can have older data.
func TestBootstrapDecision(t *testing.T) {
	t.Parallel()
	empty := nodeStatus{Holds: holdsNothing}
	formed := nodeStatus{Holds: holdsFormation}           // bootstrapped, but Raft has not started
	started := nodeStatus{Holds: holdsFormation, Term: 1} // dials the members of its cluster
	data := nodeStatus{Holds: holdsData, Term: 1}
	backup := func(revision uint64) nodeStatus {
		return nodeStatus{Holds: holdsNothing, Backup: &orphanedBackup{Path: "/d/daily.backup", Revision: revision}}
	}
	for _, c := range []struct {
		name     string
		s        survey
		statuses []nodeStatus // of node1 to node3; the zero value means no response
		want     bootstrapAction
		reason   string
	}{
		{"alone", survey{}, []nodeStatus{empty, {}, {}}, waitForPeers, "node2, node3"},
		{"two", survey{}, []nodeStatus{empty, empty, {}}, waitForPeers, "node3"},
		{"two, and one has started", survey{}, []nodeStatus{empty, started, {}}, waitForPeers, "node3"},
		{"all", survey{}, []nodeStatus{empty, empty, empty}, bootstrapCluster, ""},
		{"all, and the others are ahead", survey{}, []nodeStatus{empty, started, formed}, bootstrapCluster, ""},
		{"a single server", survey{}, []nodeStatus{empty}, bootstrapCluster, ""},
		{"a single server with Join", survey{joinOnly: true}, []nodeStatus{empty}, waitForPeers, "Cluster.Join"},
		{"a single server with Join and a new ID", survey{joinOnly: true, otherData: []string{"/data/old"}}, []nodeStatus{empty}, waitForPeers, "/data/old"},
		{"one has data", survey{}, []nodeStatus{empty, empty, data}, joinCluster, "node3 has data"},
		{"one has data, one is silent", survey{}, []nodeStatus{empty, {}, data}, joinCluster, "node3 has data"},
		{"one has data, one is bootstrapping", survey{contacted: true}, []nodeStatus{empty, started, data}, joinCluster, "node3 has data"},
		{"dialed by an unlisted node", survey{contacted: true}, []nodeStatus{empty, empty, empty}, waitForPeers, "not in Cluster.Nodes"},
		{"dialed by a listed node", survey{contacted: true}, []nodeStatus{empty, started, empty}, bootstrapCluster, ""},
		{"-join, all are empty", survey{joinOnly: true}, []nodeStatus{empty, empty, empty}, waitForPeers, "every node is empty"},
		{"-join, one is silent", survey{joinOnly: true}, []nodeStatus{empty, empty, {}}, waitForPeers, "has data"},
		{"-join, one is bootstrapping", survey{joinOnly: true}, []nodeStatus{empty, formed, empty}, joinCluster, "node2 has data"},
		{"-join, one has data", survey{joinOnly: true}, []nodeStatus{empty, {}, data}, joinCluster, "node3 has data"},
		{"a backup", survey{}, []nodeStatus{backup(1)}, waitForPeers, "COMMAND"},
		{"a backup with Join", survey{joinOnly: true}, []nodeStatus{backup(1)}, waitForPeers, "Cluster.Join"},
		{"a damaged backup", survey{}, []nodeStatus{backup(0)}, waitForPeers, "damaged"},
		{"a peer has a backup", survey{}, []nodeStatus{empty, empty, backup(1)}, waitForPeers, "on node3"},
		{"a peer has a newer backup", survey{}, []nodeStatus{backup(1), backup(3), backup(2)}, waitForPeers, "on node2"},
		{"equal backups", survey{}, []nodeStatus{backup(1), backup(1), backup(1)}, waitForPeers, "COMMAND"},
		{"a backup, and one is silent", survey{}, []nodeStatus{backup(1), empty, {}}, waitForPeers, "waiting for node3"},
		{"a backup, and one has data", survey{}, []nodeStatus{backup(1), backup(1), data}, joinCluster, "node3 has data"},
		{"a backup, and the others have started", survey{}, []nodeStatus{backup(1), started, started}, joinCluster, "node2 has data"},
		{"a backup, and dialed by an unlisted node", survey{contacted: true}, []nodeStatus{backup(1)}, waitForPeers, "not in Cluster.Nodes"},
	} {
		c.s.self, c.s.restoreCommand = "node1", "COMMAND"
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

// TestEmptyBesideOtherData checks that a node whose ID has changed names its old directory, whether it
// bootstraps or waits for a peer, and that the old ID brings the data back. Other directories are not named.
func TestEmptyBesideOtherData(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "k", "v")
	n.stop()
	old := n.data
	unused := filepath.Join(filepath.Dir(old), "lost+found")
	if err := os.Mkdir(unused, 0o700); err != nil {
		t.Fatal(err)
	}

	for _, tc := range []struct {
		name  string
		ids   []string // the first is the node's
		named bool
	}{
		{"alone", []string{"alone"}, true},
		{"waiting for a peer", []string{"waiting", "peer"}, true},
		{"the data of a configured node", []string{"neighbor", n.id}, false},
	} {
		warning := emptyStartWarning(t, filepath.Dir(old), tc.ids)
		if strings.Contains(warning, old) != tc.named || strings.Contains(warning, unused) {
			t.Errorf("%s: got %q; want it to name %s: %v", tc.name, warning, old, tc.named)
		}
	}
	n.start()
	c.waitReady()
	if e := n.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("under the old ID: got %+v, want v", e)
	}
}

// emptyStartWarning starts only the first node of a new cluster in dataPath, and returns its warning
// about the empty directory.
func emptyStartWarning(t *testing.T, dataPath string, ids []string) string {
	t.Helper()
	c := newCluster(t, len(ids), withConfig("Storage", "DataPath", dataPath))
	var rows []any
	for i, n := range c.nodes {
		n.id = ids[i]
		n.data = filepath.Join(dataPath, n.id)
		rows = append(rows, n.configEntry("127.0.0.1"))
	}
	c.configure(withConfig("Cluster", "Nodes", rows))
	n := c.nodes[0]
	n.args = []string{"-config", c.config, "-node", n.id}
	n.start()
	defer n.kill()

	var warnings []string
	eventually(t, waitTimeout, func() error {
		warnings = found(completeLines(n.logOutput()), `level=WARN (msg="the data directory .*)`)
		if len(warnings) == 0 {
			return fmt.Errorf("no warning in the log:\n%s", n.logOutput())
		}
		return nil
	})
	return warnings[0]
}

// TestEmptyQuorumWaits checks that two nodes that lost their data wait for the third instead of
// forming a second cluster.
func TestEmptyQuorumWaits(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	c.nodes[0].put(t, "app", "k", "v")
	c.converge()
	c.stop()
	empty, survivor := c.nodes[:2], c.nodes[2]
	for _, n := range empty {
		n.wipe()
		n.start()
	}
	for _, n := range empty {
		n.waitForStatus(t, http.StatusServiceUnavailable, "waiting for node3;")
	}
	newShell(t, adminKey, empty...).waitForStatusOutput(1, `^node1 .*node3`)
	survivor.start()
	for _, n := range empty {
		n.waitForStatus(t, http.StatusServiceUnavailable, "node node3 has data")
	}
	c.stop()
}

// keepOnly deletes the files of a stopped node but for the given ones, as a file backup might put them back.
func (n *node) keepOnly(names ...string) {
	n.tb.Helper()
	for _, path := range globIn(n.data, "*") {
		if slices.Contains(names, filepath.Base(path)) {
			continue
		}
		if err := os.RemoveAll(path); err != nil {
			n.tb.Fatal(err)
		}
	}
}

// loseAllButBackups stores a key, waits for the daily backups, stops the cluster, and leaves only the
// given files in each directory.
func (c *cluster) loseAllButBackups(names ...string) {
	c.tb.Helper()
	c.nodes[0].put(c.tb, "app", "k", "saved")
	for _, n := range c.nodes {
		n.awaitDailyBackup(1)
	}
	c.stop()
	for _, n := range c.nodes {
		n.keepOnly(names...)
	}
}

// followRestoreAdvice does what a node that waits beside its daily backup advises, in another directory.
func (n *node) followRestoreAdvice(t *testing.T) {
	t.Helper()
	n.waitForStatus(t, http.StatusServiceUnavailable, " -restore ") // its peers may know of its data sooner
	_, st, _ := n.status()
	command := found(st.Reason, `run ".*? (-config .* -restore .*?)"`)
	if command == nil {
		t.Fatalf("%s suggests no command: %q", n.id, st.Reason)
	}
	n.stop()
	if code, _, stderr := runNode(t, t.TempDir(), strings.Fields(command[0])...); code != 0 {
		t.Fatalf("%s: %s", command[0], stderr)
	}
	n.forgetOldCluster(t)
	n.start()
}

// TestServerBesideBackup starts a single server on what a file backup has put back, and follows its advice.
func TestServerBesideBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.args = append(n.args, "-data", "data") // relative to its working directory
	c.loseAllButBackups(dailyBackupFile, identityFile, usageFile)
	saved := text(t, n.dailyBackup())

	n.start()
	n.waitForStatus(t, http.StatusServiceUnavailable, n.dailyBackup())
	const advice = `daily\.backup.* -restore .*to start empty`
	newShell(t, adminKey, n).waitForStatusOutput(1, `^node1 .*`+advice)
	if code, _, stderr := newShell(t, adminKey, n).run("", "get", "app", "k"); code != 1 || found(stderr, "("+advice+")") == nil {
		t.Errorf("get: got exit code %d, %s; want the same advice", code, stderr)
	}
	eventually(t, waitTimeout, func() error {
		if found(n.logOutput(), `(level=WARN.*`+advice+`)`) == nil {
			return errors.New("the log has no advice")
		}
		return nil
	})
	n.followRestoreAdvice(t)
	c.waitReady()
	s := newShell(t, adminKey, n)
	mustContain(t, s.mustRun("get", "app", "k"), "saved")
	s.waitForStatusOutput(0, `^node1 .* ok$`)

	// Now that the directory has data, the same command must leave it alone.
	n.stop()
	if code, _, _ := runNode(t, c.dir, append(slices.Clone(n.args), "-restore", n.dailyBackup())...); code == 0 {
		t.Error("-restore has replaced a node's data with its daily backup")
	}

	// A damaged file shows that there was data too. The node keeps waiting while a user replaces it.
	n.keepOnly()
	writeFile(t, n.dailyBackup(), saved[:len(saved)/2])
	n.start()
	n.waitForStatus(t, http.StatusServiceUnavailable, "damaged")
	removeAll(t, n.dailyBackup())
	s.waitForStatusOutput(1, `^node1 .*damaged`)
	writeFile(t, n.dailyBackup(), saved)
	n.waitForStatus(t, http.StatusServiceUnavailable, "revision 1")

	removeAll(t, n.dailyBackup())
	n.stop()
	c.start()
	if revision := c.converge().Revision; revision != 0 {
		t.Errorf("without the file: got revision %d, want an empty server", revision)
	}
}

// TestClusterBesideBackups starts three nodes, of which two have only their daily backup.
func TestClusterBesideBackups(t *testing.T) {
	slowTest(t)
	t.Parallel()
	c := startCluster(t, 3, fastElections)
	c.loseAllButBackups(dailyBackupFile)
	empty, first, second := c.nodes[0], c.nodes[1], c.nodes[2]
	empty.wipe()
	for _, n := range c.nodes {
		n.start()
	}
	for _, n := range c.nodes {
		n.waitForStatus(t, http.StatusServiceUnavailable, first.dailyBackup()+" on node2, "+second.dailyBackup()+" on node3")
	}
	newShell(t, adminKey, empty).waitForStatusOutput(1, `^node1 .*-restore`, `^node2 .*-restore`, `^node3 .*-restore`)

	// The others join the restored node, with or without a backup of their own.
	first.followRestoreAdvice(t)
	c.waitReady()
	s := newShell(t, adminKey, second)
	mustContain(t, s.mustRun("get", "app", "k"), "saved")
	s.waitForStatusOutput(0, `^node1 .* ok$`, `^node2 .* ok$`, `^node3 .* ok$`)

	// A voter that has lost all but its backup rejoins.
	second.stop()
	second.keepOnly(dailyBackupFile)
	second.start()
	c.waitReady()
	c.converge()

	c.stop()
	empty.wipe()
	first.wipe()
	second.keepOnly(dailyBackupFile)
	for _, n := range c.nodes {
		n.start()
	}
	for _, n := range c.nodes {
		n.waitForStatus(t, http.StatusServiceUnavailable, "to start empty")
	}
	removeAll(t, second.dailyBackup())
	second.stop()
	second.start()
	c.waitReady()
	if revision := c.converge().Revision; revision != 0 {
		t.Errorf("without the file: got revision %d, want an empty cluster", revision)
	}
}
