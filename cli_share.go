// confman share lists who can open the secrets of namespaces, and lets somebody open them. confman unshare does the opposite. People and servers have
// names in the namespace confman.names: its settings are lists of public keys, such as ana=age1.... What counts is AGE_RECIPIENTS of each namespace.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// addressBook are the settings of confman.names, by name.
type addressBook map[string]entry

// publicKeys returns the public keys of a name.
func (p addressBook) publicKeys(name string) []string { return splitRecipients(p[name].Value) }

// displayName returns the name that a public key has, or its end.
func (p addressBook) displayName(public string) string {
	for _, name := range slices.Sorted(maps.Keys(p)) {
		if name != alwaysRecipient && slices.Contains(p.publicKeys(name), public) {
			return name
		}
	}
	return abbreviateKey(public)
}

func abbreviateKey(public string) string { return "..." + public[max(0, len(public)-8):] }

// loadAddressBook returns who has a name. Somebody who may not read the names sees none.
func (c *cli) loadAddressBook(ctx context.Context) (addressBook, error) {
	entries, err := collect(listEntries[entry](ctx, &c.apiClient, reference{ns: namesNamespace}, linearizable))
	if err != nil && !isNotFound(err) && !errors.Is(err, errForbidden) {
		return nil, err
	}
	all := addressBook{}
	for _, e := range entries {
		all[e.Key] = e
	}
	return all, nil
}

// findRecipientLists returns the public keys in AGE_RECIPIENTS of each namespace that a pattern names, which may have one star. Some of these may have secrets
// that an undo has brought back, and that are sealed for others.
func (c *cli) findRecipientLists(ctx context.Context, pattern string) (lists map[string][]string, areOld map[string]bool, err error) {
	begin, end, hasStar := strings.Cut(pattern, "*")
	isMeant := func(ns string) bool {
		return ns == pattern || hasStar && len(ns) >= len(begin+end) && strings.HasPrefix(ns, begin) && strings.HasSuffix(ns, end)
	}
	lists, areOld = map[string][]string{}, map[string]bool{}
	for e, err := range c.searchEntries(ctx, recipientsKey, linearizable) {
		if err != nil {
			return nil, nil, err
		}
		if e.Key == recipientsKey && isMeant(e.Namespace) {
			lists[e.Namespace] = splitRecipients(e.Value)
		}
	}
	for e, err := range c.searchEntries(ctx, redactedValue, linearizable) {
		if err != nil {
			return nil, nil, err
		}
		if list := lists[e.Namespace]; list != nil && isEncrypted(e.Value) && countRecipients(e.Value) != len(uniqueStrings(list)) {
			areOld[e.Namespace] = true
		}
	}
	return lists, areOld, nil
}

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

// run lets somebody open the secrets of namespaces, or lists who can.
func (c *shareCmd) run(ctx context.Context, args []string) error {
	if len(args) < 2 {
		return c.listRecipients(ctx, append(args, "*")[0])
	}
	pattern, name, given := args[0], args[1], args[2:]
	all, err := c.loadAddressBook(ctx)
	if err != nil {
		return err
	}
	keys := uniqueStrings(all.publicKeys(name), given)
	if len(keys) == 0 {
		if _, err := c.fetchKeys(ctx, reference{ns: pattern}, preferLinearizable); isNotFound(err) && !strings.Contains(pattern, "*") {
			return err
		}
		return fmt.Errorf("no public key of %s is known; who it is calls confman -keygen age, and you confman share %s %s and what that prints", name,
			shellQuote(pattern), name)
	}

	lists, areOld, err := c.findRecipientLists(ctx, pattern)
	if err != nil {
		return err
	}
	hasStar := strings.Contains(pattern, "*")
	if len(lists) == 0 && hasStar {
		return fmt.Errorf("no namespace %s has secrets", pattern)
	}
	if len(lists) == 0 {
		if _, err := c.fetchKeys(ctx, reference{ns: pattern}, preferLinearizable); err != nil { // there is no such namespace
			return err
		}
		own, _ := ownPublicKeys()
		lists[pattern] = uniqueStrings(own, all.publicKeys(alwaysRecipient))
	}
	for ns, list := range lists {
		isKnown := !slices.ContainsFunc(keys, func(key string) bool { return !slices.Contains(list, key) })
		lists[ns] = uniqueStrings(list, keys)
		if isKnown && hasStar && !areOld[ns] { // whoever names one namespace may know better
			delete(lists, ns)
		}
	}
	c.comment = cmp.Or(c.comment, "shared with "+name)
	question := fmt.Sprintf("let %s open them, whose key ends with %s%s?", name, abbreviateKey(keys[len(keys)-1]), all.provenance(name, given))
	if len(lists) == 0 {
		fmt.Printf("%s can open them already\n", name)
	} else if err := c.reshare(ctx, lists, question); err != nil {
		return err
	}
	if len(given) == 0 || slices.Equal(keys, all.publicKeys(name)) {
		return nil
	}
	return c.saveName(ctx, name, keys)
}

// provenance says who has stored the keys of a name, and when. For a new key it is "".
func (p addressBook) provenance(name string, given []string) string {
	e, isThere := p[name]
	if len(given) > 0 || !isThere {
		return ""
	}
	at, _ := time.Parse(time.RFC3339, e.UpdatedAt)
	return fmt.Sprintf(" and was stored by %s %s", e.UpdatedBy, formatAge(time.Since(at)))
}

// saveName stores the public keys of a name. Who may not do that has shared the secrets all the same.
func (c *shareCmd) saveName(ctx context.Context, name string, keys []string) error {
	list := strings.Join(keys, " ")
	_, err := c.submit(ctx, writeRequest{ns: namesNamespace, patch: map[string]*string{name: &list}})
	if errors.Is(err, errForbidden) {
		warnf("your API key may not change %s, so the key of %s has no name there", namesNamespace, name)
		return nil
	}
	return err
}

// withShareHint adds to the error about a secret that this user cannot open what a colleague has to type for him. On a terminal his private key is made for that.
func withShareHint(ns string, err error) error {
	own, missing := ownPublicKeys()
	if err != errNotRecipient && missing == nil { // nobody can open it
		return err
	}
	if missing != nil && isInteractive() && !inContainer() {
		if _, err := ensureIdentity(); err != nil {
			return err
		}
		own, missing = ownPublicKeys()
	}
	if missing != nil {
		return err
	}
	return fmt.Errorf("%w; a colleague who can open it types: confman share %s YOUR-NAME %s", errNotRecipient, ns, own[0])
}

// listRecipients prints who can open the secrets of namespaces.
func (c *shareCmd) listRecipients(ctx context.Context, pattern string) error {
	lists, _, err := c.findRecipientLists(ctx, pattern)
	if err != nil {
		return err
	}
	if len(lists) == 0 {
		ns := "NS"
		if validNamespace(pattern) {
			ns = pattern
			if _, err := c.fetchKeys(ctx, reference{ns: ns}, preferLinearizable); isNotFound(err) {
				return err
			}
		}
		warnf("nobody can open secrets there yet; confman set %s -secret KEY stores the first one", ns)
		return nil
	}
	all, err := c.loadAddressBook(ctx)
	if err != nil {
		return err
	}
	own, _ := ownPublicKeys()
	w := newTable("NAMESPACE\tWHO CAN OPEN ITS SECRETS")
	for _, ns := range slices.Sorted(maps.Keys(lists)) {
		var names []string
		for _, public := range lists[ns] {
			name := all.displayName(public)
			if slices.Contains(own, public) {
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

// run keeps somebody from opening the secrets of namespaces from now on, and lists those that he could read.
func (c *unshareCmd) run(ctx context.Context, args []string) error {
	pattern, name := args[0], args[1]
	all, err := c.loadAddressBook(ctx)
	if err != nil {
		return err
	}
	gone := all.publicKeys(name)
	lists, areOld, err := c.findRecipientLists(ctx, pattern)
	if err != nil {
		return err
	}
	if len(lists) == 0 && !strings.Contains(pattern, "*") {
		if _, err := c.fetchKeys(ctx, reference{ns: pattern}, preferLinearizable); err != nil { // there is no such namespace
			return err
		}
	}
	end, isEnd := strings.CutPrefix(name, "...") // as share lists a key without a name
	for _, public := range uniqueStrings(slices.Collect(maps.Values(lists))...) {
		if public == name || isEnd && strings.HasSuffix(public, end) {
			gone = append(gone, public)
		}
	}
	if len(gone) == 0 {
		return fmt.Errorf("no public key of %s is known; confman share lists who can open secrets, and in place of a name you can give the end of a key as it stands there", name)
	}

	var lost []string // namespaces whose secrets nobody could open any more
	for ns, list := range lists {
		stay := slices.DeleteFunc(slices.Clone(list), func(public string) bool { return slices.Contains(gone, public) })
		if len(stay) == 0 {
			lost = append(lost, ns)
		}
		lists[ns] = stay
		if len(stay) == len(list) && !areOld[ns] {
			delete(lists, ns)
		}
	}
	if lost != nil {
		slices.Sort(lost)
		return fmt.Errorf("nobody else can open the secrets of %s, so nothing was changed; share them with somebody first, or remove them", strings.Join(lost, ", "))
	}
	if len(lists) == 0 {
		return fmt.Errorf("%s is none of those who can open secrets there", name)
	}
	c.comment = cmp.Or(c.comment, "not shared with "+name+" any more")
	if err := c.reshare(ctx, lists, fmt.Sprintf("keep %s from opening them?", name)); err != nil {
		return err
	}
	warnf("%s may have kept these, and the history has their old values; change them where they are used", name)
	return nil
}

// reshare gives the secrets of namespaces other recipients. All secrets are opened before the first namespace changes, and each changes in one revision.
func (c *cli) reshare(ctx context.Context, lists map[string][]string, question string) error {
	own, _ := ownPublicKeys()
	isOwn := func(public string) bool { return slices.Contains(own, public) }
	var all []decryptedNamespace
	var faults []error
	for _, ns := range slices.Sorted(maps.Keys(lists)) {
		open, err := c.decryptNamespace(ctx, ns)
		if err != nil {
			faults = append(faults, err)
			continue
		}
		fmt.Printf("%s: %s\n", ns, cmp.Or(strings.Join(slices.Sorted(maps.Keys(open.secrets)), ", "), "no secrets yet"))
		if !slices.ContainsFunc(lists[ns], isOwn) {
			question = "you could not open those of " + ns + " any more yourself; " + question
		}
		all = append(all, open)
	}
	if faults != nil {
		return errors.Join(faults...)
	}
	if err := c.warnCanceledReverts(ctx, all); err != nil {
		return err
	}
	if err := c.confirm(question); err != nil {
		return err
	}

	// Preview every write first, so that one rejected namespace leaves all of them unchanged.
	var writes []writeRequest
	for _, open := range all {
		recipients, err := newRecipientSet(open.ns, lists[open.ns])
		if err != nil {
			return err
		}
		w := writeRequest{ns: open.ns, ifMatch: &open.version}
		if w.values, err = recipients.encryptAll(open.secrets); err != nil {
			return err
		}
		if _, err := c.preview(ctx, w); err != nil {
			return fmt.Errorf("%s: %w", w.ns, err)
		}
		writes = append(writes, w)
	}
	for _, w := range writes {
		done, err := c.submit(ctx, w)
		if err != nil {
			return fmt.Errorf("%s: %w", w.ns, err)
		}
		c.printResult(done)
	}
	return nil
}

// warnCanceledReverts says which changes will not take themselves back if the secrets of namespaces are sealed anew.
func (c *cli) warnCanceledReverts(ctx context.Context, all []decryptedNamespace) error {
	reverts, err := c.listPendingReverts(ctx)
	for _, r := range reverts {
		for _, open := range all {
			isSecret := func(key string) bool { _, ok := open.secrets[key]; return ok }
			if open.ns == r.Namespace && slices.ContainsFunc(r.Keys, isSecret) {
				warnf("change %d of %s was to take itself back at %s; its secrets stay if they are sealed anew now", r.Revision,
					r.Namespace, r.localTime())
			}
		}
	}
	return err
}
