// This file holds the requireAuth middleware and what it relies on: the authenticator, which maps a
// credential to a caller, role-based access control (caller.may), and the rate limiter. The
// credentials themselves are in apikey.go, jwt.go and oidc.go.

package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// requireAuth is the middleware in front of every route. It authenticates the request by its API
// key or JWT, and calls next only if the caller has the role in the scope. An address that sends
// too many bad credentials is rate limited; valid credentials are always served.
func requireAuth(need role, in scope, next handler) handler {
	if need == public {
		return next
	}
	return func(c *request) error {
		a := c.s.auth
		hasAllKeys := a.keysSynced.Load() // must be read before the key is looked up
		err := c.authorize(need, in)
		switch {
		case err == nil:
			return next(c)
		case errors.Is(err, errUnknownKey) && !hasAllKeys:
			return errUnavailable.errorf("this node has not caught up since it started, and does not know this API key yet; try again, or use another node")
		case errors.Is(err, errUnauthorized) && a.limiter.add(c.clientAddr(), authFailures, 1) > c.s.cfg.Limits.AuthFailuresPerMinute:
			return c.rateLimited("too many requests without a right key came from this address; send one with a right key, which is always served")
		}
		return err
	}
}

// authorize sets c.who, and returns an error unless the caller has the role in the scope. The
// result does not depend on which namespaces or keys exist.
func (c *request) authorize(need role, in scope) (err error) {
	c.caller, err = c.s.auth.authenticate(c.r)
	if err != nil {
		return err
	}
	if in == namespaceOrPrefix && !listsNamespaces(c) {
		in = oneNamespace
	}
	why := ""
	switch {
	case !c.caller.canSomewhere(need):
		why = "this key is a reader's; the request needs an admin's"
	case in == wholeStore && !c.caller.canEverywhere(need):
		why = "this key is limited to some namespaces; the request needs one that is not"
	case in == oneNamespace && need == admin && !c.caller.can(need, c.ns) && c.caller.can(reader, c.ns):
		why = "this key may only read this namespace; the request needs an admin's"
	case in == oneNamespace && !c.caller.can(need, c.ns):
		why = "this key is limited to other namespaces; use another key"
	default:
		return nil
	}
	if isLogin := c.caller.matchedKeys != nil && !c.caller.isJWT; isLogin {
		why += "; if somebody has let you in since you signed in, sign in again"
	}
	return errForbidden.errorf("%s", why)
}

// reauthorize returns why a request may not go on, if its key is not what it was when the request came.
func (c *request) reauthorize() error {
	ctx := c.caller.ctx
	if ctx == nil || ctx.Err() == nil {
		return nil
	}
	return c.authorize(c.route.role, c.route.scope)
}

// A role is what somebody may do. Each role includes the ones before it.
type role int

const (
	public role = iota // no key is needed
	reader             // reads
	admin              // reads and writes
)

// rolesByName are the names of the roles.
var rolesByName = map[string]role{"reader": reader, "admin": admin}

// A scope is what a route shows or changes. It decides where the caller needs the role.
type scope int

const (
	wholeStore        scope = iota // all namespaces, or the cluster: everywhere
	oneNamespace                   // the namespace in the path: there
	ownNamespaces                  // only what the caller may see: somewhere
	noNamespace                    // no namespace: somewhere
	namespaceOrPrefix              // Consul reads: ownNamespaces for a list across namespaces, else oneNamespace
)

// An authenticator maps API keys, JWTs and logins to callers. It keeps the key ring current as the
// configuration file and the replicated state change.
type authenticator struct {
	log   *slog.Logger
	store *store // nil until begin, like node
	node  *raftNode

	ring       atomic.Pointer[keyRing]
	issuers    atomic.Pointer[issuerSet]
	keysSynced atomic.Bool // the node has caught up since it started, so ring has the cluster's keys
	limiter    rateLimiter

	updateMu sync.Mutex // serializes writes to API keys; see beginUpdate
	loadMu   sync.Mutex // serializes replacing ring, and guards fileKeys
	fileKeys []apiKey   // from the configuration file
}

// newAuthenticator returns an authenticator that knows only the keys of the configuration file.
func newAuthenticator(cfg *config, log *slog.Logger) *authenticator {
	a := &authenticator{log: log, fileKeys: cfg.apiKeys()}
	a.ring.Store(newKeyRing(a.fileKeys, nil))
	a.issuers.Store(newIssuerSet(cfg, log))
	return a
}

// attach loads the cluster's keys once the store is open.
func (a *authenticator) attach(st *store, n *raftNode) {
	a.store = st
	a.node = n
	a.loadKeys()
}

// authenticate returns who sends a request: by an API key, or by a token. The errors are errUnauthorized, errForbidden if no key fits the token, and
// errUnavailable while this node does not know enough.
func (a *authenticator) authenticate(r *http.Request) (caller, error) {
	hasAllKeys := a.keysSynced.Load() // before the keys are looked at
	all := a.ring.Load()
	who, err := all.authenticate(r)
	sent, _ := requestCredential(r)
	if err == errNoMatchingKey && !hasAllKeys {
		return who, errKeysNotSynced
	}
	if err == errUnknownKey && hasAllKeys && strings.HasPrefix(sent, loginKeyPrefix) {
		return a.authenticateNewLogin(r, sent)
	}
	if err != errUnknownKey || !isJWT(sent) {
		return who, err
	}
	trusted := a.issuers.Load()
	if len(trusted.all) == 0 {
		return caller{}, errUnauthorized.errorf("this is a token, and the configuration of this cluster has no Auth.Issuers")
	}
	p, err := trusted.verifyJWT(r.Context(), sent)
	if err != nil {
		return caller{}, err
	}
	who = caller{principal: p.claims.actor(p.issuer.issuerConfig), notAfter: p.expiry, isJWT: true}
	who.digest = sha256.Sum256([]byte("token\x00" + p.issuer.Name + "\x00" + p.claims.value("sub")))
	who = all.inherit(who, p.issuer.Name, p.claims.match)
	if who.permissions == nil && !hasAllKeys {
		return caller{}, errKeysNotSynced
	}
	if who.permissions == nil {
		return who, errForbidden.quotef("%s says %s; no key fits that", p.issuer.Name, p.claims.describe(all.claimNames(p.issuer.Name)))
	}
	return who, nil
}

var errKeysNotSynced = errUnavailable.errorf("this node has not caught up since it started, and does not know all API keys yet; try again, or use another node")

// requestCredential returns the API key of a request. X-API-Key counts before Authorization.
func requestCredential(r *http.Request) (key string, ok bool) {
	if v := r.Header["X-Api-Key"]; len(v) > 0 {
		return v[0], true
	}
	if v := r.Header["Authorization"]; len(v) > 0 {
		scheme, token, ok := strings.Cut(v[0], " ")
		return strings.TrimLeft(token, " "), ok && strings.EqualFold(scheme, "Bearer")
	}
	return "", false
}

// watchKeys keeps the credentials current until stop is closed. It calls reload for each signal on
// hup, reloads the cluster's keys when they change, expires keys, and refreshes each JWKS.
func (a *authenticator) watchKeys(hup <-chan os.Signal, reload func(), stop <-chan struct{}) {
	tick := time.NewTicker(250 * time.Millisecond) // a timer for the moment itself would not notice that the clock is set
	defer tick.Stop()
	changed := a.store.notifier.subscribe(topicAPIKeys)
	a.loadKeys()
	for {
		select {
		case <-hup:
			reload()
		case <-changed:
			a.loadKeys()
		case <-tick.C:
			a.cancelExpired()
			a.issuers.Load().refreshDue()
		case <-stop:
			return
		}
	}
}

// reconfigure applies the API keys and issuers of a reloaded configuration.
func (a *authenticator) reconfigure(cfg *config) {
	a.loadMu.Lock()
	a.fileKeys = cfg.apiKeys()
	a.loadMu.Unlock()
	a.issuers.Store(newIssuerSet(cfg, a.log))
	a.loadKeys()
	a.recheckTokens()
}

// loadKeys makes the keys of the file and those of the cluster the ones that count on this node.
func (a *authenticator) loadKeys() {
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	hasCaughtUp := a.node.readIndex.staleness() >= 0
	all := slices.Clone(a.fileKeys)
	err := a.store.view(func(v *view) error {
		for k := range v.apiKeys() {
			if err := k.validate("key " + k.Name); err != nil {
				a.log.Error("a key of the cluster cannot be used; make it again", "error", err)
				continue
			}
			if k.User != nil && !a.issuers.Load().allowsLogin(k.Issuer) {
				k.Old = nil // nobody says any more who this is
			}
			all = append(all, k.versions(time.Now())...)
		}
		return nil
	})
	if err != nil {
		a.log.Error("the keys of the cluster cannot be read; what was read before stays in effect", "error", err)
		return
	}
	a.setKeys(all)
	if hasCaughtUp {
		a.keysSynced.Store(true)
	}
}

// setKeys replaces the keys. Streams and waits of a key that is gone or changed ask again whether they may go on.
func (a *authenticator) setKeys(keys []apiKey) {
	old := a.ring.Load()
	next := newKeyRing(keys, old)
	a.ring.Store(next)
	for _, k := range old.keys {
		if !slices.Contains(next.keys, k) {
			k.cancel()
		}
	}
	if old.ctx != next.ctx {
		old.cancel()
	}
}

// cancelExpired ends the streams and waits of keys that have expired since the last call.
func (a *authenticator) cancelExpired() {
	hadTokens := false
	for _, k := range a.ring.Load().keys {
		if k.expired() && k.caller.ctx.Err() == nil {
			k.cancel()
			hadTokens = hadTokens || k.Issuer != ""
			if k.User == nil { // a login ends each day
				a.log.Warn("an API key has expired", "principal", k.caller.principal, "notAfter", k.caller.notAfter)
			}
		}
	}
	if hadTokens {
		a.recheckTokens()
	}
}

// recheckTokens lets streams and waits that began with a token ask again whether they may go on.
func (a *authenticator) recheckTokens() {
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	old := a.ring.Load()
	next := &keyRing{keys: old.keys}
	next.ctx, next.cancel = context.WithCancel(context.Background())
	a.ring.Store(next)
	old.cancel()
}

// A caller is who made a request, as the API key proves.
type caller struct {
	principal   string            // the actor in the audit trail; empty on public routes
	permissions []permission      // the highest one first
	digest      [sha256.Size]byte // the digest of the key
	notAfter    time.Time         // zero: the key does not expire
	// ctx ends when the key is gone, expired or changed. Streams and waits then ask again whether they may go on. It
	// is nil without a key.
	ctx context.Context

	isJWT       bool     // which was sent in place of a key
	matchedKeys []string // the names of the keys that fit the token
}

// can reports whether one right of the caller has both a role and a namespace, which need not exist. Two questions would be wrong: whoever reads everything
// and is the admin of one namespace is no admin of the others.
func (k caller) can(need role, ns string) bool {
	return slices.ContainsFunc(k.permissions, func(r permission) bool { return r.role >= need && r.namespaces.match(ns) })
}

// canEverywhere is may for what concerns all namespaces, or what belongs to none, such as the cluster.
func (k caller) canEverywhere(need role) bool {
	return slices.ContainsFunc(k.permissions, func(r permission) bool { return r.role >= need && r.coversAll(need) })
}

// canSomewhere is may for what concerns no namespace, or only those of the caller.
func (k caller) canSomewhere(need role) bool {
	return slices.ContainsFunc(k.permissions, func(r permission) bool { return r.role >= need })
}

// expiryString is when the key expires, as the API shows it: null if it does not.
func (k caller) expiryString() *string {
	if k.notAfter.IsZero() {
		return nil
	}
	t := k.notAfter.UTC().Format(time.RFC3339)
	return &t
}

// maxWait is how long an answer may be held for the caller. A token that ends is no reason to refuse what began with it: the client is told that there is
// nothing new, and comes back with another one.
func (k caller) maxWait() time.Duration {
	if !k.isJWT {
		return math.MaxInt64
	}
	left := time.Until(k.notAfter)
	if left <= 0 { // it still counts, but a client that comes back with it must not ask again and again
		left += clockSkew
	}
	return min(left, jwksRefreshInterval) // its public key may be withdrawn
}

// grants are what the caller may do, the highest right first.
func (k caller) grants() (all []grant) {
	for _, r := range k.permissions {
		name := "reader"
		if r.role == admin {
			name = "admin"
		}
		all = append(all, grant{name, r.namespaces})
	}
	return all
}

// A grant is a right as the API shows it.
type grant struct {
	Role       string   `json:"role"`
	Namespaces patterns `json:"namespaces"` // null: all
}

// String says it in words: admin of web, team-*
func (g grant) String() string {
	return g.Role + " of " + cmp.Or(strings.Join(g.Namespaces, ","), "all")
}

// A permission is a role in some namespaces.
type permission struct {
	role       role
	namespaces patterns
}

// coversAll reports whether a right is for all namespaces. A star alone is everything for reading only.
func (r permission) coversAll(need role) bool {
	return r.namespaces == nil || need == reader && slices.Contains(r.namespaces, "*")
}

// sortPermissions sorts rights: those of admins, and then those for everything, come first.
func sortPermissions(rights []permission) []permission {
	rank := func(r permission) int {
		if r.coversAll(r.role) {
			return 2*int(r.role) + 1
		}
		return 2 * int(r.role)
	}
	slices.SortStableFunc(rights, func(a, b permission) int { return rank(b) - rank(a) })
	return rights
}

// patterns are the namespaces of a right: names, which may have a star. nil is all. The package json would write that like an empty list, for none.
type patterns []string

// match reports whether a namespace, which need not exist, is one of them.
func (p patterns) match(ns string) bool {
	return p == nil || slices.ContainsFunc(p, func(pattern string) bool { return matchWildcard(pattern, ns) })
}

// validate finds the first one that no namespace can have.
func (p patterns) validate() error {
	for i, pattern := range p {
		before, after, hasStar := strings.Cut(pattern, "*")
		canBegin := validNamespace(before) || hasStar && before == ""
		canEnd := after == "" || isID(after, 128)
		if !canBegin || !canEnd {
			return fmt.Errorf("[%d]: %q is neither a namespace nor one with a star for a part of its name, such as team-* or *-production", i, pattern)
		}
	}
	return nil
}

// matchWildcard reports whether a text is like a pattern, in which one star may stand for any part.
func matchWildcard(pattern, text string) bool {
	before, after, hasStar := strings.Cut(pattern, "*")
	if !hasStar {
		return pattern == text
	}
	return len(text) >= len(before)+len(after) && strings.HasPrefix(text, before) && strings.HasSuffix(text, after)
}

// MarshalJSONTo implements json.MarshalerTo.
func (p patterns) MarshalJSONTo(to *jsontext.Encoder) error {
	if p == nil {
		return to.WriteToken(jsontext.Null)
	}
	return json.MarshalEncode(to, []string(p))
}

const (
	rateWindow = time.Minute
	// maxFailedLogins limits the failed logins of one address per window. Each attempt costs a
	// request to the issuer that is made with this cluster's client secret.
	maxFailedLogins = 30
	// maxLogLines limits how many denied or unauthenticated requests of one address are logged at
	// Info per window.
	maxLogLines = 10
	// maxAddresses bounds the limiter's memory. All further addresses share one set of counts.
	maxAddresses = 1 << 16
)

// A rateLimiter counts events per client address in fixed windows.
type rateLimiter struct {
	mu     sync.Mutex // guards the rest
	start  time.Time  // of the current window
	counts map[netip.Prefix][numRateCounters]int
}

// A rateCounter is a kind of event that a rateLimiter counts.
type rateCounter int

const (
	authFailures rateCounter = iota // missing or bad credentials
	failedLogins
	logLines
	numRateCounters
)

// add adds n to a counter of an address and returns the total for the current window. An IPv6
// address counts as its /64, which is what one machine is assigned.
func (l *rateLimiter) add(addr string, counter rateCounter, n int) int {
	var source netip.Prefix
	if a, err := netip.ParseAddr(addr); err == nil {
		a = a.Unmap().WithZone("")
		source, _ = a.Prefix(min(a.BitLen(), 64))
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.start) > rateWindow {
		l.start = time.Now()
		l.counts = map[netip.Prefix][numRateCounters]int{}
	}
	if _, ok := l.counts[source]; !ok && len(l.counts) >= maxAddresses {
		source = netip.Prefix{}
	}
	counts := l.counts[source]
	counts[counter] = max(0, counts[counter]+n) // a refund can arrive in the next window
	l.counts[source] = counts
	return counts[counter]
}

// rateLimited tells an address to wait.
func (c *request) rateLimited(why string) error {
	c.w.Header()["Retry-After"] = []string{strconv.Itoa(int(rateWindow / time.Second))}
	return errTooManyRequests.errorf("%s", why)
}

// clientAddr is the address of the client, as far as it is proved.
func (c *request) clientAddr() string {
	peer, isPassedOn := c.r.Context().Value(peerConnKey{}).(*peerConn)
	if !isPassedOn {
		return c.s.cfg.clientIP(c.r)
	}
	said := c.r.Header[headerSource]
	if peer.peerKey != "" && len(said) == 1 && net.ParseIP(said[0]) != nil {
		return said[0]
	}
	host, _, _ := net.SplitHostPort(peer.raw.RemoteAddr().String())
	return host
}

// clientIP is the client's address as the connection proves it. If that is a trusted proxy's, it is the last address in
// X-Forwarded-For that is no trusted proxy's. Clients can forge the addresses before it.
func (c *config) clientIP(r *http.Request) string {
	remote, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	client := remote.Addr().Unmap()

	said := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for _, text := range slices.Backward(said) {
		if !c.isTrustedProxy(client) {
			break
		}
		before, ok := parseForwarded(text)
		if !ok {
			break // neither this is believed nor what stands before it
		}
		client = before
	}
	return client.String()
}

// parseForwarded reads an address in X-Forwarded-For. Some proxies add the client's port: 203.0.113.5:51234 and
// [2001:db8::1]:443.
func parseForwarded(text string) (netip.Addr, bool) {
	text = strings.Trim(text, " \t")
	a, err := netip.ParseAddr(strings.Trim(text, "[]"))
	if withPort, portErr := netip.ParseAddrPort(text); portErr == nil {
		a = withPort.Addr()
		err = nil
	}
	return a.Unmap(), err == nil && a.Zone() == ""
}

func (c *config) isTrustedProxy(a netip.Addr) bool {
	return slices.ContainsFunc(c.proxies, func(p netip.Prefix) bool { return p.Contains(a) })
}
