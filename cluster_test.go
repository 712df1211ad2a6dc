// Clusters form, choose leaders and pass writes on. Nodes are killed, paused, cut off and restarted, and nothing that was acknowledged is lost.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sort"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"
)

// targetReport holds the results of TestTargets, which TestMain prints.
var targetReport []string

// TestTargets kills the leader of three real processes with default timeouts, restarts it, and
// checks that no write is lost. It reports election time, read latency and write latency against
// their targets. Missing a target does not fail the test, because the machine may be slow or busy.
// The test is not parallel, so that other tests do not distort the measurements.
func TestTargets(t *testing.T) {
	t.Setenv("TMPDIR", diskTempDir) // write latency includes fsync
	c := newCluster(t, 3, func(doc map[string]any) {
		for _, field := range []string{"LowerElectionTimeout", "RequestTimeout", "MaxStaleness"} {
			delete(doc["Cluster"].(map[string]any), field)
		}
	})
	for _, n := range c.nodes {
		n.env = []string{"GOMAXPROCS=", "GOGC="} // undo childRuntimeEnv
	}
	c.start()
	leader := c.leader()

	const samples = 100
	var last entryDoc
	write := percentile99(samples, func(i int) { last = leader.put(t, "app", "key", strconv.Itoa(i)) })
	read := percentile99(samples, func(i int) {
		if resp := c.nodes[i%3].request(t, "GET", keyPath("app", "key"), ""); resp.status != http.StatusOK {
			t.Fatalf("read: %v", resp)
		}
	})

	leader, followers := c.roles() // a busy machine may have caused an election
	start := time.Now()
	leader.kill()
	successor := waitForLeader(t, followers)
	election := time.Since(start)

	afterFailover := successor.put(t, "app", "failover", "done")
	leader.start()
	c.waitReady()
	c.converge()
	for _, n := range c.nodes {
		for _, want := range []entryDoc{last, afterFailover} {
			if got := n.get(t, "app", want.Key); got != want {
				t.Errorf("%s has %+v, want %+v", n.id, got, want)
			}
		}
	}

	targetReport = []string{
		formatTarget("election time", election, 5*time.Second),
		formatTarget("read latency (p99)", read, 10*time.Millisecond),
		formatTarget("write latency (p99)", write, 100*time.Millisecond),
	}
}

// percentile99 times n calls of f and returns the 99th percentile.
func percentile99(n int, f func(i int)) time.Duration {
	times := make([]time.Duration, n)
	for i := range times {
		start := time.Now()
		f(i)
		times[i] = time.Since(start)
	}
	slices.Sort(times)
	return times[(n-1)*99/100]
}

func formatTarget(name string, got, target time.Duration) string {
	verdict := "met"
	if got >= target {
		verdict = "MISSED"
	}
	return fmt.Sprintf("%-20s %9v  target %v: %s", name, got.Round(10*time.Microsecond), target, verdict)
}

// TestClusterFormation: nodes that start one after another form one cluster as soon as a majority is there, and all of them take writes. Without a majority
// nothing is acknowledged, and everybody is told so.
func TestClusterFormation(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, fastElections, withConfig("Cluster", "RequestTimeout", 2000), withConfig("Cluster", "MaxStaleness", 1000))
	first, second, third := c.nodes[2], c.nodes[0], c.nodes[1]
	first.start()
	eventually(t, waitTimeout, func() error {
		code, st, err := first.status()
		if err == nil && (code != http.StatusServiceUnavailable || st.Status != "not-ready" || st.Reason == "") {
			t.Fatalf("one of three says %d %+v", code, st)
		}
		return err
	})
	if a, err := do("GET", first.url+"/health", "", ""); err != nil || a.status != http.StatusOK {
		t.Errorf("/health of one of three: %v, %v", a, err)
	}
	second.start()
	c.waitReady()
	want := []entryDoc{second.put(t, "app", "k", "before the third")}
	third.start()
	c.waitReady()
	for _, n := range c.nodes {
		n.put(t, "app", n.id, "for a moment")
		n.delete(t, "app", n.id)
		want = append(want, n.put(t, "app", n.id, "through "+n.id))
	}
	c.converge()
	for _, n := range c.nodes {
		var got []entryDoc
		for _, e := range want {
			got = append(got, n.get(t, "app", e.Key))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s shows %+v, want %+v", n.id, got, want)
		}
	}

	alone, others := c.roles()
	for _, n := range others {
		n.kill()
	}
	eventually(t, waitTimeout, func() error { // at first it believes that it leads
		a, err := do("PUT", alone.url+keyPath("app", "other"), adminKey, `{"value":"x"}`)
		if err == nil && a.status != http.StatusServiceUnavailable && a.status != http.StatusGatewayTimeout {
			t.Fatalf("a write without a majority: %v", a)
		}
		if err == nil && (a.slug() != "no-leader" || a.header.Get("Retry-After") == "") {
			err = fmt.Errorf("a write without a leader: %v %v", a, a.header)
		}
		return err
	})
	eventually(t, waitTimeout, func() error {
		a, err := do("GET", alone.url+keyPath("app", "k"), readerKey, "")
		if err == nil && a.slug() != "stale-read" {
			err = fmt.Errorf("a read without a majority: %v", a)
		}
		return err
	})
	if got := alone.get(t, "app", "k"); got != want[0] {
		t.Errorf("?stale without a majority: %+v, want %+v", got, want[0])
	}
	if code, st, err := alone.status(); err != nil || code != http.StatusServiceUnavailable || st.Reason == "" {
		t.Errorf("/health/ready without a majority: %d %+v %v", code, st, err)
	}
	for _, n := range others {
		n.start()
	}
	c.waitReady()
	alone.put(t, "app", "k", "with a majority again")
}

// What clients see while nodes fail, and whether it could be true.

// readModes are the forms of a read.
var readModes = []string{"", "?stale", "?consistent"}

// An clientOp is a request of a client for one key, and what it was told.
type clientOp struct {
	node    *node
	method  string
	query   string // of a read
	key     string
	id      string // the correlation id, and the value of a write: no two are alike
	create  bool   // If-None-Match: *
	ifMatch uint64 // If-Match with this revision, if it is not 0

	start, end time.Time
	status     int
	value      string
	revision   uint64        // of the entry that the answer shows, 0 if it shows none
	staleness  time.Duration // how much older than the request the answer may be
}

func (try *clientOp) String() string {
	return fmt.Sprintf("%s %s%s by %s at %s (create %t, match %d): %d, %q of revision %d, at most %v old",
		try.method, try.key, try.query, try.id, try.node.id, try.create, try.ifMatch, try.status, try.value, try.revision, try.staleness)
}

// consistentWith reports whether the attempt could end as it did when the key was as the event now left it. For a write that was made, now is the event of that
// write, and before is the one before it.
func (try *clientOp) consistentWith(before, now *eventDoc) bool {
	found := now.keyRevision()
	switch try.status {
	case http.StatusNotFound:
		return found == 0
	case http.StatusPreconditionFailed:
		return try.revision == found && !try.preconditionHolds(found)
	}
	if try.method == "GET" {
		return found != 0 && try.revision == found && try.value == *now.NewValue
	}
	if try.id != now.CorrelationID || !try.preconditionHolds(before.keyRevision()) {
		return false
	}
	if try.method == "DELETE" {
		return before.NewValue != nil
	}
	return try.revision == now.Revision && (try.status == http.StatusCreated) == (before.NewValue == nil)
}

// preconditionHolds reports whether the condition of a write holds when its key has this revision, 0 if it is not there.
func (try *clientOp) preconditionHolds(revision uint64) bool {
	if try.create {
		return revision == 0
	}
	return try.ifMatch == 0 || try.ifMatch == revision
}

// keyRevision is the revision that the key has after the event, 0 if it is not there.
func (e *eventDoc) keyRevision() uint64 {
	if e.NewValue == nil {
		return 0
	}
	return e.Revision
}

// isAfter reports whether the event was made after a time. All clocks are that of this machine, which may be set by a moment.
func (e *eventDoc) isAfter(t time.Time) bool {
	made, err := time.Parse(time.RFC3339Nano, e.Timestamp)
	return err == nil && made.After(t.Add(time.Second))
}

// nonLinearizable returns the attempts that no single copy of the data could have answered, if it was changed as the trail says and asked by one client at a
// time. What somebody has been told is true from then on: whoever asks later must not be told what was true before. A stale answer is that to a question
// that was asked so much earlier.
func nonLinearizable(all []*clientOp, trail []eventDoc) (wrong []*clientOp) {
	histories := map[string][]*eventDoc{} // by key
	for i := range trail {
		key := trail[i].Key
		if histories[key] == nil {
			histories[key] = []*eventDoc{{}} // at first there is no key
		}
		histories[key] = append(histories[key], &trail[i])
	}

	type moment struct {
		time time.Time
		try  *clientOp
		over bool
	}
	var moments []moment
	for _, try := range all {
		moments = append(moments, moment{try.start.Add(-try.staleness), try, false}, moment{try.end, try, true})
	}
	slices.SortStableFunc(moments, func(a, b moment) int { return a.time.Compare(b.time) })

	newest := uint64(0) // the newest revision that anybody has been told of
	known := map[*clientOp]uint64{}
	for _, m := range moments {
		if !m.over {
			known[m.try] = newest
			continue
		}
		history := histories[m.try.key]
		if history == nil {
			history = []*eventDoc{{}}
		}
		// The first event that was not replaced before the attempt began.
		i := sort.Search(len(history)-1, func(i int) bool { return history[i+1].Revision > known[m.try] })
		for i < len(history) && !m.try.consistentWith(history[max(i-1, 0)], history[i]) {
			i++
		}
		if i == len(history) || history[i].isAfter(m.try.end) {
			wrong = append(wrong, m.try)
			continue
		}
		newest = max(newest, history[i].Revision)
	}
	return wrong
}

// TestLinearizabilityChecker: whatever no single copy could answer is found.
func TestLinearizabilityChecker(t *testing.T) {
	t.Parallel()
	a, b := "a", "b"
	start := time.Now()
	trail := []eventDoc{
		{Key: "k", Revision: 1, CorrelationID: "a", NewValue: &a},
		{Key: "k", Revision: 2, CorrelationID: "b", NewValue: &b},
		{Key: "k", Revision: 3, CorrelationID: "c", Timestamp: start.Add(11 * time.Second).Format(time.RFC3339Nano)},
		{Key: "k", Revision: 4, CorrelationID: "a2", NewValue: &a},
		{Key: "other", Revision: 5, CorrelationID: "d", NewValue: &b},
	}
	try := func(sent, over int, method string, status int, value string, revision uint64) *clientOp {
		return &clientOp{node: new(node), key: "k", id: value, method: method, value: value, status: status, revision: revision,
			start: start.Add(time.Duration(sent) * time.Second), end: start.Add(time.Duration(over) * time.Second)}
	}
	with := func(try *clientOp, f func(*clientOp)) *clientOp {
		f(try)
		return try
	}
	put := try(1, 2, "PUT", 201, "a", 1)
	next := try(3, 6, "PUT", 200, "b", 2)
	last := try(20, 21, "PUT", 201, "a2", 4)
	for _, m := range []struct {
		name string
		all  []*clientOp
		ok   bool
	}{
		{"a read of what was written", []*clientOp{put, try(3, 4, "GET", 200, "a", 1)}, true},
		{"a read of what is not there any more", []*clientOp{put, next, try(7, 8, "GET", 200, "a", 1)}, false},
		{"reads beside a write", []*clientOp{put, next, try(4, 5, "GET", 200, "a", 1), try(4, 5, "GET", 200, "b", 2)}, true},
		{"reads that go back in time", []*clientOp{put, try(4, 5, "GET", 200, "b", 2), try(6, 7, "GET", 200, "a", 1)}, false},
		{"a stale read", []*clientOp{put, next, with(try(7, 8, "GET", 200, "a", 1), func(try *clientOp) { try.staleness = 2 * time.Second })}, true},
		{"a read that is staler than it says", []*clientOp{put, next, with(try(9, 10, "GET", 200, "a", 1), func(try *clientOp) { try.staleness = 2 * time.Second })}, false},
		{"a read of another value", []*clientOp{try(3, 4, "GET", 200, "b", 1)}, false},
		{"nothing where something is", []*clientOp{last, try(22, 23, "GET", 404, "", 0)}, false},
		{"nothing before the first write", []*clientOp{try(0, 1, "GET", 404, "", 0), put}, true},
		{"nothing between two writes", []*clientOp{next, try(12, 13, "GET", 404, "", 0), last}, true},
		{"nothing, where it was deleted later", []*clientOp{next, try(7, 8, "GET", 404, "", 0)}, false},
		{"a change of another key that is known, and not the one before it", []*clientOp{
			with(try(1, 2, "PUT", 201, "d", 5), func(try *clientOp) { try.key = "other" }), try(3, 4, "GET", 404, "", 0)}, false},
		{"a write that is in no trail", []*clientOp{try(1, 2, "PUT", 201, "lost", 1)}, false},
		{"a write of another revision", []*clientOp{try(1, 2, "PUT", 200, "b", 3)}, false},
		{"a write that took effect before it was sent", []*clientOp{next, try(7, 8, "PUT", 201, "a", 1)}, false},
		{"a key that was there and is called new", []*clientOp{try(3, 4, "PUT", 201, "b", 2)}, false},
		{"a delete", []*clientOp{next, try(10, 12, "DELETE", 204, "c", 0)}, true},
		{"a condition that holds", []*clientOp{with(try(3, 6, "PUT", 200, "b", 2), func(try *clientOp) { try.ifMatch = 1 })}, true},
		{"a condition that does not hold", []*clientOp{with(try(3, 6, "PUT", 200, "b", 2), func(try *clientOp) { try.ifMatch = 7 })}, false},
		{"a refusal", []*clientOp{with(try(3, 6, "PUT", 412, "x", 2), func(try *clientOp) { try.ifMatch = 1 })}, true},
		{"a refusal without a reason", []*clientOp{with(try(3, 6, "PUT", 412, "x", 2), func(try *clientOp) { try.ifMatch = 2 })}, false},
		{"a new key where one is", []*clientOp{with(try(3, 6, "PUT", 200, "b", 2), func(try *clientOp) { try.create = true })}, false},
	} {
		if wrong := nonLinearizable(m.all, trail); (len(wrong) == 0) != m.ok {
			t.Errorf("%s: impossible are %v", m.name, wrong)
		}
	}
}

// A workload is a set of clients that read and write a few keys of namespace load without pause, and remember what they are told.
type workload struct {
	c    *cluster
	quit chan struct{}
	wg   sync.WaitGroup

	mu         sync.Mutex       // protects the rest
	targets    []workloadTarget // client i uses one of them, so that a node that stands still holds up only its own clients
	writes     int              // acknowledged
	completed  []*clientOp
	unknown    map[string]string // what the client saw of a write whose outcome it does not know, by correlation id
	rejected   map[string]bool   // by correlation id: writes that were not made, says the answer
	unexpected []string          // answers that the contract does not know
}

// A workloadTarget is a node, and where it was when the clients were sent to it.
type workloadTarget struct {
	node *node
	url  string
}

// startWorkload sets clients to work on all nodes of c until end or check.
func startWorkload(c *cluster, clients int) *workload {
	l := &workload{c: c, quit: make(chan struct{}), unknown: map[string]string{}, rejected: map[string]bool{}}
	l.setTargets(c.nodes)
	c.tb.Cleanup(l.stop) // before the nodes go, if the test has not done it
	for client := range clients {
		l.wg.Go(func() { l.runClient(client) })
	}
	return l
}

// setTargets has the clients ask these nodes from now on.
func (l *workload) setTargets(nodes []*node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.targets = nil
	for _, n := range nodes {
		l.targets = append(l.targets, workloadTarget{n, n.url})
	}
}

// runClient is one client.
func (l *workload) runClient(client int) {
	seen := map[string]uint64{} // the revision that this client has last seen, by key
	for i := 0; ; i++ {
		select {
		case <-l.quit:
			return
		case <-time.After(3 * time.Millisecond): // leaves the processors to the nodes
		}
		l.mu.Lock()
		to := l.targets[client%len(l.targets)]
		l.mu.Unlock()

		try := &clientOp{node: to.node, method: "PUT", key: fmt.Sprintf("k%d", rand.IntN(8)), id: fmt.Sprintf("c%d-%06d", client, i)}
		switch rand.IntN(10) {
		case 0:
			try.method = "DELETE"
		case 1:
			try.create = true
		case 2, 3:
			try.ifMatch = seen[try.key]
		case 4, 5:
			try.method, try.query = "GET", readModes[rand.IntN(len(readModes))]
		case 6:
			try.method, try.query = "GET", "?dry-run" // of a write: it shows what is there, and so is a read
		}
		if l.send(try, to.url) {
			seen[try.key] = try.revision
		}
	}
}

// send sends an attempt and notes what becomes of it. It reports whether the answer says that.
func (l *workload) send(try *clientOp, url string) (known bool) {
	method, body, headers := try.method, "", []string{"X-Correlation-Id", try.id}
	if try.query == "?dry-run" {
		method = "PUT"
	}
	if method == "PUT" {
		body = `{"value":"` + try.id + `"}`
	}
	if try.create {
		headers = append(headers, "If-None-Match", "*")
	}
	if try.ifMatch != 0 {
		headers = append(headers, "If-Match", fmt.Sprintf(`"%d"`, try.ifMatch))
	}
	try.start = time.Now()
	a, err := do(method, url+keyPath("load", try.key)+try.query, adminKey, body, headers...)
	try.end = time.Now()

	l.mu.Lock()
	defer l.mu.Unlock()
	isRead := try.method == "GET"
	if isRead && (err != nil || a.status == http.StatusServiceUnavailable) {
		return false // a read without an answer says nothing
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		l.rejected[try.id] = true
		return false
	}
	if err != nil {
		l.unknown[try.id] = err.Error()
		return false
	}

	switch a.status { // documented looks whether a problem says the same of the write's outcome
	case http.StatusServiceUnavailable, http.StatusInsufficientStorage:
		l.rejected[try.id] = true
		return false
	case http.StatusGatewayTimeout:
		l.unknown[try.id] = a.String()
		return false
	case http.StatusOK, http.StatusCreated, http.StatusNoContent:
		if !isRead {
			l.writes++
		}
	case http.StatusNotFound, http.StatusPreconditionFailed:
	default:
		l.unexpected = append(l.unexpected, fmt.Sprintf("%v: %v", try, a))
		return false
	}
	if err := try.parseResponse(a); err != nil {
		l.unexpected = append(l.unexpected, fmt.Sprintf("%v: %v", try, err))
	}
	l.completed = append(l.completed, try)
	return true
}

// parseResponse takes from an answer what it says of the key.
func (try *clientOp) parseResponse(a *httpResponse) error {
	var doc struct {
		Value    string
		Revision uint64
		Current  struct{ Revision uint64 } // of a refusal
	}
	json.Unmarshal(a.body, &doc) // an answer without a body has none of them
	try.status, try.value, try.revision = a.status, doc.Value, max(doc.Revision, doc.Current.Revision)
	if try.method != "GET" {
		return nil
	}
	if try.query == "?dry-run" {
		return try.parseDryRun(a)
	}

	ms, err := strconv.ParseInt(a.header.Get("Confman-Staleness-Ms"), 10, 64)
	try.staleness = time.Duration(ms) * time.Millisecond
	if ms == -1 && try.query == "?stale" { // the node does not know
		try.staleness = time.Since(time.Time{})
	}
	if err != nil || try.staleness < 0 || ms != 0 && try.query == "?consistent" {
		return fmt.Errorf("Confman-Staleness-Ms is %q", a.header.Get("Confman-Staleness-Ms"))
	}
	return nil
}

// parseDryRun takes from the answer to a dry run what is there.
func (try *clientOp) parseDryRun(a *httpResponse) error {
	var page struct{ Items []difference }
	if err := json.Unmarshal(a.body, &page); err != nil || len(page.Items) != 1 {
		return fmt.Errorf("it would change %d keys (%v)", len(page.Items), err)
	}
	now := page.Items[0].From
	if now == nil {
		try.status = http.StatusNotFound
		return nil
	}
	try.value, try.revision = now.Value, now.Revision
	return nil
}

// awaitWrites waits until n more writes are acknowledged.
func (l *workload) awaitWrites(n int) {
	l.c.tb.Helper()
	writes := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.writes
	}
	want := writes() + n
	eventually(l.c.tb, waitTimeout, func() error {
		if got := writes(); got < want {
			return fmt.Errorf("%d writes are acknowledged, want %d", got, want)
		}
		return nil
	})
}

// stop waits until all clients have stopped.
func (l *workload) stop() {
	select {
	case <-l.quit:
	default:
		close(l.quit)
	}
	l.wg.Wait()
}

// check ends the workload and holds what the clients were told against the trail. A write that was acknowledged is in it once, and a refused one never.
// One of unknown outcome is in it or not when RequestTimeout is over, and then stays so. Every key is as its newest event says.
func (l *workload) check() {
	tb := l.c.tb
	tb.Helper()
	l.stop()
	l.c.waitReady()
	settled := map[string]int{}
	if len(l.unknown) > 0 {
		time.Sleep(l.c.requestTimeout())
		for id := range l.unknown {
			n := l.c.nodes[rand.IntN(len(l.c.nodes))]
			settled[id] = len(resolveWrite(tb, n, "load", id))
		}
	}

	l.c.verifyAuditLogs()
	n := l.c.leader()
	trail := n.auditLog(tb, "load")
	made, entries := map[string]int{}, map[string]entryDoc{}
	for _, e := range trail {
		made[e.CorrelationID]++
		if made[e.CorrelationID] > 1 || l.rejected[e.CorrelationID] {
			tb.Errorf("%s was refused, or is in the trail twice: %s", e.CorrelationID, e.raw)
		}
		delete(entries, e.Key)
		if e.NewValue != nil {
			entries[e.Key] = entryDoc{"load", e.Key, *e.NewValue, e.Type, e.Timestamp, e.Actor, e.Version, e.Revision}
		}
	}
	for id, events := range settled {
		if made[id] != events {
			tb.Errorf("%s was settled with %d events, and has %d now", id, events, made[id])
		}
	}
	if got := n.entriesByKey(tb, "load"); !maps.Equal(entries, got) {
		tb.Errorf("the newest events say %v, the entries %v", entries, got)
	}

	// Nothing was asked of a process that stood still before it went on.
	counts := map[string]int{}
	for _, try := range l.completed {
		counts[fmt.Sprintf("%s%s %d", try.method, try.query, try.status)]++
		for _, p := range try.node.pauses {
			if try.start.After(p.start) && try.start.Before(p.end) {
				try.start = p.end
			}
		}
	}
	tb.Logf("answers: %v; %d writes were refused, and %d are of unknown outcome", counts, len(l.rejected), len(l.unknown))
	for _, w := range l.unexpected {
		tb.Errorf("unexpected answer to %s", w)
	}
	wrong := nonLinearizable(l.completed, trail)
	for _, try := range wrong[:min(len(wrong), 10)] {
		tb.Errorf("one of %d impossible answers: %v", len(wrong), try)
	}
}

// resolveWrite asks a node what became of the write with a correlation id, until the node can say.
func resolveWrite(tb testing.TB, n *node, ns, id string) (events []eventDoc) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		a, err := do("GET", n.url+"/api/v1/audit/"+ns+"?consistent&correlationId="+id, adminKey, "")
		if err != nil {
			return err
		}
		if slug := a.slug(); a.status != http.StatusOK && slug != "no-leader" && slug != "behind" {
			tb.Fatalf("%s settles %s with %v", n.id, id, a)
		}
		var page struct{ Items []eventDoc }
		if a.status != http.StatusOK {
			return fmt.Errorf("%s: %v", n.id, a)
		}
		err = json.Unmarshal(a.body, &page)
		events = page.Items
		return err
	})
	return events
}

// A link is the way by which one node calls another's Raft port. What it holds back arrives late and in order, as on a network that is cut
// and mended.
type link struct {
	ln net.Listener
	to string // the address of the node that is called

	mu      sync.Mutex             // protects the rest
	changed *sync.Cond             // rung when one of the next two changes
	blocked [2]bool                // calls and replies
	blockIf func(call []byte) bool // picks calls that are held, too; nil for none. Only plain text can be told apart
	waiting [2]int                 // how many pieces are held now
	rpcs    int                    // questions that have come by, in plain text
	conns   map[net.Conn]bool      // both ends of each connection
}

// update changes the rules.
func (l *link) update(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	l.changed.Broadcast()
}

// proxy serves one connection until either end closes it.
func (l *link) proxy(from net.Conn) {
	l.mu.Lock()
	addr := l.to
	l.mu.Unlock()
	to, err := net.Dial("tcp", addr)
	if err != nil {
		from.Close()
		return
	}
	l.update(func() { l.conns[from], l.conns[to] = true, true })
	var pumps sync.WaitGroup
	pumps.Go(func() { l.pump(from, to, outbound) })
	pumps.Go(func() { l.pump(to, from, inbound) })
	pumps.Wait()
	l.update(func() { delete(l.conns, from); delete(l.conns, to) })
}

// pump passes on what one end sends, one read at a time. A message of raft's is written at once, so a large one shows in its first piece.
func (l *link) pump(from, to net.Conn, way int) {
	defer from.Close()
	defer to.Close()
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		l.mu.Lock()
		l.rpcs += bytes.Count(buf[:n], []byte("GET /"))
		l.waiting[way]++
		for l.blocked[way] || way == outbound && l.blockIf != nil && l.blockIf(buf[:n]) {
			l.changed.Wait()
		}
		l.waiting[way]--
		l.mu.Unlock()
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

// closeConns breaks all connections, with what is held on them.
func (l *link) closeConns() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		c.Close()
	}
}

const (
	outbound = iota
	inbound
)

func newLink(tb testing.TB) *link {
	tb.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	l := &link{ln: ln, conns: map[net.Conn]bool{}}
	l.changed = sync.NewCond(&l.mu)
	go func() {
		for {
			from, err := ln.Accept()
			if err != nil {
				return
			}
			go l.proxy(from)
		}
	}()
	tb.Cleanup(func() {
		ln.Close()
		l.update(func() { l.blocked, l.blockIf = [2]bool{}, nil })
		l.closeConns()
	})
	return l
}

// links are the ways between the nodes of a cluster, by the ids of the calling and the called node.
type links map[[2]string]*link

// partition holds back all that a node and the others say to each other, or lets it go.
func (ls links) partition(n *node, held bool) {
	for ids, l := range ls {
		if ids[0] == n.id || ids[1] == n.id {
			l.update(func() { l.blocked = [2]bool{held, held} })
		}
	}
}

// newLinkedCluster makes a cluster whose nodes reach each other by links alone: the address that a node gives for itself leads nowhere. own, if not nil,
// changes the configuration of one node.
func newLinkedCluster(tb testing.TB, own func(n *node, doc map[string]any), edits ...edit) (*cluster, links) {
	tb.Helper()
	var free []*link // made first, so that they outlive the nodes
	for range 6 {
		free = append(free, newLink(tb))
	}
	c, ways := newCluster(tb, 3, edits...), links{}
	c.writeNodeConfigs(func(n *node, doc map[string]any) {
		withConfig("Cluster", "Listen", "127.0.0.1")(doc)
		for i, row := range doc["Cluster"].(map[string]any)["Nodes"].([]any) {
			row, to := row.(map[string]any), c.nodes[i]
			if to == n {
				row["Address"] = "127.0.0.9"
				continue
			}
			l := free[0]
			free = free[1:]
			l.update(func() { l.to = to.raft })
			ways[[2]string{n.id, to.id}] = l
			row["RaftPort"] = l.ln.Addr().(*net.TCPAddr).Port
		}
		if own != nil {
			own(n, doc)
		}
	})
	return c, ways
}

// waitForLeader waits until one of some nodes leads.
func waitForLeader(tb testing.TB, nodes []*node) (leader *node) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		for _, n := range nodes {
			if code, st, err := n.status(); err == nil && code == http.StatusOK && st.Role == "leader" {
				leader = n
				return nil
			}
		}
		return errors.New("nobody leads")
	})
	return leader
}
