// What a change does to the programs that run with a namespace. On a terminal each change says which ones it starts again. With -wait the command ends when
// they have taken the change, or when one could not.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// programsBeforeChange returns the programs that run with a namespace, before it is changed. They are nil if neither a person nor -wait asks for them.
func (c *cli) programsBeforeChange(ctx context.Context, ns string) ([]runningProgram, error) {
	if c.wait == 0 && !isTerminal(os.Stdout) {
		return nil, nil
	}
	all, _, err := c.listPrograms(ctx, ns, 0) // an unread node must not block the change
	if c.wait == 0 || isNotFound(err) {       // a new namespace has none, and for a person this is not worth an error
		return all, nil
	}
	return all, err
}

// printRestarts says on a terminal which programs a change starts again.
func printRestarts(all []runningProgram) {
	if !isTerminal(os.Stdout) {
		return
	}
	var again, later []runningProgram
	for _, p := range all {
		if p.State == stateNextStart {
			later = append(later, p)
		} else {
			again = append(again, p)
		}
	}
	var parts []string
	if again != nil {
		parts = append(parts, "starts again: "+formatProgramNames(again))
	}
	if later != nil {
		parts = append(parts, formatNextStart(later))
	}
	if parts != nil {
		fmt.Println(sanitize(strings.Join(parts, "; ")))
	}
}

func formatNextStart(all []runningProgram) string {
	if len(all) == 1 {
		return "at its next start: " + formatProgramNames(all)
	}
	return "at their next start: " + formatProgramNames(all)
}

// formatProgramNames lists programs by name. Replicas on one machine have the same one.
func formatProgramNames(all []runningProgram) string {
	const most = 10
	times := map[string]int{}
	for _, p := range all {
		times[p.Name]++
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(times)) {
		if times[name] > 1 {
			name = fmt.Sprintf("%s (%d)", name, times[name])
		}
		names = append(names, name)
	}
	if len(names) > most {
		names = append(names[:most], fmt.Sprintf("and %d more", len(names)-most))
	}
	return strings.Join(names, ", ")
}

// finishChange says what a change has done, and with -wait what the programs make of it. before is what programsBeforeChange has returned.
func (c *cli) finishChange(ctx context.Context, ns string, done writeResult, before []runningProgram) error {
	c.printResult(done)
	if c.wait == 0 {
		return nil
	}
	revision := done.Revision
	if done.Changed == 0 {
		current, _, err := c.getNamespace(ctx, ns)
		if err != nil && !isNotFound(err) {
			return err
		}
		revision = current.Revision
	}

	found, err := c.waitForRollout(ctx, ns, revision, before)
	if err != nil {
		return fmt.Errorf("how the programs stand is not known: %w", err)
	}
	failure := sanitize(found.failure())
	if failure == "" {
		fmt.Println(sanitize(found.success(ns)))
		return nil
	}
	wasRight := func(p runningProgram) bool {
		return slices.ContainsFunc(before, func(b runningProgram) bool { return b.sameRun(p) && b.State != stateFailed })
	}
	if c.revert != "" && done.Changed > 0 && slices.ContainsFunc(found.failed, wasRight) {
		return c.rollBackRollout(ctx, ns, revision, failure)
	}
	if found.failed != nil {
		failure += "; a program that fails goes on with the settings from before"
	}
	return errors.New(failure)
}

// rollBackRollout takes a change back that a program has failed with, and returns what has happened.
func (c *cli) rollBackRollout(ctx context.Context, ns string, revision uint64, failure string) error {
	own := *c
	own.revert, own.comment = "", normalizeComment("Taken back: "+failure)
	back, err := own.submit(ctx, writeRequest{ns: ns, replace: true, undo: fmt.Sprint(revision)})
	printNotes(back.Notes)
	switch {
	case err != nil:
		return fmt.Errorf("%s; the change stays until it takes itself back, because that was not possible now: %w", failure, err)
	case back.Changed == 0 && len(back.Left) == 0:
		return fmt.Errorf("%s; the change stays until it takes itself back", failure)
	case back.Changed == 0:
		return fmt.Errorf("%s; there was nothing to take back, because somebody has changed the settings since", failure)
	case len(back.Left) > 0:
		return fmt.Errorf("%s; the change was taken back as revision %d, but not %s, which somebody has changed since", failure, back.Revision, strings.Join(back.Left, ", "))
	}
	return fmt.Errorf("%s; the change was taken back as revision %d", failure, back.Revision)
}

// A rollout is how the programs that run with a namespace stand with one of its revisions.
type rollout struct {
	running     []runningProgram // with it
	failed      []runningProgram
	gone        []runningProgram // since the change, and no other one has taken their place
	pending     []runningProgram // they start, or have not heard of it yet
	waiting     []runningProgram // for their turn
	deferred    []runningProgram // jobs, which take it at their next start
	unreadNodes []string         // nodes whose programs could not be read
}

// newRollout returns how programs stand with a revision. before are those that ran before it was made.
func newRollout(all, before []runningProgram, revision uint64) (t rollout) {
	for _, p := range all {
		failedLater := p.State == stateFailed && p.Revision >= revision
		switch {
		case p.State == stateNextStart:
			t.deferred = append(t.deferred, p)
		case p.Seen < revision:
			t.pending = append(t.pending, p)
		case p.State == stateRunning || failedLater:
			t.running = append(t.running, p)
		case p.State == stateFailed:
			t.failed = append(t.failed, p)
		case p.State == stateWaiting:
			t.waiting = append(t.waiting, p)
		default:
			t.pending = append(t.pending, p)
		}
	}

	// Whoever watches over a program may have started it anew, on another machine too.
	replacements := slices.DeleteFunc(slices.Clone(all), func(p runningProgram) bool { return slices.ContainsFunc(before, p.sameRun) })
	for _, b := range before {
		if b.State == stateNextStart || slices.ContainsFunc(all, b.sameRun) {
			continue
		}
		i := slices.IndexFunc(replacements, func(p runningProgram) bool { return p.command() == b.command() })
		if i < 0 {
			t.gone = append(t.gone, b)
			continue
		}
		replacements = slices.Delete(replacements, i, i+1)
	}
	return t
}

func (p runningProgram) sameRun(other runningProgram) bool {
	return p.ID == other.ID && p.Actor == other.Actor
}

// command is the program's name without its machine.
func (p runningProgram) command() string {
	command, _, _ := strings.Cut(p.Name, "@")
	return command
}

// waitForRollout waits until all programs that run with a namespace have taken a revision, one has failed, or the time of -wait is over.
func (c *cli) waitForRollout(ctx context.Context, ns string, revision uint64, before []runningProgram) (t rollout, err error) {
	// A program that goes to another node, or is started anew by whoever watches over it, is missing for a moment.
	const moment = 5 * time.Second
	end, complete := time.Now().Add(c.wait), time.Now()
	for ; ; time.Sleep(500 * time.Millisecond) {
		all, unread, err := c.listPrograms(ctx, ns, revision)
		if isUnreachable(err) && time.Now().Before(end) {
			complete = time.Now() // a node that starts again hears of its programs a moment later
			continue
		}
		isNew := isNotFound(err) && revision == 0 // else it is an older node, which does not know programs
		if err != nil && !isNew {
			return t, err
		}

		t = newRollout(all, before, revision)
		t.unreadNodes = unread
		if t.gone == nil || len(unread) > 0 {
			complete = time.Now()
		}
		waitsLonger := func(p runningProgram) bool { return p.Until != nil && p.Until.After(end) }
		soon := slices.DeleteFunc(slices.Clone(t.waiting), waitsLonger)
		mayComeBack := t.gone != nil && time.Since(complete) < moment
		isSettled := len(t.pending)+len(soon)+len(unread) == 0 && !mayComeBack
		if len(t.failed) > 0 || isSettled || time.Now().After(end) {
			return t, nil
		}
	}
}

// progress says how many programs have taken the revision.
func (t rollout) progress() string {
	all := len(t.running) + len(t.failed) + len(t.gone) + len(t.pending) + len(t.waiting)
	return fmt.Sprintf("%d of %d programs run with it", len(t.running), all)
}

// failure says which programs have not taken the revision, although it was their turn. It is empty if there are none.
func (t rollout) failure() string {
	if t.failed != nil { // others may not have had their time
		return strings.Join(formatProgramStates(t.failed, " "), ", ")
	}
	var reasons []string
	if t.gone != nil {
		reasons = append(reasons, "gone: "+formatProgramNames(t.gone))
	}
	if t.pending != nil {
		reasons = append(reasons, "not yet: "+formatProgramNames(t.pending))
	}
	if len(t.unreadNodes) > 0 {
		reasons = append(reasons, unreadNodesMessage(t.unreadNodes))
	}
	if reasons == nil {
		return ""
	}
	reasons = append(reasons, formatProgramStates(t.waiting, " is ")...)
	return t.progress() + "; " + strings.Join(reasons, "; ")
}

// success says how the programs stand if none has failed.
func (t rollout) success(ns string) string {
	var parts []string
	if len(t.running)+len(t.waiting) > 0 {
		parts = append([]string{t.progress()}, formatProgramStates(t.waiting, " is ")...)
	}
	if t.deferred != nil {
		parts = append(parts, formatNextStart(t.deferred))
	}
	return cmp.Or(strings.Join(parts, "; "), "no program is known that runs with "+ns)
}

// formatProgramStates lists how programs stand: api@srv3 failed: exit status 3
func formatProgramStates(all []runningProgram, verb string) (texts []string) {
	groups := map[string][]runningProgram{}
	for _, p := range all {
		groups[p.describeState()] = append(groups[p.describeState()], p)
	}
	for _, how := range slices.Sorted(maps.Keys(groups)) {
		texts = append(texts, formatProgramNames(groups[how])+verb+how)
	}
	return texts
}

// confman programs lists the programs that run with the settings of a namespace, and how they stand.

// programsCmd is "confman programs".
type programsCmd struct{ *cli }

func (c *programsCmd) check(args []string) error {
	if strings.Contains(args[0], "@") {
		return errors.New("only the current state is available; omit @TIME")
	}
	return nil
}

// run lists the programs that run with a namespace, those with the oldest settings first.
func (c *programsCmd) run(ctx context.Context, args []string) error {
	all, unread, err := c.listPrograms(ctx, args[0], 0)
	if err != nil {
		return err
	}
	if len(unread) > 0 {
		warnf("the list may be incomplete: %s", sanitize(unreadNodesMessage(unread)))
	}
	if len(all) == 0 {
		warnf("no program is known that runs with %s; confman run %s -- COMMAND starts one", args[0], args[0])
		return nil
	}
	w := newTable("PROGRAM\tRUNS WITH\tSTATE\tSINCE\tAPI KEY OF")
	for _, p := range all {
		fmt.Fprintf(w, "%s\t%s@%d\t%s\t%s\t%s\n", sanitize(p.Name), args[0], p.Revision, sanitize(p.describeState()), formatAge(time.Since(p.Since)), p.Actor)
	}
	return w.Flush()
}

// unreadNodesMessage names the nodes whose programs could not be read.
func unreadNodesMessage(nodes []string) string {
	return "cannot read the programs connected to " + strings.Join(nodes, ", ")
}

// describeState says how a program stands.
func (s programReport) describeState() string {
	switch {
	case s.State == stateWaiting && s.Until != nil:
		return "waiting until " + formatLocal(*s.Until, "15:04:05")
	case s.State == stateFailed && s.Reason != "":
		return "failed: " + s.Reason
	}
	return s.State
}
