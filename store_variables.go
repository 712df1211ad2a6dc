// This file finds the keys of a namespace by their variable names. The store has no index for that,
// so a search follows the names one character at a time, and seeks from one possible spelling to the
// next. Its cost depends on the names, and not on the size of the namespace.

package main

import (
	"iter"
	"slices"
	"sort"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/rangetable"
)

// entriesByVariable yields the entries of ns whose keys have one of the variable names, in order.
func (v *view) entriesByVariable(ns string, names []string) iter.Seq[*record] {
	return v.recordsByVariable(bucketEntries, ns, names)
}

// recordsByVariable is entriesByVariable for entries or for tombstones.
func (v *view) recordsByVariable(bucket []byte, ns string, names []string) iter.Seq[*record] {
	return newVariableSearch(names).records(v, bucket, ns)
}

// A variableSearch selects keys by their variable names.
type variableSearch struct {
	patterns []string // sorted; what envRune makes of the keys
	isLossy  bool     // it uses asciiRune instead; see isReleasedCLI
}

func newVariableSearch(names []string) (s variableSearch) {
	startsWithDigit := func(name string) bool { return name != "" && '0' <= name[0] && name[0] <= '9' }
	for _, name := range names {
		if !startsWithDigit(name) {
			s.patterns = append(s.patterns, name)
		}
		if rest, ok := strings.CutPrefix(name, "_"); ok && startsWithDigit(rest) { // envName may have added it
			s.patterns = append(s.patterns, rest)
		}
	}
	slices.Sort(s.patterns)
	s.patterns = slices.Compact(s.patterns)
	return s
}

// isReleasedCLI reports whether names may be those that the CLI of 3e0afbd9 asks for before a write. Its
// variable names have only ASCII. Delete this and isLossy in the next release.
func isReleasedCLI(names []string) bool {
	return slices.Contains(names, recipientsKey) && isASCII(strings.Join(names, ""))
}

// entriesAt yields the selected entries as of rev, which must not have been trimmed.
func (s variableSearch) entriesAt(v *view, ns string, rev uint64) iter.Seq[*record] {
	return v.rewindAll(s.records(v, bucketEntries, ns), s.records(v, bucketDeleted, ns), rev)
}

func (s variableSearch) records(v *view, bucket []byte, ns string) iter.Seq[*record] {
	return func(yield func(*record) bool) {
		w := keyWalk{v: v, bucket: bucket, ns: ns, isLossy: s.isLossy, yield: yield}
		if len(s.patterns) > 0 {
			w.visit("", s.patterns, 0)
		}
	}
}

// A keyWalk is a variableSearch in progress. It moves only forward.
type keyWalk struct {
	v       *view
	bucket  []byte
	ns      string
	isLossy bool
	yield   func(*record) bool

	current *record
	key     string // of current
}

// seek moves to the first key that is not before from, and reports whether there is one.
func (w *keyWalk) seek(from string) bool {
	if w.key >= from {
		return true
	}
	for w.current = range w.v.records(w.bucket, w.ns, "", from) {
		w.key = w.current.name()
		return true
	}
	return false
}

// visit yields the selected keys that start with prefix, and reports whether to continue. The current
// key is the first with that prefix, which is a spelling of the first n bytes of each pattern.
func (w *keyWalk) visit(prefix string, patterns []string, n int) bool {
	if len(patterns[0]) == n && prefix != "" && w.key == prefix && !w.yield(w.current) {
		return false
	}
	letters, takesSeparator := nextCharacters(patterns, n)
	for c := rune(0); ; {
		next := runeAfter(letters, c)
		switch {
		case !takesSeparator:
		case w.isLossy && c >= '~':
			next = c + 1
		default:
			next = min(next, runeAfter(separatorRunes(), c))
		}
		if next > unicode.MaxRune {
			return true
		}
		if !w.seek(prefix + string(next)) {
			return false
		}
		if !strings.HasPrefix(w.key, prefix) {
			return true
		}

		c, _ = utf8.DecodeRuneInString(w.key[len(prefix):])
		mapped := string(envRune(c))
		if w.isLossy {
			mapped = string(asciiRune(c))
		}
		rest := patterns[sort.Search(len(patterns), func(i int) bool { return patterns[i][n:] >= mapped }):]
		rest = rest[:sort.Search(len(rest), func(i int) bool { return !strings.HasPrefix(rest[i][n:], mapped) })]
		if len(rest) > 0 && !w.visit(w.key[:len(prefix)+utf8.RuneLen(c)], rest, n+len(mapped)) {
			return false
		}
	}
}

// nextCharacters returns what can follow a spelling of the first n bytes of sorted patterns: some
// letters and digits, in order, and perhaps any of separatorRunes.
func nextCharacters(patterns []string, n int) (letters []rune, takesSeparator bool) {
	previous := rune(0)
	for _, pattern := range patterns {
		switch c, size := utf8.DecodeRuneInString(pattern[n:]); {
		case size == 0 || c == previous:
		case c == '_':
			takesSeparator = true
		default:
			previous, letters = c, append(letters, c)
			for other := unicode.SimpleFold(c); other != c; other = unicode.SimpleFold(other) {
				letters = append(letters, other)
			}
		}
	}
	slices.Sort(letters)
	return letters, takesSeparator
}

// separatorRunes returns the characters that envRune turns into an underscore, in order.
var separatorRunes = sync.OnceValue(func() []rune {
	runes := []rune(curlyQuotes + "!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~")
	for _, table := range invisibleRunes {
		rangetable.Visit(table, func(r rune) { runes = append(runes, r) })
	}
	slices.Sort(runes)
	return runes
})

// runeAfter returns the first of sorted runes that is above c, or an invalid one above all others.
func runeAfter(runes []rune, c rune) rune {
	if i, _ := slices.BinarySearch(runes, c+1); i < len(runes) {
		return runes[i]
	}
	return unicode.MaxRune + 1
}
