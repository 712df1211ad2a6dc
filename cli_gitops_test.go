//go:build integration

// Tests of GitOps and rollouts that need real services, Node.js or time.

package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
)

// TestConsoleRolloutTally checks that the web UI tallies a rollout as the CLI does.
func TestConsoleRolloutTally(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "rollout.mjs"), text(t, "console/rollout.js"))
	writeFile(t, filepath.Join(dir, "test.mjs"), `import {tally} from './rollout.mjs'
		const tallies = `+text(t, "testdata/rollouts.json")+`.map(test => tally(test, test.before, 2))
		console.log(JSON.stringify(tallies, (key, value) => key && Array.isArray(value) ? value.map(p => p.id).join(' ') : value))`)
	out, err := exec.Command(requireTool(t, "node"), filepath.Join(dir, "test.mjs")).CombinedOutput()
	var got []rolloutTally
	cases := loadRolloutCases(t)
	if err != nil || json.Unmarshal(out, &got) != nil || len(got) != len(cases) {
		t.Fatalf("node: %v: %s", err, out)
	}
	for i, test := range cases {
		if got[i] != test.Want {
			t.Errorf("%s: got %+v, want %+v", test.Name, got[i], test.Want)
		}
	}
}

// TestPipeline plays a CI pipeline against three nodes and three services.
func TestPipeline(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	const common, shop = "pipeline-common", "pipeline-shop"
	ci := newShell(t, adminKey, c.nodes...)
	dir := t.TempDir()
	merge := func(level, pool string) (code int, stdout, stderr string) {
		writeFile(t, filepath.Join(dir, common+".env"), "LEVEL="+level+"\n")
		writeFile(t, filepath.Join(dir, shop+".yaml"), "db:\n  pool: "+pool)
		return ci.run("", "apply", dir, "-all-formats", "-y", "-wait", "5m", "-rollback", "-m", "merge")
	}
	if code, _, stderr := merge("info", "10"); code != 0 {
		t.Fatalf("first merge: exit status %d: %s", code, stderr)
	}

	// Only the second service rejects the bad value.
	const script = `trap 'kill $!; exit 7' TERM; [ "$DB_POOL$0" = many1 ] && exit 3; ` +
		`echo "$LEVEL-$DB_POOL" >>notes; sleep 600 & wait`
	var services []*service
	for i, n := range c.nodes {
		s := newShell(t, readerKey, n)
		services = append(services, s.startService("-healthy", "3s", common+","+shop, "--", "sh", "-c", script, fmt.Sprint(i)))
	}
	waitForServices := func(note string) {
		t.Helper()
		for _, svc := range services {
			svc.waitForNote(note)
		}
		ci.waitForPrograms(common, `(?s)(running.*){3}`)
		ci.waitForPrograms(shop, `(?s)(running.*){3}`)
	}
	waitForServices("info-10")

	code, _, stderr := merge("debug", "many")
	want := `(?s)reported by API key \S+: .*failed: exit status 3.*` + shop + `: rolled back.*` + common + `: rolled back`
	if code != 1 || !regexp.MustCompile(want).MatchString(stderr) {
		t.Fatalf("bad merge: got exit status %d, stderr %q; want 1 and a match for %s", code, stderr, want)
	}
	if got := ci.mustRun("get", common+","+shop); got != "DB_POOL=10\nLEVEL=info\n" {
		t.Errorf("after the rollback: got %q", got)
	}
	waitForServices("info-10")

	code, stdout, stderr := merge("debug", "20")
	if code != 0 || strings.Count(stdout, "3 of 3 programs up to date") != 2 {
		t.Fatalf("good merge: got exit status %d, stdout %q, stderr %q", code, stdout, stderr)
	}
	waitForServices("debug-20")
	if _, reverts, _ := ci.run("", "keep"); strings.Contains(reverts, "pipeline-") {
		t.Errorf("a revert is scheduled: %s", reverts)
	}

	nightly := newShell(t, readerKey, c.nodes...)
	nightly.mustRun("apply", "-n", "-all-formats", dir)
	ci.mustRun("set", shop, "db/pool=99")
	code, stdout, _ = nightly.run("", "apply", "-n", "-all-formats", dir)
	if code != 1 || stdout != shop+":\n- db/pool=99\n+ db/pool=20\n" {
		t.Errorf("drift: got exit status %d, stdout %q", code, stdout)
	}
}

// TestRollbackAfterDisappearance checks that a program that disappears during a rollout causes a
// rollback only if it was the last instance.
func TestRollbackAfterDisappearance(t *testing.T) {
	t.Parallel()
	var wg sync.WaitGroup // the cases mostly sleep, so they do not each take a parallel slot
	defer wg.Wait()
	n := sharedNode(t)
	for i, test := range []struct{ other, flag, wantValue, wantStderr string }{
		{"api@srv2", "-rollback", "new", "gone (API key ops@test): api@srv1; not rolled back"},
		{"api@srv2", "-revert=1h", "new", "gone (API key ops@test): api@srv1\n"},
		{"worker@srv2", "-rollback", "old", "gone (API key ops@test): api@srv1; rolled back"},
		{"worker@srv2", "-revert=1h", "old", "gone (API key ops@test): api@srv1; rolled back"},
	} {
		ns, s := fmt.Sprint("disappearance-", i), newShell(t, adminKey, n)
		n.put(t, ns, "LEVEL", "old")
		report := func(id, name, state string) *rawConn {
			poll := newRawConn(t, n)
			poll.send("GET", keyPath(ns, "awaited")+"?wait=5m", "", "Confman-Running",
				programReport{ID: id, Name: name, State: state, Seen: 1 << 30}.header())
			return poll
		}
		leaving := report("a", "api@srv1", stateStarting)
		report("b", test.other, stateRunning)
		s.waitForPrograms(ns, `(?s)(@srv.*){2}`)

		wg.Go(func() {
			code, _, stderr := s.run("", "set", ns, "LEVEL=new", "-wait", "5m", test.flag)
			_, value, _ := s.run("", "get", ns, "LEVEL")
			if code != 1 || !strings.Contains(stderr, test.wantStderr) || value != test.wantValue {
				t.Errorf("%+v: got exit status %d, stderr %q, value %q", test, code, stderr, value)
			}
		})
		eventually(t, waitTimeout, func() error {
			if got := s.mustRun("get", ns, "LEVEL"); got != "new" {
				return fmt.Errorf("LEVEL = %q, want new", got)
			}
			return nil
		})
		leaving.conn.Close()
	}
}
