package main

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A future is an entry whose end is known.
type future struct {
	raft.ApplyFuture // what is not asked
	err              error
	response         any
}

func (f future) Error() error { return f.err }

func (f future) Response() any { return f.response }

// TestOutcomes: a write is called not applied only where raft says that its entry never was in the log.
func TestOutcomes(t *testing.T) {
	t.Parallel()
	one, two := &result{rev: 1}, &result{rev: 2}
	for _, m := range []struct {
		name string
		f    future
		want *kind // nil: the results
	}{
		{"applied", future{response: []*result{one, two}}, nil},
		{"not the leader", future{err: raft.ErrNotLeader}, errNoLeader},
		{"being handed over", future{err: raft.ErrLeadershipTransferInProgress}, errUnavailable},
		{"not taken in time", future{err: raft.ErrEnqueueTimeout}, errUnavailable},
		{"leadership lost", future{err: raft.ErrLeadershipLost}, errUnknown},
		{"shut down", future{err: raft.ErrRaftShutdown}, errUnknown},
		{"a store's error", future{err: io.ErrShortWrite, response: []*result{one, two}}, errUnknown},
		{"not seen by the state machine", future{}, errUnknown},
		{"too few answers", future{response: []*result{one}}, errUnknown},
	} {
		got, err := resultsOf(m.f, 2)
		if m.want == nil && (err != nil || !slices.Equal(got, []*result{one, two})) || m.want != nil && (got != nil || !errors.Is(err, m.want)) {
			t.Errorf("%s: %v, %v", m.name, got, err)
		}
	}

	// A proposal that is given up before anybody takes it is not applied, and nobody will propose it. After that its outcome is unknown.
	n := newReader(newWriter(t, t.TempDir())).node
	n.ctx, n.stop = context.WithCancel(t.Context())
	n.proposals = make(chan *proposal, 1)
	if _, err := n.propose(&command{}, time.Now().Add(time.Second)); !errors.Is(err, errUnavailable) || !(<-n.proposals).taken.Load() {
		t.Errorf("a proposal that nobody took: %v", err)
	}
	go func() {
		(<-n.proposals).taken.Store(true)
		n.stop()
	}()
	if _, err := n.propose(&command{}, time.Now().Add(patience)); !errors.Is(err, errUnknown) {
		t.Errorf("a proposal that was taken: %v", err)
	}
}

// TestUntil: an entry that was appended after the time of its command changes nothing. All nodes see the same time: it comes out of
// the log and of raft's messages as it went in, to the nanosecond.
func TestUntil(t *testing.T) {
	t.Parallel()
	w, now := newWriter(t, t.TempDir()), time.Now()
	for i, late := range []time.Duration{0, 1} {
		cmd := set("app", strconv.Itoa(i), "v")
		cmd.Until = now.UnixNano()
		entry := w.entry(cmd)
		entry.AppendedAt = now.Add(late)
		res, err := w.st.apply([]*raft.Log{entry})
		if err != nil {
			t.Fatal(err)
		}
		if got := res[0].([]*result)[0]; (got.err != nil) != (late > 0) || got.err != nil && !errors.Is(got.err, errUnavailable) || w.st.at().Revision != 1 {
			t.Errorf("appended %v late: %+v, and the revision is %d", late, got, w.st.at().Revision)
		}
	}

	var logs []*raft.Log
	for i := range 100 {
		at := time.Now()
		if i%2 == 0 {
			at = time.Unix(0, rand.Int64()).In(time.FixedZone("east", 5*3600+1800))
		}
		logs = append(logs, &raft.Log{Index: uint64(i + 1), Term: 1, Type: raft.LogCommand, Data: []byte("x"), AppendedAt: at})
	}
	same := func(where string, got *raft.Log) {
		t.Helper()
		if want := logs[got.Index-1].AppendedAt; got.AppendedAt.UnixNano() != want.UnixNano() {
			t.Errorf("%s: entry %d, appended at %v, comes back with %v", where, got.Index, want, got.AppendedAt)
		}
	}
	l, err := openRaftLog(newReader(w).node.disk, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.db.Close()
	if err := l.StoreLogs(logs); err != nil {
		t.Fatal(err)
	}
	for _, want := range logs {
		var got raft.Log
		if err := l.GetLog(want.Index, &got); err != nil {
			t.Fatal(err)
		}
		same("log", &got)
	}
	from, to := newTransport(t), newTransport(t)
	go func() {
		rpc := <-to.Consumer()
		for _, got := range rpc.Command.(*raft.AppendEntriesRequest).Entries {
			same("message", got)
		}
		rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
	}()
	if err := from.AppendEntries("x", to.LocalAddr(), &raft.AppendEntriesRequest{Term: 1, Entries: logs}, new(raft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
}

// newTransport makes one of raft's transports on the loopback.
func newTransport(t *testing.T) *raft.NetworkTransport {
	t.Helper()
	tr, err := raft.NewTCPTransportWithLogger("127.0.0.1:0", nil, 4, patience, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return tr
}

// inMemory starts a raft of a node called b that keeps everything in memory. Two nodes are a cluster in which nobody stands for election; alone it leads.
func inMemory(t *testing.T, n *raftNode, f raft.FSM, ids ...raft.ServerID) *raft.InmemTransport {
	t.Helper()
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger, conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = "b", hclog.NewNullLogger(), time.Hour, time.Hour, time.Hour
	if len(ids) == 1 {
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 10*time.Millisecond, 10*time.Millisecond, 10*time.Millisecond
	}
	var all raft.Configuration
	for _, id := range ids {
		all.Servers = append(all.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	logs, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	_, trans := raft.NewInmemTransport("b")
	if err := raft.BootstrapCluster(conf, logs, logs, snaps, trans, all); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, f, logs, logs, snaps, trans)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Shutdown().Error() })
	n.id = "b"
	n.raft.Store(r)
	return trans
}

// TestOpsKnown: the nodes are asked whether they know a later op until the first one is applied. After that a login does not wait for a machine that is off.
func TestOpsKnown(t *testing.T) {
	t.Parallel()
	older := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("{}")) }))
	defer older.Close()
	w := newWriter(t, t.TempDir())
	n := newReader(w).node
	n.ctx = t.Context()
	n.cfg.Cluster.Nodes = []nodeConfig{{Id: "node2"}}
	n.network.asks.Store(&http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", older.Listener.Addr().String())
	}})
	if err := n.checkOp("login"); !errors.Is(err, errConflict) {
		t.Errorf("beside a node that does not know it: %v", err)
	}
	w.apply(&command{Op: "grant", KeyName: "ci", NewKey: &apiKey{Name: "ci", keyRights: keyRights{Role: "reader", Principal: "ci", Issuer: "ci", Claims: claims{"sub": "1"}}}})
	if err := n.checkOp("login"); err != nil {
		t.Errorf("after the first one: %v", err)
	}
}

// TestUnencodableCommand checks that a command that cannot be encoded does not fail the commands
// that would have shared its Raft entry.
func TestUnencodableCommand(t *testing.T) {
	t.Parallel()
	n := newReader(newWriter(t, t.TempDir())).node
	n.ctx = t.Context()
	n.proposals = make(chan *proposal, 3)
	inMemory(t, n, &fsm{store: n.store, disk: n.disk, log: n.log}, "b")
	namespaces := []string{"app", "caf\xe9", "web"}
	results := make([]chan error, len(namespaces))
	for i, ns := range namespaces {
		results[i] = make(chan error, 1)
		go func() {
			_, err := n.propose(set(ns, "k", "v"), time.Now().Add(2*patience))
			results[i] <- err
		}()
	}
	until(t, patience, func() error {
		if n.raft.Load().State() != raft.Leader || len(n.proposals)+len(results[1]) < 3 {
			return errors.New("no leader yet, or not all commands are queued")
		}
		return nil
	})
	n.submit(n.gather(<-n.proposals))
	for i, want := range []error{nil, errBadRequest, nil} {
		if err := <-results[i]; !errors.Is(err, want) {
			t.Errorf("write to %q: got %v, want %v", namespaces[i], err, want)
		}
	}
}
