// Tests of how long a write lasts. The rules have their examples in testdata/script/temporary*.txtar.

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
)

// TestTemporaryModel plays random temporary and permanent writes, and whatever reads them from the history.
// The model keeps what each user meant. After every step the store must agree with it, and once every deadline
// has passed, each key has the last value that someone meant to be permanent.
func TestTemporaryModel(t *testing.T) {
	slowTest(t)
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	playTemporaryChanges(t, c, c.nodes, slowRounds(16, 64))
	c.verifyAuditLogs()
}

// playTemporaryChanges plays scenarios side by side, each in a namespace of its own. Only leaders get to lead.
func playTemporaryChanges(t *testing.T, c *cluster, leaders []*node, scenarios int) {
	const concurrent = 12
	random := seededRand(t)
	s := newShell(t, adminKey, c.nodes...)
	identity := newIdentity(t)
	s.writeText("age.key", identity.String())
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE=age.key")
	c.leader().moveLeader(t, leaders[0])
	stage := &temporaryStage{c: c, shell: s, identity: identity, leaders: leaders}

	// A scenario is inconclusive if a deadline passes during a step, so a slow machine gets later deadlines.
	for unit, played := 2*time.Second, 0; scenarios > 0 && !t.Failed(); {
		results := make(chan bool, concurrent)
		for range concurrent {
			played++
			m := &temporaryModel{temporaryStage: stage, t: t, ns: fmt.Sprint("model", played), unit: unit}
			m.random = rand.New(rand.NewPCG(random.Uint64(), 0))
			go func() {
				isConclusive := false
				defer func() { results <- isConclusive }() // also after Fatal
				isConclusive = m.play()
			}()
		}
		conclusive := 0
		for range concurrent {
			if <-results {
				conclusive++
			}
		}
		t.Logf("%d of %d scenarios were conclusive, with reverts after %v or more", conclusive, concurrent, unit)
		if scenarios -= conclusive; conclusive < concurrent/2 {
			unit *= 2
		}
	}
}

// A temporaryStage is what the scenarios share.
type temporaryStage struct {
	c        *cluster
	shell    *shell
	identity *age.X25519Identity
	leaders  []*node
	moving   sync.RWMutex // held for writing while the leader changes, so that no outcome is unknown
}

// A meantValue is a value as its author meant it. Keeping or repeating it later changes it in place, for every
// state that has it.
type meantValue struct {
	value    string // empty if the key does not exist
	beneath  *meantValue
	due      time.Time
	revision uint64 // whose revert ends it
}

func (i *meantValue) permanent() *meantValue {
	for i.beneath != nil {
		i = i.beneath
	}
	return i
}

// at returns what remains of i at a time.
func (i *meantValue) at(now time.Time) *meantValue {
	if i.beneath != nil && !now.Before(i.due) {
		return i.permanent()
	}
	return i
}

// A meantState holds the intent for each key.
type meantState map[string]*meantValue

// A pastWrite is a revision that can be undone, or restored.
type pastWrite struct {
	revision      uint64
	before, after meantState // of the keys that it has changed
	state         meantState // afterwards
}

var (
	plainModelKeys = []string{"A", "B", "USER"}
	allModelKeys   = append([]string{"PASSWORD"}, plainModelKeys...)
)

// A temporaryModel is one scenario.
type temporaryModel struct {
	*temporaryStage
	t      *testing.T
	random *rand.Rand
	ns     string
	unit   time.Duration // the shortest delay of a revert

	own, copied meantState // of ns, and of the namespace that it is copied to
	writes      []pastWrite
	deadlines   []time.Time // that have not been waited for
	now         time.Time   // when the step began
	values      int
	trace       []string
}

// play reports whether the scenario was conclusive.
func (m *temporaryModel) play() bool {
	m.own, m.copied = meantState{}, meantState{}
	for _, key := range allModelKeys {
		m.own[key], m.copied[key] = &meantValue{}, &meantValue{}
	}
	steps := []func(){
		m.set, m.set, m.set, m.setLogin, m.repeat, m.repeat, m.keep, m.undo, m.undo, m.undoTwice,
		m.restore, m.restore, m.copy, m.rollBack, m.share, m.moveLeader, m.wait,
	}
	m.moving.RLock()
	m.send("PATCH", "config/"+m.ns, fmt.Sprintf(`{%q:%q}`, recipientsKey, m.identity.Recipient()))
	m.send("PATCH", "config/"+m.ns+"-copy", `{"OTHER":"1"}`)
	m.write(0, map[string]string{"A": "a", "USER": "first", "PASSWORD": "first"})
	m.moving.RUnlock()
	for range 14 {
		if !m.step(steps[m.random.IntN(len(steps))]) {
			return false
		}
	}
	for len(m.deadlines) > 0 {
		if !m.step(m.wait) {
			return false
		}
	}
	return true
}

// step plays one step, and compares the store with the model, unless a deadline has passed meanwhile.
func (m *temporaryModel) step(play func()) (isConclusive bool) {
	m.moving.RLock()
	defer m.moving.RUnlock()
	m.now = time.Now()
	play()
	var differences []string
	for ns, state := range map[string]meantState{m.ns: m.own, m.ns + "-copy": m.copied} {
		differences = append(differences, m.compare(ns, state)...)
	}
	if slices.ContainsFunc(m.deadlines, func(due time.Time) bool { return !due.After(time.Now()) }) {
		return false
	}
	if differences != nil {
		m.t.Errorf("%s: %s, after:\n%s", m.ns, strings.Join(differences, "; "), strings.Join(m.trace, "\n"))
	}
	return differences == nil
}

// compare returns how a namespace differs from its state, in its values and in its pending reverts.
func (m *temporaryModel) compare(ns string, state meantState) (differences []string) {
	var stored map[string]string
	json.Unmarshal(m.request("GET", "config/"+ns+"?map&consistent", "").body, &stored)
	stored["PASSWORD"], _ = openWith(m.identity, stored["PASSWORD"])
	pending := map[string]pendingRevert{}
	for _, r := range m.reverts(ns) {
		for _, key := range r.Keys {
			pending[key] = r
		}
	}
	for _, key := range allModelKeys {
		want := state[key]
		due, _ := time.Parse(time.RFC3339, pending[key].RevertsAt)
		if stored[key] != want.value || (want.beneath != nil) == due.IsZero() || !due.IsZero() && !due.Equal(want.due) {
			differences = append(differences, fmt.Sprintf("%s/%s is %q until %q, want %+v", ns, key, stored[key], pending[key].RevertsAt, *want))
		}
		want.revision = pending[key].Revision
	}
	return differences
}

func (m *temporaryModel) reverts(ns string) (reverts []pendingRevert) {
	var page struct{ Items []pendingRevert }
	json.Unmarshal(m.request("GET", "reverts?consistent", "").body, &page)
	return slices.DeleteFunc(page.Items, func(r pendingRevert) bool { return r.Namespace != ns })
}

func (m *temporaryModel) request(method, path, body string) *httpResponse {
	return mustDo(m.t, method, m.leaders[0].url+"/api/v1/"+path, adminKey, body)
}

// send sends a write, and returns its revision and its deadline, if it has changed anything. The model predicts
// the state, so a refusal needs no check of its own.
func (m *temporaryModel) send(method, path, body string) (revision uint64, due time.Time) {
	resp := m.request(method, path, body)
	var events struct{ Items []event }
	json.Unmarshal(m.request("GET", "audit/"+m.ns+"?consistent&limit=1&correlationId="+resp.header.Get("X-Correlation-Id"), "").body, &events)
	if len(events.Items) > 0 {
		revision = events.Items[0].Revision
	}
	m.trace = append(m.trace, fmt.Sprintf("%s %s %s: %d, at %d", method, path, body, resp.status, revision))
	if due, _ = time.Parse(time.RFC3339, resp.header.Get("Confman-Reverts-At")); !due.IsZero() {
		m.deadlines = append(m.deadlines, due)
	}
	return revision, due
}

// delay returns the delay of a revert, or 0.
func (m *temporaryModel) delay() time.Duration { return m.unit * time.Duration(m.random.IntN(3)) }

func revertQuery(delay time.Duration) string {
	if delay == 0 {
		return ""
	}
	return fmt.Sprintf("&revert=%.0fs", delay.Seconds())
}

func (m *temporaryModel) newValue() string {
	m.values++
	return fmt.Sprint("v", m.values)
}

// decide records that a user wants a key to have a value until due, or for good if that is zero. It returns
// what an undo of that restores, or nil if nothing changes.
func (state meantState) decide(key, value string, due time.Time) (before *meantValue) {
	current := state[key]
	switch {
	case current.value != value && due.IsZero():
		state[key] = &meantValue{value: value}
	case current.value != value:
		state[key] = &meantValue{value: value, beneath: current, due: due}
	case current.beneath == nil:
		return nil
	case due.IsZero():
		before, current.beneath = current.permanent(), nil
		return before
	default:
		current.beneath, current.due = current.permanent(), due
		return current.beneath
	}
	return current
}

// record adds a write of values to the model.
func (m *temporaryModel) record(revision uint64, due time.Time, values map[string]string) {
	w := pastWrite{revision: revision, before: meantState{}, after: meantState{}}
	for key, value := range values {
		if before := m.own.decide(key, value, due); before != nil {
			w.before[key], w.after[key] = before, m.own[key]
		}
	}
	if w.state = maps.Clone(m.own); revision != 0 && len(w.after) > 0 {
		m.writes = append(m.writes, w)
	}
}

// write sets or deletes keys, through the route for one key or in a batch.
func (m *temporaryModel) write(delay time.Duration, values map[string]string) {
	for key, value := range values {
		if current := m.own[key]; delay != 0 && current.beneath != nil && current.permanent().value == value {
			return // the revert of such a write has nothing to do
		}
	}
	method, path, body := "POST", "batch/"+m.ns+"?comment=why", ""
	changes := map[string]map[string]any{}
	for key, value := range values {
		changes[key] = map[string]any{"value": value, "seal": key == "PASSWORD"}
		if len(values) == 1 {
			method, path, body = "PUT", "config/"+m.ns+"/"+key+"?raw", value
		}
		if len(values) == 1 && value == "" {
			method, path = "DELETE", "config/"+m.ns+"/"+key+"?comment=why"
		}
	}
	if len(values) > 1 {
		batch, _ := json.Marshal(map[string]any{"changes": changes})
		body = string(batch)
	}
	revision, due := m.send(method, path+revertQuery(delay), body)
	if delay != 0 && due.IsZero() { // the user still means a deadline
		due = m.now.Add(delay)
	}
	m.record(revision, due, values)
}

func (m *temporaryModel) set() {
	value := m.newValue()
	if m.random.IntN(5) == 0 {
		value = ""
	}
	m.write(m.delay(), map[string]string{pickOne(m.random, plainModelKeys...): value})
}

func (m *temporaryModel) setLogin() {
	value := m.newValue()
	m.write(m.delay(), map[string]string{"USER": value, "PASSWORD": value})
}

// repeat writes a current value again, preferably a temporary one.
func (m *temporaryModel) repeat() {
	key := pickOne(m.random, plainModelKeys...)
	for _, other := range plainModelKeys {
		if m.own[key].beneath == nil {
			key = other
		}
	}
	m.write(m.delay(), map[string]string{key: m.own[key].value})
}

func (m *temporaryModel) keep() {
	reverts := m.reverts(m.ns)
	if len(reverts) == 0 {
		return
	}
	revision := pickOne(m.random, reverts...).Revision
	m.send("DELETE", fmt.Sprint("reverts/", revision), "")
	for _, i := range m.own {
		for ; i != nil; i = i.beneath {
			if i.revision == revision && i.due.After(m.now) {
				i.beneath = nil
			}
		}
	}
}

// bringBack records that a user wants a key as it once was.
func (m *temporaryModel) bringBack(state meantState, key string, past *meantValue) {
	want, current := past.at(m.now), state[key]
	switch {
	case past.beneath != nil && past.value == current.value && current.beneath != nil: // it must not end early
		if current.permanent().value != past.permanent().value {
			current.beneath = past.permanent()
		}
	case want.beneath == nil:
		state.decide(key, want.value, time.Time{})
	default:
		state[key] = &meantValue{value: want.value, beneath: want.permanent(), due: want.due}
	}
}

// undoable returns a recent write without a secret. An undo skips one that has been encrypted again.
func (m *temporaryModel) undoable() (w pastWrite, ok bool) {
	w = m.writes[max(len(m.writes)-1-m.random.IntN(3), 0)]
	return w, w.after["PASSWORD"] == nil
}

func (m *temporaryModel) undo() {
	if w, ok := m.undoable(); ok {
		m.undoWrite(w)
	}
}

func (m *temporaryModel) undoWrite(w pastWrite) {
	m.send("PUT", fmt.Sprintf("config/%s?undo=%d", m.ns, w.revision), "")
	for key, before := range w.before {
		current := m.own[key]
		if current.value == w.after[key].value || current.beneath != nil && current.value == before.value {
			m.bringBack(m.own, key, before)
		}
	}
}

// undoTwice undoes the last write for a while, and then for good.
func (m *temporaryModel) undoTwice() {
	w := m.writes[len(m.writes)-1]
	values := map[string]string{}
	for key, before := range w.before {
		if key == "PASSWORD" || m.own[key] != w.after[key] || m.own[key].beneath != nil {
			return
		}
		values[key] = before.value
	}
	_, due := m.send("PUT", fmt.Sprintf("config/%s?undo=%d%s", m.ns, w.revision, revertQuery(2*m.unit)), "")
	m.record(0, due, values)
	m.undoWrite(w)
}

func (m *temporaryModel) restore() {
	w, keys, query := pickOne(m.random, m.writes...), allModelKeys, ""
	if key := pickOne(m.random, plainModelKeys...); m.random.IntN(2) == 0 && w.state[key].value != "" {
		keys, query = []string{key}, "&key="+key
	}
	// Once it has been encrypted again, a secret differs from its past, and is restored without its deadline.
	if password := w.state["PASSWORD"]; query == "" && password.value == m.own["PASSWORD"].value && password != m.own["PASSWORD"] {
		return
	}
	m.send("PUT", fmt.Sprintf("config/%[1]s?from=%[1]s@%d%s", m.ns, w.revision, query), "")
	for _, key := range keys {
		if current := m.own[key]; current.beneath != nil || current.value != w.state[key].value {
			m.bringBack(m.own, key, w.state[key])
		}
	}
}

// copy copies a key from a state that is no longer the current one.
func (m *temporaryModel) copy() {
	w, key := pickOne(m.random, m.writes...), pickOne(m.random, plainModelKeys...)
	past, current := w.state[key], m.copied[key]
	if w.revision == m.writes[len(m.writes)-1].revision || past.value == "" || past.permanent().value == "" {
		return
	}
	m.send("PATCH", fmt.Sprintf("config/%[1]s-copy?from=%[1]s@%d&key=%s", m.ns, w.revision, key), "")
	if current.beneath != nil || current.value != past.value {
		m.bringBack(m.copied, key, past)
	}
}

// rollBack has an instance pass the current settings, and reject the next change, perhaps after a deadline.
func (m *temporaryModel) rollBack() {
	isTemporary := func(key string) bool { return m.own[key].beneath != nil }
	if slices.ContainsFunc(allModelKeys, isTemporary) { // its revert would change the rollout
		return
	}
	leader := m.c.leader()
	name := fmt.Sprint(m.ns, "-", m.newValue())
	key := leader.addKey(m.t, name, "app", m.ns)
	m.write(2*m.unit, map[string]string{"A": m.newValue()})
	good := m.own["A"]
	p := playInstance(m.t, leader, key, m.ns)
	m.send("PUT", "config/"+m.ns+"/A?raw", "bad")
	m.own["A"] = &meantValue{value: "bad"}
	rejected := p.latest()
	if m.random.IntN(2) == 0 {
		m.sleepPast(good.due)
	}
	m.now = time.Now()
	m.trace = append(m.trace, fmt.Sprintf("rejected: %+v", p.reject(rejected)))
	m.bringBack(m.own, "A", good)
}

// share may be refused, and must change no value.
func (m *temporaryModel) share() {
	code, _, stderr := m.shell.run("", "share", m.ns, m.ns+m.newValue(), newIdentity(m.t).Recipient().String(), "-y")
	m.trace = append(m.trace, fmt.Sprintf("share: %d %s", code, stderr))
}

func (m *temporaryModel) moveLeader() {
	if m.random.IntN(8) != 0 { // every scenario waits for it
		return
	}
	m.moving.RUnlock()
	defer m.moving.RLock()
	m.moving.Lock()
	defer m.moving.Unlock()
	m.c.leader().moveLeader(m.t, pickOne(m.random, m.leaders...))
	m.c.leader()
	m.trace = append(m.trace, "new leader")
}

// wait lets the next deadline pass.
func (m *temporaryModel) wait() {
	if len(m.deadlines) > 0 {
		m.sleepPast(slices.MinFunc(m.deadlines, time.Time.Compare))
	}
}

// sleepPast waits until a time, and until every revert that is due shortly after it has ended.
func (m *temporaryModel) sleepPast(until time.Time) {
	m.moving.RUnlock()
	defer m.moving.RLock()
	isDue := func(due time.Time) bool { return !due.After(until.Add(m.unit / 2)) }
	for slices.ContainsFunc(m.deadlines, isDue) {
		for _, due := range m.deadlines {
			if isDue(due) && due.After(until) {
				until = due
			}
		}
		m.deadlines = slices.DeleteFunc(m.deadlines, func(due time.Time) bool { return !due.After(until) })
	}
	time.Sleep(time.Until(until))
	eventually(m.t, waitTimeout, func() error {
		for _, r := range slices.Concat(m.reverts(m.ns), m.reverts(m.ns+"-copy")) {
			if due, _ := time.Parse(time.RFC3339, r.RevertsAt); !due.After(until) {
				return fmt.Errorf("revision %d has not reverted", r.Revision)
			}
		}
		return nil
	})
	m.trace = append(m.trace, "waited until "+until.Format(time.RFC3339Nano))
	for _, state := range []meantState{m.own, m.copied} {
		for key, i := range state {
			state[key] = i.at(until)
		}
	}
}

// TestRestatementIsAtomic checks that no reader sees the permanent value while a temporary one is repeated,
// and that a write with a failed precondition resets nothing.
func TestRestatementIsAtomic(t *testing.T) {
	t.Parallel()
	c, ns := sharedCluster(t), "restated"
	n := c.leader()
	n.put(t, ns, "K", "off")
	c.waitWriteApplied(n.request(t, "PUT", keyPath(ns, "K")+"?raw&revert=1h", "on"))

	done := make(chan struct{})
	var tasks sync.WaitGroup
	for _, reader := range c.nodes {
		tasks.Go(func() {
			for {
				if resp := reader.request(t, "GET", keyPath(ns, "K")+"?raw", ""); string(resp.body) != "on" {
					t.Errorf("%s: got %v, want the temporary value", reader.id, resp)
				}
				select {
				case <-done:
					return
				default:
				}
			}
		})
	}
	for i := range 20 {
		n.put(t, ns+"-other", "K", fmt.Sprint(i))
		if resp := n.request(t, "PUT", keyPath(ns, "K")+"?raw&revert=2h", "on"); resp.header.Get("Confman-Reverts-At") == "" {
			t.Errorf("got %v, want a new deadline", resp)
		}
		if resp := n.request(t, "PUT", keyPath(ns, "K")+"?raw", "on", "If-Match", `"1"`); resp.status != http.StatusPreconditionFailed {
			t.Errorf("got %v, want a failed precondition", resp)
		}
	}
	close(done)
	tasks.Wait()
	if got, want := len(n.auditLog(t, ns)), 2+2*20; got != want {
		t.Errorf("got %d events, want %d", got, want)
	}
}

// TestPatchesBelongToTheirTerm checks that no patch of a write applies once another leader may have written.
func TestPatchesBelongToTheirTerm(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	temporary := setCommand("web", "K", "on")
	temporary.RevertsAt = 1
	ts.apply(setCommand("web", "K", "off"), temporary)
	p := &pendingWrite{write: write{decides: everyKey}, cmd: setCommand("web", "K", "on")}
	plan, _ := inView(ts.st, func(v *view) schedule { return v.schedule(p) })
	term := ts.entry().Term
	for _, res := range ts.apply(p.splitCommand(plan, term+1)...) {
		if res.err == nil {
			t.Errorf("a patch of another term was applied in revision %d", res.rev)
		}
	}
	if results := ts.apply(p.splitCommand(plan, term)...); len(results) != 2 || results[1].rev != 4 {
		t.Errorf("got %d results, want the reset and the write, in revision 4", len(results))
	}
}

// TestRollbackOfRestatement checks that the leader's rollback of a write that has also kept a temporary value
// gives that value its deadline back.
func TestRollbackOfRestatement(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "rollback-restated"
	n.patch(t, ns, `{"KILL":"off","POOL":"20"}`)
	due := n.request(t, "PUT", keyPath(ns, "KILL")+"?raw&revert=1h", "on").header.Get("Confman-Reverts-At")
	p := playInstance(t, n, n.addKey(t, ns, "app", ns), ns)
	n.request(t, "POST", "/api/v1/batch/"+ns, `{"changes":{"KILL":{"value":"on","restate":true},"POOL":{"value":"0"}}}`)
	p.reject(p.latest())

	mustContain(t, string(n.request(t, "GET", "/api/v1/config/"+ns+"?map", "").body), `{"KILL":"on","POOL":"20"}`)
	mustContain(t, string(n.request(t, "GET", "/api/v1/reverts", "").body), fmt.Sprintf(`%q,"keys":["KILL"],"revertsAt":%q`, ns, due))
}
