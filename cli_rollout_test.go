// Tests of the rollout tally and of rollbacks. See programs_test.go for status reports and -wait.

package main

import (
	"encoding/json"
	"strings"
	"testing"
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
		got := rolloutTally{ids(r.running), ids(r.failed), ids(r.gone), ids(r.pending), ids(r.waiting), ids(r.deferred),
			r.total(), r.isInProgress(time.Now()), r.isHarmful()}
		if got != test.Want {
			t.Errorf("%s: got %+v, want %+v", test.Name, got, test.Want)
		}
	}
}

// TestRolloutFailure checks that a failure is not blamed on the change alone if it has another cause.
func TestRolloutFailure(t *testing.T) {
	t.Parallel()
	for _, test := range [][3]string{
		{"a:running:1", "a:failed:1/2", "a failed"},
		{"", "a:failed:1/2", "a failed"},
		{"a:failed:0/1", "a:failed:0/2", "already failing before the change: a; a failed"},
		{"a:running:1", "a:starting:2", "-wait expired with 0 of 1 programs up to date; pending: a"},
		{"a:running:1", "", "0 of 1 programs up to date; gone: a"},
	} {
		before, after, want := parseListing(test[0]).programs[0], parseListing(test[1]).programs[0], test[2]
		if got := newRollout(after, before, 2).failure(); got != want {
			t.Errorf("%q, then %q: got %q, want %q", test[0], test[1], got, want)
		}
	}
}
