// How long the client waits. Its timeouts limit silence, and not duration: a lookup has its own limit,
// a body that is arriving may finish, and a job may run while its node responds to pings.

package main

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http/httptrace"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// lookupTimeout outlasts a silent name server, to which the resolver gives 5 s, for a name and
	// one search domain.
	lookupTimeout = 12 * time.Second
	// dialTimeout limits connecting, after the lookup.
	dialTimeout = 3 * time.Second
	// nextAddressDelay is the head start of each address of a host over the next, as in RFC 8305.
	nextAddressDelay = 250 * time.Millisecond
	// jobPingInterval is the pause between the pings during a slowJob.
	jobPingInterval = 3 * time.Second
)

// A hostDialer is like a net.Dialer with separate timeouts for the lookup and the connection.
type hostDialer struct {
	resolve    func(ctx context.Context, host string) ([]net.IPAddr, error)
	timedOutAt atomic.Pointer[time.Time] // when a lookup last failed although it had lookupTimeout
}

func (d *hostDialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return dialer.DialContext(ctx, network, address)
	}
	ips, err := d.lookUp(host, silenceTimerOf(ctx))
	if err != nil {
		return nil, err
	}
	return dialFirst(ctx, ips, func(ctx context.Context, ip net.IPAddr) (net.Conn, error) {
		return dialer.DialContext(ctx, network, net.JoinHostPort(ip.String(), port))
	})
}

// lookUp resolves a name while a timer, which may be nil, and those around it are paused. It does not use
// the request's context, whose trace would report the connection to a name server.
//
// For a minute after a timeout, lookups get no extra time. If no name server responds, the waits for each
// node and each attempt would add up.
func (d *hostDialer) lookUp(host string, timer *silenceTimer) ([]net.IPAddr, error) {
	if at := d.timedOutAt.Load(); at != nil && time.Since(*at) < time.Minute {
		ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
		defer cancel()
		return d.resolve(ctx, host)
	}

	for t := timer; t != nil; t = t.outer {
		t.pause()
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	ips, err := d.resolve(ctx, host)
	if os.IsTimeout(err) {
		d.timedOutAt.Store(new(time.Now()))
	}
	for t := timer; t != nil; t = t.outer {
		t.resume(err)
	}
	return ips, err
}

// dialFirst returns the first connection to any of ips, or else the first error. It tries each one as
// soon as another has failed, or after nextAddressDelay.
func dialFirst(ctx context.Context, ips []net.IPAddr, dial func(context.Context, net.IPAddr) (net.Conn, error)) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns := make(chan net.Conn)
	failures := make(chan error, len(ips))
	attempt := func(ip net.IPAddr) {
		conn, err := dial(ctx, ip)
		if err != nil {
			failures <- err
			return
		}
		select {
		case conns <- conn:
		case <-ctx.Done():
			conn.Close()
			failures <- ctx.Err()
		}
	}

	var firstErr error
	for remaining := len(ips); remaining > 0; {
		if len(ips) > 0 {
			go attempt(ips[0])
			ips = ips[1:]
		}
		select {
		case conn := <-conns:
			return conn, nil
		case err := <-failures:
			firstErr = cmp.Or(firstErr, err)
			remaining--
		case <-time.After(nextAddressDelay):
		}
	}
	return nil, firstErr
}

// A silenceTimer cancels the requests of a context. It pauses for a lookup, and restarts whenever part
// of a successful response arrives.
type silenceTimer struct {
	outer *silenceTimer // of an enclosing context; may be nil
	limit time.Duration

	mu        sync.Mutex // guards the fields below
	timer     *time.Timer
	end       time.Time
	pausedAt  time.Time // zero unless it is paused
	isStopped bool
}

type silenceTimerKey struct{}

// silenceTimerOf returns the innermost timer of a context, or nil.
func silenceTimerOf(ctx context.Context) *silenceTimer {
	t, _ := ctx.Value(silenceTimerKey{}).(*silenceTimer)
	return t
}

// startSilenceTimer returns a context that its timer cancels with the given cause.
func startSilenceTimer(ctx context.Context, limit time.Duration, cause error) (context.Context, *silenceTimer) {
	ctx, cancel := context.WithCancelCause(ctx)
	t := &silenceTimer{outer: silenceTimerOf(ctx), limit: limit, end: time.Now().Add(limit)}
	t.timer = time.AfterFunc(limit, func() { cancel(cause) })
	return context.WithValue(ctx, silenceTimerKey{}, t), t
}

func (t *silenceTimer) pause() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer.Stop() {
		t.pausedAt = time.Now()
	}
}

func (t *silenceTimer) resume(lookupErr error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pausedAt.IsZero() {
		return
	}
	left := t.end.Sub(t.pausedAt)
	if os.IsTimeout(lookupErr) { // it counts, but leaves some time for the other nodes
		left = max(time.Until(t.end), left/4)
	}
	t.resetLocked(left)
}

// reset makes the timer expire after d, unless it has been stopped.
func (t *silenceTimer) reset(d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.resetLocked(d)
}

func (t *silenceTimer) resetLocked(d time.Duration) {
	t.end = time.Now().Add(d)
	t.pausedAt = time.Time{}
	if !t.isStopped {
		t.timer.Reset(d)
	}
}

// stop ends the timer without canceling its context.
func (t *silenceTimer) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isStopped = true
	t.timer.Stop()
}

// withSilenceTimeout is like context.WithTimeout, but with a silenceTimer.
func withSilenceTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	ctx, timer := startSilenceTimer(ctx, limit, context.DeadlineExceeded)
	return ctx, func() {
		timer.stop()
		cancel()
	}
}

// timeLeft returns the time until the deadline of a context, or else until its silenceTimer expires.
func timeLeft(ctx context.Context) (left time.Duration, isLimited bool) {
	if deadline, ok := ctx.Deadline(); ok {
		return time.Until(deadline), true
	}
	t := silenceTimerOf(ctx)
	if t == nil {
		return 0, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Until(t.end), true
}

// nodeContext gives each node but the last half of the remaining time.
func nodeContext(ctx context.Context, isLast bool) (context.Context, context.CancelFunc) {
	if left, isLimited := timeLeft(ctx); isLimited && !isLast {
		return withSilenceTimeout(ctx, left/2)
	}
	return context.WithCancel(ctx)
}

// withPatience returns a context whose request times out if connecting takes probeTimeout, or if
// stop is not called within d after that.
func withPatience(ctx context.Context, d time.Duration) (_ context.Context, stop func()) {
	ctx, timer := startSilenceTimer(ctx, probeTimeout, context.DeadlineExceeded)
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { timer.reset(d) }}
	return httptrace.WithClientTrace(ctx, trace), timer.stop
}

// A responseTimeoutError means that a node has received a request, and not responded in time.
type responseTimeoutError struct{}

func (responseTimeoutError) Error() string { return "timeout awaiting response headers" }

// Timeout keeps a write from being resent; see transportError.
func (responseTimeoutError) Timeout() bool { return true }

// withResponseTimeout returns the context for sending r to a node. Call stop once the response has begun.
func (c *apiClient) withResponseTimeout(ctx context.Context, base string, r apiRequest) (_ context.Context, stop func()) {
	if r.patience > 0 {
		return withPatience(ctx, r.patience)
	}
	// The wait begins once the request is sent. Connecting has its own limits, and so has an upload.
	ctx, timer := startSilenceTimer(ctx, time.Hour, responseTimeoutError{})
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		WroteRequest: func(httptrace.WroteRequestInfo) { timer.reset(failoverTimeout) },
	})
	if r.job == nil {
		return ctx, timer.stop
	}

	pingCtx, stopPings := context.WithTimeout(context.Background(), r.job.limit) // without the traces of ctx
	go c.forNode(base).pingDuringJob(pingCtx, r.job, timer)
	return ctx, func() {
		stopPings()
		timer.stop()
	}
}

// A slowJob is a request whose work grows with the node's data. The client waits for as long as the node
// responds to pings, up to a limit: behind a load balancer, another node may respond in place of a hung one.
type slowJob struct {
	activity string
	limit    time.Duration
}

var (
	backupJob = &slowJob{"copying its data", time.Hour}
	auditJob  = &slowJob{"searching its audit log", maxLongPoll} // as long as listEvents allows
)

// pingDuringJob restarts a timer whenever the client's only node responds to a ping, until ctx ends.
func (c *apiClient) pingDuringJob(ctx context.Context, job *slowJob, timer *silenceTimer) {
	showsNotice := isTerminal(os.Stderr)
	for sleepContext(ctx, jobPingInterval) {
		if _, err := c.do(ctx, newPing(failoverTimeout)); err != nil {
			continue
		}
		timer.reset(failoverTimeout)
		if showsNotice {
			warnf("%s is %s; waiting for up to %.0f minutes", stripScheme(c.urls[0]), job.activity, job.limit.Minutes())
			showsNotice = false
		}
	}
}

// An idleTimeoutBody is a response body whose reads fail after bodyIdleTimeout without data.
type idleTimeoutBody struct {
	io.ReadCloser
	timer   *time.Timer // cancels the request
	cancel  func()
	silence *silenceTimer // data restarts it and those around it; may be nil
}

func (b *idleTimeoutBody) Read(p []byte) (int, error) {
	b.timer.Reset(bodyIdleTimeout)
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		for t := b.silence; t != nil; t = t.outer {
			t.reset(t.limit)
		}
	}
	return n, err
}

func (b *idleTimeoutBody) Close() error {
	b.timer.Stop()
	b.cancel()
	return b.ReadCloser.Close()
}
