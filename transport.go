// The guards around raft 1.8, between it and the network, the disk and this program. Skip them at first. The issues are hashicorp/raft's.
//
//	guard                                   what happens without it                                                  it can go when
//
// Without these, confirmed changes are lost or nodes differ:
//
//	guardedTransport.SetHeartbeatHandler    a heartbeat changes the term under a leader that is about to write       issue 695 is mended
//	guardedTransport.check (commit)         a follower applies entries of its own that were never committed          raft looks at what the leader has sent
//	guardedTransport.check (vote)           a node that has lost its disk votes for one that lacks changes           never
//	oldClusterGuard.foreign                 a node of the cluster before a restore mixes its log into this one       raft names its cluster in each call
//	historyGuard.check                      the logs of two clusters with the same node IDs are merged               raft names its cluster in each call
//	raftLog.Set                             a node that is killed while it votes can vote twice in one term          issue 661 is mended
//	raftLog.DeleteRange                     a node forgets what it has applied, because others have lost it          never
//	raftLog.closeGap                        after a snapshot the log has a gap, and the next start panics            raft deletes older entries then
//	snapshotStore.List, Open                raft passes over a damaged snapshot, for an older one or none            raft ends instead
//	nodeAddr                                two nodes with one listening address win the same term                   raft counts votes by id
//	readIndex.verifyQuorum                   a leader that was paused answers with what has been replaced since       VerifyLeader counts later answers only
//
// Without these, the cluster stands still for a while, or for ever:
//
//	openTransport (MaxRPCsInFlight)         after one refused entry a follower gets none until another node leads    issue 612 is mended
//	guardedTransport.check (room)           a full disk ends the node, or raft takes for stored what is not          raft outlives an append that fails
//	disk.during                             a leader whose disk hangs leads for ever, and takes no change            issues 503 and 666 are mended
//	raftNode.transferLeadership             a leader that could not hand over takes no change any more               issue 696 is mended
//	raftNode.isCaughtUp                        nobody can write while the next leader catches up                        raft hands over to the nearest only
//	within                                  who waits for raft can wait for ever                                     issue 498 is mended
//	guardedTransport.AppendEntries (again)  a node that is back waits up to ten seconds for entries                  raft waits less (issue 73)
//	guardedTransport.AppendEntries (bytes)  64 large values at once never pass a slow line in time                   raft counts bytes
//	guardedTransport.InstallSnapshot        a full disk gets the whole state again and again                         raft asks first
//	guardedTransport.RequestVote            an election fails by connections that a restart has broken               raft calls anew
//	inboundRaftConn                              a leader that stands still in a snapshot keeps its receiver from voting  raft receives beside its main loop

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

// A guardedTransport stands between raft and the network. It keeps from raft what raft cannot deal with.
type guardedTransport struct {
	*raft.NetworkTransport
	node  *raftNode
	votes *raft.NetworkTransport // for calls whose connection must be new
	rpcs  chan raft.RPC          // what raft gets to see

	lastWarning atomic.Int64 // when a leader of another cluster was last logged, in Unix nanoseconds
}

// openTransport returns raft's transport over this node's network.
func openTransport(n *raftNode, log hclog.Logger) *guardedTransport {
	conf := raft.NetworkTransportConfig{
		Stream: raftStream{n.network.listen(n.network.raftConns), n.histories.check},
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
	conf.Stream = raftStream{n.network.listen(nil), n.histories.check} // only dials
	conf.MaxPool = 0
	return newGuardedTransport(entries, raft.NewNetworkTransportWithConfig(&conf), n)
}

func newGuardedTransport(entries, votes *raft.NetworkTransport, n *raftNode) *guardedTransport {
	t := &guardedTransport{NetworkTransport: entries, votes: votes, node: n, rpcs: make(chan raft.RPC)}
	go func() {
		for rpc := range entries.Consumer() {
			if err := t.check(rpc); err != nil {
				rejectRPC(rpc, err)
				continue
			}
			t.deliver(rpc)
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

// deliver hands raft a call.
func (t *guardedTransport) deliver(rpc raft.RPC) {
	_, isSnapshot := rpc.Command.(*raft.InstallSnapshotRequest)
	if isSnapshot {
		t.node.network.receivingSnapshot.Store(true)
	}
	t.rpcs <- rpc
	// Raft takes one call after another. So when it has taken this one, it has received the snapshot before it.
	if !isSnapshot {
		t.node.network.receivingSnapshot.Store(false)
	}
}

// check returns why raft must not see a call. Entries for which the disk has no room are refused before raft touches
// its log, because raft does not survive an append that fails half-way.
func (t *guardedTransport) check(rpc raft.RPC) error {
	if err := t.node.oldCluster.checkRPC(rpc); err != nil {
		isNews := err != errSoleVoter && !t.node.oldCluster.atRisk()
		if isNews && time.Since(time.Unix(0, t.lastWarning.Load())) > 10*time.Second {
			t.lastWarning.Store(time.Now().UnixNano())
			t.node.log.Error("refused a leader of another cluster: find out which of the two has your data, and start the nodes of the other one with empty directories",
				"from", rpcSender(rpc), "error", err)
		}
		return err
	}
	if err := t.node.histories.checkCaller(rpcSender(rpc)); err != nil {
		return err
	}
	switch cmd := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if t.node.catchingUp() {
			return errors.New("this node lost its disk and has not caught up, so it does not vote")
		}
	case *raft.AppendEntriesRequest:
		// Behind what the leader sends, this log may hold entries that were never committed, and raft would apply them.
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

// rejectRPC answers a call that raft does not see.
func rejectRPC(rpc raft.RPC, err error) {
	if rpc.Reader == nil {
		rpc.Respond(nil, err)
		return
	}
	go func() {
		io.Copy(io.Discard, rpc.Reader) // the caller reads the answer when it has sent the whole snapshot
		rpc.Respond(nil, err)
	}()
}

// campaign makes this node stand for election at once, instead of when it has heard from no leader for a while.
func (t *guardedTransport) campaign() {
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
			rejectRPC(rpc, err)
			return
		}
		heartbeat := rpc.Command.(*raft.AppendEntriesRequest)
		r := t.node.raft.Load()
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

// maxAppendBytes is about how many bytes of entries a leader sends at once, and a follower writes at once. They pass a
// line of 20 Mbit/s in two seconds. With fewer bytes raft would read large entries more often: each time it reads 64,
// and what is not sent is read again.
const maxAppendBytes = 4 << 20

// AppendEntries implements raft.Transport. Raft counts the entries that it sends at once, and not their bytes. So this
// sends the first ones, and raft goes on behind the last one that is left in args.
//
// Raft waits ever longer, up to ten seconds, before it sends entries again to a node that it did not reach.
// So a call that sends some does not return before the node is there, or this one has ceased to lead.
func (t *guardedTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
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
			err = peerDialError(m.Id, errors.New("it has not joined since the cluster was made from a backup"))
		}
		worthRetrying := isDialError(err) && isMember && !isHeartbeat && t.node.isLeaderInTerm(args.Term)
		if !worthRetrying || !sleepContext(t.node.ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// limitEntries returns the first one of some entries, and those after it with which they have no more than maxAppendBytes.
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

// InstallSnapshot implements raft.Transport. It asks first whether the other node has room. Raft would send the whole
// state to it again and again.
func (t *guardedTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	var refusal string
	path := "/room?snapshot=" + strconv.FormatInt(args.Size, 10)
	err := t.node.network.send(t.node.ctx, peerRequest{id: string(id), path: path, timeout: rpcTimeout}, &refusal)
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

// A raftStream is the raft.StreamLayer of a network. Closing it closes the whole network.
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
		<-s.listenCtx.Done() // until then raft would log it, and ask again
	}
	s.lastRaftAccept.Store(new(time.Now()))
	return inboundRaftConn{c, s.network}, err
}

// A inboundRaftConn ends if it falls silent while raft receives a snapshot. Raft does that in its main loop, so a leader
// that stands still would keep this node from voting for another.
type inboundRaftConn struct {
	net.Conn
	network *network
}

// Read implements net.Conn.
func (c inboundRaftConn) Read(b []byte) (int, error) {
	var end time.Time
	if c.network.receivingSnapshot.Load() {
		end = time.Now().Add(handshakeTimeout)
	}
	c.SetReadDeadline(end)
	n, err := c.Conn.Read(b)
	if err != nil {
		c.Close() // raft reads on
	}
	if err != nil && c.network.ctx.Err() != nil {
		err = io.EOF // this node ends, and raft would log anything else
	}
	return n, err
}

// A network is how a node talks to the others. It takes their calls on the Raft port, and calls them. Two protocols
// share that port: raft's own, and HTTP, by which the nodes ask each other questions and pass writes on.
//
// If the cluster has a secret, a connection begins with TLS, in which each end proves which node it is. Then the caller
// says what it wants, and of whom, in a line such as "raft node2" or "http node2". The other end answers a zero byte,
// or closes the connection if it is another node. So a caller knows that it reached the right node before it sends
// anything.
type network struct {
	id        string
	ln        net.Listener
	addresses func(id string) []string // where a node may be: host:port
	log       *slog.Logger
	raftConns chan net.Conn   // calls for raft
	httpConns chan net.Conn   // calls with questions and writes
	ctx       context.Context // ends when the network is closed
	cancel    context.CancelFunc

	raftStarted       atomic.Bool  // raft takes connections
	lastEarlyDial     atomic.Int64 // when another node's raft called before that, nanoseconds since 1970
	receivingSnapshot atomic.Bool  // raft receives a snapshot

	lastRaftAccept atomic.Pointer[time.Time] // when the latest Raft connection was accepted

	keyring          atomic.Pointer[keyring]        // nil: plain text
	rpcTransport     atomic.Pointer[http.Transport] // for questions
	forwardTransport atomic.Pointer[http.Transport] // for writes that are passed on

	mu          sync.Mutex // guards the rest
	handshaking []net.Conn // callers that have not proved yet who they are, the oldest first
	conns       map[*peerConn]bool
	lastWarning time.Time // when a refused connection was logged last
}

const (
	// handshakeTimeout is how long a caller may take until it is known, and how long a call may take to get there.
	handshakeTimeout = 5 * time.Second
	// maxHandshakes is how many callers may be unknown at once. When there are more, the oldest connection is closed: a
	// node needs two ways through the network before as many others come after it.
	maxHandshakes = 256
	// maxForwardedWrites is how many writes are on their way to the leader at once. Others wait, so that a burst does not push
	// other connections out of the leader's port.
	maxForwardedWrites = maxHandshakes / 2
	// deadPeerTimeout is how long the other end of a connection may confirm nothing before the connection ends. A machine
	// that has lost its power does not say so.
	deadPeerTimeout = 10 * time.Second
	// peerIdleTimeout is how long a connection for questions may be idle.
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

// setSecrets makes these the cluster's secrets for this node. New connections show the first one and accept all;
// without any they are plain text. Connections by a secret that is not accepted any more are closed.
func (nw *network) setSecrets(secrets []nodeSecret) error {
	ring, err := newKeyring(secrets, nw.id)
	if err != nil {
		return err
	}
	nw.mu.Lock()
	nw.keyring.Store(ring)
	for c := range nw.conns {
		if !ring.trusts(c.peerID, c.peerKey) {
			c.raw.Close() // whoever uses it finds out; a goodbye by TLS could wait
			delete(nw.conns, c)
		}
	}
	nw.mu.Unlock()

	for _, old := range []*http.Transport{
		nw.rpcTransport.Swap(nw.newTransport(16)),
		nw.forwardTransport.Swap(nw.newTransport(maxForwardedWrites)),
	} {
		if old != nil {
			old.CloseIdleConnections() // what is in use ends when it is idle
		}
	}
	return nil
}

// newTransport returns a client whose URLs have a node's id as their host.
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

// securityMode is how the nodes talk to each other, as /health/ready calls it.
func (nw *network) securityMode() string {
	if nw.keyring.Load() == nil {
		return "plaintext"
	}
	return "tls"
}

// acceptLoop takes calls until the network is closed.
func (nw *network) acceptLoop() {
	for {
		c, err := nw.ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			sleepContext(nw.ctx, 10*time.Millisecond) // too many open files, most likely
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

// handleConn finds out who calls and hands the connection to its protocol.
func (nw *network) handleConn(raw net.Conn) {
	raw.SetDeadline(time.Now().Add(handshakeTimeout))
	c := nw.newConn(raw)
	protocol, err := nw.acceptHandshake(c)
	if err != nil {
		c.Close()
		nw.logRejected(raw, err)
		return
	}
	raw.SetDeadline(time.Time{})

	select {
	case protocol <- c:
	case <-nw.ctx.Done():
		c.Close()
	}
}

// acceptHandshake finds out who calls and what the caller wants, and tells it that it has reached this node.
func (nw *network) acceptHandshake(c *peerConn) (protocol chan net.Conn, err error) {
	protocol, err = c.serverHandshake()
	nw.mu.Lock()
	nw.handshaking = slices.DeleteFunc(nw.handshaking, func(o net.Conn) bool { return o == c.raw })
	nw.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if err := nw.register(c); err != nil {
		return nil, err
	}
	if protocol == nw.raftConns && !nw.raftStarted.Load() {
		nw.lastEarlyDial.Store(time.Now().UnixNano())
		return nil, errRaftNotStarted
	}
	_, err = c.Write([]byte{0})
	return protocol, err
}

// errRaftNotStarted is why a call for raft is refused before raft runs.
var errRaftNotStarted = errors.New("raft does not run yet")

// logRejected logs why a call was refused, unless that is usual. Strangers must not fill the log.
func (nw *network) logRejected(raw net.Conn, why error) {
	isUsual := nw.ctx.Err() != nil || errors.Is(why, errRaftNotStarted) || errors.Is(why, io.EOF) || errors.Is(why, syscall.ECONNRESET)
	nw.mu.Lock()
	defer nw.mu.Unlock()
	if isUsual || time.Since(nw.lastWarning) < 10*time.Second {
		return
	}
	nw.lastWarning = time.Now()
	nw.log.Warn("a connection to the Raft port was refused", "source", raw.RemoteAddr().String(), "error", why)
}

// A protocolListener is a net.Listener for one of the protocols on the Raft port. Closing it leaves
// the other protocol open.
type protocolListener struct {
	*network
	incoming      chan net.Conn
	listenCtx     context.Context // done once the listener is closed
	stopListening context.CancelFunc
}

// listen returns a listener for nw.raft or nw.http. With a nil channel it accepts nothing.
func (nw *network) listen(conns chan net.Conn) protocolListener {
	ended, end := context.WithCancel(context.Background())
	return protocolListener{nw, conns, ended, end}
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

// A nodeAddr is a node's id as an address. Raft remembers votes by the bytes of a node's own address, so they must be
// unique and stay the same.
type nodeAddr string

func (nodeAddr) Network() string { return "node" }

func (a nodeAddr) String() string { return string(a) }

// dial calls a node.
func (nw *network) dial(ctx context.Context, protocol, id string) (net.Conn, error) {
	return nw.dialAny(ctx, protocol, id, nw.addresses(id))
}

// dialAny calls a node at all addresses where it may be, and takes the first one where it answers.
func (nw *network) dialAny(ctx context.Context, protocol, id string, addresses []string) (net.Conn, error) {
	if len(addresses) == 0 {
		return nil, fmt.Errorf("dial node %s: no address is known", id)
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(nw.ctx, cancel)()

	var connected atomic.Bool
	connect := func(address string) (net.Conn, error) {
		c, err := nw.dialAddress(ctx, protocol, id, address)
		if err == nil && connected.Swap(true) { // another address was faster
			c.Close()
			return nil, net.ErrClosed
		}
		return c, err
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

// peerDialError returns the error of a call that did not reach its node.
func peerDialError(id string, cause error) error {
	return &net.OpError{Op: "dial", Net: "node " + id, Err: cause}
}

// isDialError reports whether a call failed because it did not reach its node.
func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

// dialAddress calls a node at an address.
func (nw *network) dialAddress(ctx context.Context, protocol, id, address string) (net.Conn, error) {
	var d net.Dialer
	raw, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	c := nw.newConn(raw)
	if err := c.clientHandshake(ctx, protocol, id); err != nil {
		raw.Close()
		return nil, fmt.Errorf("%s: %w", address, err)
	}
	return c, nil
}

// register notes a connection as one in use, unless the secrets have changed since it began.
func (nw *network) register(c *peerConn) error {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	if !nw.keyring.Load().trusts(c.peerID, c.peerKey) {
		return errors.New("the cluster's secrets have just changed")
	}
	if nw.ctx.Err() != nil {
		return net.ErrClosed
	}
	nw.conns[c] = true
	return nil
}

// Close ends the listeners of both protocols and all connections, so that nobody waits for a node that does not answer.
// It may be called more than once.
func (nw *network) Close() error {
	nw.cancel()
	nw.mu.Lock()
	defer nw.mu.Unlock()
	for c := range nw.conns {
		c.raw.Close()
	}
	return nw.ln.Close()
}

// A peerConn is a connection between nodes, whoever has called.
type peerConn struct {
	net.Conn // TLS, or raw
	raw      net.Conn
	network  *network
	keyring  *keyring // by which it was made
	peerID   string   // which node the other end has proved to be; "" in plain text
	peerKey  string   // and by which public key
}

func (nw *network) newConn(raw net.Conn) *peerConn {
	if tcp, ok := raw.(*net.TCPConn); ok {
		tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: deadPeerTimeout / 2, Interval: deadPeerTimeout / 4, Count: 2})
		setTCPUserTimeout(tcp, deadPeerTimeout)
	}
	return &peerConn{Conn: raw, raw: raw, network: nw, keyring: nw.keyring.Load()}
}

// serverHandshake begins a connection that another node has made. It returns the protocol that the caller wants.
func (c *peerConn) serverHandshake() (protocol chan net.Conn, err error) {
	if c.keyring != nil {
		isOther := func(node string) bool { return node != c.network.id }
		if err := c.startTLS(tls.Server(c.raw, c.keyring.tlsConfig(isOther))); err != nil {
			return nil, err
		}
	}
	// The caller waits for the answer, so nothing follows the line.
	line, err := bufio.NewReaderSize(io.LimitReader(c.Conn, 100), 100).ReadString('\n')
	if err != nil {
		return nil, err
	}
	name, id, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
	if id != c.network.id {
		return nil, fmt.Errorf("it is for node %.70q, and this is node %s", id, c.network.id)
	}
	switch name {
	case "raft":
		return c.network.raftConns, nil
	case "http":
		return c.network.httpConns, nil
	}
	return nil, errors.New("it speaks no protocol of this port")
}

// clientHandshake begins a connection to a node that this one has called. After an error the caller closes it.
func (c *peerConn) clientHandshake(ctx context.Context, protocol, id string) error {
	stop := context.AfterFunc(ctx, func() { c.raw.Close() })
	defer stop()
	if c.keyring != nil {
		isMeant := func(node string) bool { return node == id }
		if err := c.startTLS(tls.Client(c.raw, c.keyring.tlsConfig(isMeant))); err != nil {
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
		return ctx.Err() // and the connection is closed
	}
	return c.network.register(c)
}

// startTLS makes the connection one by TLS, and notes who is at the other end.
func (c *peerConn) startTLS(t *tls.Conn) error {
	if err := t.Handshake(); err != nil {
		return err
	}
	c.Conn = t
	c.peerID, c.peerKey = peerIdentity(t.ConnectionState())
	return nil
}

// Close implements net.Conn.
func (c *peerConn) Close() error {
	c.network.mu.Lock()
	delete(c.network.conns, c)
	c.network.mu.Unlock()
	return c.Conn.Close()
}

// A keyring is what a node shows of itself, and by what it knows others. It does not change. A nil keyring is that of a
// cluster without a secret, whose nodes talk in plain text.
type keyring struct {
	cert    tls.Certificate // made with the first secret
	secrets []nodeSecret    // all are accepted
}

func newKeyring(secrets []nodeSecret, self string) (*keyring, error) {
	if len(secrets) == 0 {
		return nil, nil
	}
	key := secrets[0].deriveKey(self)
	t := &x509.Certificate{ // only its key counts; the rest is what X.509 asks for
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: self},
		NotBefore: time.Unix(0, 0).UTC(), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	return &keyring{cert: tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, secrets: secrets}, err
}

// trusts reports whether a public key is that of a node. In plain text there is none: "".
func (k *keyring) trusts(node, key string) bool {
	if k == nil {
		return key == ""
	}
	return validNodeID.MatchString(node) && slices.ContainsFunc(k.secrets, func(s nodeSecret) bool {
		return string(s.deriveKey(node).Public().(ed25519.PublicKey)) == key
	})
}

// tlsConfig is for either end of a connection. The other end must prove to be a node for which meant holds.
func (k *keyring) tlsConfig(meant func(node string) bool) *tls.Config {
	return &tls.Config{
		Certificates:       []tls.Certificate{k.cert},
		MinVersion:         tls.VersionTLS13,
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // there is no CA; VerifyConnection looks at the key instead
		VerifyConnection: func(s tls.ConnectionState) error {
			node, key := peerIdentity(s)
			if !k.trusts(node, key) {
				return errors.New("the other end does not have this cluster's secret; compare Cluster.Secret or Cluster.Secrets in both configuration files")
			}
			if !meant(node) {
				return fmt.Errorf("node %s is at the other end, and another was expected; check Id, Address and RaftPort in Cluster.Nodes", node)
			}
			return nil
		},
		SessionTicketsDisabled: true, // connections last, so resuming them would gain nothing
	}
}

// peerIdentity is who the other end of a connection says it is, and the public key that it has proved to have.
func peerIdentity(s tls.ConnectionState) (node, key string) {
	if len(s.PeerCertificates) == 0 {
		return "", ""
	}
	cert := s.PeerCertificates[0]
	pub, _ := cert.PublicKey.(ed25519.PublicKey)
	return cert.Subject.CommonName, string(pub)
}
