// Tests of the CLI behind a load balancer, which a reverse proxy in the test process imitates.
// client_nginx_test.go uses a real one.

package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// A companyCA issues a proxy's certificates through an intermediate.
type companyCA struct {
	t        *testing.T
	root     *testCert
	rootFile string
}

func newCompanyCA(t *testing.T) *companyCA {
	var selfSigned *testCert
	ca := &companyCA{t: t, root: selfSigned.issue(t, "root", nil), rootFile: filepath.Join(t.TempDir(), "root.crt")}
	writeFile(t, ca.rootFile, encodeCertificates(ca.root.cert))
	return ca
}

// issue returns a certificate for 127.0.0.1, and the new intermediate that has signed it.
func (ca *companyCA) issue() (leaf, intermediate *testCert) {
	intermediate = ca.root.issue(ca.t, "intermediate", nil)
	leaf = intermediate.issue(ca.t, "proxy", func(c *x509.Certificate) {
		c.IsCA = false
		c.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
	})
	return leaf, intermediate
}

// A tlsProxy terminates TLS and offers HTTP/2, as a cloud load balancer does.
type tlsProxy struct {
	*companyCA
	url  string
	pair atomic.Pointer[tls.Certificate]
}

func startTLSProxy(t *testing.T, handler http.Handler) *tlsProxy {
	p := &tlsProxy{companyCA: newCompanyCA(t)}
	p.renew()
	srv := httptest.NewUnstartedServer(handler)
	srv.EnableHTTP2 = true
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{Certificates: []tls.Certificate{*p.pair.Load()}, NextProtos: []string{"h2", "http/1.1"}}, nil
	}}
	srv.StartTLS()
	t.Cleanup(srv.Close)
	p.url = srv.URL
	return p
}

// renew replaces the certificate and its intermediate, which it returns.
func (p *tlsProxy) renew() *x509.Certificate {
	leaf, intermediate := p.issue()
	p.pair.Store(&tls.Certificate{Certificate: [][]byte{leaf.der, intermediate.der}, PrivateKey: leaf.key})
	return intermediate.cert
}

// newShellWith returns a shell that has no server or API key, except through the given variables.
func newShellWith(t *testing.T, env ...string) *shell {
	s := newHomeShell(t)
	s.env = append(s.env, env...)
	return s
}

// addKeyWithLink runs "key add" on a terminal, and returns the sign-in link and the whole output.
func (s *shell) addKeyWithLink(args ...string) (link, out string) {
	s.tb.Helper()
	out = s.wantInTerminal(0, "#key=", nil, append([]string{"key", "add"}, args...)...)
	return printedLinkPattern.FindString(out), out
}

// TestProxyOffersHTTP2 checks a proxy whose certificate the system trusts, so that the client needs
// no TLS configuration of its own.
func TestProxyOffersHTTP2(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "proxy-http2"
	p := startTLSProxy(t, newNodeProxy(t, n))
	s := newShellWith(t, "SSL_CERT_FILE="+p.rootFile)
	s.okWithStderr("", adminKey, "login", p.url)
	s.mustRun("set", ns, "A=1")
	s.wantPrefix("1", "get", ns, "A")
	s.wantPrefix("1\n", "run", "-once", ns, "--", "printenv", "A")
}

// TestLinkSurvivesRenewal checks that a link pins an intermediate only if the admin has named it as
// the CA.
func TestLinkSurvivesRenewal(t *testing.T) {
	t.Parallel()
	n, ns := startCluster(t, 1).nodes[0], "proxy-renewal"
	n.put(t, ns, "A", "1")
	p := startTLSProxy(t, newNodeProxy(t, n))
	intermediate := p.renew()
	intermediateFile := filepath.Join(t.TempDir(), "intermediate.crt")
	writeFile(t, intermediateFile, encodeCertificates(intermediate))

	newAdmins := func(caFile string) []*shell {
		withLogin := newHomeShell(t)
		withLogin.okWithStderr("", adminKey, "login", p.url, "-ca", caFile)
		return []*shell{withLogin, newShellWith(t, "CONFMAN_URL="+p.url, "CONFMAN_KEY="+adminKey, "CONFMAN_CA="+caFile)}
	}
	var pinned, unpinned, out string
	for i, admin := range newAdmins(intermediateFile) {
		pinned, out = admin.addKeyWithLink(fmt.Sprint(ns, "-pinned", i), "-namespaces", ns)
		if !strings.HasSuffix(pinned, "/ca="+fingerprint(intermediate)) || strings.Contains(out, "CONFMAN_CA") {
			t.Errorf("trusting the intermediate: got %q, want a link that pins it", out)
		}
	}
	for i, admin := range newAdmins(p.rootFile) {
		unpinned, out = admin.addKeyWithLink(fmt.Sprint(ns, "-unpinned", i), "-namespaces", ns)
		if strings.Contains(unpinned, "ca=") || !strings.Contains(out, "CONFMAN_CA") {
			t.Errorf("trusting the root: got %q, want a link without a pin, and what clients need", out)
		}
	}

	// A link with a pin works alone, and does not displace the CA in -ca.
	newShellWith(t, "CONFMAN_URL="+pinned).wantPrefix("1", "get", ns, "A")
	earlier := newHomeShell(t)
	earlier.mustRun("login", pinned, "-ca", p.rootFile)

	if code, _, stderr := newHomeShell(t).run("", "login", unpinned); code != 1 || strings.Contains(stderr, "truncated") {
		t.Errorf("a complete link without its CA: got exit code %d, %q; want 1, and no doubt about the link", code, stderr)
	}

	p.renew()
	earlier.wantPrefix("1", "get", ns, "A")
	for _, link := range []string{pinned, unpinned} {
		newHomeShell(t).mustRun("login", link, "-ca", p.rootFile)
		newShellWith(t, "CONFMAN_URL="+link, "CONFMAN_CA="+p.rootFile).mustRun("run", "-once", ns, "--", "true")
	}
}

// TestProxyHidesEveryNode checks the advice after a 503 that no node has sent.
func TestProxyHidesEveryNode(t *testing.T) {
	t.Parallel()
	url, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	var commands sync.WaitGroup // each retries for a while
	for _, command := range []string{"status", "get web", "get -stale web", "backup file"} {
		s := newShell(t, adminKey, &node{url: url})
		commands.Go(func() {
			code, _, stderr := s.run("", strings.Fields(command)...)
			if code != 1 || !strings.Contains(stderr, "own address") || strings.Contains(stderr, "-stale") {
				t.Errorf("%s: got exit code %d, %q; want 1, and only the advice to ask a node", command, code, stderr)
			}
		})
	}
	commands.Wait()
}

// TestPlainNodesBehindTLS checks that clients neither save nor print an HTTPS address of a node that
// has no TLS.
func TestPlainNodesBehindTLS(t *testing.T) {
	t.Parallel()
	n, ns := startCluster(t, 1).nodes[0], "proxy-plain"
	n.put(t, ns, "A", "1")
	p := startTLSProxy(t, newNodeProxy(t, n))
	admin := newShellWith(t, "CONFMAN_CA="+p.rootFile)
	admin.okWithStderr("", adminKey, "login", p.url)
	logins := filepath.Join(configDirIn(admin.dir), "confman", "servers.json")
	if got := text(t, logins); strings.Contains(got, n.api) {
		t.Errorf("got the login %s, want no address of a node", got)
	}

	// An earlier version has saved one.
	writeFile(t, logins, strings.Replace(text(t, logins), `"key":`, `"nodes": ["https://`+n.api+`"], "key":`, 1))
	link, out := admin.addKeyWithLink(ns, "-namespaces", ns)
	if strings.Contains(out, n.api) {
		t.Errorf("key add: got %q, want no address of a node", out)
	}

	host := newShellWith(t, "CONFMAN_URL="+link, "CONFMAN_CA="+p.rootFile)
	host.mustRun("run", "-once", ns, "--", "true")
	if err := checkTextAbsent(n.api, host.dir); err != nil {
		t.Error(err)
	}
}

// TestOneBadGateway has a proxy fail the first request for each path.
func TestOneBadGateway(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "proxy-502"
	n.put(t, ns, "A", "1")
	for command, paths := range map[string][]string{
		"status":           {"/api/v1/whoami", "/api/v1/cluster", rolloutsPath},
		"backup file":      {"/api/v1/backup"},
		"get -stale " + ns: {"/api/v1/config/" + ns},
	} {
		var failed, served sync.Map
		proxy := newNodeProxy(t, n)
		url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
			if _, hasFailed := failed.LoadOrStore(r.URL.Path, true); !hasFailed {
				w.WriteHeader(http.StatusBadGateway)
				return
			}
			served.Store(r.URL.Path, true)
			proxy.ServeHTTP(w, r)
		})
		newShell(t, adminKey, &node{url: url}).wantExit(0, "", command)
		for _, path := range paths {
			if _, ok := served.Load(path); !ok {
				t.Errorf("%s did not repeat its request for %s", command, path)
			}
		}
	}
}

// TestRedirectAdvice checks that the CLI suggests only an address that serves the same API.
func TestRedirectAdvice(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		location string // PATH is the path and query of the request
		want     string
	}{
		{"https://confman.test:8443PATH", "https://confman.test:8443/prefix"},
		{"https://sso.test/signinPATH", ""},
		{"https://sso.test/authorize?return_to=PATH", ""},
		{"https://sso.test/api/v2/login", ""},
		{"/oauth2/start", ""},
		{"PATH", ""},
	} {
		url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, strings.Replace(tt.location, "PATH", r.RequestURI, 1), http.StatusFound)
		})
		s := newShell(t, adminKey, &node{url: url + "/prefix"})
		for _, command := range []string{"login " + url + "/prefix", "get web", "key rm ana@example.com"} {
			code, _, stderr := s.run(adminKey, strings.Fields(command)...)
			got := strings.Join(found(stderr, `CONFMAN_URL=([^\s;]+)`), " ")
			if code != 1 || got != tt.want {
				t.Errorf("%s, redirected to %s: got exit code %d, %q; want 1 and the address %q", command, tt.location, code, stderr, tt.want)
			}
		}
	}

	downgrading := startTLSProxy(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://confman.test"+r.RequestURI, http.StatusFound)
	}))
	s := newShellWith(t, "CONFMAN_URL="+downgrading.url, "CONFMAN_KEY="+adminKey, "CONFMAN_CA="+downgrading.rootFile)
	if code, _, stderr := s.run("", "get", "web"); code != 1 || strings.Contains(stderr, "http://") {
		t.Errorf("redirected to HTTP: got exit code %d, %q; want 1 and no such address", code, stderr)
	}
}

// TestAuthenticatingProxy checks that the CLI needs only the paths that the manual exempts from a
// proxy's sign-in.
func TestAuthenticatingProxy(t *testing.T) {
	t.Parallel()
	n, ns := startCluster(t, 1).nodes[0], "proxy-sign-in"
	proxy := newNodeProxy(t, n)
	p := startTLSProxy(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/api/") {
			http.Redirect(w, r, "/oauth2/start", http.StatusFound)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	s := newHomeShell(t)
	s.okWithStderr("", adminKey, "login", p.url, "-ca", p.rootFile)
	s.mustRun("set", ns, "A=1")
	link, _ := s.addKeyWithLink(ns, "-namespaces", ns)
	host := newShellWith(t, "CONFMAN_URL="+link, "CONFMAN_CA="+p.rootFile)
	for range 2 { // the second start has a cache
		host.mustRun("run", "-once", ns, "--", "true")
	}
}

// TestLostKeyResponse checks that the notes about an API key are those of a response that arrives.
func TestLostKeyResponse(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	proxy := newNodeProxy(t, n)
	var losesNext atomic.Bool
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet || !losesNext.Swap(false) {
			proxy.ServeHTTP(w, r)
			return
		}
		proxy.ServeHTTP(httptest.NewRecorder(), r)
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusBadGateway)
	})
	s := newShell(t, adminKey, &node{url: url})
	notes := func(command, name string) string {
		code, _, stderr := s.run("", strings.Fields(strings.Replace(command, "NAME", name, 1))...)
		if code != 0 {
			t.Errorf("%s: got exit code %d, %q", command, code, stderr)
		}
		stderr = regexp.MustCompile(`, in \d.*`).ReplaceAllString(stderr, "") // the time until it expires
		return strings.ReplaceAll(errorText(stderr), name, "NAME")
	}
	for _, command := range []string{
		"key add NAME -namespaces web",
		"key add NAME-all",
		"key set NAME -role admin -approves web -expires 2999-01-01",
		"key rotate NAME",
	} {
		want := notes(command, "arrived-response")
		losesNext.Store(true)
		if got := notes(command, "lost-response"); got != want {
			t.Errorf("%s: got the notes %q, want %q", command, got, want)
		}
	}
}
