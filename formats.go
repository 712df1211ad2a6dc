// This file holds the text formats of a namespace: the files that users import (NAME=VALUE lines, a
// JSON object, or the output of "consul kv export"), variable names and shell quoting, and strict JSON
// decoding. JSON errors name the location and never quote a value. envfile.go parses NAME=VALUE lines.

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

// A importFile is the desired content of a namespace. The server applies it, and the CLI parses it first
// to encrypt the secrets in it.
type importFile struct {
	ns             string
	settings       []setting                 // of lines NAME=VALUE, or of consul kv export
	isConsulExport bool                      // the names of the settings are keys, as consul kv export writes them
	object         map[string]jsontext.Value // of a JSON object, whose values have types, and where null deletes a key
	notes          []string                  // about what other programs read in another way
}

// parseImportFile reads a file for a namespace.
func parseImportFile(ns string, b []byte) (f importFile, err error) {
	text, begin := sniffFormat(normalizeText(b))
	switch begin {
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
		return f, errBadRequest.errorf("there is no line NAME=VALUE, so nothing was changed")
	}
	f.ns = ns
	return f, nil
}

// values returns the values of a file by their names. A key that a JSON object deletes has none.
func (f importFile) values() map[string]string {
	values := map[string]string{}
	for _, s := range f.settings {
		values[s.name] = s.value
	}
	for key, member := range f.object {
		if member.Kind() != 'n' {
			values[key] = jsonValueText(member)
		}
	}
	return values
}

// marshalWith returns the text of a file of the same form, with some other values.
func (f importFile) marshalWith(values map[string]string) ([]byte, error) {
	if f.object != nil {
		object := maps.Clone(f.object)
		for key, value := range values {
			member, err := json.Marshal(value)
			if err != nil {
				return nil, err
			}
			object[key] = member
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

// parseJSONObject reads a JSON object of keys and values.
func parseJSONObject(text string) (object map[string]jsontext.Value, err error) {
	if mistake := decodeStrict([]byte(text), &object); mistake != "" {
		return nil, errBadRequest.quotef(`the file is not valid: %s; write, for example, {"pool/max":20}, or lines NAME=VALUE`, mistake)
	}
	for key := range object {
		if err := checkKey(key); err != nil {
			return nil, err
		}
	}
	return object, nil
}

// An consulExportItem key is one of the list that consul kv export writes.
type consulExportItem struct {
	Key   string `json:"key"`
	Value string `json:"value"` // base64
}

// iniSection matches a line with which files of Windows begin.
var iniSection = regexp.MustCompile(`^\[[\w .-]+\]$`)

// sniffFormat returns the character with which a text begins, after comments and the fence that chat programs put around it; it is 0 for a file of
// Windows, whose first line is read like others, to say what is wrong. In the text that it returns lines before that character are empty, so that
// messages about JSON name the right line.
func sniffFormat(text string) (content string, begin byte) {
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

// parseConsulExport reads what consul kv export writes. It takes the keys under the wanted namespace, and passes over folders.
func parseConsulExport(wanted, text string) (f importFile, err error) {
	var items []consulExportItem
	err = json.Unmarshal([]byte(text), &items)
	if err != nil {
		return f, errBadRequest.errorf(`this is a JSON list, but not one that consul kv export writes (%s); send an object such as {"LOG_LEVEL":"info"}, or lines NAME=VALUE`, describeJSONError(err, []byte(text)))
	}
	hasNamespace := func(item consulExportItem) bool { return strings.Contains(item.Key, "/") }
	if !slices.ContainsFunc(items, hasNamespace) {
		return f, errBadRequest.errorf(`this is a JSON list, but not one that consul kv export writes, because no key begins with a namespace; send an object such as {"LOG_LEVEL":"info"}, or lines NAME=VALUE`)
	}

	f.isConsulExport = true
	elsewhere := map[string]int{} // keys by their first part
	for _, item := range items {
		ns, key, _ := strings.Cut(item.Key, "/")
		isFolder := key == "" || strings.HasSuffix(key, "/")
		if isFolder {
			continue
		}
		if ns != wanted {
			elsewhere[ns]++
			continue
		}
		if err := checkKey(key); err != nil {
			return f, err
		}
		value, err := base64.StdEncoding.DecodeString(item.Value)
		if err != nil || !utf8.Valid(value) {
			return f, errInvalidValue.quotef("the value of %s is not text in base64; leave the key out of the file", truncate(item.Key, 100))
		}
		f.settings = append(f.settings, setting{name: key, value: string(value)})
	}

	var others []string
	for _, ns := range slices.Sorted(maps.Keys(elsewhere)) {
		others = append(others, fmt.Sprintf("%s/ (%d)", truncate(ns, 100), elsewhere[ns]))
	}
	where := truncate(strings.Join(others, ", "), 1000)
	if len(f.settings) == 0 {
		return f, errBadRequest.quotef("the file has no keys under %s/, which is where those of this namespace would be; it has keys under %s", wanted, cmp.Or(where, "nothing"))
	}
	if where != "" {
		f.notes = append(f.notes, "only the keys under "+wanted+"/ were taken; the file also has keys under "+where)
	}
	return f, nil
}

// envName is the name of a key in such a text.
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

// envNameIndex are the keys of a namespace by the names that they have as envNameIndex. A key that is spelled like a name owns it. So http_proxy and
// HTTP_PROXY stand side by side, and the first one has no name in capitals.
type envNameIndex struct {
	keys       map[string]string    // by name
	collisions map[string][2]string // keys that would both have a name, by that name
}

func newEnvNameIndex() *envNameIndex {
	return &envNameIndex{map[string]string{}, map[string][2]string{}}
}

// add gives a key its name.
func (v *envNameIndex) add(key string) {
	name := envName(key)
	other, taken := v.keys[name]
	switch {
	case !taken || key == name:
		v.keys[name] = key
		delete(v.collisions, name)
	case other != name && other != key:
		v.collisions[name] = [2]string{min(other, key), max(other, key)}
	}
}

// check returns a 409 if two keys would have the same name.
func (v *envNameIndex) check() error {
	if len(v.collisions) == 0 {
		return nil
	}
	return v.collisionError(slices.Min(slices.Collect(maps.Keys(v.collisions))))
}

// collisionError returns the 409 about a name.
func (v *envNameIndex) collisionError(name string) error {
	keys := v.collisions[name]
	return errConflict.quotef("the keys %s and %s would both be called %s; delete one and set it under another name, or use JSON",
		truncate(keys[0], 100), truncate(keys[1], 100), truncate(name, 100))
}

// checkAfter returns a 409 if changes of the keys that are there would give two of them the same name.
func (v *envNameIndex) checkAfter(there map[string]bool, changes []change) error {
	after, changed := newEnvNameIndex(), map[string]bool{}
	for _, ch := range changes {
		changed[ch.Key] = true
		if ch.Value != nil {
			after.add(ch.Key)
		}
	}
	for key := range there {
		if !changed[key] {
			after.add(key)
		}
	}
	maps.DeleteFunc(after.collisions, func(name string, _ [2]string) bool {
		_, isOld := v.collisions[name]
		return isOld
	})
	return after.check()
}

// shellSafe matches values that need no quotes. zsh replaces =NAME by the path of a command.
var shellSafe = regexp.MustCompile(`^[A-Za-z0-9_@%+:,./-]*$`)

// shellQuote writes a value so that a shell reads the same value and runs nothing.
func shellQuote(v string) string {
	switch {
	case shellSafe.MatchString(v):
		return v
	case !strings.Contains(v, "'") && !strings.HasSuffix(v, `\`):
		return "'" + v + "'"
	}
	return `"` + strings.NewReplacer(`"`, `\"`, `\`, `\\`, `$`, `\$`, "`", "\\`").Replace(v) + `"`
}

// maxEnvFileSize is how long a namespace may be as text, in bytes. It is put together in memory, and no environment takes as much.
const maxEnvFileSize = 16 << 20

// maxPlainLine is how many bytes a line may have that is read by kubectl. It drops a longer one, and all that follow, in silence.
const maxPlainLine = 64<<10 - 1

// formatEnvFile returns variables as lines NAME=VALUE: quoted, or plain. The error is a 409 that names those which cannot be plain.
func formatEnvFile(variables map[string]string, plain bool) (string, error) {
	var text strings.Builder
	var several, long []string
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		value := variables[name]
		if plain && strings.ContainsAny(value, "\r\n") {
			several = append(several, truncate(name, 100))
		} else if plain && len(name)+len("=")+len(value) > maxPlainLine {
			long = append(long, truncate(name, 100))
		}
		if !plain {
			value = shellQuote(value)
		}
		text.WriteString(name + "=" + value + "\n")
	}
	if several != nil {
		return "", errConflict.quotef("a value of several lines cannot stand in a line NAME=VALUE without quotes, and these have some: %s; leave plain out, or read them one by one",
			truncate(strings.Join(several, ", "), 4000))
	}
	if long != nil {
		return "", errConflict.quotef("programs that read plain lines drop one with more than %d bytes, and these have more: %s; leave plain out, or read them one by one",
			maxPlainLine, truncate(strings.Join(long, ", "), 4000))
	}
	return text.String(), nil
}

// replaceInvalidUTF8 makes json.Marshal write U+FFFD for invalid UTF-8 instead of failing midway.
// Use it for messages, which can quote arbitrary bytes, and never for data that is stored.
var replaceInvalidUTF8 = jsontext.AllowInvalidUTF8(true)

// decodeStrict decodes JSON. It returns the first mistake and its place, or "".
func decodeStrict(b []byte, to any) (mistake string) {
	if err := json.Unmarshal(b, to, json.RejectUnknownMembers(true)); err != nil {
		return describeJSONError(err, b)
	}
	if jsontext.Value(b).Kind() == 'n' { // the decoder takes null for a value without members
		return "the document: wrong kind of value (null)"
	}
	if name := findToken(b, tooDeep); name != "" {
		return fmt.Sprintf("%s: more than %d levels of nesting", name, maxJSONDepth)
	}
	return ""
}

// describeJSONError says in words where in the JSON text b the decoder stumbled, and why.
func describeJSONError(err error, b []byte) string {
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		return "not JSON: it ends early"
	}
	if wrong, ok := errors.AsType[*json.SemanticError](err); ok {
		at := fmt.Sprintf("line %d: %s", lineNumber(b, wrong.ByteOffset), jsonFieldPath(wrong.JSONPointer))
		switch {
		case errors.Is(err, json.ErrUnknownName):
			return at + ": unknown member"
		case wrong.JSONKind == '{':
			return at + ": wrong kind of value (object)"
		case wrong.JSONKind == '[':
			return at + ": wrong kind of value (array)"
		}
		return fmt.Sprintf("%s: wrong kind of value (%s)", at, wrong.JSONKind)
	}
	if wrong, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		line := lineNumber(b, wrong.ByteOffset)
		if errors.Is(err, jsontext.ErrDuplicateName) {
			return fmt.Sprintf("line %d: %s: given twice", line, jsonFieldPath(wrong.JSONPointer))
		}
		cause := quotedText.ReplaceAllString(strings.TrimPrefix(wrong.Error(), "jsontext: "), "")
		return fmt.Sprintf("line %d: not JSON: %s", line, cause)
	}
	return err.Error()
}

// maxJSONDepth is how deeply objects and arrays of a body may nest.
const maxJSONDepth = 100

func tooDeep(_ jsontext.Kind, depth int) bool { return depth > maxJSONDepth }

// findToken returns the path of the first token in valid JSON for which match is true, or "". depth
// is the number of objects and arrays that are open after the token.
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

// quotedText matches what an error of the decoder quotes of a value, which may be a secret.
var quotedText = regexp.MustCompile(" ?`[^`]*`")

// lineNumber returns the number of the line in which a byte of b stands.
func lineNumber(b []byte, offset int64) int {
	before := b[:min(offset, int64(len(b)))]
	return 1 + bytes.Count(before, []byte("\n"))
}

// jsonFieldPath is a place in a JSON text as the manual names it.
func jsonFieldPath(p jsontext.Pointer) string {
	s := ""
	for t := range p.Tokens() {
		if _, err := strconv.Atoi(t); err == nil {
			s += "[" + t + "]"
		} else {
			s += "." + t
		}
	}
	return cmp.Or(truncate(strings.TrimPrefix(s, "."), 100), "the document")
}

// jsonValueText returns the value that a valid JSON value makes: the text of a string, and any other value as it is written.
func jsonValueText(v jsontext.Value) string {
	text := string(v)
	if v.Kind() == '"' {
		json.Unmarshal(v, &text) // it is valid
	}
	return text
}
