// confman undo takes back one change, or brings back what was there at a moment. The node works out what that means, see undo.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// undoCmd is "confman undo".
type undoCmd struct {
	*cli
	target reference
}

func (c *undoCmd) check(args []string) (err error) {
	if err := rejectList(args[0]); err != nil {
		return err
	}
	if c.target, err = parseArgReference(args[0], time.Now()); err != nil {
		return err
	}
	hasRevision := len(args) == 2 && isRevision(strings.TrimPrefix(args[1], "@"))
	if c.target.ns == "" || !c.target.isPast() && !hasRevision {
		return errors.New(`expected NAMESPACE REVISION or NAMESPACE@TIME; "confman log" lists revisions`)
	}
	return nil
}

// run takes back one change, or brings back settings as they were at a moment.
func (c *undoCmd) run(ctx context.Context, args []string) error {
	if c.target.isPast() {
		return c.restore(ctx, c.target, args[1:])
	}
	change := strings.TrimPrefix(args[1], "@") // log prints it before the number
	return c.confirmAndWrite(ctx, writeRequest{ns: c.target.ns, replace: true, undo: change}, "")
}

func isRevision(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

// restore makes the settings with some names what they were at a moment, or all.
func (c *undoCmd) restore(ctx context.Context, then reference, names []string) error {
	w := writeRequest{ns: then.ns, replace: true, from: then}
	for _, name := range names {
		key, err := c.resolveKey(ctx, then, name)
		if err == nil && key == name { // it may have come later
			key, err = c.resolveKey(ctx, reference{ns: then.ns}, name)
		}
		if err != nil {
			return err
		}
		w.keys = append(w.keys, key)
	}

	question := ""
	if isRevision(then.when) && !c.yes { // some people mean that this change is taken back
		later, err := c.countChangesSince(ctx, then, w.keys)
		if err != nil {
			return err
		}
		question = fmt.Sprintf("keeps change %s, and takes back the %s after it: change %s like this?", then.when, later, then.ns)
	}
	err := c.confirmAndWrite(ctx, w, question)
	needsOneRevision := c.revert != "" || c.wait > 0
	if errors.Is(err, errTooLarge) && !needsOneRevision {
		return c.restoreInBatches(ctx, w, question, err)
	}
	return err
}

// restoreInBatches performs a restore that is too large for one write. It previews every batch
// before it changes anything. It returns tooLarge if the server does not support batches.
func (c *undoCmd) restoreInBatches(ctx context.Context, w writeRequest, question string, tooLarge error) error {
	var starts []string
	var version namespaceVersion
	for start := ""; starts == nil || start != ""; {
		w.start = &start
		would, err := c.preview(ctx, w)
		if errors.Is(err, errBadRequest) {
			return tooLarge
		}
		if err != nil {
			return err
		}
		if starts == nil {
			version = would.version
			w.from = version.pin(w.from)
		}
		printNotes(would.Notes)
		printDiff(would.Items...)
		starts = append(starts, start)
		start = would.Next
	}

	warnf("too large for one write; restoring takes %d revisions", len(starts))
	c.warnIfAmbiguous()
	if err := c.confirm(cmp.Or(question, "change "+w.ns+" like this?")); err != nil {
		return err
	}
	w.ifMatch = &version
	for i, start := range starts {
		w.start = &start
		done, err := c.submit(ctx, w)
		if err != nil {
			const format = "batch %d of %d failed: %w; run \"confman undo %s\" to restore the rest"
			what := strings.TrimSpace(w.from.String() + " " + shellJoin(w.keys))
			return fmt.Errorf(format, i+1, len(starts), err, what)
		}
		c.printResult(writeResult{Revision: done.Revision, Changed: done.Changed})
		w.ifMatch = &done.version // a concurrent write would shift the batch boundaries
	}
	return nil
}

// countChangesSince says how many changes of a namespace, or of some keys in it, came after a revision.
func (c *undoCmd) countChangesSince(ctx context.Context, then reference, keys []string) (count string, err error) {
	const most = 1000 // nobody counts more
	revisions := map[uint64]bool{}
	for e, err := range listEvents[event](ctx, &c.apiClient, auditQuery{ns: then.ns, since: then.when, pageSize: "1000"}) {
		if err != nil {
			return "", err
		}
		if e.Key != "" && (keys == nil || slices.Contains(keys, e.Key)) {
			revisions[e.Revision] = true
		}
		if len(revisions) > most {
			return fmt.Sprintf("more than %d", most), nil
		}
	}
	return strconv.Itoa(len(revisions)), nil
}

// confman copy copies settings from one namespace to another. Secrets are sealed anew, for those who can open them there.

// copyCmd is "confman copy".
type copyCmd struct {
	*cli
	from reference
}

func (c *copyCmd) check(args []string) (err error) {
	if c.from, err = parseArgReference(args[0], time.Now()); err != nil {
		return err
	}
	if !validNamespace(c.from.ns) || strings.Contains(args[1], "/") {
		return errors.New("FROM and TO must each be one namespace")
	}
	return rejectPast(args[1])
}

// run copies settings from one namespace to another, and deletes nothing there.
func (c *copyCmd) run(ctx context.Context, args []string) (err error) {
	w := writeRequest{ns: args[1]}
	for _, name := range args[2:] {
		key, err := c.resolveKey(ctx, c.from, name)
		if err != nil {
			return err
		}
		w.keys = append(w.keys, key)
	}
	// The secrets are encrypted for one state of the source, so the copy must read the same state.
	if w.from, err = c.resolveReference(ctx, c.from, linearizable); err != nil {
		return err
	}
	if w.patch, err = c.secretsForCopy(ctx, w); err != nil {
		return err
	}
	if w.keys != nil && w.patch[recipientsKey] != nil {
		w.keys = append(w.keys, recipientsKey)
	}
	err = c.confirmAndWrite(ctx, w, "")
	if w.patch != nil && errors.Is(err, errTooLarge) {
		return fmt.Errorf("%w; these secrets are too large to be copied together, so name some at a time", err)
	}
	return err
}

// secretsForCopy returns what a copy stores instead of the source's secrets: the same values,
// encrypted for the recipients of the target, and nil for a secret that the target already has. The
// result is nil if the copy involves no secrets.
func (c *copyCmd) secretsForCopy(ctx context.Context, w writeRequest) (map[string]*string, error) {
	would, err := c.preview(ctx, w)
	if err != nil {
		return nil, err
	}
	recipients, err := c.recipientsForCopy(ctx, w, would.Items)
	if err != nil {
		return nil, err
	}

	patch, plain := map[string]*string{}, map[string]string{}
	for _, d := range would.Items {
		value, was := d.To.Value, ""
		if d.From != nil {
			was = d.From.Value
		}
		if !isEncrypted(value) && !isEncrypted(was) || isEncrypted(value) && len(recipients.keys) == 0 { // the server warns of the latter
			continue
		}
		if isEncrypted(value) {
			if value, err = decryptSecret(value); err != nil {
				if recipients.initial == "" { // otherwise the target inherits the source's recipients
					warnf("%s is not sealed for the readers of %s, so programs there may not start: %v", d.Key, w.ns, err)
				}
				continue
			}
		}
		if isEncrypted(was) && secretEquals(was, value) {
			patch[d.Key] = nil
		} else {
			plain[d.Key] = value
		}
	}
	sealed, err := recipients.encryptAll(plain)
	if err != nil {
		return nil, err
	}
	for key, value := range sealed {
		patch[key] = &value
	}
	if len(plain) > 0 {
		warnf("%s", recipients)
	}
	if len(patch) == 0 {
		return nil, nil
	}
	return patch, nil
}

// recipientsForCopy returns the recipients of a copy's target. A target that has none and receives
// secrets inherits those of the source.
func (c *copyCmd) recipientsForCopy(ctx context.Context, w writeRequest, changes []difference) (recipientSet, error) {
	list := ""
	for _, d := range changes {
		if d.Key == recipientsKey {
			list = d.To.Value
		}
	}
	target, err := c.loadRecipients(ctx, reference{ns: w.ns}, list)
	hasSecrets := slices.ContainsFunc(changes, func(d difference) bool { return isEncrypted(d.To.Value) })
	if err != nil || target.isStored() || !hasSecrets {
		target.initial = ""
		return target, err
	}
	source, err := c.loadRecipients(ctx, w.from, "")
	if err != nil {
		return target, err
	}
	all, err := c.loadAddressBook(ctx)
	if err != nil {
		return target, err
	}
	target, err = newRecipientSet(w.ns, source.publicKeys(), all.publicKeys(alwaysRecipient))
	if !source.isStored() {
		target.initial = ""
	}
	return target, err
}

// confman keep lists the changes that will take themselves back, as -revert has asked, or keeps one.

// keepCmd is "confman keep".
type keepCmd struct{ *cli }

func (c *keepCmd) check(args []string) error {
	if len(args) == 1 && !isRevision(strings.TrimPrefix(args[0], "@")) {
		return fmt.Errorf("invalid revision %q", truncate(args[0], 100))
	}
	return nil
}

// run keeps a change that would take itself back, or lists those that there are.
func (c *keepCmd) run(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return c.printReverts(ctx)
	}
	revision := strings.TrimPrefix(args[0], "@")
	err := c.cancelRevert(ctx, revision)
	if isNotFound(err) {
		return fmt.Errorf(`revision %s has no scheduled revert; run "confman keep" to list them`, revision)
	}
	if err != nil {
		return err
	}
	fmt.Printf("change %s stays%s\n", revision, c.serverSuffix())
	return nil
}

func (r pendingRevert) keyList() string { return truncate(strings.Join(r.Keys, ","), 60) }

func (r pendingRevert) localTime() string {
	at, _ := time.Parse(time.RFC3339, r.RevertsAt)
	return formatLocalMinute(at)
}

func (c *keepCmd) printReverts(ctx context.Context) error {
	all, err := c.listPendingReverts(ctx)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		warnf("no change will take itself back; -revert 30m makes one")
		return nil
	}
	w := newTable("CHANGE\tNAMESPACE\tKEYS\tTAKEN BACK AT\tBY\tWHY")
	for _, r := range all {
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\n", r.Revision, r.Namespace, r.keyList(), r.localTime(), r.Actor, r.Comment)
	}
	return w.Flush()
}

// localizeRevertNotes rephrases the server's notes about pending reverts with the local time and
// a command instead of an HTTP request. An older server sends no Temporary, so its notes stay.
func (a *writeResult) localizeRevertNotes() {
	for _, t := range a.Temporary {
		i := slices.Index(a.Notes, t.note())
		at, err := time.Parse(time.RFC3339, t.RevertsAt)
		if i < 0 || err != nil {
			continue
		}
		a.Notes[i] = fmt.Sprintf("%s has this value only until %s, when change %d takes itself back; confman keep %d keeps it",
			truncate(t.Key, 100), formatLocalMinute(at), t.Revision, t.Revision)
	}
}

// formatLocalMinute is a moment as people here say it.
func formatLocalMinute(t time.Time) string { return formatLocal(t, "2006-01-02 15:04") }

// maxRevertDelay is how long nodes wait before they take a change back.
const maxRevertDelay = 30 * 24 * time.Hour

// parseRevertDelay returns how long it is from now until a moment that somebody has typed, as nodes read it.
func parseRevertDelay(text string, now time.Time) (string, error) {
	s, err := parseFuture(text, now, "30m or 2h, or a moment such as 18:00, tomorrow or 'monday 8:00'")
	if err != nil {
		return "", err
	}
	span := s.begin.Sub(now)
	if span <= 0 {
		return "", inPastError(text)
	}
	if span > maxRevertDelay {
		return "", errors.New("a change takes itself back within 30 days; write 30d, or an earlier moment")
	}
	return fmt.Sprintf("%ds", int64(math.Ceil(span.Seconds()))), nil
}
