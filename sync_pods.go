// This file tells which data each container has. A container reads an object when it starts, so
// sync compares that time with the periods in which the object held each version of its data.
//
// Both are on the API server's clock. A container started after its pod's creationTimestamp, and
// between the last list of pods that did not show the start and the first that did. If the object
// held other data at any point in that interval, the container is stale.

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

// kubeletLag is how long a kubelet may take to report a start.
const kubeletLag = 3 * time.Second

// crashesExpireAfter is how long a container must be ready before its past crashes are ignored.
const crashesExpireAfter = 5 * time.Minute

// version identifies the object's data. The UID is the HMAC key, so that someone who may read only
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

// A dataPeriod is a time in which an object held the same data. It lasts until the next begins.
type dataPeriod struct {
	version string
	data    kubeData // nil if the period is known only from an annotation
	from    time.Time
}

// periodOf returns the period that an annotation of a workload or pod names.
func periodOf(annotation string) *dataPeriod {
	version, _, _ := strings.Cut(annotation, " ")
	return &dataPeriod{version: version}
}

// sameData reports whether two periods have equal data, even if a deletion changed the version.
func (p *dataPeriod) sameData(other *dataPeriod) bool {
	return p.version == other.version || p.holds(other.data)
}

// holds reports whether the period is known to have had some data.
func (p *dataPeriod) holds(data kubeData) bool { return len(p.data) > 0 && maps.Equal(p.data, data) }

// A dataHistory is what an object has held since this process first read it.
type dataHistory struct {
	first   *dataPeriod
	recent  []*dataPeriod // oldest first
	settled *dataPeriod   // the last period in which the object held what it should
	seen    time.Time     // when the object was last read or written
}

// note records the state of the object. If its data has changed, a period begins at from.
func (h *dataHistory) note(o kubeObject, from time.Time) {
	const maxPeriods = 16 // a container is looked up in the pass after its start
	period := &dataPeriod{o.version(), o.data, cmp.Or(from, o.date)}
	if h.first == nil {
		h.first = period
		h.settled = period
		h.recent = []*dataPeriod{period}
	} else if period.version != h.recent[len(h.recent)-1].version {
		h.recent = append(h.recent[max(0, len(h.recent)-maxPeriods):], period)
	}
	h.seen = o.date
}

// named is like periodOf, but includes the data if that is what the object held first.
func (h *dataHistory) named(annotation string) *dataPeriod {
	if period := periodOf(annotation); !period.sameData(h.first) {
		return period
	}
	return h.first
}

// settle records that the object now holds what it should.
func (h *dataHistory) settle() { h.settled = h.recent[len(h.recent)-1] }

// between returns the periods that overlap an interval, and at least one. The second in which a
// period begins belongs to it, because a container needs longer than that to start.
func (h *dataHistory) between(from, to time.Time) (periods []*dataPeriod) {
	for i, p := range h.recent {
		hasEnded := i+1 < len(h.recent) && !h.recent[i+1].from.After(from)
		if hasEnded {
			continue
		}
		hasBegun := !p.from.After(to)
		if hasBegun || periods == nil {
			periods = append(periods, p)
		}
	}
	return periods
}

// A syncedPod is an unfinished pod that uses an object.
type syncedPod struct {
	kubePod
	owner      *syncedWorkload // nil if the pod belongs to no workload, as with a Job
	containers []*syncedContainer

	passedGates map[string]bool // the readiness gates that have passed since a container last started
	failingGate string          // the gate that keeps the pod unready despite ready containers
}

// A syncedContainer is what sync has seen of a container. A running one is Ready only while its pod
// has no failingGate.
type syncedContainer struct {
	containerStatus
	spec podContainer
	run  containerRun // its latest start

	exit     error     // how it last exited; a status does not always have that
	unready  time.Time // since when it has been started but not ready, on this process's clock
	ready    time.Time // since when it has been ready, on the same clock
	ignored  int       // how many of its starts say nothing about the change that is on trial
	excluded bool      // it has failed without that change, and has not recovered

	startingAt time.Time // when it was last seen waiting for its startup probe to succeed
}

// A containerRun is one start of a container.
type containerRun struct {
	number   int                             // 0 if the container has never started
	from, to time.Time                       // when it may have started, in API server time
	noticed  time.Time                       // when sync saw the start, on this process's clock
	read     map[*syncedObject][]*dataPeriod // what it may have read from each object it uses
}

// list reads the workloads and pods that use any object, and keeps what is known about them.
func (s *syncer) list(ctx context.Context) error {
	workloads, err := s.kube.listWorkloads(ctx)
	if err != nil {
		return err
	}
	pods, date, err := s.kube.listPods(ctx)
	if err != nil {
		return err
	}
	usesAny := func(spec podSpec) bool {
		return slices.ContainsFunc(s.objects, func(o *syncedObject) bool { return spec.uses(o.object) })
	}
	knownWorkloads, knownPods := map[string]*syncedWorkload{}, map[string]*syncedPod{}
	for _, w := range s.workloads {
		knownWorkloads[w.Metadata.UID] = w
	}
	for _, p := range s.pods {
		knownPods[p.Metadata.UID] = p
	}

	s.workloads, s.pods = nil, nil
	owners := map[kubeName]*syncedWorkload{}
	for _, listed := range workloads {
		if usesAny(listed.Spec.Template.Spec) {
			w := cmp.Or(knownWorkloads[listed.Metadata.UID], &syncedWorkload{applied: map[*syncedObject]*dataPeriod{}})
			w.kubeWorkload = listed
			w.pods = nil
			w.leaving = nil
			s.workloads, owners[kubeName{w.kind, w.Metadata.Name}] = append(s.workloads, w), w
		}
	}
	slices.SortStableFunc(pods, func(a, b kubePod) int { return a.Metadata.CreationTimestamp.Compare(b.Metadata.CreationTimestamp) })
	for _, listed := range pods {
		if !usesAny(listed.Spec) {
			continue
		}
		p := cmp.Or(knownPods[listed.Metadata.UID], &syncedPod{})
		p.update(listed, s.listed, date)
		s.pods = append(s.pods, p)
		p.owner = owners[p.workload()]
		if p.owner != nil && p.isLeaving() {
			p.owner.leaving = append(p.owner.leaving, p)
		} else if p.owner != nil {
			p.owner.pods = append(p.owner.pods, p)
		}
	}
	for _, w := range s.workloads {
		if !w.isDown() {
			w.downSince = time.Time{}
		} else if w.downSince.IsZero() {
			w.downSince = time.Now()
		}
	}
	s.listed = date
	return nil
}

// update records the state of a pod at date. If the pod is known, it was last listed at previous.
func (p *syncedPod) update(listed kubePod, previous, date time.Time) {
	p.kubePod = listed
	from := listed.Metadata.CreationTimestamp
	if p.containers == nil {
		p.passedGates = map[string]bool{}
		for _, spec := range listed.Spec.containers() {
			p.containers = append(p.containers, &syncedContainer{spec: spec})
		}
	} else if unstarted := previous.Add(-kubeletLag); unstarted.After(from) {
		from = unstarted
	}

	for _, c := range p.containers {
		c.containerStatus = listed.statusOf(c.spec.Name)
		if c.starts() > c.run.number {
			if c.run.hasOtherData() {
				c.ignored, c.unready = c.run.number, time.Time{}
			}
			c.ready = time.Time{}
			c.run = containerRun{c.starts(), from, date, time.Now(), map[*syncedObject][]*dataPeriod{}}
			clear(p.passedGates)
		}
	}

	passedUnseen := previous.IsZero() && listed.wasReady() // before this process started
	p.readGates(passedUnseen)
	for _, c := range p.containers {
		if p.failingGate != "" && c.State.Running != nil {
			c.Ready = false
		}
		if exit := cmp.Or(c.State.Terminated, c.LastState.Terminated); exit != nil {
			c.exit = exitStatus(exit.ExitCode)
		}
		if c.Ready {
			c.unready = time.Time{}
			c.ready = cmp.Or(c.ready, time.Now())
		} else if c.hasStarted() {
			c.unready = cmp.Or(c.unready, time.Now())
			c.ready = time.Time{}
		}
		if c.isReadyFor(probationPeriod) {
			c.excluded = false
		}
		if c.isReadyFor(crashesExpireAfter) {
			c.ignored = max(c.ignored, c.run.number-1)
		}
		if c.spec.StartupProbe != nil && !c.Started {
			c.startingAt = time.Now()
		}
	}
}

// readGates reads the conditions that the pod's readiness gates name. Of several that fail, it
// prefers one that has never passed.
func (p *syncedPod) readGates(haveAllPassed bool) {
	p.failingGate = ""
	if !p.isReady() { // the conditions may describe an earlier run
		return
	}
	for _, gate := range p.Spec.ReadinessGates {
		name := gate.ConditionType
		passes := p.Status.Conditions.get(name).Status == "True"
		if passes || haveAllPassed {
			p.passedGates[name] = true
		}
		isPreferred := p.failingGate == "" || p.hasLostGate()
		if !passes && isPreferred {
			p.failingGate = name
		}
	}
}

// hasLostGate reports whether the pod is unready only because of readiness gates that had passed.
// That counts against no change: a dead node also fails a gate and leaves containers ready.
func (p *syncedPod) hasLostGate() bool { return p.passedGates[p.failingGate] }

// observe looks up what each new container has read from some objects, which have just been read.
func (s *syncer) observe(objects []*syncedObject) {
	for _, o := range objects {
		if o.noRestart {
			continue
		}
		for _, w := range s.workloads {
			w.observe(o)
		}
		for _, p := range s.pods {
			for _, c := range p.containers {
				isUnobserved := c.hasStarted() && c.run.read[o] == nil
				if isUnobserved && p.Spec.references(o.object, c.spec) != nil {
					c.run.read[o] = p.dataAtStart(o, c.run)
				}
			}
		}
	}
}

// dataAtStart returns what a run may have read from an object. If it may be older than this
// process, earlierData takes the place of the first period.
func (p *syncedPod) dataAtStart(o *syncedObject, run containerRun) []*dataPeriod {
	first := o.history.first
	periods := o.history.between(run.from, run.to)
	mayBeOlder := run.from.Before(first.from) || !run.to.After(first.from)
	if !mayBeOlder {
		return periods
	}
	later := slices.DeleteFunc(periods, func(period *dataPeriod) bool { return period == first })
	return append(p.earlierData(o), later...)
}

// earlierData returns what a pod that is older than this process has read. The only evidence is in
// the annotations that an earlier process wrote. Without any, the pod has what the object had.
func (p *syncedPod) earlierData(o *syncedObject) []*dataPeriod {
	key, periods := o.versionAnnotation(), []*dataPeriod{o.history.first}
	switch w := p.owner; {
	case w == nil:
	case !w.hasMarkOf(p, o):
		return []*dataPeriod{o.history.named(p.Metadata.Annotations[key])}
	case w.Metadata.Annotations[key] != "":
		return append(periods, o.history.named(w.Metadata.Annotations[key]))
	}
	return periods
}

// otherData returns the periods in which a run may have read other data than the object's.
func (r containerRun) otherData(o *syncedObject) []*dataPeriod {
	return slices.DeleteFunc(slices.Clone(r.read[o]), o.history.settled.sameData)
}

func (r containerRun) hasOtherData() bool {
	return !r.hasOnly(func(o *syncedObject, period *dataPeriod) bool { return period.sameData(o.history.settled) })
}

// hasOnly reports whether all that a run may have read, from any object, matches.
func (r containerRun) hasOnly(match func(*syncedObject, *dataPeriod) bool) bool {
	for o, periods := range r.read {
		for _, period := range periods {
			if !match(o, period) {
				return false
			}
		}
	}
	return true
}

func (c *syncedContainer) hasStarted() bool { return c.run.number > 0 }

// isUpFor reports whether the container started at least d ago, and has not crashed since.
func (c *syncedContainer) isUpFor(d time.Duration) bool {
	isUp := c.State.Running != nil || c.Ready // an init container that has finished is ready
	return isUp && time.Since(c.run.noticed) >= d
}

func (c *syncedContainer) isReadyFor(d time.Duration) bool {
	return c.Ready && time.Since(c.ready) >= d
}

// isPending reports whether a container has yet to start, and not because another is unready.
func (p *syncedPod) isPending() bool {
	isUnready := func(c *syncedContainer) bool { return c.hasStarted() && !c.Ready }
	return !p.isReady() && !slices.ContainsFunc(p.containers, isUnready)
}

func (p *syncedPod) isLeaving() bool { return !p.Metadata.DeletionTimestamp.IsZero() }

func (p *syncedPod) isReady() bool {
	return !slices.ContainsFunc(p.containers, func(c *syncedContainer) bool { return !c.Ready })
}

// isStale reports whether a container may have last started with other data than the object's.
func (p *syncedPod) isStale(o *syncedObject) bool {
	return slices.ContainsFunc(p.containers, func(c *syncedContainer) bool { return len(c.run.otherData(o)) > 0 })
}

// isCurrent reports whether the pod has started with the object's data, and with no other.
func (p *syncedPod) isCurrent(o *syncedObject) bool {
	return !p.isStale(o) && slices.ContainsFunc(p.containers, func(c *syncedContainer) bool { return c.run.read[o] != nil })
}

// mayHave reports whether a container may have last started with the object's data.
func (p *syncedPod) mayHave(o *syncedObject) bool {
	return slices.ContainsFunc(p.containers, func(c *syncedContainer) bool {
		return slices.ContainsFunc(c.run.read[o], o.history.settled.sameData)
	})
}

// lacksValue is like isStale, but considers only the keys that each container reads.
func (p *syncedPod) lacksValue(o *syncedObject) bool {
	for _, c := range p.containers {
		for _, period := range c.run.otherData(o) {
			changed := changedNames(period.data, o.data)
			isAffected := func(ref kubeReference) bool { return ref.keys() == nil || containsAny(ref.keys(), changed) }
			if slices.ContainsFunc(p.Spec.references(o.object, c.spec), isAffected) {
				return true
			}
		}
	}
	return false
}

// keptData returns the other data that the pod keeps until it is replaced, in the containers that
// started at least minAge ago. One that has crashed reads the object again.
func (p *syncedPod) keptData(o *syncedObject, minAge time.Duration) (periods []*dataPeriod) {
	for _, c := range p.containers {
		if c.isUpFor(minAge) {
			periods = append(periods, c.run.otherData(o)...)
		}
	}
	return periods
}

// statusOfOtherPods returns the status of an object, judged by the pods that sync cannot restart,
// because they belong to no workload that uses it.
func (s *syncer) statusOfOtherPods(o *syncedObject) syncStatus {
	for _, p := range s.pods {
		isInWorkload := p.owner != nil && p.owner.applied[o] != nil
		if isInWorkload {
			continue
		}
		if p.isStale(o) && !s.isOverdue(p) {
			return syncStatus{stateNextStart, "pod/" + p.Metadata.Name + " has earlier data"}
		}
	}
	return syncStatus{state: stateRunning}
}

// isOverdue reports whether a deleted pod has outlived its grace period, as on a node that is down.
func (s *syncer) isOverdue(p *syncedPod) bool {
	return p.isLeaving() && s.listed.After(p.Metadata.DeletionTimestamp)
}

// failure describes how a container has failed persistently, or returns "". One that has never
// started has not failed, because it waits for a node, an image or a volume.
func (c *syncedContainer) failure(deadline time.Duration) string {
	switch {
	case c.unready.IsZero():
		return ""
	case c.keepsCrashing() && c.exit != nil:
		return c.exit.Error()
	case c.keepsCrashing():
		return fmt.Sprintf("not ready after %d restarts", c.RestartCount)
	case time.Since(c.unready) >= deadline:
		return fmt.Sprintf("not ready after %v", deadline)
	}
	return ""
}

func (c *syncedContainer) keepsCrashing() bool {
	const maxCrashes = 3 // a kubelet restarts a container immediately, then after 10 s, then after 20 s
	crashes := c.run.number - c.ignored
	if c.State.Running != nil {
		crashes--
	}
	return !c.unready.IsZero() && crashes >= maxCrashes
}
