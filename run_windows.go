// This file holds the Windows process and console handling of "confman run". See run_unix.go for
// the contracts of the functions.

package main

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

const envCaseSensitive = false

var (
	forwardedSignals    = []os.Signal{os.Interrupt, syscall.SIGTERM}
	reloadSignals       map[string]syscall.Signal // Windows has none
	stopSignalNames     map[string]syscall.Signal // likewise
	terminalSignals     []syscall.Signal
	shellIgnoredSignals []syscall.Signal
)

func ignoredSignals() []os.Signal { return nil }

// execCommand fails because Windows has no exec. The supervisor waits for the child instead.
func execCommand(*exec.Cmd, []os.Signal) error { return errors.ErrUnsupported }

func shellCommand(line string) *exec.Cmd {
	cmd := exec.Command("cmd")
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: `cmd /S /C "` + line + `"`}
	return cmd
}

func killGroup(cmd *exec.Cmd) { (&child{cmd: cmd}).signal(syscall.SIGKILL) }

func leaveProcessGroup() {}

func raise(syscall.Signal) {}

// hasTerminal returns true, because a console sends Ctrl-C to all attached processes.
func hasTerminal() bool { return true }

func inForeground() bool { return true }

// childUsesTerminal reports whether line input is disabled, as it is in editors and at prompts.
func childUsesTerminal() bool {
	var mode uint32
	err := windows.GetConsoleMode(windows.Handle(os.Stdin.Fd()), &mode)
	return err == nil && mode&windows.ENABLE_LINE_INPUT == 0
}

func canPrintNotice() bool { return !childUsesTerminal() }

var compareObjectHandles = windows.NewLazySystemDLL("kernelbase.dll").NewProc("CompareObjectHandles")

func isSameStream(a, b *os.File) bool {
	if isTerminal(a) && isTerminal(b) {
		return true
	}
	infoA, errA := a.Stat()
	infoB, errB := b.Stat()
	if errA == nil && errB == nil && infoA.Mode().IsRegular() { // for SameFile, all pipes are the same
		return os.SameFile(infoA, infoB)
	}
	if compareObjectHandles.Find() != nil {
		return false
	}
	isSame, _, _ := compareObjectHandles.Call(a.Fd(), b.Fd())
	return int32(isSame) != 0
}

func isBrokenPipe(err error) bool {
	return errors.Is(err, windows.ERROR_BROKEN_PIPE) || errors.Is(err, windows.ERROR_NO_DATA)
}

func awaitReaderExit(*os.File) bool { return false }

// groupShimName is the argv[0] that makes this binary act as the root of the child's process group.
// Ctrl-Break can only be sent to a whole group, and a new group ignores Ctrl-C until its root
// enables it. The name must not change, because the executable may be upgraded under a running
// supervisor.
const groupShimName = "confman: a program in a group"

// setProcAttr makes cmd start in a new process group, through the shim.
func setProcAttr(cmd *exec.Cmd, _ bool) {
	exe, err := os.Executable()
	if err != nil || cmd.Err != nil {
		return
	}
	startThroughShim(cmd, exe, groupShimName)
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_NEW_PROCESS_GROUP}
}

func init() {
	if os.Args[0] != groupShimName {
		return
	}
	// Enable Ctrl-C for the group, and leave it to the child to react.
	windows.NewLazySystemDLL("kernel32.dll").NewProc("SetConsoleCtrlHandler").Call(0, 0)
	signal.Notify(make(chan os.Signal, 1), forwardedSignals...)
	cmd := shimmedCommand()
	if err := cmd.Start(); err != nil {
		os.Exit(int(reportStartError(os.Args[1], os.Args[1], err)))
	}
	cmd.Wait()
	os.Exit(cmd.ProcessState.ExitCode())
}

// A jobObject kills its processes when it is closed. Only the end of the supervisor closes it, even if that
// is forced. It is 0 if Windows has refused it.
type jobObject windows.Handle

// newJobObject returns a job object that holds a process and its future descendants.
func newJobObject(process windows.Handle) jobObject {
	handle, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return 0
	}
	err = jobObject(handle).setLimits(windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE)
	if err == nil {
		err = windows.AssignProcessToJobObject(handle, process)
	}
	if err != nil {
		windows.CloseHandle(handle)
		return 0
	}
	return jobObject(handle)
}

// setLimits always lets a process break away, because starting one that asks to would otherwise fail.
func (j jobObject) setLimits(flags uint32) error {
	limits := new(windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION)
	limits.BasicLimitInformation.LimitFlags = flags | windows.JOB_OBJECT_LIMIT_BREAKAWAY_OK
	var pinner runtime.Pinner // the call takes the address as an integer
	pinner.Pin(limits)
	defer pinner.Unpin()
	_, err := windows.SetInformationJobObject(windows.Handle(j), windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(limits)), uint32(unsafe.Sizeof(*limits)))
	return err
}

// release lets the processes outlive the supervisor.
func (j jobObject) release() {
	if j != 0 {
		j.setLimits(0)
	}
}

// ntResumeProcess takes the place of ResumeThread, for which package exec keeps no handle.
var ntResumeProcess = windows.NewLazySystemDLL("ntdll.dll").NewProc("NtResumeProcess")

// start starts the child in a job object. It is suspended until then, so that no descendant escapes.
func (c *child) start() error {
	if c.cmd.SysProcAttr == nil || ntResumeProcess.Find() != nil {
		return c.cmd.Start()
	}
	c.cmd.SysProcAttr.CreationFlags |= windows.CREATE_SUSPENDED
	if err := c.cmd.Start(); err != nil {
		return err
	}
	return c.cmd.Process.WithHandle(func(process uintptr) {
		c.jobObject = newJobObject(windows.Handle(process))
		ntResumeProcess.Call(process)
	})
}

// signal sends Ctrl-Break to the child. For SIGKILL, or without a console, it kills the child's
// whole process tree.
func (c *child) signal(sig syscall.Signal) {
	if sig != syscall.SIGKILL && windows.GenerateConsoleCtrlEvent(windows.CTRL_BREAK_EVENT, uint32(c.pid())) == nil {
		return
	}
	if c.jobObject != 0 && windows.TerminateJobObject(windows.Handle(c.jobObject), 1) == nil {
		return
	}
	if exec.Command("taskkill", "/T", "/F", "/PID", strconv.Itoa(c.pid())).Run() != nil {
		c.cmd.Process.Kill()
	}
}

func signalProcess(int, syscall.Signal) error { return errors.ErrUnsupported }

func terminate(int) {}

func (*child) descendants([]int) []int { return nil }
