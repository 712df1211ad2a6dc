// Tests of the bounds on Raft's files. The fault tests also kill nodes during a rewrite.

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// shrinkLogLimits makes this process compact its log after a few hundred small writes.
func shrinkLogLimits() {
	const factor = 1024
	maxAppendBytes /= factor
	trailingBytes /= factor
	snapshotBytes /= factor
	minReclaimedBytes /= factor
}

// useSmallLog makes the nodes call shrinkLogLimits when they start.
func (c *cluster) useSmallLog() {
	for _, n := range c.nodes {
		n.env = append(n.env, "TEST_SMALL_LOG=1")
	}
}

// newNodeWithFiles returns a node whose log has the given number of entries of 1 MiB.
func newNodeWithFiles(t *testing.T, entries uint64) *raftNode {
	t.Helper()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	openFiles(t, n)
	n.logs.SetUint64([]byte("CurrentTerm"), 1)
	var logs []*raft.Log
	data := make([]byte, 1<<20)
	for i := range entries {
		logs = append(logs, &raft.Log{Index: i + 1, Term: 1, Data: data})
	}
	n.logs.StoreLogs(logs)
	return n
}

// openFiles opens the node's log and snapshots, after closing any open log.
func openFiles(t *testing.T, n *raftNode) {
	t.Helper()
	if n.logs.db != nil {
		n.logs.db.Close()
	}
	files, err := openRaftFiles(n.disk, n.log)
	if err != nil {
		t.Fatal(err)
	}
	n.logs, n.snapshots = files.logs, files.snapshots
	t.Cleanup(func() { files.logs.db.Close() })
}

func storeSnapshot(t *testing.T, n *raftNode, index uint64) {
	t.Helper()
	sink, err := n.snapshots.Create(1, index, 1, raft.Configuration{}, 1, nil)
	if err == nil {
		err = sink.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
}

func wantLogRange(t *testing.T, l *raftLog, first, last uint64) {
	t.Helper()
	for index := range last + 2 {
		isWanted := first <= index && index <= last
		if err := l.GetLog(index, new(raft.Log)); (err == nil) != isWanted {
			t.Fatalf("entry %d: got %v, want entries %d to %d", index, err, first, last)
		}
	}
}

// TestShrinkLog checks that raft.db shrinks during appends, and what a restart then finds.
func TestShrinkLog(t *testing.T) {
	t.Parallel()
	n := newNodeWithFiles(t, 40)
	l := n.logs
	l.SetUint64([]byte("LastVoteTerm"), 1)
	l.Set([]byte("LastVoteCand"), []byte("a"))
	storeSnapshot(t, n, 38)
	if err := l.trim(38); err != nil {
		t.Fatal(err)
	}
	n.disk.reserved.Store(1 << 60)
	if newCompactor(n).shrink() == nil {
		t.Error("the copy used space that another one has reserved")
	}

	rewritten := make(chan error)
	go func() { rewritten <- l.rewrite(l.copyTo, nil) }()
	for index := uint64(41); index <= 80; index++ {
		l.StoreLog(&raft.Log{Index: index, Term: 1, Data: []byte("x")})
		l.SetUint64([]byte("CurrentTerm"), index)
	}
	if err := errors.Join(<-rewritten, l.checkFile()); err != nil || totalFileSize(l.path) > 36<<20 {
		t.Errorf("got %v and %d bytes, want a smaller file", err, totalFileSize(l.path))
	}

	writeFile(t, l.path+restoreSuffix, "left by a crash")
	openFiles(t, n)
	wantLogRange(t, n.logs, 30, 80)
	term, _ := n.logs.GetUint64([]byte("CurrentTerm"))
	voteTerm, _ := n.logs.GetUint64([]byte("LastVoteTerm"))
	vote, _ := n.logs.Get([]byte("LastVoteCand"))
	if got := fmt.Sprintf("%d %d %s", term, voteTerm, vote); got != "80 1 a" {
		t.Errorf("got the term and vote %s, want 80 1 a", got)
	}
	if got := n.logs.appendedBytes.Load(); got != 2<<20+40 {
		t.Errorf("got a growth of %d bytes, want that of the entries after the snapshot", got)
	}
	if fileExists(l.path + restoreSuffix) {
		t.Error("the unfinished copy is still there")
	}
}

// TestLargeLogIsNotRewritten checks that Raft never waits for a long copy.
func TestLargeLogIsNotRewritten(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	n := newNodeWithFiles(t, 90)
	l := n.logs
	before := l.identity
	if err := errors.Join(l.trim(30), newCompactor(n).shrink()); err != nil || isReplaced(l.path, before) {
		t.Errorf("got %v or a new file, want neither", err)
	}
}

// TestAbandonedRewrite checks that the old file stays in use if the copy fails or is slow.
func TestAbandonedRewrite(t *testing.T) {
	t.Parallel()
	n := newNodeWithFiles(t, 1)
	l := n.logs
	timeout := make(chan time.Time)
	failing := func(path string) (logFile, error) {
		return logFile{}, errors.Join(errnoDiskFull, os.WriteFile(path, nil, 0o600))
	}
	slow := func(path string) (logFile, error) {
		outdated, err := l.copyTo(path)
		close(timeout)
		l.StoreLog(&raft.Log{Index: 2, Term: 1}) // must not wait for this function
		return outdated, err
	}
	for i, copyTo := range []func(string) (logFile, error){failing, slow} {
		if err := l.rewrite(copyTo, timeout); err == nil || fileExists(l.path+restoreSuffix) {
			t.Errorf("copy %d: got %v, want an error and no copy", i, err)
		}
	}
	l.StoreLog(&raft.Log{Index: 3, Term: 1})
	openFiles(t, n)
	wantLogRange(t, n.logs, 1, 3)
}

// TestRewriteOfReplacedLog checks that a rewrite neither adopts nor overwrites another raft.db.
func TestRewriteOfReplacedLog(t *testing.T) {
	t.Parallel()
	for _, duringCopy := range []bool{false, true} {
		l := newNodeWithFiles(t, 1).logs
		replace := func() { writeFileSync(l.path, []byte("another")) }
		if !duringCopy {
			replace()
		}
		err := l.rewrite(func(path string) (logFile, error) {
			if !duringCopy {
				t.Error("a copy was started")
			}
			replace()
			return l.copyTo(path)
		}, nil)
		if !errors.Is(err, errLogLost) || text(t, l.path) != "another" {
			t.Errorf("during the copy %t: got %v, want errLogLost and the other file", duringCopy, err)
		}
		wantLogRange(t, l, 1, 1)
	}
}

// TestTrimWaitsForMembers checks for which members a leader keeps entries.
func TestTrimWaitsForMembers(t *testing.T) {
	t.Parallel()
	n := newNodeWithFiles(t, 16)
	startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "b")
	<-n.raft.Load().LeaderCh()
	n.disk.free.Store(1 << 40)
	storeSnapshot(t, n, 16)
	c := newCompactor(n)
	wantFirst := func(first uint64, statuses map[string]nodeStatus) {
		t.Helper()
		n.members.peerStatuses.Store(&statuses)
		if err := c.trim(); err != nil {
			t.Fatal(err)
		}
		wantLogRange(t, n.logs, first, 16)
	}
	recently := time.Now().Add(time.Hour) // however slow the machine is
	wantFirst(1, nil)
	wantFirst(1, map[string]nodeStatus{"behind": {Applied: 2, receivedAt: recently}})
	wantFirst(1, map[string]nodeStatus{}) // it has missed a poll
	wantFirst(4, map[string]nodeStatus{
		"behind": {Applied: 12, receivedAt: recently},
		"full":   {Applied: 2, receivedAt: recently, Stuck: true},
		"dead":   {Applied: 2, receivedAt: time.Now().Add(-memberGrace)},
	})
	n.disk.free.Store(n.disk.requiredFree())
	wantFirst(8, map[string]nodeStatus{})
}

// TestTrimSmallEntries checks that trim limits their number, and that Raft leaves that to it.
func TestTrimSmallEntries(t *testing.T) {
	t.Parallel()
	const last = 3 * trailingEntries
	n := newNodeWithFiles(t, 1)
	var logs []*raft.Log
	for index := uint64(2); index <= last; index++ {
		logs = append(logs, &raft.Log{Index: index, Term: 1})
	}
	if err := errors.Join(n.logs.StoreLogs(logs), n.logs.trim(last)); err != nil {
		t.Fatal(err)
	}
	wantLogRange(t, n.logs, last-trailingEntries, last)
	if conf, _ := n.raftConfig(); conf.TrailingLogs < conf.SnapshotThreshold {
		t.Errorf("Raft keeps only %d entries, too few for a member that has just received a snapshot", conf.TrailingLogs)
	}
}

// TestOlderSnapshot checks that only a sole voter with enough space keeps it.
func TestOlderSnapshot(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		voters []raft.ServerID
		free   uint64
		want   int
	}{{[]raft.ServerID{"b"}, 1 << 40, 2}, {[]raft.ServerID{"b"}, 1 << 20, 1}, {[]raft.ServerID{"a", "b"}, 1 << 40, 1}} {
		n := newNodeWithFiles(t, 2)
		startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, test.voters...)
		n.disk.free.Store(test.free)
		storeSnapshot(t, n, 2)
		storeSnapshot(t, n, 1) // the node's own may finish after the leader's
		if err := newCompactor(n).deleteOldSnapshots(); err != nil {
			t.Fatal(err)
		}
		if kept, _ := n.snapshots.List(); len(kept) != test.want || kept[0].Index != 2 {
			t.Errorf("%+v: got %+v", test, kept)
		}
	}
}

// TestNoSnapshotDuringReplay checks that a snapshot never holds more than the index that Raft gives it.
func TestNoSnapshotDuringReplay(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	logs := ts.logEntries(setCommand("app", "k", "1"), setCommand("app", "k", "2"))
	f := newFSM(t, ts.st, func(err error) { t.Error(err) })
	f.ApplyBatch(logs)
	for i := range logs {
		f.ApplyBatch(logs[i : i+1])
		snapshot, err := f.Snapshot()
		if err == nil {
			snapshot.Release()
		}
		if isLast := i == len(logs)-1; (err == nil) != isLast {
			t.Errorf("after entry %d: got %v", i, err)
		}
	}
}

// TestCompaction runs all steps in a cluster. A follower that has missed them catches up, and every node
// can rebuild its state from what remains.
func TestCompaction(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, stableLeader)
	c.useSmallLog()
	c.start()
	leader, followers := c.roles()
	absent := followers[0]
	absent.stop()

	path := filepath.Join(followers[1].data, "raft.db")
	original, err := os.Open(path) // keeps its inode from being reused
	if err != nil {
		t.Fatal(err)
	}
	defer original.Close()
	before, _ := original.Stat()
	eventually(t, waitTimeout, func() error {
		leader.put(t, "app", "k", time.Now().String()+strings.Repeat("x", 10_000))
		taken := strings.Count(followers[1].logOutput(), "snapshot written")
		kept := len(globIn(followers[1].data, "snapshots/*"))
		if taken < 2 || kept != 1 {
			return fmt.Errorf("%d of %d snapshots are kept", kept, taken)
		}
		if !isReplaced(path, before) {
			return errors.New("raft.db has not been rewritten")
		}
		return nil
	})
	want := leader.put(t, "app", "k", "last")

	for _, n := range c.nodes {
		n.kill()
		os.Remove(filepath.Join(n.data, "state.db"))
	}
	c.start()
	c.converge()
	if got := absent.get(t, "app", "k"); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
