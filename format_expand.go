// This file implements references such as ${DB_HOST}: their syntax, and their
// resolution among merged settings. run_expand.go applies it to layers.
//
//	${A}                  the setting whose variable name is A, which must exist
//	${A-text}  ${A:-text} text if A is missing; with the colon, also if it is empty
//	${A?text}  ${A:?text} an error instead
//	$${                   a literal ${
//
// The text ends at the matching brace, and may hold references. Everything else stays as it is.
// In the value of A itself, ${A} is what the earlier layers supply.
//
// That is the strict form, which -expand selects. Without it, a value may as well be a password, or a
// template that the application resolves, so see expander.isStrict.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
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

	// For warnings: what the braces enclose, the result up to them, and the text after them.
	inner, before, after string
}

// valueRefStart matches a reference up to its text, or whole if it has none.
var valueRefStart = regexp.MustCompile(`^\$\{((?:[A-Za-z_]|` + visibleNonASCII + `)(?:\w|` + visibleNonASCII + `)*)(\}|:?[-?])`)

// replaceRefs replaces each reference in text with the value that resolve returns, or with its
// default if that is not found. It never scans a value that it has inserted. isEscape receives the text
// from the second character of each $${, and reports whether that stands for ${.
func replaceRefs(text string, isEscape func(rest string) bool, resolve func(valueRef) (value string, found bool, err error)) (string, error) {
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
			if !isEscape(text[i+1:]) {
				b.WriteByte('$')
			}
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
		value, found, err := resolve(valueRef{
			name:         match[1],
			hasDefault:   strings.HasSuffix(operator, "-"),
			rejectsEmpty: operator[0] == ':',
			inner:        text[i+2 : closing[i]],
			before:       b.String(),
			after:        text[closing[i]+1:],
		})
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
	replaceRefs(text, func(string) bool { return true }, func(ref valueRef) (string, bool, error) {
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

func (e expandError) describe() string {
	if e.name == "" {
		return e.summary()
	}
	return e.summary() + " (" + truncate(e.name, 100) + ")"
}

func (e expandError) Error() string {
	if e.problem == problemForeignSecret {
		return e.describe() + "; add -expand if you trust the writers of every layer with that secret, or move the reference to its layer"
	}
	return e.describe() + `; fix the settings, or keep the value as it is with "confman set -type text"`
}

// problemForeignSecret is an error even without -expand. The application would otherwise take the
// text of the reference, which every reader knows, for its password or signing key.
const problemForeignSecret = "it needs -expand for a secret of another layer"

func needsForeignSecret(err error) bool {
	e, ok := errors.AsType[expandError](err)
	return ok && e.problem == problemForeignSecret
}

// A nameScope holds merged settings, and knows which of them each name refers to.
type nameScope struct {
	values map[string]layerValue // by key or by variable name
	keys   map[string]string     // into values, by the name in a reference; empty if it is ambiguous
}

// newNameScope indexes values. allows reports whether a layer may supply a variable.
func newNameScope(values map[string]layerValue, allows func(layer int, name string) bool) nameScope {
	s := nameScope{values: values, keys: map[string]string{}}

	// As among variables, the last layer wins, and within it the key that is spelled like the name.
	ranks := map[string]int{}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		v := values[key]
		names := []string{key, envName(key)}
		if dotnetID(v.key) == dotnetID(key) { // the merge may have respelled it
			names = append(names, v.key, envName(v.key))
		}
		mayOverride := func(name string) bool { return !isProtectedVariable(name) && allows(v.layer, name) }
		for i, name := range append(names, dotnetKey(key)) {
			isDotnetName := i == len(names)
			rank := 2*v.layer + 2
			if name == key {
				rank++
			} else if isDotnetName || !mayOverride(name) {
				rank = 1 // it would not override that variable
			}

			if rank > ranks[name] {
				s.keys[name] = key
				ranks[name] = rank
			} else if rank == ranks[name] {
				other := values[s.keys[name]]
				isAmbiguous := other.key != v.key || other.Value != v.Value
				if isAmbiguous {
					s.keys[name] = ""
				}
			}
		}
	}
	return s
}

// has reports whether a name refers to any setting.
func (s nameScope) has(name string) bool {
	_, exists := s.keys[name]
	return exists
}

// mayRefer reports whether references in the value count. A field is part of a value of type json.
func (v layerValue) mayRefer() bool { return v.Type == "string" && !v.isField && !v.isLimited }

// hasOriginOf reports whether both come from one stored key, as opts and OPTS do among variables.
func (v layerValue) hasOriginOf(other layerValue) bool {
	return v.layer == other.layer && v.key == other.key
}

// An expander resolves the references in a scope, whose values it updates. It expands each once.
type expander struct {
	nameScope
	maxValue int // in bytes

	// Unless isStrict is set, only problemForeignSecret is an error. A value stays as stored unless it
	// names a setting and resolves wholly, and neither a secret nor limited text leaves its layer.
	isStrict   bool
	unresolved map[string]bool // the keys whose values name a setting, but stay as stored
	replaced   map[string]bool // those whose values it has changed

	before func(layer int) (nameScope, error)   // merges the layers that precede one
	reveal func(layerValue) (typedValue, error) // replaces a secret that is needed and still encrypted

	notes             []string        // see valueExpansion.note
	started, finished map[string]bool // by key
	inserted          int             // bytes so far
	substitutions     map[substitution]bool
}

// A substitution is a reference that has been replaced. Both fields are keys of a nameScope, except
// that source is the name in the reference if there is no such setting.
type substitution struct{ source, target string }

func newExpander(s nameScope) *expander {
	return &expander{
		nameScope: s, maxValue: maxExpandedValue, isStrict: true, unresolved: map[string]bool{}, replaced: map[string]bool{},
		started: map[string]bool{}, finished: map[string]bool{}, substitutions: map[substitution]bool{},
	}
}

// overriddenMark separates the parts of the key under which an expander holds an overridden value.
// The first part is the key that overrides it.
const overriddenMark = "\x00"

// isOwnName reports whether a name in the value of a key refers to that same setting.
func (x *expander) isOwnName(key, name string) bool {
	other, exists := x.values[x.keys[name]]
	if !exists {
		return false
	}
	winner, _, _ := strings.Cut(key, overriddenMark)
	return other.hasOriginOf(x.values[key]) || other.hasOriginOf(x.values[winner])
}

// find returns the key that a name in the value of key refers to, or "" if that is ambiguous. It adds
// an overridden value to the scope, so that its own references see every layer.
func (x *expander) find(key, name string) (other string, exists bool, err error) {
	if !x.isOwnName(key, name) {
		return x.keys[name], x.has(name), nil
	}
	earlier, err := x.before(x.values[key].layer)
	if err != nil {
		return "", false, err
	}
	winner, _, _ := strings.Cut(key, overriddenMark)
	for _, spelling := range []string{winner, envName(name)} { // as when opts overrides OPTS
		if !earlier.has(name) && x.isOwnName(key, spelling) {
			name = spelling
		}
	}
	if earlier.keys[name] == "" {
		return "", earlier.has(name), nil
	}
	v := earlier.values[earlier.keys[name]]
	other = strings.Join([]string{winner, strconv.Itoa(v.layer), earlier.keys[name]}, overriddenMark)
	if !x.started[other] {
		x.values[other] = v
	}
	return other, true, nil
}

// expand replaces the references in the value of a key. The result is secret or limited if any
// setting that it depends on is.
func (x *expander) expand(key string) (err error) {
	if x.finished[key] {
		return nil
	}
	x.started[key] = true
	v := x.values[key]
	if isEncrypted(v.Value) && !v.isField {
		if v.typedValue, err = x.reveal(v); err != nil {
			return err
		}
	}
	switch {
	case !v.mayRefer():
		x.noteUnexpanded(v)
	case x.isStrict || x.namesSetting(v.Value):
		e := valueExpansion{expander: x, key: key, stored: v, result: v}
		if err = e.run(); err == nil {
			x.replaced[key] = e.result.Value != v.Value
			v = e.result
			x.notes = append(x.notes, e.warnings...)
		} else if !x.isStrict && !needsForeignSecret(err) {
			err = cmp.Or(e.checkForeignSecrets(), err)
		}
	}
	if err != nil && !x.isStrict && !needsForeignSecret(err) {
		x.leaveUnresolved(key, v, err)
		err = nil
	}
	x.values[key] = v
	x.finished[key] = true
	return err
}

// leaveUnresolved records that a value stays as stored, and why.
func (x *expander) leaveUnresolved(key string, v layerValue, cause error) {
	e, ok := errors.AsType[expandError](cause)
	if !ok {
		e = expandError{key: v.key, problem: "a value that it refers to is unavailable"}
	}
	x.unresolved[key] = true
	x.notes = append(x.notes, e.describe()+"; passing it as stored")
}

// namesSetting reports whether any ${ in text, escaped or not, starts with the name of a setting.
func (s nameScope) namesSetting(text string) bool {
	for {
		i := strings.Index(text, "${")
		if i < 0 {
			return false
		}
		if s.startsWithSetting(text[i:]) {
			return true
		}
		text = text[i+len("${"):]
	}
}

// startsWithSetting reports whether text starts with a reference to a setting. In Spring's ${pool-size},
// the hyphen is part of another name.
func (s nameScope) startsWithSetting(text string) bool {
	match := valueRefStart.FindStringSubmatch(text)
	if match == nil {
		return false
	}
	name, operator := match[1], match[2]
	isSpringName := operator == "-" && name != strings.ToUpper(name)
	return s.has(name) && !isSpringName
}

// A valueExpansion is the work on one value.
type valueExpansion struct {
	*expander
	key            string
	stored, result layerValue

	size      int // of what it has inserted
	hasSource bool
	warnings  []string
}

func (e *valueExpansion) run() (err error) {
	e.result.Value, err = replaceRefs(e.stored.Value, func(rest string) bool { return e.isStrict || e.startsWithSetting(rest) }, e.resolve)
	if err != nil {
		return err
	}
	if e.size > 0 && len(e.result.Value) > e.maxValue {
		return e.tooLarge()
	}

	changesSecret := e.stored.isSecret && e.result.Value != e.stored.Value
	if changesSecret && !e.hasSource {
		e.note(noteSecretChanged)
	}
	return nil
}

// checkForeignSecrets returns an error if a value that would stay as stored refers to a secret of
// another layer. It checks every reference, because another one may have failed first.
func (e *valueExpansion) checkForeignSecrets() error {
	_, err := replaceRefs(e.stored.Value, e.startsWithSetting, func(ref valueRef) (string, bool, error) {
		other, _, _ := e.find(e.key, ref.name)
		if other == "" || !e.startsWithSetting("${"+ref.inner+"}") {
			return "", false, nil
		}
		if !e.started[other] {
			if err := e.expand(other); needsForeignSecret(err) {
				return "", false, err
			}
		}
		if source := e.values[other]; source.isSecret && source.layer != e.stored.layer {
			return "", false, e.fail(problemForeignSecret, ref.name)
		}
		return "", true, nil
	})
	return err
}

// resolve implements the argument of replaceRefs.
func (e *valueExpansion) resolve(ref valueRef) (value string, found bool, _ error) {
	hasBareHyphen := ref.hasDefault && !ref.rejectsEmpty
	if hasBareHyphen && !e.isStrict && !e.startsWithSetting("${"+ref.name+"-") {
		return "", false, e.fail("only -expand reads ${a-b} as a with the default b", "")
	}
	if hasBareHyphen && e.isHyphenatedName(ref) {
		e.note(noteHyphen)
	}
	target, _, _ := strings.Cut(e.key, overriddenMark)
	source := cmp.Or(e.keys[ref.name], ref.name)
	e.substitutions[substitution{source, target}] = true

	other, exists, err := e.find(e.key, ref.name)
	switch {
	case err != nil:
		return "", false, err
	case !exists && ref.hasDefault:
		return "", false, nil
	case !exists && e.has(ref.name):
		return "", false, e.fail("it refers to a missing setting of an earlier layer", ref.name)
	case !exists:
		return "", false, e.fail("it refers to a missing setting", ref.name)
	case other == "":
		return "", false, e.fail("it refers to a name that several keys map to", ref.name)
	case e.started[other] && !e.finished[other]:
		return "", false, e.fail("its references form a cycle", ref.name)
	}
	if err := e.expand(other); err != nil {
		return "", false, err
	}
	inserted := e.values[other]
	leavesLayer := (inserted.isSecret || inserted.isLimited) && inserted.layer != e.stored.layer
	switch {
	case e.unresolved[other]:
		return "", false, e.fail("it refers to a value that cannot be expanded", ref.name)
	case leavesLayer && !e.isStrict && inserted.isSecret: // the writer of one layer must gain nothing from another
		return "", false, e.fail(problemForeignSecret, ref.name)
	case leavesLayer && !e.isStrict:
		return "", false, e.fail("it needs -expand for -allow text of another layer", ref.name)
	}
	return e.insert(ref, inserted)
}

// insert is resolve for a reference whose source has been expanded.
func (e *valueExpansion) insert(ref valueRef, source layerValue) (value string, found bool, _ error) {
	value = source.text()
	e.hasSource = true
	e.result.isSecret = e.result.isSecret || source.isSecret
	e.result.isLimited = e.result.isLimited || source.isLimited
	e.size += len(value)
	e.inserted += len(value)

	isEmpty := value == "" && ref.rejectsEmpty
	switch {
	case isEmpty && !ref.hasDefault:
		return "", false, e.fail("it refers to an empty setting", ref.name)
	case e.size > e.maxValue:
		return "", false, e.tooLarge()
	case e.inserted > maxExpandedTotal:
		return "", false, e.fail(fmt.Sprintf("all references together insert more than %d bytes", maxExpandedTotal), "")
	}
	if breaksURL(ref, source) {
		e.note(noteBreaksURL)
	}
	return value, !isEmpty, nil
}

func (e *valueExpansion) fail(problem, name string) error {
	if e.stored.isSecret {
		name = ""
	}
	return expandError{e.stored.layer, e.stored.key, problem, name}
}

func (e *valueExpansion) tooLarge() error {
	return e.fail(fmt.Sprintf("the result exceeds %d bytes", e.maxValue), "")
}

// refersToOther reports whether the value of a key refers to another setting, or to one that it
// overrides.
func (x *expander) refersToOther(key string) bool {
	v := x.values[key]
	return v.mayRefer() && x.namesSetting(v.Value) && slices.ContainsFunc(referredNames(v.Value), func(name string) bool {
		other, _, _ := x.find(key, name)
		return other != ""
	})
}

// These warnings are about results that follow the rules but were probably not intended.
// Each names the stored key that holds the reference, and no part of any value.

const (
	noteBreaksURL     = "%s puts a value into a URL that needs it percent-encoded; encode the value, or use a hex password"
	noteNotString     = "%s refers to a setting, but references in lists, sections and other types stay as they are; use a string"
	noteHyphen        = "%s names a setting with a hyphen, but ${a-b} means a with the default b; write it as ${A_B}"
	noteSecretChanged = "the secret %s changes, although it takes in no setting; if it is a password, use one without ${"
)

// note adds a warning about the value, unless it has that one already.
func (e *valueExpansion) note(format string) {
	if warning := fmt.Sprintf(format, truncate(e.stored.key, 100)); !slices.Contains(e.warnings, warning) {
		e.warnings = append(e.warnings, warning)
	}
}

// noteUnexpanded warns about the references to settings in a value that is not expanded.
func (x *expander) noteUnexpanded(v layerValue) {
	if v.isLimited { // its references are meant to stay
		return
	}
	isLeft := map[string]bool{}
	for _, name := range referredNames(v.Value) {
		isLeft[name] = x.has(name)
	}
	for _, part := range v.storedParts() {
		refers := slices.ContainsFunc(referredNames(part.Value), func(name string) bool { return isLeft[name] })
		if refers && part.Type != typeText {
			x.notes = append(x.notes, fmt.Sprintf(noteNotString, truncate(part.key, 100)))
		}
	}
}

// isHyphenatedName reports whether a reference with a default, read whole, is the name of a setting.
func (s nameScope) isHyphenatedName(ref valueRef) bool {
	name, _, _ := strings.Cut(ref.inner[:min(len(ref.inner), maxKeyBytes)], ":") // as in ${db-host:-x}
	return s.has(envName(name))
}

// These match the parts of a URL that follow its scheme (RFC 3986).
var (
	userinfoStart = regexp.MustCompile(`^[^/?#\s]*$`)
	userinfoEnd   = regexp.MustCompile(`^(\$\{[^}]*\}|[^/?#\s])*@`)
	validUserinfo = regexp.MustCompile(`^([\w.~!$&'()*+,;=:-]|%[[:xdigit:]]{2})*$`)

	parameterStart = regexp.MustCompile(`^[^?#\s]*\?[^#\s]*=$`)
	validParameter = regexp.MustCompile(`^([^+&#%\s]|%[[:xdigit:]]{2})*$`)
)

// breaksURL reports whether a reference puts a user name or a password into a URL that cannot hold
// it as it is.
func breaksURL(ref valueRef, source layerValue) bool {
	const window = 512 // keeps the cost of a value linear
	before := ref.before[max(0, len(ref.before)-window):]
	after := ref.after[:min(len(ref.after), window)]
	_, before, isURL := strings.CutLast(before, "://")
	if !isURL {
		return false
	}
	if userinfoStart.MatchString(before) {
		return !validUserinfo.MatchString(source.text()) && userinfoEnd.MatchString(after)
	}
	isSecretParameter := source.isSecret && parameterStart.MatchString(before)
	return isSecretParameter && !validParameter.MatchString(source.text())
}
