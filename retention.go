// Audit log retention: the leader decides which of the oldest events to trim, and every node
// removes them.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A trimRequest is a command that removes the oldest events of the trail. The leader says what goes, so that
// nodes with different configurations do the same.
type trimRequest struct {
	After   uint64 `json:"after"`   // the newest revision that was trimmed when the leader looked
	Through uint64 `json:"through"` // the newest revision that goes now
}

const (
	// maxTrimEvents is about how many events one trim removes, and so how long other writes wait for it.
	maxTrimEvents = 5000
	// minTrimEvents is how many events must be too old or too many before it is worth a trim, which adds an event
	// itself. Events that are too old do not wait longer than maxTrimDelay for others.
	minTrimEvents = 500
	maxTrimDelay  = time.Hour
)

// retentionLoop trims the trail as the configuration says, while this node leads.
func (n *raftNode) retentionLoop() error {
	for pause := time.Second; sleepContext(n.ctx, pause); {
		start := time.Now()
		trimmed, err := n.trimOnce()
		if err != nil && !errors.Is(err, context.Canceled) {
			n.log.Debug("trail not trimmed", "error", err) // the next look finds the same
		}
		pause = time.Second
		if trimmed {
			pause = 4 * time.Since(start) // other writes go first
		}
	}
	return nil
}

// trimOnce makes one trim if this node leads and there is enough to remove.
func (n *raftNode) trimOnce() (trimmed bool, err error) {
	limits := n.cfg.Audit
	if limits.KeepDays == 0 && limits.KeepEvents == 0 || !n.isLeader() {
		return false, nil
	}
	horizon := int64(0)
	if limits.KeepDays > 0 {
		horizon = n.clock.now().AddDate(0, 0, -limits.KeepDays).UnixNano()
	}
	t, err := inView(n.store, func(v *view) *trimRequest { return v.nextTrim(uint64(limits.KeepEvents), horizon) })
	if err != nil || t == nil {
		return false, err
	}
	if _, err := n.proposeInternal(&command{Op: "trim", Trim: t}); err != nil {
		return false, err
	}
	n.log.Info("audit trail trimmed", "through", t.Through)
	return true, nil
}

// nextTrim returns the next trim of the trail, or nil if none is worth an event: of what is older than horizon,
// nanoseconds since 1970, and of what is more than the newest keep events. 0 means no limit.
func (v *view) nextTrim(keep uint64, horizon int64) *trimRequest {
	pos := v.appliedState()
	excess := uint64(0)
	if keep > 0 && pos.Events >= keep+max(keep/100, minTrimEvents) {
		excess = pos.Events - keep
	}
	if excess == 0 && horizon == 0 {
		return nil
	}

	tooOld := formatTime(horizon)
	t := &trimRequest{After: pos.Trimmed.Rev}
	going := uint64(0)   // events
	onlyTrims := true    // trims of trims would go on for ever
	oldest := ""         // time of the first event
	var current struct { // the revision that the loop reads
		number, events uint64
		time           string
		isTrim         bool
	}
	for e := range v.eventsAfter(eventID{}) {
		if e.id.Index > 0 {
			current.events++
			continue
		}

		// Another revision begins. So the current one is whole, and it is not the newest, which always stays.
		if current.events > 0 {
			isTooOld := current.time < tooOld
			isTooMuch := going+current.events <= excess
			if !isTooOld && !isTooMuch || going >= maxTrimEvents {
				break
			}
			t.Through = current.number
			going += current.events
			onlyTrims = onlyTrims && current.isTrim
		}
		current.number = e.id.Rev
		current.events = 1
		current.time = e.field("timestamp")
		current.isTrim = e.field("action") == "audit.trim"
		if oldest == "" {
			oldest = current.time
		}
	}

	canWait := excess == 0 && going < minTrimEvents && oldest >= formatTime(horizon-int64(maxTrimDelay))
	if going == 0 || onlyTrims || canWait {
		return nil
	}
	return t
}

// applyTrim applies a trim. One that was proposed for another state of the trail changes nothing.
func (b *batch) applyTrim(c *command) *result {
	if c.Trim.After != b.state.Trimmed.Rev || c.Trim.Through <= b.state.Trimmed.Rev || c.Trim.Through > b.state.Revision {
		return &result{rev: b.state.Revision}
	}
	var trimmed []*eventRecord // first: a cursor is not to be relied on while records are deleted
	for e := range b.eventsAfter(eventID{}) {
		if e.id.Rev > c.Trim.Through {
			break
		}
		trimmed = append(trimmed, e)
	}
	if len(trimmed) == 0 {
		return &result{rev: b.state.Revision}
	}

	last := trimmed[len(trimmed)-1]
	b.state.Trimmed = last.id
	b.state.TrimmedHash = last.hash()
	b.state.TrimmedTime = last.field("timestamp")
	b.state.Events -= uint64(len(trimmed))
	for _, e := range trimmed {
		b.recordTrimmed(e)
		b.delete(bucketAudit, e.id.appendTo(nil))
	}

	b.beginRevision(c)
	said := fmt.Sprintf(`{"through":%d,"events":%d,"hash":"%x"}`, b.state.Trimmed.Rev, len(trimmed), b.state.TrimmedHash)
	b.addEvent(c, nil, event{Action: "audit.trim", Type: "json", NewValue: &said})
	return &result{rev: b.state.Revision, changed: 1}
}

// recordTrimmed notes in the namespace of e that e is about to go. If e is the newest event of a deleted key, what is
// left of the key goes too.
func (b *batch) recordTrimmed(e *eventRecord) {
	ns := e.field("namespace")
	if ns == "" {
		return
	}
	n := b.namespace(ns)
	n.Trimmed = e.id
	b.dirty[ns] = n
	if e.field("action") != "config.delete" {
		return
	}

	key := entryKey(ns, e.event().Key)
	left := b.record(bucketDeleted, key)
	if left == nil || left.rev != e.id.Rev {
		return
	}
	// To take the delete back one must know that nobody has changed the key since.
	if b.revert(left.rev) != nil {
		return
	}
	n.PurgedRev = left.rev
	b.delete(bucketDeleted, key)
}
