// This file holds the CA of "confman init", which issues and renews the TLS certificate of the
// nodes.

package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	// caKeyFile holds the CA's private key. It stays on the machine where init first ran.
	caKeyFile = "authority.key"

	// caCertFile holds only the CA's certificate, for clients. Tools such as keytool import just the
	// first certificate in a file, which in the servers' file is the one that gets renewed.
	caCertFile = "authority.crt"
)

// maxCommonName is the longest common name that RFC 5280 allows.
const maxCommonName = 64

// certSubject returns a subject with the given name, cut to the allowed length. Clients match
// addresses against the subject alternative names instead.
func certSubject(name string) pkix.Name {
	return pkix.Name{CommonName: name[:min(len(name), maxCommonName)]}
}

const (
	certLifetime  = 2 * 365 * 24 * time.Hour // Apple platforms reject longer lifetimes
	caLifetime    = 20 * 365 * 24 * time.Hour
	renewalWindow = 60 * 24 * time.Hour // a CA that expires this soon is replaced
	certBackdate  = 24 * time.Hour      // allows for slow clocks
)

// A certAuthority is the CA that signs the servers' certificate. Every certificate file ends with
// the CA's certificate, so a client that has one such file, or the CA's fingerprint, also trusts
// all renewals.
type certAuthority struct {
	cert *x509.Certificate
	key  crypto.Signer // nil if the private key is not available
}

// issueCertificate writes a certificate for addresses and for every name in the previous one. It
// reuses the servers' private key and the CA, and never replaces a certificate from another CA.
func issueCertificate(certFile, keyFile string, addresses []string) error {
	old, err := loadKeyPair(certFile, keyFile)
	if errors.Is(err, fs.ErrNotExist) {
		if fileExists(certFile) {
			return fmt.Errorf("the private key %s is missing; restore it, or remove %s", keyFile, certFile)
		}
		warnAboutReusedKeys(certFile, keyFile)
		key, err := loadOrCreateKey(keyFile, writeGroupReadable)
		if err != nil {
			return err
		}
		ca, err := newCertAuthority(addresses[0])
		if err != nil {
			return err
		}
		return ca.sign(certFile, key, addresses)
	}
	if err != nil {
		return err
	}

	ca, err := loadCertAuthority(old)
	if err != nil {
		return err
	}
	if ca.key == nil {
		return checkExternalCertificate(certFile, old.Leaf, addresses)
	}
	names := uniqueStrings(certificateNames(old.Leaf), addresses)
	if time.Now().Before(ca.cert.NotBefore) { // the present clock may be the wrong one, so keep the CA
		return futureCAError(certFile, ca.cert, names)
	}
	if time.Until(ca.cert.NotAfter) < renewalWindow {
		warnf("the CA expires soon, so it will be issued again; all users must sign in again")
		warnAboutReusedKeys(certFile, keyFile)
		if ca, err = newCertAuthority(addresses[0]); err != nil {
			return err
		}
	}
	return ca.sign(certFile, old.PrivateKey.(crypto.Signer), names)
}

// warnAboutReusedKeys names the private keys that a new CA and its certificate will keep. init never
// overwrites one, because it may be the only copy.
func warnAboutReusedKeys(certFile, keyFile string) {
	keyFiles := slices.DeleteFunc([]string{caKeyFile, keyFile}, func(file string) bool { return !fileExists(file) })
	if len(keyFiles) == 0 {
		return
	}
	dir, _ := os.Getwd() // init may have left the user's directory
	warnf("reusing %s, so anyone with a copy can still impersonate the server; to prevent that, move %s and %s out of %s, and repeat this command",
		strings.Join(keyFiles, " and "), strings.Join(keyFiles, ", "), certFile, dir)
}

// futureCAError returns the error for a CA that is not valid yet. The remedy lists the names,
// because only certFile records those of an earlier -also.
func futureCAError(certFile string, ca *x509.Certificate, names []string) error {
	path, err := filepath.Abs(certFile) // init may have left the user's directory
	if err != nil {
		return err
	}
	return fmt.Errorf("the CA is not valid before %s, and this machine's clock shows %s; if that is wrong, fix the clock; "+
		"otherwise replace the CA: remove %s and repeat this command with -also %s",
		formatUTCSeconds(ca.NotBefore), formatUTCSeconds(time.Now()), shellPath(path), shellWord(strings.Join(names, ",")))
}

// checkExternalCertificate checks that a certificate that init cannot renew covers addresses, and
// warns if it expires soon.
func checkExternalCertificate(file string, cert *x509.Certificate, addresses []string) error {
	hint := "run init on the machine that has " + caKeyFile + ", or replace the certificate"
	if fileExists(caKeyFile) {
		hint = "get a new certificate from the CA that issued it"
	}
	for _, address := range addresses {
		if cert.VerifyHostname(address) != nil {
			return fmt.Errorf("%s is not valid for %s; %s", file, address, hint)
		}
	}
	if time.Until(cert.NotAfter) < renewalWindow {
		warnf("%s expires on %s; %s", file, cert.NotAfter.Format(time.DateOnly), hint)
	}
	return nil
}

// newCertAuthority creates a CA that is named after the cluster's first address.
func newCertAuthority(address string) (ca certAuthority, err error) {
	if ca.key, err = loadOrCreateKey(caKeyFile, writeOwnerOnly); err != nil {
		return ca, err
	}
	template := &x509.Certificate{
		Subject:               certSubject(caNamePrefix + address),
		NotBefore:             time.Now().Add(-certBackdate),
		NotAfter:              time.Now().Add(caLifetime),
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, ca.key.Public(), ca.key)
	if err != nil {
		return ca, err
	}
	ca.cert, err = x509.ParseCertificate(der)
	return ca, err
}

// loadCertAuthority returns the CA at the end of a chain, with its private key if that is
// available. A self-signed certificate is its own CA.
func loadCertAuthority(pair *tls.Certificate) (ca certAuthority, err error) {
	if ca.cert, err = x509.ParseCertificate(pair.Certificate[len(pair.Certificate)-1]); err != nil {
		return ca, err
	}
	candidates := []crypto.Signer{pair.PrivateKey.(crypto.Signer)}
	if fileExists(caKeyFile) {
		key, err := loadOrCreateKey(caKeyFile, writeOwnerOnly)
		if err != nil {
			return ca, err
		}
		candidates = append(candidates, key)
	}

	if !ca.cert.IsCA {
		return ca, nil
	}
	for _, key := range candidates {
		public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
		if ok && public.Equal(ca.cert.PublicKey) {
			ca.key = key
		}
	}
	return ca, nil
}

// sign writes a server certificate for addresses, followed by the CA's certificate. It also writes
// caCertFile.
func (ca certAuthority) sign(file string, key crypto.Signer, addresses []string) error {
	template := &x509.Certificate{
		Subject:     certSubject(addresses[0]),
		NotBefore:   time.Now().Add(-certBackdate),
		NotAfter:    time.Now().Add(certLifetime),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if template.NotAfter.After(ca.cert.NotAfter) {
		template.NotAfter = ca.cert.NotAfter
	}
	for _, address := range addresses {
		if ip := net.ParseIP(address); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, address)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.key)
	if err != nil {
		return err
	}
	if err := writeGroupReadable(caCertFile, []byte(encodeCertificates(ca.cert))); err != nil {
		return err
	}
	return writeGroupReadable(file, []byte(encodeCertificates(&x509.Certificate{Raw: der}, ca.cert)))
}

// loadOrCreateKey reads a PKCS #8 private key. If the file does not exist, it generates a key and
// saves it with write.
func loadOrCreateKey(file string, write func(name string, data []byte) error) (crypto.Signer, error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return nil, err
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			return nil, err
		}
		return key, write(file, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	}
	if err != nil {
		return nil, err
	}

	block, _ := pem.Decode(data)
	if block == nil {
		return nil, fmt.Errorf("%s contains no private key", file)
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return key.(crypto.Signer), nil
}
