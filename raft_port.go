// The Raft port: how nodes call each other, prove who they are, and share one port between raft and HTTP.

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
	"syscall"
	"time"
)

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
	raft      chan net.Conn   // calls for raft
	http      chan net.Conn   // calls with questions and writes
	over      context.Context // ends when the network is closed
	end       context.CancelFunc

	raftRuns  atomic.Bool  // raft takes connections
	called    atomic.Int64 // when another node's raft called before that, nanoseconds since 1970
	receiving atomic.Bool  // raft receives a snapshot

	raftAccepted atomic.Pointer[time.Time] // when the latest Raft connection was accepted

	ring   atomic.Pointer[keyring]        // nil: plain text
	asks   atomic.Pointer[http.Transport] // for questions
	writes atomic.Pointer[http.Transport] // for writes that are passed on

	mu      sync.Mutex // guards the rest
	unknown []net.Conn // callers that have not proved yet who they are, the oldest first
	live    map[*peerConn]bool
	warned  time.Time // when a refused connection was logged last
}

const (
	// helloTime is how long a caller may take until it is known, and how long a call may take to get there.
	helloTime = 5 * time.Second
	// maxUnknown is how many callers may be unknown at once. When there are more, the oldest connection is closed: a
	// node needs two ways through the network before as many others come after it.
	maxUnknown = 256
	// maxWrites is how many writes are on their way to the leader at once. Others wait, so that a burst does not push
	// other connections out of the leader's port.
	maxWrites = maxUnknown / 2
	// deadAfter is how long the other end of a connection may confirm nothing before the connection ends. A machine
	// that has lost its power does not say so.
	deadAfter = 10 * time.Second
	// peerIdle is how long a connection for questions may be idle.
	peerIdle = 2 * time.Minute
)

func newNetwork(id string, ln net.Listener, addresses func(string) []string, log *slog.Logger) *network {
	nw := &network{
		id: id, ln: ln, addresses: addresses, log: log,
		raft: make(chan net.Conn), http: make(chan net.Conn),
		live: map[*peerConn]bool{},
	}
	nw.over, nw.end = context.WithCancel(context.Background())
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
	nw.ring.Store(ring)
	for c := range nw.live {
		if !ring.knows(c.node, c.key) {
			c.raw.Close() // whoever uses it finds out; a goodbye by TLS could wait
			delete(nw.live, c)
		}
	}
	nw.mu.Unlock()

	for _, old := range []*http.Transport{
		nw.asks.Swap(nw.newTransport(16)),
		nw.writes.Swap(nw.newTransport(maxWrites)),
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
		IdleConnTimeout:     peerIdle / 2,
		DisableCompression:  true,
	}
}

// transport is how the nodes talk to each other, as /health/ready calls it.
func (nw *network) transport() string {
	if nw.ring.Load() == nil {
		return "plaintext"
	}
	return "tls"
}

// accept takes calls until the network is closed.
func (nw *network) accept() {
	for {
		c, err := nw.ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			rest(nw.over, 10*time.Millisecond) // too many open files, most likely
			continue
		}
		nw.mu.Lock()
		if len(nw.unknown) == maxUnknown {
			nw.unknown[0].Close()
			nw.unknown = slices.Delete(nw.unknown, 0, 1)
		}
		nw.unknown = append(nw.unknown, c)
		nw.mu.Unlock()
		go nw.greet(c)
	}
}

// greet finds out who calls and hands the connection to its protocol.
func (nw *network) greet(raw net.Conn) {
	raw.SetDeadline(time.Now().Add(helloTime))
	c := nw.newConn(raw)
	protocol, err := nw.meet(c)
	if err != nil {
		c.Close()
		nw.logRefused(raw, err)
		return
	}
	raw.SetDeadline(time.Time{})

	select {
	case protocol <- c:
	case <-nw.over.Done():
		c.Close()
	}
}

// meet finds out who calls and what the caller wants, and tells it that it has reached this node.
func (nw *network) meet(c *peerConn) (protocol chan net.Conn, err error) {
	protocol, err = c.hello()
	nw.mu.Lock()
	nw.unknown = slices.DeleteFunc(nw.unknown, func(o net.Conn) bool { return o == c.raw })
	nw.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return protocol, nw.answer(c, protocol)
}

// errRaftAway is why a call for raft is refused before raft runs.
var errRaftAway = errors.New("raft does not run yet")

// answer tells a caller that it has reached this node.
func (nw *network) answer(c *peerConn, protocol chan net.Conn) error {
	if err := nw.register(c); err != nil {
		return err
	}
	if protocol == nw.raft && !nw.raftRuns.Load() {
		nw.called.Store(time.Now().UnixNano())
		return errRaftAway
	}
	_, err := c.Write([]byte{0})
	return err
}

// logRefused logs why a call was refused, unless that is usual. Strangers must not fill the log.
func (nw *network) logRefused(raw net.Conn, why error) {
	isUsual := nw.over.Err() != nil || errors.Is(why, errRaftAway) || errors.Is(why, io.EOF) || errors.Is(why, syscall.ECONNRESET)
	nw.mu.Lock()
	defer nw.mu.Unlock()
	if isUsual || time.Since(nw.warned) < 10*time.Second {
		return
	}
	nw.warned = time.Now()
	nw.log.Warn("a connection to the Raft port was refused", "source", raw.RemoteAddr().String(), "error", why)
}

// next returns the next call for a protocol. It fails when the network or the listener is closed.
func (nw *network) next(protocol chan net.Conn, closed <-chan struct{}) (net.Conn, error) {
	select {
	case c := <-protocol:
		return c, nil
	case <-nw.over.Done():
	case <-closed:
	}
	return nil, net.ErrClosed
}

// dial calls a node.
func (nw *network) dial(ctx context.Context, protocol, id string) (net.Conn, error) {
	return nw.dialAny(ctx, protocol, id, nw.addresses(id))
}

// dialAny calls a node at all addresses where it may be, and takes the first one where it answers.
func (nw *network) dialAny(ctx context.Context, protocol, id string, addresses []string) (net.Conn, error) {
	if len(addresses) == 0 {
		return nil, fmt.Errorf("dial node %s: no address is known", id)
	}
	ctx, cancel := context.WithTimeout(ctx, helloTime)
	defer cancel()
	defer context.AfterFunc(nw.over, cancel)()

	conns := make(chan net.Conn)
	errs := make(chan error, len(addresses))
	for _, address := range addresses {
		go func() {
			c, err := nw.call(ctx, protocol, id, address)
			if err != nil {
				errs <- err
				return
			}
			select {
			case conns <- c:
			case <-ctx.Done(): // another address was faster, or it is too late
				c.Close()
				errs <- ctx.Err()
			}
		}()
	}

	var all []error
	for range addresses {
		select {
		case c := <-conns:
			return c, nil
		case err := <-errs:
			all = append(all, err)
		}
	}
	return nil, notReached(id, errors.Join(all...))
}

// notReached returns the error of a call that did not reach its node.
func notReached(id string, cause error) error {
	return &net.OpError{Op: "dial", Net: "node " + id, Err: cause}
}

// isNotReached reports whether a call failed because it did not reach its node.
func isNotReached(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

// call calls a node at an address.
func (nw *network) call(ctx context.Context, protocol, id, address string) (net.Conn, error) {
	var d net.Dialer
	raw, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	c := nw.newConn(raw)
	if err := c.introduce(ctx, protocol, id); err != nil {
		raw.Close()
		return nil, fmt.Errorf("%s: %w", address, err)
	}
	return c, nil
}

// register notes a connection as one in use, unless the secrets have changed since it began.
func (nw *network) register(c *peerConn) error {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	if !nw.ring.Load().knows(c.node, c.key) {
		return errors.New("the cluster's secrets have just changed")
	}
	if nw.over.Err() != nil {
		return net.ErrClosed
	}
	nw.live[c] = true
	return nil
}

// Close ends the listeners of both protocols and all connections, so that nobody waits for a node that does not answer.
// It may be called more than once.
func (nw *network) Close() error {
	nw.end()
	nw.mu.Lock()
	defer nw.mu.Unlock()
	for c := range nw.live {
		c.raw.Close()
	}
	return nw.ln.Close()
}

// A peerConn is a connection between nodes, whoever has called.
type peerConn struct {
	net.Conn // TLS, or raw
	raw      net.Conn
	network  *network
	ring     *keyring // by which it was made
	node     string   // which node the other end has proved to be; "" in plain text
	key      string   // and by which public key
}

func (nw *network) newConn(raw net.Conn) *peerConn {
	if tcp, ok := raw.(*net.TCPConn); ok {
		tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: deadAfter / 2, Interval: deadAfter / 4, Count: 2})
		endSilence(tcp, deadAfter)
	}
	return &peerConn{Conn: raw, raw: raw, network: nw, ring: nw.ring.Load()}
}

// hello begins a connection that another node has made. It returns the protocol that the caller wants.
func (c *peerConn) hello() (protocol chan net.Conn, err error) {
	if c.ring != nil {
		isOther := func(node string) bool { return node != c.network.id }
		if err := c.secure(tls.Server(c.raw, c.ring.config(isOther))); err != nil {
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
		return c.network.raft, nil
	case "http":
		return c.network.http, nil
	}
	return nil, errors.New("it speaks no protocol of this port")
}

// introduce begins a connection to a node that this one has called. After an error the caller closes it.
func (c *peerConn) introduce(ctx context.Context, protocol, id string) error {
	stop := context.AfterFunc(ctx, func() { c.raw.Close() })
	defer stop()
	if c.ring != nil {
		isMeant := func(node string) bool { return node == id }
		if err := c.secure(tls.Client(c.raw, c.ring.config(isMeant))); err != nil {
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

// secure makes the connection one by TLS, and notes who is at the other end.
func (c *peerConn) secure(t *tls.Conn) error {
	if err := t.Handshake(); err != nil {
		return err
	}
	c.Conn = t
	c.node, c.key = proved(t.ConnectionState())
	return nil
}

// Close implements net.Conn.
func (c *peerConn) Close() error {
	c.network.mu.Lock()
	delete(c.network.live, c)
	c.network.mu.Unlock()
	return c.Conn.Close()
}

// betweenNodes is the context key under which a request from the Raft port has its *peerConn.
type betweenNodes struct{}

// A keyring is what a node shows of itself, and by what it knows others. It does not change. A nil keyring is that of a
// cluster without a secret, whose nodes talk in plain text.
type keyring struct {
	own     tls.Certificate // made with the first secret
	secrets []nodeSecret    // all are accepted
}

func newKeyring(secrets []nodeSecret, self string) (*keyring, error) {
	if len(secrets) == 0 {
		return nil, nil
	}
	key := secrets[0].nodeKey(self)
	t := &x509.Certificate{ // only its key counts; the rest is what X.509 asks for
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: self},
		NotBefore: time.Unix(0, 0).UTC(), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	return &keyring{own: tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, secrets: secrets}, err
}

// knows reports whether a public key is that of a node. In plain text there is none: "".
func (k *keyring) knows(node, key string) bool {
	if k == nil {
		return key == ""
	}
	return nodeID.MatchString(node) && slices.ContainsFunc(k.secrets, func(s nodeSecret) bool {
		return string(s.nodeKey(node).Public().(ed25519.PublicKey)) == key
	})
}

// config is for either end of a connection. The other end must prove to be a node for which meant holds.
func (k *keyring) config(meant func(node string) bool) *tls.Config {
	return &tls.Config{
		Certificates:       []tls.Certificate{k.own},
		MinVersion:         tls.VersionTLS13,
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // there is no CA; VerifyConnection looks at the key instead
		VerifyConnection: func(s tls.ConnectionState) error {
			node, key := proved(s)
			if !k.knows(node, key) {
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

// proved is who the other end of a connection says it is, and the public key that it has proved to have.
func proved(s tls.ConnectionState) (node, key string) {
	if len(s.PeerCertificates) == 0 {
		return "", ""
	}
	cert := s.PeerCertificates[0]
	pub, _ := cert.PublicKey.(ed25519.PublicKey)
	return cert.Subject.CommonName, string(pub)
}
