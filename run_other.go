//go:build !linux

// This file holds stubs for the Linux-only features of "confman run".

package main

import (
	"os"
	"os/exec"
)

// These limits suit both Windows, which limits each variable, and macOS, which limits the total.
const maxVariableSize, maxEnvSize = 32<<10 - 2, 1<<20 - 64<<10

type lifeline struct{}

func newLifeline(int) lifeline { return lifeline{} }

func (lifeline) release() {}

// becomeSubreaper does nothing, so orphans are adopted by PID 1.
func becomeSubreaper() chan os.Signal { return nil }

func reapOrphans(...int) (isDone bool) { return true }

// isAdopted returns true, because the descendants can only be signaled together.
func isAdopted(int) bool { return true }

// isSetByCaller returns true, except for a job of launchd.
func isSetByCaller(string) bool { return os.Getppid() != 1 }

func detachedOrphans() map[int]string { return nil }

func suspendWithChild(int) {}

func pingUntilStart() (stop func()) { return func() {} }

type systemdProxy struct{}

func newSystemdProxy() *systemdProxy { return nil }

func (*systemdProxy) prepare(*exec.Cmd) {}

func (*systemdProxy) beginRestart() {}

func (*systemdProxy) beginStop() {}

func (*systemdProxy) close() {}
