// This file holds the Windows versions of the functions in os_unix.go. The server does not run on
// Windows, so those that only it needs are stubs.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/windows"
)

func hardenProcess() {}

// discardInput discards unread console input. It reports whether there was more than the key events
// of a final Enter.
func discardInput(console *os.File) (found bool) {
	time.Sleep(100 * time.Millisecond) // pasted text arrives in chunks
	in, events := windows.Handle(console.Fd()), uint32(0)
	err := windows.GetNumberOfConsoleInputEvents(in, &events)
	windows.FlushConsoleInputBuffer(in)
	return err == nil && events > 8
}

func maxOpenFiles() (uint64, error) { return 0, errors.ErrUnsupported }

func maxAddressSpace() uint64 { return math.MaxUint64 }

func tryLockFile(*os.File) error { return errors.ErrUnsupported }

func checkReadable(string) error { return errors.ErrUnsupported }

func haveSameOwner(string, string) bool { return true }

func freeBytes(string) (uint64, error) { return 0, errors.ErrUnsupported }

func hasHardLinks(fs.FileInfo) bool { return false }

func ownedByOtherUser(string) bool { return false }

// copyPermissions does nothing, because a new file inherits its directory's ACL.
func copyPermissions(*os.File, string, fs.FileInfo) error { return nil }

func shareWithGroup(*os.File) error { return nil }

const defaultEditor = "notepad"

// editorCommand returns the command that opens file in editor. A shell interprets editor, so it may
// contain arguments and quotes.
func editorCommand(editor, file string) *exec.Cmd {
	cmd := exec.Command("cmd")
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: fmt.Sprintf(`cmd /S /C "%s "%s""`, editor, file)}
	return cmd
}

// processExists reports whether a process with the given PID exists.
func processExists(pid int) bool {
	p, err := os.FindProcess(pid)
	if err != nil {
		return false
	}
	p.Release()
	return true
}

// systemVariables are the platform's additions to isProtectedVariable.
var systemVariables = []string{
	"APPDATA", "COMSPEC", "LOCALAPPDATA", "PATHEXT", "PROGRAMDATA", "SYSTEMROOT", "TEMP", "TMP", "USERPROFILE", "WINDIR",
}
