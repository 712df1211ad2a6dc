// This file decides when a service without -rolling takes a change: after a quiet second and the
// random delay of -splay, and one replica of a machine at a time. Nothing in it applies to
// -rolling.

package main

import (
	"context"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"time"
)

// A splayPacer is the pacer of an instance that decides on its own.
type splayPacer struct {
	in       *instance
	app      *application
	reloader *reloader
	files    *fileKeeper
	detector *jobDetector
	notices  *noticeQueue

	timer        splayTimer
	lock         restartLock
	missedChange bool // a change fell due while the application was stopping
}

// The instance belongs to no group.
func (*splayPacer) join(context.Context) (bool, error) { return false, nil }
func (*splayPacer) start(context.Context)              {}
func (*splayPacer) publish()                           {}
func (*splayPacer) leave(exitState)                    {}

func (p *splayPacer) noteChange() {
	p.files.cancelRetry()
	// The change has no effect if a later namespace overrides it, or if it undoes a rejected one.
	if p.in.latest.sameOutput(p.in.current) {
		p.skipChange()
		return
	}
	p.timer.schedule()
}

// skipChange takes the latest settings, which need no update.
func (p *splayPacer) skipChange() {
	p.in.skipChange()
	p.timer.stop()
	p.missedChange = false
}

func (p *splayPacer) ready() <-chan struct{} { return p.timer.expired }

// step applies the latest settings, or postpones that, or reports why it does not apply them.
func (p *splayPacer) step(apply func(layers)) {
	p.timer.stop()
	in, phase := p.in, p.app.phase
	p.missedChange = p.missedChange && phase.isStopping()
	switch {
	case in.latest.sameOutput(in.attempted), phase == phaseUpdating:
		return
	case phase == phaseRestarting:
		p.timer.postpone(time.Second, time.Second)
		return
	case phase.isStopping():
		p.missedChange = true
		return
	}
	if err := in.latest.validate(); err != nil {
		p.notices.add("%v; keeping the current settings", err)
		in.fail(in.latest.invalidReason)
		return
	}
	if in.latest.sameOutput(in.current) { // a rollback has led to the same settings
		p.skipChange()
		return
	}
	if p.detector.withholdsChange() {
		in.attempted = slices.Clone(in.latest)
		return
	}
	if hold := p.reloader.hold(); hold > 0 {
		p.timer.postpone(hold, hold)
		return
	}
	if !p.lock.try() { // another replica is on probation
		p.timer.postpone(time.Second, p.lock.heldFor)
		return
	}
	apply(in.latest)
}

func (p *splayPacer) mayRetry() bool { return p.lock.try() }

func (p *splayPacer) accept(inPlace bool) phase {
	if inPlace {
		p.in.takeLatest()
	}
	return phaseUpdating
}

func (p *splayPacer) refuse(err error) {
	if isSignalError(err) { // the application may survive it
		p.timer.postpone(time.Second, time.Second)
	}
	if p.in.status.Health != healthTrying {
		p.lock.release()
	}
}

func (p *splayPacer) endProbation(tryAgain bool) {
	p.lock.release()
	if tryAgain {
		p.in.attempted = p.in.current
		p.noteChange()
	}
}

func (p *splayPacer) pending() (programReport, bool) {
	switch {
	case p.missedChange && p.app.phase == phaseStopping:
		return programReport{State: stateNextStart}, true
	case p.missedChange, p.app.phase == phaseUpdating: // an interrupted one may resume, so -wait must wait for it
		return programReport{State: stateStarting}, true
	case p.timer.expired != nil:
		return programReport{State: stateWaiting, Until: reportTime(p.timer.estimate)}, true
	}
	return programReport{}, false
}

// A splayTimer delays a change.
type splayTimer struct {
	splay time.Duration // upper bound of the random delay

	expired  <-chan struct{} // closed when the delay is over; nil if no change is pending
	splayEnd time.Time       // earliest time to apply the pending change
	estimate time.Time       // of when that happens, for status reports
}

// schedule makes the timer expire once the splay has elapsed and nothing has changed for a second.
func (t *splayTimer) schedule() {
	if t.expired == nil {
		t.splayEnd = time.Now().Add(rand.N(t.splay + 1))
	}
	delay := max(time.Until(t.splayEnd), time.Second)
	t.postpone(delay, delay)
}

// postpone makes the timer expire after delay, for a change that is expected to wait for estimate.
func (t *splayTimer) postpone(delay, estimate time.Duration) {
	expired := make(chan struct{})
	time.AfterFunc(delay, func() { close(expired) })
	t.expired, t.estimate = expired, time.Now().Add(estimate)
}

func (t *splayTimer) stop() { t.expired = nil }

// A restartLock makes the replicas on one machine restart one at a time, as the splay staggers
// those on different machines. It is held from a restart to the end of probation.
type restartLock struct {
	path    string        // empty without -splay, or without a cache directory
	heldFor time.Duration // how long a replica is expected to hold it
	file    *os.File      // nil unless it is held
}

func newRestartLock(client *apiClient, namespaces references, options runOptions) restartLock {
	if options.splay == 0 {
		return restartLock{}
	}
	path, err := hashedCachePath(namespaces.String(), client.identity.smallestURL())
	if err != nil {
		return restartLock{}
	}
	return restartLock{path: path + ".turn", heldFor: options.probation}
}

// try reports whether the child may be restarted now.
func (l *restartLock) try() bool {
	if l.path == "" || l.file != nil {
		return true
	}
	f, err := os.OpenFile(l.path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return true // the cache is not writable, which has been reported already
	}
	if tryLockFile(f) == syscall.EWOULDBLOCK {
		f.Close()
		return false
	}
	l.file = f
	return true
}

func (l *restartLock) release() {
	if l.file != nil {
		l.file.Close()
		l.file = nil
	}
}
