// Tests of "confman run -once -last-good".

package main

import (
	"fmt"
	"strings"
	"testing"
)

// TestLastGood checks which settings a job gets while its service tries, rejects and passes changes.
func TestLastGood(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	base := "job-base"
	ns := "job-own"
	n.put(t, base, "LEVEL", "1")
	n.put(t, ns, "OTHER", "1")
	layers, key := base+","+ns, n.addKey(t, ns, "reader", base, ns)
	admin, job := newShell(t, adminKey, n), newShell(t, key, n)
	want := func(s *shell, output string, phrases ...string) {
		t.Helper()
		got := s.wantExit(0, "", "run -once -last-good "+layers+" -- printenv LEVEL OTHER", phrases...)
		if strings.Join(strings.Fields(got), " ") != output {
			t.Errorf("the job got %q, want %s", got, output)
		}
	}
	job.mustFail(2, "-once", "run", "-rolling", "-last-good", layers, "--", "true")
	want(job, "1 1")

	svc := startRolling(t, key, n, layers)
	n.waitForRollout(t, base, rolloutComplete, 1)
	bad := n.put(t, base, "LEVEL", "bad").Revision
	want(job, "1 1")
	n.waitForRollout(t, base, rolloutFailed, 1)
	want(job, "1 1", fmt.Sprintf("%s@%d", base, bad))
	want(admin, "bad 1", "no effect")
	job.wantExit(0, "", "run -once "+layers+" -- printenv LEVEL", "bad")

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
	want(job, "3 2")

	// Once an instance has started with that change, it is on trial.
	startRolling(t, key, n, "-healthy", "1h", layers).waitForNote("3")
	want(job, "2 2")
}

// TestLastGoodOfSeveralGroups checks that a job waits for the slowest group, and follows one without
// instances only in the change that it died of.
func TestLastGoodOfSeveralGroups(t *testing.T) {
	t.Parallel()
	refs := references{{ns: "web"}}
	group := func(size int, state rolloutState, good uint64, failed ...rolloutChange) rolloutVerdict {
		return rolloutVerdict{
			Command: "node", IDPrefix: rollingIDPrefix + groupPrefix("node", refs), Size: size, State: state,
			Layers: []layerVerdict{{Namespace: "web", Good: good, GoodAt: good, Failed: failed}},
		}
	}
	for name, test := range map[string]struct {
		group rolloutVerdict
		want  uint64 // 0 if it has no say
	}{
		"rolling out":     {group(2, rolloutInProgress, 3), 3},
		"nothing passed":  {group(2, rolloutInProgress, 0), 0},
		"died of it":      {group(0, rolloutFailed, 3, rolloutChange{Revision: 5}), 3},
		"died of another": {group(0, rolloutFailed, 3, rolloutChange{Revision: 4}), 0},
	} {
		if got, ok := test.group.goodFor(refs, revisions{5}); ok != (test.want != 0) || ok && got.revisions[0] != test.want {
			t.Errorf("%s: got %+v, %t; want %d", name, got, ok, test.want)
		}
	}
	if _, ok := group(2, rolloutComplete, 3).goodFor(references{{ns: "common"}, {ns: "web"}}, revisions{1, 5}); ok {
		t.Error("a group with other layers has a say")
	}

	older := goodPoint{revisions{1, 3}, 3}
	newer := goodPoint{revisions{1, 5}, 5}
	deleted := goodPoint{revisions{1, 0}, 7}
	if !older.isOlderThan(newer) || newer.isOlderThan(older) || deleted.isOlderThan(newer) {
		t.Error("the points are not ordered by age")
	}
}
