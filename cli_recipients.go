// Who the recipients of secrets are, and who added them. Writers control recipient lists and
// confman.names, so commands name every public key that gains access, with its origin according to
// the audit log.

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

// isReservedName reports whether a name would read as the user or as an abbreviated key.
func isReservedName(name string) bool {
	return strings.EqualFold(name, "you") || strings.HasPrefix(name, "...")
}

// isPersonalName reports whether an entry of confman.names may be shown as a public key's owner.
func isPersonalName(name string) bool { return name != alwaysRecipient && !isReservedName(name) }

// nameOf returns the name of a public key, or "" if it has none.
func (b addressBook) nameOf(key string) string {
	for _, name := range slices.Sorted(maps.Keys(b)) {
		if isPersonalName(name) && slices.Contains(b.publicKeys(name), key) {
			return name
		}
	}
	return ""
}

const abbreviatedKeyLen = 8

func abbreviateKey(key string) string { return "..." + key[max(0, len(key)-abbreviatedKeyLen):] }

// A listHistory holds the changes to lists of public keys, newest first.
type listHistory []event

// loadListHistory returns the changes to a key, or to all keys of a namespace. It is empty if the
// API key cannot read them.
func (c *cli) loadListHistory(ctx context.Context, ns, key string) (listHistory, error) {
	events, err := collect(listEvents[event](ctx, &c.apiClient, auditQuery{ns: ns, key: key, pageSize: "1000"}))
	if isNotFound(err) || errors.Is(err, errForbidden) {
		return nil, nil
	}
	return slices.DeleteFunc(events, func(e event) bool { return e.Action == actionRedact }), err
}

// isRedacted reports whether some of the lists' past values have been removed.
func (h listHistory) isRedacted() bool {
	return slices.ContainsFunc(h, func(e event) bool { return e.Redacted.Revision != 0 })
}

// publicKeysIn returns the public keys in a value of the audit log. A redacted value has none.
func publicKeysIn(value *string) []string {
	if value == nil || *value == redactionPlaceholder {
		return nil
	}
	return splitRecipients(*value)
}

// publicKeys returns every public key that the lists have ever held.
func (h listHistory) publicKeys() (keys []string) {
	for _, e := range h {
		keys = uniqueStrings(keys, publicKeysIn(e.NewValue), publicKeysIn(e.OldValue))
	}
	return keys
}

// of returns the changes to one list.
func (h listHistory) of(name string) listHistory {
	return slices.DeleteFunc(slices.Clone(h), func(e event) bool { return e.Key != name })
}

// addition returns the change that last added a public key, or a zero event if it was trimmed or
// redacted. The last author of a list is no substitute: every edit carries over what others added.
func (h listHistory) addition(key string) event {
	for _, e := range h {
		if e.Redacted.Revision != 0 {
			break
		}
		if slices.Contains(publicKeysIn(e.NewValue), key) && !slices.Contains(publicKeysIn(e.OldValue), key) {
			return e
		}
	}
	return event{}
}

// A roster identifies the user and the owners of public keys, including those who were removed.
type roster struct {
	user  identity
	own   []string // the user's public keys
	book  addressBook
	names listHistory // of confman.names
}

func (c *cli) loadRoster(ctx context.Context) (r roster, err error) {
	r.own, _ = ownPublicKeys()
	if r.user, err = c.whoami(ctx); err != nil {
		return r, err
	}
	if r.book, err = c.loadAddressBook(ctx); err != nil {
		return r, err
	}
	r.names, err = c.loadListHistory(ctx, namesNamespace, "")
	return r, err
}

// isUser reports whether the user is the given actor of the audit log.
func (r roster) isUser(actor string) bool { return actor != "" && actor == r.user.Actor }

// describe returns a public key's current or former name. It always includes the abbreviated key,
// because a writer of confman.names can give a key any name.
func (r roster) describe(key string) string {
	if slices.Contains(r.own, key) {
		return "you"
	}
	name := r.book.nameOf(key)
	for _, e := range r.names {
		if name == "" && isPersonalName(e.Key) && slices.Contains(publicKeysIn(e.OldValue), key) {
			name = e.Key
		}
	}
	if name == "" {
		return abbreviateKey(key)
	}
	return fmt.Sprintf("%s (%s)", name, abbreviateKey(key))
}

func (r roster) describeAll(keys []string) string {
	var names []string
	for _, key := range keys {
		names = append(names, r.describe(key))
	}
	return strings.Join(uniqueStrings(names), ", ")
}

// describeFingerprints is like describeAll. It looks for the public keys in the history of
// confman.names and of a recipient list.
func (r roster) describeFingerprints(fingerprints []keyFingerprint, list listHistory) string {
	known := slices.Concat(r.own, r.names.publicKeys(), list.publicKeys())
	for name := range r.book {
		known = append(known, r.book.publicKeys(name)...)
	}
	byFingerprint := map[keyFingerprint]string{}
	for _, key := range known {
		byFingerprint[fingerprintOf(key)] = key
	}
	var names []string
	for _, f := range fingerprints {
		name := fmt.Sprintf("an unknown public key (fingerprint %x)", f[:4])
		if key, ok := byFingerprint[f]; ok {
			name = r.describe(key)
		}
		names = append(names, name)
	}
	return strings.Join(uniqueStrings(names), ", ")
}

// An origin tells how a public key came to be a recipient.
type origin struct {
	list     string // where it is listed
	addition event
}

func (o origin) String() string {
	if o.addition.Actor == "" {
		return "listed in " + o.list + " by an unknown author"
	}
	at, _ := time.Parse(time.RFC3339, o.addition.Timestamp)
	return fmt.Sprintf("added to %s by %s %s", o.list, o.addition.Actor, formatAge(time.Since(at)))
}

// originIn returns the origin of a public key under a name in confman.names.
func (r roster) originIn(name, key string) origin {
	return origin{namesNamespace + "/" + name, r.names.of(name).addition(key)}
}

// originOf returns the origin of a recipient of ns. list is the history of its AGE_RECIPIENTS.
func (r roster) originOf(key, ns string, list listHistory) origin {
	isListed := len(list) > 0 && slices.Contains(publicKeysIn(list[0].NewValue), key)
	if !isListed && slices.Contains(r.book.publicKeys(alwaysRecipient), key) {
		return r.originIn(alwaysRecipient, key)
	}
	if !isListed {
		return origin{list: ns}
	}
	return origin{ns, list.addition(key)}
}

// A grouping collects the names of secrets under what there is to report about them.
type grouping map[string][]string

func (g grouping) add(text, name string) { g[text] = append(g[text], name) }

// lines returns one line per text, formatted from the text and its names.
func (g grouping) lines(format string) (lines []string) {
	for _, text := range slices.Sorted(maps.Keys(g)) {
		lines = append(lines, fmt.Sprintf(format, text, truncate(strings.Join(slices.Sorted(slices.Values(g[text])), ", "), 500)))
	}
	return lines
}

// warnNewRecipients names the recipients of new values that the labels of the previous secrets
// lack, and who added them. previous holds an entry for each value, which is zero if there is no
// previous one. listNS is the namespace whose list the recipients come from.
func (c *cli) warnNewRecipients(ctx context.Context, keys []string, listNS string, previous map[string]entry) error {
	own, _ := ownPublicKeys()
	if keys = withoutStrings(keys, own); len(keys) == 0 || len(previous) == 0 {
		return nil
	}
	r, err := c.loadRoster(ctx)
	if err != nil {
		return err
	}
	list, err := c.loadListHistory(ctx, listNS, recipientsKey)
	if err != nil {
		return err
	}
	origins := map[string]origin{}
	for _, key := range keys {
		origins[key] = r.originOf(key, listNS, list)
	}

	gains := grouping{}
	for name, e := range previous {
		l := readLabel(e.Value)
		// Another writer may have planted the previous secret, with a label that lists their key.
		isTrusted := l.ns == e.Namespace && r.isUser(e.UpdatedBy) && canDecrypt(e.Value)
		for _, key := range keys {
			if o := origins[key]; !l.has(key) || !isTrusted && !r.isUser(o.addition.Actor) {
				gains.add(fmt.Sprintf("%s, %s,", r.describe(key), o), name)
			}
		}
	}
	printNotes(gains.lines("%s can decrypt %s"))
	return nil
}

func canDecrypt(secret string) bool {
	_, err := decryptSecret(secret)
	return err == nil
}

// warnSetRecipients is warnNewRecipients for the plaintexts of a file.
func (c *cli) warnSetRecipients(ctx context.Context, to recipientSet, file encryptedFile, plaintexts map[string]string) error {
	keys := to.publicKeys()
	if list, ok := file.values[recipientsKey]; ok { // warnRecipientChange reports what the file adds
		keys = withoutStrings(keys, withoutStrings(splitRecipients(list), splitRecipients(file.existing[recipientsKey])))
	}
	stored, err := c.entriesOf(ctx, reference{ns: to.ns})
	if err != nil {
		return err
	}
	byValue := map[string]entry{} // a name in a file may differ from its key
	for _, e := range stored {
		byValue[e.Value] = e
	}
	previous := map[string]entry{}
	for name := range plaintexts {
		previous[name] = byValue[file.existing[name]]
	}
	return c.warnNewRecipients(ctx, keys, to.ns, previous)
}

// entriesOf returns the entries of a namespace by key. A missing namespace is treated as empty.
func (c *cli) entriesOf(ctx context.Context, ref reference) (map[string]entry, error) {
	entries := map[string]entry{}
	for e, err := range listEntries[entry](ctx, &c.apiClient, ref, linearizable) {
		if isNotFound(err) {
			break
		}
		if err != nil {
			return nil, err
		}
		entries[e.Key] = e
	}
	return entries, nil
}

// storedList returns the public keys in a setting, or nil if it does not exist or is forbidden.
func (c *cli) storedList(ctx context.Context, ref reference, key string) ([]string, error) {
	e, err := c.getEntry(ctx, ref, key)
	if isNotFound(err) || errors.Is(err, errForbidden) {
		return nil, nil
	}
	return uniqueStrings(splitRecipients(e.Value)), err
}

// presumedRecipients returns the likely recipients of a secret without a label: those of its
// namespace when it was stored. It returns nil if there were none, and errGone if that part of the
// history has been trimmed or redacted.
func (c *cli) presumedRecipients(ctx context.Context, e entry) ([]string, error) {
	then := fmt.Sprint(e.Revision)
	list, err := c.storedList(ctx, reference{e.Namespace, then}, recipientsKey)
	if list != nil || err != nil {
		return list, err
	}
	return c.storedList(ctx, reference{namesNamespace, then}, alwaysRecipient)
}

// warnReadmitted names the people to whom a copy or a rollback gives access by bringing back a list
// of public keys, or a ciphertext that is encrypted to someone who is not a recipient.
func (c *cli) warnReadmitted(ctx context.Context, w writeRequest, changes []difference) error {
	var lists, secrets []difference
	for _, d := range changes {
		switch {
		case d.To == nil || w.patch[d.Key] != nil: // deleted, or supplied by this client
		case isEncrypted(d.To.Value):
			secrets = append(secrets, d)
		case isKeyList(w.ns, d.Key):
			lists = append(lists, d)
		}
	}
	if lists == nil && secrets == nil {
		return nil
	}
	r, err := c.loadRoster(ctx)
	if err != nil {
		return err
	}
	current, err := c.storedList(ctx, reference{ns: w.ns}, recipientsKey)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(changes, isRecipientList); i >= 0 && changes[i].To != nil {
		current = splitRecipients(changes[i].To.Value)
	}
	if current == nil {
		current = r.book.publicKeys(alwaysRecipient)
	}
	current = append(current, r.own...)
	for _, d := range lists {
		added := splitRecipients(d.To.Value)
		if d.From != nil {
			added = withoutStrings(added, splitRecipients(d.From.Value))
		}
		if len(added) > 0 {
			warnf("this adds %s to %s/%s", r.describeAll(added), w.ns, d.Key)
		}
	}
	if secrets == nil {
		return nil
	}

	source := cmp.Or(w.from.ns, w.ns)
	history, err := c.loadListHistory(ctx, source, recipientsKey)
	if err != nil {
		return err
	}
	readmitted := grouping{}
	for _, d := range secrets {
		l := readLabel(d.To.Value)
		if l.exists() {
			if outside := l.outside(current); len(outside) > 0 {
				readmitted.add(r.describeFingerprints(outside, history)+" can", d.Key)
			}
			continue
		}
		// Without a label, any former recipient is a candidate.
		former := slices.Concat(history, r.names.of(alwaysRecipient))
		if outside := withoutStrings(former.publicKeys(), current); len(outside) > 0 {
			readmitted.add(r.describeAll(outside)+" may be able to", d.Key)
		}
		if former.isRedacted() {
			readmitted.add("someone on a redacted recipient list may be able to", d.Key)
		}
	}
	printNotes(readmitted.lines("%s decrypt %s after this change, without being a recipient of " + w.ns))
	return nil
}

// foreignSecretNote explains that a secret is in a namespace other than the one in its label.
func foreignSecretNote(ns, key string, l label) string {
	return fmt.Sprintf(`%s in %s is labelled for %s; if it belongs here, have a recipient run "confman copy %[3]s %[2]s %[4]s"`,
		key, ns, l.ns, shellQuote(key))
}

// foreignSecretNotes returns a note for each secret among values that belongs to another namespace.
func foreignSecretNotes(ns string, values map[string]string) (notes []string) {
	for key, value := range values {
		if !isEncrypted(value) {
			continue
		}
		if l := readLabel(value); l.isForeign(ns) {
			notes = append(notes, foreignSecretNote(ns, key, l))
		}
	}
	slices.Sort(notes)
	return notes
}

// unlabelledNote explains that a secret has no label, and who stored it.
func unlabelledNote(e entry) string {
	return fmt.Sprintf("%s in %s has no label and was stored by %s; only rotating it fully protects it",
		e.Key, e.Namespace, formatLastUpdate(e))
}
