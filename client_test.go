package main

import (
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// newNodeProxy passes requests on to a node.
func newNodeProxy(tb testing.TB, n *node) *httputil.ReverseProxy {
	tb.Helper()
	u, err := url.Parse(n.url)
	if err != nil {
		tb.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(u)
	proxy.ErrorLog = log.New(io.Discard, "", 0) // clients that go away while they wait
	return proxy
}

// newCountingServer is a program that answers everything in one way, and counts the requests.
func newCountingServer(t *testing.T, answer http.HandlerFunc) (url string, asked *atomic.Int32) {
	t.Helper()
	asked = new(atomic.Int32)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		answer(w, r)
	}))
	t.Cleanup(srv.Close)
	return srv.URL, asked
}

// serveCaptivePortal answers as a network does that wants people to sign in first.
func serveCaptivePortal(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/html")
	fmt.Fprint(w, "<html>LEVEL=sign in, please</html>")
}

// TestClientUnknownWriteOutcome: the client settles by the trail whether a change was made whose answer is missing, and makes it again if it was not.
func TestClientUnknownWriteOutcome(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	type loss struct {
		made   bool
		status int // of a proxy's answer; 0: none
	}
	losses := map[string]loss{
		"made-504": {true, http.StatusGatewayTimeout}, "lost-504": {false, http.StatusGatewayTimeout}, "made-502": {true, http.StatusBadGateway},
		"made-503": {true, http.StatusServiceUnavailable}, "made-cut": {true, 0}, "lost-cut": {false, 0},
	}
	runConcurrently(t, slices.Collect(maps.Keys(losses)), func(t *testing.T, name string) {
		m := losses[name]
		// A proxy that loses the answer to the first write, or the write.
		var writes atomic.Int32
		proxy := newNodeProxy(t, n)
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPatch || r.URL.Query().Has("dry-run") || writes.Add(1) > 1 {
				proxy.ServeHTTP(w, r)
				return
			}
			if m.made {
				proxy.ServeHTTP(httptest.NewRecorder(), r)
			}
			if m.status == 0 {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(m.status)
		}))
		s, ns := newShell(t, adminKey, &node{url: srv.URL}), "client-unknown-"+name
		code, out, log := s.run("", "set", ns, "a=b", "-m", "why")
		srv.Close()
		want := map[bool]int32{true: 1, false: 2}[m.made]
		if code != 0 || !strings.HasPrefix(out, "1 changed, revision ") || writes.Load() != want || !strings.Contains(log, "not known yet") {
			t.Errorf("exit status %d after %d writes, %q, %q", code, writes.Load(), out, log)
		}
		if events := n.auditLog(t, ns); len(events) != 1 || events[0].Comment != "why" {
			t.Errorf("the trail has %+v", events)
		}
	})
}

// TestClientRetries: a node that cannot serve yet is asked again, whatever the others are like.
func TestClientRetries(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "client-tries", "a", "b")
	var asked atomic.Int32
	proxy := newNodeProxy(t, n)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if asked.Add(1) < 4 {
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(w, `{"detail":"no leader is known; try again","outcome":"not-applied"}`)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	defer srv.Close()
	s := newShell(t, adminKey, &node{url: srv.URL}, &node{url: "http://127.0.0.1:1"})
	s.mustRun("set", "client-tries", "a=c")
	asked.Store(0)
	if out := s.mustRun("get", "client-tries", "a"); out != "c" {
		t.Errorf("get prints %q", out)
	}
	full := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests)
		fmt.Fprint(w, `{"detail":"this node has 1 streams and waits, Limits.MaxStreams; try another node"}`)
	}))
	defer full.Close()
	if out := newShell(t, adminKey, &node{url: full.URL}, n).mustRun("get", "client-tries", "a"); out != "c" {
		t.Errorf("where the first node is full, get prints %q", out)
	}
}

// TestClientRedirects: only a node's own redirect is followed, to the leader. Any other one is an error that names the address, and nobody there gets the API key.
func TestClientRedirects(t *testing.T) {
	t.Parallel()
	n, ns := sharedCluster(t).nodes[0], "client-redirects"
	n.put(t, ns, "A", "1")
	n.put(t, ns, "B", "2")
	elsewhere, asked := newCountingServer(t, serveCaptivePortal)
	for _, status := range []int{301, 302, 303, 307, 308} {
		moved, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, elsewhere+r.URL.Path+"?"+r.URL.RawQuery, status)
		})
		s := newShell(t, adminKey, &node{url: moved})
		s.mustFail(1, "CONFMAN_URL="+elsewhere, "rm", ns, "A")
		s.mustFail(1, "CONFMAN_URL="+elsewhere, "set", ns, "A=3")
		s.mustFail(1, "CONFMAN_URL="+elsewhere, "get", ns)
	}
	if asked.Load() != 0 {
		t.Errorf("%d requests followed a redirect to another program", asked.Load())
	}

	follower, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", "node2")
		http.Redirect(w, r, n.url+r.URL.Path+"?"+r.URL.RawQuery, http.StatusTemporaryRedirect)
	})
	if out := newShell(t, adminKey, &node{url: follower}).mustRun("rm", ns, "A"); !strings.HasPrefix(out, "1 changed, revision ") {
		t.Errorf("rm through a follower prints %q", out)
	}
	if out := newShell(t, adminKey, n).mustRun("get", ns); out != "B=2\n" {
		t.Errorf("then there is %q", out)
	}
}

// TestClientForeignResponses: what others answer is not taken for a node's answer. If a proxy is in the way, the error names it and NO_PROXY.
func TestClientForeignResponses(t *testing.T) {
	t.Parallel()
	page, _ := newCountingServer(t, serveCaptivePortal)
	forbids, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	direct := newShell(t, adminKey, &node{url: page})
	direct.mustFail(1, "Confman-Node is missing", "get", "web")
	direct.mustFail(1, "it is not known whether the change was made", "key", "rm", "ci")
	direct.mustFail(1, "Confman-Node is missing", "set", "web", "A=1")
	newShell(t, adminKey, &node{url: forbids}).mustFail(1, "403 Forbidden, but not as Confman does", "rm", "web", "A")

	tls := httptest.NewUnstartedServer(nil)
	tls.Config.ErrorLog = log.New(io.Discard, "", 0)
	tls.StartTLS()
	defer tls.Close()
	withoutTLS := strings.Replace(tls.URL, "https:", "http:", 1)
	newShell(t, adminKey, &node{url: withoutTLS}).mustFail(1, "write "+tls.URL, "get", "web")

	for _, proxy := range []string{page, forbids} {
		for _, scheme := range []string{"http", "https"} {
			s := newShell(t, adminKey, &node{url: scheme + "://confman.test:5000"})
			s.env = append(s.env, "http_proxy="+proxy, "https_proxy="+proxy, "HTTP_PROXY=", "HTTPS_PROXY=", "NO_PROXY=", "no_proxy=")
			for _, command := range []string{"get web", "rm web A", "log web", "set web A=1"} {
				s.mustFail(1, proxy+"; NO_PROXY=confman.test", strings.Fields(command)...)
			}
		}
	}
}

// TestClientProxiedETags: a proxy that compresses answers changes their tags. Conditions and waits work all the same. Whatever the tags are like, a
// program's settings are asked for once a second at most.
func TestClientProxiedETags(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for i, form := range []string{`W/"%s"`, `"%s-gzip"`, `W/"%s;br"`, `"%s"`} {
		ns := fmt.Sprint("client-tags-", i)
		n.put(t, ns, "LEVEL", "1")
		n.put(t, ns, "LEVEL", "2")
		proxy := newNodeProxy(t, n)
		proxy.ModifyResponse = func(resp *http.Response) error {
			if tag := resp.Header.Get("ETag"); tag != "" {
				resp.Header.Set("ETag", fmt.Sprintf(form, strings.Trim(tag, `"`)))
			}
			return nil
		}
		url, asked := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
			if form == `"%s"` { // here nobody ever waits
				r.Header.Del("If-None-Match")
			}
			proxy.ServeHTTP(w, r)
		})
		s := newShell(t, adminKey, &node{url: url})
		then := fmt.Sprintf("%s@%d", ns, n.lastEvent(t, ns).Revision-1)
		if code, out := s.runInTerminal(func(out string) string {
			if strings.HasSuffix(out, "[y/N] ") {
				return "y\n"
			}
			return ""
		}, "undo", then); code != 0 || n.get(t, ns, "LEVEL").Value != "1" {
			t.Errorf("undo with tags %s: exit status %d, %q", form, code, out)
		}

		asked.Store(0)
		began := time.Now()
		v := s.startService(ns, "--", "sh", "-c", noteScript)
		v.waitForNote("1")
		n.put(t, ns, "LEVEL", "3")
		v.waitForNote("3")
		n.put(t, ns, "LEVEL", "4")
		v.waitForNote("4")
		if most := int32(time.Since(began)/time.Second) + 5; asked.Load() > most {
			t.Errorf("with tags %s there were %d requests in %v", form, asked.Load(), time.Since(began))
		}
		v.stop(7)
	}
}
