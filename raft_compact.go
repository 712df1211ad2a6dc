// This file bounds the disk space of Raft's files. Raft's own limits count entries, not bytes, and
// bbolt never shrinks a file. Every second, each node takes whichever of these steps are due:
//
//  1. It takes a snapshot, once the log has grown enough.
//  2. It deletes the older snapshot.
//  3. It trims the log, which deletes most of the entries that the snapshot covers.
//  4. It rewrites raft.db without its free pages.
//
// A crash at any point leaves a durable snapshot and every entry after it.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// Only tests change these sizes.
var (
	// snapshotBytes is how much the log may grow between snapshots.
	snapshotBytes uint64 = 64 << 20

	// trailingBytes is how much of the log is kept although a snapshot covers it. It exceeds
	// maxAppendBytes, so that a follower still has the predecessor of a request that is sent twice.
	trailingBytes = 2 * maxAppendBytes

	// minReclaimedBytes is the least free space in raft.db that is worth a rewrite. Its list of pages
	// adds 32 KB to every append.
	minReclaimedBytes uint64 = 16 << 20
)

const (
	// Appends wait for a rewrite, so it is limited to a small log, and ends well before the watchdog
	// would stop the node. The size includes the 16 MiB by which bbolt extends a file in advance.
	maxRewriteBytes = 64 << 20
	rewriteTimeout  = 2 * time.Second

	// trailingEntries takes the place of trailingBytes if the entries are small. maxTrailingEntries is
	// Raft's own limit, which also applies to what the leader keeps for a member that is behind.
	trailingEntries    = 1024
	maxTrailingEntries = 64 * trailingEntries

	// minUrgentBytes is worth a snapshot or a rewrite while the log blocks writes.
	minUrgentBytes = 2 << 20

	// memberGrace is how long a member counts as reachable after its last status. A link that is busy
	// with a snapshot can drop a poll.
	memberGrace = 10 * time.Second
)

// A compactor holds the state of compactLoop.
type compactor struct {
	node *raftNode

	isOversized bool   // the snapshot has pages that store.compact has since freed
	keptID      string // the snapshot whose predecessors have been deleted
	trimmedAt   uint64 // the index that was last passed to raftLog.trim

	members map[string]nodeStatus // the last status of each, from while this node was the leader
}

// compactLoop runs until the node stops, or loses its log.
func (n *raftNode) compactLoop() error {
	c := newCompactor(n)
	steps := []struct {
		run        func() error
		retryDelay time.Duration
	}{
		{c.snapshot, 10 * time.Second},
		{c.deleteOldSnapshots, time.Minute},
		{c.trim, time.Minute},
		{c.shrink, time.Minute},
	}
	retryAt := make([]time.Time, len(steps))
	for sleepContext(n.ctx, time.Second) {
		for i, step := range steps {
			if n.logs.checkFile() != nil {
				return nil // the directory may hold other files now
			}
			if time.Now().Before(retryAt[i]) {
				continue
			}
			err := step.run()
			if n.ctx.Err() != nil { // which abandons a snapshot
				return nil
			}
			if err != nil {
				n.log.Warn("cannot reclaim disk space", "error", err)
				retryAt[i] = time.Now().Add(step.retryDelay)
			}
		}
	}
	return nil
}

func newCompactor(n *raftNode) *compactor {
	snapshotSize := totalFileSize(filepath.Join(n.snapshots.dir, n.snapshots.lastDurable().ID, "state.bin"))
	return &compactor{node: n, isOversized: snapshotSize > totalFileSize(n.store.path()), members: map[string]nodeStatus{}}
}

// isSpaceLow reports whether the log could block writes before the next regular snapshot.
func (c *compactor) isSpaceLow() bool {
	d := c.node.disk
	return d.free.Load() < d.requiredFree()+snapshotBytes
}

// logBlocksWrites reports whether the node refuses writes for lack of the space that raft.db takes.
func (c *compactor) logBlocksWrites() bool {
	d := c.node.disk
	return !d.hasSpace(true) && d.free.Load()+d.raftSize.Load() >= d.requiredFree()
}

// snapshotThreshold returns the growth of the log at which a snapshot is due.
func (c *compactor) snapshotThreshold() uint64 {
	switch {
	case c.isOversized:
		return 0
	case c.logBlocksWrites(): // it will grow no further
		return minUrgentBytes
	case c.isSpaceLow(): // as soon as the snapshot saves space
		return min(snapshotBytes, max(minReclaimedBytes, c.node.disk.stateSize.Load()))
	}
	return snapshotBytes
}

// snapshot takes a snapshot if one is due.
func (c *compactor) snapshot() error {
	n := c.node
	growth := n.logs.appendedBytes.Load()
	if uint64(growth) < c.snapshotThreshold() {
		return nil
	}

	r := n.raft.Load()
	applied := n.store.applied().index
	hasReplayed := r.AppliedIndex() >= applied
	hasNewEntries := applied > n.snapshots.lastDurable().Index
	if !hasReplayed || !hasNewEntries {
		return nil
	}
	if err := r.Snapshot().Error(); err != nil {
		return err
	}
	n.logs.appendedBytes.Add(-growth)
	c.isOversized = false
	return nil
}

// deleteOldSnapshots keeps only the newest snapshot. A sole voter cannot get the data from a peer if
// that one is damaged, so it keeps the older one too while it has the space.
func (c *compactor) deleteOldSnapshots() error {
	snapshots := c.node.snapshots
	keep := snapshots.lastDurable().ID
	isLastResort := c.node.members.isSoleVoter() && !c.isSpaceLow()
	if keep == c.keptID || isLastResort {
		return nil
	}
	newestFirst, err := snapshots.List()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(newestFirst, func(m *raft.SnapshotMeta) bool { return m.ID == keep })
	if i < 0 {
		return nil // a newer one has replaced it
	}
	for _, old := range newestFirst[i+1:] {
		if err := os.RemoveAll(filepath.Join(snapshots.dir, old.ID)); err != nil {
			return err
		}
	}
	c.keptID = keep
	return nil
}

// trim deletes the entries that the snapshot covers. Unless space is low, it spares those that a
// member still needs, which could otherwise be behind the log again after each snapshot it receives.
func (c *compactor) trim() error {
	index := c.node.snapshots.lastDurable().Index
	if !c.isSpaceLow() {
		index = min(index, c.slowestMember())
	}
	if index <= c.trimmedAt {
		return nil
	}
	if err := c.node.logs.trim(index); err != nil {
		return err
	}
	c.trimmedAt = index
	return nil
}

// slowestMember returns the lowest applied index among the members to which this node replicates, and
// which are reachable and accept entries. Without any, it returns anyIndex.
func (c *compactor) slowestMember() uint64 {
	n := c.node
	if !n.isLeaderInTerm(n.term()) {
		return anyIndex
	}
	statuses := n.members.lastStatuses()
	if statuses == nil {
		return 0 // a new leader has yet to poll them
	}
	maps.Copy(c.members, statuses)
	delete(c.members, n.id)
	slowest := anyIndex
	for _, status := range c.members {
		isReachable := wallClock().Sub(status.receivedAt) < memberGrace
		if isReachable && !status.Stuck {
			slowest = min(slowest, status.Applied)
		}
	}
	return slowest
}

// anyIndex is above the index of every entry.
const anyIndex = ^uint64(0)

// trim deletes the entries up to index, which a durable snapshot must cover, except for the last
// trailingBytes or trailingEntries and their predecessor. Only the goroutine that rewrites may call it.
func (l *raftLog) trim(index uint64) error {
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	index = min(index, last)
	first := index // the first entry to keep
	var e raft.Log
	for kept := 0; ; first-- {
		// Damage here may never matter, so it must not stop the node. Nor may it become the first entry.
		err := recoverTx(l.path, func() error { return l.readEntry(first, &e) })
		if err == raft.ErrLogNotFound {
			return nil // the log is short enough
		}
		if err != nil {
			return err
		}
		if kept >= trailingBytes || index-first == trailingEntries {
			break
		}
		kept += len(e.Data)
	}
	err = l.mustDo("truncate", adviceCheckDisk, func() error { return l.db.DeleteRange(0, first-1) })
	if err == nil {
		l.disk.log.Info("Raft log trimmed", "first", first)
	}
	return err
}

// shrink rewrites raft.db if much of it is free, and the rest is small.
func (c *compactor) shrink() error {
	if isWindows { // it cannot replace an open file
		return nil
	}
	minFree := minReclaimedBytes
	if c.logBlocksWrites() {
		minFree = minUrgentBytes
	}
	l := c.node.logs
	size := totalFileSize(l.path)
	free := min(uint64(l.db.Stats().FreeAlloc), size)
	used := size - free
	if free < minFree || used > maxRewriteBytes {
		return nil
	}
	l.disk.refreshUsage()
	release, err := l.disk.reserve(l.path, used)
	if err != nil {
		return err
	}
	defer release()
	return l.rewrite(l.copyTo, time.After(rewriteTimeout))
}

// rewrite replaces raft.db with the file that copyTo writes. Raft waits meanwhile, so both files have
// the same entries, term and vote, and either may survive a crash. If the copy fails or times out,
// the old file stays in use. Only one goroutine may call rewrite.
func (l *raftLog) rewrite(copyTo func(path string) (logFile, error), timeout <-chan time.Time) error {
	l.mu.Lock()
	resumeRaft := sync.OnceFunc(l.mu.Unlock)
	defer resumeRaft()
	if err := l.checkFileLocked(); err != nil {
		return err
	}

	path := l.path + restoreSuffix
	defer os.Remove(path)
	var next logFile
	copied := make(chan error)
	go func() {
		var err error
		next, err = copyTo(path)
		copied <- err
	}()

	select {
	case err := <-copied:
		if err != nil {
			return fmt.Errorf("copy %s: %w", l.path, err)
		}
	case <-timeout:
		resumeRaft()
		if err := <-copied; err == nil {
			next.db.Close()
		}
		return fmt.Errorf("copying %s took over %v; the disk is slow", l.path, rewriteTimeout)
	}

	unused, err := l.switchTo(next, path)
	resumeRaft() // freeing the blocks of a large file can be slow
	return errors.Join(err, unused.db.Close())
}

// switchTo makes next, which is at path, raft.db. It returns the file that is not in use afterwards.
// The caller holds mu.
func (l *raftLog) switchTo(next logFile, path string) (unused logFile, _ error) {
	defer l.disk.trackOp("replace " + l.path)()
	if err := l.checkFileLocked(); err != nil { // again, because the copy took time
		return next, err
	}
	if err := os.Rename(path, l.path); err != nil {
		return next, err
	}
	old := l.logFile
	l.logFile = next

	// A power failure could otherwise bring back the old file, without the appends that follow.
	err := syncRename(l.path)
	if err != nil && l.checkFileLocked() == nil {
		l.disk.halt(fmt.Errorf("replace %s: %w; %s", l.path, err, adviceCheckDisk))
	}
	return old, err
}

// recoverRewrite cleans up after a process that was killed in rewrite, before or after the rename.
func (l *raftLog) recoverRewrite() error {
	if err := os.RemoveAll(l.path + restoreSuffix); err != nil {
		return err
	}
	return syncRename(l.path)
}

// stableKeys are the keys of all values that Raft stores besides its entries. raft-boltdb cannot list
// them.
var stableKeys = []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand"}

// copyTo writes the term, the vote and the entries to a new, durable file, and opens that.
func (l *raftLog) copyTo(path string) (logFile, error) {
	if err := os.RemoveAll(path); err != nil {
		return logFile{}, err
	}
	opts := &bbolt.Options{NoSync: true, NoGrowSync: true}
	dst, err := raftboltdb.New(raftboltdb.Options{Path: path, MsgpackUseNewTimeFormat: true, BoltOptions: opts, NoSync: true})
	if err != nil {
		return logFile{}, err
	}
	err = recoverTx(l.path, func() error { return errors.Join(l.copyValues(dst), l.copyEntries(dst)) })
	if err == nil {
		err = dst.Sync()
	}
	if err := cmp.Or(err, dst.Close()); err != nil {
		return logFile{}, err
	}
	return openLogFile(path)
}

func (l *raftLog) copyValues(dst *raftboltdb.BoltStore) error {
	for _, key := range stableKeys {
		value, err := l.db.Get([]byte(key))
		if err == raftboltdb.ErrKeyNotFound {
			continue
		}
		if err != nil {
			return err
		}
		if err := dst.Set([]byte(key), value); err != nil {
			return err
		}
	}
	return nil
}

// copyEntries uses one transaction, because a second would leave free pages again.
func (l *raftLog) copyEntries(dst *raftboltdb.BoltStore) error {
	first, err := l.db.FirstIndex()
	if err != nil {
		return err
	}
	last, err := l.db.LastIndex()
	if err != nil || last == 0 {
		return err
	}
	var entries []*raft.Log
	for index := first; index <= last; index++ {
		e := new(raft.Log)
		if err := l.readEntry(index, e); err != nil {
			return err
		}
		entries = append(entries, e)
	}
	return dst.StoreLogs(entries)
}
