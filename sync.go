// The sync family is the Kubernetes controller that "confman sync" runs.
//
// It keeps Secrets and ConfigMaps equal to the settings of some namespaces. It reads, renders,
// watches and reports as "confman run" does, but never uses the disk cache, which could be older
// than the object. This file holds its loop. Three rules make up the rest:
//
//   - An object is running only if every container that uses it has its data (sync_pods.go).
//   - Earlier data is restored only on lasting evidence against a change (sync_rollout.go).
//   - A change is checked before it is written, and no workload blocks it (sync_object.go).
//
// With -rolling, the leader decides which settings an object gets (sync_group.go).

package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"sync"
	"time"
)

const (
	syncQuietPeriod = time.Second            // time without a change before sync acts
	syncGatherDelay = 100 * time.Millisecond // gathers all objects of a change into one restart
	syncRolloutPoll = time.Second            // between passes at the start of a rollout
	syncIdlePoll    = 10 * time.Second       // between other passes, and the longest backoff
)

// A syncer maintains all objects, because they share workloads. Only the goroutine of follow uses
// it, except for log and the channels.
type syncer struct {
	kube    *kubeClient
	log     *syncLog
	joins   chan *syncedObject
	changes chan objectChange
	grants  chan objectGrant
	rolling bool

	objects   []*syncedObject   // the objects whose settings have been read
	workloads []*syncedWorkload // the workloads that use any of the objects
	pods      []*syncedPod      // the pods that use any of the objects
	listed    time.Time         // when pods was read, on the API server's clock

	acted   time.Time     // when sync started, or last wrote an object or restarted a workload
	backoff time.Duration // the pause after the last pass, if that hit a transient error
}

type objectChange struct {
	object *syncedObject
	layerChange
}

func newSyncer(kube *kubeClient, printf func(format string, args ...any)) *syncer {
	return &syncer{
		kube:    kube,
		log:     &syncLog{printf: printf, seen: map[string]time.Time{}},
		joins:   make(chan *syncedObject),
		changes: make(chan objectChange),
		grants:  make(chan objectGrant),
		acted:   time.Now(),
	}
}

// feed reads the settings of an object, and passes it and their changes to follow until ctx ends.
func (s *syncer) feed(ctx context.Context, o *syncedObject, client *apiClient) {
	warn := func(format string, args ...any) { s.log.problem("%s: %s", o.object, fmt.Sprintf(format, args...)) }
	connect := retryPolicy{
		retryable:  func(error) bool { return ctx.Err() == nil },
		pause:      time.Second,
		maxPause:   syncIdlePoll,
		warn:       func(err error) { warn("%v; leaving the object as it is, and retrying", err) },
		warnOnEach: true,
	}
	err := connect.do(ctx, func() (err error) {
		o.latest, err = client.layersOf(ctx, o.refs, linearizable)
		return err
	})
	if err != nil {
		return
	}
	o.latest.decrypt()

	// The watcher names the layer, which many objects may share.
	o.watcher = newLayerWatcher(client, o.refs, o.object.String(), s.kube.namespace, s.log.problem)
	if !s.rolling {
		// With the same ID, a new process replaces the reports of the old one, which -wait would
		// otherwise wait for and then count as gone.
		o.watcher.id = fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%s %s", s.kube.identity, o.object)))
		o.watcher.start(ctx, o.latest, o.statusReports())
		s.forwardChanges(ctx, o)
		return
	}

	r := newGrantReader(o, s.kube.namespace)
	if connect.do(ctx, func() error { return r.join(ctx) }) != nil {
		return
	}
	r.start(ctx)
	defer r.link.leave(exitStopped) // the pods outlive sync, so an object is never down
	o.watcher.start(ctx, r.stored.latest, o.statusReports())
	s.forwardGrants(ctx, r)
}

// forwardChanges hands an object over to follow, and then its changes.
func (s *syncer) forwardChanges(ctx context.Context, o *syncedObject) {
	sendUntilDone(ctx, s.joins, o)
	for {
		select {
		case change := <-o.watcher.changes:
			sendUntilDone(ctx, s.changes, objectChange{o, change})
		case <-ctx.Done():
			return
		}
	}
}

// forwardGrants hands an object over to follow, and then the leader's responses.
func (s *syncer) forwardGrants(ctx context.Context, r *grantReader) {
	o := r.object
	sendUntilDone(ctx, s.joins, o)
	for {
		select {
		case change := <-o.watcher.changes:
			r.receive(change)
		case <-r.link.responded:
			grant, err := r.next()
			if err != nil {
				s.log.problem("%s: %v; keeping the current settings", o.object, err)
			}
			sendUntilDone(ctx, s.grants, grant)
		case <-ctx.Done():
			return
		}
	}
}

// follow is the event loop. It returns when ctx ends.
func (s *syncer) follow(ctx context.Context) {
	for poll := time.Now().Add(syncIdlePoll); ; {
		next := poll
		for _, o := range s.objects {
			if due := o.due.Add(syncGatherDelay); o.isPending() && due.Before(next) {
				next = due
			}
		}
		select {
		case o := <-s.joins:
			o.due = time.Now()
			s.objects = append(s.objects, o)
		case change := <-s.changes:
			o := change.object
			o.receive(change.index, change.layer)
			o.watcher.publish(o.statusReports())
			close(change.done)
		case grant := <-s.grants:
			s.take(grant)
		case <-time.After(time.Until(next)):
			pause := s.pass(ctx)
			poll = time.Now().Add(pause)
			for _, o := range s.objects {
				s.publish(o, false)
			}
		case <-ctx.Done():
			return
		}
	}
}

// A syncStatus is the state of an object, as in a programReport.
type syncStatus struct{ state, reason string }

// worst returns the status that prevails when an object has both.
func (a syncStatus) worst(b syncStatus) syncStatus {
	order := []string{stateRunning, stateNextStart, stateStarting, stateFailed}
	if slices.Index(order, b.state) > slices.Index(order, a.state) {
		return b
	}
	return a
}

// A syncPass is one round of reading the cluster, judging the pods, and writing.
type syncPass struct {
	*syncer
	listErr error // why the workloads and pods are not up to date
	retry   bool  // a request has hit a transient error
}

// pass moves every object and workload one step forward, and returns the time until the next pass.
func (s *syncer) pass(ctx context.Context) time.Duration {
	if s.objects == nil {
		return syncIdlePoll
	}
	for _, o := range s.objects {
		o.accept(s.log)
	}

	// The objects are read last, so that they show any edit that a listed container can have read.
	p := &syncPass{syncer: s}
	p.listErr = s.list(ctx)
	var read []*syncedObject
	for _, o := range s.objects {
		if p.read(ctx, o) {
			read = append(read, o)
		}
	}
	workloads := s.workloads
	if p.listErr != nil {
		workloads = nil
	} else {
		s.observe(read)
	}

	for _, w := range workloads {
		s.judge(w)
	}
	var synced []*syncedObject
	for _, o := range read {
		if p.write(ctx, o) {
			synced = append(synced, o)
		}
	}
	isRolling := false
	for _, w := range workloads {
		isRolling = p.advance(ctx, w, synced) || isRolling
	}
	for _, o := range synced {
		p.finish(ctx, o)
	}
	for _, o := range s.objects {
		if o.status.state == stateFailed {
			s.log.problem("%s: %s", o.object, o.status.reason)
		}
	}

	pause := syncIdlePoll
	if isRolling { // the longer a rollout takes, the less a second matters
		pause = min(max(time.Since(s.acted)/30, syncRolloutPoll), pause)
	}
	if !p.retry {
		s.backoff = 0
		return pause
	}
	s.backoff = min(max(2*s.backoff, time.Second), syncIdlePoll)
	return min(s.backoff, pause)
}

// finish completes the pass for an object that holds its data.
func (p *syncPass) finish(ctx context.Context, o *syncedObject) {
	if o.isForced {
		p.evict(ctx, o)
		p.endOverride(o)
	}
	p.deleteRejected(ctx, o)
	o.status = o.status.worst(p.statusOfOtherPods(o))
	if len(p.workloadsOf(o)) == 0 { // as for a CronJob, or the certificate of an Ingress
		o.status = o.status.worst(syncStatus{stateNextStart, "no Deployment, StatefulSet or DaemonSet uses it"})
	}
	o.conclude()
}

// statusAfter logs the error of a request, and returns the status of an object that depends on it.
// After a transient error, it returns unchanged.
func (p *syncPass) statusAfter(ctx context.Context, err error, unchanged syncStatus) syncStatus {
	response, isResponse := errors.AsType[*kubeError](err)
	switch {
	case ctx.Err() != nil:
	case isResponse && response.isRefusal():
		p.log.problem("%v", err)
		return syncStatus{stateFailed, response.summary() + "; see the log of confman sync"}
	case isResponse && response.isConflict(): // controllers write to workloads all the time
		p.retry = true
	default:
		p.log.problem("%v; retrying", err)
		p.retry = true
	}
	return unchanged
}

// A syncLog is the log of sync. It is safe for concurrent use.
type syncLog struct {
	printf func(format string, args ...any) // logs an event, even if it repeats

	mu   sync.Mutex           // protects seen
	seen map[string]time.Time // when each recent problem last occurred
}

// localPort matches the part of a network error that differs for each connection.
var localPort = regexp.MustCompile(`:\d+->`)

// problem logs a message once for as long as it keeps recurring, even if others come in between.
func (l *syncLog) problem(format string, args ...any) {
	const memory = 5 * time.Minute
	message := fmt.Sprintf(format, args...)
	key := localPort.ReplaceAllString(message, "")
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.seen, func(_ string, last time.Time) bool { return time.Since(last) > memory })
	if l.seen[key].IsZero() {
		l.printf("%s", message)
	}
	l.seen[key] = time.Now()
}
