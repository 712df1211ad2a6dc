// This file implements "confman sync -rolling": each object checks in with the leader as a group of
// one. It takes only the settings that the leader gives it, so the leader's rules for a rollback
// and for -now apply unchanged. sync_health.go derives an instance's status from its pods.

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"
)

// A syncMember is what the goroutine of follow knows of an object's group.
type syncMember struct {
	link   *groupLink
	status instanceStatus // the status that was last published

	latest  revisions // the newest settings on the server
	taken   revisions // the settings that the object has been given
	isTurn  bool      // the object got taken in a turn
	skipped revisions // a turn that it has refused; see repeatsRejection

	// wasHealthy reports that the object has been healthy with taken. The leader may then have made
	// taken good, and an override can arrive before the response that reports it.
	wasHealthy bool

	// isCatchingUp reports that taken was already good when the object got it. If the object
	// rejects that, no rollback follows, so it lags until the next change.
	isCatchingUp bool

	// The last good settings, which the object returns to after a failure.
	passed     revisions // their revisions; nil if the group has passed nothing
	goodLayers layers    // their values; nil if this process has not had them
	goodData   kubeData  // their rendered data; nil if it may not work

	// The last override.
	forcedAt     time.Time
	isResumed    bool   // the override is older than this process
	hasCrashed   bool   // the override keeps a value that a restore has removed
	evictRefusal string // why Kubernetes did not delete a pod in the last pass
}

// uptime returns a time for instanceStatus, in which 0 means never.
func (m *syncMember) uptime() int64 { return max(time.Since(m.link.started).Milliseconds(), 1) }

// A grantReader is what the goroutine of feed knows of an object's group. It reads settings, so
// that follow never waits for Confman.
type grantReader struct {
	object   *syncedObject
	link     *groupLink
	stored   instance // only holds the latest settings
	override uint64   // the last override that was passed to follow
}

// An objectGrant is a response of the leader, with the settings that it tells an object to take.
type objectGrant struct {
	leaderResponse
	object     *syncedObject
	settings   labelledLayers // none if the object keeps what it has
	isOverride bool
	latest     revisions
}

// newGrantReader makes an object a group member. It must have its latest settings and its watcher.
func newGrantReader(o *syncedObject, kubeNamespace string) *grantReader {
	command := o.object.String() + "@" + kubeNamespace
	o.watcher.id = rollingIDPrefix + groupPrefix(command, o.refs) + rand.Text()
	r := &grantReader{object: o, link: newGroupLink(o.watcher, command, time.Now())}
	r.link.next.Name = o.watcher.name
	r.stored.namespaces = o.refs
	r.stored.latest = slices.Clone(o.latest)
	o.member = &syncMember{link: r.link, taken: r.latest()}
	o.member.status.Health = healthTrying
	return r
}

func (r *grantReader) latest() revisions { return r.stored.labelled(r.stored.latest).label }

func (r *grantReader) read(want revisions, at uint64) (labelledLayers, error) {
	ls, err := r.stored.layersAt(r.object.watcher.client, want, at, anyReplica)
	return labelledLayers{ls, want}, err
}

// join makes the object start with its group's last good settings, if those exist and are valid.
func (r *grantReader) join(ctx context.Context) error {
	record, err := r.link.join(ctx)
	if err != nil {
		return err
	}
	r.object.member.passed = record.Former
	if record.Good == nil {
		return nil
	}
	good, err := r.read(record.Good, record.GoodAt)
	if isTransient(err) {
		return err
	}
	if err == nil && r.object.startWithGood(good, record) {
		r.override = record.Override
	}
	return nil
}

// startWithGood replaces an object's initial settings with good, and reports whether good is valid.
func (o *syncedObject) startWithGood(good labelledLayers, record groupView) bool {
	data, err := o.render(good.layers)
	if err != nil {
		return false
	}
	m := o.member
	o.latest = good.layers
	m.taken = good.label
	m.passed = good.label
	m.goodLayers = slices.Clone(good.layers)
	m.goodData = data

	if record.Override != 0 { // an earlier process may not have delivered it
		o.force(record.Override)
		m.isResumed = true
		m.goodData = nil // if the pods crash with it, they return to what they have
	}
	return true
}

// force marks the settings that an object has been given as those of an override.
func (o *syncedObject) force(override uint64) {
	m := o.member
	o.isForced = true
	m.isTurn = false
	m.isResumed = false
	m.forcedAt = time.Now()
	m.status.Forced = true
	m.status.Override = override
}

// start checks in until leave is called on the link.
func (r *grantReader) start(ctx context.Context) {
	m := r.object.member
	m.status.Running = m.taken
	r.link.publish(m.status, r.latest(), false)
	r.link.start(ctx)
}

// receive records a change, which the object gets only in its turn.
func (r *grantReader) receive(change layerChange) {
	r.stored.latest[change.index] = change.layer
	nudge(r.link.wake)
	close(change.done)
}

// next takes the leader's response, and reads the settings that it calls for. After an error, the
// grant is still valid, and the next check-in tries again.
func (r *grantReader) next() (objectGrant, error) {
	grant := objectGrant{object: r.object, latest: r.latest()}
	response := r.link.takeResponse()
	switch {
	case response == nil || response.Rebuilding:
		return grant, nil
	case response.err != nil:
		return grant, errors.New(checkInFailure(response.err))
	}
	grant.leaderResponse = *response

	record := response.Record
	isOverride := record.Override != 0 && record.Override != r.override
	var settings labelledLayers
	var err error
	switch {
	case isOverride:
		settings, err = r.read(record.Good, record.GoodAt)
	case response.Turn:
		settings, err = r.read(record.Target, record.TargetAt)
	}
	if err != nil {
		return grant, fmt.Errorf("cannot read the settings that are being rolled out: %w", err)
	}
	if isOverride {
		r.override = record.Override
	}
	grant.settings = settings
	grant.isOverride = isOverride
	return grant, nil
}

// take acts on a grant.
func (s *syncer) take(grant objectGrant) {
	o := grant.object
	m := o.member
	m.latest = grant.latest
	isUndecided := func(w *syncedWorkload) bool { return w.isUndecidedOn(o) }
	mayRestore := m.status.Undelivered && slices.ContainsFunc(s.workloadsOf(o), isUndecided)
	if !mayRestore { // after a crash in one workload, another may yet need the earlier data
		o.notePassed(grant.Record.Good)
	}
	switch {
	case grant.settings.layers == nil:
	case grant.isOverride:
		if m.wasHealthy {
			o.notePassed(m.taken)
		}
		s.give(o, grant.settings)
		o.force(grant.Record.Override)
		m.hasCrashed = o.keepsRejectedValue()
		s.withdrawTurns(o)
	case grant.turnAt != m.status.TurnAt: // an override has overtaken the check-in
	case m.status.Forced || s.awaitsOverride(o, grant.settings.label):
	case grant.Record.repeatsRejection():
		m.skipped = grant.settings.label
	default:
		o.notePassed(grant.Record.Good)
		s.prepareTrials(o)
		s.give(o, grant.settings)
		o.isForced = false
		m.isTurn = true
		m.isCatchingUp = grant.Record.Good.is(m.taken)
	}
	s.publish(o, grant.Turn)
}

// notePassed makes the object's data its fallback, once that data is good and has had a verdict.
func (o *syncedObject) notePassed(good revisions) {
	m := o.member
	if good.is(m.taken) && !o.isWithheld() && m.status.Health != healthTrying {
		m.passed = m.taken
		m.goodLayers = slices.Clone(o.latest)
		m.goodData = o.data
	}
}

// keepsRejectedValue reports whether the latest settings have a value that a restore has removed.
func (o *syncedObject) keepsRejectedValue() bool {
	data, err := o.render(o.latest)
	if err != nil || o.change.rejected == "" {
		return false
	}
	isKept := func(key string) bool { return data[key] == o.change.data[key] }
	return slices.ContainsFunc(changedNames(o.data, o.change.data), isKept)
}

// withdrawTurns returns the other objects of an object's workloads to their last good settings, or
// every pod that an override replaces would get their changes too. The leader offers those turns
// again.
func (s *syncer) withdrawTurns(o *syncedObject) {
	for _, w := range s.workloadsOf(o) {
		for other := range w.applied {
			m := other.member
			if other == o || m.goodLayers == nil {
				continue
			}
			isUnproven := m.status.OnTrial && !m.wasHealthy
			hasRepaired := m.status.WasFailing && w.isAvailable()
			if !isUnproven || hasRepaired {
				continue
			}

			s.give(other, labelledLayers{m.goodLayers, m.passed})
			m.isTurn = false
			s.publish(other, false)
		}
	}
}

// awaitsOverride reports whether a turn must wait, because it would reach every pod that a workload
// of the object is starting for an override. A write that is newer than the override may be the
// repair, so its turn waits only for the override's verdict.
func (s *syncer) awaitsOverride(o *syncedObject, turn revisions) bool {
	for _, w := range s.workloadsOf(o) {
		for other := range w.applied {
			status := other.member.status
			if status.Forced { // the override has no verdict yet
				return true
			}
			if w.isStartingFor(other) && slices.Max(turn) < status.Override {
				return true
			}
		}
	}
	return false
}

// isStartingFor reports whether the workload's pods may yet become ready with an object's override.
func (w *syncedWorkload) isStartingFor(o *syncedObject) bool {
	isTryingOverride := o.isForced && w.isUndecidedOn(o)
	if !isTryingOverride {
		return false
	}
	return !w.isAvailable() && !w.isOverdueWith(o)
}

// isUndecidedOn reports whether the workload has neither passed nor failed with an object's data.
func (w *syncedWorkload) isUndecidedOn(o *syncedObject) bool {
	return w.trial.has(o) && w.trial.failure == ""
}

// prepareTrials ensures that a failed turn can restore data, even if the open trial began while the
// workload was unhealthy. If that trial covers only good settings, the turn gets a new trial. Pods
// that are still starting for an override are presumed healthy; see syncer.reapply.
func (s *syncer) prepareTrials(o *syncedObject) {
	for _, w := range s.workloadsOf(o) {
		if w.trial == nil {
			continue
		}
		isGood := true
		isStarting := false
		for tried := range w.trial.changes {
			holdsChange := !tried.member.passed.is(tried.member.taken) && !tried.isWithheld()
			isGood = isGood && !holdsChange
			isStarting = isStarting || w.isStartingFor(tried)
		}
		switch {
		case isStarting:
			w.trial.wasWorking = true
			w.trial.isRepair = false
		case isGood:
			w.trial.isRepair = true
		}
	}
}

// give makes settings the latest of an object.
func (s *syncer) give(o *syncedObject, settings labelledLayers) {
	m := o.member
	for i, l := range settings.layers {
		if settings.label[i] != m.taken[i] {
			o.receive(i, l)
		}
	}
	m.taken = settings.label
	m.skipped = nil
	m.wasHealthy = false
	m.isCatchingUp = false
	m.status.WasFailing = m.status.Health == healthFailing
	m.status.TurnAt = max(m.uptime(), m.status.TurnAt+1)

	// The turns of several objects come a little apart, but must restart a workload only once.
	o.due = time.Now().Add(syncQuietPeriod)
	for _, other := range s.objects {
		if other.isPending() {
			other.due = o.due
		}
	}
}

// repeatsRejection reports whether an override has restarted the rollout of a rejected change. That
// would cost "confman run" one instance, but an object gives its data to every pod that starts.
func (r groupView) repeatsRejection() bool {
	for i, revision := range r.Target {
		if revision != r.Good.at(i) && revision != r.Failure.Rejected.at(i) {
			return false
		}
	}
	return r.Override != 0 && !r.Target.is(r.Good)
}

// endOverride returns an object to ordinary rollouts, once an override has reached all its pods. If
// an earlier process delivered the override, pending pods do not delay this.
func (s *syncer) endOverride(o *syncedObject) {
	isOnTrial := slices.ContainsFunc(s.workloads, func(w *syncedWorkload) bool { return w.trial.has(o) })
	if isOnTrial || o.isPending() {
		return
	}
	isDelivered, _ := s.deliveryOf(o)
	wasDelivered := o.member.isResumed && !o.isWithheld() && !s.hasStalePods(o)
	if isDelivered || wasDelivered {
		o.isForced = false
	}
}

// hasStalePods reports whether a pod that a restart would replace lacks an object's data.
func (s *syncer) hasStalePods(o *syncedObject) bool {
	for _, w := range s.workloadsOf(o) {
		if slices.ContainsFunc(w.pods, func(p *syncedPod) bool { return w.replaces(p) && p.isStale(o) }) {
			return true
		}
	}
	return false
}

// "confman sync -rolling" deletes a pod for one of two reasons: it lacks a write with -now, or it
// blocks a StatefulSet with rejected data. Otherwise only the controllers replace pods.

// evict deletes the pods that lack the data of an override, because a rolling update waits for each
// new pod to become ready.
func (p *syncPass) evict(ctx context.Context, o *syncedObject) {
	o.member.evictRefusal = ""
	if o.isPending() || o.isWithheld() {
		return
	}
	for _, w := range p.workloadsOf(o) {
		if !w.applied[o].sameData(o.history.settled) { // its restart must first open the trial
			continue
		}
		for _, pod := range w.pods {
			isOutdated := w.replaces(pod) && pod.isStale(o)
			isUrgent := pod.lacksValue(o) && !w.keepsReadyPods(o)
			mayStay := pod.isReady() && !isUrgent
			if !isOutdated || mayStay {
				continue
			}
			if err := p.kube.deletePod(ctx, pod.Metadata); err != nil {
				o.member.evictRefusal = p.noteDeleteError(ctx, o, err)
				return
			}
			p.log.printf("%s: deleted pod/%s, for a write with -now", o.object, pod.Metadata.Name)
		}
	}
}

// keepsReadyPods reports whether an override leaves the ready pods of a workload to its rolling
// update.
func (w *syncedWorkload) keepsReadyPods(o *syncedObject) bool {
	mayHoldQuorum := w.kind == kubeStatefulSet
	mayCrash := o.member.hasCrashed || o.member.isResumed // an earlier process may have seen one
	if mayHoldQuorum || mayCrash {
		return true
	}
	for other := range w.applied {
		if other.member.status.OnTrial { // every new pod would get that unproven change too
			return true
		}
	}
	return false
}

// noteDeleteError adds the failure to delete a pod to an object's status. It returns the reason if
// Kubernetes has refused.
func (p *syncPass) noteDeleteError(ctx context.Context, o *syncedObject, err error) (refusal string) {
	status := p.statusAfter(ctx, err, syncStatus{state: stateStarting})
	if status.state == stateFailed {
		status.reason = `the Role of sync needs "delete" on pods: ` + status.reason
	}
	o.status = status.worst(o.status)
	return status.reason
}

// deleteRejected deletes the pods that keep a StatefulSet from returning to an object's restored
// data. That happens once, because their replacements cannot read the rejected data.
//
// A restore alone does not show that the change is bad, and the pod may be a database that is
// merely slow. So a pod is deleted only if it has failed, or certainly has data that is at fault.
func (p *syncPass) deleteRejected(ctx context.Context, o *syncedObject) {
	for _, pod := range p.blockingPods(o) {
		w := pod.owner
		isReverted := w.applied[o].sameData(o.history.settled) && w.isObserved()
		hasBadData := o.change.verdict == verdictAtFault && !pod.mayHave(o)
		hasFailed := w.failedContainer(pod) != nil && !pod.wasStartingWithin(w.progressDeadline())
		isStuck := hasBadData || hasFailed
		if !isReverted || !isStuck {
			continue
		}
		if err := p.kube.deletePod(ctx, pod.Metadata); err != nil {
			p.noteDeleteError(ctx, o, err)
			return
		}
		p.log.printf("%s: deleted pod/%s, which is unready with the rejected data", o.object, pod.Metadata.Name)
	}
}

// blockingPods returns the pods of an object's workloads for which isBlockedBy is true.
func (s *syncer) blockingPods(o *syncedObject) (pods []*syncedPod) {
	for _, w := range s.workloadsOf(o) {
		for _, p := range w.pods {
			if w.isBlockedBy(p, o) {
				pods = append(pods, p)
			}
		}
	}
	return pods
}

// isBlockedBy reports whether a pod of a StatefulSet runs unready with data that an object with
// -rolling has rejected. By default, the controller never replaces such a pod.
func (w *syncedWorkload) isBlockedBy(p *syncedPod, o *syncedObject) bool {
	isRestored := o.member != nil && o.change.rejected != ""
	if !isRestored || w.kind != kubeStatefulSet {
		return false
	}
	isAwaited := w.replaces(p) && !p.isReady()
	if !isAwaited {
		return false
	}
	return slices.ContainsFunc(p.keptData(o, 0), func(period *dataPeriod) bool { return period.holds(o.change.data) })
}

// keepsRejectedData is isBlockedBy for any object.
func (w *syncedWorkload) keepsRejectedData(p *syncedPod) bool {
	for o := range w.applied {
		if w.isBlockedBy(p, o) {
			return true
		}
	}
	return false
}

// wasStartingWithin reports whether a container has recently been in the time that its startup
// probe allows it. If that runs out, the kubelet restarts it.
func (p *syncedPod) wasStartingWithin(d time.Duration) bool {
	return slices.ContainsFunc(p.containers, func(c *syncedContainer) bool {
		return time.Since(c.startingAt) < d && !c.keepsCrashing()
	})
}

// isBeforeStartupProbe reports whether a container with such a probe still waits for an init
// container. Nothing limits that time, so only a person can tell whether the pod is slow or stuck.
func (p *syncedPod) isBeforeStartupProbe() bool {
	return slices.ContainsFunc(p.containers, func(c *syncedContainer) bool { return c.spec.StartupProbe != nil && !c.hasStarted() })
}
