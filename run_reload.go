// This file holds what limits an application that takes changes with -signal, instead of a restart.

package main

import (
	"fmt"
	"slices"
	"syscall"
	"time"
)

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
	r.started = ls
	r.stale = nil
	r.readyAt = time.Now().Add(startup)
}

// hold returns how much longer the child may lack a handler for the signal.
func (r *reloader) hold() time.Duration {
	if r.signal == 0 {
		return 0
	}
	return max(time.Until(r.readyAt), 0)
}

// findStaleVariables records and warns about the variables that the child lacks. They fail nothing,
// because the application may fetch its own settings.
func (r *reloader) findStaleVariables(current layers, notices *noticeQueue) {
	if r.started == nil {
		return
	}
	const format = "the application gets these variables only at its next start: %s"
	both := slices.Concat(current, r.started)
	all := changedNames(r.started.commandEnv(), current.commandEnv())
	if all != nil {
		notices.add(format, shellJoin(both.publicNames(all)))
	}
	r.stale = make([]string, len(current))
	for i := range r.stale { // a report must not name the settings of another layer
		own := changedNames(r.started[i].alone().commandEnv(), current[i].alone().commandEnv())
		own = slices.DeleteFunc(own, func(name string) bool { return !slices.Contains(all, name) })
		if len(own) > 0 {
			r.stale[i] = fmt.Sprintf(format, shellJoin(layers{current[i], r.started[i]}.publicNames(own)))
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
