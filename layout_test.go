// Tests of the families of files, and of the dependency rules between them.

package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
)

// inspectSource calls visit for each declaration in the non-test files that match the patterns.
func inspectSource(t *testing.T, visit func(file string, decl ast.Decl), patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		names, _ := filepath.Glob(pattern)
		if len(names) == 0 {
			t.Fatalf("no file matches %s", pattern)
		}
		for _, name := range names {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for _, decl := range file.Decls {
				visit(name, decl)
			}
		}
	}
}

// mentions returns the given names that appear as identifiers in node.
func mentions(node ast.Node, names ...string) (found []string) {
	ast.Inspect(node, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok && slices.Contains(names, id.Name) {
			found = append(found, id.Name)
		}
		return true
	})
	return found
}

// TestCommandsUseClient checks that commands reach the server only through the typed methods of the
// client.
func TestCommandsUseClient(t *testing.T) {
	t.Parallel()
	inspectSource(t, func(file string, decl ast.Decl) {
		found := mentions(decl, "http", "url", "apiRequest", "apiResponse", "newRequest", "newGetRequest")
		if file == "run_probe.go" { // its request goes to the application
			found = withoutStrings(found, []string{"http", "url"})
		}
		if len(found) > 0 {
			t.Errorf("%s uses %v; add a method to client.go instead", file, found)
		}
	}, "cli.go", "cli_*.go", "run.go", "run_*.go", "sync.go", "sync_*.go")
}

// TestStoreIsIndependent checks that the FSM and the store know nothing of HTTP or of the Raft node.
func TestStoreIsIndependent(t *testing.T) {
	t.Parallel()
	inspectSource(t, func(file string, decl ast.Decl) {
		method, ok := decl.(*ast.FuncDecl)
		if !ok || method.Recv == nil || mentions(method.Recv, "fsm", "batch", "store", "view") == nil {
			return
		}
		if found := mentions(method, "http", "server", "request", "raftNode"); found != nil {
			t.Errorf("%s: method %s uses %v", file, method.Name, found)
		}
	}, "*.go")
}

// families lists the prefixes of the source files. CONTRIBUTING.md describes them.
var families = strings.Fields("main config api raft fsm store audit auth http write rollout secret format client cli run sync os util harness")

// familyOf returns the prefix of a file's name.
func familyOf(file string) string {
	family, _, _ := strings.Cut(strings.TrimSuffix(file, ".go"), "_")
	return family
}

// TestFamilies checks that every file belongs to a family, and that each family has a row in the
// manual.
func TestFamilies(t *testing.T) {
	t.Parallel()
	names, _ := filepath.Glob("*.go")
	for _, name := range withoutStrings(names, []string{"bench_test.go", "cluster_test.go", "layout_test.go"}) {
		if !slices.Contains(families, familyOf(name)) {
			t.Errorf("%s belongs to no family; start its name with one of %v", name, families)
		}
	}
	for _, family := range families {
		if !strings.Contains(text(t, "CONTRIBUTING.md"), "\n| `"+family+"` |") {
			t.Errorf("CONTRIBUTING.md has no row for the family %s", family)
		}
	}
}

// isIn reports whether a file belongs to one of the given families.
func isIn(file string, families ...string) bool { return slices.Contains(families, familyOf(file)) }

// isShared reports whether a file serves both the server and the client side.
func isShared(file string) bool {
	handlesSecrets := slices.Contains([]string{"secret.go", "secret_expiry.go", "secret_recipients.go", "secret_password.go"}, file)
	return handlesSecrets || isIn(file, "api", "config", "format", "os", "util")
}

func isClientSide(file string) bool { return isIn(file, "cli", "client", "run", "sync") }

// mayUse reports whether a file may use the names that another one declares.
func mayUse(file, other string) bool {
	switch {
	case file == other, file == "main.go":
		return true
	case file == "util.go", other == "main.go":
		return false
	case isShared(other):
		return true
	case isShared(file), isClientSide(file) != isClientSide(other):
		return false
	case isIn(file, "raft"):
		return !isIn(other, "http", "auth", "secret", "write", "rollout")
	case isIn(file, "fsm", "store"): // they apply and store proposals and the records of groups
		return !isIn(other, "http", "auth", "secret")
	}
	return true
}

// A resolvedSource is the source for one platform, with the declaration of each name.
type resolvedSource struct {
	fset  *token.FileSet
	files []*ast.File
	pkg   *types.Package
	types.Info
}

// exportFiles returns the file with the compiled types of each dependency, by import path. They are
// in the build cache, because the tests have been compiled.
var exportFiles = sync.OnceValues(func() (map[string]string, error) {
	pkg, err := build.ImportDir(".", 0)
	if err != nil {
		return nil, err
	}
	args := []string{"list", "-export", "-f", "{{.ImportPath}} {{.Export}}"}
	cmd := exec.Command("go", append(args, pkg.Imports...)...)
	cmd.Env = developerEnv
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	files := map[string]string{}
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		files[path] = file
	}
	return files, err
})

// resolveSource type-checks the files that are built for goos. It needs the types of other
// packages, or it would miss the fields and methods of a value that has passed through slices or
// atomic.
func resolveSource(t *testing.T, goos string) *resolvedSource {
	t.Helper()
	platform := build.Default
	platform.GOOS = goos
	pkg, err := platform.ImportDir(".", 0)
	if err != nil {
		t.Fatal(err)
	}
	src := &resolvedSource{fset: token.NewFileSet()}
	for _, name := range pkg.GoFiles {
		file, err := parser.ParseFile(src.fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		src.files = append(src.files, file)
	}

	exports, err := exportFiles()
	if err != nil {
		t.Fatal(err)
	}
	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	checker := types.Config{
		Importer: importer.ForCompiler(src.fset, "gc", open),
		Error:    func(error) {}, // continue, because the system calls of another platform are missing
	}
	src.Uses = map[*ast.Ident]types.Object{}
	src.Defs = map[*ast.Ident]types.Object{}
	src.pkg, err = checker.Check("main", src.fset, src.files, &src.Info)
	if err != nil && goos == runtime.GOOS {
		t.Fatal(err)
	}
	return src
}

// TestFamilyDependencies checks mayUse for every use of a name, in the files of every platform.
func TestFamilyDependencies(t *testing.T) {
	t.Parallel()
	isChecked := map[string]bool{}
	var forbidden []string
	for _, goos := range []string{"linux", "darwin", "windows"} {
		src := resolveSource(t, goos)
		for id, object := range src.Uses {
			use := src.fset.Position(id.Pos())
			declaredIn := src.fset.Position(object.Pos()).Filename
			isChecked[use.Filename] = true
			if object.Pkg() == src.pkg && !mayUse(use.Filename, declaredIn) {
				forbidden = append(forbidden, fmt.Sprintf("%s may not use %s from %s", use, id.Name, declaredIn))
			}
		}
	}
	slices.Sort(forbidden)
	for _, use := range slices.Compact(forbidden) {
		t.Errorf("%s; see the layout rules in CONTRIBUTING.md", use)
	}
	for _, name := range glob(t, "*.go") {
		if !isChecked[name] && !strings.HasSuffix(name, "_test.go") {
			t.Errorf("%s was not checked; add its platform to this test", name)
		}
	}
}

// TestWritePathIsIndependent checks that the write path knows nothing of HTTP: no function that it
// reaches uses a request, and none that takes a write uses the packages http and url. The functions
// of the Raft node do use those, to reach other nodes.
func TestWritePathIsIndependent(t *testing.T) {
	t.Parallel()
	src := resolveSource(t, runtime.GOOS)
	decls := map[types.Object]*ast.FuncDecl{}
	var queue []*ast.FuncDecl
	for _, file := range src.files {
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok || f.Body == nil {
				continue
			}
			decls[src.Defs[f.Name]] = f
			if f.Recv == nil || mentions(f.Recv, "request", "copyRequest") != nil { // a method of request is above the path
				continue
			}
			takesWrite := func(field *ast.Field) bool { return mentions(field.Type, "write", "pendingWrite") != nil }
			if slices.ContainsFunc(slices.Concat(f.Recv.List, f.Type.Params.List), takesWrite) {
				queue = append(queue, f)
				if found := mentions(f, "http", "url"); found != nil {
					t.Errorf("%s: %s uses %v", src.fset.Position(f.Pos()), f.Name, found)
				}
			}
		}
	}

	reached := map[string]bool{}
	for i := 0; i < len(queue); i++ {
		reached[queue[i].Name.Name] = true
		ast.Inspect(queue[i], func(n ast.Node) bool {
			id, _ := n.(*ast.Ident)
			if _, isType := src.Uses[id].(*types.TypeName); isType && (id.Name == "request" || id.Name == "route") {
				t.Errorf("%s: the write path uses a %s; add what it needs to write", src.fset.Position(id.Pos()), id.Name)
			}
			if f := decls[src.Uses[id]]; f != nil && !slices.Contains(queue, f) {
				queue = append(queue, f)
			}
			return true
		})
	}
	if !reached["guardSharing"] || !reached["awaitReadIndex"] {
		t.Error("the write path was not found")
	}
}
