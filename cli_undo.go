// The commands that roll back and copy changes: undo, copy and keep. The server computes what an
// undo changes; see history.go.

package main

import (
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

func (c *undoCmd) run(ctx context.Context, args []string) error {
	if c.target.isPast() {
		return c.restore(ctx, c.target, args[1:])
	}
	revision := strings.TrimPrefix(args[1], "@") // "confman log" prints revisions as @41
	return c.confirmAndWrite(ctx, writeRequest{ns: c.target.ns, replace: true, undo: revision}, "")
}

func isRevision(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

// restore returns the named keys, or the whole namespace if there are none, to their state at past.
func (c *undoCmd) restore(ctx context.Context, past reference, names []string) error {
	w := writeRequest{ns: past.ns, replace: true, from: past}
	for _, name := range names {
		key, err := c.resolveKey(ctx, past, name)
		if err == nil && key == name { // the key may have been created since
			key, err = c.resolveKey(ctx, reference{ns: past.ns}, name)
		}
		if err != nil {
			return err
		}
		w.keys = append(w.keys, key)
	}

	question := ""
	if isRevision(past.when) && !c.yes { // web@32 is easily mistaken for "undo revision 32"
		later, err := c.countChangesSince(ctx, past, w.keys)
		if err != nil {
			return err
		}
		question = fmt.Sprintf("Restore %s to revision %s, undoing %s later change(s)?", past.ns, past.when, later)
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
		preview, err := c.preview(ctx, w)
		if errors.Is(err, errBadRequest) {
			return tooLarge
		}
		if err != nil {
			return err
		}
		if starts == nil {
			version = preview.version
			w.from = version.pin(w.from)
		}
		printNotes(preview.Notes)
		printDiff(preview.Items...)
		starts = append(starts, start)
		start = preview.Next
	}

	warnf("too large for one write; restoring takes %d revisions", len(starts))
	if err := c.confirmChanges(w.ns, question); err != nil {
		return err
	}
	w.ifMatch = &version
	for i, start := range starts {
		w.start = &start
		result, err := c.submit(ctx, w)
		if err != nil {
			const format = "batch %d of %d failed: %w; run \"confman undo %s\" to restore the rest"
			what := strings.TrimSpace(w.from.String() + " " + shellJoin(w.keys))
			return fmt.Errorf(format, i+1, len(starts), err, what)
		}
		c.printResult(writeResult{Revision: result.Revision, Changed: result.Changed})
		w.ifMatch = &result.version // a concurrent write would shift the batch boundaries
	}
	return nil
}

// countChangesSince counts, for a prompt, the revisions after past that changed any of keys, or any
// key at all if keys is nil.
func (c *undoCmd) countChangesSince(ctx context.Context, past reference, keys []string) (count string, err error) {
	const limit = 1000
	revisions := map[uint64]bool{}
	query := auditQuery{ns: past.ns, since: past.when, pageSize: "1000"}
	for e, err := range listEvents[event](ctx, &c.apiClient, query) {
		if err != nil {
			return "", err
		}
		if e.Key != "" && e.Action != actionRedact && (keys == nil || slices.Contains(keys, e.Key)) {
			revisions[e.Revision] = true
		}
		if len(revisions) > limit {
			return fmt.Sprintf("more than %d", limit), nil
		}
	}
	return strconv.Itoa(len(revisions)), nil
}

// copyCmd is "confman copy". It re-encrypts secrets for the recipients of the target.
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
		return fmt.Errorf("%w; copy the secrets a few keys at a time", err)
	}
	return err
}

// secretsForCopy returns what a copy stores instead of the source's secrets: the same values,
// encrypted for the recipients of the target, and nil for a secret that the target already has. The
// result is nil if the copy involves no secrets.
func (c *copyCmd) secretsForCopy(ctx context.Context, w writeRequest) (map[string]*string, error) {
	preview, err := c.preview(ctx, w)
	if err != nil {
		return nil, err
	}
	recipients, err := c.recipientsForCopy(ctx, w, preview.Items)
	if err != nil {
		return nil, err
	}

	patch, plaintexts := map[string]*string{}, map[string]string{}
	for _, d := range preview.Items {
		value, old := d.To.Value, ""
		if d.From != nil {
			old = d.From.Value
		}
		// The server warns about a secret that is copied to a namespace without recipients.
		if !isEncrypted(value) && !isEncrypted(old) || isEncrypted(value) && len(recipients.keys) == 0 {
			continue
		}
		if isEncrypted(value) {
			if value, err = decryptSecret(value); err != nil {
				if recipients.initial == "" { // otherwise the target inherits the source's recipients
					warnf("cannot re-encrypt %s for %s, so its applications may fail to start: %v", d.Key, w.ns, err)
				}
				continue
			}
		}
		if isEncrypted(old) && secretEquals(old, value) {
			patch[d.Key] = nil
		} else {
			plaintexts[d.Key] = value
		}
	}
	encrypted, err := recipients.encryptAll(plaintexts)
	if err != nil {
		return nil, err
	}
	for key, value := range encrypted {
		patch[key] = &value
	}
	if len(plaintexts) > 0 {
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
	book, err := c.loadAddressBook(ctx)
	if err != nil {
		return target, err
	}
	target, err = newRecipientSet(w.ns, source.publicKeys(), book.publicKeys(alwaysRecipient))
	if !source.isStored() {
		target.initial = ""
	}
	return target, err
}

// keepCmd is "confman keep".
type keepCmd struct{ *cli }

func (c *keepCmd) check(args []string) error {
	if len(args) == 1 && !isRevision(strings.TrimPrefix(args[0], "@")) {
		return fmt.Errorf("invalid revision %q", truncate(args[0], 100))
	}
	return nil
}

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
	fmt.Printf("kept revision %s%s\n", revision, c.serverSuffix())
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
		warnf("no reverts are scheduled; use -revert to make a change temporary")
		return nil
	}
	w := newTable("REVISION\tNAMESPACE\tKEYS\tREVERTS AT\tAUTHOR\tREASON")
	for _, r := range all {
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\n", r.Revision, r.Namespace, r.keyList(), r.localTime(), r.Actor, r.Comment)
	}
	return w.Flush()
}

// localizeRevertNotes rephrases the server's notes about scheduled reverts with the local time and
// a command instead of an HTTP request. An older server sends no Temporary, so its notes stay.
func (r *writeResult) localizeRevertNotes() {
	for _, t := range r.Temporary {
		i := slices.Index(r.Notes, t.note())
		if at, err := time.Parse(time.RFC3339, t.RevertsAt); i >= 0 && err == nil {
			r.Notes[i] = revertNote(truncate(t.Key, 100), formatLocalMinute(at), t.Revision)
		}
	}
}

// revertNote describes a scheduled revert and how to cancel it.
func revertNote(subject, at string, revision uint64) string {
	return fmt.Sprintf(`%s reverts at %s; run "confman keep %d" to make it permanent`, subject, at, revision)
}

func formatLocalMinute(t time.Time) string { return formatLocal(t, "2006-01-02 15:04") }

// maxRevertDelay is the longest delay that the server accepts for a revert.
const maxRevertDelay = 30 * 24 * time.Hour

// parseRevertDelay parses the value of -revert and returns the delay in the API's duration syntax.
func parseRevertDelay(text string, now time.Time) (string, error) {
	r, err := parseFuture(text, now, "30m, 2h, 18:00, tomorrow or 'monday 8:00'")
	if err != nil {
		return "", err
	}
	delay := r.begin.Sub(now)
	if delay <= 0 {
		return "", inPastError(text)
	}
	if delay > maxRevertDelay {
		return "", errors.New("the maximum is 30 days")
	}
	return fmt.Sprintf("%ds", int64(math.Ceil(delay.Seconds()))), nil
}
