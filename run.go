// This file implements "confman run", which starts a command with the settings of one or more
// namespaces in its environment or in files, and supervises it. A service is restarted when its
// settings change, and rolled back if it then fails. A job runs once.
//
// The supervisor is meant to be transparent: signals, exit statuses, job control and systemd
// notifications work as they do without it. The platform-specific parts are in run_linux.go and its
// siblings.

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unicode"
)

// probationPeriod is the default of -healthy: how long a service is watched after it receives new
// settings. If it fails in that time, it is restarted with its previous settings.
const probationPeriod = 10 * time.Second

// runCmd is "confman run".
type runCmd struct {
	*cli
	options runOptions
	refs    references
	signal  string
}

// runOptions are the parsed flags of "confman run".
type runOptions struct {
	once         bool           // the command is a job and ignores changes
	isService    bool           // the command is a service and receives every change
	inPlace      bool           // the command is not restarted on a change
	reloadSignal syscall.Signal // with inPlace, sent on a change; 0 for none
	splay        time.Duration  // upper bound of the random delay before a restart
	probation    time.Duration  // how long a service must stay up to count as running
	killTimeout  time.Duration  // grace period between SIGTERM and SIGKILL
	files        fileWriter
}

func (c *runCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.options.once, "once", false, "treat the command as a job: run it once and ignore changes")
	f.StringVar(&c.signal, "signal", "", "on a change, send this `signal`, such as HUP or none, instead of restarting")
	f.Var((*durationFlag)(&c.options.splay), "splay", "stagger the restarts of replicas by a random delay up to this `duration`")
	c.options.probation = probationPeriod
	f.Var((*durationFlag)(&c.options.probation), "healthy", "count a service as running once it has stayed up for this `duration` (default 10s)")
	c.options.killTimeout = 10 * time.Second
	f.Var((*durationFlag)(&c.options.killTimeout), "kill", "send SIGKILL this `duration` after SIGTERM (default 10s)")
	c.limits.register(f)
	c.delivery.register(f)
	c.options.files.register(f)
}

// parse stops at the name of the child command, whose flags are its own.
func (c *runCmd) parse(args []string) ([]string, error) {
	if len(args) > 0 && args[0] == "--" {
		return nil, errors.New("missing namespace before --")
	}
	positional, err := c.parseFlags(args, 2)
	// With an unset $COMMAND, this would otherwise succeed as a sidecar and run nothing.
	if len(positional) == 1 && args[len(args)-1] == "--" && c.delivery.files != nil {
		return nil, errors.New("missing command after --; omit -- to write only the files")
	}
	return positional, err
}

func (c *runCmd) check(args []string) (err error) {
	if err := c.checkFileFlags(len(args) > 1); err != nil {
		return err
	}
	if len(args) > 1 && args[1] != "" && strings.Trim(args[1], typographicDashes) == "" {
		return fmt.Errorf("%s is a typographic dash; type --", args[1])
	}
	if len(args) > 3 && args[2] == "--" && validNamespace(args[1]) {
		if _, err := exec.LookPath(args[1]); err != nil {
			return errors.New("separate namespaces with commas, as in common,web")
		}
	}
	if c.options.splay < 0 || c.options.probation < 0 || c.options.killTimeout < 0 {
		return errors.New("-splay, -healthy and -kill must not be negative")
	}
	if c.signal != "" && !strings.EqualFold(c.signal, "none") {
		s, ok := reloadSignals[strings.TrimPrefix(strings.ToUpper(c.signal), "SIG")]
		if !ok {
			names := append(slices.Sorted(maps.Keys(reloadSignals)), "none")
			return fmt.Errorf("-signal %s: must be %s", c.signal, strings.Join(names, ", "))
		}
		c.options.reloadSignal = s
	}
	c.options.isService = c.hasFlag("splay") || c.hasFlag("signal") || c.hasFlag("healthy")
	if c.options.once && c.options.isService {
		return errors.New("-once is for a job and cannot be combined with -splay, -signal or -healthy")
	}
	c.options.inPlace = c.signal != ""
	if len(args) == 1 {
		c.options.isService, c.options.inPlace, c.delivery.filesOnly = !c.options.once, true, true
		if !c.hasFlag("healthy") { // there is no process that could fail
			c.options.probation = 0
		}
	}
	if c.refs, err = parseArgReferences(args[0], time.Now()); err != nil {
		return err
	}
	return c.limits.check(c.refs)
}

// checkFileFlags rejects the flags that need -file, or that -file makes pointless.
func (c *runCmd) checkFileFlags(hasCommand bool) error {
	noSignal := strings.EqualFold(c.signal, "none")
	switch {
	case c.delivery.files == nil && !hasCommand:
		return errTooFewArgs
	case c.delivery.files == nil && noSignal:
		return errors.New("-signal none needs -file, because the variables of a running program cannot change")
	case c.delivery.files == nil:
		return c.rejectFlags("without -file", "mode", "validate")
	case c.hasFlag("validate") && strings.TrimSpace(c.options.files.validator) == "":
		return errors.New("-validate is empty; is a shell variable unset?")
	case !hasCommand && noSignal:
		return c.rejectFlags("without a command", "env", "kill")
	case !hasCommand:
		return c.rejectFlags("without a command", "env", "kill", "signal")
	case c.delivery.filesOnly:
		return c.rejectFlags("with -file PATH, which replaces the variables", "env")
	}
	return nil
}

// run runs the command and exits the way it does. With -once, the command replaces this process.
func (c *runCmd) run(ctx context.Context, args []string) error {
	latest, err := c.initialLayers(ctx, c.refs)
	if err != nil {
		return err
	}
	s := &supervisor{
		runOptions:    c.options,
		settingsState: settingsState{latest: latest},
		client:        &c.apiClient,
		namespaces:    c.refs,
		command:       args[1:],
		id:            strconv.FormatUint(rand.Uint64(), 36),
		changes:       make(chan layerChange),
		signals:       make(chan os.Signal, 8),
		ignored:       ignoredSignals(),
	}
	if err := s.chooseInitialSettings(); err != nil {
		return err
	}

	isInit := os.Getpid() == 1 // a container's init process has to stay and reap orphans
	runtime.LockOSThread()     // a child is killed when the thread that started it exits; see setProcAttr
	switch {
	case len(s.command) == 0 && s.once:
		err = s.installCurrent()
	case len(s.command) == 0:
		err = s.runSidecar(ctx)
	case s.once && !isInit && runtime.GOOS != "windows":
		if err = s.installCurrent(); err == nil {
			err = reportStartError(s.command[0], execCommand(newCommand(s.command, s.current.commandEnv()), s.ignored))
		}
	default:
		s.setUp(ctx)
		err = s.run()
		s.systemd.close()
	}
	if sig, ok := errors.AsType[signalError](err); ok {
		return sig.reraise(isInit)
	}
	return err
}

// A supervisor runs a child process and keeps its settings up to date. Other goroutines use only
// changes, reports, notices and the fields that never change.
type supervisor struct {
	runOptions
	settingsState
	client     *apiClient
	namespaces references
	command    []string                        // empty for a sidecar
	id         string                          // identifies this run in status reports
	reports    atomic.Pointer[[]programReport] // current status, one per namespace
	notices    noticeQueue

	phase          phase
	child          *child
	restarted      bool           // restarted for a change, with no clean exit since, so it is a service
	detector       *jobDetector   // nil if a flag specifies job or service
	deferredChange bool           // a job missed a change, and the user has not been warned yet
	signalled      bool           // a signal was forwarded since the child received its settings
	stopSignal     syscall.Signal // SIGINT or SIGQUIT, if one arrived during a restart
	preexisting    []int          // descendants that the child did not start

	stopWatching context.CancelFunc

	changes chan layerChange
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

// A layerChange delivers the new settings of one namespace.
type layerChange struct {
	index int // into supervisor.namespaces
	layer layer
	done  chan struct{} // closed once the status reports reflect the change
}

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
	s.publishReports()
	ctx, s.stopWatching = context.WithCancel(ctx)
	for i, ref := range s.namespaces {
		if !s.once && !ref.isPast() {
			client := *s.client // each watcher fails over independently
			go s.watch(ctx, &client, i, s.latest[i])
		}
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

// watch long-polls the namespace with the given index until ctx ends, and sends its changes to
// s.changes. Each poll carries the current status report.
func (s *supervisor) watch(ctx context.Context, client *apiClient, index int, last layer) {
	ref := s.namespaces[index]
	reconnect := retryPolicy{
		pause:      time.Second,
		retryable:  func(error) bool { return ctx.Err() == nil },
		warn:       func(err error) { s.notices.add("%s: %v; keeping the current settings", ref, err) },
		warnOnEach: true,
	}
	for {
		pause := time.After(time.Second) // poll at most once a second
		report := (*s.reports.Load())[index]
		timeout := report.pollTimeout()
		if report.State == stateStarting { // a probation that begins during the poll may end before it
			timeout = min(timeout, max(s.probation, time.Second))
		}
		next, err := client.pollLayer(ctx, ref, last, report, timeout)
		if err != nil { // not reported, because Ctrl-Z may have suspended this process
			time.Sleep(time.Second)
			reconnect.do(ctx, func() error {
				// The server may have been replaced, so the old ETag means nothing.
				next, err = client.fetchLayer(ctx, ref, linearizable)
				return err
			})
		}
		if err != nil {
			return // ctx has ended
		}
		if next.ETag != last.ETag || !maps.Equal(next.Entries, last.Entries) {
			last = next
			for _, note := range last.notes {
				s.notices.add("%s", note)
			}
			if err := client.writeCache(references{ref}, layers{last}); err != nil {
				s.notices.add(cacheWarning, err)
			}
			done := make(chan struct{})
			s.changes <- layerChange{index, last.decrypt(), done}
			<-done // the next poll must report the effect of this change
		}
		<-pause
	}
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

	s.stopWatching() // a later poll would replace the report
	s.updateTimer = nil
	ctx, cancel := context.WithTimeout(context.Background(), failoverTimeout)
	defer cancel()
	client := *s.client
	client.sendReports(ctx, s.namespaces, s.latest, s.newReports())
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
		case change := <-s.changes:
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

// publishReports updates the status reports that the watchers send with their next long polls.
func (s *supervisor) publishReports() {
	reports := s.newReports()
	previous := s.reports.Swap(&reports)

	// These two states end a -wait, so they cannot be left to the next long poll.
	state := reports[0].State
	stateChanged := previous == nil || (*previous)[0].State != state
	if stateChanged && (state == stateFailed || state == stateNextStart) {
		client := *s.client
		go client.sendReports(context.Background(), s.namespaces, slices.Clone(s.latest), reports)
	}
}

// newReports returns the current status, one report per namespace.
func (s *supervisor) newReports() (reports []programReport) {
	report := programReport{ID: s.id, Name: s.reportName(), Since: time.Now().UTC().Truncate(time.Second)}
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
	if previous := s.reports.Load(); previous != nil && (*previous)[0].State == report.State {
		report.Since = (*previous)[0].Since
	}

	for i := range s.namespaces {
		report.Revision, report.Seen = s.current[i].revision(), s.latest[i].revision()
		if report.State == stateFailed {
			report.Revision, report.Reason = s.lastGood()[i].revision(), singleLine(s.failures[i], 200)
		}
		reports = append(reports, report)
	}
	return reports
}

// sendReports delivers status reports immediately. If that fails, the next long poll carries them.
func (c *apiClient) sendReports(ctx context.Context, namespaces references, latest layers, reports []programReport) {
	for i, ref := range namespaces {
		if !ref.isPast() {
			c.pollLayer(ctx, ref, latest[i], reports[i], time.Millisecond)
		}
	}
}

// pollTimeout returns how long a long poll that carries this report may last: until the state is
// expected to change.
func (r programReport) pollTimeout() time.Duration {
	if r.Until == nil {
		return longPollWait
	}
	d := time.Until(*r.Until)
	if r.State == stateWaiting {
		d += time.Second // allow for the restart
	}
	return min(max(d, time.Second), longPollWait)
}

// reportName returns the display name of the command on this host, such as api@srv3. A sidecar is
// named after its first file.
func (s *supervisor) reportName() string {
	var command string
	if len(s.command) > 0 {
		command = s.command[0]
	} else {
		command = s.client.delivery.files[0].path
	}
	host, _ := os.Hostname()
	host, _, _ = strings.Cut(host, ".")
	return singleLine(filepath.Base(command), 60) + "@" + singleLine(cmp.Or(host, "unknown"), 60)
}

// singleLine replaces control characters, which the server rejects, and truncates text to n bytes.
func singleLine(text string, n int) string {
	return truncate(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text), n)
}

// settingsState tracks which settings the child has, had and should have.
type settingsState struct {
	latest    layers   // as on the server
	attempted layers   // the newest that were tried, even if they were rolled back
	current   layers   // what the child runs with
	fallbacks []layers // earlier settings, oldest first; set only during probation
	failures  []string // by layer, why the latest settings were rejected; nil if they were not
}

// advance switches to the latest settings and keeps the current ones as a fallback.
func (s *settingsState) advance() {
	const maxFallbacks = 10 // a child whose settings change constantly never leaves probation
	s.fallbacks = append(s.fallbacks[max(0, len(s.fallbacks)-maxFallbacks):], s.current)
	s.markCurrent()
}

// markCurrent records that the child has the latest settings.
func (s *settingsState) markCurrent() {
	s.current, s.attempted, s.failures = slices.Clone(s.latest), slices.Clone(s.latest), nil
}

// rollBack switches to the most recent fallback.
func (s *settingsState) rollBack() {
	last := len(s.fallbacks) - 1
	s.current, s.fallbacks = s.fallbacks[last], s.fallbacks[:last]
}

// lastGood returns the newest settings that are not on probation. A failed report names these,
// because a rollout takes the revision in it as a success.
func (s *settingsState) lastGood() layers {
	if len(s.fallbacks) > 0 {
		return s.fallbacks[0]
	}
	return s.current
}

// fail records that the latest settings were rejected. Only the layers that changed get a reason,
// because every reader of a namespace sees its reports.
func (s *settingsState) fail(reason func(index int) string) {
	s.failures = make([]string, len(s.latest))
	for i := range s.latest {
		if !s.latest[i : i+1].sameOutput(s.current[i : i+1]) {
			s.failures[i] = reason(i)
		}
	}
}

// A noticeQueue prints warnings. It holds them back while the child is drawing on the terminal or
// prompting for a password.
type noticeQueue struct {
	mu    sync.Mutex // protects lines
	lines []string
}

func (q *noticeQueue) add(format string, args ...any) {
	q.mu.Lock()
	q.lines = append(q.lines, fmt.Sprintf(format, args...))
	q.mu.Unlock()
	if canPrintNotice() {
		q.flush()
	}
}

func (q *noticeQueue) flush() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, line := range q.lines {
		warnf("%s", line)
	}
	q.lines = nil
}

// A child is a process that the supervisor has started.
type child struct {
	cmd         *exec.Cmd
	exited      chan struct{} // closed when the process has exited
	sharesGroup bool          // it is in the supervisor's process group
}

// newCommand returns a command that inherits the standard streams and the environment, plus env.
func newCommand(command []string, env map[string]string) *exec.Cmd {
	file := command[0]
	if path, ok := env["PATH"]; ok {
		file = lookPathIn(path, file)
	}
	cmd := exec.Command(file, command[1:]...)
	cmd.Args[0] = command[0]
	if errors.Is(cmd.Err, exec.ErrDot) { // honour "." in PATH, as a shell does
		cmd.Err = nil
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = environWith(env)
	return cmd
}

// environWith returns the environment of this process, plus env.
func environWith(env map[string]string) []string {
	environ := os.Environ()
	for name, value := range env {
		environ = append(environ, name+"="+value)
	}
	return environ
}

// lookPathIn searches the directories in path for command. It returns command if there is no match.
func lookPathIn(path, command string) string {
	if strings.ContainsRune(command, os.PathSeparator) {
		return command
	}
	for _, dir := range filepath.SplitList(path) {
		file := filepath.Join(dir, command)
		if _, err := exec.LookPath(file); err == nil {
			return file
		}
	}
	return command
}

// startChild starts cmd. On a terminal the child stays in this process group, so that job control,
// make and scripts treat both processes as one. Otherwise it gets its own group, so that a signal
// to this group does not reach it twice.
func startChild(cmd *exec.Cmd) (*child, error) {
	c := &child{cmd: cmd, exited: make(chan struct{}), sharesGroup: hasTerminal()}
	setProcAttr(cmd, !c.sharesGroup)
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		cmd.Wait()
		close(c.exited)
	}()
	return c, nil
}

func (c *child) pid() int { return c.cmd.Process.Pid }

// exitError returns a signalError or an exitStatus, or nil if the child exited successfully.
func (c *child) exitError() error {
	status := c.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return signalError(status.Signal())
	}
	if status.ExitStatus() != 0 {
		return exitStatus(status.ExitStatus())
	}
	return nil
}

// reportStartError prints why a command could not be started, and returns the status that a shell
// would exit with.
func reportStartError(name string, err error) exitStatus {
	switch {
	case errors.Is(err, fs.ErrNotExist) && fileExists(name):
		warnf("cannot start %s: its interpreter or a shared library is missing", name)
	case errors.Is(err, exec.ErrNotFound) && strings.Contains(name, " "):
		warnf("command not found: %[1]s; to run a shell command line, use sh -c %[1]s", shellQuote(name))
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		warnf("command not found: %s; check the spelling and PATH", name)
	case errors.Is(err, fs.ErrPermission):
		warnf("cannot start %s: permission denied; make it executable with chmod +x", name)
	case errors.Is(err, syscall.ENOEXEC):
		warnf("cannot start %s: not an executable; a script needs a first line such as #!/bin/sh", name)
	case errors.Is(err, syscall.E2BIG):
		warnf("cannot start %s: arguments and environment are too large; move some settings to a file", name)
	default:
		warnf("%v", err)
	}
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return 127
	}
	return 126
}

// exitStatus is an error that makes the process exit with that status and print nothing.
type exitStatus int

func (e exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// signalError reports that a signal terminated the child.
type signalError syscall.Signal

func (e signalError) Error() string { return fmt.Sprintf("signal %d (%v)", int(e), syscall.Signal(e)) }

// reraise terminates this process with the same signal, so that scripts, make and systemd see what
// they would see without the supervisor. PID 1 cannot die from a signal, and a core dump of the
// supervisor would be useless, so in those cases it returns the shell's status, 128+n.
func (e signalError) reraise(isInit bool) error {
	sig := syscall.Signal(e)
	if !isInit && slices.Contains([]syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL}, sig) {
		raise(sig)
		time.Sleep(time.Second) // delivery is asynchronous, and the signal may be ignored
	}
	return exitStatus(128 + int(sig))
}

// A jobDetector infers from the standard streams whether the child is a job, when no flag says so.
// A job must not be restarted: it would repeat its output, lose the input it has consumed, or
// interrupt an interactive user. Once the child looks like a job, it stays one.
//
// A nil *jobDetector never detects a job.
type jobDetector struct {
	reason string // completes "the program ..."; empty while the child may be a service

	stdinOffset  int64       // initial offset if stdin is a file, otherwise -1
	inputArrived func() bool // set if stdin is a pipe or a socket
}

// newJobDetector must be called before the child starts.
func newJobDetector() *jobDetector {
	d := &jobDetector{stdinOffset: -1}
	if stdoutIsOutputFile() {
		d.reason = "writes to a file"
	}

	stdin, err := os.Stdin.Stat()
	if err != nil {
		return d
	}
	if stdin.Mode().IsRegular() {
		d.stdinOffset, _ = os.Stdin.Seek(0, io.SeekCurrent)
	}
	// A pipe alone proves nothing: process managers and cron give services one that stays empty.
	if stdin.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0 {
		d.inputArrived, err = watchInput()
		if err != nil && d.reason == "" { // running a job twice is worse than not restarting a service
			d.reason = "has an input pipe or socket that cannot be watched"
		}
	}
	return d
}

// stdoutIsOutputFile reports whether stdout is a file other than a log, as in
// "confman run web -- pg_dump >dump". A log is opened for appending, or also receives stderr.
func stdoutIsOutputFile() bool {
	stdout, err := os.Stdout.Stat()
	if err != nil || !stdout.Mode().IsRegular() || isAppendMode(os.Stdout) {
		return false
	}
	stderr, err := os.Stderr.Stat()
	return err != nil || !os.SameFile(stdout, stderr)
}

// check looks for new evidence that the child is a job.
func (d *jobDetector) check() {
	if d == nil || d.reason != "" {
		return
	}
	if d.stdinOffset >= 0 {
		if offset, err := os.Stdin.Seek(0, io.SeekCurrent); err == nil && offset != d.stdinOffset {
			d.reason = "reads a file"
		}
	}
	if d.inputArrived != nil && d.inputArrived() {
		d.reason = "reads its input"
	}
	if childUsesTerminal() {
		d.reason = "uses the terminal"
	}
}

func (d *jobDetector) isJob() bool { return d != nil && d.reason != "" }
