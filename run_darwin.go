package main

import (
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	lastSignal = 31 // that Go's runtime knows; it stops at a question about a later one
	getTermios = unix.TIOCGETA
)

func setProcAttr(cmd *exec.Cmd, ownGroup bool) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: ownGroup}
}

// descendants returns the process group of a program, if somebody is left in it.
func descendants(program int, _ map[int]bool) []int {
	if program != 0 && signalProcess(-program, 0) == nil {
		return []int{-program}
	}
	return nil
}

// isDescendant reports whether a process runs because of this one.
func isDescendant(pid int) bool {
	for pid > 1 {
		p, err := unix.SysctlKinfoProc("kern.proc.pid", pid)
		if err != nil {
			return false
		}
		pid = int(p.Eproc.Ppid)
		if pid == os.Getpid() {
			return true
		}
	}
	return false
}
