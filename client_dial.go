// This file connects the client to a node, and decides which CAs it trusts.

package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"
)

// configure points the client at a server. It trusts the system's CAs, the login's, and those in
// CONFMAN_CA.
func (c *apiClient) configure(login savedLogin) error {
	base := http.DefaultTransport.(*http.Transport).Clone()
	base.TLSClientConfig = nil // the default one offers HTTP/2, whatever Protocols allows
	dialer := &hostDialer{resolve: net.DefaultResolver.LookupIPAddr}
	base.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		return c.dial(ctx, dialer, network, address)
	}
	// After a timeout, HTTP/2 would reuse the dead connection.
	base.Protocols = new(http.Protocols)
	base.Protocols.SetHTTP1(true)

	t := &trustTransport{base: base, saved: parseCertificates([]byte(login.Certificates)), file: os.Getenv("CONFMAN_CA")}
	if err := t.load(); err != nil {
		return err
	}
	c.http = &http.Client{Transport: t, CheckRedirect: followLeaderRedirect}
	c.urls, c.key = login.addresses(), login.Key
	c.identity = clusterIdentity{urls: login.URLs, cas: caHashes(t.saved)}
	return nil
}

// dial connects to a node. It fails if the local node has stopped, because another process may
// have taken over its port and must not receive the API key.
func (c *apiClient) dial(ctx context.Context, dialer *hostDialer, network, address string) (net.Conn, error) {
	if c.localDataDir != "" && !isDirLocked(c.localDataDir) {
		start := programName()
		if c.overriddenLogin != "" {
			return nil, fmt.Errorf(`the local server is not running, and %s; to use the local server, start it with "%s"`, c.describeOverride(), start)
		}
		if filepath.Dir(c.localDataDir) == serviceDataDir { // an application's host has turned it off on purpose
			return nil, fmt.Errorf(`the server for %s is not running; to use another server, run "confman login LINK"; `+
				`to use this one, run "systemctl start confman"`, c.localDataDir)
		}
		return nil, fmt.Errorf(`the server for %s is not running; start it with "%s"`, c.localDataDir, start)
	}
	return dialer.dial(ctx, network, address)
}

// A clusterIdentity is what the user has specified about a cluster. It selects the cache.
type clusterIdentity struct {
	urls []string // without the nodes that have been discovered
	cas  []string // from a sign-in link, or the caHashes of a login; nil leaves it to CONFMAN_CA
}

// smallestURL names the files that exist once for a cluster.
func (id clusterIdentity) smallestURL() string { return slices.Min(id.urls) }

// namedCAs returns the caHashes of the login's certificates and of those in CONFMAN_CA.
func (c *apiClient) namedCAs() []string {
	t := c.http.Transport.(*trustTransport)
	return append(caHashes(t.saved), *t.fileCAs.Load()...)
}

// pinnedCAs returns the hashes of the CAs that the user has specified for the cluster.
func (c *apiClient) pinnedCAs() []string {
	if c.identity.cas != nil {
		return c.identity.cas
	}
	return *c.http.Transport.(*trustTransport).fileCAs.Load()
}

// caHashes returns the fingerprint of each certificate, which a sign-in link has too, and the hash of
// its public key, which stays when the certificate is reissued.
func caHashes(certs []*x509.Certificate) (all []string) {
	for _, cert := range certs {
		keyHash := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
		all = append(all, fingerprint(cert), hex.EncodeToString(keyHash[:]))
	}
	return all
}

// A trustTransport is an HTTP transport that reads CONFMAN_CA again when it cannot verify a node, so
// that a process can outlive a CA. All copies of a client share it.
type trustTransport struct {
	base  *http.Transport     // the template of current
	saved []*x509.Certificate // from a login or a sign-in link
	file  string              // CONFMAN_CA

	current atomic.Pointer[http.Transport]
	fileCAs atomic.Pointer[[]string] // the caHashes of what current has from file
}

// load replaces the current transport with one that trusts what the file holds now.
func (t *trustTransport) load() error {
	var fromFile []*x509.Certificate
	if t.file != "" {
		certs, err := readCertificates(t.file)
		if err != nil {
			return fmt.Errorf("CONFMAN_CA: %w", err)
		}
		fromFile = certs
	}
	t.fileCAs.Store(new(caHashes(fromFile)))
	trusted := slices.Concat(t.saved, fromFile)
	next := t.base.Clone()
	if len(trusted) > 0 {
		roots, err := x509.SystemCertPool()
		if err != nil {
			roots = x509.NewCertPool()
		}
		for _, cert := range trusted {
			roots.AddCert(cert)
		}
		next.TLSClientConfig = &tls.Config{RootCAs: roots}
	}
	if old := t.current.Swap(next); old != nil {
		old.CloseIdleConnections()
	}
	return nil
}

// RoundTrip repeats a request after a verification error, before which nothing has been sent.
func (t *trustTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.current.Load().RoundTrip(req)
	if _, isUnverified := errors.AsType[*tls.CertificateVerificationError](err); !isUnverified {
		return resp, err
	}
	if info, statErr := os.Stat(t.file); statErr != nil || !info.Mode().IsRegular() { // a pipe can be read only once
		return nil, err
	}
	if loadErr := t.load(); loadErr != nil {
		return nil, fmt.Errorf("cannot verify the certificate: %w", loadErr)
	}
	again := req.Clone(req.Context())
	if req.GetBody != nil {
		if again.Body, err = req.GetBody(); err != nil {
			return nil, err
		}
	}
	return t.current.Load().RoundTrip(again)
}

func (t *trustTransport) CloseIdleConnections() { t.current.Load().CloseIdleConnections() }

// fetchCertChain returns the server's certificate chain, leaf first, or nil without TLS. It sends
// no API key, so it is safe to skip verification.
func (c *apiClient) fetchCertChain(ctx context.Context, verify bool) ([]*x509.Certificate, error) {
	var state atomic.Pointer[tls.ConnectionState]
	t := c.http.Transport.(*trustTransport).current.Load().Clone()
	t.TLSClientConfig = cmp.Or(t.TLSClientConfig, &tls.Config{})
	t.TLSClientConfig.InsecureSkipVerify = !verify
	t.TLSClientConfig.VerifyConnection = func(s tls.ConnectionState) error {
		state.Store(&s)
		return nil
	}

	anonymous := apiClient{urls: c.urls, http: &http.Client{Transport: t, CheckRedirect: followLeaderRedirect}}
	anonymous.preferredAt = c.preferredAt // its ping would count as a failed authentication
	_, err := anonymous.do(ctx, newGetRequest("/api/"))
	if _, responded := errors.AsType[*apiError](err); err != nil && !responded { // a 404 is expected
		return nil, err
	}
	if state.Load() == nil {
		return nil, nil
	}
	return state.Load().PeerCertificates, nil
}

const linkMismatch = "its certificate does not match the link, so the API key was not sent; " +
	"check the address or ask for a new link"

// findPinnedCA returns, in PEM, the certificate in chain that has the fingerprint from a link.
func findPinnedCA(chain []*x509.Certificate, server, pinned string) (string, error) {
	for _, cert := range chain {
		if fingerprint(cert) == pinned {
			return encodeCertificates(cert), nil
		}
	}
	return "", connectionError{server, linkMismatch, true}
}

// trustPinnedCA trusts the CA that the link in CONFMAN_URL pins. It fails unless the node presents
// that CA or a certificate that is already trusted. patience is that of the apiRequest.
func (c *apiClient) trustPinnedCA(ctx context.Context, base string, patience time.Duration) error {
	if patience > 0 {
		var cancel context.CancelFunc
		ctx, cancel = withSilenceTimeout(ctx, probeTimeout+patience)
		defer cancel()
	}
	anonymous := apiClient{urls: []string{base}, http: c.http}
	chain, err := anonymous.fetchCertChain(ctx, false)
	if err != nil {
		return err
	}
	ca, err := findPinnedCA(chain, base, c.caFingerprint)
	if err != nil {
		if verified, _ := anonymous.fetchCertChain(ctx, true); verified == nil {
			return err
		}
	}
	c.caFingerprint = ""
	defer func(id clusterIdentity) { c.identity = id }(c.identity) // urls may include discovered nodes
	return c.configure(savedLogin{URLs: c.urls, Key: c.key, Certificates: ca})
}
