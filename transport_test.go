// What a node takes from others, and what it refuses.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestHeartbeats: a heartbeat that could change raft's term or leader goes through raft's main loop and nowhere else (hashicorp/raft issue 695). One that
// says nothing new is answered at once, whatever the loop does.
func TestHeartbeats(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	raftTrans := startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "a", "b")
	to, from := newTCPTransport(t), newTCPTransport(t)
	guarded := newGuardedTransport(to, nil, n)
	guarded.SetHeartbeatHandler(func(raft.RPC) { t.Error("raft's own handler is used") })
	request := func(leader string, term uint64) *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(leader), Addr: []byte(leader)}, Term: term}
	}
	_, a := raft.NewInmemTransportWithTimeout("a", waitTimeout)
	a.Connect("b", raftTrans)
	if err := a.AppendEntries("b", "b", request("a", 7), new(raft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
	beat := func(leader string, term uint64) *raft.AppendEntriesResponse {
		resp := new(raft.AppendEntriesResponse)
		if err := from.AppendEntries("b", to.LocalAddr(), request(leader, term), resp); err != nil {
			t.Error(err)
		}
		return resp
	}
	for range 3 { // nobody reads the loop's channel
		if resp := beat("a", 7); !resp.Success || resp.Term != 7 || resp.LastLog != 1 {
			t.Errorf("a heartbeat of the known leader: %+v", resp)
		}
	}
	for _, m := range []struct {
		leader string
		term   uint64
	}{{"a", 8}, {"c", 8}, {"c", 7}, {"a", 6}} {
		answered := make(chan *raft.AppendEntriesResponse, 1)
		go func() { answered <- beat(m.leader, m.term) }()
		rpc := <-guarded.Consumer()
		if req, ok := rpc.Command.(*raft.AppendEntriesRequest); !ok || req.Term != m.term || string(req.ID) != m.leader {
			t.Errorf("the loop is handed %+v, want the heartbeat of %s in term %d", rpc.Command, m.leader, m.term)
		}
		rpc.Respond(&raft.AppendEntriesResponse{Term: 9}, nil)
		if resp := <-answered; resp.Term != 9 || resp.Success || n.term() != 7 {
			t.Errorf("a heartbeat of %s in term %d: %+v, and the term is %d", m.leader, m.term, resp, n.term())
		}
	}
}

// TestRejectedRPCs: a node that alone has a vote follows nobody and votes for nobody, because a node of the cluster before a restore may still run. A node that lost its disk
// votes for nobody before it has copied what it may have acknowledged.
func TestRejectedRPCs(t *testing.T) {
	t.Parallel()
	head := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("a"), Addr: []byte("a")}
	for _, m := range []struct {
		voters  []raft.ServerID
		joined  uint64
		follows bool
		votes   bool
	}{
		{[]raft.ServerID{"b"}, 0, false, false},
		{[]raft.ServerID{"a", "b"}, 0, true, true},
		{[]raft.ServerID{"a", "b"}, 1, true, true}, // its log ends there
		{[]raft.ServerID{"a", "b"}, 2, true, false},
	} {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", "v"))
		n := newReadOnlyServer(w).node
		n.disk.free.Store(1 << 40)
		n.identity.file.Joined = m.joined
		if at := n.store.applied().index; n.oldCluster.checkRPC(raft.RPC{Command: &raft.InstallSnapshotRequest{LastLogIndex: at - 1}}) == nil {
			t.Error("a snapshot takes back what was applied")
		}
		startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, m.voters...)
		to, from := newTCPTransport(t), newTCPTransport(t)
		go func() {
			for rpc := range newGuardedTransport(to, nil, n).Consumer() {
				switch cmd := rpc.Command.(type) {
				case *raft.AppendEntriesRequest:
					if cmd.LeaderCommitIndex != 1 {
						t.Errorf("raft may apply its log up to entry %d, and the leader has sent one", cmd.LeaderCommitIndex)
					}
					rpc.Respond(&raft.AppendEntriesResponse{}, nil)
				case *raft.RequestVoteRequest:
					rpc.Respond(&raft.RequestVoteResponse{}, nil)
				case *raft.RequestPreVoteRequest:
					rpc.Respond(&raft.RequestPreVoteResponse{}, nil)
				}
			}
		}()
		entries := &raft.AppendEntriesRequest{RPCHeader: head, Term: 9, LeaderCommitIndex: 5, Entries: []*raft.Log{{Index: 1, Term: 9}}}
		if err := from.AppendEntries("b", to.LocalAddr(), entries, new(raft.AppendEntriesResponse)); (err == nil) != m.follows {
			t.Errorf("%+v: entries of another leader: %v", m, err)
		}
		if err := from.RequestVote("b", to.LocalAddr(), &raft.RequestVoteRequest{RPCHeader: head, Term: 9}, new(raft.RequestVoteResponse)); (err == nil) != m.votes {
			t.Errorf("%+v: a vote: %v", m, err)
		}
		if err := from.RequestPreVote("b", to.LocalAddr(), &raft.RequestPreVoteRequest{RPCHeader: head, Term: 9}, new(raft.RequestPreVoteResponse)); (err == nil) != m.votes {
			t.Errorf("%+v: a vote before a vote: %v", m, err)
		}
	}
}

// TestVotesAfterRestart: raft keeps connections to the other nodes, and those to a node that was started again are broken. What an election needs goes over
// new ones.
func TestVotesAfterRestart(t *testing.T) {
	t.Parallel()
	l := newLink(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.update(func() { l.to = ln.Addr().String() })
	to := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	to.network = newNetwork("b", ln, nil, slog.New(slog.DiscardHandler))
	to.network.raftStarted.Store(true)
	go to.network.acceptLoop()
	go func() {
		for rpc := range openTransport(to, hclog.NewNullLogger()).Consumer() {
			switch rpc.Command.(type) {
			case *raft.RequestVoteRequest:
				rpc.Respond(&raft.RequestVoteResponse{}, nil)
			case *raft.RequestPreVoteRequest:
				rpc.Respond(&raft.RequestPreVoteResponse{}, nil)
			case *raft.TimeoutNowRequest:
				rpc.Respond(&raft.TimeoutNowResponse{}, nil)
			}
		}
	}()

	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	n.network = newNetwork("a", nil, func(string) []string { return []string{l.ln.Addr().String()} }, slog.New(slog.DiscardHandler))
	from := openTransport(n, hclog.NewNullLogger())
	for range 2 {
		if err := from.RequestVote("b", "b", &raft.RequestVoteRequest{}, new(raft.RequestVoteResponse)); err != nil {
			t.Errorf("RequestVote: %v", err)
		}
		if err := from.RequestPreVote("b", "b", &raft.RequestPreVoteRequest{}, new(raft.RequestPreVoteResponse)); err != nil {
			t.Errorf("RequestPreVote: %v", err)
		}
		if err := from.TimeoutNow("b", "b", &raft.TimeoutNowRequest{}, new(raft.TimeoutNowResponse)); err != nil {
			t.Errorf("TimeoutNow: %v", err)
		}
		l.closeConns()
	}
}

// TestLimitEntries: a leader sends about maxAppendBytes at once, and an entry that is larger alone.
func TestLimitEntries(t *testing.T) {
	t.Parallel()
	for _, m := range []struct {
		sizes []int
		want  int
	}{
		{nil, 0},
		{[]int{100, 100, 100}, 3},
		{[]int{maxAppendBytes / 3, maxAppendBytes / 3, maxAppendBytes / 3, maxAppendBytes / 3}, 3},
		{[]int{3 * maxAppendBytes, 1}, 1},
		{[]int{1, 3 * maxAppendBytes}, 1},
	} {
		var entries []*raft.Log
		for _, size := range m.sizes {
			entries = append(entries, &raft.Log{Data: make([]byte, size)})
		}
		if got := len(limitEntries(entries)); got != m.want {
			t.Errorf("of entries of %d bytes %d are sent, want %d", m.sizes, got, m.want)
		}
	}
}

// TestWorkaroundTable: the table at the top of transport.go names what is there.
func TestWorkaroundTable(t *testing.T) {
	t.Parallel()
	program := sources(t, false)
	guards := found(text(t, "transport.go"), `(?m)^//   - ([\w.]+)[ :]`)
	if len(guards) < 15 {
		t.Errorf("the table has only %q", guards)
	}
	for _, guard := range guards {
		owner, method, isMethod := strings.Cut(guard, ".")
		declared := `(?m)^(func|type) ` + guard + `\b`
		if isMethod {
			declared = `(?m)^func \(\w+ \*?` + owner + `\) ` + method + `\(`
		}
		if guard != "guard" && !regexp.MustCompile(declared).MatchString(program) {
			t.Errorf("there is no %s", guard)
		}
	}
}

// The port between nodes: who comes in, and by which secret.

// otherSecret is not that of any cluster until one changes to it.
const otherSecret = "8d1f0c6a4be27395d08a1c5e7f3b6294c7e0a9d85b1432f6e4a7c8905d6b1f23"

// parseTestSecrets reads secrets as a file has them.
func parseTestSecrets(tb testing.TB, texts ...string) (all []nodeSecret) {
	tb.Helper()
	for _, text := range texts {
		s, err := parseNodeSecret(text)
		if err != nil {
			tb.Fatal(err)
		}
		all = append(all, s)
	}
	return all
}

// TestNodeKeys: what a secret makes never changes, or nodes of two versions would be strangers. The key was computed with OpenSSL.
func TestNodeKeys(t *testing.T) {
	t.Parallel()
	k, err := newKeyring(parseTestSecrets(t, "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"), "node1")
	if err != nil {
		t.Fatal(err)
	}
	key, err := hex.DecodeString("5229eee86ad9fb8e9f81a23375efced32c5f5be9d7e0f7c9dff305bc8ff66a2b")
	if err != nil || !k.trusts("node1", string(key)) || k.trusts("node2", string(key)) || k.trusts("", "") {
		t.Error("node1 does not have the key that it had in earlier versions")
	}
	if !bytes.Contains(k.cert.Certificate[0], []byte("99991231235959Z")) {
		t.Error("the certificate of a node has an end")
	}
}

// newPeerNetwork returns a port that calls nodes as their fellow self does, with these secrets.
func newPeerNetwork(tb testing.TB, self string, nodes []*node, secrets ...string) *network {
	tb.Helper()
	p := newNetwork(self, nil, func(id string) (places []string) {
		for _, n := range nodes {
			if n.id == id {
				places = append(places, n.raft)
			}
		}
		return places
	}, slog.New(slog.DiscardHandler))
	if err := p.setSecrets(parseTestSecrets(tb, secrets...)); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { p.rpcTransport.Load().CloseIdleConnections() })
	return p
}

// pingPeer puts a question to a node as its fellow nodes do, and returns why there is no answer.
func pingPeer(p *network, id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var r nodeStatus
	err := p.send(ctx, peerRequest{id: id, path: "/node"}, &r)
	if err == nil && r.ID != id {
		err = fmt.Errorf("it says that it is %q", r.ID)
	}
	return err
}

// otherNodeID is the id of a fellow of n.
func otherNodeID(n *node) string {
	if n.id == "node1" {
		return "node2"
	}
	return "node1"
}

// TestDialCanceled: a call that is given up in the moment in which the other node answers ends, too. Raft waits for its calls when a node stops.
func TestDialCanceled(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	target := c.nodes[0]
	p := newPeerNetwork(t, otherNodeID(target), c.nodes, clusterSecret)
	for range 50 { // chance decides which of the two is seen
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		p.mu.Lock() // holds the call between the answer and its return
		go func() {
			defer close(ended)
			if conn, err := p.dial(ctx, "raft", target.id); err == nil {
				conn.Close()
			}
		}()
		time.Sleep(20 * time.Millisecond) // if it has not come so far, this round shows nothing
		cancel()
		p.mu.Unlock()
		select {
		case <-ended:
		case <-time.After(waitTimeout):
			t.Fatal("the call does not end")
		}
	}
}

// TestRaftPortAuthentication: who does not have the secret is cut off at the Raft port, whatever it says. Who has it is held to the node that it says it is, and
// reaches the node that it means, or none.
func TestRaftPortAuthentication(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	target := c.nodes[0]
	me := otherNodeID(target)
	friend := newPeerNetwork(t, me, c.nodes, clusterSecret)
	if err := pingPeer(friend, target.id); err != nil {
		t.Fatalf("a node is refused: %v", err)
	}
	if conn, err := friend.dial(t.Context(), "raft", target.id); err != nil {
		t.Errorf("a node is refused by raft: %v", err)
	} else {
		conn.Close()
	}

	shows := func(id, secret string) *keyring {
		k, err := newKeyring(parseTestSecrets(t, secret), id)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	mixed := shows(me, clusterSecret) // the certificate names another node than its key is of
	nine := shows("node9", clusterSecret)
	signed, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: me}},
		&x509.Certificate{Subject: pkix.Name{CommonName: me}}, parseTestSecrets(t, clusterSecret)[0].deriveKey("node9").Public(), nine.cert.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	mixed.cert = tls.Certificate{Certificate: [][]byte{signed}, PrivateKey: nine.cert.PrivateKey}
	for _, who := range []struct {
		name  string
		ring  *keyring // what it shows; nil: no certificate
		plain bool
	}{
		{"plain text", nil, true},
		{"TLS without a certificate", nil, false},
		{"a certificate of another secret", shows(me, otherSecret), false},
		{"the key of another node than the certificate names", mixed, false},
		{"the called node's own key", shows(target.id, clusterSecret), false},
	} {
		for what, said := range map[string]string{
			"a question":         "http " + target.id + "\nGET /node HTTP/1.1\r\nHost: x\r\n\r\n",
			"a message for raft": "raft " + target.id + "\n\x00" + strings.Repeat("\xff", 100),
			"much of nothing":    strings.Repeat("x", 10<<20),
		} {
			raw, err := net.Dial("tcp", target.raft)
			if err != nil {
				t.Fatal(err)
			}
			raw.SetDeadline(time.Now().Add(waitTimeout))
			conn := raw
			if !who.plain {
				conf := &tls.Config{InsecureSkipVerify: true}
				if who.ring != nil {
					conf.Certificates = []tls.Certificate{who.ring.cert}
				}
				conn = tls.Client(raw, conf)
			}
			io.WriteString(conn, said) // an error says that the connection is cut already
			heard, err := io.ReadAll(conn)
			if len(heard) > 7 || errors.Is(err, os.ErrDeadlineExceeded) { // TLS says goodbye in 7 bytes
				t.Errorf("%s, %s: heard %q, %v, want the connection cut", who.name, what, heard, err)
			}
			raw.Close()
		}
	}

	astray := newPeerNetwork(t, me, []*node{{id: "node3", raft: target.raft}}, clusterSecret)
	if err := pingPeer(astray, "node3"); err == nil || !strings.Contains(err.Error(), "unexpected peer "+target.id) {
		t.Errorf("a call for node3 that reaches %s: %v", target.id, err)
	}
}

// TestHandshakeLimit: when too many callers are unknown, the oldest ones are cut off, and whoever has the secret still comes in. None of the others may stay.
func TestHandshakeLimit(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := newNetwork("node1", ln, nil, slog.New(slog.DiscardHandler))
	if err := p.setSecrets(parseTestSecrets(t, clusterSecret)); err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	go p.acceptLoop()
	most := 0
	waiting := func() int {
		p.mu.Lock()
		defer p.mu.Unlock()
		most = max(most, len(p.handshaking))
		return len(p.handshaking)
	}
	var crowd []net.Conn
	for range maxHandshakes + 50 {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		crowd = append(crowd, conn)
		waiting()
	}
	caller := newPeerNetwork(t, "node2", []*node{{id: "node1", raft: ln.Addr().String()}}, clusterSecret)
	go func() { (<-p.httpConns).Close() }()
	conn, err := caller.dial(t.Context(), "http", "node1")
	if err != nil {
		t.Fatalf("a node does not come in: %v", err)
	}
	conn.Close()
	for i, conn := range crowd {
		conn.SetReadDeadline(time.Now().Add(waitTimeout))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("connection %d is not cut off: %v", i, err)
		}
	}
	eventually(t, waitTimeout, func() error {
		if got := waiting(); got > 0 {
			return fmt.Errorf("%d are unknown still", got)
		}
		return nil
	})
	if most > maxHandshakes {
		t.Errorf("%d callers were unknown at once, want at most %d", most, maxHandshakes)
	}
}

// checkAuditSources checks where the trail says that writes come from: the address that the last trusted proxy saw, at the leader and
// through a follower, and never one that a client makes up. The trusted proxies are 127.0.0.1, where the nodes are, and 127.0.0.2. A
// node is believed about its client only if it has proved to be a node.
func checkAuditSources(t *testing.T, c *cluster, ns string, secrets ...string) {
	t.Helper()
	leader, followers := c.roles()
	follower := followers[0]
	want, got := map[string]string{}, map[string]string{}
	for _, n := range []*node{leader, follower} {
		for from, seen := range map[string]string{"127.0.0.2": "203.0.113.7", "127.0.0.9": "127.0.0.9"} {
			key := n.id + "-" + from
			r := &rawRequest{node: n, from: from, method: "PUT", target: keyPath(ns, key), body: []byte(`{"value":"v"}`), header: []string{
				"X-API-Key: " + adminKey, "X-Forwarded-For: 198.51.100.1", "X-Forwarded-For: 203.0.113.7", "Confman-Source: 198.51.100.2"}}
			if a, err := r.send(); err != nil || a.status != http.StatusCreated {
				t.Fatalf("from %s at %s: %v, %v", from, n.id, a, err)
			}
			if want[key] = seen; n == follower && secrets == nil {
				want[key] = "127.0.0.1"
			}
		}
	}
	if want["node"] = "192.0.2.66"; secrets == nil {
		want["node"] = "127.0.0.1"
	}
	by := &http.Client{Transport: newPeerNetwork(t, follower.id, c.nodes, secrets...).rpcTransport.Load(), Timeout: waitTimeout}
	a, err := doWith(by, "PUT", "http://"+leader.id+keyPath(ns, "node"), adminKey, `{"value":"v"}`, headerSource, "192.0.2.66", headerForwarded, follower.id)
	if err != nil || a.status != http.StatusCreated {
		t.Fatalf("a write over the Raft port: %v, %v", a, err)
	}
	for _, e := range leader.auditLog(t, ns) {
		got[e.Key] = e.Source
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("sources (-want +got):\n%s", d)
	}
}

func withTrustedProxies(doc map[string]any) {
	doc["TrustedProxies"] = []string{"127.0.0.1", "127.0.0.2/32"}
}

// checkSecretRemovalRejected has a node read a file without a secret, and expects it to refuse that whole file.
func (c *cluster) checkSecretRemovalRejected(n *node) {
	c.tb.Helper()
	cl := c.doc["Cluster"].(map[string]any)
	was := cl["Secret"]
	c.configure(plaintext, withAPIKey("cm_test_late_Wn5uYc2", "late", "reader"))
	if lines := n.reload(); !strings.Contains(lines, logReloadFailed) || !strings.Contains(lines, c.config+": Cluster.Secret: missing") {
		c.tb.Errorf("%s reads a file without a secret: %s", n.id, lines)
	}
	if a, err := do("GET", n.url+"/api/v1/namespaces", "cm_test_late_Wn5uYc2", ""); err != nil || a.status != http.StatusUnauthorized {
		c.tb.Errorf("%s takes a key of a file that it refused: %v, %v", n.id, a, err)
	}
	if _, st, err := n.status(); err != nil || st.Transport != "tls" {
		c.tb.Errorf("the transport of %s is %q (%v)", n.id, st.Transport, err)
	}
	if err := pingPeer(newPeerNetwork(c.tb, otherNodeID(n), c.nodes), n.id); err == nil {
		c.tb.Errorf("%s answers plain text", n.id)
	}
	c.configure(withoutAPIKey("late"), withConfig("Cluster", "Secret", was))
}

// TestEnableClusterSecret gives a running cluster its first secret, which it then keeps.
func TestEnableClusterSecret(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, stableLeader, plaintext, withTrustedProxies)
	checkAuditSources(t, c, "sources")
	for _, n := range c.nodes {
		if _, st, err := n.status(); err != nil || st.Transport != "plaintext" {
			t.Errorf("the transport of %s is %q (%v)", n.id, st.Transport, err)
		}
	}
	c.configure(withConfig("Cluster", "Secret", clusterSecret))
	for _, n := range c.nodes {
		n.reload()
	}
	c.expectedErrors = append(c.expectedErrors, logReloadFailed)
	for _, n := range c.nodes {
		eventually(t, waitTimeout, n.checkReady)
		n.put(t, "app", "k", n.id)
		c.checkSecretRemovalRejected(n)
	}
}
