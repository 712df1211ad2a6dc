// Which values a command seals before it sends them, and for whom. A value that is a secret stays one, whoever sets it. confman reseal seals them anew.
// How a value is sealed and opened stands in age.go.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
)

// A secretSelection is the settings that -secret seals.
type secretSelection struct {
	enabled bool
	names   []string // without any all settings are meant
}

func (s secretSelection) has(name string) bool {
	return s.enabled && (len(s.names) == 0 || slices.Contains(s.names, name))
}

// A encryptedFile is a file as it is sent to a namespace: no node sees a secret in it.
type encryptedFile struct {
	text     []byte
	values   map[string]string // by name
	existing map[string]string // what the namespace has now for these names
	isNew    bool              // the namespace is not there yet
}

// encryptFile reads a file for a namespace, and seals the selected settings and those that are secrets there.
func (c *cli) encryptFile(ctx context.Context, ns string, text []byte, selected secretSelection) (sealed encryptedFile, err error) {
	f, err := parseImportFile(ns, text)
	if err != nil {
		return sealed, errors.New(asProblem(err).detail)
	}
	values := f.values()
	if err := checkRecipients(values); err != nil {
		return sealed, err
	}
	there, isNew, err := c.existingValues(ctx, f)
	if err != nil {
		return sealed, err
	}
	sealed = encryptedFile{text, values, there, isNew}
	offered, err := c.offerEncryption(ctx, sealed, ns, selected)
	if err != nil {
		return sealed, err
	}
	if offered != nil {
		selected = secretSelection{enabled: true, names: slices.Concat(selected.names, offered)}
	}
	secrets, open, err := classifySecrets(values, there, selected)
	if err != nil {
		return sealed, err
	}
	list, listThere := strings.Join(splitRecipients(values[recipientsKey]), " "), there[recipientsKey]
	if list != values[recipientsKey] {
		secrets[recipientsKey] = list // with blanks, however it was typed
	}
	if list != "" && listThere != "" {
		warnRecipientChange(ns, listThere, list)
	}
	if len(secrets)+len(open) == 0 {
		return sealed, nil // the node has notes about the text
	}

	printNotes(f.notes)
	if len(open) > 0 {
		if list == listThere {
			list = "" // so that it is known who has changed it last
		}
		recipients, err := c.loadRecipients(ctx, reference{ns: ns}, list)
		if err == nil && !recipients.isStored() && isInteractive() {
			recipients, err = c.initialRecipients(ctx, ns)
		}
		if err != nil {
			return sealed, err
		}
		encrypted, err := recipients.encryptAll(open)
		if err != nil {
			return sealed, err
		}
		maps.Copy(secrets, encrypted)
		warnf("%s", recipients)
	}
	maps.Copy(sealed.values, secrets)
	sealed.text, err = f.marshalWith(secrets)
	return sealed, err
}

// checkRecipients refuses a wrong AGE_RECIPIENTS, before any node sees it.
func checkRecipients(values map[string]string) error {
	for name, value := range values {
		if name != recipientsKey && envName(name) == recipientsKey {
			return fmt.Errorf("write %s in capitals: only then it says who can read secrets", recipientsKey)
		}
		if name == recipientsKey && strings.TrimSpace(value) == "" {
			return fmt.Errorf("%s is empty, and nobody could read secrets; is a variable not set? confman rm removes it", recipientsKey)
		}
	}
	recipients, err := parseRecipients(values[recipientsKey])
	if err != nil || len(recipients) == 0 {
		return err
	}
	if _, err := encryptSecret(recipients, ""); err != nil {
		return fmt.Errorf("no secret can be sealed for all keys of %s together: %w", recipientsKey, err)
	}
	return nil
}

// existingValues returns the values that a namespace has now for the names in a file. It asks what the file would change if all its values were empty, so
// no node sees one of them.
func (c *cli) existingValues(ctx context.Context, f importFile) (there map[string]string, isNew bool, err error) {
	blank, sameName := map[string]string{}, map[string]string{}
	for name := range f.values() {
		blank[name] = ""
	}
	hasNames := f.object == nil && !f.isConsulExport
	if !hasNames { // a new key may have the name that a secret has for programs
		keys, err := c.fetchKeys(ctx, reference{ns: f.ns}, preferLinearizable)
		if err != nil && !isNotFound(err) {
			return nil, false, err
		}
		for key := range f.values() {
			if other, isNamed := keys.names.keys[envName(key)]; isNamed && !keys.exists[key] {
				blank[other] = ""
				sameName[key] = other
			}
		}
	}
	body, err := f.marshalWith(blank)
	if err != nil {
		return nil, false, err
	}
	would, err := c.preview(ctx, writeRequest{ns: f.ns, file: body})
	if err != nil {
		return nil, false, err
	}

	there = map[string]string{}
	for _, item := range would.Items {
		if item.From == nil {
			continue
		}
		name := item.Key
		if _, isGiven := blank[name]; !isGiven && hasNames {
			name = envName(name)
		}
		there[name] = item.From.Value
	}
	for key, other := range sameName {
		there[key] = there[other]
	}
	return there, !would.version.exists(), nil
}

// classifySecrets returns the secrets whose values do not change, as they are sealed, and those that are still to be sealed.
func classifySecrets(values, there map[string]string, selected secretSelection) (same, open map[string]string, err error) {
	for _, name := range selected.names {
		if _, isGiven := values[name]; !isGiven {
			return nil, nil, usageErrorf("there is no setting %s to seal; -secret=A,B names lines of a file, and -secret alone seals all", truncate(name, 100))
		}
	}
	same, open = map[string]string{}, map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		value, was := values[name], there[name]
		switch {
		case isEncrypted(value):
			if _, err := decryptSecret(value); err == errCorruptSecret {
				return nil, nil, fmt.Errorf("%s is a damaged text of age, so nothing was changed; copy it again", name)
			}
		case isEncrypted(was) && secretEquals(was, value):
			same[name] = was
		case value == redactedValue:
			return nil, nil, fmt.Errorf("%s is no secret there, so %s cannot stand for it; confman copy takes secrets from another namespace", name, redactedValue)
		case isEncrypted(was) || selected.has(name) && name != recipientsKey:
			open[name] = value
			if was != "" && !isEncrypted(was) {
				warnf("%s was not sealed before, and its old value stays in the history; change it where it is used", name)
			}
		}
	}
	return same, open, nil
}

// secretEquals reports whether a value is that of a secret, as far as this user can tell.
func secretEquals(secret, value string) bool {
	if value == redactedValue {
		return true
	}
	opened, err := decryptSecret(secret)
	return err == nil && opened == value
}

// warnRecipientChange says what a new AGE_RECIPIENTS means: who is left out, and that secrets which are there stay as they are sealed.
func warnRecipientChange(ns, before, now string) {
	old, stay := splitRecipients(before), splitRecipients(now)
	gone := slices.DeleteFunc(slices.Clone(old), func(recipient string) bool { return slices.Contains(stay, recipient) })
	if len(gone) > 0 {
		warnf("these are no readers of secrets any more: %s; to add a reader, write the others too", strings.Join(gone, " "))
	}
	if !slices.Equal(old, stay) {
		warnf("the secrets that %s has are for the readers of before, until you call confman reseal %s", ns, ns)
	}
}

// recipientSet are who can open the secrets of a namespace.
type recipientSet struct {
	ns         string
	keys       []age.Recipient
	lastChange string // by whom and when
	initial    string // what AGE_RECIPIENTS gets for them in a namespace that has none yet
}

// isStored reports whether AGE_RECIPIENTS names them, in the namespace or in what is sent.
func (r recipientSet) isStored() bool { return len(r.keys) > 0 && r.initial == "" }

// loadRecipients returns the recipients of a namespace: those in a new list, the value of AGE_RECIPIENTS, or without one those that it has.
func (c *cli) loadRecipients(ctx context.Context, ref reference, list string) (recipientSet, error) {
	r := recipientSet{ns: ref.ns}
	if list == "" {
		e, err := c.getEntry(ctx, ref, recipientsKey)
		if isNotFound(err) {
			all, err := c.loadAddressBook(ctx)
			always := all.publicKeys(alwaysRecipient)
			if err != nil || len(always) == 0 { // there are none yet
				return r, err
			}
			own, _ := ownPublicKeys()
			return newRecipientSet(ref.ns, own, always)
		}
		if err != nil {
			return r, err
		}
		list = e.Value
		at, _ := time.Parse(time.RFC3339, e.UpdatedAt)
		r.lastChange = fmt.Sprintf(", last changed by %s %s", e.UpdatedBy, formatAge(time.Since(at)))
	}
	var err error
	r.keys, err = parseRecipients(list)
	return r, err
}

// newRecipientSet returns the first recipients of a namespace.
func newRecipientSet(ns string, public ...[]string) (recipientSet, error) {
	r := recipientSet{ns: ns, initial: strings.Join(uniqueStrings(public...), " ")}
	var err error
	r.keys, err = parseRecipients(r.initial)
	return r, err
}

func (r recipientSet) String() string {
	if len(r.keys) == 1 {
		return "sealed for 1 reader" + r.lastChange
	}
	return fmt.Sprintf("sealed for %d readers%s", len(r.keys), r.lastChange)
}

// publicKeys returns their public keys.
func (r recipientSet) publicKeys() (all []string) {
	for _, key := range r.keys {
		all = append(all, fmt.Sprint(key))
	}
	return all
}

// includesUser reports whether this user is one of the recipients.
func (r recipientSet) includesUser() bool {
	own, _ := ownPublicKeys()
	return slices.ContainsFunc(r.publicKeys(), func(key string) bool { return slices.Contains(own, key) })
}

// check returns an error if there are no recipients.
func (r recipientSet) check() error {
	if len(r.keys) == 0 {
		return fmt.Errorf(`%s has no readers of secrets yet; confman -keygen age makes a key for you, and then confman set %s %s="$(confman -keygen age)" makes you a reader`,
			r.ns, r.ns, recipientsKey)
	}
	return nil
}

// encryptAll encrypts values for the recipients. If the namespace does not list them yet, the result
// includes AGE_RECIPIENTS.
func (r recipientSet) encryptAll(values map[string]string) (sealed map[string]string, err error) {
	sealed = map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if err := r.check(); err != nil {
			return nil, err
		}
		if sealed[name], err = encryptSecret(r.keys, values[name]); err != nil {
			return nil, fmt.Errorf("%s cannot be sealed: %w", name, err)
		}
	}
	if r.initial != "" {
		sealed[recipientsKey] = r.initial
	}
	return sealed, nil
}

// An decryptedNamespace has the secrets of a namespace as this user can open them.
type decryptedNamespace struct {
	ns      string
	version namespaceVersion  // at which the secrets were read
	secrets map[string]string // by key
}

// decryptErrors are the names of secrets that this user cannot open, by the reason.
type decryptErrors map[string][]string

func (s decryptErrors) add(name string, why error) { s[why.Error()] = append(s[why.Error()], name) }

// err names them all. Without any it is nil.
func (s decryptErrors) err() error {
	var all []error
	for _, why := range slices.Sorted(maps.Keys(s)) {
		names := slices.Sorted(slices.Values(s[why]))
		are := "is a secret"
		if len(names) > 1 {
			are = "are secrets"
		}
		all = append(all, fmt.Errorf("%s %s that cannot be opened: %s", strings.Join(names, ", "), are, why))
	}
	return errors.Join(all...)
}

// decryptNamespace opens all secrets of a namespace, or none. One that is not there has none.
func (c *cli) decryptNamespace(ctx context.Context, ns string) (open decryptedNamespace, err error) {
	open = decryptedNamespace{ns: ns, secrets: map[string]string{}}
	_, open.version, err = c.getNamespace(ctx, ns)
	if isNotFound(err) {
		return open, nil
	}
	if err != nil {
		return open, err
	}
	closed := decryptErrors{}
	for e, err := range listEntries[entry](ctx, &c.apiClient, reference{ns: ns}, linearizable) {
		if err != nil {
			return open, err
		}
		if !isEncrypted(e.Value) {
			continue
		}
		value, err := decryptSecret(e.Value)
		if err != nil {
			closed.add(e.Key, withShareHint(ns, err))
		}
		open.secrets[e.Key] = value
	}
	if err := closed.err(); err != nil {
		return open, fmt.Errorf("nothing was changed in %s: %w", ns, err)
	}
	return open, nil
}

// resealCmd is "confman reseal".
type resealCmd struct{ *cli }

// run seals all secrets of a namespace anew, for those who are its recipients now.
func (c *resealCmd) run(ctx context.Context, args []string) error {
	ns := args[0]
	c.comment = cmp.Or(c.comment, "the same secrets, sealed for "+recipientsKey)
	open, err := c.decryptNamespace(ctx, ns)
	if err != nil {
		return err
	}
	recipients, err := c.loadRecipients(ctx, reference{ns: ns}, "")
	if err != nil {
		return err
	}
	if len(recipients.keys) == 0 { // a copy has brought secrets into a namespace without any
		own, _ := ownPublicKeys()
		recipients, err = newRecipientSet(ns, own)
		if err != nil {
			return err
		}
	}
	if err := c.warnCanceledReverts(ctx, []decryptedNamespace{open}); err != nil {
		return err
	}
	if len(open.secrets) > 0 && !recipients.includesUser() && isInteractive() {
		if err := c.confirm("you could not open the secrets of " + ns + " any more yourself; seal them all the same?"); err != nil {
			return err
		}
	}
	if len(open.secrets) == 0 {
		fmt.Printf("%s has no secrets\n", ns)
		return nil
	}
	secrets, err := recipients.encryptAll(open.secrets) // all, before the first one is sent
	if err != nil {
		return err
	}

	for len(secrets) > 0 {
		part, size := map[string]string{}, 0
		for key, secret := range secrets {
			if size += len(secret); size > 1<<20 && len(part) > 0 {
				break
			}
			part[key] = secret
			delete(secrets, key)
		}
		done, err := c.submit(ctx, writeRequest{ns: ns, values: part, ifMatch: &open.version})
		if errors.Is(err, errPrecondition) {
			return fmt.Errorf("somebody has changed %s meanwhile, so not all secrets are sealed anew; call confman reseal %s again", ns, ns)
		}
		if err != nil {
			return err
		}
		open.version = done.version
		c.printResult(done)
	}
	warnf("%s; whoever was a reader before may have kept what he read; change a secret where it is used if that matters", recipients)
	return nil
}

// set and edit ask whether to encrypt what looks like a password, before any node sees it. Whoever says yes first in a new namespace becomes the first
// one who can open its secrets.

// offerEncryption asks whether settings that look like passwords should be secrets, and returns the names of those that should. Where nobody can be asked, it
// says how to seal them.
func (c *cli) offerEncryption(ctx context.Context, sent encryptedFile, ns string, selected secretSelection) (names []string, err error) {
	for name, value := range sent.values {
		before, isThere := sent.existing[name]
		isOpenThere := isThere && before != "" && !isEncrypted(before)
		if !isOpenThere && !isEncrypted(before) && !selected.has(name) && name != recipientsKey && looksLikePassword(name, value) {
			names = append(names, name)
		}
	}
	if names == nil {
		return nil, nil
	}
	isRules, err := c.isRulesNamespace(ctx, sent, ns)
	if err != nil || isRules { // what a password must look like is none
		return nil, err
	}
	slices.Sort(names)
	list := strings.Join(names, ", ")
	if c.yes || !isInteractive() {
		warnf("not encrypted, though they look like passwords: %s; -secret=%s encrypts them", list, strings.Join(names, ","))
		return nil, nil
	}

	there, err := c.loadRecipients(ctx, reference{ns: ns}, sent.values[recipientsKey])
	if err != nil {
		return nil, err
	}
	choices, after := defaultYes, "You and your programs can still read them."
	switch {
	case !sent.isNew && !there.isStored():
		choices = yesOrNo
		after = fmt.Sprintf("Programs that run with %s start again only if they have a private key.", ns)
	case there.isStored() && !there.includesUser():
		after = fmt.Sprintf("Whoever can open the secrets of %s can still read them, and you cannot.", ns)
	}
	yes, err := promptOnTTY(fmt.Sprintf("these look like passwords: %s. Encrypt them? %s", list, after), choices)
	if err != nil || !yes {
		return nil, err
	}
	return names, nil
}

// isRulesNamespace reports whether a namespace has rules for others, or gets some by what is sent.
func (c *cli) isRulesNamespace(ctx context.Context, sent encryptedFile, ns string) (bool, error) {
	if sent.isNew || sent.values[rulesKey] != "" {
		return sent.values[rulesKey] != "", nil
	}
	_, err := c.getEntry(ctx, reference{ns: ns}, rulesKey)
	if isNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

// initialRecipients returns the public keys for a namespace whose secrets nobody can open yet: this user's, for whom it makes a private key if he has none, and
// those that the name always has.
func (c *cli) initialRecipients(ctx context.Context, ns string) (recipientSet, error) {
	all, err := c.loadAddressBook(ctx)
	if err != nil {
		return recipientSet{}, err
	}
	always := all.publicKeys(alwaysRecipient)
	public, missing := ownPublicKeys()
	if missing != nil && inContainer() && len(always) > 0 {
		return newRecipientSet(ns, always)
	}
	if missing != nil && inContainer() {
		return recipientSet{}, fmt.Errorf("nothing was changed: nobody can open secrets of %s yet, and a private key that is made here is lost with this container; "+
			"call confman set on your own machine, or mount a key and name it in CONFMAN_AGE_KEY_FILE", ns)
	}
	if missing != nil {
		file, err := ensureIdentity()
		if err == nil {
			public, err = ownPublicKeys()
		}
		if err != nil {
			return recipientSet{}, fmt.Errorf("nothing was changed, because no private key can be kept here: %w", err)
		}
		warnf("your private key is in %s; keep a copy in a password manager, because without it the secrets are lost", file)
	}
	warnf("a program on another machine needs a private key too: call confman -keygen age there, and then here confman share %s NAME age1...", ns)

	return newRecipientSet(ns, public, always)
}

// uniqueStrings joins lists of public keys.
func uniqueStrings(lists ...[]string) (all []string) {
	for _, key := range slices.Concat(lists...) {
		if !slices.Contains(all, key) {
			all = append(all, key)
		}
	}
	return all
}

// Which settings look like passwords, by the name or by the value. console/password.js has the same rules for the page.

// looksLikePassword reports whether a setting seems to hold a password that others should not read.
func looksLikePassword(name, value string) bool {
	value = strings.TrimSpace(value)
	if isEncrypted(value) || value == redactedValue {
		return false
	}
	if passwordValuePattern.MatchString(value) {
		return true
	}

	words := envName("_" + camelCaseBoundary.ReplaceAllString(name, "${1}_$2")) // each word begins with _
	if !passwordNamePattern.MatchString(words) || strings.Contains(words, "_PUBLIC_") {
		return false
	}
	return value != "" && !slices.Contains(booleanWords, strings.ToLower(value)) && !nonPasswordPattern.MatchString(value)
}

// camelCaseBoundary is where a word begins in smtpPass.
var camelCaseBoundary = regexp.MustCompile(`([a-z0-9])([A-Z])`)

// passwordNamePattern is for names that end with the word for a password. What follows it in others says that they are about one: TOKEN_TTL, SECRET_NAME.
var passwordNamePattern = regexp.MustCompile(`(` +
	`(PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|CREDENTIAL|API_?KEY)S?` +
	`|_(DB)?(PASS|PWD|PW)` +
	`|_SALT` +
	`|_(PRIVATE|SIGNING|MASTER|AUTH|FERNET|LICENSE|[A-Z]*CRYPT[A-Z]*)_?KEYS?` +
	`)(_?V?[0-9]+|_(ACCESS|KEY|BASE|VALUE|OLD|NEW|PREVIOUS|TEST|DEV|STAGING|PROD|PRODUCTION))*$`)

// passwordValuePattern is for values that say themselves what they are. A placeholder for a password, as ${DB_PASSWORD}, is none.
var passwordValuePattern = regexp.MustCompile(
	`://[^\s/?#:]*:[^\s/@$<{*][^\s/@]*@` + // in an address
		`|:[^\s/@:"$<{*][^\s/@:"]*@(tcp|unix)\(` + // of a database in Go
		`|\b([Pp]assword|PASSWORD|[Pp]wd|PWD|AccountKey|SharedAccessKey)[ \t]*=[ \t]*["']?[^\s"'&;$<{*%]` + // in a connection string
		`|[?&](token|api_?key|access_token|secret|sig)=[\w%.-]{16}` + // in a webhook's address
		`|hooks\.slack\.com/(services|workflows|triggers)/\w|discord(app)?\.com/api/webhooks/\d|\.webhook\.office\.com/webhook` +
		`|-----BEGIN [A-Z ]*PRIVATE KEY|\bAGE-SECRET-KEY-|PuTTY-User-Key-File` +
		`|\bcm_[\w-]{43}` + // an API key of Confman
		`|[\w-]\.eyJ[\w-]{8,}\.[\w-]{8}` + // the end of a JSON Web Token
		`|\b(gh[oprsu]|github_pat|npm|hf)_[A-Za-z0-9]{16}` +
		`|\b(gl(pat|dt|rt|cbt|ptt|agent)-|xox[a-z]-|xapp-|pypi-AgE|dop_v1_|dckr_pat_|hvs\.|ya29\.|GOCSPX-|AIza|ABSK)[\w-]{16}` +
		`|\b([rs]k_(live|test)_\w|whsec_\w|sk-[\w-]{5})[\w-]{15}|\bSG\.[\w-]{16,}\.[\w-]{16}` + // Stripe, OpenAI and others, SendGrid
		`|^base64:[A-Za-z0-9+/]{43}=$`) // Laravel

// booleanWords are values that turn something on or off, in small letters.
var booleanWords = []string{"true", "false", "yes", "no", "on", "off", "enabled", "disabled", "null", "nil", "none", "undefined"}

// nonPasswordPattern is for what cannot be a password, although the name says so.
var nonPasswordPattern = regexp.MustCompile(`(?s)^(` +
	`[-+]?[0-9][0-9.,_]*` +
	`|([0-9]+(\.[0-9]+)?(ns|us|ms|[smhdwy]))+|[0-9]+ ?(second|minute|hour|day|week|month|year)s?|PT?[0-9]+[YMWDHS]` +
	`|\$\{[^}]*\}|\$\([^)]*\)|\$[A-Z][A-Z0-9_]*|%[A-Z][A-Z0-9_]*%|\{\{.*\}\}|<[^>]*>` + // stands for another value
	`|(~|\.\.?)?/[A-Za-z_.-]+(/.*)?|[A-Za-z]:\\.*|[\w./\\-]+\.(json|pem|key|crt|p12|pfx|jks|txt|ya?ml)` + // a file
	`|[a-z][a-z0-9+.:-]*://.*|arn:.*` + // an address
	`|(age1|(sk-)?(ssh|ecdsa)-|-----BEGIN (CERTIFICATE|[A-Z ]*PUBLIC KEY)).*` +
	`)$`)
