//go:build integration

// Tests that follow the manual's recipes for live settings, with PostgreSQL and nginx.

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// withPriority precedes a command whose -healthy is short. See raisePriority.
const withPriority = "nice -n -15 "

// A liveShop is two instances of the guide's service that reloads its file, with a database and a proxy.
type liveShop struct {
	*recipeHost // has the database, and the administrator's shell
	dba         sqlUser
	instances   []*recipeHost
	proxy       *recipeHost
}

// A shopResponse is what testdata/recipes/database.py returns.
type shopResponse struct {
	checkout string
	pid      int
	user     string
}

// askShop sends a request to an instance or to the proxy.
func askShop(h *recipeHost) (r shopResponse, err error) {
	body, err := h.request("/")
	if err != nil {
		return r, err
	}
	if _, err := fmt.Sscanf(body, "checkout is %s\n%d %s\n", &r.checkout, &r.pid, &r.user); err != nil {
		return r, fmt.Errorf("%s returns %q", h.addr, body)
	}
	return r, nil
}

func startLiveShop(t *testing.T, n *node) *liveShop {
	const guide = "docs/run.md"
	s := &liveShop{recipeHost: newRecipeHost(t, adminKey, n), dba: sqlUser{"postgres", "super"}}
	s.startPostgres(s.dba)
	s.mustRunSQL(s.dba, "CREATE ROLE shop_a LOGIN PASSWORD 'first'; CREATE TABLE orders (total int); GRANT ALL ON orders TO shop_a")
	s.mustRunSQL(s.dba, guideSQL(t, "CREATE ROLE shop"))

	inProduction := strings.NewReplacer("-dev", "-production").Replace // where rotationGuide has the password
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, "prod.age"))
	s.mustRunScript(`confman share -always '*-production' prod-hosts $(confman -keygen age) -y
		echo first | confman set shop-production DB_USER=shop_a -secret DB_PASSWORD
		` + inProduction(manualCommand(t, guide, `^(confman set shop-flags-dev .*\nconfman key add .*)`)))

	const entryPoint = "if __name__ == \"__main__\":\n"
	program := manualCommand(t, guide, `(?s)^cat >shop.py <<'END'\n(.*?)^END`)
	program = strings.Replace(program, entryPoint, entryPoint+"    import database\n    app = database.wrap(app, lambda: settings)\n", 1)
	command := inProduction(manualCommand(t, guide, `^CONFMAN_KEY_FILE=web.key (.*) >web.log`))
	for range 2 {
		h := newRecipeHost(t, strings.TrimSpace(s.read("web.key")), n)
		for _, variable := range s.env {
			if strings.HasPrefix(variable, "PG") || strings.HasPrefix(variable, "CONFMAN_AGE_KEY_FILE=") {
				h.env = append(h.env, variable)
			}
		}
		_, port, _ := strings.Cut(h.addr, ":")
		h.writeText("shop.py", strings.Replace(program, "8080", port, 1))
		h.install("python3", `exec /usr/bin/python3 "$@"`) // where Debian installs psycopg2
		h.start(withPriority + command)
		s.instances = append(s.instances, h)
	}
	s.startProxy(n)
	s.waitForPrograms("shop-production", `(?s)running.*running`)
	return s
}

// startProxy starts nginx with the guide's configuration for a service that restarts.
func (s *liveShop) startProxy(n *node) {
	s.proxy = newRecipeHost(s.t, "", n)
	servers := strings.NewReplacer(
		"10.0.2.10:8000", s.instances[0].addr, "10.0.2.11:8000", s.instances[1].addr,
		"server {", "server { listen "+s.proxy.addr+";",
	).Replace(manualCommand(s.t, "docs/run.md", "(?s)^```nginx\n(.*?)^```"))
	s.proxy.writeText("nginx.conf", `daemon off; pid nginx.pid; error_log stderr; events {}
		http {
			access_log off; client_body_temp_path b; proxy_temp_path p;
			fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
			`+servers+"}")
	s.proxy.start(requireTool(s.t, "nginx") + ` -p "$PWD" -c nginx.conf`)
	eventually(s.t, waitTimeout, func() error {
		_, err := askShop(s.proxy)
		return err
	})
}

// wantAll checks the flag and the database user of every instance, and returns their process IDs.
func (s *liveShop) wantAll(checkout, user string) (pids []int) {
	s.t.Helper()
	for _, h := range s.instances {
		r, err := askShop(h)
		if err != nil || r.checkout != checkout || r.user != user {
			s.t.Fatalf("got %+v (%v), want the checkout %s and the user %s", r, err, checkout, user)
		}
		pids = append(pids, r.pid)
	}
	return pids
}

// keepRequesting repeats a request until stop is called, which fails the test if any has failed.
func keepRequesting(t *testing.T, request func() error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var client sync.WaitGroup
	var results []error
	client.Go(func() {
		for sleepContext(ctx, 50*time.Millisecond) {
			results = append(results, request())
		}
	})
	t.Cleanup(client.Wait)
	return func() {
		t.Helper()
		cancel()
		client.Wait()
		results = append(results, request())
		total := len(results)
		if failures := slices.DeleteFunc(results, func(err error) bool { return err == nil }); len(failures) > 0 {
			t.Errorf("%d of %d requests have failed, the first with: %v", len(failures), total, failures[0])
		}
	}
}

// TestLiveSettingsWithPostgres changes a flag, rotates the password, and then breaks the password in a
// change that also has a live setting.
func TestLiveSettingsWithPostgres(t *testing.T) {
	t.Parallel()
	const ns = "shop-production"
	n := startCluster(t, 1).nodes[0]
	s := startLiveShop(t, n)
	started := s.wantAll("on", "shop_a")
	stopClient := keepRequesting(t, func() error {
		_, err := askShop(s.proxy)
		return err
	})

	s.mustRun("set", "shop-flags-production", "FLAG_CHECKOUT=off", "-wait", "2m")
	if pids := s.wantAll("off", "shop_a"); !slices.Equal(pids, started) {
		t.Errorf("a flag has changed the process IDs from %v to %v", started, pids)
	}

	s.mustRunSQL(s.dba, strings.Replace(guideSQL(t, "ALTER ROLE shop_b"), "...", "second", 1))
	s.writeText("password", "second\n")
	s.mustRunScript(manualCommand(t, rotationGuide, `^(confman set .*DB_USER=shop_b .*)`))
	s.mustRunSQL(s.dba, guideSQL(t, "ALTER ROLE shop_a"))
	s.waitForSQL(s.dba, guideSQL(t, "SELECT"), "")
	stopClient()
	rotated := s.wantAll("off", "shop_b")

	s.wantExit(1, "typo\n", "set "+ns+" FLAG_TRIAL=bad -secret DB_PASSWORD -wait 2m", "rolled back")
	s.wantPrefix("second", "get", ns, "DB_PASSWORD")
	if v := n.waitForRollout(t, ns, rolloutComplete, 2); v.Failing > 0 {
		t.Errorf("got %+v, want healthy instances", v)
	}
	if s.instances[0].hasSeen("bad") == s.instances[1].hasSeen("bad") {
		t.Error("the bad change has reached both instances or neither")
	}
	for i, pid := range s.wantAll("off", "shop_b") {
		h := s.instances[i]
		if hasRestarted := pid != rotated[i]; hasRestarted != h.hasSeen("bad") {
			t.Errorf("%s has restarted: %t; it has had the bad change: %t", h.addr, hasRestarted, h.hasSeen("bad"))
		}
		if strings.Contains(h.read("shop.json"), "FLAG_TRIAL") {
			t.Errorf("%s still has the live part of the bad change", h.addr)
		}
	}
}

// TestLiveSettingsWithNginx keeps a request in flight through a change to each of nginx's files, and to
// settings that it does not use. It must keep its master process, and accept new connections throughout.
func TestLiveSettingsWithNginx(t *testing.T) {
	t.Parallel()
	const page, ns = "docs/reference/run.md", "edge"
	h := newRecipeHost(t, adminKey, startCluster(t, 1).nodes[0])
	h.prepareNginx()
	tlsAddr := fmt.Sprint("127.0.0.1:", freePort(t))
	h.writeText("listen.conf", h.read("listen.conf")+"listen "+tlsAddr+" ssl; ssl_certificate tls.key; ssl_certificate_key tls.key;")
	config := nginxSetting(t)

	// tls.key holds the certificate too, so that a handshake shows which one nginx has loaded.
	newKey := func(serial int64) (pem string, roots *x509.CertPool) {
		certFile, keyFile := writeCertificate(t, t.TempDir(), serial)
		roots = x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(text(t, certFile)))
		return text(t, keyFile) + text(t, certFile), roots
	}
	firstKey, _ := newKey(1)
	secondKey, secondRoots := newKey(2)
	setKey := "set " + ns + " -secret tls.key"

	h.mustRunScript(manualCommand(t, page, `^(confman share -always edge .*)`))
	h.mustRun("set", ns, config("one"), "LOG_LEVEL=info")
	h.wantExit(0, firstKey, setKey)
	h.wantExit(0, "first\n", "set "+ns+" -secret DB_PASSWORD")
	command := manualCommand(t, page, `^(confman run -rolling .* -- +nginx\b.*)`)
	h.start(withPriority + strings.Replace(command, "-rolling", "-rolling -healthy 2s", 1))
	h.waitForPrograms(ns, "running")

	master := text(t, filepath.Join(h.dir, "nginx.pid"))
	inFlight := make(chan string, 1)
	go func() { inFlight <- fmt.Sprint(h.request("/slow" + h.dir)) }()
	finish := func() { h.writeText("finish", "") }
	defer finish()
	eventually(t, waitTimeout, func() error {
		_, err := os.Stat(filepath.Join(h.dir, "begun"))
		return err
	})
	stopClient := keepRequesting(t, func() error {
		if got, err := h.request("/"); got != "one" && got != "two" {
			return fmt.Errorf("got %q (%v)", got, err)
		}
		return nil
	})
	wantSameMaster := func(changed string) {
		t.Helper()
		if got := h.read("nginx.pid"); got != master {
			t.Fatalf("%s has changed the master process from %q to %q", changed, master, got)
		}
	}

	h.mustRun("set", ns, config("two"), "-wait", "2m")
	wantSameMaster("nginx.conf")
	if err := h.checkGreeting("two"); err != nil {
		t.Error(err)
	}

	h.wantExit(0, secondKey, setKey+" -wait 2m")
	wantSameMaster("tls.key")
	conn, err := tls.Dial("tcp", tlsAddr, &tls.Config{RootCAs: secondRoots})
	if err != nil {
		t.Fatalf("nginx does not use the new private key: %v", err)
	}
	conn.Close()

	h.wantExit(0, "", "set "+ns+" LOG_LEVEL=debug -wait 2m") // it warns about the variable
	wantSameMaster("LOG_LEVEL")
	h.wantExit(0, "second\n", "set "+ns+" -secret DB_PASSWORD -wait 2m")
	wantSameMaster("DB_PASSWORD")

	stopClient()
	finish()
	if got := <-inFlight; got != fmt.Sprint("one", nil) {
		t.Errorf("the request in flight got %q, want the first value", got)
	}
}
