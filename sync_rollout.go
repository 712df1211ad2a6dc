// This file restarts the workloads that use the objects of "confman sync", through their own
// rolling update, and decides from their pods whether a change is at fault.
//
// A change is at fault if pods fail with it while pods without it are healthy, or recover without
// it. A pod that has not started proves nothing either way. So a failed pod makes sync restore the
// previous data, and the pods that have that data then show whether the change is at fault.
//
// A workload has up to two annotations for each object, both named KIND.confman/NAME. The one in
// its pod template is the mark: changing it restarts the pods, which inherit it. It is usually
// VERSION, which identifies the object's data. The one in its own metadata lets a new process
// resume:
//
//	absent           the pods have what the object holds
//	VERSION          they have that version
//	VERSION rolling  they are being restarted with that version
//
// Other tools remove and revert both, so a running process relies on the pods instead.

package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	rollingSuffix = " rolling"

	// restartAnnotation is what "kubectl rollout restart" sets in a pod template.
	restartAnnotation = "kubectl.kubernetes.io/restartedAt"

	// defaultProgressDeadline applies to the kinds of workload that have no such field.
	defaultProgressDeadline = 10 * time.Minute

	// maxCorrections limits the restarts for stale pods in one trial. A controller that keeps
	// overwriting the object would otherwise start a new period, and a restart, forever.
	maxCorrections = 3
)

// versionAnnotation returns the name of the annotations that workloads carry for this object.
func (spec syncSpec) versionAnnotation() string {
	return spec.object.kind + ".confman/" + spec.object.name
}

// A syncedWorkload is a workload that uses an object, with what sync remembers about it.
type syncedWorkload struct {
	kubeWorkload
	pods    []*syncedPod // oldest first
	leaving []*syncedPod // deleted, but maybe still running

	downSince time.Time // when isDown became true; zero while it is false

	applied map[*syncedObject]*dataPeriod // by object, the data that it was last restarted for
	trial   *workloadTrial                // nil if sync has no rollout open
}

// A workloadTrial lasts from a restart of a workload until its pods have passed. It covers all
// objects that change meanwhile.
type workloadTrial struct {
	changes    map[*syncedObject]triedChange
	wasWorking bool   // isWorking held before the first change; if not, nothing is restored
	template   string // the templateID that is tried
	isRepair   bool   // no data has changed, so the next change begins a trial of its own
	overtaken  bool   // someone else has changed the template since
	failure    string // a failure that led to no restore; new data or a new template clears it
	kept       string // a failure in the last pass that is not attributed to a change, and why

	progress  trialProgress // the progress since the last restart
	corrected []*dataPeriod // the periods whose stale pods have had a restart
	restarts  int           // how many such restarts there were
}

type triedChange struct {
	fallback kubeData // what the workload had before; nil if that is unknown
	at       time.Time
}

type trialProgress struct {
	began    time.Time
	advanced time.Time // when passed last grew
	passed   int       // the most pods that had passed with the data
}

func newProgress() trialProgress { return trialProgress{began: time.Now(), advanced: time.Now()} }

func (w *syncedWorkload) newTrial(wasWorking bool) *workloadTrial {
	return &workloadTrial{changes: map[*syncedObject]triedChange{}, wasWorking: wasWorking, template: w.templateID(), progress: newProgress()}
}

// has reports whether there is a trial, and it covers an object.
func (t *workloadTrial) has(o *syncedObject) bool {
	if t == nil {
		return false
	}
	_, ok := t.changes[o]
	return ok
}

// observe notes whether the workload uses an object, and resumes what an earlier process began.
func (w *syncedWorkload) observe(o *syncedObject) {
	if !w.Spec.Template.Spec.uses(o.object) {
		delete(w.applied, o)
		return
	}
	recorded := w.Metadata.Annotations[o.versionAnnotation()]
	h := o.history
	if w.applied[o] == nil {
		w.applied[o] = h.settled
		isOlder := !w.Metadata.CreationTimestamp.After(h.first.from)
		earlier := periodOf(recorded)
		recordsOtherData := recorded != "" && !earlier.sameData(h.settled)
		if isOlder && recordsOtherData {
			w.applied[o] = earlier
		}
	}
	if recorded == h.settled.version+rollingSuffix && !w.trial.has(o) {
		if w.trial == nil {
			w.trial = w.newTrial(false)
			w.trial.isRepair = true
			w.ignorePastStarts() // they may have had any data that was on trial
		}
		w.trial.changes[o] = triedChange{}
	}
}

// ignorePastStarts makes only later starts of the workload's containers count as crashes.
func (w *syncedWorkload) ignorePastStarts() {
	for _, p := range w.pods {
		for _, c := range p.containers {
			c.ignored = c.run.number
		}
	}
}

// judge looks for evidence against the changes that a workload has on trial. It sends no
// request: it records verdicts and chooses data, which syncPass.write then checks and writes.
//
// A verdict takes several passes. When a pod fails, restore undoes a change. The trial continues
// with the previous data. If pods pass with that, confirmRejections confirms the rejection. If they
// fail with it too, reapply puts the change back.
func (s *syncer) judge(w *syncedWorkload) {
	t := w.trial
	if t == nil {
		return
	}
	t.kept = ""

	// A new template, such as a new image, may be the cause of any failure from now on.
	if w.templateID() != t.template {
		t.overtaken = true
		t.failure = ""
	}

	// Pods say nothing about data for which the workload has yet to be restarted.
	for o, applied := range w.applied {
		isOutdated := o.data != nil && !maps.Equal(applied.data, o.data)
		if isOutdated && t.has(o) {
			return
		}
	}

	// Note the progress before any failure, because handleFailure measures lateness from it.
	if passed := w.countPassed(); passed > t.progress.passed {
		t.progress.passed = passed
		t.progress.advanced = time.Now()
	}

	// Conclude the earlier restores before making another. The pods that have passed so far say
	// nothing about the data that another restore brings back.
	s.confirmRejections(w)

	// Act on failed pods until the data changes, or t.failure is set.
	for _, p := range w.pods {
		c := w.failedContainer(p)
		isEvidence := c != nil && t.isTriedBy(p)
		if !isEvidence || t.failure != "" {
			continue
		}
		hasChosenData := s.handleFailure(p, c)
		if hasChosenData {
			return
		}
	}
}

// handleFailure acts on a container that has failed in a trial, and reports whether it has chosen
// other data for an object.
func (s *syncer) handleFailure(p *syncedPod, c *syncedContainer) bool {
	w := p.owner
	t := w.trial
	reason := p.describeFailure(c)

	// A dead node does not hold up a trial that the other pods pass.
	if p.hasLostGate() && w.isAvailable() && w.countPassed() > 0 {
		c.excluded = true
		return false
	}
	if t.overtaken {
		t.kept = reason + "; keeping the data, because the pod template has changed since"
		return false
	}

	// Undo a change, unless the workload was broken before it, or had long been healthy with it.
	isLate := t.progress.passed > 0 && c.unready.Sub(t.progress.advanced) > w.progressDeadline()
	mayRestore := t.wasWorking && !isLate && !p.hasLostGate()
	if mayRestore && s.restore(p, c) {
		return true
	}

	// One failing pod among healthy ones with the same restored data does not clear the change.
	startedBeforeRestart := c.run.number == c.ignored
	mayBeOnDeadNode := p.hasLostGate() && !w.isDown()
	isUnrelated := mayBeOnDeadNode || startedBeforeRestart && w.hasHealthySibling()
	if isUnrelated && t.hasAny((*syncedObject).isWithheld) {
		c.excluded = true
		return false
	}

	// Nothing more is undone, and a pod still fails, so undoing the changes has not helped.
	if t.wasWorking && s.reapply(t, reason) {
		return true
	}

	switch {
	case p.hasLostGate():
		t.kept = reason + "; keeping the data, because the gate had passed with it"
	case isLate:
		t.kept = reason + "; keeping the data, because pods had passed with it long before"
	default:
		t.failure = reason
	}
	return false
}

// failedContainer returns a container of a pod that has failed and is not excluded, or nil.
func (w *syncedWorkload) failedContainer(p *syncedPod) *syncedContainer {
	for _, c := range p.containers {
		if c.failure(w.progressDeadline()) != "" && !c.excluded {
			return c
		}
	}
	return nil
}

func (p *syncedPod) describeFailure(c *syncedContainer) string {
	w := p.owner
	if p.failingGate != "" && !c.keepsCrashing() {
		return fmt.Sprintf("%s, readiness gate %s: %s", w, p.failingGate, c.failure(w.progressDeadline()))
	}
	return fmt.Sprintf("%s, container %s: %s", w, c.Name, c.failure(w.progressDeadline()))
}

// isTriedBy reports whether a pod may have started with a change, and otherwise only with data from
// before the trial. It need not have every change, because an unready pod can block its own
// replacement.
func (t *workloadTrial) isTriedBy(p *syncedPod) bool {
	isKnown := func(o *syncedObject, period *dataPeriod) bool {
		return period.sameData(o.history.settled) || period.holds(t.fallbackOf(o))
	}
	for _, c := range p.containers {
		if !c.run.hasOnly(isKnown) {
			return false
		}
	}
	return t.hasAny(p.mayHave)
}

// hasAny reports whether the trial covers an object that matches.
func (t *workloadTrial) hasAny(match func(*syncedObject) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(t.changes)), match)
}

// probation returns the longest -healthy of the trial's objects.
func (t *workloadTrial) probation() (longest time.Duration) {
	for o := range t.changes {
		longest = max(longest, o.healthy)
	}
	return longest
}

// countPassed counts the pods that have been ready with the data of the trial for its probation.
func (w *syncedWorkload) countPassed() (passed int) {
	probation := w.trial.probation()
	isUnproven := func(c *syncedContainer) bool { return !c.isReadyFor(probation) }
	for _, p := range w.pods {
		hasData := w.trial.hasAny(p.isCurrent) && !w.trial.hasAny(p.isStale)
		if hasData && !slices.ContainsFunc(p.containers, isUnproven) {
			passed++
		}
	}
	return passed
}

// hasHealthySibling reports whether a pod has passed with the data of the trial and the current
// template. Pods of an earlier template prove nothing. The status only counts them, so a healthy
// sibling is certain only if more pods than that have passed.
func (w *syncedWorkload) hasHealthySibling() bool {
	_, updated, _ := w.podCounts()
	outdated := max(len(w.pods), w.Status.Replicas, updated) - updated
	return w.isObserved() && w.countPassed() > outdated
}

// isYoung reports whether the last restart was within the probation.
func (t *workloadTrial) isYoung() bool { return time.Since(t.progress.began) < t.probation() }

// hasContainer reports whether any started container that is not excluded matches.
func (w *syncedWorkload) hasContainer(match func(*syncedContainer) bool) bool {
	for _, p := range w.pods {
		for _, c := range p.containers {
			if c.hasStarted() && !c.excluded && match(c) {
				return true
			}
		}
	}
	return false
}

// A dataOrigin is why an object has been given its settings.
type dataOrigin int

const (
	originChange   dataOrigin = iota
	originCatchUp             // it is catching up with its group's last good settings
	originOverride            // a write with -now
)

func (o *syncedObject) origin() dataOrigin {
	switch {
	case o.isForced:
		return originOverride
	case o.member != nil && o.member.isCatchingUp:
		return originCatchUp
	}
	return originChange
}

// restore undoes the newest changes that a pod with a failed container may have, and reports
// whether there were any. If the pods keep failing, the next call undoes the ones before, and then
// settings that a group has passed. An override comes last, and only a crash undoes it.
func (s *syncer) restore(p *syncedPod, c *syncedContainer) bool {
	candidates := s.newestCandidates(p, originChange)
	if candidates == nil {
		candidates = s.newestCandidates(p, originCatchUp)
	}
	if candidates == nil && c.keepsCrashing() {
		candidates = s.newestCandidates(p, originOverride)
	}
	w := p.owner
	reason := p.describeFailure(c)
	for _, o := range candidates {
		s.log.printf("%s: %s; restoring the previous data until the next change", o.object, reason)
		o.data = w.trial.fallbackOf(o)
		o.change.rejected = reason
		o.change.rejectedBy = w
	}
	return candidates != nil
}

// newestCandidates returns the objects with the newest changes that can still be undone, among
// those of one origin that a pod may have.
func (s *syncer) newestCandidates(p *syncedPod, origin dataOrigin) (candidates []*syncedObject) {
	t := p.owner.trial
	var newest time.Time
	for _, o := range s.objects {
		changedAt := t.changes[o].at
		fallback := t.fallbackOf(o)
		isDecided := o.change.rejected != "" || o.change.verdict == verdictUnrelated
		hasFallback := len(fallback) > 0 && !maps.Equal(fallback, o.data)
		canUndo := hasFallback && s.refusal(o, fallback) == ""
		mayBeCause := o.origin() == origin && p.mayHave(o)
		isCandidate := mayBeCause && canUndo && !isDecided
		if !isCandidate || changedAt.Before(newest) {
			continue
		}
		if changedAt.After(newest) {
			candidates = nil
			newest = changedAt
		}
		candidates = append(candidates, o)
	}
	return candidates
}

// fallbackOf returns what an object returns to if the trial fails. With -rolling, that is what the
// leader calls good, whatever the workload had before.
func (t *workloadTrial) fallbackOf(o *syncedObject) kubeData {
	hasGood := o.member != nil && o.member.goodData != nil
	if t.has(o) && hasGood {
		return o.member.goodData
	}
	return t.changes[o].fallback
}

// confirmRejections confirms the rejections of a workload, once it has healthy pods with the
// previous data. It waits for no pod that is merely starting, because a busy workload may always
// have one.
func (s *syncer) confirmRejections(w *syncedWorkload) {
	isUnrecovered := func(c *syncedContainer) bool { return !c.Ready && c.run.hasOtherData() }
	isHealthy := w.hasHealthySibling() && !w.hasContainer(isUnrecovered)
	if !isHealthy || w.trial.isYoung() {
		return
	}
	var undone []*syncedObject
	for o := range w.applied {
		if o.awaitsVerdict() && o.change.rejectedBy == w {
			undone = append(undone, o)
		}
	}
	for _, o := range undone {
		if slices.ContainsFunc(s.workloadsOf(o), (*syncedWorkload).mayReapply) {
			return
		}
	}
	for _, o := range undone {
		o.change.verdict = verdictAtFault
		if len(undone) > 1 {
			o.change.verdict = verdictJointlyAtFault
		}
	}
}

// awaitsVerdict reports whether the object's change has been undone, and has no verdict yet.
func (o *syncedObject) awaitsVerdict() bool {
	return o.change.rejected != "" && o.change.verdict == verdictNone
}

// mayReapply reports whether a crashed container may yet fail in a way that makes sync reapply a
// change.
func (w *syncedWorkload) mayReapply() bool {
	if w.trial == nil || w.trial.overtaken {
		return false
	}
	hasCrashed := func(c *syncedContainer) bool { return !c.Ready && c.exit != nil }
	return w.trial.wasWorking && w.hasContainer(hasCrashed)
}

// reapply puts back the rejected changes of a trial that has failed without them, and reports
// whether there were any. It happens once per change, or an outage would restart the pods forever.
func (s *syncer) reapply(t *workloadTrial, reason string) (found bool) {
	for _, o := range s.objects {
		if o.awaitsVerdict() && t.has(o) {
			s.log.printf("%s: %s, with the previous data too; putting the latest data back", o.object, reason)
			o.change = dataChange{data: o.change.data, verdict: verdictUnrelated} // write admits it again
			found = true
		}
	}
	return found
}

// advance takes the next step for a workload, and adds its status to each of the given objects that
// it uses. It reports whether the workload has further to go.
func (p *syncPass) advance(ctx context.Context, w *syncedWorkload, objects []*syncedObject) (isRolling bool) {
	objects = slices.DeleteFunc(slices.Clone(objects), func(o *syncedObject) bool { return w.applied[o] == nil })
	var changed, lagging []*syncedObject
	for _, o := range objects {
		isCurrent := w.pods != nil && !slices.ContainsFunc(w.pods, func(p *syncedPod) bool { return !p.isCurrent(o) })
		switch {
		case w.applied[o].sameData(o.history.settled), isCurrent && !w.trial.has(o):
			w.applied[o] = o.history.settled
			if w.mayCorrect(w.keptData(o)) {
				lagging = append(lagging, o)
			}
		case w.isRestartable():
			changed = append(changed, o)
		}
	}

	var err error
	var blocked []*syncedObject // the objects that err holds up
	switch {
	case changed != nil:
		blocked = changed
		err = p.restart(ctx, w, changed)
	case lagging != nil:
		blocked = lagging
		err = p.correct(ctx, w, lagging)
	case w.trial != nil && w.hasPassed():
		blocked = slices.DeleteFunc(slices.Clone(objects), func(o *syncedObject) bool { return !w.trial.has(o) })
		if err = p.record(ctx, w, objects, nil); err == nil {
			w.trial = nil
			p.log.printf("%s is up to date", w)
		}
	default:
		err = p.record(ctx, w, objects, w.trial)
	}

	var afterErr syncStatus
	if err != nil {
		afterErr = p.statusAfter(ctx, err, syncStatus{state: stateStarting})
	}
	for _, o := range objects {
		status := p.statusOf(w, o)
		if err != nil && slices.Contains(blocked, o) {
			status = afterErr
		}
		o.status = o.status.worst(status)
		isOnTrial := err == nil && w.trial.has(o)
		if status.state == stateStarting || isOnTrial {
			isRolling = true
		}
	}
	return isRolling
}

// record stores in a workload's metadata which version of some objects it has, and which of them a
// trial covers.
func (s *syncer) record(ctx context.Context, w *syncedWorkload, objects []*syncedObject, t *workloadTrial) error {
	annotations := kubeFields{}
	for _, o := range objects {
		value := w.applied[o].version
		if t.has(o) {
			value += rollingSuffix
		}
		if key := o.versionAnnotation(); w.Metadata.Annotations[key] != value {
			annotations[key] = value
		}
	}
	if len(annotations) == 0 || w.Metadata.controller().Controller {
		return nil
	}
	return s.kube.annotate(ctx, &w.kubeWorkload, annotations, nil)
}

// restart restarts a workload for objects whose data has changed, and puts that on trial.
func (s *syncer) restart(ctx context.Context, w *syncedWorkload, objects []*syncedObject) error {
	wasWorking := w.isWorking()
	if err := s.mark(ctx, w, objects); err != nil {
		return err
	}
	isNew := w.trial == nil || w.trial.overtaken || w.trial.isRepair
	t := w.newTrial(wasWorking)
	if !isNew { // the last data that is known to work is still that from before the open trial
		t.changes = w.trial.changes
		t.wasWorking = w.trial.wasWorking || w.trial.progress.passed > 0
	}
	for _, p := range w.pods {
		for _, c := range p.containers {
			if isNew {
				c.excluded = w.hasOwnFault(c)
			}
			c.ignored = c.run.number
		}
	}
	for _, o := range objects {
		c := triedChange{t.changes[o].fallback, t.progress.began}
		if o.change.rejected != "" {
			c.fallback = o.data // never the rejected data, even if this workload has passed with it
		} else if !t.has(o) {
			c.fallback = w.applied[o].data
		}
		t.changes[o] = c
		w.applied[o] = o.history.settled
		s.log.printf("%s: restarting %s", o.object, w)
	}
	w.trial = t
	return nil
}

// correct restarts a workload that would keep stale pods.
func (s *syncer) correct(ctx context.Context, w *syncedWorkload, objects []*syncedObject) error {
	var periods []*dataPeriod
	for _, o := range objects {
		periods = append(periods, w.keptData(o)...)
	}
	if err := s.mark(ctx, w, objects); err != nil {
		return err
	}
	if w.trial == nil {
		w.trial = w.newTrial(false)
		w.trial.isRepair = true
	}
	t := w.trial
	t.progress = newProgress()
	t.corrected = append(t.corrected, periods...)
	t.restarts++
	for _, o := range objects {
		if !t.has(o) {
			t.changes[o] = triedChange{}
		}
		s.log.printf("%s: restarting %s, which has pods with other data", o.object, w)
	}
	return nil
}

// mayCorrect reports whether pods with the data of some periods call for another restart.
func (w *syncedWorkload) mayCorrect(periods []*dataPeriod) bool {
	if w.trial == nil {
		return periods != nil
	}
	isNew := func(p *dataPeriod) bool { return !slices.Contains(w.trial.corrected, p) }
	return w.trial.restarts < maxCorrections && slices.ContainsFunc(periods, isNew)
}

// mark changes a workload's pod template so that its controller replaces the pods that are stale.
func (s *syncer) mark(ctx context.Context, w *syncedWorkload, objects []*syncedObject) error {
	annotations, template := kubeFields{}, kubeFields{}
	for _, o := range objects {
		key, version := o.versionAnnotation(), o.history.settled.version
		mark := version
		// After a rollback, only the very same template keeps the old pods.
		if i := slices.IndexFunc(w.pods, func(p *syncedPod) bool { return p.isCurrent(o) }); i >= 0 {
			mark = w.pods[i].Metadata.Annotations[key]
		}
		keepsStale := slices.ContainsFunc(w.pods, func(p *syncedPod) bool { return p.isStale(o) && w.hasMarkOf(p, o) })
		if keepsStale && mark == w.Spec.Template.Metadata.Annotations[key] {
			mark = fmt.Sprint(version, " ", s.listed.Unix())
		}
		annotations[key] = version + rollingSuffix
		template[key] = mark
		if mark == "" {
			template[key] = nil
		}
	}
	err := s.kube.annotate(ctx, &w.kubeWorkload, annotations, template)
	if err == nil {
		s.acted = time.Now()
	}
	return err
}

// hasMarkOf reports whether a pod has the mark of the workload's template for an object.
func (w *syncedWorkload) hasMarkOf(p *syncedPod, o *syncedObject) bool {
	key := o.versionAnnotation()
	return p.Metadata.Annotations[key] == w.Spec.Template.Metadata.Annotations[key]
}

// keptData returns the other data that the workload's pods will keep unless it is restarted.
func (w *syncedWorkload) keptData(o *syncedObject) (periods []*dataPeriod) {
	for _, p := range w.pods {
		switch {
		case !w.replaces(p): // a restart would not help
		case !w.isObserved() || !w.hasMarkOf(p, o): // the controller may yet replace it
		case w.keepsRejectedData(p): // see deleteRejected
		case !p.isReady(): // it holds up any rollout, unless it is about to crash
			periods = append(periods, p.keptData(o, o.healthy)...)
		case w.hasReplacedPods():
			periods = append(periods, p.keptData(o, 0)...)
		}
	}
	return periods
}

// hasPassed reports whether the trial is over: every pod that has started is healthy with its data,
// and the workload is available.
func (w *syncedWorkload) hasPassed() bool {
	if w.isRestartable() && !w.canTry() {
		return w.isObserved()
	}
	for _, p := range w.pods {
		if w.trial.hasAny(p.isStale) && !w.isPartitioned(p) {
			return false
		}
	}
	probation := w.trial.probation()
	isUnproven := func(c *syncedContainer) bool { return !c.isReadyFor(probation) }
	if w.trial.isYoung() || w.hasContainer(isUnproven) {
		return false
	}
	_, _, available := w.podCounts()
	if started := len(w.pods) - w.countPending(); available > started { // the status trails the pods
		return false
	}
	lacksOnlyPending := w.isAvailable() && w.hasHealthySibling()
	return w.isComplete() || lacksOnlyPending
}

// statusOf returns the status of an object, judged by one workload.
func (s *syncer) statusOf(w *syncedWorkload, o *syncedObject) syncStatus {
	if reason := s.failureOf(w, o); reason != "" {
		return syncStatus{stateFailed, reason}
	}
	status := syncStatus{state: stateRunning}
	isRollingOut := w.trial.has(o) && w.isRestartable()
	if isRollingOut || s.isDraining(w, o) {
		status.state = stateStarting
	}
	for _, p := range w.pods {
		if p.isStale(o) && w.replaces(p) {
			status.state = stateStarting
		} else if p.isStale(o) {
			status = status.worst(syncStatus{stateNextStart, w.String() + " has pods with earlier data"})
		}
	}
	isTried := slices.ContainsFunc(w.pods, func(p *syncedPod) bool { return p.isCurrent(o) })
	if !isTried && !w.canTry() {
		status = status.worst(syncStatus{stateNextStart, "no pod of " + w.String() + " has tried the data"})
	}
	return status
}

// isDraining reports whether a deleted pod of a workload still runs without an object's data.
func (s *syncer) isDraining(w *syncedWorkload, o *syncedObject) bool {
	return slices.ContainsFunc(w.leaving, func(p *syncedPod) bool { return p.keptData(o, 0) != nil && !s.isOverdue(p) })
}

// failureOf returns why a workload does not get an object's data or fails with it, or "".
func (s *syncer) failureOf(w *syncedWorkload, o *syncedObject) string {
	t := w.trial
	if !t.has(o) {
		return ""
	}
	// A kubelet reports CreateContainerConfigError for other objects too, and for some time after a
	// repair. It reports nothing for a missing file.
	if keys := w.Spec.Template.Spec.missingKeys(o.object, o.data); len(keys) > 0 && w.canTry() {
		return fmt.Sprintf("%s needs the key %s, which the settings lack", w, keys[0])
	}
	if t.failure != "" {
		return t.failure
	}
	if periods := w.keptData(o); periods != nil && !w.mayCorrect(periods) {
		return fmt.Sprintf("%s has pods with other data even after a restart; check what reverts its template or the object, then run: kubectl -n %s rollout restart %[1]s",
			w, s.kube.namespace)
	}
	for _, p := range w.pods {
		isSpared := w.failedContainer(p) != nil && p.isBeforeStartupProbe()
		awaitsDeletion := w.keepsRejectedData(p) && !isSpared
		if w.isStuckAt(p, o) && !awaitsDeletion {
			return fmt.Sprintf("%s does not replace its unready pod; run: kubectl -n %s delete pod %s", w, s.kube.namespace, p.Metadata.Name)
		}
	}
	return cmp.Or(t.kept, w.stallingFailure(o))
}

// stallingFailure describes an excluded container that fails with an object's data in a trial that
// has stalled, or returns "". judge ignores it, but it can hold up the controller.
func (w *syncedWorkload) stallingFailure(o *syncedObject) string {
	deadline := w.progressDeadline()
	if time.Since(w.trial.progress.advanced) <= deadline {
		return ""
	}
	for _, p := range w.pods {
		for _, c := range p.containers {
			if c.excluded && p.isCurrent(o) && c.failure(deadline) != "" {
				return p.describeFailure(c)
			}
		}
	}
	return ""
}

// isStuckAt reports whether a stale pod blocks a StatefulSet, which waits for a pod to become ready
// before it replaces it. A pod that crashes heals itself with the new data. Except after a
// rollback, one that runs may just be slow to start.
func (w *syncedWorkload) isStuckAt(p *syncedPod, o *syncedObject) bool {
	patience := w.progressDeadline()
	crashes := slices.ContainsFunc(p.containers, func(c *syncedContainer) bool { return c.exit != nil && !c.Ready })
	if maps.Equal(w.trial.changes[o].fallback, o.data) && !crashes {
		patience = o.healthy
	}
	isAwaited := w.kind == kubeStatefulSet && !p.isReady()
	isReplaceable := w.isObserved() && w.replaces(p)
	if !isAwaited || !isReplaceable {
		return false
	}
	return p.keptData(o, patience) != nil && time.Since(w.trial.progress.began) >= patience
}

// isWorking reports whether a pod's failure after a restart could be attributed to the data: a pod
// is ready, and none has a fault that its replacement would inherit from a new template, or from
// its node or volume.
func (w *syncedWorkload) isWorking() bool {
	if w.isDown() {
		return false
	}
	if w.kind == kubeDeployment && w.hasReplacedPods() {
		return true
	}
	isFaulty := func(p *syncedPod) bool { return slices.ContainsFunc(p.containers, w.hasOwnFault) }
	return !slices.ContainsFunc(w.pods, isFaulty)
}

// hasOwnFault reports whether a container has failed with the data that the workload was last
// restarted for. One that is left over from a rejected change has other data.
func (w *syncedWorkload) hasOwnFault(c *syncedContainer) bool {
	isApplied := func(o *syncedObject, period *dataPeriod) bool {
		return w.applied[o] == nil || w.applied[o].sameData(period)
	}
	hasFailed := c.failure(w.progressDeadline()) != "" && c.run.hasOnly(isApplied)
	return hasFailed || c.excluded
}

// replaces reports whether a new template would replace a pod.
func (w kubeWorkload) replaces(p *syncedPod) bool { return w.isRestartable() && !w.isPartitioned(p) }

// isPartitioned reports whether a StatefulSet's partition keeps a pod on its old template.
func (w kubeWorkload) isPartitioned(p *syncedPod) bool {
	ordinal, err := strconv.Atoi(strings.TrimPrefix(p.Metadata.Name, w.Metadata.Name+"-"))
	if err != nil {
		return false
	}
	partition := w.Spec.UpdateStrategy.RollingUpdate.Partition
	return partition > 0 && ordinal-w.Spec.Ordinals.Start < partition
}

// isRestartable reports whether a new template would start a rollout that no operator reverts.
func (w kubeWorkload) isRestartable() bool {
	rollsOut := !w.Spec.Paused && w.Spec.UpdateStrategy.Type != "OnDelete"
	hasOperator := w.Metadata.controller().Controller
	return rollsOut && !hasOperator
}

// canTry reports whether a restart gives any pod the data.
func (w kubeWorkload) canTry() bool {
	desired, _, _ := w.podCounts()
	return w.isRestartable() && desired > w.Spec.UpdateStrategy.RollingUpdate.Partition
}

// templateID changes with the pod template, except for the annotations that only restart pods.
func (w kubeWorkload) templateID() string {
	template := w.Spec.Template
	annotations := maps.Clone(template.Metadata.Annotations)
	maps.DeleteFunc(annotations, func(key, _ string) bool { return strings.Contains(key, ".confman/") })
	delete(annotations, restartAnnotation)
	return fmt.Sprintf("%x %q %q", template.digest, template.Metadata.Labels, annotations)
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

// isAvailable reports whether the workload has the pods that it needs. A Deployment specifies how
// many it may lack. In the other kinds, a quarter may have yet to start, which is the default of a
// Deployment.
func (w *syncedWorkload) isAvailable() bool {
	desired, _, available := w.podCounts()
	if available >= desired {
		return true
	}
	if w.kind == kubeDeployment {
		return available > 0 && w.Status.Conditions.get("Available").Status == "True"
	}
	return available+min(w.countPending(), desired/4) >= desired
}

// countPending counts the pods that have yet to start.
func (w *syncedWorkload) countPending() (pending int) {
	for _, p := range w.pods {
		if p.isPending() {
			pending++
		}
	}
	return pending
}

// isObserved reports whether the status describes the current template.
func (w kubeWorkload) isObserved() bool { return w.Status.ObservedGeneration >= w.Metadata.Generation }

// hasReplacedPods reports whether the controller has no more pods to delete.
func (w kubeWorkload) hasReplacedPods() bool {
	desired, updated, _ := w.podCounts()
	hasSurplus := w.kind == kubeDeployment && w.Status.Replicas > min(updated, desired)
	hasUpdatedAll := updated >= desired-w.Spec.UpdateStrategy.RollingUpdate.Partition
	return w.isObserved() && !hasSurplus && hasUpdatedAll
}

// isComplete reports whether the controller has finished the rollout.
func (w kubeWorkload) isComplete() bool {
	desired, _, available := w.podCounts()
	return w.hasReplacedPods() && available >= desired
}
