//go:build integration

// Mutation testing of rollout.go and rollout_record.go.

package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// mutationHooks lets $CONFMAN_MUTANT, such as "17 true", decide what one marked expression yields.
const mutationHooks = `package main

import (
	"fmt"
	"os"
)

var mutant, mutantValue = func() (id int, value bool) {
	fmt.Sscan(os.Getenv("CONFMAN_MUTANT"), &id, &value)
	return
}()

func mutateCondition(id int, value bool) bool { return id == mutant && mutantValue || id != mutant && value }

func mutateStates(id int, states instanceState) instanceState {
	if id == mutant {
		return 0
	}
	return states
}
`

// markConditions returns the innermost boolean expressions of a file's functions, and the members
// of its sets of states, each with the hook that mutates it.
func markConditions(file *ast.File) map[ast.Expr]string {
	hooks := map[ast.Expr]string{}
	mark := func(hook string, exprs ...ast.Expr) {
		for _, e := range exprs {
			b, isBinary := ast.Unparen(e).(*ast.BinaryExpr)
			if !isBinary || !slices.Contains([]token.Token{token.LAND, token.LOR, token.OR}, b.Op) {
				hooks[ast.Unparen(e)] = hook
			}
		}
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.GenDecl:
			return false
		case *ast.IfStmt:
			mark("mutateCondition", n.Cond)
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				if n.Tag == nil {
					mark("mutateCondition", clause.(*ast.CaseClause).List...)
				}
			}
		case *ast.BinaryExpr:
			switch n.Op {
			case token.LAND, token.LOR:
				mark("mutateCondition", n.X, n.Y)
			case token.EQL, token.NEQ, token.LSS, token.LEQ, token.GTR, token.GEQ:
				mark("mutateCondition", n)
			case token.OR:
				mark("mutateStates", n.X, n.Y)
			}
		}
		return true
	})
	return hooks
}

// A mutationSite is an expression that a hook wraps.
type mutationSite struct{ position, source, hook string }

// insertHooks returns the source of a file with a hook around each condition, and those conditions.
// It numbers them from firstID.
func insertHooks(t *testing.T, name string, firstID int) (_ string, sites []mutationSite) {
	source, fset := text(t, name), token.NewFileSet()
	file, err := parser.ParseFile(fset, name, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	hooks, offset := markConditions(file), fset.File(file.Pos()).Offset
	var exprs []ast.Expr
	for e := range hooks {
		exprs = append(exprs, e)
	}
	slices.SortFunc(exprs, func(a, b ast.Expr) int { return cmp.Or(cmp.Compare(a.Pos(), b.Pos()), cmp.Compare(b.End(), a.End())) })

	insertions := map[int]string{}
	for i, e := range exprs {
		insertions[offset(e.Pos())] += fmt.Sprintf("%s(%d, ", hooks[e], firstID+i)
		insertions[offset(e.End())] += ")"
		sites = append(sites, mutationSite{fset.Position(e.Pos()).String(), source[offset(e.Pos()):offset(e.End())], hooks[e]})
	}
	var marked []byte
	for i := range len(source) {
		marked = append(append(marked, insertions[i]...), source[i])
	}
	return string(marked), sites
}

// TestRolloutConditions makes each condition of rollout.go and rollout_record.go always true, and
// then always false, and checks that TestRolloutDecisions or TestRolloutSimulation fails. A
// condition that survives needs a scenario, or must go.
func TestRolloutConditions(t *testing.T) {
	sources := map[string]string{"rollout_hooks.go": mutationHooks}
	var sites []mutationSite
	for _, name := range []string{"rollout.go", "rollout_record.go"} {
		source, found := insertHooks(t, name, len(sites)+1)
		sources[name] = source
		sites = append(sites, found...)
	}
	dir := t.TempDir()
	var replacements []string
	for name, source := range sources {
		path := filepath.Join(dir, name)
		writeFile(t, path, source)
		replacements = append(replacements, fmt.Sprintf("%q: %q", name, path))
	}
	overlay := filepath.Join(dir, "overlay.json")
	exe := filepath.Join(dir, "test")
	writeFile(t, overlay, `{"Replace": {`+strings.Join(replacements, ", ")+`}}`)
	runOrFail(t, "env", "GOGC=400", "go", "test", "-c", "-vet=off", "-gcflags=-dwarf=false", "-ldflags=-w", "-overlay", overlay, "-o", exe, ".")

	// The cheapest run comes first. The simulation plays one kind of schedule after another, so a
	// short run reaches the last kind much sooner.
	runs := []struct{ test, schedules string }{
		{"TestRolloutDecisions", ""},
		{"TestRolloutSimulation", "50"},
		{"TestRolloutSimulation", "500"},
	}
	passes := func(mutant string) bool {
		for _, run := range runs {
			cmd := exec.Command(exe, "-test.run", run.test, "-test.failfast", "-test.short", "-test.parallel", "1", "-test.timeout", "10m")
			cmd.Env = append(os.Environ(), "GOGC=400", "GOMAXPROCS=1", "CONFMAN_MUTANT="+mutant, "CONFMAN_MUTANT_SCHEDULES="+run.schedules)
			if cmd.Run() != nil {
				return false
			}
		}
		return true
	}
	if !passes("0") {
		t.Fatal("the tests fail without a mutation")
	}
	for i, site := range sites {
		for _, value := range []bool{false, true} {
			if value && site.hook == "mutateStates" {
				continue
			}
			t.Run(fmt.Sprintf("%s=%t", site.position, value), func(t *testing.T) {
				t.Parallel()
				if passes(fmt.Sprint(i+1, value)) {
					t.Errorf("no test needs %s", site.source)
				}
			})
		}
	}
}
