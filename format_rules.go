// This file compiles validation rules. In a namespace that has the key RULES_FOR, every other key
// is a rule for the values of that key in other namespaces:
//
//	RULES_FOR='shop-* web'   the namespaces that the rules apply to
//	DB_POOL=1..100           a number from 1 to 100
//	LOG_LEVEL='debug|info'   a regular expression for the whole value
//
// Matching takes time proportional to the size of the expression times the size of the value. That
// product is bounded, so a slow expression cannot block other requests.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"sync"
)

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

// violation describes the first rule that value violates, or returns "". It does not check secrets,
// and never includes the value.
func (set *ruleSet) violation(key, value string, compile func(text string) *rule) string {
	if isEncrypted(value) {
		return ""
	}
	for _, text := range set.rulesFor(key) {
		switch r := compile(text); {
		case r.re != nil && len(value) > r.maxMatchedBytes():
			return fmt.Sprintf("%s has %d bytes, over the limit of %d for its regular expression "+
				"(validation rule in %s; a simpler one allows more)", truncate(key, 100), len(value), r.maxMatchedBytes(), set.ns)
		case !r.allows(value):
			return set.describeRule(key, text)
		}
	}
	return ""
}

// describeRule says what a rule requires of a key. A stored rule can be a mistyped range.
func (set *ruleSet) describeRule(key, text string) string {
	if hint := rangeHint(text); hint != "" {
		return fmt.Sprintf("%s must match the regular expression %s (validation rule in %s; %s)", truncate(key, 100), text, set.ns, hint)
	}
	return fmt.Sprintf("%s must be %s (validation rule in %s)", truncate(key, 100), cmp.Or(truncate(text, 200), "empty"), set.ns)
}

// The notations that people try for a range. A bound may have digit separators or a unit.
const (
	looseBound     = `([-+]?(?:[0-9][0-9_]*(?:,[0-9]{3})*(?:\.[0-9]+)?|\.[0-9]+))([a-z%]{0,3}?)`
	looseSeparator = `(?:[-−–—~:;,…]|\.{2,}[=<]?|to|and)`
)

var (
	looseRange = regexp.MustCompile(`(?i)^(?:between|from|range)? *[\[({]? *` +
		looseBound + ` *` + looseSeparator + ` *` + looseBound + ` *[\])}]?$`)
	// openRange matches a comparison, as in >0s or 1<=x<=9, and a range that lacks a bound.
	openRange = regexp.MustCompile(`^(?:(?:[<>≤≥]=?|=[<>]) *-?\.?[0-9].*|-?[0-9][0-9.]* *[<>≤≥].*|-?[0-9]+(?:\.[0-9]+)?(?:\.{2,}|-)|\.{2,}-?[0-9][0-9.]*)$`)
	// rangeFragment matches the start of a range anywhere, as in 1..max or 1..5|none.
	rangeFragment = regexp.MustCompile(`[0-9] *\.\.`)
	// digitClass matches a character class that means what it appears to mean.
	digitClass = regexp.MustCompile(`^\[[0-9]-[0-9]\]$`)
)

// rangeHint returns advice for a rule that looks like a mistyped range, and "" for any other. A
// rule that starts with "(?" is certainly meant as a regular expression.
func rangeHint(text string) string {
	text = strings.TrimSpace(text)
	if len(text) > 100 || rangePattern.MatchString(text) || strings.HasPrefix(text, "(?") {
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
	if !rangePattern.MatchString(fixed) {
		return "for a range, give two decimal numbers and nothing else, as in 1..100"
	}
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

// maxMatchedBytes returns the size of the largest value that may be passed to allows, if the rule
// is a regular expression. It is at least maxRuleBytes, and more for a smaller expression.
func (r *rule) maxMatchedBytes() int { return maxRegexpSteps * maxRuleBytes / r.steps }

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

// checkRuleEntry validates one key of the rule namespace ns.
func checkRuleEntry(ns, key, value string, compiler *ruleCompiler) (violations []string) {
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
		return violations
	}
	hint := rangeHint(value)
	if err := compiler.compile(value).err; err != nil {
		violations = append(violations, strings.TrimSuffix(fmt.Sprintf("%s %v; %s", truncate(key, 100), err, hint), "; "))
	} else if hint != "" {
		violations = append(violations, fmt.Sprintf("%s looks like a mistyped range; %s; "+
			"for a regular expression, enclose it in (?:...)", truncate(key, 100), hint))
	}
	return violations
}

// maxCompiledBytes limits the memory of the cache of compiled rules, in bytes.
const maxCompiledBytes = 48 << 20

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

// maxViolations limits how many violations an error lists.
const maxViolations = 50

// limitMessages replaces the messages after the first maxViolations with their number.
func limitMessages(messages []string) []string {
	if more := len(messages) - maxViolations; more > 0 {
		return append(messages[:maxViolations], fmt.Sprintf("and %d more", more))
	}
	return messages
}
