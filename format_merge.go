// This file merges the layers of a document, by the settingID of their keys. Variables merge by name
// instead; see format_variables.go.

package main

import (
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"iter"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// isDotnetFile reports whether .NET reads a file, and so ignores the letter case of its keys.
func isDotnetFile(path string) bool {
	matches, _ := filepath.Match("appsettings*.json", strings.ToLower(filepath.Base(path)))
	return matches
}

// caseRule returns the nameRules that a file adds if it is one for .NET.
func caseRule(isDotnet bool) nameRules {
	if isDotnet {
		return inAnyCase
	}
	return 0
}

// A layerValue is a value in a merge, with its origin.
type layerValue struct {
	typedValue
	layer    int
	key      string // as stored; messages use it, because the name of a field may be part of a secret
	isSecret bool   // stored encrypted; the value may have been decrypted
	isField  bool   // of the object that is stored under key
	order    []int  // sorts the fields of an object as they were written

	isLimited bool         // holds text from a layer under -allow; set only by -expand
	parts     []layerValue // see storedParts
}

// storedParts returns the stored values that make up v. They are several once a later layer has
// changed one of its items.
func (v layerValue) storedParts() []layerValue {
	if v.parts == nil {
		return []layerValue{v}
	}
	return v.parts
}

// A merger merges layers. While it does, a field of an object that is stored whole can be a key of
// its own, even if its name is invalid; result joins such fields again.
type merger struct {
	isDotnet bool                  // letter case is ignored, and a key can change an item of an array
	values   map[string]layerValue // by the spelling of the earliest layer
	notes    []string

	substitutions []substitution // made by -expand
}

func (m *merger) id(key string) string {
	if m.isDotnet {
		key = strings.ToLower(key)
	}
	return settingID(key)
}

// add merges the next layer, which it consumes. The layer may change or remove only the earlier
// keys that allows accepts.
func (m *merger) add(ns string, over map[string]layerValue, allows func(key string) bool) error {
	warn := func(format string, args ...any) { m.notes = append(m.notes, ns+": "+fmt.Sprintf(format, args...)) }
	for _, note := range m.duplicateNotes(over) {
		warn("%s", note)
	}
	if len(m.values) == 0 {
		m.values = over
		return nil
	}
	if err := m.applyDotnetKeys(over, warn); err != nil {
		return fmt.Errorf("%s: %s", ns, asProblem(err).detail)
	}
	for m.openObjects(m.values, over) || m.openObjects(over, m.values) {
	}
	parents := m.parentIDs(m.values)
	maps.DeleteFunc(over, func(key string, v layerValue) bool { return v.isEmptyObject() && parents[m.id(key)] })

	before := maps.Clone(m.values)
	replacedBy := m.removeRelatives(over)
	spellings, err := indexKeys(maps.Keys(m.values)).findAll(maps.Keys(over), bySeparators|caseRule(m.isDotnet))
	if err = cmp.Or(err, checkDistinct(spellings)); err != nil {
		return fmt.Errorf("%s: %s", ns, asProblem(err).detail)
	}
	maps.Copy(replacedBy, m.removeLists(over))

	findRival := m.rivalFinder()
	findSection := m.sectionFinder()
	changed := slices.Collect(maps.Keys(replacedBy))
	for _, key := range slices.Sorted(maps.Keys(over)) {
		v := over[key]
		target := cmp.Or(spellings[key], key)
		if old, ok := before[target]; ok {
			if lost := v.takeType(old.typedValue); lost != "" {
				warn(msgStaysString, v.key, lost)
			}
			m.warnReplacedArray(old, v, warn)
			v.order = old.order
			changed = append(changed, target)
			delete(replacedBy, target)
		} else if rival, advice := findRival(key); rival != "" {
			warn("%s does not override %s, so both stay; %s", v.key, before[rival].key, advice)
		} else if other := findSection(key); other != "" {
			warn("the sections of %s and %s differ only in case, so both stay; spell them alike if they are one", v.key, before[other].key)
		}
		m.values[target] = v
	}

	slices.Sort(changed)
	lost := map[string][]string{} // by the key that replaces them
	for _, key := range slices.Compact(changed) {
		old := before[key]
		override := over[key].key // -allow has accepted it, and with __ it has another variable name
		isNamed := hasDotnetLevels(override) && m.id(nestedKey(override)) == m.id(nestedKey(key))
		isAllowed := allows(key)
		if !isAllowed && old.isField {
			isAllowed = allows(old.key) // the object that holds the field
		}
		if !isAllowed && !isNamed {
			return fmt.Errorf("%s would replace %s, which -allow does not list; delete the key that overrides it", ns, old.key)
		}
		if by := replacedBy[key]; by != "" && !old.isEmptyParent() {
			lost[over[by].key] = append(lost[over[by].key], old.key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(lost)) {
		warn("%s removes %s of an earlier layer", key, joinKeys(slices.Compact(lost[key])))
	}
	return nil
}

// duplicateNotes warns about the keys of one layer that name the same setting.
func (m *merger) duplicateNotes(layer map[string]layerValue) (notes []string) {
	groups := groupKeys(layer, func(key string) string { return m.id(nestedKey(key)) })
	for _, id := range slices.Sorted(maps.Keys(groups)) {
		if keys := groups[id]; len(keys) > 1 {
			notes = append(notes, strings.Join(keys, " and ")+" name the same setting, so the application may read either; delete one")
		}
	}
	return notes
}

const msgStaysString = "%s stays a string, although it overrides a value of type %s"

// rivalFinder returns a function that finds the current key which a new one seems meant to
// override, or "". Among variables, such a key may be overridden, so "confman get" hides it.
func (m *merger) rivalFinder() func(key string) (rival, advice string) {
	joinWords := strings.NewReplacer("-", "", "_", "").Replace // Spring reads max-age as maxAge
	words := func(key string) string { return joinWords(dotnetID(key)) }
	byID, byWords, byName := groupKeys(m.values, m.id), groupKeys(m.values, words), groupKeys(m.values, envName)
	return func(key string) (string, string) {
		for _, other := range slices.Concat(byWords[words(key)], byName[envName(key)]) {
			if m.id(other) != m.id(key) {
				return other, "spell them alike if they are one setting"
			}
		}
		for list := range listIndexes(m.id(key)) {
			if others := byID[list]; others != nil && m.values[others[0]].jsonKind() == '[' {
				return others[0], "to change an item of an array, set the whole array"
			}
		}
		return "", ""
	}
}

// sectionFinder returns a function that finds a current key whose section differs only in case from
// one of a new key, or "". Viper reads only one of two such sections. It finds each section once.
func (m *merger) sectionFinder() func(key string) string {
	levels := func(key string) []string { return append(slices.Collect(keyAncestors(m.id(key))), m.id(key)) }
	known, byLowercase := map[string]bool{}, map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(m.values)) {
		for _, id := range levels(key) {
			known[id], byLowercase[strings.ToLower(id)] = true, cmp.Or(byLowercase[strings.ToLower(id)], key)
		}
	}
	reported := map[string]bool{}
	return func(key string) string {
		for _, id := range levels(key) {
			if other := byLowercase[strings.ToLower(id)]; other != "" && !known[id] {
				if reported[id] {
					return ""
				}
				reported[id] = true
				return other
			}
		}
		return ""
	}
}

// parentIDs returns the IDs below which values has a setting.
func (m *merger) parentIDs(values map[string]layerValue) map[string]bool {
	parents := map[string]bool{}
	for key := range values {
		for parent := range keyAncestors(m.id(key)) {
			parents[parent] = true
		}
	}
	return parents
}

// parentKeys returns the first descendant of each ancestor of the keys, by the ID of that ancestor.
// Unlike parentIDs, it takes only a slash to make a parent.
func (m *merger) parentKeys(values map[string]layerValue) map[string]string {
	parents := map[string]string{}
	for key := range values {
		for parent := range keyAncestors(key) {
			parents[m.id(parent)] = min(key, cmp.Or(parents[m.id(parent)], key))
		}
	}
	return parents
}

// These hide a slash in the name of a field behind a character that no key has.
var (
	escapeField   = strings.NewReplacer("\x01", "\x01\x01", "/", "\x01\x02")
	unescapeField = strings.NewReplacer("\x01\x01", "\x01", "\x01\x02", "/")
)

// openObjects replaces objects in values by their fields where the other layer has something to
// merge them with, and reports whether it did. An object that was set as one value, and so could
// have been keys, is not merged with another such value.
func (m *merger) openObjects(values, other map[string]layerValue) (opened bool) {
	parents := m.parentIDs(other)
	rivals := groupKeys(other, m.id)
	ownParents, otherParents := m.parentKeys(values), m.parentKeys(other)
	for key, v := range maps.Clone(values) {
		id := m.id(key)
		otherChild := otherParents[id]
		overridesSection := otherChild != "" && v.layer > other[otherChild].layer
		if v.Type == "string" && overridesSection {
			v.takeType(typedValue{"{}", "json"})
		}

		overlaps := parents[id] || rivals[id] != nil
		if !overlaps || v.jsonKind() != '{' {
			continue
		}
		isAlsoParent := ownParents[id] != ""
		if isAlsoParent || len(key) > maxKeyBytes {
			continue
		}

		reader := jsonReader{stored: true, room: maxDocumentNodes}
		n, err := reader.valueNode(v.typedValue, 1)
		hasFields := err == nil && len(n.children) > 0
		mustMerge := parents[id] || v.isField
		staysWhole := hasFields && !mustMerge && n.hasValidNames(key)
		if !hasFields || staysWhole {
			values[key] = v
			continue
		}

		delete(values, key)
		for i, child := range n.children {
			field := v
			field.typedValue = child.value()
			field.isField = true
			field.order = append(slices.Clip(v.order), i)
			values[key+"/"+escapeField.Replace(child.name)] = field
		}
		opened = true
	}
	return opened
}

// removeRelatives removes the ancestors and descendants of the keys of over. It returns the key
// that replaces each.
func (m *merger) removeRelatives(over map[string]layerValue) map[string]string {
	replacedBy := map[string]string{}
	parents := m.parentKeys(over)
	byID := groupKeys(over, m.id)
	for key := range m.values {
		by := parents[m.id(key)]
		for parent := range keyAncestors(key) {
			if keys := byID[m.id(parent)]; keys != nil {
				by = keys[0]
			}
		}
		if by != "" {
			replacedBy[key] = by
			delete(m.values, key)
		}
	}
	return replacedBy
}

var listIndex = regexp.MustCompile(`/?\[(0|[1-9][0-9]{0,8})\]`)

// listIndexes yields each list that an ID is part of, with the index: a and 2 for a[2]/b.
func listIndexes(id string) iter.Seq2[string, int] {
	return func(yield func(string, int) bool) {
		for _, at := range listIndex.FindAllStringSubmatchIndex(id, -1) {
			if index, _ := strconv.Atoi(id[at[2]:at[3]]); !yield(id[:at[0]], index) {
				return
			}
		}
	}
}

// removeLists removes the lists that over replaces. A list is one value, or keys whose indexes
// count from 0. It returns the key that replaces each removed one, or "" if that is a list too.
func (m *merger) removeLists(over map[string]layerValue) map[string]string {
	indexes := map[string][]int{} // by list
	for key := range m.values {
		for list, index := range listIndexes(m.id(key)) {
			indexes[list] = append(indexes[list], index)
		}
	}
	for list, all := range indexes {
		slices.Sort(all)
		indexes[list] = slices.Compact(all)
	}
	replacers := map[string]string{} // by list
	restarts := map[string]bool{}    // the lists of which over has the first item
	for _, key := range slices.Sorted(maps.Keys(over)) {
		v := over[key]
		if indexes[m.id(key)] != nil {
			if v.Type == "string" && jsontext.Value(v.Value).Kind() == '[' {
				v.takeType(typedValue{"[]", "json"})
			}
			over[key], replacers[m.id(key)] = v, key
			if v.jsonKind() == '[' {
				replacers[m.id(key)] = ""
			}
		}
		for list, index := range listIndexes(m.id(key)) {
			if index == 0 {
				replacers[list], restarts[list] = "", true
			}
		}
	}

	replacedBy := map[string]string{}
	for key := range m.values {
		if restarts[m.id(key)] {
			replacedBy[key] = ""
		}
		for list, index := range listIndexes(m.id(key)) {
			isItem := index < len(indexes[list]) && indexes[list][index] == index // there is no gap before it
			if by, ok := replacers[list]; ok && isItem {
				replacedBy[key] = by
			}
		}
		if _, ok := replacedBy[key]; ok {
			delete(m.values, key)
		}
	}
	return replacedBy
}

// takeType gives a string the type of the value that it overrides, because "confman set" cannot
// know that type. If the text would not survive the conversion, it returns the type instead.
func (v *layerValue) takeType(old typedValue) (lost string) {
	old.Type = old.plainType()
	hasType := typeRequirements[old.Type] != "" || old.Type == "datetime"
	isPlainString := v.Type == "string" && !v.isSecret
	inherits := isPlainString && hasType && !old.isNull()
	if !inherits {
		return ""
	}

	fits := false
	switch old.Type {
	case "bool":
		if lower := strings.ToLower(v.Value); lower == "true" || lower == "false" {
			v.Value, fits = lower, true
		}
	case "json":
		text := jsontext.Value(v.Value)
		isContainer := text.Kind() == '[' || text.Kind() == '{'
		fits = isContainer && text.IsValid()
	case "number":
		number, _ := strconv.ParseFloat(v.Value, 64)
		printed, err := json.Marshal(number)
		fits = err == nil && string(printed) == v.Value
	}
	if !fits {
		return old.Type
	}
	v.Type = old.Type
	return ""
}

// result returns the merged keys. As in an import, an object with a name that cannot be part of a
// key is one value, whose origin is the last layer that contributes to it.
func (m *merger) result() (map[string]layerValue, error) {
	objects := map[string][]string{} // the keys below each such object
	for key := range m.values {
		object := ""
		for parent := range keyAncestors(key) {
			if checkKey(key) != nil && checkKey(parent) == nil {
				object = parent
			}
		}
		if object != "" {
			objects[object] = nil
		}
	}
	merged := maps.Clone(m.values)
	for _, key := range slices.Sorted(maps.Keys(m.values)) {
		for parent := range keyAncestors(key) {
			if _, ok := objects[parent]; ok {
				objects[parent] = append(objects[parent], key)
				delete(merged, key)
				break
			}
		}
	}
	for key, fields := range objects {
		if fields == nil { // it is inside another one
			continue
		}
		slices.SortStableFunc(fields, func(a, b string) int { return slices.Compare(m.values[a].order, m.values[b].order) })
		n, err := m.joinFields(key, fields)
		if err != nil {
			return nil, fmt.Errorf("cannot merge %s: %s", key, asProblem(err).detail)
		}
		v := m.values[slices.MaxFunc(fields, func(a, b string) int { return m.values[a].layer - m.values[b].layer })]
		v.typedValue = n.value()
		merged[key] = v
	}
	return merged, nil
}

// typedValues is result without the origins.
func (m *merger) typedValues() (map[string]typedValue, error) {
	merged, err := m.result()
	values := map[string]typedValue{}
	for key, v := range merged {
		values[key] = v.typedValue
	}
	return values, err
}

// joinFields returns the value at path. keys are its descendants in order, or only the path itself.
func (m *merger) joinFields(path string, keys []string) (n docNode, err error) {
	if v, ok := m.values[path]; ok {
		if !slices.Equal(keys, []string{path}) {
			return n, errConflict.errorf("one of its keys is both a value and a parent; delete or rename it")
		}
		reader := jsonReader{stored: true, room: maxDocumentNodes}
		return reader.valueNode(v.typedValue, 1)
	}
	n.kind = kindObject
	below := map[string][]string{}
	for _, key := range keys {
		name, _, _ := strings.Cut(key[len(path)+1:], "/")
		if below[name] == nil {
			n.children = append(n.children, docNode{name: name})
		}
		below[name] = append(below[name], key)
	}
	for i, child := range n.children {
		if n.children[i], err = m.joinFields(path+"/"+child.name, below[child.name]); err != nil {
			return n, err
		}
		n.children[i].name = unescapeField.Replace(child.name)
	}
	return n, nil
}
