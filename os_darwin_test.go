// Test helpers for macOS. os_linux_test.go has the same helpers.

package main

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// useRAMDisk does nothing, because macOS has none by default.
func useRAMDisk() {}

// unlockTerminal allows the other side of a pseudoterminal to be opened, and returns its path.
func unlockTerminal(ptmx int) (path string, err error) {
	for _, request := range []uint{unix.TIOCPTYGRANT, unix.TIOCPTYUNLK} {
		if err := unix.IoctlSetInt(ptmx, request, 0); err != nil {
			return "", err
		}
	}
	var name [128]byte // the size is part of the request
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(ptmx), unix.TIOCPTYGNAME, uintptr(unsafe.Pointer(&name)))
	if errno != 0 {
		return "", errno
	}
	return unix.ByteSliceToString(name[:]), nil
}

// isProcessAlive reports whether a process exists and is not a zombie.
func isProcessAlive(pid int) bool {
	const zombie = 5 // SZOMB in sys/proc.h
	p, err := unix.SysctlKinfoProc("kern.proc.pid", pid)
	return err == nil && p.Proc.P_stat != zombie
}

// killChild kills the child, which may be ignoring SIGTERM.
func (svc *service) killChild() {
	all, _ := unix.SysctlKinfoProcSlice("kern.proc.all")
	for _, p := range all {
		if int(p.Eproc.Ppid) == svc.cmd.Process.Pid {
			syscall.Kill(int(p.Proc.P_pid), syscall.SIGKILL)
		}
	}
}
