// This file holds the daily backup. Every node keeps one in its own directory, so that an ordinary
// backup of the machine's files has a consistent copy. That needs no credential and no scheduler. The
// node renews the file soon after a change (see backupPause), and daily without one.
//
// The file is the only state: its modification time is the schedule, and its revision shows which
// changes it predates. So a restart neither delays nor repeats a backup.

package main

import (
	"bufio"
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"
)

const (
	backupInterval = 24 * time.Hour

	// backupBytesPerMinute bounds what the copies of a changing store cost. A small one is copied a minute
	// after the last time, so that the file seldom lacks a first import or a revocation.
	backupBytesPerMinute = 1 << 20

	// backupGrace is how late a backup may be before the node warns. deploy/alerts.yml and the cron
	// line in the manual allow the same.
	backupGrace = 2 * time.Hour

	backupPollInterval = 2 * time.Second

	// backupBytesPerSecond is a low estimate of how fast a node copies its store.
	backupBytesPerSecond = 40 << 20
)

// A dailyBackup keeps the dailyBackupFile of a node current.
type dailyBackup struct {
	node   *raftNode
	status atomic.Pointer[backupStatus]   // nil before the first poll
	orphan atomic.Pointer[orphanedBackup] // see findOrphan

	// Only run uses these.
	scannedFrom  uint64    // the file's revision at the latest poll
	cleanThrough uint64    // no revision after that, up to this one, has removed a value
	retryAt      time.Time // of the next attempt
	failures     int       // in a row
	aheadAt      time.Time // the time of the latest file that had a higher revision than the store
}

// A backupStatus describes the daily backup as of the latest poll.
type backupStatus struct {
	writtenAt time.Time // zero if the file is missing or damaged
	dueSince  time.Time // when this process found the next one due, or zero
	isExposed bool      // the file may hold a value that has since been removed
	isAhead   bool      // the file has a higher revision than the store
	failure   error     // of the latest attempt since dueSince
}

func (b *dailyBackup) path() string { return filepath.Join(b.node.disk.dir, dailyBackupFile) }

// run replaces the file whenever that is due, until the node stops.
func (b *dailyBackup) run() error {
	n := b.node
	for pause := time.Duration(0); sleepContext(n.ctx, pause); pause = backupPollInterval {
		status := b.poll()
		b.status.Store(&status)
		isCurrent := !n.readIndex.isTooStale() && !n.members.removed.Load() && !n.disk.logLost.Load()
		isTurn := time.Since(status.dueSince) >= b.stagger() && time.Now().After(b.retryAt)
		if status.dueSince.IsZero() || !isCurrent || !isTurn {
			continue
		}

		start := time.Now()
		n.log.Info("writing the daily backup")
		revision, err := b.write()
		if n.ctx.Err() != nil {
			break
		}
		b.finishAttempt(status, err, time.Since(start))
		if err == nil {
			n.log.Info("daily backup written", "revision", revision, "took", time.Since(start))
		}
	}
	return nil
}

// finishAttempt publishes the outcome of an attempt, and decides when the next may start.
func (b *dailyBackup) finishAttempt(status backupStatus, err error, took time.Duration) {
	pause := 4 * took // a series of redactions must leave most of the time to requests
	if err == nil {
		b.failures = 0
		b.status.Store(&backupStatus{writtenAt: time.Now()})
	} else {
		b.node.log.Warn("cannot write the daily backup", "error", err)
		pause = max(pause, min(backupPollInterval<<min(b.failures, 10), 10*time.Minute))
		b.failures++
		status.failure = err
		b.status.Store(&status)
	}
	b.retryAt = time.Now().Add(pause)
}

// stagger returns how long this node lets a due backup wait, so that the members take turns. A
// write needs only a quorum, so it then never waits for a disk that is busy with a backup.
func (b *dailyBackup) stagger() time.Duration {
	turn := max(slices.Index(memberIDs(b.node.members.all()), b.node.id), 0)
	copyTime := time.Duration(b.node.disk.stateSize.Load()/(backupBytesPerSecond/1000)) * time.Millisecond
	return min(time.Duration(turn)*copyTime, backupGrace/4)
}

// poll returns the current status.
func (b *dailyBackup) poll() (status backupStatus) {
	saved, writtenAt, _ := b.inspect() // a file that cannot be read is due, and write reports the error
	current := b.node.store.applied().Revision
	if !writtenAt.IsZero() {
		status = backupStatus{writtenAt: writtenAt, isExposed: b.hasRemovalAfter(saved), isAhead: b.isAhead(saved, writtenAt)}
	}
	age := time.Since(writtenAt)
	isOld := age >= backupInterval || age < -time.Minute // a time in the future is from a wrong clock
	isBehind := saved < current && age >= backupPause(b.node.disk.stateSize.Load())
	needsRenewal := current > 0 && (isOld || isBehind || status.isExposed)
	if !needsRenewal && !status.isAhead { // write refuses a file that is ahead, and the node then warns
		return status
	}
	status.dueSince = time.Now()
	if last := b.status.Load(); last != nil && !last.dueSince.IsZero() {
		status.dueSince, status.failure = last.dueSince, last.failure
	}
	return status
}

// isAhead reports whether the file has had a higher revision than the store. If that happened on
// the leader, the file is then from another history, even once the store has passed its revision.
func (b *dailyBackup) isAhead(saved uint64, writtenAt time.Time) bool {
	isLeader := b.node.isLeader() // first, because a leader has applied every earlier change
	isAhead := saved > b.node.store.applied().Revision
	if isAhead && isLeader {
		b.aheadAt = writtenAt
	}
	return isAhead || !writtenAt.IsZero() && writtenAt.Equal(b.aheadAt)
}

// backupPause returns how old the file must be before a change to a store of the given size makes it due.
func backupPause(size uint64) time.Duration {
	return min(time.Duration(max(size/backupBytesPerMinute, 1))*time.Minute, backupInterval)
}

// hasRemovalAfter reports whether the audit log may have a redaction after the file's revision. It reads
// each event once.
func (b *dailyBackup) hasRemovalAfter(saved uint64) (found bool) {
	if saved != b.scannedFrom {
		b.scannedFrom, b.cleanThrough = saved, saved
	}
	for more := true; more && !found && b.node.ctx.Err() == nil; {
		err := b.node.store.view(func(v *view) error {
			b.cleanThrough, found, more = v.nextRemoval(b.cleanThrough)
			return nil
		})
		found = found || err != nil
	}
	return found
}

// nextRemoval looks for an event after a revision that removes values, or for a gap that may have held
// one. It returns the revision through which there is none, and whether it has left any unread.
func (v *view) nextRemoval(after uint64) (cleanThrough uint64, found, more bool) {
	state := v.appliedState()
	if v.dataFormat() < ops[opRedact].format || after >= state.Revision {
		return max(after, state.Revision), false, false
	}
	if after < state.Trimmed.Rev {
		return after, true, false
	}
	var budget scanBudget
	for e := range v.eventsAfter(revisionEnd(after)) {
		hasBudget := budget.take(e)
		if e.removesValues() {
			return after, true, false
		}
		if !hasBudget { // the events of one revision that follow the first remove nothing
			return e.id.Rev, false, true
		}
	}
	return state.Revision, false, false
}

// removesValues reports whether e is a redaction, or the rejection of a proposal. That is all a
// redaction leaves if only a proposal held the value.
func (e *eventRecord) removesValues() bool {
	action := e.field("action")
	if action != actionProposalClose {
		return action == actionRedact
	}
	var summary proposalSummary
	value := e.event().NewValue
	return value == nil || json.Unmarshal([]byte(*value), &summary) != nil || summary.Outcome != outcomeApproved
}

// inspect returns the revision and the time of the file. Both are zero if that is missing, truncated or
// not a backup.
func (b *dailyBackup) inspect() (revision uint64, writtenAt time.Time, _ error) {
	info, err := os.Stat(b.path())
	if errors.Is(err, fs.ErrNotExist) || err == nil && !info.Mode().IsRegular() {
		return 0, time.Time{}, nil
	}
	if err != nil {
		return 0, time.Time{}, err
	}
	f, err := os.Open(b.path())
	if err != nil {
		return 0, time.Time{}, err
	}
	defer f.Close()
	h, err := readBackupHeader(bufio.NewReader(f))
	if _, isReadError := errors.AsType[*fs.PathError](err); isReadError {
		return 0, time.Time{}, err
	}
	if err != nil || info.Size() != int64(len(h.line()))+h.size {
		return 0, time.Time{}, nil
	}
	return h.revision, info.ModTime(), nil
}

// An orphanedBackup is the daily backup in a directory without Raft state, as after a file backup has
// put it back. It shows that the node had data, even if it is damaged.
type orphanedBackup struct {
	Path     string `json:"path"`     // absolute
	Revision uint64 `json:"revision"` // 0 if the file is damaged or unreadable
}

// findOrphan describes the file of a node that has no Raft state, or returns nil. It remembers a file
// until the process exits, so that no cluster forms while a user replaces it with another copy.
func (b *dailyBackup) findOrphan() *orphanedBackup {
	if _, err := os.Lstat(b.path()); !errors.Is(err, fs.ErrNotExist) {
		revision, _, _ := b.inspect()
		b.orphan.Store(&orphanedBackup{absPath(b.path()), revision})
	}
	return b.orphan.Load()
}

// write replaces the file, and returns the new one's revision.
func (b *dailyBackup) write() (revision uint64, _ error) {
	n := b.node
	saved, writtenAt, err := b.inspect()
	if err != nil {
		return 0, err
	}
	if b.isAhead(saved, writtenAt) {
		return 0, fmt.Errorf("%s has revision %d, which this node had not reached, so it may have lost its data; "+
			"to use the file, stop the node, move its directory aside and run -restore; otherwise move the file away", b.path(), saved)
	}

	removeAbandoned(b.path()) // what a killed process has staged takes space too
	n.disk.refreshUsage()
	release, err := n.disk.reserveSpare(2 * n.disk.stateSize.Load()) // the spool and the new file
	if err != nil {
		return 0, err
	}
	defer release()
	interrupt := func() error {
		if !n.disk.hasSpace(true) {
			return errors.New("the disk is nearly full; free some space")
		}
		return n.ctx.Err()
	}

	state, h, err := n.store.copyState(interrupt)
	if err != nil {
		return 0, err
	}
	defer state.Close()
	return h.revision, fileOptions{private: true}.replace(b.path(), func(f *os.File) error {
		_, err := io.WriteString(f, h.line())
		// One large sync would hold up those of the Raft log.
		for err == nil {
			if _, err = io.CopyN(f, state, maxUnsyncedBytes/4); err == nil {
				err = cmp.Or(f.Sync(), interrupt())
			}
		}
		if err != io.EOF {
			return err
		}
		return os.Chtimes(f.Name(), time.Time{}, time.Now()) // a file server has a clock of its own
	})
}

// writtenAt returns the time of the file, or the zero time.
func (b *dailyBackup) writtenAt() time.Time {
	if status := b.status.Load(); status != nil {
		return status.writtenAt
	}
	return time.Time{}
}

// unixTime is writtenAt for a gauge, which is NaN without a file.
func (b *dailyBackup) unixTime() float64 {
	if b.writtenAt().IsZero() {
		return math.NaN()
	}
	return float64(b.writtenAt().Unix())
}

// warnings reports a backup that is overdue at now, or ahead of the store, with the reason. A node that
// has just started has no reason yet, however old its file is.
func (s *backupStatus) warnings(now time.Time) []string {
	if s == nil || s.dueSince.IsZero() {
		return nil
	}
	reason := s.failure
	if reason == nil && now.Sub(s.dueSince) >= backupGrace {
		reason = errors.New("the node has not been current, or its copy has not finished")
	}
	switch {
	case reason == nil:
		return nil
	case now.Sub(s.writtenAt).Abs() > backupInterval+backupGrace:
		return []string{"has no daily backup from the last 26 hours: " + reason.Error()}
	case s.isExposed:
		return []string{"its daily backup may still hold a redacted value: " + reason.Error()}
	case s.isAhead && s.failure != nil:
		return []string{reason.Error()}
	}
	return nil
}
