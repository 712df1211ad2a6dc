// Rules: a namespace with the setting RULES_FOR says which values the settings of other namespaces may have. rulebook knows them, see http_rulebook.go.
//
// The leader checks a change before it hands it to raft, by the rules that it has then. Nothing about rules is applied or stored, so no expression can make
// nodes differ.

package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// mostFaults is how many faults a refusal names.
const mostFaults = 50

// checkRules returns why a change is refused: a value breaks a rule, or is no rule where it must be one, or the caller may not change the rules.
//
// Commands ask first what is there, by a dry run in which all values are empty, and later send the values. Such a question is answered, with the faults as notes.
func (s *server) checkRules(c *call, cmd *command) (notes []string, err error) {
	if cmd.NS == "" { // it changes no setting
		return nil, nil
	}
	sets, err := s.rules.now(s.store)
	if err != nil {
		return nil, err
	}
	own := setOf(sets, cmd.NS)
	hasRules := own != nil // after the change
	var names []string     // for which its rules hold, before and after
	if own != nil {
		names = slices.Clone(own.holds)
	}
	for _, ch := range cmd.Changes {
		if ch.Key != rulesKey {
			continue
		}
		hasRules = ch.Value != nil
		if hasRules {
			names = append(names, strings.Fields(*ch.Value)...)
		}
	}
	for _, name := range names {
		if !c.who.may(admin, name) {
			return nil, errForbidden.quoting("%s has rules for %s, so only who may change all of these may change it; use another key", cmd.NS, clip(name, 140))
		}
	}

	// A rule namespace is exempt from other rules, so adding or removing RULES_FOR must not let a
	// caller evade rules that they cannot change.
	binding := bindingRules(c.who, cmd.NS, sets)
	if hasRules && own == nil && len(binding) > 0 {
		const detail = "adding %s would exempt %s from the rules in %s, which this API key may not change; " +
			"use an API key that may"
		return nil, errForbidden.quoting(detail, rulesKey, cmd.NS, binding[0].ns)
	}

	var faults []string
	if hasRules {
		faults, err = s.faultsAsRules(c, cmd, own == nil)
	} else {
		faults, err = s.faultsByRules(c, cmd, sets, own != nil && len(binding) > 0)
	}
	if err != nil || faults == nil {
		return nil, err
	}
	if more := len(faults) - mostFaults; more > 0 {
		faults = append(faults[:mostFaults], fmt.Sprintf("and %d more", more))
	}
	hasValues := slices.ContainsFunc(cmd.Changes, func(ch change) bool { return ch.Value != nil && *ch.Value != "" })
	if c.q.Has("dry-run") && !hasValues {
		return faults, nil
	}
	return nil, errInvalidValue.quoting("%s; nothing was changed", strings.Join(faults, "\n"))
}

// bindingRules returns the rule sets that cover a namespace and that the caller may not change.
func bindingRules(who caller, ns string, sets []*ruleSet) (binding []*ruleSet) {
	isDenied := func(name string) bool { return !who.may(admin, name) }
	for _, set := range sets {
		covers := set.ns != ns && set.holds.cover(ns)
		if covers && (isDenied(set.ns) || slices.ContainsFunc(set.holds, isDenied)) {
			binding = append(binding, set)
		}
	}
	return binding
}

// faultsByRules says which values break rules, among those that a command changes. With all, it
// also checks the values that the command leaves unchanged.
func (s *server) faultsByRules(c *call, cmd *command, sets []*ruleSet, all bool) (faults []string, err error) {
	sets = slices.DeleteFunc(slices.Clone(sets), func(set *ruleSet) bool { return set.ns == cmd.NS || !set.holds.cover(cmd.NS) })
	if len(sets) == 0 {
		return nil, nil
	}
	values, err := s.newValues(cmd, all)
	if err != nil {
		return nil, err
	}
	deadline := c.deadline()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		for _, set := range sets {
			if text, isBroken := set.broken(key, values[key], s.rules.rule); isBroken {
				faults = append(faults, set.mustBe(key, text))
			}
			if time.Now().After(deadline) {
				return nil, errLate
			}
		}
	}
	return faults, nil
}

// faultsAsRules says which values cannot stand in a namespace of rules, among those that a command changes. If it had no rules before, what it holds already
// becomes rules, too.
func (s *server) faultsAsRules(c *call, cmd *command, isNew bool) (faults []string, err error) {
	values, err := s.newValues(cmd, isNew)
	if err != nil {
		return nil, err
	}
	deadline := c.deadline()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if key == rulesKey {
			names := patterns(strings.Fields(values[key]))
			if len(names) == 0 || names.check() != nil {
				faults = append(faults, rulesKey+" must name namespaces, with blanks between them; shop-* means all that begin with shop-")
			}
			if slices.Contains(names, cmd.NS) {
				faults = append(faults, rulesKey+" must not name "+cmd.NS+" itself, because its settings are the rules")
			}
		}
		if !isRule(key) {
			continue
		}
		if _, err := parseRule(values[key]); err != nil {
			faults = append(faults, fmt.Sprintf("%s %v", clip(key, 100), err))
		}
		if time.Now().After(deadline) {
			return nil, errLate
		}
	}
	return faults, nil
}

// newValues returns the values that a command gives to settings that have other ones, by key, and with all also those of the settings that stay.
func (s *server) newValues(cmd *command, all bool) (values map[string]string, err error) {
	values = map[string]string{}
	err = s.store.view(func(v *view) error {
		if all {
			for r, err := range v.entries(cmd.NS, "", "") {
				if err != nil {
					return err
				}
				e, err := r.entry()
				if err != nil {
					return err
				}
				values[e.Key] = e.Value
			}
		}
		for _, ch := range cmd.Changes {
			if ch.Value == nil {
				delete(values, ch.Key)
				continue
			}
			w, err := v.workFor(cmd.NS, ch)
			if err != nil {
				return err
			}
			if w.old == nil || w.oldEntry.Value != *ch.Value {
				values[ch.Key] = *ch.Value
			}
		}
		return nil
	})
	return values, err
}

// noteOfRules says for which namespaces the rules of one hold, after it has changed, and which settings there break them. It looks for a second at most,
// because the answer to the change waits for it.
func (s *server) noteOfRules(ns string) (notes []string) {
	sets, err := s.rules.now(s.store)
	set := setOf(sets, ns)
	if err != nil || set == nil || set.count == 0 { // the change was made all the same
		return nil
	}
	var held []string
	err = s.store.view(func(v *view) error {
		for n, err := range v.namespaces("", "") {
			if err != nil {
				return err
			}
			if set.holds.cover(n.Path) && setOf(sets, n.Path) == nil {
				held = append(held, n.Path)
			}
		}
		return nil
	})
	if err != nil {
		return nil
	}

	rules, hold := fmt.Sprint(set.count, " rules"), "hold"
	if set.count == 1 {
		rules, hold = "1 rule", "holds"
	}
	if held == nil {
		return []string{fmt.Sprintf("%s now %s for %s, and there is no such namespace yet", rules, hold, strings.Join(set.holds, " "))}
	}
	note := fmt.Sprintf("%s now %s for %s", rules, hold, inWords(held))

	broken, isWhole := s.brokenIn(held, set, time.Now().Add(time.Second))
	if len(broken) == 1 {
		note += fmt.Sprintf("; %s breaks one, and stays until somebody changes it", broken[0])
	} else if len(broken) > 1 {
		note += fmt.Sprintf("; %s break one, and stay until somebody changes them", inWords(broken))
	}
	if !isWhole {
		note += "; there are too many settings to look at all"
	}
	return []string{note}
}

// brokenIn names the settings of some namespaces that break rules. isWhole is false if the time was over before it had looked at all.
func (s *server) brokenIn(namespaces []string, set *ruleSet, until time.Time) (broken []string, isWhole bool) {
	for _, ns := range namespaces {
		var ruled []entry // checked after the transaction, which must not last
		err := s.store.view(func(v *view) error {
			for r, err := range v.entries(ns, "", "") {
				if err != nil {
					return err
				}
				if set.texts[nameOf(r.name())] == nil {
					continue
				}
				e, err := r.entry()
				if err != nil {
					return err
				}
				ruled = append(ruled, e)
			}
			return nil
		})
		if err != nil {
			return broken, false
		}
		for _, e := range ruled {
			if time.Now().After(until) {
				return broken, false
			}
			if _, isBroken := set.broken(e.Key, e.Value, s.rules.rule); isBroken {
				broken = append(broken, clip(e.Key, 100)+" in "+ns)
			}
		}
	}
	return broken, true
}

// inWords joins names as a sentence does. Of many it names the first ones.
func inWords(names []string) string {
	const most = 5
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	last := len(names) - 1
	if last == 0 {
		return names[0]
	}
	return strings.Join(names[:last], ", ") + " and " + names[last]
}
