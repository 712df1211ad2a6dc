// Changes that take themselves back after a while, unless somebody keeps them.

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
	revision  uint64            // of the change
	at        int64             // when it takes itself back, nanoseconds since 1970
	Namespace string            `json:"namespace"`
	Keys      map[string]former `json:"keys"`
	Actor     string            `json:"actor"`
	Comment   string            `json:"comment"`
}

// A former is what a key was before a change.
type former struct {
	Revision uint64  `json:"revision"`       // that made it so
	Value    *string `json:"value,omitzero"` // nil if the key was not there
	Type     string  `json:"type,omitzero"`
}

func revertKey(rev uint64) []byte { return binary.BigEndian.AppendUint64(nil, rev) }

// revert finds the revert of a change. It returns nil if none is pending.
func (v *view) revert(rev uint64) (*revert, error) {
	key := revertKey(rev)
	value, err := v.get(bucketReverts, key)
	if err != nil || value == nil {
		return nil, err
	}
	return parseRevert(raw{key, value})
}

// reverts yields the reverts of changes from a revision on.
func (v *view) reverts(from uint64) iter.Seq2[*revert, error] {
	return parsed(v.scan(bucketReverts, nil, revertKey(from)), parseRevert)
}

// standingReverts returns those of reverts that matter still. Of the others somebody has taken back or replaced all that was changed.
func (v *view) standingReverts(from uint64) (standing []*revert, err error) {
	var all []*revert
	for r, err := range v.reverts(from) {
		if err != nil {
			return nil, err
		}
		all = append(all, r)
	}

	type made struct {
		revision uint64
		key      string
	}
	comesBack := map[made]bool{} // what later changes go back to, see lasting
	for _, r := range slices.Backward(all) {
		isStanding := false
		for key, before := range r.Keys {
			newest, err := v.latest(entryKey(r.Namespace, key))
			if err != nil {
				return nil, err
			}
			isCurrent := newest != nil && newest.rev == r.revision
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
	return standing, nil
}

func parseRevert(r raw) (*revert, error) {
	p := &revert{revision: binary.BigEndian.Uint64(r.key), at: int64(binary.BigEndian.Uint64(r.value))}
	if json.Unmarshal(r.value[8:], p) != nil {
		return nil, fmt.Errorf("state.db: the revert of revision %d: %w", p.revision, errCorrupt)
	}
	return p, nil
}

// dueRevert returns the revision of a change that is to be taken back by now, or 0.
func (v *view) dueRevert(now time.Time) (uint64, error) {
	for r, err := range v.scan(bucketReverts, nil, nil) {
		if err != nil {
			return 0, err
		}
		revision, when := binary.BigEndian.Uint64(r.key), int64(binary.BigEndian.Uint64(r.value))
		if when <= now.UnixNano() {
			return revision, nil
		}
	}
	return 0, nil
}

// addRevert notes how to take back what a command is about to change.
func (b *batch) addRevert(c *command, todo []work) error {
	p := &revert{
		revision:  b.pos.Revision,
		at:        c.RevertsAt,
		Namespace: c.NS,
		Keys:      map[string]former{},
		Actor:     c.Actor,
		Comment:   c.Comment,
	}
	for _, w := range todo {
		newest, err := b.latest(w.entryKey) // also of a deleted key
		if err != nil {
			return err
		}
		var before former
		if newest != nil {
			before.Revision = newest.rev
		}
		if w.old != nil {
			before.Value = &w.oldEntry.Value
			before.Type = w.oldEntry.Type
		}
		p.Keys[w.Key] = before
	}
	return b.putRevert(p)
}

func (b *batch) putRevert(p *revert) error {
	text, err := json.Marshal(p, json.Deterministic(true))
	if err != nil {
		return err
	}
	rec := binary.BigEndian.AppendUint64(make([]byte, 4, 12+len(text)), uint64(p.at))
	key := revertKey(p.revision)
	return b.tx.Bucket(bucketReverts).Put(key, seal(key, append(rec, text...)))
}

func (b *batch) deleteRevert(rev uint64) error {
	return b.tx.Bucket(bucketReverts).Delete(revertKey(rev))
}

// applyRevert takes back a change whose time has come. Keys that somebody has changed since stay as they are.
func (b *batch) applyRevert(c *command) (*result, error) {
	due, err := b.revert(c.Revert)
	if err != nil || due == nil {
		return &result{rev: b.pos.Revision}, err
	}
	if err := b.deleteRevert(due.revision); err != nil {
		return nil, err
	}

	back := &command{
		Op:    "patch",
		NS:    due.Namespace,
		Actor: c.Actor,
		ID:    c.ID,
		At:    c.At,
		// Never reword this comment. Every replica writes it into a hashed event, so replicas of
		// different versions would diverge.
		Comment: fmt.Sprintf("takes back revision %d by %s", due.revision, due.Actor),
	}
	skipped := map[string]former{} // keys that somebody has changed since, with what the due change had replaced
	found := map[uint64]*revert{}  // by lasting, which looks each one up once
	for _, key := range slices.Sorted(maps.Keys(due.Keys)) {
		newest, err := b.latest(entryKey(due.Namespace, key))
		if err != nil {
			return nil, err
		}
		if newest == nil || newest.rev != due.revision {
			skipped[key] = due.Keys[key]
			continue
		}
		before, err := b.lasting(key, due.Keys[key], found)
		if err != nil {
			return nil, err
		}
		back.Changes = append(back.Changes, change{key, before.Value, before.Type})
	}

	if err := b.redirectReverts(due.revision, skipped); err != nil {
		return nil, err
	}
	if len(back.Changes) == 0 {
		return &result{rev: b.pos.Revision}, nil
	}
	return b.applyChanges(back)
}

// lasting returns what a key goes back to, which is before, or something older: if the change that made before is
// to take itself back too, its value must not return. pending holds the reverts that were looked up already.
func (v *view) lasting(key string, before former, pending map[uint64]*revert) (former, error) {
	for {
		p, ok := pending[before.Revision]
		if !ok {
			var err error
			p, err = v.revert(before.Revision)
			if err != nil {
				return before, err
			}
			pending[before.Revision] = p
		}
		if p == nil {
			return before, nil
		}
		before = p.Keys[key]
	}
}

// redirectReverts makes later reverts skip the values of revision rev, which was taken back itself: they bring
// back the values before it.
func (b *batch) redirectReverts(rev uint64, before map[string]former) error {
	var affected []*revert // first: a cursor is not to be relied on while records change
	for p, err := range b.reverts(rev) {
		if err != nil {
			return err
		}
		isAffected := false
		for key, value := range before {
			if p.Keys[key].Revision == rev {
				p.Keys[key] = value
				isAffected = true
			}
		}
		if isAffected {
			affected = append(affected, p)
		}
	}
	for _, p := range affected {
		if err := b.putRevert(p); err != nil {
			return err
		}
	}
	return nil
}

// dropReverts removes the reverts of a namespace. Nothing comes back into one that is gone, or that somebody makes
// anew.
func (b *batch) dropReverts(ns string) error {
	var pending []*revert // first: a cursor is not to be relied on while records are deleted
	for p, err := range b.reverts(0) {
		if err != nil {
			return err
		}
		if p.Namespace == ns {
			pending = append(pending, p)
		}
	}
	for _, p := range pending {
		if err := b.deleteRevert(p.revision); err != nil {
			return err
		}
	}
	return nil
}

// applyKeep applies the decision to keep a change that would take itself back.
func (b *batch) applyKeep(c *command) (*result, error) {
	kept, err := b.revert(c.Revert)
	if err != nil {
		return nil, err
	}
	if kept == nil {
		return &result{err: noRevert(c.Revert)}, nil
	}
	n, err := b.namespace(kept.Namespace)
	if err != nil {
		return nil, err
	}
	if err := b.deleteRevert(kept.revision); err != nil {
		return nil, err
	}

	b.beginRevision(c)
	b.touched = append(b.touched, c.NS)
	b.unwritten[n.Path] = n // whose revision stays, because no key has changed
	said := fmt.Sprintf(`{"revision":%d}`, kept.revision)
	err = b.addEvent(c, n, event{Action: "revert.keep", Type: "json", NewValue: &said})
	return &result{rev: b.pos.Revision}, err
}

func noRevert(rev uint64) error {
	return errNotFound.because("revision %d is not about to take itself back; GET /api/v1/reverts lists the changes that are", rev)
}

// takeBackDue takes back changes whose time has come, while this node leads.
func (n *raftNode) takeBackDue() error {
	for rest(n.ctx, 250*time.Millisecond) {
		n.clock.now() // notices a jump when it happens, also before this node leads
		for n.leads() && n.takeBackNext() {
		}
	}
	return nil
}

// takeBackNext takes back the change that is due first. It returns false if there is none, or if that failed.
func (n *raftNode) takeBackNext() bool {
	var due uint64 // the revision of the change
	err := n.store.view(func(v *view) (err error) {
		due, err = v.dueRevert(n.clock.now())
		return err
	})
	if err != nil {
		n.log.Debug("the changes that take themselves back cannot be read", "error", err)
		return false
	}
	if due == 0 {
		return false
	}
	if _, err := n.proposeOwn(&command{Op: "revert", Revert: due}); err != nil {
		n.log.Debug("a change is not taken back yet", "revision", due, "error", err)
		return false
	}
	n.log.Info("a change has taken itself back", "revision", due)
	return true
}

// listReverts answers the reverts that are pending. A limited key sees those of its namespaces.
func (s *server) listReverts(c *call) error {
	p, err := c.page('r', 1000, 10000)
	if err != nil {
		return err
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}

	from := uint64(0)
	if len(p.from) == 8 {
		from = binary.BigEndian.Uint64([]byte(p.from))
	}

	return s.sendPage(c, age, p, func(v *view) error {
		standing, err := v.standingReverts(from)
		if err != nil {
			return err
		}
		for _, r := range standing {
			if !c.who.may(reader, r.Namespace) {
				continue
			}
			item, err := json.Marshal(struct {
				Revision  uint64   `json:"revision"`
				Namespace string   `json:"namespace"`
				Keys      []string `json:"keys"`
				RevertsAt string   `json:"revertsAt"`
				Actor     string   `json:"actor"`
				Comment   string   `json:"comment"`
			}{r.revision, r.Namespace, slices.Sorted(maps.Keys(r.Keys)), stamp(r.at), r.Actor, r.Comment})
			if err != nil {
				return err
			}
			if !p.add(string(revertKey(r.revision)), item) {
				return nil
			}
		}
		return nil
	})
}

// keepChange makes a change stay that would take itself back.
func (s *server) keepChange(c *call) error {
	rev, err := strconv.ParseUint(c.r.PathValue("revision"), 10, 64)
	if err != nil {
		return errBadRequest.quoting("%q is not a revision; GET /api/v1/reverts lists them", clip(c.r.PathValue("revision"), 40))
	}
	if err := s.awaitNewest(c, confirmed); err != nil {
		return err
	}
	var standing []*revert
	err = s.store.view(func(v *view) (err error) {
		standing, err = v.standingReverts(rev)
		return err
	})
	if err != nil {
		return err
	}
	if len(standing) == 0 || standing[0].revision != rev || !c.who.may(reader, standing[0].Namespace) {
		return noRevert(rev)
	}
	r := standing[0]
	if !c.who.may(admin, r.Namespace) {
		return errForbidden.because("this key may only read %s; the request needs an admin's", r.Namespace)
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if _, err := s.propose(c, &command{Op: "keep", NS: r.Namespace, Revert: rev}); err != nil {
		return err
	}
	return c.sendNothing(http.StatusNoContent)
}
