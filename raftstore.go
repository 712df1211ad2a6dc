// This file holds Raft's storage, with checksums throughout: the log, term and vote in raft.db, and
// the snapshots from which a node rebuilds its state when the log no longer reaches back far enough.

package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// A raftLog is raft's log, term and vote in the file raft.db. bbolt does not check what it reads. So each entry carries
// a checksum in Log.Extensions, which the leader makes, and each value ends with one. Any error ends the process: after
// a failed fsync nobody knows what is on the disk.
type raftLog struct {
	db            *raftboltdb.BoltStore
	path          string
	disk          *disk
	appendedBytes atomic.Int64 // bytes appended since snapshotOnLogGrowth took a snapshot

	appliedIndex    func() uint64 // the last entry that is in this node's state
	pendingVoteTerm []byte        // the term of the vote that is about to be written
}

func openRaftLog(d *disk, applied func() uint64) (*raftLog, error) {
	l := &raftLog{path: filepath.Join(d.dir, "raft.db"), disk: d, appliedIndex: applied}
	err := recoverTx(l.path, func() (err error) {
		// The file holds the list of its free pages, which makes an append a tenth slower. Without it bbolt looks for
		// them at the start, in a goroutine of its own, and where it meets damage the process ends with a stack trace
		// instead of a line that says what to do.
		l.db, err = raftboltdb.New(raftboltdb.Options{Path: l.path, MsgpackUseNewTimeFormat: true, BoltOptions: &bbolt.Options{
			Timeout: time.Second, FreelistType: bbolt.FreelistMapType, NoStatistics: true, InitialMmapSize: initialMmapSize(1 << 30),
		}})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w; %s", l.path, err, recoveryAdvice(err, adviceCheckDisk+"; or, "+adviceRejoin))
	}
	return l, nil
}

// mustDo calls f, which uses the file, and ends the process if that fails. advice says what to do then. That something is
// not there is no failure.
func (l *raftLog) mustDo(what, advice string, f func() error) error {
	defer l.disk.trackOp(what + " " + l.path)()
	err := recoverTx(l.path, f)
	if err == nil || err == raft.ErrLogNotFound || err == raftboltdb.ErrKeyNotFound {
		return err
	}
	l.disk.halt(fmt.Errorf("%s %s: %w; %s", what, l.path, err, recoveryAdvice(err, advice)))
	return err
}

// StoreLogs implements raft.LogStore.
func (l *raftLog) StoreLogs(logs []*raft.Log) error {
	return l.mustDo("append to", adviceCheckDisk, func() error {
		start := time.Now()
		if err := l.closeGap(logs[0].Index); err != nil {
			return err
		}
		for _, e := range logs {
			if e.Extensions == nil {
				e.Extensions = entryChecksum(e)
			} else if !bytes.Equal(e.Extensions, entryChecksum(e)) {
				return fmt.Errorf("entry %d: %w", e.Index, errCorrupt)
			}
			l.appendedBytes.Add(int64(len(e.Data)))
		}
		err := l.db.StoreLogs(logs)
		appendSeconds.UpdateDuration(start)
		return err
	})
}

// closeGap deletes all entries if the next one does not follow them. After a snapshot from the leader raft keeps older
// entries, and with those that follow the snapshot they would be a log with a gap.
func (l *raftLog) closeGap(next uint64) error {
	last, err := l.db.LastIndex()
	if err != nil || last == 0 || next <= last+1 {
		return err
	}
	return l.db.DeleteRange(0, last)
}

// StoreLog implements raft.LogStore.
func (l *raftLog) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// GetLog implements raft.LogStore.
func (l *raftLog) GetLog(index uint64, e *raft.Log) error {
	return l.mustDo("read", adviceRejoin, func() error {
		*e = raft.Log{} // the decoder would write into slices that the cache may share
		err := l.db.GetLog(index, e)
		if err == raft.ErrLogNotFound && l.hasGapAt(index) {
			return fmt.Errorf("entry %d is missing: %w", index, errCorrupt)
		}
		if err != nil {
			return err
		}
		if e.Index != index || !bytes.Equal(e.Extensions, entryChecksum(e)) {
			return fmt.Errorf("entry %d: %w", index, errCorrupt)
		}
		return nil
	})
}

// hasGapAt reports whether an entry is missing between others. One that is not there because the log was just cut or has
// just grown is not.
func (l *raftLog) hasGapAt(index uint64) bool {
	first, err := l.db.FirstIndex()
	if err != nil || index <= first {
		return false
	}
	last, err := l.db.LastIndex()
	if err != nil || index >= last {
		return false
	}
	return l.db.GetLog(index, new(raft.Log)) == raft.ErrLogNotFound
}

// entryChecksum is the checksum of an entry.
func entryChecksum(e *raft.Log) []byte {
	b := binary.BigEndian.AppendUint64(nil, e.Index)
	b = binary.BigEndian.AppendUint64(b, e.Term)
	b = binary.BigEndian.AppendUint64(b, uint64(e.AppendedAt.UnixNano()))
	b = append(b, byte(e.Type))
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(b, castagnoli), castagnoli, e.Data))
}

// FirstIndex implements raft.LogStore.
func (l *raftLog) FirstIndex() (index uint64, err error) {
	err = l.mustDo("read", adviceRejoin, func() (err error) { index, err = l.db.FirstIndex(); return err })
	return index, err
}

// LastIndex implements raft.LogStore.
func (l *raftLog) LastIndex() (index uint64, err error) {
	err = l.mustDo("read", adviceRejoin, func() (err error) { index, err = l.db.LastIndex(); return err })
	return index, err
}

// DeleteRange implements raft.LogStore. Raft deletes the end of the log if the leader has other entries there. What was
// applied was confirmed by a majority. If the leader lacks it, other nodes have lost it, and this one may have the only
// copy.
func (l *raftLog) DeleteRange(min, max uint64) error {
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	if applied := l.appliedIndex(); max == last && min <= applied {
		err := fmt.Errorf("this node has committed changes that the cluster lacks: it has applied entry %d, but the leader's log differs from entry %d", applied, min)
		l.disk.halt(fmt.Errorf("%w; %s", err, adviceRecoverOrRejoin))
		return err
	}
	return l.mustDo("truncate", adviceCheckDisk, func() error { return l.db.DeleteRange(min, max) })
}

// Set implements raft.StableStore. Raft writes a vote in two steps: its term, and then for whom it is. A node that is
// killed between them would take an older vote for one in the new term, and repeat it whatever the candidate lacks.
// So the term is written last.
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
	return l.mustDo("write term or vote to", adviceCheckDisk, func() error { return l.db.Set(k, slices.Concat(v, valueChecksum(k, v))) })
}

// Get implements raft.StableStore.
func (l *raftLog) Get(k []byte) (v []byte, err error) {
	err = l.mustDo("read", adviceRejoin, func() error {
		b, err := l.db.Get(k)
		if err != nil {
			return err
		}
		end := max(len(b)-4, 0)
		v = b[:end]
		if !bytes.Equal(b[end:], valueChecksum(k, v)) {
			return fmt.Errorf("%s: %w", k, errCorrupt)
		}
		return nil
	})
	return v, err
}

// valueChecksum is the checksum of a value.
func valueChecksum(k, v []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(k, castagnoli), castagnoli, v))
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

// A snapshotStore is raft's, with a checksum of each snapshot's meta.json in the file meta.sum beside it: CRC-32C in
// hex. Raft's own checksum covers the state alone, and with a wrong index raft would skip or repeat commands. A
// snapshot without meta.sum was not finished.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir  string
	disk *disk
}

func openSnapshotStore(d *disk, log hclog.Logger) (*snapshotStore, error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(d.dir, 2, log)
	if err != nil {
		return nil, fmt.Errorf("open %s/snapshots: %w", d.dir, err)
	}
	s := &snapshotStore{files, filepath.Join(d.dir, "snapshots"), d}
	dirs, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		if err := s.verifyMeta(dir.Name()); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		log.Warn("removing a snapshot of which a part is missing", "name", dir.Name())
		if err := os.RemoveAll(filepath.Join(s.dir, dir.Name())); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// Create implements raft.SnapshotStore.
func (s *snapshotStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, cIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(v, index, term, c, cIndex, t)
	return &snapshotSink{SnapshotSink: sink, store: s}, err
}

// A snapshotSink adds meta.sum when the snapshot is finished.
type snapshotSink struct {
	raft.SnapshotSink
	store  *snapshotStore
	closed bool
}

// Close implements io.Closer.
func (s *snapshotSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	if err := s.finish(); err != nil {
		return errors.Join(err, s.remove())
	}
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

// Cancel implements raft.SnapshotSink. Raft's own leaves behind what a full disk did not take whole.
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

// List implements raft.SnapshotStore. Raft passes over snapshots that it cannot read; here they are an error.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	metas, err := s.FileSnapshotStore.List()
	if err != nil {
		return nil, err
	}
	finished := map[string]bool{}
	for _, path := range globIn(s.dir, "*/meta.sum") {
		dir := filepath.Dir(path)
		err := s.verifyMeta(filepath.Base(dir))
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed meanwhile, for a newer one
		}
		if err != nil {
			return nil, fmt.Errorf("snapshot %s: meta.json: %w; %s", dir, err, adviceRejoin)
		}
		finished[filepath.Base(dir)] = true
	}
	return slices.DeleteFunc(metas, func(m *raft.SnapshotMeta) bool { return !finished[m.ID] }), nil
}

// Open implements raft.SnapshotStore. Raft passes over a damaged snapshot, or sends it again for ever, so that ends the
// process.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.FileSnapshotStore.Open(id)
	if err != nil && !errors.Is(err, os.ErrNotExist) { // removed meanwhile, for a newer one
		s.disk.halt(fmt.Errorf("read snapshot %s: %w; %s", filepath.Join(s.dir, id), err, adviceRejoin))
	}
	return meta, r, err
}

// metaChecksum returns what meta.sum has to say of a snapshot.
func (s *snapshotStore) metaChecksum(id string) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, id, "meta.json"))
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, "%08x\n", crc32.Checksum(b, castagnoli)), nil
}

// verifyMeta compares a snapshot's meta.json with its checksum.
func (s *snapshotStore) verifyMeta(id string) error {
	want, err := os.ReadFile(filepath.Join(s.dir, id, "meta.sum"))
	if err != nil {
		return err
	}
	got, err := s.metaChecksum(id)
	if err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return errCorrupt
	}
	return nil
}

// checkStorage refuses files that do not fit together: part of what the node acknowledged was lost then. One case is a
// damaged page of raft.db, by which bbolt goes back one commit without a word.
func (n *raftNode) checkStorage() error {
	snapshots, err := n.snapshots.List()
	if err != nil {
		return err
	}
	first, err := n.logs.FirstIndex()
	if err != nil {
		return err
	}
	last, err := n.logs.LastIndex()
	if err != nil {
		return err
	}
	snapshotEnd := uint64(0)
	if len(snapshots) > 0 {
		snapshotEnd = snapshots[0].Index
	}
	end := max(last, snapshotEnd)
	incomplete := func(format string, args ...any) error {
		return fmt.Errorf("%s: %w: part of the directory was lost; %s", n.disk.dir, fmt.Errorf(format, args...), adviceRejoin)
	}

	if applied := n.store.applied().index; applied > end {
		return incomplete("raft's log and snapshots end at entry %d, but state.db has applied entry %d", end, applied)
	}
	if first > snapshotEnd+1 {
		return incomplete("raft's log begins at entry %d, but the newest snapshot ends at entry %d", first, snapshotEnd)
	}
	if last > 0 {
		// Raft would panic.
		var e raft.Log
		if n.logs.GetLog(first, &e) != nil || n.logs.GetLog(last, &e) != nil {
			return incomplete("raft's log goes from entry %d to %d, and one of these is missing", first, last)
		}
	}

	_, termErr := n.logs.GetUint64([]byte("CurrentTerm"))
	_, voteErr := n.logs.GetUint64([]byte("LastVoteTerm"))
	hasTerm, hasVote := termErr == nil, voteErr == nil
	if end > 0 && !hasTerm {
		return incomplete("raft's term is missing (%w)", termErr)
	}
	if end == 0 && hasTerm && !hasVote {
		// The node was killed when it had just begun a cluster, for which raft writes the term first. It is still
		// empty.
		return n.logs.SetUint64([]byte("CurrentTerm"), 0)
	}
	return nil
}

// snapshotOnLogGrowth takes a snapshot when the log has grown by so many bytes, so that raft can delete the older part of its log.
// Raft itself counts entries only.
func (n *raftNode) snapshotOnLogGrowth() error {
	const enough = 64 << 20
	for sleepContext(n.ctx, time.Second) {
		if size := n.logs.appendedBytes.Load(); size >= enough {
			n.logs.appendedBytes.Add(-size)
			n.raft.Load().Snapshot().Error() // raft logs it
		}
	}
	return nil
}
