// This file handles JSON: the strict decoding of requests and configuration, and JSON documents,
// which may have comments. Messages never quote a value, which may be a secret.

package main

import (
	"bytes"
	"cmp"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// replaceInvalidUTF8 makes json.Marshal write U+FFFD for invalid UTF-8 instead of failing midway.
// Use it for messages, which can quote arbitrary bytes, and never for data that is stored.
var replaceInvalidUTF8 = jsontext.AllowInvalidUTF8(true)

// decodeStrict decodes JSON, rejecting unknown fields, a null document and excessive nesting. It
// returns a description of the first error, or "".
func decodeStrict(b []byte, v any) (msg string) {
	onlyCase := jsonv1.MatchCaseSensitiveDelimiter(true) // otherwise "case:ignore" also ignores - and _
	if err := json.Unmarshal(b, v, json.RejectUnknownMembers(true), onlyCase); err != nil {
		return describeJSONError(err, b)
	}
	if jsontext.Value(b).Kind() == 'n' { // Unmarshal treats null as the zero value
		return "document: wrong type (null)"
	}
	if bytes.Count(b, []byte("{"))+bytes.Count(b, []byte("[")) <= maxJSONDepth { // spares most bodies a second pass
		return ""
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

// parseJSON parses JSON with comments and trailing commas.
func parseJSON(text string, document int) (docNode, error) {
	if _, err := selectDocument(document, 1, nil); err != nil {
		return docNode{}, err
	}
	if err := checkJSONLimits(text); err != nil {
		return docNode{}, err
	}
	b, err := standardizeJSON([]byte(text + "\n")) // a final comment needs a newline
	if err != nil {
		if _, first := sniffFormat(text); !strings.ContainsRune("{[/", rune(first)) {
			return docNode{}, errBadRequest.errorf("invalid JSON: the file does not start with {; check its format")
		}
		return docNode{}, errBadRequest.quotef("%s", quotedCharacter.ReplaceAllString(err.Error(), "invalid character"))
	}
	reader := jsonReader{room: maxDocumentNodes}
	return reader.parse(b, 0)
}

// dropCommentFields removes the fields of a file's top level that are comments by convention, such
// as "//", and returns a note about them. Their names cannot be keys.
func (n *docNode) dropCommentFields() (notes []string) {
	count := len(n.children)
	n.children = slices.DeleteFunc(n.children, func(child docNode) bool { return strings.HasPrefix(child.name, "//") })
	count -= len(n.children)
	if count == 0 {
		return nil
	}
	if count == 1 {
		return []string{`left out 1 top-level field whose name starts with "//", as a comment`}
	}
	return []string{fmt.Sprintf(`left out %d top-level fields whose names start with "//", as comments`, count)}
}

// checkJSONLimits limits nesting and size before hujson, which has no limits, sees the text.
func checkJSONLimits(text string) error {
	line := 1
	depth := 0
	values := 0
	end := "" // closes the current string or comment
	for i := 0; i < len(text); i++ {
		c, rest := text[i], text[i:]
		if c == '\n' {
			line++
		}
		switch {
		case end == `"` && c == '\\':
			i++
		case end != "" && strings.HasPrefix(rest, end):
			i, end = i+len(end)-1, ""
		case end != "":
		case c == '"':
			end = `"`
		case strings.HasPrefix(rest, "//"):
			end = "\n"
		case strings.HasPrefix(rest, "/*"):
			i, end = i+1, "*/"
		case c == '[' || c == '{':
			depth++
			values++
		case c == ',':
			values++
		case c == ']' || c == '}':
			depth--
		}
		if depth > maxJSONDepth {
			return depthError(line)
		}
		if values > maxFileValues {
			return errTooManyValues
		}
	}
	return nil
}

// A jsonReader converts standard JSON to docNodes.
type jsonReader struct {
	stored bool // the input is the value of a key, not a file; see appendJSON
	room   int  // for this many more nodes
}

// valueNode returns the node for a key's value, which has depth ancestors. A value of an unknown
// type, or one that does not match its type, is a string.
func (r *jsonReader) valueNode(v typedValue, depth int) (docNode, error) {
	switch {
	case depth > maxJSONDepth:
		return docNode{}, errBadRequest.errorf("more than %d levels of nesting", maxJSONDepth)
	case !utf8.ValidString(v.Value):
		return docNode{}, errBadRequest.errorf("the value is not valid UTF-8; encode binary data as base64")
	case checkType(v.Value, v.Type) != nil:
	case v.Type == "json":
		return r.parse([]byte(v.Value), depth)
	case v.Type == "number", v.Type == "bool", v.Type == "datetime" && isTOMLDatetime(v.Value):
		return docNode{kind: nodeKind(v.Type), text: v.Value}, nil
	}
	return docNode{kind: kindString, text: v.Value}, nil
}

// quotedCharacter matches the part of a syntax error that quotes a character of the input.
var quotedCharacter = regexp.MustCompile(`invalid character '(\\[^ ]+|.)'`)

// parse converts b, a value with depth ancestors.
func (r *jsonReader) parse(b []byte, depth int) (docNode, error) {
	d := jsontext.NewDecoder(bytes.NewBuffer(b))
	n, err := r.read(d, maxJSONDepth-depth)
	e, isSyntax := errors.AsType[*jsontext.SyntacticError](err)
	switch {
	case !isSyntax:
		return n, err
	case r.stored: // the name is part of a value
		return n, errBadRequest.errorf("the value has a duplicate name in an object")
	case errors.Is(err, jsontext.ErrDuplicateName):
		return n, lineErrorf(lineNumber(b, e.ByteOffset), "duplicate key %q", truncate(e.JSONPointer.LastToken(), 100))
	}
	return n, lineErrorf(lineNumber(b, e.ByteOffset), `invalid JSON: a \u escape is half of a surrogate pair`)
}

// read reads the next value, in which at most maxDepth containers may be open.
func (r *jsonReader) read(d *jsontext.Decoder, maxDepth int) (n docNode, err error) {
	r.room--
	if r.room < 0 {
		return n, errDocumentTooLarge
	}
	switch d.PeekKind() {
	case '{':
		n.kind = kindObject
	case '[':
		n.kind = kindArray
	default:
		raw, err := d.ReadValue()
		if err != nil {
			return n, err
		}
		return r.scalar(raw), nil
	}

	if _, err := d.ReadToken(); err != nil {
		return n, err
	}
	if d.StackDepth() > maxDepth {
		return n, errBadRequest.errorf("more than %d levels of nesting", maxJSONDepth)
	}
	for d.PeekKind() != '}' && d.PeekKind() != ']' {
		name := ""
		if n.kind == kindObject {
			token, err := d.ReadToken()
			if err != nil {
				return n, err
			}
			name = token.String()
		}
		child, err := r.read(d, maxDepth)
		if err != nil {
			return n, err
		}
		child.name = name
		n.children = append(n.children, child)
	}
	_, err = d.ReadToken()
	return n, err
}

func (r *jsonReader) scalar(raw jsontext.Value) docNode {
	n := docNode{kind: nodeKind(inferType(raw.Kind())), text: jsonValueText(raw)}
	hasDatetimeMark := r.stored && bytes.HasPrefix(raw, []byte(datetimePrefix))
	switch {
	case raw.Kind() == 'n':
		n.kind = kindNull
	case hasDatetimeMark && isTOMLDatetime(n.text):
		n.kind = kindDatetime
	}
	return n
}

// datetimePrefix starts a JSON string whose first character, a digit, is escaped.
const datetimePrefix = `"\u003`

// appendJSON appends n as a value of type json. JSON has no dates, so a TOML date in an array is
// stored as a string with its first digit escaped: "\u0032026-01-31". Any JSON parser sees the plain
// text, and a TOML export can still tell it from a string.
func (n docNode) appendJSON(b []byte) []byte {
	switch n.kind {
	case kindString:
		return append(b, quoteString(n.text)...)
	case kindDatetime:
		return append(b, datetimePrefix+n.text+`"`...)
	case kindNumber, kindBool, kindNull:
		return append(b, n.text...)
	}
	opening, closing := n.brackets()
	b = append(b, opening...)
	for i, child := range n.children {
		if i > 0 {
			b = append(b, ',')
		}
		if n.kind == kindObject {
			b = append(b, quoteString(child.name)+":"...)
		}
		b = child.appendJSON(b)
	}
	return append(b, closing...)
}

func (n docNode) brackets() (opening, closing string) {
	if n.kind == kindArray {
		return "[", "]"
	}
	return "{", "}"
}

func (w *docWriter) writeJSON(n docNode, indent string) {
	if n.kind == kindDatetime {
		n.kind = kindString
	}
	if len(n.children) == 0 {
		w.write(string(n.appendJSON(nil)))
		return
	}
	separator, closing := n.brackets()
	inner := indent + "  "
	for _, child := range n.children {
		w.write(separator, "\n", inner)
		if n.kind == kindObject {
			w.write(quoteString(child.name), ": ")
		}
		w.writeJSON(child, inner)
		separator = ","
	}
	w.write("\n", indent, closing)
}
