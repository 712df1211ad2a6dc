// This file runs rollouts on the leader: it takes the check-ins of instances, reads what a decision
// needs from the store, and calls rolloutGroup.decide on a timer. Nothing here is replicated.

package main

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/go-json-experiment/json"
)

const (
	rolloutsPath = "/api/v1/rollouts"

	decisionInterval = 250 * time.Millisecond
	groupMemory      = time.Minute // how long a group without instances is remembered
	haltedMemory     = time.Hour   // the same, if its rollout is halted

	maxGroupLayers  = 100
	maxCheckInBytes = 64 << 10
)

// A rolloutTable holds the groups during one term of leadership. The zero value is ready to use.
type rolloutTable struct {
	mu     sync.Mutex // protects the fields below; take it before that of a group
	term   uint64
	since  time.Time // when the term began, or the last stall of this process ended
	groups map[groupKey]*trackedGroup
	used   map[string]int // by principal: its instances, with an empty group counting as one

	// troubled holds the verdicts on paused and failed rollouts, so that a write needs no lock.
	troubled atomic.Pointer[[]rolloutVerdict]
}

// A groupKey identifies a group.
type groupKey struct {
	actor, command string
	layers         string // separated by newlines, because a time may contain a comma
}

// A trackedGroup is a group in a rolloutTable.
type trackedGroup struct {
	key      groupKey
	layers   references
	idPrefix string

	mu sync.Mutex // protects the fields below
	rolloutGroup
	heardAt       time.Time
	isRollingBack bool
	logged        string           // the reason that was logged last
	comparedFor   [4]revisions     // latest, Good, Target and Culprit, for which compared and failed hold
	compared      storeFacts       // see readFacts
	failed        [][]failedChange // by layer; see readFacts
}

// lockRollouts locks the table, which it empties unless this node has led since the last call.
func (n *raftNode) lockRollouts() (t *rolloutTable, isLeader bool) {
	t, isLeader = &n.rollouts, n.isLeader()
	t.mu.Lock()
	if term := n.leaderTerm.Load(); !isLeader || t.term != term || t.groups == nil {
		t.term, t.since, t.groups, t.used = term, time.Now(), map[groupKey]*trackedGroup{}, map[string]int{}
	}
	return t, isLeader
}

// rolloutGroups returns the groups that this node coordinates, and since when it has done so.
func (n *raftNode) rolloutGroups() (groups []*trackedGroup, since time.Time, isLeader bool) {
	t, isLeader := n.lockRollouts()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.groups)), t.since, isLeader
}

// rolloutLoop decides the rollouts until the node stops.
func (n *raftNode) rolloutLoop() error {
	for last := time.Now(); sleepContext(n.ctx, decisionInterval); last = time.Now() {
		if time.Since(last) > memberOverdue { // the instances could not check in either
			t, _ := n.lockRollouts()
			t.since = time.Now()
			t.mu.Unlock()
		}
		n.decideRollouts()
	}
	return nil
}

// decideRollouts decides every group, and forgets those that have long been empty.
func (n *raftNode) decideRollouts() {
	groups, since, _ := n.rolloutGroups()
	var troubled []rolloutVerdict
	for _, g := range groups {
		g.mu.Lock()
		n.decideRollout(g, since)
		if g.state.needsAttention() {
			troubled = append(troubled, g.describe())
		}
		g.mu.Unlock()
	}

	t, _ := n.lockRollouts()
	defer t.mu.Unlock()
	t.troubled.Store(&troubled)
	clear(t.used)
	for key, g := range t.groups {
		g.mu.Lock()
		if idle := time.Since(g.heardAt); idle > haltedMemory || idle > groupMemory && g.Halt == "" {
			delete(t.groups, key)
		} else {
			t.used[key.actor] += max(len(g.members), 1)
		}
		g.mu.Unlock()
	}
}

// decideRollout decides one group, which the caller has locked, and logs a new failure.
func (n *raftNode) decideRollout(g *trackedGroup, since time.Time) {
	facts, err := inView(n.store, g.readFacts)
	if err != nil {
		n.log.Debug("cannot read the state of a rollout", "error", err)
		return
	}
	g.decide(facts, since, time.Now())
	if g.state.needsAttention() && g.reason != g.logged {
		g.failed, _ = inView(n.store, g.failedChanges)
		g.logged = g.reason
		n.log.Warn("rollout has stopped", "state", g.state, "principal", g.key.actor, "command", g.key.command,
			"layers", g.layers.String(), "changes", g.describe().failedChanges(), "reason", g.reason)
	} else if !g.state.needsAttention() && g.Halt == "" && g.find(g.hasFailed) == nil {
		g.logged = ""
	}
}

// readFacts reads the latest revisions of the group's layers. It compares their history only if
// they or the record have changed.
func (g *trackedGroup) readFacts(v *view) storeFacts {
	revision, latest := v.appliedState().Revision, g.facts.latest
	if latest == nil || revision != g.facts.revision {
		latest = make(revisions, len(g.layers))
		for i, ref := range g.layers {
			if n := v.namespace(ref.ns); !ref.isPast() && n.exists() {
				latest[i] = n.Revision
			}
		}
	}
	inputs := [...]revisions{latest, g.Good, g.Target, g.Culprit}
	if !slices.EqualFunc(inputs[:], g.comparedFor[:], slices.Equal) {
		g.comparedFor, g.compared, g.failed = inputs, g.compareHistory(v, latest), g.failedChanges(v)
	}
	facts := g.compared
	facts.revision, facts.latest = revision, latest
	return facts
}

// compareHistory finds out what the writes after an open rollout have done to it. If the history
// does not tell, as after a restore, they may have done anything but undo it.
func (g *trackedGroup) compareHistory(v *view, latest revisions) (facts storeFacts) {
	if !g.isOpen() || latest.is(g.Target) {
		return facts
	}
	facts.undoes = g.Good != nil
	for i, ref := range g.layers {
		if latest[i] == g.Good.at(i) && latest[i] == g.Target[i] {
			continue
		}
		good, now := g.goodRevision(i), v.appliedState().Revision
		writes, err := v.writesBetween(ref.ns, good, now)
		if err != nil || g.Good == nil {
			return storeFacts{corrects: true, amends: true}
		}
		changes, err := v.restoringChanges(ref.ns, writes, good, now)
		facts.undoes = facts.undoes && err == nil && changes == nil
		facts.corrects = facts.corrects || rewritesKeyOf(writes, g.Target[i])
		facts.amends = facts.amends || g.Culprit != nil && rewritesKeyOf(writes, g.Culprit[i])
	}
	return facts
}

// goodRevision returns the store revision at which to read a layer's last good settings. The layer's
// own revision may have been trimmed from the audit log long ago.
func (r groupRecord) goodRevision(layer int) uint64 { return max(r.Good.at(layer), r.GoodAt) }

// rewritesKeyOf reports whether any of writes changes a key again that one up to revision changed.
func rewritesKeyOf(writes []*event, revision uint64) bool {
	later := map[string]bool{}
	for _, e := range writes { // newest first
		if e.Revision > revision {
			later[e.Key] = true
		} else if later[e.Key] {
			return true
		}
	}
	return false
}

// checkIn serves POST /api/v1/rollouts. Like a write, it is routed to the leader.
func (s *server) checkIn(c *request) error {
	in, layers, err := c.parseCheckIn()
	if err != nil {
		return err
	}
	g, since, err := s.node.joinGroup(groupKey{c.caller.principal, in.Command, strings.Join(in.Layers, "\n")}, layers, in.ID)
	if err != nil {
		return err
	}
	var isApp []bool
	for _, ref := range layers {
		isApp = append(isApp, c.caller.isApp(ref.ns))
	}

	response, rejected := s.node.checkIn(g, in, isApp, since)
	if rejected != nil {
		s.rollBackRejected(c, g, *rejected)
	}
	c.setRevision(s.store.applied().Revision) // a follower responds once it has the target
	return c.sendJSON(http.StatusOK, response)
}

// checkIn passes a check-in to its group. If it returns a record, the caller must roll that back.
func (n *raftNode) checkIn(g *trackedGroup, in checkIn, isApp []bool, since time.Time) (_ checkInResponse, rejected *groupRecord) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if in.Running == nil && g.find(func(m *groupMember) bool { return m.exit == "" }) == nil {
		n.decideRollout(g, since) // it starts an empty group, so the timer's decision is too old
		g.forgetIfChangedWhileEmpty()
	}
	response := g.checkIn(in, isApp, n.store.applied().Revision, time.Now())
	if g.needsRollback() && !g.isRollingBack {
		g.isRollingBack, rejected = true, new(g.groupRecord)
	}
	return response, rejected
}

// isCheckIn reports whether the request is the one POST that is not a write. It is sent
// every few seconds, so it is logged and counted as a read is.
func (c *request) isCheckIn() bool {
	return c.isWrite() && c.route != nil && c.route.pattern == rolloutsPath
}

// parseCheckIn parses and authorizes a check-in. It ignores unknown fields, which a newer client may
// send.
func (c *request) parseCheckIn() (in checkIn, layers references, _ error) {
	if len(c.rawBody) > maxCheckInBytes {
		return in, nil, errTooLarge.errorf("a check-in may have at most %d bytes", maxCheckInBytes)
	}
	if err := json.Unmarshal(c.rawBody, &in); err != nil {
		return in, nil, errBadRequest.quotef("invalid request body: %s; send JSON such as %s",
			describeJSONError(err, c.rawBody), c.route.example)
	}
	if err := in.validate(); err != nil {
		return in, nil, err
	}
	for _, text := range in.Layers {
		ref, err := parseReference(text)
		if err == nil && ref.isPast() {
			_, _, err = parseWhen(ref.when, c.start)
		}
		if err != nil {
			return in, nil, err
		}
		if !c.caller.can(reader, ref.ns) {
			return in, nil, errForbidden.errorf("this API key is limited to other namespaces")
		}
		layers = append(layers, ref)
	}
	return in, layers, nil
}

// validate checks what the leader indexes by layer, or shows to users.
func (in checkIn) validate() error {
	r, n := in.Record, len(in.Layers)
	lacksLayer := func(r revisions) bool { return r != nil && len(r) != n }
	isUnprintable := func(text string) bool { return len(text) > 1000 || strings.ContainsFunc(text, unicode.IsControl) }
	texts := slices.Concat([]string{in.Command, in.Name, in.Reason, r.Canary, r.Failure.ID, r.Failure.Reason, r.Failure.Kept},
		in.Layers, in.Details, r.Failure.Details)
	switch {
	case n == 0 || n > maxGroupLayers:
		return errBadRequest.errorf("a group must have 1 to %d layers", maxGroupLayers)
	case !isID(in.ID, 64) || in.Name == "" || in.Command == "":
		return errBadRequest.errorf("command and name are required, and id must be 1 to 64 letters, digits, dots, hyphens or underscores")
	case !slices.Contains([]instanceHealth{healthTrying, healthOK, healthFailing}, in.Health) || in.Running == nil && in.Health != healthTrying:
		return errBadRequest.errorf("health must be trying or, with running, ok or failing")
	case slices.ContainsFunc(texts, isUnprintable) || len(in.Name) > 200 || len(in.Reason) > 300:
		return errBadRequest.errorf("a text is too long, or contains a control character")
	case slices.ContainsFunc([]revisions{in.Running, in.Turn, in.Tried, r.Good, r.Target, r.Culprit, r.Failure.Rejected, r.Failure.RolledBackIn}, lacksLayer),
		in.Details != nil && len(in.Details) != n, r.Failure.Details != nil && len(r.Failure.Details) != n:
		return errBadRequest.errorf("each list of revisions or details must have one item per layer")
	case r.Halt != "" && (r.Target == nil || r.Halt != haltLoss && r.Halt != haltRejection), r.Failure.RollbackDue && r.Good == nil:
		return errBadRequest.errorf("the record is inconsistent; repeat the one from the last response")
	}
	return nil
}

// joinGroup returns the group of an instance, and since when this node has been the leader. It
// refuses a new instance once the principal has Limits.MaxStreamsPerKey.
func (n *raftNode) joinGroup(key groupKey, layers references, id string) (*trackedGroup, time.Time, error) {
	t, isLeader := n.lockRollouts()
	defer t.mu.Unlock()
	if !isLeader {
		return nil, t.since, errNoLeader.errorf("no leader is known; try again")
	}
	g := t.groups[key]
	if g == nil {
		prefix, _, _ := strings.Cut(id, "-")
		g = &trackedGroup{key: key, layers: layers, idPrefix: prefix + "-", rolloutGroup: newRolloutGroup(time.Now())}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.byID[id] == nil {
		if t.used[key.actor] >= n.cfg.Limits.MaxStreamsPerKey {
			return nil, t.since, errTooManyRequests.errorf("too many instances have this principal; raise Limits.MaxStreamsPerKey")
		}
		t.used[key.actor]++
	}
	t.groups[key], g.heardAt = g, time.Now()
	return g, t.since, nil
}
