// Small things that all storeys use.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/term"
)

// hostPort joins the two. An IPv6 address gets its brackets.
func hostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

// globIn returns the paths below dir that match a slash-separated pattern. Unlike filepath.Glob, it
// takes dir literally, so dir may contain characters such as "[". I/O errors are ignored.
func globIn(dir, pattern string) []string {
	paths, _ := fs.Glob(os.DirFS(filepath.Clean(dir)), pattern) // fails only for a malformed pattern
	for i, path := range paths {
		paths[i] = filepath.Join(dir, path)
	}
	return paths
}

// rest waits before something is tried again. It returns false if ctx ends before that.
func rest(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// await waits until f holds. It returns false if ctx ends before that. It is for what tells nobody that it has changed.
func await(ctx context.Context, f func() bool) bool {
	for !f() {
		if !rest(ctx, 10*time.Millisecond) {
			return false
		}
	}
	return true
}

// containerMarks are files that Docker and Podman put into containers.
var containerMarks = []string{"/.dockerenv", "/run/.containerenv"}

// isContainer reports whether files that are made here are lost with a container.
func isContainer() bool {
	return slices.ContainsFunc(containerMarks, fileExists) || os.Getenv("KUBERNETES_SERVICE_HOST") != ""
}

// version is the module's version, which the go command makes of the tag or commit that it builds, or devel if it knows
// neither. It names the commit.
func version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Version == "" || info.Main.Version == "(devel)" {
		return "devel"
	}
	v := info.Main.Version
	for _, s := range info.Settings {
		commit := fmt.Sprintf("%.12s", s.Value)
		if s.Key == "vcs.revision" && !strings.Contains(v, commit) { // a tag does not name it
			v += "+" + commit
		}
	}
	return v
}

// calledAs is how this program was called. go run gives it a name that is gone when it ends.
func calledAs() string {
	if strings.Contains(os.Args[0], "/go-build") {
		return "go run ."
	}
	return quote(os.Args[0])
}

// ownAgain adds to an error about a directory of this user's own how he gets it back, if it is root's since sudo confman login.
func ownAgain(dir string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	for !fileExists(dir) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	return fmt.Errorf(`%w; if sudo has made it, this gives it back to you: sudo chown -R "$(id -u)" %s`, err, quote(dir))
}

// terminal reports whether a person reads or writes a file on a terminal.
func terminal(f *os.File) bool {
	return term.IsTerminal(int(f.Fd()))
}

// maxInput limits what is read from standard input or from a file that a user names. It leaves room
// for the largest namespace (maxText) encoded as UTF-16.
const maxInput = 32 << 20

// inputTooLarge returns the error for a source that exceeds maxInput.
func inputTooLarge(source string) error {
	return fmt.Errorf("%s exceeds the input limit of %d MiB", source, maxInput>>20)
}

// readInput is io.ReadAll limited to maxInput bytes. source names r in the error.
func readInput(r io.Reader, source string) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxInput+1))
	if len(b) > maxInput {
		return nil, inputTooLarge(source)
	}
	return b, err
}

// readInputFile is os.ReadFile limited to maxInput bytes.
func readInputFile(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readInput(f, name)
}
