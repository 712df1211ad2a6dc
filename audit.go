// The audit log: its events, the hash chain that links them, and the handlers that list and verify
// them. Event streams are in watch.go.

package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/go-json-experiment/json"
)

// An event is one change as the audit trail keeps it, the same on every node. Members that do not concern
// an action are empty, 0 or null, never missing.
type event struct {
	ID            string  `json:"id"` // <revision>-<index within it>
	Revision      uint64  `json:"revision"`
	Timestamp     string  `json:"timestamp"`
	Action        string  `json:"action"`
	Actor         string  `json:"actor"` // the principal, never its key
	Namespace     string  `json:"namespace"`
	Key           string  `json:"key"`
	Type          string  `json:"type"`
	Version       uint64  `json:"version"` // of a delete: the last version there was
	OldValue      *string `json:"oldValue"`
	NewValue      *string `json:"newValue"`
	Comment       string  `json:"comment"` // why, in the client's words
	CorrelationID string  `json:"correlationId"`
	Source        string  `json:"source"` // IP address of the client

	// Hash is SHA-256 over the hash of the event before it in lower-case hex (64 zeros before the first
	// event), a line feed, and this event as JSON without the member hash.
	Hash string `json:"hash,omitzero"`
}

// hashEvent returns the hash of an event. text is the event without the member hash, and before is the hash of the
// one before it.
func hashEvent(before [32]byte, text []byte) [32]byte {
	hashed := make([]byte, 0, 65+len(text))
	hashed = hex.AppendEncode(hashed, before[:])
	hashed = append(hashed, '\n')
	hashed = append(hashed, text...)
	return sha256.Sum256(hashed)
}

// hashPrefix and hashSuffix are how a stored event ends, around the 64 digits of its hash.
const (
	hashPrefix = `,"hash":"`
	hashSuffix = `"}`
)

// An eventRecord is a stored event.
type eventRecord struct {
	id       eventID
	prev     eventID    // the event before it in the same namespace
	history  keyHistory // of its key
	replaced []byte     // see store
	json     []byte     // as it is sent
}

func parseEvent(key, value []byte) *eventRecord {
	if len(key) != eventIDSize || len(value) < eventIDSize {
		panic(corruptf("event %x", key))
	}
	past, rest := parseKeyHistory(value[eventIDSize:])
	if len(rest) < 4 || uint64(len(rest)-4) < uint64(binary.BigEndian.Uint32(rest)) {
		panic(corruptf("event %x", key))
	}
	size, rest := binary.BigEndian.Uint32(rest), rest[4:]
	return &eventRecord{id: decodeEventID(key), prev: decodeEventID(value), history: past, replaced: rest[:size], json: rest[size:]}
}

// event decodes the event.
func (e *eventRecord) event() *event {
	return decodeStored[event](e.id.appendTo(nil), e.json)
}

// field returns the text of a member that is a string without escapes, such as the action or the time.
func (e *eventRecord) field(name string) string {
	_, rest, _ := bytes.Cut(e.json, []byte(`,"`+name+`":"`))
	text, _, _ := bytes.Cut(rest, []byte(`"`))
	return string(text)
}

// comment returns the member comment, without decoding the values.
func (e *eventRecord) comment() (text string) {
	_, rest, _ := bytes.Cut(e.json, []byte(`,"comment":`))
	quoted, _, _ := bytes.Cut(rest, []byte(`,"correlationId":`))
	if json.Unmarshal(quoted, &text) != nil {
		panic(corruptf("event %v", e.id))
	}
	return text
}

// hash is the event's own, from the end of its text.
func (e *eventRecord) hash() (h [32]byte) {
	start := len(e.json) - len(hashSuffix) - 64
	if start >= 0 {
		hex.Decode(h[:], e.json[start:start+64])
	}
	return h
}

// hashValid reports whether the event has the hash that its text gives after an event with hash before.
func (e *eventRecord) hashValid(before [32]byte) bool {
	end := len(e.json) - len(hashSuffix) - 64 - len(hashPrefix)
	if end < 0 {
		return false
	}
	text := append(bytes.Clone(e.json[:end]), '}')
	return hashEvent(before, text) == e.hash()
}

// oldEntry returns the entry that the event replaced, or nil if the key was not there.
func (e *eventRecord) oldEntry() *entry {
	if len(e.replaced) == 0 {
		return nil
	}
	ev := e.event()
	replaced := new(entry)
	if json.Unmarshal(e.replaced, replaced) != nil || ev.OldValue == nil {
		panic(corruptf("event %v", e.id))
	}
	replaced.Namespace = ev.Namespace
	replaced.Key = ev.Key
	replaced.Value = *ev.OldValue
	return replaced
}

// event finds the event at p. It returns nil if the trail does not have it, or no longer.
func (v *view) event(p eventID) *eventRecord {
	return lookup(v, bucketAudit, p.appendTo(nil), parseEvent)
}

// lastEvent returns the newest event at or before p, or nil if the audit log has none.
func (v *view) lastEvent(p eventID) *eventRecord {
	for e := range v.eventsBackward("", p) {
		return e
	}
	return nil
}

// mustEvent finds the event at p. Another record names it, so it must be there.
func (v *view) mustEvent(p eventID) *eventRecord {
	e := v.event(p)
	if e == nil {
		panic(corruptf("event %v is not there", p))
	}
	return e
}

// currentAt says who made a revision, and when. If its events were trimmed, only the revision is known.
func (v *view) currentAt(rev uint64) *currentState {
	e := v.event(eventID{rev, 0})
	if e == nil {
		return &currentState{Revision: rev}
	}
	ev := e.event()
	return &currentState{Revision: rev, UpdatedBy: ev.Actor, UpdatedAt: ev.Timestamp}
}

// revisionEnd is the place after the last event of a revision.
func revisionEnd(rev uint64) eventID { return eventID{rev, math.MaxUint16} }

// eventsAfter yields the events after p, oldest first. If p was trimmed, it begins with the oldest event that is left.
func (v *view) eventsAfter(p eventID) iter.Seq[*eventRecord] {
	return func(yield func(*eventRecord) bool) {
		pos := v.appliedState()
		last := pos.Trimmed // what the next event must come after; p itself may be the place of none
		if start := v.lastEvent(p); start != nil {
			last = start.id
		}
		for e := range parseEach(v.scan(bucketAudit, nil, last.appendTo(nil)), parseEvent) {
			if e.id == last {
				continue
			}
			if !e.follows(last) {
				panic(gapAfter(last))
			}
			if !yield(e) {
				return
			}
			last = e.id
		}
		if last.Rev < pos.Revision {
			panic(corruptf("the trail ends at revision %d, and the store is at %d", last.Rev, pos.Revision))
		}
	}
}

// eventsBackward yields the events at or before p, newest first: those of a namespace, or all if ns is empty.
func (v *view) eventsBackward(ns string, p eventID) iter.Seq[*eventRecord] {
	return func(yield func(*eventRecord) bool) {
		if ns == "" {
			v.walkLogBackward(p, yield)
		} else {
			v.walkNamespaceBackward(ns, p, yield)
		}
	}
}

// sampleEventsBackward is until with only the last event of each change and its first ones, as many as most says.
func (v *view) sampleEventsBackward(ns string, p eventID, most uint16) iter.Seq[*eventRecord] {
	return func(yield func(*eventRecord) bool) {
		for isCut := true; isCut; {
			isCut = false
			for e := range v.eventsBackward(ns, p) {
				if !yield(e) {
					return
				}
				if e.id.Index > most {
					p = eventID{e.id.Rev, most - 1}
					isCut = true
					break
				}
			}
		}
	}
}

func (v *view) walkLogBackward(p eventID, yield func(*eventRecord) bool) {
	pos := v.appliedState()
	cur := v.tx.Bucket(bucketAudit).Cursor()
	key, rec := seek(cur, bucketAudit, p.appendTo(nil))
	if key == nil {
		key, rec = cur.Last()
	} else if p.before(decodeEventID(key)) {
		key, rec = cur.Prev()
	}

	var newer *eventRecord
	for ; key != nil; key, rec = cur.Prev() {
		e := parseEvent(key, verifyChecksum(bucketAudit, key, rec))
		if newer == nil && p.Rev >= pos.Revision && e.id.Rev != pos.Revision {
			panic(gapAfter(e.id))
		}
		if newer != nil && !newer.follows(e.id) {
			panic(gapAfter(e.id))
		}
		if !yield(e) {
			return
		}
		newer = e
	}
	if newer != nil && !newer.follows(pos.Trimmed) {
		panic(corruptf("the trail has no event before %v", newer.id))
	}
}

// walkNamespaceBackward follows the events of a namespace, each of which names the one before it.
func (v *view) walkNamespaceBackward(ns string, p eventID, yield func(*eventRecord) bool) {
	pos := v.appliedState()
	n := v.namespace(ns)
	if n == nil {
		return
	}

	next := n.LastEvent
	if p.before(next) {
		// Whoever reads the next page names an event of this namespace. So the newer ones need not be read again.
		e := v.event(p)
		if e != nil && e.field("namespace") == ns {
			next = p
		}
	}
	for pos.Trimmed.before(next) {
		e := v.mustEvent(next)
		next = e.prev
		if p.before(e.id) {
			continue
		}
		if !yield(e) {
			return
		}
	}
}

// follows reports whether no event is missing between p and the event. p may also be revisionEnd a revision.
func (e *eventRecord) follows(p eventID) bool {
	if e.id.Index > 0 {
		return p == eventID{e.id.Rev, e.id.Index - 1}
	}
	isNext := p.Rev+1 == e.id.Rev
	beginsRestored := p.Rev+restoreGap == e.id.Rev && e.field("action") == actionRestore
	return isNext || beginsRestored
}

func gapAfter(p eventID) txError {
	return corruptf("the trail has a gap after event %v", p)
}

// chainHash returns the hash of the last event at or before p, or that of the last one that was trimmed.
func (v *view) chainHash(p eventID) [32]byte {
	if e := v.lastEvent(p); e != nil {
		return e.hash()
	}
	return v.appliedState().TrimmedHash
}

// hashChain yields the events after p, oldest first, each with whether its hash follows from its
// content and the hash of its predecessor.
func (v *view) hashChain(p eventID) iter.Seq2[*eventRecord, bool] {
	return func(yield func(*eventRecord, bool) bool) {
		hash := v.chainHash(p)
		for e := range v.eventsAfter(p) {
			if !yield(e, e.hashValid(hash)) {
				return
			}
			hash = e.hash()
		}
	}
}

// verifyChain verifies the hash chain after p, and that it ends in the hash of the position.
func (v *view) verifyChain(p eventID) {
	for e, isValid := range v.hashChain(p) {
		if !isValid {
			panic(corruptf("event %v does not follow the one before it", e.id))
		}
	}
	if pos := v.appliedState(); v.chainHash(revisionEnd(pos.Revision)) != pos.Hash {
		panic(corruptf("the audit log does not end with the hash of revision %d", pos.Revision))
	}
}

// verifyChainTail verifies the last 1000 events. Verifying all would make opening a file slow.
func (v *view) verifyChainTail() {
	var start eventID
	events := 0
	for e := range v.eventsBackward("", revisionEnd(v.appliedState().Revision)) {
		events++
		if events > 1000 {
			start = e.id
			break
		}
	}
	v.verifyChain(start)
}

// listEvents answers a page of the trail of a namespace, or of all that the caller may see, newest first.
func (s *server) listEvents(c *request) error {
	c.extendDeadline(maxLongPoll) // a long trail may not have what is looked for
	since, err := s.revisionParam(c, "since", 0)
	if errors.Is(err, errGone) {
		since = 0 // a list has what is left
	} else if err != nil {
		return err
	}
	until, err := s.revisionParam(c, "until", math.MaxUint64)
	if err != nil {
		return err
	}
	p, err := c.parsePage('a', 50, 1000)
	if err != nil {
		return err
	}
	from := revisionEnd(until)
	if p.from != "" {
		if len(p.from) != eventIDSize {
			return errInvalidCursor
		}
		from = decodeEventID([]byte(p.from))
	}

	filter, err := c.eventFilter()
	if err != nil {
		return err
	}
	each, err := c.uintParam("each", math.MaxUint16)
	if err != nil {
		return err
	}
	if each < 1 || each > math.MaxUint16 {
		return errBadRequest.errorf("each must be 1 to %d", math.MaxUint16)
	}
	if c.query.Has("key") {
		each = math.MaxUint16 // a change has one event of a key, which may be any
	}

	age, err := s.awaitAuditLog(c)
	if err != nil {
		return err
	}

	isFirst := true
	err = s.readInSteps(c, age, func(v *view) (more bool, err error) {
		if isFirst {
			if err := v.checkListStart(c.ns, from); err != nil {
				return false, err
			}
			isFirst = false
		}
		from, more = p.addEvents(v.sampleEventsBackward(c.ns, from, uint16(each)), from, since, filter)
		return more, nil
	})
	if err != nil {
		return err
	}
	return p.send(c)
}

// checkListStart returns why a list of the trail, newest first, cannot begin at p.
func (v *view) checkListStart(ns string, p eventID) error {
	pos := v.appliedState()
	if !pos.Trimmed.before(p) {
		return pos.trimmedError("name a later moment, or begin without a cursor")
	}
	if ns == "" {
		return nil
	}
	return v.checkNamespaceExisted(ns)
}

// addEvents puts events into a list, which begins at from, back to the revision since. If there are more than one view
// may look at, it returns the place of the next one.
func (p *page) addEvents(events iter.Seq[*eventRecord], from eventID, since uint64, filter *eventFilter) (next eventID, more bool) {
	looked := 0
	for e := range events {
		if e.id.Rev <= since {
			break
		}
		if looked == maxEventsPerView {
			return e.id, true
		}
		looked++
		if filter.match(e) && !p.add(string(e.id.appendTo(nil)), e.json) {
			break
		}
	}
	return from, false
}

// An eventFilter selects the events that a call may see by their text: each of the parts must occur. A quote inside a
// JSON string is escaped, so `,"key":"x",` occurs where it is a member and nowhere else.
type eventFilter struct {
	c     *request
	parts [][]byte
}

// eventFilter reads the parameters that select events, and the namespace of the route.
func (c *request) eventFilter() (*eventFilter, error) {
	f := &eventFilter{c: c}
	if c.ns != "" {
		f.parts = append(f.parts, []byte(`,"namespace":"`+c.ns+`",`))
	}
	for _, name := range []string{"key", "actor", "correlationId"} {
		if !c.query.Has(name) {
			continue
		}
		if c.query.Get(name) == "" {
			return nil, errBadRequest.errorf("the parameter %s is empty; give a value or leave it out", name)
		}
		text, err := json.Marshal(c.query.Get(name))
		if err != nil {
			return nil, err
		}
		f.parts = append(f.parts, []byte(`,"`+name+`":`+string(text)+`,`))
	}
	return f, nil
}

func (f *eventFilter) match(e *eventRecord) bool {
	for _, part := range f.parts {
		if !bytes.Contains(e.json, part) {
			return false
		}
	}
	return f.c.canSeeEvent(e)
}

// canSeeEvent reports whether the caller may see an event. Those that belong to no namespace, because they are about API keys
// or nodes, are for those who may read everything.
func (c *request) canSeeEvent(e *eventRecord) bool {
	if c.caller.canEverywhere(reader) {
		return true
	}
	ns := e.field("namespace")
	return ns != "" && c.caller.can(reader, ns)
}

// revisionParam reads a parameter that names a revision or a time, and returns its revision. Without the parameter it returns usual.
func (s *server) revisionParam(c *request, name string, usual uint64) (uint64, error) {
	if !c.query.Has(name) {
		return usual, nil
	}
	if rev, err := strconv.ParseUint(c.query.Get(name), 10, 64); err == nil {
		return rev, nil
	}
	rev, err := s.resolveWhen(c, c.query.Get(name))
	if errors.Is(err, errBadRequest) {
		return 0, asProblem(err).inField(name)
	}
	return rev, err
}

// awaitAuditLog is awaitFreshness for the trail, which settles unknown outcomes: with ?consistent, a write that was given
// up before and is not in the trail never will be.
func (s *server) awaitAuditLog(c *request) (freshness, error) {
	if c.query.Has("consistent") {
		if err := s.awaitReadIndex(c, withBarrier); err != nil {
			return freshness{}, err
		}
	}
	return s.awaitFreshness(c)
}

// verifyAuditLog computes the hashes of the trail on this node again, or those of the revisions from ?from to ?to.
func (s *server) verifyAuditLog(c *request) error {
	c.extendDeadline(time.Hour)
	from, err := c.uintParam("from", 0)
	if err != nil {
		return err
	}
	to, err := c.uintParam("to", math.MaxUint64)
	if err != nil {
		return err
	}
	if from > to {
		return errBadRequest.errorf("from is greater than to")
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}

	var res verifyResponse
	err = s.readInSteps(c, age, func(v *view) (more bool, err error) {
		if err := res.seek(v, from, to); err != nil {
			return false, err
		}
		return res.advance(v, to), nil
	})
	if err != nil {
		return err
	}
	return c.sendJSON(http.StatusOK, res)
}

// A verifyResponse is the answer of /api/v1/verify.
type verifyResponse struct {
	OK     bool   `json:"ok"`
	Events uint64 `json:"events"` // that fit
	First  string `json:"first"`  // ids; empty if there are none
	Last   string `json:"last"`
	Hash   string `json:"hash"`           // of the last
	Event  string `json:"event,omitzero"` // the first that does not fit
	Detail string `json:"detail,omitzero"`

	checked eventID // everything up to it fits
}

// seek finds the place that the first event must follow. Where events were checked already, it does nothing, unless
// they were trimmed meanwhile.
func (r *verifyResponse) seek(v *view, from, to uint64) error {
	pos := v.appliedState()
	if r.Events > 0 && !r.checked.before(pos.Trimmed) {
		return nil
	}
	before := revisionEnd(max(from, 1) - 1)
	if before.before(pos.Trimmed) {
		if from > 0 || to <= pos.Trimmed.Rev {
			return pos.trimmedError("leave from out, or name a later revision")
		}
		before = revisionEnd(pos.Trimmed.Rev)
	}
	*r = verifyResponse{OK: true, checked: before}
	return nil
}

// advance checks the next events, up to revision to. It returns whether there are more than one view may look at.
func (r *verifyResponse) advance(v *view, to uint64) (more bool) {
	looked := 0
	for e, isValid := range v.hashChain(r.checked) {
		if e.id.Rev > to {
			return false
		}
		if looked == maxEventsPerView {
			return true
		}
		looked++
		if !isValid {
			r.OK = false
			r.Event = e.id.String()
			r.Detail = "its hash does not follow from its content and the hash of the event before it"
			return false
		}

		r.checked = e.id
		r.Events++
		r.Last = e.id.String()
		r.Hash = fmt.Sprintf("%x", e.hash())
		if r.First == "" {
			r.First = r.Last
		}
	}
	return false
}

// maxEventsPerView is how many events are looked at in one view. A longer one would keep freed pages from being used.
const maxEventsPerView = 10_000

// readInSteps calls step in one view after another until it reports that nothing more is left. That
// can take longer than a plain read may be stale, so after the first view the age of the state is
// still reported but no longer fails the request.
func (s *server) readInSteps(c *request, age freshness, step func(*view) (more bool, err error)) error {
	for {
		more := false
		err := s.viewFresh(c, age, func(v *view) (err error) {
			more, err = step(v)
			return err
		})
		if err != nil || !more {
			return err
		}
		if err := c.r.Context().Err(); err != nil {
			return errClientClosed.errorf("%v", err)
		}
		if age.level == boundedRead {
			age.level = staleRead
		}
	}
}
