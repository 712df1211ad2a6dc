// This file keeps the key ring current: it loads the API keys of the configuration file and of the
// store, and ends the requests of those that have changed or expired.

package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"reflect"
	"slices"
	"time"
)

// newRingKeys adds runtime state to validated keys. Unchanged keys are carried over from prev, so that
// their streams continue.
func newRingKeys(keys []apiKey, prev []*ringKey) (all []*ringKey) {
	existing := map[string]*ringKey{} // by digest, or by name if the key has no secret
	for _, k := range prev {
		existing[cmp.Or(k.Digest, k.Name)] = k
	}
	for _, k := range keys {
		old := existing[cmp.Or(k.Digest, k.Name)]
		isUnchanged := old != nil && reflect.DeepEqual(old.apiKey, k)
		if isUnchanged && !old.clockRewound() {
			all = append(all, old)
			continue
		}

		next := &ringKey{apiKey: k, id: hashKey(fmt.Sprint(k.Digest, k.Issuer, k.Claims))[:16]}
		next.caller = caller{principal: k.Principal, grants: k.grants(), keys: []*ringKey{next}}
		if k.User != nil {
			next.caller.user = &next.apiKey
		}
		next.caller.digest, _ = k.parseDigest()
		next.caller.notAfter, _ = k.expiry()
		next.caller.ctx, next.cancel = context.WithCancel(context.Background())
		all = append(all, next)
	}
	return all
}

// newKeyRing builds a ring of those keys whose digest is not revoked. Those of the file come first.
func newKeyRing(keys []*ringKey, revoked map[string]bool) *keyRing {
	ring := &keyRing{
		keys:     make([]*ringKey, 0, len(keys)),
		byDigest: make(map[[sha256.Size]byte]*ringKey, len(keys)),
		byIssuer: map[string][]*ringKey{},
		revoked:  revoked,

		filePrincipals: map[string]int{},
	}
	ring.ctx, ring.cancel = context.WithCancel(context.Background())
	for _, k := range keys {
		if revoked[k.Digest] {
			if k.fromConfig {
				ring.revokedInFile = append(ring.revokedInFile, k.displayName())
			}
			continue
		}
		ring.keys = append(ring.keys, k)
		if k.fromConfig || ring.filePrincipals[k.Principal] > 0 {
			ring.filePrincipals[k.Principal]++
		}
		if k.Digest != "" {
			ring.byDigest[k.caller.digest] = k
		}
		if k.Issuer != "" && k.User == nil {
			ring.byIssuer[k.Issuer] = append(ring.byIssuer[k.Issuer], k)
		}
	}
	return ring
}

// watchKeys keeps the credentials current until stop is closed. It calls reload for each signal on
// hup, reloads the cluster's keys when they change or the clock is set back, expires keys, and
// refreshes each JWKS.
func (a *authenticator) watchKeys(hup <-chan os.Signal, reload func(), stop <-chan struct{}) {
	// Poll for expiry, because a timer would miss changes to the wall clock.
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	changed := a.store.notifier.subscribe(topicAPIKeys)
	a.loadAppliedKeys()
	for {
		select {
		case <-hup:
			reload()
		case <-changed:
			a.loadAppliedKeys()
		case <-tick.C:
			if a.clockRewound() {
				a.rebuildKeys()
			}
			a.cancelExpired()
			a.warnExpiring()
			a.issuers.Load().refreshDue()
		case <-stop:
			return
		}
	}
}

// clockRewound reports whether the clock was set back to before a key expired or the ring was
// loaded. Comparing one tick with the next would miss a clock that was ahead only in between.
func (a *authenticator) clockRewound() bool {
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	return wallClock().Before(a.loadedAt) || slices.ContainsFunc(a.ring.Load().keys, (*ringKey).clockRewound)
}

// reconfigure applies the API keys and issuers of a reloaded configuration.
func (a *authenticator) reconfigure(cfg *config) {
	a.hasGeneratedKey.Store(cfg.generatesAdminKey)
	a.loadMu.Lock()
	a.fileKeys = newRingKeys(cfg.apiKeys(), a.fileKeys)
	a.loadMu.Unlock()
	a.issuers.Store(newIssuerSet(cfg, a.log))
	a.rebuildKeys()
	a.recheckTokens()
}

// rebuildKeys loads every API key again, after a change to something other than its record.
func (a *authenticator) rebuildKeys() {
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	var listed []apiKey
	for _, k := range a.fileKeys {
		listed = append(listed, k.apiKey)
	}
	a.fileKeys = newRingKeys(listed, a.fileKeys)
	for _, k := range a.storedKeys {
		k.record = nil
	}
	a.loadedAt = time.Time{}
	a.loadKeysLocked()
}

// loadAppliedKeys brings the key ring up to date with all that this node has applied, and notices when
// the node has first caught up.
func (a *authenticator) loadAppliedKeys() {
	if a.keysSynced.Load() {
		a.loadKeysUpTo(a.store.applied().index)
		return
	}
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	a.loadKeysLocked()
}

// loadKeysUpTo loads the key ring if it may lack a change up to an applied Raft index. It returns keysIndex.
func (a *authenticator) loadKeysUpTo(index uint64) uint64 {
	needed := min(index, a.store.keysChangedAt.Load())
	if loaded := a.keysIndex.Load(); loaded >= needed {
		return loaded
	}
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	if a.keysIndex.Load() < needed { // unless another request has just loaded them
		a.loadKeysLocked()
	}
	return a.keysIndex.Load()
}

// A storedKey is what a record of bucketAPIKeys contributes to the key ring. It is kept until the record
// changes, so that a change to one API key does not decode all of them.
type storedKey struct {
	name     string
	record   []byte
	versions []*ringKey // one for each secret
	revokes  []string   // digests, if the record is a revocation
}

func (a *authenticator) loadKeysLocked() {
	index := a.store.applied().index
	defer func() { a.keysIndex.Store(index) }() // after setRing, and also on error, or viewAuthorized would never end
	a.loadedAt = laterTime(a.loadedAt, wallClock())
	caughtUp := a.node.readIndex.staleness() >= 0
	mayHoldDeletedKeys := a.store.incomplete && !caughtUp

	keys := slices.Grow(slices.Clone(a.fileKeys), len(a.storedKeys)+1)
	revoked := map[string]bool{}
	stored := make([]*storedKey, 0, len(a.storedKeys)+1)
	err := a.store.view(func(v *view) error {
		index = v.appliedState().index
		known := a.storedKeys
		for name, record := range v.scan(bucketAPIKeys, nil, nil) {
			for len(known) > 0 && known[0].name < string(name) {
				known = known[1:]
			}
			var k *storedKey
			if len(known) > 0 && known[0].name == string(name) {
				k = known[0]
			}
			if k == nil || !bytes.Equal(k.record, record) {
				k = a.decodeKey(name, record, k)
			}
			for _, digest := range k.revokes {
				revoked[digest] = true
			}
			if !mayHoldDeletedKeys {
				stored, keys = append(stored, k), append(keys, k.versions...)
			}
		}
		return nil
	})
	if err != nil {
		a.log.Error("cannot load API keys; keeping the previous set", "error", err)
		return
	}
	a.storedKeys = stored
	hasLostKeys := a.setRing(newKeyRing(keys, revoked))
	if caughtUp && (hasLostKeys || !a.keysSynced.Load()) {
		a.usage.prune(a.ring.Load().keys)
		a.keysSynced.Store(true)
	}
}

// decodeKey decodes a record of bucketAPIKeys. prev, which may be nil, was decoded under the same name.
func (a *authenticator) decodeKey(name, record []byte, prev *storedKey) *storedKey {
	decoded := &storedKey{name: string(name), record: slices.Clone(record)}
	k := decodeStored[apiKey](name, record)
	if k.isRevocation() {
		decoded.revokes = k.digests()
		return decoded
	}
	if err := k.validate("key " + k.Name); err != nil {
		a.log.Error("ignoring invalid API key; create it again", "error", err)
		return decoded
	}
	if k.User != nil && !a.issuers.Load().allowsLogin(k.Issuer) {
		k.Old = nil // its sessions are suspended until the identity provider is restored
	}
	decoded.versions = newRingKeys(k.versions(a.loadedAt), cmp.Or(prev, decoded).versions)
	return decoded
}

// setRing replaces the key ring, and reports whether any API key is gone. The streams and long polls of
// those that were changed or removed are reauthorized.
func (a *authenticator) setRing(next *keyRing) (hasLostKeys bool) {
	old := a.ring.Load()
	if slices.Equal(next.keys, old.keys) {
		next.ctx, next.cancel = old.ctx, old.cancel
		a.ring.Store(next)
		return false
	}
	a.ring.Store(next)

	// Most changes concern one API key, so skip what the two lists share at either end.
	before, after := old.keys, next.keys
	for len(before) > 0 && len(after) > 0 && before[0] == after[0] {
		before, after = before[1:], after[1:]
	}
	for len(before) > 0 && len(after) > 0 && before[len(before)-1] == after[len(after)-1] {
		before, after = before[:len(before)-1], after[:len(after)-1]
	}
	kept, remains := map[*ringKey]bool{}, map[string]bool{}
	for _, k := range after {
		kept[k], remains[k.usageID()] = true, true
	}
	for _, k := range before {
		if !kept[k] {
			k.cancel()
			hasLostKeys = hasLostKeys || !remains[k.usageID()]
		}
	}
	old.cancel()
	return hasLostKeys
}

// cancelExpired ends the streams and long polls of API keys that have expired since the last call.
func (a *authenticator) cancelExpired() {
	affectsTokens := false
	for _, k := range a.ring.Load().keys {
		if k.expired() && k.caller.ctx.Err() == nil {
			k.cancel()
			affectsTokens = affectsTokens || k.Issuer != ""
			if k.User == nil { // logins expire routinely
				a.log.Warn("API key expired", "principal", k.caller.principal, "notAfter", k.caller.notAfter)
			}
		}
	}
	if affectsTokens {
		a.recheckTokens()
	}
}

// recheckTokens forces the streams and long polls of JWTs and logins to reauthorize.
func (a *authenticator) recheckTokens() {
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	old := a.ring.Load()
	next := new(*old)
	next.ctx, next.cancel = context.WithCancel(context.Background())
	a.ring.Store(next)
	old.cancel()
}
