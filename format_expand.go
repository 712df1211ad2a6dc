// This file implements the references of -expand, such as ${DB_HOST}: their syntax, and their
// resolution among merged settings. run_expand.go applies it to layers.
//
//	${A}                  the setting whose variable name is A, which must exist
//	${A-text}  ${A:-text} text if A is missing; with the colon, also if it is empty
//	${A?text}  ${A:?text} an error instead
//	$${                   a literal ${
//
// The text ends at the matching brace, and may hold references. Everything else stays as it is.

package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

const (
	maxExpandedValue = 1 << 20  // bytes in a value that takes in another
	maxExpandedTotal = 16 << 20 // bytes that all references insert
)

// A valueRef is a reference in a value.
type valueRef struct {
	name         string
	hasDefault   bool
	rejectsEmpty bool // an empty setting counts as missing
}

// valueRefStart matches a reference up to its text, or whole if it has none.
var valueRefStart = regexp.MustCompile(`^\$\{([A-Za-z_][A-Za-z0-9_]*)(\}|:?[-?])`)

// replaceRefs replaces each reference in text with the value that resolve returns, or with its
// default if that is not found. It never scans a value that it has inserted.
func replaceRefs(text string, resolve func(valueRef) (value string, found bool, err error)) (string, error) {
	if !strings.Contains(text, "${") {
		return text, nil
	}
	var b strings.Builder
	closing := closingBraces(text)
	var defaultEnds []int // of the defaults that enclose i, innermost last
	for i := 0; i < len(text); i++ {
		if last := len(defaultEnds) - 1; last >= 0 && defaultEnds[last] == i {
			defaultEnds = defaultEnds[:last]
			continue
		}
		if strings.HasPrefix(text[i:], "$${") {
			b.WriteString("${")
			i += 2
			continue
		}
		var match []string
		if text[i] == '$' && closing[i] != 0 {
			match = valueRefStart.FindStringSubmatch(text[i:])
		}
		if match == nil {
			b.WriteByte(text[i])
			continue
		}

		operator := match[2]
		value, found, err := resolve(valueRef{match[1], strings.HasSuffix(operator, "-"), operator[0] == ':'})
		switch {
		case err != nil:
			return "", err
		case found || !strings.HasSuffix(operator, "-"):
			b.WriteString(value)
			i = closing[i]
		default:
			defaultEnds = append(defaultEnds, closing[i])
			i += len(match[0]) - 1
		}
	}
	return b.String(), nil
}

// closingBraces returns the index of the matching brace for the index of each ${ that has one.
func closingBraces(text string) map[int]int {
	closing := map[int]int{}
	var open []int
	for i := range len(text) {
		switch last := len(open) - 1; {
		case text[i] == '{':
			open = append(open, i)
		case text[i] == '}' && last >= 0:
			if before := open[last] - 1; before >= 0 && text[before] == '$' {
				closing[before] = i
			}
			open = open[:last]
		}
	}
	return closing
}

// referredNames returns the names that text refers to, including those in defaults.
func referredNames(text string) (names []string) {
	replaceRefs(text, func(ref valueRef) (string, bool, error) {
		names = append(names, ref.name)
		return "", false, nil
	})
	return names
}

// An expandError reports a value that cannot be expanded. It quotes no value.
type expandError struct {
	layer   int
	key     string // that holds the reference
	problem string
	name    string // that it refers to; empty if that is irrelevant, or part of a secret
}

// summary leaves out the name, which may belong to another layer.
func (e expandError) summary() string {
	return fmt.Sprintf("cannot expand %s: %s", truncate(e.key, 100), e.problem)
}

func (e expandError) Error() string {
	text := e.summary()
	if e.name != "" {
		text += " (" + truncate(e.name, 100) + ")"
	}
	return text + "; fix the settings, or write $${ for a literal ${"
}

// An expander resolves the references among merged settings. It expands each value once.
type expander struct {
	values   map[string]layerValue // by key or by variable name
	keys     map[string]string     // into values, by the name in a reference; empty if it is ambiguous
	maxValue int                   // in bytes

	started, finished map[string]bool // by key
	inserted          int             // bytes so far
}

// newExpander returns an expander that updates values. allows reports whether a layer may supply a
// variable.
func newExpander(values map[string]layerValue, maxValue int, allows func(layer int, name string) bool) *expander {
	x := &expander{values: values, keys: map[string]string{}, maxValue: maxValue, started: map[string]bool{}, finished: map[string]bool{}}

	// As among variables, the last layer wins, and within it the key that is spelled like the name.
	ranks := map[string]int{}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		v, names := values[key], []string{key, envName(key)}
		if dotnetID(v.key) == dotnetID(key) { // the merge may have respelled it
			names = append(names, v.key, envName(v.key))
		}
		for i, name := range append(names, dotnetKey(key)) {
			rank := 2*v.layer + 2
			if name == key {
				rank++
			} else if i == len(names) || isProtectedVariable(name) || !allows(v.layer, name) {
				rank = 1 // it would not override that variable
			}
			if rank > ranks[name] {
				x.keys[name], ranks[name] = key, rank
			} else if other := values[x.keys[name]]; rank == ranks[name] && (other.key != v.key || other.Value != v.Value) {
				x.keys[name] = ""
			}
		}
	}
	return x
}

// mayRefer reports whether references in the value count. A field is part of a value of type json.
func (v layerValue) mayRefer() bool { return v.Type == "string" && !v.isField && !v.isLimited }

// expand replaces the references in the value of a key. The result is secret or limited if any
// setting that it depends on is.
func (x *expander) expand(key string) error {
	v := x.values[key]
	if x.finished[key] || !v.mayRefer() {
		return nil
	}
	x.started[key] = true
	isSecret, size := v.isSecret, 0
	fail := func(problem, name string) error {
		if isSecret {
			name = ""
		}
		return expandError{v.layer, v.key, problem, name}
	}
	tooLarge := func() error { return fail(fmt.Sprintf("the result exceeds %d bytes", x.maxValue), "") }

	text, err := replaceRefs(v.Value, func(ref valueRef) (string, bool, error) {
		other, exists := x.keys[ref.name]
		switch {
		case !exists && ref.hasDefault:
			return "", false, nil
		case !exists:
			return "", false, fail("it refers to a missing setting", ref.name)
		case other == "":
			return "", false, fail("it refers to a name that several keys map to", ref.name)
		case other == key:
			return "", false, fail("it refers to itself, and cannot see the value of an earlier layer", "")
		case x.started[other] && !x.finished[other]:
			return "", false, fail("its references form a cycle", ref.name)
		}
		if err := x.expand(other); err != nil {
			return "", false, err
		}
		source := x.values[other]
		v.isSecret, v.isLimited = v.isSecret || source.isSecret, v.isLimited || source.isLimited
		value := source.text()
		size, x.inserted = size+len(value), x.inserted+len(value)
		switch isEmpty := value == "" && ref.rejectsEmpty; {
		case isEmpty && !ref.hasDefault:
			return "", false, fail("it refers to an empty setting", ref.name)
		case size > x.maxValue:
			return "", false, tooLarge()
		case x.inserted > maxExpandedTotal:
			return "", false, fail(fmt.Sprintf("all references together insert more than %d bytes", maxExpandedTotal), "")
		default:
			return value, !isEmpty, nil
		}
	})
	if err == nil && size > 0 && len(text) > x.maxValue {
		err = tooLarge()
	}
	v.Value = text
	x.values[key], x.finished[key] = v, true
	return err
}

// refersToOther reports whether the value of a key refers to another setting.
func (x *expander) refersToOther(key string) bool {
	v := x.values[key]
	return v.mayRefer() && slices.ContainsFunc(referredNames(v.Value), func(name string) bool {
		other := x.keys[name]
		return other != "" && x.values[other].key != v.key
	})
}
