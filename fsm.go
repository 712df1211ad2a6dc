// The Raft state machine, which applies the commands in the log to the store. The API and the
// cluster may rely on these guarantees:
//
//   - Nodes that have applied the same log have the same state, byte for byte.
//   - A command is applied completely, with its events, or changes nothing. Its result reports
//     which, and why.
//   - Once the result is available, every reader on this node sees the change.
//   - Reads return what was written. A node that detects corruption exits instead of responding.
//
// An older binary that meets an unknown command or field exits with a message and loses no data
// (see errBadLogEntry). The comment on command explains how to add one.

package main

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"reflect"
	"slices"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// A command is one change to the replicated state. Nothing else is written to raft's log.
//
// What is applied is frozen. While a cluster is upgraded, old and new nodes apply the same log, and a node may go
// back to the older program with its files. So all that an op does with its members stays as it is: what it
// writes, what it refuses, and the text of its events. Something new is a new op, or a new member that the
// existing commands leave out. An older node stops when it meets that, so no node
// proposes it by itself, but only when a client uses the new thing, and no node that answers
// is older: see format2Ops.
// See also grows in server.propose, and command.size in raft.go.
//
// The leader that proposes a command decides whatever does not follow from the log, such as the
// time and the author, and puts it into the command. Apply looks at nothing else, so all nodes come
// to the same state.
//
// A raft entry holds the commands that were proposed together: crc[4] JSON[], where crc is the CRC-32C of the JSON,
// big-endian, and the JSON is an array. They are applied one after the other, each with a revision of its own.
type command struct {
	Op      string       `json:"op"` // see batch.run
	NS      string       `json:"ns,omitzero"`
	Changes []change     `json:"changes,omitzero"` // of set, delete and patch: in byte order of the keys, each key once
	Meta    nsMeta       `json:"meta,omitzero"`    // of describe
	Note    *auditNote   `json:"note,omitzero"`    // of note
	Trim    *trimRequest `json:"trim,omitzero"`    // of trim

	If            condition `json:"if,omitzero"`      // checked when the command is applied; readModifyWrite decides the client's own before
	Actor         string    `json:"actor,omitzero"`   // the principal, never the key
	Source        string    `json:"source,omitzero"`  // the client's IP address
	CorrelationID string    `json:"id,omitzero"`      // the correlation id
	Comment       string    `json:"comment,omitzero"` // why, in the client's words

	RevertsAt int64  `json:"revertsAt,omitzero"` // when the change takes itself back, nanoseconds since 1970; 0 if it does not
	Revert    uint64 `json:"revert,omitzero"`    // of revert and keep: the revision of such a change

	MaxBytes int  `json:"most,omitzero"` // how many bytes of old and new values the change may have together; 0 means no limit
	DryRun   bool `json:"dry,omitzero"`  // the command only asks what the change would be; only older leaders put that into the log

	KeyName string  `json:"keyName,omitzero"` // of key: an API key
	NewKey  *apiKey `json:"newKey,omitzero"`  // what it is from now on; missing: it is removed

	Time int64 `json:"at"` // the time of the change by the leader's clock, nanoseconds since 1970
	// Deadline is when the leader gives the request up, by its machine's clock. Raft notes when it appends an
	// entry to the leader's log. A command that was appended later changes nothing. So whoever was
	// told "unknown" knows after that time whether the write is in the log or never will be.
	Deadline int64 `json:"until"`
}

// format2Ops are the ops that programs do not know which write format 1 of the state file. The leader proposes one only if all nodes that answer know it, see
// raftNode.checkOpSupported. From its first one on the state file has format 2: an older program stops there with its message, and passes over nothing.
// With that format nobody is asked any more, so whoever adds ops in a later release must raise storeFormat, too.
var format2Ops = []string{"grant", "login"}

// A auditNote is an event about something outside the replicated state, such as the members of the cluster.
type auditNote struct {
	Action  string  `json:"action"`
	Subject string  `json:"subject"` // stands in the event's member key
	Old     *string `json:"old,omitzero"`
	New     *string `json:"new,omitzero"`
}

// encodeCommand returns the JSON of one command. It fails if a string is not valid UTF-8.
func encodeCommand(c *command) ([]byte, error) {
	text, err := json.Marshal(c)
	if err != nil {
		const detail = "the request contains text that is not valid UTF-8"
		return nil, &problem{kind: errBadRequest, detail: detail, cause: err}
	}
	return text, nil
}

// joinCommands returns the Raft entry that holds the encoded commands.
func joinCommands(encoded [][]byte) []byte {
	data := slices.Concat(make([]byte, 4), []byte("["), bytes.Join(encoded, []byte(",")), []byte("]"))
	binary.BigEndian.PutUint32(data, crc32.Checksum(data[4:], castagnoli))
	return data
}

func decodeCommands(data []byte) (cs []*command, err error) {
	if len(data) < 4 || binary.BigEndian.Uint32(data) != crc32.Checksum(data[4:], castagnoli) {
		return nil, fmt.Errorf("%w: %w", errBadLogEntry, errCorrupt)
	}
	if err := json.Unmarshal(data[4:], &cs, json.RejectUnknownMembers(true)); err != nil {
		return nil, fmt.Errorf("%w: %w", errBadLogEntry, err)
	}
	return cs, nil
}

// errBadLogEntry is in every error about a raft entry that this program cannot read.
var errBadLogEntry = errors.New("not a command that this confman knows")

// A result says what became of a command. Every node computes it, and the node that proposed the command
// reads it.
type result struct {
	err     error  // why the command was refused; then nothing was changed
	rev     uint64 // the revision of the change, or the store's if nothing changed
	created bool   // the key or namespace was not there before
	changed int    // number of keys that changed
	etag    uint64 // revision of the thing afterwards
	body    []byte // the entry or namespace afterwards, JSON

	revertsAt    int64    // when the change takes itself back; 0 if it does not
	declassified []string // keys whose value was a secret and is none any more
	notes        []string // what the leader says of it besides
	dryRun       bool     // nothing was changed: would says what the command would do
	diff         []difference
}

// An fsm applies raft's log to the store.
type fsm struct {
	store *store
	disk  *disk
	log   *slog.Logger
}

// Apply implements raft.FSM. Raft calls ApplyBatch instead.
func (f *fsm) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. The answer to an entry is the []*result of its commands. When ApplyBatch
// returns, the changes are committed and every reader of this node sees them. An error ends the process, since a
// replica that skips an entry differs from the others.
func (f *fsm) ApplyBatch(logs []*raft.Log) []any {
	results := make([]any, 0, len(logs))
	for len(logs) > 0 {
		n := 1
		size := len(logs[0].Data)
		for n < len(logs) && size+len(logs[n].Data) <= maxApplyBytes {
			size += len(logs[n].Data)
			n++
		}

		start := time.Now()
		some, err := f.store.apply(logs[:n])
		if err != nil {
			next := recoveryAdvice(err, adviceCheckDisk)
			if errors.Is(err, errBadLogEntry) {
				next = "if this confman is older than the others, start the newer one; otherwise " + adviceRejoin
			}
			f.disk.halt(fmt.Errorf("apply raft entries to %s: %w; %s", f.store.path(), err, next))
		}
		applySeconds.UpdateDuration(start)
		results = append(results, some...)
		logs = logs[n:]
	}
	return results
}

// maxApplyBytes bounds how much of the log one transaction applies, unless a single entry is larger. Raft hands
// over many entries at once when a node starts, and one transaction for all of them would take long.
const maxApplyBytes = 256 << 10

// apply applies entries of raft's log in one transaction, which also notes how far the log is applied. So a
// crash neither loses a command nor applies it twice.
func (s *store) apply(logs []*raft.Log) ([]any, error) {
	pos := *s.applied()
	results := make([]any, len(logs))
	b := &batch{dirty: map[string]*namespace{}}
	change := func(tx *bbolt.Tx) error {
		b.view = view{tx: tx, state: &pos}
		err := recoverTx(s.path(), func() error {
			b.applyLogs(logs, results)
			return nil
		})
		if err != nil {
			err = fmt.Errorf("raft entry %d: %w", pos.index, err)
			s.haltIfCorrupt(err) // before bbolt rolls back, which reads the damaged pages again
		}
		return err
	}
	err := recoverTx(s.path(), func() error { return s.db.Update(change) })
	if err != nil {
		return nil, err
	}
	s.state.Store(&pos)
	s.notifier.notify(append(b.topics, topicCommit))
	return results, nil
}

// A batch is the transaction in which commands are applied. Its view sees what they have changed.
type batch struct {
	view
	dirty      map[string]*namespace // that have changed; finish writes them
	eventIndex uint16                // that the revision has so far
	topics     []string              // what changed, as watches names it
}

// applyLogs applies entries and puts the results into results. An entry that is no command, or that was applied
// before, has none.
func (b *batch) applyLogs(logs []*raft.Log, results []any) {
	trail := b.tx.Bucket(bucketAudit)
	if trail == nil {
		panic(corruptf("bucket %s is missing", bucketAudit))
	}
	trail.FillPercent = 0.95 // its keys only grow, so no page is split in the middle
	for i, l := range logs {
		if l.Index <= b.state.index { // raft replays entries after a restart, and nobody waits for them
			continue
		}
		b.state.index = l.Index
		if l.Type != raft.LogCommand { // raft hands over changes of its configuration, too
			continue
		}
		results[i] = b.applyLogEntry(l)
	}
	b.flush()
}

func (b *batch) applyLogEntry(l *raft.Log) []*result {
	cs, err := decodeCommands(l.Data)
	abortOn(err)
	results := make([]*result, len(cs))
	for i, c := range cs {
		if l.AppendedAt.UnixNano() > c.Deadline {
			results[i] = &result{err: errRequestExpired}
			continue
		}
		results[i] = b.applyCommand(c)
	}
	return results
}

// applyCommand applies one command. A refusal is in the result and is decided before anything is written. It aborts the
// transaction if a write fails or if this version does not know the command.
func (b *batch) applyCommand(c *command) *result {
	if slices.Contains(format2Ops, c.Op) {
		abortOn(b.tx.Bucket(bucketMeta).Put(keyFormat, encodeFormat(storeFormat))) // has no checksum
	}
	switch {
	case c.Op == "set" || c.Op == "delete" || c.Op == "patch":
		return b.applyChanges(c)
	case c.Op == "describe":
		return b.applyDescribe(c)
	case c.Op == "drop":
		return b.applyDrop(c)
	case c.Op == "revert":
		return b.applyRevert(c)
	case c.Op == "keep":
		return b.applyKeep(c)
	case c.Op == "key" || c.Op == "grant" || c.Op == "login": // the last two have keys that older programs would not understand
		return b.applyAPIKey(c)
	case c.Op == "trim" && c.Trim != nil:
		return b.applyTrim(c)
	case c.Op == "note" && c.Note != nil:
		return b.applyNote(c)
	case c.Op == "begin": // a new leader's first command, by which it knows that all earlier ones are applied
		return &result{rev: b.state.Revision}
	}
	panic(txError{fmt.Errorf("%w: op %q", errBadLogEntry, c.Op)})
}

// applyChanges applies set, delete and patch: all changes of the command in one revision, or none.
func (b *batch) applyChanges(c *command) *result {
	n := b.namespace(c.NS)
	p := b.plan(c, n)
	switch {
	case p.err != nil:
		return &result{err: p.err}
	case c.DryRun: // older leaders ask so; today's answer from their own state, see dryRun
		return b.dryRunResult(c, n, p)
	case len(p.writes) == 0:
		return b.noopResult(c, n, p)
	}

	b.beginRevision(c)
	if c.RevertsAt != 0 {
		b.addRevert(c, p.writes)
	}
	n = b.ensureNamespace(c, n)
	n.Revision = b.state.Revision
	b.dirty[n.Path] = n
	b.topics = append(b.topics, c.NS)
	if b.get(bucketEntries, entryKey(c.NS, rulesKey)) != nil {
		b.topics = append(b.topics, topicRules)
	}
	res := &result{
		rev:       b.state.Revision,
		etag:      b.state.Revision,
		changed:   len(p.writes),
		created:   p.first.old == nil,
		revertsAt: c.RevertsAt,
	}
	for _, w := range p.writes {
		b.topics = append(b.topics, string(w.entryKey))
		if w.Key == rulesKey {
			b.topics = append(b.topics, topicRules)
		}
		if w.Value == nil {
			b.deleteEntry(c, n, w)
			continue
		}
		if isEncrypted(w.oldEntry.Value) && !isEncrypted(*w.Value) {
			res.declassified = append(res.declassified, w.Key)
		}
		text := b.setEntry(c, n, w)
		if c.Op == "set" {
			res.body = text
		}
	}
	return res
}

// noopResult answers a command after which everything is as it was.
func (b *batch) noopResult(c *command, n *namespace, p writePlan) *result {
	res := &result{rev: b.state.Revision}
	if c.Op == "set" {
		res.etag = p.first.old.rev
		res.body = bytes.Clone(p.first.old.json)
	} else if n.exists() {
		res.etag = n.Revision
	}
	return res
}

// setEntry gives a key its new value and writes the event. It returns the entry as it is sent.
func (b *batch) setEntry(c *command, n *namespace, w keyWrite) []byte {
	e := entry{
		Namespace: n.Path, Key: w.Key, Value: *w.Value, Type: w.Type, Version: 1, Revision: b.state.Revision,
		UpdatedAt: formatTime(b.state.Time), UpdatedBy: c.Actor,
	}
	ev := event{Action: "config.set", Key: w.Key, Type: w.Type, NewValue: w.Value}
	var past keyHistory
	var replaced *entry
	if w.old != nil {
		e.Version = w.old.version + 1
		ev.OldValue = &w.oldEntry.Value
		past = w.old.history
		replaced = &w.oldEntry
	} else {
		n.Keys++
		past = b.removeTombstone(w.entryKey)
	}
	ev.Version = e.Version

	eventPast, keyPast := past.next(b.nextEventID())
	b.addEntryEvent(c, n, ev, eventPast, replaced)
	text := marshalInTx(&e)
	b.putRecord(bucketEntries, record{key: w.entryKey, rev: e.Revision, version: e.Version, history: keyPast, json: text})
	return text
}

// removeTombstone removes what is left of a deleted key and returns its history, which goes on when the key is made
// anew.
func (b *batch) removeTombstone(key []byte) keyHistory {
	left := b.record(bucketDeleted, key)
	if left == nil {
		return keyHistory{}
	}
	b.delete(bucketDeleted, key)
	return left.history
}

// deleteEntry deletes a key and writes the event.
func (b *batch) deleteEntry(c *command, n *namespace, w keyWrite) {
	ev := event{Action: "config.delete", Key: w.Key, Type: w.oldEntry.Type, Version: w.old.version, OldValue: &w.oldEntry.Value}
	eventPast, keyPast := w.old.history.next(b.nextEventID())
	b.addEntryEvent(c, n, ev, eventPast, &w.oldEntry)
	n.Keys--
	b.delete(bucketEntries, w.entryKey)
	b.putRecord(bucketDeleted, record{key: w.entryKey, rev: b.state.Revision, version: w.old.version, history: keyPast})
}

// A writePlan is what a command would change.
type writePlan struct {
	err    error    // why it changes nothing
	first  keyWrite // of the command: set and delete have no other
	writes []keyWrite
}

// keyWrite is the change of one key.
type keyWrite struct {
	change
	entryKey []byte
	old      *record // nil if the key is not there
	oldEntry entry
}

// plan finds out what set, delete or patch would change. n is the namespace, nil if there never was one.
func (v *view) plan(c *command, n *namespace) writePlan {
	var p writePlan
	size := 0
	for i, ch := range c.Changes {
		w := v.newKeyWrite(c.NS, ch)
		if i == 0 {
			p.first = w
		}
		if w.isNoop() {
			continue
		}
		p.writes = append(p.writes, w)
		size += len(w.oldEntry.Value)
		if w.Value != nil {
			size += len(*w.Value)
		}
		if c.MaxBytes > 0 && size > c.MaxBytes {
			return writePlan{err: errWriteTooLarge}
		}
	}

	if c.If.isSet() {
		// The condition of a patch is about the namespace, and that of the others about the key.
		cur := p.first.current()
		if c.Op == "patch" {
			cur = v.currentNamespace(n)
		}
		p.err = c.If.check(cur)
	}
	if p.err == nil && c.Op == "delete" && p.first.old == nil {
		p.err = n.notFoundError(c.NS, p.first.Key)
	}
	return p
}

func (v *view) newKeyWrite(ns string, ch change) keyWrite {
	w := keyWrite{change: ch, entryKey: entryKey(ns, ch.Key)}
	w.old = v.record(bucketEntries, w.entryKey)
	if w.old != nil {
		w.oldEntry = *w.old.entry()
	}
	return w
}

// isNoop reports whether the key already is what the change makes of it.
func (w *keyWrite) isNoop() bool {
	if w.Value == nil || w.old == nil {
		return w.Value == nil && w.old == nil
	}
	return w.oldEntry.Value == *w.Value && w.oldEntry.Type == w.Type
}

// current is the key as a condition sees it, nil if it is not there.
func (w *keyWrite) current() *currentState {
	if w.old == nil {
		return nil
	}
	return &currentState{w.oldEntry.Revision, w.oldEntry.UpdatedBy, w.oldEntry.UpdatedAt}
}

// dryRun answers what set, delete or patch would change now, or why it would be refused.
func (v *view) dryRun(c *command) (*result, error) {
	n := v.namespace(c.NS)
	p := v.plan(c, n)
	if p.err != nil {
		return nil, p.err
	}
	return v.dryRunResult(c, n, p), nil
}

func (v *view) dryRunResult(c *command, n *namespace, p writePlan) *result {
	pos := v.appliedState()
	res := &result{rev: pos.Revision, dryRun: true}
	if c.Op == "patch" && n.exists() {
		res.etag = n.Revision
	}
	for _, w := range p.writes {
		d := difference{Key: w.Key}
		if w.old != nil {
			d.From = &w.oldEntry
		}
		if w.Value != nil {
			d.To = &entry{
				Namespace: c.NS, Key: w.Key, Value: *w.Value, Type: w.Type, Version: w.oldEntry.Version + 1,
				UpdatedAt: formatTime(max(pos.Time, c.Time)), UpdatedBy: c.Actor,
			}
		}
		res.diff = append(res.diff, d)
	}
	return res
}

// applyDescribe applies a change of a namespace's metadata, or makes the namespace.
func (b *batch) applyDescribe(c *command) *result {
	n := b.namespace(c.NS)
	if err := c.If.check(b.currentNamespace(n)); err != nil {
		return &result{err: err}
	}
	created := !n.exists()
	if !created && n.nsMeta == c.Meta {
		return &result{rev: b.state.Revision, etag: n.Revision, body: n.apiJSON()}
	}

	ev := event{Action: "namespace.set", Type: "json", NewValue: c.Meta.eventValue()}
	if !created {
		ev.OldValue = n.eventValue()
	}
	b.beginRevision(c)
	n = b.ensureNamespace(c, n)
	n.nsMeta = c.Meta
	b.updateNamespace(c, n, ev)
	return &result{rev: b.state.Revision, etag: n.Revision, created: created, body: n.apiJSON()}
}

// applyDrop applies the removal of a namespace that holds no keys.
func (b *batch) applyDrop(c *command) *result {
	n := b.namespace(c.NS)
	if err := c.If.check(b.currentNamespace(n)); err != nil {
		return &result{err: err}
	}
	if !n.exists() {
		return &result{err: errNotFound.errorf(frozenNoNamespace, c.NS)}
	}
	if n.Keys > 0 {
		return &result{err: errConflict.errorf("namespace %s still holds %d keys; delete them first", c.NS, n.Keys)}
	}

	b.dropReverts(c.NS)
	ev := event{Action: "namespace.delete", Type: "json", OldValue: n.eventValue()}
	b.beginRevision(c)
	n.Deleted = true
	b.updateNamespace(c, n, ev)
	return &result{rev: b.state.Revision, etag: n.Revision}
}

// applyAPIKey applies the change of an API key; without a new one it removes the key.
func (b *batch) applyAPIKey(c *command) *result {
	old := b.apiKey(c.KeyName)
	if old == nil && c.NewKey == nil {
		return &result{err: errNotFound.errorf(frozenNoKey, c.KeyName)}
	}
	if old != nil && reflect.DeepEqual(old, c.NewKey) {
		return &result{rev: b.state.Revision}
	}

	ev := event{Action: "key.delete", Key: c.KeyName, Type: "json"}
	if old != nil {
		ev.OldValue = old.auditValue()
	}
	name := []byte(c.KeyName)
	if c.NewKey == nil {
		b.delete(bucketAPIKeys, name)
	} else {
		ev.Action = "key.set"
		ev.NewValue = c.NewKey.auditValue()
		b.put(bucketAPIKeys, name, marshalInTx(c.NewKey))
	}
	b.beginRevision(c)
	b.topics = append(b.topics, topicAPIKeys)
	b.addEvent(c, nil, ev)
	return &result{rev: b.state.Revision, created: old == nil}
}

// applyNote writes the event of a note.
func (b *batch) applyNote(c *command) *result {
	b.beginRevision(c)
	ev := event{Action: c.Note.Action, Key: c.Note.Subject, Type: "json", OldValue: c.Note.Old, NewValue: c.Note.New}
	b.addEvent(c, nil, ev)
	return &result{rev: b.state.Revision}
}

// namespace finds a namespace as the commands before have left it. It returns nil if there never was one.
func (b *batch) namespace(ns string) *namespace {
	if n, ok := b.dirty[ns]; ok {
		return n
	}
	return b.view.namespace(ns)
}

// ensureNamespace returns n if the namespace is there, and makes one otherwise. A namespace that was deleted keeps
// its trail.
func (b *batch) ensureNamespace(c *command, n *namespace) *namespace {
	if n.exists() {
		return n
	}
	made := &namespace{Path: c.NS, nsMeta: nsMeta{Owner: c.Actor}, CreatedAt: formatTime(b.state.Time)}
	if n != nil {
		made.LastEvent = n.LastEvent
		made.Trimmed = n.Trimmed
		made.PurgedRev = n.PurgedRev
	}
	return made
}

// updateNamespace writes a namespace's record and the event of its change.
func (b *batch) updateNamespace(c *command, n *namespace, ev event) {
	n.Revision = b.state.Revision
	b.dirty[n.Path] = n
	b.topics = append(b.topics, c.NS)
	b.addEvent(c, n, ev)
}

// currentNamespace is the namespace as a condition sees it, nil if it is not there.
func (v *view) currentNamespace(n *namespace) *currentState {
	if !n.exists() {
		return nil
	}
	return v.currentAt(n.Revision)
}

// beginRevision begins the revision that c makes. Times never go back along the log, whatever the clocks of
// successive leaders say.
func (b *batch) beginRevision(c *command) {
	b.state.Revision++
	b.state.Time = max(b.state.Time, c.Time)
	b.eventIndex = 0
	b.topics = append(b.topics, topicAll)
}

// addEvent writes an event after the end of the trail, in the revision that has begun. n is nil for an event of no
// namespace.
func (b *batch) addEvent(c *command, n *namespace, ev event) {
	b.addEntryEvent(c, n, ev, keyHistory{}, nil)
}

// addEntryEvent writes an event about an entry. past is the event's history, and replaced is the entry before, nil
// if there was none.
func (b *batch) addEntryEvent(c *command, n *namespace, ev event, past keyHistory, replaced *entry) {
	here := b.nextEventID()
	b.eventIndex++
	b.state.Events++
	var before eventID // the event before it in the same namespace
	if n != nil {
		before = n.LastEvent
		n.LastEvent = here
		ev.Namespace = n.Path
	}

	ev.ID = here.String()
	ev.Revision = here.Rev
	ev.Timestamp = formatTime(b.state.Time)
	ev.Actor = c.Actor
	ev.Comment = c.Comment
	ev.CorrelationID = c.CorrelationID
	ev.Source = c.Source
	text := marshalInTx(&ev)
	b.state.Hash = hashEvent(b.state.Hash, text)
	text = append(text[:len(text)-1], hashPrefix...)
	text = hex.AppendEncode(text, b.state.Hash[:])
	text = append(text, hashSuffix...)

	var old []byte
	if replaced != nil {
		e := *replaced
		e.Namespace, e.Key, e.Value = "", "", "" // the event has them
		old = marshalInTx(&e)
	}

	head := past.appendTo(before.appendTo(nil))
	head = binary.BigEndian.AppendUint32(head, uint32(len(old)))
	b.put(bucketAudit, here.appendTo(nil), head, old, text)
}

// nextEventID is where the next event will be.
func (b *batch) nextEventID() eventID { return eventID{b.state.Revision, b.eventIndex} }

// flush writes what the commands of the transaction share.
func (b *batch) flush() {
	for ns, n := range b.dirty {
		b.put(bucketNamespaces, []byte(ns), marshalInTx(n))
	}
	b.put(bucketMeta, keyApplied, uint64Bytes(b.state.index))
	b.put(bucketMeta, keyPosition, marshalInTx(b.state))
}

// put stores a value with its checksum. The value may be given in parts.
func (b *batch) put(bucket, key []byte, value ...[]byte) {
	abortOn(b.tx.Bucket(bucket).Put(key, withChecksum(key, value...)))
}

func (b *batch) delete(bucket, key []byte) {
	abortOn(b.tx.Bucket(bucket).Delete(key))
}

// putRecord stores an entry, or what is left of a deleted one.
func (b *batch) putRecord(bucket []byte, r record) {
	b.put(bucket, r.key, uint64Bytes(r.rev), uint64Bytes(r.version), r.history.appendTo(nil), r.json)
}

// Snapshot implements raft.FSM. It only begins a read transaction, so that Apply goes on beside Persist.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	tx, err := f.store.db.Begin(false)
	return &fsmSnapshot{tx: tx, fsm: f}, err
}

// A fsmSnapshot is the state file as it was when the transaction began, page for page.
type fsmSnapshot struct {
	tx  *bbolt.Tx
	fsm *fsm
}

// Persist implements raft.FSMSnapshot.
func (s *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	start := time.Now()
	size, err := s.writeTo(sink)
	if err != nil {
		s.fsm.store.haltIfCorrupt(err)
		snapshotFailures.Inc()
		return errors.Join(fmt.Errorf("write snapshot %s: %w", sink.ID(), err), sink.Cancel())
	}
	snapshotsTaken.Inc()
	s.fsm.log.Info("snapshot written", "id", sink.ID(), "bytes", size, "took", time.Since(start))
	return nil
}

// writeTo copies the state file to sink and closes it. After an error the caller cancels it.
func (s *fsmSnapshot) writeTo(sink raft.SnapshotSink) (size int64, err error) {
	done, err := s.fsm.disk.reserveCopy()
	if err != nil {
		return 0, err
	}
	defer done()
	st := s.fsm.store
	err = recoverTx(st.path(), func() (err error) {
		size, err = (&view{tx: s.tx}).copyTo(sink)
		return err
	})
	if err != nil {
		return 0, err
	}

	st.mu.RLock()
	isReplaced := st.db != s.tx.DB()
	st.mu.RUnlock()
	if isReplaced { // raft would take this one for its newest
		return 0, errors.New("the leader has sent a newer one meanwhile")
	}
	return size, sink.Close()
}

// Release implements raft.FSMSnapshot.
func (s *fsmSnapshot) Release() { s.tx.Rollback() }

// Restore implements raft.FSM. On an error raft would take an older snapshot, or ask for this one again and
// again, so an error ends the process.
func (f *fsm) Restore(r io.ReadCloser) error {
	start := time.Now()
	if err := f.store.restore(r); err != nil {
		f.disk.halt(fmt.Errorf("restore %s from a snapshot: %w; %s", f.store.path(), err, recoveryAdvice(err, adviceCheckDisk)))
	}
	f.log.Info("state restored from snapshot", "revision", f.store.applied().Revision, "took", time.Since(start))
	return nil
}
