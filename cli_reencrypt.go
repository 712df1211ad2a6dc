// Re-encryption, as share, unshare and reseal perform it. A secret keeps those of its recorded
// recipients who are still on its namespace's list, and gains only the ones that the command names.
// A secret that is labelled for another namespace is never re-encrypted.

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

// A storedSecret is an encrypted entry with its unverified label.
type storedSecret struct {
	entry
	label label
}

// A secretNamespace holds the secrets and the recipient list of a namespace.
type secretNamespace struct {
	name    string
	version namespaceVersion // not newer than the other fields
	list    []string         // empty if there is no AGE_RECIPIENTS
	secrets []storedSecret   // sorted by key
}

// loadSecrets reads the secrets of a namespace. A missing namespace is treated as empty.
func (c *cli) loadSecrets(ctx context.Context, ns string) (n secretNamespace, err error) {
	n.name = ns
	_, n.version, err = c.getNamespace(ctx, ns)
	if isNotFound(err) {
		return secretNamespace{name: ns}, nil
	}
	if err != nil {
		return n, err
	}
	for e, err := range listEntries[entry](ctx, &c.apiClient, reference{ns: ns}, linearizable) {
		switch {
		case err != nil:
			return n, err
		case e.Key == recipientsKey:
			n.list = uniqueStrings(splitRecipients(e.Value))
		case isEncrypted(e.Value):
			n.secrets = append(n.secrets, storedSecret{e, readLabel(e.Value)})
		}
	}
	return n, nil
}

// findSecrets returns the readable namespaces that match a pattern and have secrets or a recipient
// list, sorted by name.
func (c *cli) findSecrets(ctx context.Context, pattern string) (found []secretNamespace, err error) {
	names := map[string]bool{}
	for _, text := range []string{recipientsKey, redactedValue} {
		for e, err := range c.searchEntries(ctx, text, linearizable) {
			if err != nil {
				return nil, err
			}
			if (e.Key == recipientsKey || isEncrypted(e.Value)) && matchWildcard(pattern, e.Namespace) {
				names[e.Namespace] = true
			}
		}
	}
	for _, ns := range slices.Sorted(maps.Keys(names)) {
		n, err := c.loadSecrets(ctx, ns)
		if err != nil {
			return nil, err
		}
		found = append(found, n)
	}
	return found, nil
}

// effectiveList returns the recipient list. For a namespace without one, such as after PUT ?seal,
// it returns the user and "always", without public keys that none of its secrets is encrypted to.
func (n secretNamespace) effectiveList(r roster) []string {
	if len(n.list) > 0 {
		return n.list
	}
	always := r.book.publicKeys(alwaysRecipient)
	if len(n.secrets) > 0 {
		always = slices.DeleteFunc(always, func(key string) bool {
			return !slices.ContainsFunc(n.secrets, func(s storedSecret) bool { return s.label.mayInclude([]string{key}) })
		})
	}
	return uniqueStrings(r.own, always)
}

// A reencryption is the planned change to one namespace.
type reencryption struct {
	secretNamespace
	values      map[string]string   // the new ciphertexts, and AGE_RECIPIENTS if it changes
	gains       map[string][]string // by public key, the secrets that it may not have had access to
	left        map[string]error    // by key, the secrets that cannot be re-encrypted
	notes       []string
	losesAccess bool // the user is no longer a recipient of some secret
}

var (
	errForeignSecret = errors.New("it is labelled for another namespace")
	errLastRecipient = errors.New("it would have no recipient left")
	errRedactedList  = errors.New("it has no label, and its recipient list was redacted")
)

// planReencryption re-encrypts the secrets of a namespace in memory. list becomes its recipient
// list, and each secret gains the public keys in add, which must be on that list.
func (c *cli) planReencryption(ctx context.Context, r roster, n secretNamespace, list, add []string) (reencryption, error) {
	p := reencryption{secretNamespace: n, values: map[string]string{}, gains: map[string][]string{}, left: map[string]error{}}
	if !slices.Equal(list, n.list) && len(list) > 0 {
		p.values[recipientsKey] = strings.Join(list, " ")
	}
	history, err := c.loadListHistory(ctx, n.name, recipientsKey)
	if err != nil {
		return p, err
	}
	omitted, dropped := grouping{}, grouping{}
	for _, s := range n.secrets {
		if s.label.isForeign(n.name) {
			p.left[s.Key] = errForeignSecret
			p.notes = append(p.notes, "not re-encrypted: "+foreignSecretNote(n.name, s.Key, s.label))
			continue
		}
		plaintext, err := decryptSecret(s.Value) // which also verifies the label
		if err != nil {
			p.left[s.Key] = withShareHint(n.name, err)
			continue
		}
		recorded, err := c.recordedRecipients(ctx, r, s, list, history)
		switch {
		case err == errRedactedList && len(add) > 0 && !containsAll(slices.Concat(add, r.own), list):
			// Sharing must not lock out the other recipients. Only a removal is worth that.
			p.left[s.Key] = fmt.Errorf(`%w; run "confman reseal %s" first`, err, n.name)
			continue
		case err == errRedactedList:
			p.notes = append(p.notes, fmt.Sprintf("the recipients of %s in %s are unknown: %v", s.Key, n.name, err))
		case err != nil:
			return p, err
		}
		keys := slices.DeleteFunc(slices.Clone(list), func(key string) bool {
			return !slices.Contains(recorded, key) && !slices.Contains(add, key)
		})
		if len(keys) == 0 {
			p.left[s.Key] = errLastRecipient
			continue
		}
		recipients, err := parseRecipients(strings.Join(keys, " "))
		if err == nil {
			p.values[s.Key], err = encryptSecret(recipients, n.name, cmp.Or(s.label.typ, s.Type), plaintext)
		}
		if err != nil {
			delete(p.values, s.Key)
			p.left[s.Key] = err
			continue
		}

		p.losesAccess = p.losesAccess || !containsAny(keys, r.own)
		if !s.label.exists() {
			p.notes = append(p.notes, unlabelledNote(s.entry)+"; it will be encrypted to "+r.describeAll(keys))
			if !r.isUser(s.UpdatedBy) { // a writer can store it again after changing the list
				recorded = nil
			}
		}
		for _, key := range withoutStrings(keys, slices.Concat(recorded, r.own)) {
			p.gains[key] = append(p.gains[key], s.Key)
		}
		if missing := withoutStrings(list, keys); len(missing) > 0 {
			omitted.add(r.describeAll(missing), s.Key)
		}
		if outside := s.label.outside(slices.Concat(n.list, list)); len(outside) > 0 {
			dropped.add(r.describeFingerprints(outside, history), s.Key)
		}
	}
	p.notes = slices.Concat(p.notes,
		omitted.lines(n.name+`: %s is on the list but does not get %s; run "confman reseal `+n.name+`" to review that`),
		dropped.lines(n.name+": %s is not on the list and loses access to %s"))
	return p, nil
}

// recordedRecipients returns the public keys on a list that a decrypted secret is encrypted to. For
// a secret without a label it relies on the history, or else on the list. If the history was
// redacted, it returns only the user's public keys, and errRedactedList.
func (c *cli) recordedRecipients(ctx context.Context, r roster, s storedSecret, list []string, history listHistory) ([]string, error) {
	if s.label.exists() {
		return slices.DeleteFunc(slices.Clone(list), func(key string) bool { return !s.label.has(key) }), nil
	}
	presumed, err := c.presumedRecipients(ctx, s.entry)
	switch isGone := errors.Is(err, errGone); {
	case isGone && (history.isRedacted() || r.names.of(alwaysRecipient).isRedacted()):
		return r.own, errRedactedList
	case isGone: // trimmed, but the remaining events still show who was added later
		presumed = slices.DeleteFunc(slices.Clone(list), func(key string) bool { return history.addition(key).Revision > s.Revision })
	case presumed == nil:
		return list, err
	}
	return uniqueStrings(presumed, r.own), nil
}

// secretKeys returns the keys of the secrets that p re-encrypts.
func (p reencryption) secretKeys() []string {
	return withoutStrings(slices.Sorted(maps.Keys(p.values)), []string{recipientsKey})
}

// checkComplete returns an error unless p covers every secret that belongs to the namespace.
func (p reencryption) checkComplete() error {
	failures := decryptErrors{}
	for _, key := range slices.Sorted(maps.Keys(p.left)) {
		switch err := p.left[key]; {
		case errors.Is(err, errRedactedList):
			return fmt.Errorf("nothing was changed in %s: cannot re-encrypt %s: %w", p.name, key, err)
		case err != errForeignSecret:
			failures.add(key, err)
		}
	}
	if err := failures.err(); err != nil {
		return fmt.Errorf("nothing was changed in %s: %w", p.name, err)
	}
	return nil
}

// leftError returns an error if p leaves any secret unchanged.
func (p reencryption) leftError() error {
	if len(p.left) == 0 {
		return nil
	}
	return fmt.Errorf("%s: not re-encrypted: %s", p.name, strings.Join(slices.Sorted(maps.Keys(p.left)), ", "))
}

// confirmReencryptions previews plans and asks for confirmation.
func (c *cli) confirmReencryptions(ctx context.Context, plans []reencryption, question string) error {
	for _, p := range plans {
		if keys := p.secretKeys(); len(keys) > 0 || len(p.secrets) == 0 {
			fmt.Fprintf(safeStdout, "%s: %s\n", p.name, cmp.Or(strings.Join(keys, ", "), "no secrets yet"))
		}
		printNotes(p.notes)
		if p.losesAccess {
			question = "you will lose access to the secrets of " + p.name + "; " + question
		}
	}
	if err := c.warnCanceledReverts(ctx, plans...); err != nil {
		return err
	}
	return c.confirm(question)
}

// warnCanceledReverts warns about scheduled reverts that will skip a key once plans have changed it.
func (c *cli) warnCanceledReverts(ctx context.Context, plans ...reencryption) error {
	reverts, err := c.listPendingReverts(ctx)
	for _, r := range reverts {
		for _, p := range plans {
			keys := slices.DeleteFunc(slices.Clone(r.Keys), func(key string) bool { return p.values[key] == "" })
			if p.name == r.Namespace && len(keys) > 0 {
				warnf("revision %d of %s reverts at %s, but %s will not be reverted after this change",
					r.Revision, r.Namespace, r.localTime(), strings.Join(keys, ", "))
			}
		}
	}
	return err
}

// batches splits the change into writes that the server accepts. The first has the recipient list.
func (p reencryption) batches() (batches []map[string]string) {
	const maxBatchSize = 1 << 20
	size := 0
	for _, key := range append([]string{recipientsKey}, p.secretKeys()...) {
		value, ok := p.values[key]
		if !ok {
			continue
		}
		n := len(p.name) + len(key) + len(value)
		if size += n; size > maxBatchSize || batches == nil {
			batches, size = append(batches, map[string]string{}), n
		}
		batches[len(batches)-1][key] = value
	}
	return batches
}

// applyReencryption writes a plan, in one revision unless it is too large.
func (c *cli) applyReencryption(ctx context.Context, p reencryption) error {
	for _, batch := range p.batches() {
		result, err := c.submit(ctx, writeRequest{ns: p.name, values: batch, ifMatch: &p.version})
		if errors.Is(err, errPrecondition) {
			return fmt.Errorf("%s changed before all its secrets were re-encrypted; run the command again", p.name)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		p.version = result.version
		c.printResult(result)
	}
	return nil
}
