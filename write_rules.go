// This file implements value validation. In a namespace that has the key RULES_FOR, every other key
// is a rule for the values of that key in other namespaces:
//
//	RULES_FOR='shop-* web'   the namespaces that the rules apply to
//	DB_POOL=1..100           a number from 1 to 100
//	LOG_LEVEL='debug|info'   a regular expression for the whole value
//
// The leader checks a change against its current rules before proposing it. The state machine never
// evaluates rules, so no expression can make nodes diverge.
//
// Matching takes time proportional to the size of the expression times the size of the value. That
// product is bounded, so a slow expression cannot block other requests.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/big"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"sync"
	"time"
)

// maxViolations limits how many violations an error lists.
const maxViolations = 50

// checkRules rejects a write if a value violates a rule, a new rule is invalid, or the caller may
// not change the rules. The notes warn about likely mistakes in rules, and about unchecked values.
//
// A probe that has only empty values succeeds, and its violations are returned as notes.
func (s *server) checkRules(p *pendingWrite) error {
	cmd := p.cmd
	if cmd.NS == "" { // not a write to a namespace
		return nil
	}
	sets, err := s.rules.current(s.store)
	if err != nil {
		return err
	}
	own := findRuleSet(sets, cmd.NS)
	hasRules := own != nil // after the change
	var targets []string   // the namespaces that its rules cover, before and after
	if own != nil {
		targets = slices.Clone(own.targets)
	}
	for _, ch := range cmd.Changes {
		if ch.Key != rulesKey {
			continue
		}
		hasRules = ch.Value != nil
		if hasRules {
			targets = append(targets, strings.Fields(*ch.Value)...)
		}
	}
	for _, name := range targets {
		if !p.caller.can(admin, name) {
			return errForbidden.quotef("%s has validation rules for %s, so changing it requires the admin role there too",
				cmd.NS, truncate(name, 140))
		}
	}

	// A rule namespace is exempt from other rules, so adding or removing RULES_FOR must not let a
	// caller evade rules that they cannot change.
	binding := bindingRules(p.caller, cmd.NS, sets)
	becomesRuleNamespace := hasRules && own == nil
	if becomesRuleNamespace && len(binding) > 0 {
		const detail = "adding %s would exempt %s from the validation rules in %s, which this API key may not change; " +
			"use one that may"
		return errForbidden.quotef(detail, rulesKey, cmd.NS, binding[0].ns)
	}

	var violations, notes []string
	if hasRules {
		violations, notes, err = s.findInvalidRules(p, own == nil)
	} else {
		violations, notes, err = s.findViolations(p, sets, own != nil && len(binding) > 0)
	}
	if err != nil || violations == nil {
		p.addNotes(limitMessages(notes)...)
		return err
	}
	violations = limitMessages(violations)
	if p.hasOnlyPlaceholders() {
		p.addNotes(violations...)
		return nil
	}
	return errInvalidValue.quotef("%s; nothing was changed", strings.Join(violations, "\n"))
}

// limitMessages replaces the messages after the first maxViolations with their number.
func limitMessages(messages []string) []string {
	if more := len(messages) - maxViolations; more > 0 {
		return append(messages[:maxViolations], fmt.Sprintf("and %d more", more))
	}
	return messages
}

// bindingRules returns the rule sets that cover a namespace and that the caller may not change.
func bindingRules(c caller, ns string, sets []*ruleSet) (binding []*ruleSet) {
	isDenied := func(name string) bool { return !c.can(admin, name) }
	for _, set := range sets {
		if !set.covers(ns) {
			continue
		}
		if isDenied(set.ns) || slices.ContainsFunc(set.targets, isDenied) {
			binding = append(binding, set)
		}
	}
	return binding
}

// findViolations checks the values that p changes against the rules. With all, it also checks the
// values that p leaves unchanged.
func (s *server) findViolations(p *pendingWrite, sets []*ruleSet, all bool) (violations, notes []string, err error) {
	if sets = coveringRules(sets, p.cmd.NS); len(sets) == 0 {
		return nil, nil, nil
	}
	values, err := s.newValues(p.cmd, all)
	if err != nil {
		return nil, nil, err
	}
	return s.checkValues(p.write, values, sets)
}

func coveringRules(sets []*ruleSet, ns string) []*ruleSet {
	return slices.DeleteFunc(slices.Clone(sets), func(set *ruleSet) bool { return !set.covers(ns) })
}

// checkValues checks values, by key, against rule sets.
func (s *server) checkValues(w write, values map[string]string, sets []*ruleSet) (violations, notes []string, _ error) {
	compile := s.compiler.compileWhile(func() bool { return w.checkActive() == nil })
	for _, key := range slices.Sorted(maps.Keys(values)) {
		for _, set := range sets {
			if text, violated := set.violatedRule(key, values[key], compile); violated {
				violations = append(violations, set.violationMessage(key, text))
			}
			if note := set.uncheckedNote(key, values[key], compile); note != "" {
				notes = append(notes, note)
			}
			if err := w.checkActive(); err != nil {
				return nil, nil, err
			}
		}
	}
	return violations, notes, nil
}

// findInvalidRules validates the rules that p writes to a rule namespace. If the namespace is
// only now becoming one (isNew), its existing values are validated too.
func (s *server) findInvalidRules(p *pendingWrite, isNew bool) (violations, notes []string, err error) {
	values, err := s.newValues(p.cmd, isNew)
	if err != nil {
		return nil, nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		invalid, doubtful := checkRuleEntry(p.cmd.NS, key, values[key], &s.compiler)
		violations, notes = append(violations, invalid...), append(notes, doubtful...)
		if err := p.checkActive(); err != nil {
			return nil, nil, err
		}
	}
	return violations, notes, nil
}

// checkRuleEntry validates one key of the rule namespace ns. The notes warn about likely mistakes.
func checkRuleEntry(ns, key, value string, compiler *ruleCompiler) (violations, notes []string) {
	if key == rulesKey {
		targets := patterns(strings.Fields(value))
		if len(targets) == 0 || targets.validate() != nil {
			violations = append(violations,
				rulesKey+" must be a space-separated list of namespaces or patterns such as shop-*")
		}
		if slices.Contains(targets, ns) {
			violations = append(violations,
				rulesKey+" must not name "+ns+" itself, because its keys are validation rules")
		}
	}
	if !isRule(key) {
		return violations, nil
	}
	hint := rangeHint(value)
	if err := compiler.compile(value).err; err != nil {
		violations = append(violations, strings.TrimSuffix(fmt.Sprintf("%s %v; %s", truncate(key, 100), err, hint), "; "))
	} else if hint != "" {
		notes = append(notes, fmt.Sprintf("the validation rule for %s is a regular expression; %s", truncate(key, 100), hint))
	}
	return violations, notes
}

// newValues returns the values that cmd changes, by key. With all, it includes the namespace's
// unchanged values.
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

// ruleNotes describes the effect of a write to a rule namespace: which namespaces the rules cover,
// and which existing values violate them. The response waits for it, so it stops after a second.
// It ignores errors, because the write has already been applied.
func (s *server) ruleNotes(ns string) []string {
	sets, err := s.rules.current(s.store)
	if err != nil {
		return nil
	}
	set := findRuleSet(sets, ns)
	if set == nil || set.count == 0 {
		return nil
	}
	covered, err := inView(s.store, func(v *view) (covered []string) {
		for n := range v.namespaces("", "") {
			if set.targets.match(n.Path) && findRuleSet(sets, n.Path) == nil {
				covered = append(covered, n.Path)
			}
		}
		return covered
	})
	if err != nil {
		return nil
	}

	const maxNamed = 5
	note := fmt.Sprintf("%d validation rules now apply to ", set.count)
	if set.count == 1 {
		note = "1 validation rule now applies to "
	}
	if covered == nil {
		return []string{note + strings.Join(set.targets, " ") + ", but no such namespace exists yet"}
	}
	note += joinFirst(covered, maxNamed)

	keys, tooLarge, complete := s.violatingKeys(covered, set, time.Now().Add(time.Second))
	if keys != nil {
		note += "; existing values that violate a rule are kept: " + joinFirst(keys, maxNamed)
	}
	if tooLarge != nil {
		note += "; existing values that are too large to be checked: " + joinFirst(tooLarge, maxNamed)
	}
	if !complete {
		note += "; there are too many values to check them all"
	}
	return []string{note}
}

// violatingKeys lists the keys in namespaces whose values violate set, and those whose values are too
// large to be checked. complete is false if it could not check them all before the deadline.
func (s *server) violatingKeys(namespaces []string, set *ruleSet, deadline time.Time) (keys, tooLarge []string, complete bool) {
	hasTime := func() bool { return time.Now().Before(deadline) }
	compile := s.compiler.compileWhile(hasTime)
	for _, ns := range namespaces {
		// Matching can be slow, so do it outside the transaction.
		entries, err := inView(s.store, func(v *view) (entries []*entry) {
			for r := range v.entries(ns, "", "") {
				if set.rulesFor(r.name()) != nil {
					entries = append(entries, r.entry())
				}
			}
			return entries
		})
		if err != nil {
			return keys, tooLarge, false
		}
		for _, e := range entries {
			_, violated := set.violatedRule(e.Key, e.Value, compile)
			isUnchecked := set.uncheckedNote(e.Key, e.Value, compile) != ""
			if !hasTime() {
				return keys, tooLarge, false
			}
			if violated {
				keys = append(keys, truncate(e.Key, 100)+" in "+ns)
			}
			if isUnchecked {
				tooLarge = append(tooLarge, truncate(e.Key, 100)+" in "+ns)
			}
		}
	}
	return keys, tooLarge, true
}

// listRuleNamespaces lists the readable namespaces whose rules cover the namespace ?rules-for, which
// need not exist.
func (s *server) listRuleNamespaces(c *request) error {
	target := c.query.Get("rules-for")
	if !validNamespace(target) {
		return errBadRequest.errorf("rules-for must be the name of a namespace")
	}
	p, err := c.parsePage('n', 1000, 10000)
	if err != nil {
		return err
	}
	fresh, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	sets, err := s.rules.current(s.store)
	if err != nil {
		return err
	}
	return s.sendPage(c, fresh, p, func(v *view) error {
		for _, set := range sets {
			isRequested := set.ns >= p.from && set.covers(target)
			if !isRequested || !c.caller.can(reader, set.ns) {
				continue
			}
			n := v.namespace(set.ns)
			if !n.exists() {
				continue
			}
			if !p.add(n.Path, v.listedNamespaceJSON(n)) {
				break
			}
		}
		return nil
	})
}

// maxCompiledBytes limits the memory of the cache of compiled rules, in bytes.
const maxCompiledBytes = 48 << 20

// A ruleCache caches the rules in this node's store.
type ruleCache struct {
	mu      sync.Mutex   // guards the fields below
	changed subscription // notified when a rule namespace changes; nil until first use
	sets    []*ruleSet   // sorted by namespace
}

// current returns all rule sets, reloading them if a rule namespace has changed.
func (rc *ruleCache) current(st *store) ([]*ruleSet, error) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if rc.changed == nil {
		rc.changed = st.notifier.subscribe(topicRules)
		rc.changed.notify()
	}
	select {
	case <-rc.changed:
	default:
		return rc.sets, nil
	}

	sets, err := inView(st, (*view).ruleSets)
	if err != nil {
		rc.changed.notify()
		return nil, err
	}
	rc.sets = sets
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

// findRuleSet returns the rules defined in ns, or nil.
func findRuleSet(sets []*ruleSet, ns string) *ruleSet {
	i, ok := slices.BinarySearchFunc(sets, ns, func(set *ruleSet, ns string) int { return strings.Compare(set.ns, ns) })
	if !ok {
		return nil
	}
	return sets[i]
}

// A ruleCompiler compiles rules, and caches the results. The zero value is ready to use.
type ruleCompiler struct {
	mu       sync.Mutex       // guards the fields below
	compiled map[string]*rule // by source text
	size     int              // estimated memory of compiled, in bytes
}

// compile returns the compiled form of a rule. The cache is emptied whenever it would exceed
// maxCompiledBytes.
func (rc *ruleCompiler) compile(text string) *rule {
	rc.mu.Lock()
	r := rc.compiled[text]
	rc.mu.Unlock()
	if r != nil {
		return r
	}

	r, err := parseRule(text)
	r.err = err
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if rc.compiled == nil || rc.size+r.size > maxCompiledBytes {
		rc.compiled = map[string]*rule{}
		rc.size = 0
	}
	rc.compiled[text] = r
	rc.size += r.size
	return r
}

// compileWhile returns a compile for violatedRule, which may have to try thousands of rules for one
// variable name. Once hasTime is false, every rule fails at once, and the caller must discard the result.
func (rc *ruleCompiler) compileWhile(hasTime func() bool) func(text string) *rule {
	return func(text string) *rule {
		if !hasTime() {
			return new(rule)
		}
		return rc.compile(text)
	}
}

// A ruleSet holds the rules defined in one namespace.
type ruleSet struct {
	ns      string
	targets patterns            // the namespaces in RULES_FOR
	count   int                 // number of rules
	byName  map[string][]string // source text of the rules, by each of the key's ruleNames
}

// add records one key of the rule namespace.
func (set *ruleSet) add(key, value string) {
	if key == rulesKey {
		set.targets = strings.Fields(value)
	}
	if isRule(key) {
		for _, name := range ruleNames(key) {
			set.byName[name] = append(set.byName[name], value)
		}
		set.count++
	}
}

// ruleNames returns the names by which a key and a rule match, one for each way in which layers merge:
// Shop/Pool is overridden by SHOP_POOL in variables, and by Shop__Pool in nested output.
// console/rules.js has the same function.
func ruleNames(key string) []string { return slices.Compact([]string{envName(key), nestedName(key)}) }

// rulesFor returns the source text of the rules that apply to a key.
func (set *ruleSet) rulesFor(key string) []string {
	names := ruleNames(key)
	if len(names) == 1 {
		return set.byName[names[0]]
	}
	return uniqueStrings(set.byName[names[0]], set.byName[names[1]])
}

// covers reports whether the rules apply to ns. They never apply to their own namespace.
func (set *ruleSet) covers(ns string) bool { return set.ns != ns && set.targets.match(ns) }

// isRule reports whether a key of a rule namespace is a rule. AGE_RECIPIENTS keeps its normal
// meaning there.
func isRule(key string) bool { return key != rulesKey && key != recipientsKey }

// violatedRule returns the source text of the first rule that value violates. It does not check
// secrets, and skips the rules for which value is too large; see uncheckedNote.
func (set *ruleSet) violatedRule(key, value string, compile func(text string) *rule) (text string, violated bool) {
	if isEncrypted(value) {
		return "", false
	}
	for _, text := range set.rulesFor(key) {
		if r := compile(text); len(value) <= r.maxCheckedBytes() && !r.allows(value) {
			return text, true
		}
	}
	return "", false
}

// uncheckedNote returns a warning if value is too large for one of its rules, and "" otherwise.
func (set *ruleSet) uncheckedNote(key, value string, compile func(text string) *rule) string {
	if isEncrypted(value) || len(value) <= maxRuleBytes {
		return ""
	}
	for _, text := range set.rulesFor(key) {
		if limit := compile(text).maxCheckedBytes(); len(value) > limit {
			return fmt.Sprintf("%s was not checked against its validation rule in %s: the value has %d bytes, "+
				"over the limit of %d for that regular expression", truncate(key, 100), set.ns, len(value), limit)
		}
	}
	return ""
}

// violationMessage describes a violated rule. It never includes the value.
func (set *ruleSet) violationMessage(key, text string) string {
	if hint := rangeHint(text); hint != "" {
		return fmt.Sprintf("%s must match the regular expression %s (validation rule in %s; %s)", truncate(key, 100), text, set.ns, hint)
	}
	return fmt.Sprintf("%s must be %s (validation rule in %s)", truncate(key, 100), cmp.Or(truncate(text, 200), "empty"), set.ns)
}

// The notations that people try for a range. A bound may have digit separators or a unit.
const (
	looseBound     = `([-+]?[0-9][0-9_]*(?:,[0-9]{3})*(?:\.[0-9]+)?)([a-z%]{0,3}?)`
	looseSeparator = `(?:[-–—~:;,…]|\.{2,}[=<]?|to|and)`
)

var (
	looseRange = regexp.MustCompile(`(?i)^(?:between|from|range)? *[\[({]? *` +
		looseBound + ` *` + looseSeparator + ` *` + looseBound + ` *[\])}]?$`)
	openRange = regexp.MustCompile(`^(?:[<>≤≥]=? *-?[0-9][0-9.]*(?:[ ,&]*[<>≤≥]=? *-?[0-9][0-9.]*)?|-?[0-9]+(?:\.[0-9]+)?\.{2,}|\.{2,}-?[0-9][0-9.]*)$`)
	// rangeFragment matches the start of a range anywhere, as in 1..max or 1..5|none.
	rangeFragment = regexp.MustCompile(`[0-9] *\.\.`)
	// digitClass matches a character class that means what it appears to mean.
	digitClass = regexp.MustCompile(`^\[[0-9]-[0-9]\]$`)
)

// rangeHint returns advice for a rule that looks like a mistyped range, and "" for any other.
func rangeHint(text string) string {
	text = strings.TrimSpace(text)
	if len(text) > 100 || rangePattern.MatchString(text) {
		return ""
	}
	unanchored := strings.TrimSuffix(strings.TrimPrefix(text, "^"), "$")
	m := looseRange.FindStringSubmatch(unanchored)
	switch {
	case digitClass.MatchString(unanchored):
		return ""
	case openRange.MatchString(unanchored):
		return "for a range, give both bounds, as in 1..100"
	case m == nil && rangeFragment.MatchString(text):
		return "for a range, give two decimal numbers and nothing else, as in 1..100"
	case m == nil:
		return ""
	case m[2]+m[4] != "":
		return "for a range, give numbers without units, as in 1..100"
	}
	fixed := strings.NewReplacer("+", "", "_", "", ",", "").Replace(m[1] + ".." + m[3])
	if _, err := parseRule(fixed); err != nil {
		return "for a range, put the lower bound first, as in 1..100"
	}
	return "for a range, write " + fixed
}

const (
	// maxRuleBytes limits the length of a rule, and of a number in a range.
	maxRuleBytes = 4 << 10
	// maxRegexpSteps limits the size of an expression with its repetitions expanded. At this size
	// the slowest match of maxRuleBytes takes a fraction of a second.
	maxRegexpSteps = 5_000

	// Upper estimates of the memory of a compiled rule, in bytes. They include unused capacity.
	ruleOverhead = 1 << 10
	bytesPerStep = 256 // two instructions and the syntax node that they may retain
	bytesPerRune = 8   // one end of a range in a character class
)

// A rule constrains a value with a numeric range or a regular expression.
type rule struct {
	min, max *big.Rat       // bounds of a range; otherwise nil
	re       *regexp.Regexp // nil for a range or an invalid rule
	steps    int            // size of re; see regexpSize
	size     int            // upper estimate of the memory that the rule retains, in bytes
	err      error          // why the rule is invalid; set by ruleCompiler.compile
}

var (
	rangePattern   = regexp.MustCompile(`^ *(-?[0-9]+(?:\.[0-9]+)?) *\.\. *(-?[0-9]+(?:\.[0-9]+)?) *$`)
	decimalPattern = regexp.MustCompile(`^-?[0-9]+(?:\.[0-9]+)?$`)
)

// parseRule compiles a rule. On error it returns a rule that allows nothing. The error is worded to
// follow the key's name, and does not quote text.
func parseRule(text string) (*rule, error) {
	r := &rule{size: ruleOverhead + 2*len(text)}
	if isEncrypted(text) {
		return r, errors.New("is a secret, but a validation rule cannot be encrypted")
	}
	if len(text) > maxRuleBytes {
		return r, fmt.Errorf("is %d bytes long, over the limit of %d for a validation rule", len(text), maxRuleBytes)
	}
	if bounds := rangePattern.FindStringSubmatch(text); bounds != nil {
		lo, _ := new(big.Rat).SetString(bounds[1])
		hi, _ := new(big.Rat).SetString(bounds[2])
		if lo.Cmp(hi) > 0 {
			return r, errors.New("is an empty range; put the lower bound first")
		}
		r.min, r.max = lo, hi
		return r, nil
	}

	tree, err := syntax.Parse(text, syntax.Perl|syntax.DotNL) // so that .+ matches multi-line values
	if err != nil {
		cause, _ := errors.AsType[*syntax.Error](err)
		return r, fmt.Errorf("is neither a range such as 1..100 nor a regular expression: %s", cause.Code)
	}
	steps, runes := regexpSize(tree)
	if steps > maxRegexpSteps {
		return r, errors.New("is too large a regular expression; use smaller repeat counts")
	}
	// The leading empty group disables the one-pass matcher of package regexp, whose tables copy a
	// character class for every repetition: 5 MB for [\pL\pN]{1,255}. The other matchers share it.
	expr := `()\A(?:` + tree.String() + `)\z` // not text, which may end inside \Q
	r.size += len(expr) + steps*bytesPerStep + runes*bytesPerRune
	r.steps = steps
	r.re, err = regexp.Compile(expr)
	return r, err
}

// regexpSize returns the approximate size of an expression with its repetitions expanded, and the
// number of runes that its literals and character classes store.
func regexpSize(tree *syntax.Regexp) (steps, runes int) {
	steps, runes = 1, len(tree.Rune)
	if tree.Op == syntax.OpLiteral {
		steps = runes
	}
	for _, sub := range tree.Sub {
		subSteps, subRunes := regexpSize(sub)
		steps += subSteps
		runes += subRunes
	}
	if tree.Op == syntax.OpRepeat {
		steps *= max(tree.Min, tree.Max, 1)
	}
	return steps, runes
}

// maxCheckedBytes returns the size of the largest value that may be passed to allows. It is at
// least maxRuleBytes, and more for a smaller expression.
func (r *rule) maxCheckedBytes() int {
	if r.re == nil {
		return math.MaxInt
	}
	return maxRegexpSteps * maxRuleBytes / r.steps
}

// allows reports whether value satisfies the rule.
func (r *rule) allows(value string) bool {
	if r.min != nil {
		// Parsing takes quadratic time: half a minute for a million digits.
		if len(value) > maxRuleBytes || !decimalPattern.MatchString(value) {
			return false
		}
		n, _ := new(big.Rat).SetString(value)
		return r.min.Cmp(n) <= 0 && n.Cmp(r.max) <= 0
	}
	return r.re != nil && r.re.MatchString(value)
}
