// Password detection, with two thresholds: a strict one for offering to encrypt a value, and a
// loose one for hiding it in a preview. The patterns are in console/patterns.js, and
// console/password.js mirrors these functions for the web UI.

package main

import (
	_ "embed"
	"iter"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"
)

// looksLikePassword reports whether a setting appears to hold an unencrypted credential, either as
// its value or somewhere inside it. It recognizes a name that suggests a password, a random value
// under a name such as APP_KEY, a well-known kind of token, and a password in a URL or a field.
func looksLikePassword(name, value string) bool {
	value = strings.TrimSpace(value)
	if redact(value) == redactedValue {
		return false
	}
	return isPasswordField(nameWords(name), value) || matchesList("passwordValue", value) ||
		embeddedPasswords(value) != nil || hasField(value, isPasswordField)
}

// embeddedPasswords returns the passwords in the URLs and connection strings of a value.
func embeddedPasswords(value string) (passwords []string) {
	for slot := range patternsFor("passwordSlot", value) {
		for _, m := range slot.FindAllStringSubmatch(value, -1) {
			if !matchesList("placeholder", m[1]) {
				passwords = append(passwords, m[1])
			}
		}
	}
	return passwords
}

// isHiddenInExport reports whether -hide writes redactedValue in place of a stored value. Importing that
// placeholder keeps exactly these values.
func isHiddenInExport(key, value string) bool {
	return isEncrypted(value) || looksLikePassword(key, value)
}

// mayBeKillSwitch reports whether a value that looks like a password could be a word that turns a feature
// off, as in PASSWORD_RESET=paused. It is neither random nor a known kind of credential.
func mayBeKillSwitch(value string) bool {
	value = strings.TrimSpace(value)
	isDocument := strings.IndexAny(value, "{[") == 0
	isRandomField := func(words, value string) bool { return isPasswordField(words, value) && looksGenerated(value) }
	isRandom := !isDocument && looksGenerated(value) || hasField(value, isRandomField)
	isPassword := func(embedded string) bool { return !matchesList("switchValue", embedded) }
	return !isRandom && !matchesList("passwordValue", value) && !slices.ContainsFunc(embeddedPasswords(value), isPassword)
}

// wordLike matches a word, an acronym, a number, or a symbol other than those that join words.
var wordLike = regexp.MustCompile(`\p{Lu}?[\p{Ll}\p{Lo}\p{M}]+|\p{Lu}+|\p{N}+|[^-_.,=:]`)

var scatteredDigits = regexp.MustCompile(`[0-9]([A-Za-z]+[0-9]+){2}`)

// looksGenerated reports whether text consists of fragments that are too short to be words. The patterns of
// randomValue miss most passwords with symbols, and match DisabledUntil2027.
func looksGenerated(text string) bool {
	const minLength, maxWord = 8, 20
	fragments := wordLike.FindAllString(text, -1)
	words := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune("-_.,=:", r) })
	length := utf8.RuneCountInString(text)
	isTooLong := func(fragment string) bool { return utf8.RuneCountInString(fragment) >= maxWord }
	switch {
	case length < minLength, strings.Contains(text, " "): // a message may quote an ID
		return false
	case slices.ContainsFunc(fragments, isTooLong), scatteredDigits.MatchString(text):
		return true
	case len(fragments) == len(words):
		return false
	}
	return length < 3*len(fragments) || length < 4*len(fragments) && matchesList("randomValue", text)
}

// mayBePassword reports whether a preview should hide a setting's value. It accepts many false
// positives, because previews end up in CI logs.
func mayBePassword(name, value string) bool {
	value = strings.TrimSpace(value)
	if redact(value) == redactedValue || matchesList("publicKeys", value) {
		return false
	}
	words := nameWords(name)
	if len(value) > maxPreviewScan || isSuspectField(words, value) {
		return true
	}
	isPublic := matchesList("identifierName", words) || matchesList("quantity", value) || matchesList("placeholder", value)
	looksSecret := !isPublic && (matchesList("suspectValue", value) || matchesList("randomValue", value))
	if looksSecret {
		return true
	}
	return hasField(value, isSuspectField) || looksLikePassword(name, value)
}

// maxPreviewScan is the size above which the CLI hides a value without scanning it, which would
// take most of a second per megabyte. Browsers are fast enough to need no limit.
const maxPreviewScan = 16 << 10

func isPasswordField(words, value string) bool {
	isKey := matchesList("keyName", words) && !matchesList("lookupKeyName", words)
	isPassword := matchesList("passwordName", words)
	isCandidate, needsRandom := isKey || isPassword, !isPassword || matchesList("placeName", words)
	switch {
	case !isCandidate || matchesList("descriptiveName", words):
		return false
	case matchesList("numericPassword", words+"="+value):
		return true
	case needsRandom && !matchesList("randomValue", value), isTextForUsers(words, value):
		return false
	}

	harmless := []string{"switchValue", "placeholder", "quantity", "otherValue"}
	return !slices.ContainsFunc(harmless, func(list string) bool { return matchesList(list, value) })
}

// isTextForUsers reports whether a value is a sentence about a password, such as a prompt. Its form
// alone would not distinguish it from a passphrase, so it needs two of three signs: a prompt's
// name, closing punctuation, and the word for a password.
func isTextForUsers(words, value string) bool {
	isPrompt, isClosed := matchesList("promptName", words), matchesList("sentenceEnd", value)
	hasTwoSigns := isPrompt && isClosed || (isPrompt || isClosed) && matchesList("passwordWord", value)
	return hasTwoSigns && matchesList("sentence", value)
}

func isSuspectField(words, value string) bool {
	if !matchesList("suspectName", words) {
		return false
	}
	if matchesList("switchValue", value) || matchesList("placeholder", value) {
		return false
	}
	return !matchesList("descriptiveName", words) || !matchesList("quantity", value)
}

// hasField reports whether text, such as JSON or a configuration file, contains a field that passes
// a test. It needs no valid syntax.
func hasField(text string, test func(words, value string) bool) bool {
	const maxValue = 200 // characters, as in the web UI; keeps the scan linear
	for field := range patternsFor("fieldName", text) {
		for _, at := range field.FindAllStringSubmatchIndex(text, -1) {
			name, rest := text[at[2]:at[3]], firstRunes(text[at[1]:], maxValue)
			if test(nameWords(name), fieldValue(rest)) {
				return true
			}
		}
	}
	return false
}

// firstRunes returns the first n runes of text, or all of it if it is shorter.
func firstRunes(text string, n int) string {
	for i := range text {
		if n--; n < 0 {
			return text[:i]
		}
	}
	return text
}

// fieldValue returns the value at the start of text, without its quotes.
func fieldValue(text string) string {
	for pattern := range patternsFor("fieldValue", text) {
		if m := pattern.FindStringSubmatch(text); m != nil {
			return m[1]
		}
	}
	return ""
}

// nameWords returns a name in uppercase with an underscore before each word, as in _SMTP_PASS. The
// patterns know only English words, which Chinese text can adjoin without a space.
func nameWords(name string) string {
	return strings.Map(asciiRune, "_"+camelCaseBoundary.ReplaceAllString(name, "${1}_$2"))
}

// camelCaseBoundary matches the start of a word in a name such as smtpPass.
var camelCaseBoundary = regexp.MustCompile(`([a-z0-9])([A-Z])`)

// matchesList reports whether any pattern of the named list matches text.
func matchesList(list, text string) bool {
	for pattern := range patternsFor(list, text) {
		if pattern.MatchString(text) {
			return true
		}
	}
	return false
}

// patternsFor returns the patterns of the named list that may match text. Searching for their literals
// is much faster than running them.
func patternsFor(list, text string) iter.Seq[*regexp.Regexp] {
	return func(yield func(*regexp.Regexp) bool) {
		for _, p := range patternLists[list]() {
			if hasLiterals(text, p.tree) && !yield(p.compiled()) {
				return
			}
		}
	}
}

// hasLiterals reports false if text lacks a literal that every match of re contains.
func hasLiterals(text string, re *syntax.Regexp) bool {
	switch re.Op {
	case syntax.OpLiteral:
		return re.Flags&syntax.FoldCase != 0 || strings.Contains(text, string(re.Rune))
	case syntax.OpConcat, syntax.OpCapture, syntax.OpPlus:
		return !slices.ContainsFunc(re.Sub, func(sub *syntax.Regexp) bool { return !hasLiterals(text, sub) })
	case syntax.OpAlternate:
		return slices.ContainsFunc(re.Sub, func(sub *syntax.Regexp) bool { return hasLiterals(text, sub) })
	}
	return true
}

// A listedPattern is one pattern of patternsJS.
type listedPattern struct {
	tree     *syntax.Regexp
	compiled func() *regexp.Regexp
}

//go:embed console/patterns.js
var patternsJS string

// patternLists holds the lists in patternsJS by name. Each is parsed on first use.
var patternLists = splitPatternLists(patternsJS)

func splitPatternLists(source string) map[string]func() []listedPattern {
	lists := map[string]func() []listedPattern{}
	for _, declaration := range strings.Split(source, "\nexport const ")[1:] {
		name, body, _ := strings.Cut(declaration, " = [")
		lists[name] = sync.OnceValue(func() (list []listedPattern) {
			for line := range strings.Lines(body) {
				literal, ok := strings.CutPrefix(strings.TrimSpace(line), "/")
				if !ok || strings.HasPrefix(literal, "/") { // not a pattern, or a comment
					continue
				}
				pattern, flags, _ := strings.CutLast(strings.TrimSuffix(literal, ","), "/")
				flags = strings.ReplaceAll(flags, "u", "") // RE2 always matches Unicode
				pattern = "(?" + flags + ":" + pattern + ")"
				tree, _ := syntax.Parse(pattern, syntax.Perl) // TestPatternLists compiles them all
				list = append(list, listedPattern{tree, sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })})
			}
			return list
		})
	}
	return lists
}
