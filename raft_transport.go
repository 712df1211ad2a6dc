// The guards around raft 1.8, between it and the network, the disk and this program. Skip them at first. The issues are hashicorp/raft's.
//
//	guard                                   what happens without it                                                  it can go when
//
// Without these, confirmed changes are lost or nodes differ:
//
//	guardedTransport.SetHeartbeatHandler    a heartbeat changes the term under a leader that is about to write       issue 695 is mended
//	guardedTransport.check (commit)         a follower applies entries of its own that were never committed          raft looks at what the leader has sent
//	guardedTransport.check (vote)           a node that has lost its disk votes for one that lacks changes           never
//	raftNode.foreign                        a node of the cluster before a restore mixes its log into this one       raft names its cluster in each call
//	raftNode.checkHistory                   the logs of two clusters with the same node IDs are merged               raft names its cluster in each call
//	raftLog.Set                             a node that is killed while it votes can vote twice in one term          issue 661 is mended
//	raftLog.DeleteRange                     a node forgets what it has applied, because others have lost it          never
//	raftLog.closeGap                        after a snapshot the log has a gap, and the next start panics            raft deletes older entries then
//	snapshotStore.List, Open                raft passes over a damaged snapshot, for an older one or none            raft ends instead
//	nodeAddr                                two nodes with one listening address win the same term                   raft counts votes by id
//	raftNode.askMajority                    a leader that was paused answers with what has been replaced since       VerifyLeader counts later answers only
//
// Without these, the cluster stands still for a while, or for ever:
//
//	openTransport (MaxRPCsInFlight)         after one refused entry a follower gets none until another node leads    issue 612 is mended
//	guardedTransport.check (room)           a full disk ends the node, or raft takes for stored what is not          raft outlives an append that fails
//	disk.during                             a leader whose disk hangs leads for ever, and takes no change            issues 503 and 666 are mended
//	raftNode.transferLeadership             a leader that could not hand over takes no change any more               issue 696 is mended
//	raftNode.keepsUp                        nobody can write while the next leader catches up                        raft hands over to the nearest only
//	within                                  who waits for raft can wait for ever                                     issue 498 is mended
//	guardedTransport.AppendEntries (again)  a node that is back waits up to ten seconds for entries                  raft waits less (issue 73)
//	guardedTransport.AppendEntries (bytes)  64 large values at once never pass a slow line in time                   raft counts bytes
//	guardedTransport.InstallSnapshot        a full disk gets the whole state again and again                         raft asks first
//	guardedTransport.RequestVote            an election fails by connections that a restart has broken               raft calls anew
//	leaderConn                              a leader that stands still in a snapshot keeps its receiver from voting  raft receives beside its main loop

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A guardedTransport stands between raft and the network. It keeps from raft what raft cannot deal with.
type guardedTransport struct {
	*raft.NetworkTransport
	n     *raftNode
	votes *raft.NetworkTransport // for calls whose connection must be new
	rpcs  chan raft.RPC          // what raft gets to see

	warned atomic.Int64 // when a leader of another cluster was last logged, in Unix nanoseconds
}

// openTransport returns raft's transport over this node's network.
func openTransport(n *raftNode, log hclog.Logger) *guardedTransport {
	conf := raft.NetworkTransportConfig{
		Stream: newRaftStream(n.network, n.checkHistory),
		Logger: log,
		// One request at a time: with pipelining a rejected append can stop replication while heartbeats look healthy.
		// Measured here it gains nothing.
		MaxRPCsInFlight: 1,
		MaxPool:         4,
		Timeout:         10 * time.Second, // for a batch of large values on a slow network; elections do not wait for it
	}
	entries := raft.NewNetworkTransportWithConfig(&conf)

	// Raft keeps connections, and all those to a node that was started again since are broken. A vote that fails by
	// that would cost an election timeout.
	conf.Stream = callingStream{newRaftStream(n.network, n.checkHistory)}
	conf.MaxPool = 0
	return guardTransport(entries, raft.NewNetworkTransportWithConfig(&conf), n)
}

func guardTransport(entries, votes *raft.NetworkTransport, n *raftNode) *guardedTransport {
	t := &guardedTransport{NetworkTransport: entries, votes: votes, n: n, rpcs: make(chan raft.RPC)}
	go func() {
		for rpc := range entries.Consumer() {
			if err := t.check(rpc); err != nil {
				refuse(rpc, err)
				continue
			}
			t.pass(rpc)
		}
	}()
	return t
}

// Close implements raft.WithClose.
func (t *guardedTransport) Close() error {
	return errors.Join(t.NetworkTransport.Close(), t.votes.Close())
}

// Consumer implements raft.Transport.
func (t *guardedTransport) Consumer() <-chan raft.RPC { return t.rpcs }

// pass hands raft a call.
func (t *guardedTransport) pass(rpc raft.RPC) {
	_, isSnapshot := rpc.Command.(*raft.InstallSnapshotRequest)
	if isSnapshot {
		t.n.network.receiving.Store(true)
	}
	t.rpcs <- rpc
	// Raft takes one call after another. So when it has taken this one, it has received the snapshot before it.
	if !isSnapshot {
		t.n.network.receiving.Store(false)
	}
}

// check returns why raft must not see a call. Entries for which the disk has no room are refused before raft touches
// its log, because raft does not survive an append that fails half-way.
func (t *guardedTransport) check(rpc raft.RPC) error {
	if err := t.n.foreign(rpc); err != nil {
		isNews := err != errVotesAlone && !t.n.couldBeSecond()
		if isNews && time.Since(time.Unix(0, t.warned.Load())) > 10*time.Second {
			t.warned.Store(time.Now().UnixNano())
			t.n.log.Error("refused a leader of another cluster: find out which of the two has your data, and start the nodes of the other one with empty directories",
				"from", sender(rpc), "error", err)
		}
		return err
	}
	if err := t.n.checkCaller(sender(rpc)); err != nil {
		return err
	}
	switch cmd := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if t.n.catchingUp() {
			return errors.New("this node lost its disk and has not caught up, so it does not vote")
		}
	case *raft.AppendEntriesRequest:
		// Behind what the leader sends, this log may hold entries that were never committed, and raft would apply them.
		cmd.LeaderCommitIndex = min(cmd.LeaderCommitIndex, cmd.PrevLogEntry+uint64(len(cmd.Entries)))
		if len(cmd.Entries) > 0 {
			return t.n.disk.takes(0)
		}
	case *raft.InstallSnapshotRequest:
		return t.n.disk.takes(uint64(cmd.Size))
	}
	return nil
}

// sender returns the ID of the node that sent an RPC.
func sender(rpc raft.RPC) string {
	return string(rpc.Command.(raft.WithRPCHeader).GetRPCHeader().ID)
}

// refuse answers a call that raft does not see.
func refuse(rpc raft.RPC, err error) {
	if rpc.Reader == nil {
		rpc.Respond(nil, err)
		return
	}
	go func() {
		io.Copy(io.Discard, rpc.Reader) // the caller reads the answer when it has sent the whole snapshot
		rpc.Respond(nil, err)
	}()
}

// standForElection makes this node stand for election at once, instead of when it has heard from no leader for a while.
func (t *guardedTransport) standForElection() {
	t.rpcs <- raft.RPC{
		Command:  &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}},
		RespChan: make(chan raft.RPCResponse, 1),
	}
}

// SetHeartbeatHandler implements raft.Transport. Raft's own handler runs beside raft's main loop. There a heartbeat of
// a later term changes the term under a leader that is about to append. That leader then writes an entry under its
// successor's term, and the replicas differ. So this handler changes nothing. It answers a heartbeat that
// says nothing new at once, so that a follower whose main loop waits for its disk does not look dead. Every other
// heartbeat goes through the main loop.
func (t *guardedTransport) SetHeartbeatHandler(func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if err := t.check(rpc); err != nil {
			refuse(rpc, err)
			return
		}
		heartbeat := rpc.Command.(*raft.AppendEntriesRequest)
		r := t.n.raft.Load()
		_, leader := r.LeaderWithID()
		saysNothingNew := r.State() == raft.Follower && r.CurrentTerm() == heartbeat.Term && string(leader) == string(heartbeat.ID)
		if !saysNothingNew {
			t.rpcs <- rpc
			return
		}
		rpc.Respond(&raft.AppendEntriesResponse{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax},
			Term:      heartbeat.Term,
			LastLog:   r.LastIndex(),
			Success:   true,
		}, nil)

		// Raft is to know that the leader is there. If it is busy, then with the leader's entries most likely.
		select {
		case t.rpcs <- raft.RPC{Command: heartbeat, RespChan: make(chan raft.RPCResponse, 1)}:
		default:
		}
	})
}

// appendBytes is about how many bytes of entries a leader sends at once, and a follower writes at once. They pass a
// line of 20 Mbit/s in two seconds. With fewer bytes raft would read large entries more often: each time it reads 64,
// and what is not sent is read again.
const appendBytes = 4 << 20

// AppendEntries implements raft.Transport. Raft counts the entries that it sends at once, and not their bytes. So this
// sends the first ones, and raft goes on behind the last one that is left in args.
//
// Raft waits ever longer, up to ten seconds, before it sends entries again to a node that it did not reach.
// So a call that sends some does not return before the node is there, or this one has ceased to lead.
func (t *guardedTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	isHeartbeat := args.PrevLogEntry == 0 && len(args.Entries) == 0
	args.Entries = firstEntries(args.Entries)
	for {
		m, isMember := t.n.member(string(id))
		hasJoined := m.voter || !m.bare
		var err error
		if conflict := t.n.histories.conflict(m.Id); conflict != nil {
			err = notReached(m.Id, conflict)
		} else if hasJoined {
			err = t.NetworkTransport.AppendEntries(id, to, args, resp)
		} else {
			err = notReached(m.Id, errors.New("it has not joined since the cluster was made from a backup"))
		}
		worthRetrying := isNotReached(err) && isMember && !isHeartbeat && t.n.leadsInTerm(args.Term)
		if !worthRetrying || !rest(t.n.ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// firstEntries returns the first one of some entries, and those after it with which they have no more than appendBytes.
func firstEntries(entries []*raft.Log) []*raft.Log {
	size := 0
	for i, e := range entries {
		size += len(e.Data)
		if i > 0 && size > appendBytes {
			return entries[:i]
		}
	}
	return entries
}

// InstallSnapshot implements raft.Transport. It asks first whether the other node has room. Raft would send the whole
// state to it again and again.
func (t *guardedTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	ctx, cancel := context.WithTimeout(t.n.ctx, askTime)
	defer cancel()
	var refusal string
	err := ask(ctx, t.n.network.asks.Load(), string(id), "/room?snapshot="+strconv.FormatInt(args.Size, 10), &refusal)
	if err == nil && refusal != "" { // a node that cannot answer may be of an older version
		return fmt.Errorf("node %s has no room for a snapshot: %s", id, refusal)
	}
	return t.NetworkTransport.InstallSnapshot(id, to, args, resp, data)
}

// RequestVote implements raft.Transport.
func (t *guardedTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return t.votes.RequestVote(id, to, args, resp)
}

// RequestPreVote implements raft.WithPreVote.
func (t *guardedTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.votes.RequestPreVote(id, to, args, resp)
}

// TimeoutNow implements raft.Transport.
func (t *guardedTransport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.votes.TimeoutNow(id, to, args, resp)
}

// A raftStream is raft's side of a network.
type raftStream struct {
	*network
	ended context.Context // when raft has closed it
	end   context.CancelFunc
	admit func(ctx context.Context, id string) error // decides whether Raft may use a new connection
}

func newRaftStream(nw *network, admit func(context.Context, string) error) raftStream {
	ended, end := context.WithCancel(context.Background())
	return raftStream{nw, ended, end, admit}
}

// Close implements net.Listener.
func (s raftStream) Close() error {
	s.end()
	return s.network.Close()
}

// Dial implements raft.StreamLayer.
func (s raftStream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	id, _, _ := strings.Cut(string(to), "@")
	c, err := s.dial(ctx, "raft", id)
	if err != nil {
		return nil, err
	}
	// Checking after the dial ensures that the outcome applies to the process behind c.
	if err := s.admit(ctx, id); err != nil {
		c.Close()
		return nil, notReached(id, err)
	}
	return c, nil
}

// Accept implements net.Listener.
func (s raftStream) Accept() (net.Conn, error) {
	c, err := s.next(s.raft, nil)
	if err != nil {
		<-s.ended.Done() // until then raft would log it, and ask again
	}
	s.raftAccepted.Store(new(time.Now()))
	return leaderConn{c, s.network}, err
}

// Addr implements net.Listener.
func (s raftStream) Addr() net.Addr { return nodeAddr(s.id) }

// A nodeAddr is a node's id as an address. Raft remembers votes by the bytes of a node's own address, so they must be
// unique and stay the same.
type nodeAddr string

func (nodeAddr) Network() string { return "node" }

func (a nodeAddr) String() string { return string(a) }

// A callingStream is a raftStream that only calls.
type callingStream struct{ raftStream }

// Accept implements net.Listener.
func (s callingStream) Accept() (net.Conn, error) {
	<-s.ended.Done()
	return nil, net.ErrClosed
}

// A leaderConn ends if it falls silent while raft receives a snapshot. Raft does that in its main loop, so a leader
// that stands still would keep this node from voting for another.
type leaderConn struct {
	net.Conn
	network *network
}

// Read implements net.Conn.
func (c leaderConn) Read(b []byte) (int, error) {
	var end time.Time
	if c.network.receiving.Load() {
		end = time.Now().Add(helloTime)
	}
	c.SetReadDeadline(end)
	n, err := c.Conn.Read(b)
	if err != nil {
		c.Close() // raft reads on
	}
	if err != nil && c.network.over.Err() != nil {
		err = io.EOF // this node ends, and raft would log anything else
	}
	return n, err
}
