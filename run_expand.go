// This file applies -expand to layers, for run, sync and export. The layers and the cache always
// hold the values as stored, and only what is merged from them is expanded. The references
// themselves are in format_expand.go.

package main

import (
	"flag"
	"maps"
	"slices"
	"strings"
)

func registerExpand(f *flag.FlagSet, expand *bool) {
	f.BoolVar(expand, "expand", false, "replace ${NAME} in values with the setting that has that variable name")
}

// alone returns one layer without -expand, because its references may lead to other layers.
func (l layer) alone() layers {
	l.delivery.expand = false
	return layers{l}
}

// newExpander returns an expander for a copy of values that were merged from the layers. They can
// also refer to the keys that have files of their own.
func (ls layers) newExpander(merged map[string]layerValue, maxValue int) *expander {
	values := map[string]layerValue{}
	for i, l := range ls {
		for key, v := range l.keys {
			if l.delivery.hasOwnFile(key) {
				values[key] = layerValue{typedValue: v, layer: i, key: key, isSecret: isEncrypted(l.Entries[key].Value)}
			}
		}
	}
	maps.Copy(values, merged)
	for key, v := range values {
		v.isLimited = ls[v.layer].allowed != nil
		values[key] = v
	}
	return newExpander(values, maxValue, func(layer int, name string) bool { return ls[layer].allowed.allows(name) })
}

// expand replaces the references in values that were merged from the layers.
func (ls layers) expand(merged map[string]layerValue, asVariables bool) error {
	maxValue := maxExpandedValue
	if asVariables {
		maxValue = maxVariableSize
	}
	x := ls.newExpander(merged, maxValue)
	if err := ls.keyDecryptionError(x.values); err != nil { // ciphertext must not be inserted
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(merged)) {
		if err := x.expand(key); err != nil {
			return err
		}
		merged[key] = x.values[key]
	}
	return nil
}

// variables is env with the type and origin of each value.
func (ls layers) variables() map[string]layerValue {
	merged := map[string]layerValue{}
	for i, l := range ls {
		passed := slices.DeleteFunc(slices.Collect(maps.Keys(l.Entries)), l.delivery.hasOwnFile)
		keys, _, _ := processNaming.names(slices.Values(passed))
		for name, text := range l.decrypted {
			stored := l.Entries[keys[name]]
			v := typedValue{text, stored.plainType()}
			merged[name] = layerValue{typedValue: v, layer: i, key: keys[name], isSecret: isEncrypted(stored.Value)}
		}
	}
	return merged
}

// expandEnv replaces the references in the variables of o.
func (ls layers) expandEnv(o *output) error {
	variables := ls.variables()
	if err := ls.expand(variables, !ls[0].delivery.filesOnly); err != nil {
		return err
	}
	o.limited = map[string]bool{}
	for name, v := range variables {
		o.env[name], o.limited[name] = v.Value, v.isLimited
	}
	return nil
}

// suggestExpand warns if values refer to other settings and -expand is missing. It reports whether
// it has warned.
func (ls layers) suggestExpand() bool {
	d := ls[0].delivery
	if d.expand || slices.ContainsFunc(ls, func(l layer) bool { return l.Entries == nil }) {
		return false
	}
	var keys []string
	find := func(merged map[string]layerValue) {
		x := ls.newExpander(merged, 0)
		for key, v := range merged {
			if !d.hasOwnFile(v.key) && x.refersToOther(key) {
				keys = append(keys, v.key)
			}
		}
	}
	find(ls.variables())
	if d.dotnet || slices.ContainsFunc(d.files, managedFile.isDocument) {
		m, _ := ls.merge(d.dotnet, everyKey) // validate reports an error
		find(m.values)
	}
	if keys == nil {
		return false
	}
	slices.Sort(keys)
	warnf("these values refer to other settings: %s; add -expand unless the application resolves ${NAME} itself",
		truncate(strings.Join(slices.Compact(keys), ", "), 200))
	return true
}
