package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// listPrograms returns what a node lists as the programs that run with a namespace.
func (n *node) listPrograms(tb testing.TB, ns string) (found []runningProgram) {
	tb.Helper()
	a := n.request(tb, "GET", "/api/v1/namespaces/"+ns+"/programs", "")
	var page struct{ Items []runningProgram }
	if err := json.Unmarshal(a.body, &page); err != nil || a.status != http.StatusOK {
		tb.Fatalf("programs of %s: %v (%v)", ns, a, err)
	}
	return page.Items
}

// TestPrograms: what a program says at one node, all nodes list. Nobody speaks for the program of somebody else, and what is no report is refused.
func TestPrograms(t *testing.T) {
	t.Parallel()
	c, ns := sharedCluster(t), "programs"
	n := c.nodes[0]
	n.put(t, ns, "k", "u") // so that revision 1 is an older one
	n.put(t, ns, "k", "v")
	revision := n.lastEvent(t, ns).Revision
	say := func(n *node, key, report string, headers ...string) *httpResponse {
		return mustDo(t, "GET", n.url+"/api/v1/config/"+ns+"?map&wait=1ms", key, "", append(headers, "Confman-Running", report)...)
	}

	// Nodes forget a program that says nothing for a while, and leave out what another one does not tell them at once.
	awaits := func(n *node, report func(), ok func(found []runningProgram) bool) (found []runningProgram) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			report()
			if found = n.listPrograms(t, ns); !ok(found) {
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
	n.request(t, "GET", "/api/v1/config/"+ns+"?wait=1ms", "") // an older client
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
		"":                                       "unexpected end",
		"running":                                "invalid JSON",
		`{"id":"one"}`:                           "state must be one of",
		`{"id":"a b"}`:                           "id must be",
		`{"id":1}`:                               "wrong type",
		`{"id":"a","state":"gone"}`:              "state must be one of running",
		`{"id":"a","state":"running","name":""}`: "name must be",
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

// TestProgramsExpire: a program stays in the list while it waits, however long, and for 15 s after its last question. One API key's owner cannot fill a node.
func TestProgramsExpire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		w.apply(setCommand("app", "k", "v"))
		s := newReadOnlyServer(w)
		s.cfg.Limits.MaxStreamsPerKey = 2
		now := time.Now()
		s.node.readIndex.freshAsOf.Store(&now)
		report := func(id string) string {
			return fmt.Sprintf(`{"id":%q,"revision":1,"state":"running","name":"api@srv3"}`, id)
		}
		wait := func(id, d string) *fakeClient {
			return startRequest(s, keyPath("app", "k")+"?stale&wait="+d, "If-None-Match", `"1"`, "Confman-Running", report(id))
		}

		long := wait("long", "5m")
		short := wait("short", "1s")
		<-short.done
		<-wait("third", "1s").done
		for _, step := range []struct {
			after time.Duration
			want  int
		}{{13 * time.Second, 2}, {time.Second, 1}, {4 * time.Minute, 1}} {
			time.Sleep(step.after)
			if found := s.node.programs.list("app"); len(found) != step.want {
				t.Errorf("after %v more: %d programs, want %d: %+v", step.after, len(found), step.want, found)
			}
		}
		long.stop()
		<-long.done
		if found := s.node.programs.list("app"); len(found) != 0 {
			t.Errorf("the last one has gone, and there is %+v", found)
		}

		// Their places are free again.
		<-wait("fourth", "1s").done
		if found := s.node.programs.list("app"); len(found) != 1 || found[0].ID != "fourth" {
			t.Errorf("a later program is not noted: %+v", found)
		}
	})
}

// TestProgramsBounded checks that the longest reports of one API key leave the node's list well
// below the 16 MiB that a peer reads, and affect no other API key.
func TestProgramsBounded(t *testing.T) {
	t.Parallel()
	var p programRegistry
	most := defaultConfig().Limits.MaxStreamsPerKey
	long := programReport{State: stateFailed, Name: strings.Repeat(`"`, 200), Reason: strings.Repeat(`"`, 1000)}
	var leaves []func(bool)
	for i := range most {
		id := fmt.Sprintf("%064d", i)
		// A report may also grow after it was admitted.
		leaves = append(leaves, p.register("app", "greedy", programReport{ID: id, Name: "a"}, most))
		long.ID = id
		leaves = append(leaves, p.register("app", "greedy", long, most))
	}
	all := p.list("app")
	if b, err := json.Marshal(all); err != nil || len(b) > 4<<20 || len(all) != most {
		t.Errorf("%d programs take %d bytes (%v), want %d in at most 4 MiB", len(all), len(b), err, most)
	}

	isKeptWhole := func(ns, actor string) bool {
		p.register(ns, actor, long, most)
		return p.list(ns)[0].Reason == long.Reason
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

// waitForPrograms waits until confman programs prints what fits. Some states take 10 s, so it leaves the processor to other tests meanwhile.
func (s *shell) waitForPrograms(ns, want string) {
	s.tb.Helper()
	eventually(s.tb, waitTimeout, func() error {
		if _, out, log := s.run("", "programs", ns); !regexp.MustCompile(want).MatchString(out) {
			time.Sleep(250 * time.Millisecond)
			return fmt.Errorf("confman programs prints %q and %q, want %s", out, log, want)
		}
		return nil
	})
}

// TestRunReportsState: confman run tells how its program stands, and confman programs lists it.
func TestRunReportsState(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n, ns := c.nodes[0], "programs-run"
	s := newShell(t, adminKey, c.nodes...)
	s.mustFail(1, "there is no namespace programs-run", "programs", ns)
	n.put(t, ns, "LEVEL", "1")
	first := n.lastEvent(t, ns).Revision
	v := s.startService(ns, "--", "sh", "-c", noteScript)
	const state = "(?:starting|running)" // a slow machine may miss the ten seconds of "starting"
	s.waitForPrograms(ns, fmt.Sprintf(`(?m)^sh@\S+ +%s@%d +%s +\d+ s ago +ops@test$`, ns, first, state))

	n.put(t, ns, "LEVEL", "bad")
	s.waitForPrograms(ns, fmt.Sprintf(`%s@%d +failed: exit status 3 `, ns, first))
	n.put(t, ns, "LEVEL", "2")
	n.put(t, ns, "AGE_RECIPIENTS", "") // which no program gets
	s.waitForPrograms(ns, fmt.Sprintf(`%s@%d +running `, ns, n.lastEvent(t, ns).Revision))
	v.stop(7)
}

// TestRolloutClassification: a program that is gone since a change has not taken it, unless another one of its kind has come.
func TestRolloutClassification(t *testing.T) {
	t.Parallel()
	program := func(id, name, state string, seen uint64) runningProgram {
		return runningProgram{programReport: programReport{ID: id, Name: name, State: state, Seen: seen}}
	}
	before := []runningProgram{program("a", "api@srv3", stateRunning, 1), program("b", "api@srv4", stateRunning, 1), program("c", "bash@ana-mac", stateNextStart, 1)}
	now := []runningProgram{program("d", "api@srv5", stateRunning, 2), program("e", "web@srv4", stateRunning, 2)}
	if said := newRollout(now, before, 2).failure(); said != "2 of 3 programs up to date; gone: api@srv4" {
		t.Errorf("one is gone, and another one has moved: %q", said)
	}
	now = append(now, program("b", "api@srv4", stateFailed, 1))
	if found := newRollout(now, before, 2); found.gone != nil || found.failed != nil || found.failure() != "2 of 3 programs up to date; pending: api@srv4" {
		t.Errorf("a program that has failed with an earlier change has not heard of this one yet: %+v", found)
	}
	now[2].Revision, now[2].Seen = 2, 3
	if found := newRollout(now, before, 2); len(found.running) != 3 || found.failure() != "" {
		t.Errorf("a program that has failed with a later change runs with this one: %+v", found)
	}
}

// TestWaitDuringSplay: what the rest waits for is no failure, and neither is a namespace with which no program runs.
func TestWaitDuringSplay(t *testing.T) {
	t.Parallel()
	c, ns := sharedSingle(t), "wait-turn"
	s := newShell(t, adminKey, c.nodes...)
	n := c.nodes[0]
	n.put(t, ns, "LEVEL", "1")
	if out := s.mustRun("set", ns, "LEVEL=2", "-wait", "1m"); !strings.Contains(out, "no programs are running with "+ns) {
		t.Errorf("without a program: %q", out)
	}

	until := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	report := fmt.Sprintf(`{"id":"a","revision":1,"seen":1000000,"state":"waiting","name":"api@srv3","until":%q}`, until)
	there := newRawConn(t, n)
	there.send("GET", keyPath(ns, "awaited")+"?wait=5m", "", "Confman-Running", report)
	s.waitForPrograms(ns, "api@srv3 .* waiting until")
	if out := s.mustRun("set", ns, "LEVEL=3", "-wait", "1m"); !strings.Contains(out, "0 of 1 programs up to date; api@srv3 is waiting until ") {
		t.Errorf("a program waits for its turn: %q", out)
	}

	say := func(report string) {
		n.request(t, "GET", "/api/v1/config/"+ns+"?wait=1ms", "", "Confman-Running", report)
	}
	say(`{"id":"a","revision":1,"state":"running","name":"api@srv3"}`)
	s.mustFailAfterPreview(t, 1, "0 of 1 programs up to date; pending: api@srv3", "set", ns, "LEVEL=4", "-wait", "1s")
	say(`{"id":"a","revision":1,"seen":1000000,"state":"failed","reason":"exit status 3","name":"api@srv3"}`)
	s.mustFailAfterPreview(t, 1, "api@srv3 failed: exit status 3; failed programs keep", "set", ns, "LEVEL=5", "-wait", "1m")
	if _, said := s.runInTerminal(nil, "set", ns, "LEVEL=6"); !strings.Contains(said, "restarts: api@srv3") {
		t.Errorf("on a terminal: %q", said)
	}

	s.mustFail(2, "such as 1m", "set", ns, "LEVEL=4", "-wait", "soon")
	s.mustFail(2, "name the keys to delete", "rm", ns, "-wait", "1m")
}

// TestWaitUnreadNode checks that -wait fails, and names the node, while a node's programs are
// unknown. The change itself is applied.
func TestWaitUnreadNode(t *testing.T) {
	t.Parallel()
	c, ns := startCluster(t, 3), "wait-unread"
	leader := c.leader()
	leader.put(t, ns, "LEVEL", "1")
	down := c.nodes[0]
	if down == leader {
		down = c.nodes[1]
	}
	down.stop()

	s := newShell(t, adminKey, leader)
	s.mustFailAfterPreview(t, 1, down.id, "set", ns, "LEVEL=2", "-wait", "1s")
	if got := s.mustRun("get", ns, "LEVEL"); got != "2" {
		t.Errorf("LEVEL = %q, want 2", got)
	}
	if code, _, log := s.run("", "programs", ns); code != 0 || !strings.Contains(log, down.id) {
		t.Errorf("programs: exit status %d, %q; want 0 and a warning about %s", code, log, down.id)
	}

	down.start()
	s.mustRun("set", ns, "LEVEL=3", "-wait", "5m")
}

// TestDurationFlags checks that every duration flag accepts the units that -revert accepts.
func TestDurationFlags(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"1d": day, "1d12h": 36 * time.Hour, "2 Weeks": 14 * day, "5min": 5 * time.Minute,
		"500ms": 500 * time.Millisecond, "1.5s": 1500 * time.Millisecond,
		"soon": 0, "1": 0, "": 0, "-1d": 0, "999999999d": 0, // invalid
	} {
		set, _ := findCommand("set").instantiate()
		_, act := findCommand("run").instantiate()
		run := act.(*runCmd)
		for _, f := range []struct {
			c    *cli
			name string
			got  *time.Duration
		}{{set, "wait", &set.wait}, {run.cli, "splay", &run.options.splay}, {run.cli, "kill", &run.options.killTimeout}} {
			err := f.c.flags.Set(f.name, text)
			if (err != nil) != (want == 0) || err == nil && *f.got != want {
				t.Errorf("-%s %q = %v, %v; want %v", f.name, text, *f.got, err, want)
			}
		}
	}
}

// A roundTripFunc answers requests within this process.
type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// TestWaitSurvivesNodeRestart: -wait waits for a node that does not have the change yet, and asks on while none answers. A node that starts again does not know its programs
// at once, and they are not gone.
func TestWaitSurvivesNodeRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTestStore(t, t.TempDir())
		s, c, back := newReadOnlyServer(w), new(cli), time.Now()
		c.wait, c.urls, c.key = time.Minute, []string{"http://node1"}, adminKey
		c.http = &http.Client{Transport: roundTripFunc(func(r *http.Request) (*http.Response, error) {
			if time.Now().Before(back) {
				return nil, syscall.ECONNREFUSED
			}
			rec, asked := httptest.NewRecorder(), newAdminRequest(r.Context(), r.URL.RequestURI())
			asked.Header = r.Header
			s.ServeHTTP(rec, asked)
			resp := rec.Result()
			resp.Request = r
			return resp, nil
		})}

		time.AfterFunc(3*time.Second, func() { w.apply(setCommand("new", "A", "1")) })
		if found, err := c.waitForRollout(t.Context(), "new", 1, nil); err != nil || found.failure() != "" {
			t.Errorf("the node gets a new namespace later: %+v, %v", found, err)
		}

		p := runningProgram{programReport{ID: "a", Name: "api@srv3", State: stateRunning, Revision: 1, Seen: 1}, "ops@test"}
		before := []runningProgram{p}
		w.apply(setCommand("new", "A", "2"))
		back = time.Now().Add(10 * time.Second)
		time.AfterFunc(12*time.Second, func() {
			p.Revision, p.Seen = 2, 2
			s.node.programs.register("new", p.Actor, p.programReport, 1)
		})
		if found, err := c.waitForRollout(t.Context(), "new", 2, before); err != nil || found.failure() != "" || len(found.running) != 1 {
			t.Errorf("the node starts again: %+v, %v", found, err)
		}

		back = time.Now().Add(time.Hour)
		if found, err := c.waitForRollout(t.Context(), "new", 2, before); !errors.Is(err, errUnreachable) {
			t.Errorf("the node stays away: %+v, %v", found, err)
		}
	})
}
