//go:build integration

// Tests that the web UI shows nothing important only once, and says nothing untrue.

package main

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
)

// revoke revokes an API key, and waits for its checklist. It returns the address of that.
func (t *tab) revoke(name string) string {
	t.tb.Helper()
	t.visit("#/-/access")
	t.click("Revoke " + name)
	t.waitReview()
	t.click("Revoke")
	t.waitText("Revoked API key "+name, "#main:not([inert]) h1")
	return t.evalString(`location.hash`)
}

func TestConsoleChecklistPage(t *testing.T) {
	t.Parallel()
	s := newTeamScene(t)
	s.n.put(t, "pay-api-production", "DB_PASSWORD", "Hunter2Hunter2")
	leaked := s.cluster.putAPIKey("pay-ci", `{"role":"reader","namespaces":["pay-*"]}`)
	s.cluster.putAPIKey("shop-ci", `{"role":"reader","namespaces":["shop"]}`)
	s.cluster.putAPIKey("pay-ci2", `{"role":"reader","namespaces":["pay-*"],"principal":"pay-ci"}`)

	// The API key is used while the dialog is open.
	p := s.openSignedIn(s.n, adminKey, "#/-/access")
	p.click("Revoke pay-ci")
	p.waitReview()
	p.waitGone("Loading")
	s.send(leaked, "GET", "/api/v1/config/pay-api-production", "")
	p.click("Revoke")
	p.waitText("pay-api-production", "#reads")
	p.waitChecklist("pay-api-production/DB_PASSWORD|pay-ci2")
	address := p.evalString(`location.hash`)

	// Each visit shows what remains by then.
	s.cluster.deleteAPIKey("pay-ci2")
	p.reload()
	p.waitChecklist("pay-api-production/DB_PASSWORD")
	foreign := p.revoke("shop-ci")

	lead := s.openSignedIn(s.n, s.leadKey, "#/-/history")
	lead.click("Checklist for pay-ci")
	lead.waitHash(address)
	lead.waitText("pay-api-production", "#reads")
	lead.waitChecklist("pay-api-production/DB_PASSWORD")
	for _, other := range []string{foreign, "#/-/access/1", "#/-/access/x"} {
		lead.visit(other)
		lead.waitFor(`!!query('#main .empty') && !$('checklist') && !$('main').innerText.includes('shop-ci')`)
	}

	s.cluster.putAPIKey("pay-ci", `{"role":"reader","namespaces":["pay-*"]}`)
	lead.visit(address)
	lead.waitText("pay-ci", "#main .warning")
}

func TestConsoleNewKeyStays(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	p := openBrowser(t).openSignedIn(c.nodes[0], adminKey, "")
	p.visit("#/-/access")
	p.click("New API key")
	p.fill("API key name", "web")
	p.fill("Allowed namespaces", "web")
	p.click("Review")
	p.click("Create")
	p.waitText("cm_", "#dialog pre")
	p.press("Escape", "Escape", "Escape")
	p.evalString(`history.back(), 0`)
	p.waitHash("#/")
	if p.evalString(`$('dialog').open`) != "true" {
		t.Fatal("the API key is gone")
	}
	p.click("Done")
	p.waitFor(`!$('dialog').open`)
}

func TestConsoleProposeAgain(t *testing.T) {
	t.Parallel()
	s := newApprovalScene(t)
	n, ns := s.n, guardedNamespace
	proposeSecret := func(patch string) string {
		t.Helper()
		if resp := mustDo(t, "PATCH", n.url+"/api/v1/config/"+ns+"?propose&seal&key=TOKEN&revert=1h&comment=why", s.ana, patch); resp.status/100 != 2 {
			t.Fatal(resp)
		}
		return fmt.Sprint(n.lastEvent(t, ns).Revision)
	}
	old := proposeSecret(`{"LEVEL":"info","DB_POOL":null,"TOKEN":"t"}`)
	n.put(t, ns, "LEVEL", "error")

	p := s.openSignedIn(n, s.ana, proposalPage(old))
	p.waitText("ops@test", "#main .warning")
	p.click("Propose again…")
	p.waitText("LEVEL error → info", "#dialog .diff-list")
	again := s.propose(p, "DB_POOL", "LEVEL", "TOKEN")
	if again.Comment != "why" || again.Revert != "3600s" || again.Outdated != "" {
		t.Errorf("got the proposal %+v", again)
	}
	p.waitFor(`state.proposals.length === 1`)

	// Its secret is not encrypted for a new recipient.
	s.n.put(t, namesNamespace, "...rule/*-production/eu", newIdentity(t).Recipient().String())
	p.allowErrors("401", "409")
	p.reload() // she cannot read the sharing rules, so she gets no event
	p.click("Propose again…")
	p.click("Keep as draft")
	p.waitText("TOKEN", "#panel:not([inert]) h2")
	p.fill("Value", "t2")
	p.review()
	last := s.propose(p, "DB_POOL", "LEVEL", "TOKEN")

	// An approver gets no event about the revocation, so the dialog must ask again.
	bo := s.openSignedIn(n, s.bo, proposalPage(last.ID))
	bo.waitGone("revoked")
	s.cluster.deleteAPIKey("ana")
	bo.click("Approve")
	bo.waitText("ana has been revoked since", "#dialog .danger")
	bo.reload()
	bo.waitText("ana has been revoked since", "#main .danger")

	// The approver loses access while the dialog is open.
	bo.allowErrors("403", "404")
	bo.click("Approve")
	bo.waitReview()
	s.cluster.putAPIKey("bo", `{"role":"reader","namespaces":["shop-dev"],"approves":["shop-dev"]}`)
	bo.click("Approve in production")
	bo.waitText("access to "+ns, "#outcomes")
	bo.waitGone("Someone else")
}

func TestConsoleHistoryScope(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.put(t, "web-production", "A", "1")
	n.put(t, "pay-production", "A", "1")
	p := b.openSignedIn(n, n.addKey(t, "auditor", "reader", "web-*"), "#/-/history")
	p.allowErrors("404")
	p.recordDownloads()
	p.evalString(`(click => { HTMLAnchorElement.prototype.click = function () { window.fileName = this.download } })(), 0`)
	wantNoDownload := func(name string) {
		t.Helper()
		p.click("Download as JSON lines")
		p.waitText(name, "#toast")
		p.waitFor(`!window.file && !$('main').innerText.includes('No changes')`)
	}

	const filter = "Namespaces, such as *-prod"
	var texts []string
	for _, pattern := range []string{"pay-production", "pay-missing", "wbe-*"} {
		p.fill(filter, pattern)
		p.waitFor(`$('toast').innerText === ''`) // the last error has gone with its cause
		p.waitText(pattern, "#main .empty")
		texts = append(texts, strings.ReplaceAll(p.evalString(`$('main').innerText`), pattern, ""))
		wantNoDownload(pattern)
	}
	if texts[0] != texts[1] {
		t.Errorf("the page reveals which namespace exists: %q", texts[:2])
	}
	p.fill(filter, "web-*, pay-*")
	p.waitText("pay-*", "#main .warning")
	p.waitText("web-production", ".change")
	wantNoDownload("pay-*")
	p.visit("#/-/history/web-typo")
	p.waitText("web-typo", "#main .empty")
	wantNoDownload("web-typo")

	p.visit("#/-/history?namespaces=*-production&from=2026-01-05&to=2026-01-31")
	p.waitText("web-*", "#main [role=status]")
	p.click("Download as JSON lines")
	p.waitText("web-*", "#toast")
	p.waitFor(`fileName === 'confman-history-2026-01-05-to-2026-01-31.jsonl'`)

	// A skipped rollout appears as it happens, even if it changes no value.
	p.visit("#/-/history/web-production")
	if resp := n.request(t, "PATCH", "/api/v1/config/web-production?now&comment=outage", `{"A":"1"}`); resp.status != http.StatusOK {
		t.Fatal(resp)
	}
	p.waitText("outage", ".change")
	p.evalString(`window.file = null`)
	p.click("Download as JSON lines")
	p.waitFor(`file.text().then(text => text.includes('rollout.override'))`)
	p.waitFor(`!$('main').innerText.includes('-now')`)
}

// TestConsoleVerdictWithoutQuorum also checks that a page recovers from an error on its own.
func TestConsoleVerdictWithoutQuorum(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), startCluster(t, 3)
	leader, followers := c.roles()
	n := followers[0]
	n.put(t, "shop", "LEVEL", "1")
	startRolling(t, c.putAPIKey("shop", `{"role":"app","namespaces":["shop"]}`), n, "shop")
	p := b.openSignedIn(n, adminKey, "#/-/applications/shop")
	p.allowErrors("504", "ERR_", "Failed to load")
	p.waitText("1 of 1 instance has passed", ".rollout")
	leader.kill()
	followers[1].kill()
	p.waitText("No quorum", "#notices")
	p.waitText("unknown", ".rollout .conclusion")
	p.waitFor(`!/has passed|Up to date|healthy/.test($('main').innerText) && !query('#main .success')`)
	p.checkView("group without a quorum")

	n.kill()
	p.waitText("not responding", "#notices")
	p.evalString(`location.hash = '#/shop'`)
	p.waitText("Could not load")
	for _, n := range c.nodes {
		n.start()
	}
	p.waitKeys("LEVEL")
}

func TestConsoleRevokedLogin(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "shop", "LEVEL", "1")
	const policy = `{"role":"admin","namespaces":["shop"]}`
	p := b.openSignedIn(n, c.putAPIKey("ana", policy), "#/shop/LEVEL")
	p.allowErrors("401")
	p.evalString(`localStorage.stays = 'yes', localStorage.apiKey = state.apiKey`)
	p.fill("Value", "2")
	c.deleteAPIKey("ana")
	p.waitText("revoked", "#signin-error")
	p.waitFor(`!/typo|incomplete/.test($('signin').innerText) && !JSON.stringify([localStorage, sessionStorage]).includes('cm_')`)

	// Her edit waits for her next API key.
	p.call(p.session, "Page.reload", nil)
	p.waitFor(`$('signin-error')?.innerText === ''`)
	p.fill("API key", wrongKey)
	p.click("Sign in")
	p.waitFor(`$('signin-error').innerText !== ''`)
	p.fill("API key", c.putAPIKey("ana", policy))
	p.waitFor(`$('signin-error').innerText === ''`)
	p.click("Sign in")
	p.waitText("1 unsaved change", "#drafts")
}

// TestConsoleMessages provokes the responses that advise a flag, a parameter, a route or a header.
func TestConsoleMessages(t *testing.T) {
	t.Parallel()
	s := newApprovalScene(t)
	n := s.n
	n.patch(t, "shop-dev?revert=1h", `{"LEVEL":"trace"}`)
	keys := map[string]string{
		"ana": s.ana, "bo": s.bo, "root": s.cluster.putAPIKey("root", `{"role":"admin"}`),
		"lead": s.cluster.putAPIKey("lead", `{"role":"manager","namespaces":["pay-*"],"reads":["shop-dev"]}`),
	}
	id := n.propose(t, s.bo, guardedNamespace, `{"LEVEL":"info"}`)
	p := s.openSignedIn(n, adminKey, "")
	p.allowErrors("status of 4")
	jargon := regexp.MustCompile(`[ (]-[a-z]+|^-|\?[a-z]|/api/|If-|from=|\b(PUT|DELETE)\b`)
	for _, tc := range []struct{ user, request string }{
		{"ana", `method: 'PATCH', path: '/config/shop-production', body: {A: '1'}`},
		{"ana", fmt.Sprintf(`method: 'POST', path: '/proposals/%s/approve'`, id)},
		{"bo", `method: 'PATCH', path: '/config/shop-dev', query: {propose: true}, body: {A: '1'}`},
		{"root", `method: 'PUT', path: '/keys/root', body: {role: 'reader'}`},
		{"root", `method: 'PUT', path: '/keys/bo', headers: {'If-None-Match': '*'}, body: {role: 'reader'}`},
		{"root", `method: 'PATCH', path: '/config/shop-staging', query: {from: 'shop-dev'}`},
		{"root", `method: 'PATCH', path: '/config/shop-dev', query: {raw: true, 'dry-run': true}, body: 'LEVEL=trace'`},
		{"root", `method: 'DELETE', path: '/reverts/1'`},
		{"lead", `method: 'PUT', path: '/keys/pay-x', body: {role: 'reader', namespaces: ['pay-*', 'shop-dev']}`},
	} {
		path := fmt.Sprintf(`(async () => {
			const own = state.apiKey, {send} = await import('./console/api.js')
			state.apiKey = %s
			const response = send({%s})
			state.apiKey = own
			return response.then(({body}) => body.notes.join(), error => error.detail)
		})()`, jsString(keys[tc.user]), tc.request)
		if got := p.evalString(path); got == "" || jargon.MatchString(got) {
			t.Errorf("%s: got %q", tc.request, got)
		}
	}

	// An error goes when the input changes.
	p.visit("#/shop-dev/DB_POOL")
	p.click("Rename…")
	p.fill("New key", "LEVEL")
	p.click("Review")
	p.waitText("LEVEL", "#dialog-status")
	p.fill("New key", "POOL")
	p.waitFor(`$('dialog-status').innerText === ''`)
	p.closeDialog()

	// An admin with a proposal to approve has every link.
	narrow := s.openAtWidth(n, adminKey, "", 320)
	narrow.enableTouch()
	narrow.waitAwaiting("1")
	narrow.waitFor(`$('nav').children.length === 5 && $('nav').scrollWidth <= $('nav').clientWidth`)
	narrow.checkView("navigation")
}
