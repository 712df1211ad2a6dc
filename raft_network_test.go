// Tests of the connections between nodes, and of their authentication.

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
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// parseTestSecrets parses secrets in the format of the configuration file.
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

// TestNodeKeys pins the key derivation, which must not change or different versions could not
// authenticate each other. The expected key was computed with OpenSSL.
func TestNodeKeys(t *testing.T) {
	t.Parallel()
	k, err := newKeyring(parseTestSecrets(t, "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"), "node1")
	if err != nil {
		t.Fatal(err)
	}
	key, err := hex.DecodeString("5229eee86ad9fb8e9f81a23375efced32c5f5be9d7e0f7c9dff305bc8ff66a2b")
	if err != nil || !k.trusts("node1", string(key)) || k.trusts("node2", string(key)) || k.trusts("", "") {
		t.Error("the key derived for node1 has changed")
	}
	if !bytes.Contains(k.cert.Certificate[0], []byte("99991231235959Z")) {
		t.Error("the node certificate has an expiry date")
	}
}

// newPeerNetwork returns a network that dials nodes as the peer self, using the given secrets.
func newPeerNetwork(tb testing.TB, self string, nodes []*node, secrets ...string) *network {
	tb.Helper()
	p := newNetwork(self, nil, func(id string) (addrs []string) {
		for _, n := range nodes {
			if n.id == id {
				addrs = append(addrs, n.raft)
			}
		}
		return addrs
	}, slog.New(slog.DiscardHandler))
	if err := p.setSecrets(parseTestSecrets(tb, secrets...)); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { p.rpcTransport.Load().CloseIdleConnections() })
	return p
}

// pingPeer sends the /node RPC to a node and checks the ID in the response.
func pingPeer(p *network, id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var r nodeStatus
	err := p.send(ctx, peerRequest{id: id, path: "/node"}, &r)
	if err == nil && r.ID != id {
		err = fmt.Errorf("response is from node %q", r.ID)
	}
	return err
}

// otherNodeID returns the ID of one of n's peers.
func otherNodeID(n *node) string {
	if n.id == "node1" {
		return "node2"
	}
	return "node1"
}

// TestDialCanceled checks that a dial returns if it is canceled just as the handshake completes.
// Raft waits for outstanding dials during shutdown.
func TestDialCanceled(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	target := c.nodes[0]
	p := newPeerNetwork(t, otherNodeID(target), c.nodes, clusterSecret)
	for range 50 { // the race can go either way
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		p.mu.Lock() // blocks the dial between the handshake and its return
		go func() {
			defer close(done)
			if conn, err := p.dial(ctx, "raft", target.id); err == nil {
				conn.Close()
			}
		}()
		time.Sleep(20 * time.Millisecond) // if the dial is slower, this round proves nothing
		cancel()
		p.mu.Unlock()
		select {
		case <-done:
		case <-time.After(waitTimeout):
			t.Fatal("the dial did not return")
		}
	}
}

// TestRaftPortAuthentication checks that the Raft port disconnects a client without the secret,
// whatever it sends. A peer with the secret must use the key of the node it claims to be, and
// reaches only the node it asked for.
func TestRaftPortAuthentication(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	target := c.nodes[0]
	self := otherNodeID(target)
	peer := newPeerNetwork(t, self, c.nodes, clusterSecret)
	if err := pingPeer(peer, target.id); err != nil {
		t.Fatalf("RPC from a valid peer: %v", err)
	}
	if conn, err := peer.dial(t.Context(), "raft", target.id); err != nil {
		t.Errorf("Raft connection from a valid peer: %v", err)
	} else {
		conn.Close()
	}

	keyringFor := func(id, secret string) *keyring {
		k, err := newKeyring(parseTestSecrets(t, secret), id)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	mismatched := keyringFor(self, clusterSecret) // gets a certificate whose name and key belong to different nodes
	node9 := keyringFor("node9", clusterSecret)
	signed, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: self}},
		&x509.Certificate{Subject: pkix.Name{CommonName: self}}, parseTestSecrets(t, clusterSecret)[0].deriveKey("node9").Public(), node9.cert.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	mismatched.cert = tls.Certificate{Certificate: [][]byte{signed}, PrivateKey: node9.cert.PrivateKey}
	for _, client := range []struct {
		name  string
		ring  *keyring // nil for no certificate
		plain bool
	}{
		{"plaintext", nil, true},
		{"TLS without a certificate", nil, false},
		{"certificate from another secret", keyringFor(self, otherSecret), false},
		{"key does not match the certificate's name", mismatched, false},
		{"the target's own key", keyringFor(target.id, clusterSecret), false},
	} {
		for kind, payload := range map[string]string{
			"RPC":               "http " + target.id + "\nGET /node HTTP/1.1\r\nHost: x\r\n\r\n",
			"Raft message":      "raft " + target.id + "\n\x00" + strings.Repeat("\xff", 100),
			"10 MiB of garbage": strings.Repeat("x", 10<<20),
		} {
			raw, err := net.Dial("tcp", target.raft)
			if err != nil {
				t.Fatal(err)
			}
			raw.SetDeadline(time.Now().Add(waitTimeout))
			conn := raw
			if !client.plain {
				conf := &tls.Config{InsecureSkipVerify: true}
				if client.ring != nil {
					conf.Certificates = []tls.Certificate{client.ring.cert}
				}
				conn = tls.Client(raw, conf)
			}
			io.WriteString(conn, payload) // fails if the node has already disconnected
			reply, err := io.ReadAll(conn)
			if len(reply) > 7 || errors.Is(err, os.ErrDeadlineExceeded) { // a TLS alert is 7 bytes
				t.Errorf("%s, %s: got %q, %v; want a disconnect", client.name, kind, reply, err)
			}
			raw.Close()
		}
	}

	misdirected := newPeerNetwork(t, self, []*node{{id: "node3", raft: target.raft}}, clusterSecret)
	if err := pingPeer(misdirected, "node3"); err == nil || !strings.Contains(err.Error(), "unexpected peer "+target.id) {
		t.Errorf("dialing node3 at the address of %s: got %v, want an unexpected peer", target.id, err)
	}
}

// TestHandshakeLimit checks that the oldest pending handshakes are dropped beyond maxHandshakes,
// that a real peer still gets in, and that the rest time out.
func TestHandshakeLimit(t *testing.T) {
	skipIfShort(t)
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
	peak := 0
	pending := func() int {
		p.mu.Lock()
		defer p.mu.Unlock()
		peak = max(peak, len(p.handshaking))
		return len(p.handshaking)
	}
	var idle []net.Conn
	for range maxHandshakes + 50 {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		idle = append(idle, conn)
		pending()
	}
	peer := newPeerNetwork(t, "node2", []*node{{id: "node1", raft: ln.Addr().String()}}, clusterSecret)
	go func() { (<-p.httpConns).Close() }()
	conn, err := peer.dial(t.Context(), "http", "node1")
	if err != nil {
		t.Fatalf("a valid peer cannot connect: %v", err)
	}
	conn.Close()
	for i, conn := range idle {
		conn.SetReadDeadline(time.Now().Add(waitTimeout))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("connection %d was not closed: %v", i, err)
		}
	}
	eventually(t, waitTimeout, func() error {
		if got := pending(); got > 0 {
			return fmt.Errorf("%d handshakes are still pending", got)
		}
		return nil
	})
	if peak > maxHandshakes {
		t.Errorf("got %d concurrent handshakes, want at most %d", peak, maxHandshakes)
	}
}

// checkAuditSources checks the client addresses in the audit log, for writes to the leader and
// through a follower. Each must be the address that the last trusted proxy saw, never a forged one.
// The trusted proxies are 127.0.0.1, where the nodes run, and 127.0.0.2. The leader accepts a
// forwarded address only from an authenticated peer.
func checkAuditSources(t *testing.T, c *cluster, ns string, secrets ...string) {
	t.Helper()
	leader, followers := c.roles()
	follower := followers[0]
	want, got := map[string]string{}, map[string]string{}
	sources := map[string]string{loopbackAddr(2): "203.0.113.7"}
	if !onMacOS {
		sources["127.0.0.9"] = "127.0.0.9"
	}
	for _, n := range []*node{leader, follower} {
		for from, seen := range sources {
			key := n.id + "-" + from
			r := &rawRequest{node: n, from: from, method: "PUT", target: keyPath(ns, key), body: []byte(`{"value":"v"}`), header: []string{
				"X-API-Key: " + adminKey, "X-Forwarded-For: 198.51.100.1", "X-Forwarded-For: 203.0.113.7", "Confman-Source: 198.51.100.2"}}
			if resp, err := r.send(); err != nil || resp.status != http.StatusCreated {
				t.Fatalf("PUT from %s to %s: got %v, %v; want 201", from, n.id, resp, err)
			}
			want[key] = seen
			if n == follower && secrets == nil {
				want[key] = "127.0.0.1"
			}
		}
	}
	want["node"] = "192.0.2.66"
	if secrets == nil {
		want["node"] = "127.0.0.1"
	}
	client := &http.Client{Transport: newPeerNetwork(t, follower.id, c.nodes, secrets...).rpcTransport.Load(), Timeout: waitTimeout}
	resp, err := doWith(client, "PUT", "http://"+leader.id+keyPath(ns, "node"), adminKey, `{"value":"v"}`, headerSource, "192.0.2.66", headerForwarded, follower.id)
	if err != nil || resp.status != http.StatusCreated {
		t.Fatalf("PUT on the Raft port: got %v, %v; want 201", resp, err)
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

// checkSecretRemovalRejected reloads n with a configuration that has no secret, and checks that the
// whole file is rejected.
func (c *cluster) checkSecretRemovalRejected(n *node) {
	c.tb.Helper()
	cl := c.doc["Cluster"].(map[string]any)
	secret := cl["Secret"]
	c.configure(plaintext, withAPIKey("cm_test_late_Wn5uYc2", "late", "reader"))
	if lines := n.reload(); !strings.Contains(lines, logReloadFailed) || !strings.Contains(lines, c.config+": Cluster.Secret: missing") {
		c.tb.Errorf("%s did not reject a configuration without a secret: %s", n.id, lines)
	}
	if resp, err := do("GET", n.url+"/api/v1/namespaces", "cm_test_late_Wn5uYc2", ""); err != nil || resp.status != http.StatusUnauthorized {
		c.tb.Errorf("%s, API key from the rejected configuration: got %v, %v; want 401", n.id, resp, err)
	}
	if _, st, err := n.status(); err != nil || st.Transport != "tls" {
		c.tb.Errorf("%s: got transport %q (error %v), want tls", n.id, st.Transport, err)
	}
	if err := pingPeer(newPeerNetwork(c.tb, otherNodeID(n), c.nodes), n.id); err == nil {
		c.tb.Errorf("%s accepted a plaintext connection", n.id)
	}
	c.configure(withoutAPIKey("late"), withConfig("Cluster", "Secret", secret))
}

// TestEnableClusterSecret adds a secret to a running plaintext cluster, and checks that a reload
// cannot remove it again.
func TestEnableClusterSecret(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, stableLeader, plaintext, withTrustedProxies)
	checkAuditSources(t, c, "sources")
	for _, n := range c.nodes {
		if _, st, err := n.status(); err != nil || st.Transport != "plaintext" {
			t.Errorf("%s: got transport %q (error %v), want plaintext", n.id, st.Transport, err)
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
