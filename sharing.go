// The server's side of sharing rules, which recipients.go describes. The leader guarantees that:
//
//   - A new secret in a managed namespace is labelled for that namespace and for exactly the
//     recipients that its rules have at that point of the log.
//   - Only an unrestricted admin changes a rule, or "always" while a rule exists.
//   - A store that has a rule has a format that older binaries refuse.
//
// Every write to a key passes through guardSharing, except the firing of a revert. That restores a
// secret of the same namespace, and never a rule, because rules cannot be temporary.

package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"filippo.io/age/armor"
	"github.com/go-json-experiment/json"
)

// sharingRules returns "always" and the rules that are in force. Before opShare, any writer of
// confman.names could store a key that looks like a rule, so those do not count.
func (v *view) sharingRules() addressBook {
	book := addressBook{}
	if e := v.entry(namesNamespace, alwaysRecipient); e != nil {
		book[alwaysRecipient] = *e
	}
	if v.enforcesSharing() {
		for r := range v.entries(namesNamespace, sharingRulePrefix, "") {
			book[r.name()] = *r.entry()
		}
	}
	return book
}

// enforcesSharing reports whether opShare has been applied. The format shows that only as long as
// no other op reaches it, which TestOnlyShareActivatesRules checks.
func (v *view) enforcesSharing() bool { return v.format() >= ops[opShare].format }

// recipientsOf returns the recipients of a namespace, without names.
func (v *view) recipientsOf(ns string) recipientList {
	return v.sharingRules().recipientsOf(ns, v.valueOrEmpty(ns, recipientsKey))
}

// decidesRecipients reports whether a key of confman.names is a rule or "always".
func decidesRecipients(key string) bool { return key == alwaysRecipient || isSharingRule(key) }

func (ch change) isSecret() bool { return ch.Value != nil && isEncrypted(*ch.Value) }

// guardSharing checks a command against the sharing rules, and keeps them from changing until the
// caller passes the command's error to done. It may add a change of AGE_RECIPIENTS to cmd.
func (s *server) guardSharing(c *request, cmd *command) (notes []string, done func(error), err error) {
	mode := sharedLock
	if cmd.NS == namesNamespace && slices.ContainsFunc(cmd.Changes, func(ch change) bool { return decidesRecipients(ch.Key) }) {
		mode = exclusiveLock
	} else if !slices.ContainsFunc(cmd.Changes, change.isSecret) {
		return nil, func(error) {}, nil
	}
	unlock, err := s.node.namespaces.lock(sharingRulePrefix, mode, c.deadline()) // no namespace has this name
	if err != nil {
		return nil, nil, err
	}
	if notes, err = s.checkSharing(c, cmd); err != nil {
		unlock()
		return nil, nil, err
	}
	return notes, func(err error) {
		if mode == exclusiveLock && errors.Is(err, errOutcomeUnknown) {
			s.sharingInDoubt.Store(true)
		}
		unlock()
	}, nil
}

// checkSharing is guardSharing for a caller that holds the lock.
func (s *server) checkSharing(c *request, cmd *command) (notes []string, err error) {
	if err := s.awaitReadIndex(c, s.sharingInDoubt.Load()); err != nil {
		return nil, err
	}
	s.sharingInDoubt.Store(false)
	isFirstRule := false
	err = s.store.view(func(v *view) (err error) {
		if cmd.NS == namesNamespace {
			if isFirstRule, err = v.checkRuleChanges(c.caller, cmd); err != nil {
				return err
			}
		}
		notes, err = c.checkRecipients(v, cmd)
		return err
	})
	switch {
	case err != nil || !isFirstRule:
		return notes, err
	case c.opts.dryRun:
		return notes, s.node.checkOpSupported(opShare)
	}
	if _, err = s.node.proposeInternal(&command{Op: opShare}); errors.Is(err, errOutcomeUnknown) {
		s.sharingInDoubt.Store(true)
		err = errUnavailable.errorf("timed out before the sharing rule was stored, so nothing was changed; try again")
	}
	return notes, err
}

// checkRuleChanges checks a write to confman.names. isFirst reports that it needs opShare.
func (v *view) checkRuleChanges(who caller, cmd *command) (isFirst bool, err error) {
	changes := slices.DeleteFunc(slices.Clone(cmd.Changes), func(ch change) bool { return !decidesRecipients(ch.Key) })
	changes = v.withoutNoops(cmd.NS, changes)
	before := v.sharingRules()
	touchesRule := slices.ContainsFunc(changes, func(ch change) bool { return isSharingRule(ch.Key) })
	switch {
	case len(changes) == 0, !touchesRule && before.rules() == nil:
		return false, nil
	case !who.canEverywhere(admin):
		return false, errForbidden.quotef("%s is a sharing rule, which only an admin of all namespaces may change",
			truncate(changes[0].Key, 200))
	case cmd.RevertsAt != 0:
		return false, errConflict.errorf("a sharing rule cannot be temporary, because its revert would re-encrypt nothing; omit revert")
	}

	after := before.with(changes)
	if after.rules() == nil {
		return false, nil
	}
	if slices.ContainsFunc(changes, func(ch change) bool { return ch.Value != nil }) {
		if err := after.validateRules(); err != nil {
			return false, err
		}
	}
	if before.rules() != nil {
		return false, nil
	}

	// Until now, any writer of confman.names could prepare a change that would take effect later.
	for _, r := range v.activeReverts(0) {
		if r.Namespace == namesNamespace && slices.ContainsFunc(slices.Collect(maps.Keys(r.Keys)), decidesRecipients) {
			return false, errConflict.errorf("the pending revert of revision %d, by %s, would change who can decrypt; "+
				`run "confman keep %[1]d" first`, r.revision, r.Actor)
		}
	}
	if v.enforcesSharing() {
		return false, nil
	}
	for r := range v.entries(namesNamespace, sharingRulePrefix, "") {
		return false, errConflict.quotef("%s was stored in %s by %s before sharing rules were enforced; delete it first",
			truncate(r.name(), 200), namesNamespace, r.entry().UpdatedBy)
	}
	return true, nil
}

// validateRules returns an error unless a secret can be encrypted for every possible namespace.
func (b addressBook) validateRules() error {
	for _, r := range b.rules() {
		if r.name == "" || r.pattern == "*" || (patterns{r.pattern}).validate() != nil || len(r.keys) == 0 {
			return errInvalidValue.quotef("a sharing rule must be %sPATTERN/NAME=PUBLIC-KEY, with a pattern such as *-production; "+
				"the rule for * is %s", sharingRulePrefix, alwaysRecipient)
		}
	}
	var classic, postQuantum []sharingRule
	for _, r := range b.allRules() {
		if _, err := parseRecipients(strings.Join(r.keys, " ")); err != nil {
			return errInvalidValue.quotef("the sharing rule for %s in %s must hold only public keys (age1...)", truncate(r.name, 100), r.pattern)
		}
		for _, key := range r.keys {
			if strings.HasPrefix(key, "age1pq1") {
				postQuantum = append(postQuantum, r)
			} else {
				classic = append(classic, r)
			}
		}
	}
	for _, q := range postQuantum {
		if i := slices.IndexFunc(classic, func(r sharingRule) bool { return patternsOverlap(q.pattern, r.pattern) }); i >= 0 {
			return errInvalidValue.quotef("the sharing rules for %s and %s would mix post-quantum and classic public keys in one namespace",
				q.pattern, classic[i].pattern)
		}
	}
	return nil
}

// patternsOverlap reports whether some name matches both patterns.
func patternsOverlap(a, b string) bool {
	prefixA, suffixA, wildA := strings.Cut(a, "*")
	prefixB, suffixB, wildB := strings.Cut(b, "*")
	if !wildA || !wildB {
		return matchWildcard(a, b) || matchWildcard(b, a)
	}
	return (strings.HasPrefix(prefixA, prefixB) || strings.HasPrefix(prefixB, prefixA)) &&
		(strings.HasSuffix(suffixA, suffixB) || strings.HasSuffix(suffixB, suffixA))
}

// checkRecipients rejects the new secrets of cmd unless they are labelled for the recipients of its
// namespace, if that is managed. Older clients encrypt to AGE_RECIPIENTS, so it refreshes that too.
func (c *request) checkRecipients(v *view, cmd *command) (notes []string, err error) {
	recipients := v.recipientsOf(cmd.NS)
	if !recipients.Managed {
		return nil, nil
	}
	keys := recipients.publicKeys()
	var overrides map[string]*string // of a copy; the handler has validated them
	if c.opts.source != "" {
		json.Unmarshal(c.rawBody, &overrides)
	}
	isCopied := func(key string) bool { return c.opts.source != "" && overrides[key] == nil }
	secrets := slices.DeleteFunc(slices.Clone(cmd.Changes), func(ch change) bool {
		isMoved := c.opts.isUndo || c.opts.isRename || isCopied(ch.Key) && c.opts.source == cmd.NS
		return !ch.isSecret() || isMoved || *ch.Value == v.valueOrEmpty(cmd.NS, ch.Key)
	})

	var copied []string
	for _, ch := range secrets {
		l := readLabel(*ch.Value)
		advice := "encrypt it again with a current client, or use ?seal"
		switch {
		case l.isExactly(cmd.NS, keys):
			continue
		case isCopied(ch.Key) && c.opts.dryRun: // a client previews a copy to learn what to re-encrypt
			copied = append(copied, ch.Key)
			continue
		case isCopied(ch.Key):
			advice = fmt.Sprintf(`have one of its recipients run "confman copy %s %s"`, c.opts.source, cmd.NS)
		case !l.exists():
			advice = "it has no label, so upgrade the client that encrypted it"
		}
		return nil, &problem{kind: errConflict, code: codeWrongRecipients, quotesInput: true, detail: fmt.Sprintf(
			"%s is not encrypted for the recipients that sharing rules give %s; %s", truncate(ch.Key, 100), cmd.NS, advice)}
	}
	if copied != nil {
		return []string{fmt.Sprintf("%s has sharing rules, and will refuse these secrets unless they are re-encrypted: %s",
			cmd.NS, joinKeys(copied))}, nil
	}

	if len(secrets) > 0 && cmd.Op == opPatch { // the other ops have exactly one change
		list := change{recipientsKey, new(strings.Join(keys, " ")), "string"}
		i, found := slices.BinarySearchFunc(cmd.Changes, list.Key, func(ch change, key string) int { return strings.Compare(ch.Key, key) })
		if cmd.Changes = slices.Clone(cmd.Changes); found {
			cmd.Changes[i] = list
		} else {
			cmd.Changes = slices.Insert(cmd.Changes, i, list)
		}
	}
	return nil, nil
}

// recipientNames returns the names of all public keys that have one. If the caller may not read
// confman.names, only the keys of rules keep theirs, and the others have "".
func (v *view) recipientNames(who caller) map[keyFingerprint]string {
	book := v.sharingRules()
	inRules := book.allPublicKeys()
	for r := range v.entries(namesNamespace, "", "") {
		if isPersonalName(r.name()) {
			book[r.name()] = *r.entry()
		}
	}
	names := map[keyFingerprint]string{}
	for key, name := range book.names() {
		if !who.can(reader, namesNamespace) && !slices.Contains(inRules, key) {
			name = ""
		}
		names[fingerprintOf(key)] = name
	}
	return names
}

// getRecipients responds with the recipients of a namespace, which need not exist.
func (s *server) getRecipients(c *request) error {
	fresh, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	var list recipientList
	err = s.viewFresh(c, fresh, func(v *view) error {
		list = v.recipientsOf(c.ns)
		// A private key may have been pasted into "always", which the caller may be unable to read.
		isInvalid := func(key string) bool {
			_, err := parseRecipients(key)
			return err != nil
		}
		list.Always = slices.DeleteFunc(list.Always, isInvalid)
		list.Recipients = slices.DeleteFunc(list.Recipients, func(r recipient) bool { return r.Rules != nil && isInvalid(r.PublicKey) })
		names := v.recipientNames(c.caller)
		for i, r := range list.Recipients {
			list.Recipients[i].Name = names[fingerprintOf(r.PublicKey)]
		}
		return nil
	})
	if err != nil {
		return err
	}
	return c.sendJSON(http.StatusOK, list)
}

// listSecrets lists the secrets in the readable namespaces that match ?namespaces, with what their
// labels reveal.
func (s *server) listSecrets(c *request) error {
	selected := splitPatterns(cmp.Or(c.query.Get("namespaces"), "*"))
	if selected.validate() != nil {
		return errBadRequest.errorf("namespaces must be a comma-separated list of namespaces or patterns such as *-production")
	}
	return s.sendList(c, 'e', 1000, 10000, func(v *view, p *page) {
		rules, names := v.sharingRules(), v.recipientNames(c.caller)
		fromNS, fromKey, _ := strings.Cut(p.from, "/")
		for n := range v.namespaces("", fromNS) {
			if !selected.match(n.Path) || !c.caller.can(reader, n.Path) {
				continue
			}
			if n.Path != fromNS {
				fromKey = ""
			}
			recipients := rules.recipientsOf(n.Path, v.valueOrEmpty(n.Path, recipientsKey))
			for r := range v.entries(n.Path, "", fromKey) {
				if !bytes.Contains(r.json, []byte(armor.Header)) || !isEncrypted(r.entry().Value) {
					continue
				}
				l := readLabel(r.entry().Value)
				item := secretStatus{n.Path, r.name(), r.rev, nil, recipients.findings(n.Path, l, names)}
				if !l.setAt.IsZero() {
					item.SetAt = new(formatTime(l.setAt.UnixNano()))
				}
				if !p.add(n.Path+"/"+r.name(), marshalInTx(item)) {
					return
				}
			}
		}
	})
}
