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

// discardInput throws away what was typed on a console and not read. It reports whether that was more than the end of a line, a key that goes up.
func discardInput(console *os.File) (found bool) {
	time.Sleep(100 * time.Millisecond) // a text that is pasted comes in pieces
	in, events := windows.Handle(console.Fd()), uint32(0)
	err := windows.GetNumberOfConsoleInputEvents(in, &events)
	windows.FlushConsoleInputBuffer(in)
	return err == nil && events > 8
}

func maxOpenFiles() (uint64, error) { return 0, errors.ErrUnsupported }

func maxAddressSpace() uint64 { return math.MaxUint64 }

func tryLockFile(*os.File) error { return errors.ErrUnsupported }

func checkReadable(string) error { return errors.ErrUnsupported }

func haveSameOwner(string, string) bool { return true } // no server runs here

func freeBytes(string) (uint64, error) { return 0, errors.ErrUnsupported }

// What the commands need of the system, but for confman run.

func hasHardLinks(fs.FileInfo) bool { return false }

func ownedByOtherUser(string) bool { return false } // no server runs on Windows

// copyPermissions does nothing: a new file has the rights of its directory.
func copyPermissions(*os.File, string, fs.FileInfo) error { return nil }

func shareWithGroup(*os.File) error { return nil }

const defaultEditor = "notepad"

// editorCommand opens a file in an editor. A shell reads the editor, so it may have arguments and quotes.
func editorCommand(editor, file string) *exec.Cmd {
	cmd := exec.Command("cmd")
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: fmt.Sprintf(`cmd /S /C "%s "%s""`, editor, file)}
	return cmd
}

// processExists reports whether there is a process with a number.
func processExists(pid int) bool {
	p, err := os.FindProcess(pid)
	if err != nil {
		return false
	}
	p.Release()
	return true
}
