package main

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
)

// A userStore is who can sign in at a provider, by name.
type userStore map[string]*storage.User

func (s userStore) GetUserByID(id string) *storage.User {
	for _, u := range s {
		if u.ID == id {
			return u
		}
	}
	return nil
}
func (s userStore) GetUserByUsername(name string) *storage.User { return s[name] }
func (s userStore) ExampleClientID() string                     { return "service" }

// startZitadel starts an OpenID provider, at which the users of a cluster can sign in. Their password is "secret".
func startZitadel(tb testing.TB, cluster string, users userStore) (address string) {
	srv := httptest.NewUnstartedServer(nil)
	address = "http://" + srv.Listener.Addr().String()
	client := storage.WebClient("confman", "client secret", cluster+callbackPath)
	srv.Config.Handler = exampleop.SetupServer(address, storage.NewStorageWithClients(users, map[string]*storage.Client{"confman": client}),
		slog.New(slog.DiscardHandler), false)
	srv.Start()
	tb.Cleanup(srv.Close)
	return address
}

// A fakeProvider is an issuer that says of whoever comes what the test wants, and asks for no password.
type fakeProvider struct {
	*fakeIssuer
	mu       sync.Mutex
	idToken  string // in the token of the next login
	userinfo string // at userinfo
}

// dropConnection in place of what a company says means that it breaks the connection there.
const dropConnection = "none"

func startFakeProvider(tb testing.TB) *fakeProvider {
	c := &fakeProvider{fakeIssuer: newFakeIssuer(tb)}
	srv := httptest.NewServer(c)
	tb.Cleanup(srv.Close)
	c.url = srv.URL
	return c
}

// setClaims sets what the company says of the next one who signs in.
func (c *fakeProvider) setClaims(token, userinfo string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idToken, c.userinfo = token, userinfo
}

func (c *fakeProvider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/.well-known/openid-configuration":
		json.NewEncoder(w).Encode(map[string]string{
			"issuer": c.url, "jwks_uri": c.url + "/keys", "authorization_endpoint": c.url + "/authorize", "token_endpoint": c.url + "/token", "userinfo_endpoint": c.url + "/userinfo",
		})
	case "/keys":
		w.Write(c.jwks())
	case "/authorize":
		back := url.Values{"state": {r.FormValue("state")}, "code": {r.FormValue("nonce") + "." + r.FormValue("code_challenge")}, "iss": {c.url},
			"session_state": {"1"}}
		http.Redirect(w, r, r.FormValue("redirect_uri")+"?"+back.Encode(), http.StatusFound)
	case "/token":
		if c.idToken == dropConnection {
			panic(http.ErrAbortHandler)
		}
		nonce, challenge, _ := strings.Cut(r.FormValue("code"), ".")
		if id, secret, _ := r.BasicAuth(); id != "client" || secret != "secret" || pkceChallenge(r.FormValue("code_verifier")) != challenge {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		json.NewEncoder(w).Encode(map[string]string{"access_token": "access", "token_type": "Bearer", "id_token": c.sign(c.idToken, "aud", "client", "nonce", nonce)})
	case "/userinfo":
		if c.userinfo == dropConnection {
			panic(http.ErrAbortHandler)
		}
		if r.Header.Get("Authorization") == "Bearer access" && c.userinfo != "" {
			io.WriteString(w, c.userinfo)
			return
		}
		w.WriteHeader(http.StatusForbidden)
	}
}

func pkceChallenge(verifier string) string {
	sum := sha256.Sum256([]byte(verifier))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

// startLoadBalancer starts a load balancer before the nodes of a cluster, which are below /confman there. It sends each request to another one. nodes is set later.
func startLoadBalancer(tb testing.TB, nodes *atomic.Pointer[cluster]) (address string) {
	var turn atomic.Int32
	srv := httptest.NewServer(http.StripPrefix("/confman", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		all := nodes.Load().nodes
		r.Out.URL.Scheme, r.Out.URL.Host = "http", all[int(turn.Add(1))%len(all)].api
	}}))
	tb.Cleanup(func() {
		srv.CloseClientConnections()
		srv.Close()
	})
	return srv.URL + "/confman"
}

// startSSOCluster starts a cluster behind a load balancer, at which people sign in with a real provider or with a company of the test.
func startSSOCluster(tb testing.TB, users userStore, edits ...edit) (c *cluster, address string, acme *fakeProvider) {
	var nodes atomic.Pointer[cluster]
	address = startLoadBalancer(tb, &nodes)
	acme = startFakeProvider(tb)
	real := startZitadel(tb, address, users)
	c = newCluster(tb, 3, append(edits, func(doc map[string]any) {
		doc["Auth"].(map[string]any)["Url"] = address
		doc["Auth"].(map[string]any)["Issuers"] = []any{
			map[string]any{"Name": "zitadel", "Url": real, "ClientId": "confman", "ClientSecret": "client secret", "Scopes": []string{storage.CustomScope}},
			map[string]any{"Name": "acme", "Url": acme.url, "ClientId": "client", "ClientSecret": "secret", "Lasts": "2h"},
		}
	})...)
	nodes.Store(c)
	c.start()
	return c, address, acme
}

// A ssoClient is somebody with a browser without a memory.
type ssoClient struct {
	tb      testing.TB
	baseURL string
}

// signIn signs in at an issuer, and returns what the last address says for the page, or the words on a page that refuses.
func (v ssoClient) signIn(link, user string) (said url.Values, refused string) {
	v.tb.Helper()
	browser := &http.Client{CheckRedirect: func(r *http.Request, _ []*http.Request) error {
		if r.URL.Fragment != "" {
			return http.ErrUseLastResponse
		}
		r.Header.Set("Accept", "text/html,*/*;q=0.8")
		return nil
	}}
	request, err := http.NewRequest("GET", link, nil)
	if err != nil {
		v.tb.Fatal(err)
	}
	request.Header.Set("Accept", "text/html,*/*;q=0.8")
	resp, page := v.send(browser, request)
	if form := regexp.MustCompile(`name="id" value="([^"]*)"`).FindStringSubmatch(page); form != nil {
		body := strings.NewReader(url.Values{"id": {form[1]}, "username": {user}, "password": {"secret"}}.Encode())
		if request, err = http.NewRequest("POST", resp.Request.URL.String(), body); err != nil {
			v.tb.Fatal(err)
		}
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		resp, page = v.send(browser, request)
	}
	to, err := resp.Location()
	if err != nil {
		return nil, html.UnescapeString(page)
	}
	text, ok := strings.CutPrefix(to.String(), v.baseURL+"/#signed-in?")
	said, err = url.ParseQuery(text)
	if !ok || err != nil || len(resp.Cookies()) > 0 {
		v.tb.Fatalf("the browser is sent to %s with the cookies %v", to, resp.Cookies())
	}
	return said, ""
}

func (v ssoClient) send(browser *http.Client, r *http.Request) (*http.Response, string) {
	v.tb.Helper()
	resp, err := browser.Do(r)
	if err != nil {
		v.tb.Fatal(err)
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	if err != nil {
		v.tb.Fatal(err)
	}
	return resp, string(page)
}

// login signs in at an issuer, as the page does, and returns the key, or why there is none.
func (v ssoClient) login(issuer, user string) (key, refused string) {
	v.tb.Helper()
	said, refused := v.signIn(v.baseURL+"/login?issuer="+issuer+"&challenge="+pkceChallenge("mine"), user)
	if refused != "" {
		return "", refused
	}
	a := v.redeem(said.Get("code"), "mine")
	var made struct{ Key, Actor, NotAfter, Warning string }
	json.Unmarshal(a.body, &made)
	if a.status == http.StatusOK && (made.Actor != said.Get("actor") || made.NotAfter != said.Get("until")) {
		v.tb.Errorf("the page is told %v, and the answer is %v", said, a)
	}
	if made.Key == "" {
		return "", string(a.body)
	}
	return made.Key, made.Warning
}

func (v ssoClient) redeem(code, verifier string) *httpResponse {
	v.tb.Helper()
	return proxyRequest(v.tb.(*testing.T), "POST", v.baseURL+"/api/v1/login", "", `{"code":"`+code+`","verifier":"`+verifier+`"}`)
}

func (v ssoClient) whoami(key string) string {
	v.tb.Helper()
	return string(proxyRequest(v.tb.(*testing.T), "GET", v.baseURL+"/api/v1/whoami", key, "").body)
}

// TestOIDCLogin: people sign in with the company's login, through a load balancer that asks another node each time. They have the rights of the
// keys that fit them, as these are now.
func TestOIDCLogin(t *testing.T) {
	t.Parallel()
	c, address, acme := startSSOCluster(t, userStore{
		"ana": {ID: "1", Username: "ana", Password: "secret", Email: "Ana@acme.com", EmailVerified: true},
		"bob": {ID: "2", Username: "bob", Password: "secret", Email: "bob@acme.com"},
	}, withAPIKey("cm_test_tom_Rw7kYp3dLx9mHs", "tom@acme.com", "reader"))
	v := ssoClient{t, address}
	s := newShell(t, adminKey, c.nodes...)
	c.nodes[0].put(t, "shop", "k", "v")
	keyAdd := func(args string) {
		t.Helper()
		if code, _, log := s.run("", append([]string{"key"}, strings.Fields(args)...)...); code != 0 {
			t.Fatalf("key %s: %s", args, log)
		}
	}
	says := func(what, got, want string) {
		t.Helper()
		if !strings.Contains(strings.ReplaceAll(got, `\"`, `"`), want) {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}

	allowed := "acme must allow confman to send people back to " + address + "/login/callback"
	if code, out, _ := s.run("", "-check", "-config", c.config, "-node", "node1"); code != 0 || !strings.Contains(out, allowed) {
		t.Errorf("-check prints %s", out)
	}

	// With a real provider. What keys want of her stands at its userinfo only.
	_, why := v.login("zitadel", "ana")
	says("no key fits", why, "no key fits that")
	keyAdd("add clients -role admin -namespaces shop -from zitadel /custom_claim/client=confman")
	ana, why := v.login("zitadel", "ana")
	if ana == "" {
		t.Fatal(why)
	}
	says("ana", v.whoami(ana), `"actor":"ana@acme.com","role":"admin","namespaces":["shop"]`)
	_, why = v.login("zitadel", "bob")
	says("an address that is not verified", why, "no address of you that it has verified")

	// With confman login on a terminal.
	home := newHomeShell(t)
	link := regexp.MustCompile(`http://\S+/login\?\S+issuer=zitadel`)
	code, out := home.runInTerminal(func(printed string) string {
		to := link.FindString(printed)
		if !strings.Contains(printed, "API key: ") || to == "" {
			return ""
		}
		said, _ := v.signIn(to, "ana")
		return said.Get("code") + "\n"
	}, "login", address)
	if code != 0 || !strings.Contains(out, "you are ana@acme.com (role admin of shop, until ") {
		t.Errorf("confman login: exit status %d, %s", code, out)
	}
	if out := home.mustRun("get", "shop", "k"); out != "v" {
		t.Errorf("after confman login there is %q", out)
	}
	if code, out := newHomeShell(t).runInTerminal(replyTo("API key: ", adminKey+"\n"), "login", address); code != 0 || !strings.Contains(out, "you are ops@test") {
		t.Errorf("the same prompt with an API key: exit status %d, %s", code, out)
	}
	e := c.nodes[0].request(t, "GET", "/api/v1/audit?consistent&limit=1", "")
	if !strings.Contains(string(e.body), `"actor":"ana@acme.com"`) || !strings.Contains(string(e.body), "signed in with zitadel") {
		t.Errorf("the trail says of a login %v", e)
	}

	// A code is for the one who began, and a visit for this cluster.
	said, _ := v.signIn(address+"/login?challenge="+pkceChallenge("hers"), "ana")
	if len(said.Get("code")) > 1000 { // the line of a terminal has no more on a Mac
		t.Errorf("a code has %d characters", len(said.Get("code")))
	}
	if a := v.redeem(said.Get("code"), "mine"); a.status != http.StatusForbidden {
		t.Errorf("somebody else's code: %v", a)
	}
	_, why = v.signIn(address+callbackPath+"?code=x&state="+said.Get("code"), "")
	says("a login that nobody began", why, "did not begin here")
	_, why = v.signIn(address+"/login?challenge=x", "")
	says("no challenge", why, "challenge must be")

	// Rights are those of the keys, as they are now, while they want the same. Nodes hear of a change one after the other.
	soon := func(what, want string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			if got := v.whoami(ana); !strings.Contains(got, want) {
				return fmt.Errorf("%s: %s, want %s", what, got, want)
			}
			return nil
		})
	}
	keyAdd("set clients -role reader -namespaces shop,web")
	soon("after a change of the key", `"role":"reader","namespaces":["shop","web"]`)
	c.deleteAPIKey("clients")
	soon("without the key", "no key fits you any more")
	keyAdd("add clients -from zitadel /custom_claim/client=other")
	says("with another key of the same name", v.whoami(ana), "no key fits you any more")
	c.deleteAPIKey("clients")
	keyAdd("add clients -from zitadel /custom_claim/client=confman")
	soon("with the same key again", `"role":"reader","namespaces":null`)

	// The company says things that a real provider does not.
	keyAdd("add devs -role admin -from acme groups=dev")
	keyAdd("add all -namespaces shop -from acme email=*@acme.com")
	eva := `{"sub": "e1", "email": "eva@acme.com", "email_verified": true}`
	with := func(said string, more ...string) string {
		all := map[string]json.RawMessage{}
		json.Unmarshal([]byte(said), &all)
		for i := 0; i < len(more); i += 2 {
			maps.Copy(all, map[string]json.RawMessage{more[i]: json.RawMessage(more[i+1])})
		}
		text, _ := json.Marshal(all)
		return string(text)
	}
	var first string
	for _, m := range []struct{ what, token, userinfo, refused, may string }{
		{"groups at userinfo", eva, with(eva, "groups", `["dev"]`), "", `"role":"admin","namespaces":null`},
		{"userinfo of somebody else", eva, `{"sub": "e2", "groups": ["dev"]}`, "", `"role":"reader","namespaces":["shop"]`},
		{"no userinfo", eva, "", "", `"role":"reader","namespaces":["shop"]`},
		{"too many groups", with(eva, "_claim_names", `{"groups": "src1"}`), "", "acme leaves out your groups", `"role":"reader","namespaces":["shop"]`},
		{"too many groups, which userinfo has", with(eva, "_claim_names", `{"groups": "src1"}`), with(eva, "groups", `["dev"]`), "", `"role":"admin","namespaces":null`},
		{"another account with her address", with(eva, "sub", `"e2"`), "", "confman key rm eva@acme.com lets the new one in", ""},
		{"an address that is not verified", with(eva, "email_verified", "false", "groups", `["dev"]`), "", "no address of you that it has verified", ""},
		{"verified is another address", `{"sub": "e1", "email": "ana@acme.com", "groups": ["dev"]}`, eva, "no address of you that it has verified", ""},
		{"too many groups, and nothing else", `{"sub": "e3", "email": "eva@other.com", "email_verified": true, "hasgroups": true}`, "", "that the list groups is too long for a token; no key fits that", ""},
		{"no answer at userinfo", eva, dropConnection, "acme does not answer this node; sign in again in a moment", ""},
		{"no answer at userinfo, which nobody needs", with(eva, "groups", `["dev"]`), dropConnection, "", `"role":"admin","namespaces":null`},
		{"no answer for the code", dropConnection, "", "acme does not answer this node; sign in again in a moment", ""},
		{"the name of a key in the file", `{"sub": "t1", "email": "tom@acme.com", "email_verified": true}`, "", "key tom@acme.com is in the configuration file", ""},
		{"an address as few have it", `{"sub": "o", "email": "Pat.O'Neil+x@acme.com", "email_verified": true}`, "", "", `"actor":"pat.o'neil+x@acme.com"`},
	} {
		acme.setClaims(m.token, m.userinfo)
		key, why := v.login("acme", "")
		says(m.what, why, m.refused)
		if (key == "") != (m.may == "") {
			t.Errorf("%s: the key is %q, %s", m.what, key, why)
		}
		if key != "" {
			says(m.what, v.whoami(key), m.may)
		}
		if first == "" {
			first = key
		}
	}

	// Who leaves is out at once, also with what waits.
	acme.setClaims(eva, "")
	kept, _ := v.signIn(address+"/login?issuer=acme&challenge="+pkceChallenge("kept"), "")
	ended := make(chan *httpResponse)
	go func() {
		ended <- proxyRequest(t, "GET", c.nodes[1].url+keyPath("shop", "k")+"?wait=60s", first, "", "If-None-Match",
			fmt.Sprintf("%q", fmt.Sprint(c.nodes[0].lastEvent(t, "shop").Revision)))
	}()
	eventually(t, waitTimeout, func() error {
		if v, _ := metricsOf(t, c.nodes[1]); v["confman_waits"] != "1" {
			return fmt.Errorf("%s waits", v["confman_waits"])
		}
		return nil
	})
	if out := s.mustRun("key"); !strings.Contains(out, "eva@acme.com") || !strings.Contains(out, "what all may") {
		t.Errorf("the list of keys is\n%s", out)
	}
	s.mustFail(1, "has the rights of the keys that fit", "key", "set", "eva@acme.com", "-role", "admin")
	if _, _, log := s.run("", "key", "rm", "eva@acme.com"); !strings.Contains(log, "eva@acme.com is signed out") {
		t.Errorf("key rm says %q", log)
	}
	select {
	case a := <-ended:
		if a.status != http.StatusUnauthorized {
			t.Errorf("a wait of somebody who has left: %v", a)
		}
	case <-time.After(waitTimeout):
		t.Error("a wait goes on after its person has left")
	}
	for _, n := range c.nodes { // the others hear of it a moment later
		eventually(t, waitTimeout, func() error {
			a, err := do("GET", n.url+"/api/v1/whoami", first, "")
			if err == nil && a.status != http.StatusUnauthorized {
				err = fmt.Errorf("who has left is still %v at %s", a, n.id)
			}
			return err
		})
	}
	comesBack := func(when string) {
		t.Helper()
		if a := v.redeem(kept.Get("code"), "kept"); a.status != http.StatusForbidden || !strings.Contains(string(a.body), "has signed out eva@acme.com") {
			t.Errorf("%s, a code from before it counts: %v", when, a)
		}
	}
	comesBack("after key rm")
	if key, why := v.login("acme", ""); key == "" {
		t.Errorf("eva cannot sign in again: %s", why)
	}
	comesBack("after key rm and another login")
	keyAdd("rm eva@acme.com")
	acme.setClaims(with(eva, "sub", `"e2"`), "")
	if key, why := v.login("acme", ""); key == "" {
		t.Errorf("the next one with this address: %s", why)
	}

	// Whoever comes back from the issuer again and again with a wrong code is told to wait, and the issuer is not asked any more.
	ask := func(target string) (*httpResponse, error) {
		return (&rawRequest{node: c.nodes[0], from: "127.0.0.3", method: "GET", target: target}).send()
	}
	a, err := ask("/login?issuer=acme&challenge=" + pkceChallenge("mine"))
	if err != nil {
		t.Fatal(err)
	}
	to, err := url.Parse(a.header.Get("Location"))
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, waitTimeout, func() error {
		a, err := ask(callbackPath + "?code=x&state=" + to.Query().Get("state"))
		if err == nil && a.status != http.StatusTooManyRequests {
			err = fmt.Errorf("a wrong code is answered %v", a)
		}
		return err
	})
}

// TestLoginExpiry: when a login ends, whatever waits with it is told to sign in again, and another login of the same person goes on. One person has a limited
// number of them.
func TestLoginExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		devs := &apiKey{Name: "devs", keyPolicy: keyPolicy{Role: "reader", Principal: "devs", Issuer: "okta", Claims: requiredClaims{"groups": "dev"}}}
		w.apply(setCommand("app", "k", "v"), &command{Op: "grant", KeyName: "devs", NewKey: devs})
		srv := newReadOnlyServer(w)
		now := time.Now()
		srv.node.readIndex.freshAsOf.Store(&now)
		okta := &tokenIssuer{issuerConfig: issuerConfig{Name: "okta", ClientId: "client"}}
		srv.auth.issuers.Store(&issuerSet{all: []*tokenIssuer{okta}, secrets: []nodeSecret{random256()}})

		var ana *apiKey
		signIn := func(lasts time.Duration) (key string) {
			t.Helper()
			l := loginResult{Issuer: "okta", Subject: "1", Name: "ana@acme.com", LoginExpiry: time.Now().Add(lasts).Unix()}
			key = loginKeyPrefix + srv.auth.issuers.Load().encrypt(loginKeyPayload{time.Now().Unix(), l.LoginExpiry}, "key")
			next, err := l.userKey(ana, configDigest(key)[len(digestPrefix):], []requiredClaims{devs.Claims}, time.Now())
			if err != nil {
				t.Fatal(err)
			}
			ana = next
			w.apply(&command{Op: "login", KeyName: ana.Name, NewKey: ana})
			srv.auth.loadKeys()
			return key
		}
		short, long := signIn(time.Hour), signIn(2*time.Hour)
		wait := func(key string) *fakeClient {
			return startRequest(srv, "/api/v1/audit/app?stale", "Accept", "text/event-stream", "X-API-Key", key)
		}
		first, second := wait(short), wait(long)
		time.Sleep(time.Hour + time.Second)
		srv.auth.cancelExpired()
		time.Sleep(time.Second)
		synctest.Wait()
		if !first.isDone() || second.isDone() {
			t.Errorf("after the end of one login its stream is over: %t, and that of the other: %t", first.isDone(), second.isDone())
		}
		if a := serveGet(t, srv, "/api/v1/whoami", "X-API-Key", short); a.status != http.StatusUnauthorized || !strings.Contains(string(a.body), "sign in again") {
			t.Errorf("a login that has ended: %v", a)
		}
		srv.auth.loadKeys()
		if a := serveGet(t, srv, "/api/v1/whoami", "X-API-Key", short); a.status != http.StatusUnauthorized || !strings.Contains(string(a.body), "this login ended at ") {
			t.Errorf("a login that ended long ago: %v", a)
		}
		for range maxLogins {
			signIn(3 * time.Hour)
		}
		synctest.Wait()
		time.Sleep(time.Second)
		if len(ana.Old) != maxLogins || !second.isDone() {
			t.Errorf("a person has %d logins, and the oldest is over: %t", len(ana.Old), second.isDone())
		}
	})
}

// TestLoginConfigValidation: people sign in only where that can work.
func TestLoginConfigValidation(t *testing.T) {
	t.Parallel()
	secret := clusterSecret
	for _, m := range []struct {
		issuer issuerConfig
		secret *string
		want   string
	}{
		{issuerConfig{ClientId: "x"}, &secret, ""},
		{issuerConfig{ClientId: "x", Lasts: "7d"}, &secret, ""},
		{issuerConfig{ClientId: "x"}, nil, "Auth.Issuers[0].ClientId: people can sign in only if the nodes have a secret"},
		{issuerConfig{ClientSecret: "x"}, &secret, "Auth.Issuers[0].ClientId: missing"},
		{issuerConfig{ClientId: "x", Lasts: "5s"}, &secret, "Auth.Issuers[0].Lasts: "},
		{issuerConfig{ClientId: "x", Lasts: "a day"}, &secret, "Auth.Issuers[0].Lasts: "},
	} {
		m.issuer.Name, m.issuer.Url = "okta", "https://acme.okta.com"
		var c config
		c.Auth.Url, c.Auth.Issuers, c.Cluster.Secret = clusterURL, []issuerConfig{m.issuer}, m.secret
		err := c.validateIssuers()
		if (err == nil) != (m.want == "") || err != nil && !strings.HasPrefix(err.Error(), m.want) {
			t.Errorf("%+v: %v, want %q", m.issuer, err, m.want)
		}
	}
}

// TestLoginBodyLimits: whoever sends a login slowly holds up no node that shuts down, and a large one is refused.
func TestLoginBodyLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := newReadOnlyServer(newTestStore(t, t.TempDir()))
		send := func(body io.Reader) int {
			rec := httptest.NewRecorder()
			srv.ServeHTTP(rec, httptest.NewRequest("POST", "/api/v1/login", body))
			return rec.Code
		}
		slow, stop := io.Pipe()
		status := make(chan int, 1)
		go func() { status <- send(slow) }()
		synctest.Wait()
		if len(status) > 0 || srv.writes.Load() > 0 {
			t.Errorf("before the body is there, the request is answered: %t, and %d writes are under way", len(status) > 0, srv.writes.Load())
		}
		stop.CloseWithError(io.ErrUnexpectedEOF)
		if s := <-status; s != http.StatusBadRequest {
			t.Errorf("half a body is answered %d", s)
		}
		if s := send(strings.NewReader(strings.Repeat(" ", maxPublicBodyBytes+1))); s != http.StatusRequestEntityTooLarge {
			t.Errorf("a large body is answered %d", s)
		}
	})
}
