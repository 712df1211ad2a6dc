//go:build integration

// A test of an outage with real instances on three nodes.

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// crashScript notes its settings, and exits with 3 while there is a file $OUTAGE, unless SWITCH is on.
const crashScript = `echo "$LEVEL/$SWITCH" >>notes
until [ -e "$OUTAGE" ] && [ "$SWITCH" != on ]; do sleep 0.1; done; exit 3`

// TestCrashLoop plays an outage in which someone writes a wrong value, a job runs, the leader fails, and
// a kill switch brings the service back. The test is the process manager.
func TestCrashLoop(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	admin := newShell(t, adminKey, c.nodes...)
	admin.wantExit(0, "", "set common LEVEL=1")
	admin.wantExit(0, "", "set shop SWITCH=off")
	admin.wantExit(0, "", "set jobs BATCH=5")
	host := newShell(t, c.putAPIKey("shop", `{"role":"app","namespaces":["common","shop","jobs"]}`), c.nodes...)
	outage := filepath.Join(t.TempDir(), "outage")
	host.env = append(host.env, "OUTAGE="+outage)
	start := func(healthy string) *service {
		return host.startService("-rolling", "-healthy", healthy, "-probe", `[ "$LEVEL" != wrong ]`, "common,shop", "--", "sh", "-c", crashScript)
	}
	crashAgain := func() {
		t.Helper()
		svc := start("1h")
		svc.waitForExit(3)
		svc.waitForNote("1/off")
	}
	wantJob := func(want string) {
		t.Helper()
		got := host.wantExit(0, "", "run -once -last-good common,shop,jobs -- printenv LEVEL SWITCH BATCH")
		if strings.Join(strings.Fields(got), " ") != want {
			t.Errorf("the job got %q, want %s", got, want)
		}
	}

	instances := []*service{start("1s"), start("1s")}
	c.leader().waitForRollout(t, "shop", rolloutComplete, 2)
	writeFile(t, outage, "")
	for _, svc := range instances {
		svc.waitForExit(3)
	}
	c.leader().wantRolloutMetrics(t, 0, 1)
	admin.wantExit(0, "", "status", "(API key shop)")

	admin.wantExit(1, "", "set common LEVEL=wrong -wait 2s")
	crashAgain()
	wantJob("1 off 5")

	c.leader().kill()
	c.leader().wantRolloutMetrics(t, 0, 1)
	crashAgain()
	wantJob("1 off 5")

	// The kill switch stays, and does not protect the wrong value from its rollback.
	admin.wantExit(1, "", "set shop SWITCH=on -now -wait 2s")
	wantJob("1 on 5")
	instances = []*service{start("1s"), start("1s")}
	admin.wantExit(0, "", "set shop SWITCH=on -now -wait 2m")
	os.Remove(outage)
	c.leader().waitForRollout(t, "common", rolloutComplete, 2)
	c.leader().wantRolloutMetrics(t, 0, 0)
	if got := admin.mustRun("get", "common", "LEVEL"); strings.TrimSpace(got) != "1" {
		t.Errorf("LEVEL = %s, want a rollback to 1", got)
	}
	for _, svc := range instances {
		svc.waitForNote("1/on")
	}
}
