package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxVariableSize is how long the name and the value of an environment variable may be, together. All variables may have
// about maxEnvSize.
const maxVariableSize, maxEnvSize = 128<<10 - 2, 2<<20 - 64<<10

const (
	lastSignal = 64
	getTermios = unix.TCGETS
)

// tie has a command killed when confman is killed, as whoever kills a program expects. On request it gets a process group of its own.
func setProcAttr(cmd *exec.Cmd, ownGroup bool) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: ownGroup, Pdeathsig: syscall.SIGKILL}
}

// becomeSubreaper makes this process the parent of whatever its children leave behind, as process 1 is without being
// asked. changed rings when a child has ended or stopped.
func becomeSubreaper() (changed <-chan os.Signal) {
	unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGCHLD)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTSTP) // Ctrl-Z stops confman when it has stopped the program, see suspendWithChild
	return c
}

// suspendWithChild stops this process if a child is stopped, so that the shell which has started both takes the terminal back. fg continues both.
func suspendWithChild(child int) {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_PID, child, &info, unix.WSTOPPED|unix.WNOHANG, nil)
	isStopped := err == nil && info.Signo != 0
	if !isStopped {
		return
	}
	// A signal that Go's runtime has caught once never does again what it does by default, which a zero asks the kernel for.
	var byDefault, caught [4]uint64
	const size = 8 // of a set of signals
	unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(unix.SIGTSTP), uintptr(unsafe.Pointer(&byDefault)), uintptr(unsafe.Pointer(&caught)), size, 0, 0)
	unix.Tgkill(os.Getpid(), unix.Gettid(), unix.SIGTSTP) // returns after fg
	unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(unix.SIGTSTP), uintptr(unsafe.Pointer(&caught)), 0, size, 0, 0)
}

// reapOrphans asks for the status of the children that have ended, but for that of a program, so that the kernel can
// forget them.
func reapOrphans(program int) {
	if !hasChildren() {
		return
	}
	for _, p := range processes() {
		if p.parent == os.Getpid() && p.ended && p.pid != program {
			syscall.Wait4(p.pid, nil, syscall.WNOHANG, nil)
		}
	}
}

// descendants returns the processes that run because of this one, without strangers and what they have started. What has
// made a session of its own is left out: so a process says that it means to stay.
func descendants(_ int, strangers map[int]bool) (pids []int) {
	if !hasChildren() {
		return nil
	}
	all := processes()
	below := map[int]bool{os.Getpid(): true}
	session, _ := unix.Getsid(0)
	for found := true; found; {
		found = false
		for _, p := range all {
			if below[p.pid] || !below[p.parent] || strangers[p.pid] {
				continue
			}
			below[p.pid], found = true, true
			if !p.ended && p.session == session {
				pids = append(pids, p.pid)
			}
		}
	}
	return pids
}

// isDescendant reports whether a process runs because of this one.
func isDescendant(pid int) bool {
	for pid > 1 {
		p, err := readProcess(pid)
		if err != nil {
			return false
		}
		if p.parent == os.Getpid() {
			return true
		}
		pid = p.parent
	}
	return false
}

// hasChildren reports whether there is any child. To look through all processes of a machine takes longer.
func hasChildren() bool {
	return unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != unix.ECHILD
}

// A process is one of this machine.
type process struct {
	pid, parent, session int
	ended                bool // its parent has not asked for its status yet
}

// processes returns all processes that this one can see. It returns none if /proc shows those of another namespace.
func processes() (all []process) {
	self, err := os.Readlink("/proc/self")
	if err != nil || self != strconv.Itoa(os.Getpid()) {
		return nil
	}
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		p, err := readProcess(pid)
		if err == nil { // else it has ended meanwhile
			all = append(all, p)
		}
	}
	return all
}

func readProcess(pid int) (process, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return process{}, err
	}
	// 4712 (name of the program) S 4711 4712 4600 ...
	p := process{pid: pid}
	var state string
	var group int
	_, err = fmt.Sscan(string(text[bytes.LastIndexByte(text, ')')+1:]), &state, &p.parent, &group, &p.session)
	p.ended = state == "Z"
	return p, err
}

// watchInput returns a function that reports whether data has arrived on standard input, a pipe or
// a socket, even if it has been read since. It must be called before the child starts.
func watchInput() (arrived func() bool, err error) {
	if hasQueuedBytes(0) {
		return func() bool { return true }, nil
	}
	// The child may consume data before poll sees it, but inotify reports the read. The event is
	// never dequeued, so the descriptor stays readable.
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	if err != nil {
		return nil, err
	}
	if _, err := unix.InotifyAddWatch(watch, "/proc/self/fd/0", unix.IN_ACCESS); err != nil {
		unix.Close(watch)
		return nil, err
	}
	// inotify does not report recv(2), so also try to see the data while it is still queued.
	var seen atomic.Bool
	go func() { seen.Store(awaitInput(watch)) }()
	return func() bool { return seen.Load() || hasQueuedBytes(0) || hasQueuedBytes(watch) }, nil
}

// hasQueuedBytes reports whether a pipe, socket or inotify descriptor has data to read.
func hasQueuedBytes(fd int) bool {
	n, _ := unix.IoctlGetInt(fd, unix.TIOCINQ)
	return n > 0
}

// awaitInput waits until something has come on standard input, a pipe or a socket. It does not return if nothing comes.
func awaitInput(watch int) bool {
	input := unix.PollFd{Fd: 0, Events: unix.POLLIN | unix.POLLRDHUP}
	reads := unix.PollFd{Fd: int32(watch), Events: unix.POLLIN}
	for {
		fds := []unix.PollFd{input, reads}
		_, err := unix.Poll(fds, -1)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return false
		}
		if hasQueuedBytes(0) || fds[1].Revents != 0 {
			return true
		}
		if fds[0].Revents&^unix.POLLIN != 0 { // nobody writes to it any more
			input.Fd = -1
		}
	}
}
