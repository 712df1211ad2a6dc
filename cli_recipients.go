// The recipients of a namespace: to whom a write encrypts its secrets, and the warnings about who
// gains or keeps access. Writers control recipient lists, so commands name every public key that
// gains access, with its origin.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
)

// A recipientSet holds the public keys to which a namespace's secrets are encrypted.
type recipientSet struct {
	ns         string
	keys       []age.Recipient
	always     []string          // the public keys of "always", recipients or not
	isManaged  bool              // they come from sharing rules
	names      map[string]string // by public key; empty if unknown
	lastChange string            // ", last changed by ...", if known
	initial    string            // the AGE_RECIPIENTS to store, if the namespace has none yet
}

// startingWith returns the first recipients of a namespace that has none stored: these public keys
// and those of "always".
func (r recipientSet) startingWith(publicKeys []string) (_ recipientSet, err error) {
	r.initial, r.lastChange = strings.Join(uniqueStrings(publicKeys, r.always), " "), ""
	r.keys, err = parseRecipients(r.initial)
	return r, err
}

// loadRecipients returns the recipients of a managed namespace, or else those in list, a new value of
// AGE_RECIPIENTS. If list is empty, it returns the stored ones, or else the user and "always".
func (c *cli) loadRecipients(ctx context.Context, ref reference, list string) (r recipientSet, err error) {
	current, err := c.getRecipients(ctx, ref.ns)
	if err != nil {
		return r, err
	}
	r = recipientSet{ns: ref.ns, always: current.Always, isManaged: current.Managed}
	if r.isManaged {
		list, r.lastChange = strings.Join(current.publicKeys(), " "), ", as sharing rules require"
	}
	r.names = map[string]string{}
	for _, to := range current.Recipients {
		r.names[to.PublicKey] = to.Name
	}
	if list == "" {
		e, err := c.getEntry(ctx, ref, recipientsKey)
		if isNotFound(err) {
			own, _ := ownPublicKeys()
			return r.startingWith(own)
		}
		if err != nil {
			return r, err
		}
		list, r.lastChange = e.Value, ", last changed by "+formatLastUpdate(e)
	}
	r.keys, err = parseRecipients(list)
	return r, err
}

// formatLastUpdate returns who last changed an entry, and how long ago.
func formatLastUpdate(e entry) string {
	at, _ := time.Parse(time.RFC3339, e.UpdatedAt)
	return e.UpdatedBy + " " + formatAge(time.Since(at))
}

// startingWithUser returns the recipients for a namespace's first secret: the user and the name
// "always". It generates a private key for a user who has none, except in a container.
func (r recipientSet) startingWithUser() (recipientSet, error) {
	own, err := ownPublicKeys()
	if err != nil && inContainer() {
		if len(r.always) > 0 {
			return r.startingWith(nil)
		}
		return recipientSet{}, fmt.Errorf("nothing was changed: %s has no recipients, and a new private key would be lost with "+
			"this container; run the command on your own machine, or mount a private key and set CONFMAN_AGE_KEY_FILE", r.ns)
	}
	if err != nil {
		if own, err = ensurePrivateKey(); err != nil {
			return recipientSet{}, fmt.Errorf("nothing was changed: %w", err)
		}
	}
	return r.startingWith(own)
}

// ensurePrivateKey returns the user's public keys, first generating a private key if there is none.
func ensurePrivateKey() (publicKeys []string, err error) {
	created, err := ensureIdentity()
	if _, isFileError := errors.AsType[*fs.PathError](err); isFileError {
		advice := "set CONFMAN_AGE_KEY_FILE to a path that you can write"
		if inContainer() {
			advice = "run this on your own machine, or mount a volume and set CONFMAN_AGE_KEY_FILE to a path in it"
		}
		err = fmt.Errorf("cannot save a private key: %w; %s", err, advice)
	}
	if err != nil {
		return nil, err
	}
	if created != "" {
		warnf("your private key is in %s; copy it to a safe place, because secrets cannot be recovered without it", created)
	}
	return ownPublicKeys()
}

// isStored reports whether the recipients come from sharing rules, or from AGE_RECIPIENTS in the
// namespace or the current write.
func (r recipientSet) isStored() bool { return len(r.keys) > 0 && r.initial == "" }

func (r recipientSet) String() string {
	return "encrypted to " + countOf(len(r.keys), "recipient") + r.lastChange
}

func (r recipientSet) publicKeys() (keys []string) {
	for _, key := range r.keys {
		keys = append(keys, fmt.Sprint(key))
	}
	return keys
}

// warnGains names the recipients who cannot decrypt the previous secrets, by key. Unlike
// warnNewRecipients, it does not say who added them: only an unrestricted admin or a manager can have.
func (r recipientSet) warnGains(previous map[string]entry) {
	gains := grouping{}
	for name, e := range previous {
		for _, key := range readLabel(e.Value).missing(r.publicKeys()) {
			gains.add(access{Name: r.names[key], Abbreviation: abbreviateKey(key)}.String(), name)
		}
	}
	printNotes(gains.lines("%s gains access to %s"))
}

// includesUser reports whether the user has the private key of a recipient.
func (r recipientSet) includesUser() bool {
	own, _ := ownPublicKeys()
	return containsAny(r.publicKeys(), own)
}

// describe names who could decrypt a secret that the user enters on a terminal.
func (r recipientSet) describe() string {
	var names []string
	startsWithUser := !r.isStored() && !inContainer() // see startingWithUser
	if startsWithUser || r.includesUser() {
		names = append(names, "you")
	}
	own, _ := ownPublicKeys()
	for _, key := range withoutStrings(r.publicKeys(), own) {
		names = append(names, access{Name: r.names[key], Abbreviation: abbreviateKey(key)}.String())
	}
	return cmp.Or(joinFirst(names, 10), "nobody")
}

// check returns an error if there are no recipients, or if the first ones cannot share a secret.
func (r recipientSet) check() error {
	if len(r.keys) == 0 {
		return fmt.Errorf(`%s has no recipients for secrets; run "confman -keygen age" for a public key, `+
			`and add a sharing rule with "confman share -always %[1]s NAME age1..."`, r.ns)
	}
	if len(r.always) > 0 && mixesKeyKinds(splitRecipients(r.initial)) {
		return fmt.Errorf("with the sharing rule for *, the first recipients of %s would mix post-quantum and classic public keys; %s",
			r.ns, oneKeyKindAdvice)
	}
	return nil
}

// encryptAll encrypts values to the recipients. If the namespace does not list them yet, the result
// includes AGE_RECIPIENTS. It warns about empty values, which no later output reveals.
func (r recipientSet) encryptAll(values map[string]string, labels map[string]label) (encrypted map[string]string, err error) {
	encrypted = map[string]string{}
	var empty []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if err := r.check(); err != nil {
			return nil, err
		}
		l := labels[name]
		l.ns = r.ns
		if encrypted[name], err = encryptWithLabel(r.keys, l, values[name]); err != nil {
			return nil, fmt.Errorf("cannot encrypt %s: %w", name, err)
		}
		if (typedValue{values[name], l.typ}).isBlank() {
			empty = append(empty, name)
		}
	}
	if empty != nil {
		warnf("these secrets will be empty or blank: %s", joinKeys(empty))
	}
	if r.initial != "" {
		encrypted[recipientsKey] = r.initial
	}
	return encrypted, nil
}

// warnNewRecipients names the recipients of new values that the labels of the previous secrets
// lack, and who added them. previous holds an entry for each value, which is zero if there is no
// previous one. listNS is the namespace whose list the recipients come from.
func (c *cli) warnNewRecipients(ctx context.Context, keys []string, listNS string, previous map[string]entry) error {
	own, _ := ownPublicKeys()
	keys = withoutStrings(keys, own)
	if len(keys) == 0 || len(previous) == 0 {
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
			o := originOf(key)
			mayBePlanted := !isTrusted && !r.isUser(o.addition.Actor)
			if !l.has(key) || mayBePlanted {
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
// server's notes, it knows the history of the list, and covers secrets without a label.
func (c *cli) warnReadmitted(ctx context.Context, w writeRequest, changes []difference) error {
	if !w.isBatch() { // otherwise warnAboutRecipients sees the changes
		warnDirectRuleChange(w.ns, changesOf(changes))
	}
	lists, secrets := restoredAccess(w, changes)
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
	r.warnRestoredLists(w.ns, lists)
	if secrets == nil {
		return nil
	}
	history, err := c.loadListHistory(ctx, cmp.Or(w.from.ns, w.ns), recipientsKey)
	if err != nil {
		return err
	}
	r.warnRestoredSecrets(w.ns, secrets, recipients, append(current, r.own...), history)
	return nil
}

// restoredAccess returns the lists of public keys and the ciphertexts that the server takes from
// another namespace or revision for a write.
func restoredAccess(w writeRequest, changes []difference) (lists, secrets []difference) {
	for _, d := range changes {
		isDeleted := d.To == nil
		isFromClient := w.isBatch() || w.overrides[d.Key] != nil
		switch {
		case isDeleted || isFromClient:
		case isEncrypted(d.To.Value):
			secrets = append(secrets, d)
		case isKeyList(w.ns, d.Key):
			lists = append(lists, d)
		}
	}
	return lists, secrets
}

// warnRestoredLists names the public keys that changes add to lists in ns.
func (r roster) warnRestoredLists(ns string, lists []difference) {
	for _, d := range lists {
		added := splitRecipients(d.To.Value)
		if d.From != nil {
			added = withoutStrings(added, splitRecipients(d.From.Value))
		}
		if len(added) > 0 {
			warnf("this adds %s to %s/%s", r.describeAll(added), ns, d.Key)
		}
	}
}

// warnRestoredSecrets names those who can decrypt ciphertexts without being among the current public
// keys, and the recipients who cannot. history is that of the list where the ciphertexts come from.
func (r roster) warnRestoredSecrets(ns string, secrets []difference, recipients recipientList, current []string, history listHistory) {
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
	printNotes(readmitted.lines("%s decrypt %s after this change, without being a recipient of " + ns))
	printNotes(excluded.lines(`%s cannot decrypt %s after this change, until a recipient runs "confman reseal ` + ns + `"`))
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

// warnAboutRecipients reports what is surprising about the recipients of a namespace, after a write
// that stored a secret or a recipient list there.
func (c *cli) warnAboutRecipients(ctx context.Context, w writeRequest) {
	values := map[string]*string{}
	maps.Copy(values, w.overrides)
	for _, ch := range w.changes {
		values[ch.Key] = ch.Value
	}
	warnDirectRuleChange(w.ns, w.changes)
	hasSecret := slices.ContainsFunc(slices.Collect(maps.Values(values)), func(v *string) bool { return v != nil && isEncrypted(*v) })
	if !hasSecret && values[recipientsKey] == nil {
		return
	}
	l, err := c.getRecipients(ctx, w.ns)
	if err != nil {
		warnf(`could not check that the recipients of %s include the public keys of "always"`, w.ns)
		return
	}
	keys := l.publicKeys()
	own, _ := ownPublicKeys()
	isOutsider := hasSecret && !containsAny(keys, own)
	hasOnlyAlways := len(keys) > 0 && containsAll(l.Always, keys)
	switch {
	case isOutsider && hasOnlyAlways:
		warnf(`the secrets of %s are encrypted only to the recipients of '*', so you cannot decrypt them, and its applications `+
			`probably cannot; an admin or a manager adds recipients with "confman share -always"`, w.ns)
	case isOutsider && l.Managed:
		var names []string
		for _, r := range l.Recipients {
			names = append(names, cmp.Or(r.Name, abbreviateKey(r.PublicKey)))
		}
		warnf("the secrets of %s are readable only by %s", w.ns, joinFirst(uniqueStrings(names), 10))
	}

	list := publicKeysIn(values[recipientsKey])
	wroteOtherList := list != nil && !slices.Equal(list, keys)
	if l.Managed && wroteOtherList {
		warnf("%s has no effect in %s, because sharing rules decide its recipients", recipientsKey, w.ns)
	}
	for _, key := range withoutStrings(l.Always, slices.Concat(keys, w.leavingAlways)) {
		warnf(`the recipients of %s lack %s, a public key of "always"; run "confman share %[1]s NAME %[3]s"`, w.ns, abbreviateKey(key), shellQuote(key))
	}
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
	secrets, _, _ := c.listSecrets(ctx, "*")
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

// decryptErrors groups the names of secrets that cannot be decrypted by error message.
type decryptErrors map[string][]string

func (d decryptErrors) add(name string, err error) { d[err.Error()] = append(d[err.Error()], name) }

// err returns an error with one line per cause, or nil if there were no failures.
func (d decryptErrors) err() error {
	var errs []error
	for _, cause := range slices.Sorted(maps.Keys(d)) {
		names := slices.Sorted(slices.Values(d[cause]))
		errs = append(errs, fmt.Errorf("cannot decrypt %s: %s", strings.Join(names, ", "), cause))
	}
	return errors.Join(errs...)
}

// withShareHint adds the next step to a decryption error. It suggests no command that grants access,
// because the user's public key may have been removed on purpose.
func withShareHint(ns string, err error) error {
	if err != errNotRecipient {
		return err
	}
	return fmt.Errorf(`%w; load another private key, or run "confman share %s" to see who has access`, err, ns)
}
