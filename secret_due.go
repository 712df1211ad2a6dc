// This file finds the stored values that have expired, or do so soon: secrets by their labels, and
// plaintext certificates by their own dates. The rules are in secret_expiry.go.

package main

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// A datedValue is a stored value that has an expiry.
type datedValue struct {
	expiry
	isSecret bool
}

// isDue is false for plaintext that expired long ago, which has no label to say that it is kept on purpose.
func (d datedValue) isDue(now time.Time) bool {
	return d.expiry.isDue(now) && (d.isSecret || now.Sub(d.at) <= expiryWarning)
}

// datedValues are those of one namespace at one revision. They are not modified once they are cached.
type datedValues struct {
	revision uint64
	byKey    map[string]datedValue
}

// read adds the value in r, if that has an expiry. r may be nil.
func (d datedValues) read(r *record) {
	var found datedValue
	switch {
	case r == nil:
	case r.isSecret():
		found = datedValue{readLabel(r.entry().Value).expiry, true}
	case bytes.Contains(r.json, []byte(certificateHeader)):
		found.expiry = certificateExpiry(r.entry().Value)
	}
	if found.exists() {
		d.byKey[r.name()] = found
	}
}

// keysChangedSince returns the keys of n that have changed after a revision. It fails if the log no longer
// shows that, or if reading the whole namespace is less work.
func (v *view) keysChangedSince(n *namespace, revision uint64) (keys map[string]bool, ok bool) {
	if revision == 0 || revision > n.Revision {
		return nil, false
	}
	keys = map[string]bool{}
	budget := n.Keys
	for e := range v.eventsBackward(n.Path, n.LastEvent) {
		if e.id.Rev <= revision {
			return keys, true
		}
		if budget == 0 {
			break
		}
		keys[e.textField("key", "type")] = true
		budget--
	}
	return nil, false
}

// expiryCache remembers the dated values of each namespace, because every scrape of the metrics counts
// them. The zero value is ready to use.
type expiryCache struct {
	namespaces sync.Map // of datedValues, by path
}

// dated returns the values of n that have an expiry, by key. It reads only what has changed.
func (c *expiryCache) dated(v *view, n *namespace) map[string]datedValue {
	cached, _ := c.namespaces.Load(n.Path)
	known, _ := cached.(datedValues)
	if known.revision == n.Revision {
		return known.byKey
	}
	current := datedValues{n.Revision, map[string]datedValue{}}
	if keys, ok := v.keysChangedSince(n, known.revision); ok {
		current.byKey = maps.Clone(known.byKey)
		for key := range keys {
			delete(current.byKey, key)
			current.read(v.record(bucketEntries, entryKey(n.Path, key)))
		}
	} else {
		for r := range v.entries(n.Path, "", "") {
			current.read(r)
		}
	}
	c.namespaces.Store(n.Path, current)
	return current.byKey
}

// countDue returns how many values of n are due. n may have been deleted.
func (c *expiryCache) countDue(v *view, n *namespace, now time.Time) (count int) {
	if n.Deleted {
		c.namespaces.Delete(n.Path)
		return 0
	}
	for _, d := range c.dated(v, n) {
		if d.isDue(now) {
			count++
		}
	}
	return count
}

// noteCertificates adds a note about the plaintext certificates of ns that are due.
func (p *secretsPage) noteCertificates(ns string) {
	now, dated := wallClock(), p.s.expiries.dated(p.v, p.v.namespace(ns))
	var keys, texts []string
	for key, d := range dated {
		if !d.isSecret && d.isDue(now) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	for _, key := range keys {
		texts = append(texts, truncate(key, 100)+" "+dated[key].describe(now, formatUTCSeconds))
	}
	p.extras.addNoteIn(ns, codeExpires, keys, fmt.Sprintf("%s has certificates to renew: %s", ns, joinFirst(texts, 20)))
}
