// What a node does as its disk runs full, hangs or fails. With less and less space:
//
//	free < needed      the leader refuses with 507 what adds something (propose in kv.go), and another node is to lead (stepDownIfDiskFull)
//	no reserveCopy     there are no snapshots and no backups
//	free < minAppendSpace   deletes are refused, too, and followers take no entries (takes)
//	an append fails    the process ends (raftLog.do)

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// What to do next, for errors that end the process.
const (
	adviceRejoin    = "if the other nodes have the data, move this node's data directory away and start again: it rejoins empty"
	adviceCheckDisk = "check the disk and the space on it, then start the node again"
	// adviceRecoverOrRejoin is for a node that may have the only copy of something.
	adviceRecoverOrRejoin = "to keep them, stop the other nodes, start this one again and make a new cluster from its backup; to do without them, move this node's data directory away and start again"
)

// A disk is what a node knows of the file system under its data directory.
type disk struct {
	dir     string
	minFree uint64 // bytes that must stay free, Storage.MinFreeMiB
	log     *slog.Logger
	halt    func(error) // ends the process and does not return

	free          atomic.Uint64 // bytes free, as look found them
	stateSize     atomic.Uint64 // bytes of the state file
	raftSize      atomic.Uint64 // bytes of raft.db
	snapshotsSize atomic.Uint64 // bytes of all snapshots
	reserved      atomic.Uint64 // bytes that copies of the state need which are being made

	mu        sync.Mutex // guards the rest
	inFlight  map[*diskOp]bool
	rejecting bool // what the leader sent last had no room
}

// A diskOp is a call that has not returned from the disk yet.
type diskOp struct {
	name  string
	ticks int // of the watchdog since it began
}

const (
	watchdogInterval = 500 * time.Millisecond
	// maxStallTicks is how long one call may take: 10 s. The watchdog counts its own ticks and not the time, so that a
	// process that was paused does not end when it wakes.
	maxStallTicks = 20
	// minAppendSpace is how much must be free for any entry of the log: for deletes, too, and for a new leader's first one.
	minAppendSpace = 16 << 20
)

func newDisk(dir string, floor uint64, log *slog.Logger, halt func(error)) *disk {
	d := &disk{dir: dir, minFree: floor, log: log, halt: halt, inFlight: map[*diskOp]bool{}}
	d.refreshUsage()
	return d
}

// watchStalls ends the process if a call to the disk does not return.
func (d *disk) watchStalls() {
	for range time.Tick(watchdogInterval) {
		if what := d.findStalledOp(); what != "" {
			d.halt(fmt.Errorf("%s has hung for %v; %s", what, maxStallTicks*watchdogInterval, adviceCheckDisk))
		}
	}
}

// findStalledOp counts a tick for each call that is under way, and returns one that takes too long.
func (d *disk) findStalledOp() (what string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for call := range d.inFlight {
		call.ticks++
		if call.ticks >= maxStallTicks {
			what = call.name
		}
	}
	return what
}

// watchSpace looks how much space there is, as long as the process runs. It hangs with the disk, so watchStalls cannot
// do this.
func (d *disk) watchSpace() {
	isFull := false
	for range time.Tick(2 * watchdogInterval) {
		d.refreshUsage()
		wasFull := isFull
		isFull = !d.hasSpace(true)
		if isFull && !wasFull {
			d.log.Error("the disk is nearly full: as leader this node takes deletes only", "free", d.free.Load(), "minimum", d.requiredFree())
		}
		if !isFull && wasFull {
			d.log.Info("the disk has room again", "free", d.free.Load())
		}
	}
}

// refreshUsage finds out how large the files are and how much is free.
func (d *disk) refreshUsage() {
	d.stateSize.Store(totalFileSize(filepath.Join(d.dir, "state.db")))
	d.raftSize.Store(totalFileSize(filepath.Join(d.dir, "raft.db")))
	d.snapshotsSize.Store(totalFileSize(globIn(d.dir, "snapshots/*/*")...))
	if free, err := freeBytes(d.dir); err == nil {
		d.free.Store(free)
	}
}

// totalFileSize returns the total size of the files that exist.
func totalFileSize(files ...string) (bytes uint64) {
	for _, f := range files {
		info, err := os.Stat(f)
		if err != nil {
			continue // it is gone meanwhile
		}
		bytes += uint64(info.Size())
	}
	return bytes
}

// trackOp brackets a call to the disk. A leader whose disk hangs would lead for ever, because its heartbeats need no
// disk. Call what during returns when the call is over.
func (d *disk) trackOp(what string) (done func()) {
	call := &diskOp{name: what}
	d.mu.Lock()
	d.inFlight[call] = true
	d.mu.Unlock()
	return func() {
		d.mu.Lock()
		delete(d.inFlight, call)
		d.mu.Unlock()
	}
}

// requiredFree is how many bytes must be free for a write that adds something: the floor, or twice the state file if that is
// more.
func (d *disk) requiredFree() uint64 { return max(d.minFree, 2*d.stateSize.Load()) }

// hasSpace reports whether the disk takes a write. A delete needs less room than a write that adds something.
func (d *disk) hasSpace(grows bool) bool {
	if grows {
		return d.free.Load() >= d.requiredFree()
	}
	return d.free.Load() >= min(d.minFree, minAppendSpace)
}

// checkReplicationSpace returns an error if there is no room for what a leader sends: entries, or a snapshot of so many bytes.
func (d *disk) checkReplicationSpace(snapshot uint64) error {
	need := min(d.minFree, minAppendSpace)
	if snapshot > 0 {
		need = d.minFree + 2*snapshot // it is stored, and then made the state beside the old one
	}
	free := d.free.Load()

	d.mu.Lock()
	refused := d.rejecting
	d.rejecting = free < need
	d.mu.Unlock()
	if free >= need {
		if refused {
			d.log.Info("the leader's entries are taken again")
		}
		return nil
	}
	err := fmt.Errorf("%s has %d bytes free, and %d are needed", d.dir, free, need)
	if !refused {
		d.log.Error("the disk is full: the leader's entries are refused", "error", err)
	}
	return err
}

// handleSpaceCheck answers why the disk does not take a snapshot, or "".
func (d *disk) handleSpaceCheck(_ context.Context, q url.Values) (any, error) {
	size, err := strconv.ParseUint(q.Get("snapshot"), 10, 64)
	if err != nil {
		return nil, err
	}
	if err := d.checkReplicationSpace(size); err != nil {
		return err.Error(), nil
	}
	return "", nil
}

// reserveCopy keeps room for a copy of the state, such as a snapshot, if there is as much beside other copies. It may
// use what writes must leave free. Call done when the copy is there, or gone.
func (d *disk) reserveCopy() (done func(), err error) {
	size := d.stateSize.Load()
	needed := d.reserved.Add(size) + minAppendSpace
	free := d.free.Load()
	if free < needed {
		d.reserved.Add(-size)
		return nil, fmt.Errorf("the disk has %d bytes free, and copies of the state need %d: free some space", free, needed)
	}
	return func() { d.reserved.Add(-size) }, nil
}

// lockDir takes the data directory for this process until it ends. The lock file holds the process's number, and in
// which container it counts.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	err = tryLockFile(f)
	for range 10 { // a command may look whether this node runs
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			break
		}
		time.Sleep(10 * time.Millisecond)
		err = tryLockFile(f)
	}
	if err != nil {
		defer f.Close()
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("lock %s: %w", dir, err)
		}
		text, _ := io.ReadAll(f)
		return nil, fmt.Errorf("data directory %s is in use by %s; stop that one first, or give this node another directory with -data", dir, describeLockHolder(string(text)))
	}

	holder := fmt.Appendf(nil, "%d %s\n", os.Getpid(), pidNamespace())
	_, err = f.WriteAt(holder, 0)
	if err := errors.Join(err, f.Truncate(int64(len(holder)))); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
	return f, nil
}

// isDirLocked reports whether a node runs on a data directory.
func isDirLocked(dir string) bool {
	f, err := os.Open(filepath.Join(dir, "lock"))
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(tryLockFile(f), syscall.EWOULDBLOCK)
}

// describeLockHolder names the process that has written a lock file. In another container its number means nothing.
func describeLockHolder(text string) string {
	pid, space, _ := strings.Cut(strings.TrimSpace(text), " ")
	isOwn := pid == strconv.Itoa(os.Getpid()) // so it is another process that has the same number elsewhere
	if isOwn || space != "" && space != pidNamespace() {
		return "a process in another container, or outside of this one"
	}
	return "process " + pid
}

// mkdirSync makes a data directory that is there after a power cut: a file that is fsynced is lost with a directory above
// it whose name is not on the disk.
func mkdirSync(dir string) error {
	if err := checkDirAccess(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for d := dir; d != filepath.Dir(d); d = filepath.Dir(d) {
		if err := syncDir(filepath.Dir(d)); err != nil && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.EINVAL) {
			return err
		}
	}
	return nil
}

// createDataDir makes the data directory of a node. In a directory where somebody works, git passes over it, because it has keys and settings: what is made now
// gets a .gitignore, and a directory that was there before stays as it is.
func createDataDir(dir string) error {
	top := filepath.Dir(dir)
	if fileExists(top) {
		top = dir
	}
	isNew := !fileExists(top)
	if err := mkdirSync(dir); err != nil {
		return err
	}
	if !isNew || filepath.IsAbs(dir) {
		return nil
	}
	return os.WriteFile(filepath.Join(top, gitIgnore), []byte("*\n"), 0o600)
}

const gitIgnore = ".gitignore"

// checkDirAccess refuses a data directory with files that this user may not use. The first of them that the node needs
// would say so, but not what to do.
func checkDirAccess(dir string) error {
	top := dir
	_, err := os.Stat(dir)
	if errors.Is(err, fs.ErrPermission) {
		top = filepath.Dir(dir)
	} else {
		err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			if err != nil {
				return err
			}
			if d.Name() == "lost+found" { // of a volume
				return fs.SkipDir
			}
			return checkReadable(path)
		})
	}
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return fmt.Errorf("%w; if another user, such as root, has started this node before, run as root: chown -R %d:%d %s", err, os.Getuid(), os.Getgid(), top)
}

// syncDir makes the names in dir durable. Windows does so by itself, and refuses to be asked.
func syncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	return syncFile(dir)
}

// syncFile waits until all that anybody has written to a file is on the disk.
func syncFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

func fileExists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// withDiskFullAdvice adds to an error what to do if the disk has no room.
func withDiskFullAdvice(err error) error {
	if errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("%w; %s", err, adviceCheckDisk)
	}
	return err
}
