//go:build integration

// Tests at the size and time limits of the server and the CLI, which are slow by nature.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"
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
					if a := n.request(t, "PATCH", path+"?raw", lines.String()); a.status != 200 {
						t.Fatal(a)
					}
					lines.Reset()
				}
			}
			full := fmt.Sprint(tc.ns, "@", n.lastEvent(t, tc.ns).Revision)
			if a := n.request(t, "PATCH", path+"?from=source", ""); a.status != 200 {
				t.Errorf("copy of one key: %v", a)
			}
			if code, _, log := s.run("", "rm", tc.ns, "-y"); code != 0 {
				t.Fatalf("rm: exit status %d, %s", code, log)
			}
			if code, _, _ := s.run("", "undo", full); code != 1 || n.request(t, "GET", path, "").status != 404 {
				t.Errorf("undo without confirmation: exit status %d, want 1 and no change", code)
			}
			if code, _, log := s.run("", "undo", full, "-y"); code != 0 {
				t.Fatalf("undo: exit status %d, %s", code, log)
			}
			if left := decodeDiff(t, n.request(t, "GET", path+"?diff="+full, "")); len(left) > 0 {
				t.Errorf("%d keys differ after undo", len(left))
			}
		})
	}
}

// TestEnvFileLong: the time to read a file grows with its length and no faster. Otherwise one of these takes many minutes.
func TestEnvFileLong(t *testing.T) {
	t.Parallel()
	for _, part := range []string{
		"A='\n", "A=\"\n", "A=\"\\\n", "A=''\"\n", "\ufeff", "A=\\\n", "x\n", "export A\n", "A='x' y\n", "A=$B\n", "a=\"'\"'\n", "A=\\\\\n", `\u`, "'\"\n=", "\r", "A=\\\nb", "A=1;",
	} {
		settings, notes, err := parseEnvFile([]byte(strings.Repeat(part, 1<<20/len(part))))
		if len(settings) > 2 || len(notes) > 51 || err != nil && len(asProblem(err).detail) > 10_000 {
			t.Errorf("%q gives %d settings, %d notes and a long error: %.100v", part, len(settings), len(notes), err)
		}
	}
}

// TestLimits sets limits and goes up to them, on a follower.
func TestLimits(t *testing.T) {
	t.Parallel()
	const connections = 16
	c := startCluster(t, 3, stableLeader, withLimits("MaxValueBytes", maxValueBytes, "MaxBodyBytes", 8<<20, "MaxHeaderBytes", 8192, "MaxConnections", connections))
	n := c.followers()[0]

	t.Run("sizes", func(t *testing.T) {
		// Nothing is larger in raft's log than a control character, which is written as six bytes. The second event holds both values.
		size := 1 << 20
		if os.Getenv("CONFMAN_LONG") != "" {
			size = maxValueBytes
		}
		large := strings.Repeat("\x01", size)
		for _, m := range []struct {
			value          string
			header, status int
		}{{large, 10_000, 201}, {large[1:] + "x", 0, 200}, {strings.Repeat("x", maxValueBytes+1), 0, 413}} {
			a, err := do("PUT", n.url+keyPath("sizes", "k")+"?raw", adminKey, m.value, "X-Padding", strings.Repeat("x", m.header))
			if err != nil || a.status != m.status {
				t.Errorf("a value of %d bytes, a header of %d: %.300v, %v, want %d", len(m.value), m.header, a, err, m.status)
			}
		}
		if a := n.request(t, "GET", keyPath("sizes", "k")+"?raw", ""); string(a.body) != large[1:]+"x" {
			t.Errorf("%d bytes came back: %.100v", len(a.body), a)
		}
		got, err := exchange(n, clientAddr, "GET /health HTTP/1.1\r\nX-Padding: "+strings.Repeat("x", 13_000)) // net/http reads 4 KiB beyond the limit
		if err != nil || len(got) != 1 || got[0].status != http.StatusRequestHeaderFieldsTooLarge {
			t.Errorf("a head that is too large: %v, %v", got, err)
		}
	})

	t.Run("connections", func(t *testing.T) {
		transport.CloseIdleConnections()
		ask := func() *rawConn {
			t.Helper()
			p := newRawConn(t, n)
			p.send("GET", "/health", "")
			return p
		}
		// They stay open. How many there is room for depends on what else is open. A connection that there is no room for waits in the kernel.
		open := []*rawConn{ask()}
		if a, err := open[0].response(); err != nil || a.status != http.StatusOK {
			t.Fatalf("%v, %v", a, err)
		}
		for {
			p := ask()
			p.conn.SetDeadline(time.Now().Add(500 * time.Millisecond))
			if _, err := p.response(); err != nil {
				p.conn.SetDeadline(time.Now().Add(waitTimeout))
				open[0].conn.Close()
				if a, err := p.response(); err != nil || a.status != http.StatusOK {
					t.Errorf("a connection that waits when another one leaves: %v, %v", a, err)
				}
				break
			}
			if open = append(open, p); len(open) > connections {
				t.Fatalf("%d connections are answered at once, want at most %d", len(open), connections)
			}
		}
		for _, p := range open {
			p.conn.Close()
		}
	})
}

func (c steppedContext) Err() error {
	c.asked()
	return c.Context.Err()
}

// TestLongTrail: lists with a filter and verifications look at a long trail to its end, in several views. What is trimmed between
// two of them is missing, and nothing else is.
func TestLongTrail(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	first := setCommand("app", "first", "v")
	first.CorrelationID = "first"
	w.apply(first, setCommand("b", "k", "v"))
	for i := range 6 {
		w.apply(patchRange([]string{"app", "b"}[i%2], 0, maxEventsPerView/2, fmt.Sprint(i)), setCommand("app", "k", fmt.Sprint(i))) // 3 to 14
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
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}

	// trimmed reads while the trail is trimmed up to a revision, between the first view and the second.
	trimmed := func(path string, rev uint64) *httpResponse {
		asked := 0
		return serveGetContext(t, s, steppedContext{t.Context(), func() {
			if asked++; asked == 1 {
				w.apply(w.trimCommand(rev))
			}
		}}, path+"&stale")
	}
	verified := func(events int, first, last string) string {
		return fmt.Sprintf(`{"ok":true,"events":%d,"first":"%s","last":"%s","hash":"%x"}`+"\n", events, first, last, w.st.applied().Hash)
	}
	const each = maxEventsPerView/2 + 1
	if a := serveGet(t, s, "/api/v1/verify?stale"); string(a.body) != verified(2+6*each, "1-0", "14-0") {
		t.Errorf("verify: %v", a)
	}
	// The first view came to the middle of revision 5.
	if a := trimmed("/api/v1/verify?", 5); string(a.body) != verified(1+4*each+1, "6-0", "15-0") {
		t.Errorf("verify, trimmed up to 5 meanwhile: %v", a)
	}
	// Now it comes to the middle of revision 9.
	if a := trimmed("/api/v1/verify?from=6", 9); a.slug() != "gone" {
		t.Errorf("verify from 6, trimmed up to 9 meanwhile: %v", a)
	}
	// A list goes the other way, to the middle of revision 11.
	if got, _ := eventIDs(trimmed("/api/v1/audit?key=k", 11)); got != "14-0 12-0" {
		t.Errorf("a list, trimmed up to 11 meanwhile: %s", got)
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

// TestTooMuch: one write changes at most 16 MiB. More is refused, and the nodes go on. TestMaxChangesPerWrite has the number of keys.
func TestTooMuch(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.leader()
	value, keys := strings.Repeat("x", 1<<20), map[string]any{}
	for i := range 20 {
		key := fmt.Sprint("k", i)
		if a := n.request(t, "PUT", "/api/v1/config/much/"+key+"?raw", value); a.status != 201 {
			t.Fatal(a)
		}
		keys[key] = nil
	}
	all, err := json.Marshal(keys)
	if err != nil {
		t.Fatal(err)
	}
	for _, q := range []struct{ method, path, body string }{
		{"PATCH", "much", string(all)},
		{"PATCH", "much?dry-run", string(all)},
		{"PUT", "much?from=much@0", ""},
		{"PUT", "much-2?from=much&dry-run", ""},
		{"PUT", "much-2?from=much", ""},
		{"PUT", "much?raw", "A=1"},
	} {
		if a := n.request(t, q.method, "/api/v1/config/"+q.path, q.body); a.status != 413 || !strings.Contains(string(a.body), "fewer keys at a time") {
			t.Errorf("%s %s: %v", q.method, q.path, a)
		}
	}
	if a := n.request(t, "GET", "/api/v1/config/much?raw", ""); a.status != 413 || !strings.Contains(string(a.body), "to read it in pages") {
		t.Errorf("a namespace of 20 MiB as text: %v", a)
	}
	if a := n.request(t, "PUT", "/api/v1/config/much-2?from=much&key=k1&key=k2", ""); a.status != 200 {
		t.Errorf("two keys of the same: %v", a)
	}
	if a := n.request(t, "PUT", "/api/v1/config/much?from=much@0&key=k1&key=k2&revert=1s", ""); a.status != 200 {
		t.Errorf("two keys of the same: %v", a)
	}
	eventually(t, waitTimeout, func() error {
		if a := n.request(t, "GET", "/api/v1/config/much/k2?consistent", ""); a.status != 200 {
			return fmt.Errorf("it has not come back: %v", a)
		}
		return nil
	})
	c.waitReady()
}

// TestRuleCacheMemory checks the heap that cached rules retain. It is not parallel, because other
// tests would add to the heap.
func TestRuleCacheMemory(t *testing.T) {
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
		var book ruleCache
		before := heap()
		for i := range tc.rules {
			r := book.compile(fmt.Sprint(i, tc.text))
			if !r.allows(fmt.Sprint(i, tc.value)) || r.allows(fmt.Sprint(i, "!")) {
				t.Fatalf("%s: rule %d matches the wrong values", tc.name, i)
			}
			if i%5 != 4 {
				continue
			}
			if held := heap() - before; held > tc.limit {
				t.Errorf("%s: %d rules retain %d bytes, want at most %d", tc.name, i+1, held, tc.limit)
				break
			}
		}
		runtime.KeepAlive(&book)
	}
}

// A steppedContext calls a function each time somebody asks whether it is over, as lists and verifications do between their views.
type steppedContext struct {
	context.Context
	asked func()
}
