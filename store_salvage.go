// This file implements "confman -salvage", which writes a backup of a stopped node. It is the way
// out for a node that has no quorum and has lost one of its two copies of the data:
//
//   - Without state.db, the data is in the Raft snapshot and log. Raft never replays them, because
//     without a leader it does not know which entries are committed.
//   - With a damaged snapshot or log, the node does not start, but state.db may be past the damage.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// salvage replays the data directory dir into the backup file name. The directory may hold the only
// copy of the data, so salvage only reads it, and works in a temporary directory beside the backup.
func salvage(dir, name string, stdout io.Writer) error {
	dir, path, err := salvagePaths(dir, name)
	if err != nil {
		return err
	}
	// Unlike lockDir, this does not write to the file. A copy of the directory may lack it.
	if lock, err := os.Open(filepath.Join(dir, dirLockFile)); err == nil {
		defer lock.Close()
		if errors.Is(tryLockShared(lock), syscall.EWOULDBLOCK) {
			return fmt.Errorf("data directory %s is in use; stop the node first", dir)
		}
	}

	work, err := os.MkdirTemp(filepath.Dir(path), ".confman-salvage-")
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", name, err)
	}
	defer os.RemoveAll(work)
	if err := mirrorRaftFiles(dir, work); err != nil {
		return err
	}
	st, _, err := openStore(work)
	if err != nil {
		return err
	}
	defer func() { st.db.Close() }() // restoring a snapshot replaces st.db
	r := openReplay(st)
	defer r.close()

	damage := replayAll(r, st, dir)
	if st.applied().Revision == 0 {
		return cmp.Or(damage, fmt.Errorf("%s holds no changes; try another node or an earlier backup", dir))
	}
	if damage != nil {
		return writePartialBackup(st, name+".partial", damage)
	}
	revision, err := writeSalvagedBackup(st, name)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(stdout, "revision %d is in %s; the log ends at term %d, index %d\n"+
		"Restore the backup with the highest term, or if the terms are equal, the highest index.\n"+
		"Its last changes may never have been acknowledged to a client; review them with \"confman log\".\n",
		revision, name, r.term, max(st.applied().index, r.snapshot.Index))
	return err
}

// salvagePaths checks the arguments of salvage, and returns them as absolute paths.
func salvagePaths(dir, name string) (absDir, absName string, _ error) {
	_, err := os.Stat(filepath.Join(dir, raftLogFile))
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return "", "", err
	case err != nil && !fileExists(filepath.Join(dir, stateFile)):
		return "", "", fmt.Errorf("%s has no Raft log; specify the node's -config, -node and -data", dir)
	case name == "-":
		return "", "", usageErrorf("cannot write a backup to standard output")
	}
	absDir, err1 := filepath.Abs(resolveSymlinks(dir))
	absName, err2 := filepath.Abs(resolveSymlinks(name))
	if err := errors.Join(err1, err2); err != nil {
		return "", "", err
	}
	if strings.HasPrefix(absName, absDir+string(filepath.Separator)) {
		return "", "", usageErrorf("%s is inside the node's data directory; write the backup elsewhere", name)
	}
	return absDir, absName, checkOverwritesBackup(name)
}

// replayAll brings st as far as the Raft files and the state.db of dir allow. It returns the damage
// that kept it from the end of the log.
func replayAll(r *replay, st *store, dir string) (damage error) {
	damage = r.run()
	isAhead, stateErr := restoreStateFile(st, dir)
	if isAhead && stateErr == nil {
		damage = r.run()
	} else if isAhead && damage == nil {
		damage = errors.New("the Raft log ends before state.db does")
	}
	if damage == nil {
		return nil
	}
	cause, _, _ := strings.Cut(strings.ReplaceAll(damage.Error(), st.dir, dir), "; ") // the rest is advice for a node
	if stateErr != nil {
		cause += fmt.Sprintf(", and state.db is unusable (%v)", stateErr)
	}
	return fmt.Errorf("replay %s: %s; try another node or an earlier backup", dir, cause)
}

// writePartialBackup saves what precedes the damage, which may be all there is. That must not pass
// for a complete backup, so it always returns an error.
func writePartialBackup(st *store, name string, damage error) error {
	if err := checkOverwritesBackup(name); err != nil {
		return fmt.Errorf("%w; %v", damage, err)
	}
	revision, err := writeSalvagedBackup(st, name)
	if err != nil {
		return err
	}
	return fmt.Errorf("%w; %s has only the changes through revision %d", damage, name, revision)
}

// writeSalvagedBackup writes a backup of st to the file name, and returns its revision.
func writeSalvagedBackup(st *store, name string) (revision uint64, _ error) {
	state, h, err := st.copyState(nil)
	if err != nil {
		return 0, err
	}
	defer state.Close()
	return h.revision, replaceFile(name, func(f *os.File) error {
		if err := f.Chmod(0o600); err != nil { // it has the mode of the file that it replaces
			return err
		}
		_, err := io.Copy(f, io.MultiReader(strings.NewReader(h.line()), state))
		return err
	})
}

// checkOverwritesBackup returns an error if the file name holds anything but a backup.
func checkOverwritesBackup(name string) error {
	info, err := os.Stat(name)
	holdsData := err == nil && info.Mode().IsRegular() && info.Size() != 0
	if !holdsData {
		return nil // nothing would be lost, or replaceFile refuses
	}
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	var version int
	if _, err := fmt.Fscanf(f, "confman-backup %d", &version); err != nil {
		return usageErrorf("%s exists and is not a backup; choose another name", name)
	}
	return nil
}

// restoreStateFile replaces the contents of st with the state.db in dir, if that has applied more.
// It fails if the file cannot be trusted or is damaged.
func restoreStateFile(st *store, dir string) (isAhead bool, err error) {
	node := &store{dir: dir}
	inUse, err := mountFingerprint(dir)
	if err != nil {
		return false, err
	}
	if trusted, _, err := node.checkMarker(inUse); !trusted {
		return false, cmp.Or(err, errors.New("it is missing, or was not closed cleanly"))
	}
	err = recoverTx(node.path(), func() error {
		db, err := bbolt.Open(node.path(), 0, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
		if err != nil {
			return err
		}
		defer db.Close()
		return db.View(func(tx *bbolt.Tx) error {
			v := &view{tx: tx}
			if isAhead = v.appliedState().index > st.applied().index; !isAhead {
				return nil
			}
			v.verifyAll()
			v.verifyChain(eventID{})
			f, err := os.Open(node.path())
			if err != nil {
				return err
			}
			defer f.Close()
			return st.restore(f)
		})
	})
	return isAhead, err
}

// mirrorRaftFiles makes the log and the snapshots in dir available in work. Opening Raft's storage
// writes to raft.db and to the snapshots directory, but never to the files of a snapshot, so those
// are linked instead of copied.
func mirrorRaftFiles(dir, work string) error {
	err := fs.WalkDir(os.DirFS(dir), snapshotsDir, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case entry.IsDir():
			return os.Mkdir(filepath.Join(work, name), 0o700)
		case isWindows: // creating a symbolic link requires a privilege
			return copyIfExists(dir, work, name)
		}
		return os.Symlink(filepath.Join(dir, name), filepath.Join(work, name))
	})
	if err != nil {
		return err
	}
	return copyIfExists(dir, work, raftLogFile)
}

// copyIfExists copies the file name from dir to work.
func copyIfExists(dir, work, name string) error {
	from, err := os.Open(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := createPrivate(filepath.Join(work, name))
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}

// A replay fills a store from the Raft files in its directory, as far as they can be read.
type replay struct {
	raftFiles
	store    *store
	snapshot raft.SnapshotMeta // the newest, or zero
	term     uint64            // of the store's last entry or, if that is damaged, of an earlier one

	snapshotErr, logErr error // why the snapshot or the whole log is unusable
}

func openReplay(st *store) *replay {
	// Failures are returned as errors, so there is no need to log or halt.
	quiet := slog.New(slog.DiscardHandler)
	d := newDisk(st.dir, 0, quiet, func(error) {})
	r := &replay{store: st}
	r.snapshots, r.snapshotErr = openSnapshotStore(d, newRaftLogger(quiet))
	if r.snapshotErr == nil {
		r.snapshot, r.snapshotErr = r.snapshots.newest()
	}
	if d.raftSize.Load() == 0 { // bbolt would initialize it, and the snapshot would pass for the whole state
		r.logErr = errors.New("the Raft log is missing or has been truncated")
	} else {
		r.logs, r.logErr = openRaftLog(d, nil)
	}
	return r
}

func (r *replay) close() {
	if r.logs != nil {
		r.logs.db.Close()
	}
}

// run advances the store to the end of the log, committed or not. It returns the damage that
// stopped it. Damage that the store is already past does not matter.
func (r *replay) run() error {
	if r.snapshotErr == nil && r.store.applied().index < r.snapshot.Index {
		_, state, err := r.snapshots.Open(r.snapshot.ID)
		if err == nil {
			err = errors.Join(r.store.restore(state), state.Close())
		}
		if err != nil {
			r.snapshotErr = fmt.Errorf("snapshot %s: %w", r.snapshot.ID, err)
		}
	}
	start := r.store.applied().index
	if r.snapshotErr != nil && start < max(r.snapshot.Index, 1) {
		return r.snapshotErr
	}
	start = max(start, r.snapshot.Index)
	if r.logErr != nil {
		return r.logErr
	}
	first, err1 := r.logs.FirstIndex()
	last, err2 := r.logs.LastIndex()
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}

	// A snapshot from the leader supersedes a log that conflicts with it (Raft paper, figure 13).
	var e raft.Log
	if start == r.snapshot.Index {
		err := r.logs.GetLog(start, &e)
		if err == nil && e.Term != r.snapshot.Term {
			last = start
		}
	}
	if end := max(last, r.snapshot.Index); start > end { // the log may have lost even more
		return fmt.Errorf("the Raft log ends at entry %d, but state.db has applied entry %d", end, start)
	}
	r.term = r.snapshot.Term
	for index := start; index > r.snapshot.Index && index >= first; index-- {
		if r.logs.GetLog(index, &e) == nil {
			r.term = e.Term
			break
		}
	}
	for index := start + 1; index <= last; index++ {
		if err := r.logs.GetLog(index, &e); err != nil {
			return fmt.Errorf("raft entry %d: %w", index, err)
		}
		if _, err := r.store.apply([]*raft.Log{&e}); err != nil {
			return err
		}
		r.term = e.Term
	}
	return nil
}
