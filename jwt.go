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
	// publicKeysTime is how long the public keys of an issuer count until they are read again.
	publicKeysTime = time.Hour
	// publicKeysRest is how long an issuer is left alone after that, whatever strangers send.
	publicKeysRest = 10 * time.Second
	// publicKeysAgain is when they are read again if that has failed.
	publicKeysAgain = time.Minute
)

// asymmetric are the ways of signing that count. With a secret that both sides know, a public key could be taken for it.
var asymmetric = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// isToken reports whether a key is a signed token.
func isToken(key string) bool { return strings.HasPrefix(key, "ey") && strings.Count(key, ".") == 2 }

// issuers are those of the configuration file. authenticator.issuers is replaced as a whole.
type issuers struct {
	url     string // of the cluster: tokens must be made for it
	all     []*tokenIssuer
	secrets []nodeSecret // which seal what travels with a browser
}

// newIssuers makes the issuers of a configuration. They know the public keys that this node has read before, also if they do not answer now.
func newIssuers(cfg *config, log *slog.Logger) *issuers {
	s := &issuers{url: strings.TrimRight(cfg.Auth.Url, "/"), secrets: cfg.secrets}
	for _, i := range cfg.Auth.Issuers {
		next := &tokenIssuer{issuerConfig: i, file: filepath.Join(cfg.dir(), "issuers", i.Name), log: log}
		next.remember()
		s.all = append(s.all, next)
	}
	return s
}

// A verifiedToken is a token that an issuer has signed for this cluster, and that is valid now.
type verifiedToken struct {
	issuer *tokenIssuer
	said   tokenClaims
	ends   time.Time
}

// prove checks a token. The errors are errUnauthorized, or errUnavailable while nobody can say whether it is right.
func (s *issuers) prove(ctx context.Context, text string) (p verifiedToken, err error) {
	token, err := jose.ParseSignedCompact(text, asymmetric)
	if err != nil {
		return p, errUnauthorized.errorf("this is no token with a signature by a public key, as issuers make them")
	}
	if p.said, err = readStatement(token.UnsafePayloadWithoutVerification()); err != nil {
		return p, err
	}
	from := p.said.value("iss")
	var named []*tokenIssuer // several may have one address, such as Kubernetes clusters
	for _, i := range s.all {
		if sameAddress(i.Url, from) {
			named = append(named, i)
		}
	}
	if named == nil {
		return p, errUnauthorized.quotef("this token is from %s, which is none of Auth.Issuers", truncate(from, 200))
	}

	signers := signersOf(ctx, token, named...)
	if away := slices.IndexFunc(named, (*tokenIssuer).isAway); len(signers) == 0 && away >= 0 {
		return p, errUnavailable.errorf("the public keys of the issuer %s are not known now, because they cannot be read; try again", named[away].Name)
	}
	if len(signers) == 0 {
		return p, errUnauthorized.errorf("this token is signed by no public key of %s; if that has a new one, try again in %v", named[0].Name, publicKeysRest)
	}

	if p.ends, err = p.said.checkTimes(time.Now()); err != nil {
		return p, err
	}
	isForCluster := func(audience string) bool { return sameAddress(audience, s.url) }
	if audiences := p.said.values("aud"); !slices.ContainsFunc(audiences, isForCluster) {
		return p, errUnauthorized.quotef("this token is made for %q, and must be for %s: let the issuer make it for this address, or where confman itself asks for it, set CONFMAN_URL=%s",
			truncate(strings.Join(audiences, ","), 200), s.url, s.url)
	}
	said := maps.Clone(p.said)
	said.dropUnverified()
	for _, i := range signers {
		if said.fits(i.Claims) {
			return verifiedToken{i, said, p.ends}, nil
		}
	}
	wanted := slices.Sorted(maps.Keys(signers[0].Claims))
	return p, errUnauthorized.quotef("%s says %s, and such tokens do not count here", signers[0].Name, p.said.about(wanted))
}

// signersOf returns those of the issuers that have signed a token. If there is none, it refreshes
// their JWKS and checks again, because the signing key may be new.
func signersOf(ctx context.Context, token *jose.JSONWebSignature, all ...*tokenIssuer) []*tokenIssuer {
	isOther := func(i *tokenIssuer) bool { return !i.hasSigned(token) }
	if signers := slices.DeleteFunc(slices.Clone(all), isOther); len(signers) > 0 {
		return signers
	}
	for _, i := range all {
		i.read(ctx, publicKeysRest)
	}
	return slices.DeleteFunc(slices.Clone(all), isOther)
}

// hasSigned reports whether one of the issuer's public keys verifies a token.
func (i *tokenIssuer) hasSigned(token *jose.JSONWebSignature) bool {
	keys := i.keys.Load()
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

// knows returns a 422 if the configuration of this node lacks an issuer.
func (s *issuers) knows(name string) error {
	var names []string
	for _, i := range s.all {
		if i.Name == name {
			return nil
		}
		names = append(names, i.Name)
	}
	return errInvalidValue.quotef("there is no issuer %q in Auth.Issuers of the configuration; there are: %s", truncate(name, 100), cmp.Or(strings.Join(names, ", "), "none"))
}

// readDue reads the public keys whose time has come, and waits for nobody.
func (s *issuers) readDue() {
	for _, i := range s.all {
		go i.read(context.Background(), i.pause())
	}
}

// A tokenClaims is what a token says: its claims by name, as JSON.
type tokenClaims map[string]jsontext.Value

func readStatement(text []byte) (said tokenClaims, err error) {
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

// fits reports whether a token says all that is wanted.
func (s tokenClaims) fits(wanted claims) bool {
	for name, pattern := range wanted {
		if !slices.ContainsFunc(s.values(name), func(value string) bool { return like(pattern, value) }) {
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
			all = append(all, textOf(item))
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

// dropUnverified removes an address that the issuer has not verified: anybody may say that he is ana@acme.com.
func (s tokenClaims) dropUnverified() {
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

// about shows some claims to whoever sent the token. Of a list that the issuer has left out, because it is too long for a token, it says so.
func (s tokenClaims) about(names []string) string {
	var all []string
	for _, name := range names {
		values := s.values(name)
		switch {
		case len(values) > 0:
			all = append(all, name+"="+truncate(strings.Join(values, ","), 300))
		case s.isTooLong(name):
			all = append(all, "that the list "+name+" is too long for a token")
		case name == "email":
			all = append(all, "no verified email")
		default:
			all = append(all, "nothing of "+name)
		}
	}
	return strings.Join(all, ", ")
}

// isTooLong reports whether the issuer has left out a list, because it is too long for a token. Microsoft says so in one of two ways.
func (s tokenClaims) isTooLong(name string) bool {
	if s.values(name) != nil { // it was asked for elsewhere
		return false
	}
	var elsewhere map[string]string
	json.Unmarshal(s["_claim_names"], &elsewhere)
	return elsewhere[name] != "" || name == "groups" && s.value("hasgroups") == "true"
}

// claims are what a token must say, by name. Of a key's, one star in a value may stand for any part.
type claims map[string]string

// MarshalJSONTo implements json.MarshalerTo: in the same order on each node, because it is hashed.
func (c claims) MarshalJSONTo(to *jsontext.Encoder) error {
	return json.MarshalEncode(to, map[string]string(c), json.Deterministic(true))
}

// String lists them: environment=production, repository_id=712345
func (c claims) String() string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(c)) {
		all = append(all, name+"="+c[name])
	}
	return strings.Join(all, ", ")
}

// check finds the first mistake in the claims of a key.
func (c claims) check() error {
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
	file string // what keeps the public keys for the next start
	log  *slog.Logger

	// Only fetch uses these.
	listed string    // the address of the public keys, as the issuer says it
	said   time.Time // when it said so

	keys   atomic.Pointer[[]jose.JSONWebKey] // nil: not known yet
	places knownPlaces                       // where people sign in

	mu      sync.Mutex    // guards the rest
	asked   time.Time     // when they were read last, or could not be
	failed  bool          // they could not be
	reading chan struct{} // closed when they have been read; nil if nobody reads them now
}

func (i *tokenIssuer) pause() time.Duration {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.failed {
		return publicKeysAgain
	}
	return publicKeysTime
}

// isAway reports whether the public keys could not be read the last time, so that there may be new ones.
func (i *tokenIssuer) isAway() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.failed || i.keys.Load() == nil
}

// read reads the public keys, unless that was tried within rest, and returns when it is done or ctx ends. Whoever calls it meanwhile waits for the same.
func (i *tokenIssuer) read(ctx context.Context, rest time.Duration) {
	i.mu.Lock()
	if i.reading == nil && time.Since(i.asked) >= rest {
		i.reading = make(chan struct{})
		i.asked = time.Now()
		go i.readNow(i.reading)
	}
	reading := i.reading
	i.mu.Unlock()
	if reading == nil {
		return
	}
	select {
	case <-reading:
	case <-ctx.Done():
	}
}

func (i *tokenIssuer) readNow(done chan struct{}) {
	defer close(done)
	err := i.fetch()
	i.mu.Lock()
	defer i.mu.Unlock()
	i.reading = nil
	if err != nil && !i.failed {
		i.log.Warn("the public keys of an issuer cannot be read; those from before stay in effect", "issuer", i.Name, "error", err)
	}
	if err == nil && i.failed {
		i.log.Info("the public keys of an issuer are read again", "issuer", i.Name)
	}
	i.failed = err != nil
}

// fetch makes the public keys that the issuer lists the ones that count, and keeps them.
func (i *tokenIssuer) fetch() error {
	if i.PublicKeys == "" && time.Since(i.said) >= publicKeysTime {
		d, err := i.discover()
		if err != nil {
			return err
		}
		i.listed, i.said = d.Keys, time.Now()
	}
	from := cmp.Or(i.PublicKeys, i.listed)
	text, err := readFrom(from)
	if err != nil {
		i.said = time.Time{} // they may have another address now
		return err
	}
	keys, err := publicKeys(text)
	if err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}

	i.keys.Store(&keys)
	kept, err := json.Marshal(keptKeys{i.Url, i.PublicKeys, text})
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(i.file); err == nil && bytes.Equal(old, kept) {
		return nil
	}
	if err := makeDir(filepath.Dir(i.file)); err != nil {
		return err
	}
	return writeFileSync(i.file, kept)
}

// A discovery is what an issuer says of itself.
type discovery struct {
	Issuer string `json:"issuer"`
	Keys   string `json:"jwks_uri"`

	// People sign in there.
	SignIn   string `json:"authorization_endpoint"`
	Token    string `json:"token_endpoint"`
	Userinfo string `json:"userinfo_endpoint"`
}

// discover asks an issuer what it says of itself.
func (i issuerConfig) discover() (d discovery, err error) {
	at := strings.TrimRight(i.Url, "/") + "/.well-known/openid-configuration"
	text, err := readFrom(at)
	if err != nil {
		return d, err
	}
	if err := json.Unmarshal(text, &d); err != nil {
		return d, fmt.Errorf("%s: %w", at, err)
	}
	if !sameAddress(d.Issuer, i.Url) {
		return d, fmt.Errorf("%s is of the issuer %q; write this as Url", at, d.Issuer)
	}
	if !isAddress(d.Keys) {
		return d, fmt.Errorf("%s names no address of public keys", at)
	}
	return d, nil
}

// keptKeys is the file of an issuer's public keys.
type keptKeys struct {
	URL        string         `json:"url"`
	PublicKeys string         `json:"publicKeys"` // of the configuration
	Text       jsontext.Value `json:"text"`       // what was there: a JSON Web Key Set
}

// remember takes the public keys of the last time, if the configuration still means the same ones.
func (i *tokenIssuer) remember() {
	text, err := os.ReadFile(i.file)
	if err != nil {
		return // usually there is none yet
	}
	var kept keptKeys
	if json.Unmarshal(text, &kept) != nil || kept.URL != i.Url || kept.PublicKeys != i.PublicKeys {
		return
	}
	if keys, err := publicKeys(kept.Text); err == nil {
		i.keys.Store(&keys)
	}
}

// publicKeys reads a JSON Web Key Set. Keys that are secret, for encryption, or of an unknown kind are left out.
func publicKeys(text []byte) (keys []jose.JSONWebKey, err error) {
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
		if k.UnmarshalJSON(fullLength(one)) == nil && k.IsPublic() && k.Use != "enc" {
			keys = append(keys, k)
		}
	}
	return keys, nil
}

// checkPublicKeys returns what is wrong with a file of public keys. An issuer that has none may be away for a while.
func (i issuerConfig) checkPublicKeys() error {
	if i.PublicKeys == "" || isAddress(i.PublicKeys) {
		return nil
	}
	text, err := readInputFile(i.PublicKeys)
	if err != nil {
		return err
	}
	if _, err := publicKeys(text); err != nil {
		return fmt.Errorf("%s is no JSON Web Key Set: %w", i.PublicKeys, err)
	}
	return nil
}

// coordinateLength is how many bytes x and y of a public key have, by its curve.
var coordinateLength = map[string]int{"P-256": 32, "P-384": 48, "P-521": 66}

// fullLength returns a public key with x and y in their full length. Some issuers leave out a zero at the beginning, or write one too many, and jose refuses both.
func fullLength(key jsontext.Value) jsontext.Value {
	var members tokenClaims
	json.Unmarshal(key, &members) // it is JSON, because the list was read
	length, isElliptic := coordinateLength[members.value("crv")]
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

// readFrom reads what is at an address or in a file.
func readFrom(place string) ([]byte, error) {
	if !isAddress(place) {
		return readInputFile(place)
	}
	return download(context.Background(), place, "")
}

// download reads what is at an address, which may ask for a token.
func download(ctx context.Context, address, token string) ([]byte, error) {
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
	Name       string `json:"Name"`
	Url        string `json:"Url"`        // as its tokens have it in iss
	PublicKeys string `json:"PublicKeys"` // a file or an address; missing: where the issuer itself says
	Claims     claims `json:"Claims"`     // what each of its tokens must say
	Actor      string `json:"Actor"`      // the claim by which the audit trail names people; missing: their verified address

	// People sign in there if the issuer knows this cluster as a client, see oidc.go.
	ClientId     string   `json:"ClientId"`
	ClientSecret string   `json:"ClientSecret"` // missing: the issuer wants none
	Scopes       []string `json:"Scopes"`       // what else the issuer is asked for, beside openid, profile and email
	Lasts        string   `json:"Lasts"`        // how long a login lasts; missing: usualLogin
}

// forEverybody are the issuers that sign for all the world, with a claim that tells whose tokens are meant.
var forEverybody = map[string]string{
	"https://token.actions.githubusercontent.com": `{"repository_owner_id": "1234"}`,
	"https://gitlab.com":                          `{"namespace_id": "1234"}`,
	"https://accounts.google.com":                 `{"hd": "acme.com"}`,
	"https://agent.buildkite.com":                 `{"organization_slug": "acme"}`,
	"https://app.terraform.io":                    `{"terraform_organization_name": "acme"}`,
}

// checkIssuers finds the first mistake in Auth.Url and Auth.Issuers.
func (c *config) checkIssuers() error {
	if c.Auth.Url != "" && (!isAddress(c.Auth.Url) || strings.ContainsAny(c.Auth.Url, "?#")) {
		return fmt.Errorf("Auth.Url: %q is not the address of the cluster, such as https://confman.example.com", c.Auth.Url)
	}
	if len(c.Auth.Issuers) > 0 && c.Auth.Url == "" {
		return errors.New("Auth.Url: missing; write the address at which clients find the cluster, because a token must be made for it")
	}
	for i, issuer := range c.Auth.Issuers {
		if err := issuer.check(fmt.Sprintf("Auth.Issuers[%d]", i), c.Auth.Issuers[:i]); err != nil {
			return err
		}
		if issuer.ClientId != "" && !c.hasSecret() { // the secret lets one node continue a login that another began
			return fmt.Errorf("Auth.Issuers[%d].ClientId: people can sign in only if the nodes have a secret; confman -keygen secret makes one for Cluster.Secret", i)
		}
	}
	return nil
}

// check finds what is wrong with an issuer. at is where it stands.
func (i issuerConfig) check(at string, others []issuerConfig) error {
	if !nodeID.MatchString(i.Name) {
		return fmt.Errorf("%s.Name: %q must match %s", at, i.Name, nodeID)
	}
	for _, o := range others {
		if strings.EqualFold(o.Name, i.Name) { // names are files, too
			return fmt.Errorf("%s.Name: there is an issuer %s already", at, o.Name)
		}
	}
	if i.Url == "" {
		return fmt.Errorf("%s.Url: missing; it is what the issuer's tokens have as iss", at)
	}
	if i.PublicKeys == "" && !isAddress(i.Url) {
		return fmt.Errorf("%s.Url: %q is no address from which public keys can be read; name them in PublicKeys", at, i.Url)
	}
	if err := i.checkLogin(at); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(i.Claims)) {
		if value := i.Claims[name]; name == "" || value == "" || strings.Contains(value, "*") {
			return fmt.Errorf("%s.Claims: %s=%s must have a name and a value, and no star", at, name, value)
		}
	}
	for address, example := range forEverybody {
		if sameAddress(address, i.Url) && len(i.Claims) == 0 {
			return fmt.Errorf("%s.Claims: missing; %s signs for everybody, so say whose tokens count, such as %s", at, i.Url, example)
		}
	}
	return nil
}

func isAddress(text string) bool {
	u, err := url.Parse(text)
	return err == nil && (u.Scheme == "https" || u.Scheme == "http") && u.Host != ""
}

// sameAddress reports whether two addresses are the same but for a slash at the end, the usual port, and capitals.
func sameAddress(a, b string) bool { return plainAddress(a) == plainAddress(b) }

func plainAddress(text string) string {
	text = strings.TrimRight(strings.ToLower(text), "/")
	u, err := url.Parse(text)
	usual := map[string]string{"https": "443", "http": "80"}
	if err != nil || u.Port() == "" || u.Port() != usual[u.Scheme] {
		return text
	}
	u.Host = strings.TrimSuffix(u.Host, ":"+u.Port())
	return u.String()
}
