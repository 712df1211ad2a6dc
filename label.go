// A secret's label records where the secret belongs and who can decrypt it, so that re-encrypting
// it need not trust a recipient list that any writer can change. The label is one stanza in the age
// header, which other age implementations ignore:
//
//	-> confman-label NAMESPACE TYPE
//	base64(fingerprint[16]...)
//
// TYPE is the type of the plaintext, such as string or number. A fingerprint is the first 16 bytes
// of the SHA-256 of a recipient's public key (age1...). Readers ignore further arguments.
//
// The header's MAC covers the label, so it is authentic once the secret has been decrypted. Even
// then it describes only that plaintext: anyone can encrypt a value of their own with any label.

package main

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"
)

const (
	labelStanza     = "confman-label"
	fingerprintSize = 16
)

type keyFingerprint [fingerprintSize]byte

func fingerprintOf(publicKey string) keyFingerprint {
	sum := sha256.Sum256([]byte(publicKey))
	return keyFingerprint(sum[:fingerprintSize])
}

// A label is what a secret's header claims.
type label struct {
	ns         string // empty if the secret has no label
	typ        string
	recipients []keyFingerprint
	stanzas    int // the number of recipient stanzas, with or without a label
}

func (l label) exists() bool { return l.ns != "" }

// isForeign reports whether the secret belongs to a namespace other than ns.
func (l label) isForeign(ns string) bool { return l.exists() && l.ns != ns }

func (l label) has(publicKey string) bool {
	return slices.Contains(l.recipients, fingerprintOf(publicKey))
}

// mayInclude reports whether any of the public keys might be a recipient. Only a label that
// accounts for every stanza rules them out.
func (l label) mayInclude(publicKeys []string) bool {
	return !l.exists() || len(l.recipients) != l.stanzas || slices.ContainsFunc(publicKeys, l.has)
}

// outside returns the recipients that are not among the public keys.
func (l label) outside(publicKeys []string) []keyFingerprint {
	listed := map[keyFingerprint]bool{}
	for _, key := range publicKeys {
		listed[fingerprintOf(key)] = true
	}
	return slices.DeleteFunc(slices.Clone(l.recipients), func(f keyFingerprint) bool { return listed[f] })
}

// A labelWriter is an age recipient that adds a label to the header, and cannot decrypt anything.
type labelWriter struct {
	ns, typ    string
	recipients []age.Recipient
}

func (w labelWriter) Wrap([]byte) ([]*age.Stanza, error) {
	stanza := &age.Stanza{Type: labelStanza, Args: []string{w.ns, w.typ}}
	for _, r := range w.recipients {
		f := fingerprintOf(fmt.Sprint(r))
		stanza.Body = append(stanza.Body, f[:]...)
	}
	return []*age.Stanza{stanza}, nil
}

// WrapWithLabels implements age.RecipientWithLabels. These labels are age's own: it refuses to mix
// post-quantum recipients with others.
func (w labelWriter) WrapWithLabels(fileKey []byte) (stanzas []*age.Stanza, labels []string, err error) {
	if _, ok := w.recipients[0].(*age.HybridRecipient); ok {
		labels = []string{"postquantum"}
	}
	stanzas, err = w.Wrap(fileKey)
	return stanzas, labels, err
}

// readLabel returns a secret's label without verifying it. A malformed label counts as none.
func readLabel(secret string) label {
	var r labelReader
	age.Decrypt(armor.NewReader(strings.NewReader(secret)), &r) // always fails
	return r.label
}

// A labelReader is an age identity that only inspects the header. Using age's parser guarantees
// that it sees the same stanzas that decryption authenticates.
type labelReader struct{ label label }

func (r *labelReader) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	l := &r.label
	for _, s := range stanzas {
		isLabel := s.Type == labelStanza && len(s.Args) >= 2 && len(s.Body)%fingerprintSize == 0
		if !isLabel || l.exists() || !validNamespace(s.Args[0]) || !typeNamePattern.MatchString(s.Args[1]) {
			l.stanzas++
			continue
		}
		l.ns, l.typ = s.Args[0], s.Args[1]
		for f := range slices.Chunk(s.Body, fingerprintSize) {
			l.recipients = append(l.recipients, keyFingerprint(f))
		}
	}
	return nil, age.ErrIncorrectIdentity
}
