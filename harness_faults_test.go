// Test helpers for faults: a concurrent workload, a linearizability checker, and proxies that
// partition the network.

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

// readModes are the query strings for the three consistency levels.
var readModes = []string{"", "?stale", "?consistent"}

// A clientOp is one request for one key, and its response.
type clientOp struct {
	node    *node
	method  string
	query   string // reads only
	key     string
	id      string // unique correlation ID; also the value of a write
	create  bool   // If-None-Match: *
	ifMatch uint64 // If-Match, unless 0

	start, end time.Time
	status     int
	value      string
	revision   uint64        // revision of the entry in the response, or 0
	staleness  time.Duration // how far the response may lag behind the start of the request
}

func (op *clientOp) String() string {
	return fmt.Sprintf("%s %s%s by %s at %s (create %t, match %d): %d, %q of revision %d, at most %v old",
		op.method, op.key, op.query, op.id, op.node.id, op.create, op.ifMatch, op.status, op.value, op.revision, op.staleness)
}

// consistentWith reports whether the response is valid for the state of the key after the event
// now. For a successful write, now must be that write's own event, and before its predecessor.
func (op *clientOp) consistentWith(before, now *eventDoc) bool {
	found := now.keyRevision()
	switch op.status {
	case http.StatusNotFound:
		return found == 0
	case http.StatusPreconditionFailed:
		return op.revision == found && !op.preconditionHolds(found)
	}
	if op.method == "GET" {
		return found != 0 && op.revision == found && op.value == *now.NewValue
	}
	if op.id != now.CorrelationID || !op.preconditionHolds(before.keyRevision()) {
		return false
	}
	if op.method == "DELETE" {
		return before.NewValue != nil
	}
	return op.revision == now.Revision && (op.status == http.StatusCreated) == (before.NewValue == nil)
}

// preconditionHolds reports whether a write's precondition holds for a key at the given revision.
// Revision 0 means that the key does not exist.
func (op *clientOp) preconditionHolds(revision uint64) bool {
	if op.create {
		return revision == 0
	}
	return op.ifMatch == 0 || op.ifMatch == revision
}

// keyRevision returns the revision of the key after the event, or 0 if the key does not exist.
func (e *eventDoc) keyRevision() uint64 {
	if e.NewValue == nil {
		return 0
	}
	return e.Revision
}

// isAfter reports whether the event happened after t. All nodes share this machine's clock, but it
// may be adjusted slightly, so the comparison allows one second.
func (e *eventDoc) isAfter(t time.Time) bool {
	made, err := time.Parse(time.RFC3339Nano, e.Timestamp)
	return err == nil && made.After(t.Add(time.Second))
}

// nonLinearizable returns the operations that cannot be linearized, given the order of writes in
// the audit log. Once any client has seen a revision, no operation that starts later may see an
// older one. A stale read is treated as if it had started earlier by its reported staleness.
func nonLinearizable(ops []*clientOp, events []eventDoc) (violations []*clientOp) {
	histories := map[string][]*eventDoc{} // by key
	for i := range events {
		key := events[i].Key
		if histories[key] == nil {
			histories[key] = []*eventDoc{{}} // initially the key does not exist
		}
		histories[key] = append(histories[key], &events[i])
	}

	type boundary struct {
		time  time.Time
		op    *clientOp
		isEnd bool
	}
	var boundaries []boundary
	for _, op := range ops {
		boundaries = append(boundaries, boundary{op.start.Add(-op.staleness), op, false}, boundary{op.end, op, true})
	}
	slices.SortStableFunc(boundaries, func(a, b boundary) int { return a.time.Compare(b.time) })

	newest := uint64(0) // the latest revision that any client has seen
	seenAtStart := map[*clientOp]uint64{}
	for _, m := range boundaries {
		if !m.isEnd {
			seenAtStart[m.op] = newest
			continue
		}
		history := histories[m.op.key]
		if history == nil {
			history = []*eventDoc{{}}
		}
		// Start at the first event that had not been superseded when the operation began.
		i := sort.Search(len(history)-1, func(i int) bool { return history[i+1].Revision > seenAtStart[m.op] })
		for i < len(history) && !m.op.consistentWith(history[max(i-1, 0)], history[i]) {
			i++
		}
		if i == len(history) || history[i].isAfter(m.op.end) {
			violations = append(violations, m.op)
			continue
		}
		newest = max(newest, history[i].Revision)
	}
	return violations
}

// TestLinearizabilityChecker tests nonLinearizable on valid and invalid histories.
func TestLinearizabilityChecker(t *testing.T) {
	t.Parallel()
	a, b := "a", "b"
	start := time.Now()
	events := []eventDoc{
		{Key: "k", Revision: 1, CorrelationID: "a", NewValue: &a},
		{Key: "k", Revision: 2, CorrelationID: "b", NewValue: &b},
		{Key: "k", Revision: 3, CorrelationID: "c", Timestamp: start.Add(11 * time.Second).Format(time.RFC3339Nano)},
		{Key: "k", Revision: 4, CorrelationID: "a2", NewValue: &a},
		{Key: "other", Revision: 5, CorrelationID: "d", NewValue: &b},
	}
	newOp := func(from, to int, method string, status int, value string, revision uint64) *clientOp {
		return &clientOp{node: new(node), key: "k", id: value, method: method, value: value, status: status, revision: revision,
			start: start.Add(time.Duration(from) * time.Second), end: start.Add(time.Duration(to) * time.Second)}
	}
	with := func(op *clientOp, f func(*clientOp)) *clientOp {
		f(op)
		return op
	}
	put := newOp(1, 2, "PUT", 201, "a", 1)
	next := newOp(3, 6, "PUT", 200, "b", 2)
	last := newOp(20, 21, "PUT", 201, "a2", 4)
	for _, m := range []struct {
		name string
		ops  []*clientOp
		ok   bool
	}{
		{"read after write", []*clientOp{put, newOp(3, 4, "GET", 200, "a", 1)}, true},
		{"read of an overwritten value", []*clientOp{put, next, newOp(7, 8, "GET", 200, "a", 1)}, false},
		{"reads concurrent with a write", []*clientOp{put, next, newOp(4, 5, "GET", 200, "a", 1), newOp(4, 5, "GET", 200, "b", 2)}, true},
		{"non-monotonic reads", []*clientOp{put, newOp(4, 5, "GET", 200, "b", 2), newOp(6, 7, "GET", 200, "a", 1)}, false},
		{"stale read", []*clientOp{put, next, with(newOp(7, 8, "GET", 200, "a", 1), func(op *clientOp) { op.staleness = 2 * time.Second })}, true},
		{"read staler than reported", []*clientOp{put, next, with(newOp(9, 10, "GET", 200, "a", 1), func(op *clientOp) { op.staleness = 2 * time.Second })}, false},
		{"read of the wrong value", []*clientOp{newOp(3, 4, "GET", 200, "b", 1)}, false},
		{"404 for an existing key", []*clientOp{last, newOp(22, 23, "GET", 404, "", 0)}, false},
		{"404 before the first write", []*clientOp{newOp(0, 1, "GET", 404, "", 0), put}, true},
		{"404 between two writes", []*clientOp{next, newOp(12, 13, "GET", 404, "", 0), last}, true},
		{"404 before the delete", []*clientOp{next, newOp(7, 8, "GET", 404, "", 0)}, false},
		{"read misses a write that precedes one seen on another key", []*clientOp{
			with(newOp(1, 2, "PUT", 201, "d", 5), func(op *clientOp) { op.key = "other" }), newOp(3, 4, "GET", 404, "", 0)}, false},
		{"write missing from the audit log", []*clientOp{newOp(1, 2, "PUT", 201, "lost", 1)}, false},
		{"write with the wrong revision", []*clientOp{newOp(1, 2, "PUT", 200, "b", 3)}, false},
		{"write applied before it was sent", []*clientOp{next, newOp(7, 8, "PUT", 201, "a", 1)}, false},
		{"201 for an existing key", []*clientOp{newOp(3, 4, "PUT", 201, "b", 2)}, false},
		{"delete", []*clientOp{next, newOp(10, 12, "DELETE", 204, "c", 0)}, true},
		{"matching If-Match", []*clientOp{with(newOp(3, 6, "PUT", 200, "b", 2), func(op *clientOp) { op.ifMatch = 1 })}, true},
		{"success despite a failed If-Match", []*clientOp{with(newOp(3, 6, "PUT", 200, "b", 2), func(op *clientOp) { op.ifMatch = 7 })}, false},
		{"valid 412", []*clientOp{with(newOp(3, 6, "PUT", 412, "x", 2), func(op *clientOp) { op.ifMatch = 1 })}, true},
		{"412 despite a matching If-Match", []*clientOp{with(newOp(3, 6, "PUT", 412, "x", 2), func(op *clientOp) { op.ifMatch = 2 })}, false},
		{"create-only write to an existing key", []*clientOp{with(newOp(3, 6, "PUT", 200, "b", 2), func(op *clientOp) { op.create = true })}, false},
	} {
		if violations := nonLinearizable(m.ops, events); (len(violations) == 0) != m.ok {
			t.Errorf("%s: got violations %v, want linearizable = %t", m.name, violations, m.ok)
		}
	}
}

// A workload is a set of clients that continuously read and write a few keys in the namespace
// "load" and record the responses.
type workload struct {
	c    *cluster
	quit chan struct{}
	wg   sync.WaitGroup

	mu         sync.Mutex       // guards the fields below
	targets    []workloadTarget // each client uses one, so a paused node blocks only its own clients
	writes     int              // number of acknowledged writes
	completed  []*clientOp
	unknown    map[string]string // writes of unknown outcome: correlation ID to what the client saw
	rejected   map[string]bool   // correlation IDs of writes reported as not applied
	unexpected []string          // responses that violate the API contract
}

// A workloadTarget is a node and its URL at the time of setTargets.
type workloadTarget struct {
	node *node
	url  string
}

// startWorkload runs clients against all nodes of c until stop or check is called.
func startWorkload(c *cluster, clients int) *workload {
	l := &workload{c: c, quit: make(chan struct{}), unknown: map[string]string{}, rejected: map[string]bool{}}
	l.setTargets(c.nodes)
	c.tb.Cleanup(l.stop) // runs before the nodes are stopped
	for client := range clients {
		l.wg.Go(func() { l.runClient(client) })
	}
	return l
}

// setTargets directs the clients to the given nodes.
func (l *workload) setTargets(nodes []*node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.targets = nil
	for _, n := range nodes {
		l.targets = append(l.targets, workloadTarget{n, n.url})
	}
}

// runClient sends random operations until the workload stops.
func (l *workload) runClient(client int) {
	seen := map[string]uint64{} // the last revision that this client saw, by key
	for i := 0; ; i++ {
		select {
		case <-l.quit:
			return
		case <-time.After(3 * time.Millisecond): // leave some CPU for the nodes
		}
		l.mu.Lock()
		to := l.targets[client%len(l.targets)]
		l.mu.Unlock()

		op := &clientOp{node: to.node, method: "PUT", key: fmt.Sprintf("k%d", rand.IntN(8)), id: fmt.Sprintf("c%d-%06d", client, i)}
		switch rand.IntN(10) {
		case 0:
			op.method = "DELETE"
		case 1:
			op.create = true
		case 2, 3:
			op.ifMatch = seen[op.key]
		case 4, 5:
			op.method, op.query = "GET", readModes[rand.IntN(len(readModes))]
		case 6:
			op.method, op.query = "GET", "?dry-run" // a dry run returns the current value, so it counts as a read
		}
		if l.send(op, to.url) {
			seen[op.key] = op.revision
		}
	}
}

// send performs an operation and records it. It reports whether the outcome is known.
func (l *workload) send(op *clientOp, url string) (known bool) {
	method := op.method
	body := ""
	headers := []string{"X-Correlation-Id", op.id}
	if op.query == "?dry-run" {
		method = "PUT"
	}
	if method == "PUT" {
		body = `{"value":"` + op.id + `"}`
	}
	if op.create {
		headers = append(headers, "If-None-Match", "*")
	}
	if op.ifMatch != 0 {
		headers = append(headers, "If-Match", fmt.Sprintf(`"%d"`, op.ifMatch))
	}
	op.start = time.Now()
	resp, err := do(method, url+keyPath("load", op.key)+op.query, adminKey, body, headers...)
	op.end = time.Now()

	l.mu.Lock()
	defer l.mu.Unlock()
	isRead := op.method == "GET"
	if isRead && (err != nil || resp.status == http.StatusServiceUnavailable) {
		return false // a failed read proves nothing
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		l.rejected[op.id] = true
		return false
	}
	if err != nil {
		l.unknown[op.id] = err.Error()
		return false
	}

	switch resp.status { // the harness checks that a problem's outcome field agrees with its status
	case http.StatusServiceUnavailable, http.StatusInsufficientStorage:
		l.rejected[op.id] = true
		return false
	case http.StatusGatewayTimeout:
		l.unknown[op.id] = resp.String()
		return false
	case http.StatusOK, http.StatusCreated, http.StatusNoContent:
		if !isRead {
			l.writes++
		}
	case http.StatusNotFound, http.StatusPreconditionFailed:
	default:
		l.unexpected = append(l.unexpected, fmt.Sprintf("%v: %v", op, resp))
		return false
	}
	if err := op.parseResponse(resp); err != nil {
		l.unexpected = append(l.unexpected, fmt.Sprintf("%v: %v", op, err))
	}
	l.completed = append(l.completed, op)
	return true
}

// parseResponse records the key's state as reported in the response.
func (op *clientOp) parseResponse(resp *httpResponse) error {
	var doc struct {
		Value    string
		Revision uint64
		Current  struct{ Revision uint64 } // in a 412 response
	}
	json.Unmarshal(resp.body, &doc) // some responses have no body
	op.status = resp.status
	op.value = doc.Value
	op.revision = max(doc.Revision, doc.Current.Revision)
	if op.method != "GET" {
		return nil
	}
	if op.query == "?dry-run" {
		return op.parseDryRun(resp)
	}

	ms, err := strconv.ParseInt(resp.header.Get("Confman-Staleness-Ms"), 10, 64)
	op.staleness = time.Duration(ms) * time.Millisecond
	if ms == -1 && op.query == "?stale" { // staleness is unknown
		op.staleness = time.Since(time.Time{})
	}
	breaksConsistency := ms != 0 && op.query == "?consistent"
	if err != nil || op.staleness < 0 || breaksConsistency {
		return fmt.Errorf("invalid Confman-Staleness-Ms %q", resp.header.Get("Confman-Staleness-Ms"))
	}
	return nil
}

// parseDryRun records the key's current state as reported by a dry run.
func (op *clientOp) parseDryRun(resp *httpResponse) error {
	var page struct{ Items []difference }
	if err := json.Unmarshal(resp.body, &page); err != nil || len(page.Items) != 1 {
		return fmt.Errorf("dry run reported %d changes (error %v), want 1", len(page.Items), err)
	}
	now := page.Items[0].From
	if now == nil {
		op.status = http.StatusNotFound
		return nil
	}
	op.value, op.revision = now.Value, now.Revision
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
			return fmt.Errorf("got %d acknowledged writes, want %d", got, want)
		}
		return nil
	})
}

// stop stops all clients and waits for them.
func (l *workload) stop() {
	select {
	case <-l.quit:
	default:
		close(l.quit)
	}
	l.wg.Wait()
}

// check stops the workload and verifies the responses against the audit log. An acknowledged write
// appears exactly once, and a rejected one never. A write of unknown outcome is resolved for good
// once RequestTimeout has passed. Every key matches its latest event.
func (l *workload) check() {
	tb := l.c.tb
	tb.Helper()
	l.stop()
	l.c.waitReady()
	resolved := map[string]int{}
	if len(l.unknown) > 0 {
		time.Sleep(l.c.requestTimeout())
		for id := range l.unknown {
			n := l.c.nodes[rand.IntN(len(l.c.nodes))]
			resolved[id] = len(resolveWrite(tb, n, "load", id))
		}
	}

	l.c.verifyAuditLogs()
	n := l.c.leader()
	events := n.auditLog(tb, "load")
	applied, entries := map[string]int{}, map[string]entryDoc{}
	for _, e := range events {
		applied[e.CorrelationID]++
		if applied[e.CorrelationID] > 1 || l.rejected[e.CorrelationID] {
			tb.Errorf("%s was rejected or appears twice in the audit log: %s", e.CorrelationID, e.raw)
		}
		delete(entries, e.Key)
		if e.NewValue != nil {
			entries[e.Key] = entryDoc{"load", e.Key, *e.NewValue, e.Type, e.Timestamp, e.Actor, e.Version, e.Revision}
		}
	}
	for id, events := range resolved {
		if applied[id] != events {
			tb.Errorf("%s resolved to %d events, but now has %d", id, events, applied[id])
		}
	}
	if got := n.entriesByKey(tb, "load"); !maps.Equal(entries, got) {
		tb.Errorf("the audit log implies %v, but the entries are %v", entries, got)
	}

	// A request sent to a paused process effectively starts when the process resumes.
	counts := map[string]int{}
	for _, op := range l.completed {
		counts[fmt.Sprintf("%s%s %d", op.method, op.query, op.status)]++
		for _, p := range op.node.pauses {
			if op.start.After(p.start) && op.start.Before(p.end) {
				op.start = p.end
			}
		}
	}
	tb.Logf("responses: %v; %d writes rejected, %d of unknown outcome", counts, len(l.rejected), len(l.unknown))
	for _, w := range l.unexpected {
		tb.Errorf("unexpected response to %s", w)
	}
	violations := nonLinearizable(l.completed, events)
	for _, op := range violations[:min(len(violations), 10)] {
		tb.Errorf("linearizability violation (%d in total): %v", len(violations), op)
	}
}

// resolveWrite returns the audit events of the write with the given correlation ID, retrying until
// n can serve a linearizable read.
func resolveWrite(tb testing.TB, n *node, ns, id string) (events []eventDoc) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		resp, err := do("GET", n.url+"/api/v1/audit/"+ns+"?consistent&correlationId="+id, adminKey, "")
		if err != nil {
			return err
		}
		if slug := resp.slug(); resp.status != http.StatusOK && slug != "no-leader" && slug != "behind" {
			tb.Fatalf("%s: resolving %s: got %v", n.id, id, resp)
		}
		var page struct{ Items []eventDoc }
		if resp.status != http.StatusOK {
			return fmt.Errorf("%s: %v", n.id, resp)
		}
		err = json.Unmarshal(resp.body, &page)
		events = page.Items
		return err
	})
	return events
}

// A link is a TCP proxy from one node to another's Raft port. Data that it blocks arrives late and
// in order, as after a network partition heals.
type link struct {
	ln net.Listener
	to string // address of the target node

	mu      sync.Mutex             // guards the fields below
	changed *sync.Cond             // signaled when blocked or blockIf changes
	blocked [2]bool                // by direction
	refuses bool                   // closes each new connection
	blockIf func(call []byte) bool // if set, also blocks matching requests; needs plaintext
	waiting [2]int                 // number of chunks currently blocked, by direction
	rpcs    int                    // number of peer RPCs seen; needs plaintext
	conns   map[net.Conn]bool      // both ends of each connection

	roundTrip      time.Duration // is added to connecting, and to each exchange
	bytesPerSecond int           // limits each connection, if set
}

// update calls f with the lock held and wakes blocked connections.
func (l *link) update(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	l.changed.Broadcast()
}

// proxy serves one connection until either end closes it.
func (l *link) proxy(from net.Conn) {
	l.mu.Lock()
	addr, roundTrip, refuses := l.to, l.roundTrip, l.refuses
	l.mu.Unlock()
	if refuses {
		from.Close()
		return
	}
	time.Sleep(roundTrip)
	to, err := net.Dial("tcp", addr)
	if err != nil {
		from.Close()
		return
	}
	l.update(func() {
		l.conns[from], l.conns[to] = true, true
		if l.refuses { // since the check above
			from.Close()
		}
	})
	var pumps sync.WaitGroup
	pumps.Go(func() { l.pump(from, to, outbound) })
	pumps.Go(func() { l.pump(to, from, inbound) })
	pumps.Wait()
	l.update(func() { delete(l.conns, from); delete(l.conns, to) })
}

// pump copies one direction, a chunk at a time. Raft writes each message in one call, so even a
// large one can be recognized by its first chunk.
func (l *link) pump(from, to net.Conn, direction int) {
	defer from.Close()
	defer to.Close()
	isFiltered := func(data []byte) bool { return direction == outbound && l.blockIf != nil && l.blockIf(data) }
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		l.mu.Lock()
		l.rpcs += bytes.Count(buf[:n], []byte("GET /"))
		l.waiting[direction]++
		for l.blocked[direction] || isFiltered(buf[:n]) {
			l.changed.Wait()
		}
		l.waiting[direction]--
		var delay time.Duration
		if direction == inbound {
			delay = l.roundTrip
		}
		if l.bytesPerSecond > 0 {
			delay += time.Duration(n) * time.Second / time.Duration(l.bytesPerSecond)
		}
		l.mu.Unlock()
		time.Sleep(delay)
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

// blockedCount returns the number of chunks blocked in one direction.
func (l *link) blockedCount(direction int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.waiting[direction]
}

// awaitBlocked waits until the link holds data back in one direction.
func (l *link) awaitBlocked(tb testing.TB, direction int) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		if l.blockedCount(direction) == 0 {
			return errors.New("the link has blocked nothing yet")
		}
		return nil
	})
}

// asNode returns the link as an address for a client.
func (l *link) asNode() *node { return &node{url: "http://" + l.ln.Addr().String()} }

// leadTo connects the link to the API of a node, as a tunnel that is reopened.
func (l *link) leadTo(n *node) {
	l.update(func() { l.to = n.api })
	l.closeConns()
}

// closeConns closes all connections and discards blocked data.
func (l *link) closeConns() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		c.Close()
	}
}

// The directions of a link.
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

// links holds a cluster's links, keyed by the IDs of the dialing node and the target.
type links map[[2]string]*link

// between returns the link from one node to another.
func (ls links) between(from, to *node) *link { return ls[[2]string{from.id, to.id}] }

// refuse makes the network reset all connections between n and the other nodes, or accept them again.
func (ls links) refuse(n *node, refuses bool) {
	for ids, l := range ls {
		if slices.Contains(ids[:], n.id) {
			l.update(func() { l.refuses = refuses })
			if refuses {
				l.closeConns()
			}
		}
	}
}

// partition blocks or unblocks all traffic between n and the other nodes.
func (ls links) partition(n *node, blocked bool) {
	for ids, l := range ls {
		if ids[0] == n.id || ids[1] == n.id {
			l.update(func() { l.blocked = [2]bool{blocked, blocked} })
		}
	}
}

// newLinkedCluster returns three nodes that can reach each other only through links, because
// nothing listens on the address that each node advertises. perNode, if not nil, edits each node's
// configuration.
func newLinkedCluster(tb testing.TB, perNode func(n *node, doc map[string]any), edits ...edit) (*cluster, links) {
	tb.Helper()
	return newLinkedClusterOf(tb, 3, perNode, edits...)
}

// newLinkedClusterOf is newLinkedCluster for any number of nodes.
func newLinkedClusterOf(tb testing.TB, size int, perNode func(n *node, doc map[string]any), edits ...edit) (*cluster, links) {
	tb.Helper()
	var free []*link // created first so that they outlive the nodes
	for range size * (size - 1) {
		free = append(free, newLink(tb))
	}
	c, proxies := newCluster(tb, size, edits...), links{}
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
			proxies[[2]string{n.id, to.id}] = l
			row["RaftPort"] = l.ln.Addr().(*net.TCPAddr).Port
		}
		if perNode != nil {
			perNode(n, doc)
		}
	})
	return c, proxies
}
