// This file resolves references in layers, for run, sync, export and get. The layers and the cache always
// hold the values as stored, and only what is merged from them is expanded. The references
// themselves are in format_expand.go.

package main

import (
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

func registerExpand(f *flag.FlagSet, expand *bool) {
	f.BoolVar(expand, "expand", false, "replace every ${NAME} in values with the setting that has that variable name, or fail")
}

// alone returns one layer with its values as stored, because its references may lead to other layers.
func (l layer) alone() layers {
	l.delivery.expand, l.delivery.asStored = false, true
	return layers{l}
}

// resolvesVariables reports whether the references in variables are replaced. Without -expand, an old cache
// that lacks the types is exempt, and the work is skipped unless a value has a ${.
func (ls layers) resolvesVariables() bool {
	d := ls[0].delivery
	if d.expand || d.asStored || slices.ContainsFunc(ls, layer.isOldCache) {
		return d.expand
	}
	for _, l := range ls {
		for _, text := range l.decrypted {
			if strings.Contains(text, "${") {
				return true
			}
		}
		for _, v := range l.keys {
			if d.dotnet && strings.Contains(v.Value, "${") {
				return true
			}
		}
	}
	return false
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
func (ls layers) expand(m *merger, merge mergeFunc, asVariables, isStrict bool) error {
	x := ls.newExpander(m, merge)
	x.isStrict = isStrict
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
	if !ls[0].delivery.expand {
		ls = ls.involvedInReferences()
	}
	m, _ := ls.mergeVariables()
	if err := ls.expand(m, layers.mergeVariables, !ls[0].delivery.filesOnly, ls[0].delivery.expand); err != nil {
		return err
	}
	o.notes = append(o.notes, m.notes...)
	o.addSubstitutions(m)
	o.expandedSecrets = m.secretStrings()
	o.limited = map[string]bool{}
	for name, v := range m.values {
		o.env[name] = v.Value
		o.limited[name] = v.isLimited
	}
	return nil
}

// involvedInReferences returns the layers without most variables that neither have a reference nor are the
// target of one. Indexing those would slow every start.
func (ls layers) involvedInReferences() layers {
	var involved keyIndex
	note := func(name, value string) {
		if strings.Contains(value, "${") {
			involved.add(name)
			for _, match := range referenceName.FindAllStringSubmatch(value, -1) {
				involved.add(match[1])
			}
		}
	}
	for _, l := range ls {
		for name, value := range l.decrypted {
			note(name, value)
		}
		for key, v := range l.keys {
			note(key, v.Value)
		}
	}

	ls = slices.Clone(ls)
	for i, l := range ls {
		ls[i].decrypted, ls[i].Entries = map[string]string{}, map[string]typedValue{}
		for name, value := range l.decrypted {
			if involved.spellings(name) != nil {
				ls[i].decrypted[name] = value
			}
		}
		for key, v := range l.Entries {
			if involved.spellings(key) != nil || l.delivery.hasOwnFile(key) {
				ls[i].Entries[key] = v
			}
		}
	}
	return ls
}

var referenceName = regexp.MustCompile(`\$\{((?:\w|` + visibleNonASCII + `)+)`)

// secretStrings returns the merged values that are secret, and of a kind that references can change.
func (m *merger) secretStrings() (secrets []string) {
	for _, v := range m.values {
		if v.isSecret && v.Type == "string" && !v.isField {
			secrets = append(secrets, v.Value)
		}
	}
	return secrets
}

// assignmentNotes warns about each variable that a command assigns with "env" after a reference has
// put it into a value that the command does not assign.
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
			const format = `"env" sets %s after references to it have been resolved; override these too: %s`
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

// missingExpandNotes suggests -expand if the values of a JSON, YAML, TOML or properties file refer to other
// settings. Those stay by default, because frameworks such as Spring resolve them.
func (ls layers) missingExpandNotes() []string {
	d := ls[0].delivery
	if d.expand || slices.ContainsFunc(ls, layer.isOldCache) || !slices.ContainsFunc(d.files, managedFile.isDocument) {
		return nil
	}
	return suggestExpand(ls.referringKeys(mergeByKey(d.dotnet, everyKey)))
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
