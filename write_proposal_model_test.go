// A randomized test of the promise of approvals: without the role admin, nobody changes a setting
// unless a second person approves exactly that change.

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestApprovalModel plays random grants, writes through every route, proposals, approvals and
// rejections. The audit log is the truth: after each step, it must hold exactly the changes that the
// model allows. The test continues until it has seen every kind of outcome several times.
func TestApprovalModel(t *testing.T) {
	t.Parallel()
	m := newApprovalModel(t)
	outcomes := []string{
		"written", "write refused", "proposed", "proposal refused", "approved", "approved with a secret", "rejected",
		"rejection refused", "not an approver", "own by principal", "own by another name", "closed",
		"key modified", "recipients changed", "namespace deleted", "temporary value",
	}
	isRare := func(outcome string) bool { return m.seen[outcome] < 2 }
	steps := slowRounds(5000, 50_000)
	for step := 0; !t.Failed() && (step < steps || slices.ContainsFunc(outcomes, isRare)); step++ {
		if step > steps+50_000 {
			t.Fatalf("some outcomes never happen: %v", m.seen)
		}
		m.step()
	}
	t.Log(m.seen)
}

var (
	approvalNamespaces = []string{"open", "managed"} // a sharing rule covers the second
	approvalKeys       = []string{"db/pool", "DB_POOL", "level", "token", "host", "port"}
)

// A modelCredential is one of a person's ways to authenticate.
type modelCredential struct {
	name      string // of its API key
	person    int
	principal string          // as the audit log records it
	secret    func() string   // returns the API key or a JWT
	policy    map[string]any  // without the grants
	roles     map[string]role // by namespace
}

// A modelProposal is what the model knows of a proposal.
type modelProposal struct {
	id        uint64
	ns        string
	author    *modelCredential
	changes   map[string]string // as its approver sees them; see describeValue
	hasSecret bool

	recipients string
	outdated   string // why, other than for its recipients
	isClosed   bool
}

type approvalModel struct {
	t    *testing.T
	rand *rand.Rand
	c    *cluster
	n    *node

	credentials []*modelCredential
	proposals   []*modelProposal
	publicKeys  []string
	recipients  map[string]string // by namespace
	revision    uint64            // the last that has been checked
	counter     int               // makes values unique
	seen        map[string]int    // by outcome
}

func newApprovalModel(t *testing.T) *approvalModel {
	issuer := newFakeIssuer(t)
	c := startCluster(t, 1, stableLeader, withConfig("Auth", "Url", clusterURL),
		withConfig("Auth", "Issuers", []any{map[string]any{"Name": "acme", "Url": issuer.url}}))
	m := &approvalModel{t: t, rand: seededRand(t), c: c, n: c.nodes[0], recipients: map[string]string{}, seen: map[string]int{}}
	m.publicKeys = []string{newIdentity(t).Recipient().String(), newIdentity(t).Recipient().String()}
	for _, ns := range approvalNamespaces {
		m.setRecipients(ns)
		m.n.put(t, ns, "level", "0")
	}

	// Each person has an API key, another whose principal differs in case, and a token.
	for person := range 3 {
		email := fmt.Sprintf("person%d@acme.test", person)
		for i, principal := range []string{email, strings.ToUpper(email)} {
			who := &modelCredential{name: fmt.Sprintf("key%d-%d", person, i), person: person, principal: principal}
			who.policy = map[string]any{"principal": principal}
			secret := m.grant(who)
			who.secret = func() string { return secret }
			m.credentials = append(m.credentials, who)
		}
		subject := fmt.Sprint("subject", person)
		who := &modelCredential{name: fmt.Sprint("token", person), person: person, principal: "acme/" + subject}
		who.policy = map[string]any{"issuer": "acme", "claims": map[string]string{"sub": subject}}
		who.secret = func() string { return issuer.sign(`{"email_verified":true}`, "sub", subject, "email", email) }
		m.grant(who)
		m.credentials = append(m.credentials, who)
	}
	m.newEvents()
	return m
}

// grant gives a credential random roles, and returns its secret if it is new.
func (m *approvalModel) grant(who *modelCredential) (secret string) {
	mainRole := pickOne(m.rand, "app", "admin", "admin")
	lists := map[role][]string{}
	who.roles = map[string]role{}
	for _, ns := range approvalNamespaces {
		r := pickOne(m.rand, rolePublic, roleReader, roleProposer, roleProposer, roleApprover, roleApprover, roleApprover, rolesByName[mainRole])
		who.roles[ns] = r
		lists[r] = append(lists[r], ns)
	}
	policy := maps.Clone(who.policy)
	policy["role"] = mainRole
	policy["namespaces"] = append(lists[rolesByName[mainRole]], "elsewhere")
	policy["reads"] = lists[roleReader]
	policy["proposes"] = lists[roleProposer]
	policy["approves"] = lists[roleApprover]
	body, _ := json.Marshal(policy)
	return m.c.putAPIKey(who.name, string(body))
}

func (m *approvalModel) setRecipients(ns string) {
	m.recipients[ns] = pickOne(m.rand, m.publicKeys...)
	if ns == "managed" {
		m.n.patch(m.t, namesNamespace, fmt.Sprintf(`{%q:%q}`, sharingRuleKey(ns, "hosts"), m.recipients[ns]))
	} else {
		m.n.put(m.t, ns, recipientsKey, m.recipients[ns])
	}
}

func (m *approvalModel) step() {
	who := pickOne(m.rand, m.credentials...)
	ns := pickOne(m.rand, approvalNamespaces...)
	switch n := m.rand.IntN(100); {
	case n < 10:
		m.write(who, ns)
	case n < 45:
		m.propose(who, ns)
	case n < 80 && m.proposals != nil:
		m.approve(who, m.pickProposal())
	case n < 92 && m.proposals != nil:
		m.reject(who, m.pickProposal())
	case n < 96:
		m.grant(who)
	case n < 99:
		m.setRecipients(ns)
	default:
		m.recreate(ns)
	}
	m.newEvents()
}

// pickProposal prefers a recent proposal that is open.
func (m *approvalModel) pickProposal() *modelProposal {
	open := slices.DeleteFunc(slices.Clone(m.proposals), func(p *modelProposal) bool { return p.isClosed })
	if len(open) == 0 || m.rand.IntN(10) == 0 {
		return pickOne(m.rand, m.proposals...)
	}
	return pickOne(m.rand, open[max(0, len(open)-3):]...)
}

// recreate deletes a namespace, and creates it again.
func (m *approvalModel) recreate(ns string) {
	for key := range m.n.entriesByKey(m.t, ns) {
		m.n.delete(m.t, ns, key)
	}
	if resp := m.n.request(m.t, "DELETE", "/api/v1/namespaces/"+ns, ""); resp.status != http.StatusNoContent {
		m.t.Fatal(resp)
	}
	m.setRecipients(ns)
	m.n.put(m.t, ns, "level", "0")
}

// newEvents returns the events since the last call, and marks the proposals that they outdate.
func (m *approvalModel) newEvents() (events []event) {
	query := url.Values{"since": {fmt.Sprint(m.revision)}, "limit": {"1000"}}
	for _, item := range slices.Backward(m.n.listAll(m.t, "/api/v1/audit", query)) {
		var e event
		if err := json.Unmarshal(item, &e); err != nil {
			m.t.Fatal(err)
		}
		events = append(events, e)
		m.revision = e.Revision
		if isConfigAction(e) && e.Key == recipientsKey && e.Namespace != "managed" { // as by an undo or a restore
			m.recipients[e.Namespace] = ""
			if e.NewValue != nil {
				m.recipients[e.Namespace] = *e.NewValue
			}
		}
		for _, p := range m.proposals {
			if p.ns == e.Namespace && !p.isClosed {
				p.observe(e)
			}
		}
	}
	return events
}

func (p *modelProposal) observe(e event) {
	if e.Action == "namespace.delete" {
		p.outdated = "namespace deleted"
	}
	variable := strings.NewReplacer("db/pool", "DB_POOL").Replace
	for key := range p.changes {
		if p.outdated == "" && isConfigAction(e) && variable(key) == variable(e.Key) {
			p.outdated = "key modified"
		}
	}
}

func isConfigAction(e event) bool { return strings.HasPrefix(e.Action, "config.") }

// describeValue returns a value with its type, or marks a deletion.
func describeValue(value *string, typ string) string {
	if value == nil {
		return "deleted"
	}
	return typ + " " + *value
}

// withoutDerived removes the list of recipients that the server adds to a secret under sharing rules.
func withoutDerived(ns string, changes map[string]string) map[string]string {
	for _, value := range changes {
		if ns == "managed" && strings.Contains(value, secretHeader) {
			delete(changes, recipientsKey)
		}
	}
	return changes
}

func changesOfEvents(ns string, events []event) map[string]string {
	changes := map[string]string{}
	for _, e := range events {
		if isConfigAction(e) {
			changes[e.Key] = describeValue(e.NewValue, e.Type)
		}
	}
	return withoutDerived(ns, changes)
}

func changesOfDiff(ns string, diffs []difference) map[string]string {
	changes := map[string]string{}
	for _, d := range diffs {
		ch := d.change()
		changes[d.Key] = describeValue(ch.Value, ch.Type)
	}
	return withoutDerived(ns, changes)
}

// A modelWrite is a request to one of the routes that change settings. Its target ends in a query.
type modelWrite struct{ method, target, body string }

func (m *approvalModel) randomWrite(ns string) modelWrite {
	m.counter++
	key, other := pickOne(m.rand, approvalKeys...), pickOne(m.rand, approvalKeys...)
	config := "/api/v1/config/" + ns
	past := m.revision - min(m.revision-1, m.rand.Uint64N(30))
	sealed := modelWrite{"POST", "/api/v1/batch/" + ns + "?", fmt.Sprintf(`{"changes":{"token":{"value":"%d","seal":true}}}`, m.counter)}
	return pickOne(m.rand, []modelWrite{
		{"PUT", config + "/" + key + "?", fmt.Sprintf(`{"value":%d}`, m.counter)},
		{"PUT", config + "/" + key + "?raw&revert=30d", fmt.Sprint(m.counter)},
		{"PUT", config + "/token?raw&seal", fmt.Sprint(m.counter)},
		{"DELETE", config + "/" + key + "?", ""},
		{"PATCH", config + "?", fmt.Sprintf(`{%q:%d,"extra":null}`, key, m.counter)},
		{"PATCH", config + "?raw", fmt.Sprintf("extra=%d\n", m.counter)},
		{"PATCH", config + "?raw&format=yaml", fmt.Sprintf("host: %d\n", m.counter)},
		{"PUT", config + "?raw&format=json", fmt.Sprintf(`{"level":%d}`, m.counter)},
		{"PUT", config + "?raw", fmt.Sprintf("level=%d\n%s=%s\n", m.counter, recipientsKey, m.recipients[ns])},
		{"PATCH", config + "?rename=" + key + "&to=" + other, ""},
		{"PATCH", fmt.Sprintf("%s?from=%s@%d&key=%s", config, ns, past, key), ""},
		{"PUT", fmt.Sprintf("%s?from=%s@%d", config, ns, past), ""},
		{"PUT", fmt.Sprintf("%s?undo=%d", config, past), ""},
		{"POST", "/api/v1/batch/" + ns + "?", fmt.Sprintf(`{"changes":{%q:{"value":"%d","type":"number"}}}`, key, m.counter)},
		sealed,
		sealed,
		{"PUT", "/v1/kv/" + ns + "/" + key + "?", fmt.Sprint(m.counter)},
		{"DELETE", "/v1/kv/" + ns + "/" + key + "?", ""},
	}...)
}

// repeatingWrite returns a write that changes one key and repeats the value of another, and reports
// whether that value is due to revert. The others repeat none, because their values are unique.
func (m *approvalModel) repeatingWrite(ns string) (_ modelWrite, isTemporary bool) {
	config := "/api/v1/config/" + ns
	key := pickOne(m.rand, "level", "host", "port")
	var current entry
	json.Unmarshal(m.n.request(m.t, "GET", config+"/"+key, "").body, &current)
	if current.Type != "string" {
		return m.randomWrite(ns), false
	}
	for _, item := range m.n.listAll(m.t, "/api/v1/reverts", url.Values{}) {
		var r pendingRevert
		json.Unmarshal(item, &r)
		isTemporary = isTemporary || r.Revision == current.Revision
	}
	m.counter++
	body := func(format string) string { return fmt.Sprintf(format, key, current.Value, m.counter) }
	return pickOne(m.rand, []modelWrite{
		{"PATCH", config + "?", body(`{%q:%q,"extra":%d}`)},
		{"PATCH", config + "?raw", body("%s=%s\nextra=%d\n")},
		{"PUT", config + "?raw&format=json", body(`{%q:%q,"extra":%d}`)},
		{"POST", "/api/v1/batch/" + ns + "?", body(`{"changes":{%q:{"value":%q},"extra":{"value":"%d","ifRevision":0}}}`)},
	}...), isTemporary
}

func (m *approvalModel) send(who *modelCredential, w modelWrite) *httpResponse {
	return mustDo(m.t, w.method, m.n.url+w.target, who.secret(), w.body)
}

// wantRefused checks that a request got a status, and has had no effect.
func (m *approvalModel) wantRefused(outcome string, resp *httpResponse, statuses ...int) {
	m.t.Helper()
	m.seen[outcome]++
	if events := m.newEvents(); !slices.Contains(statuses, resp.status) || events != nil {
		m.t.Errorf("%s: got %v and the events %+v, want %v and none", outcome, resp, events, statuses)
	}
}

// write sends a write without ?propose.
func (m *approvalModel) write(who *modelCredential, ns string) {
	w := m.randomWrite(ns)
	w.target += pickOne(m.rand, "", "", "&propose=false", "&propose=0")
	resp := m.send(who, w)
	if who.roles[ns] != roleAdmin {
		m.wantRefused("write refused", resp, http.StatusForbidden)
		return
	}
	for _, e := range m.newEvents() {
		m.seen["written"]++
		if e.Actor != who.principal || e.ApprovedBy != "" || e.Proposal != 0 {
			m.t.Errorf("%v by an admin: got %+v", w, e)
		}
	}
}

// propose sends a write with ?propose, and compares the proposal with an admin's dry run.
func (m *approvalModel) propose(who *modelCredential, ns string) {
	w := m.randomWrite(ns)
	repeatsTemporary := false
	if m.rand.IntN(4) == 0 {
		w, repeatsTemporary = m.repeatingWrite(ns)
	}
	proposed := modelWrite{w.method, w.target + "&propose", w.body}
	switch {
	case who.roles[ns] < roleProposer:
		m.wantRefused("proposal refused", m.send(who, proposed), http.StatusForbidden)
		return
	case strings.HasPrefix(w.target, "/v1/"):
		m.wantRefused("Consul", m.send(who, proposed), http.StatusBadRequest)
		return
	}
	m.makeRoom(who)
	dryRun := m.n.request(m.t, w.method, w.target+"&dry-run", w.body)
	before := m.n.request(m.t, "GET", "/api/v1/config/"+ns, "")
	resp := m.send(who, proposed)

	// A dry run only notes the refusals that a client can avoid after it.
	hasNote := func(code stableCode) bool { return strings.Contains(string(dryRun.body), string(code)) }
	switch {
	case dryRun.status != http.StatusOK || len(decodeDiff(m.t, dryRun)) == 0 && !hasNote(codeRestated):
		m.wantRefused("nothing to propose", resp, dryRun.status)
		return
	case repeatsTemporary || hasNote(codeTemporarySource) || hasNote(codeRestated) || hasNote(codeTemporaryResumed):
		m.wantRefused("temporary value", resp, http.StatusConflict)
		return
	case hasNote(codePlaintextRefused):
		m.wantRefused("plaintext for a secret", resp, http.StatusConflict)
		return
	case hasNote(codeVariableCollision): // the model's only keys that share a variable are twins
		m.wantRefused("second spelling", resp, http.StatusConflict)
		return
	}

	var result writeResult
	json.Unmarshal(resp.body, &result)
	events := m.newEvents()
	if resp.status != http.StatusAccepted || len(events) != 1 || events[0].Action != actionProposalOpen || events[0].Revision != result.Proposal {
		m.t.Fatalf("%v: got %v and the events %+v, want one proposal", proposed, resp, events)
	}
	after := m.n.request(m.t, "GET", "/api/v1/config/"+ns, "")
	if string(after.body) != string(before.body) || after.header.Get("ETag") != before.header.Get("ETag") {
		m.t.Errorf("%v changed the namespace from %v to %v", proposed, before, after)
	}

	info := m.n.proposal(m.t, fmt.Sprint(result.Proposal))
	p := &modelProposal{id: info.ID, ns: ns, author: who, changes: changesOfDiff(ns, info.Changes), recipients: m.recipients[ns]}
	p.hasSecret = slices.ContainsFunc(info.Changes, func(d difference) bool { return d.change().isSecret() })
	isSealed := strings.Contains(w.target+w.body, "seal") // each request then has another ciphertext
	isSame := func(a, b string) bool {
		areFreshSecrets := isSealed && strings.Contains(a, secretHeader) && strings.Contains(b, secretHeader)
		return a == b || areFreshSecrets
	}
	if d := cmp.Diff(changesOfDiff(ns, decodeDiff(m.t, dryRun)), p.changes, cmp.Comparer(isSame)); d != "" {
		m.t.Errorf("%v (-dry run +proposal):\n%s", proposed, d)
	}
	m.proposals = append(m.proposals, p)
	m.seen["proposed"]++
}

// makeRoom rejects a credential's oldest proposal if it may open no more.
func (m *approvalModel) makeRoom(who *modelCredential) {
	own := slices.DeleteFunc(slices.Clone(m.proposals), func(p *modelProposal) bool { return p.isClosed || p.author != who })
	if len(own) == maxOpenProposals {
		m.n.request(m.t, "DELETE", proposalPath(fmt.Sprint(own[0].id)), "")
		own[0].isClosed = true
		m.newEvents()
	}
}

// whyRefused returns why the model forbids an approval, and with which statuses, or "" if it must succeed.
func (m *approvalModel) whyRefused(who *modelCredential, p *modelProposal) (outcome string, statuses []int) {
	switch {
	case who.roles[p.ns] < roleApprover:
		return "not an approver", []int{http.StatusForbidden, http.StatusNotFound}
	case p.isClosed:
		return "closed", []int{http.StatusNotFound}
	}
	outdated := p.outdated
	if outdated == "" && p.hasSecret && p.recipients != m.recipients[p.ns] {
		outdated = "recipients changed"
	}
	switch {
	case who.person == p.author.person && outdated != "":
		return "own and outdated", []int{http.StatusForbidden}
	case who == p.author:
		return "own by principal", []int{http.StatusForbidden}
	case who.person == p.author.person:
		return "own by another name", []int{http.StatusForbidden}
	}
	return outdated, []int{http.StatusConflict}
}

// approve sends two concurrent approvals.
func (m *approvalModel) approve(who *modelCredential, p *modelProposal) {
	w := modelWrite{"POST", proposalPath(fmt.Sprint(p.id)) + "/approve", ""}
	if outcome, statuses := m.whyRefused(who, p); outcome != "" {
		resp := m.send(who, w)
		if statuses[0] == http.StatusConflict && !strings.Contains(string(resp.body), string(codeProposalOutdated)) {
			m.t.Errorf("%s: got %v, want the code %s", outcome, resp, codeProposalOutdated)
		}
		m.wantRefused(outcome, resp, statuses...)
		return
	}

	statuses := make([]int, 2)
	bodies := make([][]byte, 2)
	var wg sync.WaitGroup
	secret := who.secret()
	for i := range statuses {
		wg.Go(func() {
			resp, err := do(w.method, m.n.url+w.target, secret, "")
			if err != nil {
				m.t.Error(err)
				return
			}
			statuses[i] = resp.status
			bodies[i] = resp.body
		})
	}
	wg.Wait()
	slices.Sort(statuses)
	if !slices.Equal(statuses, []int{http.StatusOK, http.StatusNotFound}) {
		m.t.Fatalf("two approvals of %+v: got %v, want one to succeed: %s", p, statuses, bodies)
	}
	p.isClosed = true
	events := m.newEvents()
	if d := cmp.Diff(p.changes, changesOfEvents(p.ns, events)); d != "" {
		m.t.Errorf("proposal %d (-shown +applied):\n%s", p.id, d)
	}
	last := len(events) - 1
	for _, e := range events[:last] {
		if e.Actor != p.author.principal || e.ApprovedBy != who.principal || e.Proposal != p.id || e.Revision != events[last].Revision-1 {
			m.t.Errorf("proposal %d by %s, approved by %s: got %+v", p.id, p.author.principal, who.principal, e)
		}
	}
	m.wantClosed(events[last], who, p, outcomeApproved)
	if p.hasSecret {
		m.seen["approved with a secret"]++
	}
}

func (m *approvalModel) reject(who *modelCredential, p *modelProposal) {
	resp := m.send(who, modelWrite{"DELETE", proposalPath(fmt.Sprint(p.id)), ""})
	isAuthor := who == p.author && who.roles[p.ns] >= roleReader
	mayReject := isAuthor || who.roles[p.ns] >= roleApprover
	switch {
	case p.isClosed || !mayReject:
		m.wantRefused("rejection refused", resp, http.StatusForbidden, http.StatusNotFound)
	case who.roles[p.ns] < roleProposer && resp.status == http.StatusForbidden: // the author has lost the grant
		m.wantRefused("rejection refused", resp, http.StatusForbidden)
	default:
		p.isClosed = true
		events := m.newEvents()
		if resp.status != http.StatusNoContent || len(events) != 1 {
			m.t.Fatalf("rejecting %+v: got %v and the events %+v", p, resp, events)
		}
		m.wantClosed(events[0], who, p, outcomeRejected)
	}
}

func (m *approvalModel) wantClosed(e event, who *modelCredential, p *modelProposal, outcome string) {
	m.seen[outcome]++
	isClose := e.Action == actionProposalClose && e.Key == "" && strings.Contains(*e.NewValue, outcome)
	if !isClose || e.Actor != who.principal || e.Proposal != p.id {
		m.t.Errorf("proposal %d, %s by %s: got %+v", p.id, outcome, who.principal, e)
	}
}
