//go:build integration

// Tests of the scripts in .ci.

package main

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// ciDefinitions returns .ci/run without its call of main.
func ciDefinitions(t *testing.T) string {
	t.Helper()
	definitions, hasMain := strings.CutSuffix(text(t, ".ci/run"), `main "$@"`+"\n")
	if !hasMain {
		t.Fatal("the script does not end with a call of main")
	}
	return definitions
}

// ciSelection returns the tests that a stage of .ci/run runs. stubs overrides functions of the script.
func ciSelection(t *testing.T, stage, stubs string) *regexp.Regexp {
	t.Helper()
	for _, function := range strings.Fields("install_tools run_other_race_tests build_all_platforms run_benchmarks section report_times") {
		stubs += function + "() { :; }; "
	}
	stubs += `go_test() { echo "${@: -1}"; }; `
	return regexp.MustCompile(runOrFail(t, "bash", "-c", ciDefinitions(t)+stubs+"main "+stage, ".ci/run"))
}

// TestCISelectsConditions checks that the default run has TestRolloutConditions only if its files
// differ from those of the current release.
func TestCISelectsConditions(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]bool{0: false, 1: true} {
		git := fmt.Sprintf(`git() { [ "$*" != "diff --quiet %s -- rollout.go rollout_record.go" ] || return %d; }; `, latestRelease, status)
		for stage, want := range map[string]bool{"integration": want, "long": !want} {
			if got := ciSelection(t, stage, git).MatchString("TestRolloutConditions"); got != want {
				t.Errorf("if git diff exits with %d: got %t in the stage %s", status, got, stage)
			}
		}
	}
}

// TestCISelectsTests checks that some stage of .ci/run runs every test that the default suite omits,
// shortens or skips, and a slow test only once.
func TestCISelectsTests(t *testing.T) {
	t.Parallel()
	race, integration, long := ciSelection(t, "race", ""), ciSelection(t, "integration", ""), ciSelection(t, "long", "")
	for _, name := range []string{"TestFailover", "TestRunRolling", "TestFaults"} {
		if !race.MatchString(name) {
			t.Errorf("%s does not run in the stage race", name)
		}
	}

	known := found(sources(t, true), `func (Test\w+)`)
	for _, name := range found(text(t, ".ci/run"), `\b(Test[A-Z]\w+)`) {
		if !slices.Contains(known, name) {
			t.Errorf("the script names %s, which does not exist", name)
		}
	}

	files, _ := filepath.Glob("*_test.go")
	for _, file := range files {
		source := text(t, file)
		needsTag := len(found(source, `(?m)^//go:build .*(integration)`)) > 0
		for name, uses := range identifiersByFunction(t, source) {
			skipsRace := uses["sequentialTest"] || uses["raceEnabled"]
			inRace := race.MatchString(name) && !skipsRace
			inIntegration, inLong := integration.MatchString(name), long.MatchString(name)
			switch {
			case !strings.HasPrefix(name, "Test"):
				for _, helper := range []string{"slowTest", "slowRounds", "sequentialTest"} {
					if uses[helper] {
						t.Errorf("%s: call %s in the test itself, where .ci/run finds it", name, helper)
					}
				}
			case uses["slowRounds"] && !inLong:
				t.Errorf("%s does not play all its rounds in the stage long", name)
			case needsTag && !inIntegration && !inLong:
				t.Errorf("%s runs in neither the stage integration nor long", name)
			case !needsTag && uses["slowTest"] && (inRace && inIntegration || !inRace && !inIntegration && !inLong):
				t.Errorf("%s: got race %t, integration %t and long %t; want it to run, and once by default", name, inRace, inIntegration, inLong)
			}
		}
	}
}

// identifiersByFunction returns the identifiers that each function of a Go file uses.
func identifiersByFunction(t *testing.T, source string) map[string]map[string]bool {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	uses := map[string]map[string]bool{}
	for _, decl := range file.Decls {
		function, ok := decl.(*ast.FuncDecl)
		if !ok {
			continue
		}
		name := function.Name.Name
		if uses[name] == nil { // methods may share a name
			uses[name] = map[string]bool{}
		}
		for node := range ast.Preorder(function.Body) {
			if id, ok := node.(*ast.Ident); ok {
				uses[name][id.Name] = true
			}
		}
	}
	return uses
}

// TestCIRun checks that .ci/run runs every stage but long once by default, and fails if any of them fails,
// also in the background. Stubs replace the work.
func TestCIRun(t *testing.T) {
	t.Parallel()
	definitions := ciDefinitions(t)
	all := append(found(definitions, `(?m)^(stage_\w+)\(\)`), "build_release")
	steps := withoutStrings(all, []string{"stage_long"})
	run := func(overrides string, stages ...string) (finished []string, err error) {
		stubs := "install_tools() { :; }\n"
		for _, step := range all {
			stubs += fmt.Sprintf("%s() { echo finished %[1]s; }\n", step)
		}
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		args := []string{"-c", definitions + stubs + overrides + "\n" + `main "$@"`, ".ci/run"}
		cmd := exec.CommandContext(ctx, "bash", append(args, stages...)...)
		cmd.WaitDelay = shortWait
		out, err := cmd.Output()
		if ctx.Err() != nil {
			t.Errorf("with %q, the script does not exit", overrides)
		}
		for line := range strings.Lines(string(out)) {
			if step, ok := strings.CutPrefix(line, "finished "); ok {
				finished = append(finished, strings.TrimSpace(step))
			}
		}
		return finished, err
	}

	got, err := run("")
	slices.Sort(got)
	if want := slices.Sorted(slices.Values(steps)); err != nil || !slices.Equal(got, want) {
		t.Errorf("by default: got %v, %v; want %v", got, err, want)
	}
	got, err = run("", "long", "lint")
	if want := []string{"stage_long", "stage_lint"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("with two stages: got %v, %v; want %v", got, err, want)
	}
	if got, err := run("", "test", "unknown"); err == nil || len(got) > 0 {
		t.Errorf("with an unknown stage: got %v, %v; want only a failure", got, err)
	}
	for _, step := range steps {
		got, err := run(fmt.Sprintf("%s() { false; echo finished %[1]s; }", step))
		if err == nil || slices.Contains(got, step) {
			t.Errorf("with a failure in %s: got %v, %v; want it to stop there", step, got, err)
		}
	}

	// The tests do not wait for the work in the background.
	_, err = run(`stage_lint() { until [ -e "$tools/tested" ]; do sleep 0.1; done; }
		stage_compatibility() { touch "$tools/tested"; }`)
	if err != nil {
		t.Errorf("with a slow lint: %v", err)
	}

	// A failure stops the work in the background, and shows its output so far.
	got, err = run(`stage_lint() { echo finished gofmt; touch "$tools/busy"; sleep 600; }
		stage_race() { until [ -e "$tools/busy" ]; do sleep 0.1; done; false; }`)
	if err == nil || !slices.Contains(got, "gofmt") {
		t.Errorf("with a failure during lint: got %v, %v; want a failure and the output of gofmt", got, err)
	}
}

// TestCIReportsTimes checks that even a failed run lists the stages that it has finished, and the ten
// slowest tests.
func TestCIReportsTimes(t *testing.T) {
	t.Parallel()
	const stubs = `gotestsum() { for s in $(seq 5 16); do
			echo '{"Action":"pass","Package":"p","Test":"Test'$s'","Elapsed":'$s'.25}'
		done >"$6"; echo '{"Action":"pass","Package":"p","Elapsed":99}' >>"$6"; }
		touch "$tools/path/gotestsum"
		stage_race() { SECONDS=$((SECONDS + 600)); go_test; }
		stage_lint() { false; }
		main race lint`
	out, err := exec.Command("bash", "-c", ciDefinitions(t)+stubs, ".ci/run").CombinedOutput()
	stages := regexp.MustCompile(`(?m)^ *1\dm\d\ds +race$`).FindAll(out, -1)
	slowest := strings.Join(regexp.MustCompile(`Test\d+ \(race\)`).FindAllString(string(out), -1), " ")
	isTopTen := strings.HasPrefix(slowest, "Test16 ") && strings.HasSuffix(slowest, " Test7 (race)")
	if err == nil || len(stages) != 1 || !isTopTen {
		t.Errorf("got %v, %s; want a failure, the time of race, and the tests from 16 down to 7", err, out)
	}
}

// TestCIDecoy checks that .ci/decoy.go fails if its command fails or contacts it.
func TestCIDecoy(t *testing.T) {
	t.Parallel()
	requireTool(t, "curl")
	decoy := filepath.Join(t.TempDir(), "decoy")
	runOrFail(t, "go", "build", "-o", decoy, ".ci/decoy.go")
	url, _ := newCountingServer(t, http.NotFound)
	for script, wantOK := range map[string]bool{
		"true":  true,
		"false": false,
		`curl --noproxy '*' "$CONFMAN_URL"; true`: false,
		"curl " + url + "; true":                  false,
		"curl --noproxy '*' " + url:               true,
	} {
		if out, err := exec.Command(decoy, "sh", "-c", script).CombinedOutput(); (err == nil) != wantOK {
			t.Errorf("%s: got %q, %v; want success = %t", script, out, err, wantOK)
		}
	}
}
