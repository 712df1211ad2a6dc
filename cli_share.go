// The share and unshare commands list, add and remove the recipients of secrets. They change the
// AGE_RECIPIENTS of namespaces that have no sharing rules; cli_share_rules.go changes the rules.

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// shareCmd is "confman share".
type shareCmd struct {
	*cli
	always bool
}

func (c *shareCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.always, "always", false, "add a sharing rule, which the server enforces, also in later namespaces;\n"+
		"without it, change the recipient lists of namespaces that have no rule")
}

// sharedWith starts the comment of a share. If the name cannot be saved, unshare finds it there.
const sharedWith = "shared with "

var errPrivateKeyAsName = errors.New("NAME is a private key or an API key; use a name or a public key (age1...)")

// isKeyAsName reports whether a name, which would be stored in the audit log, must stay secret.
func isKeyAsName(name string) bool {
	return strings.Contains(name, "AGE-SECRET-KEY-") || hasCredential(name)
}

func (c *shareCmd) check(args []string) error {
	if len(args) > 0 && (c.always || strings.Contains(args[0], ",")) {
		if err := checkPatterns(args[0]); err != nil {
			return err
		}
	}
	if len(args) < 2 {
		return c.rejectFlags("when listing recipients", "m", "message", "always")
	}
	name, keys := args[1], args[2:]
	if strings.HasPrefix(name, "age1") {
		return errors.New("missing NAME before the public key")
	}
	if isKeyAsName(name) {
		return errPrivateKeyAsName
	}
	if isReservedName(name) || name == recipientsKey || name == rulesKey || c.always && name == alwaysRecipient {
		return fmt.Errorf("invalid name: %q is reserved", name)
	}
	if err := checkKey(name); err != nil {
		return fmt.Errorf("invalid name: %s", asProblem(err).detail)
	}
	if len(keys) > 0 && slices.Contains([]string{"add", "with", "to", "from"}, name) {
		return fmt.Errorf("expected the recipient's name, not %q", name)
	}
	if _, err := parseRecipients(strings.Join(keys, " ")); err != nil {
		// Do not echo the argument: it may be a private key.
		for _, key := range splitRecipients(strings.Join(keys, " ")) {
			if kind := unsupportedKeyKind(key); kind != "" {
				return fmt.Errorf(`the public key for %s %s, which is not supported; "confman -keygen age" generates one`, name, kind)
			}
		}
		return fmt.Errorf(`invalid public key for %s; "confman -keygen age" prints one, starting with age1`, name)
	}
	return nil
}

// run adds a recipient to the namespaces that match a pattern, or lists their recipients.
func (c *shareCmd) run(ctx context.Context, args []string) error {
	if len(args) < 2 {
		return c.listRecipients(ctx, append(args, "*")[0])
	}
	pattern, name, newKeys := args[0], args[1], args[2:]
	r, err := c.loadRoster(ctx)
	if err != nil {
		return err
	}
	switch {
	case c.always && !r.isUnrestrictedAdmin():
		return errRulesNeedAdmin
	case name == alwaysRecipient && r.book.rules() != nil: // saving the name would add a rule for *
		return errors.New(`"always" is the sharing rule for every namespace; use another name, or "confman share -always '*' NAME age1..."`)
	}
	keys := uniqueStrings(splitRecipients(strings.Join(newKeys, " ")))
	var abbreviated []string
	for _, key := range keys {
		abbreviated = append(abbreviated, abbreviateKey(key))
	}
	details := strings.Join(abbreviated, ", ")
	if len(keys) == 0 {
		keys = r.book.publicKeys(name)
		if details, err = c.vetStoredKeys(ctx, r, pattern, name); err != nil {
			return err
		}
	}

	if c.comment != "" && !r.user.caller().can(admin, namesNamespace) {
		c.comment = normalizeComment(sharedWith + name + ": " + c.comment)
	}
	c.comment = cmp.Or(c.comment, sharedWith+name)
	if c.always {
		return c.addRules(ctx, r, pattern, name, keys, details)
	}
	plans, errs, err := c.plan(ctx, r, pattern, name, keys)
	if err != nil {
		return err
	}
	if len(plans) > 0 {
		if err := c.apply(ctx, plans, fmt.Sprintf("share these secrets with %s (public key %s)?", name, details)); err != nil {
			return err
		}
	}
	if stored := r.book.publicKeys(name); !containsAll(stored, keys) {
		r.warnOtherKeys(name, keys)
		errs = append(errs, c.saveName(ctx, r.book, name, uniqueStrings(stored, keys)))
	}

	unfinished, err := c.findUnfinished(ctx, pattern, plans, canDecryptGoal(keys))
	for _, ns := range slices.Sorted(maps.Keys(unfinished)) {
		errs = append(errs, fmt.Errorf(`%s: not re-encrypted for %s: %s; someone who can decrypt them must run "confman reseal %[1]s"`,
			ns, name, joinKeys(unfinished[ns])))
	}
	if err = errors.Join(append(errs, err)...); err == nil && len(plans) == 0 {
		fmt.Printf("%s is already a recipient\n", name)
	}
	return err
}

// warnOtherKeys mentions the public keys that a name has besides these.
func (r roster) warnOtherKeys(name string, keys []string) {
	if others := withoutStrings(r.book.publicKeys(name), keys); len(others) > 0 {
		warnf(`%s has other public keys, which gain nothing and stay valid: %s; if one is lost, run "confman unshare '*' %s"`,
			name, r.describeAll(others), shellQuote(abbreviateKey(others[0])))
	}
}

// warnRemovedBefore mentions each of the public keys that was removed from a name, a sharing rule or
// the list of one of the namespaces, and has not returned there. It may be lost or compromised.
func (r roster) warnRemovedBefore(keys []string, namespaces []secretNamespace) {
	for _, key := range keys {
		last := r.names.removal(key)
		for _, n := range namespaces {
			if e := n.history.removal(key); e.Revision > last.Revision && !n.sharing.Managed {
				last = e
			}
		}
		if at, err := time.Parse(time.RFC3339, last.Timestamp); err == nil {
			warnf("public key %s was removed before, by %s %s (%s@%d); do not share with it if it was lost or compromised",
				abbreviateKey(key), last.Actor, formatAge(time.Since(at)), last.Namespace, last.Revision)
		}
	}
}

// vetStoredKeys describes the public keys that confman.names lists for a name, for the prompt. With
// -y nobody reads that, so it accepts only keys that the user or an unrestricted admin stored.
func (c *shareCmd) vetStoredKeys(ctx context.Context, r roster, pattern, name string) (details string, err error) {
	keys, target := r.book.publicKeys(name), shellQuote(pattern)
	if c.always {
		target = "-always " + target
	}
	if len(keys) == 0 {
		if err := c.checkNamespaceExists(ctx, pattern); isNotFound(err) && !c.always {
			return "", err
		}
		return "", fmt.Errorf(`no public key for %s; ask them to run "confman -keygen age", then run "confman share %s %s age1..."`,
			name, target, shellArgs(name))
	}
	var described []string
	for _, key := range keys {
		o := r.originIn(name, key)
		if c.yes && !c.isTrusted(ctx, r, o.addition.Actor) {
			return "", fmt.Errorf(`public key %s was %s; ask %s for their public key and run "confman share %s %s age1..."`,
				abbreviateKey(key), o, name, target, shellArgs(name))
		}
		described = append(described, fmt.Sprintf("%s, %s", abbreviateKey(key), o))
	}
	details = strings.Join(described, "; ")
	if c.yes && len(keys) > 1 {
		warnf("%s has %d public keys: %s", name, len(keys), details)
	}
	return details, nil
}

// isTrusted reports whether an actor is the user, or has API keys, all of which may write
// everywhere. The latter is false if the user may not list API keys.
func (c *shareCmd) isTrusted(ctx context.Context, r roster, actor string) bool {
	if r.isUser(actor) {
		return true
	}
	keys, _ := c.listAPIKeys(ctx)
	keys = slices.DeleteFunc(keys, func(k keyInfo) bool { return k.Principal != actor })
	return actor != "" && len(keys) > 0 && !slices.ContainsFunc(keys, func(k keyInfo) bool {
		return k.MatchedKeys != nil || !(caller{grants: k.grants()}).canEverywhere(admin)
	})
}

// plan returns the changes that add public keys to the namespaces that match a pattern. It fails if
// any of their secrets cannot be decrypted. skipped has an error for each namespace with a bad list.
func (c *shareCmd) plan(ctx context.Context, r roster, pattern, name string, keys []string) (
	plans []reencryption, skipped []error, err error,
) {
	namespaces, err := c.findSecrets(ctx, pattern)
	if err != nil {
		return nil, nil, err
	}
	for _, p := range splitPatterns(pattern) {
		if slices.ContainsFunc(namespaces, func(n secretNamespace) bool { return matchWildcard(p, n.name) }) {
			continue
		}
		if strings.Contains(p, "*") {
			return nil, nil, fmt.Errorf("no namespace matching %s has secrets; use -always to cover later ones", p)
		}
		if err := c.checkNamespaceExists(ctx, p); err != nil {
			return nil, nil, err
		}
		n, err := c.readSecrets(ctx, p)
		if err != nil {
			return nil, nil, err
		}
		namespaces = append(namespaces, n)
	}

	r.warnRemovedBefore(keys, namespaces)
	var errs []error
	for _, n := range namespaces {
		isNamed := slices.Contains(splitPatterns(pattern), n.name)
		if n.sharing.Managed && (isNamed || !containsAll(n.sharing.publicKeys(), keys)) {
			return nil, nil, n.errManaged("share", name, nil)
		}
		if !isNamed && (n.sharing.Managed || n.isSharedWith(keys)) {
			continue
		}
		list := uniqueStrings(n.effectiveList(r.own), keys)
		if err := n.checkList(list); err != nil && isNamed {
			return nil, nil, err
		} else if err != nil {
			skipped = append(skipped, err)
			continue
		}
		p, err := c.planReencryption(ctx, r, n, list, keys)
		if err != nil {
			return nil, nil, err
		}
		if len(n.list) == 0 {
			for _, key := range withoutStrings(list, slices.Concat(keys, r.own)) {
				p.notes = append(p.notes, fmt.Sprintf("%s, %s, becomes a recipient of %s",
					r.describe(key), r.originIn(alwaysRecipient, key), n.name))
			}
		}
		plans, errs = append(plans, p), append(errs, p.checkComplete())
	}
	return plans, skipped, errors.Join(errs...)
}

// isSharedWith reports whether public keys appear to be recipients of the namespace and all its
// secrets.
func (n secretNamespace) isSharedWith(keys []string) bool {
	return containsAll(n.list, keys) && !slices.ContainsFunc(n.secrets, func(s storedSecret) bool {
		if !s.label.exists() {
			return s.label.stanzas != len(n.list)
		}
		return len(s.label.missing(keys)) > 0
	})
}

// apply writes plans after confirmation.
func (c *shareCmd) apply(ctx context.Context, plans []reencryption, question string) error {
	if err := c.confirmReencryptions(ctx, plans, question); err != nil {
		return err
	}
	// Preview every write first, so that one rejected namespace leaves all of them unchanged.
	for _, p := range plans {
		for _, batch := range p.batches() {
			if _, err := c.preview(ctx, writeRequest{ns: p.name, changes: batch, ifMatch: &p.data.version}); err != nil {
				return fmt.Errorf("%s: %w", p.name, err)
			}
		}
	}
	for _, p := range plans {
		if len(p.values) == 0 {
			c.printResult(writeResult{})
		}
		if err := c.applyReencryption(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

// saveName stores public keys in the address book. Lack of permission is only a warning, because
// the secrets have already been shared.
func (c *shareCmd) saveName(ctx context.Context, book addressBook, name string, keys []string) error {
	_, err := c.submit(ctx, book.write(map[string][]string{name: keys}))
	if errors.Is(err, errForbidden) {
		warnf("the name %s was not saved, because your API key cannot write to %s", name, namesNamespace)
		return nil
	}
	return err
}

// listRecipients prints the recipients of the namespaces that match a pattern, and for * the rules.
func (c *shareCmd) listRecipients(ctx context.Context, pattern string) error {
	namespaces, err := c.findSecrets(ctx, pattern)
	if err != nil {
		return err
	}
	if len(namespaces) == 0 && validNamespace(pattern) {
		if n, _ := c.readSecrets(ctx, pattern); n.sharing.Managed {
			namespaces = append(namespaces, n)
		} else if err := c.checkNamespaceExists(ctx, pattern); isNotFound(err) {
			return err
		}
	}
	book, err := c.loadAddressBook(ctx)
	if err != nil {
		return err
	}
	own, _ := ownPublicKeys()
	owners := book.names()
	var rows strings.Builder
	var notes []string
	for _, n := range namespaces {
		if !n.hasRow() {
			continue
		}
		var names []string
		for _, r := range n.sharing.Recipients {
			name := cmp.Or(r.Name, owners[r.PublicKey], abbreviateKey(r.PublicKey))
			if slices.Contains(own, r.PublicKey) {
				name = "you"
			}
			names = append(names, name)
		}
		fmt.Fprintf(&rows, "%s\t%s\n", n.name, strings.Join(uniqueStrings(names), ", "))
		if notes = append(notes, n.sharing.rolloverNotes(n.name)...); n.listErr != nil {
			notes = append(notes, fmt.Sprintf("%s: %v", n.name, n.listErr))
		}
	}
	if rows.Len() > 0 {
		w := newTable("NAMESPACE\tRECIPIENTS")
		fmt.Fprint(w, rows.String())
		if err := w.Flush(); err != nil {
			return err
		}
	}
	if pattern == "*" {
		notes = append(notes, book.rolloverNotes("")...)
	}
	printNotes(uniqueStrings(notes))
	if err := c.warnUnlisted(ctx, pattern, namespaces); err != nil {
		return err
	}
	if len(namespaces) == 0 && (pattern != "*" || book.rules() == nil) {
		target := "PATTERN"
		if pattern != "*" {
			target = shellQuote(pattern)
		}
		warnf(`no recipients yet; add a sharing rule with "confman share -always %s NAME age1..."`, target)
	}
	if pattern != "*" {
		return nil
	}
	return printRules(book, namespaces)
}

// hasRow reports whether listRecipients prints the recipients of the namespace.
func (n secretNamespace) hasRow() bool {
	return n.sharing.Managed || len(n.list) > 0 || n.listErr != nil
}

// warnUnlisted reports where the rows of listRecipients differ from who can decrypt the secrets.
func (c *shareCmd) warnUnlisted(ctx context.Context, pattern string, namespaces []secretNamespace) error {
	secrets, err := c.loadAccess(ctx, pattern)
	byNamespace := map[string][]secretStatus{}
	for _, s := range secrets {
		byNamespace[s.Namespace] = append(byNamespace[s.Namespace], s)
	}
	for _, n := range namespaces {
		unlisted, missing := grouping{}, grouping{}
		var unlabelled []string
		known := sync.OnceValue(func() map[string]string { // by fingerprint; the server does not search this history
			keys := map[string]string{}
			for _, key := range n.history.publicKeys() {
				keys[fingerprintOf(key).String()] = key
			}
			return keys
		})
		for _, s := range byNamespace[n.name] {
			for i, a := range s.Access {
				if a.Abbreviation == "" && known()[a.Fingerprint] != "" {
					s.Access[i].Abbreviation = abbreviateKey(known()[a.Fingerprint])
				}
			}
			unlisted.add(describeAccess(s.Access, func(a access) bool { return a.isFormer() || a.CanDecrypt && !n.hasRow() }), s.Key)
			missing.add(describeAccess(s.Access, access.isMissing), s.Key)
			if s.has(codeUnchecked) {
				unlabelled = append(unlabelled, s.Key)
			}
		}
		delete(unlisted, "")
		delete(missing, "")
		printNotes(unlisted.lines(n.name + ": %s is not listed, but can decrypt %s"))
		printNotes(missing.lines(n.name + ": %s is a recipient, but cannot decrypt %s"))
		if unlabelled != nil {
			warnf("%s: others may be able to decrypt the secrets without a label: %s", n.name, joinKeys(unlabelled))
		}
	}
	return err
}

// checkNamespaceExists returns an error if a pattern without a wildcard names no readable namespace.
func (c *cli) checkNamespaceExists(ctx context.Context, pattern string) error {
	for _, ns := range splitPatterns(pattern) {
		if strings.Contains(ns, "*") {
			continue
		}
		if _, err := c.getVersion(ctx, reference{ns: ns}, preferLinearizable); err != nil {
			return err
		}
	}
	return nil
}

// withShareHint adds the next step to a decryption error. It suggests no command that grants access,
// because the user's public key may have been removed on purpose.
func withShareHint(ns string, err error) error {
	if err != errNotRecipient {
		return err
	}
	return fmt.Errorf(`%w; load another private key, or ask an admin for access to %s`, err, ns)
}

// "confman unshare" removes a recipient. It exits with 0 only if no current secret is encrypted to
// them and no scheduled revert will readmit them. Otherwise it does what it can and lists the rest.

// unshareCmd is "confman unshare".
type unshareCmd struct {
	*cli
	always bool
}

func (c *unshareCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.always, "always", false, "remove a sharing rule; without it, a PATTERN other than '*'\n"+
		"changes the recipient lists of namespaces that have no rule")
}

// A removal is the plan to remove one person.
type removal struct {
	name       string
	pattern    string
	keys       []string // their public keys
	everywhere bool     // the pattern is *
	plans      []reencryption
	names      map[string][]string // the public keys that remain under each affected name
	rules      *ruleIndex          // afterwards; nil if no rule changes
	cancel     []pendingRevert
	undone     []error              // what cannot be done
	refused    []string             // the namespaces that undone explains as a whole
	causes     map[[2]string]string // by namespace and key, why a secret cannot be re-encrypted

	// If the name's history was redacted, any public key that is not in identified may be theirs.
	isRedacted bool
	identified []string
}

func (c *unshareCmd) run(ctx context.Context, args []string) error {
	pattern, name := args[0], args[1]
	if err := checkPatterns(pattern); err != nil { // it would match nothing, as if there were nothing to remove
		return err
	}
	if isKeyAsName(name) {
		return errPrivateKeyAsName
	}
	c.comment = cmp.Or(c.comment, "not shared with "+name+" any more")
	if c.always {
		return c.removeRules(ctx, pattern, name)
	}
	// Read the reverts first, so that one that fires meanwhile is not missed by both reads.
	reverts, err := c.loadRevertedValues(ctx, pattern)
	if err != nil {
		return err
	}
	r, err := c.loadRoster(ctx)
	if err != nil {
		return err
	}
	namespaces, err := c.findSecrets(ctx, pattern)
	if err == nil {
		err = c.checkNamespaceExists(ctx, pattern)
	}
	if err != nil {
		return err
	}

	m := removal{name: name, pattern: pattern, everywhere: slices.Contains(splitPatterns(pattern), "*")}
	m.causes = map[[2]string]string{}
	var renamed []string
	m.keys, renamed = r.keysToRemove(name, namespaces)
	m.isRedacted = r.names.of(name).isRedacted()
	m.identified = slices.AppendSeq(slices.Concat(m.keys, r.own), maps.Keys(r.owners))
	m.reportRenamed(r, renamed, namespaces)
	c.reportUnnamed(ctx, r, &m, namespaces)
	if len(m.keys) == 0 && !m.isRedacted {
		return errors.Join(fmt.Errorf(`no public key for %s; use a name or an abbreviated key as "confman share" lists it`, name),
			errors.Join(m.undone...))
	}
	if m.everywhere {
		m.planNames(r)
	}
	for _, n := range namespaces {
		if err := c.planNamespace(ctx, r, &m, n); err != nil {
			return err
		}
	}
	m.planReverts(reverts)
	if len(m.plans)+len(m.names)+len(m.cancel) == 0 {
		return cmp.Or(errors.Join(append(m.undone, c.checkRemoved(ctx, m))...), fmt.Errorf("%s is not a recipient", name))
	}

	if len(m.names) > 0 {
		warnf("removing the public keys of %s from %s (%s)", name, namesNamespace, strings.Join(slices.Sorted(maps.Keys(m.names)), ", "))
	}
	for _, revert := range m.cancel {
		warnf("canceling the revert of revision %d in %s, which would readmit %s", revert.Revision, revert.Namespace, name)
	}
	question := fmt.Sprintf("stop sharing these secrets with %s?", cmp.Or(r.describeAll(m.keys), name))
	if err := c.confirmReencryptions(ctx, m.plans, question); err != nil {
		return err
	}
	return c.apply(ctx, m, r.book)
}

// isKeyArgument reports whether an argument of unshare is a public key, possibly abbreviated.
func isKeyArgument(name string) bool {
	suffix, isAbbreviated := strings.CutPrefix(name, "...")
	return isAbbreviated && len(suffix) >= abbreviatedKeyLen || len(splitRecipients(name)) == 1 && isPublicKey(name)
}

// keysToRemove returns the public keys that an argument of unshare identifies. A name includes its
// former keys, except those in renamed, which now belong to another name.
func (r roster) keysToRemove(name string, namespaces []secretNamespace) (keys, renamed []string) {
	if isKeyArgument(name) {
		suffix, isAbbreviated := strings.CutPrefix(name, "...")
		if !isAbbreviated {
			return splitRecipients(name), nil
		}
		known := slices.Concat(r.names.publicKeys(), r.book.allPublicKeys())
		for _, n := range namespaces {
			known = append(append(known, n.effectiveList(r.own)...), n.history.publicKeys()...)
		}
		return uniqueStrings(slices.DeleteFunc(known, func(key string) bool { return !strings.HasSuffix(key, suffix) })), nil
	}
	keys, former := r.book.publicKeys(name), r.names.ofOwner(name).publicKeys()
	for _, rule := range r.book.rules() {
		if rule.name == name {
			keys = uniqueStrings(keys, rule.keys)
		}
	}
	for _, n := range namespaces { // for a user who cannot read the rules
		for _, recipient := range n.sharing.Recipients {
			if recipient.Name == name && r.book == nil {
				keys = uniqueStrings(keys, []string{recipient.PublicKey})
			}
		}
	}
	for _, key := range withoutStrings(former, keys) {
		if r.owners[key] != "" {
			renamed = append(renamed, key)
		} else if name != alwaysRecipient {
			keys = append(keys, key)
		}
	}
	return keys, renamed
}

// reportRenamed records the person's former public keys that have another name. A writer of
// confman.names can have moved a key in either direction, so only the user can tell whose it is.
func (m *removal) reportRenamed(r roster, keys []string, namespaces []secretNamespace) {
	for _, key := range keys {
		hasAccess := slices.ContainsFunc(namespaces, func(n secretNamespace) bool {
			return slices.Contains(n.sharing.publicKeys(), key) || slices.ContainsFunc(n.secrets, func(s storedSecret) bool { return s.label.has(key) })
		})
		if m.name != alwaysRecipient && (m.everywhere || hasAccess) {
			m.undone = append(m.undone, fmt.Errorf(`not removing %s, a former public key of %s that is now listed as %s; `+
				`if it is still theirs, run "confman unshare %s %s"`,
				abbreviateKey(key), m.name, r.owners[key], shellQuote(m.pattern), shellQuote(abbreviateKey(key))))
		}
	}
}

// reportUnnamed names the remaining recipients that have no name, and who added them. One that the
// person added, or that was shared under their name, may well be theirs.
func (c *unshareCmd) reportUnnamed(ctx context.Context, r roster, m *removal, namespaces []secretNamespace) {
	if m.isRedacted { // reportSuspects covers all of them
		return
	}
	aliases := []string{strings.ToLower(m.name)}
	apiKeys, _ := c.listAPIKeys(ctx) // only an unrestricted admin may
	for _, k := range apiKeys {
		if strings.EqualFold(k.Name, m.name) {
			aliases = append(aliases, strings.ToLower(k.Principal))
		}
	}
	isTheirs := func(e event) bool {
		actor := strings.ToLower(e.Actor)
		user, _, _ := strings.Cut(actor, "@")
		return containsAny(aliases, []string{actor, user}) || strings.HasPrefix(strings.ToLower(e.Comment)+":", sharedWith+aliases[0]+":")
	}
	report := func(key string, o origin) {
		text := fmt.Sprintf("%s, %s, has no name", abbreviateKey(key), o)
		if isTheirs(o.addition) {
			m.undone = append(m.undone, fmt.Errorf(`%s, and was added by or for %s; run "confman unshare '*' %s", or give it a name in %s`,
				text, m.name, shellQuote(abbreviateKey(key)), namesNamespace))
		} else if len(m.keys) > 0 {
			warnf("%s and remains a recipient", text)
		}
	}

	always, _ := usableKeys(r.book.publicKeys(alwaysRecipient))
	for _, key := range withoutStrings(always, m.identified) {
		report(key, r.originIn(alwaysRecipient, key))
	}
	for _, n := range namespaces {
		if n.listErr != nil {
			warnf("%s: %v", n.name, n.listErr)
		}
		var unnamed []string
		for _, to := range n.sharing.Recipients {
			if to.Name == "" {
				unnamed = append(unnamed, to.PublicKey)
			}
		}
		if unnamed, _ = usableKeys(withoutStrings(unnamed, always)); len(unnamed) == 0 {
			continue
		}
		originOf := r.originsOf(n.name, n.history)
		for _, key := range withoutStrings(unnamed, slices.Concat(m.keys, r.own)) {
			report(key, originOf(key))
		}
	}
}

// suspects returns the public keys on a list that may be former keys of the person.
func (m *removal) suspects(keys []string) []string {
	if !m.isRedacted {
		return nil
	}
	return withoutStrings(keys, m.identified)
}

// isSuspect reports whether a label lists a public key that may be a former key of the person.
func (m *removal) isSuspect(l label) bool { return m.isRedacted && len(l.outside(m.identified)) > 0 }

// reportSuspects records the public keys on a list that may be former keys of the person.
func (m *removal) reportSuspects(where string, list []string) {
	for _, key := range m.suspects(list) {
		m.undone = append(m.undone, fmt.Errorf("%s: %s has no name and may belong to %s, whose former public keys were redacted; "+
			"unshare it, or give it a name in %s", where, abbreviateKey(key), m.name, namesNamespace))
	}
}

// planNamespace adds the change to one namespace, if it needs any.
func (c *unshareCmd) planNamespace(ctx context.Context, r roster, m *removal, n secretNamespace) error {
	list := n.effectiveList(r.own)
	m.reportSuspects(n.name, list)
	if n.sharing.Managed {
		return c.planManagedRemoval(ctx, r, m, n)
	}
	isListed := n.isListed(m.keys)
	remaining := withoutStrings(list, m.keys)
	if isListed && len(remaining) == 0 {
		m.undone = append(m.undone,
			fmt.Errorf("cannot remove the last recipient of %s; add another one first, or remove the secrets", n.name))
		m.refused = append(m.refused, n.name)
		return nil
	}
	p, err := c.planReencryption(ctx, r, n, remaining, nil)
	if err != nil {
		return err
	}

	isAffected := isListed
	var unverified []string
	for _, s := range n.secrets {
		switch {
		case p.left[s.Key] == nil: // a recipient who is not on the list may be the same person
			isAffected = isAffected || s.label.mayInclude(m.keys) || len(s.label.outside(list)) > 0 && n.listErr == nil
		case s.label.mayInclude(m.keys) || m.isSuspect(s.label): // checkRemoved reports it
			m.causes[[2]string{n.name, s.Key}] = p.left[s.Key].Error()
		case (isListed || m.everywhere) && !canDecrypt(s.Value):
			unverified = append(unverified, s.Key)
		}
	}
	wasListed := isListed || n.history.isRedacted() || containsAny(n.history.publicKeys(), m.keys)
	if unverified != nil && wasListed {
		m.undone = append(m.undone, fmt.Errorf("%s: %s may still decrypt %s: its label does not list them, but only a recipient can verify that",
			n.name, m.name, joinKeys(unverified)))
	}
	if isAffected {
		m.plans = append(m.plans, p)
	}
	return nil
}

// planManagedRemoval is planNamespace for a managed namespace, which only unshare '*' changes.
func (c *unshareCmd) planManagedRemoval(ctx context.Context, r roster, m *removal, n secretNamespace) error {
	isRecipient := containsAny(n.sharing.publicKeys(), m.keys)
	hasSecrets := slices.ContainsFunc(n.secrets, func(s storedSecret) bool { return s.label.mayInclude(m.keys) || m.isSuspect(s.label) })
	next := n.sharing
	switch {
	case !isRecipient && !hasSecrets && !(m.everywhere && n.isListed(m.keys)): // the list applies if the last rule is deleted
		return nil
	case isRecipient && m.rules == nil:
		m.undone = append(m.undone, n.errManaged("unshare", m.name, m.keys))
		m.refused = append(m.refused, n.name)
		return nil
	case isRecipient:
		next = m.rules.recipientsOf(n.name, "")
	case !m.everywhere:
		m.undone = append(m.undone, fmt.Errorf(`sharing rules decide the recipients of %s, and omit %s already; run "confman reseal %[1]s"`,
			n.name, m.name))
		m.refused = append(m.refused, n.name)
		return nil
	}
	p, err := c.planManaged(ctx, r, n, next)
	m.plans = append(m.plans, p)
	return err
}

// checkRemoved returns an error that lists the secrets which, according to the server, the person
// may still decrypt.
func (c *unshareCmd) checkRemoved(ctx context.Context, m removal) error {
	secrets, err := c.loadAccess(ctx, m.pattern)
	mayBeTheirs := func(a access) bool {
		return a.CanDecrypt && (a.Fingerprint == "" || a.isAmong(m.keys) || m.isRedacted && !a.isAmong(m.identified))
	}
	left := map[string]grouping{}
	for _, s := range secrets {
		if !s.has(codeUnchecked) && !slices.ContainsFunc(s.Access, mayBeTheirs) || slices.Contains(m.refused, s.Namespace) {
			continue
		}
		if left[s.Namespace] == nil {
			left[s.Namespace] = grouping{}
		}
		advice := fmt.Sprintf(`a recipient must run "confman reseal %s"`, s.Namespace)
		left[s.Namespace].add(cmp.Or(m.causes[[2]string{s.Namespace, s.Key}], advice), s.Key)
	}
	errs := []error{err}
	for _, ns := range slices.Sorted(maps.Keys(left)) {
		for _, line := range left[ns].lines("%[2]s: %[1]s") {
			errs = append(errs, fmt.Errorf("%s: %s may still decrypt %s", ns, m.name, line))
		}
	}
	return errors.Join(errs...)
}

// planNames removes the public keys from every entry of confman.names, including rules and "always".
func (m *removal) planNames(r roster) {
	if !r.user.caller().canEverywhere(reader) {
		m.undone = append(m.undone, errors.New("your API key cannot read every namespace; ask an unrestricted admin to repeat this"))
	}
	m.reportSuspects(namesNamespace+"/"+alwaysRecipient, r.book.publicKeys(alwaysRecipient))
	m.names = map[string][]string{}
	for name := range r.book {
		keys := r.book.publicKeys(name)
		if rest := withoutStrings(keys, m.keys); len(rest) < len(keys) {
			m.names[name] = rest
		}
	}
	rules := slices.DeleteFunc(slices.Sorted(maps.Keys(m.names)), func(key string) bool { return !decidesRecipients(key) })
	switch {
	case len(rules) == 0 || r.book.rules() == nil:
	case r.isUnrestrictedAdmin():
		m.rules = new(r.book.withLists(m.names).index())
	default:
		maps.DeleteFunc(m.names, func(key string, _ []string) bool { return decidesRecipients(key) })
		m.undone = append(m.undone, fmt.Errorf("only an unrestricted admin may remove the sharing rules %s", joinKeys(rules)))
	}
}

// A revertedValues holds what a scheduled revert may restore.
type revertedValues struct {
	pendingRevert
	// earlier maps each key that is still due to be reverted to its earlier values, newest first.
	// Usually the first is restored, but a revert skips values that were temporary themselves.
	earlier map[string][]*string
}

// loadRevertedValues returns the scheduled reverts in the namespaces that match a pattern.
func (c *cli) loadRevertedValues(ctx context.Context, pattern string) (all []revertedValues, err error) {
	reverts, err := c.listPendingReverts(ctx)
	if err != nil {
		return nil, err
	}
	for _, revert := range reverts {
		if !splitPatterns(pattern).match(revert.Namespace) {
			continue
		}
		values := revertedValues{revert, map[string][]*string{}}
		for _, key := range revert.Keys {
			events, err := c.loadListHistory(ctx, revert.Namespace, key)
			if err != nil {
				return nil, err
			}
			isOverwritten := len(events) > 0 && !slices.ContainsFunc(reverts, func(other pendingRevert) bool {
				return other.Revision == events[0].Revision
			})
			if isOverwritten {
				continue
			}
			values.earlier[key] = nil
			for _, e := range events {
				if e.Revision <= revert.Revision {
					values.earlier[key] = append(values.earlier[key], e.OldValue)
				}
			}
		}
		all = append(all, values)
	}
	return all, nil
}

// planReverts deals with the scheduled reverts that could readmit the person. A revert skips the
// keys that this removal changes. Otherwise it is canceled, but only if it does nothing else.
func (m *removal) planReverts(reverts []revertedValues) {
	for _, revert := range reverts {
		due, certain, possible := 0, 0, 0
		for key, values := range revert.earlier {
			if m.changes(revert.Namespace, key) {
				continue
			}
			due++
			readmits := func(value *string) bool { return m.isReadmittedBy(revert.Namespace, key, value) }
			switch i := slices.IndexFunc(values, readmits); {
			case i == 0:
				certain++
			case i > 0 || values == nil: // without values, the history has been trimmed
				possible++
			case values[0] == nil:
			case m.isSuspect(readLabel(*values[0])), isKeyList(revert.Namespace, key) && len(m.suspects(publicKeysIn(values[0]))) > 0:
				possible++
			}
		}
		switch {
		case certain+possible == 0:
		case certain == due:
			m.cancel = append(m.cancel, revert.pendingRevert)
		default:
			m.undone = append(m.undone, fmt.Errorf(`%s: the revert of revision %d at %s may readmit %s; `+
				`run "confman keep %[2]d", or "confman undo %[1]s %[2]d" and then this command again`,
				revert.Namespace, revert.Revision, revert.localTime(), m.name))
		}
	}
}

// changes reports whether the removal changes a key. A write of its current value does not.
func (m *removal) changes(ns, key string) bool {
	if _, ok := m.names[key]; ok && ns == namesNamespace {
		return true
	}
	return slices.ContainsFunc(m.plans, func(p reencryption) bool { return p.name == ns && p.changes(key) })
}

func (m *removal) isReadmittedBy(ns, key string, value *string) bool {
	if value != nil && isEncrypted(*value) {
		return readLabel(*value).mayInclude(m.keys)
	}
	return isKeyList(ns, key) && containsAny(publicKeysIn(value), m.keys)
}

// apply carries out a removal. A failure in one namespace does not stop the others.
func (c *unshareCmd) apply(ctx context.Context, m removal, book addressBook) error {
	errs := m.undone
	for _, revert := range m.cancel {
		if err := c.cancelRevert(ctx, fmt.Sprint(revert.Revision)); err != nil {
			errs = append(errs, fmt.Errorf("%s: cannot cancel the revert of revision %d: %w", revert.Namespace, revert.Revision, err))
		}
	}
	removeNames := func() {
		if _, err := c.writeSettings(ctx, book.write(m.names)); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", namesNamespace, err))
		}
	}
	if m.rules != nil { // first, because the leader checks the new secrets against the rules
		removeNames()
	}
	for _, p := range m.plans {
		errs = append(errs, c.applyReencryption(ctx, p))
	}
	if m.rules == nil && len(m.names) > 0 {
		removeNames()
	}
	errs = append(errs, c.checkRemoved(ctx, m))
	warnf(`%s may have kept these secrets, and can decrypt their old versions; rotate them ("confman secrets" lists them)`, m.name)
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%s is not completely removed:\n%w", m.name, err)
	}
	return nil
}

// warnStillRecipient mentions the secrets that the person with a name can decrypt, and their sharing
// rules. It is only a reminder, so it ignores errors.
func (c *cli) warnStillRecipient(ctx context.Context, name string) {
	book, _ := c.loadAddressBook(ctx)
	keys := book.publicKeys(name)
	var remaining, patterns []string
	for _, rule := range book.allRules() {
		if rule.name == name && rule.pattern != "*" {
			keys = uniqueStrings(keys, rule.keys)
		}
		if containsAny(rule.keys, keys) {
			patterns = append(patterns, rule.pattern)
		}
	}
	if len(keys) == 0 {
		return
	}
	secrets, _ := c.loadAccess(ctx, "*")
	readable := grouping{}
	for _, s := range secrets {
		isTheirs := slices.ContainsFunc(s.Access, func(a access) bool { return a.CanDecrypt && a.isAmong(keys) })
		if s.has(codeUnchecked) {
			l, _ := c.getRecipients(ctx, s.Namespace)
			isTheirs = containsAny(l.publicKeys(), keys)
		}
		if isTheirs {
			readable.add(s.Namespace, s.Key)
		}
	}
	if len(readable) > 0 {
		remaining = append(remaining, "can still decrypt secrets in "+truncate(strings.Join(readable.lines("%s (%s)"), ", "), 1000))
	}
	if patterns != nil {
		remaining = append(remaining, "still has sharing rules for "+joinKeys(uniqueStrings(patterns)))
	}
	if remaining != nil {
		warnf(`%s %s; run "confman unshare '*' %s"`, name, strings.Join(remaining, ", and "), shellArgs(name))
	}
}
