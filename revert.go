// Scheduled reverts: a change made with ?revert is rolled back automatically unless a user keeps
// it. /api/v1/reverts lists the pending ones.

package main

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/go-json-experiment/json"
)

// A revert is a change that takes itself back. It holds the old values itself, because the trail may be trimmed
// meanwhile.
type revert struct {
	revision  uint64                // of the change
	due       int64                 // when it takes itself back, nanoseconds since 1970
	Namespace string                `json:"namespace"`
	Keys      map[string]priorValue `json:"keys"`
	Actor     string                `json:"actor"`
	Comment   string                `json:"comment"`
}

// A priorValue is what a key was before a change.
type priorValue struct {
	Revision uint64  `json:"revision"`       // that made it so
	Value    *string `json:"value,omitzero"` // nil if the key was not there
	Type     string  `json:"type,omitzero"`
}

func revertKey(rev uint64) []byte { return binary.BigEndian.AppendUint64(nil, rev) }

func parseRevert(key, value []byte) *revert {
	r := decodeStored[revert](key, value[8:])
	r.revision = binary.BigEndian.Uint64(key)
	r.due = int64(binary.BigEndian.Uint64(value))
	return r
}

// revert finds the revert of a change. It returns nil if none is pending.
func (v *view) revert(rev uint64) *revert {
	return lookup(v, bucketReverts, revertKey(rev), parseRevert)
}

// reverts yields the reverts of changes from a revision on.
func (v *view) reverts(from uint64) iter.Seq[*revert] {
	return parseEach(v.scan(bucketReverts, nil, revertKey(from)), parseRevert)
}

// activeReverts returns those of reverts that matter still. Of the others somebody has taken back or replaced all that was changed.
func (v *view) activeReverts(from uint64) (standing []*revert) {
	type made struct {
		revision uint64
		key      string
	}
	comesBack := map[made]bool{} // what later changes go back to, see lasting
	for _, r := range slices.Backward(slices.Collect(v.reverts(from))) {
		isStanding := false
		for key, before := range r.Keys {
			isCurrent := v.modRevision(r.Namespace, key) == r.revision
			if isCurrent || comesBack[made{r.revision, key}] {
				isStanding = true
				comesBack[made{before.Revision, key}] = true
			}
		}
		if isStanding {
			standing = append(standing, r)
		}
	}
	slices.Reverse(standing)
	return standing
}

// dueRevert returns the revision of a change that is to be taken back by now, or 0.
func (v *view) dueRevert(now time.Time) uint64 {
	for key, value := range v.scan(bucketReverts, nil, nil) {
		revision, when := binary.BigEndian.Uint64(key), int64(binary.BigEndian.Uint64(value))
		if when <= now.UnixNano() {
			return revision
		}
	}
	return 0
}

// addRevert notes how to take back what a command is about to change.
func (b *batch) addRevert(c *command, todo []keyWrite) {
	p := &revert{
		revision:  b.state.Revision,
		due:       c.RevertsAt,
		Namespace: c.NS,
		Keys:      map[string]priorValue{},
		Actor:     c.Actor,
		Comment:   c.Comment,
	}
	for _, w := range todo {
		before := priorValue{Revision: b.modRevision(c.NS, w.Key)}
		if w.old != nil {
			before.Value = &w.oldEntry.Value
			before.Type = w.oldEntry.Type
		}
		p.Keys[w.Key] = before
	}
	b.putRevert(p)
}

func (b *batch) putRevert(p *revert) {
	b.put(bucketReverts, revertKey(p.revision), uint64Bytes(uint64(p.due)), marshalInTx(p, json.Deterministic(true)))
}

// applyRevert takes back a change whose time has come. Keys that somebody has changed since stay as they are.
func (b *batch) applyRevert(c *command) *result {
	due := b.revert(c.Revert)
	if due == nil {
		return &result{rev: b.state.Revision}
	}
	b.delete(bucketReverts, revertKey(due.revision))

	back := &command{
		Op:            "patch",
		NS:            due.Namespace,
		Actor:         c.Actor,
		CorrelationID: c.CorrelationID,
		Time:          c.Time,
		// Never reword this comment. Every replica writes it into a hashed event, so replicas of
		// different versions would diverge.
		Comment: fmt.Sprintf("takes back revision %d by %s", due.revision, due.Actor),
	}
	skipped := map[string]priorValue{} // keys that somebody has changed since, with what the due change had replaced
	found := map[uint64]*revert{}      // by lasting, which looks each one up once
	for _, key := range slices.Sorted(maps.Keys(due.Keys)) {
		if b.modRevision(due.Namespace, key) != due.revision {
			skipped[key] = due.Keys[key]
			continue
		}
		before := b.permanentValue(key, due.Keys[key], found)
		back.Changes = append(back.Changes, change{key, before.Value, before.Type})
	}

	b.redirectReverts(due.revision, skipped)
	if len(back.Changes) == 0 {
		return &result{rev: b.state.Revision}
	}
	return b.applyChanges(back)
}

// permanentValue returns what a key goes back to, which is before, or something older: if the change that made before is
// to take itself back too, its value must not return. pending holds the reverts that were looked up already.
func (v *view) permanentValue(key string, before priorValue, pending map[uint64]*revert) priorValue {
	for {
		p, ok := pending[before.Revision]
		if !ok {
			p = v.revert(before.Revision)
			pending[before.Revision] = p
		}
		if p == nil {
			return before
		}
		before = p.Keys[key]
	}
}

// redirectReverts makes later reverts skip the values of revision rev, which was taken back itself: they bring
// back the values before it.
func (b *batch) redirectReverts(rev uint64, before map[string]priorValue) {
	// Collect first: writing records invalidates the cursor.
	for _, p := range slices.Collect(b.reverts(rev)) {
		isAffected := false
		for key, value := range before {
			if p.Keys[key].Revision == rev {
				p.Keys[key] = value
				isAffected = true
			}
		}
		if isAffected {
			b.putRevert(p)
		}
	}
}

// dropReverts removes the reverts of a namespace. Nothing comes back into one that is gone, or that somebody makes
// anew.
func (b *batch) dropReverts(ns string) {
	// Collect first: deleting records invalidates the cursor.
	for _, p := range slices.Collect(b.reverts(0)) {
		if p.Namespace == ns {
			b.delete(bucketReverts, revertKey(p.revision))
		}
	}
}

// applyKeep applies the decision to keep a change that would take itself back.
func (b *batch) applyKeep(c *command) *result {
	kept := b.revert(c.Revert)
	if kept == nil {
		return &result{err: noRevertError(c.Revert)}
	}
	n := b.namespace(kept.Namespace)
	b.delete(bucketReverts, revertKey(kept.revision))

	b.beginRevision(c)
	b.topics = append(b.topics, c.NS)
	b.dirty[n.Path] = n // whose revision stays, because no key has changed
	said := fmt.Sprintf(`{"revision":%d}`, kept.revision)
	b.addEvent(c, n, event{Action: "revert.keep", Type: "json", NewValue: &said})
	return &result{rev: b.state.Revision}
}

func noRevertError(rev uint64) error {
	return errNotFound.errorf("revision %d is not about to take itself back; GET /api/v1/reverts lists the changes that are", rev)
}

// revertLoop takes back changes whose time has come, while this node leads.
func (n *raftNode) revertLoop() error {
	for sleepContext(n.ctx, 250*time.Millisecond) {
		n.clock.now() // notices a jump when it happens, also before this node leads
		for n.isLeader() && n.revertNext() {
		}
	}
	return nil
}

// revertNext takes back the change that is due first. It returns false if there is none, or if that failed.
func (n *raftNode) revertNext() bool {
	due, err := inView(n.store, func(v *view) uint64 { return v.dueRevert(n.clock.now()) })
	if err != nil {
		n.log.Debug("the changes that take themselves back cannot be read", "error", err)
		return false
	}
	if due == 0 {
		return false
	}
	if _, err := n.proposeInternal(&command{Op: "revert", Revert: due}); err != nil {
		n.log.Debug("a change is not taken back yet", "revision", due, "error", err)
		return false
	}
	n.log.Info("a change has taken itself back", "revision", due)
	return true
}

// listReverts answers the reverts that are pending. A limited key sees those of its namespaces.
func (s *server) listReverts(c *request) error {
	return s.sendList(c, 'r', 1000, 10000, func(v *view, p *page) {
		from := uint64(0)
		if len(p.from) == 8 {
			from = binary.BigEndian.Uint64([]byte(p.from))
		}

		for _, r := range v.activeReverts(from) {
			if !c.caller.can(reader, r.Namespace) {
				continue
			}
			item := marshalInTx(pendingRevert{r.revision, r.Namespace, slices.Sorted(maps.Keys(r.Keys)), formatTime(r.due), r.Actor, r.Comment})
			if !p.add(string(revertKey(r.revision)), item) {
				return
			}
		}
	})
}

// cancelRevert makes a change stay that would take itself back.
func (s *server) cancelRevert(c *request) error {
	rev, err := strconv.ParseUint(c.r.PathValue("revision"), 10, 64)
	if err != nil {
		return errBadRequest.quotef("%q is not a revision; GET /api/v1/reverts lists them", truncate(c.r.PathValue("revision"), 40))
	}
	if err := s.awaitReadIndex(c, noBarrier); err != nil {
		return err
	}
	standing, err := inView(s.store, func(v *view) []*revert { return v.activeReverts(rev) })
	if err != nil {
		return err
	}
	if len(standing) == 0 || standing[0].revision != rev || !c.caller.can(reader, standing[0].Namespace) {
		return noRevertError(rev)
	}
	r := standing[0]
	if !c.caller.can(admin, r.Namespace) {
		return errForbidden.errorf("this key may only read %s; the request needs an admin's", r.Namespace)
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if _, err := s.propose(c, &command{Op: "keep", NS: r.Namespace, Revert: rev}); err != nil {
		return err
	}
	return c.sendNoContent(http.StatusNoContent)
}
