// The audit trail: its events, the hashes that chain them, and how to walk along it.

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

// hashMember and hashEnd are how a stored event ends, around the 64 digits of its hash.
const (
	hashMember = `,"hash":"`
	hashEnd    = `"}`
)

// An eventRecord is a stored event.
type eventRecord struct {
	at       place
	prev     place   // the event before it in the same namespace
	past     history // of its key
	replaced []byte  // see store
	json     []byte  // as it is sent
}

func parseEvent(r raw) (*eventRecord, error) {
	if len(r.key) != placeSize || len(r.value) < placeSize {
		return nil, fmt.Errorf("state.db: event %x: %w", r.key, errCorrupt)
	}
	past, rest, err := parseHistory(r.value[placeSize:])
	if err != nil || len(rest) < 4 {
		return nil, fmt.Errorf("state.db: event %x: %w", r.key, errCorrupt)
	}
	size := uint64(binary.BigEndian.Uint32(rest))
	rest = rest[4:]
	if uint64(len(rest)) < size {
		return nil, fmt.Errorf("state.db: event %x: %w", r.key, errCorrupt)
	}
	return &eventRecord{at: placeAt(r.key), prev: placeAt(r.value), past: past, replaced: rest[:size], json: rest[size:]}, nil
}

// event decodes the event.
func (e *eventRecord) event() (*event, error) {
	ev := new(event)
	if err := json.Unmarshal(e.json, ev); err != nil {
		return nil, fmt.Errorf("state.db: event %v: %w", e.at, errCorrupt)
	}
	return ev, nil
}

// member returns the text of a member that is a string without escapes, such as the action or the time.
func (e *eventRecord) member(name string) string {
	_, rest, _ := bytes.Cut(e.json, []byte(`,"`+name+`":"`))
	text, _, _ := bytes.Cut(rest, []byte(`"`))
	return string(text)
}

// comment returns the member comment, without decoding the values.
func (e *eventRecord) comment() (text string, err error) {
	_, rest, _ := bytes.Cut(e.json, []byte(`,"comment":`))
	quoted, _, _ := bytes.Cut(rest, []byte(`,"correlationId":`))
	if json.Unmarshal(quoted, &text) != nil {
		return "", fmt.Errorf("state.db: event %v: %w", e.at, errCorrupt)
	}
	return text, nil
}

// hash is the event's own, from the end of its text.
func (e *eventRecord) hash() (h [32]byte) {
	start := len(e.json) - len(hashEnd) - 64
	if start >= 0 {
		hex.Decode(h[:], e.json[start:start+64])
	}
	return h
}

// follows reports whether the event has the hash that its text gives after an event with hash before.
func (e *eventRecord) follows(before [32]byte) bool {
	end := len(e.json) - len(hashEnd) - 64 - len(hashMember)
	if end < 0 {
		return false
	}
	text := append(bytes.Clone(e.json[:end]), '}')
	return hashEvent(before, text) == e.hash()
}

// before returns the entry that the event replaced, or nil if the key was not there.
func (e *eventRecord) before() (*entry, error) {
	if len(e.replaced) == 0 {
		return nil, nil
	}
	ev, err := e.event()
	if err != nil {
		return nil, err
	}
	replaced := new(entry)
	if json.Unmarshal(e.replaced, replaced) != nil || ev.OldValue == nil {
		return nil, fmt.Errorf("state.db: event %v: %w", e.at, errCorrupt)
	}
	replaced.Namespace = ev.Namespace
	replaced.Key = ev.Key
	replaced.Value = *ev.OldValue
	return replaced, nil
}

// event finds the event at p. It returns nil if the trail does not have it, or no longer.
func (v *view) event(p place) (*eventRecord, error) {
	k := p.appendTo(nil)
	b, err := v.get(bucketTrail, k)
	if err != nil || b == nil {
		return nil, err
	}
	return parseEvent(raw{k, b})
}

// linkedEvent finds the event at p. Another record names it, so it must be there.
func (v *view) linkedEvent(p place) (*eventRecord, error) {
	e, err := v.event(p)
	if err == nil && e == nil {
		return nil, fmt.Errorf("state.db: event %v is not there: %w", p, errCorrupt)
	}
	return e, err
}

// after yields the events after p, oldest first. If p was trimmed, it begins with the oldest event that is left.
func (v *view) after(p place) iter.Seq2[*eventRecord, error] {
	return func(yield func(*eventRecord, error) bool) {
		pos, err := v.position()
		if err != nil {
			yield(nil, err)
			return
		}
		last := pos.Cut // what the next event must come after; p itself may be the place of none
		start, err := first(v.upTo("", p))
		if err != nil {
			yield(nil, err)
			return
		}
		if start != nil {
			last = start.at
		}

		for e, err := range parsed(v.scan(bucketTrail, nil, last.appendTo(nil)), parseEvent) {
			if err != nil {
				yield(nil, err)
				return
			}
			if e.at == last {
				continue
			}
			if !e.comesAfter(last) {
				yield(nil, gapAfter(last))
				return
			}
			if !yield(e, nil) {
				return
			}
			last = e.at
		}
		if last.Rev < pos.Revision {
			yield(nil, fmt.Errorf("state.db: the trail ends at revision %d, and the store is at %d: %w", last.Rev, pos.Revision, errCorrupt))
		}
	}
}

// upTo yields the events at or before p, newest first: those of a namespace, or all if ns is empty.
func (v *view) upTo(ns string, p place) iter.Seq2[*eventRecord, error] {
	return func(yield func(*eventRecord, error) bool) {
		var err error
		if ns == "" {
			err = v.upToAll(p, yield)
		} else {
			err = v.upToIn(ns, p, yield)
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// upToEach is upTo with only the last event of each change and its first ones, as many as most says.
func (v *view) upToEach(ns string, p place, most uint16) iter.Seq2[*eventRecord, error] {
	return func(yield func(*eventRecord, error) bool) {
		for isCut := true; isCut; {
			isCut = false
			for e, err := range v.upTo(ns, p) {
				if !yield(e, err) {
					return
				}
				if err == nil && e.at.N > most {
					p = place{e.at.Rev, most - 1}
					isCut = true
					break
				}
			}
		}
	}
}

func (v *view) upToAll(p place, yield func(*eventRecord, error) bool) error {
	pos, err := v.position()
	if err != nil {
		return err
	}
	cur := v.tx.Bucket(bucketTrail).Cursor()
	key, rec, err := seek(cur, bucketTrail, p.appendTo(nil))
	if err != nil {
		return err
	}
	if key == nil {
		key, rec = cur.Last()
	} else if p.before(placeAt(key)) {
		key, rec = cur.Prev()
	}

	var newer *eventRecord
	for ; key != nil; key, rec = cur.Prev() {
		value, err := unseal(bucketTrail, key, rec)
		if err != nil {
			return err
		}
		e, err := parseEvent(raw{key, value})
		if err != nil {
			return err
		}
		if newer == nil && p.Rev >= pos.Revision && e.at.Rev != pos.Revision {
			return gapAfter(e.at)
		}
		if newer != nil && !newer.comesAfter(e.at) {
			return gapAfter(e.at)
		}
		if !yield(e, nil) {
			return nil
		}
		newer = e
	}
	if newer != nil && !newer.comesAfter(pos.Cut) {
		return fmt.Errorf("state.db: the trail has no event before %v: %w", newer.at, errCorrupt)
	}
	return nil
}

// upToIn follows the events of a namespace, each of which names the one before it.
func (v *view) upToIn(ns string, p place, yield func(*eventRecord, error) bool) error {
	pos, err := v.position()
	if err != nil {
		return err
	}
	n, err := v.namespace(ns)
	if err != nil || n == nil {
		return err
	}

	next := n.Last
	if p.before(next) {
		// Whoever reads the next page names an event of this namespace. So the newer ones need not be read again.
		e, err := v.event(p)
		if err != nil {
			return err
		}
		if e != nil && e.member("namespace") == ns {
			next = p
		}
	}
	for pos.Cut.before(next) {
		e, err := v.linkedEvent(next)
		if err != nil {
			return err
		}
		next = e.prev
		if p.before(e.at) {
			continue
		}
		if !yield(e, nil) {
			return nil
		}
	}
	return nil
}

// comesAfter reports whether no event is missing between p and the event. p may also be endOf a revision.
func (e *eventRecord) comesAfter(p place) bool {
	if e.at.N > 0 {
		return p == place{e.at.Rev, e.at.N - 1}
	}
	isNext := p.Rev+1 == e.at.Rev
	beginsRestored := p.Rev+restoreGap == e.at.Rev && e.member("action") == actionRestore
	return isNext || beginsRestored
}

func gapAfter(p place) error {
	return fmt.Errorf("state.db: the trail has a gap after event %v: %w", p, errCorrupt)
}

// actionRestore is the action of the event that begins a cluster which was made from a backup. Its
// revision is restoreGap above the backup's.
const actionRestore = "store.restore"

// endOf is the place after the last event of a revision.
func endOf(rev uint64) place { return place{rev, math.MaxUint16} }

// hashUpTo returns the hash of the last event at or before p, or that of the last one that was trimmed.
func (v *view) hashUpTo(p place) ([32]byte, error) {
	pos, err := v.position()
	if err != nil {
		return [32]byte{}, err
	}
	e, err := first(v.upTo("", p))
	if err != nil {
		return [32]byte{}, err
	}
	if e == nil {
		return pos.CutHash, nil
	}
	return e.hash(), nil
}

// checkNewestHashes checks that the trail ends where the position says, and that its last events follow each other.
// Opening a file would take long if it checked them all.
func (v *view) checkNewestHashes() error {
	const most = 1000
	pos, err := v.position()
	if err != nil || pos.Revision == 0 {
		return err
	}

	var newer *eventRecord
	checked := 0
	for e, err := range v.upTo("", endOf(pos.Revision)) {
		if err != nil {
			return err
		}
		isNewest := newer == nil
		if isNewest && e.hash() != pos.Hash || !isNewest && !newer.follows(e.hash()) {
			return fmt.Errorf("state.db: the hashes of the trail do not fit at event %v: %w", e.at, errCorrupt)
		}
		newer = e
		checked++
		if checked > most {
			return nil
		}
	}
	if newer == nil || !newer.follows(pos.CutHash) {
		return fmt.Errorf("state.db: the trail does not begin where it was trimmed: %w", errCorrupt)
	}
	return nil
}

// checkAllHashes checks the hashes of the whole trail.
func (v *view) checkAllHashes() error {
	pos, err := v.position()
	if err != nil {
		return err
	}
	hash := pos.CutHash
	for e, err := range v.after(pos.Cut) {
		if err != nil {
			return err
		}
		if !e.follows(hash) {
			return fmt.Errorf("event %v does not follow the one before it: %w", e.at, errCorrupt)
		}
		hash = e.hash()
	}
	return nil
}

// checkStreamStart returns why a stream of a namespace, or of everything, cannot go on after p.
func (v *view) checkStreamStart(ns string, p place) error {
	pos, err := v.position()
	if err != nil {
		return err
	}
	trimmed := pos.Cut
	if ns != "" {
		n, err := v.namespace(ns)
		if err != nil {
			return err
		}
		if n == nil {
			return neverExisted(ns)
		}
		trimmed = n.Cut // the trimmed events of others are not missed
	}
	if p.before(trimmed) {
		return pos.gone("read what is there now, and follow the trail from that answer's Confman-Revision with since")
	}
	return v.checkMade(p.Rev)
}

// currentAt says who made a revision, and when. If its events were trimmed, only the revision is known.
func (v *view) currentAt(rev uint64) (*current, error) {
	cur := &current{Revision: rev}
	e, err := v.event(place{rev, 0})
	if err != nil || e == nil {
		return cur, err
	}
	ev, err := e.event()
	if err != nil {
		return nil, err
	}
	cur.UpdatedBy = ev.Actor
	cur.UpdatedAt = ev.Timestamp
	return cur, nil
}

// The audit trail: who changed what, as a list, newest first, or as a stream that goes on. /api/v1/verify computes its hashes again.

// audit answers a page of the trail of a namespace, or of all that the caller may see, newest first.
func (s *server) audit(c *call) error {
	c.takeTime(maxWait) // a long trail may not have what is looked for
	since, err := s.moment(c, "since", 0)
	if errors.Is(err, errGone) {
		since = 0 // a list has what is left
	} else if err != nil {
		return err
	}
	until, err := s.moment(c, "until", math.MaxUint64)
	if err != nil {
		return err
	}
	p, err := c.page('a', 50, 1000)
	if err != nil {
		return err
	}
	from := endOf(until)
	if p.from != "" {
		if len(p.from) != placeSize {
			return errCursor
		}
		from = placeAt([]byte(p.from))
	}

	filter, err := c.eventFilter()
	if err != nil {
		return err
	}
	each, err := c.number("each", math.MaxUint16)
	if err != nil {
		return err
	}
	if each < 1 || each > math.MaxUint16 {
		return errBadRequest.because("each must be 1 to %d", math.MaxUint16)
	}
	if c.q.Has("key") {
		each = math.MaxUint16 // a change has one event of a key, which may be any
	}

	age, err := s.awaitTrail(c)
	if err != nil {
		return err
	}

	for isFirst := true; ; isFirst = false {
		more := false
		err := s.look(c, age, func(v *view) (err error) {
			if isFirst {
				if err := v.checkListStart(c.ns, from); err != nil {
					return err
				}
			}
			from, more, err = p.addEvents(v.upToEach(c.ns, from, uint16(each)), from, since, filter)
			return err
		})
		if err != nil {
			return err
		}
		if !more {
			return p.send(c)
		}
		age, err = c.betweenViews(age)
		if err != nil {
			return err
		}
	}
}

// checkListStart returns why a list of the trail, newest first, cannot begin at p.
func (v *view) checkListStart(ns string, p place) error {
	pos, err := v.position()
	if err != nil {
		return err
	}
	if !pos.Cut.before(p) {
		return pos.gone("name a later moment, or begin without a cursor")
	}
	if ns == "" {
		return nil
	}
	return v.checkExisted(ns)
}

// addEvents puts events into a list, which begins at from, back to the revision since. If there are more than one view
// may look at, it returns the place of the next one.
func (p *page) addEvents(events iter.Seq2[*eventRecord, error], from place, since uint64, filter *eventFilter) (next place, more bool, err error) {
	looked := 0
	for e, err := range events {
		if err != nil {
			return from, false, err
		}
		if e.at.Rev <= since {
			break
		}
		if looked == viewEvents {
			return e.at, true, nil
		}
		looked++
		if filter.match(e) && !p.add(string(e.at.appendTo(nil)), e.json) {
			break
		}
	}
	return from, false, nil
}

// betweenViews is called between the views of a read that looks through the trail. That may take longer than a plain
// read may be old. From then on its age is shown, but is no reason any more to refuse it.
func (c *call) betweenViews(a stateAge) (stateAge, error) {
	if err := c.r.Context().Err(); err != nil {
		return a, errClosed.because("%v", err)
	}
	if a.form == plainRead {
		a.form = staleRead
	}
	return a, nil
}

// viewEvents is how many events are looked at in one view. A longer one would keep freed pages from being used.
const viewEvents = 10_000

// An eventFilter selects the events that a call may see by their text: each of the parts must occur. A quote inside a
// JSON string is escaped, so `,"key":"x",` occurs where it is a member and nowhere else.
type eventFilter struct {
	c     *call
	parts [][]byte
}

// eventFilter reads the parameters that select events, and the namespace of the route.
func (c *call) eventFilter() (*eventFilter, error) {
	f := &eventFilter{c: c}
	if c.ns != "" {
		f.parts = append(f.parts, []byte(`,"namespace":"`+c.ns+`",`))
	}
	for _, name := range []string{"key", "actor", "correlationId"} {
		if !c.q.Has(name) {
			continue
		}
		if c.q.Get(name) == "" {
			return nil, errBadRequest.because("the parameter %s is empty; give a value or leave it out", name)
		}
		text, err := json.Marshal(c.q.Get(name))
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
	return f.c.maySee(e)
}

// maySee reports whether the caller may see an event. Those that belong to no namespace, because they are about API keys
// or nodes, are for those who may read everything.
func (c *call) maySee(e *eventRecord) bool {
	if c.who.mayEverywhere(reader) {
		return true
	}
	ns := e.member("namespace")
	return ns != "" && c.who.may(reader, ns)
}

// moment reads a parameter that names a revision or a time, and returns its revision. Without the parameter it returns usual.
func (s *server) moment(c *call, name string, usual uint64) (uint64, error) {
	if !c.q.Has(name) {
		return usual, nil
	}
	if rev, err := strconv.ParseUint(c.q.Get(name), 10, 64); err == nil {
		return rev, nil
	}
	rev, err := s.revisionOf(c, c.q.Get(name))
	if errors.Is(err, errBadRequest) {
		return 0, problemOf(err).in(name)
	}
	return rev, err
}

// awaitTrail is awaitFreshness for the trail, which settles unknown outcomes: with ?consistent, a write that was given
// up before and is not in the trail never will be.
func (s *server) awaitTrail(c *call) (stateAge, error) {
	if c.q.Has("consistent") {
		if err := s.awaitNewest(c, settled); err != nil {
			return stateAge{}, err
		}
	}
	return s.awaitFreshness(c)
}

// verify computes the hashes of the trail on this node again, or those of the revisions from ?from to ?to.
func (s *server) verify(c *call) error {
	c.takeTime(time.Hour)
	from, err := c.number("from", 0)
	if err != nil {
		return err
	}
	to, err := c.number("to", math.MaxUint64)
	if err != nil {
		return err
	}
	if from > to {
		return errBadRequest.because("from is greater than to")
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}

	var res verification
	for {
		more := false
		err := s.look(c, age, func(v *view) error {
			err := res.begin(v, from, to)
			if err != nil {
				return err
			}
			more, err = res.goOn(v, to)
			return err
		})
		if err != nil {
			return err
		}
		if !more {
			return c.sendJSON(http.StatusOK, res)
		}
		age, err = c.betweenViews(age)
		if err != nil {
			return err
		}
	}
}

// A verification is the answer of /api/v1/verify.
type verification struct {
	OK     bool   `json:"ok"`
	Events uint64 `json:"events"` // that fit
	First  string `json:"first"`  // ids; empty if there are none
	Last   string `json:"last"`
	Hash   string `json:"hash"`           // of the last
	Event  string `json:"event,omitzero"` // the first that does not fit
	Detail string `json:"detail,omitzero"`

	checked place    // everything up to it fits
	hash    [32]byte // of the event there
}

// begin finds the hash that the first event must follow. Where events were checked already, it does nothing, unless
// they were trimmed meanwhile.
func (r *verification) begin(v *view, from, to uint64) error {
	pos, err := v.position()
	if err != nil {
		return err
	}
	if r.Events > 0 && !r.checked.before(pos.Cut) {
		return nil
	}
	before := endOf(max(from, 1) - 1)
	if before.before(pos.Cut) {
		if from > 0 || to <= pos.Cut.Rev {
			return pos.gone("leave from out, or name a later revision")
		}
		before = endOf(pos.Cut.Rev)
	}
	hash, err := v.hashUpTo(before)
	*r = verification{OK: true, checked: before, hash: hash}
	return err
}

// goOn checks the next events, up to revision to. It returns whether there are more than one view may look at.
func (r *verification) goOn(v *view, to uint64) (more bool, err error) {
	looked := 0
	for e, err := range v.after(r.checked) {
		if err != nil {
			return false, err
		}
		if e.at.Rev > to {
			return false, nil
		}
		if looked == viewEvents {
			return true, nil
		}
		looked++
		if !e.follows(r.hash) {
			r.OK = false
			r.Event = e.at.String()
			r.Detail = "its hash does not follow from its content and the hash of the event before it"
			return false, nil
		}

		r.checked, r.hash = e.at, e.hash()
		r.Events++
		r.Last = e.at.String()
		r.Hash = hex.EncodeToString(r.hash[:])
		if r.First == "" {
			r.First = r.Last
		}
	}
	return false, nil
}
