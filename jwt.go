// This file validates JWTs, which can stand in for API keys. It holds the trusted issuers, their JWKS
// and claim matching. Start at issuers.prove. A token has no rights of its own: on each request it
// inherits those of the API keys whose claims it matches (keyRing.inherit).

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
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
	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

const (
	// clockSkew is how far the clocks of an issuer and of this node may be apart.
	clockSkew = 10 * time.Second
	// jwksRefreshInterval is how long the public keys of an issuer count until they are read again.
	jwksRefreshInterval = time.Hour
	// jwksMinInterval is how long an issuer is left alone after that, whatever strangers send.
	jwksMinInterval = 10 * time.Second
	// jwksRetryInterval is when they are read again if that has failed.
	jwksRetryInterval = time.Minute
)

// jwtAlgorithms are the ways of signing that count. With a secret that both sides know, a public key could be taken for it.
var jwtAlgorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// isJWT reports whether a key is a signed token.
func isJWT(key string) bool { return strings.HasPrefix(key, "ey") && strings.Count(key, ".") == 2 }

// issuerSet are those of the configuration file. authenticator.issuers is replaced as a whole.
type issuerSet struct {
	clusterURL string // of the cluster: tokens must be made for it
	all        []*tokenIssuer
	secrets    []nodeSecret // which seal what travels with a browser
}

// newIssuerSet makes the issuers of a configuration. They know the public keys that this node has read before, also if they do not answer now.
func newIssuerSet(cfg *config, log *slog.Logger) *issuerSet {
	s := &issuerSet{clusterURL: strings.TrimRight(cfg.Auth.Url, "/"), secrets: cfg.secrets}
	for _, i := range cfg.Auth.Issuers {
		next := &tokenIssuer{issuerConfig: i, cacheFile: filepath.Join(cfg.nodeDir(), "issuers", i.Name), log: log}
		next.loadCachedJWKS()
		s.all = append(s.all, next)
	}
	return s
}

// A verifiedToken is a token that an issuer has signed for this cluster, and that is valid now.
type verifiedToken struct {
	issuer *tokenIssuer
	claims tokenClaims
	expiry time.Time
}

// verifyJWT checks a token. The errors are errUnauthorized, or errUnavailable while nobody can say whether it is right.
func (s *issuerSet) verifyJWT(ctx context.Context, text string) (p verifiedToken, err error) {
	token, err := jose.ParseSignedCompact(text, jwtAlgorithms)
	if err != nil {
		return p, errUnauthorized.errorf("this is no token with a signature by a public key, as issuers make them")
	}
	if p.claims, err = parseTokenClaims(token.UnsafePayloadWithoutVerification()); err != nil {
		return p, err
	}
	from := p.claims.value("iss")
	var named []*tokenIssuer // several may have one address, such as Kubernetes clusters
	for _, i := range s.all {
		if sameURL(i.Url, from) {
			named = append(named, i)
		}
	}
	if named == nil {
		return p, errUnauthorized.quotef("this token is from %s, which is none of Auth.Issuers", truncate(from, 200))
	}

	signers := findSigners(ctx, token, named...)
	if away := slices.IndexFunc(named, (*tokenIssuer).jwksStale); len(signers) == 0 && away >= 0 {
		return p, errUnavailable.errorf("the public keys of the issuer %s are not known now, because they cannot be read; try again", named[away].Name)
	}
	if len(signers) == 0 {
		return p, errUnauthorized.errorf("this token is signed by no public key of %s; if that has a new one, try again in %v", named[0].Name, jwksMinInterval)
	}

	if p.expiry, err = p.claims.checkTimes(time.Now()); err != nil {
		return p, err
	}
	isForCluster := func(audience string) bool { return sameURL(audience, s.clusterURL) }
	if audiences := p.claims.values("aud"); !slices.ContainsFunc(audiences, isForCluster) {
		return p, errUnauthorized.quotef("this token is made for %q, and must be for %s: let the issuer make it for this address, or where confman itself asks for it, set CONFMAN_URL=%s",
			truncate(strings.Join(audiences, ","), 200), s.clusterURL, s.clusterURL)
	}
	said := maps.Clone(p.claims)
	said.dropUnverifiedEmail()
	for _, i := range signers {
		if said.match(i.Claims) {
			return verifiedToken{i, said, p.expiry}, nil
		}
	}
	wanted := slices.Sorted(maps.Keys(signers[0].Claims))
	return p, errUnauthorized.quotef("%s says %s, and such tokens do not count here", signers[0].Name, p.claims.describe(wanted))
}

// findSigners returns those of the issuers that have signed a token. If there is none, it refreshes
// their JWKS and checks again, because the signing key may be new.
func findSigners(ctx context.Context, token *jose.JSONWebSignature, all ...*tokenIssuer) []*tokenIssuer {
	isOther := func(i *tokenIssuer) bool { return !i.hasSigned(token) }
	if signers := slices.DeleteFunc(slices.Clone(all), isOther); len(signers) > 0 {
		return signers
	}
	for _, i := range all {
		i.refreshJWKS(ctx, jwksMinInterval)
	}
	return slices.DeleteFunc(slices.Clone(all), isOther)
}

// hasSigned reports whether one of the issuer's public keys verifies a token.
func (i *tokenIssuer) hasSigned(token *jose.JSONWebSignature) bool {
	keys := i.jwks.Load()
	if keys == nil {
		return false
	}
	header := token.Signatures[0].Header
	for _, k := range *keys {
		isOther := header.KeyID != "" && k.KeyID != "" && header.KeyID != k.KeyID
		signsOtherwise := k.Algorithm != "" && header.Algorithm != k.Algorithm
		if isOther || signsOtherwise {
			continue
		}
		if _, err := token.Verify(k.Key); err == nil {
			return true
		}
	}
	return false
}

// checkExists returns a 422 if the configuration of this node lacks an issuer.
func (s *issuerSet) checkExists(name string) error {
	var names []string
	for _, i := range s.all {
		if i.Name == name {
			return nil
		}
		names = append(names, i.Name)
	}
	return errInvalidValue.quotef("there is no issuer %q in Auth.Issuers of the configuration; there are: %s", truncate(name, 100), cmp.Or(strings.Join(names, ", "), "none"))
}

// refreshDue reads the public keys whose time has come, and waits for nobody.
func (s *issuerSet) refreshDue() {
	for _, i := range s.all {
		go i.refreshJWKS(context.Background(), i.refreshInterval())
	}
}

// A tokenClaims is what a token says: its claims by name, as JSON.
type tokenClaims map[string]jsontext.Value

func parseTokenClaims(text []byte) (said tokenClaims, err error) {
	if json.Unmarshal(text, &said) != nil || said == nil {
		return nil, errUnauthorized.errorf("this token holds no JSON object")
	}
	return said, nil
}

// checkTimes returns when a token ends. The error says that this is over, or that its time has not come.
func (s tokenClaims) checkTimes(now time.Time) (ends time.Time, err error) {
	moment := func(name string) time.Time {
		var seconds float64
		json.Unmarshal(s[name], &seconds)
		return time.Unix(int64(seconds), 0)
	}
	ends = moment("exp")
	if s["exp"] == nil {
		return ends, errUnauthorized.errorf("this token has no end; let the issuer give it one")
	}
	if now.After(ends.Add(clockSkew)) {
		return ends, errUnauthorized.errorf("this token ended at %s; ask for a new one", ends.UTC().Format(time.RFC3339))
	}
	if from := moment("nbf"); s["nbf"] != nil && now.Before(from.Add(-clockSkew)) {
		return ends, errUnauthorized.errorf("this token begins at %s; is a clock wrong?", from.UTC().Format(time.RFC3339))
	}
	return ends, nil
}

// match reports whether a token says all that is wanted.
func (s tokenClaims) match(wanted requiredClaims) bool {
	for name, pattern := range wanted {
		if !slices.ContainsFunc(s.values(name), func(value string) bool { return matchWildcard(pattern, value) }) {
			return false
		}
	}
	return true
}

// values returns a claim as strings: one value, the items of an array, or none. Numbers keep their
// spelling. A name such as /realm_access/roles is a path through nested objects.
func (s tokenClaims) values(name string) (all []string) {
	value := s[name]
	if path, isPath := strings.CutPrefix(name, "/"); isPath && value == nil {
		for field := range strings.SplitSeq(path, "/") {
			value = s[field]
			s = nil
			json.Unmarshal(value, &s) // s stays nil unless value is an object
		}
	}
	var items []jsontext.Value
	if json.Unmarshal(value, &items) != nil {
		items = []jsontext.Value{value}
	}
	for _, item := range items {
		switch item.Kind() {
		case '"', '0', 't', 'f':
			all = append(all, jsonValueText(item))
		}
	}
	return all
}

// value returns a claim that has one value, or "".
func (s tokenClaims) value(name string) string {
	if all := s.values(name); len(all) == 1 {
		return all[0]
	}
	return ""
}

// dropUnverifiedEmail removes an address that the issuer has not verified: anybody may say that he is ana@acme.com.
func (s tokenClaims) dropUnverifiedEmail() {
	if s.value("email_verified") != "true" {
		delete(s, "email")
	}
}

// actor is who has the token, as the audit trail names him: people by their address, and all others with the issuer in front.
func (s tokenClaims) actor(i issuerConfig) string {
	person := s.value(cmp.Or(i.Actor, "email"))
	printable := func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}
	return truncate(strings.Map(printable, cmp.Or(person, i.Name+"/"+s.value("sub"))), 500)
}

// describe shows some claims to whoever sent the token. Of a list that the issuer has left out, because it is too long for a token, it says so.
func (s tokenClaims) describe(names []string) string {
	var all []string
	for _, name := range names {
		values := s.values(name)
		switch {
		case len(values) > 0:
			all = append(all, name+"="+truncate(strings.Join(values, ","), 300))
		case s.hasOverage(name):
			all = append(all, "that the list "+name+" is too long for a token")
		case name == "email":
			all = append(all, "no verified email")
		default:
			all = append(all, "nothing of "+name)
		}
	}
	return strings.Join(all, ", ")
}

// hasOverage reports whether the issuer has left out a list, because it is too long for a token. Microsoft says so in one of two ways.
func (s tokenClaims) hasOverage(name string) bool {
	if s.values(name) != nil { // it was asked for elsewhere
		return false
	}
	var elsewhere map[string]string
	json.Unmarshal(s["_claim_names"], &elsewhere)
	return elsewhere[name] != "" || name == "groups" && s.value("hasgroups") == "true"
}

// requiredClaims are what a token must say, by name. Of a key's, one star in a value may stand for any part.
type requiredClaims map[string]string

// MarshalJSONTo implements json.MarshalerTo: in the same order on each node, because it is hashed.
func (c requiredClaims) MarshalJSONTo(to *jsontext.Encoder) error {
	return json.MarshalEncode(to, map[string]string(c), json.Deterministic(true))
}

// String lists them: environment=production, repository_id=712345
func (c requiredClaims) String() string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(c)) {
		all = append(all, name+"="+c[name])
	}
	return strings.Join(all, ", ")
}

// validate finds the first mistake in the claims of a key.
func (c requiredClaims) validate() error {
	if len(c) == 0 {
		return errors.New("missing; say what the tokens must say, such as {\"repository_id\":\"712345\"}, or every one of the issuer would fit")
	}
	for _, name := range slices.Sorted(maps.Keys(c)) {
		value := c[name]
		if name == "" || value == "" {
			return fmt.Errorf("%s=%s lacks a name or a value; is a variable not set?", name, value)
		}
		if strings.Count(value, "*") > 1 {
			return fmt.Errorf("%s=%s has more than one star", name, value)
		}
		if strings.ContainsFunc(name+value, unicode.IsControl) {
			return fmt.Errorf("%q holds a control character", name+"="+value)
		}
	}
	return nil
}

// A tokenIssuer is one of the configuration, with its public keys.
type tokenIssuer struct {
	issuerConfig
	cacheFile string // what keeps the public keys for the next start
	log       *slog.Logger

	// Only fetch uses these.
	jwksURI      string    // the address of the public keys, as the issuer says it
	discoveredAt time.Time // when it said so

	jwks      atomic.Pointer[[]jose.JSONWebKey] // nil: not known yet
	endpoints endpointCache                     // where people sign in

	mu          sync.Mutex    // guards the rest
	lastFetch   time.Time     // when they were read last, or could not be
	fetchFailed bool          // they could not be
	fetchDone   chan struct{} // closed when they have been read; nil if nobody reads them now
}

func (i *tokenIssuer) refreshInterval() time.Duration {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.fetchFailed {
		return jwksRetryInterval
	}
	return jwksRefreshInterval
}

// jwksStale reports whether the public keys could not be read the last time, so that there may be new ones.
func (i *tokenIssuer) jwksStale() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.fetchFailed || i.jwks.Load() == nil
}

// refreshJWKS reads the public keys, unless that was tried within rest, and returns when it is done or ctx ends. Whoever calls it meanwhile waits for the same.
func (i *tokenIssuer) refreshJWKS(ctx context.Context, rest time.Duration) {
	i.mu.Lock()
	if i.fetchDone == nil && time.Since(i.lastFetch) >= rest {
		i.fetchDone = make(chan struct{})
		i.lastFetch = time.Now()
		go i.runRefresh(i.fetchDone)
	}
	reading := i.fetchDone
	i.mu.Unlock()
	if reading == nil {
		return
	}
	select {
	case <-reading:
	case <-ctx.Done():
	}
}

func (i *tokenIssuer) runRefresh(done chan struct{}) {
	defer close(done)
	err := i.fetchJWKS()
	i.mu.Lock()
	defer i.mu.Unlock()
	i.fetchDone = nil
	if err != nil && !i.fetchFailed {
		i.log.Warn("the public keys of an issuer cannot be read; those from before stay in effect", "issuer", i.Name, "error", err)
	}
	if err == nil && i.fetchFailed {
		i.log.Info("the public keys of an issuer are read again", "issuer", i.Name)
	}
	i.fetchFailed = err != nil
}

// fetchJWKS makes the public keys that the issuer lists the ones that count, and keeps them.
func (i *tokenIssuer) fetchJWKS() error {
	if i.PublicKeys == "" && time.Since(i.discoveredAt) >= jwksRefreshInterval {
		d, err := i.discover()
		if err != nil {
			return err
		}
		i.jwksURI, i.discoveredAt = d.JWKSURI, time.Now()
	}
	from := cmp.Or(i.PublicKeys, i.jwksURI)
	text, err := readFileOrURL(from)
	if err != nil {
		i.discoveredAt = time.Time{} // they may have another address now
		return err
	}
	keys, err := parseJWKS(text)
	if err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}

	i.jwks.Store(&keys)
	kept, err := json.Marshal(cachedJWKS{i.Url, i.PublicKeys, text})
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(i.cacheFile); err == nil && bytes.Equal(old, kept) {
		return nil
	}
	if err := mkdirSync(filepath.Dir(i.cacheFile)); err != nil {
		return err
	}
	return writeFileSync(i.cacheFile, kept)
}

// A oidcDiscovery is what an issuer says of itself.
type oidcDiscovery struct {
	Issuer  string `json:"issuer"`
	JWKSURI string `json:"jwks_uri"`

	// People sign in there.
	AuthURL     string `json:"authorization_endpoint"`
	TokenURL    string `json:"token_endpoint"`
	UserinfoURL string `json:"userinfo_endpoint"`
}

// discover asks an issuer what it says of itself.
func (i issuerConfig) discover() (d oidcDiscovery, err error) {
	at := strings.TrimRight(i.Url, "/") + "/.well-known/openid-configuration"
	text, err := readFileOrURL(at)
	if err != nil {
		return d, err
	}
	if err := json.Unmarshal(text, &d); err != nil {
		return d, fmt.Errorf("%s: %w", at, err)
	}
	if !sameURL(d.Issuer, i.Url) {
		return d, fmt.Errorf("%s is of the issuer %q; write this as Url", at, d.Issuer)
	}
	if !isHTTPURL(d.JWKSURI) {
		return d, fmt.Errorf("%s names no address of public keys", at)
	}
	return d, nil
}

// cachedJWKS is the file of an issuer's public keys.
type cachedJWKS struct {
	URL        string         `json:"url"`
	PublicKeys string         `json:"publicKeys"` // of the configuration
	JWKS       jsontext.Value `json:"text"`       // what was there: a JSON Web Key Set
}

// loadCachedJWKS takes the public keys of the last time, if the configuration still means the same ones.
func (i *tokenIssuer) loadCachedJWKS() {
	text, err := os.ReadFile(i.cacheFile)
	if err != nil {
		return // usually there is none yet
	}
	var kept cachedJWKS
	if json.Unmarshal(text, &kept) != nil || kept.URL != i.Url || kept.PublicKeys != i.PublicKeys {
		return
	}
	if keys, err := parseJWKS(kept.JWKS); err == nil {
		i.jwks.Store(&keys)
	}
}

// parseJWKS reads a JSON Web Key Set. Keys that are secret, for encryption, or of an unknown kind are left out.
func parseJWKS(text []byte) (keys []jose.JSONWebKey, err error) {
	var set struct {
		Keys []jsontext.Value `json:"keys"`
	}
	if err := json.Unmarshal(text, &set); err != nil {
		return nil, err
	}
	if set.Keys == nil {
		return nil, errors.New("this is no list of public keys: it has no member keys")
	}
	for _, one := range set.Keys {
		var k jose.JSONWebKey
		if k.UnmarshalJSON(padECCoordinates(one)) == nil && k.IsPublic() && k.Use != "enc" {
			keys = append(keys, k)
		}
	}
	return keys, nil
}

// checkJWKSFile returns what is wrong with a file of public keys. An issuer that has none may be away for a while.
func (i issuerConfig) checkJWKSFile() error {
	if i.PublicKeys == "" || isHTTPURL(i.PublicKeys) {
		return nil
	}
	text, err := readInputFile(i.PublicKeys)
	if err != nil {
		return err
	}
	if _, err := parseJWKS(text); err != nil {
		return fmt.Errorf("%s is no JSON Web Key Set: %w", i.PublicKeys, err)
	}
	return nil
}

// ecCoordinateSize is how many bytes x and y of a public key have, by its curve.
var ecCoordinateSize = map[string]int{"P-256": 32, "P-384": 48, "P-521": 66}

// padECCoordinates returns a public key with x and y in their full length. Some issuers leave out a zero at the beginning, or write one too many, and jose refuses both.
func padECCoordinates(key jsontext.Value) jsontext.Value {
	var members tokenClaims
	json.Unmarshal(key, &members) // it is JSON, because the list was read
	length, isElliptic := ecCoordinateSize[members.value("crv")]
	if !isElliptic {
		return key
	}
	for _, name := range []string{"x", "y"} {
		number, err := base64.RawURLEncoding.DecodeString(members.value(name))
		number = bytes.TrimLeft(number, "\x00")
		if err != nil || len(number) > length {
			return key
		}
		full := append(make([]byte, length-len(number)), number...)
		members[name] = jsontext.Value(`"` + base64.RawURLEncoding.EncodeToString(full) + `"`)
	}
	text, _ := json.Marshal(members) // members that were read
	return text
}

// readFileOrURL reads what is at an address or in a file.
func readFileOrURL(place string) ([]byte, error) {
	if !isHTTPURL(place) {
		return readInputFile(place)
	}
	return httpGet(context.Background(), place, "")
}

// httpGet reads what is at an address, which may ask for a token.
func httpGet(ctx context.Context, address, token string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	client := http.Client{Timeout: 5 * time.Second}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answers %s", address, resp.Status)
	}
	return io.ReadAll(io.LimitReader(resp.Body, 1<<20))
}

// An issuerConfig is somebody who signs tokens that say who somebody is: a CI, a Kubernetes cluster or the company's login.
type issuerConfig struct {
	Name       string         `json:"Name"`
	Url        string         `json:"Url"`        // as its tokens have it in iss
	PublicKeys string         `json:"PublicKeys"` // a file or an address; missing: where the issuer itself says
	Claims     requiredClaims `json:"Claims"`     // what each of its tokens must say
	Actor      string         `json:"Actor"`      // the claim by which the audit trail names people; missing: their verified address

	// People sign in there if the issuer knows this cluster as a client, see oidc.go.
	ClientId     string   `json:"ClientId"`
	ClientSecret string   `json:"ClientSecret"` // missing: the issuer wants none
	Scopes       []string `json:"Scopes"`       // what else the issuer is asked for, beside openid, profile and email
	Lasts        string   `json:"Lasts"`        // how long a login lasts; missing: defaultLoginTTL
}

// multiTenantIssuers are the issuers that sign for all the world, with a claim that tells whose tokens are meant.
var multiTenantIssuers = map[string]string{
	"https://token.actions.githubusercontent.com": `{"repository_owner_id": "1234"}`,
	"https://gitlab.com":                          `{"namespace_id": "1234"}`,
	"https://accounts.google.com":                 `{"hd": "acme.com"}`,
	"https://agent.buildkite.com":                 `{"organization_slug": "acme"}`,
	"https://app.terraform.io":                    `{"terraform_organization_name": "acme"}`,
}

// validateIssuers finds the first mistake in Auth.Url and Auth.Issuers.
func (c *config) validateIssuers() error {
	if c.Auth.Url != "" && (!isHTTPURL(c.Auth.Url) || strings.ContainsAny(c.Auth.Url, "?#")) {
		return fmt.Errorf("Auth.Url: %q is not the address of the cluster, such as https://confman.example.com", c.Auth.Url)
	}
	if len(c.Auth.Issuers) > 0 && c.Auth.Url == "" {
		return errors.New("Auth.Url: missing; write the address at which clients find the cluster, because a token must be made for it")
	}
	for i, issuer := range c.Auth.Issuers {
		if err := issuer.validate(fmt.Sprintf("Auth.Issuers[%d]", i), c.Auth.Issuers[:i]); err != nil {
			return err
		}
		if issuer.ClientId != "" && !c.hasSecret() { // the secret lets one node continue a login that another began
			return fmt.Errorf("Auth.Issuers[%d].ClientId: people can sign in only if the nodes have a secret; confman -keygen secret makes one for Cluster.Secret", i)
		}
	}
	return nil
}

// validate finds what is wrong with an issuer. at is where it stands.
func (i issuerConfig) validate(at string, others []issuerConfig) error {
	if !validNodeID.MatchString(i.Name) {
		return fmt.Errorf("%s.Name: %q must match %s", at, i.Name, validNodeID)
	}
	for _, o := range others {
		if strings.EqualFold(o.Name, i.Name) { // names are files, too
			return fmt.Errorf("%s.Name: there is an issuer %s already", at, o.Name)
		}
	}
	if i.Url == "" {
		return fmt.Errorf("%s.Url: missing; it is what the issuer's tokens have as iss", at)
	}
	if i.PublicKeys == "" && !isHTTPURL(i.Url) {
		return fmt.Errorf("%s.Url: %q is no address from which public keys can be read; name them in PublicKeys", at, i.Url)
	}
	if err := i.validateLogin(at); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(i.Claims)) {
		if value := i.Claims[name]; name == "" || value == "" || strings.Contains(value, "*") {
			return fmt.Errorf("%s.Claims: %s=%s must have a name and a value, and no star", at, name, value)
		}
	}
	for address, example := range multiTenantIssuers {
		if sameURL(address, i.Url) && len(i.Claims) == 0 {
			return fmt.Errorf("%s.Claims: missing; %s signs for everybody, so say whose tokens count, such as %s", at, i.Url, example)
		}
	}
	return nil
}

func isHTTPURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && (u.Scheme == "https" || u.Scheme == "http") && u.Host != ""
}

// sameURL reports whether two addresses are the same but for a slash at the end, the usual port, and capitals.
func sameURL(a, b string) bool { return canonicalURL(a) == canonicalURL(b) }

func canonicalURL(text string) string {
	text = strings.TrimRight(strings.ToLower(text), "/")
	u, err := url.Parse(text)
	usual := map[string]string{"https": "443", "http": "80"}
	if err != nil || u.Port() == "" || u.Port() != usual[u.Scheme] {
		return text
	}
	u.Host = strings.TrimSuffix(u.Host, ":"+u.Port())
	return u.String()
}
