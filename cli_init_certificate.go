// The certificate of a team's servers, and the authority that signs it. Whoever has a copy of one certificate, or the fingerprint of the authority, knows all
// later ones, too, because the authority's own certificate stands at the end of each.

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
	"slices"
	"time"
)

// authorityKeyFile is where the authority has its private key, on the machine where the first certificate was made.
const authorityKeyFile = "authority.key"

const (
	certificatePeriod = 2 * 365 * 24 * time.Hour // Apple's systems take no longer one
	authorityPeriod   = 20 * 365 * 24 * time.Hour
	renewalPeriod     = 60 * 24 * time.Hour // what is left of an authority that signs nothing more
)

// An authority signs certificates.
type authority struct {
	cert *x509.Certificate
	key  crypto.Signer
}

// certify writes a certificate for some addresses, and for all that the one before it was for. What is there is used again: the private key of the servers, and
// the authority. A certificate that somebody else has signed stays.
func certify(certFile, keyFile string, addresses []string) error {
	old, err := tls.LoadX509KeyPair(certFile, keyFile)
	if errors.Is(err, fs.ErrNotExist) && fileExists(certFile) {
		return fmt.Errorf("%s is there, but not its private key %s; bring that back, or move the certificate away", certFile, keyFile)
	}
	if errors.Is(err, fs.ErrNotExist) {
		key, err := privateKey(keyFile, writeShared)
		if err != nil {
			return err
		}
		a, err := newAuthority(addresses[0])
		if err != nil {
			return err
		}
		return a.sign(certFile, key, addresses)
	}
	if err != nil {
		return fmt.Errorf("%s and %s: %w", certFile, keyFile, err)
	}

	a, err := authorityOf(old)
	if err != nil {
		return err
	}
	if a.key == nil {
		cause := authorityKeyFile + ", which could change that, is not here: call this on the machine that has it, or replace the certificate first"
		if fileExists(authorityKeyFile) {
			cause = "somebody else has signed it: get a new one there"
		}
		for _, address := range addresses {
			if old.Leaf.VerifyHostname(address) != nil {
				return fmt.Errorf("%s is not for %s, and %s", certFile, address, cause)
			}
		}
		if time.Until(old.Leaf.NotAfter) < renewalPeriod {
			fmt.Fprintf(safeStderr, "confman: %s ends on %s, and %s\n", certFile, old.Leaf.NotAfter.Format(time.DateOnly), cause)
		}
		return nil
	}
	if time.Until(a.cert.NotAfter) < renewalPeriod {
		fmt.Fprintln(os.Stderr, "confman: the authority comes to its end, so there is a new one, and everybody has to sign in again")
		if a, err = newAuthority(addresses[0]); err != nil {
			return err
		}
	}
	names := slices.Clone(old.Leaf.DNSNames)
	for _, ip := range old.Leaf.IPAddresses {
		names = append(names, ip.String())
	}
	return a.sign(certFile, old.PrivateKey.(crypto.Signer), withoutRepeats(names, addresses))
}

// newAuthority makes the authority of a cluster, which is called by its first address.
func newAuthority(address string) (a authority, err error) {
	a.key, err = privateKey(authorityKeyFile, writeOwn)
	if err != nil {
		return a, err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Confman authority of " + address},
		NotBefore:             time.Now().Add(-24 * time.Hour), // other clocks may be behind
		NotAfter:              time.Now().Add(authorityPeriod),
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, a.key.Public(), a.key)
	if err != nil {
		return a, err
	}
	a.cert, err = x509.ParseCertificate(der)
	return a, err
}

// authorityOf returns the authority that has signed a certificate, without a key if that is somebody else's. A certificate that has signed itself is its own authority.
func authorityOf(pair tls.Certificate) (a authority, err error) {
	a.cert, err = x509.ParseCertificate(pair.Certificate[len(pair.Certificate)-1])
	if err != nil {
		return a, err
	}
	keys := []crypto.Signer{pair.PrivateKey.(crypto.Signer)}
	if fileExists(authorityKeyFile) {
		own, err := privateKey(authorityKeyFile, writeOwn)
		if err != nil {
			return a, err
		}
		keys = append(keys, own)
	}
	for _, key := range keys {
		public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
		if a.cert.IsCA && ok && public.Equal(a.cert.PublicKey) {
			a.key = key
		}
	}
	return a, nil
}

// sign writes a certificate for some addresses, with that of the authority behind it.
func (a authority) sign(file string, key crypto.Signer, addresses []string) error {
	end := time.Now().Add(certificatePeriod)
	if end.After(a.cert.NotAfter) {
		end = a.cert.NotAfter
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: addresses[0]},
		NotBefore:   time.Now().Add(-24 * time.Hour),
		NotAfter:    end,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, address := range addresses {
		if ip := net.ParseIP(address); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, address)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})...)
	return writeShared(file, text)
}

// privateKey reads a private key, or makes one if the file is not there.
func privateKey(file string, write func(name string, text []byte) error) (crypto.Signer, error) {
	text, err := os.ReadFile(file)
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

	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("%s holds no private key", file)
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return key.(crypto.Signer), nil
}

// readChain reads the certificates in a file. Without a file there are none.
func readChain(file string) (chain []*x509.Certificate, err error) {
	if file == "" {
		return nil, nil
	}
	rest, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	for {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			return chain, nil
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		chain = append(chain, cert)
	}
}
