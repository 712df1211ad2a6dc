// Writes with -now in TestRolloutSimulation, and their promises:
//
//   - An overridden value that the application can run reaches every instance at its next check-in,
//     and stays until someone writes its key again.
//   - No change that the group has yet to pass travels with it.
//   - A group that limits the layer gets an ordinary rollout, and only one with a role refuses.
//     One that is down does not refuse while another is up.
//   - When -wait succeeds, every instance has stayed up with the value.

package main

import (
	"slices"
	"time"
)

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
			g.overruled[target.layer] = o.revision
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
		if in.values[o.key] != o.value && !in.cannotRunForced && !in.isDraining && !hasMissedIt {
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
		for _, in := range g.live() {
			if d.Outcome == changePassed && in.values != nil && in.cutOffUntil == 0 && !in.hasStayedUp[o.value] {
				s.violatef("%q is delivered, but %s has not stayed up with it", o.value, in.name)
			}
		}
		hasTrouble := func(in *simInstance) bool { return in.cannotRunForced || in.hasEnded && in.next.Exit != exitStopped }
		if d.Outcome == changeFailed && !slices.ContainsFunc(g.instances, hasTrouble) && !s.hasPartition && !s.hasUnknownStop(g) {
			s.violatef("%q has failed, but every instance can run it: %s", o.value, d.Reason)
		}
	}
}

func (s *simulation) hasUnknownStop(g *simGroup) bool {
	return slices.ContainsFunc(g.instances, func(in *simInstance) bool { return in.isStopUnknown })
}
