// This file validates JWTs, which clients can send instead of API keys. It holds the trusted
// issuers, their JWKS, and claim matching; start at issuerSet.verifyJWT. A token has no permissions
// of its own: on each request it inherits those of the API keys that its claims match.

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/go-jose/go-jose/v4"
)

const (
	// clockSkew is how long a token is accepted after its expiry, in case the clocks differ.
	clockSkew = 10 * time.Second
	// notBeforeSkew is how long a token is accepted before its nbf. It is larger than clockSkew,
	// because new tokens are used immediately, and accepting one early does not extend its life.
	notBeforeSkew = time.Minute
	// jwksRefreshInterval is how often each issuer's JWKS is fetched.
	jwksRefreshInterval = time.Hour
	// jwksRetryInterval replaces jwksRefreshInterval after a failed fetch.
	jwksRetryInterval = time.Minute
	// jwksMinInterval is the minimum time between fetches, so that unauthenticated clients cannot
	// make this node flood the issuer.
	jwksMinInterval = 10 * time.Second
)

// An issuerSet holds the configured JWT issuers. A reload replaces the whole set.
type issuerSet struct {
	clusterURL string // the audience that tokens must have
	all        []*tokenIssuer
	secrets    []nodeSecret // encrypt the login state that passes through the browser
}

// newIssuerSet returns the issuers in cfg. Each starts with its cached JWKS, so tokens can be
// verified even if the issuer is down.
func newIssuerSet(cfg *config, log *slog.Logger) *issuerSet {
	s := &issuerSet{clusterURL: strings.TrimRight(cfg.Auth.Url, "/"), secrets: cfg.secrets}
	for _, i := range cfg.Auth.Issuers {
		issuer := &tokenIssuer{issuerConfig: i, cacheFile: filepath.Join(cfg.nodeDir(), issuersDir, i.Name), log: log}
		issuer.loadCachedJWKS()
		s.all = append(s.all, issuer)
	}
	return s
}

// A verifiedToken is a currently valid JWT that a trusted issuer signed for this cluster.
type verifiedToken struct {
	issuer *tokenIssuer
	claims tokenClaims
	expiry time.Time
}

// verifyJWT validates a token's signature, lifetime, audience and the claims that its issuer's
// configuration requires. It returns errUnauthorized for an invalid token, and errUnavailable if
// the signature cannot be checked because the JWKS is unavailable. With an error, it returns the
// token only if that has a valid signature and has expired, so that the log can name its owner.
func (s *issuerSet) verifyJWT(ctx context.Context, raw string) (*verifiedToken, error) {
	if len(s.all) == 0 {
		return nil, errUnauthorized.errorf("this cluster does not accept JWTs; configure Auth.Issuers or use an API key")
	}
	token, err := jose.ParseSignedCompact(raw, jwtAlgorithms)
	if err != nil {
		return nil, errUnauthorized.errorf("token is not a JWT with an asymmetric signature")
	}
	claims, err := parseTokenClaims(token.UnsafePayloadWithoutVerification())
	if err != nil {
		return nil, err
	}
	// Several issuers can share a URL, as Kubernetes clusters do.
	iss := claims.value("iss")
	candidates := slices.DeleteFunc(slices.Clone(s.all), func(i *tokenIssuer) bool { return !i.matchesIssuer(iss) })
	if len(candidates) == 0 {
		return nil, errUnauthorized.quotef("token issuer %s is not in Auth.Issuers", truncate(iss, 200))
	}

	signers := findSigners(ctx, token, candidates...)
	if len(signers) == 0 {
		if stale := slices.IndexFunc(candidates, (*tokenIssuer).jwksStale); stale >= 0 {
			i := candidates[stale]
			if i.hasJWKSFile() {
				return nil, errUnavailable.errorf("cannot read the JWKS of issuer %s from %s; ask an admin to fix the file", i.Name, i.PublicKeys)
			}
			if err := i.refusedDowngrade(); err != nil {
				return nil, errUnavailable.quotef("%v", err)
			}
			return nil, errUnavailable.errorf("cannot fetch the JWKS of issuer %s; try again", i.Name)
		}
		var reasons []string
		for _, i := range candidates {
			if reason := i.explainUnknownKey(token); reason != "" {
				reasons = append(reasons, reason)
			}
		}
		if reasons != nil {
			return nil, errUnauthorized.quotef("%s", strings.Join(reasons, "; "))
		}
		return nil, errUnauthorized.errorf("token signature matches no public key of %s; if the signing key is new, retry in %v",
			candidates[0].Name, jwksMinInterval)
	}

	expiry, err := claims.checkTimes(time.Now())
	hasExpired := claims["exp"] != nil && time.Now().After(expiry)
	if err != nil && hasExpired {
		claims.dropUntrustedEmail(signers[0].issuerConfig)
		return &verifiedToken{signers[0], claims, expiry}, err
	}
	if err != nil {
		return nil, err
	}
	audiences := claims.values("aud")
	if !slices.ContainsFunc(audiences, func(aud string) bool { return sameURL(aud, s.clusterURL) }) {
		return nil, errUnauthorized.quotef("token audience is %q, not %s; request that audience or, "+
			"if confman requests the token, set CONFMAN_URL=%[2]s", truncate(strings.Join(audiences, ","), 200), s.clusterURL)
	}
	for _, i := range signers {
		verified := maps.Clone(claims)
		verified.dropUntrustedEmail(i.issuerConfig)
		if verified.match(i.Claims) {
			return &verifiedToken{i, verified, expiry}, nil
		}
	}
	return nil, errUnauthorized.quotef("token lacks the claims required for issuer %s (%s)",
		signers[0].Name, claims.describe(slices.Sorted(maps.Keys(signers[0].Claims))))
}

// findSigners returns the candidates that signed token. If none did, it refreshes their JWKS and
// checks again, because the signing key may be new.
func findSigners(ctx context.Context, token *jose.JSONWebSignature, candidates ...*tokenIssuer) []*tokenIssuer {
	notSigner := func(i *tokenIssuer) bool { return !i.hasSigned(token) }
	if signers := slices.DeleteFunc(slices.Clone(candidates), notSigner); len(signers) > 0 {
		return signers
	}
	for _, i := range candidates {
		i.refreshJWKS(ctx, jwksMinInterval)
	}
	return slices.DeleteFunc(slices.Clone(candidates), notSigner)
}

// hasSigned reports whether a key in the issuer's JWKS verifies token.
func (i *tokenIssuer) hasSigned(token *jose.JSONWebSignature) bool {
	set := i.jwks.Load()
	if set == nil {
		return false
	}
	header := token.Signatures[0].Header
	for _, k := range set.keys {
		bothHaveID := header.KeyID != "" && k.KeyID != ""
		wrongID := bothHaveID && header.KeyID != k.KeyID
		wrongAlgorithm := k.Algorithm != "" && header.Algorithm != k.Algorithm
		if wrongID || wrongAlgorithm {
			continue
		}
		if _, err := token.Verify(k.Key); err == nil {
			return true
		}
	}
	return false
}

// explainUnknownKey returns why no key of the issuer verifies token, or "" if a retry may succeed.
func (i *tokenIssuer) explainUnknownKey(token *jose.JSONWebSignature) string {
	if set := i.jwks.Load(); set != nil {
		id := token.Signatures[0].Header.KeyID
		for _, k := range set.skipped {
			if k.id == id || len(set.keys) == 0 {
				return fmt.Sprintf("cannot use the key %q of issuer %s: %s; ask an admin to fix its JWKS", k.id, i.Name, k.reason)
			}
		}
	}
	if i.hasJWKSFile() {
		return fmt.Sprintf("token signature matches no public key of %s in %s; "+
			"if the issuer has rotated its keys, ask an admin to update that file on every node", i.Name, i.PublicKeys)
	}
	return ""
}

// checkExists returns a 422 unless the named issuer is in this node's configuration.
func (s *issuerSet) checkExists(name string) error {
	var names []string
	for _, i := range s.all {
		if i.Name == name {
			return nil
		}
		names = append(names, i.Name)
	}
	return errInvalidValue.quotef("unknown issuer %q; Auth.Issuers has: %s",
		truncate(name, 100), cmp.Or(strings.Join(names, ", "), "none"))
}

// refreshDue starts a background refresh of each JWKS that is due.
func (s *issuerSet) refreshDue() {
	for _, i := range s.all {
		go i.refreshJWKS(context.Background(), i.refreshInterval())
	}
}

// checkTimes validates the exp and nbf claims and returns the token's expiry.
func (c tokenClaims) checkTimes(now time.Time) (expiry time.Time, err error) {
	timeClaim := func(name string) time.Time {
		var seconds float64
		json.Unmarshal(c[name], &seconds)
		return time.Unix(int64(seconds), 0)
	}
	expiry, notBefore := timeClaim("exp"), timeClaim("nbf")
	switch {
	case c["exp"] == nil:
		err = errUnauthorized.errorf("token has no exp claim; configure the issuer to set one")
	case now.After(expiry.Add(clockSkew)):
		err = errUnauthorized.errorf("token expired at %s; request a new one", formatUTCSeconds(expiry))
	case c["nbf"] != nil && now.Before(notBefore.Add(-notBeforeSkew)):
		err = errUnauthorized.errorf("token is not valid before %s; check for clock skew", formatUTCSeconds(notBefore))
	}
	return expiry, err
}

// match reports whether the token has every required claim. For an array, any element may match.
// Only email addresses are compared without regard to case.
func (c tokenClaims) match(required requiredClaims) bool {
	for name, pattern := range required {
		matches := func(value string) bool {
			if name == "email" {
				return matchWildcard(lowerASCII(pattern), lowerASCII(value))
			}
			return matchWildcard(pattern, value)
		}
		if !slices.ContainsFunc(c.values(name), matches) {
			return false
		}
	}
	return true
}

func (c tokenClaims) hasVerifiedEmail() bool { return c.value("email_verified") == "true" }

// dropUntrustedEmail removes the email claim unless the issuer has verified it or has TrustEmail.
// Otherwise anyone could claim to be ana@acme.com.
func (c tokenClaims) dropUntrustedEmail(i issuerConfig) {
	if !c.hasVerifiedEmail() && !i.TrustEmail {
		delete(c, "email")
	}
}

// displayName returns the name of a token's holder, by default their email address, or "".
func (c tokenClaims) displayName(i issuerConfig) string {
	claim := cmp.Or(i.Actor, "email")
	if claim == "email" && !strings.Contains(c.value(claim), "@") {
		return ""
	}
	return c.value(claim)
}

// actor returns the name in the audit log of a caller whom an issuer calls name. It is
// ISSUER/SUBJECT if name is empty, or could be mistaken for an API key, a subject or the cluster.
func (s *issuerSet) actor(ring *keyRing, name, issuer, subject string) string {
	printable := func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}
	name = strings.Map(printable, name)
	isKey := slices.ContainsFunc(ring.keys, func(k *ringKey) bool {
		return k.Issuer == "" && strings.EqualFold(k.Principal, strings.TrimSpace(name))
	})
	prefix, _, hasSlash := strings.Cut(name, "/")
	isSubject := hasSlash && slices.ContainsFunc(s.all, func(i *tokenIssuer) bool { return i.Name == prefix })
	isCluster := strings.HasPrefix(name+" ", "confman ")
	wouldImpersonate := isKey || isSubject || isCluster
	if name == "" || wouldImpersonate {
		name = issuer + "/" + strings.Map(printable, subject)
	}
	return truncate(name, 500)
}

// describe formats the named claims for an error message to the token's holder.
func (c tokenClaims) describe(names []string) string {
	var parts []string
	for _, name := range names {
		values := c.values(name)
		switch {
		case len(values) > 0:
			parts = append(parts, name+"="+truncate(strings.Join(values, ","), 300))
		case c.hasOverage(name):
			parts = append(parts, name+" omitted because the list is too long for a token")
		case name == "email":
			parts = append(parts, "no verified email")
		default:
			parts = append(parts, "no "+name+" claim")
		}
	}
	return strings.Join(parts, ", ")
}

// hasOverage reports whether the issuer omitted a list claim because it is too long for a token.
// Microsoft Entra ID signals this in one of two ways.
func (c tokenClaims) hasOverage(name string) bool {
	if c.values(name) != nil { // supplied by the userinfo endpoint
		return false
	}
	var distributed map[string]string
	json.Unmarshal(c["_claim_names"], &distributed)
	if distributed[name] != "" {
		return true
	}
	return name == "groups" && c.value("hasgroups") == "true"
}

// A tokenIssuer is a configured issuer with its JWKS.
type tokenIssuer struct {
	issuerConfig
	cacheFile string // preserves the JWKS across restarts
	log       *slog.Logger

	// The result of OIDC discovery. Only fetchJWKS uses these, and it never runs concurrently.
	jwksURI      string
	discoveredAt time.Time

	jwks atomic.Pointer[jwkSet] // nil until loaded

	// For SSO logins.
	endpoints    endpointCache
	acceptedPost atomic.Bool // the latest successful code exchange used client_secret_post

	mu        sync.Mutex    // guards the fields below
	lastFetch time.Time     // when the last attempt started
	fetchErr  error         // of the last attempt
	fetchDone chan struct{} // closed when the fetch in progress ends; nil if there is none
}

func (i *tokenIssuer) refreshInterval() time.Duration {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.fetchErr != nil {
		return jwksRetryInterval
	}
	return jwksRefreshInterval
}

// jwksStale reports whether the JWKS is missing or may be outdated because the last fetch failed.
func (i *tokenIssuer) jwksStale() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.fetchErr != nil || i.jwks.Load() == nil
}

// refusedDowngrade returns the downgradeError that ended the last fetch, or nil.
func (i *tokenIssuer) refusedDowngrade() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	return asDowngrade(i.fetchErr)
}

// isUp reports whether the latest attempt to read the JWKS found a usable key.
func (i *tokenIssuer) isUp() bool { return !i.jwksStale() && len(i.jwks.Load().keys) > 0 }

// refreshJWKS fetches the JWKS unless the last attempt was less than minAge ago, and waits until
// the fetch ends or ctx is done. Concurrent callers share one fetch.
func (i *tokenIssuer) refreshJWKS(ctx context.Context, minAge time.Duration) {
	i.mu.Lock()
	if i.fetchDone == nil && time.Since(i.lastFetch) >= minAge {
		i.fetchDone = make(chan struct{})
		i.lastFetch = time.Now()
		go i.runRefresh(i.fetchDone)
	}
	done := i.fetchDone
	i.mu.Unlock()
	if done == nil {
		return
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

func (i *tokenIssuer) runRefresh(done chan struct{}) {
	defer close(done)
	err := i.fetchJWKS()
	i.mu.Lock()
	defer i.mu.Unlock()
	i.fetchDone = nil
	if err != nil && i.fetchErr == nil {
		i.log.Warn("cannot fetch JWKS; keeping the previous keys", "issuer", i.Name, "error", err)
	}
	if err == nil && i.fetchErr != nil {
		i.log.Info("JWKS fetch recovered", "issuer", i.Name)
	}
	i.fetchErr = err
}

// fetchJWKS downloads the issuer's JWKS, starts using it, and caches it on disk.
func (i *tokenIssuer) fetchJWKS() error {
	if i.PublicKeys == "" && time.Since(i.discoveredAt) >= jwksRefreshInterval {
		doc, err := i.discover()
		if err != nil {
			return err
		}
		i.jwksURI, i.discoveredAt = doc.JWKSURI, time.Now()
	}
	source := cmp.Or(i.PublicKeys, i.jwksURI)
	body, err := i.readFileOrURL(source)
	if err != nil {
		i.discoveredAt = time.Time{} // the JWKS may have moved, so repeat discovery
		return err
	}
	set, err := parseJWKS(body)
	if err != nil {
		return fmt.Errorf("%s: %w", source, err)
	}

	i.setJWKS(set)
	cached, err := json.Marshal(cachedJWKS{i.Url, i.PublicKeys, body})
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(i.cacheFile); err == nil && bytes.Equal(old, cached) {
		return nil
	}
	if err := mkdirSync(filepath.Dir(i.cacheFile)); err != nil {
		return err
	}
	return writeFileSync(i.cacheFile, cached)
}

// An oidcDiscovery is an issuer's OIDC discovery document.
type oidcDiscovery struct {
	Issuer  string `json:"issuer"`
	JWKSURI string `json:"jwks_uri"`

	// Used only for SSO logins.
	AuthURL     string   `json:"authorization_endpoint"`
	TokenURL    string   `json:"token_endpoint"`
	UserinfoURL string   `json:"userinfo_endpoint"`
	AuthMethods []string `json:"token_endpoint_auth_methods_supported"`
}

// discover fetches and validates the issuer's OIDC discovery document.
func (i issuerConfig) discover() (doc oidcDiscovery, err error) {
	docURL := strings.TrimRight(i.Url, "/") + "/.well-known/openid-configuration"
	body, err := i.httpGet(context.Background(), docURL, "")
	if err != nil {
		return doc, err
	}
	if err := json.Unmarshal(body, &doc); err != nil {
		return doc, fmt.Errorf("%s: %w", docURL, err)
	}
	if !sameURL(doc.Issuer, i.Url) {
		return doc, fmt.Errorf("%s reports the issuer %q; set Url to that value", docURL, doc.Issuer)
	}
	if !isHTTPURL(doc.JWKSURI) {
		return doc, fmt.Errorf("%s has no valid jwks_uri", docURL)
	}
	if i.PublicKeys != "" {
		return doc, nil
	}
	return doc, i.checkDowngrade("jwks_uri", i.Url, doc.JWKSURI)
}

// cachedJWKS is the format of tokenIssuer.cacheFile. URL and PublicKeys record the configuration
// under which the JWKS was fetched.
type cachedJWKS struct {
	URL        string         `json:"url"`
	PublicKeys string         `json:"publicKeys"`
	JWKS       jsontext.Value `json:"text"`
}

// loadCachedJWKS loads the JWKS from the cache file, unless the issuer's configuration has changed.
func (i *tokenIssuer) loadCachedJWKS() {
	b, err := os.ReadFile(i.cacheFile)
	if err != nil {
		return // usually not cached yet
	}
	var cached cachedJWKS
	if err := json.Unmarshal(b, &cached); err != nil {
		return
	}
	if cached.URL != i.Url || cached.PublicKeys != i.PublicKeys {
		return
	}
	if set, err := parseJWKS(cached.JWKS); err == nil {
		i.setJWKS(set)
	}
}

// A jwkSet is a parsed JSON Web Key Set (JWKS).
type jwkSet struct {
	keys    []jose.JSONWebKey
	skipped []skippedJWK
}

// A skippedJWK is a key in a JWKS that cannot verify signatures.
type skippedJWK struct{ id, reason string }

// reasonEncryptionKey is routine: some issuers publish such a key next to each signing key.
const reasonEncryptionKey = "it is an encryption key"

// parseJWKS parses a JWKS. It skips private, symmetric, encryption and invalid keys.
func parseJWKS(b []byte) (*jwkSet, error) {
	var doc struct {
		Keys []jsontext.Value `json:"keys"`
	}
	if err := json.Unmarshal(b, &doc); err != nil {
		return nil, err
	}
	if doc.Keys == nil {
		return nil, errors.New(`missing "keys" field`)
	}
	set := &jwkSet{}
	for _, raw := range doc.Keys {
		var fields tokenClaims
		json.Unmarshal(raw, &fields) // anything but an object is an invalid key
		var k jose.JSONWebKey
		reason := ""
		switch err := k.UnmarshalJSON(normalizeJWK(fields)); {
		case fields.value("use") == "enc":
			reason = reasonEncryptionKey
		case err != nil:
			reason = truncate(err.Error(), 200)
		case !k.IsPublic():
			reason = "it is not a public key"
		default:
			set.keys = append(set.keys, k)
			continue
		}
		set.skipped = append(set.skipped, skippedJWK{truncate(fields.value("kid"), 200), reason})
	}
	return set, nil
}

// setJWKS starts using a JWKS, and logs the skipped keys that the previous one did not have.
func (i *tokenIssuer) setJWKS(set *jwkSet) {
	old := i.jwks.Swap(set)
	for _, k := range set.skipped {
		switch {
		case old != nil && slices.Contains(old.skipped, k):
		case k.reason == reasonEncryptionKey:
			i.log.Info("skipping an encryption key in the JWKS", "issuer", i.Name, "kid", k.id)
		default:
			i.log.Warn("skipping an unusable key in the JWKS", "issuer", i.Name, "kid", k.id, "error", k.reason)
		}
	}
}

// checkJWKSFile validates PublicKeys if it names a file. URLs are not checked, because an issuer
// may be temporarily down.
func (i issuerConfig) checkJWKSFile() error {
	if !i.hasJWKSFile() {
		return nil
	}
	b, err := readInputFile(i.PublicKeys)
	if err != nil {
		return err
	}
	if _, err := parseJWKS(b); err != nil {
		return fmt.Errorf("%s is not a valid JWKS: %w", i.PublicKeys, err)
	}
	return nil
}

// ecCoordinateSize is the size in bytes of a public key's x and y, by curve.
var ecCoordinateSize = map[string]int{"P-256": 32, "P-384": 48, "P-521": 66}

// normalizeJWK repairs the deviations of real issuers that jose rejects, and returns the key as
// JSON. It removes the certificate fields, which verification does not need, converts padded and
// standard base64 to base64url, and gives elliptic-curve coordinates their exact size.
func normalizeJWK(fields tokenClaims) jsontext.Value {
	maps.DeleteFunc(fields, func(name string, _ jsontext.Value) bool { return strings.HasPrefix(name, "x5") })
	toBase64URL := strings.NewReplacer("=", "", "+", "-", "/", "_")
	for _, name := range []string{"n", "e", "x", "y"} {
		number, err := base64.RawURLEncoding.DecodeString(toBase64URL.Replace(fields.value(name)))
		if err != nil || len(number) == 0 {
			continue
		}
		if size, isEC := ecCoordinateSize[fields.value("crv")]; isEC {
			number = bytes.TrimLeft(number, "\x00")
			number = append(make([]byte, max(0, size-len(number))), number...)
		}
		fields[name] = jsontext.Value(`"` + base64.RawURLEncoding.EncodeToString(number) + `"`)
	}
	b, _ := json.Marshal(fields) // cannot fail: all fields are valid JSON
	return b
}

// A downgradeError refuses an HTTP address that an issuer has given over HTTPS. Anyone on the network
// path could replace its public keys there, or read the client secret and the tokens.
type downgradeError struct {
	issuer string
	what   string // a field of the discovery document, or "redirect"
	host   string
}

func (e *downgradeError) Error() string {
	return fmt.Sprintf("the %s of issuer %s leads from HTTPS to http://%s; "+
		"ask an admin to give the issuer its public https address, or to have its proxy send X-Forwarded-Proto",
		e.what, e.issuer, truncate(e.host, 200))
}

// asDowngrade returns the downgradeError that err wraps, or nil.
func asDowngrade(err error) error {
	if e, ok := errors.AsType[*downgradeError](err); ok {
		return e
	}
	return nil
}

// checkDowngrade refuses to go from an HTTPS URL to an HTTP one. An admin who has set PublicKeys to
// an HTTP URL trusts the network already, and is warned at startup.
func (i issuerConfig) checkDowngrade(what, from, to string) error {
	isDowngrade := urlScheme(from) == "https" && urlScheme(to) == "http"
	if !isDowngrade || urlScheme(i.PublicKeys) == "http" {
		return nil
	}
	target, _ := url.Parse(to) // it has a scheme
	return &downgradeError{i.Name, what, target.Host}
}

// urlScheme returns the lowercase scheme of a URL, or "".
func urlScheme(s string) string {
	u, err := url.Parse(s)
	if err != nil {
		return ""
	}
	return u.Scheme
}

// httpClient returns the client for every request to the issuer.
func (i issuerConfig) httpClient() *http.Client {
	const maxRedirects = 10
	checkRedirect := func(next *http.Request, via []*http.Request) error {
		if len(via) >= maxRedirects {
			return errors.New("too many redirects")
		}
		return i.checkDowngrade("redirect", via[0].URL.String(), next.URL.String())
	}
	return &http.Client{Transport: issuerTransport, Timeout: 5 * time.Second, CheckRedirect: checkRedirect}
}

// issuerTransport uses a new connection for each request. A firewall may silently drop an idle one, and
// HTTP/2 would keep using it after a timeout.
var issuerTransport = func() *http.Transport {
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.DisableKeepAlives = true
	return t
}()

func (i issuerConfig) readFileOrURL(source string) ([]byte, error) {
	if !isHTTPURL(source) {
		return readInputFile(source)
	}
	return i.httpGet(context.Background(), source, "")
}

// httpGet returns up to 1 MiB of the response body. If token is set, it is sent as a bearer token.
func (i issuerConfig) httpGet(ctx context.Context, target, token string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return nil, err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := i.httpClient().Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, &statusError{target, resp.StatusCode}
	}
	return io.ReadAll(io.LimitReader(resp.Body, 1<<20))
}

// A statusError is an unsuccessful response from an issuer.
type statusError struct {
	url    string
	status int
}

func (e *statusError) Error() string {
	return fmt.Sprintf("%s returned %d %s", e.url, e.status, http.StatusText(e.status))
}

// matchesIssuer reports whether an iss claim names this issuer. Google may omit the scheme.
func (i issuerConfig) matchesIssuer(iss string) bool {
	if iss == "accounts.google.com" && sameURL(i.Url, "https://"+iss) {
		return true
	}
	return sameURL(i.Url, iss)
}
