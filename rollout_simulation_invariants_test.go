// The promises that TestRolloutSimulation checks, against what has really happened:
//
//   - A bad value reaches one instance of a group, and turns take down at most a quarter.
//   - While an instance that has rejected a target remains, no further healthy one gets it.
//   - When -wait succeeds, no instance is still trying the change, and it counts only those that
//     have passed. Each that has checked in since the write has it, even if it is cut off.
//     checkSilent lists what the leader cannot know about those.
//   - No change that has passed is undone, and orderly stops alone never undo a good one.
//   - No rollback undoes a scheduled revert, or restores what another has removed, or what was
//     replaced over an hour ago.
//   - Every instance ends up with the stored values, unless the rollout is reported as stopped.
//   - A bad value is rolled back wherever the rules allow. Otherwise it is reported, also if no
//     instance survives it.
//
// Those of -now, and of a group that keeps crashing, stand beside their schedules.

package main

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// expose checks that a bad value reaches one instance of a group, apart from the documented limits.
func (s *simulation) expose(in *simInstance, values map[string]string) {
	g := in.group
	for _, value := range values {
		if _, isRepeat := in.firstRan[value]; isRepeat {
			continue
		}
		in.firstRan[value] = s.now
		isUntried := g.direct[value] && !in.status.OnTrial
		isExempt := in.isGuessing || isUntried || g.passed[value]
		if in.effectOf(value) == valueGood || isExempt {
			continue
		}
		for _, earlier := range g.instances {
			if _, ran := earlier.firstRan[value]; ran && earlier != in {
				s.checkSecondExposure(in, earlier, value)
			}
		}
	}
}

func (s *simulation) checkSecondExposure(in, earlier *simInstance, value string) {
	g := in.group
	ranAt := earlier.firstRan[value]
	isRestarted := g.overriddenAt >= ranAt // the rollout, perhaps before the leader knew of the failure
	switch {
	case earlier.hasGuessed, g.direct[value], earlier.isBroken: // its failure proves nothing
	case earlier.cannotRunForced, len(earlier.hasPassed) == 0: // likewise
	case earlier.status.Behind && !in.status.Behind: // likewise; see checkTurn
	case s.lastWriteOf(value).at > ranAt: // it has been written again, which is another change
	case earlier.cutOffUntil > ranAt && s.hasPartition: // it counts as lost
	case scopeOf(value) == in.version && g.hasPassedWith(value): // another version has; see checkTurn
	case kindOf(value) == valueSlow: // it has passed, so the rollout continues until it crashes
		isKnown := earlier.crashedOnAt > ranAt && s.now > earlier.crashedOnAt+simTick
		isHealthySibling := !earlier.hasEnded && earlier.status.Rejections == 0
		isOnlyCandidate := s.outages == 0 && len(g.awaited) == 1
		if isKnown && !isRestarted && isHealthySibling && isOnlyCandidate {
			s.violatef("%s takes %q after %s has crashed with it", in.name, value, earlier.name)
		}
	case !earlier.hasEnded:
		s.violatef("%s takes %q after %s", in.name, value, earlier.name)
	case earlier.next.Exit == "" && earlier.byKind[valueKiller] == value:
		mayHavePaused := s.isFlaky || s.refusesUntil > 0 // then any write replaces the rollout
		mayBeNewRollout := mayHavePaused && !in.target.label.is(earlier.target.label)
		isReplaced := s.hasRewrites("web") || s.hasRewrites("common") || mayBeNewRollout
		replacesNobody := in.startedAt < ranAt && g.losses+g.stops == 0
		if replacesNobody && !isRestarted && !isReplaced {
			s.violatef("%s, which replaces nobody, takes %q after %s was lost", in.name, value, earlier.name)
		}
	}
}

// hasRewrites reports whether a namespace has a key that the schedule has written twice.
func (s *simulation) hasRewrites(ns string) bool {
	keys := s.writtenKeys(ns, 0, s.revision())
	return len(keys) > len(uniqueStrings(keys))
}

func (g *simGroup) hasPassedWith(value string) bool {
	return slices.ContainsFunc(g.instances, func(in *simInstance) bool { return in.hasPassed[value] })
}

// checkTurn checks that an instance may take the target that it has just been given.
func (s *simulation) checkTurn(in *simInstance) {
	g := in.group
	target := in.target.label
	in.turns[fmt.Sprint(target)]++
	turns := in.turns[fmt.Sprint(target)]
	if turns > 2*maxRetries+1 {
		s.violatef("%s keeps restarting with %v", in.name, target)
	}

	isRetry := turns > 1 || in.status.Tried.is(target)
	if isRetry || in.verdict != healthOK {
		return
	}
	for _, other := range g.live() {
		hasRejected := other.status.Tried.is(target) && other.status.Outcome == trialRejected
		isHarmed := other.wasHealthy && badValueIn(in.target.env(), []*simInstance{other}) != ""
		// One that cannot run the last good settings speaks only for the others that cannot.
		isUnlike := other.status.Behind && !in.status.Behind && g.leader.isOpen()
		isConnectedPeer := other != in && other.cutOffUntil == 0
		if hasRejected && isHarmed && isConnectedPeer && !isUnlike {
			s.violatef("%s takes %v, which %s has rejected", in.name, target, other.name)
		}
	}
}

// checkBatch checks that turns take down at most a quarter of a group.
func (s *simulation) checkBatch(g *simGroup) {
	down := 0
	for _, in := range g.live() {
		isDownForTurn := in.isInTurn && in.status.OnTrial
		mayBeOverdue := s.now < in.cutOffUntil+instanceOverdue
		if isDownForTurn && !mayBeOverdue {
			down++
		}
	}
	if down > max(g.peak/4, 1) {
		s.violatef("%d instances of %s are in their turn", down, g.name)
	}
}

// checkGood checks the settings that the leader has just called good.
func (s *simulation) checkGood(g *simGroup) {
	ls, _ := s.reader(g.instances[0])(g.leader.Good, g.leader.GoodAt)
	s.notef("%s has passed %v", g.name, g.leader.Good)
	for _, value := range ls.env() {
		g.passed[value] = true
		if !g.hasPassedWith(value) && !g.forced[value] {
			s.violatef("%s has passed %q, but none of its instances has", g.name, value)
		}
	}
}

// checkOutcome checks what -wait would conclude about a write, and reports whether that is final.
func (s *simulation) checkOutcome(g *simGroup, w simRevision) bool {
	var replacedIn uint64
	for _, later := range slices.Backward(s.history[w.number:]) {
		if later.ns == w.ns && containsAny(later.keys, w.keys) {
			replacedIn = later.number
		}
	}
	layer := slices.Index(g.layers, reference{ns: w.ns})
	outcome := g.leader.outcome(layer, w.number, replacedIn)
	if outcome != changePassed || len(g.leader.members) == 0 {
		return outcome != changePending && outcome != changeInconclusive
	}
	value := w.layer.Values[w.keys[0]]
	g.confirmed[layer] = max(g.confirmed[layer], w.number)
	if w.keys[0] == "HIDDEN" || replacedIn != 0 {
		return true
	}

	s.checkSilent(g, w)
	passed := 0
	for _, in := range g.instances {
		if in.hasPassed[value] {
			passed++
		}
		isRunning := !in.hasEnded && in.values != nil
		wasCutOff := in.cutOffUntil != 0
		if !isRunning || wasCutOff {
			continue
		}

		_, hasRun := in.firstRan[value]
		hasSurvivedOverride := g.forced[value] && in.hasStayedUp[value]
		hasFinishedTrial := in.hasPassed[value] || hasSurvivedOverride
		switch {
		case !hasRun:
			s.violatef("%q has passed, but %s has not run it", value, in.name)
		case in.gotInTurn[value] && !hasFinishedTrial:
			s.violatef("%q has passed, but %s is still trying it", value, in.name)
		case in.verdict == healthFailing:
			s.violatef("%q has passed, but %s fails", value, in.name)
		}
	}
	if counted := len(g.leader.members) - g.leader.countStarting(layer, w.number); counted > passed {
		s.violatef("-wait counts %d instances for %q, but %d have passed", counted, value, passed)
	}
	return true
}

// checkSilent checks that a -wait for a write has succeeded without overlooking an instance that is
// cut off, and has never run the value. The leader cannot know:
//
//   - Whether an instance runs that has not checked in since the write.
//   - Whether a new instance replaces a silent one, or runs beside it.
//   - After an election, more than how many instances were awaited for the last write.
func (s *simulation) checkSilent(g *simGroup, w simRevision) {
	value := w.layer.Values[w.keys[0]]
	for _, in := range g.live() {
		_, hasRun := in.firstRan[value]
		isAwaited := in.values != nil && in.lastHeard.revision >= w.number
		if isAwaited && !hasRun && !g.seemsReplaced(in, w) && !s.mayBeMiscounted(in, w) {
			s.violatef("-wait succeeds for %q, but %s has checked in since, and has not run it", value, in.name)
		}
	}
}

// seemsReplaced reports whether an instance has started since a silent one was last heard, and more
// have started since a write than have reported their exit.
func (g *simGroup) seemsReplaced(silent *simInstance, w simRevision) bool {
	hasSuccessor := false
	surplus := 0
	for _, in := range g.instances {
		if in.lastHeard.revision < w.number {
			continue
		}
		if in != silent && in.firstHeard.at >= silent.lastHeard.at {
			hasSuccessor = true
		}
		if in.firstHeard.revision >= w.number {
			surplus++
		}
		if in.next.Exit != "" && !in.isStopUnknown {
			surplus--
		}
	}
	return hasSuccessor && surplus > 0
}

// mayBeMiscounted reports whether a new leader has a reason to overlook a silent instance: the store
// did not have it in its count, or another instance has made up the number.
func (s *simulation) mayBeMiscounted(silent *simInstance, w simRevision) bool {
	i := slices.IndexFunc(s.elections, func(at time.Duration) bool { return at >= silent.lastHeard.at })
	if i < 0 {
		return false
	}
	g := silent.group
	countedAt := w.at + checkInInterval + simTick
	if i > 0 && s.elections[i-1] <= countedAt { // that election has delayed the rollout
		countedAt = max(countedAt, s.elections[i-1]+2*instanceTimeout)
	}
	isAmongOtherWrites := s.hasWritesAfter(g, w.number) || s.history[w.number-2].at > 0
	mayBeUncounted := s.elections[i] <= countedAt || isAmongOtherWrites || s.isFlaky || s.refusesUntil > 0
	return mayBeUncounted || slices.ContainsFunc(g.instances, func(in *simInstance) bool {
		hasReturned := in.cutOffUntil != 0 && in.cutOffUntil <= s.now
		return hasReturned || s.isJustBeforeElection(in.firstHeard.at)
	})
}

// checkRollback checks the changes with which a group is about to roll back one layer of a record.
func (s *simulation) checkRollback(g *simGroup, r groupRecord, layer int, changes []change) {
	ns := g.layers[layer].ns
	if !g.isApp[layer] {
		s.violatef("%s writes %s without the role app", g.name, ns)
	}
	rejected, _ := s.reader(g.instances[0])(r.Target, r.TargetAt)
	// The limits: two losses are a rejection, a group of one has no healthy sibling, and retries
	// are limited.
	isAloneInOutage := s.outages > 0 && len(g.live()) == 1
	mayExhaustRetries := s.outages > maxRetries
	isExplained := g.mayBeLostTwice() || isAloneInOutage || mayExhaustRetries
	if badValueIn(rejected.env(), g.instances) == "" && !isExplained {
		s.violatef("%s undoes a good change: %s", g.name, r.Failure.Reason)
	}

	for _, ch := range changes {
		last := s.lastWrite(ns, ch.Key)
		replacement := s.replacementOf(ns, ch.Key, *ch.Value)
		value := last.layer.Values[ch.Key]
		switch {
		case last.number <= g.confirmed[layer]:
			s.violatef("%s undoes %q, which it has passed", g.name, value)
		case g.protected[last.number]:
			s.violatef("%s undoes %q, which was written with -now", g.name, value)
		case last.author == byRevert:
			s.violatef("%s undoes the scheduled revert in revision %d", g.name, last.number)
		case replacement.author != byUser:
			s.violatef("%s restores %q, which revision %d has removed", g.name, *ch.Value, replacement.number)
		case s.storeTime().Sub(replacement.time) > rollbackWindow+time.Second:
			s.violatef("%s restores %q, which was replaced over an hour ago", g.name, *ch.Value)
		}
	}
}

// mayBeLostTwice reports whether the schedule has ended instances as only a bad change should. That
// takes more than orderly stops.
func (g *simGroup) mayBeLostTwice() bool {
	hasLossAndStop := g.losses == 1 && g.stops > 0
	return g.losses > 1 || hasLossAndStop
}

// badValueIn returns one of the values that harm any of the instances, or "".
func badValueIn(values map[string]string, instances []*simInstance) (bad string) {
	for _, value := range values {
		if slices.ContainsFunc(instances, func(in *simInstance) bool { return in.effectOf(value) != valueGood }) {
			bad = max(bad, value)
		}
	}
	return bad
}

// checkCalm checks that every instance runs the stored values, or that the rollout says why not.
func (s *simulation) checkCalm(g *simGroup) {
	r := g.leader
	live := g.live()
	if s.errs != nil || r == nil {
		return
	}
	stored := s.layersAt(g, s.revision()).env()
	if len(live) == 0 {
		isStored := slices.Contains(slices.Collect(maps.Values(stored)), g.diedOf)
		hasPassed := g.passed[g.diedOf]
		if hasPassed && g.forced[g.diedOf] { // an override makes a value good without a trial
			hasPassed = r.Override == 0 && g.hasPassedWith(g.diedOf)
		}
		mayBeFixed := s.hasWritesAfter(g, g.endedIn) // no instance is left to tell
		mustBeReported := isStored && !hasPassed && !mayBeFixed
		if mustBeReported && !r.status.state.needsAttention() {
			s.violatef("%s has died of %q, but the rollout is %s", g.name, g.diedOf, r.status.state)
		}
		return
	}
	bad := badValueIn(stored, live)
	if g.passed[bad] && !slices.ContainsFunc(live, func(in *simInstance) bool { return in.status.Tried != nil }) {
		return
	}

	hasBroken := slices.ContainsFunc(live, func(in *simInstance) bool { return in.isBroken })
	mayWait := r.Phase == rolloutLost || s.mayWearOut(g) || s.mayMissRepair(g)
	isHarmless := badValueIn(stored, g.instances) == ""
	mayStopAnyway := g.mayBeLostTwice() || g.hasOnlyBroken() || len(live) == 1
	mustArrive := isHarmless && !mayWait && !mayStopAnyway
	for _, in := range live {
		isCurrent := maps.Equal(in.values, stored)
		mustBeReported := !isCurrent || bad != ""
		switch {
		case mustBeReported && !r.status.state.needsAttention():
			s.violatef("%s runs %q and the store has %q, but the rollout is %s", in.name, in.values, stored, r.status.state)
		case !isCurrent && mustArrive && !in.isBroken:
			s.violatef("%s is stuck: %s, %s", in.name, r.status.state, r.status.reason)
		}
	}

	isStuck := r.status.state == rolloutPaused && hasBroken
	isRollbackDue := bad != "" && !mayWait && !isStuck
	if isRollbackDue && !s.mayKeep(g) {
		s.violatef("%q stays stored, and the rollout to %s is %s: %s", bad, g.name, r.status.state, r.status.reason)
	}
}

// mayKeep reports whether the rules keep a bad value stored, given who has written what.
func (s *simulation) mayKeep(g *simGroup) bool {
	runsGood := func(in *simInstance) bool { return !in.hasGuessed || !in.status.Behind }
	hasSoundBaseline := g.leader.Good != nil && !s.hasBadGood(g)
	if !hasSoundBaseline || !slices.ContainsFunc(g.live(), runsGood) { // so a failure proves nothing
		return true
	}
	good, _ := s.reader(g.instances[0])(g.leader.Good, g.leader.GoodAt)
	for i, ref := range g.layers {
		if g.rollbackDisabled[i] > g.leader.Good[i] {
			return true
		}
		for key, value := range s.layerAt(ref.ns, s.revision()).Values {
			last := s.lastWrite(ref.ns, key)
			isBad := key != "HIDDEN" && badValueIn(map[string]string{key: value}, g.instances) != ""
			isBeyondRollback := g.passed[value] || last.author != byUser
			switch {
			case isBad && isBeyondRollback:
				return true
			case value == good[i].Values[key]:
			case !g.isApp[i]:
				return true
			case s.hasOldWrite(ref.ns, key, g.leader.Good[i]):
				return true
			}
		}
	}
	return false
}

// hasBadGood reports whether the last good settings harm a live instance, as after -now or a deployment.
func (s *simulation) hasBadGood(g *simGroup) bool {
	good, _ := s.reader(g.instances[0])(g.leader.Good, g.leader.GoodAt)
	return badValueIn(good.env(), g.live()) != ""
}

// mayMissRepair reports whether an instance may have tried the repair of bad settings during an outage.
// It then never recovers, which a second try would need.
func (s *simulation) mayMissRepair(g *simGroup) bool {
	return s.outages > 0 && g.leader.Good != nil && s.hasBadGood(g)
}

// hasWritesAfter reports whether a layer of the group has been written after a revision.
func (s *simulation) hasWritesAfter(g *simGroup, revision uint64) bool {
	return slices.ContainsFunc(s.history[revision:], func(r simRevision) bool {
		return slices.Contains(g.layers, reference{ns: r.ns})
	})
}

// hasOldWrite reports whether a key has been written after a revision, and over an hour ago.
func (s *simulation) hasOldWrite(ns, key string, after uint64) bool {
	return slices.ContainsFunc(s.history[after:], func(r simRevision) bool {
		return r.changes(ns, key) && s.storeTime().Sub(r.time) > rollbackWindow
	})
}

// mayWearOut reports whether an instance can fail with and without a change at every attempt.
func (s *simulation) mayWearOut(g *simGroup) bool {
	return g.startup > s.healthy || s.outages > maxRetries
}

// hasOnlyBroken reports whether an instance broke during its turn, which pauses the rollout.
func (g *simGroup) hasOnlyBroken() bool {
	return slices.ContainsFunc(g.live(), func(in *simInstance) bool { return in.isBroken && !in.status.WasFailing })
}
