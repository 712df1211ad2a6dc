// Tests of the read index, which makes reads linearizable.

package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// A pausableFSM applies nothing while it is locked.
type pausableFSM struct {
	fsm
	sync.Mutex
}

func (f *pausableFSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

func (f *pausableFSM) ApplyBatch(logs []*raft.Log) []any {
	f.Lock()
	defer f.Unlock()
	return f.fsm.ApplyBatch(logs)
}

// TestReadIndexWaitsForApply checks that a leader serves a linearizable read only after applying
// everything that is committed, because followers may already have served it. The read costs no log
// entry. A leader that may not have applied its predecessors' writes serves none at all.
func TestReadIndexWaitsForApply(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	f := &pausableFSM{fsm: fsm{store: n.store, disk: n.disk, log: n.log}}
	startInmemRaft(t, n, f, "b")
	r := n.raft.Load()
	eventually(t, waitTimeout, func() error {
		if r.State() != raft.Leader {
			return errors.New("no leader yet")
		}
		return nil
	})
	apply := func(cmd *command) raft.ApplyFuture {
		cmd.Deadline = time.Now().Add(waitTimeout).UnixNano()
		data, err := encodeCommands([]*command{cmd})
		if err != nil {
			t.Fatal(err)
		}
		return r.Apply(data, 0)
	}
	if err := apply(&command{Op: "begin"}).Error(); err != nil {
		t.Fatal(err)
	}
	if _, err := n.readIndex.linearizableRevision(t.Context(), noBarrier); !errors.Is(err, errNotCurrentLeader) {
		t.Errorf("before leaderTerm is set: got %v, want errNotCurrentLeader", err)
	}
	n.leaderTerm.Store(r.CurrentTerm())
	f.Lock()
	last := r.LastIndex()
	write := apply(setCommand("app", "k", "v"))
	eventually(t, waitTimeout, func() error {
		if r.CommitIndex() <= last {
			return errors.New("the write is not committed yet")
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if rev, err := n.readIndex.linearizableRevision(ctx, noBarrier); err == nil {
		t.Errorf("with a committed but unapplied write: got revision %d, want an error", rev)
	}
	f.Unlock()
	if rev, err := n.readIndex.linearizableRevision(t.Context(), noBarrier); err != nil || rev != 1 || write.Error() != nil {
		t.Errorf("got revision %d, %v; want 1", rev, err)
	}
	if now := r.LastIndex(); now != last+1 {
		t.Errorf("log grew from entry %d to %d, want one entry for the write and none for the reads", last, now)
	}
}

// TestCoalescedCall checks that each caller gets the result of a run that started after it arrived,
// that runs are shared and never overlap, and that canceling ends the wait but not the run.
func TestCoalescedCall(t *testing.T) {
	t.Parallel()
	const clients, callsPerClient = 32, 50
	var (
		call             coalescedCall
		started, running atomic.Int64
		wg               sync.WaitGroup
	)
	f := func() (uint64, error) {
		if running.Add(1) != 1 {
			t.Error("two runs overlap")
		}
		defer running.Add(-1)
		n := started.Add(1)
		time.Sleep(time.Millisecond) // simulates an RPC
		return uint64(n), nil
	}
	for range clients {
		wg.Go(func() {
			for range callsPerClient {
				before := started.Load()
				if got, err := call.do(t.Context(), f); err != nil || got <= uint64(before) {
					t.Errorf("got run %d, %v; want one after run %d", got, err, before)
				}
			}
		})
	}
	wg.Wait()
	if runs := started.Load(); runs > clients*callsPerClient/2 {
		t.Errorf("got %d runs for %d calls, want at most half as many", runs, clients*callsPerClient)
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	finished, release := make(chan struct{}), make(chan struct{})
	_, err := call.do(canceled, func() (uint64, error) {
		<-release
		close(finished)
		return 0, nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("canceled wait: got %v, want context.Canceled", err)
	}
	close(release)
	<-finished
}
