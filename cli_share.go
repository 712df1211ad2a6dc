// The share and unshare commands list, add and remove the recipients of secrets. They change the
// AGE_RECIPIENTS of namespaces that have no sharing rules; cli_sharing.go changes the rules.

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
)

// shareCmd is "confman share".
type shareCmd struct {
	*cli
	always bool
}

func (c *shareCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.always, "always", false, "add a sharing rule, which the server enforces")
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
	plans, err := c.plan(ctx, r, pattern, name, keys)
	if err != nil {
		return err
	}
	if len(plans) == 0 {
		fmt.Printf("%s is already a recipient\n", name)
	} else if err := c.apply(ctx, plans, fmt.Sprintf("share these secrets with %s (public key %s)?", name, details)); err != nil {
		return err
	}
	var errs []error
	if stored := r.book.publicKeys(name); !containsAll(stored, keys) {
		if others := withoutStrings(stored, keys); len(others) > 0 {
			warnf(`%s has other public keys, which gain nothing: %s; if one is lost, run "confman unshare '*' %s"`,
				name, r.describeAll(others), abbreviateKey(others[0]))
		}
		errs = append(errs, c.saveName(ctx, r.book, name, uniqueStrings(stored, keys)))
	}
	for _, p := range plans {
		errs = append(errs, p.leftError())
	}
	return errors.Join(errs...)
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
		return "", fmt.Errorf(`no public key for %s; ask them to run "confman -keygen age", then run "confman share %s %[1]s age1..."`,
			name, target)
	}
	var described []string
	for _, key := range keys {
		o := r.originIn(name, key)
		if c.yes && !c.isTrusted(ctx, r, o.addition.Actor) {
			return "", fmt.Errorf(`public key %s was %s; ask %s for their public key and run "confman share %s %[3]s age1..."`,
				abbreviateKey(key), o, name, target)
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
// any of their secrets cannot be decrypted.
func (c *shareCmd) plan(ctx context.Context, r roster, pattern, name string, keys []string) (plans []reencryption, err error) {
	namespaces, err := c.findSecrets(ctx, pattern)
	if err != nil {
		return nil, err
	}
	for _, p := range splitPatterns(pattern) {
		if slices.ContainsFunc(namespaces, func(n secretNamespace) bool { return matchWildcard(p, n.name) }) {
			continue
		}
		if strings.Contains(p, "*") {
			return nil, fmt.Errorf("no namespace matching %s has secrets; use -always to cover later ones", p)
		}
		if err := c.checkNamespaceExists(ctx, p); err != nil {
			return nil, err
		}
		n, err := c.readSecrets(ctx, p)
		if err != nil {
			return nil, err
		}
		namespaces = append(namespaces, n)
	}

	var errs []error
	for _, n := range namespaces {
		isNamed := slices.Contains(splitPatterns(pattern), n.name)
		if n.sharing.Managed && (isNamed || !containsAll(n.sharing.publicKeys(), keys)) {
			return nil, n.errManaged("share", name, nil)
		}
		if !isNamed && (n.sharing.Managed || n.isSharedWith(keys)) {
			continue
		}
		list := uniqueStrings(n.effectiveList(r.own), keys)
		if err := checkRecipientList(strings.Join(list, " ")); err != nil {
			return nil, fmt.Errorf("nothing was changed in %s: %w", n.name, err)
		}
		p, err := c.planReencryption(ctx, r, n, list, keys)
		if err != nil {
			return nil, err
		}
		if len(n.list) == 0 {
			for _, key := range withoutStrings(list, slices.Concat(keys, r.own)) {
				p.notes = append(p.notes, fmt.Sprintf("%s, %s, becomes a recipient of %s",
					r.describe(key), r.originIn(alwaysRecipient, key), n.name))
			}
		}
		plans, errs = append(plans, p), append(errs, p.checkComplete())
	}
	return plans, errors.Join(errs...)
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
	var rows string
	for _, n := range namespaces {
		var names []string
		for _, r := range n.sharing.Recipients {
			name := cmp.Or(r.Name, book.nameOf(r.PublicKey), abbreviateKey(r.PublicKey))
			if slices.Contains(own, r.PublicKey) {
				name = "you"
			}
			names = append(names, name)
		}
		if n.sharing.Managed || len(n.list) > 0 {
			rows += fmt.Sprintf("%s\t%s\n", n.name, strings.Join(uniqueStrings(names), ", "))
		}
	}
	if rows != "" {
		w := newTable("NAMESPACE\tRECIPIENTS")
		fmt.Fprint(w, rows)
		if err := w.Flush(); err != nil {
			return err
		}
	}
	if len(namespaces) == 0 && (pattern != "*" || book.rules() == nil) {
		ns := pattern
		if !validNamespace(ns) {
			ns = "NS"
		}
		warnf(`no recipients yet; run "confman set %s -secret KEY" to store the first secret`, ns)
	}
	if pattern != "*" {
		return nil
	}
	return printRules(book, namespaces)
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

// withShareHint adds to a decryption error the command with which a recipient can grant access. In
// an interactive session it first generates a private key if the user has none.
func withShareHint(ns string, err error) error {
	own, keyErr := ownPublicKeys()
	if keyErr == nil && err != errNotRecipient { // sharing would not help
		return err
	}
	if keyErr != nil && isInteractive() && !inContainer() {
		if _, err := ensureIdentity(); err != nil {
			return err
		}
		own, keyErr = ownPublicKeys()
	}
	if keyErr != nil {
		return err
	}
	return fmt.Errorf("%w; ask a recipient (under sharing rules, an unrestricted admin, with -always) to run: "+
		"confman share %s YOUR-NAME %s", errNotRecipient, ns, own[0])
}

// "confman unshare" removes a recipient. It exits with 0 only if no current secret is encrypted to
// them and no scheduled revert will readmit them. Otherwise it does what it can and lists the rest.

// unshareCmd is "confman unshare".
type unshareCmd struct {
	*cli
	always bool
}

func (c *unshareCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.always, "always", false, "remove a sharing rule")
}

// A removal is the plan to remove one person.
type removal struct {
	name       string
	keys       []string // their public keys
	everywhere bool     // the pattern is *
	plans      []reencryption
	names      map[string][]string // the public keys that remain under each affected name
	rules      addressBook         // confman.names afterwards; nil if no rule changes
	cancel     []pendingRevert
	undone     []error // what cannot be done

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

	m := removal{name: name, everywhere: slices.Contains(splitPatterns(pattern), "*"), isRedacted: r.names.of(name).isRedacted()}
	m.keys = r.keysToRemove(name, namespaces)
	m.identified = slices.Concat(m.keys, r.own)
	m.identified = slices.AppendSeq(m.identified, maps.Keys(r.book.names()))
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
		return cmp.Or(errors.Join(m.undone...), fmt.Errorf("%s is not a recipient", name))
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

// keysToRemove returns the public keys that an argument of unshare identifies. A name includes its
// former keys, unless they now belong to another name.
func (r roster) keysToRemove(name string, namespaces []secretNamespace) []string {
	if recipients, err := parseRecipients(name); err == nil && len(recipients) == 1 {
		return splitRecipients(name)
	}
	if suffix, ok := strings.CutPrefix(name, "..."); ok && len(suffix) >= abbreviatedKeyLen {
		known := uniqueStrings(r.names.publicKeys(), r.book.allPublicKeys())
		for _, n := range namespaces {
			known = uniqueStrings(known, n.effectiveList(r.own), n.history.publicKeys())
		}
		return slices.DeleteFunc(known, func(key string) bool { return !strings.HasSuffix(key, suffix) })
	}
	keys, former := r.book.publicKeys(name), r.names.of(name).publicKeys()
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
		if owner := r.book.nameOf(key); owner != "" {
			warnf("not removing %s, a former public key of %s that is now listed as %s", abbreviateKey(key), name, owner)
		} else if name != alwaysRecipient {
			keys = append(keys, key)
		}
	}
	return keys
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
				text, m.name, abbreviateKey(key), namesNamespace))
		} else if len(m.keys) > 0 {
			warnf("%s and remains a recipient", text)
		}
	}

	always := r.book.publicKeys(alwaysRecipient)
	for _, key := range withoutStrings(always, m.identified) {
		report(key, r.originIn(alwaysRecipient, key))
	}
	for _, n := range namespaces {
		for _, recipient := range n.sharing.Recipients {
			key := recipient.PublicKey
			if recipient.Name != "" || slices.Contains(m.identified, key) || slices.Contains(always, key) {
				continue
			}
			report(key, r.originOf(key, n.name, n.history))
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
	isListed := containsAny(n.list, m.keys)
	remaining := withoutStrings(list, m.keys)
	if isListed && len(remaining) == 0 {
		m.undone = append(m.undone,
			fmt.Errorf("cannot remove the last recipient of %s; add another one first, or remove the secrets", n.name))
		return nil
	}
	p, err := c.planReencryption(ctx, r, n, remaining, nil)
	if err != nil {
		return err
	}

	isAffected := isListed
	left := grouping{}
	for _, s := range n.secrets {
		cause := p.left[s.Key]
		switch {
		case cause == nil: // a recipient who is not on the list may be the same person
			isAffected = isAffected || s.label.mayInclude(m.keys) || len(s.label.outside(list)) > 0
		case s.label.mayInclude(m.keys) || m.isSuspect(s.label):
			left.add(cause.Error(), s.Key)
		case (isListed || m.everywhere) && !canDecrypt(s.Value):
			left.add("its label does not list them, but only a recipient can verify that", s.Key)
		}
	}
	for _, line := range left.lines("%[2]s: %[1]s") {
		m.undone = append(m.undone, fmt.Errorf("%s: %s may still decrypt %s", n.name, m.name, line))
	}
	if isAffected {
		m.plans = append(m.plans, p)
	}
	return nil
}

// planManagedRemoval is planNamespace for a managed namespace, which only unshare '*' changes.
func (c *unshareCmd) planManagedRemoval(ctx context.Context, r roster, m *removal, n secretNamespace) error {
	isListed := containsAny(n.sharing.publicKeys(), m.keys)
	var theirs []string
	for _, s := range n.secrets {
		if s.label.mayInclude(m.keys) || m.isSuspect(s.label) {
			theirs = append(theirs, s.Key)
		}
	}
	next := n.sharing
	switch {
	case !isListed && len(theirs) == 0:
		return nil
	case isListed && m.rules == nil:
		m.undone = append(m.undone, n.errManaged("unshare", m.name, m.keys))
		return nil
	case isListed:
		next = m.rules.recipientsOf(n.name, "")
	case !m.everywhere:
		m.undone = append(m.undone, fmt.Errorf(`sharing rules decide the recipients of %s, and omit %s already; run "confman reseal %[1]s"`,
			n.name, m.name))
		return nil
	}
	p, err := c.planManaged(ctx, r, n, next)
	theirs = slices.DeleteFunc(theirs, func(key string) bool { return p.left[key] == nil })
	if len(theirs) > 0 {
		m.undone = append(m.undone, fmt.Errorf(`%s: %s may still decrypt %s; a recipient must run "confman reseal %[1]s"`,
			n.name, m.name, joinKeys(theirs)))
	}
	m.plans = append(m.plans, p)
	return err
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
		m.rules = r.book.withLists(m.names)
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

// changes reports whether the removal writes a key.
func (m *removal) changes(ns, key string) bool {
	if _, ok := m.names[key]; ok && ns == namesNamespace {
		return true
	}
	return slices.ContainsFunc(m.plans, func(p reencryption) bool { return p.name == ns && p.values[key] != "" })
}

func (m *removal) isReadmittedBy(ns, key string, value *string) bool {
	if value != nil && isEncrypted(*value) {
		return readLabel(*value).mayInclude(m.keys)
	}
	return isKeyList(ns, key) && containsAny(publicKeysIn(value), m.keys)
}

// isKeyList reports whether a setting holds public keys.
func isKeyList(ns, key string) bool { return key == recipientsKey || ns == namesNamespace }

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
	warnf(`%s may have kept these secrets, and can decrypt their old versions; rotate them ("confman secrets" lists them)`, m.name)
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%s is not completely removed:\n%w", m.name, err)
	}
	return nil
}

// warnStillRecipient mentions the secrets that the person with a name can decrypt. It is only a
// reminder, so it ignores errors.
func (c *cli) warnStillRecipient(ctx context.Context, name string) {
	book, _ := c.loadAddressBook(ctx)
	keys := book.publicKeys(name)
	if len(keys) == 0 {
		return
	}
	namespaces, _ := c.findSecrets(ctx, "*")
	readable := grouping{}
	for _, n := range namespaces {
		list := n.effectiveList(nil)
		for _, s := range n.secrets {
			if slices.ContainsFunc(keys, s.label.has) || !s.label.exists() && containsAny(list, keys) {
				readable.add(n.name, s.Key)
			}
		}
	}
	if len(readable) > 0 {
		warnf(`%s can still decrypt secrets in %s; run "confman unshare '*' %s"`,
			name, truncate(strings.Join(readable.lines("%s (%s)"), ", "), 1000), shellQuote(name))
	}
}
