// This file tests the permissions of SSO sessions, and how sessions end.

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A sessionFixture is a single node at which ana@acme.com can sign in. Its API keys give each of
// the groups dev and ops access to the namespace of the same name.
type sessionFixture struct {
	ssoClient
	t        *testing.T
	c        *cluster
	provider *fakeProvider
	issuer   map[string]any // its configuration
}

func startSessionFixture(t *testing.T) *sessionFixture {
	f := &sessionFixture{t: t, provider: startFakeProvider(t), c: newCluster(t, 1)}
	f.start()
	return f
}

func (f *sessionFixture) start() {
	f.ssoClient = ssoClient{tb: f.t, baseURL: f.c.nodes[0].url}
	f.issuer = map[string]any{"Name": "acme", "Url": f.provider.url, "ClientId": "client", "ClientSecret": "secret"}
	f.c.configure(withConfig("Cluster", "Secret", clusterSecret), withConfig("Auth", "Url", f.baseURL),
		withConfig("Auth", "Issuers", []any{f.issuer}))
	f.c.start()
	for _, group := range []string{"dev", "ops"} {
		f.c.putAPIKey(group, fmt.Sprintf(`{"role":"reader","namespaces":[%q],"issuer":"acme","claims":{"groups":%[1]q}}`, group))
	}
}

// setIssuer changes a field of the issuer's configuration.
func (f *sessionFixture) setIssuer(field string, value any) {
	f.issuer[field] = value
	f.c.configure()
	f.c.nodes[0].reload()
}

// code returns a login code for ana as a member of groups.
func (f *sessionFixture) code(groups ...string) string {
	f.t.Helper()
	list, _ := json.Marshal(groups)
	f.provider.setClaims(`{"sub": "1", "email": "Ana@acme.com", "email_verified": true, "hd": "acme.com", "groups": `+string(list)+`}`, "")
	params, msg := f.signIn(f.baseURL+"/login?challenge="+pkceChallenge("mine"), "")
	if msg != "" {
		f.t.Fatal(msg)
	}
	return params.Get("code")
}

// session redeems a code and returns the session's API key.
func (f *sessionFixture) session(code string) string {
	f.t.Helper()
	resp := f.redeem(code, "mine")
	var body struct{ Key string }
	json.Unmarshal(resp.body, &body)
	if body.Key == "" {
		f.t.Fatalf("redeeming a code: %v", resp)
	}
	return body.Key
}

// want checks the namespaces that a session can read, or else the status that it gets.
func (f *sessionFixture) want(name, key, want string) {
	f.t.Helper()
	resp := mustDo(f.t, "GET", f.baseURL+"/api/v1/whoami", key, "")
	var id identity
	json.Unmarshal(resp.body, &id)
	var got []string
	for _, g := range id.Grants {
		got = append(got, g.Namespaces...)
	}
	if resp.status != http.StatusOK {
		got = []string{fmt.Sprint(resp.status)}
	}
	if strings.Join(got, " ") != want {
		f.t.Errorf("%s: got %v, want %s", name, resp, want)
	}
}

func (f *sessionFixture) wantRejected(name, code, want string) {
	f.t.Helper()
	if resp := f.redeem(code, "mine"); resp.status != http.StatusForbidden || !strings.Contains(string(resp.body), want) {
		f.t.Errorf("%s: got %v, want 403 and %q", name, resp, want)
	}
}

// TestSessionPermissions checks that a session never has more permissions than its own login.
func TestSessionPermissions(t *testing.T) {
	t.Parallel()
	f := startSessionFixture(t)
	dev := f.session(f.code("dev"))
	used := f.code("dev", "ops")
	both := f.session(used)
	f.want("earlier session", dev, "dev")
	f.want("later session", both, "dev ops")

	unused := f.code("dev", "ops")
	f.session(f.code("dev"))
	f.want("after a login without ops", both, "dev")
	f.wantRejected("used code", used, "already been used")
	f.want("code from before that login", f.session(unused), "dev")
	f.want("after that code", both, "dev")

	// Even the cluster secret cannot change what a session's key says.
	nodes := &issuerSet{secrets: parseTestSecrets(t, clusterSecret)}
	f.session(f.code("dev", "ops"))
	payload, _ := nodes.decryptLoginKey(dev)
	payload.add(requiredClaims{"groups": "ops"})
	f.want("added group", loginKeyPrefix+nodes.encrypt(payload, "key"), "401")
	payload.loginProof = loginProof{}
	legacy := loginKeyPrefix + nodes.encrypt(payload, "key")
	f.want("removed proof", legacy, "401")
	f.want("truncated key", dev[:legacyLoginKeyLen], "401")
	if len(legacy) != legacyLoginKeyLen {
		t.Errorf("got a key of %d characters without a proof, want %d", len(legacy), legacyLoginKeyLen)
	}

	// A new requirement ends the sessions and codes that were not checked against it.
	pending := f.code("dev")
	f.setIssuer("Claims", map[string]string{"hd": "acme.com", "sub": "1"})
	f.want("new requirement", dev, "401")
	f.wantRejected("code from before the new requirement", pending, "have changed")
	dev = f.session(f.code("dev"))
	f.setIssuer("Claims", map[string]string{"hd": "acme.com"})
	f.want("removed requirement", dev, "dev")

	// A code that does not list the issuer's claims, as before 0705d5a, is rejected.
	f.c.putAPIKey("staff", `{"role":"reader","namespaces":["staff"],"issuer":"acme","claims":{"hd":"acme.com"}}`)
	f.want("code from this node", f.session(f.code("dev")), "dev staff")
	now := time.Now().Unix()
	old := map[string]any{"i": "acme", "s": "1", "n": "ana@acme.com", "e": now + 7200, "u": now + 300, "r": 1,
		"f": []byte(requiredClaims{"groups": "dev"}.id())}
	oldCode := loginCodePrefix + nodes.encrypt(old, pkceChallenge("mine"))
	f.wantRejected("code from an older node", oldCode, "sign in again")
	f.c.deleteAPIKey("staff")

	// Authentik reports every address as unverified
	// (https://docs.goauthentik.io/add-secure-apps/providers/oauth2/verify-email-address/), and Okta
	// those of directory users (https://github.com/sandbox-quantum/switch/pull/387).
	f.provider.setClaims(`{"sub": "1", "email": "ana@acme.com", "email_verified": false, "hd": "acme.com", "groups": ["dev"]}`, "")
	if _, msg := f.login("acme", ""); !strings.Contains(msg, "TrustEmail") {
		t.Errorf("unverified email: got %q, want an error that mentions TrustEmail", msg)
	}
	f.setIssuer("TrustEmail", true)
	unverified, _ := f.login("acme", "")
	f.want("TrustEmail", unverified, "dev")
	f.setIssuer("TrustEmail", false)
	f.want("unverified email after TrustEmail was removed", unverified, "401")
	f.want("verified email after TrustEmail was removed", dev, "dev")

	f.c.nodes[0].stop()
	f.c.start()
	f.want("after a restart", dev, "dev")

	rotate := func(secrets ...string) {
		delete(f.c.doc["Cluster"].(map[string]any), "Secret")
		f.c.configure(withConfig("Cluster", "Secrets", secrets))
		f.c.nodes[0].reload()
	}
	rotate(otherSecret, clusterSecret)
	f.want("during a rotation of the cluster secret", dev, "dev")
	later := f.session(f.code("dev"))
	rotate(otherSecret)
	f.want("after the rotation", dev, "401")
	f.want("login during the rotation", later, "dev")
}

// TestRefusedLogin checks that a user who has lost all access also loses it in earlier sessions.
func TestRefusedLogin(t *testing.T) {
	t.Parallel()
	f := startSessionFixture(t)
	f.setIssuer("Claims", map[string]string{"hd": "acme.com"})
	wantRefused := func(sub, claims, want string) {
		t.Helper()
		f.provider.setClaims(`{"sub": "`+sub+`", "email": "ANA@acme.com", "email_verified": true, `+claims+`}`, "")
		if key, msg := f.login("acme", ""); key != "" || !strings.Contains(msg, want) {
			t.Errorf("login of %s with %s: got key %q and %s, want %q", sub, claims, key, msg, want)
		}
	}
	for claims, reason := range map[string]string{
		`"hd": "acme.com", "groups": []`:       "no API key matches ana@acme.com",
		`"hd": "other.com", "groups": ["dev"]`: "hd=other.com",
	} {
		dev := f.session(f.code("dev"))
		pending := f.code("dev")
		wantRefused("2", claims, reason)
		f.want("after another account was refused", dev, "dev")
		wantRefused("1", claims, "no longer give you access")
		f.want("after a refused login", dev, "403")
		f.want("code from before a refused login", f.session(pending), "403")
		wantRefused("1", claims, reason)
	}
}

// TestSignOut checks that signing out ends only the caller's session, and "key rm" all of them.
func TestSignOut(t *testing.T) {
	t.Parallel()
	f := startSessionFixture(t)
	n := f.c.nodes[0]
	signOut := func(name, key string, want int) {
		t.Helper()
		if resp := mustDo(t, "DELETE", f.baseURL+"/api/v1/login?comment=x", key, ""); resp.status != want {
			t.Errorf("signing out %s: got %v, want %d", name, resp, want)
		}
	}
	ops := f.session(f.code("ops"))
	code := f.code("dev")
	first, second := f.session(code), f.session(f.code("dev"))
	signOut("a session", first, http.StatusNoContent)
	signOut("it again", first, http.StatusUnauthorized)
	f.want("signed out", first, "401")
	f.want("other session", second, "dev")
	f.wantRejected("code of the ended session", code, "signed out")

	f.want("session without permissions", ops, "403")
	signOut("a session without permissions", ops, http.StatusNoContent)
	f.want("ended session without permissions", ops, "401")

	home := newHomeShell(t)
	home.okWithStderr("", second, "login", n.url)
	if out := home.mustRun("logout"); out != "signed out of "+n.api+"\n" {
		t.Errorf("logout: got %q", out)
	}
	f.want("after confman logout", second, "401")
	f.provider.setClaims(`{"sub": "2", "email": "ana@acme.com", "email_verified": true, "groups": ["dev"]}`, "")
	if _, msg := f.login("acme", ""); !strings.Contains(msg, "different account") {
		t.Errorf("another account after the last sign-out: got %q, want a conflict", msg)
	}

	// Only SSO users are found regardless of case.
	admin := newShell(t, adminKey, n)
	admin.mustFail(1, "DEV", "key", "rm", "DEV")
	for _, hasKey := range []bool{false, true} {
		if hasKey {
			f.c.putAPIKey("ANA@acme.com", `{"role":"reader"}`)
		}
		key := f.session(f.code("dev"))
		if code, _, log := admin.run("", "key", "rm", "ANA@acme.com"); code != 0 || !strings.Contains(log, "ana@acme.com is signed out") {
			t.Errorf("key rm in another case: exit status %d, %s", code, log)
		}
		f.want("after key rm in another case", key, "401")
	}
	admin.mustFail(1, "ANA@acme.com", "key", "rm", "ANA@acme.com")

	home.okWithStderr("", f.session(f.code("dev")), "login", n.url)
	n.stop()
	if code, _, log := home.run("", "logout"); code != 0 || !strings.Contains(log, "may stay valid") {
		t.Errorf("logout without a server: exit status %d, %s", code, log)
	}
	home.mustFail(1, "not signed in", "logout")
}
