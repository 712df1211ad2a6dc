// This file holds the handlers for keys and namespaces. With ?raw or ?map, a namespace is read and
// written as one file: NAME=VALUE lines, a JSON object, or the output of "consul kv export".

package main

import (
	"bytes"
	"cmp"
	"iter"
	"maps"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// getEntry returns one entry, with its revision as the ETag.
func (s *server) getEntry(c *request) error {
	version, err := c.uintParam("version", 0)
	if err != nil {
		return err
	}
	if version == 0 && c.query.Has("version") {
		return errBadRequest.errorf("version must be at least 1")
	}

	var body []byte
	err = s.readState(c, func(v *view, cond condition, rev uint64) (err error) {
		body, err = c.readEntry(v, cond, version, rev)
		return err
	})
	if err != nil {
		return err
	}

	if !c.query.Has("raw") {
		return c.sendJSON(http.StatusOK, body)
	}
	var e entry
	if err := json.Unmarshal(body, &e); err != nil {
		return err
	}
	if e.Type == "json" {
		return c.send(http.StatusOK, "application/json", []byte(e.Value))
	}
	return c.sendText(e.Value)
}

// readEntry returns the requested entry as of revision rev, in its wire format. It also sets the
// ETag and evaluates cond. A version of 0 selects the latest.
func (c *request) readEntry(v *view, cond condition, version, rev uint64) ([]byte, error) {
	r, err := v.recordAt(c.ns, c.key, rev)
	if err != nil {
		return nil, err
	}
	if r == nil {
		return nil, cond.checkMissing(c.entryNotFound(v, rev))
	}

	body := slices.Clone(r.entryJSON())
	modified := r.rev
	if version != 0 && version != r.version {
		e, err := v.entryVersion(r, version)
		if err != nil {
			return nil, err
		}
		body = marshalInTx(e)
		modified = e.Revision
	}
	c.setETag(modified)
	if !cond.isSet() {
		return body, nil
	}

	return body, cond.checkRead(decodeStored[currentState](r.key, body))
}

// entryNotFound returns the 404 for an entry that does not exist as of revision rev.
func (c *request) entryNotFound(v *view, rev uint64) error {
	if c.ref.when == "" {
		return v.namespace(c.ns).notFoundError(c.ns, c.key)
	}
	if err := v.checkNamespaceExisted(c.ns); err != nil {
		return err
	}
	return errNotFound.errorf("key %s did not exist in namespace %s at revision %d", c.key, c.ns, rev)
}

// putEntry sets a key.
func (s *server) putEntry(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	ch, err := c.parseEntryBody()
	if err != nil {
		return err
	}
	return s.writeKeys(c, &command{Op: opSet, NS: c.ns, Changes: []change{ch}, If: cond})
}

// parseEntryBody converts the body to a change. The body is a JSON document, or with ?raw the bare
// value.
func (c *request) parseEntryBody() (change, error) {
	if c.query.Has("raw") {
		value, typ := string(c.rawBody), "string"
		if c.query.Has("type") {
			typ = c.query.Get("type")
		}
		return change{c.key, &value, typ}, c.checkValue(value, typ)
	}

	var body struct {
		Value jsontext.Value `json:"value"`
		Type  *string        `json:"type"`
	}
	if err := c.decodeBody(&body); err != nil {
		return change{}, err
	}
	if body.Value == nil {
		return change{}, errBadRequest.errorf(`the "value" field is missing; send JSON such as %s`, c.route.example)
	}
	if body.Value.Kind() == 'n' {
		return change{}, errBadRequest.errorf("value is null; use DELETE to remove a key")
	}
	if body.Type == nil {
		return c.jsonChange(c.key, body.Value, "")
	}
	if *body.Type == "" {
		return change{}, errInvalidValue.errorf("type is empty; omit it to store a string")
	}
	return c.jsonChange(c.key, body.Value, *body.Type)
}

// deleteEntry removes a key.
func (s *server) deleteEntry(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	return s.writeKeys(c, &command{Op: opDelete, NS: c.ns, Changes: []change{{Key: c.key}}, If: cond})
}

// listEntries lists the entries of a namespace, or those under ?prefix, in byte order of their
// keys.
func (s *server) listEntries(c *request) error {
	return s.listRecords(c, 'c', false, (*record).entryJSON)
}

// listKeys lists the key names of a namespace, as JSON or one per line.
func (s *server) listKeys(c *request) error {
	plain := c.wantsText()
	return s.listRecords(c, 'k', plain, func(r *record) []byte {
		if plain {
			return []byte(r.name())
		}
		name, _ := json.Marshal(r.name()) // cannot fail: it is valid UTF-8
		return name
	})
}

// listRecords responds with one page of a namespace. format encodes each item.
func (s *server) listRecords(c *request, kind byte, plain bool, format func(*record) []byte) error {
	p, err := c.parsePage(kind, 1000, 10000)
	if err != nil {
		return err
	}
	p.plain = plain
	err = s.scanEntries(c, p.from, func(r *record) bool {
		// Do not format a record of the next page, whose value may have been redacted.
		return p.hasRoomFor(r.name()) && p.add(r.name(), format(r))
	})
	if err != nil {
		return err
	}
	return p.send(c)
}

// patchEntries atomically applies a JSON merge patch (RFC 7396) to the keys of a namespace.
func (s *server) patchEntries(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	var object map[string]jsontext.Value
	if err := c.decodeBody(&object); err != nil {
		return err
	}
	changes, err := c.parsePatch(object)
	if err != nil {
		return err
	}
	return s.writeKeys(c, &command{Op: opPatch, NS: c.ns, Changes: changes, If: cond})
}

// renameKey renames the key ?rename to ?to, keeping its value and type.
func (s *server) renameKey(c *request) error {
	if !c.query.Has("to") {
		return errBadRequest.errorf(renameUsage)
	}
	from, to := c.query.Get("rename"), c.query.Get("to")
	if err := checkKey(to); err != nil {
		return err
	}
	return s.updateKeys(c, func(v *view) (_ []change, extras responseExtras, _ error) {
		if err := v.checkNamespaceExisted(c.ns); err != nil {
			return nil, extras, err
		}
		e := v.entry(c.ns, from)
		if e == nil {
			return nil, extras, errNotFound.quotef(frozenNoKey+" in namespace %s", truncate(from, 100), c.ns)
		}
		if v.entry(c.ns, to) != nil {
			return nil, extras, errConflict.quotef("key %s already exists; choose another name or delete it first",
				truncate(to, 100))
		}
		return []change{{Key: from}, {Key: to, Value: &e.Value, Type: e.Type}}, extras, nil
	})
}

// parsePatch converts a JSON object of keys and values to changes.
func (c *request) parsePatch(object map[string]jsontext.Value) ([]change, error) {
	changes := make([]change, 0, len(object))
	for key, v := range object {
		if err := checkKey(key); err != nil {
			return nil, err
		}
		ch, err := c.jsonChange(key, v, "")
		if err != nil {
			return nil, asProblem(err).inField(key)
		}
		changes = append(changes, ch)
	}
	return changes, nil
}

// jsonChange converts a JSON value to a change. Null deletes the key. If typ is empty, the type is
// inferred from the value.
func (c *request) jsonChange(key string, v jsontext.Value, typ string) (change, error) {
	if v.Kind() == 'n' {
		return change{Key: key}, nil
	}
	value := jsonValueText(v)
	typ = cmp.Or(typ, inferType(v.Kind()))
	return change{key, &value, typ}, c.checkValue(value, typ)
}

// inferType returns the default type for a kind of JSON value.
func inferType(kind jsontext.Kind) string {
	switch kind {
	case '"':
		return "string"
	case 't', 'f':
		return "bool"
	case '{', '[':
		return "json"
	}
	return "number"
}

// checkValue validates a value against its type and the size limit. The limit is enforced here and
// not in the FSM, because nodes with different limits must reach the same state.
func (c *request) checkValue(value, typ string) error {
	if limit := c.s.cfg.Limits.MaxValueBytes; len(value) > limit {
		return errTooLarge.errorf("the value is %d bytes, over the limit of %d; "+
			"raise Limits.MaxValueBytes, or store the data elsewhere and its URL here", len(value), limit)
	}
	return checkType(value, typ)
}

// checkType validates the name of a type, and a value against that type.
func checkType(value, typ string) error {
	if !typeNamePattern.MatchString(typ) {
		return errInvalidValue.quotef("invalid type %q; it must match [a-z][a-z0-9.+-]{0,31}", truncate(typ, 40))
	}
	if !utf8.ValidString(value) {
		return errInvalidValue.errorf("the value is not valid UTF-8; encode binary data as base64")
	}
	text := jsontext.Value(value)
	isNumber := text.Kind() == '0' && text.IsValid() && strings.Trim(value, " \t\r\n") == value
	switch {
	case typ == "number" && !isNumber,
		typ == "bool" && value != "true" && value != "false",
		typ == "json" && !text.IsValid(jsontext.AllowDuplicateNames(true)):
		return errInvalidValue.errorf("%s", typeRequirements[typ])
	}
	return nil
}

// typeRequirements describes the types that checkType validates.
var typeRequirements = map[string]string{
	"number": "a value of type number must be a JSON number",
	"bool":   "a value of type bool must be true or false",
	"json":   "a value of type json must be a single valid JSON value",
}

// listNamespaces lists the namespaces that the caller can read, in byte order. Not even the cursor
// reveals the name of any other.
func (s *server) listNamespaces(c *request) error {
	return s.sendList(c, 'n', 1000, 10000, func(v *view, p *page) {
		for n := range v.namespaces(c.query.Get("prefix"), p.from) {
			if c.caller.can(reader, n.Path) && !p.add(n.Path, v.listedNamespaceJSON(n)) {
				return
			}
		}
	})
}

// listedNamespaceJSON returns a namespace as a list item. If it holds rules, the item also names the
// namespaces that they cover, so that a client can find all rules without reading every namespace.
func (v *view) listedNamespaceJSON(n *namespace) []byte {
	targets := strings.Fields(v.valueOrEmpty(n.Path, rulesKey))
	if len(targets) == 0 {
		return n.apiJSON()
	}
	return slices.Concat(bytes.TrimSuffix(n.apiJSON(), []byte("}")), []byte(`,"rulesFor":`), marshalInTx(targets), []byte("}"))
}

// valueOrEmpty returns the value of a key, or "" if the key does not exist.
func (v *view) valueOrEmpty(ns, key string) string {
	if e := v.entry(ns, key); e != nil {
		return e.Value
	}
	return ""
}

// getNamespace returns a namespace's metadata, with its revision as the ETag.
func (s *server) getNamespace(c *request) error {
	var n *namespace
	err := s.readState(c, func(v *view, cond condition, rev uint64) (err error) {
		n, err = c.readNamespace(v, cond, rev)
		return err
	})
	if err != nil {
		return err
	}
	return c.sendJSON(http.StatusOK, n.apiJSON())
}

// putNamespace replaces a namespace's metadata, creating the namespace if necessary.
func (s *server) putNamespace(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	var body struct {
		Description string  `json:"description"`
		Owner       *string `json:"owner"`
	}
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	meta := nsMeta{Description: body.Description, Owner: c.caller.principal}
	if body.Owner != nil {
		meta.Owner = *body.Owner
	}
	if size := len(meta.Description) + len(meta.Owner); size > maxMetaBytes {
		return errTooLarge.errorf("description and owner total %d bytes, over the limit of %d", size, maxMetaBytes)
	}
	res, err := s.propose(c, &command{Op: opDescribe, NS: c.ns, Meta: meta, If: cond})
	if err != nil {
		return err
	}
	c.setETag(res.etag)
	return c.sendJSON(res.putStatus(), res.body)
}

// deleteNamespace deletes an empty namespace.
func (s *server) deleteNamespace(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	if _, err := s.propose(c, &command{Op: opDrop, NS: c.ns, If: cond}); err != nil {
		return err
	}
	return c.sendNoContent(http.StatusNoContent)
}

// getEnvFile returns a namespace as NAME=VALUE lines.
func (s *server) getEnvFile(c *request) error {
	names, values := newEnvNameIndex(), map[string]string{} // values is indexed by key
	err := s.eachEntry(c, func(e *entry) {
		names.add(e.Key)
		values[e.Key] = e.Value
	})
	if err != nil {
		return err
	}
	if err := names.check(); err != nil {
		return err
	}
	if c.query.Has("own") {
		for key := range values {
			if isShellVariable(key) {
				names.keys[key] = key
			}
		}
	}

	vars := map[string]string{}
	for name, key := range names.keys {
		vars[name] = values[key]
	}
	text, err := formatEnvFile(vars, c.query.Has("plain"))
	if err != nil {
		return err
	}
	return c.sendText(text)
}

// getMap returns a namespace as one JSON object, in the form that PATCH accepts.
func (s *server) getMap(c *request) error {
	object := []byte("{")
	err := s.eachEntry(c, func(e *entry) {
		if len(object) > 1 {
			object = append(object, ',')
		}
		name, _ := json.Marshal(e.Key) // cannot fail: it is valid UTF-8
		object = append(append(append(object, name...), ':'), jsonValue(e)...)
	})
	if err != nil {
		return err
	}
	return c.sendJSON(200, append(object, '}'))
}

// eachEntry calls f for every entry of the requested namespace, up to maxEnvFileSize in total.
func (s *server) eachEntry(c *request, f func(*entry)) error {
	size := 0
	err := s.scanEntries(c, "", func(r *record) bool {
		e := r.entry()
		f(e)
		size += len(e.Key) + len(e.Value)
		return size <= maxEnvFileSize
	})
	if err == nil && size > maxEnvFileSize {
		return errTooLarge.errorf("the namespace exceeds %d bytes; omit %s to read it in pages",
			maxEnvFileSize, c.route.selector)
	}
	return err
}

// jsonValue encodes an entry's value for getMap: verbatim if PATCH would restore the same value and
// type from it, and as a string otherwise.
func jsonValue(e *entry) jsontext.Value {
	text := jsontext.Value(e.Value)
	typeMatches := e.Type != "string" && e.Type == inferType(text.Kind())
	roundTrips := typeMatches && text.IsValid() && strings.TrimSpace(e.Value) == e.Value
	// The enclosing object adds one level of nesting.
	if roundTrips && findToken([]byte("["+e.Value+"]"), tooDeep) == "" {
		return text
	}
	quoted, _ := json.Marshal(e.Value) // cannot fail: it is valid UTF-8
	return quoted
}

// putFile sets the keys in an uploaded file. PUT also deletes all other keys; for NAME=VALUE lines,
// only those that getEnvFile would return.
func (s *server) putFile(c *request) error {
	f, err := c.parseRawFile()
	if err != nil {
		return err
	}
	patch, err := c.parsePatch(f.object)
	if err != nil {
		return err
	}
	isEnvFile := f.settings != nil && !f.isConsulExport
	var variables []string
	for _, s := range f.settings {
		variables = append(variables, envName(s.name))
	}

	return s.updateKeys(c, func(v *view) (changes []change, extras responseExtras, err error) {
		records := v.entries(c.ns, "", "")
		if c.r.Method != http.MethodPut { // other keys can neither change nor collide
			records = v.entriesByVariable(c.ns, variables)
		}
		existing, names := map[string]bool{}, newEnvNameIndex()
		for r := range records {
			existing[r.name()] = true
			names.add(r.name())
		}

		changes = patch
		var lostTypes []string
		if f.settings != nil {
			changes, lostTypes, err = c.settingChanges(v, f, existing, names)
			if err != nil {
				return nil, extras, err
			}
		}
		if c.r.Method == http.MethodPut {
			prunable := maps.Keys(existing)
			if isEnvFile { // never delete a key that the file could not have listed
				if err := names.check(); err != nil {
					return nil, extras, err
				}
				prunable = maps.Values(names.keys)
			}
			changes = slices.Concat(changes, pruneChanges(prunable, changes))
		}
		if isEnvFile {
			if err := names.checkAfter(existing, changes); err != nil {
				return nil, extras, err
			}
		}

		extras.Notes = slices.Concat(f.notes, lostTypes) // a copy, and nil if empty
		extras.addTemporary(v.temporaryValues(c.ns, changes))
		return changes, extras, nil
	})
}

// entriesByVariable yields the entries of ns whose keys have one of the variable names. It seeks past
// every key prefix that cannot lead to one, so its cost does not grow with the namespace.
func (v *view) entriesByVariable(ns string, names []string) iter.Seq[*record] {
	names = slices.Sorted(slices.Values(names))
	return func(yield func(*record) bool) {
		from := ""
	seek:
		for r := range v.entries(ns, "", from) {
			key := r.name()
			name := envName(key)
			i, found := slices.BinarySearch(names, name)
			if found && !yield(r) {
				return
			}
			viable := 0 // how much of name is a prefix of one of names
			for _, neighbor := range names[max(i-1, 0):min(i+1, len(names))] {
				viable = max(viable, len(commonPrefix(name, neighbor)))
			}
			if viable < len(name) {
				// name has a byte for each rune of the key, and an extra one before a leading digit.
				runes := []rune(key)
				from = string(runes[:max(viable+1-(len(name)-len(runes)), 1)]) + "\xff"
				goto seek
			}
		}
	}
}

// parseRawFile parses a body whose format has to be detected, and applies ?type.
func (c *request) parseRawFile() (importFile, error) {
	f, err := parseImportFile(c.ns, c.rawBody)
	if err != nil || !c.query.Has("type") {
		return f, err
	}
	return f.withType(c.query.Get("type"))
}

// settingChanges converts the settings in f to changes. The variable name of an existing key refers
// to that key; any other name is used as the key verbatim. The notes name the keys that lose their
// type.
func (c *request) settingChanges(v *view, f importFile, existing map[string]bool, names *envNameIndex) (changes []change, notes []string, _ error) {
	seen := map[string]setting{} // by key
	for _, s := range f.settings {
		key := s.name
		mapped, ok := names.keys[s.name]
		if ok && !f.isConsulExport && !existing[key] {
			key = mapped
			if _, ambiguous := names.collisions[s.name]; ambiguous {
				return nil, nil, names.collisionError(s.name)
			}
		}
		first, duplicate := seen[key]
		if duplicate && first.value != s.value {
			return nil, nil, duplicateNameError(first.name, s.name, key)
		}
		if duplicate {
			continue
		}
		seen[key] = s

		typ, err := c.resolveType(v, key, s.value)
		if explicit := f.typeOf(s); explicit != "" {
			typ = explicit // validated by withType
		}
		if err != nil {
			return nil, nil, asProblem(err).inField(s.name)
		}
		changes = append(changes, change{Key: key, Value: &s.value, Type: typ})

		isProbe := s.value == "" && c.query.Has("dry-run") // how clients inspect keys
		if old := v.entry(c.ns, key); old != nil && !isEncrypted(old.Value) && f.typ == "" && !isProbe {
			if _, note := inheritType(key, typedValue{old.Value, old.Type}, s.value); note != "" {
				notes = append(notes, note)
			}
		}
	}
	return changes, notes, nil
}

// resolveType returns the type for an untyped value: the key's current type if the value is valid
// for it, and string otherwise.
func (c *request) resolveType(v *view, key, value string) (typ string, err error) {
	e := v.entry(c.ns, key)
	if e != nil && (e.Value == value || c.checkValue(value, e.Type) == nil) {
		return e.Type, nil
	}
	return "string", c.checkValue(value, "string")
}

// pruneChanges returns a delete for each of keys that changes does not mention.
func pruneChanges(keys iter.Seq[string], changes []change) (deletes []change) {
	keep := map[string]bool{}
	for _, ch := range changes {
		keep[ch.Key] = true
	}
	for key := range keys {
		if !keep[key] {
			deletes = append(deletes, change{Key: key})
		}
	}
	return deletes
}
