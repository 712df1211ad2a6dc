// This file empties the directory of an unconfigured server if it is unused, which means that
// nothing was stored in it. config_unconfigured.go decides when that may happen.

package main

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
)

// discardUnusedData empties the node's directory if its state allows that, and nothing is stored in
// it. The caller holds the directory's lock.
func discardUnusedData(cfg *config, log *slog.Logger) error {
	dir := cfg.nodeDir()
	if !cfg.mayDiscardData() || !cfg.hasRaftLog() {
		return nil
	}
	isUnused, err := holdsNoChange(dir, log)
	if err != nil || !isUnused {
		return err
	}

	log.Info("discarding the data of an unconfigured server, which stored nothing", "directory", dir)
	// As long as raft.db exists, the next start repeats this. Any file that a user has put here stays.
	for _, name := range []string{stateFile, stateMarkFile, incompleteMarker, usageFile, issuersDir, snapshotsDir, identityFile, raftLogFile} {
		path := filepath.Join(dir, name)
		removeAbandoned(path)
		if err := os.RemoveAll(path); err != nil {
			return err
		}
		if err := syncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// holdsNoChange reports whether both the Raft log and the store in dir are free of changes. The store
// alone cannot tell, because a power failure empties it. Nor can the log, which may have been replaced.
func holdsNoChange(dir string, log *slog.Logger) (bool, error) {
	d := newDisk(dir, 0, log, func(error) {}) // failures are returned too, so there is no need to halt
	files, err := openRaftFiles(d, log)
	if err != nil {
		return false, err
	}
	defer files.logs.db.Close()

	snapshot, _, last, err := files.bounds()
	if err != nil || snapshot.ID != "" {
		return false, err
	}
	for index := uint64(1); index <= last; index++ {
		var e raft.Log
		if err := files.logs.GetLog(index, &e); err != nil {
			return false, err
		}
		if !isRoutineEntry(&e) {
			return false, nil
		}
	}

	st, _, err := openStore(dir)
	if err != nil {
		return false, err
	}
	revision := st.applied().Revision
	return revision == 0, st.Close()
}

// isRoutineEntry reports whether a single server appends e to its log merely by running.
func isRoutineEntry(e *raft.Log) bool {
	switch e.Type {
	case raft.LogConfiguration:
		return len(raft.DecodeConfiguration(e.Data).Servers) == 1
	case raft.LogCommand:
		cmds, err := decodeCommands(e.Data)
		mayChangeState := func(c *command) bool { return c.Op != opBegin }
		return err == nil && !slices.ContainsFunc(cmds, mayChangeState)
	}
	return true
}
