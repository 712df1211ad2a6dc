// This file reports how a change rolls out to the programs that run with a namespace. It implements
// -wait and -rollback, the preview of restarts on a terminal, and "confman programs".

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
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
	programs, unread, err := c.listPrograms(ctx, ns, 0) // an unreachable node must not block the change
	if c.rollback && len(unread) > 0 {
		warnf("%s: %s; the rollout is not complete until that has lasted for %v, so -wait must be longer",
			ns, sanitize(unreadNodesMessage(unread)), absenceGrace)
	}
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

// checkRolloutFlags rejects contradictory combinations of -wait, -revert and -rollback.
func (c *cli) checkRolloutFlags() error {
	switch {
	case c.rollback && c.revert != "":
		return errors.New("-rollback cannot be combined with -revert, which also undoes a change that succeeds")
	case c.rollback && c.wait == 0:
		return errors.New("-rollback needs -wait, as in -wait 1m -rollback")
	}
	return nil
}

// A release is a revision of one namespace whose rollout -wait follows.
type release struct {
	ns       string
	revision uint64
	before   []runningProgram // the result of programsBeforeChange
}

// makeChange submits a write and finishes the change. review may print, or amend the result, before
// that is printed. before is the result of programsBeforeChange.
func (c *cli) makeChange(ctx context.Context, w writeRequest, before []runningProgram, review func(*writeResult) error) error {
	ctx, stop := c.catchInterrupt(ctx)
	defer stop()
	result, err := c.submit(context.WithoutCancel(ctx), w) // an abandoned write could still commit
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w: %v", errInterrupted, err) // the caller must not retry
	}
	if err == nil {
		err = review(&result)
	}
	if err != nil {
		return err
	}
	return c.finishChange(ctx, w.ns, result, before)
}

// finishChange prints the result of a change and, with -wait, follows its rollout.
func (c *cli) finishChange(ctx context.Context, ns string, result writeResult, before []runningProgram) error {
	c.printResult(result)
	if c.wait == 0 {
		return nil
	}
	if result.Changed > 0 {
		return c.followRollouts(ctx, []release{{ns, result.Revision, before}})
	}

	current, _, err := c.getNamespace(context.WithoutCancel(ctx), ns)
	if err != nil && !isNotFound(err) {
		return err
	}
	observer := *c // the current revision is someone else's change
	observer.revert, observer.rollback = "", false
	return observer.followRollouts(ctx, []release{{ns, current.Revision, before}})
}

var errInterrupted = errors.New("interrupted before the rollout was complete")

// catchInterrupt returns a context that, with -rollback, ends at the first SIGINT or SIGTERM. A
// second signal then ends the process as usual. Call it after any prompt, and before the write.
func (c *cli) catchInterrupt(ctx context.Context) (context.Context, context.CancelFunc) {
	if !c.rollback {
		return ctx, func() {}
	}
	signals := []os.Signal{syscall.SIGTERM}
	if !signal.Ignored(os.Interrupt) {
		signals = append(signals, os.Interrupt)
	}
	caught, stopCatching := signal.NotifyContext(ctx, signals...)
	ctx, cancel := context.WithCancel(ctx)
	stopWaiting := context.AfterFunc(caught, func() {
		stopCatching()
		warnf("interrupted; rolling back any change, which another signal would prevent")
		cancel()
	})
	return ctx, func() { stopWaiting(); stopCatching(); cancel() }
}

// followRollouts waits for releases, which are in the order written, and reports the outcome. They
// succeed or are rolled back together. ctx is from catchInterrupt.
func (c *cli) followRollouts(ctx context.Context, releases []release) error {
	rollouts, err := c.waitForRollouts(ctx, releases)
	if err != nil && c.rollback {
		return c.rollBack(ctx, releases, err)
	}
	if err != nil {
		return err
	}

	var failures []string
	hasFailed := slices.ContainsFunc(rollouts, rollout.hasFailed)
	for i, r := range rollouts {
		// One failure ends the wait early, so the other namespaces prove nothing.
		if r.failure() != "" && r.hasFailed() == hasFailed {
			failures = append(failures, releasePrefix(releases, i)+r.failure())
		}
	}
	if failures == nil {
		for i, r := range rollouts {
			fmt.Println(sanitize(releasePrefix(releases, i) + r.success(releases[i].ns)))
			r.warnUnchecked(releases[i].ns)
		}
		if c.rollback && slices.ContainsFunc(rollouts, func(r rollout) bool { return r.waiting != nil }) {
			warnf("-rollback does not cover the instances that are still waiting; use a longer -wait")
		}
		return nil
	}

	failure := errors.New(sanitize(attribution(rollouts) + strings.Join(failures, "; ")))
	switch {
	case c.rollback && slices.ContainsFunc(rollouts, rollout.isUnsuccessful),
		c.revert != "" && slices.ContainsFunc(rollouts, rollout.isHarmful):
		return c.rollBack(ctx, releases, failure)
	case slices.ContainsFunc(rollouts, rollout.hasExited):
		return fmt.Errorf(`%w; "confman run" does not restart an application that exits with 0`, failure)
	case hasFailed:
		return fmt.Errorf("%w; failed instances keep their previous settings", failure)
	case c.rollback:
		return fmt.Errorf("%w; not rolled back, because the instances that remain have not failed", failure)
	}
	return failure
}

// releasePrefix labels a message about releases[i] with its namespace, if there are several.
func releasePrefix(releases []release, i int) string {
	if len(releases) == 1 {
		return ""
	}
	return releases[i].ns + ": "
}

// attribution names the API keys whose reports a failure rests on. Any reader can send a report, so
// this precedes their text, where truncation of the audit comment cannot remove it.
func attribution(rollouts []rollout) string {
	var failed, others []string
	for _, r := range rollouts {
		for _, p := range r.failed {
			failed = append(failed, p.Actor)
		}
		for _, p := range slices.Concat(r.gone, r.pending) {
			others = append(others, p.Actor)
		}
	}
	actors := failed
	if actors == nil {
		actors = others
	}
	if actors == nil {
		return ""
	}
	slices.Sort(actors)
	return "reported by API key " + strings.Join(slices.Compact(actors), ", ") + ": "
}

// rollBack undoes releases, last first, and returns cause together with the outcome for each.
func (c *cli) rollBack(ctx context.Context, releases []release, cause error) error {
	ctx = context.WithoutCancel(ctx) // a signal must not cancel a rollback
	undo := *c
	undo.revert, undo.comment = "", normalizeComment("Rolled back: "+cause.Error())
	var outcomes []string
	var postponed []int
	attempt := func(i int, mayPostpone bool) {
		w := writeRequest{ns: releases[i].ns, replace: true, undo: fmt.Sprint(releases[i].revision)}
		result, err := undo.submit(ctx, w)
		if mayPostpone && errors.Is(err, errInvalidValue) {
			postponed = append(postponed, i)
			return
		}
		printNotes(result.Notes)
		outcomes = append(outcomes, releasePrefix(releases, i)+c.describeRollback(releases[i], result, err))
	}
	// Old values may violate the rules in an earlier release until that is undone too.
	for i := range slices.Backward(releases) {
		attempt(i, i > 0)
	}
	for _, i := range postponed {
		attempt(i, false)
	}

	separator := "; "
	if len(releases) > 1 {
		separator = "\n"
	}
	return fmt.Errorf("%w%s", cause, strings.Join(slices.Insert(outcomes, 0, ""), separator))
}

// describeRollback describes the result of undoing a release.
func (c *cli) describeRollback(r release, result writeResult, err error) string {
	switch {
	case err != nil && c.revert != "":
		return fmt.Sprintf("rollback failed, so the change stays until its scheduled revert: %v", err)
	case err != nil:
		return fmt.Sprintf(`rollback failed: %v; run "confman undo %s %d"`, err, r.ns, r.revision)
	case result.Changed == 0 && len(result.Left) == 0 && c.revert != "":
		return "the change stays until its scheduled revert"
	case result.Changed == 0 && len(result.Left) == 0: // the server's notes say why
		return "nothing was rolled back"
	case result.Changed == 0:
		return "nothing was rolled back, because the keys have been modified since"
	case len(result.Left) > 0:
		return fmt.Sprintf("rolled back in revision %d, except for keys modified since: %s",
			result.Revision, strings.Join(result.Left, ", "))
	}
	return fmt.Sprintf("rolled back in revision %d", result.Revision)
}

// waitForRollouts polls until every program runs with its release, one fails, or -wait expires. It
// returns one rollout for each release.
func (c *cli) waitForRollouts(ctx context.Context, releases []release) ([]rollout, error) {
	// A program disappears briefly when it fails over to another node or its process manager
	// restarts it.
	const gracePeriod = 5 * time.Second
	deadline, graceStart := time.Now().Add(c.wait), time.Now()
	var wasGone int
	var unread unreadNodes
	for ; ; time.Sleep(500 * time.Millisecond) {
		rollouts, err := c.fetchRollouts(ctx, releases)
		if ctx.Err() != nil {
			return nil, errInterrupted
		}
		if isUnreachable(err) && time.Now().Before(deadline) {
			graceStart = time.Now() // programs need time to reconnect to a restarted node
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("cannot get the rollout status: %w", err)
		}

		unread = ignoreDeadNodes(rollouts, unread, time.Now())
		gone, inProgress := 0, false
		for _, r := range rollouts {
			gone += len(r.gone)
			inProgress = inProgress || r.isInProgress(deadline)
			if len(r.unreadNodes) > 0 {
				graceStart = time.Now()
			}
		}
		if gone > wasGone {
			graceStart = time.Now()
		}
		wasGone = gone
		mayReturn := gone > 0 && time.Since(graceStart) < gracePeriod
		if slices.ContainsFunc(rollouts, rollout.hasFailed) || !inProgress && !mayReturn || time.Now().After(deadline) {
			return rollouts, nil
		}
	}
}

// unreadNodes holds, for each node that cannot list its programs, since when that has been so.
type unreadNodes map[string]time.Time

// next returns the state after a listing that lacked the given nodes.
func (u unreadNodes) next(nodes []string, now time.Time) unreadNodes {
	next := unreadNodes{}
	for _, node := range nodes {
		next[node] = cmp.Or(u[node], now)
	}
	return next
}

// recent returns the nodes that have been unread for less than absenceGrace, sorted.
func (u unreadNodes) recent(now time.Time) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(u)), func(node string) bool { return now.Sub(u[node]) >= absenceGrace })
}

// ignoreDeadNodes updates unread, and ignores the nodes that have long been unread in each rollout
// whose programs are all running. Any program of such a node has had time to move to another.
func ignoreDeadNodes(rollouts []rollout, unread unreadNodes, now time.Time) unreadNodes {
	var nodes []string
	for _, r := range rollouts {
		nodes = append(nodes, r.unreadNodes...)
	}
	unread = unread.next(nodes, now)
	for i, r := range rollouts {
		if len(r.running) == r.total() && len(unread.recent(now)) == 0 {
			rollouts[i].unreadNodes, rollouts[i].ignoredNodes = nil, r.unreadNodes
		}
	}
	return unread
}

// fetchRollouts returns the current state of each release's rollout.
func (c *cli) fetchRollouts(ctx context.Context, releases []release) (rollouts []rollout, err error) {
	for _, rel := range releases {
		programs, unread, err := c.listPrograms(ctx, rel.ns, rel.revision)
		// With a revision, "not found" comes from an older node that lacks the route.
		noNamespace := isNotFound(err) && rel.revision == 0
		if err != nil && !noNamespace {
			return nil, err
		}
		r := newRollout(programs, rel.before, rel.revision)
		r.unreadNodes = unread
		rollouts = append(rollouts, r)
	}
	return rollouts, nil
}

// A rollout groups the programs of a namespace by their progress towards one revision.
// console/rollout.js applies the same rules, and testdata/rollouts.json tests both.
type rollout struct {
	running      []runningProgram // have passed probation with the revision
	failed       []runningProgram
	gone         []runningProgram // have disappeared since the change, with no replacement
	pending      []runningProgram // are starting, queued by -rolling, or have not seen the revision
	waiting      []runningProgram // are waiting until a time, as with -splay
	deferred     []runningProgram // are jobs, which get the revision at their next start
	unreadNodes  []string         // nodes whose programs could not be listed
	ignoredNodes []string         // those that no longer count; see ignoreDeadNodes

	broken []runningProgram // those of failed that were healthy before the change
	ailing []runningProgram // those of failed that had failed before it too
	lost   []runningProgram // those of gone that were healthy, and whose command has no instance left
}

// newRollout classifies programs. before lists those that were running before the revision.
func newRollout(programs, before []runningProgram, revision uint64) (r rollout) {
	for _, p := range programs {
		failedLater := p.State == stateFailed && p.Revision >= revision
		// Unlike a job, an object that restarts nothing still has to be written, which can fail.
		isUnwritten := p.isSyncedObject() && p.Seen < revision
		switch {
		case p.State == stateNextStart && !isUnwritten:
			r.deferred = append(r.deferred, p)
		case p.Seen < revision:
			r.pending = append(r.pending, p)
		case p.State == stateRunning || failedLater:
			r.running = append(r.running, p)
		case p.State == stateFailed:
			r.failed = append(r.failed, p)
			if i := slices.IndexFunc(before, p.sameRun); i >= 0 && before[i].State != stateFailed {
				r.broken = append(r.broken, p)
			} else if i >= 0 {
				r.ailing = append(r.ailing, p)
			}
		case p.State == stateWaiting:
			r.waiting = append(r.waiting, p)
		default:
			r.pending = append(r.pending, p)
		}
	}

	// A process manager may have replaced a program, possibly on another host.
	replacements, remains := map[string]int{}, map[string]bool{}
	for _, p := range programs {
		if p.State == stateNextStart {
			continue
		}
		remains[p.command()] = true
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
			if p.State != stateFailed && !remains[p.command()] {
				r.lost = append(r.lost, p)
			}
		}
	}
	return r
}

func (r rollout) hasFailed() bool { return r.failed != nil }

// hasExited reports whether a failed program has stopped, instead of using its previous settings.
func (r rollout) hasExited() bool {
	return slices.ContainsFunc(r.failed, func(p runningProgram) bool { return p.Reason == reasonExited })
}

// isInProgress reports whether a program may still pick up the revision before the deadline.
func (r rollout) isInProgress(deadline time.Time) bool {
	dueInTime := func(p runningProgram) bool { return p.Until == nil || !p.Until.After(deadline) }
	return r.pending != nil || len(r.unreadNodes) > 0 || slices.ContainsFunc(r.waiting, dueInTime)
}

// isHarmful reports whether the change took down something that was healthy. A program that seems
// lost may be connected to an unread node.
func (r rollout) isHarmful() bool {
	return r.broken != nil || r.lost != nil && len(r.unreadNodes) == 0
}

// isUnsuccessful reports whether a wait that ends in this state has failed or timed out. Replicas
// come and go for other reasons, so a disappearance counts only if no instance remains.
func (r rollout) isUnsuccessful() bool {
	return r.failed != nil || r.lost != nil || r.pending != nil || len(r.unreadNodes) > 0
}

// total counts the programs that should pick up the revision.
func (r rollout) total() int {
	return len(r.running) + len(r.failed) + len(r.gone) + len(r.pending) + len(r.waiting)
}

func (r rollout) progress() string {
	return fmt.Sprintf("%d of %d programs up to date", len(r.running), r.total())
}

// failure describes the programs that should have the revision by now but do not. It returns "" if
// there are none.
func (r rollout) failure() string {
	if r.failed != nil { // the wait ended early, so the other programs prove nothing
		states := strings.Join(formatProgramStates(r.failed, " "), ", ")
		return strings.Join(append(labelPrograms("already failing before the change", r.ailing), states), "; ")
	}
	reasons := append(labelPrograms("gone", r.gone), labelPrograms("pending", r.pending)...)
	queued := slices.DeleteFunc(slices.Clone(r.pending), func(p runningProgram) bool { return p.State != stateWaiting || p.Reason == "" })
	reasons = append(reasons, formatProgramStates(queued, " is ")...)
	if len(r.unreadNodes) > 0 {
		reasons = append(reasons, unreadNodesMessage(r.unreadNodes))
	}
	if len(reasons) == 0 {
		return ""
	}
	reasons = append(reasons, formatProgramStates(r.waiting, " is ")...)
	progress := r.progress()
	if r.pending != nil || len(r.unreadNodes) > 0 {
		progress = "-wait expired with " + progress
	}
	return progress + "; " + strings.Join(reasons, "; ")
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

// warnUnchecked warns about what a successful rollout does not prove.
func (r rollout) warnUnchecked(ns string) {
	if r.total()+len(r.deferred) == 0 {
		warnf("no application reported on %s, so nothing checked the change; if one should have, it may be down", ns)
	}
	if len(r.ignoredNodes) > 0 {
		warnf("%s; ignoring that after %v", sanitize(unreadNodesMessage(r.ignoredNodes)), absenceGrace)
	}
	noted := slices.DeleteFunc(slices.Clone(r.running), func(p runningProgram) bool { return p.State != stateRunning || p.Reason == "" })
	for _, phrase := range formatProgramStates(noted, " is ") {
		warnf("%s", sanitize(phrase))
	}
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
	return "cannot list the instances connected to " + strings.Join(nodes, ", ")
}

func (p runningProgram) sameRun(other runningProgram) bool {
	return p.ID == other.ID && p.Actor == other.Actor
}

// command returns the program's name without the host.
func (p runningProgram) command() string {
	command, _, _ := strings.Cut(p.Name, "@")
	return command
}

// isSyncedObject reports whether "confman sync" sent the report. "confman run" sends a base name.
func (p runningProgram) isSyncedObject() bool {
	return strings.HasPrefix(p.Name, kubeSecret+"/") || strings.HasPrefix(p.Name, kubeConfigMap+"/")
}

func (r programReport) describeState() string {
	switch {
	case r.State == stateWaiting && r.Until != nil:
		return "waiting until " + formatLocal(*r.Until, "15:04:05")
	case r.Reason != "":
		return r.State + ": " + r.Reason
	}
	return r.State
}
