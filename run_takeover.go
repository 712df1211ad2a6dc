// This file keeps "confman run -file" from destroying a file that it did not write, and from passing that
// file's public permissions on to secrets. It never refuses such a file, because images ship examples.

package main

import (
	"bytes"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"filippo.io/age"
)

// othersAny holds the permissions of other users.
const othersAny = 0o007

// A fileRecord describes a file as run has left it. Its JSON is stored, so it has no hash of the
// contents, against which a secret could be guessed.
type fileRecord struct {
	Size       int64 `json:"size"`
	Modified   int64 `json:"modified"` // in Unix nanoseconds
	HasSecrets bool  `json:"hasSecrets,omitzero"`

	// InheritedMode is the mode of a file that was taken over and has not had secrets since. Any other
	// mode is someone's choice, and stays.
	InheritedMode fs.FileMode `json:"inheritedMode,omitzero"`
}

func (r fileRecord) describes(info fs.FileInfo) bool {
	return r.Size == info.Size() && r.Modified == info.ModTime().UnixNano()
}

// fileRecords holds the records of this process by path, for a host whose cache is unwritable.
type fileRecords map[string]fileRecord

// find returns the record that describes a file. If someone else has written the file, it returns the
// latest record, which may be zero, and isOwn is false.
func (rs fileRecords) find(f managedFile, info fs.FileInfo) (r fileRecord, isOwn bool) {
	if r = rs[f.path]; r.describes(info) {
		return r, true
	}
	cached, beside := recordPaths(f)
	for _, path := range []string{cached, beside} {
		var stored fileRecord
		if data, err := os.ReadFile(path); err == nil && json.Unmarshal(data, &stored) == nil {
			if r = stored; r.describes(info) {
				return r, true
			}
		}
	}
	return r, false
}

// recordPaths returns where the record of a file is kept: in the cache, which is "" if there is none, or
// beside the file.
func recordPaths(f managedFile) (cached, beside string) {
	cached, err := hashedCachePath("file", f.target())
	beside = filepath.Join(filepath.Dir(f.target()), "."+filepath.Base(cached))
	if err != nil {
		return "", beside
	}
	return cached, beside
}

// save records the current state of a file. It ignores errors: an unwritable cache was reported when the
// settings were fetched, and a missing record only causes a needless copy.
func (rs *fileRecords) save(f managedFile, r fileRecord) {
	info, err := os.Stat(f.path)
	if err != nil {
		return
	}
	r.Size, r.Modified = info.Size(), info.ModTime().UnixNano()
	if (*rs)[f.path] == r {
		return
	}
	if *rs == nil {
		*rs = fileRecords{}
	}
	(*rs)[f.path] = r
	cached, beside := recordPaths(f)
	isCached := cached != "" && writeCacheFile(cached, r) == nil
	if !isCached && len(globIn(filepath.Dir(beside), ".replaced-*.bak")) > 0 { // or each later job would add a copy
		writeCacheFile(beside, r)
	}
}

// A takeover is what an installation has to do about the file that is at a path now.
type takeover struct {
	isForeign bool        // someone else has written or edited it
	mode      fs.FileMode // its permissions
	withheld  fs.FileMode // those of them that the new contents must not get

	before, after fileRecord
}

// planTakeover examines a file that is about to get new contents.
func (w *fileWriter) planTakeover(f managedFile, hasSecrets bool) takeover {
	t := takeover{after: fileRecord{HasSecrets: hasSecrets}}
	info, err := os.Stat(f.path)
	if err != nil || !info.Mode().IsRegular() {
		return t
	}
	before, isOwn := w.records.find(f, info)
	t.before, t.isForeign, t.mode = before, !isOwn, info.Mode()

	isInherited := t.isForeign || t.mode == before.InheritedMode
	switch {
	case !isInherited || isWindows:
	case hasSecrets:
		t.withheld = t.mode & othersAny &^ w.mode
	default:
		t.after.InheritedMode = t.mode
	}
	return t
}

// finishTakeover follows a successful installation.
func (w *fileWriter) finishTakeover(f managedFile, t takeover) {
	if t.withheld != 0 {
		os.Chmod(f.path, t.mode&^t.withheld) // for a file that already had the contents; warnIfExposed reports a failure
		warnf("other users can no longer read %s, because it holds secrets; -mode allows that", f.path)
	}
	w.records.save(f, t.after)
}

// keepCopy saves the contents of a file that run is about to replace, and says where. They may be an
// earlier run's secrets, even without a record of that, so it encrypts them if the user has a private key.
func (t takeover) keepCopy(f managedFile, data []byte) error {
	if !t.isForeign || len(data) == 0 {
		return nil
	}
	c := fileCopy{data: data, id: string(data)}
	isEncrypted := c.encrypt() == nil
	mayUseCache := isEncrypted || !t.before.HasSecrets

	// The name follows from the contents, so that a script which edits the file every time adds no copies.
	path, cacheErr := hashedCachePath("replaced", f.target(), c.id)
	base := filepath.Base(f.path)
	name := strings.TrimSuffix(filepath.Base(path), ".json") + "-" + strings.ToValidUTF8(base[:min(len(base), 100)], "") + c.ext
	path = filepath.Join(filepath.Dir(path), name)
	isCached := mayUseCache && cacheErr == nil && os.MkdirAll(filepath.Dir(path), 0o700) == nil && writeFileSync(path, c.data) == nil
	if !isCached { // the file's own directory is known to be writable
		path = filepath.Join(filepath.Dir(f.target()), "."+name+".bak")
		if err := writeFileSync(path, c.data); err != nil {
			return fmt.Errorf("cannot save a copy of %s: %w", f.path, err)
		}
	}
	warnf("replacing %s, which has other contents; %s", f.path, c.describe(path))
	return nil
}

// A fileCopy is the contents of a file, on their way to a safe place.
type fileCopy struct {
	data    []byte
	id      string // identifies the contents; includes the private key if they are encrypted
	ext     string
	command string // decrypts them, if they are encrypted
}

// encrypt encrypts the copy for the user's first private key. After an error, the copy is unchanged.
func (c *fileCopy) encrypt() error {
	identity, source, err := firstIdentity()
	if err != nil {
		return err
	}
	recipients, err := parseRecipients(publicKeyOf(identity))
	if err != nil {
		return err
	}
	var ciphertext bytes.Buffer
	w, err := age.Encrypt(&ciphertext, recipients...)
	if err != nil {
		return err
	}
	_, err = w.Write(c.data)
	if err = errors.Join(err, w.Close()); err != nil {
		return err
	}

	*c = fileCopy{ciphertext.Bytes(), fmt.Sprint(identity) + c.id, ".age", "age -d -i " + shellPath(source)}
	if source == "" {
		c.command = "printenv CONFMAN_AGE_KEY | age -d -i -"
	}
	return nil
}

func (c fileCopy) describe(path string) string {
	if c.command == "" {
		return "they are now in " + path
	}
	return "to read them, run: " + c.command + " " + shellPath(path)
}
