// The os family holds system calls and file helpers.
//
// This file holds what concerns the process as a whole. os_file.go has the portable file helpers,
// os_log.go the queue for standard error, and the other files are specific to a platform.

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

const isWindows = runtime.GOOS == "windows"

// errUsage matches every error in the arguments or the configuration file. These exit with status
// 2.
var errUsage = errors.New("usage")

type usageError string

func (m usageError) Error() string { return string(m) }

func (m usageError) Is(e error) bool { return e == errUsage }

func usageErrorf(format string, args ...any) error { return usageError(fmt.Sprintf(format, args...)) }

// containerMarkers are files that Docker and Podman create in their containers.
var containerMarkers = []string{"/.dockerenv", "/run/.containerenv"}

// inContainer reports whether the process runs in a container, where files may be ephemeral.
func inContainer() bool {
	return slices.ContainsFunc(containerMarkers, fileExists) || os.Getenv("KUBERNETES_SERVICE_HOST") != ""
}

// version returns the module version that the go command derived from the tag or commit, or "devel"
// if there is none. The result includes the commit if it is known.
func version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "devel"
	}
	v := info.Main.Version
	if v == "" || v == "(devel)" {
		return "devel"
	}

	for _, s := range info.Settings {
		commit := fmt.Sprintf("%.12s", s.Value)
		if s.Key == "vcs.revision" && !strings.Contains(v, commit) { // only a pseudo-version includes it
			v += "+" + commit
		}
	}
	return v
}

// programName returns the shell command that runs this program again. Under "go run", os.Args[0] is
// a temporary file.
func programName() string {
	if strings.Contains(filepath.ToSlash(os.Args[0]), "/go-build") {
		return "go run ."
	}
	if isWindows { // its shells do not run a name in single quotes
		return os.Args[0]
	}
	return shellQuote(os.Args[0])
}
