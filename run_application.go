// This file holds the life cycle of the application's process: how it is started, signaled and
// stopped.

package main

import (
	"errors"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

// A phase determines what the supervisor does when the child exits.
type phase int

const (
	phaseRunning     phase = iota
	phaseRestarting        // the child was sent its stop signal, and will be restarted with the current settings
	phaseUpdating          // likewise, but with the settings that are the latest once it has exited
	phaseInterrupted       // the child got Ctrl-C or SIGQUIT, which it may survive
	phaseStopping          // the supervisor was asked to exit
)

func (p phase) isRestarting() bool { return p == phaseRestarting || p == phaseUpdating }

func (p phase) isStopping() bool { return p == phaseInterrupted || p == phaseStopping }

// An application is one child after another. That of a sidecar has no child, and stays in
// phaseRunning.
type application struct {
	command      []string
	stopSignal   syscall.Signal // asks the child to exit
	killTimeout  time.Duration
	notices      *noticeQueue
	mask         *masker
	replacesExec bool          // it is a job, and the supervisor stays only for -mask
	systemd      *systemdProxy // set by open
	onStart      func()        // called just before each child starts

	child          *child
	phase          phase
	forwarded      []syscall.Signal // since the child received its settings, except terminalSignals
	forwardedAt    time.Time        // the last of those
	isDraining     bool             // the server has had stopSignal for a restart, and no request to stop has followed
	stopRequest    syscall.Signal   // the last signal that has asked the supervisor to exit
	stopRequestAt  time.Time        // when that arrived
	stoppedWith    syscall.Signal   // what the supervisor was stopped with, if the child got stopSignal
	killTimer      <-chan time.Time // receives when it is time to call kill
	interruptTimer <-chan time.Time // in phaseInterrupted, receives when it is time to call resume
}

// open prepares for the first child. Call close after the last.
func (a *application) open() { a.systemd = newSystemdProxy() }

func (a *application) close() { a.systemd.close() }

func (a *application) isSidecar() bool { return len(a.command) == 0 }

// start starts a child. If that fails, it prints the reason and returns an exitStatus.
func (a *application) start(env map[string]string, signals signalInbox) error {
	a.phase = phaseRunning
	a.forwarded, a.stoppedWith = nil, 0
	a.isDraining = false
	a.killTimer, a.interruptTimer = nil, nil
	cmd := newCommand(a.command, env)
	cmd.Stdout, cmd.Stderr = a.mask.streams()
	a.systemd.prepare(cmd)
	a.onStart()

	signals.restoreIgnored()
	child, err := startChild(cmd, a.stopSignal, a.replacesExec)
	signals.catchAll()
	if err != nil {
		return reportStartError(a.command[0], cmd.Path, err)
	}
	a.child = child
	return nil
}

// exited is closed when the child has exited. Then call finish.
func (a *application) exited() <-chan struct{} {
	if a.child == nil {
		return nil
	}
	return a.child.exited
}

// finish returns how the child has exited; see child.exitError.
func (a *application) finish() error {
	a.systemd.beginRestart()
	return a.child.exitError()
}

// reload tells the child that it has new settings, unless sig is 0.
func (a *application) reload(sig syscall.Signal) {
	a.forwarded = nil
	if sig != 0 {
		a.child.signal(sig)
	}
}

// beginRestart asks the child to exit. p is phaseRestarting or phaseUpdating.
func (a *application) beginRestart(p phase) {
	a.systemd.beginRestart()
	a.phase, a.killTimer = p, time.After(a.killTimeout)
	a.isDraining = !slices.Contains(shellIgnoredSignals, a.stopSignal)
	a.child.signal(a.stopSignal)
}

// killAdvice ends the notice about a process that has outlasted -kill.
const killAdvice = "raise -kill to wait longer, and have a start script run the server with exec"

// kill kills a child that has ignored the stop signal of a restart.
func (a *application) kill() {
	a.notices.add("killing the application, which is still running %v after its stop signal; "+killAdvice, a.killTimeout)
	a.child.signal(syscall.SIGKILL)
}

// forward passes a signal that the supervisor received on to the child. SIGTERM becomes its stop
// signal.
func (a *application) forward(sig syscall.Signal) {
	isRepeat := sig == a.stopRequest && time.Since(a.stopRequestAt) < signalRepeatWindow
	if isRepeat && !a.replacesExec {
		return
	}
	if !slices.Contains(terminalSignals, sig) {
		a.forwardedAt = time.Now()
		if !slices.Contains(a.forwarded, sig) {
			a.forwarded = append(a.forwarded, sig)
		}
	}
	isInterrupt := sig == syscall.SIGINT || sig == syscall.SIGQUIT
	if isInterrupt && a.phase.isRestarting() {
		a.stoppedWith = sig
	}

	mayBeFromKeyboard := isInterrupt && a.child.sharesGroup
	switch {
	case mayBeFromKeyboard && inForeground(): // the terminal has signalled the child too
		a.interrupt()
	case sig == a.stopSignal && isResize(sig): // it would stop the child
	case sig == syscall.SIGTERM, sig == a.stopSignal:
		a.stop(sig)
	case sig == syscall.SIGQUIT && !a.phase.isRestarting(): // it stops php-fpm, but a JVM only prints its threads
		a.interrupt()
		a.child.signal(sig)
	case isInterrupt: // a request to stop, however long that takes
		a.enterStopping(sig)
		a.child.signal(sig)
	default:
		a.child.signal(sig)
	}
}

// interrupt holds changes back until the child has exited, or has outlived a signal by -kill.
func (a *application) interrupt() {
	if a.phase != phaseStopping {
		a.phase = phaseInterrupted
		a.interruptTimer = time.After(a.killTimeout)
	}
}

// stop asks the child to exit for good, because the supervisor has received sig. Its sender decides
// how long the child may take.
func (a *application) stop(sig syscall.Signal) {
	mayBeIgnored := a.stopSignal != syscall.SIGTERM || a.isDraining
	if a.phase != phaseStopping && mayBeIgnored {
		time.AfterFunc(a.killTimeout, a.noteSlowStop)
	}
	a.enterStopping(sig)
	a.stoppedWith = sig
	a.killTimer = nil
	a.systemd.beginStop()
	if !a.isDraining { // a worker such as RQ takes a second signal as an order to kill its task
		a.child.signal(a.stopSignal)
	}
	a.isDraining = false
}

// enterStopping records that a signal has asked the supervisor to exit.
func (a *application) enterStopping(sig syscall.Signal) {
	a.phase = phaseStopping
	a.interruptTimer = nil
	a.stopRequest = sig
	a.stopRequestAt = time.Now()
}

// noteSlowStop explains why the supervisor has not exited. A shell ignores some stop signals.
func (a *application) noteSlowStop() {
	a.notices.add("still waiting for the application, %v after its stop signal; a start script must run the server with exec", a.killTimeout)
}

// isResize reports whether a signal may only mean that the terminal has changed its size.
func isResize(sig syscall.Signal) bool { return slices.Contains(terminalSignals, sig) && hasTerminal() }

// resume concludes that the child has survived Ctrl-C or SIGQUIT.
func (a *application) resume() { a.phase, a.interruptTimer = phaseRunning, nil }

// followSuspension suspends the supervisor if Ctrl-Z has suspended the child.
func (a *application) followSuspension() {
	if a.child.sharesGroup && hasTerminal() {
		suspendWithChild(a.child.pid())
	}
}

// wasStoppedByUser reports whether a signal from outside explains why the child exited with err. One
// that the child has survived for a second explains nothing.
func (a *application) wasStoppedByUser(err error, reloadSignal syscall.Signal) bool {
	if a.forwarded != nil && a.child.exitedAt.Sub(a.forwardedAt) <= time.Second {
		return true
	}
	status, _ := errors.AsType[exitStatus](err)
	if slices.Contains(a.forwarded, syscall.Signal(status-128)) { // as a JVM or a shell reports it
		return true
	}
	fatal, _ := errors.AsType[signalError](err)
	sig := syscall.Signal(fatal)
	hungUp := sig == syscall.SIGHUP && reloadSignal != syscall.SIGHUP // not a failed reload
	askedToStop := sig == syscall.SIGINT || sig == syscall.SIGTERM || sig == a.stopSignal
	return hungUp || askedToStop || slices.Contains(a.forwarded, sig)
}

// stopError returns what the supervisor exits with, given that the child of a stopping application
// exited with err. The user's signal takes the place of the one that the supervisor has chosen.
func (a *application) stopError(err error) error {
	if a.stoppedWith != 0 && err == signalError(a.stopSignal) {
		return signalError(a.stoppedWith)
	}
	return err
}

// A signalInbox receives the signals that are sent to the supervisor.
type signalInbox struct {
	received chan os.Signal
	ignored  []os.Signal    // signals that the child inherits as ignored, as under nohup
	stop     syscall.Signal // -stop-signal
}

// newSignalInbox returns an inbox that catches nothing yet.
func newSignalInbox(stop syscall.Signal) signalInbox {
	return signalInbox{make(chan os.Signal, 8), ignoredSignals(), stop}
}

// catchAll catches every signal that can be forwarded.
func (b signalInbox) catchAll() { signal.Notify(b.received, forwardedSignals...) }

// catchStops catches only stopSignals.
func (b signalInbox) catchStops() { signal.Notify(b.received, b.stopSignals()...) }

// restoreIgnored ignores what was ignored at startup, so that a new child inherits the disposition.
func (b signalInbox) restoreIgnored() {
	if len(b.ignored) > 0 {
		signal.Ignore(b.ignored...)
	}
}

// stopSignals returns the signals that ask the supervisor to exit.
func (b signalInbox) stopSignals() []os.Signal {
	all := []os.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT}
	if !isResize(b.stop) {
		all = append(all, b.stop)
	}
	return slices.DeleteFunc(all, func(sig os.Signal) bool { return slices.Contains(b.ignored, sig) })
}

// endsCommand reports whether a signal is one by which users end a command.
func (b signalInbox) endsCommand(sig os.Signal) bool {
	isHangup := sig == syscall.SIGHUP && !slices.Contains(b.ignored, sig)
	return isHangup || slices.Contains(b.stopSignals(), sig)
}

// pendingStop drains the signals that arrived while no child was running. If one of them asks the
// supervisor to exit, it is returned as a signalError.
func (b signalInbox) pendingStop() error {
	for len(b.received) > 0 {
		if sig := <-b.received; slices.Contains(b.stopSignals(), sig) {
			return signalError(sig.(syscall.Signal))
		}
	}
	return nil
}
