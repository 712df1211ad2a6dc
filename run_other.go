//go:build !linux

package main

import (
	"errors"
	"os"
	"os/exec"
)

// maxVariableSize and maxEnvSize fit macOS, which has one limit for all variables, and Windows, which has one for each.
const maxVariableSize, maxEnvSize = 32<<10 - 2, 1<<20 - 64<<10

// becomeSubreaper does nothing: elsewhere orphans belong to process 1.
func becomeSubreaper() (changed <-chan os.Signal) { return nil }

func reapOrphans(int) {}

func suspendWithChild(int) {}

// watchInput fails, because only Linux reports that another process has read from a pipe.
func watchInput() (arrived func() bool, err error) { return nil, errors.ErrUnsupported }

// A systemd is only on Linux.
type systemd struct{}

func newSystemdProxy() *systemd { return nil }

func (*systemd) prepare(*exec.Cmd) {}

func (*systemd) beginRestart() {}

func (*systemd) leave() {}

func (*systemd) end() {}
