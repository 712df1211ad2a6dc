// This file tells an outage from a service that was stopped on purpose. A group is down from the
// crash of its last instance until one has a verdict or ends without a failure, or the leader forgets
// the group. A down group is listed, and raises an alert.
//
// For crashMemory after each crash, the leader also expects another start. The group then holds -wait,
// takes no write directly, and can refuse an override. Like rollout.go, this file does no I/O.

package main

import "time"

// crashMemory outlasts the usual pauses of a process manager between two starts.
const crashMemory = 2 * time.Minute

// An outageRecord is the part of a groupRecord that describes a group which is down.
type outageRecord struct {
	IsDown       bool   `json:"down,omitzero"`
	IsRestarting bool   `json:"restarting,omitzero"` // the last crash is within crashMemory
	Crashed      string `json:"crashed,omitzero"`    // the name of that instance
}

// noteOutage takes in the check-in of a member that update has just seen.
func (g *rolloutGroup) noteOutage(m *groupMember, hasFailed bool, now time.Time) {
	switch {
	case m.exit == exitCrashed && hasFailed:
		if g.find(isUp) == nil {
			g.outageRecord = outageRecord{IsDown: true, IsRestarting: true, Crashed: m.name}
			g.crashedAt = now
		}
	case m.exit != "":
		g.outageRecord = outageRecord{}
	case m.Health != healthTrying:
		m.hasStarted = true
		g.outageRecord = outageRecord{}
	}
}

// isUp reports whether a member has had a verdict, and is at most restarting with other settings.
func isUp(m *groupMember) bool { return m.exit == "" && m.hasStarted }

// expireCrash ends crashMemory. A new leader counts it from its own start.
func (g *rolloutGroup) expireCrash(now time.Time) {
	if now.Sub(g.crashedAt) > crashMemory {
		g.IsRestarting = false
	}
}

// isInOutage reports whether the group is down, or has failing probes and no healthy member.
func (g *rolloutGroup) isInOutage() bool {
	return g.IsDown || g.find(isFailing) != nil && g.find(isHealthy) == nil
}
