// This file finds the secrets that are due for rotation although their own label does not say so, and
// tells a writer who ends such a finding.

package main

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"
)

// A secretExposure is what the earlier ciphertexts of a secret's value reveal. It matters for a secret that
// has been restored from before its value was exposed. It does not depend on the current recipients.
type secretExposure struct {
	revision uint64 // of the secret

	isMarked bool             // one had a mark for rotation, or plaintext has taken its place meanwhile
	others   []keyFingerprint // their recipients that the secret itself lacks

	// The oldest event that contributes to those two, and its redactedAt. Trimming and redaction
	// both start with the oldest events, so the exposure holds for as long as this one is unchanged.
	oldest     eventID
	redactedAt uint64
}

// holdsIn reports whether the audit log still has the events that x is derived from.
func (x secretExposure) holdsIn(v *view) bool {
	if x.oldest == (eventID{}) {
		return true
	}
	e := v.event(x.oldest)
	return e != nil && e.redactedAt() == x.redactedAt
}

// add takes in what older events reveal about a secret. seen holds its recipients and x.others.
func (x *secretExposure) add(older secretExposure, seen map[keyFingerprint]bool) {
	contributes := older.isMarked
	x.isMarked = x.isMarked || older.isMarked
	for _, f := range older.others {
		if !seen[f] {
			seen[f] = true
			x.others = append(x.others, f)
			contributes = true
		}
	}
	if contributes {
		x.oldest, x.redactedAt = older.oldest, older.redactedAt
	}
}

// findExposure reads the history of the secret in r, which has the label l. known is the exposure of
// another revision of that key, or zero.
func (v *view) findExposure(ns string, r *record, l label, known secretExposure) secretExposure {
	const maxEvents, maxBytes = 1000, 32 << 20
	const maxSkew = time.Hour // a label has the time of its author's clock
	x := secretExposure{revision: r.rev}
	seen := map[keyFingerprint]bool{}
	for _, f := range l.recipients {
		seen[f] = true
	}
	wasPlaintext := false
	count, size := 0, 0
	for e := range v.walkKeyBackward(ns, r.name(), revisionEnd(r.rev-1), nil) {
		ev := e.event()
		at, _ := time.Parse(time.RFC3339, ev.Timestamp)
		if count == maxEvents || size > maxBytes || at.Before(l.setAt.Add(-maxSkew)) {
			break
		}
		count++
		size += len(e.json)
		wasPlaintext = wasPlaintext || change{Value: ev.NewValue}.isPlaintext()
		other := readLabel(*cmp.Or(ev.NewValue, new("")))
		if !other.claimsSameValue(l) {
			continue
		}
		x.add(secretExposure{isMarked: wasPlaintext || other.mustRotate, others: other.recipients, oldest: e.id, redactedAt: e.redactedAt()}, seen)
		if e.id.Rev == known.revision {
			x.add(known, seen)
			break
		}
	}
	return x
}

// exposureCache remembers the exposure of each secret, because every "confman share" lengthens the
// history that it is derived from. The zero value is ready to use.
type exposureCache struct {
	exposures sync.Map // by the key of the record
}

// wasExposed reports whether the history marks the secret in r for rotation, or shows a recipient who
// is neither wanted nor in its label l.
func (c *exposureCache) wasExposed(v *view, ns string, r *record, l label, wanted []string) bool {
	if r.history.seq < 2 || l.setAt.IsZero() {
		return false
	}
	cached, _ := c.exposures.Load(string(r.key))
	x, _ := cached.(secretExposure)
	if !x.holdsIn(v) {
		x = secretExposure{}
	}
	if x.revision != r.rev {
		x = v.findExposure(ns, r, l, x)
		c.exposures.Store(string(r.key), x)
	}
	return x.isMarked || x.others != nil && len(label{recipients: x.others}.outside(wanted)) > 0
}

// noteClearedRotations warns if a write ends the finding that a secret must be rotated. A node cannot
// tell whether the value has changed.
func (s *server) noteClearedRotations(p *pendingWrite) error {
	ns := p.cmd.NS
	if p.origin.isRestore || !slices.ContainsFunc(p.cmd.Changes, change.isSecret) {
		return nil
	}
	return s.store.view(func(v *view) error {
		v.interrupt = p.checkActive
		intended := s.recipientsOf(v, ns).audience(ns, func(keyFingerprint, bool) keyOwner { return keyOwner{} })
		var cleared []string
		deadline := time.Now().Add(time.Until(p.deadline) / 4) // from then on, it assumes a mark
		for _, ch := range p.cmd.Changes {
			r := v.record(bucketEntries, entryKey(ns, ch.Key))
			if !ch.isSecret() || r == nil || !r.isSecret() {
				continue
			}
			old, next := readLabel(r.entry().Value), readLabel(*ch.Value)
			if next.claimsSameValue(old) || intended.mustRotate(next) {
				continue
			}
			if intended.mustRotate(old) || time.Now().After(deadline) || s.exposures.wasExposed(v, ns, r, old, intended.wanted) {
				cleared = append(cleared, ch.Key)
			}
		}
		p.notes.addNote(codeRotationCleared, cleared, rotationClearedNote(cleared))
		return nil
	})
}

// mustRotate reports whether a secret with this label is listed for rotation.
func (a audience) mustRotate(l label) bool {
	_, findings := a.check(l)
	return secretStatus{Findings: findings}.has(codeRotate)
}

func rotationClearedNote(keys []string) string {
	return fmt.Sprintf("this clears any mark for rotation of %s without comparing the values; make sure that the new value differs",
		truncate(joinKeys(keys), 500))
}
