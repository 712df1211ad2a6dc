// JSON that people and programs send or write into files: what is wrong in it is said in words, with its place, and no value is quoted.

package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// replaceInvalidUTF8 makes json.Marshal write U+FFFD for invalid UTF-8 instead of failing midway.
// Use it for messages, which can quote arbitrary bytes, and never for data that is stored.
var replaceInvalidUTF8 = jsontext.AllowInvalidUTF8(true)

// decode decodes JSON. It returns the first mistake and its place, or "".
func decode(b []byte, to any) (mistake string) {
	if err := json.Unmarshal(b, to, json.RejectUnknownMembers(true)); err != nil {
		return explain(err, b)
	}
	if jsontext.Value(b).Kind() == 'n' { // the decoder takes null for a value without members
		return "the document: wrong kind of value (null)"
	}
	if place, deep := tooDeep(b); deep {
		return fmt.Sprintf("%s: more than %d levels of nesting", memberName(place), maxDepth)
	}
	return ""
}

// explain says in words where in the JSON text b the decoder stumbled, and why.
func explain(err error, b []byte) string {
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		return "not JSON: it ends early"
	}
	if wrong, ok := errors.AsType[*json.SemanticError](err); ok {
		at := fmt.Sprintf("line %d: %s", lineOf(b, wrong.ByteOffset), memberName(wrong.JSONPointer))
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
		line := lineOf(b, wrong.ByteOffset)
		if errors.Is(err, jsontext.ErrDuplicateName) {
			return fmt.Sprintf("line %d: %s: given twice", line, memberName(wrong.JSONPointer))
		}
		cause := quotedText.ReplaceAllString(strings.TrimPrefix(wrong.Error(), "jsontext: "), "")
		return fmt.Sprintf("line %d: not JSON: %s", line, cause)
	}
	return err.Error()
}

// maxDepth is how deeply objects and arrays of a body may nest.
const maxDepth = 100

// tooDeep returns where a valid JSON text nests more than maxDepth levels, if it does.
func tooDeep(b []byte) (place jsontext.Pointer, deep bool) {
	d := jsontext.NewDecoder(bytes.NewReader(b))
	for {
		if _, err := d.ReadToken(); err != nil {
			return "", false
		}
		if d.StackDepth() > maxDepth {
			return d.StackPointer(), true
		}
	}
}

// quotedText matches what an error of the decoder quotes of a value, which may be a secret.
var quotedText = regexp.MustCompile(" ?`[^`]*`")

// lineOf returns the number of the line in which a byte of b stands.
func lineOf(b []byte, offset int64) int {
	before := b[:min(offset, int64(len(b)))]
	return 1 + bytes.Count(before, []byte("\n"))
}

// memberName is a place in a JSON text as the manual names it.
func memberName(p jsontext.Pointer) string {
	s := ""
	for t := range p.Tokens() {
		if _, err := strconv.Atoi(t); err == nil {
			s += "[" + t + "]"
		} else {
			s += "." + t
		}
	}
	return cmp.Or(clip(strings.TrimPrefix(s, "."), 100), "the document")
}

// findNull returns the name of the first member that is null, or "". The decoder takes null for a member that is
// missing, and a key whose limits are missing has none.
func findNull(b []byte) string {
	d := jsontext.NewDecoder(bytes.NewReader(b))
	for {
		token, err := d.ReadToken()
		if err != nil {
			return ""
		}
		if token.Kind() == 'n' {
			return memberName(d.StackPointer())
		}
	}
}

// textOf returns the value that a valid JSON value makes: the text of a string, and any other value as it is written.
func textOf(v jsontext.Value) string {
	text := string(v)
	if v.Kind() == '"' {
		json.Unmarshal(v, &text) // it is valid
	}
	return text
}
