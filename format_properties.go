// This file reads and writes Java properties files, following java.util.Properties, with Spring
// Boot's document separator and its notation for nested keys.

package main

import (
	"fmt"
	"hash/maphash"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
)

// propertySpace is what Java treats as whitespace within a line.
const propertySpace = " \t\f"

// parseProperties returns the keys of the chosen document. Empty documents do not count.
func parseProperties(text string, document int, notes *diagnostics) (map[string]typedValue, error) {
	documents, err := splitProperties(text)
	if err != nil {
		return nil, err
	}
	index, err := selectDocument(document, len(documents), func(i int, name string) (line int, value string) {
		settings := documents[i]
		for _, s := range settings {
			if s.name == name {
				value = s.value
			}
		}
		return settings[0].line, value
	})
	if err != nil {
		return nil, err
	}

	values, lines := map[string]typedValue{}, map[string]int{}
	for _, s := range documents[index] {
		if checkKey(s.name) != nil { // not quoted, because it may be a stray line of a secret
			return nil, lineErrorf(s.line, "invalid key; a key has 1 to %d bytes, no control characters, "+
				`and no empty, "." or ".." segment between slashes`, maxKeyBytes)
		}
		if previous, ok := lines[s.name]; ok {
			notes.add(s.line, fmt.Sprintf("%s is also set on line %d; the last value wins", truncate(s.name, 100), previous))
		} else if len(values) == maxChanges {
			return nil, errTooManyKeys
		}
		if propertyName(strings.Split(s.name, "/")) != s.name {
			notes.add(s.line, "a / in a key separates levels, which an export as properties joins with a dot")
		}
		values[s.name], lines[s.name] = typedValue{s.value, "string"}, s.line
	}
	if parent, child := findParentValue(values); parent != "" {
		return nil, lineErrorf(lines[child], "%s is both a value and the parent of %s; rename one of them",
			truncate(parent, 100), truncate(child, 200))
	}
	return values, nil
}

var propertySeparator = regexp.MustCompile(`^[#!]---[ \t\f]*$`)

// splitProperties returns the settings of each document in text, which has Unix newlines.
func splitProperties(text string) (documents [][]setting, err error) {
	var settings []setting
	var logical []byte // the current line, with its continuations joined
	var start int      // its first line
	var comment byte   // the first character of the previous line, if that was a comment
	number, count := 0, 0
	for line := range strings.SplitSeq(text+"\n", "\n") { // the extra line terminates a continuation
		number++
		line = strings.TrimPrefix(line, byteOrderMark) // as in "cat a.properties b.properties"
		trimmed := strings.TrimLeft(line, propertySpace)
		previous := comment
		comment = 0
		if len(logical) == 0 {
			start = number
			if trimmed == "" {
				continue
			}
			if trimmed[0] == '#' || trimmed[0] == '!' {
				comment = trimmed[0]
				// As in Spring Boot, a separator within a block of comments is just a comment.
				mayEndDocument := comment != previous && settings != nil
				if mayEndDocument && propertySeparator.MatchString(line) {
					documents = append(documents, settings)
					settings = nil
				}
				continue
			}
		}
		if err := checkUTF8(line, number); err != nil {
			return nil, err
		}
		logical = append(logical, trimmed...)
		if backslashes := len(trimmed) - len(strings.TrimRight(trimmed, `\`)); backslashes%2 == 1 {
			logical = logical[:len(logical)-1]
			continue
		}
		count++
		if count > maxFileValues {
			return nil, errTooManyValues
		}
		s, err := parseProperty(string(logical), start)
		if err != nil {
			return nil, err
		}
		settings = append(settings, s)
		logical = logical[:0]
	}
	if settings != nil {
		documents = append(documents, settings)
	}
	return documents, nil
}

// parseProperty parses a logical line. The key ends at the first unescaped =, : or whitespace.
func parseProperty(text string, line int) (s setting, err error) {
	end := 0
	for end < len(text) && strings.IndexByte("=:"+propertySpace, text[end]) < 0 {
		if text[end] == '\\' {
			end++ // in range: a logical line cannot end with an unescaped backslash
		}
		end++
	}
	value := strings.TrimLeft(text[end:], propertySpace)
	if strings.HasPrefix(value, "=") || strings.HasPrefix(value, ":") {
		value = strings.TrimLeft(value[1:], propertySpace)
	}
	s.line = line
	if s.name, err = unescapeProperty(text[:end], line); err != nil {
		return s, err
	}
	s.value, err = unescapeProperty(value, line)
	return s, err
}

func unescapeProperty(text string, line int) (string, error) {
	if !strings.Contains(text, `\`) {
		return text, nil
	}
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] != '\\' {
			b.WriteByte(text[i])
			continue
		}
		if text[i+1] != 'u' {
			i++
			if j := strings.IndexByte("tnrf", text[i]); j >= 0 {
				b.WriteByte("\t\n\r\f"[j])
			} else {
				b.WriteByte(text[i])
			}
			continue
		}
		r, ok := parseUnicodeEscape(text[i:])
		if !ok {
			return "", lineErrorf(line, `\u must be followed by four hexadecimal digits; write \\ for a backslash`)
		}
		i += len(`uXXXX`)
		if utf16.IsSurrogate(r) {
			low, _ := parseUnicodeEscape(text[i+1:])
			if r = utf16.DecodeRune(r, low); r == unicode.ReplacementChar {
				return "", lineErrorf(line, `a \u escape is half of a surrogate pair`)
			}
			i += len(`\uXXXX`)
		}
		b.WriteRune(r)
	}
	return b.String(), nil
}

// parseUnicodeEscape parses the \uXXXX at the start of text.
func parseUnicodeEscape(text string) (r rune, ok bool) {
	if len(text) < len(`\uXXXX`) || !strings.HasPrefix(text, `\u`) {
		return 0, false
	}
	n, err := strconv.ParseUint(text[2:6], 16, 16)
	return rune(n), err == nil
}

// propertyName joins the levels of a key with dots. As in Spring, an index or a name in brackets
// needs no dot, and a slash between brackets is part of the name: cors[/api/**].origins. As in
// Quarkus, so is a slash in a quoted level: log.category."org/shop".level.
func propertyName(path []string) string {
	var b strings.Builder
	inBrackets, inQuotes := false, false
	for i, name := range path {
		switch {
		case inBrackets || inQuotes:
			b.WriteByte('/')
		case i > 0 && !strings.HasPrefix(name, "["):
			b.WriteByte('.')
		}
		b.WriteString(name)
		if j := strings.LastIndexAny(name, "[]"); j >= 0 {
			inBrackets = name[j] == '['
		}
		if strings.Count(name, `"`)%2 == 1 {
			inQuotes = !inQuotes && opensQuotedLevel(name, path[i+1:])
		}
	}
	return b.String()
}

// opensQuotedLevel reports whether the last quote in name starts a level that a later name closes.
func opensQuotedLevel(name string, later []string) bool {
	i := strings.LastIndexByte(name, '"')
	startsLevel := i == 0 || name[i-1] == '.'
	return startsLevel && slices.ContainsFunc(later, func(s string) bool { return strings.Contains(s, `"`) })
}

// walkProperties yields the path of each property below n, with its text. As in Spring's own
// conversion of YAML, a null and an empty array are empty strings, and an empty object is omitted.
func (n docNode) walkProperties(path []string, yield func(path []string, text string) bool) bool {
	for i, child := range n.children {
		if n.kind == kindArray {
			child.name = "[" + strconv.Itoa(i) + "]"
		}
		if !child.walkProperties(append(path, child.name), yield) {
			return false
		}
	}
	if n.kind == kindObject || len(n.children) > 0 {
		return true
	}

	if n.kind == kindNull {
		n.text = ""
	}
	return yield(path, n.text)
}

// writeProperties writes a line for each property.
func (w *docWriter) writeProperties(root docNode) {
	seen, seed := map[uint64]bool{}, maphash.MakeSeed() // hashes, because the names can be as large as the whole output
	root.walkProperties(nil, func(path []string, text string) bool {
		name := propertyName(path)
		hash := maphash.String(seed, name)
		if seen[hash] {
			path := slices.Clone(path)
			root.walkProperties(nil, func(first []string, _ string) bool {
				if propertyName(first) == name && !slices.Equal(first, path) {
					w.fail(errConflict.quotef("%s are both the same property; delete or rename one of them",
						describePair(w.keyAt(first), w.keyAt(path))))
				}
				return w.err == nil
			})
		}
		seen[hash] = true
		w.write(escapeProperty(name, true), "=", escapeProperty(text, false), "\n")
		return w.err == nil
	})
}

// escapeProperty escapes a key or a value. The result is ASCII, so it has the same meaning in UTF-8
// and in ISO-8859-1.
func escapeProperty(s string, isKey bool) string {
	var b []byte
	for i, r := range s {
		isLeadingSpace := r == ' ' && i == 0
		isKeySyntax := isKey && strings.ContainsRune(" =:#!", r)
		switch j := strings.IndexRune("\\\t\n\r\f", r); {
		case j >= 0:
			b = append(b, '\\', `\tnrf`[j])
		case isLeadingSpace || isKeySyntax:
			b = append(b, '\\', byte(r))
		case r < ' ' || r > '~':
			for _, unit := range utf16.AppendRune(nil, r) {
				b = fmt.Appendf(b, `\u%04X`, unit)
			}
		default:
			b = append(b, byte(r))
		}
	}
	return string(b)
}
