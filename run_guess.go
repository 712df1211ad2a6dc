// This file guesses whether the command of "confman run" is a job or a service, when no flag says
// so. Nothing in it applies to -once or -rolling.

package main

import (
	"io"
	"io/fs"
	"os"
	"time"
)

// A jobDetector infers from the standard streams whether the child is a job. A job must not be
// restarted: it would repeat its output, lose the input it has consumed, or interrupt an
// interactive user. Once the child looks like a job, it stays one.
//
// A nil *jobDetector, as when a flag has decided, never detects a job and has no doubts.
type jobDetector struct {
	in         *instance
	notices    *noticeQueue
	ticker     <-chan time.Time
	onTerminal bool // see runOptions

	stdinOffset  int64       // initial offset if stdin is a file, otherwise -1
	inputArrived func() bool // set if stdin is a pipe or a socket

	announced    string // the guess that the user was last told
	reason       string // completes "the application ..."; empty while the child may be a service
	wasRestarted bool   // for a change, with no clean exit since, so it is a service
	owesWarning  bool   // a job has missed a change, and the user has not been warned yet
}

// newJobDetector must be called before the child starts.
func newJobDetector(in *instance, notices *noticeQueue, onTerminal bool) *jobDetector {
	d := &jobDetector{in: in, notices: notices, ticker: time.Tick(time.Second), onTerminal: onTerminal, stdinOffset: -1}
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
	isFile := err == nil && stdout.Mode().IsRegular()
	if !isFile || isAppendMode(os.Stdout) {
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
	if d.hasInput() {
		d.reason = "reads its input"
	}
	if childUsesTerminal() {
		d.reason = "uses the terminal"
	}
}

func (d *jobDetector) isJob() bool { return d != nil && d.reason != "" }

// announce tells the user the guess, unless they have been told already. A terminal gets only the
// first guess, and learns of a later one from warnMissedChange.
func (d *jobDetector) announce() {
	if d == nil {
		return
	}
	if d.onTerminal && d.announced != "" {
		return
	}
	if guess := d.describeGuess(); guess != d.announced {
		d.announced = guess
		d.notices.add("%s", guess)
	}
}

func (d *jobDetector) describeGuess() string {
	reason := d.reason
	if reason == "" && d.hasInput() { // as check will find once a child has started
		reason = "reads its input"
	}
	switch {
	case d.onTerminal && reason == "":
		return "a change restarts this command, unless it is interactive; -once prevents that"
	case d.onTerminal:
		return "this command ignores changes, because it " + reason
	case reason == "":
		return "guessing that this is a service, which a change restarts; " + modeHint
	}
	return "guessing that this is a job that ignores changes, because it " + reason + "; " + modeHint
}

func (d *jobDetector) hasInput() bool { return d.inputArrived != nil && d.inputArrived() }

// noteRestart records that the command has been restarted for a change, now or in an earlier run.
func (d *jobDetector) noteRestart() {
	if d != nil {
		d.wasRestarted = true
	}
}

// isUnproven reports whether the command could be a job that the streams do not reveal.
func (d *jobDetector) isUnproven() bool { return d != nil && !d.wasRestarted }

// restartHint returns what to append to the notice of a restart.
func (d *jobDetector) restartHint() string {
	if d.isUnproven() && !d.onTerminal {
		return "; " + modeHint
	}
	return ""
}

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
	d.announce()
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
	hint := modeHint
	if d.onTerminal {
		hint = "run it again to get the change"
	}
	if in := d.in; !in.latest.sameOutput(in.current) {
		warnf("%s changed, but the application %s and will not be restarted; %s",
			in.latest.describeChange(in.current, in.namespaces), d.reason, hint)
	}
}
