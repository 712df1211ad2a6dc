// This file holds the text formats of a namespace: the files that users import (.env, a JSON
// object, or the output of "consul kv export"), environment variable names, shell quoting, and
// strict JSON decoding. The .env parser itself is in envfile.go.

package main

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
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
	text, first := sniffFormat(normalizeText(b))
	switch first {
	case '{':
		f.object, err = parseJSONObject(text)
	case '[':
		f, err = parseConsulExport(ns, text)
	default:
		f.settings, f.notes, err = parseEnvFile(b)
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

// envName converts a key to an environment variable name: db/pool.max becomes DB_POOL_MAX.
func envName(key string) string {
	name := strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z':
			return r - 'a' + 'A'
		case 'A' <= r && r <= 'Z' || '0' <= r && r <= '9':
			return r
		}
		return '_'
	}, key)
	if name[0] <= '9' {
		return "_" + name
	}
	return name
}

// An envNameIndex maps environment variable names to a namespace's keys. A key that is spelled
// exactly like a name takes precedence, so http_proxy and HTTP_PROXY can coexist; the former then
// has no uppercase name.
type envNameIndex struct {
	keys       map[string]string    // by name
	collisions map[string][2]string // pairs of keys that map to the same name, by that name
}

func newEnvNameIndex() *envNameIndex {
	return &envNameIndex{map[string]string{}, map[string][2]string{}}
}

func (x *envNameIndex) add(key string) {
	name := envName(key)
	other, taken := x.keys[name]
	switch {
	case !taken || key == name:
		x.keys[name] = key
		delete(x.collisions, name)
	case other != name && other != key:
		x.collisions[name] = [2]string{min(other, key), max(other, key)}
	}
}

// check returns a 409 if two keys map to the same name.
func (x *envNameIndex) check() error {
	if len(x.collisions) == 0 {
		return nil
	}
	return x.collisionError(slices.Min(slices.Collect(maps.Keys(x.collisions))))
}

func (x *envNameIndex) collisionError(name string) error {
	keys := x.collisions[name]
	return errConflict.quotef("keys %s and %s both map to the variable %s; rename one of them, or use JSON",
		truncate(keys[0], 100), truncate(keys[1], 100), truncate(name, 100))
}

// checkAfter returns a 409 if applying changes to the existing keys would create a new collision.
func (x *envNameIndex) checkAfter(existing map[string]bool, changes []change) error {
	after, changed := newEnvNameIndex(), map[string]bool{}
	for _, ch := range changes {
		changed[ch.Key] = true
		if ch.Value != nil {
			after.add(ch.Key)
		}
	}
	for key := range existing {
		if !changed[key] {
			after.add(key)
		}
	}
	maps.DeleteFunc(after.collisions, func(name string, _ [2]string) bool {
		_, existed := x.collisions[name]
		return existed
	})
	return after.check()
}

// shellSafe matches values that need no quoting. It excludes "=", because zsh expands =NAME to the
// path of a command.
var shellSafe = regexp.MustCompile(`^[A-Za-z0-9_@%+:,./-]*$`)

// shellQuote quotes v so that a shell reads it literally and executes nothing.
func shellQuote(v string) string {
	switch {
	case shellSafe.MatchString(v):
		return v
	case !strings.Contains(v, "'") && !strings.HasSuffix(v, `\`):
		return "'" + v + "'"
	}
	return `"` + strings.NewReplacer(`"`, `\"`, `\`, `\\`, `$`, `\$`, "`", "\\`").Replace(v) + `"`
}

// maxEnvFileSize limits the size in bytes of a namespace rendered as text. The text is built in
// memory, and no process environment can be this large.
const maxEnvFileSize = 16 << 20

// maxPlainLine is the longest line, in bytes, that kubectl reads. It silently drops a longer line
// and everything after it.
const maxPlainLine = 64<<10 - 1

// formatEnvFile renders variables as NAME=VALUE lines, with shell quoting unless plain is set. It
// returns a 409 that lists the variables that cannot be written without quotes.
func formatEnvFile(vars map[string]string, plain bool) (string, error) {
	var text strings.Builder
	var multiline, tooLong []string
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		value := vars[name]
		switch {
		case !plain:
			value = shellQuote(value)
		case strings.ContainsAny(value, "\r\n"):
			multiline = append(multiline, truncate(name, 100))
		case len(name)+len("=")+len(value) > maxPlainLine:
			tooLong = append(tooLong, truncate(name, 100))
		}
		text.WriteString(name + "=" + value + "\n")
	}
	if multiline != nil {
		return "", errConflict.quotef("plain output cannot hold multi-line values: %s; omit plain, or read them individually",
			truncate(strings.Join(multiline, ", "), 4000))
	}
	if tooLong != nil {
		return "", errConflict.quotef("plain output cannot hold lines over %d bytes: %s; omit plain, or read them individually",
			maxPlainLine, truncate(strings.Join(tooLong, ", "), 4000))
	}
	return text.String(), nil
}

// replaceInvalidUTF8 makes json.Marshal write U+FFFD for invalid UTF-8 instead of failing midway.
// Use it for messages, which can quote arbitrary bytes, and never for data that is stored.
var replaceInvalidUTF8 = jsontext.AllowInvalidUTF8(true)

// decodeStrict decodes JSON, rejecting unknown fields, a null document and excessive nesting. It
// returns a description of the first error, or "".
func decodeStrict(b []byte, v any) (msg string) {
	if err := json.Unmarshal(b, v, json.RejectUnknownMembers(true)); err != nil {
		return describeJSONError(err, b)
	}
	if jsontext.Value(b).Kind() == 'n' { // Unmarshal treats null as the zero value
		return "document: wrong type (null)"
	}
	if path := findToken(b, tooDeep); path != "" {
		return fmt.Sprintf("%s: more than %d levels of nesting", path, maxJSONDepth)
	}
	return ""
}

// describeJSONError explains where and why decoding b failed. It never quotes a value, which may be
// a secret.
func describeJSONError(err error, b []byte) string {
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		return "invalid JSON: unexpected end of input"
	}
	if e, ok := errors.AsType[*json.SemanticError](err); ok {
		location := fmt.Sprintf("line %d: %s", lineNumber(b, e.ByteOffset), jsonFieldPath(e.JSONPointer))
		switch {
		case errors.Is(err, json.ErrUnknownName):
			return location + ": unknown field"
		case e.JSONKind == '{':
			return location + ": wrong type (object)"
		case e.JSONKind == '[':
			return location + ": wrong type (array)"
		}
		return fmt.Sprintf("%s: wrong type (%s)", location, e.JSONKind)
	}
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		line := lineNumber(b, e.ByteOffset)
		if errors.Is(err, jsontext.ErrDuplicateName) {
			return fmt.Sprintf("line %d: %s: duplicate field", line, jsonFieldPath(e.JSONPointer))
		}
		cause := quotedText.ReplaceAllString(strings.TrimPrefix(e.Error(), "jsontext: "), "")
		return fmt.Sprintf("line %d: invalid JSON: %s", line, cause)
	}
	return err.Error()
}

// maxJSONDepth limits the nesting of objects and arrays in a request body.
const maxJSONDepth = 100

func tooDeep(_ jsontext.Kind, depth int) bool { return depth > maxJSONDepth }

// findToken returns the path of the first token in valid JSON that satisfies match, or "". depth is
// the number of objects and arrays that are open after the token.
func findToken(b []byte, match func(kind jsontext.Kind, depth int) bool) string {
	d := jsontext.NewDecoder(bytes.NewReader(b))
	for {
		token, err := d.ReadToken()
		if err != nil {
			return ""
		}
		if match(token.Kind(), d.StackDepth()) {
			return jsonFieldPath(d.StackPointer())
		}
	}
}

// quotedText matches the part of a decoder error that quotes the input.
var quotedText = regexp.MustCompile(" ?`[^`]*`")

// lineNumber returns the line of b that contains offset, counting from 1.
func lineNumber(b []byte, offset int64) int {
	before := b[:min(offset, int64(len(b)))]
	return 1 + bytes.Count(before, []byte("\n"))
}

// jsonFieldPath formats a JSON pointer in the manual's notation, such as Auth.ApiKeys[0].Role.
func jsonFieldPath(p jsontext.Pointer) string {
	s := ""
	for t := range p.Tokens() {
		if _, err := strconv.Atoi(t); err == nil {
			s += "[" + t + "]"
		} else {
			s += "." + t
		}
	}
	return cmp.Or(truncate(strings.TrimPrefix(s, "."), 100), "document")
}

// jsonValueText returns the content of a JSON string, or any other JSON value as written.
func jsonValueText(v jsontext.Value) string {
	text := string(v)
	if v.Kind() == '"' {
		json.Unmarshal(v, &text) // cannot fail: v is valid JSON
	}
	return text
}
