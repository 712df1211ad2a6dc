// This file implements -rollback, with which a command undoes its own change if the rollout fails.
// It works for any API key and any application, but only while the command is running. The leader's
// own rollback is in rollout_rollback.go.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

var errInterrupted = errors.New("interrupted before the rollout was complete")

// catchInterrupt returns a context that, with -rollback, ends at the first SIGINT, SIGTERM or SIGHUP.
// After signalRepeatWindow, another of the first two ends the process as usual. Call it after any
// prompt, and before the write.
func (c *cli) catchInterrupt(ctx context.Context) (context.Context, context.CancelFunc) {
	if !c.rollback {
		return ctx, func() {}
	}
	// A session that is closed may send SIGHUP twice, and takes standard error with it.
	signals, harmless := []os.Signal{syscall.SIGTERM}, []os.Signal{syscall.SIGPIPE}
	if !signal.Ignored(os.Interrupt) {
		signals = append(signals, os.Interrupt)
	}
	if !signal.Ignored(syscall.SIGHUP) {
		signals, harmless = append(signals, syscall.SIGHUP), append(harmless, syscall.SIGHUP)
	}
	discarded := make(chan os.Signal, 1)
	signal.Notify(discarded, harmless...)
	caught, stopCatching := signal.NotifyContext(ctx, signals...)
	ctx, cancel := context.WithCancel(ctx)
	stopWaiting := context.AfterFunc(caught, func() {
		time.AfterFunc(signalRepeatWindow, stopCatching)
		warnf("interrupted; rolling back any change, which another signal would prevent")
		cancel()
	})
	return ctx, func() {
		if stopWaiting() { // otherwise a repeat could still end the process before it prints the outcome
			stopCatching()
		}
		signal.Stop(discarded)
		cancel()
	}
}

// checkReversible refuses, with -rollback, a change that encrypts a variable which holds plaintext.
// An undo would skip that variable, and so restore only part of the change.
func (c *cli) checkReversible(differences []difference) error {
	if key := encryptedPlaintext(differences); c.rollback && key != "" {
		return fmt.Errorf("-rollback would revert the secret %s to plaintext; encrypt it first, without -rollback", key)
	}
	return nil
}

// encryptedPlaintext returns the key of a secret that differences put in the place of plaintext, or "".
func encryptedPlaintext(differences []difference) string {
	plaintext := new(keyIndex)
	for _, d := range differences {
		if d.From != nil && !isEncrypted(d.From.Value) {
			plaintext.add(d.Key)
		}
	}
	for _, d := range differences {
		if d.change().isSecret() && plaintext.spellings(d.Key) != nil {
			return d.Key
		}
	}
	return ""
}

// rollBack undoes releases whose rollouts have not been followed to their end.
func (c *cli) rollBack(ctx context.Context, releases []release, cause error) error {
	rollouts, err := c.fetchRollouts(context.WithoutCancel(ctx), releases)
	if err != nil {
		rollouts = make([]releaseProgress, len(releases))
	}
	return c.rollBackRollouts(ctx, releases, rollouts, cause)
}

// rollBackRollouts undoes releases, last first, and returns cause together with the outcome for each.
func (c *cli) rollBackRollouts(ctx context.Context, releases []release, rollouts []releaseProgress, cause error) error {
	ctx = context.WithoutCancel(ctx) // a signal must not cancel a rollback
	undo := *c
	undo.revert, undo.comment = nil, normalizeComment(rollbackComment+cause.Error())
	var outcomes []string
	var postponed []int
	attempt := func(i int, mayPostpone bool) {
		if byLeader := rollouts[i].leaderRollback(releases[i]); byLeader != "" {
			outcomes = append(outcomes, releasePrefix(releases, i)+byLeader)
			return
		}
		result, err := undo.undoRelease(ctx, releases[i], rollouts[i].lastGood(releases[i]))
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
	if len(releases) > 1 || strings.Contains(cause.Error(), "\n") {
		separator = "\n"
	}
	return fmt.Errorf("%w%s", cause, strings.Join(slices.Insert(outcomes, 0, ""), separator))
}

// undoRelease undoes a release. If it has overwritten a change that came after the revision good, and
// so never passed, its keys get the values of that revision instead.
func (c *cli) undoRelease(ctx context.Context, r release, good uint64) (result writeResult, err error) {
	undo := writeRequest{ns: r.ns, replace: true, undo: fmt.Sprint(r.revision)}
	past := reference{r.ns, fmt.Sprint(good)}
	var unpassed []difference
	if good < r.revision-1 {
		// If that history is unavailable, as after a restore, so are the values that have passed.
		unpassed, _ = c.listDifferences(ctx, past, reference{r.ns, fmt.Sprint(r.revision - 1)})
	}
	if len(unpassed) == 0 {
		return c.submit(ctx, undo)
	}

	err = conflictRetryPolicy(r.ns).do(ctx, func() error {
		preview, err := c.preview(ctx, undo)
		if err != nil {
			return err
		}
		restore := writeRequest{ns: r.ns, replace: true, from: past, ifMatch: &preview.version}
		for _, d := range preview.Items {
			restore.keys = append(restore.keys, d.Key)
		}
		overwritten := slices.DeleteFunc(slices.Clone(unpassed), func(d difference) bool { return !slices.Contains(restore.keys, d.Key) })
		if key := encryptedPlaintext(overwritten); key != "" {
			return fmt.Errorf("the last good value of the secret %s is plaintext", key)
		}
		if len(overwritten) == 0 {
			restore = undo
		}
		result, err = c.submit(ctx, restore)
		result.Left = uniqueStrings(result.Left, preview.Left)
		return err
	})
	return result, err
}

// describeRollback describes the result of undoing a release.
func (c *cli) describeRollback(r release, result writeResult, err error) string {
	hadNothingToUndo := result.Changed == 0 && len(result.Left) == 0
	switch {
	case err != nil && c.revert != nil:
		return fmt.Sprintf("rollback failed, so the change stays until its scheduled revert: %v", err)
	case err != nil:
		return fmt.Sprintf(`rollback failed: %v; run "confman undo %s %d"`, err, r.ns, r.revision)
	case hadNothingToUndo && c.revert != nil:
		return "the change stays until its scheduled revert"
	case hadNothingToUndo: // the server's notes say why
		return "nothing was rolled back"
	case result.Changed == 0:
		return "nothing was rolled back, because the keys now have other values"
	case len(result.Left) > 0:
		return fmt.Sprintf("rolled back in revision %d, except for keys that now have other values: %s",
			result.Revision, strings.Join(result.Left, ", "))
	}
	return fmt.Sprintf("rolled back in revision %d", result.Revision)
}

// leaderRollback describes how the leader has rolled a release back, or returns "".
func (r releaseProgress) leaderRollback(rel release) string {
	for _, g := range r.groupsWith(changeFailed) {
		revision := cmp.Or(r.rolledBackIn, g.layer(rel.ns).RolledBackIn) // another group may have caused it
		if revision > rel.revision {
			return fmt.Sprintf("rolled back in revision %d", revision)
		}
	}
	return ""
}

// lastGood returns the newest revision before a release that no instance is known not to have passed.
func (r releaseProgress) lastGood(rel release) uint64 {
	good := rel.revision - 1
	for _, g := range r.groups {
		if at := g.layer(rel.ns).GoodAt; at != 0 {
			good = min(good, at)
		}
	}
	for _, p := range r.failed {
		if p.Revision != 0 && !slices.ContainsFunc(r.degraded, p.sameRun) {
			good = min(good, p.Revision)
		}
	}
	return good
}
