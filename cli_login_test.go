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
	"syscall"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
)

// newHome returns the shell of somebody who has no settings in his environment, only a home.
func newHome(t *testing.T) *shell {
	home := t.TempDir()
	return &shell{tb: t, dir: home, env: []string{
		"CONFMAN_NODE=" + manualNode, "CONFMAN_URL=", "CONFMAN_KEY=", "HOME=" + home, "XDG_CONFIG_HOME=" + filepath.Join(home, "config"), "XDG_CACHE_HOME=" + filepath.Join(home, "cache"),
	}}
}

// TestLogin: one command signs in, and the next one shows settings. The key goes to its own server only.
func TestLogin(t *testing.T) {
	t.Parallel()
	n := common(t).leader()
	s := newHome(t)
	s.fails(1, "confman login URL", "get", "web")
	if code, _, log := s.call(wrongKey, "login", n.url); code != 1 || !strings.Contains(log, "not known here") {
		t.Errorf("login with a wrong key: %d, %s", code, log)
	}
	if code, out, log := s.call(adminKey+"\r\n", "login", n.url); code != 0 || !strings.HasPrefix(out, "you are ops@test (role admin") {
		t.Errorf("login: %d, %q, %s", code, out, log)
	}
	file := filepath.Join(s.dir, "config", "confman", "servers.json")
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file with the key: %v, %v", info, err)
	}
	host := strings.TrimPrefix(n.url, "http://")
	if out := s.ok("set", "login", "A=1"); !strings.HasSuffix(out, " at "+host+"\n") {
		t.Errorf("set does not say where: %q", out)
	}
	if out := s.ok("get", "login"); out != "A=1\n" {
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
	s.fails(1, "there is no API key for "+other.URL, "get", "login")
	s.env[1] = "CONFMAN_URL=" + n.url + "," + other.URL
	s.fails(1, "there is no API key for", "get", "login")
	s.env[1] = "CONFMAN_URL=" + n.url + "/"
	if out := s.ok("set", "login", "A=2"); strings.Contains(out, " at ") {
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
	if out := s.ok("login"); !strings.Contains(out, "http://127.0.0.1:5000, the server that was started here") {
		t.Errorf("beside a node that was started here, the list of logins is %q", out)
	}
	os.RemoveAll(filepath.Join(s.dir, "data"))
	until(t, patience, func() error { // a server has 3 s to say who somebody is
		if out := s.ok("login"); !strings.Contains(out, "ops@test (role admin") || !strings.Contains(out, "the server of the last login") {
			return fmt.Errorf("the list of logins is %q", out)
		}
		return nil
	})
	s.fails(2, "confman get prod web", "get", "prod/web")
	s.env[1] = "CONFMAN_URL=" + strings.Replace(n.url, "http:", "https:", 1)
	s.env[2] = "CONFMAN_KEY=" + adminKey
	s.fails(1, "write http:// instead", "get", "login")
	s.env[1], s.env[2] = "CONFMAN_URL=", "CONFMAN_KEY="
	s.ok("logout")
	s.fails(1, "confman login URL", "get", "login")
	s.fails(1, "signed in nowhere", "logout")

	// While one login waits for its key, another one is made.
	second := strings.Replace(n.url, "127.0.0.1", "localhost", 1)
	s.terminal(func(printed string) string {
		if !strings.HasSuffix(printed, "API key: ") {
			return ""
		}
		if code, _, log := s.call(adminKey, "login", second); code != 0 {
			t.Errorf("a login beside another: %s", log)
		}
		return adminKey + "\n"
	}, "login", n.url)
	if out := s.ok("login"); !strings.Contains(out, n.url) || !strings.Contains(out, second) {
		t.Errorf("after two logins at the same time the list is %q", out)
	}
}

// TestLoginCertificate: a server with a certificate of a company's own is known by it.
func TestLoginCertificate(t *testing.T) {
	t.Parallel()
	node := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Write([]byte(`{"actor":"ana","role":"reader","namespaces":["web"],"notAfter":"2027-01-31T00:00:00Z"}`))
	}))
	defer node.Close()
	s := newHome(t)
	if code, _, log := s.call("k", "login", node.URL); code != 1 || !strings.Contains(log, "-ca") {
		t.Errorf("login without the certificate: %d, %s", code, log)
	}
	ca := filepath.Join(s.dir, "ca.pem")
	writeFile(t, ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: node.Certificate().Raw})))
	if code, out, log := s.call("k", "login", node.URL, "-ca", ca); code != 0 || !strings.HasPrefix(out, "you are ana (role reader of web, until 2027-01-31T00:00:00Z) at ") {
		t.Errorf("login with the certificate: %d, %q, %s", code, out, log)
	}
	if code, _, log := s.call("another", "login", node.URL); code != 0 { // it is known by now
		t.Errorf("a second login: %d, %s", code, log)
	}
	s.fails(1, "holds no certificate", "login", node.URL, "-ca", "/dev/null")
}

// TestLoginOfRoot: what sudo confman login leaves behind is root's, and the error says how to get it back. servers.json may be a link.
func TestLoginOfRoot(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("needs root: it makes a file of root's")
	}
	n := common(t).leader()
	s := newHome(t)
	dir := filepath.Join(s.dir, "config", "confman")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	file, elsewhere := filepath.Join(dir, "servers.json"), filepath.Join(s.dir, "kept elsewhere.json")
	if err := os.Symlink(elsewhere, file); err != nil {
		t.Fatal(err)
	}
	s.call(adminKey, "login", n.url)
	if text, err := os.ReadFile(elsewhere); err != nil || !strings.Contains(string(text), adminKey) {
		t.Errorf("behind the link there is %q, %v", text, err)
	}

	program := filepath.Join(s.dir, "confman") // which others may call, too
	if err := os.Link(s.command().Path, program); err != nil {
		t.Skip(err)
	}
	for path := s.dir; path != os.TempDir() && path != "/"; path = filepath.Dir(path) {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	cmd := s.command("get", "web")
	cmd.Path = program
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	out, err := cmd.CombinedOutput()
	if want := `sudo chown -R "$(id -u)" ` + dir; err == nil || !strings.Contains(string(out), want) {
		t.Errorf("get prints %s, %v; want %s", out, err, want)
	}
}

// TestLoginLink: the link that key add prints on a terminal signs in with one command at a server whose certificate nobody knows, also as people paste it. A
// link that does not fit sends no key. Who has signed in at one node goes on when that is gone.
func TestLoginLink(t *testing.T) {
	notShort(t)
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var none *issuer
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
	code, out := operator.terminal(nil, "key", "add", "ana", "-role", "admin")
	link := regexp.MustCompile(`https://\S+`).FindString(out)
	fitting := regexp.MustCompile(`^` + n.url + `/#key=cm_[\w-]{43}/ca=` + fingerprint(authority.cert) + `$`)
	if code != 0 || !fitting.MatchString(link) || !strings.Contains(out, "on this machine alone") {
		t.Fatalf("key add on a terminal: exit status %d, %s", code, out)
	}
	if _, out, log := operator.call("", "key", "add", "script"); !regexp.MustCompile(`^cm_[\w-]{43}\n$`).MatchString(out) || log != "" {
		t.Errorf("key add in a script prints %q, %q", out, log)
	}

	ana := newHome(t)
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
		{strings.Replace(link, key, wrongKey, 1), "not known here", 1},
		{strings.Replace(link, "https:", "http:", 1), "speaks HTTPS", 1},
	} {
		ana.fails(m.code, m.says, "login", m.pasted)
	}
	ana.fails(1, "signed in nowhere", "logout")
	if code, _, log := ana.call(link, "login", other); code != 1 || !strings.Contains(log, "this link is for "+n.url+", and not for "+other) {
		t.Errorf("a link for another server: exit status %d, %s", code, log)
	}
	for _, pasted := range []string{"<" + link + ">", link + ".", "(" + link + "),", link[:70] + "\r\n> " + link[70:], "\u200b" + link + "\u00a0"} {
		if out := ana.ok("login", pasted); !strings.HasPrefix(out, "you are ana (role admin) at "+n.api) {
			t.Errorf("login with %q prints %q", pasted, out)
		}
	}
	ana.ok("login", link[:len(link)-20], link[len(link)-20:])
	ana.ok("logout")
	code, out = ana.terminal(func(printed string) string {
		if strings.HasSuffix(printed, "API key: ") {
			return link + "\n"
		}
		return ""
	}, "login", n.url)
	if code != 0 || !strings.Contains(out, "you are ana") {
		t.Errorf("login with the link where it asks for the key: exit status %d, %s", code, out)
	}

	ana.ok("set", "login-link", "A=1")
	c.converge()
	ana.env[1] = "CONFMAN_URL=" + other
	if out := ana.ok("get", "login-link", "A"); out != "1" {
		t.Errorf("at a node that the login has learned of, get prints %q", out)
	}
	ana.env[1] = "CONFMAN_URL="

	// Who has signed in before there were other nodes learns of them by any command.
	file := filepath.Join(ana.dir, "config", "confman", "servers.json")
	writeFile(t, file, regexp.MustCompile(`(?s)"(nodes|asked)": (\[.*?\]|".*?"),`).ReplaceAllString(text(t, file), ""))
	until(t, patience, func() error {
		ana.ok("ls")
		if !strings.Contains(text(t, file), other) {
			return fmt.Errorf("no command has learned of %s: %s", other, text(t, file))
		}
		return nil
	})
	n.stop()
	if out := ana.ok("get", "login-link", "A"); out != "1" {
		t.Errorf("without the node of the link get prints %q", out)
	}

	// A server may have got a certificate since that everybody knows.
	known := newHome(t)
	known.env = append(known.env, "SSL_CERT_FILE="+certFile)
	old := strings.Replace(link, n.url, other, 1)[:len(link)-64] + wrong
	if out := known.ok("login", old); !strings.HasPrefix(out, "you are ana") {
		t.Errorf("with an old link login prints %q", out)
	}
	known.ok("logout")
	known.env = append(known.env, "CONFMAN_URL="+old)
	known.ok("get", "login-link")

	// A program on another machine needs nothing but the link and the other addresses.
	service := newHome(t)
	service.env = append(service.env, "CONFMAN_URL="+link+","+other)
	if out := service.ok("run", "-once", "login-link", "--", "sh", "-c", "echo $A"); out != "1\n" {
		t.Errorf("with the link in CONFMAN_URL, run prints %q", out)
	}
	service.env = append(service.env, "CONFMAN_URL="+other+"/#key="+key+"/ca="+wrong)
	service.fails(1, "so it did not get the key", "get", "login-link")
	if out := ana.ok("set", "login-link", "A=2"); !strings.HasPrefix(out, "1 changed") {
		t.Errorf("without the node of the link set prints %q", out)
	}
}

// TestLoginLooks: where no server answers, nobody is asked for a key.
func TestLoginLooks(t *testing.T) {
	t.Parallel()
	s := newHome(t)
	code, out := s.terminal(nil, "login", unreachable)
	if code != 1 || !strings.Contains(out, "is the server running?") || strings.Contains(out, "API key") {
		t.Errorf("exit status %d, %s", code, out)
	}
}

// TestLoginElsewhere: people sign in at the cluster's own address, and a code goes to the cluster that has made it, whatever another server says.
func TestLoginElsewhere(t *testing.T) {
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
		code, out := newHome(t).terminal(typing(m.question, m.code+"\n"), "login", other.URL)
		if code != 1 || !strings.Contains(out, m.want) || strings.Contains(out, clusterURL+"/login?") {
			t.Errorf("%s at a server that says %s: exit status %d, %s", m.code, m.url, code, out)
		}
	}
	if sent.Load() != 0 {
		t.Error("another server gets a code")
	}
}

func TestServerAddresses(t *testing.T) {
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
		server, err := parseAddresses(m.text)
		if diff := gocmp.Diff(m.want, strings.Join(server.urls, " ")); diff != "" || server.key != m.key || (err != nil) != (m.want == "") {
			t.Errorf("%q: key %q, %v (-want +got):\n%s", m.text, server.key, err, diff)
		}
	}
}

// TestServerMeant: if more than one server could be meant, a change names the one that it was made at, and an error says why that one was asked.
func TestServerMeant(t *testing.T) {
	t.Parallel()
	n := common(t).leader()
	s := newHome(t)
	s.call(adminKey, "login", n.url)
	host := strings.TrimPrefix(n.url, "http://")
	if out := s.ok("set", "server-meant", "A=1"); !strings.HasSuffix(out, " at "+host+"\n") { // and nothing on standard error
		t.Errorf("with one login set prints %q", out)
	}

	other, _ := answering(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Write([]byte(`{"actor":"ana","role":"admin"}`))
	})
	s.call(adminKey, "login", other)
	s.call(adminKey, "login", n.url)
	const which = "confman: this is for %s, the server of the last login\n"
	code, out, log := s.call("", "set", "server-meant", "A=2")
	if code != 0 || !strings.HasSuffix(out, " at "+host+"\n") || log != fmt.Sprintf(which, host) {
		t.Errorf("with two logins set ends with %d, %q, %q", code, out, log)
	}
	code, out = s.terminal(func(printed string) string {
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
	writeFile(t, filepath.Join(s.dir, "data", "node1", addressFile), unreachable)
	code, _, log = s.call("", "set", "server-meant", "A=3")
	if code != 1 || !strings.Contains(log, "; this is the server that was started here, and CONFMAN_URL names another one\n") {
		t.Errorf("where a server was started once, set ends with %d, %q", code, log)
	}
}

// TestOthersDataDirectory checks that only its owner and root use the server found in ./data.
func TestOthersDataDirectory(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("needs root to run as other users")
	}
	const owner, other = 65533, 65534
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	url, asked := answering(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		fmt.Fprint(w, `{"items":[]}`)
	})
	s := newHome(t)
	dir := filepath.Join(s.dir, "data", "node1")
	must(os.MkdirAll(dir, 0o755))
	held, err := lockDir(dir)
	must(err)
	defer held.Close()
	writeFile(t, filepath.Join(dir, adminKeyFile), adminKey)
	writeFile(t, filepath.Join(dir, addressFile), url)
	for _, name := range []string{adminKeyFile, addressFile, "lock"} {
		must(os.Chmod(filepath.Join(dir, name), 0o644))
		must(os.Chown(filepath.Join(dir, name), owner, owner))
	}
	for _, path := range []string{dir, filepath.Dir(dir), s.dir, filepath.Dir(s.dir)} {
		must(os.Chmod(path, 0o755))
	}
	program := filepath.Join(s.dir, "confman")
	if err := os.Link(s.command().Path, program); err != nil {
		t.Skip(err)
	}

	for uid, isUsed := range map[uint32]bool{0: true, owner: true, other: false} {
		asked.Store(0)
		cmd := s.command("ls")
		cmd.Path = program
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		out, _ := cmd.CombinedOutput()
		if (asked.Load() > 0) != isUsed || strings.Contains(string(out), "another user") == isUsed {
			t.Errorf("user %d: %d requests, %q", uid, asked.Load(), out)
		}
	}
}

// TestInit makes the files of a server, adds two more, and renews the certificate. Whoever knows the first certificate knows the last one.
func TestInit(t *testing.T) {
	t.Parallel()
	s := newHome(t)
	s.env = append(s.env, "SUDO_USER=")
	file := func(name string) string { return filepath.Join(s.dir, name) }
	writeFile(t, file("confman.json"), text(t, "deploy/package/confman.json"))
	if err := os.Chmod(file("confman.json"), 0o640); err != nil { // as the package does
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		runOrFail(t, "chgrp", "daemon", file("confman.json"))
	}
	code, key, said := s.call("", "init", "10.0.1.10")
	if code != 0 || !strings.HasPrefix(key, "cm_") || strings.Contains(said, strings.TrimSpace(key)) {
		t.Fatalf("init: exit status %d, %q, %s", code, key, said)
	}
	for name, mode := range map[string]os.FileMode{"confman.json": 0o640, "api.crt": 0o640, "api.key": 0o640, "authority.key": 0o600} {
		if info, err := os.Stat(file(name)); err != nil || info.Mode() != mode {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	if group := runOrFail(t, "stat", "-c", "%G", file("confman.json"), file("api.key"), file("api.crt")); os.Geteuid() == 0 && group != "daemon\ndaemon\ndaemon" {
		t.Errorf("a node that runs as a member of daemon cannot read all files, which are for\n%s", group)
	}
	cfg, err := loadConfig(file("confman.json"), "")
	if err != nil || cfg.Cluster.Listen != "0.0.0.0" || len(cfg.secrets) != 1 || cfg.Auth.ApiKeys[0].Key != digestOf(strings.TrimSpace(key)) {
		t.Fatalf("the configuration is %+v, %v", cfg, err)
	}
	if flaws := certificateFlaws(cfg); flaws != nil {
		t.Errorf("clients would refuse the certificate: %q", flaws)
	}
	first, err := readPair(cfg.Tls.Cert, cfg.Tls.Key)
	if err != nil || len(first.Certificate) != 2 {
		t.Fatalf("the chain has %d certificates, %v", len(first.Certificate), err)
	}
	known := x509.NewCertPool()
	known.AppendCertsFromPEM([]byte(text(t, cfg.Tls.Cert)))

	// What somebody has written into the file stays.
	before := strings.Replace(text(t, file("confman.json")), "5001}", "5001}, // in the cellar", 1)
	writeFile(t, file("confman.json"), before)
	code, key, said = s.call("", "init", "10.0.1.10,10.0.1.11", "srv3.example.com")
	if code != 0 || key != "" || strings.Contains(said, "authority.key") {
		t.Errorf("init with more addresses: exit status %d, %q, %s", code, key, said)
	}
	order := "\n  tar -C " + s.dir + " -c confman.json api.crt api.key | ssh root@srv3.example.com " +
		"'tar -C /etc/confman -x --no-same-owner --overwrite && systemctl enable confman && systemctl restart confman'\n"
	if !strings.Contains(said, order) {
		t.Errorf("init does not say %s but\n%s", order, said)
	}
	after := text(t, file("confman.json"))
	for line := range strings.Lines(before) {
		if !strings.Contains(after, line) {
			t.Errorf("the configuration has lost %q:\n%s", line, after)
		}
	}
	cfg, err = loadConfig(file("confman.json"), "srv3")
	if err != nil || fmt.Sprint(cfg.addresses()) != "[10.0.1.10 10.0.1.11 srv3.example.com]" {
		t.Fatalf("the configuration is %+v, %v", cfg, err)
	}

	// A certificate for a name that somebody has added keeps it, and the next one, too.
	for range 2 {
		next, err := readPair(cfg.Tls.Cert, cfg.Tls.Key)
		if err != nil {
			t.Fatal(err)
		}
		if err := replaces(first, next); err != nil {
			t.Errorf("a node would refuse the new certificate: %v", err)
		}
		for _, name := range cfg.addresses() {
			if _, err := next.Leaf.Verify(x509.VerifyOptions{Roots: known, DNSName: name}); err != nil {
				t.Errorf("who knows the first certificate refuses the next one: %v", err)
			}
		}
		s.call("", "init", "10.0.1.11")
		if again := text(t, file("confman.json")); again != after {
			t.Errorf("a renewed certificate changes the configuration to\n%s", again)
		}
	}

	// Another machine has no authority.key.
	if err := os.Remove(file("authority.key")); err != nil {
		t.Fatal(err)
	}
	s.fails(1, "api.crt is not for 10.0.1.13, and authority.key, which could change that, is not here", "init", "10.0.1.13")
	if text(t, file("confman.json")) != after {
		t.Error("the configuration has changed all the same")
	}
	if err := os.Rename(file("api.key"), file("api.key.away")); err != nil {
		t.Fatal(err)
	}
	certificate := text(t, file("api.crt"))
	s.fails(1, "api.crt is there, but not its private key ", "init", "10.0.1.10")
	if fileExists(file("api.key")) || text(t, file("api.crt")) != certificate {
		t.Error("there is a new certificate all the same")
	}
	s.fails(2, "10.0.1.10:6000: write the address alone", "init", "10.0.1.10:6000")
	s.fails(2, `"10.0.1.300" is neither an IP address nor a host name`, "init", "10.0.1.300")
	for _, args := range [][]string{{"init"}, {"init", ","}} {
		if code, out, said := s.call("", args...); code != 0 || !strings.Contains(said, "confman init ") {
			t.Errorf("%q: exit status %d, %s, %s", args, code, out, said)
		}
	}
}

// TestInitNodes: a node that only its own machine has reached gets an address for others, and all else that the file says stays.
func TestInitNodes(t *testing.T) {
	t.Parallel()
	const alone = `{"Cluster": {"Nodes": [{"Id": "shop", "Address": "localhost", "ApiPort": 6000, "RaftPort": 6001}]}, `
	for _, tt := range []struct{ before, addresses, nodes, listen string }{
		{text(t, "deploy/package/confman.json"), "srv1.example.com srv2.example.com 10.0.1.12", "[{srv1 srv1.example.com 5000 5001} {srv2 srv2.example.com 5000 5001} {node3 10.0.1.12 5000 5001}]", "0.0.0.0"},
		{alone + `"Auth": {"ApiKeys": [{"Key": "` + digestOf(adminKey) + `", "Name": "ops", "Role": "admin"}]}}`,
			"127.0.0.2 10.0.1.11", "[{shop 127.0.0.2 6000 6001} {node2 10.0.1.11 6000 6001}]", "0.0.0.0"},
		{strings.Replace(alone, "localhost", "10.0.1.10", 1) + `"Auth": {"ApiKeys": [{"Key": "` + digestOf(adminKey) + `", "Name": "ops", "Role": "admin"}]}}`,
			"10.0.1.10 10.0.1.11", "[{shop 10.0.1.10 6000 6001} {node2 10.0.1.11 6000 6001}]", ""},
		{alone + `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "ci", "Url": "https://ci.example.com"}]}}`,
			"10.0.1.10", "[{shop 10.0.1.10 6000 6001}]", "0.0.0.0"},
		{alone + `"Auth": {}}`, "10.0.1.10", "[{shop 10.0.1.10 6000 6001}]", "0.0.0.0"},
	} {
		s := newHome(t)
		file := filepath.Join(s.dir, "confman.json")
		writeFile(t, file, tt.before)
		if code, _, said := s.call("", append([]string{"init"}, strings.Fields(tt.addresses)...)...); code != 0 {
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

// TestInitMachine: init suggests an address of the machine. A server that has run there without a file keeps its data and its ports, and what somebody has tried
// fits the server of the package.
func TestInitMachine(t *testing.T) {
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	onMachine(t, "export CONFMAN_NODE="+manualNode+"; ln -s "+exe+` confman
rm -rf /etc/confman
ip link add cable type bridge
ip link set cable up
ip addr add 10.0.1.77/24 dev cable
ip addr add fd00::77/64 dev cable
hostname srv1
./confman init 2>&1 | tee said
grep 'as in: confman init 10.0.1.77$' said

mkdir -p data/node1
echo http://127.0.0.1:5002 >data/node1/address
! ./confman init 10.0.1.11 10.0.1.12 2>said
grep 'name an address of this machine, too' said
[ ! -e confman.json ]
./confman init 10.0.1.11 10.0.1.77
cat confman.json
grep '"node1", "Address": "10.0.1.77", "ApiPort": 5002, "RaftPort": 5003' confman.json
grep '"Join": true' confman.json
grep '"Bootstrap": "all"' confman.json
sed -i /Bootstrap/d confman.json
./confman init 10.0.1.12
[ "$(grep -c Bootstrap confman.json)" = 0 ]

rm confman.json
install -D -m 0640 -t /etc/confman "$REPOSITORY/deploy/package/confman.json"
./confman init srv2.example.com srv1.example.com 2>&1 | tee said
cat /etc/confman/confman.json
grep '"node1", "Address": "srv1.example.com"' /etc/confman/confman.json
grep "cp -r $PWD/data/node1 /var/lib/confman/node1" said
`)
}

// TestInitOwnCertificate: a certificate that has signed itself, as earlier manuals made it, is the authority of the next one, unless it ends soon.
func TestInitOwnCertificate(t *testing.T) {
	t.Parallel()
	for _, left := range []time.Duration{30 * 24 * time.Hour, 300 * 24 * time.Hour} {
		s := newHome(t)
		certFile, keyFile := writeCertificate(t, s.dir, 1)
		old, err := readPair(certFile, keyFile)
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
			"Tls": {"Cert": "api.crt", "Key": "api.key"}, "Auth": {"ApiKeys": [{"Key": "`+digestOf(adminKey)+`", "Name": "ops", "Role": "admin"}]}}`)

		endsSoon := left < renewalPeriod
		for range 2 {
			code, out, said := s.call("", "init", "10.0.1.11")
			if code != 0 || out != "" || strings.Contains(said, "everybody has to sign in again") != endsSoon {
				t.Errorf("init: exit status %d, %q, %s", code, out, said)
			}
			next, err := readPair(certFile, keyFile)
			if err != nil {
				t.Fatal(err)
			}
			_, err = next.Leaf.Verify(x509.VerifyOptions{Roots: known, DNSName: "10.0.1.11"})
			if (err != nil) != endsSoon || time.Until(next.Leaf.NotAfter) < renewalPeriod {
				t.Errorf("with %v left, who knows the old certificate says of the next one: %v", left, err)
			}
			if endsSoon {
				break
			}
		}
	}
}

// TestInitTeam sets up a server with the settings of a first try, and makes it three, by what confman init prints: at most two more commands for each machine.
// Whoever has signed in on the first day goes on, and so does a program.
func TestInitTeam(t *testing.T) {
	notShort(t)
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	out := onMachine(t, "export PATH=$PWD:$PATH CONFMAN_NODE="+manualNode+"; ln -s "+exe+" confman\n"+threeMachines+`
trap 'cat /run/confman.log said | grep -v "msg=\"raft: "' ERR
installPackage
until confman set web GREETING=other; do sleep 0.1; done
mkdir try
cd try
confman >out & tried=$!
until grep -s '^curl' out; do sleep 0.1; done
confman set web GREETING=hello
kill $tried
wait $tried

onTerminal() { script -qefc "$*" /dev/null </dev/null | tr -d '\r' >said; }
orders() { grep '^  [a-z-]* ' said | tee -a orders; }
link() { grep -o 'https://.*#key=.*' said; }
onTerminal confman init 10.0.1.10
eval "$(orders)"
until curl -sk https://10.0.1.10:5000/health; do sleep 0.1; done
first=$(link)

cd ..
mkdir operator ana bob
export HOME=$PWD/operator
confman login "$first"
onTerminal confman key add ana -role admin
ana=$(link)
export HOME=$PWD/ana
confman login "$ana"
[ "$(confman get web)" = GREETING=hello ]
confman run web -- sh -c 'echo "$GREETING" >>seen; exec sleep 600' 2>run.log &
until grep -s hello seen; do sleep 0.1; done
certificate() { curl -sk -w '%{certs}' -o /dev/null https://10.0.1.10:5000/health; }
before=$(certificate)

confman init 10.0.1.11 10.0.1.12 2>said
eval "$(orders | tac)" # in the wrong order, as it happens
for a in 10 11 12; do
	[ "$(grep -c "@10.0.1.$a " orders)" -le 2 ]
	until curl -skf "https://10.0.1.$a:5000/health/ready"; do sleep 0.2; done
	HOME=$PWD/bob confman login "${ana/10.0.1.10/10.0.1.$a}"
	[ "$(HOME=$PWD/bob CONFMAN_URL=https://10.0.1.$a:5000 confman get web)" = GREETING=hello ]
done
on 10.0.1.11 "HOME=/run confman get web 2>&1 || true" | grep 'there is no API key: sign in' # that of its first start counts no more
until confman set web GREETING=again; do sleep 0.2; done
until grep -s again seen; do sleep 0.1; done

until [ "$(certificate)" != "$before" ]; do sleep 0.2; done
before=$(certificate)
confman init 10.0.1.10 2>said
until [ "$(certificate)" != "$before" ]; do sleep 0.2; done
confman set web GREETING=renewed
until grep -s renewed seen; do sleep 0.1; done
HOME=$PWD/bob confman login "$first"
orders >/dev/null
cat try/orders orders
`)
	if strings.Contains(out, "authority.key") {
		t.Error("a command names authority.key")
	}
	t.Log(out)
}
