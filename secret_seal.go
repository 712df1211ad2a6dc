// This file implements seal, for clients that cannot encrypt secrets themselves. The node that
// receives a write encrypts its values to the namespace's recipients as it parses them, so the
// plaintext reaches no log, disk or other node. Each kind of body has one function here, which
// returns it as if the client had sent encrypted values.

package main

import (
	"cmp"
	"encoding/json/v2"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

// entryChange returns the body of a request that sets a single key.
func (c *request) entryChange() (change, error) {
	if c.query.Has("seal") && c.key == recipientsKey {
		return change{}, errSealsRecipients
	}
	ch, err := c.parseEntryBody()
	if err != nil || !c.query.Has("seal") {
		return ch, err
	}
	secrets, err := c.encryptSelection(map[string]typedValue{c.key: {*ch.Value, ch.Type}}, "")
	if err != nil {
		return ch, err
	}
	return change{c.key, new(secrets[c.key]), "string"}, c.checkValue(secrets[c.key], "string")
}

var errSealsRecipients = errBadRequest.errorf("%s lists the recipients and cannot be encrypted; omit seal", recipientsKey)

// placeholderProblem refuses the value that "confman export -hide" writes in place of a secret.
func placeholderProblem(name string) error {
	return errInvalidValue.quotef("%s is %s, the placeholder for a hidden secret; omit it to keep the secret, or send its value",
		truncate(name, 100), redactedValue)
}

// batch returns the body of a batch write, and whether it has encrypted any of it.
func (c *request) batch() (batch batchWrite, sealed bool, err error) {
	batch, err = c.parseBatch()
	if err != nil || !batch.has(func(ch batchChange) bool { return ch.Seal }) {
		return batch, false, err
	}
	batch, err = c.sealBatch(batch)
	return batch, true, err
}

// sealBatch encrypts the values that ask for it. If that is for the stored recipients, the result
// also requires that those have not changed.
func (c *request) sealBatch(batch batchWrite) (batchWrite, error) {
	list := batch.Changes[recipientsKey]
	if list.Seal {
		return batch, errSealsRecipients
	}
	plaintexts, choices := map[string]typedValue{}, map[string]expiryChoice{}
	for key, ch := range batch.Changes {
		if ch.Seal {
			plaintexts[key] = typedValue{*ch.Value, ch.Type}
		}
		if ch.Expires != nil {
			var err error
			if choices[key], err = parseExpiresParam(*ch.Expires); err != nil {
				return batch, asProblem(err).inField(key)
			}
		}
	}
	secrets, listRevision, err := c.encryptValues(plaintexts, choices, *cmp.Or(list.Value, new("")))
	if err != nil {
		return batch, err
	}
	if listRevision != nil && list.IfRevision == nil {
		list.IfRevision = listRevision
		batch.Changes[recipientsKey] = list
	}
	for key, secret := range secrets {
		if err := c.checkValue(secret, "string"); err != nil {
			return batch, asProblem(err).inField(key)
		}
		batch.Changes[key] = batchChange{
			Value: &secret, Type: "string", IfRevision: batch.Changes[key].IfRevision, Restate: batch.Changes[key].Restate,
		}
	}
	return batch, nil
}

// flatFile returns the body of a request that has no ?format. ?key selects the values to encrypt,
// by default all but AGE_RECIPIENTS.
func (c *request) flatFile() (importFile, error) {
	f, err := c.parseFlatFile()
	if err != nil || !c.query.Has("seal") {
		return f, err
	}
	values, types := f.values(), f.types()
	selected := c.query["key"]
	if selected == nil {
		selected = slices.Collect(maps.Keys(values))
	}
	plaintexts := map[string]typedValue{}
	for _, name := range selected {
		value, ok := values[name]
		if !ok {
			return f, errBadRequest.quotef("cannot encrypt %s: the request has no value for it", truncate(name, 100))
		}
		if value == redactedValue { // it keeps the stored value
			continue
		}
		isImport := c.query.Has("raw") && f.typ == ""
		if err := checkDecrypted(name, value, ""); err != nil && isImport { // resolve sees only the result
			return f, err
		}
		plaintexts[name] = typedValue{value, types[name]}
	}
	secrets, err := c.encryptSelection(plaintexts, values[recipientsKey])
	if err != nil || len(secrets) == 0 {
		return f, err
	}
	// A follower has to encode the file again, so the leader does too, for the same result.
	body, err := f.marshalWith(secrets)
	if err != nil {
		return f, err
	}
	encrypted, err := parseImportFile(c.ns, body)
	encrypted.typ, encrypted.notes = f.typ, f.notes
	return encrypted, err
}

// document returns the body of a request with ?format. With ?seal, it does what
// "confman import -secret" does before sending a file, so the result is in formatTyped.
func (c *request) document() (parsedFile, error) {
	f, err := c.parseFileBody()
	if err != nil || !c.query.Has("seal") {
		return f, err
	}
	if err := c.s.awaitReadIndex(c.r.Context(), noBarrier); err != nil {
		return f, err
	}
	prune := c.r.Method == http.MethodPut
	var stored map[string]typedValue
	err = c.view(func(v *view) (err error) {
		stored, err = v.importTarget(c.ns, f, prune)
		return err
	})
	if err != nil {
		return f, err
	}
	if f, err = f.resolve(stored, prune); err != nil {
		return f, err
	}
	selected, err := f.selectKeys(c.query["key"])
	if err != nil {
		return f, err
	}
	slices.Sort(selected)
	isSelected := func(key string) bool {
		_, found := slices.BinarySearch(selected, key)
		return found || selected == nil
	}
	f.keepText(isSelected)
	f.protect(stored, isSelected)

	plaintexts := maps.Clone(f.values)
	maps.DeleteFunc(plaintexts, func(key string, v typedValue) bool { return !isSelected(key) || v.Value == redactedValue })
	secrets, err := c.encryptSelection(plaintexts, f.values[recipientsKey].Value)
	for key, secret := range secrets {
		f.values[key] = typedValue{secret, "string"}
	}
	f.format, f.literal = formatTyped, true
	return f, err
}

// withoutPlaintext returns the write that a follower forwards: the client's own, or if that asks
// for encryption, an equivalent one with encrypted values.
func (c *request) withoutPlaintext() (w forwardedWrite, err error) {
	isBatch := c.route.pattern == batchPath
	if !c.query.Has("seal") && !isBatch {
		return forwardedWrite{query: c.r.URL.RawQuery, body: c.rawBody}, nil
	}
	release, err := c.admitBody()
	if err != nil {
		return w, err
	}
	defer release()
	query := url.Values{}
	maps.Copy(query, c.query)
	query.Del("seal")
	query.Del("key")
	query.Del("expires")
	switch {
	case isBatch:
		var batch batchWrite
		var sealed bool
		if batch, sealed, err = c.batch(); err == nil && sealed {
			w.body, err = json.Marshal(batch)
		} else if err == nil {
			w.body = c.rawBody
		}
	case c.key != "":
		var ch change
		if ch, err = c.entryChange(); err == nil {
			w.body = []byte(*ch.Value)
		}
		query.Set("raw", "")
		query.Del("type")
	case query.Has("format"):
		var f parsedFile
		if f, err = c.document(); err == nil {
			w.body, err = marshalTyped(f.values)
		}
		w.notes = f.notes
		query.Set("format", string(formatTyped))
		query.Del("document")
	default:
		var f importFile
		if f, err = c.flatFile(); err == nil {
			w.body, err = f.marshalWith(nil)
		}
		w.notes = f.notes
	}
	w.query = query.Encode()
	return w, err
}

var errExpiresWithoutSeal = errBadRequest.errorf("expires gives a new secret a date; add seal, or use revert to end a setting")

// parseExpiresParam parses ?expires, or that field of a batch.
func parseExpiresParam(text string) (expiryChoice, error) {
	if text == "never" {
		return fixedExpiry(time.Time{}), nil
	}
	if seconds := parseAPIDuration(text); 0 < seconds && seconds <= maxDurationSeconds {
		return durationExpiry(seconds), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil || !at.After(wallClock()) || !isFourDigitYear(at) {
		return nil, errBadRequest.quotef("expires must be never, a duration such as 90d, or a future time in RFC 3339, not %q",
			truncate(text, 40))
	}
	return fixedExpiry(at), nil
}

// encryptSelection is encryptValues for the values that ?seal selects, to which ?expires applies.
func (c *request) encryptSelection(values map[string]typedValue, list string) (secrets map[string]string, err error) {
	choices := map[string]expiryChoice{}
	if c.query.Has("expires") {
		choice, err := parseExpiresParam(c.query.Get("expires"))
		if err != nil {
			return nil, err
		}
		for name := range values {
			choices[name] = choice
		}
		if delete(choices, recipientsKey); len(choices) == 0 {
			return nil, errBadRequest.errorf("expires has no effect, because the request has no value to encrypt; send the value")
		}
	}
	secrets, _, err = c.encryptValues(values, choices, list)
	return secrets, err
}

// maxKeyExchanges limits the values that one request encrypts times their recipients. Each pair
// takes about 0.1 ms, during which a large document keeps others waiting; see documentGate.
const maxKeyExchanges = 30_000

// encryptValues returns the secrets for values, other than AGE_RECIPIENTS. A value that is already
// encrypted stays as it is. choices holds the expiries that the request asks for.
//
// Sharing rules take precedence over any list. Otherwise list is the AGE_RECIPIENTS that the same
// write sets. If it is empty, the stored list applies, and listRevision is its revision, or 0 if
// there is none. Without one, "always" applies, and the result includes it as AGE_RECIPIENTS.
func (c *request) encryptValues(values map[string]typedValue, choices map[string]expiryChoice, list string) (
	secrets map[string]string, listRevision *uint64, err error,
) {
	delete(values, recipientsKey)
	if _, ok := values[""]; ok {
		return nil, nil, checkKey("")
	}
	if len(values) == 0 {
		return nil, nil, nil
	}
	if len(values) > maxChanges {
		return nil, nil, errWriteTooLarge
	}
	secrets = map[string]string{}
	if fresh := c.s.node.readIndex.freshAsOf.Load(); fresh == nil || fresh.Before(c.start) {
		if err := c.s.awaitReadIndex(c.r.Context(), noBarrier); err != nil {
			return nil, nil, err
		}
	}
	if err := checkSealable(values, choices); err != nil {
		return nil, nil, err
	}
	var names []string
	for name := range values {
		names = append(names, variableNames(name)...)
	}
	exposed, replaced := exposedValues{}, map[string]entry{}
	err = c.s.store.view(func(v *view) error {
		for r := range v.entriesByVariable(c.ns, names) {
			e := r.entry()
			v.addExposed(exposed, e)
			replaced[e.Key] = *e
		}
		switch current := c.s.recipientsOf(v, c.ns); {
		case current.Managed:
			list = strings.Join(current.publicKeys(), " ")
		case list == "":
			stored := cmp.Or(v.entry(c.ns, recipientsKey), &entry{})
			list, listRevision = stored.Value, &stored.Revision
			if list == "" {
				list = strings.Join(current.Always, " ")
				secrets[recipientsKey] = list
			}
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}

	plaintexts, listed := 0, len(splitRecipients(list))
	for _, v := range values {
		if !isEncrypted(v.Value) {
			plaintexts++
		}
	}
	if plaintexts > maxKeyExchanges/max(listed, 1) {
		return nil, nil, errTooLarge.errorf("%d values times %d recipients exceeds the limit of %d for seal; "+
			`send fewer values at a time, or encrypt them with "confman import -secret"`, plaintexts, listed, maxKeyExchanges)
	}
	recipients, err := parseRecipients(list)
	if err != nil {
		return nil, nil, errConflict.errorf("%v", err)
	}
	if len(recipients) == 0 {
		return nil, nil, &problem{kind: errConflict, code: codeNoRecipients, detail: fmt.Sprintf(
			`namespace %s has no recipients; add one with "confman share -always %[1]s NAME age1..."`, c.ns)}
	}
	predecessor := predecessors(replaced)
	for name, v := range values {
		secrets[name] = v.Value
		if isEncrypted(v.Value) {
			continue
		}
		if err := c.checkActive(); err != nil {
			return nil, nil, err
		}
		setAt := c.s.node.clock.holdBack(wallClock()) // findExposure compares it with timestamps
		l := newLabel(predecessor(name).Value, v.Value, setAt, choices[name])
		l.ns, l.typ, l.mustRotate = c.ns, v.Type, exposed.has(name, v.Value)
		secrets[name], err = encryptWithLabel(recipients, l, v.Value)
		if err != nil {
			return nil, nil, errInvalidValue.quotef("cannot encrypt %s: %v", truncate(name, 100), err)
		}
	}
	return secrets, listRevision, nil
}

// checkSealable refuses a placeholder, and an expiry for a value whose label is already written.
func checkSealable(values map[string]typedValue, choices map[string]expiryChoice) error {
	for name, v := range values {
		if v.Value == redactedValue {
			return placeholderProblem(name)
		}
		if choices[name] != nil && isEncrypted(v.Value) {
			return errBadRequest.quotef("%s is already encrypted, so expires cannot give it a date; send its plaintext", truncate(name, 100))
		}
	}
	return nil
}

// addExposed adds the plaintext of a stored entry to x. A node cannot decrypt a secret that is marked for
// rotation, so for that it adds the plaintext in the key's history.
func (v *view) addExposed(x exposedValues, e *entry) {
	x.add(e.Key, e.Value)
	if !readLabel(e.Value).mustRotate {
		return
	}
	var budget scanBudget
	for past := range v.walkKeyBackward(e.Namespace, e.Key, revisionEnd(e.Revision), nil) {
		x.add(e.Key, *cmp.Or(past.event().OldValue, new("")))
		if !budget.take(past) {
			return
		}
	}
}
