// This file holds the life cycle of the application's process: how it is started, signaled and
// stopped, and what becomes of the processes that it leaves behind.

package main

import (
	"fmt"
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
	phaseRestarting        // the child was sent SIGTERM, and will be restarted with the current settings
	phaseUpdating          // likewise, but with the settings that are the latest once it has exited
	phaseInterrupted       // Ctrl-C was pressed, which the child may survive
	phaseStopping          // the supervisor was asked to exit
)

func (p phase) isRestarting() bool { return p == phaseRestarting || p == phaseUpdating }

func (p phase) isStopping() bool { return p == phaseInterrupted || p == phaseStopping }

// An application is one child after another. That of a sidecar has no child, and stays in
// phaseRunning.
type application struct {
	command     []string
	killTimeout time.Duration
	notices     *noticeQueue
	systemd     *systemdProxy // set by open

	child          *child
	phase          phase
	signalled      bool             // a signal was forwarded since the child received its settings
	stopSignal     syscall.Signal   // SIGINT or SIGQUIT, if one arrived during a restart
	killTimer      <-chan time.Time // receives when it is time to call kill
	interruptTimer <-chan time.Time // in phaseInterrupted, receives when it is time to call resume
}

// open prepares for the first child. Call close after the last.
func (a *application) open() { a.systemd = newSystemdProxy() }

func (a *application) close() { a.systemd.close() }

func (a *application) isSidecar() bool { return len(a.command) == 0 }

// start starts a child. If that fails, it prints the reason and returns an exitStatus.
func (a *application) start(env map[string]string, signals signalInbox) error {
	a.phase, a.signalled, a.stopSignal, a.killTimer, a.interruptTimer = phaseRunning, false, 0, nil, nil
	cmd := newCommand(a.command, env)
	a.systemd.prepare(cmd)

	signals.restoreIgnored()
	child, err := startChild(cmd)
	signals.catchAll()
	if err != nil {
		return reportStartError(a.command[0], err)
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
	if a.signalled = false; sig != 0 {
		a.child.signal(sig)
	}
}

// beginRestart asks the child to exit. p is phaseRestarting or phaseUpdating.
func (a *application) beginRestart(p phase) {
	a.systemd.beginRestart()
	a.phase, a.killTimer = p, time.After(a.killTimeout)
	a.child.signal(syscall.SIGTERM)
}

// kill kills a child that has ignored the SIGTERM of a restart.
func (a *application) kill() {
	a.notices.add("killing the application, which is still running %v after SIGTERM; raise -kill to wait longer", a.killTimeout)
	a.child.signal(syscall.SIGKILL)
}

// forward passes a signal that the supervisor received on to the child.
func (a *application) forward(sig syscall.Signal) {
	a.signalled = a.signalled || !slices.Contains(terminalSignals, sig)
	switch sig {
	case syscall.SIGTERM: // the sender decides how long the child may take
		a.phase, a.interruptTimer, a.killTimer = phaseStopping, nil, nil
		a.systemd.beginStop()
	case syscall.SIGINT, syscall.SIGQUIT:
		if a.phase.isRestarting() {
			a.stopSignal = sig
		}
		if a.child.sharesGroup && inForeground() {
			if a.phase != phaseStopping {
				a.phase, a.interruptTimer = phaseInterrupted, time.After(a.killTimeout)
			}
			return // the terminal has signalled the child too
		}
		a.phase, a.interruptTimer = phaseStopping, nil // a request to stop, however long that takes
	}
	a.child.signal(sig)
}

// resume concludes that the child has survived Ctrl-C.
func (a *application) resume() { a.phase, a.interruptTimer = phaseRunning, nil }

// followSuspension suspends the supervisor if Ctrl-Z has suspended the child.
func (a *application) followSuspension() {
	if a.child.sharesGroup {
		suspendWithChild(a.child.pid())
	}
}

// wasStoppedByUser reports whether a signal from outside explains why the child exited with err.
func (a *application) wasStoppedByUser(err error, reloadSignal syscall.Signal) bool {
	hungUp := err == signalError(syscall.SIGHUP) && reloadSignal != syscall.SIGHUP // not a failed reload
	return a.signalled || hungUp || err == signalError(syscall.SIGINT) || err == signalError(syscall.SIGTERM)
}

// stopError returns what the supervisor exits with, given that the child of a stopping application
// exited with err. It hides the SIGTERM of a restart that the user has interrupted.
func (a *application) stopError(err error) error {
	if a.stopSignal != 0 && err == signalError(syscall.SIGTERM) {
		return signalError(a.stopSignal)
	}
	return err
}

// A signalInbox receives the signals that are sent to the supervisor.
type signalInbox struct {
	received chan os.Signal
	ignored  []os.Signal // signals that the child inherits as ignored, as under nohup
}

// newSignalInbox returns an inbox that catches nothing yet.
func newSignalInbox() signalInbox {
	return signalInbox{make(chan os.Signal, 8), ignoredSignals()}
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
	return slices.DeleteFunc(all, func(sig os.Signal) bool { return slices.Contains(b.ignored, sig) })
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

// A reaper looks after the descendants of the child, which this process adopts when their parents
// exit.
type reaper struct {
	wake        chan os.Signal // receives when any child exits or stops, and when reap must try again
	preexisting []int          // descendants that the child did not start
	probe       *healthProbe   // waits for its own commands; may be nil
}

// newReaper must be called before the first child starts.
func newReaper(probe *healthProbe) reaper {
	return reaper{becomeSubreaper(), descendants(0, nil), probe}
}

// reap reaps the orphans that have exited. No further SIGCHLD announces those that are hidden
// behind the child or a probe, so it arranges to be called again once that has been waited for.
func (r reaper) reap(c *child) {
	if r.probe.reapOrphans(c.pid()) {
		return
	}
	time.AfterFunc(100*time.Millisecond, func() {
		select {
		case r.wake <- nil:
		default:
		}
	})
}

// killDescendants terminates the processes that the child left behind.
func (r reaper) killDescendants(c *child, timeout time.Duration) {
	child := c.pid()
	for _, pid := range descendants(child, r.preexisting) {
		terminate(pid)
	}

	kills := 0
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		reapOrphans() // the child and the probes have been waited for
		remaining := descendants(child, r.preexisting)
		if len(remaining) == 0 || kills > 50 { // give up after a second of SIGKILLs
			return
		}
		if time.Since(start) > timeout {
			kills++
			for _, pid := range remaining {
				signalProcess(pid, syscall.SIGKILL)
			}
		}
	}
}

// A reloader tracks what limits a child that takes changes without a restart: it needs time to
// install its signal handler, and it keeps the variables that it was started with.
type reloader struct {
	signal  syscall.Signal // 0 for none
	started layers         // what the child was started with; nil for a sidecar
	readyAt time.Time      // when it may be sent the signal
	stale   []string       // by layer, a reason that names the variables that it lacks
}

// noteStart records that a child starts with ls, and is given the startup time to get ready.
func (r *reloader) noteStart(ls layers, startup time.Duration) {
	for i, l := range r.started {
		if l.isDeleted() && ls[i].isDeleted() { // the first start has had the layer's own note
			warnf("%s", deletedLayerNote(l.ns))
		}
	}
	r.started, r.stale, r.readyAt = ls, nil, time.Now().Add(startup)
}

// hold returns how much longer the child may lack a handler for the signal.
func (r *reloader) hold() time.Duration {
	if r.signal == 0 {
		return 0
	}
	return max(time.Until(r.readyAt), 0)
}

// findStaleVariables records and warns about the variables that the child lacks. Without files, an
// application that takes a signal reads its own settings, so its variables do not matter.
func (r *reloader) findStaleVariables(current layers, notices *noticeQueue) {
	if r.started == nil || current[0].delivery.files == nil {
		return
	}
	const format = "the application gets these variables only at its next start: %s"
	all := changedNames(r.started.commandEnv(), current.commandEnv())
	if all != nil {
		notices.add(format, shellJoin(all))
	}
	r.stale = make([]string, len(current))
	for i := range r.stale { // a report must not name the settings of another layer
		own := changedNames(r.started[i].alone().commandEnv(), current[i].alone().commandEnv())
		own = slices.DeleteFunc(own, func(name string) bool { return !slices.Contains(all, name) })
		if len(own) > 0 {
			r.stale[i] = fmt.Sprintf(format, shellJoin(own))
		}
	}
}

// staleReason returns the reason for the report of one layer, or "".
func (r *reloader) staleReason(index int) string {
	if r.stale == nil {
		return ""
	}
	return r.stale[index]
}
