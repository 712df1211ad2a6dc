// Read consistency, pagination and search. A read is at most MaxStaleness old by default, of any
// age with ?stale, and linearizable with ?consistent. A reference to the past, such as web@-10m, is
// resolved to a revision here.

package main

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// A readLevel says how old the answer to a read may be.
type readLevel int

const (
	boundedRead    readLevel = iota // at most MaxStaleness, when the answer goes out
	staleRead                       // of any age
	consistentRead                  // not older than the request
)

// A freshness says how old the state can be from which a request is answered.
type freshness struct {
	level readLevel
	asOf  *time.Time // the state has all that was acknowledged before; nil if that is unknown
}

// stalenessMs is an upper bound on the age now, in milliseconds; -1 if there is none.
func (a freshness) stalenessMs() int64 {
	if a.level == consistentRead {
		return 0
	}
	return stalenessMs(a.asOf)
}

// A readOptions is what a request asks of the state.
type readOptions struct {
	cond      condition
	rev       uint64 // what the path's reference means
	freshness freshness
}

// beginRead reads what a request asks for, and waits until the state is as fresh as that needs.
func (s *server) beginRead(c *request) (r readOptions, err error) {
	r.cond, err = parseCondition(c.r)
	if err != nil {
		return r, err
	}
	r.freshness, err = s.awaitFreshness(c)
	if err != nil {
		return r, err
	}
	r.rev, err = s.resolve(c, c.ref)
	return r, err
}

// awaitFreshness waits until what the store holds is as fresh as a read asks for: at most MaxStaleness old, or as
// ?consistent, ?stale and Confman-Min-Revision say.
func (s *server) awaitFreshness(c *request) (freshness, error) {
	form := boundedRead
	if c.query.Has("stale") {
		form = staleRead
	}
	if c.query.Has("consistent") {
		form = consistentRead
	}
	a, err := s.awaitConsistency(c, form)
	if err != nil {
		return a, err
	}
	return a, c.checkStaleness(a)
}

// awaitConsistency is awaitFreshness for a given form, and says nothing in the answer.
func (s *server) awaitConsistency(c *request, form readLevel) (freshness, error) {
	need, err := c.minRevision()
	if err != nil {
		return freshness{}, err
	}
	if form == consistentRead {
		if err := s.awaitReadIndex(c, noBarrier); err != nil {
			return freshness{}, err
		}
	}
	if s.store.applied().Revision < need {
		ctx, cancel := context.WithTimeout(c.r.Context(), s.cfg.requestTimeout())
		defer cancel()
		if err := awaitRevision(ctx, s.store, need); err != nil {
			return freshness{}, err
		}
	}

	// Taken before a view begins: what is learned later is not of what it sees.
	a := freshness{form, s.node.readIndex.freshAsOf.Load()}
	c.setRevision(s.store.applied().Revision)
	return a, nil
}

// viewFresh reads the state by f for an answer, and says there how old that can be. That something is not there, or is still the same, is an answer too. If the
// state has grown older than promised meanwhile, for example because the process was paused, there is no answer.
func (s *server) viewFresh(c *request, a freshness, f func(*view) error) error {
	err := s.store.view(f)
	isFault := err != nil && err != errNotModified && asProblem(err).kind == errInternal
	if isFault {
		return err
	}
	if tooOld := c.checkStaleness(a); tooOld != nil {
		return tooOld
	}
	return err
}

// checkStaleness says in the answer how old it can be. It refuses a plain read of a state that is older than promised.
func (c *request) checkStaleness(a freshness) error {
	ms, most := a.stalenessMs(), int64(c.s.cfg.Cluster.MaxStaleness)
	c.w.Header()["Confman-Staleness-Ms"] = []string{strconv.FormatInt(ms, 10)}
	isProved := 0 <= ms && ms <= most
	if a.level != boundedRead || isProved {
		return nil
	}
	return errStaleRead.errorf("this node cannot show that it is at most %d ms behind; perhaps it reaches no leader that a majority follows. Read from another node, or with ?stale", most)
}

// minRevision reads Confman-Min-Revision, which is 0 if it is missing.
func (c *request) minRevision() (uint64, error) {
	said := c.r.Header["Confman-Min-Revision"]
	if said == nil {
		return 0, nil
	}
	rev, err := strconv.ParseUint(said[0], 10, 64)
	if err != nil || len(said) > 1 {
		return 0, errBadRequest.errorf("Confman-Min-Revision must be one whole number")
	}
	return rev, nil
}

// awaitReadIndex waits until this node has applied all that is confirmed now, or with settle all that is settled.
func (s *server) awaitReadIndex(c *request, settle bool) error {
	return catchUp(c.r.Context(), s.node, settle)
}

// catchUp is awaitReadIndex for callers that have no call.
func catchUp(ctx context.Context, n *raftNode, settle bool) error {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.requestTimeout())
	defer cancel()
	rev, err := n.readIndex.leaderRevision(ctx, settle)
	if err != nil {
		return err
	}
	return awaitRevision(ctx, n.store, rev)
}

// awaitClientRevision waits, for at most d, until this node has applied a revision that a client has seen, perhaps at another
// node. The error is errFutureRevision if the leader does not have it either.
func (s *server) awaitClientRevision(c *request, rev uint64, d time.Duration) error {
	if s.store.applied().Revision >= rev {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.r.Context(), min(d, s.cfg.requestTimeout()))
	defer cancel()
	newest, err := s.node.readIndex.leaderRevision(ctx, noBarrier)
	if err != nil {
		return err
	}
	if rev > newest {
		return errFutureRevision
	}
	return awaitRevision(ctx, s.store, rev)
}

// errFutureRevision says that a client has seen a revision that this cluster has not made.
var errFutureRevision = errors.New("a revision to come")

// awaitRevision waits until this node has applied a revision.
func awaitRevision(ctx context.Context, st *store, rev uint64) error {
	if st.waitForRevision(ctx, rev) {
		return nil
	}
	return errBehind.errorf("this node has not applied revision %d in time; it is at %d; try again, or ask another node", rev, st.applied().Revision)
}

// resolve returns the revision that a reference means. If the reference names a moment, the answer's Confman-At says
// which revision that is.
func (s *server) resolve(c *request, ref reference) (uint64, error) {
	if ref.when == "" {
		return latestRevision, nil
	}
	rev, err := s.resolveWhen(c, ref.when)
	if err != nil {
		return 0, err
	}
	c.w.Header()["Confman-At"] = []string{strconv.FormatUint(rev, 10)}
	c.setRevision(rev)
	return rev, nil
}

// resolveWhen returns the revision that a moment means, once this node's state has come that far.
func (s *server) resolveWhen(c *request, when string) (uint64, error) {
	rev, t, err := parseWhen(when, c.listStartedAt())
	if err != nil {
		return 0, err
	}
	if t != nil {
		return s.revisionAt(c, *t)
	}

	err = s.awaitClientRevision(c, rev, maxLongPoll)
	if err == errFutureRevision {
		return 0, errBadRequest.errorf("revision %d is still to come; the newest is %d", rev, s.store.applied().Revision)
	}
	if err != nil {
		return 0, err
	}
	return rev, s.store.view(func(v *view) error { return v.checkNotSkipped(rev) })
}

// revisionAt returns the newest revision at a time, once this node knows all changes up to then.
func (s *server) revisionAt(c *request, t time.Time) (rev uint64, err error) {
	now := time.Now()
	// The leader sets the times, and its clock may be ahead of this node's.
	newest := time.Unix(0, s.store.applied().Time)
	if t.After(now) && t.After(newest) {
		return 0, errBadRequest.errorf("%s is still to come; leave the moment out for the present", t.UTC().Format(time.RFC3339))
	}

	// From then on no write of that time is on its way any more.
	quiet := t.Add(s.cfg.requestTimeout())
	freshAsOf := s.node.readIndex.freshAsOf.Load()
	knowsAll := freshAsOf != nil && !freshAsOf.Before(quiet)
	if !knowsAll && !c.query.Has("stale") {
		settle := now.Before(quiet)
		if err := s.awaitReadIndex(c, settle); err != nil {
			return 0, err
		}
	}

	err = s.store.view(func(v *view) error {
		rev, err = v.revisionAt(t)
		if err != nil {
			return err
		}
		return v.checkClockSkew(rev, now)
	})
	return rev, err
}

// refParam reads the reference in a query parameter, which the caller must be allowed to read.
func (c *request) refParam(param string) (reference, error) {
	ref, err := parseReference(c.query.Get(param))
	if err != nil {
		return ref, err
	}
	if !c.caller.can(reader, ref.ns) {
		return ref, errForbidden.errorf("this key is limited to other namespaces than %s; use another key", ref.ns)
	}
	return ref, nil
}

// readNamespace finds the namespace of a read, decides the read's condition and sets the ETag: the revision of
// the last change, with ?prefix that of the last change of a key under it.
//
// The ETag of a past state is its revision, for it never changes.
func (c *request) readNamespace(v *view, cond condition, rev uint64) (*namespace, error) {
	n := v.namespace(c.ns)
	if c.ref.when != "" {
		if n == nil {
			return nil, v.checkNamespaceExisted(c.ns)
		}
		c.setETag(rev)
		return n, cond.checkRead(&currentState{Revision: rev})
	}

	if !n.exists() {
		return nil, cond.checkMissing(errNotFound.errorf(frozenNoNamespace, c.ns))
	}
	changed := n.Revision
	if prefix := c.query.Get("prefix"); prefix != "" {
		changed = v.prefixRevision(c.ns, prefix)
	}
	c.setETag(changed)
	if !cond.isSet() {
		return n, nil
	}
	return n, cond.checkRead(v.currentAt(changed))
}

// readEntries checks the namespace as readNamespace does, and returns the entries that the read asks
// for, starting at the key from.
func (c *request) readEntries(v *view, asked readOptions, from string) (iter.Seq[*record], error) {
	if _, err := c.readNamespace(v, asked.cond, asked.rev); err != nil {
		return nil, err
	}
	return v.entriesAt(c.ns, c.query.Get("prefix"), from, asked.rev)
}

// checkRead decides the condition of a read. current is what is there. The error is errNotModified or a 412.
func (cond *condition) checkRead(current *currentState) error {
	if cond.Match != nil && !cond.Match.match(current) {
		return preconditionFailed(current, fmt.Sprintf("it is at revision %d", current.Revision))
	}
	if cond.None != nil && cond.None.match(current) {
		return errNotModified
	}
	return nil
}

// checkMissing decides the condition of a read that finds nothing. err says so, or what has failed.
func (cond *condition) checkMissing(err error) error {
	if cond.Match != nil && errors.Is(err, errNotFound) {
		return preconditionFailed(nil, asProblem(err).detail)
	}
	return err
}

// A page is one response of a paginated list. ?limit sets the number of items, and ?cursor where
// the page starts.
type page struct {
	kind         byte // of the list, so that no cursor is used for another one
	startedAt    time.Time
	from         string // the name of the first item; empty for the list's first page
	limit, count int
	maxBytes     int  // in bytes, at which it ends early
	plain        bool // a line for each item, not JSON
	extras       responseExtras
	buf          []byte
	next         string // cursor of the next page; empty at the end
}

// parsePage reads ?limit and ?cursor.
func (c *request) parsePage(kind byte, usual, most uint64) (*page, error) {
	limit, err := c.uintParam("limit", usual)
	if err != nil {
		return nil, err
	}
	if limit < 1 || limit > most {
		return nil, errBadRequest.errorf("limit must be 1 to %d", most)
	}
	p := &page{kind: kind, startedAt: c.start, limit: int(limit), maxBytes: maxPageBytes}
	if v := c.query.Get("cursor"); v != "" {
		cur, err := parseCursor(v)
		if err != nil {
			return nil, err
		}
		if cur.kind != kind {
			return nil, errInvalidCursor
		}
		p.startedAt, p.from = cur.startedAt, cur.name
	}
	return p, nil
}

// maxPageBytes is the usual size of a page.
const maxPageBytes = 8 << 20

// add appends an item. It returns false if the page is full, and the next one then begins with this item.
func (p *page) add(name string, item []byte) bool {
	if p.count == p.limit || len(p.buf) >= p.maxBytes {
		p.endBefore(name)
		return false
	}
	if p.count > 0 && !p.plain {
		p.buf = append(p.buf, ',')
	}
	p.count++
	p.buf = append(p.buf, item...)
	if p.plain {
		p.buf = append(p.buf, '\n')
	}
	return true
}

// endBefore ends the page. The next one begins with the item of this name.
func (p *page) endBefore(name string) { p.next = cursor{p.kind, p.startedAt, name}.String() }

// sendPage answers with a page that fill adds items to.
func (s *server) sendPage(c *request, a freshness, p *page, fill func(*view) error) error {
	if err := s.viewFresh(c, a, fill); err != nil {
		return err
	}
	return p.send(c)
}

// sendList responds with one page of a list, read from a state that is as fresh as the request
// demands. fill adds the items.
func (s *server) sendList(c *request, kind byte, defaultLimit, maxLimit uint64, fill func(*view, *page)) error {
	p, err := c.parsePage(kind, defaultLimit, maxLimit)
	if err != nil {
		return err
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	return s.sendPage(c, age, p, func(v *view) error {
		fill(v, p)
		return nil
	})
}

// send answers with the page.
func (p *page) send(c *request) error {
	if p.plain {
		if p.next != "" {
			q := c.r.URL.Query()
			q.Set("cursor", p.next)
			c.w.Header().Set("Link", "<?"+q.Encode()+`>; rel="next"`) // of the same path, which a proxy may have changed
		}
		return c.sendText(string(p.buf))
	}

	cursor := "null"
	if p.next != "" {
		cursor = `"` + p.next + `"`
	}
	b := make([]byte, 0, len(p.buf)+100)
	b = append(b, `{"items":[`...)
	b = append(b, p.buf...)
	b = fmt.Appendf(b, `],"pagination":{"limit":%d,"hasMore":%t,"nextCursor":%s}`, p.limit, p.next != "", cursor)

	also, err := json.Marshal(p.extras, replaceInvalidUTF8)
	if err != nil {
		return err
	}
	members := also[1:] // with the end of the object
	if len(members) > 1 {
		b = append(b, ',')
	}
	return c.sendJSON(http.StatusOK, append(b, members...))
}

// responseExtras are what an answer says beside what has changed.
type responseExtras struct {
	Notes    []string `json:"notes,omitzero"`    // about the request
	Left     []string `json:"left,omitzero"`     // keys that were changed since, of a change that is taken back
	Next     string   `json:"next,omitzero"`     // the ?start of the next batch
	Searched *int     `json:"searched,omitzero"` // how many entries a search has looked at

	UnreadNodes []string         `json:"unreadNodes,omitzero"` // nodes whose programs could not be read
	Temporary   []temporaryValue `json:"temporary,omitzero"`   // unchanged keys with a pending revert
}

// A cursor says where the next page of a list begins. A client has it as base64url of
//
//	format[1] kind[1] time[8] name[]
//
// The first release wrote no format, and mostly no time. While some nodes are of that release, a cursor counts at nodes
// of the same release only. The others answer errInvalidCursor, and never a wrong page.
type cursor struct {
	kind      byte      // of the list
	startedAt time.Time // when its first page was asked for
	name      string    // of the next page's first item
}

const cursorFormat, cursorHeaderLen = 1, 10

func parseCursor(s string) (cursor, error) {
	b, err := base64.RawURLEncoding.Strict().DecodeString(s)
	hasLineEnd := strings.ContainsAny(s, "\r\n") // which base64 skips
	if err != nil || hasLineEnd || len(b) <= cursorHeaderLen || b[0] != cursorFormat {
		return cursor{}, errInvalidCursor
	}
	nanos := binary.BigEndian.Uint64(b[2:])
	return cursor{kind: b[1], startedAt: time.Unix(0, int64(nanos)), name: string(b[cursorHeaderLen:])}, nil
}

var errInvalidCursor = errBadRequest.errorf("cursor is not one that this list returned; begin without it")

func (c cursor) String() string {
	b := binary.BigEndian.AppendUint64([]byte{cursorFormat, c.kind}, uint64(c.startedAt.UnixNano()))
	return base64.RawURLEncoding.EncodeToString(append(b, c.name...))
}

// listStartedAt is when the first page of this list was asked for. A moment such as -10m is counted from then.
func (c *request) listStartedAt() time.Time {
	if cur, err := parseCursor(c.query.Get("cursor")); err == nil {
		return cur.startedAt
	}
	return c.start
}

// searchEntries handles GET /api/v1/search. It lists the entries of all namespaces that the caller
// may read, sorted by name. With ?find, each word must occur in the name, the value or the comment
// of the last change.
func (s *server) searchEntries(c *request) error {
	return s.sendList(c, 'f', 100, 1000, func(v *view, p *page) {
		p.maxBytes = 1 << 20 // whoever types waits for it
		sought := search{words: strings.Fields(strings.ToLower(c.query.Get("find")))}
		p.extras.Searched = &sought.scanned

		fromNamespace, fromKey, _ := strings.Cut(p.from, "\x00")
		for n := range v.namespaces("", fromNamespace) {
			if !c.caller.can(reader, n.Path) {
				continue
			}
			from := ""
			if n.Path == fromNamespace {
				from = fromKey
			}
			v.searchNamespace(n.Path, from, &sought, p)
			if p.next != "" {
				break
			}
		}
	})
}

// A search is what searchEntries looks for, and how far it has come.
type search struct {
	words        []string // in small letters; an entry must have all of them
	scanned      int      // that were looked at
	scannedBytes int      // of those and their last events, in bytes
}

// maxSearchBytes is how many bytes of entries and of their last events are looked at for a page of a search, so that none keeps the store for long.
// It takes about a tenth of a second.
const maxSearchBytes = 8 << 20

// searchNamespace adds the entries of a namespace to a page that a search finds, from a key on.
func (v *view) searchNamespace(ns, from string, sought *search, p *page) {
	// A word that only names the namespace would find all that is in it.
	prefix := strings.ToLower(ns) + "/"
	if sought.matches(strings.ToLower(ns)) {
		prefix = ""
	}
	for r := range v.entries(ns, "", from) {
		if sought.scannedBytes >= maxSearchBytes {
			p.endBefore(string(r.key))
			return
		}
		e := r.entry()
		comment, size := v.lastComment(r)

		text := prefix + strings.ToLower(e.Key+"\n"+redact(e.Value)+"\n"+comment)
		if sought.matches(text) {
			item := marshalInTx(struct {
				entry
				Comment string `json:"comment"`
			}{*e, comment})
			if !p.add(string(r.key), item) {
				return
			}
		}
		sought.scanned++
		sought.scannedBytes += len(r.json) + size
	}
}

// matches reports whether a text in small letters has all words.
func (l *search) matches(text string) bool {
	for _, word := range l.words {
		if !strings.Contains(text, word) {
			return false
		}
	}
	return true
}

// lastComment returns the comment of the last change of an entry, or "" if the trail no longer has it. size is how many bytes were read for it: the
// event has the old value, too.
func (v *view) lastComment(r *record) (comment string, size int) {
	e := v.event(r.history.link(0))
	if e == nil {
		return "", 0
	}
	return e.comment(), len(e.json)
}
