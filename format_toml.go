// This file converts between TOML and docNodes. It reads TOML 1.1 and writes TOML 1.0.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"
)

// parseTOML builds the tables itself from the library's syntax tree, because toml.Unmarshal takes
// quadratic time in the number of keys and loses their order and their lines.
func parseTOML(text string, document int, notes *diagnostics) (docNode, error) {
	if _, err := selectDocument(document, 1, nil); err != nil {
		return docNode{}, err
	}
	if countBytes(text, ",.[{") > maxFileValues { // the library parses a whole expression at a time
		return docNode{}, errTooManyValues
	}
	r := tomlReader{line: 1, notes: notes, byName: map[tomlName]*tomlEntry{}}
	b := []byte(text)
	r.parser.Reset(b)
	root := &tomlEntry{depth: 1}
	table := root
	for r.parser.NextExpression() {
		var err error
		if e := r.parser.Expression(); e.Kind == unstable.KeyValue {
			err = r.assign(table, e)
		} else {
			table, err = r.header(root, e)
		}
		if err != nil {
			return docNode{}, err
		}
	}
	if err := r.parser.Error(); err != nil {
		if e, ok := errors.AsType[*unstable.ParserError](err); ok {
			r.line = lineNumber(b, int64(max(cap(b)-cap(e.Highlight), 0))) // Highlight is a slice of b
		}
		return docNode{}, r.syntaxError(err)
	}
	return root.node(), nil
}

// A tomlOrigin is how an entry was defined, which decides how it may be extended.
type tomlOrigin int

const (
	tomlImplied    tomlOrigin = iota // a in [a.b]; may still get its own header
	tomlHeader                       // [a]
	tomlDotted                       // a in a.b = 1
	tomlTableArray                   // [[a]]
	tomlValue                        // a = 1, including arrays and inline tables; cannot be extended
)

// A tomlEntry is a table, an array of tables or a value in a document that is still being read.
type tomlEntry struct {
	name     string
	origin   tomlOrigin
	line     int
	depth    int     // 1 for the root
	value    docNode // for tomlValue
	children []*tomlEntry
}

// A tomlName identifies an entry. One map for all tables is much smaller than one for each.
type tomlName struct {
	parent *tomlEntry
	name   string
}

func (e *tomlEntry) node() docNode {
	n := docNode{kind: kindObject}
	switch e.origin {
	case tomlValue:
		n = e.value
	case tomlTableArray:
		n.kind = kindArray
	}
	n.name = e.name
	for _, child := range e.children {
		n.children = append(n.children, child.node())
	}
	return n
}

type tomlReader struct {
	parser       unstable.Parser
	notes        *diagnostics
	offset, line int // of the latest key
	entries      int
	byName       map[tomlName]*tomlEntry
}

// tomlQuotedInput matches the parts of the library's errors that quote the input.
var tomlQuotedInput = regexp.MustCompile(`:? U\+[0-9A-F]+( '.')?|: strconv.*`)

func (r *tomlReader) syntaxError(err error) error {
	cause := tomlQuotedInput.ReplaceAllString(strings.TrimPrefix(err.Error(), "toml: "), "")
	switch {
	case strings.Contains(cause, "levels deep"):
		return depthError(r.line)
	case strings.HasPrefix(cause, "expected keyword"), strings.HasSuffix(cause, "at start of value"):
		cause = "expected a value; strings need straight quotes"
	}
	return lineErrorf(r.line, "invalid TOML: %s", strings.TrimSuffix(cause, " but got"))
}

// add appends an entry to parent.
func (r *tomlReader) add(parent *tomlEntry, name string, origin tomlOrigin) (*tomlEntry, error) {
	e := &tomlEntry{name: name, origin: origin, line: r.line, depth: parent.depth + 1}
	if origin != tomlValue && e.depth > maxJSONDepth {
		return nil, depthError(r.line)
	}
	r.entries++
	if r.entries > maxFileValues {
		return nil, errTooManyValues
	}
	parent.children, r.byName[tomlName{parent, name}] = append(parent.children, e), e
	return e, nil
}

// define follows the dotted key of expression from table, and returns the entry that it defines.
func (r *tomlReader) define(table *tomlEntry, expression *unstable.Node, origin tomlOrigin) (e *tomlEntry, err error) {
	for parts := expression.Key(); parts.Next(); table = e {
		name := string(parts.Node().Data)
		offset := int(parts.Node().Raw.Offset)
		r.line += bytes.Count(r.parser.Data()[r.offset:offset], []byte("\n"))
		r.offset = offset

		want := origin
		if !parts.IsLast() && origin == tomlValue {
			want = tomlDotted
		} else if !parts.IsLast() {
			want = tomlImplied
		}
		mayRepeat := want == tomlDotted || want == tomlTableArray

		e = r.byName[tomlName{table, name}]
		switch {
		case e == nil:
			if e, err = r.add(table, name, want); err != nil {
				return nil, err
			}
		case want == tomlImplied && e.origin == tomlTableArray:
			e = e.children[len(e.children)-1]
		case want == tomlImplied && e.origin != tomlValue:
		case e.origin == tomlImplied && want == tomlHeader:
			e.origin = want
			e.line = r.line
		case e.origin == want && mayRepeat:
		default:
			return nil, duplicateKeyError(r.line, name, e.line)
		}
	}
	return e, nil
}

// header returns the table that a [header] or a [[header]] starts.
func (r *tomlReader) header(root *tomlEntry, expression *unstable.Node) (*tomlEntry, error) {
	if expression.Kind == unstable.Table {
		return r.define(root, expression, tomlHeader)
	}
	array, err := r.define(root, expression, tomlTableArray)
	if err != nil {
		return nil, err
	}
	return r.add(array, "", tomlHeader)
}

func (r *tomlReader) assign(table *tomlEntry, keyValue *unstable.Node) error {
	e, err := r.define(table, keyValue, tomlValue)
	if err == nil {
		e.value, err = r.value(keyValue.Value(), e.depth)
	}
	return err
}

func (r *tomlReader) value(v *unstable.Node, depth int) (docNode, error) {
	switch {
	case v.Kind == unstable.String:
		return docNode{kind: kindString, text: string(v.Data)}, nil
	case v.Kind != unstable.Array && v.Kind != unstable.InlineTable:
		return r.scalar(string(v.Data))
	case depth > maxJSONDepth:
		return docNode{}, depthError(r.line)
	case v.Kind == unstable.InlineTable:
		table := &tomlEntry{depth: depth}
		for fields := v.Children(); fields.Next(); {
			if err := r.assign(table, fields.Node()); err != nil {
				return docNode{}, err
			}
		}
		return table.node(), nil
	}
	n := docNode{kind: kindArray}
	for items := v.Children(); items.Next(); {
		item, err := r.value(items.Node(), depth+1)
		if err != nil {
			return n, err
		}
		n.children = append(n.children, item)
	}
	return n, nil
}

// scalar converts a boolean, a number or a date.
func (r *tomlReader) scalar(text string) (docNode, error) {
	v, err := decodeTOMLValue(text)
	if err != nil {
		return docNode{}, r.syntaxError(err)
	}
	note := func(note string) { r.notes.add(r.line, note) }
	switch v := v.(type) {
	case bool:
		return docNode{kind: kindBool, text: text}, nil
	case int64:
		return numberNode(strconv.FormatInt(v, 10), text, note), nil
	case float64:
		if math.IsInf(v, 0) || math.IsNaN(v) {
			note(noteNonFinite)
			return docNode{kind: kindString, text: text}, nil
		}
		return numberNode(strings.ReplaceAll(strings.TrimPrefix(text, "+"), "_", ""), text, note), nil
	case time.Time:
		return docNode{kind: kindDatetime, text: v.Format(time.RFC3339Nano)}, nil
	}
	return docNode{kind: kindDatetime, text: fmt.Sprint(v)}, nil // a local date or time
}

func decodeTOMLValue(text string) (any, error) {
	var table map[string]any
	err := toml.Unmarshal([]byte("v="+text), &table)
	return table["v"], err
}

var tomlDatetime = regexp.MustCompile(`^(\d{4}-\d\d-\d\d|(\d{4}-\d\d-\d\d[Tt ])?\d\d:\d\d:[0-5]\d(\.\d+)?([Zz]|[-+]\d\d:\d\d)?)$`)

// isTOMLDatetime reports whether s is a date, a time or both in TOML 1.0. The server does not
// validate values of type datetime.
func isTOMLDatetime(s string) bool {
	if !tomlDatetime.MatchString(s) {
		return false
	}
	_, err := decodeTOMLValue(s)
	return err == nil
}

// isTOMLSection reports whether n is written under [headers] instead of after an equals sign.
func isTOMLSection(n docNode) bool {
	if n.kind == kindObject {
		return true
	}
	isNotTable := func(item docNode) bool { return item.kind != kindObject }
	return len(n.children) > 0 && !slices.ContainsFunc(n.children, isNotTable)
}

// writeTOMLTable writes the values of the table at path, and then its subtables. The library's
// encoder is not used because it cannot keep the digits of a number.
func (w *docWriter) writeTOMLTable(n docNode, path []string) {
	for _, child := range n.children {
		if !isTOMLSection(child) {
			w.write(tomlKey(child.name), " = ")
			w.writeTOMLValue(child, append(path, child.name))
			w.write("\n")
		}
	}
	for _, child := range n.children {
		path := append(path, child.name)
		switch {
		case !isTOMLSection(child):
		case child.kind == kindArray:
			for _, item := range child.children {
				w.writeTOMLHeader("[[", path, "]]")
				w.writeTOMLTable(item, path)
			}
		default:
			hasValues := slices.ContainsFunc(child.children, func(n docNode) bool { return !isTOMLSection(n) })
			if hasValues || len(child.children) == 0 {
				w.writeTOMLHeader("[", path, "]")
			}
			w.writeTOMLTable(child, path)
		}
	}
}

func (w *docWriter) writeTOMLHeader(opening string, path []string, closing string) {
	if w.err != nil {
		return
	}
	if len(w.b) > 0 {
		w.write("\n")
	}
	for _, name := range path {
		w.write(opening, tomlKey(name))
		opening = "."
	}
	w.write(closing, "\n")
}

func (w *docWriter) writeTOMLValue(n docNode, path []string) {
	switch {
	case w.err != nil:
	case n.kind == kindNull:
		w.fail(errConflict.quotef("%s holds a null, which TOML lacks; remove it, or use JSON or YAML", w.keyAt(path)))
	case n.kind == kindNumber && !fitsTOMLNumber(n.text):
		w.fail(errConflict.quotef("%s holds a number beyond TOML's 64 bits; store it as a string, or use JSON or YAML",
			w.keyAt(path)))
	case n.kind == kindString:
		w.write(quoteString(n.text))
	case n.isContainer():
		opening, closing := n.brackets()
		w.write(opening)
		for i, child := range n.children {
			if i > 0 {
				w.write(", ")
			}
			if n.kind == kindObject {
				w.write(tomlKey(child.name), " = ")
			}
			w.writeTOMLValue(child, append(path, child.name))
		}
		w.write(closing)
	default:
		w.write(n.text)
	}
}

func fitsTOMLNumber(text string) bool {
	_, err := strconv.ParseInt(text, 10, 64)
	if strings.ContainsAny(text, ".eE") {
		_, err = strconv.ParseFloat(text, 64)
	}
	return err == nil
}

func tomlKey(name string) string {
	if isID(name, len(name)) && !strings.Contains(name, ".") {
		return name
	}
	return quoteString(name)
}
