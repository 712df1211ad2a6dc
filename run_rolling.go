// This file implements "confman run -rolling", with which the instances of an application take a
// change in turn: first one, then a quarter of the group at a time, and none after a failure.
//
// There is no lock and no coordinator. Each instance lists the status reports of its group, sorts
// the members by ID, and waits for those in earlier batches. Reports live in the memory of the nodes
// and can vanish, so each instance also remembers the members that it has seen.

package main

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// memberMemory is how long a member is remembered after its reports have vanished.
	memberMemory = time.Minute
	// absenceGrace is how long a missing member or an unread node may delay a rollout.
	absenceGrace = 30 * time.Second
	// idleListInterval is how often the group is listed between changes.
	idleListInterval = 20 * time.Second
)

// reasonWasFailing starts the reason in the reports of an instance that has skipped the queue. Other
// instances depend on the exact text, because nodes drop the fields that they do not know.
const reasonWasFailing = "was failing its probe before the change"

// A groupListing is the result of listing the applications of every layer.
type groupListing struct {
	principal string             // of this instance
	programs  [][]runningProgram // by layer
	unread    []string           // nodes whose applications are missing
	err       error
}

// A rollingChange is a change that an instance is waiting to take.
type rollingChange struct {
	revisions []uint64 // the latest, by layer; 0 if the namespace was deleted
	changed   []int    // the layers whose revision differs from what the instance runs with
	isReturn  bool     // to the previous good settings
}

// An instanceGroup is what one instance remembers of its group. Its methods do no I/O and read no
// clock.
type instanceGroup struct {
	self     string                    // this instance's ID
	members  map[string]*groupInstance // by ID
	unread   unreadNodes
	listedAt time.Time // of the latest listing since the change; zero if none
}

// A groupInstance is a member of a group.
type groupInstance struct {
	name         string
	reports      []programReport // by layer, the last that was listed
	before       []programReport // as reports, when the change arrived; nil if it joined later
	missingSince time.Time       // the first listing that lacked it; zero if the latest has it

	// Since the change:
	wasListed bool // it was in a listing
	joined    bool // it was not a member at first, so it may replace one
	hasTurn   bool // its turn has begun, and it has not finished
}

// beginChange forgets the progress of the previous change, which a new one supersedes.
func (g *instanceGroup) beginChange() {
	g.listedAt = time.Time{}
	for _, m := range g.members {
		m.before, m.wasListed, m.joined, m.hasTurn = slices.Clone(m.reports), false, false, false
	}
}

// observe takes in a successful listing. It returns the other principals that run the same
// application, whose reports it ignores.
func (g *instanceGroup) observe(listing groupListing, now time.Time) (others []string) {
	prefix, _, _ := strings.Cut(g.self, "-") // see groupPrefix
	listed := map[string]bool{}
	for layer, programs := range listing.programs {
		for _, p := range programs {
			if !strings.HasPrefix(p.ID, prefix+"-") {
				continue
			}
			if p.Actor != listing.principal {
				others = append(others, p.Actor)
				continue
			}
			m := g.members[p.ID]
			if m == nil {
				m = &groupInstance{name: p.Name, reports: make([]programReport, len(listing.programs)), joined: !g.listedAt.IsZero()}
				g.members[p.ID] = m
			}
			m.reports[layer], m.missingSince, m.wasListed, listed[p.ID] = p.programReport, time.Time{}, true, true
		}
	}

	// Absence counts from the listing that shows it, so an outage makes no member expire.
	for id, m := range g.members {
		if !listed[id] && !m.isMissing() {
			m.missingSince = now
		}
		if m.isMissing() && !m.hasTurn && now.Sub(m.missingSince) >= memberMemory {
			delete(g.members, id)
		}
	}
	g.unread, g.listedAt = g.unread.next(listing.unread, now), now
	slices.Sort(others)
	return slices.Compact(others)
}

// reasonToWait returns why this instance may not take the change, or "" if it is its turn. Call it
// after each observe: it also records whose turn it is.
func (g *instanceGroup) reasonToWait(c rollingChange, now time.Time) string {
	self := g.members[g.self]
	if self == nil || self.isMissing() {
		return "its own report is not listed" // so the others would not wait for it
	}
	batches := g.batches(c, now)
	open := g.recordTurns(batches, c)

	for _, m := range slices.Concat(batches...) {
		switch {
		case m == self:
		case !c.isReturn && m.hasFailed(c):
			return m.name + " has failed"
		case !c.isReturn && m.isMissing() && m.hasTurn:
			return m.name + " disappeared during its turn"
		case m.isMissing():
		case m.isAhead(c): // it may be running only because this change has been rolled back
			return "a newer change is on its way"
		case m.state(c) == stateStarting && !m.hasSeen(c):
			return m.name + " is still starting with earlier settings"
		}
	}
	for _, batch := range batches[open:] {
		if slices.Contains(batch, self) {
			break
		}
		if i := slices.IndexFunc(batch, func(m *groupInstance) bool { return !m.isDone(c) }); i >= 0 {
			if batch[i].isMissing() {
				return batch[i].name + " is missing"
			}
			return batch[i].name + " goes first"
		}
	}
	if nodes := g.unread.recent(now); len(nodes) > 0 {
		return unreadNodesMessage(nodes)
	}
	return ""
}

// batches divides the members that take part in a rollout. The others hold no place, so that the
// first batch always tests the change.
func (g *instanceGroup) batches(c rollingChange, now time.Time) [][]*groupInstance {
	replacements := 0
	for _, m := range g.members {
		if m.joined && !m.isMissing() && m.isDone(c) {
			replacements++
		}
	}
	var queue []*groupInstance
	size := 0
	for _, id := range slices.Sorted(maps.Keys(g.members)) {
		m := g.members[id]
		isAbsent, isLost := m.isMissing() && !m.isDone(c), m.isMissing() && m.hasTurn && !c.isReturn
		switch {
		case isLost && replacements > 0:
			replacements--
		case isAbsent && !isLost && now.Sub(m.missingSince) >= absenceGrace:
		case id != g.self && (m.state(c) == stateNextStart || m.wasFailing(c) || m.isUnaffected(c)):
			size++
		default:
			queue, size = append(queue, m), size+1
		}
	}
	return slices.AppendSeq([][]*groupInstance{queue[:1]}, slices.Chunk(queue[1:], max(size/4, 1)))
}

// recordTurns updates hasTurn, and returns the index of the first batch that has not finished.
func (g *instanceGroup) recordTurns(batches [][]*groupInstance, c rollingChange) (open int) {
	for i, batch := range batches {
		for _, m := range batch {
			// A member that has just vanished may have begun its turn between two listings.
			wasHere := m.wasListed && (!m.isMissing() || m.missingSince.Equal(g.listedAt))
			m.hasTurn = !m.isDone(c) && (m.hasTurn || i == open && wasHere)
		}
		if i == open && !slices.ContainsFunc(batch, func(m *groupInstance) bool { return !m.isDone(c) }) {
			open++
		}
	}
	return open
}

func (m *groupInstance) isMissing() bool { return !m.missingSince.IsZero() }

// state returns the state that the member reports to the first changed layer.
func (m *groupInstance) state(c rollingChange) string { return m.reports[c.changed[0]].State }

// inEveryLayer reports whether ok holds for the report and the revision of every changed layer.
func (m *groupInstance) inEveryLayer(c rollingChange, ok func(r programReport, target uint64) bool) bool {
	return !slices.ContainsFunc(c.changed, func(i int) bool { return !ok(m.reports[i], c.revisions[i]) })
}

// hasSeen reports whether the member's state takes the change into account.
func (m *groupInstance) hasSeen(c rollingChange) bool {
	return m.inEveryLayer(c, func(r programReport, target uint64) bool {
		if target == 0 { // a deletion has no revision to compare
			return r.Revision == 0 && r.State != "" || r.State == stateFailed
		}
		return r.Seen >= target
	})
}

// is reports whether the member has seen the change, and is in a state in every changed layer.
func (m *groupInstance) is(state string, c rollingChange) bool {
	return m.hasSeen(c) && m.inEveryLayer(c, func(r programReport, _ uint64) bool { return r.State == state })
}

func (m *groupInstance) hasFailed(c rollingChange) bool { return m.is(stateFailed, c) }

// isDone reports whether the member lets later batches proceed.
func (m *groupInstance) isDone(c rollingChange) bool {
	return m.is(stateRunning, c) || c.isReturn && m.hasFailed(c)
}

// wasFailing reports whether the member has skipped the queue for this change.
func (m *groupInstance) wasFailing(c rollingChange) bool {
	return m.hasSeen(c) && strings.HasPrefix(m.reports[c.changed[0]].Reason, reasonWasFailing)
}

// isUnaffected reports whether the member has the change without having left the running state. Its
// arguments then select other settings than the ones that changed, so it has not tested them.
func (m *groupInstance) isUnaffected(c rollingChange) bool {
	i := c.changed[0]
	return m.is(stateRunning, c) && m.before != nil && m.before[i].Since.Equal(m.reports[i].Since)
}

// isAhead reports whether the member has seen a later revision of any layer than this instance.
func (m *groupInstance) isAhead(c rollingChange) bool {
	for i, revision := range c.revisions {
		if revision != 0 && m.reports[i].Seen > revision {
			return true
		}
	}
	return false
}

// rollingState is the part of a supervisor that only -rolling uses.
type rollingState struct {
	group     instanceGroup
	listings  chan groupListing
	listTimer *time.Timer // starts the next listing

	queued     bool   // the latest settings are due, and wait for this instance's turn
	waitReason string // from reasonToWait
	wasFailing bool   // see reasonWasFailing
}

// startListing starts to list the group whenever listTimer fires, until ctx ends.
func (s *supervisor) startListing(ctx context.Context) {
	s.group = instanceGroup{self: s.watcher.id, members: map[string]*groupInstance{}}
	s.listings, s.listTimer = make(chan groupListing), time.NewTimer(2*time.Second) // once this instance is listed
	client := *s.client
	go func() {
		var principal string
		for {
			select {
			case <-s.listTimer.C:
			case <-ctx.Done():
				return
			}
			listing := client.listGroup(ctx, s.namespaces, principal)
			principal = listing.principal
			s.listings <- listing
		}
	}()
}

// listGroup lists the applications of every layer. It looks up the principal if that is empty. The
// own report cannot tell it, because another principal could send one with the same ID.
func (c *apiClient) listGroup(ctx context.Context, namespaces references, principal string) groupListing {
	if principal == "" {
		id, err := c.whoami(ctx)
		if err != nil {
			return groupListing{err: err}
		}
		principal = id.Actor
	}
	listing := groupListing{principal: principal, programs: make([][]runningProgram, len(namespaces))}
	for i, ref := range namespaces {
		if ref.isPast() {
			continue
		}
		programs, unread, err := c.listPrograms(ctx, ref.ns, 0)
		if err != nil && !isNotFound(err) {
			return groupListing{principal: principal, err: err}
		}
		listing.programs[i], listing.unread = programs, append(listing.unread, unread...)
	}
	return listing
}

// receiveListing takes in a listing, and applies a queued change if it is this instance's turn.
func (s *supervisor) receiveListing(listing groupListing) {
	isFirst := s.group.listedAt.IsZero()
	var others []string
	if listing.err == nil {
		others = s.group.observe(listing, time.Now())
	}
	if !s.isUpdatePending() {
		s.listTimer.Reset(idleListInterval)
		return
	}
	s.listTimer.Reset(time.Second)

	switch {
	case listing.err != nil:
		const reason = "cannot list the instances" // the error is not for every reader of the namespace
		if s.waitReason != reason {
			s.notices.add("%s: %v; keeping the current settings until that succeeds", reason, listing.err)
		}
		s.waitReason = reason
		return
	case isFirst:
		s.notices.add("rolling out %s to a group of %d", s.latest.describeChange(s.current, s.namespaces), s.group.size())
		if others != nil {
			s.notices.add("instances with the API key of %s form a separate group; give all instances one principal",
				sanitize(strings.Join(others, ", ")))
		}
	}
	s.waitReason = ""
	if change := s.pendingChange(); change.changed != nil { // otherwise the server was replaced, and reuses the revisions
		s.waitReason = s.group.reasonToWait(change, time.Now())
	}
	if s.queued && s.waitReason == "" {
		s.update(true)
	}
}

// size counts the members in the latest listing.
func (g *instanceGroup) size() (n int) {
	for _, m := range g.members {
		if !m.isMissing() {
			n++
		}
	}
	return n
}

// pendingChange describes the difference between the latest and the current settings.
func (s *supervisor) pendingChange() (c rollingChange) {
	for i, l := range s.latest {
		c.revisions = append(c.revisions, l.revision())
		if l.ETag != s.current[i].ETag {
			c.changed = append(c.changed, i)
		}
	}
	isLatest := func(ls layers) bool { return ls != nil && ls.sameOutput(s.latest) }
	c.isReturn = isLatest(s.passed) || isLatest(s.passedBefore)
	return c
}
