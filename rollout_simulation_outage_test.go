// Schedules for TestRolloutSimulation in which a whole group keeps crashing, and their promises:
//
//   - A group whose instances keep crashing is listed, never as complete, and passes no -wait.
//   - No instance starts with an ordinary write of that time. It only tries one after a crash.
//   - A group is not down once an instance has a verdict, or if none has failed.

package main

import (
	"slices"
	"time"
)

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
		g.silentUntil = s.now + memberTimeout + time.Second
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
	if !r.isListed(false, false) || r.state == rolloutComplete || !r.isInOutage() {
		s.violatef("%s keeps crashing, but is %s (listed: %t)", g.name, r.state, r.isListed(false, false))
	}
	if s.now-g.crashedAt > crashMemory {
		return
	}
	revision := s.layerAt(g.layers[1].ns, s.revision()).revision()
	delivery := r.delivery(1, revision)
	hasPassed := r.outcome(1, revision, 0) == changePassed || delivery != nil && delivery.Outcome == changePassed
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
