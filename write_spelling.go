// This file keeps a write from giving a setting a second key, when applications would get only one
// of them. format_spelling.go defines such twins. It also warns about a key that looks like another.

package main

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
)

// checkSpellings refuses a write that adds the twin of a key that stays. A write may add both, and a
// restore may reunite them. Where both exist, either may change, because re-encryption needs that.
// No write of a twin is in progress; see twinLocks.
func (s *server) checkSpellings(p *pendingWrite) error {
	if p.mayAddTwins || p.cmd.Changes == nil {
		return nil
	}
	find := func(v *view) []twinKeys {
		return slices.DeleteFunc(v.addedTwins(p.cmd), func(t twinKeys) bool {
			return p.origin.isRestore && v.wereTogether(p.cmd.NS, t)
		})
	}
	found, err := inView(s.store, find)
	if err != nil || len(found) == 0 {
		return err
	}
	if err := s.awaitReadIndex(p.ctx, noBarrier); err != nil { // a deposed leader may have missed a deletion
		return err
	}
	if found, err = inView(s.store, find); err != nil || len(found) == 0 {
		return err
	}

	if t := found[0]; t.isDueBack {
		return errConflict.quotef("%s is the same setting as %s, which is deleted only temporarily; write to %[2]s instead",
			truncate(t.added, 100), truncate(t.stored, 100))
	}
	if !p.isDryRun() || !p.isCopy {
		return errConflict.quotef("%s is the same setting as the existing key %s, and applications would get only one; "+
			"write to %[2]s instead, or rename it", truncate(found[0].added, 100), truncate(found[0].stored, 100))
	}
	var keys, pairs []string
	for _, t := range found {
		keys, pairs = append(keys, t.added, t.stored), append(pairs, t.added+" as "+t.stored)
	}
	p.notes.addNote(codeVariableCollision, keys,
		"this copy will be refused, because the target has the same setting in another spelling: "+joinKeys(pairs))
	return nil
}

// twinKeys are a new key, and the stored key of the same setting.
type twinKeys struct {
	added, stored string
	isDueBack     bool // stored is deleted, until its revert
}

// addedTwins returns the keys that cmd adds next to their twins.
func (v *view) addedTwins(cmd *command) (found []twinKeys) {
	added, isDeleted := new(keyIndex), map[string]bool{}
	for _, ch := range cmd.Changes {
		if ch.Value == nil {
			isDeleted[ch.Key] = true
		} else if v.get(bucketEntries, entryKey(cmd.NS, ch.Key)) == nil {
			added.add(ch.Key)
		}
	}
	names := slices.Collect(maps.Keys(added.variables))
	if names == nil {
		return nil
	}
	for r := range v.entriesByVariable(cmd.NS, names) {
		for _, key := range added.variables[envName(r.name())] {
			if areTwins(key, r.name()) && !isDeleted[r.name()] {
				found = append(found, twinKeys{added: key, stored: r.name()})
			}
		}
	}
	if !v.hasReverts() {
		return found
	}
	cache := revertCache{}
	for r := range v.recordsByVariable(bucketDeleted, cmd.NS, names) {
		for _, key := range added.variables[envName(r.name())] {
			isWritten := isDeleted[r.name()] || added.has(r.name())
			if areTwins(key, r.name()) && !isWritten && v.currentLifetime(cmd.NS, r.name(), cache).isTemporary() {
				found = append(found, twinKeys{key, r.name(), true})
			}
		}
	}
	return found
}

// wereTogether reports whether the stored key existed when the added one was last deleted.
func (v *view) wereTogether(ns string, t twinKeys) bool {
	deletion := v.modRevision(ns, t.added)
	r, err := v.recordAt(ns, t.stored, max(deletion, 1)-1)
	return err == nil && r != nil // no restore reaches a revision that has been trimmed
}

// misleadingKeyNotes warns about the keys in which a word mixes alphabets that have letters of the same
// shape, or a level starts or ends with a space.
func misleadingKeyNotes(keys []string) (notes []string) {
	isSpace := func(r rune) bool { return unicode.IsSpace(r) || r == '\u200b' || r == '\ufeff' }
	hasOuterSpace := func(level string) bool { return strings.TrimFunc(level, isSpace) != level }
	var mixed, spaced []string
	for _, key := range keys {
		if r := foreignLetter(key); r != 0 {
			mixed = append(mixed, fmt.Sprintf("%s (%c is %[2]U)", key, r))
		}
		if slices.ContainsFunc(strings.Split(key, "/"), hasOuterSpace) {
			spaced = append(spaced, strconv.Quote(key))
		}
	}
	if mixed != nil {
		notes = append(notes, "check these new keys, in which a word mixes Latin with Cyrillic or Greek letters: "+joinKeys(mixed))
	}
	if spaced != nil {
		notes = append(notes, "check these new keys, in which a name starts or ends with a space: "+joinKeys(spaced))
	}
	return notes
}

// foreignLetter looks for a word that has both Latin letters and Cyrillic or Greek ones. It returns the
// first of the rarer kind, or 0.
func foreignLetter(key string) rune {
	if isASCII(key) {
		return 0
	}
	for word := range strings.FieldsFuncSeq(key, func(r rune) bool { return !unicode.In(r, unicode.L, unicode.M, unicode.N) }) {
		var latin, other []rune
		for _, r := range word {
			if unicode.Is(unicode.Latin, r) {
				latin = append(latin, r)
			} else if unicode.In(r, unicode.Cyrillic, unicode.Greek) {
				other = append(other, r)
			}
		}
		switch {
		case latin == nil || other == nil:
		case len(latin) < len(other):
			return latin[0]
		default:
			return other[0]
		}
	}
	return 0
}

// twinLocks makes a write wait for the earlier ones that set the twins of its keys, so that
// checkSpellings sees their result. All other writes that share a namespaceLock stay concurrent.
type twinLocks struct {
	mu      sync.Mutex                   // guards holders
	holders map[twinSide][]chan struct{} // each is closed on release
}

// A twinSide stands for either the key that is spelled like a variable, or all keys that it hides.
type twinSide struct {
	ns, variable string
	isHidden     bool
}

// lock locks the keys that cmd sets, or fails at the deadline.
func (ls *twinLocks) lock(cmd *command, deadline time.Time) (unlock func(), err error) {
	sides := map[twinSide]bool{}
	for _, ch := range cmd.Changes {
		name := envName(ch.Key)
		canHaveTwin := name == ch.Key || hides(name, ch.Key)
		if ch.Value != nil && canHaveTwin {
			sides[twinSide{cmd.NS, name, name != ch.Key}] = true
		}
	}
	released := make(chan struct{})
	earlier := ls.add(sides, released)
	unlock = func() {
		ls.remove(sides, released)
		close(released)
	}
	for _, other := range earlier {
		select {
		case <-other:
		case <-time.After(time.Until(deadline)):
			unlock()
			return nil, errRequestExpired
		}
	}
	return unlock, nil
}

// add adds a holder of sides, and returns the earlier holders of the opposite ones.
func (ls *twinLocks) add(sides map[twinSide]bool, holder chan struct{}) (earlier []chan struct{}) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.holders == nil {
		ls.holders = map[twinSide][]chan struct{}{}
	}
	for side := range sides {
		earlier = append(earlier, ls.holders[twinSide{side.ns, side.variable, !side.isHidden}]...)
	}
	for side := range sides {
		ls.holders[side] = append(ls.holders[side], holder)
	}
	return earlier
}

func (ls *twinLocks) remove(sides map[twinSide]bool, holder chan struct{}) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for side := range sides {
		ls.holders[side] = slices.DeleteFunc(ls.holders[side], func(other chan struct{}) bool { return other == holder })
		if len(ls.holders[side]) == 0 {
			delete(ls.holders, side)
		}
	}
}
