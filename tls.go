// The certificate of the API. When its files change, it is read again, without a restart.

package main

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"slices"
	"sync"
	"time"
)

// A certReloader is the API's. It is read again when its files have changed.
type certReloader struct {
	certFile, keyFile string
	log               *slog.Logger

	mu             sync.Mutex // guards the rest
	pair           *tls.Certificate
	stamp          string    // how the files looked when they were read, see currentStamp
	checkedAt      time.Time // when that was compared last
	rejectedAt     time.Time // when a new pair was not taken, because clients would refuse it; zero if none was
	warnedExpiring bool      // the log has said that the pair ends soon
	warnedExpired  bool      // the log has said that it has ended
}

// newCertReloader reads the files of Tls.Cert and Tls.Key. The error begins with the member that is wrong.
func newCertReloader(certFile, keyFile string, log *slog.Logger) (*certReloader, error) {
	c := &certReloader{certFile: certFile, keyFile: keyFile, log: log}
	if err := c.reload(); err != nil {
		return nil, err
	}
	c.logExpiry()
	return c, nil
}

// getCertificate returns the pair for a new connection. It looks at the files at most once a second. While they do not fit
// together, because one is written before the other, the old pair is used, and also if clients would refuse the new one.
func (c *certReloader) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.checkedAt) < time.Second {
		return c.pair, nil
	}
	c.checkedAt = time.Now()
	hasChanged := c.currentStamp() != c.stamp
	mayFitNow := !c.rejectedAt.IsZero() && time.Since(c.rejectedAt) > time.Minute // it is valid, or the old one is not any more
	if hasChanged || mayFitNow {
		if err := c.reload(); err != nil && hasChanged {
			c.log.Error("the new certificate of the API is not used; the old one stays", "error", err)
		}
	}
	c.logExpiry()
	return c.pair, nil
}

// reload reads the files. On an error the old pair stays.
func (c *certReloader) reload() error {
	c.stamp = c.currentStamp()
	c.rejectedAt = time.Time{}
	pair, err := loadKeyPair(c.certFile, c.keyFile)
	if err != nil {
		return err
	}
	if c.pair != nil {
		if err := checkReplacement(c.pair, pair); err != nil {
			c.rejectedAt = time.Now()
			return fmt.Errorf("clients would refuse %s: %w (a restart uses it all the same)", c.certFile, err)
		}
	}
	c.pair = pair
	c.log.Info("certificate of the API", "subject", pair.Leaf.Subject.String(), "serial", pair.Leaf.SerialNumber.Text(16), "notAfter", pair.Leaf.NotAfter)
	if st, err := os.Stat(c.keyFile); err == nil && st.Mode().Perm()&0o007 != 0 {
		c.log.Warn("everyone can read the key of the API; chmod o= " + c.keyFile)
	}
	return nil
}

// loadKeyPair reads a certificate and its key. The error begins with the member of the configuration that is wrong.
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
		return nil, fmt.Errorf("%s holds no certificate; expected a line -----BEGIN CERTIFICATE-----", file)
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

// currentStamp changes when a file is written or replaced, or who may read it.
func (c *certReloader) currentStamp() string {
	v := ""
	for _, name := range []string{c.certFile, c.keyFile} {
		st, err := os.Stat(name)
		if err != nil {
			v += err.Error()
		} else {
			v += fileStamp(st) + "\n"
		}
	}
	return v
}

// logExpiry logs that the pair ends soon, and that it has ended, once each.
func (c *certReloader) logExpiry() {
	end := c.pair.Leaf.NotAfter
	isOver := time.Now().After(end)
	isSoon := !isOver && time.Until(end) < certExpiryWarning
	if isSoon && !c.warnedExpiring {
		c.log.Warn("the certificate of the API expires soon; renew it", "notAfter", end)
	}
	if isOver && !c.warnedExpired {
		c.log.Error("the certificate of the API has expired; clients refuse it", "notAfter", end)
	}
	c.warnedExpiring = isSoon
	c.warnedExpired = isOver
}

// certExpiryWarning is how long before its end a certificate is to be renewed. deploy/alerts.yml has the same.
const certExpiryWarning = 14 * 24 * time.Hour

// expiry is when the pair that is served ends, in seconds since 1970. Without a certificate it is no number.
func (c *certReloader) expiry() float64 {
	if c == nil {
		return math.NaN()
	}
	pair, _ := c.getCertificate(nil)
	return float64(pair.Leaf.NotAfter.Unix())
}

// certificateProblems returns why clients would refuse the certificate of cfg for this node. It returns none if the files are not there
// yet, or cannot be read.
func certificateProblems(cfg *config) []string {
	pair, err := loadKeyPair(cfg.Tls.Cert, cfg.Tls.Key)
	if err != nil {
		return nil
	}
	var flaws []string
	leaf := pair.Leaf
	if leaf.VerifyHostname(cfg.self().Address) != nil {
		flaws = append(flaws, fmt.Sprintf("it is not for %s, this node's address", cfg.self().Address))
	}
	if err := checkValidity(leaf); err != nil {
		flaws = append(flaws, err.Error())
	}
	// Only authorities of many clients say where their own certificate is.
	needsChain := len(leaf.IssuingCertificateURL) > 0 && len(pair.Certificate) == 1
	if needsChain && !isTrusted(parseChain(pair)) {
		flaws = append(flaws, missingIntermediate)
	}
	return flaws
}

// checkReplacement returns why clients that take the old certificate would refuse the next one.
func checkReplacement(old, next *tls.Certificate) error {
	if err := checkValidity(next.Leaf); err != nil {
		return err
	}
	if checkValidity(old.Leaf) != nil {
		return nil // no client takes the old one
	}
	names := slices.Clone(old.Leaf.DNSNames)
	for _, ip := range old.Leaf.IPAddresses {
		names = append(names, ip.String())
	}
	for _, name := range names {
		if next.Leaf.VerifyHostname(name) != nil {
			return fmt.Errorf("it is not for %s, as the old one is", name)
		}
	}

	for _, issuer := range parseChain(old)[1:] {
		if bytes.Equal(issuer.RawSubject, next.Leaf.RawIssuer) && len(next.Certificate) == 1 {
			return errors.New(missingIntermediate)
		}
	}
	if isTrusted(parseChain(old)) && !isTrusted(parseChain(next)) {
		return errors.New("this machine does not trust its issuer, as it does for the old one; put the certificates of its issuers behind it in the same file")
	}
	return nil
}

// checkValidity returns why a certificate is not valid now.
func checkValidity(leaf *x509.Certificate) error {
	now := time.Now()
	if now.Before(leaf.NotBefore) {
		return fmt.Errorf("it is valid from %s on", leaf.NotBefore.Format(time.RFC3339))
	}
	if now.After(leaf.NotAfter) {
		return fmt.Errorf("it has expired at %s", leaf.NotAfter.Format(time.RFC3339))
	}
	return nil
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

// parseChain returns the certificates of a pair that can be parsed, starting with the leaf.
func parseChain(pair *tls.Certificate) (chain []*x509.Certificate) {
	for _, der := range pair.Certificate {
		if cert, err := x509.ParseCertificate(der); err == nil {
			chain = append(chain, cert)
		}
	}
	return chain
}

const missingIntermediate = "the certificate of its issuer is missing; put it behind this one in the same file"

// fingerprint is the SHA-256 of a certificate, as openssl x509 -fingerprint -sha256 shows it with colons.
func fingerprint(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.Raw)
	return hex.EncodeToString(sum[:])
}
