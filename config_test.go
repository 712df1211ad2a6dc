// Tests of loading, validating and reloading the configuration file.

package main

import (
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// wantConfigError checks for a one-line usage error that names the file, contains want and leaks no
// credentials.
func wantConfigError(tb testing.TB, err error, want string) {
	tb.Helper()
	if !errors.Is(err, errUsage) {
		tb.Errorf("got %v, want a usage error with %q", err, want)
		return
	}
	mustContain(tb, err.Error(), "sample.json: ", want)
	for _, key := range []string{"abc123", adminKey, clusterSecret[:8]} {
		if strings.Contains(err.Error(), key) {
			tb.Errorf("error leaks a credential: %v", err)
		}
	}
}

// TestSampleConfig checks that the sample loads for each node, and with optional fields, comments
// and lowercase names.
func TestSampleConfig(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ old, new string }{
		{"", ""},
		{`"NodeId"`, `"LowerElectionTimeout": 150, "UpperElectionTimeout": 300, "NodeId"`},
		{`"NodeId"`, `"LowerElectionTimeout": 700, "NodeId"`},
		{`"NodeId"`, `"LowerElectionTimeout": 300, "UpperElectionTimeout": 500, "NodeId"`},
		{`"NodeId"`, `"Forward": false, "RequestTimeout": 5000, "MaxStaleness": 5000, "Listen": "0.0.0.0", "NodeId"`},
		{sampleConfig, "// Three nodes.\n" + strings.NewReplacer(
			`"./data"`, `"./data", /* on the fast disk */`, "5001}\n", "5001}, // the last one\n").Replace(sampleConfig)},
		{sampleConfig, regexp.MustCompile(`"[A-Za-z]+":`).ReplaceAllStringFunc(sampleConfig, strings.ToLower)},
	} {
		c, err := loadSampleConfig(t, tc.old, tc.new)
		if err != nil {
			t.Errorf("with %q: %v", tc.new, err)
		} else if self := c.self(); self.Address != "10.0.1.10" || self.RaftPort != 5001 || c.nodeDir() != "data/node1" || c.apiKeys()[0].Principal != "svc@prod" {
			t.Errorf("with %q: got %+v, want the sample's values", tc.new, c)
		}
	}
	path := filepath.Join(t.TempDir(), "sample.json")
	writeFile(t, path, sampleConfig)
	for _, file := range []string{path, "testdata/cluster.json"} {
		for _, id := range []string{"node1", "node2", "node3"} {
			if c, err := loadConfig(file, id); err != nil || c.self().Id != id {
				t.Errorf("%s for %s: %v", file, id, err)
			}
		}
	}
}

// membersConfig lists its nodes in Cluster.Members.
const membersConfig = `{"Cluster": {"members": ["http://localhost:5000", "http://localhost:5001", "http://localhost:5002"],
   "lowerElectionTimeout": 150, "upperElectionTimeout": 300, "requestTimeout": 5000, "coldStart": false},
 "Storage": {"DataPath": "./data"},
 "Auth": {"ApiKeys": [{"Key": "confman_dev_abc123", "Name": "Development", "Principal": "dev@local", "Role": "admin"}]}}`

// TestMembers checks the nodes that Cluster.Members stands for, and the members that are refused.
// The example in docs/reference/configuration.md starts such a cluster.
func TestMembers(t *testing.T) {
	t.Parallel()
	parse := func(id string, replacements ...string) (*config, error) {
		return parseConfig("sample.json", []byte(strings.NewReplacer(replacements...).Replace(membersConfig)), id)
	}
	const second, tls = "http://localhost:5001", `"Tls": {"Cert": "api.crt", "Key": "api.key"}, "Storage"`
	for _, tc := range []struct {
		replacements []string
		want         nodeConfig
	}{
		{nil, nodeConfig{"node1", "localhost", 5000, 6000}},
		{nil, nodeConfig{"node3", "localhost", 5002, 6002}},
		{[]string{"false", "true"}, nodeConfig{"node2", "localhost", 5001, 6001}},
		{[]string{second, "HTTP://[::1]:80/"}, nodeConfig{"node2", "::1", 80, 1080}},
		{[]string{"http:", "https:", `"Storage"`, tls}, nodeConfig{"node2", "localhost", 5001, 6001}},
	} {
		c, err := parse(tc.want.Id, tc.replacements...)
		if err != nil || c.self() != tc.want || len(c.Cluster.Nodes) != 3 {
			t.Errorf("with %q: got %+v, %v; want three nodes, with %+v", tc.replacements, c, err, tc.want)
		}
	}
	for _, tc := range []struct{ old, new, want string }{
		{`"members"`, `"Nodes": [], "members"`, "Cluster.Members: cannot be combined"},
		{`"http://localhost:5000", "` + second + `", "http://localhost:5002"`, "", "Cluster.Members: empty"},
		{second, "http://localhost", "Cluster.Members[1]: missing a valid port"},
		{second, "http://localhost:", "Cluster.Members[1]: missing a valid port"},
		{second, "https://localhost:5001", "Cluster.Members[1]: must start with http://"},
		{`"Storage"`, tls, "Cluster.Members[0]: must start with https://"},
		{second, "localhost:5001", "Cluster.Members[1]: expected only"},
		{second, second + "/confman", "Cluster.Members[1]: expected only"},
		{second, second + "/#key=abc123", "Cluster.Members[1]: expected only"},
		{second, "http://dev:abc123@localhost:5001", "Cluster.Members[1]: expected only"},
		{second, "http://0.0.0.0:5001", "Cluster.Members[1]: Address: "},
		{second, "http://localhost:5000", "Cluster.Members[1]: ApiPort: localhost:5000 is already used"},
		{second, "http://localhost:4000", "Cluster.Members[1]: RaftPort: localhost:5000 is already used"},
		{second, "http://localhost:65000", "Cluster.Members[1]: RaftPort: 66000 must be"},
	} {
		_, err := parse("node1", tc.old, tc.new)
		wantConfigError(t, err, tc.want)
	}
	_, err := parse("node4")
	wantConfigError(t, err, "node1 to node3")

	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, configFileName), membersConfig)
	skipIfShort(t)
	if code, _, stderr := runNode(t, dir, "init", "10.0.1.10"); code != 2 || !strings.Contains(stderr, "Cluster.Members") {
		t.Errorf("init: got exit status %d, %s; want it to refuse the file", code, stderr)
	}
}

// TestMinimalConfig checks that the error for a missing file suggests a working configuration, and
// that Cluster.NodeId is inferred where possible.
func TestMinimalConfig(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "sample.json")
	_, err := parseServerArgs([]string{"-config", file})
	wantConfigError(t, err, file+": no such file or directory; restore it")

	_, suggested, _ := strings.Cut(err.Error(), " with: ")
	writeFile(t, file, suggested)
	c, err := parseServerArgs([]string{"-config", file})
	if err != nil {
		t.Fatal(err)
	}
	if c.self().Id != "node1" || !c.generatesAdminKey || len(c.secrets) != 1 {
		t.Errorf("got node %+v, generatesAdminKey %t, %d secrets; want node1, true, 1", c.self(), c.generatesAdminKey, len(c.secrets))
	}

	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	host, _, _ = strings.Cut(host, ".")
	_, err = loadSampleConfig(t, `"NodeId": "node1",`, "")
	if err == nil || errors.Is(err, errUsage) { // systemd does not restart after a usage error
		t.Errorf("no matching node: got %v, want an error other than a usage error", err)
	} else {
		mustContain(t, err.Error(), "sample.json: ", host, "-node", "node2", "10.0.1.11")
	}
	writeFile(t, file, strings.NewReplacer(`"NodeId": "node1",`, "", "node2", host).Replace(sampleConfig))
	if c, err = loadConfig(file, ""); err != nil || c.self().Id != host {
		t.Errorf("on host %s: got %+v, %v, want the node with that ID", host, c, err)
	}
	for _, tc := range []struct{ first, second, want string }{
		{"127.0.0.1", "10.0.1.11", "node1"},
		{"10.0.1.10", "127.0.0.1", "node2"},
		{"10.0.1.10", host + ".example.com", "node2"},
		{"127.0.0.1", host, ""}, // ambiguous
		{"10.0.1.10", "node2.example.com", ""},
	} {
		writeFile(t, file, strings.NewReplacer(`"NodeId": "node1",`, "", "10.0.1.10", tc.first, "10.0.1.11", tc.second).Replace(sampleConfig))
		c, err = loadConfig(file, "")
		isWrongNode := err == nil && c.self().Id != tc.want
		if (err == nil) != (tc.want != "") || isWrongNode {
			t.Errorf("nodes at %s and %s: got %+v (%v), want %q", tc.first, tc.second, c, err, tc.want)
		}
	}
}

// TestDirectoryOrPortInUse checks that a node exits with a one-line error if another process has
// its data directory or one of its ports.
func TestDirectoryOrPortInUse(t *testing.T) {
	t.Parallel()
	first := sharedNode(t)
	before := first.put(t, "in-use", "k", "v")
	code, stdout, stderr := runNode(t, t.TempDir(), first.args...)
	if code != 1 || stdout != "" {
		t.Errorf("second start: got status %d and %q, want 1 and no output", code, stdout)
	}
	mustContain(t, stderr, "data directory "+first.data, fmt.Sprintf("in use by process %d;", first.cmd.Process.Pid))
	for _, port := range []string{"ApiPort", "RaftPort"} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		other := newCluster(t, 1, func(doc map[string]any) {
			doc["Cluster"].(map[string]any)["Nodes"].([]any)[0].(map[string]any)[port] = ln.Addr().(*net.TCPAddr).Port
		})
		code, stdout, stderr := runNode(t, other.dir, other.nodes[0].args...)
		if code != 1 || stdout != "" {
			t.Errorf("with %s in use: got status %d and %q, want 1 and no output", port, code, stdout)
		}
		mustContain(t, stderr, ln.Addr().String(), "address already in use")
	}
	if got := first.put(t, "in-use", "k", "w"); got.Version != before.Version+1 {
		t.Errorf("write to the first process: got %+v, want the version after %d", got, before.Version)
	}
}

// TestConfigReload checks that SIGHUP applies the file's API keys atomically, reports changes that
// need a restart, honors the original flags, and does not kill a node that is still starting.
func TestConfigReload(t *testing.T) {
	t.Parallel()
	const nextKey = "cm_test_next_Vr2bHs6x"
	c := newCluster(t, 1)
	n := c.nodes[0]
	n.args = append(n.args, "-data", "elsewhere")
	n.data = filepath.Join(c.dir, "elsewhere", n.id)
	n.start()
	eventually(t, waitTimeout, func() error {
		_, err := os.Stat(filepath.Join(n.data, "lock"))
		return err
	})
	n.reload()
	c.waitReady()
	status := func(key string, want int) {
		t.Helper()
		if resp, err := do("GET", n.url+"/api/v1/namespaces", key, ""); err != nil || resp.status != want {
			t.Errorf("API key %q: got %v, %v, want %d", key, resp, err, want)
		}
	}

	c.expectedErrors = append(c.expectedErrors, logReloadFailed)
	s := newShell(t, adminKey, n)
	next := withAPIKey(nextKey, "next", "reader")
	for _, tc := range []struct {
		want string
		edit edit
	}{
		{"Auth.ApiKeys[3].Role", withAPIKey("cm_test_mistake", "mistake", "root")},
		{"Auth.ApiKeys[3].Key", withAPIKey(nextKey, "twice", "reader")},
		{"Storage.MinFreeMiB", withConfig("Storage", "MinFreeMiB", -1)},
	} {
		c.configure(next, tc.edit)
		lines := n.reload()
		if strings.Count(lines, "level=ERROR") != 1 || strings.Contains(lines, "level=WARN") || !strings.Contains(lines, c.config+": "+tc.want+": ") {
			t.Errorf("invalid %s: want one error that names the field, got: %s", tc.want, lines)
		}
		status(nextKey, http.StatusUnauthorized)
		status(readerKey, http.StatusOK)
		s.waitForStatusOutput(0, `^node1 .*reload`)
		c.configure(withoutAPIKey("next"), withoutAPIKey("mistake"), withoutAPIKey("twice"), withConfig("Storage", "MinFreeMiB", 100))
	}

	addNode := func(doc map[string]any) {
		cl := doc["Cluster"].(map[string]any)
		node2 := map[string]any{"Id": "node2", "Address": "127.0.0.1", "ApiPort": freePort(t), "RaftPort": freePort(t)}
		cl["Nodes"] = append(cl["Nodes"].([]any), node2)
	}
	c.configure(withoutAPIKey("Service"), next, addNode,
		withConfig("Storage", "DataPath", "unused"), withConfig("Cluster", "MaxStaleness", 4000))
	const needsRestart = `require a restart" node=node1 members="Cluster.Nodes Cluster.MaxStaleness Storage.MinFreeMiB"`
	for range 2 { // the warning repeats until the restart
		lines := n.reload()
		if !strings.Contains(lines, needsRestart) || !strings.Contains(lines, "level=INFO "+logReloaded+" node=node1 keys=2 secrets=0\n") {
			t.Errorf("want a reload and a list of the fields that need a restart, got: %s", lines)
		}
	}
	s.waitForStatusOutput(0, `^node1 .* ok$`)
	status(nextKey, http.StatusOK)
	status(readerKey, http.StatusUnauthorized)
	status(adminKey, http.StatusOK)
	if err := os.Chmod(c.config, 0o644); err != nil {
		t.Fatal(err)
	}
	if lines := n.reload(); !strings.Contains(lines, "chmod o-rwx "+c.config) {
		t.Errorf("want a warning about the world-readable file, got: %s", lines)
	}
}

// TestClientIP checks that X-Forwarded-For is honored only as far as trusted proxies vouch for it.
func TestClientIP(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		trusted, remote, forwardedFor, want string
	}{
		{"", "192.0.2.9:1", "198.51.100.1", "192.0.2.9"},
		{"10.0.0.0/8", "192.0.2.9:1", "198.51.100.1", "192.0.2.9"},
		{"10.0.0.0/8", "10.1.2.3:1", "198.51.100.1", "198.51.100.1"},
		{"10.0.0.0/8", "10.1.2.3:1", "", "10.1.2.3"},
		{"10.1.2.3", "10.1.2.3:1", "198.51.100.1", "198.51.100.1"},
		{"10.1.2.3", "10.1.2.4:1", "198.51.100.1", "10.1.2.4"},
		{"10.1.2.3/8", "10.9.9.9:1", "198.51.100.1", "198.51.100.1"},
		// The client can send anything; the proxy appends the address that it saw.
		{"10.0.0.0/8", "10.1.2.3:1", "127.0.0.1, 203.0.113.7", "203.0.113.7"},
		{"10.0.0.0/8", "10.1.2.3:1", "10.9.9.9,203.0.113.7", "203.0.113.7"},
		{"10.0.0.0/8", "10.1.2.3:1", "127.0.0.1 , 203.0.113.7 ,10.0.0.1,\t10.0.0.2", "203.0.113.7"},
		{"10.0.0.0/8", "10.1.2.3:1", "127.0.0.1|203.0.113.7", "203.0.113.7"}, // two headers
		{"10.0.0.0/8", "10.1.2.3:1", "10.0.0.1, 10.0.0.2", "10.0.0.1"},
		// An invalid address is ignored, along with everything before it.
		{"10.0.0.0/8", "10.1.2.3:1", "203.0.113.7, unknown", "10.1.2.3"},
		{"10.0.0.0/8", "10.1.2.3:1", "203.0.113.7, unknown, 10.0.0.2", "10.0.0.2"},
		{"10.0.0.0/8", "10.1.2.3:1", "203.0.113.7,", "10.1.2.3"},
		{"10.0.0.0/8", "10.1.2.3:1", "203.0.113.007", "10.1.2.3"},
		{"10.0.0.0/8", "10.1.2.3:1", "fe80::1%eth0", "10.1.2.3"},
		{"10.0.0.0/8", "10.1.2.3:1", `203.0.113.7" source="1.2.3.4`, "10.1.2.3"},
		{"10.0.0.0/8", "10.1.2.3:1", strings.Repeat("10.0.0.1,", 9000) + "203.0.113.7", "203.0.113.7"},
		// Some proxies add the client's port.
		{"10.0.0.0/8", "10.1.2.3:1", "203.0.113.7:51234", "203.0.113.7"},
		{"10.0.0.0/8", "10.1.2.3:1", "[2001:db8::7]:443, 10.0.0.2:80", "2001:db8::7"},
		{"10.0.0.0/8", "10.1.2.3:1", "[2001:db8::7]", "2001:db8::7"},
		{"10.0.0.0/8", "10.1.2.3:1", "203.0.113.7:port", "10.1.2.3"},
		{"10.0.0.0/8", "10.1.2.3:1", "[fe80::1%eth0]:80", "10.1.2.3"},
		// IPv6 and IPv4-mapped addresses.
		{"fd00::/8", "[fd00::1]:1", "2001:db8::7, fd00::2", "2001:db8::7"},
		{"10.0.0.0/8", "[::ffff:10.1.2.3]:1", "203.0.113.7", "203.0.113.7"},
		{"10.0.0.0/8", "10.1.2.3:1", "203.0.113.7, ::ffff:10.0.0.2", "203.0.113.7"},
		{"10.0.0.0/8", "no address", "203.0.113.7", "no address"},
	} {
		c := &config{}
		if tc.trusted != "" {
			c.TrustedProxies = []string{tc.trusted}
		}
		if err := c.parseProxies(); err != nil {
			t.Fatal(err)
		}
		r := &http.Request{RemoteAddr: tc.remote, Header: http.Header{}}
		if tc.forwardedFor != "" {
			r.Header["X-Forwarded-For"] = strings.Split(tc.forwardedFor, "|")
		}
		if got := c.clientIP(r); got != tc.want {
			t.Errorf("%q trusted, from %s, X-Forwarded-For %.60q: got %s, want %s", tc.trusted, tc.remote, tc.forwardedFor, got, tc.want)
		}
	}
}

// TestInvalidConfig checks that each error is one line that names the file and the field.
func TestInvalidConfig(t *testing.T) {
	t.Parallel()
	const key = `{"Key": "confman_prod_abc123", "Name": "Production Service", "Principal": "svc@prod", "Role": "admin"}`
	const cluster, limits = `"NodeId": "node1",`, `"Storage"` // anchors for inserting fields
	for _, tc := range []struct{ old, new, want string }{
		{cluster, `"Foward": true, ` + cluster, "line 3: Cluster.Foward: unknown field"},
		{`"Storage"`, `"Storag"`, "Storag: unknown field"},
		{`5001}`, `5001, "Weight": 1}`, "line 5: Cluster.Nodes[0].Weight: unknown field"},
		{`"Principal"`, `"Princpal"`, "Auth.ApiKeys[0].Princpal: unknown field"},
		{cluster, `"Forward": false, "forward": true, ` + cluster, "Cluster.forward: duplicate"},
		{cluster, `"Forward": "no", ` + cluster, "Cluster.Forward: wrong type"},
		{cluster, `"Forward": null, ` + cluster, "Cluster.Forward: null"},
		{`"Auth": {`, `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "github", "Url": "https://token.actions.githubusercontent.com"}], `, "Auth.Issuers[0].Claims: missing"},
		{cluster, `"members": ["10.0.1.10:5000"], ` + cluster, "Cluster.Members: cannot be combined with Cluster.Nodes"},
		{sampleConfig, `{"Cluster": {"NodeId": "node1"}, "Auth": {"ApiKeys": [` + key + `]}}`, "Cluster.Nodes: missing"},
		{sampleConfig, `{"Cluster": {"NodeId": "node1", "Nodes": []}, "Auth": {"ApiKeys": [` + key + `]}}`, "Cluster.Nodes: missing"},
		{`"ApiKeys": [` + "\n    " + key + "\n  ]", "", "Auth.ApiKeys: missing"},
		{key, "", "Auth.ApiKeys: missing"},
		{`"Id": "node2"`, `"Id": "Node1"`, "Cluster.Nodes[1].Id: duplicate of node node1"},
		{`"Id": "node2", `, ``, "Cluster.Nodes[1].Id: "},
		{`"Id": "node2"`, `"Id": "../node2"`, "Cluster.Nodes[1].Id: "},
		{`"10.0.1.11"`, `"10.0.1.10"`, "Cluster.Nodes[1].ApiPort: 10.0.1.10:5000 is already used by node node1"},
		{`"10.0.1.11"`, `"0.0.0.0"`, "Cluster.Nodes[1].Address: "},
		{`"10.0.1.11"`, `"http://10.0.1.11"`, "Cluster.Nodes[1].Address: "},
		{`"10.0.1.11"`, `"10.0.1.300"`, `Cluster.Nodes[1].Address: "10.0.1.300" is neither`},
		{`"10.0.1.11"`, `"db..example.com"`, `Cluster.Nodes[1].Address: "db..example.com" is neither`},
		{`"10.0.1.11"`, `"` + strings.Repeat("a", 64) + `.example.com"`, "Cluster.Nodes[1].Address: "},
		{cluster, `"Listen": "db..example.com", ` + cluster, "Cluster.Listen: "},
		{`"10.0.1.11"`, `"10.0.1"`, `Cluster.Nodes[1].Address: "10.0.1" is neither`},
		{`"Address": "10.0.1.11", `, ``, "Cluster.Nodes[1].Address: "},
		{`"ApiPort": 5000`, `"ApiPort": 5001`, "Cluster.Nodes[0].RaftPort: "},
		{`"RaftPort": 5001}`, `"RaftPort": 0}`, "Cluster.Nodes[0].RaftPort: 0 must be"},
		{`"ApiPort": 5000`, `"ApiPort": 70000`, "Cluster.Nodes[0].ApiPort: 70000 must be"},
		{`"NodeId": "node1"`, `"NodeId": "node7"`, `Cluster.NodeId: "node7" is not one of`},
		{cluster, `"Listen": "0.0.0.0:5000", ` + cluster, "Cluster.Listen: "},
		{cluster, `"LowerElectionTimeout": -300, ` + cluster, "Cluster.LowerElectionTimeout: -300 must be"},
		{cluster, `"MaxStaleness": 0, ` + cluster, "Cluster.MaxStaleness: 0 must be"},
		{`"./data"`, `""`, "Storage.DataPath: empty"},
		{`"./data"`, `"./data", "MinFreeMiB": 0`, "Storage.MinFreeMiB: 0 must be"},
		{limits, `"Audit": {"KeepDays": -1}, ` + limits, "Audit.KeepDays: -1 must be"},
		{limits, `"Tls": {"Cert": "api.crt"}, ` + limits, "Tls.Cert and Tls.Key must be set together"},
		{limits, `"Tls": {"Key": "api.key"}, ` + limits, "Tls.Cert and Tls.Key must be set together"},
		{limits, `"Limits": {"MaxValueBytes": 0}, ` + limits, "Limits.MaxValueBytes: 0 must be"},
		{limits, `"Limits": {"MaxValueBytes": 4194305, "MaxBodyBytes": 8388608}, ` + limits, "Limits.MaxValueBytes: 4194305 must be"},
		{limits, `"Limits": {"MaxValueBytes": 1048576, "MaxBodyBytes": 1048575}, ` + limits, "Limits.MaxBodyBytes: 1048575 is less than"},
		{limits, `"Limits": {"MaxBodyBytes": 8388609}, ` + limits, "Limits.MaxBodyBytes: 8388609 must be"},
		{limits, `"Limits": {"MaxHeaderBytes": 4095}, ` + limits, "Limits.MaxHeaderBytes: 4095 must be"},
		{limits, `"Limits": {"MaxConnections": 15}, ` + limits, "Limits.MaxConnections: 15 must be"},
		{limits, `"Limits": {"MaxStreams": 0}, ` + limits, "Limits.MaxStreams: 0 must be"},
		{limits, `"Limits": {"MaxStreamsPerKey": -1}, ` + limits, "Limits.MaxStreamsPerKey: -1 must be"},
		{limits, `"Limits": {"AuthFailuresPerMinute": 1.5}, ` + limits, "Limits.AuthFailuresPerMinute: wrong type"},
		{limits, `"TrustedProxies": ["10.0.0.1", ""], ` + limits, "TrustedProxies[1]: "},
		{limits, `"TrustedProxies": ["10.0.0.0/33"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["proxy.example"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["0.0.0.0/0"], ` + limits, "TrustedProxies[0]: 0.0.0.0/0 trusts everyone"},
		{limits, `"TrustedProxies": ["::/0"], ` + limits, "TrustedProxies[0]: ::/0 trusts everyone"},
		{limits, `"TrustedProxies": ["::ffff:10.0.0.0/104"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["10.0.0.1:80"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["fe80::1%eth0"], ` + limits, "TrustedProxies[0]: "},
		{`"./data"}`, `"./data",,}`, "line 10: invalid JSON"},
		{cluster, "/* the first\nof three */ " + `"Foward": true, ` + cluster, "line 4: Cluster.Foward: unknown field"},
		{cluster, "/* the first of three", "unexpected end"},
		{`"confman_prod_abc123"`, "confman_prod_abc123 // without quotes", "line 12: invalid JSON: invalid value; put strings in"},
		{`"./data"}`, `"./data"};`, "line 10: invalid JSON"},
		{sampleConfig, sampleConfig + "{}", "line 15: invalid JSON"},
		{sampleConfig, strings.TrimRight(sampleConfig, "}\n "), "unexpected end"},
		{sampleConfig, "", "unexpected end"},
	} {
		_, err := loadSampleConfig(t, tc.old, tc.new)
		wantConfigError(t, err, tc.want)
	}
	// The bounds themselves are valid.
	for _, l := range []string{
		`"MaxValueBytes": 1, "MaxBodyBytes": 1, "MaxHeaderBytes": 4096, "MaxConnections": 16, "MaxStreams": 1, "MaxStreamsPerKey": 1, "AuthFailuresPerMinute": 1`,
		`"MaxValueBytes": 4194304, "MaxBodyBytes": 8388608, "MaxHeaderBytes": 1048576, "MaxConnections": 1000000`,
	} {
		if _, err := loadSampleConfig(t, limits, `"Limits": {`+l+`}, `+limits); err != nil {
			t.Errorf("%s: %v", l, err)
		}
	}
}

// TestOverriddenDataPath checks that a node warns if -data makes it ignore another directory.
func TestOverriddenDataPath(t *testing.T) {
	t.Parallel()
	absolute, err := filepath.Abs("moved")
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		inFile, flag string
		wantWarning  bool
	}{
		{"/mnt/disk", "/var/lib/confman", true},
		{"/mnt/disk", "", false},
		{"/var/lib/confman/", "/var/lib/confman", false},
		{"./moved", absolute, false},
		{"./data", "/var/lib/confman", false}, // the default
	} {
		path := filepath.Join(t.TempDir(), "sample.json")
		writeFile(t, path, strings.Replace(sampleConfig, "./data", tc.inFile, 1))
		args := []string{"-config", path}
		if tc.flag != "" {
			args = append(args, "-data", tc.flag)
		}
		c, err := parseServerArgs(args)
		if err != nil {
			t.Fatal(err)
		}
		var log strings.Builder
		c.logWarnings(slog.New(slog.NewTextHandler(&log, nil)))
		if got := strings.Contains(log.String(), tc.inFile); got != tc.wantWarning {
			t.Errorf("%+v: got the log %q", tc, log.String())
		}
	}
}

// TestConfigWarnings checks the warnings about valid but unsafe settings.
func TestConfigWarnings(t *testing.T) {
	t.Parallel()
	const (
		nodes    = "peer traffic is unencrypted"
		api      = "API traffic is unencrypted"
		readable = "world-readable"
	)
	local := regexp.MustCompile(`10\.0\.1\.1(\d)`).ReplaceAllString(sampleConfig, "127.0.0.$1")
	secret := `"Secret": "` + clusterSecret + `", "NodeId"`
	const digest = `"sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"`
	for _, tc := range []struct {
		name, text string
		replaced   []string // pairs of old and new
		mode       os.FileMode
		want       []string
	}{
		{"on a network", sampleConfig, nil, 0o640, []string{nodes, api}},
		{"on a network with a secret", sampleConfig, []string{`"NodeId"`, secret}, 0o600, []string{api}},
		{"on a network with Tls", sampleConfig, []string{`"Storage"`, `"Tls": {"Cert": "a", "Key": "b"}, "Storage"`}, 0o600, []string{nodes}},
		{"on loopback", local, nil, 0o600, nil},
		{"on loopback by name", local, []string{`"NodeId"`, `"Listen": "localhost", "NodeId"`}, 0o600, nil},
		{"on every address", local, []string{`"NodeId"`, `"Listen": "0.0.0.0", "NodeId"`}, 0o600, []string{nodes, api}},
		{"with another node elsewhere", local, []string{`"127.0.0.1"`, `"confman.example"`}, 0o600, []string{nodes}},
		{"with a key that others can read", local, nil, 0o644, []string{readable}},
		{"with the digest of a key", local, []string{`"confman_prod_abc123"`, digest}, 0o644, nil},
		{"with a secret that others can read", local, []string{`"confman_prod_abc123"`, digest, `"NodeId"`, secret}, 0o644, []string{readable}},
	} {
		path := filepath.Join(t.TempDir(), "sample.json")
		writeFile(t, path, strings.NewReplacer(tc.replaced...).Replace(tc.text))
		if err := os.Chmod(path, tc.mode); err != nil {
			t.Fatal(err)
		}
		c, err := parseServerArgs([]string{"-config", path})
		if err != nil {
			t.Errorf("%s: %v", tc.name, err)
			continue
		}
		var b strings.Builder
		c.logWarnings(slog.New(slog.NewTextHandler(&b, nil)))
		got := b.String()
		if strings.Count(got, "level=WARN") != len(tc.want) || strings.Count(got, "\n") != len(tc.want) {
			t.Errorf("%s: got %q, want %d warnings", tc.name, got, len(tc.want))
		}
		for _, w := range tc.want {
			lacksRemedy := w == readable && !strings.Contains(got, "chmod o-rwx "+path)
			if !strings.Contains(got, w) || lacksRemedy {
				t.Errorf("%s: got %q, want %q", tc.name, got, w)
			}
		}
	}
}

// TestHostnameResolvesToLoopback checks the warning for a node that remote peers cannot reach.
func TestHostnameResolvesToLoopback(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		own, other, listen, at string
		warns                  bool
	}{
		{"node1", "192.0.2.2", "", "127.0.1.1", true},
		{"node1", "192.0.2.2", "", "192.0.2.1", false},
		{"node1", "127.0.0.2", "", "127.0.1.1", false},          // all nodes are local
		{"node1", "192.0.2.2", "127.0.0.1", "127.0.0.1", false}, // explicitly configured
		{"127.0.0.1", "192.0.2.2", "", "127.0.0.1", false},
	} {
		c := defaultConfig()
		c.Cluster.NodeId = "node1"
		c.Cluster.Nodes = []nodeConfig{{Id: "node2", Address: tc.other}, {Id: "node1", Address: tc.own}}
		c.Cluster.Listen = tc.listen
		var b strings.Builder
		c.warnIfBoundToLoopback(slog.New(slog.NewTextHandler(&b, nil)), &net.TCPAddr{IP: net.ParseIP(tc.at)})
		if strings.Contains(b.String(), "set Cluster.Listen") != tc.warns {
			t.Errorf("%+v: got log %q", tc, b.String())
		}
	}
}

// TestClusterSecretEncodings checks that every encoding yields the same secret, and that the error
// for an invalid one names the field without leaking its value.
func TestClusterSecretEncodings(t *testing.T) {
	t.Parallel()
	raw := make([]byte, 33) // in base64, 33 bytes need no padding and 32 do
	for i := range raw {
		raw[i] = byte(255 - i) // yields both characters in which the base64 alphabets differ
	}
	load := func(field string) (*config, error) { return loadSampleConfig(t, `"NodeId"`, field+`, "NodeId"`) }
	for _, size := range []int{32, 33} {
		for _, text := range []string{
			base64.StdEncoding.EncodeToString(raw[:size]), base64.RawStdEncoding.EncodeToString(raw[:size]),
			base64.URLEncoding.EncodeToString(raw[:size]), base64.RawURLEncoding.EncodeToString(raw[:size]),
			hex.EncodeToString(raw[:size]), strings.ToUpper(hex.EncodeToString(raw[:size])),
		} {
			c, err := load(`"Secret": "` + text + `"`)
			if err != nil || len(c.secrets) != 1 || string(c.secrets[0]) != string(raw[:size]) {
				t.Errorf("%s: %v", text, err)
			}
		}
	}
	c, err := load(`"Secrets": ["` + otherSecret + `", "` + clusterSecret + `"]`)
	if err != nil || len(c.secrets) != 2 || hex.EncodeToString(c.secrets[0]) != otherSecret {
		t.Fatalf("two secrets: %v", err)
	}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%x"} {
		if text := fmt.Sprintf(verb, c.secrets); strings.Contains(text, "8d1f") || strings.Contains(text, "141") {
			t.Errorf("%s leaks a secret: %s", verb, text)
		}
	}
	const canary = "canaryCANARYcanary"
	for _, tc := range []struct{ field, want string }{
		{`"Secret": ""`, "Cluster.Secret: 0 bytes"},
		{`"Secret": "` + canary + `"`, "Cluster.Secret: "},
		{`"Secret": "` + hex.EncodeToString(raw[:31]) + `"`, "Cluster.Secret: 31 bytes"},
		{`"Secret": "` + hex.EncodeToString(raw[:30]) + `"`, "Cluster.Secret: 30 bytes"}, // as base64, these 60 characters would be 45 bytes
		{`"Secret": "` + base64.StdEncoding.EncodeToString(raw[:31]) + `"`, "Cluster.Secret: 31 bytes"},
		{`"Secret": "` + strings.Repeat(canary, 3) + `!"`, "Cluster.Secret: neither"},
		{`"Secret": "` + clusterSecret + `\n"`, "Cluster.Secret: neither"},
		{`"Secret": 12345678901234567890123456789012`, "Cluster.Secret: wrong type"},
		{`"Secrets": "` + clusterSecret + `"`, "Cluster.Secrets: wrong type"},
		{`"Secrets": []`, "Cluster.Secrets: empty"},
		{`"Secrets": ["` + clusterSecret + `", "` + canary + `"]`, "Cluster.Secrets[1]: "},
		{`"Secrets": ["` + clusterSecret + `", "` + clusterSecret + `="]`, "Cluster.Secrets[1]: duplicate of Cluster.Secrets[0]"},
		{`"Secret": "` + clusterSecret + `", "Secrets": ["` + otherSecret + `"]`, "Cluster.Secrets: cannot be combined"},
	} {
		_, err := load(tc.field)
		wantConfigError(t, err, tc.want)
		for _, part := range []string{"canary", "Canary", otherSecret[:8], "1234567890", hex.EncodeToString(raw[:8])} {
			if err != nil && strings.Contains(err.Error(), part) {
				t.Errorf("%s: error leaks the secret: %v", tc.field, err)
			}
		}
	}
}
