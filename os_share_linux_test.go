//go:build integration

// Tests of the CLI on network file systems. A seccomp filter lets the test apply their rules to the
// system calls of a command and its children. That needs Linux 5.7.

package main

import (
	"crypto/rand"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// TestFilesOnSMB replaces files where locks are mandatory.
func TestFilesOnSMB(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.put(t, "web", "LEVEL", "1")
	s := newShell(t, adminKey, n)
	s.imitateShare(smbRules)
	for range 2 { // the second round replaces the files
		s.mustRun("backup", "backup")
		s.mustRun("get", "web", "-o", "got.env")
		s.mustRun("run", "-once", "-file", "run.env", "web")
		s.mustRun("run", "-once", "-file", "valid.env", "-validate", `grep -q LEVEL "$CONFMAN_FILE"`, "web")
		s.wantExit(0, adminKey, "login "+n.url)
	}
	for _, name := range []string{"got.env", "run.env", "valid.env"} {
		mustContain(t, text(t, filepath.Join(s.dir, name)), "LEVEL=1")
	}
	if _, err := verifyBackup(strings.NewReader(text(t, filepath.Join(s.dir, "backup"))), new(strings.Builder)); err != nil {
		t.Error(err)
	}
	if staged := globIn(s.dir, ".*.confman-*"); staged != nil {
		t.Errorf("got the staged files %q", staged)
	}
}

// TestDataOnNFS checks that commands can tell whether a node runs, where they cannot lock exclusively.
func TestDataOnNFS(t *testing.T) {
	t.Parallel()
	n := newStandaloneNode(t)
	n.startStandalone()
	s := newHomeShell(t)
	s.dir = n.cwd
	s.imitateShare(nfsRules)
	s.mustRun("set", "web", "LEVEL=1")
	s.wantExit(1, "", "-node node1 -salvage backup", "in use")
	s.wantExit(1, "", "-node node1", "in use")

	n.stop()
	s.mustFail(1, "not running", "get", "web")
	s.wantExit(0, "", "-node node1 -salvage backup", "is in backup")
}

func TestBackupOntoFullVolume(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.writeText("backup", "earlier")
	s.imitateShare(func(call fileCall) unix.Errno {
		if call.number == unix.SYS_WRITE {
			return unix.ENOSPC
		}
		return 0
	})
	s.mustFail(1, "no space left", "backup", "backup")
	if got := text(t, filepath.Join(s.dir, "backup")); got != "earlier" {
		t.Errorf("got %q in the file", got)
	}
}

// A fileCall is a read, write or flock of a file on a share.
type fileCall struct {
	number    int32
	operation uint64 // of flock
	link      string // /proc/PID/fd/N
	info      string // the contents of /proc/PID/fdinfo/N
}

// nfsRules refuses an exclusive lock on a descriptor that is not open for writing, as flock(2) describes.
func nfsRules(call fileCall) unix.Errno {
	var flags int
	_, rest, _ := strings.Cut(call.info, "flags:")
	fmt.Sscanf(rest, "%o", &flags)
	isExclusive := call.number == unix.SYS_FLOCK && call.operation&unix.LOCK_EX != 0
	if isExclusive && flags&unix.O_ACCMODE == unix.O_RDONLY {
		return unix.EBADF
	}
	return 0
}

// smbRules refuses to read or write a file that another descriptor has locked, as flock(2) describes.
func smbRules(call fileCall) unix.Errno {
	holdsLock := strings.Contains(call.info, "lock:")
	if call.number == unix.SYS_FLOCK || holdsLock {
		return 0
	}
	f, err := os.Open(call.link)
	if err != nil {
		return 0
	}
	defer f.Close()
	defer unix.Flock(int(f.Fd()), unix.LOCK_UN) // a concurrent fork would prolong the lock
	if unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) == unix.EWOULDBLOCK {
		return unix.EACCES
	}
	return 0
}

// shareVariable names the socket to which a command sends the listener of its filter.
const shareVariable = "TEST_SHARE_SOCKET"

// imitateShare applies rules to the files in the shell's directory. They return the error of a call, or 0
// to let it proceed.
func (s *shell) imitateShare(rules func(fileCall) unix.Errno) {
	address := &net.UnixAddr{Net: "unixgram", Name: "@confman-" + rand.Text()}
	conn, err := net.ListenUnixgram(address.Net, address)
	if err != nil {
		s.tb.Fatal(err)
	}
	s.env = append(s.env, shareVariable+"="+address.Name)
	var commands sync.WaitGroup
	commands.Go(func() {
		for {
			control := make([]byte, unix.CmsgSpace(4))
			if _, _, _, _, err := conn.ReadMsgUnix(make([]byte, 1), control); err != nil {
				return
			}
			messages, _ := unix.ParseSocketControlMessage(control)
			listeners, _ := unix.ParseUnixRights(&messages[0])
			commands.Go(func() { serveFileCalls(listeners[0], s.dir, rules) })
		}
	})
	s.tb.Cleanup(func() {
		conn.Close()
		commands.Wait()
	})
}

// serveFileCalls decides the calls of one command, until it has exited. See seccomp_unotify(2).
func serveFileCalls(listener int, dir string, rules func(fileCall) unix.Errno) {
	defer unix.Close(listener)
	for {
		events := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		if _, err := unix.Poll(events, -1); err == unix.EINTR {
			continue
		}
		if events[0].Revents&unix.POLLIN == 0 {
			return
		}
		var request struct {
			id         uint64
			pid, _     uint32
			number, _  int32
			_          uint64
			parameters [6]uint64
		}
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&request)))
		if errno != 0 { // a signal has interrupted the call
			continue
		}

		link := fmt.Sprintf("/proc/%d/fd/%d", request.pid, request.parameters[0])
		if path, _ := os.Readlink(link); strings.HasPrefix(path, dir+"/") {
			info, _ := os.ReadFile(strings.Replace(link, "/fd/", "/fdinfo/", 1))
			errno = rules(fileCall{request.number, request.parameters[1], link, string(info)})
		}
		response := struct {
			id, _ uint64
			errno int32
			flags uint32
		}{id: request.id, errno: -int32(errno)}
		if errno == 0 {
			response.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
		}
		// This fails only if the call has been interrupted, and will be repeated.
		unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&response)))
	}
}

func init() {
	if address := os.Getenv(shareVariable); address != "" {
		os.Unsetenv(shareVariable) // children inherit the filter
		if err := filterFileCalls(address); err != nil {
			log.Fatalf("cannot imitate a share: %v", err)
		}
	}
}

// filterFileCalls hands this process's reads, writes and locks to the test that listens at an address.
func filterFileCalls(address string) error {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	rules := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // load the system call's number
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_READ, Jt: 3},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_WRITE, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FLOCK, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(rules)), Filter: &rules[0]}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}
	defer unix.Close(int(listener))
	return unix.Sendmsg(socket, []byte{0}, unix.UnixRights(int(listener)), &unix.SockaddrUnix{Name: address}, 0)
}
