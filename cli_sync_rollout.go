// This file holds one pass of "confman sync": it writes the object, restarts the workloads that use
// it through their own rolling update, and judges the new pods.
//
// Progress is stored in an annotation of each workload, so a pass can stop anywhere and a new
// process resumes it. VERSION identifies the object's data:
//
//	absent           record VERSION; restart only if the data has just changed
//	VERSION          nothing to do, even if someone has reverted the template
//	VERSION rolling  record VERSION once the rollout is complete and has stayed healthy
//	anything else    set "VERSION rolling", and VERSION in the pod template
//
// Only the data that a failed rollout restores is kept in memory.

package main

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	ownerAnnotation = "confman/owner" // names the service account that may write an object
	rollingSuffix   = " rolling"

	// defaultProgressDeadline applies to the kinds of workload that have no such field.
	defaultProgressDeadline = 10 * time.Minute
)

// versionAnnotation returns the name of the annotation that workloads carry for this object.
func (spec syncSpec) versionAnnotation() string {
	return spec.object.kind + ".confman/" + spec.object.name
}

// version identifies the object's data. The same data has the same version, so a rollback leads
// back to the pods that are still running. The UID is the key, so that someone who may read only
// workloads cannot test guesses of a secret.
func (o kubeObject) version() string {
	if !o.exists() {
		return "none"
	}
	mac := hmac.New(sha256.New, []byte(o.metadata.UID))
	for _, key := range slices.Sorted(maps.Keys(o.data)) {
		fmt.Fprintf(mac, "%q%q", key, o.data[key])
	}
	return fmt.Sprintf("%x", mac.Sum(nil)[:16])
}

// A workloadRollout is what sync remembers about a workload from a change to the end of its rollout.
type workloadRollout struct {
	fallback   kubeData  // what the workload was healthy with; nil if it was not, or that is unknown
	unmarked   bool      // its pod template had no version then
	rolledBack bool      // the data has returned to fallback
	began      time.Time // when the template last changed
	stable     time.Time // since when the rollout is complete, with no restart; zero if it is not
	restarts   int       // of all new containers
}

func (s *syncer) rolloutOf(w kubeWorkload) *workloadRollout {
	if s.rollouts[w.Metadata.UID] == nil {
		s.rollouts[w.Metadata.UID] = &workloadRollout{began: time.Now()}
	}
	return s.rollouts[w.Metadata.UID]
}

// reconcile makes the object hold s.data, and moves each workload one step towards it. rolling
// reports whether any workload has further to go.
func (s *syncer) reconcile(ctx context.Context) (status syncStatus, rolling bool, err error) {
	object, err := s.kube.getObject(ctx, s.object)
	if err != nil {
		return status, false, err
	}
	if object.exists() && object.metadata.Annotations[ownerAnnotation] != s.kube.account {
		reason := fmt.Sprintf("not owned by sync; to replace its data, run: kubectl -n %s annotate --overwrite %s %s=%s",
			s.kube.namespace, s.object, ownerAnnotation, s.kube.account)
		return syncStatus{stateFailed, reason}, false, nil
	}
	changed := !maps.Equal(object.data, s.data)
	if changed {
		if object, err = s.write(ctx, object); err != nil {
			return status, false, err
		}
		if !maps.Equal(object.data, s.data) {
			return syncStatus{stateFailed, "an admission webhook changes the data; exempt this object from it"}, false, nil
		}
	}
	if s.noRestart {
		return syncStatus{state: stateNextStart}, false, nil
	}
	workloads, err := s.kube.workloadsUsing(ctx, s.object)
	if err != nil {
		return status, false, err
	}

	// Without any workload, as for an Ingress certificate, the change is in effect.
	status.state = stateRunning
	if workloads != nil && !slices.ContainsFunc(workloads, kubeWorkload.isRestartable) {
		status.state = stateNextStart
	}
	unfinished := map[string]bool{}
	for _, w := range workloads {
		if !w.isRestartable() {
			continue
		}
		own, ownErr := s.advanceWorkload(ctx, w, object, changed)
		err = cmp.Or(err, ownErr) // the other workloads continue
		unfinished[w.Metadata.UID] = own.state != stateRunning || ownErr != nil
		rolling = rolling || own.state != stateRunning
		if own.state != stateRunning && status.state != stateFailed {
			status = own
		}
	}
	maps.DeleteFunc(s.rollouts, func(uid string, _ *workloadRollout) bool { return !unfinished[uid] })

	if !maps.Equal(object.data, s.data) { // a rollout has failed, and pods must stop reading its data
		return s.reconcile(ctx)
	}
	return status, rolling, err
}

// write gives the object s.data, and returns the result.
func (s *syncer) write(ctx context.Context, old kubeObject) (object kubeObject, err error) {
	if !s.noRestart {
		if err := s.prepareWorkloads(ctx, old); err != nil {
			return object, err
		}
	}
	verb := "updated"
	if old.exists() {
		object, err = s.kube.replaceData(ctx, s.object, old, s.data)
	} else {
		verb = "created"
		object, err = s.kube.createObject(ctx, s.object, kubeFields{ownerAnnotation: s.kube.account}, s.data)
	}
	if err != nil {
		return object, err
	}
	s.warn("%s (%s)", verb, truncate(strings.Join(changedNames(old.data, s.data), ", "), 200))
	return object, nil
}

// prepareWorkloads notes what the workloads run with, before the object changes. A workload that
// has no version yet gets the old one, so that it is restarted even if this process dies first.
func (s *syncer) prepareWorkloads(ctx context.Context, old kubeObject) error {
	workloads, err := s.kube.workloadsUsing(ctx, s.object)
	if err != nil {
		return err
	}
	key := s.versionAnnotation()
	for _, w := range workloads {
		recorded := w.Metadata.Annotations[key]
		if !w.isRestartable() || recorded != "" && recorded != old.version() {
			continue
		}
		if recorded == "" {
			if err := s.kube.annotate(ctx, w, key, old.version(), nil); err != nil {
				return err
			}
		}
		delete(s.rollouts, w.Metadata.UID)
		if w.isHealthy() {
			r := s.rolloutOf(w)
			r.fallback, r.unmarked = old.data, w.Spec.Template.Metadata.Annotations[key] == ""
		}
	}
	return nil
}

// advanceWorkload takes the next step for a workload, as in the table at the top of this file.
func (s *syncer) advanceWorkload(ctx context.Context, w kubeWorkload, object kubeObject, changed bool) (syncStatus, error) {
	key, version := s.versionAnnotation(), object.version()
	running, starting := syncStatus{state: stateRunning}, syncStatus{state: stateStarting}
	switch recorded := w.Metadata.Annotations[key]; {
	case recorded == version:
		return running, nil
	case recorded == "" && !changed:
		return running, s.kube.annotate(ctx, w, key, version, nil)
	case recorded != version+rollingSuffix:
		r := s.rolloutOf(w)
		r.began, r.stable = time.Now(), time.Time{}
		template := kubeFields{key: version}
		if maps.Equal(r.fallback, object.data) {
			r.rolledBack = true
			if r.unmarked { // only the very same template keeps the old pods
				template[key] = nil
			}
		}
		err := s.kube.annotate(ctx, w, key, version+rollingSuffix, template)
		if err == nil {
			s.warn("restarting %s", w)
		}
		return starting, err
	}

	pods, err := s.kube.podsOf(ctx, w)
	if err != nil {
		return starting, err
	}
	r, restarts := s.rolloutOf(w), 0
	var stuck string
	for _, p := range pods {
		// Pods inherit the annotation of the template that they were created from.
		if p.Metadata.Annotations[key] != w.Spec.Template.Metadata.Annotations[key] {
			if s.isStuck(w, r, p) {
				stuck = fmt.Sprintf("%s does not replace its unready pod; run: kubectl -n %s delete pod %s", w, s.kube.namespace, p.Metadata.Name)
			}
			continue
		}
		for _, c := range p.containers() {
			restarts += c.RestartCount
			if failure := c.failure(p, w.progressDeadline()); failure != "" {
				reason := fmt.Sprintf("%s, container %s: %s", w, c.Name, failure)
				r.stable = time.Time{}
				s.restore(r, reason)
				return syncStatus{stateFailed, reason}, nil
			}
		}
	}

	if !w.isComplete() {
		r.stable = time.Time{}
		if stuck != "" {
			return syncStatus{stateFailed, stuck}, nil
		}
		return starting, nil
	}
	if r.stable.IsZero() || restarts != r.restarts {
		r.stable, r.restarts = time.Now(), restarts
	}
	if time.Since(r.stable) < s.healthy {
		return starting, nil
	}
	if err := s.kube.annotate(ctx, w, key, version, nil); err != nil {
		return starting, err
	}
	s.warn("%s is up to date", w)
	return running, nil
}

// restore returns to the data that a failed workload was healthy with, until the next change. It
// does so once per change, so that two workloads cannot restore each other's failure forever.
func (s *syncer) restore(r *workloadRollout, reason string) {
	if r.fallback == nil || s.rejected != "" || maps.Equal(r.fallback, s.data) {
		return
	}
	s.warn("%s; restoring the previous data until the next change", reason)
	s.data, s.rejected = r.fallback, reason
	s.current, s.fallbacks = s.lastGood(), nil
}

// isStuck reports whether an outdated pod blocks a StatefulSet, which waits for a pod to become
// ready before it replaces it. Except after a rollback, the pod may just be slow to start.
func (s *syncer) isStuck(w kubeWorkload, r *workloadRollout, p kubePod) bool {
	patience := w.progressDeadline()
	if r.rolledBack {
		patience = s.healthy
	}
	isUnready := slices.ContainsFunc(p.containers(), func(c containerStatus) bool { return !c.Ready })
	return w.kind == kubeStatefulSet && w.isObserved() && isUnready && time.Since(r.began) >= patience
}

// failure describes how a container of a new pod has failed, or returns "". A container that waits
// for a node or an image has not failed, because the settings are not the cause.
func (c containerStatus) failure(p kubePod, deadline time.Duration) string {
	const missingKey = "CreateContainerConfigError"
	exit := cmp.Or(c.State.Terminated, c.LastState.Terminated)
	switch {
	case c.Ready:
		return ""
	case c.State.Waiting.Reason == missingKey:
		return missingKey
	case c.RestartCount >= 2 && exit != nil:
		return exitStatus(exit.ExitCode).Error()
	case c.RestartCount >= 2:
		return fmt.Sprintf("not ready after %d restarts", c.RestartCount)
	case c.State.Running == nil:
		return ""
	}
	unready := min(time.Since(c.State.Running.StartedAt), time.Since(p.Status.Conditions.get("Ready").LastTransitionTime))
	if unready >= deadline {
		return fmt.Sprintf("not ready after %v", deadline)
	}
	return ""
}

// isRestartable reports whether a new template would replace the pods, and no operator would
// revert it.
func (w kubeWorkload) isRestartable() bool {
	return !w.Spec.Paused && w.Spec.UpdateStrategy.Type != "OnDelete" && !w.Metadata.controller().Controller
}

func (w kubeWorkload) progressDeadline() time.Duration {
	return cmp.Or(time.Duration(w.Spec.ProgressDeadlineSeconds)*time.Second, defaultProgressDeadline)
}

// podCounts returns how many pods the workload should have, and how many are up to date and
// available.
func (w kubeWorkload) podCounts() (desired, updated, available int) {
	if w.kind == kubeDaemonSet {
		return w.Status.DesiredNumberScheduled, w.Status.UpdatedNumberScheduled, w.Status.NumberAvailable
	}
	return w.Spec.Replicas, w.Status.UpdatedReplicas, w.Status.AvailableReplicas
}

// isHealthy reports whether the workload has the pods that it needs. A Deployment may lack a few,
// as it does during a rollout.
func (w kubeWorkload) isHealthy() bool {
	desired, _, available := w.podCounts()
	return available >= desired || available > 0 && w.Status.Conditions.get("Available").Status == "True"
}

// isObserved reports whether the status describes the current template.
func (w kubeWorkload) isObserved() bool { return w.Status.ObservedGeneration >= w.Metadata.Generation }

// isComplete reports whether the controller has finished the rollout.
func (w kubeWorkload) isComplete() bool {
	desired, updated, available := w.podCounts()
	hasOldPods := w.kind == kubeDeployment && w.Status.Replicas > updated
	return w.isObserved() && !hasOldPods && available >= desired && updated >= desired-w.Spec.UpdateStrategy.RollingUpdate.Partition
}
