//go:build integration

// Tests that the web UI claims no more than it knows, and shows what the server has found.

package main

import (
	"fmt"
	"testing"
)

// recordDownloads makes the page keep its last download in window.file.
func (t *tab) recordDownloads() {
	t.tb.Helper()
	t.evalString(`(create => { URL.createObjectURL = blob => create(window.file = blob) })(URL.createObjectURL)`)
}

// TestConsoleHistoryFilters checks that the history and its download match the filters on the screen.
func TestConsoleHistoryFilters(t *testing.T) {
	t.Parallel()
	p := openBrowser(t).openSignedIn(startTrimmed(t), adminKey, "#/-/history")
	p.recordDownloads()
	const hasRows = `!!query('.change')`
	wantRefused := func() {
		t.Helper()
		p.waitText("not a valid date", "#main .card")
		p.evalString(`fill($('toast'))`)
		p.click("Download as JSON lines")
		p.waitText("not a valid date", "#toast")
		p.waitFor(`!window.file && !` + hasRows)
	}
	p.choose("From", "0026-01-05")
	wantRefused()
	p.choose("From", "")
	p.waitFor(hasRows)

	// A field that holds an impossible date has no value, so the browser reports no input.
	p.evalString(control("To") + ".focus()")
	p.press("0", "2", "3", "1", "2", "0", "2", "6")
	wantRefused()
	p.checkView("invalid date")
	p.click("Last hour")
	p.waitFor(hasRows)

	// Retention has cut this period, however many rows it has.
	p.choose("From", "2020-01-01")
	p.waitText("Retention", "#main .callout")
	p.click("Download as JSON lines")
	p.waitText("Retention", "#toast")
	p.checkView("period cut by retention")

	// The URL has the filters, and a link without them has none.
	const namespaces, onlyYoung = "Namespaces, such as *-prod", `[...document.querySelectorAll('.change .chip')].map(e => e.innerText).join() === 'young'`
	p.fill(namespaces, "you*")
	p.fill("Filter by actor", "ops@")
	p.waitFor(onlyYoung)
	p.reload()
	p.waitFor(onlyYoung + ` && ` + control("From") + `.value === '2020-01-01' && ` + control("Filter by actor") + `.value === 'ops@'`)
	p.click("History")
	p.waitText("busy", ".change")
	p.visit("#/-/history/young?to=2026-02-31")
	p.waitText("not a valid date", "#main .card")

	// The rows of the previous filter do not outlast a request that fails.
	p.visit("#/-/history")
	p.evalString(`(realFetch => {
		window.fetch = (url, init) => url.includes('by=') && !window.isBack ? Promise.reject(new TypeError()) : realFetch(url, init)
	})(fetch), 0`)
	p.fill("Filter by actor", "ops")
	p.waitFor(`!` + hasRows)
	p.evalString(`window.isBack = true`)
	p.click("Try again")
	p.waitFor(hasRows)
}

// TestConsoleFailureEnds checks that the message about a failed change ends once every instance runs it.
func TestConsoleFailureEnds(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0] // isolated, because every page shows a failure
	old := n.put(t, "shop", "LEVEL", "1").Revision
	instance := programReport{ID: "a", Name: "api@a", State: stateRunning, Revision: old, Seen: old}
	report := keepReporting(t, n, readerKey, "shop", instance)
	n.put(t, "billing", "LEVEL", "1")
	script := `test "$LEVEL" = 1 || test -n "$FIX" || exit 3; exec sleep 600`
	s := newShell(t, readerKey, n)
	for range 2 {
		s.startService("-rolling", "-healthy", "1s", "billing", "--", "sh", "-c", script)
	}
	n.waitForRollout(t, "billing", rolloutComplete, 2)

	p := b.openSignedIn(n, adminKey, "")
	save := func(ns string) {
		t.Helper()
		p.visit("#/" + ns + "/LEVEL")
		p.fill("Value", "2")
		p.review()
		p.waitText("Used by", "#impact")
		p.confirm()
	}
	save("shop")
	instance.State, instance.Seen = stateFailed, n.get(t, "shop", "LEVEL").Revision
	report(instance)
	p.waitText("of shop failed", "#outcomes")
	save("billing")
	p.waitText("of billing failed", "#outcomes")

	instance.State, instance.Revision = stateRunning, instance.Seen
	report(instance)
	p.pollUntil(`!$('outcomes').innerText.includes('shop')`)
	p.waitText("of billing failed", "#outcomes")
	n.put(t, "billing", "FIX", "1")
	p.pollUntil(`!$('outcomes').innerText`)
}

// TestConsoleUnknownStatus checks the pages of applications and nodes without a quorum, and without a node.
func TestConsoleUnknownStatus(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), startCluster(t, 3)
	leader, followers := c.roles()
	n := followers[0]
	n.put(t, "shop", "a", "1")
	p := b.openSignedIn(n, adminKey, "#/-/applications/shop")
	p.allowErrors("504", "ERR_", "Failed to load")
	p.waitText("No applications are reporting", ".empty")
	leader.kill()
	followers[1].kill()
	p.waitText("unknown", ".empty")
	p.waitGone("No applications are reporting")
	p.checkView("applications without a quorum")

	p.click("Cluster")
	p.waitText("1 of 3", ".stats")
	n.kill()
	p.waitText("not responding", "#verdict")
	p.waitFor(`!/\d of \d/.test(query('.stats').innerText) && /unknown/.test(query('.stats').innerText) && !query('#main .dot.success')`)
	p.waitGone("No quorum")
	p.checkView("cluster without its node")
}

// TestConsoleFindings checks that the pages about secrets, exports and API keys leave out nothing that
// the server knows.
func TestConsoleFindings(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), startCluster(t, 1) // isolated, because the home page counts all passwords
	n := c.nodes[0]
	n.patch(t, "shop", `{"DB_PASSWORD":"Xk29fjq0s8Lm","NODE_OPTIONS":"-r x","HOST":"db","URL":"http://${HOST}/","größe":"${HOST}"}`)
	n.patch(t, "billing", `{"SMTP_PASSWORD":"Pq81mzn4t7Rw"}`)
	n.patch(t, "wiki", `{"TITLE":"Wiki"}`)
	newShell(t, c.putAPIKey("ana", `{"role":"reader"}`), n).mustRun("get", "shop", "HOST")
	newShell(t, c.putAPIKey("bo", `{"role":"reader"}`), n).mustRun("get", "wiki")
	c.putAPIKey("wildcard", `{"role":"admin","namespaces":["*"]}`)
	c.putAPIKey("zoe", `{"role":"admin"}`)

	p := b.openSignedIn(n, adminKey, "")
	p.waitText("2 plaintext passwords", "#attention")
	p.checkView("home with passwords")
	p.click("2 plaintext passwords")
	p.waitText("SMTP_PASSWORD", "#passwords tbody")
	p.checkView("all passwords")
	p.visit("#/-/sharing/shop")
	p.waitText("DB_PASSWORD", "#passwords tbody")
	p.checkView("sharing with a password")

	p.visit("#/shop")
	p.click("Export")
	p.click("Export as .env")
	for _, warning := range []string{"loads them: NODE_OPTIONS", "misread by dotenv-expand", "refer to other settings: URL, größe"} {
		p.waitText(warning, "#dialog")
	}
	p.checkView("export with warnings")
	p.closeDialog()

	// Revoke names the passwords in the namespaces that were read.
	p.revoke("ana")
	p.waitText("shop/DB_PASSWORD", "#checklist")
	p.waitFor(`!$('checklist').innerText.includes('billing')`)
	p.revoke("bo")
	p.waitText("Nothing", "#checklist")
	p.waitText("wiki", "#reads")
	p.visit("#/-/access")

	const rowOf = `[...document.querySelectorAll('tbody tr')].find(row => row.innerText.startsWith(%q)).cells[2].innerText`
	p.waitFor(fmt.Sprintf(rowOf+` !== `+rowOf, "wildcard", "zoe"))
	p.click("Edit wildcard")
	p.choose("Scope", "all")
	p.click("Review")
	p.waitFor(`(([before, after]) => before.innerText !== after.innerText)(document.querySelectorAll('#dialog section h3 + p'))`)
	p.closeDialog()

	// The API key is shown only once, so the keys that created it do not also close it.
	p.click("New API key")
	p.fill("API key name", "cy")
	p.fill("Allowed namespaces", "wiki")
	p.press("Enter")
	p.waitText("Create API key", "#dialog")
	p.press("Enter")
	p.waitText("Copy it now", "#dialog")
	p.press("Enter", "Ctrl+Enter")
	p.waitText("Copy it now", "#dialog")
}
