//go:build !linux

package main

import (
	"errors"
	"os"
	"os/exec"
)

// mostVariable and mostVariables fit macOS, which has one limit for all variables, and Windows, which has one for each.
const mostVariable, mostVariables = 32<<10 - 2, 1<<20 - 64<<10

// adoptOrphans does nothing: elsewhere orphans belong to process 1.
func adoptOrphans() (changed <-chan os.Signal) { return nil }

func collectOrphans(int) {}

func stopWith(int) {}

// watchInput fails, because only Linux reports that another process has read from a pipe.
func watchInput() (arrived func() bool, err error) { return nil, errors.ErrUnsupported }

// A systemd is only on Linux.
type systemd struct{}

func standBeforeSystemd() *systemd { return nil }

func (*systemd) prepare(*exec.Cmd) {}

func (*systemd) beginRestart() {}

func (*systemd) leave() {}

func (*systemd) end() {}
