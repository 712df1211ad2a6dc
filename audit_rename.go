// A rename is not an operation of its own. It is a write that creates a key, and deletes another
// with the same value. This file recognizes renames in a write and in the audit log.

package main

// A transition is what one write does to a key. A nil value means that the key does not exist.
type transition struct {
	key           string
	before, after *string
}

// findRenames returns, for each key that one write creates by a rename, the keys that it may have
// been. Equal values can be a coincidence, and for empty ones they usually are.
func findRenames(write []transition) map[string][]string {
	deleted := map[string][]string{} // by value
	for _, t := range write {
		if t.after == nil && t.before != nil && *t.before != "" {
			deleted[*t.before] = append(deleted[*t.before], t.key)
		}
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
