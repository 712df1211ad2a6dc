// Tests of a group's record on a real leader: who can affect it, and what becomes of it.

package main

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-json-experiment/json"
)

// TestCheckInCannotForgeRecord checks that the record in a check-in has no effect, and that one
// principal's groups take only its own share of the leader's memory.
func TestCheckInCannotForgeRecord(t *testing.T) {
	t.Parallel()
	n, ns := startCluster(t, 1).nodes[0], "web"
	past := n.put(t, ns, "A", "past").Revision
	latest := revisions{n.put(t, ns, "A", "latest").Revision}
	p := playInstance(t, n, n.addKey(t, ns, "reader", ns), ns)
	resp := mustDo(t, "POST", n.url+rolloutsPath, p.key, fmt.Sprintf(`{"command":"node","layers":[%q],"id":"r1-forged","name":"x",
		"seq":1,"health":"trying","record":{"version":9000000000000000000,"good":[%d],"target":[%[2]d],"halt":"rejection"}}`, ns, past))
	var response checkInResponse
	json.Unmarshal(resp.body, &response)
	if !response.Record.Good.is(latest) || !response.Record.Target.is(latest) || response.Record.Halt != "" {
		t.Errorf("got %+v, want the leader's own record", response)
	}

	// A group that falls silent makes room for the next, so a few large ones must fill the share.
	pinned := ns + "@" + strings.Repeat("0", 600) + "1"
	large := checkIn{Layers: slices.Repeat([]string{pinned}, maxGroupLayers), ID: "r1-a", Name: "a", Seq: 1}
	large.Health = healthTrying
	for i, status := 0, 0; status != http.StatusTooManyRequests; i++ {
		if i > 1000 {
			t.Fatalf("got status %d after %d groups, want 429", status, i)
		}
		large.Command = fmt.Sprint("command", i)
		body, _ := json.Marshal(large)
		resp, err := do("POST", n.url+rolloutsPath, p.key, string(body)) // mustDo would retry a 429
		if err != nil {
			t.Fatal(err)
		}
		status = resp.status
	}
	playInstance(t, n, n.addKey(t, ns+"-other", "reader", ns), ns)
}

func TestSaveAllowance(t *testing.T) {
	t.Parallel()
	table, now := rolloutTable{paidUntil: map[string]time.Time{}}, time.Now()
	spend := func(principal string) (writes int) {
		for writes < 1000 && table.spendSave(principal, now) {
			writes++
		}
		return writes
	}
	if web, api := spend("web"), spend("api"); web != 600 || api != 600 {
		t.Errorf("got %d and %d writes at once, want 600 for each principal", web, api)
	}
	now = now.Add(time.Second)
	if spend("web") != 10 {
		t.Error("want 10 more writes after a second")
	}
	now = now.Add(time.Hour)
	if spend("web") != 600 {
		t.Error("want no more than 600 writes after a long pause")
	}
}

// TestSlowLeaderSkipsNoGroup checks that a leader without the time for all groups of a principal takes
// them in turn, and still decides those of other principals in every interval.
func TestSlowLeaderSkipsNoGroup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const intervals, perInterval = 20, 5
		other := &trackedGroup{key: groupKey{actor: "api"}}
		decisions := map[*trackedGroup]int{other: 0}
		for range intervals * perInterval / 2 {
			decisions[&trackedGroup{key: groupKey{actor: "web"}}] = 0
		}
		for range intervals {
			decideOldest(slices.Collect(maps.Keys(decisions)), func(g *trackedGroup) {
				decisions[g]++
				time.Sleep(maxDecisionTime / perInterval)
			})
		}
		if decisions[other] != intervals {
			t.Errorf("got %d decisions for the other principal, want %d", decisions[other], intervals)
		}
		delete(decisions, other)
		if got := slices.Sorted(maps.Values(decisions)); got[0] != 2 || got[len(got)-1] != 2 {
			t.Errorf("got %v decisions, want 2 for each group", got)
		}
	})
}

// TestFirstRecordWithNodeDown checks that a quorum is enough for the first turn, and that a new leader
// has the record before any instance checks in.
func TestFirstRecordWithNodeDown(t *testing.T) {
	slowTest(t)
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader, followers := c.roles()
	good := revisions{leader.put(t, "web", "A", "good").Revision}
	followers[0].stop()
	p := &playedInstance{tb: t, node: leader, key: adminKey, in: checkIn{Command: "node", Layers: []string{"web"}, ID: "r1-a", Name: "node@web1"}}
	p.in.Running, p.in.Health = good, healthOK
	waitFor := func(matches func(checkInResponse) bool) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			if response, err := p.checkIn(); err != nil || !matches(response) {
				return fmt.Errorf("got %+v (%v)", response, err)
			}
			return nil
		})
	}
	waitFor(func(r checkInResponse) bool { return r.Record.Good.is(good) })
	target := revisions{leader.put(t, "web", "A", "next").Revision}
	waitFor(func(r checkInResponse) bool { return r.Turn })
	followers[0].start()

	leader.kill()
	eventually(t, waitTimeout, func() error {
		list := c.leader().rollouts(t, adminKey, fmt.Sprint("namespace=web&revision=", target[0]))
		if !list.Known {
			return fmt.Errorf("got %+v", list)
		} else if len(list.Items) != 1 {
			t.Fatalf("got %+v, want the group listed while the leader waits for its members", list)
		}
		return nil
	})
	v := c.leader().waitForRollout(t, "web", rolloutFailed, 0)
	if !strings.Contains(v.Reason, "node@web1 disappeared") || v.layer("web").Good != good[0] {
		t.Errorf("got %+v, want the first turn remembered", v)
	}
}

// TestGroupWriteNeedsItsTerm checks that a record from an earlier term has no effect, not even on
// the format.
func TestGroupWriteNeedsItsTerm(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	for term, wantStored := range []bool{false, true} {
		entries := ts.logEntries(&command{Op: opRollout, Group: &groupWrite{Term: uint64(term), Key: "a", Value: "{}"}})
		entries[0].Term = 1
		results, err := ts.st.apply(entries)
		if err != nil {
			t.Fatal(err)
		}
		groups, _ := inView(ts.st, (*view).storedGroups)
		format, _ := inView(ts.st, (*view).format)
		err = results[0].([]*result)[0].err
		if (err == nil) != wantStored || (len(groups) == 1) != wantStored || (format == rolloutFormat) != wantStored {
			t.Errorf("term %d: got error %v, %d groups and format %d", term, err, len(groups), format)
		}
	}
}

// TestCheckInIsBounded checks that the leader keeps no large value from any field of a check-in.
func TestCheckInIsBounded(t *testing.T) {
	t.Parallel()
	valid := checkIn{Command: "node", Layers: []string{"web"}, ID: "r1-a", Name: "node@web1"}
	valid.Health = healthTrying
	if err := valid.validate(); err != nil {
		t.Fatal(err)
	}
	large := strings.Repeat("x", 1001)
	for _, field := range reflect.VisibleFields(reflect.TypeFor[checkIn]()) {
		in := valid
		switch v := reflect.ValueOf(&in).Elem().FieldByIndex(field.Index); {
		case v.Kind() == reflect.String:
			v.SetString(large)
		case v.Type() == reflect.TypeFor[[]string]():
			v.Set(reflect.ValueOf([]string{large}))
		case v.Kind() == reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		case v.CanInt():
			v.SetInt(math.MaxInt64)
		case v.Kind() == reflect.Bool, v.Type() == reflect.TypeFor[*bool](), v.CanUint(), field.Anonymous:
			continue
		}
		if err := in.validate(); !errors.Is(err, errBadRequest) {
			t.Errorf("a large %s: got %v, want a refusal", field.Name, err)
		}
	}
}

// TestStoppedGroupsMakeRoom checks that groups without instances keep no other from starting or from
// taking a change, and that a failure is not forgotten for the sake of room.
func TestStoppedGroupsMakeRoom(t *testing.T) {
	slowTest(t)
	t.Parallel()
	n, ns := startCluster(t, 1).nodes[0], "web"
	n.put(t, ns, "A", "1")
	failed := playInstance(t, n, n.addKey(t, ns, "reader", ns), ns)
	n.put(t, ns, "A", "bad")
	failed.reject(failed.latest())
	failed.in.Exit = exitStopped
	failed.checkIn()
	good := revisions{n.put(t, ns, "OTHER", "1").Revision}

	// Each batch passes, so that it has records, and then stops.
	newInstance := func(command string) *playedInstance {
		p := &playedInstance{tb: t, node: n, key: failed.key, in: checkIn{Command: command, Layers: []string{ns}, ID: "r1-a", Name: "a"}}
		p.in.instanceStatus = instanceStatus{Running: good, Health: healthOK}
		return p
	}
	for batch := range 4 {
		var instances []*playedInstance
		for i := range 100 {
			instances = append(instances, newInstance(fmt.Sprint("job", batch, "-", i)))
			if _, err := instances[i].checkIn(); err != nil {
				t.Fatalf("batch %d, group %d: %v", batch, i, err)
			}
		}
		for _, p := range instances {
			p.pass(good)
			p.in.Exit = exitStopped
			p.checkIn()
		}
	}

	// This group needs several decisions, and all others get one between any two of them.
	live := newInstance("live")
	live.pass(good)
	n.put(t, ns, "B", "1")
	live.pass(live.latest())
	var listed []string
	for _, v := range n.rollouts(t, adminKey, "").Items {
		listed = append(listed, fmt.Sprint(v.Command, " ", v.State))
	}
	if slices.Contains(listed, "live paused") || slices.ContainsFunc(listed, func(text string) bool { return strings.HasPrefix(text, "job") }) {
		t.Errorf("got %q, want no stopped group and no pause", listed)
	}
	failed.in.ID, failed.in.Exit = "r1-b", ""
	failed.until(func(r groupView) bool { return r.Failure.Reason != "" })
}

// TestLockOutAfterStop checks that nothing warns about a revoked API key whose instances had stopped.
func TestLockOutAfterStop(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "lock-stopped"
	n.put(t, ns, "A", "1")
	stopped := playInstance(t, n, n.addKey(t, ns, "reader", ns), ns)
	running := playInstance(t, n, n.addKey(t, ns+"-running", "reader", ns), ns)
	stopped.in.Exit = exitStopped
	stopped.checkIn()
	running.checkIn() // so that it is locked out last
	n.request(t, "DELETE", "/api/v1/keys/"+ns, "")
	n.request(t, "DELETE", "/api/v1/keys/"+ns+"-running", "")
	eventually(t, waitTimeout, func() error {
		list := n.rollouts(t, adminKey, "namespace="+ns).LockedOut
		if slices.ContainsFunc(list, func(v rolloutVerdict) bool { return v.Actor == ns }) {
			t.Fatalf("got %+v, want no warning about the stopped group", list)
		}
		if len(list) == 0 {
			return errors.New("no group is locked out")
		}
		return nil
	})
}
