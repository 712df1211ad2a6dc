// Tests of groups that are down, and of the event about a rejected change that stays stored.

package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// changeBesideBystander begins the rollout of revision 3, which b gets without a turn. b has been
// failing since before its turn for revision 2.
func (r *rig) changeBesideBystander() {
	r.ail("b")
	r.change()
	r.complete("a")
	r.run(ownFaultPeriod)
	r.take("b")
	r.ail("b")
	r.member("b").OnTrial = false
	r.change()
	r.relabel("b")
}

// outageTests are played like decisionTests.
var outageTests = []decisionTest{
	{"a group is down from the crash of its last instance until one has a verdict", "ab", func(r *rig) {
		r.leave("a", exitFailed)
		r.want("settled complete: passed")
		r.leave("b", exitFailed)
		r.want("settled paused:", "b has crashed")
		r.check(r.status.cause == causeDown && !r.isDormant(), "the cause down")
		r.join("c")
		r.want("settled paused: excluded")
		r.check(r.find(isFailing) == nil, "no failing probe yet")
		r.setHealth("c", healthFailing)
		r.check(!r.IsDown && r.isInOutage(), "an outage of the probes")
		r.pass("c")
		r.check(r.status.state == rolloutComplete && !r.isInOutage(), "no outage")
	}},
	{"instances that are starting keep no group up, and one that is restarting does", "ab", func(r *rig) {
		r.setHealth("a", healthTrying)
		r.leave("b", exitFailed)
		r.check(!r.IsDown, "no outage")
		r.join("c")
		r.leave("a", exitFailed)
		r.check(r.IsDown, "an outage")
	}},
	{"an exit with 0 or a stop ends an outage", "a", func(r *rig) {
		r.leave("a", exitFailed)
		r.leave("b", exitCrashed)
		r.want("settled complete:")
		r.leave("c", exitFailed)
		r.leave("d", exitStopped)
		r.want("settled complete:")
	}},
	{"a group that has passed nothing is down from its second crash", "", func(r *rig) {
		r.leave("a", exitFailed)
		r.run(2 * crashMemory)
		r.check(!r.IsDown, "no outage")
		r.leave("b", exitFailed)
		r.check(r.IsDown, "an outage")
	}},
	{"instances that keep crashing after their verdict must outlive that", "a", func(r *rig) {
		r.leave("a", exitFailed)
		for i, name := range []string{"b", "c", "d"} {
			r.pass(name)
			r.run(20 * time.Second)
			r.check(r.IsDown == (i > 0), "an outage once a second one has crashed")
			r.leave(name, exitFailed)
			r.changeLeader()
		}
		r.pass("e")
		r.run(40 * time.Second)
		r.want("settled complete: passed")
	}},
	{"a failing probe just before the crash does not shorten that", "a", func(r *rig) {
		r.leave("a", exitFailed)
		r.pass("b")
		r.run(20 * time.Second)
		r.setHealth("b", healthFailing)
		r.leave("b", exitFailed)
		r.pass("c")
		r.run(20 * time.Second)
		r.check(r.IsDown, "an outage")
	}},
	{"instances that keep crashing at different times take the group down", "ab", func(r *rig) {
		names := strings.Split("abcdefg", "")
		for i, name := range names[2:] {
			r.leave(names[i], exitFailed)
			r.pass(name)
			r.run(5 * time.Second)
		}
		r.check(r.IsDown, "an outage")
	}},
	{"instances that crash once, together, are no loop", "", func(r *rig) {
		r.pass("ab")
		r.run(20 * time.Second)
		r.leave("ab", exitFailed)
		r.pass("c")
		r.check(!r.IsDown, "no outage")
	}},
	{"one that keeps crashing beside a healthy one does not, and costs no write", "ab", func(r *rig) {
		r.leave("b", exitFailed)
		for _, name := range []string{"c", "d", "e"} {
			r.pass(name)
			r.run(5 * time.Second)
			r.play(name, func(m *rigMember, _ int64) { m.setExit(exitFailed) })
			r.send(name)
			r.check(!r.IsDown && r.transition().outageRecord == outageRecord{}, "no outage")
			r.leave(name, exitFailed)
		}
	}},
	{"a failing member that has not tried a change does not clear it", "ab", func(r *rig) {
		r.changeBesideBystander()
		r.take("a")
		r.giveUp("a", trialUnclear, healthFailing)
		r.want("canary paused: needsRetry excluded")
		r.check(r.outcome(0, 3, 0) == changePending, "a rollback when -wait expires")
	}},
	{"a failing member that has not tried a change does not count against it", "ab", func(r *rig) {
		r.changeBesideBystander()
		r.ail("a")
		r.take("a")
		r.ail("a")
		r.want("canary paused: needsRetry excluded")
		r.check(r.outcome(0, 3, 0) == changeInconclusive, "no reason for a rollback")
	}},
	{"the crash of the last instance, which was failing before its turn, is no loss", "a", func(r *rig) {
		r.ail("a")
		r.change()
		r.take("a")
		r.leave("a", exitFailed)
		r.check(r.Losses == 0 && r.status.cause == causeDown, "no loss")
	}},
	{"if others remain, it pauses the rollout, and never counts against the change", "abc", func(r *rig) {
		r.ail("abc")
		r.change()
		r.take("a")
		r.leave("a", exitFailed)
		r.want("lost paused: waiting waiting")
		r.ail("d")
		r.take("d")
		r.leave("d", exitFailed)
		r.want("lost paused: waiting waiting")
		r.check(r.FirstFailed == nil && r.outcome(0, 2, 0) == changeInconclusive, "no reason for a rollback")
		r.leave("b", exitFailed)
		r.leave("c", exitFailed)
		r.check(r.status.cause == causeDown, "the cause down")
	}},
	{"the end of the outage ends that pause, and the next loss is the first", "abc", func(r *rig) {
		r.ail("abc")
		r.change()
		r.take("a")
		r.leave("a", exitFailed)
		r.pass("bc")
		r.want("canary in-progress: waiting* waiting")
		r.take("b")
		r.leave("b", exitFailed)
		r.want("lost paused: waiting")
	}},
	{"a correction ends that pause, and another write does not", "ab", func(r *rig) {
		r.ail("ab")
		r.change()
		r.take("a")
		r.leave("a", exitFailed)
		r.change()
		r.want("lost paused: waiting")
		r.write(storeFacts{corrects: true})
		r.run(quietPeriod)
		r.want("canary in-progress: waiting*")
	}},
	{"after the loss of a healthy instance, only a correction of the first failed change does", "ab", func(r *rig) {
		r.change()
		r.take("a")
		r.leave("a", exitFailed)
		r.change()
		r.write(storeFacts{corrects: true})
		r.run(quietPeriod)
		r.want("lost paused: waiting")
	}},
	{"a failing instance is lost if it disappears, which the change may have caused", "a", func(r *rig) {
		r.ail("a")
		r.change()
		r.take("a")
		r.leave("a", "")
		r.run(instanceTimeout)
		r.check(r.Losses == 1, "a loss")
	}},
	{"it is not lost once it has failed beside a healthy one", "ab", func(r *rig) {
		r.ail("ab")
		r.change()
		r.take("a")
		r.giveUp("a", trialUnclear, healthFailing)
		r.pass("b")
		r.run(ownFaultPeriod + time.Second)
		r.leave("a", "")
		r.run(2 * instanceTimeout)
		r.check(r.Losses == 0, "no loss")
	}},
	{"an outage lasts while a failing instance tries a change, and returns from it", "a", func(r *rig) {
		r.ail("a")
		r.change()
		r.take("a")
		r.check(r.isInOutage(), "an outage")
		r.giveUp("a", trialReturning, healthTrying)
		r.check(r.isInOutage(), "an outage during the return")
		r.play("a", func(m *rigMember, _ int64) { m.Serving = true })
		r.check(!r.isInOutage(), "none for an object with a ready pod")
	}},
	{"an outage lasts until an instance passes with an override", "a", func(r *rig) {
		r.ail("a")
		r.play("ab", restartForced) // b is new
		r.check(r.isInOutage(), "an outage during the restart")
		r.pass("a")
		r.check(!r.isInOutage(), "none after it has passed")
	}},
	{"an override that restarts a healthy instance and a failing one is no outage", "ab", func(r *rig) {
		r.ail("a")
		r.play("ab", restartForced)
		r.check(!r.isInOutage(), "no outage during the restart")
		r.ail("b")
		r.check(r.isInOutage(), "an outage once both have failed")
	}},
	{"an outage outlasts a leader, and ends after an hour of silence", "a", func(r *rig) {
		r.leave("a", exitFailed)
		r.changeLeader()
		r.run(crashMemory - time.Second)
		r.check(r.isListed(true, false) && r.outcome(0, 1, 0) == changeInconclusive, "-wait held")
		r.run(2 * time.Second)
		r.check(!r.isListed(true, false) && r.isListed(false, false), "only -wait released")
		r.run(groupMemory - crashMemory - time.Minute)
		r.want("settled paused:")
		r.run(2 * time.Minute)
		r.check(!r.IsDown && !r.isListed(false, false), "the group forgotten")
	}},
	{"a group takes no write directly until its crashes have ended", "a", func(r *rig) {
		r.leave("a", exitFailed)
		r.change()
		r.check(r.admit() && r.Good.is(revisions{1}) && r.startsWithGood(), "a start with revision 1")
		r.check(r.outcome(0, 2, 0) == changeInconclusive, "no reason for a rollback")
		r.run(crashMemory)
		r.check(!r.startsWithGood() && r.admit() && r.Good == nil, "a start with the write")
		r.check(r.IsDown, "the outage to last")
	}},
	{"an override is not the cause of an outage that precedes it", "a", func(r *rig) {
		r.leave("a", exitFailed)
		r.write(storeFacts{})
		r.override(reachNow, 0, 2, r.store, r.now)
		r.leave("b", exitFailed)
		r.check(r.status.cause == causeDown && r.beforeRefusal() == nil, "the cause down")
		r.check(r.delivery(0, 2).Outcome == changePending, "-wait held")
		r.pass("c")
		r.check(r.delivery(0, 2).Outcome == changePassed, "a delivery")
	}},
	{"an override is not the cause once an instance has stayed up with it", "a", func(r *rig) {
		r.write(storeFacts{})
		r.override(reachNow, 0, 2, r.store, r.now)
		r.relabel("a")
		r.leave("a", exitFailed)
		r.leave("b", exitFailed)
		r.check(r.status.cause == causeDown && r.beforeRefusal() == nil, "the cause down")
	}},
	{"an override that has taken the group down is still the cause after the next one", "a", func(r *rig) {
		r.write(storeFacts{})
		r.override(reachNow, 0, 2, r.store, r.now)
		r.play("a", func(m *rigMember, _ int64) { m.Running, m.Health = r.Good, healthTrying })
		r.leave("a", exitFailed)
		r.want("settled failed:", "a went down")
		r.write(storeFacts{})
		r.override(reachNow, 0, 3, r.store, r.now)
		r.leave("b", exitFailed)
		r.want("settled failed:", "b went down")
	}},

	{"a rejected change is noticed once it has stayed stored, and again only after a fix", "a", func(r *rig) {
		for range 2 {
			r.write(storeFacts{corrects: true, amends: true})
			r.run(quietPeriod)
			r.giveUp("a", trialInvalid, healthOK)
			r.check(!r.needsNotice(r.now), "no notice yet")
			r.run(noticeDelay)
			r.check(r.needsNotice(r.now), "a notice")
			r.IsFirstFailedNoticed = true
			r.changeLeader()
			r.run(leaderWarmUp)
			r.check(!r.needsNotice(r.now) && !r.needsNotice(r.now.Add(noticeDelay)), "one notice")
		}
	}},
	{"a loss is not noticed", "ab", func(r *rig) {
		r.change()
		r.take("a")
		r.leave("a", exitFailed)
		r.check(!r.needsNotice(r.now) && !r.needsNotice(r.now.Add(noticeDelay)), "no notice")
	}},
}

// exit sends the last check-in of the instance, and makes p its successor.
func (p *playedInstance) exit(exit exitState) {
	p.tb.Helper()
	p.in.setExit(exit)
	if _, err := p.checkIn(); err != nil {
		p.tb.Fatal(err)
	}
	p.in.ID += "a"
	p.in.setExit("")
	p.in.instanceStatus = instanceStatus{Running: p.record.Good, Health: healthTrying}
}

// wantRolloutMetrics waits until confman_rollouts has the given values.
func (n *node) wantRolloutMetrics(t *testing.T, paused, down int) {
	t.Helper()
	eventually(t, waitTimeout, func() error {
		metrics := string(n.request(t, "GET", "/metrics", "").body)
		for state, want := range map[string]int{"paused": paused, "down": down} {
			if line := fmt.Sprintf("confman_rollouts{state=%q} %d\n", state, want); !strings.Contains(metrics, line) {
				return fmt.Errorf("the metrics lack %q", line)
			}
		}
		return nil
	})
}

// TestOutageIsReported checks the list, the metrics and the CLI during both kinds of outage.
func TestOutageIsReported(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).leader()
	n.put(t, "shop", "A", "1")
	s := newShell(t, adminKey, n)
	p := playInstance(t, n, n.addKey(t, "shop", "app", "shop"), "shop")

	p.in.Health = healthFailing // without a reason
	p.until(func(groupView) bool { return true })
	n.wantRolloutMetrics(t, 0, 1)
	if g := n.rollouts(t, adminKey, "").Items[0]; !g.Outage || g.FailingReason == "" {
		t.Errorf("got %+v, want an outage with a reason", g)
	}
	p.pass(p.record.Good)
	n.wantRolloutMetrics(t, 0, 0)

	p.exit(exitFailed)
	n.wantRolloutMetrics(t, 0, 1)
	s.wantExit(0, "", "status", "node@web1")
	s.wantExit(1, "", "set shop A=2 -wait 1s -rollback", "node@web1")
	s.wantExit(1, "", "set shop A=2 -now -wait 1s", "node@web1")
	if got := n.get(t, "shop", "A").Value; got != "2" {
		t.Errorf("A = %s; the outage has caused a rollback", got)
	}

	s.mustRun("key", "rm", "shop")
	n.wantRolloutMetrics(t, 0, 0)
	if list := n.rollouts(t, adminKey, ""); len(list.Items)+len(list.LockedOut) > 0 {
		t.Errorf("got %+v, want a retired service to be silent", list)
	}
}

// TestFailedExitIsReported checks which exits of a real application take its group down.
func TestFailedExitIsReported(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.waitForWarmUp(t)
	for code, isDown := range map[int]bool{0: false, 3: true} {
		ns := fmt.Sprint("exits-with-", code)
		n.put(t, ns, "A", "1")
		for range 2 {
			newShell(t, adminKey, n).run("", "run", "-rolling", ns, "--", "sh", "-c", fmt.Sprint("exit ", code))
		}
		eventually(t, waitTimeout, func() error {
			items := n.rollouts(t, adminKey, "namespace="+ns).Items
			isExpected := len(items) == 0
			if isDown {
				isExpected = len(items) == 1 && items[0].Cause == causeDown
			}
			if !isExpected {
				return fmt.Errorf("after an exit with %d, got %+v", code, items)
			}
			return nil
		})
	}
}

// failureEvents returns the rollout.fail events about a layer.
func (n *node) failureEvents(t *testing.T, ns string) []eventDoc {
	t.Helper()
	return slices.DeleteFunc(n.auditLog(t, ""), func(e eventDoc) bool { return e.Action != actionRolloutFail || e.Key != ns })
}

// TestRejectionIsLogged checks which rejected changes get an event.
func TestRejectionIsLogged(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.leader()
	grants := map[string]string{
		"rolled-back": `{"role":"app","namespaces":["rolled-back","own"]}`,
		"only-reads":  `{"role":"reader","namespaces":["only-reads","own"]}`,
		"shared":      `{"role":"app","namespaces":["own"],"reads":["shared"]}`,
	}
	n.put(t, "own", "B", "1")
	var p *playedInstance
	for _, ns := range []string{"rolled-back", "only-reads", "shared"} { // the last one is the latest to be due
		n.put(t, ns, "A", "1")
		p = playInstance(t, n, c.putAPIKey(ns, grants[ns]), ns, "own")
		n.put(t, ns, "A", "bad")
		p.reject(p.latest())
	}
	eventually(t, waitTimeout, func() error {
		p.checkIn()
		if len(n.failureEvents(t, "shared")) == 0 {
			return fmt.Errorf("got no event")
		}
		return nil
	})

	for layer, want := range map[string]bool{"shared": true, "own": false} {
		reader := newShell(t, n.addKey(t, "reads-"+layer, "reader", layer), n)
		if out := reader.wantExit(0, "", "log * -json"); strings.Contains(out, actionRolloutFail) != want {
			t.Errorf("a reader of %s got %s, want the event: %t", layer, out, want)
		}
	}

	// Neither a further failure nor another leader repeats it.
	n.put(t, "own", "B", "2")
	p.reject(p.latest())
	n.stop()
	c.start()
	p.until(func(groupView) bool { return true })
	events := n.failureEvents(t, "shared")
	if e := events[0]; len(events) != 1 || e.Namespace != "" || e.Actor != "shared" || !strings.Contains(e.Comment, "it is sick") {
		t.Errorf("got %+v, want one event with the reason", events)
	}
	if others := slices.Concat(n.failureEvents(t, "rolled-back"), n.failureEvents(t, "only-reads")); len(others) > 0 {
		t.Errorf("got %+v, want no event", others)
	}
}

// restartForced makes an instance report that it is starting with an override.
func restartForced(m *rigMember, now int64) {
	m.TurnAt = now
	m.WasFailing = m.Health == healthFailing
	m.Forced = true
	m.Health = healthTrying
}
