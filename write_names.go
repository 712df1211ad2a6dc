// This file warns about the names of the keys that a write adds. It only advises: the write goes
// ahead, and a concurrent one can cause a clash that neither reports.

package main

import (
	"fmt"
	"maps"
	"slices"
)

// noteClashes is the step of the write path that adds clashNotes.
func (s *server) noteClashes(p *pendingWrite) error {
	if p.cmd.Changes == nil {
		return nil
	}
	notes, err := inView(s.store, func(v *view) responseExtras { return v.clashNotes(p.cmd) })
	p.notes.addNotes(notes)
	return err
}

// clashNotes warns about the keys that a command would leave unusable as variables, or in a
// document.
func (v *view) clashNotes(cmd *command) (notes responseExtras) {
	isSet := map[string]bool{} // by changed key
	var added, names []string
	var addedValues []change
	for _, ch := range cmd.Changes {
		isSet[ch.Key] = ch.Value != nil
		if exists := v.get(bucketEntries, entryKey(cmd.NS, ch.Key)) != nil; exists != isSet[ch.Key] {
			names = append(names, envName(ch.Key))
			if !exists {
				added = append(added, ch.Key)
			}
			if !exists && *ch.Value != "" {
				addedValues = append(addedValues, ch)
			}
		}
	}
	if names == nil {
		return notes
	}

	before := newKeySet(slices.Values([]string{}))
	for r := range v.entriesByVariable(cmd.NS, names) {
		before.exists[r.name()] = true
		before.names.add(r.name())
	}
	var keys, pairs []string
	collisions := before.namesAfter(cmd.Changes).collisions
	for _, name := range slices.Sorted(maps.Keys(collisions)) {
		pair := collisions[name]
		keys, pairs = append(keys, pair[:]...), append(pairs, fmt.Sprintf("%s and %s (%s)", pair[0], pair[1], name))
	}
	notes.addNote(codeVariableCollision, keys,
		"keys that share a variable name can be read as files, but not as variables: "+joinKeys(pairs))
	secrets := v.plaintextForSecrets(cmd.NS, addedValues, cmd.Changes)
	keys = nil
	for _, key := range slices.Sorted(maps.Keys(secrets)) {
		keys = append(keys, key, secrets[key])
	}
	notes.addNote(codeVariableCollision, keys, "not encrypted, although a secret has the same variable name: "+
		describeSecretKeys(secrets)+"; to replace a secret, encrypt the value and use the secret's spelling")

	parents := v.parentValues(cmd.NS, added, isSet)
	notes.addNote(codeValueAndParent, parents,
		"keys that are both a value and a parent cannot be written to a file; delete or rename "+joinKeys(parents))
	return notes
}

// parentValues returns the keys that adding some makes both a value and a parent. isSet holds
// whether each key that the same write changes will exist.
func (v *view) parentValues(ns string, added []string, isSet map[string]bool) (parents []string) {
	for _, key := range added {
		for parent := range keyAncestors(key) {
			if set, changes := isSet[parent]; set || !changes && v.record(bucketEntries, entryKey(ns, parent)) != nil {
				parents = append(parents, parent)
			}
		}
		for r := range v.entries(ns, key+"/", "") {
			if set, changes := isSet[r.name()]; set || !changes {
				parents = append(parents, key)
				break
			}
		}
	}
	slices.Sort(parents)
	return slices.Compact(parents)
}
