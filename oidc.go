// This file implements single sign-on (SSO) with OpenID Connect (OIDC) and PKCE (RFC 7636). The web
// UI or "confman login" keeps a verifier and sends its hash to /login. The identity provider
// redirects the browser to /login/callback, which responds with a login code. POST /api/v1/login
// exchanges the code and the verifier for an API key.
//
// Nothing is stored before that exchange, and each request may reach a different node. The login
// state therefore travels with the browser, encrypted with the cluster secret.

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

const (
	callbackPath = "/login/callback"

	// loginKeyPrefix marks an API key that was issued by a login.
	loginKeyPrefix = "cm_login_"
	// loginCodePrefix distinguishes a login code from an API key. A code ends with "@" and the
	// cluster's URL, so that "confman login" does not send it anywhere else.
	loginCodePrefix = "login_"

	// oauthStateTTL is how long a user has to sign in at the identity provider.
	oauthStateTTL = 10 * time.Minute
	// loginCodeTTL is how long a login code can be redeemed.
	loginCodeTTL = 5 * time.Minute
)

// listLoginProviders lists the issuers that offer SSO.
func (a *authenticator) listLoginProviders(c *request) error {
	issuers := a.issuers.Load()
	names := []string{}
	for _, i := range issuers.loginProviders() {
		names = append(names, i.Name)
	}
	return c.sendJSON(http.StatusOK, loginProviders{issuers.clusterURL, names})
}

// An oauthState is the OAuth state parameter, which carries a login to the identity provider and
// back.
type oauthState struct {
	Issuer    string `json:"Issuer"`
	Challenge string `json:"Challenge"` // hash of the client's PKCE verifier
	Verifier  string `json:"Verifier"`  // the cluster's own PKCE verifier, for the provider
	Nonce     string `json:"Nonce"`     // must appear in the ID token
	Expiry    int64  `json:"Until"`     // Unix seconds
}

// beginLogin redirects the browser to the identity provider.
func (a *authenticator) beginLogin(c *request) error {
	issuers := a.issuers.Load()
	challenge := c.query.Get("challenge")
	if hash, err := base64.RawURLEncoding.DecodeString(challenge); err != nil || len(hash) != sha256.Size {
		return errBadRequest.errorf("challenge must be a base64url SHA-256 hash; sign in through the web UI or confman login")
	}
	i, err := issuers.loginProvider(c.query.Get("issuer"))
	if err != nil {
		return err
	}
	endpoints, err := i.loginEndpoints()
	if err != nil {
		return err
	}
	state := oauthState{i.Name, challenge, oauth2.GenerateVerifier(), rand.Text(), time.Now().Add(oauthStateTTL).Unix()}
	return c.redirect(issuers.oauthConfig(i, endpoints).AuthCodeURL(issuers.encrypt(state, "visit"),
		oauth2.SetAuthURLParam("nonce", state.Nonce), oauth2.S256ChallengeOption(state.Verifier)))
}

// loginCallback handles the redirect back from the identity provider. It verifies the user and
// redirects to the web UI with a login code.
func (a *authenticator) loginCallback(c *request) error {
	issuers := a.issuers.Load()
	var state oauthState
	valid := issuers.loginProviders() != nil && issuers.decrypt(c.query.Get("state"), "visit", &state) == nil
	if !valid || time.Now().Unix() > state.Expiry {
		return errForbidden.errorf("this login was not started here or is older than %v; sign in again", oauthStateTTL)
	}
	i, err := issuers.loginProvider(state.Issuer)
	if err != nil {
		return err
	}
	if reason := c.query.Get("error"); reason != "" {
		return errForbidden.quotef("%s rejected the login: %s",
			i.Name, truncate(reason+" "+c.query.Get("error_description"), 300))
	}
	// Count the login as failed until the provider confirms it.
	if a.limiter.add(c.clientAddr(), failedLogins, 1) > maxFailedLogins {
		return c.rateLimited("too many failed logins from this address; try again in a minute")
	}
	// Access may have just been granted through another node.
	if err := c.s.awaitReadIndex(c, noBarrier); err != nil {
		return err
	}
	a.loadKeys()
	ring := a.ring.Load()
	claimNames := ring.claimNames(i.Name)
	// Read the revision before contacting the provider, so that a user who is removed in the
	// meantime has to sign in again.
	rev := a.store.applied().Revision
	claims, err := issuers.exchangeCode(c.r.Context(), i, c.query.Get("code"), state, claimNames)
	if err != nil {
		return err
	}
	a.limiter.add(c.clientAddr(), failedLogins, -1)

	name := claims.userName(i.issuerConfig)
	if name == "" && i.Actor != "" {
		return errForbidden.errorf("cannot identify you: %s sent no %s claim, which the issuer's Actor setting requires", i.Name, i.Actor)
	}
	if name == "" {
		return errForbidden.errorf("cannot identify you: %s sent no verified email; an admin can set Actor to another claim", i.Name)
	}
	if !keyNamePattern.MatchString(name) {
		return errForbidden.quotef("invalid user name %q; "+keyNameRule, truncate(name, 140))
	}
	now := time.Now()
	login := loginResult{
		Issuer:        i.Name,
		Subject:       claims.value("sub"),
		Name:          name,
		LoginExpiry:   now.Add(i.loginTTL()).Unix(),
		CodeExpiry:    now.Add(loginCodeTTL).Unix(),
		GroupsOmitted: slices.Contains(claimNames, "groups") && claims.hasOverage("groups"),
		Revision:      rev,
	}
	for _, k := range ring.matching(i.Name, claims.match) {
		if !login.match(k.Claims) {
			login.Matched = append(login.Matched, k.Claims.id()...)
		}
	}
	if login.Matched == nil {
		return errForbidden.quotef(`no API key matches %s (%s); ask an admin to run "confman key add NAME -from %s CLAIM=VALUE"`,
			name, claims.describe(claimNames), i.Name)
	}
	return c.redirect(issuers.clusterURL + "/#signed-in?" + url.Values{
		"code":      {loginCodePrefix + issuers.encrypt(login, state.Challenge) + "@" + issuers.clusterURL},
		"challenge": {state.Challenge},
		"actor":     {name},
		"until":     {formatUTCSeconds(time.Unix(login.LoginExpiry, 0))},
	}.Encode())
}

// redeemCode exchanges a login code and its PKCE verifier for an API key.
func (a *authenticator) redeemCode(c *request) error {
	var body struct {
		Code     string `json:"code"`
		Verifier string `json:"verifier"`
	}
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	issuers := a.issuers.Load()
	challenge := oauth2.S256ChallengeFromVerifier(body.Verifier)
	code, isCode := strings.CutPrefix(strings.TrimSpace(body.Code), loginCodePrefix)
	code, _, _ = strings.Cut(code, "@")
	var login loginResult
	valid := isCode && issuers.loginProviders() != nil && issuers.decrypt(code, challenge, &login) == nil
	if !valid || time.Now().Unix() > login.CodeExpiry {
		return errForbidden.errorf("this code belongs to another login or is older than %v; sign in again", loginCodeTTL)
	}

	key := loginKeyPrefix + issuers.encrypt(loginKeyPayload{time.Now().Unix(), login.LoginExpiry}, "key")
	c.caller = caller{principal: login.Name}
	if c.query.Get("comment") == "" {
		// The web UI of released versions matches this prefix in the audit log. Do not reword it.
		c.query = url.Values{"comment": {"signed in with " + login.Issuer}}
	}
	if err := a.storeLogin(c, login, hashKey(key)); err != nil {
		return err
	}
	resp := struct {
		Key      string `json:"key"`
		Actor    string `json:"actor"`
		NotAfter string `json:"notAfter"`
		Warning  string `json:"warning,omitzero"`
	}{Key: key, Actor: login.Name, NotAfter: formatUTCSeconds(time.Unix(login.LoginExpiry, 0))}
	if login.GroupsOmitted {
		resp.Warning = login.Issuer + " omitted your groups because there are too many for a token; group permissions do not apply"
	}
	return c.sendJSON(http.StatusOK, resp)
}

// storeLogin adds a login to the user's API key, creating the key if necessary.
func (a *authenticator) storeLogin(c *request, login loginResult, digest string) error {
	done, err := a.beginUpdate(c)
	if err != nil {
		return err
	}
	defer done()

	var matched []requiredClaims
	for _, k := range a.ring.Load().keys {
		isNew := !slices.ContainsFunc(matched, func(other requiredClaims) bool { return maps.Equal(other, k.Claims) })
		if k.Issuer == login.Issuer && k.User == nil && login.match(k.Claims) && isNew {
			matched = append(matched, k.Claims)
		}
	}
	old, err := a.findKey(login.Name)
	if err != nil {
		return err
	}
	revoked, err := inView(a.store, func(v *view) bool { return v.keyDeletedSince(login.Name, login.Revision) })
	if err != nil {
		return err
	}
	if revoked {
		return errForbidden.errorf("all logins of %s have since been revoked; sign in again", login.Name)
	}
	next, err := login.userKey(old, digest, matched, time.Now())
	if err != nil {
		return err
	}
	_, err = c.s.propose(c, &command{Op: "login", KeyName: login.Name, NewKey: next})
	return err
}

// keyDeletedSince reports whether the named API key was deleted after rev. This keeps a removed
// user from returning with a login code that they obtained earlier.
func (v *view) keyDeletedSince(name string, rev uint64) bool {
	for e := range v.eventsAfter(eventID{Rev: rev, Index: math.MaxUint16}) {
		if e.field("action") == "key.delete" && e.field("key") == name {
			return true
		}
	}
	return false
}

// A loginKeyPayload is the encrypted content of a login's API key. Times are in Unix seconds.
type loginKeyPayload struct {
	IssuedAt int64 `json:"m"`
	Expiry   int64 `json:"e"`
}

// loginSyncWindow is how long after a login a node that does not know its key catches up with the
// leader before rejecting it.
const loginSyncWindow = 10 * time.Second

// authenticateNewLogin handles a login key that is not in the key ring. Behind a load balancer, the
// first requests after a login often reach a node that has not applied it yet.
func (a *authenticator) authenticateNewLogin(r *http.Request, key string) (caller, error) {
	var payload loginKeyPayload
	if a.issuers.Load().decrypt(strings.TrimPrefix(key, loginKeyPrefix), "key", &payload) != nil {
		return caller{}, errLoginExpired
	}
	expiry := time.Unix(payload.Expiry, 0)
	if time.Now().After(expiry) {
		return caller{}, errUnauthorized.errorf("login expired at %s; sign in again", formatUTCSeconds(expiry))
	}
	if time.Since(time.Unix(payload.IssuedAt, 0)) > loginSyncWindow {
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
	errNoMatchingKey = errForbidden.errorf("no API key matches your login any more; sign in again or ask an admin")
	errLoginExpired  = errUnauthorized.errorf("login expired or was revoked; sign in again")
)

// redirect responds with a 303, and keeps the browser from sending a Referer to the target.
func (c *request) redirect(target string) error {
	c.w.Header()["Referrer-Policy"] = []string{"no-referrer"}
	c.w.Header()["Location"] = []string{target}
	return c.sendNoContent(http.StatusSeeOther)
}

// sendErrorPage renders a problem as HTML, for a browser in the middle of a login.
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

// A loginResult is the encrypted content of a login code. Times are in Unix seconds.
type loginResult struct {
	Issuer        string `json:"i"`
	Subject       string `json:"s"` // the sub claim, which is never reassigned
	Name          string `json:"n"`
	LoginExpiry   int64  `json:"e"`
	CodeExpiry    int64  `json:"u"`
	Matched       []byte `json:"f"`          // concatenated IDs of the requiredClaims that matched
	GroupsOmitted bool   `json:"l,omitzero"` // the user has too many groups for a token
	Revision      uint64 `json:"r"`          // applied before the provider was contacted
}

// match reports whether the user's claims matched required at login.
func (l loginResult) match(required requiredClaims) bool {
	id := required.id()
	for matched := range slices.Chunk(l.Matched, len(id)) {
		if string(matched) == id {
			return true
		}
	}
	return false
}

// userKey returns the user's API key with this login added. old is nil at the first login, digest
// identifies the new login's secret, and matched lists the required claims that the user satisfies.
func (l loginResult) userKey(old *apiKey, digest string, matched []requiredClaims, now time.Time) (*apiKey, error) {
	subject := requiredClaims{"sub": l.Subject}
	if old != nil && old.User == nil {
		return nil, errConflict.errorf("an API key named %s already exists; an admin must remove it before you can sign in", l.Name)
	}
	if old != nil && (old.Issuer != l.Issuer || !maps.Equal(old.Claims, subject)) {
		return nil, errConflict.errorf(`%s belongs to a different account; ask an admin to run "confman key rm %s"`, l.Name, l.Name)
	}
	key := &apiKey{Name: l.Name, User: &oidcUser{matched}}
	key.keyPolicy = keyPolicy{Role: "reader", Namespaces: patterns{}, Principal: l.Name, Issuer: l.Issuer, Claims: subject}
	if old != nil {
		key.Old = slices.DeleteFunc(slices.Clone(old.Old), func(o expiringKey) bool { return o.Until.Before(now) })
		key.Old = key.Old[max(0, len(key.Old)-maxLogins+1):]
	}
	key.Old = append(key.Old, expiringKey{digest, time.Unix(l.LoginExpiry, 0).UTC()})
	last := slices.MaxFunc(key.Old, func(a, b expiringKey) int { return a.Until.Compare(b.Until) })
	key.NotAfter = new(last.Until.Format(time.RFC3339))
	return key, nil
}

// An oidcUser marks an API key as representing an SSO user, identified by the key's Issuer and sub
// claim. Such a key has no permissions of its own; it inherits those of the keys whose required
// claims the user matched. Each login is an entry in apiKey.Old.
type oidcUser struct {
	Matched []requiredClaims `json:"said"` // as of the most recent login
}

// match reports whether the user's claims matched required at their most recent login.
func (u *oidcUser) match(required requiredClaims) bool {
	return slices.ContainsFunc(u.Matched, func(c requiredClaims) bool { return maps.Equal(c, required) })
}

// id returns an 8-byte hash of c, which keeps login codes short.
func (c requiredClaims) id() string {
	b, _ := json.Marshal(c) // cannot fail: only strings
	sum := sha256.Sum256(b)
	return string(sum[:8])
}

// maxLogins limits a user's concurrent logins. A further login ends the oldest one.
const maxLogins = 50

// loginProviders returns the issuers that offer SSO.
func (s *issuerSet) loginProviders() []*tokenIssuer {
	return slices.DeleteFunc(slices.Clone(s.all), func(i *tokenIssuer) bool { return i.ClientId == "" })
}

// loginProvider returns the named SSO provider, or the first one if name is empty.
func (s *issuerSet) loginProvider(name string) (*tokenIssuer, error) {
	for _, i := range s.loginProviders() {
		if name == "" || i.Name == name {
			return i, nil
		}
	}
	return nil, errNotFound.errorf("SSO is not configured for this issuer; it needs a ClientId in Auth.Issuers")
}

// allowsLogin reports whether the named issuer offers SSO.
func (s *issuerSet) allowsLogin(name string) bool {
	return slices.ContainsFunc(s.loginProviders(), func(i *tokenIssuer) bool { return i.Name == name })
}

// encrypt returns value as a URL-safe string that only the cluster's nodes can decrypt. purpose is
// authenticated, so decrypt must be given the same one.
func (s *issuerSet) encrypt(value any, purpose string) string {
	plaintext, _ := json.Marshal(value) // cannot fail: only strings and numbers
	return base64.RawURLEncoding.EncodeToString(loginCipher(s.secrets[0]).Seal(nil, nil, plaintext, []byte(purpose)))
}

// decrypt reverses encrypt, trying each of the current cluster secrets.
func (s *issuerSet) decrypt(ciphertext, purpose string, value any) error {
	b, err := base64.RawURLEncoding.DecodeString(ciphertext)
	if err != nil {
		return err
	}
	for _, secret := range s.secrets {
		if plaintext, err := loginCipher(secret).Open(nil, nil, b, []byte(purpose)); err == nil {
			return json.Unmarshal(plaintext, value)
		}
	}
	return errors.New("not encrypted with a cluster secret")
}

// loginCipher derives the AES-GCM cipher for login state. The HKDF label must never change.
func loginCipher(secret nodeSecret) cipher.AEAD {
	key, err := hkdf.Key(sha256.New, secret, nil, "confman login 1", 32)
	if err != nil {
		panic(err) // only possible for an invalid key length
	}
	block, _ := aes.NewCipher(key)
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// An endpointCache caches the result of OIDC discovery, because unauthenticated clients can start a
// login.
type endpointCache struct {
	mu        sync.Mutex // guards the fields below; held during discovery
	doc       oidcDiscovery
	err       error
	fetchedAt time.Time
}

// loginEndpoints returns the provider's discovery document, or errUnavailable.
func (i *tokenIssuer) loginEndpoints() (oidcDiscovery, error) {
	cache := &i.endpoints
	cache.mu.Lock()
	defer cache.mu.Unlock()
	ttl := jwksRefreshInterval
	if cache.err != nil {
		ttl = jwksMinInterval
	}
	if !cache.fetchedAt.IsZero() && time.Since(cache.fetchedAt) < ttl {
		return cache.doc, cache.err
	}
	cache.doc, cache.err = i.discover()
	if cache.err == nil && !(isHTTPURL(cache.doc.AuthURL) && isHTTPURL(cache.doc.TokenURL)) {
		cache.err = errors.New("discovery document lacks authorization_endpoint or token_endpoint")
	}
	cache.fetchedAt = time.Now()
	if cache.err != nil {
		i.log.Warn("OIDC discovery failed; SSO is unavailable", "issuer", i.Name, "error", cache.err)
		cache.err = errUnavailable.errorf("cannot reach identity provider %s; try again or use an API key", i.Name)
	}
	return cache.doc, cache.err
}

// oauthConfig returns this cluster's OAuth client configuration for a provider.
func (s *issuerSet) oauthConfig(i *tokenIssuer, endpoints oidcDiscovery) *oauth2.Config {
	return &oauth2.Config{
		ClientID:     i.ClientId,
		ClientSecret: i.ClientSecret,
		Endpoint:     oauth2.Endpoint{AuthURL: endpoints.AuthURL, TokenURL: endpoints.TokenURL},
		RedirectURL:  s.clusterURL + callbackPath,
		Scopes:       append([]string{"openid", "profile", "email"}, i.Scopes...),
	}
}

// exchangeCode redeems an OAuth authorization code and returns the user's verified claims. wanted
// names the claims that API keys require; any that the ID token lacks are requested from the
// userinfo endpoint.
func (s *issuerSet) exchangeCode(ctx context.Context, i *tokenIssuer, code string, state oauthState, wanted []string) (tokenClaims, error) {
	endpoints, err := i.loginEndpoints()
	if err != nil {
		return nil, err
	}
	errUnreachable := errUnavailable.errorf("cannot reach identity provider %s; sign in again in a moment", i.Name)
	ctx = context.WithValue(ctx, oauth2.HTTPClient, &http.Client{Timeout: 5 * time.Second})
	tokens, err := s.oauthConfig(i, endpoints).Exchange(ctx, code, oauth2.VerifierOption(state.Verifier))
	if err != nil {
		// The error includes the entire response body.
		i.log.Warn("OIDC code exchange failed", "issuer", i.Name, "error", truncate(err.Error(), 300))
		if isNetError(err) {
			return nil, errUnreachable
		}
		return nil, errForbidden.errorf("%s did not confirm your identity; sign in again, or check the node's log", i.Name)
	}
	idToken, _ := tokens.Extra("id_token").(string)
	claims, err := i.verifyIDToken(ctx, idToken, state.Nonce)
	if err != nil {
		return nil, err
	}

	wanted = slices.Concat(wanted, slices.Collect(maps.Keys(i.Claims)), []string{cmp.Or(i.Actor, "email")})
	isMissing := func(name string) bool { return claims.values(name) == nil }
	incomplete := isMissing("email") || isMissing("email_verified") || slices.ContainsFunc(wanted, isMissing)
	userinfoDown := false
	if endpoints.UserinfoURL != "" && incomplete {
		var userinfo tokenClaims // Okta, for example, reports groups only here
		body, err := httpGet(ctx, endpoints.UserinfoURL, tokens.AccessToken)
		if err == nil {
			err = json.Unmarshal(body, &userinfo)
		}
		if err != nil { // not fatal: some providers serve userinfo only to their own services
			i.log.Warn("OIDC userinfo request failed; using the ID token only", "issuer", i.Name, "error", err)
		}
		userinfoDown = isNetError(err)
		claims.mergeUserinfo(userinfo)
	}
	claims.dropUnverifiedEmail()
	if userinfoDown && slices.ContainsFunc(wanted, isMissing) {
		return nil, errUnreachable
	}
	if !claims.match(i.Claims) {
		return nil, errForbidden.quotef("your account lacks the claims required for issuer %s (%s)",
			i.Name, claims.describe(slices.Sorted(maps.Keys(i.Claims))))
	}
	return claims, nil
}

// isNetError reports whether a request failed in transit, as opposed to being rejected.
func isNetError(err error) bool {
	_, ok := errors.AsType[net.Error](err)
	return ok
}

// verifyIDToken checks that the provider signed an ID token for this client and this login, and
// returns its claims.
func (i *tokenIssuer) verifyIDToken(ctx context.Context, raw, nonce string) (tokenClaims, error) {
	token, err := jose.ParseSignedCompact(raw, jwtAlgorithms)
	if err != nil {
		return nil, errForbidden.errorf("%s must sign ID tokens with an asymmetric algorithm", i.Name)
	}
	if len(findSigners(ctx, token, i)) == 0 {
		return nil, errUnavailable.errorf("the signing key of %s is not in its cached JWKS; sign in again in a moment", i.Name)
	}
	claims, err := parseTokenClaims(token.UnsafePayloadWithoutVerification()) // verified above
	if err != nil {
		return nil, err
	}
	if _, err := claims.checkTimes(time.Now()); err != nil {
		return nil, err
	}
	isOurs := sameURL(claims.value("iss"), i.Url) && slices.Contains(claims.values("aud"), i.ClientId) &&
		claims.value("nonce") == nonce
	if !isOurs || claims.value("sub") == "" {
		return nil, errForbidden.errorf("the ID token from %s is for another client or login; sign in again", i.Name)
	}
	return claims, nil
}

// mergeUserinfo adds the claims from a userinfo response for the same subject. The ID token takes
// precedence, and email_verified is ignored if it refers to a different address.
func (c tokenClaims) mergeUserinfo(userinfo tokenClaims) {
	if userinfo.value("sub") != c.value("sub") {
		return
	}
	sameEmail := c["email"] == nil || c.value("email") == userinfo.value("email")
	for name, value := range userinfo {
		if c[name] == nil && (name != "email_verified" || sameEmail) {
			c[name] = value
		}
	}
}

// userName returns the name of an SSO user, by default their email address. It is lowercased,
// because some providers report it as the user typed it.
func (c tokenClaims) userName(i issuerConfig) string {
	return strings.ToLower(c.value(cmp.Or(i.Actor, "email")))
}

const defaultLoginTTL = "12h"

// loginTTL returns the lifetime of a login. The result is negative if Lasts is invalid.
func (i issuerConfig) loginTTL() time.Duration {
	return time.Duration(parseAPIDuration(cmp.Or(i.Lasts, defaultLoginTTL))) * time.Second
}

// validateLogin is the part of validate that checks the SSO settings.
func (i issuerConfig) validateLogin(path string) error {
	if i.ClientId == "" && (i.ClientSecret != "" || i.Scopes != nil || i.Lasts != "") {
		return fmt.Errorf("%s.ClientId: missing; ClientSecret, Scopes and Lasts require it", path)
	}
	if i.ClientId != "" && !isHTTPURL(i.Url) {
		return fmt.Errorf("%s.Url: %q is not an HTTP URL, which SSO requires", path, i.Url)
	}
	if ttl := i.loginTTL(); ttl < time.Minute || ttl > 30*24*time.Hour {
		return fmt.Errorf("%s.Lasts: %q must be a duration from 1m to 30d, such as 12h", path, i.Lasts)
	}
	return nil
}

// redirectURL returns the OAuth redirect URL, which must be registered with the identity provider.
func (c *config) redirectURL() string { return strings.TrimRight(c.Auth.Url, "/") + callbackPath }
