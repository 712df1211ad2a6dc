// Tests of the server's flags, startup and shutdown.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// repeatSignal sends a signal again, as "timeout" and "npm run" do, unless the machine is so slow that
// it could count as a second one.
func repeatSignal(p *os.Process, sig syscall.Signal, firstSentAt time.Time) {
	if time.Since(firstSentAt) < signalRepeatWindow/2 {
		p.Signal(sig)
	}
}

// TestShutdownDrainsWrites checks that SIGTERM, even if it arrives twice, lets writes in flight finish
// and rejects new ones.
func TestShutdownDrainsWrites(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n, body := c.nodes[0], `{"value":"open"}`
	inFlight := newRawConn(t, n)
	inFlight.send("PUT", keyPath("app", "k"), "", "Expect", "100-continue", "Content-Length", strconv.Itoa(len(body)))
	if resp, err := inFlight.response(); err != nil || resp.status != http.StatusContinue {
		t.Fatalf("PUT with Expect: got %v, %v, want 100 Continue", resp, err)
	}
	sentAt := time.Now()
	n.signal(syscall.SIGTERM)
	eventually(t, waitTimeout, func() error {
		code, st, err := n.status()
		if err == nil && (code != http.StatusServiceUnavailable || st.Reason != "shutting down") {
			err = fmt.Errorf("readiness during shutdown: got %d %+v, want 503", code, st)
		}
		return err
	})
	repeatSignal(n.cmd.Process, syscall.SIGTERM, sentAt)
	for _, method := range []string{"PUT", "DELETE"} {
		resp, err := do(method, n.url+keyPath("app", "new"), adminKey, `{"value":"late"}`)
		if err != nil {
			t.Fatal(err)
		}
		if resp.slug() != "unavailable" || !strings.Contains(string(resp.body), `"outcome":"not-applied"`) || resp.header.Get("Retry-After") == "" {
			t.Errorf("%s: got %v %v, want 503 unavailable, not-applied, Retry-After", method, resp, resp.header)
		}
	}
	inFlight.write(body)
	if resp, err := inFlight.response(); err != nil || resp.status != http.StatusCreated {
		t.Errorf("write in flight: got %v, %v, want 201", resp, err)
	}
	n.waitForExit()
	n.start()
	c.waitReady()
	if got := n.get(t, "app", "k").Value; got != "open" {
		t.Errorf("after restart: got %q, want the value written during shutdown", got)
	}
}

// TestShutdownServesAcceptedConnections checks that a node responds on connections that it has
// accepted, even if the request arrives after the listener has closed.
func TestShutdownServesAcceptedConnections(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "k", "v")
	var clients []*rawConn
	for range 10 {
		clients = append(clients, newRawConn(t, n))
	}
	if onMacOS { // only Linux drains the accept queue, so wait until a later connection is served
		last := newRawConn(t, n)
		last.send("GET", "/health", "")
		if _, err := last.response(); err != nil {
			t.Fatal(err)
		}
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
		return fmt.Errorf("dial: got %v, want connection refused", err)
	})
	for i, client := range clients {
		method, want := "GET", http.StatusOK
		if i%2 == 0 {
			method, want = "PUT", http.StatusServiceUnavailable
		}
		client.send(method, keyPath("app", "k"), `{"value":"late"}`)
		resp, err := client.response()
		if err != nil || resp.status != want {
			t.Errorf("%s: got %v, %v, want %d", method, resp, err, want)
		}
	}
	n.waitForExit()
}

// TestConfirmStart checks that a bare "confman" on a terminal prompts once before it creates a
// second server. It also checks that Git ignores the new data, but not an existing ./data.
func TestConfirmStart(t *testing.T) {
	t.Parallel()
	n := newStandaloneNode(t) // holds the lock on the default ports
	s := newHomeShell(t)
	s.dir = n.cwd
	existing := fmt.Sprintf("http://127.0.0.1:%d", freePort(t))
	s.env = append(s.env, "CI=", "CONFMAN_URL="+existing+"/#key="+adminKey)
	prompt := "the server at " + existing
	reply := func(typed string) func(string) string {
		return func(output string) string {
			if strings.HasSuffix(output, "[y/n] ") {
				return typed
			}
			return ""
		}
	}
	for _, typed := range []string{"n\n", "\x03"} {
		code, out := s.runInTerminal(reply(typed))
		if code != 1 || !strings.Contains(out, prompt+".") || !strings.Contains(out, "not started") || fileExists(filepath.Join(s.dir, "data")) {
			t.Errorf("after typing %q: got status %d, want 1, the prompt and no data directory: %s", typed, code, out)
		}
	}

	// Stop the server with Ctrl-C once it has printed its welcome message.
	interrupt := func(output string) string {
		if regexp.MustCompile(`(?m)^(curl|run ".* -h" to list the commands)`).MatchString(output) {
			return "\x03"
		}
		return ""
	}
	confirmed := false
	code, out := s.runInTerminal(func(output string) string {
		if !confirmed && strings.HasSuffix(output, "[y/n] ") {
			confirmed = true
			s.ptmx.WriteString("y\n")
		}
		return interrupt(output)
	})
	if code != 0 || !strings.Contains(out, "/#key=cm_") {
		t.Errorf("after confirming: got status %d, want 0 and a sign-in link: %s", code, out)
	}
	if code, out := s.runInTerminal(interrupt); code != 0 || strings.Contains(out, prompt) {
		t.Errorf("second start: got status %d, want 0 and no prompt: %s", code, out)
	}
	if b, err := os.ReadFile(filepath.Join(s.dir, "data", ".gitignore")); string(b) != "*\n" {
		t.Errorf("data/.gitignore: got %q, %v, want a wildcard", b, err)
	}

	s.dir = t.TempDir()
	s.writeSingleNodeConfig(t, "")
	if err := os.Mkdir(filepath.Join(s.dir, "data"), 0o700); err != nil {
		t.Fatal(err)
	}
	if code, out := s.runInTerminal(interrupt, "-config", "confman.json"); code != 0 {
		t.Errorf("with an existing ./data: got status %d, want 0: %s", code, out)
	}
	if fileExists(filepath.Join(s.dir, "data", ".gitignore")) || !fileExists(filepath.Join(s.dir, "data", "node1", ".gitignore")) {
		t.Error("with an existing ./data: want .gitignore only in data/node1")
	}
}

// writeSingleNodeConfig writes confman.json for a single node that generates its own admin key.
// extra holds additional top-level fields.
func (s *shell) writeSingleNodeConfig(t *testing.T, extra string) {
	t.Helper()
	api, raft := newCluster(t, 1).nodes[0].ports()
	writeFile(t, filepath.Join(s.dir, "confman.json"), fmt.Sprintf(`{
		"Cluster": {"Nodes": [{"Id": "node1", "Address": "127.0.0.1", "ApiPort": %d, "RaftPort": %d}]},
		%s
	}`, api, raft, extra))
}

// newStandaloneNode returns a node that runs without a configuration file in its own directory. It
// holds a lock, because only one test at a time can use the default ports.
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

// startStandalone starts a node from newStandaloneNode and discovers its URL.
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

// TestDefaultPortInUse checks that a standalone node moves to free ports on its first start and
// keeps them. Commands in its directory must find it, and must not send the admin key to another
// process that takes over the port.
func TestDefaultPortInUse(t *testing.T) {
	t.Parallel()
	n := newStandaloneNode(t)
	if ln, err := net.Listen("tcp", "127.0.0.1:5001"); err == nil { // on error, it is already in use
		defer ln.Close()
	}
	n.startStandalone()
	first := n.url
	if first == "http://127.0.0.1:5000" || !strings.Contains(n.logOutput(), "port in use") {
		t.Errorf("got URL %s, want another port and a log message: %s", first, n.logOutput())
	}
	if code, out, log := runNode(t, n.cwd, "set", "web", "A=1"); code != 0 || !strings.Contains(out, "1 changed") {
		t.Errorf("confman set: got status %d, want 0: %s%s", code, out, log)
	}
	if code, _, log := runNode(t, n.cwd); code != 1 || !strings.Contains(log, "in use by process") || !strings.Contains(log, "to list the commands") {
		t.Errorf("second server: got status %d, want 1 and a hint: %s", code, log)
	}
	n.stop()
	n.startStandalone()
	if n.url != first {
		t.Errorf("after restart: got URL %s, want %s", n.url, first)
	}
	n.stop()

	// Another process takes over the port.
	var requests atomic.Int64
	_, addr, _ := strings.Cut(first, "://")
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	other := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	other.Listener.Close()
	other.Listener = ln
	other.Start()
	defer other.Close()
	if code, _, log := runNode(t, n.cwd, "get", "web"); code != 1 || !strings.Contains(log, "is not running") || requests.Load() > 0 {
		t.Errorf("confman get: got status %d and %d requests to the other process, want 1 and 0: %s", code, requests.Load(), log)
	}
	n.start()
	mustContain(t, n.waitForFailure(t), addr, "address already in use")
}

// TestServerFlags checks that -data overrides DataPath relative to the working directory, that
// every log line honors -log json, and that a node binds only Cluster.Listen but advertises its
// Address. Core dumps must be disabled whatever limit the node inherits.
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
	host := "127.0.0.2" // a Linux container may lack IPv6
	if onMacOS {
		host = "::1"
	}
	prefix := net.JoinHostPort(host, "")
	c := newCluster(t, 1, withConfig("Cluster", "Listen", host))
	n := c.nodes[0]
	address := n.url
	for _, addr := range []*string{&n.url, &n.api, &n.raft} {
		*addr = strings.Replace(*addr, "127.0.0.1:", prefix, 1)
	}
	n.args = append(n.args, "-data", "elsewhere", "-log", "json")
	n.data = filepath.Join(c.dir, "elsewhere", n.id)
	if err := os.Chmod(c.config, 0o644); err != nil {
		t.Fatal(err)
	}
	c.start()
	n.put(t, "app", "k", "v")
	if !strings.Contains(n.logOutput(), "chmod o-rwx "+c.config) {
		t.Error("no warning about the world-readable configuration file")
	}
	if _, st, err := n.status(); err != nil || st.Leader != address {
		t.Errorf("got leader %q (%v), want %q", st.Leader, err, address)
	}
	for _, addr := range []string{n.api, n.raft} {
		unbound := strings.Replace(addr, prefix, "127.0.0.1:", 1)
		if conn, err := net.Dial("tcp", unbound); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("with Listen %s, dial %s: got %v, want connection refused", host, unbound, err)
			if err == nil {
				conn.Close()
			}
		}
	}
	logged := completeLines(n.logOutput())
	for line := range strings.Lines(logged) {
		var doc map[string]any
		if err := json.Unmarshal([]byte(line), &doc); err != nil || doc["node"] != n.id || doc["msg"] == "" {
			t.Errorf("%v: got log line %q, want JSON with node and msg", err, line)
		}
	}
	if _, err := os.Stat(filepath.Join(n.data, "state.db")); err != nil {
		t.Error(err)
	}
	if onMacOS {
		return // it does not reveal the limits of another process
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", n.cmd.Process.Pid))
	if err != nil || !regexp.MustCompile(`(?m)^Max core file size +0 +0 `).Match(text) {
		t.Errorf("got limits %s (%v), want a core file size of 0", text, err)
	}
}

// TestInvalidServerFlags checks that each usage error is one line that names the bad argument.
func TestInvalidServerFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, single := filepath.Join(dir, "sample.json"), filepath.Join(dir, "alone.json")
	writeFile(t, file, sampleConfig)
	writeFile(t, single, regexp.MustCompile(`(?s),\s*\{"Id": "node2.*?\]`).ReplaceAllString(sampleConfig, "]"))
	for _, tc := range []struct{ args, want string }{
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
		{"-check", "-check requires -config"},
		{"-join", "-join requires -config"},
		{"-join -config " + single, "Cluster.Nodes: lists only this node"},
		{"-join -config FILE -restore backup", "-restore"},
	} {
		_, err := parseServerArgs(strings.Fields(strings.ReplaceAll(tc.args, "FILE", file)))
		if !errors.Is(err, errUsage) {
			t.Errorf("%s: got %v, want a usage error", tc.args, err)
			continue
		}
		mustContain(t, err.Error(), tc.want)
	}
	if _, err := parseServerArgs([]string{"-join", "-config", file}); err != nil {
		t.Errorf("-join with other nodes in the file: %v", err)
	}
}

// TestInheritedVariables checks that tests, and so their child processes, do not see a developer's
// servers, credentials and proxies.
func TestInheritedVariables(t *testing.T) {
	t.Parallel()
	const value = "from-the-developer"
	if os.Getenv("TEST_INHERITS") != "" {
		for _, variable := range os.Environ() {
			if name, ok := strings.CutSuffix(variable, "="+value); ok {
				t.Errorf("%s is inherited", name)
			}
		}
		if os.Getenv("CONFMAN_SEED") != "7" {
			t.Error("CONFMAN_SEED is not inherited")
		}
		return
	}

	names := strings.Fields(`HTTP_PROXY https_proxy ALL_PROXY no_proxy CREDENTIALS_DIRECTORY NOTIFY_SOCKET CONSUL_HTTP_ADDR PGHOST`)
	names = append(names, found(sources(t, false), `Getenv\("((?:CONFMAN|ACTIONS|GITHUB|KUBERNETES)_\w+)"\)`)...)
	cmd := exec.Command(executable(t), "-test.run=^"+t.Name()+"$", "-test.parallel=1")
	cmd.Env = append(os.Environ(), "TEST_INHERITS=1", "CONFMAN_SEED=7")
	for _, name := range names {
		if name != "CONFMAN_DEBUG" {
			cmd.Env = append(cmd.Env, name+"="+value)
		}
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// TestOneShotFlags checks the output and exit status of invocations that do not start a node.
func TestOneShotFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "sample.json"), sampleConfig)
	writeFile(t, filepath.Join(dir, "invalid.json"), strings.Replace(sampleConfig, "Storage", "Storag", 1))
	const publicIssuer = `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "gitlab", "Url": "https://gitlab.com"}], `
	writeFile(t, filepath.Join(dir, "public-issuer.json"), strings.Replace(sampleConfig, `"Auth": {`, publicIssuer, 1))
	privateIssuer := strings.Replace(publicIssuer, "gitlab.com", "gitlab.example.com", 1)
	writeFile(t, filepath.Join(dir, "tokens.json"), strings.Replace(sampleConfig, `"Auth": {`, privateIssuer, 1))
	for _, tc := range []struct {
		args   string
		code   int
		stdout string // a regular expression
	}{
		{"-version", 0, fmt.Sprintf(`confman \S+ %s %s/%s\n`, regexp.QuoteMeta(runtime.Version()), runtime.GOOS, runtime.GOARCH)},
		{"-check -config sample.json", 0, `sample\.json is valid for node node1\n`},
		{"-check -config sample.json -node node3", 0, `sample\.json is valid for node node3\n`},
		{"-check -config invalid.json", 2, ``},
		{"-config invalid.json", 2, ``},
		{"-check -config public-issuer.json", 2, ``},
		{"-config public-issuer.json", 2, ``},
		{"-check -config tokens.json", 0, `tokens\.json is valid for node node1\ntokens must have the audience https://confman\.example\.com\n`},
		{"-port 80", 2, ``},
		{"-keygen", 0, `cm_[A-Za-z0-9_-]{43}\n\{"Key": "sha256:[0-9a-f]{64}", .*\}\n`},
		{"-keygen secret", 0, `[A-Za-z0-9+/]{43}=\n`},
	} {
		code, stdout, stderr := runNode(t, dir, strings.Fields(tc.args)...)
		if code != tc.code || !regexp.MustCompile("^"+tc.stdout+"$").MatchString(stdout) {
			t.Errorf("%s: got status %d and %q, want %d and %q", tc.args, code, stdout, tc.code, tc.stdout)
		}
		isNoisy := code == 0 && stderr != ""
		lacksErrorLine := code != 0 && !strings.HasSuffix(stderr, "\n")
		if isNoisy || lacksErrorLine {
			t.Errorf("%s: unexpected stderr %q", tc.args, stderr)
		}
		mustContain(t, stderr)
	}
	code, stdout, stderr := runNode(t, dir, "-help")
	if code != 0 || stderr != "" {
		t.Errorf("-help: got status %d and stderr %q, want 0 and none", code, stderr)
	}
	for _, flag := range strings.Fields("-config -node -data -log -join -restore -keygen -version -check") {
		if !strings.Contains(stdout, "\n  "+flag+" ") && !strings.Contains(stdout, "\n  "+flag+"\n") {
			t.Errorf("-help does not list %s: %s", flag, stdout)
		}
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) != 6 { // four configurations, and the output of runNode
		t.Errorf("got files %v (%v), want no new ones", files, err)
	}
}

// TestKeygen checks that generated API keys and secrets are unique and work in a configuration
// file.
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
		caller, err := newTestRing(c.apiKeys()).authenticate(&http.Request{Header: http.Header{"X-Api-Key": {key}}})
		if err != nil || caller.principal != "who@where" || caller.canSomewhere(roleAdmin) {
			t.Errorf("authenticate: got %+v, %v, want the reader who@where", caller, err)
		}
		b.Reset()
		if err := keygen(&b, "secret"); err != nil {
			t.Fatal(err)
		}
		secret := strings.TrimSpace(b.String())
		if c, err = loadSampleConfig(t, `"NodeId"`, `"Secret": "`+secret+`", "NodeId"`); err != nil || len(c.secrets) != 1 || seen[secret] {
			t.Errorf("load generated secret: got %v, want one new secret", err)
		}
		seen[key], seen[secret] = true, true
	}
}

// TestHealthDuringStartup checks that a node is live but not ready while it opens its store.
func TestHealthDuringStartup(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	n := c.nodes[0]
	if err := os.MkdirAll(n.data, 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(n.data, "state.db"), "") // state.mark is read only if this exists
	mark := filepath.Join(n.data, "state.mark")
	if err := syscall.Mkfifo(mark, 0o600); err != nil { // blocks the node until the test writes to it
		t.Fatal(err)
	}
	n.start()

	eventually(t, waitTimeout, func() error {
		_, err := do("GET", n.url+"/health", "", "")
		return err
	})
	for _, tc := range []struct {
		method, path string
		status       int
		want         string
	}{
		{"GET", "/health", 200, `"healthy"`},
		{"HEAD", "/health", 200, ""},
		{"GET", "/health/ready", 503, `"reason":"starting: `},
		{"GET", "/", 503, `"detail":"this node is starting: `},
		{"GET", "/api/v1/config/app/k", 503, `"detail":"this node is starting: `},
		{"PUT", "/api/v1/config/app/k", 503, `"outcome":"not-applied"`},
		{"GET", "/v1/kv/app/k", 503, "starting"},
	} {
		resp, err := do(tc.method, n.url+tc.path, adminKey, "")
		if err != nil || resp.status != tc.status || !strings.Contains(string(resp.body), tc.want) {
			t.Errorf("%s %s: got %+v, %v, want %d and %s", tc.method, tc.path, resp, err, tc.status, tc.want)
		}
	}

	if err := os.WriteFile(mark, []byte(markerClean), 0o600); err != nil {
		t.Fatal(err)
	}
	c.waitReady()
	n.put(t, "app", "k", "v")
}

// TestProcessIOMetricsFilter checks that only the I/O metrics are removed when they are
// unavailable.
func TestProcessIOMetricsFilter(t *testing.T) {
	t.Parallel()
	const before = "# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total 1\n"
	const after = "process_open_fds 9\n"
	const unknown = "# HELP process_io_read_bytes_total\n# TYPE process_io_read_bytes_total gauge\nprocess_io_read_bytes_total 0\n"
	if got := processIOLines.ReplaceAllString(before+unknown+after, ""); got != before+after {
		t.Errorf("got %q, want %q", got, before+after)
	}
}
