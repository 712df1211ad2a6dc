// Test helpers for Linux, which os_darwin_test.go has too, and the tests of the store that need
// Linux: only there does ulimit -v apply, and state.db survive a kill.

package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// useRAMDisk moves temporary files to /dev/shm if that is large enough and allows executables.
// Otherwise most of the suite's time goes into waiting for fsync. An explicit TMPDIR is respected.
// Benchmarks and integration tests always use the disk.
func useRAMDisk() {
	if withIntegration || os.Getenv("TMPDIR") != "" || flag.Lookup("test.bench").Value.String() != "" {
		return
	}
	const ramDisk, minFree = "/dev/shm", 4 << 30
	var stat unix.Statfs_t
	err := unix.Statfs(ramDisk, &stat)
	if err == nil && stat.Flags&(unix.ST_NOEXEC|unix.ST_RDONLY) == 0 && stat.Bavail*uint64(stat.Bsize) >= minFree {
		os.Setenv("TMPDIR", ramDisk)
	}
}

// unlockTerminal allows the other side of a pseudoterminal to be opened, and returns its path.
func unlockTerminal(ptmx int) (path string, err error) {
	number, err := unix.IoctlGetInt(ptmx, unix.TIOCGPTN)
	if err != nil {
		return "", err
	}
	err = unix.IoctlSetPointerInt(ptmx, unix.TIOCSPTLCK, 0)
	return fmt.Sprint("/dev/pts/", number), err
}

// isProcessAlive reports whether a process exists and is not a zombie.
func isProcessAlive(pid int) bool {
	p, err := readProcess(pid)
	return err == nil && !p.zombie
}

// killChild kills the child, which may be ignoring SIGTERM.
func (svc *service) killChild() {
	for _, p := range processes() {
		if p.parent == svc.cmd.Process.Pid {
			syscall.Kill(p.pid, syscall.SIGKILL)
		}
	}
}

// TestLimitedAddressSpace checks that a node uses smaller mappings under ulimit -v. If a file does
// not fit, the node names the limit to raise, and it starts normally once that is done.
func TestLimitedAddressSpace(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector needs unlimited address space")
	}
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, 1)
	n := c.nodes[0]
	n.exe = filepath.Join(c.dir, "limited")
	writeFile(t, n.exe, "#!/bin/sh\nulimit -v 4000000\nexec "+exe+` "$@"`)
	if err := os.Chmod(n.exe, 0o700); err != nil {
		t.Fatal(err)
	}
	c.start()
	n.put(t, "app", "k", "v")
	n.stop()

	state := filepath.Join(n.data, "state.db")
	if err := os.Truncate(state, 5<<30); err != nil { // sparse
		t.Fatal(err)
	}
	n.start()
	mustContain(t, n.waitForFailure(t), state, "raise ulimit -v, or LimitAS")
	n.exe = ""
	c.start()
	if e := n.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("without the limit: got %+v, want value v", e)
	}
	n.stop()
}

// TestKillDuringCompaction kills a node at random moments after it has begun to write the new file.
func TestKillDuringCompaction(t *testing.T) {
	t.Parallel()
	random := seededRand(t)
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "kept", strings.Repeat("k", 500_000))
	for i := range 12 {
		n.put(t, "job", "blob", fmt.Sprint(i, strings.Repeat("x", 300_000)))
	}
	n.delete(t, "job", "blob")
	newShell(t, adminKey, n).wantExit(0, "", "redact job blob -y")
	_, want, _ := n.status()
	n.stop()
	path := filepath.Join(n.data, "state.db")
	bloated := text(t, path)

	for range slowRounds(3, 30) {
		writeFile(t, path, bloated)
		os.Remove(path + restoreSuffix)
		n.start()
		for !fileExists(path+restoreSuffix) && totalFileSize(path) >= uint64(len(bloated)) && n.checkReady() != nil {
		}
		time.Sleep(time.Duration(random.Int64N(int64(5 * time.Millisecond))))
		n.kill()
		n.start()
		eventually(t, waitTimeout, n.checkReady)
		_, got, _ := n.status()
		if got.Revision != want.Revision || got.Hash != want.Hash || !strings.Contains(n.lastOpenLog(), "kept") {
			t.Fatalf("got %+v and %s, want %+v from the same file", got, n.lastOpenLog(), want)
		}
		if size := totalFileSize(path, path+restoreSuffix); size > uint64(len(bloated))/2 {
			t.Fatalf("state.db had %d bytes, and has %d", len(bloated), size)
		}
		n.stop()
	}
}
