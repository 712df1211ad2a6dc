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

	since atomic.Pointer[time.Time]    // the state holds all that was acknowledged before; nil while that is unknown
	clock atomic.Pointer[clockReading] // of the leader

	// Everyone who waits for the same thing shares one call.
	confirming shared
	settling   shared
	asking     [2]shared // of the leader: without and with settle, see leaderRevision
	terms      sync.Map  // *shared by the id of a voter that is asked for its term
}

// knownFresh notes that the state holds all that was acknowledged before t. When that is known for the first time, the
// state holds all API keys of the cluster.
func (ri *readIndex) knownFresh(t time.Time) {
	for {
		old := ri.since.Load()
		if old != nil && !t.After(*old) {
			return
		}
		if ri.since.CompareAndSwap(old, &t) {
			if old == nil {
				ri.node.store.notifier.notify([]string{topicAPIKeys})
			}
			return
		}
	}
}

// staleness is stalenessMs of this node's state.
func (ri *readIndex) staleness() int64 { return stalenessMs(ri.since.Load()) }

// tooOld reports whether this node's state is older than a plain read may be.
func (ri *readIndex) tooOld() bool {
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

// proveFreshness asks the leader five times within MaxStaleness, and at least each second, so that plain reads can be
// answered. It costs no log entry and nothing that a client does. When the state becomes too old, it wakes the clients
// that wait here, so that they ask another node.
func (ri *readIndex) proveFreshness() error {
	interval := min(time.Duration(ri.node.cfg.Cluster.MaxStaleness)*time.Millisecond/5, time.Second)
	const retry = 20 * time.Millisecond
	wasTooOld := true
	for pause := time.Duration(0); sleepContext(ri.node.ctx, pause); {
		pause = retry
		if ri.compareWithLeader(max(askTime, 5*interval)) {
			pause = interval
		}

		isTooOld := ri.tooOld()
		if isTooOld && !wasTooOld {
			ri.node.store.notifier.notifyAll()
		}
		wasTooOld = isTooOld
	}
	return nil
}

// compareWithLeader asks the leader for its revision and waits until this node has it. It reports whether that took
// less than most.
func (ri *readIndex) compareWithLeader(most time.Duration) bool {
	ctx, cancel := context.WithTimeout(ri.node.ctx, most)
	defer cancel()
	asked := time.Now()
	rev, err := ri.leaderRevision(ctx, confirmed)
	if err != nil || !ri.node.store.waitForRevision(ctx, rev) {
		return false
	}
	ri.knownFresh(asked)
	return true
}

// What a revision that the leader names includes, see confirmedRevision.
const (
	confirmed = false // every write that was confirmed to a client
	settled   = true  // also every other write that is in the leader's log, for example one of unknown outcome
)

// leaderRevision asks the leader, which may be this node, for its revision. See confirmedRevision for what that
// includes. The error is errNoLeader.
func (ri *readIndex) leaderRevision(ctx context.Context, settle bool) (uint64, error) {
	for {
		leader := ri.node.leaderID()
		if leader == "" {
			return 0, errNoLeader.errorf("no leader is known; try again")
		}
		rev, err := ri.askLeader(ctx, leader, settle)
		if err == nil {
			return rev, nil
		}

		// The leader may have changed since. Ask the next one, while there is time.
		if !ri.node.knowsLeader() || !sleepContext(ctx, 20*time.Millisecond) {
			return 0, &problem{kind: errNoLeader, detail: "the leader cannot be confirmed; try again", cause: err}
		}
	}
}

// askLeader asks one node for its revision while it leads. All who ask another node at the same time share a question.
func (ri *readIndex) askLeader(ctx context.Context, leader string, settle bool) (uint64, error) {
	if leader == ri.node.id {
		return ri.confirmedRevision(ctx, settle)
	}
	path := "/revision"
	question := &ri.asking[0]
	if settle {
		path = "/revision?settle"
		question = &ri.asking[1]
	}
	return question.do(ctx, func() (uint64, error) { return ri.askRevision(leader, path) })
}

// askRevision puts the question /revision to another node. The leader may take its time to apply what it is asked for.
// A leader that was replaced is not waited for.
func (ri *readIndex) askRevision(leader, path string) (uint64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), ri.node.cfg.requestTimeout())
	defer cancel()
	isReplaced := func() bool { return ri.node.leaderID() != leader }
	whenLate := time.AfterFunc(askTime, func() {
		if pollUntil(ctx, isReplaced) {
			cancel()
		}
	})
	defer whenLate.Stop()

	var said leaderReport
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
		ri.node.disk.halt(fmt.Errorf("%w; %s", err, keepOrRejoin))
		return 0, err
	}
	ri.clock.Store(&clockReading{leader, said.Time, time.Now()})
	if ri.node.store.applied().Revision >= said.Revision {
		ri.knownFresh(asked)
	}
	return said.Revision, nil
}

// leaderTime returns what the leader's clock shows, at the earliest, when this node's clock shows t. It may need to ask
// the leader.
func (ri *readIndex) leaderTime(ctx context.Context, leader string, t time.Time) (int64, error) {
	reading := ri.clock.Load()
	isOld := reading == nil || reading.leader != leader || time.Since(reading.here) > 10*time.Second // clocks drift apart
	if isOld {
		if _, err := ri.leaderRevision(ctx, confirmed); err != nil {
			return 0, err
		}
		reading = ri.clock.Load()
	}
	if reading == nil || reading.leader != leader {
		return 0, errNoLeader.errorf("the leader has just changed; try again")
	}
	return reading.nanos + int64(t.Sub(reading.here)), nil
}

// A clockReading relates the leader's clock to this node's.
type clockReading struct {
	leader string
	nanos  int64     // what the leader's clock showed at some moment before here
	here   time.Time // this node's clock when the reading was here
}

// A leaderReport is the answer to the question /revision.
type leaderReport struct {
	Revision uint64 `json:"revision"`
	Time     int64  `json:"time"` // the leader's clock before it answered, nanoseconds since 1970
}

func (ri *readIndex) answerRevision(ctx context.Context, q url.Values) (any, error) {
	rev, err := ri.confirmedRevision(ctx, q.Has("settle"))
	return leaderReport{rev, time.Now().UnixNano()}, err
}

// confirmedRevision returns the revision of this node's state while it leads. The state then holds every write that was
// acknowledged before the call, and everything that any node has shown (the Raft thesis, section 6.4). With settle it
// also holds everything that was in the leader's log, which costs a log entry. The error is errNotLeading or says that
// no majority answers.
func (ri *readIndex) confirmedRevision(ctx context.Context, settle bool) (uint64, error) {
	if settle {
		return ri.settling.do(ctx, ri.settledRevision)
	}
	committed, err := ri.confirming.do(ctx, ri.confirmedCommit)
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

// errNotLeading is why a node cannot answer for the leader.
var errNotLeading = errors.New("this node does not lead")

// settledRevision applies everything that is in the log and returns the revision after it.
func (ri *readIndex) settledRevision() (uint64, error) {
	if !ri.node.isLeader() {
		return 0, errNotLeading
	}
	_, err := ri.node.proposeOwn(&command{Op: "begin"})
	return ri.node.store.applied().Revision, err
}

// confirmedCommit returns the last raft entry that was committed when it was called, if this node leads.
//
// What earlier leaders committed was applied before leadingTerm was set, and this leader acknowledges a write after it
// is applied. So what is left to show is that no later leader had begun when the call came.
func (ri *readIndex) confirmedCommit() (uint64, error) {
	asked := time.Now()
	term := ri.node.leadingTerm.Load()
	if !ri.node.isLeader() {
		return 0, errNotLeading
	}
	committed := ri.node.raft.Load().CommitIndex()
	if err := ri.askMajority(term); err != nil {
		return 0, err
	}
	if !ri.node.isLeader() || ri.node.leadingTerm.Load() != term {
		return 0, errNotLeading
	}
	ri.knownFresh(asked)
	return committed, nil
}

// askMajority asks the other voters for their term. It returns nil as soon as a majority, this node included, is in the
// given one. A later leader needs the votes of a majority, so one of the nodes that answered here had not yet voted for
// it. Raft's own VerifyLeader cannot be used: it would count an answer that was in a socket while this process was
// paused.
func (ri *readIndex) askMajority(term uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), askTime)
	defer cancel()
	voters := ri.node.members.voters()
	inTerm := 0
	var errs []error
	for r := range fanOut(memberIDs(voters), func(id string) (uint64, error) { return ri.termOf(ctx, id, term) }) {
		if r.err != nil {
			errs = append(errs, r.err)
			continue
		}
		if r.value > term {
			return fmt.Errorf("%w any more: term %d has begun", errNotLeading, r.value)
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

// termOf asks a voter for its term. For this node it is own. A slow node has one question to answer at a time.
func (ri *readIndex) termOf(ctx context.Context, id string, own uint64) (uint64, error) {
	if id == ri.node.id {
		return own, nil
	}
	if err := ri.node.histories.conflict(id); err != nil {
		return 0, err // its term is that of another cluster
	}
	question, _ := ri.terms.LoadOrStore(id, new(shared))
	return question.(*shared).do(ctx, func() (uint64, error) {
		said, err := ri.node.peers.status(context.Background(), id, 0)
		return said.Term, err
	})
}

// A shared call runs once for all callers that wait when it begins. Later callers share the next run.
type shared struct {
	flight singleflight.Group
	mu     sync.Mutex // held while a call runs
}

// do runs f for all who wait together. It stops waiting when ctx ends; f does not.
func (s *shared) do(ctx context.Context, f func() (uint64, error)) (uint64, error) {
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
