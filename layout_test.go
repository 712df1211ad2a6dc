// Tests of the dependency rules of the package.

package main

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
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
	}, "cli.go", "cli_*.go", "run*.go")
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

// TestServerIsIndependent checks that the server, and the code that it shares with the CLI, use no
// name from the CLI's files. Only main.go knows both.
func TestServerIsIndependent(t *testing.T) {
	t.Parallel()
	isCLI := regexp.MustCompile(`^(cli|client|run|secret_password)[._]`).MatchString
	pkg, err := build.ImportDir(".", 0)
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range pkg.GoFiles {
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && isCLI(name) {
				f.Body = nil // saves time
			}
		}
		files = append(files, file)
	}
	// Without an importer, other packages are errors, but the package's own names are resolved.
	info := types.Info{Uses: map[*ast.Ident]types.Object{}}
	(&types.Config{Error: func(error) {}}).Check("main", fset, files, &info)

	usesInMain := 0
	for id, object := range info.Uses {
		use, declaration := fset.Position(id.Pos()), fset.Position(object.Pos())
		switch {
		case !isCLI(declaration.Filename) || isCLI(use.Filename):
		case use.Filename == "main.go":
			usesInMain++
		default:
			t.Errorf("%s uses %s from %s; move it to a shared file", use, id.Name, declaration.Filename)
		}
	}
	if usesInMain == 0 {
		t.Error("found no use of the CLI in main.go, so names were not resolved")
	}
}

// TestConsoleLineLength checks that the source of the web UI stays within 120 columns.
func TestConsoleLineLength(t *testing.T) {
	names, _ := fs.Glob(uiFiles, "console/*")
	if len(names) == 0 {
		t.Fatal("the web UI has no files")
	}
	for _, name := range names {
		for i, line := range strings.Split(text(t, name), "\n") {
			if n := utf8.RuneCountInString(line); n > 120 {
				t.Errorf("%s:%d has %d columns", name, i+1, n)
			}
		}
	}
}
