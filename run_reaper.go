// This file looks after the processes that the application's child leaves behind.

package main

import (
	"os"
	"slices"
	"syscall"
	"time"
)

// A reaper looks after the descendants of the child, which this process adopts when their parents
// exit.
type reaper struct {
	wake        chan os.Signal // receives when any child exits or stops, and when reap must try again
	preexisting []int          // descendants that the child did not start
	detached    map[int]string // as of the last call of warnAboutSurvivors
	probe       *healthProbe   // waits for its own commands; may be nil
	notices     *noticeQueue

	scanDue   <-chan time.Time // receives when it is time to call scan
	scanPause time.Duration
}

// newReaper must be called before the first child starts.
func newReaper(probe *healthProbe, notices *noticeQueue) reaper {
	return reaper{wake: becomeSubreaper(), preexisting: new(child).descendants(nil), detached: detachedOrphans(), probe: probe, notices: notices}
}

// beginScans must be called when a child has started.
func (r *reaper) beginScans() {
	r.scanPause = 50 * time.Millisecond
	r.scanDue = time.After(r.scanPause)
}

// scan looks for the sessions of su, which may exit without a signal from this process. The pause
// doubles, because su usually comes early, and each scan reads all of /proc.
func (r *reaper) scan(c *child) {
	c.noteSessions()
	r.scanPause *= 2
	r.scanDue = time.After(r.scanPause)
}

// reap reaps the orphans that have exited. No further SIGCHLD announces those that are hidden
// behind the child or a probe, so it arranges to be called again once that has been waited for.
func (r *reaper) reap(c *child) {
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

// stopDescendants ends the processes that the child left behind. Each gets SIGTERM once, when this
// process adopts it, so that a server can stop its own workers. Those that have had no signal by the
// timeout get it then, and the same time again.
func (r *reaper) stopDescendants(c *child, timeout time.Duration) {
	signalled := map[int]bool{}
	terminateNew := func(pids []int) (count int) {
		for _, pid := range pids {
			if !signalled[pid] {
				signalled[pid] = true
				terminate(pid)
				count++
			}
		}
		return count
	}
	remaining := r.awaitDescendants(c, timeout, func(pids []int) {
		terminateNew(slices.DeleteFunc(slices.Clone(pids), func(pid int) bool { return !isAdopted(pid) }))
	})
	if remaining == nil {
		return
	}
	r.notices.add("processes of the application are still running %v after SIGTERM; "+killAdvice, timeout)
	if terminateNew(remaining) > 0 {
		r.awaitDescendants(c, timeout, func([]int) {})
	}
	r.awaitDescendants(c, time.Second, func(pids []int) {
		for _, pid := range pids {
			signalProcess(pid, syscall.SIGKILL)
		}
	})
}

// awaitDescendants calls act with the descendants, at least once if there are any, until they have
// exited or the timeout has passed. It returns those that remain.
func (r *reaper) awaitDescendants(c *child, timeout time.Duration, act func(pids []int)) []int {
	start := time.Now()
	for isFirst := true; ; isFirst = false {
		reapOrphans() // the child and the probes have been waited for
		remaining := c.descendants(r.preexisting)
		if remaining == nil || !isFirst && time.Since(start) > timeout {
			return remaining
		}
		act(remaining)
		time.Sleep(min(20*time.Millisecond+time.Since(start)/20, 250*time.Millisecond)) // each round reads all of /proc
	}
}

// warnAboutSurvivors names, once, each process of an earlier child that has a session of its own. It
// may hold the port that the next child needs.
func (r *reaper) warnAboutSurvivors() {
	current := detachedOrphans()
	for pid, name := range current {
		if _, isKnown := r.detached[pid]; !isKnown {
			r.notices.add("%s (PID %d) has survived the restart, because it has its own session; "+
				"if it is the server, stop it, and have your script start it with exec", sanitize(name), pid)
		}
	}
	r.detached = current
}
