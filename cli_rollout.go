// This file reports how a change rolls out to the programs that run with a namespace. It implements
// the -wait flag, the preview of restarts on a terminal, and "confman programs".

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// programsCmd is "confman programs".
type programsCmd struct {
	*cli
	json bool
}

func (c *programsCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.json, "json", false, "print each application as a line of JSON")
}

func (c *programsCmd) check(args []string) error {
	if strings.Contains(args[0], "@") {
		return errors.New("only the current state is available; omit @TIME")
	}
	return nil
}

// run lists the programs that run with a namespace, oldest revision first.
func (c *programsCmd) run(ctx context.Context, args []string) error {
	ns := args[0]
	programs, unread, err := c.listPrograms(ctx, ns, 0)
	if err != nil {
		return err
	}
	if len(unread) > 0 {
		warnf("the list may be incomplete: %s", sanitize(unreadNodesMessage(unread)))
	}
	if len(programs) == 0 {
		warnf(`no programs are running with %[1]s; start one with "confman run %[1]s -- COMMAND"`, ns)
		return nil
	}
	if c.json {
		return printJSONLines(programs...)
	}
	w := newTable("PROGRAM\tREVISION\tSTATE\tSINCE\tACTOR")
	for _, p := range programs {
		fmt.Fprintf(w, "%s\t%s@%d\t%s\t%s\t%s\n",
			sanitize(p.Name), ns, p.Revision, sanitize(p.describeState()), formatAge(time.Since(p.Since)), p.Actor)
	}
	return w.Flush()
}

// programsBeforeChange lists the programs that a change to ns will affect. It returns nil unless
// -wait or a terminal needs the list, and fails only if -wait does.
func (c *cli) programsBeforeChange(ctx context.Context, ns string) ([]runningProgram, error) {
	if c.wait == 0 && !isTerminal(os.Stdout) {
		return nil, nil
	}
	programs, _, err := c.listPrograms(ctx, ns, 0) // an unreachable node must not block the change
	if c.wait == 0 || isNotFound(err) {
		return programs, nil
	}
	return programs, err
}

// printRestarts shows, on a terminal, which programs a change will restart.
func printRestarts(programs []runningProgram) {
	if len(programs) == 0 || !isTerminal(os.Stdout) {
		return
	}
	var services, jobs []runningProgram
	for _, p := range programs {
		if p.State == stateNextStart {
			jobs = append(jobs, p)
		} else {
			services = append(services, p)
		}
	}
	parts := append(labelPrograms("restarts", services), labelPrograms(nextStartLabel, jobs)...)
	fmt.Println(sanitize(strings.Join(parts, "; ")))
}

// finishChange prints the result of a change and, with -wait, follows its rollout. before is the
// result of programsBeforeChange.
func (c *cli) finishChange(ctx context.Context, ns string, result writeResult, before []runningProgram) error {
	c.printResult(result)
	if c.wait == 0 {
		return nil
	}
	revision := result.Revision
	if result.Changed == 0 {
		current, _, err := c.getNamespace(ctx, ns)
		if err != nil && !isNotFound(err) {
			return err
		}
		revision = current.Revision
	}

	r, err := c.waitForRollout(ctx, ns, revision, before)
	if err != nil {
		return fmt.Errorf("cannot get the rollout status: %w", err)
	}
	failure := sanitize(r.failure())
	if failure == "" {
		fmt.Println(sanitize(r.success(ns)))
		return nil
	}
	wasHealthy := func(p runningProgram) bool {
		return slices.ContainsFunc(before, func(b runningProgram) bool { return b.sameRun(p) && b.State != stateFailed })
	}
	if c.revert != "" && result.Changed > 0 && slices.ContainsFunc(r.failed, wasHealthy) {
		return fmt.Errorf("%s; %w", failure, c.rollBackRollout(ctx, ns, revision, failure))
	}
	if r.failed != nil {
		failure += "; failed programs keep their previous settings"
	}
	return errors.New(failure)
}

// rollBackRollout undoes a revision that made a program fail. The command fails either way, so the
// outcome is always returned as an error.
func (c *cli) rollBackRollout(ctx context.Context, ns string, revision uint64, failure string) error {
	undo := *c
	undo.revert, undo.comment = "", normalizeComment("Rolled back: "+failure)
	result, err := undo.submit(ctx, writeRequest{ns: ns, replace: true, undo: fmt.Sprint(revision)})
	printNotes(result.Notes)
	switch {
	case err != nil:
		return fmt.Errorf("rollback failed, so the change stays until its scheduled revert: %w", err)
	case result.Changed == 0 && len(result.Left) == 0:
		return errors.New("the change stays until its scheduled revert")
	case result.Changed == 0:
		return errors.New("nothing was rolled back, because the keys have been modified since")
	case len(result.Left) > 0:
		return fmt.Errorf("rolled back in revision %d, except for keys modified since: %s",
			result.Revision, strings.Join(result.Left, ", "))
	}
	return fmt.Errorf("rolled back in revision %d", result.Revision)
}

// waitForRollout polls until every program runs with the revision, one fails, or -wait expires.
func (c *cli) waitForRollout(ctx context.Context, ns string, revision uint64, before []runningProgram) (r rollout, err error) {
	// A program disappears briefly when it fails over to another node or its process manager
	// restarts it.
	const gracePeriod = 5 * time.Second
	deadline, graceStart := time.Now().Add(c.wait), time.Now()
	for ; ; time.Sleep(500 * time.Millisecond) {
		programs, unread, err := c.listPrograms(ctx, ns, revision)
		if isUnreachable(err) && time.Now().Before(deadline) {
			graceStart = time.Now() // programs need time to reconnect to a restarted node
			continue
		}
		// With a revision, "not found" comes from an older node that lacks the route.
		noNamespace := isNotFound(err) && revision == 0
		if err != nil && !noNamespace {
			return r, err
		}

		r = newRollout(programs, before, revision)
		r.unreadNodes = unread
		if r.gone == nil || len(unread) > 0 {
			graceStart = time.Now()
		}
		dueInTime := slices.ContainsFunc(r.waiting, func(p runningProgram) bool {
			return p.Until == nil || !p.Until.After(deadline)
		})
		mayReturn := r.gone != nil && time.Since(graceStart) < gracePeriod
		inProgress := len(r.pending) > 0 || len(unread) > 0 || dueInTime || mayReturn
		if len(r.failed) > 0 || !inProgress || time.Now().After(deadline) {
			return r, nil
		}
	}
}

// A rollout groups the programs of a namespace by their progress towards one revision.
type rollout struct {
	running     []runningProgram // have passed probation with the revision
	failed      []runningProgram
	gone        []runningProgram // have disappeared since the change, with no replacement
	pending     []runningProgram // are starting, or have not seen the revision yet
	waiting     []runningProgram // are waiting for their splay or the restart lock
	deferred    []runningProgram // are jobs, which get the revision at their next start
	unreadNodes []string         // nodes whose programs could not be listed
}

// newRollout classifies programs. before lists those that were running before the revision.
func newRollout(programs, before []runningProgram, revision uint64) (r rollout) {
	for _, p := range programs {
		failedLater := p.State == stateFailed && p.Revision >= revision
		switch {
		case p.State == stateNextStart:
			r.deferred = append(r.deferred, p)
		case p.Seen < revision:
			r.pending = append(r.pending, p)
		case p.State == stateRunning || failedLater:
			r.running = append(r.running, p)
		case p.State == stateFailed:
			r.failed = append(r.failed, p)
		case p.State == stateWaiting:
			r.waiting = append(r.waiting, p)
		default:
			r.pending = append(r.pending, p)
		}
	}

	// A process manager may have replaced a program, possibly on another host.
	replacements := map[string]int{}
	for _, p := range programs {
		if !slices.ContainsFunc(before, p.sameRun) {
			replacements[p.command()]++
		}
	}
	for _, p := range before {
		switch {
		case p.State == stateNextStart || slices.ContainsFunc(programs, p.sameRun):
		case replacements[p.command()] > 0:
			replacements[p.command()]--
		default:
			r.gone = append(r.gone, p)
		}
	}
	return r
}

func (r rollout) progress() string {
	total := len(r.running) + len(r.failed) + len(r.gone) + len(r.pending) + len(r.waiting)
	return fmt.Sprintf("%d of %d programs up to date", len(r.running), total)
}

// failure describes the programs that should have the revision by now but do not. It returns "" if
// there are none.
func (r rollout) failure() string {
	if r.failed != nil { // the wait ended early, so the other programs prove nothing
		return strings.Join(formatProgramStates(r.failed, " "), ", ")
	}
	reasons := append(labelPrograms("gone", r.gone), labelPrograms("pending", r.pending)...)
	if len(r.unreadNodes) > 0 {
		reasons = append(reasons, unreadNodesMessage(r.unreadNodes))
	}
	if len(reasons) == 0 {
		return ""
	}
	reasons = append(reasons, formatProgramStates(r.waiting, " is ")...)
	return r.progress() + "; " + strings.Join(reasons, "; ")
}

// success describes a rollout that has not failed.
func (r rollout) success(ns string) string {
	var parts []string
	if len(r.running)+len(r.waiting) > 0 {
		parts = append([]string{r.progress()}, formatProgramStates(r.waiting, " is ")...)
	}
	parts = append(parts, labelPrograms(nextStartLabel, r.deferred)...)
	return cmp.Or(strings.Join(parts, "; "), "no programs are running with "+ns)
}

const nextStartLabel = "at next start"

// labelPrograms returns one "label: names" element, or none if there are no programs.
func labelPrograms(label string, programs []runningProgram) []string {
	if len(programs) == 0 {
		return nil
	}
	return []string{label + ": " + formatProgramNames(programs)}
}

// formatProgramStates returns one phrase per state, such as "api@srv3 failed: exit status 3".
func formatProgramStates(programs []runningProgram, separator string) (phrases []string) {
	byState := map[string][]runningProgram{}
	for _, p := range programs {
		byState[p.describeState()] = append(byState[p.describeState()], p)
	}
	for _, state := range slices.Sorted(maps.Keys(byState)) {
		phrases = append(phrases, formatProgramNames(byState[state])+separator+state)
	}
	return phrases
}

// formatProgramNames lists programs by name. Replicas on one host share a name and are counted.
func formatProgramNames(programs []runningProgram) string {
	const maxNames = 10
	counts := map[string]int{}
	for _, p := range programs {
		counts[p.Name]++
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if counts[name] > 1 {
			name = fmt.Sprintf("%s (%d)", name, counts[name])
		}
		names = append(names, name)
	}
	if len(names) > maxNames {
		names = append(names[:maxNames], fmt.Sprintf("and %d more", len(names)-maxNames))
	}
	return strings.Join(names, ", ")
}

func unreadNodesMessage(nodes []string) string {
	return "cannot list the programs connected to " + strings.Join(nodes, ", ")
}

func (p runningProgram) sameRun(other runningProgram) bool {
	return p.ID == other.ID && p.Actor == other.Actor
}

// command returns the program's name without the host.
func (p runningProgram) command() string {
	command, _, _ := strings.Cut(p.Name, "@")
	return command
}

func (r programReport) describeState() string {
	switch {
	case r.State == stateWaiting && r.Until != nil:
		return "waiting until " + formatLocal(*r.Until, "15:04:05")
	case r.State == stateFailed && r.Reason != "":
		return "failed: " + r.Reason
	}
	return r.State
}
