// "confman share" and "confman unshare" list, add and remove the recipients of secrets. Access is
// determined by each namespace's AGE_RECIPIENTS; the namespace confman.names only gives names to
// public keys, as in ana=age1....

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

// shareCmd is "confman share".
type shareCmd struct{ *cli }

func (c *shareCmd) check(args []string) error {
	if len(args) < 2 {
		return c.rejectFlags("when listing recipients", "m", "message")
	}
	name, keys := args[1], args[2:]
	if strings.HasPrefix(name, "age1") {
		return errors.New("missing NAME before the public key")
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
	book, err := c.loadAddressBook(ctx)
	if err != nil {
		return err
	}
	keys := uniqueStrings(book.publicKeys(name), newKeys)
	if len(keys) == 0 {
		if err := c.checkNamespaceExists(ctx, pattern); isNotFound(err) {
			return err
		}
		return fmt.Errorf(`no public key for %s; ask them to run "confman -keygen age", then run "confman share %s %[1]s age1..."`,
			name, shellQuote(pattern))
	}

	lists, outdated, err := c.findRecipientLists(ctx, pattern)
	if err != nil {
		return err
	}
	isWildcard := strings.Contains(pattern, "*")
	if len(lists) == 0 {
		if isWildcard {
			return fmt.Errorf("no namespace matching %s has secrets", pattern)
		}
		if err := c.checkNamespaceExists(ctx, pattern); err != nil {
			return err
		}
		own, _ := ownPublicKeys()
		lists[pattern] = uniqueStrings(own, book.publicKeys(alwaysRecipient))
	}
	for ns, list := range lists {
		lists[ns] = uniqueStrings(list, keys)
		// Always re-encrypt a namespace that is named explicitly, because outdated is a heuristic.
		if isWildcard && containsAll(list, keys) && !outdated[ns] {
			delete(lists, ns)
		}
	}

	c.comment = cmp.Or(c.comment, "shared with "+name)
	keyDetails := abbreviateKey(keys[len(keys)-1])
	if len(newKeys) == 0 {
		keyDetails += ", stored by " + formatLastUpdate(book[name])
	}
	if len(lists) == 0 {
		fmt.Printf("%s is already a recipient\n", name)
	} else if err := c.reshare(ctx, lists, fmt.Sprintf("share these secrets with %s (public key %s)?", name, keyDetails)); err != nil {
		return err
	}
	if len(newKeys) == 0 || slices.Equal(keys, book.publicKeys(name)) {
		return nil
	}
	return c.saveName(ctx, name, keys)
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

// listRecipients prints the recipients of the namespaces that match a pattern.
func (c *shareCmd) listRecipients(ctx context.Context, pattern string) error {
	lists, _, err := c.findRecipientLists(ctx, pattern)
	if err != nil {
		return err
	}
	if len(lists) == 0 {
		if !validNamespace(pattern) {
			pattern = "NS"
		} else if err := c.checkNamespaceExists(ctx, pattern); isNotFound(err) {
			return err
		}
		warnf(`no recipients yet; run "confman set %s -secret KEY" to store the first secret`, pattern)
		return nil
	}
	book, err := c.loadAddressBook(ctx)
	if err != nil {
		return err
	}
	own, _ := ownPublicKeys()
	w := newTable("NAMESPACE\tRECIPIENTS")
	for _, ns := range slices.Sorted(maps.Keys(lists)) {
		var names []string
		for _, key := range lists[ns] {
			name := book.displayName(key)
			if slices.Contains(own, key) {
				name = "you"
			}
			names = append(names, name)
		}
		fmt.Fprintf(w, "%s\t%s\n", ns, strings.Join(uniqueStrings(names), ", "))
	}
	return w.Flush()
}

// unshareCmd is "confman unshare".
type unshareCmd struct{ *cli }

// run removes a recipient from the namespaces that match a pattern, and lists the secrets that the
// recipient could read.
func (c *unshareCmd) run(ctx context.Context, args []string) error {
	pattern, name := args[0], args[1]
	book, err := c.loadAddressBook(ctx)
	if err != nil {
		return err
	}
	lists, outdated, err := c.findRecipientLists(ctx, pattern)
	if err == nil && len(lists) == 0 {
		err = c.checkNamespaceExists(ctx, pattern)
	}
	if err != nil {
		return err
	}
	removed := book.publicKeys(name)
	suffix, isAbbreviated := strings.CutPrefix(name, "...") // see abbreviateKey
	for _, key := range slices.Concat(slices.Collect(maps.Values(lists))...) {
		if key == name || isAbbreviated && strings.HasSuffix(key, suffix) {
			removed = append(removed, key)
		}
	}
	if len(removed) == 0 {
		return fmt.Errorf(`no public key for %s; use a name or an abbreviated key as "confman share" lists it`, name)
	}

	var orphaned []string // namespaces that would have no recipient left
	for _, ns := range slices.Sorted(maps.Keys(lists)) {
		remaining := withoutStrings(lists[ns], removed)
		if len(remaining) == 0 {
			orphaned = append(orphaned, ns)
		}
		if len(remaining) == len(lists[ns]) && !outdated[ns] {
			delete(lists, ns)
		} else {
			lists[ns] = remaining
		}
	}
	if orphaned != nil {
		return fmt.Errorf("cannot remove the last recipient of %s; add another one first, or remove the secrets",
			strings.Join(orphaned, ", "))
	}
	if len(lists) == 0 {
		return fmt.Errorf("%s is not a recipient", name)
	}
	c.comment = cmp.Or(c.comment, "not shared with "+name+" any more")
	if err := c.reshare(ctx, lists, fmt.Sprintf("stop sharing these secrets with %s?", name)); err != nil {
		return err
	}
	warnf("%s may have kept these secrets and can still decrypt their old versions in the history; rotate them", name)
	return nil
}

// findRecipientLists returns the public keys in the AGE_RECIPIENTS of each namespace that matches a
// pattern. A namespace is outdated if a secret's number of recipients differs from its list, as can
// happen after an undo.
func (c *cli) findRecipientLists(ctx context.Context, pattern string) (lists map[string][]string, outdated map[string]bool, err error) {
	lists, outdated = map[string][]string{}, map[string]bool{}
	for e, err := range c.searchEntries(ctx, recipientsKey, linearizable) {
		if err != nil {
			return nil, nil, err
		}
		if e.Key == recipientsKey && matchWildcard(pattern, e.Namespace) {
			lists[e.Namespace] = splitRecipients(e.Value)
		}
	}
	for e, err := range c.searchEntries(ctx, redactedValue, linearizable) {
		if err != nil {
			return nil, nil, err
		}
		list := lists[e.Namespace]
		if list != nil && isEncrypted(e.Value) && countRecipients(e.Value) != len(uniqueStrings(list)) {
			outdated[e.Namespace] = true
		}
	}
	return lists, outdated, nil
}

// checkNamespaceExists returns an error if a pattern without a wildcard names no readable namespace.
func (c *cli) checkNamespaceExists(ctx context.Context, pattern string) error {
	if strings.Contains(pattern, "*") {
		return nil
	}
	_, err := c.listKeyNames(ctx, reference{ns: pattern}, preferLinearizable)
	return err
}

// reshare re-encrypts the secrets of namespaces to new lists of recipients, after confirmation. It
// decrypts everything before the first write, and changes each namespace in a single revision.
func (c *cli) reshare(ctx context.Context, lists map[string][]string, question string) error {
	own, _ := ownPublicKeys()
	var namespaces []decryptedNamespace
	var errs []error
	for _, ns := range slices.Sorted(maps.Keys(lists)) {
		d, err := c.decryptNamespace(ctx, ns)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		fmt.Printf("%s: %s\n", ns, cmp.Or(strings.Join(slices.Sorted(maps.Keys(d.secrets)), ", "), "no secrets yet"))
		if !containsAny(lists[ns], own) {
			question = "you will lose access to the secrets of " + ns + "; " + question
		}
		namespaces = append(namespaces, d)
	}
	if errs != nil {
		return errors.Join(errs...)
	}
	if err := c.warnCanceledReverts(ctx, namespaces...); err != nil {
		return err
	}
	if err := c.confirm(question); err != nil {
		return err
	}

	// Preview every write first, so that one rejected namespace leaves all of them unchanged.
	var writes []writeRequest
	for _, d := range namespaces {
		recipients, err := newRecipientSet(d.ns, lists[d.ns])
		if err != nil {
			return err
		}
		w := writeRequest{ns: d.ns, ifMatch: &d.version}
		if w.values, err = recipients.encryptAll(d.secrets); err != nil {
			return err
		}
		if _, err := c.preview(ctx, w); err != nil {
			return fmt.Errorf("%s: %w", w.ns, err)
		}
		writes = append(writes, w)
	}
	for _, w := range writes {
		result, err := c.submit(ctx, w)
		if err != nil {
			return fmt.Errorf("%s: %w", w.ns, err)
		}
		c.printResult(result)
	}
	return nil
}

// warnCanceledReverts warns about scheduled reverts that will skip a secret once it is re-encrypted.
func (c *cli) warnCanceledReverts(ctx context.Context, namespaces ...decryptedNamespace) error {
	reverts, err := c.listPendingReverts(ctx)
	for _, r := range reverts {
		for _, d := range namespaces {
			if d.ns == r.Namespace && containsAny(r.Keys, slices.Collect(maps.Keys(d.secrets))) {
				warnf("revision %d of %s reverts at %s, but re-encrypted secrets will not be reverted",
					r.Revision, r.Namespace, r.localTime())
			}
		}
	}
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

// An addressBook holds the entries of confman.names, by name.
type addressBook map[string]entry

// loadAddressBook returns the address book. It is empty if the API key cannot read it.
func (c *cli) loadAddressBook(ctx context.Context) (addressBook, error) {
	entries, err := collect(listEntries[entry](ctx, &c.apiClient, reference{ns: namesNamespace}, linearizable))
	if err != nil && !isNotFound(err) && !errors.Is(err, errForbidden) {
		return nil, err
	}
	book := addressBook{}
	for _, e := range entries {
		book[e.Key] = e
	}
	return book, nil
}

func (b addressBook) publicKeys(name string) []string { return splitRecipients(b[name].Value) }

// displayName returns the name of a public key, or the abbreviated key if it has none.
func (b addressBook) displayName(key string) string {
	for _, name := range slices.Sorted(maps.Keys(b)) {
		if name != alwaysRecipient && slices.Contains(b.publicKeys(name), key) {
			return name
		}
	}
	return abbreviateKey(key)
}

func abbreviateKey(key string) string { return "..." + key[max(0, len(key)-8):] }
