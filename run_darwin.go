// This file holds the macOS process management of "confman run".

package main

import (
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	lastSignal = 31 // the Go runtime crashes when asked about a higher one
	getTermios = unix.TIOCGETA
)

func setProcAttr(cmd *exec.Cmd, newGroup bool) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: newGroup}
}

// descendants returns the child's process group as a negative PID, unless the group is empty.
func (c *child) descendants([]int) []int {
	if c.cmd != nil && signalProcess(-c.pid(), 0) == nil {
		return []int{-c.pid()}
	}
	return nil
}

func parentPID(pid int) (int, error) {
	info, err := unix.SysctlKinfoProc("kern.proc.pid", pid)
	if err != nil {
		return 0, err
	}
	return int(info.Eproc.Ppid), nil
}
