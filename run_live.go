// This file holds live settings: those that "confman run -signal" gives an application without a
// restart. A change is signaled only if every setting that it alters is live.

package main

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"
)

// liveNames is the value of -live: names and wildcard patterns, in the form of nestedName. It is nil
// without the flag.
type liveNames []string

// add parses one use of the flag.
func (l *liveNames) add(list string) error {
	names, err := parseNames(list)
	for _, name := range names {
		prefix, suffix, hasWildcard := strings.Cut(name, "*")
		if !hasWildcard {
			*l = append(*l, nestedName(name))
			continue
		}
		// X stands for the wildcard, because a name is spelled differently at its ends.
		prefix, suffix = nestedName(prefix+"X"), nestedName("X"+suffix)
		*l = append(*l, strings.TrimSuffix(prefix, "X")+"*"+strings.TrimPrefix(suffix, "X"))
	}
	return err
}

// match reports whether a key or a variable is listed, in any spelling.
func (l liveNames) match(name string) bool {
	name = nestedName(name)
	return slices.ContainsFunc(l, func(pattern string) bool { return matchWildcard(pattern, name) })
}

// split returns the settings in which the output of two sets of layers differs, by whether they are live.
func (l liveNames) split(before, after layers) (live, others []string) {
	a, b := before.output(), after.output()
	both := slices.Concat(after, before)
	variables, keys := b.changesSince(a)
	var isLive func(name string) bool
	if l != nil {
		isLive = l.withFields(both)
	} else {
		isLive = liveByDefault(both, slices.Concat(a.takeInSecrets, b.takeInSecrets))
	}
	for _, name := range both.publicNames(append(variables, keys...)) {
		if isLive(name) {
			live = append(live, name)
		} else {
			others = append(others, name)
		}
	}
	return live, others
}

// withFields is match, but the name of a JSON value also stands for its fields. Those have names of their
// own with -env dotnet, or once another layer overrides one.
func (l liveNames) withFields(ls layers) func(name string) bool {
	var sections []string
	for _, layer := range ls {
		for key, v := range layer.Entries {
			if v.Type == "json" && l.match(key) {
				sections = append(sections, dotnetSection(key))
			}
		}
	}
	return func(name string) bool {
		own := dotnetSection(name)
		return l.match(name) || slices.ContainsFunc(sections, func(section string) bool { return strings.HasPrefix(own, section) })
	}
}

// liveByDefault tells which settings are live without -live. Few applications log in again when they
// reload, but a proxy does read the file of its private key. derived holds the names of the values that
// refer to a secret.
func liveByDefault(ls layers, derived []string) func(name string) bool {
	d := ls[0].delivery
	isSecret := map[string]bool{}
	for _, name := range derived {
		isSecret[nestedName(name)] = true
	}
	for _, l := range ls {
		for key, v := range l.Entries {
			if isEncrypted(v.Value) && l.suppliesKey(key) && !d.hasOwnFile(key) {
				isSecret[nestedName(key)] = true
			}
		}
	}
	return func(name string) bool { return d.hasOwnFile(name) || d.files != nil && !isSecret[nestedName(name)] }
}

// A reloader tracks what limits a child that takes changes without a restart: only some settings are
// live, it needs time to install its signal handler, and it keeps the variables that it was started with.
type reloader struct {
	signal  syscall.Signal // 0 for none
	live    liveNames
	started layers    // what the child was started with; nil for a sidecar
	readyAt time.Time // when it may be sent the signal
	stale   []string  // by layer, a reason that names the variables that it lacks

	// An application may refuse a reload and stay healthy, so a signal does not show that it can start.
	beforeSignals layers     // what the last child that was signaled had started with, until a later start passes
	suspects      [][]string // by layer; see findSuspects
}

// noteStart records that a child starts with ls, and is given the startup time to get ready.
func (r *reloader) noteStart(ls layers, startup time.Duration) {
	r.started = ls
	r.stale, r.suspects = nil, nil
	r.readyAt = time.Now().Add(startup)
}

// needsRestart reports whether next differs from what the child was started with in a setting that is not
// live. It compares outputs, so a setting changes with those that it refers to.
func (r *reloader) needsRestart(next layers) bool {
	if r.started == nil {
		return false
	}
	_, others := r.live.split(r.started, next)
	return others != nil
}

// hold returns how much longer the child may lack a handler for the signal.
func (r *reloader) hold() time.Duration {
	if r.signal == 0 {
		return 0
	}
	return max(time.Until(r.readyAt), 0)
}

// noteReload records that the child gets the current settings without a restart, and warns about the
// variables that it lacks. They fail nothing, because it may ignore them, as a proxy does those of a
// shared layer.
func (r *reloader) noteReload(current layers, notices *noticeQueue) {
	if r.started == nil {
		return
	}
	r.beforeSignals, r.suspects = r.started, nil

	const format = "the application gets these variables only at its next start: %s"
	all := changedNames(r.started.commandEnv(), current.commandEnv())
	if all != nil {
		notices.add(format, shellJoin(slices.Concat(current, r.started).publicNames(all)))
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

// notePass records that the child works with the current settings.
func (r *reloader) notePass(current layers) {
	r.suspects = nil
	if r.beforeSignals != nil && r.started.sameOutput(current) {
		r.beforeSignals = nil
	}
}

// suspectsReason precedes the names that findSuspects finds.
const suspectsReason = "only signaled since its last good start: "

// findSuspects records and returns the settings that have only been signaled, after the application has
// failed with its last good ones.
func (r *reloader) findSuspects(lastGood layers) (all []string) {
	if r.beforeSignals == nil {
		return nil
	}
	if all, _ = r.live.split(r.beforeSignals, lastGood); all == nil {
		return nil
	}
	isSuspect := map[string]bool{}
	for _, name := range all {
		isSuspect[nestedName(name)] = true
	}
	r.suspects = make([][]string, len(lastGood))
	for i := range r.suspects {
		own, others := r.live.split(r.beforeSignals[i].alone(), lastGood[i].alone())
		r.suspects[i] = slices.DeleteFunc(append(own, others...), func(name string) bool {
			return !isSuspect[nestedName(name)] && !slices.ContainsFunc(all, isFieldOf(name))
		})
	}
	return all
}

func isFieldOf(key string) func(name string) bool {
	section := dotnetSection(key)
	return func(name string) bool { return strings.HasPrefix(dotnetSection(name), section) }
}

// withSuspects adds the suspects to the reason of a failure, for the readers of one layer. With index -1,
// it is for those of any layer. Of other layers, it tells only where to look.
func (r *reloader) withSuspects(reason string, index int) string {
	var parts []string
	for i, names := range r.suspects {
		switch ns := r.started[i].ns; {
		case len(names) == 0:
		case i == index || len(r.suspects) == 1:
			parts = append(parts, shellJoin(names))
		default:
			parts = append(parts, fmt.Sprintf(`the settings that "confman programs %s" names`, ns))
		}
	}
	if parts == nil {
		return reason
	}
	return strings.TrimPrefix(reason+"; "+suspectsReason+strings.Join(parts, ", "), "; ")
}
