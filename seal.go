// This file implements ?seal, which encrypts values for clients that cannot do so themselves.

package main

import (
	"cmp"
	"net/http"
	"strings"
)

// encryptBody implements ?seal, for clients that cannot encrypt secrets themselves. The node that
// receives the request encrypts its values to the namespace's recipients before anything else sees
// them, so the plaintext reaches no log, disk or other node. The request then continues as if the
// client had sent encrypted values.
func (c *request) encryptBody() error {
	if !c.query.Has("seal") {
		return nil
	}
	encrypt := c.encryptFile
	switch {
	case c.query.Has("format"):
		encrypt = c.encryptImport
	case c.key != "":
		encrypt = c.encryptValue
	case c.route.method == http.MethodPut:
		return errBadRequest.errorf("seal requires format when it replaces a namespace; add format, or use PATCH")
	}
	if err := encrypt(); err != nil {
		return err
	}
	c.query.Del("seal")
	c.query.Del("key")
	c.r.URL.RawQuery = c.query.Encode()
	return nil
}

// encryptValue encrypts a request that sets a single key.
func (c *request) encryptValue() error {
	if c.key == recipientsKey {
		return errBadRequest.errorf("%s lists the recipients and cannot be encrypted; omit seal", recipientsKey)
	}
	ch, err := c.parseEntryBody()
	if err != nil {
		return err
	}
	list, _, err := c.storedRecipients()
	if err != nil {
		return err
	}
	secrets, err := c.encryptValues(list, map[string]string{c.key: *ch.Value}, map[string]string{c.key: ch.Type})
	if err != nil {
		return err
	}
	c.rawBody = []byte(cmp.Or(secrets[c.key], *ch.Value))
	c.query.Set("raw", "")
	c.query.Del("type")
	return nil
}

// encryptFile encrypts the values in a file or JSON object: those selected by ?key, or else all of
// them. AGE_RECIPIENTS is never encrypted; if the body sets it, the new recipients apply.
func (c *request) encryptFile() error {
	for _, name := range []string{"from", "rename"} {
		if c.query.Has(name) {
			return errBadRequest.errorf("%s and seal are mutually exclusive; only values in the request body can be encrypted", name)
		}
	}
	f := importFile{ns: c.ns}
	var err error
	if c.query.Has("raw") {
		f, err = c.parseRawFile()
	} else {
		err = c.decodeBody(&f.object)
	}
	if err != nil {
		return err
	}
	values := f.values()
	list := values[recipientsKey]
	if selected, ok := c.query["key"]; ok {
		all := values
		values = map[string]string{}
		for _, name := range selected {
			value, ok := all[name]
			if !ok {
				return errBadRequest.quotef("cannot encrypt %s: the request has no value for it", truncate(name, 100))
			}
			values[name] = value
		}
	}
	delete(values, recipientsKey)
	if len(values) == 0 {
		return nil
	}

	isDefault := false
	if list == "" {
		list, isDefault, err = c.storedRecipients()
		if err != nil {
			return err
		}
	}
	secrets, err := c.encryptValues(list, values, f.types())
	if err != nil {
		return err
	}
	if isDefault {
		secrets[recipientsKey] = strings.Join(splitRecipients(list), " ")
	}
	c.notes = f.notes
	c.rawBody, err = f.marshalWith(secrets)
	return err
}

// encryptImport implements ?seal for importFormat. It does what "confman import -secret" does
// before sending a file, so the request continues in formatTyped.
func (c *request) encryptImport() error {
	f, err := c.parseFileBody()
	if err != nil {
		return err
	}
	list, isDefault, err := c.storedRecipients()
	if err != nil {
		return err
	}
	var stored map[string]typedValue
	err = c.s.store.view(func(v *view) error {
		stored = v.typedValues(c.ns)
		return nil
	})
	if err != nil {
		return err
	}
	if f, err = f.resolve(stored); err != nil {
		return err
	}
	selection := secretSelection{enabled: true}
	if selection.names, err = f.selectKeys(c.query["key"]); err != nil {
		return err
	}
	f.protect(stored, selection.has)

	plaintexts, types := map[string]string{}, map[string]string{}
	for key, v := range f.values {
		if selection.has(key) && key != recipientsKey && v.Value != redactedValue {
			plaintexts[key], types[key] = v.Value, v.Type
		}
	}
	if len(plaintexts) > maxChanges {
		return errWriteTooLarge
	}
	if len(plaintexts) > 0 {
		if own, ok := f.values[recipientsKey]; ok {
			list = own.Value
		} else if isDefault {
			f.values[recipientsKey] = typedValue{strings.Join(splitRecipients(list), " "), "string"}
		}
		secrets, err := c.encryptValues(list, plaintexts, types)
		if err != nil {
			return err
		}
		for key, secret := range secrets {
			f.values[key] = typedValue{secret, "string"}
		}
	}

	c.notes = f.notes
	c.query.Set("format", string(formatTyped))
	c.query.Del("document")
	c.rawBody, err = marshalTyped(f.values)
	return err
}

// storedRecipients returns the AGE_RECIPIENTS of the request's namespace. If it has none, the
// result is the list under alwaysRecipient, and isDefault is true.
func (c *request) storedRecipients() (list string, isDefault bool, err error) {
	if err := c.s.awaitReadIndex(c, noBarrier); err != nil {
		return "", false, err
	}
	err = c.s.store.view(func(v *view) error {
		own := v.valueOrEmpty(c.ns, recipientsKey)
		list, isDefault = cmp.Or(own, v.valueOrEmpty(namesNamespace, alwaysRecipient)), own == ""
		return nil
	})
	return list, isDefault, err
}

// encryptValues encrypts values to a list of recipients. Values that are already encrypted are left
// out of the result.
func (c *request) encryptValues(list string, values, types map[string]string) (secrets map[string]string, err error) {
	recipients, err := parseRecipients(list)
	if err != nil {
		return nil, errConflict.errorf("%v", err)
	}
	if len(recipients) == 0 {
		return nil, errConflict.errorf(`namespace %s has no recipients; set %s to public keys from "confman -keygen age"`,
			c.ns, recipientsKey)
	}
	secrets = map[string]string{}
	for name, value := range values {
		if isEncrypted(value) {
			continue
		}
		secrets[name], err = encryptSecret(recipients, c.ns, types[name], value)
		if err != nil {
			return nil, errInvalidValue.quotef("cannot encrypt %s: %v", truncate(name, 100), err)
		}
	}
	return secrets, nil
}
