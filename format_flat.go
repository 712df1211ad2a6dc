// This file reads the flat files that "confman set" and PATCH ?raw accept: .env, a JSON object, or
// the output of "consul kv export". The .env parser itself is in format_env.go.

package main

import (
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// An importFile is the desired content of a namespace. The server applies it; the CLI parses it
// first to encrypt the secrets in it.
type importFile struct {
	ns             string
	settings       []setting                 // from a .env file or a Consul export
	isConsulExport bool                      // settings are named by key, not by variable name
	object         map[string]jsontext.Value // from a JSON object; values are typed, null deletes
	typ            string                    // of all settings; if empty, keys keep their types
	notes          []string                  // warnings about lines that other tools read differently
}

// parseImportFile detects the format of b and parses it for namespace ns.
func parseImportFile(ns string, b []byte) (f importFile, err error) {
	whole, err := decodeText(b)
	if err != nil {
		return f, err
	}
	text, first := sniffFormat(whole)
	isJSON := first == '{' || first == '['
	if isJSON && hasTooManyItems(text) {
		return f, errTooManyValues
	}
	if err := checkUTF8(text, 1); err != nil && isJSON {
		return f, err
	}
	switch first {
	case '{':
		f.object, err = parseJSONObject(text)
	case '[':
		f, err = parseConsulExport(ns, text)
	default:
		f.settings, f.notes, err = parseEnvText(whole, maxFileValues)
		f.notes = append(f.notes, mixedQuoteNotes(f.settings)...)
	}
	if err != nil {
		return f, err
	}
	if len(f.settings)+len(f.object) == 0 {
		return f, errBadRequest.errorf("the file has no NAME=VALUE lines; nothing was changed")
	}
	f.ns = ns
	return f, nil
}

// hasTooManyItems reports whether a JSON object or array exceeds maxFileValues. It does not count
// what is nested, which is not parsed further.
func hasTooManyItems(text string) bool {
	tokens := 0
	return findToken([]byte(text), func(_ jsontext.Kind, depth int) bool {
		if depth == 1 {
			tokens++
		}
		return tokens > 2*maxFileValues // a name and a value
	}) != ""
}

// values returns the file's values by name, omitting keys that a JSON object deletes.
func (f importFile) values() map[string]string {
	values := map[string]string{}
	for _, s := range f.settings {
		values[s.name] = s.value
	}
	for key, raw := range f.object {
		if raw.Kind() != 'n' {
			values[key] = jsonValueText(raw)
		}
	}
	return values
}

// withType returns the file with an explicit type for its settings, which must be valid for it.
func (f importFile) withType(typ string) (importFile, error) {
	if f.object != nil {
		return f, errBadRequest.errorf("a JSON object has its own types; a type applies only to NAME=VALUE lines")
	}
	if typ == "" {
		return f, errInvalidValue.errorf("type is empty; omit it to keep the types of the keys")
	}
	f.typ = typ
	for _, s := range f.settings {
		if err := checkType(s.value, cmp.Or(f.typeOf(s), "string")); err != nil {
			return f, asProblem(err).inField(s.name)
		}
	}
	return f, nil
}

// typeOf returns the explicit type of a setting, or "". Ciphertexts, and the recipients that
// encryption may add to a file, have none.
func (f importFile) typeOf(s setting) string {
	if s.name == recipientsKey || isEncrypted(s.value) {
		return ""
	}
	return f.typ
}

// types returns the types of the values by name, if they have any.
func (f importFile) types() map[string]string {
	types := map[string]string{}
	for _, s := range f.settings {
		types[s.name] = f.typeOf(s)
	}
	for key, raw := range f.object {
		types[key] = inferType(raw.Kind())
	}
	return types
}

// marshalWith encodes the file in its original format, with the given values replaced or added.
func (f importFile) marshalWith(values map[string]string) ([]byte, error) {
	if f.object != nil {
		object := maps.Clone(f.object)
		for key, value := range values {
			raw, err := json.Marshal(value)
			if err != nil {
				return nil, err
			}
			object[key] = raw
		}
		return json.Marshal(object)
	}

	all := f.values()
	maps.Copy(all, values)
	if f.isConsulExport {
		var items []consulExportItem
		for key, value := range all {
			items = append(items, consulExportItem{f.ns + "/" + key, base64.StdEncoding.EncodeToString([]byte(value))})
		}
		return json.Marshal(items)
	}
	text, err := formatEnvFile(all, false)
	return []byte(text), err
}

func parseJSONObject(text string) (object map[string]jsontext.Value, err error) {
	if msg := decodeStrict([]byte(text), &object); msg != "" {
		return nil, errBadRequest.quotef(`invalid file: %s; use an object such as {"pool/max":20}, or NAME=VALUE lines`, msg)
	}
	for key := range object {
		if err := checkKey(key); err != nil {
			return nil, err
		}
	}
	return object, nil
}

// A consulExportItem is one element of the array that "consul kv export" writes.
type consulExportItem struct {
	Key   string `json:"key"`
	Value string `json:"value"` // base64
}

// iniSection matches the section header of an INI file.
var iniSection = regexp.MustCompile(`^\[[\w .-]+\]$`)

// sniffFormat returns the first significant byte of text, skipping comments and Markdown code
// fences. For an INI file it returns 0, so that the .env parser reports the section header. In the
// returned content the skipped lines are empty, which keeps line numbers in JSON errors correct.
func sniffFormat(text string) (content string, first byte) {
	skipped := 0
	for text != "" {
		line, rest, _ := strings.Cut(text, "\n")
		line = strings.TrimSpace(line)
		isComment := strings.HasPrefix(line, "#") || strings.HasPrefix(line, "//") || strings.HasPrefix(line, codeFence)
		if line == "" || isComment {
			text = rest
			skipped++
			continue
		}
		if iniSection.MatchString(line) && rest != "" {
			return text, 0
		}
		text = strings.TrimSuffix(strings.TrimRight(text, " \t\r\n"), codeFence)
		return strings.Repeat("\n", skipped) + text, line[0]
	}
	return "", 0
}

// parseConsulExport parses the output of "consul kv export". It imports the keys under ns, and
// skips folders.
func parseConsulExport(ns, text string) (f importFile, err error) {
	const hint = `use an object such as {"LOG_LEVEL":"info"}, or NAME=VALUE lines`
	var items []consulExportItem
	if err := json.Unmarshal([]byte(text), &items); err != nil {
		return f, errBadRequest.errorf("this JSON array is not a Consul KV export (%s); %s",
			describeJSONError(err, []byte(text)), hint)
	}
	if !slices.ContainsFunc(items, func(item consulExportItem) bool { return strings.Contains(item.Key, "/") }) {
		return f, errBadRequest.errorf("this JSON array is not a Consul KV export (no key starts with a namespace); %s", hint)
	}

	f.isConsulExport = true
	skipped := map[string]int{} // number of keys outside ns, by prefix
	for _, item := range items {
		prefix, key, _ := strings.Cut(item.Key, "/")
		if key == "" || strings.HasSuffix(key, "/") { // a folder
			continue
		}
		if prefix != ns {
			skipped[prefix]++
			continue
		}
		if err := checkKey(key); err != nil {
			return f, err
		}
		value, err := base64.StdEncoding.DecodeString(item.Value)
		if err != nil || !utf8.Valid(value) {
			return f, errInvalidValue.quotef("the value of %s is not base64-encoded UTF-8; remove the key from the file",
				truncate(item.Key, 100))
		}
		f.settings = append(f.settings, setting{name: key, value: string(value)})
	}

	var others []string
	for _, prefix := range slices.Sorted(maps.Keys(skipped)) {
		others = append(others, fmt.Sprintf("%s/ (%d)", truncate(prefix, 100), skipped[prefix]))
	}
	otherList := truncate(strings.Join(others, ", "), 1000)
	if len(f.settings) == 0 {
		return f, errBadRequest.quotef("the export has no keys under %s/; prefixes found: %s", ns, cmp.Or(otherList, "none"))
	}
	if otherList != "" {
		f.notes = append(f.notes, "imported only the keys under "+ns+"/; skipped "+otherList)
	}
	return f, nil
}

// marshalMap returns values as a line with one JSON object, in the form that PATCH accepts.
func marshalMap(values map[string]typedValue) []byte {
	object := []byte("{")
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if len(object) > 1 {
			object = append(object, ',')
		}
		name, _ := json.Marshal(key) // cannot fail: it is valid UTF-8
		object = append(append(append(object, name...), ':'), jsonValue(values[key])...)
	}
	return append(object, "}\n"...)
}

// jsonValue encodes a value for marshalMap: verbatim if PATCH would restore the same value and
// type from it, and as a string otherwise. A null would delete its key, so it is empty, as in .env.
func jsonValue(e typedValue) jsontext.Value {
	text := jsontext.Value(e.Value)
	typeMatches := e.Type != "string" && e.Type == inferType(text.Kind())
	roundTrips := typeMatches && text.IsValid() && strings.TrimSpace(e.Value) == e.Value
	// The enclosing object adds one level of nesting.
	if roundTrips && findToken([]byte("["+e.Value+"]"), tooDeep) == "" {
		return text
	}
	quoted, _ := json.Marshal(e.text()) // cannot fail: it is valid UTF-8
	return quoted
}
