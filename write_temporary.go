// This file decides how long a write lasts. To the state machine, writing a key's current value is no write,
// so it would leave that value's revert pending. The leader therefore replicates such a write as several
// patches in one Raft entry: back to the permanent value, and then the write. Every node applies an entry in
// one transaction, so only the audit log shows the value in between.
//
// The same patches bring back a past value with its original deadline; see audit_temporary.go.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// decidesLifetime reports whether w decides how long the value of a key lasts, even if the key has it already.
// ?now alone only delivers a value.
func (w write) decidesLifetime(key string) bool {
	onlyDelivers := w.isOverride && w.revertAfter == 0
	return w.decides != nil && w.decides(key) && !onlyDelivers
}

// errNeedsExclusiveLock makes propose start again. Most writes meet no temporary value, and share the lock.
var errNeedsExclusiveLock = errors.New("the write needs the exclusive lock of its namespace")

// A schedule is what a write does to the temporary values that it meets. Its lists are sorted.
type schedule struct {
	reset       []change // these take repeated values back to the permanent ones
	restated    []string // the keys that keep their values, and get another lifetime
	repeated    []string // the keys that keep their values and their reverts
	overwritten []string // the keys whose temporary value gives way to another, permanent state
	replaced    []string // the other keys whose temporary value ends
	resumed     []string // the keys that get a past value until its deadline

	// The list of recipients that a temporary secret has brought, if the write makes a secret outlast it.
	recipients *change

	have map[string]lifetime // of each of those keys that is temporary now
}

func (s schedule) needsPatches() bool {
	return s.restated != nil || s.resumed != nil || s.recipients != nil
}

// schedule returns what the changes of p do to temporary values.
func (v *view) schedule(p *pendingWrite) (s schedule) {
	cache := revertCache{}
	hasReverts := v.hasReverts()
	for _, ch := range p.cmd.Changes {
		want, isResumed := p.resumed[ch.Key]
		if isResumed {
			s.resumed = append(s.resumed, ch.Key)
			if v.stateAt(p.cmd.NS, ch.Key, latestRevision).equal(ch.state()) {
				s.restated = append(s.restated, ch.Key)
			}
		}
		if !hasReverts || !cache.get(v, v.modRevision(p.cmd.NS, ch.Key)).covers(ch.Key) {
			continue
		}
		have := v.currentLifetime(p.cmd.NS, ch.Key, cache)
		if !have.isTemporary() {
			continue
		}
		if s.have == nil {
			s.have = map[string]lifetime{}
		}
		s.have[ch.Key] = have

		isEqual := have.value.equal(ch.state())
		switch {
		case isResumed && have.value.equal(want.beneath):
			s.reset = append(s.reset, have.beneath.change(ch.Key))
		case isResumed:
		case isEqual && p.decidesLifetime(ch.Key):
			s.reset = append(s.reset, have.beneath.change(ch.Key))
			s.restated = append(s.restated, ch.Key)
		case isEqual:
			s.repeated = append(s.repeated, ch.Key)
		case p.revertAfter == 0 && !p.origin.isRestore && !have.beneath.equal(ch.state()):
			s.overwritten = append(s.overwritten, ch.Key)
		default:
			s.replaced = append(s.replaced, ch.Key)
		}
	}
	if hasReverts {
		v.keepRecipients(p, &s, cache)
	}
	return s
}

// keepRecipients makes the list of recipients permanent if its revert would delete it, and leave a secret of
// this write without any.
func (v *view) keepRecipients(p *pendingWrite, s *schedule, cache revertCache) {
	ns := p.cmd.NS
	storesSecret := slices.ContainsFunc(p.cmd.Changes, func(ch change) bool {
		_, isRestated := slices.BinarySearch(s.restated, ch.Key)
		return ch.isSecret() && (isRestated || *ch.Value != v.valueOrEmpty(ns, ch.Key))
	})
	if !storesSecret || p.isProposal || p.approves != nil || p.origin.isRestore {
		return
	}
	list := v.currentLifetime(ns, recipientsKey, cache)
	_, isListed := s.have[recipientsKey]
	isWritten := isListed && !slices.Contains(s.repeated, recipientsKey)
	if !list.isTemporary() || list.beneath.Value != nil || isWritten {
		return
	}
	s.recipients = new(list.value.change(recipientsKey))
	s.repeated = withoutStrings(s.repeated, []string{recipientsKey})
	s.reset = append(s.reset, change{Key: recipientsKey})
	slices.SortFunc(s.reset, func(a, b change) int { return cmp.Compare(a.Key, b.Key) })
}

// planPatches is the step of the write path that decides what becomes of temporary values. If one command
// cannot achieve that, it sets p.patches.
//
// Either all patches apply, or none. So they have no condition of their own: the leader checks that here, with
// the namespace locked and every earlier write settled, and binds them to its term.
func (s *server) planPatches(p *pendingWrite) error {
	if p.cmd.Changes == nil {
		return nil
	}
	plan, err := inView(s.store, func(v *view) schedule { return v.schedule(p) })
	if err != nil || plan.have == nil && !plan.needsPatches() {
		return err
	}
	var term uint64
	if plan.needsPatches() && !p.isDryRun() && !p.isProposal {
		if p.lock != exclusiveLock {
			return errNeedsExclusiveLock
		}
		term = s.node.raft.Load().CurrentTerm()
		if err := s.awaitReadIndex(p.ctx, withBarrier); err != nil { // a write that has timed out holds no lock
			return err
		}
	}

	return s.store.view(func(v *view) error {
		plan := v.schedule(p)
		if p.isProposal {
			if err := v.checkNoTemporaryRepeated(p, plan); err != nil {
				return err
			}
		}
		p.lifetimeNotes = v.scheduleNotes(p, plan)
		if !plan.needsPatches() || term == 0 && !p.isDryRun() {
			return nil
		}
		changed, err := v.checkPatches(p, plan)
		if err == nil && !p.isDryRun() {
			p.patches, p.changed = p.splitCommand(plan, term), changed
		}
		return err
	})
}

// checkPatches does the checks of the state machine for a write that needs patches, and returns how many keys
// it affects.
func (v *view) checkPatches(p *pendingWrite, plan schedule) (changed int, _ error) {
	cmd := *p.cmd
	deletesAgain := cmd.Op == opDelete && plan.restated != nil
	writes := v.plan(&cmd, v.namespace(cmd.NS))
	if writes.err != nil && !(deletesAgain && errors.Is(writes.err, errNotFound)) {
		return 0, writes.err
	}
	size := 0
	for _, key := range plan.restated {
		size += len(*cmp.Or(plan.have[key].value.Value, new(""))) + len(*cmp.Or(plan.have[key].beneath.Value, new("")))
	}
	var beneath []change
	for _, key := range plan.resumed {
		beneath = append(beneath, p.resumed[key].beneath.change(key))
		size += len(*cmp.Or(p.resumed[key].beneath.Value, new("")))
	}
	if size > maxChangedBytes {
		return 0, errWriteTooLarge
	}
	if found := v.plaintextForSecrets(cmd.NS, beneath, nil); len(found) > 0 {
		return 0, errConflict.quotef("nothing was changed, because the secret %s would revert to plaintext; name the other keys",
			truncate(describeSecretKeys(found), 500))
	}
	return len(writes.writes) + len(plan.restated), nil
}

// splitCommand returns the patches that replace the command of p: the reset, the write with the permanent
// values beneath resumed ones, and one for each deadline of those.
func (p *pendingWrite) splitCommand(plan schedule, term uint64) (patches []*command) {
	add := func(op opName, changes []change, revertsAt int64) {
		cmd := *p.cmd
		cmd.Op, cmd.Changes, cmd.RevertsAt = op, changes, revertsAt
		cmd.If, cmd.MaxBytes = condition{}, 0
		cmd.Group = &groupWrite{Term: term}
		patches = append(patches, &cmd)
	}
	if plan.reset != nil {
		add(opPatch, plan.reset, 0)
	}
	if plan.recipients != nil {
		add(opPatch, []change{*plan.recipients}, 0)
	}
	changes := slices.Clone(p.cmd.Changes)
	byDeadline := map[int64][]change{}
	for i, ch := range changes {
		if l, isResumed := p.resumed[ch.Key]; isResumed {
			changes[i] = l.beneath.change(ch.Key)
			byDeadline[l.due] = append(byDeadline[l.due], ch)
		}
	}
	add(p.cmd.Op, changes, p.cmd.RevertsAt)
	for _, due := range slices.Sorted(maps.Keys(byDeadline)) {
		add(opPatch, byDeadline[due], due)
	}

	for i, cmd := range patches {
		w, comment := p.write, p.hideCredentials(p.comment)
		if i < len(patches)-1 {
			w.isOverride, comment = false, appendMark(comment, interimComment)
		}
		cmd.Comment = w.markComment(comment, cmd.RevertsAt != 0)
	}
	return patches
}

// scheduleNotes tells the caller which values become permanent, and which still revert.
func (v *view) scheduleNotes(p *pendingWrite, plan schedule) (notes responseExtras) {
	list := func(keys []string) string { return truncate(joinFirst(keys, maxNamedKeys), 500) }
	kept := withoutStrings(plan.restated, plan.resumed)
	if p.revertAfter != 0 {
		kept = nil
	}
	notes.addNote(codeRestated, kept, "this makes the temporary value of "+list(kept)+" permanent"+v.describeRest(p, plan, kept))
	moved := withoutStrings(plan.restated, kept)
	notes.addNote(codeRestated, moved, "this replaces the scheduled revert of "+list(moved)+v.describeRest(p, plan, moved))
	if rest := v.describeRest(p, plan, plan.replaced); rest != "" {
		notes.Notes = append(notes.Notes, "this ends the temporary value of "+list(plan.replaced)+rest)
	}
	notes.addNote(codeRevertEnded, plan.overwritten,
		"this cancels the scheduled revert of "+list(plan.overwritten)+", so the change is permanent"+v.describeRest(p, plan, plan.overwritten))
	if plan.resumed != nil {
		var last int64
		for _, key := range plan.resumed {
			last = max(last, p.resumed[key].due)
		}
		notes.addNote(codeTemporaryResumed, plan.resumed, fmt.Sprintf("this restores %s only temporarily, and reverts by the original deadline, %s",
			list(plan.resumed), formatUTCSeconds(time.Unix(0, last))))
	}

	cache, keepsOnly := revertCache{}, map[uint64]bool{}
	for _, key := range plan.repeated {
		rev := plan.have[key].value.Revision
		if _, ok := keepsOnly[rev]; !ok {
			keepsOnly[rev] = v.keepsOnly(cache.get(v, rev), plan.repeated)
		}
		t := temporaryValue{key, rev, formatTime(plan.have[key].due)}
		notes.Temporary = append(notes.Temporary, t)
		notes.Notes = append(notes.Notes, t.note(p.caller.can(roleAdmin, p.cmd.NS), keepsOnly[rev]))
	}
	return notes
}

// describeRest names the keys that were changed together with some whose revert ends, and still revert.
func (v *view) describeRest(p *pendingWrite, plan schedule, ended []string) string {
	var rest []string
	for _, r := range v.revertsOf(p.cmd.NS, ended) {
		rest = append(rest, v.dueKeys(r)...)
	}
	if plan.recipients != nil {
		rest = withoutStrings(rest, []string{recipientsKey})
	}
	isWritten := keysOf(p.cmd.Changes)
	rest = slices.DeleteFunc(rest, func(key string) bool {
		_, isRepeated := slices.BinarySearch(plan.repeated, key)
		return isWritten(v, key) && !isRepeated
	})
	if len(rest) == 0 {
		return ""
	}
	return "; the rest of that change still reverts: " + truncate(joinFirst(rest, maxNamedKeys), 500)
}

// checkNoTemporaryRepeated refuses a proposal that repeats or resumes a temporary value. A proposal holds only
// the keys that change, and one duration, so that value would revert without the others, or never.
func (v *view) checkNoTemporaryRepeated(p *pendingWrite, plan schedule) error {
	repeated := uniqueStrings(plan.restated, plan.resumed)
	if p.revertAfter == 0 && v.plan(p.cmd, v.namespace(p.cmd.NS)).writes != nil {
		repeated = slices.Concat(repeated, plan.repeated)
	}
	repeated = withoutStrings(repeated, []string{recipientsKey}) // it comes with a secret, so the author cannot omit it
	if len(repeated) == 0 {
		return nil
	}
	var lastDue int64
	for _, key := range repeated {
		lastDue = max(lastDue, plan.have[key].due, p.resumed[key].due)
	}
	slices.Sort(repeated)
	return errConflict.quotef("nothing was proposed, because this repeats a temporary change to %[1]s, which would still revert; "+
		`omit %[1]s, have an admin set it, or wait for the revert at %[2]s`,
		truncate(joinFirst(repeated, maxNamedKeys), 500), formatUTCSeconds(time.Unix(0, lastDue)))
}

// withoutIdle removes the changes that neither have an effect nor repeat a temporary value, so that they do
// not count towards the limits of a write.
func (v *view) withoutIdle(ns string, changes []change) []change {
	cache := revertCache{}
	return slices.DeleteFunc(changes, func(ch change) bool {
		w := v.keyWrite(ns, ch)
		return w.isNoop() && !cache.get(v, v.modRevision(ns, ch.Key)).covers(ch.Key)
	})
}
