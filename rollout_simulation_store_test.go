// The store of TestRolloutSimulation. It is the real one, within a transaction that is never
// committed. The simulation keeps a history of its own, which is the truth for the invariants.

package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// A value is its kind, a number, and optionally whom it affects, as in "sick 7 for workers". The
// kind says what it does to an application.
const (
	valueGood    = "good"
	valueSick    = "sick"    // fails the probe
	valueFlaky   = "flaky"   // fails two probes in three
	valueCrash   = "crash"   // crashes it immediately
	valueSlow    = "slow"    // crashes it after it has passed
	valueKiller  = "killer"  // kills the supervisor too
	valueInvalid = "invalid" // cannot be given to it
)

var badValues = []string{valueSick, valueSick, valueFlaky, valueCrash, valueSlow, valueKiller, valueInvalid}

func kindOf(value string) string {
	kind, _, _ := strings.Cut(value, " ")
	return kind
}

// scopeOf returns the group or version that a value affects, or "" for all.
func scopeOf(value string) string {
	_, scope, _ := strings.Cut(value, " for ")
	return scope
}

// A simAuthor is who has made a revision.
type simAuthor int

const (
	byUser simAuthor = iota
	byRollback
	byRevert
)

// A simRevision is a write to one namespace.
type simRevision struct {
	number uint64
	ns     string
	keys   []string
	layer  layer
	author simAuthor
	at     time.Duration
	time   time.Time // in the audit log

	isTemporary bool
}

// withSimStore calls play with an empty store.
func withSimStore(tb testing.TB, st *store, play func(*batch)) {
	tx, err := st.db.Begin(true)
	if err != nil {
		tb.Fatal(err)
	}
	defer tx.Rollback()
	play(&batch{view: view{tx: tx, state: new(*st.applied())}, dirty: map[string]*namespace{}})
}

func (s *simulation) revision() uint64 { return uint64(len(s.history)) }

// storeTime is the clock of the audit log, which a schedule can move ahead without waiting.
func (s *simulation) storeTime() time.Time { return s.time(s.now + s.skipped) }

// layerAt returns a namespace as of a revision.
func (s *simulation) layerAt(ns string, revision uint64) layer {
	for _, r := range slices.Backward(s.history[:revision]) {
		if r.ns == ns {
			return r.layer
		}
	}
	return layer{}
}

func (s *simulation) layersAt(g *simGroup, revision uint64) (ls layers) {
	for _, ref := range g.layers {
		ls = append(ls, s.layerAt(ref.ns, revision))
	}
	return ls
}

// commit applies a command, and adds what it has changed to the history.
func (s *simulation) commit(cmd *command, author simAuthor) {
	cmd.Time = s.storeTime().UnixNano()
	slices.SortFunc(cmd.Changes, func(a, b change) int { return strings.Compare(a.Key, b.Key) })
	res := s.db.applyCommand(cmd)
	s.db.flush()
	if res.err != nil {
		s.violatef("the store refuses a write: %v", res.err)
	}
	if res.rev <= s.revision() {
		return
	}
	if cmd.NS == "" { // a note
		s.history = append(s.history, simRevision{number: res.rev})
		return
	}

	l := layer{Values: map[string]string{}, ETag: fmt.Sprintf(`"%d"`, res.rev)}
	for r := range s.db.entries(cmd.NS, "", "") {
		e := r.entry()
		l.Values[e.Key] = e.Value
	}
	l.decrypted = l.Values
	keys := changedNames(s.layerAt(cmd.NS, s.revision()).Values, l.Values)
	r := simRevision{number: res.rev, ns: cmd.NS, keys: keys, layer: l, author: author, at: s.now, time: s.storeTime()}
	r.isTemporary = cmd.RevertsAt != 0
	s.history = append(s.history, r)
	for _, key := range keys {
		s.notef("%s@%d: %s=%q by %s", r.ns, r.number, key, l.Values[key], cmd.Actor)
	}
	for _, g := range s.groups {
		if slices.Contains(g.layers, reference{ns: r.ns}) && len(g.awaited) < 3 {
			g.awaited = append(g.awaited, r)
		}
	}
}

func patchCommand(ns string, values map[string]string) *command {
	cmd := &command{Op: opPatch, NS: ns, Actor: "ana"}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		cmd.Changes = append(cmd.Changes, change{key, new(values[key]), "string"})
	}
	return cmd
}

func (s *simulation) write(ns string, values map[string]string) {
	s.commit(patchCommand(ns, values), byUser)
}

// newValue returns the command that writes a new value of a kind, which may have a scope, as in "sick
// for v2". C and SWITCH are shared, and each group overrides the shared HIDDEN.
func (s *simulation) newValue(key, kind string) *command {
	ns := "web"
	if slices.Contains([]string{"C", "SWITCH", "HIDDEN"}, key) {
		ns = "common"
	}
	value := fmt.Sprint(kindOf(kind), " ", s.revision()+1, strings.TrimPrefix(kind, kindOf(kind)))
	if kind == valueInvalid {
		value += "\x00"
	}
	return patchCommand(ns, map[string]string{key: value})
}

func (s *simulation) set(key, kind string) { s.commit(s.newValue(key, kind), byUser) }

// setTemporarily is set with -revert.
func (s *simulation) setTemporarily(key, kind string, d time.Duration) {
	cmd := s.newValue(key, kind)
	cmd.RevertsAt = s.storeTime().Add(d).UnixNano()
	s.commit(cmd, byUser)
	revert := &command{Op: opRevert, NS: cmd.NS, Revert: s.revision(), Actor: internalActor}
	s.after(d.Seconds(), d.Seconds(), func() { s.commit(revert, byRevert) })
}

// writtenKeys returns the keys of ns that were written after one revision, up to another.
func (s *simulation) writtenKeys(ns string, from, to uint64) (keys []string) {
	for _, r := range s.history[min(from, to):to] {
		if r.ns == ns {
			keys = append(keys, r.keys...)
		}
	}
	return keys
}

// newestRevision returns the newest revision that matches, or the zero value.
func (s *simulation) newestRevision(matches func(simRevision) bool) simRevision {
	for _, r := range slices.Backward(s.history) {
		if matches(r) {
			return r
		}
	}
	return simRevision{}
}

func (r simRevision) changes(ns, key string) bool { return r.ns == ns && slices.Contains(r.keys, key) }

func (s *simulation) lastWrite(ns, key string) simRevision {
	return s.newestRevision(func(r simRevision) bool { return r.changes(ns, key) })
}

func (s *simulation) lastWriteOf(value string) simRevision {
	return s.newestRevision(func(r simRevision) bool {
		return slices.ContainsFunc(r.keys, func(key string) bool { return r.layer.Values[key] == value })
	})
}

// replacementOf returns the revision that has last taken a value from a key.
func (s *simulation) replacementOf(ns, key, value string) simRevision {
	return s.newestRevision(func(r simRevision) bool {
		return r.changes(ns, key) && s.layerAt(ns, r.number-1).Values[key] == value
	})
}

func (s *simulation) storeFails() bool {
	return s.now < s.refusesUntil || s.isFlaky && s.rng.IntN(3) == 0
}

// save is the model of raftNode.saveGroup. A write that fails may still be applied.
func (s *simulation) save(g *simGroup) error {
	r, err := g.leader.beginSave(s.time(s.now))
	if r == nil {
		return err
	}
	if s.storeFails() {
		err = pickOne[error](s.rng, errNoSpace, errOutcomeUnknown)
	}
	if err == nil || err == errOutcomeUnknown && s.rng.IntN(2) == 0 {
		g.saves++
		g.record = *r
		if r.isBlank() {
			g.record = groupRecord{}
		}
		for i, revision := range r.Good {
			g.confirmed[i] = max(g.confirmed[i], revision)
		}
	}
	g.leader.endSave(*r, err, s.time(s.now))
	return err
}

// rollBack is the model of server.rollBackRejected, around the real layerRollback.
func (s *simulation) rollBack(g *simGroup) {
	r := g.leader.groupRecord
	written := make(revisions, len(g.layers))
	commands, err := s.planRollback(g, r)
	kept, _ := errors.AsType[keptError](err)
	for i, cmd := range commands {
		if cmd.Changes == nil {
			continue
		}
		if s.storeFails() {
			s.notef("the rollback of %s fails", cmd.NS)
			g.leader.endRollback(r.Target, written, "", false)
			return
		}
		s.checkRollback(g, r, i, cmd.Changes)
		s.commit(cmd, byRollback)
		written[i] = s.revision()
	}
	if err == nil && slices.Max(written) == 0 {
		kept = keptNothing
	}
	if kept != "" {
		s.notef("%s keeps the change: %s", g.name, kept)
	}
	g.leader.endRollback(r.Target, written, kept, true)
}

// planRollback returns one command for each layer, or none if any is refused.
func (s *simulation) planRollback(g *simGroup, r groupRecord) (commands []*command, err error) {
	for i, ref := range g.layers {
		cmd := &command{Op: opPatch, NS: ref.ns, Actor: g.name, Comment: r.Failure.comment(i)}
		if r.restores(i) {
			cmd.Changes, err = s.db.layerRollback(ref.ns, r, i, g.isApp[i], s.storeTime())
		}
		if err != nil {
			return nil, err
		}
		commands = append(commands, cmd)
	}
	return commands, nil
}
