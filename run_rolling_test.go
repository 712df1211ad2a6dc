// Tests of "confman run -rolling". TestRollingUpdate in run_integration_test.go runs a whole fleet.

package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// parseListing builds a listing from words such as "a:running:5". The number is the revision, or
// "revision/seen". A + after the state marks an instance that was failing, and a = one whose state
// has not changed since revision 4. "b@eve" has another principal, "!node2" is an unread node, and |
// separates the layers.
func parseListing(text string) groupListing {
	listing := groupListing{principal: "app"}
	for layer := range strings.SplitSeq(text, "|") {
		var programs []runningProgram
		for _, word := range strings.Fields(layer) {
			if node, ok := strings.CutPrefix(word, "!"); ok {
				listing.unread = append(listing.unread, node)
				continue
			}
			parts := strings.Split(word, ":")
			name, actor, _ := strings.Cut(parts[0], "@")
			revision, seen, _ := strings.Cut(parts[2], "/")
			p := runningProgram{Actor: cmp.Or(actor, "app")}
			p.ID, p.Name = "group-"+name, name
			p.Revision, _ = strconv.ParseUint(revision, 10, 64)
			p.Seen, _ = strconv.ParseUint(cmp.Or(seen, revision), 10, 64)
			p.State, p.Since = strings.TrimRight(parts[1], "+="), time.Unix(int64(p.Revision), 0)
			if strings.HasSuffix(parts[1], "+") {
				p.Reason = reasonWasFailing
			} else if strings.HasSuffix(parts[1], "=") {
				p.Since = time.Unix(4, 0)
			}
			programs = append(programs, p)
		}
		listing.programs = append(listing.programs, programs)
	}
	return listing
}

// TestRollingDecision follows instance m, which has revision 4, through a series of listings.
func TestRollingDecision(t *testing.T) {
	t.Parallel()
	const m, five = " m:waiting:4 ", " t:waiting:4 u:waiting:4 v:waiting:4 w:waiting:4 x:waiting:4 "
	const idle, newChange, proceed = "(no change is pending)", "(another change arrives)", ""
	type step struct {
		second        int
		listing, want string // want is part of the reason to wait
	}
	to := func(revisions ...uint64) rollingChange { return rollingChange{revisions: revisions, changed: []int{0}} }
	back := rollingChange{revisions: []uint64{5}, changed: []int{0}, isReturn: true}
	for _, test := range []struct {
		name   string
		change rollingChange
		steps  []step
	}{
		{"alone", to(5), []step{{0, m, proceed}}},
		{"first", to(5), []step{{0, m + five, proceed}}},
		{"second", to(5), []step{
			{0, "a:running:4" + m, "a goes first"}, {1, "a:waiting:4" + m, "a goes first"},
			{2, "a:starting:5" + m, "a goes first"}, {3, "a:running:5" + m, proceed}}},
		{"one goes first in a large group", to(5), []step{{0, "a:starting:5 z:waiting:4" + m + five, "a goes first"}}},
		{"two of eight share a batch", to(5), []step{{0, "a:running:5 b:starting:5" + m + five, proceed}}},
		{"but not two of seven", to(5), []step{{0, "a:running:5 b:starting:5 c:running:5 d:running:5 y:waiting:4 z:waiting:4" + m, "b goes first"}}},
		{"a failure stops the rest", to(5), []step{{0, "a:failed:4/5" + m, "a has failed"}, {3600, "a:failed:4/5" + m, "a has failed"}}},
		{"also in the same batch", to(5), []step{{0, "a:running:5 b:failed:4/5" + m + five, "b has failed"}}},
		{"also by a new instance", to(5), []step{{0, m + "z:failed:0/5", "z has failed"}}},
		{"an earlier failure does not", to(5), []step{{0, m + "z:failed:3/4", proceed}}},
		{"every changed layer", rollingChange{revisions: []uint64{5, 7}, changed: []int{0, 1}}, []step{
			{0, "a:running:5" + m + "| a:running:6" + m, "a goes first"},
			{1, "a:running:5" + m + "| a:starting:7" + m, "a goes first"},
			{2, "a:running:5" + m + "| a:running:7" + m, proceed}}},
		{"a deleted layer", to(0), []step{
			{0, "a:running:4" + m, "a goes first"}, {1, "a:failed:4" + m, "a has failed"}, {2, "a:running:0" + m, proceed}}},
		{"a rollback that has not arrived", to(5), []step{{0, "a:running:6" + m, "newer change"}}},
		{"an override that has not arrived", to(5, 2), []step{{0, "a:running:5" + m + "| a:running:6 m:waiting:2", "newer change"}}},
		{"another principal", to(5), []step{{0, "a@eve:failed:4/5 m@eve:failed:4/9 b@eve:waiting:4" + m, proceed}}},
		{"not listed", to(5), []step{{0, "m@eve:waiting:4", "own report"}, {1, m, proceed}, {2, "", "own report"}}},
		{"a job or a stopping instance", to(5), []step{{0, "a:next-start:4/5" + m, proceed}}},

		{"vanishes during its turn", to(5), []step{
			{0, "a:starting:5" + m, "a goes first"}, {1, m, "a disappeared"}, {3600, m, "a disappeared"},
			{3601, "a:running:5" + m, proceed}}},
		{"vanishes before its start is seen", to(5), []step{
			{0, "a:starting:5 b:waiting:4" + m, "a goes first"}, {1, "a:running:5" + m, "b disappeared"}, {99, "a:running:5" + m, "b disappeared"}}},
		{"is replaced", to(5), []step{
			{0, "a:starting:5 y:running:5" + m, "a goes first"}, {1, "y:running:5" + m, "a disappeared"},
			{2, "y:running:5 z:starting:5" + m, "a disappeared"}, {3, "y:running:5 z:running:5" + m, proceed}}},
		{"is forgotten at the next change", to(5), []step{
			{0, "a:waiting:4" + m, "a goes first"}, {1, m, "a disappeared"}, {98, "", newChange}, {99, m, proceed}}},
		{"vanishes after its turn", to(5), []step{{0, "a:running:5" + m, proceed}, {1, m, proceed}}},
		{"vanishes before its turn", to(5), []step{
			{0, "a:starting:5 b:waiting:4" + m, "a goes first"}, {1, "a:starting:5" + m, "a goes first"},
			{2, "a:running:5" + m, "b is missing"}, {30, "a:running:5" + m, "b is missing"}, {31, "a:running:5" + m, proceed}}},
		{"vanishes before the change", to(5), []step{
			{0, "a:running:4" + m, idle}, {5, "", newChange}, {10, m, "a is missing"}, {39, m, "a is missing"}, {40, m, proceed}}},
		{"a missing member admits no batch", to(5), []step{
			{0, "a:running:4 b:running:4 z:running:4" + m + five, idle}, {0, "", newChange},
			{1, "b:waiting:4 z:waiting:4" + m + five, "a is missing"}, {31, "b:waiting:4 z:waiting:4" + m + five, "b goes first"}}},
		{"an outage makes nobody expire", to(5), []step{{0, "a:running:4" + m, idle}, {5, "", newChange}, {3600, m, "a is missing"}}},
		{"an unread node", to(5), []step{{0, m + "!node2", "node2"}, {29, m + "!node2", "node2"}, {30, m + "!node2", proceed}}},
		{"a node that was down before", to(5), []step{{0, m + "!node2", idle}, {40, m + "!node2", proceed}, {41, m + "!node2 !node3", "node3"}}},

		{"a failing instance does not block", to(5), []step{{0, "a:failed+:0/5" + m, proceed}}},
		{"nor admit", to(5), []step{{0, "a:running+:5 b:starting:5" + m + five, "b goes first"}}},
		{"its mark ends with the change", to(5), []step{{0, "a:running+:4" + m, "a goes first"}}},
		{"an unaffected instance admits no batch", to(5), []step{
			{0, "a:running:4 b:running:4" + m + five, idle}, {0, "", newChange},
			{1, "a:running=:5 b:starting:5" + m + five, "b goes first"}, {2, "a:running=:5 b:running:5" + m + five, proceed}}},
		{"but an affected one does", to(5), []step{
			{0, "a:running:4 b:running:4" + m + five, idle}, {0, "", newChange}, {1, "a:running:5 b:starting:5" + m + five, proceed}}},
		{"a return keeps the batches", back, []step{{0, "a:starting:5" + m, "a goes first"}, {1, "a:failed:4/5" + m, proceed}}},
		{"a return outlasts a loss", back, []step{{0, "a:starting:5" + m, "a goes first"}, {1, m, "a is missing"}, {31, m, proceed}}},
		{"a second change waits for a restart", to(6), []step{{0, m + "z:starting:5", "z is still starting"}, {1, m + "z:waiting:5", proceed}}},
	} {
		g, start := instanceGroup{self: "group-m", members: map[string]*groupInstance{}}, time.Unix(1e9, 0)
		for _, s := range test.steps {
			if s.want == newChange {
				g.beginChange()
				continue
			}
			now := start.Add(time.Duration(s.second) * time.Second)
			if g.observe(parseListing(s.listing), now); s.want == idle {
				continue
			}
			if got := g.reasonToWait(test.change, now); !strings.Contains(got, s.want) || (got == "") != (s.want == "") {
				t.Errorf("%s, at %d s: got %q, want %q", test.name, s.second, got, s.want)
			}
		}
	}
}

// TestRollingMembers checks who belongs to a group, and for how long.
func TestRollingMembers(t *testing.T) {
	t.Parallel()
	newID := func(command, host string, refs ...reference) string {
		return newLayerWatcher(nil, refs, command, host, nil).id
	}
	shop, common := reference{ns: "shop"}, reference{ns: "common"}
	self, twin := newID("api", "srv1", shop), newID("api", "srv2", shop)
	listing := groupListing{principal: "app", programs: make([][]runningProgram, 1)}
	for id, actor := range map[string]string{
		self: "app", twin: "app", newID("api", "srv3", shop): "srv3", "k3f9": "app",
		newID("worker", "srv1", shop): "app", newID("api", "srv1", common, shop): "other",
	} {
		listing.programs[0] = append(listing.programs[0], runningProgram{programReport{ID: id}, actor})
	}
	g, now := instanceGroup{self: self, members: map[string]*groupInstance{}}, time.Now()
	if others := g.observe(listing, now); !slices.Equal(others, []string{"srv3"}) || g.size() != 2 || g.members[twin] == nil {
		t.Errorf("got members %q and other principals %q, want two members and srv3", slices.Collect(maps.Keys(g.members)), others)
	}
	for _, step := range [][2]int{{0, 2}, {59, 2}, {60, 0}} {
		seconds, want := step[0], step[1]
		if g.observe(groupListing{}, now.Add(time.Duration(seconds)*time.Second)); len(g.members) != want {
			t.Errorf("%d s after they vanished: got %d members, want %d", seconds, len(g.members), want)
		}
	}
}

// TestRollingFleet lets random fleets decide in a random order, on listings that lose reports.
func TestRollingFleet(t *testing.T) {
	t.Parallel()
	random := seededRand(t)
	change := rollingChange{revisions: []uint64{5}, changed: []int{0}}
	for range rounds(20, 500) {
		size, isBad, now := 1+random.IntN(16), random.IntN(2) == 0, time.Unix(1e9, 0)
		states, groups := make([]string, size), make([]instanceGroup, size)
		list := func(hidden int) groupListing {
			var words []string
			for i, state := range states {
				if i != hidden {
					words = append(words, fmt.Sprintf("%02d:%s", i, cmp.Or(state, "waiting:4")))
				}
			}
			return parseListing(strings.Join(words, " "))
		}
		count := func(state string) int {
			return len(slices.DeleteFunc(slices.Clone(states), func(s string) bool { return s != state }))
		}
		for i := range groups {
			groups[i] = instanceGroup{self: fmt.Sprintf("group-%02d", i), members: map[string]*groupInstance{}}
			groups[i].observe(list(-1), now)
			groups[i].beginChange()
		}
		for round := 0; round < 20 || !isBad && count("running:5") < size; round++ {
			now = now.Add(time.Second)
			for _, i := range random.Perm(size) {
				switch {
				case states[i] == "":
					groups[i].observe(list(random.IntN(4*size)), now)
					if groups[i].reasonToWait(change, now) == "" {
						states[i] = "starting:5"
					}
				case states[i] != "starting:5" || random.IntN(3) > 0:
				case isBad:
					states[i] = "failed:4/5"
				default:
					states[i] = "running:5"
				}
				if count("starting:5") > max(size/4, 1) || count("running:5") == 0 && count("") < size-1 || round > 1000 {
					t.Fatalf("round %d: got states %q, want one instance first and then a quarter at a time", round, states)
				}
			}
		}
	}
}

// TestRunRolling runs two instances through a bad change, its rollback, and a repair.
func TestRunRolling(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "rolling-pair"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, n)
	s.mustFail(2, "-splay", "run", "-rolling", "-splay", "0s", ns, "--", "true")
	s.mustFail(2, "-once is for a job", "run", "-rolling", "-once", ns, "--", "true")
	var pair []*service
	for range 2 {
		pair = append(pair, s.startService("-rolling", "-healthy", "0s", "-probe", levelProbe, ns, "--", "sh", "-c", noteScript))
	}
	waitForPair := func(want string) []runningProgram {
		t.Helper()
		var programs []runningProgram
		eventually(t, waitTimeout, func() error {
			programs = n.listPrograms(t, ns)
			slices.SortFunc(programs, func(a, b runningProgram) int { return cmp.Compare(a.ID, b.ID) })
			if len(programs) != 2 || !strings.Contains(programs[0].describeState()+", "+programs[1].describeState()+".", want) {
				return fmt.Errorf("got %+v, want %s", programs, want)
			}
			return nil
		})
		return programs
	}
	good := waitForPair("running, running.")[0].Revision

	n.put(t, ns, "LEVEL", "sick")
	if queued := waitForPair("has failed.")[1]; queued.State != stateWaiting || queued.Seen != good || queued.Until != nil {
		t.Errorf("got %+v, want it waiting, with seen at %d", queued, good)
	}
	s.mustRun("set", ns, "LEVEL=1", "-wait", "2m")
	slices.SortFunc(pair, func(a, b *service) int { return len(b.readNotes()) - len(a.readNotes()) })
	pair[0].checkNotes("1", "sick", "1")
	pair[1].checkNotes("1")
	pair[1].waitForStderr("(LEVEL) to a group of 2")

	// The first instance breaks for another reason. It takes the change, and the second need not wait.
	writeFile(t, pair[0].cmd.Dir+"/broken", "")
	n.put(t, ns, "LEVEL", "2")
	waitForPair("failed: " + reasonWasFailing + "; -probe failed: exit status 1, running.")
	pair[0].checkNotes("1", "sick", "1", "2")
	pair[1].checkNotes("1", "2")
}

// TestRunRollingNeedsList checks that an instance takes no change while it cannot list its group,
// not even one that arrives while it is restarting for another.
func TestRunRollingNeedsList(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "rolling-unlisted"
	n.put(t, ns, "LEVEL", "1")
	var isBroken atomic.Bool
	proxy := newNodeProxy(t, n)
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case isBroken.Load() && strings.HasSuffix(r.URL.Path, "/programs"):
			http.NotFound(w, r)
		case strings.HasSuffix(r.URL.Path, "/programs"): // another principal runs the application too
			other := runningProgram{programReport{ID: groupPrefix("sh", references{{ns: ns}}) + "0", State: stateFailed, Seen: 1 << 40}, "srv2"}
			resp, err := doWith(redirectingClient, "GET", n.url+r.URL.Path, adminKey, "")
			if item, _ := json.Marshal(other); err == nil {
				w.Header().Set("Confman-Node", n.id)
				fmt.Fprint(w, strings.Replace(string(resp.body), `"items":[{`, `"items":[`+string(item)+",{", 1))
			}
		default:
			proxy.ServeHTTP(w, r)
		}
	})
	const child = `trap 'echo exiting >>notes; until [ -e exit ]; do sleep 0.1; done; exit' TERM; echo "$LEVEL" >>notes; sleep 600 & wait`
	svc := newShell(t, adminKey, &node{url: url}).startService("-rolling", "-healthy", "0s", "-kill", "1h", ns, "--", "sh", "-c", child)
	svc.waitForNote("1")
	n.put(t, ns, "LEVEL", "2")
	svc.waitForNote("exiting")
	svc.waitForStderr("API key of srv2 form a separate group")

	isBroken.Store(true)
	n.put(t, ns, "LEVEL", "3")
	svc.waitForStderr("cannot list the instances")
	writeFile(t, svc.cmd.Dir+"/exit", "")
	newShell(t, adminKey, n).waitForPrograms(ns, "waiting: cannot list the instances")
	svc.checkNotes("1", "exiting", "2")
	isBroken.Store(false)
	svc.waitForNote("3")
}

// TestNewInstanceIsNotFailing checks that an instance that is not up yet postpones a change. As one
// that is failing, it would skip the queue.
func TestNewInstanceIsNotFailing(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		probe, want string
		hasVerdict  bool
	}{
		{probe: "false", want: "postponed"},
		{probe: "true", want: "healthy"},
		{probe: "false", want: "failing", hasVerdict: true},
	} {
		s := &supervisor{runOptions: runOptions{rolling: true, probe: &healthProbe{target: test.probe}}}
		s.current, s.onProbation = layers{{}}, !test.hasVerdict
		got := "failing"
		if !s.probeBeforeChange() && s.isUpdatePending() {
			got = "postponed"
		} else if s.wasHealthy {
			got = "healthy"
		}
		if got != test.want {
			t.Errorf("%+v: got %s", test, got)
		}
	}
}

// TestReportsAfterReplacement checks that the revisions of a server that has been replaced neither
// stall a rollout nor count as a success.
func TestReportsAfterReplacement(t *testing.T) {
	t.Parallel()
	old, latest := layers{{ETag: `"90"`}}, layers{{ETag: `"5"`}}
	for name, prepare := range map[string]func(*supervisor){
		"queued":  func(s *supervisor) { s.rolling, s.queued = true, true },
		"crashed": func(s *supervisor) { s.failures = []string{"exit status 1"} },
		"failed its probe": func(s *supervisor) {
			s.probe, s.passed, s.current, s.unhealthy = &healthProbe{}, old, latest, errors.New("sick")
		},
	} {
		s := &supervisor{settingsState: settingsState{current: old, latest: latest}}
		prepare(s)
		report := s.newReports()[0]
		if r := newRollout([]runningProgram{{programReport: report}}, nil, 5); !r.isUnsuccessful() || max(report.Seen, report.Revision) > 5 {
			t.Errorf("%s: got %+v, which is not behind revision 5", name, report)
		}
	}
}

// TestPendingChange checks which layers count as changed, and which changes as a return.
func TestPendingChange(t *testing.T) {
	t.Parallel()
	at := func(revision int, level string) layers {
		return layers{{ETag: `"1"`}, {ETag: fmt.Sprintf(`"%d"`, revision), Values: map[string]string{"LEVEL": level}}}
	}
	s := &supervisor{}
	for revision, level := range []string{"oldest", "good", "current", "current"} {
		s.current = at(revision+2, level)
		s.passProbation()
	}
	for level, want := range map[string]bool{"good": true, "oldest": false, "new": false} {
		s.latest = at(9, level)
		if c := s.pendingChange(); c.isReturn != want || fmt.Sprint(c.revisions, c.changed) != "[1 9] [1]" {
			t.Errorf("LEVEL=%s: got %+v, want the second layer changed, and isReturn %v", level, c, want)
		}
	}
}
