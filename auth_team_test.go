// Tests of each limit of the role manager. auth_team_model_test.go tests their sum, and the scripts
// team_*.txtar the commands.

package main

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

const fileManagerKey = "file-manager-0123456789abcdef"

// A teamTest is a node with the managers of pay-*, which is in its file, and of pay-*-dev.
type teamTest struct {
	sharingTest
	lead, devLead string
}

func newTeamTest(t *testing.T) *teamTest {
	t.Parallel()
	c := startCluster(t, 1, withAPIKey(fileManagerKey, "lead", "manager", "Namespaces", []string{"pay-*"}, "Reads", []string{"common-*"}),
		withAPIKey("file-service-0123456789abcdef", "pay-file", "reader", "Namespaces", []string{"pay-api-dev"}))
	s := &teamTest{sharingTest: sharingTest{T: t, c: c, n: c.leader()}, lead: fileManagerKey}
	s.devLead = c.putAPIKey("dev-lead", `{"role":"manager","namespaces":["pay-*-dev"],"reads":["pay-*"],"approves":["pay-*-production"]}`)
	return s
}

// putKey writes an API key, and returns its new secret, if any. In fields, ' stands for ".
func (s *sharingTest) putKey(status int, caller, name, fields string) string {
	s.Helper()
	body := ""
	if fields != "" {
		body = "{" + strings.ReplaceAll(fields, "'", `"`) + "}"
	}
	var issued struct {
		Key string `json:"key"`
	}
	json.Unmarshal([]byte(s.want(status, caller, "PUT", "keys/"+name, body)), &issued)
	return issued.Key
}

// listKeys returns the API keys that a caller sees, with a "!" after those that they cannot change.
func (s *sharingTest) listKeys(caller string) string {
	s.Helper()
	var page struct {
		Items []keyInfo `json:"items"`
	}
	json.Unmarshal([]byte(s.want(200, caller, "GET", "keys", "")), &page)
	var names []string
	for _, k := range page.Items {
		names = append(names, k.Name+map[bool]string{true: "!"}[k.NeedsAdmin])
	}
	return strings.Join(names, " ")
}

// writeNames sends a batch to confman.names. pairs alternates keys and values, and "-" deletes.
func (s *sharingTest) writeNames(status int, caller, query string, pairs ...string) {
	s.Helper()
	changes := map[string]any{}
	for pair := range slices.Chunk(pairs, 2) {
		changes[pair[0]] = map[string]any{"value": pair[1]}
		if pair[1] == "-" {
			changes[pair[0]] = map[string]any{"delete": true}
		}
	}
	body, _ := json.Marshal(map[string]any{"changes": changes})
	s.want(status, caller, "POST", "batch/confman.names"+query, string(body))
}

func TestManagerPatterns(t *testing.T) {
	t.Parallel()
	for list, isValid := range map[string]bool{
		"pay-*": true, "pay.*": true, "pay_*": true, "pay-*-dev": true, "pay-*,billing": true,
		"": false, "*": false, "*-dev": false, "pay*": false, "pay-api": false, "pay-*,*-dev": false,
	} {
		k := keyConfig{Key: "secret", Name: "lead", Role: "manager"}
		if list != "" {
			k.Namespaces = splitPatterns(list)
		}
		if err := k.validate("key"); (err == nil) != isValid {
			t.Errorf("manager of %q: got %v, want valid = %v", list, err, isValid)
		}
	}
}

// TestManagerKeys checks which API keys a manager controls, and that nobody extends one beyond them.
func TestManagerKeys(t *testing.T) {
	s := newTeamTest(t)
	const dev, prod = "'role':'admin','namespaces':['pay-api-dev']", "'role':'reader','namespaces':['pay-api-production']"
	s.putKey(201, adminKey, "shop", "'role':'admin','namespaces':['shop-*']")
	s.putKey(201, adminKey, "legacy", dev)
	s.putKey(201, adminKey, "laptop", "'role':'admin','namespaces':['shop-*'],'principal':' pay-Ana'")
	s.putKey(201, adminKey, "pay-wide", "'role':'admin','namespaces':['pay-*','shop-*']")
	s.putKey(201, adminKey, "pay-posing", dev+",'principal':'bo'")
	s.putKey(201, adminKey, "pay-deputy", "'role':'manager','namespaces':['pay-x-*']")
	s.putKey(201, s.lead, "pay-api", prod+",'reads':['common-production','confman.names']")
	s.putKey(201, s.lead, "pay-reader", prod)

	for _, fields := range []string{
		"'role':'reader'",
		"'role':'manager','namespaces':['pay-y-*']",
		"'role':'admin','namespaces':['pay*']",
		"'role':'admin','namespaces':['pay-api-dev','*-dev']",
		"'role':'reader','namespaces':['common-production']",
		"'role':'app','namespaces':['pay-api-dev','common-production']",
		dev + ",'proposes':['common-production']",
		dev + ",'approves':['common-production']",
		dev + ",'reads':['shop-api']",
		dev + ",'reads':['*']",
		dev + ",'principal':'bo'",
		dev + ",'principal':'pay-bo@acme.com'",
		dev + ",'principal':'pay-bo, approved by cy'",
		dev + ",'principal':'pay-ana'",
		dev + ",'principal':'pay-WIDE'",
		dev + ",'principal':'pay-file'",
	} {
		s.putKey(403, s.lead, "pay-new", fields)
		s.putKey(403, s.lead, "pay-api", fields)
	}
	for _, name := range []string{"shop", "legacy", "lead", "missing", "not%20valid", "pay-wide", "pay-posing", "pay-deputy"} {
		s.putKey(403, s.lead, name, dev+",'principal':'pay-other'")
		s.putKey(403, s.lead, name+"?rotate=1h", "")
		s.want(403, s.lead, "DELETE", "keys/"+name+"?force", "")
	}
	s.putKey(403, s.lead, "pay-wide", "'role':'none'")
	s.want(403, s.lead, "DELETE", "keys/pay-file", "")
	s.want(404, s.lead, "DELETE", "keys/pay-missing", "")
	for _, method := range []string{"PUT", "DELETE"} { // one answer for every name outside the team
		detail := func(name string) string {
			var p struct {
				Detail string `json:"detail"`
			}
			json.Unmarshal([]byte(s.want(403, s.lead, method, "keys/"+name, "")), &p)
			return strings.ReplaceAll(p.Detail, name, "NAME")
		}
		if a, b, c := detail("legacy"), detail("dev-lead"), detail("missing"); a != b || a != c {
			t.Errorf("%s tells the names apart: %q, %q, %q", method, a, b, c)
		}
	}

	// Reading production, or approving there, gives no control of its API keys.
	s.want(403, s.devLead, "DELETE", "keys/pay-reader", "")
	s.putKey(403, s.devLead, "pay-second", dev+",'approves':['pay-api-production']")
	s.putKey(403, s.devLead, "pay-second", dev+",'principal':'pay-reader'")
	first := s.putKey(201, s.devLead, "pay-dev1", dev+",'reads':['pay-api-production'],'approves':['pay-*-dev']")
	s.putKey(201, s.devLead, "pay-agent", dev+",'principal':'pay-dev1'")
	second := s.putKey(200, s.devLead, "pay-dev1?rotate=0s", "")
	s.want(401, first, "GET", "whoami", "")
	s.want(403, second, "GET", "keys", "")

	// A principal that the admin has shared stays, and blocks only new API keys.
	s.putKey(201, adminKey, "on-call", prod+",'principal':'pay-dev1'")
	s.putKey(200, s.devLead, "pay-agent", dev+",'principal':'pay-dev1','reads':['pay-*']")
	s.putKey(403, s.devLead, "pay-third", dev+",'principal':'pay-dev1'")

	s.putKey(201, s.devLead, "pay-squat", dev+",'principal':'pay-db'")
	for _, caller := range []string{adminKey, s.lead} {
		s.putKey(409, caller, "pay-db", "'role':'app','namespaces':['pay-db-production']")
		s.putKey(409, caller, "pay-dev1", "'role':'admin','namespaces':['pay-*']")
		s.putKey(409, caller, "pay-dev1", dev+",'reads':['common-production']")
		s.putKey(200, caller, "pay-dev1", "'role':'reader','namespaces':['pay-*-dev']")
	}
	s.putKey(409, adminKey, "on-call", "'role':'app','namespaces':['pay-db-production'],'principal':'pay-dev1'")
	s.want(204, s.lead, "DELETE", "keys/pay-squat", "")
	s.putKey(409, adminKey, "pay-dev1", dev+",'principal':'bo'")
	s.putKey(409, adminKey, "pay-reader", "'role':'manager','namespaces':['pay-*']")
	s.putKey(200, s.lead, "pay-reader", "'role':'admin','namespaces':['pay-*']")
	s.putKey(200, adminKey, "pay-wide", "'role':'admin'")

	s.putKey(200, adminKey, "laptop", "'role':'admin','namespaces':['shop-*'],'principal':'pay-ana'")
	s.putKey(200, adminKey, "pay-posing", "'role':'admin','namespaces':['shop-*'],'principal':'bo'")
	const listed = "Operators! Service! dev-lead! laptop! lead! legacy! on-call! " +
		"pay-agent pay-api pay-deputy! pay-dev1 pay-file! pay-posing! pay-reader pay-wide!"
	if got := s.listKeys(s.lead); got != listed {
		t.Errorf("the manager lists %s, want %s", got, listed)
	}
	if got := s.listKeys(adminKey); strings.Contains(got, "!") || !strings.Contains(got, "shop") {
		t.Errorf("the admin lists %s", got)
	}

	// What a manager has issued outlives them, and an expired one may still hold it.
	s.putKey(200, adminKey, "dev-lead", "'role':'manager','namespaces':['pay-*-dev'],'notAfter':'2020-01-01T00:00:00Z'")
	s.putKey(409, adminKey, "pay-dev1", "'role':'admin','namespaces':['pay-*']")
	s.want(204, adminKey, "DELETE", "keys/dev-lead", "")
	s.want(200, second, "GET", "whoami", "")
	s.want(204, s.lead, "DELETE", "keys/pay-dev1", "")
	s.want(401, second, "GET", "whoami", "")

	s.want(204, adminKey, "DELETE", "keys/pay-file", "")
	s.n.put(t, "shop-api", "pay-key", "1")
	seen := func(path string) (keys []string) {
		var page struct {
			Items []event `json:"items"`
		}
		json.Unmarshal([]byte(s.want(200, s.lead, "GET", path, "")), &page)
		for _, e := range page.Items {
			keys = append(keys, e.Key)
		}
		slices.Sort(keys)
		return slices.Compact(keys)
	}
	want := strings.Fields("pay-agent pay-api pay-deputy pay-dev1 pay-posing pay-reader pay-squat pay-wide revoked:pay-file")
	if diff := cmp.Diff(want, seen("audit?limit=1000")); diff != "" {
		t.Errorf("the manager's events (-want +got):\n%s", diff)
	}
	if got := seen("audit?namespaces=pay-*"); got != nil {
		t.Errorf("the events of pay-* include %v", got)
	}
}

// TestManagerWithdraws checks that a principal alone can neither withdraw nor block a proposal outside the team.
func TestManagerWithdraws(t *testing.T) {
	s := newTeamTest(t)
	s.n.put(t, "pay-api-production", "A", "1")
	posing := s.putKey(201, s.devLead, "pay-ana", "'role':'admin','namespaces':['pay-*-dev'],'reads':['pay-*']")
	own := s.putKey(201, adminKey, "ana", "'role':'reader','namespaces':['pay-*'],'proposes':['pay-*-production'],'principal':'pay-ana'")
	s.n.put(t, "pay-api-dev", "A", "1")
	for range maxOpenProposals {
		s.want(202, posing, "PATCH", "config/pay-api-dev?propose", `{"A":"2"}`)
	}
	s.want(409, posing, "PATCH", "config/pay-api-dev?propose", `{"A":"2"}`)
	var opened struct {
		Proposal int `json:"proposal"`
	}
	json.Unmarshal([]byte(s.want(202, own, "PATCH", "config/pay-api-production?propose", `{"A":"2"}`)), &opened)
	s.want(403, posing, "DELETE", fmt.Sprint("proposals/", opened.Proposal), "")
	s.want(204, own, "DELETE", fmt.Sprint("proposals/", opened.Proposal), "")
}

// TestManagerSessions checks that the grants of a session do not add up, and whose sessions a manager ends.
func TestManagerSessions(t *testing.T) {
	t.Parallel()
	f := startSessionFixture(t)
	s := &sharingTest{T: t, c: f.c, n: f.c.nodes[0]}
	grant := func(status int, caller, name, fields string) {
		t.Helper()
		s.putKey(status, caller, name, fmt.Sprintf("%s,'issuer':'acme','claims':{'groups':'%s'}", fields, name))
	}
	grant(201, adminKey, "dev-leads", "'role':'manager','namespaces':['pay-*-dev']")
	grant(201, adminKey, "prod-leads", "'role':'manager','namespaces':['pay-*-production'],'reads':['common-*']")
	lead := s.putKey(201, adminKey, "lead", "'role':'manager','namespaces':['pay-*']")
	grant(201, lead, "pay-devs", "'role':'admin','namespaces':['pay-*-dev']")
	grant(201, adminKey, "testers", "'role':'admin','namespaces':['pay-*-staging']")

	both := f.session(f.code("dev-leads", "prod-leads", "ops", "pay-devs", "testers"))
	s.putKey(403, both, "pay-a", "'role':'admin','namespaces':['pay-a-staging']")
	s.putKey(201, both, "pay-a", "'role':'admin','namespaces':['pay-a-dev']")
	s.putKey(201, both, "pay-b", "'role':'admin','namespaces':['pay-b-production'],'reads':['common-eu']")
	for _, fields := range []string{
		"['pay-a-dev','pay-a-production']", "['pay-a-production']", "['pay-a-dev'],'reads':['common-eu']", "['pay-a-dev'],'reads':['ops']",
	} {
		s.putKey(403, both, "pay-a", "'role':'admin','namespaces':"+fields)
	}
	grant(200, both, "pay-devs", "'role':'reader','namespaces':['pay-*-dev']") // which the session inherits too

	key := newIdentity(t).Recipient().String()
	s.writeNames(200, adminKey, "", "...rule/shop-*/bo", key)
	s.writeNames(403, both, "", "...rule/pay-a-dev/bo", key, "...rule/pay-a-production/bo", key)
	s.writeNames(200, both, "", "...rule/pay-a-dev/bo", key)
	s.writeNames(200, both, "", "...rule/pay-a-production/bo", key)
	if e := s.n.lastEvent(t, namesNamespace); e.Actor != "ana@acme.com" || e.Comment != "" {
		t.Errorf("a session's write has the actor %q and the comment %q", e.Actor, e.Comment)
	}

	// Each team needs a write of its own, which the CLI sends.
	cli := newShell(t, both, s.n)
	cli.wantExit(0, "", "share -always -y pay-a-production pay-cy "+newIdentity(t).Recipient().String())
	cli.wantExit(0, "", "share -always -y pay-a-dev pay-cy")
	cli.wantExit(0, "", "unshare -y * pay-cy")
	if names := s.want(200, adminKey, "GET", "config/confman.names", ""); strings.Contains(names, "pay-cy") {
		t.Errorf("unshare has left %s", names)
	}

	// Ana is not the team's alone while she has another grant, or none.
	f.session(f.code("pay-devs", "ops"))
	s.want(403, lead, "DELETE", "keys/ana@acme.com", "")
	mustContain(t, s.listKeys(lead), "ana@acme.com! ")
	f.session(f.code("ops"))
	if got := s.listKeys(lead); strings.Contains(got, "ana@") {
		t.Errorf("the manager lists %s", got)
	}
	session := f.session(f.code("pay-devs"))
	s.want(204, lead, "DELETE", "keys/pay-devs", "")
	s.want(403, lead, "DELETE", "keys/ana@acme.com", "")
	grant(201, lead, "pay-devs", "'role':'admin','namespaces':['pay-*-dev']")
	mustContain(t, s.listKeys(lead), "ana@acme.com ")
	s.want(204, lead, "DELETE", "keys/Ana@acme.com", "")
	s.want(401, session, "GET", "whoami", "")

	// The grant of one person names the secrets that they wrote, and a manager's what it may have issued.
	s.putKey(201, lead, "pay-ana", "'role':'admin','namespaces':['pay-*-dev'],'issuer':'acme','claims':{'email':'ANA@acme.com'}")
	s.putKey(403, lead, "pay-ana-agent", "'role':'admin','namespaces':['pay-*-dev'],'principal':'pay-ana'")
	newShell(t, f.session(f.code()), s.n).wantExit(0, "typed", "set pay-a-dev -secret TOKEN", "")
	newShell(t, lead, s.n).wantExit(0, "", "key rm pay-ana", "pay-a-dev/TOKEN")
	admin := newShell(t, adminKey, s.n)
	admin.wantExit(0, "", "key rm dev-leads", ": pay-a, pay-devs;", ": bo;")

	// Without a stored user, nothing shows under which name the log has that person.
	admin.wantExit(0, "", "key add di -role manager -namespaces pay-*-dev -from acme email=di@acme.com")
	admin.wantExit(0, "", "key add on-call -principal di@acme.com")
	admin.wantExit(0, "", "key rm di", ": pay-a, pay-devs;", "-by acme/")
}

// TestManagerRules checks what a manager may write to confman.names.
func TestManagerRules(t *testing.T) {
	s := newTeamTest(t)
	key := func() string { return newIdentity(t).Recipient().String() }
	spare, unnamed, bo, two, idle, listed, fresh := key(), key(), key(), key(), key(), key(), key()
	s.writeNames(200, adminKey, "", "always", spare+" "+unnamed, "pay-spare", spare)
	s.writeNames(403, s.lead, "", "...rule/pay-*/pay-a", fresh) // the first rule
	s.writeNames(403, s.lead, "", "always", spare)
	s.writeNames(200, adminKey, "", "...rule/pay-*/lead", key())
	s.writeNames(403, s.lead, "", "...rule/pay-*/lead", "-") // the last
	s.writeNames(200, adminKey, "", "bo", bo, "pay-alias", bo, "pay-two", two, "...rule/shop-*/pay-two", two,
		"...rule/shop-*/bo", bo, "...rule/shop-*/pay-ruled", key(), "pay-ruled", key(), "idle", idle)
	s.n.put(t, "other", recipientsKey, listed)

	for _, write := range [][]string{
		{"always", spare}, {"always", "-"},
		{"...rule/shop-*/bo", "-"}, {"...rule/pay*/pay-a", fresh}, {"...rule/*-dev/pay-a", fresh}, {"...rule/common-eu/pay-a", fresh},
		{"pay-a", fresh, "...rule/shop-*/pay-a", fresh},
		{"cy", fresh}, {"idle", "-"}, {"RULES_FOR", "pay-api"}, {"...rule/pay-*/cy", fresh}, {"...rule/pay-*/bo", fresh}, {"...rule/pay-*/idle", fresh},
		{"pay-a", idle}, {"pay-a", bo}, {"...rule/pay-*/pay-a", bo}, {"...rule/pay-*/pay-a", spare},
		{"pay-a", unnamed}, {"pay-a", listed}, {"...rule/pay-*/pay-a", listed},
		{"pay-two", "-"}, {"pay-two", two + " " + fresh}, {"...rule/pay-*/pay-two", fresh},
		{"pay-spare", "-"}, {"pay-alias", "-"}, {"pay-ruled", "-"},
	} {
		s.writeNames(403, s.lead, "", write...)
	}
	for _, value := range []string{"", "text", redactionPlaceholder, fresh + " text", fresh + strings.Repeat(" ", 100), s.encrypt("", []string{fresh})} {
		s.writeNames(422, s.lead, "", "pay-a", value)
	}
	for _, query := range []string{"?revert=1h", "?now", "?propose"} {
		s.writeNames(403, s.lead, query, "pay-a", fresh)
	}
	for _, request := range [][3]string{
		{"PUT", "config/confman.names/pay-a?raw", fresh}, {"PATCH", "config/confman.names", `{"pay-a":"` + fresh + `"}`},
		{"PUT", "namespaces/confman.names", "{}"}, {"PUT", "/v1/kv/confman.names/pay-a", fresh}, {"POST", "batch/other", `{"changes":{}}`},
	} {
		s.want(403, s.lead, request[0], request[1], request[2])
	}

	s.writeNames(200, s.lead, "", "pay-a", fresh+",\r\n"+key()+"\n", "...rule/pay-*-dev/pay-a", fresh)
	s.writeNames(200, s.lead, "", "...rule/pay-api/bo", bo, "...rule/pay-*/pay-two", two)
	s.writeNames(403, s.devLead, "", "...rule/pay-*/pay-two", "-")
	s.writeNames(200, s.devLead, "", "pay-a", fresh)
	s.writeNames(200, s.lead, "", "...rule/pay-*/pay-a", fresh)
	s.writeNames(403, s.devLead, "", "pay-a", "-")
	s.writeNames(200, s.lead, "", "pay-a", "-", "...rule/pay-*/pay-a", "-", "...rule/pay-*/pay-two", "-")
	s.n.put(t, "pay-list", recipientsKey, listed+" "+fresh) // the team's own list does not count
	own := key()
	s.n.put(t, "pay-own", recipientsKey, own)
	s.writeNames(200, s.lead, "", "pay-own", own)

	s.writeNames(403, s.putKey(201, s.lead, "pay-dev", "'role':'admin','namespaces':['pay-*'],'reads':['confman.names']"), "", "pay-b", key())

	// The role admin in confman.names adds the names, but no rule.
	wide := s.putKey(201, adminKey, "wide", "'role':'manager','namespaces':['pay-*','confman.names']")
	s.want(201, wide, "PUT", "config/confman.names/cy?raw", key())
	s.want(403, wide, "PUT", "config/confman.names/always?raw", spare)
	s.writeNames(403, wide, "", "...rule/shop-*/bo", "-")

	many := make([]string, maxRecipients)
	for i := range many {
		many[i] = fresh
	}
	s.writeNames(200, s.lead, "", "pay-a", strings.Join(many, " "))
	s.writeNames(403, s.lead, "", "...rule/pay-x/pay-a", strings.Join(many, " "))
	s.writeNames(200, adminKey, "", "...rule/pay-x/pay-a", strings.Join(many, " "))
	s.writeNames(200, s.lead, "", "pay-own", "-") // a team that is over its limit can shrink
}

// TestManagerKeyLimits checks that a manager cannot grow a team's API keys without bound, and can always revoke.
func TestManagerKeyLimits(t *testing.T) {
	t.Parallel()
	stored := func(name string) apiKey {
		return apiKey{Name: name, Digest: hashKey(name), keyPolicy: keyPolicy{Role: "app", Principal: name, Namespaces: patterns{"pay-api"}}}
	}
	keys := configKeys(keyConfig{Key: "secret", Name: "lead", Role: "manager", Namespaces: []string{"pay-*"}})
	for i := range maxTeamKeys {
		keys = append(keys, stored(fmt.Sprint("pay-", i)), stored(fmt.Sprint("shop-", i)))
	}
	old, added, large := stored("pay-1"), stored("pay-new"), stored("pay-1")
	large.Namespaces = slices.Repeat(patterns{"pay-api"}, maxTeamBytes/5)
	grants := slices.Clone(keys[:1+2*maxTeamGrants])
	for i := 1; i < len(grants); i++ {
		grants[i].Issuer = "acme"
	}
	grant := stored("pay-new")
	grant.Issuer = "acme"
	rotated := func(grace time.Duration) *apiKey {
		k := stored("pay-1")
		k.Old = []expiringKey{{hashKey("old"), time.Now().Add(grace)}}
		return &k
	}
	full, withRoom := newTestRing(keys), newTestRing(keys[:len(keys)-2])
	for i, tc := range []struct {
		ring      *keyRing
		old, next *apiKey
		isAllowed bool
	}{
		{withRoom, nil, &added, true}, {full, nil, &added, false}, {full, &old, &old, true},
		{withRoom, &old, rotated(time.Hour), true}, {full, &old, rotated(time.Hour), false}, {full, &old, rotated(-time.Hour), true},
		{withRoom, &old, &large, false}, {newTestRing(append(keys[:1:1], large)), &large, &large, true},
		{newTestRing(grants), nil, &added, true}, {newTestRing(grants), nil, &grant, false},
	} {
		if err := tc.ring.checkKeyChange(tc.ring.lookup("secret").caller, tc.old, tc.next); (err == nil) != tc.isAllowed {
			t.Errorf("case %d: got %v, want allowed = %v", i, err, tc.isAllowed)
		}
	}
}

// TestManagerSeesOwnRevocation checks that a manager gets the event of an SSO user whom they have signed out,
// although its name is not the team's. The checklist of the web UI needs that.
func TestManagerSeesOwnRevocation(t *testing.T) {
	t.Parallel()
	c := &request{caller: caller{principal: "lead", grants: keyPolicy{Role: managerRole, Namespaces: patterns{"pay-*"}}.grants()}}
	for e, want := range map[*event]bool{
		{Action: "key.delete", Actor: "lead", Key: "ana@example.com"}:  true,
		{Action: "key.delete", Actor: "admin", Key: "ana@example.com"}: false,
		{Action: "key.set", Actor: "lead", Key: "ana@example.com"}:     false,
	} {
		if got := c.isTeamEvent(&eventRecord{json: marshalInTx(e)}); got != want {
			t.Errorf("%s by %s: got %v, want %v", e.Action, e.Actor, got, want)
		}
	}
}

// TestManagerAndSSONames checks that a manager cannot take the name of an SSO user, whose issuer may
// name users by a claim that looks like a team name.
func TestManagerAndSSONames(t *testing.T) {
	t.Parallel()
	user, _ := loginResult{Name: "pay-ana", Issuer: "acme", Subject: "1"}.userKey(nil, hashKey("session"), nil, time.Now())
	ring := newTestRing(append(configKeys(keyConfig{Key: "secret", Name: "lead", Role: "manager", Namespaces: []string{"pay-*"}}), *user))
	posing := &apiKey{keyPolicy: keyPolicy{Role: "app", Principal: "pay-ana", Namespaces: patterns{"pay-api"}}}
	for _, posing.Name = range []string{"pay-new", "pay-ana"} {
		if err := ring.checkKeyChange(ring.lookup("secret").caller, nil, posing); !errors.Is(err, errForbidden) {
			t.Errorf("%s: got %v, want a refusal", posing.Name, err)
		}
	}
}
