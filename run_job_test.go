// Tests of "confman run -once -last-good".

package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// TestLastGood checks which settings a job gets while its service tries, rejects and passes changes.
func TestLastGood(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	base := "job-base"
	ns := "job-own"
	extra := "job-extra"
	n.put(t, base, "LEVEL", "1")
	n.put(t, ns, "OTHER", "1")
	layers, key := base+","+ns, n.addKey(t, ns, "reader", base, ns, extra)
	admin, job := newShell(t, adminKey, n), newShell(t, key, n)
	for _, s := range []*shell{admin, job} {
		s.writeText("job.sh", "printenv LEVEL && printenv OTHER")
	}
	want := func(s *shell, output string, phrases ...string) {
		t.Helper()
		got := s.wantExit(0, "", "run -once -last-good "+layers+" -- sh job.sh", phrases...)
		if strings.Join(strings.Fields(got), " ") != output {
			t.Errorf("the job got %q, want %s", got, output)
		}
	}
	job.mustFail(2, "-once", "run", "-rolling", "-last-good", layers, "--", "true")
	want(job, "1 1", "no effect")

	svc := startRolling(t, key, n, layers)
	n.waitForRollout(t, base, rolloutComplete, 1)
	bad := n.put(t, base, "LEVEL", "bad").Revision
	want(job, "1 1")
	n.waitForRollout(t, base, rolloutFailed, 1)
	want(job, "1 1", fmt.Sprintf("%s@%d", base, bad))
	want(admin, "bad 1", "no effect")
	job.wantExit(0, "", "run -once "+layers+" -- printenv LEVEL", "bad")

	// A job with a further layer gets that one as stored.
	n.put(t, extra, "OTHER", "extra")
	if got := job.wantExit(0, "", "run -once -last-good "+layers+","+extra+" -- sh job.sh"); got != "1\nextra\n" {
		t.Errorf("the job with a further layer got %q", got)
	}

	// An override of one layer reaches the job, and the rejected layer does not.
	admin.wantExit(0, "", "set "+ns+" OTHER=2 -now")
	want(job, "1 2")
	admin.wantExit(0, "", "set "+base+" LEVEL=2 -wait 3m")
	want(job, "2 2")

	svc.stop(7)
	n.put(t, base, "LEVEL", "3")
	eventually(t, waitTimeout, func() error {
		if list := n.rollouts(t, key, ""); len(list.Items) > 0 {
			return fmt.Errorf("got %+v, want an empty group", list)
		}
		return nil
	})
	want(job, "3 2", "no effect")

	// Once an instance has started with that change, it is on trial.
	startRolling(t, key, n, "-healthy", "1h", layers).waitForNote("3")
	want(job, "2 2")
}

// TestLastGoodOfSeveralGroups checks which groups decide for a job with the layers common and jobs,
// which are stored at the revisions 5 and 6.
func TestLastGoodOfSeveralGroups(t *testing.T) {
	t.Parallel()
	refs, stored := references{{ns: "common"}, {ns: "jobs"}}, revisions{5, 6}
	// group returns one that has passed the given revisions, with words such as "common:3".
	group := func(size int, state rolloutState, passed string, failed ...rolloutChange) rolloutVerdict {
		g := rolloutVerdict{Command: "node", Size: size, State: state}
		var layers references
		for word := range strings.FieldsSeq(passed) {
			ns, number, _ := strings.Cut(word, ":")
			good, _ := strconv.ParseUint(number, 10, 64)
			layers = append(layers, reference{ns: ns})
			g.Layers = append(g.Layers, layerVerdict{Namespace: ns, Good: good, GoodAt: good, Failed: failed})
		}
		g.IDPrefix = rollingIDPrefix + groupPrefix("node", layers)
		return g
	}
	running := func(passed string) rolloutVerdict { return group(2, rolloutInProgress, passed) }
	down := group(0, rolloutPaused, "common:3", rolloutChange{Revision: 5})
	down.Cause = causeDown
	type groups = []rolloutVerdict
	for name, test := range map[string]struct {
		items, empty groups
		want         revisions // nil if no group applies
	}{
		"the same layers":           {items: groups{running("common:3 jobs:4")}, want: revisions{3, 4}},
		"the slowest of them":       {items: groups{running("common:3 jobs:6"), running("common:3 jobs:4")}, want: revisions{3, 4}},
		"they override the others":  {items: groups{running("common:1 web:2"), running("common:3 jobs:4")}, want: revisions{3, 4}},
		"a layer that no group has": {items: groups{running("common:3 web:2")}, want: revisions{3, 6}},
		"the oldest of each layer":  {items: groups{running("common:3"), running("common:1 web:2"), running("jobs:4")}, want: revisions{1, 4}},
		"no common layer":           {items: groups{running("web:2")}},
		"nothing passed":            {items: groups{running("common:0 jobs:0")}},
		"died of it":                {items: groups{group(0, rolloutFailed, "common:3", rolloutChange{Revision: 5})}, want: revisions{3, 6}},
		"died of another":           {items: groups{group(0, rolloutFailed, "common:3", rolloutChange{Revision: 4})}},
		"stopped":                   {empty: groups{group(0, rolloutComplete, "common:3")}, want: revisions{3, 6}},
		"crashing":                  {items: groups{down}, empty: groups{down}, want: revisions{3, 6}},
		"given up":                  {items: groups{down}},
	} {
		var got revisions
		if judges := (rolloutList{Items: test.items, Empty: test.empty}).judgesOfJobs(refs, stored); len(judges) > 0 {
			got = oldestGoodOf(judges, refs, stored).revisions
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}

	older := goodPoint{revisions{1, 3}, revisions{3, 3}}
	newer := goodPoint{revisions{1, 5}, revisions{5, 5}}
	deleted := goodPoint{revisions{1, 0}, revisions{7, 7}}
	if older.compare(newer) >= 0 || newer.compare(older) <= 0 || deleted.compare(newer) <= 0 {
		t.Error("the points are not ordered by age")
	}
}

// TestLastGoodAfterFailure checks which writes reach a job once a group with a failed rollout has
// stopped, or its credential has expired.
func TestLastGoodAfterFailure(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	for _, ns := range []string{"stopped", "expired"} {
		n.put(t, ns, "A", "good")
		p := playInstance(t, n, n.addKey(t, ns, "reader", ns), ns)
		n.put(t, ns, "A", "bad")
		p.reject(p.latest())
		job := newShell(t, c.putAPIKey(ns+"-job", `{"role":"reader","principal":"`+ns+`"}`), n)
		wantValue := func(want string) {
			t.Helper()
			if got := job.wantExit(0, "", "run -once -last-good "+ns+" -- printenv A"); got != want+"\n" {
				t.Errorf("%s: got %q, want %s", ns, got, want)
			}
		}
		if ns == "expired" {
			p.until(func(groupView) bool { return true })
			n.expireKey(t, ns)
			n.waitForLockOut(t, ns)
			wantValue("good")
			continue
		}
		p.exit(exitStopped)
		n.put(t, ns, "OTHER", "1")
		wantValue("good")
		n.put(t, ns, "A", "fixed")
		wantValue("fixed")
	}
}
