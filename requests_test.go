// How the tests send requests, and read what the API answers.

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
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// An httpResponse is a response, read to its end.
type httpResponse struct {
	status int
	header http.Header
	body   []byte
}

// slug returns the last part of a problem's type, "" for what is no problem.
func (a *httpResponse) slug() string {
	var p struct{ Type string }
	json.Unmarshal(a.body, &p) // what is not JSON has no type
	slug, _ := strings.CutPrefix(p.Type, "https://confman/errors/")
	return slug
}

// String shows an answer in a test's complaint.
func (a *httpResponse) String() string { return fmt.Sprintf("%d %.500s", a.status, a.body) }

// client takes a redirect for an answer. following goes where it points, as curl -L does.
var (
	transport = &http.Transport{MaxIdleConnsPerHost: 128, IdleConnTimeout: 5 * time.Second,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} // tests about certificates look at them themselves
	client = &http.Client{
		Transport:     transport,
		Timeout:       waitTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	redirectingClient = &http.Client{Transport: transport, Timeout: waitTimeout}
)

// There are three ways to ask a node. do, and ask with it, sends a request and waits for the answer. A pending request is written to a connection of its
// own, byte for byte if need be, and its answer is read later. A listener asks a server of this process, where synctest makes up the time.

// do sends one request and reads the answer. key is the API key, none if empty; headers are names and values in turn. An answer that openapi.json does not
// allow comes with an error.
func do(method, url, key, body string, headers ...string) (*httpResponse, error) {
	return doWith(client, method, url, key, body, headers...)
}

// doWith is do with a client of the caller's choice.
func doWith(c *http.Client, method, url, key, body string, headers ...string) (*httpResponse, error) {
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if key != "" {
		req.Header.Set("X-API-Key", key)
	}
	for pair := range slices.Chunk(headers, 2) {
		if req.Header.Set(pair[0], pair[1]); pair[0] == "Host" {
			req.Host = pair[1]
		}
	}
	resp, err := c.Do(req)
	if err != nil {
		return nil, err
	}
	return readResponse(resp.Request.Method, resp.Request.URL.RequestURI(), resp)
}

// readResponse reads the answer to a request to its end.
func readResponse(method, target string, resp *http.Response) (*httpResponse, error) {
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	untilClosed := resp.ContentLength < 0 && resp.TransferEncoding == nil
	if err != nil && !(untilClosed && errors.Is(err, syscall.ECONNRESET)) { // net/http does not read all of a head that is too large
		return nil, err
	}
	if resp.Close {
		resp.Header.Set("Connection", "close") // net/http takes it out
	}
	a := &httpResponse{resp.StatusCode, resp.Header, body}
	return a, documented(method, target, a)
}

// mustDo is do for a test that needs an answer. It follows redirects, and asks again while the node cannot serve: an election may come at any time.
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

// request is answered for the administrator.
func (n *node) request(tb testing.TB, method, path, body string, headers ...string) *httpResponse {
	tb.Helper()
	return mustDo(tb, method, n.url+path, adminKey, body, headers...)
}

// entryDoc is an entry as the API shows it.
type entryDoc struct {
	Namespace, Key, Value, Type, UpdatedAt, UpdatedBy string
	Version, Revision                                 uint64
}

// keyPath is the path of an entry.
func keyPath(ns, key string) string {
	parts := strings.Split(key, "/")
	for i := range parts {
		parts[i] = url.PathEscape(parts[i])
	}
	return "/api/v1/config/" + ns + "/" + strings.Join(parts, "/")
}

// put sets a key through this node, which may send us on to the leader.
func (n *node) put(tb testing.TB, ns, key, value string) (e entryDoc) {
	tb.Helper()
	body, err := json.Marshal(map[string]string{"value": value})
	if err != nil {
		tb.Fatal(err)
	}
	var a *httpResponse
	eventually(tb, waitTimeout, func() error { // a write whose answer is lost is sent again, which changes nothing if it was made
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

// get reads a key from this node's own state, as old as that may be.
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
	isAgain := false
	eventually(tb, waitTimeout, func() error {
		a := n.request(tb, "DELETE", keyPath(ns, key), "")
		if a.status == http.StatusGatewayTimeout {
			isAgain = true
			return fmt.Errorf("DELETE %s/%s at %s: %v", ns, key, n.id, a)
		}
		isGone := a.status == http.StatusNoContent || isAgain && a.status == http.StatusNotFound
		if !isGone {
			tb.Fatalf("DELETE %s/%s at %s: %v", ns, key, n.id, a)
		}
		return nil
	})
}

// eventDoc is an audit event; raw is the text it was read from.
type eventDoc struct {
	ID, Timestamp, Action, Actor, Namespace, Key, Type, Comment, CorrelationID, Source, Hash string
	Revision, Version                                                                        uint64
	OldValue, NewValue                                                                       *string

	raw string
}

// listAll reads a list of the API to its end, page by page.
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

// auditLog reads the audit trail of a namespace, of all if ns is empty, from this
// node's own state: oldest event first.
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
	return events
}

// lastEvent is the last event of a namespace.
func (n *node) lastEvent(tb testing.TB, ns string) eventDoc {
	tb.Helper()
	events := n.auditLog(tb, ns)
	if len(events) == 0 {
		tb.Fatalf("%s has no events", ns)
	}
	return events[len(events)-1]
}

// A rawConn request is on its way to a node, on a connection of its own.
type rawConn struct {
	conn       net.Conn
	r          *bufio.Reader
	written    bytes.Buffer  // the requests
	unanswered *bufio.Reader // the same, up to those that have an answer
	request    *http.Request // whose answer has begun with "100 Continue"
}

// clientAddr is where requests come from whose source a test looks at. No node is there.
const clientAddr = "127.0.0.2"

// dialNode makes a connection to a node from an address of this machine.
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

// newRawConn makes a connection that lives no longer than the test.
func newRawConn(tb testing.TB, n *node) *rawConn {
	tb.Helper()
	p, err := dialNode(n, "127.0.0.1")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { p.conn.Close() })
	return p
}

// write writes a request or a part of one. When it returns, that is in the node's socket, whatever the node does. If it cannot be written, there is no
// answer either.
func (p *rawConn) write(text string) {
	p.conn.SetDeadline(time.Now().Add(waitTimeout))
	p.written.WriteString(text)
	io.WriteString(p.conn, text)
}

// send writes a request of the administrator, or of the key among the headers.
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

// readHeader reads the head of the answer to the oldest request that has none.
func (p *rawConn) readHeader() (resp *http.Response, err error) {
	if p.request == nil {
		p.request, err = http.ReadRequest(p.unanswered)
		if err != nil { // then the node answers in words of net/http
			p.request = &http.Request{Body: http.NoBody}
		}
	}
	return http.ReadResponse(p.r, p.request)
}

// response reads the answer to the oldest request that has none. "100 Continue" is one, and then comes the other.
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
	io.Copy(io.Discard, request.Body) // to the next request
	return readResponse(request.Method, request.RequestURI, resp)
}

// A stream is a connection to an event stream.
type stream struct {
	*rawConn
	events *bufio.Reader
}

// close ends the connection.
func (s *stream) close() { s.conn.Close() }

// next reads one event, and passes over comments and the id with which the stream begins. The end of the stream is an error: io.EOF if the answer
// is whole.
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
				return f, fmt.Errorf("%w: %+v is not one event (%v)", errMalformedStream, f, err)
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
			return f, fmt.Errorf("%w: line %q behind %+v", errMalformedStream, line, f)
		}
	}
}

// A sseEvent is one event of a stream.
type sseEvent struct{ id, event, data string }

// openStream asks a node, as the administrator, for the events of ns, or of all if ns is empty. query is empty or begins with "?". What is no
// stream comes back as an answer.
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
	p.conn.SetDeadline(time.Time{}) // it ends when somebody ends it
	if err := documented("GET", path, &httpResponse{resp.StatusCode, resp.Header, nil}); err != nil {
		p.conn.Close()
		return nil, nil, err
	}
	return &stream{p, bufio.NewReader(resp.Body)}, nil, nil
}

// errMalformedStream says that a stream sends what is no event.
var errMalformedStream = errors.New("event stream")

// A rawRequest is written to the wire as it stands. Go's client would clean the path, refuse the headers and mend the body that these
// tests are about.
type rawRequest struct {
	node           *node
	method, target string
	from           string // our address; clientAddr if empty
	header         []string
	body           []byte // nil for none
}

// headerValue returns the value of the last header line of that name.
func (r *rawRequest) headerValue(name string) (v string, ok bool) {
	for _, h := range r.header {
		if n, x, _ := strings.Cut(h, ":"); strings.EqualFold(n, name) {
			v, ok = strings.TrimSpace(x), true
		}
	}
	return v, ok
}

// send returns the answer to the request.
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
		err = fmt.Errorf("%s %s has %d answers", r.method, truncate(r.target, 200), len(got))
	}
	if err != nil {
		return nil, err
	}
	return got[0], nil
}

// exchange sends text on a connection of its own, and returns the answers to it when the node has closed that.
func exchange(n *node, from, text string) (got []*httpResponse, err error) {
	p, err := dialNode(n, from)
	if err != nil {
		return nil, err
	}
	p.conn.SetDeadline(time.Now().Add(waitTimeout))
	p.written.WriteString(text)
	var writing sync.WaitGroup
	writing.Go(func() { io.WriteString(p.conn, text) }) // a node that has had enough does not take all of it
	defer writing.Wait()
	defer p.conn.Close()
	for {
		if _, err := p.r.Peek(1); errors.Is(err, os.ErrDeadlineExceeded) {
			return got, fmt.Errorf("the connection is still open after %d answers", len(got))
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

// A fakeClient is a client of a server in this process. It sees an answer while it is written, and it can stop taking it. In the time of synctest it shows
// that nothing happens.
type fakeClient struct {
	stop context.CancelFunc // the client goes away
	done chan struct{}      // closed when the server is done with the request

	mu       sync.Mutex // guards the rest
	header   http.Header
	status   int
	body     bytes.Buffer
	aborted  bool // the answer ended before it was whole
	stalled  bool // the client takes nothing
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
		time.Sleep(100 * time.Millisecond) // synctest's
		l.mu.Lock()
	}
	return l.body.Write(b)
}

// setReading says whether the client takes what it is sent.
func (l *fakeClient) setReading(yes bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stalled = !yes
}

// response is what has come so far. The status is 0 while there is no answer.
func (l *fakeClient) response() *httpResponse {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &httpResponse{l.status, l.header, bytes.Clone(l.body.Bytes())}
}

// isDone reports whether the server is done with the request.
func (l *fakeClient) isDone() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// A recordedWrite is a part of an answer that was sent at once.
type recordedWrite struct {
	size    int
	timeout time.Duration // that it might take
}

// newAdminRequest is a request of the administrator, or of the key among the headers, to a server of this process.
func newAdminRequest(ctx context.Context, path string, headers ...string) *http.Request {
	r := httptest.NewRequestWithContext(ctx, "GET", path, nil)
	r.Header.Set("X-API-Key", adminKey)
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	return r
}

// startRequest sends a request.
func startRequest(s *server, path string, headers ...string) *fakeClient {
	ctx, stop := context.WithCancel(context.Background())
	l := &fakeClient{stop: stop, done: make(chan struct{}), header: http.Header{}}
	go func() {
		defer close(l.done)
		defer func() {
			p := recover()
			if l.aborted = p == http.ErrAbortHandler; p != nil && !l.aborted {
				panic(p)
			}
		}()
		s.ServeHTTP(l, newAdminRequest(ctx, path, headers...))
	}()
	return l
}

// serveGet has a server of this process answer the administrator. A stream ends when it has sent what there is.
func serveGet(tb testing.TB, s *server, path string, headers ...string) *httpResponse {
	tb.Helper()
	ctx, cancel := context.WithCancel(tb.Context())
	defer cancel()
	if slices.Contains(headers, "text/event-stream") {
		cancel() // a stream looks whether its client is there when there is nothing more to send
	}
	return serveGetContext(tb, s, ctx, path, headers...)
}

// serveGetContext is tell for a client that is there until ctx ends.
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

// startProxy puts a node below the path /confman/. It compresses each answer and gives its tag the form that a proxy gives it, in which %s is what stood in
// the quotes.
func startProxy(t *testing.T, n *node, tag string) *node {
	t.Helper()
	to, err := url.Parse(n.url)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(to)
	proxy.ModifyResponse = func(resp *http.Response) error {
		if old := resp.Header.Get("ETag"); old != "" {
			resp.Header.Set("ETag", fmt.Sprintf(tag, strings.Trim(old, `"`)))
		}
		takesGzip := strings.Contains(resp.Request.Header.Get("Accept-Encoding"), "gzip")
		if !takesGzip || resp.ContentLength <= 0 || resp.Header.Get("Content-Encoding") != "" {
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
		server.CloseClientConnections() // a page follows the trail
		server.Close()
	})
	return &node{id: "proxy", url: server.URL + "/confman", api: server.Listener.Addr().String()}
}

// proxyRequest sends a request through a proxy. Its answers are not those that openapi.json describes. Go asks for compressed answers by itself.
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

// checkThroughProxy does what clients do with tags and lists. Tags are sent back as they came.
func checkThroughProxy(t *testing.T, proxy *node, ns string) {
	t.Helper()
	get := func(address string, want int, headers ...string) *httpResponse {
		t.Helper()
		a := proxyRequest(t, "GET", address, adminKey, "", headers...)
		if a.status != want {
			t.Fatalf("GET %s %q: %v, want %d", address, headers, a, want)
		}
		return a
	}
	path := proxy.url + keyPath(ns, "k")
	filler := strings.Repeat("so long that a proxy compresses it ", 100)
	for _, key := range []string{"a", "b", "k"} {
		if a := proxyRequest(t, "PUT", proxy.url+keyPath(ns, key), adminKey, `{"value":"`+filler+`"}`); a.status != http.StatusCreated {
			t.Fatalf("PUT: %v", a)
		}
	}

	tag := get(path, http.StatusOK).header.Get("ETag")
	t.Logf("a tag is %s", tag)
	get(path, http.StatusNotModified, "If-None-Match", tag)
	get(path+"?wait=50ms", http.StatusNotModified, "If-None-Match", tag)
	for _, want := range []int{http.StatusOK, http.StatusPreconditionFailed} {
		if a := proxyRequest(t, "PUT", path, adminKey, `{"value":"changed"}`, "If-Match", tag); a.status != want {
			t.Fatalf("PUT with If-Match: %s: %v, want %d", tag, a, want)
		}
	}
	get(path, http.StatusOK, "If-None-Match", tag)

	// The next page is where Link says, seen from the page before.
	list := proxy.url + "/api/v1/namespaces/" + ns + "/keys"
	link, _, _ := strings.Cut(strings.TrimPrefix(get(list+"?limit=2", http.StatusOK, "Accept", "text/plain").header.Get("Link"), "<"), ">")
	next, err := url.Parse(list)
	if err == nil {
		next, err = next.Parse(link)
	}
	if err != nil {
		t.Fatalf("Link: %q: %v", link, err)
	}
	if a := get(next.String(), http.StatusOK, "Accept", "text/plain"); string(a.body) != "k\n" {
		t.Errorf("the second page, %s, is %q", next, a.body)
	}
}
