// Watching for changes: long polls (?wait), event streams, and the limit on how many of them a node
// keeps open.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A watch is what a long poll follows.
type watch struct {
	topics     []string // of the notifier
	namespaces []string // where the report in Confman-Running is listed
}

func watchEntry(c *request) (watch, error) {
	return watch{[]string{entryTopic(c)}, []string{c.ns}}, nil
}

func watchNamespace(c *request) (watch, error) {
	return watch{[]string{c.ns}, []string{c.ns}}, nil
}

func entryTopic(c *request) string { return string(entryKey(c.ns, c.key)) }

// withLongPoll turns a read into a long poll if the request has ?wait. While read would respond
// with 304 Not Modified or 404 Not Found, the request blocks and retries whenever a topic changes.
func (s *server) withLongPoll(watchOf func(*request) (watch, error), read handler) handler {
	return func(c *request) error {
		if !c.query.Has("wait") {
			return read(c)
		}
		timeout, err := time.ParseDuration(c.query.Get("wait"))
		isInRange := 0 < timeout && timeout <= maxLongPoll
		if err != nil || !isInRange {
			return errBadRequest.quotef("wait must be a duration such as 30s, at most 5m, not %q",
				truncate(c.query.Get("wait"), 40))
		}
		if c.query.Has("version") {
			return errBadRequest.errorf("wait cannot be combined with version, because a past version never changes")
		}
		cond, err := parseCondition(c.r)
		if err != nil {
			return err
		}
		w, err := watchOf(c)
		if err != nil {
			return err
		}
		unregister, err := s.registerProgram(c, w.namespaces, cond.None)
		if err != nil {
			return err
		}
		defer func() { unregister(c.r.Context().Err() != nil) }()
		if err := s.awaitETags(c, cond.None, timeout); err != nil {
			return err
		}

		return s.longPoll(c, w.topics, timeout, func(last bool) (done bool, err error) {
			err = read(c)
			// If the client sent an ETag, a 404 is news: the resource was deleted.
			stillMissing := cond.None == nil && errors.Is(err, errNotFound)
			unchanged := err == errNotModified || stillMissing
			if unchanged && !last {
				return false, nil
			}
			return true, err
		})
	}
}

// awaitETags waits until this node has applied the revisions in If-None-Match. The client may have
// got them from another node, and a long poll must never show it an older state.
func (s *server) awaitETags(c *request, etags *etagList, timeout time.Duration) error {
	if etags == nil || len(etags.Revisions) == 0 {
		return nil
	}
	err := s.awaitClientRevision(c, slices.Max(etags.Revisions), timeout)
	if err == errFutureRevision {
		return nil // the ETag comes from a different cluster
	}
	return err
}

// longPoll runs a long poll: it calls try immediately and after every change to a topic, until try
// is done. When the request times out or the node shuts down, it calls try once more with last set.
// Limits.MaxWait caps the timeout.
func (s *server) longPoll(c *request, topics []string, timeout time.Duration, try func(last bool) (done bool, err error)) error {
	release, err := s.acquireWatchSlot(c, &s.streams.polls)
	if err != nil {
		return err
	}
	defer release()
	timeout = min(timeout, s.cfg.longPollLimit())
	c.extendDeadline(timeout)
	changed := s.store.notifier.subscribe(topics...)
	defer s.store.notifier.unsubscribe(changed, topics...)
	expired := time.After(min(time.Until(c.start.Add(timeout)), c.caller.maxWait()))

	for last := false; ; {
		if err := c.reauthorizeApplied(); err != nil {
			return err
		}
		done, err := try(last)
		if err != nil {
			return err
		}
		if done || last {
			return nil
		}

		c.recordUse(http.StatusNotModified) // the client may disconnect before it gets a response
		select {
		case <-changed:
		case <-c.caller.ctx.Done(): // the caller's permissions changed
		case <-expired:
			last = true
		case <-s.closing:
			last = true
			c.w.Header()["Connection"] = []string{"close"}
		case <-c.r.Context().Done():
			return errClientClosed.errorf("the client disconnected during a long poll")
		}
	}
}

// extendDeadline marks the request as long-running and lets it take d, plus responseTimeout for the
// client to read the response.
func (c *request) extendDeadline(d time.Duration) {
	c.untimed = true
	http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(d + responseTimeout))
}

// withEventStream serves the audit log as an event stream if the client prefers one, and calls list
// otherwise.
func (s *server) withEventStream(list handler) handler {
	return func(c *request) error {
		c.w.Header().Add("Vary", "Accept")
		if c.prefers("text/event-stream") {
			return s.streamEvents(c)
		}
		return list(c)
	}
}

// An eventStream sends the audit log as Server-Sent Events (HTML standard, section 9.2):
//
//	stream  = start *( event / comment )
//	start   = "id: " revision "-" index LF LF
//	event   = "id: " revision "-" index LF "event: " action LF "data: " JSON LF LF
//	comment = ": " text LF LF
//
// For example:
//
//	id: 41-3
//
//	id: 42-0
//	event: config.set
//	data: {"id":"42-0","revision":42,...}
type eventStream struct {
	c           *request
	consistency readLevel
	filter      eventFilter
	last        eventID // the last event that was sent or filtered out
}

const (
	streamKeepAlive = 15 * time.Second
	// streamChunkBytes is roughly the most that a stream sends in one write.
	streamChunkBytes = 256 << 10
	// revokedStreamGrace is how long a pending write may take once the API key has been revoked.
	revokedStreamGrace = 500 * time.Millisecond
)

// streamEvents streams the events of one namespace or of all, oldest first, until the client
// disconnects or the node shuts down. A client that reconnects to any node with the ID of its last
// event sees no gaps and no duplicates.
func (s *server) streamEvents(c *request) error {
	for _, name := range []string{"limit", "cursor", "each", "until"} {
		if c.query.Has(name) {
			return errBadRequest.errorf("parameter %s does not apply to event streams", name)
		}
	}
	filter, err := c.eventFilter()
	if err != nil {
		return err
	}
	if err := c.checkNamedNamespaces(); err != nil {
		return err
	}
	last, resume, err := s.streamStart(c)
	if err != nil {
		return err
	}
	release, err := s.acquireWatchSlot(c, &s.streams.streams)
	if err != nil {
		return err
	}
	defer release()
	changed := s.store.notifier.subscribe(c.ns)
	defer s.store.notifier.unsubscribe(changed, c.ns)
	fresh, err := s.awaitAuditLog(c)
	if err != nil {
		return err
	}

	if !resume {
		last = revisionEnd(s.store.applied().Revision)
	}
	err = s.awaitClientRevision(c, last.Rev, maxLongPoll)
	if err == errFutureRevision {
		return errGone.errorf("this cluster never reached revision %d; reconnect without an event ID", last.Rev)
	}
	if err != nil {
		return err
	}
	startHash := ""
	err = s.viewFresh(c, fresh, func(v *view) error {
		if err := v.checkStreamStart(c.ns, last); err != nil {
			return err
		}
		if e := v.lastEvent(last); e != nil {
			last, startHash = e.id, fmt.Sprintf("%x", e.hash())
		}
		return nil
	})
	if err != nil {
		return err
	}

	h := c.w.Header()
	// The hash lets a client tell this cluster from one that reuses its event IDs. See also exposeEvent.
	if startHash != "" && !c.query.Has("omit-values") {
		h["Confman-Start-Hash"] = []string{startHash}
	}
	h["Content-Type"] = []string{"text/event-stream"}
	h["Cache-Control"] = []string{"no-store, no-transform"} // a proxy that compresses holds events back
	h["X-Accel-Buffering"] = []string{"no"}                 // asks proxies not to buffer events
	h["Connection"] = []string{"close"}                     // the connection is not reused after a stream
	c.extendDeadline(0)
	if c.r.Method == http.MethodHead {
		return c.sendNoContent(http.StatusOK)
	}
	stream := &eventStream{c, fresh.level, filter, last}
	err = stream.run(changed)
	c.read = nil // the stream has recorded and logged its reads as they happened
	return err
}

// checkNamedNamespaces refuses a stream if the caller may not read a namespace that ?namespaces names
// without a wildcard. The stream's position would pass its events, and the client would never know.
func (c *request) checkNamedNamespaces() error {
	for _, ns := range splitPatterns(c.query.Get("namespaces")) {
		if validNamespace(ns) && !c.caller.can(roleReader, ns) {
			return errForbidden.quotef("this API key may not read %s; remove it from namespaces", ns)
		}
	}
	return nil
}

// streamStart returns the position after which a stream starts, from Last-Event-ID or ?since. resume
// is false if the request has neither, and the stream starts at the current revision.
func (s *server) streamStart(c *request) (last eventID, resume bool, err error) {
	header := c.r.Header.Get("Last-Event-Id")
	if header == "" {
		rev, err := s.revisionParam(c, "since", 0)
		return revisionEnd(rev), c.query.Has("since"), err
	}
	revText, indexText, _ := strings.Cut(header, "-")
	rev, revErr := strconv.ParseUint(revText, 10, 64)
	index, indexErr := strconv.ParseUint(indexText, 10, 16)
	if revErr != nil || indexErr != nil {
		return last, false, errBadRequest.quotef("invalid Last-Event-ID %q; expected an ID such as 42-0", truncate(header, 40))
	}
	return eventID{rev, uint16(index)}, true, nil
}

// checkStreamStart returns an error if a stream cannot resume after id. ns is empty for a stream of
// all namespaces.
func (v *view) checkStreamStart(ns string, id eventID) error {
	state := v.appliedState()
	trimmed := state.Trimmed
	if ns != "" {
		if err := v.checkNamespaceExisted(ns); err != nil {
			return err
		}
		trimmed = v.namespace(ns).Trimmed // trimmed events of other namespaces do not matter
	}
	if id.before(trimmed) {
		return state.trimmedError("read the current state, then resume with since set to its Confman-Revision")
	}
	return v.checkNotSkipped(id.Rev)
}

// run sends events until the client disconnects or the stream has to end. In the latter case it
// returns nil, and the client learns the reason from the response when it reconnects.
func (es *eventStream) run(changed subscription) error {
	c, s := es.c, es.c.s
	keepAlive := time.Tick(streamKeepAlive)
	tokenExpired := time.After(c.caller.maxWait())
	// The initial ID lets a client resume without a gap even if it disconnects before the first event.
	if err := es.send(fmt.Appendf(nil, "id: %v\n\n", es.last)); err != nil {
		return err
	}
	for {
		if es.consistency != staleRead && s.node.readIndex.isTooStale() { // cut off from the leader
			return nil
		}

		var chunk []byte
		more := false
		isAuthorized := false
		err := c.viewAuthorized(func(v *view) (err error) {
			if isAuthorized = c.checkNamedNamespaces() == nil; isAuthorized {
				chunk, more, err = es.next(v)
			}
			return err
		})
		hasFallenBehind := errors.Is(err, errGone) // its next events were trimmed
		if !isAuthorized || hasFallenBehind {
			return nil
		}
		if err != nil {
			return err
		}
		if len(chunk) > 0 {
			c.setRevision(es.last.Rev)
			if c.logsRead(http.StatusOK) {
				c.logRequest(slog.LevelInfo, http.StatusOK, nil)
			}
			if err := es.send(chunk); err != nil {
				return err
			}
		}
		if more || len(chunk) > 0 {
			continue
		}

		select {
		case <-changed:
		case <-c.caller.ctx.Done(): // the caller's permissions changed
		case <-keepAlive:
			if err := es.send([]byte(": \n\n")); err != nil {
				return err
			}
		case <-tokenExpired:
			return nil
		case <-s.closing:
			return nil
		case <-c.r.Context().Done():
			return nil
		}
	}
}

// send writes and flushes a chunk of the stream. Every chunk, even a keep-alive, counts as a read of
// the stream's namespace. A stream of all namespaces reads only those whose events it sends.
func (es *eventStream) send(chunk []byte) error {
	status := http.StatusOK
	if bytes.HasPrefix(chunk, []byte(":")) { // a keep-alive
		status = http.StatusNotModified
	}
	es.c.recordUse(status)
	if es.c.ns == "" {
		es.c.read = nil
	}
	rc := http.NewResponseController(es.c.w)
	rc.SetWriteDeadline(time.Now().Add(responseTimeout))
	// A client must not be able to keep a stream open after revocation by not reading from it. If
	// its API key was only modified, it reconnects.
	stop := context.AfterFunc(es.c.caller.ctx, func() { rc.SetWriteDeadline(time.Now().Add(revokedStreamGrace)) })
	defer stop()
	if err := es.c.write(chunk); err != nil {
		return err
	}
	if err := rc.Flush(); err != nil {
		return errClientClosed.errorf("%v", err)
	}
	return nil
}

// next encodes the next chunk of events. more reports whether it stopped before the end of the log.
func (es *eventStream) next(v *view) (chunk []byte, more bool, err error) {
	state := v.appliedState()
	trimmed := state.Trimmed
	if es.c.ns != "" {
		n := v.namespace(es.c.ns)
		if n == nil {
			return nil, false, nil
		}
		end, index := revisionEnd(state.Revision), &es.c.s.eventIndex
		isIdle := !es.last.before(n.LastEvent)
		if isIdle && es.c.addsRolloutEvents() {
			if index.advance(v) {
				return nil, true, nil
			}
			isIdle = index.rolloutsBetween(es.c.ns, es.last, end) == nil
		}
		if isIdle {
			es.last = end // skip the events of other namespaces
			return nil, false, nil
		}
		trimmed = n.Trimmed
	}
	if es.last.before(trimmed) {
		return nil, false, errGone
	}

	var budget scanBudget
	for e := range v.eventsAfter(es.last) {
		if !budget.take(e) || len(chunk) > streamChunkBytes {
			return chunk, true, nil
		}
		es.last = e.id
		if es.filter(e) {
			chunk = fmt.Appendf(chunk, "id: %v\nevent: %s\ndata: %s\n\n", e.id, e.field("action"), es.c.exposeEvent(e))
		}
	}
	return chunk, false, nil
}

// A watchLimiter counts the event streams and long polls that are open on this node.
type watchLimiter struct {
	mu             sync.Mutex // guards the fields below
	streams, polls int
	byKey          map[[32]byte]int // streams plus polls, by digest of the API key
}

// acquireWatchSlot admits an event stream or a long poll, or returns a 429. count points to the
// matching counter in s.streams. The caller must call release when the watch ends.
func (s *server) acquireWatchSlot(c *request, count *int) (release func(), err error) {
	w := &s.streams
	w.mu.Lock()
	defer w.mu.Unlock()
	limit := min(s.cfg.Limits.MaxStreams, s.cfg.connectionLimit()*3/4) // leave room for other requests
	if open := w.streams + w.polls; open >= limit {
		return nil, errTooManyRequests.errorf(
			"this node already has %d streams and long polls (Limits.MaxStreams); try another node", open)
	}
	key := c.caller.digest // reauthorize may replace c.caller before release runs
	if open := w.byKey[key]; open >= s.cfg.Limits.MaxStreamsPerKey {
		return nil, errTooManyRequests.errorf(
			"this API key already has %d streams and long polls on this node (Limits.MaxStreamsPerKey); try another node", open)
	}

	if w.byKey == nil {
		w.byKey = map[[32]byte]int{}
	}
	*count++
	w.byKey[key]++
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		*count--
		w.byKey[key]--
		if w.byKey[key] == 0 {
			delete(w.byKey, key)
		}
	}, nil
}
