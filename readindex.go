// This file implements the read index, on which linearizable reads and the staleness bound rest.
// Both need the leader's revision at a time when it provably still was the leader. Contact with a
// leader is not enough: heartbeats do not carry the commit index, and a leader that was paused may
// have been replaced without knowing it.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
)

// A readIndex obtains the leader's revision and tracks how stale the local state can be.
type readIndex struct {
	node *raftNode

	freshAsOf        atomic.Pointer[time.Time]    // the state holds all that was acknowledged before; nil while that is unknown
	lastClockReading atomic.Pointer[clockReading] // of the leader

	// Everyone who waits for the same thing shares one call.
	quorumCall  coalescedCall
	barrierCall coalescedCall
	leaderCalls [2]coalescedCall // of the leader: without and with settle, see leaderRevision
	termCalls   sync.Map         // *shared by the id of a voter that is asked for its term
}

// markFresh notes that the state holds all that was acknowledged before t. When that is known for the first time, the
// state holds all API keys of the cluster.
func (ri *readIndex) markFresh(t time.Time) {
	for {
		old := ri.freshAsOf.Load()
		if old != nil && !t.After(*old) {
			return
		}
		if ri.freshAsOf.CompareAndSwap(old, &t) {
			if old == nil {
				ri.node.store.notifier.notify([]string{topicAPIKeys})
			}
			return
		}
	}
}

// staleness is stalenessMs of this node's state.
func (ri *readIndex) staleness() int64 { return stalenessMs(ri.freshAsOf.Load()) }

// isTooStale reports whether this node's state is older than a plain read may be.
func (ri *readIndex) isTooStale() bool {
	ms := ri.staleness()
	return ms < 0 || ms > int64(ri.node.cfg.Cluster.MaxStaleness)
}

// stalenessMs is an upper bound, in milliseconds, on the age of a state that holds all that was acknowledged before
// since; -1 if that is nil. The wall clock counts if it says more than the monotonic one, which stands still while the
// machine is suspended.
func stalenessMs(since *time.Time) int64 {
	if since == nil {
		return -1
	}
	now := time.Now()
	age := max(now.Sub(*since), now.Round(0).Sub(since.Round(0)), 0)
	return int64((age + time.Millisecond - 1) / time.Millisecond)
}

// pollLeader asks the leader five times within MaxStaleness, and at least each second, so that plain reads can be
// answered. It costs no log entry and nothing that a client does. When the state becomes too old, it wakes the clients
// that wait here, so that they ask another node.
func (ri *readIndex) pollLeader() error {
	interval := min(time.Duration(ri.node.cfg.Cluster.MaxStaleness)*time.Millisecond/5, time.Second)
	const retry = 20 * time.Millisecond
	wasTooOld := true
	for pause := time.Duration(0); sleepContext(ri.node.ctx, pause); {
		pause = retry
		if ri.syncWithLeader(max(rpcTimeout, 5*interval)) {
			pause = interval
		}

		isTooOld := ri.isTooStale()
		if isTooOld && !wasTooOld {
			ri.node.store.notifier.notifyAll()
		}
		wasTooOld = isTooOld
	}
	return nil
}

// syncWithLeader asks the leader for its revision and waits until this node has it. It reports whether that took
// less than most.
func (ri *readIndex) syncWithLeader(most time.Duration) bool {
	ctx, cancel := context.WithTimeout(ri.node.ctx, most)
	defer cancel()
	asked := time.Now()
	rev, err := ri.leaderRevision(ctx, noBarrier)
	if err != nil || !ri.node.store.waitForRevision(ctx, rev) {
		return false
	}
	ri.markFresh(asked)
	return true
}

// What a revision that the leader names includes, see linearizableRevision.
const (
	noBarrier   = false // every write that was confirmed to a client
	withBarrier = true  // also every other write that is in the leader's log, for example one of unknown outcome
)

// leaderRevision asks the leader, which may be this node, for its revision. See linearizableRevision for what that
// includes. The error is errNoLeader.
func (ri *readIndex) leaderRevision(ctx context.Context, settle bool) (uint64, error) {
	for {
		leader := ri.node.leaderID()
		if leader == "" {
			return 0, errNoLeader.errorf("no leader is known; try again")
		}
		rev, err := ri.revisionFrom(ctx, leader, settle)
		if err == nil {
			return rev, nil
		}

		// The leader may have changed since. Ask the next one, while there is time.
		if !ri.node.hasLeader() || !sleepContext(ctx, 20*time.Millisecond) {
			return 0, &problem{kind: errNoLeader, detail: "the leader cannot be confirmed; try again", cause: err}
		}
	}
}

// revisionFrom asks one node for its revision while it leads. All who ask another node at the same time share a question.
func (ri *readIndex) revisionFrom(ctx context.Context, leader string, settle bool) (uint64, error) {
	if leader == ri.node.id {
		return ri.linearizableRevision(ctx, settle)
	}
	path := "/revision"
	question := &ri.leaderCalls[0]
	if settle {
		path = "/revision?settle"
		question = &ri.leaderCalls[1]
	}
	return question.do(ctx, func() (uint64, error) { return ri.requestRevision(leader, path) })
}

// requestRevision puts the question /revision to another node. The leader may take its time to apply what it is asked for.
// A leader that was replaced is not waited for.
func (ri *readIndex) requestRevision(leader, path string) (uint64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), ri.node.cfg.requestTimeout())
	defer cancel()
	isReplaced := func() bool { return ri.node.leaderID() != leader }
	whenLate := time.AfterFunc(rpcTimeout, func() {
		if pollUntil(ctx, isReplaced) {
			cancel()
		}
	})
	defer whenLate.Stop()

	var said revisionResponse
	asked := time.Now()
	// Read the local revision first. By the time the response arrives, a healthy follower may have
	// applied more than the leader reported.
	applied := ri.node.store.applied().Revision
	if err := ri.node.network.send(ctx, peerRequest{id: leader, path: path}, &said); err != nil {
		return 0, err
	}
	if said.Revision < applied {
		err := fmt.Errorf("this node has committed changes that the cluster lacks: it is at revision %d, but leader %s is at revision %d",
			applied, leader, said.Revision)
		ri.node.disk.halt(fmt.Errorf("%w; %s", err, adviceRecoverOrRejoin))
		return 0, err
	}
	ri.lastClockReading.Store(&clockReading{leader, said.Time, time.Now()})
	if ri.node.store.applied().Revision >= said.Revision {
		ri.markFresh(asked)
	}
	return said.Revision, nil
}

// leaderTime returns what the leader's clock shows, at the earliest, when this node's clock shows t. It may need to ask
// the leader.
func (ri *readIndex) leaderTime(ctx context.Context, leader string, t time.Time) (int64, error) {
	reading := ri.lastClockReading.Load()
	isOld := reading == nil || reading.leader != leader || time.Since(reading.receivedAt) > 10*time.Second // clocks drift apart
	if isOld {
		if _, err := ri.leaderRevision(ctx, noBarrier); err != nil {
			return 0, err
		}
		reading = ri.lastClockReading.Load()
	}
	if reading == nil || reading.leader != leader {
		return 0, errNoLeader.errorf("the leader has just changed; try again")
	}
	return reading.leaderNanos + int64(t.Sub(reading.receivedAt)), nil
}

// A clockReading relates the leader's clock to this node's.
type clockReading struct {
	leader      string
	leaderNanos int64     // what the leader's clock showed at some moment before here
	receivedAt  time.Time // this node's clock when the reading was here
}

// A revisionResponse is the answer to the question /revision.
type revisionResponse struct {
	Revision uint64 `json:"revision"`
	Time     int64  `json:"time"` // the leader's clock before it answered, nanoseconds since 1970
}

func (ri *readIndex) handleRevision(ctx context.Context, q url.Values) (any, error) {
	rev, err := ri.linearizableRevision(ctx, q.Has("settle"))
	return revisionResponse{rev, time.Now().UnixNano()}, err
}

// linearizableRevision returns the revision of this node's state while it leads. The state then holds every write that was
// acknowledged before the call, and everything that any node has shown (the Raft thesis, section 6.4). With settle it
// also holds everything that was in the leader's log, which costs a log entry. The error is errNotCurrentLeader or says that
// no majority answers.
func (ri *readIndex) linearizableRevision(ctx context.Context, settle bool) (uint64, error) {
	if settle {
		return ri.barrierCall.do(ctx, ri.barrierRevision)
	}
	committed, err := ri.quorumCall.do(ctx, ri.verifiedCommitIndex)
	if err != nil {
		return 0, err
	}

	// A follower may have applied more of what is committed than this leader, and may have shown it.
	ctx, cancel := context.WithTimeout(ctx, ri.node.cfg.requestTimeout())
	defer cancel()
	if !ri.node.store.waitUntil(ctx, func(p *appliedState) bool { return p.index >= committed }) {
		return 0, fmt.Errorf("the state has not applied raft entry %d in time", committed)
	}
	return ri.node.store.applied().Revision, nil
}

// errNotCurrentLeader is why a node cannot answer for the leader.
var errNotCurrentLeader = errors.New("this node does not lead")

// barrierRevision applies everything that is in the log and returns the revision after it.
func (ri *readIndex) barrierRevision() (uint64, error) {
	if !ri.node.isLeader() {
		return 0, errNotCurrentLeader
	}
	_, err := ri.node.proposeInternal(&command{Op: "begin"})
	return ri.node.store.applied().Revision, err
}

// verifiedCommitIndex returns the last raft entry that was committed when it was called, if this node leads.
//
// What earlier leaders committed was applied before leaderTerm was set, and this leader acknowledges a write after it
// is applied. So what is left to show is that no later leader had begun when the call came.
func (ri *readIndex) verifiedCommitIndex() (uint64, error) {
	asked := time.Now()
	term := ri.node.leaderTerm.Load()
	if !ri.node.isLeader() {
		return 0, errNotCurrentLeader
	}
	committed := ri.node.raft.Load().CommitIndex()
	if err := ri.verifyQuorum(term); err != nil {
		return 0, err
	}
	if !ri.node.isLeader() || ri.node.leaderTerm.Load() != term {
		return 0, errNotCurrentLeader
	}
	ri.markFresh(asked)
	return committed, nil
}

// verifyQuorum asks the other voters for their term. It returns nil as soon as a majority, this node included, is in the
// given one. A later leader needs the votes of a majority, so one of the nodes that answered here had not yet voted for
// it. Raft's own VerifyLeader cannot be used: it would count an answer that was in a socket while this process was
// paused.
func (ri *readIndex) verifyQuorum(term uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), rpcTimeout)
	defer cancel()
	voters := ri.node.members.voters()
	inTerm := 0
	var errs []error
	for r := range fanOut(memberIDs(voters), func(id string) (uint64, error) { return ri.voterTerm(ctx, id, term) }) {
		if r.err != nil {
			errs = append(errs, r.err)
			continue
		}
		if r.value > term {
			return fmt.Errorf("%w any more: term %d has begun", errNotCurrentLeader, r.value)
		}
		if r.value == term {
			inTerm++
		}
		if inTerm > len(voters)/2 {
			return nil
		}
	}
	return fmt.Errorf("no majority confirms term %d: %w", term, errors.Join(errs...))
}

// voterTerm asks a voter for its term. For this node it is own. A slow node has one question to answer at a time.
func (ri *readIndex) voterTerm(ctx context.Context, id string, own uint64) (uint64, error) {
	if id == ri.node.id {
		return own, nil
	}
	if err := ri.node.histories.conflict(id); err != nil {
		return 0, err // its term is that of another cluster
	}
	question, _ := ri.termCalls.LoadOrStore(id, new(coalescedCall))
	return question.(*coalescedCall).do(ctx, func() (uint64, error) {
		said, err := ri.node.peers.status(context.Background(), id, 0)
		return said.Term, err
	})
}

// A coalescedCall call runs once for all callers that wait when it begins. Later callers share the next run.
type coalescedCall struct {
	flight singleflight.Group
	mu     sync.Mutex // held while a call runs
}

// do runs f for all who wait together. It stops waiting when ctx ends; f does not.
func (s *coalescedCall) do(ctx context.Context, f func() (uint64, error)) (uint64, error) {
	ch := s.flight.DoChan("", func() (any, error) {
		s.mu.Lock() // until here, whoever comes joins this call, because it has not begun
		defer s.mu.Unlock()
		s.flight.Forget("")
		return f()
	})
	select {
	case r := <-ch:
		n, _ := r.Val.(uint64)
		return n, r.Err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}
