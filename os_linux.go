// What the program needs of Linux. os_other.go has what stands in its place on other systems.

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

// disableDumping keeps other processes of this user out of the memory of this one.
func disableDumping() { unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) }

// pidNamespace names the processes among which this one has its number: those of a container have numbers of their own.
func pidNamespace() string {
	space, _ := os.Readlink("/proc/self/ns/pid")
	return space
}

// isMountPoint reports whether a file is mounted by itself, and not as a part of its directory.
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

// fileStamp is another text when a file was written or replaced, or when others may read it.
func fileStamp(info fs.FileInfo) string { return fmt.Sprint(info.Sys().(*syscall.Stat_t).Ctim) }

// uptime is how long the machine runs, also while it was suspended. Nobody can set it.
func uptime() time.Duration {
	var t unix.Timespec
	unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) // cannot fail
	return time.Duration(t.Nano())
}

// setTCPUserTimeout has a connection end if the other machine does not confirm for so long that it has got what was sent.
// Otherwise that takes a quarter of an hour.
func setTCPUserTimeout(c *net.TCPConn, after time.Duration) {
	controlSocket(c, func(fd int) {
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(after/time.Millisecond))
	})
}

// dropNewConnections makes the kernel take no more connections for a listener. Those that it has taken can still be accepted,
// and closing the listener would break them. Whoever tries to connect tries again after a second, by TCP's rules, or
// finds the listener closed.
func dropNewConnections(ln net.Listener) {
	const flags, syn = 13, 2 // of a TCP header: where they are, and the one that begins a connection
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flags},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: syn, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: math.MaxUint32},
	}
	filter := &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	controlSocket(ln, func(fd int) { unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter) })
}

// acceptQueueLen returns how many connections the kernel has taken for a listener that are not accepted yet.
func acceptQueueLen(ln net.Listener) (n int) {
	controlSocket(ln, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil {
			n = int(info.Unacked) // of a listener it is this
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

// What state.mark says while state.db is in use.
// This is a guard. Skip it at first.

// mountFingerprint names this boot of the machine, the file system that dir is on, as it was mounted, and dir itself. While
// all three are the same, the kernel has what a killed process wrote, in memory or on the disk. Where the kernel cannot
// say, the name is different each time, so that no file is kept.
func mountFingerprint(dir string) (string, error) {
	unknown := fmt.Sprintf("unknown-%d\n", time.Now().UnixNano())
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return unknown, nil
	}
	const mountIDUnique = 0x4000 // Linux 6.8; the older id may be used again after an unmount
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_INO|unix.STATX_MNT_ID|mountIDUnique, &st); err != nil {
		return "", &os.PathError{Op: "statx", Path: dir, Err: err}
	}

	device := fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor)
	mount, ok := superblockID(device)
	if !ok {
		// A service and a container get new mounts of the same file system at each start, so this is often another one.
		mount = fmt.Sprint(st.Mnt_id)
		ok = st.Mask&(unix.STATX_MNT_ID|mountIDUnique) != 0
	}
	if !ok {
		return unknown, nil
	}
	// A copy of the directory has another inode. It may have been made while the file was written.
	return fmt.Sprintf("boot %s device %s mount %s directory %d\n", strings.TrimSpace(string(boot)), device, mount, st.Ino), nil
}

// superblockID names the file system on a block device as the kernel has it in memory. When the last mount of it has
// gone, so has what the kernel could not write, for example because the disk was taken away. After that the file system
// has another name.
func superblockID(device string) (name string, ok bool) {
	disk, err := os.Readlink("/sys/dev/block/" + device)
	if err != nil { // there is none, as for NFS and overlays
		return "", false
	}
	// Ext4, XFS and others have a directory such as /sys/fs/ext4/sda1. Its inode number is never used again before the
	// machine starts anew.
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
