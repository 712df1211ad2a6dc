// This file holds the RPCs that nodes send each other over HTTP on the Raft port: first the client,
// then the server. servePeers lists the paths.

package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/hashicorp/raft"
)

// rpcTimeout bounds one question to another node.
const rpcTimeout = time.Second

// errUnsupportedRPC means that the other node runs a version without the requested path.
var errUnsupportedRPC = errors.New("request not supported by this version")

// A peerRequest is an RPC to another node.
type peerRequest struct {
	id, path  string
	timeout   time.Duration // 0: only the context limits the request
	addresses []string      // if set, dial these instead of using a pooled connection
}

// send sends an RPC and decodes the response into out.
func (nw *network) send(ctx context.Context, rpc peerRequest, out any) error {
	if rpc.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, rpc.timeout)
		defer cancel()
	}
	transport := nw.rpcTransport.Load()
	if rpc.addresses != nil {
		transport = &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return nw.dialAny(ctx, "http", rpc.id, rpc.addresses)
		}}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+rpc.id+rpc.path, nil)
	if err != nil {
		return err
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("ask node %s: %w", rpc.id, err)
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(io.LimitReader(resp.Body, 16<<20))
	switch {
	case err != nil:
		return fmt.Errorf("ask node %s: %w", rpc.id, err)
	case resp.StatusCode == http.StatusNotFound:
		return fmt.Errorf("ask node %s: %w", rpc.id, errUnsupportedRPC)
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("node %s answers: %s", rpc.id, bytes.TrimSpace(body))
	}
	if err := json.Unmarshal(body, out); err != nil {
		return fmt.Errorf("node %s answers: %w", rpc.id, err)
	}
	return nil
}

// A fanOutResult is the outcome of one call made by fanOut.
type fanOutResult[T any] struct {
	target string
	value  T
	err    error
}

// fanOut calls f for all targets concurrently and yields the results as they arrive. If the caller
// stops early, the remaining calls finish in the background.
func fanOut[T any](targets []string, f func(target string) (T, error)) iter.Seq[fanOutResult[T]] {
	return func(yield func(fanOutResult[T]) bool) {
		results := make(chan fanOutResult[T], len(targets))
		for _, target := range targets {
			go func() {
				value, err := f(target)
				results <- fanOutResult[T]{target, value, err}
			}()
		}
		for range targets {
			if !yield(<-results) {
				return
			}
		}
	}
}

// A nodeStatus is the answer to the question "how are you", /node. Its row is what the node says of itself.
type nodeStatus struct {
	nodeRow
	Identity uint64 `json:"identity"`
	Holds    string `json:"holds"` // one of the holds constants
	Term     uint64 `json:"term"`
	Applied  uint64 `json:"applied"` // the last raft entry in its state
	HashAt   string `json:"hashAt"`  // the hash of the newest event up to the revision that was asked for, if it has that
	Full     bool   `json:"full"`    // its disk takes deletes only
	Stuck    bool   `json:"stuck"`   // its disk takes nothing
	Leader   string `json:"leader"`  // the leader's address, if it knows one
	Behind   bool   `json:"behind"`  // see catchingUp

	Knows []string `json:"knows"` // of format2Ops
}

// A peerClient queries other nodes and keeps track of where they can be reached.
type peerClient struct {
	node       *raftNode
	identities sync.Map // by node ID: the directory identity in its latest report
	moved      sync.Map // by node ID: the member, if it called from a previously unknown address
}

// addresses returns where a node may be: where this node's file says, where raft's configuration says, and where it
// said itself that it is.
func (p *peerClient) addresses(id string) (places []string) {
	all := p.node.members.known()
	if m, ok := p.moved.Load(id); ok {
		all = append(all, m.(member))
	}
	for _, m := range all {
		if m.Id == id && m.Address != "" && !slices.Contains(places, m.raftAddr()) {
			places = append(places, m.raftAddr())
		}
	}
	return places
}

// recordMove notes where the node is that asks, if that is news. There may be no leader that could change raft's
// configuration, because this node's vote is missing.
func (p *peerClient) recordMove(from member, identity uint64) {
	seen, ok := p.identities.Load(from.Id)
	if ok && seen == identity && !slices.Contains(p.addresses(from.Id), from.raftAddr()) {
		p.moved.Store(from.Id, from)
	}
}

// withSender adds this node's address and directory identity, and a revision, to the path of an RPC.
func (p *peerClient) withSender(path string, revision uint64) string {
	return path + "?" + url.Values{
		"from":     {string(member{nodeConfig: p.node.cfg.self()}.serverAddress())},
		"identity": {strconv.FormatUint(p.node.identity.file.Number, 10)},
		"revision": {strconv.FormatUint(revision, 10)},
	}.Encode()
}

// status returns the report of a node, which may be this one. Unless revision is 0, the report
// includes the hash at that revision.
func (p *peerClient) status(ctx context.Context, id string, revision uint64) (nodeStatus, error) {
	if id == p.node.id {
		return p.node.localStatus("", 0, revision)
	}
	var r nodeStatus
	rpc := peerRequest{id: id, path: p.withSender("/node", revision), timeout: rpcTimeout}
	if err := p.node.network.send(ctx, rpc, &r); err != nil {
		return nodeStatus{}, err
	}
	p.identities.Store(id, r.Identity)
	return r, nil
}

// statuses returns the reports of the nodes that respond, by ID.
func (p *peerClient) statuses(ctx context.Context, nodes []member) map[string]nodeStatus {
	reports := map[string]nodeStatus{}
	for r := range fanOut(memberIDs(nodes), func(id string) (nodeStatus, error) { return p.status(ctx, id, 0) }) {
		if r.err == nil {
			reports[r.target] = r.value
		}
	}
	return reports
}

// statusAt returns the report of the node at an address that may not be known as its own.
func (p *peerClient) statusAt(ctx context.Context, id, address string, timeout time.Duration) (r nodeStatus, err error) {
	rpc := peerRequest{id: id, path: p.withSender("/node", 0), timeout: timeout, addresses: []string{address}}
	err = p.node.network.send(ctx, rpc, &r)
	return r, err
}

// statusAtAllAddresses queries a node at every address where it may be. One node must not be credited
// with what another has stored, so it is an error if any of them has the same ID but a different
// directory identity.
func (p *peerClient) statusAtAllAddresses(ctx context.Context, m member, identity string) (status nodeStatus, err error) {
	found := false
	for _, address := range append(p.addresses(m.Id), m.raftAddr()) {
		var r nodeStatus
		if r, err = p.statusAt(ctx, m.Id, address, rpcTimeout); err != nil {
			continue
		}
		if strconv.FormatUint(r.Identity, 10) != identity {
			return nodeStatus{}, fmt.Errorf("another node answers at %s as node %s; stop one of them", address, m.Id)
		}
		status, found = r, true
	}
	if found {
		return status, nil
	}
	return nodeStatus{}, err
}

// requestJoin asks the leader to send this node its log. reports, the answers of the other nodes, say who leads. It returns the
// last raft entry that the leader has applied, or 0 without an error if this node is no member.
func (p *peerClient) requestJoin(reports map[string]nodeStatus) (index uint64, err error) {
	var leader member
	term := uint64(0)
	for _, r := range reports {
		known := parseMember(r.Leader)
		if known.Id != "" && r.Term >= term {
			leader = known
			term = r.Term
		}
	}
	if leader.Id == "" || leader.Id == p.node.id {
		return 0, errors.New("no node that answers knows one")
	}

	err = p.node.network.send(p.node.ctx, peerRequest{
		id: leader.Id, path: p.withSender("/join", 0), timeout: 2 * p.node.cfg.requestTimeout(),
		addresses: append(p.addresses(leader.Id), leader.raftAddr()),
	}, &index)
	return index, err
}

// keyCount returns the number of keys on a node. It fails for older versions.
func (p *peerClient) keyCount(ctx context.Context, id string) (keys uint64, err error) {
	if id == p.node.id {
		return p.node.store.keyCount()
	}
	err = p.node.network.send(ctx, peerRequest{id: id, path: "/keycount", timeout: rpcTimeout}, &keys)
	return keys, err
}

// servePeers answers the other nodes until this one stops. They ask with GET, and a question that cannot be
// answered is a 503:
//
//	/node       how are you: a report
//	/revision   your revision while you lead, see linearizableRevision
//	/join       call me, if I am a member, see membership.handleJoin
//	/keycount   the number of keys in the store
//	/room       have you room for a snapshot of so many bytes: "", or why not
//	/programs   which programs run with a namespace and wait at your API
//
// Under /api/ and /v1/ is the API, for writes that they pass on.
func (n *raftNode) servePeers(api http.Handler) error {
	questions := http.NewServeMux()
	questions.HandleFunc("GET /node", n.rpcHandler(n.handleNode))
	questions.HandleFunc("GET /revision", n.rpcHandler(n.readIndex.handleRevision))
	questions.HandleFunc("GET /join", n.rpcHandler(n.members.handleJoin))
	questions.HandleFunc("GET /keycount", n.rpcHandler(func(context.Context, url.Values) (any, error) { return n.store.keyCount() }))
	questions.HandleFunc("GET /room", n.rpcHandler(n.disk.handleSpaceCheck))
	questions.HandleFunc("GET /programs", n.rpcHandler(n.programs.handleListRPC))
	all := func(w http.ResponseWriter, r *http.Request) {
		// After a change of the secrets a connection ends after an answer, and not in the middle of a write that is
		// passed on.
		if c := r.Context().Value(peerConnKey{}).(*peerConn); c.keyring != n.network.keyring.Load() {
			w.Header().Set("Connection", "close")
		}
		isAPI := strings.HasPrefix(r.URL.Path, "/api/") || strings.HasPrefix(r.URL.Path, consulPrefix)
		if !isAPI {
			questions.ServeHTTP(w, r)
			return
		}
		api.ServeHTTP(w, r) // not through the mux, which would clean the path
	}
	srv := &http.Server{
		Handler: http.HandlerFunc(all),
		// The head of a write that is passed on has a few members more than its client's, and net/http writes "a:" as
		// "A: ".
		MaxHeaderBytes: n.cfg.Limits.MaxHeaderBytes*5/4 + 8<<10,
		IdleTimeout:    peerIdleTimeout,
		ErrorLog:       slog.NewLogLogger(n.log.Handler(), slog.LevelWarn),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, peerConnKey{}, c)
		},
	}
	context.AfterFunc(n.ctx, func() { srv.Close() })
	err := srv.Serve(n.network.listen(n.network.httpConns))
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// rpcHandler makes a handler of a function that answers a question.
func (n *raftNode) rpcHandler(answer func(context.Context, url.Values) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 2*n.cfg.requestTimeout())
		defer cancel()
		v, err := answer(ctx, r.URL.Query())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		json.MarshalWrite(w, v, replaceInvalidUTF8) // who asks notices half an answer
	}
}

// handleNode serves /node.
func (n *raftNode) handleNode(_ context.Context, q url.Values) (any, error) {
	from := parseMember(q.Get("from"))
	identity, _ := strconv.ParseUint(q.Get("identity"), 10, 64)
	revision, _ := strconv.ParseUint(q.Get("revision"), 10, 64)
	n.peers.recordMove(from, identity)
	return n.localStatus(from.Id, identity, revision)
}

// localStatus returns this node's report for the caller with the given ID and directory identity.
func (n *raftNode) localStatus(caller string, identity, revision uint64) (nodeStatus, error) {
	pos, me := n.store.applied(), n.cfg.self()
	r := nodeStatus{
		nodeRow: nodeRow{
			ID:            n.id,
			Address:       me.Address,
			APIPort:       me.ApiPort,
			RaftPort:      me.RaftPort,
			Role:          n.role(),
			Revision:      pos.Revision,
			Hash:          hex.EncodeToString(pos.Hash[:]),
			StalenessMs:   n.readIndex.staleness(),
			LastContactMs: n.lastContactMs(),
			Version:       version(),
			DiskFreeBytes: int64(n.disk.free.Load()),
		},
		Identity: n.identity.file.Number,
		Holds:    n.identity.dataStatus(caller, identity),
		Term:     n.term(),
		Applied:  pos.index,
		Full:     !n.disk.hasSpace(true),
		Stuck:    !n.disk.hasSpace(false),
		Knows:    format2Ops,
	}
	r.Behind = r.Holds != holdsNothing && n.catchingUp()
	if leader, ok := n.members.get(n.leaderID()); ok {
		r.Leader = string(leader.serverAddress())
	}

	if revision > 0 {
		hash, known, err := n.store.hashAt(revision)
		if err != nil {
			return nodeStatus{}, err
		}
		if known {
			r.HashAt = hex.EncodeToString(hash[:])
		}
	}
	return r, nil
}

// lastContactMs is how long ago this node heard from a leader, in milliseconds: 0 on the leader, -1 if unknown.
func (n *raftNode) lastContactMs() int64 {
	r := n.raft.Load()
	if r == nil {
		return -1
	}
	if r.State() == raft.Leader {
		return 0
	}
	last := r.LastContact()
	if last.IsZero() {
		return -1
	}
	return stalenessMs(&last)
}

// peerConnKey is the context key under which a request from the Raft port has its *peerConn.
type peerConnKey struct{}
