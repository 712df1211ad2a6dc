// This file holds live settings: those that "confman run -signal" gives an application without a
// restart. A change is signaled only if every setting that it alters is live.

package main

import (
	"errors"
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

// A settingSource is a stored key that may supply a value of the output.
type settingSource struct {
	key   string
	layer int

	isSecret bool // and has no file of its own
	isJSON   bool // so it supplies the names below its own too
}

// A sourcedOutput is an output that can tell where its values come from.
type sourcedOutput struct {
	output
	sources   map[string][]settingSource // by nestedName
	isDerived map[string]bool            // by nestedName: it refers to a secret
}

func (ls layers) sourcedOutput() sourcedOutput {
	o := sourcedOutput{ls.output(), map[string][]settingSource{}, map[string]bool{}}
	for i, l := range ls {
		for key, v := range l.Entries {
			if l.suppliesKey(key) {
				source := settingSource{key, i, isEncrypted(v.Value) && !l.delivery.hasOwnFile(key), l.keys[key].Type == "json"}
				o.sources[nestedName(key)] = append(o.sources[nestedName(key)], source)
			}
		}
	}
	for _, name := range o.takeInSecrets {
		o.isDerived[nestedName(name)] = !ls[0].delivery.hasOwnFile(name)
	}
	return o
}

// sourcesOf returns the keys that spell a name, and the JSON values that may have it as a field. It omits
// those that a later layer overrides for certain.
func (o sourcedOutput) sourcesOf(name string) []settingSource {
	id := dotnetID(name)
	exact := o.sources[nestedName(name)]
	found := slices.Clone(exact)
	for parent := range keyAncestors(id) {
		for _, s := range o.sources[nestedName(parent)] {
			if s.isJSON {
				found = append(found, s)
			}
		}
	}
	return slices.DeleteFunc(found, func(s settingSource) bool {
		return slices.ContainsFunc(exact, func(later settingSource) bool {
			isSameValue := later.key == s.key || s.isJSON && dotnetID(later.key) == id
			return later.layer > s.layer && !later.isJSON && isSameValue
		})
	})
}

// A valueChange is a variable, a key of a file or a field of one that differs between two outputs.
type valueChange struct {
	sources []settingSource // before and after
	isLive  bool
}

// compare returns the changes between the outputs of two sets of layers.
func (l liveNames) compare(before, after layers) (changes []valueChange) {
	a, b, d := before.sourcedOutput(), after.sourcedOutput(), after[0].delivery
	names := changedNames(a.env, b.env)
	for i, f := range d.files {
		if f.isDocument() {
			names = append(names, changedLeaves(a.files[i], b.files[i])...)
		} else {
			names = append(names, changedNames(a.files[i], b.files[i])...)
		}
	}
	for _, name := range names {
		ch := valueChange{sources: append(a.sourcesOf(name), b.sourcesOf(name)...)}
		if l != nil {
			ch.isLive = l.match(name) || slices.ContainsFunc(ch.sources, func(s settingSource) bool { return l.match(s.key) })
		} else { // few applications log in again when they reload, but a proxy does read the file of its private key
			isSecret := slices.ContainsFunc(ch.sources, func(s settingSource) bool { return s.isSecret })
			isDerived := a.isDerived[nestedName(name)] || b.isDerived[nestedName(name)]
			ch.isLive = d.files != nil && !isSecret && !isDerived
		}
		changes = append(changes, ch)
	}
	return changes
}

// changedLeaves is changedNames for the keys of a file, with the fields of a JSON value in its place. A
// layer that overrides one field turns the others into keys, but leaves them as they are.
func changedLeaves(before, after map[string]typedValue) []string {
	keys := changedNames(before, after)
	var errs []error
	fieldsOf := func(all map[string]typedValue) map[string]string {
		changed, fields := map[string]typedValue{}, map[string]string{}
		for _, key := range keys {
			if v, ok := all[key]; ok {
				changed[key] = v
			}
		}
		errs = append(errs, walkDotnet(changed, func(_, name string, n docNode) error {
			fields[name] += fmt.Sprintf("%q", n.value()) // several fields can have one name
			return nil
		}))
		return fields
	}
	fields := changedNames(fieldsOf(before), fieldsOf(after))
	if errors.Join(errs...) != nil { // a file cannot hold such a value, so no application has it
		return keys
	}
	return fields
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
	beforeSignals  layers     // what the last child that was signaled had started with, until a later start passes
	suspects       [][]string // by layer; see findSuspects
	hasFailedStart bool       // the child was started with those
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
	switch {
	case r.started == nil:
		return false
	case r.suspects != nil && r.hasFailedStart: // it may be unable to recover
		return true
	}
	return slices.ContainsFunc(r.live.compare(r.started, next), func(ch valueChange) bool { return !ch.isLive })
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

// findSuspects records and returns the keys that have only been signaled, after the application has failed
// with its last good settings.
func (r *reloader) findSuspects(lastGood layers) []string {
	if r.beforeSignals == nil {
		return nil
	}
	byLayer := make([][]string, len(lastGood))
	for _, ch := range r.live.compare(r.beforeSignals, lastGood) {
		for _, s := range ch.sources {
			if ch.isLive && r.beforeSignals[s.layer].Entries[s.key] != lastGood[s.layer].Entries[s.key] {
				byLayer[s.layer] = append(byLayer[s.layer], s.key)
			}
		}
	}
	for i, keys := range byLayer {
		byLayer[i] = uniqueStrings(keys)
	}
	all := uniqueStrings(byLayer...)
	if all != nil {
		r.suspects, r.hasFailedStart = byLayer, r.started.sameOutput(lastGood)
	}
	return all
}

// withSuspects adds the suspects to the reason of a failure, for the readers of one layer. With index -1,
// it is for those of any layer. Of other layers, it tells only where to look.
func (r *reloader) withSuspects(reason string, index int) string {
	var parts []string
	for i, names := range r.suspects {
		switch ns := r.started[i].ns; {
		case len(names) == 0:
		case i == index || len(r.suspects) == 1:
			parts = slices.Insert(parts, 0, shellJoin(names))
		default:
			parts = append(parts, fmt.Sprintf(`the settings that "confman programs %s" names`, ns))
		}
	}
	if parts == nil {
		return reason
	}
	return strings.TrimPrefix(reason+"; "+suspectsReason+strings.Join(parts, ", "), "; ")
}
