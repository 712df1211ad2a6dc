// This file applies -expand to layers, for run, sync, export and get. The layers and the cache always
// hold the values as stored, and only what is merged from them is expanded. The references
// themselves are in format_expand.go.

package main

import (
	"flag"
	"fmt"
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

// A mergeFunc merges layers in one way: as variables, or as some kind of file.
type mergeFunc func(layers) (*merger, error)

// mergeByKey returns the mergeFunc for layers.merge.
func mergeByKey(isDotnet bool, includes func(key string) bool) mergeFunc {
	return func(ls layers) (*merger, error) { return ls.merge(isDotnet, includes) }
}

// mergeVariables is env with the type and origin of each value. It cannot fail.
func (ls layers) mergeVariables() (*merger, error) {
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
	return &merger{values: merged}, nil
}

// newNameScope returns a copy of values that were merged from the layers, together with the keys that
// have files of their own.
func (ls layers) newNameScope(merged map[string]layerValue) nameScope {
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
	return newNameScope(values, func(layer int, name string) bool { return ls[layer].allowed.allows(name) })
}

// newExpander returns an expander for m, which is the result of merge. It fails if it needs a secret
// that the layers have not decrypted.
func (ls layers) newExpander(m *merger, merge mergeFunc) *expander {
	x := newExpander(ls.newNameScope(m.values))
	x.reveal = func(v layerValue) (typedValue, error) {
		return v.typedValue, ls.keyDecryptionError(map[string]layerValue{v.key: v})
	}
	scopes := map[int]nameScope{}
	x.before = func(layer int) (nameScope, error) {
		if _, ok := scopes[layer]; !ok {
			earlier, err := merge(ls[:layer])
			if err != nil {
				return nameScope{}, err
			}
			scopes[layer] = ls[:layer].newNameScope(earlier.values)
		}
		return scopes[layer], nil
	}
	return x
}

// expand replaces the references in m, which is the result of merge, and adds to its notes.
func (ls layers) expand(m *merger, merge mergeFunc, asVariables bool) error {
	x := ls.newExpander(m, merge)
	if asVariables {
		x.maxValue = maxVariableSize
	}
	if err := ls.keyDecryptionError(x.values); err != nil { // names them all at once
		return err
	}
	return x.expandInto(m)
}

// expandInto expands the values that m has, and adds to its notes.
func (x *expander) expandInto(m *merger) error {
	for _, key := range slices.Sorted(maps.Keys(m.values)) {
		if err := x.expand(key); err != nil {
			return err
		}
		m.values[key] = x.values[key]
	}
	m.notes = append(m.notes, limitMessages(uniqueStrings(x.notes))...)
	m.substitutions = slices.Collect(maps.Keys(x.substitutions))
	return nil
}

// expandEnv replaces the references in the variables of o.
func (ls layers) expandEnv(o *output) error {
	m, _ := ls.mergeVariables()
	if err := ls.expand(m, layers.mergeVariables, !ls[0].delivery.filesOnly); err != nil {
		return err
	}
	o.notes = append(o.notes, m.notes...)
	o.substitutions = m.substitutions
	o.expandedSecrets = m.secretStrings()
	o.limited = map[string]bool{}
	for name, v := range m.values {
		o.env[name] = v.Value
		o.limited[name] = v.isLimited
	}
	return nil
}

// secretStrings returns the merged values that are secret, and of a kind that -expand can change.
func (m *merger) secretStrings() (secrets []string) {
	for _, v := range m.values {
		if v.isSecret && v.Type == "string" && !v.isField {
			secrets = append(secrets, v.Value)
		}
	}
	return secrets
}

// assignmentNotes warns about each variable that a command assigns with "env" after -expand has
// substituted it into a value that the command does not assign.
func (ls layers) assignmentNotes(command []string) (notes []string) {
	assigned := assignedVariables(command)
	if assigned == nil {
		return nil
	}
	spellings := func(key string) []string { return []string{envName(key), dotnetKey(key)} }
	substitutions := ls.output().substitutions
	for _, name := range assigned {
		var targets []string
		for _, s := range substitutions {
			if slices.Contains(spellings(s.source), name) && !containsAny(spellings(s.target), assigned) {
				targets = append(targets, s.target)
			}
		}
		if targets != nil {
			slices.Sort(targets)
			const format = `"env" sets %s after -expand has substituted it; override these too: %s`
			notes = append(notes, fmt.Sprintf(format, name, joinKeys(slices.Compact(targets))))
		}
	}
	return notes
}

// referringKeys returns the stored keys whose values -expand would fill in from other settings.
func (ls layers) referringKeys(merge mergeFunc) (keys []string) {
	m, err := merge(ls)
	if err != nil { // the caller reports it
		return nil
	}
	x := ls.newExpander(m, merge)
	for key, v := range m.values {
		if !ls[0].delivery.hasOwnFile(v.key) && x.refersToOther(key) {
			keys = append(keys, v.key)
		}
	}
	return keys
}

// missingExpandNotes suggests -expand if the delivery lacks it, and values refer to other settings.
func (ls layers) missingExpandNotes() []string {
	d := ls[0].delivery
	if d.expand || slices.ContainsFunc(ls, func(l layer) bool { return l.Entries == nil }) {
		return nil
	}
	keys := ls.referringKeys(layers.mergeVariables)
	if d.dotnet || slices.ContainsFunc(d.files, managedFile.isDocument) {
		keys = append(keys, ls.referringKeys(mergeByKey(d.dotnet, everyKey))...)
	}
	return suggestExpand(keys)
}

// suggestExpand returns the note about a result of referringKeys, if that is not empty.
func suggestExpand(keys []string) []string {
	if len(keys) == 0 {
		return nil
	}
	slices.Sort(keys)
	return []string{fmt.Sprintf("these values refer to other settings: %s; add -expand unless the application resolves ${NAME} itself",
		truncate(strings.Join(slices.Compact(keys), ", "), 200))}
}
