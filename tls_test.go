package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// writeCertificate makes a certificate for 127.0.0.1 that is its own authority, and writes it and its key to dir, as Tls.Cert and Tls.Key.
func writeCertificate(tb testing.TB, dir string, serial int64) (certFile, keyFile string) {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "confman"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.ParseIP("127.0.0.1")}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		tb.Fatal(err)
	}
	text, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		tb.Fatal(err)
	}
	certFile, keyFile = filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	writeFile(tb, certFile, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	writeFile(tb, keyFile, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: text})))
	return certFile, keyFile
}

// TestTLS: with Tls the API speaks TLS 1.2 or more and HTTP/1.1, and waits and streams are as they are without. A new certificate is used without a restart
// and without a failed handshake. Files that do not fit together are not used, and keep nothing else from being read again. Strangers are cut off.
func TestTLS(t *testing.T) {
	t.Parallel()
	const gone = "cm_test_gone_Qm4xZs8vUc1eRt"
	dir, next := t.TempDir(), t.TempDir()
	certFile, keyFile := writeCertificate(t, dir, 1)
	chain, err := os.ReadFile(certFile)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(chain)
	c := newCluster(t, 1, withAPIKey(gone, "gone", "reader"), func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	n := c.nodes[0]
	n.url = "https://" + n.api
	c.start()

	if _, st, err := n.status(); err != nil || st.Leader != n.url {
		t.Errorf("the leader is at %q (%v), want %s", st.Leader, err, n.url)
	}
	for _, m := range []struct {
		low, high uint16
		ok        bool
	}{{tls.VersionTLS10, tls.VersionTLS11, false}, {tls.VersionTLS12, tls.VersionTLS12, true}, {tls.VersionTLS13, tls.VersionTLS13, true}} {
		conn, err := tls.Dial("tcp", n.api, &tls.Config{RootCAs: roots, MinVersion: m.low, MaxVersion: m.high, NextProtos: []string{"h2", "http/1.1"}})
		if (err == nil) != m.ok {
			t.Errorf("%s: %v", tls.VersionName(m.high), err)
		}
		if err == nil {
			if p := conn.ConnectionState().NegotiatedProtocol; p != "http/1.1" {
				t.Errorf("the protocol is %q", p)
			}
			conn.Close()
		}
	}
	n.put(t, "app", "k", "v")
	h := startWatches(t, n, "app", readerKey)
	n.put(t, "app", "awaited", "v")
	h.expect(http.StatusOK)

	silent, err := net.Dial("tcp", n.api)
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	if a, err := do("GET", "http://"+n.api+"/health", "", ""); err != nil || a.status != http.StatusBadRequest {
		t.Errorf("plain text is answered with %v, %v", a, err)
	}

	shows := func(want int64) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			conn, err := tls.Dial("tcp", n.api, &tls.Config{InsecureSkipVerify: true})
			if err != nil {
				t.Fatalf("a handshake: %v", err)
			}
			defer conn.Close()
			if got := conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); got != want {
				return fmt.Errorf("it shows certificate %d, want %d", got, want)
			}
			return nil
		})
	}
	const notUsed = "the new certificate of the API is not used"
	c.expectedErrors = append(c.expectedErrors, notUsed)
	shows(1)
	writeCertificate(t, dir, 2) // in place
	shows(2)
	cert3, key3 := writeCertificate(t, next, 3)
	if err := os.Rename(cert3, certFile); err != nil { // the key is still that of 2
		t.Fatal(err)
	}
	eventually(t, waitTimeout, func() error {
		shows(2)
		if !strings.Contains(n.logOutput(), notUsed) {
			return errors.New("the log does not say that the files do not fit together")
		}
		return nil
	})
	c.configure(withoutAPIKey("gone"))
	n.reload()
	if a, err := do("GET", n.url+"/api/v1/namespaces", gone, ""); err != nil || a.status != http.StatusUnauthorized {
		t.Errorf("a key that was removed meanwhile is answered %v, %v", a, err)
	}
	if err := os.Rename(key3, keyFile); err != nil {
		t.Fatal(err)
	}
	shows(3)
	if got := strings.Count(n.logOutput(), notUsed); got != 1 {
		t.Errorf("the log says %d times that files are not used", got)
	}
	if strings.Contains(n.logOutput(), "TLS handshake error") {
		t.Error("strangers fill the log")
	}
	silent.SetDeadline(time.Now().Add(waitTimeout))
	if b, err := io.ReadAll(silent); errors.Is(err, os.ErrDeadlineExceeded) || len(b) > 0 {
		t.Errorf("a connection without a handshake stays open (%q)", b)
	}
}

// TestCertificateErrors: a certificate that cannot be served is refused by the name of the member that is wrong. A key that others can read is a warning.
func TestCertificateErrors(t *testing.T) {
	t.Parallel()
	dir, other := t.TempDir(), t.TempDir()
	cert, key := writeCertificate(t, dir, 1)
	_, key2 := writeCertificate(t, other, 2)
	broken, none := filepath.Join(dir, "broken"), filepath.Join(dir, "none")
	writeFile(t, broken, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	for _, m := range []struct{ cert, key, want string }{
		{none, key, "Tls.Cert: open " + none},
		{cert, none, "Tls.Key: open " + none},
		{dir, key, "Tls.Cert: "},
		{key, key, "Tls.Cert: " + key},
		{broken, key, "Tls.Cert: " + broken},
		{cert, cert, "Tls.Key " + cert},
		{cert, key2, "Tls.Key " + key2},
	} {
		if _, err := newCertReloader(m.cert, m.key, logger); err == nil || !strings.Contains(err.Error(), m.want) {
			t.Errorf("%s and %s: %v, want %q", m.cert, m.key, err, m.want)
		}
	}
	c := newCluster(t, 1, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": none, "Key": key} })
	code, stdout, stderr := runNode(t, dir, c.nodes[0].args...)
	if code != 2 || stdout != "" {
		t.Errorf("a start without the certificate: exit status %d, standard output %q", code, stdout)
	}
	lines := strings.Split(strings.TrimSpace(stderr), "\n")
	mustContain(t, lines[len(lines)-1], "cluster.json: Tls.Cert: open "+none)
	for mode, warns := range map[os.FileMode]bool{0o640: false, 0o644: true} {
		log.Reset()
		if err := os.Chmod(key, mode); err != nil {
			t.Fatal(err)
		}
		if _, err := newCertReloader(cert, key, logger); err != nil || strings.Contains(log.String(), "everyone can read the key") != warns {
			t.Errorf("a key of mode %o: %v, %s", mode, err, log.String())
		}
	}
	api, err := newCertReloader(cert, key, logger)
	if err != nil {
		t.Fatal(err)
	}
	version := api.currentStamp()
	if err := os.Chmod(cert, 0o640); err != nil || api.currentStamp() == version {
		t.Errorf("a certificate that the node may read again is not read again (%v)", err)
	}
	// It comes to its end while the node runs. Each stage is said once.
	api.checkedAt = time.Time{}
	api.getCertificate(nil)
	for _, m := range []struct {
		left time.Duration
		says string
	}{{15 * 24 * time.Hour, "expires soon"}, {13 * 24 * time.Hour, "expires soon"}, {-time.Hour, "has expired"}} {
		log.Reset()
		end := time.Now().Add(m.left)
		for range 2 {
			api.pair.Leaf.NotAfter, api.checkedAt = end, time.Time{}
			if got := api.expiry(); got != float64(end.Unix()) {
				t.Errorf("with %v left the metric is %v, want %v", m.left, got, end.Unix())
			}
		}
		want := 1
		if m.left > certExpiryWarning {
			want = 0
		}
		if said := strings.Count(log.String(), m.says); said != want || strings.Count(log.String(), "\n") != want {
			t.Errorf("with %v left the log says %q, want %q %d times", m.left, log.String(), m.says, want)
		}
	}
}

// An testCert makes certificates.
type testCert struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	der  []byte
}

// issue makes a certificate, which of itself if i is nil. change may change the usual one.
func (i *testCert) issue(tb testing.TB, name string, change func(*x509.Certificate)) *testCert {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	if change != nil {
		change(template)
	}
	parent, by := template, key
	if i != nil {
		parent, by = i.cert, i.key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), by)
	if err != nil {
		tb.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		tb.Fatal(err)
	}
	return &testCert{cert, key, der}
}

// write writes the files of Tls, with the certificates of other issuers behind this one.
func (i *testCert) write(tb testing.TB, certFile, keyFile string, others ...*testCert) {
	tb.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(i.key)
	if err != nil {
		tb.Fatal(err)
	}
	chain := ""
	for _, c := range append([]*testCert{i}, others...) {
		chain += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.der}))
	}
	writeFile(tb, keyFile, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	writeFile(tb, certFile, chain)
}

// TestRejectedCertificateReload: a node does not give up its certificate for one that clients refuse. It says why, and takes the next good one. At a start and with -check
// the same is a warning.
func TestRejectedCertificateReload(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var none *testCert
	root := none.issue(t, "root", nil)
	between := root.issue(t, "between", nil)
	usual := func(c *x509.Certificate) {
		c.DNSNames = []string{"confman.example.com", "*.shop.example.com"}
		c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")}
		c.IssuingCertificateURL = []string{"http://example.com/between.crt"}
	}
	with := func(change func(*x509.Certificate)) func(*x509.Certificate) {
		return func(c *x509.Certificate) {
			usual(c)
			change(c)
		}
	}
	old := between.issue(t, "old", usual)
	old.write(t, certFile, keyFile, between)
	var log bytes.Buffer
	api, err := newCertReloader(certFile, keyFile, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	shown := func() string {
		api.checkedAt = time.Time{}
		pair, err := api.getCertificate(nil)
		if err != nil {
			t.Fatal(err)
		}
		return pair.Leaf.Subject.CommonName
	}

	c := newCluster(t, 1, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	for _, m := range []struct {
		next   *testCert
		others []*testCert
		why    string
		starts string // what a start and -check say
	}{
		{between.issue(t, "another machine's", with(func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP("127.0.0.2")} })), []*testCert{between},
			"it is not for 127.0.0.1, as the old one is", "it is not for 127.0.0.1, this node's address"},
		{between.issue(t, "without a star", with(func(c *x509.Certificate) { c.DNSNames = c.DNSNames[:1] })), []*testCert{between}, "it is not for *.shop.example.com", ""},
		{between.issue(t, "tomorrow's", with(func(c *x509.Certificate) { c.NotBefore = time.Now().AddDate(0, 0, 1) })), []*testCert{between}, "it is valid from", "it is valid from"},
		{between.issue(t, "expired", with(func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })), []*testCert{between}, "it has expired at", "it has expired at"},
		{between.issue(t, "without its chain", usual), nil, "the certificate of its issuer is missing", "the certificate of its issuer is missing"},
	} {
		log.Reset()
		m.next.write(t, certFile, keyFile, m.others...)
		for range 2 {
			if got := shown(); got != "old" {
				t.Errorf("the certificate that is %s replaces the old one", got)
			}
		}
		if strings.Count(log.String(), "\n") != 1 || !strings.Contains(log.String(), m.why) {
			t.Errorf("%s: the log says %q, want %q once", m.next.cert.Subject.CommonName, log.String(), m.why)
		}
		code, stdout, stderr := runNode(t, dir, append(slices.Clone(c.nodes[0].args), "-check")...)
		if code != 0 || !strings.Contains(stdout, "is right for node node1") || !strings.Contains(stderr, m.starts) || (stderr == "") != (m.starts == "") {
			t.Errorf("%s: -check ends with %d and says %q, %q", m.next.cert.Subject.CommonName, code, stdout, stderr)
		}
	}

	c.nodes[0].url = "https://" + c.nodes[0].api
	c.expectedErrors = append(c.expectedErrors, "the new certificate of the API is not used") // it may look at those that come next
	c.start()                                                                                 // with the last one
	if log := c.nodes[0].logOutput(); !strings.Contains(log, `msg="clients will refuse the certificate of the API" node=node1 why="the certificate of its issuer is missing`) {
		t.Errorf("the start does not warn: %s", log)
	}
	next := between.issue(t, "next", usual)
	next.write(t, certFile, keyFile, between)
	if got := shown(); got != "next" {
		t.Errorf("%s stays though a good one is there: %s", got, log.String())
	}

	// One that is not valid yet is used when it is.
	soon := between.issue(t, "soon", with(func(c *x509.Certificate) { c.NotBefore = time.Now().Add(3 * time.Second) }))
	soon.write(t, certFile, keyFile, between)
	eventually(t, waitTimeout, func() error {
		got := shown()
		if got != "soon" {
			api.rejectedAt = api.rejectedAt.Add(-time.Hour)
			return fmt.Errorf("%s stays", got)
		}
		return nil
	})

	// An old one that is over keeps nothing out.
	api.pair.Leaf.NotAfter = time.Now().Add(-time.Second)
	other := between.issue(t, "other", func(c *x509.Certificate) { c.DNSNames = []string{"other.example.com"} })
	other.write(t, certFile, keyFile, between)
	if got := shown(); got != "other" {
		t.Errorf("%s stays though it has expired", got)
	}
}
