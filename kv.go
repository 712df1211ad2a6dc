// The handlers for keys and namespaces, and the write path on the leader. With ?raw or ?map, a
// namespace is read and written as one file: NAME=VALUE lines, a JSON object, or the output of
// consul kv export. Every write goes through propose; one that depends on the current state goes
// through readModifyWrite first.

package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// getEntry answers one entry. Its ETag is its revision.
func (s *server) getEntry(c *request) error {
	version, err := c.uintParam("version", 0)
	if err != nil {
		return err
	}
	if version == 0 && c.query.Has("version") {
		return errBadRequest.errorf("version counts from 1")
	}
	asked, err := s.beginRead(c)
	if err != nil {
		return err
	}

	var body []byte
	err = s.viewFresh(c, asked.freshness, func(v *view) (err error) {
		body, err = c.readEntry(v, asked.cond, version, asked.rev)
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

// readEntry finds the entry of a read as it was after revision rev, decides the read's condition and sets the ETag. It
// returns the entry as it is sent. version is 0 for the newest.
func (c *request) readEntry(v *view, cond condition, version, rev uint64) ([]byte, error) {
	r, err := v.recordAt(c.ns, c.key, rev)
	if err != nil {
		return nil, err
	}
	if r == nil {
		return nil, cond.checkMissing(c.entryNotFound(v, rev))
	}

	body := slices.Clone(r.json)
	made := r.rev
	if version != 0 && version != r.version {
		e, err := v.entryVersion(r, version)
		if err != nil {
			return nil, err
		}
		body = marshalInTx(e)
		made = e.Revision
	}
	c.setETag(made)
	if !cond.isSet() {
		return body, nil
	}

	return body, cond.checkRead(decodeStored[currentState](r.key, body))
}

// entryNotFound says that the entry of a read is not there, or was not after revision rev.
func (c *request) entryNotFound(v *view, rev uint64) error {
	if c.ref.when == "" {
		return v.namespace(c.ns).notFoundError(c.ns, c.key)
	}
	if err := v.checkNamespaceExisted(c.ns); err != nil {
		return err
	}
	return errNotFound.errorf("there was no key %s in namespace %s at revision %d", c.key, c.ns, rev)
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
	return s.writeKeys(c, &command{Op: "set", NS: c.ns, Changes: []change{ch}, If: cond})
}

// parseEntryBody makes a change of the body, which is a JSON document, or with ?raw the value itself.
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
		return change{}, errBadRequest.errorf("the member value is missing; send, for example, %s", c.route.example)
	}
	if body.Value.Kind() == 'n' {
		return change{}, errBadRequest.errorf("value is null; DELETE removes a key")
	}
	if body.Type == nil {
		return c.jsonChange(c.key, body.Value, "")
	}
	if *body.Type == "" {
		return change{}, errInvalidValue.errorf("type is empty; leave it out for string")
	}
	return c.jsonChange(c.key, body.Value, *body.Type)
}

// deleteEntry removes a key.
func (s *server) deleteEntry(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	return s.writeKeys(c, &command{Op: "delete", NS: c.ns, Changes: []change{{Key: c.key}}, If: cond})
}

// listEntries answers the entries of a namespace, or those under ?prefix, in byte order of their keys.
func (s *server) listEntries(c *request) error {
	return s.listRecords(c, 'c', false, func(r *record) []byte { return r.json })
}

// listKeys answers the names of a namespace's keys, as JSON or a line each.
func (s *server) listKeys(c *request) error {
	plain := c.wantsText()
	return s.listRecords(c, 'k', plain, func(r *record) []byte {
		if plain {
			return []byte(r.name())
		}
		name, _ := json.Marshal(r.name()) // it is UTF-8
		return name
	})
}

// listRecords answers a page of a namespace's keys. item makes of each what the client gets.
func (s *server) listRecords(c *request, kind byte, plain bool, item func(*record) []byte) error {
	p, err := c.parsePage(kind, 1000, 10000)
	if err != nil {
		return err
	}
	p.plain = plain
	asked, err := s.beginRead(c)
	if err != nil {
		return err
	}
	return s.sendPage(c, asked.freshness, p, func(v *view) error {
		records, err := c.readEntries(v, asked, p.from)
		if err != nil {
			return err
		}
		for r := range records {
			if !p.add(r.name(), item(r)) {
				return nil
			}
		}
		return nil
	})
}

// patchEntries applies an RFC 7396 merge patch over a namespace's keys, whole or not at all.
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
	return s.writeKeys(c, &command{Op: "patch", NS: c.ns, Changes: changes, If: cond})
}

// renameKey gives the key ?rename the name ?to. Its value and its type stay.
func (s *server) renameKey(c *request) error {
	if !c.query.Has("to") {
		return errBadRequest.errorf(renameUsage)
	}
	old, name := c.query.Get("rename"), c.query.Get("to")
	if err := checkKey(name); err != nil {
		return err
	}
	return s.updateKeys(c, func(v *view) ([]change, responseExtras, error) {
		e, err := v.entryToRename(c.ns, old, name)
		if err != nil {
			return nil, responseExtras{}, err
		}
		return []change{{Key: old}, {Key: name, Value: &e.Value, Type: e.Type}}, responseExtras{}, nil
	})
}

// entryToRename returns the entry that gets another name, or why it cannot.
func (v *view) entryToRename(ns, old, name string) (*entry, error) {
	if err := v.checkNamespaceExisted(ns); err != nil {
		return nil, err
	}
	e := v.entry(ns, old)
	if e == nil {
		return nil, errNotFound.quotef(frozenNoKey+" in namespace %s", truncate(old, 100), ns)
	}
	if v.entry(ns, name) != nil {
		return nil, errConflict.quotef("there is a key %s already; take another name, or delete it first", truncate(name, 100))
	}
	return e, nil
}

// parsePatch makes changes of a JSON object of keys and their values.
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

// jsonChange makes a change of a JSON value. Null deletes the key. Any other value has the type of its kind, unless typ
// names another.
func (c *request) jsonChange(key string, v jsontext.Value, typ string) (change, error) {
	ch := change{Key: key}
	if v.Kind() == 'n' {
		return ch, nil
	}
	value := jsonValueText(v)
	ch.Value, ch.Type = &value, cmp.Or(typ, inferType(v.Kind()))
	return ch, c.checkValue(value, ch.Type)
}

// inferType is the type of a JSON value that names none.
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

// checkValue returns why a value cannot be stored with a type. Sizes are checked here, where the value comes in,
// and not where it is applied: nodes with different limits must come to the same state.
func (c *request) checkValue(value, typ string) error {
	if most := c.s.cfg.Limits.MaxValueBytes; len(value) > most {
		return errTooLarge.errorf("the value has %d bytes; at most %d are allowed: raise Limits.MaxValueBytes, or keep the data elsewhere and its address here", len(value), most)
	}
	if !typeNamePattern.MatchString(typ) {
		return errInvalidValue.quotef("the type %q is not a name of the form [a-z][a-z0-9.+-]{0,31}", truncate(typ, 40))
	}
	if !utf8.ValidString(value) {
		return errInvalidValue.errorf("the value is not UTF-8; encode binary data, for example as base64")
	}
	text := jsontext.Value(value)
	isNumber := text.Kind() == '0' && text.IsValid() && strings.Trim(value, " \t\r\n") == value
	switch {
	case typ == "number" && !isNumber:
		return errInvalidValue.errorf("the value is not a JSON number, as type number asks")
	case typ == "bool" && value != "true" && value != "false":
		return errInvalidValue.errorf("the value is neither true nor false, as type bool asks")
	case typ == "json" && !text.IsValid(jsontext.AllowDuplicateNames(true)):
		return errInvalidValue.errorf("the value is not one JSON text, as type json asks")
	}
	return nil
}

// listNamespaces answers the namespaces in byte order of their names. A limited key sees only its own, and a page does
// not even end at another.
func (s *server) listNamespaces(c *request) error {
	return s.sendList(c, 'n', 1000, 10000, func(v *view, p *page) {
		for n := range v.namespaces(c.query.Get("prefix"), p.from) {
			if c.caller.can(reader, n.Path) && !p.add(n.Path, n.apiJSON()) {
				return
			}
		}
	})
}

// getNamespace answers one namespace. Its ETag is its revision.
func (s *server) getNamespace(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	var body []byte
	err = s.viewFresh(c, age, func(v *view) error {
		n, err := c.readNamespace(v, cond, latestRevision)
		if err != nil {
			return err
		}
		body = n.apiJSON()
		return nil
	})
	if err != nil {
		return err
	}
	return c.sendJSON(http.StatusOK, body)
}

// putNamespace replaces a namespace's metadata. It makes the namespace if need be.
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
		return errTooLarge.errorf("description and owner have %d bytes; at most %d are allowed", size, maxMetaBytes)
	}
	res, err := s.propose(c, &command{Op: "describe", NS: c.ns, Meta: meta, If: cond})
	if err != nil {
		return err
	}
	c.setETag(res.etag)
	return c.sendJSON(res.putStatus(), res.body)
}

// deleteNamespace removes a namespace that holds no keys.
func (s *server) deleteNamespace(c *request) error {
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	if _, err := s.propose(c, &command{Op: "drop", NS: c.ns, If: cond}); err != nil {
		return err
	}
	return c.sendNoContent(http.StatusNoContent)
}

// getEnvFile answers a namespace as lines NAME=VALUE.
func (s *server) getEnvFile(c *request) error {
	names, values := newEnvNameIndex(), map[string]string{} // both are about keys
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

	shown := map[string]string{}
	for name, key := range names.keys {
		shown[name] = values[key]
	}
	text, err := formatEnvFile(shown, c.query.Has("plain"))
	if err != nil {
		return err
	}
	return c.sendText(text)
}

// getMap answers a namespace as one JSON object, which PATCH takes back.
func (s *server) getMap(c *request) error {
	object := []byte("{")
	err := s.eachEntry(c, func(e *entry) {
		if len(object) > 1 {
			object = append(object, ',')
		}
		name, _ := json.Marshal(e.Key) // it is UTF-8
		object = append(append(append(object, name...), ':'), jsonValue(e)...)
	})
	if err != nil {
		return err
	}
	return c.sendJSON(200, append(object, '}'))
}

// eachEntry calls f with the entries that a read of a whole namespace asks for.
func (s *server) eachEntry(c *request, f func(*entry)) error {
	asked, err := s.beginRead(c)
	if err != nil {
		return err
	}
	return s.viewFresh(c, asked.freshness, func(v *view) error {
		records, err := c.readEntries(v, asked, "")
		if err != nil {
			return err
		}
		size := 0
		for r := range records {
			e := r.entry()
			size += len(e.Key) + len(e.Value)
			if size > maxEnvFileSize {
				return errTooLarge.errorf("the namespace has more than %d bytes; leave %s out to read it in pages", maxEnvFileSize, c.route.selector)
			}
			f(e)
		}
		return nil
	})
}

// jsonValue returns the value of an entry as a member of a JSON object: as JSON if PATCH makes the same value and type of it, else as a string.
func jsonValue(e *entry) jsontext.Value {
	text := jsontext.Value(e.Value)
	isSame := e.Type != "string" && e.Type == inferType(text.Kind()) && text.IsValid() && strings.TrimSpace(e.Value) == e.Value
	if isSame {
		// In the object it is one level deeper.
		if findToken([]byte("["+e.Value+"]"), tooDeep) == "" {
			return text
		}
	}
	quoted, _ := json.Marshal(e.Value) // it is UTF-8
	return quoted
}

// putFile changes the keys that the body names. PUT also deletes the others. Of lines NAME=VALUE these are the keys that the namespace has as text.
func (s *server) putFile(c *request) error {
	deletes := c.r.Method == http.MethodPut
	f, err := parseImportFile(c.ns, c.rawBody)
	if err != nil {
		return err
	}
	ofObject, err := c.parsePatch(f.object)
	if err != nil {
		return err
	}

	return s.updateKeys(c, func(v *view) (changes []change, also responseExtras, err error) {
		there, names := map[string]bool{}, newEnvNameIndex()
		for r := range v.entries(c.ns, "", "") {
			there[r.name()] = true
			names.add(r.name())
		}

		hasNames := f.settings != nil && !f.isConsulExport
		changes = ofObject
		if f.settings != nil {
			changes, err = c.settingChanges(v, f, there, names)
			if err != nil {
				return nil, also, err
			}
		}
		if deletes && hasNames {
			if err := names.check(); err != nil { // what the text does not show is not deleted
				return nil, also, err
			}
			changes = slices.Concat(changes, pruneChanges(maps.Values(names.keys), changes))
		} else if deletes {
			changes = slices.Concat(changes, pruneChanges(maps.Keys(there), changes))
		}
		if hasNames {
			if err := names.checkAfter(there, changes); err != nil {
				return nil, also, err
			}
		}

		also.Temporary = v.temporaryValues(c.ns, changes)
		also.Notes = slices.Concat(f.notes) // a copy, and nil if empty
		for _, t := range also.Temporary {
			also.Notes = append(also.Notes, t.note())
		}
		return changes, also, nil
	})
}

// settingChanges makes changes of settings. A name that the namespace has as text means that key, and any other name is a key as it stands. A key
// keeps its type if the value fits.
func (c *request) settingChanges(v *view, f importFile, there map[string]bool, names *envNameIndex) (changes []change, err error) {
	settingOf := map[string]setting{} // by key
	for _, s := range f.settings {
		key := s.name
		shown, isShown := names.keys[s.name]
		if isShown && !f.isConsulExport && !there[key] {
			key = shown
			if _, unclear := names.collisions[s.name]; unclear {
				return nil, names.collisionError(s.name)
			}
		}
		other, twice := settingOf[key]
		if twice && other.value != s.value {
			return nil, errBadRequest.quotef("%s and %s both mean the key %s; remove one", truncate(other.name, 100), truncate(s.name, 100), truncate(key, 100))
		}
		if twice {
			continue
		}
		settingOf[key] = s

		typ, err := c.resolveType(v, key, s.value)
		if err != nil {
			return nil, asProblem(err).inField(s.name)
		}
		changes = append(changes, change{Key: key, Value: &s.value, Type: typ})
	}
	return changes, nil
}

// resolveType returns the type that a key gets with a value that has none: the one that it has, if the value fits.
func (c *request) resolveType(v *view, key, value string) (typ string, err error) {
	e := v.entry(c.ns, key)
	if e != nil && (e.Value == value || c.checkValue(value, e.Type) == nil) {
		return e.Type, nil
	}
	return "string", c.checkValue(value, "string")
}

// pruneChanges deletes those of some keys that are not among changes.
func pruneChanges(keys iter.Seq[string], changes []change) (deletes []change) {
	stay := map[string]bool{}
	for _, ch := range changes {
		stay[ch.Key] = true
	}
	for key := range keys {
		if !stay[key] {
			deletes = append(deletes, change{Key: key})
		}
	}
	return deletes
}

// temporaryValues names the changes that set a key to the value that it has, while that value is to take itself back: it still does.
func (v *view) temporaryValues(ns string, changes []change) (values []temporaryValue) {
	for _, ch := range changes {
		r := v.record(bucketEntries, entryKey(ns, ch.Key))
		if r == nil || ch.Value == nil {
			continue
		}
		back := v.revert(r.rev)
		if back == nil {
			continue
		}
		e := r.entry()
		if e.Value == *ch.Value && e.Type == ch.Type {
			values = append(values, temporaryValue{ch.Key, back.revision, formatTime(back.due)})
		}
	}
	return values
}

// writeKeys makes a change of keys and answers it.
func (s *server) writeKeys(c *request, cmd *command) error {
	res, err := s.propose(c, cmd)
	if err != nil {
		return err
	}
	return c.sendWriteResult(cmd.Op, res, responseExtras{})
}

// propose fills in who asks and what the parameters say, and proposes the command. It refuses what is too large, what the disks have no room for, what a rule
// forbids, and a key that has been revoked meanwhile.
func (s *server) propose(c *request, cmd *command) (*result, error) {
	if len(cmd.Changes) > maxChanges {
		return nil, errWriteTooLarge
	}
	if cmd.Changes != nil {
		cmd.MaxBytes = maxChangedBytes
		slices.SortFunc(cmd.Changes, func(a, b change) int { return strings.Compare(a.Key, b.Key) })
	}
	cmd.Actor = c.caller.principal
	cmd.Source = c.clientAddr()
	cmd.CorrelationID = c.id
	cmd.Comment = c.query.Get("comment")
	if c.query.Has("revert") {
		cmd.RevertsAt = s.node.clock.now().UnixNano() + parseAPIDuration(c.query.Get("revert"))*int64(time.Second)
	}

	// Whatever else is stored is small, and counts as a delete.
	grows := cmd.Op == "describe" || slices.ContainsFunc(cmd.Changes, func(ch change) bool { return ch.Value != nil })
	if !s.node.members.quorumHasSpace(grows) {
		return nil, errNoSpace.errorf("the disks of the leader or of too many other nodes are nearly full: free some space or enlarge the volumes. Deletes need less")
	}
	if err := c.reauthorize(); err != nil { // the request may have waited
		return nil, err
	}
	if c.query.Has("dry-run") {
		return s.dryRun(c, cmd)
	}
	if _, err := s.checkRules(c, cmd); err != nil {
		return nil, err
	}
	res, err := s.node.propose(cmd, c.deadline())
	if res != nil {
		c.setRevision(max(res.rev, s.store.applied().Revision))
	}
	if err == nil && res.changed > 0 {
		res.notes = s.ruleNotes(cmd.NS)
	}
	return res, err
}

// dryRun answers what a command would change. A question is no write: it costs no log entry, and is as new as a read with ?consistent, also if another node
// has just begun to lead.
func (s *server) dryRun(c *request, cmd *command) (res *result, err error) {
	if time.Now().After(c.deadline()) { // readModifyWrite asks again while others write
		return nil, errRequestExpired
	}
	if err := s.awaitReadIndex(c, noBarrier); err != nil {
		return nil, err
	}
	notes, err := s.checkRules(c, cmd)
	if err != nil {
		return nil, err
	}
	cmd.Time = s.node.clock.now().UnixNano()
	err = s.store.view(func(v *view) error {
		res, err = v.dryRun(cmd)
		return err
	})
	c.setRevision(s.store.applied().Revision)
	if err != nil {
		return nil, err
	}
	res.notes = notes
	return res, nil
}

// updateKeys changes a namespace in a way that depends on what is there, and answers what has changed. changes says how, and what else the answer says.
func (s *server) updateKeys(c *request, changes func(*view) ([]change, responseExtras, error)) error {
	var also responseExtras
	res, err := s.readModifyWrite(c, func(v *view) (todo []change, err error) {
		todo, also, err = changes(v)
		return todo, err
	})
	if err != nil {
		return err
	}
	return c.sendWriteResult("patch", res, also)
}

// readModifyWrite changes a namespace in a way that depends on what is there: changes says how. The client's condition
// is decided here, on the state that changes sees. The command asks only that the namespace is still as it was. If it
// is not, this begins again, until the request's time is over. So nobody else's change is lost, and a copy of another
// namespace is what that was at one moment. But others who write the namespace without a pause may win each time.
func (s *server) readModifyWrite(c *request, changes func(*view) ([]change, error)) (*result, error) {
	cond, err := parseCondition(c.r)
	if err != nil {
		return nil, err
	}
	// A client must not be refused for what has changed since, so this waits for the newest state.
	if err := s.awaitReadIndex(c, noBarrier); err != nil {
		return nil, err
	}
	for {
		cmd := &command{Op: "patch", NS: c.ns}
		err := s.store.view(func(v *view) (err error) {
			cmd.If, err = v.pinNamespace(c.ns, cond)
			if err != nil {
				return err
			}
			cmd.Changes, err = changes(v)
			return err
		})
		if err != nil {
			return nil, err
		}
		res, err := s.propose(c, cmd)
		if errors.Is(err, errPrecondition) {
			continue
		}
		return res, err
	}
}

// pinNamespace checks the client's condition against the view, and returns a new one: that the namespace has not changed since.
func (v *view) pinNamespace(ns string, cond condition) (condition, error) {
	n := v.namespace(ns)
	err := cond.check(v.currentNamespace(n))
	if !n.exists() {
		return condition{None: &etagList{Any: true}}, err
	}
	return condition{Match: &etagList{Revisions: []uint64{n.Revision}}}, err
}

// sendWriteResult answers what a set, delete or patch has changed, or with ?dry-run what it would change.
func (c *request) sendWriteResult(op string, res *result, also responseExtras) error {
	if res.etag != 0 && op != "delete" {
		c.setETag(res.etag)
	}
	also.Notes = append(also.Notes, res.notes...)
	if res.dryRun {
		return c.sendDiff(res.diff, also)
	}
	if res.revertsAt != 0 {
		c.w.Header()["Confman-Reverts-At"] = []string{formatTime(res.revertsAt)}
	}

	if res.declassified != nil {
		also.Notes = append(also.Notes, fmt.Sprintf("%s was sealed, and everybody can read it now; with ?seal a value stays a secret", truncate(strings.Join(res.declassified, ", "), 500)))
	}
	switch op {
	case "set":
		body := res.body
		if also.Notes != nil {
			notes, _ := json.Marshal(also.Notes, replaceInvalidUTF8) // cannot fail
			body = slices.Concat(bytes.TrimSuffix(body, []byte("}")), []byte(`,"notes":`), notes, []byte("}"))
		}
		return c.sendJSON(res.putStatus(), body)
	case "delete":
		return c.sendNoContent(http.StatusNoContent)
	}
	return c.sendJSON(http.StatusOK, struct {
		Revision uint64 `json:"revision"`
		Changed  int    `json:"changed"`
		responseExtras
	}{res.rev, res.changed, also})
}

// sendDiff answers what a change would do, as one page.
func (c *request) sendDiff(would []difference, also responseExtras) error {
	p := &page{limit: maxChanges, maxBytes: math.MaxInt, plain: c.wantsText(), extras: also}
	for _, d := range would {
		if _, err := d.addTo(p); err != nil {
			return err
		}
	}
	return p.send(c)
}

// addTo puts the difference into a list. It returns false if the page is full.
func (d difference) addTo(p *page) (bool, error) {
	if p.plain {
		return p.add(d.Key, []byte(strings.TrimSuffix(d.text(), "\n"))), nil
	}
	item, err := json.Marshal(d)
	if err != nil {
		return false, err
	}
	return p.add(d.Key, item), nil
}

// putStatus is 201 if something was made, and 200 if it was there.
func (r *result) putStatus() int {
	if r.created {
		return http.StatusCreated
	}
	return http.StatusOK
}
