// This file holds the system calls that only Linux offers. os_other.go has the fallbacks.

package main

import (
	"fmt"
	"io/fs"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// disableDumping stops other processes of the same user from reading this process's memory.
func disableDumping() { unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) }

// pidNamespace identifies this process's PID namespace. A PID is meaningful only within it.
func pidNamespace() string {
	space, _ := os.Readlink("/proc/self/ns/pid")
	return space
}

// isMountPoint reports whether path is on a different mount than its directory, as a bind-mounted
// file is.
func isMountPoint(path string) bool {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}
	var file, dir unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_MNT_ID, &file); err != nil {
		return false
	}
	if err := unix.Statx(unix.AT_FDCWD, filepath.Dir(path), 0, unix.STATX_MNT_ID, &dir); err != nil {
		return false
	}
	return file.Mnt_id != dir.Mnt_id
}

// fileStamp returns a string that changes whenever the file is written or replaced, or its mode
// changes.
func fileStamp(info fs.FileInfo) string { return fmt.Sprint(info.Sys().(*syscall.Stat_t).Ctim) }

// uptime returns the time since boot, including suspension. Setting the clock does not affect it.
func uptime() time.Duration {
	var t unix.Timespec
	unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) // cannot fail
	return time.Duration(t.Nano())
}

// setReadAhead turns readahead on or off for a mapped file. A failure costs only speed.
func setReadAhead(address uintptr, size int64, on bool) {
	advice := unix.MADV_RANDOM
	if on {
		advice = unix.MADV_NORMAL // unlike MADV_SEQUENTIAL, it also helps a backward scan
	}
	unix.Syscall(unix.SYS_MADVISE, address, uintptr(size), uintptr(advice))
}

// setTCPUserTimeout makes the connection fail if sent data remains unacknowledged for timeout. The
// kernel's default is about 15 minutes.
func setTCPUserTimeout(c *net.TCPConn, timeout time.Duration) {
	controlSocket(c, func(fd int) {
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout/time.Millisecond))
	})
}

// dropNewConnections makes the kernel drop SYN packets for ln. Connections in the accept queue,
// which closing ln would reset, can still be accepted. A new client retransmits its SYN after a
// second, and then finds the port closed.
func dropNewConnections(ln net.Listener) {
	const flags, syn = 13, 2 // offset of the flags in a TCP header, and the SYN bit
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flags},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: syn, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: math.MaxUint32},
	}
	filter := &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	controlSocket(ln, func(fd int) { unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter) })
}

// acceptQueueLen returns the number of established connections that ln has not accepted yet.
func acceptQueueLen(ln net.Listener) (n int) {
	controlSocket(ln, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil {
			n = int(info.Unacked) // on a listening socket, this field is the queue length
		}
	})
	return n
}

func controlSocket(socket any, f func(fd int)) {
	conn, err := socket.(syscall.Conn).SyscallConn()
	if err == nil {
		conn.Control(func(fd uintptr) { f(int(fd)) })
	}
}

// mountFingerprint returns the contents of state.mark while state.db is in use. It identifies the
// current boot, the mounted file system that contains dir, and dir itself. As long as all three are
// unchanged, the kernel still has everything that a killed process wrote, in the page cache or on
// disk. If the kernel cannot identify them, every call returns a different value, so the state file
// is not trusted.
func mountFingerprint(dir string) (string, error) {
	unknown := fmt.Sprintf("unknown-%d\n", time.Now().UnixNano())
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return unknown, nil
	}
	const mountIDUnique = 0x4000 // Linux 6.8; the older ID can be reused after an unmount
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_INO|unix.STATX_MNT_ID|mountIDUnique, &st); err != nil {
		return "", &os.PathError{Op: "statx", Path: dir, Err: err}
	}

	device := fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor)
	mount, ok := superblockID(device)
	if !ok {
		// This fallback changes more often than necessary: systemd services and containers get new
		// mounts of the same file system on every start.
		mount = fmt.Sprint(st.Mnt_id)
		ok = st.Mask&(unix.STATX_MNT_ID|mountIDUnique) != 0
	}
	if !ok {
		return unknown, nil
	}
	// The inode detects a copy of the directory, which may have been taken during a write.
	return fmt.Sprintf("boot %s device %s mount %s directory %d\n", strings.TrimSpace(string(boot)), device, mount, st.Ino), nil
}

// superblockID identifies the kernel's in-memory instance of the file system on a block device.
// When the last mount goes away, so does any data that the kernel could not write back, for example
// because the disk was detached. The next mount then has a different ID.
func superblockID(device string) (name string, ok bool) {
	disk, err := os.Readlink("/sys/dev/block/" + device)
	if err != nil { // no block device, as with NFS and overlayfs
		return "", false
	}
	// Ext4, XFS and others have a directory such as /sys/fs/ext4/sda1. Its inode number is not
	// reused until the next boot.
	found, _ := filepath.Glob("/sys/fs/*/" + filepath.Base(disk))
	if len(found) != 1 {
		return "", false
	}
	info, err := os.Stat(found[0])
	if err != nil {
		return "", false
	}
	return fmt.Sprintf("%s:%d", found[0], info.Sys().(*syscall.Stat_t).Ino), true
}
