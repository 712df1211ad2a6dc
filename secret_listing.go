// This file reports who can decrypt what: the recipients of a namespace, the list of secrets, and
// the notes on secrets that a write restores or copies. It refuses nothing; secret_sharing.go does.

package main

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// getRecipients responds with the recipients of a namespace, which need not exist.
func (s *server) getRecipients(c *request) error {
	fresh, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	var list recipientList
	err = s.viewFresh(c, fresh, func(v *view) error {
		list = s.recipientsOf(v, c.ns)
		// A private key may have been pasted into "always", which the caller may be unable to read.
		list.Always, _ = usableKeys(list.Always)
		list.Recipients = slices.DeleteFunc(list.Recipients, func(r recipient) bool { return r.Rules != nil && !isPublicKey(r.PublicKey) })
		ownerOf := c.keyOwners(v)
		for i, r := range list.Recipients {
			list.Recipients[i].Name = ownerOf(fingerprintOf(r.PublicKey), false).name
		}
		return nil
	})
	if err != nil {
		return err
	}
	return c.sendJSON(http.StatusOK, list)
}

// listSecrets lists the secrets in the readable namespaces that match ?namespaces, with what their
// labels reveal. The page on which a namespace begins also has its plaintextSecrets.
func (s *server) listSecrets(c *request) error {
	selected := splitPatterns(cmp.Or(c.query.Get("namespaces"), "*"))
	if selected.validate() != nil {
		return errBadRequest.errorf("namespaces must be a comma-separated list of namespaces or patterns such as *-production")
	}
	anyAge := freshness{level: staleRead} // the list itself reads the rest
	if err := s.readInSteps(c, anyAge, func(v *view) (bool, error) { return s.endedSecrets.scan(v, maxEventsPerView), nil }); err != nil {
		return err
	}
	return s.sendList(c, 'e', 1000, 10000, func(v *view, p *page) {
		if rules := s.directory(v).rules; len(rules.all) == 1 && rules.always != nil {
			p.extras.addNote(codeAlwaysUnprotected, []string{alwaysRecipient}, fmt.Sprintf(`any writer of %s can change `+
				`the sharing rule for * until another rule exists; add one with "confman share -always PATTERN NAME"`, namesNamespace))
		}
		unmatched := v.unmatchedPatterns(selected, c.caller)
		p.extras.addNote(codeNoMatch, unmatched, "no readable namespace matches "+joinKeys(unmatched)+"; check the spelling")

		budget := min(maxSecretsPageTime, time.Duration(s.cfg.Cluster.MaxStaleness)*time.Millisecond/4)
		list := secretsPage{page: p, s: s, v: v, ownerOf: c.keyOwners(v), deadline: time.Now().Add(budget)}
		fromNS, _, _ := strings.Cut(p.from, "/")
		for n := range v.namespaces("", fromNS) {
			if selected.match(n.Path) && c.caller.can(reader, n.Path) && !list.addNamespace(n.Path) {
				return
			}
		}
	})
}

// unmatchedPatterns returns the patterns, other than *, that match no namespace which k can read.
func (v *view) unmatchedPatterns(all patterns, k caller) []string {
	unmatched := withoutStrings(all, []string{"*"})
	for n := range v.namespaces("", "") {
		if len(unmatched) == 0 {
			break
		}
		if k.can(reader, n.Path) {
			unmatched = slices.DeleteFunc(unmatched, func(pattern string) bool { return matchWildcard(pattern, n.Path) })
		}
	}
	return unmatched
}

// maxSecretsPageTime ends a page of secrets early. A node's first listing reads their whole history,
// and in one page that could exceed MaxStaleness or a client's timeout.
const maxSecretsPageTime = time.Second

// A secretsPage is a response of listSecrets that is being filled.
type secretsPage struct {
	*page
	s        *server
	v        *view
	ownerOf  ownerLookup
	deadline time.Time
	examined int // entries
}

// addNamespace adds the secrets of ns, and notes its plaintext passwords. It reports whether the page
// has room for more.
func (p *secretsPage) addNamespace(ns string) bool {
	fromKey, isResumed := strings.CutPrefix(p.from, ns+"/")
	isListed := map[string]bool{}
	if !isResumed {
		fromKey = ""
		for _, item := range p.v.plaintextSecrets(ns, p.s.endedSecrets.revisions(p.v, ns)) {
			p.extras.Plaintext = append(p.extras.Plaintext, item)
			isListed[item.Key] = true
		}
	}
	intended := sync.OnceValue(func() audience { return p.s.recipientsOf(p.v, ns).audience(ns, p.ownerOf) })
	holdsSettings := ns != namesNamespace && p.v.entry(ns, rulesKey) == nil // a rule for a password is not one
	var passwords []string
	for r := range p.v.entries(ns, "", fromKey) {
		switch {
		case p.examined > 0 && time.Now().After(p.deadline):
			p.endBefore(ns + "/" + r.name())
		case r.isSecret():
			p.add(ns+"/"+r.name(), marshalInTx(p.statusOf(r, intended())))
		case holdsSettings && !isListed[r.name()] && p.s.passwords.isPassword(r):
			passwords = append(passwords, r.name())
		}
		if p.next != "" {
			break
		}
		p.examined++
	}
	p.extras.addNote(codePlaintextPassword, passwords, fmt.Sprintf(
		`%s has plaintext that looks like a password: %s; store a new value with "confman set %[1]s -secret KEY"`, ns, joinFirst(passwords, 20)))
	return p.next == ""
}

func (p *secretsPage) statusOf(r *record, intended audience) secretStatus {
	l := readLabel(r.entry().Value)
	l.mustRotate = l.mustRotate || p.s.exposures.wasExposed(p.v, intended.ns, r, l, intended.wanted)
	item := secretStatus{Namespace: intended.ns, Key: r.name(), Revision: r.rev}
	item.Access, item.Findings = intended.check(l)
	if !l.setAt.IsZero() {
		item.SetAt = new(formatTime(l.setAt.UnixNano()))
	}
	return item
}

// maxNameEvents limits the search for former names.
const maxNameEvents = 10_000

// keyOwners returns a function that identifies public keys while v is open. A caller who may not read
// confman.names learns only about the keys of rules.
func (c *request) keyOwners(v *view) ownerLookup {
	d, mayRead := c.s.directory(v), c.caller.can(reader, namesNamespace)
	former := sync.OnceValue(func() map[keyFingerprint]keyOwner {
		owners, count := map[keyFingerprint]keyOwner{}, 0
		for record := range v.eventsBackward(namesNamespace, revisionEnd(v.appliedState().Revision)) {
			e := record.event()
			keys := publicKeysIn(e.OldValue)
			for _, key := range keys[:min(len(keys), maxRecipients)] {
				if f := fingerprintOf(key); owners[f].name == "" && isPersonalName(ownerName(e.Key)) {
					owners[f] = keyOwner{publicKey: key, name: ownerName(e.Key)}
				}
			}
			count++
			if count == maxNameEvents {
				break
			}
		}
		return owners
	})
	return func(f keyFingerprint, orFormer bool) keyOwner {
		switch owner := d.owners[f]; {
		case !mayRead && !d.inRules[f]:
			return keyOwner{isNamed: owner.isNamed}
		case owner.isNamed || !orFormer || !mayRead || v.namespace(namesNamespace) == nil:
			return owner
		}
		return former()[f]
	}
}

// restoredSecretNotes describes the ciphertexts that changes take unchanged from source: who can
// decrypt them without being a recipient of the request's namespace, and which recipients cannot.
func (c *request) restoredSecretNotes(v *view, source reference, changes []change) (notes responseExtras) {
	if !slices.ContainsFunc(changes, change.isSecret) {
		return notes
	}
	list := v.valueOrEmpty(c.ns, recipientsKey)
	if i := slices.IndexFunc(changes, func(ch change) bool { return ch.Key == recipientsKey }); i >= 0 {
		list = *cmp.Or(changes[i].Value, new(""))
	}
	intended := c.s.directory(v).rules.recipientsOf(c.ns, list).audience(c.ns, c.keyOwners(v))

	var secrets, unlabelled []string
	gained, lost := grouping{}, grouping{}
	for _, ch := range changes {
		if !ch.isSecret() {
			continue
		}
		l := readLabel(*ch.Value)
		secrets = append(secrets, ch.Key)
		if !l.exists() {
			unlabelled = append(unlabelled, ch.Key)
		}
		all, _ := intended.check(l)
		gained.add(describeAccess(all, access.isFormer), ch.Key)
		lost.add(describeAccess(all, access.isMissing), ch.Key)
	}
	delete(gained, "")
	delete(lost, "")

	text := fmt.Sprintf("encrypted for the recipients of %s: %s", source, truncate(strings.Join(secrets, ", "), 500))
	switch {
	case source.ns != c.ns:
		text += fmt.Sprintf(`; to re-encrypt for %s, one of them must run "confman copy %s %[1]s KEY..."`, c.ns, source.ns)
	case len(gained)+len(lost)+len(unlabelled) > 0:
		text += fmt.Sprintf(`; to re-encrypt for the current ones, run "confman reseal %s"`, c.ns)
	default:
		text = "restoring secrets whose recipients have not changed: " + truncate(strings.Join(secrets, ", "), 500)
	}
	notes.addNote(codeSecretsCopied, secrets, text)
	notes.addNote(codeAccessGained, gained.names(),
		strings.Join(limitMessages(gained.lines("%s can decrypt %s after this change, without being a recipient")), "; "))
	notes.addNote(codeAccessLost, lost.names(), strings.Join(limitMessages(lost.lines("%s cannot decrypt %s after this change")), "; "))
	notes.addNote(codeUnlabelled, unlabelled, "former recipients may be able to decrypt these secrets, which have no label: "+joinKeys(unlabelled))
	return notes
}

// describeAccess lists the public keys that satisfy a condition, and counts the unknown ones.
func describeAccess(all []access, selected func(access) bool) string {
	var names []string
	unknown := 0
	for _, a := range all {
		if selected(a) && a.Abbreviation == "" {
			unknown++
		} else if selected(a) {
			names = append(names, a.String())
		}
	}
	if unknown == 1 {
		names = append(names, "an unknown public key")
	} else if unknown > 1 {
		names = append(names, fmt.Sprintf("a group of %d unknown public keys", unknown))
	}
	return joinKeys(names)
}
