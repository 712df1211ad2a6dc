// Tests of the rollout tally and of rollbacks. See rollout_reports_test.go for status reports and
// -wait.

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A rolloutCase is the state of the programs before and after a change in revision 2.
type rolloutCase struct {
	Name          string
	Before, Items []runningProgram
	UnreadNodes   []string
	Want          rolloutTally
}

// A rolloutTally has the space-separated IDs in each group of a rollout, and its conclusions.
type rolloutTally struct {
	Running, Failed, Gone, Pending, Waiting, Deferred string
	Total                                             int
	IsInProgress, IsHarmful                           bool
}

func loadRolloutCases(t *testing.T) (cases []rolloutCase) {
	t.Helper()
	if err := json.Unmarshal([]byte(text(t, "testdata/rollouts.json")), &cases); err != nil || len(cases) == 0 {
		t.Fatalf("got %d cases: %v", len(cases), err)
	}
	return cases
}

// TestRolloutTally checks the CLI against the fixture that TestConsoleRolloutTally uses too.
func TestRolloutTally(t *testing.T) {
	t.Parallel()
	ids := func(programs []runningProgram) string {
		var all []string
		for _, p := range programs {
			all = append(all, p.ID)
		}
		return strings.Join(all, " ")
	}
	for _, test := range loadRolloutCases(t) {
		r := newRollout(test.Items, test.Before, 2)
		r.unreadNodes = test.UnreadNodes
		got := rolloutTally{ids(r.running), ids(r.failed), ids(r.gone), ids(slices.Concat(r.pending, r.outdated)), ids(r.waiting), ids(r.deferred),
			r.total(), r.isInProgress(time.Now()), r.isHarmful()}
		if got != test.Want {
			t.Errorf("%s: got %+v, want %+v", test.Name, got, test.Want)
		}
	}
}

// parsePrograms builds reports from words such as "a:running:5". The number is the revision, or
// "revision/seen". In "a.web", web stands for the command and the layers.
func parsePrograms(text string) (programs []runningProgram) {
	for word := range strings.FieldsSeq(text) {
		parts := strings.Split(word, ":")
		name, application, _ := strings.Cut(parts[0], ".")
		revision, seen, _ := strings.Cut(parts[2], "/")
		p := runningProgram{programReport{ID: application + "-" + name, Name: "node@" + name, State: parts[1]}, "app"}
		if p.State == "unattended" {
			p.State, p.Reason = stateNextStart, reasonUnattended
		}
		p.Revision, _ = strconv.ParseUint(revision, 10, 64)
		p.Seen, _ = strconv.ParseUint(cmp.Or(seen, revision), 10, 64)
		programs = append(programs, p)
	}
	return programs
}

// TestRolloutFailure checks how a failure of revision 2 is described, and whether -rollback undoes it.
func TestRolloutFailure(t *testing.T) {
	t.Parallel()
	const rolling = ".r0123456789ab"
	group := func(outcome changeOutcome) rolloutList {
		verdict := rolloutVerdict{Actor: "app", Command: "node", IDPrefix: rolling[1:] + "-", Size: 2, State: rolloutInProgress, Outcome: outcome}
		return rolloutList{Known: true, Items: []rolloutVerdict{verdict}}
	}
	silent := func(names ...string) rolloutList {
		list := group(changeInconclusive)
		g := &list.Items[0]
		g.Size, g.Passed = 1, 1
		g.Members = []instanceVerdict{{ID: g.IDPrefix + "a"}}
		g.Silent, g.SilentNames = 1, names
		return list
	}
	both := "a" + rolling + ":running:1 b" + rolling + ":running:1"
	for _, test := range []struct {
		before, after string
		verdicts      rolloutList
		want          string
		rollsBack     bool
	}{
		{before: "a:running:1", after: "a:failed:1/2", want: "^node@a failed$", rollsBack: true},
		{after: "a:failed:1/2", want: "^node@a failed$", rollsBack: true},
		{before: "a:failed:0/1", after: "a:failed:0/2", want: "^already failing before the change: node@a"},
		{before: "a:failed:0/1 b:running:1", after: "a:failed:0/2 b:failed:1/2", want: "node@a, node@b failed", rollsBack: true},
		{before: "a:running:1", after: "a:starting:2", want: "^-wait expired with 0 of 1 .*pending .API key app.: node@a$", rollsBack: true},
		{before: "a:running:1", want: "^0 of 1 .*gone .API key app.: node@a$", rollsBack: true},
		{before: "a:running:1 b:running:1", after: "b:running:2", want: "gone .API key app.: node@a$"},
		{before: "a.web:running:1 b.api:running:1", after: "b.api:running:2", want: "gone .API key app.: node@a$", rollsBack: true},
		{before: "a.web:running:1", after: "b.api:running:2", want: "gone .API key app.: node@a$", rollsBack: true},
		{before: "a:running:1", after: "a:running:3", want: "^$"},
		{before: "a:running:1", after: "a:running:3", verdicts: rolloutList{ReplacedIn: 3}, want: "undone in revision 3"},

		// A command without a mode is pending until it exits, but undoes no change that another instance runs.
		{after: "a:unattended:1/2", want: "^-wait expired with 0 of 1 .*node@a.*-rolling", rollsBack: true},
		{after: "a:unattended:1/2 b:running:2", want: "^-wait expired with 1 of 2 .*node@a"},
		{after: "a:unattended:1/2 b:unattended:2", want: "^-wait expired .*node@a"},
		{after: "a:unattended:1/2", verdicts: group(changePassed), want: "^-wait expired .*node@a"},
		{after: "a:unattended:1/2 b:next-start:1/2", want: "^-wait expired .*node@a", rollsBack: true},
		{after: "a:unattended:1/2 b:running:2 c:failed:1/2", want: "node@c failed", rollsBack: true},
		{before: "a:unattended:1", want: "^$"},
		{before: "a:unattended:1", after: "a:unattended:2", want: "^$"},
		{after: "a:next-start:1/2", want: "^$"},

		// The reports of a group do not count.
		{before: "a" + rolling + ":running:1", after: "b" + rolling + ":failed:1/2", verdicts: group(changePassed), want: "^$"},
		{after: "a" + rolling + ":running:2", verdicts: group(changePending), want: "^-wait expired", rollsBack: true},
		{after: "a" + rolling + ":running:2", verdicts: group(changeFailed), want: "node .* failed", rollsBack: true},
		{verdicts: group(changePartial), want: "fail their probe"},
		{verdicts: group(changeInconclusive), want: "^-wait expired"},
		{before: both, verdicts: silent("node@c"), want: "1 of 2 [^@]*node@c$"},
		{before: both, verdicts: silent(), want: "1 of 2 [^@]*node@b[^@]*$"},
		{after: "a" + rolling + ":running:2", want: "no leader has a verdict", rollsBack: true},
		{before: "a" + rolling + ":running:1", verdicts: rolloutList{Known: true}, want: "gone .API key app.: node@a$", rollsBack: true},
	} {
		r := release{ns: "web", revision: 2, before: parsePrograms(test.before)}.judge(parsePrograms(test.after), nil, test.verdicts)
		if got := r.failure(); !regexp.MustCompile(test.want).MatchString(got) || r.isUnsuccessful() != test.rollsBack {
			t.Errorf("%+v: got %q, and a rollback: %v", test, got, r.isUnsuccessful())
		}
		if isAttributed := attribution([]releaseProgress{r}) != ""; isAttributed != (r.failed != nil) {
			t.Errorf("%+v: got the attribution %q", test, attribution([]releaseProgress{r}))
		}
	}
}

// TestWaitKeepsPassedChange checks that -rollback keeps a change for which only a silent instance was
// awaited, if the leader is new or down at the deadline. A failure still counts.
func TestWaitKeepsPassedChange(t *testing.T) {
	t.Parallel()
	group := func(outcome changeOutcome, good uint64) *rolloutList {
		layers := []layerVerdict{{Namespace: "web", Good: good}}
		return &rolloutList{Known: true, Items: []rolloutVerdict{{Size: 1, Silent: 1, Outcome: outcome, Layers: layers}}}
	}
	for name, test := range map[string]struct {
		first, later *rolloutList
		rollsBack    bool
	}{
		"new leader": {group(changeInconclusive, 2), group(changePending, 2), false},
		"no leader":  {group(changeInconclusive, 2), nil, false},
		"failure":    {group(changeInconclusive, 2), group(changeFailed, 2), true},
		"not passed": {group(changeInconclusive, 1), group(changePending, 1), true},
	} {
		synctest.Test(t, func(t *testing.T) {
			next := test.first
			serve := func(r *http.Request) (*http.Response, error) {
				w := httptest.NewRecorder()
				w.Header().Set("Confman-Node", "node1")
				switch {
				case next == nil:
					w.WriteHeader(http.StatusServiceUnavailable)
				case r.URL.Path == rolloutsPath:
					json.NewEncoder(w).Encode(next)
					next = test.later
				default:
					fmt.Fprint(w, `{"items":[]}`)
				}
				resp := w.Result()
				resp.Request = r
				return resp, nil
			}
			c := &cli{wait: 5 * time.Second, rollback: true}
			c.apiClient = apiClient{urls: []string{"http://a"}, http: &http.Client{Transport: roundTripFunc(serve)}}
			rollouts, err := c.waitForRollouts(t.Context(), []release{{ns: "web", revision: 2}})
			if err != nil || rollouts[0].failure() == "" || c.mustRollBack(rollouts) != test.rollsBack {
				t.Errorf("%s: got %+v (%v), want a failure, and a rollback: %t", name, rollouts, err, test.rollsBack)
			}
		})
	}
}

// TestWaitOutlastsWarmUp checks that -wait does not conclude from a new leader that nothing is running.
func TestWaitOutlastsWarmUp(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ isKnown, want bool }{{false, true}, {true, false}} {
		r := release{ns: "web", revision: 2}.judge(nil, nil, rolloutList{Known: test.isKnown})
		if r.isInProgress(time.Now()) != test.want || r.failure() != "" {
			t.Errorf("%+v: got %+v", test, r)
		}
	}
}

// TestWaitIgnoresStoppedGroup checks that a change does not fail through the exit of a -rolling
// instance that stopped before it, but whose last report has yet to expire.
func TestWaitIgnoresStoppedGroup(t *testing.T) {
	slowTest(t)
	t.Parallel()
	n, ns := sharedNode(t), "stopped-before"
	n.put(t, ns, "LEVEL", "1")
	n.waitForWarmUp(t)
	n.request(t, "GET", "/api/v1/config/"+ns+"?wait=1ms", "",
		"Confman-Running", `{"id":"r0123456789ab-a","state":"running","name":"node@web1"}`)

	newShell(t, adminKey, n).wantExit(0, "", "set "+ns+" LEVEL=2 -wait 2m -rollback")
	if got := n.get(t, ns, "LEVEL").Value; got != "2" {
		t.Errorf("LEVEL = %s, want 2", got)
	}
}

// TestRollbackRestoresPassedValue checks that the second of two bad changes does not restore the first.
func TestRollbackRestoresPassedValue(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "rollback-overlap"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, n)
	svc := s.startService("-healthy", "1h", ns, "--", "sh", "-c", noteScript)
	svc.waitForNote("1")
	n.put(t, ns, "LEVEL", "unproven")
	svc.waitForNote("unproven")
	n.waitForState(t, ns, stateStarting)
	code, _, stderr := s.run("", "set", ns, "LEVEL=bad", "-wait", "2m", "-rollback")
	if got := n.get(t, ns, "LEVEL").Value; code != 1 || got != "1" || !strings.Contains(stderr, "rolled back in") {
		t.Errorf("got status %d, %q and LEVEL=%s; want a rollback to 1", code, stderr, got)
	}
}

// TestRollbackRefusesNewSecret checks that -rollback refuses a change that it could undo only in part.
func TestRollbackRefusesNewSecret(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "rollback-encrypts"
	n.patch(t, ns, `{"DB_USER":"a","DB_PASSWORD":"old"}`)
	s := newShell(t, adminKey, n)
	n.put(t, ns, recipientsKey, s.newAgeKey("ana"))
	code, _, stderr := s.run("new", "set", ns, "DB_USER=b", "-secret", "DB_PASSWORD", "-wait", "30s", "-rollback")
	if got := n.get(t, ns, "DB_USER").Value; code != 1 || got != "a" || !strings.Contains(stderr, "DB_PASSWORD to plaintext") {
		t.Errorf("got status %d, %q and DB_USER=%s; want a refusal", code, stderr, got)
	}
	if code, _, stderr := s.run("new", "set", ns, "DB_USER=b", "-secret", "TOKEN", "-wait", "30s", "-rollback"); code != 0 {
		t.Errorf("for a new key: got status %d, %q", code, stderr)
	}
}

// TestWaitCountsUnaffected changes a base layer that one service overrides and another does not.
func TestWaitCountsUnaffected(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "unaffected-base", "LEVEL", "1")
	n.put(t, "unaffected-prod", "LEVEL", "own")
	s := newShell(t, adminKey, n)
	startRolling(t, adminKey, n, "unaffected-base,unaffected-prod")
	n.waitForRollout(t, "unaffected-base", rolloutComplete, 1)
	s.wantExit(0, "", "set unaffected-base LEVEL=2 -wait 2m", "1 of 1 programs up to date", "1 of 1 instances are unaffected")

	newShell(t, adminKey, n).startService("-healthy", "0s", "unaffected-base", "--", "sh", "-c", noteScript)
	s.waitForPrograms("unaffected-base", `(?s)(\d +running .*){2}`)
	stdout := s.wantExit(0, "", "set unaffected-base LEVEL=3 -wait 2m", "2 of 2 programs up to date", "1 of 2 instances are unaffected")
	if strings.Contains(stdout, "unaffected") {
		t.Errorf("got %q, want the count on standard error", stdout)
	}
	s.mustRun("set", "unaffected-base", "OTHER=1", "-wait", "2m")
}

// TestWaitNamesEarlierChange checks that a change which fails together with an earlier one is not
// named alone, also after the leader has rolled both back.
func TestWaitNamesEarlierChange(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	for _, role := range []string{"reader", "app"} {
		ns := "earlier-" + role
		n.put(t, ns, "A", "1")
		p := playInstance(t, n, n.addKey(t, ns, role, ns), ns)
		earlier := n.put(t, ns, "A", "bad").Revision
		own := release{ns: ns, revision: n.put(t, ns, "B", "1").Revision}
		p.reject(p.latest())
		if role == "app" {
			p.latest()
			n.waitForRollout(t, ns, rolloutInProgress, 1)
		}
		verdicts := n.rollouts(t, adminKey, fmt.Sprintf("namespace=%s&revision=%d", ns, own.revision))
		mustContain(t, own.judge(nil, nil, verdicts).failure(), fmt.Sprintf("%s@%d", ns, earlier))
	}
}

// TestOneNotePerCause checks that the CLI counts the groups that have failed with one change or
// have lost one API key, and that -wait knows of a rollback which none of them has caused.
func TestOneNotePerCause(t *testing.T) {
	t.Parallel()
	const groups = 13
	n := startCluster(t, 1).leader()
	s := newShell(t, adminKey, n)
	good := revisions{n.put(t, "common", "A", "1").Revision}
	key := n.addKey(t, "fleet", "reader", "common")
	var fleet []*playedInstance
	for i := range groups {
		in := checkIn{Command: fmt.Sprintf("svc-%c", 'a'+i), Layers: []string{"common"}, ID: fmt.Sprintf("r%d-a", i), Name: fmt.Sprint("node@", i)}
		fleet = append(fleet, &playedInstance{tb: t, node: n, key: key, in: in})
	}
	checkInAll := func(status instanceStatus, isDone func(groupView) bool) {
		eventually(t, waitTimeout, func() (pending error) {
			for _, p := range fleet {
				p.in.instanceStatus = status
				if response, err := p.checkIn(); !isDone(response.Record) {
					pending = fmt.Errorf("got %+v (%v)", response, err)
				}
			}
			return pending
		})
	}
	wantOneNote := func(args ...string) {
		t.Helper()
		_, _, output := s.run("", args...)
		if names := strings.Count(output, "svc-"); names != 1+maxNamedGroups {
			t.Fatalf("got %s, want one note with a few names", output)
		}
		if !strings.Contains(output, fmt.Sprint(groups, " groups")) {
			t.Errorf("got %s, want the number of groups", output)
		}
	}

	status := instanceStatus{Running: good, Health: healthOK}
	checkInAll(status, func(r groupView) bool { return r.Good.is(good) })
	bad := release{ns: "common", revision: n.put(t, "common", "A", "bad").Revision}
	status.Tried = revisions{bad.revision}
	status.Outcome = trialInvalid
	checkInAll(status, func(r groupView) bool { return r.Halt != "" })
	wantOneNote("status")
	wantOneNote("set", "common", "A=bad", "-wait", "1m")

	n.request(t, "PATCH", fmt.Sprint("/api/v1/config/common?comment=Rolled+back:+x&from=common@", good[0]), "")
	rollback := n.lastEvent(t, "common").Revision
	checkInAll(status, func(r groupView) bool { return r.Target.at(0) == rollback })
	verdicts := n.rollouts(t, adminKey, fmt.Sprint("namespace=common&revision=", bad.revision))
	conclusion := new(cli).conclusion([]release{bad}, []releaseProgress{bad.judge(nil, nil, verdicts)})
	if quotedCommand(conclusion) != "" || !strings.Contains(conclusion, fmt.Sprint(rollback)) {
		t.Errorf("got %q, want revision %d and no command", conclusion, rollback)
	}

	s.mustRun("key", "rm", "fleet")
	eventually(t, waitTimeout, func() error {
		if list := n.rollouts(t, adminKey, ""); len(list.LockedOut) < groups {
			return fmt.Errorf("got %+v, want all locked out", list)
		}
		return nil
	})
	wantOneNote("status")
}

// TestFailingCause checks which failing groups share a note.
func TestFailingCause(t *testing.T) {
	t.Parallel()
	trying := []layerVerdict{{Changes: []rolloutChange{{Revision: 7}}}}
	for _, test := range []struct {
		command  string
		layers   []layerVerdict
		isShared bool
	}{{"secret/web@shop", trying, true}, {"secret/web@shop", nil, false}, {"node", trying, false}} {
		a := rolloutVerdict{Command: test.command, Layers: test.layers, FailingReason: "a"}
		b := rolloutVerdict{Command: test.command, Layers: test.layers, FailingReason: "b"}
		if got := a.failingCause() == b.failingCause(); got != test.isShared {
			t.Errorf("%+v: got %t for two reasons", test, got)
		}
	}
}
