// "confman unshare" removes a recipient. It exits with 0 only if no current secret is encrypted to
// them and no scheduled revert will readmit them. Otherwise it does what it can and lists the rest.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// unshareCmd is "confman unshare".
type unshareCmd struct{ *cli }

// A removal is the plan to remove one person.
type removal struct {
	name       string
	keys       []string // their public keys
	everywhere bool     // the pattern is *
	plans      []reencryption
	names      map[string]*string // the patch for confman.names
	cancel     []pendingRevert
	undone     []error // what cannot be done

	// If the name's history was redacted, any public key that is not in identified may be theirs.
	isRedacted bool
	identified []string
}

func (c *unshareCmd) run(ctx context.Context, args []string) error {
	pattern, name := args[0], args[1]
	if strings.ContainsAny(pattern, "@,") { // it would match nothing, as if there were nothing to remove
		return fmt.Errorf("expected one namespace or a pattern such as 'shop-*', not %q", truncate(pattern, 100))
	}
	if strings.Contains(name, "AGE-SECRET-KEY-") {
		return errPrivateKeyAsName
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
	if err == nil && len(namespaces) == 0 {
		err = c.checkNamespaceExists(ctx, pattern)
	}
	if err != nil {
		return err
	}

	m := removal{name: name, everywhere: pattern == "*", isRedacted: r.names.of(name).isRedacted()}
	if m.keys, err = c.keysToRemove(ctx, r, name, namespaces); err != nil {
		return err
	}
	m.identified = slices.Concat(m.keys, r.own)
	for name := range r.book {
		if isPersonalName(name) {
			m.identified = append(m.identified, r.book.publicKeys(name)...)
		}
	}
	if len(m.keys) == 0 && !m.isRedacted {
		return fmt.Errorf(`no public key for %s; use a name or an abbreviated key as "confman share" lists it`, name)
	}
	for _, n := range namespaces {
		if err := c.planNamespace(ctx, r, &m, n); err != nil {
			return err
		}
	}
	if m.everywhere {
		m.planNames(r)
	}
	m.planReverts(reverts)
	if len(m.plans)+len(m.names)+len(m.cancel) == 0 {
		return cmp.Or(errors.Join(m.undone...), fmt.Errorf("%s is not a recipient", name))
	}

	c.comment = cmp.Or(c.comment, "not shared with "+name+" any more")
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
	return c.apply(ctx, m)
}

// keysToRemove returns the public keys that an argument of unshare identifies. A name includes its
// former keys, unless they now belong to another name.
func (c *unshareCmd) keysToRemove(ctx context.Context, r roster, name string, namespaces []secretNamespace) ([]string, error) {
	if recipients, err := parseRecipients(name); err == nil && len(recipients) == 1 {
		return splitRecipients(name), nil
	}
	if suffix, ok := strings.CutPrefix(name, "..."); ok && len(suffix) >= abbreviatedKeyLen {
		known := r.names.publicKeys()
		for name := range r.book {
			known = uniqueStrings(known, r.book.publicKeys(name))
		}
		for _, n := range namespaces {
			history, err := c.loadListHistory(ctx, n.name, recipientsKey)
			if err != nil {
				return nil, err
			}
			known = uniqueStrings(known, n.effectiveList(r), history.publicKeys())
		}
		return slices.DeleteFunc(known, func(key string) bool { return !strings.HasSuffix(key, suffix) }), nil
	}
	keys := r.book.publicKeys(name)
	for _, key := range withoutStrings(r.names.of(name).publicKeys(), keys) {
		if owner := r.book.nameOf(key); owner != "" {
			warnf("not removing %s, a former public key of %s that is now listed as %s", abbreviateKey(key), name, owner)
		} else if name != alwaysRecipient {
			keys = append(keys, key)
		}
	}
	return keys, nil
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
	list := n.effectiveList(r)
	m.reportSuspects(n.name, list)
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
		return nil
	}
	for _, s := range n.secrets {
		if s.label.isForeign(n.name) {
			warnf("%s", foreignSecretNote(n.name, s.Key, s.label))
		}
	}
	return nil
}

// planNames removes the public keys from every entry of confman.names, including "always".
func (m *removal) planNames(r roster) {
	grants := r.user.Grants
	if grants == nil { // an older node
		grants = []grant{r.user.grant}
	}
	if !(caller{grants: grants}).canEverywhere(reader) {
		m.undone = append(m.undone, errors.New("your API key cannot read every namespace; ask an unrestricted admin to repeat this"))
	}
	m.reportSuspects(namesNamespace+"/"+alwaysRecipient, r.book.publicKeys(alwaysRecipient))
	m.names = map[string]*string{}
	for name := range r.book {
		keys := r.book.publicKeys(name)
		switch rest := withoutStrings(keys, m.keys); {
		case len(rest) == len(keys):
		case len(rest) == 0:
			m.names[name] = nil
		default:
			m.names[name] = new(strings.Join(rest, " "))
		}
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
func (c *unshareCmd) loadRevertedValues(ctx context.Context, pattern string) (all []revertedValues, err error) {
	reverts, err := c.listPendingReverts(ctx)
	if err != nil {
		return nil, err
	}
	for _, revert := range reverts {
		if !matchWildcard(pattern, revert.Namespace) {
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
func (c *unshareCmd) apply(ctx context.Context, m removal) error {
	errs := m.undone
	for _, revert := range m.cancel {
		if err := c.cancelRevert(ctx, fmt.Sprint(revert.Revision)); err != nil {
			errs = append(errs, fmt.Errorf("%s: cannot cancel the revert of revision %d: %w", revert.Namespace, revert.Revision, err))
		}
	}
	for _, p := range m.plans {
		errs = append(errs, c.applyReencryption(ctx, p))
	}
	if len(m.names) > 0 {
		if _, err := c.submit(ctx, writeRequest{ns: namesNamespace, patch: m.names}); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", namesNamespace, err))
		}
	}
	warnf("%s may have kept these secrets and can still decrypt their old versions in the history; rotate them", m.name)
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
		list := n.effectiveList(roster{book: book})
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
