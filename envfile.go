// Lines NAME=VALUE are read here, as people have them in .env files, in environment files of systemd and docker compose, and in shell scripts. Where the
// usual readers agree, this one reads the same. Where they differ, it takes the meaning that the author must have had and notes it, or refuses the line.
// It expands nothing, and says nothing of a text but valid names: any other word may be part of a key.
//
//	# a comment
//	A = 1                 blanks around the = and behind the value do not count
//	export B='it'\''s'    pieces in quotes are joined, as in a shell
//	C="line 1\nline 2"    a value may have several lines, written either way
//	D=one \               an unquoted value goes on in the next line
//	  two

package main

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// A setting is a name and its value, as a text has them.
type setting struct {
	name, value string
	line        int
}

// parseEnvFile returns the settings of a text, each name once, and notes about lines that other programs read in another way. The error
// names all lines that cannot be read.
func parseEnvFile(b []byte) (settings []setting, notes []string, err error) {
	r := envParser{text: normalizeText(b), line: 1, seen: map[string]bool{}}
	for r.text != "" {
		r.parseLine()
	}
	if len(r.errs) > 0 {
		kind := errBadRequest
		if !slices.ContainsFunc(r.errs, func(f diagnostic) bool { return f.text != msgInvalidUTF8 }) {
			kind = errInvalidValue
		}
		return nil, nil, kind.quotef("%s", strings.Join(r.errs.messages(), "\n"))
	}

	last := map[string]int{} // by name, where it stands in settings
	for _, s := range r.settings {
		i, twice := last[s.name]
		if !twice {
			last[s.name] = len(settings)
			settings = append(settings, s)
			continue
		}
		if settings[i].value != s.value {
			r.notes.add(s.line, fmt.Sprintf("%s has another value than in line %d; the last one counts", truncate(s.name, 100), settings[i].line))
		}
		settings[i] = s
	}
	return settings, r.notes.messages(), nil
}

// parseEnvValues returns the values of a text by their names.
func parseEnvValues(b []byte) (map[string]string, error) {
	settings, _, err := parseEnvFile(b)
	values := map[string]string{}
	for _, s := range settings {
		values[s.name] = s.value
	}
	return values, err
}

// normalizeText returns a text as UTF-8 with the line ends of Unix. Windows writes CR LF at the end of every line. If only some lines end so,
// the CR is part of a value.
func normalizeText(b []byte) string {
	text := string(b)
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if len(b) >= 2 && order.Uint16(b) == 0xfeff {
			text = decodeUTF16(b[2:], order)
		}
	}
	text = strings.TrimPrefix(text, byteOrderMark)
	if lines := strings.Count(text, "\n"); lines > 0 && lines == strings.Count(text, "\r\n") {
		text = strings.ReplaceAll(text, "\r\n", "\n")
	}
	return text
}

// byteOrderMark is how some programs begin a file in UTF-8.
const byteOrderMark = "\ufeff"

func decodeUTF16(b []byte, order binary.ByteOrder) string {
	units := make([]uint16, len(b)/2)
	for i := range units {
		units[i] = order.Uint16(b[2*i:])
	}
	return string(utf16.Decode(units))
}

// diagnostics are sentences about lines of a text.
type diagnostics []diagnostic

type diagnostic struct {
	first, last int // lines
	text        string
}

// add says something of a line. What is said of several lines in a row stands once.
func (r *diagnostics) add(line int, text string) {
	if n := len(*r); n > 0 && (*r)[n-1].text == text && line <= (*r)[n-1].last+1 {
		(*r)[n-1].last = line
		return
	}
	*r = append(*r, diagnostic{line, line, text})
}

// messages returns the remarks as a client is told. A file that is none of lines NAME=VALUE gives more than anybody reads.
func (r diagnostics) messages() (all []string) {
	const most = 50
	slices.SortStableFunc(r, func(a, b diagnostic) int { return cmp.Compare(a.first, b.first) })
	for i, m := range r {
		if i == most {
			return append(all, fmt.Sprintf("and %d more", len(r)-most))
		}
		lines := fmt.Sprintf("line %d", m.first)
		if m.last > m.first {
			lines = fmt.Sprintf("lines %d to %d", m.first, m.last)
		}
		all = append(all, "in "+lines+" "+m.text)
	}
	return all
}

// A envParser reads a text from its beginning to its end. Its methods take from the text what they have read.
type envParser struct {
	text string // what is left to read
	line int    // the number of the line that the text begins with

	settings []setting
	seen     map[string]bool // the names in settings
	errs     diagnostics     // what cannot be read
	notes    diagnostics     // what other programs read in another way
}

const spaceChars = " \t"

// curlyQuotes are what mail and chat programs make of quotes.
const curlyQuotes = "‘’‚“”„"

// note notes what other programs read in another way. The format has a place for the name.
func (r *envParser) note(line int, format, name string) {
	r.notes.add(line, fmt.Sprintf(format, truncate(name, 100)))
}

// consume takes n bytes of the text and returns them.
func (r *envParser) consume(n int) string {
	taken := r.text[:n]
	r.text = r.text[n:]
	r.line += strings.Count(taken, "\n")
	return taken
}

// peekLine returns what is left of the line. A byte order mark ends a line too, because another file begins there,
// as after cat a.env b.env.
func (r *envParser) peekLine() string {
	end := len(r.text)
	for i := range len(r.text) {
		if r.text[i] == '\n' || strings.HasPrefix(r.text[i:], byteOrderMark) {
			end = i
			break
		}
	}
	return r.text[:end]
}

// consumeLine takes the rest of the line and its end.
func (r *envParser) consumeLine() string {
	line := r.consume(len(r.peekLine()))
	if strings.HasPrefix(r.text, "\n") {
		r.consume(1)
	} else {
		r.text = strings.TrimPrefix(r.text, byteOrderMark)
	}
	return strings.TrimSuffix(line, "\r")
}

// parseLine reads a blank line, a comment or a setting.
func (r *envParser) parseLine() {
	line := strings.Trim(r.peekLine(), spaceChars+"\r")
	if line == "" || line[0] == '#' || line[0] == ';' || strings.HasPrefix(line, codeFence) {
		if strings.Contains(line, "\r") {
			r.errs.add(r.line, msgCarriageReturn)
		}
		r.consumeLine()
		return
	}
	line, exported := cutExport(line)
	name, value, hasValue := strings.Cut(line, "=")
	name = strings.TrimRight(name, spaceChars)
	if exported && !hasValue && r.seen[name] {
		r.consumeLine() // a shell hands on what an earlier line has set
		return
	}
	if fault := nameError(name, value, hasValue); fault != "" {
		r.errs.add(r.line, fault)
		r.consumeLine()
		return
	}

	at := r.line
	r.consume(strings.IndexByte(r.text, '=') + 1)
	value, fault := r.parseValue(name)
	if fault == "" && !utf8.ValidString(value) {
		fault = msgInvalidUTF8
	}
	if fault != "" {
		r.errs.add(at, fault)
		return
	}
	if exported && hasSecondAssignment(value) {
		r.note(at, noteWholeLine, name)
	}
	if i := strings.IndexFunc(value, isInvisible); i >= 0 {
		c, _ := utf8.DecodeRuneInString(value[i:])
		r.note(at, fmt.Sprintf("the value of %%s holds an invisible character (U+%04X)", c), name)
	}
	if isFullWidth(value) {
		r.note(at, "the value of %s is in full-width letters, which programs take for others; type it again in the usual ones if it is no text for people", name)
	}
	if value == "" && r.continuesBase64(name) {
		r.notes.add(at, "there is no value, and the line before holds a long text in base64; if this is the rest of it, put both into quotes")
	}
	r.settings = append(r.settings, setting{name, value, at})
	r.seen[name] = true
}

// isInvisible reports whether nobody sees a character in a value. Blanks and line ends are expected there.
func isInvisible(c rune) bool {
	return !strings.ContainsRune(" \t\r\n", c) && describeBadRune(c) != "" && !strings.ContainsRune("'\"`"+curlyQuotes, c)
}

// isFullWidth reports whether a value has the letters of ASCII as an input method for Chinese or Japanese types them, and no others.
func isFullWidth(value string) bool {
	found := false
	for _, c := range value {
		isWide := '！' <= c && c <= '～'
		if !isWide && c > unicode.MaxASCII {
			return false
		}
		found = found || isWide
	}
	return found
}

// continuesBase64 reports whether a name without a value may be the last line of a text in base64 that begins in the line before.
func (r *envParser) continuesBase64(name string) bool {
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
	const base64 = letters + "abcdefghijklmnopqrstuvwxyz0123456789+/"
	if len(r.settings) == 0 || strings.Trim(name, base64) != "" || strings.Trim(name, letters) == "" {
		return false
	}
	before := r.settings[len(r.settings)-1].value
	return len(before) >= 60 && strings.Trim(before, base64) == ""
}

// cutExport returns a line without the word export that it may begin with.
func cutExport(line string) (rest string, exported bool) {
	rest, exported = strings.CutPrefix(line, "export")
	if !exported || rest == "" || strings.IndexByte(spaceChars, rest[0]) < 0 {
		return line, false
	}
	return strings.TrimLeft(rest, spaceChars), true
}

const msgCarriageReturn = "there is a carriage return, as in files of old Macs; save the file with the line ends of Unix, or put the value into quotes"

// codeFence stands around a text that was copied from a chat or a page in Markdown.
const codeFence = "```"

const msgInvalidUTF8 = "there are bytes that are not UTF-8; save the file as UTF-8"

// nameError says why a line does not begin with a name, and what to write instead. It returns "" if it does.
func nameError(name, value string, hasValue bool) string {
	word, afterColon, hasColon := strings.Cut(name, ":")
	switch {
	case !utf8.ValidString(name):
		return msgInvalidUTF8
	case hasColon && isShellVariable(word) && strings.TrimLeft(afterColon, spaceChars) != afterColon:
		return "write NAME=VALUE instead of NAME: VALUE"
	case !hasValue:
		return "there is no =; write NAME=VALUE, and put a value of several lines into quotes"
	case name == "":
		return "there is no name before the ="
	case value == "=":
		return "there seems to be the end of a text in base64; put the whole text into quotes behind its name"
	case strings.HasSuffix(name, "+"):
		return "nothing can be appended with +=; write NAME=VALUE with the whole value"
	}
	if strings.IndexByte("+-$", name[0]) >= 0 {
		return fmt.Sprintf("the name begins with %c; remove it", name[0])
	}
	for _, c := range name {
		if what := describeBadRune(c); what != "" {
			return fmt.Sprintf("the name holds %s (U+%04X); remove it", what, c)
		}
	}
	if len(name) > maxKeyBytes {
		return fmt.Sprintf("the name has more than %d bytes; write NAME=VALUE with a shorter one", maxKeyBytes)
	}
	if checkKey(name) != nil {
		return "the name has an empty segment, or one that is . or ..; write it without"
	}
	return ""
}

// isShellVariable reports whether a shell takes a name for a variable.
func isShellVariable(name string) bool {
	return name != "" && (name[0] < '0' || name[0] > '9') && isID(name, len(name)) && !strings.ContainsAny(name, ".-")
}

// describeBadRune says what a character is that no name may hold, or "" if it may.
func describeBadRune(c rune) string {
	switch {
	case c == ' ' || c == '\t':
		return "a blank"
	case strings.ContainsRune("'\"`"+curlyQuotes, c):
		return "a quote"
	case c == 0:
		return "a zero, as text in UTF-16 does: save the file as UTF-8"
	case unicode.IsSpace(c) || !unicode.IsGraphic(c) || unicode.In(c, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector, unicode.Zs):
		return "an invisible character"
	}
	return ""
}

// parseValue reads what stands behind the = of a name, to the end of its last line. If it cannot, it says why.
func (r *envParser) parseValue(name string) (value, fault string) {
	begin := strings.TrimLeft(r.text, spaceChars)
	if begin != "" && (begin[0] == '\'' || begin[0] == '"') {
		r.text = begin
		return r.parseQuoted(name)
	}
	return r.parseUnquoted(name)
}

// parseUnquoted reads a value that begins without quotes. It ends with its line, before a comment, or behind the last line that is joined by a backslash. Quotes in it are part of it.
func (r *envParser) parseUnquoted(name string) (value, fault string) {
	at := r.line
	var b strings.Builder
	for {
		line := r.consumeLine()
		comment := commentIndex(line)
		if comment >= 0 {
			b.WriteString(line[:comment])
			isQuoted := strings.Count(line[:comment], `"`)%2 == 1
			isJoined := comment+1 < len(line) && strings.IndexByte(spaceChars, line[comment+1]) < 0
			if isQuoted || isJoined {
				r.note(at, "the value of %s ends before the #, because a comment begins there; put it into quotes if it goes on", name)
			}
			break
		}
		slashes := len(line) - len(strings.TrimRight(line, `\`))
		if slashes%2 == 0 {
			b.WriteString(line)
			break
		}
		if r.atNewStatement() {
			r.note(at, `the value of %s ends with \`, name)
			b.WriteString(line)
			break
		}
		r.note(r.line, `the value of %s goes on, because the line before ends with \`, name)
		b.WriteString(line[:len(line)-1])
	}

	value = strings.Trim(b.String(), spaceChars)
	if strings.Contains(value, "\r") {
		return "", msgCarriageReturn
	}
	r.noteUnquoted(at, name, value)
	return value, ""
}

// commentIndex returns where the comment of a line begins, or -1. It needs a blank before it.
func commentIndex(line string) int {
	for i := 1; i < len(line); i++ {
		if line[i] == '#' && strings.IndexByte(spaceChars, line[i-1]) >= 0 {
			return i
		}
	}
	return -1
}

// atNewStatement reports whether the next line cannot be the rest of a value: it is blank, a comment, or has a name of its own.
func (r *envParser) atNewStatement() bool {
	line, exported := cutExport(strings.Trim(r.peekLine(), spaceChars+"\r"))
	name, _, hasValue := strings.Cut(line, "=")
	return exported || line == "" || line[0] == '#' || hasValue && name != "" && isShellVariable("_"+strings.TrimRight(name, spaceChars))
}

// noteUnquoted notes what other programs read in another way.
func (r *envParser) noteUnquoted(at int, name, value string) {
	first, _ := utf8.DecodeRuneInString(value)
	_, next, hasSemicolon := strings.Cut(value, ";")
	_, exports := cutExport(strings.TrimLeft(next, spaceChars))
	if hasShellExpansion(value) || strings.HasPrefix(value, "$'") {
		r.note(at, noteNoExpansion, name)
	}
	if hasSemicolon && exports {
		r.note(at, noteWholeLine, name)
	}
	if strings.ContainsRune(curlyQuotes, first) {
		r.note(at, `the curly quotes are part of the value of %s; write ' or " for quotes that are not`, name)
	}
	if strings.Count(value, `"`) > 1 || strings.Count(value, `'`) > 1 {
		r.note(at, "the quotes inside are part of the value of %s; put the whole value into quotes if they are not", name)
	}
	if unicodeEscape.MatchString(value) {
		r.note(at, `\u and four digits are part of the value of %s; write the character itself`, name)
	}
}

const (
	noteNoExpansion = "nothing is expanded, so %s holds $ or ` as it stands; write the value itself, or single quotes if it is meant so"
	noteWholeLine   = "all that stands behind the = is the value of %s; write one setting a line"
)

// hasShellExpansion reports whether a shell would substitute something in text outside single quotes.
func hasShellExpansion(text string) bool {
	return strings.ContainsAny(text, "`$") && shellExpansion.MatchString(text) // the first test is faster
}

var shellExpansion = regexp.MustCompile("`|[$][{($_0-9A-Za-z]")

// hasSecondAssignment reports whether a shell would find a second setting in a value without quotes, as in export A=1 B=2.
func hasSecondAssignment(value string) bool {
	_, others, _ := strings.Cut(value, " ")
	for word := range strings.FieldsSeq(others) {
		if name, _, ok := strings.Cut(word, "="); ok && isShellVariable(name) {
			return true
		}
	}
	return false
}

// unicodeEscape matches an escape such as \u00fc, which Java properties files use.
var unicodeEscape = regexp.MustCompile(`\\u[0-9a-fA-F]{4}`)

// parseQuoted reads a value that begins with a quote. As in a shell, pieces in quotes and without are joined, and a blank ends them.
func (r *envParser) parseQuoted(name string) (value, fault string) {
	text, line := r.text, r.line
	expanded := false
	bare, joined := false, false // whether the last piece had no quotes, and whether another one with quotes followed such a piece
	var b strings.Builder
	for !r.atLineEnd() {
		c := r.text[0]
		joined = joined || bare && (c == '\'' || c == '"')
		bare = false
		switch {
		case c == '\'' || c == '"':
			piece, fault := r.parseSegment(name)
			if fault != "" { // the quote may be in this line by mistake, so the next one is read as usual
				r.text, r.line = text, line
				r.consumeLine()
				return "", fault
			}
			if containsAssignment(piece) {
				r.note(line, "the value of %s has several lines, and one of them looks like another setting; is a quote missing?", name)
			}
			b.WriteString(piece)
		case strings.IndexByte(spaceChars, c) >= 0:
			rest := strings.Trim(r.consumeLine(), spaceChars)
			if rest != "" && rest[0] != '#' {
				return "", msgTextAfterQuote
			}
			return b.String(), ""
		case strings.IndexByte(";&|<>()\r", c) >= 0:
			r.consumeLine()
			return "", msgTextAfterQuote
		case c == '\\' && len(r.text) > 1:
			if escaped := r.consume(2); escaped[1] != '\n' {
				b.WriteByte(escaped[1])
			}
		default:
			bare = true
			expanded = expanded || hasShellExpansion(r.text[:min(len(r.text), 2)])
			b.WriteString(r.consume(1))
		}
	}
	r.consumeLine()
	if joined {
		r.note(line, `the quotes inside are gone from the value of %s, as in a shell; write single quotes around it, or \" for each`, name)
	}
	if expanded {
		r.note(line, noteNoExpansion, name)
	}
	return b.String(), ""
}

// containsAssignment reports whether a line of a text after the first one begins like a setting.
func containsAssignment(text string) bool {
	_, rest, _ := strings.Cut(text, "\n")
	for line := range strings.SplitSeq(rest, "\n") {
		line, _ = cutExport(strings.TrimLeft(line, spaceChars))
		name, value, _ := strings.Cut(line, "=")
		if isShellVariable(name) && value != "" && value != "=" { // these end a text in base64
			return true
		}
	}
	return false
}

const msgTextAfterQuote = "something follows the value in quotes; remove it, or put it into the quotes too"

// atLineEnd reports whether nothing is left of the line.
func (r *envParser) atLineEnd() bool {
	rest := strings.TrimPrefix(r.text, "\r")
	return rest == "" || rest[0] == '\n' || strings.HasPrefix(r.text, byteOrderMark)
}

// parseSegment reads a piece of a value in single or double quotes.
func (r *envParser) parseSegment(name string) (piece, fault string) {
	if r.text[0] == '"' {
		return r.parseDoubleQuoted(name)
	}
	end := strings.IndexByte(r.text[1:], '\'')
	if end < 0 {
		return "", `a single quote has no end; write NAME=VALUE with one at each end of the value, and '\'' for a ' in it`
	}
	return r.consume(end + 2)[1 : end+1], ""
}

// parseDoubleQuoted reads a piece in double quotes. A backslash in it counts before ", \, $, a backtick, n, r and the end of a line.
func (r *envParser) parseDoubleQuoted(name string) (piece, fault string) {
	text := r.text[1:]
	end := closingQuoteIndex(text)
	if end < 0 {
		return "", `a double quote has no end; write NAME=VALUE with one at each end of the value, and \" for a " in it`
	}
	at := r.line
	text = r.consume(end + 2)[1 : end+1]

	isPath := strings.HasPrefix(text, `\\`) || len(text) > 2 && text[1:3] == `:\` && unicode.IsLetter(rune(text[0]))
	hasLineEnd, expanded := false, false
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] != '\\' {
			b.WriteByte(text[i])
			expanded = expanded || hasShellExpansion(text[i:min(len(text), i+2)])
			continue
		}
		i++ // the piece does not end with a single backslash
		switch c := text[i]; {
		case c == '\n':
		case strings.IndexByte("\"\\$`", c) >= 0:
			b.WriteByte(c)
		case c == 'n' && !isPath:
			b.WriteByte('\n')
			hasLineEnd = true
		case c == 'r' && !isPath:
			b.WriteByte('\r')
			hasLineEnd = true
		default:
			b.WriteString(text[i-1 : i+1])
			hasLineEnd = hasLineEnd || c == 'n' || c == 'r'
		}
	}

	if hasLineEnd && isPath {
		r.note(at, `%s begins like a path of Windows, so \n and \r in it are no line ends; write \\ for each \`, name)
	} else if hasLineEnd {
		r.note(at, `\n and \r in the value of %s are line ends; write \\n for a \ and an n`, name)
	}
	if expanded {
		r.note(at, noteNoExpansion, name)
	}
	return b.String(), ""
}

// closingQuoteIndex returns where the quote is that ends a piece, or -1.
func closingQuoteIndex(text string) int {
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"':
			return i
		case '\\':
			i++
		}
	}
	return -1
}
