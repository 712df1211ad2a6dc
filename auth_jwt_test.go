// This file tests JWT validation, JWKS caching and claim matching against fake issuers.

package main

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/big"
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

func signToken(tb testing.TB, alg jose.SignatureAlgorithm, key any, keyID string, claims map[string]any) string {
	tb.Helper()
	payload, err := json.Marshal(claims)
	if err != nil {
		tb.Fatal(err)
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: alg, Key: key}, (&jose.SignerOptions{}).WithHeader("kid", keyID))
	if err != nil {
		tb.Fatal(err)
	}
	signed, err := signer.Sign(payload)
	if err != nil {
		tb.Fatal(err)
	}
	token, err := signed.CompactSerialize()
	if err != nil {
		tb.Fatal(err)
	}
	return token
}

// Sample claims from each issuer's documentation.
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

// TestClaimMatching checks that every required claim must match in full, apart from one wildcard,
// and how the audit log's actor is derived from claims.
func TestClaimMatching(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		token    string
		required requiredClaims
		want     bool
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
		{userClaims, requiredClaims{"groups": "Dev"}, false},
		{userClaims, requiredClaims{"email": "*@ACME.com"}, true},
		{`{"email": "Ken@Acme.com"}`, requiredClaims{"email": "ken@acme.com"}, true},
		{`{"email": "\u212aen@acme.com"}`, requiredClaims{"email": "ken@acme.com"}, false}, // Kelvin sign
		{userClaims, requiredClaims{"groups": "dev,oncall"}, false},
		{userClaims, requiredClaims{"/realm_access/roles": "ops", "level": "12345678901234567890", "email_verified": "true"}, true},
	} {
		claims, err := parseTokenClaims([]byte(tc.token))
		if err != nil {
			t.Fatal(err)
		}
		if claims.match(tc.required) != tc.want {
			t.Errorf("match(%v) on %.60s = %t, want %t", tc.required, tc.token, !tc.want, tc.want)
		}
	}
	issuers := &issuerSet{all: []*tokenIssuer{{issuerConfig: issuerConfig{Name: "eu"}}}}
	ring := newTestRing([]apiKey{
		{Name: "admin", keyPolicy: keyPolicy{Principal: "admin"}},
		{Name: "laptop", keyPolicy: keyPolicy{Principal: "tom@acme.com"}},
		{Name: "ana@acme.com", keyPolicy: keyPolicy{Principal: "ana@acme.com", Issuer: "okta"}, User: &oidcUser{}},
	})
	const subject = "okta/00uid4BxXw6I6TV4m0g3"
	for _, tc := range []struct {
		token, add, actor string
		issuer            issuerConfig
	}{
		{userClaims, "", "ana@acme.com", issuerConfig{Name: "okta"}},
		{userClaims, `"email_verified": false`, "okta/00uid4BxXw6I6TV4m0g3", issuerConfig{Name: "okta"}},
		{userClaims, `"email_verified": null`, "okta/00uid4BxXw6I6TV4m0g3", issuerConfig{Name: "okta", Actor: "email"}},
		{userClaims, `"preferred_username": "ana@corp"`, "ana@corp", issuerConfig{Name: "entra", Actor: "preferred_username"}},
		{userClaims, `"email_verified": false`, "ana@acme.com", issuerConfig{Name: "okta", TrustEmail: true}},
		{userClaims, `"email": "Ana@acme.com"`, "Ana@acme.com", issuerConfig{Name: "okta"}},
		{userClaims, `"email": "admin"`, subject, issuerConfig{Name: "okta"}},
		{userClaims, `"email": "removed-key"`, subject, issuerConfig{Name: "okta"}},
		{userClaims, `"email": "Tom@acme.com"`, subject, issuerConfig{Name: "okta"}},
		{userClaims, `"login": "confman"`, subject, issuerConfig{Name: "okta", Actor: "login"}},
		{userClaims, `"login": "ana"`, "ana", issuerConfig{Name: "okta", Actor: "login"}},
		{userClaims, `"login": "admin\n"`, subject, issuerConfig{Name: "okta", Actor: "login"}},
		{userClaims, `"login": "eu/system:serviceaccount:shop:shop"`, subject, issuerConfig{Name: "okta", Actor: "login"}},
		{kubernetesClaims, "", "eu/system:serviceaccount:shop:shop", issuerConfig{Name: "eu"}},
		{`{"sub": "a\nb"}`, "", "eu/a b", issuerConfig{Name: "eu"}},
	} {
		claims, err := parseTokenClaims([]byte(tc.token))
		if err != nil {
			t.Fatal(err)
		}
		if tc.add != "" {
			extra, err := parseTokenClaims([]byte("{" + tc.add + "}"))
			if err != nil {
				t.Fatal(err)
			}
			maps.Copy(claims, extra)
		}
		claims.dropUntrustedEmail(tc.issuer)
		if got := issuers.actor(ring, claims.displayName(tc.issuer), tc.issuer.Name, claims.value("sub")); got != tc.actor {
			t.Errorf("%.40s with %q: got actor %q, want %q", tc.token, tc.add, got, tc.actor)
		}
	}
}

func TestSameURL(t *testing.T) {
	t.Parallel()
	for _, same := range []string{"https://confman.example.com/", "https://Confman.Example.COM", "HTTPS://confman.example.com:443",
		"https://confman.example.com:443/"} {
		if !sameURL(same, clusterURL) {
			t.Errorf("sameURL(%q, %q) = false, want true", same, clusterURL)
		}
	}
	for _, other := range []string{"", "http://confman.example.com", "https://confman.example.com:8443", "https://confman.example.com/a",
		"https://confman.example.com.evil.org", "confman.example.com"} {
		if sameURL(other, clusterURL) {
			t.Errorf("sameURL(%q, %q) = true, want false", other, clusterURL)
		}
	}
}

func TestIssuerValidation(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ url, issuers, want string }{
		{clusterURL, `{"Name": "okta", "Url": "https://acme.okta.com"}`, ""},
		{clusterURL, `{"Name": "eu", "Url": "kubernetes", "PublicKeys": "eu.jwks"}, {"Name": "us", "Url": "kubernetes", "PublicKeys": "us.jwks"}`, ""},
		{"", `{"Name": "okta", "Url": "https://acme.okta.com"}`, "Auth.Url: missing"},
		{"confman.example.com", `{"Name": "okta", "Url": "https://acme.okta.com"}`, "Auth.Url: "},
		{clusterURL + "/#", `{"Name": "okta", "Url": "https://acme.okta.com"}`, "Auth.Url: "},
		{clusterURL, `{"Url": "https://acme.okta.com"}`, "Auth.Issuers[0].Name: "},
		{clusterURL, `{"Name": "okta"}`, "Auth.Issuers[0].Url: missing"},
		{clusterURL, `{"Name": "okta", "Url": "acme"}`, "Auth.Issuers[0].Url: "},
		{clusterURL, `{"Name": "a", "Url": "https://a"}, {"Name": "A", "Url": "https://b"}`, "Auth.Issuers[1].Name: duplicate issuer a"},
		{clusterURL, `{"Name": "github", "Url": "https://token.actions.githubusercontent.com"}`, "Auth.Issuers[0].Claims: missing"},
		{clusterURL, `{"Name": "github", "Url": "https://token.actions.githubusercontent.com/", "Claims": {"repository_owner_id": "*"}}`, "Auth.Issuers[0].Claims: "},
		{clusterURL, `{"Name": "github", "Url": "https://token.actions.githubusercontent.com", "Claims": {"repository_owner_id": "65"}}`, ""},
		{clusterURL, `{"Name": "gitlab", "Url": "https://gitlab.com"}`, "Auth.Issuers[0].Claims: missing"},
	} {
		var c config
		if err := json.Unmarshal([]byte(`{"Url": "`+tc.url+`", "Issuers": [`+tc.issuers+`]}`), &c.Auth); err != nil {
			t.Fatal(err)
		}
		err := c.validateIssuers()
		if !matchesErrorPrefix(err, tc.want) {
			t.Errorf("%s: got %v, want %q", tc.issuers, err, tc.want)
		}
	}
}

// matchesErrorPrefix reports whether err starts with prefix. An empty prefix matches only nil.
func matchesErrorPrefix(err error, prefix string) bool {
	if prefix == "" {
		return err == nil
	}
	return err != nil && strings.HasPrefix(err.Error(), prefix)
}

// issuerSetFor returns an issuerSet that trusts s and caches its JWKS in dir.
func issuerSetFor(s *fakeIssuer, dir string) *issuerSet {
	cfg := defaultConfig()
	cfg.Cluster.NodeId = "node1"
	cfg.Storage.DataPath = dir
	cfg.Auth.Url = clusterURL
	cfg.Auth.Issuers = []issuerConfig{{Name: "ci", Url: s.url, Claims: requiredClaims{"repository_owner_id": "65"}}}
	return newIssuerSet(cfg, slog.New(slog.DiscardHandler))
}

// TestVerifyJWT checks that exactly the keys in the JWKS are trusted, even while the issuer is
// down. A flood of forged tokens must cost the issuer one request and not affect valid tokens.
func TestVerifyJWT(t *testing.T) {
	t.Parallel()
	s, dir := newFakeIssuer(t), t.TempDir()
	issuers := issuerSetFor(s, dir)
	allowFetch := func() { // as if jwksMinInterval had passed
		ci := issuers.all[0]
		ci.mu.Lock()
		defer ci.mu.Unlock()
		ci.lastFetch = time.Time{}
	}
	check := func(name, token string, want error) {
		t.Helper()
		if _, err := issuers.verifyJWT(t.Context(), token); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", name, err, want)
		}
	}

	s.down.Store(true)
	good := s.sign(githubClaims)
	check("issuer never reached", good, errUnavailable)
	s.down.Store(false)
	check("within jwksMinInterval of the failure", good, errUnavailable)
	allowFetch()
	check("issuer up", good, nil)
	s.down.Store(true)
	allowFetch()
	check("issuer down again", good, nil)
	issuers = issuerSetFor(s, dir)
	check("issuer down after a restart", good, nil)
	s.down.Store(false)

	// Forgeries: an unknown signing key, HMAC keyed with the JWKS, another algorithm, and alg=none.
	forger := newFakeIssuer(t)
	forger.url = s.url
	issuers.all[0].refreshJWKS(t.Context(), 0)
	allowFetch()
	before, start := s.requests.Load(), time.Now()
	var wg sync.WaitGroup
	for i := range 1000 {
		wg.Go(func() {
			check("forged token", forger.sign(githubClaims, "jti", i), errUnauthorized)
			if i%10 == 0 {
				check("valid token among forged ones", good, nil)
			}
		})
	}
	wg.Wait()
	allowed := 1 + int(time.Since(start)/jwksMinInterval)
	if n := int(s.requests.Load() - before); n < 1 || n > allowed {
		t.Errorf("1000 forged tokens caused %d requests to the issuer, want 1 to %d", n, allowed)
	}
	claims := map[string]any{"iss": s.url, "aud": clusterURL, "exp": time.Now().Unix() + 60, "repository_owner_id": "65"}
	check("HMAC signature", signToken(t, jose.HS256, s.jwks(), s.keyID, claims), errUnauthorized)
	otherKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	check("wrong algorithm", signToken(t, jose.RS256, otherKey, s.keyID, claims), errUnauthorized)
	_, unsigned, _ := strings.Cut(good, ".")
	check("no signature", "eyJhbGciOiJub25lIn0."+unsigned, errUnauthorized)

	// Rotate the signing key.
	s.rotate("second")
	next := s.sign(githubClaims)
	allowFetch()
	check("new signing key", next, nil)
	check("retired signing key", good, errUnauthorized)

	for name, token := range map[string]string{
		"wrong audience":    s.sign(githubClaims, "aud", "https://files.example.com"),
		"no audience":       s.sign(githubClaims, "aud", nil),
		"wrong owner":       s.sign(githubClaims, "repository_owner_id", "66"),
		"wrong issuer":      s.sign(githubClaims, "iss", "https://example.com"),
		"no expiry":         s.sign(githubClaims, "exp", nil),
		"expired":           s.sign(githubClaims, "exp", time.Now().Unix()-11),
		"not yet valid":     s.sign(githubClaims, "nbf", time.Now().Unix()+600),
		"malformed":         "eyJh.b.c",
		"corrupt signature": s.sign(githubClaims) + "x",
	} {
		check(name, token, errUnauthorized)
	}
	for name, token := range map[string]string{
		"several audiences":     s.sign(githubClaims, "aud", []string{"https://files.example.com", "https://CONFMAN.example.com:443/"}),
		"exp within clock skew": s.sign(githubClaims, "exp", time.Now().Unix()-5),
		"nbf within clock skew": s.sign(githubClaims, "nbf", time.Now().Unix()+59),
	} {
		check(name, token, nil)
	}

	// This key's y has a leading zero byte. Some issuers drop it, and others add an extra one.
	for _, tc := range []struct {
		x, y  string
		valid bool
	}{
		{"p0wy7YTPADOQDQNp3LaOsYXJLRjFfKPoWNX5AsvYlVs", "AKBsZj47OJtJmL1l1BHk6ofP3YnciRLSKZTa79ZupNk", true},
		{"p0wy7YTPADOQDQNp3LaOsYXJLRjFfKPoWNX5AsvYlVs", "oGxmPjs4m0mYvWXUEeTqh8_didyJEtIplNrv1m6k2Q", true},
		{"AKdMMu2EzwAzkA0Dady2jrGFyS0YxXyj6FjV-QLL2JVb", "AKBsZj47OJtJmL1l1BHk6ofP3YnciRLSKZTa79ZupNk", true},
		{"AadMMu2EzwAzkA0Dady2jrGFyS0YxXyj6FjV-QLL2JVb", "AKBsZj47OJtJmL1l1BHk6ofP3YnciRLSKZTa79ZupNk", false},
	} {
		set, err := parseJWKS([]byte(`{"keys":[{"kty":"EC","crv":"P-256","x":"` + tc.x + `","y":"` + tc.y + `"}]}`))
		if err != nil || (len(set.keys) == 1) != tc.valid {
			t.Errorf("x=%s y=%s: got %v, %v; want valid = %t", tc.x, tc.y, set, err, tc.valid)
		}
	}
}

// TestDiscoveryOfOtherIssuer configures one tenant of a provider that serves the same discovery
// document for all. The keys that it lists must not be trusted.
func TestDiscoveryOfOtherIssuer(t *testing.T) {
	t.Parallel()
	s := newFakeIssuer(t)
	reported := s.url
	s.url += "/tenant"
	issuers := issuerSetFor(s, t.TempDir())
	if _, err := issuers.verifyJWT(t.Context(), s.sign(githubClaims)); !errors.Is(err, errUnavailable) {
		t.Errorf("token: got %v, want %v", err, errUnavailable)
	}
	_, err := issuers.all[0].discover()
	mustContain(t, fmt.Sprint(err), fmt.Sprintf("issuer %q", reported))
}

// fileIssuer returns an issuerSet whose only issuer reads jwks from a file, and the set's log.
func fileIssuer(t *testing.T, i issuerConfig, jwks string) (*issuerSet, *strings.Builder) {
	cfg := defaultConfig()
	cfg.Storage.DataPath, cfg.Auth.Url = t.TempDir(), clusterURL
	i.Name, i.PublicKeys = "idp", filepath.Join(cfg.Storage.DataPath, "idp.jwks")
	writeFile(t, i.PublicKeys, jwks)
	cfg.Auth.Issuers = []issuerConfig{i}
	log := &strings.Builder{}
	return newIssuerSet(cfg, slog.New(slog.NewTextHandler(log, nil))), log
}

// TestJWKSQuirks checks that the malformed keys of real issuers work, and that a key that cannot
// work is logged once and named in the errors of both tokens and logins.
func TestJWKSQuirks(t *testing.T) {
	t.Parallel()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	const iss = "https://idp.example.com"
	token := signToken(t, jose.RS256, key, "k1", map[string]any{"iss": iss, "sub": "1", "aud": []string{clusterURL, "client"},
		"exp": time.Now().Unix() + 3600})
	n := key.N.Bytes()
	jwk := func(n, more string) string { return `{"kty":"RSA","kid":"k1","e":"AQAB","n":"` + n + `"` + more + `}` }
	modulus := base64.RawURLEncoding.EncodeToString(n)

	template := &x509.Certificate{SerialNumber: big.NewInt(0x7abcdef0)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert = bytes.Replace(cert, []byte{0x7a, 0xbc, 0xde, 0xf0}, []byte{0x8a, 0xbc, 0xde, 0xf0}, 1)

	for _, tc := range []struct{ name, keys, wantLog, wantErr string }{
		// WSO2 Identity Server: https://github.com/wso2/product-is/issues/24621
		{"negative serial number", jwk(modulus, `,"x5c":["`+base64.StdEncoding.EncodeToString(cert)+`"]`), "", ""},
		// https://github.com/MicahParks/jwkset/issues/55
		{"invalid x5c and x5t", jwk(modulus, `,"x5c":["LS0tLS1CRUdJTg"],"x5t":"2c8b75c6cf9ea295"`), "", ""},
		// https://github.com/coreos/go-oidc/issues/193
		{"padding and a leading zero", jwk(base64.URLEncoding.EncodeToString(append([]byte{0}, n...)), ""), "", ""},
		// Cloud Foundry UAA: https://github.com/coreos/go-oidc/issues/91
		{"standard base64", jwk(base64.StdEncoding.EncodeToString(n), ""), "", ""},
		// Keycloak: https://github.com/jpadilla/pyjwt/issues/722
		{"encryption key", `{"kty":"RSA","kid":"k2","use":"enc","alg":"RSA-OAEP","e":"AQAB","n":"` + modulus + `"},` + jwk(modulus, ""),
			`level=INFO msg="skipping an encryption key in the JWKS" issuer=idp kid=k2`, ""},
		{"not an object", "null," + jwk(modulus, ""), `level=WARN msg="skipping an unusable key in the JWKS"`, ""},
		{"invalid modulus", jwk("?", ""), `level=WARN msg="skipping an unusable key in the JWKS" issuer=idp kid=k1`, `cannot use the key "k1"`},
		{"symmetric key", `{"kty":"oct","kid":"k1","k":"c2VjcmV0"}`, "not a public key", `cannot use the key "k1"`},
		{"outdated file", strings.Replace(jwk(modulus, ""), "k1", "k0", 1), "", "idp.jwks"},
	} {
		issuers, log := fileIssuer(t, issuerConfig{Url: iss, ClientId: "client"}, `{"keys":[`+tc.keys+`]}`)
		i := issuers.all[0]
		_, tokenErr := issuers.verifyJWT(t.Context(), token)
		_, loginErr := i.verifyIDToken(t.Context(), token, "")
		for _, err := range []error{tokenErr, loginErr} {
			isExpected := err == nil
			if tc.wantErr != "" {
				isRefused := err != nil && !errors.Is(err, errUnavailable)
				isExpected = isRefused && strings.Contains(asProblem(err).detail, tc.wantErr)
			}
			if !isExpected {
				t.Errorf("%s: got %v, want %q", tc.name, err, tc.wantErr)
			}
		}
		i.refreshJWKS(t.Context(), 0)
		isLogExpected := log.Len() == 0
		if tc.wantLog != "" {
			isLogExpected = strings.Count(log.String(), tc.wantLog) == 1
		}
		if !isLogExpected {
			t.Errorf("%s: got the log %q, want %q once", tc.name, log, tc.wantLog)
		}
		if want := !strings.HasPrefix(tc.wantErr, "cannot use"); i.isUp() != want {
			t.Errorf("%s: isUp() = %t, want %t", tc.name, !want, want)
		}
	}

	issuers, _ := fileIssuer(t, issuerConfig{Url: iss}, "truncated")
	if _, err := issuers.verifyJWT(t.Context(), token); !errors.Is(err, errUnavailable) || !strings.Contains(asProblem(err).detail, "idp.jwks") {
		t.Errorf("unreadable file: got %v, want a 503 that names it", err)
	}
}

// FuzzParseJWKS checks that every key of a JWKS is either a usable public key or reported.
func FuzzParseJWKS(f *testing.F) {
	f.Add(`{"kty":"RSA","e":"AQAB","n":"q+/A=","x5c":[1]}`)
	f.Add(`{"kty":"EC","crv":"P-256","x":"AA","y":["AA"]}`)
	f.Add(`{"kty":"OKP","crv":"Ed25519","x":"p0wy7YTPADOQDQNp3LaOsYXJLRjFfKPoWNX5AsvYlVs="}`)
	f.Add(`null`)
	f.Fuzz(func(t *testing.T, key string) {
		set, err := parseJWKS([]byte(`{"keys":[` + key + `]}`))
		if err != nil || !json.Valid([]byte(key)) {
			return
		}
		hasNonPublicKey := len(set.keys) == 1 && !set.keys[0].IsPublic()
		if len(set.keys)+len(set.skipped) != 1 || hasNonPublicKey {
			t.Errorf("%s: got %+v", key, set)
		}
	})
}

// TestIssuerClaimQuirks checks the iss and email claims of real issuers, in tokens and in logins.
func TestIssuerClaimQuirks(t *testing.T) {
	t.Parallel()
	s := newFakeIssuer(t)
	for _, tc := range []struct {
		url, iss string
		valid    bool
	}{
		// https://developers.google.com/identity/openid-connect/reference
		{"https://accounts.google.com", "accounts.google.com", true},
		{"https://accounts.google.com", "https://accounts.google.com", true},
		{"https://accounts.google.com", "http://accounts.google.com", false},
		{"https://idp.example.com", "idp.example.com", false},
		{"https://idp.example.com", "accounts.google.com", false},
	} {
		issuers, _ := fileIssuer(t, issuerConfig{Url: tc.url, ClientId: "client"}, string(s.jwks()))
		token := s.sign(userClaims, "iss", tc.iss, "aud", []string{clusterURL, "client"})
		_, tokenErr := issuers.verifyJWT(t.Context(), token)
		_, loginErr := issuers.all[0].verifyIDToken(t.Context(), token, "")
		if (tokenErr == nil) != tc.valid || (loginErr == nil) != tc.valid {
			t.Errorf("iss %s for %s: got %v and %v, want valid = %t", tc.iss, tc.url, tokenErr, loginErr, tc.valid)
		}
	}
	for _, trust := range []bool{false, true} {
		issuers, _ := fileIssuer(t, issuerConfig{Url: s.url, TrustEmail: trust}, string(s.jwks()))
		token, err := issuers.verifyJWT(t.Context(), s.sign(userClaims, "email_verified", false))
		if err != nil || (token.claims["email"] != nil) != trust {
			t.Errorf("unverified email with TrustEmail = %t: got %v, %v", trust, token, err)
		}
	}
}

// TestNotBeforeSkew imitates an issuer that sets nbf to the time of its own clock, which is ahead:
// https://github.com/tailscale/tsidp/issues/73.
func TestNotBeforeSkew(t *testing.T) {
	t.Parallel()
	claims := tokenClaims{"nbf": []byte("1000"), "exp": []byte("2000")}
	for now, valid := range map[int64]bool{939: false, 940: true, 2010: true, 2011: false} {
		if _, err := claims.checkTimes(time.Unix(now, 0)); (err == nil) != valid {
			t.Errorf("at %d: got %v, want valid = %t", now, err, valid)
		}
	}
}

// TestJWTExpiryEndsWatches checks that a JWT's expiry ends its stream, and its long poll with a
// 304. If the matching API key is deleted or expires, both end immediately.
func TestJWTExpiryEndsWatches(t *testing.T) {
	t.Parallel()
	s := newFakeIssuer(t)
	jwks, err := parseJWKS(s.jwks())
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		st := newTestStore(t, t.TempDir())
		key := &apiKey{Name: "ci", keyPolicy: keyPolicy{Role: "reader", Principal: "ci", Namespaces: patterns{"app"}, Issuer: "ci",
			Claims: requiredClaims{"repository_id": "74"}}}
		st.apply(setCommand("app", "k", "v"), &command{Op: "grant", KeyName: "ci", NewKey: key})
		srv := newReadOnlyServer(st)
		issuers := issuerSetFor(s, t.TempDir())
		issuers.all[0].jwks.Store(jwks)
		srv.auth.issuers.Store(issuers)
		now := time.Now()
		srv.node.readIndex.freshAsOf.Store(&now)

		// checkEnd opens a long poll and a stream with a new token. Both must stay open until just
		// before the lifetime has passed, and end once trigger has run.
		checkEnd := func(lifetime time.Duration, status int, trigger func()) {
			t.Helper()
			token := s.sign(githubClaims)
			poll := startRequest(srv, keyPath("app", "k")+"?stale&wait=5m", "If-None-Match", `"1"`, "X-API-Key", token)
			stream := startRequest(srv, "/api/v1/audit/app?stale", "Accept", "text/event-stream", "X-API-Key", token)
			time.Sleep(lifetime - time.Second)
			synctest.Wait()
			if poll.isDone() || stream.isDone() {
				t.Errorf("ended early: long poll %t, stream %t", poll.isDone(), stream.isDone())
			}
			trigger()
			time.Sleep(2 * time.Second)
			synctest.Wait()
			if !poll.isDone() || !stream.isDone() {
				t.Fatalf("ended: long poll %t, stream %t; want both", poll.isDone(), stream.isDone())
			}
			if resp := poll.response(); resp.status != status {
				t.Errorf("long poll: got %v, want %d", resp, status)
			}
		}
		srv.cfg.Limits.MaxWait = "5m"
		checkEnd(5*time.Minute, http.StatusNotModified, func() {})
		checkEnd(time.Minute, http.StatusForbidden, func() {
			st.apply(&command{Op: "key", KeyName: "ci"})
			srv.auth.loadAppliedKeys()
		})

		soon := time.Now().Add(time.Minute).Format(time.RFC3339)
		key.NotAfter = &soon
		st.apply(&command{Op: "grant", KeyName: "ci", NewKey: key})
		srv.auth.loadAppliedKeys()
		checkEnd(time.Minute, http.StatusForbidden, func() {
			time.Sleep(time.Second + time.Millisecond)
			srv.auth.cancelExpired()
		})
		srv.auth.keysSynced.Store(false)
		client := startRequest(srv, "/api/v1/whoami", "X-API-Key", s.sign(githubClaims))
		synctest.Wait()
		if resp := client.response(); resp.status != http.StatusServiceUnavailable {
			t.Errorf("unmatched token before keys are synced: got %v, want 503", resp)
		}
	})
}

// TestIssuerDown checks that a node starts while an issuer is down, and uses its cached JWKS after
// a restart.
func TestIssuerDown(t *testing.T) {
	t.Parallel()
	s := newFakeIssuer(t)
	s.down.Store(true)
	c := startCluster(t, 1, func(doc map[string]any) {
		doc["Auth"].(map[string]any)["Url"] = clusterURL
		doc["Auth"].(map[string]any)["Issuers"] = []any{map[string]any{"Name": "ci", "Url": s.url}}
	})
	n := c.nodes[0]
	resp := mustDo(t, "PUT", n.url+"/api/v1/keys/ci", adminKey, `{"role":"reader","issuer":"ci","claims":{"repository_id":"74"}}`)
	if resp.status != http.StatusCreated {
		t.Fatalf("creating the API key: got %v, want 201", resp)
	}
	token := s.sign(githubClaims)
	resp, err := doWith(redirectingClient, "GET", n.url+"/api/v1/whoami", token, "")
	if err != nil || resp.status != http.StatusServiceUnavailable || !strings.Contains(string(resp.body), "JWKS of issuer ci") {
		t.Errorf("issuer never reached: got %v, %v; want 503", resp, err)
	}

	wantUp := func(want string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			if values, _ := metricsOf(t, n); values[`confman_issuer_up{issuer="ci"}`] != want {
				return fmt.Errorf("got confman_issuer_up %q, want %s", values[`confman_issuer_up{issuer="ci"}`], want)
			}
			return nil
		})
	}
	wantUp("0")

	wantAccepted := func(when string) {
		t.Helper()
		if resp := mustDo(t, "GET", n.url+"/api/v1/whoami", token, ""); resp.status != http.StatusOK {
			t.Errorf("%s: got %v, want 200", when, resp)
		}
	}
	s.down.Store(false)
	wantAccepted("issuer up")
	wantUp("1")
	s.down.Store(true)
	n.stop()
	c.start()
	wantAccepted("issuer down after a restart")
	s.rotate("new")
	resp, err = doWith(redirectingClient, "GET", n.url+"/api/v1/whoami", s.sign(githubClaims), "")
	if err != nil || resp.status != http.StatusServiceUnavailable {
		t.Errorf("new signing key while the issuer is down: got %v, %v; want 503", resp, err)
	}
	wantUp("0")
}

// TestJWKSFileRefresh checks that a node picks up a refreshed PublicKeys file without a reload.
func TestJWKSFileRefresh(t *testing.T) {
	t.Parallel()
	s, cfg := newFakeIssuer(t), defaultConfig()
	cfg.Storage.DataPath, cfg.Auth.Url = t.TempDir(), clusterURL
	file := filepath.Join(cfg.Storage.DataPath, "eu.jwks")
	cfg.Auth.Issuers = []issuerConfig{{Name: "eu", Url: s.url, PublicKeys: file}}
	synctest.Test(t, func(t *testing.T) {
		issuers := newIssuerSet(cfg, slog.New(slog.DiscardHandler))
		for _, keyID := range []string{"old", "new"} {
			s.rotate(keyID)
			writeFile(t, file, string(s.jwks()))
			time.Sleep(jwksMinInterval)
			if _, err := issuers.verifyJWT(t.Context(), s.sign(kubernetesClaims)); err != nil {
				t.Errorf("token signed with the %s key: %v", keyID, err)
			}
		}
	})
}

// TestJWTAuth checks end to end that a JWT gets the permissions of all matching API keys, and that
// the audit log identifies its holder.
func TestJWTAuth(t *testing.T) {
	t.Parallel()
	github, okta := newFakeIssuer(t), newFakeIssuer(t)
	eu, us := newFakeIssuer(t), newFakeIssuer(t)
	dir := t.TempDir()
	c := newCluster(t, 1, func(doc map[string]any) {
		var issuers []any
		for name, s := range map[string]*fakeIssuer{"eu": eu, "us": us} { // two clusters with the same issuer URL
			writeFile(t, filepath.Join(dir, name+".jwks"), string(s.jwks()))
			s.url = "https://kubernetes.default.svc.cluster.local"
			issuers = append(issuers, map[string]any{"Name": name, "Url": s.url, "PublicKeys": filepath.Join(dir, name+".jwks")})
		}
		doc["Auth"].(map[string]any)["Url"] = clusterURL
		doc["Auth"].(map[string]any)["Issuers"] = append(issuers, map[string]any{"Name": "github", "Url": github.url,
			"Claims": map[string]string{"repository_owner_id": "65"}},
			map[string]any{"Name": "okta", "Url": okta.url})
	})
	c.start()
	n := c.nodes[0]
	s := newShell(t, adminKey, n)
	for _, ns := range []string{"shop-production", "shop-staging"} {
		n.put(t, ns, "k", "v")
	}
	code, out, log := s.run("", "key", "add", "shop-deploy", "-role", "admin", "-namespaces", "shop-production", "-from", "github",
		"repository_id=74", "environment=production")
	want := "github with environment=production, repository_id=74 can now read and change shop-production"
	if code != 0 || out != "" || !strings.Contains(log, want) {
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
	s.mustFail(2, "empty name or value", "key", "add", "all", "-from", "github", "repository_id=")
	s.mustFail(1, "unknown issuer", "key", "add", "all", "-from", "gitlab", "project_id=1")
	s.mustFail(1, "no secret to rotate", "key", "rotate", "repo")
	// The server must not rely on the CLI to require a claim.
	for _, body := range []string{`{"role":"reader","issuer":"github"}`, `{"role":"reader","issuer":"github","claims":{}}`} {
		resp := n.request(t, "PUT", "/api/v1/keys/all", body)
		if resp.status != http.StatusUnprocessableEntity || !strings.Contains(string(resp.body), "Claims: missing") {
			t.Errorf("creating the API key %s: got %v, want 422 for its claims", body, resp)
		}
	}
	_, out, log = s.run("", "key", "set", "repo", "-expires", "90d")
	if !strings.Contains(log, "in 90 days") {
		t.Errorf("key set did not report the expiry: %s", log)
	}
	if !strings.Contains(out, "github") || !strings.Contains(out, "repository_id=74") {
		t.Errorf("key set dropped the issuer or claims:\n%s", out)
	}

	send := func(method, path, token, body string) *httpResponse {
		t.Helper()
		return mustDo(t, method, n.url+path, token, body)
	}
	production, staging := github.sign(githubClaims), github.sign(githubClaims, "environment", "staging")
	for _, tc := range []struct {
		name, method, path, token string
		status                    int
		want                      string
	}{
		{"both keys match", "GET", "/api/v1/whoami", production, 200,
			`"grants":[{"role":"admin","namespaces":["shop-production"]},{"role":"reader","namespaces":["shop-staging"]}]`},
		{"both keys match", "GET", "/api/v1/whoami", production, 200, `"actor":"github/repo:octo-org/octo-repo:environment:production","role":"admin"`},
		{"permissions do not combine", "DELETE", keyPath("shop-staging", "k"), production, 403, "read-only access"},
		{"one key matches", "GET", keyPath("shop-staging", "k"), staging, 200, `"value":"v"`},
		{"one key matches", "GET", keyPath("shop-production", "k"), staging, 403, "limited to other namespaces"},
		{"no key matches", "GET", "/api/v1/whoami", github.sign(githubClaims, "repository_id", "75", "environment", "staging"), 403,
			"from github (environment=staging, repository_id=75)"},
		{"wrong audience", "GET", "/api/v1/whoami", github.sign(githubClaims, "aud", "https://files.example.com"), 401, "set CONFMAN_URL=" + clusterURL},
		{"pod", "GET", "/api/v1/whoami", eu.sign(kubernetesClaims), 200, `"actor":"eu/system:serviceaccount:shop:shop"`},
		{"pod in another cluster", "GET", "/api/v1/whoami", us.sign(kubernetesClaims), 403, "token from us"},
		{"user", "GET", "/api/v1/whoami", okta.sign(userClaims), 200, `"actor":"ana@acme.com","role":"admin","namespaces":null`},
		{"email that names an API key", "GET", "/api/v1/whoami", okta.sign(userClaims, "email", "ops@test"), 200, `"actor":"okta/00uid4BxXw6I6TV4m0g3"`},
		{"email in another case", "GET", "/api/v1/whoami", okta.sign(userClaims, "email", "Ana@Acme.com"), 200, `"actor":"Ana@Acme.com","role":"admin","namespaces":null`},
		{"unverified email", "GET", "/api/v1/whoami", okta.sign(userClaims, "email_verified", false), 200,
			`"actor":"okta/00uid4BxXw6I6TV4m0g3","role":"admin","namespaces":["*-staging"]`},
		{"partial group name", "GET", "/api/v1/whoami", okta.sign(userClaims, "email_verified", false, "groups", []string{"dev-eu", "de"}), 403,
			"no verified email, groups=dev-eu,de)"},
		{"too many groups", "GET", "/api/v1/whoami", okta.sign(userClaims, "email", nil, "groups", nil, "_claim_names", map[string]string{"groups": "src1"}), 403,
			"groups omitted"},
	} {
		resp := send(tc.method, tc.path, tc.token, "")
		if resp.status != tc.status || !strings.Contains(strings.ReplaceAll(string(resp.body), `\"`, `"`), tc.want) {
			t.Errorf("%s: %s %s: got %v, want %d and %q", tc.name, tc.method, tc.path, resp, tc.status, tc.want)
		}
	}
	if log := n.logOutput(); strings.Contains(log, "dev-eu") || strings.Contains(log, "repository_id=75") {
		t.Error("log contains token claims")
	}

	// A key for JWTs never counts as the last admin key, and recreating a key drops its old claims.
	c.deleteAPIKey("ana")
	if resp := send("GET", "/api/v1/whoami", okta.sign(userClaims), ""); !strings.Contains(string(resp.body), `"namespaces":["*-staging"]`) {
		t.Errorf("after deleting one of the user's keys: got %v, want only *-staging", resp)
	}
	c.deleteAPIKey("repo")
	resp := send("PUT", "/api/v1/keys/repo", adminKey, `{"role":"reader","issuer":"github","claims":{"repository_id":"75"}}`)
	if resp.status != 201 || strings.Contains(string(resp.body), `"key"`) {
		t.Errorf("creating a key for JWTs: got %v, want 201 without a secret", resp)
	}
	if resp := send("GET", "/api/v1/whoami", staging, ""); resp.status != 403 {
		t.Errorf("token that matched the deleted key: got %v, want 403", resp)
	}

	// The CLI sends the current content of CONFMAN_KEY_FILE.
	file := filepath.Join(dir, "token")
	writeFile(t, file, "none\n")
	pod := newShell(t, "", n)
	pod.env = append(pod.env, "CONFMAN_KEY_FILE="+file)
	pod.mustFail(1, "(CONFMAN_KEY_FILE)", "get", "shop-staging", "k")
	writeFile(t, file, eu.sign(kubernetesClaims)+"\n")
	if out := pod.mustRun("get", "shop-staging", "k"); out != "v" {
		t.Errorf("token from a file: got %q, want v", out)
	}

	// A GitHub Actions job has no API key. Its tokens have the server's URL as their audience,
	// and they expire before the job ends.
	var requests atomic.Int32
	ci := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if !r.Close {
			t.Error("the CLI keeps its connection to GitHub, which a firewall may drop before the next token")
		}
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
		t.Errorf("set from a job: exit status %d, %q, %s", code, out, log)
	}
	if e := n.lastEvent(t, "shop-production"); e.Actor != "github/repo:octo-org/octo-repo:environment:production" {
		t.Errorf("got audit event %s, want the job as the actor", e.raw)
	}
	before := requests.Load()
	run := job.command("run", "-once", "shop-production", "--", "sh", "-c", "sleep 4")
	follow := job.command("log", "-f", "shop-production")
	if err := errors.Join(run.Run(), follow.Start()); err != nil {
		t.Error(err)
	}
	eventually(t, waitTimeout, func() error {
		if count := requests.Load() - before; count < 3 {
			return fmt.Errorf("long-running commands requested %d tokens, want at least 3", count)
		}
		return nil
	})
	follow.Process.Kill()
	follow.Wait()
}
