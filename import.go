// This file implements ?format, which reads and writes a namespace as a file in an explicit format,
// and the rules that make it safe to import a file again. "confman import" and "confman export"
// (cli_import.go) share them. The formats themselves are in document.go and envfile.go.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"

	"github.com/go-json-experiment/json"
)

// formatTyped is a file that has already been parsed, and whose secrets have been encrypted: a JSON
// object of typedFields by key. No other format can hold every key and type. It is write-only.
const formatTyped fileFormat = "typed"

type typedField struct {
	Value *string `json:"value"`
	Type  string  `json:"type,omitzero"` // the default is string
}

// marshalTyped encodes values in formatTyped.
func marshalTyped(values map[string]typedValue) ([]byte, error) {
	fields := map[string]typedField{}
	for key, v := range values {
		if v.Type == "string" {
			v.Type = ""
		}
		fields[key] = typedField{&v.Value, v.Type}
	}
	return json.Marshal(fields)
}

func parseTyped(b []byte) (map[string]typedValue, error) {
	const hint = `send JSON such as {"pool/max":{"value":"20","type":"number"}}`
	var fields map[string]typedField
	if msg := decodeStrict(b, &fields); msg != "" {
		return nil, errBadRequest.quotef("invalid request body: %s; %s", msg, hint)
	}
	values := map[string]typedValue{}
	for key, field := range fields {
		if field.Value == nil {
			return nil, errBadRequest.quotef("%q has no value; %s", truncate(key, 100), hint)
		}
		values[key] = typedValue{*field.Value, cmp.Or(field.Type, "string")}
	}
	return values, nil
}

// A parsedFile is a file that is to be imported.
type parsedFile struct {
	format fileFormat
	values map[string]typedValue // by key; in formatEnv, by name and without types
	notes  []string
}

// parseFile parses a file in any format. document is as for parseDocument. The error is a problem.
func parseFile(format fileFormat, b []byte, document int) (f parsedFile, err error) {
	f = parsedFile{format: format, values: map[string]typedValue{}}
	switch {
	case document > 1 && (format == formatEnv || format == formatTyped):
		return f, errBadRequest.errorf("there is no document %d; this format holds only one", document)
	case format == formatEnv:
		var settings []setting
		settings, f.notes, err = parseEnvFile(b)
		for _, s := range settings {
			f.values[s.name] = typedValue{Value: s.value}
		}
	case format == formatTyped:
		f.values, err = parseTyped(b)
	default:
		f.values, f.notes, err = parseDocument(format, b, document)
	}
	if err != nil {
		return f, err
	}
	if len(f.values) == 0 {
		return f, errNoKeys
	}
	for key := range f.values {
		if err := checkKey(key); err != nil {
			return f, err
		}
	}
	return f, nil
}

// resolve returns a copy of the file that is indexed by key and fully typed. In a .env file, the
// variable name of a stored key refers to that key, which keeps its type if it can.
func (f parsedFile) resolve(stored map[string]typedValue) (parsedFile, error) {
	out := parsedFile{f.format, map[string]typedValue{}, slices.Clone(f.notes)}
	if f.format != formatEnv {
		maps.Copy(out.values, f.values)
		return out, nil
	}
	keys, nameOf := newKeySet(maps.Keys(stored)), map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(f.values)) {
		key, err := keys.resolve(name)
		if err != nil {
			return out, errConflict.quotef("%v", err)
		}
		value := f.values[name].Value
		if other, ok := nameOf[key]; ok && out.values[key].Value != value {
			return out, duplicateNameError(other, name, key)
		}
		typ, note := inheritType(key, stored[key], value)
		if note != "" && !isEncrypted(stored[key].Value) { // a secret is usually kept
			out.notes = append(out.notes, note)
		}
		nameOf[key], out.values[key] = name, typedValue{value, typ}
	}
	return out, nil
}

func duplicateNameError(first, second, key string) error {
	return errBadRequest.quotef("%s and %s both refer to the key %s; remove one",
		truncate(first, 100), truncate(second, 100), truncate(key, 100))
}

// inheritType returns the type of an untyped value that replaces old: the old type if the value is
// valid for it, and otherwise string, with a note. The type of a secret is that of its plaintext.
func inheritType(key string, old typedValue, value string) (typ, note string) {
	if isEncrypted(old.Value) && !isEncrypted(value) {
		old.Type = readLabel(old.Value).typ
	}
	switch {
	case old.Type == "" || isEncrypted(value) && value != old.Value:
		return "string", ""
	case old.Type == "datetime" && isTOMLDatetime(old.Value) && !isTOMLDatetime(value):
		// Any value is valid for this type, because users could choose its name before it had a meaning.
		return old.Type, truncate(key, 100) + " is no longer a TOML date or time, so it is exported as a string"
	case checkType(value, old.Type) == nil:
		return old.Type, ""
	}
	return "string", fmt.Sprintf("%s changes from %s to string, because %s",
		truncate(key, 100), old.Type, typeRequirements[old.Type])
}

// selectKeys returns the keys of the resolved file that names refer to, directly or as variable
// names.
func (f parsedFile) selectKeys(names []string) (selected []string, err error) {
	keys := newKeySet(maps.Keys(f.values))
	for _, name := range names {
		key, err := keys.resolve(name)
		if err != nil {
			return nil, errBadRequest.quotef("%v", err)
		}
		if !keys.exists[key] {
			for parent := range keyAncestors(strings.ReplaceAll(name, "[", "/")) {
				if f.values[parent].Type == "json" {
					return nil, errBadRequest.quotef("cannot encrypt %s: %s is stored as one value; select %[2]s instead",
						truncate(name, 100), truncate(parent, 100))
				}
			}
			return nil, errBadRequest.quotef("cannot encrypt %s: the file has no such key; "+
				"write nested keys with slashes, as in db/password", truncate(name, 100))
		}
		selected = append(selected, key)
	}
	return selected, nil
}

// protect keeps the resolved file from overwriting the stored recipients, and the stored secrets
// that it may not replace. Such a secret becomes redactedValue, which planImport skips.
func (f *parsedFile) protect(stored map[string]typedValue, mayReplace func(key string) bool) {
	for key, v := range f.values {
		switch old, exists := stored[key]; {
		case key == recipientsKey && exists:
			if v.Value != old.Value {
				f.notes = append(f.notes, `kept `+recipientsKey+`, which differs in the file; use "confman share" to change it`)
			}
			delete(f.values, key)
		case isEncrypted(old.Value) && !mayReplace(key):
			f.values[key] = typedValue{redactedValue, "string"}
		}
	}
}

// planImport returns the changes that import a resolved file into a namespace, and notes that name
// what is kept and what is deleted. With prune, it also deletes the keys that the file omits, except
// for secrets and recipients.
func (f parsedFile) planImport(stored map[string]typedValue, prune bool) (changes []change, notes []string, err error) {
	// A client that parsed the file has selected the secrets to replace by encrypting them.
	isTyped := f.format == formatTyped
	list, hasList := f.values[recipientsKey]
	if old, ok := stored[recipientsKey]; isTyped && hasList && ok && old.Value != list.Value {
		return nil, nil, errConflict.errorf("%s differs from the stored list, which an import never changes; "+
			"encrypt for the stored recipients and try again", recipientsKey)
	}
	f.values = maps.Clone(f.values)
	f.protect(stored, func(key string) bool { return isTyped && isEncrypted(f.values[key].Value) })

	var kept, displaced []string
	parents := map[string]string{} // an imported descendant, by ancestor
	for _, key := range slices.Sorted(maps.Keys(f.values)) {
		for parent := range keyAncestors(key) {
			parents[parent] = key
		}
		switch v := f.values[key]; {
		case v.Value != redactedValue:
			changes = append(changes, change{key, &v.Value, v.Type})
		case isEncrypted(stored[key].Value):
			kept = append(kept, key)
		default:
			return nil, nil, errConflict.quotef(`%s is not an existing secret, so %s is not a valid value; `+
				`use "confman copy" to copy secrets`, truncate(key, 100), redactedValue)
		}
	}

	after := slices.Collect(maps.Keys(f.values))
	for _, key := range slices.Sorted(maps.Keys(stored)) {
		if _, imported := f.values[key]; imported {
			continue
		}
		relative := parents[key]
		for parent := range keyAncestors(key) {
			if _, imported := f.values[parent]; imported {
				relative = parent
			}
		}
		isSecret := isEncrypted(stored[key].Value)
		switch protected := isSecret || key == recipientsKey; {
		case relative != "" && protected:
			return nil, nil, errConflict.quotef("importing %s would delete %s, which holds a secret or its recipients, "+
				"so nothing was changed; delete that key first, or remove %[1]s from the file",
				truncate(relative, 100), truncate(key, 100))
		case relative != "":
			displaced = append(displaced, key)
			fallthrough
		case prune && !protected:
			changes = append(changes, change{Key: key})
		default:
			after = append(after, key)
			if prune && isSecret {
				kept = append(kept, key)
			}
		}
	}

	notes = f.notes
	if kept != nil {
		notes = append(notes, "kept the existing secrets "+joinKeys(kept)+"; to replace one, select it for encryption (CLI: -secret, API: seal)")
	}
	if displaced != nil {
		notes = append(notes, "deleted the ancestors and descendants of imported keys: "+joinKeys(displaced))
	}
	return changes, append(notes, f.sharedVariableNotes(after, stored)...), nil
}

// joinKeys formats a list for a message.
func joinKeys(keys []string) string {
	const maxKeys = 100
	if len(keys) > maxKeys {
		return fmt.Sprintf("%s and %d more", strings.Join(keys[:maxKeys], ", "), len(keys)-maxKeys)
	}
	return strings.Join(keys, ", ")
}

// sharedVariableNotes warns about the keys that share a variable name and involve the file.
func (f parsedFile) sharedVariableNotes(keys []string, stored map[string]typedValue) (notes []string) {
	describe := func(key string) string {
		if isEncrypted(stored[key].Value) {
			return "the secret " + key
		}
		return key
	}
	inFile := func(key string) bool {
		_, ok := f.values[key]
		return ok
	}
	var ambiguous, hidden []string
	_, names := exportedNames(keys)
	for _, name := range slices.Sorted(maps.Keys(names.collisions)) {
		switch pair := names.collisions[name]; {
		case !slices.ContainsFunc([]string{name, pair[0], pair[1]}, inFile):
		case names.keys[name] != name:
			ambiguous = append(ambiguous, fmt.Sprintf("%s and %s (%s)", describe(pair[0]), describe(pair[1]), name))
		default:
			for _, key := range withoutStrings(pair[:], []string{name}) {
				hidden = append(hidden, describe(name)+" hides "+describe(key))
			}
		}
	}
	if ambiguous != nil {
		notes = append(notes, "keys that share a variable name can be read as files, but not as variables: "+joinKeys(ambiguous))
	}
	if hidden != nil {
		notes = append(notes, "keys share a variable name, so wherever variables are used, "+joinKeys(hidden)+
			"; delete the key that you do not need")
	}
	return notes
}

// exportedNames returns keys by their names in an exported .env file. A key that is a valid
// variable name keeps its spelling, as it did on import. The index holds the collisions.
func exportedNames(keys []string) (map[string]string, *envNameIndex) {
	slices.Sort(keys)
	byName, index := map[string]string{}, newKeySet(slices.Values(keys)).names
	for _, key := range keys {
		name := key
		if !isShellVariable(key) {
			name = envName(key)
		}
		if other, taken := byName[name]; taken {
			index.collisions[name] = [2]string{other, key}
		}
		byName[name] = key
	}
	return byName, index
}

// exportedVariables returns values by their names in an exported .env file.
func exportedVariables(values map[string]typedValue) (map[string]string, error) {
	keys, index := exportedNames(slices.Collect(maps.Keys(values)))
	variables := map[string]string{}
	for name, key := range keys {
		variables[name] = values[key].Value
	}
	return variables, index.check()
}

// renderFile is the inverse of parseFile. The error is a problem.
func renderFile(format fileFormat, values map[string]typedValue) ([]byte, error) {
	if format != formatEnv {
		return renderDocument(format, values)
	}
	variables, err := exportedVariables(values)
	if err != nil {
		return nil, err
	}
	text, err := formatEnvFile(variables, false)
	return []byte(text), err
}

// exportFile returns a namespace as a file in ?format, without its recipients.
func (s *server) exportFile(c *request) error {
	format, err := parseFormat(c.query.Get("format"))
	if err != nil {
		return err
	}
	values := map[string]typedValue{}
	if err := s.eachEntry(c, func(e *entry) { values[e.Key] = typedValue{e.Value, e.Type} }); err != nil {
		return err
	}
	delete(values, recipientsKey)
	b, err := renderFile(format, values)
	if err != nil {
		return err
	}
	if format == formatJSON {
		return c.send(http.StatusOK, "application/json", b)
	}
	return c.sendText(string(b))
}

// importFormat imports a file in ?format. PUT also deletes the keys that the file omits.
func (s *server) importFormat(c *request) error {
	if c.query.Has("key") {
		return errBadRequest.errorf("key selects the values to encrypt; add seal")
	}
	parsed, err := c.parseFileBody()
	if err != nil {
		return err
	}
	return s.updateKeys(c, func(v *view) (changes []change, extras responseExtras, err error) {
		stored := v.typedValues(c.ns)
		f, err := parsed.resolve(stored)
		if err != nil {
			return nil, extras, err
		}
		changes, extras.Notes, err = f.planImport(stored, c.r.Method == http.MethodPut)
		if err != nil {
			return nil, extras, err
		}
		extras.addTemporary(v.temporaryValues(c.ns, changes))

		// Unchanged keys do not count towards the limits of a write.
		changes = slices.DeleteFunc(changes, func(ch change) bool {
			return ch.Value != nil && stored[ch.Key] == typedValue{*ch.Value, ch.Type}
		})
		for _, ch := range changes {
			if ch.Value == nil {
				continue
			}
			if err := c.checkValue(*ch.Value, ch.Type); err != nil {
				return nil, extras, asProblem(err).inField(ch.Key)
			}
		}
		return changes, extras, nil
	})
}

// parseFileBody parses the body as described by ?format and ?document.
func (c *request) parseFileBody() (f parsedFile, err error) {
	if !c.query.Has("raw") {
		return f, errBadRequest.errorf("format describes a file in the request body; add raw")
	}
	format := fileFormat(c.query.Get("format"))
	if format != formatTyped {
		if format, err = parseFormat(string(format)); err != nil {
			return f, err
		}
	}
	document, err := c.uintParam("document", 0)
	if err != nil || document == 0 && c.query.Has("document") {
		return f, errBadRequest.errorf("document must be a number, counted from 1")
	}
	return parseFile(format, c.rawBody, int(min(document, math.MaxInt32)))
}

// typedValues returns the values of a namespace by key.
func (v *view) typedValues(ns string) map[string]typedValue {
	values := map[string]typedValue{}
	for r := range v.entries(ns, "", "") {
		e := r.entry()
		values[e.Key] = typedValue{e.Value, e.Type}
	}
	return values
}
