// Who the recipients of a namespace are. The namespace confman.names gives names to public keys,
// and holds the sharing rules:
//
//	ana=age1...                         a name
//	always=age1...                      the rule for every namespace
//	...rule/*-staging/ana=age1...       a rule for the namespaces that match a pattern
//
// A namespace that a rule other than "always" matches is managed: its recipients are exactly the
// keys of its rules and of "always", which sharing.go enforces. Any other has those in its
// AGE_RECIPIENTS. The CLI and the server share this file.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// An addressBook holds the entries of confman.names, by key.
type addressBook map[string]entry

func (b addressBook) publicKeys(name string) []string { return splitRecipients(b[name].Value) }

// allPublicKeys returns the public keys of all entries, in no order and with repetitions.
func (b addressBook) allPublicKeys() (keys []string) {
	for name := range b {
		keys = append(keys, b.publicKeys(name)...)
	}
	return keys
}

// with returns a copy of b after some changes.
func (b addressBook) with(changes []change) addressBook {
	after := addressBook{}
	maps.Copy(after, b)
	for _, ch := range changes {
		if delete(after, ch.Key); ch.Value != nil {
			after[ch.Key] = entry{Value: *ch.Value}
		}
	}
	return after
}

// isReservedName reports whether a name would read as the user, an abbreviated key or a rule.
func isReservedName(name string) bool {
	return strings.EqualFold(name, "you") || strings.HasPrefix(name, "...")
}

// isPersonalName reports whether an entry of confman.names may be shown as a public key's owner.
func isPersonalName(name string) bool { return name != alwaysRecipient && !isReservedName(name) }

// names returns the name of each public key that has one. A rule's name takes precedence, because
// only an unrestricted admin can have chosen it.
func (b addressBook) names() map[string]string {
	all := b.rules()
	for _, name := range slices.Sorted(maps.Keys(b)) {
		all = append(all, sharingRule{name: name, keys: b.publicKeys(name)})
	}
	names := map[string]string{}
	for _, r := range all {
		for _, key := range r.keys {
			if isPersonalName(r.name) && names[key] == "" {
				names[key] = r.name
			}
		}
	}
	return names
}

// nameOf returns the name of a public key, or "" if it has none.
func (b addressBook) nameOf(key string) string { return b.names()[key] }

const abbreviatedKeyLen = 8

func abbreviateKey(key string) string { return "..." + key[max(0, len(key)-abbreviatedKeyLen):] }

// sharingRulePrefix starts the key of a sharing rule. Released clients reserve names with this prefix.
const sharingRulePrefix = "...rule/"

func isSharingRule(key string) bool { return strings.HasPrefix(key, sharingRulePrefix) }

// sharingRuleKey returns the key under which a rule is stored.
func sharingRuleKey(pattern, name string) string {
	if pattern == "*" {
		return alwaysRecipient
	}
	return sharingRulePrefix + pattern + "/" + name
}

// splitPatterns parses a comma-separated list of namespaces and patterns.
func splitPatterns(list string) patterns { return strings.Split(list, ",") }

// A sharingRule makes public keys recipients of the namespaces that match a pattern.
type sharingRule struct {
	pattern, name string
	keys          []string
}

func parseSharingRule(key, value string) sharingRule {
	pattern, name, _ := strings.Cut(strings.TrimPrefix(key, sharingRulePrefix), "/")
	return sharingRule{pattern, name, splitRecipients(value)}
}

// rules returns the rules other than "always", sorted by pattern and name.
func (b addressBook) rules() (rules []sharingRule) {
	for key, e := range b {
		if isSharingRule(key) {
			rules = append(rules, parseSharingRule(key, e.Value))
		}
	}
	slices.SortFunc(rules, func(a, b sharingRule) int {
		return cmp.Or(strings.Compare(a.pattern, b.pattern), strings.Compare(a.name, b.name))
	})
	return rules
}

// allRules returns the rules, followed by "always" as the rule for *.
func (b addressBook) allRules() []sharingRule {
	return append(b.rules(), sharingRule{"*", alwaysRecipient, b.publicKeys(alwaysRecipient)})
}

// A recipientList is the response of GET /api/v1/namespaces/{ns}/recipients.
type recipientList struct {
	Managed    bool        `json:"managed"`
	Recipients []recipient `json:"recipients"` // of new secrets
	Always     []string    `json:"always"`     // the public keys of "always", recipients or not

	isAlwaysUnknown bool // only for a client of the previous release's server
}

type recipient struct {
	PublicKey string   `json:"publicKey"`
	Name      string   `json:"name"`  // empty if it has none, or the caller may not read it
	Rules     []string `json:"rules"` // the patterns of the rules that list it
}

// recipientsOf returns the recipients of a namespace, without names. list is its AGE_RECIPIENTS.
func (b addressBook) recipientsOf(ns, list string) recipientList {
	l := recipientList{Always: uniqueStrings(b.publicKeys(alwaysRecipient))}
	var keys []string
	rules := map[string][]string{}
	for _, r := range b.allRules() {
		if !matchWildcard(r.pattern, ns) {
			continue
		}
		l.Managed = l.Managed || r.pattern != "*"
		for _, key := range r.keys {
			keys, rules[key] = append(keys, key), uniqueStrings(rules[key], []string{r.pattern})
		}
	}
	if !l.Managed && list != "" {
		keys = splitRecipients(list)
	}
	for _, key := range uniqueStrings(keys) {
		l.Recipients = append(l.Recipients, recipient{PublicKey: key, Rules: rules[key]})
	}
	return l
}

func (l recipientList) publicKeys() (keys []string) {
	for _, r := range l.Recipients {
		keys = append(keys, r.PublicKey)
	}
	return keys
}

// A secretStatus is an item of GET /api/v1/secrets.
type secretStatus struct {
	Namespace string    `json:"namespace"`
	Key       string    `json:"key"`
	Revision  uint64    `json:"revision"`
	SetAt     *string   `json:"setAt"` // when the value was set, according to its label; null if unknown
	Findings  []finding `json:"findings"`
}

// A finding is something to know about a secret. All but codeUnchecked need attention.
type finding struct {
	Code stableCode `json:"code"`
	Text string     `json:"text"`
}

// Codes of findings.
const (
	codeCannotDecrypt    stableCode = "cannot-decrypt"
	codeRotate           stableCode = "rotate"
	codeUnnamedRecipient stableCode = "unnamed-recipient"
	codeForeign          stableCode = "foreign"
	codeUnchecked        stableCode = "unchecked"
)

// findings compares the label of a secret in ns with the recipients l. names maps every known
// public key to its name, or to "" if it must not be shown.
func (l recipientList) findings(ns string, secret label, names map[keyFingerprint]string) (found []finding) {
	add := func(code stableCode, format string, args ...any) {
		found = append(found, finding{code, fmt.Sprintf(format, args...)})
	}
	describe := func(keys []string) string {
		var described []string
		for _, key := range keys {
			described = append(described, cmp.Or(names[fingerprintOf(key)], abbreviateKey(key)))
		}
		return strings.Join(uniqueStrings(described), ", ")
	}
	keys := l.publicKeys()
	wanted := uniqueStrings(keys, l.Always)
	if secret.isForeign(ns) {
		add(codeForeign, "labelled for %s", secret.ns)
	}

	missing := secret.missing(wanted)
	switch {
	case secret.exists() && len(missing) > 0:
		add(codeCannotDecrypt, "%s cannot decrypt it", describe(missing))
	case !secret.exists() && secret.stanzas < len(wanted):
		add(codeCannotDecrypt, "only %d of %d recipients can decrypt it", secret.stanzas, len(wanted))
	}

	var former []string
	for _, f := range secret.outside(keys) {
		former = append(former, cmp.Or(names[f], "a former recipient"))
	}
	switch {
	case former != nil:
		add(codeRotate, "rotate: %s can still decrypt it", strings.Join(uniqueStrings(former), ", "))
	case secret.exists() && secret.stanzas > len(secret.recipients), !secret.exists() && secret.stanzas > len(keys):
		add(codeRotate, "rotate: an unknown public key can decrypt it")
	case secret.mustRotate:
		add(codeRotate, "rotate: a former recipient could decrypt this value")
	}

	unnamed := slices.DeleteFunc(keys, func(key string) bool {
		_, isNamed := names[fingerprintOf(key)]
		return isNamed
	})
	if len(unnamed) > 0 {
		add(codeUnnamedRecipient, "no name for %s", describe(unnamed))
	}
	if !secret.exists() {
		add(codeUnchecked, "recipients not checked: it has no label")
	}
	return found
}

// uniqueStrings concatenates lists and keeps the first occurrence of each string.
func uniqueStrings(lists ...[]string) (unique []string) {
	for _, s := range slices.Concat(lists...) {
		if !slices.Contains(unique, s) {
			unique = append(unique, s)
		}
	}
	return unique
}
