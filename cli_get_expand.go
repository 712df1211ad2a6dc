// This file implements -expand for "confman get", and suggests the flag where it is missing. Unlike
// the other commands, get can expand without a private key, by hiding what depends on a secret.

package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// expandKey applies -expand to the stored value of one key.
func (c *getCmd) expandKey(ctx context.Context, ref reference, key, stored string) (string, error) {
	if !mayHaveReference(stored, true) {
		return stored, nil
	}
	data, err := c.readNamespace(ctx, ref, readOptions{level: preferLinearizable})
	values := data.typedValues()
	if !c.expand { // a suggestion is no reason to fail
		c.expandNamespace(ref, values, key)
		return stored, nil
	}
	if err != nil {
		return "", err
	}
	if _, ok := values[key]; !ok {
		return "", fmt.Errorf("key %s has just been deleted from %s", key, ref)
	}
	err = c.expandNamespace(ref, values, key)
	return values[key].Value, err
}

// expandNamespace applies -expand to the values of one namespace: to one key, or to all if key is empty.
func (c *getCmd) expandNamespace(ref reference, values map[string]typedValue, key string) error {
	printed := textsOf(values)
	if key != "" {
		printed = map[string]string{key: printed[key]}
	}
	ls := layers{{Entries: values, ns: ref.ns, delivery: deliveryByKey}}
	expanded, err := c.expandValues(ls, mergeByKey(false, everyKey), printed, c.show || key != "")
	maps.Copy(values, expanded)
	return err
}

// expandValues returns what to print in place of some stored values, which are named as merge names
// them. Without -expand, that is nothing.
func (c *getCmd) expandValues(ls layers, merge mergeFunc, printed map[string]string, decrypts bool) (map[string]typedValue, error) {
	mayRefer := func(stored string) bool { return mayHaveReference(stored, decrypts) }
	if c.json || c.hide || !c.expand && namesWhere(printed, mayRefer) == "" {
		return nil, nil
	}
	ls = slices.Clone(ls)
	for i, l := range ls {
		ls[i] = l.keepEncrypted()
	}
	m, err := merge(ls)
	if err != nil {
		return nil, err
	}
	x := ls.newExpander(m, merge)
	m.notes = nil // they are about files
	maps.DeleteFunc(m.values, func(name string, _ layerValue) bool {
		_, isPrinted := printed[name]
		return !isPrinted
	})
	if !c.expand {
		warnAboutReferences(x, m.values, decrypts)
		return nil, nil
	}

	x.reveal = func(v layerValue) (typedValue, error) {
		if !decrypts {
			return typedValue{redactedValue, "string"}, nil
		}
		c.hasDecrypted = true
		v.typedValue = tryDecrypt(v.typedValue)
		return v.typedValue, ls.keyDecryptionError(map[string]layerValue{v.key: v})
	}
	if err := x.expandInto(m); err != nil {
		return nil, err
	}
	printNotes(m.notes)
	return c.replacements(m.values, decrypts)
}

// replacements returns the result of expandValues, given the expanded values.
func (c *getCmd) replacements(expanded map[string]layerValue, decrypts bool) (map[string]typedValue, error) {
	values := map[string]typedValue{}
	c.limited = map[string]bool{}
	var hidden []string
	for name, v := range expanded {
		c.limited[name] = v.isLimited
		switch {
		case v.isSecret && !decrypts:
			values[name] = typedValue{redactedValue, "string"}
			hidden = append(hidden, name)
		case v.Type == "string": // the others are printed as without the flag
			values[name] = v.typedValue
		}
	}
	slices.Sort(hidden)
	if hidden != nil && c.plain {
		return nil, fmt.Errorf("-plain cannot hide the values that hold secrets: %s; use -show to decrypt them", joinKeys(hidden))
	}
	if hidden != nil {
		warnf("hiding the values that hold secrets: %s; use -show to decrypt them", joinKeys(hidden))
	}
	return values, nil
}

// warnAboutReferences suggests -expand if any of the printed values would need it.
func warnAboutReferences(x *expander, printed map[string]layerValue, decrypts bool) {
	var keys []string
	for name := range printed {
		v := x.values[name]
		if decrypts {
			v.typedValue = tryDecrypt(v.typedValue)
			x.values[name] = v
		}
		if x.refersToOther(name) {
			keys = append(keys, v.key)
		}
	}
	printNotes(suggestExpand(keys))
}

// mayHaveReference reports whether -expand could change a stored value.
func mayHaveReference(stored string, decrypts bool) bool {
	if decrypts {
		stored = tryDecrypt(typedValue{Value: stored}).Value
	}
	return strings.Contains(stored, "${")
}
