//go:build integration

// Browser tests of how the web UI shows the rollouts of real -rolling instances.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// TestConsoleShowsRollout follows a good and a bad change in a tab that has saved neither.
func TestConsoleShowsRollout(t *testing.T) {
	t.Parallel()
	b := openBrowser(t)
	c := startConsoleCluster(t, 1) // isolated, because every page shows a failure
	ns := "shop-production"
	n := c.nodes[0]
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, n.addKey(t, "shop", "app", ns), n)
	// An instance stays on trial until the test lets it exit.
	const child = `trap 'until [ ! -e "$GATE" ]; do sleep 0.1; done; kill $!; exit' TERM; [ "$LEVEL" = bad ] && exit 3; sleep 600 & wait`
	gate := filepath.Join(s.dir, "gate")
	s.env = append(s.env, "GATE="+gate)
	for range 3 {
		s.startService("-rolling", "-healthy", "1s", "-kill", "1h", ns, "--", "sh", "-c", child)
	}
	p := b.openSignedIn(n, adminKey, "#/-/applications/"+ns)
	segments := func(want string) {
		t.Helper()
		p.waitFor(`[...document.querySelectorAll('.segments i')].map(e => e.classList[0]).join(' ') === ` + jsString(want))
	}
	p.waitText("Up to date", ".rollout")
	segments("passed passed passed")
	p.waitFor(`new Set([...document.querySelectorAll('.rollout tbody th')].map(e => e.innerText)).size === 3`)

	writeFile(t, gate, "")
	revision := n.put(t, ns, "LEVEL", "2").Revision
	p.waitText(fmt.Sprintf("0 of 3 instances have passed. Revision @%d by ops@test changed LEVEL.", revision), ".rollout")
	segments("trying waiting waiting")
	p.waitText("trying", ".rollout tbody")
	p.visit("#/")
	p.waitText("Rolling out", ".activity")
	p.visit("#/" + ns + "/OTHER")
	p.fill("Value", "1")
	p.review()
	p.waitText(fmt.Sprintf("An earlier change is still rolling out to sh. 0 of 3 instances have passed. Revision @%d", revision), "#failed")
	p.closeDialog()
	p.click("Discard")
	os.Remove(gate)
	p.visit("#/-/applications/" + ns)
	p.waitText("Up to date", ".rollout")

	// A rollback is still visible in a tab that is opened afterwards.
	n.put(t, ns, "LEVEL", "bad")
	p.waitText("to LEVEL was rolled back", ".rollout")
	rollback := n.lastEvent(t, ns).Revision
	p = b.openSignedIn(n, adminKey, "")
	p.waitText("3 healthy Up to date Earlier rollback", ".activity")
	p.visit("#/" + ns)
	p.waitText(fmt.Sprintf("was rolled back in @%d", rollback), "#rollback")
	p.waitText("failed: exit status 3", "#rollback")
	p.visit("#/-/history/" + ns)
	p.waitText("shop Rolled back sh@", fmt.Sprint("#change-", rollback))
	p.waitFor(fmt.Sprintf(`!$('change-%d').querySelector('button')`, rollback))

	// A revocation names the instances, which are then locked out.
	p.visit("#/-/access")
	p.click("Revoke shop")
	p.waitText("3 instances run as shop: sh@", "#checklist")
	p.click("Revoke")
	p.waitText("Revoked API key shop", "#toast")
	p.click(ns)
	p.waitText("Locked out", ".rollout")
	p.visit("#/")
	p.waitText("Locked out", ".activity")
	p.waitGone("healthy")
	p.visit("#/" + ns + "/OTHER")
	p.fill("Value", "1")
	p.review()
	p.waitText("no longer have access", "#impact")
}

// TestConsoleStoppedRollouts checks on a phone that a notice leads with the leader's conclusion, and
// that the web UI promises and offers only what works.
func TestConsoleStoppedRollouts(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startConsoleCluster(t, 1).nodes[0] // isolated, because every page shows a failure
	s := newShell(t, n.addKey(t, "shop", "app", "shop"), n)
	n.put(t, namesNamespace, alwaysRecipient, s.newAgeKey("age.key"))
	n.put(t, "shop", "LEVEL", "1")
	s.startService("-rolling", "-healthy", "1s", "shop", "--", "sh", "-c", noteScript)

	// The first instance to try a change has an outage from then on.
	n.put(t, "api", "LEVEL", "1")
	api := newShell(t, n.addKey(t, "api", "app", "api"), n)
	down := filepath.Join(api.dir, "down")
	probe := fmt.Sprintf(`if [ "$LEVEL" = 2 ]; then touch %s; fi; [ ! -e %[1]s ]`, down)
	api.startService("-rolling", "-healthy", "1s", "-probe", probe, "api", "--", "sh", "-c", noteScript)
	n.waitForRollout(t, "shop", rolloutComplete, 1)
	n.waitForRollout(t, "api", rolloutComplete, 1)

	p := b.openAtWidth(n, adminKey, "#/api/LEVEL", 390)
	p.fill("Value", "2")
	p.save()
	p.waitText("The change to LEVEL has not been rolled out", "#failures")
	const isWhole = `[...$('failures').querySelectorAll('p')].every(e => e.scrollHeight <= e.clientHeight) && $('top').offsetHeight < innerHeight / 5`
	p.waitFor(isWhole)
	p.click("Details")
	p.waitText("fails with and without the change", "#failures")
	p.waitGone("Restore the last good settings")

	// Plaintext that becomes a secret is neither rolled back nor restored.
	p.visit("#/shop/LEVEL")
	p.click("Secret")
	p.fill("Value", "bad")
	p.review()
	p.waitText("not rolled back", "#forecast")
	p.click("Details")
	p.waitText("a secret would revert to plaintext", "#impact")
	p.click("Save")
	p.waitText("Outage in api. 1 rollout has stopped: 1 failed.", "#failures")
	p.waitFor(isWhole + ` && document.querySelectorAll('.notice').length === 1`)
	p.click("Details")
	p.waitText("cannot be restored: LEVEL would revert to plaintext", "#failures")
	p.waitText("cannot be restored", "#outcomes")
	p.waitGone("Restore the last good settings")
	p.waitFor(`!$('toast').innerText`)
	p.visit("#/")
	n.put(t, "calm", "LEVEL", "1")
	p.waitText("calm", "[aria-label=Services] tr:last-child")
	p.waitText("Paused", ".activity")
	p.waitText("Rollout failed", ".activity")
}

// TestConsoleDeletedLayer checks that the instances of a deleted namespace stay visible, and that the
// offer to restore it follows the validation rules.
func TestConsoleDeletedLayer(t *testing.T) {
	t.Parallel()
	b := openBrowser(t)
	n := startConsoleCluster(t, 1).nodes[0] // isolated, because every page shows a failure
	ns := "shop"
	n.put(t, ns, "LEVEL", "1")
	startRolling(t, n.addKey(t, ns, "app", ns), n, ns)
	n.waitForRollout(t, ns, rolloutComplete, 1)
	newShell(t, adminKey, n).wantExit(0, "", "rm -y "+ns)
	p := b.openSignedIn(n, adminKey, "")
	p.allowErrors("422")
	p.waitText("Rollout failed in shop.", "#failures")
	p.visit("#/-/applications/" + ns)
	p.waitText("Restore the last good settings", ".rollout")
	p.waitText("sh@", ".rollout tbody")
	n.patch(t, "rules", `{"RULES_FOR":"shop","LEVEL":"2|3"}`)
	p.waitText("cannot be restored: LEVEL must be", ".rollout")
}

// TestConsoleRollbackByOtherGroup saves a value that one group rejects without a rollback, before another
// has it rolled back.
func TestConsoleRollbackByOtherGroup(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startConsoleCluster(t, 1).nodes[0]
	n.put(t, "common", "LEVEL", "1")
	n.put(t, "billing", "POOL", "1")
	startRolling(t, n.addKey(t, "billing", "reader", "common", "billing"), n,
		"-file", "a.json", "-validate", "! grep -q bad a.json", "common,billing")
	gate := filepath.Join(t.TempDir(), "gate") // holds the instance of shop in its turn
	child := `trap 'while [ -e ` + gate + ` ]; do sleep 0.1; done; kill $!; exit' TERM; [ "$LEVEL" = bad ] && exit 3; sleep 600 & wait`
	shop := newShell(t, n.addKey(t, "shop", "app", "common"), n)
	shop.startService("-rolling", "-healthy", "1s", "-kill", "1h", "common", "--", "sh", "-c", child)
	p := b.openSignedIn(n, adminKey, "#/common/LEVEL")
	p.pollUntil(`$('status').innerText.includes('2 healthy')`)

	writeFile(t, gate, "")
	defer os.Remove(gate)
	p.fill("Value", "bad")
	p.review()
	p.click("Save")
	p.waitText("was not rolled back", "#outcomes")
	p.visit("#/-/applications/common")
	p.waitText("exit status 1", ".rollout")
	p.checkView("change that fails its validation")

	os.Remove(gate)
	p.waitText("was rolled back", "#outcomes")
	p.waitGone("was not rolled back")
	p.visit("#/-/applications/billing")
	p.waitText("LEVEL was rolled back", ".rollout")
	p.waitText("Up to date", ".rollout")
	p.waitGone("has passed")
	p.checkView("rollback by another group")
}

// TestConsoleRollbackOnPhone saves a bad value in a shared layer. Its rollback must not look like a success.
func TestConsoleRollbackOnPhone(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startConsoleCluster(t, 1).nodes[0] // isolated, because every page shows a failure
	const ns = "shop-production"
	n.put(t, "common", "LEVEL", "1")
	n.put(t, ns, "NAME", "shop")
	key := n.addKey(t, "shop", "app", "common", ns)
	for range 2 {
		startRolling(t, key, n, "common,"+ns)
	}
	n.waitForRollout(t, ns, rolloutComplete, 2)

	p := b.openOnPhone(n, adminKey, "#/common/LEVEL")
	p.fill("Value", "bad")
	p.save()
	p.waitText("was rolled back", "#outcomes")
	p.waitInView("#outcomes .toast")
	n.waitForRollout(t, ns, rolloutComplete, 2)
	for _, layer := range []string{"common", ns} {
		p.visit("#/" + layer)
		p.visit("#/-/applications/" + layer)
		p.waitText("Up to date", ".rollout")
		p.waitText("LEVEL was rolled back", ".rollout")
		p.waitInView(".rollout .rollback")
		p.waitGone("have passed")
	}
	p.waitInView("#outcomes .toast")
	p.checkView("rollback")
	p.click("Dismiss outcome")
	p.waitFor(`!$('outcomes').innerText`)

	// After a later change, the card is about that one.
	n.put(t, ns, "NAME", "store")
	p.waitText("2 of 2 instances have passed", ".rollout")
	p.waitText("An earlier change to LEVEL was rolled back", ".rollout")
}

// TestConsoleManyServices checks that pages and polls stay small with many groups and API keys.
func TestConsoleManyServices(t *testing.T) {
	t.Parallel()
	const services = 101
	n := startConsoleCluster(t, 1).nodes[0]
	common := n.put(t, "common", "LEVEL", "1").Revision
	var healthy atomic.Int64 // how many of the first services
	healthy.Store(services)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for i := range services {
		ns := fmt.Sprintf("svc%03d", i)
		settings := revisions{common, n.put(t, ns, "NAME", ns).Revision}
		instance := newBenchInstance(n, n.addKey(t, ns, "app", "common", ns), i, []string{"common", ns}, settings)
		running.Go(func() {
			for in := instance.in; sleepContext(t.Context(), time.Second); {
				in.Seq++
				if int64(i) >= healthy.Load() {
					in.Health = healthFailing
				}
				instance.client.checkIn(t.Context(), in)
			}
		})
	}
	p := openBrowser(t).openSignedIn(n, adminKey, "#/-/access")
	waitCount := func(selector, condition string) {
		t.Helper()
		p.waitFor(`document.querySelectorAll(` + jsString(selector) + `).length ` + condition)
	}
	waitCount("tbody tr", "< 50")
	p.fill("Filter API keys", "app svc100")
	waitCount("tbody tr", "=== 1")
	p.waitText("svc100", "tbody")

	p.visit("#/common")
	p.pollUntil(`$('status').innerText.includes('101 healthy') && !state.rollouts.items.length`)
	p.visit("#/-/applications/common")
	p.recordRequests()
	p.pollUntil(`new Set(requests.filter(r => r.status === 304).map(r => r.url)).size === 4`) // its own lists, and those of every page
	const open = ".rollout:not(.folded)"
	p.waitText("101", "#summary")
	waitCount(".rollout", "< 50")
	waitCount(open, "=== 0")
	p.click("node with common, svc009")
	p.waitText("svc009", open)
	p.click("node with common, svc009")
	waitCount(open, "=== 0")
	p.fill("Filter applications", "svc099")
	p.waitText("svc099", open)
	waitCount(".rollout", "=== 1")
	p.fill("Filter applications", "svc")

	healthy.Store(services - 1)
	p.waitText("svc100", open+":first-child")
	healthy.Store(0)
	p.waitText("101 failing", "#summary")
	waitCount(open, "=== 5")
	p.visit("#/common/LEVEL")
	p.pollUntil(`state.failures.length === 101`)
	p.evalString(`query('#failures button').click(), 0`)
	waitCount(".failure", "=== 5")
	p.fill("Value", "2")
	p.review()
	waitCount("#failed > .callout", "=== 5")
	waitCount("#impact > .error", "=== 5")
}
