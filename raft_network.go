// This file holds the network between nodes: the Raft port, with its handshake and mutual TLS.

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
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A network accepts and dials connections between nodes. Two protocols share the Raft port: Raft's
// own, and HTTP for peer RPCs and forwarded writes.
//
// If the cluster has a secret, a connection starts with mutual TLS, in which each side proves its
// node ID. The dialer then sends a line with the protocol and the ID of the node it wants, such as
// "raft node2" or "http node2". The listener replies with a zero byte, or closes the connection if
// it is a different node. The dialer thus knows that it reached the right node before sending data.
// Without a secret, the listener may first send a challenge; see raft_admission.go.
type network struct {
	id        string
	ln        net.Listener
	addresses func(id string) []string // returns a node's candidate host:port addresses
	log       *slog.Logger
	raftConns chan net.Conn   // accepted Raft connections
	httpConns chan net.Conn   // accepted HTTP connections
	ctx       context.Context // canceled by Close
	cancel    context.CancelFunc

	// If node is set, dialAny lets it choose among the addresses of a peer.
	node *raftNode

	raftStarted       atomic.Bool               // whether Raft is accepting connections
	lastEarlyDial     atomic.Int64              // last Raft connection before that, in Unix nanoseconds
	lastRaftAccept    atomic.Pointer[time.Time] // when the latest Raft connection was accepted
	receivingSnapshot atomic.Bool

	keyring          atomic.Pointer[keyring] // nil for plaintext
	rpcTransport     atomic.Pointer[http.Transport]
	forwardTransport atomic.Pointer[http.Transport]

	challengedBy sync.Map // has the ID of each node whose latest handshake had a challenge; see raft_admission.go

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

// rotationWarnings reports a rotation of the cluster secret that is not finished.
func (nw *network) rotationWarnings() []string {
	if ring := nw.keyring.Load(); ring == nil || len(ring.secrets) == 1 {
		return nil
	}
	return []string{"accepts more than one cluster secret; finish the rotation"}
}

// closeIdleConnections makes the next RPCs and forwarded writes dial again.
func (nw *network) closeIdleConnections() {
	nw.rpcTransport.Load().CloseIdleConnections()
	nw.forwardTransport.Load().CloseIdleConnections()
}

// term returns the term of this node, or 0 if it has none.
func (nw *network) term() uint64 {
	if nw.node == nil {
		return 0
	}
	return nw.node.term()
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
	if err == nil && c.keyring == nil {
		err = c.admit()
	}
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
	isStopping := nw.ctx.Err() != nil
	peerHungUp := errors.Is(err, io.EOF) || errors.Is(err, errnoConnReset)
	routine := isStopping || peerHungUp || errors.Is(err, errRaftNotStarted)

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
	return nw.dialAny(ctx, protocol, id, nw.addresses(id), nw.term())
}

// dialAny dials all addresses concurrently and returns the first connection that reaches the node.
// Several addresses may lead to different processes. It then takes only the member of the cluster that is
// in the given term, unless that is 0.
func (nw *network) dialAny(ctx context.Context, protocol, id string, addresses []string, term uint64) (net.Conn, error) {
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
		if len(addresses) > 1 && term > 0 {
			if err := nw.node.peers.checkAddress(ctx, id, address, term); err != nil {
				c.Close()
				return nil, err
			}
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
	if err := c.awaitAdmission(id); err != nil {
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
