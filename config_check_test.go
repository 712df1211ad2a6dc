package main

import (
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestMistakes: a mistake in the configuration file is one line that names the file and the member.
func TestMistakes(t *testing.T) {
	t.Parallel()
	const key = `{"Key": "confman_prod_abc123", "Name": "Production Service", "Principal": "svc@prod", "Role": "admin"}`
	const cluster, limits = `"NodeId": "node1",`, `"Storage"` // before these stands what is added
	for _, m := range []struct{ old, new, want string }{
		{cluster, `"Foward": true, ` + cluster, "line 3: Cluster.Foward: unknown member"},
		{`"Storage"`, `"Storag"`, "Storag: unknown member"},
		{`5001}`, `5001, "Weight": 1}`, "line 5: Cluster.Nodes[0].Weight: unknown member"},
		{`"Principal"`, `"Princpal"`, "Auth.ApiKeys[0].Princpal: unknown member"},
		{cluster, `"Forward": false, "forward": true, ` + cluster, "Cluster.forward: given twice"},
		{cluster, `"Forward": "no", ` + cluster, "Cluster.Forward: wrong kind"},
		{cluster, `"Bootstrap": "any", ` + cluster, "Cluster.Bootstrap: invalid value"},
		{cluster, `"Forward": null, ` + cluster, "Cluster.Forward: null"},
		{`"Auth": {`, `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "github", "Url": "https://token.actions.githubusercontent.com"}], `, "Auth.Issuers[0].Claims: missing"},
		{cluster, `"members": ["10.0.1.10:5000"], ` + cluster, "Cluster.members: unknown member"},
		{sample, `{"Cluster": {"NodeId": "node1"}, "Auth": {"ApiKeys": [` + key + `]}}`, "Cluster.Nodes: missing"},
		{sample, `{"Cluster": {"NodeId": "node1", "Nodes": []}, "Auth": {"ApiKeys": [` + key + `]}}`, "Cluster.Nodes: missing"},
		{`"ApiKeys": [` + "\n    " + key + "\n  ]", "", "Auth.ApiKeys: missing"},
		{key, "", "Auth.ApiKeys: missing"},
		{`"Id": "node2"`, `"Id": "Node1"`, "Cluster.Nodes[1].Id: there is a node node1"},
		{`"Id": "node2", `, ``, "Cluster.Nodes[1].Id: "},
		{`"Id": "node2"`, `"Id": "../node2"`, "Cluster.Nodes[1].Id: "},
		{`"10.0.1.11"`, `"10.0.1.10"`, "Cluster.Nodes[1].ApiPort: 10.0.1.10:5000 is an address of node node1"},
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
		{limits, `"Tls": {"Cert": "api.crt"}, ` + limits, "Tls.Cert and Tls.Key go together"},
		{limits, `"Tls": {"Key": "api.key"}, ` + limits, "Tls.Cert and Tls.Key go together"},
		{limits, `"Limits": {"MaxValueBytes": 0}, ` + limits, "Limits.MaxValueBytes: 0 must be"},
		{limits, `"Limits": {"MaxValueBytes": 4194305, "MaxBodyBytes": 8388608}, ` + limits, "Limits.MaxValueBytes: 4194305 must be"},
		{limits, `"Limits": {"MaxValueBytes": 1048576, "MaxBodyBytes": 1048575}, ` + limits, "Limits.MaxBodyBytes: 1048575 is less than"},
		{limits, `"Limits": {"MaxBodyBytes": 8388609}, ` + limits, "Limits.MaxBodyBytes: 8388609 must be"},
		{limits, `"Limits": {"MaxHeaderBytes": 4095}, ` + limits, "Limits.MaxHeaderBytes: 4095 must be"},
		{limits, `"Limits": {"MaxConnections": 15}, ` + limits, "Limits.MaxConnections: 15 must be"},
		{limits, `"Limits": {"MaxStreams": 0}, ` + limits, "Limits.MaxStreams: 0 must be"},
		{limits, `"Limits": {"MaxStreamsPerKey": -1}, ` + limits, "Limits.MaxStreamsPerKey: -1 must be"},
		{limits, `"Limits": {"AuthFailuresPerMinute": 1.5}, ` + limits, "Limits.AuthFailuresPerMinute: wrong kind"},
		{limits, `"TrustedProxies": ["10.0.0.1", ""], ` + limits, "TrustedProxies[1]: "},
		{limits, `"TrustedProxies": ["10.0.0.0/33"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["proxy.example"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["0.0.0.0/0"], ` + limits, "TrustedProxies[0]: 0.0.0.0/0 trusts everyone"},
		{limits, `"TrustedProxies": ["::/0"], ` + limits, "TrustedProxies[0]: ::/0 trusts everyone"},
		{limits, `"TrustedProxies": ["::ffff:10.0.0.0/104"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["10.0.0.1:80"], ` + limits, "TrustedProxies[0]: "},
		{limits, `"TrustedProxies": ["fe80::1%eth0"], ` + limits, "TrustedProxies[0]: "},
		{`"./data"}`, `"./data",,}`, "line 10: not JSON"},
		{cluster, "/* the first\nof three */ " + `"Foward": true, ` + cluster, "line 4: Cluster.Foward: unknown member"},
		{cluster, "/* the first of three", "not JSON: it ends early"},
		{`"confman_prod_abc123"`, "confman_prod_abc123 // without quotes", "line 12: not JSON: invalid"},
		{`"./data"}`, `"./data"};`, "line 10: not JSON"},
		{sample, sample + "{}", "line 15: not JSON"},
		{sample, strings.TrimRight(sample, "}\n "), "not JSON: it ends early"},
		{sample, "", "not JSON: it ends early"},
	} {
		_, err := loadSample(t, m.old, m.new)
		wantMistake(t, err, m.want)
	}
	// The least and the most that each limit may be.
	for _, l := range []string{
		`"MaxValueBytes": 1, "MaxBodyBytes": 1, "MaxHeaderBytes": 4096, "MaxConnections": 16, "MaxStreams": 1, "MaxStreamsPerKey": 1, "AuthFailuresPerMinute": 1`,
		`"MaxValueBytes": 4194304, "MaxBodyBytes": 8388608, "MaxHeaderBytes": 1048576, "MaxConnections": 1000000`,
	} {
		if _, err := loadSample(t, limits, `"Limits": {`+l+`}, `+limits); err != nil {
			t.Errorf("%s: %v", l, err)
		}
	}
}

// TestWarnings: what is allowed but unwise is a warning that says what to do.
func TestWarnings(t *testing.T) {
	t.Parallel()
	const nodes, api, readable = "the nodes talk in plain text", "the API is served as plain text", "every user of this machine can read the configuration file"
	local := regexp.MustCompile(`10\.0\.1\.1(\d)`).ReplaceAllString(sample, "127.0.0.$1")
	secret := `"Secret": "` + clusterSecret + `", "NodeId"`
	const digest = `"sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"`
	for _, m := range []struct {
		name, text string
		replaced   []string // old and new in turn
		mode       os.FileMode
		want       []string
	}{
		{"on a network", sample, nil, 0o640, []string{nodes, api}},
		{"on a network with a secret", sample, []string{`"NodeId"`, secret}, 0o600, []string{api}},
		{"on a network with Tls", sample, []string{`"Storage"`, `"Tls": {"Cert": "a", "Key": "b"}, "Storage"`}, 0o600, []string{nodes}},
		{"on loopback", local, nil, 0o600, nil},
		{"on loopback by name", local, []string{`"NodeId"`, `"Listen": "localhost", "NodeId"`}, 0o600, nil},
		{"on every address", local, []string{`"NodeId"`, `"Listen": "0.0.0.0", "NodeId"`}, 0o600, []string{nodes, api}},
		{"with another node elsewhere", local, []string{`"127.0.0.1"`, `"confman.example"`}, 0o600, []string{nodes}},
		{"with a key that others can read", local, nil, 0o644, []string{readable}},
		{"with the digest of a key", local, []string{`"confman_prod_abc123"`, digest}, 0o644, nil},
		{"with a secret that others can read", local, []string{`"confman_prod_abc123"`, digest, `"NodeId"`, secret}, 0o644, []string{readable}},
	} {
		path := filepath.Join(t.TempDir(), "sample.json")
		writeFile(t, path, strings.NewReplacer(m.replaced...).Replace(m.text))
		if err := os.Chmod(path, m.mode); err != nil {
			t.Fatal(err)
		}
		c, err := configure([]string{"-config", path})
		if err != nil {
			t.Errorf("%s: %v", m.name, err)
			continue
		}
		var b strings.Builder
		c.warn(slog.New(slog.NewTextHandler(&b, nil)))
		got := b.String()
		if strings.Count(got, "level=WARN") != len(m.want) || strings.Count(got, "\n") != len(m.want) {
			t.Errorf("%s it warns %q, want %d warnings", m.name, got, len(m.want))
		}
		for _, w := range m.want {
			if !strings.Contains(got, w) || w == readable && !strings.Contains(got, "chmod o-rwx "+path) {
				t.Errorf("%s it warns %q, want %q", m.name, got, w)
			}
		}
	}
}

// TestMountedFile: a configuration file that is mounted by itself is a warning, because the node goes on reading the old one when an editor replaces it.
func TestMountedFile(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("needs root: it mounts a file")
	}
	dir := t.TempDir()
	file, mounted := filepath.Join(dir, "sample.json"), filepath.Join(dir, "mounted.json")
	writeFile(t, file, sample)
	writeFile(t, mounted, "")
	if out, err := exec.Command("mount", "--bind", file, mounted).CombinedOutput(); err != nil {
		t.Skipf("needs a file that can be mounted: %v: %s", err, out)
	}
	t.Cleanup(func() { syscall.Unmount(mounted, unix.MNT_DETACH) })
	for path, warns := range map[string]bool{file: false, mounted: true} {
		c, err := configure([]string{"-config", path})
		if err != nil {
			t.Fatal(err)
		}
		var b strings.Builder
		c.warn(slog.New(slog.NewTextHandler(&b, nil)))
		if strings.Contains(b.String(), "a file is mounted by itself") != warns {
			t.Errorf("%s: it warns %q", path, b.String())
		}
	}
}

// TestOwnNameOnLoopback: a node that listens where the others do not reach it says what to set.
func TestOwnNameOnLoopback(t *testing.T) {
	t.Parallel()
	for _, m := range []struct {
		own, other, listen, at string
		warns                  bool
	}{
		{"node1", "192.0.2.2", "", "127.0.1.1", true},
		{"node1", "192.0.2.2", "", "192.0.2.1", false},
		{"node1", "127.0.0.2", "", "127.0.1.1", false},          // all are on this machine
		{"node1", "192.0.2.2", "127.0.0.1", "127.0.0.1", false}, // as somebody wants it
		{"127.0.0.1", "192.0.2.2", "", "127.0.0.1", false},
	} {
		c := defaults()
		c.Cluster.NodeId = "node1"
		c.Cluster.Nodes = []nodeConfig{{Id: "node2", Address: m.other}, {Id: "node1", Address: m.own}}
		c.Cluster.Listen = m.listen
		var b strings.Builder
		c.warnOfLoopback(slog.New(slog.NewTextHandler(&b, nil)), &net.TCPAddr{IP: net.ParseIP(m.at)})
		if strings.Contains(b.String(), "set Cluster.Listen") != m.warns {
			t.Errorf("%+v: it warns %q", m, b.String())
		}
	}
}
