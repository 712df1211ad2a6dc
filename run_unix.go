//go:build unix

// This file holds the Unix signal and terminal handling of "confman run".

package main

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

const envCaseSensitive = true

// reloadSignals are the valid values of -signal.
var reloadSignals = map[string]syscall.Signal{
	"HUP": syscall.SIGHUP, "INT": syscall.SIGINT, "TERM": syscall.SIGTERM,
	"USR1": syscall.SIGUSR1, "USR2": syscall.SIGUSR2,
}

// stopSignalNames are the valid values of -stop-signal.
var stopSignalNames = map[string]syscall.Signal{
	"TERM": syscall.SIGTERM, "INT": syscall.SIGINT, "QUIT": syscall.SIGQUIT, "HUP": syscall.SIGHUP,
	"USR1": syscall.SIGUSR1, "USR2": syscall.SIGUSR2, "WINCH": syscall.SIGWINCH,
}

// forwardedSignals are the signals that the supervisor passes on to the child.
var forwardedSignals = func() (all []os.Signal) {
	excluded := []syscall.Signal{
		syscall.SIGKILL, syscall.SIGSTOP, // cannot be caught
		syscall.SIGCHLD, syscall.SIGPIPE, // concern the supervisor's own children and output
		syscall.SIGURG, // used by the Go runtime for preemption
	}
	if hasTerminal() { // job control must stop the supervisor itself
		excluded = append(excluded, syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU)
	}
	for sig := syscall.Signal(1); sig <= lastSignal; sig++ {
		if !slices.Contains(excluded, sig) {
			all = append(all, sig)
		}
	}
	return all
}()

// terminalSignals are side effects of resizing a window or resuming a job. A child that fails after
// receiving one is still rolled back.
var terminalSignals = []syscall.Signal{syscall.SIGWINCH, syscall.SIGCONT}

// shellIgnoredSignals are the stop signals that a start script may ignore before it starts the
// server, so sending one does not prove that the server is draining.
var shellIgnoredSignals = []syscall.Signal{syscall.SIGQUIT, syscall.SIGWINCH}

// ignoredSignals returns the signals that were ignored when this process started, so that the child
// can inherit that. The Go runtime preserves only SIGHUP and SIGINT; the others are inferred.
func ignoredSignals() (ignored []os.Signal) {
	if signal.Ignored(syscall.SIGHUP) { // nohup
		ignored = append(ignored, syscall.SIGHUP)
	}
	if signal.Ignored(syscall.SIGINT) { // a background job of a script
		ignored = append(ignored, syscall.SIGINT, syscall.SIGQUIT)
	}
	if os.Getenv("SYSTEMD_EXEC_PID") == strconv.Itoa(os.Getpid()) { // IgnoreSIGPIPE defaults to yes
		ignored = append(ignored, syscall.SIGPIPE)
	}
	return ignored
}

// execCommand replaces this process with cmd, which inherits the ignored signals. It returns only on
// failure.
func execCommand(cmd *exec.Cmd, ignored []os.Signal) error {
	if cmd.Err != nil {
		return cmd.Err
	}
	flushStderr()
	if len(ignored) > 0 {
		signal.Ignore(ignored...)
	}
	return syscall.Exec(cmd.Path, cmd.Args, cmd.Environ())
}

// shellCommand returns a command that runs a command line, in a process group of its own.
func shellCommand(line string) *exec.Cmd {
	cmd := exec.Command("/bin/sh", "-c", line)
	setProcAttr(cmd, true)
	return cmd
}

// leaveProcessGroup moves this process into a group of its own. It has no effect on the leader of a
// group, which then forwards a signal to the group that its child has received already.
func leaveProcessGroup() { syscall.Setpgid(0, 0) }

// killGroup kills a command that has a process group of its own, and whatever it has started.
func killGroup(cmd *exec.Cmd) { syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }

// signal signals the child alone. As without a supervisor, notifying its own children is its job.
func (c *child) signal(sig syscall.Signal) {
	c.noteSessions() // the signal may end a su
	c.cmd.Process.Signal(sig)
}

// signalProcess signals a process, or a process group if pid is negative.
func signalProcess(pid int, sig syscall.Signal) error { return syscall.Kill(pid, sig) }

// terminate sends SIGTERM like signalProcess, and resumes the target in case it is stopped.
func terminate(pid int) {
	syscall.Kill(pid, syscall.SIGTERM)
	syscall.Kill(pid, syscall.SIGCONT)
}

// raise sends a signal to this process, with the default action restored.
func raise(sig syscall.Signal) {
	signal.Reset(sig)
	syscall.Kill(os.Getpid(), sig)
}

// isDescendant reports whether pid is a descendant of this process.
func isDescendant(pid int) bool {
	for pid > 1 {
		parent, err := parentPID(pid)
		if err != nil {
			return false
		}
		if parent == os.Getpid() {
			return true
		}
		pid = parent
	}
	return false
}

// hasTerminal reports whether this process has a controlling terminal.
func hasTerminal() bool {
	_, ok := foregroundGroup()
	return ok
}

// inForeground reports whether this process is in the foreground group, which receives Ctrl-C.
func inForeground() bool {
	group, ok := foregroundGroup()
	return ok && group == unix.Getpgrp()
}

// foregroundGroup returns the foreground process group of the controlling terminal.
func foregroundGroup() (group int, ok bool) {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return 0, false
	}
	defer tty.Close()
	group, err = unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return group, err == nil
}

// childUsesTerminal reports whether a descendant is interactive, like a shell, editor or prompt: it
// has put its own process group in the foreground, or has changed the terminal mode. The mode is
// meaningless while an unrelated group is in the foreground.
func childUsesTerminal() bool {
	group, ok := foregroundGroup()
	if !ok {
		return false
	}
	if group == unix.Getpgrp() {
		return !isInLineMode()
	}
	return isDescendant(group)
}

// canPrintNotice reports whether writing to stderr would leave the child's display intact.
func canPrintNotice() bool { return !term.IsTerminal(int(os.Stderr.Fd())) || isInLineMode() }

// isInLineMode reports whether the terminal, if any, is in canonical mode with echo unchanged.
func isInLineMode() bool {
	canonical, echo := terminalMode()
	echoTurnedOff := initialEcho && !echo
	return canonical && !echoTurnedOff
}

// initialEcho records whether echo was on at startup. Password prompts turn it off, but some
// terminals never have it on.
var _, initialEcho = terminalMode()

// terminalMode returns the ICANON and ECHO flags. Both are true if there is no terminal.
func terminalMode() (canonical, echo bool) {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return true, true
	}
	defer tty.Close()
	termios, err := unix.IoctlGetTermios(int(tty.Fd()), getTermios)
	if err != nil {
		return true, true
	}
	return termios.Lflag&unix.ICANON != 0, termios.Lflag&unix.ECHO != 0
}

// isSameStream reports whether two standard streams lead to one file, pipe or terminal.
func isSameStream(a, b *os.File) bool {
	infoA, errA := a.Stat()
	infoB, errB := b.Stat()
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// isBrokenPipe reports whether a write has failed because its reader has exited.
func isBrokenPipe(err error) bool { return errors.Is(err, syscall.EPIPE) }

// awaitReaderExit blocks until a pipe or a socket has lost its reader, possibly forever. It returns false
// if it cannot tell.
func awaitReaderExit(f *os.File) bool {
	fds := []unix.PollFd{{Fd: int32(f.Fd())}}
	for {
		if _, err := unix.Poll(fds, -1); err != unix.EINTR {
			return fds[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
		}
	}
}

// A jobObject exists only on Windows.
type jobObject struct{}

func (jobObject) release() {}

func (c *child) start() error { return c.cmd.Start() }
