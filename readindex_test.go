// How old an answer can be.

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// carriesEntries picks the calls by which raft sends entries, and no heartbeats: its messages name their members.
func carriesEntries(call []byte) bool { return bytes.Contains(call, []byte("AppendedAt")) }

// TestStaleness: whatever keeps a node from hearing of writes, its plain reads are never older than MaxStaleness, and the header of every read is a bound.
func TestStaleness(t *testing.T) {
	t.Parallel()
	const most = time.Second
	c, ways := newLinked(t, nil, plaintext, quick, with("Cluster", "MaxStaleness", most.Milliseconds()), with("Cluster", "RequestTimeout", 2*electionTimeout))
	c.start()
	c.leader().put(t, "app", "k", "v")
	c.converge()
	load := startLoad(c, 9)
	// reads waits until a plain read at n is answered with a status, while others write.
	reads := func(n *node, status int) {
		t.Helper()
		load.more(2)
		until(t, patience, func() error {
			a, err := do("GET", n.url+keyPath("app", "k"), readerKey, "")
			if err == nil && a.status != status {
				err = fmt.Errorf("%s answers a plain read with %v, want %d", n.id, a, status)
			}
			return err
		})
	}
	// behind waits until a node that hears of no writes says so.
	behind := func(n *node) {
		t.Helper()
		reads(n, http.StatusServiceUnavailable)
		if code, st, err := n.status(); err != nil || code != http.StatusServiceUnavailable || st.Reason == "" || st.StalenessMs <= most.Milliseconds() {
			t.Errorf("%s, cut off, is %d %+v (%v)", n.id, code, st, err)
		}
	}

	for _, n := range []*node{c.followers()[0], c.leader()} {
		ways.cut(n, true)
		behind(n)
		ways.cut(n, false)
		reads(n, http.StatusOK)

		n.pause() // a leader may be replaced meanwhile, without knowing
		for _, other := range c.live() {
			reads(other, http.StatusOK)
		}
		time.Sleep(most) // until all that it knew is too old
		n.resume()
		reads(n, http.StatusOK)
	}

	// Heartbeats pass and entries do not: contact with the leader is perfect.
	leader, followers := c.roles()
	f := followers[0]
	_, before, err := f.status()
	if err != nil {
		t.Fatal(err)
	}
	ways.starve(f, carriesEntries)
	behind(f)
	if _, st, err := f.status(); err != nil || st.LeaderID != leader.id || st.Term != before.Term {
		t.Logf("with heartbeats %s is %+v (%v), which shows less than to be a follower of %s in term %d still", f.id, st, err, leader.id, before.Term)
	}
	ways.starve(f, nil)
	reads(f, http.StatusOK)

	load.check()
	for _, try := range load.told {
		if try.method == "GET" && try.form == "" && try.staleness > most {
			t.Errorf("a plain read is older than %v: %v", most, try)
		}
	}
	startBehind(t, c, ways)
	newLeader(t, c, ways)
}

// startBehind: a node that starts and has not caught up says so. It answers no plain read with what it has, nor with 404 what it has not.
func startBehind(t *testing.T, c *cluster, ways links) {
	late := c.followers()[0]
	late.kill()
	ways.starve(late, carriesEntries)
	want := c.leader().put(t, "app", "k", "new")
	late.start()
	reads := []string{keyPath("app", "k"), keyPath("app", "missing"), "/api/v1/config/app", "/api/v1/config/none", "/api/v1/namespaces", "/api/v1/audit/none"}
	leader := elected(t, slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == late }))
	asked := ways.of(late, leader).asks()
	until(t, patience, func() error {
		for _, path := range reads {
			if a, err := do("GET", late.url+path, adminKey, ""); err == nil && a.slug() != "stale-read" && a.slug() != "unavailable" { // it may still open its state
				t.Fatalf("%s has not caught up and answers GET %s with %v", late.id, path, a)
			}
		}
		if now := ways.of(late, leader).asks(); now < asked+3 {
			return fmt.Errorf("%s has asked %s %d times", late.id, leader.id, now-asked)
		}
		return nil
	})
	if a := late.ask(t, "GET", keyPath("app", "k")+"?stale", ""); a.status != http.StatusOK || a.header.Get("Confman-Staleness-Ms") != "-1" {
		t.Errorf("%s has not caught up and answers ?stale with %d, %v", late.id, a.status, a.header)
	}
	if a, err := do("GET", late.url+keyPath("app", "k")+"?consistent", adminKey, ""); err != nil || a.status != http.StatusServiceUnavailable {
		t.Errorf("%s has not caught up and answers ?consistent with %v, %v", late.id, a, err)
	}
	ways.starve(late, nil)
	c.ready()
	if a := late.ask(t, "GET", keyPath("app", "k"), ""); !strings.Contains(string(a.body), fmt.Sprintf(`"revision":%d`, want.Revision)) {
		t.Errorf("the first plain read shows %v", a)
	}
}

// newLeader: a leader that has just been elected holds what its predecessor acknowledged, but does not know that it is committed before an entry of its own
// term is. Until then it answers no consistent read.
func newLeader(t *testing.T, c *cluster, ways links) {
	a, others := c.roles()
	b, third := others[0], others[1]
	before := a.put(t, "app", "k", "before")
	c.converge()
	// Only b gets the entry. So nobody else can be elected, and b does not hear that it is committed.
	last := false
	ways.of(a, third).set(func() { ways.of(a, third).stops = carriesEntries })
	ways.of(a, b).set(func() {
		ways.of(a, b).stops = func(call []byte) bool {
			was := last
			last = last || bytes.Contains(call, []byte("acknowledged"))
			return was
		}
	})
	want := a.put(t, "app", "k", "acknowledged")
	ways.of(b, third).set(func() { ways.of(b, third).stops = carriesEntries }) // b leads and commits nothing
	a.kill()
	until(t, patience, func() error {
		_, st, err := b.status()
		if err == nil && st.Role != "leader" {
			err = fmt.Errorf("%s is %+v", b.id, st)
		}
		return err
	})
	if got := b.get(t, "app", "k"); got != before {
		t.Errorf("%s shows %+v, which it should not know to be committed", b.id, got)
	}
	if a, err := do("GET", b.url+keyPath("app", "k")+"?consistent", adminKey, ""); err != nil || a.status != http.StatusServiceUnavailable {
		t.Errorf("%s has committed nothing and answers a consistent read with %v, %v; %+v is acknowledged", b.id, a, err, want)
	}
	b.stop() // although it can commit nothing
	for _, l := range ways {
		l.set(func() { l.stops = nil })
	}
	b.start()
	until(t, patience, b.ready)
	b.knows(t, want)
	a.start()
	c.ready()
}

// knows expects that a consistent read of app/k at n shows want.
func (n *node) knows(tb testing.TB, want entryDoc) {
	tb.Helper()
	a := n.ask(tb, "GET", keyPath("app", "k")+"?consistent", "")
	var got entryDoc
	if err := json.Unmarshal(a.body, &got); err != nil || got != want {
		tb.Errorf("%s answers a consistent read with %v, want %+v", n.id, a, want)
	}
}

// TestLateAcknowledgements: what followers said before a read began does not confirm it, however late it arrives. A leader that
// trusts raft's VerifyLeader is confirmed by it, and shows what was overwritten.
func TestLateAcknowledgements(t *testing.T) {
	t.Parallel()
	c, ways := newLinked(t, func(n *node, doc map[string]any) {
		lower := 1700 // more than the time between heartbeats of node1, of which an answer is to be held
		if n.id == "node1" {
			lower = 8000 // its lease, too: it believes in itself for as long
		}
		with("Cluster", "LowerElectionTimeout", lower)(doc)
	}, plaintext, with("Cluster", "RequestTimeout", 2000))
	c.start()
	old, others := c.nodes[0], c.nodes[1:]
	until(t, patience, func() error {
		if c.leader() == old {
			return nil
		}
		return fmt.Errorf("%s does not lead: %v", old.id, c.leader().ask(t, "POST", "/api/v1/cluster/leader", `{"node":"node1"}`))
	})
	old.put(t, "app", "k", "before")
	c.converge()
	for _, n := range others {
		ways.of(old, n).hold(replies, true)
		ways.of(n, old).hold(calls, true) // by these it would hear of its successor
	}
	want := elected(t, others).put(t, "app", "k", "after")
	var reads []*pending
	for range 8 {
		p := newPending(t, old)
		p.send("GET", keyPath("app", "k")+"?consistent", "")
		reads = append(reads, p)
	}
	begun := func() { // the old leader has dealt with what came before these
		for range 100 {
			if _, st, err := old.status(); err != nil || st.Role != "leader" {
				t.Logf("%s found out early that it was replaced, which shows less: %+v, %v", old.id, st, err)
				return
			}
		}
	}
	begun()
	for _, n := range others { // one may confirm a question that was asked before the reads, and the next one theirs
		ways.of(old, n).set(func() { ways.of(old, n).held = [2]bool{calls: true} })
		begun()
	}
	for _, p := range reads {
		a, err := p.answer()
		if err != nil {
			t.Fatal(err)
		}
		var got entryDoc
		if json.Unmarshal(a.body, &got); a.status != http.StatusServiceUnavailable && got != want {
			t.Errorf("a consistent read is answered with %v, want %+v or a refusal", a, want)
		}
	}
	ways.cut(old, false)
	c.ready()
	old.knows(t, want)
}

// A slowFSM applies nothing while its lock is held.
type slowFSM struct {
	fsm
	sync.Mutex
}

func (f *slowFSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

func (f *slowFSM) ApplyBatch(logs []*raft.Log) []any {
	f.Lock()
	defer f.Unlock()
	return f.fsm.ApplyBatch(logs)
}

// TestLeaderAppliesLate: followers may have applied and shown what their leader has committed and not applied. So the leader answers
// no consistent read before it has. That costs no entry in the log. A node whose predecessors' writes may not be applied yet does
// not answer at all.
func TestLeaderAppliesLate(t *testing.T) {
	t.Parallel()
	n := newReader(newWriter(t, t.TempDir())).node
	f := &slowFSM{fsm: fsm{store: n.store, disk: n.disk, log: n.log}}
	inMemory(t, n, f, "b")
	r := n.raft.Load()
	until(t, patience, func() error {
		if r.State() != raft.Leader {
			return errors.New("nobody leads")
		}
		return nil
	})
	apply := func(cmd *command) raft.ApplyFuture {
		cmd.Until = time.Now().Add(patience).UnixNano()
		data, err := encodeCommands([]*command{cmd})
		if err != nil {
			t.Fatal(err)
		}
		return r.Apply(data, 0)
	}
	if err := apply(&command{Op: "begin"}).Error(); err != nil {
		t.Fatal(err)
	}
	if _, err := n.fresh.confirmedRevision(t.Context(), false); !errors.Is(err, errNotLeading) {
		t.Errorf("before it has applied a command of its own term it answers %v", err)
	}
	n.leadingTerm.Store(r.CurrentTerm())
	f.Lock()
	last := r.LastIndex()
	set := apply(set("app", "k", "v"))
	until(t, patience, func() error {
		if r.CommitIndex() <= last {
			return errors.New("nothing is committed")
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if rev, err := n.fresh.confirmedRevision(ctx, false); err == nil {
		t.Errorf("with a committed write that is not applied it answers revision %d", rev)
	}
	f.Unlock()
	if rev, err := n.fresh.confirmedRevision(t.Context(), false); err != nil || rev != 1 || set.Error() != nil {
		t.Errorf("revision %d, %v, want 1", rev, err)
	}
	if now := r.LastIndex(); now != last+1 {
		t.Errorf("one write and some reads took the log from entry %d to %d", last, now)
	}
}

// TestShared: whoever waits for a call gets one that began after he came. One runs at a time, and many share it. Giving up ends the wait and not the call.
func TestShared(t *testing.T) {
	t.Parallel()
	const clients, each = 32, 50
	var (
		s          shared
		begun, now atomic.Int64
		wg         sync.WaitGroup
	)
	f := func() (uint64, error) {
		if now.Add(1) != 1 {
			t.Error("two calls run at once")
		}
		defer now.Add(-1)
		n := begun.Add(1)
		time.Sleep(time.Millisecond) // what a question takes
		return uint64(n), nil
	}
	for range clients {
		wg.Go(func() {
			for range each {
				came := begun.Load()
				if got, err := s.do(t.Context(), f); err != nil || got <= uint64(came) {
					t.Errorf("call %d, %v, for one who came during call %d", got, err, came)
				}
			}
		})
	}
	wg.Wait()
	if calls := begun.Load(); calls > clients*each/2 {
		t.Errorf("%d calls for %d who waited", calls, clients*each)
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	ended, gone := make(chan struct{}), make(chan struct{})
	_, err := s.do(over, func() (uint64, error) {
		<-gone
		close(ended)
		return 0, nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("a wait that is given up: %v", err)
	}
	close(gone)
	<-ended
}
