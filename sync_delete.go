// This file holds the two reasons for which "confman sync -rolling" deletes a pod: it lacks a write
// with -now, or it blocks a StatefulSet with rejected data. Otherwise only the controllers replace
// pods.

package main

import (
	"context"
	"slices"
	"time"
)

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
