//go:build integration

// This file compares -expand with the interpolation of Docker Compose and python-dotenv.

package main

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/go-json-experiment/json"
)

// TestExpandMatchesParsers imports a random .env file and exports it with -expand. Each value must
// be what both parsers read if they agree, and what Compose reads if it has only the syntax that
// -expand takes from Compose. The file leaves out the differences that the manual lists for both:
// it refers only to earlier lines, and to missing names only with a default.
func TestExpandMatchesParsers(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	common := []string{"a", "b.c", "/", ":", "@", "-", "?", "é", "${@}", "${@}", "${@:-x}", "${@:-}", "${NO:-y/z}", "${NO:-}", "${EMPTY}"}
	composeOnly := []string{
		"${EMPTY:-x}", "${EMPTY-x}", "${NO-x}", "${@-x}", "${@?why}", "${FULL:?why}", "${NO:-${@}}", "${NO:-a${EMPTY:-b}c}", "$${@}",
		`${NO:-{a:1}}`, `${FULL:-{a:1}}`,
	}
	neither := []string{"$FULL/", "$$/", "$(date)", "${FULL:+x}"}

	file := "EMPTY=\nFULL=full\n"
	lines := map[string]string{}
	likeCompose := map[string]bool{}
	for group := range rounds(300, 2000) { // of three lines, which can each refer to the one before
		fragments := common
		if group%3 > 0 {
			fragments = append(fragments, composeOnly...)
		}
		if group%3 > 1 {
			fragments = append(fragments, neither...)
		}
		previous := "FULL"
		for i := range 3 {
			name, quote := fmt.Sprintf("V%d_%d", group, i), []string{"", `"`}[r.IntN(2)]
			value := strings.ReplaceAll(randomText(r, fragments, 4), "{@", "{"+previous)
			lines[name] = quote + value + quote
			likeCompose[name] = group%3 < 2
			previous = name
			file += name + "=" + lines[name] + "\n"
		}
	}

	s := newShell(t, adminKey, sharedNode(t))
	s.writeText("refs.env", file)
	s.writeText("compose.yaml", "services: {a: {image: a, env_file: refs.env}}\n")
	output := func(tool string, args ...string) []byte {
		cmd := exec.Command(requireTool(t, tool), args...)
		cmd.Dir, cmd.Env = s.dir, []string{"HOME=" + s.dir}
		var stderr strings.Builder
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v: %s", tool, err, &stderr)
		}
		return out
	}
	compose := map[string]string{}
	for variable := range strings.SplitSeq(string(composeEnv(t, output("docker-compose", "config", "--format", "json"))), "\x00") {
		name, value, _ := strings.Cut(variable, "=")
		compose[name] = value
	}
	var python, got map[string]string
	const script = `import dotenv, json; print(json.dumps(dotenv.dotenv_values("refs.env")))`
	if err := json.Unmarshal(output("/usr/bin/python3", "-c", script), &python); err != nil {
		t.Fatal(err)
	}
	if code, _, stderr := s.run("", "import", "expand-parsers", "refs.env", "-y"); code != 0 {
		t.Fatal(stderr)
	}
	if err := json.Unmarshal([]byte(s.mustRun("export", "expand-parsers", "-expand", "-format", "json")), &got); err != nil {
		t.Fatal(err)
	}

	agreed := 0 // among the lines with a reference
	for name, line := range lines {
		agree := compose[name] == python[name]
		if agree && strings.Contains(line, "${") {
			agreed++
		}
		if (agree || likeCompose[name]) && got[name] != compose[name] {
			t.Errorf("%s=%s: got %q; Compose reads %q, and python-dotenv %q", name, line, got[name], compose[name], python[name])
		}
	}
	if agreed < len(lines)/10 {
		t.Errorf("the parsers agree on only %d references in %d lines", agreed, len(lines))
	}
}
