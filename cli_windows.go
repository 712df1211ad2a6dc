// What the commands need of the system, but for confman run.

package main

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
)

func hasOtherNames(fs.FileInfo) bool { return false }

func isForeign(string) bool { return false } // no server runs on Windows

// keepRights does nothing: a new file has the rights of its directory.
func keepRights(*os.File, string, fs.FileInfo) error { return nil }

func shareWithGroup(*os.File) error { return nil }

const defaultEditor = "notepad"

// editorCommand opens a file in an editor. A shell reads the editor, so it may have arguments and quotes.
func editorCommand(editor, file string) *exec.Cmd {
	cmd := exec.Command("cmd")
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: fmt.Sprintf(`cmd /S /C "%s "%s""`, editor, file)}
	return cmd
}

// isRunning reports whether there is a process with a number.
func isRunning(pid int) bool {
	p, err := os.FindProcess(pid)
	if err != nil {
		return false
	}
	p.Release()
	return true
}
