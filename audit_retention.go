// Audit log retention: the leader decides which of the oldest events to trim, and every node
// removes them.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A trimRequest is the argument of the trim command, which removes the oldest events from the audit
// log. The leader picks the range, so nodes with different retention settings stay identical.
type trimRequest struct {
	After   uint64 `json:"after"`   // the last trimmed revision, as the leader saw it
	Through uint64 `json:"through"` // the last revision to trim
}

const (
	// maxTrimEvents and maxTrimBytes are roughly the most that one trim removes. They bound how long
	// a trim delays other writes.
	maxTrimEvents = 5000
	maxTrimBytes  = 16 << 20
	// A trim adds an event of its own, so the leader waits until it can remove minTrimEvents, or
	// until an event has been expired for maxTrimDelay.
	minTrimEvents = 500
	maxTrimDelay  = time.Hour
)

// retentionLoop enforces the configured retention whenever this node is the leader.
func (s *server) retentionLoop() error {
	for pause := time.Second; sleepContext(s.node.ctx, pause); {
		start := time.Now()
		trimmed, err := s.trimOnce()
		if err != nil && !errors.Is(err, context.Canceled) {
			s.log.Debug("audit log trim failed", "error", err) // the next iteration retries
		}
		pause = time.Second
		if trimmed {
			pause = 4 * time.Since(start) // leave most of the time to other writes
		}
	}
	return nil
}

// trimOnce proposes one trim if this node is the leader and there is enough to remove.
func (s *server) trimOnce() (trimmed bool, err error) {
	limits := s.cfg.Audit
	keepsEverything := limits.KeepDays == 0 && limits.KeepEvents == 0
	if keepsEverything || !s.node.isLeader() {
		return false, nil
	}
	var cutoff int64
	if limits.KeepDays > 0 {
		cutoff = s.node.clock.now().AddDate(0, 0, -limits.KeepDays).UnixNano()
	}
	t, err := inView(s.store, func(v *view) *trimRequest { return v.nextTrim(uint64(limits.KeepEvents), cutoff) })
	if err != nil || t == nil {
		return false, err
	}
	if err := s.node.members.renewRemovals(t.Through); err != nil {
		return false, err
	}
	if _, err := s.node.proposeInternal(&command{Op: opTrim, Trim: t}); err != nil {
		return false, err
	}
	s.log.Info("audit log trimmed", "through", t.Through)
	return true, nil
}

// nextTrim returns the next trim, or nil if none is worthwhile yet. It selects whole revisions that
// are older than cutoff (in Unix nanoseconds) or outside the newest keep events. Zero disables
// either limit.
func (v *view) nextTrim(keep uint64, cutoff int64) *trimRequest {
	state := v.appliedState()
	var excess uint64
	if keep > 0 && state.Events >= keep+max(keep/100, minTrimEvents) {
		excess = state.Events - keep
	}
	if excess == 0 && cutoff == 0 {
		return nil
	}

	t := &trimRequest{After: state.Trimmed.Rev}
	cutoffTime := formatTime(cutoff)
	var oldest, prev *eventRecord
	var selected uint64
	size := 0         // of the events before e
	full := false     // the trim has reached a size limit
	onlyTrims := true // trimming nothing but trim events would never end
	for e := range v.eventsAfter(eventID{}) {
		if prev == nil {
			oldest = e
		} else if e.id.Index == 0 {
			// prev ended a revision. The newest revision never gets here, so it is always kept.
			total := selected + uint64(prev.id.Index) + 1
			expired := prev.field("timestamp") < cutoffTime
			if !expired && total > excess {
				break
			}
			t.Through, selected = prev.id.Rev, total
			onlyTrims = onlyTrims && prev.field("action") == "audit.trim"
			if full = selected >= maxTrimEvents || size >= maxTrimBytes; full {
				break
			}
		}
		prev = e
		size += len(e.json)
	}
	if selected == 0 || onlyTrims {
		return nil
	}
	overdue := oldest.field("timestamp") < formatTime(cutoff-int64(maxTrimDelay))
	worthwhile := excess > 0 || selected >= minTrimEvents || full || overdue
	if !worthwhile {
		return nil
	}
	return t
}

// applyTrim applies a trim. It does nothing if the trim was computed for a different state of the
// audit log.
func (b *batch) applyTrim(c *command) *result {
	abortUnlessValid(c, c.Trim != nil)
	after, through := c.Trim.After, c.Trim.Through
	followsLastTrim := after == b.state.Trimmed.Rev
	endsWithinLog := after < through && through <= b.state.Revision
	if !followsLastTrim || !endsWithinLog {
		return &result{rev: b.state.Revision}
	}

	// Collect first: deleting records invalidates the cursor.
	var trimmed []*eventRecord
	for e := range b.eventsAfter(eventID{}) {
		if e.id.Rev > through {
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
	value := fmt.Sprintf(`{"through":%d,"events":%d,"hash":"%x"}`, last.id.Rev, len(trimmed), b.state.TrimmedHash)
	b.addEvent(c, nil, event{Action: "audit.trim", Type: "json", NewValue: &value})
	return &result{rev: b.state.Revision, changed: 1}
}

// recordTrimmed records in e's namespace that e is being trimmed. If e is the last event of a
// deleted key, it also purges the key's tombstone.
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
	tombstone := b.record(bucketDeleted, key)
	isLastEvent := tombstone != nil && tombstone.rev == e.id.Rev
	// A pending revert needs the tombstone to tell that the key has not changed since the delete.
	if isLastEvent && b.get(bucketReverts, uint64Bytes(e.id.Rev)) == nil {
		n.PurgedRev = e.id.Rev
		b.delete(bucketDeleted, key)
	}
}
