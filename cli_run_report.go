// What confman run tells the nodes: how its program stands with the settings of each namespace. Requests that wait for a change say it.

package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf16"

	"github.com/go-json-experiment/json"
)

// nameHere is the name of a command on this machine, as people know it: api@srv3.
func nameHere(command string) string {
	host, _ := os.Hostname()
	host, _, _ = strings.Cut(host, ".")
	return oneLine(filepath.Base(command), 60) + "@" + oneLine(cmp.Or(host, "unknown"), 60)
}

// oneLine makes of a text what a node takes: at most n bytes, and no control characters.
func oneLine(text string, n int) string {
	return clip(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text), n)
}

// report has the next requests say how the program stands now.
func (p *program) report() {
	s := programReport{ID: p.id, Name: nameHere(p.command[0]), Since: time.Now().UTC().Truncate(time.Second)}
	until := func(t time.Time) *time.Time {
		t = t.UTC().Truncate(time.Millisecond)
		return &t
	}
	switch {
	case p.guess.isJob():
		s.State = stateNextStart
	case p.phase == restarting:
		s.State = stateStarting
	case p.due != nil:
		s.State, s.Until = stateWaiting, until(p.expected)
	case p.failure != "":
		s.State, s.Reason = stateFailed, oneLine(p.failure, 200)
	case p.trialEnd != nil:
		s.State, s.Until = stateStarting, until(p.provenAt)
	case p.child == nil:
		s.State = stateStarting
	default:
		s.State = stateRunning
	}
	before := p.reports.Load()
	isNewState := before == nil || (*before)[0].State != s.State
	if !isNewState {
		s.Since = (*before)[0].Since
	}

	var all []programReport
	for i := range p.namespaces {
		s.Revision, s.Seen = p.current[i].revision(), p.newest[i].revision()
		all = append(all, s)
	}
	p.reports.Store(&all)
	isNews := s.State == stateFailed || s.State == stateNextStart // nobody has to wait for either
	if isNews && isNewState {
		own := *p.remote
		go own.tell(p.namespaces, slices.Clone(p.newest), all)
	}
}

// tell tells the nodes at once how a program stands. The requests that wait already may do so for a while yet.
func (r *remote) tell(namespaces []string, now layers, all []programReport) {
	for i, ns := range namespaces {
		if !strings.Contains(ns, "@") {
			r.nextLayer(ns, now[i], all[i], time.Millisecond) // if nobody answers, the next request that waits says it
		}
	}
}

// revision is the one that made the layer. It is 0 if the namespace was removed.
func (l layer) revision() uint64 {
	revision, _ := strconv.ParseUint(strings.Trim(l.ETag, `"`), 10, 64)
	return revision
}

// header is the report in ASCII, as headers want it.
func (s programReport) header() string {
	text, _ := json.Marshal(s, replaceInvalidUTF8) // strings and numbers
	var b strings.Builder
	for _, r := range string(text) {
		if r < 0x80 {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

// wait is how long a request may wait that says this: until the program stands in another way. It is no longer than trialTime, so that a program counts as
// running in time, whenever it has started meanwhile. What is news is told at once, see report.
func (s programReport) wait() time.Duration {
	if s.Until == nil {
		return longWait
	}
	d := time.Until(*s.Until)
	if s.State == stateWaiting {
		d += time.Second // until it has started
	}
	return min(max(d, time.Second), longWait)
}
