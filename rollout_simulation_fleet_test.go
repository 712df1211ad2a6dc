// Schedules for TestRolloutSimulation that resemble a week of operations: two groups share their
// layers, values break only one group or version, and deployments go on in the meantime.

package main

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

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
