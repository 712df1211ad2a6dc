// Value validation. In a namespace that has the key RULES_FOR, each other key is a rule for the
// values of that key in other namespaces:
//
//	RULES_FOR='shop-* web'   the namespaces that the rules apply to
//	DB_POOL=1..100           a number from 1 to 100
//	LOG_LEVEL='debug|info'   a regular expression for the whole value
//
// The leader checks a change against its current rules before proposing it. The state machine never
// evaluates rules, so no expression can make nodes diverge.
//
// Matching takes time proportional to the size of the expression times the size of the value. Both
// are bounded, so a slow expression cannot block other requests.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"sync"
	"time"
)

// maxViolations is how many faults a refusal names.
const maxViolations = 50

// checkRules returns why a change is refused: a value breaks a rule, or is no rule where it must be one, or the caller may not change the rules.
//
// Commands ask first what is there, by a dry run in which all values are empty, and later send the values. Such a question is answered, with the faults as notes.
func (s *server) checkRules(c *request, cmd *command) (notes []string, err error) {
	if cmd.NS == "" { // it changes no setting
		return nil, nil
	}
	sets, err := s.rules.current(s.store)
	if err != nil {
		return nil, err
	}
	own := findRuleSet(sets, cmd.NS)
	hasRules := own != nil // after the change
	var names []string     // for which its rules hold, before and after
	if own != nil {
		names = slices.Clone(own.targets)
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
		if !c.caller.can(admin, name) {
			return nil, errForbidden.quotef("%s has rules for %s, so only who may change all of these may change it; use another key", cmd.NS, truncate(name, 140))
		}
	}

	// A rule namespace is exempt from other rules, so adding or removing RULES_FOR must not let a
	// caller evade rules that they cannot change.
	binding := bindingRules(c.caller, cmd.NS, sets)
	if hasRules && own == nil && len(binding) > 0 {
		const detail = "adding %s would exempt %s from the rules in %s, which this API key may not change; " +
			"use an API key that may"
		return nil, errForbidden.quotef(detail, rulesKey, cmd.NS, binding[0].ns)
	}

	var faults []string
	if hasRules {
		faults, err = s.findInvalidRules(c, cmd, own == nil)
	} else {
		faults, err = s.findViolations(c, cmd, sets, own != nil && len(binding) > 0)
	}
	if err != nil || faults == nil {
		return nil, err
	}
	if more := len(faults) - maxViolations; more > 0 {
		faults = append(faults[:maxViolations], fmt.Sprintf("and %d more", more))
	}
	hasValues := slices.ContainsFunc(cmd.Changes, func(ch change) bool { return ch.Value != nil && *ch.Value != "" })
	if c.query.Has("dry-run") && !hasValues {
		return faults, nil
	}
	return nil, errInvalidValue.quotef("%s; nothing was changed", strings.Join(faults, "\n"))
}

// bindingRules returns the rule sets that cover a namespace and that the caller may not change.
func bindingRules(who caller, ns string, sets []*ruleSet) (binding []*ruleSet) {
	isDenied := func(name string) bool { return !who.can(admin, name) }
	for _, set := range sets {
		covers := set.ns != ns && set.targets.match(ns)
		if covers && (isDenied(set.ns) || slices.ContainsFunc(set.targets, isDenied)) {
			binding = append(binding, set)
		}
	}
	return binding
}

// findViolations says which values break rules, among those that a command changes. With all, it
// also checks the values that the command leaves unchanged.
func (s *server) findViolations(c *request, cmd *command, sets []*ruleSet, all bool) (faults []string, err error) {
	sets = slices.DeleteFunc(slices.Clone(sets), func(set *ruleSet) bool { return set.ns == cmd.NS || !set.targets.match(cmd.NS) })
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
			if text, isBroken := set.violatedRule(key, values[key], s.rules.compile); isBroken {
				faults = append(faults, set.violationMessage(key, text))
			}
			if time.Now().After(deadline) {
				return nil, errRequestExpired
			}
		}
	}
	return faults, nil
}

// findInvalidRules says which values cannot stand in a namespace of rules, among those that a command changes. If it had no rules before, what it holds already
// becomes rules, too.
func (s *server) findInvalidRules(c *request, cmd *command, isNew bool) (faults []string, err error) {
	values, err := s.newValues(cmd, isNew)
	if err != nil {
		return nil, err
	}
	deadline := c.deadline()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if key == rulesKey {
			names := patterns(strings.Fields(values[key]))
			if len(names) == 0 || names.validate() != nil {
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
			faults = append(faults, fmt.Sprintf("%s %v", truncate(key, 100), err))
		}
		if time.Now().After(deadline) {
			return nil, errRequestExpired
		}
	}
	return faults, nil
}

// newValues returns the values that a command gives to settings that have other ones, by key, and with all also those of the settings that stay.
func (s *server) newValues(cmd *command, all bool) (map[string]string, error) {
	return inView(s.store, func(v *view) map[string]string {
		values := map[string]string{}
		if all {
			for r := range v.entries(cmd.NS, "", "") {
				values[r.name()] = r.entry().Value
			}
		}
		for _, ch := range cmd.Changes {
			if ch.Value == nil {
				delete(values, ch.Key)
			} else if old := v.entry(cmd.NS, ch.Key); old == nil || old.Value != *ch.Value {
				values[ch.Key] = *ch.Value
			}
		}
		return values
	})
}

// ruleNotes says for which namespaces the rules of one hold, after it has changed, and which settings there break them. It looks for a second at most,
// because the answer to the change waits for it.
func (s *server) ruleNotes(ns string) (notes []string) {
	sets, err := s.rules.current(s.store)
	set := findRuleSet(sets, ns)
	if err != nil || set == nil || set.count == 0 { // the change was made all the same
		return nil
	}
	held, err := inView(s.store, func(v *view) (held []string) {
		for n := range v.namespaces("", "") {
			if set.targets.match(n.Path) && findRuleSet(sets, n.Path) == nil {
				held = append(held, n.Path)
			}
		}
		return held
	})
	if err != nil {
		return nil
	}

	rules, hold := fmt.Sprint(set.count, " rules"), "hold"
	if set.count == 1 {
		rules, hold = "1 rule", "holds"
	}
	if held == nil {
		return []string{fmt.Sprintf("%s now %s for %s, and there is no such namespace yet", rules, hold, strings.Join(set.targets, " "))}
	}
	note := fmt.Sprintf("%s now %s for %s", rules, hold, joinNames(held))

	broken, isWhole := s.violatingKeys(held, set, time.Now().Add(time.Second))
	if len(broken) == 1 {
		note += fmt.Sprintf("; %s breaks one, and stays until somebody changes it", broken[0])
	} else if len(broken) > 1 {
		note += fmt.Sprintf("; %s break one, and stay until somebody changes them", joinNames(broken))
	}
	if !isWhole {
		note += "; there are too many settings to look at all"
	}
	return []string{note}
}

// violatingKeys names the settings of some namespaces that break rules. isWhole is false if the time was over before it had looked at all.
func (s *server) violatingKeys(namespaces []string, set *ruleSet, until time.Time) (broken []string, isWhole bool) {
	for _, ns := range namespaces {
		var ruled []*entry // checked after the transaction, which must not last
		err := s.store.view(func(v *view) error {
			for r := range v.entries(ns, "", "") {
				if set.byName[envName(r.name())] != nil {
					ruled = append(ruled, r.entry())
				}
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
			if _, isBroken := set.violatedRule(e.Key, e.Value, s.rules.compile); isBroken {
				broken = append(broken, truncate(e.Key, 100)+" in "+ns)
			}
		}
	}
	return broken, true
}

// joinNames joins names as a sentence does. Of many it names the first ones.
func joinNames(names []string) string {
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

// maxCompiledBytes limits the memory of the cache of compiled rules, in bytes.
const maxCompiledBytes = 48 << 20

// A ruleCache is the rules of all namespaces, as this node has applied them.
type ruleCache struct {
	mu       sync.Mutex       // guards the rest
	changed  subscription     // rung when a namespace of rules has changed; nil before the first write
	sets     []*ruleSet       // in the order of their namespaces
	compiled map[string]*rule // by text
	size     int              // estimated bytes of these
}

// current returns the rules that hold now. They are read again after a change of theirs, and compiled when a value is checked.
func (b *ruleCache) current(st *store) ([]*ruleSet, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.changed == nil {
		b.changed = st.notifier.subscribe(topicRules)
		b.changed.notify()
	}
	select {
	case <-b.changed:
	default:
		return b.sets, nil
	}

	sets, err := inView(st, (*view).ruleSets)
	if err != nil {
		b.changed.notify()
		return nil, err
	}
	b.sets = sets
	return sets, nil
}

// ruleSets returns the rules of every namespace that has RULES_FOR, sorted by namespace.
func (v *view) ruleSets() (sets []*ruleSet) {
	for n := range v.namespaces("", "") {
		if v.entry(n.Path, rulesKey) == nil {
			continue
		}
		set := &ruleSet{ns: n.Path, byName: map[string][]string{}}
		for r := range v.entries(n.Path, "", "") {
			set.add(r.name(), r.entry().Value)
		}
		sets = append(sets, set)
	}
	return sets
}

// findRuleSet returns the rules that a namespace has for others, or nil.
func findRuleSet(sets []*ruleSet, ns string) *ruleSet {
	i, isThere := slices.BinarySearchFunc(sets, ns, func(set *ruleSet, ns string) int { return strings.Compare(set.ns, ns) })
	if !isThere {
		return nil
	}
	return sets[i]
}

// compile returns the rule that a text is. It is compiled once, unless there are so many that not all are kept.
func (b *ruleCache) compile(text string) *rule {
	b.mu.Lock()
	r := b.compiled[text]
	b.mu.Unlock()
	if r != nil {
		return r
	}

	r, _ = parseRule(text) // it was checked when it was set
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.compiled == nil || b.size+r.size > maxCompiledBytes {
		b.compiled = map[string]*rule{}
		b.size = 0
	}
	b.compiled[text] = r
	b.size += r.size
	return r
}

// A ruleSet is the rules of one namespace.
type ruleSet struct {
	ns      string
	targets patterns            // the namespaces in RULES_FOR
	count   int                 // of rules
	byName  map[string][]string // of rules, by the name that a key has as a variable
}

// add takes a setting of the namespace.
func (set *ruleSet) add(key, value string) {
	if key == rulesKey {
		set.targets = strings.Fields(value)
	}
	if isRule(key) {
		set.byName[envName(key)] = append(set.byName[envName(key)], value)
		set.count++
	}
}

// isRule reports whether a setting of a namespace of rules is one. AGE_RECIPIENTS says there what it says everywhere.
func isRule(key string) bool { return key != rulesKey && key != recipientsKey }

// violatedRule returns the text of a rule that a setting would break with a value. compile makes the rule that a text is.
func (set *ruleSet) violatedRule(key, value string, compile func(text string) *rule) (text string, isBroken bool) {
	if isEncrypted(value) || len(value) > maxRuleBytes {
		return "", false
	}
	for _, text := range set.byName[envName(key)] {
		if !compile(text).allows(value) {
			return text, true
		}
	}
	return "", false
}

// violationMessage says which value a setting must have because of a rule.
func (set *ruleSet) violationMessage(key, text string) string {
	return fmt.Sprintf("%s must be %s, says %s", truncate(key, 100), cmp.Or(truncate(text, 200), "empty"), set.ns)
}

const (
	// maxRuleBytes is how many bytes a value may have that is checked, and how many a rule may have.
	maxRuleBytes = 4 << 10
	// maxRegexpSteps is how large an expression may be once its repetitions are written out. The slowest check takes a fraction of a second.
	maxRegexpSteps = 5_000

	// Upper estimates of the memory of a compiled rule, in bytes. They include unused capacity.
	ruleOverhead = 1 << 10
	bytesPerStep = 256 // two instructions and the syntax node that they may retain
	bytesPerRune = 8   // one end of a range in a character class
)

// A rule says which values a setting may have: a range, or a regular expression.
type rule struct {
	min, max *big.Rat       // of a range, else nil
	re       *regexp.Regexp // nil for a range, and for what is no rule, which nothing fits
	size     int            // upper estimate of the memory that the rule retains, in bytes
}

var (
	rangePattern   = regexp.MustCompile(`^ *(-?[0-9]+(?:\.[0-9]+)?) *\.\. *(-?[0-9]+(?:\.[0-9]+)?) *$`)
	decimalPattern = regexp.MustCompile(`^-?[0-9]+(?:\.[0-9]+)?$`)
)

// parseRule reads the value of a setting as a rule. The error does not quote it. What is no rule is one that nothing fits.
func parseRule(text string) (*rule, error) {
	r := &rule{size: ruleOverhead + 2*len(text)}
	if isEncrypted(text) {
		return r, errors.New("is a secret, and a rule must be readable")
	}
	if len(text) > maxRuleBytes {
		return r, fmt.Errorf("has %d bytes, and a rule at most %d", len(text), maxRuleBytes)
	}
	if ends := rangePattern.FindStringSubmatch(text); ends != nil {
		least, _ := new(big.Rat).SetString(ends[1])
		most, _ := new(big.Rat).SetString(ends[2])
		if least.Cmp(most) > 0 {
			return r, errors.New("is a range without a number in it; write the smaller one first")
		}
		r.min, r.max = least, most
		return r, nil
	}

	tree, err := syntax.Parse(text, syntax.Perl|syntax.DotNL) // a certificate is .+, too
	if err != nil {
		cause, _ := errors.AsType[*syntax.Error](err)
		return r, fmt.Errorf("is neither a range such as 1..100 nor a regular expression: %s", cause.Code)
	}
	steps := countSteps(tree)
	if steps > maxRegexpSteps {
		return r, errors.New("is too large an expression; repeat less in it")
	}
	// The leading empty group disables the one-pass matcher of package regexp, whose tables copy a
	// character class for every repetition: 5 MB for [\pL\pN]{1,255}. The other matchers share it.
	expr := `()\A(?:` + tree.String() + `)\z` // text itself may end within a quotation, \Q
	r.size += len(expr) + steps*bytesPerStep + countRunes(tree)*bytesPerRune
	r.re, err = regexp.Compile(expr)
	return r, err
}

// countRunes counts the runes that the literals and character classes of an expression store.
func countRunes(tree *syntax.Regexp) int {
	runes := len(tree.Rune)
	for _, part := range tree.Sub {
		runes += countRunes(part)
	}
	return runes
}

// countSteps is about how large an expression is once its repetitions are written out.
func countSteps(tree *syntax.Regexp) int {
	steps := 1
	if tree.Op == syntax.OpLiteral {
		steps = len(tree.Rune)
	}
	for _, part := range tree.Sub {
		steps += countSteps(part)
	}
	if tree.Op == syntax.OpRepeat {
		steps *= max(tree.Min, tree.Max, 1)
	}
	return steps
}

// allows reports whether a setting may have a value.
func (r *rule) allows(value string) bool {
	if r.min != nil {
		if !decimalPattern.MatchString(value) {
			return false
		}
		n, _ := new(big.Rat).SetString(value)
		return r.min.Cmp(n) <= 0 && n.Cmp(r.max) <= 0
	}
	return r.re != nil && r.re.MatchString(value)
}
