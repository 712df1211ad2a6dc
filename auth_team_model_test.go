// A randomized test of the promise of teams: nothing that a manager does gives anyone a permission or a
// secret that the manager lacks, takes one away outside the team, or lets anyone pose as an outsider.

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

// TestTeamModel plays random writes by an admin and by managers, alone and concurrently. The audit log is
// the truth: the model replays it, and checks each revision against the state before it. A lone write that
// the model allows must also succeed. The test continues until it has seen every outcome several times.
func TestTeamModel(t *testing.T) {
	t.Parallel()
	steps := slowRounds(6000, 30_000)
	m := newTeamModel(t, max(3, steps/300))
	for step := 0; !t.Failed() && (step < steps || len(m.missing) > 0); step++ {
		if step > steps+20_000 {
			t.Fatalf("some outcomes are too rare: %v", m.missing)
		}
		m.step()
	}
	m.replay()
	t.Logf("%d revisions", m.revision)
}

var (
	teamPatterns = strings.Fields(`* *-dev pay* pay-* pay-*-dev pay-api-* pay-ops-* pay-ops-*-dev shop-* common-*
		pay-dev pay-api-dev pay-ops-dev pay-ops-db shop-dev common-db`)
	// Each pattern with a wildcard has a namespace here that only it and wider patterns match.
	teamNamespaces = strings.Fields(`x x-dev payx pay-x pay-x-dev pay-api-x pay-ops-x pay-ops-x-dev shop-x common-x
		pay-dev pay-api-dev pay-ops-dev pay-ops-db shop-dev common-db pay-ops-empty-dev confman.names`)
	// These name API keys, principals and recipients. An API key that ends in -ci has an issuer.
	teamNames = strings.Fields(`pay-ana pay-bo pay-ci pay-ops-cy pay-ops-CY pay-ops-di pay-ops-ci
		shop-ed payroll pay-ops-di@acme.test pay-ops-file`)
	// The managers that write. Those that start with "duo" are the grants of one token.
	teamManagers = map[string]string{
		"lead": "pay-*", "dev-lead": "pay-*-dev", "ops-lead": "pay-ops-*", "duo-dev": "pay-*-dev", "duo-ops": "pay-ops-*",
	}
)

const (
	teamFileKey = "pay-ops-file" // in the configuration file

	putKeyRoute    = "PUT /api/v1/keys/{name}"
	deleteKeyRoute = "DELETE /api/v1/keys/{name}"
	batchRoute     = "POST " + batchPath
)

// teamRoutes has a request for each route that writes. newWrite fills in the placeholders.
var teamRoutes = map[string]struct {
	query, body string
	isBeyond    bool // it never succeeds for a manager
}{
	putKeyRoute:    {},
	deleteKeyRoute: {},
	batchRoute:     {body: `{"changes":{"{key...}":{"value":"{value}"}}}`},

	"PUT /api/v1/config/{ns}/{key...}":    {query: "raw", body: "{value}"},
	"DELETE /api/v1/config/{ns}/{key...}": {},
	"PUT /api/v1/config/{ns}?from":        {query: "from={ns}@{past}"},
	"PUT /api/v1/config/{ns}?format":      {query: "raw&format=json", body: `{"{key...}":"{value}"}`},
	"PUT /api/v1/config/{ns}?raw":         {query: "raw", body: "{key...}={value}\n"},
	"PUT /api/v1/config/{ns}?undo":        {query: "undo={past}"},
	"PATCH /api/v1/config/{ns}?from":      {query: "from={ns}@{past}&key={key...}"},
	"PATCH /api/v1/config/{ns}?format":    {query: "raw&format=json", body: `{"{key...}":"{value}"}`},
	"PATCH /api/v1/config/{ns}?raw":       {query: "raw", body: "{key...}={value}\n"},
	"PATCH /api/v1/config/{ns}?rename":    {query: "rename={key...}&to={name}"},
	"PATCH /api/v1/config/{ns}":           {body: `{"{key...}":"{value}"}`},
	"PUT /v1/kv/{key...}":                 {body: "{value}"},
	"DELETE /v1/kv/{key...}":              {},
	"PUT /api/v1/namespaces/{ns}":         {body: `{"owner":"{name}"}`},
	"DELETE /api/v1/namespaces/{ns}":      {},
	"DELETE /api/v1/reverts/{revision}":   {},
	"DELETE /api/v1/proposals/{id}":       {},
	"POST /api/v1/proposals/{id}/approve": {},
	"POST /api/v1/rollouts":               {body: `{"command":"c","layers":["{ns}"],"id":"r1-{past}","name":"c@h","seq":1,"health":"trying"}`},

	"POST /api/v1/redact/{ns}":          {isBeyond: true, query: "key=level"},
	"POST /api/v1/login":                {isBeyond: true, body: `{}`},
	"DELETE /api/v1/login":              {isBeyond: true},
	"PUT /api/v1/cluster/nodes/{id}":    {isBeyond: true, body: "{node}"},
	"DELETE /api/v1/cluster/nodes/{id}": {isBeyond: true},
	"POST /api/v1/cluster/leader":       {isBeyond: true, body: `{"node":"node1"}`},
}

// teamMatches maps each pattern to its namespaces. The model never compares one pattern with another.
var teamMatches = sync.OnceValue(func() map[string][]string {
	matches := map[string][]string{namesNamespace: {namesNamespace}}
	for _, pattern := range teamPatterns {
		re := regexp.MustCompile("^" + strings.ReplaceAll(pattern, "*", ".*") + "$")
		matches[pattern] = slices.DeleteFunc(slices.Clone(teamNamespaces), func(ns string) bool { return !re.MatchString(ns) })
	}
	return matches
})

// liesWithin reports whether each namespace that matches inner also matches outer.
func liesWithin(outer []string, inner ...string) bool {
	return !slices.ContainsFunc(teamNamespaces, func(ns string) bool { return matchesAny(inner, ns) && !matchesAny(outer, ns) })
}

func matchesAny(list []string, ns string) bool {
	return slices.ContainsFunc(list, func(pattern string) bool { return slices.Contains(teamMatches()[pattern], ns) })
}

// A modelManager is the policy of an API key with the role manager.
type modelManager keyPolicy

func (g modelManager) isTeamName(name string) bool {
	return !strings.Contains(name, "@") && slices.ContainsFunc(g.Namespaces, func(pattern string) bool {
		prefix, _, hasWildcard := strings.Cut(pattern, "*")
		return hasWildcard && strings.HasPrefix(name, prefix)
	})
}

// controls reports whether an API key is named for the team, and has no permission outside it but to read
// what the manager reads.
func (g modelManager) controls(name string, k keyPolicy) bool {
	return g.isTeamName(name) && g.isTeamName(k.Principal) && name != teamFileKey && k.Role != "manager" && k.Namespaces != nil &&
		liesWithin(g.Namespaces, slices.Concat(k.Namespaces, k.Proposes, k.Approves)...) &&
		liesWithin(slices.Concat(g.Namespaces, g.Reads, g.Proposes, g.Approves, []string{namesNamespace}), k.Reads...)
}

// A teamBookState maps the keys of confman.names to their values.
type teamBookState map[string]string

// splitBookKey returns the pattern and the name of a key of confman.names. Either may be empty.
func splitBookKey(key string) (pattern, name string) {
	if rule, ok := strings.CutPrefix(key, "...rule/"); ok {
		pattern, name, _ = strings.Cut(rule, "/")
		return pattern, name
	}
	if key == "always" {
		return "*", ""
	}
	return "", key
}

// A namedKey is a public key with one of the names under which a rule or another entry lists it.
type namedKey struct{ name, publicKey string }

func (b teamBookState) namedKeys() map[namedKey]bool {
	all := map[namedKey]bool{}
	for key, value := range b {
		for _, publicKey := range strings.Fields(value) {
			if _, name := splitBookKey(key); name != "" {
				all[namedKey{name, publicKey}] = true
			}
		}
	}
	return all
}

func (b teamBookState) hasRule() bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(b)), func(key string) bool { return strings.HasPrefix(key, "...rule/") })
}

// usedOutside returns the public keys of the rules that match an outside namespace, and all their names.
func (b teamBookState) usedOutside(g modelManager) map[string]bool {
	used := map[string]bool{}
	for key, value := range b {
		if pattern, _ := splitBookKey(key); pattern != "" && !liesWithin(g.Namespaces, pattern) {
			for _, publicKey := range strings.Fields(value) {
				used[publicKey] = true
			}
		}
	}
	for n := range b.namedKeys() {
		used[n.name] = used[n.name] || used[n.publicKey]
	}
	return used
}

// A teamActor is the admin, a manager with an API key, or one with a token.
type teamActor struct {
	principal string
	grants    []string // the names of its API keys in teamManagers; nil for the admin
	secret    func() string
}

type teamModel struct {
	t       *testing.T
	rand    *rand.Rand
	n       *node
	actors  []*teamActor   // the admin is the first
	routes  []string       // that write
	missing map[string]int // how often each outcome has yet to happen

	// The state at revision, from the audit log.
	revision  uint64
	keys      map[string]keyPolicy
	book      teamBookState
	lists     map[string]string   // AGE_RECIPIENTS by namespace
	changedAt map[string][]uint64 // by namespace
	proposal  uint64              // the latest
	temporary uint64              // the revision of the latest temporary change

	// The lists that change in the current step. The leader does not order such a write with a concurrent one
	// to confman.names, and need not: it would have accepted both, had the manager's come first.
	isRelisted map[string]bool
}

// newTeamModel returns a model that requires each actor to succeed with each kind of write that many times.
func newTeamModel(t *testing.T, times int) *teamModel {
	issuer := newFakeIssuer(t)
	c := startCluster(t, 1, stableLeader, withAPIKey("cm_file", teamFileKey, "reader", "Namespaces", []string{"pay-ops-dev"}),
		withConfig("Auth", "Url", clusterURL), withConfig("Auth", "Issuers", []any{map[string]any{"Name": "acme", "Url": issuer.url}}))
	m := &teamModel{t: t, rand: seededRand(t), n: c.nodes[0], missing: map[string]int{},
		keys: map[string]keyPolicy{teamFileKey: {Principal: teamFileKey}}, book: teamBookState{},
		lists: map[string]string{}, changedAt: map[string][]uint64{}, isRelisted: map[string]bool{}}

	token := func() string { return issuer.sign(`{}`, "sub", "duo") }
	m.actors = []*teamActor{{"ops@test", nil, func() string { return adminKey }}, {"acme/duo", []string{"duo-dev", "duo-ops"}, token}}
	for _, name := range slices.Sorted(maps.Keys(teamManagers)) {
		body, _ := json.Marshal(m.managerPolicy(name))
		if secret := c.putAPIKey(name, string(body)); secret != "" {
			m.actors = append(m.actors, &teamActor{name, []string{name}, func() string { return secret }})
		}
	}
	m.n.request(t, "PUT", "/api/v1/config/x/level?raw&now", "0") // waits until the new leader accepts now
	m.replay()

	for _, rt := range new(server).routes() {
		id := strings.TrimSuffix(rt.method+" "+rt.pattern+"?"+rt.selector, "?")
		if _, ok := teamRoutes[id]; ok {
			m.routes = append(m.routes, id)
			m.missing[id+" by the admin"], m.missing[id+" by a manager"] = 1, 1
		} else if rt.method != http.MethodGet {
			t.Fatalf("teamRoutes lacks %s", id)
		}
	}
	for _, who := range m.actors {
		for kind := range strings.FieldsSeq("add-key change-key rotate-key remove-key set-rule remove-rule set-name remove-name") {
			m.missing[who.principal+" "+kind] = times
		}
	}
	return m
}

func (m *teamModel) saw(outcome string) {
	if m.missing[outcome]--; m.missing[outcome] <= 0 {
		delete(m.missing, outcome)
	}
}

func (m *teamModel) fail(why string, events []event) {
	state, _ := json.Marshal([]any{events, m.keys, m.book, m.lists})
	m.t.Fatalf("%s\nthe events, and the API keys, names and lists before them: %s", why, state)
}

// replay checks and applies the revisions since the last call.
func (m *teamModel) replay() {
	byRevision := map[uint64][]event{}
	for _, item := range m.n.listAll(m.t, "/api/v1/audit", url.Values{"since": {fmt.Sprint(m.revision)}, "limit": {"1000"}}) {
		var e event
		if err := json.Unmarshal(item, &e); err != nil {
			m.t.Fatal(err)
		}
		byRevision[e.Revision] = append(byRevision[e.Revision], e)
		m.isRelisted[e.Namespace] = m.isRelisted[e.Namespace] || e.Key == recipientsKey
	}
	defer clear(m.isRelisted)
	for _, m.revision = range slices.Sorted(maps.Keys(byRevision)) {
		events := byRevision[m.revision]
		i := slices.IndexFunc(m.actors, func(a *teamActor) bool { return a.principal == cmp.Or(events[0].ApprovedBy, events[0].Actor) })
		who := m.actors[max(i, 0)] // the leader's own events count as the admin's
		if why := m.whyForbidden(who, events); why != "" {
			m.fail(why, events)
		}
		for _, e := range events {
			m.apply(who, e)
		}
	}
}

func (m *teamModel) apply(who *teamActor, e event) {
	switch {
	case e.Action == "key.delete":
		m.saw(who.principal + " remove-key")
		delete(m.keys, e.Key)
	case e.Action == "key.set":
		if e.OldValue == nil {
			m.saw(who.principal + " add-key")
		} else if !reflect.DeepEqual(m.keys[e.Key], policyOfEvent(e)) {
			m.saw(who.principal + " change-key")
		}
		m.keys[e.Key] = policyOfEvent(e)
	case e.Action == actionProposalOpen:
		m.proposal = e.Revision
	case !isConfigAction(e):
	case e.Namespace == namesNamespace:
		verb, kind := " set", "-name"
		if e.NewValue == nil {
			verb = " remove"
		}
		if pattern, _ := splitBookKey(e.Key); pattern != "" {
			kind = "-rule"
		}
		m.saw(who.principal + verb + kind)
		m.book = m.book.with(e)
	case e.Key == recipientsKey:
		m.lists[e.Namespace] = *cmp.Or(e.NewValue, new(""))
	}
	m.changedAt[e.Namespace] = append(m.changedAt[e.Namespace], e.Revision)
	if strings.HasSuffix(e.Comment, temporaryComment) {
		m.temporary = e.Revision
	}
}

func policyOfEvent(e event) (k keyPolicy) {
	json.Unmarshal([]byte(*e.NewValue), &k) // an empty policy is beyond every manager
	return k
}

func (b teamBookState) with(events ...event) teamBookState {
	after := maps.Clone(b)
	for _, e := range events {
		if delete(after, e.Key); e.NewValue != nil {
			after[e.Key] = *e.NewValue
		}
	}
	return after
}

// whyForbidden returns how the events of one write break the promise, or "".
func (m *teamModel) whyForbidden(who *teamActor, events []event) (why string) {
	e := events[0]
	if e.Action == "key.set" {
		if why := m.whyExtended(e.Key, policyOfEvent(e)); why != "" {
			return why
		}
	}
	for _, name := range who.grants { // one of them must allow the whole write
		g, reason := modelManager(m.keys[name]), ""
		switch {
		case matchesAny(g.Namespaces, e.Namespace), e.Action == "rollout.override" && matchesAny(g.Namespaces, e.Key):
		case g.Role != "manager":
			reason = "is no longer a manager"
		case strings.HasPrefix(e.Action, "key."):
			reason = m.whyKeyForbidden(g, e)
		case e.Namespace == namesNamespace && isConfigAction(e):
			reason = m.whySharingForbidden(g, events)
		default:
			reason = "writes outside the team"
		}
		if reason == "" {
			return ""
		}
		why += name + " " + reason + "; "
	}
	return why
}

// whyExtended returns how an API key's next policy extends what a manager may hold, or "".
func (m *teamModel) whyExtended(name string, next keyPolicy) string {
	old := m.keys[name]
	isNewApp := next.Role == "app" && next.Issuer == "" && (old.Role != "app" || old.Principal != next.Principal)
	for manager, k := range m.keys {
		g := modelManager(k)
		if g.Role != "manager" || g.controls(name, next) {
			continue
		}
		if g.controls(name, old) {
			return "an API key is extended beyond the manager " + manager
		}
		for heldName, held := range m.keys {
			if isNewApp && held.Principal == next.Principal && held.Issuer == "" && g.controls(heldName, held) {
				return "a service gets the principal of an API key of the manager " + manager
			}
		}
	}
	return ""
}

func (m *teamModel) whyKeyForbidden(g modelManager, e event) string {
	old, exists := m.keys[e.Key]
	if exists && !g.controls(e.Key, old) {
		return "changes an API key that is beyond them"
	}
	if e.NewValue == nil {
		return ""
	}
	next := policyOfEvent(e)
	if !g.controls(e.Key, next) {
		return "issues an API key that is beyond them"
	}
	for name, other := range m.keys {
		isTaken := !g.controls(name, other) || other.Issuer != "" && name != e.Key
		if next.Principal != old.Principal && strings.EqualFold(next.Principal, other.Principal) && isTaken {
			return "takes the principal of " + name
		}
	}
	return ""
}

func (m *teamModel) whySharingForbidden(g modelManager, events []event) string {
	after, used, named := m.book.with(events...), m.book.usedOutside(g), m.book.namedKeys()
	if after.hasRule() != m.book.hasRule() {
		return "adds the first rule or removes the last"
	}
	for _, e := range events { // only these rules and the lists decide the recipients of an outside namespace
		switch pattern, name := splitBookKey(e.Key); {
		case !liesWithin(g.Namespaces, pattern):
			return "changes the recipients of an outside namespace"
		case pattern == "" && (!g.isTeamName(name) || used[name]):
			return "changes an outside name"
		case strings.HasSuffix(e.Comment, temporaryComment), strings.HasSuffix(e.Comment, overrideComment):
			return "uses revert or now"
		}
	}
	for n := range after.namedKeys() {
		isListedOutside := func(ns string) bool {
			return !matchesAny(g.Namespaces, ns) && !m.isRelisted[ns] && strings.Contains(m.lists[ns], n.publicKey)
		}
		switch {
		case named[n]:
		case used[n.publicKey] || slices.ContainsFunc(teamNamespaces, isListedOutside):
			return "gives an outside recipient the name " + n.name
		case used[n.name] || !g.isTeamName(n.name):
			return "gives a public key to the outside name " + n.name
		case len(m.namesOf(n.publicKey)) > 0:
			return "gives a public key the second name " + n.name
		}
	}
	return ""
}

func (m *teamModel) namesOf(publicKey string) (names []string) {
	for n := range m.book.namedKeys() {
		if n.publicKey == publicKey {
			names = append(names, n.name)
		}
	}
	return names
}

// A teamWrite is a request. If it is valid, events are what it should add to the audit log.
type teamWrite struct {
	modelWrite
	who    *teamActor
	route  string
	events []event
}

// step sends one write, or several that compete for one name and one public key.
func (m *teamModel) step() {
	route := pickOne(m.rand, putKeyRoute, putKeyRoute, putKeyRoute, deleteKeyRoute, batchRoute, batchRoute, batchRoute, batchRoute, "", "", "")
	name, publicKey := pickOne(m.rand, teamNames...), m.pickPublicKey()
	writes := make([]teamWrite, pickOne(m.rand, 1, 1, 1, 4))
	for i := range writes {
		who := m.actors[m.pickNeeded(len(m.actors), func(i int) string { return m.actors[i].principal })]
		other := m.routes[m.pickNeeded(len(m.routes), func(i int) string { return m.routes[i] })]
		writes[i] = m.newWrite(who, cmp.Or(route, other), name, publicKey)
	}
	responses := make([]*httpResponse, len(writes))
	var wg sync.WaitGroup
	for i, w := range writes {
		secret := w.who.secret()
		wg.Go(func() {
			resp, err := do(w.method, m.n.url+w.target, secret, w.body)
			// A write gets a 503 if another changes its caller's permissions meanwhile.
			if err != nil || resp.status >= 500 && (resp.status != http.StatusServiceUnavailable || len(writes) == 1) {
				m.t.Errorf("%v: got %v (%v)", w.modelWrite, resp, err)
			}
			responses[i] = resp
		})
	}
	if wg.Wait(); m.t.Failed() {
		return
	}
	for i, w := range writes {
		isAccepted := responses[i].status < 300
		switch {
		case !isAccepted && len(writes) == 1 && w.events != nil && m.whyForbidden(w.who, w.events) == "":
			m.fail(fmt.Sprintf("%s may send %v, but got %v", w.who.principal, w.modelWrite, responses[i]), w.events)
		case w.who.grants == nil:
			m.saw(w.route + " by the admin")
		case isAccepted && teamRoutes[w.route].isBeyond:
			m.t.Errorf("%s sent %v, and got %v", w.who.principal, w.modelWrite, responses[i])
		case isAccepted || teamRoutes[w.route].isBeyond:
			m.saw(w.route + " by a manager")
		}
		if isAccepted && strings.Contains(w.target, "rotate") {
			m.saw(w.who.principal + " rotate-key")
		}
	}
	if slices.ContainsFunc(responses, func(r *httpResponse) bool { return r.status < 300 }) {
		m.replay() // the next call would also see any event of a refused write
	}
}

// pickNeeded returns an index below n. It prefers those whose name starts an outcome that is still missing, but
// starves none: a manager's outcome may need the admin to add the first rule.
func (m *teamModel) pickNeeded(n int, name func(int) string) int {
	order := m.rand.Perm(n)
	for _, i := range order[:m.rand.IntN(n/2+2)] {
		for outcome := range m.missing {
			if strings.HasPrefix(outcome, name(i)+" ") {
				return i
			}
		}
	}
	return order[0]
}

// pickMostly returns one of the items, and usually one that is good, if there is any.
func pickMostly(rng *rand.Rand, items []string, isGood func(string) bool) string {
	good := slices.DeleteFunc(slices.Clone(items), func(item string) bool { return !isGood(item) })
	if len(good) == 0 || rng.IntN(8) == 0 {
		good = items
	}
	return pickOne(rng, good...)
}

// pickPublicKey returns a new public key, or one that is in use.
func (m *teamModel) pickPublicKey() string {
	values := slices.Sorted(maps.Values(pickOne(m.rand, nil, nil, m.book, m.book, m.lists)))
	if inUse := strings.Fields(strings.Join(values, " ")); len(inUse) > 0 {
		return pickOne(m.rand, inUse...)
	}
	return newIdentity(m.t).Recipient().String()
}

func (m *teamModel) newWrite(who *teamActor, route, name, publicKey string) teamWrite {
	// The admin often stays within a team, or the managers would soon control nothing.
	g := modelManager{Namespaces: patterns{pickOne(m.rand, "*", "pay-*", "pay-ops-*")}}
	if who.grants != nil {
		g = modelManager(m.keys[pickOne(m.rand, who.grants...)])
	}
	if !g.isTeamName(name) {
		name = pickMostly(m.rand, teamNames, g.isTeamName)
	}
	w := teamWrite{who: who, route: route}
	w.method, w.target, _ = strings.Cut(route, " ")
	if route == putKeyRoute || route == deleteKeyRoute {
		return m.keyWrite(w, g, name)
	}
	if route == batchRoute && m.rand.IntN(8) > 0 {
		return m.sharingWrite(w, g, name, publicKey)
	}

	ordinary := teamNamespaces[:len(teamNamespaces)-2] // one stays empty, so that it can be deleted
	ns := pickMostly(m.rand, ordinary, func(ns string) bool { return matchesAny(g.Namespaces, ns) })
	key := pickOne(m.rand, "level", recipientsKey)
	if m.rand.IntN(3) == 0 {
		ns, key = namesNamespace, m.pickBookKey(g, name)
	}
	id, past := fmt.Sprint(m.proposal), append([]uint64{1}, m.changedAt[ns]...)
	switch {
	case strings.HasPrefix(w.target, "/v1/"):
		key = ns + "/" + key
	case strings.HasPrefix(w.target, "/api/v1/cluster/"):
		id = m.n.id
	case strings.HasPrefix(w.target, "/api/v1/namespaces/"):
		ns = pickOne(m.rand, ns, "pay-ops-empty-dev")
	}
	option := ""
	if strings.Contains(route, "/config/") || route == batchRoute {
		option = pickOne(m.rand, "", "", "", "revert=30d", "now", "propose", "propose")
	}
	if who.grants == nil && ns == namesNamespace && option == "revert=30d" { // it could prevent the first rule forever
		option = ""
	}
	api, raft := m.n.ports()
	fill := strings.NewReplacer("{ns}", ns, "{key...}", key, "{value}", publicKey, "{name}", name, "{id}", id,
		"{revision}", fmt.Sprint(m.temporary), "{past}", fmt.Sprint(pickOne(m.rand, past[max(0, len(past)-4):]...)),
		"{node}", fmt.Sprintf(`{"address":"127.0.0.1","apiPort":%d,"raftPort":%d}`, api, raft)).Replace
	path, _, _ := strings.Cut(w.target, "?")
	w.target, w.body = fill(path+"?"+strings.Trim(teamRoutes[route].query+"&"+option, "&")), fill(teamRoutes[route].body)
	return w
}

// pickPatterns returns a list that mostly lies within some patterns.
func (m *teamModel) pickPatterns(within patterns, count int) (list patterns) {
	for range count {
		list = append(list, pickMostly(m.rand, teamPatterns, func(pattern string) bool { return liesWithin(within, pattern) }))
	}
	return slices.Compact(list)
}

// managerPolicy returns a policy for one of teamManagers, who is sometimes demoted.
func (m *teamModel) managerPolicy(name string) keyPolicy {
	k := keyPolicy{Role: "manager", Principal: name, Namespaces: patterns{teamManagers[name]}}
	k.Reads = pickOne(m.rand, nil, patterns{"common-*"}, patterns{"common-db", "*-dev"}, patterns{"pay-*"}, patterns{"*"})
	if m.keys[name].Role == "manager" && m.rand.IntN(5) == 0 {
		k.Role = "admin"
	}
	if strings.HasPrefix(name, "duo") {
		k.Issuer, k.Claims = "acme", requiredClaims{"sub": "duo"}
	}
	return k
}

// keyWrite completes a request that adds, changes, rotates or removes an API key.
func (m *teamModel) keyWrite(w teamWrite, g modelManager, name string) teamWrite {
	isAdmin := w.who.grants == nil
	k := keyPolicy{Role: pickOne(m.rand, "reader", "app", "admin"), Principal: name}
	k.Namespaces = m.pickPatterns(g.Namespaces, pickOne(m.rand, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 0))
	k.Reads = m.pickPatterns(slices.Concat(g.Namespaces, g.Reads), m.rand.IntN(2))
	k.Proposes, k.Approves = m.pickPatterns(g.Namespaces, m.rand.IntN(3)/2), m.pickPatterns(g.Namespaces, m.rand.IntN(3)/2)
	switch n := m.rand.IntN(12); {
	case isAdmin && w.route == putKeyRoute && (n < 3 || name == teamFileKey):
		name = pickMostly(m.rand, slices.Sorted(maps.Keys(teamManagers)), func(name string) bool { return m.keys[name].Role != "manager" })
		k = m.managerPolicy(name)
	case isAdmin && name == teamFileKey: // its revocation would be final
		name = teamNames[0]
	case strings.HasSuffix(name, "-ci"):
		k.Issuer, k.Claims = "acme", requiredClaims{"sub": name}
	case n == 3:
		k.Role, k.Namespaces = "manager", patterns{pickOne(m.rand, "pay-ops-*-dev", "pay-ops-*", "pay-api-*", "shop-*")}
	case n == 4:
		k.Principal = fmt.Sprint("outsider", m.revision)
	case n > 7:
		k.Principal = pickMostly(m.rand, teamNames, g.isTeamName)
	}

	w.target = "/api/v1/keys/" + name
	old, exists := m.keys[name]
	isRotation := w.route == putKeyRoute && exists && old.Issuer == "" && teamManagers[name] == "" && m.rand.IntN(3) == 0
	if isRotation {
		k, w.target = old, w.target+"?rotate="+pickOne(m.rand, "0s", "1h")
	}
	body, _ := json.Marshal(k)
	if w.route == putKeyRoute {
		w.events = []event{{Action: "key.set", Key: name, NewValue: new(string(body))}}
		if !isRotation {
			w.body = string(body)
		}
	} else if exists {
		w.events = []event{{Action: "key.delete", Key: name}}
	}
	return w
}

// pickBookKey returns a key of confman.names that is mostly the team's, and often exists.
func (m *teamModel) pickBookKey(g modelManager, name string) string {
	existing := pickMostly(m.rand, append(slices.Sorted(maps.Keys(m.book)), "always"), func(key string) bool {
		pattern, name := splitBookKey(key)
		return liesWithin(g.Namespaces, pattern) && (pattern != "" || g.isTeamName(name))
	})
	return pickOne(m.rand, existing, name, sharingRuleKey(m.pickPatterns(g.Namespaces, 1)[0], name))
}

// sharingWrite completes a batch that changes rules and names.
func (m *teamModel) sharingWrite(w teamWrite, g modelManager, name, publicKey string) teamWrite {
	changes := map[string]any{}
	for range pickOne(m.rand, 1, 1, 1, 2) {
		e := event{Action: "config.set", Namespace: namesNamespace, Key: m.pickBookKey(g, name)}
		if changes[e.Key] != nil {
			continue
		}
		changes[e.Key] = map[string]any{"delete": true}
		if old := m.book[e.Key]; old == "" || m.rand.IntN(4) == 0 {
			e.NewValue = new(strings.Join(uniqueStrings(strings.Fields(pickOne(m.rand, "", old)+" "+publicKey)), " "))
			changes[e.Key] = map[string]any{"value": e.NewValue}
		}
		w.events = append(w.events, e)
	}
	option := ""
	if m.rand.IntN(6) == 0 && m.whyForbidden(w.who, w.events) == "" { // so that nothing else refuses it
		option = pickOne(m.rand, "revert=30d", "revert=30d", "now", "now", "propose")
	}
	if w.who.grants == nil && option == "revert=30d" { // as in newWrite
		option = ""
	}
	// Only one of a public key's names is valid in a rule, and the first rule has conditions of its own.
	if option != "" || len(m.namesOf(publicKey)) > 1 || !m.book.hasRule() {
		w.events = nil
	}
	body, _ := json.Marshal(map[string]any{"changes": changes})
	w.target, w.body = "/api/v1/batch/"+namesNamespace+"?"+option, string(body)
	return w
}
