//go:build unix

// What the commands need of the system, but for confman run.

package main

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// hasOtherNames reports whether a file has hard links.
func hasOtherNames(file fs.FileInfo) bool { return file.Sys().(*syscall.Stat_t).Nlink > 1 }

// isForeign reports whether a file belongs to another user. For root, no file is foreign.
func isForeign(path string) bool {
	info, err := os.Lstat(path)
	uid := os.Geteuid()
	return uid != 0 && err == nil && info.Sys().(*syscall.Stat_t).Uid != uint32(uid)
}

// keepRights gives a new file the owner and the rights of the one at a path.
func keepRights(f *os.File, path string, old fs.FileInfo) error {
	now, err := f.Stat()
	if err != nil {
		return err
	}
	was, is := old.Sys().(*syscall.Stat_t), now.Sys().(*syscall.Stat_t)
	if was.Uid != is.Uid || was.Gid != is.Gid {
		if err := f.Chown(int(was.Uid), int(was.Gid)); err != nil {
			return err
		}
	}

	const accessList = "system.posix_acl_access" // of setfacl, on Linux

	// The directory may have given the new file a list, which Chmod would bring into force. An error says that there is none.
	_ = unix.Fremovexattr(int(f.Fd()), accessList)
	if err := f.Chmod(old.Mode()); err != nil {
		return err
	}
	list := make([]byte, 64<<10)
	n, err := unix.Getxattr(path, accessList, list)
	if err != nil {
		return nil // there is none
	}
	return unix.Fsetxattr(int(f.Fd()), accessList, list[:n], 0)
}

// shareWithGroup lets the group of the configuration beside a file read it, too, or without one that of the directory, if this user may give it to that group.
func shareWithGroup(f *os.File) error {
	dir := filepath.Dir(f.Name())
	like, err := os.Stat(filepath.Join(dir, configFile))
	if err != nil {
		like, err = os.Stat(dir)
	}
	if err != nil {
		return err
	}
	if f.Chown(-1, int(like.Sys().(*syscall.Stat_t).Gid)) != nil {
		return nil
	}
	return f.Chmod(0o640)
}

const defaultEditor = "vi"

// editorCommand opens a file in an editor. A shell reads the editor, as for git, so it may have arguments and quotes.
func editorCommand(editor, file string) *exec.Cmd {
	return exec.Command("sh", "-c", editor+` "$@"`, editor, file)
}

// isRunning reports whether there is a process with a number.
func isRunning(pid int) bool {
	return pid > 0 && !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}
