//go:build integration

// Tests of rollouts with real instances, whose API key has the role app. The writer passes no flag.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The application of an appGroup has its value in the file conf. $SHARED is a directory that stands
// for what the instances have in common.
const (
	// appScript notes each value that it loads. The first instance with "slow" crashes once a second
	// one has it.
	appScript = `load() { level=$(cat conf); echo "$level" >>notes; }
trap load USR1; trap 'kill $!; exit' TERM; load
if [ "$level" = slow ]; then
	echo >>"$SHARED/slow"
	if mkdir "$SHARED/first"; then until [ "$(wc -l <"$SHARED/slow")" -gt 1 ]; do sleep 0.1; done; exit 3; fi
fi
while :; do sleep 600 & wait; done`

	// appProbe fails during an outage, with a revoked value, and two times in three with "flaky". While
	// there is a file named hold, it also fails in an instance that has had "sick".
	appProbe = `read -r level <conf; cd "$SHARED"
[ ! -e outage ] && [ ! -e "revoked-$level" ] && [ "$level" != sick ] || exit 1
[ -e hold ] && grep -q sick "$OLDPWD/notes" && exit 1
[ "$level" != flaky ] || { echo >>flaky; [ $(($(wc -l <flaky) % 3)) = 0 ]; }`
)

// appModes are the ways in which an application can get a change.
var appModes = map[string][]string{
	"restart": {"--", "sh", "-c", appScript},
	"signal":  {"-signal", "USR1", "--", "sh", "-c", appScript},
	"sidecar": {"-validate", `echo "$(cat conf)" >>notes`},
}

// An appGroup is the instances of one application, each on a host of its own.
type appGroup struct {
	t         *testing.T
	c         *cluster
	key, mode string
	shared    string
	instances []*service
}

// startAppGroup starts a cluster, and four instances that have passed LEVEL=1 in the namespace shop.
func startAppGroup(t *testing.T, nodes int, mode string) *appGroup {
	t.Parallel()
	g := &appGroup{t: t, c: startCluster(t, nodes), mode: mode, shared: t.TempDir()}
	g.set("1")
	g.key = g.c.putAPIKey("shop", `{"role":"app","namespaces":["shop"]}`)
	for range 4 {
		g.addHost()
	}
	g.waitFor(rolloutComplete)
	return g
}

func (g *appGroup) addHost() *service {
	first := len(g.instances) % len(g.c.nodes)
	s := newShell(g.t, g.key, slices.Concat(g.c.nodes[first:], g.c.nodes[:first])...)
	s.env = append(s.env, "HOME="+s.dir, "SHARED="+g.shared)
	svc := s.startService(slices.Concat([]string{"-rolling", "-healthy", "2s", "-probe", appProbe, "-file", "LEVEL=conf", "shop"}, appModes[g.mode])...)
	g.instances = append(g.instances, svc)
	return svc
}

func (g *appGroup) set(level string) { g.c.leader().put(g.t, "shop", "LEVEL", level) }

func (g *appGroup) waitFor(state rolloutState) rolloutVerdict {
	g.t.Helper()
	return g.c.leader().waitForRollout(g.t, "shop", state, len(g.instances))
}

// create creates a file in the shared directory, and returns a function that removes it.
func (g *appGroup) create(name string) (remove func()) {
	path := filepath.Join(g.shared, name)
	writeFile(g.t, path, "")
	return func() { os.Remove(path) }
}

// forgetNotes makes wantExposed count only what happens from now on.
func (g *appGroup) forgetNotes() {
	for _, svc := range g.instances {
		os.Remove(svc.notesFile)
	}
}

// wantExposed checks how many instances have had a value.
func (g *appGroup) wantExposed(level string, want int) {
	g.t.Helper()
	exposed := slices.DeleteFunc(slices.Clone(g.instances), func(svc *service) bool { return !slices.Contains(svc.readNotes(), level) })
	if len(exposed) != want {
		g.t.Errorf("%d instances have had LEVEL=%s, want %d", len(exposed), level, want)
	}
}

// wantSettled waits until the store and every instance have a value.
func (g *appGroup) wantSettled(level string) {
	g.t.Helper()
	eventually(g.t, waitTimeout, func() error {
		if got := g.c.leader().get(g.t, "shop", "LEVEL").Value; got != level {
			return fmt.Errorf("LEVEL=%s is stored, want %s", got, level)
		}
		return nil
	})
	g.waitFor(rolloutComplete)
	for _, svc := range g.instances {
		svc.checkFile("conf", level)
	}
}

// TestRolloutDuringOutage checks that an outage neither lets a bad change spread, nor undoes a good one.
func TestRolloutDuringOutage(t *testing.T) {
	t.Parallel()
	for mode := range appModes {
		t.Run(mode, func(t *testing.T) {
			g := startAppGroup(t, 1, mode)
			setDuringOutage := func(level string) {
				defer g.create("outage")()
				g.set(level)
				g.waitFor(rolloutPaused)
			}
			setDuringOutage("sick")
			g.wantSettled("1")
			g.wantExposed("sick", 1)
			setDuringOutage("2")
			g.wantSettled("2")
		})
	}
}

// TestRolloutLateFailure checks values that pass some probes.
func TestRolloutLateFailure(t *testing.T) {
	g := startAppGroup(t, 1, "restart")
	g.set("slow")
	g.wantSettled("1")
	g.wantExposed("slow", 2)
	g.set("flaky")
	g.wantSettled("1")
	g.wantExposed("flaky", 1)
}

// TestRolloutNewHost checks that a host without a cache does not start with a bad value that is still
// stored, although the leader that knew the last good one has been killed.
func TestRolloutNewHost(t *testing.T) {
	t.Parallel()
	for mode := range appModes {
		t.Run(mode, func(t *testing.T) {
			g := startAppGroup(t, 3, mode)
			release := g.create("hold")
			g.set("sick")
			g.waitFor(rolloutPaused)
			g.c.leader().kill()
			g.addHost().waitForNote("1")
			g.waitFor(rolloutPaused)
			release()
			g.wantSettled("1")
			g.wantExposed("sick", 1)
			if e := g.c.leader().lastEvent(t, "shop"); e.Actor != "shop" || !strings.Contains(e.Comment, "-probe failed") {
				t.Errorf("got %+v, want a rollback by the application", e)
			}
		})
	}
}

// TestRolloutReturn checks that earlier settings get no shortcut, even if a backup brings them back.
func TestRolloutReturn(t *testing.T) {
	g := startAppGroup(t, 1, "restart")
	n := g.c.nodes[0]
	backup := n.backup(t, "?consistent").file
	g.set("2")
	g.wantSettled("2")
	g.create("revoked-1")
	g.forgetNotes()
	g.set("1")
	g.wantSettled("2")
	g.wantExposed("1", 1)

	g.forgetNotes()
	n.stop()
	n.restore(t, backup)
	n.start()
	g.c.waitReady()
	var verdict rolloutVerdict
	eventually(t, waitTimeout, func() error {
		for _, verdict = range n.rollouts(t, adminKey, "").Items {
			if verdict.State == rolloutFailed && verdict.Kept != "" {
				return nil
			}
		}
		return fmt.Errorf("got %+v, want a failure that cannot be rolled back", verdict)
	})
	g.wantExposed("1", 1)
	g.set("2")
	g.wantSettled("2")
}
