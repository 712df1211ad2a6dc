// This file holds the Raft transport, which guards the RPCs that Raft sends and receives. The
// connections below it are in raft_network.go.
//
// It also lists every workaround for hashicorp/raft 1.7, with what would happen without it and when
// it can be removed. Issue numbers refer to hashicorp/raft.
//
// Safety workarounds, without which committed changes are lost or replicas diverge:
//
//   - guardedTransport.SetHeartbeatHandler: a heartbeat changes the term while a leader is about to
//     append. Needed until issue 695 is fixed.
//   - guardedTransport.check (commit index): a follower applies local entries that were never
//     committed. Needed until Raft caps the commit index at the entries that the leader sent.
//   - guardedTransport.check (votes): a node that lost its disk votes for a candidate that lacks
//     committed changes. Always needed.
//   - historyGuard.checkTerm and oldClusterGuard.checkRPC: a node from before a restore deposes the
//     new cluster's leader, or mixes its log into that cluster's. Needed until RPCs carry a cluster ID.
//   - historyGuard.check: two clusters with the same node IDs merge their logs. Needed until RPCs
//     carry a cluster ID.
//   - guardedTransport.AppendEntries (awaitDurable) and AppendEntriesPipeline: Raft commits an entry
//     whose copy on the leader is not on disk. Needed while raftLog.StoreLogs writes in the background.
//   - raftLog.Set: a node that crashes while voting can vote twice in one term. Needed until issue
//     661 is fixed.
//   - raftLog.DeleteRange: a node discards applied entries that other nodes lost. Always needed.
//   - raftLog.discardSuperseded and cachedLog: installing a snapshot leaves a gap in the log, on which
//     the next start panics, or entries that were never committed. Needed until Raft deletes the
//     older entries itself.
//   - snapshotStore.List and Open: Raft skips a corrupt snapshot and uses an older one or none.
//     Needed until Raft fails instead.
//   - nodeAddr: two nodes with the same listen address win the same term. Needed until Raft records
//     votes by ID.
//   - readIndex.verifyQuorum: a leader that was paused serves overwritten values. Needed until
//     VerifyLeader counts only responses to requests sent after the call.
//
// Liveness workarounds, without which the cluster stalls temporarily or forever:
//
//   - guardedTransport.AppendEntriesPipeline: after rejecting one append, a follower receives no
//     entries until the leader changes (issue 612). Also needed for safety.
//   - guardedTransport.deliverCommitFirst: a follower applies a commit only after it has synced the
//     next entries. Needed until Raft reads the commit index first.
//   - guardedTransport.check (disk space): a full disk stops the node, or Raft treats unwritten
//     entries as stored. Needed until Raft survives a failed append.
//   - disk.trackOp: a leader with a hung disk stays leader and commits nothing. Needed until issues
//     503 and 666 are fixed.
//   - raftNode.transferLeadership: after a failed transfer, the leader rejects all writes. Needed
//     until issue 696 is fixed.
//   - nodeStatus.isCaughtUp: writes are blocked while the successor catches up. Needed until Raft
//     transfers leadership only to the most up-to-date node.
//   - awaitFuture: a future may never complete. Needed until issue 498 is fixed.
//   - guardedTransport.AppendEntries (retry): a restarted node waits up to ten seconds for entries.
//     Needed until Raft backs off less (issue 73).
//   - guardedTransport.AppendEntries (size): a follower receives and syncs 64 large values at once.
//     Needed until Raft limits batches by size.
//   - outboundRaftConn: a large append times out on a slow link, and is resent forever. Needed until
//     Raft scales its timeout by size, as it does for a snapshot.
//   - guardedTransport.announceCommit: a follower learns of a commit up to 40 ms late, which delays
//     its watches and the writes that it forwards. Needed until Raft sends the commit index as soon
//     as it advances (issue 282). The method's comment explains why this is safe.
//   - guardedTransport.InstallSnapshot: the leader sends a snapshot to a full disk over and over.
//     Needed until Raft checks for space first.
//   - guardedTransport.matchSnapshot: after one lost response, a follower receives the same snapshot
//     until the leader changes. Needed until Raft compares the previous entry with its snapshot.
//   - failover.monitor: a failover takes two to three election timeouts. Needed until Raft lets its
//     user report a lost leader.
//   - guardedTransport.redialing: on pooled connections that a restart or a firewall broke, an election
//     fails, or a leader backs off until its followers replace it. Needed until Raft redials.
//   - inboundRaftConn: a leader that stalls while sending a snapshot keeps the receiver from
//     voting. Needed until Raft receives snapshots outside its main loop.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A guardedTransport wraps Raft's network transport and filters out RPCs that Raft would mishandle.
type guardedTransport struct {
	*raft.NetworkTransport
	node *raftNode
	rpcs chan raft.RPC // incoming RPCs that passed check

	lastWarning atomic.Int64 // when a leader of another cluster was last logged, in Unix nanoseconds
}

// maxPooledConns limits the idle Raft connections to each node.
const maxPooledConns = 4

// A Raft RPC may take raftTimeout, plus the time to send it at minReplicationRate. Elections do not
// wait that long.
const (
	raftTimeout        = 10 * time.Second
	minReplicationRate = raft.DefaultTimeoutScale / 10 // bytes per second, as Raft allows a snapshot
)

// openTransport returns a Raft transport that uses the node's network.
func openTransport(n *raftNode, log hclog.Logger) *guardedTransport {
	conf := raft.NetworkTransportConfig{
		Stream:  raftStream{n.network.listen(n.network.raftConns), n.histories.admit},
		Logger:  log,
		MaxPool: maxPooledConns,
		Timeout: raftTimeout,
	}
	return newGuardedTransport(raft.NewNetworkTransportWithConfig(&conf), n)
}

func newGuardedTransport(inner *raft.NetworkTransport, n *raftNode) *guardedTransport {
	t := &guardedTransport{NetworkTransport: inner, node: n, rpcs: make(chan raft.RPC)}
	go func() {
		for rpc := range inner.Consumer() {
			if err := t.check(rpc); err != nil {
				rejectRPC(rpc, err)
				continue
			}
			t.deliverCommitFirst(rpc)
			t.deliver(rpc)
		}
	}()
	return t
}

// Consumer implements raft.Transport.
func (t *guardedTransport) Consumer() <-chan raft.RPC { return t.rpcs }

// deliverCommitFirst lets a follower apply committed entries while it syncs new ones, instead of
// afterwards. It delivers the request without its entries, as the leader could have sent it.
func (t *guardedTransport) deliverCommitFirst(rpc raft.RPC) {
	req, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if !ok || len(req.Entries) == 0 {
		return
	}
	notice := *req
	notice.Entries = nil
	notice.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry)
	if notice.LeaderCommitIndex > t.node.store.applied().index {
		t.deliver(raft.RPC{Command: &notice, RespChan: make(chan raft.RPCResponse, 1)})
	}
}

// deliver passes an RPC to Raft and tracks whether a snapshot is being received.
func (t *guardedTransport) deliver(rpc raft.RPC) {
	if req, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
		t.matchSnapshot(req)
	}
	_, isSnapshot := rpc.Command.(*raft.InstallSnapshotRequest)
	if isSnapshot {
		t.node.network.receivingSnapshot.Store(true)
	}
	t.rpcs <- rpc
	// Raft handles RPCs one at a time, so accepting this one means that any snapshot is finished.
	if !isSnapshot {
		t.node.network.receivingSnapshot.Store(false)
	}
}

// matchSnapshot makes Raft accept a previous entry that is the last one of this node's snapshot. Once
// the log has a later entry, Raft would look only in the log. It does not check index 0.
func (t *guardedTransport) matchSnapshot(req *raft.AppendEntriesRequest) {
	snapshot := t.node.snapshots.lastDurable()
	if req.PrevLogEntry == snapshot.Index && req.PrevLogTerm == snapshot.Term {
		req.PrevLogEntry = 0
		req.PrevLogTerm = 0
	}
}

// check returns an error if an incoming RPC must not reach Raft. That includes entries for which
// there is no disk space, because Raft does not survive a partially failed append.
func (t *guardedTransport) check(rpc raft.RPC) error {
	termErr := t.node.histories.checkCallerTerm(rpcSender(rpc), rpcTerm(rpc))
	if err := t.node.oldCluster.checkRPC(rpc); err != nil {
		isExplained := err == errSoleVoter || termErr != nil || t.node.oldCluster.blockReason() != ""
		unexpected := !isExplained && !t.node.oldCluster.isFormerLeader(rpcTerm(rpc))
		if unexpected && time.Since(time.Unix(0, t.lastWarning.Load())) > 10*time.Second {
			t.lastWarning.Store(time.Now().UnixNano())
			t.node.log.Error("rejected a leader of another cluster; find out which cluster has your data, "+
				"and restart the other one's nodes with empty data directories", "from", rpcSender(rpc), "error", err)
		}
		return err
	}
	if termErr != nil {
		return termErr
	}
	if err := t.node.histories.checkCaller(rpcSender(rpc)); err != nil {
		return err
	}
	switch cmd := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if t.node.catchingUp() {
			return errors.New("this node started empty and does not vote until it has caught up")
		}
		return t.node.disk.checkLogKept()
	case *raft.TimeoutNowRequest:
		return t.node.disk.checkLogKept()
	case *raft.AppendEntriesRequest:
		if cmd.Term >= t.node.term() {
			t.node.oldCluster.followedTerm.Store(cmd.Term)
			t.node.failover.heardFrom(rpcSender(rpc), cmd.Term)
		}
		// Beyond the entries in this request, the local log may hold some that were never
		// committed. Cap the commit index so that Raft does not apply them.
		cmd.LeaderCommitIndex = min(cmd.LeaderCommitIndex, cmd.PrevLogEntry+uint64(len(cmd.Entries)))
		if len(cmd.Entries) > 0 {
			return t.node.disk.checkReplicationSpace(0)
		}
	case *raft.InstallSnapshotRequest:
		return t.node.disk.checkReplicationSpace(uint64(cmd.Size))
	}
	return nil
}

// rpcSender returns the ID of the node that sent an RPC.
func rpcSender(rpc raft.RPC) string {
	return string(rpc.Command.(raft.WithRPCHeader).GetRPCHeader().ID)
}

// rpcTerm returns the term of the node that sent an RPC, or 0 if the RPC has none.
func rpcTerm(rpc raft.RPC) uint64 {
	switch cmd := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		return cmd.Term
	case *raft.InstallSnapshotRequest:
		return cmd.Term
	case *raft.RequestVoteRequest:
		return cmd.Term
	case *raft.RequestPreVoteRequest:
		return cmd.Term
	}
	return 0 // a leader sends TimeoutNow only after a successful append
}

// rejectRPC responds to an RPC with an error, bypassing Raft.
func rejectRPC(rpc raft.RPC, err error) {
	if rpc.Reader == nil {
		rpc.Respond(nil, err)
		return
	}
	go func() {
		io.Copy(io.Discard, rpc.Reader) // the sender reads the response only after the whole snapshot
		rpc.Respond(nil, err)
	}()
}

// SetHeartbeatHandler implements raft.Transport. It ignores Raft's handler, which runs concurrently
// with the main loop: a heartbeat from a later term could change the term while a leader is about
// to append. That leader would write an entry in its successor's term, and the replicas would
// diverge.
//
// The replacement never changes Raft's state. It acknowledges heartbeats from the current leader
// directly, so that a follower whose main loop is waiting for the disk does not appear dead. All
// other heartbeats go through the main loop.
func (t *guardedTransport) SetHeartbeatHandler(func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if err := t.check(rpc); err != nil {
			rejectRPC(rpc, err)
			return
		}
		heartbeat := rpc.Command.(*raft.AppendEntriesRequest)
		r := t.node.raft.Load()
		_, leader := r.LeaderWithID()
		isFollowerInTerm := r.State() == raft.Follower && r.CurrentTerm() == heartbeat.Term
		fromCurrentLeader := isFollowerInTerm && string(leader) == string(heartbeat.ID)
		if !fromCurrentLeader {
			t.rpcs <- rpc
			return
		}
		rpc.Respond(&raft.AppendEntriesResponse{
			ProtocolVersion: raft.ProtocolVersionMax,
			Term:            heartbeat.Term,
			LastLog:         r.LastIndex(),
			Success:         true,
		}, nil)

		// Tell Raft that the leader is alive. If it is busy, it is most likely handling that
		// leader's entries.
		select {
		case t.rpcs <- raft.RPC{Command: heartbeat, RespChan: make(chan raft.RPCResponse, 1)}:
		default:
		}
	})
}

// maxAppendBytes is the approximate size limit of one AppendEntries request, and so of one write on
// a follower. It takes two seconds at 20 Mbit/s. A lower limit would cause more repeated reads,
// because Raft always loads 64 entries and reloads those that were not sent. Only tests change it.
var maxAppendBytes = 4 << 20

// AppendEntries implements raft.Transport. Raft limits a request by entry count only, so this
// method trims args.Entries to maxAppendBytes. Raft then continues after the last entry left in
// args.
//
// Raft backs off for up to ten seconds after failing to reach a node. To avoid that, requests other
// than heartbeats are retried here until the node is reachable or this node loses leadership.
func (t *guardedTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress,
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	isHeartbeat := args.PrevLogEntry == 0 && len(args.Entries) == 0
	args.Entries = limitEntries(args.Entries)
	for {
		m, isMember := t.node.members.get(string(id))
		var err error
		if m.hasJoined() {
			err = t.redialing(id, func() error { return t.NetworkTransport.AppendEntries(id, to, args, resp) })
		} else {
			err = peerDialError(m.Id, errors.New("node has not joined since the cluster was restored from a backup"))
		}

		isAccepted := err == nil && resp.Success
		isReplicated := isAccepted && len(args.Entries) > 0
		if isReplicated { // Raft may commit as soon as it has the response
			t.node.logs.awaitDurable(args.Entries[len(args.Entries)-1].Index)
		}
		// A queued command will carry the commit index.
		if isReplicated && len(t.node.queue) == 0 {
			notice := newCommitNotice(args) // before returning, because Raft reuses args
			go func() {
				// After this timeout, Raft sends the commit index itself.
				ctx, cancel := context.WithTimeout(t.node.ctx, commitTimeout)
				defer cancel()
				t.announceCommit(ctx, id, to, notice)
			}()
		}

		memberUnreachable := isDialError(err) && isMember
		retry := memberUnreachable && !isHeartbeat && t.node.isLeaderInTerm(args.Term)
		if !retry || !sleepContext(t.node.ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// AppendEntriesPipeline implements raft.Transport. It turns pipelining off, which would bypass
// AppendEntries and its wait for the leader's disk. Benchmarks showed no gain from it.
func (*guardedTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// commitTimeout is Raft's CommitTimeout: after one to two times this period without new entries, the
// leader sends its commit index. A shorter one would increase the load on an idle cluster. Only
// tests change it.
var commitTimeout = 20 * time.Millisecond

// newCommitNotice returns an empty request that declares the last entry of sent to be committed.
func newCommitNotice(sent *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	notice, last := *sent, sent.Entries[len(sent.Entries)-1]
	notice.Entries = nil
	notice.PrevLogEntry, notice.PrevLogTerm = last.Index, last.Term
	notice.LeaderCommitIndex = last.Index
	return &notice
}

// announceCommit sends a commit notice to a follower once this node has applied the notice's entry.
// It gives up when ctx is done, or if newer entries are about to carry the commit index anyway.
//
// The notice is a request that Raft itself could have sent. An applied index is committed, but the
// entry there may be a successor's, which replaced the one that the follower holds. This node adopts
// a successor's term before it accepts such an entry, and terms never decrease. So if it still leads
// in the notice's term after the wait, the applied entry is the one that it sent. The follower checks
// the term and the previous entry as usual, so a late notice has no effect. The response never
// reaches Raft, so it counts neither as replication progress nor as contact with the follower.
func (t *guardedTransport) announceCommit(ctx context.Context, id raft.ServerID, to raft.ServerAddress, notice *raft.AppendEntriesRequest) {
	n, index := t.node, notice.LeaderCommitIndex
	if !n.store.waitUntil(ctx, func(s *appliedState) bool { return s.index >= index }) || !n.isLeaderInTerm(notice.Term) {
		return
	}
	if n.raft.Load().LastIndex() > index || len(n.queue) > 0 {
		return
	}
	t.NetworkTransport.AppendEntries(id, to, notice, new(raft.AppendEntriesResponse)) // never retried
}

// limitEntries returns the longest prefix of entries within maxAppendBytes, but at least one entry.
func limitEntries(entries []*raft.Log) []*raft.Log {
	size := 0
	for i, e := range entries {
		size += len(e.Data)
		if i > 0 && size > maxAppendBytes {
			return slices.Clone(entries[:i]) // lets the others be freed
		}
	}
	return entries
}

// InstallSnapshot implements raft.Transport. It first checks that the receiver has enough disk
// space, because Raft would otherwise resend the whole snapshot over and over.
func (t *guardedTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress,
	args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	var reason string
	path := "/room?snapshot=" + strconv.FormatInt(args.Size, 10)
	err := t.node.network.send(t.node.ctx, peerRequest{id: string(id), path: path, timeout: rpcTimeout}, &reason)
	if err == nil && reason != "" { // on an error, let Raft try, and report the failure itself
		return fmt.Errorf("node %s has no space for a snapshot: %s", id, reason)
	}
	return t.NetworkTransport.InstallSnapshot(id, to, args, resp, data)
}

// RequestVote implements raft.Transport.
func (t *guardedTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if err := t.node.disk.checkLogKept(); err != nil { // a candidate votes for itself
		return err
	}
	return t.redialing(id, func() error { return t.NetworkTransport.RequestVote(id, to, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *guardedTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if err := t.node.disk.checkLogKept(); err != nil {
		return err
	}
	return t.redialing(id, func() error { return t.NetworkTransport.RequestPreVote(id, to, args, resp) })
}

// TimeoutNow implements raft.Transport.
func (t *guardedTransport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.redialing(id, func() error { return t.NetworkTransport.TimeoutNow(id, to, args, resp) })
}

// redialing sends an RPC, and repeats it until it has tried a new connection. Pooled ones break when a
// peer restarts or a firewall resets them. Each would cost a candidate an election timeout, and a
// leader a heartbeat. Always dialing would cost a TLS handshake for every vote, and nodes with little
// CPU time would never finish one.
func (t *guardedTransport) redialing(id raft.ServerID, send func() error) error {
	if conflict := t.node.histories.conflict(string(id)); conflict != nil { // a connection may predate it
		return peerDialError(string(id), conflict)
	}
	start := time.Now()
	for attempt := 0; ; attempt++ {
		err := send()
		isOver := time.Since(start) > t.node.electionTimeout()
		if !isBrokenConnection(err) || attempt == maxPooledConns || isOver {
			return err
		}
	}
}

// isBrokenConnection reports whether an RPC failed because an established connection was closed or reset.
func isBrokenConnection(err error) bool {
	if decoding, ok := err.(interface{ Cause() error }); ok { // msgpack's errors have no Unwrap
		err = decoding.Cause()
	}
	if _, isNetwork := errors.AsType[*net.OpError](err); isNetwork {
		return !isDialError(err) && !errors.Is(err, os.ErrDeadlineExceeded)
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// A raftStream adapts a network to raft.StreamLayer. Closing it closes the whole network.
type raftStream struct {
	protocolListener
	admit func(ctx context.Context, id string) error // decides whether Raft may use a new connection
}

// Close implements net.Listener.
func (s raftStream) Close() error {
	s.stopListening()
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
		return nil, peerDialError(id, err)
	}
	return &outboundRaftConn{Conn: c}, nil
}

// An outboundRaftConn extends the deadline of an RPC by its size. Progress would be no measure, because
// the kernel and proxies accept megabytes long before the peer has them. A dead peer still fails its
// heartbeats, and deadPeerTimeout still applies.
type outboundRaftConn struct {
	net.Conn
	requested time.Time // the deadline that Raft has set for the current RPC
	bySize    time.Time // the deadline for what has been written of it
}

// SetDeadline implements net.Conn. Raft calls it at the start of each RPC.
func (c *outboundRaftConn) SetDeadline(t time.Time) error {
	c.requested = t
	c.bySize = time.Now().Add(raftTimeout)
	return c.Conn.SetDeadline(t)
}

// Write implements net.Conn.
func (c *outboundRaftConn) Write(b []byte) (int, error) {
	if seconds := len(b) / minReplicationRate; seconds > 0 { // Raft writes up to 256 KiB, or one entry
		c.bySize = c.bySize.Add(time.Duration(seconds) * time.Second)
		c.Conn.SetDeadline(laterTime(c.requested, c.bySize))
	}
	return c.Conn.Write(b)
}

// Accept implements net.Listener.
func (s raftStream) Accept() (net.Conn, error) {
	c, err := s.protocolListener.Accept()
	if err != nil {
		<-s.listenCtx.Done() // until Raft closes the stream, it would log the error and retry
	}
	s.lastRaftAccept.Store(new(time.Now()))
	return inboundRaftConn{c, s.network}, err
}

// An inboundRaftConn times out if it goes idle while a snapshot is being received. Raft receives
// snapshots in its main loop, so a stalled leader would keep this node from voting for a new one.
type inboundRaftConn struct {
	net.Conn
	network *network
}

// Read implements net.Conn.
func (c inboundRaftConn) Read(b []byte) (int, error) {
	var deadline time.Time
	if c.network.receivingSnapshot.Load() {
		deadline = time.Now().Add(handshakeTimeout)
	}
	c.SetReadDeadline(deadline)
	n, err := c.Conn.Read(b)
	if err != nil {
		c.Close() // Raft would keep reading
		if c.network.ctx.Err() != nil {
			err = io.EOF // Raft would log any other error during shutdown
		}
	}
	return n, err
}
