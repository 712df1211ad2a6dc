// This file tells the leader how an object of "confman sync -rolling" fares, in the terms of an
// instance of "confman run".

package main

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// syncProbation makes the leader's deadline twice the default one of a Deployment.
const syncProbation = 2 * defaultProgressDeadline / deadlineProbations

// restartGrace is how long a workload on trial may have no ready pod before sync reports it.
const restartGrace = 10 * time.Second

// publish reports the state of an object. See groupLink.publish for endsTurn.
func (s *syncer) publish(o *syncedObject, endsTurn bool) {
	o.watcher.publish(o.statusReports())
	if m := o.member; m != nil {
		m.status = s.memberStatus(o)
		if m.status.Health == healthOK && !o.isWithheld() {
			m.wasHealthy = true
		}
		m.link.publish(m.status, m.latest, endsTurn)
	}
}

// memberStatus returns what an object checks in with.
func (s *syncer) memberStatus(o *syncedObject) instanceStatus {
	m := o.member
	status := instanceStatus{
		Running: m.taken, Since: m.status.Since, TurnAt: m.status.TurnAt, WasFailing: m.status.WasFailing, Override: m.status.Override,
		IsObject:  true,
		Probation: syncProbation.Milliseconds(),
		ProbeOK:   true, // an orderly stop of sync says nothing about the pods
		Unprobed:  s.isUnchecked(o),
		Serving:   !slices.ContainsFunc(s.workloadsOf(o), (*syncedWorkload).isDown),
	}
	status.Health, status.Reason = s.healthOf(o)
	status.Undelivered = s.obstacleToOverride(o) != ""
	status.LacksPods = o.isForced && slices.ContainsFunc(s.workloadsOf(o), (*syncedWorkload).lacksPods)
	if o.isWithheld() && !o.isPending() {
		s.noteWithheld(o, &status)
	}
	if m.skipped != nil {
		status.Tried = m.skipped
		status.Outcome = trialInvalid
		status.Reason = "its pods rejected the change before a write with -now"
	}

	status.OnTrial = m.isTurn && !status.Running.is(m.passed)
	hasVerdict := status.Health != healthTrying || status.Tried != nil
	status.Forced = m.status.Forced && !hasVerdict
	if status.Health != m.status.Health {
		status.Since = m.uptime()
	}
	return status
}

// isUnchecked reports whether an object is next-start, or will be once its rollouts have ended.
func (s *syncer) isUnchecked(o *syncedObject) bool {
	if o.status.state == stateNextStart {
		return true
	}
	cannotTry := func(w *syncedWorkload) bool { return !w.canTry() }
	return o.isForced && slices.ContainsFunc(s.workloadsOf(o), cannotTry)
}

// isWithheld reports whether the object's latest settings are invalid, refused or rejected.
func (o *syncedObject) isWithheld() bool {
	return o.failures != nil || o.change.refused != "" || o.change.rejected != ""
}

// noteWithheld amends the status of an object that withholds its settings. The leader sees an
// instance that has failed with them, and has returned to the last good ones if there are any.
func (s *syncer) noteWithheld(o *syncedObject, status *instanceStatus) {
	m := o.member
	status.Reason = cmp.Or(o.change.refused, o.change.rejected)
	if o.failures != nil {
		status.Reason = reasonInvalid
	}
	if m.passed == nil || m.passed.is(m.taken) {
		status.Health = healthFailing // so that the settings do not pass
		status.Undelivered = true
		return
	}

	status.Running = m.passed
	status.Tried = m.taken
	status.FailedAt = status.TurnAt
	for _, failure := range o.failures {
		status.Details = append(status.Details, singleLine(failure, 200))
	}
	// After the rollback, sync forgets which data was rejected, so deleteRejected goes first.
	isConfirmed := o.change.verdict.isAtFault() && s.blockingPods(o) == nil
	switch {
	case o.failures != nil || o.change.refused != "":
		status.Outcome = trialInvalid
	case isConfirmed, status.Health == healthOK:
		status.Outcome = trialRejected
		status.Rejections = maxRetries + 1 // the old pods are healthy siblings, so it needs no second try
	case status.Health == healthTrying:
		status.Outcome = trialReturning
	default:
		status.Outcome = trialUnclear
	}
}

// healthOf returns how the workloads fare with the data that an object holds, and why they fail.
func (s *syncer) healthOf(o *syncedObject) (instanceHealth, string) {
	if s.isTrying(o) {
		return healthTrying, s.describeDown(o)
	}
	if obstacle := s.obstacleToOverride(o); obstacle != "" {
		return healthFailing, obstacle
	}
	if o.status.state == stateFailed && o.change.refused == "" {
		return healthFailing, o.status.reason
	}
	if w := s.unhealthyWorkload(o); w != nil {
		return healthFailing, w.String() + " has too few ready pods"
	}
	return healthOK, ""
}

// describeDown names a workload of an object that has been down for restartGrace, or returns "".
func (s *syncer) describeDown(o *syncedObject) string {
	for _, w := range s.workloadsOf(o) {
		if !w.downSince.IsZero() && time.Since(w.downSince) >= restartGrace {
			return w.String() + " has no ready pod"
		}
	}
	return ""
}

// isTrying reports whether it is too early for a verdict on the data that an object holds.
func (s *syncer) isTrying(o *syncedObject) bool {
	m := o.member
	switch {
	case o.isPending():
		return true
	case o.status.state == "": // no pass has reached the object, or its first settings are invalid
		return o.failures == nil
	case o.isForced && !o.isWithheld():
		isDelivered, obstacle := s.deliveryOf(o)
		return !isDelivered && obstacle == ""
	case o.status.state != stateStarting:
		return false
	case !m.passed.is(m.taken): // this includes the first rollout of a group
		return true
	}
	// Wait while pods recover from an earlier process's trial: a new change could not be undone.
	hasHadVerdict := m.status.Since != 0
	isBroken := func(w *syncedWorkload) bool { return !w.isWorking() }
	return !hasHadVerdict && slices.ContainsFunc(s.workloadsOf(o), isBroken)
}

// obstacleToOverride returns why the pods do not get the data of an override, or crash with it.
func (s *syncer) obstacleToOverride(o *syncedObject) string {
	isAccepted := !o.isPending() && !o.isWithheld()
	if !o.isForced || !isAccepted {
		return ""
	}
	_, obstacle := s.deliveryOf(o)
	return obstacle
}

// deliveryOf reports whether the started pods that sync can replace have stayed up with an object's
// latest data, ready or not. It also returns any obstacle to that, or to starting missing pods.
func (s *syncer) deliveryOf(o *syncedObject) (isDelivered bool, obstacle string) {
	var failure string
	if o.status.state == stateFailed {
		failure = o.status.reason
	}
	if !maps.Equal(o.stored.data, o.change.data) {
		return false, failure
	}

	isDelivered = true
	for _, w := range s.workloadsOf(o) {
		if w.isRestartable() && !w.applied[o].sameData(o.history.settled) {
			return false, failure
		}
		if crash := w.crashWith(o); crash != "" {
			return false, crash
		}
		hasStayedUp := s.hasStayedUp(w, o)
		isDelivered = isDelivered && hasStayedUp
		isUnfinished := !hasStayedUp || w.lacksPods()
		if isUnfinished && w.isOverdueWith(o) {
			obstacle = w.String() + " has too few pods that run the data, and has passed its deadline"
		}
	}
	return isDelivered, cmp.Or(o.member.evictRefusal, obstacle)
}

// isOverdueWith reports whether the rollout of an object's override has stalled for too long.
func (w *syncedWorkload) isOverdueWith(o *syncedObject) bool {
	stalled := time.Since(o.member.forcedAt)
	if w.trial != nil {
		stalled = min(stalled, time.Since(w.trial.progress.advanced))
	}
	return stalled > w.progressDeadline()+o.healthy
}

// crashWith describes a container that keeps crashing with an object's data, or returns "".
func (w *syncedWorkload) crashWith(o *syncedObject) string {
	for _, p := range w.pods {
		for _, c := range p.containers {
			if p.isCurrent(o) && c.keepsCrashing() {
				return p.describeFailure(c)
			}
		}
	}
	return ""
}

// hasStayedUp reports whether each started pod that a restart replaces has run an object's data for
// -healthy, and at least one has started. It ignores ready pods that read none of the changed keys.
func (s *syncer) hasStayedUp(w *syncedWorkload, o *syncedObject) bool {
	isUnproven := func(c *syncedContainer) bool { return !c.isUpFor(o.healthy) }
	for _, p := range w.pods {
		if !w.replaces(p) || p.isPending() {
			continue
		}
		servesOtherData := p.isStale(o) && p.isReady()
		if servesOtherData && !p.lacksValue(o) { // evict leaves it to the rolling update
			continue
		}
		if !p.isCurrent(o) || slices.ContainsFunc(p.containers, isUnproven) {
			return false
		}
	}
	isUntried := w.canTry() && w.countPending() == len(w.pods)
	return !isUntried && !s.isDraining(w, o)
}

// lacksPods reports whether a pod has yet to be created, or a required one has yet to start.
func (w *syncedWorkload) lacksPods() bool {
	if !w.canTry() {
		return false
	}
	desired, _, _ := w.podCounts()
	needsPending := w.countPending() > 0 && !w.isAvailable()
	return len(w.pods) < desired || needsPending
}

// workloadsOf returns the workloads that sync restarts, or would, for an object.
func (s *syncer) workloadsOf(o *syncedObject) []*syncedWorkload {
	return slices.DeleteFunc(slices.Clone(s.workloads), func(w *syncedWorkload) bool { return w.applied[o] == nil })
}

// unhealthyWorkload returns one of an object's workloads that lacks pods, or nil.
func (s *syncer) unhealthyWorkload(o *syncedObject) *syncedWorkload {
	for _, w := range s.workloadsOf(o) {
		if !w.isAvailable() {
			return w
		}
	}
	return nil
}

// isDown reports whether the workload should have pods, and none is ready.
func (w *syncedWorkload) isDown() bool {
	desired, _, available := w.podCounts()
	isReportedDown := desired > 0 && available == 0 // the status trails the pods
	return isReportedDown && !slices.ContainsFunc(w.pods, (*syncedPod).isReady)
}
