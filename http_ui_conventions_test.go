package main

import (
	"fmt"
	"strings"
	"testing"
)

// A conventionCase is a line of testdata/conventions.txt.
type conventionCase struct {
	Rule string
	Args []string
	want string
}

func loadConventions(t *testing.T) (cases []conventionCase) {
	for line := range strings.Lines(text(t, "testdata/conventions.txt")) {
		if strings.HasPrefix(line, "#") || strings.TrimSpace(line) == "" {
			continue
		}
		fields := strings.Split(line, "|")
		for i := range fields {
			fields[i] = strings.TrimSpace(fields[i])
		}
		last := len(fields) - 1
		cases = append(cases, conventionCase{fields[0], fields[1:last], fields[last]})
		if fields[0] == "overlap" {
			cases = append(cases, conventionCase{fields[0], []string{fields[2], fields[1]}, fields[last]})
		}
	}
	return cases
}

func (c conventionCase) check(t *testing.T, got any) {
	t.Helper()
	if fmt.Sprint(got) != c.want {
		t.Errorf("%s %q: got %v, want %s", c.Rule, c.Args, got, c.want)
	}
}

// TestConventions checks the Go side of the rules that the web UI implements too.
func TestConventions(t *testing.T) {
	t.Parallel()
	rules := map[string]func(args []string) any{
		"can": func(args []string) any {
			g := grant{Role: args[0]}
			if args[1] != "all" {
				g.Namespaces = splitPatterns(args[1])
			}
			return grants{g}.can(grant{Role: args[2]}.role(), args[3])
		},
		"matches":  func(args []string) any { return patterns{args[0]}.match(args[1]) },
		"overlap":  func(args []string) any { return patternsOverlap(args[0], args[1]) },
		"variable": func(args []string) any { return envName(args[0]) },
		"finds": func(args []string) any {
			return (&search{words: args[1:]}).matches(strings.ToLower(args[0]), "", args[0])
		},
	}
	for _, c := range loadConventions(t) {
		c.check(t, rules[c.Rule](c.Args))
	}
}
