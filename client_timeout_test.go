// Tests of how long the client waits for a node that is slow, and for one that is silent.

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// A pipeListener accepts connections in memory, where synctest controls the time.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if conn, ok := <-l; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return nodeAddr("pipe") }

// newPipeClient returns a client of the nodes a and b, both of which handle serves.
func newPipeClient(t *testing.T, handle http.HandlerFunc) *apiClient {
	ln := make(pipeListener)
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", r.Host)
		handle(w, r)
	})}
	go srv.Serve(ln)
	t.Cleanup(func() {
		synctest.Wait()
		srv.Close()
	})
	c := new(apiClient)
	if err := c.configure(savedLogin{URLs: []string{"http://a", "http://b"}}); err != nil {
		t.Fatal(err)
	}
	transport := c.http.Transport.(*trustTransport).current.Load()
	transport.Proxy = nil
	transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		ln <- far
		return near, nil
	}
	return c
}

// TestSlowJob checks that a backup and a search of the audit log stay on their node for as long as it
// responds to pings, and no longer.
func TestSlowJob(t *testing.T) {
	t.Parallel()
	const never = 24 * time.Hour
	jobs := map[string]func(context.Context, *apiClient) error{
		"backup": func(ctx context.Context, c *apiClient) error {
			_, err := c.openBackup(ctx, false)
			return err
		},
		"lost response": func(ctx context.Context, c *apiClient) error {
			_, err := c.eventsForWrite(ctx, newRequest(http.MethodPut, "/"))
			return err
		},
		"log": func(ctx context.Context, c *apiClient) error {
			_, err := collect(listEvents[event](ctx, c, auditQuery{minRevision: "1"}))
			return err
		},
	}
	for name, job := range jobs {
		limit := 5 * time.Minute
		if name == "backup" {
			limit = time.Hour
		}
		for _, tt := range []struct {
			takes, hangsAfter, wantWithin time.Duration
			wantNode                      string
		}{
			{limit, never, limit, "http://a"},
			{never, time.Second, failoverTimeout, "http://b"},
			{never, time.Minute, time.Minute + failoverTimeout, "http://b"},
			{never, never, limit + failoverTimeout, "http://b"},
		} {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				c := newPipeClient(t, func(w http.ResponseWriter, r *http.Request) {
					switch {
					case r.Host == "b":
					case r.URL.Path != "/api/v1/whoami":
						sleepContext(r.Context(), tt.takes)
					case time.Since(start) > tt.hangsAfter:
						<-r.Context().Done()
					}
					fmt.Fprint(w, "{}")
				})
				err := job(t.Context(), c)
				if took := time.Since(start); err != nil || c.urls[0] != tt.wantNode || took > tt.wantWithin {
					t.Errorf("%s, %v: got %v from %s after %v", name, tt, err, c.urls[0], took)
				}
			})
		}
	}
}

// TestHungWrite checks that pings do not prolong a write, and that it is not resent after its timeout.
func TestHungWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var writes atomic.Int32
		c := newPipeClient(t, func(w http.ResponseWriter, r *http.Request) {
			if isMutatingRequest(r) {
				writes.Add(1)
				<-r.Context().Done()
			}
			fmt.Fprint(w, "{}")
		})
		start := time.Now()
		_, err := c.deleteAPIKey(t.Context(), "ci")
		if took := time.Since(start); err == nil || writes.Load() != 1 || took != failoverTimeout+defaultSettleTime {
			t.Errorf("got %v after %d writes and %v", err, writes.Load(), took)
		}
	})
}

// trickleLayer serves a layer with A=new, at one byte per second. It goes silent after sentBytes.
func trickleLayer(status, sentBytes int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"1"`)
		w.WriteHeader(status)
		for i, b := range []byte(`{"items":[{"key":"A","value":"new"}]}`) {
			if i == sentBytes {
				<-r.Context().Done()
			}
			sleepContext(r.Context(), time.Second)
			w.Write([]byte{b})
			w.(http.Flusher).Flush()
		}
	}
}

// TestSlowDownload checks that an application starts from its cache only if no settings are arriving.
func TestSlowDownload(t *testing.T) {
	useOwnHome(t)
	refs := references{{ns: "web"}}
	for _, tt := range []struct {
		status, sentBytes int
		want              string
		wantWithin        time.Duration
	}{
		{http.StatusOK, 100, "new", time.Minute},
		{http.StatusOK, 0, "cached", failoverTimeout},
		{http.StatusOK, 20, "cached", 20*time.Second + failoverTimeout},
		{http.StatusBadGateway, 100, "cached", failoverTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newPipeClient(t, trickleLayer(tt.status, tt.sentBytes))
			cacheValue(t, c, "cached", 1)
			start := time.Now()
			ls, err := c.initialLayers(t.Context(), refs, false)
			if took := time.Since(start); ls.env()["A"] != tt.want || took > tt.wantWithin {
				t.Errorf("%v: got %v (%v) after %v", tt, ls.env(), err, took)
			}
		})
	}

	synctest.Test(t, func(t *testing.T) {
		c := newPipeClient(t, trickleLayer(http.StatusOK, 100))
		in := instance{settingsState: settingsState{latest: layers{{ETag: `"2"`}}}, namespaces: refs}
		if ls, err := in.layersAt(c, revisions{1}, 1, anyReplica); ls.env()["A"] != "new" {
			t.Errorf("last good settings: got %v (%v)", ls.env(), err)
		}
	})
}

// TestSlowLargeResponse checks that a node keeps sending at 256 kbit/s, but not to a stalled client.
func TestSlowLargeResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ts := newTestStore(t, t.TempDir())
		ts.apply(patchRange("web", 0, 3, strings.Repeat("v", 1<<20)))
		s := newReadOnlyServer(ts)
		c := newPipeClient(t, func(w http.ResponseWriter, r *http.Request) {
			http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Minute)) // the server's WriteTimeout
			s.ServeHTTP(w, r)
		})
		c.key = adminKey
		for pause, want := range map[time.Duration]error{time.Second: io.EOF, 10 * time.Second: io.ErrUnexpectedEOF} {
			resp, err := c.send(t.Context(), newGetRequest("/api/v1/config/web").withConsistency(allowStale))
			for err == nil {
				time.Sleep(pause)
				_, err = io.CopyN(io.Discard, resp.Body, 32_000)
			}
			if err != want {
				t.Errorf("32 KB every %v: got %v, want %v", pause, err, want)
			}
		}
	})
}

// TestLookupsDoNotAddUp checks that only one lookup in a minute gets extra time if no name server
// responds, and that a start is hardly delayed by it.
func TestLookupsDoNotAddUp(t *testing.T) {
	useOwnHome(t)
	synctest.Test(t, func(t *testing.T) {
		dialer := &hostDialer{resolve: func(ctx context.Context, _ string) ([]net.IPAddr, error) {
			<-ctx.Done()
			return nil, &net.DNSError{IsTimeout: true}
		}}
		c := &apiClient{urls: []string{"http://a", "http://b", "http://c"}, http: &http.Client{Transport: &http.Transport{DialContext: dialer.dial}}}
		c.identity.cas = []string{}
		check := func(name string, want time.Duration, command func()) {
			start := time.Now()
			command()
			if took := time.Since(start); took.Truncate(time.Second) != want {
				t.Errorf("%s: waited for %v, want %v", name, took, want)
			}
			time.Sleep(time.Minute)
		}
		check("run", failoverTimeout, func() { c.initialLayers(t.Context(), references{{ns: "web"}}, false) })
		check("status", lookupTimeout+5*dialTimeout, func() { c.getCluster(t.Context()) })
		check("run on a terminal", 2*time.Second, func() { c.checkOnline(t.Context()) })
	})
}

// TestDialFirst checks the fallback among the addresses of one name.
func TestDialFirst(t *testing.T) {
	t.Parallel()
	dial := func(ctx context.Context, ip net.IPAddr) (net.Conn, error) {
		switch ip.Zone {
		case "up":
			conn, _ := net.Pipe()
			return conn, nil
		case "silent":
			sleepContext(ctx, dialTimeout)
		}
		return nil, errors.New(ip.Zone)
	}
	for addresses, want := range map[string]time.Duration{
		"up silent":        0,
		"refused up":       0,
		"silent silent up": 2 * nextAddressDelay,
		"refused":          0,
		"silent refused":   dialTimeout,
	} {
		synctest.Test(t, func(t *testing.T) {
			var ips []net.IPAddr
			for state := range strings.FieldsSeq(addresses) {
				ips = append(ips, net.IPAddr{Zone: state})
			}
			start := time.Now()
			_, err := dialFirst(t.Context(), ips, dial)
			if took := time.Since(start); (err == nil) != strings.Contains(addresses, "up") || took != want {
				t.Errorf("%s: got %v after %v, want %v", addresses, err, took, want)
			}
		})
	}
}

// useSlowNameServer makes this process resolve every name to 127.0.0.1, after a delay.
func useSlowNameServer(delay time.Duration) {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go answerLookup(far, delay)
		return connWithoutDeadline{near}, nil
	}}
}

// A connWithoutDeadline ignores the timeout in the machine's resolv.conf.
type connWithoutDeadline struct{ net.Conn }

func (connWithoutDeadline) SetDeadline(time.Time) error { return nil }

// answerLookup serves one DNS query, which has its length in front.
func answerLookup(conn net.Conn, delay time.Duration) {
	defer conn.Close()
	query := make([]byte, 512)
	conn.Read(query)
	var m dnsmessage.Message
	if m.Unpack(query[2:]) != nil {
		return
	}
	m.Response = true
	m.Authoritative = true
	if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
		time.Sleep(delay)
		header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}
		m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}}}}
	}
	response, _ := m.Pack()
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}

// TestSlowLookup runs commands on a host whose first name server is silent.
func TestSlowLookup(t *testing.T) {
	slowTest(t)
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.put(t, "web", "A", "cached")
	s := newShell(t, adminKey, &node{url: strings.Replace(n.url, "127.0.0.1", "confman.test.", 1)})
	s.env = append(s.env, "NO_PROXY=*", "TEST_LOOKUP_DELAY=0s")
	s.mustRun("run", "-once", "web", "--", "true")

	s.env = append(s.env, "TEST_LOOKUP_DELAY=5s")
	s.mustRun("set", "web", "A=new")
	s.mustRun("status")
	for _, line := range []string{"get web A", "run -once web -- printenv A"} {
		if got := s.mustRun(strings.Fields(line)...); strings.TrimSpace(got) != "new" {
			t.Errorf("%s: got %q, want new", line, got)
		}
	}
}

// TestSlowBackupNotice holds a backup until the terminal shows that the command is waiting for it.
func TestSlowBackupNotice(t *testing.T) {
	t.Parallel()
	proxy := newNodeProxy(t, sharedNode(t))
	noticed, notice := context.WithTimeout(t.Context(), waitTimeout)
	defer notice()
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/api/v1/backup" {
			<-noticed.Done()
		}
		proxy.ServeHTTP(w, r)
	})
	watch := func(printed string) string {
		if strings.Contains(printed, "waiting") {
			notice()
		}
		return ""
	}
	newShell(t, adminKey, &node{url: url}).wantInTerminal(0, "waiting", watch, "backup", "file")
}

// TestBackupProxyTimeout checks that a proxy's timeout is not blamed on the quorum.
func TestBackupProxyTimeout(t *testing.T) {
	t.Parallel()
	url, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusGatewayTimeout) })
	newShell(t, adminKey, &node{url: url}).mustFail(1, "proxy_read_timeout", "backup", "file")
}
