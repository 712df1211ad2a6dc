//go:build integration

// Browser tests of proposals, with one tab for the author and one for the approver.

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// An approvalScene is a node on which ana proposes changes to shop-production, and bo approves them.
type approvalScene struct {
	*browser
	t       *testing.T
	cluster *cluster
	n       *node
	host    *shell // a recipient of the secrets
	ana, bo string // their API keys
}

const guardedNamespace = "shop-production"

func newApprovalScene(t *testing.T) *approvalScene {
	c := startCluster(t, 1)
	s := &approvalScene{browser: openBrowser(t), t: t, cluster: c, n: c.nodes[0]}
	s.n.patch(t, "shop-dev", `{"LEVEL":"debug","DB_POOL":5}`)
	s.n.patch(t, "shop-staging", `{"LEVEL":"info","DB_POOL":50}`)
	s.n.patch(t, guardedNamespace, `{"LEVEL":"warn","DB_POOL":20}`)
	s.ana = c.putAPIKey("ana", `{"role":"admin","namespaces":["*-dev","*-staging"],"proposes":["*-production"]}`)
	s.bo = c.putAPIKey("bo", `{"role":"reader","namespaces":["*-production"],"approves":["*-production"]}`)
	s.host = newShell(t, s.n.addKey(t, "shop", "app", guardedNamespace), s.n)
	s.n.put(t, namesNamespace, "...rule/*-production/hosts", s.host.newAgeKey("age.key"))
	return s
}

// propose sends the open review as a proposal, and checks its keys. It returns the proposal.
func (s *approvalScene) propose(p *tab, keys ...string) proposalInfo {
	s.t.Helper()
	p.waitText("Propose", "#save")
	p.click("Propose")
	p.waitFor(`state.route.view === 'proposal' && !!query('#main .code-block') && !window.hasShownSaved`)
	proposal := s.n.proposal(s.t, p.evalString(`state.route.args[0]`))
	if !slices.Equal(proposal.Keys, keys) {
		s.t.Errorf("got a proposal for %q, want %q", proposal.Keys, keys)
	}
	return proposal
}

func proposalPage(id any) string { return fmt.Sprint("#/-/proposals/", id) }

// waitAwaiting waits until the navigation shows a number of proposals, or none for "".
func (t *tab) waitAwaiting(count string) {
	t.tb.Helper()
	t.waitFor(`($('to-proposals').querySelector('.counter')?.innerText ?? '') === ` + jsString(count))
}

// TestConsoleApproval follows a draft from its author to a running instance, through an approver's phone.
func TestConsoleApproval(t *testing.T) {
	t.Parallel()
	const ns = guardedNamespace
	s := newApprovalScene(t)
	n := s.n
	svc := s.host.startService("-rolling", "-healthy", "1s", ns, "--", "sh", "-c", noteScript)
	n.waitForRollout(t, ns, rolloutComplete, 1)
	bo := s.openOnPhone(n, s.bo, "")
	bo.waitAwaiting("")

	ana := s.openSignedIn(n, s.ana, "#/"+ns+"/LEVEL")
	ana.fill("Value", "info")
	ana.visit("#/" + ns + "/DB_PASSWORD")
	ana.fill("Value", "correct-horse-battery")
	ana.review()
	ana.fill("Comment", "investigate slow checkouts")
	ana.fill("Custom duration", "until tomorrow 18:00")
	ana.waitText("counts from the approval", "#dialog .error")
	ana.click("Permanent")
	ana.waitText("is rolled back", "#forecast")
	ana.waitGone("Skip the rollout")
	ana.checkView("review of a proposal")
	proposal := s.propose(ana, "DB_PASSWORD", "LEVEL")
	link := ana.evalString(`query('#main .code-block pre').innerText`)
	if want := n.url + "/" + proposalPage(proposal.ID); link != want {
		t.Errorf("got the link %s, want %s", link, want)
	}
	ana.waitFor(`!$('drafts').firstChild && !query('.decision .primary')`)
	ana.waitAwaiting("")
	ana.checkView("own proposal")
	checkValues(t, n, ns, map[string]string{"LEVEL": "warn"})
	ana.visit("#/" + ns)
	ana.waitText("ana proposes a change to DB_PASSWORD, LEVEL", "#proposals")
	ana.checkView("namespace with a proposal")
	ana.waitFor(`query('#who .muted').innerText === 'proposer'`)
	ana.visit("#/shop-staging")
	ana.waitFor(`query('#who .muted').innerText === 'admin'`)
	ana.visit("#/" + ns)
	ana.click(fmt.Sprint("Proposal ", proposal.ID))

	bo.call(bo.session, "Page.bringToFront", nil)
	bo.waitAwaiting("1")
	bo.click("Proposals")
	bo.waitText("investigate slow checkouts", "tbody")
	bo.checkView("list of proposals")
	bo.click(fmt.Sprint("Proposal ", proposal.ID))
	bo.waitText("LEVEL warn → info", ".diff-list")
	bo.waitFor(`!!query('.diff-list .secret') && !/new/i.test(query('.diff-list').innerText)`)
	bo.waitText("investigate slow checkouts", ".form")
	bo.waitText("by ana", ".form")
	bo.waitText("Used by: sh@", "#reach")
	bo.waitInView(".decision")
	bo.checkView("proposal")
	bo.click("Approve")
	bo.waitText("is rolled back", "#forecast")
	bo.checkView("approval")
	bo.fill("Comment", "go ahead")
	bo.click("Approve in production")
	bo.waitText("1 of 1 instance updated", "#toast")
	bo.waitAwaiting("")
	svc.waitForNote("info")

	ana.call(ana.session, "Page.bringToFront", nil)
	ana.waitText("Approved by bo", ".form")
	ana.waitText("go ahead", ".form")
	ana.waitText("LEVEL warn → info", ".diff-list")
	ana.waitText("DB_PASSWORD", ".diff-list")
	ana.waitFor(`query('#who .muted').innerText === 'proposer'`)
	ana.checkView("approved proposal")
	ana.visit("#/-/history/" + ns)
	ana.waitText("ana approved by bo", fmt.Sprint("#change-", n.get(t, ns, "LEVEL").Revision))
	ana.checkView("history with an approval")
	ana.visit("#/" + ns + "/LEVEL")
	ana.waitText("ana approved by bo", ".version")

	// The link in the chat tells of a rollback.
	bad := n.propose(t, s.ana, ns, `{"LEVEL":"bad"}`)
	ana.visit(proposalPage(bad))
	n.wantApproval(t, s.bo, bad, http.StatusOK)
	ana.waitText("exit status 3", "#main .callout.warning")
	ana.checkView("proposal that was rolled back")
}

// TestConsoleProposingActions checks that every way to change a setting ends in a proposal for someone who
// may only propose, and for an admin who chooses that.
func TestConsoleProposingActions(t *testing.T) {
	t.Parallel()
	const ns = guardedNamespace
	s := newApprovalScene(t)
	n := s.n
	last := n.put(t, ns, "LEVEL", "error").Revision
	p := s.openSignedIn(n, s.ana, "#/-/import/"+ns)
	p.allowErrors("412")
	p.enterImport("env", "CACHE=on\nAPI_PASSWORD=correct-horse-battery")
	p.waitText("2 new settings", "#import-status")
	p.click("Review")
	imported := s.propose(p, "API_PASSWORD", "CACHE")
	if !imported.Changes[0].change().isSecret() {
		t.Errorf("got %+v, want a secret", imported.Changes[0].To)
	}

	p.visit("#/-/service/shop")
	p.click("Select DB_POOL")
	p.click("Promote…")
	p.click("Review")
	p.waitReview()
	p.click("15 min")
	if got := s.propose(p, "DB_POOL").Revert; got != "900s" {
		t.Errorf("got the delay %q, want 900s", got)
	}

	p.visit("#/-/history/" + ns)
	p.click(fmt.Sprintf("Undo revision %d of %s", last, ns))
	s.propose(p, "LEVEL")

	p.visit("#/" + ns + "/LEVEL")
	p.click("Delete…")
	s.propose(p, "LEVEL")

	p.visit("#/" + ns + "/LEVEL")
	p.click("Rename…")
	p.fill("New key", "LOG_LEVEL")
	p.click("Review")
	s.propose(p, "LEVEL", "LOG_LEVEL")

	// She cannot create or delete a namespace that way.
	p.visit("#/" + ns)
	p.waitFor(`!query('#main').textContent.includes('Delete namespace')`)
	p.click("New setting")
	p.waitFor(`$('dialog').open`)
	p.fill("Namespace", "new-production")
	p.waitText("Only an admin can create", "#dialog")
	p.closeDialog()

	// An admin's choice survives a conflict, whose retry is automatic.
	admin := s.openSignedIn(n, adminKey, "#/-/history/"+ns)
	admin.allowErrors("412")
	admin.click(fmt.Sprintf("Undo revision %d of %s", last, ns))
	admin.waitText("Save in production", "#save")
	admin.click("Ask a second person")
	admin.checkView("an admin's proposal")
	n.put(t, ns, "OTHER", "1")
	s.propose(admin, "LEVEL")
	admin.waitAwaiting("5")

	// For drafts, it also survives a reload.
	admin.visit("#/" + ns + "/LEVEL")
	admin.fill("Value", "debug")
	admin.review()
	admin.click("Ask a second person")
	admin.waitText("Propose", "#save")
	admin.reload()
	admin.waitValue("debug")
	admin.review()
	s.propose(admin, "LEVEL")
	checkValues(t, n, ns, map[string]string{"LEVEL": "error", "DB_POOL": "20"})
}

// TestConsoleProposalChangedWhileLoading checks that the page of a proposal misses no change that is
// made before it knows its namespace.
func TestConsoleProposalChangedWhileLoading(t *testing.T) {
	t.Parallel()
	const ns = guardedNamespace
	s := newApprovalScene(t)
	id := s.n.propose(t, s.ana, ns, `{"CACHE":"on"}`)
	s.n.wantApproval(t, adminKey, id, http.StatusOK)
	other := s.n.propose(t, s.ana, ns, `{"OTHER":"1"}`)
	p := s.openSignedIn(s.n, s.bo, proposalPage(other))
	p.waitAwaiting("1")

	// Hold the response that lists the later changes of the key.
	p.evalString(`(realFetch => {
		window.fetch = async (url, init) => {
			const response = await realFetch(url, init)
			if (url.includes('key=CACHE') && !window.releaseResponse) {
				await new Promise(resolve => window.releaseResponse = resolve)
			}
			return response
		}
	})(fetch), ''`)
	p.evalString("location.hash = " + jsString(proposalPage(id)))
	p.pollUntil(`!!window.releaseResponse`)
	later := s.n.put(t, ns, "CACHE", "off").Revision
	s.n.propose(t, s.ana, ns, `{"OTHER":"2"}`)
	p.waitAwaiting("2") // so the tab has also received the change
	p.evalString(`releaseResponse(), ''`)
	p.waitText(fmt.Sprint("@", later), ".form")
}

// TestConsoleProposalPage checks what an approver sees of an unusual proposal, and how proposals end.
func TestConsoleProposalPage(t *testing.T) {
	t.Parallel()
	const ns = guardedNamespace
	s := newApprovalScene(t)
	n := s.n
	lines := strings.Repeat("line\n", 3000)
	n.put(t, ns, "HOSTS", "first\n"+lines+"old")
	patch, _ := json.Marshal(map[string]string{
		"HOSTS": "first\n" + lines + "last\u202e", "ADMIN_PASSWORD": "hunter2-hunter2", "LONG": strings.Repeat("x", 200_000) + "end",
		"LEVEL": "\ufeff-----BEGIN AGE ENCRYPTED FILE-----\nplain.example.com", "MARK": "©\u202e ad\u034fmin \U0001F469\u200d\U0001F4BB \u2764\ufe0f",
		"MORE": strings.Repeat("row\n", 20_000) + "bottom",
	})
	mustDo(t, "PATCH", n.url+"/api/v1/config/"+ns+"?propose&revert=90m", s.ana, string(patch))
	mustDo(t, "PATCH", n.url+"/api/v1/config/"+ns+"?propose&seal", s.ana, `{"DB_POOL":"9000"}`)
	open := n.proposals(t)
	if len(open) != 2 {
		t.Fatalf("got the proposals %+v, want two", open)
	}
	large, sealing := open[0].ID, open[1].ID

	p := s.openSignedIn(n, s.bo, proposalPage(large))
	for _, want := range []string{"hunter2-hunter2", "xend", "last", "plain.example.com", "row bottom"} {
		p.waitText(want, ".diff-list")
	}
	p.click("⋯ 2,998 unchanged lines")
	p.waitFor(`query('.diff-list').innerText.match(/line/g).length === 3000`)
	p.waitFor(`[...document.querySelectorAll('.diff-list .invisible')].map(e => e.dataset.label.slice(-4)).join() === '202E,FEFF,202E,034F'`)
	p.waitText("1 h 30 min", ".form .warning")
	p.waitAwaiting("2")

	p.visit(proposalPage(sealing))
	p.waitText("Becomes a secret", ".diff-list")
	p.waitText("DB_POOL", ".form .warning")
	n.put(t, ns, "db_pool", "21")
	p.waitText("db_pool has been modified", "#main")
	p.waitFor(`!query('.decision').innerText.includes('Approve')`)
	p.waitAwaiting("1")
	p.checkView("outdated proposal")
	p.click("Reject")
	p.waitReview()
	p.fill("Comment", "too late")
	p.click("Reject")
	p.waitText("Rejected by bo", ".form")
	p.waitText("too late", ".form")
	p.waitText("DB_POOL", ".form")
	p.waitFor(`!window.hasShownSaved`)
	if open := n.proposals(t); len(open) != 1 || open[0].ID != large {
		t.Errorf("got the proposals %+v, want only %d", open, large)
	}

	// Someone else is faster.
	contested := n.propose(t, s.ana, ns, `{"CACHE":"on"}`)
	p.allowErrors("404")
	p.visit(proposalPage(contested))
	p.click("Reject")
	p.waitReview()
	n.wantApproval(t, adminKey, contested, http.StatusOK)
	p.click("Reject")
	p.waitText("Approved by ops@test", ".form")
	p.waitFor(`!$('dialog').open && !!$('outcomes').innerText`)

	later := n.put(t, ns, "CACHE", "off").Revision
	p.waitText(fmt.Sprint("@", later), ".form")

	// Another API key of the author cannot approve, and a reader can do nothing.
	twin := s.cluster.putAPIKey("ana-laptop", `{"role":"admin","principal":"ANA"}`)
	p = s.openSignedIn(n, twin, proposalPage(large))
	p.waitText("your own proposal", "#main")
	p.waitFor(`query('.decision').innerText === 'Reject'`)
	p = s.openSignedIn(n, readerKey, proposalPage(large))
	p.waitText("cannot approve", "#main")
	p.waitFor(`!query('.decision button')`)
	p.allowErrors("400", "404")
	for _, id := range []string{"1", "999999"} {
		p.visit(proposalPage(id))
		p.waitText("proposal "+id, "#main .empty")
	}
}

// TestConsoleApprovalDialog checks what an approver has in view when asked.
func TestConsoleApprovalDialog(t *testing.T) {
	t.Parallel()
	const ns = guardedNamespace
	s := newApprovalScene(t)
	n := s.n
	hosts := numberedLines(150)
	const leaverRule = "...rule/*-production/lee"
	n.put(t, namesNamespace, leaverRule, newIdentity(t).Recipient().String())
	n.put(t, ns, "HOSTS", strings.Replace(hosts, "host-75\n", "evil\n", 1))
	n.patch(t, ns+"?seal", `{"DB_PASSWORD":"first"}`)
	first := n.get(t, ns, "DB_PASSWORD")
	n.request(t, "DELETE", "/api/v1/config/"+namesNamespace+"/"+leaverRule, "")
	n.patch(t, ns+"?seal", `{"DB_PASSWORD":"second"}`)
	n.put(t, ns, "HOSTS", hosts)
	out := newShell(t, s.ana, n).wantExit(0, "", fmt.Sprintf("undo %s@%d -y -propose", ns, first.Revision))
	id := found(out, `proposal (\d+)`)[0]
	n.wantFindings(t, id, "DB_PASSWORD: older rotate")
	var proposal proposalInfo
	json.Unmarshal(mustDo(t, "GET", n.url+proposalPath(id), s.bo, "").body, &proposal)
	secret := proposal.Secrets[0]

	var p *tab
	for _, width := range []int{1280, 390} {
		p = s.openAtWidth(n, s.bo, proposalPage(id), width)
		p.click("Approve")
		p.waitText("evil", "#dialog ins")
		p.waitInView("#dialog ins")
		p.waitFor(`query('#dialog .diff-list time').dateTime === ` + jsString(secret.SetAt))
		for _, f := range secret.Findings {
			p.waitText(f.Text, "#dialog .diff-list")
		}
		p.checkView("approval of a restore")
		p.closeDialog()
	}

	// A value that is too long for an element on each line still shows only what changes.
	long := numberedLines(20_000)
	n.put(t, ns, "LONG", long)
	patch, _ := json.Marshal(map[string]string{"LONG": strings.Replace(long, "host-9000\n", "evil\n", 1), "db\u200b/host": "b"})
	p.visit(proposalPage(n.propose(t, s.ana, ns, string(patch))))
	p.waitFor(`query('.diff > ins').innerText === 'evil' && !!query('.diff-list .key .invisible')`)

	playInstance(t, n, n.addKey(t, "hosts", "app", ns), ns).exit(exitFailed)
	n.waitForWarmUp(t)
	p.visit(proposalPage(n.propose(t, s.ana, ns, `{"OFF":"yes"}`)))
	p.waitText("OFF", ".diff-list")
	p.click("Approve")
	p.waitText("skip the rollout", "#dialog .warning")
	p.waitInView("#skip label")
	p.closeDialog()

	// The focus on the comment must not scroll past the warning.
	p.visit(proposalPage(n.propose(t, s.ana, ns, `{"HOSTS":null}`)))
	p.waitText("HOSTS", ".diff-list")
	p.click("Approve")
	p.waitInView("#dialog .dialog-body > .callout.warning")
}

// TestConsoleApprovalSummary checks that a long value cannot push a restored secret off a phone.
func TestConsoleApprovalSummary(t *testing.T) {
	t.Parallel()
	const ns = guardedNamespace
	s := newApprovalScene(t)
	s.n.put(t, ns, "ALLOWED", strings.Repeat("a.example.com,", 60))
	s.n.patch(t, ns+"?seal", `{"STRIPE_KEY":"first"}`)
	first := s.n.get(t, ns, "STRIPE_KEY").Revision
	s.n.patch(t, ns+"?seal", `{"STRIPE_KEY":"second"}`)
	s.n.put(t, ns, "ALLOWED", strings.Repeat("b.example.com,", 60))
	out := newShell(t, s.ana, s.n).wantExit(0, "", fmt.Sprintf("undo %s@%d -y -propose", ns, first))

	p := s.openOnPhone(s.n, s.bo, proposalPage(found(out, `proposal (\d+)`)[0]))
	p.waitInView("#main .diff-list .warning")
	p.click("Approve")
	p.waitFor(`/^2 .*older STRIPE_KEY/.test(query('.dialog-body').innerText)`)
	p.waitInView("#dialog .dialog-body > :first-child")
	p.waitInView("#dialog .diff-list .warning")
}

// TestConsoleGrants edits the grants of proposers and approvers, and checks where they show.
func TestConsoleGrants(t *testing.T) {
	t.Parallel()
	const ns = guardedNamespace
	s := newApprovalScene(t)
	n := s.n
	checkPolicy := func(name string, want keyPolicy) {
		t.Helper()
		var list struct{ Items []keyInfo }
		json.Unmarshal(n.request(t, "GET", "/api/v1/keys", "").body, &list)
		got := list.Items[slices.IndexFunc(list.Items, func(k keyInfo) bool { return k.Name == name })].keyPolicy
		got.NotAfter = nil
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("API key %s (-want +got):\n%s", name, diff)
		}
	}

	p := s.openSignedIn(n, adminKey, "#/-/access")
	p.waitText("approves *-production", "tbody")
	p.click("New API key")
	p.fill("API key name", "di")
	p.fill("May propose and approve changes to", "*-production")
	p.click("Review")
	p.click("Create")
	p.click("Done")
	production := patterns{"*-production"}
	checkPolicy("di", keyPolicy{Role: "reader", Principal: "di", Namespaces: production, Approves: production})

	p.click("Edit bo")
	p.choose("Expires", "90")
	p.click("Review")
	p.confirm()
	checkPolicy("bo", keyPolicy{Role: "reader", Principal: "bo", Namespaces: production, Approves: production})

	id := n.propose(t, s.ana, ns, `{"LEVEL":"info"}`)
	p.waitAwaiting("1")
	s.cluster.putAPIKey("ana-laptop", `{"role":"reader","principal":"ana"}`)
	p.revoke("ana-laptop")
	p.waitFor(`query('#checklist a').hash === ` + jsString(proposalPage(id)))
	p.visit("#/-/access")

	p.click("Edit ana")
	p.fill("May propose and approve changes to", "shop-*")
	p.click("Review")
	p.waitText("shop-*", "#dialog .warning") // she is an admin of shop-dev
	p.click("Back")
	p.fill("May propose and approve changes to", "")
	p.fill("May propose changes to", "billing-production")
	p.fill("Additional read-only namespaces", ns)
	p.click("Review")
	p.confirm()
	checkPolicy("ana", keyPolicy{
		Role: "admin", Principal: "ana", Namespaces: patterns{"*-dev", "*-staging"}, Reads: patterns{ns}, Proposes: patterns{"billing-production"},
	})

	// The Sharing tab lists the API keys that the CLI does.
	n.addKey(t, "elsewhere", "admin", "billing-*")
	s.cluster.putAPIKey("expired", `{"role":"admin","notAfter":"2020-01-01T00:00:00Z"}`)
	s.cluster.putAPIKey("cy", `{"role":"reader","namespaces":["billing-*"],"proposes":["shop-*"]}`)
	var names []string
	for line := range strings.Lines(newShell(t, adminKey, n).wantExit(0, "", "key -json -for "+ns)) {
		var key keyInfo
		json.Unmarshal([]byte(line), &key)
		names = append(names, key.Name)
	}
	p.visit("#/-/sharing/" + ns)
	p.waitFor(`[...document.querySelectorAll('#access tbody th .mono')].map(e => e.innerText).join() === ` + jsString(strings.Join(names, ",")))
	for _, row := range []string{"ana Read " + ns, "bo Read, propose and approve *-production", "cy Read and propose shop-*", "shop Read and roll back", "Read and change all"} {
		p.waitText(row, "#access tr")
	}
	p.checkView("access to a namespace")

	// She may not list API keys. A promotion keeps its target, although she can now only read that.
	ana := s.openSignedIn(n, s.ana, "#/-/sharing/shop-dev")
	ana.waitFor(`!!$('readers') && !$('access')`)
	ana.visit("#/-/service/shop")
	ana.click("Select DB_POOL")
	ana.waitText("only read "+ns, "#selection")
	ana.waitFor(control("Promote to") + `.value === '` + ns + `' && query('#selection .primary').disabled`)
	ana.checkView("promotion to a read-only namespace")
	ana.choose("Promote from", "shop-dev")
	ana.choose("Promote to", "shop-staging")
	ana.click("Promote…")
	ana.waitText("Promote from shop-dev to shop-staging", "#dialog")
}
