// Tests of what "confman run" does differently for a developer on a terminal.

package main

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

const ctrlC = "\x03"

// retryNotice is part of what a command prints while it waits for a server.
const retryNotice = "retrying"

// TestRunOfflineOnTerminal checks in which cases a start skips the wait for a stopped server.
func TestRunOfflineOnTerminal(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.put(t, "app", "LEVEL", "from-cache")
	s := newShell(t, adminKey, n)
	s.mustRun("run", "-once", "app", "--", "true")
	n.stop()

	for _, line := range []string{"run -once app -- printenv LEVEL", "run app -- printenv LEVEL"} {
		if out := s.wantInTerminal(0, "from-cache", nil, strings.Fields(line)...); strings.Contains(out, retryNotice) {
			t.Errorf("%s: got %q, want no wait", line, out)
		}
	}

	electing, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node2")
		w.WriteHeader(http.StatusServiceUnavailable)
	})
	electing = strings.Replace(electing, "127.0.0.1", "localhost", 1) // the smallest URL names the cache
	waiting := map[string]struct{ args, env string }{
		"rolling":   {args: "-rolling app"},
		"last good": {args: "-once -last-good app"},
		"no cache":  {args: "-once app,other"},
		"CI":        {args: "-once app", env: "CI=1"},
		"election":  {args: "-once app", env: "CONFMAN_URL=" + n.url + "," + electing},
	}
	runConcurrently(t, slices.Collect(maps.Keys(waiting)), func(t *testing.T, name string) {
		test := waiting[name]
		user := &shell{tb: t, dir: s.dir, env: slices.Concat(s.env, strings.Fields(test.env))}
		_, out := user.runInTerminal(replyTo(retryNotice, ctrlC), strings.Fields("run "+test.args+" -- true")...)
		if !strings.Contains(out, retryNotice) {
			t.Errorf("got %q, want it to wait", out)
		}
	})
}

// TestRunDiscoversNodesLast checks that the daily discovery of nodes cannot delay an offline start.
func TestRunDiscoversNodesLast(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "run-discovery", "LEVEL", "1")
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.api})
	var lastPath atomic.Value
	var discoveries atomic.Int32
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		lastPath.Store(r.URL.Path)
		if r.URL.Path == "/api/v1/cluster" {
			discoveries.Add(1)
			http.NotFound(w, r) // so that a discovery stays due
			return
		}
		forward.ServeHTTP(w, r)
	}))
	defer server.Close()
	s := newHomeShell(t)
	s.writeText("ca.crt", encodeCertificates(server.Certificate()))
	s.wantExit(0, adminKey, "login -ca ca.crt "+server.URL)

	discoveries.Store(0)
	s.mustRun("run", "-once", "run-discovery", "--", "true")
	if discoveries.Load() != 1 || lastPath.Load() != "/api/v1/cluster" {
		t.Errorf("got %d discoveries and %s last, want one at the end", discoveries.Load(), lastPath.Load())
	}
}

// TestRunAdviceOnTerminal checks that a development server gets one line of advice, and none to use
// -rolling.
func TestRunAdviceOnTerminal(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-advice"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, n)
	all := s.wantInTerminal(0, "confman run", nil, "programs", ns)
	all += errorText(s.wantInTerminal(2, "missing command", nil, "run", ns))

	change := sync.OnceFunc(func() { n.put(t, ns, "LEVEL", "2") })
	_, out := s.runInTerminal(func(printed string) string {
		if strings.Contains(printed, "level 1") {
			change()
		}
		return replyTo("level 2", ctrlC)(printed)
	}, "run", ns, "--", "sh", "-c", "echo level $LEVEL; exec sleep 600")
	if !strings.Contains(out, "level 2") || strings.Count(out, "-once") != 1 {
		t.Errorf("got %q, want a restart and one mention of -once", out)
	}
	all += out

	// A command that reads its input misses a change.
	change = sync.OnceFunc(func() { n.put(t, ns, "LEVEL", "3") })
	_, out = s.runInTerminalWithStdin(strings.NewReader("input\n"), func(printed string) string {
		if strings.Contains(printed, "level 2") {
			change()
		}
		return replyTo("(LEVEL)", ctrlC)(printed)
	}, "run", ns, "--", "sh", "-c", "read line; echo level $LEVEL; exec sleep 600")
	if !strings.Contains(out, "(LEVEL)") {
		t.Errorf("got %q, want a notice of the change", out)
	}
	all += out

	if strings.Contains(all, "-rolling") {
		t.Errorf("got %q, want no mention of -rolling", all)
	}
}

// TestRunHeldBackOnTerminal checks the way out for a developer whose -rolling instance has crashed once.
func TestRunHeldBackOnTerminal(t *testing.T) {
	t.Parallel()
	const hint = "without -rolling"
	n, ns := sharedNode(t), "run-held-back"
	n.put(t, ns, "LEVEL", "good")
	s := newShell(t, readerKey, n)
	svc := s.startService("-rolling", "-healthy", "1s", "-probe", `[ "$LEVEL" = good ]`, ns, "--", "sh", "-c", noteScript)
	n.waitForRollout(t, ns, rolloutComplete, 1)
	n.put(t, ns, "LEVEL", "latest")
	n.waitForRollout(t, ns, rolloutFailed, 1)
	if got := svc.errorOutput(); strings.Contains(got, hint) {
		t.Errorf("without a terminal: got %q", got)
	}

	out := s.wantInTerminal(0, "level good", nil, "run", "-rolling", ns, "--", "sh", "-c", "echo level $LEVEL")
	if strings.Count(out, hint) != 1 {
		t.Errorf("got %q, want the way out once", out)
	}
	s.wantInTerminal(0, "level latest", nil, "run", ns, "--", "sh", "-c", "echo level $LEVEL")
}

// TestRunNamesOverriddenVariables checks that settings win, and that only a terminal is told.
func TestRunNamesOverriddenVariables(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-overridden"
	s := newShell(t, adminKey, n)
	s.mustRun("set", ns, "DB_URL=stored", "EQUAL=1", "ONLY_STORED=1")
	s.env = append(s.env, "DB_URL=mine", "EQUAL=1", "ONLY_INHERITED=1")
	for _, test := range []struct{ flags, command, want string }{
		{"-once", "printenv DB_URL", "DB_URL stored"},
		{"", "printenv DB_URL", "DB_URL stored"},
		{"-once", "true", "DB_URL"},
		{"-once", "env DB_URL=mine printenv DB_URL", "mine"},
		{"-once", "env OTHER=1 true DB_URL=x", "DB_URL"},
		{"-once -file out.json", "printenv DB_URL", "mine"},
	} {
		line := fmt.Sprintf("run %s %s -- %s", test.flags, ns, test.command)
		out := s.wantInTerminal(0, "", nil, strings.Fields(line)...)
		if got := strings.Join(found(out, `(DB_URL|EQUAL|ONLY_\w+|stored|mine)`), " "); got != test.want {
			t.Errorf("%s: got %q, want only %s", line, out, test.want)
		}
	}
	if got := s.mustRun("run", "-once", ns, "--", "printenv", "DB_URL"); got != "stored\n" {
		t.Errorf("without a terminal: got %q, want the setting", got)
	}
}
