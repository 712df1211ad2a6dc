// "confman share" lists and adds the recipients of secrets. New values are encrypted to each
// namespace's AGE_RECIPIENTS; the namespace confman.names only gives names to public keys, as in
// ana=age1....

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// shareCmd is "confman share".
type shareCmd struct{ *cli }

var errPrivateKeyAsName = errors.New("NAME is a private key; use a name or a public key (age1...)")

func (c *shareCmd) check(args []string) error {
	if len(args) < 2 {
		return c.rejectFlags("when listing recipients", "m", "message")
	}
	name, keys := args[1], args[2:]
	if strings.HasPrefix(name, "age1") {
		return errors.New("missing NAME before the public key")
	}
	if strings.Contains(name, "AGE-SECRET-KEY-") {
		return errPrivateKeyAsName
	}
	if isReservedName(name) {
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
	plans, err := c.plan(ctx, r, pattern, keys)
	if err != nil {
		return err
	}

	c.comment = cmp.Or(c.comment, "shared with "+name)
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
		errs = append(errs, c.saveName(ctx, name, uniqueStrings(stored, keys)))
	}
	for _, p := range plans {
		errs = append(errs, p.leftError())
	}
	return errors.Join(errs...)
}

// vetStoredKeys describes the public keys that confman.names lists for a name, for the prompt. With
// -y nobody reads that, so it accepts only keys that the user or an unrestricted admin stored.
func (c *shareCmd) vetStoredKeys(ctx context.Context, r roster, pattern, name string) (details string, err error) {
	keys := r.book.publicKeys(name)
	if len(keys) == 0 {
		if err := c.checkNamespaceExists(ctx, pattern); isNotFound(err) {
			return "", err
		}
		return "", fmt.Errorf(`no public key for %s; ask them to run "confman -keygen age", then run "confman share %s %[1]s age1..."`,
			name, shellQuote(pattern))
	}
	var described []string
	for _, key := range keys {
		o := r.originIn(name, key)
		if c.yes && !r.isUser(o.addition.Actor) && !c.isUnrestrictedAdmin(ctx, o.addition.Actor) {
			return "", fmt.Errorf(`public key %s was %s; ask %s for their public key and run "confman share %s %[3]s age1..."`,
				abbreviateKey(key), o, name, shellQuote(pattern))
		}
		described = append(described, fmt.Sprintf("%s, %s", abbreviateKey(key), o))
	}
	details = strings.Join(described, "; ")
	if c.yes && len(keys) > 1 {
		warnf("%s has %d public keys: %s", name, len(keys), details)
	}
	return details, nil
}

// isUnrestrictedAdmin reports whether an actor has API keys, all of which may write everywhere. It
// is false if the user may not list API keys.
func (c *cli) isUnrestrictedAdmin(ctx context.Context, actor string) bool {
	keys, _ := c.listAPIKeys(ctx)
	keys = slices.DeleteFunc(keys, func(k keyInfo) bool { return k.Principal != actor })
	return actor != "" && len(keys) > 0 && !slices.ContainsFunc(keys, func(k keyInfo) bool {
		return k.MatchedKeys != nil || !(caller{grants: k.grants()}).canEverywhere(admin)
	})
}

// plan returns the changes that add public keys to the namespaces that match a pattern. It fails if
// any of their secrets cannot be decrypted.
func (c *shareCmd) plan(ctx context.Context, r roster, pattern string, keys []string) (plans []reencryption, err error) {
	namespaces, err := c.findSecrets(ctx, pattern)
	if err != nil {
		return nil, err
	}
	isWildcard := strings.Contains(pattern, "*")
	if len(namespaces) == 0 {
		if isWildcard {
			return nil, fmt.Errorf("no namespace matching %s has secrets", pattern)
		}
		if err := c.checkNamespaceExists(ctx, pattern); err != nil {
			return nil, err
		}
		n, err := c.loadSecrets(ctx, pattern)
		if err != nil {
			return nil, err
		}
		namespaces = append(namespaces, n)
	}

	var errs []error
	for _, n := range namespaces {
		if isWildcard && n.isSharedWith(keys) {
			continue
		}
		list := uniqueStrings(n.effectiveList(r), keys)
		if err := checkRecipients(map[string]string{recipientsKey: strings.Join(list, " ")}); err != nil {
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
		return slices.ContainsFunc(keys, func(key string) bool { return !s.label.has(key) })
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
			if _, err := c.preview(ctx, writeRequest{ns: p.name, values: batch, ifMatch: &p.version}); err != nil {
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
func (c *shareCmd) saveName(ctx context.Context, name string, keys []string) error {
	list := strings.Join(keys, " ")
	_, err := c.submit(ctx, writeRequest{ns: namesNamespace, patch: map[string]*string{name: &list}})
	if errors.Is(err, errForbidden) {
		warnf("the name %s was not saved, because your API key cannot write to %s", name, namesNamespace)
		return nil
	}
	return err
}

// listRecipients prints the recipients of the namespaces that match a pattern, and warns about
// secrets that have different ones.
func (c *shareCmd) listRecipients(ctx context.Context, pattern string) error {
	namespaces, err := c.findSecrets(ctx, pattern)
	if err != nil {
		return err
	}
	if len(namespaces) == 0 {
		if !validNamespace(pattern) {
			pattern = "NS"
		} else if err := c.checkNamespaceExists(ctx, pattern); isNotFound(err) {
			return err
		}
		warnf(`no recipients yet; run "confman set %s -secret KEY" to store the first secret`, pattern)
		return nil
	}
	r, err := c.loadRoster(ctx)
	if err != nil {
		return err
	}
	var rows string
	for _, n := range namespaces {
		var names []string
		for _, key := range n.list {
			name := cmp.Or(r.book.nameOf(key), abbreviateKey(key))
			if slices.Contains(r.own, key) {
				name = "you"
			}
			names = append(names, name)
		}
		if names != nil {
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
	for _, n := range namespaces {
		if err := c.warnDifferences(ctx, r, n); err != nil {
			return err
		}
	}
	return nil
}

// warnDifferences reports where the labels of a namespace's secrets differ from its list.
func (c *shareCmd) warnDifferences(ctx context.Context, r roster, n secretNamespace) error {
	history, err := c.loadListHistory(ctx, n.name, recipientsKey)
	if err != nil {
		return err
	}
	differences := grouping{}
	for _, s := range n.secrets {
		switch {
		case !s.label.exists():
			warnf("%s", unlabelledNote(s.entry))
			continue
		case s.label.isForeign(n.name):
			warnf("%s", foreignSecretNote(n.name, s.Key, s.label))
		}
		missing, outside := slices.DeleteFunc(slices.Clone(n.list), s.label.has), s.label.outside(n.list)
		name := s.Key
		if len(missing)+len(outside) > 0 && !canDecrypt(s.Value) {
			name += " (unverified)"
		}
		for _, key := range missing {
			differences.add(fmt.Sprintf("%s, %s, cannot", r.describe(key), r.originOf(key, n.name, history)), name)
		}
		if len(outside) > 0 {
			differences.add(r.describeFingerprints(outside, history)+", not on the list, can", name)
		}
	}
	printNotes(differences.lines(n.name + ": %s decrypt %s"))
	return nil
}

// checkNamespaceExists returns an error if a pattern without a wildcard names no readable namespace.
func (c *cli) checkNamespaceExists(ctx context.Context, pattern string) error {
	if strings.Contains(pattern, "*") {
		return nil
	}
	_, err := c.listKeyNames(ctx, reference{ns: pattern}, preferLinearizable)
	return err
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
	return fmt.Errorf("%w; ask a recipient to run: confman share %s YOUR-NAME %s", errNotRecipient, ns, own[0])
}
