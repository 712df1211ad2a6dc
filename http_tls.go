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
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A certReloader serves the API's certificate and reloads it when its files change.
type certReloader struct {
	certFile, keyFile string
	log               *slog.Logger

	pair       atomic.Pointer[tls.Certificate]
	isRejected atomic.Bool                // the latest reload rejected the files
	members    atomic.Pointer[membership] // nil until the node has opened its store

	mu             sync.Mutex // held while the files are checked; guards the fields below
	stamp          string     // currentStamp at the latest reload
	checkedAt      time.Time  // when stamp was last compared with the files
	removed        []string   // the addresses of the nodes that were removed through removedThrough
	removedThrough uint64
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

// attach lets later certificates omit the addresses of the cluster's removed nodes. c may be nil.
func (c *certReloader) attach(members *membership) {
	if c != nil {
		c.members.Store(members)
	}
}

// getCertificate implements tls.Config.GetCertificate. It checks the files at most once a second.
// It keeps serving the old certificate if the files do not match, as happens when one is written
// before the other, or if clients would reject the new one.
func (c *certReloader) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	if !c.mu.TryLock() { // a check may read the whole audit log, and must not delay other handshakes
		return c.pair.Load(), nil
	}
	defer c.mu.Unlock()
	if time.Since(c.checkedAt) < time.Second {
		return c.pair.Load(), nil
	}
	c.checkedAt = time.Now()
	changed := c.currentStamp() != c.stamp
	// Rejected files may have become valid or readable since, the old certificate may have expired,
	// or this node may have learned of a removal.
	if changed || c.isRejected.Load() {
		err := c.reload()
		c.isRejected.Store(err != nil)
		if err != nil && changed {
			c.log.Error("cannot use the new API certificate; keeping the old one", "error", err)
		}
	}
	c.logExpiry()
	return c.pair.Load(), nil
}

// reload reads the files. On error, the old certificate remains in use.
func (c *certReloader) reload() error {
	c.stamp = c.currentStamp()
	pair, err := loadKeyPair(c.certFile, c.keyFile)
	if err != nil {
		return err
	}
	if old := c.pair.Load(); old != nil {
		retired, err := c.retiredNames(missingNames(old, pair))
		if err != nil {
			return fmt.Errorf("look for removed nodes: %w", err)
		}
		if err := checkReplacement(old, pair, retired); err != nil {
			return fmt.Errorf("clients would reject %s: %w (restart to use it anyway)", c.certFile, err)
		}
	}
	c.pair.Store(pair)
	c.log.Info("API certificate loaded",
		"subject", pair.Leaf.Subject.String(), "serial", pair.Leaf.SerialNumber.Text(16), "notAfter", pair.Leaf.NotAfter)
	if othersMay(c.keyFile, 0o007) {
		c.log.Warn("the API's private key is world-readable; run chmod o= " + shellPath(c.keyFile))
	}
	return nil
}

// retiredNames returns those of names that are the address of a removed node, and of no member. It
// reads the audit log only if there is a name, and each event only once.
func (c *certReloader) retiredNames(names []string) (retired []string, _ error) {
	members := c.members.Load()
	if members == nil || len(names) == 0 {
		return nil, nil
	}
	removed, through, err := members.removedAddresses(c.removedThrough)
	if err != nil {
		return nil, err
	}
	c.removed, c.removedThrough = uniqueStrings(c.removed, removed), through

	// A node that is catching up may have applied the removal of its address, and not yet its return.
	inUse := []string{members.node.cfg.self().Address}
	for _, m := range members.all() {
		inUse = append(inUse, m.Address)
	}
	for _, name := range names {
		if containsHost(c.removed, name) && !containsHost(inUse, name) {
			retired = append(retired, name)
		}
	}
	return retired, nil
}

// containsHost reports whether addresses has a certificate's name, in any spelling.
func containsHost(addresses []string, name string) bool {
	ip := net.ParseIP(name)
	return slices.ContainsFunc(addresses, func(address string) bool {
		if ip != nil {
			return ip.Equal(net.ParseIP(address))
		}
		return strings.EqualFold(strings.TrimSuffix(address, "."), strings.TrimSuffix(name, "."))
	})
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
	notAfter := c.pair.Load().Leaf.NotAfter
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
	if c.isRejected.Load() {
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

// checkReplacement returns an error if clients that accept old would reject next, except
// under one of the retired names.
func checkReplacement(old, next *tls.Certificate, retired []string) error {
	if err := checkValidity(next.Leaf); err != nil {
		return err
	}
	if checkValidity(old.Leaf) != nil {
		return nil // clients already reject the old one
	}
	if missing := withoutStrings(missingNames(old, next), retired); len(missing) > 0 {
		return fmt.Errorf("not valid for %s, which the old certificate covers", strings.Join(missing, ", "))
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

// missingNames returns the names that old covers and next does not.
func missingNames(old, next *tls.Certificate) []string {
	return slices.DeleteFunc(certificateNames(old.Leaf), func(name string) bool { return next.Leaf.VerifyHostname(name) == nil })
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
