package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"encoding/json"
)

// TestShutdownDrainsWrites: a node that is told to stop finishes the writes that are open, and takes no new ones.
func TestShutdownDrainsWrites(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n, body := c.nodes[0], `{"value":"open"}`
	open := newRawConn(t, n)
	open.send("PUT", keyPath("app", "k"), "", "Expect", "100-continue", "Content-Length", strconv.Itoa(len(body)))
	if a, err := open.response(); err != nil || a.status != http.StatusContinue {
		t.Fatalf("a write whose body is waited for: %v, %v", a, err)
	}
	n.signal(syscall.SIGTERM)
	eventually(t, waitTimeout, func() error {
		code, st, err := n.status()
		if err == nil && (code != http.StatusServiceUnavailable || st.Reason != "shutting down") {
			err = fmt.Errorf("/health/ready of a node that shuts down: %d %+v", code, st)
		}
		return err
	})
	for _, method := range []string{"PUT", "DELETE"} {
		a, err := do(method, n.url+keyPath("app", "new"), adminKey, `{"value":"late"}`)
		if err != nil {
			t.Fatal(err)
		}
		if a.slug() != "unavailable" || !strings.Contains(string(a.body), `"outcome":"not-applied"`) || a.header.Get("Retry-After") == "" {
			t.Errorf("%s: %v %v, want 503 unavailable, not-applied, Retry-After", method, a, a.header)
		}
	}
	open.write(body)
	if a, err := open.response(); err != nil || a.status != http.StatusCreated {
		t.Errorf("a write that was open: %v, %v, want 201", a, err)
	}
	n.waitForExit()
	n.start()
	c.waitReady()
	if got := n.get(t, "app", "k").Value; got != "open" {
		t.Errorf("after the restart k is %q", got)
	}
}

// TestShutdownServesAcceptedConnections: a node that ends answers each request on a connection that it has accepted, also if the request comes when nobody can connect any more.
func TestShutdownServesAcceptedConnections(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "k", "v")
	var clients []*rawConn
	for range 10 {
		clients = append(clients, newRawConn(t, n))
	}
	n.signal(syscall.SIGTERM)
	eventually(t, waitTimeout, func() error {
		conn, err := net.DialTimeout("tcp", n.api, 50*time.Millisecond)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		}
		if err == nil {
			conn.Close()
		}
		return fmt.Errorf("it still listens: %v", err)
	})
	for i, client := range clients {
		method, want := "GET", http.StatusOK
		if i%2 == 0 {
			method, want = "PUT", http.StatusServiceUnavailable
		}
		client.send(method, keyPath("app", "k"), `{"value":"late"}`)
		a, err := client.response()
		if err != nil || a.status != want {
			t.Errorf("%s: %v, %v, want %d", method, a, err, want)
		}
	}
	n.waitForExit()
}

// TestLowOpenFileLimit: a node that may open few files keeps some for itself, and says so. It ends in time though a client never sends the rest of its request.
func TestLowOpenFileLimit(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	n := c.nodes[0]
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	n.exe = filepath.Join(t.TempDir(), "few-files")
	if err := os.WriteFile(n.exe, []byte("#!/bin/sh\nulimit -n 1100\nexec '"+exe+"' \"$@\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	c.start()
	if !strings.Contains(n.logOutput(), "fewer connections than Limits.MaxConnections") || !strings.Contains(n.logOutput(), "connections=550") {
		t.Errorf("with 1100 files: %s", n.logOutput())
	}
	half := newRawConn(t, n)
	half.send("PUT", keyPath("app", "k"), "", "Expect", "100-continue", "Content-Length", "100")
	if a, err := half.response(); err != nil || a.status != http.StatusContinue {
		t.Fatalf("a write whose body is waited for: %v, %v", a, err)
	}
	for range 600 {
		newRawConn(t, n)
	}
	n.put(t, "app", "k", "beside 600 idle clients")
	n.stop()
	if !strings.Contains(n.logOutput(), "requests still open are cut") {
		t.Errorf("it ends without a word about the open request: %s", n.logOutput())
	}
}

// TestConfirmStart: who uses a server and types confman on a terminal is asked before another one begins, once. The data that it makes there is nothing for git,
// and a directory data that was there before stays as it is.
func TestConfirmStart(t *testing.T) {
	t.Parallel()
	n := newStandaloneNode(t) // it has the usual ports
	s := newHomeShell(t)
	s.dir = n.cwd
	s.env = append(s.env, "CI=", "CONFMAN_URL="+unreachableURL+"/#key="+adminKey)
	question := "you use the server at " + unreachableURL
	answer := func(typed string) func(string) string {
		return func(printed string) string {
			if strings.HasSuffix(printed, "[y/n] ") {
				return typed
			}
			return ""
		}
	}
	for _, typed := range []string{"n\n", "\x03"} {
		code, out := s.runInTerminal(answer(typed))
		if code != 1 || !strings.Contains(out, question+".") || !strings.Contains(out, " -h lists the commands") || fileExists(filepath.Join(s.dir, "data")) {
			t.Errorf("after %q: exit status %d, %s", typed, code, out)
		}
	}

	// Ctrl-C ends a server that has told how to use it.
	greeted := func(printed string) string {
		if regexp.MustCompile(`(?m)^(curl|.* -h lists the commands)`).MatchString(printed) {
			return "\x03"
		}
		return ""
	}
	isAnswered := false
	code, out := s.runInTerminal(func(printed string) string {
		if !isAnswered && strings.HasSuffix(printed, "[y/n] ") {
			isAnswered = true
			s.ptmx.WriteString("y\n")
		}
		return greeted(printed)
	})
	if code != 0 || !strings.Contains(out, "/#key=cm_") {
		t.Errorf("after yes: exit status %d, %s", code, out)
	}
	if code, out := s.runInTerminal(greeted); code != 0 || strings.Contains(out, question) {
		t.Errorf("the second start: exit status %d, %s", code, out)
	}
	if b, err := os.ReadFile(filepath.Join(s.dir, "data", ".gitignore")); string(b) != "*\n" {
		t.Errorf("data/.gitignore is %q, %v", b, err)
	}

	s.dir = t.TempDir()
	s.writeSingleNodeConfig(t, "")
	if err := os.Mkdir(filepath.Join(s.dir, "data"), 0o700); err != nil {
		t.Fatal(err)
	}
	if code, out := s.runInTerminal(greeted, "-config", "confman.json"); code != 0 {
		t.Errorf("in a project with a directory data: exit status %d, %s", code, out)
	}
	if fileExists(filepath.Join(s.dir, "data", ".gitignore")) || !fileExists(filepath.Join(s.dir, "data", "node1", ".gitignore")) {
		t.Error("in a project with a directory data, .gitignore is not in data/node1 alone")
	}
}

// writeSingleNodeConfig writes a configuration file for a single node that makes its own key.
func (s *shell) writeSingleNodeConfig(t *testing.T, more string) {
	t.Helper()
	api, raft := newCluster(t, 1).nodes[0].ports()
	writeFile(t, filepath.Join(s.dir, "confman.json"), fmt.Sprintf(`{
		"Cluster": {"Nodes": [{"Id": "node1", "Address": "127.0.0.1", "ApiPort": %d, "RaftPort": %d}]},
		%s
	}`, api, raft, more))
}

// newStandaloneNode returns a node without a configuration file in a directory of its own. Only one test at a time may have the usual ports.
func newStandaloneNode(t *testing.T) *node {
	t.Helper()
	lock, err := lockFile("alone", 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lock.Close() })
	dir := t.TempDir()
	n := &node{
		tb: t, id: "node1", cwd: dir, data: filepath.Join(dir, "data", "node1"),
		out: filepath.Join(dir, "out"), log: filepath.Join(dir, "log"),
	}
	c := &cluster{tb: t, dir: dir, nodes: []*node{n}, finished: true}
	t.Cleanup(c.cleanUp)
	return n
}

// startStandalone starts a node without a configuration file and finds out where it listens.
func (n *node) startStandalone() {
	n.tb.Helper()
	n.start()
	eventually(n.tb, waitTimeout, func() error {
		text, err := os.ReadFile(filepath.Join(n.data, "address"))
		if err != nil && !n.running() {
			n.tb.Fatalf("%v: %s", err, n.logOutput())
		}
		if err != nil {
			return err
		}
		n.url = strings.TrimSpace(string(text))
		return n.checkReady()
	})
}

// TestDefaultPortInUse: the first start of a server without a configuration file takes the next ports if one of the usual ones is taken, and keeps them. Commands in its
// directory find it there, and no other program that has the port later gets the API key.
func TestDefaultPortInUse(t *testing.T) {
	t.Parallel()
	n := newStandaloneNode(t)
	if ln, err := net.Listen("tcp", "127.0.0.1:5001"); err == nil { // otherwise it is taken already
		defer ln.Close()
	}
	n.startStandalone()
	first := n.url
	if first == "http://127.0.0.1:5000" || !strings.Contains(n.logOutput(), "a port is taken") {
		t.Errorf("the server is at %s, and says %s", first, n.logOutput())
	}
	if code, out, log := runNode(t, n.cwd, "set", "web", "A=1"); code != 0 || !strings.Contains(out, "1 changed") {
		t.Errorf("confman set ends with %d: %s%s", code, out, log)
	}
	if code, _, log := runNode(t, n.cwd); code != 1 || !strings.Contains(log, "in use by process") || !strings.Contains(log, "-h lists the commands") {
		t.Errorf("confman beside the server ends with %d: %s", code, log)
	}
	n.stop()
	n.startStandalone()
	if n.url != first {
		t.Errorf("the next start is at %s, and not at %s", n.url, first)
	}
	n.stop()

	// Another program has the port now.
	var asked atomic.Int64
	_, at, _ := strings.Cut(first, "://")
	ln, err := net.Listen("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	other := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) }))
	other.Listener.Close()
	other.Listener = ln
	other.Start()
	defer other.Close()
	if code, _, log := runNode(t, n.cwd, "get", "web"); code != 1 || !strings.Contains(log, "is not running") || asked.Load() > 0 {
		t.Errorf("without the server confman get ends with %d, and another program gets %d requests: %s", code, asked.Load(), log)
	}
	n.start()
	mustContain(t, n.waitForFailure(t), at, "address already in use")
}

// TestServerFlags: -data replaces DataPath, from the working directory. -log json makes every line of the log a JSON object. With Cluster.Listen a node
// listens there and nowhere else, and is named by its Address. It leaves no core dump, whatever the limit of who starts it.
func TestServerFlags(t *testing.T) {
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
	c := newCluster(t, 1, withConfig("Cluster", "Listen", host))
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
	if !strings.Contains(n.logOutput(), "chmod o-rwx "+c.config) {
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
	for line := range strings.Lines(n.logOutput()) {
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

// TestInvalidServerFlags: a mistake in the arguments is one line that names it.
func TestInvalidServerFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, alone := filepath.Join(dir, "sample.json"), filepath.Join(dir, "alone.json")
	writeFile(t, file, sampleConfig)
	writeFile(t, alone, regexp.MustCompile(`(?s),\s*\{"Id": "node2.*?\]`).ReplaceAllString(sampleConfig, "]"))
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
		_, err := parseServerArgs(strings.Fields(strings.ReplaceAll(m.args, "FILE", file)))
		if !errors.Is(err, errUsage) {
			t.Errorf("%s: the error is %v, want a mistake", m.args, err)
			continue
		}
		mustContain(t, err.Error(), m.want)
	}
	if _, err := parseServerArgs([]string{"-join", "-config", file}); err != nil {
		t.Errorf("-join with other nodes in the file: %v", err)
	}
}

// TestOneShotFlags: what the program prints when it is no node, and its exit status. A mistake is one line on standard error.
func TestOneShotFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "sample.json"), sampleConfig)
	writeFile(t, filepath.Join(dir, "mistaken.json"), strings.Replace(sampleConfig, "Storage", "Storag", 1))
	const strangers = `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "gitlab", "Url": "https://gitlab.com"}], `
	writeFile(t, filepath.Join(dir, "strangers.json"), strings.Replace(sampleConfig, `"Auth": {`, strangers, 1))
	writeFile(t, filepath.Join(dir, "tokens.json"), strings.Replace(sampleConfig, `"Auth": {`, strings.Replace(strangers, "gitlab.com", "gitlab.example.com", 1), 1))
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
			mustContain(t, stderr, `add "Bootstrap": "all"`, "before a rollback")
		} else if code == 0 && stderr != "" || code != 0 && !strings.HasSuffix(stderr, "\n") {
			t.Errorf("%s: standard error is %q", m.args, stderr)
		}
		mustContain(t, stderr)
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
	t.Parallel()
	seen := map[string]bool{}
	for range 2 {
		var b bytes.Buffer
		if err := keygen(&b, "key"); err != nil {
			t.Fatal(err)
		}
		key, line, _ := strings.Cut(b.String(), "\n")
		c, err := loadSampleConfig(t, `"Role": "admin"}`, `"Role": "admin"}, `+line)
		if err != nil || seen[key] {
			t.Fatalf("%s: %v", line, err)
		}
		who, err := newKeyRing(c.apiKeys(), nil).authenticate(&http.Request{Header: http.Header{"X-Api-Key": {key}}})
		if err != nil || who.principal != "who@where" || who.canSomewhere(admin) {
			t.Errorf("the new key is %+v, %v", who, err)
		}
		b.Reset()
		if err := keygen(&b, "secret"); err != nil {
			t.Fatal(err)
		}
		secret := strings.TrimSpace(b.String())
		if c, err = loadSampleConfig(t, `"NodeId"`, `"Secret": "`+secret+`", "NodeId"`); err != nil || len(c.secrets) != 1 || seen[secret] {
			t.Errorf("a printed secret: %v", err)
		}
		seen[key], seen[secret] = true, true
	}
}

// TestHealthDuringStartup: a node answers from the beginning that it lives, and that it is not ready, also if its state takes long to open.
func TestHealthDuringStartup(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	n := c.nodes[0]
	if err := os.MkdirAll(n.data, 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(n.data, "state.db"), "") // without it nobody asks how it was left
	mark := filepath.Join(n.data, "state.mark")
	if err := syscall.Mkfifo(mark, 0o600); err != nil { // the node reads it until somebody has written it
		t.Fatal(err)
	}
	n.start()

	eventually(t, waitTimeout, func() error {
		_, err := do("GET", n.url+"/health", "", "")
		return err
	})
	for _, m := range []struct {
		method, path string
		status       int
		says         string
	}{
		{"GET", "/health", 200, `"healthy"`},
		{"HEAD", "/health", 200, ""},
		{"GET", "/health/ready", 503, `"reason":"starting: `},
		{"GET", "/", 503, `"detail":"this node is starting: `},
		{"GET", "/api/v1/config/app/k", 503, `"detail":"this node is starting: `},
		{"PUT", "/api/v1/config/app/k", 503, `"outcome":"not-applied"`},
		{"GET", "/v1/kv/app/k", 503, "starting"},
	} {
		a, err := do(m.method, n.url+m.path, adminKey, "")
		if err != nil || a.status != m.status || !strings.Contains(string(a.body), m.says) {
			t.Errorf("%s %s: %+v, %v, want %d and %s", m.method, m.path, a, err, m.status, m.says)
		}
	}

	if err := os.WriteFile(mark, []byte(markerClean), 0o600); err != nil {
		t.Fatal(err)
	}
	c.waitReady()
	n.put(t, "app", "k", "v")
}

// TestProcessIOMetricsFilter: where a node may not know what it has read and written, the metrics do not say 0.
func TestProcessIOMetricsFilter(t *testing.T) {
	t.Parallel()
	const before = "# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total 1\n"
	const after = "process_open_fds 9\n"
	const unknown = "# HELP process_io_read_bytes_total\n# TYPE process_io_read_bytes_total gauge\nprocess_io_read_bytes_total 0\n"
	if got := processIOLines.ReplaceAllString(before+unknown+after, ""); got != before+after {
		t.Errorf("what is left is %q", got)
	}
}
