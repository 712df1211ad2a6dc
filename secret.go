// Secrets: values that only programs can read. A command seals one before it sends it, as a text that the program age opens too, and opens it where a
// program starts. So no node ever has the value, or a key for it.

package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode"

	"filippo.io/age"
	"filippo.io/age/armor"
)

// recipientsKey is the setting that lists who can open the secrets of a namespace: public keys of age, separated by blanks.
const recipientsKey = "AGE_RECIPIENTS"

// namesNamespace has the public keys of people and servers under names that others know. Who has the name always can open the secrets of each
// namespace that is new.
const (
	namesNamespace  = "confman.names"
	alwaysRecipient = "always"
)

// maxSecretSize is how many bytes a secret may have. Sealed it has a third more, and that must fit into a value.
const maxSecretSize = 700 << 10

// redactedValue stands for a secret where people look at settings.
const redactedValue = "(sealed)"

// isEncrypted reports whether a value is a secret.
func isEncrypted(value string) bool {
	return strings.HasPrefix(strings.TrimLeft(value, " \t\r\n"), armor.Header)
}

// redact is a value as people see it.
func redact(value string) string {
	if isEncrypted(value) {
		return redactedValue
	}
	return value
}

// parseRecipients returns the public keys in the setting AGE_RECIPIENTS. The error quotes nothing, for it may be a private key.
func parseRecipients(setting string) (recipients []age.Recipient, err error) {
	if strings.Contains(setting, "AGE-SECRET-KEY-") {
		return nil, fmt.Errorf("%s holds a private key; give it the public one, which begins with age1: confman -keygen age prints yours", recipientsKey)
	}
	for i, word := range splitRecipients(setting) {
		r, err := age.ParseRecipients(strings.NewReader(word))
		if plugin := pluginRecipient.FindStringSubmatch(word); err != nil && plugin != nil {
			return nil, fmt.Errorf("word %d of %s is a key of the age plugin %s, which programs cannot open; confman -keygen age makes one that they can", i+1, recipientsKey, plugin[1])
		}
		if err != nil {
			return nil, fmt.Errorf("word %d of %s is no public key of age; one begins with age1, and confman -keygen age prints yours", i+1, recipientsKey)
		}
		recipients = append(recipients, r...)
	}
	return recipients, nil
}

// pluginRecipient matches a public key for which age needs a program of its own, such as age1yubikey1....
var pluginRecipient = regexp.MustCompile(`^age1([a-z0-9-]+)1[a-z0-9]{20,}$`)

// splitRecipients returns the public keys in a list as people type it. It is stored with blanks, because older commands know only these.
func splitRecipients(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// encryptSecret makes a secret of a value.
func encryptSecret(recipients []age.Recipient, value string) (string, error) {
	if len(value) > maxSecretSize {
		return "", fmt.Errorf("it has %d bytes, and a secret at most %d", len(value), maxSecretSize)
	}
	var text strings.Builder
	lines := armor.NewWriter(&text)
	w, err := age.Encrypt(lines, recipients...)
	if err != nil {
		return "", err
	}
	if _, err := io.WriteString(w, value); err != nil {
		return "", err
	}
	if err := errors.Join(w.Close(), lines.Close()); err != nil {
		return "", err
	}
	return text.String(), nil
}

// countRecipients returns for how many a secret is sealed. Each has a line in its head.
func countRecipients(secret string) int {
	head, _ := io.ReadAll(armor.NewReader(strings.NewReader(secret)))
	head, _, _ = bytes.Cut(head, []byte("\n---"))
	return bytes.Count(head, []byte("\n-> "))
}

// errNotRecipient says that this user has a private key, and none for the secret.
var errNotRecipient = errors.New("it is sealed for others")

// errCorruptSecret says that a secret cannot be opened by anybody.
var errCorruptSecret = errors.New("its age text is damaged; set it again")

// decryptSecret returns the value of a secret, if this user has a private key for it.
func decryptSecret(secret string) (string, error) {
	keys, missing := loadIdentities()
	if len(keys) == 0 {
		return "", missing
	}
	r, err := age.Decrypt(armor.NewReader(strings.NewReader(secret)), keys...)
	if others, isForOthers := errors.AsType[*age.NoIdentityMatchError](err); isForOthers {
		switch {
		case missing != nil:
			return "", missing
		case slices.Contains(others.StanzaTypes, "scrypt"):
			return "", errors.New("it is sealed with a passphrase, which no program can type; set it again")
		}
		return "", errNotRecipient
	}
	if err != nil {
		return "", errCorruptSecret
	}
	value, err := io.ReadAll(r)
	if err != nil {
		return "", errCorruptSecret
	}
	return string(value), nil
}

// loadIdentities returns the private keys of this user. The error is about the last file that has none; the others count.
func loadIdentities() (keys []age.Identity, missing error) {
	names, err := identityFiles()
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		b, err := readIdentityFile(name)
		if errors.Is(err, os.ErrNotExist) {
			missing = fmt.Errorf("there is no private key in %s; confman -keygen age makes one there, and CONFMAN_AGE_KEY_FILE names another file", name)
			if inContainer() {
				missing = fmt.Errorf("there is no private key in %s; mount a file with one into this container, and name it in CONFMAN_AGE_KEY_FILE", name)
			}
			continue
		}
		if err != nil {
			missing = withChownHint(filepath.Dir(name), err)
			continue
		}
		found := false
		for line := range strings.Lines(normalizeText(b)) { // others may stand between them, such as keys of plugins
			if more, err := age.ParseIdentities(strings.NewReader(line)); err == nil {
				keys = append(keys, more...)
				found = true
			}
		}
		if !found {
			missing = fmt.Errorf("%s is no file of private keys, with lines that begin with AGE-SECRET-KEY-", name)
		}
	}
	return keys, missing
}

// pipedIdentities has what was read from private key files that can be read only once, as <(...) in a shell makes them.
var pipedIdentities sync.Map

func readIdentityFile(name string) ([]byte, error) {
	if b, wasRead := pipedIdentities.Load(name); wasRead {
		return b.([]byte), nil
	}
	info, err := os.Stat(name)
	if err != nil {
		return nil, err
	}
	b, err := readInputFile(name)
	if err == nil && !info.Mode().IsRegular() {
		pipedIdentities.Store(name, b)
	}
	return b, err
}

// identityFiles returns the names of the files with this user's private keys.
func identityFiles() ([]string, error) {
	if names := filepath.SplitList(os.Getenv("CONFMAN_AGE_KEY_FILE")); len(names) > 0 {
		return names, nil
	}
	// systemd gives it to a service that has LoadCredential=age.key:FILE.
	credential := filepath.Join(os.Getenv("CREDENTIALS_DIRECTORY"), "age.key")
	if _, err := os.Stat(credential); err == nil && filepath.IsAbs(credential) {
		return []string{credential}, nil
	}
	dir, err := os.UserConfigDir()
	if err != nil {
		return nil, errors.New("it is not known where your private key is; CONFMAN_AGE_KEY_FILE names its file")
	}
	return []string{filepath.Join(dir, "confman", "age.key")}, nil
}

// keygenAge prints the public keys of this user. If there is no private key yet, it makes one.
func keygenAge(w io.Writer) error {
	file, err := ensureIdentity()
	if err != nil {
		return err
	}
	if file != "" {
		warnf("your private key is in %s; keep a copy in a safe place, because without it the secrets are lost", file)
	}
	keys, err := ownPublicKeys()
	if err != nil {
		return err
	}
	if file != "" || isTerminal(os.Stderr) {
		warnf("who can open the secrets of NS lets you open them with: confman share NS YOUR-NAME %s", keys[0])
	}
	for _, key := range keys {
		if _, err := fmt.Fprintln(w, key); err != nil {
			return err
		}
	}
	return nil
}

// ensureIdentity makes a private key for this user, if he has none, and returns its file then.
func ensureIdentity() (file string, err error) {
	names, err := identityFiles()
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(names[0]); !errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return names[0], createIdentityFile(names[0])
}

// ownPublicKeys returns the public keys of this user. The error says why there is none.
func ownPublicKeys() (public []string, err error) {
	keys, missing := loadIdentities()
	if len(keys) == 0 {
		return nil, missing
	}
	for _, key := range keys {
		switch key := key.(type) {
		case *age.X25519Identity:
			public = append(public, key.Recipient().String())
		case *age.HybridIdentity:
			public = append(public, key.Recipient().String())
		}
	}
	return public, nil
}

// createIdentityFile makes a file with a new private key, for its owner only.
func createIdentityFile(name string) error {
	file, err := filepath.Abs(name)
	if err != nil {
		return err
	}
	data, err := filepath.Abs("data")
	if err != nil {
		return err
	}
	if strings.HasPrefix(file, data+string(filepath.Separator)) || fileExists(filepath.Join(filepath.Dir(file), "state.db")) {
		return usageErrorf("a private key does not belong to the data of a node, which it protects; name another place in CONFMAN_AGE_KEY_FILE")
	}

	key, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(f, "# public key: %s\n%s\n", key.Recipient(), key)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		os.Remove(file) // nobody has its public key yet
		return err
	}
	return syncDir(filepath.Dir(file))
}

// encryptBody implements ?seal, for clients that cannot encrypt secrets themselves. The node that receives
// the request encrypts its values to the namespace's recipients before anything else sees them, so
// the plaintext reaches no log, disk or other node. The request then continues as if the client had
// sent encrypted values.
func (c *request) encryptBody() error {
	if !c.query.Has("seal") {
		return nil
	}
	sealBody := c.encryptFile
	if c.route.method == http.MethodPut {
		sealBody = c.encryptValue
	}
	if err := sealBody(); err != nil {
		return err
	}
	c.query.Del("seal")
	c.query.Del("key")
	c.r.URL.RawQuery = c.query.Encode()
	return nil
}

// encryptValue seals the value of one key.
func (c *request) encryptValue() error {
	if c.key == recipientsKey {
		return errBadRequest.errorf("%s says who can open secrets, and is none itself; leave seal out", recipientsKey)
	}
	ch, err := c.parseEntryBody()
	if err != nil {
		return err
	}
	list, _, err := c.storedRecipients()
	if err != nil {
		return err
	}
	secrets, err := c.encryptValues(list, map[string]string{c.key: *ch.Value})
	if err != nil {
		return err
	}
	c.rawBody = []byte(cmp.Or(secrets[c.key], *ch.Value))
	c.query.Set("raw", "")
	c.query.Del("type")
	return nil
}

// encryptFile seals the values of a file or an object that key names, or all but AGE_RECIPIENTS, which counts already if it is among them.
func (c *request) encryptFile() error {
	for _, name := range []string{"from", "rename"} {
		if c.query.Has(name) {
			return errBadRequest.errorf("%s and seal exclude each other; only values that you send are sealed", name)
		}
	}
	f := importFile{ns: c.ns}
	var err error
	if c.query.Has("raw") {
		f, err = parseImportFile(c.ns, c.rawBody)
	} else {
		err = c.decodeBody(&f.object)
	}
	if err != nil {
		return err
	}
	values := f.values()
	list := values[recipientsKey]
	if chosen, ok := c.query["key"]; ok {
		all := values
		values = map[string]string{}
		for _, name := range chosen {
			value, ok := all[name]
			if !ok {
				return errBadRequest.quotef("key names %s, which has no value here that could be sealed", truncate(name, 100))
			}
			values[name] = value
		}
	}
	delete(values, recipientsKey)
	if len(values) == 0 {
		return nil
	}

	isFirst := false
	if list == "" {
		list, isFirst, err = c.storedRecipients()
		if err != nil {
			return err
		}
	}
	secrets, err := c.encryptValues(list, values)
	if err != nil {
		return err
	}
	if isFirst {
		secrets[recipientsKey] = strings.Join(splitRecipients(list), " ")
	}
	c.rawBody, err = f.marshalWith(secrets)
	return err
}

// storedRecipients returns the AGE_RECIPIENTS of the request's namespace. isFirst says that it has none yet. Then whoever can always open secrets counts.
func (c *request) storedRecipients() (list string, isFirst bool, err error) {
	if err := c.s.awaitReadIndex(c, noBarrier); err != nil {
		return "", false, err
	}
	err = c.s.store.view(func(v *view) error {
		list = v.valueOrEmpty(c.ns, recipientsKey)
		if list != "" {
			return nil
		}
		isFirst = true
		list = v.valueOrEmpty(namesNamespace, alwaysRecipient)
		return nil
	})
	return list, isFirst, err
}

// valueOrEmpty returns the value of a key, or "" if it is not there.
func (v *view) valueOrEmpty(ns, key string) string {
	if e := v.entry(ns, key); e != nil {
		return e.Value
	}
	return ""
}

// encryptValues seals values for a list of recipients. What is sealed already stays as it is.
func (c *request) encryptValues(list string, values map[string]string) (secrets map[string]string, err error) {
	recipients, err := parseRecipients(list)
	if err != nil {
		return nil, errConflict.errorf("%v", err)
	}
	if len(recipients) == 0 {
		return nil, errConflict.errorf("nobody could read a secret of %s; send %s with it, the public keys of those who can, from confman -keygen age", c.ns, recipientsKey)
	}
	secrets = map[string]string{}
	for name, value := range values {
		if isEncrypted(value) {
			continue
		}
		secrets[name], err = encryptSecret(recipients, value)
		if err != nil {
			return nil, errInvalidValue.quotef("%s cannot be sealed: %v", truncate(name, 100), err)
		}
	}
	return secrets, nil
}
