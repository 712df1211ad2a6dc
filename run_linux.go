// This file holds the Linux process management of "confman run": reaping orphans, and job control.

package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	maxVariableSize = 128<<10 - 2    // name plus value
	maxEnvSize      = 2<<20 - 64<<10 // all variables, approximately

	lastSignal = 64
	getTermios = unix.TCGETS
)

// setProcAttr arranges for cmd to die with this process, so that killing confman kills the command
// too. If newGroup is set, the command gets its own process group.
func setProcAttr(cmd *exec.Cmd, newGroup bool) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: newGroup, Pdeathsig: syscall.SIGKILL}
}

// A lifeline kills a process group when this process dies, even by SIGKILL. Pdeathsig reaches only the
// child, which may be a wrapper such as npm.
//
// It holds both ends of a pipe. When one is closed, the kernel signals the owner of the other. The order
// in which they close varies, so the group owns both.
type lifeline []int

// newLifeline returns an empty lifeline if the system has no pipe to spare.
func newLifeline(group int) lifeline {
	ends := make([]int, 2)
	if err := unix.Pipe2(ends, unix.O_CLOEXEC); err != nil {
		return nil
	}
	for _, fd := range ends {
		unix.FcntlInt(uintptr(fd), unix.F_SETOWN, -group)
		unix.FcntlInt(uintptr(fd), unix.F_SETSIG, int(unix.SIGKILL))
		unix.FcntlInt(uintptr(fd), unix.F_SETFL, unix.O_ASYNC)
	}
	return ends
}

// release closes the lifeline, and spares what is left of the group.
func (l lifeline) release() {
	for _, fd := range l {
		unix.FcntlInt(uintptr(fd), unix.F_SETFL, 0)
	}
	for _, fd := range l {
		unix.Close(fd)
	}
}

// becomeSubreaper makes this process adopt its orphaned descendants, as PID 1 does. The channel
// receives a signal when a child exits or stops.
func becomeSubreaper() chan os.Signal {
	unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	sigchld := make(chan os.Signal, 1)
	signal.Notify(sigchld, syscall.SIGCHLD)
	// Ctrl-Z must stop the supervisor only if it stops the child; see suspendWithChild.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTSTP)
	return sigchld
}

// suspendWithChild stops this process if the child is stopped, so that the shell regains the
// terminal. "fg" resumes both.
func suspendWithChild(child int) {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_PID, child, &info, unix.WSTOPPED|unix.WNOHANG, nil)
	if err != nil || info.Signo == 0 {
		return
	}
	// The Go runtime never restores the default action of a signal that it has caught, so call
	// sigaction directly. A zeroed struct means SIG_DFL.
	var defaultAction, saved [4]uint64
	const sigsetSize = 8
	unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(unix.SIGTSTP),
		uintptr(unsafe.Pointer(&defaultAction)), uintptr(unsafe.Pointer(&saved)), sigsetSize, 0, 0)
	unix.Tgkill(os.Getpid(), unix.Gettid(), unix.SIGTSTP) // returns after fg
	unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(unix.SIGTSTP), uintptr(unsafe.Pointer(&saved)), 0, sigsetSize, 0, 0)
}

// reapOrphans reaps the zombie children except the given ones, which an exec.Cmd waits for. The
// kernel reveals one zombie at a time, so it returns false if one of those may be hiding others.
func reapOrphans(except ...int) (isDone bool) {
	for {
		pid := firstZombie()
		if pid == 0 {
			return true
		}
		if slices.Contains(except, pid) {
			return false
		}
		if reaped, _ := syscall.Wait4(pid, nil, syscall.WNOHANG, nil); reaped != pid {
			return false
		}
	}
}

// firstZombie returns a child that has exited, without reaping it, or 0 if there is none.
func firstZombie() int {
	var info unix.Siginfo
	if unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != nil {
		return 0
	}
	// unix.Siginfo does not expose si_pid, which starts a union that is aligned like a pointer.
	type childInfo struct {
		_   [3]int32
		_   [0]uintptr
		pid int32
	}
	return int((*childInfo)(unsafe.Pointer(&info)).pid)
}

// descendants returns the live descendants of this process, except the subtrees rooted at exclude.
// It omits those in another session, which have detached on purpose, unless su or runuser has
// started that session. It records such sessions in c, because only a live su identifies them.
func (c *child) descendants(exclude []int) (pids []int) {
	if !hasChildren() {
		return nil
	}
	byParent := map[int][]process{}
	for _, p := range processes() {
		if !slices.Contains(exclude, p.pid) {
			byParent[p.parent] = append(byParent[p.parent], p)
		}
	}
	ownSession, _ := unix.Getsid(0)
	isIncluded := func(p process) bool { return p.session == ownSession || slices.Contains(c.suSessions, p.session) }

	tree := []process{{pid: os.Getpid()}}
	for i := 0; i < len(tree); i++ {
		parent := tree[i]
		isSu := parent.name == "su" || parent.name == "runuser"
		isOwnSu := isSu && isIncluded(parent)
		for _, p := range byParent[parent.pid] {
			if isOwnSu && !isIncluded(p) {
				c.suSessions = append(c.suSessions, p.session)
			}
			tree = append(tree, p)
		}
		delete(byParent, parent.pid) // a PID that is reused during the scan could form a cycle
	}
	for _, p := range tree[1:] {
		if !p.zombie && isIncluded(p) {
			pids = append(pids, p.pid)
		}
	}
	return pids
}

// isAdopted reports whether this process has become the parent of one of the child's descendants.
func isAdopted(pid int) bool {
	parent, _ := parentPID(pid)
	return parent == os.Getpid()
}

// detachedOrphans returns, by PID, the names of the live children that are in another session.
func detachedOrphans() map[int]string {
	if !hasChildren() {
		return nil
	}
	names := map[int]string{}
	session, _ := unix.Getsid(0)
	for _, p := range processes() {
		isLiveChild := p.parent == os.Getpid() && !p.zombie
		if isLiveChild && p.session != session {
			names[p.pid] = p.name
		}
	}
	return names
}

// hasChildren reports whether this process has any children. It is cheaper than scanning /proc.
func hasChildren() bool {
	return unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != unix.ECHILD
}

// A process holds the relevant fields of /proc/PID/stat.
type process struct {
	pid, parent, session int
	name                 string
	zombie               bool
}

// processes lists all visible processes. It returns nil if /proc belongs to another PID namespace.
func processes() (all []process) {
	if self, err := os.Readlink("/proc/self"); err != nil || self != strconv.Itoa(os.Getpid()) {
		return nil
	}
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		if p, err := readProcess(pid); err == nil { // it may have exited
			all = append(all, p)
		}
	}
	return all
}

// isSetByCaller reports whether the caller has set an inherited variable. It is merely a default if it
// comes from a unit or an image, in which case every ancestor there has started with it.
func isSetByCaller(name string) bool {
	assignment := name + "=" + os.Getenv(name)
	for p, err := readProcess(os.Getppid()); err == nil; p, err = readProcess(p.parent) {
		if p.name == "systemd" { // it also adopts orphans, and sshd, sudo and cron pass on none of its variables
			return os.Getenv("INVOCATION_ID") == ""
		}
		// Another user's process is unreadable, and a server that sets its title overwrites the variables.
		environ, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.pid))
		if bytes.Contains(environ, []byte("=")) && !slices.Contains(strings.Split(string(environ), "\x00"), assignment) {
			return true
		}
	}
	const hostNamespace = "pid:[4026531836]" // PROC_PID_INIT_INO
	namespace, err := os.Readlink("/proc/self/ns/pid")
	return err != nil || namespace == hostNamespace
}

func parentPID(pid int) (int, error) {
	p, err := readProcess(pid)
	return p.parent, err
}

func readProcess(pid int) (process, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return process{}, err
	}
	// 4712 (command name) S 4711 4712 4600 ...
	head, tail := bytes.IndexByte(stat, '('), bytes.LastIndexByte(stat, ')')
	if head < 0 || tail < head {
		return process{}, fmt.Errorf("process %d has no name", pid)
	}
	p := process{pid: pid, name: string(stat[head+1 : tail])}
	var state string
	var group int
	_, err = fmt.Sscan(string(stat[tail+1:]), &state, &p.parent, &group, &p.session)
	p.zombie = state == "Z"
	return p, err
}
