// This file implements single sign-on with OpenID Connect and PKCE (RFC 7636). The web UI or
// "confman login" keeps a verifier and sends its hash to /login. The identity provider redirects the
// browser to /login/callback, which responds with a code. POST /api/v1/login exchanges the code and
// the verifier for an API key.
//
// Nothing is stored before that exchange, and each request may reach a different node. The state of a
// login therefore travels with the browser, encrypted with the cluster secret.

package main

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"html"
	"maps"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-json-experiment/json"
	"golang.org/x/oauth2"
)

const callbackPath = "/login/callback"

// loginKeyPrefix begins each key that is made by a login.
const loginKeyPrefix = "cm_login_"

// loginCodePrefix begins each code, so that nobody takes it for an API key. A code ends with @ and the cluster's address, so that confman login sends it nowhere else.
const loginCodePrefix = "login_"

const (
	// oauthStateTTL is how long somebody may take at the issuer.
	oauthStateTTL = 10 * time.Minute
	// loginCodeTTL is how long the code counts that he comes back with.
	loginCodeTTL = 5 * time.Minute
)

// listLoginProviders answers where people can sign in.
func (a *authenticator) listLoginProviders(c *request) error {
	all := a.issuers.Load()
	names := []string{}
	for _, i := range all.loginProviders() {
		names = append(names, i.Name)
	}
	return c.sendJSON(http.StatusOK, loginProviders{all.clusterURL, names})
}

// A oauthState is what must be remembered while somebody is at the issuer.
type oauthState struct {
	Issuer    string `json:"Issuer"`
	Challenge string `json:"Challenge"` // the hash of what only the one who began knows
	Verifier  string `json:"Verifier"`  // this cluster's own, for the issuer
	Nonce     string `json:"Nonce"`     // which the issuer's token must have
	Expiry    int64  `json:"Until"`     // seconds since 1970
}

// beginLogin sends the browser to the issuer.
func (a *authenticator) beginLogin(c *request) error {
	all := a.issuers.Load()
	challenge := c.query.Get("challenge")
	if hash, err := base64.RawURLEncoding.DecodeString(challenge); err != nil || len(hash) != sha256.Size {
		return errBadRequest.errorf("challenge must be a SHA-256 in base64url; the page of this cluster and confman login make one")
	}
	i, err := all.loginProvider(c.query.Get("issuer"))
	if err != nil {
		return err
	}
	at, err := i.loginEndpoints()
	if err != nil {
		return err
	}
	v := oauthState{i.Name, challenge, oauth2.GenerateVerifier(), rand.Text(), time.Now().Add(oauthStateTTL).Unix()}
	to := all.oauthConfig(i, at).AuthCodeURL(all.encrypt(v, "visit"), oauth2.SetAuthURLParam("nonce", v.Nonce), oauth2.S256ChallengeOption(v.Verifier))
	return c.redirect(to)
}

// loginCallback takes the browser back from the issuer, and sends it to the page with a code.
func (a *authenticator) loginCallback(c *request) error {
	all := a.issuers.Load()
	var v oauthState
	if all.loginProviders() == nil || all.decrypt(c.query.Get("state"), "visit", &v) != nil || time.Now().Unix() > v.Expiry {
		return errForbidden.errorf("this login did not begin here, or more than %v ago; begin again", oauthStateTTL)
	}
	i, err := all.loginProvider(v.Issuer)
	if err != nil {
		return err
	}
	if why := c.query.Get("error"); why != "" {
		return errForbidden.quotef("%s refuses the login: %s", i.Name, truncate(why+" "+c.query.Get("error_description"), 300))
	}
	// The login counts as failed until the issuer has confirmed it.
	if a.limiter.add(c.clientAddr(), failedLogins, 1) > maxFailedLogins {
		return c.rateLimited("too many logins from this address have failed; sign in again in a minute")
	}
	if err := c.s.awaitReadIndex(c, noBarrier); err != nil { // somebody may have let him in a moment ago, at another node
		return err
	}
	a.loadKeys()
	keys := a.ring.Load()
	wanted := keys.claimNames(i.Name)
	seen := a.store.applied().Revision // before the issuer is asked: who is removed meanwhile must sign in again
	said, err := all.exchangeCode(c.r.Context(), i, c.query.Get("code"), v, wanted)
	if err != nil {
		return err
	}
	a.limiter.add(c.clientAddr(), failedLogins, -1)

	name := said.userName(i.issuerConfig)
	if name == "" && i.Actor != "" {
		return errForbidden.errorf("%s says nothing of %s, and Actor in the configuration wants your name there, so it is not clear who you are", i.Name, i.Actor)
	}
	if name == "" {
		return errForbidden.errorf("%s says no address of you that it has verified, so it is not clear who you are; Actor in the configuration can name another claim", i.Name)
	}
	if !validKeyName(name) {
		return errForbidden.quotef("nobody can be called %q here; "+keyNameRule, truncate(name, 140))
	}
	now := time.Now()
	l := loginResult{
		Issuer:        i.Name,
		Subject:       said.value("sub"),
		Name:          name,
		LoginExpiry:   now.Add(i.loginTTL()).Unix(),
		CodeExpiry:    now.Add(loginCodeTTL).Unix(),
		GroupsOmitted: slices.Contains(wanted, "groups") && said.hasOverage("groups"),
		Revision:      seen,
	}
	for _, k := range keys.matching(i.Name, said.match) {
		if !l.match(k.Claims) {
			l.Matched = append(l.Matched, k.Claims.id()...)
		}
	}
	if l.Matched == nil {
		return errForbidden.quotef("you are %s, and %s says %s; no key fits that. Whoever runs this server lets you in with confman key add NAME -from %s CLAIM=VALUE",
			name, i.Name, said.describe(wanted), i.Name)
	}
	return c.redirect(all.clusterURL + "/#signed-in?" + url.Values{
		"code":      {loginCodePrefix + all.encrypt(l, v.Challenge) + "@" + all.clusterURL},
		"challenge": {v.Challenge},
		"actor":     {name},
		"until":     {time.Unix(l.LoginExpiry, 0).UTC().Format(time.RFC3339)},
	}.Encode())
}

// redeemCode makes a key for somebody who has signed in.
func (a *authenticator) redeemCode(c *request) error {
	var sent struct {
		Code     string `json:"code"`
		Verifier string `json:"verifier"`
	}
	if err := c.decodeBody(&sent); err != nil {
		return err
	}
	all := a.issuers.Load()
	challenge := sha256.Sum256([]byte(sent.Verifier))
	code, isCode := strings.CutPrefix(strings.TrimSpace(sent.Code), loginCodePrefix)
	code, _, _ = strings.Cut(code, "@")
	var l loginResult
	if !isCode || all.loginProviders() == nil || all.decrypt(code, base64.RawURLEncoding.EncodeToString(challenge[:]), &l) != nil || time.Now().Unix() > l.CodeExpiry {
		return errForbidden.errorf("this code is for another login, or older than %v; sign in again", loginCodeTTL)
	}

	key := loginKeyPrefix + all.encrypt(loginKeyPayload{time.Now().Unix(), l.LoginExpiry}, "key")
	c.caller = caller{principal: l.Name}
	if c.query.Get("comment") == "" {
		// The web UI of released versions matches this prefix in the audit log. Do not reword it.
		c.query = url.Values{"comment": {"signed in with " + l.Issuer}}
	}
	if err := a.storeLogin(c, l, hashKey(key)); err != nil {
		return err
	}
	answer := struct {
		Key      string `json:"key"`
		Actor    string `json:"actor"`
		NotAfter string `json:"notAfter"`
		Warning  string `json:"warning,omitzero"`
	}{Key: key, Actor: l.Name, NotAfter: time.Unix(l.LoginExpiry, 0).UTC().Format(time.RFC3339)}
	if l.GroupsOmitted {
		answer.Warning = l.Issuer + " leaves out your groups, because they are too many for a token; so you lack what they may do"
	}
	return c.sendJSON(http.StatusOK, answer)
}

// storeLogin adds a login to the key of a person.
func (a *authenticator) storeLogin(c *request, l loginResult, digest string) error {
	done, err := a.beginUpdate(c)
	if err != nil {
		return err
	}
	defer done()

	var said []requiredClaims
	for _, k := range a.ring.Load().keys {
		isNew := !slices.ContainsFunc(said, func(other requiredClaims) bool { return maps.Equal(other, k.Claims) })
		if k.Issuer == l.Issuer && k.User == nil && l.match(k.Claims) && isNew {
			said = append(said, k.Claims)
		}
	}
	old, err := a.findKey(l.Name)
	if err != nil {
		return err
	}
	wasRemoved, err := inView(a.store, func(v *view) bool { return v.keyDeletedSince(l.Name, l.Revision) })
	if err != nil {
		return err
	}
	if wasRemoved {
		return errForbidden.errorf("somebody has signed out %s everywhere since this login; sign in again", l.Name)
	}
	next, err := l.userKey(old, digest, said, time.Now())
	if err != nil {
		return err
	}
	_, err = c.s.propose(c, &command{Op: "login", KeyName: l.Name, NewKey: next})
	return err
}

// keyDeletedSince reports whether somebody has removed an API key after a revision. Who leaves must not come back with a code from before.
func (v *view) keyDeletedSince(name string, rev uint64) bool {
	for e := range v.eventsAfter(eventID{Rev: rev, Index: math.MaxUint16}) {
		if e.field("action") == "key.delete" && e.field("key") == name {
			return true
		}
	}
	return false
}

// A loginKeyPayload is what the key of a login says to the nodes.
type loginKeyPayload struct {
	IssuedAt int64 `json:"m"` // seconds since 1970
	Expiry   int64 `json:"e"`
}

// loginSyncWindow is how long a node waits for a login that another node has made, and it does not know yet.
const loginSyncWindow = 10 * time.Second

// authenticateNewLogin returns who sends the key of a login that this node does not know. Behind a load balancer that is usual for a moment.
func (a *authenticator) authenticateNewLogin(r *http.Request, key string) (caller, error) {
	var l loginKeyPayload
	if a.issuers.Load().decrypt(strings.TrimPrefix(key, loginKeyPrefix), "key", &l) != nil {
		return caller{}, errLoginExpired
	}
	ends := time.Unix(l.Expiry, 0)
	if time.Now().After(ends) {
		return caller{}, errUnauthorized.errorf("this login ended at %s; sign in again", ends.UTC().Format(time.RFC3339))
	}
	if time.Since(time.Unix(l.IssuedAt, 0)) > loginSyncWindow {
		return caller{}, errLoginExpired
	}
	if err := catchUp(r.Context(), a.node, noBarrier); err != nil {
		return caller{}, err
	}
	a.loadKeys()
	who, err := a.ring.Load().authenticate(r)
	if err == errUnknownKey {
		return who, errLoginExpired
	}
	return who, err
}

var (
	errNoMatchingKey = errForbidden.errorf("no key fits you any more; sign in again, or ask whoever runs this server")
	errLoginExpired  = errUnauthorized.errorf("this login has ended; sign in again")
)

// redirect sends the browser to another address. No address of before goes there.
func (c *request) redirect(to string) error {
	c.w.Header()["Referrer-Policy"] = []string{"no-referrer"}
	c.w.Header()["Location"] = []string{to}
	return c.sendNoContent(http.StatusSeeOther)
}

// sendErrorPage answers a problem to somebody who is on his way through the login, with a browser.
func (c *request) sendErrorPage(p *problem) {
	home := html.EscapeString(c.s.auth.issuers.Load().clusterURL)
	page := fmt.Sprintf(`<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Confman</title>
<link rel="stylesheet" href="%s/console/console.css">
<body class="out">
<main id="enter"><form><h1>Confman</h1><p class="bad-text" role="alert">%s</p><p><a class="button" href="%s/">Back</a></p></form></main>
</html>
`, home, html.EscapeString(p.detail), home)
	h := c.w.Header()
	h["X-Content-Type-Options"] = []string{"nosniff"}
	h["Content-Security-Policy"] = []string{uiCSP}
	c.send(p.kind.status, "text/html; charset=utf-8", []byte(page))
}

// A loginResult is what a code says of a login that has succeeded.
type loginResult struct {
	Issuer        string `json:"i"`
	Subject       string `json:"s"` // the issuer's own name for the person, which nobody else gets
	Name          string `json:"n"`
	LoginExpiry   int64  `json:"e"`          // the login, in seconds since 1970
	CodeExpiry    int64  `json:"u"`          // the code
	Matched       []byte `json:"f"`          // claims.id of what keys want, and the issuer says
	GroupsOmitted bool   `json:"l,omitzero"` // the issuer has too many groups for a token
	Revision      uint64 `json:"r"`          // the revision before the issuer was asked
}

// match reports whether the issuer has said what a key wants.
func (l loginResult) match(wanted requiredClaims) bool {
	id := wanted.id()
	for fits := range slices.Chunk(l.Matched, len(id)) {
		if string(fits) == id {
			return true
		}
	}
	return false
}

// userKey is what a login makes of the person's key. old is nil if there is none yet. digest is that of the text for this login, and said is what fits.
func (l loginResult) userKey(old *apiKey, digest string, said []requiredClaims, now time.Time) (*apiKey, error) {
	proof := requiredClaims{"sub": l.Subject}
	if old != nil && old.User == nil {
		return nil, errConflict.errorf("there is an API key %s already; somebody must remove it before a person of this name can sign in", l.Name)
	}
	if old != nil && (old.Issuer != l.Issuer || !maps.Equal(old.Claims, proof)) {
		return nil, errConflict.errorf("%s was somebody else before, with another account; confman key rm %s lets the new one in", l.Name, l.Name)
	}
	ends := time.Unix(l.LoginExpiry, 0).UTC()
	key := &apiKey{Name: l.Name, User: &oidcUser{said}}
	key.keyPolicy = keyPolicy{Role: "reader", Namespaces: patterns{}, Principal: l.Name, Issuer: l.Issuer, Claims: proof}
	if old != nil {
		key.Old = slices.DeleteFunc(slices.Clone(old.Old), func(o expiringKey) bool { return o.Until.Before(now) })
		key.Old = key.Old[max(0, len(key.Old)-maxLogins+1):]
	}
	key.Old = append(key.Old, expiringKey{digest, ends})
	last := slices.MaxFunc(key.Old, func(a, b expiringKey) int { return a.Until.Compare(b.Until) }).Until.Format(time.RFC3339)
	key.NotAfter = &last
	return key, nil
}

// A oidcUser is somebody who signs in. The key of this name has no rights of its own. It has those of the keys for tokens that want what the issuer has said of the
// person. Each login is one of the texts in apiKey.Old, with its end. Issuer and the claim sub say whose key it is.
type oidcUser struct {
	Matched []requiredClaims `json:"said"` // at the last login
}

// match reports whether the issuer has said all that a key wants.
func (p *oidcUser) match(wanted requiredClaims) bool {
	return slices.ContainsFunc(p.Matched, func(said requiredClaims) bool { return maps.Equal(said, wanted) })
}

// id is a short name for what a key wants.
func (c requiredClaims) id() string {
	text, _ := json.Marshal(c) // strings
	sum := sha256.Sum256(text)
	return string(sum[:8])
}

// maxLogins is how many logins of one person last at the same time. One more ends the oldest.
const maxLogins = 50

// loginProviders are the issuers at which people can sign in.
func (s *issuerSet) loginProviders() []*tokenIssuer {
	return slices.DeleteFunc(slices.Clone(s.all), func(i *tokenIssuer) bool { return i.ClientId == "" })
}

// loginProvider returns the issuer of a name at which people can sign in, or without a name the first one.
func (s *issuerSet) loginProvider(name string) (*tokenIssuer, error) {
	all := s.loginProviders()
	at := slices.IndexFunc(all, func(i *tokenIssuer) bool { return name == "" || i.Name == name })
	if at < 0 {
		return nil, errNotFound.errorf("people cannot sign in there: the configuration has no such issuer with a ClientId")
	}
	return all[at], nil
}

// allowsLogin reports whether people can sign in at the issuer of a name.
func (s *issuerSet) allowsLogin(name string) bool {
	return slices.ContainsFunc(s.loginProviders(), func(i *tokenIssuer) bool { return i.Name == name })
}

// encrypt makes a text that only the nodes can read. It is opened with the same purpose.
func (s *issuerSet) encrypt(value any, purpose string) string {
	text, _ := json.Marshal(value) // strings and numbers
	return base64.RawURLEncoding.EncodeToString(loginCipher(s.secrets[0]).Seal(nil, nil, text, []byte(purpose)))
}

// decrypt reads what a node has sealed, with any secret that counts now.
func (s *issuerSet) decrypt(sealed, purpose string, to any) error {
	b, err := base64.RawURLEncoding.DecodeString(sealed)
	if err != nil {
		return err
	}
	for _, secret := range s.secrets {
		if text, err := loginCipher(secret).Open(nil, nil, b, []byte(purpose)); err == nil {
			return json.Unmarshal(text, to)
		}
	}
	return errors.New("no node has sealed this")
}

func loginCipher(secret nodeSecret) cipher.AEAD {
	key, err := hkdf.Key(sha256.New, secret, nil, "confman login 1", 32)
	if err != nil {
		panic(err) // the length is wrong, and it is a constant
	}
	block, _ := aes.NewCipher(key)
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// endpointCache keep for a while where people sign in, because anybody may begin a login.
type endpointCache struct {
	mu        sync.Mutex // guards the rest; held while the issuer is asked
	doc       oidcDiscovery
	err       error
	fetchedAt time.Time
}

// loginEndpoints returns where people sign in at an issuer. The error says that it does not tell.
func (i *tokenIssuer) loginEndpoints() (oidcDiscovery, error) {
	k := &i.endpoints
	k.mu.Lock()
	defer k.mu.Unlock()
	rest := jwksRefreshInterval
	if k.err != nil {
		rest = jwksMinInterval
	}
	if !k.fetchedAt.IsZero() && time.Since(k.fetchedAt) < rest {
		return k.doc, k.err
	}
	k.doc, k.err = i.discover()
	if k.err == nil && !(isHTTPURL(k.doc.AuthURL) && isHTTPURL(k.doc.TokenURL)) {
		k.err = errors.New("it must name authorization_endpoint and token_endpoint")
	}
	k.fetchedAt = time.Now()
	if k.err != nil {
		i.log.Warn("nobody can sign in with an issuer that does not answer", "issuer", i.Name, "error", k.err)
		k.err = errUnavailable.errorf("%s does not answer this node, so nobody can sign in there now; try again, or use an API key", i.Name)
	}
	return k.doc, k.err
}

// oauthConfig is this cluster as an issuer knows it.
func (s *issuerSet) oauthConfig(i *tokenIssuer, at oidcDiscovery) *oauth2.Config {
	return &oauth2.Config{
		ClientID:     i.ClientId,
		ClientSecret: i.ClientSecret,
		Endpoint:     oauth2.Endpoint{AuthURL: at.AuthURL, TokenURL: at.TokenURL},
		RedirectURL:  s.clusterURL + callbackPath,
		Scopes:       append([]string{"openid", "profile", "email"}, i.Scopes...),
	}
}

// exchangeCode asks an issuer who has come back from there with a code. wanted are the claims that keys look at.
func (s *issuerSet) exchangeCode(ctx context.Context, i *tokenIssuer, code string, v oauthState, wanted []string) (said tokenClaims, err error) {
	at, err := i.loginEndpoints()
	if err != nil {
		return nil, err
	}
	ctx = context.WithValue(ctx, oauth2.HTTPClient, &http.Client{Timeout: 5 * time.Second})
	tokens, err := s.oauthConfig(i, at).Exchange(ctx, code, oauth2.VerifierOption(v.Verifier))
	if err != nil {
		i.log.Warn("an issuer does not say who has signed in", "issuer", i.Name, "error", truncate(err.Error(), 300)) // which has the whole answer
		if isNetError(err) {
			return nil, i.unreachableError()
		}
		return nil, errForbidden.errorf("%s does not say who you are; sign in again. If that does not help, the node's log has the cause", i.Name)
	}
	text, _ := tokens.Extra("id_token").(string)
	if said, err = i.verifyIDToken(ctx, text, v.Nonce); err != nil {
		return nil, err
	}

	wanted = slices.Concat(wanted, slices.Collect(maps.Keys(i.Claims)), []string{cmp.Or(i.Actor, "email")})
	isMissing := func(name string) bool { return said.values(name) == nil }
	isSilent := false
	if at.UserinfoURL != "" && (isMissing("email") || isMissing("email_verified") || slices.ContainsFunc(wanted, isMissing)) {
		var more tokenClaims // claims that the token lacks, such as Okta's groups
		body, err := httpGet(ctx, at.UserinfoURL, tokens.AccessToken)
		if err == nil {
			err = json.Unmarshal(body, &more)
		}
		if err != nil { // some answer only for their own services
			i.log.Warn("an issuer says no more of somebody than his token does", "issuer", i.Name, "error", err)
		}
		isSilent = isNetError(err)
		said.mergeUserinfo(more)
	}
	said.dropUnverifiedEmail()
	if isSilent && slices.ContainsFunc(wanted, isMissing) {
		return nil, i.unreachableError()
	}
	if !said.match(i.Claims) {
		return nil, errForbidden.quotef("%s says %s, and such people do not count here", i.Name, said.describe(slices.Sorted(maps.Keys(i.Claims))))
	}
	return said, nil
}

// isNetError reports whether a request has failed on its way, and not because of what the issuer answers.
func isNetError(err error) bool {
	_, isOnTheWay := errors.AsType[net.Error](err)
	return isOnTheWay
}

// unreachableError is the error for somebody who signs in while the issuer does not answer.
func (i *tokenIssuer) unreachableError() error {
	return errUnavailable.errorf("%s does not answer this node; sign in again in a moment", i.Name)
}

// verifyIDToken returns what the token of a login says, if the issuer has signed it for this cluster and this login.
func (i *tokenIssuer) verifyIDToken(ctx context.Context, text, nonce string) (tokenClaims, error) {
	token, err := jose.ParseSignedCompact(text, jwtAlgorithms)
	if err != nil {
		return nil, errForbidden.errorf("%s does not sign its tokens with a public key, so nobody can sign in there", i.Name)
	}
	if len(findSigners(ctx, token, i)) == 0 {
		return nil, errUnavailable.errorf("the public key with which %s signs is not known yet; sign in again in a moment", i.Name)
	}
	said, err := parseTokenClaims(token.UnsafePayloadWithoutVerification()) // verified above
	if err != nil {
		return nil, err
	}
	if _, err := said.checkTimes(time.Now()); err != nil {
		return nil, err
	}
	isOurs := sameURL(said.value("iss"), i.Url) && slices.Contains(said.values("aud"), i.ClientId) && said.value("nonce") == nonce
	if !isOurs || said.value("sub") == "" {
		return nil, errForbidden.errorf("the token of %s is for another service, or another login; sign in again", i.Name)
	}
	return said, nil
}

// mergeUserinfo adds what an issuer says more of the same person. What the token says stays.
func (s tokenClaims) mergeUserinfo(more tokenClaims) {
	if more.value("sub") != s.value("sub") {
		return
	}
	isOtherAddress := s["email"] != nil && s.value("email") != more.value("email")
	for name, value := range more {
		isOfOther := name == "email_verified" && isOtherAddress
		if s[name] == nil && !isOfOther {
			s[name] = value
		}
	}
}

// userName is the name of somebody who has signed in: his address, in small letters, because he may have typed it in others.
func (s tokenClaims) userName(i issuerConfig) string {
	return strings.ToLower(s.value(cmp.Or(i.Actor, "email")))
}

// defaultLoginTTL is how long a login lasts if the configuration does not say it.
const defaultLoginTTL = "12h"

// loginTTL is how long a login lasts, or less than a second if the configuration has a mistake there.
func (i issuerConfig) loginTTL() time.Duration {
	return time.Duration(parseAPIDuration(cmp.Or(i.Lasts, defaultLoginTTL))) * time.Second
}

// validateLogin finds what is wrong with how people sign in at an issuer. at is where the issuer stands.
func (i issuerConfig) validateLogin(at string) error {
	if i.ClientId == "" && (i.ClientSecret != "" || i.Scopes != nil || i.Lasts != "") {
		return fmt.Errorf("%s.ClientId: missing; without it nobody can sign in there", at)
	}
	if i.ClientId != "" && !isHTTPURL(i.Url) {
		return fmt.Errorf("%s.Url: %q is no address at which people can sign in", at, i.Url)
	}
	if lasts := i.loginTTL(); lasts < time.Minute || lasts > 30*24*time.Hour {
		return fmt.Errorf("%s.Lasts: %q must be how long a login lasts, such as 12h, from 1m to 30d", at, i.Lasts)
	}
	return nil
}

// redirectURL is where an issuer sends people back. The issuer must allow it.
func (c *config) redirectURL() string { return strings.TrimRight(c.Auth.Url, "/") + callbackPath }
