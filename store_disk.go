// This file manages the data directory: creating and locking it, and reacting to a disk that fills
// up or hangs. As free space shrinks, a node degrades in these steps:
//
//  1. Below requiredFree, the leader rejects writes that add data with 507, and tries to transfer
//     leadership (stepDownIfDiskFull).
//  2. Without space for a copy of the store, snapshots and backups fail (reserveCopy).
//  3. Below minAppendSpace, deletes fail too, and followers reject entries (checkReplicationSpace).
//  4. If an append fails, the process exits (raftLog.mustDo).
//
// A node whose raft.db is deleted or replaced stores nothing more, but keeps running (errLogLost).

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
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Next steps for fatal errors.
const (
	adviceRejoin = "if the other nodes have the data, move this node's data directory away and restart it to rejoin empty; " +
		`if not, back it up by adding "-salvage FILE" to its command line`
	adviceCheckDisk = "check the disk and its free space, then restart the node"

	// adviceRecoverOrRejoin is for a node that may have the only copy of some changes.
	adviceRecoverOrRejoin = "to keep them, stop the other nodes, restart this one and create a new cluster from its backup; " +
		"to discard them, move this node's data directory away and restart it"
)

const (
	watchdogInterval = 500 * time.Millisecond

	// maxStallTicks limits one disk operation to 10 s. The watchdog counts ticks instead of elapsed
	// time, so that a paused process does not exit when it resumes.
	maxStallTicks = 20

	// minAppendSpace is the free space required for any log entry, including a delete or a new
	// leader's first entry.
	minAppendSpace = 16 << 20
)

// A disk monitors the file system that holds the data directory. All sizes are in bytes.
type disk struct {
	dir     string
	minFree uint64 // from Storage.MinFreeMiB
	log     *slog.Logger
	halt    func(error) // exits the process

	free          atomic.Uint64 // as of the last refreshUsage, like the three sizes
	stateSize     atomic.Uint64 // state.db
	raftSize      atomic.Uint64 // raft.db
	snapshotsSize atomic.Uint64
	reserved      atomic.Uint64 // for copies of the store that are being written
	logLost       atomic.Bool   // see raftLog.checkFile

	mu        sync.Mutex // guards the fields below
	inFlight  map[*diskOp]bool
	rejecting bool // whether the last checkReplicationSpace failed
}

// A diskOp is a disk operation in progress.
type diskOp struct {
	name  string
	ticks int // watchdog ticks since it started
}

func newDisk(dir string, minFree uint64, log *slog.Logger, halt func(error)) *disk {
	d := &disk{dir: dir, minFree: minFree, log: log, halt: halt, inFlight: map[*diskOp]bool{}}
	d.refreshUsage()
	return d
}

// errLogLost is why a node refuses entries, snapshots and votes: a restart would forget them. The node
// does not exit, because its open files may be the last copy of the data.
var errLogLost = errors.New(`raft.db was deleted or replaced, so a restart loses this node's data; ` +
	`run "confman backup -stale FILE" against it, then see docs/reference/monitoring.md#deleted-data-directory`)

// checkLogKept returns errLogLost once raftLog.checkFile has.
func (d *disk) checkLogKept() error {
	if d.logLost.Load() {
		return errLogLost
	}
	return nil
}

// haltDiverged exits because this node has committed changes that the leader does not have. The
// arguments describe the evidence.
func (d *disk) haltDiverged(format string, args ...any) error {
	err := fmt.Errorf("this node has committed changes that the cluster lacks: %s", fmt.Sprintf(format, args...))
	d.halt(fmt.Errorf("%w; %s", err, adviceRecoverOrRejoin))
	return err
}

// trackOp registers a disk operation with the watchdog until done is called. Heartbeats do not
// touch the disk, so a leader with a hung disk would otherwise remain the leader forever.
func (d *disk) trackOp(name string) (done func()) {
	op := &diskOp{name: name}
	d.mu.Lock()
	d.inFlight[op] = true
	d.mu.Unlock()
	return func() {
		d.mu.Lock()
		delete(d.inFlight, op)
		d.mu.Unlock()
	}
}

// watchStalls is the watchdog. It exits the process if a disk operation hangs.
func (d *disk) watchStalls() {
	for range time.Tick(watchdogInterval) {
		if name := d.findStalledOp(); name != "" {
			d.halt(fmt.Errorf("%s has hung for %v; %s", name, maxStallTicks*watchdogInterval, adviceCheckDisk))
		}
	}
}

// findStalledOp adds a tick to every operation in progress and returns the name of one that has
// reached the limit, or "".
func (d *disk) findStalledOp() (name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for op := range d.inFlight {
		op.ticks++
		if op.ticks >= maxStallTicks {
			name = op.name
		}
	}
	return name
}

// watchSpace monitors free space for the life of the process. It is separate from watchStalls
// because it blocks when the disk hangs.
func (d *disk) watchSpace() {
	wasFull := false
	for range time.Tick(2 * watchdogInterval) {
		d.refreshUsage()
		full := !d.hasSpace(true)
		if full && !wasFull {
			d.log.Error("disk nearly full; as leader, this node accepts only deletes",
				"free", d.free.Load(), "minimum", d.requiredFree(), "largest", d.largestFile())
		} else if !full && wasFull {
			d.log.Info("disk space is available again", "free", d.free.Load())
		}
		wasFull = full
	}
}

// refreshUsage measures the data files and the free space.
func (d *disk) refreshUsage() {
	d.stateSize.Store(totalFileSize(filepath.Join(d.dir, stateFile)))
	d.raftSize.Store(totalFileSize(filepath.Join(d.dir, raftLogFile)))
	d.snapshotsSize.Store(totalFileSize(globIn(d.dir, snapshotsDir+"/*/*")...))
	if free, err := freeBytes(d.dir); err == nil {
		d.free.Store(free)
	}
}

// largestFile returns the name and size of what takes the most space in the data directory.
func (d *disk) largestFile() string {
	name, size := stateFile, d.stateSize.Load()
	if s := d.raftSize.Load(); s > size {
		name, size = raftLogFile, s
	}
	if s := d.snapshotsSize.Load(); s > size {
		name, size = snapshotsDir, s
	}
	return fmt.Sprintf("%s (%d MiB)", name, size>>20)
}

// totalFileSize returns the total size of the files that exist.
func totalFileSize(files ...string) (total uint64) {
	for _, f := range files {
		if info, err := os.Stat(f); err == nil {
			total += uint64(info.Size())
		}
	}
	return total
}

// requiredFree returns the free space required for a write that adds data.
func (d *disk) requiredFree() uint64 { return max(d.minFree, 2*d.stateSize.Load()) }

// hasSpace reports whether there is space for a write. One that adds data needs more than a delete.
func (d *disk) hasSpace(addsData bool) bool {
	if addsData {
		return d.free.Load() >= d.requiredFree()
	}
	return d.free.Load() >= min(d.minFree, minAppendSpace)
}

// checkReplicationSpace returns an error if there is no space for a snapshot of the given size from
// the leader, or for log entries if snapshotSize is 0. A node that has lost its log has space for neither.
func (d *disk) checkReplicationSpace(snapshotSize uint64) error {
	if err := d.checkLogKept(); err != nil {
		return err
	}
	need := min(d.minFree, minAppendSpace)
	if snapshotSize > 0 {
		need = d.minFree + 2*snapshotSize // it is saved, then restored next to the old store
	}
	free := d.free.Load()

	d.mu.Lock()
	wasRejecting := d.rejecting
	d.rejecting = free < need
	d.mu.Unlock()
	if free >= need {
		if wasRejecting {
			d.log.Info("accepting entries from the leader again")
		}
		return nil
	}
	err := fmt.Errorf("%s has %d bytes free, but %d are required", d.dir, free, need)
	if !wasRejecting {
		d.log.Error("disk full; rejecting entries from the leader", "error", err, "largest", d.largestFile())
	}
	return err
}

// handleSpaceCheck serves the /room RPC. It returns the reason why a snapshot would not fit, or "".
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

// reserveCopy reserves space for a copy of the store, such as a snapshot, on top of other copies in
// progress. A copy may use the space that writes must leave free. Call release once the copy is
// complete or deleted.
func (d *disk) reserveCopy() (release func(), err error) {
	return d.reserve("the store", d.stateSize.Load())
}

// reserve is reserveCopy for anything of the given size.
func (d *disk) reserve(what string, size uint64) (release func(), err error) {
	need := d.reserved.Add(size) + minAppendSpace
	if free := d.free.Load(); free < need {
		d.reserved.Add(-size)
		return nil, fmt.Errorf("copying %s requires %d bytes, but the disk has %d free; free some space", what, need, free)
	}
	return func() { d.reserved.Add(-size) }, nil
}

// reserveSpare is reserve for a copy that can wait, and so must leave the space that writes need.
func (d *disk) reserveSpare(size uint64) (release func(), err error) {
	if need, free := d.reserved.Load()+size+d.requiredFree(), d.free.Load(); free < need {
		return nil, fmt.Errorf("that requires %d MiB of free disk space, but there are %d; free some space", need>>20, free>>20)
	}
	return d.reserve("the store", size)
}

// withDiskFullAdvice adds the next step to err if it reports a full disk.
func withDiskFullAdvice(err error) error {
	if errors.Is(err, errnoDiskFull) {
		return fmt.Errorf("%w; %s", err, adviceCheckDisk)
	}
	return err
}

// lockDir locks the data directory until the returned file is closed or the process exits. The lock
// file contains the holder's PID and PID namespace, separated by a space.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, dirLockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	err = tryLockFile(f)
	// Retry, because isDirLocked in another process holds the lock briefly.
	for i := 0; i < 10 && errors.Is(err, syscall.EWOULDBLOCK); i++ {
		time.Sleep(10 * time.Millisecond)
		err = tryLockFile(f)
	}
	if errors.Is(err, syscall.EWOULDBLOCK) {
		defer f.Close()
		holder, _ := io.ReadAll(f)
		return nil, fmt.Errorf("data directory %s is in use by %s; stop it, or choose another directory with -data",
			dir, describeLockHolder(string(holder)))
	}
	if err == nil {
		holder := fmt.Appendf(nil, "%d %s\n", os.Getpid(), pidNamespace())
		_, err = f.WriteAt(holder, 0)
		err = errors.Join(err, f.Truncate(int64(len(holder))))
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
	return f, nil
}

// describeLockHolder describes the process named in a lock file. It omits a PID from another PID
// namespace, which would be misleading here.
func describeLockHolder(contents string) string {
	pid, namespace, _ := strings.Cut(strings.TrimSpace(contents), " ")
	const outsider = "a process in another container or on the host"
	if pid == strconv.Itoa(os.Getpid()) { // only possible in another namespace
		return outsider
	}
	if namespace != pidNamespace() {
		return outsider
	}
	return "process " + pid
}

const gitIgnore = ".gitignore"

// createDataDir creates a node's data directory. A relative path may be inside a Git working tree,
// and the directory holds API keys and settings, so a newly created one gets a .gitignore. Existing
// directories are left alone.
func createDataDir(dir string) error {
	top := filepath.Dir(dir)
	if fileExists(top) {
		top = dir
	}
	existed := fileExists(top)
	if err := mkdirSync(dir); err != nil {
		return err
	}
	if existed || filepath.IsAbs(dir) {
		return nil
	}
	return os.WriteFile(filepath.Join(top, gitIgnore), []byte("*\n"), 0o600)
}

// mkdirSync creates dir and syncs all of its ancestors. Otherwise a power failure could lose a
// directory entry, and with it every synced file below.
func mkdirSync(dir string) error {
	if err := checkDirAccess(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for d := dir; d != filepath.Dir(d); d = filepath.Dir(d) {
		err := syncDir(filepath.Dir(d))
		isUnsyncable := errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EINVAL)
		if err != nil && !isUnsyncable {
			return err
		}
	}
	return nil
}

// checkDirAccess returns an error if dir contains files that this user cannot read. Opening one of
// them would fail too, but without explaining the fix.
func checkDirAccess(dir string) error {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrPermission) {
		// Advise no command, because the parent may be a home, or hold another application's data.
		return fmt.Errorf("%w; run the node as a user who can enter %s, or choose another directory with -data", err, filepath.Dir(dir))
	}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case d.Name() == "lost+found": // dir is the root of a volume
			return fs.SkipDir
		}
		return checkReadable(path)
	})
	if isWindows || !errors.Is(err, fs.ErrPermission) {
		return err
	}
	if _, lockErr := os.Stat(filepath.Join(dir, dirLockFile)); errors.Is(lockErr, fs.ErrNotExist) {
		return err // no node has run here
	}
	// This user may be unable to see whether dir is a node's, so the command checks that.
	return fmt.Errorf("%w; if this node previously ran as another user, run as root: test -e %s && chown -R %d:%d %s",
		err, shellPath(filepath.Join(dir, raftLogFile)), os.Getuid(), os.Getgid(), shellPath(dir))
}
