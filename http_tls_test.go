// Tests of the API's TLS configuration and certificate reloading.

package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestTLS checks that the API requires TLS 1.2 or later and HTTP/1.1, and that long polls work over
// it. A new certificate must take effect without a restart or a failed handshake, and a mismatched
// pair must be ignored without blocking a reload. Connections without a handshake are closed.
func TestTLS(t *testing.T) {
	t.Parallel()
	const removedKey = "cm_test_gone_Qm4xZs8vUc1eRt"
	dir, next := t.TempDir(), t.TempDir()
	certFile, keyFile := writeCertificate(t, dir, 1)
	chain, err := os.ReadFile(certFile)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(chain)
	c := newCluster(t, 1, withAPIKey(removedKey, "gone", "reader"), func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	n := c.nodes[0]
	n.url = "https://" + n.api
	c.start()

	if _, st, err := n.status(); err != nil || st.Leader != n.url {
		t.Errorf("got leader %q (%v), want %s", st.Leader, err, n.url)
	}
	for _, tc := range []struct {
		low, high uint16
		ok        bool
	}{{tls.VersionTLS10, tls.VersionTLS11, false}, {tls.VersionTLS12, tls.VersionTLS12, true}, {tls.VersionTLS13, tls.VersionTLS13, true}} {
		conn, err := tls.Dial("tcp", n.api, &tls.Config{RootCAs: roots, MinVersion: tc.low, MaxVersion: tc.high, NextProtos: []string{"h2", "http/1.1"}})
		if (err == nil) != tc.ok {
			t.Errorf("%s: got error %v, want success %t", tls.VersionName(tc.high), err, tc.ok)
		}
		if err == nil {
			if p := conn.ConnectionState().NegotiatedProtocol; p != "http/1.1" {
				t.Errorf("got protocol %q, want http/1.1", p)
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
	if resp, err := do("GET", "http://"+n.api+"/health", "", ""); err != nil || resp.status != http.StatusBadRequest {
		t.Errorf("plain HTTP: got %v, %v, want 400", resp, err)
	}

	waitForSerial := func(want int64) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			conn, err := tls.Dial("tcp", n.api, &tls.Config{InsecureSkipVerify: true})
			if err != nil {
				t.Fatalf("handshake: %v", err)
			}
			defer conn.Close()
			if got := conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); got != want {
				return fmt.Errorf("got certificate %d, want %d", got, want)
			}
			return nil
		})
	}
	const reloadFailed = "cannot use the new API certificate"
	c.expectedErrors = append(c.expectedErrors, reloadFailed)
	waitForSerial(1)
	writeCertificate(t, dir, 2) // in place
	waitForSerial(2)
	cert3, key3 := writeCertificate(t, next, 3)
	if err := os.Rename(cert3, certFile); err != nil { // does not match the private key of certificate 2
		t.Fatal(err)
	}
	eventually(t, waitTimeout, func() error {
		waitForSerial(2)
		if !strings.Contains(n.logOutput(), reloadFailed) {
			return errors.New("the mismatched pair was not logged")
		}
		return nil
	})
	c.configure(withoutAPIKey("gone"))
	n.reload()
	if resp, err := do("GET", n.url+"/api/v1/namespaces", removedKey, ""); err != nil || resp.status != http.StatusUnauthorized {
		t.Errorf("removed API key: got %v, %v, want 401", resp, err)
	}
	if err := os.Rename(key3, keyFile); err != nil {
		t.Fatal(err)
	}
	waitForSerial(3)
	if got := strings.Count(n.logOutput(), reloadFailed); got != 1 {
		t.Errorf("got %d errors about the mismatched pair, want 1", got)
	}
	if strings.Contains(n.logOutput(), "TLS handshake error") {
		t.Error("handshake errors of unauthenticated clients were logged")
	}
	silent.SetDeadline(time.Now().Add(waitTimeout))
	if b, err := io.ReadAll(silent); errors.Is(err, os.ErrDeadlineExceeded) || len(b) > 0 {
		t.Errorf("connection without a handshake: got %q, want it closed without data", b)
	}
}

// TestCertificateErrors checks that the error for an unusable certificate names the field, and that
// a world-readable private key and an approaching expiry are logged.
func TestCertificateErrors(t *testing.T) {
	t.Parallel()
	dir, other := t.TempDir(), t.TempDir()
	cert, key := writeCertificate(t, dir, 1)
	_, key2 := writeCertificate(t, other, 2)
	broken, none := filepath.Join(dir, "broken"), filepath.Join(dir, "none")
	writeFile(t, broken, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	for _, tc := range []struct{ cert, key, want string }{
		{none, key, "Tls.Cert: open " + none},
		{cert, none, "Tls.Key: open " + none},
		{dir, key, "Tls.Cert: "},
		{key, key, "Tls.Cert: " + key},
		{broken, key, "Tls.Cert: " + broken},
		{cert, cert, "Tls.Key " + cert},
		{cert, key2, "Tls.Key " + key2},
	} {
		if _, err := newCertReloader(tc.cert, tc.key, logger); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s and %s: got %v, want %q", tc.cert, tc.key, err, tc.want)
		}
	}
	c := newCluster(t, 1, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": none, "Key": key} })
	code, stdout, stderr := runNode(t, dir, c.nodes[0].args...)
	if code != 2 || stdout != "" {
		t.Errorf("missing certificate: got status %d and %q, want 2 and no output", code, stdout)
	}
	lines := strings.Split(strings.TrimSpace(stderr), "\n")
	mustContain(t, lines[len(lines)-1], "cluster.json: Tls.Cert: open "+none)
	for mode, warns := range map[os.FileMode]bool{0o640: false, 0o644: true} {
		log.Reset()
		if err := os.Chmod(key, mode); err != nil {
			t.Fatal(err)
		}
		if _, err := newCertReloader(cert, key, logger); err != nil || strings.Contains(log.String(), "world-readable") != warns {
			t.Errorf("mode %o: got %v and log %q, want warning %t", mode, err, log.String(), warns)
		}
	}
	spaced := key + " copy"
	writeFile(t, spaced, text(t, key))
	if err := os.Chmod(spaced, 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := newCertReloader(cert, spaced, logger); err != nil || !strings.Contains(log.String(), "chmod o= '"+spaced+"'") {
		t.Errorf("got %v and log %q, want a chmod of the quoted path", err, log.String())
	}
	api, err := newCertReloader(cert, key, logger)
	if err != nil {
		t.Fatal(err)
	}
	version := api.currentStamp()
	if err := os.Chmod(cert, 0o640); err != nil || api.currentStamp() == version {
		t.Errorf("chmod did not change the stamp (%v)", err)
	}
	// The certificate expires while the node runs. Each stage is logged once.
	api.checkedAt = time.Time{}
	api.getCertificate(nil)
	for _, tc := range []struct {
		left    time.Duration
		message string
	}{{15 * 24 * time.Hour, "expires soon"}, {13 * 24 * time.Hour, "expires soon"}, {-time.Hour, "has expired"}} {
		log.Reset()
		end := time.Now().Add(tc.left)
		for range 2 {
			api.pair.Load().Leaf.NotAfter, api.checkedAt = end, time.Time{}
			if got := api.expiry(); got != float64(end.Unix()) {
				t.Errorf("with %v left: got metric %v, want %v", tc.left, got, end.Unix())
			}
		}
		want := 1
		if tc.left > expiryWarning {
			want = 0
		}
		if count := strings.Count(log.String(), tc.message); count != want || strings.Count(log.String(), "\n") != want {
			t.Errorf("with %v left: got log %q, want %q %d times", tc.left, log.String(), tc.message, want)
		}
	}
}

// TestCheckCertificate checks that -check rejects the files with which a node could not start, unless
// neither exists.
func TestCheckCertificate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert, key := writeCertificate(t, dir, 1)
	_, otherKey := writeCertificate(t, t.TempDir(), 2)
	none, dangling := filepath.Join(dir, "none"), filepath.Join(dir, "dangling")
	if err := os.Symlink(none, dangling); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		cert, key string
		code      int
		stderr    string
	}{
		{cert, key, 0, ""},
		{none, none + ".key", 0, none},
		{none, key, 2, "Tls.Cert"},
		{cert, none, 2, "Tls.Key"},
		{cert, otherKey, 2, otherKey},
		{cert, dir, 2, "Tls.Key"},
		{dangling, dangling, 2, "Tls.Cert"},
	} {
		c := newCluster(t, 1, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": tc.cert, "Key": tc.key} })
		code, stdout, stderr := runNode(t, dir, "-check", "-config", c.config)
		if code != tc.code || (stdout != "") != (code == 0) || !strings.Contains(stderr, tc.stderr) || (stderr == "") != (tc.stderr == "") {
			t.Errorf("%s and %s: got status %d, stdout %q, stderr %q; want %d and %q", tc.cert, tc.key, code, stdout, stderr, tc.code, tc.stderr)
		}
	}
}

// TestUnusableCertificateWarning checks that a node warns for as long as it cannot use its files.
func TestUnusableCertificateWarning(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var none *testCert
	good := none.issue(t, "good", nil)
	good.write(t, certFile, keyFile)
	api, err := newCertReloader(certFile, keyFile, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	wantWarnings := func(when string, want int) {
		t.Helper()
		api.checkedAt = time.Time{}
		api.stamp = "" // file times may not have ticked
		if got := api.warnings("127.0.0.1"); len(got) != want {
			t.Errorf("%s: got %q, want %d warnings", when, got, want)
		}
	}

	expired := none.issue(t, "expired", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	for name, damage := range map[string]func(){
		"missing":    func() { os.Remove(keyFile) },
		"mismatched": func() { expired.write(t, filepath.Join(dir, "other.crt"), keyFile) },
		"expired":    func() { expired.write(t, certFile, keyFile) },
	} {
		damage()
		wantWarnings(name, 1)
		good.write(t, certFile, keyFile)
		wantWarnings("no longer "+name, 0)
	}
}

// TestRejectedCertificateReload checks that a node keeps its certificate if clients would reject
// the new one, logs why, and accepts the next valid one. At startup and with -check, the same
// problems are warnings.
func TestRejectedCertificateReload(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var none *testCert
	root := none.issue(t, "root", nil)
	intermediate := root.issue(t, "between", nil)
	base := func(c *x509.Certificate) {
		c.DNSNames = []string{"confman.example.com", "*.shop.example.com"}
		c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")}
		c.IssuingCertificateURL = []string{"http://example.com/between.crt"}
	}
	with := func(change func(*x509.Certificate)) func(*x509.Certificate) {
		return func(c *x509.Certificate) {
			base(c)
			change(c)
		}
	}
	old := intermediate.issue(t, "old", base)
	old.write(t, certFile, keyFile, intermediate)
	var log bytes.Buffer
	api, err := newCertReloader(certFile, keyFile, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	served := func() string {
		api.checkedAt = time.Time{}
		pair, err := api.getCertificate(nil)
		if err != nil {
			t.Fatal(err)
		}
		return pair.Leaf.Subject.CommonName
	}

	c := newCluster(t, 1, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	for _, tc := range []struct {
		next    *testCert
		chain   []*testCert
		reason  string
		warning string // the warning at startup and from -check
	}{
		{intermediate.issue(t, "wrong address", with(func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP("127.0.0.2")} })), []*testCert{intermediate},
			"not valid for 127.0.0.1", "this node's address 127.0.0.1"},
		{intermediate.issue(t, "no wildcard", with(func(c *x509.Certificate) { c.DNSNames = c.DNSNames[:1] })), []*testCert{intermediate}, "not valid for *.shop.example.com", ""},
		{intermediate.issue(t, "not yet valid", with(func(c *x509.Certificate) { c.NotBefore = time.Now().AddDate(0, 0, 1) })), []*testCert{intermediate}, "not valid before", "not valid before"},
		{intermediate.issue(t, "expired", with(func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })), []*testCert{intermediate}, "expired at", "expired at"},
		{intermediate.issue(t, "no intermediate", base), nil, "the intermediate certificate is missing", "the intermediate certificate is missing"},
	} {
		log.Reset()
		tc.next.write(t, certFile, keyFile, tc.chain...)
		for range 2 {
			if got := served(); got != "old" {
				t.Errorf("got certificate %q, want the old one", got)
			}
		}
		if strings.Count(log.String(), "\n") != 1 || !strings.Contains(log.String(), tc.reason) {
			t.Errorf("%s: got log %q, want %q once", tc.next.cert.Subject.CommonName, log.String(), tc.reason)
		}
		code, stdout, stderr := runNode(t, dir, append(slices.Clone(c.nodes[0].args), "-check")...)
		if code != 0 || !strings.Contains(stdout, "is valid for node node1") || !strings.Contains(stderr, tc.warning) || (stderr == "") != (tc.warning == "") {
			t.Errorf("%s: -check: got status %d, stdout %q, stderr %q", tc.next.cert.Subject.CommonName, code, stdout, stderr)
		}
	}

	c.nodes[0].url = "https://" + c.nodes[0].api
	// The node starts with the last certificate above, and may also see those that follow.
	c.expectedErrors = append(c.expectedErrors, "cannot use the new API certificate")
	c.start()
	if log := c.nodes[0].logOutput(); !strings.Contains(log, `msg="clients will reject the API certificate" node=node1 why="the intermediate certificate is missing`) {
		t.Errorf("want a warning at startup, got log: %s", log)
	}
	next := intermediate.issue(t, "next", base)
	next.write(t, certFile, keyFile, intermediate)
	if got := served(); got != "next" {
		t.Errorf("got certificate %q, want next; log: %s", got, log.String())
	}

}

// TestCertificateReloadRetry checks that a rejected certificate is accepted, without another change
// to the files, once it becomes valid or the old one expires.
func TestCertificateReloadRetry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
		write := func(name, host string, validIn time.Duration) {
			(*testCert)(nil).issue(t, name, func(c *x509.Certificate) {
				c.DNSNames = []string{host}
				c.NotBefore = time.Now().Add(validIn)
			}).write(t, certFile, keyFile)
		}
		write("old", "confman.example.com", 0)
		api, err := newCertReloader(certFile, keyFile, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		wantAfter := func(d time.Duration, want string) {
			t.Helper()
			time.Sleep(d)
			if pair, _ := api.getCertificate(nil); pair.Leaf.Subject.CommonName != want {
				t.Errorf("got certificate %q, want %q", pair.Leaf.Subject.CommonName, want)
			}
		}

		write("future", "confman.example.com", time.Hour)
		api.stamp = "" // file times follow the real clock, which may not have ticked
		wantAfter(time.Second, "old")
		wantAfter(time.Hour, "future")

		// Each certificate is valid for a year from its creation.
		const day = 24 * time.Hour
		time.Sleep(200 * day)
		write("other host", "other.example.com", 0)
		api.stamp = ""
		wantAfter(time.Second, "future")
		wantAfter(200*day, "other host")
	})
}

// TestCertificateWithoutRemovedNode checks that a new certificate may omit the address of a removed
// node, and no other name. node3 is known as localhost, and the others as 127.0.0.1.
func TestCertificateWithoutRemovedNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	pairFile := filepath.Join(dir, "api.pem") // holds both, so that no node sees a mismatched pair
	install := func(subject string, names ...string) {
		t.Helper()
		certFile, keyFile := filepath.Join(dir, "next.crt"), filepath.Join(dir, "next.key")
		(*testCert)(nil).issue(t, subject, func(c *x509.Certificate) {
			c.IPAddresses, c.DNSNames = []net.IP{net.ParseIP("127.0.0.1")}, names
		}).write(t, certFile, keyFile)
		writeFile(t, keyFile, text(t, keyFile)+text(t, certFile))
		if err := os.Rename(keyFile, pairFile); err != nil {
			t.Fatal(err)
		}
	}
	const proxy, refusal = "proxy.example.com", "cannot use the new API certificate"
	install("first", "LocalHost", proxy)
	c := newCluster(t, 3, withConfig("Cluster", "Listen", "127.0.0.1"), func(doc map[string]any) {
		doc["Tls"] = map[string]any{"Cert": pairFile, "Key": pairFile}
		doc["Audit"] = map[string]any{"KeepEvents": 200}
		doc["Cluster"].(map[string]any)["Nodes"].([]any)[2].(map[string]any)["Address"] = "localhost"
	})
	c.expectedErrors = append(c.expectedErrors, refusal)
	for _, n := range c.nodes {
		n.url = "https://" + n.api
	}
	c.start()
	first, remaining, third := c.nodes[0], c.nodes[:2], c.nodes[2]

	// await waits until the first two nodes serve a certificate, and have refused some in all.
	await := func(subject string, refusals int) {
		t.Helper()
		for _, n := range remaining {
			eventually(t, 30*time.Second, func() error { // a node must not take a minute to retry
				conn, err := tls.Dial("tcp", n.api, &tls.Config{InsecureSkipVerify: true})
				if err != nil {
					return err
				}
				defer conn.Close()
				served := conn.ConnectionState().PeerCertificates[0].Subject.CommonName
				if got := strings.Count(n.logOutput(), refusal); served != subject || got != refusals {
					return fmt.Errorf("%s serves %q after %d refusals, want %q after %d", n.id, served, got, subject, refusals)
				}
				return nil
			})
		}
	}

	t.Log("the file arrives before the removal")
	install("early", proxy)
	await("first", 1)
	if resp := first.request(t, "DELETE", "/api/v1/cluster/nodes/node3", ""); resp.status != http.StatusNoContent {
		t.Fatal(resp)
	}
	third.kill()
	third.wipe()
	await("early", 1)

	t.Log("another name is missing too")
	install("second", "LocalHost", proxy)
	await("second", 1)
	install("no proxy")
	await("second", 2)

	t.Log("retention has deleted the event, and the nodes have restarted")
	removal := first.auditLog(t, "")[0].Revision
	values := map[string]int{}
	for round := range 8 {
		for k := range 100 {
			values[fmt.Sprint("k", k)] = round
		}
		body, _ := json.Marshal(values)
		c.leader().patch(t, "app", string(body))
	}
	install("third", "LocalHost", proxy)
	for _, n := range remaining {
		eventually(t, waitTimeout, func() error {
			if n.auditLog(t, "")[0].Revision <= removal+1 {
				return errors.New("the removal has not been trimmed yet")
			}
			return nil
		})
	}
	for _, n := range remaining {
		n.stop()
		n.start()
		c.waitReady()
	}
	install("trimmed", proxy)
	await("trimmed", 2)

	t.Log("a member has the address again")
	install("fourth", "LocalHost", proxy)
	await("fourth", 2)
	third.start()
	third.waitForStatus(t, http.StatusServiceUnavailable, "this node is not a member")
	apiPort, raftPort := third.ports()
	body := fmt.Sprintf(`{"address": "localhost", "apiPort": %d, "raftPort": %d}`, apiPort, raftPort)
	if resp := first.request(t, "PUT", "/api/v1/cluster/nodes/node3", body); resp.status != http.StatusCreated {
		t.Fatal(resp)
	}
	c.converge()
	install("no member", proxy)
	await("fourth", 3)
}
