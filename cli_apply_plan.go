// This file compares a file of "confman apply" with its namespace, and derives the write that makes
// them match.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A plan is the set of changes that makes a namespace match its file.
type plan struct {
	namespaceFile
	existing       map[string]typedValue // current settings, by key
	desired        map[string]typedValue // settings after the change, by key
	current        namespaceData         // the source of existing
	differences    []difference
	restated       []change         // without differences, what -now repeats
	missingSecrets []string         // placeholders in the file that match no stored secret
	deleted        []string         // keys
	unmanaged      []string         // the keys whose values the file does not state
	programs       []runningProgram // the result of programsBeforeChange
}

// compare returns the plan that turns existing, which it may modify, into the file's settings.
func (f namespaceFile) compare(existing map[string]typedValue) (p plan, err error) {
	p = plan{namespaceFile: f, existing: existing}
	if err := checkNewKeys(len(f.settings), len(existing)); err != nil {
		return p, fmt.Errorf("%s: %w", f.name, err)
	}
	keys := indexValues(existing)
	if f.format == formatEnv {
		p.desired, err = f.resolveVariables(keys)
		dropTypes(existing, p.desired)
	} else {
		p.desired, err = f.resolveDocument(existing)
	}
	if err != nil {
		return p, err
	}
	if err := p.resolveSecrets(); err != nil {
		return p, err
	}
	for _, key := range slices.Sorted(maps.Keys(p.desired)) {
		if err := checkDecrypted(key, p.desired[key].Value, existing[key].Value); err != nil {
			return p, fmt.Errorf("%s: %s", f.name, asProblem(err).detail)
		}
	}
	p.resolveRecipients()
	p.resolveOmitted(keys)

	p.differences = diffValues(existing, p.desired)
	if f.format == formatEnv {
		var changes []change
		for _, d := range p.differences {
			changes = append(changes, d.change())
		}
		if err := keys.newCollisions(changes).check(); err != nil {
			return p, fmt.Errorf("%s: %s", f.name, asProblem(err).detail)
		}
	}
	return p, nil
}

// dropTypes makes existing comparable with the values of a .env file, which cannot express types. It first
// reads those as a null or a boolean, where one is stored.
func dropTypes(existing, desired map[string]typedValue) {
	for key, old := range existing {
		v, isListed := desired[key]
		isAsExported := v.Value == "" || v.Value == old.Value
		switch {
		case !isListed:
		case old.isNull() && isAsExported:
			desired[key] = old
		default:
			desired[key] = typedValue{Value: respellBool(old, v.Value)}
		}
		if !old.isNull() {
			existing[key] = typedValue{Value: old.Value}
		}
	}
}

// resolveVariables returns the settings of a .env file by key.
func (f namespaceFile) resolveVariables(keys *keyIndex) (map[string]typedValue, error) {
	if err := keys.collisions().check(); err != nil {
		return nil, fmt.Errorf("%s: %s", f.ns, asProblem(err).detail)
	}
	values, nameOf := map[string]typedValue{}, map[string]string{}
	for _, s := range f.settings {
		key, _ := keys.find(s.name, byVariable, nil) // only a collision is ambiguous
		key = cmp.Or(key, s.name)
		if other, dup := nameOf[key]; dup && values[key].Value != s.value {
			return nil, fmt.Errorf("%s: %s and %s both refer to the key %s; remove one", f.name, other, s.name, key)
		}
		values[key], nameOf[key] = typedValue{Value: s.value}, s.name
	}
	return values, nil
}

// resolveDocument returns the settings of any other file by key. No format can express every key
// and type, so a stored key counts as unchanged if the file has exactly what exporting it yields.
func (f namespaceFile) resolveDocument(existing map[string]typedValue) (map[string]typedValue, error) {
	separators := "/"
	if f.format == formatProperties {
		separators = ".["
	}
	descendants := map[string]int{} // how many of the file's names are below a name
	for name := range f.values {
		for i, c := range name {
			if strings.ContainsRune(separators, c) {
				descendants[name[:i]]++
			}
		}
	}

	values := map[string]typedValue{}
	maps.Copy(values, f.values)
	for _, key := range slices.Sorted(maps.Keys(existing)) {
		old := existing[key]
		name := key
		if _, isListed := f.values[key]; !isListed && f.format == formatProperties {
			name = propertyName(strings.Split(key, "/"))
		}
		if _, isTaken := existing[name]; isTaken && name != key {
			continue
		}

		if v, isListed := values[name]; isListed {
			switch {
			case v == old:
			case isEncrypted(old.Value), v.Type == "string" && old.Type == typeText:
				v.Type = old.Type
			case maps.Equal(f.exported(key, old), map[string]typedValue{name: v}):
				v = old
			case f.format == formatProperties && checkType(v.Value, old.Type) == nil:
				v.Type = old.Type
			}
			delete(values, name)
			values[key] = v
			continue
		}

		isPlainJSON := !isEncrypted(old.Value) && old.Type == "json"
		if !isPlainJSON || descendants[name] == 0 {
			continue
		}
		leaves := f.exported(key, old) // one stored object or array is several names in the file
		isIntact := len(leaves) == descendants[name]
		for leaf, v := range leaves {
			isIntact = isIntact && values[leaf] == v
		}
		if isIntact {
			for leaf := range leaves {
				delete(values, leaf)
			}
			values[key] = old
		}
	}
	return values, f.checkDisplacedSecrets(existing, descendants)
}

// exported returns what one key reads as after an export in the file's format, or nil if the format
// cannot hold it.
func (f namespaceFile) exported(key string, v typedValue) map[string]typedValue {
	b, err := renderDocument(f.format, map[string]typedValue{key: v})
	if err != nil {
		return nil
	}
	values, _, _ := parseDocument(f.format, b, 0)
	return values
}

// checkDisplacedSecrets returns an error if the file needs the place of a secret, as an ancestor or
// a descendant of one of its keys.
func (f namespaceFile) checkDisplacedSecrets(existing map[string]typedValue, descendants map[string]int) error {
	for _, key := range slices.Sorted(maps.Keys(existing)) {
		if !isEncrypted(existing[key].Value) {
			continue
		}
		isDisplaced := f.format != formatProperties && descendants[key] > 0
		for ancestor := range keyAncestors(key) {
			_, isValue := f.values[ancestor]
			isDisplaced = isDisplaced || isValue
		}
		if isDisplaced {
			return fmt.Errorf(`%s has a value above or below the secret %s; write %s there, or run "confman rm %s %s"`,
				f.name, key, redactedValue, f.ns, shellArgs(key))
		}
	}
	return nil
}

// resolveSecrets replaces the file's placeholders with the stored secrets and passwords.
func (p *plan) resolveSecrets() error {
	var overwritten []string
	stored := namespaceData{entries: map[string]entry{}}
	for key, v := range p.existing {
		stored.entries[key] = entry{Key: key, Value: v.Value}
	}
	predecessor := predecessors(stored.entries)
	for _, key := range slices.Sorted(maps.Keys(p.desired)) {
		value, old := p.desired[key].Value, p.existing[key]
		isSecret := isEncrypted(old.Value)
		involvesSecret := isSecret || isEncrypted(value)
		switch {
		case value == redactedValue && isHiddenInExport(key, old.Value):
			p.desired[key], p.unmanaged = old, append(p.unmanaged, key)
		case value == redactedValue:
			p.missingSecrets = append(p.missingSecrets, key)
		case value != old.Value && involvesSecret:
			overwritten = append(overwritten, key)
		case !isSecret && isEncrypted(predecessor(key).Value): // another spelling of a secret
			overwritten = append(overwritten, predecessor(key).Key)
		}
	}
	if overwritten != nil {
		return fmt.Errorf(`%s: a file cannot set secrets: %s; write %s for %s and run "confman set %s -secret %s"`,
			p.name, strings.Join(overwritten, ", "), redactedValue, overwritten[0], p.ns, shellArgs(overwritten[0]))
	}
	return nil
}

// resolveRecipients keeps a stored AGE_RECIPIENTS. A file can supply only the first one.
func (p *plan) resolveRecipients() {
	old, isStored := p.existing[recipientsKey]
	v, isListed := p.desired[recipientsKey]
	listed := splitRecipients(v.Value)
	switch {
	case isStored:
		p.desired[recipientsKey], p.unmanaged = old, append(p.unmanaged, recipientsKey)
		stored := splitRecipients(old.Value)
		if isListed && len(withoutStrings(listed, stored))+len(withoutStrings(stored, listed)) > 0 {
			p.notef(`%s differs from the stored list, which is kept; use "confman share" and "confman unshare"`, recipientsKey)
		}
	case isListed:
		p.desired[recipientsKey] = typedValue{strings.Join(listed, " "), v.Type}
	}
}

// resolveOmitted deletes the keys that the file omits, and names those that it keeps instead.
func (p *plan) resolveOmitted(keys *keyIndex) {
	var secrets, shadowed, rules, spared []string
	for _, key := range slices.Sorted(maps.Keys(p.existing)) {
		if _, isListed := p.desired[key]; isListed {
			continue
		}
		// HTTP_PROXY hides http_proxy from "confman get", so a .env file deletes the two together.
		visible := keys.owner(envName(key))
		isShadowed := p.format == formatEnv && visible != key
		_, isVisibleListed := p.desired[visible]
		isVisibleKept := isVisibleListed || isEncrypted(p.existing[visible].Value)
		switch {
		case isEncrypted(p.existing[key].Value):
			secrets = append(secrets, key)
		case p.ns == namesNamespace && decidesRecipients(key):
			rules = append(rules, key)
		case p.format == formatEnv && mayBeOmitted(key):
			spared = append(spared, key)
		case isShadowed && isVisibleKept:
			shadowed = append(shadowed, key)
			p.notef(`%s is not listed, but is kept along with %s; list it, or run "confman rm %s %s"`, key, visible, p.ns, shellArgs(key))
		default:
			p.deleted = append(p.deleted, key)
		}
	}
	if secrets != nil {
		p.notef(`secrets that are not listed are kept: %s; list each as %s, or run "confman rm %s %s"`,
			strings.Join(secrets, ", "), redactedValue, p.ns, shellArgs(secrets[0]))
	}
	if rules != nil {
		p.notef(`sharing rules that are not listed are kept: %s; "confman unshare -always" removes one`, joinKeys(rules))
	}
	if spared != nil {
		p.notef(`a .env file does not delete keys outside ASCII, so these are kept: %s; add them to the file, or run "confman rm %s %s"`,
			joinKeys(spared), p.ns, keyArgs(spared))
	}
	for _, key := range slices.Concat(secrets, shadowed, rules, spared) {
		p.desired[key], p.unmanaged = p.existing[key], append(p.unmanaged, key)
	}
}

func (p *plan) notef(format string, args ...any) {
	p.notes = append(p.notes, p.name+": "+fmt.Sprintf(format, args...))
}

// holdsRules reports whether the namespace holds validation rules, before or after the change.
func (p plan) holdsRules() bool {
	_, hasRules := p.existing[rulesKey]
	_, willHaveRules := p.desired[rulesKey]
	return hasRules || willHaveRules
}

// warnPlaintextPasswords warns about new values that look like passwords, because anyone with
// access to the file can read them.
func (p plan) warnPlaintextPasswords() {
	if p.holdsRules() { // a rule for a password is not a password
		return
	}
	var names []string
	for _, d := range p.differences {
		hasNewValue := d.To != nil && d.To.Value != redactedValue
		if hasNewValue && looksLikePassword(d.Key, d.To.Value) {
			names = append(names, d.Key)
		}
	}
	if names != nil {
		warnf(`%s seems to contain passwords: %s; run "confman set %s -secret %s" and write %s in its place`,
			p.name, strings.Join(names, ", "), p.ns, shellArgs(names[0]), redactedValue)
	}
}

// checkSecrets returns an error if the file has placeholders for secrets that do not exist.
func (p plan) checkSecrets() error {
	if p.missingSecrets == nil {
		return nil
	}
	return fmt.Errorf(`missing secrets in %s: %s; run "confman set %[1]s -secret %[3]s", or if it is not one, write its value in the file`,
		p.ns, strings.Join(p.missingSecrets, ", "), shellArgs(p.missingSecrets[0]))
}

// checkTruncation returns an error if the file looks truncated, in which case the keys that it
// omits must not be deleted without review.
func (p plan) checkTruncation() error {
	deleted := len(p.deleted)
	if deleted == 0 {
		return nil
	}
	if p.lacksNewline {
		return fmt.Errorf("%s may be truncated: it has no final newline and omits %s; add the newline or use -delete",
			p.name, truncate(strings.Join(p.deleted, ", "), 200))
	}

	if len(p.desired) >= len(p.existing) { // it adds as many keys as it drops, as in a rename
		return nil
	}
	deletable := 0
	for key, v := range p.existing {
		if !isEncrypted(v.Value) && key != recipientsKey {
			deletable++
		}
	}
	isOneOfTwo := deleted == 1 && deletable == 2
	if 2*deleted < deletable || isOneOfTwo {
		return nil
	}
	return fmt.Errorf("%s may be truncated: it omits %d of the %d settings in %s; use -delete to delete them",
		p.name, deleted, deletable, p.ns)
}

// request returns the write that applies the plan, and notes about it.
func (p plan) request() (w writeRequest, notes []string) {
	w = writeRequest{ns: p.ns, changes: p.restated, ifMatch: &p.current.version}
	for _, d := range p.differences {
		ch := d.change()
		if d.To != nil && p.format == formatEnv {
			var note string
			old := p.current.entries[d.Key]
			if ch.Type, note = inheritType(d.Key, typedValue{old.Value, old.Type}, d.To.Value); note != "" {
				notes = append(notes, note)
			}
		}
		w.changes = append(w.changes, ch)
	}
	if p.format != formatEnv {
		notes = parsedFile{values: p.desired}.sharedVariableNotes(slices.Collect(maps.Keys(p.desired)), p.existing)
	}
	return w, notes
}
