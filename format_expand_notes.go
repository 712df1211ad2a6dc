// This file holds the warnings of -expand, about results that follow the rules but were probably not
// intended. Each names the stored key that holds the reference, and no part of any value.

package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	noteBreaksURL     = "%s puts a value into a URL that needs it percent-encoded; encode the value, or use a hex password"
	noteNotString     = "%s refers to a setting, but -expand leaves lists, sections and other types as they are; use a string"
	noteHyphen        = "%s names a setting with a hyphen, but ${a-b} means a with the default b; write it as ${A_B}"
	noteSecretChanged = "-expand changes the secret %s, although it takes in no setting; if it is a password, use one without ${"
)

// note adds a warning about the value, unless it has that one already.
func (e *valueExpansion) note(format string) {
	if !slices.Contains(e.noted, format) {
		e.noted = append(e.noted, format)
		e.notes = append(e.notes, fmt.Sprintf(format, truncate(e.stored.key, 100)))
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
		if slices.ContainsFunc(referredNames(part.Value), func(name string) bool { return isLeft[name] }) {
			x.notes = append(x.notes, fmt.Sprintf(noteNotString, truncate(part.key, 100)))
		}
	}
}

// isHyphenatedName reports whether a reference with a default, read whole, is the name of a setting.
func (s nameScope) isHyphenatedName(ref valueRef) bool {
	name, _, _ := strings.Cut(ref.inner[:min(len(ref.inner), maxKeyBytes)], ":") // as in ${db-host:-x}
	return ref.hasDefault && !ref.rejectsEmpty && s.has(envName(name))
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
	scheme := strings.LastIndex(before, "://")
	if scheme < 0 {
		return false
	}
	before = before[scheme+len("://"):]
	if userinfoStart.MatchString(before) {
		return !validUserinfo.MatchString(source.text()) && userinfoEnd.MatchString(after)
	}
	return source.isSecret && parameterStart.MatchString(before) && !validParameter.MatchString(source.text())
}
