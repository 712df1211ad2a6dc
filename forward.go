// A write goes to the leader. A node that does not lead passes it on, or answers with the leader's address, and waits until it has the write too.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// routeWrite decides where a write goes. If done, it is answered. Otherwise this node serves it, or with an error refuses it.
func (s *server) routeWrite(c *request) (done bool, err error) {
	stage := s.stage.Load()
	if stage == draining {
		return false, errDraining
	}
	if stage == serving && s.node.isLeader() {
		return false, nil
	}
	if why := s.node.oldCluster.blockReason(); why != "" {
		return false, errNoLeader.errorf("this node takes no changes: %s", why)
	}
	if c.r.Header[headerForwarded] != nil {
		return false, errNoLeader.errorf("this node does not lead, and the write was passed on already; try again")
	}
	id, api := s.node.leader()
	if id == "" || id == s.node.id {
		return false, errNoLeader.errorf("no leader is known; try again")
	}

	if s.cfg.Cluster.Forward || isConsul(c.r) { // Consul clients do not follow redirects
		return true, s.forward(c, id)
	}
	c.w.Header()["Location"] = []string{api + c.r.URL.RequestURI()}
	return false, errNotLeader.errorf("this node follows; send the write to %s (curl -L does)", api)
}

var errDraining = errUnavailable.errorf("this node is shutting down; try again, here or on another node")

// forward passes a write on to the leader, with the client's own key and headers, and answers what the leader says once
// this node has applied the write.
func (s *server) forward(c *request, leader string) error {
	if err := c.readBody(); err != nil {
		return err
	}
	if err := c.encryptBody(); err != nil {
		return err
	}
	deadline := c.start.Add(s.cfg.requestTimeout())
	ctx, cancel := context.WithDeadline(c.r.Context(), deadline)
	defer cancel()
	until, err := s.node.readIndex.leaderTime(ctx, leader, deadline)
	if err != nil {
		return err
	}
	req, err := c.newForwardRequest(ctx, leader, until)
	if err != nil {
		return err
	}
	resp, err := s.sendToLeader(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		return forwardingInterrupted(err)
	}

	if resp.StatusCode < 300 {
		if err := s.awaitForwardedWrite(ctx, c, resp); err != nil {
			return err
		}
		if strings.HasPrefix(c.r.URL.Path, "/api/v1/keys/") { // a new key is used at once
			s.auth.loadKeys()
		}
	}
	h := c.w.Header()
	for name, v := range resp.Header {
		if !slices.Contains(localResponseHeaders, name) {
			h[name] = v
		}
	}
	c.setRevision(s.store.applied().Revision)
	if resp.StatusCode != http.StatusNoContent {
		h["Content-Length"] = []string{strconv.Itoa(len(answer))}
	}
	c.w.WriteHeader(resp.StatusCode)
	return c.write(answer)
}

// sendToLeader sends a write that is passed on. The error says whether it may have arrived.
func (s *server) sendToLeader(req *http.Request) (*http.Response, error) {
	var connected atomic.Bool // from then on the write may be on its way
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	ctx := httptrace.WithClientTrace(req.Context(), trace)
	resp, err := s.node.network.forwardTransport.Load().RoundTrip(req.WithContext(ctx))
	if err == nil {
		return resp, nil
	}
	// Go's transport dials anew only if nothing was sent on the old connection.
	op, ok := errors.AsType[*net.OpError](err)
	redialed := ok && op.Op == "dial"
	if !connected.Load() || redialed {
		return nil, &problem{kind: errUnavailable, detail: "the leader was not reached in time; try again", cause: err}
	}
	return nil, forwardingInterrupted(err)
}

func forwardingInterrupted(err error) error {
	return &problem{kind: errOutcomeUnknown, cause: err, detail: "the connection to the leader broke with the write under way; it may or may not be made: " + unknownOutcomeHint}
}

// awaitForwardedWrite waits until this node has applied a write that the leader has made, so that the client reads it here.
func (s *server) awaitForwardedWrite(ctx context.Context, c *request, resp *http.Response) error {
	rev, err := strconv.ParseUint(resp.Header.Get("Confman-Revision"), 10, 64)
	if err != nil {
		return forwardingInterrupted(fmt.Errorf("leader %s: Confman-Revision: %w", resp.Request.URL.Host, err))
	}
	c.setRevision(rev)
	isRemoved := c.r.Method == http.MethodDelete && c.r.PathValue("id") == s.node.id // then this node is sent nothing more
	if !isRemoved && !s.store.waitForRevision(ctx, rev) {
		return errOutcomeUnknown.errorf("the leader made the write as revision %d, but this node has not applied it in time", rev)
	}
	return nil
}

// localResponseHeaders are those of the leader's answer that this node sets itself.
var localResponseHeaders = []string{"Confman-Node", "Confman-Revision", "Connection", "Content-Length", "Date"}

// These headers go with a write that a node passes on to the leader: which node passes it on, the client's address, and
// when that node gives up, by the leader's clock in nanoseconds since 1970. A leader that was paused must not propose
// what was given up.
const (
	headerForwarded = "Confman-Forwarded"
	headerSource    = "Confman-Source"
	headerDeadline  = "Confman-Deadline"
)

// newForwardRequest makes the request that passes a write on. until is when this node gives it up, by the leader's clock.
func (c *request) newForwardRequest(ctx context.Context, leader string, until int64) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, c.r.Method, "http://"+leader+c.r.URL.RequestURI(), bytes.NewReader(c.rawBody))
	if err != nil {
		return nil, err
	}
	req.Header = c.r.Header.Clone()
	for _, name := range strippedRequestHeaders {
		req.Header.Del(name)
	}
	if req.Header["User-Agent"] == nil {
		req.Header["User-Agent"] = []string{""} // send none rather than Go's
	}
	req.Header["X-Correlation-Id"] = []string{c.id}
	req.Header[headerForwarded] = []string{c.s.node.id}
	req.Header[headerSource] = []string{c.clientAddr()}
	req.Header[headerDeadline] = []string{strconv.FormatInt(until, 10)}
	return req, nil
}

// strippedRequestHeaders are the headers of a request that the leader does not get.
var strippedRequestHeaders = []string{
	"Connection", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade", "Expect", "Content-Length", // of this connection
	// With these Go's transport sends a write again when its connection breaks, and the second answer would hide that
	// the first was applied.
	"Idempotency-Key", "X-Idempotency-Key",
}

// deadline is when a write is given up.
func (c *request) deadline() time.Time {
	own := c.start.Add(c.s.cfg.requestTimeout())
	nanos, err := strconv.ParseInt(c.r.Header.Get(headerDeadline), 10, 64)
	if err != nil {
		return own
	}
	// A client that makes this header up can only shorten its own time.
	if said := time.Unix(0, nanos); said.Before(own) {
		return said
	}
	return own
}
