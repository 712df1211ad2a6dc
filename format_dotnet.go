// This file holds the ways in which .NET spells an override: __ between levels, as in Db__Host, and
// a number for an item of an array, as in Sinks:0:Path. The merge itself is in format_merge.go.

package main

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// nestedKey returns the key that .NET reads a variable's name as.
func nestedKey(key string) string { return strings.ReplaceAll(key, "__", "/") }

// dotnetKey is the reverse of nestedKey: the variable that -env dotnet produces for a key.
var dotnetKey = strings.NewReplacer("/", "__", ":", "__").Replace

func hasDotnetLevels(key string) bool { return strings.Contains(key, "__") }

// applyDotnetKeys handles the keys of over that name an existing setting in .NET's spelling. It
// respells a key with __. For .NET, it also applies a key that leads into an item of an array, and
// removes it from over.
func (m *merger) applyDotnetKeys(over map[string]layerValue, warn func(format string, args ...any)) error {
	byID := groupKeys(m.values, m.id)
	asLevels := func(key string) string { return m.id(nestedKey(key)) }
	byLevelsID, own := groupKeys(m.values, asLevels), groupKeys(over, asLevels)
	parsed, edited := map[string]*docNode{}, map[string]bool{} // by earlier key
	for _, key := range slices.Sorted(maps.Keys(over)) {
		v := over[key]
		id := asLevels(key)
		if !hasDotnetLevels(key) && !m.isDotnet {
			continue
		}
		overridesAsSpelled := byID[m.id(key)] != nil
		isDuplicate := len(own[id]) > 1
		if overridesAsSpelled || isDuplicate {
			continue
		}

		if found := byLevelsID[id]; found != nil {
			switch {
			case !hasDotnetLevels(key):
			case len(found) > 1:
				return ambiguousKeyError(key, found)
			default:
				delete(over, key)
				over[found[0]] = v
			}
			continue
		}

		// The setting may be inside a value, unless this layer replaces that value too.
		for outer, path := range splitLevels(nestedKey(key)) {
			found := byLevelsID[m.id(outer)]
			if own[m.id(outer)] != nil {
				break
			}
			if len(found) != 1 || m.values[found[0]].Type != "json" {
				continue
			}
			holder := found[0]
			if parsed[holder] == nil {
				reader := jsonReader{stored: true, room: maxDocumentNodes}
				n, _ := reader.valueNode(m.values[holder].typedValue, 1) // rendering reports an error
				parsed[holder] = &n
			}

			at := m.locate(parsed[holder], path)
			exists := at.rest == ""
			isSettable := exists || at.node.kind == kindObject
			setsArrayItem := at.inArray && m.isDotnet && isSettable
			overridesField := !at.inArray && exists && hasDotnetLevels(key)
			switch {
			case setsArrayItem:
				if err := m.setInItem(holder, at, v, warn); err != nil {
					return err
				}
				delete(over, key)
				edited[holder] = true
			case overridesField:
				delete(over, key)
				over[holder+at.fields] = v // openObjects merges it
			default:
				continue
			}
			break
		}
	}
	for holder := range edited {
		if v := m.values[holder]; !isEncrypted(v.Value) {
			v.typedValue = parsed[holder].value()
			m.values[holder] = v
		}
	}
	return nil
}

// walkDotnet calls visit for each setting as .NET's configuration names it: with a colon between
// levels, and a number for each item of an array. That includes empty objects and arrays. A slash
// separates the levels of a key, but is part of the name of a field.
func walkDotnet(values map[string]typedValue, visit func(key, name string, n docNode) error) error {
	var walk func(path []string, n docNode) error
	walk = func(path []string, n docNode) error {
		for i, child := range n.children {
			if n.kind == kindArray {
				child.name = strconv.Itoa(i)
			}
			if err := walk(append(path, child.name), child); err != nil {
				return err
			}
		}
		if len(n.children) > 0 {
			return nil
		}
		key := path[0]
		fields := strings.Join(path, ":")[len(key):]
		return visit(key, slashesToColons(key)+fields, n)
	}
	reader := jsonReader{stored: true, room: maxDocumentNodes}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		n, err := reader.valueNode(values[key], 1)
		if err != nil {
			return fmt.Errorf("%s: %s", key, asProblem(err).detail)
		}
		if err := walk([]string{key}, n); err != nil {
			return err
		}
	}
	return nil
}

// slashesToColons takes each slash for a separator. Duplicates are found by this form of a name,
// because the key a:b/c looks like an override of the field b/c of a, and would silently be none.
func slashesToColons(name string) string { return strings.ReplaceAll(name, "/", ":") }

// withColons writes __ in keys as a colon, because .NET takes __ for a separator only in variables.
// A key stays as it is if it has a slash, as one from a nested file does, if that would leave an
// empty level, or if another key holds its setting or its place in the file. The last are returned
// as duplicates.
func withColons(values map[string]typedValue) (written map[string]typedValue, duplicates []string) {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(values)), func(key string) bool {
		if !hasDotnetLevels(key) || strings.Contains(key, "/") {
			return true
		}
		levels := strings.Split(strings.ReplaceAll(nestedKey(key), ":", "/"), "/")
		return slices.Contains(levels, "")
	})
	if len(keys) == 0 {
		return values, nil
	}
	colons := strings.NewReplacer("__", ":").Replace
	keyByName := map[string]string{}
	isDuplicate := map[string]bool{}
	size := 0
	err := walkDotnet(values, func(key, name string, _ docNode) error {
		size += len(name)
		if size > maxDocumentBytes {
			return errDocumentTooLarge
		}
		name = strings.ToLower(colons(slashesToColons(name)))
		if other, taken := keyByName[name]; taken && other != key {
			isDuplicate[key], isDuplicate[other] = true, true
		}
		keyByName[name] = key
		return nil
	})
	if err != nil { // rendering reports it
		return values, nil
	}
	places := groupKeys(values, colons)
	for place, rivals := range places {
		for parent := range keyAncestors(place) {
			if places[parent] != nil {
				rivals = slices.Concat(rivals, places[parent])
			}
		}
		for _, key := range rivals {
			isDuplicate[key] = isDuplicate[key] || len(rivals) > 1
		}
	}

	written = maps.Clone(values)
	for _, key := range keys {
		if isDuplicate[key] {
			duplicates = append(duplicates, key)
			continue
		}
		delete(written, key)
		written[colons(key)] = values[key]
	}
	return written, duplicates
}

// unreadKeyNotes warns about the merged keys that .NET ignores in the file at path; see withColons.
func (m *merger) unreadKeyNotes(path string) []string {
	if !isDotnetFile(path) {
		return nil
	}
	values, _ := m.typedValues() // the caller reports an error
	_, keys := withColons(values)
	if keys == nil {
		return nil
	}
	for i, key := range keys {
		keys[i] = cmp.Or(m.values[key].key, key)
	}
	return []string{fmt.Sprintf(".NET does not read __ as a separator in a file, so it ignores %s; "+
		"another key holds the same setting, so delete one of them, or put the override in a later layer", joinKeys(keys))}
}

// splitLevels yields what comes before and after each separator of a path, from left to right.
func splitLevels(path string) iter.Seq2[string, string] {
	return func(yield func(before, after string) bool) {
		for i := range len(path) - 1 {
			if strings.IndexByte("/.:", path[i]) >= 0 && !yield(path[:i], path[i+1:]) {
				return
			}
		}
	}
}

// A place is how far a path leads into a value.
type place struct {
	node    *docNode
	rest    string // the part of the path that does not exist
	fields  string // the part that does, as openObjects spells it
	inArray bool   // node is an item of an array, or inside one
}

// locate follows a path from n as far as it exists.
func (m *merger) locate(n *docNode, path string) place {
	at := place{node: n, rest: path}
	enter := func(name, rest string) bool {
		i, err := strconv.Atoi(name)
		if at.node.kind != kindArray {
			i = slices.IndexFunc(at.node.children, func(child docNode) bool { return m.id(child.name) == m.id(name) })
		} else if err != nil || strconv.Itoa(i) != name {
			return false
		}
		if i < 0 || i >= len(at.node.children) {
			return false
		}
		child := &at.node.children[i]
		at = place{child, rest, at.fields + "/" + escapeField.Replace(child.name), at.inArray || at.node.kind == kindArray}
		return true
	}
descend:
	for at.rest != "" && !enter(at.rest, "") {
		for name, rest := range splitLevels(at.rest) {
			if enter(name, rest) {
				continue descend
			}
		}
		break
	}
	return at
}

// setInItem stores v at a place in the parsed value of holder, and adds the fields that are missing.
// With a secret in it, the whole value counts as one.
func (m *merger) setInItem(holder string, at place, v layerValue, warn func(format string, args ...any)) error {
	whole, n := m.values[holder], at.node
	if isEncrypted(whole.Value) { // an earlier key of this layer has made it so
		return nil
	}
	if at.rest == "" {
		if lost := v.takeType(n.value()); lost != "" {
			warn(msgStaysString, v.key, lost)
		}
	}
	reader := jsonReader{stored: true, room: maxDocumentNodes}
	leaf, err := reader.valueNode(v.typedValue, 1)
	if err != nil {
		return errConflict.quotef("%s: %s", v.key, asProblem(err).detail)
	}
	if at.rest == "" {
		m.warnDroppedFields(v.key, whole, *n, leaf, warn)
	}
	for name := range strings.FieldsFuncSeq(at.rest, func(r rune) bool { return r == '/' || r == ':' }) {
		n.children = append(n.children, docNode{name: name, kind: kindObject})
		n = &n.children[len(n.children)-1]
	}
	leaf.name = n.name
	*n = leaf

	whole.parts = append(whole.storedParts(), v)
	whole.layer = v.layer
	if v.isSecret || isEncrypted(v.Value) {
		whole.key = v.key
		whole.isSecret = true
		whole.isField = false
	}
	if isEncrypted(v.Value) { // a caller that needs the plaintext must see that it is missing
		whole.typedValue = v.typedValue
	}
	m.values[holder] = whole
	return nil
}

// warnReplacedArray warns if v replaces an array, and its items lack fields that .NET would keep.
func (m *merger) warnReplacedArray(old, v layerValue, warn func(format string, args ...any)) {
	if !m.isDotnet {
		return
	}
	if old.jsonKind() != '[' || v.jsonKind() != '[' {
		return
	}

	reader := jsonReader{stored: true, room: 2 * maxDocumentNodes}
	before, _ := reader.valueNode(old.typedValue, 1) // rendering reports an error
	after, _ := reader.valueNode(v.typedValue, 1)
	m.warnDroppedFields(v.key, old, before, after, warn)
}

// warnDroppedFields warns about the fields of before, which is part of old, that after lacks.
func (m *merger) warnDroppedFields(key string, old layerValue, before, after docNode, warn func(format string, args ...any)) {
	dropped := m.droppedFields(strings.NewReplacer("__", ":", "/", ":").Replace(key), before, after)
	if dropped == nil {
		return
	}
	names := truncate(joinFirst(dropped, 10), 1000)
	example := dotnetKey(truncate(dropped[0], 200))
	if old.isSecret { // the name of a field may be part of the secret
		names, example = "some fields", "NAME__0__FIELD"
	}
	warn("%s replaces the earlier value whole, and drops %s; to change one field of an item, set a key such as %s", key, names, example)
}

// droppedFields returns the paths of the fields that after lacks, in the items that both have.
func (m *merger) droppedFields(path string, before, after docNode) (dropped []string) {
	if before.kind == kindArray {
		for i := range min(len(before.children), len(after.children)) {
			if before.children[i].isContainer() {
				dropped = append(dropped, m.droppedFields(fmt.Sprint(path, ":", i), before.children[i], after.children[i])...)
			}
		}
		return dropped
	}
	kept := map[string]*docNode{}
	for i, child := range after.children {
		kept[m.id(child.name)] = &after.children[i]
	}
	for _, child := range before.children {
		if other := kept[m.id(child.name)]; other == nil {
			dropped = append(dropped, path+":"+child.name)
		} else {
			dropped = append(dropped, m.droppedFields(path+":"+child.name, child, *other)...)
		}
	}
	return dropped
}
