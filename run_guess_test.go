// Tests of "confman run" without a mode flag and without a terminal. run_test.go has those on a terminal.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// waitingJob notes $LEVEL, and exits once there is a file "finish".
const waitingJob = `echo "$LEVEL" >>notes; until [ -e finish ]; do sleep 0.1; done`

// TestRunUnattended checks that no change restarts the command, and that -wait awaits its exit.
func TestRunUnattended(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-unattended"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, n)
	job := s.startDetached(ns, "--", "sh", "-c", waitingJob)
	job.waitForStderr("-rolling")
	job.waitForNote("1")
	n.waitForState(t, ns, stateNextStart)

	s.wantExit(1, "", "set "+ns+" LEVEL=2 -wait 1s", "sh@", "-rolling")
	job.waitForStderr("(LEVEL)")
	s.wantExit(1, "", "set "+ns+" LEVEL=3 -wait 1s -rollback", "rolled back in revision")
	if got := n.get(t, ns, "LEVEL").Value; got != "2" {
		t.Errorf("got LEVEL=%s, want the change undone, because no instance has run it", got)
	}

	wait := s.command("set", ns, "LEVEL=4", "-wait", waitTimeout.String(), "-rollback")
	if err := wait.Start(); err != nil {
		t.Fatal(err)
	}
	eventually(t, waitTimeout, func() error {
		if got := n.get(t, ns, "LEVEL").Value; got != "4" {
			return fmt.Errorf("got LEVEL=%s", got)
		}
		return nil
	})
	if err := os.WriteFile(filepath.Join(job.cmd.Dir, "finish"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	job.waitForExit(0)
	job.checkNotes("1")
	if err := wait.Wait(); err != nil {
		t.Errorf("-wait after the exit of the job: %v", err)
	}
}

// TestRunWithModeIsQuiet checks that only a command without a mode is told to choose one.
func TestRunWithModeIsQuiet(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-announce"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, n)
	for flags, want := range map[string]int{"": 1, "-once": 0, "-healthy 1s": 0} {
		code, _, stderr := s.run("", strings.Fields("run "+flags+" "+ns+" -- true")...)
		if code != 0 || strings.Count(stderr, "-rolling") != want {
			t.Errorf("%q: got exit code %d and %q, want %d mentions of -rolling", flags, code, stderr, want)
		}
	}
}

// TestUnattendedReportSurvivesBudget checks that a node keeps the reason on which -wait depends.
func TestUnattendedReportSurvivesBudget(t *testing.T) {
	t.Parallel()
	var registry programRegistry
	for i := range reportTextBudget/200 + 1 {
		report := programReport{ID: fmt.Sprint(i), Name: strings.Repeat("n", 200), State: stateNextStart, Reason: reasonUnattended}
		registry.register("web", "ops", report, 1)(false)
	}
	for _, e := range registry.list("web") {
		if !e.isUnattended() {
			t.Fatalf("got %+v, want its reason", e)
		}
	}
}
