// Long polls (?wait) and event streams, and the limit on how many of them a node holds open.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// withLongPoll lets a read take ?wait. While its answer would be that nothing has changed, or that the thing is missing, the
// answer is held until what subject names changes.
func (s *server) withLongPoll(subject func(*request) string, read func(*request) error) func(*request) error {
	return func(c *request) error {
		if !c.query.Has("wait") {
			return read(c)
		}
		d, err := time.ParseDuration(c.query.Get("wait"))
		if err != nil || d <= 0 || d > maxLongPoll {
			return errBadRequest.quotef("wait must be a time such as 30s, at most 5m, not %q", truncate(c.query.Get("wait"), 40))
		}
		if c.query.Has("version") {
			return errBadRequest.errorf("wait and version exclude each other: an earlier version never changes")
		}
		cond, err := parseCondition(c.r)
		if err != nil {
			return err
		}
		leave, err := s.registerProgram(c, cond.None)
		if err != nil {
			return err
		}
		defer func() { leave(c.r.Context().Err() != nil) }()
		if err := s.awaitETags(c, cond.None, d); err != nil {
			return err
		}

		return s.longPoll(c, subject(c), d, func(last bool) (done bool, err error) {
			err = read(c)
			// A client that knows a tag of what is gone is told so at once.
			nothingNew := err == errNotModified || errors.Is(err, errNotFound) && cond.None == nil
			if nothingNew && !last {
				return false, nil
			}
			return true, err
		})
	}
}

func entryTopic(c *request) string { return string(entryKey(c.ns, c.key)) }

func namespaceTopic(c *request) string { return c.ns }

// awaitETags waits, for at most d, until this node has the revisions in If-None-Match, which the client may have from
// another node. So a waiting client never sees an older state.
func (s *server) awaitETags(c *request, none *etagList, d time.Duration) error {
	if none == nil || len(none.Revisions) == 0 {
		return nil
	}
	err := s.awaitClientRevision(c, slices.Max(none.Revisions), d)
	if err == errFutureRevision {
		return nil // it was seen in another cluster
	}
	return err
}

// longPoll holds an answer: it calls try at once and whenever subject changes, until try is done. When the request is d old
// or the node stops, it calls try for the last time. Limits.MaxWait may end it sooner.
func (s *server) longPoll(c *request, subject string, d time.Duration, try func(last bool) (done bool, err error)) error {
	leave, err := s.acquireWatchSlot(c, &s.streams.polls)
	if err != nil {
		return err
	}
	defer leave()
	d = min(d, s.cfg.longPollLimit())
	c.extendDeadline(d)
	bell := s.store.notifier.subscribe(subject)
	defer s.store.notifier.unsubscribe(subject, bell)
	timer := time.NewTimer(min(time.Until(c.start.Add(d)), c.caller.maxWait()))
	defer timer.Stop()

	last := false
	for {
		if err := c.reauthorize(); err != nil {
			return err
		}
		done, err := try(last)
		if done || last || err != nil {
			return err
		}
		select {
		case <-bell:
		case <-c.caller.ctx.Done():
		case <-timer.C:
			last = true
		case <-s.closing:
			last = true
			c.w.Header()["Connection"] = []string{"close"}
		case <-c.r.Context().Done():
			return errClientClosed.errorf("the client went away while it waited")
		}
	}
}

// extendDeadline lets a request take as long as it was asked to. After d the client has responseTimeout to accept the answer.
func (c *request) extendDeadline(d time.Duration) {
	c.untimed = true
	http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(d + responseTimeout))
}

// withEventStream answers the trail as a stream if the client accepts one, else as a list.
func (s *server) withEventStream(list func(*request) error) func(*request) error {
	return func(c *request) error {
		c.w.Header().Add("Vary", "Accept")
		if c.prefers("text/event-stream") {
			return s.streamEvents(c)
		}
		return list(c)
	}
}

// An event stream is Server-Sent Events (the HTML standard, section 9.2):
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
	filter      *eventFilter
	last        eventID // the last event that was looked at
}

const (
	streamKeepAlive = 15 * time.Second
	// streamChunkBytes is about how much a stream sends at once.
	streamChunkBytes = 256 << 10
	// revokedStreamGrace is how long a client may still read what it was sent after its key was revoked.
	revokedStreamGrace = 500 * time.Millisecond
)

// streamEvents sends the events of a namespace, or of everything, oldest first, until the client goes away or the node stops.
// A client that comes back with the id of its last event misses none and sees none twice, on any node.
func (s *server) streamEvents(c *request) error {
	for _, name := range []string{"limit", "cursor", "each", "until"} {
		if c.query.Has(name) {
			return errBadRequest.errorf("%s is for lists; a stream goes on", name)
		}
	}
	filter, err := c.eventFilter()
	if err != nil {
		return err
	}
	last, given, err := s.streamStart(c)
	if err != nil {
		return err
	}
	leave, err := s.acquireWatchSlot(c, &s.streams.streams)
	if err != nil {
		return err
	}
	defer leave()
	bell := s.store.notifier.subscribe(c.ns)
	defer s.store.notifier.unsubscribe(c.ns, bell)
	age, err := s.awaitAuditLog(c)
	if err != nil {
		return err
	}

	if !given {
		last = revisionEnd(s.store.applied().Revision)
	}
	err = s.awaitClientRevision(c, last.Rev, maxLongPoll)
	if err == errFutureRevision {
		return errGone.errorf("the store never was at revision %d; begin without an id", last.Rev)
	}
	if err != nil {
		return err
	}
	err = s.viewFresh(c, age, func(v *view) error {
		if err := v.checkStreamStart(c.ns, last); err != nil {
			return err
		}
		if newest := v.lastEvent(last); newest != nil {
			last = newest.id
		}
		return nil
	})
	if err != nil {
		return err
	}

	h := c.w.Header()
	h["Content-Type"] = []string{"text/event-stream"}
	h["X-Accel-Buffering"] = []string{"no"} // proxies that know it pass events on at once
	h["Connection"] = []string{"close"}     // nothing follows a stream
	c.extendDeadline(0)
	if c.r.Method == http.MethodHead {
		return c.sendNoContent(http.StatusOK)
	}
	e := &eventStream{c, age.level, filter, last}
	return e.run(bell)
}

// streamStart reads after which event a stream begins. given is false for a stream that begins now.
func (s *server) streamStart(c *request) (last eventID, given bool, err error) {
	said := c.r.Header.Get("Last-Event-Id")
	if said == "" {
		rev, err := s.revisionParam(c, "since", 0)
		return revisionEnd(rev), c.query.Has("since"), err
	}
	rev, index, _ := strings.Cut(said, "-")
	r, err1 := strconv.ParseUint(rev, 10, 64)
	i, err2 := strconv.ParseUint(index, 10, 16)
	if err1 != nil || err2 != nil {
		return last, false, errBadRequest.quotef("Last-Event-ID %q is not the id of an event, such as 42-0", truncate(said, 40))
	}
	return eventID{r, uint16(i)}, true, nil
}

// checkStreamStart returns why a stream of a namespace, or of everything, cannot go on after p.
func (v *view) checkStreamStart(ns string, p eventID) error {
	pos := v.appliedState()
	trimmed := pos.Trimmed
	if ns != "" {
		n := v.namespace(ns)
		if n == nil {
			return neverExistedError(ns)
		}
		trimmed = n.Trimmed // the trimmed events of others are not missed
	}
	if p.before(trimmed) {
		return pos.trimmedError("read what is there now, and follow the trail from that answer's Confman-Revision with since")
	}
	return v.checkNotSkipped(p.Rev)
}

// run sends events until the client goes away or the stream may not go on. Then it ends without an error, and the
// answer to the client's next request says why.
func (e *eventStream) run(bell subscription) error {
	c, s := e.c, e.c.s
	tick := time.NewTicker(streamKeepAlive)
	defer tick.Stop()
	tokenEnds := time.NewTimer(c.caller.maxWait())
	defer tokenEnds.Stop()
	// A client whose connection breaks before the first event comes back with this id, and misses nothing.
	if err := e.send(fmt.Appendf(nil, "id: %v\n\n", e.last)); err != nil {
		return err
	}
	for {
		if c.reauthorize() != nil {
			return nil
		}
		if e.consistency != staleRead && s.node.readIndex.isTooStale() { // this node hears nothing new
			return nil
		}

		var events []byte
		more := false
		err := s.store.view(func(v *view) (err error) {
			events, more, err = e.next(v)
			return err
		})
		if errors.Is(err, errGone) {
			return nil // the client was so slow that events were trimmed before it got them
		}
		if err != nil {
			return err
		}
		if len(events) > 0 {
			if err := e.send(events); err != nil {
				return err
			}
		}
		if more || len(events) > 0 {
			continue
		}

		select {
		case <-bell:
		case <-c.caller.ctx.Done():
		case <-tick.C:
			if err := e.send([]byte(": \n\n")); err != nil {
				return err
			}
		case <-tokenEnds.C:
			return nil
		case <-s.closing:
			return nil
		case <-c.r.Context().Done():
			return nil
		}
	}
}

// send sends a part of the stream at once.
func (e *eventStream) send(b []byte) error {
	rc := http.NewResponseController(e.c.w)
	rc.SetWriteDeadline(time.Now().Add(responseTimeout))
	// A client that does not take what it is sent must not keep a stream that its key has lost. If the key has only
	// changed, the client comes back.
	stop := context.AfterFunc(e.c.caller.ctx, func() { rc.SetWriteDeadline(time.Now().Add(revokedStreamGrace)) })
	defer stop()
	if err := e.c.write(b); err != nil {
		return err
	}
	if err := rc.Flush(); err != nil {
		return errClientClosed.errorf("%v", err)
	}
	return nil
}

// next returns the events that follow, as the stream sends them. more means that there is more to look at.
func (e *eventStream) next(v *view) (events []byte, more bool, err error) {
	pos := v.appliedState()
	cut := pos.Trimmed
	if e.c.ns != "" {
		n := v.namespace(e.c.ns)
		if n == nil {
			return nil, false, nil
		}
		if !e.last.before(n.LastEvent) {
			e.last = revisionEnd(pos.Revision) // what others have changed need not be looked at, now or later
			return nil, false, nil
		}
		cut = n.Trimmed
	}
	if e.last.before(cut) {
		return nil, false, errGone
	}

	looked := 0
	for ev := range v.eventsAfter(e.last) {
		if looked == maxEventsPerView || len(events) > streamChunkBytes {
			return events, true, nil
		}
		looked++
		e.last = ev.id
		if e.filter.match(ev) {
			events = fmt.Appendf(events, "id: %v\nevent: %s\ndata: %s\n\n", ev.id, ev.field("action"), ev.json)
		}
	}
	return events, false, nil
}

// watchLimiter counts the streams and waits that are open on this node.
type watchLimiter struct {
	mu             sync.Mutex // guards the rest
	streams, polls int
	byKey          map[[32]byte]int // both, by the digest of their key
}

// acquireWatchSlot takes a place for a stream or a wait and counts it in count, a member of server.streams. leave gives the place
// back. The error is a 429.
func (s *server) acquireWatchSlot(c *request, count *int) (leave func(), err error) {
	w := &s.streams
	w.mu.Lock()
	defer w.mu.Unlock()
	most := min(s.cfg.Limits.MaxStreams, s.cfg.connectionLimit()*3/4) // others must get in, too
	if w.streams+w.polls >= most {
		return nil, errTooManyRequests.errorf("this node has %d streams and waits, Limits.MaxStreams; try another node", w.streams+w.polls)
	}
	key := c.caller.digest // the caller may be another one before the place is given back
	if w.byKey[key] >= s.cfg.Limits.MaxStreamsPerKey {
		return nil, errTooManyRequests.errorf("this key has %d streams and waits on this node, Limits.MaxStreamsPerKey; try another node", w.byKey[key])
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
