// This file holds Raft's storage, with checksums throughout: the log, term and vote in raft.db, and
// the snapshots from which a node rebuilds its state once the log has been compacted.

package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// A raftLog stores the Raft log, term and vote in raft.db. bbolt does not verify what it reads, so
// each entry carries a checksum in Log.Extensions, computed by the leader, and each stable value
// ends with one. Any error is fatal, because the disk's contents are unknown after a failed fsync.
type raftLog struct {
	mu sync.RWMutex // read-locked to use logFile, and write-locked to replace it
	logFile

	path          string
	disk          *disk
	appendedBytes atomic.Int64 // since the compactor last took a snapshot

	applied         func() *appliedState     // returns what the store has applied
	snapshot        func() raft.SnapshotMeta // see snapshotStore.lastDurable
	pendingVoteTerm []byte                   // see Set
	superseded      atomic.Uint64            // the last entry that discardSuperseded has deleted

	needsFollower func() bool                   // see raftNode.needsFollower; nil means no
	pending       atomic.Pointer[pendingAppend] // the latest one
}

func openRaftLog(d *disk, applied func() *appliedState) (*raftLog, error) {
	l := &raftLog{path: filepath.Join(d.dir, raftLogFile), disk: d, applied: applied}
	l.snapshot = new(snapshotStore).lastDurable // none, until openRaftFiles has found them
	var err error
	if l.logFile, err = openLogFile(l.path); err != nil {
		return nil, fmt.Errorf("open %s: %w; %s", l.path, err, recoveryAdvice(err, adviceCheckDisk+"; or, "+adviceRejoin))
	}
	return l, nil
}

// A logFile is an open raft.db.
type logFile struct {
	db       *raftboltdb.BoltStore
	identity fs.FileInfo
}

func openLogFile(path string) (f logFile, err error) {
	// Every append writes the whole freelist, which rewrite keeps short. With NoFreelistSync, bbolt
	// would rebuild it at startup in its own goroutine, where corruption causes a panic that we cannot
	// turn into a useful message.
	opts := &bbolt.Options{Timeout: time.Second, FreelistType: bbolt.FreelistMapType, InitialMmapSize: initialMmapSize(1<<30, bits.UintSize)}
	err = recoverTx(path, func() (err error) {
		f.db, err = raftboltdb.New(raftboltdb.Options{Path: path, MsgpackUseNewTimeFormat: true, BoltOptions: opts})
		return err
	})
	if err != nil {
		return logFile{}, err
	}
	if f.identity, err = os.Stat(path); err != nil {
		return logFile{}, errors.Join(err, f.db.Close())
	}
	return f, nil
}

// checkFile returns errLogLost if raft.db has been deleted or replaced, now or earlier.
func (l *raftLog) checkFile() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.checkFileLocked()
}

func (l *raftLog) checkFileLocked() error {
	if isReplaced(l.path, l.identity) && !l.disk.logLost.Swap(true) {
		l.disk.log.Error("this node has lost its Raft log, and refuses writes and votes", "file", l.path, "error", errLogLost)
	}
	return l.disk.checkLogKept()
}

// mustDo runs f under the disk watchdog. It exits with the given advice on any error other than a
// missing entry or key.
func (l *raftLog) mustDo(op, advice string, f func() error) error {
	defer l.disk.trackOp(op + " " + l.path)()
	l.mu.RLock()
	defer l.mu.RUnlock()
	err := recoverTx(l.path, f)
	isMissing := err == raft.ErrLogNotFound || err == raftboltdb.ErrKeyNotFound
	if err != nil && !isMissing {
		l.disk.halt(fmt.Errorf("%s %s: %w; %s", op, l.path, err, recoveryAdvice(err, advice)))
	}
	return err
}

// StoreLog implements raft.LogStore.
func (l *raftLog) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs implements raft.LogStore. A leader writes its own commands in the background, so that the
// followers sync at the same time (Raft thesis, section 10.2.1). Raft counts the leader's copy
// immediately, but cannot commit without a follower, and guardedTransport.AppendEntries withholds each
// follower's response until that copy is durable. A change of members is never written in the
// background, because it can make the leader a quorum alone.
func (l *raftLog) StoreLogs(logs []*raft.Log) error {
	l.awaitDurable(anyIndex)
	inBackground := l.needsFollower != nil
	for _, e := range logs {
		isOwn := e.Extensions == nil // another leader's entry has its checksum
		if isOwn {
			e.Extensions = entryChecksum(e)
		}
		if !isOwn || e.Type != raft.LogCommand {
			inBackground = false
		}
	}
	if !inBackground || !l.needsFollower() {
		return l.appendNow(logs)
	}

	p := &pendingAppend{first: logs[0].Index, durable: make(chan struct{})}
	l.pending.Store(p)
	go func() {
		if l.appendNow(logs) == nil { // otherwise the node is exiting
			close(p.durable)
		}
	}()
	return nil
}

// A pendingAppend is an append in the background. There is at most one at a time.
type pendingAppend struct {
	first   uint64
	durable chan struct{} // closed once the entries are on disk
}

// awaitDurable waits until every entry up to index that StoreLogs has accepted is on disk.
func (l *raftLog) awaitDurable(index uint64) {
	if p := l.pending.Load(); p != nil && p.first <= index {
		<-p.durable
	}
}

var appendSeconds = latencyHistogram("confman_log_append_seconds")

// appendNow returns once the entries are on disk.
func (l *raftLog) appendNow(logs []*raft.Log) error {
	return l.mustDo("append to", adviceCheckDisk, func() error {
		start := time.Now()
		if err := l.discardSuperseded(logs[0].Index); err != nil {
			return err
		}
		for _, e := range logs {
			if !bytes.Equal(e.Extensions, entryChecksum(e)) {
				return fmt.Errorf("entry %d: %w", e.Index, errCorrupt)
			}
			l.appendedBytes.Add(int64(len(e.Data)))
		}
		defer appendSeconds.UpdateDuration(start)
		return l.db.StoreLogs(logs)
	})
}

// discardSuperseded deletes all entries unless the one with index next continues them. Raft keeps the
// old log when it installs a snapshot from the leader, although that log may end before the snapshot,
// or conflict with it (Raft paper, figure 13).
func (l *raftLog) discardSuperseded(next uint64) error {
	last, err := l.db.LastIndex()
	if err != nil || last == 0 {
		return err
	}
	isSuperseded := next > last+1
	if snapshot := l.snapshot(); snapshot.Index == last {
		var e raft.Log
		if err := l.readEntry(last, &e); err != nil {
			return err
		}
		isSuperseded = isSuperseded || e.Term != snapshot.Term
	}
	if !isSuperseded {
		return nil
	}
	l.superseded.Store(last)
	return l.db.DeleteRange(0, last)
}

// GetLog implements raft.LogStore.
func (l *raftLog) GetLog(index uint64, e *raft.Log) error {
	l.awaitDurable(index)
	return l.mustDo("read", adviceRejoin, func() error {
		err := l.readEntry(index, e)
		if err == raft.ErrLogNotFound && l.hasGapAt(index) {
			return fmt.Errorf("entry %d is missing: %w", index, errCorrupt)
		}
		return err
	})
}

// readEntry reads and verifies an entry.
func (l *raftLog) readEntry(index uint64, e *raft.Log) error {
	*e = raft.Log{} // the decoder would reuse slices that the log cache may share
	if err := l.db.GetLog(index, e); err != nil {
		return err
	}
	if e.Index != index || !bytes.Equal(e.Extensions, entryChecksum(e)) {
		return fmt.Errorf("entry %d: %w", index, errCorrupt)
	}
	return nil
}

// hasGapAt reports whether an entry is missing from the middle of the log. It reads the entry again
// so that a concurrent truncation or append is not mistaken for a gap.
func (l *raftLog) hasGapAt(index uint64) bool {
	if first, err := l.db.FirstIndex(); err != nil || index <= first {
		return false
	}
	if last, err := l.db.LastIndex(); err != nil || index >= last {
		return false
	}
	return l.db.GetLog(index, new(raft.Log)) == raft.ErrLogNotFound
}

// entryChecksum returns the CRC-32C of an entry's index, term, append time, type and data.
func entryChecksum(e *raft.Log) []byte {
	header := binary.BigEndian.AppendUint64(nil, e.Index)
	header = binary.BigEndian.AppendUint64(header, e.Term)
	header = binary.BigEndian.AppendUint64(header, uint64(e.AppendedAt.UnixNano()))
	return valueChecksum(append(header, byte(e.Type)), e.Data)
}

// valueChecksum returns the CRC-32C of k followed by v, as 4 big-endian bytes.
func valueChecksum(k, v []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(k, castagnoli), castagnoli, v))
}

// FirstIndex implements raft.LogStore.
func (l *raftLog) FirstIndex() (index uint64, err error) {
	err = l.mustDo("read", adviceRejoin, func() (err error) { index, err = l.db.FirstIndex(); return err })
	return index, err
}

// LastIndex implements raft.LogStore.
func (l *raftLog) LastIndex() (index uint64, err error) {
	l.awaitDurable(anyIndex) // also on behalf of DeleteRange
	err = l.mustDo("read", adviceRejoin, func() (err error) { index, err = l.db.LastIndex(); return err })
	return index, err
}

// DeleteRange implements raft.LogStore. Raft truncates the tail of the log when it conflicts with
// the leader's. An applied entry was committed by a quorum, so if the leader lacks one, other nodes
// have lost data and this node may have the only copy. In that case it exits instead.
func (l *raftLog) DeleteRange(from, to uint64) error {
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	if applied := l.applied(); to == last && from <= applied.index {
		if applied.Revision == 0 { // recovering from this node's backup would discard the real data
			err := errors.New("this node has no data, and its Raft log belongs to a different cluster than the leader's")
			l.disk.halt(fmt.Errorf("%w; check that its volume is mounted; %s", err, adviceRejoin))
			return err
		}
		return l.disk.haltDiverged("it has applied entry %d (revision %d), but the leader's log differs from entry %d",
			applied.index, applied.Revision, from)
	}
	return l.mustDo("truncate", adviceCheckDisk, func() error { return l.db.DeleteRange(from, to) })
}

// Set implements raft.StableStore. Raft records a vote in two writes: the term, then the candidate.
// After a crash between them, the node would treat its previous vote as cast in the new term, and
// grant it again without checking the candidate's log. Set therefore writes the term last.
func (l *raftLog) Set(k, v []byte) error {
	switch string(k) {
	case "LastVoteTerm":
		l.pendingVoteTerm = v
		return nil
	case "LastVoteCand":
		if err := l.setWithChecksum(k, v); err != nil {
			return err
		}
		return l.setWithChecksum([]byte("LastVoteTerm"), l.pendingVoteTerm)
	}
	return l.setWithChecksum(k, v)
}

func (l *raftLog) setWithChecksum(k, v []byte) error {
	if !slices.Contains(stableKeys, string(k)) {
		return fmt.Errorf("stableKeys lacks %s, so a rewrite would lose it", k)
	}
	l.awaitDurable(anyIndex) // in a new term, this node may acknowledge its entries as a follower
	value := slices.Concat(v, valueChecksum(k, v))
	return l.mustDo("write term or vote to", adviceCheckDisk, func() error { return l.db.Set(k, value) })
}

// Get implements raft.StableStore.
func (l *raftLog) Get(k []byte) (v []byte, err error) {
	err = l.mustDo("read", adviceRejoin, func() error {
		b, err := l.db.Get(k)
		if err != nil {
			return err
		}
		end := max(len(b)-crc32.Size, 0)
		v = b[:end]
		if !bytes.Equal(b[end:], valueChecksum(k, v)) {
			return fmt.Errorf("%s: %w", k, errCorrupt)
		}
		return nil
	})
	return v, err
}

// SetUint64 implements raft.StableStore.
func (l *raftLog) SetUint64(k []byte, v uint64) error {
	return l.Set(k, binary.BigEndian.AppendUint64(nil, v))
}

// GetUint64 implements raft.StableStore.
func (l *raftLog) GetUint64(k []byte) (uint64, error) {
	v, err := l.Get(k)
	if err != nil || len(v) != 8 {
		return 0, err
	}
	return binary.BigEndian.Uint64(v), nil
}

// A snapshotStore extends Raft's file store with a checksum of each snapshot's meta.json. Raft's
// own checksum covers only the state, and a corrupt index would make it skip or repeat commands.
//
// The checksum is in meta.sum, next to meta.json: a CRC-32C as 8 hex digits and a newline. A
// snapshot without that file is incomplete.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir  string
	disk *disk

	mu      sync.Mutex // guards durable
	durable raft.SnapshotMeta
}

// lastDurable returns the ID, index and term of the newest snapshot that would survive a power failure, or
// the zero value. Unlike newest, it does no I/O.
func (s *snapshotStore) lastDurable() raft.SnapshotMeta {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.durable
}

// markDurable updates lastDurable. The node's own snapshot can finish after a newer one from the leader.
func (s *snapshotStore) markDurable(meta raft.SnapshotMeta) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if meta.Index >= s.durable.Index {
		s.durable = meta
	}
}

// syncNewest makes the newest snapshot durable. An earlier process may have been killed just before.
func (s *snapshotStore) syncNewest() error {
	meta, err := s.newest()
	if err != nil || meta.ID == "" {
		return err
	}
	if err := syncDir(filepath.Join(s.dir, meta.ID)); err != nil {
		return err
	}
	s.markDurable(meta)
	return nil
}

// openSnapshotStore opens the snapshot directory and removes incomplete snapshots.
func openSnapshotStore(d *disk, log hclog.Logger) (*snapshotStore, error) {
	// Raft must retain two, because it deletes old ones before meta.sum completes the new one.
	files, err := raft.NewFileSnapshotStoreWithLogger(d.dir, 2, log)
	if err != nil {
		return nil, fmt.Errorf("open %s/snapshots: %w", d.dir, err)
	}
	s := &snapshotStore{FileSnapshotStore: files, dir: filepath.Join(d.dir, snapshotsDir), disk: d}
	dirs, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		if err := s.verifyMeta(dir.Name()); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		log.Warn("removing incomplete snapshot", "name", dir.Name())
		if err := os.RemoveAll(filepath.Join(s.dir, dir.Name())); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// List implements raft.SnapshotStore. Unlike Raft's store, it fails on a corrupt snapshot instead
// of skipping it.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	metas, err := s.FileSnapshotStore.List()
	if err != nil {
		return nil, err
	}
	complete := map[string]bool{}
	for _, path := range globIn(s.dir, "*/meta.sum") {
		dir := filepath.Dir(path)
		err := s.verifyMeta(filepath.Base(dir))
		if errors.Is(err, fs.ErrNotExist) {
			continue // just replaced by a newer snapshot
		}
		if err != nil {
			return nil, fmt.Errorf("snapshot %s: meta.json: %w; %s", dir, err, adviceRejoin)
		}
		complete[filepath.Base(dir)] = true
	}
	return slices.DeleteFunc(metas, func(m *raft.SnapshotMeta) bool { return !complete[m.ID] }), nil
}

// newest returns the newest snapshot, or the zero value if there is none.
func (s *snapshotStore) newest() (raft.SnapshotMeta, error) {
	metas, err := s.List()
	if len(metas) == 0 {
		return raft.SnapshotMeta{}, err
	}
	return *metas[0], nil
}

// Open implements raft.SnapshotStore. A corrupt snapshot is fatal, because Raft would either skip
// it or retry sending it forever. A missing one has just been replaced by a newer snapshot.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.FileSnapshotStore.Open(id)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		s.disk.halt(fmt.Errorf("read snapshot %s: %w; %s", filepath.Join(s.dir, id), err, adviceRejoin))
	}
	return meta, r, err
}

// metaChecksum computes the contents of a snapshot's meta.sum.
func (s *snapshotStore) metaChecksum(id string) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, id, "meta.json"))
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, "%08x\n", crc32.Checksum(b, castagnoli)), nil
}

// verifyMeta checks a snapshot's meta.json against its meta.sum.
func (s *snapshotStore) verifyMeta(id string) error {
	want, err := os.ReadFile(filepath.Join(s.dir, id, "meta.sum"))
	if err != nil {
		return err
	}
	got, err := s.metaChecksum(id)
	if err == nil && !bytes.Equal(got, want) {
		return errCorrupt
	}
	return err
}

// Create implements raft.SnapshotStore.
func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64,
	conf raft.Configuration, confIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	if err := s.disk.checkLogKept(); err != nil { // Raft would create the data directory again
		return nil, err
	}
	sink, err := s.FileSnapshotStore.Create(version, index, term, conf, confIndex, trans)
	return &snapshotSink{SnapshotSink: sink, store: s, index: index, term: term}, err
}

// A snapshotSink writes meta.sum once the snapshot is complete.
type snapshotSink struct {
	raft.SnapshotSink
	store       *snapshotStore
	index, term uint64
	closed      bool
	unsynced    int // bytes
}

// maxUnsyncedBytes bounds the sync that ends a snapshot, even a canceled one. Nothing can interrupt
// that sync, so a stopping node waits for it.
const maxUnsyncedBytes = 16 << 20

// Write implements raft.SnapshotSink.
func (s *snapshotSink) Write(b []byte) (int, error) {
	n, err := s.SnapshotSink.Write(b)
	s.unsynced += n
	if err != nil || s.unsynced < maxUnsyncedBytes {
		return n, err
	}
	s.unsynced = 0
	return n, syncFile(filepath.Join(s.store.dir, s.ID()+".tmp", "state.bin"))
}

// Close implements raft.SnapshotSink.
func (s *snapshotSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	if err := s.finish(); err != nil {
		return errors.Join(err, s.remove())
	}
	s.store.markDurable(raft.SnapshotMeta{ID: s.ID(), Index: s.index, Term: s.term})
	return nil
}

func (s *snapshotSink) finish() error {
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	sum, err := s.store.metaChecksum(s.ID())
	if err != nil {
		return err
	}
	return writeFileSync(filepath.Join(s.store.dir, s.ID(), "meta.sum"), sum)
}

// Cancel implements raft.SnapshotSink. Raft's sink leaves partial files behind if the disk is full.
func (s *snapshotSink) Cancel() error {
	if s.closed {
		return nil
	}
	s.closed = true
	return errors.Join(s.SnapshotSink.Cancel(), s.remove())
}

func (s *snapshotSink) remove() error {
	dir := filepath.Join(s.store.dir, s.ID())
	return errors.Join(os.RemoveAll(dir+".tmp"), os.RemoveAll(dir))
}

// raftFiles are the files from which state.db can be rebuilt.
type raftFiles struct {
	logs      *raftLog
	snapshots *snapshotStore
}

// openRaftFiles opens and verifies the log and the snapshots. Call it before openStore: if they are
// damaged, state.db may be the only full copy of the data, and openStore may delete it.
func openRaftFiles(d *disk, log *slog.Logger) (f raftFiles, err error) {
	if f.logs, err = openRaftLog(d, nil); err != nil {
		return f, err
	}
	if err := f.logs.recoverRewrite(); err != nil {
		return f, err
	}
	if f.snapshots, err = openSnapshotStore(d, newRaftLogger(log)); err != nil {
		return f, err
	}
	if err := f.verify(); err != nil {
		return f, err
	}
	f.logs.snapshot = f.snapshots.lastDurable
	return f, f.snapshots.syncNewest()
}

// bounds returns the newest snapshot, which is zero if there is none, and the range of the log.
func (f raftFiles) bounds() (snapshot raft.SnapshotMeta, first, last uint64, err error) {
	if snapshot, err = f.snapshots.newest(); err != nil {
		return snapshot, 0, 0, err
	}
	if first, err = f.logs.FirstIndex(); err != nil {
		return snapshot, 0, 0, err
	}
	last, err = f.logs.LastIndex()
	return snapshot, first, last, err
}

// verify reads the newest snapshot and every later entry. If one is damaged or missing, the node has
// lost data that it acknowledged.
func (f raftFiles) verify() error {
	snapshot, first, last, err := f.bounds()
	if err != nil {
		return err
	}
	if snapshot.ID != "" {
		_, state, err := f.snapshots.Open(snapshot.ID) // verifies the checksum
		if err != nil {
			return f.incomplete("snapshot %s: %w", snapshot.ID, err)
		}
		state.Close()
	}
	if first > snapshot.Index+1 {
		return f.incomplete("the Raft log begins at entry %d, but the latest snapshot ends at entry %d", first, snapshot.Index)
	}
	var e raft.Log
	if last > 0 {
		hasBothEnds := f.logs.GetLog(first, &e) == nil && f.logs.GetLog(last, &e) == nil
		if !hasBothEnds { // Raft would panic
			return f.incomplete("the first or last entry of the Raft log (%d or %d) is missing", first, last)
		}
	}
	for index := snapshot.Index + 1; index <= last; index++ {
		if err := f.logs.GetLog(index, &e); err != nil {
			return f.incomplete("entry %d of the Raft log: %w", index, err)
		}
		f.logs.appendedBytes.Add(int64(len(e.Data)))
	}

	_, termErr := f.logs.GetUint64([]byte("CurrentTerm"))
	_, voteErr := f.logs.GetUint64([]byte("LastVoteTerm"))
	isEmpty := max(last, snapshot.Index) == 0
	hasTerm := termErr == nil
	hasVote := voteErr == nil
	if !isEmpty && !hasTerm {
		return f.incomplete("the Raft term is missing (%w)", termErr)
	}
	if isEmpty && hasTerm && !hasVote {
		// The node stopped while it bootstrapped or joined, which writes the term first. It is still empty.
		return f.logs.SetUint64([]byte("CurrentTerm"), 0)
	}
	return nil
}

// checkReaches returns an error if the files end before an entry that the store has applied. For
// example, a corrupt page in raft.db can make bbolt silently fall back to the previous commit.
func (f raftFiles) checkReaches(applied uint64) error {
	snapshot, _, last, err := f.bounds()
	if end := max(last, snapshot.Index); err == nil && applied > end {
		return f.incomplete("the Raft log and snapshots end at entry %d, but state.db has applied entry %d", end, applied)
	}
	return err
}

func (f raftFiles) incomplete(format string, args ...any) error {
	return fmt.Errorf("data directory %s is incomplete: %w; %s", f.logs.disk.dir, fmt.Errorf(format, args...), adviceRejoin)
}

// The newest entries of the Raft log are also kept in memory, for replication. Raft's own cache
// limits only their number.

// The cache keeps the newest entry whatever its size, because an idle leader reads it every
// commitTimeout.
const (
	maxCachedEntries = 128
	maxCachedBytes   = 8 << 20
)

// A cachedLog is a raftLog with a cache. Its methods implement raft.LogStore.
type cachedLog struct {
	*raftLog

	cacheMu sync.RWMutex // guards the fields below
	entries []raft.Log   // consecutive; Raft's own pointers would keep the results of the commands alive
	size    int          // of their data
}

func (c *cachedLog) GetLog(index uint64, e *raft.Log) error {
	if index <= c.superseded.Load() { // the cache may still hold it, although it was never committed
		return raft.ErrLogNotFound
	}
	if c.readCached(index, e) {
		return nil
	}
	return c.raftLog.GetLog(index, e)
}

func (c *cachedLog) readCached(index uint64, e *raft.Log) (found bool) {
	c.cacheMu.RLock()
	defer c.cacheMu.RUnlock()
	if len(c.entries) == 0 || index < c.entries[0].Index {
		return false
	}
	offset := index - c.entries[0].Index
	if offset >= uint64(len(c.entries)) {
		return false
	}
	*e = c.entries[offset]
	return true
}

func (c *cachedLog) StoreLog(e *raft.Log) error { return c.StoreLogs([]*raft.Log{e}) }

func (c *cachedLog) StoreLogs(logs []*raft.Log) error {
	if err := c.raftLog.StoreLogs(logs); err != nil {
		return err
	}
	c.cacheMu.Lock()
	defer c.cacheMu.Unlock()
	for _, e := range logs {
		for !c.canAppend(e) {
			c.size -= len(c.entries[0].Data)
			c.entries[0] = raft.Log{} // frees the data
			c.entries = c.entries[1:]
		}
		c.entries = append(c.entries, *e)
		c.size += len(e.Data)
	}
	return nil
}

// canAppend reports whether e continues the cached entries within the limits.
func (c *cachedLog) canAppend(e *raft.Log) bool {
	count := len(c.entries)
	if count == 0 {
		return true
	}
	fits := count < maxCachedEntries && c.size+len(e.Data) <= maxCachedBytes
	return fits && e.Index == c.entries[count-1].Index+1
}

func (c *cachedLog) DeleteRange(from, to uint64) error {
	c.cacheMu.Lock()
	c.entries = nil
	c.size = 0
	c.cacheMu.Unlock()
	return c.raftLog.DeleteRange(from, to)
}
