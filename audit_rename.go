// A rename is not an operation of its own. It is a write that creates a key, and deletes another
// with the same value. This file recognizes renames in a write and in the audit log.

package main

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"
)

// A transition is what one write does to a key. A nil value means that the key does not exist.
type transition struct {
	key           string
	before, after *string
}

// findRenames returns, for each key that one write creates by a rename, the sorted keys that it may
// have been. Equal values can be a coincidence, and for empty ones they usually are.
func findRenames(write []transition) map[string][]string {
	deleted := map[string][]string{} // by value
	for _, t := range write {
		if t.after == nil && t.before != nil && *t.before != "" {
			deleted[*t.before] = append(deleted[*t.before], t.key)
		}
	}
	for _, keys := range deleted {
		slices.Sort(keys)
	}
	renames := map[string][]string{}
	for _, t := range write {
		if t.before == nil && t.after != nil && deleted[*t.after] != nil {
			renames[t.key] = deleted[*t.after]
		}
	}
	return renames
}

// renamesBy is findRenames for changes that have not been applied yet.
func (v *view) renamesBy(ns string, changes []change) map[string][]string {
	if !mayRename(changes) {
		return nil
	}
	var write []transition
	for _, ch := range changes {
		t := transition{key: ch.Key, after: ch.Value}
		if e := v.entry(ns, ch.Key); e != nil {
			t.before = &e.Value
		}
		write = append(write, t)
	}
	return findRenames(write)
}

// mayRename reports whether changes both set and delete a key.
func mayRename(changes []change) bool {
	var sets, deletes bool
	for _, ch := range changes {
		sets = sets || ch.Value != nil
		deletes = deletes || ch.Value == nil
	}
	return sets && deletes
}

// movedValues pairs the keys that changes rename, so that each deleted key accounts for only one
// new key. It returns the old key for each new one.
func (v *view) movedValues(ns string, changes []change) map[string]string {
	renames := v.renamesBy(ns, changes)
	moved := map[string]string{}
	paired := map[string]int{} // by value
	for _, ch := range changes {
		if old := renames[ch.Key]; old != nil && paired[*ch.Value] < len(old) {
			moved[ch.Key] = old[paired[*ch.Value]]
			paired[*ch.Value]++
		}
	}
	return moved
}

// loggedRenames are the renames of one revision, except those whose value has been redacted.
type loggedRenames struct {
	candidates map[string][]string // see findRenames
	mayLackOne bool                // a deleted key has been redacted, and no created key accounts for it
}

// A renameCache memoizes the renames of the revisions of one namespace.
type renameCache map[uint64]loggedRenames

func (c renameCache) get(v *view, ns string, rev uint64) loggedRenames {
	if renames, ok := c[rev]; ok {
		return renames
	}
	var write []transition
	unpaired := 0
	for e := range v.eventsBackward(ns, revisionEnd(rev)) {
		if e.id.Rev != rev {
			break
		}
		switch ev := e.event(); {
		case !strings.HasPrefix(ev.Action, "config."):
		case !ev.Redacted.OldValue && !ev.Redacted.NewValue:
			write = append(write, transition{ev.Key, ev.OldValue, ev.NewValue})
		case ev.NewValue == nil:
			unpaired++
		case ev.OldValue == nil:
			unpaired--
		}
	}
	c[rev] = loggedRenames{findRenames(write), unpaired > 0}
	return c[rev]
}

// isCreation reports whether e, a change to a key, created it.
func (e *eventRecord) isCreation() bool { return len(e.replaced) == 0 }

// creationsAndDeletions yields the events that created or deleted a key before the revision end,
// newest first. It does not read the changes in between.
func (v *view) creationsAndDeletions(ns, key string, end uint64) iter.Seq[*eventRecord] {
	return func(yield func(*eventRecord) bool) {
	restart:
		for e := range v.walkKeyBackward(ns, key, revisionEnd(end-1), nil) {
			if e.isCreation() || e.field("action") == "config.delete" {
				if !yield(e) {
					return
				}
				continue
			}
			// Every event since the key was created added one version.
			old, _ := e.oldEntry()
			history := v.recordOrTombstone(entryKey(ns, key)).history
			first := v.searchHistory(history, func(seq uint64, _ eventID) bool { return seq >= e.history.seq-old.Version })
			if !first.isCreation() { // it has been trimmed
				return
			}
			end = first.id.Rev + 1
			goto restart
		}
	}
}

// A lineage holds the other names under which the audit log has a value of a key, because of renames.
type lineage struct {
	former []string // unused since their rename; the one that was deleted first is first
	reused []string // former names that have been written since, or that a revert will restore
	later  []string // what the key was renamed to

	// The keys that a revision has deleted with the same value, if there are several. At most one is a former name.
	ambiguous []string

	hasCurrent bool // the current value of the key was stored under a former name
}

// lineage follows the renames of a key. It cannot follow one whose value has been redacted, and does
// not follow one that has several candidates, because a redaction would destroy the history of other settings.
func (v *view) lineage(ns, key string) (l lineage) {
	renames := renameCache{}
	var creations []*eventRecord // to follow
	for e := range v.creationsAndDeletions(ns, key, latestRevision) {
		if e.event().Redacted.NewValue { // so are all older ones
			break
		}
		if e.isCreation() {
			creations = append(creations, e)
			continue
		}
		for name, old := range renames.get(v, ns, e.id.Rev).candidates {
			if _, found := slices.BinarySearch(old, key); found {
				l.later = append(l.later, name)
			}
		}
	}

	current := v.valueOrEmpty(ns, key)
	reverts := revertCache{}
	deletedAt := map[string]uint64{} // by former name that is unused
	isFollowed := map[eventID]bool{}
	for i := 0; i < len(creations); i++ {
		e := creations[i]
		if isFollowed[e.id] {
			continue
		}
		isFollowed[e.id] = true
		created := e.event()
		logged := renames.get(v, ns, e.id.Rev)
		candidates := logged.candidates[created.Key]
		if len(candidates) > 1 || logged.mayLackOne {
			l.ambiguous = append(l.ambiguous, candidates...)
			continue
		}
		for _, name := range candidates {
			if v.modRevision(ns, name) == e.id.Rev && !v.isDueBack(ns, name, created.Key, reverts) {
				deletedAt[name] = e.id.Rev
				l.hasCurrent = l.hasCurrent || *created.NewValue == current
			} else {
				l.reused = append(l.reused, name)
			}
			for earlier := range v.creationsAndDeletions(ns, name, e.id.Rev) {
				creations = append(creations, earlier) // the key existed, so this is not a deletion
				break
			}
		}
	}

	delete(deletedAt, key)
	l.former = slices.SortedFunc(maps.Keys(deletedAt), func(a, b string) int {
		return cmp.Or(cmp.Compare(deletedAt[a], deletedAt[b]), cmp.Compare(a, b))
	})
	l.reused = withoutStrings(uniqueStrings(l.reused), append([]string{key}, l.former...))
	l.ambiguous = withoutStrings(uniqueStrings(l.ambiguous), slices.Concat([]string{key}, l.former, l.reused))
	l.later = withoutStrings(uniqueStrings(l.later), slices.Concat(l.former, l.reused, l.ambiguous))
	slices.Sort(l.reused)
	slices.Sort(l.ambiguous)
	slices.Sort(l.later)
	return l
}

// isDueBack reports whether pending reverts will undo the rename of one key to another. After a
// redaction of the old name they would only delete the new one, and the setting would be lost.
func (v *view) isDueBack(ns, from, to string, cache revertCache) bool {
	latest := priorValue{Revision: v.modRevision(ns, to), Value: new("")}
	isRestored := v.entry(ns, from) == nil && cache.get(v, v.modRevision(ns, from)).covers(from)
	return isRestored && v.permanentValue(to, latest, cache).Value == nil
}
