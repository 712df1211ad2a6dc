// This file decides when a group is locked out: its instances can no longer check in, but may still
// run old settings. Revoking an API key retires a service, so that fails -wait only if nothing else
// uses the namespace. An expiry is not deliberate, so it fails -wait for each change that the group
// lacks.

package main

import (
	"slices"
	"time"
)

// A groupCredential describes what authenticated the last check-in of a group. A renewal causes no
// write, so the stored one may be outdated.
type groupCredential struct {
	KeyIDs   []string `json:"apiKeys"`
	KeyNames []string `json:"apiKeyNames,omitzero"` // unlike the IDs, they outlast a rotation

	// NotAfter is zero if the credential never expires, or has outlasted the instances.
	NotAfter time.Time `json:"notAfter,omitzero"`
}

func (c groupCredential) hasID(k *ringKey) bool { return slices.Contains(c.KeyIDs, k.id) }

func (c groupCredential) isPastExpiry() bool {
	return !c.NotAfter.IsZero() && time.Now().After(c.NotAfter)
}

// noteCredential records the caller of a check-in, and the API keys that give it its permissions.
func (g *trackedGroup) noteCredential(who caller) {
	g.isUnheard = false
	g.credential = groupCredential{NotAfter: who.notAfter}
	for _, key := range who.keys {
		if key.User == nil {
			g.credential.KeyIDs = append(g.credential.KeyIDs, key.id)
			g.credential.KeyNames = append(g.credential.KeyNames, key.Name)
		}
	}
	if !who.isJWT && g.expiresSoonerThanStored() { // as after "key rotate"
		g.stored = nil
	}
}

func (g *trackedGroup) expiresSoonerThanStored() bool {
	if g.Good == nil || g.credential.NotAfter.IsZero() {
		return false
	}
	stored := g.storedCredential.NotAfter
	return stored.IsZero() || g.credential.NotAfter.Before(stored)
}

// inheritCredential adopts the credential that an earlier leader has stored.
func (g *trackedGroup) inheritCredential(stored groupCredential) {
	g.credential = stored
	g.storedCredential = stored
	g.isUnheard = g.expectsCheckIn() && !stored.NotAfter.IsZero()
}

// decideLockOut decides whether a group, which the caller has locked, is locked out.
func (t *rolloutTable) decideLockOut(g *trackedGroup) {
	if auth := t.auth.Load(); auth != nil {
		g.noteLockOut(auth.ring.Load())
	}
}

// noteLockOut is decideLockOut for the given API keys.
func (g *trackedGroup) noteLockOut(ring *keyRing) {
	silence := time.Since(g.heardAt)
	if silence <= instanceOverdue { // a member with another credential may still have access
		return
	}

	isValid := func(k *ringKey) bool { return g.credential.hasID(k) && !k.expired() }
	hasValidKeys := ring.canRead(isValid, g.layers)
	hasExpiredKey := !hasValidKeys && ring.canRead(g.credential.hasID, g.layers)
	mayReturn := g.isUnheard && silence <= instanceTimeout // perhaps with a renewed credential
	hasMissedRenewal := g.credential.isPastExpiry() && !mayReturn
	hasExpired := hasExpiredKey || hasMissedRenewal

	// A group that stopped before the expiry is only empty: no instance is left with old settings.
	mayHaveMembers := g.isUnheard || !g.isEmpty()
	mayBeRunning := mayHaveMembers && !g.IsDown
	if hasExpired && mayBeRunning {
		g.noteExpiry()
	}
	if g.hasExpiredCredential() && g.isRetired(ring) {
		g.ExpiredWith = nil
	}
	g.IsLockedOut = !hasValidKeys || g.hasExpiredCredential()

	g.isUnheard = mayReturn
	if !mayBeRunning {
		g.credential.NotAfter = time.Time{}
	}
	if g.Good != nil && g.wouldMisleadNextLeader() { // no check-in will correct it
		g.stored = nil
	}
}

// noteExpiry records what the members had when their credential expired. Good cannot tell that,
// because it advances without them.
func (g *trackedGroup) noteExpiry() {
	if g.hasExpiredCredential() {
		return
	}
	oldest := make(revisions, len(g.layers))
	for layer := range oldest {
		var all []uint64
		for _, m := range g.members {
			all = append(all, m.passed.at(layer), m.Running.at(layer))
		}
		if all != nil { // a new leader may know no member
			oldest[layer] = slices.Min(all)
		}
	}
	g.ExpiredWith = oldest
}

func (r groupRecord) hasExpiredCredential() bool { return r.ExpiredWith != nil }

// isRetired reports whether the group's API keys have been removed, or no longer cover its layers.
func (g *trackedGroup) isRetired(ring *keyRing) bool {
	isOwn := func(k *ringKey) bool { return g.credential.hasID(k) || slices.Contains(g.credential.KeyNames, k.Name) }
	return !ring.canRead(isOwn, g.layers)
}

// expectsCheckIn reports whether a new leader assumes that the group has running instances.
func (r groupRecord) expectsCheckIn() bool {
	isSilent := r.IsLockedOut || r.SilentMinutes > 0
	return !r.hasEnded() && !isSilent
}

// hasEnded reports whether the group's last instance is known to have stopped or crashed.
func (r groupRecord) hasEnded() bool { return r.isStopped() || r.IsDown }

// isCutOff reports whether a group without members has run, and its last instance may still do so. A new
// leader has seen none of them leave.
func (g *rolloutGroup) isCutOff() bool {
	hasReportedExit := len(g.departed) > 0 && !g.departed[len(g.departed)-1].isSilent
	return g.basis().Good != nil && !g.hasEnded() && !hasReportedExit
}

// wouldMisleadNextLeader reports whether the stored credential has other API keys, or an expiry
// that no longer concerns any instance.
func (g *trackedGroup) wouldMisleadNextLeader() bool {
	hasOtherKeys := !slices.Equal(g.credential.KeyIDs, g.storedCredential.KeyIDs)
	hasObsoleteExpiry := g.credential.NotAfter.IsZero() && !g.storedCredential.NotAfter.IsZero()
	wouldSeemExpired := hasObsoleteExpiry && g.expectsCheckIn()
	return hasOtherKeys || wouldSeemExpired
}

// mayHaveExpired reports whether a new leader has yet to learn if the credential has been renewed.
func (g *trackedGroup) mayHaveExpired() bool {
	return g.isUnheard && g.credential.isPastExpiry()
}
