// Tests of the former members for which -wait waits. TestRolloutDecisions plays them.

package main

import (
	"fmt"
	"strings"
	"time"
)

// start adds members that check in before they have chosen their settings, as a new instance does.
func (r *rig) start(names string) {
	r.play(names, func(m *rigMember, _ int64) { m.Running = nil })
	r.play(names, func(m *rigMember, _ int64) { m.Running = r.Good })
	r.pass(names)
}

func (r *rig) reconnect(names string) {
	r.play(names, func(m *rigMember, _ int64) { m.isSilent = false })
}

// finish gives the target to the members that check in, and lets the leader give up on the others.
func (r *rig) finish() {
	for _, m := range r.played {
		if !m.isSilent {
			m.Running = r.Target
		}
	}
	r.run(instanceTimeout + time.Second)
}

// wantSilent checks which former members keep a revision from passing. Each unnamed one is a "?".
func (r *rig) wantSilent(revision uint64, want string) {
	r.t.Helper()
	r.endSave(r.groupRecord, nil, r.now)
	s := r.silent(0, revision)
	got := strings.Join(s.names, "") + strings.Repeat("?", s.count-len(s.names))
	r.check(got == want, fmt.Sprintf("%q silent, not %q", want, got))
	outcome := changePassed
	if want != "" {
		outcome = changeInconclusive
	}
	r.check(r.outcome(0, revision, 0) == outcome, string(outcome))
}

// silenceTest returns a test in which events follow the write of revision 2 to the members a, b and c.
// want is as for wantSilent. Whatever the events, the next write must pass.
func silenceTest(name, want string, events func(*rig)) decisionTest {
	return decisionTest{"-wait " + name, "abc", func(r *rig) {
		r.change()
		events(r)
		r.finish()
		r.wantSilent(2, want)
		r.change()
		r.finish()
		r.wantSilent(3, "")
	}}
}

// crowdOut starts and stops so many members that the leader forgets the names of earlier ones.
func (r *rig) crowdOut() {
	for range maxDeparted + 1 {
		name := string(rune(0x100 + len(r.played)))
		r.start(name)
		r.leave(name, exitStopped)
	}
}

var silenceTests = []decisionTest{
	silenceTest("waits for a silent member", "b", func(r *rig) { r.leave("b", "") }),
	silenceTest("ignores a scale-down", "", func(r *rig) { r.leave("b", exitStopped) }),
	silenceTest("ignores a crash", "", func(r *rig) { r.leave("b", exitFailed) }),
	silenceTest("ignores a member that has passed", "", func(r *rig) {
		r.complete("a")
		r.leave("a", "")
	}),
	silenceTest("waits for a member that started after the write", "d", func(r *rig) {
		r.start("d")
		r.leave("d", "")
	}),
	silenceTest("waits for a member that fell silent while it caught up", "d", func(r *rig) {
		r.start("d")
		r.complete("abc")
		r.run(time.Second)
		r.take("d")
		r.leave("d", "")
	}),
	{"-wait waits for a member that fell silent as it returned to a change which it had yet to pass", "ab", func(r *rig) {
		r.change()
		r.play("b", func(m *rigMember, _ int64) {
			m.Running = r.Target
			m.Health = healthTrying
			m.Tried = revisions{3}
		})
		r.leave("b", "")
		r.finish()
		r.wantSilent(2, "b")
	}},
	silenceTest("ends when the member returns", "", func(r *rig) {
		r.leave("b", "")
		r.finish()
		r.reconnect("b")
	}),
	silenceTest("ends after an hour", "", func(r *rig) {
		r.leave("b", "")
		r.finish()
		r.run(groupMemory)
	}),
	{"-wait ignores a member that was killed just before the write", "abc", func(r *rig) {
		r.leave("b", "")
		r.change()
		r.start("de")
		r.check(r.Awaited == headcount{Revision: 2, Size: 4}, "a new leader to expect all but b")
		r.finish()
		r.wantSilent(2, "")
	}},
	{"-wait ignores a member that has the change, and lacks a later one", "abc", func(r *rig) {
		r.change()
		r.leave("b", "")
		r.finish()
		r.wantSilent(1, "")
	}},
	{"-wait waits for a member that lacks an override", "ab", func(r *rig) {
		r.write(storeFacts{})
		r.override(reachNow, 0, 2, r.store, r.now)
		r.leave("b", "")
		r.finish()
		r.check(r.delivery(0, 2).Outcome == changePending, "no delivery")
		r.start("c")
		r.check(r.delivery(0, 2).Outcome == changePassed, "a delivery")
	}},

	// Replacements.
	silenceTest("accepts a replacement", "", func(r *rig) {
		r.leave("b", "")
		r.start("d")
	}),
	silenceTest("accepts a replacement for each of a series", "", func(r *rig) {
		r.leave("b", "")
		r.start("d")
		r.leave("d", "")
		r.start("e")
	}),
	silenceTest("accepts a replacement that was cut off for a time", "", func(r *rig) {
		r.leave("b", "")
		r.start("d")
		r.leave("d", "")
		r.finish()
		r.reconnect("d")
	}),
	silenceTest("needs a replacement for each member", "bc", func(r *rig) {
		r.leave("bc", "")
		r.start("d")
	}),
	silenceTest("does not count an earlier scale-up", "b", func(r *rig) {
		r.start("d")
		r.leave("b", "")
	}),
	silenceTest("does not count the replacement of a stopped member", "b", func(r *rig) {
		r.leave("c", exitStopped)
		r.leave("b", "")
		r.start("d")
	}),
	silenceTest("does not count the replacement of a killed member", "b", func(r *rig) {
		r.leave("b", "")
		r.finish()
		r.leave("c", "")
		r.start("d")
		r.wantSilent(2, "b") // while c is still a member
	}),
	silenceTest("does not count a replacement that has just stopped", "b", func(r *rig) {
		r.leave("b", "")
		r.start("d")
		r.finish()
		r.member("d").setExit(exitStopped)
		r.send("d")
		r.wantSilent(2, "b") // before the next decision
		r.leave("d", exitStopped)
	}),
	{"-wait needs no replacement for a member that stopped before the write", "abc", func(r *rig) {
		r.leave("c", exitStopped)
		r.change()
		r.leave("b", "")
		r.start("d")
		r.finish()
		r.wantSilent(2, "")
	}},
	silenceTest("outlasts many restarts", "?", func(r *rig) {
		r.leave("b", "")
		r.finish()
		r.leave("c", exitStopped)
		r.start("d")
		r.crowdOut()
		r.check(len(r.departed) == maxDeparted, "a bounded memory")
	}),
	silenceTest("accepts a replacement after many restarts", "", func(r *rig) {
		r.leave("b", "")
		r.finish()
		r.crowdOut()
		r.start("d")
	}),

	// A new leader.
	silenceTest("survives an election", "", func(r *rig) { r.changeLeader() }),
	silenceTest("ignores a scale-down before an election", "", func(r *rig) {
		r.leave("b", exitStopped)
		r.changeLeader()
	}),
	silenceTest("waits for a member that misses an election", "?", func(r *rig) {
		r.leave("b", "")
		r.changeLeader()
	}),
	silenceTest("keeps waiting after later elections", "?", func(r *rig) {
		r.leave("b", "")
		for range 2 {
			r.finish()
			r.changeLeader()
		}
	}),
	silenceTest("does not count the replacement of a member that stopped before an election", "?", func(r *rig) {
		r.leave("c", exitStopped)
		r.leave("b", "")
		r.changeLeader()
		r.start("d")
	}),
	silenceTest("does not count it if it also started before the election", "?", func(r *rig) {
		r.leave("b", "")
		r.leave("c", exitStopped)
		r.start("d")
		r.changeLeader()
	}),
	silenceTest("ends when the member reaches the new leader", "", func(r *rig) {
		r.leave("b", "")
		r.leave("c", exitStopped)
		r.finish()
		r.changeLeader()
		r.finish()
		r.reconnect("b")
	}),
	silenceTest("ends an hour after the election", "", func(r *rig) {
		r.leave("b", "")
		r.changeLeader()
		r.finish()
		r.run(groupMemory)
	}),
	silenceTest("accepts a replacement before an election", "", func(r *rig) {
		r.leave("b", "")
		r.start("d")
		r.changeLeader()
	}),
	silenceTest("accepts a replacement after an election", "", func(r *rig) {
		r.leave("b", "")
		r.changeLeader()
		r.start("d")
	}),

	// Saves.
	{"a start needs no save after a rollout has passed or failed", "ab", func(r *rig) {
		r.endSave(r.groupRecord, nil, r.now)
		r.play("c", func(m *rigMember, _ int64) { m.Running = nil })
		r.check(!r.needsSave() && r.Awaited == headcount{}, "no save")
		r.change()
		r.giveUp("a", trialInvalid, healthOK)
		r.endSave(r.groupRecord, nil, r.now)
		r.start("d")
		r.check(!r.needsSave(), "no save")
	}},
	{"turns do not wait for the count of members to be stored", "abc", func(r *rig) {
		r.change()
		r.endSave(r.groupRecord, nil, r.now)
		r.leave("c", exitStopped)
		record, _ := r.beginSave(r.now)
		r.check(record != nil && record.Awaited.Size == 2 && r.isStored(), "a save in the background")
		r.endSave(*record, errNoSpace, r.now)
		r.run(time.Second)
		r.want("canary in-progress: waiting* waiting")
		r.check(r.needsSave(), "another attempt")
	}},
}
