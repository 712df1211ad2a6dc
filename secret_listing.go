// This file reports who can decrypt what, or could: the recipients of a namespace, the list of
// secrets, those that are due for rotation, and the notes on secrets that a write restores, copies
// or proposes. It refuses nothing; secret_sharing.go does.

package main

import (
	"cmp"
	"fmt"
	"iter"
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
	budget := min(maxSecretsPageTime, time.Duration(s.cfg.Cluster.MaxStaleness)*time.Millisecond/4)
	start := time.Now()
	isScanning := false
	anyAge := freshness{level: staleRead} // the list itself reads the rest
	err := s.readInSteps(c, &anyAge, func(v *view) (more bool, _ error) {
		isScanning = s.endedSecrets.scan(v)
		return isScanning && time.Since(start) < budget, nil
	})
	if err != nil {
		return err
	}
	budget -= time.Since(start)

	return s.sendList(c, 'e', 1000, 10000, func(v *view, p *page) {
		if rules := s.directory(v).rules; len(rules.all) == 1 && rules.always != nil {
			p.extras.addNote(codeAlwaysUnprotected, []string{alwaysRecipient}, fmt.Sprintf(`any writer of %s can change `+
				`the sharing rule for * until another rule exists; add one with "confman share -always PATTERN NAME"`, namesNamespace))
		}
		p.extras.addNoMatch(unmatchedPatterns(selected, v.namespaces("", ""), c.caller))

		if isScanning { // the next page starts at the same place
			p.startedAt = start // clients refuse the same cursor twice
			p.endBefore(cmp.Or(p.from, "/"))
			return
		}
		list := secretsPage{page: p, s: s, v: v, ownerOf: c.keyOwners(v), deadline: time.Now().Add(budget)}
		fromNS, _, _ := strings.Cut(p.from, "/")
		for n := range v.namespaces("", fromNS) {
			if !selected.match(n.Path) || !c.caller.can(roleReader, n.Path) {
				continue
			}
			if hasRoom := list.addNamespace(n.Path); !hasRoom {
				return
			}
		}
	})
}

// unmatchedPatterns returns the patterns, other than *, that match none of the namespaces which k can read.
func unmatchedPatterns(all patterns, namespaces iter.Seq[*namespace], k caller) []string {
	unmatched := withoutStrings(all, []string{"*"})
	for n := range namespaces {
		if len(unmatched) == 0 {
			break
		}
		if k.can(roleReader, n.Path) {
			unmatched = slices.DeleteFunc(unmatched, func(pattern string) bool { return matchWildcard(pattern, n.Path) })
		}
	}
	return unmatched
}

func (e *responseExtras) addNoMatch(unmatched []string) {
	e.addNote(codeNoMatch, unmatched, "no readable namespace matches "+joinKeys(unmatched)+"; check the spelling, and your access")
}

// maxSecretsPageTime ends a page of secrets early. A node's first listing reads the whole history,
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

// addNamespace adds the secrets of ns, and notes its plaintext passwords and certificates. It reports
// whether the page has room for more.
func (p *secretsPage) addNamespace(ns string) bool {
	fromKey, isResumed := strings.CutPrefix(p.from, ns+"/")
	isListed := map[string]bool{}
	if !isResumed {
		fromKey = ""
		p.noteCertificates(ns)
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
	p.extras.addNoteIn(ns, codePlaintextPassword, passwords, fmt.Sprintf(
		`%s has plaintext that looks like a password: %s; store a new value with "confman set %[1]s -secret KEY"`, ns, joinFirst(passwords, 20)))
	return p.next == ""
}

func (p *secretsPage) statusOf(r *record, intended audience) secretStatus {
	l := readLabel(r.entry().Value)
	l.mustRotate = l.mustRotate || p.s.exposures.wasExposed(p.v, intended.ns, r, l, intended.wanted)
	item := secretStatus{Namespace: intended.ns, Key: r.name(), Revision: r.rev, ExpiresAt: l.expiry.timestamp()}
	item.Access, item.Findings = intended.check(l)
	item.Findings = append(item.Findings, l.expiry.findings(wallClock())...)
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
	d := c.s.directory(v)
	mayRead := c.caller.can(roleReader, namesNamespace)
	former := sync.OnceValue(func() map[keyFingerprint]keyOwner {
		owners := map[keyFingerprint]keyOwner{}
		count := 0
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
		owner := d.owners[f]
		if !mayRead && !d.inRules[f] {
			return keyOwner{isNamed: owner.isNamed}
		}

		searchesHistory := !owner.isNamed && orFormer && mayRead
		if !searchesHistory || v.namespace(namesNamespace) == nil {
			return owner
		}
		return former()[f]
	}
}

// audienceAfter returns who should be able to decrypt the secrets of ns once changes are applied.
func (c *request) audienceAfter(v *view, ns string, changes []change) audience {
	list := v.valueOrEmpty(ns, recipientsKey)
	if i := slices.IndexFunc(changes, func(ch change) bool { return ch.Key == recipientsKey }); i >= 0 {
		list = *cmp.Or(changes[i].Value, new(""))
	}
	return c.s.directory(v).rules.recipientsOf(ns, list).audience(ns, c.keyOwners(v))
}

// restoredSecretNotes describes the ciphertexts that changes take unchanged from source: who can
// decrypt them without being a recipient of the request's namespace, and which recipients cannot.
func (c *request) restoredSecretNotes(v *view, source reference, changes []change) (notes responseExtras) {
	if !slices.ContainsFunc(changes, change.isSecret) {
		return notes
	}
	intended := c.audienceAfter(v, c.ns, changes)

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

// describeProposedSecrets returns what the headers of a proposal's secrets reveal, and which
// validation rules they skip. An author who cannot decrypt a secret cannot alter its header either,
// so a ciphertext from the history or from another key keeps its label.
func (c *request) describeProposedSecrets(v *view, ns string, changes []change, rules []*ruleSet) (secrets []proposedSecret) {
	var proposed, stored []secretOrigin
	for _, ch := range changes {
		if ch.isSecret() {
			proposed = append(proposed, newSecretOrigin(ch.Key, *ch.Value))
		}
	}
	if proposed == nil {
		return nil
	}
	for r := range v.entries(ns, "", "") {
		if r.isSecret() {
			stored = append(stored, newSecretOrigin(r.name(), r.entry().Value))
		}
	}

	intended := c.audienceAfter(v, ns, changes)
	for _, origin := range proposed {
		secret := proposedSecret{Key: origin.key, ExpiresAt: origin.label.expiry.timestamp()}
		secret.Findings = slices.Concat(
			origin.checkAge(stored),
			origin.checkReuse(stored, proposed),
			origin.checkAccess(intended),
			origin.label.expiry.findings(wallClock()),
			c.skippedRules(ns, origin.key, rules),
		)
		if !origin.label.setAt.IsZero() {
			secret.SetAt = formatTime(origin.label.setAt.UnixNano())
		}
		secrets = append(secrets, secret)
	}
	return secrets
}

// A secretOrigin identifies the value of a secret, as far as that is possible without decrypting
// it.
type secretOrigin struct {
	key      string
	variable string // the same for every spelling of key
	header   string
	label    label
}

func newSecretOrigin(key, secret string) secretOrigin {
	return secretOrigin{key, nestedName(key), readHeader(secret), readLabel(secret)}
}

func (o secretOrigin) isCopyOf(other secretOrigin) bool {
	return o.header != "" && o.header == other.header
}

// checkAge finds out whether a proposed secret was set before the one that it replaces.
func (o secretOrigin) checkAge(stored []secretOrigin) []finding {
	isNewer := func(current secretOrigin) bool {
		return current.variable == o.variable && current.label.setAt.After(o.label.setAt)
	}
	if o.label.setAt.IsZero() || !slices.ContainsFunc(stored, isNewer) {
		return nil
	}
	return []finding{{codeOlder, "it is older than the current value"}}
}

// checkReuse finds the keys that have a proposed secret already, or would get it too.
func (o secretOrigin) checkReuse(stored, proposed []secretOrigin) (found []finding) {
	var copies, reencryptions, siblings []string
	for _, other := range stored {
		if o.isCopyOf(other) {
			copies = append(copies, other.key)
		} else if o.label.claimsSameValue(other.label) {
			reencryptions = append(reencryptions, other.key)
		}
	}
	for _, other := range proposed {
		if o.isCopyOf(other) && o.key != other.key {
			siblings = append(siblings, other.key)
		}
	}
	add := func(text string, keys []string) {
		if keys != nil {
			found = append(found, finding{codeReused, text + truncate(joinFirst(keys, maxNamedKeys), 500)})
		}
	}
	add("it is a copy of the secret in ", copies)
	add("its label, which can be forged, claims the same value as ", reencryptions)
	add("it is also proposed for ", siblings)
	return found
}

// checkAccess returns the findings that a proposed secret would have once it is stored, without the
// advice that is for the owner of a stored one.
func (o secretOrigin) checkAccess(intended audience) (found []finding) {
	holders, all := intended.check(o.label)
	isNamedLeaver := func(a access) bool { return a.isFormer() && a.Name != "" }
	for _, f := range all {
		if f.Code == codeRotate && slices.ContainsFunc(holders, isNamedLeaver) {
			f.Text = describeAccess(holders, access.isFormer) + " can decrypt it without being a recipient"
		}
		if f.Code != codeUnnamedRecipient {
			found = append(found, finding{f.Code, strings.TrimPrefix(f.Text, rotateAdvice)})
		}
	}
	return found
}

// skippedRules names the validation rules for a key that gets a secret. A proposer can learn them
// from a refusal anyway, but a reader needs access to their namespace.
func (c *request) skippedRules(ns, key string, rules []*ruleSet) (found []finding) {
	for _, set := range coveringRules(rules, ns) {
		if !c.caller.can(roleProposer, ns) && !c.caller.can(roleReader, set.ns) {
			continue
		}
		for _, rule := range set.rulesFor(key) {
			text := fmt.Sprintf(`as a secret, it skips the validation rule "%s" in %s`, truncate(rule, 200), set.ns)
			found = append(found, finding{codeRuleSkipped, text})
		}
	}
	return found
}

// A secret can be due for rotation although its own label does not say so. The functions below find
// such secrets in the history, and tell a writer who ends such a finding.

// A secretExposure is what the earlier ciphertexts of a secret's value reveal. It matters for a secret that
// has been restored from before its value was exposed. It does not depend on the current recipients.
type secretExposure struct {
	revision uint64 // of the secret

	isMarked bool             // one had a mark for rotation, or plaintext has taken its place meanwhile
	others   []keyFingerprint // their recipients that the secret itself lacks

	// The oldest event that contributes to those two, and its redactedAt. Trimming and redaction
	// both start with the oldest events, so the exposure holds for as long as this one is unchanged.
	oldest     eventID
	redactedAt uint64
}

// holdsIn reports whether the audit log still has the events that x is derived from.
func (x secretExposure) holdsIn(v *view) bool {
	if x.oldest == (eventID{}) {
		return true
	}
	e := v.event(x.oldest)
	return e != nil && e.redactedAt() == x.redactedAt
}

// add takes in what older events reveal about a secret. seen holds its recipients and x.others.
func (x *secretExposure) add(older secretExposure, seen map[keyFingerprint]bool) {
	contributes := older.isMarked
	x.isMarked = x.isMarked || older.isMarked
	for _, f := range older.others {
		if !seen[f] {
			seen[f] = true
			x.others = append(x.others, f)
			contributes = true
		}
	}
	if contributes {
		x.oldest, x.redactedAt = older.oldest, older.redactedAt
	}
}

// findExposure reads the history of the secret in r, which has the label l. known is the exposure of
// another revision of that key, or zero.
func (v *view) findExposure(ns string, r *record, l label, known secretExposure) secretExposure {
	const maxEvents, maxBytes = 1000, 32 << 20
	const maxSkew = time.Hour // a label has the time of its author's clock
	x := secretExposure{revision: r.rev}
	seen := map[keyFingerprint]bool{}
	for _, f := range l.recipients {
		seen[f] = true
	}
	wasPlaintext := false
	count, size := 0, 0
	for e := range v.walkKeyBackward(ns, r.name(), revisionEnd(r.rev-1), nil) {
		ev := e.event()
		at, _ := time.Parse(time.RFC3339, ev.Timestamp)
		reachedLimit := count == maxEvents || size > maxBytes
		predatesValue := at.Before(l.setAt.Add(-maxSkew))
		if reachedLimit || predatesValue {
			break
		}

		count++
		size += len(e.json)
		wasPlaintext = wasPlaintext || change{Value: ev.NewValue}.isPlaintext()
		other := readLabel(*cmp.Or(ev.NewValue, new("")))
		if !other.claimsSameValue(l) {
			continue
		}
		x.add(secretExposure{isMarked: wasPlaintext || other.mustRotate, others: other.recipients, oldest: e.id, redactedAt: e.redactedAt()}, seen)
		if e.id.Rev == known.revision {
			x.add(known, seen)
			break
		}
	}
	return x
}

// exposureCache remembers the exposure of each secret, because every "confman share" lengthens the
// history that it is derived from. The zero value is ready to use.
type exposureCache struct {
	exposures sync.Map // by the key of the record
}

// wasExposed reports whether the history marks the secret in r for rotation, or shows a recipient who
// is neither wanted nor in its label l.
func (c *exposureCache) wasExposed(v *view, ns string, r *record, l label, wanted []string) bool {
	if r.history.seq < 2 || l.setAt.IsZero() {
		return false
	}
	cached, _ := c.exposures.Load(string(r.key))
	x, _ := cached.(secretExposure)
	if !x.holdsIn(v) {
		x = secretExposure{}
	}
	if x.revision != r.rev {
		x = v.findExposure(ns, r, l, x)
		c.exposures.Store(string(r.key), x)
	}

	if x.isMarked {
		return true
	}
	return x.others != nil && len(label{recipients: x.others}.outside(wanted)) > 0
}

// noteClearedRotations warns if a write ends the finding that a secret must be rotated. A node cannot
// tell whether the value has changed.
func (s *server) noteClearedRotations(p *pendingWrite) error {
	ns := p.cmd.NS
	if p.origin.isRestore || !slices.ContainsFunc(p.cmd.Changes, change.isSecret) {
		return nil
	}
	return s.store.view(func(v *view) error {
		v.interrupt = p.checkActive
		intended := s.recipientsOf(v, ns).audience(ns, func(keyFingerprint, bool) keyOwner { return keyOwner{} })
		var cleared []string
		deadline := time.Now().Add(time.Until(p.deadline) / 4) // from then on, it assumes a mark
		for _, ch := range p.cmd.Changes {
			r := v.record(bucketEntries, entryKey(ns, ch.Key))
			replacesSecret := ch.isSecret() && r != nil && r.isSecret()
			if !replacesSecret {
				continue
			}
			old, next := readLabel(r.entry().Value), readLabel(*ch.Value)
			if next.claimsSameValue(old) || intended.mustRotate(next) {
				continue
			}
			countsAsMarked := intended.mustRotate(old) || time.Now().After(deadline)
			if countsAsMarked || s.exposures.wasExposed(v, ns, r, old, intended.wanted) {
				cleared = append(cleared, ch.Key)
			}
		}
		p.notes.addNote(codeRotationCleared, cleared, rotationClearedNote(cleared))
		return nil
	})
}

// mustRotate reports whether a secret with this label is listed for rotation.
func (a audience) mustRotate(l label) bool {
	_, findings := a.check(l)
	return secretStatus{Findings: findings}.has(codeRotate)
}
