package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/go-json-experiment/json"
)

// TestFlags: -data replaces DataPath, from the working directory. -log json makes every line of the log a JSON object. With Cluster.Listen a node
// listens there and nowhere else, and is named by its Address. It leaves no core dump, whatever the limit of who starts it.
func TestFlags(t *testing.T) {
	notShort(t)
	t.Parallel()
	var core syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_CORE, &core); err != nil {
		t.Fatal(err)
	}
	core.Cur = core.Max
	if err := syscall.Setrlimit(syscall.RLIMIT_CORE, &core); err != nil {
		t.Fatal(err)
	}
	const host = "127.0.0.2" // all of 127/8 is loopback
	c := newCluster(t, 1, with("Cluster", "Listen", host))
	n := c.nodes[0]
	address := n.url
	for _, at := range []*string{&n.url, &n.api, &n.raft} {
		*at = strings.Replace(*at, "127.0.0.1", host, 1)
	}
	n.args = append(n.args, "-data", "elsewhere", "-log", "json")
	n.data = filepath.Join(c.dir, "elsewhere", n.id)
	if err := os.Chmod(c.config, 0o644); err != nil {
		t.Fatal(err)
	}
	c.start()
	n.put(t, "app", "k", "v")
	if !strings.Contains(n.logged(), "chmod o-rwx "+c.config) {
		t.Error("a start with a file that others can read gives no warning")
	}
	if _, st, err := n.status(); err != nil || st.Leader != address {
		t.Errorf("the leader is at %q (%v), want %q", st.Leader, err, address)
	}
	for _, at := range []string{n.api, n.raft} {
		elsewhere := strings.Replace(at, host, "127.0.0.1", 1)
		if conn, err := net.Dial("tcp", elsewhere); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("with Listen %s it takes a connection to %s (%v)", host, elsewhere, err)
			if err == nil {
				conn.Close()
			}
		}
	}
	for line := range strings.Lines(n.logged()) {
		var doc map[string]any
		if err := json.Unmarshal([]byte(line), &doc); err != nil || doc["node"] != n.id || doc["msg"] == "" {
			t.Errorf("%v in %q", err, line)
		}
	}
	if _, err := os.Stat(filepath.Join(n.data, "state.db")); err != nil {
		t.Error(err)
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", n.cmd.Process.Pid))
	if err != nil || !regexp.MustCompile(`(?m)^Max core file size +0 +0 `).Match(text) {
		t.Errorf("core dumps are possible: %s (%v)", text, err)
	}
}

// TestMistakenFlags: a mistake in the arguments is one line that names it.
func TestMistakenFlags(t *testing.T) {
	notShort(t)
	t.Parallel()
	dir := t.TempDir()
	file, alone := filepath.Join(dir, "sample.json"), filepath.Join(dir, "alone.json")
	writeFile(t, file, sample)
	writeFile(t, alone, regexp.MustCompile(`(?s),\s*\{"Id": "node2.*?\]`).ReplaceAllString(sample, "]"))
	for _, m := range []struct{ args, want string }{
		{"-config missing.json", "missing.json"},
		{"-config FILE -node node7", `Cluster.NodeId: "node7"`},
		{"-config=", "-config is empty"},
		{"-config FILE -data=", "-data is empty"},
		{"-config FILE -node=", "-node is empty"},
		{"-config FILE -data", "-data"},
		{"-config FILE -log xml", `-log "xml"`},
		{"-config FILE -port 80", "-port"},
		{"-config FILE serve", `"serve"`},
		{"-config FILE -log json node2", `"node2"`},
		{"-config FILE -version", "-version"},
		{"-config FILE -keygen", "-keygen"},
		{"-version -keygen", "-keygen"},
		{"-keygen password", "password"},
		{"-keygen key secret", "key secret"},
		{"-keygen -config FILE", "-keygen"},
		{"-node ../node1", `-node "../node1"`},
		{"-check", "-check goes with -config"},
		{"-join", "-join goes with -config"},
		{"-join -config " + alone, "Cluster.Nodes: lists this node alone"},
		{"-join -config FILE -restore backup", "-restore"},
	} {
		_, err := configure(strings.Fields(strings.ReplaceAll(m.args, "FILE", file)))
		if !errors.Is(err, errUsage) {
			t.Errorf("%s: the error is %v, want a mistake", m.args, err)
			continue
		}
		names(t, err.Error(), m.want)
	}
	if _, err := configure([]string{"-join", "-config", file}); err != nil {
		t.Errorf("-join with other nodes in the file: %v", err)
	}
}

// TestPrints: what the program prints when it is no node, and its exit status. A mistake is one line on standard error.
func TestPrints(t *testing.T) {
	notShort(t)
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "sample.json"), sample)
	writeFile(t, filepath.Join(dir, "mistaken.json"), strings.Replace(sample, "Storage", "Storag", 1))
	const strangers = `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "gitlab", "Url": "https://gitlab.com"}], `
	writeFile(t, filepath.Join(dir, "strangers.json"), strings.Replace(sample, `"Auth": {`, strangers, 1))
	writeFile(t, filepath.Join(dir, "tokens.json"), strings.Replace(sample, `"Auth": {`, strings.Replace(strangers, "gitlab.com", "gitlab.example.com", 1), 1))
	for _, m := range []struct {
		args   string
		code   int
		stdout string // a regular expression
	}{
		{"-version", 0, fmt.Sprintf(`confman \S+ %s linux/%s\n`, regexp.QuoteMeta(runtime.Version()), runtime.GOARCH)},
		{"-check -config sample.json", 0, `sample\.json is right for node node1\n`},
		{"-check -config sample.json -node node3", 0, `sample\.json is right for node node3\n`},
		{"-check -config mistaken.json", 2, ``},
		{"-config mistaken.json", 2, ``},
		{"-check -config strangers.json", 2, ``},
		{"-config strangers.json", 2, ``},
		{"-check -config tokens.json", 0, `tokens\.json is right for node node1\ntokens must be made for https://confman\.example\.com\n`},
		{"-port 80", 2, ``},
		{"-keygen", 0, `cm_[A-Za-z0-9_-]{43}\n\{"Key": "sha256:[0-9a-f]{64}", .*\}\n`},
		{"-keygen secret", 0, `[A-Za-z0-9+/]{43}=\n`},
	} {
		code, stdout, stderr := runNode(t, dir, strings.Fields(m.args)...)
		if code != m.code || !regexp.MustCompile("^"+m.stdout+"$").MatchString(stdout) {
			t.Errorf("%s: exit status %d and %q, want %d and %q", m.args, code, stdout, m.code, m.stdout)
		}
		if code == 0 && strings.HasPrefix(m.args, "-check") {
			names(t, stderr, `add "Bootstrap": "all"`, "before a rollback")
		} else if code == 0 && stderr != "" || code != 0 && !strings.HasSuffix(stderr, "\n") {
			t.Errorf("%s: standard error is %q", m.args, stderr)
		}
		names(t, stderr)
	}
	code, stdout, stderr := runNode(t, dir, "-help")
	if code != 0 || stderr != "" {
		t.Errorf("-help: exit status %d, %q", code, stderr)
	}
	for _, flag := range strings.Fields("-config -node -data -log -join -restore -keygen -version -check") {
		if !strings.Contains(stdout, "\n  "+flag+" ") && !strings.Contains(stdout, "\n  "+flag+"\n") {
			t.Errorf("-help does not list %s: %s", flag, stdout)
		}
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) != 6 { // the configurations, and what runNode makes
		t.Errorf("there are %v, want nothing new (%v)", files, err)
	}
}

// TestKeygen: a printed key is let in with its line in the configuration file, no key is printed twice, and a printed secret is one.
func TestKeygen(t *testing.T) {
	notShort(t)
	t.Parallel()
	seen := map[string]bool{}
	for range 2 {
		var b bytes.Buffer
		if err := keygen(&b, "key"); err != nil {
			t.Fatal(err)
		}
		key, line, _ := strings.Cut(b.String(), "\n")
		c, err := loadSample(t, `"Role": "admin"}`, `"Role": "admin"}, `+line)
		if err != nil || seen[key] {
			t.Fatalf("%s: %v", line, err)
		}
		who, err := newAuth(c.apiKeys(), nil).identify(&http.Request{Header: http.Header{"X-Api-Key": {key}}})
		if err != nil || who.principal != "who@where" || who.maySomewhere(admin) {
			t.Errorf("the new key is %+v, %v", who, err)
		}
		b.Reset()
		if err := keygen(&b, "secret"); err != nil {
			t.Fatal(err)
		}
		secret := strings.TrimSpace(b.String())
		if c, err = loadSample(t, `"NodeId"`, `"Secret": "`+secret+`", "NodeId"`); err != nil || len(c.secrets) != 1 || seen[secret] {
			t.Errorf("a printed secret: %v", err)
		}
		seen[key], seen[secret] = true, true
	}
}
