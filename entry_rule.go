// A rule says which values the settings of other namespaces may have. Each setting of a namespace that has RULES_FOR is one.
//
//	RULES_FOR='shop-* web'   the namespaces for which its rules hold
//	DB_POOL=1..100           a number from 1 to 100
//	LOG_LEVEL='debug|info'   a regular expression for the whole value
//
// Go matches an expression in a time that grows with its size times that of the value. Both are bounded here, so a slow one holds nobody up.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"regexp/syntax"
	"strings"
)

const (
	// maxRuled is how many bytes a value may have that is checked, and how many a rule may have.
	maxRuled = 4 << 10
	// maxSteps is how large an expression may be once its repetitions are written out. The slowest check takes a fraction of a second.
	maxSteps = 5_000

	// Upper estimates of the memory of a compiled rule, in bytes. They include unused capacity.
	ruleOverhead = 1 << 10
	bytesPerStep = 256 // two instructions and the syntax node that they may retain
	bytesPerRune = 8   // one end of a range in a character class
)

// A rule says which values a setting may have: a range, or a regular expression.
type rule struct {
	least, most *big.Rat       // of a range, else nil
	whole       *regexp.Regexp // nil for a range, and for what is no rule, which nothing fits
	size        int            // upper estimate of the memory that the rule retains, in bytes
}

var (
	numberRange = regexp.MustCompile(`^ *(-?[0-9]+(?:\.[0-9]+)?) *\.\. *(-?[0-9]+(?:\.[0-9]+)?) *$`)
	plainNumber = regexp.MustCompile(`^-?[0-9]+(?:\.[0-9]+)?$`)
)

// parseRule reads the value of a setting as a rule. The error does not quote it. What is no rule is one that nothing fits.
func parseRule(text string) (*rule, error) {
	r := &rule{size: ruleOverhead + 2*len(text)}
	if isSealed(text) {
		return r, errors.New("is a secret, and a rule must be readable")
	}
	if len(text) > maxRuled {
		return r, fmt.Errorf("has %d bytes, and a rule at most %d", len(text), maxRuled)
	}
	if ends := numberRange.FindStringSubmatch(text); ends != nil {
		least, _ := new(big.Rat).SetString(ends[1])
		most, _ := new(big.Rat).SetString(ends[2])
		if least.Cmp(most) > 0 {
			return r, errors.New("is a range without a number in it; write the smaller one first")
		}
		r.least, r.most = least, most
		return r, nil
	}

	tree, err := syntax.Parse(text, syntax.Perl|syntax.DotNL) // a certificate is .+, too
	if err != nil {
		cause, _ := errors.AsType[*syntax.Error](err)
		return r, fmt.Errorf("is neither a range such as 1..100 nor a regular expression: %s", cause.Code)
	}
	steps := stepsOf(tree)
	if steps > maxSteps {
		return r, errors.New("is too large an expression; repeat less in it")
	}
	// The leading empty group disables the one-pass matcher of package regexp, whose tables copy a
	// character class for every repetition: 5 MB for [\pL\pN]{1,255}. The other matchers share it.
	expr := `()\A(?:` + tree.String() + `)\z` // text itself may end within a quotation, \Q
	r.size += len(expr) + steps*bytesPerStep + runesOf(tree)*bytesPerRune
	r.whole, err = regexp.Compile(expr)
	return r, err
}

// runesOf counts the runes that the literals and character classes of an expression store.
func runesOf(tree *syntax.Regexp) int {
	runes := len(tree.Rune)
	for _, part := range tree.Sub {
		runes += runesOf(part)
	}
	return runes
}

// stepsOf is about how large an expression is once its repetitions are written out.
func stepsOf(tree *syntax.Regexp) int {
	steps := 1
	if tree.Op == syntax.OpLiteral {
		steps = len(tree.Rune)
	}
	for _, part := range tree.Sub {
		steps += stepsOf(part)
	}
	if tree.Op == syntax.OpRepeat {
		steps *= max(tree.Min, tree.Max, 1)
	}
	return steps
}

// fits reports whether a setting may have a value.
func (r *rule) fits(value string) bool {
	if r.least != nil {
		if !plainNumber.MatchString(value) {
			return false
		}
		n, _ := new(big.Rat).SetString(value)
		return r.least.Cmp(n) <= 0 && n.Cmp(r.most) <= 0
	}
	return r.whole != nil && r.whole.MatchString(value)
}

// A ruleSet is the rules of one namespace.
type ruleSet struct {
	ns    string
	holds patterns            // the namespaces in RULES_FOR
	count int                 // of rules
	texts map[string][]string // of rules, by the name that a key has as a variable
}

// add takes a setting of the namespace.
func (set *ruleSet) add(key, value string) {
	if key == rulesKey {
		set.holds = strings.Fields(value)
	}
	if isRule(key) {
		set.texts[nameOf(key)] = append(set.texts[nameOf(key)], value)
		set.count++
	}
}

// isRule reports whether a setting of a namespace of rules is one. AGE_RECIPIENTS says there what it says everywhere.
func isRule(key string) bool { return key != rulesKey && key != recipientsKey }

// broken returns the text of a rule that a setting would break with a value. compile makes the rule that a text is.
func (set *ruleSet) broken(key, value string, compile func(text string) *rule) (text string, isBroken bool) {
	if isSealed(value) || len(value) > maxRuled {
		return "", false
	}
	for _, text := range set.texts[nameOf(key)] {
		if !compile(text).fits(value) {
			return text, true
		}
	}
	return "", false
}

// mustBe says which value a setting must have because of a rule.
func (set *ruleSet) mustBe(key, text string) string {
	return fmt.Sprintf("%s must be %s, says %s", clip(key, 100), cmp.Or(clip(text, 200), "empty"), set.ns)
}
