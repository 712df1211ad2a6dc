//go:build integration

// Tests of rollouts that need real services or Node.js.

package main

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"testing"
)

// TestConsoleRolloutTally checks that the web UI tallies a rollout as the CLI does.
func TestConsoleRolloutTally(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "rollout.mjs"), text(t, "console/rollout.js"))
	writeFile(t, filepath.Join(dir, "test.mjs"), `import {tally} from './rollout.mjs'
		const tallies = `+text(t, "testdata/rollouts.json")+`.map(test => tally(test, test.before, 2))
		console.log(JSON.stringify(tallies, (key, value) => key && Array.isArray(value) ? value.map(p => p.id).join(' ') : value))`)
	out, err := exec.Command(requireTool(t, "node"), filepath.Join(dir, "test.mjs")).CombinedOutput()
	var got []rolloutTally
	cases := loadRolloutCases(t)
	if err != nil || json.Unmarshal(out, &got) != nil || len(got) != len(cases) {
		t.Fatalf("node: %v: %s", err, out)
	}
	for i, test := range cases {
		if got[i] != test.Want {
			t.Errorf("%s: got %+v, want %+v", test.Name, got[i], test.Want)
		}
	}
}
