// Tests of login, server selection and init that need a terminal, a mock server or generated
// certificates. The others are in testdata/script.

package main

import (
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// wantPrefix runs a command that must succeed quietly with output that starts with prefix.
func (s *shell) wantPrefix(prefix string, args ...string) {
	s.tb.Helper()
	if got := s.mustRun(args...); !strings.HasPrefix(got, prefix) {
		s.tb.Errorf("confman %q: got %q, want prefix %q", args, got, prefix)
	}
}

// TestLoginKeyStaysWithServer checks that a saved API key is never sent to another server, even
// one that is listed together with the right one.
func TestLoginKeyStaysWithServer(t *testing.T) {
	t.Parallel()
	n, s := sharedNode(t), newHomeShell(t)
	s.okWithStderr("", adminKey, "login", n.url)
	other, requests := newCountingServer(t, func(http.ResponseWriter, *http.Request) {})
	for _, urls := range []string{other, n.url + "," + other} {
		s.env = append(s.env, "CONFMAN_URL="+urls)
		s.mustFail(1, "no API key for "+urls, "get", "web")
	}
	if got := requests.Load(); got != 0 {
		t.Errorf("got %d requests to the other server, want 0", got)
	}
}

// TestConcurrentLogins checks that a login that is waiting for input does not overwrite one that
// completes in the meantime.
func TestConcurrentLogins(t *testing.T) {
	t.Parallel()
	n, s := sharedNode(t), newHomeShell(t)
	second := strings.Replace(n.url, "127.0.0.1", "localhost", 1)
	s.runInTerminal(func(printed string) string {
		if !strings.HasSuffix(printed, "API key: ") {
			return ""
		}
		s.okWithStderr("", adminKey, "login", second)
		return adminKey + "\n"
	}, "login", n.url)
	if got := s.mustRun("login"); !strings.Contains(got, n.url) || !strings.Contains(got, second) {
		t.Errorf("got logins %q, want %s and %s", got, n.url, second)
	}
}

// TestLoginCustomCA checks that -ca trusts a private CA, and that the login remembers it.
func TestLoginCustomCA(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Write([]byte(`{"actor":"ana","role":"reader","namespaces":["web"],"notAfter":"2027-01-31T00:00:00Z","grants":[{"role":"reader"}]}`))
	}))
	defer server.Close()
	s := newHomeShell(t)
	if code, _, stderr := s.run("k", "login", server.URL); code != 1 || !strings.Contains(stderr, "-ca") {
		t.Errorf("without -ca: got exit code %d, %q; want 1 and a hint", code, stderr)
	}
	caFile := filepath.Join(s.dir, "ca.pem")
	writeFile(t, caFile, encodeCertificates(server.Certificate()))
	const want = "you are ana (role reader of web, until 2027-01-31T00:00:00Z) at "
	if code, out, stderr := s.run("k", "login", server.URL, "-ca", caFile); code != 0 || !strings.HasPrefix(out, want) {
		t.Errorf("with -ca: got exit code %d, %q, %q; want 0 and %q", code, out, stderr, want)
	}
	s.okWithStderr("", "another", "login", server.URL)
	s.mustFail(1, "no certificate", "login", server.URL, "-ca", "/dev/null")
}

// TestLoginLink checks the sign-in link of a cluster with a private CA: it survives pasting, a
// mismatched link sends no API key, and the login fails over to nodes that the link does not name.
func TestLoginLink(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var selfSigned *testCert
	ca := selfSigned.issue(t, "authority", nil)
	leaf := ca.issue(t, "api", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")} })
	leaf.write(t, certFile, keyFile, ca)
	c := newCluster(t, 3, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	for _, n := range c.nodes {
		n.url = "https://" + n.api
	}
	c.start()
	n, otherURL := c.nodes[0], c.nodes[1].url

	// "key add" prints a link only on a terminal.
	operator := newShell(t, adminKey, n)
	operator.env = append(operator.env, "CONFMAN_CA="+certFile)
	out := operator.wantInTerminal(0, "this machine only", nil, "key", "add", "ana", "-role", "admin")
	link := printedLinkPattern.FindString(out)
	if want := regexp.MustCompile(`^` + n.url + `/#key= cm_[\w-]{43}/ca=` + fingerprint(ca.cert) + `$`); !want.MatchString(link) {
		t.Fatalf("got link %q, want %v", link, want)
	}
	if hostVariablesPattern.MatchString(out) {
		t.Errorf("got %q, want no variables for an unrestricted admin", out)
	}
	_, out, stderr := operator.run("", "key", "add", "script")
	if !regexp.MustCompile(`^cm_[\w-]{43}\n$`).MatchString(out) || strings.Contains(stderr, "cm_") {
		t.Errorf("key add in a script: got %q, %q; want only the API key", out, stderr)
	}

	ana := newHomeShell(t)
	key := link[strings.Index(link, "cm_"):strings.Index(link, "/ca=")]
	wrongCA := strings.Repeat("0", 64)
	for _, tt := range []struct {
		link, want string
		code       int
	}{
		{link[:len(link)-1], "the link is truncated", 2},
		{link[:len(link)-64], "the link is truncated", 2},
		{link[:len(link)-66], "the link is truncated", 2},
		{link[:len(link)-68], "the link may be truncated", 1},
		{link[:len(link)-90], "the link may be truncated", 1},
		{link[:60] + "\n" + link[60:80], "the link is truncated", 2},
		{link[:len(link)-64] + wrongCA, "the API key was not sent", 1},
		{strings.Replace(link, key, wrongKey, 1), "unknown API key", 1},
		{strings.Replace(link, "https:", "http:", 1), "requires HTTPS", 1},
	} {
		ana.mustFail(tt.code, tt.want, "login", tt.link)
		ana.mustFail(tt.code, tt.want, "login", joinLinks(tt.link))
	}
	// No error quotes the half of an unquoted link that has the API key.
	address, rest, _ := strings.Cut(link, " ")
	for _, args := range [][]string{
		{"login", rest}, {"login", otherURL, rest}, {"login", address, rest, rest}, {"login", address + ",", rest},
		{"logout", address, rest}, {"get", address, rest}, {"status", address, rest}, {address, rest},
	} {
		if code, out, stderr := ana.run("", args...); code == 0 || strings.Contains(out+stderr, key) {
			t.Errorf("%q: got exit code %d, %q, %q; want a failure without the API key", args, code, out, stderr)
		}
	}
	ana.mustFail(1, "not signed in", "logout")
	if code, _, stderr := ana.run(link, "login", otherURL); code != 1 || !strings.Contains(stderr, n.url+", not "+otherURL) {
		t.Errorf("link for another server: got exit code %d, %q; want 1 and both addresses", code, stderr)
	}
	for _, pasted := range []string{
		"<" + link + ">", link + ".", "(" + link + "),", link[:70] + "\r\n> " + link[70:], "\u200b" + link + "\u00a0",
		address + rest, address + "%20" + rest, address + "\u00a0" + rest, "<" + address + ">\n" + rest,
	} {
		ana.wantPrefix("you are ana (role admin) at "+n.api, "login", pasted)
	}
	ana.mustRun("login", link[:len(link)-20], link[len(link)-20:])
	ana.mustRun("login", address, rest)
	ana.mustRun("login", otherURL+",", address, rest)
	ana.mustRun("logout")
	ana.mustRun("logout")
	ana.wantInTerminal(1, "confman login", replyTo("API key: ", address+"\n"+rest+"\n"), "login", n.url)
	ana.wantInTerminal(0, "you are ana", replyTo("API key: ", rest+"\n"), "login", address)
	ana.mustRun("logout")
	pinned := address + strings.TrimPrefix(rest, key)
	if out := ana.wantInTerminal(0, "you are ana", replyTo("API key: ", key+"\n"), "login", pinned); strings.Contains(out, "untrusted") {
		t.Errorf("got %q, want no warning about a CA that is pinned", out)
	}
	ana.mustRun("logout")
	ana.wantInTerminal(0, "you are ana", replyTo("API key: ", link+"\n"), "login", n.url)

	// The login is also valid for discovered nodes.
	ana.mustRun("set", "login-link", "A=1")
	c.converge()
	ana.env = append(ana.env, "CONFMAN_URL="+otherURL)
	if got := ana.mustRun("get", "login-link", "A"); got != "1" {
		t.Errorf("at a discovered node: got %q, want 1", got)
	}
	ana.env = append(ana.env, "CONFMAN_URL=")

	// Any command discovers nodes that were added after the login, and later fails over to them.
	file := filepath.Join(configDirIn(ana.dir), "confman", "servers.json")
	writeFile(t, file, regexp.MustCompile(`(?s)"(nodes|asked)": (\[.*?\]|".*?"),`).ReplaceAllString(text(t, file), ""))
	wantDiscovery := func(command string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			ana.run("", command)
			if got := text(t, file); !strings.Contains(got, otherURL) {
				return fmt.Errorf("%s: got logins %s, want them to include %s", command, got, otherURL)
			}
			return nil
		})
	}
	wantDiscovery("ls")
	// "status" does so on the same day.
	writeFile(t, file, regexp.MustCompile(`(?s)"nodes": \[.*?\],`).ReplaceAllString(text(t, file), ""))
	wantDiscovery("status")
	// So does a host that has run with the link once, and a new one with what "key add" prints for it.
	out = operator.wantInTerminal(0, "for a host", nil, "key", "add", "shop", "-role", "app", "-namespaces", "login-link")
	hosts := []*shell{newHomeShell(t), newHomeShell(t)}
	hosts[0].env = append(hosts[0].env, "CONFMAN_URL="+link)
	variables := hostVariablesPattern.FindStringSubmatch(out)
	if variables == nil || strings.Contains(variables[1], "cm_") {
		t.Fatalf("got %q, want a CONFMAN_URL without the API key, and CONFMAN_KEY", out)
	}
	hosts[1].env = append(hosts[1].env, variables[1:]...)
	operator.wantInTerminal(0, variables[1], nil, "key", "add", "ci", "-role", "admin", "-namespaces", "login-link")
	operator.wantInTerminal(0, variables[1], nil, "key", "rotate", "ci")
	hosts[0].mustRun("run", "-once", "login-link", "--", "true")
	ana.mustRun("set", "login-link", "NEW=1")

	n.stop()
	c.leader()
	for i, host := range hosts {
		if code, _, stderr := host.run("", "run", "-once", "login-link", "--", "printenv", "NEW"); code != 0 {
			t.Errorf("host %d without the link's node: got status %d, %q", i, code, stderr)
		}
	}
	if got := ana.mustRun("get", "login-link", "A"); got != "1" {
		t.Errorf("after failover: got %q, want 1", got)
	}

	// An old link still works if the server has switched to a certificate that the system trusts.
	trusting := newHomeShell(t)
	trusting.env = append(trusting.env, "SSL_CERT_FILE="+certFile)
	oldLink := strings.Replace(link, n.url, otherURL, 1)[:len(link)-64] + wrongCA
	trusting.wantPrefix("you are ana", "login", oldLink)
	trusting.mustRun("logout")
	trusting.env = append(trusting.env, "CONFMAN_URL="+oldLink)
	trusting.mustRun("get", "login-link")

	// An application needs only CONFMAN_URL, with the link and the other addresses.
	app := newHomeShell(t)
	app.env = append(app.env, "CONFMAN_URL="+link+","+otherURL)
	app.wantPrefix("1\n", "run", "-once", "login-link", "--", "sh", "-c", "echo $A")
	app.env = append(app.env, "CONFMAN_URL="+otherURL+"/#key="+key+"/ca="+wrongCA)
	app.mustFail(1, "the API key was not sent", "get", "login-link")
	app.env = append(app.env, "CONFMAN_URL="+pinnedAddress(otherURL, wrongCA), "CONFMAN_KEY="+key)
	app.mustFail(1, "the API key was not sent", "get", "login-link")
	ana.wantPrefix("1 changed", "set", "login-link", "A=2")

	// The pin also serves a job whose credential is a token. An API key stands in for that here.
	github := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"value":%q}`, key)
	}))
	defer github.Close()
	job := newHomeShell(t)
	job.env = append(job.env, "CONFMAN_URL="+pinnedAddress(otherURL, fingerprint(ca.cert)),
		"ACTIONS_ID_TOKEN_REQUEST_URL="+github.URL+"/?api-version=2.0", "ACTIONS_ID_TOKEN_REQUEST_TOKEN=job")
	job.mustRun("get", "login-link")
}

// TestLoginUnreachableServer checks that login does not prompt if the server is down.
func TestLoginUnreachableServer(t *testing.T) {
	t.Parallel()
	out := newHomeShell(t).wantInTerminal(1, "is the server running?", nil, "login", fmt.Sprint("127.0.0.1:", freePort(t)))
	if strings.Contains(out, "API key") {
		t.Errorf("got %q, want no prompt", out)
	}
}

// TestLoginCodeWrongServer checks that a server cannot obtain an SSO code that another cluster
// issued, whatever sign-in URL it advertises.
func TestLoginCodeWrongServer(t *testing.T) {
	t.Parallel()
	var advertised atomic.Pointer[string]
	other, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		if r.Method == http.MethodPost {
			t.Error("the code was sent to the wrong server")
		}
		w.Write([]byte(`{"url":"` + *advertised.Load() + `","issuers":["okta"]}`))
	})
	for _, tt := range []struct{ url, prompt, code, want string }{
		{clusterURL, "API key: ", "login_x@" + clusterURL, "with SSO, run: confman login " + clusterURL},
		{other, "Code, link or API key: ", "login_x@" + clusterURL, "this code is for " + clusterURL + ", not " + other},
		{other, "Code, link or API key: ", "login_x", "the code is truncated"},
	} {
		advertised.Store(&tt.url)
		out := newHomeShell(t).wantInTerminal(1, tt.want, replyTo(tt.prompt, tt.code+"\n"), "login", other)
		if strings.Contains(out, clusterURL+"/login?") {
			t.Errorf("server advertising %s: got %q, want no sign-in URL for another cluster", tt.url, out)
		}
	}
}

func TestParseServerSpec(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ text, urls, key string }{
		{"http://127.0.0.1:5000/#key=cm_x", "http://127.0.0.1:5000", "cm_x"},
		{"http://127.0.0.1:5000/#key= cm_x", "http://127.0.0.1:5000", "cm_x"},
		{"https://a/#key= secret,https://b", "https://a https://b", "secret"},
		{"https://a https://b/#key=\r\n secret https://c", "https://a https://b https://c", "secret"},
		{"https://a/#key=/ca=" + strings.Repeat("5f", 32) + ",https://b", "https://a https://b", ""},
		{"http://a:5000 http://b:5000", "http://a:5000 http://b:5000", ""},
		{"a:5000, b:5000/", "http://a:5000 http://b:5000", ""},
		{"127.0.0.1", "http://127.0.0.1:5000", ""},
		{"::1:5000", "http://[::1]:5000", ""},
		{"::1", "http://[::1]:5000", ""},
		{"https://intranet/confman/", "https://intranet/confman", ""},
		{"confman.example.com", "http://confman.example.com:5000", ""},
		{"https://a/#key= https://b", "", ""},
		{"https://a/#key= cm _rest,https://b", "", ""},
		{"https://a/#key= sec ret/ca=5f,https://b", "", ""},
		{"ftp://a", "", ""},
		{"http:/a", "", ""},
		{"", "", ""},
		{"2001:db8::1:5000:http", "", ""},
	} {
		spec, err := parseServerSpec(tt.text)
		if strings.Join(spec.urls, " ") != tt.urls || spec.key != tt.key || (err != nil) != (tt.urls == "") {
			t.Errorf("%q: got %q, key %q, %v; want %q, key %q", tt.text, spec.urls, spec.key, err, tt.urls, tt.key)
		}
	}
}

// TestAmbiguousServer checks that when the user may mean another server, a write names the one it
// used and an error explains the choice.
func TestAmbiguousServer(t *testing.T) {
	t.Parallel()
	n, s := sharedNode(t), newHomeShell(t)
	host := strings.TrimPrefix(n.url, "http://")
	suffix := " at " + host + "\n"
	s.run(adminKey, "login", n.url)
	if got := s.mustRun("set", "ambiguous", "A=1"); !strings.HasSuffix(got, suffix) {
		t.Errorf("one login: got %q, want suffix %q", got, suffix)
	}

	other, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Write([]byte(`{"actor":"ana","role":"admin","grants":[{"role":"admin"}]}`))
	})
	s.run(adminKey, "login", other)
	s.run(adminKey, "login", n.url)
	if got := s.mustRun("set", "ambiguous", "A=2", "B=2"); !strings.HasSuffix(got, suffix) {
		t.Errorf("two logins: got %q, want suffix %q", got, suffix)
	}
	for _, line := range []string{"set ambiguous A=2", "copy -y ambiguous ambiguous-copy", "rm -y ambiguous B",
		"key add ambiguous", "key set ambiguous -expires 1d", "key rm ambiguous"} {
		code, out, stderr := s.run("", strings.Fields(line)...)
		if code != 0 || strings.Count(out+stderr, host) != 1 {
			t.Errorf("%s: got exit code %d, %q, %q; want the server named once", line, code, out, stderr)
		}
	}
	out := s.wantInTerminal(0, " at "+host, replyTo("[y/N] ", "y\n"), "copy", "ambiguous-copy", "ambiguous")
	if beforePrompt, _, _ := strings.Cut(out, "[y/N] "); !strings.Contains(beforePrompt, host) {
		t.Errorf("got %q, want the server named before the prompt", out)
	}

	redirected := `"$0" set ambiguous A=redirected >/dev/null`
	s.wantInTerminal(0, host, nil, "run", "-once", "ambiguous", "--", "sh", "-c", redirected, executable(t))

	// A stopped server has left its data in the current directory.
	nodeDir := filepath.Join(s.dir, "data", "node1")
	if err := os.MkdirAll(nodeDir, 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(nodeDir, "lock"), "")
	writeFile(t, filepath.Join(nodeDir, adminKeyFile), wrongKey)
	writeFile(t, filepath.Join(nodeDir, addressFile), fmt.Sprint("http://127.0.0.1:", freePort(t)))
	s.mustFail(1, "started in this directory (set CONFMAN_URL", "set", "ambiguous", "A=3")
}

// TestInitAfterFastClock checks that init renews a certificate from the future. If the CA is from
// the future too, it must change nothing, and name a remedy that keeps the certificate's names.
func TestInitAfterFastClock(t *testing.T) {
	t.Parallel()
	postdate := func(c *x509.Certificate) {
		c.NotBefore = time.Now().AddDate(1, 0, 0)
		c.NotAfter = time.Now().AddDate(3, 0, 0)
		c.DNSNames = []string{"confman.example.com"}
	}
	for name, editCA := range map[string]func(*x509.Certificate){"first init": postdate, "renewal": nil} {
		t.Run(name, func(t *testing.T) {
			s := newHomeShell(t)
			file := func(name string) string { return filepath.Join(s.dir, name) }
			mustInit := func(args ...string) {
				t.Helper()
				if code, _, stderr := s.run("", append([]string{"init"}, args...)...); code != 0 {
					t.Fatalf("init %q: exit code %d, %s", args, code, stderr)
				}
			}
			contents := func() (all string) {
				for _, name := range []string{configFileName, "api.crt", "api.key", caCertFile, caKeyFile} {
					all += text(t, file(name))
				}
				return all
			}
			writeFile(t, file(configFileName), text(t, "deploy/package/confman.json"))
			mustInit("10.0.1.10")
			var selfSigned *testCert
			ca := selfSigned.issue(t, "CA", editCA)
			ca.write(t, file(caCertFile), file(caKeyFile))
			ca.issue(t, "api", postdate).write(t, file("api.crt"), file("api.key"), ca)

			args := []string{"10.0.1.10", "10.0.1.11"}
			if editCA != nil {
				before := contents()
				code, _, stderr := s.run("", "init", args[0], args[1])
				also := found(stderr, `-also ([\w.,]+)`)
				if code != 1 || len(also) != 1 || !strings.Contains(stderr, file("api.crt")) {
					t.Fatalf("got exit code %d, %q; want 1, the file to remove and its names", code, stderr)
				}
				if contents() != before {
					t.Error("the failed init changed a file")
				}
				if err := os.Remove(file("api.crt")); err != nil {
					t.Fatal(err)
				}
				args = append(args, "-also", also[0])
			}
			mustInit(args...)

			roots := x509.NewCertPool()
			roots.AppendCertsFromPEM([]byte(text(t, file(caCertFile))))
			leaf := parseCertificates([]byte(text(t, file("api.crt"))))[0]
			if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "confman.example.com"}); err != nil {
				t.Errorf("clients reject the certificate: %v", err)
			}
		})
	}
}

// TestInitSelfSignedCertificate checks that an existing self-signed certificate becomes the CA of
// its replacement, unless it expires soon.
func TestInitSelfSignedCertificate(t *testing.T) {
	t.Parallel()
	for _, remaining := range []time.Duration{30 * 24 * time.Hour, 300 * 24 * time.Hour} {
		s := newHomeShell(t)
		certFile, keyFile := writeCertificate(t, s.dir, 1)
		old, err := loadKeyPair(certFile, keyFile)
		if err != nil {
			t.Fatal(err)
		}
		old.Leaf.NotAfter = time.Now().Add(remaining)
		der, err := x509.CreateCertificate(rand.Reader, old.Leaf, old.Leaf, old.Leaf.PublicKey, old.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}
		oldPEM := encodeCertificates(&x509.Certificate{Raw: der})
		writeFile(t, certFile, oldPEM)
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(oldPEM))
		writeFile(t, filepath.Join(s.dir, "confman.json"), `{
			"Cluster": {"Nodes": [{"Id": "a", "Address": "127.0.0.1", "ApiPort": 5000, "RaftPort": 5001}]},
			"Tls": {"Cert": "api.crt", "Key": "api.key"},
			"Auth": {"ApiKeys": [{"Key": "`+configDigest(adminKey)+`", "Name": "ops", "Role": "admin"}]}}`)

		wantNewCA := remaining < renewalWindow
		for range 2 { // a reused CA must survive a second run too
			code, out, stderr := s.run("", "init", "10.0.1.11")
			if code != 0 || out != "" || strings.Contains(stderr, "must sign in again") != wantNewCA {
				t.Errorf("%v remaining: got exit code %d, %q, %q; want 0, new CA %v", remaining, code, out, stderr, wantNewCA)
			}
			renewed, err := loadKeyPair(certFile, keyFile)
			if err != nil {
				t.Fatal(err)
			}
			_, err = renewed.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "10.0.1.11"})
			if (err != nil) != wantNewCA {
				t.Errorf("%v remaining: verifying with the old certificate: got %v, want error %v", remaining, err, wantNewCA)
			}
			if left := time.Until(renewed.Leaf.NotAfter); left < renewalWindow {
				t.Errorf("%v remaining: got a certificate valid for %v, want at least %v", remaining, left, renewalWindow)
			}
			if wantNewCA {
				break
			}
		}
	}
}

func TestAPIKeyFileEncodings(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "key")
	for _, text := range []string{"ab\n", "\ufeffab\r\n", "\xff\xfea\x00b\x00\r\x00\n\x00", "\xfe\xff\x00a\x00b"} {
		writeFile(t, path, text)
		if key, err := readAPIKeyFile(path); key != "ab" || err != nil {
			t.Errorf("%q: got %q, %v", text, key, err)
		}
	}
}

// TestPasswordInAddress checks that no part of a password is printed, whichever characters it has.
func TestPasswordInAddress(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	s.env = append(s.env, "CONFMAN_URL=http://ana:hunter2@"+n.api)
	s.okWithStderr("ignoring user:password@", "", "ls")

	for _, form := range []string{"http://ana:%s@host:5000", "ana:%s@host:5000", "ftp://ana:%s@host", "http://a:5000,http://ana:%s@host:port", "http://%s@host"} {
		for _, separator := range []string{"", "/", "?", "#", ",", ",x,", " ", "@", ":", "%zz", "["} {
			for _, password := range []string{"hunter" + separator + "hunter", separator + "hunter", "123" + separator + "hunter/2", "x@hunter" + separator + "x"} {
				address := fmt.Sprintf(form, password)
				spec, err := parseServerSpec(address)
				if shown := fmt.Sprint(spec.urls, err); strings.Contains(shown, "hunter") {
					t.Errorf("%s: got %s", address, shown)
				}
			}
		}
	}
	if spec, err := parseServerSpec("https://proxy/%40team#key=a@b"); err != nil || spec.key != "a@b" {
		t.Errorf("an escaped @ in the path, and an @ in the API key: got %+v, %v", spec, err)
	}
}

// TestReplacedCA restarts a node with a certificate from a new CA, under a running service.
func TestReplacedCA(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	newCA := func() (pem string) {
		var selfSigned *testCert
		ca := selfSigned.issue(t, "authority", nil)
		leaf := ca.issue(t, "api", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")} })
		leaf.write(t, certFile, keyFile, ca)
		return encodeCertificates(ca.cert)
	}
	oldCA := newCA()
	c := newCluster(t, 1, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	n := c.nodes[0]
	n.url = "https://" + n.api
	c.start()
	n.put(t, "app", "LEVEL", "first")
	s := newShell(t, adminKey, n)
	s.writeText("ca.crt", oldCA)
	s.env = append(s.env, "CONFMAN_CA="+filepath.Join(s.dir, "ca.crt"))
	svc := s.startService("-rolling", "-healthy", "1s", "app", "--", "sh", "-c", noteScript)
	svc.waitForNote("first")

	n.stop()
	replacement := newCA()
	n.start()
	c.waitReady()
	n.put(t, "app", "LEVEL", "second")
	svc.waitForStderr("CONFMAN_CA")
	s.replaceFile("ca.crt", replacement)
	svc.waitForNote("second")
}

// TestCertificateExpiry checks the warning before a certificate expires, and the error afterwards.
func TestCertificateExpiry(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var selfSigned *testCert
	ca := selfSigned.issue(t, caNamePrefix+"127.0.0.1", nil)
	issue := func(remaining time.Duration) (date string) {
		leaf := ca.issue(t, "api", func(c *x509.Certificate) {
			c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")}
			c.NotAfter = time.Now().Add(remaining)
		})
		leaf.write(t, certFile, keyFile, ca)
		return leaf.cert.NotAfter.Format(time.DateOnly)
	}
	date := issue(13 * day)
	c := newCluster(t, 1, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	c.expectedErrors = []string{"API certificate"}
	n := c.nodes[0]
	n.url = "https://" + n.api
	c.start()
	s := newShell(t, readerKey, n)
	s.writeText("ca.crt", encodeCertificates(ca.cert))
	s.env = append(s.env, "CONFMAN_CA="+filepath.Join(s.dir, "ca.crt"))

	for _, args := range [][]string{{"status"}, {"backup", "file"}} {
		code, _, stderr := s.run("", args...)
		if code != 0 {
			t.Errorf("%s: got exit code %d, want 0", args, code)
		}
		mustContain(t, stderr, date, "confman init 127.0.0.1")
	}

	date = issue(-time.Minute)
	n.stop()
	n.start()
	c.waitReady()
	s.wantExit(1, "", "status", date, "confman init")

	issue(15 * day)
	eventually(t, waitTimeout, func() error {
		if code, _, stderr := s.run("", "status"); code != 0 {
			return fmt.Errorf("got exit code %d: %s", code, stderr)
		}
		return nil
	})
	s.mustRun("status")
	s.mustRun("backup", "file")
}

// TestUntrustedCAIsNamedOnce checks that the advice is not repeated for each node.
func TestUntrustedCAIsNamedOnce(t *testing.T) {
	t.Parallel()
	var urls []string
	for range 3 {
		server := httptest.NewUnstartedServer(http.NotFoundHandler())
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		server.StartTLS()
		defer server.Close()
		urls = append(urls, server.URL)
	}
	s := newShell(t, adminKey)
	s.env = append(s.env, "CONFMAN_URL="+strings.Join(urls, ","))
	_, _, stderr := s.run("", "ls")
	mustContain(t, stderr, urls...)
	if strings.Count(stderr, "CONFMAN_CA") != 1 {
		t.Errorf("got %q, want the advice once", stderr)
	}
}

// TestReplacedCAKeepsRequest checks that the request which finds the new CA is sent whole.
func TestReplacedCAKeepsRequest(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) }))
	defer server.Close()
	var selfSigned *testCert
	otherCA := encodeCertificates(selfSigned.issue(t, "other", nil).cert)
	transport := &trustTransport{base: &http.Transport{}, file: filepath.Join(t.TempDir(), "ca.crt")}
	writeFile(t, transport.file, otherCA)
	if err := transport.load(); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ ca, want string }{{otherCA, ""}, {"half a file", ""}, {encodeCertificates(server.Certificate()), "body"}} {
		writeFile(t, transport.file, tc.ca)
		var got []byte
		resp, err := (&http.Client{Transport: transport}).Post(server.URL, "text/plain", strings.NewReader("body"))
		if err == nil {
			got, _ = io.ReadAll(resp.Body)
			resp.Body.Close()
		}
		if string(got) != tc.want {
			t.Errorf("got %q, %v; want %q", got, err, tc.want)
		}
	}
}
