// This file defines what belongs to the team of a manager: its names, its API keys and its entries of
// confman.names. The leader enforces that in auth_team.go and secret_team.go.

package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// managerRole is an admin who also manages the API keys and sharing rules of its namespaces. A node
// ignores a stored API key whose role it does not know, so the role needs no op.
const managerRole = "manager"

// A team is the namespaces of a manager. Its people and services are named like them, so that a manager
// cannot choose the name of anyone else.
type team patterns

// teams returns one team for each grant with the role manager. They never add up: one of them must
// allow the whole of a change.
func (gs grants) teams() (all []team) {
	for _, g := range gs {
		if g.Role == managerRole {
			all = append(all, team(g.Namespaces))
		}
	}
	return all
}

// manages reports whether the holder is a manager of every namespace that matches a pattern.
func (gs grants) manages(pattern string) bool {
	return slices.ContainsFunc(gs.teams(), func(t team) bool { return t.covers(pattern) })
}

// readable returns the patterns that a manager reads, apart from confman.names.
func (gs grants) readable() (all []string) {
	for _, g := range gs {
		all = uniqueStrings(all, g.Namespaces)
	}
	return withoutStrings(all, []string{namesNamespace})
}

// prefixes returns how the team's names start: like its patterns, up to the wildcard.
func (t team) prefixes() (prefixes []string) {
	for _, pattern := range t {
		if prefix, _, hasWildcard := strings.Cut(pattern, "*"); hasWildcard {
			prefixes = append(prefixes, prefix)
		}
	}
	return prefixes
}

// validate returns an error unless the team has names, and each prefix is a whole word.
func (t team) validate() error {
	isPartial := func(prefix string) bool { return prefix == strings.TrimRight(prefix, "-._") }
	if t.prefixes() == nil || slices.ContainsFunc(t.prefixes(), isPartial) {
		return errors.New(`a manager needs a pattern such as pay-*, and each wildcard must follow a prefix that ends in "-", "." or "_"`)
	}
	return nil
}

// hasName reports whether an API key, a principal or a recipient is named for the team. The syntax rules
// out an email address, ISSUER/SUBJECT, and text such as "pay-ana, approved by bo".
func (t team) hasName(name string) bool {
	startsName := func(pattern string) bool {
		prefix, _, hasWildcard := strings.Cut(pattern, "*")
		return hasWildcard && strings.HasPrefix(name, prefix)
	}
	return slices.ContainsFunc(t, startsName) && validNamespace(name)
}

// nameRule describes hasName in error messages.
func (t team) nameRule() string {
	return "must have the form " + strings.Join(uniqueStrings(t.prefixes()), "NAME or ") + "NAME"
}

func (t team) String() string { return strings.Join(t, ",") }

// covers reports whether every namespace that matches a pattern is the team's. That is so exactly if one
// of its patterns matches the text of the other.
func (t team) covers(pattern string) bool {
	return slices.ContainsFunc(t, func(own string) bool { return matchWildcard(own, pattern) })
}

func (t team) overlaps(pattern string) bool {
	return slices.ContainsFunc(t, func(own string) bool { return patternsOverlap(own, pattern) })
}

// checkControls returns what a stored API key lacks for a manager with this policy to control it, or nil.
func (k keyPolicy) checkControls(name string, other keyPolicy) error {
	own := team(k.Namespaces)
	switch {
	case !own.hasName(name):
		return fmt.Errorf("its name %s", own.nameRule())
	case !own.hasName(other.Principal):
		return fmt.Errorf("its principal %s", own.nameRule())
	case other.Role == managerRole:
		return errors.New("its role must be reader, app or admin")
	case other.Namespaces == nil:
		return fmt.Errorf("it must be limited to -namespaces within %s", own)
	}
	for _, pattern := range slices.Concat(other.Namespaces, other.Proposes, other.Approves) {
		if !own.covers(pattern) {
			return fmt.Errorf("%s is outside %s, so it must be among the additional read-only namespaces (-reads)", pattern, own)
		}
	}
	held := k.grants()
	for _, pattern := range other.Reads {
		if !held.can(roleReader, pattern) { // as in covers
			return fmt.Errorf("it must read only %s, not %s", strings.Join(held.readable(), ","), pattern)
		}
	}
	return nil
}

// A teamBook is confman.names as it concerns one team.
type teamBook struct {
	team

	// outsideRule maps the public keys of "always" and of the other rules, and all their names, to one such rule.
	outsideRule map[string]string
}

func (b addressBook) of(t team) teamBook {
	used := map[string]string{}
	for _, rule := range b.allRules() {
		if !t.covers(rule.pattern) {
			for _, key := range rule.keys {
				used[key] = sharingRuleKey(rule.pattern, rule.name)
			}
		}
	}
	for entry := range b {
		for _, key := range b.publicKeys(entry) {
			if used[key] != "" {
				used[ownerName(entry)] = used[key]
			}
		}
	}
	return teamBook{t, used}
}

// owns reports whether a key of confman.names is a rule or a name that the team's manager may change.
func (b teamBook) owns(key string) bool {
	if isSharingRule(key) {
		return b.covers(parseSharingRule(key, "").pattern)
	}
	return b.hasName(key) && b.outsideRule[key] == ""
}
