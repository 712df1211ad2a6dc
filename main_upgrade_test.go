//go:build integration

// Tests of upgrades from earlier releases, and of stepping back. They need the git history.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// TestRollingUpgradeAndRollback checks that nodes of the latest release and of this version work
// together and accept the CLI's writes, whichever of them is the leader. The release replicates what a
// manager does, and refuses only the manager's own API key.
func TestRollingUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	previous := releaseBinary(t, latestRelease)
	c := newCluster(t, 3, fastElections, withAPIKey("cm_first", "leaver", "admin"), withAPIKey("cm_second", "leaver", "admin"))
	c.expectedErrors = append(c.expectedErrors, "key lead.Role") // the release logs that it ignores the manager
	c.startWith(previous)
	newShell(t, adminKey, c.leader()).wantExit(1, "", "key add x -role manager -namespaces pay-*", "upgrade")
	var manager, agent string
	for _, exe := range []string{"", previous} {
		for i, n := range c.nodes {
			n.stop()
			waitForLeader(t, c.live()).put(t, "app", n.id, "while it is down"+exe)
			n.exe = exe
			n.start()
			c.waitReady()
			if exe == "" && i == 0 { // nodes of either version honor the revocation of a file's API key
				c.leader().moveLeader(t, n)
				c.leader()
				newShell(t, adminKey, n).wantExit(0, "", "key rm leaver", "every node")
				manager, agent = n.setUpTeam(t)
			}
			awaitAccess(t, "cm_first", http.StatusUnauthorized, c.nodes...)
			awaitAccess(t, "cm_second", http.StatusUnauthorized, c.nodes...)
			for _, through := range c.nodes {
				newShell(t, adminKey, through).mustRun("set", "app", through.id+"="+n.id+exe)
				if got := through.get(t, "app", through.id).Value; got != n.id+exe {
					t.Errorf("set through %s: got %q, want %q", through.id, got, n.id+exe)
				}
			}
			c.converge()
		}
	}

	awaitAccess(t, manager, http.StatusUnauthorized, c.nodes...)
	for _, n := range c.nodes {
		mustContain(t, n.auditLog(t, "pay-api")[0].Comment, "pay-agent")
		newShell(t, agent, n).mustRun("set", "pay-api", n.id+"=1")
		newShell(t, adminKey, n).wantExit(0, "", "key", "pay-agent")
	}
	c.verifyAuditLogs()
}

// setUpTeam adds a manager, who adds a sharing rule and an API key whose name is not its principal. That API
// key then writes to pay-api. n must be the leader.
func (n *node) setUpTeam(t *testing.T) (manager, agent string) {
	t.Helper()
	send := func(key, method, path, body string) (secret string) {
		t.Helper()
		resp := mustDo(t, method, n.url+path, key, body)
		var issued struct{ Key string }
		if err := json.Unmarshal(resp.body, &issued); err != nil || resp.status/100 != 2 {
			t.Fatalf("%s %s: %v (%v)", method, path, resp, err)
		}
		return issued.Key
	}
	addRule := func(key, name string) {
		t.Helper()
		body := fmt.Sprintf(`{"changes":{%q:{"value":"%s"}}}`, sharingRuleKey("pay-*", name), newIdentity(t).Recipient())
		send(key, "POST", "/api/v1/batch/"+namesNamespace, body)
	}
	manager = n.addKey(t, "lead", "manager", "pay-*")
	addRule(adminKey, "lead")
	addRule(manager, "pay-ana")
	agent = send(manager, "PUT", "/api/v1/keys/pay-agent", `{"role":"admin","principal":"pay-ana","namespaces":["pay-api"]}`)
	send(agent, "PATCH", "/api/v1/config/pay-api", `{"K":"v"}`)
	return manager, agent
}

// TestTemporaryChangesDuringUpgrade checks that a node of the latest release derives the same state from the
// patches that repeat or resume a temporary value, and that as the leader it refuses to repeat one.
func TestTemporaryChangesDuringUpgrade(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, stableLeader)
	old := c.nodes[2]
	old.exe = releaseBinary(t, latestRelease)
	for _, n := range c.nodes {
		n.start()
	}
	c.waitReady()
	playTemporaryChanges(t, c, c.nodes[:2], 6)

	s := newShell(t, adminKey, c.nodes[0])
	s.wantExit(0, "", "set web K=off")
	s.wantExit(0, "", "set web K=on OTHER=1 -revert 1h")
	s.wantExit(0, "", "set web OTHER=1 -revert 1s")
	c.leader().moveLeader(t, old)
	s.wantExit(1, "", "set web K=on", "upgrade")
	eventually(t, waitTimeout, func() error {
		if _, exists := old.entriesByKey(t, "web")["OTHER"]; exists {
			return errors.New("OTHER has not reverted")
		}
		return nil
	})
	c.verifyAuditLogs()
}

// TestOtherAlphabetsDuringUpgrade changes keys whose variable names differ between the latest release and
// this version, with the CLI of each against the server of the other. It then follows the changelog's
// steps for such keys.
func TestOtherAlphabetsDuringUpgrade(t *testing.T) {
	t.Parallel()
	old, changelog := releaseBinary(t, latestRelease), openGuide(t, "CHANGELOG.md")
	for _, isOldServer := range []bool{true, false} {
		c := newCluster(t, 1)
		n := c.nodes[0]
		if isOldServer {
			n.exe = old
		}
		c.start()
		n.patch(t, "web", `{"fee/север":"1","größe":"1","2号":"1","主机":"1"}`)
		s := newShell(t, adminKey, n)
		for _, args := range [][]string{{"set", "web", "fee/север=2", "größe=2", "2号=2"}, {"set", "web", "fee.север=3"}, {"rm", "web", "主机"}} {
			cmd := s.command(args...)
			if !isOldServer {
				cmd.Path = old
			}
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("old server: %t: %q: %v: %s", isOldServer, args, err, out)
			}
		}
		s.wantExit(0, "", "get web -map", `{"2号":"2","fee/север":"3","größe":"2"}`)

		n.patch(t, "shop", `{"LABEL":"${GR__E}"}`)
		n.patch(t, "layer", `{"GR__E":"3"}`)
		s.wantExit(0, "", strings.TrimPrefix(changelog.snippet("search GR__E"), "confman "), "LABEL", "layer")

		method, query, _ := strings.Cut(changelog.snippet("rename=größe"), " ")
		if a := n.request(t, method, "/api/v1/config/web"+query, ""); a.status != http.StatusOK {
			t.Errorf("old server: %t: rename: %v", isOldServer, a)
		}
		s.wantExit(0, "", "get web -map", `{"2号":"2","GR__E":"2","fee/север":"3"}`)
	}
}

// TestUpgradeKeepsRollout replaces the nodes of a release one by one while a rollout is open, and
// then goes back during another. Old and new supervisors share the group. The cluster has no salts
// at first, and must have them from the upgrade on.
func TestUpgradeKeepsRollout(t *testing.T) {
	t.Parallel()
	old := releaseBinary(t, latestRelease)
	c := newCluster(t, 3, stableLeader)
	c.startWith(releaseBinary(t, unsaltedRelease))
	c.leader().put(t, "first", "k", "v")
	c.stop()
	c.startWith(old)
	pins, stderr := redactPINs(t, c.leader(), "before")
	if want := []string{"1111", "2222", "3333", "4444"}; !slices.Equal(pins, want) {
		t.Errorf("without salts: recovered %q, want %q", pins, want)
	}
	mustContain(t, oneLine.Replace(stderr), "no salt")

	g := (&appGroup{t: t, c: c, mode: "restart", exe: old}).start("app")
	g.exe = ""
	g.addHost()
	g.waitFor(rolloutComplete)
	replaceNodes := func(exe string) {
		for _, n := range c.nodes {
			n.stop()
			n.exe = exe
			n.start()
			c.waitReady()
		}
	}

	release := g.linger(g.instances...)
	g.set("2")
	g.passOne()
	replaceNodes("")
	release()
	g.wantSettled("2")

	for i, exe := range []string{old, ""} {
		wantUnguessable(t, c.leader(), []string{"upgraded", "stepped-back"}[i])
		g.forgetNotes()
		release = g.create("hold")
		g.set("sick")
		g.waitFor(rolloutPaused)
		replaceNodes(exe)
		release()
		g.wantSettled("2")
		g.wantExposed("sick", 1)
	}
	c.verifyAuditLogs()
}

// TestNodeIsAddedDuringUpgrade checks that a leader of either version adds a node of the other.
func TestNodeIsAddedDuringUpgrade(t *testing.T) {
	t.Parallel()
	previous := releaseBinary(t, latestRelease)
	for leaderExe, joinerExe := range map[string]string{previous: "", "": previous} {
		c := newCluster(t, 3, stableLeader)
		c.startWith(leaderExe)
		leader := c.leader()
		leader.put(t, "app", "k", "v")
		joiner := c.startJoiningNode("node4", leader)
		joiner.stop()
		joiner.exe = joinerExe
		joiner.start()
		joiner.waitForStatus(t, http.StatusServiceUnavailable, "confman node add")
		leader.addMember(t, joiner, "")
		c.verifyAuditLogs()
		c.stop()
	}
}

// TestReleaseWaitsForBackup checks that empty nodes of the release form no cluster with a node that has only
// its daily backup, and that a leader of the release admits such a node.
func TestReleaseWaitsForBackup(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, fastElections)
	c.startWith(releaseBinary(t, latestRelease))
	c.nodes[0].put(t, "app", "k", "saved")
	holder, others := c.nodes[2], c.nodes[:2]
	holder.awaitDailyBackup(1)
	holder.stop()
	holder.keepOnly(dailyBackupFile)
	holder.exe = ""
	holder.start()
	c.waitReady()
	if !strings.Contains(others[0].logOutput()+others[1].logOutput(), "demoting an empty node") {
		t.Error("the leader has let an empty node keep its vote")
	}

	c.stop()
	holder.keepOnly(dailyBackupFile)
	holder.start()
	for _, n := range others {
		n.wipe()
		n.start()
	}
	for _, n := range others {
		n.waitForStatus(t, http.StatusServiceUnavailable, "node3 has data")
	}
	holder.followRestoreAdvice(t)
	c.waitReady()
	mustContain(t, newShell(t, adminKey, others[0]).mustRun("get", "app", "k"), "saved")
}

// TestChangelogFindsData runs the changelog's commands with the release that they are written for.
func TestChangelogFindsData(t *testing.T) {
	t.Parallel()
	requireTool(t, "jq")
	old := releaseBinary(t, unsaltedRelease)
	c := newCluster(t, 1, withAPIKey("cm_first", "twice", "reader"), withAPIKey("cm_second", "twice", "reader"))
	c.startWith(old)
	n := c.nodes[0]
	s := newShell(t, adminKey, n)
	bash := func(script string) string {
		t.Helper()
		var stderr strings.Builder
		cmd := s.command()
		cmd.Path, cmd.Args, cmd.Stderr = "/bin/bash", []string{"bash", "-ec", script}, &stderr
		cmd.Env = append(cmd.Env, "PATH="+filepath.Dir(old)+":"+os.Getenv("PATH"))
		out, err := cmd.Output()
		if err != nil {
			t.Errorf("%s: %v: %s", script, err, &stderr)
		}
		return strings.TrimSpace(string(out))
	}

	bash(`for ns in gone back; do confman set $ns A=1; confman rm $ns -y; done
		confman set back A=1; confman set back A=2; confman redact back A -y
		confman set web AGE_RECIPIENTS="$(confman -keygen age)" DB_POOL=1 DEBUG=True CACHE=true 'URL=${HOST}'
		printf 'x${HOST}' | confman set web -secret TOKEN
		confman key add ci`)
	n.patch(t, "web", `{"db/pool":2,"größe":1,"LARGE":"`+strings.Repeat("é", 2049)+`"}`)
	for i := range 120 { // more than a page of the log
		n.put(t, "busy", "k", fmt.Sprint(i))
	}
	n.stop()
	c.configure(withAPIKey("cm_third", "ci", "reader"))
	c.start()

	changelog := openGuide(t, "CHANGELOG.md", "NAMESPACE", "web")
	for command, want := range map[string]string{
		"namespace.delete": "gone",
		"-map -show":       "TOKEN\nURL",
		"true|false":       "web DEBUG",
		"audit.redact":     "back A",
		"key -json":        "ci",
		"ascii_upcase":     "web DB_POOL",
		"utf8bytelength":   "web LARGE",
		"explode":          "web größe",
	} {
		if got := bash(changelog.snippet(command)); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
	mustContain(t, oneLine.Replace(bash(changelog.snippet("search '${'"))), "URL")
}

// latestRelease is the release that must be able to share a cluster with this version.
const latestRelease = "3e0afbd9"

// unsaltedRelease is the last release whose new clusters had no salts.
const unsaltedRelease = "c190e26f"

// startWith starts every node with the binary of a release.
func (c *cluster) startWith(exe string) {
	for _, n := range c.nodes {
		n.exe = exe
	}
	c.start()
}

// staticBuildMu lets one static build run at a time. Concurrent go commands would each compile the
// standard library and the dependencies, because the build cache holds only finished results.
var staticBuildMu sync.Mutex

// buildStatic builds the program in dir without cgo, as for a release.
func buildStatic(dir, exe string, flags ...string) error {
	staticBuildMu.Lock()
	defer staticBuildMu.Unlock()
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-o", exe)
	cmd.Args = append(cmd.Args, flags...)
	cmd.Dir = dir
	cmd.Env = append(developerEnv, "CGO_ENABLED=0", "GOGC=400")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build: %w: %s", err, out)
	}
	return nil
}

// releaseBuilds maps a commit to the function that builds it once.
var releaseBuilds sync.Map

// buildCommit is buildStatic for the source of a commit.
func buildCommit(commit, exe string, flags ...string) error {
	source := exe + ".src"
	const script = `set -eo pipefail; mkdir $0; git archive $1 | tar -x -C $0`
	if out, err := exec.Command("bash", "-c", script, source, commit).CombinedOutput(); err != nil {
		return fmt.Errorf("prepare the source: %w: %s", err, out)
	}
	return buildStatic(source, exe, flags...)
}

// releaseBinary returns the path of a binary built from an earlier commit. The compiler does not
// optimize it, which shortens the build. The flags are those of testdata/released/calls.py, so that
// both use the same build cache entries.
func releaseBinary(t *testing.T, commit string) string {
	t.Helper()
	build, _ := releaseBuilds.LoadOrStore(commit, sync.OnceValues(func() (string, error) {
		suite.Lock()
		exe := filepath.Join(suite.TempDir(), "confman")
		suite.Unlock()
		return exe, buildCommit(commit, exe, "-gcflags=-N -l -dwarf=false", "-ldflags=-w")
	}))
	exe, err := build.(func() (string, error))()
	if err != nil {
		t.Fatalf("release %s: %v", commit, err)
	}
	return exe
}
