// This file decides whether a change restarts the command of "confman run", when no flag says so: only on
// a terminal, and only if the command is not interactive. Nothing in it applies to -once or -rolling.

package main

import (
	"os"
	"time"
)

// A jobDetector takes the child for a job unless a user watches it on a terminal. A job must not be
// restarted: it would repeat its output, lose the input it has consumed, or interrupt an
// interactive user. Once the child looks like a job, it stays one.
//
// A nil *jobDetector, as when a flag has decided, never detects a job and has no doubts.
type jobDetector struct {
	in      *instance
	notices *noticeQueue
	ticker  <-chan time.Time

	reason       string // completes "the application ..."; empty while the child may be a service
	hasAnnounced bool
	wasRestarted bool // for a change, with no clean exit since, so it is a service
	owesWarning  bool // a job has missed a change, and the user has not been warned yet
}

func newJobDetector(in *instance, notices *noticeQueue, onTerminal bool) *jobDetector {
	d := &jobDetector{in: in, notices: notices, ticker: time.Tick(time.Second)}
	switch {
	case !onTerminal:
		d.reason = reasonUnattended
	case !isTerminal(os.Stdin):
		d.reason = "has redirected input"
	}
	return d
}

// check looks for new evidence that the child is a job.
func (d *jobDetector) check() {
	if d != nil && d.reason == "" && childUsesTerminal() {
		d.reason = "uses the terminal"
	}
}

func (d *jobDetector) isJob() bool { return d != nil && d.reason != "" }

// isUnattended reports whether the child may well be a service, although no change restarts it.
func (d *jobDetector) isUnattended() bool { return d != nil && d.reason == reasonUnattended }

// announce tells the user, at the first start, whether a change restarts the command.
func (d *jobDetector) announce() {
	if d == nil || d.hasAnnounced {
		return
	}
	d.hasAnnounced = true
	switch {
	case d.isUnattended():
		d.notices.add("this command ignores changes, because it %s; %s", d.reason, modeHint)
	case d.isJob():
		d.notices.add("this command ignores changes, because it %s", d.reason)
	default:
		d.notices.add("a change restarts this command, unless it is interactive; -once prevents that")
	}
}

// noteRestart records that the command has been restarted for a change, now or in an earlier run.
func (d *jobDetector) noteRestart() {
	if d != nil {
		d.wasRestarted = true
	}
}

// isUnproven reports whether the command could be a job that is not interactive.
func (d *jobDetector) isUnproven() bool { return d != nil && !d.wasRestarted }

// due receives when it is time to call poll.
func (d *jobDetector) due() <-chan time.Time {
	if d == nil {
		return nil
	}
	return d.ticker
}

// poll looks for new evidence, and prints what had to wait for the terminal.
func (d *jobDetector) poll() {
	d.check()
	if canPrintNotice() {
		d.notices.flush()
		d.warnMissedChange()
	}
}

// withholdsChange reports whether the child is a job, which must not get the latest settings. If
// so, it warns as soon as it can.
func (d *jobDetector) withholdsChange() bool {
	d.check()
	if !d.isJob() {
		return false
	}
	d.owesWarning = true
	if canPrintNotice() {
		d.warnMissedChange()
	}
	return true
}

// warnMissedChange warns, once per change, that a job is running with outdated settings.
func (d *jobDetector) warnMissedChange() {
	if d == nil || !d.owesWarning {
		return
	}
	d.owesWarning = false
	hint := "run it again to get the change"
	if d.isUnattended() {
		hint = modeHint
	}
	if in := d.in; !in.latest.sameOutput(in.current) {
		warnf("%s changed, but the application %s and will not be restarted; %s",
			in.latest.describeChange(in.current, in.namespaces), d.reason, hint)
	}
}
