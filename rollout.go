// The rollout family is the leader's view of running instances: their reports, their turns and the
// rollback of a rejected change. It may use the shared files and the rest of the server, but not
// cli, client or run.
//
// This file decides the rollouts of "confman run -rolling": whose turn it is, which settings a group
// has passed, and whether a rollout is in progress, complete, paused or failed. It does no I/O and
// reads no clock. rollout_leader.go connects it to the API and the store, and run_instance.go holds
// the rules of an instance.
//
// A group is the instances with one principal, executable name and list of layers. The leader keeps
// each group in memory, and guarantees the following:
//
//   - One instance tries a change first, and then at most a quarter of the group at a time.
//   - After a failure, no other instance gets the change.
//   - Settings become the last good ones only when the whole group has passed them.
//   - A new leader continues where the last one stopped, because the instances repeat its record.
//
// TestRolloutSimulation checks this against random schedules.

package main

import (
	"cmp"
	"slices"
	"time"
)

const (
	checkInInterval = 2 * time.Second
	memberOverdue   = 3 * time.Second  // silence after which an instance is offered no turn
	memberTimeout   = 10 * time.Second // silence after which it is lost
	leaderWarmUp    = 3 * time.Second  // how long a new leader listens before it knows every group
	quietPeriod     = time.Second      // without a write, before a rollout begins
	maxQuietWait    = 3 * time.Second  // for a quiet period

	// ownFaultPeriod is how long an instance must fail next to a healthy one to rule out a common cause.
	ownFaultPeriod = 5 * time.Second

	maxReplacements = 2 // open rollouts in a row that a write to one of their keys may replace
	maxRetries      = 2 // of a change whose failure may have had another cause
)

// revisions identify settings. They hold the revision of each layer, or 0 for one that is deleted or
// pinned to the past. A restore can lower them, so this file compares them only for equality.
type revisions []uint64

func (r revisions) is(other revisions) bool { return r != nil && slices.Equal(r, other) }

// at returns the revision of a layer, or 0 if r is nil.
func (r revisions) at(layer int) uint64 {
	if r == nil {
		return 0
	}
	return r[layer]
}

// An instanceHealth is the verdict on an application with its current settings.
type instanceHealth string

const (
	healthTrying  instanceHealth = "trying" // there is none yet, or the application is stopping
	healthOK      instanceHealth = "ok"
	healthFailing instanceHealth = "failing"
)

// A trialOutcome is what an instance has learned since it failed with a change.
type trialOutcome string

const (
	trialReturning trialOutcome = "returning" // it is trying its last good settings
	trialRejected  trialOutcome = "rejected"  // it passed with those
	trialUnclear   trialOutcome = "unclear"   // it failed with those too, or could not try the change
	trialRecovered trialOutcome = "recovered" // it failed with those too, and has passed since
	trialInvalid   trialOutcome = "invalid"   // the change could not be given to the application
)

// An instanceStatus is what an instance tells the leader. Its times are milliseconds since the
// instance started, so that no two clocks are compared.
type instanceStatus struct {
	Running  revisions      `json:"running,omitzero"` // nil until it has chosen its first settings
	Health   instanceHealth `json:"health"`
	Since    int64          `json:"since,omitzero"`    // when Health was set
	MissedAt int64          `json:"missedAt,omitzero"` // its last failed probe, unless it was trying a change
	Unprobed bool           `json:"unprobed,omitzero"` // it has no -probe

	Turn       revisions `json:"turn,omitzero"`       // a turn that it was granted and has yet to take
	TurnAt     int64     `json:"turnAt,omitzero"`     // when it last took one
	OnTrial    bool      `json:"onTrial,omitzero"`    // it took Running in a turn, and the group has not passed it
	WasFailing bool      `json:"wasFailing,omitzero"` // before its last turn
	Behind     bool      `json:"behind,omitzero"`     // it cannot run with the group's last good settings

	Tried      revisions    `json:"tried,omitzero"`      // the settings that it failed with
	FailedAt   int64        `json:"failedAt,omitzero"`   // when it did
	Outcome    trialOutcome `json:"outcome,omitzero"`    // of Tried
	Rejections int          `json:"rejections,omitzero"` // how often Tried has had that outcome
	Recoveries int          `json:"recoveries,omitzero"` // likewise
	Reason     string       `json:"reason,omitzero"`     // for the readers of any layer
	Details    []string     `json:"details,omitzero"`    // by layer, for the readers of that layer
}

// A groupRecord is the state of a group that its instances cannot tell. Each response carries it and
// each check-in repeats it, so it survives a change of leader.
type groupRecord struct {
	Version uint64 `json:"version"` // counts responses, so that a new leader finds the newest copy
	Size    int    `json:"size"`
	Exposed int    `json:"exposed"` // see isExposed

	Good     revisions `json:"good,omitzero"`     // what the whole group passed last
	Target   revisions `json:"target,omitzero"`   // what it is rolling out; Good if nothing
	GoodAt   uint64    `json:"goodAt,omitzero"`   // the last store revision at which Good was current
	TargetAt uint64    `json:"targetAt,omitzero"` // likewise

	Canary       string `json:"canary,omitzero"`       // the ID of the instance that goes first
	Proven       bool   `json:"proven,omitzero"`       // it has passed Target
	TurnAt       int64  `json:"turnAt,omitzero"`       // in Unix milliseconds; see isReplacement
	Replacements int    `json:"replacements,omitzero"` // of Target, since a rollout was last complete
	Stops        int    `json:"stops,omitzero"`        // of instances that handed back the first turn
	Losses       int    `json:"losses,omitzero"`       // of instances in their turn

	Halt    haltKind       `json:"halt,omitzero"`
	Failure rolloutFailure `json:"failure,omitzero"` // the latest, even if it is over
	Culprit revisions      `json:"culprit,omitzero"` // the first Target that failed, until one of its keys changes
}

// A haltKind is why a rollout has stopped.
type haltKind string

const (
	haltLoss      haltKind = "loss" // only the replacement of a lost instance may try the change
	haltRejection haltKind = "rejection"
)

// A rolloutFailure describes a rejection or a loss.
type rolloutFailure struct {
	Rejected revisions `json:"rejected,omitzero"` // nil for a first loss
	ID       string    `json:"id,omitzero"`       // of the instance, if known
	Reason   string    `json:"reason"`
	Details  []string  `json:"details,omitzero"`

	RollbackDue  bool      `json:"rollbackDue,omitzero"`
	RolledBackIn revisions `json:"rolledBackIn,omitzero"`
	Kept         string    `json:"kept,omitzero"` // why it was not rolled back
}

// A checkIn is the body of POST /api/v1/rollouts.
type checkIn struct {
	Command string    `json:"command"`
	Layers  []string  `json:"layers"`
	ID      string    `json:"id"`
	Name    string    `json:"name"`
	Seq     uint64    `json:"seq"`    // orders the check-ins of an instance
	Uptime  int64     `json:"uptime"` // in milliseconds
	Exit    exitState `json:"exit,omitzero"`
	instanceStatus
	Record groupRecord `json:"record,omitzero"` // from the last response that was not Rebuilding
}

// An exitState is set in the last check-in of an instance.
type exitState string

const (
	exitStopped exitState = "stopped" // at the request of a user or a process manager
	exitCrashed exitState = "crashed"
)

// A checkInResponse tells an instance the state of its group.
type checkInResponse struct {
	Record     groupRecord `json:"record"`
	Rebuilding bool        `json:"rebuilding,omitzero"` // the leader is new, so Record may be outdated
	Turn       bool        `json:"turn,omitzero"`       // the instance may take Record.Target
	Wait       string      `json:"wait,omitzero"`       // otherwise, why not
}

// A groupMember is the leader's view of an instance.
type groupMember struct {
	instanceStatus
	id, name           string
	seq                uint64
	startedAt, heardAt time.Time
	exit               exitState
	isApp              []bool // by layer: its API key has the role app there

	isOffered   bool // its next check-in gets a turn
	isDoubted   bool // its failure may have had another cause
	hasOwnFault bool // it has been failing while another instance was healthy
	isRemoved   bool // it is remembered only to ignore its late check-ins
}

// time converts one of the times in the member's status.
func (m *groupMember) time(ms int64) time.Time {
	return m.startedAt.Add(time.Duration(ms) * time.Millisecond)
}

// isSteadySince reports whether the member has been healthy since t, without one failed probe.
func (m *groupMember) isSteadySince(t time.Time) bool {
	return m.Health == healthOK && m.time(max(m.Since, m.MissedAt)).Before(t)
}

// A rolloutGroup is the leader's view of a group.
type rolloutGroup struct {
	groupRecord
	members []*groupMember // in the order in which they joined
	byID    map[string]*groupMember

	isRebuilt bool      // the record is the newest that any instance has
	firstSeen time.Time // when this leader began to rebuild it
	returned  int       // members that brought a record

	facts         storeFacts // as of the last decision
	changedAt     time.Time  // when facts.latest last changed
	outdatedSince time.Time  // since when it has differed from Target
	beganAt       time.Time  // when Target was set
	provenAt      time.Time  // when Proven was set
	heardRevision uint64     // of the store, at the last check-in

	// The rest of the last decision.
	state       rolloutState
	reason      string // if paused or failed
	wait        string // why members are offered no turn
	offersValid bool   // no member has failed or left since
}

// storeFacts is what a decision needs from the store.
type storeFacts struct {
	revision uint64 // of the store
	latest   revisions

	// While a rollout is open, what the writes after it have done:
	undoes   bool // restored the last good values
	corrects bool // changed a key of Target
	amends   bool // changed a key of Culprit
}

// A rolloutState is the verdict on a group.
type rolloutState string

const (
	rolloutComplete   rolloutState = "complete"
	rolloutInProgress rolloutState = "in-progress"
	rolloutPaused     rolloutState = "paused" // until an instance recovers or is replaced
	rolloutFailed     rolloutState = "failed"
)

func (s rolloutState) needsAttention() bool { return s == rolloutPaused || s == rolloutFailed }

func newRolloutGroup(now time.Time) rolloutGroup {
	return rolloutGroup{byID: map[string]*groupMember{}, firstSeen: now, state: rolloutInProgress}
}

// checkIn records the status of an instance, and grants it the turn that decide has offered it, if
// any. It takes constant time. revision is that of the store.
func (g *rolloutGroup) checkIn(in checkIn, isApp []bool, revision uint64, now time.Time) checkInResponse {
	m := g.byID[in.ID]
	if m != nil && in.Seq <= m.seq {
		return checkInResponse{Rebuilding: true} // its sender has stopped waiting
	}
	if g.Good == nil && in.Record.Good != nil && g.isRebuilt { // its instances have been out of reach
		g.isRebuilt, g.firstSeen, g.returned, g.Version = false, now, 0, 0
	}
	if !g.isRebuilt && in.Record.Version > g.Version {
		g.groupRecord = in.Record
	}
	if m == nil || m.isRemoved {
		m = g.add(in)
	}
	if in.Exit != "" || in.Health != m.Health && in.Health != healthOK || in.Outcome != m.Outcome {
		g.offersValid = false
	}
	m.isOffered = m.isOffered && in.Health == m.Health
	m.instanceStatus, m.name, m.seq, m.exit, m.isApp = in.instanceStatus, in.Name, in.Seq, in.Exit, isApp
	m.startedAt, m.heardAt, g.heardRevision = now.Add(-time.Duration(in.Uptime)*time.Millisecond), now, revision
	if !g.isRebuilt {
		return checkInResponse{Record: g.groupRecord, Rebuilding: true, Wait: "the leader is new"}
	}

	isTurn := m.isOffered && g.offersValid && m.Turn == nil && !m.Running.is(g.Target)
	if isTurn {
		g.grantTurn(m, now)
	}
	g.Version, g.Size = g.Version+1, len(g.members)
	return checkInResponse{Record: g.groupRecord, Turn: isTurn, Wait: g.wait}
}

// add makes an instance a member.
func (g *rolloutGroup) add(in checkIn) *groupMember {
	m := &groupMember{id: in.ID}
	g.members, g.byID[m.id] = append(g.members, m), m
	if in.Record.Version > 0 {
		g.returned++
	}
	wasLost := g.Failure.ID == m.id || g.Failure.ID == "" && (in.OnTrial || in.Tried.is(g.Target))
	if g.Halt == haltLoss && wasLost { // it was only out of reach
		g.Halt, g.Losses, g.Culprit = "", 0, nil
	}
	return m
}

func (g *rolloutGroup) grantTurn(m *groupMember, now time.Time) {
	if !g.isExposed(m) {
		g.Exposed++
	}
	if !g.Proven {
		g.Canary = m.id
	}
	m.Turn, m.isOffered, m.isDoubted = g.Target, false, false
	g.Halt, g.TurnAt = "", now.UnixMilli()
}

// forgetIfChangedWhileEmpty lets "stop, change, start" work: unless a change has failed, a group
// without instances takes a write directly. Call it after decide, before a new instance checks in.
func (g *rolloutGroup) forgetIfChangedWhileEmpty() {
	isNew := func(revision uint64) bool { return revision > g.heardRevision }
	if g.isRebuilt && len(g.members) == 0 && g.Culprit == nil && slices.ContainsFunc(g.facts.latest, isNew) {
		g.groupRecord = groupRecord{Version: g.Version}
	}
}

// decide brings the record, the verdict and the offers of turns up to date. This node has been the
// leader, without a stall, since the given time.
func (g *rolloutGroup) decide(facts storeFacts, since, now time.Time) {
	if !facts.latest.is(g.facts.latest) {
		g.changedAt = now
	}
	g.facts = facts
	if !g.isRebuilt && !g.rebuild(since, now) {
		return
	}
	g.judgeMembers(now)
	g.removeMembers(since, now)
	g.chooseTarget(now)
	g.complete()
	g.state, g.reason = g.verdict()
	g.wait, g.offersValid = g.offerTurns(now), true
	g.Size, g.Exposed = len(g.members), g.count(g.isExposed)
}

// rebuild reports whether every member has had time to tell a new leader what it knows.
func (g *rolloutGroup) rebuild(since, now time.Time) bool {
	isMissingAny := g.returned < g.Size
	if now.Sub(since) < leaderWarmUp || isMissingAny && now.Sub(g.firstSeen) < memberTimeout {
		return false
	}
	if isMissingAny && g.isOpen() && g.Halt == "" && g.count(g.isExposed) < g.Exposed {
		g.halt(haltLoss, rolloutFailure{Reason: "an instance disappeared during its turn"})
	}
	g.isRebuilt = true
	return true
}

// isOpen reports whether the group has yet to pass Target.
func (g *rolloutGroup) isOpen() bool { return g.Target != nil && !g.Target.is(g.Good) }

func (g *rolloutGroup) hasPassed(m *groupMember) bool {
	return m.Running.is(g.Target) && m.Health == healthOK
}

// hasFailed reports whether a member has failed with Target, whatever the cause.
func (g *rolloutGroup) hasFailed(m *groupMember) bool {
	return m.Tried.is(g.Target) || m.OnTrial && m.Health == healthFailing && m.Running.is(g.Target)
}

// isExposed reports whether a member has, or has had, Target on trial.
func (g *rolloutGroup) isExposed(m *groupMember) bool {
	return m.Turn.is(g.Target) || m.OnTrial && m.Running.is(g.Target) || m.Tried.is(g.Target)
}

// isExcused reports whether a member fails for reasons of its own, and so holds up nobody.
func (g *rolloutGroup) isExcused(m *groupMember) bool {
	if m.Running.is(g.Target) { // on trial, only one that has never passed keeps failing settings
		return m.Health == healthFailing && (!m.OnTrial || m.WasFailing)
	}
	stillFails := m.WasFailing && m.Health != healthOK && m.Outcome != trialInvalid
	return m.Tried.is(g.Target) && m.hasOwnFault && (stillFails || m.Behind && g.isOpen())
}

// isBlocking reports whether a member's failure keeps the change from the others.
func (g *rolloutGroup) isBlocking(m *groupMember) bool {
	return g.isOpen() && g.hasFailed(m) && !g.isExcused(m)
}

// hasRejected reports whether a member's failure is due to Target.
func (g *rolloutGroup) hasRejected(m *groupMember) bool {
	isCertain := m.Outcome == trialInvalid || m.Outcome == trialRejected && (!m.isDoubted || m.Rejections > maxRetries)
	return m.Tried.is(g.Target) && m.Turn == nil && isCertain
}

// isWornOut reports whether a member has failed with and without Target too often to try again. Its
// application probably needs longer than -healthy to start.
func (g *rolloutGroup) isWornOut(m *groupMember) bool {
	return m.Tried.is(g.Target) && m.Outcome == trialRecovered && m.Recoveries > maxRetries
}

// isReplacement reports whether a member has started since the last turn, or since the turn of the
// instance that was lost.
func (g *rolloutGroup) isReplacement(m *groupMember) bool {
	return g.TurnAt != 0 && m.startedAt.UnixMilli() > g.TurnAt
}

// find returns the first member that matches, or nil.
func (g *rolloutGroup) find(match func(*groupMember) bool) *groupMember {
	if i := slices.IndexFunc(g.members, match); i >= 0 {
		return g.members[i]
	}
	return nil
}

func (g *rolloutGroup) count(match func(*groupMember) bool) (n int) {
	for _, m := range g.members {
		if match(m) {
			n++
		}
	}
	return n
}

// judgeMembers draws conclusions from the status of each member.
func (g *rolloutGroup) judgeMembers(now time.Time) {
	// An instance that has stayed healthy is a witness that the dependencies work.
	witnessedSince, lastMiss := now, time.Time{}
	hasSteadyMember := false
	for _, m := range g.members {
		if g.Good == nil && m.Health == healthOK {
			g.Good = m.Running
		}
		if m.MissedAt > 0 && !m.OnTrial && !m.hasOwnFault && m.time(m.MissedAt).After(lastMiss) {
			lastMiss = m.time(m.MissedAt)
		}
		if now.Sub(m.heardAt) > memberOverdue || m.Behind {
			continue
		}
		hasSteadyMember = hasSteadyMember || m.isSteadySince(now.Add(-ownFaultPeriod))
		since := m.time(m.Since)
		if m.MissedAt > m.Since {
			since = m.time(m.MissedAt).Add(ownFaultPeriod)
		}
		if m.Health == healthOK && since.Before(witnessedSince) {
			witnessedSince = since
		}
	}

	for _, m := range g.members {
		isFailingAlone := hasSteadyMember && (m.Behind || m.Health == healthFailing && now.Sub(m.time(m.Since)) >= ownFaultPeriod)
		m.hasOwnFault = isFailingAlone || m.hasOwnFault && (m.Behind || m.Health != healthOK)
		if !g.Proven && m.id == g.Canary && m.OnTrial && g.hasPassed(m) {
			g.Proven, g.provenAt = true, now
		}
		if g.Halt == haltLoss && g.isReplacement(m) && g.hasPassed(m) { // without a turn; see instance.guess
			g.Halt = ""
		}
		if !m.Tried.is(g.Target) || m.Turn != nil {
			continue
		}
		turnAt := m.time(m.TurnAt)
		lacksWitness := len(g.members) > 1 && !witnessedSince.Before(m.time(m.FailedAt))
		m.isDoubted = m.isDoubted || m.WasFailing || lacksWitness || lastMiss.After(turnAt)
		if g.isBlocking(m) && g.hasRejected(m) && g.Halt != haltRejection {
			g.reject(m, m.name+" failed: "+m.Reason)
		}
	}
}

// removeMembers removes those that have exited or fallen silent.
func (g *rolloutGroup) removeMembers(since, now time.Time) {
	isSilent := func(m *groupMember) bool { return min(now.Sub(m.heardAt), now.Sub(since)) > memberTimeout }
	g.members = slices.DeleteFunc(g.members, func(m *groupMember) bool {
		if m.isRemoved = m.exit != "" || isSilent(m); m.isRemoved {
			g.noteExit(m)
		}
		return m.isRemoved
	})
	if len(g.byID) > len(g.members) {
		for id, m := range g.byID {
			if m.isRemoved && isSilent(m) {
				delete(g.byID, id)
			}
		}
	}
}

// noteExit halts the rollout if the change may be why a member has gone.
func (g *rolloutGroup) noteExit(m *groupMember) {
	if !g.isOpen() || g.Halt != "" || !g.isExposed(m) || g.isExcused(m) {
		return
	}
	reason := m.name + " disappeared during its turn"
	switch {
	case g.hasFailed(m):
		reason = m.name + " exited after it had failed: " + m.Reason
	case m.exit == exitCrashed:
		reason = m.name + " exited during its turn"
	case m.exit == exitStopped && g.Proven:
		return
	case m.exit == exitStopped: // an orchestrator also stops an instance that the change has made unhealthy
		if g.Stops++; g.Stops < 2 {
			return
		}
		reason = m.name + " was not the first to be stopped during its turn"
	}

	if m.Turn == nil {
		g.TurnAt = m.time(m.TurnAt).UnixMilli()
	}
	if g.Losses++; g.Losses < 2 {
		g.halt(haltLoss, rolloutFailure{ID: m.id, Reason: reason})
	} else {
		g.reject(m, reason+", and another was lost before it")
	}
}

func (g *rolloutGroup) halt(kind haltKind, f rolloutFailure) {
	g.Halt, g.Failure, g.Canary, g.Proven = kind, f, cmp.Or(f.ID, g.Canary), false
	if g.Culprit == nil {
		g.Culprit = g.Target
	}
}

// reject fails the rollout, and calls for a rollback if the member may cause one.
func (g *rolloutGroup) reject(m *groupMember, reason string) {
	f := rolloutFailure{Rejected: g.Target, ID: m.id, Reason: reason, Details: m.Details}
	for i, isApp := range m.isApp {
		if !isApp && g.Good.at(i) != g.Target[i] {
			f.Kept = keptWithoutRole
		}
	}
	if g.Good == nil {
		f.Kept = "the group has not passed any settings"
	}
	f.RollbackDue = f.Kept == ""
	g.halt(haltRejection, f)
}

const keptWithoutRole = "the API key does not have the role app in every changed layer"

// isCorrected reports whether a later write is about to replace the rollout, whatever its state.
func (g *rolloutGroup) isCorrected() bool {
	return g.facts.undoes || g.facts.corrects && g.Replacements < maxReplacements
}

// needsRollback reports whether to restore the last good values now. Call endRollback afterwards.
func (g *rolloutGroup) needsRollback() bool {
	return g.isRebuilt && g.Halt == haltRejection && g.Failure.RollbackDue && !g.isCorrected()
}

// endRollback records the revisions that a rollback has written, and why it was not completed.
func (g *rolloutGroup) endRollback(rejected, written revisions, kept string) {
	if g.Failure.Rejected.is(rejected) {
		g.Failure.RollbackDue, g.Failure.RolledBackIn, g.Failure.Kept = false, written, kept
	}
}

// chooseTarget begins a rollout of the latest settings, unless the open one must finish first.
func (g *rolloutGroup) chooseTarget(now time.Time) {
	if !g.facts.latest.is(g.Target) {
		g.outdatedSince = cmp.Or(g.outdatedSince, now)
		isQuiet := now.Sub(g.changedAt) >= quietPeriod || now.Sub(g.outdatedSince) >= maxQuietWait
		state, _ := g.verdict()
		isOver := !g.isOpen() || state.needsAttention() && !g.needsRollback()
		if g.Target == nil || g.facts.undoes || isQuiet && (isOver || g.isCorrected()) {
			g.begin(now)
		}
	}
	if g.facts.latest.is(g.Target) {
		g.TargetAt, g.outdatedSince = g.facts.revision, time.Time{}
	}
	if g.facts.latest.is(g.Good) {
		g.GoodAt = g.facts.revision
	}
}

// begin makes the latest settings the target.
func (g *rolloutGroup) begin(now time.Time) {
	if g.isOpen() {
		g.Replacements++
	}
	mayBeFixed := g.facts.undoes || g.facts.amends
	switch {
	case mayBeFixed:
		g.Halt, g.Culprit, g.Stops, g.Losses = "", nil, 0, 0
	case g.Halt != "" && (g.Halt == haltLoss || g.Losses > 1): // or each write would cost an instance
		g.Halt = haltLoss
	default:
		g.Halt = ""
	}
	g.Target, g.Proven, g.Failure.RollbackDue, g.beganAt = g.facts.latest, false, false, now
	g.facts.undoes, g.facts.corrects = false, false
	for _, m := range g.members {
		m.isDoubted = false
	}
}

// complete makes Target the last good settings once the whole group has passed it.
func (g *rolloutGroup) complete() {
	passed := g.count(g.hasPassed)
	if passed == 0 || passed+g.count(g.isExcused) < len(g.members) {
		return
	}
	// A failure stands unless the application has been replaced by a version that needs the change.
	isOld := func(m *groupMember) bool { return !g.isReplacement(m) }
	if g.Halt != "" && g.find(isOld) != nil {
		return
	}
	g.Failure.RollbackDue = false
	g.groupRecord = groupRecord{
		Version: g.Version, Good: g.Target, Target: g.Target, GoodAt: g.TargetAt, TargetAt: g.TargetAt, Failure: g.Failure,
	}
}

// verdict returns the state of the rollout, and the reason if it is paused or failed.
func (g *rolloutGroup) verdict() (rolloutState, string) {
	isStuck := func(m *groupMember) bool {
		return g.hasFailed(m) && (m.Health == healthFailing || m.Outcome == trialUnclear) && (!g.isOpen() || g.isBlocking(m))
	}
	switch {
	case g.Halt == haltRejection:
		return rolloutFailed, g.Failure.Reason
	case g.Halt == haltLoss && len(g.members) == 0:
		return rolloutFailed, g.Failure.Reason + "; no instance remains, so start one, change one of these keys, or wait an hour"
	case g.Halt == haltLoss:
		return rolloutPaused, g.Failure.Reason + "; start or restart an instance to try again"
	case g.isOpen() && len(g.members) > 0 && g.count(g.isExcused) == len(g.members):
		return rolloutPaused, "no instance passes its probe"
	}
	if m := g.find(g.hasRejected); m != nil && !g.isOpen() {
		return rolloutFailed, m.name + " failed with settings that the other instances have passed: " + m.Reason
	}
	if m := g.find(g.isWornOut); m != nil {
		return rolloutPaused, m.name + " fails after every restart, with and without the change; raise its -healthy"
	}
	if m := g.find(isStuck); m != nil && m.Health == healthFailing {
		return rolloutPaused, m.name + " fails with and without the change: " + m.Reason
	} else if m != nil {
		return rolloutPaused, m.name + " could not try the change: " + m.Reason
	}
	if g.isOpen() || !g.facts.latest.is(g.Target) || g.count(g.hasPassed)+g.count(g.isExcused) < len(g.members) {
		return rolloutInProgress, ""
	}
	return rolloutComplete, ""
}

// offerTurns selects the members that may take Target at their next check-in. It returns why the
// others must wait.
func (g *rolloutGroup) offerTurns(now time.Time) (wait string) {
	for _, m := range g.members {
		m.isOffered = false
	}
	isOverdue := func(m *groupMember) bool { return now.Sub(m.heardAt) > memberOverdue }
	missing := g.find(func(m *groupMember) bool { return isOverdue(m) && (m.OnTrial || g.isExposed(m)) })
	switch {
	case g.Halt == haltRejection:
		return g.Failure.Reason
	case !g.facts.latest.is(g.Target) && (!g.isOpen() || g.isCorrected()):
		return "a newer change is on its way"
	case missing != nil:
		return missing.name + " is missing"
	}

	// After a failure, only the instances that have failed may try again.
	queue := slices.DeleteFunc(slices.Clone(g.members), func(m *groupMember) bool {
		return m.Running.is(g.Target) || g.isExcused(m) || g.hasRejected(m) || g.isWornOut(m) || isOverdue(m) ||
			g.Halt == haltLoss && !g.isReplacement(m)
	})
	wait = "other instances go first"
	if blocker := g.find(g.isBlocking); blocker != nil {
		queue = slices.DeleteFunc(queue, func(m *groupMember) bool { return !g.hasFailed(m) })
		wait = blocker.name + " has failed"
	}
	if g.Halt == haltLoss {
		wait = g.Failure.Reason
	}
	isReady := func(m *groupMember) bool {
		if g.hasFailed(m) {
			return m.Turn == nil && m.Health == healthOK && now.Sub(m.time(m.TurnAt)) >= checkInInterval
		}
		return m.Turn == nil && (m.Health != healthTrying || m.OnTrial)
	}
	isDown := func(m *groupMember) bool {
		return (m.Turn != nil || m.Health == healthTrying) && !(m.hasOwnFault && m.WasFailing)
	}
	room := max(len(g.members)/4, 1) - g.count(isDown)
	offer := func(m *groupMember) { // one that is trying an outdated target is down already
		if m.isOffered = isReady(m) && (room > 0 || isDown(m)); m.isOffered && !isDown(m) {
			room--
		}
	}

	if g.Proven || !g.isOpen() {
		for _, m := range queue {
			// One that has failed for only part of the rollout may be following a dependency.
			hasNothingToLose := m.Health == healthFailing && m.time(m.Since).Before(g.beganAt) && m.time(m.MissedAt).After(g.provenAt)
			if m.isOffered = hasNothingToLose && isReady(m); !m.isOffered {
				offer(m)
			}
		}
		return wait
	}
	isTrying := func(m *groupMember) bool {
		return g.isExposed(m) && (m.Turn != nil || m.Running.is(g.Target) && m.Health == healthTrying)
	}
	if m := g.find(isTrying); m != nil {
		return m.name + " goes first"
	}
	if len(queue) > 0 {
		offer(slices.MinFunc(queue, func(a, b *groupMember) int { return g.rank(a) - g.rank(b) }))
	}
	return wait
}

// rank orders the candidates for the first turn. It exposes no further instance if it can, and
// otherwise prefers one whose failure would prove something.
func (g *rolloutGroup) rank(m *groupMember) int {
	return slices.Index([]bool{
		m.id == g.Canary,
		m.OnTrial,
		g.isReplacement(m),
		m.Health == healthOK && !m.Behind,
		m.Health == healthTrying,
		true,
	}, true)
}
