// This file converts between TOML and docNodes. It reads TOML 1.1 and writes TOML 1.0.

package main

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json/jsontext"
	"github.com/pelletier/go-toml/v2"
)

func parseTOML(text string, document int) (root docNode, notes []string, err error) {
	if _, err := selectDocument(document, 1, nil); err != nil {
		return root, nil, err
	}
	var table map[string]any
	if err := toml.Unmarshal([]byte(text), &table); err != nil {
		return root, nil, tomlSyntaxError(err)
	}
	var r tomlReader
	root, err = r.read(table, nil)
	return root, r.notes, err
}

func tomlSyntaxError(err error) error {
	e, ok := errors.AsType[*toml.DecodeError](err)
	if !ok {
		return errBadRequest.errorf("invalid TOML")
	}
	line, _ := e.Position()
	return lineErrorf(line, "invalid TOML")
}

// A tomlReader converts what toml.Unmarshal returns to docNodes.
type tomlReader struct {
	notes []string
}

// read converts v. path has the name of each level down to v, and "" for an array item.
func (r *tomlReader) read(v any, path []string) (n docNode, err error) {
	var names []string
	var items []any
	switch v := v.(type) {
	case map[string]any:
		n.kind, names = kindObject, slices.Sorted(maps.Keys(v))
		for _, name := range names {
			items = append(items, v[name])
		}
	case []any:
		n.kind, names, items = kindArray, make([]string, len(v)), v
	default:
		return r.scalar(v, path), nil
	}
	if len(path) >= maxJSONDepth {
		return n, errBadRequest.quotef("%s: more than %d levels of nesting", describePath(path), maxJSONDepth)
	}
	for i, item := range items {
		child, err := r.read(item, append(path, names[i]))
		if err != nil {
			return n, err
		}
		child.name = names[i]
		n.children = append(n.children, child)
	}
	return n, nil
}

func (r *tomlReader) scalar(v any, path []string) docNode {
	switch v := v.(type) {
	case string:
		return docNode{kind: kindString, text: v}
	case bool:
		return docNode{kind: kindBool, text: strconv.FormatBool(v)}
	case int64:
		return docNode{kind: kindNumber, text: strconv.FormatInt(v, 10)}
	case float64:
		if math.IsInf(v, 0) || math.IsNaN(v) {
			const maxNotes = 50
			if len(r.notes) < maxNotes {
				r.notes = append(r.notes, describePath(path)+": "+noteNonFinite)
			}
			return docNode{kind: kindString, text: strings.ToLower(strings.TrimPrefix(fmt.Sprint(v), "+"))}
		}
		text := jsontext.Float(v).String()
		if !strings.Contains(text, ".") { // keeps it a float, in YAML 1.1 too
			digits, exponent, _ := strings.Cut(text, "e")
			text = strings.TrimSuffix(digits+".0e"+exponent, "e")
		}
		return docNode{kind: kindNumber, text: text}
	case time.Time:
		return docNode{kind: kindDatetime, text: v.Format(time.RFC3339Nano)}
	}
	return docNode{kind: kindDatetime, text: fmt.Sprint(v)} // a local date or time
}

// describePath returns a path as a key, for messages.
func describePath(path []string) string {
	var names []string
	for _, name := range path {
		if name != "" {
			names = append(names, truncate(name, 100))
		}
	}
	return strconv.Quote(truncate(strings.Join(names, "/"), 100))
}

var tomlDatetime = regexp.MustCompile(`^(\d{4}-\d\d-\d\d|(\d{4}-\d\d-\d\d[Tt ])?\d\d:\d\d:[0-5]\d(\.\d+)?([Zz]|[-+]\d\d:\d\d)?)$`)

// isTOMLDatetime reports whether s is a date, a time or both in TOML 1.0. The server does not
// validate values of type datetime.
func isTOMLDatetime(s string) bool {
	var table map[string]any
	return tomlDatetime.MatchString(s) && toml.Unmarshal([]byte("t="+s), &table) == nil
}

// isTOMLSection reports whether n is written under [headers] instead of after an equals sign.
func isTOMLSection(n docNode) bool {
	isNotTable := func(item docNode) bool { return item.kind != kindObject }
	return n.kind == kindObject || len(n.children) > 0 && !slices.ContainsFunc(n.children, isNotTable)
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
		w.fail(errConflict.quotef("%s holds a null, which TOML lacks; remove it, or use JSON or YAML", describePath(path)))
	case n.kind == kindNumber && !fitsTOMLNumber(n.text):
		w.fail(errConflict.quotef("%s holds a number beyond TOML's 64 bits; store it as a string, or use JSON or YAML",
			describePath(path)))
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
	if name != "" && isID(name, len(name)) && !strings.Contains(name, ".") {
		return name
	}
	return quoteString(name)
}
