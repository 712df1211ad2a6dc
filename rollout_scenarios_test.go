// Scenarios for TestRolloutSimulation. Each brings about a situation that random schedules reach too
// rarely, or in which a rule only makes a rollout faster. The simulation's invariants apply too.

package main

import (
	"cmp"
	"slices"
	"time"
)

// A simScript plays a scenario in the group web.
type simScript struct {
	*simulation
	*simGroup
}

func (s simScript) want(ok bool, what string) {
	if !ok && s.errs == nil {
		s.violatef("want %s; the rollout is %s: %s", what, s.leader.state, s.leader.reason)
	}
}

func (s simScript) until(what string, done func() bool) {
	s.advance(time.Minute, done)
	s.want(done(), what)
}

func (s simScript) stored(key string) string { return s.layerAt("web", s.revision()).Values[key] }

// change writes A, and returns the value.
func (s simScript) change(kind string) string {
	s.set("A", kind)
	return s.stored("A")
}

// exposed counts the instances that have run a value.
func (s simScript) exposed(value string) int {
	return len(slices.DeleteFunc(slices.Clone(s.instances), func(in *simInstance) bool { return in.firstRan[value] == 0 }))
}

// nextTurn waits until an instance has just taken its turn.
func (s simScript) nextTurn() (next *simInstance) {
	s.advance(simTick, nil)
	s.until("a turn", func() bool {
		for _, in := range s.live() {
			if in.status.OnTrial && in.appAt == s.now {
				next = in
			}
		}
		return next != nil
	})
	return cmp.Or(next, s.instances[0]) // the scenario has failed, but must not panic
}

// wantPassed checks that, once things are calm, the group has passed a value of A that is still stored.
func (s simScript) wantPassed(value string) {
	s.settle()
	s.want(s.stored("A") == value && s.leader.Good.is(s.leader.facts.latest), value+" stored and passed")
}

func (s simScript) wantState(state rolloutState) {
	s.settle()
	s.want(s.leader.state == state, string(state))
}

func (s simScript) failLeader() { s.leaderSince, s.leader = s.now+time.Second, nil }

func (s simScript) stopAll() {
	for _, in := range s.live() {
		s.end(in, exitStopped, false)
	}
}

// breakAlone breaks an instance for long enough to rule out an outage.
func (s simScript) breakAlone(in *simInstance) {
	in.isBroken = true
	s.advance(2*ownFaultPeriod, nil)
}

var simScenarios = []struct {
	name  string
	size  int
	isApp bool
	play  func(simScript)
}{
	// An instance.
	{"probation lasts until the group has passed", 5, true, func(s simScript) {
		s.change(valueSlow)
		s.wantPassed("good A")
		s.want(len(s.live()) == 5, "no instance to exit")
	}},
	{"an instance on trial is a witness too", 2, false, func(s simScript) {
		value, first := s.change(valueGood), s.nextTurn()
		second := s.nextTurn()
		second.failsIf = func() bool { return second.values["A"] == value }
		s.wantState(rolloutFailed)
		s.want(first.status.Rejections == 0 && second.status.Rejections == 1, "no second attempt")
	}},
	{"after a pass, failures must be consecutive", 9, true, func(s simScript) {
		value, first := s.change(valueGood), s.nextTurn()
		first.failsIf = func() bool { return first.probes > probeStreak && first.probes%2 == 0 }
		s.wantPassed(value)
		s.want(first.status.Rejections+first.status.Recoveries == 0 && first.appAt == first.firstRan[value], "no return")
	}},
	{"an outage that spares some instances", 4, true, func(s simScript) {
		value, first := s.change(valueGood), s.nextTurn()
		first.failsIf = func() bool { return first.appAt == first.firstRan[value] }
		s.instances[(slices.Index(s.instances, first)+1)%4].failsIf = first.failsIf
		s.wantPassed(value)
	}},
	{"an outage before the turn of a single instance", 1, true, func(s simScript) {
		only := s.instances[0]
		only.failsIf = func() bool { return only.status.Tried == nil && only.status.Rejections == 0 }
		s.advance(5*time.Second, nil)
		s.wantPassed(s.change(valueGood))
	}},
	{"an instance that the change does not affect", 4, false, func(s simScript) {
		s.set("HIDDEN", valueSick)
		s.wantPassed("good A")
		s.want(!slices.ContainsFunc(s.instances, func(in *simInstance) bool { return in.status.TurnAt != 0 }), "no turn")
	}},

	// The queue.
	{"a healthy instance goes first", 4, true, func(s simScript) {
		s.breakAlone(s.instances[0])
		value := s.change(valueSick)
		s.wantPassed("good A")
		s.want(s.instances[0].firstRan[value] == 0, "the broken instance left alone")
	}},
	{"a broken instance holds up nobody", 4, true, func(s simScript) {
		s.breakAlone(s.instances[1])
		s.wantPassed(s.change(valueGood))
	}},
	{"failing instances take a repair at once", 8, true, func(s simScript) {
		for _, in := range s.instances {
			in.failsIf = func() bool { return in.values["A"] == "good A" }
		}
		s.advance(5*time.Second, nil)
		value := s.change(valueGood)
		s.until("a second turn", func() bool { return s.exposed(value) > 1 })
		s.advance(3*time.Second, nil)
		s.want(s.exposed(value) == 8, "every instance repaired")
	}},
	{"an instance that cannot run what the others have passed", 4, true, func(s simScript) {
		picky := s.instances[0]
		picky.cutOffUntil, picky.failsIf = s.now+30*time.Second, func() bool { return picky.values["A"] != "good A" }
		s.advance(memberOverdue, nil)
		value := s.change(valueGood)
		s.advance(30*time.Second, nil)
		s.wantState(rolloutFailed)
		s.set("B", valueGood)
		s.wantPassed(value)
		s.want(s.stored("B") != "good B", "the next change kept")
	}},
	{"no turn while an instance on trial is silent", 9, false, func(s simScript) {
		value, first := s.change(valueGood), s.nextTurn()
		s.nextTurn()
		first.cutOffUntil = s.now + memberTimeout - time.Second
		s.advance(memberOverdue+time.Second, nil)
		exposed := s.exposed(value)
		s.advance(4*time.Second, nil)
		s.want(s.exposed(value) == exposed, "no further turn")
		s.wantPassed(value)
	}},

	// Stops and losses.
	{"a stop hands the turn back", 4, false, func(s simScript) {
		value, first := s.change(valueGood), s.nextTurn()
		s.advance(time.Second, nil)
		late := first.next
		s.end(first, exitStopped, false)
		s.advance(time.Second, nil)
		s.leader.checkIn(late, s.isApp, s.revision(), s.time(s.now))
		s.wantPassed(value)
	}},
	{"a second stop halts the rollout", 4, false, func(s simScript) {
		value := s.change(valueGood)
		s.end(s.nextTurn(), exitStopped, false)
		s.end(s.nextTurn(), exitStopped, false)
		s.wantState(rolloutPaused)
		s.want(s.exposed(value) == 2, "no third turn")
	}},
	{"stops do not count once an instance has passed", 5, false, func(s simScript) {
		value := s.change(valueGood)
		s.nextTurn()
		s.end(s.nextTurn(), exitStopped, false)
		s.end(s.nextTurn(), exitStopped, false)
		s.wantPassed(value)
	}},
	{"the loss of the last instance halts the rollout", 2, false, func(s simScript) {
		s.change(valueGood)
		s.nextTurn()
		s.end(s.nextTurn(), "", false)
		s.wantState(rolloutPaused)
	}},
	{"a lost instance returns", 4, false, func(s simScript) {
		s.hasPartition = true
		value := s.change(valueGood)
		s.nextTurn().cutOffUntil = s.now + memberTimeout + 5*time.Second
		s.until("a pause", func() bool { return s.leader.state == rolloutPaused })
		s.wantPassed(value)
	}},
	{"after a loss, a corrected value goes to another instance", 4, false, func(s simScript) {
		s.change(valueKiller)
		s.wantState(rolloutPaused)
		s.wantPassed(s.change(valueGood))
	}},

	// New instances.
	{"a new version needs the change", 3, false, func(s simScript) {
		value := s.change(valueGood)
		s.end(s.nextTurn(), "", false)
		s.wantState(rolloutPaused)
		next := s.join(s.simGroup, nil)
		next.failsIf = func() bool { return next.values["A"] != value }
		s.advance(4*time.Second, nil)
		next.cutOffUntil = s.now + 5*time.Second // so that it cannot get a turn
		s.wantPassed(value)
		s.want(next.hasGuessed, "a start with the latest settings")
	}},
	{"a failed guess proves nothing", 3, true, func(s simScript) {
		value := s.change(valueGood)
		next := s.join(s.simGroup, nil)
		next.cutOffUntil, next.failsIf = s.now+9*time.Second, func() bool { return true }
		s.until("a guess", func() bool { return next.hasGuessed && !next.isGuessing })
		s.want(next.status.Tried == nil, "no failure reported")
		s.end(next, exitStopped, false)
		s.wantPassed(value)
	}},
	{"stop, change, start", 2, false, func(s simScript) {
		s.stopAll()
		value := s.change(valueGood)
		s.want(s.join(s.simGroup, nil).values["A"] == value, "a start with the change")
	}},
	{"an empty group remembers a failure", 2, false, func(s simScript) {
		s.change(valueSick)
		s.wantState(rolloutFailed)
		s.stopAll()
		s.set("B", valueGood)
		s.want(s.join(s.simGroup, nil).values["A"] == "good A", "a start with the last good settings")
	}},

	{"a group that has died does not fail a later change", 1, false, func(s simScript) {
		s.change(valueKiller)
		killer := s.revision()
		s.wantState(rolloutFailed)
		s.set("B", valueGood)
		s.wantState(rolloutFailed)
		s.want(s.leader.outcome(1, killer, 0) == changeFailed && s.leader.outcome(1, s.revision(), 0) == changePartial, "only the first failed")
	}},

	// Later writes.
	{"a correction replaces the rollout", 4, false, func(s simScript) {
		typo := s.change(valueGood)
		s.nextTurn()
		s.wantPassed(s.change(valueGood))
		s.want(s.exposed(typo) == 1, "the first value on one instance")
	}},
	{"an undo replaces the rollout immediately", 4, false, func(s simScript) {
		s.change(valueGood)
		s.nextTurn()
		s.write("web", map[string]string{"A": "good A"}, false)
		s.advance(simTick, nil)
		s.want(s.leader.Target[1] == s.revision(), "the undo as the target")
	}},
	{"the same instance tries a later revision", 4, false, func(s simScript) {
		s.change(valueSick)
		first := s.nextTurn()
		s.wantState(rolloutFailed)
		s.set("B", valueGood)
		s.want(s.nextTurn() == first, "the same instance")
	}},
	{"steady writes do not prevent a rollback", 4, true, func(s simScript) {
		s.change(valueSick)
		for range 20 {
			s.set("N0", valueGood)
			s.advance(2500*time.Millisecond, nil)
		}
		s.want(s.stored("A") == "good A", "a rollback")
	}},

	// A new leader.
	{"a new leader listens before it admits an instance", 3, false, func(s simScript) {
		s.change(valueSick)
		s.wantState(rolloutFailed)
		s.failLeader()
		for _, in := range s.instances {
			in.cutOffUntil = s.leaderSince + time.Second
		}
		next := s.join(s.simGroup, nil)
		s.until("a start", func() bool { return next.values != nil })
		s.want(next.values["A"] == "good A", "a start with the last good settings")
	}},
	{"a new leader waits for every member", 4, false, func(s simScript) {
		value, first := s.change(valueGood), s.nextTurn()
		s.advance(time.Second, nil)
		s.failLeader()
		first.cutOffUntil = s.leaderSince + 7*time.Second
		s.advance(7*time.Second, nil)
		s.want(s.leader.state == rolloutInProgress, "no verdict")
		s.wantPassed(value)
	}},
}
