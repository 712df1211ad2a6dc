// This file keeps history from making a temporary value permanent. An undo, a restore, a copy from the past
// and a rollback give a past value the lifetime that its author meant: while its revert is pending, it keeps
// that deadline, and afterwards the value beneath it takes its place.
//
// Only a pending revert stores a deadline. Once that is gone, the audit log tells the rest: the comment of a
// temporary change has a mark, and keeping one leaves an event.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// A lifetime is the value that a key has until a deadline, and the one that it has afterwards.
type lifetime struct {
	value   priorValue
	due     int64      // in Unix nanoseconds; 0 if value is permanent
	beneath priorValue // equals value if that is permanent
}

func forever(value priorValue) lifetime { return lifetime{value: value, beneath: value} }

func temporarily(value priorValue, due int64, beneath priorValue) lifetime {
	if value.equal(beneath) { // it has only overwritten another temporary value
		return forever(value)
	}
	return lifetime{value, due, beneath}
}

func (l lifetime) isTemporary() bool { return l.due != 0 }

func (l lifetime) equal(other lifetime) bool {
	return l.due == other.due && l.value.equal(other.value) && l.beneath.equal(other.beneath)
}

// equal reports whether two states are known to have the same value and type, or both none.
func (p priorValue) equal(other priorValue) bool {
	if p.redacted || other.redacted {
		return false
	}
	if p.Value == nil || other.Value == nil {
		return p.Value == other.Value
	}
	return *p.Value == *other.Value && p.Type == other.Type
}

// change returns the change that gives a key this state.
func (p priorValue) change(key string) change { return change{key, p.Value, p.Type} }

// state returns the state that ch gives its key.
func (ch change) state() priorValue { return priorValue{Value: ch.Value, Type: ch.Type} }

// currentLifetime returns the lifetime of the value that a key has now.
func (v *view) currentLifetime(ns, key string, cache revertCache) lifetime {
	state := v.stateAt(ns, key, latestRevision)
	if r := cache.get(v, state.Revision); r.covers(key) {
		return temporarily(state, r.due, v.permanentValue(key, r.Keys[key], cache))
	}
	return forever(state)
}

// stateAt returns the state of a key as of a revision.
func (v *view) stateAt(ns, key string, rev uint64) priorValue {
	if next := v.changeAfter(ns, key, rev); next != nil {
		return next.priorValue()
	}
	return v.priorValue(ns, v.keyWrite(ns, change{Key: key}))
}

// changeAfter returns the first event that sets or deletes a key after a revision, or nil.
func (v *view) changeAfter(ns, key string, rev uint64) *eventRecord {
	r := v.recordOrTombstone(entryKey(ns, key))
	if r == nil || r.rev <= rev {
		return nil
	}
	return v.searchHistory(r.history, func(_ uint64, id eventID) bool { return id.Rev > rev })
}

// newValue returns the state of the event's key just after the event.
func (e *eventRecord) newValue() priorValue {
	ev := e.event()
	if ev.NewValue == nil || ev.Redacted.NewValue {
		return priorValue{Revision: e.id.Rev, redacted: ev.Redacted.NewValue}
	}
	return priorValue{Revision: e.id.Rev, Value: ev.NewValue, Type: ev.Type}
}

// isContinuedBy reports whether e is from an earlier patch of the same write as later; see planPatches.
func (e *eventRecord) isContinuedBy(later *eventRecord) bool {
	return later != nil && e.id.Rev < later.id.Rev && strings.Contains(e.comment(), interimComment) &&
		e.field("correlationId") == later.field("correlationId") && e.field("timestamp") == later.field("timestamp")
}

// A pastReader finds the lifetimes of the past values of one namespace, in one view.
type pastReader struct {
	v   *view
	ns  string
	now time.Time

	// A rollback also undoes a write that has kept or extended a value.
	ignoresRestatements bool

	reverts  revertCache
	isMarked map[uint64]bool   // by revision; see hasMark
	keptIn   map[uint64]uint64 // by temporary revision, the one that has kept it
	unread   eventID           // keptIn covers the events after this
}

func (v *view) newPastReader(ns string, now time.Time) *pastReader {
	return &pastReader{
		v: v, ns: ns, now: now, unread: revisionEnd(v.appliedState().Revision),
		reverts: revertCache{}, isMarked: map[uint64]bool{}, keptIn: map[uint64]uint64{},
	}
}

// lifetimeOf returns what remains of a past state of a key.
func (p *pastReader) lifetimeOf(key string, state priorValue) lifetime {
	hasExpired := false // state has replaced the one that the caller asked about
	for {
		next := p.v.changeAfter(p.ns, key, state.Revision)
		r := p.reverts.get(p.v, state.Revision)
		isReverted := next != nil && next.field("actor") == internalActor && next.event().isInternal()
		switch {
		case isReverted: // this needs no mark, so it also holds for the history of earlier releases
			return forever(next.newValue())
		case !r.covers(key) && (next == nil || !p.hasMark(state.Revision)):
			return forever(state)
		}

		if restated, ok := p.restatement(key, state, next); ok {
			state = restated
			continue
		}
		if r.covers(key) {
			beneath := p.lifetimeOf(key, r.Keys[key]).beneath
			if hasExpired || r.due <= p.now.UnixNano() {
				return forever(beneath)
			}
			return temporarily(state, r.due, beneath)
		}
		if p.wasKept(key, state.Revision, next) {
			return forever(state)
		}
		state, hasExpired = p.v.stateAt(p.ns, key, state.Revision-1), true
	}
}

// hasMark reports whether the comment of a revision shows that it was temporary.
func (p *pastReader) hasMark(rev uint64) bool {
	isMarked, ok := p.isMarked[rev]
	if !ok {
		e := p.v.event(eventID{rev, 0}) // nil if it has been trimmed
		isMarked = e != nil && isTemporaryComment(e.comment())
		p.isMarked[rev] = isMarked
	}
	return isMarked
}

// restatement returns the state in which a temporary value lives on, if next, the event that has replaced it,
// is the first patch of a write that repeats it.
func (p *pastReader) restatement(key string, state priorValue, next *eventRecord) (_ priorValue, ok bool) {
	if next == nil || p.ignoresRestatements || p.hasMark(next.id.Rev) {
		return state, false
	}
	write := p.v.changeAfter(p.ns, key, next.id.Rev)
	if !next.isContinuedBy(write) {
		return state, false
	}
	restated := write.newValue()
	return restated, restated.equal(state)
}

// wasKept reports whether a temporary revision was kept before a permanent write replaced its value of a key.
// next is the key's first event after it.
func (p *pastReader) wasKept(key string, rev uint64, next *eventRecord) bool {
	if rev < p.unread.Rev {
		for e := range p.v.eventsBackward(p.ns, p.unread) {
			if p.unread = e.id; e.id.Rev <= rev {
				break
			}
			if e.field("action") == actionKeep {
				p.keptIn[e.event().keptRevision()] = e.id.Rev
			}
		}
	}
	keptIn := p.keptIn[rev]
	for ; next != nil && next.id.Rev < keptIn; next = p.v.changeAfter(p.ns, key, next.id.Rev) {
		if !p.hasMark(next.id.Rev) {
			return false
		}
	}
	return keptIn != 0
}

// A restoration derives the changes of one write from past values.
type restoration struct {
	*pastReader
	target string // the namespace to write
	w      write

	neverDeletes bool // as in a copy

	expired  []string // the keys that get the value beneath a temporary one
	redacted []string // the keys that are skipped, because that value has been redacted
}

// newRestoration starts the plan of w, and records in w.resumed which of its values stay temporary.
func (v *view) newRestoration(w write, source, target string, now time.Time) *restoration {
	clear(w.resumed) // of an earlier plan
	past := v.newPastReader(source, now)
	past.ignoresRestatements = w.origin.isRestore && isRollbackComment(w.comment)
	return &restoration{pastReader: past, target: target, w: w}
}

// change returns the change that restores a past state of a key, unless the key needs none. A temporary write
// takes the past value as it is, because it has a deadline of its own.
func (r *restoration) change(key string, state priorValue) (_ change, ok bool) {
	want := forever(state)
	if r.w.revertAfter == 0 {
		want = r.lifetimeOf(key, state)
	}
	have := r.v.currentLifetime(r.target, key, r.reverts)
	isStillOn := have.isTemporary() && have.value.equal(state) && !want.equal(forever(state))
	if isStillOn && !r.ignoresRestatements { // it may have been turned on again, and must not end early
		want = temporarily(state, have.due, want.beneath)
	}
	hasExpired := !want.value.equal(state)
	if r.neverDeletes && want.beneath.Value == nil && !want.beneath.redacted { // the key keeps its own permanent value
		want.beneath = have.beneath
		if !want.isTemporary() {
			want = have
		}
	}
	if want.beneath.redacted || want.value.redacted {
		r.redacted = append(r.redacted, key)
		return change{}, false
	}
	if hasExpired {
		r.expired = append(r.expired, key)
	}
	if want.equal(have) {
		return change{}, false
	}
	if want.isTemporary() && !want.value.equal(want.beneath) {
		r.w.resumed[key] = want
	}
	return want.value.change(key), true
}

// changesAt returns changes, which restore the values of a revision, with the lifetimes of those values.
func (r *restoration) changesAt(changes []change, revisionOf func(key string) uint64) (restored []change) {
	if r.w.revertAfter != 0 {
		return changes
	}
	for _, ch := range changes {
		if ch, ok := r.change(ch.Key, r.v.stateAt(r.ns, ch.Key, revisionOf(ch.Key))); ok {
			restored = append(restored, ch)
		}
	}
	return restored
}

// wasTemporary reports whether the value that a key had at a revision was meant to end.
func (r *restoration) wasTemporary(key string, rev uint64) bool {
	state := r.v.stateAt(r.ns, key, rev)
	return !r.lifetimeOf(key, state).equal(forever(state))
}

// undeleted returns the changes with which a copy of revision rev adds the keys that were deleted only
// temporarily then. It names those that it must leave out: a client can neither encrypt nor schedule them.
func (r *restoration) undeleted(rev uint64, extras *responseExtras) (changes []change) {
	v, ns := r.v, r.ns
	var missing []string
	for live, tombstone := range joinByName(v.entries(ns, "", ""), v.records(bucketDeleted, ns, "", "")) {
		key := cmp.Or(live, tombstone).name()
		existed := live != nil && live.rev <= rev
		if existed || v.entry(r.target, key) != nil {
			continue
		}
		state := v.stateAt(ns, key, rev)
		if state.Value != nil || state.redacted || state.Revision == 0 {
			continue
		}
		switch l := r.lifetimeOf(key, state); {
		case l.beneath.Value == nil:
		case l.isTemporary() || l.beneath.change(key).isSecret():
			missing = append(missing, key)
		default:
			changes, r.expired = append(changes, l.beneath.change(key)), append(r.expired, key)
		}
	}
	if missing != nil {
		extras.Notes = append(extras.Notes, fmt.Sprintf("this lacks %s, which %s has deleted only temporarily; copy that once it is back",
			truncate(joinFirst(missing, maxNamedKeys), 500), ns))
	}
	return changes
}

// note tells the caller about the values that have expired. If the write has no other effect, that is an error.
func (r *restoration) note(hasNoEffect bool, extras *responseExtras) error {
	slices.Sort(r.expired)
	keys := truncate(joinFirst(r.expired, maxNamedKeys), 500)
	if r.expired != nil && hasNoEffect {
		return &problem{kind: errConflict, code: codeTemporaryExpired, quotesInput: true, detail: fmt.Sprintf(
			`nothing was changed, because the past value of %s was only temporary; to bring it back for a while, `+
				`add -revert, and to make it permanent, use "confman set"`, keys)}
	}
	extras.addNote(codeTemporaryExpired, r.expired,
		fmt.Sprintf("the past value of %s was only temporary, so this uses the permanent value beneath it", keys))
	return nil
}

// temporaryKeys returns the sorted keys of a namespace that are due to revert.
func (v *view) temporaryKeys(ns string) []string {
	keys := map[string]bool{}
	for r := range v.reverts(0) {
		if r.Namespace == ns {
			for _, key := range v.dueKeys(r) {
				keys[key] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(keys))
}
