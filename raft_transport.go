// This file holds the network layer between nodes: the Raft transport, and below it the Raft port
// with its handshake and mutual TLS.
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
//   - oldClusterGuard.checkRPC: a node from before a restore mixes its log into the new cluster's.
//     Needed until RPCs carry a cluster ID.
//   - historyGuard.check: two clusters with the same node IDs merge their logs. Needed until RPCs
//     carry a cluster ID.
//   - raftLog.Set: a node that crashes while voting can vote twice in one term. Needed until issue
//     661 is fixed.
//   - raftLog.DeleteRange: a node discards applied entries that other nodes lost. Always needed.
//   - raftLog.closeGap: installing a snapshot leaves a gap in the log, and the next start panics.
//     Needed until Raft deletes the older entries itself.
//   - snapshotStore.List and Open: Raft skips a corrupt snapshot and uses an older one or none.
//     Needed until Raft fails instead.
//   - nodeAddr: two nodes with the same listen address win the same term. Needed until Raft records
//     votes by ID.
//   - readIndex.verifyQuorum: a leader that was paused serves overwritten values. Needed until
//     VerifyLeader counts only responses to requests sent after the call.
//
// Liveness workarounds, without which the cluster stalls temporarily or forever:
//
//   - openTransport (MaxRPCsInFlight): after rejecting one append, a follower receives no entries
//     until the leader changes. Needed until issue 612 is fixed.
//   - guardedTransport.check (disk space): a full disk stops the node, or Raft treats unwritten
//     entries as stored. Needed until Raft survives a failed append.
//   - disk.trackOp: a leader with a hung disk stays leader and commits nothing. Needed until issues
//     503 and 666 are fixed.
//   - raftNode.transferLeadership: after a failed transfer, the leader rejects all writes. Needed
//     until issue 696 is fixed.
//   - raftNode.isCaughtUp: writes are blocked while the successor catches up. Needed until Raft
//     transfers leadership only to the most up-to-date node.
//   - awaitFuture: a future may never complete. Needed until issue 498 is fixed.
//   - guardedTransport.AppendEntries (retry): a restarted node waits up to ten seconds for entries.
//     Needed until Raft backs off less (issue 73).
//   - guardedTransport.AppendEntries (size): a batch of 64 large values always times out on a slow
//     link. Needed until Raft limits batches by size.
//   - guardedTransport.announceCommit: a follower learns of a commit up to 40 ms late, which delays
//     its watches and the writes that it forwards. Needed until Raft sends the commit index as soon
//     as it advances (issue 282). The method's comment explains why this is safe.
//   - guardedTransport.InstallSnapshot: the leader sends a snapshot to a full disk over and over.
//     Needed until Raft checks for space first.
//   - guardedTransport.redialing: an election fails on pooled connections that a restart broke.
//     Needed until Raft redials.
//   - inboundRaftConn: a leader that stalls while sending a snapshot keeps the receiver from
//     voting. Needed until Raft receives snapshots outside its main loop.

package main

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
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

// openTransport returns a Raft transport that uses the node's network.
func openTransport(n *raftNode, log hclog.Logger) *guardedTransport {
	conf := raft.NetworkTransportConfig{
		Stream: raftStream{n.network.listen(n.network.raftConns), n.histories.check},
		Logger: log,
		// With pipelining, a rejected append can stop replication while heartbeats look healthy.
		// Benchmarks showed no gain from it.
		MaxRPCsInFlight: 1,
		MaxPool:         maxPooledConns,
		// Long enough for a batch of large values on a slow network. Elections do not wait for it.
		Timeout: 10 * time.Second,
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
			t.deliver(rpc)
		}
	}()
	return t
}

// Consumer implements raft.Transport.
func (t *guardedTransport) Consumer() <-chan raft.RPC { return t.rpcs }

// deliver passes an RPC to Raft and tracks whether a snapshot is being received.
func (t *guardedTransport) deliver(rpc raft.RPC) {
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

// check returns an error if an incoming RPC must not reach Raft. That includes entries for which
// there is no disk space, because Raft does not survive a partially failed append.
func (t *guardedTransport) check(rpc raft.RPC) error {
	if err := t.node.oldCluster.checkRPC(rpc); err != nil {
		unexpected := err != errSoleVoter && !t.node.oldCluster.atRisk()
		if unexpected && time.Since(time.Unix(0, t.lastWarning.Load())) > 10*time.Second {
			t.lastWarning.Store(time.Now().UnixNano())
			t.node.log.Error("rejected a leader of another cluster; find out which cluster has your data, "+
				"and restart the other one's nodes with empty data directories", "from", rpcSender(rpc), "error", err)
		}
		return err
	}
	if err := t.node.histories.checkCaller(rpcSender(rpc)); err != nil {
		return err
	}
	switch cmd := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if t.node.catchingUp() {
			return errors.New("this node lost its data and does not vote until it has caught up")
		}
	case *raft.AppendEntriesRequest:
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

// campaign starts an election immediately instead of after the election timeout.
func (t *guardedTransport) campaign() {
	t.rpcs <- raft.RPC{
		Command:  &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}},
		RespChan: make(chan raft.RPCResponse, 1),
	}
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
		fromCurrentLeader := r.State() == raft.Follower && r.CurrentTerm() == heartbeat.Term &&
			string(leader) == string(heartbeat.ID)
		if !fromCurrentLeader {
			t.rpcs <- rpc
			return
		}
		rpc.Respond(&raft.AppendEntriesResponse{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax},
			Term:      heartbeat.Term,
			LastLog:   r.LastIndex(),
			Success:   true,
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
// because Raft always loads 64 entries and reloads those that were not sent.
const maxAppendBytes = 4 << 20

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
		hasJoined := m.voter || !m.idOnly
		var err error
		if conflict := t.node.histories.conflict(m.Id); conflict != nil {
			err = peerDialError(m.Id, conflict)
		} else if hasJoined {
			err = t.NetworkTransport.AppendEntries(id, to, args, resp)
		} else {
			err = peerDialError(m.Id, errors.New("node has not joined since the cluster was restored from a backup"))
		}
		// A queued proposal will carry the commit index.
		if err == nil && resp.Success && len(args.Entries) > 0 && len(t.node.proposals) == 0 {
			notice := newCommitNotice(args) // before returning, because Raft reuses args
			go func() {
				// After this timeout, Raft sends the commit index itself.
				ctx, cancel := context.WithTimeout(t.node.ctx, commitTimeout)
				defer cancel()
				t.announceCommit(ctx, id, to, notice)
			}()
		}
		retry := isDialError(err) && isMember && !isHeartbeat && t.node.isLeaderInTerm(args.Term)
		if !retry || !sleepContext(t.node.ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// commitTimeout is Raft's CommitTimeout: after one to two times this period without new entries, the
// leader sends its commit index. A shorter one would increase the load on an idle cluster.
const commitTimeout = 20 * time.Millisecond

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
	if n.raft.Load().LastIndex() > index || len(n.proposals) > 0 {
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
			return entries[:i]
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
	return t.redialing(id, func() error { return t.NetworkTransport.RequestVote(id, to, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *guardedTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.redialing(id, func() error { return t.NetworkTransport.RequestPreVote(id, to, args, resp) })
}

// TimeoutNow implements raft.Transport.
func (t *guardedTransport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.redialing(id, func() error { return t.NetworkTransport.TimeoutNow(id, to, args, resp) })
}

// redialing sends an RPC of an election, and repeats it until it has tried a new connection. Pooled
// ones break when a peer restarts, and each would cost an election timeout. Always dialing would
// cost a TLS handshake for every vote, and nodes with little CPU time would never finish one.
func (t *guardedTransport) redialing(id raft.ServerID, send func() error) error {
	if conflict := t.node.histories.conflict(string(id)); conflict != nil { // a connection may predate it
		return peerDialError(string(id), conflict)
	}
	start := time.Now()
	for attempt := 0; ; attempt++ {
		err := send()
		isOver := time.Since(start) > t.node.electionTimeout()
		if err == nil || isDialError(err) || isOver || attempt == maxPooledConns {
			return err
		}
	}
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
	return c, nil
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

// A network accepts and dials connections between nodes. Two protocols share the Raft port: Raft's
// own, and HTTP for peer RPCs and forwarded writes.
//
// If the cluster has a secret, a connection starts with mutual TLS, in which each side proves its
// node ID. The dialer then sends a line with the protocol and the ID of the node it wants, such as
// "raft node2" or "http node2". The listener replies with a zero byte, or closes the connection if
// it is a different node. The dialer thus knows that it reached the right node before sending data.
type network struct {
	id        string
	ln        net.Listener
	addresses func(id string) []string // returns a node's candidate host:port addresses
	log       *slog.Logger
	raftConns chan net.Conn   // accepted Raft connections
	httpConns chan net.Conn   // accepted HTTP connections
	ctx       context.Context // canceled by Close
	cancel    context.CancelFunc

	raftStarted       atomic.Bool               // whether Raft is accepting connections
	lastEarlyDial     atomic.Int64              // last Raft connection before that, in Unix nanoseconds
	lastRaftAccept    atomic.Pointer[time.Time] // when the latest Raft connection was accepted
	receivingSnapshot atomic.Bool

	keyring          atomic.Pointer[keyring] // nil for plaintext
	rpcTransport     atomic.Pointer[http.Transport]
	forwardTransport atomic.Pointer[http.Transport]

	mu          sync.Mutex         // guards the fields below
	handshaking []net.Conn         // unauthenticated inbound connections, oldest first
	conns       map[*peerConn]bool // established connections
	lastWarning time.Time          // when a rejected connection was last logged
}

const (
	// handshakeTimeout limits connection setup, both inbound and outbound.
	handshakeTimeout = 5 * time.Second

	// maxHandshakes limits concurrent inbound handshakes. Beyond it, the oldest is dropped, so a
	// real peer gets in if it completes two round trips before this many other connections arrive.
	maxHandshakes = 256

	// maxForwardedWrites limits concurrent forwarded writes. Others wait, so that a burst cannot
	// evict other handshakes on the leader.
	maxForwardedWrites = maxHandshakes / 2

	// deadPeerTimeout closes a connection whose peer has stopped acknowledging packets. A machine
	// that loses power does not close its connections.
	deadPeerTimeout = 10 * time.Second

	// peerIdleTimeout is how long the server keeps an idle HTTP connection open.
	peerIdleTimeout = 2 * time.Minute
)

func newNetwork(id string, ln net.Listener, addresses func(string) []string, log *slog.Logger) *network {
	nw := &network{
		id: id, ln: ln, addresses: addresses, log: log,
		raftConns: make(chan net.Conn), httpConns: make(chan net.Conn),
		conns: map[*peerConn]bool{},
	}
	nw.ctx, nw.cancel = context.WithCancel(context.Background())
	return nw
}

// setSecrets replaces the cluster secrets. New connections authenticate with the first secret and
// accept any of them, or use plaintext if there are none. Existing connections that depend on a
// removed secret are closed.
func (nw *network) setSecrets(secrets []nodeSecret) error {
	ring, err := newKeyring(secrets, nw.id)
	if err != nil {
		return err
	}
	nw.mu.Lock()
	nw.keyring.Store(ring)
	for c := range nw.conns {
		if !ring.trusts(c.peerID, c.peerKey) {
			c.raw.Close() // a TLS close could block
			delete(nw.conns, c)
		}
	}
	nw.mu.Unlock()

	for _, old := range []*http.Transport{
		nw.rpcTransport.Swap(nw.newTransport(16)),
		nw.forwardTransport.Swap(nw.newTransport(maxForwardedWrites)),
	} {
		if old != nil {
			old.CloseIdleConnections() // active ones close when they become idle
		}
	}
	return nil
}

// newTransport returns an HTTP transport for URLs whose host is a node ID.
func (nw *network) newTransport(maxConns int) *http.Transport {
	return &http.Transport{
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			id, _, err := net.SplitHostPort(addr)
			if err != nil {
				return nil, err
			}
			return nw.dial(ctx, "http", id)
		},
		MaxConnsPerHost:     maxConns,
		MaxIdleConnsPerHost: maxConns,
		IdleConnTimeout:     peerIdleTimeout / 2,
		DisableCompression:  true,
	}
}

// securityMode returns the "transport" field of /health/ready.
func (nw *network) securityMode() string {
	if nw.keyring.Load() == nil {
		return "plaintext"
	}
	return "tls"
}

// acceptLoop accepts connections until the network is closed.
func (nw *network) acceptLoop() {
	for {
		c, err := nw.ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			sleepContext(nw.ctx, 10*time.Millisecond) // most likely too many open files
			continue
		}
		nw.mu.Lock()
		if len(nw.handshaking) == maxHandshakes {
			nw.handshaking[0].Close()
			nw.handshaking = slices.Delete(nw.handshaking, 0, 1)
		}
		nw.handshaking = append(nw.handshaking, c)
		nw.mu.Unlock()
		go nw.handleConn(c)
	}
}

// handleConn authenticates an inbound connection and queues it for its protocol's listener.
func (nw *network) handleConn(raw net.Conn) {
	raw.SetDeadline(time.Now().Add(handshakeTimeout))
	c := nw.newConn(raw)
	queue, err := nw.acceptHandshake(c)
	if err != nil {
		c.Close()
		nw.logRejected(raw, err)
		return
	}
	raw.SetDeadline(time.Time{})

	select {
	case queue <- c:
	case <-nw.ctx.Done():
		c.Close()
	}
}

var errRaftNotStarted = errors.New("raft has not started yet")

// acceptHandshake completes and acknowledges an inbound handshake. It returns the queue for the
// requested protocol.
func (nw *network) acceptHandshake(c *peerConn) (queue chan net.Conn, err error) {
	queue, err = c.serverHandshake()
	nw.mu.Lock()
	nw.handshaking = slices.DeleteFunc(nw.handshaking, func(o net.Conn) bool { return o == c.raw })
	nw.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if err := nw.register(c); err != nil {
		return nil, err
	}
	if queue == nw.raftConns && !nw.raftStarted.Load() {
		nw.lastEarlyDial.Store(time.Now().UnixNano())
		return nil, errRaftNotStarted
	}
	_, err = c.Write([]byte{0})
	return queue, err
}

// logRejected logs a failed handshake unless the cause is routine. It is rate limited so that
// unauthenticated clients cannot flood the log.
func (nw *network) logRejected(raw net.Conn, err error) {
	routine := nw.ctx.Err() != nil || errors.Is(err, errRaftNotStarted) ||
		errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	nw.mu.Lock()
	defer nw.mu.Unlock()
	if routine || time.Since(nw.lastWarning) < 10*time.Second {
		return
	}
	nw.lastWarning = time.Now()
	nw.log.Warn("rejected a connection to the Raft port", "source", raw.RemoteAddr().String(), "error", err)
}

// A protocolListener is a net.Listener for one of the protocols on the Raft port. Closing it leaves
// the other protocol open.
type protocolListener struct {
	*network
	incoming      chan net.Conn
	listenCtx     context.Context // canceled by Close
	stopListening context.CancelFunc
}

// listen returns a listener for nw.raftConns or nw.httpConns.
func (nw *network) listen(queue chan net.Conn) protocolListener {
	ctx, cancel := context.WithCancel(context.Background())
	return protocolListener{nw, queue, ctx, cancel}
}

// Accept implements net.Listener. It fails once the network or the listener is closed.
func (l protocolListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.incoming:
		return c, nil
	case <-l.ctx.Done():
	case <-l.listenCtx.Done():
	}
	return nil, net.ErrClosed
}

// Close implements net.Listener.
func (l protocolListener) Close() error {
	l.stopListening()
	return nil
}

// Addr implements net.Listener.
func (l protocolListener) Addr() net.Addr { return nodeAddr(l.id) }

// A nodeAddr is a node ID used as a net.Addr. Raft records a vote by the candidate's local address,
// which must therefore be unique and stable.
type nodeAddr string

func (nodeAddr) Network() string { return "node" }

func (a nodeAddr) String() string { return string(a) }

// dial connects to a node at any of its known addresses.
func (nw *network) dial(ctx context.Context, protocol, id string) (net.Conn, error) {
	return nw.dialAny(ctx, protocol, id, nw.addresses(id))
}

// dialAny dials all addresses concurrently and returns the first connection that reaches the node.
func (nw *network) dialAny(ctx context.Context, protocol, id string, addresses []string) (net.Conn, error) {
	if len(addresses) == 0 {
		return nil, fmt.Errorf("dial node %s: no known address", id)
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(nw.ctx, cancel)()

	var connected atomic.Bool
	connect := func(address string) (net.Conn, error) {
		raw, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		c := nw.newConn(raw)
		if err := c.clientHandshake(ctx, protocol, id); err != nil {
			raw.Close()
			return nil, fmt.Errorf("%s: %w", address, err)
		}
		if connected.Swap(true) { // another address won the race
			c.Close()
			return nil, net.ErrClosed
		}
		return c, nil
	}
	var errs []error
	for r := range fanOut(addresses, connect) {
		if r.err == nil {
			return r.value, nil
		}
		errs = append(errs, r.err)
	}
	return nil, peerDialError(id, errors.Join(errs...))
}

// peerDialError wraps cause in an error for which isDialError is true.
func peerDialError(id string, cause error) error {
	return &net.OpError{Op: "dial", Net: "node " + id, Err: cause}
}

// isDialError reports whether err means that no connection was established.
func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

// register tracks an established connection. It fails if the peer's secret was removed, or the
// network closed, during the handshake.
func (nw *network) register(c *peerConn) error {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	if !nw.keyring.Load().trusts(c.peerID, c.peerKey) {
		return errors.New("cluster secrets changed during the handshake")
	}
	if nw.ctx.Err() != nil {
		return net.ErrClosed
	}
	nw.conns[c] = true
	return nil
}

// Close closes the listener and all connections, which unblocks calls to unresponsive nodes. It may
// be called more than once.
func (nw *network) Close() error {
	nw.cancel()
	nw.mu.Lock()
	defer nw.mu.Unlock()
	for c := range nw.conns {
		c.raw.Close()
	}
	return nw.ln.Close()
}

// A peerConn is an inbound or outbound connection to another node.
type peerConn struct {
	net.Conn // a TLS connection, or raw for plaintext
	raw      net.Conn
	network  *network
	keyring  *keyring // the keyring in effect when the connection was opened
	peerID   string   // the peer's authenticated node ID; "" for plaintext
	peerKey  string   // the peer's public key; "" for plaintext
}

func (nw *network) newConn(raw net.Conn) *peerConn {
	if tcp, ok := raw.(*net.TCPConn); ok {
		tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: deadPeerTimeout / 2, Interval: deadPeerTimeout / 4, Count: 2})
		setTCPUserTimeout(tcp, deadPeerTimeout)
	}
	return &peerConn{Conn: raw, raw: raw, network: nw, keyring: nw.keyring.Load()}
}

// serverHandshake authenticates the dialer and returns the queue for the protocol that it requests.
func (c *peerConn) serverHandshake() (queue chan net.Conn, err error) {
	if c.keyring != nil {
		notSelf := func(node string) bool { return node != c.network.id }
		if err := c.startTLS(tls.Server(c.raw, c.keyring.tlsConfig(notSelf))); err != nil {
			return nil, err
		}
	}
	// The dialer waits for the acknowledgment, so the buffer cannot read past the line.
	line, err := bufio.NewReaderSize(io.LimitReader(c.Conn, 100), 100).ReadString('\n')
	if err != nil {
		return nil, err
	}
	protocol, id, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
	if id != c.network.id {
		return nil, fmt.Errorf("connection is for node %.70q, but this is node %s", id, c.network.id)
	}
	switch protocol {
	case "raft":
		return c.network.raftConns, nil
	case "http":
		return c.network.httpConns, nil
	}
	return nil, errors.New("unknown protocol")
}

// clientHandshake performs the dialer's side of the handshake. On error the caller must close c.
func (c *peerConn) clientHandshake(ctx context.Context, protocol, id string) error {
	stop := context.AfterFunc(ctx, func() { c.raw.Close() })
	defer stop()
	if c.keyring != nil {
		isTarget := func(node string) bool { return node == id }
		if err := c.startTLS(tls.Client(c.raw, c.keyring.tlsConfig(isTarget))); err != nil {
			return err
		}
	}
	if _, err := fmt.Fprintf(c.Conn, "%s %s\n", protocol, id); err != nil {
		return err
	}
	if _, err := io.ReadFull(c.Conn, make([]byte, 1)); err != nil {
		return err
	}
	if !stop() {
		return ctx.Err() // the AfterFunc is closing the connection
	}
	return c.network.register(c)
}

// startTLS performs the TLS handshake and records the peer's identity.
func (c *peerConn) startTLS(conn *tls.Conn) error {
	if err := conn.Handshake(); err != nil {
		return err
	}
	c.Conn = conn
	c.peerID, c.peerKey = peerIdentity(conn.ConnectionState())
	return nil
}

// Close implements net.Conn.
func (c *peerConn) Close() error {
	c.network.mu.Lock()
	delete(c.network.conns, c)
	c.network.mu.Unlock()
	return c.Conn.Close()
}

// A keyring holds a node's certificate and the secrets with which it verifies peers. It is
// immutable. A nil keyring means that the cluster has no secret and uses plaintext.
type keyring struct {
	cert    tls.Certificate // derived from the first secret
	secrets []nodeSecret    // peers may use any of these
}

func newKeyring(secrets []nodeSecret, self string) (*keyring, error) {
	if len(secrets) == 0 {
		return nil, nil
	}
	key := secrets[0].deriveKey(self)
	template := &x509.Certificate{ // peers check only the name and the public key
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: self},
		NotBefore: time.Unix(0, 0).UTC(), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return &keyring{cert: tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, secrets: secrets}, err
}

// trusts reports whether publicKey is derived from one of the secrets for the given node ID. A nil
// keyring trusts only plaintext connections, whose key is "".
func (k *keyring) trusts(node, publicKey string) bool {
	if k == nil {
		return publicKey == ""
	}
	return validNodeID.MatchString(node) && slices.ContainsFunc(k.secrets, func(s nodeSecret) bool {
		return string(s.deriveKey(node).Public().(ed25519.PublicKey)) == publicKey
	})
}

// tlsConfig returns a configuration for either side of a connection. The peer must authenticate as
// a node for which allowed returns true.
func (k *keyring) tlsConfig(allowed func(node string) bool) *tls.Config {
	return &tls.Config{
		Certificates:       []tls.Certificate{k.cert},
		MinVersion:         tls.VersionTLS13,
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // there is no CA; VerifyConnection checks the public key instead
		VerifyConnection: func(s tls.ConnectionState) error {
			node, key := peerIdentity(s)
			if !k.trusts(node, key) {
				return errors.New("the peer does not have this cluster's secret; " +
					"compare Cluster.Secret or Cluster.Secrets in both configuration files")
			}
			if !allowed(node) {
				return fmt.Errorf("unexpected peer %s; check Id, Address and RaftPort in Cluster.Nodes", node)
			}
			return nil
		},
		SessionTicketsDisabled: true, // connections are long-lived, so resumption gains nothing
	}
}

// peerIdentity returns the node ID that a TLS peer claims and the public key that it authenticated
// with.
func peerIdentity(s tls.ConnectionState) (node, publicKey string) {
	if len(s.PeerCertificates) == 0 {
		return "", ""
	}
	cert := s.PeerCertificates[0]
	pub, _ := cert.PublicKey.(ed25519.PublicKey)
	return cert.Subject.CommonName, string(pub)
}
