// How the client sends a request: it fails over to the next node, retries during an election, and
// consults the audit log when the response to a write is lost.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/go-json-experiment/json"
)

// An apiClient talks to the nodes of one cluster. It is not safe for concurrent use, so each goroutine
// takes a copy.
type apiClient struct {
	credentials
	serverChoice
	urls          []string // of the nodes, in the order in which they are tried
	clusterKey    string   // the smallest configured URL, which identifies the cluster in the cache
	caFingerprint string   // the CA fingerprint from a sign-in link, until a node has presented the CA
	http          *http.Client
	comment       string // recorded in the audit log with each write
	staleReads    bool   // a linearizable read has timed out, so later reads do not attempt one
}

const (
	// longPollWait is how long a node may hold a long poll.
	longPollWait = 10 * time.Second
	// failoverTimeout is how long a node may take to respond before the client fails over.
	failoverTimeout = 15 * time.Second
	// bodyIdleTimeout is the same within a response body. It exceeds streamKeepAlive, the heartbeat of a stream.
	bodyIdleTimeout = 25 * time.Second
	// defaultSettleTime is how long a write may take to reach the audit log, unless a node specifies it: the
	// default RequestTimeout plus a margin.
	defaultSettleTime = 6 * time.Second
	// linearizableTimeout is how long a command waits for a quorum before it accepts stale data.
	linearizableTimeout = time.Second
	// probeTimeout limits the requests that a command can do without.
	probeTimeout = 3 * time.Second
)

// An apiRequest is a request that can be sent to any node, any number of times.
type apiRequest struct {
	method string
	path   string
	query  url.Values
	header http.Header
	body   []byte
}

// newRequest returns a request whose query has the given name and value pairs.
func newRequest(method, path string, params ...string) apiRequest {
	req := apiRequest{method: method, path: path, query: url.Values{}, header: http.Header{}}
	for pair := range slices.Chunk(params, 2) {
		req.query.Set(pair[0], pair[1])
	}
	return req
}

func newGetRequest(path string, params ...string) apiRequest {
	return newRequest(http.MethodGet, path, params...)
}

// setParam sets a query parameter unless the value is empty.
func (r apiRequest) setParam(name, value string) {
	if value != "" {
		r.query.Set(name, value)
	}
}

// setFlag adds a query parameter without a value if on is true.
func (r apiRequest) setFlag(name string, on bool) {
	if on {
		r.query.Set(name, "")
	}
}

// An apiResponse is a successful response that has been read completely.
type apiResponse struct {
	status int
	header http.Header
	body   []byte
}

// A consistency is the guarantee that a read asks for.
type consistency string

const (
	linearizable consistency = "consistent" // confirmed by a quorum
	anyReplica   consistency = ""           // within the node's staleness limit
	allowStale   consistency = "stale"      // whatever the node has

	preferLinearizable consistency = "prefer" // see readLatest
)

// read sends a GET request, retrying during an election.
func (c *apiClient) read(ctx context.Context, req apiRequest, level consistency) (resp apiResponse, err error) {
	if level != preferLinearizable {
		req.setFlag(string(level), level != anyReplica)
		return c.doWithRetry(ctx, req)
	}
	err = c.readLatest(ctx, func(ctx context.Context, level consistency) (time.Duration, error) {
		req.query.Del("consistent")
		req.setFlag("consistent", level == linearizable)
		resp, err = c.do(ctx, req)
		return resp.age(), err
	})
	return resp, err
}

// readLatest attempts a linearizable read. If no quorum confirms it in time, it reads from any
// replica and warns once. The read function returns the maximum age of its data, or 0 if unknown.
func (c *apiClient) readLatest(ctx context.Context, read func(context.Context, consistency) (time.Duration, error)) error {
	if !c.staleReads {
		ctx, cancel := context.WithTimeout(ctx, linearizableTimeout)
		defer cancel()
		if _, err := read(ctx, linearizable); !isUnreachable(err) {
			return err
		}
	}

	var age time.Duration
	err := electionRetryPolicy(isUnavailable).do(ctx, func() (err error) {
		age, err = read(ctx, anyReplica)
		return err
	})
	if !c.staleReads && !isUnreachable(err) { // a "not found" may be stale too
		c.staleReads = true
		old := "old"
		if age > 0 {
			old = fmt.Sprintf("%d s old", age/time.Second)
		}
		warnf("the newest state was not to be had within %v, so this may be %s", linearizableTimeout, old)
	}
	return err
}

// age returns the staleness of a response, rounded up to a second, or 0 if it is unknown.
func (r apiResponse) age() time.Duration {
	ms, err := strconv.Atoi(r.header.Get("Confman-Staleness-Ms"))
	if err != nil || ms < 0 {
		return 0
	}
	return time.Duration(ms/1000+1) * time.Second
}

// mutate sends a write, and applies it at most once. If the outcome is unknown, the audit log
// decides: a write that has not appeared there after a while never will, and is sent again.
func (c *apiClient) mutate(ctx context.Context, req apiRequest) (apiResponse, error) {
	req.setParam("comment", c.comment)
	req.header.Set("X-Correlation-Id", rand.Text())
	for range 3 {
		resp, err := c.doWithRetry(ctx, req)
		if err == nil && isMutatingRequest(req.method, req.query) {
			c.warnIfAmbiguous()
		}
		failed, ok := errors.AsType[*apiError](err)
		if !ok || !failed.outcomeUnknown {
			return resp, err
		}

		warnf("it is not known yet whether the change was made; looking into the audit trail in %v", failed.settleTime)
		time.Sleep(failed.settleTime)
		events, err := c.eventsForWrite(ctx, req)
		if err != nil {
			return resp, fmt.Errorf("it is not known whether the change was made: %w", err)
		}
		if len(events) > 0 {
			c.warnIfAmbiguous()
			revision := events[len(events)-1].Revision
			resp.header = http.Header{"Confman-Revision": {strconv.FormatUint(revision, 10)}}
			resp.body = fmt.Appendf(nil, `{"revision":%d,"changed":%d}`, revision, len(events))
			return resp, nil
		}
		if failed.timedOut {
			return resp, errors.New("no answer came, and the audit trail does not have the change; look again in a minute before you repeat it, because it may still arrive")
		}
	}
	return apiResponse{}, errors.New("nothing was changed in three tries; try again later")
}

// eventsForWrite returns the audit events that a write has caused.
func (c *apiClient) eventsForWrite(ctx context.Context, write apiRequest) ([]event, error) {
	path := auditPath("") // API keys belong to no namespace
	for _, prefix := range []string{"/api/v1/config/", "/api/v1/namespaces/"} {
		if ns, ok := strings.CutPrefix(write.path, prefix); ok {
			path += "/" + ns
		}
	}
	req := newGetRequest(path, "correlationId", write.header.Get("X-Correlation-Id"))
	events, err := collect(listItems[event](ctx, c, req, linearizable))
	if isNotFound(err) { // the write would have created the namespace
		return nil, nil
	}
	return events, err
}

// A retryPolicy describes how an operation is retried.
type retryPolicy struct {
	retryable func(error) bool // nil retries every error
	pause     time.Duration    // between attempts
	maxPause  time.Duration    // if set, the pause doubles up to this
	limit     time.Duration    // if set, no attempt starts later than this

	warn       func(error)   // reports the first failure
	warnAfter  time.Duration // earlier failures are not reported
	warnOnEach bool          // also report each failure that differs from the last one
}

// do calls attempt until it succeeds or the policy gives up, and returns its last error.
func (p retryPolicy) do(ctx context.Context, attempt func() error) error {
	start, reported := time.Now(), ""
	for pause := p.pause; ; pause = max(p.pause, min(2*pause, p.maxPause)) {
		err := attempt()
		if err == nil || p.retryable != nil && !p.retryable(err) {
			return err
		}
		if p.limit > 0 && time.Since(start)+pause > p.limit {
			return err
		}
		isNew := reported == "" || p.warnOnEach && reported != err.Error()
		if isNew && time.Since(start) >= p.warnAfter {
			reported = err.Error()
			p.warn(err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return err
		}
	}
}

// electionRetryPolicy returns the policy that outlasts an election or the restart of a node.
func electionRetryPolicy(retryable func(error) bool) retryPolicy {
	return retryPolicy{
		retryable: retryable,
		pause:     500 * time.Millisecond,
		limit:     failoverTimeout,
		warn:      func(err error) { warnf("%v; trying for %v", err, failoverTimeout) },
		warnAfter: failoverTimeout / 5,
	}
}

// doWithRetry is do, retried during an election. It fails immediately if no node is reachable.
func (c *apiClient) doWithRetry(ctx context.Context, req apiRequest) (resp apiResponse, err error) {
	err = electionRetryPolicy(isUnavailable).do(ctx, func() error {
		resp, err = c.do(ctx, req)
		return err
	})
	return resp, err
}

// do sends a request and reads the whole response.
func (c *apiClient) do(ctx context.Context, req apiRequest) (apiResponse, error) {
	resp, err := c.send(ctx, req)
	if err != nil {
		return apiResponse{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		unknown := isMutatingRequest(req.method, req.query)
		return apiResponse{}, &apiError{status: http.StatusBadGateway, message: err.Error(), outcomeUnknown: unknown, settleTime: defaultSettleTime}
	}
	return apiResponse{resp.StatusCode, resp.Header, body}, nil
}

// send tries the nodes in order until one accepts the request. That node is tried first next time.
func (c *apiClient) send(ctx context.Context, req apiRequest) (*http.Response, error) {
	var refused error
	var unreached []string
	for i, base := range c.urls {
		resp, err := c.sendTo(ctx, base, req, i == len(c.urls)-1)
		if err == nil {
			c.urls = slices.Concat(c.urls[i:], c.urls[:i])
			return resp, nil
		}
		if !isTransient(err) {
			return nil, err
		}
		if _, responded := errors.AsType[*apiError](err); responded {
			refused = err
		} else {
			unreached = append(unreached, err.Error())
		}
	}
	if refused != nil {
		return nil, refused
	}
	return nil, unreachableError(strings.Join(unreached, "; "))
}

// nodeContext gives each node but the last half of the remaining time.
func nodeContext(ctx context.Context, isLast bool) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok && !isLast {
		return context.WithTimeout(ctx, time.Until(deadline)/2)
	}
	return context.WithCancel(ctx)
}

// sendTo sends a request to one node. It accepts only a response that comes from Confman.
func (c *apiClient) sendTo(ctx context.Context, base string, r apiRequest, isLast bool) (_ *http.Response, err error) {
	ctx, cancel := nodeContext(ctx, isLast)
	defer func() {
		if err != nil { // otherwise closing the body cancels
			cancel()
		}
	}()
	if c.caFingerprint != "" {
		if err := c.trustPinnedCA(ctx, base); err != nil {
			return nil, err
		}
	}
	key, err := c.currentKey()
	if err != nil {
		return nil, err
	}

	var connected atomic.Bool // to the last node, if there is a redirect to the leader
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	req, err := http.NewRequestWithContext(ctx, r.method, base+r.path+"?"+r.query.Encode(), bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	req.Header = r.header.Clone()
	req.Header.Set("X-API-Key", key)
	resp, err := c.http.Do(req)
	if err != nil {
		c.http.CloseIdleConnections() // they may be dead too
		return nil, c.transportError(req, base, err.(*url.Error), connected.Load())
	}

	resp.Body = &idleTimeoutBody{resp.Body, time.AfterFunc(bodyIdleTimeout, cancel), cancel}
	if err := checkResponse(resp, base); err != nil {
		resp.Body.Close()
		return nil, err
	}
	if tag := resp.Header.Get("ETag"); tag != "" {
		resp.Header.Set("ETag", proxiedETag.ReplaceAllString(tag, `"$1"`))
	}
	return resp, nil
}

// transportError says what it means that no answer came to a request. If there was no connection, nobody has it.
func (c *apiClient) transportError(req *http.Request, base string, err *url.Error, wasConnected bool) error {
	isBroken := wasConnected && !err.Timeout()
	if isBroken && strings.HasPrefix(base, "http:") && c.requiresHTTPS(base) { // so the server has not read the request
		return httpsRequiredError(base)
	}
	if wasConnected && isMutatingRequest(req.Method, req.URL.Query()) {
		return &apiError{message: err.Error(), outcomeUnknown: true, timedOut: err.Timeout(), settleTime: defaultSettleTime}
	}
	return unreachableError(fmt.Sprintf("no answer from %s: %v%s%s", base, networkCause(err), connectionHint(err), proxyHint(req)))
}

func httpsRequiredError(base string) error {
	return unreachableError(fmt.Sprintf("%s speaks HTTPS; write %s", base, strings.Replace(base, "http:", "https:", 1)))
}

// followLeaderRedirect follows a redirect only if a node sends it, to the leader. Go would follow any other one too, with the API key, and would make a read of a write.
func followLeaderRedirect(next *http.Request, before []*http.Request) error {
	namesLeader := isNodeResponse(next.Response) && next.Response.StatusCode == http.StatusTemporaryRedirect
	if namesLeader && len(before) < 3 {
		return nil
	}
	return http.ErrUseLastResponse
}

// proxiedETag matches a node's ETag, also as a proxy changes it that compresses the answer: W/"35" or "35-gzip".
var proxiedETag = regexp.MustCompile(`^(?:W/)?"([0-9]+)(?:[^0-9"][^"]*)?"$`)

// An idleTimeoutBody is the body of an answer. Reading it fails if nothing comes for bodyIdleTimeout.
type idleTimeoutBody struct {
	io.ReadCloser
	timer  *time.Timer // ends the request
	cancel func()
}

func (b *idleTimeoutBody) Read(p []byte) (int, error) {
	b.timer.Reset(bodyIdleTimeout)
	return b.ReadCloser.Read(p)
}

func (b *idleTimeoutBody) Close() error {
	b.timer.Stop()
	b.cancel()
	return b.ReadCloser.Close()
}

// checkResponse returns the error in an answer, or nil if a node has done what it was asked for.
func checkResponse(resp *http.Response, base string) error {
	redirects := resp.StatusCode >= 300 && resp.StatusCode < 400 && resp.StatusCode != http.StatusNotModified
	if isNodeResponse(resp) && redirects {
		return &apiError{status: http.StatusServiceUnavailable, message: "the nodes do not agree yet which of them leads; try again"}
	}
	if resp.StatusCode >= 500 || isNodeResponse(resp) && resp.StatusCode >= 400 {
		return parseAPIError(resp, base)
	}
	if isNodeResponse(resp) {
		return nil
	}

	to, err := resp.Location()
	if redirects && err == nil {
		to.Path, _, _ = strings.Cut(to.Path, "/api/")
		to.RawPath, to.RawQuery, to.Fragment = "", "", ""
		return unreachableError(fmt.Sprintf("%s sends confman on to %s, where it does not go with the API key; if Confman is there, set CONFMAN_URL=%s%s",
			base, to.Redacted(), to.Redacted(), proxyHint(resp.Request)))
	}
	page, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
	if resp.StatusCode == http.StatusBadRequest && httpsRequiredPattern.Match(page) {
		return httpsRequiredError(base)
	}
	text := fmt.Sprintf("%s answers %s, but not as Confman does: the header Confman-Node is missing, so a sign-in page, a proxy or another program answers there%s",
		base, resp.Status, proxyHint(resp.Request))
	if isMutatingRequest(resp.Request.Method, resp.Request.URL.Query()) && resp.StatusCode < 300 {
		// It may have been a node all the same, whose headers got lost.
		return errors.New(text + "; it is not known whether the change was made")
	}
	return unreachableError(text)
}

// isNodeResponse reports whether an answer is a node's. Others may stand in between: a proxy, a load balancer, the sign-in page of a network.
func isNodeResponse(resp *http.Response) bool { return resp.Header.Get("Confman-Node") != "" }

// parseAPIError is the error in an answer.
func parseAPIError(resp *http.Response, base string) *apiError {
	b, _ := io.ReadAll(resp.Body)
	var p problemDocument
	if json.Unmarshal(b, &p) != nil || p.Detail == "" {
		p.Detail = base + " answers " + resp.Status + proxyHint(resp.Request)
	}

	if p.TrimmedThrough == 0 {
		// An older server has the revision only in the detail. Any other text leaves the field zero.
		fmt.Sscanf(p.Detail, frozenTrimmed, &p.TrimmedThrough)
	}

	e := &apiError{status: resp.StatusCode, message: p.Detail, settleTime: defaultSettleTime, trimmedThrough: p.TrimmedThrough}
	if e.status == http.StatusNotFound {
		e.message += notFoundHint(resp.Request.URL)
	}
	e.outcomeUnknown = isMutatingRequest(resp.Request.Method, resp.Request.URL.Query()) && resp.StatusCode >= 500 && p.Outcome != "not-applied"
	seconds, err := strconv.Atoi(resp.Header.Get("Retry-After"))
	if err == nil {
		e.settleTime = min(max(time.Duration(seconds)*time.Second, time.Second), time.Minute)
	}
	return e
}

// isMutatingRequest reports whether a request changes something, if a node gets it.
func isMutatingRequest(method string, q url.Values) bool {
	return method != http.MethodGet && !q.Has("dry-run")
}

// A apiError is the answer of a node that did not do what it was asked for. Its text is the node's.
type apiError struct {
	status         int
	message        string
	outcomeUnknown bool          // the change may have been made all the same
	timedOut       bool          // no answer came, so the request may still be on its way
	settleTime     time.Duration // how long until the trail knows

	trimmedThrough uint64 // for a 410: the newest revision removed from the audit log
}

func (e *apiError) Error() string { return e.message }

// Is matches the kinds of problem that have the same status, such as errNotFound. A node that cannot
// serve the request now also matches errUnreachable.
func (e *apiError) Is(target error) bool {
	if k, ok := target.(*problemKind); ok {
		return e.status == k.status
	}
	cannotServe := e.status >= 500 && e.status != http.StatusInsufficientStorage
	return target == errUnreachable && cannotServe && !e.outcomeUnknown
}

// isNotFound reports whether a node responded with 404.
func isNotFound(err error) bool { return errors.Is(err, errNotFound) }

// isUnreachable reports whether no node accepted a request.
func isUnreachable(err error) bool { return errors.Is(err, errUnreachable) }

// isUnavailable reports whether a node responded that it cannot serve a request now.
func isUnavailable(err error) bool {
	_, responded := errors.AsType[*apiError](err)
	return responded && isUnreachable(err)
}

// isTransient reports whether another node, or a later attempt, may accept a request.
func isTransient(err error) bool { return isUnreachable(err) || errors.Is(err, errTooManyRequests) }

// errUnreachable says that no node took a request, so nothing was changed.
var errUnreachable = errors.New("no answer from a node")

// An unreachableError is errUnreachable with its cause.
type unreachableError string

func (e unreachableError) Error() string { return string(e) }

func (e unreachableError) Is(err error) bool { return err == errUnreachable }

// networkCause returns what went wrong with a request, without the request.
func networkCause(err error) error {
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "dial" {
		err = e.Err
	}
	return err
}

// connectionHint says what to do about a server that is not running, speaks HTTP instead of HTTPS, or has a certificate that this machine does not know.
func connectionHint(err error) string {
	if errors.Is(err, syscall.ECONNREFUSED) {
		return "; is the server running?"
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return "; write http:// instead of https://"
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "; the link that confman key add prints makes its certificate known, and so does confman login URL -ca FILE, or CONFMAN_CA"
	}
	return ""
}

// proxyHint names the proxy through which a request goes, and how to leave it out. It is empty if there is none.
func proxyHint(req *http.Request) string {
	proxy, err := http.ProxyFromEnvironment(req)
	if err != nil || proxy == nil {
		return ""
	}
	return fmt.Sprintf("; the request went to the proxy %s; NO_PROXY=%s leaves the proxy out", proxy.Redacted(), req.URL.Hostname())
}

// requiresHTTPS reports whether a server refuses requests without TLS. It may do so before it has read a whole request, and then only the connection breaks.
func (c *apiClient) requiresHTTPS(base string) bool {
	resp, err := c.http.Get(base + "/health")
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	page, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
	return resp.StatusCode == http.StatusBadRequest && httpsRequiredPattern.Match(page)
}

// httpsRequiredPattern matches what Go and nginx answer to a request without TLS.
var httpsRequiredPattern = regexp.MustCompile(`HTTP request .*HTTPS`)
