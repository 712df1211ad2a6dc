// Scheduled reverts: a change made with ?revert is rolled back automatically unless a user keeps
// it. /api/v1/reverts lists the pending ones.

package main

import (
	"cmp"
	"encoding/binary"
	"encoding/json/v2"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// A revert is the scheduled rollback of a temporary change. It stores the old values itself, because
// the audit log may be trimmed before it is due.
type revert struct {
	revision  uint64                // of the temporary change
	due       int64                 // in Unix nanoseconds
	Namespace string                `json:"namespace"`
	Keys      map[string]priorValue `json:"keys"`
	Actor     string                `json:"actor"`
	Comment   string                `json:"comment"`
}

// A priorValue is the state of a key before a change.
type priorValue struct {
	Revision uint64  `json:"revision"`       // that produced this state
	Value    *string `json:"value,omitzero"` // nil if the key did not exist
	Type     string  `json:"type,omitzero"`

	redacted bool // the value is unavailable; only events yield this, because no revert stores it
}

// priorValue returns the state that w is about to replace.
func (v *view) priorValue(ns string, w keyWrite) priorValue {
	prior := priorValue{Revision: v.modRevision(ns, w.Key)}
	if w.old != nil {
		prior.Value, prior.Type = &w.oldEntry.Value, w.oldEntry.Type
	}
	return prior
}

func parseRevert(key, value []byte) *revert {
	r := decodeStored[revert](key, value[8:])
	r.revision = binary.BigEndian.Uint64(key)
	r.due = int64(binary.BigEndian.Uint64(value))
	return r
}

// revert returns the pending revert of revision rev, or nil if there is none.
func (v *view) revert(rev uint64) *revert {
	return lookup(v, bucketReverts, uint64Bytes(rev), parseRevert)
}

// A revertCache memoizes view.revert for a loop over keys. A revert can hold thousands of keys, so
// decoding it for each of them would be quadratic.
type revertCache map[uint64]*revert

func (c revertCache) get(v *view, rev uint64) *revert {
	r, ok := c[rev]
	if !ok {
		r = v.revert(rev)
		c[rev] = r
	}
	return r
}

// reverts yields the pending reverts in revision order, starting at from.
func (v *view) reverts(from uint64) iter.Seq[*revert] {
	return parseEach(v.scan(bucketReverts, nil, uint64Bytes(from)), parseRevert)
}

func (v *view) hasReverts() bool {
	for range v.scan(bucketReverts, nil, nil) {
		return true
	}
	return false
}

// dueKeys returns the sorted keys that r would change, because they have not been written since.
func (v *view) dueKeys(r *revert) []string {
	cache := revertCache{r.revision: r}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Keys)), func(key string) bool {
		return v.modRevision(r.Namespace, key) != r.revision || !v.currentLifetime(r.Namespace, key, cache).isTemporary()
	})
}

// revertsOf returns the pending reverts of the current values of keys, and of the temporary values that those
// have overwritten, oldest first.
func (v *view) revertsOf(ns string, keys []string) []*revert {
	cache, found := revertCache{}, map[uint64]*revert{}
	for _, key := range keys {
		for r := cache.get(v, v.modRevision(ns, key)); r.covers(key); r = cache.get(v, r.Keys[key].Revision) {
			found[r.revision] = r
		}
	}
	return slices.SortedFunc(maps.Values(found), func(a, b *revert) int { return cmp.Compare(a.revision, b.revision) })
}

// keptKeys returns the sorted keys whose values keeping r makes permanent: those that are due, and those
// that the revert of a later change would then restore.
func (v *view) keptKeys(r *revert) []string {
	cache := revertCache{}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Keys)), func(key string) bool {
		rev := v.modRevision(r.Namespace, key)
		for rev != r.revision && cache.get(v, rev).covers(key) {
			rev = cache[rev].Keys[key].Revision
		}
		return rev != r.revision
	})
}

// keepsOnly reports whether keeping r would make no other keys than these permanent.
func (v *view) keepsOnly(r *revert, keys []string) bool {
	return len(withoutStrings(v.keptKeys(r), keys)) == 0
}

// activeReverts is like reverts, but omits those that can no longer have any effect because all
// their keys have been overwritten or rolled back.
func (v *view) activeReverts(from uint64) (active []*revert) {
	type keyRevision struct {
		key string
		rev uint64
	}
	restored := map[keyRevision]bool{} // the states that newer active reverts lead back to
	for _, r := range slices.Backward(slices.Collect(v.reverts(from))) {
		isActive := false
		for key, prior := range r.Keys {
			if v.modRevision(r.Namespace, key) == r.revision || restored[keyRevision{key, r.revision}] {
				isActive = true
				restored[keyRevision{key, prior.Revision}] = true
			}
		}
		if isActive {
			active = append(active, r)
		}
	}
	slices.Reverse(active)
	return active
}

// dueReverts returns the revisions whose reverts are due, in ascending order.
func (v *view) dueReverts(now time.Time) (revs []uint64) {
	for key, value := range v.scan(bucketReverts, nil, nil) {
		if due := int64(binary.BigEndian.Uint64(value)); due <= now.UnixNano() {
			revs = append(revs, binary.BigEndian.Uint64(key))
		}
	}
	return revs
}

// A revertIndex maps a revision to the set of pending reverts that would restore one of its values.
// It is derived from the stored reverts, and is nil until redirectReverts needs it.
type revertIndex map[uint64]map[uint64]bool

func (x revertIndex) add(r *revert) {
	if x == nil {
		return
	}
	for _, prior := range r.Keys {
		if x[prior.Revision] == nil {
			x[prior.Revision] = map[uint64]bool{}
		}
		x[prior.Revision][r.revision] = true
	}
}

func (x revertIndex) remove(r *revert) {
	for _, prior := range r.Keys {
		delete(x[prior.Revision], r.revision)
		if len(x[prior.Revision]) == 0 {
			delete(x, prior.Revision)
		}
	}
}

// checkTemporarySecrets rejects a temporary change whose revert would replace a secret with
// plaintext. Clients would then store the key's next value unencrypted.
func (s *server) checkTemporarySecrets(p *pendingWrite) error {
	cmd := p.cmd
	hasTemporarySecret := cmd.RevertsAt != 0 && slices.ContainsFunc(cmd.Changes, change.isSecret)
	if !hasTemporarySecret {
		return nil
	}

	if err := s.awaitReadIndex(p.ctx, noBarrier); err != nil {
		return err
	}
	return s.store.view(func(v *view) error {
		plan := v.plan(cmd, v.namespace(cmd.NS))
		if plan.err != nil { // the command reports this error itself
			return nil
		}
		var written, restored []change
		cache := revertCache{}
		for _, w := range plan.writes {
			old := v.permanentValue(w.Key, v.priorValue(cmd.NS, w), cache)
			written = append(written, w.change)
			restored = append(restored, change{w.Key, old.Value, old.Type})
		}
		if found := v.plaintextForSecrets(cmd.NS, restored, written); len(found) > 0 {
			return errConflict.quotef("the secret %s would revert to plaintext; encrypt it permanently first",
				truncate(slices.Min(slices.Collect(maps.Values(found))), 100))
		}
		return nil
	})
}

// addRevert schedules the rollback of writes. It must be called before they are applied.
func (b *batch) addRevert(c *command, writes []keyWrite) {
	r := &revert{
		revision:  b.state.Revision,
		due:       c.RevertsAt,
		Namespace: c.NS,
		Keys:      map[string]priorValue{},
		Actor:     c.Actor,
		Comment:   c.Comment,
	}
	for _, w := range writes {
		r.Keys[w.Key] = b.priorValue(c.NS, w)
	}
	b.putRevert(r)
}

func (b *batch) putRevert(r *revert) {
	b.put(bucketReverts, uint64Bytes(r.revision), uint64Bytes(uint64(r.due)), marshalInTx(r, json.Deterministic(true)))
	b.revertIndex.add(r)
}

func (b *batch) deleteRevert(r *revert) {
	b.delete(bucketReverts, uint64Bytes(r.revision))
	b.revertIndex.remove(r)
}

// applyRevert rolls back a temporary change. Keys that have been modified since are left alone.
func (b *batch) applyRevert(c *command) *result {
	r := b.revert(c.Revert)
	if r == nil {
		return &result{rev: b.state.Revision}
	}
	b.deleteRevert(r)

	rollback := &command{
		Op:            opPatch,
		NS:            r.Namespace,
		Actor:         c.Actor,
		CorrelationID: c.CorrelationID,
		Time:          c.Time,
		Seed:          c.Seed,
		// Never reword this comment. Every replica writes it into a hashed event, so replicas of
		// different versions would diverge.
		Comment: fmt.Sprintf("takes back revision %d by %s", r.revision, r.Actor),
	}
	skipped := map[string]priorValue{}
	cache := revertCache{}
	for _, key := range slices.Sorted(maps.Keys(r.Keys)) {
		if b.modRevision(r.Namespace, key) != r.revision {
			skipped[key] = r.Keys[key]
			continue
		}
		prior := b.permanentValue(key, r.Keys[key], cache)
		rollback.Changes = append(rollback.Changes, change{key, prior.Value, prior.Type})
	}

	b.redirectReverts(r.revision, skipped)
	if len(rollback.Changes) == 0 {
		return &result{rev: b.state.Revision}
	}
	return b.applyChanges(rollback)
}

// permanentValue returns the state to roll a key back to. That is prior, unless prior was itself
// temporary: such a value must not return, so permanentValue follows the pending reverts further
// back.
func (v *view) permanentValue(key string, prior priorValue, cache revertCache) priorValue {
	for {
		r := cache.get(v, prior.Revision)
		if !r.covers(key) {
			return prior
		}
		prior = r.Keys[key]
	}
}

// covers reports whether r, which may be nil, would roll back key. A redaction can remove a key
// from the revert of a change that included it.
func (r *revert) covers(key string) bool {
	if r == nil {
		return false
	}
	_, ok := r.Keys[key]
	return ok
}

// redirectReverts updates the later reverts that would restore a value of revision rev, which has
// just expired, so that they restore the value before it instead.
func (b *batch) redirectReverts(rev uint64, priors map[string]priorValue) {
	if len(priors) == 0 {
		return
	}
	if b.revertIndex == nil {
		b.revertIndex = revertIndex{}
		for r := range b.reverts(0) {
			b.revertIndex.add(r)
		}
	}
	for _, later := range slices.Sorted(maps.Keys(b.revertIndex[rev])) {
		r := b.revert(later)
		b.revertIndex.remove(r)
		for key, old := range r.Keys {
			if prior, ok := priors[key]; ok && old.Revision == rev {
				r.Keys[key] = prior
			}
		}
		b.putRevert(r)
	}
}

// dropReverts cancels the reverts of a deleted namespace, so that they neither resurrect it nor
// write into a new namespace of the same name.
func (b *batch) dropReverts(ns string) {
	// Collect first: deleting records invalidates the cursor.
	for _, r := range slices.Collect(b.reverts(0)) {
		if r.Namespace == ns {
			b.deleteRevert(r)
		}
	}
}

// applyKeep cancels a revert, which makes its change permanent.
func (b *batch) applyKeep(c *command) *result {
	r := b.revert(c.Revert)
	if r == nil {
		return &result{err: noRevertError(c.Revert)}
	}
	n := b.namespace(r.Namespace)
	b.deleteRevert(r)

	b.beginRevision(c)
	b.topics = append(b.topics, c.NS)
	b.dirty[n.Path] = n // no key changes, so the namespace keeps its revision
	value := fmt.Sprintf(`{"revision":%d}`, r.revision)
	b.addEvent(c, n, event{Action: actionKeep, Type: "json", NewValue: &value})
	return &result{rev: b.state.Revision}
}

func noRevertError(rev uint64) error {
	return errNotFound.errorf("revision %d has no pending revert; GET /api/v1/reverts lists them", rev)
}

// revertLoop proposes reverts as they become due, whenever this node is the leader.
func (s *server) revertLoop() error {
	for sleepContext(s.node.ctx, 250*time.Millisecond) {
		if s.node.raft.Load() == nil { // the clock of a new machine may be set while it waits to join
			continue
		}
		s.node.clock.now() // detect clock jumps as they happen, even on a follower
		if !s.node.isLeader() {
			continue
		}
		due, err := inView(s.store, func(v *view) []uint64 { return v.dueReverts(s.node.clock.now()) })
		if err != nil {
			s.log.Debug("cannot read pending reverts", "error", err)
		}
		for _, rev := range due {
			if err := s.proposeRevert(rev); err != nil {
				s.log.Debug("revert failed, will retry", "revision", rev, "error", err)
				break
			}
			s.log.Info("temporary change reverted", "revision", rev)
		}
	}
	return nil
}

// proposeRevert rolls back a temporary change. Like any write, it waits for its namespace's lock.
func (s *server) proposeRevert(rev uint64) error {
	r, err := inView(s.store, func(v *view) *revert { return v.revert(rev) })
	if r == nil {
		return err
	}
	unlock, err := s.namespaces.lock(r.Namespace, sharedLock, s.node.internalDeadline())
	if err != nil {
		return err
	}
	defer unlock()
	_, err = s.node.proposeInternal(&command{Op: opRevert, Revert: rev})
	return err
}

// listReverts responds with the pending reverts in the namespaces that the caller may read, without the keys
// that have been overwritten.
func (s *server) listReverts(c *request) error {
	return s.sendList(c, 'r', 1000, 10000, func(v *view, p *page) {
		for r := range v.reverts(p.fromRevision()) {
			keys := v.dueKeys(r)
			if len(keys) == 0 || !c.caller.can(roleReader, r.Namespace) {
				continue
			}
			item := pendingRevert{r.revision, r.Namespace, keys, formatTime(r.due), r.Actor, withoutTemporaryMark(r.Comment)}
			if !p.add(string(uint64Bytes(r.revision)), marshalInTx(item)) {
				return
			}
		}
	})
}

// cancelRevert makes a temporary change permanent. It implements "confman keep".
func (s *server) cancelRevert(c *request) error {
	arg := c.r.PathValue("revision")
	rev, err := strconv.ParseUint(arg, 10, 64)
	if err != nil {
		return errBadRequest.quotef("invalid revision %q; GET /api/v1/reverts lists the pending reverts", truncate(arg, 40))
	}
	if err := s.awaitReadIndex(c.r.Context(), noBarrier); err != nil {
		return err
	}
	var r *revert
	var keys, rest []string
	err = s.store.view(func(v *view) error {
		if r = v.revert(rev); r == nil {
			return nil
		}
		keys = v.keptKeys(r)
		for _, other := range v.revertsOf(r.Namespace, keys) {
			if other.revision != rev {
				rest = append(rest, v.dueKeys(other)...)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if len(keys) == 0 || !c.caller.can(roleReader, r.Namespace) {
		return noRevertError(rev)
	}
	if !c.caller.can(roleAdmin, r.Namespace) {
		return errForbidden.errorf("admin role required for namespace %s", r.Namespace)
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if err := c.keep(r.Namespace, rev, keys); err != nil {
		return err
	}
	note := fmt.Sprintf("now permanent in %s: %s", r.Namespace, truncate(joinKeys(keys), 1500))
	if rest != nil {
		note += "; an overlapping change still reverts: " + truncate(joinKeys(rest), 400)
	}
	c.w.Header().Set(headerNote, note)
	return c.sendNoContent(http.StatusNoContent)
}

// keep cancels the revert of a revision. Its event holds only that number, so its comment names the keys.
func (c *request) keep(ns string, rev uint64, keys []string) error {
	w := c.newWrite()
	w.comment = appendMark(w.comment, "(keeps "+truncate(joinFirst(keys, maxNamedKeys), maxCommentLen)+")")
	_, err := c.propose(w, &command{Op: opKeep, NS: ns, Revert: rev})
	return err
}

// checkStaysTemporary refuses a permanent write that takes over the current values of keys in ns, if
// any of them is temporary. A dry run only gets a note, because clients choose the duration after it.
func (v *view) checkStaysTemporary(w write, ns string, keys []string, extras *responseExtras) error {
	if w.revertAfter != 0 {
		return nil
	}
	cache := revertCache{}
	pending := func(key string) *revert { return cache.get(v, v.modRevision(ns, key)) }
	keys = slices.DeleteFunc(slices.Sorted(slices.Values(keys)), func(key string) bool { return !v.currentLifetime(ns, key, cache).isTemporary() })
	if len(keys) == 0 {
		return nil
	}

	keep := ""
	if r := pending(keys[0]); w.caller.can(roleAdmin, ns) {
		keep = keepAdvice(r.revision, v.keepsOnly(r, keys))
	}
	return refuseTemporarySource(w, keys, temporarySourceNote(ns, keys, keep), extras)
}

// refuseTemporarySource returns the error of checkStaysTemporary, or adds its note.
func refuseTemporarySource(w write, keys []string, text string, extras *responseExtras) error {
	if w.isDryRun() {
		extras.addNote(codeTemporarySource, keys, text)
		return nil
	}
	return &problem{kind: errConflict, code: codeTemporarySource, quotesInput: true, detail: "nothing was changed, because " + text}
}

// checkRenamesStayTemporary is checkStaysTemporary for the keys that changes rename.
func (v *view) checkRenamesStayTemporary(w write, ns string, changes []change, extras *responseExtras) error {
	return v.checkStaysTemporary(w, ns, slices.Collect(maps.Values(v.movedValues(ns, changes))), extras)
}

// checkCopyStaysTemporary is checkStaysTemporary for the changes of a copy from another namespace. A past
// value keeps its deadline instead, unless it is a secret: a client cannot encrypt the value beneath it.
func (v *view) checkCopyStaysTemporary(w write, source nsRevision, target string, changes []change, extras *responseExtras) error {
	var copied, secrets []string
	cache := revertCache{}
	for _, ch := range changes {
		if l, isResumed := w.resumed[ch.Key]; isResumed {
			if ch.isSecret() || l.beneath.change(ch.Key).isSecret() || isEncrypted(v.valueOrEmpty(target, ch.Key)) {
				secrets = append(secrets, ch.Key)
				delete(w.resumed, ch.Key)
			}
			continue
		}
		r := v.recordOrTombstone(entryKey(source.ns, ch.Key))
		if r == nil || r.rev > source.rev || !cache.get(v, r.rev).covers(ch.Key) {
			continue
		}
		// An override counts if it is a secret, because it may be the source's value encrypted again.
		value, have := v.stateAt(source.ns, ch.Key, latestRevision), v.currentLifetime(target, ch.Key, cache)
		isReencrypted := ch.isSecret() && !have.value.equal(value)
		hasSourceValue := ch.Value == value.Value || ch.Value != nil && value.Value != nil && *ch.Value == *value.Value
		hasEffect := !have.value.equal(ch.state()) || have.isTemporary() && w.decidesLifetime(ch.Key)
		if (hasSourceValue || isReencrypted) && hasEffect {
			copied = append(copied, ch.Key)
		}
	}
	if secrets != nil {
		slices.Sort(secrets)
		return refuseTemporarySource(w, secrets, temporarySourceNote(source.ns, secrets, ""), extras)
	}
	return v.checkStaysTemporary(w, source.ns, copied, extras)
}
