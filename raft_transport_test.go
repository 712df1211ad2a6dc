// What a node takes from others, and what it refuses.

package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestHeartbeats: a heartbeat that could change raft's term or leader goes through raft's main loop and nowhere else (hashicorp/raft issue 695). One that
// says nothing new is answered at once, whatever the loop does.
func TestHeartbeats(t *testing.T) {
	t.Parallel()
	n := newReader(newWriter(t, t.TempDir())).node
	raftTrans := inMemory(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "a", "b")
	to, from := newTransport(t), newTransport(t)
	guarded := guardTransport(to, nil, n)
	guarded.SetHeartbeatHandler(func(raft.RPC) { t.Error("raft's own handler is used") })
	request := func(leader string, term uint64) *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(leader), Addr: []byte(leader)}, Term: term}
	}
	_, a := raft.NewInmemTransportWithTimeout("a", patience)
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

// TestRefusedCalls: a node that alone has a vote follows nobody and votes for nobody, because a node of the cluster before a restore may still run. A node that lost its disk
// votes for nobody before it has copied what it may have acknowledged.
func TestRefusedCalls(t *testing.T) {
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
		w := newWriter(t, t.TempDir())
		w.apply(set("app", "k", "v"))
		n := newReader(w).node
		n.disk.free.Store(1 << 40)
		n.identity.file.Joined = m.joined
		if at := n.store.at().index; n.foreign(raft.RPC{Command: &raft.InstallSnapshotRequest{LastLogIndex: at - 1}}) == nil {
			t.Error("a snapshot takes back what was applied")
		}
		inMemory(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, m.voters...)
		to, from := newTransport(t), newTransport(t)
		go func() {
			for rpc := range guardTransport(to, nil, n).Consumer() {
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

// TestStandingLeader: a leader that stands still while it sends a snapshot does not keep the node that receives it from voting.
func TestStandingLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.nodes[0].put(t, "app", "k", "v")
	c.converge()
	leader, others := c.roles()
	follower, other := others[0], others[1]
	_, st, err := leader.status()
	if err != nil {
		t.Fatal(err)
	}
	p := newNetwork(leader.id, nil, func(string) []string { return []string{follower.raft} }, slog.New(slog.DiscardHandler))
	if err := p.setSecrets(secretsOf(t, clusterSecret)); err != nil {
		t.Fatal(err)
	}
	head := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(leader.id), Addr: []byte(leader.id)}
	request := &raft.InstallSnapshotRequest{
		RPCHeader: head, SnapshotVersion: 1, Term: st.Term, LastLogIndex: 1 << 40, LastLogTerm: st.Term, Size: 1000,
		Configuration: raft.EncodeConfiguration(raft.Configuration{}),
	}
	half, stop := io.Pipe()
	defer stop.Close()
	go func() {
		from := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: newRaftStream(p, func(context.Context, string) error { return nil }), Logger: hclog.NewNullLogger(), Timeout: patience})
		half.CloseWithError(from.InstallSnapshot(raft.ServerID(follower.id), raft.ServerAddress(follower.id), request, new(raft.InstallSnapshotResponse), half))
	}()
	if _, err := stop.Write(make([]byte, 500)); err != nil {
		t.Fatal(err)
	}
	until(t, patience, func() error {
		if !strings.Contains(follower.logged(), "snapshot") {
			return errors.New("the follower receives nothing")
		}
		return nil
	})
	leader.kill()
	other.put(t, "app", "k", "v2")
	leader.start()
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
	l.set(func() { l.to = ln.Addr().String() })
	to := newReader(newWriter(t, t.TempDir())).node
	to.network = newNetwork("b", ln, nil, slog.New(slog.DiscardHandler))
	to.network.raftRuns.Store(true)
	go to.network.accept()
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

	n := newReader(newWriter(t, t.TempDir())).node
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
		l.snap()
	}
}

// TestFirstEntries: a leader sends about appendBytes at once, and an entry that is larger alone.
func TestFirstEntries(t *testing.T) {
	t.Parallel()
	for _, m := range []struct {
		sizes []int
		want  int
	}{
		{nil, 0},
		{[]int{100, 100, 100}, 3},
		{[]int{appendBytes / 3, appendBytes / 3, appendBytes / 3, appendBytes / 3}, 3},
		{[]int{3 * appendBytes, 1}, 1},
		{[]int{1, 3 * appendBytes}, 1},
	} {
		var entries []*raft.Log
		for _, size := range m.sizes {
			entries = append(entries, &raft.Log{Data: make([]byte, size)})
		}
		if got := len(firstEntries(entries)); got != m.want {
			t.Errorf("of entries of %d bytes %d are sent, want %d", m.sizes, got, m.want)
		}
	}
}

// TestGuards: the table at the top of raft_transport.go names what is there.
func TestGuards(t *testing.T) {
	t.Parallel()
	program := sources(t, false)
	guards := found(text(t, "raft_transport.go"), `(?m)^//\t([\w.]+)[ ,].*  `)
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
