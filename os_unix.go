//go:build unix

// This file holds the system calls that all Unix systems share. Those of "confman run" are in
// run_unix.go.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// These errors have other numbers on Windows.
const (
	errnoAddrNotAvail = syscall.EADDRNOTAVAIL
	errnoConnRefused  = syscall.ECONNREFUSED
	errnoConnReset    = syscall.ECONNRESET
	errnoDiskFull     = syscall.ENOSPC
)

const advicePortInUse = `run "ss -ltnp" as root, or "lsof -i" on macOS, to find the process that uses it`

func isPortInUse(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }

// hardenProcess makes new files private, and keeps the keys in this process's memory out of core
// dumps and away from other processes.
func hardenProcess() {
	syscall.Umask(0o077) // Raft's snapshot store would create world-readable files
	syscall.Setrlimit(syscall.RLIMIT_CORE, &syscall.Rlimit{})
	disableDumping()
}

// maxOpenFiles returns the process's limit on file descriptors.
func maxOpenFiles() (uint64, error) {
	var files syscall.Rlimit
	err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
	return uint64(files.Cur), err
}

// maxAddressSpace returns the process's limit on virtual memory, in bytes.
func maxAddressSpace() uint64 {
	space := syscall.Rlimit{Cur: math.MaxUint64}
	syscall.Getrlimit(syscall.RLIMIT_AS, &space)
	return uint64(space.Cur)
}

// tryLockFile locks f exclusively until it is closed. It returns EWOULDBLOCK if another process
// holds the lock.
func tryLockFile(f *os.File) error {
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
}

// tryLockShared is like tryLockFile, but conflicts only with an exclusive lock. Use it to test a file
// that is open only for reading, because NFS refuses to lock that exclusively.
func tryLockShared(f *os.File) error {
	return syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
}

// checkReadable returns an error if the current user cannot read path.
func checkReadable(path string) error {
	if err := unix.Access(path, unix.R_OK); err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	return nil
}

// haveSameOwner reports whether two files belong to the same user.
func haveSameOwner(a, b string) bool {
	var statA, statB syscall.Stat_t
	if err := syscall.Lstat(a, &statA); err != nil {
		return false
	}
	if err := syscall.Stat(b, &statB); err != nil {
		return false
	}
	return statA.Uid == statB.Uid
}

// freeBytes returns the space available to the current user on the file system that contains dir.
func freeBytes(dir string) (uint64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, err
	}
	if st.Blocks == 0 { // no size limit, as with a container's tmpfs
		return math.MaxInt64, nil
	}
	return uint64(st.Bavail) * uint64(st.Bsize), nil
}

// discardInput discards unread terminal input, including an unfinished line. It reports whether
// there was any.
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

// hasHardLinks reports whether a file has more than one name.
func hasHardLinks(file fs.FileInfo) bool { return file.Sys().(*syscall.Stat_t).Nlink > 1 }

// ownedByOtherUser reports whether path belongs to another user. It is always false for root.
func ownedByOtherUser(path string) bool {
	info, err := os.Lstat(path)
	if err != nil {
		return false
	}
	uid := os.Geteuid()
	return uid != 0 && info.Sys().(*syscall.Stat_t).Uid != uint32(uid)
}

// copyOwner gives f the owner and group of old. If the owner is root, the group is enough, because
// root loses no access.
func copyOwner(f *os.File, old fs.FileInfo) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	want, have := old.Sys().(*syscall.Stat_t), info.Sys().(*syscall.Stat_t)
	// These errors wrap nothing, because stagedFile.wrap would report only the cause.
	if want.Uid != have.Uid {
		if err := f.Chown(int(want.Uid), -1); err != nil && want.Uid != 0 {
			return fmt.Errorf("cannot keep its owner, UID %d: %v; run as that user, or choose another file", want.Uid, errors.Unwrap(err))
		}
	}
	if want.Gid != have.Gid {
		if err := f.Chown(-1, int(want.Gid)); err != nil {
			return fmt.Errorf("cannot keep its group, GID %d: %v; give it one of this user's groups", want.Gid, errors.Unwrap(err))
		}
	}
	return nil
}

// copyPermissions gives f the owner, mode and ACL of the file at path, which old describes.
func copyPermissions(f *os.File, path string, old fs.FileInfo) error {
	if err := copyOwner(f, old); err != nil {
		return err
	}

	const aclAttr = "system.posix_acl_access" // where Linux stores the ACL

	// Remove any ACL inherited from the directory, because Chmod would activate it. An error means
	// that there is none.
	_ = unix.Fremovexattr(int(f.Fd()), aclAttr)
	if err := f.Chmod(old.Mode()); err != nil {
		return err
	}
	acl := make([]byte, 64<<10)
	n, err := unix.Getxattr(path, aclAttr, acl)
	if err != nil {
		return nil // the old file has no ACL
	}
	return unix.Fsetxattr(int(f.Fd()), aclAttr, acl[:n], 0)
}

// shareWithGroup makes f readable by the group of the configuration file next to it, or else by the
// group of its directory. It does nothing if the user may not assign that group.
func shareWithGroup(f *os.File) error {
	dir := filepath.Dir(f.Name())
	ref, err := os.Stat(filepath.Join(dir, configFileName))
	if err != nil {
		ref, err = os.Stat(dir)
	}
	if err != nil {
		return err
	}
	if f.Chown(-1, int(ref.Sys().(*syscall.Stat_t).Gid)) != nil {
		return nil
	}
	return f.Chmod(0o640)
}

const defaultEditor = "vi"

// editorCommand returns the command that opens file in editor. As in Git, a shell interprets
// editor, so it may contain arguments and quotes.
func editorCommand(editor, file string) *exec.Cmd {
	return exec.Command("sh", "-c", editor+` "$@"`, editor, file)
}

// processExists reports whether a process with the given PID exists.
func processExists(pid int) bool {
	return pid > 0 && !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}

// systemVariables are the platform's additions to isProtectedVariable.
var systemVariables []string
