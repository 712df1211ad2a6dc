//go:build unix

package main

import (
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// envCaseSensitive says that path and PATH are two variables.
const envCaseSensitive = true

// systemVariables are variables that programs need on this system alone.
var systemVariables []string

// signals are those that confman run -signal can send, by name.
var signals = map[string]syscall.Signal{"HUP": syscall.SIGHUP, "USR1": syscall.SIGUSR1, "USR2": syscall.SIGUSR2, "TERM": syscall.SIGTERM, "INT": syscall.SIGINT}

// forwardedSignals are the signals that confman run hands to its command: all that a program can use.
var forwardedSignals = func() (all []os.Signal) {
	others := []syscall.Signal{
		syscall.SIGKILL, syscall.SIGSTOP, // nobody can catch them
		syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU, // they stop confman itself
		syscall.SIGCHLD, syscall.SIGPIPE, // about confman's own children and messages
		syscall.SIGURG, // Go's runtime sends it to itself
	}
	for s := syscall.Signal(1); s <= lastSignal; s++ {
		if !slices.Contains(others, s) {
			all = append(all, s)
		}
	}
	return all
}()

// terminalSignals are signals by which nobody wants anything of a program: its window has another size, and it goes on after Ctrl-Z.
var terminalSignals = []syscall.Signal{syscall.SIGWINCH, syscall.SIGCONT}

// ignoredSignals returns the signals that this process was started to ignore, so that its command does, too. Go's runtime keeps only two of them, and the
// others follow from who ignores them.
func ignoredSignals() (ignored []os.Signal) {
	if signal.Ignored(syscall.SIGHUP) { // nohup
		ignored = append(ignored, syscall.SIGHUP)
	}
	if signal.Ignored(syscall.SIGINT) { // a script that ends the line with &
		ignored = append(ignored, syscall.SIGINT, syscall.SIGQUIT)
	}
	if os.Getenv("SYSTEMD_EXEC_PID") == strconv.Itoa(os.Getpid()) { // systemd, without IgnoreSIGPIPE=no
		ignored = append(ignored, syscall.SIGPIPE)
	}
	return ignored
}

// become makes this process the command. It returns only if that fails.
func execCommand(cmd *exec.Cmd) error {
	if cmd.Err != nil {
		return cmd.Err
	}
	if ignored := ignoredSignals(); len(ignored) > 0 {
		signal.Ignore(ignored...)
	}
	return syscall.Exec(cmd.Path, cmd.Args, cmd.Environ())
}

// signalCommand sends a signal to a command.
func signalCommand(cmd *exec.Cmd, s syscall.Signal) { cmd.Process.Signal(s) }

// signalProcess sends a signal to a process, or to a group if the number is negative.
func signalProcess(pid int, s syscall.Signal) error { return syscall.Kill(pid, s) }

// terminate tells a process to end, or a group if the number is negative. One that was stopped by Ctrl-Z hears of it when it goes on.
func terminate(pid int) {
	syscall.Kill(pid, syscall.SIGTERM)
	syscall.Kill(pid, syscall.SIGCONT)
}

// raise ends this process by a signal.
func raise(s syscall.Signal) {
	signal.Reset(s)
	syscall.Kill(os.Getpid(), s)
}

// hasTerminal reports whether this process belongs to a terminal, whose keys send signals.
func hasTerminal() bool {
	_, ok := foregroundGroup()
	return ok
}

// inForeground reports whether the keys of a terminal, such as Ctrl-C, send signals to this process and its group now.
func inForeground() bool {
	group, ok := foregroundGroup()
	return ok && group == unix.Getpgrp()
}

// foregroundGroup returns the process group that has the terminal now.
func foregroundGroup() (group int, ok bool) {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return 0, false
	}
	defer tty.Close()
	group, err = unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return group, err == nil
}

// childUsesTerminal reports whether a program below this process uses the terminal itself, as shells, editors and prompts do: then a group of its own has
// the terminal, or keys do not wait for the end of a line. While somebody else has the terminal, its state says nothing about the program.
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

// isInLineMode reports whether a terminal collects lines and shows what is typed, so that a message does no harm on it. It is true without a terminal.
func isInLineMode() bool {
	lines, echo := terminalMode()
	return lines && (echo || !echoesAtStart)
}

// echoesAtStart says whether the terminal showed what is typed before any program ran. Prompts for passwords stop that, and some windows never do it.
var _, echoesAtStart = terminalMode()

// terminalMode reports whether the terminal collects lines, and whether it shows what is typed. Without one both are true.
func terminalMode() (lines, echo bool) {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return true, true
	}
	defer tty.Close()
	state, err := unix.IoctlGetTermios(int(tty.Fd()), getTermios)
	if err != nil {
		return true, true
	}
	return state.Lflag&unix.ICANON != 0, state.Lflag&unix.ECHO != 0
}

// canPrintNotice reports whether a message would not disturb what a program draws.
func canPrintNotice() bool { return !term.IsTerminal(int(os.Stderr.Fd())) || isInLineMode() }

// isAppendMode reports whether whatever is written goes to the end of a file.
func isAppendMode(f *os.File) bool {
	flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFL, 0)
	return err == nil && flags&unix.O_APPEND != 0
}
