// This file implements "confman -salvage", which writes a backup of a stopped node from its Raft
// snapshot and log. It is the way out for a node that has lost both state.db and its quorum: without
// a leader, Raft does not know which entries are committed, and so never replays them.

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

	"github.com/hashicorp/raft"
)

// salvage replays the data directory dir into the backup file name. The directory may hold the only
// copy of the data, so salvage only reads it, and works in a temporary directory beside the backup.
func salvage(dir, name string, stdout io.Writer) error {
	switch log, err := os.Stat(filepath.Join(dir, "raft.db")); {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%s has no Raft log; specify the node's -config, -node and -data", dir)
	case err != nil:
		return err
	case log.Size() == 0: // bbolt would initialize it, and the snapshot would pass for the whole state
		return fmt.Errorf("the Raft log in %s has been truncated; try another node or an earlier backup", dir)
	}
	if name == "-" {
		return usageErrorf("cannot write a backup to standard output")
	}
	dir, err1 := filepath.Abs(resolveSymlinks(dir))
	path, err2 := filepath.Abs(resolveSymlinks(name))
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if strings.HasPrefix(path, dir+string(filepath.Separator)) {
		return usageErrorf("%s is inside the node's data directory; write the backup elsewhere", name)
	}
	// Unlike lockDir, this does not write to the file. A copy of the directory may lack it.
	if lock, err := os.Open(filepath.Join(dir, "lock")); err == nil {
		defer lock.Close()
		if tryLockFile(lock) != nil {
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
	term, index, damage := replayRaftFiles(st)
	if damage != nil {
		damage = fmt.Errorf("replay %s: %s; try another node or an earlier backup", dir, strings.ReplaceAll(damage.Error(), work, dir))
	}
	if st.applied().Revision == 0 {
		return cmp.Or(damage, fmt.Errorf("%s holds no changes; try another node or an earlier backup", dir))
	}
	if damage != nil { // what precedes the damage may be all there is, but must not pass for complete
		name += ".partial"
	}

	state, h, err := st.copyState()
	if err != nil {
		return err
	}
	defer state.Close()
	err = replaceFile(name, func(f *os.File) error {
		_, err := io.Copy(f, io.MultiReader(strings.NewReader(h.line()), state))
		return err
	})
	if err != nil {
		return err
	}
	if damage != nil {
		return fmt.Errorf("%w; %s has only the changes through revision %d", damage, name, h.revision)
	}
	_, err = fmt.Fprintf(stdout, "revision %d is in %s; the log ends at term %d, index %d\n"+
		"Restore the backup with the highest term, or if the terms are equal, the highest index.\n"+
		"Its last changes may never have been acknowledged to a client; review them with \"confman log\".\n",
		h.revision, name, term, index)
	return err
}

// mirrorRaftFiles makes the log and the snapshots in dir available in work. Opening Raft's storage
// writes to raft.db and to the snapshots directory, but never to the files of a snapshot, so those
// are linked instead of copied.
func mirrorRaftFiles(dir, work string) error {
	err := fs.WalkDir(os.DirFS(dir), "snapshots", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case entry.IsDir():
			return os.Mkdir(filepath.Join(work, name), 0o700)
		}
		return os.Symlink(filepath.Join(dir, name), filepath.Join(work, name))
	})
	if err != nil {
		return err
	}
	from, err := os.Open(filepath.Join(dir, "raft.db"))
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := createPrivate(filepath.Join(work, "raft.db"))
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}

// replayRaftFiles fills an empty store from the latest snapshot in its directory and every later
// entry of the log, committed or not. It returns the term and index of the last one.
func replayRaftFiles(st *store) (term, index uint64, err error) {
	// Failures are returned as errors, so there is no need to log or halt.
	quiet := slog.New(slog.DiscardHandler)
	d := newDisk(st.dir, 0, quiet, func(error) {})
	snapshots, err := openSnapshotStore(d, newRaftLogger(quiet))
	if err != nil {
		return 0, 0, err
	}
	metas, err := snapshots.List()
	if err != nil {
		return 0, 0, err
	}
	if len(metas) > 0 {
		term, index = metas[0].Term, metas[0].Index
		_, state, err := snapshots.Open(metas[0].ID)
		if err == nil {
			err = errors.Join(st.restore(state), state.Close())
		}
		if err != nil {
			return 0, 0, fmt.Errorf("snapshot %s: %w", metas[0].ID, err)
		}
	}

	logs, err := openRaftLog(d, nil)
	if err != nil {
		return 0, 0, err
	}
	defer logs.db.Close()
	last, err := logs.LastIndex()
	if err != nil {
		return 0, 0, err
	}
	// A snapshot from the leader supersedes a log that conflicts with it (Raft paper, figure 13).
	var e raft.Log
	if logs.GetLog(index, &e) == nil && e.Term != term {
		return term, index, nil
	}
	for ; index < last; index++ {
		if err := logs.GetLog(index+1, &e); err != nil {
			return 0, 0, fmt.Errorf("raft entry %d: %w", index+1, err)
		}
		if _, err := st.apply([]*raft.Log{&e}); err != nil {
			return 0, 0, err
		}
		term = e.Term
	}
	return term, index, nil
}
