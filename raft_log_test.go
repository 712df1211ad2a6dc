// Tests of the Raft log and snapshot stores, including crashes and corruption.

package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestRaftStorage checks that the log has no gaps, that a corrupt or incomplete snapshot is never
// used, and that a node that has lost part of its data does not start.
func TestRaftStorage(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	halted := error(nil)
	n.disk.halt = func(err error) { halted = err }
	open := func() {
		t.Helper()
		var err error
		if n.snapshots, err = openSnapshotStore(n.disk, hclog.NewNullLogger()); err != nil {
			t.Fatal(err)
		}
	}
	open()
	var err error
	if n.logs, err = openRaftLog(n.disk, nil); err != nil {
		t.Fatal(err)
	}
	defer n.logs.db.Close()

	// A node that crashed during bootstrap is still empty.
	n.logs.SetUint64([]byte("CurrentTerm"), 1)
	err = raftFiles{n.logs, n.snapshots}.verify()
	if has, herr := raft.HasExistingState(n.logs, n.logs, n.snapshots); has || err != nil || herr != nil {
		t.Errorf("with only a term: got existing state %t (errors %v, %v), want false", has, err, herr)
	}

	// A snapshot from the leader ends at entry 30, and Raft keeps the older entries.
	for _, index := range []uint64{1, 2, 3, 31, 32} {
		if err := n.logs.StoreLog(&raft.Log{Index: index, Term: 1}); err != nil {
			t.Fatal(err)
		}
	}
	for index, want := range map[uint64]error{2: raft.ErrLogNotFound, 20: raft.ErrLogNotFound, 31: nil, 32: nil, 33: raft.ErrLogNotFound} {
		if err := n.logs.GetLog(index, new(raft.Log)); err != want {
			t.Errorf("entry %d: got %v, want %v", index, err, want)
		}
	}
	if halted != nil {
		t.Errorf("the node halted: %v", halted)
	}

	sink := func(index uint64) raft.SnapshotSink {
		t.Helper()
		sink, err := n.snapshots.Create(1, index, 1, raft.Configuration{}, 1, nil)
		if err == nil {
			_, err = sink.Write([]byte("the state"))
		}
		if err != nil {
			t.Fatal(err)
		}
		return sink
	}
	good := sink(200)
	if err := good.Close(); err != nil {
		t.Fatal(err)
	}
	for _, missing := range []string{"meta.sum", "meta.json"} { // an unfinished snapshot, and a partly removed one
		partial := sink(300)
		sink(400) // abandoned, as in a crash
		if err := errors.Join(partial.Close(), sink(500).Cancel(), os.Remove(filepath.Join(n.snapshots.dir, partial.ID(), missing))); err != nil {
			t.Fatal(err)
		}
		open()
		if all, err := n.snapshots.List(); err != nil || len(all) != 1 || all[0].Index != 200 {
			t.Errorf("with %s missing: got snapshots %+v (error %v), want only the complete one", missing, all, err)
		}
		if left, err := os.ReadDir(n.snapshots.dir); err != nil || len(left) != 1 {
			t.Errorf("with %s missing: got directories %v (error %v), want one", missing, left, err)
		}
	}

	// The snapshot ends at entry 200. Vary the first log entry and the presence of the term.
	for _, m := range []struct {
		from uint64
		term bool
		want string
	}{{300, true, "log begins at entry 300"}, {0, false, "term is missing"}, {0, true, ""}, {201, true, ""}} {
		if err := errors.Join(n.logs.db.DeleteRange(0, 1000), n.logs.db.Set([]byte("CurrentTerm"), nil)); err != nil {
			t.Fatal(err)
		}
		if m.term {
			n.logs.SetUint64([]byte("CurrentTerm"), 1)
		}
		if m.from > 0 {
			n.logs.StoreLog(&raft.Log{Index: m.from, Term: 1})
		}
		err := raftFiles{n.logs, n.snapshots}.verify()
		isWrongError := err != nil && !strings.Contains(err.Error(), m.want)
		if (err == nil) != (m.want == "") || isWrongError {
			t.Errorf("first entry %d, term present %t: got %v, want %q", m.from, m.term, err, m.want)
		}
	}

	for _, m := range []struct {
		file string
		fail func() error
	}{
		{"state.bin", func() error { n.snapshots.Open(good.ID()); return halted }},
		{"meta.json", func() error { _, err := n.snapshots.List(); return err }},
	} {
		path := filepath.Join(n.snapshots.dir, good.ID(), m.file)
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		b[len(b)/2] ^= 1
		writeFile(t, path, string(b))
		if err := m.fail(); err == nil || !strings.Contains(err.Error(), good.ID()) {
			t.Errorf("corrupt %s: got %v, want an error that names the snapshot", m.file, err)
		}
	}
}

// A recordingLog saves a copy of its file after each write to the stable store.
type recordingLog struct {
	*raftLog
	copies   []string
	saveCopy func() string
}

func (l *recordingLog) Set(k, v []byte) error {
	defer func() { l.copies = append(l.copies, l.saveCopy()) }()
	return l.raftLog.Set(k, v)
}

func (l *recordingLog) SetUint64(k []byte, v uint64) error {
	defer func() { l.copies = append(l.copies, l.saveCopy()) }()
	return l.raftLog.SetUint64(k, v)
}

// TestCrashDuringVote checks that a crash between the two writes of a vote does not carry the
// previous vote into the new term (hashicorp/raft issue 661).
func TestCrashDuringVote(t *testing.T) {
	t.Parallel()
	n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
	logs, err := openRaftLog(n.disk, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer logs.db.Close()
	recorder := &recordingLog{raftLog: logs}
	recorder.saveCopy = func() string {
		text, err := os.ReadFile(logs.path)
		if err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		writeFile(t, filepath.Join(dir, "raft.db"), string(text))
		return dir
	}

	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "c", hclog.NewNullLogger()
	conf.HeartbeatTimeout = time.Hour
	conf.ElectionTimeout = time.Hour
	conf.LeaderLeaseTimeout = time.Hour
	_, trans := raft.NewInmemTransport("c")
	snaps := raft.NewInmemSnapshotStore()
	all := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}, {ID: "c", Address: "c"}}}
	if err := raft.BootstrapCluster(conf, logs, recorder, snaps, trans, all); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, &fsm{store: n.store, disk: n.disk, log: n.log}, logs, recorder, snaps, trans)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { r.Shutdown().Error() }()

	vote := func(candidate string, term uint64) {
		t.Helper()
		_, from := raft.NewInmemTransportWithTimeout(raft.ServerAddress(candidate), waitTimeout)
		from.Connect("c", trans)
		req := &raft.RequestVoteRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(candidate), Addr: []byte(candidate)},
			Term:      term, LastLogIndex: 10, LastLogTerm: 1,
		}
		var resp raft.RequestVoteResponse
		if err := from.RequestVote("c", "c", req, &resp); err != nil || !resp.Granted {
			t.Fatalf("vote for %s in term %d: got %+v, %v; want it granted", candidate, term, resp, err)
		}
	}
	vote("a", 7)
	recorder.copies = nil
	vote("b", 8)
	if len(recorder.copies) < 3 {
		t.Fatalf("got %d writes, want one for the current term and two for the vote", len(recorder.copies))
	}
	for i, dir := range recorder.copies {
		crashed := newReadOnlyServer(newTestStore(t, t.TempDir())).node
		crashed.disk.dir = dir
		reopened, err := openRaftLog(crashed.disk, nil)
		if err != nil {
			t.Fatal(err)
		}
		term, _ := reopened.GetUint64([]byte("LastVoteTerm"))
		candidate, _ := reopened.Get([]byte("LastVoteCand"))
		if term == 8 && string(candidate) != "b" {
			t.Errorf("after write %d: got a vote for %s in term %d", i+1, candidate, term)
		}
		if last := i == len(recorder.copies)-1; last && (term != 8 || string(candidate) != "b") {
			t.Errorf("after the last write: got a vote for %s in term %d, want b in term 8", candidate, term)
		}
		reopened.db.Close()
	}
}

// TestCorruptRaftLog flips bits in raft.db while the node is stopped. On restart, the node must
// either exit with one line that names the file and the next step, or have all its data and accept
// writes. Long runs also flip random bits, and rebuild the store from the log every other time.
func TestCorruptRaftLog(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "first", "a value in the log")
	for i := range 100 {
		n.put(t, "app", fmt.Sprint("k", i%30), fmt.Sprint("value ", i))
	}
	entries := n.entriesByKey(t, "app")
	events := n.auditLog(t, "app")
	log := n.log
	data := n.data + ".whole"
	n.stop()
	if err := os.Rename(n.data, data); err != nil {
		t.Fatal(err)
	}
	good, err := os.ReadFile(filepath.Join(data, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	page := os.Getpagesize()
	// startWith starts the node with the given raft.db. It returns the node's fatal error, or "" if
	// the node runs with its data intact.
	startWith := func(name string, bad []byte, rebuild bool) (line string) {
		t.Helper()
		n.wipe()
		err := errors.Join(os.CopyFS(n.data, os.DirFS(data)), os.WriteFile(filepath.Join(n.data, "raft.db"), bad, 0o600))
		if rebuild {
			err = errors.Join(err, os.WriteFile(filepath.Join(n.data, "state.mark"), []byte("boot 0 mount 0\n"), 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
		n.log = filepath.Join(c.dir, "damaged.log")
		if err := os.RemoveAll(n.log); err != nil {
			t.Fatal(err)
		}
		n.start()
		defer n.kill()
		eventually(t, waitTimeout, func() error {
			if !n.running() {
				return nil
			}
			return n.checkReady()
		})
		if n.running() {
			resp, err := do("PUT", n.url+keyPath("other", "k"), adminKey, `{"value":"x"}`)
			if err == nil && resp.status != http.StatusCreated && resp.status != http.StatusGatewayTimeout {
				t.Errorf("%s: PUT: got %v, want 201 or 504", name, resp)
			}
			if err == nil && resp.status == http.StatusCreated {
				same := slices.EqualFunc(n.auditLog(t, "app"), events, func(a, b eventDoc) bool { return a.raw == b.raw })
				if got := n.entriesByKey(t, "app"); !same || !maps.Equal(got, entries) {
					t.Errorf("%s: got entries %+v, want %+v; audit log unchanged: %v", name, got, entries, same)
				}
				return ""
			}
		}
		line = n.waitForFailure(t)
		mustContain(t, line, n.data, "; ")
		if strings.Contains(n.logOutput(), "goroutine ") {
			t.Errorf("%s: the node printed a stack trace: %.2000s", name, n.logOutput())
		}
		return line
	}
	order := binary.LittleEndian
	// flipInAll flips a bit in every page of a type, because some of them are unused leftovers.
	flipInAll := func(kind uint16, at int, bit byte) (bad []byte) {
		bad = bytes.Clone(good)
		for p := 2 * page; p < len(bad); p += page {
			if order.Uint16(bad[p+8:]) == kind {
				bad[p+at] ^= bit
			}
		}
		return bad
	}
	newest := bytes.Clone(good)
	if order.Uint64(good[64:]) > order.Uint64(good[page+64:]) { // compare the transaction IDs of the meta pages
		newest[20] ^= 1
	} else {
		newest[page+20] ^= 1
	}
	const branch, leaf = 1, 2
	for _, m := range []struct {
		name string
		bad  []byte
		want string
	}{
		{"an entry", bytes.ReplaceAll(good, []byte("a value in the log"), []byte("a value in tha log")), "checksum"},
		{"the term", bytes.ReplaceAll(good, []byte("CurrentTerm\x00\x00\x00\x00\x00\x00\x00\x02"), []byte("CurrentTerm\x00\x00\x00\x00\x00\x00\x00\x03")), "checksum"},
		{"the latest meta page", newest, "is incomplete"},
		{"the first byte of a leaf", flipInAll(leaf, 0, 1), "raft.db"},
		{"the offset of a branch's second key", flipInAll(branch, 33, 8), "is missing"},
		{"all but 48 KiB", good[:48<<10], "raft.db"},
	} {
		if line := startWith(m.name, m.bad, false); bytes.Equal(m.bad, good) || !strings.Contains(line, m.want) {
			t.Errorf("corrupted %s: got %q, want %q", m.name, line, m.want)
		}
	}
	for round := range rounds(0, 500) {
		rebuild, within := round%2 == 1, []int{page, 64}[round/2%2] // 64 bytes target the page header
		at := 0
		// A corrupt meta page makes bbolt lose one commit, which only an intact store reveals.
		for live := false; !live; {
			at = r.IntN(len(good)/page)*page + r.IntN(within)
			live = len(bytes.Trim(good[at/page*page:][:page], "\x00")) > 0 && (!rebuild || at >= 2*page)
		}
		bad := bytes.Clone(good)
		bad[at] ^= 1 << r.IntN(8)
		name := fmt.Sprintf("byte %d of page %d, rebuild %v", at%page, at/page, rebuild)
		t.Logf("%s: %s", name, startWith(name, bad, rebuild))
	}
	n.wipe()
	if err := os.Rename(data, n.data); err != nil {
		t.Fatal(err)
	}
	n.log = log
}

// TestDataPathWithGlobCharacters checks that the data path is never interpreted as a pattern.
func TestDataPathWithGlobCharacters(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"confman[prod]", "confman[", `conf\man`} {
		data := filepath.Join(t.TempDir(), name)
		d := newDisk(filepath.Join(data, "node1"), 1, slog.New(slog.DiscardHandler), nil)
		snaps, err := openSnapshotStore(d, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		sink, err := snaps.Create(1, 7, 1, raft.Configuration{}, 1, newTCPTransport(t))
		if err != nil {
			t.Fatal(err)
		}
		if err := sink.Close(); err != nil {
			t.Fatal(err)
		}
		if list, err := snaps.List(); err != nil || len(list) != 1 {
			t.Errorf("%s: listed %d snapshots (error %v), want 1", name, len(list), err)
		}

		for _, file := range []string{"state.db", "raft.db", adminKeyFile} {
			writeFile(t, filepath.Join(d.dir, file), "abc")
		}
		d.refreshUsage()
		if d.stateSize.Load() != 3 || d.raftSize.Load() != 3 || d.snapshotsSize.Load() == 0 {
			t.Errorf("%s: sizes are %d, %d and %d", name, d.stateSize.Load(), d.raftSize.Load(), d.snapshotsSize.Load())
		}
		if local, err := findLocalServer(data); err != nil || local.key != "abc" {
			t.Errorf("%s: local server is %+v (error %v)", name, local, err)
		}
	}
}

// TestDescribeLockHolder checks that a PID is shown only if it is valid in this PID namespace.
func TestDescribeLockHolder(t *testing.T) {
	t.Parallel()
	const elsewhere = "a process in another container or on the host"
	own := strconv.Itoa(os.Getpid())
	for text, want := range map[string]string{
		"1 " + pidNamespace() + "\n":    "process 1",
		"1 pid:[1]\n":                   elsewhere,
		own + "\n":                      elsewhere,
		own + " " + pidNamespace() + "": elsewhere,
	} {
		if got := describeLockHolder(text); got != want {
			t.Errorf("describeLockHolder(%q) = %q, want %q", text, got, want)
		}
	}
}

// TestTruncateAppliedEntries checks that a node stops rather than truncate applied entries, and that
// it recommends recovery from its backup only if it has data.
func TestTruncateAppliedEntries(t *testing.T) {
	t.Parallel()
	for revision, want := range map[uint64]string{0: adviceRejoin, 3: adviceRecoverOrRejoin} {
		var halted error
		var applied appliedState
		applied.index, applied.Revision = 1, revision
		d := newDisk(t.TempDir(), 0, slog.New(slog.DiscardHandler), func(err error) { halted = err })
		logs, err := openRaftLog(d, func() *appliedState { return &applied })
		if err != nil {
			t.Fatal(err)
		}
		defer logs.db.Close()
		if err := logs.StoreLog(&raft.Log{Index: 1, Term: 1}); err != nil {
			t.Fatal(err)
		}
		if err := logs.DeleteRange(1, 1); err == nil || !strings.Contains(fmt.Sprint(halted), want) {
			t.Errorf("revision %d: got error %v and halt %v, want a halt with %q", revision, err, halted, want)
		}
	}
}

// lostLogNotice is part of everything that a node says about the loss of its raft.db.
const lostLogNotice = "raft.db was deleted or replaced"

// loseData deletes the data directory of a running node, and waits until the node has noticed.
func (n *node) loseData(t *testing.T) {
	t.Helper()
	eventually(t, waitTimeout, func() error { return os.RemoveAll(n.data) })
	n.waitForStatus(t, http.StatusServiceUnavailable, lostLogNotice)
}

// TestLostLogOnSingleServer checks that the server refuses writes, and that its backup saves the data.
func TestLostLogOnSingleServer(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(dir string) error{
		"all data deleted": func(dir string) error { return os.RemoveAll(filepath.Dir(dir)) },
		"log deleted":      func(dir string) error { return os.Remove(filepath.Join(dir, "raft.db")) },
		"replaced by a copy": func(dir string) error {
			return errors.Join(os.CopyFS(dir+".copy", os.DirFS(dir)), os.RemoveAll(dir), os.Rename(dir+".copy", dir))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 1)
			c.expectedErrors = []string{lostLogNotice}
			n := c.nodes[0]
			n.put(t, "app", "k", "kept")
			if err := lose(n.data); err != nil {
				t.Fatal(err)
			}
			n.waitForStatus(t, http.StatusServiceUnavailable, lostLogNotice)
			resp, err := do("PUT", n.url+keyPath("app", "k"), adminKey, `{"value":"lost"}`)
			if err != nil {
				t.Fatal(err)
			}
			mustContain(t, strings.TrimSpace(string(resp.body)), lostLogNotice, "not-applied")
			s := newShell(t, adminKey, n)
			s.wantExit(1, "", "status", lostLogNotice)
			s.wantExit(0, "", "backup saved")

			n.stop()
			if got := strings.Count(n.logOutput(), "level=ERROR"); got != 1 {
				t.Errorf("got %d errors in the log, want 1", got)
			}
			marker, _ := os.ReadFile(filepath.Join(n.data, "state.mark"))
			if isClean := string(marker) == markerClean; isClean != (name == "log deleted") {
				t.Errorf("got the marker %q, which must vouch only for the node's own state.db", marker)
			}
			n.wipe()
			if code, _, log := runNode(t, c.dir, append(n.args, "-restore", filepath.Join(s.dir, "saved"))...); code != 0 {
				t.Fatal(log)
			}
			c.start()
			if got := n.get(t, "app", "k").Value; got != "kept" {
				t.Errorf("restored %q, want kept", got)
			}
		})
	}
}

// TestLostLogInCluster checks that a leader steps down and stores nothing more, that it serves a backup
// without a quorum, and that a restart repairs it.
func TestLostLogInCluster(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.expectedErrors = []string{lostLogNotice}
	lost, others := c.roles()
	before := lost.put(t, "app", "k", "before")
	lost.loseData(t)
	leader := waitForLeader(t, others)
	leader.put(t, "app", "k", "after")
	newShell(t, adminKey, leader).wantExit(1, "", "status", lostLogNotice)

	for _, n := range others {
		n.stop()
	}
	newShell(t, adminKey, lost).wantExit(0, "", "backup -stale saved", fmt.Sprintf("revision %d ", before.Revision))
	lost.stop()
	if fileExists(lost.data) {
		t.Errorf("the node has created %s again", lost.data)
	}
	c.start()
	c.converge()
	if got := lost.get(t, "app", "k").Value; got != "after" {
		t.Errorf("got %q, want after", got)
	}
}

// TestBackgroundAppend checks which entries are written in the background, and what waits for them.
func TestBackgroundAppend(t *testing.T) {
	t.Parallel()
	l := newNodeWithFiles(t, 1).logs
	l.applied = func() *appliedState { return new(appliedState) }
	l.needsFollower = func() bool { return true }
	received := &raft.Log{Index: 2, Term: 1}
	received.Extensions = entryChecksum(received)
	l.StoreLog(received)
	l.StoreLogs([]*raft.Log{{Index: 3, Term: 1}, {Index: 4, Term: 1, Type: raft.LogConfiguration}})
	if p := l.pending.Load(); p != nil {
		t.Fatalf("entry %d was written in the background", p.first)
	}

	for name, use := range map[string]func(){
		"append":   func() { l.StoreLog(&raft.Log{Index: 5, Term: 1, Type: raft.LogConfiguration}) },
		"read":     func() { l.GetLog(5, new(raft.Log)) },
		"truncate": func() { l.DeleteRange(5, 5) },
		"new term": func() { l.SetUint64([]byte("CurrentTerm"), 2) },
	} {
		synctest.Test(t, func(t *testing.T) {
			p := &pendingAppend{first: 5, durable: make(chan struct{})}
			l.pending.Store(p)
			start := time.Now()
			time.AfterFunc(time.Second, func() { close(p.durable) })
			use()
			if time.Since(start) < time.Second {
				t.Errorf("%s did not wait", name)
			}
		})
	}
}

// TestLogCache checks that the cache stays within its limits, and agrees with the file through random
// appends, truncations and snapshots from a leader.
func TestLogCache(t *testing.T) {
	t.Parallel()
	d := newDisk(t.TempDir(), 0, slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
	l, err := openRaftLog(d, func() *appliedState { return new(appliedState) })
	if err != nil {
		t.Fatal(err)
	}
	defer l.db.Close()
	c, rng := &cachedLog{raftLog: l}, seededRand(t)
	last := uint64(10)
	store := func(term uint64, size int) {
		last++
		c.StoreLog(&raft.Log{Index: last, Term: term, Data: make([]byte, size)})
	}
	for term := range uint64(40) {
		for range 3 {
			store(term, 10)
		}
		if rng.IntN(3) == 0 {
			c.DeleteRange(last-1, last)
			last -= 2
		}
		for index := last - 8; index <= last+2; index++ {
			var cached, stored raft.Log
			if c.GetLog(index, &cached) != l.GetLog(index, &stored) || !bytes.Equal(cached.Extensions, stored.Extensions) {
				t.Fatalf("entry %d: got %v, want %v", index, cached, stored)
			}
		}
		if rng.IntN(3) == 0 {
			last += 2
		}
	}

	for _, tt := range []struct{ count, size, want int }{
		{maxCachedEntries + 1, 10, maxCachedEntries}, {3, maxCachedBytes / 2, 2}, {1, maxCachedBytes + 1, 1},
	} {
		for range tt.count {
			store(40, tt.size)
		}
		if len(c.entries) != tt.want {
			t.Errorf("%v: %d entries are cached", tt, len(c.entries))
		}
	}
}
