// This file holds the supervisor of "confman run", which gives an application each change of its
// settings and returns to the previous ones if it fails.
//
// The supervisor is meant to be transparent: signals, exit statuses, job control and systemd
// notifications work as they do without it. The platform-specific parts are in run_linux.go and its
// siblings.

package main

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// A supervisor runs a child process and keeps its settings up to date. Other goroutines use only
// notices.
type supervisor struct {
	runOptions
	settingsState
	client     *apiClient
	namespaces references
	command    []string // empty for a sidecar
	watcher    *layerWatcher
	notices    noticeQueue

	phase          phase
	child          *child
	restarted      bool           // restarted for a change, with no clean exit since, so it is a service
	detector       *jobDetector   // nil if a flag specifies job or service
	deferredChange bool           // a job missed a change, and the user has not been warned yet
	signalled      bool           // a signal was forwarded since the child received its settings
	stopSignal     syscall.Signal // SIGINT or SIGQUIT, if one arrived during a restart
	preexisting    []int          // descendants that the child did not start

	signals chan os.Signal
	ignored []os.Signal      // signals that the child inherits as ignored, as under nohup
	sigchld <-chan os.Signal // receives when any child exits or stops
	systemd *systemdProxy

	restartLock    *os.File         // held from a restart to the end of probation; see tryRestartLock
	splayEnd       time.Time        // earliest time to apply the pending change
	updateTimer    <-chan time.Time // applies the pending change; nil if there is none
	updateAt       time.Time        // estimate of when that happens, for status reports
	probationTimer <-chan time.Time // ends probation
	probationEnd   time.Time        // when that happens, for status reports
	killTimer      <-chan time.Time // kills a child that ignores SIGTERM
	interruptTimer <-chan time.Time // concludes that the child has survived Ctrl-C
	ticker         <-chan time.Time // polls the detector and flushes notices
}

// A phase determines what the supervisor does when the child exits.
type phase int

const (
	phaseRunning    phase = iota
	phaseRestarting       // the child was sent SIGTERM and will be restarted
	phaseStopping         // the supervisor was asked to exit
)

// chooseInitialSettings selects the latest settings. If the service has run with different ones
// before, those become its fallback, and are used immediately if the latest are invalid.
func (s *supervisor) chooseInitialSettings() error {
	s.markCurrent()
	err := s.latest.validate()
	if err == errNoSettings || s.once {
		return err
	}

	if previous, cacheErr := s.client.readCache(s.namespaces, s.cacheKey()...); cacheErr == nil {
		s.restarted = true
		if previous.validate() == nil && !previous.sameOutput(s.latest) {
			s.fallbacks = []layers{previous}
		}
	}
	if err == nil || s.fallbacks == nil {
		return err
	}
	warnf("%v; starting with the previous settings", err)
	s.rollBack()
	s.fail(s.latest.invalidReason)
	return nil
}

// cacheKey distinguishes this service from others on the machine.
func (s *supervisor) cacheKey() []string {
	key := append([]string{s.namespaces.String()}, s.command...)
	for _, f := range s.client.delivery.files {
		key = append(key, f.key, f.target())
	}
	return key
}

// startWatching starts the namespace watchers.
func (s *supervisor) startWatching(ctx context.Context) {
	command, host := s.reportName()
	s.watcher = newLayerWatcher(s.client, s.namespaces, command, host, s.notices.add)
	if !s.once {
		s.watcher.start(ctx, s.latest, s.reports(s.status()))
	}
	// Writing a notice to a closed pipe must not kill the supervisor.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
}

// setUp starts the namespace watchers and prepares for running a child.
func (s *supervisor) setUp(ctx context.Context) {
	s.startWatching(ctx)
	signal.Notify(s.signals, forwardedSignals...)

	s.sigchld = becomeSubreaper()
	s.preexisting = descendants(0, nil)
	if !s.once && !s.isService {
		s.detector = newJobDetector()
	}
	if s.detector != nil || hasTerminal() {
		s.ticker = time.Tick(time.Second)
	}
	s.systemd = newSystemdProxy()
}

// run starts the child and restarts it after each change, until it exits for another reason.
func (s *supervisor) run() error {
	for {
		if err := s.pendingStopSignal(); err != nil {
			return err
		}
		if err := s.installCurrent(); err != nil {
			return err
		}
		err := s.start()
		if err == nil {
			s.supervise()
			s.detector.check() // a job may fail before the first periodic check
			s.systemd.beginRestart()
			err = s.child.exitError()
			s.killDescendants()
			s.flushNotices()
		}

		// A signal to the whole process group, as from "kill %1", can end the child before the
		// supervisor sees it.
		pending := s.pendingStopSignal()
		hungUp := err == signalError(syscall.SIGHUP) && s.reloadSignal != syscall.SIGHUP // not a failed reload
		killed := hungUp || err == signalError(syscall.SIGINT) || err == signalError(syscall.SIGTERM)
		stoppedByUser := killed || s.signalled || pending != nil
		failedProbation := len(s.fallbacks) > 0 && !stoppedByUser && !s.detector.isJob()

		switch {
		case s.phase == phaseStopping:
			if s.stopSignal != 0 && err == signalError(syscall.SIGTERM) {
				return signalError(s.stopSignal)
			}
			return err
		case s.phase == phaseRestarting && pending != nil:
			return pending
		case s.phase == phaseRestarting:
			if err := s.latest.validate(); err != nil {
				s.fail(s.latest.invalidReason)
			} else {
				s.advance() // includes changes that arrived while the child was exiting
			}
		case err == nil:
			// A command that completes is a job, and must never be rerun with older settings.
			s.client.evictCache(s.namespaces, s.cacheKey()...)
			if failedProbation {
				s.reportEarlyExit()
			}
			return nil
		case failedProbation:
			rejected := s.current
			s.rollBack()
			s.fail(func(int) string { return err.Error() })
			warnf("the program failed with %v within %v of receiving %s; using the previous settings until the next change",
				err, s.probation, rejected.describeChange(s.current, s.namespaces))
		default:
			return err
		}
	}
}

// reasonExited is the only reason for a failure that leaves a service stopped.
const reasonExited = "exited with status 0"

// reportEarlyExit reports the failure of a service that has exited with status 0 on probation. It is
// not restarted, so a rollout would otherwise only see it disappear.
func (s *supervisor) reportEarlyExit() {
	rejected := s.current
	s.rollBack()
	s.fail(func(int) string { return reasonExited })
	warnf("the program exited with status 0 within %v of receiving %s; reporting the change as failed",
		s.probation, rejected.describeChange(s.current, s.namespaces))

	s.updateTimer = nil
	s.watcher.finish(s.reports(s.status()))
}

// pendingStopSignal drains the signals that arrived while no child was running. If one of them asks
// the supervisor to exit, it is returned as a signalError.
func (s *supervisor) pendingStopSignal() error {
	for len(s.signals) > 0 {
		if sig := <-s.signals; slices.Contains(s.stopSignals(), sig) {
			return signalError(sig.(syscall.Signal))
		}
	}
	return nil
}

// start starts the child. If that fails, it prints the reason and returns an exitStatus.
func (s *supervisor) start() error {
	s.phase, s.stopSignal, s.killTimer, s.interruptTimer = phaseRunning, 0, nil, nil
	s.startProbation()
	cmd := newCommand(s.command, s.current.commandEnv())
	s.systemd.prepare(cmd)

	if len(s.ignored) > 0 {
		signal.Ignore(s.ignored...) // the child inherits the disposition
	}
	child, err := startChild(cmd)
	signal.Notify(s.signals, forwardedSignals...)
	if err != nil {
		return reportStartError(s.command[0], err)
	}
	s.child = child
	return nil
}

// supervise is the event loop. It returns when the child exits.
func (s *supervisor) supervise() {
	for {
		s.publishReports()
		select {
		case change := <-s.watcher.changes:
			s.receive(change)
		case <-s.updateTimer:
			s.update()
		case <-s.probationTimer:
			s.passProbation()
		case sig := <-s.signals:
			s.forwardSignal(sig.(syscall.Signal))
		case <-s.interruptTimer:
			s.phase, s.interruptTimer = phaseRunning, nil
			s.update()
		case <-s.killTimer:
			s.notices.add("killing the program, which is still running %v after SIGTERM; raise -kill to wait longer", s.killTimeout)
			s.child.signal(syscall.SIGKILL)
		case <-s.ticker:
			s.detector.check()
			if canPrintNotice() {
				s.flushNotices()
			}
		case <-s.sigchld:
			reapOrphans(s.child.pid())
			if s.child.sharesGroup {
				suspendWithChild(s.child.pid())
			}
		case <-s.child.exited:
			return
		}
	}
}

// receive takes in a change from a watcher.
func (s *supervisor) receive(change layerChange) {
	s.latest[change.index] = change.layer
	if err := s.client.writeCache(references{s.namespaces[change.index]}, layers{change.layer}); err != nil {
		s.notices.add(cacheWarning, err)
	}
	s.scheduleUpdate()
	s.publishReports()
	close(change.done)
}

// scheduleUpdate arms the update timer. It fires once the splay has elapsed and nothing has changed
// for a second.
func (s *supervisor) scheduleUpdate() {
	// The change has no effect if a later namespace overrides it, or if it undoes a rejected one.
	if s.latest.sameOutput(s.current) {
		s.markCurrent()
		s.updateTimer = nil
		return
	}
	if s.updateTimer == nil {
		s.splayEnd = time.Now().Add(rand.N(s.splay + 1))
	}
	wait := max(time.Until(s.splayEnd), time.Second)
	s.updateTimer, s.updateAt = time.After(wait), time.Now().Add(wait)
}

// update writes the files and restarts or signals the child for the latest settings, or reports why
// it does not.
func (s *supervisor) update() {
	s.updateTimer = nil
	if s.phase != phaseRunning || s.latest.sameOutput(s.attempted) {
		return
	}
	if err := s.latest.validate(); err != nil {
		s.notices.add("%v; keeping the current settings", err)
		s.fail(s.latest.invalidReason)
		return
	}
	if s.latest.sameOutput(s.current) { // a rollback has led to the same settings
		s.markCurrent()
		return
	}

	s.detector.check()
	if s.detector.isJob() {
		s.attempted, s.deferredChange = slices.Clone(s.latest), true
		if canPrintNotice() {
			s.warnDeferredChange()
		}
		return
	}
	if s.splay > 0 && !s.tryRestartLock() { // another replica is on probation
		s.updateTimer, s.updateAt = time.After(time.Second), time.Now().Add(s.probation)
		return
	}
	// A service keeps running if its new files are rejected.
	if err := s.files.install(s.latest, s.stopSignals()); err != nil {
		if _, stopping := errors.AsType[signalError](err); !stopping {
			s.notices.add("%v; keeping the current settings", err)
			s.fail(func(int) string { return err.Error() })
		}
		if s.probationTimer == nil {
			s.releaseRestartLock()
		}
		return
	}
	if s.inPlace {
		s.reload()
		return
	}

	if s.detector != nil && !s.restarted {
		s.notices.add("%s changed, restarting the program; use -once for a job that must run only once",
			s.latest.describeChange(s.current, s.namespaces))
	}
	s.restarted = true
	s.phase = phaseRestarting
	s.systemd.beginRestart()
	s.killTimer = time.After(s.killTimeout)
	s.child.signal(syscall.SIGTERM)
}

// reload switches to the latest settings without a restart.
func (s *supervisor) reload() {
	stale := changedNames(s.current.commandEnv(), s.latest.commandEnv())
	if stale != nil && s.client.delivery.files != nil {
		s.notices.add("the program gets these variables only at its next start: %s", shellJoin(stale))
	}
	s.advance()
	s.startProbation()
	if s.reloadSignal != 0 {
		s.child.signal(s.reloadSignal)
	}
}

// tryRestartLock reports whether the child may be restarted now. The splay staggers replicas on
// different machines; this file lock makes those on one machine restart one at a time.
func (s *supervisor) tryRestartLock() bool {
	if s.restartLock != nil {
		return true
	}
	path, err := s.client.cachePath(s.namespaces.String())
	if err != nil {
		return true
	}
	f, err := os.OpenFile(path+".turn", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return true // the cache is not writable, which has been reported already
	}
	if tryLockFile(f) == syscall.EWOULDBLOCK {
		f.Close()
		return false
	}
	s.restartLock = f
	return true
}

func (s *supervisor) releaseRestartLock() {
	if s.restartLock != nil {
		s.restartLock.Close()
		s.restartLock = nil
	}
}

func (s *supervisor) startProbation() {
	s.signalled = false
	s.probationTimer, s.probationEnd = time.After(s.probation), time.Now().Add(s.probation)
}

// passProbation accepts the current settings as known good, and caches them as the fallback for the
// next start.
func (s *supervisor) passProbation() {
	s.probationTimer = nil
	if s.phase == phaseRestarting {
		return
	}
	s.fallbacks = nil
	s.releaseRestartLock()
	if s.isService || s.restarted {
		// An unwritable cache was reported when the settings were fetched.
		s.client.writeCache(s.namespaces, s.current, s.cacheKey()...)
	}
}

// forwardSignal passes a signal that the supervisor received on to the child.
func (s *supervisor) forwardSignal(sig syscall.Signal) {
	s.signalled = s.signalled || !slices.Contains(terminalSignals, sig)
	switch sig {
	case syscall.SIGTERM: // the sender decides how long the child may take
		s.phase, s.interruptTimer, s.killTimer = phaseStopping, nil, nil
		s.systemd.beginStop()
	case syscall.SIGINT, syscall.SIGQUIT:
		if s.phase == phaseRestarting {
			s.stopSignal = sig
		}
		if s.phase != phaseStopping || s.interruptTimer != nil {
			s.phase, s.interruptTimer = phaseStopping, time.After(s.killTimeout)
		}
		if s.child.sharesGroup && inForeground() {
			return // the terminal has signalled the child too
		}
	}
	s.child.signal(sig)
}

// killDescendants terminates the processes that the child left behind.
func (s *supervisor) killDescendants() {
	child := s.child.pid()
	for _, pid := range descendants(child, s.preexisting) {
		terminate(pid)
	}

	kills := 0
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		reapOrphans(child)
		remaining := descendants(child, s.preexisting)
		if len(remaining) == 0 || kills > 50 { // give up after a second of SIGKILLs
			return
		}
		if time.Since(start) > s.killTimeout {
			kills++
			for _, pid := range remaining {
				signalProcess(pid, syscall.SIGKILL)
			}
		}
	}
}

func (s *supervisor) flushNotices() {
	s.notices.flush()
	s.warnDeferredChange()
}

// warnDeferredChange warns, once per change, that a job is running with outdated settings.
func (s *supervisor) warnDeferredChange() {
	if s.deferredChange && !s.latest.sameOutput(s.current) {
		warnf("%s changed, but the program %s and will not be restarted; use -splay 0s to restart it on every change",
			s.latest.describeChange(s.current, s.namespaces), s.detector.reason)
	}
	s.deferredChange = false
}

// publishReports reports the current status to the server.
func (s *supervisor) publishReports() { s.watcher.publish(s.reports(s.status())) }

// status returns the part of a report that is the same for every layer.
func (s *supervisor) status() (report programReport) {
	switch {
	case s.detector.isJob():
		report.State = stateNextStart
	case s.phase == phaseRestarting:
		report.State = stateStarting
	case s.updateTimer != nil:
		report.State, report.Until = stateWaiting, new(s.updateAt.UTC().Truncate(time.Millisecond))
	case s.failures != nil:
		report.State = stateFailed
	case s.probationTimer != nil:
		report.State, report.Until = stateStarting, new(s.probationEnd.UTC().Truncate(time.Millisecond))
	case s.probationEnd.IsZero(): // nothing has started yet
		report.State = stateStarting
	default:
		report.State = stateRunning
	}
	return report
}

// reportName returns the name of the command and of this host. A sidecar is named after its first
// file.
func (s *supervisor) reportName() (command, host string) {
	if len(s.command) > 0 {
		command = s.command[0]
	} else {
		command = s.client.delivery.files[0].path
	}
	host, _ = os.Hostname()
	host, _, _ = strings.Cut(host, ".")
	return filepath.Base(command), cmp.Or(host, "unknown")
}
