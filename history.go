// Reads of past revisions and the operations built on them: ?diff compares two states, ?undo rolls
// back one change, and ?from copies from another namespace or an earlier revision. Past states are
// computed from the current state and the audit log.

package main

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// latestRevision stands for the newest revision of whatever view looks at it.
const latestRevision = math.MaxUint64

// revisionAt returns the newest revision at a time. Times never go back along the trail.
func (v *view) revisionAt(t time.Time) (uint64, error) {
	pos := v.appliedState()
	latest := formatTime(max(t.Unix(), 0)*int64(time.Second) + int64(t.Nanosecond())) // t.UnixNano cannot say the year 1600

	// All revisions below low are at or before t, and all above high are later.
	found := pos.Trimmed.Rev
	low, high := pos.Trimmed.Rev+1, pos.Revision
	for low <= high {
		middle := low + (high-low)/2
		e := v.lastEvent(revisionEnd(middle)) // where a restored cluster begins, revisions are missing
		if e != nil && e.field("timestamp") > latest {
			high = e.id.Rev - 1
			continue
		}
		if e != nil {
			found = e.id.Rev
		}
		low = middle + 1
	}
	if found == pos.Trimmed.Rev && pos.TrimmedTime > latest {
		return 0, pos.trimmedError("name a later moment")
	}
	return found, nil
}

// checkClockSkew refuses a moment after which a clock was wrong: all changes since then have the time of that clock,
// so nobody knows which of them came before the moment. rev is the newest revision at the moment.
func (v *view) checkClockSkew(rev uint64, now time.Time) error {
	pos := v.appliedState()
	ahead := now.Add(time.Minute).UnixNano()
	if pos.Time <= ahead {
		return nil
	}
	for next := range v.eventsAfter(revisionEnd(rev)) {
		dated := next.field("timestamp")
		if dated <= formatTime(ahead) {
			return nil
		}
		return errGone.errorf("the next change is dated %s, because a clock was wrong; name a revision instead of a time", dated)
	}
	return nil
}

// recordAt finds a key as it was after a revision. It returns nil if the key was not there.
func (v *view) recordAt(ns, key string, rev uint64) (*record, error) {
	if rev == latestRevision {
		return v.record(bucketEntries, entryKey(ns, key)), nil
	}
	if err := v.checkNotTrimmed(rev); err != nil {
		return nil, err
	}
	r := v.recordOrTombstone(entryKey(ns, key))
	if r == nil {
		return nil, nil
	}
	return v.rewind(r, rev), nil
}

// entriesAt is entries as they were after a revision. It fails if the revision was trimmed.
func (v *view) entriesAt(ns, prefix, from string, rev uint64) (iter.Seq[*record], error) {
	if v.appliedState().Revision <= rev {
		return v.entries(ns, prefix, from), nil
	}
	if err := v.checkNotTrimmed(rev); err != nil {
		return nil, err
	}
	return func(yield func(*record) bool) {
		for live, deleted := range joinByName(v.entries(ns, prefix, from), v.records(bucketDeleted, ns, prefix, from)) {
			if r := v.rewind(cmp.Or(live, deleted), rev); r != nil && !yield(r) {
				return
			}
		}
	}, nil
}

// rewind returns r, the record of an entry or a deleted key, as it was after revision rev, or nil if the key was
// not there then.
func (v *view) rewind(r *record, rev uint64) *record {
	isDeleted := len(r.json) == 0
	if rev == 0 || r.rev <= rev && isDeleted {
		return nil
	}
	if r.rev <= rev {
		return r
	}

	// The oldest change after rev replaced what was there then.
	e := v.searchHistory(r.history, func(_ uint64, at eventID) bool { return at.Rev > rev })
	replaced := e.oldEntry()
	if replaced == nil {
		return nil
	}
	return &record{key: r.key, rev: replaced.Revision, version: replaced.Version, json: marshalInTx(replaced)}
}

// entryVersion returns an earlier version of an entry.
func (v *view) entryVersion(r *record, want uint64) (*entry, error) {
	if want > r.version {
		return nil, errNotFound.errorf("key %s is at version %d", r.name(), r.version)
	}
	// All changes of the key in its present life made a version. The one after the wanted one replaced it.
	next := r.history.seq - (r.version - want) + 1
	e := v.searchHistory(r.history, func(number uint64, _ eventID) bool { return number >= next })
	if e == nil || e.history.seq != next {
		return nil, errGone.errorf("version %d of key %s is older than the audit trail keeps", want, r.name())
	}
	return e.oldEntry(), nil
}

// searchHistory finds the oldest event of a key for which isLater holds, and returns nil if it holds for none. If isLater
// holds for an event, it must hold for all newer ones. It gets the event's number and place. past is that of the
// key's record.
func (v *view) searchHistory(past keyHistory, isLater func(number uint64, at eventID) bool) *eventRecord {
	pos := v.appliedState()
	var found *eventRecord
	for {
		// The last of the places leads furthest back.
		i := past.len() - 1
		for ; i >= 0; i-- {
			number := past.seq >> i << i // of a key's record, see history
			if found != nil {
				number = past.seq - 1<<i
			}
			if pos.Trimmed.before(past.link(i)) && isLater(number, past.link(i)) {
				break
			}
		}
		if i < 0 {
			return found
		}
		found = v.mustEvent(past.link(i))
		past = found.history
	}
}

// checkNotSkipped returns a 410 if no change has this revision. A cluster that was made from a backup has skipped those
// of the cluster before it. Every revision has an event with number 0.
func (v *view) checkNotSkipped(rev uint64) error {
	if rev > v.appliedState().Trimmed.Rev && v.event(eventID{rev, 0}) == nil {
		return errGone.errorf("revision %d is not in this cluster's history, which goes on from an older backup; read what is there now", rev)
	}
	return nil
}

// checkNotTrimmed returns a 410 if the trail no longer reaches back to a revision.
func (v *view) checkNotTrimmed(rev uint64) error {
	pos := v.appliedState()
	if 0 < rev && rev < pos.Trimmed.Rev { // before the first revision there was nothing
		return pos.trimmedError("name a later moment")
	}
	return nil
}

// trimmedError says that what was asked for was trimmed from the trail, and what to do.
func (p *appliedState) trimmedError(instead string) error {
	detail := fmt.Sprintf(frozenTrimmed+" %s", p.Trimmed.Rev, instead)
	return &problem{kind: errGone, detail: detail, trimmedThrough: p.Trimmed.Rev}
}

// checkNamespaceExisted returns a 404 if there never was such a namespace.
func (v *view) checkNamespaceExisted(ns string) error {
	if v.namespace(ns) == nil {
		return neverExistedError(ns)
	}
	return nil
}

func neverExistedError(ns string) error {
	return errNotFound.errorf(frozenNoNamespaceEver, ns)
}

// diff answers what differs from the reference ?diff to that of the path.
func (s *server) diff(c *request) error {
	other, err := c.refParam("diff")
	if err != nil {
		return err
	}
	p, err := c.parsePage('d', 1000, 10000)
	if err != nil {
		return err
	}

	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	from, err := s.resolve(c, other)
	if err != nil {
		return err
	}
	to, err := s.resolve(c, c.ref)
	if err != nil {
		return err
	}

	p.plain = c.wantsText()
	return s.sendPage(c, age, p, func(v *view) error {
		if err := v.checkNamespaceExisted(other.ns); err != nil {
			return err
		}
		if err := v.checkNamespaceExisted(c.ns); err != nil {
			return err
		}
		differences, err := v.diff(nsRevision{other.ns, from}, nsRevision{c.ns, to}, c.query.Get("prefix"), p.from)
		if err != nil {
			return err
		}
		for d := range differences {
			more, err := d.addTo(p)
			if err != nil || !more {
				return err
			}
		}
		return nil
	})
}

// A nsRevision is a namespace as it was after a revision.
type nsRevision struct {
	ns  string
	rev uint64
}

// diff yields what differs from one state to another under a prefix, in byte order, from the key start on.
func (v *view) diff(from, to nsRevision, prefix, start string) (iter.Seq[difference], error) {
	before, err := v.entriesAt(from.ns, prefix, start, from.rev)
	if err != nil {
		return nil, err
	}
	after, err := v.entriesAt(to.ns, prefix, start, to.rev)
	if err != nil {
		return nil, err
	}
	return func(yield func(difference) bool) {
		for left, right := range joinByName(before, after) {
			inBoth := left != nil && right != nil
			if inBoth && left.rev == right.rev { // a revision makes a key once
				continue
			}
			d := difference{Key: cmp.Or(left, right).name(), From: left.entry(), To: right.entry()}
			if inBoth && d.From.Value == d.To.Value && d.From.Type == d.To.Type {
				continue
			}
			if !yield(d) {
				return
			}
		}
	}, nil
}

// joinByName joins two lists of records that are sorted by name. It yields both records of each name;
// one is nil if its list does not have the name.
func joinByName(left, right iter.Seq[*record]) iter.Seq2[*record, *record] {
	return func(yield func(l, r *record) bool) {
		nextLeft, stopLeft := pullRecords(left)
		defer stopLeft()
		nextRight, stopRight := pullRecords(right)
		defer stopRight()

		l, r := nextLeft(), nextRight()
		for more := true; more && (l != nil || r != nil); {
			switch {
			case r == nil || l != nil && l.name() < r.name():
				more = yield(l, nil)
				l = nextLeft()
			case l == nil || r.name() < l.name():
				more = yield(nil, r)
				r = nextRight()
			default:
				more = yield(l, r)
				l, r = nextLeft(), nextRight()
			}
		}
	}
}

// pullRecords is iter.Pull for use in a transaction. next returns nil at the end of the list.
func pullRecords(list iter.Seq[*record]) (next func() *record, stop func()) {
	pull, stop := iter.Pull(func(yield func(*record) bool) {
		// This is another goroutine. Pull would re-raise its panic without the original stack,
		// which guarded needs to recognize corruption.
		abortOn(recoverTx("state.db", func() error { list(yield); return nil }))
	})
	return func() *record {
		r, _ := pull()
		return r
	}, stop
}

// undo takes back the change with the revision ?undo. Each of its keys that nobody has changed since becomes what
// it was before.
func (s *server) undo(c *request) error {
	rev, err := strconv.ParseUint(c.query.Get("undo"), 10, 64)
	if err != nil {
		return errBadRequest.quotef("undo must be the revision of a change, such as 32, not %q; from=%s@WHEN brings back a moment", truncate(c.query.Get("undo"), 40), c.ns)
	}
	return s.updateKeys(c, func(v *view) (changes []change, also responseExtras, err error) {
		if err := v.checkNamespaceExisted(c.ns); err != nil {
			return nil, also, err
		}
		changes, also.Left, err = v.undoChanges(c.ns, rev)
		if err != nil {
			return nil, also, err
		}
		isOfOneKey := len(changes)+len(also.Left) == 1
		changes, also.Notes = v.skipDeclassified(c.ns, changes)
		if isOfOneKey { // if that is the list of recipients, whoever takes it back means it
			return changes, also, nil
		}

		changes, notes := v.skipRecipients(c.ns, c.ns, changes, fmt.Sprintf("confman undo %s@%d %s brings it back", c.ns, rev-1, recipientsKey))
		also.Notes = slices.Concat(also.Notes, notes, resealNotes(c.ns, fmt.Sprintf("%s@%d", c.ns, rev-1), changes))
		return changes, also, nil
	})
}

// undoChanges returns the changes that take back revision rev of a namespace, and the keys that were changed since, which stay as they are.
func (v *view) undoChanges(ns string, rev uint64) (changes []change, left []string, err error) {
	pos := v.appliedState()
	if 0 < rev && rev <= pos.Trimmed.Rev {
		return nil, nil, pos.trimmedError("it can no longer be taken back")
	}
	found := false
	left = []string{}
	pending := map[uint64]*revert{}
	for e := range v.eventsBackward(ns, revisionEnd(rev)) {
		if e.id.Rev != rev {
			break
		}
		action := e.field("action")
		if action != "config.set" && action != "config.delete" {
			continue
		}
		found = true
		key := e.event().Key
		if v.modRevision(ns, key) != rev {
			left = append(left, key)
			continue
		}
		before := v.permanentValue(key, v.valueBefore(e), pending)
		changes = append(changes, change{key, before.Value, before.Type})
	}
	if !found {
		return nil, nil, errNotFound.errorf("revision %d changed no key of namespace %s; confman log %s shows those that did", rev, ns, ns)
	}
	slices.SortFunc(changes, func(a, b change) int { return strings.Compare(a.Key, b.Key) })
	slices.Sort(left)
	return changes, left, nil
}

// valueBefore returns what the key of an event was before it.
func (v *view) valueBefore(e *eventRecord) (before priorValue) {
	if len(e.history.links) > 0 {
		before.Revision = decodeEventID(e.history.links).Rev
	}
	replaced := e.oldEntry()
	if replaced == nil {
		return before
	}
	before.Value, before.Type = &replaced.Value, replaced.Type
	return before
}

// copyFrom makes keys of a namespace what they are in the reference ?from: those that ?key names, or all. PUT also deletes those that are not there.
func (s *server) copyFrom(c *request) error {
	deletes := c.r.Method == http.MethodPut
	ref, err := c.refParam("from")
	if err != nil {
		return err
	}
	rev, err := s.resolve(c, ref)
	if err != nil {
		return err
	}
	before, after := nsRevision{c.ns, latestRevision}, nsRevision{ref.ns, rev}
	keys := c.query["key"]
	var instead map[string]*string // values that the body has for some of the keys
	if !deletes && c.hasBody() {
		if err := c.decodeBody(&instead); err != nil {
			return err
		}
	}

	return s.updateKeys(c, func(v *view) (changes []change, also responseExtras, err error) {
		if err := v.checkCopySource(ref, keys, c.ns); err != nil {
			return nil, also, err
		}
		changes, also.Next, err = v.copyChanges(before, after, keys, c.query.Get("start"), deletes)
		if err != nil {
			return nil, also, err
		}
		if also.Next != "" && !c.query.Has("start") {
			return nil, also, errWriteTooLarge
		}
		if ref.ns == c.ns {
			changes, also.Notes = v.skipDeclassified(c.ns, changes)
		}

		taken, given, err := c.applyOverrides(changes, instead)
		if err != nil {
			return nil, also, err
		}
		if keys == nil {
			var notes []string
			taken, notes = v.skipRecipients(c.ns, ref.ns, taken, "name it to change it too")
			also.Notes = append(notes, also.Notes...)
		}
		also.Notes = append(also.Notes, resealNotes(c.ns, c.query.Get("from"), taken)...)
		return slices.Concat(taken, given), also, nil
	})
}

// checkCopySource returns why a reference cannot be taken from: its namespace must be there, or have been there at its moment, and it or the target must have
// had each of the keys.
func (v *view) checkCopySource(ref reference, keys []string, target string) error {
	n := v.namespace(ref.ns)
	if n == nil {
		return neverExistedError(ref.ns)
	}
	if n.Deleted && ref.when == "" {
		return errNotFound.errorf(frozenNoNamespace+" any more; from=%s@-1d takes what it had a day ago", ref.ns, ref.ns)
	}
	for _, key := range keys {
		if err := v.checkKeyExisted(key, ref.ns, target); err != nil {
			return err
		}
	}
	return nil
}

// checkKeyExisted returns a 404 if neither of two namespaces ever had a key.
func (v *view) checkKeyExisted(key, ns, other string) error {
	if v.modRevision(ns, key) != 0 || v.modRevision(other, key) != 0 {
		return nil
	}
	if ns == other {
		return errNotFound.quotef(frozenNoKeyEver+"; it may be written in another way", ns, truncate(key, 100))
	}
	return errNotFound.quotef("neither %s nor %s ever had a key %s; it may be written in another way", ns, other, truncate(key, 100))
}

// copyChanges returns the changes that turn one state into another. If keys are given, only those change.
// It begins at the key start and stops at the limits of one write; next is the first key that did
// not fit, or empty. Deletions are included only if deletes is set.
func (v *view) copyChanges(before, after nsRevision, keys []string, start string, deletes bool) (changes []change, next string, err error) {
	differences, err := v.diff(before, after, "", start)
	if err != nil {
		return nil, "", err
	}
	size := 0
	for d := range differences {
		if keys != nil && !slices.Contains(keys, d.Key) || d.To == nil && !deletes {
			continue
		}
		ch := change{Key: d.Key}
		if d.From != nil {
			size += len(d.From.Value)
		}
		if d.To != nil {
			ch.Value, ch.Type = &d.To.Value, d.To.Type
			size += len(d.To.Value)
		}
		if size > maxChangedBytes || len(changes) == maxChanges {
			return changes, d.Key, nil
		}
		changes = append(changes, ch)
	}
	return changes, "", nil
}

// applyOverrides parts changes into those that stay and those that get a value of their own instead. A key whose value is null does not change.
func (c *request) applyOverrides(changes []change, values map[string]*string) (others, given []change, err error) {
	for _, ch := range changes {
		value, isGiven := values[ch.Key]
		if !isGiven {
			others = append(others, ch)
		}
		if value == nil {
			continue
		}
		if c.checkValue(*value, ch.Type) != nil {
			ch.Type = "string"
		}
		if err := c.checkValue(*value, ch.Type); err != nil {
			return nil, nil, asProblem(err).inField(ch.Key)
		}
		ch.Value = value
		given = append(given, ch)
	}
	return others, given, nil
}

// skipRecipients takes the list of those who can open secrets out of changes that do not name it, so that no old or foreign list comes back unseen. If a
// namespace has none any more, its own may come back. advice says how to name it.
func (v *view) skipRecipients(ns, from string, changes []change, advice string) (others []change, notes []string) {
	if v.entry(ns, recipientsKey) == nil && from == ns {
		return changes, nil
	}
	others = slices.DeleteFunc(slices.Clone(changes), func(ch change) bool { return ch.Key == recipientsKey })
	if len(others) < len(changes) {
		notes = []string{recipientsKey + " stays as it is, because it says who can read secrets; " + advice}
	}
	return others, notes
}

// skipDeclassified takes those settings out of changes that are secrets now and were none before: going back makes no password readable again.
func (v *view) skipDeclassified(ns string, changes []change) (others []change, notes []string) {
	var names []string
	for _, ch := range changes {
		if ch.Value != nil && !isEncrypted(*ch.Value) && isEncrypted(v.valueOrEmpty(ns, ch.Key)) {
			names = append(names, ch.Key)
			continue
		}
		others = append(others, ch)
	}
	if names != nil {
		notes = []string{truncate(strings.Join(names, ", "), 500) + ": a secret now, and none at that time, so it stays as it is"}
	}
	return others, notes
}

// resealNotes names the secrets among changes that take values from another state, because they are sealed for the recipients of that one.
func resealNotes(ns, from string, changes []change) []string {
	var names []string
	for _, ch := range changes {
		if ch.Value != nil && isEncrypted(*ch.Value) {
			names = append(names, ch.Key)
		}
	}
	if names == nil {
		return nil
	}
	return []string{fmt.Sprintf("sealed for the readers of %s: %s; if others read the secrets of %s now, call confman reseal %s", from, truncate(strings.Join(names, ", "), 500), ns, ns)}
}
