// Client-side encryption: which values of a file a command encrypts before sending them. Once a
// setting is a secret, later writes keep it encrypted. cli_recipients.go decides to whom; the age
// primitives are in secret.go.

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
	"unicode"
)

// A secretSelection is the value of the -secret flag.
type secretSelection struct {
	enabled bool
	names   []string     // empty means all settings
	expires expiryChoice // for those

	isUnavailable bool // -secret cannot select the values, which come from arguments or an editor
}

func (s secretSelection) has(name string) bool {
	return s.enabled && (len(s.names) == 0 || slices.Contains(s.names, name))
}

// add adds one use of -secret to the selection. Without names, it selects everything.
func (s *secretSelection) add(list string) error {
	names := strings.Split(list, ",")
	if slices.Contains(names, "") {
		return errEmptyKey
	}
	selectsAll := s.enabled && s.names == nil
	if selectsAll || list == "true" {
		s.names = nil
	} else {
		s.names = append(s.names, names...)
	}
	s.enabled = true
	return nil
}

// expiryOf returns what -expires asks for a setting, or nil.
func (s secretSelection) expiryOf(name string) expiryChoice {
	if !s.has(name) || name == recipientsKey {
		return nil
	}
	return s.expires
}

// An encryptedFile is a file on its way into a namespace.
type encryptedFile struct {
	values   map[string]string // by name
	existing map[string]string // the values that they replace; see predecessors
	isNew    bool              // the namespace does not exist yet
	newKeys  map[string]string // by name: the keys that it adds to a namespace with recipients

	types          map[string]string     // of the values that have one; the others inherit theirs
	stored         map[string]entry      // the entries that hold the existing values
	exposed        exposedValues         // the namespace's plaintext
	asWritten      map[string]typedValue // what to encrypt instead of some values
	retypesSecrets bool                  // a secret counts as changed if only its type differs

	isNamed bool // the user has named each key, so it is not a file; see restateTemporary

	// Set once the secrets are encrypted.
	replacements map[string]string // see encryptSelected
	changes      []change
	notes        []string // about the changes
}

// newEncryptedFile pairs values with what they replace in a namespace. keys maps the names that are
// not keys themselves.
func newEncryptedFile(current namespaceData, values, types, keys map[string]string) encryptedFile {
	file := encryptedFile{
		values: values, types: types, isNew: current.entries == nil,
		existing: map[string]string{}, stored: map[string]entry{}, newKeys: map[string]string{}, exposed: exposedValues{},
	}
	for key, e := range current.entries {
		file.exposed.add(key, e.Value)
	}
	predecessor := predecessors(current.entries)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		key := cmp.Or(keys[name], name)
		e := predecessor(key)
		if e.Key == "" {
			if current.entries[recipientsKey].Value != "" {
				file.newKeys[name] = key
			}
			continue
		}
		file.existing[name], file.stored[name] = e.Value, e
		if e.Key != key && !isEncrypted(values[name]) {
			warnf("encrypting the new key %s, because the secret %s has the same variable name", key, e.Key)
		}
	}
	return file
}

// encryptFlatFile encrypts the selected settings of a file and those that are already secrets in the
// namespace, and plans its write. With prune, the file is an edited export, and the variables that it
// omits are deleted. checkTypes decides about a result of lostTypes that is not empty.
func (c *cli) encryptFlatFile(ctx context.Context, f importFile, current namespaceData, selected secretSelection, prune bool,
	checkTypes func(finding string) error,
) (file encryptedFile, err error) {
	if err := checkNewKeys(len(f.settings)+len(f.object), len(current.entries)); err != nil {
		return file, err
	}
	parsed, err := f.parsed()
	if err != nil {
		return file, describeProblem(err)
	}
	parsed.isEdited = prune
	stored := current.typedValues()
	resolved, err := parsed.resolve(stored, prune)
	if err == nil { // refuse a file before any prompt
		listed := resolved
		listed.values = maps.Clone(resolved.values)
		maps.DeleteFunc(listed.values, func(_ string, v typedValue) bool { return v.Value == redactedValue }) // see classifySecrets
		err = file.plan(listed, stored, prune)
	}
	if err != nil {
		return file, describeProblem(err)
	}
	if finding := resolved.lostTypes(stored); finding != "" {
		if err := checkTypes(finding); err != nil {
			return file, err
		}
	}

	file = newEncryptedFile(current, f.values(), f.types(), resolved.keys)
	file.retypesSecrets = f.typ != ""
	for name := range file.values { // an empty value may stand for a null
		v := resolved.values[resolved.keys[name]]
		file.values[name] = v.Value
		if v.isNull() {
			file.types[name] = v.Type
		}
	}
	if file.replacements, err = c.encryptSelected(ctx, f.ns, file, selected); err != nil {
		return file, err
	}
	for name, value := range file.replacements {
		key := cmp.Or(resolved.keys[name], name)
		file.values[name], resolved.values[key] = value, typedValue{value, "string"}
		if f.object == nil {
			resolved.values[key] = typedValue{value, keptType(stored[key], value)}
		}
	}
	if err := file.plan(resolved, stored, prune); err != nil {
		return file, describeProblem(err)
	}
	changes, notes := deleteEmptyParents(file.changes, func(key string) typedValue { return stored[key] })
	file.changes, file.notes = changes, append(file.notes, notes...)
	return file, nil
}

// checkNewKeys refuses a file that must add more keys than one write can, before any work on its values.
func checkNewKeys(inFile, stored int) error {
	if inFile-stored > maxChanges {
		return describeProblem(errTooManyKeys)
	}
	return nil
}

// confirmLostTypes asks about a result of lostTypes.
func (c *cli) confirmLostTypes(finding string) error {
	if c.yes || c.now { // a kill switch must not stop for a doubt
		return nil
	}
	return askToProceed(finding, "Store the text?", "correct the value, or add -y to store it as a string")
}

// plan sets the changes that import a resolved file.
func (f *encryptedFile) plan(resolved parsedFile, stored map[string]typedValue, prune bool) error {
	changes, extras, err := resolved.planImport(stored, prune)
	f.changes, f.notes = changes, extras.Notes
	return err
}

// describeProblem converts an error from code that the CLI shares with the server to its detail.
func describeProblem(err error) error {
	if err == nil {
		return nil
	}
	return errors.New(asProblem(err).detail)
}

// encryptSelected returns what to send in place of some values of a file: the ciphertexts of the
// selected settings, of existing secrets and of passwords that the user accepts, and the recipients.
func (c *cli) encryptSelected(ctx context.Context, ns string, file encryptedFile, selected secretSelection) (map[string]string, error) {
	if err := cmp.Or(checkSizes(file.values), checkRecipients(file.values)); err != nil {
		return nil, err
	}
	accepted, err := c.askAboutSecrets(ctx, file, ns, selected)
	if err != nil {
		return nil, err
	}
	expiryOf := selected.expiryOf // not for the accepted ones
	if accepted != nil {
		selected = secretSelection{enabled: true, names: slices.Concat(selected.names, accepted)}
	}
	asParsed := file.restoreAsWritten(selected)
	replacements, plaintexts, err := c.classifySecrets(ns, file, selected)
	if err != nil {
		return nil, err
	}
	redated, err := file.redatedSecrets(replacements, expiryOf)
	if err != nil {
		return nil, err
	}
	maps.Copy(plaintexts, redated)
	maps.Copy(plaintexts, file.retypedSecrets(replacements))

	oldList := file.existing[recipientsKey]
	list := strings.Join(splitRecipients(file.values[recipientsKey]), " ")
	if list != file.values[recipientsKey] {
		replacements[recipientsKey] = list // always stored with spaces as separators
	}
	if list != "" && oldList != "" {
		warnRecipientChange(ns, oldList, list)
	}
	if len(plaintexts) == 0 {
		file.printExpiries(replacements, expiryOf)
		return replacements, nil
	}

	if list == oldList {
		list = "" // load the stored entry, which records who last changed it
	}
	recipients, err := c.loadRecipients(ctx, reference{ns: ns}, list)
	if err != nil {
		return nil, err
	}
	if !recipients.isStored() && isInteractive() {
		if recipients, err = recipients.startingWithUser(); err != nil {
			return nil, err
		}
	}

	if err := file.checkRedated(redated, recipients); err != nil {
		return nil, err
	}
	for name := range plaintexts {
		if err := c.addMarked(ctx, file.exposed, file.stored[name], recipients); err != nil {
			return nil, err
		}
	}
	encrypted, err := recipients.encryptAll(plaintexts, file.labels(recipients, plaintexts, asParsed, expiryOf))
	if err != nil {
		return nil, err
	}
	maps.Copy(replacements, encrypted)
	warnf("%s: %s", recipients, joinKeys(slices.Sorted(maps.Keys(plaintexts))))
	file.printExpiries(replacements, expiryOf)
	return replacements, c.warnSetRecipients(ctx, recipients, file, plaintexts)
}

// askAboutSecrets is confirmBlanks and offerEncryption. -y answers both, so a script learns of both.
func (c *cli) askAboutSecrets(ctx context.Context, file encryptedFile, ns string, selected secretSelection) (accepted []string, err error) {
	refusal := c.confirmBlanks(file)
	if refusal != nil && isInteractive() {
		return nil, refusal
	}
	accepted, err = c.offerEncryption(ctx, file, ns, selected)
	return accepted, errors.Join(refusal, err)
}

// confirmBlanks asks before a blank replaces a secret. That is usually an unset variable or the output of
// a failed command, and no later output reveals it.
func (c *cli) confirmBlanks(file encryptedFile) error {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(file.values)) {
		old := file.existing[name]
		erases := isEncrypted(old) && typedValue{file.values[name], file.types[name]}.isBlank()
		if erases && !tryDecrypt(typedValue{Value: old}).isBlank() {
			names = append(names, name)
		}
	}
	if names == nil || c.yes {
		return nil
	}
	return askToProceed("these secrets would become blank: "+joinKeys(names), "Erase them?",
		"check for an unset variable or an empty file, or add -y to erase them")
}

func (v typedValue) isBlank() bool { return strings.TrimSpace(v.text()) == "" }

// addMarked adds the value of old to x, if that is a secret which is due for rotation. A user who cannot
// decrypt it can still read any plaintext in the key's history.
func (c *cli) addMarked(ctx context.Context, x exposedValues, old entry, to recipientSet) error {
	if !isEncrypted(old.Value) || !readLabel(old.Value).reencrypted(to.ns, to.publicKeys()).mustRotate {
		return nil
	}
	if plaintext, err := decryptSecret(old.Value); err == nil {
		x.add(old.Key, plaintext)
		return nil
	}
	const maxEvents = 1000
	count := 0
	for e, err := range listEvents[event](ctx, &c.apiClient, auditQuery{ns: to.ns, key: old.Key, pageSize: "1000"}) {
		if count++; err != nil || count > maxEvents {
			return err
		}
		x.add(old.Key, *cmp.Or(e.OldValue, new("")))
	}
	return nil
}

// checkSizes refuses a value that no server accepts, before the search for passwords spends seconds on it.
func checkSizes(values map[string]string) error {
	for name, value := range values {
		if len(value) > maxValueBytes {
			return fmt.Errorf("%s has %d bytes, and no value may have more than %d; store the data elsewhere and its URL here",
				truncate(name, 100), len(value), maxValueBytes)
		}
	}
	return nil
}

// restoreAsWritten gives the values that will be secrets the form that they have in the file. It
// returns all values as they were parsed.
func (f encryptedFile) restoreAsWritten(selected secretSelection) (asParsed map[string]string) {
	asParsed = maps.Clone(f.values)
	for name, v := range f.asWritten {
		parsed, ok := f.values[name]
		if !ok || parsed == redactedValue {
			continue
		}
		if selected.has(name) || isEncrypted(f.existing[name]) {
			f.values[name], f.types[name] = v.Value, v.Type
		}
	}
	return asParsed
}

// retypedSecrets returns the plaintexts of the unchanged secrets to which the file gives another type.
func (f encryptedFile) retypedSecrets(unchanged map[string]string) map[string]string {
	plaintexts := map[string]string{}
	if !f.retypesSecrets {
		return plaintexts
	}
	for name, secret := range unchanged {
		typ, value := f.types[name], f.values[name]
		if typ == "" || value == redactedValue {
			continue
		}
		storedType := cmp.Or(readLabel(secret).typ, "string")
		if typ != storedType {
			plaintexts[name] = value
		}
	}
	return plaintexts
}

// labels returns the labels of new secrets. asParsed is the result of restoreAsWritten.
func (f encryptedFile) labels(to recipientSet, plaintexts, asParsed map[string]string, expiryOf func(string) expiryChoice) map[string]label {
	labels := map[string]label{}
	for name, typ := range f.plaintextTypes(plaintexts) {
		value, ok := plaintexts[name]
		if !ok {
			continue
		}
		old := f.existing[name]
		l := newLabel(old, value, time.Now(), expiryOf(name))
		if isEncrypted(old) && secretEquals(old, value) { // only its type, date or namespace changes
			l = readLabel(old).reencrypted(to.ns, to.publicKeys())
			l.expiry = l.chosenExpiry(expiryOf(name), time.Now())
		}
		l.typ = typ
		if !l.mustRotate {
			l.mustRotate = f.exposed.has(name, value) || f.exposed.has(name, asParsed[name])
		}
		labels[name] = l
	}
	return labels
}

// plaintextTypes returns the types to record in new secrets, and warns about those that are lost.
func (f encryptedFile) plaintextTypes(plaintexts map[string]string) map[string]string {
	types := maps.Clone(f.types)
	for _, name := range slices.Sorted(maps.Keys(plaintexts)) {
		if types[name] != "" {
			continue
		}
		typ, note := inheritType(name, typedValue{f.existing[name], f.stored[name].Type}, plaintexts[name])
		if note != "" {
			warnf("%s", note)
		}
		types[name] = typ
	}
	return types
}

// checkRecipients rejects an invalid AGE_RECIPIENTS before it is sent to a node.
func checkRecipients(values map[string]string) error {
	for name, value := range values {
		if name != recipientsKey && envName(name) == recipientsKey {
			return fmt.Errorf("%s does not set the recipients of secrets; write %s in uppercase", name, recipientsKey)
		}
		if name == recipientsKey && strings.TrimSpace(value) == "" {
			return fmt.Errorf(`%s is empty; check for an unset variable, or remove it with "confman rm"`, recipientsKey)
		}
	}
	return checkRecipientList(values[recipientsKey])
}

// checkRecipientList returns an error unless a list is empty, or a secret can be encrypted to it.
func checkRecipientList(list string) error {
	recipients, err := parseRecipients(list)
	if err != nil || len(recipients) == 0 {
		return err
	}
	if _, err := encryptSecret(recipients, "check", "", ""); err != nil {
		return fmt.Errorf("the public keys in %s cannot be used together: %w", recipientsKey, err)
	}
	return nil
}

// classifySecrets returns the existing ciphertexts of unchanged secrets, and the plaintexts that
// must be encrypted.
func (c *cli) classifySecrets(ns string, file encryptedFile, selected secretSelection) (unchanged, plaintexts map[string]string, err error) {
	values, existing := file.values, file.existing
	for _, name := range selected.names {
		if _, ok := values[name]; !ok {
			return nil, nil, usageErrorf("the input has no setting %s to encrypt; use -secret alone to encrypt all settings",
				truncate(name, 100))
		}
	}

	isSelected := func(name string) bool { return selected.has(name) && name != recipientsKey }
	unchanged, plaintexts = map[string]string{}, map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		value, old := values[name], existing[name]
		switch {
		case isEncrypted(value):
			if _, err := decryptSecret(value); err == errCorruptSecret {
				return nil, nil, fmt.Errorf("nothing was changed: %s is not a valid age ciphertext; copy it again", name)
			}
		case keepsCiphertext(ns, old, value):
			unchanged[name] = old
		case value == redactedValue && !isHiddenInExport(file.stored[name].Key, old):
			return nil, nil, placeholderError{ns, name, c.setSecretCommand(ns, name)}
		case value == redactedValue && isSelected(name):
			return nil, nil, fmt.Errorf(`nothing was changed, because %s is stored as plaintext, and the input has only %s for it; `+
				`to encrypt a new value, run "%s"`, name, redactedValue, c.setSecretCommand(ns, name))
		case value == redactedValue:
		case isEncrypted(old) || isSelected(name):
			plaintexts[name] = value
			if old != "" && !isEncrypted(old) {
				warnf("the old value of %s remains unencrypted in the history; rotate it and see \"confman redact -h\"", name)
			}
		}
	}
	return unchanged, plaintexts, nil
}

// A placeholderError means that a setting has the placeholder of a secret, but replaces none.
type placeholderError struct{ ns, name, suggestion string }

func (e placeholderError) Error() string {
	return fmt.Sprintf(`%s is not an existing secret or password, so %s is not a valid value; run "%s", `+
		`or "confman copy" if another namespace has it`, e.name, redactedValue, e.suggestion)
}

// keepsCiphertext reports whether old is a secret that can stay as it is when value is written to
// ns. Only the placeholder keeps a secret that is labelled for another namespace.
func keepsCiphertext(ns, old, value string) bool {
	if !isEncrypted(old) || !secretEquals(old, value) {
		return false
	}
	return value == redactedValue || !readLabel(old).isForeign(ns)
}

// secretEquals reports whether value is the redaction placeholder or the plaintext of secret. It is
// false for a secret that the user cannot decrypt.
func secretEquals(secret, value string) bool {
	if value == redactedValue {
		return true
	}
	plaintext, typ, err := decryptWithType(secret)
	if err != nil {
		return false
	}
	return plaintext == value || typedValue{plaintext, typ}.text() == value
}

// warnRecipientChange warns that a new AGE_RECIPIENTS drops or adds recipients, and that it does not
// re-encrypt existing secrets.
func warnRecipientChange(ns, oldList, newList string) {
	before, after := splitRecipients(oldList), splitRecipients(newList)
	if removed := withoutStrings(before, after); len(removed) > 0 {
		warnf("removing recipients %s; to add a recipient, list the existing ones too", strings.Join(removed, " "))
	}
	if added := withoutStrings(after, before); len(added) > 0 {
		warnf("adding recipients %s", strings.Join(added, " "))
	}
	if !slices.Equal(before, after) {
		warnf(`existing secrets stay encrypted to the previous recipients until you run "confman reseal %s"`, ns)
	}
}

// offerEncryption asks whether to encrypt the settings that look like passwords, before any node
// sees them. It returns their names if the user agrees. If it cannot prompt, it fails.
func (c *cli) offerEncryption(ctx context.Context, file encryptedFile, ns string, selected secretSelection) (names []string, err error) {
	if names = c.findPasswords(ctx, file, ns, selected); names == nil {
		return nil, nil
	}
	isRules, err := c.isRulesNamespace(ctx, file, ns)
	if err != nil || isRules { // a validation rule for a password is not a password
		return nil, err
	}
	list := strings.Join(names, ", ")
	advice := c.encryptionAdvice(ns, names, selected)
	// A secret must never revert to plaintext.
	revertsToPlaintext := c.revert != nil && slices.ContainsFunc(names, func(name string) bool { return file.existing[name] != "" })
	if c.yes || !isInteractive() || revertsToPlaintext {
		isNewLeak := func(name string) bool {
			old := file.existing[name]
			return !looksLikePassword(name, old) || stubPassword.MatchString(old)
		}
		mustAsk := func(name string) bool {
			isExcused := c.now && mayBeKillSwitch(file.values[name])
			return isNewLeak(name) && !isExcused
		}
		if c.yes || !slices.ContainsFunc(names, mustAsk) {
			warnf("not encrypting values that look like passwords: %s; %s", list, advice)
			return nil, nil
		}
		return nil, askToProceed("these values look like passwords: "+list, "Store them as plaintext?",
			advice+", or add -y to store them as plaintext")
	}

	recipients, err := c.loadRecipients(ctx, reference{ns: ns}, file.values[recipientsKey])
	if err != nil {
		return nil, err
	}
	choices := defaultYes
	consequence := fmt.Sprintf("Only these recipients can then read them: %s.", recipients.describe())
	if !file.isNew && !recipients.isStored() {
		choices = yesOrNo
		consequence += fmt.Sprintf(" Applications that use %s will need a private key to start.", ns)
	}
	yes, err := promptOnTTY(fmt.Sprintf("these look like passwords: %s. Encrypt them? %s", list, consequence), choices)
	if err != nil || !yes {
		return nil, err
	}
	return names, nil
}

// stubPassword matches the words that stand in for a password until the real one is known.
var stubPassword = regexp.MustCompile(`(?i)^(todo|tbd|fixme|(change|replace)[-_ ]?me|placeholder|dummy|example|x+)$`)

// askToProceed returns nil if the user accepts a finding at a prompt. A question that cannot be asked is
// an error, which ends in advice.
func askToProceed(finding, question, advice string) error {
	if !isInteractive() {
		return fmt.Errorf("nothing was changed, because %s; %s", finding, advice)
	}
	yes, err := promptOnTTY(finding+". "+question, defaultNo)
	if err == nil && !yes {
		return fmt.Errorf("%w; %s", errDeclined, advice)
	}
	return err
}

// encryptionAdvice says how to store some settings as secrets instead.
func (c *cli) encryptionAdvice(ns string, names []string, selected secretSelection) string {
	if !selected.isUnavailable {
		return fmt.Sprintf("add -secret=%s to encrypt them", shellQuote(strings.Join(names, ",")))
	}
	flags := c.keptFlags("propose", "wait", "type") // a secret must never revert to plaintext
	advice := fmt.Sprintf(`to encrypt one, pipe its value to "confman set %s%s -secret %s"`, ns, flags, shellArgs(names[0]))
	if c.revert != nil {
		advice += ", which makes it permanent"
	}
	return advice
}

// findPasswords returns the settings that a file would store as new plaintext, although they look
// like passwords, contain one that it encrypts, or used to be secrets.
func (c *cli) findPasswords(ctx context.Context, file encryptedFile, ns string, selected secretSelection) (names []string) {
	lookups := 0
	encrypted := file.encryptedPasswords(selected)
	for _, name := range slices.Sorted(maps.Keys(file.values)) {
		value, old := file.values[name], file.existing[name]
		if value == old || name == recipientsKey {
			continue
		}
		willBeSecret := isEncrypted(old) || redact(value) == redactedValue || selected.has(name)
		if willBeSecret {
			continue
		}

		isPartOfValue := func(password string) bool { return strings.Contains(value, password) }
		isPassword := looksLikePassword(name, value) || slices.ContainsFunc(encrypted, isPartOfValue)
		key, isNew := file.newKeys[name]
		needsLookup := isNew && !isPassword && value != ""
		if needsLookup && lookups < maxHistoryLookups {
			lookups++
			isPassword = c.wasSecret(ctx, ns, key)
		}
		if isPassword {
			names = append(names, name)
		}
	}
	return names
}

// encryptedPasswords returns the passwords that a file encrypts, except for short ones and lowercase words
// such as "postgres", which other values can contain by chance.
func (f encryptedFile) encryptedPasswords(selected secretSelection) (passwords []string) {
	const minLength = 8
	if selected.enabled && selected.names == nil { // no value stays plaintext
		return nil
	}
	for name, value := range f.values {
		willBeSecret := selected.has(name) || isEncrypted(f.existing[name])
		isDistinctive := len(value) >= minLength && strings.TrimFunc(value, unicode.IsLower) != ""
		if willBeSecret && isDistinctive && looksLikePassword(name, value) {
			passwords = append(passwords, value)
		}
	}
	return passwords
}

// maxHistoryLookups limits the requests that one write spends on wasSecret.
const maxHistoryLookups = 100

// wasSecret reports whether the history shows that a key held a secret when it was deleted.
func (c *cli) wasSecret(ctx context.Context, ns, key string) bool {
	for e, err := range listEvents[event](ctx, &c.apiClient, auditQuery{ns: ns, key: key, pageSize: "1"}) {
		if err != nil {
			return false
		}
		return e.OldValue != nil && isEncrypted(*e.OldValue)
	}
	return false
}

// isRulesNamespace reports whether a namespace holds validation rules, or will after this write.
func (c *cli) isRulesNamespace(ctx context.Context, file encryptedFile, ns string) (bool, error) {
	if addsRules := file.values[rulesKey] != ""; addsRules || file.isNew {
		return addsRules, nil
	}
	_, err := c.getEntry(ctx, reference{ns: ns}, rulesKey)
	if isNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

// dropComparedNotes removes the server's warnings that a secret may not have been rotated, where the
// user can decrypt the old one. The CLI has then compared the values.
func (c *cli) dropComparedNotes(ctx context.Context, w writeRequest, result *writeResult) {
	i := slices.IndexFunc(result.Coded, func(note codedNote) bool { return note.Code == codeRotationCleared })
	if i < 0 {
		return
	}
	result.dropNotes(codeRotationCleared)
	if w.dryRun { // the write has the note too
		return
	}
	// If this fails, every key gets the warning.
	before, _ := c.readNamespace(ctx, reference{w.ns, fmt.Sprint(result.Revision - 1)}, readOptions{level: preferLinearizable})
	keys := slices.DeleteFunc(slices.Clone(result.Coded[i].Keys), func(key string) bool { return canDecrypt(before.entries[key].Value) })
	if len(keys) > 0 {
		result.Notes = append(result.Notes, rotationClearedNote(keys))
	}
}
