// The random schedules of TestRolloutSimulation, in six kinds: faults, churn, silence, a fleet,
// outages and writes with -now.

package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Schedules for TestRolloutSimulation in which a few changes meet a few faults of the leader, the
// store, the network and the hosts.

// simulateFaults plays one random schedule. The groups web and api share the layer common, where
// only web can have the role app.
func simulateFaults(s *simulation) {
	isApp := s.rng.IntN(3) > 0
	s.addGroup("web", "web", pickOne(s.rng, 1, 2, 3, 4, 4, 5, 8, 9), isApp, isApp)
	s.addGroup("api", "api", pickOne(s.rng, 0, 0, 2), false, isApp)
	for _, g := range s.groups {
		g.replaces = s.rng.IntN(4) > 0
	}
	s.advance(simSetupTime, nil)
	for range pickOne(s.rng, 0, 1, 1, 1, 2, 2, 3) {
		s.planFault()
	}
	if s.rng.IntN(30) == 0 {
		s.groups[0].startup = simHealthy + probeStreak*time.Second
	}
	s.planChanges()
	s.checkAndRepair()
}

// checkAndRepair checks the groups once they are calm, and again after it has repaired the damage.
func (s *simulation) checkAndRepair() {
	s.settle()
	for _, g := range s.groups {
		s.checkCalm(g)
	}

	s.notef("repair")
	s.isLossy, s.isFlaky = false, false
	for _, key := range []string{"A", "B", "C", "N1"} {
		if stored := s.layersAt(s.groups[0], s.revision()).env(); kindOf(stored[key]) != valueGood {
			s.set(key, valueGood)
		}
	}
	for _, g := range s.groups {
		for _, in := range g.live() {
			in.isBroken = false
		}
		if g.leader != nil && g.leader.Phase == rolloutLost {
			s.join(g, nil)
		}
	}
	s.settle()
	for _, g := range s.groups {
		s.checkCalm(g)
	}
}

// planChanges schedules the writes of an episode.
func (s *simulation) planChanges() {
	anyKind := func() string { return pickOne(s.rng, valueGood, pickOne(s.rng, badValues...)) }
	set := func(from, to float64, key, kind string) { s.after(from, to, func() { s.set(key, kind) }) }
	switch s.rng.IntN(11) {
	case 0, 1:
		set(2, 3, "A", valueGood)
	case 2, 3:
		set(2, 3, "A", pickOne(s.rng, badValues...))
	case 4:
		set(2, 3, "C", anyKind())
	case 5: // overlapping
		set(2, 3, "A", anyKind())
		set(2, 14, pickOne(s.rng, "A", "B", "C", "HIDDEN"), anyKind())
	case 6: // undone by hand
		good := s.layerAt("web", s.revision()).Values["A"]
		set(2, 3, "A", anyKind())
		s.after(4, 16, func() { s.write("web", map[string]string{"A": good}) })
	case 7: // followed by unrelated writes
		set(2, 3, "A", anyKind())
		for i := range 3 {
			set(float64(6+12*i), float64(16+12*i), fmt.Sprint("N", i), valueGood)
		}
	case 8:
		s.planSteadyChanges()
	case 9, 10: // with the rollback disabled
		set(2, 3, pickOne(s.rng, "A", "C"), anyKind())
		s.after(2, 16, func() { s.setNow(pickOne(s.rng, "A", "B", "C"), valueGood) })
	}
}

// planSteadyChanges writes one key every 2.5 s, which must still reach every instance.
func (s *simulation) planSteadyChanges() {
	const writes = 40
	first, faults := s.revision(), len(s.actions)
	for i := range writes {
		s.after(2+2.5*float64(i), 2+2.5*float64(i), func() { s.set("B", valueGood) })
	}
	s.after(2.5*writes, 2.5*writes, func() {
		for _, in := range s.groups[0].live() {
			if faults == 0 && s.groups[0].startup == 0 && in.status.Running[1] <= first {
				s.violatef("%s has none of %d changes", in.name, writes)
			}
		}
	})
}

// planFault schedules something that goes wrong.
func (s *simulation) planFault() {
	g := s.groups[0]
	// victim prefers the instances that matter most.
	victim := func(act func(*simInstance)) func() {
		return func() {
			candidates := g.live()
			onTrial := slices.DeleteFunc(g.live(), func(in *simInstance) bool { return !in.status.OnTrial })
			if len(onTrial) > 0 && s.rng.IntN(3) > 0 {
				candidates = onTrial
			}
			if len(candidates) > 0 {
				act(pickOne(s.rng, candidates...))
			}
		}
	}
	end := func(in *simInstance, exit exitState, isReplaced bool) {
		if exit == "" && (in.status.OnTrial || in.status.Tried != nil || s.isLossy) {
			g.losses++
		}
		s.end(in, exit, isReplaced)
	}
	switch s.rng.IntN(15) {
	case 0, 1:
		s.after(0, 18, func() { s.failLeader(time.Duration(1+s.rng.IntN(4)) * time.Second) })
	case 2, 3:
		s.after(0, 18, func() {
			s.outages, s.outageEnd = s.outages+1, s.now+time.Duration(2+s.rng.IntN(14))*time.Second
			s.notef("an outage lasts until %v", s.outageEnd)
		})
	case 4:
		s.after(0, 18, victim(func(in *simInstance) { end(in, exitStopped, s.rng.IntN(4) > 0) }))
	case 5:
		s.after(0, 18, victim(func(in *simInstance) { end(in, "", s.rng.IntN(4) > 0) }))
	case 6:
		s.after(0, 25, func() { s.join(g, nil) })
	case 7:
		s.after(0, 18, victim(func(in *simInstance) {
			in.cutOffUntil, s.hasPartition = s.now+time.Duration(2+s.rng.IntN(25))*time.Second, true
			s.notef("%s is cut off until %v", in.name, in.cutOffUntil)
			g.losses++
			s.actions[in.cutOffUntil] = append(s.actions[in.cutOffUntil], func() {})
		}))
	case 8:
		s.after(0, 0, func() { s.isLossy = true })
	case 9: // a deployment that stops everything first
		s.after(0, 25, func() {
			for _, in := range g.live() {
				end(in, exitStopped, true)
			}
		})
	case 10:
		if live := g.live(); len(live) > 2 && !slices.ContainsFunc(live, func(in *simInstance) bool { return in.isBroken }) {
			in := pickOne(s.rng, live...)
			s.notef("%s breaks", in.name)
			in.isBroken = true
			s.advance(3*time.Second+ownFaultPeriod, nil)
			s.after(0, 0, func() {})
		}
	case 11:
		s.after(0, 18, func() {
			s.refusesUntil = s.now + time.Duration(1+s.rng.IntN(30))*time.Second
			s.notef("the store fails until %v", s.refusesUntil)
		})
	case 12:
		s.after(0, 0, func() { s.isFlaky = true })
	case 13: // the server and the hosts reboot together
		s.after(0, 25, func() {
			s.failLeader(time.Duration(1+s.rng.IntN(10)) * time.Second)
			for _, in := range g.live() {
				end(in, "", true)
			}
		})
	case 14:
		s.after(0, 0, func() { g.stopDelay = time.Duration(1+s.rng.IntN(10)) * time.Second })
	}
}

// Schedules for TestRolloutSimulation in which the trouble never ends: instances drain, crash,
// arrive and exit for as long as the changes roll out.

// churnBound is how long a change may take to reach every long-lived instance, or to be rolled
// back. It is shorter than the progress deadline.
const churnBound = 110 * time.Second

func (s simScript) seconds(from, to int) time.Duration {
	return time.Duration(from+s.rng.IntN(to-from+1)) * time.Second
}

// when runs an action once, as soon as a condition holds.
func (s simScript) when(holds func() bool, action func()) {
	s.after(0, 1, func() {
		if holds() {
			action()
		} else {
			s.when(holds, action)
		}
	})
}

// keepRunning makes a process manager restart an instance forever. prepare sets up each one.
func (s simScript) keepRunning(in *simInstance, pause float64, prepare func(*simInstance)) {
	prepare(in)
	in.onEnd = func() {
		s.after(0, pause, func() { s.keepRunning(s.join(s.simGroup, in.cache), pause, prepare) })
	}
}

func (in *simInstance) hasPassedTurn() bool { return in.status.OnTrial && in.status.Health == healthOK }

// disturbances each trouble one instance. Any of them may be the oldest, and so go first.
var disturbances = map[string]func(s simScript, in *simInstance){
	"drains": func(s simScript, in *simInstance) {
		s.after(0, 20, func() { s.end(in, exitStopped, false) }) // the supervisor leaves at once
	},
	"crashes while it starts": func(s simScript, in *simInstance) {
		life := s.seconds(1, 3)
		s.keepRunning(in, 3, func(in *simInstance) { in.crashesAfter = life })
	},
	"fails its probe and then crashes": func(s simScript, in *simInstance) {
		life := s.seconds(5, 20)
		s.keepRunning(in, 3, func(in *simInstance) { in.crashesAfter, in.isBroken = life, true })
		s.advance(5*time.Second, nil)
	},
	"exits with 0 every 30 s": func(s simScript, in *simInstance) {
		s.keepRunning(in, 1, func(in *simInstance) { in.exitsAfter = 30 * time.Second })
	},
	"is replaced every few seconds": func(s simScript, _ *simInstance) {
		var arrivals []*simInstance
		var arrive func()
		period, kept := s.seconds(1, 8).Seconds(), 1+s.rng.IntN(6)
		arrive = func() {
			if arrivals = append(arrivals, s.join(s.simGroup, nil)); len(arrivals) > kept {
				s.end(arrivals[0], exitStopped, false)
				arrivals = arrivals[1:]
			}
			s.after(period, period, arrive)
		}
		arrive()
	},
	"vanishes after it has passed": func(s simScript, in *simInstance) {
		s.when(func() bool { return in.hasPassedTurn() && s.now > in.appAt+5*time.Second }, func() { s.end(in, "", false) })
	},
	"falls sick after it has passed": func(s simScript, in *simInstance) {
		s.when(in.hasPassedTurn, func() { in.isBroken = true })
	},
	"stays sick": func(s simScript, in *simInstance) {
		in.isBroken = true
		s.advance(5*time.Second, nil)
	},
}

// simulateChurn checks that good changes reach every long-lived instance, that -wait learns of it,
// and that a bad one is still rolled back.
func simulateChurn(sim *simulation) {
	rng := sim.rng
	stable, troubled := pickOne(rng, 2, 2, 3, 4, 8), 1+rng.IntN(3)
	s := simScript{sim, sim.addGroup("web", "web", stable+troubled, true, true)}
	s.advance(simSetupTime, nil)
	s.stopDelay = pickOne(rng, 0, 0, 5*time.Second)
	s.isFlaky = rng.IntN(3) == 0
	instances, names := s.live(), slices.Sorted(maps.Keys(disturbances))
	rng.Shuffle(len(instances), func(i, j int) { instances[i], instances[j] = instances[j], instances[i] })
	var chosen []string
	for _, in := range instances[stable:] {
		name := pickOne(rng, names...)
		chosen = append(chosen, name)
		s.notef("%s %s", in.name, name)
		disturbances[name](s, in)
	}

	for range 3 {
		s.advance(s.seconds(1, 10), nil)
		if rng.IntN(4) == 0 && s.outages == 0 {
			s.outages++
			s.after(0, 20, func() {
				s.outageEnd = s.now + s.seconds(2, 15)
				s.notef("an outage lasts until %v", s.outageEnd)
			})
		}
		if rng.IntN(6) == 0 {
			s.after(0, 20, func() { s.failLeader(time.Second) })
		}
		good, kind := s.stored("A"), pickOne(rng, valueGood, valueGood, valueGood, valueSick, valueCrash)
		value := s.change(kind)
		if kind == valueGood {
			good = value
		}
		isDone := func() bool {
			lacksIt := func(in *simInstance) bool { return in.values["A"] != good }
			return s.stored("A") == good && s.record.Good[1] == s.revision() &&
				!slices.ContainsFunc(instances[:stable], lacksIt)
		}
		s.advance(churnBound, isDone)
		if !isDone() && (s.mayBeLostTwice() || s.isPausedByStops(value) || s.isHeldUp()) {
			break
		}
		s.want(isDone(), good+" everywhere, while one "+strings.Join(chosen, ", one "))
		isFinal := func() bool {
			open := []changeOutcome{changePending, changeInconclusive}
			return s.leader != nil && !slices.Contains(open, s.leader.outcome(1, s.revision(), 0))
		}
		s.advance(churnBound, isFinal)
		// An exit around an election can go unheard, and constant restarts can hide the replacement.
		hasUnheardExit := s.elections != nil && s.leader != nil && s.leader.silent(1, s.revision()).count > 0
		s.want(isFinal() || hasUnheardExit, "an outcome for -wait, while one "+strings.Join(chosen, ", one "))
	}
}

// isPausedByStops reports whether the rollout of a value is paused because instances keep being stopped
// during their turn, and whether every turn has really ended that way, before its verdict.
func (s simScript) isPausedByStops(value string) bool {
	if s.leader == nil || s.leader.status.state != rolloutPaused || s.leader.Stops <= stopsPerLoss {
		return false
	}
	for _, in := range s.instances {
		hadVerdict := in.values["A"] != value || in.verdict != healthTrying
		hasCrashed := in.hasEnded && in.next.Exit != exitStopped
		if in.gotInTurn[value] && (hadVerdict || hasCrashed) {
			return false
		}
	}
	return true
}

// isHeldUp reports whether the rollout gets paused with the name of an instance that may hold it up.
func (s simScript) isHeldUp() bool {
	isHeld := func() bool {
		return s.leader != nil && s.leader.status.state == rolloutPaused && slices.ContainsFunc(s.instances, func(in *simInstance) bool {
			return strings.HasPrefix(s.leader.status.reason, in.name+" ") && s.mayHoldUp(in)
		})
	}
	s.advance(2*time.Minute, isHeld)
	return isHeld()
}

// mayHoldUp reports whether one of the documented limits applies to an instance.
func (s simScript) mayHoldUp(in *simInstance) bool {
	switch {
	case in.next.Exit == exitStopped:
		hadFailed := in.wasHealthy && in.status.Tried != nil
		isRepeat := in.wasHealthy && !in.lastProbeOK && s.stops >= stopsPerLoss
		return hadFailed || isRepeat || in.isStopUnknown
	case in.crashesAfter > 0 && s.outages > 0: // it was given a turn because none was healthy
		return true
	}
	return in.isBroken && in.status.Tried != nil && s.leaderSince > 0 // only an earlier leader saw it pass
}

// Schedules for TestRolloutSimulation in which instances come, go and are cut off around one good
// change.

// simulateSilence checks that -wait overlooks no instance whenever it asks, that it fails only for a
// reason, and that it succeeds for the next write.
func simulateSilence(sim *simulation) {
	rng := sim.rng
	s := simScript{sim, sim.addGroup("web", "web", 4+rng.IntN(5), false, false)}
	s.advance(simSetupTime, nil)
	isShort := false // an instance has left for good, without a replacement
	for range 1 + rng.IntN(3) {
		s.after(0, 16, func() { isShort = s.removeOne() || isShort })
	}
	if rng.IntN(3) == 0 {
		s.after(0, 10, func() { s.join(s.simGroup, nil) })
	}
	for range pickOne(rng, 0, 0, 1, 1, 2) {
		s.after(0, pickOne(rng, 15.0, 60), func() { s.failLeader(s.seconds(1, 3)) })
	}
	s.advance(2*time.Second, nil)
	pickOne(rng, s.set, s.set, s.setNow)("A", valueGood)
	s.until("the write", func() bool { return s.lastWrite("web", "A").at > 0 })

	w := s.lastWrite("web", "A")
	succeeds := func() bool { return s.leader != nil && s.leader.outcome(1, w.number, 0) == changePassed }
	s.advance(100*time.Second, func() bool {
		if succeeds() {
			s.checkSilent(s.simGroup, w)
		}
		return false
	})
	if s.errs != nil || s.leader.isHalted() { // an instance was lost in its turn
		return
	}
	value := s.stored("A")
	mayLackIt := func(in *simInstance) bool {
		wasKilled := in.hasEnded && in.next.Exit == ""
		isStopUnstored := in.hasEnded && s.isJustBeforeElection(in.lastHeard.at)
		isSilent := wasKilled || in.isStopUnknown || isStopUnstored || in.cutOffUntil > s.now
		isKnownToHaveIt := in.hasPassed[value] && in.lastHeard.at > in.appAt+2*s.healthy && s.elections == nil
		return isSilent && in.lastHeard.revision >= w.number && !isKnownToHaveIt
	}
	mayFail := isShort && slices.ContainsFunc(s.instances, mayLackIt)
	s.want(succeeds() || mayFail, "-wait to succeed")

	s.change(valueGood)
	w = s.lastWrite("web", "A")
	if rng.IntN(2) == 0 {
		s.after(0, 10, func() { s.failLeader(time.Second) })
	}
	s.until("the next -wait to succeed", succeeds)
}

// isJustBeforeElection reports whether the leader of a given time failed before its next
// decision, which a new leader delays.
func (s *simulation) isJustBeforeElection(t time.Duration) bool {
	i := slices.IndexFunc(s.elections, func(at time.Duration) bool { return at >= t })
	if i > 0 && s.elections[i] < s.elections[i-1]+2*instanceTimeout {
		return true
	}
	return i >= 0 && s.elections[i] == t
}

// removeOne stops, kills or cuts off an instance. It reports whether the group stays smaller.
func (s simScript) removeOne() (isPermanent bool) {
	connected := slices.DeleteFunc(s.live(), func(in *simInstance) bool { return in.cutOffUntil != 0 })
	in := pickOne(s.rng, connected...)
	isPermanent = s.rng.IntN(2) == 0
	if s.rng.IntN(2) == 0 {
		s.end(in, pickOne(s.rng, "", exitStopped), !isPermanent)
		return isPermanent
	}
	in.cutOffUntil = s.now + s.seconds(5, 40)
	if isPermanent {
		in.cutOffUntil += time.Hour
	}
	s.hasPartition = true
	s.notef("%s is cut off until %v", in.name, in.cutOffUntil)
	return isPermanent
}

// Schedules for TestRolloutSimulation that resemble a week of operations: two groups share their
// layers, values break only one group or version, and deployments go on in the meantime.

// simulateFleet plays a few events, which may overlap. web and workers both have the role app in the
// layer web.
func simulateFleet(s *simulation) {
	for _, name := range []string{"web", "workers"} {
		g := s.addGroup(name, "web", pickOne(s.rng, 1, 2, 2, 3, 4, 5), s.rng.IntN(4) == 0, true)
		g.isUnprobed = s.rng.IntN(4) == 0
		g.replaces = s.rng.IntN(2) == 0
		g.limited = pickOne(s.rng, nil, nil, nil, []int{0})
	}
	s.advance(simSetupTime, nil)
	s.healthy = pickOne(s.rng, simHealthy, 10*time.Second, 10*time.Second, 20*time.Second)
	for _, g := range s.groups {
		g.startup = pickOne(s.rng, 0, s.healthy-simHealthy)
	}

	names := slices.Sorted(maps.Keys(fleetEvents))
	for range 2 + s.rng.IntN(3) {
		script := simScript{s, pickOne(s.rng, s.groups...)}
		name := pickOne(s.rng, names...)
		s.notef("%s, with %s", name, script.name)
		fleetEvents[name](script)
		s.advance(script.seconds(0, pickOne(s.rng, 3, 15, 60)), nil)
	}
	s.checkAndRepair()
}

// fleetEvents are what happens to a fleet. The script's group is the one that an event concerns.
var fleetEvents = map[string]func(simScript){
	"a change": func(s simScript) {
		s.set(pickOne(s.rng, "A", "B"), s.anyKind())
	},
	"two tries": func(s simScript) {
		s.set("A", s.anyKind())
		s.advance(s.seconds(0, 40), nil)
		s.set("A", s.anyKind())
	},
	"a temporary change": func(s simScript) {
		s.setTemporarily(pickOne(s.rng, "A", "B", "N0"), valueGood, s.seconds(2, 40))
		s.advance(s.seconds(0, 40), nil)
		s.set("A", s.anyKind())
	},
	"an undone change of the shared layer": func(s simScript) {
		before := s.layerAt("common", s.revision()).Values["C"]
		s.set("C", s.anyKind())
		s.advance(s.seconds(0, 2), nil)
		s.write("common", map[string]string{"C": before})
		s.set("A", s.anyKind())
	},
	"a change and a deployment": func(s simScript) {
		s.set("A", pickOne(s.rng, valueGood, valueGood, s.anyKind()))
		for range pickOne(s.rng, 1, 1, 3) {
			s.advance(s.seconds(0, 15), nil)
			s.deploy()
		}
	},
	"restarts during an outage": func(s simScript) {
		if s.outages > 0 {
			return
		}
		s.outages++
		s.outageEnd = s.now + time.Hour
		s.advance(5*time.Second, nil)
		s.set("B", valueGood)
		for range 1 + s.rng.IntN(3) {
			s.advance(s.seconds(5, 40), nil)
			s.restartAll(func() {})
		}
		s.outageEnd = s.now
	},
	"stop, change, start": func(s simScript) {
		s.restartAll(func() {
			s.set("A", pickOne(s.rng, s.anyKind(), valueCrash, valueKiller, valueInvalid))
			s.advance(s.seconds(0, 3), nil)
		})
	},
	"a kill switch": func(s simScript) {
		s.setNow(pickOne(s.rng, "A", "B", "C", "N1"), pickOne(s.rng, valueGood, valueGood, s.anyKind(), valueInvalid))
	},
	"a kill switch during a rollout": func(s simScript) {
		s.set(pickOne(s.rng, "A", "C"), s.anyKind())
		s.advance(s.seconds(0, 30), nil)
		s.setNow(pickOne(s.rng, "A", "B", "C"), valueGood)
	},
	"a kill switch during an outage": func(s simScript) {
		s.outages++
		s.outageEnd = max(s.outageEnd, s.now+s.seconds(20, 90))
		s.advance(s.seconds(0, 10), nil)
		s.setNow("N1", valueGood)
	},
	"an election": func(s simScript) {
		s.after(0, 20, func() { s.failLeader(s.seconds(1, 3)) })
	},
	"an hour passes": func(s simScript) {
		s.skipped += time.Hour + time.Minute
	},
}

// anyKind returns a kind of value that is good, or breaks all instances, one group or one version.
func (s simScript) anyKind() string {
	bad := pickOne(s.rng, valueSick, valueCrash)
	return pickOne(s.rng, valueGood, bad, bad+" for web", bad+" for workers", bad+" for v2")
}

// restartAll stops every instance, calls meanwhile, and starts as many on hosts without a cache.
func (s simScript) restartAll(meanwhile func()) {
	size := max(len(s.live()), 1)
	s.stopAll()
	meanwhile()
	for range size {
		s.join(s.simGroup, nil)
	}
}

// deploy replaces the instances, oldest first, with those of version 2. It starts each new one just
// after a stop, some time before it, or all in advance.
func (s simScript) deploy() {
	s.version = "v2"
	old, gap := s.live(), s.seconds(1, 8)
	lead := pickOne(s.rng, 0, 1, len(old))
	for i := range len(old) + lead {
		if i >= lead && !old[i-lead].hasEnded {
			s.end(old[i-lead], exitStopped, false)
		}
		if i < len(old) {
			s.join(s.simGroup, nil)
		}
		s.advance(gap, nil)
	}
}

// simulateTeams writes the shared layer and that of web at about the same time. Whichever value is
// bad must be rolled back, and a good one in the shared layer must pass everywhere.
func simulateTeams(s *simulation) {
	web := simScript{s, s.addGroup("web", "web", pickOne(s.rng, 1, 2, 3, 5), true, true)}
	s.addServices(pickOne(s.rng, 1, 2, 4), 2)
	s.healthy = pickOne(s.rng, simHealthy, 10*time.Second)
	s.isFlaky = s.rng.IntN(4) == 0
	if s.rng.IntN(3) == 0 {
		s.after(0, 25, func() { s.failLeader(time.Second) })
	}

	own := pickOne(s.rng, valueGood, valueSick, valueCrash, valueInvalid)
	shared := pickOne(s.rng, valueGood, valueGood, valueSick, valueCrash+" for web")
	s.after(0, 2, func() { s.set("A", own) })
	if s.rng.IntN(3) == 0 { // the team repeats its mistake
		s.after(3, 30, func() { s.set("A", own) })
	}
	s.advance(time.Second, nil)
	s.set("C", shared)
	written := s.revision()
	if shared == valueGood {
		web.wantSpared(written)
	}
	s.checkAndRepair()
}

// addServices starts groups that share only the layer common with web.
func (s *simulation) addServices(count, size int) {
	for i := range count {
		s.addGroup(fmt.Sprintf("api%d-", i), "api", size, true, true)
	}
	s.advance(simSetupTime, nil)
}

// wantSpared checks that -wait for a revision of C succeeds in the group, and that it stays stored.
func (s simScript) wantSpared(revision uint64) {
	outcome := changePending
	s.advance(5*time.Minute, func() bool {
		if s.leader != nil {
			outcome = s.leader.outcome(0, revision, 0)
		}
		return outcome != changePending && outcome != changeInconclusive
	})
	s.settle()
	s.want(outcome == changePassed, "the shared change passed, not "+string(outcome))
	s.want(s.lastWrite("common", "C").number == revision, "the shared change stored")
}

// checkInRate returns the check-ins per second until a change to a key has passed in the group.
func (s simScript) checkInRate(key string) float64 {
	start, before := s.now, s.checkIns
	s.set(key, valueGood)
	s.until("a pass", func() bool { return slices.Contains(s.leader.Good, s.revision()) })
	rate := float64(s.checkIns-before) / (s.now - start).Seconds()
	s.settle()
	return rate
}

// Schedules for TestRolloutSimulation in which a whole group keeps crashing, and their promises:
//
//   - A group whose instances keep crashing is listed, never as complete, and passes no -wait.
//   - No instance starts with an ordinary write of that time. It only tries one after a crash.
//   - A group is not down once an instance has a verdict, or if none has failed.

// A simOutage is what has really happened to a group that may be down.
type simOutage struct {
	isCrashing  bool          // the last instance has crashed, and none has stayed up or ended well since
	crashedAt   time.Duration // of the last such crash
	hasFailed   bool          // some instance has ever exited with a failure
	silentUntil time.Duration // the leader may count an instance that has gone without a word
}

// noteEnd takes in the end of an instance. isHeard reports whether the leader has been told.
func (s *simulation) noteEnd(in *simInstance, exit exitState, isHeard bool) {
	g := in.group
	g.hasFailed = g.hasFailed || exit == exitFailed
	hasStayedUp := func(other *simInstance) bool { return len(other.hasStayedUp) > 0 }
	switch {
	case !isHeard:
		g.silentUntil = s.now + instanceTimeout + time.Second
	case exit != exitFailed:
		g.isCrashing = false
	case !slices.ContainsFunc(g.live(), hasStayedUp) && s.now > g.silentUntil && len(g.passed) > 0:
		g.isCrashing = true
		g.crashedAt = s.now
	}
}

// checkDown checks how the leader lists a group, and what -wait would conclude about its last write.
func (s *simulation) checkDown(g *simGroup) {
	r := g.leader
	if r.IsDown && !g.hasFailed {
		s.violatef("%s is down, but no instance has failed", g.name)
	}
	if !g.isCrashing || s.now-g.crashedAt > groupMemory {
		return
	}
	if !r.isListed(false, false) || r.status.state == rolloutComplete || !r.isInOutage() {
		s.violatef("%s keeps crashing, but is %s (listed: %t)", g.name, r.status.state, r.isListed(false, false))
	}
	if s.now-g.crashedAt > crashMemory {
		return
	}
	revision := s.layerAt(g.layers[1].ns, s.revision()).revision()
	delivery := r.delivery(1, revision)
	isDelivered := delivery != nil && delivery.Outcome == changePassed
	hasPassed := r.outcome(1, revision, 0) == changePassed || isDelivered
	if hasPassed || !r.isListed(true, false) {
		s.violatef("%s keeps crashing, but -wait passes revision %d", g.name, revision)
	}
}

// simulateOutage takes away what every instance needs in order to start, while a process manager keeps
// restarting them.
func simulateOutage(sim *simulation) {
	rng := sim.rng
	isApp := rng.IntN(3) > 0
	s := simScript{sim, sim.addGroup("web", "web", 1+rng.IntN(4), isApp, isApp)}
	s.isUnprobed = rng.IntN(3) == 0
	s.advance(simSetupTime, nil)

	end := s.now + s.seconds(60, 300)
	pause := pickOne(rng, 1.0, 5, 30)
	for _, in := range s.live() {
		s.keepRunning(in, pause, func(in *simInstance) {
			if s.now < end {
				in.crashesAfter = time.Second / 2
			}
		})
	}
	if rng.IntN(2) == 0 {
		s.after(0, 50, func() { s.failLeader(time.Duration(1+rng.IntN(4)) * time.Second) })
	}
	s.until("an outage", func() bool { return s.isCrashing })

	var value string
	switch rng.IntN(4) {
	case 1:
		value = s.change(valueGood)
	case 2:
		value = s.change(pickOne(rng, valueSick, valueCrash))
	case 3:
		s.setNow("B", valueGood)
	}
	s.advance(end-s.now, nil)
	s.want(!s.direct[value], "no start with a write of the outage")

	s.settle()
	s.want(!s.leader.IsDown, "the end of the outage")
	s.checkAndRepair()
}

// Writes with -now in TestRolloutSimulation, and their promises:
//
//   - An overridden value that the application can run reaches every instance at its next check-in,
//     and stays until someone writes its key again.
//   - No change that the group has yet to pass travels with it.
//   - A group that limits the layer gets an ordinary rollout, and only one with a role refuses.
//     One that is down does not refuse while another is up.
//   - When -wait succeeds, every instance has stayed up with the value.

// A simOverride is a value that a successful write with -now has promised to a group.
type simOverride struct {
	ns, key, value string
	revision       uint64 // of the namespace, just after the write
	isAwaited      bool   // -wait has no verdict yet
}

// setNow is set with -now. The leader sometimes fails just after the write. After an error, the
// operator repeats the command.
func (s *simulation) setNow(key, kind string) {
	cmd := s.newValue(key, kind)
	var attempt func()
	attempt = func() {
		if !s.override(cmd) {
			s.after(1, 5, attempt)
		}
	}
	attempt()
}

// override is the model of a write with ?now, around the real planner. It returns false if the
// request should be repeated.
func (s *simulation) override(cmd *command) (isFinal bool) {
	if s.now < s.leaderSince+leaderWarmUp {
		return false
	}
	key, value := cmd.Changes[0].Key, *cmd.Changes[0].Value
	var states []overrideState
	for _, g := range s.groups {
		if layer := slices.Index(g.layers, reference{ns: cmd.NS}); layer >= 0 && g.leader != nil {
			states = append(states, g.leader.overrideState(layer))
		}
	}
	planner := newOverridePlanner(&s.db.view, cmd, nil, states)
	targets := map[*simGroup]overrideTarget{}
	for _, g := range s.groups {
		layer := slices.Index(g.layers, reference{ns: cmd.NS})
		if layer < 0 || g.leader == nil {
			continue
		}
		target, err := planner.plan(g.leader.overrideState(layer))
		if err != nil {
			s.notef("-now is refused: %v", err)
			s.checkRefusal(g, layer, key)
			return true
		}
		targets[g] = target
	}

	s.commit(cmd, byUser)
	if s.rng.IntN(8) == 0 {
		s.failLeader(time.Second)
		return false
	}
	s.commit(&command{Op: opNote, Note: &auditNote{Action: actionOverride, Subject: cmd.NS}}, byUser)
	isFinal = true
	for _, g := range s.groups {
		target, ok := targets[g]
		if !ok {
			continue
		}
		s.notef("-now reaches %s: %t", g.name, target.reach == reachNow)
		g.leader.override(target.reach, target.layer, s.revision(), g.leader.readFacts(&s.db.view), s.time(s.now))
		g.leader.saveErr = nil
		isStored := s.save(g) == nil
		isFinal = isFinal && isStored
		o := simOverride{ns: cmd.NS, key: key, value: value, revision: s.layerAt(cmd.NS, s.revision()).revision(), isAwaited: true}
		if isStored && !slices.Contains(g.limited, target.layer) {
			g.protected[s.lastWrite(cmd.NS, key).number] = true
		}
		if target.reach == reachUnpassed {
			g.rollbackDisabled[target.layer] = o.revision
		}
		if target.reach != reachNow {
			continue
		}
		s.checkReach(g, target.layer, value)
		g.passed[value], g.forced[value] = true, true
		g.overriddenAt = s.now
		if isStored {
			g.overrides = append(g.overrides, o)
		}
	}
	return isFinal
}

// checkRefusal checks that a group has the role and a reason to refuse a write to key.
func (s *simulation) checkRefusal(g *simGroup, layer int, key string) {
	ns := g.layers[layer].ns
	good := s.layerAt(ns, g.leader.baseline().goodRevision(layer)).Values
	others := withoutStrings(changedNames(good, s.layerAt(ns, s.revision()).Values), []string{key})
	if !g.isApp[layer] || slices.Contains(g.limited, layer) || len(others) == 0 {
		s.violatef("%s blocks a write with -now", g.name)
	}
	for _, other := range s.groups {
		takesOverride := other.layers[layer].ns == ns && !slices.Contains(other.limited, layer)
		isBesideOutage := takesOverride && g.leader.isInOutage()
		if isBesideOutage && slices.ContainsFunc(other.live(), s.isLongHealthy) {
			s.violatef("%s is down, and keeps a write with -now from %s", g.name, other.name)
		}
	}
}

// isLongHealthy reports whether the leader must know that an instance is healthy.
func (s *simulation) isLongHealthy(in *simInstance) bool {
	age := in.uptime() - time.Duration(in.status.Since)*time.Millisecond
	isHeard := in.cutOffUntil == 0 && age > crashMemory
	return in.verdict == healthOK && isHeard
}

// checkReach checks the settings that an override of value has just made good.
func (s *simulation) checkReach(g *simGroup, layer int, value string) {
	if slices.Contains(g.limited, layer) {
		s.violatef("-now reaches %s, which limits the layer", g.name)
	}
	good, _ := s.reader(g.instances[0])(g.leader.Good, g.leader.GoodAt)
	for _, other := range good.env() {
		if other != value && !g.passed[other] {
			s.violatef("%q travels to %s with %q", other, g.name, value)
		}
	}
}

// takeOverride is the model of supervisor.apply for an override.
func (s *simulation) takeOverride(in *simInstance, next layers) {
	for _, value := range next.env() {
		if !in.group.passed[value] {
			s.violatef("%s takes %q without a turn", in.name, value)
		}
	}
	in.isInTurn = false
	s.restartWith(in, next, "takes an override")
}

// checkOverridden checks that an instance, which has just heard from the leader, runs each promised
// value.
func (s *simulation) checkOverridden(in *simInstance) {
	g := in.group
	g.overrides = slices.DeleteFunc(g.overrides, func(o simOverride) bool { return s.lastWrite(o.ns, o.key).number > o.revision })
	for _, o := range g.overrides {
		// One that has missed the override and a whole rollout catches up in a turn.
		hasMissedIt := in.cutOffUntil != 0 && in.record.Override == 0
		if in.values[o.key] != o.value && !in.cannotRunForced && !hasMissedIt {
			s.violatef("%s runs %q instead of the override %q", in.name, in.values[o.key], o.value)
		}
	}
}

// checkDelivery checks what -wait concludes about each override.
func (s *simulation) checkDelivery(g *simGroup) {
	for i, o := range g.overrides {
		d := g.leader.delivery(slices.Index(g.layers, reference{ns: o.ns}), o.revision)
		if !o.isAwaited || d == nil || d.Outcome == changePending || s.lastWrite(o.ns, o.key).number > o.revision {
			continue
		}
		g.overrides[i].isAwaited = false
		if d.Outcome == changePassed {
			s.checkSilent(g, s.lastWrite(o.ns, o.key))
		}
		for _, in := range g.live() {
			if d.Outcome == changePassed && in.values != nil && in.cutOffUntil == 0 && !in.hasStayedUp[o.value] {
				s.violatef("%q is delivered, but %s has not stayed up with it", o.value, in.name)
			}
		}
		hasTrouble := func(in *simInstance) bool {
			hasEndedUnasked := in.hasEnded && in.next.Exit != exitStopped
			return in.cannotRunForced || hasEndedUnasked
		}
		if d.Outcome == changeFailed && !slices.ContainsFunc(g.instances, hasTrouble) && !s.hasPartition && !s.hasUnknownStop(g) {
			s.violatef("%q has failed, but every instance can run it: %s", o.value, d.Reason)
		}
	}
}

func (s *simulation) hasUnknownStop(g *simGroup) bool {
	return slices.ContainsFunc(g.instances, func(in *simInstance) bool { return in.isStopUnknown })
}
