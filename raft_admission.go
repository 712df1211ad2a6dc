// This file decides who may connect to the Raft port of a cluster that has no secret. The port admits
// callers on this machine, and those at the address of a listed node or a member.
//
// Any other caller may be a node that is new, has moved, or calls from a second address. It must
// prove that its configuration file shares an admin API key with the listener's. In place of the zero
// byte that ends the handshake, the two exchange:
//
//	listener   0x01, then a random challenge and a newline
//	dialer     a proof for each admin API key in its file, separated by spaces, and a newline
//	listener   0x00, or it closes the connection
//
// A proof is the hex HMAC-SHA256 of the listener's ID, a space and the challenge. Its key is the hex
// digest of the API key, because a file may hold nothing else.
//
// Revoking that API key locks such a node out once its connections break, which may be months later. So
// a member warns for as long as another one challenges it.

package main

import (
	"bufio"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

const (
	challengeMark = 1

	// maxAdmissionLine leaves room for a thousand proofs.
	maxAdmissionLine = 64 << 10

	admissionRecheckInterval = 2 * time.Second
)

var errUnknownCaller = errors.New("no node has the caller's address, and the two configuration files share no valid " +
	"admin API key; if the caller is a node, set Cluster.Secret on every node")

// admit is the listener's side. It returns errUnknownCaller unless the dialer may connect.
func (c *peerConn) admit() error {
	source, _ := netip.ParseAddrPort(c.raw.RemoteAddr().String()) // an invalid address matches no node
	if c.network.isNodeAddress(source.Addr().Unmap().WithZone("")) {
		return nil
	}

	challenge := rand.Text()
	if _, err := fmt.Fprintf(c.Conn, "%c%s\n", challengeMark, challenge); err != nil {
		return errUnknownCaller
	}
	line, _ := c.readAdmissionLine() // a dialer that hangs up is refused like one without a proof
	for _, expected := range c.network.proofs(c.network.id, challenge) {
		for proof := range strings.FieldsSeq(line) {
			if hmac.Equal([]byte(proof), []byte(expected)) {
				return nil
			}
		}
	}
	return errUnknownCaller
}

// awaitAdmission is the dialer's side, for a connection to the node with the given ID.
func (c *peerConn) awaitAdmission(id string) error {
	reply := make([]byte, 1)
	if _, err := io.ReadFull(c.Conn, reply); err != nil {
		return err
	}
	if reply[0] != challengeMark {
		c.network.challengedBy.Delete(id)
		return nil
	}
	c.network.challengedBy.Store(id, true)
	challenge, err := c.readAdmissionLine()
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintln(c.Conn, strings.Join(c.network.proofs(id, challenge), " ")); err != nil {
		return err
	}
	if _, err := io.ReadFull(c.Conn, reply); err != nil {
		return fmt.Errorf("%w after a challenge; node %s does not know this node's address, so set Cluster.Secret on every node", err, id)
	}
	return nil
}

// challengers returns the IDs of the members that have challenged this node in their latest handshake.
func (n *raftNode) challengers() (ids []string) {
	isMember := n.raft.Load() != nil && !n.members.removed.Load()
	if !isMember || n.network.keyring.Load() != nil {
		return nil
	}
	for _, id := range memberIDs(n.members.all()) {
		if _, ok := n.network.challengedBy.Load(id); ok {
			ids = append(ids, id)
		}
	}
	return ids
}

// recheckAdmission repeats the handshake with each challenger until the node stops. A node that is new or
// has moved keeps its first connections, although its address has since become that of a member.
func (n *raftNode) recheckAdmission() error {
	for pause := time.Duration(0); sleepContext(n.ctx, pause); pause = admissionRecheckInterval {
		for _, id := range n.challengers() {
			if conn, err := n.network.dial(n.ctx, "http", id); err == nil { // otherwise the last result stays
				conn.Close()
			}
		}
	}
	return nil
}

// admissionWarnings reports that this node depends on an API key to reach other members.
func (n *raftNode) admissionWarnings() []string {
	ids := n.challengers()
	if ids == nil {
		return nil
	}
	return []string{"calls " + strings.Join(ids, ", ") + " from an unlisted address, which works only while their files share " +
		"a valid admin API key; set Cluster.Secret on every node"}
}

// admitsByAPIKey reports whether the cluster has other nodes, and no secret with which to admit them.
func (n *raftNode) admitsByAPIKey() bool {
	return n.network.keyring.Load() == nil && len(memberIDs(n.members.known())) > 1
}

// readAdmissionLine returns the next line, without its newline. The sender waits for a reply, so the
// buffer cannot read past it.
func (c *peerConn) readAdmissionLine() (string, error) {
	line, err := bufio.NewReader(io.LimitReader(c.Conn, maxAdmissionLine)).ReadString('\n')
	return strings.TrimSuffix(line, "\n"), err
}

// proofs returns this node's responses to the challenge of a listener.
func (nw *network) proofs(listener, challenge string) (all []string) {
	if nw.node == nil {
		return nil
	}
	for _, digest := range nw.node.adminDigests() {
		mac := hmac.New(sha256.New, []byte(digest))
		fmt.Fprint(mac, listener, " ", challenge)
		all = append(all, fmt.Sprintf("%x", mac.Sum(nil)))
	}
	return all
}

// isNodeAddress reports whether source is a loopback address, or one to which a listed node or a member
// resolves now.
func (nw *network) isNodeAddress(source netip.Addr) bool {
	if source.IsLoopback() {
		return true
	}
	var hosts []string
	for _, m := range nw.node.members.known() {
		hosts = append(hosts, m.Address)
	}
	// If DNS is down, a proof must still fit into the timeout of an RPC.
	ctx, cancel := context.WithTimeout(nw.ctx, rpcTimeout/2)
	defer cancel()
	resolve := func(host string) ([]netip.Addr, error) { return net.DefaultResolver.LookupNetIP(ctx, "ip", host) }
	for r := range fanOut(uniqueStrings(hosts), resolve) {
		if slices.ContainsFunc(r.value, func(a netip.Addr) bool { return a.Unmap().WithZone("") == source }) {
			return true
		}
	}
	return false
}
