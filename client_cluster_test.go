// Tests of a client whose addresses lead to more than one cluster.

package main

import (
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// withOwnCA gives a cluster a certificate from a new CA, whose own certificate is in caFile.
func withOwnCA(t *testing.T) (_ edit, caFile string) {
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	var selfSigned *testCert
	ca := selfSigned.issue(t, "authority", nil)
	leaf := ca.issue(t, "api", func(c *x509.Certificate) {
		c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")}
		c.DNSNames = []string{"localhost"}
	})
	leaf.write(t, certFile, keyFile, ca)
	return func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} }, certFile
}

// startTLSCluster is startCluster for edits that include withOwnCA.
func startTLSCluster(t *testing.T, size int, edits ...edit) *cluster {
	c := newCluster(t, size, edits...)
	for _, n := range c.nodes {
		n.url = "https://" + n.api
	}
	c.start()
	return c
}

// startWithCopy returns a server whose namespace web has LEVEL=old, and a restored copy of it.
func startWithCopy(t *testing.T) (original, restored *node) {
	original = startCluster(t, 1).nodes[0]
	original.put(t, "web", "LEVEL", "old")
	return original, original.startCopy(t)
}

// wantJobLevel runs a job, which must get a value of LEVEL, and returns its warnings.
func (s *shell) wantJobLevel(want, ns string) (stderr string) {
	s.tb.Helper()
	code, stdout, stderr := s.run("", "run", "-once", ns, "--", "printenv", "LEVEL")
	if code != 0 || stdout != want+"\n" {
		s.tb.Fatalf("a job: got exit code %d, %q, %q; want %s", code, stdout, stderr, want)
	}
	return errorText(stderr)
}

// useNodes replaces the addresses of a shell.
func (s *shell) useNodes(nodes ...*node) {
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.url)
	}
	s.env = append(s.env, "CONFMAN_URL="+strings.Join(urls, ","))
}

func wantSilence(t *testing.T, warnings string) {
	t.Helper()
	if warnings != "" {
		t.Errorf("got %q, want no warning", warnings)
	}
}

// TestTunnelToOtherCluster reopens a tunnel to a cluster with another CA.
func TestTunnelToOtherCluster(t *testing.T) {
	t.Parallel()
	productionTLS, caFile := withOwnCA(t)
	stagingTLS, _ := withOwnCA(t)
	cluster := startTLSCluster(t, 1, productionTLS)
	production := cluster.nodes[0]
	staging := startTLSCluster(t, 1, stagingTLS).nodes[0]
	production.put(t, "web", "LEVEL", "production")
	tunnel := newLink(t)
	tunnel.leadTo(production)
	entrance := &node{url: "https://" + tunnel.ln.Addr().String()}

	user := newHomeShell(t)
	user.wantExit(0, adminKey, "login -ca "+caFile+" "+entrance.url)
	host := newShell(t, adminKey, entrance)
	host.env = append(host.env, "CONFMAN_CA="+caFile)
	host.wantJobLevel("production", "web")

	tunnel.leadTo(staging)
	user.mustFail(1, "untrusted CA", "set", "web", "LEVEL=staging")
	if got := production.get(t, "web", "LEVEL").Value; got != "production" {
		t.Errorf("got %q in production", got)
	}
	if nodes := globIn(cacheDirIn(host.dir), "confman/nodes-*"); strings.Contains(text(t, nodes[0]), production.api) {
		t.Error("run has learned a node through the tunnel")
	}

	// An address that the user has listed is used, with a warning.
	host.useNodes(entrance, production)
	for _, line := range []string{"get web LEVEL", "status"} {
		_, _, stderr := host.run("", strings.Fields(line)...)
		mustContain(t, errorText(stderr), entrance.url, "untrusted CA", production.url)
	}
	host.useNodes(production, entrance)
	host.wantExit(0, "", "status", "untrusted CA")

	// So it is if a sign-in link pins the CA.
	ca := parseCertificates([]byte(text(t, caFile)))[1]
	pinned := newHomeShell(t)
	link := signInLink(entrance.url, cluster.putAPIKey("host", `{"role":"app"}`), fingerprint(ca))
	pinned.env = append(pinned.env, "CONFMAN_URL="+link+","+production.url)
	mustContain(t, pinned.wantJobLevel("production", "web"), entrance.url, production.url)
}

// TestDiscoveredNodes checks which of the listed nodes a client learns.
func TestDiscoveredNodes(t *testing.T) {
	t.Parallel()
	const view = `{"nodes":[
		{"address":"%[1]s","apiPort":1,"role":"leader","voter":true,"problems":[]},
		{"address":"%[1]s","apiPort":2,"role":"unreachable","voter":true,"problems":[]},
		{"address":"%[1]s","apiPort":3,"role":"nonvoter","problems":[]},
		{"address":"%[1]s","apiPort":4,"role":"unreachable","problems":[]}]}`
	for _, tt := range []struct{ known, nodes, wantPorts string }{
		{"https://10.0.1.10:1", "10.0.1.10", "2 3"},
		{"https://confman.example.com", "10.0.1.10", "1 2 3"},
		{"https://localhost:1", "127.0.0.1", "1 2 3"},
		{"https://localhost:9", "127.0.0.1", ""},
		{"https://localhost:1", "10.0.1.10", ""},
		{"https://[::1]:1 https://confman.example.com", "10.0.1.10", ""},
	} {
		transport := roundTripFunc(func(*http.Request) (*http.Response, error) {
			w := httptest.NewRecorder()
			w.Header().Set("Confman-Node", "node1")
			fmt.Fprintf(w, view, tt.nodes)
			return w.Result(), nil
		})
		c := &apiClient{urls: strings.Fields(tt.known), http: &http.Client{Transport: transport}}
		urls, err := c.discoverNodes(t.Context(), c.urls)
		ports := regexp.MustCompile(`\S+:`).ReplaceAllString(strings.Join(urls, " "), "")
		if err != nil || ports != tt.wantPorts {
			t.Errorf("%s with nodes at %s: got %q, %v; want the ports %q", tt.known, tt.nodes, urls, err, tt.wantPorts)
		}
	}
}

// TestJobPrefersRestoredCluster lists a lost site first, which returns after a restore and a rotation.
func TestJobPrefersRestoredCluster(t *testing.T) {
	t.Parallel()
	old, restored := startWithCopy(t)
	restored.put(t, "web", "LEVEL", "rotated")
	restored.put(t, "cron", "LEVEL", "rotated")
	old.put(t, "cron", "LEVEL", "old")
	s := newShell(t, readerKey, old, restored)
	wantSilence(t, s.wantJobLevel("old", "web"))
	old.stop()
	mustContain(t, s.wantJobLevel("rotated", "web"), restored.url, "different cluster")
	wantSilence(t, s.wantJobLevel("rotated", "web"))

	old.start()
	old.waitForStatus(t, http.StatusOK, "")
	mustContain(t, s.wantJobLevel("rotated", "web"), old.url, restored.url)
	s.wantJobLevel("rotated", "cron") // which this host has never read

	// An outage of the restored cluster does not end the preference.
	restored.stop()
	mustContain(t, s.wantJobLevel("old", "web"), old.url, "fewer changes")
	restored.start()
	restored.waitForStatus(t, http.StatusOK, "")
	s.wantJobLevel("rotated", "web")

	// The operator keeps the old cluster.
	s.useNodes(old)
	mustContain(t, s.wantJobLevel("old", "web"), old.url, "fewer changes")
	wantSilence(t, s.wantJobLevel("old", "web"))
}

// TestInstanceMovesBetweenClusters lists a cluster and its copy, and stops each in turn.
func TestInstanceMovesBetweenClusters(t *testing.T) {
	slowTest(t)
	t.Parallel()
	old, restored := startWithCopy(t)
	s := newShell(t, readerKey, old, restored)
	svc := s.startService("-splay", "0s", "web", "--", "sh", "-c", noteScript)
	svc.waitForNote("old")
	old.stop()
	svc.waitForStderr(restored.url + " is a different cluster")

	// The settings are the same, and yet the next start knows about the move.
	eventually(t, waitTimeout, func() error {
		path, _ := hashedCachePath("web", restored.url)
		cached := text(t, filepath.Join(cacheDirIn(s.dir), "confman", filepath.Base(path)))
		if !strings.Contains(cached, fmt.Sprint(restoreGap+1)) {
			return fmt.Errorf("the cache lacks revision %d: %s", restoreGap+1, cached)
		}
		return nil
	})
	old.start()
	old.waitForStatus(t, http.StatusOK, "")
	old.put(t, "web", "LEVEL", "late")
	mustContain(t, s.wantJobLevel("old", "web"), old.url, restored.url)

	restored.stop()
	svc.waitForNote("late")
	svc.waitForStderr("fewer changes")
	restored.start()
	restored.waitForStatus(t, http.StatusOK, "")
	restored.put(t, "web", "LEVEL", "rotated")
	old.put(t, "web", "LEVEL", "later") // ends the long poll
	svc.waitForNote("rotated")
	if notes := svc.readNotes(); slices.Contains(notes, "later") {
		t.Errorf("got %q while the restored cluster serves", notes)
	}
}

// TestInstanceOnOldCluster checks that an instance which has never left the old cluster does not make its
// host forget the restored one.
func TestInstanceOnOldCluster(t *testing.T) {
	t.Parallel()
	old, restored := startWithCopy(t)
	restored.put(t, "web", "LEVEL", "rotated")
	s := newShell(t, readerKey, old, restored)
	svc := s.startService("-splay", "0s", "web", "--", "sh", "-c", noteScript)
	svc.waitForNote("old")
	s.useNodes(restored, old)
	s.wantJobLevel("rotated", "web")

	old.put(t, "web", "LEVEL", "late")
	svc.waitForNote("late")
	s.useNodes(old, restored)
	s.wantJobLevel("rotated", "web")
}

// TestNodesOfWronglyListedCopy checks that a host learns the nodes of the cluster to which it has moved,
// and forgets them once the address of that cluster is removed.
func TestNodesOfWronglyListedCopy(t *testing.T) {
	t.Parallel()
	tls, caFile := withOwnCA(t)
	production := startTLSCluster(t, 1, tls).nodes[0]
	production.put(t, "web", "LEVEL", "production")
	copies := newCluster(t, 1, tls)
	copied := copies.nodes[0]
	copied.url = "https://" + copied.api
	copied.restore(t, production.backup(t, "").file)
	copies.start()
	copied.put(t, "web", "LEVEL", "copy")

	// The copy's node is listed under another name, which sorts after production's.
	_, port, _ := net.SplitHostPort(copied.api)
	alias := &node{url: "https://localhost:" + port}
	s := newShell(t, readerKey, production)
	s.env = append(s.env, "CONFMAN_CA="+caFile)
	s.wantJobLevel("production", "web")
	s.useNodes(alias, production)
	s.wantJobLevel("copy", "web")
	if nodes := globIn(cacheDirIn(s.dir), "confman/nodes-*"); !strings.Contains(text(t, nodes[0]), copied.url) {
		t.Error("the host has not learned the copy's node")
	}

	s.useNodes(production)
	mustContain(t, s.wantJobLevel("production", "web"), "fewer changes")
	wantSilence(t, s.wantJobLevel("production", "web"))
}

// A rebuiltSite is an HTTP transport to a load balancer and the three nodes behind it. Other addresses are
// silent until the dial times out.
type rebuiltSite struct {
	subnet       string // of the nodes
	revision     uint64
	isFirewalled bool // only the load balancer responds
	isSingle     bool // the cluster lists only its first node
}

func (s *rebuiltSite) RoundTrip(r *http.Request) (*http.Response, error) {
	reachesNode := strings.HasPrefix(r.URL.Host, s.subnet) && !s.isFirewalled
	if r.URL.Host != "staging" && !reachesNode {
		return timeOutDial(r)
	}
	w := httptest.NewRecorder()
	w.Header().Set("Confman-Node", "node1")
	w.Header().Set("Confman-Revision", fmt.Sprint(s.revision))
	w.Header().Set("Confman-Staleness-Ms", "0")
	w.Header().Set("ETag", fmt.Sprintf(`"%d"`, s.revision))
	const row = `{"address":"%s%d","apiPort":1,"voter":true,"problems":[]}`
	switch {
	case r.URL.Path == clusterPath && s.isSingle:
		fmt.Fprintf(w, `{"nodes":[`+row+"]}", s.subnet, 1)
	case r.URL.Path == clusterPath:
		fmt.Fprintf(w, `{"nodes":[`+row+","+row+","+row+"]}", s.subnet, 1, s.subnet, 2, s.subnet, 3)
	case strings.Contains(r.URL.Path, "@"):
		fmt.Fprint(w, `{"items":[{"key":"A","value":"good"}]}`)
	default:
		fmt.Fprint(w, `{"items":[{"key":"A","value":"bad"}]}`)
	}
	resp := w.Result()
	resp.Request = r
	return resp, nil
}

func timeOutDial(r *http.Request) (*http.Response, error) {
	sleepContext(r.Context(), dialTimeout)
	return nil, os.ErrDeadlineExceeded
}

// useNewHost gives the test an empty cache, and some addresses in a login or in CONFMAN_URL.
func useNewHost(t *testing.T, hasLogin bool, addresses ...string) {
	t.Helper()
	useOwnHome(t)
	t.Chdir(t.TempDir()) // a server in ./data, as from the README, would replace the login
	t.Setenv("CONFMAN_URL", strings.Join(addresses, ","))
	if !hasLogin {
		return
	}
	t.Setenv("CONFMAN_URL", "")
	t.Setenv("CONFMAN_KEY", "")
	if err := updateLogins(func([]savedLogin) []savedLogin { return []savedLogin{{URLs: addresses, Key: "k"}} }); err != nil {
		t.Fatal(err)
	}
}

// TestRebuiltCluster replaces every machine behind one address, so that a host finds fewer changes. Only
// its first start may wait for the old nodes. After a restore, the host must keep looking for them.
func TestRebuiltCluster(t *testing.T) {
	const address, oldNode, newNode = "https://staging", "https://10.0.1.1:1", "https://10.0.2.1:1"
	refs := references{{ns: "common"}, {ns: "web"}}
	for _, tt := range []struct{ hasLogin, wasRestored, isFirewalled bool }{
		{},
		{hasLogin: true},
		{wasRestored: true},
		{wasRestored: true, hasLogin: true},
		{isFirewalled: true},
		{isFirewalled: true, hasLogin: true},
	} {
		useNewHost(t, tt.hasLogin, address)
		synctest.Test(t, func(t *testing.T) {
			site := &rebuiltSite{subnet: "10.0.1.", revision: 100, isFirewalled: tt.isFirewalled}
			if tt.wasRestored {
				site.revision += restoreGap
			}
			var warnings int
			start := func() (*apiClient, layers) {
				c := clientFor(t, os.Getenv("CONFMAN_URL"))
				c.http = &http.Client{Transport: site}
				c.identity.cas = []string{}
				warnings = 0
				c.cluster = &clusterTracker{warn: func(string, ...any) { warnings++ }}
				ls, err := c.initialLayers(t.Context(), refs, false)
				if err != nil || ls[0].revision() != site.revision {
					t.Fatalf("%+v: got %v, %v; want revision %d", tt, ls, err, site.revision)
				}
				return c, ls
			}
			start()
			if c, _ := start(); !slices.Contains(c.urls, oldNode) {
				t.Fatalf("%+v: got the addresses %q, want those of the nodes too", tt, c.urls)
			}
			*site = rebuiltSite{subnet: "10.0.2.", revision: 5, isFirewalled: tt.isFirewalled}
			c, stored := start()
			if tt.wasRestored {
				if c, _ = start(); !slices.Contains(c.urls, oldNode) {
					t.Errorf("%+v: got the addresses %q, want those of the restored cluster", tt, c.urls)
				}
				return
			}

			job := instance{settingsState: settingsState{latest: stored}, namespaces: refs}
			if good, err := job.layersAtEach(c, revisions{4, 4}, revisions{4, 4}, linearizable); good.env()["A"] != "good" {
				t.Errorf("%+v: got the last good settings %v (%v)", tt, good.env(), err)
			}
			began := time.Now()
			c, _ = start()
			if took := time.Since(began); took > 0 || !slices.Contains(c.urls, newNode) {
				t.Errorf("%+v: the second start took %v with the addresses %q", tt, took, c.urls)
			}
			if start(); warnings > 0 {
				t.Errorf("%+v: the third start got %d warnings", tt, warnings)
			}
		})
	}
}

// TestClusterWithFewerChanges starts one job while only a cluster with fewer changes responds, and checks
// what later jobs get, and a service that has started at that time.
func TestClusterWithFewerChanges(t *testing.T) {
	const balancer, first, second, third = "https://staging", "https://10.0.1.1:1", "https://10.0.1.2:1", "https://10.0.1.3:1"
	original := &rebuiltSite{subnet: "10.0.1.", revision: 100}
	snapshot := &rebuiltSite{subnet: "10.0.1.", revision: 5, isSingle: true}
	rebuilt := &rebuiltSite{subnet: "10.0.2.", revision: 5}
	rebuiltSingle := &rebuiltSite{subnet: "10.0.2.", revision: 5, isSingle: true}
	type network map[string]*rebuiltSite // the addresses that respond
	healthy := network{balancer: original, first: original, second: original, third: original}
	oldNodes := network{second: original, third: original}

	for name, tt := range map[string]struct {
		given  []string
		during []*rebuiltSite // the only site that responds, at the first given address, in turn
		later  network
		want   *rebuiltSite
	}{
		"old snapshot":                   {[]string{first}, []*rebuiltSite{snapshot}, oldNodes, original},
		"old snapshot behind a balancer": {[]string{balancer}, []*rebuiltSite{snapshot}, oldNodes, original},
		"old snapshot that stays up":     {[]string{first, second}, []*rebuiltSite{snapshot}, network{first: snapshot, second: original}, original},
		"decommissioned":                 {[]string{balancer}, []*rebuiltSite{rebuilt}, oldNodes, rebuilt},
		"decommissioned for one server":  {[]string{balancer}, []*rebuiltSite{rebuiltSingle}, oldNodes, rebuiltSingle},
		"rebuilt in place, then grown":   {[]string{balancer}, []*rebuiltSite{snapshot, rebuilt}, oldNodes, rebuilt},
	} {
		for _, hasLogin := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, login %t", name, hasLogin), func(t *testing.T) {
				useNewHost(t, hasLogin, tt.given...)
				synctest.Test(t, func(t *testing.T) {
					responding := healthy
					transport := roundTripFunc(func(r *http.Request) (*http.Response, error) {
						if site := responding["https://"+r.URL.Host]; site != nil {
							return site.RoundTrip(r)
						}
						return timeOutDial(r)
					})
					refs := references{{ns: "web"}}
					start := func(want *rebuiltSite) *apiClient {
						t.Helper()
						c := clientFor(t, os.Getenv("CONFMAN_URL"))
						c.http = &http.Client{Transport: transport}
						c.identity.cas = []string{}
						c.cluster = &clusterTracker{warn: func(string, ...any) {}}
						ls, err := c.initialLayers(t.Context(), refs, false)
						if err != nil {
							t.Fatal(err)
						}
						if got := ls[0].revision(); got != want.revision {
							t.Fatalf("a job got revision %d from %q, want %d", got, c.urls, want.revision)
						}
						return c
					}
					start(original)
					var service *apiClient
					for _, shorter := range tt.during {
						responding = network{tt.given[0]: shorter}
						service = start(shorter)
						began := time.Now()
						start(shorter)
						if took := time.Since(began); took > 0 && len(tt.given) == 1 {
							t.Errorf("the second job waited %v for the old nodes", took)
						}
					}

					responding = tt.later
					start(tt.want)
					start(tt.want)
					ls, err := service.layersOf(t.Context(), refs, linearizable)
					if isBack := err == nil && ls[0].revision() == original.revision; isBack != (tt.want == original) {
						t.Errorf("the service got %v (%v), want revision %d", ls, err, tt.want.revision)
					}
				})
			})
		}
	}
}

// TestFailoverWithinRestoredCluster checks that neither a restore nor a dead load balancer makes a
// failover noisy.
func TestFailoverWithinRestoredCluster(t *testing.T) {
	t.Parallel()
	_, restored := startWithCopy(t)
	balancer, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	first := newLink(t)
	first.leadTo(restored)
	s := newShell(t, adminKey, &node{url: balancer}, first.asNode(), restored)
	svc := s.startService("-splay", "0s", "web", "--", "sh", "-c", noteScript)
	svc.waitForNote("old")
	s.mustRun("status")

	first.leadTo(&node{})
	s.mustRun("set", "web", "LEVEL=new")
	svc.waitForNote("new")
	wantSilence(t, s.wantJobLevel("new", "web"))
	s.mustRun("status")
	if warnings := svc.errorOutput(); strings.Contains(warnings, "cluster") {
		t.Errorf("got %q, want no word of another cluster", warnings)
	}
}

// TestSwitchBeforeConfirmation leads an address to another cluster while a command waits for the user.
func TestSwitchBeforeConfirmation(t *testing.T) {
	t.Parallel()
	original, restored := startWithCopy(t)
	address := newLink(t)
	s := newShell(t, adminKey, address.asNode())
	s.writeText("editor", `echo LEVEL=edited >"$1"; printf "[editing] "; read line`)
	s.env = append(s.env, "VISUAL=", "EDITOR=sh editor")
	for _, pair := range [][2]*node{{original, restored}, {restored, original}} {
		for _, command := range []string{"rm", "edit"} {
			address.leadTo(pair[0])
			reply := func(printed string) string {
				if !strings.HasSuffix(printed, "] ") {
					return ""
				}
				address.leadTo(pair[1])
				time.Sleep(recentRead)
				return "y\n"
			}
			s.wantInTerminal(1, "not applied", reply, command, "web")
		}
	}
	for _, n := range []*node{original, restored} {
		if events := n.auditLog(t, "web"); len(events) != 1 {
			t.Errorf("%s: got the events %+v, want only the first", n.url, events)
		}
	}
}

// TestLostWriteAndSwitch checks that the audit log of a copy does not settle the outcome of a write.
func TestLostWriteAndSwitch(t *testing.T) {
	t.Parallel()
	original, restored := startWithCopy(t)
	var hasSwitched atomic.Bool
	before, after := newNodeProxy(t, original), newNodeProxy(t, restored)
	address, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case hasSwitched.Load():
			after.ServeHTTP(w, r)
		case isMutatingRequest(r):
			before.ServeHTTP(httptest.NewRecorder(), r)
			hasSwitched.Store(true)
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusBadGateway)
		default:
			before.ServeHTTP(w, r)
		}
	})
	newShell(t, adminKey, &node{url: address}).wantExit(1, "", "set web LEVEL=new", "may or may not")
	if got := restored.get(t, "web", "LEVEL").Value; got != "old" {
		t.Errorf("got %q in the copy", got)
	}
}

func TestStatusOfTwoClusters(t *testing.T) {
	t.Parallel()
	original, restored := startWithCopy(t)
	key := original.addKey(t, "late", "admin") // which the copy lacks
	for _, s := range []*shell{
		newShell(t, adminKey, original, restored),
		newShell(t, adminKey, restored, original),
		newShell(t, adminKey, original, sharedNode(t)),
		newShell(t, key, original, restored),
	} {
		s.wantExit(0, "", "status", "different clusters")
	}
}

// TestBackupOfCopy writes the backups of a cluster and of its copy to one file.
func TestBackupOfCopy(t *testing.T) {
	t.Parallel()
	original, restored := startWithCopy(t)
	s := newShell(t, adminKey, original)
	for _, kept := range []string{"night.1", "night.1.2"} {
		s.useNodes(original)
		s.mustRun("backup", "night")
		want := text(t, filepath.Join(s.dir, "night"))
		s.useNodes(restored)
		s.wantExit(0, "", "backup night", kept)
		if text(t, filepath.Join(s.dir, kept)) != want {
			t.Errorf("%s is not the earlier backup", kept)
		}
		restored.put(t, "web", "LEVEL", kept)
		s.mustRun("backup", "night") // as every night after a real restore

		s.useNodes(original)
		s.wantExit(1, "", "backup night", kept+";", "lost its data")
		if err := os.Remove(filepath.Join(s.dir, "night")); err != nil {
			t.Fatal(err)
		}
	}
}

// TestServerWithFewerChanges replaces a server by one with a single change. The instance notices without
// a failed request.
func TestServerWithFewerChanges(t *testing.T) {
	t.Parallel()
	first, reinstalled := startCluster(t, 1).nodes[0], startCluster(t, 1).nodes[0]
	first.put(t, "web", "OTHER", "1")
	first.put(t, "web", "LEVEL", "old")
	reinstalled.put(t, "web", "LEVEL", "new")
	var current atomic.Pointer[node]
	current.Store(first)
	address, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		newNodeProxy(t, current.Load()).ServeHTTP(w, r)
	})
	job, host := newShell(t, readerKey, &node{url: address}), newShell(t, readerKey, &node{url: address})
	job.wantJobLevel("old", "web")
	svc := host.startService("-splay", "0s", "web", "--", "sh", "-c", noteScript)
	svc.waitForNote("old")

	current.Store(reinstalled)
	first.put(t, "web", "OTHER", "2") // ends the long poll
	svc.waitForNote("new")
	svc.waitForStderr("fewer changes")
	mustContain(t, job.wantJobLevel("new", "web"), "fewer changes")
	wantSilence(t, job.wantJobLevel("new", "web"))

	// A developer's second project has a server of its own at the same address.
	current.Store(first)
	job.wantJobLevel("old", "web")
	reinstalled.put(t, "blog", "LEVEL", "blog")
	current.Store(reinstalled)
	wantSilence(t, job.wantJobLevel("blog", "blog"))
}

// TestForwarderAfterRestore follows the advice for a state file that is ahead of the backup.
func TestForwarderAfterRestore(t *testing.T) {
	t.Parallel()
	original, restored := startWithCopy(t)
	original.put(t, "web", "LEVEL", "lost")
	s := newShell(t, adminKey, original)
	stop := s.startForwarder("--", "true")
	s.waitForText("state", "^2-")
	stop()

	s.useNodes(restored)
	s.mustFail(1, "backup's revision", "log", "-f", "-state", "state", "--", "true")
	if err := os.Remove(filepath.Join(s.dir, "state")); err != nil {
		t.Fatal(err)
	}
	s.startForwarder("-since", "1", "--", "sh", "-c", "cat >>events")
	s.waitForText("events", `\A.*"action":"store.restore"`)
}
