// The state: fsm*.go apply the commands in raft's log, store*.go keep what comes of them, and audit*.go read the past. This is what
// the API and the cluster may rely on:
//
//   - Nodes that have applied the same log have the same state, byte for byte.
//   - A command is applied whole, with its events, or changes nothing. Its result says which, and why.
//   - When the result is there, every reader of this node sees the change.
//   - What is read is what was written. A node that finds damage ends instead of answering.
//
// An old program that meets a command which it does not know, or a member of one, stops with a message and loses nothing (errEntry).
// How something new is added stands at command.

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
// is older: see laterOps.
// See also grows in http_write.go, and command.size in raft.go.
//
// The leader that proposes a command decides whatever does not follow from the log, such as the
// time and the author, and puts it into the command. Apply looks at nothing else, so all nodes come
// to the same state.
//
// A raft entry holds the commands that were proposed together: crc[4] JSON[], where crc is the CRC-32C of the JSON,
// big-endian, and the JSON is an array. They are applied one after the other, each with a revision of its own.
type command struct {
	Op      string   `json:"op"` // see batch.run
	NS      string   `json:"ns,omitzero"`
	Changes []change `json:"changes,omitzero"` // of set, delete and patch: in byte order of the keys, each key once
	Meta    nsMeta   `json:"meta,omitzero"`    // of describe
	Note    *note    `json:"note,omitzero"`    // of note
	Trim    *trim    `json:"trim,omitzero"`    // of trim

	If      condition `json:"if,omitzero"`      // checked when the command is applied; readModifyWrite decides the client's own before
	Actor   string    `json:"actor,omitzero"`   // the principal, never the key
	Source  string    `json:"source,omitzero"`  // the client's IP address
	ID      string    `json:"id,omitzero"`      // the correlation id
	Comment string    `json:"comment,omitzero"` // why, in the client's words

	RevertsAt int64  `json:"revertsAt,omitzero"` // when the change takes itself back, nanoseconds since 1970; 0 if it does not
	Revert    uint64 `json:"revert,omitzero"`    // of revert and keep: the revision of such a change

	Most int  `json:"most,omitzero"` // how many bytes of old and new values the change may have together; 0 means no limit
	Dry  bool `json:"dry,omitzero"`  // the command only asks what the change would be; only older leaders put that into the log

	KeyName string  `json:"keyName,omitzero"` // of key: an API key
	NewKey  *apiKey `json:"newKey,omitzero"`  // what it is from now on; missing: it is removed

	At int64 `json:"at"` // the time of the change by the leader's clock, nanoseconds since 1970
	// Until is when the leader gives the request up, by its machine's clock. Raft notes when it appends an
	// entry to the leader's log. A command that was appended later changes nothing. So whoever was
	// told "unknown" knows after that time whether the write is in the log or never will be.
	Until int64 `json:"until"`
}

// laterOps are the ops that programs do not know which write format 1 of the state file. The leader proposes one only if all nodes that answer know it, see
// raftNode.checkOp. From its first one on the state file has format 2: an older program stops there with its message, and passes over nothing.
// With that format nobody is asked any more, so whoever adds ops in a later release must raise storeFormat, too.
var laterOps = []string{"grant", "login"}

// A note is an event about something outside the replicated state, such as the members of the cluster.
type note struct {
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
		return nil, fmt.Errorf("%w: %w", errEntry, errCorrupt)
	}
	if err := json.Unmarshal(data[4:], &cs, json.RejectUnknownMembers(true)); err != nil {
		return nil, fmt.Errorf("%w: %w", errEntry, err)
	}
	return cs, nil
}

// errEntry is in every error about a raft entry that this program cannot read.
var errEntry = errors.New("not a command that this confman knows")

// A result says what became of a command. Every node computes it, and the node that proposed the command
// reads it.
type result struct {
	err     error  // why the command was refused; then nothing was changed
	rev     uint64 // the revision of the change, or the store's if nothing changed
	created bool   // the key or namespace was not there before
	changed int    // number of keys that changed
	etag    uint64 // revision of the thing afterwards
	body    []byte // the entry or namespace afterwards, JSON

	revertsAt int64    // when the change takes itself back; 0 if it does not
	opened    []string // keys whose value was a secret and is none any more
	notes     []string // what the leader says of it besides
	dry       bool     // nothing was changed: would says what the command would do
	would     []difference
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
		for n < len(logs) && size+len(logs[n].Data) <= applyBytes {
			size += len(logs[n].Data)
			n++
		}

		start := time.Now()
		some, err := f.store.apply(logs[:n])
		if err != nil {
			next := nextStep(err, checkDisk)
			if errors.Is(err, errEntry) {
				next = "if this confman is older than the others, start the newer one; otherwise " + rejoinEmpty
			}
			f.disk.halt(fmt.Errorf("apply raft entries to %s: %w; %s", f.store.path(), err, next))
		}
		applySeconds.UpdateDuration(start)
		results = append(results, some...)
		logs = logs[n:]
	}
	return results
}

// applyBytes bounds how much of the log one transaction applies, unless a single entry is larger. Raft hands
// over many entries at once when a node starts, and one transaction for all of them would take long.
const applyBytes = 256 << 10

// apply applies entries of raft's log in one transaction, which also notes how far the log is applied. So a
// crash neither loses a command nor applies it twice.
func (s *store) apply(logs []*raft.Log) ([]any, error) {
	pos := *s.at()
	results := make([]any, len(logs))
	b := &batch{unwritten: map[string]*namespace{}}
	change := func(tx *bbolt.Tx) error {
		b.view = view{tx: tx, pos: &pos}
		err := guarded(s.path(), func() error { return b.applyLogs(logs, results) })
		if err != nil {
			s.haltIfCorrupt(err) // before bbolt rolls back, which reads the damaged pages again
		}
		return err
	}
	err := guarded(s.path(), func() error { return s.db.Update(change) })
	if err != nil {
		return nil, err
	}
	s.pos.Store(&pos)
	s.watches.ring(append(b.touched, anyCommit))
	return results, nil
}

// A batch is the transaction in which commands are applied. Its view sees what they have changed.
type batch struct {
	view
	unwritten map[string]*namespace // that have changed; finish writes them
	events    uint16                // that the revision has so far
	touched   []string              // what changed, as watches names it
}

// applyLogs applies entries and puts the results into results. An entry that is no command, or that was applied
// before, has none.
func (b *batch) applyLogs(logs []*raft.Log, results []any) error {
	trail := b.tx.Bucket(bucketTrail)
	if trail == nil {
		return fmt.Errorf("state.db: bucket %s is missing: %w", bucketTrail, errCorrupt)
	}
	trail.FillPercent = 0.95 // its keys only grow, so no page is split in the middle
	for i, l := range logs {
		if l.Index <= b.pos.index { // raft replays entries after a restart, and nobody waits for them
			continue
		}
		b.pos.index = l.Index
		if l.Type != raft.LogCommand { // raft hands over changes of its configuration, too
			continue
		}
		res, err := b.applyLogEntry(l)
		if err != nil {
			return fmt.Errorf("raft entry %d: %w", l.Index, err)
		}
		results[i] = res
	}
	return b.finish()
}

func (b *batch) applyLogEntry(l *raft.Log) ([]*result, error) {
	cs, err := decodeCommands(l.Data)
	if err != nil {
		return nil, err
	}
	results := make([]*result, len(cs))
	for i, c := range cs {
		if l.AppendedAt.UnixNano() > c.Until {
			results[i] = &result{err: errLate}
			continue
		}
		results[i], err = b.run(c)
		if err != nil {
			return nil, err
		}
	}
	return results, nil
}

// run applies one command. A refusal is in the result and is decided before anything is written. An error means
// that the disk fails or that this program cannot read the command.
func (b *batch) run(c *command) (*result, error) {
	if slices.Contains(laterOps, c.Op) {
		if err := b.tx.Bucket(bucketMeta).Put(keyFormat, formatNumber(storeFormat)); err != nil {
			return nil, err
		}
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
		return &result{rev: b.pos.Revision}, nil
	}
	return nil, fmt.Errorf("%w: op %q", errEntry, c.Op)
}

// beginRevision begins the revision that c makes. Times never go back along the log, whatever the clocks of
// successive leaders say.
func (b *batch) beginRevision(c *command) {
	b.pos.Revision++
	b.pos.Time = max(b.pos.Time, c.At)
	b.events = 0
	b.touched = append(b.touched, everything)
}

// addEvent writes an event after the end of the trail, in the revision that has begun. n is nil for an event of no
// namespace.
func (b *batch) addEvent(c *command, n *namespace, ev event) error {
	return b.addEntryEvent(c, n, ev, history{}, nil)
}

// addEntryEvent writes an event about an entry. past is the event's history, and replaced is the entry before, nil
// if there was none.
func (b *batch) addEntryEvent(c *command, n *namespace, ev event, past history, replaced *entry) error {
	here := b.nextPlace()
	b.events++
	b.pos.Events++
	var before place // the event before it in the same namespace
	if n != nil {
		before = n.Last
		n.Last = here
		ev.Namespace = n.Path
	}

	ev.ID = here.String()
	ev.Revision = here.Rev
	ev.Timestamp = stamp(b.pos.Time)
	ev.Actor = c.Actor
	ev.Comment = c.Comment
	ev.CorrelationID = c.ID
	ev.Source = c.Source
	text, err := json.Marshal(&ev)
	if err != nil {
		return err
	}
	b.pos.Hash = hashEvent(b.pos.Hash, text)
	text = append(text[:len(text)-1], hashMember...)
	text = hex.AppendEncode(text, b.pos.Hash[:])
	text = append(text, hashEnd...)

	var old []byte
	if replaced != nil {
		e := *replaced
		e.Namespace, e.Key, e.Value = "", "", "" // the event has them
		old, err = json.Marshal(&e)
		if err != nil {
			return err
		}
	}

	rec := make([]byte, 4, 64+len(past.places)+len(old)+len(text))
	rec = before.appendTo(rec)
	rec = past.appendTo(rec)
	rec = binary.BigEndian.AppendUint32(rec, uint32(len(old)))
	rec = append(rec, old...)
	rec = append(rec, text...)
	key := here.appendTo(nil)
	return b.tx.Bucket(bucketTrail).Put(key, seal(key, rec))
}

// nextPlace is where the next event will be.
func (b *batch) nextPlace() place { return place{b.pos.Revision, b.events} }

// namespace finds a namespace as the commands before have left it. It returns nil if there never was one.
func (b *batch) namespace(ns string) (*namespace, error) {
	if n, ok := b.unwritten[ns]; ok {
		return n, nil
	}
	return b.view.namespace(ns)
}

// ensureNamespace returns n if the namespace is there, and makes one otherwise. A namespace that was deleted keeps
// its trail.
func (b *batch) ensureNamespace(c *command, n *namespace) *namespace {
	if n.there() {
		return n
	}
	made := &namespace{Path: c.NS, nsMeta: nsMeta{Owner: c.Actor}, CreatedAt: stamp(b.pos.Time)}
	if n != nil {
		made.Last = n.Last
		made.Cut = n.Cut
		made.Forgotten = n.Forgotten
	}
	return made
}

// changeNamespace writes a namespace's record and the event of its change.
func (b *batch) changeNamespace(c *command, n *namespace, ev event) error {
	n.Revision = b.pos.Revision
	b.unwritten[n.Path] = n
	b.touched = append(b.touched, c.NS)
	return b.addEvent(c, n, ev)
}

// currentNamespace is the namespace as a condition sees it, nil if it is not there.
func (v *view) currentNamespace(n *namespace) (*current, error) {
	if !n.there() {
		return nil, nil
	}
	return v.currentAt(n.Revision)
}

// finish writes what the commands of the transaction share.
func (b *batch) finish() error {
	for ns, n := range b.unwritten {
		key := []byte(ns)
		rec, err := sealJSON(key, n)
		if err != nil {
			return err
		}
		if err := b.tx.Bucket(bucketNamespaces).Put(key, rec); err != nil {
			return err
		}
	}

	meta := b.tx.Bucket(bucketMeta)
	applied := binary.BigEndian.AppendUint64(make([]byte, 4, 12), b.pos.index)
	if err := meta.Put(keyApplied, seal(keyApplied, applied)); err != nil {
		return err
	}
	pos, err := sealJSON(keyPosition, b.pos)
	if err != nil {
		return err
	}
	return meta.Put(keyPosition, pos)
}

// applyDescribe applies a change of a namespace's metadata, or makes the namespace.
func (b *batch) applyDescribe(c *command) (*result, error) {
	n, err := b.namespace(c.NS)
	if err != nil {
		return nil, err
	}
	cur, err := b.currentNamespace(n)
	if err != nil {
		return nil, err
	}
	if err := c.If.check(cur); err != nil {
		return &result{err: err}, nil
	}
	created := !n.there()
	if !created && n.nsMeta == c.Meta {
		return &result{rev: b.pos.Revision, etag: n.Revision, body: n.sent()}, nil
	}

	ev := event{Action: "namespace.set", Type: "json", NewValue: c.Meta.text()}
	if !created {
		ev.OldValue = n.text()
	}
	b.beginRevision(c)
	n = b.ensureNamespace(c, n)
	n.nsMeta = c.Meta
	if err := b.changeNamespace(c, n, ev); err != nil {
		return nil, err
	}
	return &result{rev: b.pos.Revision, etag: n.Revision, created: created, body: n.sent()}, nil
}

// applyDrop applies the removal of a namespace that holds no keys.
func (b *batch) applyDrop(c *command) (*result, error) {
	n, err := b.namespace(c.NS)
	if err != nil {
		return nil, err
	}
	cur, err := b.currentNamespace(n)
	if err != nil {
		return nil, err
	}
	if err := c.If.check(cur); err != nil {
		return &result{err: err}, nil
	}
	if !n.there() {
		return &result{err: errNotFound.because(frozenNoNamespace, c.NS)}, nil
	}
	if n.Keys > 0 {
		return &result{err: errConflict.because("namespace %s still holds %d keys; delete them first", c.NS, n.Keys)}, nil
	}

	if err := b.dropReverts(c.NS); err != nil {
		return nil, err
	}
	ev := event{Action: "namespace.delete", Type: "json", OldValue: n.text()}
	b.beginRevision(c)
	n.Deleted = true
	if err := b.changeNamespace(c, n, ev); err != nil {
		return nil, err
	}
	return &result{rev: b.pos.Revision, etag: n.Revision}, nil
}

// applyAPIKey applies the change of an API key; without a new one it removes the key.
func (b *batch) applyAPIKey(c *command) (*result, error) {
	old, err := b.key(c.KeyName)
	if err != nil {
		return nil, err
	}
	if old == nil && c.NewKey == nil {
		return &result{err: errNotFound.because(frozenNoKey, c.KeyName)}, nil
	}
	if old != nil && reflect.DeepEqual(old, c.NewKey) {
		return &result{rev: b.pos.Revision}, nil
	}

	ev := event{Action: "key.delete", Key: c.KeyName, Type: "json"}
	if old != nil {
		ev.OldValue = old.text()
	}
	name := []byte(c.KeyName)
	if c.NewKey == nil {
		err = b.tx.Bucket(bucketKeys).Delete(name)
	} else {
		ev.Action = "key.set"
		ev.NewValue = c.NewKey.text()
		err = b.putKey(name, c.NewKey)
	}
	if err != nil {
		return nil, err
	}
	b.beginRevision(c)
	b.touched = append(b.touched, keysSubject)
	return &result{rev: b.pos.Revision, created: old == nil}, b.addEvent(c, nil, ev)
}

func (b *batch) putKey(name []byte, k *apiKey) error {
	rec, err := sealJSON(name, k)
	if err != nil {
		return err
	}
	return b.tx.Bucket(bucketKeys).Put(name, rec)
}

// applyNote writes the event of a note.
func (b *batch) applyNote(c *command) (*result, error) {
	b.beginRevision(c)
	ev := event{Action: c.Note.Action, Key: c.Note.Subject, Type: "json", OldValue: c.Note.Old, NewValue: c.Note.New}
	return &result{rev: b.pos.Revision}, b.addEvent(c, nil, ev)
}

// Snapshot implements raft.FSM. It only begins a read transaction, so that Apply goes on beside Persist.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	tx, err := f.store.db.Begin(false)
	return &snapshot{tx: tx, fsm: f}, err
}

// A snapshot is the state file as it was when the transaction began, page for page.
type snapshot struct {
	tx  *bbolt.Tx
	fsm *fsm
}

// Persist implements raft.FSMSnapshot.
func (s *snapshot) Persist(sink raft.SnapshotSink) error {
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
func (s *snapshot) writeTo(sink raft.SnapshotSink) (size int64, err error) {
	done, err := s.fsm.disk.roomForCopy()
	if err != nil {
		return 0, err
	}
	defer done()
	st := s.fsm.store
	err = guarded(st.path(), func() (err error) {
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
func (s *snapshot) Release() { s.tx.Rollback() }

// Restore implements raft.FSM. On an error raft would take an older snapshot, or ask for this one again and
// again, so an error ends the process.
func (f *fsm) Restore(r io.ReadCloser) error {
	start := time.Now()
	if err := f.store.replace(r); err != nil {
		f.disk.halt(fmt.Errorf("restore %s from a snapshot: %w; %s", f.store.path(), err, nextStep(err, checkDisk)))
	}
	f.log.Info("state restored from snapshot", "revision", f.store.at().Revision, "took", time.Since(start))
	return nil
}

// Commands that change keys: set, delete and patch. plan finds out what they would change, and applyChanges does it.

// applyChanges applies set, delete and patch: all changes of the command in one revision, or none.
func (b *batch) applyChanges(c *command) (*result, error) {
	n, err := b.namespace(c.NS)
	if err != nil {
		return nil, err
	}
	p, err := b.plan(c, n)
	switch {
	case err != nil:
		return nil, err
	case p.refused != nil:
		return &result{err: p.refused}, nil
	case c.Dry: // older leaders ask so; today's answer from their own state, see dryRun
		return b.wouldChange(c, n, p)
	case len(p.todo) == 0:
		return b.changedNothing(c, n, p), nil
	}

	b.beginRevision(c)
	if c.RevertsAt != 0 {
		if err := b.addRevert(c, p.todo); err != nil {
			return nil, err
		}
	}
	n = b.ensureNamespace(c, n)
	n.Revision = b.pos.Revision
	b.unwritten[n.Path] = n
	b.touched = append(b.touched, c.NS)
	rules, err := b.record(bucketEntries, entryKey(c.NS, rulesKey))
	if err != nil {
		return nil, err
	}
	if rules != nil {
		b.touched = append(b.touched, rulesSubject)
	}
	res := &result{
		rev:       b.pos.Revision,
		etag:      b.pos.Revision,
		changed:   len(p.todo),
		created:   p.first.old == nil,
		revertsAt: c.RevertsAt,
	}
	for _, w := range p.todo {
		b.touched = append(b.touched, string(w.entryKey))
		if w.Key == rulesKey {
			b.touched = append(b.touched, rulesSubject)
		}
		if w.Value == nil {
			if err := b.deleteEntry(c, n, w); err != nil {
				return nil, err
			}
			continue
		}
		if isSealed(w.oldEntry.Value) && !isSealed(*w.Value) {
			res.opened = append(res.opened, w.Key)
		}
		text, err := b.setEntry(c, n, w)
		if err != nil {
			return nil, err
		}
		if c.Op == "set" {
			res.body = text
		}
	}
	return res, nil
}

// A plan is what a command would change.
type plan struct {
	refused error // why it changes nothing
	first   work  // of the command: set and delete have no other
	todo    []work
}

// work is the change of one key.
type work struct {
	change
	entryKey []byte
	old      *record // nil if the key is not there
	oldEntry entry
}

// plan finds out what set, delete or patch would change. n is the namespace, nil if there never was one.
func (v *view) plan(c *command, n *namespace) (plan, error) {
	var p plan
	size := 0
	for i, ch := range c.Changes {
		w, err := v.workFor(c.NS, ch)
		if err != nil {
			return p, err
		}
		if i == 0 {
			p.first = w
		}
		if w.changesNothing() {
			continue
		}
		p.todo = append(p.todo, w)
		size += len(w.oldEntry.Value)
		if w.Value != nil {
			size += len(*w.Value)
		}
		if c.Most > 0 && size > c.Most {
			return plan{refused: errTooMuch}, nil
		}
	}

	if c.If.given() {
		// The condition of a patch is about the namespace, and that of the others about the key.
		cur := p.first.current()
		if c.Op == "patch" {
			var err error
			cur, err = v.currentNamespace(n)
			if err != nil {
				return p, err
			}
		}
		p.refused = c.If.check(cur)
	}
	if p.refused == nil && c.Op == "delete" && p.first.old == nil {
		p.refused = n.lacks(c.NS, p.first.Key)
	}
	return p, nil
}

func (v *view) workFor(ns string, ch change) (work, error) {
	w := work{change: ch, entryKey: entryKey(ns, ch.Key)}
	var err error
	w.old, err = v.record(bucketEntries, w.entryKey)
	if err != nil || w.old == nil {
		return w, err
	}
	w.oldEntry, err = w.old.entry()
	return w, err
}

// changesNothing reports whether the key already is what the change makes of it.
func (w *work) changesNothing() bool {
	if w.Value == nil || w.old == nil {
		return w.Value == nil && w.old == nil
	}
	return w.oldEntry.Value == *w.Value && w.oldEntry.Type == w.Type
}

// current is the key as a condition sees it, nil if it is not there.
func (w *work) current() *current {
	if w.old == nil {
		return nil
	}
	return &current{w.oldEntry.Revision, w.oldEntry.UpdatedBy, w.oldEntry.UpdatedAt}
}

// dryRun answers what set, delete or patch would change now, or why it would be refused.
func (v *view) dryRun(c *command) (*result, error) {
	n, err := v.namespace(c.NS)
	if err != nil {
		return nil, err
	}
	p, err := v.plan(c, n)
	if err != nil {
		return nil, err
	}
	if p.refused != nil {
		return nil, p.refused
	}
	return v.wouldChange(c, n, p)
}

func (v *view) wouldChange(c *command, n *namespace, p plan) (*result, error) {
	pos, err := v.position()
	if err != nil {
		return nil, err
	}
	res := &result{rev: pos.Revision, dry: true}
	if c.Op == "patch" && n.there() {
		res.etag = n.Revision
	}
	for _, w := range p.todo {
		d := difference{Key: w.Key}
		if w.old != nil {
			d.From = &w.oldEntry
		}
		if w.Value != nil {
			d.To = &entry{
				Namespace: c.NS, Key: w.Key, Value: *w.Value, Type: w.Type, Version: w.oldEntry.Version + 1,
				UpdatedAt: stamp(max(pos.Time, c.At)), UpdatedBy: c.Actor,
			}
		}
		res.would = append(res.would, d)
	}
	return res, nil
}

// changedNothing answers a command after which everything is as it was.
func (b *batch) changedNothing(c *command, n *namespace, p plan) *result {
	res := &result{rev: b.pos.Revision}
	if c.Op == "set" {
		res.etag = p.first.old.rev
		res.body = bytes.Clone(p.first.old.json)
	} else if n.there() {
		res.etag = n.Revision
	}
	return res
}

// setEntry gives a key its new value and writes the event. It returns the entry as it is sent.
func (b *batch) setEntry(c *command, n *namespace, w work) ([]byte, error) {
	e := entry{
		Namespace: n.Path, Key: w.Key, Value: *w.Value, Type: w.Type, Version: 1, Revision: b.pos.Revision,
		UpdatedAt: stamp(b.pos.Time), UpdatedBy: c.Actor,
	}
	ev := event{Action: "config.set", Key: w.Key, Type: w.Type, NewValue: w.Value}
	var past history
	var replaced *entry
	if w.old != nil {
		e.Version = w.old.version + 1
		ev.OldValue = &w.oldEntry.Value
		past = w.old.past
		replaced = &w.oldEntry
	} else {
		n.Keys++
		var err error
		past, err = b.takeDeleted(w.entryKey)
		if err != nil {
			return nil, err
		}
	}
	ev.Version = e.Version

	eventPast, keyPast := past.next(b.nextPlace())
	if err := b.addEntryEvent(c, n, ev, eventPast, replaced); err != nil {
		return nil, err
	}
	text, err := json.Marshal(&e)
	if err != nil {
		return nil, err
	}
	r := record{key: w.entryKey, rev: e.Revision, version: e.Version, past: keyPast, json: text}
	return text, b.tx.Bucket(bucketEntries).Put(w.entryKey, r.seal())
}

// takeDeleted removes what is left of a deleted key and returns its history, which goes on when the key is made
// anew.
func (b *batch) takeDeleted(key []byte) (history, error) {
	left, err := b.record(bucketDeleted, key)
	if err != nil || left == nil {
		return history{}, err
	}
	return left.past, b.tx.Bucket(bucketDeleted).Delete(key)
}

// deleteEntry deletes a key and writes the event.
func (b *batch) deleteEntry(c *command, n *namespace, w work) error {
	ev := event{Action: "config.delete", Key: w.Key, Type: w.oldEntry.Type, Version: w.old.version, OldValue: &w.oldEntry.Value}
	eventPast, keyPast := w.old.past.next(b.nextPlace())
	if err := b.addEntryEvent(c, n, ev, eventPast, &w.oldEntry); err != nil {
		return err
	}
	n.Keys--
	if err := b.tx.Bucket(bucketEntries).Delete(w.entryKey); err != nil {
		return err
	}
	left := record{key: w.entryKey, rev: b.pos.Revision, version: w.old.version, past: keyPast}
	return b.tx.Bucket(bucketDeleted).Put(w.entryKey, left.seal())
}
