// This file holds the Windows versions of the functions in os_unix.go.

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

// Windows never returns the numbers that package syscall defines for these errors.
const (
	errnoAddrNotAvail = windows.WSAEADDRNOTAVAIL
	errnoConnRefused  = windows.WSAECONNREFUSED
	errnoConnReset    = windows.WSAECONNRESET
	errnoDiskFull     = windows.ERROR_DISK_FULL
)

const advicePortInUse = `run "netstat -ano" to find the process that uses it`

// isPortInUse includes a port that is bound exclusively, or that Hyper-V has reserved.
func isPortInUse(err error) bool {
	return errors.Is(err, windows.WSAEADDRINUSE) || errors.Is(err, windows.WSAEACCES)
}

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

func tryLockFile(f *os.File) error { return tryLockByte(f, windows.LOCKFILE_EXCLUSIVE_LOCK) }

func tryLockShared(f *os.File) error { return tryLockByte(f, 0) }

// tryLockByte locks a byte beyond the end of f, because other processes cannot read a locked range.
func tryLockByte(f *os.File, flags uint32) error {
	flags |= windows.LOCKFILE_FAIL_IMMEDIATELY
	err := windows.LockFileEx(windows.Handle(f.Fd()), flags, 0, 1, 0, &windows.Overlapped{OffsetHigh: 1})
	if err == windows.ERROR_LOCK_VIOLATION {
		return syscall.EWOULDBLOCK
	}
	return err
}

func checkReadable(string) error { return nil }

func haveSameOwner(string, string) bool { return true }

func freeBytes(dir string) (free uint64, _ error) {
	name, err := windows.UTF16PtrFromString(dir)
	if err != nil {
		return 0, err
	}
	err = windows.GetDiskFreeSpaceEx(name, &free, nil, nil)
	return free, err
}

func hasHardLinks(fs.FileInfo) bool { return false }

func ownedByOtherUser(string) bool { return false }

func copyOwner(*os.File, fs.FileInfo) error { return nil }

// copyPermissions gives f the ACL of the file at path, in place of the one that it has inherited.
func copyPermissions(f *os.File, path string, _ fs.FileInfo) error {
	const parts = windows.DACL_SECURITY_INFORMATION
	want, err := windows.GetNamedSecurityInfo(path, windows.SE_FILE_OBJECT, parts)
	if errors.Is(err, errors.ErrUnsupported) || errors.Is(err, windows.ERROR_INVALID_FUNCTION) {
		return nil // the file system has no ACLs
	}
	if err != nil || want == nil {
		return err
	}
	have, _ := windows.GetNamedSecurityInfo(f.Name(), windows.SE_FILE_OBJECT, parts)
	if have != nil && have.String() == want.String() { // a network share may refuse any change
		return nil
	}

	control, _, err := want.Control()
	if err == nil && control&windows.SE_DACL_AUTO_INHERITED != 0 { // the kernel keeps that flag only on request
		err = want.SetControl(windows.SE_DACL_AUTO_INHERIT_REQ, windows.SE_DACL_AUTO_INHERIT_REQ)
	}
	if err != nil {
		return err
	}
	name, err := windows.UTF16PtrFromString(f.Name())
	if err != nil {
		return err
	}
	const sharing = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE
	handle, err := windows.CreateFile(name, windows.READ_CONTROL|windows.WRITE_DAC, sharing, nil, windows.OPEN_EXISTING, 0, 0)
	if err != nil {
		return err
	}
	defer windows.CloseHandle(handle)
	return windows.SetKernelObjectSecurity(handle, parts, want) // SetSecurityInfo would add the directory's entries
}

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
