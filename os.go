// The os family holds system calls and file helpers. It serves the server and the CLI, so it may
// use only the shared files: api, config, format, os, util and secret.go.
//
// This file holds what concerns the process as a whole. os_file.go has the portable file helpers,
// os_log.go the queue for standard error, and the other files are specific to a platform.

package main

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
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
