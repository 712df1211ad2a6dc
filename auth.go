// API keys: what they allow, and where they are kept. Whether somebody may do something is one question, caller.may.

package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// A role is what somebody may do. Each role includes the ones before it.
type role int

const (
	public role = iota // no key is needed
	reader             // reads
	admin              // reads and writes
)

// roles are the names of the roles.
var roles = map[string]role{"reader": reader, "admin": admin}

// A right is a role in some namespaces.
type right struct {
	role       role
	namespaces patterns
}

// A caller is who made a request, as the API key proves.
type caller struct {
	principal string            // the actor in the audit trail; empty on public routes
	rights    []right           // the highest one first
	key       [sha256.Size]byte // the digest of the key
	notAfter  time.Time         // zero: the key does not expire
	// ctx ends when the key is gone, expired or changed. Streams and waits then ask again whether they may go on. It
	// is nil without a key.
	ctx context.Context

	isToken bool     // which was sent in place of a key
	through []string // the names of the keys that fit the token
}

// may reports whether one right of the caller has both a role and a namespace, which need not exist. Two questions would be wrong: whoever reads everything
// and is the admin of one namespace is no admin of the others.
func (k caller) may(need role, ns string) bool {
	return slices.ContainsFunc(k.rights, func(r right) bool { return r.role >= need && r.namespaces.cover(ns) })
}

// mayEverywhere is may for what concerns all namespaces, or what belongs to none, such as the cluster.
func (k caller) mayEverywhere(need role) bool {
	return slices.ContainsFunc(k.rights, func(r right) bool { return r.role >= need && r.isForAll(need) })
}

// maySomewhere is may for what concerns no namespace, or only those of the caller.
func (k caller) maySomewhere(need role) bool {
	return slices.ContainsFunc(k.rights, func(r right) bool { return r.role >= need })
}

// end is when the key expires, as the API shows it: null if it does not.
func (k caller) end() *string {
	if k.notAfter.IsZero() {
		return nil
	}
	t := k.notAfter.UTC().Format(time.RFC3339)
	return &t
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

// grants are what the caller may do, the highest right first.
func (k caller) grants() (all []grant) {
	for _, r := range k.rights {
		name := "reader"
		if r.role == admin {
			name = "admin"
		}
		all = append(all, grant{name, r.namespaces})
	}
	return all
}

// isForAll reports whether a right is for all namespaces. A star alone is everything for reading only.
func (r right) isForAll(need role) bool {
	return r.namespaces == nil || need == reader && slices.Contains(r.namespaces, "*")
}

// highestFirst sorts rights: those of admins, and then those for everything, come first.
func highestFirst(rights []right) []right {
	rank := func(r right) int {
		if r.isForAll(r.role) {
			return 2*int(r.role) + 1
		}
		return 2 * int(r.role)
	}
	slices.SortStableFunc(rights, func(a, b right) int { return rank(b) - rank(a) })
	return rights
}

// patterns are the namespaces of a right: names, which may have a star. nil is all. The package json would write that like an empty list, for none.
type patterns []string

// cover reports whether a namespace, which need not exist, is one of them.
func (p patterns) cover(ns string) bool {
	return p == nil || slices.ContainsFunc(p, func(pattern string) bool { return like(pattern, ns) })
}

// check finds the first one that no namespace can have.
func (p patterns) check() error {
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

// like reports whether a text is like a pattern, in which one star may stand for any part.
func like(pattern, text string) bool {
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

// Who sends a request, and whether he may: an API key is looked up by its digest, and its role and namespaces are compared with the route's.
// An address that sends many wrong keys is told to wait.

// A scope is what a route shows or changes. It decides where the caller needs the role.
type scope int

const (
	wholeStore    scope = iota // all namespaces, or the cluster: everywhere
	oneNamespace               // the namespace in the path: there
	ownNamespaces              // only what the caller may see: somewhere
	noNamespace                // no namespace: somewhere
)

// identify finds the caller, or returns why the caller may not use the route. An address that sends many wrong keys is
// told to wait; a right key is always served.
func (c *call) identify() error {
	hasAllKeys := c.s.hasAllKeys.Load() // before the key is looked for
	err := c.findCaller()
	if errors.Is(err, errUnknownKey) && !hasAllKeys {
		return errUnavailable.because("this node has not caught up since it started, and does not know this API key yet; try again, or use another node")
	}
	isWrongKey := errors.Is(err, errUnauthorized)
	if !isWrongKey || !c.s.refused.failed(c.source()) {
		return err
	}
	return c.tooMany("too many requests without a right key came from this address; send one with a right key, which is always served")
}

// tooMany tells an address to wait.
func (c *call) tooMany(why string) error {
	c.w.Header()["Retry-After"] = []string{strconv.Itoa(int(refusalTime / time.Second))}
	return errTooMany.because("%s", why)
}

// findCaller finds the caller by the API key, and returns why he may not use the route. It does not look at what exists.
func (c *call) findCaller() (err error) {
	need := c.route.role
	if need == public {
		return nil
	}
	c.who, err = c.s.identify(c.r)
	if err != nil {
		return err
	}
	why := ""
	switch {
	case !c.who.maySomewhere(need):
		why = "this key is a reader's; the request needs an admin's"
	case c.route.scope == wholeStore && !c.who.mayEverywhere(need):
		why = "this key is limited to some namespaces; the request needs one that is not"
	case c.route.scope == oneNamespace && need == admin && !c.who.may(need, c.ns) && c.who.may(reader, c.ns):
		why = "this key may only read this namespace; the request needs an admin's"
	case c.route.scope == oneNamespace && !c.who.may(need, c.ns):
		why = "this key is limited to other namespaces; use another key"
	default:
		return nil
	}
	if isLogin := c.who.through != nil && !c.who.isToken; isLogin {
		why += "; if somebody has let you in since you signed in, sign in again"
	}
	return errForbidden.because("%s", why)
}

// stillAllowed returns why a request may not go on, if its key is not what it was when the request came.
func (c *call) stillAllowed() error {
	ctx := c.who.ctx
	if ctx == nil || ctx.Err() == nil {
		return nil
	}
	return c.findCaller()
}

// lasts is how long an answer may be held for the caller. A token that ends is no reason to refuse what began with it: the client is told that there is
// nothing new, and comes back with another one.
func (k caller) lasts() time.Duration {
	if !k.isToken {
		return math.MaxInt64
	}
	left := time.Until(k.notAfter)
	if left <= 0 { // it still counts, but a client that comes back with it must not ask again and again
		left += clockSkew
	}
	return min(left, publicKeysTime) // its public key may be withdrawn
}

// source is the address of the client, as far as it is proved.
func (c *call) source() string {
	peer, isPassedOn := c.r.Context().Value(betweenNodes{}).(*peerConn)
	if !isPassedOn {
		return c.s.cfg.clientIP(c.r)
	}
	said := c.r.Header[headerSource]
	if peer.key != "" && len(said) == 1 && net.ParseIP(said[0]) != nil {
		return said[0]
	}
	host, _, _ := net.SplitHostPort(peer.raw.RemoteAddr().String())
	return host
}

const (
	refusalTime = time.Minute
	// failedLogins is how many logins of one address may fail in a minute. The issuer is asked for each one, with the secret that it has given this cluster.
	failedLogins = 30
	// refusalLines is how many refusals of one address, and requests without a key, are logged at Info in a minute.
	refusalLines = 10
	// maxAddresses bounds what is kept of a minute. All further addresses are counted as one.
	maxAddresses = 1 << 16
)

// refusals count what was refused to each address, for a minute at a time.
type refusals struct {
	most int // wrong or missing keys of one address in a minute; more are answered with 429

	mu    sync.Mutex // guards the rest
	began time.Time  // the minute
	of    map[netip.Prefix]*refused
}

// refused is what was refused to one address: keys, logins, and requests in the log.
type refused struct{ keys, logins, lines int }

// failed counts a wrong or missing key, and reports whether the address sent too many.
func (r *refusals) failed(addr string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.from(addr)
	f.keys++
	return f.keys > r.most
}

// beginsLogin counts a login as one that fails, and reports whether the address has too many of them.
func (r *refusals) beginsLogin(addr string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.from(addr)
	f.logins++
	return f.logins > failedLogins
}

// endsLogin takes back what beginsLogin has counted, because the login has not failed.
func (r *refusals) endsLogin(addr string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.from(addr)
	f.logins = max(0, f.logins-1) // the minute may be another one
}

// worthLogging reports whether another refusal of an address, or request without a key, belongs in the log.
func (r *refusals) worthLogging(addr string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.from(addr)
	f.lines++
	return f.lines <= refusalLines
}

// from returns the counts of an address. For IPv6 that is its /64, which is what a machine is given. mu is held.
func (r *refusals) from(addr string) *refused {
	if time.Since(r.began) > refusalTime {
		r.began = time.Now()
		r.of = map[netip.Prefix]*refused{}
	}
	var source netip.Prefix
	if a, err := netip.ParseAddr(addr); err == nil {
		a = a.Unmap().WithZone("")
		source, _ = a.Prefix(min(a.BitLen(), 64))
	}
	if r.of[source] == nil && len(r.of) >= maxAddresses {
		source = netip.Prefix{}
	}
	if r.of[source] == nil {
		r.of[source] = &refused{}
	}
	return r.of[source]
}
