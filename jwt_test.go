package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// clusterURL is the address of a cluster for whose tokens these tests ask.
const clusterURL = "https://confman.example.com"

// A fakeIssuer signs tokens, as a CI does.
type fakeIssuer struct {
	tb       testing.TB
	url      string
	requests atomic.Int32 // how often
	down     atomic.Bool
	mu       sync.Mutex // guards the rest
	key      *ecdsa.PrivateKey
	keyID    string // of the key
}

func newFakeIssuer(tb testing.TB) *fakeIssuer {
	s := &fakeIssuer{tb: tb}
	s.rotate("first")
	srv := httptest.NewUnstartedServer(nil)
	srv.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.requests.Add(1)
		if s.down.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		if r.URL.Path == "/keys" {
			w.Write(s.jwks())
			return
		}
		json.NewEncoder(w).Encode(map[string]string{"issuer": srv.URL, "jwks_uri": srv.URL + "/keys"})
	})
	srv.Start()
	tb.Cleanup(srv.Close)
	s.url = srv.URL
	return s
}

// rotate makes a new key, and withdraws the old one.
func (s *fakeIssuer) rotate(name string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		s.tb.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.key, s.keyID = key, name
}

func (s *fakeIssuer) jwks() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	text, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: s.key.Public(), KeyID: s.keyID, Algorithm: "ES256", Use: "sig"}}})
	if err != nil {
		s.tb.Error(err)
	}
	return text
}

// sign makes a token that lasts five minutes. more are claims and values in turn; nil takes one out.
func (s *fakeIssuer) sign(said string, more ...any) string {
	s.tb.Helper()
	all := map[string]any{}
	if err := json.Unmarshal([]byte(said), &all); err != nil {
		s.tb.Fatal(err)
	}
	now := time.Now().Unix()
	maps.Copy(all, map[string]any{"iss": s.url, "aud": clusterURL, "iat": now, "nbf": now, "exp": now + 300})
	for i := 0; i < len(more); i += 2 {
		all[more[i].(string)] = more[i+1]
		if more[i+1] == nil {
			delete(all, more[i].(string))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return signToken(s.tb, jose.ES256, s.key, s.keyID, all)
}

func signToken(tb testing.TB, how jose.SignatureAlgorithm, key any, name string, said map[string]any) string {
	tb.Helper()
	text, err := json.Marshal(said)
	if err != nil {
		tb.Fatal(err)
	}
	by, err := jose.NewSigner(jose.SigningKey{Algorithm: how, Key: key}, (&jose.SignerOptions{}).WithHeader("kid", name))
	if err != nil {
		tb.Fatal(err)
	}
	signed, err := by.Sign(text)
	if err != nil {
		tb.Fatal(err)
	}
	token, err := signed.CompactSerialize()
	if err != nil {
		tb.Fatal(err)
	}
	return token
}

// What tokens say, as the documentation of their issuers shows it.
const (
	githubClaims = `{"jti": "example-id", "sub": "repo:octo-org/octo-repo:environment:production", "environment": "production", "ref": "refs/heads/main",
		"sha": "example-sha", "repository": "octo-org/octo-repo", "repository_owner": "octo-org", "actor_id": "12", "repository_visibility": "private",
		"repository_id": "74", "repository_owner_id": "65", "run_id": "example-run-id", "run_number": "10", "run_attempt": "2",
		"runner_environment": "github-hosted", "actor": "octocat", "workflow": "example-workflow", "head_ref": "", "base_ref": "",
		"event_name": "workflow_dispatch", "ref_type": "branch",
		"job_workflow_ref": "octo-org/octo-automation/.github/workflows/oidc.yml@refs/heads/main"}`
	gitlabClaims = `{"namespace_id": "72", "namespace_path": "my-group", "project_id": "20", "project_path": "my-group/my-project", "user_id": "1",
		"user_login": "sample-user", "user_email": "sample-user@example.com", "user_identities": [{"provider": "github", "extern_uid": "2435223452345"}],
		"pipeline_id": "574", "pipeline_source": "push", "job_id": "302", "ref": "feature-branch-1", "ref_type": "branch",
		"ref_path": "refs/heads/feature-branch-1", "ref_protected": "false", "groups_direct": ["mygroup/mysubgroup", "myothergroup/myothersubgroup"],
		"environment": "test-environment2", "environment_protected": "false", "runner_id": 1, "runner_environment": "self-hosted",
		"sub": "project_path:my-group/my-project:ref_type:branch:ref:feature-branch-1"}`
	kubernetesClaims = `{"sub": "system:serviceaccount:shop:shop", "kubernetes.io": {"namespace": "shop", "pod": {"name": "shop-0", "uid": "4b42b0d5"},
		"serviceaccount": {"name": "shop", "uid": "1b2a9a3c"}}}`
	userClaims = `{"sub": "00uid4BxXw6I6TV4m0g3", "email": "ana@acme.com", "email_verified": true, "groups": ["dev", "oncall"],
		"realm_access": {"roles": ["ops"]}, "level": 12345678901234567890}`
)

// TestClaimMatching: all that a key wants must be in a token, each value whole, but for one star.
func TestClaimMatching(t *testing.T) {
	t.Parallel()
	for _, m := range []struct {
		said string
		want requiredClaims
		fits bool
	}{
		{githubClaims, requiredClaims{"repository_id": "74", "environment": "production"}, true},
		{githubClaims, requiredClaims{"repository_id": "74", "environment": "staging"}, false},
		{githubClaims, requiredClaims{"repository_id": "7"}, false},
		{githubClaims, requiredClaims{"job_workflow_ref": "octo-org/octo-automation/*@refs/heads/main"}, true},
		{githubClaims, requiredClaims{"nothing": "*"}, false},
		{gitlabClaims, requiredClaims{"project_id": "20", "ref_protected": "false", "runner_id": "1"}, true},
		{gitlabClaims, requiredClaims{"groups_direct": "mygroup/mysubgroup"}, true},
		{gitlabClaims, requiredClaims{"groups_direct": "mygroup"}, false},
		{gitlabClaims, requiredClaims{"user_identities": "*"}, false},
		{kubernetesClaims, requiredClaims{"/kubernetes.io/namespace": "shop", "/kubernetes.io/serviceaccount/name": "sh*"}, true},
		{kubernetesClaims, requiredClaims{"/kubernetes.io/namespace/name": "shop"}, false},
		{userClaims, requiredClaims{"groups": "oncall"}, true},
		{userClaims, requiredClaims{"groups": "on"}, false},
		{userClaims, requiredClaims{"groups": "dev,oncall"}, false},
		{userClaims, requiredClaims{"/realm_access/roles": "ops", "level": "12345678901234567890", "email_verified": "true"}, true},
	} {
		said, err := parseTokenClaims([]byte(m.said))
		if err != nil {
			t.Fatal(err)
		}
		if said.match(m.want) != m.fits {
			t.Errorf("%v fits %.60s: %t", m.want, m.said, !m.fits)
		}
	}
	for _, m := range []struct {
		said, add, actor string
		issuer           issuerConfig
	}{
		{userClaims, "", "ana@acme.com", issuerConfig{Name: "okta"}},
		{userClaims, `"email_verified": false`, "okta/00uid4BxXw6I6TV4m0g3", issuerConfig{Name: "okta"}},
		{userClaims, `"email_verified": null`, "okta/00uid4BxXw6I6TV4m0g3", issuerConfig{Name: "okta", Actor: "email"}},
		{userClaims, `"preferred_username": "ana@corp"`, "ana@corp", issuerConfig{Name: "entra", Actor: "preferred_username"}},
		{kubernetesClaims, "", "eu/system:serviceaccount:shop:shop", issuerConfig{Name: "eu"}},
		{`{"sub": "a\nb"}`, "", "eu/a b", issuerConfig{Name: "eu"}},
	} {
		said, err := parseTokenClaims([]byte(m.said))
		if err != nil {
			t.Fatal(err)
		}
		if m.add != "" {
			more, err := parseTokenClaims([]byte("{" + m.add + "}"))
			if err != nil {
				t.Fatal(err)
			}
			maps.Copy(said, more)
		}
		said.dropUnverifiedEmail()
		if got := said.actor(m.issuer); got != m.actor {
			t.Errorf("%.40s with %q is %q, want %q", m.said, m.add, got, m.actor)
		}
	}
}

// TestSameURL: an address stays the same with a slash at the end, the usual port, or capitals.
func TestSameURL(t *testing.T) {
	t.Parallel()
	for _, same := range []string{"https://confman.example.com/", "https://Confman.Example.COM", "HTTPS://confman.example.com:443",
		"https://confman.example.com:443/"} {
		if !sameURL(same, clusterURL) {
			t.Errorf("%s is another address", same)
		}
	}
	for _, other := range []string{"", "http://confman.example.com", "https://confman.example.com:8443", "https://confman.example.com/a",
		"https://confman.example.com.evil.org", "confman.example.com"} {
		if sameURL(other, clusterURL) {
			t.Errorf("%s is the same address", other)
		}
	}
}

// TestIssuerValidation: the configuration names whose tokens count, so that no stranger gets in.
func TestIssuerValidation(t *testing.T) {
	t.Parallel()
	for _, m := range []struct{ url, issuers, want string }{
		{clusterURL, `{"Name": "okta", "Url": "https://acme.okta.com"}`, ""},
		{clusterURL, `{"Name": "eu", "Url": "kubernetes", "PublicKeys": "eu.jwks"}, {"Name": "us", "Url": "kubernetes", "PublicKeys": "us.jwks"}`, ""},
		{"", `{"Name": "okta", "Url": "https://acme.okta.com"}`, "Auth.Url: missing"},
		{"confman.example.com", `{"Name": "okta", "Url": "https://acme.okta.com"}`, "Auth.Url: "},
		{clusterURL + "/#", `{"Name": "okta", "Url": "https://acme.okta.com"}`, "Auth.Url: "},
		{clusterURL, `{"Url": "https://acme.okta.com"}`, "Auth.Issuers[0].Name: "},
		{clusterURL, `{"Name": "okta"}`, "Auth.Issuers[0].Url: missing"},
		{clusterURL, `{"Name": "okta", "Url": "acme"}`, "Auth.Issuers[0].Url: "},
		{clusterURL, `{"Name": "a", "Url": "https://a"}, {"Name": "A", "Url": "https://b"}`, "Auth.Issuers[1].Name: there is an issuer a"},
		{clusterURL, `{"Name": "github", "Url": "https://token.actions.githubusercontent.com"}`, "Auth.Issuers[0].Claims: missing"},
		{clusterURL, `{"Name": "github", "Url": "https://token.actions.githubusercontent.com/", "Claims": {"repository_owner_id": "*"}}`, "Auth.Issuers[0].Claims: "},
		{clusterURL, `{"Name": "github", "Url": "https://token.actions.githubusercontent.com", "Claims": {"repository_owner_id": "65"}}`, ""},
		{clusterURL, `{"Name": "gitlab", "Url": "https://gitlab.com"}`, "Auth.Issuers[0].Claims: missing"},
	} {
		var c config
		if err := json.Unmarshal([]byte(`{"Url": "`+m.url+`", "Issuers": [`+m.issuers+`]}`), &c.Auth); err != nil {
			t.Fatal(err)
		}
		err := c.validateIssuers()
		if (err == nil) != (m.want == "") || err != nil && !strings.HasPrefix(err.Error(), m.want) {
			t.Errorf("%s: %v, want %q", m.issuers, err, m.want)
		}
	}
}

// issuerSetFor returns the issuers of a configuration with this one, as a node has them that keeps its files in dir.
func issuerSetFor(s *fakeIssuer, dir string) *issuerSet {
	cfg := defaultConfig()
	cfg.Cluster.NodeId = "node1"
	cfg.Storage.DataPath = dir
	cfg.Auth.Url = clusterURL
	cfg.Auth.Issuers = []issuerConfig{{Name: "ci", Url: s.url, Claims: requiredClaims{"repository_owner_id": "65"}}}
	return newIssuerSet(cfg, slog.New(slog.DiscardHandler))
}

// TestVerifyJWT: what an issuer lists counts, and nothing else, also while it does not answer. Whoever sends many forged tokens keeps nobody out, and costs
// the issuer one request.
func TestVerifyJWT(t *testing.T) {
	t.Parallel()
	s, dir := newFakeIssuer(t), t.TempDir()
	trusted := issuerSetFor(s, dir)
	later := func() { // more than jwksMinInterval
		ci := trusted.all[0]
		ci.mu.Lock()
		defer ci.mu.Unlock()
		ci.lastFetch = time.Time{}
	}
	check := func(what, token string, want error) {
		t.Helper()
		if _, err := trusted.verifyJWT(t.Context(), token); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", what, err, want)
		}
	}

	s.down.Store(true)
	good := s.sign(githubClaims)
	check("the issuer has never answered", good, errUnavailable)
	s.down.Store(false)
	check("the issuer was asked a moment ago", good, errUnavailable)
	later()
	check("the issuer answers", good, nil)
	s.down.Store(true)
	later()
	check("the issuer does not answer any more", good, nil)
	trusted = issuerSetFor(s, dir)
	check("after a restart it does not answer either", good, nil)
	s.down.Store(false)

	// Somebody else's signature, one with the public key as a secret, and none.
	stranger := newFakeIssuer(t)
	stranger.url = s.url
	trusted.all[0].refreshJWKS(t.Context(), 0)
	later()
	before := s.requests.Load()
	var all sync.WaitGroup
	for i := range 1000 {
		all.Go(func() {
			check("a forged token", stranger.sign(githubClaims, "jti", i), errUnauthorized)
			if i%10 == 0 {
				check("a good one beside them", good, nil)
			}
		})
	}
	all.Wait()
	if asked := s.requests.Load() - before; asked != 1 {
		t.Errorf("1000 forged tokens cost the issuer %d requests", asked)
	}
	said := map[string]any{"iss": s.url, "aud": clusterURL, "exp": time.Now().Unix() + 60, "repository_owner_id": "65"}
	check("a signature with a secret", signToken(t, jose.HS256, s.jwks(), s.keyID, said), errUnauthorized)
	otherKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	check("a signature of another kind", signToken(t, jose.RS256, otherKey, s.keyID, said), errUnauthorized)
	_, unsigned, _ := strings.Cut(good, ".")
	check("no signature", "eyJhbGciOiJub25lIn0."+unsigned, errUnauthorized)

	// Another key takes its place.
	s.rotate("second")
	next := s.sign(githubClaims)
	later()
	check("a new key", next, nil)
	check("the old key, which the issuer no longer lists", good, errUnauthorized)

	for what, token := range map[string]string{
		"for another service":        s.sign(githubClaims, "aud", "https://files.example.com"),
		"for nobody":                 s.sign(githubClaims, "aud", nil),
		"of another owner":           s.sign(githubClaims, "repository_owner_id", "66"),
		"of another issuer":          s.sign(githubClaims, "iss", "https://example.com"),
		"without an end":             s.sign(githubClaims, "exp", nil),
		"that has ended":             s.sign(githubClaims, "exp", time.Now().Unix()-11),
		"whose time has not come":    s.sign(githubClaims, "nbf", time.Now().Unix()+15),
		"with a key for encryption":  "eyJh.b.c",
		"with a name for two values": s.sign(githubClaims) + "x",
	} {
		check("a token "+what, token, errUnauthorized)
	}
	for what, token := range map[string]string{
		"for several services":     s.sign(githubClaims, "aud", []string{"https://files.example.com", "https://CONFMAN.example.com:443/"}),
		"by a clock that is slow":  s.sign(githubClaims, "exp", time.Now().Unix()-5),
		"by a clock that is ahead": s.sign(githubClaims, "nbf", time.Now().Unix()+5),
	} {
		check("a token "+what, token, nil)
	}

	// The y of this key begins with a zero. Some issuers leave that out, and others write one too many.
	for _, m := range []struct {
		x, y   string
		counts bool
	}{
		{"p0wy7YTPADOQDQNp3LaOsYXJLRjFfKPoWNX5AsvYlVs", "AKBsZj47OJtJmL1l1BHk6ofP3YnciRLSKZTa79ZupNk", true},
		{"p0wy7YTPADOQDQNp3LaOsYXJLRjFfKPoWNX5AsvYlVs", "oGxmPjs4m0mYvWXUEeTqh8_didyJEtIplNrv1m6k2Q", true},
		{"AKdMMu2EzwAzkA0Dady2jrGFyS0YxXyj6FjV-QLL2JVb", "AKBsZj47OJtJmL1l1BHk6ofP3YnciRLSKZTa79ZupNk", true},
		{"AadMMu2EzwAzkA0Dady2jrGFyS0YxXyj6FjV-QLL2JVb", "AKBsZj47OJtJmL1l1BHk6ofP3YnciRLSKZTa79ZupNk", false},
	} {
		keys, err := parseJWKS([]byte(`{"keys":[{"kty":"EC","crv":"P-256","x":"` + m.x + `","y":"` + m.y + `"}]}`))
		if err != nil || (len(keys) == 1) != m.counts {
			t.Errorf("of a key with x %s and y %s there are %v, %v", m.x, m.y, keys, err)
		}
	}
}

// TestJWTExpiryEndsWatches: when a token ends, its wait is answered as if nothing was new, and its stream ends. When its key is removed, both end at once.
func TestJWTExpiryEndsWatches(t *testing.T) {
	t.Parallel()
	s := newFakeIssuer(t)
	public, err := parseJWKS(s.jwks())
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		key := &apiKey{Name: "ci", keyPolicy: keyPolicy{Role: "reader", Principal: "ci", Namespaces: patterns{"app"}, Issuer: "ci",
			Claims: requiredClaims{"repository_id": "74"}}}
		w.apply(setCommand("app", "k", "v"), &command{Op: "grant", KeyName: "ci", NewKey: key})
		srv := newReadOnlyServer(w)
		trusted := issuerSetFor(s, t.TempDir())
		trusted.all[0].jwks.Store(&public)
		srv.auth.issuers.Store(trusted)
		now := time.Now()
		srv.node.readIndex.freshAsOf.Store(&now)

		// ends waits with a token until end is called, after which its requests must be over.
		ends := func(after time.Duration, status int, end func()) {
			t.Helper()
			token := s.sign(githubClaims)
			wait := startRequest(srv, keyPath("app", "k")+"?stale&wait=5m", "If-None-Match", `"1"`, "X-API-Key", token)
			stream := startRequest(srv, "/api/v1/audit/app?stale", "Accept", "text/event-stream", "X-API-Key", token)
			time.Sleep(after - time.Second)
			synctest.Wait()
			if wait.isDone() || stream.isDone() {
				t.Errorf("before its time the wait is over: %t, and the stream: %t", wait.isDone(), stream.isDone())
			}
			end()
			time.Sleep(2 * time.Second)
			synctest.Wait()
			if !wait.isDone() || !stream.isDone() {
				t.Fatalf("the wait is over: %t, and the stream: %t", wait.isDone(), stream.isDone())
			}
			if a := wait.response(); a.status != status {
				t.Errorf("the wait is answered %v, want %d", a, status)
			}
		}
		srv.cfg.Limits.MaxWait = "5m"
		ends(5*time.Minute, http.StatusNotModified, func() {})
		ends(time.Minute, http.StatusForbidden, func() {
			w.apply(&command{Op: "key", KeyName: "ci"})
			srv.auth.loadKeys()
		})

		soon := time.Now().Add(time.Minute).Format(time.RFC3339)
		key.NotAfter = &soon
		w.apply(&command{Op: "grant", KeyName: "ci", NewKey: key})
		srv.auth.loadKeys()
		ends(time.Minute, http.StatusForbidden, func() {
			time.Sleep(time.Second + time.Millisecond)
			srv.auth.cancelExpired()
		})
		srv.auth.keysSynced.Store(false)
		late := startRequest(srv, "/api/v1/whoami", "X-API-Key", s.sign(githubClaims))
		synctest.Wait()
		if a := late.response(); a.status != http.StatusServiceUnavailable {
			t.Errorf("a node that may lack a key answers a token that fits none with %v", a)
		}
	})
}

// TestIssuerDown: a node starts without an issuer, and knows after a restart what this has said before.
func TestIssuerDown(t *testing.T) {
	t.Parallel()
	s := newFakeIssuer(t)
	s.down.Store(true)
	c := startCluster(t, 1, func(doc map[string]any) {
		doc["Auth"].(map[string]any)["Url"] = clusterURL
		doc["Auth"].(map[string]any)["Issuers"] = []any{map[string]any{"Name": "ci", "Url": s.url}}
	})
	n := c.nodes[0]
	a := mustDo(t, "PUT", n.url+"/api/v1/keys/ci", adminKey, `{"role":"reader","issuer":"ci","claims":{"repository_id":"74"}}`)
	if a.status != http.StatusCreated {
		t.Fatalf("a key for tokens: %v", a)
	}
	token := s.sign(githubClaims)
	a, err := doWith(redirectingClient, "GET", n.url+"/api/v1/whoami", token, "")
	if err != nil || a.status != http.StatusServiceUnavailable || !strings.Contains(string(a.body), "the public keys of the issuer ci are not known now") {
		t.Errorf("while the issuer has never answered: %v, %v", a, err)
	}

	isLetIn := func(when string) {
		t.Helper()
		if a := mustDo(t, "GET", n.url+"/api/v1/whoami", token, ""); a.status != http.StatusOK {
			t.Errorf("%s: %v", when, a)
		}
	}
	s.down.Store(false)
	isLetIn("when the issuer answers")
	s.down.Store(true)
	n.stop()
	c.start()
	isLetIn("after a restart without the issuer")
	s.rotate("new")
	a, err = doWith(redirectingClient, "GET", n.url+"/api/v1/whoami", s.sign(githubClaims), "")
	if err != nil || a.status != http.StatusServiceUnavailable {
		t.Errorf("a token by a new key while the issuer is down: %v, %v", a, err)
	}
}

// TestJWTAuth: a token is a key. It has the rights of all keys that fit it, and the trail says whose it was.
func TestJWTAuth(t *testing.T) {
	t.Parallel()
	github, people := newFakeIssuer(t), newFakeIssuer(t)
	eu, us := newFakeIssuer(t), newFakeIssuer(t)
	dir := t.TempDir()
	c := newCluster(t, 1, func(doc map[string]any) {
		var rows []any
		for name, s := range map[string]*fakeIssuer{"eu": eu, "us": us} { // two clusters, of one address
			writeFile(t, filepath.Join(dir, name+".jwks"), string(s.jwks()))
			s.url = "https://kubernetes.default.svc.cluster.local"
			rows = append(rows, map[string]any{"Name": name, "Url": s.url, "PublicKeys": filepath.Join(dir, name+".jwks")})
		}
		doc["Auth"].(map[string]any)["Url"] = clusterURL
		doc["Auth"].(map[string]any)["Issuers"] = append(rows, map[string]any{"Name": "github", "Url": github.url,
			"Claims": map[string]string{"repository_owner_id": "65"}},
			map[string]any{"Name": "okta", "Url": people.url})
	})
	c.start()
	n := c.nodes[0]
	s := newShell(t, adminKey, n)
	for _, ns := range []string{"shop-production", "shop-staging"} {
		n.put(t, ns, "k", "v")
	}
	code, out, log := s.run("", "key", "add", "shop-deploy", "-role", "admin", "-namespaces", "shop-production", "-from", "github",
		"repository_id=74", "environment=production")
	says := "github with environment=production, repository_id=74 can now read and change shop-production"
	if code != 0 || out != "" || !strings.Contains(log, says) {
		t.Fatalf("key add -from: exit status %d, %q, %s", code, out, log)
	}
	for _, line := range []string{
		"add repo -namespaces shop-staging -from github repository_id=74", "add pods -namespaces shop-* -from eu /kubernetes.io/namespace=shop",
		"add devs -role admin -namespaces *-staging -reads * -from okta groups=dev", "add ana -role admin -from okta email=ana@acme.com",
	} {
		if code, _, log := s.run("", append([]string{"key"}, strings.Fields(line)...)...); code != 0 {
			t.Fatalf("%s: %s", line, log)
		}
	}
	s.mustFail(2, "without a claim", "key", "add", "all", "-from", "github")
	s.mustFail(2, "-from is empty", "key", "add", "all", "-from", "")
	s.mustFail(2, "is a variable not set", "key", "add", "all", "-from", "github", "repository_id=")
	s.mustFail(1, "there is no issuer", "key", "add", "all", "-from", "gitlab", "project_id=1")
	s.mustFail(1, "has no text that could be replaced", "key", "rotate", "repo")
	if out := s.mustRun("key", "set", "repo", "-expires", "90d"); !strings.Contains(out, "github") || !strings.Contains(out, "repository_id=74") {
		t.Errorf("after a change of its rights the key is\n%s", out)
	}

	ask := func(method, path, token, body string) *httpResponse {
		t.Helper()
		return mustDo(t, method, n.url+path, token, body)
	}
	production, staging := github.sign(githubClaims), github.sign(githubClaims, "environment", "staging")
	for _, m := range []struct {
		what, method, path, token string
		status                    int
		says                      string
	}{
		{"both keys fit", "GET", "/api/v1/whoami", production, 200,
			`"grants":[{"role":"admin","namespaces":["shop-production"]},{"role":"reader","namespaces":["shop-staging"]}]`},
		{"both keys fit", "GET", "/api/v1/whoami", production, 200, `"actor":"github/repo:octo-org/octo-repo:environment:production","role":"admin"`},
		{"the rights do not mix", "DELETE", keyPath("shop-staging", "k"), production, 403, "may only read this namespace"},
		{"one key fits", "GET", keyPath("shop-staging", "k"), staging, 200, `"value":"v"`},
		{"one key fits", "GET", keyPath("shop-production", "k"), staging, 403, "limited to other namespaces"},
		{"no key fits", "GET", "/api/v1/whoami", github.sign(githubClaims, "repository_id", "75", "environment", "staging"), 403,
			"github says environment=staging, repository_id=75; no key fits that"},
		{"for another address", "GET", "/api/v1/whoami", github.sign(githubClaims, "aud", "https://files.example.com"), 401, "set CONFMAN_URL=" + clusterURL},
		{"a pod", "GET", "/api/v1/whoami", eu.sign(kubernetesClaims), 200, `"actor":"eu/system:serviceaccount:shop:shop"`},
		{"a pod of another cluster", "GET", "/api/v1/whoami", us.sign(kubernetesClaims), 403, "us says"},
		{"a person", "GET", "/api/v1/whoami", people.sign(userClaims), 200, `"actor":"ana@acme.com","role":"admin","namespaces":null`},
		{"an address that is not verified", "GET", "/api/v1/whoami", people.sign(userClaims, "email_verified", false), 200,
			`"actor":"okta/00uid4BxXw6I6TV4m0g3","role":"admin","namespaces":["*-staging"]`},
		{"groups are compared whole", "GET", "/api/v1/whoami", people.sign(userClaims, "email_verified", false, "groups", []string{"dev-eu", "de"}), 403,
			"no verified email, groups=dev-eu,de; no key fits"},
		{"too many groups", "GET", "/api/v1/whoami", people.sign(userClaims, "email", nil, "groups", nil, "_claim_names", map[string]string{"groups": "src1"}), 403,
			"that the list groups is too long for a token"},
	} {
		if a := ask(m.method, m.path, m.token, ""); a.status != m.status || !strings.Contains(strings.ReplaceAll(string(a.body), `\"`, `"`), m.says) {
			t.Errorf("%s: %s %s: %v, want %d and %q", m.what, m.method, m.path, a, m.status, m.says)
		}
	}
	if log := n.logOutput(); strings.Contains(log, "dev-eu") || strings.Contains(log, "repository_id=75") {
		t.Error("the log says what tokens say")
	}

	// A token is not the last key that can do everything, and a key that is made anew is another one.
	c.deleteAPIKey("ana")
	if a := ask("GET", "/api/v1/whoami", people.sign(userClaims), ""); !strings.Contains(string(a.body), `"namespaces":["*-staging"]`) {
		t.Errorf("without one of her keys a person is %v", a)
	}
	c.deleteAPIKey("repo")
	a := ask("PUT", "/api/v1/keys/repo", adminKey, `{"role":"reader","issuer":"github","claims":{"repository_id":"75"}}`)
	if a.status != 201 || strings.Contains(string(a.body), `"key"`) {
		t.Errorf("a key for tokens is answered %v", a)
	}
	if a := ask("GET", "/api/v1/whoami", staging, ""); a.status != 403 {
		t.Errorf("a token of before has the rights of a key that was made anew: %v", a)
	}

	// Commands send what is in a file now.
	file := filepath.Join(dir, "token")
	writeFile(t, file, "none\n")
	pod := newShell(t, "", n)
	pod.env = append(pod.env, "CONFMAN_KEY_FILE="+file)
	pod.mustFail(1, "(CONFMAN_KEY_FILE)", "get", "shop-staging", "k")
	writeFile(t, file, eu.sign(kubernetesClaims)+"\n")
	if out := pod.mustRun("get", "shop-staging", "k"); out != "v" {
		t.Errorf("with a token in a file: %q", out)
	}

	// A job of GitHub's has no key at all. Its tokens are for the address that it asks, and end before the job does.
	var asked atomic.Int32
	ci := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.Header.Get("Authorization") != "Bearer job" || r.URL.Query().Get("api-version") != "2.0" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		now := time.Now().Unix()
		json.NewEncoder(w).Encode(map[string]string{"value": github.sign(githubClaims, "aud", r.URL.Query().Get("audience"), "exp", now+2)})
	}))
	defer ci.Close()
	job := newShell(t, "", n)
	job.env = append(job.env, "GITHUB_ACTIONS=true")
	job.mustFail(1, "id-token: write", "get", "shop-production")
	job.env = append(job.env, "ACTIONS_ID_TOKEN_REQUEST_URL="+ci.URL+"/?api-version=2.0", "ACTIONS_ID_TOKEN_REQUEST_TOKEN=job")
	job.mustFail(1, "set CONFMAN_URL="+clusterURL, "get", "shop-production")
	c.configure(func(doc map[string]any) { doc["Auth"].(map[string]any)["Url"] = n.url + "/" })
	n.reload()
	code, out, log = job.run("", "set", "shop-production", "DEPLOYED=yes")
	if code != 0 || out != "1 changed, revision "+fmt.Sprint(n.lastEvent(t, "shop-production").Revision)+"\n" {
		t.Errorf("a job sets a value: exit status %d, %q, %s", code, out, log)
	}
	if e := n.lastEvent(t, "shop-production"); e.Actor != "github/repo:octo-org/octo-repo:environment:production" {
		t.Errorf("the trail says of a job %s", e.raw)
	}
	before := asked.Load()
	run := job.command("run", "-once", "shop-production", "--", "sh", "-c", "sleep 4")
	follow := job.command("log", "-f", "shop-production")
	if err := errors.Join(run.Run(), follow.Start()); err != nil {
		t.Error(err)
	}
	eventually(t, waitTimeout, func() error {
		if more := asked.Load() - before; more < 3 {
			return fmt.Errorf("a command that goes on has asked for %d tokens", more)
		}
		return nil
	})
	follow.Process.Kill()
	follow.Wait()
}
