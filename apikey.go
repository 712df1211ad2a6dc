// This file holds API keys: their stored and configured forms, the key ring that looks them up, and
// the handlers that list, create, rotate and delete them.

package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/go-json-experiment/json"
)

// An apiKey is a key as the state has it if it was made through the API: its JSON is stored. Only the digest of the key itself is kept.
// Keys of the configuration file become the same, see keyConfig. They are how a cluster begins, and the API shows them and does not change them.
type apiKey struct {
	Name string `json:"name"`
	keyPolicy
	Digest string        `json:"digest"`       // SHA-256 in hex
	Old    []expiringKey `json:"old,omitzero"` // what the key was before it was rotated

	User *oidcUser `json:"person,omitzero"` // whose logins are the key; Old has them

	fromConfig bool // of this node
}

// keyPolicy are what a key may do, as requests, answers, events and the state have them.
type keyPolicy struct {
	Role       string   `json:"role"`
	Principal  string   `json:"principal"`
	Namespaces patterns `json:"namespaces"` // null: all
	NotAfter   *string  `json:"notAfter"`   // null: the key does not expire

	Reads patterns `json:"reads,omitzero"` // a second right: what the key may also read

	// In place of a text, tokens of an issuer may prove the key: those that say all of this.
	Issuer string         `json:"issuer,omitzero"`
	Claims requiredClaims `json:"claims,omitzero"`
}

// An expiringKey works until its time.
type expiringKey struct {
	Digest string    `json:"digest"`
	Until  time.Time `json:"until"`
}

// permissions are what the key may do, the highest right first.
func (k keyPolicy) permissions() []permission {
	all := []permission{{rolesByName[k.Role], k.Namespaces}}
	if k.Reads != nil {
		all = append(all, permission{reader, k.Reads})
	}
	return sortPermissions(all)
}

// expiry returns when the key expires, or zero.
func (k keyPolicy) expiry() (time.Time, error) {
	if k.NotAfter == nil {
		return time.Time{}, nil
	}
	return time.Parse(time.RFC3339, *k.NotAfter)
}

// isFullAdmin reports whether a key can do everything for ever, also while no issuer answers.
func (k keyPolicy) isFullAdmin() bool {
	return k.Role == "admin" && k.Namespaces == nil && k.NotAfter == nil && k.Issuer == ""
}

// fitsFormat1 reports whether the programs that write format 1 understand the key's name and what it may do, see command.
func (k apiKey) fitsFormat1() bool {
	endsOtherwise := func(pattern string) bool {
		_, after, _ := strings.Cut(pattern, "*")
		return after != ""
	}
	hasPlainName := !strings.ContainsAny(k.Name, "@+'") // else they could not remove it
	return hasPlainName && k.Reads == nil && k.Issuer == "" && !slices.ContainsFunc(k.Namespaces, endsOtherwise)
}

// validate finds the first mistake in a key, which is called at. The error begins with the name of the member.
func (k *apiKey) validate(at string) error {
	if k.Issuer != "" || k.Claims != nil {
		if err := k.validateClaims(at); err != nil {
			return err
		}
	} else if _, err := k.parseDigest(); err != nil {
		return fmt.Errorf("%s.Key: %w", at, err)
	}
	if k.Principal == "" {
		return fmt.Errorf("%s.Name: missing, and so is Principal; the audit trail needs one", at)
	}
	if strings.ContainsFunc(k.Principal, unicode.IsControl) {
		return fmt.Errorf("%s.Principal: holds a control character", at)
	}
	if rolesByName[k.Role] == public {
		return fmt.Errorf("%s.Role: %q must be reader or admin", at, k.Role)
	}

	isForNone := k.Namespaces != nil && len(k.Namespaces) == 0
	if isForNone && k.User == nil {
		return fmt.Errorf("%s.Namespaces: empty; leave it out for all namespaces, or remove the key", at)
	}
	if k.Reads != nil && len(k.Reads) == 0 {
		return fmt.Errorf("%s.Reads: empty; leave it out, or write [\"*\"] for all namespaces", at)
	}
	if err := k.Namespaces.validate(); err != nil {
		return fmt.Errorf("%s.Namespaces%w", at, err)
	}
	if err := k.Reads.validate(); err != nil {
		return fmt.Errorf("%s.Reads%w", at, err)
	}
	if _, err := k.expiry(); err != nil {
		return fmt.Errorf("%s.NotAfter: %q is not a time such as 2027-01-31T00:00:00Z", at, *k.NotAfter)
	}
	return nil
}

// validateClaims finds the first mistake in what tokens must say. The error begins like those of check.
func (k *apiKey) validateClaims(at string) error {
	if k.Issuer == "" {
		return fmt.Errorf("%s.Issuer: missing; name the one of Auth.Issuers who says the claims", at)
	}
	if err := k.Claims.validate(); err != nil {
		return fmt.Errorf("%s.Claims: %w", at, err)
	}
	if k.Principal != k.Name {
		return fmt.Errorf("%s.Principal: a token says itself whose it is; leave it out", at)
	}
	return nil
}

// parseDigest is the SHA-256 of the key as it is sent.
func (k *apiKey) parseDigest() (d [sha256.Size]byte, err error) {
	b, err := hex.DecodeString(k.Digest)
	if err != nil || len(b) != len(d) {
		return d, errors.New("sha256: is not followed by the 64 hex digits of a digest")
	}
	if [sha256.Size]byte(b) == sha256.Sum256(nil) {
		return d, errors.New("sha256: is followed by the digest of nothing; was a variable empty?")
	}
	return [sha256.Size]byte(b), nil
}

// auditValue is the key as events show it.
func (k *apiKey) auditValue() *string {
	shown := struct {
		keyPolicy
		OldUntil *time.Time `json:"oldUntil,omitzero"`
	}{keyPolicy: k.keyPolicy}
	for _, old := range k.Old {
		if shown.OldUntil == nil || shown.OldUntil.Before(old.Until) {
			shown.OldUntil = &old.Until
		}
	}
	b, _ := json.Marshal(shown) // strings that were checked
	s := string(b)
	return &s
}

// versions returns the keys that are let in at a time: the key itself, and what it was before, each with its own end.
func (k apiKey) versions(now time.Time) []apiKey {
	all := []apiKey{k}
	all[0].Old = nil
	end, _ := k.expiry() // checked
	for _, old := range k.Old {
		if !now.Before(old.Until) {
			continue
		}
		before := all[0]
		before.Digest = old.Digest
		if end.IsZero() || old.Until.Before(end) {
			until := old.Until.Format(time.RFC3339Nano)
			before.NotAfter = &until
		}
		all = append(all, before)
	}
	return all
}

// validKeyName reports whether an API key may have a name. Those of people are their addresses.
func validKeyName(name string) bool { return keyNamePattern.MatchString(name) }

var keyNamePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@+'-]{0,127}$`)

// keyNameRule says in an error what validKeyName takes.
const keyNameRule = "use at most 128 letters, digits and . - _ @ + ', and begin with a letter or a digit"

// generateAPIKey makes an API key.
func generateAPIKey() string { return "cm_" + base64.RawURLEncoding.EncodeToString(random256()) }

// hashKey returns the digest under which an API key is stored.
func hashKey(key string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(key))) }

// random256 is 256 random bits.
func random256() []byte {
	b := make([]byte, 32)
	rand.Read(b)
	return b
}

// signInLink returns the link that signs in with a key at a server:
//
//	https://10.0.1.10:5000/#key=cm_lGg-ojbQ1Wxc7Gq1yD5dxRQUnVe8xnSfdPiOXuCPysI/ca=5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef
//
// It opens the page, and confman login takes it, too. A browser sends nothing of what is behind the #, so the key gets into no log. ca is there if this system
// does not know the server's certificate: it is the fingerprint of the server's authority. chain is what the server sends, its authority's certificate last, and
// nil without TLS. The link has no character that a shell or a chat takes for something else.
func signInLink(address, key string, chain []*x509.Certificate) string {
	link := strings.TrimRight(address, "/") + "/#key=" + key
	if len(chain) == 0 || isTrusted(chain) {
		return link
	}
	last := chain[len(chain)-1]
	isOwnIssuer := bytes.Equal(last.RawIssuer, last.RawSubject)
	if !last.IsCA && !isOwnIssuer { // the server does not send its authority, and this certificate is replaced one day
		return link
	}
	return link + "/ca=" + fingerprint(last)
}

// A keyConfig is a key in the configuration file.
type keyConfig struct {
	// Key is the key as it is sent, or sha256: and its digest in hex. Whoever sends the digest is not let in.
	Key        string   `json:"Key"`
	Name       string   `json:"Name"`
	Principal  string   `json:"Principal"` // missing: the name
	Role       string   `json:"Role"`
	Namespaces []string `json:"Namespaces"` // missing: all
	Reads      []string `json:"Reads"`      // what the key may also read
	NotAfter   *string  `json:"NotAfter"`   // RFC 3339; missing: the key does not expire
}

// digestPrefix is the prefix of a Key that is a digest.
const digestPrefix = "sha256:"

// isPlaintext reports whether the file holds the key itself.
func (k keyConfig) isPlaintext() bool {
	return len(k.Key) < len(digestPrefix) || !strings.EqualFold(k.Key[:len(digestPrefix)], digestPrefix)
}

// validate finds the first mistake in a key, which stands in the file at the place at.
func (k keyConfig) validate(at string) error {
	isPrintable := !strings.ContainsFunc(k.Key, func(r rune) bool { return r < ' ' || r > '~' })
	if k.Key == "" || strings.TrimSpace(k.Key) != k.Key || !isPrintable {
		return fmt.Errorf("%s.Key: missing, or not printable ASCII as a header needs", at)
	}
	return k.apiKey().validate(at)
}

// apiKey is the key as all others are.
func (k keyConfig) apiKey() *apiKey {
	key := &apiKey{
		Name:       k.Name,
		keyPolicy:  keyPolicy{Role: k.Role, Principal: cmp.Or(k.Principal, k.Name), Namespaces: k.Namespaces, Reads: k.Reads, NotAfter: k.NotAfter},
		fromConfig: true,
	}
	if k.isPlaintext() {
		key.Digest = hashKey(k.Key)
	} else {
		key.Digest = strings.ToLower(k.Key[len(digestPrefix):])
	}
	return key
}

// apiKeys returns the keys of the configuration file.
func (c *config) apiKeys() (all []apiKey) {
	for _, k := range c.Auth.ApiKeys {
		all = append(all, *k.apiKey())
	}
	return all
}

// A keyRing is an immutable set of API keys, looked up by digest.
type keyRing struct {
	keys   []*ringKey
	ctx    context.Context // ends when other keys may fit a token: one is gone, expired, changed or new
	cancel context.CancelFunc
}

type ringKey struct {
	apiKey
	lastUsed atomic.Int64 // when it was used last on this node, seconds since 1970
	caller   caller       // whoever sends the key
	cancel   context.CancelFunc
}

// newKeyRing makes a ring of checked keys. A key whose rights have not changed is taken from before, so that its streams
// go on. before may be nil.
func newKeyRing(keys []apiKey, before *keyRing) *keyRing {
	old := map[string]*ringKey{} // by digest, or by name if tokens prove it
	if before != nil {
		for _, k := range before.keys {
			old[cmp.Or(k.Digest, k.Name)] = k
		}
	}
	a := &keyRing{}
	for _, k := range keys {
		was := old[cmp.Or(k.Digest, k.Name)]
		if was != nil && reflect.DeepEqual(was.apiKey, k) && !was.clockRewound() {
			a.keys = append(a.keys, was)
			continue
		}

		next := &ringKey{apiKey: k}
		if was != nil {
			next.lastUsed.Store(was.lastUsed.Load())
		}
		next.caller = caller{principal: k.Principal, permissions: k.permissions()}
		next.caller.digest, _ = k.parseDigest() // checked
		next.caller.notAfter, _ = k.expiry()    // checked
		next.caller.ctx, next.cancel = context.WithCancel(context.Background())
		a.keys = append(a.keys, next)
	}

	if before != nil && slices.Equal(a.keys, before.keys) {
		a.ctx, a.cancel = before.ctx, before.cancel
		return a
	}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	return a
}

// authenticate returns who sends a request. The errors are errUnauthorized.
func (a *keyRing) authenticate(r *http.Request) (caller, error) {
	sent, ok := requestCredential(r)
	if !ok {
		return caller{}, errUnauthorized.errorf("send a key, as X-API-Key: KEY or Authorization: Bearer KEY")
	}
	k := a.lookup(sent)
	if k == nil {
		return caller{}, errUnknownKey
	}
	k.lastUsed.Store(time.Now().Unix())
	if k.expired() && k.User != nil {
		return k.caller, errLoginExpired
	}
	if k.expired() {
		return k.caller, errUnauthorized.errorf("this key expired at %s; use another", k.caller.notAfter.UTC().Format(time.RFC3339))
	}
	if k.User == nil {
		return k.caller, nil
	}
	who := a.inherit(k.caller, k.Issuer, k.User.match)
	if who.permissions == nil {
		return who, errNoMatchingKey
	}
	return who, nil
}

var errUnknownKey = errUnauthorized.errorf("this API key is not known here; it may have a typing mistake, or belong to another cluster")

// lookup returns the key that was sent, or nil. It compares all keys, each in constant time. So the time says nothing
// about which one it is or how much of it is right.
func (a *keyRing) lookup(sent string) *ringKey {
	digest := sha256.Sum256([]byte(sent))
	found := -1
	for i, k := range a.keys {
		isEqual := subtle.ConstantTimeCompare(digest[:], k.caller.digest[:])
		found = subtle.ConstantTimeSelect(isEqual, i, found)
	}
	if found < 0 {
		return nil
	}
	return a.keys[found]
}

// inherit returns who with the combined rights of the matching keys, which may be none. This is how
// both JWTs and logins get their rights.
func (a *keyRing) inherit(who caller, issuer string, match func(requiredClaims) bool) caller {
	who.ctx = a.ctx
	who.permissions = nil
	for _, k := range a.matching(issuer, match) {
		k.lastUsed.Store(time.Now().Unix())
		who.permissions = append(who.permissions, k.permissions()...)
		who.matchedKeys = append(who.matchedKeys, k.Name)
	}
	sortPermissions(who.permissions)
	return who
}

// matching returns the unexpired keys for an issuer whose required claims satisfy match.
func (a *keyRing) matching(issuer string, match func(requiredClaims) bool) (keys []*ringKey) {
	for _, k := range a.keys {
		if k.Issuer == issuer && k.User == nil && !k.expired() && match(k.Claims) {
			keys = append(keys, k)
		}
	}
	return keys
}

// claimNames returns which claims the keys for an issuer's tokens look at.
func (a *keyRing) claimNames(issuer string) (names []string) {
	for _, k := range a.keys {
		if k.Issuer == issuer && k.User == nil {
			names = slices.AppendSeq(names, maps.Keys(k.Claims))
		}
	}
	slices.Sort(names)
	if names == nil {
		return []string{"sub"}
	}
	return slices.Compact(names)
}

// expired reports whether the key is past its time. A key that expired once stays expired until the keys are loaded again, although the clock may be
// set back.
func (k *ringKey) expired() bool {
	expires := !k.caller.notAfter.IsZero()
	return expires && (k.caller.ctx.Err() != nil || time.Now().After(k.caller.notAfter))
}

// clockRewound reports whether the clock was set back after the key had expired.
func (k *ringKey) clockRewound() bool {
	return k.caller.ctx.Err() != nil && !time.Now().After(k.caller.notAfter)
}

// whoami answers what the caller's key is. Role and namespaces are those of the highest right.
func whoami(c *request) error {
	may := c.caller.grants()
	return c.sendJSON(http.StatusOK, identity{c.caller.principal, may[0], c.caller.expiryString(), may})
}

// listAPIKeys answers all keys, those of this node's file too, without the keys themselves.
func (a *authenticator) listAPIKeys(c *request) error {
	p, err := c.parsePage('s', 1000, 10000)
	if err != nil {
		return err
	}
	if _, err := c.s.awaitFreshness(c); err != nil {
		return err
	}
	a.loadKeys() // it may not have happened yet

	rows := a.ring.Load().list()
	for _, id := range slices.Sorted(maps.Keys(rows)) {
		if id < p.from {
			continue
		}
		item, err := json.Marshal(rows[id])
		if err != nil {
			return err
		}
		if !p.add(id, item) {
			break
		}
	}
	return p.send(c)
}

// A keyInfo is a key as the API shows it.
type keyInfo struct {
	Name string `json:"name"`
	keyPolicy
	Source   string  `json:"source"`   // cluster or file
	LastUsed *string `json:"lastUsed"` // on this node, since its start; null: never

	// MatchedKeys are the keys whose rights somebody has who has signed in. Of other keys it is missing.
	MatchedKeys []string `json:"through,omitzero"`
}

// list returns a row for each name that was made through the API, and for each key of the file. They are in the
// order of their ids.
func (a *keyRing) list() map[string]keyInfo {
	rows := map[string]keyInfo{}
	for i, k := range a.keys {
		id := k.Name + "\x00"
		source := "cluster"
		if k.fromConfig { // such keys may have any name, also the same one
			id += fmt.Sprint(i)
			source = "file"
		}
		row, ok := rows[id]
		if !ok { // else k was replaced by the one before it
			row = keyInfo{Name: k.Name, keyPolicy: k.keyPolicy, Source: source}
			row.NotAfter = k.caller.expiryString()
			if k.User != nil {
				row.MatchedKeys = []string{}
				for _, behind := range a.matching(k.Issuer, k.User.match) {
					row.MatchedKeys = append(row.MatchedKeys, behind.Name)
				}
			}
		}
		if used := k.lastUsed.Load(); used != 0 {
			t := time.Unix(used, 0).UTC().Format(time.RFC3339)
			if row.LastUsed == nil || *row.LastUsed < t {
				row.LastUsed = &t
			}
		}
		rows[id] = row
	}
	return rows
}

// putKey makes a key, changes the rights of one, or with ?rotate makes a new key for one. A new key is answered once,
// in the member key.
func (a *authenticator) putKey(c *request) error {
	made := generateAPIKey()
	digest := hashKey(made)
	key, res, err := a.updateKey(c, func(old *apiKey) (*apiKey, error) { return c.updatedKey(old, digest) })
	if err != nil {
		return err
	}
	warning, err := a.unmatchedWarning(slices.Concat(key.Namespaces, key.Reads))
	if err != nil {
		return err
	}
	if key.Digest != digest {
		made = "" // the key has stayed the same
	}
	return c.sendJSON(res.putStatus(), issuedKey{key.Name, key.keyPolicy, made, warning})
}

// updatedKey is what a request makes of a key. old is nil if there is none yet. A new key has this digest.
func (c *request) updatedKey(old *apiKey, digest string) (*apiKey, error) {
	next := apiKey{Name: c.r.PathValue("name"), Digest: digest}
	before := keyPolicy{}
	if old != nil && c.r.Header["If-None-Match"] != nil {
		return nil, errConflict.errorf("there is a key %s already; take another name, or remove it first", next.Name)
	}
	if old != nil && old.User != nil {
		return nil, errConflict.errorf("%s has signed in with %s, and has the rights of the keys that fit; change or add one of those", old.Name, old.Issuer)
	}
	if c.query.Has("rotate") {
		return c.rotatedKey(old, digest)
	}
	if old != nil {
		next = *old
		before = old.keyPolicy
		next.keyPolicy = keyPolicy{}
	}
	if err := c.decodeBody(&next.keyPolicy); err != nil {
		return nil, err
	}
	// The issuer and its claims stay unless the request replaces them.
	next.Issuer = cmp.Or(next.Issuer, before.Issuer)
	if next.Claims == nil && next.Issuer == before.Issuer {
		next.Claims = before.Claims
	}
	if next.Issuer != "" {
		next.Digest, next.Old = "", nil
		if err := c.s.auth.issuers.Load().checkExists(next.Issuer); err != nil {
			return nil, err
		}
	}
	next.Principal = cmp.Or(next.Principal, next.Name)
	if err := next.validate(frozenAPIKeyPath); err != nil {
		return nil, errInvalidValue.quotef("%v", err)
	}
	return &next, nil
}

// rotatedKey gives a key a new digest. The old one works for as long as the request says.
func (c *request) rotatedKey(old *apiKey, digest string) (*apiKey, error) {
	lasts := parseAPIDuration(c.query.Get("rotate"))
	if lasts < 0 || lasts > 30*86400 {
		return nil, errBadRequest.quotef("rotate must be how long the old key goes on working, such as 1h, from 0s to 30d, not %q", truncate(c.query.Get("rotate"), 40))
	}
	if c.hasBody() {
		return nil, errBadRequest.errorf("rotate keeps what the key may do, so it takes no body; change that in a request of its own")
	}
	if old == nil {
		return nil, errNotFound.errorf(frozenNoKey, c.r.PathValue("name"))
	}
	if old.Issuer != "" {
		return nil, errConflict.errorf("key %s has no text that could be replaced: tokens of %s prove it", old.Name, old.Issuer)
	}
	now := time.Now().UTC()
	next := *old
	next.Digest = digest
	next.Old = slices.DeleteFunc(slices.Clone(old.Old), func(o expiringKey) bool { return o.Until.Before(now) })
	next.Old = append(next.Old, expiringKey{old.Digest, now.Add(time.Duration(lasts) * time.Second)})
	return &next, nil
}

// unmatchedWarning says which of a key's namespaces match nothing yet.
func (a *authenticator) unmatchedWarning(patterns []string) (warning string, err error) {
	var missing []string
	err = a.store.view(func(v *view) error {
		for _, p := range patterns {
			if !v.hasNamespace(p) {
				missing = append(missing, fmt.Sprintf("there is no namespace %s yet", p))
			}
		}
		return nil
	})
	return strings.Join(missing, "; "), err
}

// hasNamespace reports whether a namespace matches a pattern of a key.
func (v *view) hasNamespace(pattern string) bool {
	prefix, _, _ := strings.Cut(pattern, "*")
	for ns := range v.namespaces(prefix, "") {
		if (patterns{pattern}).match(ns.Path) {
			return true
		}
	}
	return false
}

// deleteKey removes a key.
func (a *authenticator) deleteKey(c *request) error {
	nothing := func(*apiKey) (*apiKey, error) { return nil, nil }
	if _, _, err := a.updateKey(c, nothing); err != nil {
		return err
	}
	return c.sendNoContent(http.StatusNoContent)
}

// updateKey changes the key in the path and returns what it has become. next says what that is, nil for nothing, given
// what it was. Other changes of keys wait meanwhile, so two requests cannot undo each other's change, or remove the
// last two keys of admins together.
func (a *authenticator) updateKey(c *request, next func(old *apiKey) (*apiKey, error)) (*apiKey, *result, error) {
	name := c.r.PathValue("name")
	if !validKeyName(name) {
		return nil, nil, errBadRequest.quotef("%q is not a key's name; "+keyNameRule, truncate(name, 140))
	}
	done, err := a.beginUpdate(c)
	if err != nil {
		return nil, nil, err
	}
	defer done()

	old, err := a.findKey(name)
	if err != nil {
		return nil, nil, err
	}
	key, err := next(old)
	if err != nil {
		return nil, nil, err
	}
	// This follows next, which reports a PUT with If-None-Match on an existing API key as a 409.
	if err := checkUntagged(c.r, old != nil); err != nil {
		return nil, nil, err
	}
	mayLoseRights := !c.query.Has("rotate") && (key == nil || !key.isFullAdmin())
	if mayLoseRights {
		if err := a.checkAdminRemains(c, name); err != nil {
			return nil, nil, err
		}
	}
	cmd := &command{Op: "key", KeyName: name, NewKey: key}
	if key != nil && !key.fitsFormat1() {
		cmd.Op = "grant"
	}
	res, err := c.s.propose(c, cmd)
	return key, res, err
}

// beginUpdate starts a write to an API key: it blocks other such writes and brings the key ring up
// to date. The caller must call done, which makes the write visible on this node before it responds.
func (a *authenticator) beginUpdate(c *request) (done func(), err error) {
	a.updateMu.Lock()
	if time.Now().After(c.deadline()) {
		err = errRequestExpired
	} else {
		err = c.s.awaitReadIndex(c, withBarrier) // entries still in the leader's log could affect the write
	}
	if err != nil {
		a.updateMu.Unlock()
		return nil, err
	}
	a.loadKeys()
	return func() {
		defer a.updateMu.Unlock()
		a.loadKeys()
	}, nil
}

// findKey returns the key of this name that was made through the API, or nil. It is an error if the configuration
// file has one of this name.
func (a *authenticator) findKey(name string) (key *apiKey, err error) {
	key, err = inView(a.store, func(v *view) *apiKey { return v.apiKey(name) })
	if err != nil || key != nil {
		return key, err
	}
	if slices.ContainsFunc(a.ring.Load().keys, func(k *ringKey) bool { return k.Name == name }) {
		return nil, errConflict.errorf("key %s is in the configuration file of node %s, or in its admin.key; change it there, or take another name", name, a.node.id)
	}
	return nil, nil
}

// checkAdminRemains refuses to take the last key away that can do everything for ever, and without ?force that of the
// caller. Apply cannot decide this, because the files of the nodes may differ.
func (a *authenticator) checkAdminRemains(c *request, name string) error {
	losesAdmin := false
	adminRemains := false
	for _, k := range a.ring.Load().keys {
		isAdmin := k.isFullAdmin()
		isChanged := !k.fromConfig && k.Name == name
		if !isChanged {
			adminRemains = adminRemains || isAdmin
			continue
		}
		isOwn := k.caller.digest == c.caller.digest || slices.Contains(c.caller.matchedKeys, k.Name)
		if isOwn && !c.query.Has("force") {
			return errConflict.errorf("key %s is the one that you use; ?force changes it all the same", name)
		}
		losesAdmin = losesAdmin || isAdmin
	}
	if losesAdmin && !adminRemains {
		return errConflict.errorf("key %s is the last one that can do everything; make another first", name)
	}
	return nil
}
