//go:build integration

// Tests at the size and time limits of the server and the CLI, which are slow by nature.

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// TestLargeNamespace copies into, deletes and restores namespaces that exceed the limits of one
// write.
func TestLargeNamespace(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).leader()
	n.put(t, "source", "added", "1")
	for _, tc := range []struct {
		ns                       string
		keys, keySize, valueSize int
	}{
		{"many-keys", maxChanges + 1, 6, 1},
		{"large-values", 17, 6, 1 << 20},
		{"long-keys", 4200, 512, 1},
	} {
		t.Run(tc.ns, func(t *testing.T) {
			s := newShell(t, adminKey, n)
			path := "/api/v1/config/" + tc.ns
			var lines strings.Builder
			for i := range tc.keys {
				fmt.Fprintf(&lines, "K%0*d=%s\n", tc.keySize-1, i, strings.Repeat("v", tc.valueSize))
				if lines.Len() >= 1<<20 || i%5000 == 0 || i == tc.keys-1 {
					if resp := n.request(t, "PATCH", path+"?raw", lines.String()); resp.status != 200 {
						t.Fatal(resp)
					}
					lines.Reset()
				}
			}
			full := fmt.Sprint(tc.ns, "@", n.lastEvent(t, tc.ns).Revision)
			if resp := n.request(t, "PATCH", path+"?from=source", ""); resp.status != 200 {
				t.Errorf("copying one key: got %v, want 200", resp)
			}
			if code, _, stderr := s.run("", "rm", tc.ns, "-y"); code != 0 {
				t.Fatalf("rm: exit status %d, %s", code, stderr)
			}
			if code, _, _ := s.run("", "undo", full); code != 1 || n.request(t, "GET", path, "").status != 404 {
				t.Errorf("undo without confirmation: exit status %d, want 1 and no change", code)
			}
			if code, _, stderr := s.run("", "undo", full, "-y"); code != 0 {
				t.Fatalf("undo: exit status %d, %s", code, stderr)
			}
			if diff := decodeDiff(t, n.request(t, "GET", path+"?diff="+full, "")); len(diff) > 0 {
				t.Errorf("%d keys differ after undo", len(diff))
			}
		})
	}
}

// threadTime returns the CPU time that f takes, which excludes waiting for a busy machine.
func threadTime(f func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var start, end unix.Timespec
	unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &start)
	f()
	unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &end)
	return time.Duration(end.Nano() - start.Nano())
}

// wantLinearEnvParsing compares the cost of a file with that of its 256 pieces. On any machine, the
// ratio is near 1 for a linear parser, and approaches 256 for a quadratic one.
func wantLinearEnvParsing(t *testing.T, file []byte) {
	t.Helper()
	var whole, pieces time.Duration
	for range 5 { // the garbage collector can charge one run for other tests
		whole = threadTime(func() { parseEnvFile(file, maxFileValues) })
		pieces = threadTime(func() {
			for piece := range slices.Chunk(file, len(file)/256) {
				parseEnvFile(piece, maxFileValues)
			}
		})
		if whole < 10*pieces {
			return
		}
	}
	t.Fatalf("%.20q: the file takes %v, and its pieces %v", file, whole, pieces)
}

// TestEnvFileLinearTime checks that parsing takes linear time and produces bounded output.
func TestEnvFileLinearTime(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	var distinct []byte
	for i := range 50_000 {
		distinct = fmt.Appendf(distinct, "A%05d=${A00000}\n", i)
	}
	wantLinearEnvParsing(t, distinct)

	for _, part := range []string{
		"A='\n", "A=\"\n", "A=\"\\\n", "A=''\"\n", "\ufeff", "A=\\\n", "x\n", "export A\n", "A='x' y\n", "A=$B\n",
		"a=\"'\"'\n", "A=\\\\\n", `\u`, "'\"\n=", "\r", "A=\\\nb", "A=1;",
	} {
		file := []byte(strings.Repeat(part, 1<<17))
		wantLinearEnvParsing(t, file)
		settings, notes, err := parseEnvFile(file, maxFileValues)
		hasLongError := err != nil && len(asProblem(err).detail) > 10_000
		if len(settings) > 2 || len(notes) > 51 || hasLongError {
			t.Errorf("%q: got %d settings, %d notes, error %.100v; want bounded output", part, len(settings), len(notes), err)
		}
	}
}

// TestLimits checks the configured size and connection limits on a follower.
func TestLimits(t *testing.T) {
	t.Parallel()
	const connections = 16
	c := startCluster(t, 3, stableLeader,
		withLimits("MaxValueBytes", maxValueBytes, "MaxBodyBytes", 8<<20, "MaxHeaderBytes", 8192, "MaxConnections", connections))
	n := c.followers()[0]

	t.Run("sizes", func(t *testing.T) {
		// Control characters are the worst case for the Raft log, at six bytes each. The second
		// audit event contains both the old and the new value.
		size := 1 << 20
		if os.Getenv("CONFMAN_LONG") != "" {
			size = maxValueBytes
		}
		large := strings.Repeat("\x01", size)
		for _, tc := range []struct {
			value          string
			header, status int
		}{{large, 10_000, 201}, {large[1:] + "x", 0, 200}, {strings.Repeat("x", maxValueBytes+1), 0, 413}} {
			resp, err := do("PUT", n.url+keyPath("sizes", "k")+"?raw", adminKey, tc.value, "X-Padding", strings.Repeat("x", tc.header))
			if err != nil || resp.status != tc.status {
				t.Errorf("%d-byte value, %d-byte header: got %.300v, %v; want %d", len(tc.value), tc.header, resp, err, tc.status)
			}
		}
		if resp := n.request(t, "GET", keyPath("sizes", "k")+"?raw", ""); string(resp.body) != large[1:]+"x" {
			t.Errorf("got %d bytes (%.100v), want the last value written", len(resp.body), resp)
		}
		got, err := exchange(n, clientAddr, "GET /health HTTP/1.1\r\nX-Padding: "+strings.Repeat("x", 13_000)) // net/http reads 4 KiB beyond the limit
		if err != nil || len(got) != 1 || got[0].status != http.StatusRequestHeaderFieldsTooLarge {
			t.Errorf("oversized headers: got %v, %v; want 431", got, err)
		}
	})

	t.Run("connections", func(t *testing.T) {
		transport.CloseIdleConnections()
		sendRequest := func() *rawConn {
			t.Helper()
			p := newRawConn(t, n)
			p.send("GET", "/health", "")
			return p
		}
		// Open connections until one gets no response because it is queued in the listen backlog.
		// How many that takes depends on what else is connected.
		open := []*rawConn{sendRequest()}
		if resp, err := open[0].response(); err != nil || resp.status != http.StatusOK {
			t.Fatalf("first connection: got %v, %v; want 200", resp, err)
		}
		for {
			p := sendRequest()
			p.conn.SetDeadline(time.Now().Add(500 * time.Millisecond))
			if _, err := p.response(); err != nil {
				p.conn.SetDeadline(time.Now().Add(waitTimeout))
				open[0].conn.Close()
				if resp, err := p.response(); err != nil || resp.status != http.StatusOK {
					t.Errorf("queued connection after another closed: got %v, %v; want 200", resp, err)
				}
				break
			}
			if open = append(open, p); len(open) > connections {
				t.Fatalf("got %d concurrent connections, want at most %d", len(open), connections)
			}
		}
		for _, p := range open {
			p.conn.Close()
		}
	})
}

// TestLongAuditLog checks that filtered listing and verification scan a long audit log to the end,
// across several read transactions. Trimming between two transactions must drop only the trimmed
// events.
func TestLongAuditLog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testLongAuditLog) // so that no transaction ends for lack of time
}

func testLongAuditLog(t *testing.T) {
	w := newTestStore(t, t.TempDir())
	first := setCommand("app", "first", "v")
	first.CorrelationID = "first"
	w.apply(first, setCommand("b", "k", "v"))
	for i := range 6 {
		w.apply(patchRange([]string{"app", "b"}[i%2], 0, maxEventsPerView/2, fmt.Sprint(i)), setCommand("app", "k", fmt.Sprint(i))) // revisions 3 to 14
	}
	s := newReadOnlyServer(w)
	for path, want := range map[string]string{
		"/api/v1/audit?correlationId=first":           "1-0",
		"/api/v1/audit/app?correlationId=first":       "1-0",
		"/api/v1/audit?correlationId=never":           "",
		"/api/v1/audit?key=k&limit=2":                 "14-0 12-0",
		"/api/v1/audit?key=k":                         "14-0 12-0 10-0 8-0 6-0 4-0 2-0",
		"/api/v1/audit?key=k&since=4":                 "14-0 12-0 10-0 8-0 6-0",
		"/api/v1/audit/b?key=k":                       "2-0",
		"/api/v1/audit/b?key=k&since=2":               "",
		"/api/v1/audit?correlationId=first&actor=ops": "",
	} {
		if got, _ := eventIDs(serveGet(t, s, path+"&stale")); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}

	// getWhileTrimming requests path and trims the audit log up to rev between the request's first
	// and second transaction.
	getWhileTrimming := func(path string, rev uint64) *httpResponse {
		calls := 0
		return serveGetContext(t, s, errHookContext{t.Context(), func() {
			calls++
			if calls == 1 {
				w.apply(w.trimCommand(rev))
			}
		}}, path+"&stale")
	}
	verifyBody := func(events int, first, last string) string {
		return fmt.Sprintf(`{"ok":true,"events":%d,"first":"%s","last":"%s","hash":"%x"}`+"\n", events, first, last, w.st.applied().Hash)
	}
	const eventsPerRound = maxEventsPerView/2 + 1
	if resp := serveGet(t, s, "/api/v1/verify?stale"); string(resp.body) != verifyBody(2+6*eventsPerRound, "1-0", "14-0") {
		t.Errorf("verify: %v", resp)
	}
	// The first transaction ends in the middle of revision 5.
	if resp := getWhileTrimming("/api/v1/verify?", 5); string(resp.body) != verifyBody(1+4*eventsPerRound+1, "6-0", "15-0") {
		t.Errorf("verify during a trim to 5: got %v, want events 6-0 to 15-0", resp)
	}
	// This time it ends in the middle of revision 9.
	if resp := getWhileTrimming("/api/v1/verify?from=6", 9); resp.slug() != "gone" {
		t.Errorf("verify from 6 during a trim to 9: got %v, want gone", resp)
	}
	// Listing runs newest first, so it ends in the middle of revision 11.
	if got, _ := eventIDs(getWhileTrimming("/api/v1/audit?key=k", 11)); got != "14-0 12-0" {
		t.Errorf("list during a trim to 11: got %q, want 14-0 12-0", got)
	}
}

// TestInputLimit checks that every command stops reading oversized input and names the limit.
func TestInputLimit(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	for name, size := range map[string]int64{"big.env": 32<<20 + 1, "full": 32 << 20, "byte": 1} {
		path := filepath.Join(s.dir, name)
		writeFile(t, path, "")
		if err := os.Truncate(path, size); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{
		"confman set input-limit <big.env",
		"confman set input-limit -f A=big.env",
		"confman set input-limit -f A=byte -f B=full",
		"confman apply big.env",
		`confman login "$CONFMAN_URL" <big.env`, // the same reader as -secret
		"CONFMAN_KEY= CONFMAN_KEY_FILE=big.env confman ls",
		"CONFMAN_CA=big.env confman ls",
		"CONFMAN_AGE_KEY_FILE=big.env confman -keygen age",
		"VISUAL='cp big.env' confman edit input-limit",
		"confman -check -config big.env",
	} {
		cmd := exec.Command("sh", "-c", strings.Replace(line, "confman", `"$0"`, 1), s.command().Path)
		cmd.Dir, cmd.Env = s.dir, append(s.command().Env, "XDG_CONFIG_HOME="+s.dir)
		out, err := cmd.CombinedOutput()
		if err == nil || !strings.Contains(string(out), "limit of 32 MiB") {
			t.Errorf("%s: %v, %.200q", line, err, out)
		}
	}
}

// TestMaxBytesPerWrite checks that a write that changes more than 16 MiB is rejected and leaves the
// node healthy. TestMaxChangesPerWrite covers the limit on the number of keys.
func TestMaxBytesPerWrite(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.leader()
	value, keys := strings.Repeat("x", 1<<20), map[string]any{}
	small := n.put(t, "much", "first", "1").Revision
	for i := range 20 {
		key := fmt.Sprint("k", i)
		if resp := n.request(t, "PUT", "/api/v1/config/much/"+key+"?raw", value); resp.status != 201 {
			t.Fatal(resp)
		}
		keys[key] = nil
	}
	deleteAll, err := json.Marshal(keys)
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ method, path, body string }{
		{"PATCH", "much", string(deleteAll)},
		{"PATCH", "much?dry-run", string(deleteAll)},
		{"PUT", fmt.Sprint("much?from=much@", small), ""},
		{"PUT", "much-2?from=much&dry-run", ""},
		{"PUT", "much-2?from=much", ""},
		{"PUT", "much?raw", "A=1"},
	} {
		if resp := n.request(t, tc.method, "/api/v1/config/"+tc.path, tc.body); resp.status != 413 || !strings.Contains(string(resp.body), "fewer keys at a time") {
			t.Errorf("%s %s: got %v, want 413", tc.method, tc.path, resp)
		}
	}
	if resp := n.request(t, "GET", "/api/v1/config/much?raw", ""); resp.status != 413 || !strings.Contains(string(resp.body), "to read it in pages") {
		t.Errorf("raw GET of a 20 MiB namespace: got %v, want 413", resp)
	}
	if resp := n.request(t, "PUT", "/api/v1/config/much-2?from=much&key=k1&key=k2", ""); resp.status != 200 {
		t.Errorf("write limited to two keys: got %v, want 200", resp)
	}
	if resp := n.request(t, "PUT", "/api/v1/config/much?from=much@0&key=k1&key=k2&revert=1s", ""); resp.status != 200 {
		t.Errorf("write limited to two keys: got %v, want 200", resp)
	}
	eventually(t, waitTimeout, func() error {
		if resp := n.request(t, "GET", "/api/v1/config/much/k2?consistent", ""); resp.status != 200 {
			return fmt.Errorf("k2 has not been reverted yet: %v", resp)
		}
		return nil
	})
	c.waitReady()
}

// TestRuleCompilerMemory checks the heap that cached rules retain. It is not parallel, because
// other tests would add to the heap.
func TestRuleCompilerMemory(t *testing.T) {
	heap := func() int64 {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	for _, tc := range []struct {
		name, text, value string
		rules             int
		limit             int64
	}{
		{"repeated class", `[\pL\pN ._-]{1,255}`, "Zoë 7", 20, 10 << 20},
		{"many classes", strings.Repeat(`\pL`, 200), strings.Repeat("é", 200), 40, 50 << 20},
	} {
		var compiler ruleCompiler
		before := heap()
		for i := range tc.rules {
			r := compiler.compile(fmt.Sprint(i, tc.text))
			if !r.allows(fmt.Sprint(i, tc.value)) || r.allows(fmt.Sprint(i, "!")) {
				t.Fatalf("%s: rule %d matches the wrong values", tc.name, i)
			}
			if i%5 != 4 {
				continue
			}
			if retained := heap() - before; retained > tc.limit {
				t.Errorf("%s: %d rules retain %d bytes, want at most %d", tc.name, i+1, retained, tc.limit)
				break
			}
		}
		runtime.KeepAlive(&compiler)
	}
}

func TestManyRecipientSequences(t *testing.T) {
	t.Parallel()
	testRecipientSequences(t, rounds(10, 100), 60)
}

// TestUnshareLargeStore checks that unshare finds secrets on every page of a search, and
// re-encrypts a namespace that exceeds the size of one request.
func TestUnshareLargeStore(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	ana := newIdentity(t)
	n.put(t, namesNamespace, "ana", ana.Recipient().String())
	n.put(t, namesNamespace, alwaysRecipient, s.newAgeKey("age.key")+" "+ana.Recipient().String())
	secrets := [][2]string{{"a", "TOKEN"}, {"z", "TOKEN"}}
	for i := range 16 {
		secrets = append(secrets, [2]string{"large", fmt.Sprint("KEY", i)})
	}
	for _, secret := range secrets {
		path := "/api/v1/config/" + secret[0] + "/" + secret[1] + "?seal&raw"
		if resp := n.request(t, "PUT", path, strings.Repeat("x", 600<<10)); resp.status != http.StatusCreated {
			t.Fatalf("PUT %s: got %v, want 201", path, resp)
		}
	}
	s.okWithStderr("rotate them", "", "unshare", "*", "ana", "-y")
	for _, secret := range secrets {
		if _, ok := openWith(ana, n.get(t, secret[0], secret[1]).Value); ok {
			t.Errorf("ana can still decrypt %s", secret)
		}
	}
}

// TestRedactLongHistory checks that the CLI continues until every batch is done, even if it
// loses the response to the first.
func TestRedactLongHistory(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	for i := range maxRedactEvents {
		n.put(t, "app", "k", fmt.Sprint("hunter", i))
	}
	n.put(t, "app", "k", "rotated")

	var lost atomic.Bool
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.api})
	proxy.ModifyResponse = func(resp *http.Response) error {
		if isMutatingRequest(resp.Request) && !lost.Swap(true) {
			resp.StatusCode = http.StatusGatewayTimeout
			resp.Header.Set("Retry-After", "1")
		}
		return nil
	}
	front := httptest.NewServer(proxy)
	defer front.Close()
	code, _, stderr := newShell(t, adminKey, &node{url: front.URL}).run("", "redact", "app", "k", "-y")
	if code != 0 || !strings.Contains(stderr, "outcome unknown") {
		t.Fatalf("got status %d, want 0 after an unknown outcome: %s", code, stderr)
	}
	redactions := 0
	for _, e := range n.auditLog(t, "app") {
		if strings.Contains(e.raw, "hunter") {
			t.Fatalf("event %s was not redacted", e.raw)
		}
		if e.Action == "audit.redact" {
			redactions++
		}
	}
	if redactions != 2 {
		t.Errorf("got %d redactions, want 2", redactions)
	}
}

// TestValueRoundTrip checks that any value survives set, get, run and sourcing by a shell.
func TestValueRoundTrip(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s, ns := newShell(t, adminKey, n), "client-values"
	args := []string{"set", ns, "-m", "one revision"}
	for i, v := range trickyValues {
		args = append(args, fmt.Sprintf("V%d=%s", i, v))
	}
	if got, want := s.mustRun(args...), fmt.Sprint(len(trickyValues), " changed, revision "); !strings.HasPrefix(got, want) {
		t.Errorf("set: got %q, want prefix %q", got, want)
	}
	if got := n.lastEvent(t, ns).Comment; got != "one revision" {
		t.Errorf("got comment %q, want the value of -m", got)
	}
	big := strings.Repeat("0123456789 '$x\n\\", 1<<16)[:1<<20]
	if code, _, stderr := s.run("BIG="+shellQuote(big)+"\n", "set", ns); code != 0 {
		t.Errorf("set of 1 MiB from standard input: %s", stderr)
	}
	if got := s.mustRun("get", ns, "BIG"); got != big {
		t.Errorf("got a different value of %d bytes, want the original %d", len(got), len(big))
	}
	s.mustFail(1, "BIG is too large", "run", ns, "--", "true")
	if code, _, stderr := s.run("", "set", ns, "BIG="+strings.Repeat("x", 100_000)); code != 0 {
		t.Error(stderr)
	}

	code, envFile, stderr := s.run("", "get", ns)
	if code != 0 || !isOneLineError("", stderr, "misread by dotenv (") {
		t.Errorf("get: got exit code %d, %q; want 0 and a warning about dotenv", code, stderr)
	}
	writeFile(t, filepath.Join(s.dir, "all.env"), envFile)
	for i, want := range trickyValues {
		name := fmt.Sprintf("V%d", i)
		if got := s.mustRun("get", ns, name); got != want {
			t.Errorf("get: got %q, want %q", got, want)
		}
		script := fmt.Sprintf(`printf '%%s|' "$%s"`, name)
		if got := s.mustRun("run", ns, "--", "sh", "-c", script); got != want+"|" {
			t.Errorf("run: got %q, want %q", got, want+"|")
		}
		cmd := exec.Command("sh", "-c", `. ./all.env; `+script)
		cmd.Dir = s.dir
		if got, err := cmd.CombinedOutput(); err != nil || string(got) != want+"|" {
			t.Errorf("sh: got %q, %v; want %q", got, err, want+"|")
		}
	}
	if fileExists(filepath.Join(s.dir, "broken")) {
		t.Error("a command in a value was executed")
	}
	if code, got, _ := s.run(envFile, "set", ns); code != 0 || got != "nothing to change\n" {
		t.Errorf("importing the output of get: got exit code %d, %q; want no change", code, got)
	}
}

// TestConsulLargeList checks that a list of several chunks is complete, and that a recursive delete
// is limited to maxChanges keys.
func TestConsulLargeList(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	n, ns := c.followers()[0], "consul-many"
	for i := range 3 {
		var b strings.Builder
		for j := range 4000 {
			fmt.Fprintf(&b, `,"k/%05d":"%d"`, i*4000+j, i)
		}
		if a := n.request(t, "PATCH", "/api/v1/config/"+ns, "{"+b.String()[1:]+"}"); a.status != 200 {
			t.Fatal(a)
		}
	}
	all := consulKeys(t, consulRequest(t, n, "GET", "kv/"+ns+"/?recurse", adminKey, ""))
	if len(all) != 12000 || all[0] != ns+"/k/00000=0" || all[11999] != ns+"/k/11999=2" {
		t.Errorf("got %d entries starting with %s, want 12000", len(all), all[0])
	}
	if a := consulRequest(t, n, "DELETE", "kv/"+ns+"/k?recurse", adminKey, ""); a.status != http.StatusRequestEntityTooLarge {
		t.Errorf("deleting 12,000 keys: got %v, want 413", a)
	}
	if a := consulRequest(t, n, "DELETE", "kv/"+ns+"/k/0?recurse", adminKey, ""); a.status != 200 {
		t.Errorf("deleting 10,000 keys: got %v, want 200", a)
	}
	if all := consulKeys(t, consulRequest(t, n, "GET", "kv/"+ns+"?recurse", adminKey, "")); len(all) != 2000 {
		t.Errorf("got %d remaining entries, want 2000", len(all))
	}
}

// TestForwardLimits checks that forwarding accepts whatever the leader accepts directly: headers of
// the maximum size and number, and many concurrent writes. A burst must not evict other handshakes on
// the leader's Raft port.
func TestForwardLimits(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	leader, followers := c.roles()
	follower := followers[0]
	isAccepted := func(n *node, lines int) (ok bool) {
		line := "a:" + strings.Repeat("x", 127) // 500 of these fill Limits.MaxHeaderBytes
		header := append(slices.Repeat([]string{line}, lines), "X-API-Key: "+adminKey)
		eventually(t, waitTimeout, func() error {
			r := &rawRequest{node: n, method: "PUT", target: keyPath("passed-on", n.id), header: header, body: []byte(`{"value":"v"}`)}
			resp, err := r.send()
			if err != nil {
				return err
			}
			if ok = resp.status/100 == 2; !ok && resp.status != http.StatusRequestHeaderFieldsTooLarge {
				return fmt.Errorf("PUT on %s: got %v, want success or 431", n.id, resp)
			}
			return nil
		})
		return ok
	}
	lines := 490
	for lines < 500 && isAccepted(leader, lines+1) {
		lines++
	}
	if lines == 490 || lines == 500 {
		t.Errorf("the leader accepts %d further header lines, want 500 lines in all", lines)
	}
	if !isAccepted(follower, lines) {
		t.Errorf("a follower refuses %d further header lines, which the leader accepts", lines)
	}
	_, before, err := follower.status()
	if err != nil {
		t.Fatal(err)
	}
	const clients = 2 * maxHandshakes
	failures := make(chan string, clients)
	var wg sync.WaitGroup
	for i := range clients {
		wg.Go(func() {
			start := time.Now()
			resp, err := do("PUT", follower.url+keyPath("passed-on", "k"), adminKey, fmt.Sprintf(`{"value":"%d"}`, i))
			if (err != nil || resp.status/100 != 2) && time.Since(start) < c.requestTimeout() {
				failures <- fmt.Sprint(resp, err)
			}
		})
	}
	wg.Wait()
	_, after, err := follower.status()
	if err != nil {
		t.Fatal(err)
	}
	if len(failures) > 0 && after.Term == before.Term { // an election can happen at any time
		t.Errorf("%d of %d concurrent writes failed; the first got %s", len(failures), clients, <-failures)
	}
}

// TestMaxChangesPerWrite checks that a write may change maxChanges keys, but no more.
func TestMaxChangesPerWrite(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	patch := func(keys int) string {
		var b strings.Builder
		for i := range keys {
			fmt.Fprintf(&b, `,"k%05d":%d`, i, i)
		}
		return "{" + b.String()[1:] + "}"
	}
	a := n.request(t, "PATCH", "/api/v1/config/many-keys", patch(maxChanges+1))
	if a.status != http.StatusRequestEntityTooLarge || !strings.Contains(string(a.body), "fewer keys at a time") {
		t.Errorf("%d keys: got %v, want 413", maxChanges+1, a)
	}
	if a := n.request(t, "GET", "/api/v1/config/many-keys?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("after the rejected write: got %v, want 404", a)
	}
	var done struct{ Revision, Changed uint64 }
	a = n.request(t, "PATCH", "/api/v1/config/many-keys", patch(maxChanges))
	if json.Unmarshal(a.body, &done) != nil || done.Changed != maxChanges {
		t.Fatalf("%d keys: got %v, want all changed", maxChanges, a)
	}
	for i, item := range n.listAll(t, "/api/v1/namespaces/many-keys/keys", url.Values{"limit": {"10000"}}) {
		if want := fmt.Sprintf(`"k%05d"`, i); string(item) != want {
			t.Fatalf("key %d is %s, want %s", i, item, want)
		}
	}
	events := n.auditLog(t, "many-keys")
	last := events[len(events)-1]
	if len(events) != maxChanges || last.ID != fmt.Sprintf("%d-%d", done.Revision, maxChanges-1) {
		t.Errorf("got %d events ending with %s, want %d of revision %d", len(events), last.ID, maxChanges, done.Revision)
	}
}

// TestLowOpenFileLimit checks that a node lowers its connection limit to reserve file descriptors,
// and that a client that never finishes its request cannot block shutdown.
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
		t.Errorf("want a warning about a limit of 550 connections, got log: %s", n.logOutput())
	}
	stalled := newRawConn(t, n)
	stalled.send("PUT", keyPath("app", "k"), "", "Expect", "100-continue", "Content-Length", "100")
	if resp, err := stalled.response(); err != nil || resp.status != http.StatusContinue {
		t.Fatalf("PUT with Expect: got %v, %v, want 100 Continue", resp, err)
	}
	for range 600 {
		newRawConn(t, n)
	}
	n.put(t, "app", "k", "beside 600 idle clients")
	n.stop()
	if !strings.Contains(n.logOutput(), "aborting open requests") {
		t.Errorf("want a warning about the aborted request, got log: %s", n.logOutput())
	}
}

// trickyValues are values that careless quoting would corrupt or execute.
var trickyValues = []string{
	"", " ", "two words", " both ends ", "it's", `say "hi"`, `back\slash\`, "$(touch broken)", "`touch broken`",
	"$HOME ${HOME}", "line\nfeed\n", "tab\there", "# no comment",
	"a=b=c", "ü€😀", "'", `"`, `\`, "\r\n", `'"$x\`,
}

// TestDocumentMemory sends ten large imports or exports at once, and bounds the node's peak memory.
func TestDocumentMemory(t *testing.T) {
	const path, limit = "/api/v1/config/web", 512 << 20
	list := func(item string, n int) string { return "[" + strings.Repeat(item+",", n-1) + item + "]" }
	lines := func(format string, n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, format, i)
		}
		return b.String()
	}
	array := list("1", 495_000)
	for _, tc := range []struct {
		name, query, body string
		stored            string // the value of each key, for a read
		keys              int
	}{
		{name: "too many values", query: "format=yaml", body: "a: " + list("1", 1_000_000)},
		{name: "yaml array", query: "format=yaml", body: "a: " + list("1", 545_000)},
		{name: "yaml mappings", query: "format=yaml", body: "a: " + list("{a}", 272_000)},
		{name: "yaml comments", query: "format=yaml", body: "a: 1\n" + strings.Repeat("#\n\n", 545_000)},
		{name: "yaml aliases", query: "format=yaml", body: `a: &a "` + strings.Repeat(`\0`, 16_000) + "\"\nb: " + list("*a", 1000)},
		{name: "json", query: "format=json", body: `{"a":` + list("1", 545_000) + "}"},
		{name: "toml array", query: "format=toml", body: "a=" + list("1", 545_000)},
		{name: "toml tables", query: "format=toml", body: lines("%d"+strings.Repeat(".a", 90)+"=1\n", 6000)},
		{name: "properties", query: "format=properties", body: strings.Repeat("a\n", 545_000)},
		{name: "env", body: lines("A%x=\n", 250_000)},
		{name: "export properties", query: "format=properties", stored: array, keys: 2},
		{name: "export long names", query: "format=properties", stored: `{"` + strings.Repeat("n", 50) + `":` + array + "}", keys: 2},
		{name: "export yaml", query: "format=yaml", stored: array, keys: 2},
		{name: "export env", query: "raw", stored: array, keys: 16},
	} {
		t.Run(tc.name, func(t *testing.T) {
			n := startCluster(t, 1).leader()
			for i := range tc.keys {
				if resp := n.request(t, "PUT", fmt.Sprintf("%s/k%d?raw&type=json", path, i), tc.stored); resp.status != 201 {
					t.Fatal(resp)
				}
			}
			method, query := "PATCH", "?raw&dry-run&"+tc.query
			if tc.keys > 0 {
				method, query = "GET", "?"+tc.query
			}
			statuses := make([]int, 10)
			var wg sync.WaitGroup
			for i := range statuses {
				wg.Go(func() {
					req, _ := http.NewRequest(method, n.url+path+query, strings.NewReader(tc.body))
					req.Header.Set("X-API-Key", adminKey)
					resp, err := http.DefaultClient.Do(req)
					if err != nil {
						t.Error(err)
						return
					}
					defer resp.Body.Close()
					io.Copy(io.Discard, resp.Body)
					statuses[i] = resp.StatusCode
				})
			}
			wg.Wait()
			served := slices.DeleteFunc(slices.Clone(statuses), func(status int) bool { return status == 503 })
			if len(served) == 0 || slices.ContainsFunc(served, func(status int) bool { return !slices.Contains([]int{200, 400, 413}, status) }) {
				t.Errorf("got statuses %v; want a result, or a 503 for those that waited too long", statuses)
			}

			status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.cmd.Process.Pid))
			_, field, _ := strings.Cut(string(status), "VmHWM:")
			var kib int
			fmt.Sscan(field, &kib)
			t.Logf("peak %d MiB, statuses %v", kib>>10, statuses)
			if err != nil || kib == 0 || kib<<10 > limit {
				t.Errorf("got a peak of %d MiB, %v; want at most %d", kib>>10, err, limit>>20)
			}
		})
	}
}

// Tests of "confman log" that wait for its timers or need a large audit log.

// TestForwarderWarnsOfHang checks that "confman log -f -state" reports a command that hangs.
func TestForwarderWarnsOfHang(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "forwarder-hang", "A", "1")
	s := newShell(t, adminKey, n)
	s.startForwarder("forwarder-hang", "-since", "0", "--", "sleep", "600")
	s.waitForText("stderr", "sleep is still running after 10s.*-timeout")
}

// TestAuthorScanLimit checks that a search for an author ends its page early, and misses nothing.
func TestAuthorScanLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testAuthorScanLimit) // so that no page ends for lack of time
}

func testAuthorScanLimit(t *testing.T) {
	ts := newTestStore(t, t.TempDir())
	var want []string
	for i := range maxAuthorScanBytes>>20 + 2 {
		rare := setCommand("web", "a", fmt.Sprint(i))
		rare.Actor = `"Ána"`
		results := ts.apply(setCommand("web", fmt.Sprint(i), strings.Repeat("v", 1<<20)), rare)
		want = slices.Insert(want, 0, fmt.Sprint(results[1].rev, "-0"))
	}
	got, pages := listEventIDs(t, newReadOnlyServer(ts), "/api/v1/audit?stale&by=%22%C3%A1N")
	if !slices.Equal(got, want) || pages != 2 {
		t.Errorf("got %v on %d pages, want %v on 2", got, pages, want)
	}
}
