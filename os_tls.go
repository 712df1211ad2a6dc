// This file holds helpers for X.509 certificates: their files, expiry and trust.

package main

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// loadKeyPair reads a certificate chain and its private key. The error starts with the invalid
// configuration field.
func loadKeyPair(certFile, keyFile string) (*tls.Certificate, error) {
	chain, err := readInputFile(certFile)
	if err != nil {
		return nil, fmt.Errorf("Tls.Cert: %w", err)
	}
	key, err := readInputFile(keyFile)
	if err != nil {
		return nil, fmt.Errorf("Tls.Key: %w", err)
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, fmt.Errorf("Tls.Cert: %s, with Tls.Key %s: %w", certFile, keyFile, err)
	}
	return &pair, nil
}

// readCertificates reads a PEM file that must hold at least one certificate.
func readCertificates(file string) ([]*x509.Certificate, error) {
	text, err := readInputFile(file)
	if err != nil {
		return nil, err
	}
	certs := parseCertificates(text)
	if len(certs) == 0 {
		return nil, fmt.Errorf("%s contains no certificate; expected a line -----BEGIN CERTIFICATE-----", file)
	}
	return certs, nil
}

// parseCertificates returns the certificates in PEM text. Like x509.CertPool, it skips other blocks
// and certificates that it cannot parse.
func parseCertificates(text []byte) (certs []*x509.Certificate) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			certs = append(certs, cert)
		}
	}
	return certs
}

// encodeCertificates is the inverse of parseCertificates.
func encodeCertificates(certs ...*x509.Certificate) (text string) {
	for _, cert := range certs {
		text += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw}))
	}
	return text
}

// parseChain returns the certificates of pair, leaf first. It skips any that cannot be parsed.
func parseChain(pair *tls.Certificate) (chain []*x509.Certificate) {
	for _, der := range pair.Certificate {
		if cert, err := x509.ParseCertificate(der); err == nil {
			chain = append(chain, cert)
		}
	}
	return chain
}

// fingerprint returns the SHA-256 of a certificate in hex. "openssl x509 -fingerprint -sha256"
// prints the same digits with colons.
func fingerprint(cert *x509.Certificate) string { return fmt.Sprintf("%x", sha256.Sum256(cert.Raw)) }

// expiryWarning is how long before a certificate or an API key expires the node warns. It matches
// deploy/alerts.yml.
const expiryWarning = 14 * 24 * time.Hour

// caNamePrefix starts the common name of a CA that "confman init" has created.
const caNamePrefix = "Confman authority of "

// expiryNotice says when the certificate of the node at address expires, and how to renew it.
func expiryNotice(cert *x509.Certificate, address string) string {
	verb := "expires"
	if time.Now().After(cert.NotAfter) {
		verb = "expired"
	}
	remedy := "get a new one from its CA, and replace it on the server"
	if strings.HasPrefix(cert.Issuer.CommonName, caNamePrefix) {
		remedy = fmt.Sprintf(`run "sudo confman init %s" where authority.key is`, address)
	}
	return fmt.Sprintf("certificate %s on %s; %s", verb, cert.NotAfter.Format(time.DateOnly), remedy)
}

// installFallbackRoots makes the process trust Mozilla's root CAs if the system has none, as in a
// minimal container. Importing package fallback would do the same, but it parses every root at
// each start, which adds about a quarter to the CPU time of a short command.
func installFallbackRoots() {
	if runtime.GOOS == "darwin" || isWindows {
		return // the system verifies certificates
	}
	if info, err := os.Stat("/etc/ssl/certs/ca-certificates.crt"); err == nil && info.Size() > 0 {
		return // the usual case, in which crypto/x509 would not use them
	}
	pool := x509.NewCertPool()
	for root := range bundle.Roots() {
		if cert, err := x509.ParseCertificate(root.Certificate); err == nil {
			pool.AddCertWithConstraint(cert, root.Constraint)
		}
	}
	x509.SetFallbackRoots(pool)
}

// certificateNames returns the host names and IP addresses for which a certificate is valid.
func certificateNames(cert *x509.Certificate) []string {
	names := slices.Clone(cert.DNSNames)
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}

// isTrusted reports whether this machine's root CAs verify a chain, which starts with the leaf.
func isTrusted(chain []*x509.Certificate) bool {
	intermediates := x509.NewCertPool()
	for _, cert := range chain[1:] {
		intermediates.AddCert(cert)
	}
	_, err := chain[0].Verify(x509.VerifyOptions{Intermediates: intermediates})
	return err == nil
}
