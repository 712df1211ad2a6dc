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
