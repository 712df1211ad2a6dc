// Tests of proposals with failures, restores, retention and logins. The rules are in
// write_proposal_model_test.go and testdata/api/proposals.txt, and the CLI's in testdata/script.

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"
)

// propose opens a proposal for a patch, and returns its ID.
func (n *node) propose(tb testing.TB, key, ns, patch string) (id string) {
	tb.Helper()
	resp := mustDo(tb, "PATCH", n.url+"/api/v1/config/"+ns+"?propose", key, patch)
	var result writeResult
	if err := json.Unmarshal(resp.body, &result); err != nil || resp.status != http.StatusAccepted {
		tb.Fatalf("proposing %s: got %v, want 202", patch, resp)
	}
	return fmt.Sprint(result.Proposal)
}

// wantApproval sends an approval, and checks its status.
func (n *node) wantApproval(tb testing.TB, key, id string, status int) {
	tb.Helper()
	if resp := mustDo(tb, "POST", n.url+proposalPath(id)+"/approve", key, ""); resp.status != status {
		tb.Errorf("approving %s: got %v, want %d", id, resp, status)
	}
}

func (n *node) proposal(tb testing.TB, id string) (p proposalInfo) {
	tb.Helper()
	resp := n.request(tb, "GET", proposalPath(id)+"?consistent", "")
	if err := json.Unmarshal(resp.body, &p); err != nil || resp.status != http.StatusOK {
		tb.Fatalf("proposal %s: got %v", id, resp)
	}
	return p
}

// proposals lists the open proposals, one page for each.
func (n *node) proposals(tb testing.TB) (all []proposalInfo) {
	tb.Helper()
	for _, item := range n.listAll(tb, "/api/v1/proposals", url.Values{"consistent": {""}, "limit": {"1"}}) {
		var p proposalInfo
		if err := json.Unmarshal(item, &p); err != nil {
			tb.Fatal(err)
		}
		all = append(all, p)
	}
	return all
}

const boKey = "cm_test_bo_Qd4hW8nZs2LxTe"

// withApprover adds boKey to the configuration, as an approver of every namespace.
var withApprover = withAPIKey(boKey, "bo", "reader", "Approves", []string{"*"})

// TestApprovalSurvivesLeader kills the leader at a random moment of an approval. The proposal is then
// either applied and closed, or neither, and a second approval leaves it applied once.
func TestApprovalSurvivesLeader(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	c := startCluster(t, 3, fastElections, withApprover)
	c.leader().put(t, "web", "A", "initial")
	for round := range slowRounds(20, 100) {
		leader, followers := c.roles()
		survivor := followers[0]
		value := fmt.Sprint(round)
		start := time.Now()
		id := survivor.propose(t, adminKey, "web", fmt.Sprintf(`{"A":%q,"B":%[1]q}`, value))
		writeTime := time.Since(start)

		conn := newRawConn(t, pickOne(r, c.nodes...))
		conn.send("POST", proposalPath(id)+"/approve", "", "X-API-Key", boKey)
		time.Sleep(time.Duration(r.Int64N(int64(writeTime))))
		leader.kill()
		first, err := conn.response()
		wasAcknowledged := err == nil && first.status == http.StatusOK
		c.leader()

		var second *httpResponse
		eventually(t, waitTimeout, func() error {
			second = mustDo(t, "POST", survivor.url+proposalPath(id)+"/approve", boKey, "")
			if second.status == http.StatusServiceUnavailable || second.status == http.StatusGatewayTimeout {
				return fmt.Errorf("got %v", second)
			}
			return nil
		})
		if second.status != http.StatusNotFound && (wasAcknowledged || second.status != http.StatusOK) {
			t.Errorf("round %d: got %v after %v", round, second, first)
		}
		leader.start()
		c.waitReady()
		c.converge()
		var got []string
		for _, e := range leader.auditLog(t, "web") {
			if strings.Contains(e.raw, `"proposal":`+id+",") {
				got = append(got, e.Action+" "+e.Key)
			}
		}
		if want := []string{"proposal.open ", "config.set A", "config.set B", "proposal.close "}; !slices.Equal(got, want) {
			t.Errorf("round %d: got the events %q, want %q", round, got, want)
		}
		if open := survivor.proposals(t); open != nil || survivor.get(t, "web", "B").Value != value {
			t.Errorf("round %d: the proposal is not applied, or %+v is open", round, open)
		}
	}
}

// TestProposalsInBackups restores a backup and a salvaged one. Open proposals can be approved, and
// the values of a rejected one are gone.
func TestProposalsInBackups(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withApprover).nodes[0]
	n.put(t, "web", "A", "1")
	rejected := n.propose(t, adminKey, "web", `{"A":"rejected-value"}`)
	n.request(t, "DELETE", proposalPath(rejected), "")
	withoutOpen := n.backup(t, "").file
	open := n.propose(t, adminKey, "web", `{"A":"2"}`)
	backup := n.backup(t, "").file
	n.stop()
	salvaged := filepath.Join(t.TempDir(), "backup")
	os.Remove(filepath.Join(n.data, "state.db"))
	os.Remove(filepath.Join(n.data, "lock")) // a fork of this process could hold it
	if err := salvage(n.data, salvaged, io.Discard); err != nil {
		t.Fatal(err)
	}

	for _, file := range []string{withoutOpen, backup, salvaged} {
		if strings.Contains(text(t, file), "rejected-value") {
			t.Errorf("%s holds the value of a rejected proposal", file)
		}
		c := newCluster(t, 1, withApprover)
		restored := c.nodes[0]
		code, _, log := runNode(t, c.dir, append(restored.args, "-restore", file)...)
		if hasOpen := file != withoutOpen; code != 0 || strings.Contains(log, "confman proposals") != hasOpen {
			t.Fatalf("-restore: got status %d and %q; want a warning about proposals: %t", code, log, hasOpen)
		}
		c.start()
		if file != withoutOpen {
			restored.wantApproval(t, adminKey, open, http.StatusForbidden)
			restored.wantApproval(t, boKey, open, http.StatusOK)
		}
		restored.wantApproval(t, boKey, restored.propose(t, adminKey, "web", `{"A":"3"}`), http.StatusOK)
	}
}

// TestProposalsOutlastRetention trims the events of two proposals, and the tombstone of one's key.
func TestProposalsOutlastRetention(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, stableLeader, withApprover, func(doc map[string]any) { doc["Audit"] = map[string]any{"KeepEvents": 200} }).nodes[0]
	n.patch(t, "web", `{"A":"1","B":"1"}`)
	current := n.propose(t, adminKey, "web", `{"A":"2"}`)
	outdated := n.propose(t, adminKey, "web", `{"B":"2"}`)
	n.delete(t, "web", "B")
	for round := range 2 {
		filler := map[string]int{}
		for i := range minTrimEvents {
			filler[fmt.Sprint("k", i)] = round
		}
		body, _ := json.Marshal(filler)
		n.patch(t, "filler", string(body))
	}
	eventually(t, waitTimeout, func() error {
		if events := n.auditLog(t, "web"); len(events) > 0 {
			return fmt.Errorf("%d events have not been trimmed", len(events))
		}
		return nil
	})
	n.wantApproval(t, boKey, outdated, http.StatusConflict)
	n.wantApproval(t, boKey, current, http.StatusOK)
}

// TestProposalsOfLogins checks that a login inherits the grants, and that its user cannot approve their
// own proposal under another principal.
func TestProposalsOfLogins(t *testing.T) {
	t.Parallel()
	f := startSessionFixture(t)
	n := f.c.nodes[0]
	n.put(t, "web", "A", "1")
	f.c.putAPIKey("leads", `{"role":"reader","namespaces":["web"],"approves":["web"],"issuer":"acme","claims":{"groups":"leads"}}`)
	session := f.session(f.code("leads"))
	byEmail := n.propose(t, session, "web", `{"A":"2"}`)
	n.wantApproval(t, session, byEmail, http.StatusForbidden)
	n.wantApproval(t, f.session(f.code("leads")), byEmail, http.StatusForbidden)

	// This API key gives the login the principal ISSUER/SUBJECT.
	key := f.c.putAPIKey("ana", `{"role":"admin","principal":"ANA@acme.com"}`)
	bySubject := n.propose(t, session, "web", `{"B":"2"}`)
	byKey := n.propose(t, key, "web", `{"C":"2"}`)
	if got := n.proposal(t, bySubject).Actor; got != "acme/1" {
		t.Fatalf("got the author %s, want acme/1", got)
	}
	for _, id := range []string{byEmail, bySubject, byKey} {
		n.wantApproval(t, session, id, http.StatusForbidden)
		n.wantApproval(t, key, id, http.StatusForbidden)
		for credential, want := range map[string]bool{session: true, key: true, adminKey: false} {
			resp := mustDo(t, "GET", n.url+"/api/v1/proposals/"+id, credential, "")
			var p proposalInfo
			if err := json.Unmarshal(resp.body, &p); err != nil || p.Own != want {
				t.Errorf("got %v, want own=%v", resp, want)
			}
		}
	}
	n.wantApproval(t, session, n.propose(t, adminKey, "web", `{"D":"2"}`), http.StatusOK)

	newShell(t, adminKey, n).wantExit(0, "", "key rm ana@acme.com", byEmail+", "+bySubject+", "+byKey+";")
	n.wantApproval(t, adminKey, byEmail, http.StatusOK)
}

// TestProposalLimits checks the number of open proposals, and the size of one.
func TestProposalLimits(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withApprover, withLimits("MaxBodyBytes", 2*maxProposedBytes)).nodes[0]
	n.put(t, "web", "A", "1")
	patch := func(keys, size int) string {
		values := map[string]string{}
		for i := range keys {
			values[fmt.Sprint("k", i)] = strings.Repeat("x", size)
		}
		body, _ := json.Marshal(values)
		return string(body)
	}
	for _, body := range []string{patch(1001, 1), patch(8, 512<<10+1)} {
		for _, query := range []string{"?propose", "?propose&dry-run"} {
			if resp := n.request(t, "PATCH", "/api/v1/config/web"+query, body); resp.status != http.StatusRequestEntityTooLarge {
				t.Errorf("%s with %d bytes: got %v, want 413", query, len(body), resp)
			}
		}
	}
	first := n.propose(t, adminKey, "web", patch(1000, 1))
	n.propose(t, adminKey, "web", patch(8, 512<<10))
	for range 18 {
		n.propose(t, adminKey, "web", `{"A":"2"}`)
	}
	if resp := n.request(t, "PATCH", "/api/v1/config/web?propose", `{"A":"2"}`); resp.status != http.StatusConflict {
		t.Errorf("proposal 21: got %v, want 409", resp)
	}
	n.propose(t, boKey, "web", `{"A":"2"}`)
	n.wantApproval(t, boKey, first, http.StatusOK)
	n.propose(t, adminKey, "web", `{"A":"2"}`)
}

// TestProposalLostResponses loses the response to each command's write. The CLI must report what
// happened, and must not send it again.
func TestProposalLostResponses(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withApprover).nodes[0]
	n.put(t, "web", "A", "1")
	lossy := startLossyProxy(t, n)
	author, bo := newShell(t, adminKey, lossy), newShell(t, boKey, lossy)
	wantOutput := func(s *shell, line, want string, phrases ...string) {
		t.Helper()
		if got := s.wantExit(0, "", line, phrases...); !strings.HasSuffix(got, want+"\n") {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
	wantOutput(author, "set web A=2 B=2 -propose -revert 1h", "proposal 2")
	wantOutput(bo, "approve 2 -y", "2 changed, revision 3", "reverts at")
	wantOutput(author, "undo web 3 -y -propose", "proposal 5")
	wantOutput(bo, "reject 5", "rejected proposal 5")
}

// startLossyProxy starts a proxy that loses the response to each write, which must have succeeded.
func startLossyProxy(t *testing.T, n *node) *node {
	proxy := newNodeProxy(t, n)
	address, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet || r.URL.Query().Has("dry-run") {
			proxy.ServeHTTP(w, r)
			return
		}
		recorder := httptest.NewRecorder()
		proxy.ServeHTTP(recorder, r)
		if recorder.Code/100 != 2 {
			t.Errorf("%s %s: got %d %s", r.Method, r.URL, recorder.Code, recorder.Body)
		}
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusBadGateway)
	})
	return &node{url: address}
}

// TestApprovalHasRollout checks that instances see nothing of a proposal, and that its approval is
// tried, rolled back and overridden like any write.
func TestApprovalHasRollout(t *testing.T) {
	t.Parallel()
	slowTest(t)
	n := startCluster(t, 1, withApprover).nodes[0]
	n.put(t, "web", "POOL", "1")
	app := newShell(t, n.addKey(t, "web", "app", "web"), n)
	app.startService("-rolling", "-healthy", "1s", "-probe", `[ "$POOL" -gt 0 ]`, "web", "--", "sleep", "600")
	n.waitForRollout(t, "web", rolloutComplete, 1)
	n.waitForWarmUp(t)
	bo := newShell(t, boKey, n)

	good := n.propose(t, adminKey, "web", `{"POOL":"2"}`)
	if v := n.rollouts(t, adminKey, "").Items[0]; v.State != rolloutComplete || v.layer("web").Target != 1 {
		t.Errorf("got %+v after a proposal, want the rollout of revision 1", v)
	}
	bo.wantExit(0, "", "approve -y -wait 1m "+good, "1 of 1 programs up to date")
	bo.wantExit(1, "", "approve -y -wait 1m "+n.propose(t, adminKey, "web", `{"POOL":"0"}`), "rolled back in revision")
	if got := n.get(t, "web", "POOL").Value; got != "2" {
		t.Errorf("got POOL=%s, want the rollback to 2", got)
	}
	bo.wantExit(0, "", "approve -y -wait 1m -now "+n.propose(t, adminKey, "web", `{"POOL":"-1"}`), "1 of 1 programs up to date")
	bo.wantExit(0, "", "log web POOL", "2 → -1  "+overrideComment)

	// A group without the role app leaves the undo to people, and it needs an approval too.
	n.put(t, "api", "POOL", "1")
	reads := newShell(t, n.addKey(t, "api", "reader", "api"), n)
	reads.startService("-rolling", "-healthy", "1s", "-probe", `[ "$POOL" -gt 0 ]`, "api", "--", "sleep", "600")
	n.waitForRollout(t, "api", rolloutComplete, 1)
	bo.wantExit(1, "", "approve -y -wait 1m "+n.propose(t, adminKey, "api", `{"POOL":"0"}`), "confman undo api", "-propose")

	// The approval cannot be repeated, so a lost response needs other advice than for "set -now".
	id := n.propose(t, adminKey, "web", `{"POOL":"3"}`)
	newShell(t, boKey, startLossyProxy(t, n)).wantExit(1, "", "approve -y -now "+id, "is stored", "an admin")
	if open := n.proposals(t); open != nil || n.get(t, "web", "POOL").Value != "3" {
		t.Errorf("the proposal is not applied, or %+v is open", open)
	}
}

// TestApprovalBehindUnpassedChange checks that an approver gets past a refusal of -now by following its
// advice, without an admin.
func TestApprovalBehindUnpassedChange(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, withApprover)
	n := c.nodes[0]
	n.put(t, "web", "A", "1")
	p := playInstance(t, n, n.addKey(t, "web", "app", "web"), "web")
	n.waitForWarmUp(t)
	anaKey := c.putAPIKey("ana", `{"role":"reader","namespaces":["web"],"proposes":["web"]}`)
	ana := newShell(t, anaKey, n)
	bo := newShell(t, boKey, n)
	bo.wantExit(0, "", "approve -y "+n.propose(t, anaKey, "web", `{"A":"2"}`))
	p.wantOverridden(false)

	killSwitch := n.propose(t, anaKey, "web", `{"OFF":"1"}`)
	_, _, refusal := bo.run("", "approve", "-y", "-now", killSwitch)
	advice := found(refusal, `"confman (undo [^"]*)"`)
	if len(advice) != 1 {
		t.Fatalf("got %q, want a refusal that suggests an undo", refusal)
	}
	undo := strings.Fields(ana.wantExit(0, "", advice[0]+" -y"))
	bo.wantExit(0, "", "approve -y -now "+undo[len(undo)-1])
	bo.wantExit(0, "", "approve -y -now "+killSwitch)
	p.wantOverridden(true)
}

// wantFindings checks the codes of the findings about each secret of a proposal, as in
// "A: older rotate; B:".
func (n *node) wantFindings(t *testing.T, id, want string) {
	t.Helper()
	var secrets []string
	for _, secret := range n.proposal(t, id).Secrets {
		text := secret.Key + ":"
		for _, f := range secret.Findings {
			text += " " + string(f.Code)
		}
		secrets = append(secrets, text)
	}
	if got := strings.Join(secrets, "; "); got != want {
		t.Errorf("got the findings %q, want %q", got, want)
	}
}

// TestProposedSecrets checks what an approver learns about a secret without decrypting it.
func TestProposedSecrets(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withApprover).nodes[0]
	author := newShell(t, adminKey, n)
	bo := newShell(t, boKey, n)
	proposeWith := func(stdin, line string) string {
		return found(author.wantExit(0, stdin, line+" -propose"), `proposal (\d+)`)[0]
	}
	proposeValues := func(values map[string]string) string {
		patch, _ := json.Marshal(values)
		return n.propose(t, adminKey, "web", string(patch))
	}
	leaver := newIdentity(t).Recipient().String()
	own := author.newAgeKey("own")
	n.put(t, namesNamespace, "boris", leaver)
	n.put(t, "web", recipientsKey, own+" "+leaver)
	author.wantExit(0, "first", "set web -secret DB_PASSWORD")
	first := n.get(t, "web", "DB_PASSWORD")
	n.put(t, "web", recipientsKey, own)
	n.request(t, "DELETE", "/api/v1/config/"+namesNamespace+"/boris", "")
	author.wantExit(0, "second", "set web -secret DB_PASSWORD")
	second := n.get(t, "web", "DB_PASSWORD")

	rotation := proposeWith("third", "set web -secret DB_PASSWORD")
	n.wantFindings(t, rotation, "DB_PASSWORD:")

	undo := proposeWith("", fmt.Sprint("undo web -y ", second.Revision))
	n.wantFindings(t, undo, "DB_PASSWORD: older rotate")
	for _, secret := range n.proposal(t, undo).Secrets {
		if want := formatTime(readLabel(first.Value).setAt.UnixNano()); secret.SetAt != want {
			t.Errorf("got the time %q, want %s", secret.SetAt, want)
		}
		for _, f := range secret.Findings {
			bo.wantExit(0, "", "proposals "+undo, f.Text)
		}
	}
	if _, _, stderr := bo.run("", "approve", undo); strings.Count(stderr, "boris") != 1 {
		t.Errorf("got %q, want the former recipient named once", stderr)
	}

	spellings := []string{second.Value, second.Value + "\n", "\n" + second.Value, strings.ReplaceAll(second.Value, "\n", "\r\n")}
	for _, ciphertext := range spellings {
		id := proposeValues(map[string]string{"ANALYTICS_TOKEN": ciphertext})
		n.wantFindings(t, id, "ANALYTICS_TOKEN: reused")
		bo.wantExit(1, "", "approve "+id, "DB_PASSWORD")
	}
	n.wantFindings(t, proposeValues(map[string]string{"DB_PASSWORD": second.Value + "\n"}), "DB_PASSWORD: reused")
	n.wantFindings(t, proposeValues(map[string]string{"db_password": first.Value}), "db_password: older rotate")
	third := n.proposal(t, rotation).Changes[0].To.Value
	n.wantFindings(t, proposeValues(map[string]string{"A": third, "B": third}), "A: reused; B: reused")

	n.put(t, "api", recipientsKey, own)
	author.wantExit(0, "other", "set api -secret TOKEN")
	n.wantFindings(t, proposeValues(map[string]string{"TOKEN": n.get(t, "api", "TOKEN").Value}), "TOKEN: foreign")

	// Only the header identifies a secret that another tool has encrypted.
	var unlabelled strings.Builder
	armored := armor.NewWriter(&unlabelled)
	w, _ := age.Encrypt(armored, newIdentity(t).Recipient())
	w.Close()
	armored.Close()
	n.put(t, "web", "LEGACY", unlabelled.String())
	n.wantFindings(t, proposeValues(map[string]string{"A": unlabelled.String() + "\n"}), "A: reused unchecked")
	n.request(t, "DELETE", "/api/v1/config/web/LEGACY", "")

	// The history has the ciphertext from before a re-encryption.
	author.wantExit(0, "", "share web -y cy "+newIdentity(t).Recipient().String())
	n.wantFindings(t, proposeValues(map[string]string{"A": second.Value}), "A: reused cannot-decrypt")

	n.patch(t, "rules", `{"RULES_FOR":"web","db/pool":"1..100"}`)
	pool := proposeWith("9000", "set web -secret DB_POOL")
	n.wantFindings(t, pool, "DB_POOL: rule-skipped")
	n.wantFindings(t, proposeWith("9000", "set web -secret Db__Pool"), "Db__Pool: rule-skipped")
	bo.wantExit(1, "", "approve "+pool, "1..100")
	resp := mustDo(t, "GET", n.url+proposalPath(pool), n.addKey(t, "web", "reader", "web"), "")
	if resp.status != http.StatusOK || strings.Contains(string(resp.body), "1..100") {
		t.Errorf("a reader of only web got %v, want the proposal without the rule", resp)
	}
}

// numberedLines returns a value with the lines "host-1" and so on.
func numberedLines(count int) string {
	var lines []string
	for i := range count {
		lines = append(lines, fmt.Sprint("host-", i+1))
	}
	return strings.Join(lines, "\n")
}

func TestApprovalOnTerminal(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withApprover).nodes[0]
	bo := newShell(t, boKey, n)
	before := numberedLines(150)
	after := strings.Replace(before, "host-75\n", "evil\n", 1)
	n.put(t, "web", "HOSTS", before)
	patch, _ := json.Marshal(map[string]string{"HOSTS": after, "MOTD": "hello\n+ LEVEL=info\nbye", "HOST\u200b": "b"})
	id := n.propose(t, adminKey, "web", string(patch))

	out := bo.wantInTerminal(1, "", replyTo(defaultNo, "n\n"), "approve", id)
	if got := strings.Join(found(out, `host-(\d+)`), " "); got != "72 73 74 75 76 77 78" {
		t.Errorf("got the lines %s, want three on each side of 75", got)
	}
	if got := found(out, `(?m)^ +[-+] .*(host-\d+|evil)`); !slices.Equal(got, []string{"evil", "host-75"}) {
		t.Errorf("got the marked lines %q, want the removed and the added one", got)
	}
	if strings.Contains(out, "\n+ LEVEL") || strings.Contains(out, "\u200b") {
		t.Errorf("a line passes for another key: %q", out)
	}
	mustContain(t, found(out, `(.*)\[y/N\]`)[0], "HOSTS", "MOTD", `HOST\u200b`)

	bo.wantExit(0, "", "approve -y "+id, "- HOSTS='"+before+"'\n+ HOSTS='"+after+"'\n", "+ HOST·=b\n", `HOST\u200b`)
	const words = "\U0001F469\u200d\U0001F4BB ©\ufe0f 1\ufe0f\u20e3 \u06cc\u200c\u0631\u200f"
	n.put(t, "web", "WORDS", words)
	for _, line := range []string{"get web -map", "log web"} {
		if out := bo.wantInTerminal(0, "HOST·", nil, strings.Fields(line)...); !strings.Contains(out, words) {
			t.Errorf("%s: got %q, want the joiners of %q", line, out, words)
		}
	}
	bo.wantExit(0, "", "log web", "HOST·", words)
}

// TestPromptsNameEveryKey lists keys that look like an API key, or together like a private key.
func TestPromptsNameEveryKey(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withApprover).nodes[0]
	ana := newShell(t, adminKey, n)
	ana.resetHome()
	publicKey := ana.newAgeKey("ana")
	n.put(t, "web", recipientsKey, publicKey)
	keys := []string{"A-BEGIN PRIVATE KEY-----", "ADMIN_PASSWORD", "B END PRIVATE KEY", "cm_ADMIN_OVERRIDE_PASSWORD"}
	toJSON := func(value string) string {
		return `{"` + strings.Join(keys, `":"`+value+`","`) + `":"` + value + `"}`
	}
	wantKeysInPrompt := func(s *shell, choices string, args ...string) (out string) {
		t.Helper()
		_, out = s.runInTerminal(replyTo(choices, "n\n"), args...)
		mustContain(t, strings.Join(found(out, `(.*)`+regexp.QuoteMeta(choices)), ""), keys...)
		return out
	}

	ana.writeText("plain.json", toJSON("hunter2-Xq7-hunter2"))
	wantKeysInPrompt(ana, defaultYes, "import", "other", "plain.json")

	secrets := toJSON(quotedSecret(t, publicKey, label{ns: "web", typ: "string"}))
	id := n.propose(t, adminKey, "web", secrets)
	out := wantKeysInPrompt(newShell(t, boKey, n), defaultNo, "approve", id)
	if strings.Contains(out, hideCredentials(generateAPIKey())) {
		t.Errorf("a warning hides a key from the approver: %s", out)
	}

	n.wantApproval(t, boKey, id, http.StatusOK)
	wantKeysInPrompt(ana, yesOrNo, "import", "web", "plain.json")

	// A prompt still hides a key that was pasted as an argument.
	pasted := newIdentity(t).String()
	n.put(t, "plain", "A", "1")
	out = ana.wantInTerminal(1, defaultNo, replyTo(defaultNo, "n\n"), "copy", "plain", pasted)
	if strings.Contains(out, pasted) {
		t.Errorf("got %q, want a prompt without the private key", out)
	}
}

func TestPrincipalOnTerminal(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, startCluster(t, 1).nodes[0])
	s.wantExit(0, "", "key add on-call -principal cyrus")
	s.wantInTerminal(0, "cyrus", nil, "key")
	s.wantInTerminal(0, "cyrus", nil, "key", "-for", "web")
	if out := s.mustRun("key"); strings.Contains(out, "cyrus") {
		t.Errorf("got %q, want the columns that scripts read", out)
	}
}

// TestApproverSeesEveryChangedLine applies what a terminal shows to the old value, which must
// yield the new one.
func TestApproverSeesEveryChangedLine(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	randomLine := func() string {
		return pickOne(r, "", "}", "a", "a ", "+ B=1", "@@ -1,1 +1,1 @@", "  - | a", `\`, fmt.Sprint(r.IntN(50)), fmt.Sprint(r.Int()))
	}
	for range 2000 {
		var from, to []string
		for range 2 + r.IntN(40) {
			line := randomLine()
			from = append(from, line)
			if r.IntN(20) > 0 {
				to = append(to, line)
			}
			if r.IntN(20) == 0 || to == nil {
				to = append(to, randomLine())
			}
		}
		shown := formatForApprover(difference{"A", &entry{Value: strings.Join(from, "\n")}, &entry{Value: strings.Join(to, "\n")}})

		var got []string
		next := 0 // in from
		for _, line := range strings.Split(strings.TrimSpace(shown), "\n")[1:] {
			var start int
			if _, err := fmt.Sscanf(line, "  @@ -%d", &start); err == nil {
				got = append(got, from[next:start-1]...)
				next = start - 1
				continue
			}
			margin, text, _ := strings.Cut(strings.TrimRight(line, " "), "|")
			if margin != "  - " {
				got = append(got, strings.TrimSuffix(strings.TrimPrefix(text, " "), "⏎"))
			}
			if margin != "  + " {
				next++
			}
		}
		if got = append(got, from[next:]...); !slices.Equal(got, to) {
			t.Fatalf("from %q to %q, got:\n%s", from, to, shown)
		}
	}
}

// TestApproverSeesChangeInLongLine changes one item of a list that is a single line.
func TestApproverSeesChangeInLongLine(t *testing.T) {
	t.Parallel()
	for _, separator := range []string{",", ", ", " ", ";", `","`, "|", ":", ""} {
		from := strings.ReplaceAll(strings.TrimSpace(numberedLines(200)), "\n", separator)
		if separator == ";" {
			from += "\n" // as in a file
		}
		to := strings.Replace(from, "host-30", "h€st-30", 1)
		shown := formatForApprover(difference{"A", &entry{Value: from}, &entry{Value: to}})
		added := found(shown, `(?m)^  \+ \| (.*)`)
		if len(added) != 1 || !strings.Contains(added[0], "€") || len(shown) > len(from) {
			t.Errorf("separator %q: got:\n%.500s", separator, shown)
		}
	}

	// Splitting drops nothing, so no change can hide.
	r := seededRand(t)
	for range 500 {
		from := strings.Repeat("a, b;;  ü\t|", 20)
		at := r.IntN(21) * len(from) / 20
		to := from[:at] + pickOne(r, " ", ",", "\r", "\t", "x", "\u200b") + from[at:]
		if shown := formatForApprover(difference{"A", &entry{Value: from}, &entry{Value: to}}); !strings.Contains(shown, "\n  + | ") {
			t.Fatalf("%q: got:\n%s", to, shown)
		}
	}
}

// TestApprovalWarnsOfStalledGroups checks that an approver hears of -now while it can still be
// used.
func TestApprovalWarnsOfStalledGroups(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withApprover).nodes[0]
	n.waitForWarmUp(t)
	for name, trouble := range map[string]func(p *playedInstance, ns string){
		"healthy": nil,
		"down":    func(p *playedInstance, _ string) { p.exit(exitFailed) },
		"failed": func(p *playedInstance, ns string) {
			n.put(p.tb, ns, "A", "bad")
			p.reject(p.latest())
		},
		"paused": func(p *playedInstance, ns string) {
			n.put(p.tb, ns, "OFF", "maybe")
			p.in.Tried = p.latest()
			p.in.Outcome = trialUnclear
			p.until(func(groupView) bool {
				return n.rollouts(p.tb, adminKey, "namespace="+ns).Items[0].State == rolloutPaused
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			n.put(t, name, "OFF", "no")
			p := playInstance(t, n, n.addKey(t, name+"-hosts", "reader", name), name)
			if trouble != nil {
				trouble(p, name)
			}
			bo := newShell(t, boKey, n)
			id := n.propose(t, adminKey, name, `{"OFF":"yes"}`)
			eventually(t, waitTimeout, func() error {
				if name != "down" {
					p.checkIn() // on a slow machine, the leader may have dropped the silent instance
				}
				_, _, stderr := bo.run("", "approve", id) // without a terminal, it stops at the prompt
				warns := strings.Contains(stderr, name+"-hosts") && strings.Contains(stderr, "-now")
				if warns != (trouble != nil) {
					return fmt.Errorf("got %q", stderr)
				}
				return nil
			})
			resp := mustDo(t, "POST", n.url+proposalPath(id)+"/approve?dry-run&now", boKey, "")
			if resp.status != http.StatusOK || strings.Contains(string(resp.body), string(codeRolloutStalled)) {
				t.Errorf("with now: got %v, want no such warning", resp)
			}
		})
	}
}
