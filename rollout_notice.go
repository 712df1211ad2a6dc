// This file reports, in the audit log, a rejected change that stays stored. Unlike one that is rolled
// back, it needs a person, and would otherwise send nothing to those who follow the log.

package main

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"
)

const (
	actionRolloutFail = "rollout.fail" // written to hashed events; never reword it

	// noticeDelay is how long a rejected change must stay stored. Until then, the leader or the author's
	// -rollback may undo it.
	noticeDelay = 10 * time.Second
)

// needsNotice reports whether it is time for the event about Culprit. A group that only reads gets none,
// so that a reader cannot write to the audit log.
func (g *rolloutGroup) needsNotice(now time.Time) bool {
	isRejected := g.Culprit != nil && g.Failure.Rejected != nil
	if !isRejected {
		g.rejectedAt = time.Time{}
		return false
	}
	if g.rejectedAt.IsZero() {
		g.rejectedAt = now
	}
	isAllowed := g.Trusted != nil && !g.IsLockedOut
	return isAllowed && !g.IsCulpritNoticed && now.Sub(g.rejectedAt) >= noticeDelay
}

// noticeCommand returns the command that writes the event about Culprit. Its correlation ID is the
// same under every leader.
func (g *trackedGroup) noticeCommand() *command {
	layer := g.culpritLayer()
	comment := g.Failure.describe(layer)
	if g.Failure.Kept != "" {
		comment += "; not rolled back, because " + g.Failure.Kept
	}
	id := sha256.Sum256(fmt.Appendf(nil, "%q %v", g.key, g.Culprit))
	return &command{
		Op: opNote, Note: &auditNote{Action: actionRolloutFail, Subject: g.layers[layer].ns},
		Actor: g.key.actor, CorrelationID: fmt.Sprintf("%x", id[:13]), Comment: normalizeComment(hideCredentials(comment)),
	}
}

// culpritLayer returns the layer that Culprit has changed last. A deleted one has the revision 0.
func (r groupRecord) culpritLayer() int {
	good := r.basis().Good
	last := -1
	for i, revision := range r.Culprit {
		if revision != good.at(i) && (last < 0 || revision > r.Culprit[last]) {
			last = i
		}
	}
	return max(last, 0)
}

// noticeRejection writes the event about a group's Culprit, unless the audit log has it. After an error,
// the timer tries again. The caller must hold g.saving, and not g.mu.
func (n *raftNode) noticeRejection(g *trackedGroup) error {
	// The barrier settles an earlier attempt, which may have been that of another leader.
	if _, err := n.proposeInternal(&command{Op: opBegin}); err != nil {
		return err
	}
	g.mu.Lock()
	if !g.needsNotice(time.Now()) {
		g.mu.Unlock()
		return nil
	}
	cmd, culprit := g.noticeCommand(), g.Culprit
	g.mu.Unlock()

	isLogged, err := inView(n.store, func(v *view) bool { return v.hasRecentEvent(cmd, slices.Max(culprit)) })
	if err == nil && !isLogged {
		_, err = n.propose(cmd, n.internalDeadline())
	}
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.Culprit.is(culprit) {
		g.IsCulpritNoticed = true
	}
	return nil
}

// hasRecentEvent reports whether a note has been applied after a revision. It reads at most
// maxDecisionEvents.
func (v *view) hasRecentEvent(note *command, after uint64) bool {
	budget := maxDecisionEvents
	for e := range v.eventsBackward("", revisionEnd(v.appliedState().Revision)) {
		budget--
		if e.id.Rev <= after || budget < 0 {
			break
		}
		if e.field("action") == note.Note.Action && e.field("correlationId") == note.CorrelationID {
			return true
		}
	}
	return false
}
