// This file loads and checks the API's TLS certificate, and reloads it when its files change.

package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"slices"
	"sync"
	"time"
)

// A certReloader serves the API's certificate and reloads it when its files change.
type certReloader struct {
	certFile, keyFile string
	log               *slog.Logger

	mu             sync.Mutex // guards the fields below
	pair           *tls.Certificate
	stamp          string    // currentStamp at the latest reload
	checkedAt      time.Time // when stamp was last compared with the files
	rejectedAt     time.Time // when reload rejected the files; zero if they are in use
	warnedExpiring bool
	warnedExpired  bool
}

// newCertReloader loads Tls.Cert and Tls.Key. The error starts with the invalid field.
func newCertReloader(certFile, keyFile string, log *slog.Logger) (*certReloader, error) {
	c := &certReloader{certFile: certFile, keyFile: keyFile, log: log}
	if err := c.reload(); err != nil {
		return nil, err
	}
	c.logExpiry()
	return c, nil
}

// getCertificate implements tls.Config.GetCertificate. It checks the files at most once a second.
// It keeps serving the old certificate if the files do not match, as happens when one is written
// before the other, or if clients would reject the new one.
func (c *certReloader) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.checkedAt) < time.Second {
		return c.pair, nil
	}
	c.checkedAt = time.Now()
	changed := c.currentStamp() != c.stamp
	// Rejected files may have become valid or readable since, or the old certificate may have expired.
	retry := !c.rejectedAt.IsZero() && time.Since(c.rejectedAt) > time.Minute
	if changed || retry {
		if err := c.reload(); err != nil && changed {
			c.log.Error("cannot use the new API certificate; keeping the old one", "error", err)
		}
	}
	c.logExpiry()
	return c.pair, nil
}

// reload reads the files. On error, the old certificate remains in use.
func (c *certReloader) reload() error {
	c.stamp = c.currentStamp()
	c.rejectedAt = time.Now()
	pair, err := loadKeyPair(c.certFile, c.keyFile)
	if err != nil {
		return err
	}
	if c.pair != nil {
		if err := checkReplacement(c.pair, pair); err != nil {
			return fmt.Errorf("clients would reject %s: %w (restart to use it anyway)", c.certFile, err)
		}
	}
	c.pair = pair
	c.rejectedAt = time.Time{}
	c.log.Info("API certificate loaded",
		"subject", pair.Leaf.Subject.String(), "serial", pair.Leaf.SerialNumber.Text(16), "notAfter", pair.Leaf.NotAfter)
	if othersMay(c.keyFile, 0o007) {
		c.log.Warn("the API's private key is world-readable; run chmod o= " + shellPath(c.keyFile))
	}
	return nil
}

// currentStamp returns a string that changes whenever the contents or mode of either file do.
func (c *certReloader) currentStamp() (stamp string) {
	for _, name := range []string{c.certFile, c.keyFile} {
		if info, err := os.Stat(name); err != nil {
			stamp += err.Error()
		} else {
			stamp += fileStamp(info) + "\n"
		}
	}
	return stamp
}

// logExpiry logs once when the certificate is about to expire, and once when it has expired.
func (c *certReloader) logExpiry() {
	notAfter := c.pair.Leaf.NotAfter
	expired := time.Now().After(notAfter)
	expiring := !expired && time.Until(notAfter) < expiryWarning
	if expiring && !c.warnedExpiring {
		c.log.Warn("the API certificate expires soon; renew it", "notAfter", notAfter)
	}
	if expired && !c.warnedExpired {
		c.log.Error("the API certificate has expired, so clients reject it; renew it", "notAfter", notAfter)
	}
	c.warnedExpiring = expiring
	c.warnedExpired = expired
}

// expiry returns the Unix time at which the served certificate expires, or NaN if c is nil.
func (c *certReloader) expiry() float64 {
	if c == nil {
		return math.NaN()
	}
	pair, _ := c.getCertificate(nil)
	return float64(pair.Leaf.NotAfter.Unix())
}

// warnings returns the warnings about a served certificate that expires soon or has expired, and about
// files that cannot replace it. address is that of this node. c may be nil.
func (c *certReloader) warnings(address string) (all []string) {
	if c == nil {
		return nil
	}
	pair, _ := c.getCertificate(nil)
	if time.Until(pair.Leaf.NotAfter) < expiryWarning {
		all = append(all, expiryNotice(pair.Leaf, address))
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.rejectedAt.IsZero() {
		all = append(all, "cannot use its certificate files; see its log before you restart it")
	}
	return all
}

// certificateProblems returns the reasons why clients would reject this node's certificate. It
// returns nil if the files are missing or unreadable.
func certificateProblems(cfg *config) []string {
	pair, err := loadKeyPair(cfg.Tls.Cert, cfg.Tls.Key)
	if err != nil {
		return nil
	}
	var problems []string
	leaf := pair.Leaf
	if leaf.VerifyHostname(cfg.self().Address) != nil {
		problems = append(problems, fmt.Sprintf("not valid for this node's address %s", cfg.self().Address))
	}
	if err := checkValidity(leaf); err != nil {
		problems = append(problems, err.Error())
	}
	// A leaf with an issuer URL usually comes from a public CA, and needs an intermediate.
	needsChain := len(leaf.IssuingCertificateURL) > 0 && len(pair.Certificate) == 1
	if needsChain && !isTrusted(parseChain(pair)) {
		problems = append(problems, missingIntermediate)
	}
	return problems
}

// checkReplacement returns an error if clients that accept old would reject next.
func checkReplacement(old, next *tls.Certificate) error {
	if err := checkValidity(next.Leaf); err != nil {
		return err
	}
	if checkValidity(old.Leaf) != nil {
		return nil // clients already reject the old one
	}
	names := slices.Clone(old.Leaf.DNSNames)
	for _, ip := range old.Leaf.IPAddresses {
		names = append(names, ip.String())
	}
	for _, name := range names {
		if next.Leaf.VerifyHostname(name) != nil {
			return fmt.Errorf("not valid for %s, which the old certificate covers", name)
		}
	}

	for _, issuer := range parseChain(old)[1:] {
		if bytes.Equal(issuer.RawSubject, next.Leaf.RawIssuer) && len(next.Certificate) == 1 {
			return errors.New(missingIntermediate)
		}
	}
	if isTrusted(parseChain(old)) && !isTrusted(parseChain(next)) {
		return errors.New("this machine trusts the old issuer but not the new one; append the intermediate certificates to the file")
	}
	return nil
}

// checkValidity returns an error if the certificate has expired or is not yet valid.
func checkValidity(leaf *x509.Certificate) error {
	now := time.Now()
	if now.Before(leaf.NotBefore) {
		return fmt.Errorf("not valid before %s", leaf.NotBefore.Format(time.RFC3339))
	}
	if now.After(leaf.NotAfter) {
		return fmt.Errorf("expired at %s", leaf.NotAfter.Format(time.RFC3339))
	}
	return nil
}

const missingIntermediate = "the intermediate certificate is missing; append it to the file"
