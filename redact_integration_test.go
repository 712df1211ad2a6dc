//go:build integration

// Tests of redaction that need Python or a long history.

package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
)

// TestManualVerifier checks that the manual's script accepts a redacted audit log, also after it was
// trimmed, and detects every other modification.
func TestManualVerifier(t *testing.T) {
	t.Parallel()
	_, script, _ := strings.Cut(text(t, "docs/architecture.md"), "cat >verify.py <<'END'\n")
	script, _, _ = strings.Cut(script, "\nEND\n")
	verify := func(l *tamperedLog) (string, error) {
		s := newReadOnlyServer(l.testStore)
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.URL.RawQuery += "&stale"
			s.ServeHTTP(w, r)
		}))
		defer node.Close()
		out, err := exec.Command("python3", "-c", script, node.URL, adminKey).CombinedOutput()
		return string(out), err
	}

	l := newTamperedLog(t)
	for _, through := range []uint64{0, 3, 5} { // trimming through 0 does nothing
		l.apply(l.trimCommand(through))
		if out, err := verify(l); err != nil || !strings.Contains(out, fmt.Sprintf("%x", l.st.applied().Hash)) {
			t.Errorf("trimmed through %d: got %v, want the last hash: %s", through, err, out)
		}
	}
	for name, tamper := range tamperings {
		l := newTamperedLog(t)
		tamper(l)
		if out, err := verify(l); err == nil || !strings.Contains(out, "AssertionError") {
			t.Errorf("%s: the modification was not detected: %s", name, out)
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
		if isMutatingRequest(resp.Request.Method, resp.Request.URL.Query()) && !lost.Swap(true) {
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
