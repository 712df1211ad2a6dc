// This file implements single sign-on (SSO) with OpenID Connect (OIDC) and PKCE (RFC 7636). The web
// UI or "confman login" keeps a verifier and sends its hash to /login. The identity provider
// redirects the browser to /login/callback, which responds with a login code. POST /api/v1/login
// exchanges the code and the verifier for the API key of a session; see auth_session.go.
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
	"encoding/json/v2"
	"errors"
	"fmt"
	"html"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"golang.org/x/oauth2"
)

const (
	callbackPath = "/login/callback"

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

	// AuthStyle is set if the login has been restarted to try this client authentication method.
	AuthStyle oauth2.AuthStyle `json:"AuthStyle,omitzero"`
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
	return issuers.redirectToProvider(c, i, challenge, 0)
}

// redirectToProvider requests an authorization code. style is 0 unless the login is restarted.
func (s *issuerSet) redirectToProvider(c *request, i *tokenIssuer, challenge string, style oauth2.AuthStyle) error {
	endpoints, err := i.loginEndpoints()
	if err != nil {
		return err
	}
	state := oauthState{i.Name, challenge, oauth2.GenerateVerifier(), rand.Text(), time.Now().Add(oauthStateTTL).Unix(), style}
	return c.redirect(s.oauthConfig(i, endpoints).AuthCodeURL(s.encrypt(state, "visit"),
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
	// Another provider's code must not be sent to this one's token endpoint (RFC 9207).
	if iss := c.query.Get("iss"); iss != "" && !i.matchesIssuer(iss) {
		return errForbidden.quotef("this login was started with %s, but the response is from the issuer %q; sign in again",
			i.Name, truncate(iss, 200))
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
	if err := c.s.awaitReadIndex(c.r.Context(), noBarrier); err != nil {
		return err
	}
	a.loadAppliedKeys()
	ring := a.ring.Load()
	claimNames := ring.claimNames(i.Name)
	// Read the revision before contacting the provider, so that a user who is removed in the
	// meantime has to sign in again.
	rev := a.store.applied().Revision
	claims, err := issuers.exchangeCode(c.r.Context(), i, c.query.Get("code"), state, claimNames)
	if e, ok := errors.AsType[authStyleError](err); ok {
		// The provider may have consumed the code. It usually issues another without prompting.
		return issuers.redirectToProvider(c, i, state.Challenge, e.next)
	}
	if err != nil {
		return err
	}
	a.limiter.add(c.clientAddr(), failedLogins, -1)

	name := claims.userName(i.issuerConfig)
	now := time.Now()
	login := loginResult{
		Issuer:        i.Name,
		Subject:       claims.value("sub"),
		Name:          name,
		LoginExpiry:   now.Add(i.loginTTL()).Unix(),
		ExpiryNanos:   int64(now.Nanosecond()),
		CodeExpiry:    now.Add(loginCodeTTL).Unix(),
		GroupsOmitted: slices.Contains(claimNames, "groups") && claims.hasOverage("groups"),
		Revision:      rev,
	}
	// A refused user must also lose the grants of earlier sessions. Only the leader can store that,
	// so they get a code that matches nothing, and are refused when they redeem it.
	if login.loginProof, err = proveLogin(ring, i.issuerConfig, claims); err != nil && !ring.hasGrantedSession(login) {
		return err
	}
	return c.redirect(issuers.clusterURL + "/#signed-in?" + url.Values{
		"code":      {loginCodePrefix + issuers.encrypt(login, state.Challenge) + "@" + issuers.clusterURL},
		"challenge": {state.Challenge},
		"actor":     {issuers.actor(ring, name, i.Name, login.Subject)},
		"until":     {formatUTCSeconds(time.Unix(login.LoginExpiry, 0))},
	}.Encode())
}

// proveLogin returns what a user's claims match, or the reason why the user cannot sign in.
func proveLogin(ring *keyRing, i issuerConfig, claims tokenClaims) (proof loginProof, err error) {
	name, keys := claims.userName(i), ring.matching(i.Name, claims.match)
	switch {
	case !claims.match(i.Claims):
		return proof, errForbidden.quotef("your account lacks the claims required for issuer %s (%s)",
			i.Name, claims.describe(slices.Sorted(maps.Keys(i.Claims))))
	case name == "" && i.Actor != "":
		return proof, errForbidden.errorf("cannot identify you: %s sent no %s claim, which the issuer's Actor setting requires", i.Name, i.Actor)
	case name == "":
		return proof, errForbidden.errorf("cannot identify you: %s sent no verified email; an admin can set TrustEmail, or set Actor to another claim", i.Name)
	case !keyNamePattern().MatchString(name):
		return proof, errForbidden.quotef("invalid user name %q; "+keyNameRule, truncate(name, 140))
	case keys == nil:
		return proof, errForbidden.quotef(`no API key matches %s (%s); ask an admin to run "confman key add NAME -from %s CLAIM=VALUE"`,
			name, claims.describe(ring.claimNames(i.Name)), shellQuote(i.Name))
	}
	for _, k := range keys {
		proof.add(k.Claims)
	}
	proof.addIssuerClaims(i)
	proof.UnverifiedEmail = claims["email"] != nil && !claims.hasVerifiedEmail()
	return proof, nil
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
	valid := false
	if isCode && issuers.loginProviders() != nil {
		valid = issuers.decrypt(code, challenge, &login) == nil
	}
	if !valid || time.Now().Unix() > login.CodeExpiry {
		return errForbidden.errorf("this code belongs to another login or is older than %v; sign in again", loginCodeTTL)
	}

	c.caller = caller{principal: issuers.actor(a.ring.Load(), login.Name, login.Issuer, login.Subject)}
	if login.Matched == nil {
		return a.refuseLogin(c, login)
	}
	i, err := issuers.loginProvider(login.Issuer)
	if err != nil || !login.satisfies(i.issuerConfig) {
		return errForbidden.errorf("the requirements of issuer %s have changed; sign in again", login.Issuer)
	}

	key := loginKeyPrefix + issuers.encrypt(loginKeyPayload{time.Now().Unix(), login.LoginExpiry, login.loginProof}, "key")
	if err := a.storeLogin(c, login, hashKey(key)); err != nil {
		return err
	}
	resp := struct {
		Key      string `json:"key"`
		Actor    string `json:"actor"`
		NotAfter string `json:"notAfter"`
		Warning  string `json:"warning,omitzero"`
	}{Key: key, Actor: c.caller.principal, NotAfter: formatUTCSeconds(time.Unix(login.LoginExpiry, 0))}
	if login.GroupsOmitted {
		resp.Warning = login.Issuer + " omitted your groups because there are too many for a token; group permissions do not apply"
	}
	return c.sendJSON(http.StatusOK, resp)
}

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
<body class="signed-out">
<main id="signin"><form><h1>Confman</h1><p class="error" role="alert">%s</p><p><a class="button" href="%s/">Back</a></p></form></main>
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
	ExpiryNanos   int64  `json:"x,omitzero"` // see sessionExpiry
	CodeExpiry    int64  `json:"u"`
	GroupsOmitted bool   `json:"l,omitzero"` // the user has too many groups for a token
	Revision      uint64 `json:"r"`          // applied before the provider was contacted

	loginProof
}

// sessionExpiry returns when the login's session expires. The fraction of a second distinguishes it
// from the user's other sessions, and so reveals that a code has been redeemed.
func (l loginResult) sessionExpiry() time.Time { return time.Unix(l.LoginExpiry, l.ExpiryNanos).UTC() }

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
	cache.doc, cache.err = i.discoverLogin()
	cache.fetchedAt = time.Now()
	if cache.err != nil {
		i.log.Warn("OIDC discovery failed; SSO is unavailable", "issuer", i.Name, "error", cache.err)
		cache.err = i.unavailable(cache.err, "try again or use an API key")
	}
	return cache.doc, cache.err
}

// discoverLogin is discover for an issuer that offers SSO.
func (i issuerConfig) discoverLogin() (oidcDiscovery, error) {
	doc, err := i.discover()
	if err != nil {
		return doc, err
	}
	if !isHTTPURL(doc.AuthURL) || !isHTTPURL(doc.TokenURL) {
		return doc, errors.New("discovery document lacks authorization_endpoint or token_endpoint")
	}
	if err := i.checkDowngrade("authorization_endpoint", i.Url, doc.AuthURL); err != nil {
		return doc, err
	}
	return doc, i.checkDowngrade("token_endpoint", i.Url, doc.TokenURL)
}

// unavailable returns the 503 for a request to the provider that has failed with err. Only a
// downgrade is explained, because no retry cures it.
func (i issuerConfig) unavailable(err error, advice string) error {
	if downgrade := asDowngrade(err); downgrade != nil {
		return errUnavailable.quotef("%v", downgrade)
	}
	return errUnavailable.errorf("cannot reach identity provider %s; %s", i.Name, advice)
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

// authStyles returns the possible ways to send the client's credentials to the token endpoint, the
// likeliest first. Discovery lists the provider's methods, but a client may be registered for only
// one of them.
func (i *tokenIssuer) authStyles(endpoints oidcDiscovery) []oauth2.AuthStyle {
	basic := slices.Contains(endpoints.AuthMethods, "client_secret_basic")
	post := slices.Contains(endpoints.AuthMethods, "client_secret_post")
	switch {
	case i.ClientSecret == "": // a public client sends only client_id
		return []oauth2.AuthStyle{oauth2.AuthStyleInParams}
	case post && !basic:
		return []oauth2.AuthStyle{oauth2.AuthStyleInParams}
	case basic && !post:
		return []oauth2.AuthStyle{oauth2.AuthStyleInHeader}
	case i.acceptedPost.Load():
		return []oauth2.AuthStyle{oauth2.AuthStyleInParams, oauth2.AuthStyleInHeader}
	}
	return []oauth2.AuthStyle{oauth2.AuthStyleInHeader, oauth2.AuthStyleInParams}
}

// An authStyleError means that the provider rejected the client, but may accept the method next.
type authStyleError struct{ next oauth2.AuthStyle }

func (authStyleError) Error() string { return "client authentication failed" }

// exchangeCode redeems an OAuth authorization code and returns the user's verified claims. wanted
// names the claims that API keys require; any that the ID token lacks are requested from the
// userinfo endpoint.
func (s *issuerSet) exchangeCode(ctx context.Context, i *tokenIssuer, code string, state oauthState, wanted []string) (tokenClaims, error) {
	endpoints, err := i.loginEndpoints()
	if err != nil {
		return nil, err
	}
	const retryAdvice = "sign in again in a moment"
	ctx = context.WithValue(ctx, oauth2.HTTPClient, i.httpClient())
	client := s.oauthConfig(i, endpoints)
	styles := i.authStyles(endpoints)
	if state.AuthStyle != 0 {
		styles = []oauth2.AuthStyle{state.AuthStyle}
	}
	client.Endpoint.AuthStyle = styles[0] // or the library resends the code after any error
	sentBasic := styles[0] == oauth2.AuthStyleInHeader
	tokens, err := client.Exchange(ctx, code, oauth2.VerifierOption(state.Verifier))
	if err != nil {
		// The error includes the entire response body.
		i.log.Warn("OIDC code exchange failed", "issuer", i.Name, "basicAuth", sentBasic, "error", truncate(err.Error(), 300))
		if isIssuerOutage(err) {
			return nil, i.unavailable(err, retryAdvice)
		}
		// Not every provider reports credentials in the wrong place as invalid_client.
		e, ok := errors.AsType[*oauth2.RetrieveError](err)
		mayBeWrongStyle := ok && e.ErrorCode != "invalid_grant"
		if mayBeWrongStyle && len(styles) > 1 {
			return nil, authStyleError{styles[1]}
		}
		return nil, errForbidden.errorf("%s did not confirm your identity; sign in again, or check the node's log", i.Name)
	}
	i.acceptedPost.Store(!sentBasic)
	idToken, _ := tokens.Extra("id_token").(string)
	claims, err := i.verifyIDToken(ctx, idToken, state.Nonce)
	if err != nil {
		return nil, err
	}

	wanted = slices.Concat(wanted, slices.Collect(maps.Keys(i.Claims)), []string{cmp.Or(i.Actor, "email")})
	isMissing := func(name string) bool { return claims.values(name) == nil }
	incomplete := isMissing("email") || isMissing("email_verified") || slices.ContainsFunc(wanted, isMissing)
	var userinfoErr error
	if endpoints.UserinfoURL != "" && incomplete {
		var userinfo tokenClaims // Okta, for example, reports groups only here
		userinfo, userinfoErr = i.fetchUserinfo(ctx, endpoints.UserinfoURL, tokens.AccessToken)
		if userinfoErr != nil { // not fatal: some providers serve userinfo only to their own services
			i.log.Warn("OIDC userinfo request failed; using the ID token only", "issuer", i.Name, "error", userinfoErr)
		}
		claims.mergeUserinfo(userinfo)
	}
	claims.dropUntrustedEmail(i.issuerConfig)
	wasNotAsked := isIssuerOutage(userinfoErr) || asDowngrade(userinfoErr) != nil
	if wasNotAsked && slices.ContainsFunc(wanted, isMissing) {
		return nil, i.unavailable(userinfoErr, retryAdvice)
	}
	return claims, nil
}

func (i issuerConfig) fetchUserinfo(ctx context.Context, endpoint, accessToken string) (userinfo tokenClaims, err error) {
	if err := i.checkDowngrade("userinfo_endpoint", i.Url, endpoint); err != nil {
		return nil, err
	}
	body, err := i.httpGet(ctx, endpoint, accessToken)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(body, &userinfo)
	return userinfo, err
}

// isIssuerOutage reports whether a request failed in transit, or because the issuer is overloaded or
// broken, as opposed to being rejected.
func isIssuerOutage(err error) bool {
	status := 0
	if e, ok := errors.AsType[*statusError](err); ok {
		status = e.status
	}
	if e, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		status = e.Response.StatusCode
	}
	_, isNetError := errors.AsType[net.Error](err)
	failedInTransit := isNetError || errors.Is(err, io.ErrUnexpectedEOF)
	isUnhealthy := status == http.StatusTooManyRequests || status >= 500
	return failedInTransit || isUnhealthy
}

// verifyIDToken checks that the provider signed an ID token for this client and this login, and
// returns its claims.
func (i *tokenIssuer) verifyIDToken(ctx context.Context, raw, nonce string) (tokenClaims, error) {
	token, err := jose.ParseSignedCompact(raw, jwtAlgorithms)
	if err != nil {
		return nil, errForbidden.errorf("%s must sign ID tokens with an asymmetric algorithm", i.Name)
	}
	if len(findSigners(ctx, token, i)) == 0 {
		if reason := i.explainUnknownKey(token); reason != "" {
			return nil, errForbidden.quotef("%s", reason)
		}
		if err := i.refusedDowngrade(); err != nil {
			return nil, errUnavailable.quotef("%v", err)
		}
		return nil, errUnavailable.errorf("the signing key of %s is not in its cached JWKS; sign in again in a moment", i.Name)
	}
	claims, err := parseTokenClaims(token.UnsafePayloadWithoutVerification()) // verified above
	if err != nil {
		return nil, err
	}
	if _, err := claims.checkTimes(time.Now()); err != nil {
		return nil, err
	}

	isForThisClient := i.matchesIssuer(claims.value("iss")) && slices.Contains(claims.values("aud"), i.ClientId)
	isForThisLogin := isForThisClient && claims.value("nonce") == nonce
	isForOtherClient := slices.ContainsFunc(claims.values("azp"), func(azp string) bool { return azp != "" && azp != i.ClientId })
	hasSubject := claims.value("sub") != ""
	if !isForThisLogin || isForOtherClient || !hasSubject {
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
	sameEmail := c["email"] == nil || lowerASCII(c.value("email")) == lowerASCII(userinfo.value("email"))
	for name, value := range userinfo {
		if name == "email_verified" && !sameEmail {
			continue
		}
		if c[name] == nil {
			c[name] = value
		}
	}
}

// userName returns the name of an SSO user, by default their email address. It is lowercased,
// because some providers report it as the user typed it.
func (c tokenClaims) userName(i issuerConfig) string {
	return lowerASCII(c.value(cmp.Or(i.Actor, "email")))
}

// redirectURL returns the OAuth redirect URL, which must be registered with the identity provider.
func (c *config) redirectURL() string { return strings.TrimRight(c.Auth.Url, "/") + callbackPath }
