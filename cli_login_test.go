package main

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
)

// newHomeShell returns the shell of somebody who has no settings in his environment, only a home.
func newHomeShell(t *testing.T) *shell {
	home := t.TempDir()
	return &shell{tb: t, dir: home, env: []string{
		"CONFMAN_NODE=" + manualNode, "CONFMAN_URL=", "CONFMAN_KEY=", "HOME=" + home, "XDG_CONFIG_HOME=" + filepath.Join(home, "config"), "XDG_CACHE_HOME=" + filepath.Join(home, "cache"),
	}}
}

// TestLogin: one command signs in, and the next one shows settings. The key goes to its own server only.
func TestLogin(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newHomeShell(t)
	s.mustFail(1, "confman login URL", "get", "web")
	if code, _, log := s.run(wrongKey, "login", n.url); code != 1 || !strings.Contains(log, "unknown API key") {
		t.Errorf("login with a wrong key: %d, %s", code, log)
	}
	if code, out, log := s.run(adminKey+"\r\n", "login", n.url); code != 0 || !strings.HasPrefix(out, "you are ops@test (role admin") {
		t.Errorf("login: %d, %q, %s", code, out, log)
	}
	file := filepath.Join(s.dir, "config", "confman", "servers.json")
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file with the key: %v, %v", info, err)
	}
	host := strings.TrimPrefix(n.url, "http://")
	if out := s.mustRun("set", "login", "A=1"); !strings.HasSuffix(out, " at "+host+"\n") {
		t.Errorf("set does not say where: %q", out)
	}
	if out := s.mustRun("get", "login"); out != "A=1\n" {
		t.Errorf("get prints %q", out)
	}

	// Another server gets no key, also if it listens where a node was.
	var mu sync.Mutex
	var seen []string
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		seen = append(seen, r.Header.Get("X-API-Key"))
	}))
	defer other.Close()
	s.env[1] = "CONFMAN_URL=" + other.URL
	s.mustFail(1, "there is no API key for "+other.URL, "get", "login")
	s.env[1] = "CONFMAN_URL=" + n.url + "," + other.URL
	s.mustFail(1, "there is no API key for", "get", "login")
	s.env[1] = "CONFMAN_URL=" + n.url + "/"
	if out := s.mustRun("set", "login", "A=2"); strings.Contains(out, " at ") {
		t.Errorf("set with CONFMAN_URL prints %q", out)
	}
	mu.Lock()
	if len(seen) > 0 {
		t.Errorf("the other server was sent %q", seen)
	}
	mu.Unlock()

	s.env[1] = "CONFMAN_URL="
	if err := os.MkdirAll(filepath.Join(s.dir, "data", "node1"), 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(s.dir, "data", "node1", adminKeyFile), adminKey)
	if out := s.mustRun("login"); !strings.Contains(out, "http://127.0.0.1:5000, the server that was started here") {
		t.Errorf("beside a node that was started here, the list of logins is %q", out)
	}
	os.RemoveAll(filepath.Join(s.dir, "data"))
	eventually(t, waitTimeout, func() error { // a server has 3 s to say who somebody is
		if out := s.mustRun("login"); !strings.Contains(out, "ops@test (role admin") || !strings.Contains(out, "the server of the last login") {
			return fmt.Errorf("the list of logins is %q", out)
		}
		return nil
	})
	s.mustFail(2, "separate argument", "get", "prod/web")
	s.env[1] = "CONFMAN_URL=" + strings.Replace(n.url, "http:", "https:", 1)
	s.env[2] = "CONFMAN_KEY=" + adminKey
	s.mustFail(1, "write http:// instead", "get", "login")
	s.env[1], s.env[2] = "CONFMAN_URL=", "CONFMAN_KEY="
	s.mustRun("logout")
	s.mustFail(1, "confman login URL", "get", "login")
	s.mustFail(1, "signed in nowhere", "logout")

	// While one login waits for its key, another one is made.
	second := strings.Replace(n.url, "127.0.0.1", "localhost", 1)
	s.runInTerminal(func(printed string) string {
		if !strings.HasSuffix(printed, "API key: ") {
			return ""
		}
		if code, _, log := s.run(adminKey, "login", second); code != 0 {
			t.Errorf("a login beside another: %s", log)
		}
		return adminKey + "\n"
	}, "login", n.url)
	if out := s.mustRun("login"); !strings.Contains(out, n.url) || !strings.Contains(out, second) {
		t.Errorf("after two logins at the same time the list is %q", out)
	}
}

// TestLoginCustomCA: a server with a certificate of a company's own is known by it.
func TestLoginCustomCA(t *testing.T) {
	t.Parallel()
	node := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Write([]byte(`{"actor":"ana","role":"reader","namespaces":["web"],"notAfter":"2027-01-31T00:00:00Z"}`))
	}))
	defer node.Close()
	s := newHomeShell(t)
	if code, _, log := s.run("k", "login", node.URL); code != 1 || !strings.Contains(log, "-ca") {
		t.Errorf("login without the certificate: %d, %s", code, log)
	}
	ca := filepath.Join(s.dir, "ca.pem")
	writeFile(t, ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: node.Certificate().Raw})))
	if code, out, log := s.run("k", "login", node.URL, "-ca", ca); code != 0 || !strings.HasPrefix(out, "you are ana (role reader of web, until 2027-01-31T00:00:00Z) at ") {
		t.Errorf("login with the certificate: %d, %q, %s", code, out, log)
	}
	if code, _, log := s.run("another", "login", node.URL); code != 0 { // it is known by now
		t.Errorf("a second login: %d, %s", code, log)
	}
	s.mustFail(1, "no certificate", "login", node.URL, "-ca", "/dev/null")
}

// TestLoginLink: the link that key add prints on a terminal signs in with one command at a server whose certificate nobody knows, also as people paste it. A
// link that does not fit sends no key. Who has signed in at one node goes on when that is gone.
func TestLoginLink(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var none *testCert
	authority := none.issue(t, "authority", nil)
	authority.issue(t, "api", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")} }).write(t, certFile, keyFile, authority)
	c := newCluster(t, 3, func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} })
	for _, n := range c.nodes {
		n.url = "https://" + n.api
	}
	c.start()
	n := c.nodes[0]

	operator := newShell(t, adminKey, n)
	operator.env = append(operator.env, "CONFMAN_CA="+certFile)
	code, out := operator.runInTerminal(nil, "key", "add", "ana", "-role", "admin")
	link := regexp.MustCompile(`https://\S+`).FindString(out)
	fitting := regexp.MustCompile(`^` + n.url + `/#key=cm_[\w-]{43}/ca=` + fingerprint(authority.cert) + `$`)
	if code != 0 || !fitting.MatchString(link) || !strings.Contains(out, "on this machine alone") {
		t.Fatalf("key add on a terminal: exit status %d, %s", code, out)
	}
	if _, out, log := operator.run("", "key", "add", "script"); !regexp.MustCompile(`^cm_[\w-]{43}\n$`).MatchString(out) || log != "" {
		t.Errorf("key add in a script prints %q, %q", out, log)
	}

	ana := newHomeShell(t)
	other := c.nodes[1].url
	key := link[strings.Index(link, "cm_"):strings.Index(link, "/ca=")]
	wrong := strings.Repeat("0", 64)
	for _, m := range []struct {
		pasted, says string
		code         int
	}{
		{link[:len(link)-1], "the link is cut off", 2},
		{link[:len(link)-64], "the link is cut off", 2},
		{link[:len(link)-66], "the link is cut off", 2},
		{link[:len(link)-68], "perhaps the link is cut off", 1},
		{link[:len(link)-90], "perhaps the link is cut off", 1},
		{link[:60] + "\n" + link[60:80], "the link is cut off", 2},
		{link[:len(link)-64] + wrong, "does not have the certificate that the link names, so it did not get the key", 1},
		{strings.Replace(link, key, wrongKey, 1), "unknown API key", 1},
		{strings.Replace(link, "https:", "http:", 1), "speaks HTTPS", 1},
	} {
		ana.mustFail(m.code, m.says, "login", m.pasted)
	}
	ana.mustFail(1, "signed in nowhere", "logout")
	if code, _, log := ana.run(link, "login", other); code != 1 || !strings.Contains(log, "this link is for "+n.url+", and not for "+other) {
		t.Errorf("a link for another server: exit status %d, %s", code, log)
	}
	for _, pasted := range []string{"<" + link + ">", link + ".", "(" + link + "),", link[:70] + "\r\n> " + link[70:], "\u200b" + link + "\u00a0"} {
		if out := ana.mustRun("login", pasted); !strings.HasPrefix(out, "you are ana (role admin) at "+n.api) {
			t.Errorf("login with %q prints %q", pasted, out)
		}
	}
	ana.mustRun("login", link[:len(link)-20], link[len(link)-20:])
	ana.mustRun("logout")
	code, out = ana.runInTerminal(func(printed string) string {
		if strings.HasSuffix(printed, "API key: ") {
			return link + "\n"
		}
		return ""
	}, "login", n.url)
	if code != 0 || !strings.Contains(out, "you are ana") {
		t.Errorf("login with the link where it asks for the key: exit status %d, %s", code, out)
	}

	ana.mustRun("set", "login-link", "A=1")
	c.converge()
	ana.env[1] = "CONFMAN_URL=" + other
	if out := ana.mustRun("get", "login-link", "A"); out != "1" {
		t.Errorf("at a node that the login has learned of, get prints %q", out)
	}
	ana.env[1] = "CONFMAN_URL="

	// Who has signed in before there were other nodes learns of them by any command.
	file := filepath.Join(ana.dir, "config", "confman", "servers.json")
	writeFile(t, file, regexp.MustCompile(`(?s)"(nodes|asked)": (\[.*?\]|".*?"),`).ReplaceAllString(text(t, file), ""))
	eventually(t, waitTimeout, func() error {
		ana.mustRun("ls")
		if !strings.Contains(text(t, file), other) {
			return fmt.Errorf("no command has learned of %s: %s", other, text(t, file))
		}
		return nil
	})
	n.stop()
	if out := ana.mustRun("get", "login-link", "A"); out != "1" {
		t.Errorf("without the node of the link get prints %q", out)
	}

	// A server may have got a certificate since that everybody knows.
	known := newHomeShell(t)
	known.env = append(known.env, "SSL_CERT_FILE="+certFile)
	old := strings.Replace(link, n.url, other, 1)[:len(link)-64] + wrong
	if out := known.mustRun("login", old); !strings.HasPrefix(out, "you are ana") {
		t.Errorf("with an old link login prints %q", out)
	}
	known.mustRun("logout")
	known.env = append(known.env, "CONFMAN_URL="+old)
	known.mustRun("get", "login-link")

	// A program on another machine needs nothing but the link and the other addresses.
	service := newHomeShell(t)
	service.env = append(service.env, "CONFMAN_URL="+link+","+other)
	if out := service.mustRun("run", "-once", "login-link", "--", "sh", "-c", "echo $A"); out != "1\n" {
		t.Errorf("with the link in CONFMAN_URL, run prints %q", out)
	}
	service.env = append(service.env, "CONFMAN_URL="+other+"/#key="+key+"/ca="+wrong)
	service.mustFail(1, "so it did not get the key", "get", "login-link")
	if out := ana.mustRun("set", "login-link", "A=2"); !strings.HasPrefix(out, "1 changed") {
		t.Errorf("without the node of the link set prints %q", out)
	}
}

// TestLoginUnreachableServer: where no server answers, nobody is asked for a key.
func TestLoginUnreachableServer(t *testing.T) {
	t.Parallel()
	s := newHomeShell(t)
	code, out := s.runInTerminal(nil, "login", fmt.Sprint("http://127.0.0.1:", freePort(t)))
	if code != 1 || !strings.Contains(out, "is the server running?") || strings.Contains(out, "API key") {
		t.Errorf("exit status %d, %s", code, out)
	}
}

// TestLoginCodeWrongServer: people sign in at the cluster's own address, and a code goes to the cluster that has made it, whatever another server says.
func TestLoginCodeWrongServer(t *testing.T) {
	t.Parallel()
	var says atomic.Pointer[string] // where people sign in
	var sent atomic.Int32
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		if r.Method == http.MethodPost {
			sent.Add(1)
		}
		w.Write([]byte(`{"url":"` + *says.Load() + `","issuers":["okta"]}`))
	}))
	defer other.Close()
	for _, m := range []struct{ url, question, code, want string }{
		{clusterURL, "API key: ", "login_x@" + clusterURL, "People sign in here with: confman login " + clusterURL},
		{other.URL, "Code, link or API key: ", "login_x@" + clusterURL, "this code is for " + clusterURL + ", and not for " + other.URL},
		{other.URL, "Code, link or API key: ", "login_x", "the code is cut off"},
	} {
		says.Store(&m.url)
		code, out := newHomeShell(t).runInTerminal(replyTo(m.question, m.code+"\n"), "login", other.URL)
		if code != 1 || !strings.Contains(out, m.want) || strings.Contains(out, clusterURL+"/login?") {
			t.Errorf("%s at a server that says %s: exit status %d, %s", m.code, m.url, code, out)
		}
	}
	if sent.Load() != 0 {
		t.Error("another server gets a code")
	}
}

func TestParseServerSpec(t *testing.T) {
	t.Parallel()
	for _, m := range []struct{ text, want, key string }{
		{"http://127.0.0.1:5000/#key=cm_x", "http://127.0.0.1:5000", "cm_x"},
		{"http://a:5000 http://b:5000", "http://a:5000 http://b:5000", ""},
		{"a:5000, b:5000/", "http://a:5000 http://b:5000", ""},
		{"127.0.0.1", "http://127.0.0.1:5000", ""},
		{"::1:5000", "http://[::1]:5000", ""},
		{"::1", "http://[::1]:5000", ""},
		{"https://intranet/confman/", "https://intranet/confman", ""},
		{"confman.example.com", "http://confman.example.com:5000", ""},
		{"ftp://a", "", ""},
		{"", "", ""},
		{"2001:db8::1:5000:http", "", ""},
	} {
		server, err := parseServerSpec(m.text)
		if diff := gocmp.Diff(m.want, strings.Join(server.urls, " ")); diff != "" || server.key != m.key || (err != nil) != (m.want == "") {
			t.Errorf("%q: key %q, %v (-want +got):\n%s", m.text, server.key, err, diff)
		}
	}
}

// TestAmbiguousServer: if more than one server could be meant, a change names the one that it was made at, and an error says why that one was asked.
func TestAmbiguousServer(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newHomeShell(t)
	s.run(adminKey, "login", n.url)
	host := strings.TrimPrefix(n.url, "http://")
	if out := s.mustRun("set", "server-meant", "A=1"); !strings.HasSuffix(out, " at "+host+"\n") { // and nothing on standard error
		t.Errorf("with one login set prints %q", out)
	}

	other, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Write([]byte(`{"actor":"ana","role":"admin"}`))
	})
	s.run(adminKey, "login", other)
	s.run(adminKey, "login", n.url)
	const which = "confman: this is for %s, the server of the last login\n"
	code, out, log := s.run("", "set", "server-meant", "A=2")
	if code != 0 || !strings.HasSuffix(out, " at "+host+"\n") || log != fmt.Sprintf(which, host) {
		t.Errorf("with two logins set ends with %d, %q, %q", code, out, log)
	}
	code, out = s.runInTerminal(func(printed string) string {
		if strings.HasSuffix(printed, "[y/N] ") && strings.Contains(printed, "this is for "+host) {
			return "y\n"
		}
		return ""
	}, "undo", "server-meant@-0s", "A")
	if code != 0 || !strings.Contains(out, "nothing to change") {
		t.Errorf("undo on a terminal: exit status %d, %q", code, out)
	}

	// A server was tried here once.
	if err := os.MkdirAll(filepath.Join(s.dir, "data", "node1"), 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(s.dir, "data", "node1", adminKeyFile), wrongKey)
	writeFile(t, filepath.Join(s.dir, "data", "node1", addressFile), fmt.Sprint("http://127.0.0.1:", freePort(t)))
	code, _, log = s.run("", "set", "server-meant", "A=3")
	if code != 1 || !strings.Contains(log, "set CONFMAN_URL to choose another") {
		t.Errorf("where a server was started once, set ends with %d, %q", code, log)
	}
}

// TestInitNodes: a node that only its own machine has reached gets an address for others, and all else that the file says stays.
func TestInitNodes(t *testing.T) {
	t.Parallel()
	const alone = `{"Cluster": {"Nodes": [{"Id": "shop", "Address": "localhost", "ApiPort": 6000, "RaftPort": 6001}]}, `
	for _, tt := range []struct{ before, addresses, nodes, listen string }{
		{text(t, "deploy/package/confman.json"), "srv1.example.com srv2.example.com 10.0.1.12", "[{srv1 srv1.example.com 5000 5001} {srv2 srv2.example.com 5000 5001} {node3 10.0.1.12 5000 5001}]", "0.0.0.0"},
		{alone + `"Auth": {"ApiKeys": [{"Key": "` + configDigest(adminKey) + `", "Name": "ops", "Role": "admin"}]}}`,
			"127.0.0.2 10.0.1.11", "[{shop 127.0.0.2 6000 6001} {node2 10.0.1.11 6000 6001}]", "0.0.0.0"},
		{strings.Replace(alone, "localhost", "10.0.1.10", 1) + `"Auth": {"ApiKeys": [{"Key": "` + configDigest(adminKey) + `", "Name": "ops", "Role": "admin"}]}}`,
			"10.0.1.10 10.0.1.11", "[{shop 10.0.1.10 6000 6001} {node2 10.0.1.11 6000 6001}]", ""},
		{alone + `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "ci", "Url": "https://ci.example.com"}]}}`,
			"10.0.1.10", "[{shop 10.0.1.10 6000 6001}]", "0.0.0.0"},
		{alone + `"Auth": {}}`, "10.0.1.10", "[{shop 10.0.1.10 6000 6001}]", "0.0.0.0"},
	} {
		s := newHomeShell(t)
		file := filepath.Join(s.dir, "confman.json")
		writeFile(t, file, tt.before)
		if code, _, said := s.run("", append([]string{"init"}, strings.Fields(tt.addresses)...)...); code != 0 {
			t.Fatalf("init %s: exit status %d, %s", tt.addresses, code, said)
		}
		cfg, err := parseConfig(file, []byte(text(t, file)), "")
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(cfg.Cluster.Nodes); got != tt.nodes || cfg.Cluster.Listen != tt.listen || len(cfg.secrets) != 1 || len(cfg.Auth.ApiKeys) != 1 {
			t.Errorf("init %s makes of %s\n%s", tt.addresses, tt.before, text(t, file))
		}
		hadIssuer := strings.Contains(tt.before, "Issuers")
		if hadIssuer && (len(cfg.Auth.Issuers) != 1 || cfg.Auth.Url != "https://confman.example.com") {
			t.Errorf("the issuer is lost:\n%s", text(t, file))
		}
	}
}

// TestInitSelfSignedCertificate: a certificate that has signed itself, as earlier manuals made it, is the authority of the next one, unless it ends soon.
func TestInitSelfSignedCertificate(t *testing.T) {
	t.Parallel()
	for _, left := range []time.Duration{30 * 24 * time.Hour, 300 * 24 * time.Hour} {
		s := newHomeShell(t)
		certFile, keyFile := writeCertificate(t, s.dir, 1)
		old, err := loadKeyPair(certFile, keyFile)
		if err != nil {
			t.Fatal(err)
		}
		old.Leaf.NotAfter = time.Now().Add(left)
		der, err := x509.CreateCertificate(rand.Reader, old.Leaf, old.Leaf, old.Leaf.PublicKey, old.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, certFile, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
		known := x509.NewCertPool()
		known.AppendCertsFromPEM([]byte(text(t, certFile)))
		writeFile(t, filepath.Join(s.dir, "confman.json"), `{"Cluster": {"Nodes": [{"Id": "a", "Address": "127.0.0.1", "ApiPort": 5000, "RaftPort": 5001}]},
			"Tls": {"Cert": "api.crt", "Key": "api.key"}, "Auth": {"ApiKeys": [{"Key": "`+configDigest(adminKey)+`", "Name": "ops", "Role": "admin"}]}}`)

		endsSoon := left < renewalWindow
		for range 2 {
			code, out, said := s.run("", "init", "10.0.1.11")
			if code != 0 || out != "" || strings.Contains(said, "everybody has to sign in again") != endsSoon {
				t.Errorf("init: exit status %d, %q, %s", code, out, said)
			}
			next, err := loadKeyPair(certFile, keyFile)
			if err != nil {
				t.Fatal(err)
			}
			_, err = next.Leaf.Verify(x509.VerifyOptions{Roots: known, DNSName: "10.0.1.11"})
			if (err != nil) != endsSoon || time.Until(next.Leaf.NotAfter) < renewalWindow {
				t.Errorf("with %v left, who knows the old certificate says of the next one: %v", left, err)
			}
			if endsSoon {
				break
			}
		}
	}
}
