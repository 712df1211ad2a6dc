// Who the recipients of secrets are, and who added them. Writers control recipient lists and
// confman.names, so commands name every public key that gains access, with its origin according to
// the audit log. The second half of the file re-encrypts secrets.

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

// loadAddressBook returns the address book. It is empty if the API key cannot read it.
func (c *cli) loadAddressBook(ctx context.Context) (addressBook, error) {
	names, err := c.readNamespace(ctx, reference{ns: namesNamespace}, readOptions{level: linearizable, missingOK: true})
	if errors.Is(err, errForbidden) {
		return nil, nil
	}
	return names.entries, err
}

// write returns the write that stores lists of public keys by name, and deletes the names whose list
// is empty. It requires that those names are still as they are in b.
func (b addressBook) write(lists map[string][]string) writeRequest {
	w := writeRequest{ns: namesNamespace, ifRevisions: map[string]uint64{}}
	for name, keys := range lists {
		ch := change{Key: name}
		if len(keys) > 0 {
			ch.Value, ch.Type = new(strings.Join(keys, " ")), "string"
		}
		w.changes, w.ifRevisions[name] = append(w.changes, ch), b[name].Revision
	}
	return w
}

// withLists returns a copy of b after the write of lists.
func (b addressBook) withLists(lists map[string][]string) addressBook {
	return b.with(b.write(lists).changes)
}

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

// publicKeys returns every public key that the lists have ever held.
func (h listHistory) publicKeys() (keys []string) {
	for _, e := range h {
		keys = append(append(keys, publicKeysIn(e.NewValue)...), publicKeysIn(e.OldValue)...)
	}
	return uniqueStrings(keys)
}

// of returns the changes to one list.
func (h listHistory) of(name string) listHistory {
	return h.where(func(key string) bool { return key == name })
}

// ofOwner returns the changes to a name, and to the sharing rules for it.
func (h listHistory) ofOwner(name string) listHistory {
	return h.where(func(key string) bool { return ownerName(key) == name })
}

func (h listHistory) where(selected func(key string) bool) (events listHistory) {
	for i := range h {
		if selected(h[i].Key) {
			events = append(events, h[i])
		}
	}
	return events
}

// additions returns, by public key, the change that last added it. It omits those that were trimmed
// or redacted. The last author of a list is no substitute: every edit carries over what others added.
func (h listHistory) additions() map[string]*event {
	added := map[string]*event{}
	for i, e := range h {
		if e.Redacted.Revision != 0 {
			break
		}
		for _, key := range withoutStrings(publicKeysIn(e.NewValue), publicKeysIn(e.OldValue)) {
			added[key] = cmp.Or(added[key], &h[i])
		}
	}
	return added
}

// addition returns the change that last added a public key, or a zero event.
func (h listHistory) addition(key string) event { return *cmp.Or(h.additions()[key], &event{}) }

// removal returns the last change that removed a public key from a list which still lacks it, or a
// zero event.
func (h listHistory) removal(key string) event {
	isListed := map[string]bool{} // by list, after the event
	for _, e := range h {
		if slices.Contains(publicKeysIn(e.NewValue), key) {
			isListed[e.Key] = true
		}
		if !isListed[e.Key] && slices.Contains(publicKeysIn(e.OldValue), key) {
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

	owners       map[string]string         // book.names()
	formerOwners map[string]string         // the last name that each public key lost
	known        map[keyFingerprint]string // every public key of the above
}

func (c *cli) loadRoster(ctx context.Context) (r roster, err error) {
	r.own, _ = ownPublicKeys()
	if r.user, err = c.whoami(ctx); err != nil {
		return r, err
	}
	if r.book, err = c.loadAddressBook(ctx); err != nil {
		return r, err
	}
	if r.names, err = c.loadListHistory(ctx, namesNamespace, ""); err != nil {
		return r, err
	}
	r.owners, r.formerOwners, r.known = r.book.names(), map[string]string{}, map[keyFingerprint]string{}
	for _, e := range r.names {
		for _, key := range publicKeysIn(e.OldValue) {
			if name := ownerName(e.Key); r.formerOwners[key] == "" && isPersonalName(name) {
				r.formerOwners[key] = name
			}
		}
	}
	for _, key := range slices.Concat(r.own, r.book.allPublicKeys(), r.names.publicKeys()) {
		r.known[fingerprintOf(key)] = key
	}
	return r, nil
}

// isUser reports whether the user is the given actor of the audit log.
func (r roster) isUser(actor string) bool { return actor != "" && actor == r.user.Actor }

func (r roster) isUnrestrictedAdmin() bool { return r.user.caller().canEverywhere(admin) }

// caller returns the user's permissions, as the server checks them.
func (id identity) caller() caller { return caller{grants: id.Grants} }

// describe returns a public key's current or former name. It always includes the abbreviated key,
// because a writer of confman.names can give a key any name.
func (r roster) describe(key string) string {
	if slices.Contains(r.own, key) {
		return "you"
	}
	return access{Name: cmp.Or(r.owners[key], r.formerOwners[key]), Abbreviation: abbreviateKey(key)}.String()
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
	byFingerprint := map[keyFingerprint]string{}
	for _, key := range list.publicKeys() {
		byFingerprint[fingerprintOf(key)] = key
	}
	var names []string
	for _, f := range fingerprints {
		name := fmt.Sprintf("an unknown public key (fingerprint %x)", f[:4])
		if key := cmp.Or(r.known[f], byFingerprint[f]); key != "" {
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
func (r roster) originOf(key, ns string, list listHistory) origin { return r.originsOf(ns, list)(key) }

// originsOf is originOf for many public keys.
func (r roster) originsOf(ns string, list listHistory) func(key string) origin {
	isListed, additions := map[string]bool{}, list.additions()
	if len(list) > 0 {
		for _, key := range publicKeysIn(list[0].NewValue) {
			isListed[key] = true
		}
	}
	return func(key string) origin {
		switch {
		case isListed[key]:
			return origin{ns, *cmp.Or(additions[key], &event{})}
		case slices.Contains(r.book.publicKeys(alwaysRecipient), key):
			return r.originIn(alwaysRecipient, key)
		}
		return origin{list: ns}
	}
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
	originOf := r.originsOf(listNS, list)

	gains := grouping{}
	for name, e := range previous {
		l := readLabel(e.Value)
		// Another writer may have planted the previous secret, with a label that lists their key.
		isTrusted := l.ns == e.Namespace && r.isUser(e.UpdatedBy) && canDecrypt(e.Value)
		for _, key := range keys {
			if o := originOf(key); !l.has(key) || !isTrusted && !r.isUser(o.addition.Actor) {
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
	if to.isManaged {
		return nil
	}
	keys := to.publicKeys()
	if list, ok := file.values[recipientsKey]; ok { // warnRecipientChange reports what the file adds
		keys = withoutStrings(keys, withoutStrings(splitRecipients(list), splitRecipients(file.existing[recipientsKey])))
	}
	previous := map[string]entry{}
	for name := range plaintexts {
		previous[name] = file.stored[name]
	}
	return c.warnNewRecipients(ctx, keys, to.ns, previous)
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
// of public keys, or a ciphertext that is encrypted to someone who is not a recipient. Unlike the
// server's notes, it knows the history of the list, and covers secrets without a label. It fails if
// checkRuleRemoval refuses the changes.
func (c *cli) warnReadmitted(ctx context.Context, w writeRequest, changes []difference) error {
	var lists, secrets []difference
	var previewed []change
	for _, d := range changes {
		previewed = append(previewed, d.change())
		switch {
		case d.To == nil || w.isBatch() || w.overrides[d.Key] != nil: // deleted, or supplied by this client
		case isEncrypted(d.To.Value):
			secrets = append(secrets, d)
		case isKeyList(w.ns, d.Key):
			lists = append(lists, d)
		}
	}
	if err := c.checkRuleRemoval(ctx, w.ns, previewed); err != nil {
		return err
	}
	if !w.isBatch() { // otherwise warnAboutRecipients sees the changes
		warnDirectRuleChange(w.ns, previewed)
	}
	if lists == nil && secrets == nil {
		return nil
	}
	r, err := c.loadRoster(ctx)
	if err != nil {
		return err
	}
	recipients, err := c.getRecipients(ctx, w.ns)
	if err != nil {
		return err
	}
	current := recipients.publicKeys()
	if recipients.Managed {
		lists = slices.DeleteFunc(lists, isRecipientList)
	} else if i := slices.IndexFunc(changes, isRecipientList); i >= 0 && changes[i].To != nil {
		current = splitRecipients(changes[i].To.Value)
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
	readmitted, excluded := grouping{}, grouping{}
	for _, d := range secrets {
		l := readLabel(d.To.Value)
		if l.exists() {
			if missing := l.missing(recipients.publicKeys()); recipients.Managed && len(missing) > 0 {
				excluded.add(r.describeAll(missing), d.Key)
			}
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
	printNotes(excluded.lines(`%s cannot decrypt %s after this change, until a recipient runs "confman reseal ` + w.ns + `"`))
	return nil
}

// foreignSecretNote explains that a secret is in a namespace other than the one in its label.
func foreignSecretNote(ns, key string, l label) string {
	return fmt.Sprintf(`%s in %s is labelled for %s; if it belongs here, have a recipient run "confman copy %[3]s %[2]s %[4]s"`,
		key, ns, l.ns, shellArgs(key))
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

// Re-encryption, as share, unshare and reseal perform it. A secret keeps those of its recorded
// recipients who are still on its namespace's list, and gains only the ones that the command names.
// A secret that is labelled for another namespace is never re-encrypted.

// A storedSecret is an encrypted entry with its unverified label.
type storedSecret struct {
	entry
	label label
}

// A secretNamespace holds the secrets and the recipient list of a namespace.
type secretNamespace struct {
	name    string
	data    namespaceData
	list    []string       // the public keys in AGE_RECIPIENTS
	listErr error          // why an unmanaged namespace's list has other entries too; see usableKeys
	history listHistory    // of the list
	secrets []storedSecret // sorted by key
	sharing recipientList
}

// readSecrets reads the secrets and the recipients of a namespace, which need not exist.
func (c *cli) readSecrets(ctx context.Context, ns string) (secretNamespace, error) {
	data, err := c.readForUpdate(ctx, ns)
	if err != nil {
		return secretNamespace{}, err
	}
	n := secretNamespace{name: ns, data: data}
	for _, key := range slices.Sorted(maps.Keys(data.entries)) {
		switch e := data.entries[key]; {
		case key == recipientsKey:
			n.list, n.listErr = usableKeys(uniqueStrings(splitRecipients(e.Value)))
		case isEncrypted(e.Value):
			n.secrets = append(n.secrets, storedSecret{e, readLabel(e.Value)})
		}
	}
	if n.history, err = c.loadListHistory(ctx, ns, recipientsKey); err != nil {
		return n, err
	}
	if n.sharing, err = c.getRecipients(ctx, ns); n.sharing.Managed {
		n.listErr = nil
	}
	return n, err
}

// isListed reports whether AGE_RECIPIENTS has one of the public keys, even beyond the limit.
func (n secretNamespace) isListed(keys []string) bool {
	return containsAny(splitRecipients(n.data.entries[recipientsKey].Value), keys)
}

// checkList returns an error unless secrets can be encrypted to list, which is to replace the
// namespace's own.
func (n secretNamespace) checkList(list []string) error {
	if err := cmp.Or(n.listErr, checkRecipientList(strings.Join(list, " "))); err != nil {
		return fmt.Errorf("nothing was changed in %s: %w", n.name, err)
	}
	return nil
}

// without returns the namespace without some of its secrets.
func (n secretNamespace) without(omit func(storedSecret) bool) secretNamespace {
	n.secrets = slices.DeleteFunc(slices.Clone(n.secrets), omit)
	return n
}

// findSecrets returns the readable namespaces that match a pattern and have secrets or a recipient
// list, sorted by name.
func (c *cli) findSecrets(ctx context.Context, pattern string) (found []secretNamespace, err error) {
	names, err := c.secretCandidates(ctx, pattern)
	if err != nil {
		return nil, err
	}
	for _, ns := range names {
		n, err := c.readSecrets(ctx, ns)
		if err != nil {
			return nil, err
		}
		if n.data.entries[recipientsKey].Value != "" || len(n.secrets) > 0 {
			found = append(found, n)
		}
	}
	return found, nil
}

// secretCandidates returns the sorted namespaces that findSecrets must read. A search scans the
// whole store, so only the pattern * is worth one.
func (c *cli) secretCandidates(ctx context.Context, pattern string) (names []string, err error) {
	if pattern != "*" {
		prefix, _, _ := strings.Cut(pattern, "*")
		if strings.Contains(pattern, ",") {
			prefix = ""
		}
		all, err := c.listNamespaces(ctx, prefix, linearizable)
		for _, n := range all {
			if splitPatterns(pattern).match(n.Path) {
				names = append(names, n.Path)
			}
		}
		return names, err
	}
	for _, text := range []string{recipientsKey, redactedValue} {
		for e, err := range c.searchEntries(ctx, text, linearizable) {
			if err != nil {
				return nil, err
			}
			if e.Key == recipientsKey || isEncrypted(e.Value) {
				names = append(names, e.Namespace)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// effectiveList returns the recipients. For a namespace without rules or a list, such as after PUT
// ?seal, it returns the user and those of "always" that its secrets are encrypted to.
func (n secretNamespace) effectiveList(own []string) []string {
	switch {
	case n.sharing.Managed:
		return n.sharing.publicKeys()
	case len(n.list) > 0 || n.listErr != nil:
		return n.list
	case len(n.secrets) == 0:
		return uniqueStrings(own, n.sharing.Always)
	}
	return uniqueStrings(own, n.knownRecipients(own))
}

// knownRecipients returns the list. Without one, it returns the public keys of the user and of
// "always" that a secret may be encrypted to.
func (n secretNamespace) knownRecipients(own []string) []string {
	if len(n.list) > 0 || n.listErr != nil {
		return n.list
	}
	return slices.DeleteFunc(uniqueStrings(own, n.sharing.Always), func(key string) bool {
		return !slices.ContainsFunc(n.secrets, func(s storedSecret) bool { return s.label.mayInclude([]string{key}) })
	})
}

// A reencryption is the planned change to one namespace.
type reencryption struct {
	secretNamespace
	values      map[string]string   // the new ciphertexts, and AGE_RECIPIENTS if it changes
	gains       map[string][]string // by public key, the secrets that it may not have had access to
	left        map[string]error    // by key, the secrets that cannot be re-encrypted
	notes       []string
	losesAccess bool // the user is no longer a recipient of some secret
	resetsList  bool // the list must be replaced even if the secrets cannot be; an empty one is deleted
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
	if stored := splitRecipients(n.data.entries[recipientsKey].Value); !slices.Equal(list, uniqueStrings(stored)) && len(list) > 0 {
		p.values[recipientsKey] = strings.Join(list, " ")
		if n.listErr != nil {
			p.notes = append(p.notes, fmt.Sprintf("%s: dropping the unusable entries of its list: %v", n.name, n.listErr))
		}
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
			p.left[s.Key] = err
			continue
		}
		recorded, err := c.recordedRecipients(ctx, r, s, list, n.history)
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
		keys := withoutStrings(list, withoutStrings(list, slices.Concat(recorded, add)))
		if len(keys) == 0 {
			p.left[s.Key] = errLastRecipient
			continue
		}
		recipients, err := parseRecipients(strings.Join(keys, " "))
		if err == nil {
			l := s.label.reencrypted(n.name, withoutStrings(keys, withoutStrings(keys, recorded)))
			l.typ = cmp.Or(l.typ, s.Type)
			p.values[s.Key], err = encryptWithLabel(recipients, l, plaintext)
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
		if outside := s.label.outside(slices.Concat(n.list, list)); len(outside) > 0 && !n.sharing.Managed {
			dropped.add(r.describeFingerprints(outside, n.history), s.Key)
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
		return withoutStrings(list, s.label.missing(list)), nil
	}
	presumed, err := c.presumedRecipients(ctx, s.entry)
	switch isGone := errors.Is(err, errGone); {
	case isGone && (history.isRedacted() || r.names.of(alwaysRecipient).isRedacted()):
		return r.own, errRedactedList
	case isGone: // trimmed, but the remaining events still show who was added later
		added := history.additions()
		presumed = slices.DeleteFunc(slices.Clone(list), func(key string) bool { return added[key] != nil && added[key].Revision > s.Revision })
	case presumed == nil:
		return list, err
	}
	return uniqueStrings(presumed, r.own), nil
}

// secretKeys returns the keys of the secrets that p re-encrypts.
func (p reencryption) secretKeys() []string {
	return withoutStrings(slices.Sorted(maps.Keys(p.values)), []string{recipientsKey})
}

// changes reports whether p changes a key. A write of its current value leaves its revert pending.
func (p reencryption) changes(key string) bool {
	value, isWritten := p.values[key]
	return isWritten && value != p.data.entries[key].Value
}

// checkComplete returns an error unless p covers every secret that belongs to the namespace.
func (p reencryption) checkComplete() error {
	failures := decryptErrors{}
	for _, key := range slices.Sorted(maps.Keys(p.left)) {
		switch err := p.left[key]; {
		case errors.Is(err, errRedactedList):
			return fmt.Errorf("nothing was changed in %s: cannot re-encrypt %s: %w", p.name, key, err)
		case err != errForeignSecret:
			failures.add(key, withShareHint(p.name, err))
		}
	}
	if err := failures.err(); err != nil {
		return fmt.Errorf("nothing was changed in %s: %w", p.name, err)
	}
	return nil
}

// loadAccess returns the server's answer to who can decrypt the secrets that match a pattern.
func (c *cli) loadAccess(ctx context.Context, pattern string) ([]secretStatus, error) {
	secrets, _, err := c.listSecrets(ctx, pattern)
	isIncomplete := err == nil && len(secrets) > 0 && secrets[0].Access == nil
	if !isIncomplete && !errors.Is(err, errInternal) {
		return secrets, err
	}

	// The previous release omits who has access, and fails on some invalid lists.
	namespaces, err := c.findSecrets(ctx, pattern)
	secrets = nil
	for _, n := range namespaces {
		intended := n.sharing.audience(n.name, func(keyFingerprint, bool) keyOwner { return keyOwner{} })
		for _, s := range n.secrets {
			status := secretStatus{Namespace: n.name, Key: s.Key, Revision: s.Revision}
			status.Access, status.Findings = intended.check(s.label)
			secrets = append(secrets, status)
		}
	}
	return secrets, err
}

// A goal reports whether a public key has the wrong access to a secret in ns, as far as a command cares.
type goal func(ns string, a access) bool

// canDecryptGoal is the goal that public keys can decrypt.
func canDecryptGoal(keys []string) goal {
	return func(_ string, a access) bool { return !a.CanDecrypt && a.isAmong(keys) }
}

// findUnfinished returns, by namespace, the secrets that match a pattern and do not meet a goal,
// according to the server. Labels cannot show that for a secret that has none or belongs elsewhere,
// so those count if plans left them out.
func (c *cli) findUnfinished(ctx context.Context, pattern string, plans []reencryption, isWrong goal) (grouping, error) {
	left := map[string]map[string]error{}
	for _, p := range plans {
		left[p.name] = p.left
	}
	secrets, err := c.loadAccess(ctx, pattern)
	unfinished := grouping{}
	for _, s := range secrets {
		isUnknown := left[s.Namespace][s.Key] != nil && (s.has(codeUnchecked) || s.has(codeForeign))
		if isUnknown || slices.ContainsFunc(s.Access, func(a access) bool { return isWrong(s.Namespace, a) }) {
			unfinished.add(s.Namespace, s.Key)
		}
	}
	return unfinished, err
}

// checkFinished returns an error that lists the result of findUnfinished, unless that is empty.
func (c *cli) checkFinished(ctx context.Context, pattern string, plans []reencryption, isWrong goal) error {
	unfinished, err := c.findUnfinished(ctx, pattern, plans, isWrong)
	if err != nil || len(unfinished) == 0 {
		return err
	}
	return errors.New(strings.Join(unfinished.lines("%s: not re-encrypted: %s"), "\n"))
}

// confirmReencryptions previews plans and asks for confirmation.
func (c *cli) confirmReencryptions(ctx context.Context, plans []reencryption, question string) error {
	var lost []string
	for _, p := range plans {
		// p.secrets omits those that need no change.
		hasSecrets := slices.ContainsFunc(slices.Collect(maps.Values(p.data.entries)), func(e entry) bool { return isEncrypted(e.Value) })
		if keys := p.secretKeys(); len(keys) > 0 || !hasSecrets {
			fmt.Fprintf(safeStdout, "%s: %s\n", p.name, cmp.Or(strings.Join(keys, ", "), "no secrets yet"))
		}
		printNotes(p.notes)
		if p.losesAccess {
			lost = append(lost, p.name)
		}
	}
	if lost != nil {
		question = "you will lose access to the secrets of " + joinFirst(lost, 10) + "; " + question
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
			keys := slices.DeleteFunc(slices.Clone(r.Keys), func(key string) bool { return !p.changes(key) })
			if p.name == r.Namespace && len(keys) > 0 {
				warnf("revision %d of %s reverts at %s, but %s will not be reverted after this change",
					r.Revision, r.Namespace, r.localTime(), strings.Join(keys, ", "))
			}
		}
	}
	return err
}

// batches splits the change into writes that the server accepts. The first has the recipient list.
func (p reencryption) batches() (batches [][]change) {
	const maxBatchSize = 1 << 20
	size := 0
	for _, key := range append([]string{recipientsKey}, p.secretKeys()...) {
		value, ok := p.values[key]
		if !ok {
			continue
		}
		n := len(p.name) + len(key) + len(value)
		if size += n; size > maxBatchSize || batches == nil {
			batches, size = append(batches, nil), n
		}
		old, last := p.data.entries[key], len(batches)-1
		ch := change{Key: key}
		if value != "" {
			ch.Value, ch.Type = &value, keptType(typedValue{old.Value, old.Type}, value)
		}
		batches[last] = append(batches[last], ch)
	}
	return batches
}

// applyReencryption writes a plan, in one revision unless it is too large.
func (c *cli) applyReencryption(ctx context.Context, p reencryption) error {
	version := p.data.version // of the whole namespace, because a new secret would be missed
	for _, batch := range p.batches() {
		result, err := c.submit(ctx, writeRequest{ns: p.name, changes: batch, ifMatch: &version})
		if err != nil && p.resetsList {
			if _, err := c.submit(ctx, writeRequest{ns: p.name, changes: p.batches()[0][:1]}); err != nil {
				return fmt.Errorf("%s: check its %s, which was not reset: %w", p.name, recipientsKey, err)
			}
		}
		if errors.Is(err, errPrecondition) {
			return fmt.Errorf("%s changed before all its secrets were re-encrypted; run the command again", p.name)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		version = result.version
		c.printResult(result)
	}
	return nil
}
