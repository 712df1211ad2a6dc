// This file holds the HTTP clients that tests use. There are three:
//
//   - do, and the methods of node built on it, send a request and wait for the response.
//   - A rawConn writes requests byte for byte on its own connection and reads the responses later.
//   - A fakeClient calls a server in this process, so it works under synctest.
//
// It also holds proxies, and helpers for watches and for the route table.

package main

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// An httpResponse is a response whose body has been read.
type httpResponse struct {
	status int
	header http.Header
	body   []byte
}

// slug returns the last segment of a problem's type, or "" if the response is not a problem.
func (a *httpResponse) slug() string {
	var p struct{ Type string }
	json.Unmarshal(a.body, &p) // on error the type stays empty
	slug, _ := strings.CutPrefix(p.Type, "https://confman/errors/")
	return slug
}

// String formats the response for a failure message.
func (a *httpResponse) String() string { return fmt.Sprintf("%d %.500s", a.status, a.body) }

// client returns redirects as responses. redirectingClient follows them, like curl -L.
var (
	// A node closes a connection that was dialed but never used after headerTimeout, so drop it earlier.
	transport = &http.Transport{MaxIdleConnsPerHost: 128, IdleConnTimeout: headerTimeout / 2,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} // the TLS tests verify certificates themselves
	client = &http.Client{
		Transport:     transport,
		Timeout:       waitTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	redirectingClient = &http.Client{Transport: transport, Timeout: waitTimeout}
)

// do sends one request and reads the response. key is the API key, if any, and headers alternates
// names and values. A response that violates openapi.json is returned with an error.
func do(method, url, key, body string, headers ...string) (*httpResponse, error) {
	return doWith(client, method, url, key, body, headers...)
}

// doWith is like do with a custom client.
func doWith(c *http.Client, method, url, key, body string, headers ...string) (*httpResponse, error) {
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if key != "" {
		req.Header.Set("X-API-Key", key)
	}
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
		if pair[0] == "Host" {
			req.Host = pair[1]
		}
	}
	resp, err := c.Do(req)
	if err != nil {
		return nil, err
	}
	return readResponse(resp.Request.Method, resp.Request.URL.RequestURI(), resp)
}

// readResponse reads a response and validates it against openapi.json.
func readResponse(method, target string, resp *http.Response) (*httpResponse, error) {
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	untilClosed := resp.ContentLength < 0 && resp.TransferEncoding == nil
	// net/http resets the connection when it rejects an oversized header without reading it all.
	if err != nil && !(untilClosed && errors.Is(err, syscall.ECONNRESET)) {
		return nil, err
	}
	if resp.Close {
		resp.Header.Set("Connection", "close") // net/http strips it
	}
	a := &httpResponse{resp.StatusCode, resp.Header, body}
	return a, documented(method, target, a)
}

// mustDo is like do, but fails the test on error. It follows redirects and retries a 503 or 429,
// because an election can happen at any time.
func mustDo(tb testing.TB, method, url, key, body string, headers ...string) (a *httpResponse) {
	tb.Helper()
	eventually(tb, waitTimeout, func() (err error) {
		a, err = doWith(redirectingClient, method, url, key, body, headers...)
		if err != nil {
			tb.Fatal(err)
		}
		if a.status == http.StatusServiceUnavailable || a.status == http.StatusTooManyRequests {
			return fmt.Errorf("%s %s: %v", method, url, a)
		}
		return nil
	})
	return a
}

// request sends a request with the admin API key.
func (n *node) request(tb testing.TB, method, path, body string, headers ...string) *httpResponse {
	tb.Helper()
	return mustDo(tb, method, n.url+path, adminKey, body, headers...)
}

// An entryDoc is an entry as the API returns it.
type entryDoc struct {
	Namespace, Key, Value, Type, UpdatedAt, UpdatedBy string
	Version, Revision                                 uint64
}

// keyPath returns the URL path of an entry.
func keyPath(ns, key string) string {
	parts := strings.Split(key, "/")
	for i := range parts {
		parts[i] = url.PathEscape(parts[i])
	}
	return "/api/v1/config/" + ns + "/" + strings.Join(parts, "/")
}

// put sets a key through n, following a redirect to the leader.
func (n *node) put(tb testing.TB, ns, key, value string) (e entryDoc) {
	tb.Helper()
	body, err := json.Marshal(map[string]string{"value": value})
	if err != nil {
		tb.Fatal(err)
	}
	var a *httpResponse
	eventually(tb, waitTimeout, func() error { // the write is idempotent, so retry an unknown outcome
		a = n.request(tb, "PUT", keyPath(ns, key), string(body))
		if a.status == http.StatusGatewayTimeout {
			return fmt.Errorf("PUT %s/%s at %s: %v", ns, key, n.id, a)
		}
		return nil
	})
	if a.status != http.StatusOK && a.status != http.StatusCreated {
		tb.Fatalf("PUT %s/%s at %s: %v", ns, key, n.id, a)
	}
	if err := json.Unmarshal(a.body, &e); err != nil {
		tb.Fatalf("PUT %s/%s at %s: %v in %v", ns, key, n.id, err, a)
	}
	return e
}

// get reads a key from n's local state, with ?stale.
func (n *node) get(tb testing.TB, ns, key string) (e entryDoc) {
	tb.Helper()
	a := n.request(tb, "GET", keyPath(ns, key)+"?stale", "")
	if a.status != http.StatusOK {
		tb.Fatalf("GET %s/%s at %s: %v", ns, key, n.id, a)
	}
	if err := json.Unmarshal(a.body, &e); err != nil {
		tb.Fatalf("GET %s/%s at %s: %v in %v", ns, key, n.id, err, a)
	}
	return e
}

// delete removes a key through this node.
func (n *node) delete(tb testing.TB, ns, key string) {
	tb.Helper()
	retried := false
	eventually(tb, waitTimeout, func() error {
		a := n.request(tb, "DELETE", keyPath(ns, key), "")
		if a.status == http.StatusGatewayTimeout {
			retried = true
			return fmt.Errorf("DELETE %s/%s at %s: %v", ns, key, n.id, a)
		}
		deletedEarlier := retried && a.status == http.StatusNotFound
		deleted := a.status == http.StatusNoContent || deletedEarlier
		if !deleted {
			tb.Fatalf("DELETE %s/%s at %s: %v", ns, key, n.id, a)
		}
		return nil
	})
}

// An eventDoc is an audit event. raw is the JSON that it was decoded from.
type eventDoc struct {
	ID, Timestamp, Action, Actor, Namespace, Key, Type, Comment, CorrelationID, Source, Salt, Hash string
	Revision, Version                                                                              uint64
	OldValue, NewValue                                                                             *string
	Redacted                                                                                       *struct{ OldValue, NewValue bool }

	raw string
}

// listAll reads every page of a list.
func (n *node) listAll(tb testing.TB, path string, query url.Values) (all []json.RawMessage) {
	tb.Helper()
	query = maps.Clone(query)
	for {
		a := n.request(tb, "GET", path+"?"+query.Encode(), "")
		var page struct {
			Items      []json.RawMessage
			Pagination struct {
				HasMore    bool
				NextCursor *string
			}
		}
		if err := json.Unmarshal(a.body, &page); err != nil || a.status != http.StatusOK {
			tb.Fatalf("GET %s?%s at %s: %v (%v)", path, query.Encode(), n.id, a, err)
		}
		all = append(all, page.Items...)
		if page.Pagination.HasMore != (page.Pagination.NextCursor != nil) {
			tb.Fatalf("GET %s at %s: hasMore and nextCursor disagree: %+v", path, n.id, page.Pagination)
		}
		if page.Pagination.NextCursor == nil {
			return all
		}
		query.Set("cursor", *page.Pagination.NextCursor)
	}
}

// auditLog reads the audit log of ns, or of all namespaces if ns is empty, from n's local state.
// The oldest event comes first. The list of a namespace lacks the events about its rollouts.
func (n *node) auditLog(tb testing.TB, ns string) []eventDoc {
	tb.Helper()
	path := "/api/v1/audit"
	if ns != "" {
		path += "/" + ns
	}
	raws := n.listAll(tb, path, url.Values{"limit": {"1000"}, "stale": {""}})
	events := make([]eventDoc, len(raws))
	for i, raw := range raws {
		e := &events[len(raws)-1-i]
		if err := json.Unmarshal(raw, e); err != nil {
			tb.Fatalf("%v in event %s", err, raw)
		}
		e.raw = string(raw)
	}
	return slices.DeleteFunc(events, func(e eventDoc) bool { return ns != "" && isRolloutAction(e.Action) })
}

// lastEvent returns the latest audit event of a namespace.
func (n *node) lastEvent(tb testing.TB, ns string) eventDoc {
	tb.Helper()
	events := n.auditLog(tb, ns)
	if len(events) == 0 {
		tb.Fatalf("%s has no events", ns)
	}
	return events[len(events)-1]
}

// A rawConn is a connection to a node on which requests are written and responses read separately.
type rawConn struct {
	conn       net.Conn
	r          *bufio.Reader
	written    bytes.Buffer  // all requests written so far
	unanswered *bufio.Reader // the part of written that has no response yet
	request    *http.Request // the request whose response is being read
}

// clientAddr is the local address for requests whose source matters. On Linux, no node uses it.
var clientAddr = loopbackAddr(2)

// loopbackAddr returns 127.0.0.n, or 127.0.0.1 on macOS, which has no other.
func loopbackAddr(n int) string {
	if onMacOS {
		return "127.0.0.1"
	}
	return fmt.Sprint("127.0.0.", n)
}

// dialNode connects to a node from the given local address.
func dialNode(n *node, from string) (*rawConn, error) {
	d := net.Dialer{Timeout: waitTimeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	conn, err := d.Dial("tcp", n.api)
	if err != nil {
		return nil, err
	}
	if strings.HasPrefix(n.url, "https:") {
		conn = tls.Client(conn, transport.TLSClientConfig)
	}
	p := &rawConn{conn: conn, r: bufio.NewReader(conn)}
	p.unanswered = bufio.NewReader(&p.written)
	return p, nil
}

// newRawConn connects to a node, and closes the connection when the test ends.
func newRawConn(tb testing.TB, n *node) *rawConn {
	tb.Helper()
	p, err := dialNode(n, "127.0.0.1")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { p.conn.Close() })
	return p
}

// write sends all or part of a request. When it returns, the data is in the node's socket buffer,
// even if the node is paused. A write error shows up later as a missing response.
func (p *rawConn) write(text string) {
	p.conn.SetDeadline(time.Now().Add(waitTimeout))
	p.written.WriteString(text)
	io.WriteString(p.conn, text)
}

// send writes a request, with the admin API key unless headers override it.
func (p *rawConn) send(method, path, body string, headers ...string) {
	header := http.Header{"Host": {"test"}, "X-Api-Key": {adminKey}, "Content-Length": {strconv.Itoa(len(body))}}
	for pair := range slices.Chunk(headers, 2) {
		header.Set(pair[0], pair[1])
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s HTTP/1.1\r\n", method, path)
	header.Write(&b)
	p.write(b.String() + "\r\n" + body)
}

// readHeader reads the response header for the oldest unanswered request.
func (p *rawConn) readHeader() (resp *http.Response, err error) {
	if p.request == nil {
		p.request, err = http.ReadRequest(p.unanswered)
		if err != nil { // malformed, so net/http itself will respond
			p.request = &http.Request{Body: http.NoBody}
		}
	}
	return http.ReadResponse(p.r, p.request)
}

// response reads the response to the oldest unanswered request. It returns "100 Continue" as a
// response of its own; call it again for the final one.
func (p *rawConn) response() (*httpResponse, error) {
	resp, err := p.readHeader()
	if err != nil {
		return nil, err
	}
	if resp.StatusCode < 200 {
		return &httpResponse{status: resp.StatusCode}, nil
	}
	request := p.request
	p.request = nil
	io.Copy(io.Discard, request.Body) // skip to the next request
	return readResponse(request.Method, request.RequestURI, resp)
}

// A stream is a connection to an event stream.
type stream struct {
	*rawConn
	events *bufio.Reader
}

func (s *stream) close() { s.conn.Close() }

// next reads one event, skipping comments and the ID that opens the stream. It returns io.EOF if
// the stream ends cleanly.
func (s *stream) next() (f sseEvent, err error) {
	for {
		line, err := s.events.ReadString('\n')
		if err != nil {
			return f, err
		}
		line = line[:len(line)-1]
		name, value, ok := strings.Cut(line, ": ")
		switch {
		case line == "" && f.event != "":
			var e eventDoc
			if err := json.Unmarshal([]byte(f.data), &e); err != nil || e.ID != f.id || e.Action != f.event {
				return f, fmt.Errorf("%w: inconsistent event %+v (%v)", errMalformedStream, f, err)
			}
			return f, documentedEvent(f.data)
		case line == "":
			f = sseEvent{}
		case strings.HasPrefix(line, ":"):
		case ok && name == "id" && f == sseEvent{}:
			f.id = value
		case ok && name == "event" && f.event == "" && f.id != "":
			f.event = value
		case ok && name == "data" && f.data == "" && f.event != "":
			f.data = value
		default:
			return f, fmt.Errorf("%w: unexpected line %q after %+v", errMalformedStream, line, f)
		}
	}
}

// An sseEvent is one server-sent event.
type sseEvent struct{ id, event, data string }

// openStream opens the event stream of ns, or of all namespaces if ns is empty, with the admin API
// key. query is empty or starts with "?". If the node does not start a stream, its response is
// returned instead.
func openStream(n *node, ns, query string, headers ...string) (*stream, *httpResponse, error) {
	path := "/api/v1/audit"
	if ns != "" {
		path += "/" + ns
	}
	p, err := dialNode(n, "127.0.0.1")
	if err != nil {
		return nil, nil, err
	}
	p.send("GET", path+query, "", append([]string{"Accept", "text/event-stream"}, headers...)...)
	resp, err := p.readHeader()
	if err != nil {
		p.conn.Close()
		return nil, nil, err
	}
	if resp.Header.Get("Content-Type") != "text/event-stream" {
		defer p.conn.Close()
		a, err := readResponse("GET", path, resp)
		return nil, a, err
	}
	p.conn.SetDeadline(time.Time{}) // a stream stays open indefinitely
	if err := documented("GET", path, &httpResponse{resp.StatusCode, resp.Header, nil}); err != nil {
		p.conn.Close()
		return nil, nil, err
	}
	return &stream{p, bufio.NewReader(resp.Body)}, nil, nil
}

var errMalformedStream = errors.New("malformed event stream")

// A rawRequest is written to the wire verbatim. Go's client would normalize or reject the paths,
// headers and bodies that these tests are about.
type rawRequest struct {
	node           *node
	method, target string
	from           string // local address; clientAddr if empty
	header         []string
	body           []byte // nil for none
}

// headerValue returns the value of the last header line with the given name.
func (r *rawRequest) headerValue(name string) (v string, ok bool) {
	for _, h := range r.header {
		if n, x, _ := strings.Cut(h, ":"); strings.EqualFold(n, name) {
			v, ok = strings.TrimSpace(x), true
		}
	}
	return v, ok
}

// send sends the request and returns its response.
func (r *rawRequest) send() (*httpResponse, error) {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s HTTP/1.1\r\n", r.method, r.target)
	if _, ok := r.headerValue("Host"); !ok {
		fmt.Fprintf(&b, "Host: %s\r\n", r.node.api)
	}
	b.WriteString("Connection: close\r\n")
	for _, h := range r.header {
		b.WriteString(h + "\r\n")
	}
	switch _, chunked := r.headerValue("Transfer-Encoding"); {
	case chunked:
		fmt.Fprintf(&b, "\r\n%x\r\n%s\r\n0\r\n\r\n", len(r.body), r.body)
	case r.body != nil:
		fmt.Fprintf(&b, "Content-Length: %d\r\n\r\n%s", len(r.body), r.body)
	default:
		b.WriteString("\r\n")
	}
	got, err := exchange(r.node, cmp.Or(r.from, clientAddr), b.String())
	if err == nil && len(got) != 1 {
		err = fmt.Errorf("%s %s: got %d responses, want 1", r.method, truncate(r.target, 200), len(got))
	}
	if err != nil {
		return nil, err
	}
	return got[0], nil
}

// exchange sends text on a new connection, and returns all responses once the node has closed it.
func exchange(n *node, from, text string) (got []*httpResponse, err error) {
	p, err := dialNode(n, from)
	if err != nil {
		return nil, err
	}
	p.conn.SetDeadline(time.Now().Add(waitTimeout))
	p.written.WriteString(text)
	var writing sync.WaitGroup
	writing.Go(func() { io.WriteString(p.conn, text) }) // the node may respond without reading it all
	defer writing.Wait()
	defer p.conn.Close()
	for {
		if _, err := p.r.Peek(1); errors.Is(err, os.ErrDeadlineExceeded) {
			return got, fmt.Errorf("the connection is still open after %d responses", len(got))
		} else if err != nil {
			return got, nil
		}
		a, err := p.response()
		if err != nil {
			return got, err
		}
		if a.status >= 200 {
			got = append(got, a)
		}
	}
}

// A fakeClient is the ResponseWriter for a request to an in-process server. A test can inspect the
// response while it is being written, stall it, and under synctest verify that nothing is sent.
type fakeClient struct {
	stop context.CancelFunc // disconnects the client
	done chan struct{}      // closed when the server is done with the request

	mu       sync.Mutex // guards the fields below
	header   http.Header
	status   int
	body     bytes.Buffer
	aborted  bool // the server aborted the response
	stalled  bool // the client is not reading
	deadline time.Time
	writes   []recordedWrite
}

func (l *fakeClient) Header() http.Header { return l.header }
func (l *fakeClient) Flush()              {}

func (l *fakeClient) WriteHeader(status int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.status = status
}

func (l *fakeClient) SetWriteDeadline(t time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deadline = t
	return nil
}

func (l *fakeClient) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.status = cmp.Or(l.status, http.StatusOK)
	l.writes = append(l.writes, recordedWrite{len(b), time.Until(l.deadline)})
	for l.stalled {
		if !l.deadline.IsZero() && time.Now().After(l.deadline) {
			return 0, os.ErrDeadlineExceeded
		}
		l.mu.Unlock()
		time.Sleep(100 * time.Millisecond) // fake time
		l.mu.Lock()
	}
	return l.body.Write(b)
}

// setReading stalls or resumes the client.
func (l *fakeClient) setReading(reading bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stalled = !reading
}

// response returns what has been received so far. The status is 0 until the server responds.
func (l *fakeClient) response() *httpResponse {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &httpResponse{l.status, l.header, bytes.Clone(l.body.Bytes())}
}

// isDone reports whether the handler has returned.
func (l *fakeClient) isDone() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// A recordedWrite describes one call to fakeClient.Write.
type recordedWrite struct {
	size    int
	timeout time.Duration // time left until the write deadline
}

// newAdminRequest returns a GET request for an in-process server, with the admin API key unless
// headers override it.
func newAdminRequest(ctx context.Context, path string, headers ...string) *http.Request {
	r := httptest.NewRequestWithContext(ctx, "GET", path, nil)
	r.Header.Set("X-API-Key", adminKey)
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	return r
}

// startRequest serves a GET request in the background.
func startRequest(s *server, path string, headers ...string) *fakeClient {
	ctx, stop := context.WithCancel(context.Background())
	l := &fakeClient{stop: stop, done: make(chan struct{}), header: http.Header{}}
	go func() {
		defer close(l.done)
		defer func() {
			p := recover()
			l.aborted = p == http.ErrAbortHandler
			if p != nil && !l.aborted {
				panic(p)
			}
		}()
		s.ServeHTTP(l, newAdminRequest(ctx, path, headers...))
	}()
	return l
}

// serveGet serves a GET request on an in-process server. An event stream ends once it has sent its
// backlog.
func serveGet(tb testing.TB, s *server, path string, headers ...string) *httpResponse {
	tb.Helper()
	ctx, cancel := context.WithCancel(tb.Context())
	defer cancel()
	if slices.Contains(headers, "text/event-stream") {
		cancel() // a stream only notices this once it has nothing more to send
	}
	return serveGetContext(tb, s, ctx, path, headers...)
}

// serveGetContext is like serveGet for a client that stays connected until ctx is done.
func serveGetContext(tb testing.TB, s *server, ctx context.Context, path string, headers ...string) *httpResponse {
	tb.Helper()
	rec := httptest.NewRecorder()
	s.ServeHTTP(rec, newAdminRequest(ctx, path, headers...))
	a := &httpResponse{rec.Code, rec.Header(), rec.Body.Bytes()}
	if err := documented("GET", path, a); err != nil {
		tb.Error(err)
	}
	return a
}

// patch changes several keys through the API.
func (n *node) patch(tb testing.TB, ns, body string) {
	tb.Helper()
	if a := n.request(tb, "PATCH", "/api/v1/config/"+ns, body); a.status != http.StatusOK {
		tb.Fatalf("PATCH %s: %v", ns, a)
	}
}

// startProxy starts a reverse proxy that serves n under /confman/ and compresses responses. It
// rewrites each ETag with the format etagFormat, in which %s is the original tag without quotes.
func startProxy(t *testing.T, n *node, etagFormat string) *node {
	t.Helper()
	target, err := url.Parse(n.url)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ModifyResponse = func(resp *http.Response) error {
		if old := resp.Header.Get("ETag"); old != "" {
			resp.Header.Set("ETag", fmt.Sprintf(etagFormat, strings.Trim(old, `"`)))
		}
		acceptsGzip := strings.Contains(resp.Request.Header.Get("Accept-Encoding"), "gzip")
		if !acceptsGzip || resp.ContentLength <= 0 || resp.Header.Get("Content-Encoding") != "" {
			return nil
		}
		resp.Header.Set("Content-Encoding", "gzip")
		resp.Header.Del("Content-Length")
		resp.ContentLength = -1
		plain := resp.Body
		compressed, w := io.Pipe()
		resp.Body = compressed
		go func() {
			defer plain.Close()
			z := gzip.NewWriter(w)
			_, err := io.Copy(z, plain)
			if err == nil {
				err = z.Close()
			}
			w.CloseWithError(err)
		}()
		return nil
	}
	server := httptest.NewServer(http.StripPrefix("/confman", proxy))
	t.Cleanup(func() {
		server.CloseClientConnections() // the web UI keeps an event stream open
		server.Close()
	})
	return &node{id: "proxy", url: server.URL + "/confman", api: server.Listener.Addr().String()}
}

// proxyRequest sends a request through a proxy, without validating the response against
// openapi.json. Go's client asks for compression automatically.
func proxyRequest(t *testing.T, method, address, key, body string, headers ...string) *httpResponse {
	t.Helper()
	r, err := http.NewRequest(method, address, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if key != "" {
		r.Header.Set("X-API-Key", key)
	}
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatalf("%s %s: %v", method, address, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("%s %s: %v", method, address, err)
	}
	return &httpResponse{resp.StatusCode, resp.Header, text}
}

// checkThroughProxy checks that conditional requests and pagination work through a proxy, for a
// client that echoes ETags unchanged.
func checkThroughProxy(t *testing.T, proxy *node, ns string) {
	t.Helper()
	get := func(address string, want int, headers ...string) *httpResponse {
		t.Helper()
		a := proxyRequest(t, "GET", address, adminKey, "", headers...)
		if a.status != want {
			t.Fatalf("GET %s %q: got %v, want %d", address, headers, a, want)
		}
		return a
	}
	path := proxy.url + keyPath(ns, "k")
	filler := strings.Repeat("so long that a proxy compresses it ", 100)
	for _, key := range []string{"a", "b", "k"} {
		a := proxyRequest(t, "PUT", proxy.url+keyPath(ns, key), adminKey, `{"value":"`+filler+`"}`)
		if a.status != http.StatusCreated {
			t.Fatalf("PUT: %v", a)
		}
	}

	tag := get(path, http.StatusOK).header.Get("ETag")
	t.Logf("ETag: %s", tag)
	get(path, http.StatusNotModified, "If-None-Match", tag)
	get(path+"?wait=50ms", http.StatusNotModified, "If-None-Match", tag)
	for _, want := range []int{http.StatusOK, http.StatusPreconditionFailed} {
		if a := proxyRequest(t, "PUT", path, adminKey, `{"value":"changed"}`, "If-Match", tag); a.status != want {
			t.Fatalf("PUT with If-Match: %s: got %v, want %d", tag, a, want)
		}
	}
	get(path, http.StatusOK, "If-None-Match", tag)

	// The Link header must resolve correctly against the proxy's URL.
	list := proxy.url + "/api/v1/namespaces/" + ns + "/keys"
	first := get(list+"?limit=2", http.StatusOK, "Accept", "text/plain")
	link, _, _ := strings.Cut(strings.TrimPrefix(first.header.Get("Link"), "<"), ">")
	next, err := url.Parse(list)
	if err == nil {
		next, err = next.Parse(link)
	}
	if err != nil {
		t.Fatalf("Link: %q: %v", link, err)
	}
	if a := get(next.String(), http.StatusOK, "Accept", "text/plain"); string(a.body) != "k\n" {
		t.Errorf("second page %s: got %q, want %q", next, a.body, "k\n")
	}
}

// decodeDiff decodes the differences in a response.
func decodeDiff(t *testing.T, resp *httpResponse) (items []difference) {
	t.Helper()
	var page struct{ Items []difference }
	if err := json.Unmarshal(resp.body, &page); err != nil || resp.status != 200 {
		t.Fatalf("got %v (%v), want a diff", resp, err)
	}
	return page.Items
}

// openWatches is an event stream and a long poll that one API key has open on one node.
type openWatches struct {
	tb     testing.TB
	n      *node
	events chan error         // nil for each event, then the error that ended the stream
	poll   chan *httpResponse // the long poll's response
}

// startWatches opens an event stream on ns and a long poll for the missing key "awaited".
func startWatches(tb testing.TB, n *node, ns, key string) *openWatches {
	tb.Helper()
	s, resp, err := openStream(n, ns, "", "X-API-Key", key)
	if err != nil || resp != nil {
		tb.Fatalf("opening a stream of %s on %s: %v, %v", ns, n.id, resp, err)
	}
	tb.Cleanup(s.close)
	w := &openWatches{tb, n, make(chan error, 100), make(chan *httpResponse, 1)}
	go func() {
		for err := error(nil); err == nil; {
			_, err = s.next()
			w.events <- err
		}
	}()
	poll := newRawConn(tb, n)
	poll.send("GET", keyPath(ns, "awaited")+"?wait=5m", "", "X-API-Key", key)
	poll.conn.SetDeadline(time.Time{}) // expect has its own timeout
	go func() {
		resp, err := poll.response()
		if err != nil {
			resp = &httpResponse{body: []byte(err.Error())}
		}
		w.poll <- resp
	}()
	return w
}

// expect waits for the long poll to return status. For a 200 the stream must deliver an event;
// otherwise it must end cleanly.
func (w *openWatches) expect(status int) {
	w.tb.Helper()
	timeout := time.After(waitTimeout)
	wantEvent := status == http.StatusOK
	for done := false; !done; {
		select {
		case err := <-w.events:
			done = err != nil || wantEvent
			if err != nil && (err != io.EOF || wantEvent) {
				w.tb.Errorf("stream on %s ended unexpectedly: %v", w.n.id, err)
			}
		case <-timeout:
			w.tb.Fatalf("timed out waiting for the stream on %s", w.n.id)
		}
	}
	select {
	case resp := <-w.poll:
		if resp.status != status || (resp.header.Get("WWW-Authenticate") != "") != (status == http.StatusUnauthorized) {
			w.tb.Errorf("long poll on %s: got %v, want %d", w.n.id, resp, status)
		}
	case <-timeout:
		w.tb.Fatalf("timed out waiting for the long poll on %s", w.n.id)
	}
}

// newNodeProxy returns a reverse proxy to a node.
func newNodeProxy(tb testing.TB, n *node) *httputil.ReverseProxy {
	tb.Helper()
	u, err := url.Parse(n.url)
	if err != nil {
		tb.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(u)
	proxy.ErrorLog = log.New(io.Discard, "", 0) // clients disconnect during long polls
	return proxy
}

// newCountingServer starts a mock server that counts its requests.
func newCountingServer(t *testing.T, handler http.HandlerFunc) (url string, requests *atomic.Int32) {
	t.Helper()
	requests = new(atomic.Int32)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		handler(w, r)
	}))
	t.Cleanup(srv.Close)
	return srv.URL, requests
}

// withResponse returns a proxy to n that responds to one path itself, as a node would.
func (n *node) withResponse(t *testing.T, path string, status int, body string) *node {
	proxy := newNodeProxy(t, n)
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != path {
			proxy.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Confman-Node", n.id)
		w.WriteHeader(status)
		io.WriteString(w, body)
	})
	return &node{url: url}
}

// nativeRoutes returns all routes except Consul's, which docs/reference/consul.md and
// http_consul_test.go cover.
func nativeRoutes() []route {
	return slices.DeleteFunc(new(server).routes(), func(rt route) bool {
		return strings.HasPrefix(rt.pattern, consulPrefix)
	})
}

// nativeEndpoints groups nativeRoutes by method and path, as the manual and openapi.json list them.
func nativeEndpoints() []endpoint { return groupEndpoints(nativeRoutes()) }

// eventIDs returns the IDs of the events in a list or a stream, and a list's next cursor. For an
// error response it returns the status and the problem type instead.
func eventIDs(resp *httpResponse) (ids, cursor string) {
	if resp.status != http.StatusOK {
		return fmt.Sprint(resp.status, " ", resp.slug()), ""
	}
	var all []string
	if resp.header.Get("Content-Type") == "text/event-stream" {
		for _, m := range regexp.MustCompile(`(?m)^id: (.*)\nevent: `).FindAllSubmatch(resp.body, -1) {
			all = append(all, string(m[1]))
		}
		return strings.Join(all, " "), ""
	}
	var page struct {
		Items      []eventDoc
		Pagination struct{ NextCursor string }
	}
	if err := json.Unmarshal(resp.body, &page); err != nil {
		return err.Error(), ""
	}
	for _, e := range page.Items {
		all = append(all, e.ID)
	}
	return strings.Join(all, " "), page.Pagination.NextCursor
}
