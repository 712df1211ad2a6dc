package main

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"

	"golang.org/x/sys/windows"
)

const envCaseSensitive = false

var systemVariables = []string{"APPDATA", "COMSPEC", "LOCALAPPDATA", "PATHEXT", "PROGRAMDATA", "SYSTEMROOT", "TEMP", "TMP", "USERPROFILE", "WINDIR"}

// signals is empty: Windows has none that a program could be sent.
var signals = map[string]syscall.Signal{}

var forwardedSignals = []os.Signal{os.Interrupt, syscall.SIGTERM}

var terminalSignals []syscall.Signal

func ignoredSignals() []os.Signal { return nil }

// become is left to systems where a process can do that. Here confman waits for the program.
func execCommand(*exec.Cmd) error { return errors.ErrUnsupported }

func raise(syscall.Signal) {}

// hasTerminal is true, because a console tells all its programs of Ctrl-C.
func hasTerminal() bool { return true }

func inForeground() bool { return true }

// childUsesTerminal reports whether keys do not wait for the end of a line, as in editors and at prompts.
func childUsesTerminal() bool {
	var mode uint32
	err := windows.GetConsoleMode(windows.Handle(os.Stdin.Fd()), &mode)
	return err == nil && mode&windows.ENABLE_LINE_INPUT == 0
}

func canPrintNotice() bool { return !childUsesTerminal() }

// isAppendMode reports whether a file had something in it when it was opened for writing: the system does not say more.
func isAppendMode(f *os.File) bool {
	end, err := f.Seek(0, io.SeekCurrent)
	return err == nil && end > 0
}

// groupLeader is how confman is called to start a program in a process group of its own. Only a whole group can be sent Ctrl-Break, and in a new group
// nobody hears of Ctrl-C until its first process wants to.
const groupLeader = "confman: a program in a group"

func setProcAttr(cmd *exec.Cmd, _ bool) {
	exe, err := os.Executable()
	if err != nil || cmd.Err != nil {
		return
	}
	cmd.Args = append([]string{groupLeader, cmd.Path}, cmd.Args...)
	cmd.Path = exe
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_NEW_PROCESS_GROUP}
}

func init() {
	if os.Args[0] != groupLeader {
		return
	}
	windows.NewLazySystemDLL("kernel32.dll").NewProc("SetConsoleCtrlHandler").Call(0, 0) // Ctrl-C counts again
	signal.Notify(make(chan os.Signal, 1), forwardedSignals...)                          // the program decides
	cmd := &exec.Cmd{Path: os.Args[1], Args: os.Args[2:], Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
	if err := cmd.Start(); err != nil {
		os.Exit(int(reportStartError(os.Args[1], err)))
	}
	cmd.Wait()
	os.Exit(cmd.ProcessState.ExitCode())
}

// signalCommand asks a command to end, as Ctrl-Break does. SIGKILL, or a command that has no console, ends it and what it has started.
func signalCommand(cmd *exec.Cmd, s syscall.Signal) {
	if s != syscall.SIGKILL && windows.GenerateConsoleCtrlEvent(windows.CTRL_BREAK_EVENT, uint32(cmd.Process.Pid)) == nil {
		return
	}
	if exec.Command("taskkill", "/T", "/F", "/PID", strconv.Itoa(cmd.Process.Pid)).Run() != nil {
		cmd.Process.Kill()
	}
}

func signalProcess(int, syscall.Signal) error { return errors.ErrUnsupported }

func terminate(int) {}

func descendants(int, map[int]bool) []int { return nil }
