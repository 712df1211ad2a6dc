//go:build integration

// Browser tests of a team whose access a manager runs.

package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A teamScene is a node on which lead manages pay-*, and reads common. A tab fails its test on any 403
// that the test has not allowed.
type teamScene struct {
	*browser
	t       *testing.T
	cluster *cluster
	n       *node
	issuer  *fakeIssuer // "pods"
	leadKey string
	admin   *shell
	lead    *shell // has a private key
}

func newTeamScene(t *testing.T) *teamScene {
	c, issuer := startWithIssuer(t)
	s := &teamScene{browser: openBrowser(t), t: t, cluster: c, n: c.nodes[0], issuer: issuer}
	for _, ns := range []string{"pay-api-dev", "pay-api-production", "common", "shop"} {
		s.n.put(t, ns, "LEVEL", "info")
	}
	s.leadKey = c.putAPIKey("lead", `{"role":"manager","namespaces":["pay-*"],"reads":["common"]}`)
	s.admin, s.lead = newShell(t, adminKey, s.n), newShell(t, s.leadKey, s.n)
	return s
}

// shareWithLead adds the team's first sharing rule, as the admin does once.
func (s *teamScene) shareWithLead() {
	s.t.Helper()
	s.admin.wantExit(0, "", "share -always -y pay-* lead "+s.lead.newAgeKey("age.key"))
}

// policy returns that of a stored API key.
func (s *teamScene) policy(name string) keyPolicy {
	s.t.Helper()
	var list struct{ Items []keyInfo }
	if err := json.Unmarshal(s.n.request(s.t, "GET", "/api/v1/keys?consistent", "").body, &list); err != nil {
		s.t.Fatal(err)
	}
	i := slices.IndexFunc(list.Items, func(k keyInfo) bool { return k.Name == name })
	if i < 0 {
		s.t.Fatalf("there is no API key %s", name)
	}
	return list.Items[i].keyPolicy
}

// send makes a request with a credential, which must succeed.
func (s *teamScene) send(credential, method, path, body string) {
	s.t.Helper()
	if resp := mustDo(s.t, method, s.n.url+path, credential, body); resp.status/100 != 2 {
		s.t.Fatalf("%s %s: got %v", method, path, resp)
	}
}

// createKey fills in the form for an API key. fields alternates labels and values. It returns the code
// blocks of the result, of which the first is the API key.
func (t *tab) createKey(name, role string, fields ...string) []string {
	t.tb.Helper()
	t.click("New API key")
	t.fill("API key name", name)
	t.choose("Role", role)
	for field := range slices.Chunk(fields, 2) {
		t.fill(field[0], field[1])
	}
	t.click("Review")
	t.click("Create")
	return t.takeKey()
}

// takeKey waits for the dialog with a new API key, closes it, and returns its code blocks.
func (t *tab) takeKey() []string {
	t.tb.Helper()
	t.waitText("cm_", "#dialog pre")
	blocks := t.evalString(`[...$('dialog').querySelectorAll('pre')].map(e => e.innerText).join('|')`)
	t.click("Done")
	return strings.Split(blocks, "|")
}

// waitKeyActions waits until an API key is listed with exactly these buttons.
func (t *tab) waitKeyActions(name, want string) {
	t.tb.Helper()
	t.waitFor(fmt.Sprintf(`[...[...document.querySelectorAll('tbody tr')].find(e => e.querySelector('.mono').innerText === %s)
		.querySelectorAll('button')].map(e => e.ariaLabel.split(' ')[0]).join(' ') === %s`, jsString(name), jsString(want)))
}

// waitChecklist waits until the steps of the checklist name exactly these things, separated by "|".
func (t *tab) waitChecklist(want string) {
	t.tb.Helper()
	t.waitFor(`[...$('checklist').querySelectorAll('li > p > .mono')].map(e => e.innerText).join('|') === ` + jsString(want))
}

// runSuggested runs a command that the web UI shows, with a public key in the place of its placeholder.
func (s *shell) runSuggested(command, publicKey string) {
	s.tb.Helper()
	replacer := strings.NewReplacer("confman ", "", "'", "", "age1...", publicKey, `"$(confman -keygen age)"`, publicKey)
	s.wantExit(0, "", strings.TrimSuffix(replacer.Replace(command), " -y")+" -y")
}

// TestConsoleTeam follows a manager who adds a colleague, a service and a pipeline, removes the colleague,
// and rotates what they knew.
func TestConsoleTeam(t *testing.T) {
	t.Parallel()
	s := newTeamScene(t)
	s.shareWithLead()
	p := s.openSignedIn(s.n, s.leadKey, "")
	p.click("Access")

	// The form leads to an API key within the team.
	p.click("New API key")
	p.waitFor(`document.activeElement.value === 'pay-' && document.activeElement.selectionStart === 4`)
	p.waitFor(`!` + control("Scope") + ` && ![...` + control("Role") + `.options].some(e => e.value === 'manager')`)
	p.closeDialog()

	blocks := p.createKey("pay-ana", "admin", "Allowed namespaces", "pay-*-dev", "Additional read-only namespaces", "common")
	anaKey := blocks[0]
	ana := newShell(t, anaKey, s.n)
	s.lead.runSuggested(blocks[2], ana.newAgeKey("age.key"))
	serviceKey := p.createKey("pay-api", "app", "Allowed namespaces", "pay-api-production")[0]
	pipelineKey := p.createKey("pay-ci", "admin", "Allowed namespaces", "pay-api-dev")[0]
	s.send(serviceKey, "GET", keyPath("pay-api-production", "LEVEL"), "")
	s.send(pipelineKey, "PUT", keyPath("pay-api-dev", "BUILD"), `{"value":"1"}`)
	ana.wantExit(0, "TOKEN=1\n", "set pay-api-dev -secret")

	p.visit("#/-/sharing/pay-api-dev")
	p.waitFor(`['lead', 'pay-ana', 'pay-ci'].every(name => $('access').innerText.includes(name))`)
	p.waitFor(`![...$('access').querySelectorAll('th')].some(e => e.innerText === 'pay-api')`)
	p.waitFor(`!$('readers').innerText.includes('Loading')`)
	p.visit("#/-/sharing/common") // its list would be incomplete
	p.waitFor(`!$('access')`)
	for _, view := range []string{"#/-/cluster", "#/-/history", "#/-/secrets", "#/-/applications/pay-api-dev", "#/" + namesNamespace} {
		p.visit(view)
	}

	p.revoke("pay-ana")
	p.waitChecklist("pay-ana|pay-*-dev|pay-api-dev/TOKEN")
	s.lead.runSuggested(p.evalString(`$('checklist').querySelector('pre').innerText`), "")
	p.visit("#/-/access")
	s.cluster.waitKeyKnown(anaKey, false)
	p.waitFor(`!query('tbody').innerText.includes('pay-ana')`)

	p.click("Rotate pay-ci")
	p.click("Rotate")
	rotated := p.takeKey()[0]
	if rotated == pipelineKey {
		t.Error("the rotation returned the old API key")
	}
	for _, key := range []string{rotated, pipelineKey} { // the old one has a grace period
		s.send(key, "GET", keyPath("pay-api-dev", "BUILD"), "")
	}

	p.visit("#/-/secrets")
	p.click("TOKEN")
	p.fill("Value", "second-token")
	p.save()
	if got := s.lead.mustRun("get", "pay-api-dev", "TOKEN"); strings.TrimSpace(got) != "second-token" {
		t.Errorf("got the secret %q after its rotation", got)
	}
	p.visit("#/-/secrets")
	p.waitFor(`!$('main').innerText.includes('TOKEN')`)
}

// TestConsoleTeamLimits checks that a manager is offered only what the server allows.
func TestConsoleTeamLimits(t *testing.T) {
	t.Parallel()
	s := newTeamScene(t)
	s.cluster.putAPIKey("auditor", `{"role":"reader"}`)
	s.cluster.putAPIKey("pay-wide", `{"role":"admin","namespaces":["pay-*","shop"]}`)
	s.cluster.putAPIKey("shop-web", `{"role":"app","namespaces":["shop"]}`)
	s.send(s.leadKey, "PUT", "/api/v1/keys/pay-api", `{"role":"app","namespaces":["pay-api-dev"]}`)
	s.send(s.leadKey, "PUT", "/api/v1/keys/pay-bo",
		`{"role":"admin","namespaces":["pay-*"],"issuer":"pods","claims":{"email":"Bo@acme.com"}}`)

	// Only an unrestricted admin adds the cluster's first sharing rule.
	p := s.openSignedIn(s.n, s.leadKey, "#/-/sharing/pay-api-dev")
	p.waitText("unrestricted admin", "#recipients")
	s.admin.wantExit(0, "", "share -always -y shop hosts "+s.admin.newAgeKey("age.key"))
	p.waitText("pay-lead", "#recipients pre")
	s.lead.runSuggested(p.evalString(`query('#recipients pre').innerText`), s.lead.newAgeKey("age.key"))
	p.waitText("pay-lead", "#recipients tbody")
	s.lead.wantExit(0, "", "set confman.names pay-NAME="+newIdentity(t).Recipient().String()) // as for an unnamed recipient
	p.visit("#/" + namesNamespace)
	p.waitFor(`$('rules').querySelectorAll('tbody tr').length === 2`)
	p.waitFor(`[...$('rules').querySelectorAll('pre')].map(e => e.innerText).join() === 'confman unshare -always pay-api-dev pay-lead'`)

	p.visit("#/-/access")
	for name, want := range map[string]string{
		"lead": "", "auditor": "", "pay-wide": "", "pay-api": "Edit Rotate Revoke", "pay-bo": "Edit Revoke",
	} {
		p.waitKeyActions(name, want)
	}
	p.waitGone("shop-web")

	// A grant for tokens has no field for the principal, and an edit keeps its issuer.
	p.click("Edit pay-bo")
	p.waitFor(`$('dialog').open && !` + control("Principal"))
	p.fill("Allowed namespaces", "pay-*-dev")
	p.click("Review")
	p.confirm()
	if got := s.policy("pay-bo"); got.Issuer != "pods" || got.Namespaces[0] != "pay-*-dev" {
		t.Errorf("got the policy %+v after the edit", got)
	}

	// The log has the holder of a grant for one address under that address.
	token := s.issuer.sign(`{"sub":"7","email":"bo@acme.com","email_verified":true}`)
	s.send(token, "PATCH", "/api/v1/config/pay-api-dev?seal", `{"TOKEN":"1"}`)
	s.send(s.leadKey, "PATCH", "/api/v1/config/pay-api-dev?seal", `{"OTHER":"1"}`)
	p.revoke("pay-bo")
	p.waitChecklist("pay-api-dev/TOKEN")
	p.visit("#/-/access")

	// The server refuses a namespace outside the team, and the form keeps its input.
	p.allowErrors("403")
	p.click("Edit pay-api")
	p.fill("Allowed namespaces", "shop")
	p.click("Review")
	p.click("Save")
	p.waitText("shop", "#dialog-status")
	p.click("Back")
	p.waitFor(control("Allowed namespaces") + `.value === 'shop'`)
}

// TestConsolePrincipal checks that a person cannot approve the proposal of their own second API key.
func TestConsolePrincipal(t *testing.T) {
	t.Parallel()
	s := newTeamScene(t)
	const ns = "pay-api-production"
	p := s.openSignedIn(s.n, s.leadKey, "#/-/access")
	anaKey := p.createKey("pay-ana", "reader", "May propose and approve changes to", ns)[0]
	agentKey := p.createKey("pay-agent", "reader", "Principal", "pay-ana", "May propose changes to", ns)[0]
	p.click("Edit pay-agent")
	p.choose("Expires", "30")
	p.click("Review")
	p.confirm()
	if got := s.policy("pay-agent"); got.Principal != "pay-ana" || got.NotAfter == nil {
		t.Errorf("got the policy %+v after the edit", got)
	}

	s.send(agentKey, "PUT", keyPath(ns, "LEVEL")+"?propose", `{"value":"debug"}`)
	page := proposalPage(s.n.proposals(t)[0].ID)
	ana := s.openSignedIn(s.n, anaKey, page)
	ana.waitFor(`!!query('.decision .danger') && !query('.decision .primary')`)

	// Another principal would let the two approve each other's proposals.
	p.waitAwaiting("1")
	p.click("Edit pay-agent")
	p.fill("Principal", " ")
	p.click("Review")
	p.waitText("1 open proposal", "#dialog .callout")
	p.closeDialog()

	p.visit(page)
	p.click("Approve")
	p.confirm()
	p.visit("#/-/history/" + ns)
	p.waitText("pay-agent", ".change .api-key")
}

// TestConsoleDemotion checks that an admin who demotes or removes a manager learns what outlives the role.
func TestConsoleDemotion(t *testing.T) {
	t.Parallel()
	s := newTeamScene(t)
	s.shareWithLead()
	p := s.openSignedIn(s.n, adminKey, "#/-/access")
	key := p.createKey("deputy", "manager", "Allowed namespaces", "pay-*", "Additional read-only namespaces", "common")[0]
	deputy := newShell(t, key, s.n)
	s.send(key, "PUT", "/api/v1/keys/pay-api", `{"role":"app","namespaces":["pay-api-dev"],"reads":["common"]}`)
	s.send(s.leadKey, "PUT", "/api/v1/keys/pay-web", `{"role":"app","namespaces":["pay-api-dev"]}`)
	deputy.wantExit(0, "", "share -always -y pay-*-dev pay-hosts "+newIdentity(t).Recipient().String())
	const issued = "pay-api|pay-hosts"

	// The log has the members of a group under their own names.
	s.cluster.putAPIKey("leads", `{"role":"manager","namespaces":["pay-*"],"issuer":"pods","claims":{"groups":"leads"}}`)
	p.revoke("leads")
	p.waitChecklist("pay-*")

	p.visit("#/-/access")
	for _, tc := range []struct {
		label, value string
		isLoss       bool
	}{
		{"Allowed namespaces", "pay-*, bill-*", false},
		{"Allowed namespaces", "pay-*-dev", true},
		{"Additional read-only namespaces", "comm*", false},
		{"Additional read-only namespaces", "shop", true},
	} {
		p.click("Edit deputy")
		p.fill(tc.label, tc.value)
		p.click("Review")
		p.waitReview()
		p.waitFor(fmt.Sprint(`$('dialog').innerText.includes('checklist') === `, tc.isLoss))
		p.closeDialog()
	}

	p.click("Edit deputy")
	p.choose("Role", "admin")
	p.click("Review")
	p.click("Save")
	p.waitChecklist(issued)
	p.visit("#/-/history")
	p.click("Checklist for deputy")
	p.waitChecklist(issued)
	demoted := s.openSignedIn(s.n, key, "")
	demoted.waitFor(`$('nav').innerText.includes('History') && !$('nav').innerText.includes('Access')`)
}

// TestConsoleAPIKeyMark checks that the history shows which API key acted, and groups changes as it would
// without that.
func TestConsoleAPIKeyMark(t *testing.T) {
	t.Parallel()
	s := newTeamScene(t)
	s.shareWithLead()
	s.n.patch(t, "pay-api-dev?seal", `{"TOKEN":"1"}`)
	key := s.cluster.putAPIKey("agent", `{"role":"admin","principal":"lead"}`)
	agent := newShell(t, key, s.n)
	agent.env = append(agent.env, s.lead.env[len(s.lead.env)-1]) // the private key
	p := s.openSignedIn(s.n, adminKey, "#/-/history")

	// waitNewest waits until the summary of the first row has these parts before its time.
	waitNewest := func(selector, want string) {
		t.Helper()
		p.waitFor(fmt.Sprintf(`(e => e.matches(%s) && [...e.querySelector('.change-summary').children].slice(0, -1)
			.filter(e => !e.matches('.chip')).map(e => (e.querySelector('.mono') ?? e).innerText).join('|') === %s)(query('.change'))`,
			jsString(selector), jsString(want)))
	}
	agent.wantExit(0, "", "share -always -y pay-* eu "+newIdentity(t).Recipient().String())
	waitNewest(".fold", "lead|agent|shared with eu")

	// The mark alone is no comment, so these two are not one command.
	for _, name := range []string{"ana", "bo"} {
		s.send(key, "PUT", keyPath(namesNamespace, name), `{"value":"`+newIdentity(t).Recipient().String()+`"}`)
	}
	p.waitFor(fmt.Sprintf(`query('.change').id === 'change-%d'`, s.n.lastEvent(t, namesNamespace).Revision))
	waitNewest(":not(.fold)", "lead|agent")

	for i, tc := range []struct{ credential, query, want string }{
		{key, "revert=1h&now", "lead|agent|Rollout skipped|Temporary"},
		{key, "revert=1h&comment=why", "lead|agent|Temporary|why"},
		{s.leadKey, "comment=(API+key+agent)", "lead|[API key agent]"},
	} {
		s.send(tc.credential, "PUT", keyPath("pay-api-dev", fmt.Sprint("K", i))+"?"+tc.query, `{"value":"1"}`)
		waitNewest(".change", tc.want)
	}
}
