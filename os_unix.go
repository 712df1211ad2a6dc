//go:build unix

package main

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// hardenProcess keeps what this process writes from other users, and its memory, with keys in it, out of core dumps and from other processes.
func hardenProcess() {
	syscall.Umask(0o077) // raft's snapshot store makes files for everyone
	syscall.Setrlimit(syscall.RLIMIT_CORE, &syscall.Rlimit{})
	disableDumping()
}

// maxOpenFiles is how many files this process may have open.
func maxOpenFiles() (uint64, error) {
	var files syscall.Rlimit
	err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
	return uint64(files.Cur), err
}

// maxAddressSpace is how many bytes of address space this process may use.
func maxAddressSpace() uint64 {
	space := syscall.Rlimit{Cur: math.MaxUint64}
	syscall.Getrlimit(syscall.RLIMIT_AS, &space)
	return uint64(space.Cur)
}

// tryLockFile takes a file for this process until it is closed. The error is EWOULDBLOCK if another process has it.
func tryLockFile(f *os.File) error {
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
}

// checkReadable returns why this user may not read a file.
func checkReadable(path string) error {
	if err := unix.Access(path, unix.R_OK); err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	return nil
}

// haveSameOwner reports whether two files belong to the same user.
func haveSameOwner(a, b string) bool {
	var ofA, ofB syscall.Stat_t
	return syscall.Lstat(a, &ofA) == nil && syscall.Stat(b, &ofB) == nil && ofA.Uid == ofB.Uid
}

// freeBytes is how much a file system has free for this user.
func freeBytes(dir string) (uint64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, err
	}
	hasNoSize := st.Blocks == 0 // such as a container's tmpfs
	if hasNoSize {
		return math.MaxInt64, nil
	}
	return uint64(st.Bavail) * uint64(st.Bsize), nil
}

// discardInput throws away what was typed on a terminal and not read, also a line that has no end yet. It reports whether there was something.
func discardInput(terminal *os.File) (found bool) {
	fd := int(terminal.Fd())
	state, err := term.MakeRaw(fd)
	if err != nil {
		return false
	}
	defer term.Restore(fd, state)
	for b := make([]byte, 4096); ; found = true {
		ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 100)
		if ready < 1 {
			return found
		}
		if n, err := terminal.Read(b); n == 0 || err != nil {
			return found
		}
	}
}

// What the commands need of the system, but for confman run.

// hasHardLinks reports whether a file has hard links.
func hasHardLinks(file fs.FileInfo) bool { return file.Sys().(*syscall.Stat_t).Nlink > 1 }

// ownedByOtherUser reports whether a file belongs to another user. For root, no file is foreign.
func ownedByOtherUser(path string) bool {
	info, err := os.Lstat(path)
	uid := os.Geteuid()
	return uid != 0 && err == nil && info.Sys().(*syscall.Stat_t).Uid != uint32(uid)
}

// copyPermissions gives a new file the owner and the rights of the one at a path.
func copyPermissions(f *os.File, path string, old fs.FileInfo) error {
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
	like, err := os.Stat(filepath.Join(dir, configFileName))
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

// processExists reports whether there is a process with a number.
func processExists(pid int) bool {
	return pid > 0 && !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}
