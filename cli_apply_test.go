// Tests of the requests that "confman apply" sends. Its other tests are in testdata/script.

package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

// TestApplyRequests puts a proxy in front of a node. It checks that apply does not search the
// store, and that -rollback covers a write that fails after the dry runs have passed, and warns in
// advance about a node that is down.
func TestApplyRequests(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const first, second = "apply-requests-1", "apply-requests-2"
	n.put(t, "apply-requests-rules", rulesKey, first)
	n.put(t, "apply-requests-rules", "A", "1..2")
	n.put(t, first, "A", "1")
	n.put(t, second, "A", "1")

	var isNodeDown atomic.Bool
	target, _ := url.Parse(n.url)
	forward := httputil.NewSingleHostReverseProxy(target)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch query := r.URL.Query(); {
		case r.URL.Path == "/api/v1/search":
			t.Error("apply searched the store")
		case isNodeDown.Load() && strings.HasSuffix(r.URL.Path, "/programs"):
			w.Header().Set("Confman-Node", "node1")
			fmt.Fprint(w, `{"items":[],"unreadNodes":["node3"]}`)
			return
		case r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, second) && !query.Has("dry-run"):
			r.Header.Set("If-Match", `"1"`) // as after a concurrent write
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	s := newShell(t, adminKey, &node{url: proxy.URL})
	dir := t.TempDir()

	writeFile(t, filepath.Join(dir, first+".env"), "A=3\n")
	s.mustFailAfterPreview(t, 2, "A must be 1..2", "apply", "-n", dir)

	writeFile(t, filepath.Join(dir, first+".env"), "A=2\n")
	writeFile(t, filepath.Join(dir, second+".env"), "A=2\n")
	s.mustFailAfterPreview(t, 1, "undoing "+first+"; rolled back", "apply", "-y", dir, "-wait", "1m", "-rollback")
	if got := s.mustRun("get", first, "A"); got != "1" {
		t.Errorf("A = %q after the rollback, want 1", got)
	}
	s.mustFailAfterPreview(t, 1, "applied: "+first+"; remaining: "+second, "apply", "-y", dir)

	isNodeDown.Store(true)
	code, _, stderr := s.run("", "set", first, "A=1", "-wait", "1ms", "-rollback")
	if code != 1 || !strings.Contains(stderr, "node3; the rollout is not complete") || !strings.Contains(stderr, "node3; rolled back") {
		t.Errorf("with a node down: got exit status %d, stderr %q; want a warning and a rollback", code, stderr)
	}
}

// TestApplyCompilesRulesOnce counts allocations, of which compiling a rule takes dozens.
func TestApplyCompilesRulesOnce(t *testing.T) {
	rules := map[string]typedValue{rulesKey: {Value: "web"}}
	p := plan{namespaceFile: namespaceFile{ns: "web"}}
	const count = 200
	for i := range count {
		key := fmt.Sprint("URL_", i)
		rules[key] = typedValue{Value: `https://\S+`}
		p.differences = append(p.differences, difference{Key: key, To: &entry{Value: "https://example.com"}})
	}
	sets := []*ruleSet{newRuleSet("rules", rules)}
	check := func() { p.ruleProblems(sets, new(ruleCache)) }
	if allocs := testing.AllocsPerRun(1, check); allocs > 20*count {
		t.Errorf("checking %d values took %v allocations", count, allocs)
	}

	p.desired = rules // the same values are now checked as rules
	if allocs := testing.AllocsPerRun(1, check); allocs > 20*count {
		t.Errorf("checking %d rules took %v allocations", count, allocs)
	}
}
