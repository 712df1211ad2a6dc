// This file holds what limits an application that takes changes with -signal, instead of a restart.

package main

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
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

// publicNames replaces each variable that comes from a secret with the secret's key. With -env dotnet,
// the names of the variables include those of the secret's fields. So do the keys of a file, once a
// later layer overrides a field.
func (ls layers) publicNames(variables []string) []string {
	secrets, isPlaintext := ls.sections()
	names := slices.Clone(variables)
	for section, key := range secrets {
		for i, name := range variables {
			own := dotnetSection(name)
			isField := strings.HasPrefix(own, section) && !isPlaintext[own]
			if isField || own == section || name == envName(key) {
				names[i] = key
			}
		}
	}
	return uniqueStrings(names)
}

// sections returns the key of each secret by its dotnetSection, and the sections of the other keys.
func (ls layers) sections() (secrets map[string]string, isPlaintext map[string]bool) {
	secrets, isPlaintext = map[string]string{}, map[string]bool{}
	for _, l := range ls {
		for key, e := range l.Entries {
			if isEncrypted(e.Value) {
				secrets[dotnetSection(key)] = key
			} else {
				isPlaintext[dotnetSection(key)] = true
			}
		}
	}
	return secrets, isPlaintext
}

// publicError replaces an error that names something below a secret. Once another layer has a key
// there, the secret's fields are merged as keys, and errors name them as such.
func (ls layers) publicError(err error) error {
	if _, isMissing := errors.AsType[missingError](err); err == nil || isMissing {
		return err
	}
	secrets, _ := ls.sections()
	text := dotnetSection(err.Error())
	for _, section := range slices.Sorted(maps.Keys(secrets)) {
		if regexp.MustCompile(`(^|[ "])` + regexp.QuoteMeta(section) + `\S`).MatchString(text) {
			return fmt.Errorf(`the fields of the secret %s and the keys below it are invalid together; see them with "confman get"`, secrets[section])
		}
	}
	return err
}

// dotnetSection returns the prefix of the variables that a key yields, in whichever spelling of an
// earlier layer.
func dotnetSection(key string) string { return strings.ToLower(dotnetKey(settingID(key))) + "__" }

// staleReason returns the reason for the report of one layer, or "".
func (r *reloader) staleReason(index int) string {
	if r.stale == nil {
		return ""
	}
	return r.stale[index]
}
