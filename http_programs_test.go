package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// programsOf returns what a node lists as the programs that run with a namespace.
func (n *node) programsOf(tb testing.TB, ns string) (found []runningProgram) {
	tb.Helper()
	a := n.ask(tb, "GET", "/api/v1/namespaces/"+ns+"/programs", "")
	var page struct{ Items []runningProgram }
	if err := json.Unmarshal(a.body, &page); err != nil || a.status != http.StatusOK {
		tb.Fatalf("programs of %s: %v (%v)", ns, a, err)
	}
	return page.Items
}

// TestPrograms: what a program says at one node, all nodes list. Nobody speaks for the program of somebody else, and what is no report is refused.
func TestPrograms(t *testing.T) {
	t.Parallel()
	c, ns := common(t), "programs"
	n := c.nodes[0]
	n.put(t, ns, "k", "u") // so that revision 1 is an older one
	n.put(t, ns, "k", "v")
	revision := n.newest(t, ns).Revision
	say := func(n *node, key, report string, headers ...string) *answer {
		return answered(t, "GET", n.url+"/api/v1/config/"+ns+"?map&wait=1ms", key, "", append(headers, "Confman-Running", report)...)
	}

	// Nodes forget a program that says nothing for a while, and leave out what another one does not tell them at once.
	awaits := func(n *node, report func(), ok func(found []runningProgram) bool) (found []runningProgram) {
		t.Helper()
		until(t, patience, func() error {
			report()
			if found = n.programsOf(t, ns); !ok(found) {
				return fmt.Errorf("%s lists %+v", n.id, found)
			}
			return nil
		})
		return found
	}

	tag := fmt.Sprintf(`"%d"`, revision)
	fails := func() {
		say(n, readerKey, `{"id":"one","revision":1,"state":"failed","name":"sh@b\u00fcro","reason":"exit status 3","later":"unknown"}`, "If-None-Match", tag)
	}
	both := func() {
		say(n, adminKey, fmt.Sprintf(`{"id":"one","revision":%d,"state":"running","name":"api@srv3"}`, revision))
		fails()
	}
	n.ask(t, "GET", "/api/v1/config/"+ns+"?wait=1ms", "") // an older client
	for _, n := range c.nodes {
		found := awaits(n, both, func(found []runningProgram) bool { return len(found) == 2 })
		failed, runs := found[0], found[1] // the oldest revision comes first
		if runs.Name != "api@srv3" || runs.State != "running" || runs.Revision != revision || runs.Seen != revision || runs.Actor != "ops@test" {
			t.Errorf("%s lists %+v", n.id, runs)
		}
		if failed.Name != "sh@büro" || failed.Reason != "exit status 3" || failed.Seen != revision || failed.Actor == runs.Actor {
			t.Errorf("%s lists %+v", n.id, failed)
		}
	}

	// A program that goes to another node is there once, as it says last.
	moves := func() {
		say(c.nodes[1], adminKey, fmt.Sprintf(`{"id":"one","revision":%d,"state":"next-start","name":"api@srv3"}`, revision))
		fails()
	}
	for _, n := range c.nodes {
		awaits(n, moves, func(found []runningProgram) bool { return len(found) == 2 && found[1].State == "next-start" })
	}

	for report, why := range map[string]string{
		"":                                       "ends early",
		"running":                                "not JSON",
		`{"id":"one"}`:                           "state must be one of",
		`{"id":"a b"}`:                           "id must be",
		`{"id":1}`:                               "wrong kind of value",
		`{"id":"a","state":"gone"}`:              "state must be one of running",
		`{"id":"a","state":"running","name":""}`: "name must have",
		`{"id":"a","state":"running","name":"a","until":"9999-12-31T23:59:59-01:00"}`: "years 0 to 9999",
		`{"id":"a","state":"running","name":"a","since":"0000-01-01T00:00:00+01:00"}`: "years 0 to 9999",
		`{"id":"a","state":"running","name":"a\u001b[2J"}`:                            "control characters",
		`{"id":"a","state":"running","name":"b` + "\u00fc" + `ro"}`:                   "in ASCII",
		`{"id":"a","state":"running","name":"` + strings.Repeat("a", 4096) + `"}`:     "at most 4096 bytes",
	} {
		if a := say(n, adminKey, report); a.status != http.StatusBadRequest || !strings.Contains(string(a.body), why) {
			t.Errorf("the report %.60q: %v; want a 400 with %q", report, a, why)
		}
	}
}

// TestProgramsGone: a program stays in the list while it waits, however long, and for 15 s after its last question. One API key's owner cannot fill a node.
func TestProgramsGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWriter(t, t.TempDir())
		w.apply(set("app", "k", "v"))
		s := newReader(w)
		s.cfg.Limits.MaxStreamsPerKey = 2
		now := time.Now()
		s.node.fresh.since.Store(&now)
		report := func(id string) string {
			return fmt.Sprintf(`{"id":%q,"revision":1,"state":"running","name":"api@srv3"}`, id)
		}
		wait := func(id, d string) *listener {
			return newListener(s, keyPath("app", "k")+"?stale&wait="+d, "If-None-Match", `"1"`, "Confman-Running", report(id))
		}

		long := wait("long", "5m")
		short := wait("short", "1s")
		<-short.ended
		<-wait("third", "1s").ended
		for _, step := range []struct {
			after time.Duration
			want  int
		}{{13 * time.Second, 2}, {time.Second, 1}, {4 * time.Minute, 1}} {
			time.Sleep(step.after)
			if found := s.node.programs.with("app"); len(found) != step.want {
				t.Errorf("after %v more: %d programs, want %d: %+v", step.after, len(found), step.want, found)
			}
		}
		long.stop()
		<-long.ended
		if found := s.node.programs.with("app"); len(found) != 0 {
			t.Errorf("the last one has gone, and there is %+v", found)
		}

		// Their places are free again.
		<-wait("fourth", "1s").ended
		if found := s.node.programs.with("app"); len(found) != 1 || found[0].ID != "fourth" {
			t.Errorf("a later program is not noted: %+v", found)
		}
	})
}

// TestProgramsBounded checks that the longest reports of one API key leave the node's list well
// below the 16 MiB that a peer reads, and affect no other API key.
func TestProgramsBounded(t *testing.T) {
	t.Parallel()
	var p programs
	most := defaults().Limits.MaxStreamsPerKey
	long := programReport{State: stateFailed, Name: strings.Repeat(`"`, 200), Reason: strings.Repeat(`"`, 1000)}
	var leaves []func(bool)
	for i := range most {
		id := fmt.Sprintf("%064d", i)
		// A report may also grow after it was admitted.
		leaves = append(leaves, p.hear("app", "greedy", programReport{ID: id, Name: "a"}, most))
		long.ID = id
		leaves = append(leaves, p.hear("app", "greedy", long, most))
	}
	all := p.with("app")
	if b, err := json.Marshal(all); err != nil || len(b) > 4<<20 || len(all) != most {
		t.Errorf("%d programs take %d bytes (%v), want %d in at most 4 MiB", len(all), len(b), err, most)
	}

	isKeptWhole := func(ns, actor string) bool {
		p.hear(ns, actor, long, most)
		return p.with(ns)[0].Reason == long.Reason
	}
	if !isKeptWhole("other", "modest") {
		t.Error("the report of another API key was shortened")
	}
	for _, leave := range leaves[2:] {
		leave(true)
	}
	if !isKeptWhole("later", "greedy") {
		t.Error("programs that are gone still count against the budget")
	}
}
