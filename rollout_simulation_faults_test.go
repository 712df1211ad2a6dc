// Schedules for TestRolloutSimulation in which a few changes meet a few faults of the leader, the
// store, the network and the hosts.

package main

import (
	"fmt"
	"slices"
	"time"
)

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
	case 9, 10: // overruled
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
