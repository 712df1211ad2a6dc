// How old a node's state is. That rests on one question: what revision has the leader, while it still leads? Contact with a leader does not
// answer it. Heartbeats do not say how far the log has come, and a leader that was paused may have been replaced without knowing.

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

// freshness is what a node knows of the age of its state.
type freshness struct {
	since atomic.Pointer[time.Time]    // the state holds all that was acknowledged before; nil while that is unknown
	clock atomic.Pointer[clockReading] // of the leader

	// Everyone who waits for the same thing shares one call.
	confirming shared
	settling   shared
	asking     [2]shared // of the leader: without and with settle, see leaderRevision
	terms      sync.Map  // *shared by the id of a voter that is asked for its term
}

// A clockReading relates the leader's clock to this node's.
type clockReading struct {
	leader string
	nanos  int64     // what the leader's clock showed at some moment before here
	here   time.Time // this node's clock when the reading was here
}

// knownFresh notes that the state holds all that was acknowledged before t. When that is known for the first time, the
// state holds all API keys of the cluster.
func (n *raftNode) knownFresh(t time.Time) {
	for {
		old := n.fresh.since.Load()
		if old != nil && !t.After(*old) {
			return
		}
		if n.fresh.since.CompareAndSwap(old, &t) {
			if old == nil {
				n.store.watches.ring([]string{keysSubject})
			}
			return
		}
	}
}

// staleness is stalenessMs of this node's state.
func (n *raftNode) staleness() int64 { return stalenessMs(n.fresh.since.Load()) }

// tooOld reports whether this node's state is older than a plain read may be.
func (n *raftNode) tooOld() bool {
	ms := n.staleness()
	return ms < 0 || ms > int64(n.cfg.Cluster.MaxStaleness)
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
func (n *raftNode) proveFreshness() error {
	interval := min(time.Duration(n.cfg.Cluster.MaxStaleness)*time.Millisecond/5, time.Second)
	const retry = 20 * time.Millisecond
	wasTooOld := true
	for pause := time.Duration(0); rest(n.ctx, pause); {
		pause = retry
		if n.compareWithLeader(max(askTime, 5*interval)) {
			pause = interval
		}

		isTooOld := n.tooOld()
		if isTooOld && !wasTooOld {
			n.store.watches.ringAll()
		}
		wasTooOld = isTooOld
	}
	return nil
}

// compareWithLeader asks the leader for its revision and waits until this node has it. It reports whether that took
// less than most.
func (n *raftNode) compareWithLeader(most time.Duration) bool {
	ctx, cancel := context.WithTimeout(n.ctx, most)
	defer cancel()
	asked := time.Now()
	rev, err := n.leaderRevision(ctx, confirmed)
	if err != nil || !n.store.waitFor(ctx, rev) {
		return false
	}
	n.knownFresh(asked)
	return true
}

// What a revision that the leader names includes, see confirmedRevision.
const (
	confirmed = false // every write that was confirmed to a client
	settled   = true  // also every other write that is in the leader's log, for example one of unknown outcome
)

// leaderRevision asks the leader, which may be this node, for its revision. See confirmedRevision for what that
// includes. The error is errNoLeader.
func (n *raftNode) leaderRevision(ctx context.Context, settle bool) (uint64, error) {
	for {
		leader, _ := n.leader()
		if leader == "" {
			return 0, errNoLeader.because("no leader is known; try again")
		}
		rev, err := n.askLeader(ctx, leader, settle)
		if err == nil {
			return rev, nil
		}

		// The leader may have changed since. Ask the next one, while there is time.
		leader, _ = n.leader()
		if leader == "" || !rest(ctx, 20*time.Millisecond) {
			return 0, &problem{kind: errNoLeader, detail: "the leader cannot be confirmed; try again", cause: err}
		}
	}
}

// askLeader asks one node for its revision while it leads. All who ask another node at the same time share a question.
func (n *raftNode) askLeader(ctx context.Context, leader string, settle bool) (uint64, error) {
	if leader == n.id {
		return n.confirmedRevision(ctx, settle)
	}
	path := "/revision"
	question := &n.fresh.asking[0]
	if settle {
		path = "/revision?settle"
		question = &n.fresh.asking[1]
	}
	return question.do(ctx, func() (uint64, error) { return n.askRevision(leader, path) })
}

// askRevision puts the question /revision to another node. The leader may take its time to apply what it is asked for.
// A leader that was replaced is not waited for.
func (n *raftNode) askRevision(leader, path string) (uint64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), n.cfg.requestTimeout())
	defer cancel()
	isReplaced := func() bool {
		now, _ := n.leader()
		return now != leader
	}
	whenLate := time.AfterFunc(askTime, func() {
		if await(ctx, isReplaced) {
			cancel()
		}
	})
	defer whenLate.Stop()

	var said leaderReport
	asked := time.Now()
	// Read the local revision first. By the time the response arrives, a healthy follower may have
	// applied more than the leader reported.
	applied := n.store.at().Revision
	if err := ask(ctx, n.network.asks.Load(), leader, path, &said); err != nil {
		return 0, err
	}
	if said.Revision < applied {
		err := fmt.Errorf("this node has committed changes that the cluster lacks: it is at revision %d, but leader %s is at revision %d",
			applied, leader, said.Revision)
		n.disk.halt(fmt.Errorf("%w; %s", err, keepOrRejoin))
		return 0, err
	}
	n.fresh.clock.Store(&clockReading{leader, said.Time, time.Now()})
	if n.store.at().Revision >= said.Revision {
		n.knownFresh(asked)
	}
	return said.Revision, nil
}

// A leaderReport is the answer to the question /revision.
type leaderReport struct {
	Revision uint64 `json:"revision"`
	Time     int64  `json:"time"` // the leader's clock before it answered, nanoseconds since 1970
}

func (n *raftNode) answerRevision(ctx context.Context, q url.Values) (any, error) {
	rev, err := n.confirmedRevision(ctx, q.Has("settle"))
	return leaderReport{rev, time.Now().UnixNano()}, err
}

// confirmedRevision returns the revision of this node's state while it leads. The state then holds every write that was
// acknowledged before the call, and everything that any node has shown (the Raft thesis, section 6.4). With settle it
// also holds everything that was in the leader's log, which costs a log entry. The error is errNotLeading or says that
// no majority answers.
func (n *raftNode) confirmedRevision(ctx context.Context, settle bool) (uint64, error) {
	if settle {
		return n.fresh.settling.do(ctx, n.settledRevision)
	}
	committed, err := n.fresh.confirming.do(ctx, n.confirmedCommit)
	if err != nil {
		return 0, err
	}

	// A follower may have applied more of what is committed than this leader, and may have shown it.
	ctx, cancel := context.WithTimeout(ctx, n.cfg.requestTimeout())
	defer cancel()
	if !n.store.until(ctx, func(p *position) bool { return p.index >= committed }) {
		return 0, fmt.Errorf("the state has not applied raft entry %d in time", committed)
	}
	return n.store.at().Revision, nil
}

// errNotLeading is why a node cannot answer for the leader.
var errNotLeading = errors.New("this node does not lead")

// settledRevision applies everything that is in the log and returns the revision after it.
func (n *raftNode) settledRevision() (uint64, error) {
	if !n.leads() {
		return 0, errNotLeading
	}
	_, err := n.proposeOwn(&command{Op: "begin"})
	return n.store.at().Revision, err
}

// confirmedCommit returns the last raft entry that was committed when it was called, if this node leads.
//
// What earlier leaders committed was applied before leadingTerm was set, and this leader acknowledges a write after it
// is applied. So what is left to show is that no later leader had begun when the call came.
func (n *raftNode) confirmedCommit() (uint64, error) {
	asked := time.Now()
	term := n.leadingTerm.Load()
	if !n.leads() {
		return 0, errNotLeading
	}
	committed := n.raft.Load().CommitIndex()
	if err := n.askMajority(term); err != nil {
		return 0, err
	}
	if !n.leads() || n.leadingTerm.Load() != term {
		return 0, errNotLeading
	}
	n.knownFresh(asked)
	return committed, nil
}

// askMajority asks the other voters for their term. It returns nil as soon as a majority, this node included, is in the
// given one. A later leader needs the votes of a majority, so one of the nodes that answered here had not yet voted for
// it. Raft's own VerifyLeader cannot be used: it would count an answer that was in a socket while this process was
// paused.
func (n *raftNode) askMajority(term uint64) error {
	type reply struct {
		term uint64
		err  error
	}
	ctx, cancel := context.WithTimeout(context.Background(), askTime)
	defer cancel()
	voters := n.voters()
	replies := make(chan reply, len(voters))
	for _, m := range voters {
		go func() {
			theirs, err := n.termOf(ctx, m.Id, term)
			replies <- reply{theirs, err}
		}()
	}

	inTerm := 0
	var errs []error
	for range voters {
		r := <-replies
		if r.err != nil {
			errs = append(errs, r.err)
			continue
		}
		if r.term > term {
			return fmt.Errorf("%w any more: term %d has begun", errNotLeading, r.term)
		}
		if r.term == term {
			inTerm++
		}
		if inTerm > len(voters)/2 {
			return nil
		}
	}
	return fmt.Errorf("no majority confirms term %d: %w", term, errors.Join(errs...))
}

// termOf asks a voter for its term. For this node it is own. A slow node has one question to answer at a time.
func (n *raftNode) termOf(ctx context.Context, id string, own uint64) (uint64, error) {
	if id == n.id {
		return own, nil
	}
	if err := n.histories.conflict(id); err != nil {
		return 0, err // its term is that of another cluster
	}
	question, _ := n.fresh.terms.LoadOrStore(id, new(shared))
	return question.(*shared).do(ctx, func() (uint64, error) {
		said, err := n.askNode(context.Background(), id, 0)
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
		n, err := f()
		return n, err
	})
	select {
	case r := <-ch:
		n, _ := r.Val.(uint64)
		return n, r.Err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// leaderTime returns what the leader's clock shows, at the earliest, when this node's clock shows t. It may need to ask
// the leader.
func (n *raftNode) leaderTime(ctx context.Context, leader string, t time.Time) (int64, error) {
	reading := n.fresh.clock.Load()
	isOld := reading == nil || reading.leader != leader || time.Since(reading.here) > 10*time.Second // clocks drift apart
	if isOld {
		if _, err := n.leaderRevision(ctx, confirmed); err != nil {
			return 0, err
		}
		reading = n.fresh.clock.Load()
	}
	if reading == nil || reading.leader != leader {
		return 0, errNoLeader.because("the leader has just changed; try again")
	}
	return reading.nanos + int64(t.Sub(reading.here)), nil
}
