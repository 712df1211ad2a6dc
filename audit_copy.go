// This file implements ?from, which copies keys from another namespace, or restores an earlier state of the
// same one. audit_history.go computes past states.

package main

import (
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// A copyRequest is a request with ?from.
type copyRequest struct {
	*request
	source    reference
	desired   nsRevision // source, resolved
	keys      []string   // nil for all
	prune     bool       // it also deletes the keys that the source lacks
	overrides map[string]*string
	unread    map[string]jsontext.Value // see parseOverrides
}

// copyFrom copies keys into a namespace from the reference in ?from: the keys named by ?key, or all
// of them. PUT also deletes keys that the source lacks. With PATCH, the body may override
// individual values.
func (s *server) copyFrom(req *request) (err error) {
	c := copyRequest{request: req, keys: req.query["key"], prune: req.r.Method == http.MethodPut}
	if c.source, err = c.refParam("from"); err != nil {
		return err
	}
	rev, err := s.resolve(req, c.source)
	if err != nil {
		return err
	}
	c.desired = nsRevision{c.source.ns, rev}
	if c.overrides, c.unread, err = c.parseOverrides(); err != nil {
		return err
	}

	w := c.newWrite()
	w.isTransfer, w.isCopy = true, !c.prune
	w.mayAddTwins = c.replacesAll() // it ends with the source's keys, even if it takes several revisions
	w.origin = valueOrigin{ns: c.source.ns, overrides: c.overrides, isRestore: c.isRestore() && !c.hasBody()}
	w.restates, w.resumed = c.restates, map[string]lifetime{}
	if c.isRestore() || c.keys != nil { // another namespace as a whole is like a file
		w.decides = everyKey
	}
	return c.updateKeys(w, func(v *view) (_ []change, extras responseExtras, _ error) {
		changes, redacted, err := c.sourceChanges(v, w, &extras)
		if err == nil {
			changes, err = c.amend(v, w, changes, redacted, &extras)
		}
		return changes, extras, err
	})
}

func (c copyRequest) isRestore() bool { return c.source.ns == c.ns }

func (c copyRequest) replacesAll() bool { return c.prune && c.keys == nil }

func (c copyRequest) isOverridden(key string) bool {
	_, ok := c.overrides[key]
	return ok
}

// restates is the keyMatcher of a copy.
func (c copyRequest) restates(v *view, key string) bool {
	if c.isOverridden(key) {
		return c.overrides[key] != nil
	}
	isSelected := c.keys == nil || slices.Contains(c.keys, key)
	isAffected := c.prune || v.entry(c.ns, key) != nil
	return isSelected && isAffected && v.hasSameValue(key, nsRevision{c.ns, latestRevision}, c.desired)
}

// sourceChanges returns the changes that follow from the source alone, and the keys that it skips because their
// values were redacted.
func (c copyRequest) sourceChanges(v *view, w write, extras *responseExtras) (changes []change, redacted []string, err error) {
	if err := v.checkCopySource(c.source, c.keys, c.ns); err != nil {
		return nil, nil, err
	}
	if c.replacesAll() {
		if err := v.checkExistedAt(c.desired, c.ns); err != nil {
			return nil, nil, err
		}
	}
	changes, redacted, extras.Next, err = v.copyChanges(nsRevision{c.ns, latestRevision}, c.desired, c.keys, c.query.Get("start"), c.prune)
	if err != nil {
		return nil, nil, err
	}
	past := v.newRestoration(w, c.source.ns, c.ns, c.s.node.clock.now())
	past.neverDeletes = !c.prune
	if changes, err = c.withLifetimes(v, past, changes, extras); err != nil {
		return nil, nil, err
	}

	redacted = append(redacted, past.redacted...)
	if err := checkRedactedProposal(w, redacted); err != nil {
		return nil, nil, err
	}
	if extras.Next != "" && !c.query.Has("start") {
		return nil, nil, errWriteTooLarge
	}
	return changes, redacted, nil
}

// withLifetimes adds to changes the temporary values that the copy repeats, and keeps each past value from
// outlasting its deadline.
func (c copyRequest) withLifetimes(v *view, past *restoration, changes []change, extras *responseExtras) ([]change, error) {
	rev, isTemporary := c.desired.rev, past.w.revertAfter != 0
	candidates := v.temporaryKeys(c.ns)
	if past.ignoresRestatements {
		candidates = uniqueStrings(candidates, c.keys)
	}
	repeated := v.repeatedValues(c.ns, candidates, changes, func(key string) bool {
		isInBatch := key >= c.query.Get("start") && (extras.Next == "" || key < extras.Next)
		hasOwnDeadline := isTemporary && c.keys == nil && past.wasTemporary(key, rev)
		return isInBatch && !hasOwnDeadline && c.restates(v, key)
	})
	if past.w.decides != nil {
		changes, repeated = append(changes, repeated...), nil
	}

	if isPast := c.isRestore() || rev < v.namespaceRevision(c.source.ns); isPast {
		changes = slices.DeleteFunc(changes, func(ch change) bool { return c.isOverridden(ch.Key) && c.overrides[ch.Key] == nil })
		changes = past.changesAt(changes, func(string) uint64 { return rev })
	}
	if !c.isRestore() && c.keys == nil && !c.prune && !isTemporary {
		changes = append(changes, past.undeleted(rev, extras)...)
	}
	hasNoEffect := len(changes)+len(c.overrides) == 0 && !c.query.Has("start")
	return append(changes, repeated...), past.note(hasNoEffect, extras)
}

// amend applies the overrides to the result of sourceChanges, and leaves out what a copy must not change.
func (c copyRequest) amend(v *view, w write, changes []change, redacted []string, extras *responseExtras) ([]change, error) {
	overridden, unknown, err := c.overrideChanges(v, c.desired, c.overrides)
	if err != nil {
		return nil, err
	}
	changes = slices.DeleteFunc(changes, func(ch change) bool { return c.isOverridden(ch.Key) })
	if c.isRestore() {
		changes = v.skipDeclassified(reference{c.ns, fmt.Sprint(c.desired.rev)}, changes, extras)
	}
	var notes []string
	if c.keys == nil {
		changes, notes = v.skipRecipients(c.ns, c.source.ns, changes, "name it explicitly to change it")
	}
	extras.Notes = slices.Concat(notes, extras.Notes, redactedNotes(slices.DeleteFunc(redacted, c.isOverridden)))
	extras.addNotes(c.restoredSecretNotes(v, c.source, changes))
	extras.addNote(codeOverrideIgnored, unknown,
		fmt.Sprintf("ignored the overrides of keys that %s does not have: %s; check the spelling", c.source, joinKeys(unknown)))
	ignored := slices.Sorted(maps.Keys(c.unread))
	extras.addNote(codeOverrideIgnored, ignored, "ignored the overrides of "+joinKeys(ignored)+"; only PATCH takes overrides")

	changes = slices.Concat(changes, overridden)
	for _, ch := range overridden {
		if !ch.isSecret() && !w.resumed[ch.Key].value.equal(ch.state()) { // a secret may be the past value, encrypted again
			delete(w.resumed, ch.Key)
		}
	}
	if c.query.Has("replace-empty") {
		changes = v.withoutEmptyParents(c.ns, changes, extras)
	}
	if c.isRestore() {
		return changes, nil
	}
	if w.isDryRun() && !c.prune {
		c.noteSpellings(v, changes, extras)
	}
	return changes, v.checkCopyStaysTemporary(w, c.desired, c.ns, changes, extras)
}

// repeatedValues returns a change that repeats the current value of each selected key, unless changes have it.
func (v *view) repeatedValues(ns string, keys []string, changes []change, isSelected func(key string) bool) (repeated []change) {
	isChanged := keysOf(changes)
	for _, key := range keys {
		if !isChanged(v, key) && isSelected(key) {
			repeated = append(repeated, v.stateAt(ns, key, latestRevision).change(key))
		}
	}
	return repeated
}

// parseOverrides parses the body of a copy. PUT accepts any body and uses none, so its fields are
// returned as unread.
func (c *request) parseOverrides() (overrides map[string]*string, unread map[string]jsontext.Value, err error) {
	if c.r.Method == http.MethodPut {
		json.Unmarshal(c.rawBody, &unread)
	} else if c.hasBody() {
		err = c.decodeBody(&overrides)
	}
	return overrides, unread, err
}

// withoutEmptyParents keeps the changes of a copy from leaving an empty key above others, which no
// file can hold. It deletes such a key in ns, and does not copy one above keys that ns has.
func (v *view) withoutEmptyParents(ns string, changes []change, extras *responseExtras) []change {
	changes = slices.DeleteFunc(changes, func(ch change) bool {
		setsEmpty := ch.Value != nil && typedValue{*ch.Value, ch.Type}.isEmptyParent()
		addsEmpty := setsEmpty && v.entry(ns, ch.Key) == nil
		return addsEmpty && v.keysBelow(ns, ch.Key) != nil
	})
	changes, notes := deleteEmptyParents(changes, func(key string) typedValue { return v.value(ns, key) })
	extras.Notes = append(extras.Notes, notes...)
	return changes
}

// keysBelow returns the descendants of a key.
func (v *view) keysBelow(ns, key string) (keys []string) {
	for r := range v.entries(ns, key+"/", "") {
		keys = append(keys, r.name())
	}
	return keys
}

// noteSpellings tells a client which keys it should write in place of those that a copy would add.
func (c copyRequest) noteSpellings(v *view, changes []change, extras *responseExtras) {
	var keys, pairs []string
	for _, ch := range changes {
		if stored := v.otherSpelling(ch.Key, c.desired, nsRevision{c.ns, latestRevision}); stored != nil {
			keys, pairs = append(keys, ch.Key, stored.name()), append(pairs, ch.Key+" as "+stored.name())
		}
	}
	extras.addNote(codeOtherSpelling, keys, fmt.Sprintf("%s has these settings in another spelling: %s", c.ns, joinKeys(pairs)))
}

// checkCopySource returns a 404 unless source can be copied to the namespace target. The source
// namespace must exist, or have existed if the reference is to the past, and each key must have
// existed in the source or the target.
func (v *view) checkCopySource(source reference, keys []string, target string) error {
	ns := source.ns
	if err := v.checkNamespaceExisted(ns); err != nil {
		return err
	}
	if v.namespace(ns).Deleted && !source.isPast() {
		return noNamespaceError("there is no namespace %s any more; use from=%s@-1d to copy its keys from a day ago", ns, ns)
	}
	for _, key := range keys {
		if v.modRevision(ns, key) != 0 || v.modRevision(target, key) != 0 {
			continue
		}
		advice := cmp.Or(sectionAdvice(key, slices.Values(v.keysBelow(ns, key))), "check the spelling")
		if ns == target {
			return asMissingKey(errNotFound.quotef("%s never had a key %s; %s", ns, truncate(key, 100), advice))
		}
		return asMissingKey(errNotFound.quotef("neither %s nor %s ever had a key %s; %s", ns, target, truncate(key, 100), advice))
	}
	return nil
}

// checkExistedAt refuses a state from before its namespace first existed. To replace the namespace target
// with that would delete every setting, and the user has probably mistaken the time.
func (v *view) checkExistedAt(state nsRevision, target string) error {
	entries, err := v.entriesAt(state.ns, "", "", state.rev)
	if err != nil {
		return err
	}
	for range entries {
		return nil
	}
	n := v.namespace(state.ns)
	if n.Trimmed.Rev != 0 && n.Trimmed.Rev <= state.rev {
		return nil
	}
	var first uint64
	for e := range v.eventsBackward(state.ns, v.firstKeyEvent(n)) {
		if action := e.field("action"); strings.HasPrefix(action, "config.") || action == "namespace.set" {
			first = e.id.Rev
		}
	}
	if first != 0 && first <= state.rev {
		return nil
	}
	since := fmt.Sprintf("its first revision is %d", first)
	if n.Trimmed.Rev != 0 {
		since = fmt.Sprintf("its history starts at revision %d", n.Trimmed.Rev)
	}
	return errConflict.errorf(`nothing was changed, because %s did not exist yet, and %s; `+
		`choose a later time, or use "confman rm" to empty %s`, state.ns, since, target)
}

// firstKeyEvent returns the oldest event about a key of a namespace, or else its last event. It does not
// walk the whole history.
func (v *view) firstKeyEvent(n *namespace) eventID {
	first := n.LastEvent
	for _, bucket := range [][]byte{bucketEntries, bucketDeleted} {
		for r := range v.records(bucket, n.Path, "", "") {
			if e := v.searchHistory(r.history, func(uint64, eventID) bool { return true }); e != nil && e.id.before(first) {
				first = e.id
			}
		}
	}
	return first
}

// copyChanges returns the changes that turn one state into another, limited to keys if that is not
// nil. Deletions are included only if prune is set. It begins at the key start and stops at the
// limits of one write; next is the first key that did not fit, or empty.
//
// A key whose value in to was redacted is skipped and listed in redacted. If keys names it, the
// transaction is aborted with a 410.
func (v *view) copyChanges(from, to nsRevision, keys []string, start string, prune bool) (changes []change, redacted []string, next string, err error) {
	prefix := ""
	if len(keys) > 0 {
		prefix = commonPrefix(slices.Min(keys), slices.Max(keys))
	}
	diffs, err := v.diff(from, to, prefix, start, func(r *record) {
		if keys == nil {
			redacted = append(redacted, r.name())
		} else if slices.Contains(keys, r.name()) {
			abortOn(redactedError(r.name(), r.rev))
		}
	})
	if err != nil {
		return nil, nil, "", err
	}
	size := 0
	for d := range diffs {
		if keys != nil && !slices.Contains(keys, d.Key) {
			continue
		}
		isDeletion := d.To == nil
		if isDeletion && !prune {
			continue
		}

		if d.From != nil {
			size += len(d.From.Value)
		}
		if d.To != nil {
			size += len(d.To.Value)
		}
		if size > maxChangedBytes || len(changes) == maxChanges {
			return changes, redacted, d.Key, nil
		}
		changes = append(changes, d.change())
	}
	return changes, redacted, "", nil
}

// overrideChanges returns a change for each override that has a value, and the overrides whose keys
// the source lacks. A value takes the source's type if it is valid for it, and is a string
// otherwise.
func (c *request) overrideChanges(v *view, source nsRevision, overrides map[string]*string) (changes []change, unknown []string, _ error) {
	for _, key := range slices.Sorted(maps.Keys(overrides)) {
		value := overrides[key]
		r, err := v.recordAt(source.ns, key, source.rev)
		switch {
		case err != nil:
			return nil, nil, err
		case value == nil && r != nil:
			continue
		case value == nil && key == recipientsKey: // clients exclude the list without looking
			continue
		case r == nil:
			unknown = append(unknown, key)
			continue
		}
		typ := "string"
		if !r.redacted && checkType(*value, r.entry().Type) == nil {
			typ = r.entry().Type
		}
		if err := c.checkValue(*value, typ); err != nil {
			return nil, nil, asProblem(err).inField(key)
		}
		changes = append(changes, change{key, value, typ})
	}
	return changes, unknown, nil
}
