// Tests of "confman status", "confman node" and "confman get -stale" with several nodes.

package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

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
	s.waitForStatusOutput(1, `^`+survivor.id+` .* no leader, stale for `, `has no quorum`)
	for i, form := range forms {
		if got := s.mustRun(append([]string{"get", "-stale"}, form...)...); got != want[i] {
			t.Errorf("get -stale %q: got %q, want %q", form, got, want[i])
		}
	}
	s.mustFail(1, "confman ls", "get", "-stale", "typo")
	s.mustFail(1, "not found", "get", "-stale", "web,typo")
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
	mustContain(t, s.mustRun("node", "rm", "node4", "-m", "retired"), "node4 was removed")
	leader.waitForMembers(t, "node1", "node2", "node3")
	if log := s.mustRun("log"); !strings.Contains(log, "retired") {
		t.Errorf("the audit log lacks the comment:\n%s", log)
	}
}

func TestStatusLowDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, withConfig("Storage", "MinFreeMiB", 1_000_000))
	c.expectedErrors = []string{"disk nearly full"}
	newShell(t, readerKey, c.nodes[0]).waitForStatusOutput(1, `^node1 .* low disk space$`)
}

// TestStatusOfOlderServer checks the assessment of rows that have no problems field.
func TestStatusOfOlderServer(t *testing.T) {
	t.Parallel()
	leader := nodeRow{Role: "leader", Voter: true, Revision: 100}
	for want, row := range map[string]nodeRow{
		"":                     {Role: "follower", Revision: 90, StalenessMs: 900},
		"stale for 1m0s":       {Role: "follower", Revision: 90, StalenessMs: 60_000},
		"not synchronized yet": {Role: "nonvoter", StalenessMs: -1},
		"no leader":            {Role: "candidate", Revision: 100},
		"unreachable":          {Role: "unreachable", StalenessMs: -1},
	} {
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
