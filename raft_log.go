// The file raft.db: raft's log, its term and its vote, each with a checksum.

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// A raftLog is raft's log, term and vote in the file raft.db. bbolt does not check what it reads. So each entry carries
// a checksum in Log.Extensions, which the leader makes, and each value ends with one. Any error ends the process: after
// a failed fsync nobody knows what is on the disk.
type raftLog struct {
	db    *raftboltdb.BoltStore
	path  string
	disk  *disk
	grown atomic.Int64 // bytes appended since watchLog took a snapshot

	applied  func() uint64 // the last entry that is in this node's state
	voteTerm []byte        // the term of the vote that is about to be written
}

func openRaftLog(d *disk, applied func() uint64) (*raftLog, error) {
	l := &raftLog{path: filepath.Join(d.dir, "raft.db"), disk: d, applied: applied}
	err := guarded(l.path, func() (err error) {
		// The file holds the list of its free pages, which makes an append a tenth slower. Without it bbolt looks for
		// them at the start, in a goroutine of its own, and where it meets damage the process ends with a stack trace
		// instead of a line that says what to do.
		l.db, err = raftboltdb.New(raftboltdb.Options{Path: l.path, MsgpackUseNewTimeFormat: true, BoltOptions: &bbolt.Options{
			Timeout: time.Second, FreelistType: bbolt.FreelistMapType, NoStatistics: true, InitialMmapSize: mapSize(1 << 30),
		}})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w; %s", l.path, err, nextStep(err, checkDisk+"; or, "+rejoinEmpty))
	}
	return l, nil
}

// do calls f, which uses the file, and ends the process if that fails. advice says what to do then. That something is
// not there is no failure.
func (l *raftLog) do(what, advice string, f func() error) error {
	defer l.disk.during(what + " " + l.path)()
	err := guarded(l.path, f)
	if err == nil || err == raft.ErrLogNotFound || err == raftboltdb.ErrKeyNotFound {
		return err
	}
	l.disk.halt(fmt.Errorf("%s %s: %w; %s", what, l.path, err, nextStep(err, advice)))
	return err
}

// StoreLogs implements raft.LogStore.
func (l *raftLog) StoreLogs(logs []*raft.Log) error {
	return l.do("append to", checkDisk, func() error {
		start := time.Now()
		if err := l.closeGap(logs[0].Index); err != nil {
			return err
		}
		for _, e := range logs {
			if e.Extensions == nil {
				e.Extensions = entrySum(e)
			} else if !bytes.Equal(e.Extensions, entrySum(e)) {
				return fmt.Errorf("entry %d: %w", e.Index, errCorrupt)
			}
			l.grown.Add(int64(len(e.Data)))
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
	return l.do("read", rejoinEmpty, func() error {
		*e = raft.Log{} // the decoder would write into slices that the cache may share
		err := l.db.GetLog(index, e)
		if err == raft.ErrLogNotFound && l.lacks(index) {
			return fmt.Errorf("entry %d is missing: %w", index, errCorrupt)
		}
		if err != nil {
			return err
		}
		if e.Index != index || !bytes.Equal(e.Extensions, entrySum(e)) {
			return fmt.Errorf("entry %d: %w", index, errCorrupt)
		}
		return nil
	})
}

// lacks reports whether an entry is missing between others. One that is not there because the log was just cut or has
// just grown is not.
func (l *raftLog) lacks(index uint64) bool {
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

// entrySum is the checksum of an entry.
func entrySum(e *raft.Log) []byte {
	b := binary.BigEndian.AppendUint64(nil, e.Index)
	b = binary.BigEndian.AppendUint64(b, e.Term)
	b = binary.BigEndian.AppendUint64(b, uint64(e.AppendedAt.UnixNano()))
	b = append(b, byte(e.Type))
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(b, castagnoli), castagnoli, e.Data))
}

// FirstIndex implements raft.LogStore.
func (l *raftLog) FirstIndex() (index uint64, err error) {
	err = l.do("read", rejoinEmpty, func() (err error) { index, err = l.db.FirstIndex(); return err })
	return index, err
}

// LastIndex implements raft.LogStore.
func (l *raftLog) LastIndex() (index uint64, err error) {
	err = l.do("read", rejoinEmpty, func() (err error) { index, err = l.db.LastIndex(); return err })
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
	if applied := l.applied(); max == last && min <= applied {
		err := fmt.Errorf("this node has committed changes that the cluster lacks: it has applied entry %d, but the leader's log differs from entry %d", applied, min)
		l.disk.halt(fmt.Errorf("%w; %s", err, keepOrRejoin))
		return err
	}
	return l.do("truncate", checkDisk, func() error { return l.db.DeleteRange(min, max) })
}

// watchLog takes a snapshot when the log has grown by so many bytes, so that raft can delete the older part of its log.
// Raft itself counts entries only.
func (n *raftNode) watchLog() error {
	const enough = 64 << 20
	for rest(n.ctx, time.Second) {
		if size := n.logs.grown.Load(); size >= enough {
			n.logs.grown.Add(-size)
			n.raft.Load().Snapshot().Error() // raft logs it
		}
	}
	return nil
}

// Set implements raft.StableStore. Raft writes a vote in two steps: its term, and then for whom it is. A node that is
// killed between them would take an older vote for one in the new term, and repeat it whatever the candidate lacks.
// So the term is written last.
func (l *raftLog) Set(k, v []byte) error {
	switch string(k) {
	case "LastVoteTerm":
		l.voteTerm = v
		return nil
	case "LastVoteCand":
		if err := l.write(k, v); err != nil {
			return err
		}
		return l.write([]byte("LastVoteTerm"), l.voteTerm)
	}
	return l.write(k, v)
}

func (l *raftLog) write(k, v []byte) error {
	return l.do("write term or vote to", checkDisk, func() error { return l.db.Set(k, slices.Concat(v, valueSum(k, v))) })
}

// Get implements raft.StableStore.
func (l *raftLog) Get(k []byte) (v []byte, err error) {
	err = l.do("read", rejoinEmpty, func() error {
		b, err := l.db.Get(k)
		if err != nil {
			return err
		}
		end := max(len(b)-4, 0)
		v = b[:end]
		if !bytes.Equal(b[end:], valueSum(k, v)) {
			return fmt.Errorf("%s: %w", k, errCorrupt)
		}
		return nil
	})
	return v, err
}

// valueSum is the checksum of a value.
func valueSum(k, v []byte) []byte {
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
