// Tests of the families of files, and of the dependency rules between them.

package main

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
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
		if found != nil {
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

// isShared reports whether a file serves both the server and the CLI.
func isShared(file string) bool {
	return file == "secret.go" || slices.Contains([]string{"api", "config", "format", "os", "util"}, familyOf(file))
}

// isClientSide reports whether a file belongs to the CLI.
func isClientSide(file string) bool {
	return slices.Contains([]string{"cli", "client", "run", "sync"}, familyOf(file))
}

// mayUse reports whether a file may use the names that another one declares.
func mayUse(file, other string) bool {
	switch {
	case file == "config.go": // each credential defines and checks its own part of the section Auth
		return isShared(other) || other == "auth_apikey.go" || other == "auth_jwt.go"
	case file == "util.go":
		return other == file
	case isShared(file):
		return isShared(other)
	case isClientSide(file), file == "main.go":
		return true
	}
	return !isClientSide(other)
}

// A resolvedSource is the source for this platform, without the function bodies of the CLI.
type resolvedSource struct {
	fset  *token.FileSet
	files []*ast.File
	types.Info
}

func resolveSource(t *testing.T) *resolvedSource {
	t.Helper()
	pkg, err := build.ImportDir(".", 0)
	if err != nil {
		t.Fatal(err)
	}
	src := &resolvedSource{fset: token.NewFileSet()}
	for _, name := range pkg.GoFiles {
		file, err := parser.ParseFile(src.fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && isClientSide(name) {
				f.Body = nil // saves time
			}
		}
		src.files = append(src.files, file)
	}
	// Without an importer, other packages are errors, but the package's own names are resolved.
	src.Uses, src.Defs = map[*ast.Ident]types.Object{}, map[*ast.Ident]types.Object{}
	(&types.Config{Error: func(error) {}}).Check("main", src.fset, src.files, &src.Info)
	return src
}

// TestFamilyDependencies checks mayUse for every use of a name, in the files of this platform.
func TestFamilyDependencies(t *testing.T) {
	t.Parallel()
	src := resolveSource(t)
	isResolved := false
	for id, object := range src.Uses {
		use, declaredIn := src.fset.Position(id.Pos()), src.fset.Position(object.Pos()).Filename
		if declaredIn != "" && !mayUse(use.Filename, declaredIn) {
			t.Errorf("%s may not use %s from %s; move one of them", use, id.Name, declaredIn)
		}
		if use.Filename == "main.go" && isClientSide(declaredIn) {
			isResolved = true
		}
	}
	if !isResolved {
		t.Error("found no use of the CLI in main.go, so names were not resolved")
	}
}

// TestWritePathIsIndependent checks that the write path knows nothing of HTTP: no function that it
// reaches uses a request, and none that takes a write uses the packages http and url. The functions
// of the Raft node do use those, to reach other nodes.
func TestWritePathIsIndependent(t *testing.T) {
	t.Parallel()
	src := resolveSource(t)
	decls := map[types.Object]*ast.FuncDecl{}
	var queue []*ast.FuncDecl
	for _, file := range src.files {
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok || f.Body == nil {
				continue
			}
			decls[src.Defs[f.Name]] = f
			if f.Recv == nil || mentions(f.Recv, "request") != nil { // a method of request is above the path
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
