// Tests of the Raft transport's workarounds.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestHeartbeats checks that a heartbeat that could change the term or the leader goes only through
// Raft's main loop (hashicorp/raft issue 695). One from the current leader is acknowledged even if
// the loop is blocked.
func TestHeartbeats(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	raftTrans := startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "a", "b")
	to, from := newTCPTransport(t), newTCPTransport(t)
	guarded := newGuardedTransport(to, n)
	guarded.SetHeartbeatHandler(func(raft.RPC) { t.Error("Raft's own heartbeat handler was called") })
	request := func(leader string, term uint64) *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(leader), Addr: []byte(leader)}, Term: term}
	}
	_, a := raft.NewInmemTransportWithTimeout("a", waitTimeout)
	a.Connect("b", raftTrans)
	if err := a.AppendEntries("b", "b", request("a", 7), new(raft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
	sendHeartbeat := func(leader string, term uint64) *raft.AppendEntriesResponse {
		resp := new(raft.AppendEntriesResponse)
		if err := from.AppendEntries("b", to.LocalAddr(), request(leader, term), resp); err != nil {
			t.Error(err)
		}
		return resp
	}
	for range 3 { // nothing reads from Consumer yet
		if resp := sendHeartbeat("a", 7); !resp.Success || resp.Term != 7 || resp.LastLog != 1 {
			t.Errorf("heartbeat from the current leader: got %+v, want success", resp)
		}
	}
	for _, m := range []struct {
		leader string
		term   uint64
	}{{"a", 8}, {"c", 8}, {"c", 7}, {"a", 6}} {
		responses := make(chan *raft.AppendEntriesResponse, 1)
		go func() { responses <- sendHeartbeat(m.leader, m.term) }()
		rpc := <-guarded.Consumer()
		if req, ok := rpc.Command.(*raft.AppendEntriesRequest); !ok || req.Term != m.term || string(req.ID) != m.leader {
			t.Errorf("the main loop received %+v, want the heartbeat from %s in term %d", rpc.Command, m.leader, m.term)
		}
		rpc.Respond(&raft.AppendEntriesResponse{Term: 9}, nil)
		if resp := <-responses; resp.Term != 9 || resp.Success || n.term() != 7 {
			t.Errorf("heartbeat from %s in term %d: got %+v and term %d, want the main loop's response and term 7", m.leader, m.term, resp, n.term())
		}
	}
}

// TestRejectedRPCs checks that a sole voter neither follows nor votes for another node, which could
// be left over from before a restore. A node that lost its disk does not vote until it has caught
// up with everything that it may have acknowledged.
func TestRejectedRPCs(t *testing.T) {
	t.Parallel()
	header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("a"), Addr: []byte("a")}
	for _, m := range []struct {
		voters  []raft.ServerID
		joined  uint64
		follows bool
		votes   bool
	}{
		{[]raft.ServerID{"b"}, 0, false, false},
		{[]raft.ServerID{"a", "b"}, 0, true, true},
		{[]raft.ServerID{"a", "b"}, 1, true, true}, // caught up: its log ends at entry 1
		{[]raft.ServerID{"a", "b"}, 2, true, false},
	} {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", "v"))
		n := newReadOnlyServer(w).node
		n.disk.free.Store(1 << 40)
		n.identity.file.Joined = m.joined
		if at := n.store.applied().index; n.oldCluster.checkRPC(raft.RPC{Command: &raft.InstallSnapshotRequest{LastLogIndex: at - 1}}) == nil {
			t.Error("accepted a snapshot that would roll back applied entries")
		}
		startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, m.voters...)
		to, from := newTCPTransport(t), newTCPTransport(t)
		go func() {
			for rpc := range newGuardedTransport(to, n).Consumer() {
				switch cmd := rpc.Command.(type) {
				case *raft.AppendEntriesRequest:
					if cmd.LeaderCommitIndex != 1 {
						t.Errorf("got commit index %d, want it capped at 1", cmd.LeaderCommitIndex)
					}
					rpc.Respond(&raft.AppendEntriesResponse{}, nil)
				case *raft.RequestVoteRequest:
					rpc.Respond(&raft.RequestVoteResponse{}, nil)
				case *raft.RequestPreVoteRequest:
					rpc.Respond(&raft.RequestPreVoteResponse{}, nil)
				}
			}
		}()
		entries := &raft.AppendEntriesRequest{RPCHeader: header, Term: 9, LeaderCommitIndex: 5, Entries: []*raft.Log{{Index: 1, Term: 9}}}
		if err := from.AppendEntries("b", to.LocalAddr(), entries, new(raft.AppendEntriesResponse)); (err == nil) != m.follows {
			t.Errorf("%+v: AppendEntries: got error %v", m, err)
		}
		if err := from.RequestVote("b", to.LocalAddr(), &raft.RequestVoteRequest{RPCHeader: header, Term: 9}, new(raft.RequestVoteResponse)); (err == nil) != m.votes {
			t.Errorf("%+v: RequestVote: got error %v", m, err)
		}
		if err := from.RequestPreVote("b", to.LocalAddr(), &raft.RequestPreVoteRequest{RPCHeader: header, Term: 9}, new(raft.RequestPreVoteResponse)); (err == nil) != m.votes {
			t.Errorf("%+v: RequestPreVote: got error %v", m, err)
		}
	}
}

// TestRequestsAcrossRestore checks each kind of request from a node whose term is that of a restored
// cluster, and from one that has only won many elections.
func TestRequestsAcrossRestore(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	n := s.node
	n.disk.free.Store(1 << 40)
	startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "a", "b")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n.network = newNetwork("b", ln, func(string) []string { return nil }, n.log)
	peer := newNetwork("a", nil, func(string) []string { return []string{ln.Addr().String()} }, n.log)
	if err := errors.Join(n.network.setSecrets(nil), peer.setSecrets(nil)); err != nil {
		t.Fatal(err)
	}
	defer n.network.Close()
	go n.network.acceptLoop()
	go n.servePeers(s, nil)

	header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("a"), Addr: []byte("a")}
	guarded := &guardedTransport{node: n}
	for term, wantRefusal := range map[uint64]bool{1000: false, 2 * restoreGap: true, restoredTerm(restoreGap): true} {
		check := func(what string, outcome any) {
			if isRefused := strings.Contains(fmt.Sprint(outcome), "another cluster"); isRefused != wantRefusal {
				t.Errorf("%s in term %d: got %v, want a refusal: %v", what, term, outcome, wantRefusal)
			}
		}
		for _, cmd := range []any{
			&raft.AppendEntriesRequest{RPCHeader: header, Term: term},
			&raft.InstallSnapshotRequest{RPCHeader: header, Term: term, LastLogIndex: 100},
			&raft.RequestVoteRequest{RPCHeader: header, Term: term},
			&raft.RequestPreVoteRequest{RPCHeader: header, Term: term},
		} {
			check(fmt.Sprintf("%T", cmd), guarded.check(raft.RPC{Command: cmd}))
		}
		for _, path := range []string{"/revision", "/join"} {
			check(path, peer.send(t.Context(), peerRequest{id: "b", path: path, term: term}, new(any)))
		}
		forwarded := &http.Client{Transport: peer.forwardTransport.Load()}
		resp, err := doWith(forwarded, "PUT", "http://b"+keyPath("app", "k"), adminKey, `{"value":"v"}`,
			headerForwarded, "a", headerTerm, fmt.Sprint(term))
		if err != nil {
			t.Fatal(err)
		}
		check("a forwarded write", resp)
	}
}

// TestRestoredTerm checks that a restore lands on its own side: of the backup's cluster, of a restore by
// an older version, and of other restores from the same backup.
func TestRestoredTerm(t *testing.T) {
	t.Parallel()
	previous := uint64(1)
	for restores := range uint64(400) {
		index := (restores+1)*restoreGap + 12345
		term := restoredTerm(index)
		olderVersion := 2*index + restoreGap
		if term < previous || !isAcrossRestore(previous, term) || !isAcrossRestore(olderVersion, term) || term >= 1<<53 {
			t.Fatalf("restore %d: got term %d after %d", restores+1, term, previous)
		}
		previous = term
	}

	// With one collision in five million, three have a chance of under 1 in 10^8.
	collisions := 0
	for range 10_000 {
		if !isAcrossRestore(restoredTerm(restoreGap), restoredTerm(restoreGap)) {
			collisions++
		}
	}
	if collisions > 2 {
		t.Errorf("%d of 10,000 pairs of restores have terms that are too close", collisions)
	}
}

// TestCommitNotice checks that a leader tells a follower about a commit without waiting for Raft's
// CommitTimeout, and that it does not if it was deposed while it waited for the commit. The entry
// that it has then applied is its successor's, and the follower's copy was never committed.
func TestCommitNotice(t *testing.T) {
	t.Parallel()
	for _, deposed := range []bool{false, true} {
		w := newTestStore(t, t.TempDir())
		n := newReadOnlyServer(w).node
		inmem := startInmemRaft(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "a", "b")
		r := n.raft.Load()

		// Node "a" votes for "b", and acknowledges entries only once the test allows it.
		_, a := raft.NewInmemTransportWithTimeout("a", waitTimeout)
		a.Connect("b", inmem)
		inmem.Connect("a", a)
		var acknowledge atomic.Bool
		go func() {
			for rpc := range a.Consumer() {
				switch req := rpc.Command.(type) {
				case *raft.RequestVoteRequest:
					rpc.Respond(&raft.RequestVoteResponse{Term: req.Term, Granted: true}, nil)
				case *raft.AppendEntriesRequest:
					if acknowledge.Load() {
						rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term, Success: true}, nil)
					} else {
						rpc.Respond(nil, errors.New("unreachable"))
					}
				}
			}
		}()
		header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("a"), Addr: []byte("a")}
		eventually(t, waitTimeout, func() error {
			if r.State() != raft.Leader {
				a.TimeoutNow("b", "b", &raft.TimeoutNowRequest{RPCHeader: header}, new(raft.TimeoutNowResponse))
			}
			if !pollUntil(shortContext(t), func() bool { return r.State() == raft.Leader }) {
				return errors.New("b is not the leader")
			}
			return nil
		})
		term, data := r.CurrentTerm(), w.entry(&command{Op: opBegin}).Data
		r.Apply(data, 0)
		pollUntil(t.Context(), func() bool { return r.LastIndex() == 3 }) // after the configuration and a no-op

		// The follower records the requests without entries.
		follower, notices := newTCPTransport(t), make(chan *raft.AppendEntriesRequest, 10)
		go func() {
			for rpc := range follower.Consumer() {
				if req := rpc.Command.(*raft.AppendEntriesRequest); len(req.Entries) == 0 {
					notices <- req
				}
				rpc.Respond(&raft.AppendEntriesResponse{Term: term, Success: true}, nil)
			}
		}()
		guarded := newGuardedTransport(newTCPTransport(t), n)
		sent := &raft.AppendEntriesRequest{Term: term, PrevLogEntry: 2, PrevLogTerm: term, Entries: []*raft.Log{{Index: 3, Term: term}}}

		if deposed {
			done := make(chan struct{})
			go func() {
				defer close(done)
				guarded.announceCommit(t.Context(), "a", follower.LocalAddr(), newCommitNotice(sent))
			}()
			takeover := &raft.AppendEntriesRequest{RPCHeader: header, Term: term + 1, PrevLogEntry: 2, PrevLogTerm: term,
				LeaderCommitIndex: 3, Entries: []*raft.Log{{Index: 3, Term: term + 1, Data: data}}}
			if err := a.AppendEntries("b", "b", takeover, new(raft.AppendEntriesResponse)); err != nil {
				t.Fatal(err)
			}
			<-done
			if n.store.applied().index != 3 || len(notices) > 0 {
				t.Errorf("a deposed leader at index %d sent %d notices, want index 3 and none", n.store.applied().index, len(notices))
			}
			continue
		}

		acknowledge.Store(true)
		n.store.waitUntil(t.Context(), func(s *appliedState) bool { return s.index == 3 })
		if err := guarded.AppendEntries("a", follower.LocalAddr(), sent, new(raft.AppendEntriesResponse)); err != nil {
			t.Fatal(err)
		}
		select {
		case got := <-notices:
			want := &raft.AppendEntriesRequest{Term: term, PrevLogEntry: 3, PrevLogTerm: term, LeaderCommitIndex: 3}
			if d := cmp.Diff(want, got); d != "" {
				t.Errorf("notice (-want +got):\n%s", d)
			}
		case <-time.After(waitTimeout):
			t.Error("the follower received no commit notice")
		}
	}
}

// shortContext returns a context that expires after shortWait.
func shortContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), shortWait)
	t.Cleanup(cancel)
	return ctx
}

// unreachablePeers fails every RPC other than Raft's own.
var unreachablePeers = &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }}

// TestVotesAfterRestart checks that votes and appends need no handshake while a connection is open, and
// succeed although a peer's restart has broken every pooled connection.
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
	to.network.rpcTransport.Store(unreachablePeers)
	go to.network.acceptLoop()
	go func() {
		var held []raft.RPC
		for rpc := range openTransport(to, hclog.NewNullLogger()).Consumer() {
			switch cmd := rpc.Command.(type) {
			case *raft.AppendEntriesRequest: // without a term, each has its own connection until all have arrived
				if held = append(held, rpc); len(held) == maxPooledConns || cmd.Term > 0 {
					for _, rpc := range held {
						rpc.Respond(&raft.AppendEntriesResponse{}, nil)
					}
					held = nil
				}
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
	n.network.rpcTransport.Store(unreachablePeers)
	from := openTransport(n, hclog.NewNullLogger())
	n.cfg.Cluster.LowerElectionTimeout = int(waitTimeout.Milliseconds())
	if err := from.RequestVote("b", "b", &raft.RequestVoteRequest{}, new(raft.RequestVoteResponse)); !isDialError(err) {
		t.Errorf("to a node that has not reported its term: got %v, want a refusal", err)
	}
	status := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{}`)
	}))
	defer status.Close()
	n.network.rpcTransport.Store(&http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", status.Listener.Addr().String())
	}})
	for name, send := range map[string]func() error{
		"RequestVote": func() error {
			return from.RequestVote("b", "b", &raft.RequestVoteRequest{}, new(raft.RequestVoteResponse))
		},
		"RequestPreVote": func() error {
			return from.RequestPreVote("b", "b", &raft.RequestPreVoteRequest{}, new(raft.RequestPreVoteResponse))
		},
		"AppendEntries": func() error {
			return from.AppendEntries("b", "b", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1}, new(raft.AppendEntriesResponse))
		},
		"TimeoutNow": func() error {
			return from.TimeoutNow("b", "b", &raft.TimeoutNowRequest{}, new(raft.TimeoutNowResponse))
		},
	} {
		var fill sync.WaitGroup
		for range maxPooledConns {
			fill.Go(func() {
				if err := from.NetworkTransport.AppendEntries("b", "b", &raft.AppendEntriesRequest{}, new(raft.AppendEntriesResponse)); err != nil {
					t.Error(err)
				}
			})
		}
		fill.Wait()
		l.closeConns()
		if err := send(); err != nil {
			t.Errorf("%s after a restart: %v", name, err)
		}
		accepted := to.network.lastRaftAccept.Load()
		if err := send(); err != nil || to.network.lastRaftAccept.Load() != accepted {
			t.Errorf("%s again: got %v, want success on the same connection", name, err)
		}
	}

	n.histories.record("b", time.Now(), errors.New("a different history"))
	if err := from.RequestVote("b", "b", &raft.RequestVoteRequest{}, new(raft.RequestVoteResponse)); !isDialError(err) {
		t.Errorf("to a node with a different history: got %v, want a refusal", err)
	}
}

// TestLimitEntries checks that a request holds at most maxAppendBytes, or a single larger entry.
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
			t.Errorf("sizes %d: got %d entries, want %d", m.sizes, got, m.want)
		}
	}
}

// A scriptedFollower is a real Raft instance on real files, whose leader is the test.
type scriptedFollower struct {
	*raftNode
	t      *testing.T
	cache  *cachedLog
	leader *raft.NetworkTransport
	addr   raft.ServerAddress
	close  func()
}

var scriptedHeader = raft.RPCHeader{ProtocolVersion: 3, ID: []byte("a"), Addr: []byte("a")}

func startScriptedFollower(t *testing.T, ts *testStore) *scriptedFollower {
	t.Helper()
	n := newReadOnlyServer(ts).node
	openFiles(t, n)
	n.logs.applied = n.store.applied
	inner := newTCPTransport(t)
	f := &scriptedFollower{raftNode: n, t: t, cache: &cachedLog{raftLog: n.logs}, leader: newTCPTransport(t), addr: inner.LocalAddr()}
	conf, err := n.raftConfig()
	if err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, &fsm{store: n.store, disk: n.disk, log: n.log}, f.cache, n.logs, n.snapshots, newGuardedTransport(inner, n))
	if err != nil {
		t.Fatal(err)
	}
	n.raft.Store(r)
	f.close = sync.OnceFunc(func() {
		r.Shutdown().Error()
		n.logs.db.Close()
	})
	t.Cleanup(f.close)
	return f
}

// send sends the entry after prev, as the leader of a term, and reports whether it was accepted.
func (f *scriptedFollower) send(term, prev, prevTerm, commit uint64) bool {
	req := &raft.AppendEntriesRequest{
		RPCHeader: scriptedHeader, Term: term, PrevLogEntry: prev, PrevLogTerm: prevTerm, LeaderCommitIndex: commit,
		Entries: []*raft.Log{{Index: prev + 1, Term: term, Type: raft.LogNoop, AppendedAt: time.Now()}},
	}
	var resp raft.AppendEntriesResponse
	if err := f.leader.AppendEntries("node1", f.addr, req, &resp); err != nil {
		f.t.Error(err)
	}
	return resp.Success
}

// TestAppendAfterSnapshot repeats the first request after a snapshot, as if its response were lost.
// The follower's old log, which was never committed, ends before, at or after the snapshot.
func TestAppendAfterSnapshot(t *testing.T) {
	t.Parallel()
	const snapshotIndex = 5
	state := takeSnapshot(t, newTestStore(t, t.TempDir()).st)
	for _, oldEntries := range []uint64{0, 3, snapshotIndex, 7} {
		t.Run(fmt.Sprint(oldEntries), func(t *testing.T) {
			ts := newTestStore(t, t.TempDir())
			f := startScriptedFollower(t, ts)
			for prev := range oldEntries {
				f.send(1, prev, min(prev, 1), 0)
			}
			install := &raft.InstallSnapshotRequest{
				RPCHeader: scriptedHeader, SnapshotVersion: 1, Term: 3, LastLogIndex: snapshotIndex, LastLogTerm: 3,
				Configuration: raft.EncodeConfiguration(raft.Configuration{}), Size: int64(len(state)),
			}
			if err := f.leader.InstallSnapshot("node1", f.addr, install, new(raft.InstallSnapshotResponse), bytes.NewReader(state)); err != nil {
				t.Fatal(err)
			}
			for _, attempt := range []string{"first", "repeated", "after a restart"} {
				if attempt == "after a restart" {
					f.close()
					f = startScriptedFollower(t, ts)
				}
				if f.send(3, snapshotIndex, 2, 0) {
					t.Errorf("%s: accepted a previous entry of another term", attempt)
				}
				if !f.send(3, snapshotIndex, 3, snapshotIndex) {
					t.Errorf("%s: refused the entry after the snapshot", attempt)
				}
				for index := range uint64(9) {
					if err := f.cache.GetLog(index, new(raft.Log)); (err == nil) != (index == snapshotIndex+1) {
						t.Errorf("%s: entry %d: got %v, want only the new entry", attempt, index, err)
					}
				}
			}
		})
	}
}

// TestLostLogPromisesNothing checks each way in which Raft would rely on a deleted raft.db.
func TestLostLogPromisesNothing(t *testing.T) {
	t.Parallel()
	f := startScriptedFollower(t, newTestStore(t, t.TempDir()))
	path := f.logs.path
	if err := errors.Join(f.logs.checkFile(), os.Rename(path, path+".away")); err != nil {
		t.Fatal(err)
	}
	f.logs.checkFile()
	if err := os.Rename(path+".away", path); err != nil { // only a restart helps
		t.Fatal(err)
	}

	trans := newGuardedTransport(newTCPTransport(t), f.raftNode)
	_, snapshotErr := f.snapshots.Create(1, 1, 1, raft.Configuration{}, 1, nil)
	_, proposeErr := f.proposeInternal(&command{Op: opBegin})
	for name, err := range map[string]error{
		"file":         f.logs.checkFile(),
		"append":       trans.check(raft.RPC{Command: &raft.AppendEntriesRequest{Entries: []*raft.Log{{Index: 1}}}}),
		"snapshot":     trans.check(raft.RPC{Command: &raft.InstallSnapshotRequest{Size: 1}}),
		"vote":         trans.check(raft.RPC{Command: &raft.RequestVoteRequest{}}),
		"pre-vote":     trans.check(raft.RPC{Command: &raft.RequestPreVoteRequest{}}),
		"takeover":     trans.check(raft.RPC{Command: &raft.TimeoutNowRequest{}}),
		"own vote":     trans.RequestVote("a", "", &raft.RequestVoteRequest{}, &raft.RequestVoteResponse{}),
		"own pre-vote": trans.RequestPreVote("a", "", &raft.RequestPreVoteRequest{}, &raft.RequestPreVoteResponse{}),
		"own snapshot": snapshotErr,
		"command":      proposeErr,
		"membership":   f.members.change(raft.AddVoter, member{}),
	} {
		if err == nil || !strings.Contains(err.Error(), lostLogNotice) {
			t.Errorf("%s: got %v, want a refusal", name, err)
		}
	}
}

// TestNoPipelining checks that Raft cannot bypass the wait for the leader's disk.
func TestNoPipelining(t *testing.T) {
	t.Parallel()
	trans := newGuardedTransport(newTCPTransport(t), nil)
	if _, err := trans.AppendEntriesPipeline("a", newTCPTransport(t).LocalAddr()); err != raft.ErrPipelineReplicationNotSupported {
		t.Errorf("got %v, want no pipeline", err)
	}
}

// TestCommitBeforeSync checks that a follower learns of a commit while its disk holds the next entry,
// and that this does not extend to an entry that the request replaces.
func TestCommitBeforeSync(t *testing.T) {
	t.Parallel()
	f := startScriptedFollower(t, newTestStore(t, t.TempDir()))
	f.send(1, 0, 0, 0)
	f.send(1, 1, 1, 0)
	f.send(2, 9, 2, 0) // refused, but it stores the term

	var request sync.WaitGroup
	defer request.Wait()
	f.logs.mu.Lock()
	defer f.logs.mu.Unlock()
	request.Go(func() { f.send(2, 1, 1, 2) })
	eventually(t, waitTimeout, func() error {
		if got := f.raft.Load().CommitIndex(); got != 1 {
			return fmt.Errorf("got the commit index %d, want 1", got)
		}
		return nil
	})
}

// TestRaftDeadline checks how long an RPC waits for a peer that takes the request and never responds.
func TestRaftDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer near.Close()
		go io.Copy(io.Discard, far)
		conn := &outboundRaftConn{Conn: near}
		for _, tt := range []struct {
			name            string
			bytes           int
			requested, want time.Duration
		}{
			{"append", 1 << 20, raftTimeout, 50 * time.Second},
			{"heartbeat after an append", 200, raftTimeout, 10 * time.Second},
			{"start of a snapshot", 1 << 20, time.Hour, time.Hour},
		} {
			start := time.Now()
			conn.SetDeadline(start.Add(tt.requested))
			conn.Write(make([]byte, tt.bytes))
			conn.Read(make([]byte, 1))
			if waited := time.Since(start); waited != tt.want {
				t.Errorf("%s: waited for %v, want %v", tt.name, waited, tt.want)
			}
		}
	})
}
