//go:build integration

// Browser tests of how the web UI shows rollouts and incidents, with real instances.

package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// TestConsoleShowsRollout follows a good and a bad change in a tab that has saved neither.
func TestConsoleShowsRollout(t *testing.T) {
	t.Parallel()
	b := openBrowser(t)
	c := startCluster(t, 1) // isolated, because every page shows a failure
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
	p.waitText("3 healthy Up to date Earlier rollback", "td:nth-child(3)")
	p.visit("#/" + ns)
	p.waitText(fmt.Sprintf("was rolled back in @%d", rollback), "#rollback")
	p.waitText("failed: exit status 3", "#rollback")
	p.visit("#/-/history/" + ns)
	p.waitText("shop Rolled back sh@", fmt.Sprint("#change-", rollback))
	p.waitFor(fmt.Sprintf(`!$('change-%d').querySelector('button')`, rollback))

	// A revocation names the instances, which are then locked out.
	p.visit("#/-/access")
	p.click("Revoke shop")
	p.waitText("3 instances run as shop: sh@", "#instances")
	p.click("Revoke")
	p.waitText("Revoked API key shop", "#main:not([inert]) h1")
	p.visit("#/-/applications/" + ns)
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
	b, n := openBrowser(t), startCluster(t, 1).nodes[0] // isolated, because every page shows a failure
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
	n := startCluster(t, 1).nodes[0] // isolated, because every page shows a failure
	ns := "shop"
	n.put(t, ns, "LEVEL", "1")
	startRolling(t, n.addKey(t, ns, "app", ns), n, ns)
	n.waitForRollout(t, ns, rolloutComplete, 1)
	n.deleteDespiteInstances(t, ns, "LEVEL")
	p := b.openSignedIn(n, adminKey, "")
	p.allowErrors("422")
	p.waitText("Rollout failed in shop.", "#failures")
	p.visit("#/-/applications/" + ns)
	p.waitText("Restore the last good settings", ".rollout")
	p.waitText("sh@", ".rollout tbody")
	n.patch(t, "rules", `{"RULES_FOR":"shop","LEVEL":"2|3"}`)
	p.waitText("cannot be restored: LEVEL must be", ".rollout")
}

// TestConsoleDeleteNamespaceInUse checks that a namespace cannot be deleted until its instances have stopped.
func TestConsoleDeleteNamespaceInUse(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "staging", "LEVEL", "staging")
	p := b.openSignedIn(n, adminKey, "")
	for i, flags := range [][]string{{"-healthy", "1s"}, {"-rolling", "-healthy", "1s"}} {
		ns := fmt.Sprint("shop-pr-", i)
		revision := n.put(t, ns, "LEVEL", "preview").Revision
		svc := newShell(t, adminKey, n).startService(append(flags, "staging,"+ns, "--", "sh", "-c", noteScript)...)
		n.waitForState(t, ns, stateRunning)

		p.visit("#/" + ns)
		p.waitKeys("LEVEL")
		p.click("More")
		p.click("Delete namespace…")
		p.waitText("Cannot delete", "#dialog")
		p.waitText("sh@", "#dialog")
		p.waitFor(`!$('save')`)
		p.checkView("namespace in use")
		p.closeDialog()
		if e := n.lastEvent(t, ns); e.Revision != revision {
			t.Errorf("%s: got %s, want no change", flags, e.raw)
		}

		svc.stop(7)
		eventually(t, waitTimeout, func() error {
			if programs := n.listPrograms(t, ns); len(programs) > 0 {
				return fmt.Errorf("got programs %+v, want none", programs)
			}
			return nil
		})
		p.click("More")
		p.click("Delete namespace…")
		p.confirm()
		p.waitHash("#/")
		if resp := n.request(t, "GET", "/api/v1/namespaces/"+ns+"?consistent", ""); resp.status != http.StatusNotFound {
			t.Errorf("%s: got %v for the deleted namespace, want 404", flags, resp)
		}
		svc.checkNotes("preview")
	}
}

// TestConsoleSilentInstance saves a change, after which the only instance of a group checks in once
// more. The leader must keep listing that group, although it is empty.
func TestConsoleSilentInstance(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "shop", "LEVEL", "1")
	s := newShell(t, n.addKey(t, "shop", "app", "shop"), n)
	s.startService("-rolling", "-healthy", "1s", "shop", "--", "sleep", "600")
	n.waitForRollout(t, "shop", rolloutComplete, 1)
	worker := playInstance(t, n, n.addKey(t, "worker", "app", "shop"), "shop")
	p := b.openSignedIn(n, adminKey, "#/shop/LEVEL")
	p.fill("Value", "2")
	p.save()

	worker.in.Health = healthTrying // so that it gets no turn
	worker.latest()
	p.waitText(worker.in.Name, "#toast")
	p.waitText("1 of 2 instances updated", "#toast")
	newShell(t, adminKey, n).wantExit(1, "", "set shop LEVEL=2 -wait 1s", "1 of 2", worker.in.Name)
}

// TestConsoleRollbackByOtherGroup saves a value that one group rejects without a rollback, before another
// has it rolled back.
func TestConsoleRollbackByOtherGroup(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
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
	b, n := openBrowser(t), startCluster(t, 1).nodes[0] // isolated, because every page shows a failure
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
	n := startCluster(t, 1).nodes[0]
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

// Incidents.

// waitStatus waits until every page with the status of shop-production shows exactly this one.
func (t *tab) waitStatus(want string) {
	for _, view := range []string{"#/", "#/-/service/shop", "#/shop-production", "#/-/applications/shop-production"} {
		t.visit(view)
		t.pollUntil(`[...document.querySelectorAll('.status .badge')].map(e => e.innerText).join(', ') === ` + jsString(want))
	}
}

// TestConsoleIncident moves a database, and repairs the service from a phone.
func TestConsoleIncident(t *testing.T) {
	t.Parallel()
	const ns = "shop-production"
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "shop-dev", "LEVEL", "dev")
	n.put(t, ns, "LEVEL", "old")
	databases, key := t.TempDir(), n.addKey(t, "shop", "app", ns)
	writeFile(t, filepath.Join(databases, "old"), "")
	var instances []*service
	for range 2 {
		instances = append(instances, startRolling(t, key, n, "-probe", `test -e `+databases+`/"$LEVEL"`, ns))
	}
	p := b.openAtWidth(n, adminKey, "", 390)
	p.allowErrors("409", "412")
	p.waitStatus("2 healthy, Up to date")
	os.Remove(filepath.Join(databases, "old"))
	p.waitStatus("2 failing, Up to date")
	p.waitFor(`!document.querySelector('.rollout-summary .success')`)

	// The offer is off in each new review. With it, both instances keep a value that fails its probe.
	p.visit("#/" + ns + "/LEVEL")
	p.fill("Value", "typo")
	p.review()
	p.click("Skip the rollout")
	p.closeDialog()
	p.review()
	p.waitText("Up to 2 instances", "#skip")
	p.waitText("not rolled back", "#forecast")
	p.waitFor(`!$('skip').querySelector('input').checked`)
	p.click("Skip the rollout")
	p.click("Save in production")
	p.waitText("2 of 2 instances updated. 2 failing", "#toast")
	waitForStarts(t, instances, "old typo", "old typo")

	typo := n.get(t, ns, "LEVEL").Revision
	p.visit("#/-/history/" + ns)
	p.waitText("Rollout skipped", fmt.Sprint("#change-", typo))
	p.click(fmt.Sprintf("Undo revision %d of %s", typo, ns))
	p.click("Skip the rollout")
	p.click("Save in production")
	p.waitSaved()
	waitForStarts(t, instances, "old typo old", "old typo old")

	// The review shows the leader's refusal before the save, and leads past the changes that are in the way.
	n.put(t, ns, "PENDING", "1")
	n.waitForRollout(t, ns, rolloutPaused, 2)
	n.put(t, ns, "QUEUED", "1")
	p.visit("#/" + ns + "/LEVEL")
	p.fill("Value", "new")
	p.review()
	p.click("Skip the rollout")
	p.waitText("Cannot skip", "#skip .danger")
	p.checkView("refusal to skip the rollout")
	p.evalString(`document.querySelector('#skip .danger summary').click(), ''`)
	p.waitText("PENDING", "#skip .danger")
	p.evalString(`document.querySelector('#skip .danger a').click(), ''`)
	p.click("Restore all")
	p.click("Skip the rollout")
	p.click("Save in production")
	p.waitSaved()
	p.visit("#/" + ns + "/LEVEL")
	p.review()
	p.click("Skip the rollout")
	p.click("Save in production")
	p.waitSaved()
	for _, svc := range instances {
		svc.waitForNote("new")
	}
}

// TestConsoleDeliverNow plays an outage in which a kill switch is saved with the defaults, from a phone.
func TestConsoleDeliverNow(t *testing.T) {
	t.Parallel()
	const ns = "shop-production"
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	host := newShell(t, n.addKey(t, "shop", "app", "common", ns), n)
	n.put(t, namesNamespace, alwaysRecipient, host.newAgeKey("age.key"))
	n.put(t, "billing-production", "LEVEL", "1")
	n.patch(t, ns, `{"LEVEL":"off","OLD":"old"}`)
	cause := n.put(t, "common", "DB_HOST", "db2").Revision
	var isSick atomic.Bool
	health := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if isSick.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(health.Close)
	const child = `trap 'kill $!; exit' TERM; echo "$LEVEL/$OLD/$TOKEN/$LATE" >>notes; sleep 600 & wait`
	svc := host.startService("-rolling", "-healthy", "1s", "-probe", health.URL, "common,"+ns, "--", "sh", "-c", child)
	n.waitForRollout(t, ns, rolloutComplete, 1)

	// The outage is on every page, although no change is rolling out.
	p := b.openOnPhone(n, adminKey, "")
	p.allowErrors("412")
	isSick.Store(true)
	p.pollUntil(`query('#failures.danger')?.innerText.includes('Outage in ` + ns + `') === true`)
	p.waitFor(`[...document.querySelectorAll('.service-name')].map(e => e.innerText).join().startsWith('shop,common,billing')`)
	p.checkView("outage at home")
	p.visit("#/-/cluster")
	p.waitInView("#failures")
	p.visit("#/-/applications/" + ns)
	p.waitText("Health check failed (HTTP 503)", ".rollout-summary")
	p.waitText(fmt.Sprintf("@%d of common by ops@test changed DB_HOST", cause), ".rollout .latest")
	p.checkView("card in an outage")
	p.waitGone("Deliver now")

	p.visit("#/" + ns + "/LEVEL")
	p.fill("Value", "on")
	p.review()
	p.waitInView("#skip label")
	p.waitFor(`query('.diff-list').nextElementSibling.contains($('skip')) && !document.activeElement.matches('input')`)
	p.waitText("not rolled back", "#forecast")
	p.checkView("review in an outage")
	p.confirm()
	n.waitForRollout(t, ns, rolloutPaused, 1)
	n.patch(t, ns, `{"OLD":null}`)
	n.patch(t, ns+"?seal", `{"TOKEN":"t"}`)
	n.waitForRollout(t, ns, rolloutPaused, 1)
	p.visit("#/" + ns)
	p.pollUntil(`[...document.querySelectorAll('tr.setting')].filter(e => e.innerText.includes('Not rolled out')).length === 2`)
	p.checkView("settings that are held up")
	p.visit("#/" + ns + "/LEVEL")
	p.waitText("Not rolled out", "#panel")
	p.checkView("setting that is held up")
	p.visit("#/-/service/shop")
	p.waitText("Not rolled out", `[data-cell="`+ns+`/LEVEL"]`)
	p.checkView("service with settings that are held up")

	reader := b.openSignedIn(n, n.addKey(t, "bo", "reader", ns), "#/-/applications/"+ns)
	reader.waitText("has not been rolled out", ".rollout")
	reader.waitGone("Deliver now")

	// A change during the review is not delivered unseen.
	p.call(p.session, "Page.bringToFront", nil)
	p.visit("#/-/applications/" + ns)
	p.waitText("Deliver now", ".rollout")
	p.checkView("card with pending changes")
	p.click("Deliver now")
	p.waitText("LEVEL off → on OLD old → deleted TOKEN added (secret)", ".diff-list")
	p.checkView("delivery")
	latest := n.put(t, ns, "LATE", "late").Revision
	p.click("Deliver now in production")
	p.waitText("ops@test changed LATE", "#dialog")
	p.click("Review again")
	p.waitReview()
	p.waitText("LATE new late", ".diff-list")
	if verdict := n.waitForRollout(t, ns, rolloutPaused, 1); verdict.layer(ns).Good >= cause {
		t.Fatalf("got %+v before the second review", verdict)
	}
	p.click("Deliver now in production")
	p.waitText("1 of 1 instance updated", "#toast")
	n.waitForRollout(t, ns, rolloutComplete, 1)
	svc.waitForNote("on//t/late")
	if got := n.lastEvent(t, ns).Revision; got != latest {
		t.Errorf("the delivery has written revision %d", got)
	}

	isSick.Store(false)
	p.pollUntil(`!$('failures')`)
}

// TestConsoleFailedDelivery delivers a value that crashes the application, and that another group
// has rejected.
func TestConsoleFailedDelivery(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "common", "LEVEL", "1")
	database := filepath.Join(t.TempDir(), "database")
	writeFile(t, database, "")
	startRolling(t, n.addKey(t, "shop", "app", "common"), n, "-probe", "test -e "+database, "common")
	billing := startRolling(t, n.addKey(t, "billing", "reader", "common"), n, "common")
	p := b.openSignedIn(n, adminKey, "#/common")
	p.pollUntil(`$('status').innerText.includes('2 healthy')`)
	os.Remove(database)
	p.pollUntil(`!!$('failures')`)
	n.put(t, "common", "LEVEL", "bad")
	n.put(t, "common", "SWITCH", "on")

	// The review warns that the healthy group has rejected the value.
	p.visit("#/-/applications/common")
	p.waitText("Rollout failed", ".rollout")
	p.click("Deliver now")
	p.waitText("LEVEL 1 → bad SWITCH new on", ".diff-list")
	p.waitText("Rollout failed", "#failed")
	p.click("Deliver now")

	// The way back covers the whole delivery, and skips its rollout.
	p.waitText("Restore the last good settings", "#outcomes")
	p.checkView("failed delivery")
	// An offer from before the delivery looks the same, but does not skip, so a poll must replace it.
	p.evalString(`import('./console/failures.js').then(({restoreOffer}) => {
		const layer = {namespace: 'common', goodAt: 3, changes: [{revision: 4, keys: ['LEVEL']}]}
		query('#outcomes .row').replaceChildren(restoreOffer(layer, false))
		return ''
	})`)
	p.pollUntil(`!!query('#outcomes .row button')`)
	p.evalString(`query('#outcomes .row button').click(), ''`)
	p.waitText("LEVEL bad → 1", ".diff-list")
	p.waitFor(`query('#skip input').checked`)
	p.confirm()
	checkValues(t, n, "common", map[string]string{"LEVEL": "1"})
	writeFile(t, database, "")
	p.pollUntil(`!$('failures') && !$('outcomes').innerText`)
	billing.waitForNote("1")
}

// TestConsoleDeliverAfterRejection saves a kill switch in an outage, while a rejected value is still stored.
func TestConsoleDeliverAfterRejection(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "shop", "LEVEL", "1")
	database := filepath.Join(t.TempDir(), "database")
	writeFile(t, database, "")
	startRolling(t, n.addKey(t, "shop", "reader", "shop"), n, "-probe", "test -e "+database, "shop")
	n.waitForRollout(t, "shop", rolloutComplete, 1)
	n.put(t, "shop", "LEVEL", "bad")
	n.waitForRollout(t, "shop", rolloutFailed, 1)
	os.Remove(database)
	p := b.openOnPhone(n, adminKey, "#/-/applications/shop")
	p.waitText("1 failing", ".rollout")
	n.put(t, "shop", "SWITCH", "on")
	n.waitForRollout(t, "shop", rolloutPaused, 1)

	// The review warns about the rejected value, and leads to a restore that spares the kill switch.
	p.waitText("SWITCH", ".conclusion")
	p.click("Deliver now")
	p.waitText("LEVEL failed", "#failed")
	p.waitText("Restore the last good settings", "#failed")
	p.checkView("delivery of a rejected value")
	p.click("Restore the last good settings")
	p.waitText("LEVEL bad → 1", ".diff-list")
	p.confirm()
	checkValues(t, n, "shop", map[string]string{"LEVEL": "1", "SWITCH": "on"})

	p.pollUntil(`!!$('failures') && !$('failures').innerText.includes('LEVEL failed')`)
	p.click("Deliver now")
	p.waitText("SWITCH new on", ".diff-list")
	p.click("Deliver now")
	n.waitForRollout(t, "shop", rolloutComplete, 1) // in an outage, only a delivery completes it
}

// TestConsoleDeliverQueued delivers a shared layer, one of whose changes waits behind another group's rollout.
func TestConsoleDeliverQueued(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "common", "LEVEL", "1")
	n.put(t, "billing", "POOL", "1")
	dir := t.TempDir()
	database, gate := filepath.Join(dir, "database"), filepath.Join(dir, "gate")
	writeFile(t, database, "")
	shop := startRolling(t, n.addKey(t, "shop", "app", "common"), n, "-probe", "test -e "+database, "common")
	billing := newShell(t, n.addKey(t, "billing", "app", "common", "billing"), n)
	child := `trap 'until [ ! -e ` + gate + ` ]; do sleep 0.1; done; kill $!; exit' TERM; sleep 600 & wait`
	billing.startService("-rolling", "-healthy", "1s", "-kill", "1h", "common,billing", "--", "sh", "-c", child)
	p := b.openSignedIn(n, adminKey, "#/common")
	p.pollUntil(`$('status').innerText.includes('2 healthy')`)

	// The instance of billing stays in its turn until the test ends.
	writeFile(t, gate, "")
	defer os.Remove(gate)
	n.put(t, "billing", "POOL", "2")
	p.visit("#/-/applications/billing")
	p.waitText("1 trying", ".rollout")
	passed := n.put(t, "common", "LEVEL", "2").Revision
	shop.waitForNote("2")
	p.waitFor(fmt.Sprintf(`import('./console/programs.js').then(m => m.loadRollouts())
		.then(({items}) => items.some(g => g.actor === 'shop' && g.layers[0].good === %d))`, passed))
	os.Remove(database)
	p.pollUntil(`!!$('failures')`)
	n.put(t, "common", "SWITCH", "on")

	p.visit("#/-/applications/common")
	p.click("Deliver now")
	p.waitText("LEVEL 1 → 2", ".diff-list")
	p.waitText("SWITCH new on", ".diff-list")
	p.click("Deliver now")
	p.waitText("Delivering", "#toast")
}

// TestConsoleServiceDown checks the notice and the card of a group whose last instance has crashed.
func TestConsoleServiceDown(t *testing.T) {
	t.Parallel()
	const ns = "shop-production"
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "billing-production", "LEVEL", "1")
	n.patch(t, ns, `{"LEVEL":"1","SWITCH":"off"}`)
	host := newShell(t, n.addKey(t, "shop", "app", ns), n)
	outage := filepath.Join(t.TempDir(), "outage")
	host.env = append(host.env, "OUTAGE="+outage)
	start := func() *service {
		return host.startService("-rolling", "-healthy", "1s", ns, "--", "sh", "-c", crashScript)
	}
	svc := start()
	n.waitForRollout(t, ns, rolloutComplete, 1)
	writeFile(t, outage, "")
	svc.waitForExit(3)

	p := b.openSignedIn(n, adminKey, "")
	p.waitText("Outage in "+ns, "#failures.danger")
	p.waitText("Down", "tbody tr:first-child")
	n.put(t, ns, "SWITCH", "on")
	p.visit("#/-/applications/" + ns)
	p.waitText("SWITCH has not been rolled out", ".rollout")
	p.checkView("service that is down")

	// A new leader lists no groups yet, which does not mean that nothing is pending.
	p.evalString(`{
		const fetch = window.realFetch = window.fetch, headers = {'Confman-Node': 'node1'}
		window.fetch = async (url, init) =>
			url.includes('rollouts?namespace') ? Response.json({items: [], known: false}, {headers}) : fetch(url, init)
	}; ''`)
	p.click("Deliver now")
	p.waitText("Try again", "#toast")
	p.evalString(`window.fetch = window.realFetch, ''`)

	p.click("Deliver now")
	p.click("Deliver now in production")
	p.waitText("Delivering", "#toast")
	start().waitForNote("1/on")
	p.pollUntil(`!$('failures')`)
}

// dropRequests makes the requests whose URL matches a pattern fail, or none if it is empty.
func (t *tab) dropRequests(pattern string) {
	t.evalString(`{
		const fetch = window.realFetch ??= window.fetch, pattern = ` + jsString(pattern) + `
		window.fetch = (url, ...rest) =>
			pattern && RegExp(pattern).test(url) ? Promise.reject(new TypeError('offline')) : fetch(url, ...rest)
	}; ''`)
}

// TestConsoleReviewInOutage reviews a layer that a group in an outage shares with a healthy one, over a
// connection that drops requests.
func TestConsoleReviewInOutage(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "common", "LEVEL", "1")
	database := filepath.Join(t.TempDir(), "database")
	writeFile(t, database, "")
	startRolling(t, n.addKey(t, "down", "reader", "common"), n, "-probe", "test -e "+database, "common")
	startRolling(t, n.addKey(t, "up", "app", "common"), n, "common")
	p := b.openSignedIn(n, adminKey, "#/common/LEVEL")
	p.allowErrors("412")
	p.waitText("2 healthy", "#status")
	os.Remove(database)
	p.waitText("1 failing", "#status")

	p.dropRequests("common/programs")
	p.fill("Value", "2")
	p.review()
	p.waitFor(`!!document.querySelector('#impact .warning') && $('skip').checkVisibility()`)
	p.dropRequests("")
	p.pollUntil(`$('skip').innerText.includes('Up to 2 instances')`)

	// Only the healthy group can have the change rolled back.
	p.waitText("1 of 1 instance of sh is failing", "#impact .error")
	p.waitText("is rolled back automatically if a healthy instance fails", "#forecast")
	p.checkView("review of a shared layer in an outage")
	p.evalString(`$('impact').querySelector('summary').click(), ''`)
	p.waitText("API key down", "#impact")
}

// TestConsoleReviewStaysCurrent keeps one review open while requests are dropped, an outage begins and
// ends, and another change comes between.
func TestConsoleReviewStaysCurrent(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "shop", "LEVEL", "1")
	database := filepath.Join(t.TempDir(), "database")
	writeFile(t, database, "")
	startRolling(t, n.addKey(t, "shop", "app", "shop"), n, "-probe", "test -e "+database, "shop")
	p := b.openSignedIn(n, adminKey, "#/shop/LEVEL")
	p.allowErrors("409", "412")
	p.waitText("1 healthy", "#status")
	const (
		isUnknown   = `!!document.querySelector('#impact .warning') && !$('forecast') && !document.querySelector('#impact .error')`
		isProtected = `$('impact').innerText.includes('is rolled back automatically')`
		isRefused   = `!!document.querySelector('#skip .danger a')`
	)

	// There is no review without a dry run.
	p.dropRequests("dry-run")
	p.fill("Value", "2")
	p.press("Ctrl+Enter")
	p.waitText("No response", ".editor .callout")
	p.dropRequests("")
	p.review()
	p.pollUntil(isProtected)

	os.Remove(database)
	p.pollUntil(`!!document.querySelector('#impact .error') && !` + isProtected)
	p.click("Skip the rollout")
	p.dropRequests("dry-run")
	n.put(t, "shop", "PENDING", "1")
	p.pollUntil(isUnknown)
	p.dropRequests("")
	p.pollUntil(isRefused)

	writeFile(t, database, "")
	p.pollUntil(`!document.querySelector('#impact .error') && !document.querySelector('#skip .danger')`)
	p.click("Skip the rollout")
	p.pollUntil(isProtected)
}

// TestConsoleHealthOfOthers checks that an instance without -rolling that has rejected a change does
// not look like one that is down, and that nothing looks healthy once the server is gone.
func TestConsoleHealthOfOthers(t *testing.T) {
	t.Parallel()
	const ns = "shop-production"
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "shop-dev", "LEVEL", "dev")
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, n)
	down := filepath.Join(s.dir, "down")
	s.startService("-healthy", "1s", "-probe", `[ "$LEVEL" = 1 -a ! -e `+down+` ]`, ns, "--", "sh", "-c", noteScript)
	p := b.openSignedIn(n, adminKey, "")
	p.waitStatus("1 running, Up to date")
	n.put(t, ns, "LEVEL", "2")
	p.waitStatus("1 running, Rollout failed")
	writeFile(t, down, "")
	n.put(t, ns, "LEVEL", "3")
	p.waitStatus("1 failing, Rollout failed")

	p.evalString(`window.fetch = () => Promise.reject(new TypeError('offline')), ''`)
	p.waitText("Health unknown", ".status")
	p.visit("#/")
	p.waitText("Health unknown", ".status")
}

// TestConsoleTrialOfOthers checks that an instance without -rolling is not up to date while it tries a
// change.
func TestConsoleTrialOfOthers(t *testing.T) {
	t.Parallel()
	const ns = "shop-production"
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "shop-dev", "LEVEL", "dev")
	n.put(t, ns, "LEVEL", "1")
	svc := newShell(t, adminKey, n).startService("-healthy", "1h", ns, "--", "sh", "-c", noteScript)
	svc.waitForNote("1")
	n.put(t, ns, "LEVEL", "2")
	svc.waitForNote("2")
	b.openSignedIn(n, adminKey, "").waitStatus("1 starting, Rolling out")
}

// TestConsoleWhatHappened follows a failure that the leader has kept, after one that it has rolled back.
func TestConsoleWhatHappened(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "shop", "LEVEL", "good")
	startRolling(t, n.addKey(t, "shop", "app", "shop"), n, "shop")
	n.waitForRollout(t, "shop", rolloutComplete, 1)
	p := b.openSignedIn(n, adminKey, "#/-/applications/shop")
	p.allowErrors("412")
	n.patch(t, "shop", `{"FIRST":"1","LEVEL":"bad"}`)
	p.waitText("FIRST, LEVEL was rolled back", ".rollout")
	n.waitForRollout(t, "shop", rolloutComplete, 1)

	n.patch(t, "shop?now", `{"LEVEL":"bad","SECOND":"1"}`)
	kept := n.get(t, "shop", "LEVEL").Revision
	p.waitText("Rollout failed", ".rollout")
	p.waitText("LEVEL, SECOND", ".rollout")
	p.waitFor(`query('.conclusion').offsetTop < query('.rollback').offsetTop`)
	p.click(fmt.Sprint("@", kept))
	p.waitText("good", ".change[aria-current] del")
	p.click(fmt.Sprintf("Undo revision %d of shop", kept))
	p.confirm()
	p.waitText("Undone", ".change[aria-current]")
	checkValues(t, n, "shop", map[string]string{"LEVEL": "good"})
}

// TestConsoleVariables checks the table of a group's layers, and a change that a later layer overrides.
func TestConsoleVariables(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	s := newShell(t, n.addKey(t, "shop", "app", "*"), n)
	n.put(t, namesNamespace, alwaysRecipient, s.newAgeKey("age.key"))
	pinned := fmt.Sprint("pinned@", n.put(t, "pinned", "REGION", "eu").Revision)
	n.put(t, "pinned", "REGION", "us")
	n.patch(t, "shop-base", `{"LEVEL":"base","URL":"https://${REGION}"}`)
	n.put(t, "shop-production", "level", "own")
	n.patch(t, "shop-production?seal", `{"TOKEN":"hunter2"}`)
	layers := pinned + ",shop-base,shop-production"
	s.startService("-rolling", "-healthy", "1s", layers, "--", "sh", "-c", noteScript)
	n.waitForRollout(t, "shop-production", rolloutComplete, 1)

	p := b.openSignedIn(n, adminKey, "#/-/applications/shop-production")
	p.allowErrors("412")
	p.click("Variables")
	p.waitText("LEVEL own shop-production shop-base REGION eu "+pinned+" – TOKEN Secret shop-production – URL https://${REGION} shop-base", "tbody")
	p.waitGone(recipientsKey)

	// A review names only the group that the leader would not roll back.
	startRolling(t, n.addKey(t, "viewer", "reader", "shop-base"), n, "shop-base")
	newShell(t, adminKey, n).waitForPrograms("shop-base", `(?s)(\d +running .*){2}`)
	p.visit("#/shop-base/LEVEL")
	p.fill("Value", "changed")
	p.review()
	p.waitText("not rolled back", "#forecast")
	p.click("Details")
	p.waitText("API key viewer", "#impact")
	p.waitFor(`!$('impact').innerText.includes('API key shop')`)
	p.click("Save")
	p.waitText("1 of 2 instances updated. 1 unaffected", "#toast")

	// One layer is hidden from this API key.
	limited := n.addKey(t, "limited", "reader", "shop-*")
	p = b.openSignedIn(n, limited, "#/-/applications/shop-production")
	p.waitText("1 healthy", ".rollout")
	p.waitGone("Variables")
	if resp := mustDo(t, "GET", n.url+"/api/v1/variables?layers="+layers, limited, ""); resp.status != http.StatusForbidden {
		t.Errorf("got %v, want a refusal", resp)
	}
	if resp := mustDo(t, "GET", n.url+rolloutsPath, limited, ""); strings.Contains(string(resp.body), "pinned") {
		t.Errorf("got %v, which names a hidden layer", resp)
	}
}

// TestConsoleVariablesOfDeletedLayer checks that the other layers' values do not pass for the variables
// while a layer is deleted. An empty layer is valid.
func TestConsoleVariablesOfDeletedLayer(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), consoleCluster(t).nodes[0]
	const base, preview = "console-layers-base", "console-layers-preview"
	const view = "#/-/variables/" + base + "," + preview
	n.put(t, base, "DB", "staging-db")
	n.put(t, preview, "DB", "preview-db")
	p := b.openSignedIn(n, adminKey, view)
	p.allowErrors("404")
	p.waitText("DB preview-db", "tbody")
	n.delete(t, preview, "DB")
	p.waitText("DB staging-db", "tbody")

	waitForError := func() {
		t.Helper()
		p.waitText(preview+" has been deleted", "#main")
		p.waitGone("staging-db")
	}
	n.deleteDespiteInstances(t, preview)
	waitForError()
	p.checkView("variables of a deleted layer")
	p.visit("#/")
	p.visit(view)
	waitForError()

	n.put(t, preview, "DB", "restored-db")
	p.waitText("DB restored-db", "tbody")
	p.waitGone("has been deleted")
}
