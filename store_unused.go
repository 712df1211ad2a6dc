// This file empties a node's directory if it is unused, which means that nothing was stored in it. That
// may happen to an unconfigured server, as config_unconfigured.go decides, and before -restore of the
// daily backup in that directory.

package main

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// discardUnusedData empties the node's directory if its state allows that, and nothing is stored in
// it. The caller holds the directory's lock.
func discardUnusedData(cfg *config, log *slog.Logger) error {
	dir := cfg.nodeDir()
	mayDiscard := cfg.mayDiscardData() || cfg.restoresDailyBackup()
	if !mayDiscard || !cfg.hasRaftLog() {
		return nil
	}
	isUnused, err := holdsNoChange(dir, log)
	if err != nil || !isUnused {
		return err
	}

	log.Info("discarding the data of an unconfigured server, which stored nothing", "directory", dir)
	// The log is emptied first, because only the store shows that its commands were refused.
	if err := writeFileSync(filepath.Join(dir, raftLogFile), nil); err != nil {
		return err
	}
	// As long as raft.db exists, the next start repeats this. Any file that a user has put here stays.
	for _, name := range []string{
		stateFile, stateMarkFile, incompleteMarker, removedMarker, usageFile, issuersDir, snapshotsDir, identityFile, raftLogFile,
	} {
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

// holdsNoChange reports whether both the store and the Raft log in dir are free of changes. The
// store alone cannot tell, because a power failure empties it. Nor can the log, which may have been
// replaced, and which holds refused writes too.
func holdsNoChange(dir string, log *slog.Logger) (bool, error) {
	applied, err := peekAppliedState(dir)
	if err != nil || applied.Revision > 0 {
		return false, err
	}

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
		// An applied command has had no effect. A member's vote matters even at revision 0.
		isPending := index > applied.index
		if listsPeers(&e) || (isPending && mayChangeState(&e)) {
			return false, nil
		}
	}
	return true, nil
}

// peekAppliedState returns how far the store in dir has got, or the zero state if a start would
// rebuild it. Unlike openStore it writes no file, which would belong to root after a refused
// -restore.
func peekAppliedState(dir string) (*appliedState, error) {
	s, state := &store{dir: dir}, &appliedState{}
	inUse, err := mountFingerprint(dir)
	if err != nil {
		return nil, err
	}
	if trusted, _, err := s.checkMarker(inUse); !trusted {
		return state, err
	}
	err = recoverTx(s.path(), func() error {
		db, err := bbolt.Open(s.path(), 0, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
		if err != nil {
			return err
		}
		defer db.Close()
		return db.View(func(tx *bbolt.Tx) error {
			state = (&view{tx: tx}).appliedState()
			return nil
		})
	})
	if errors.Is(err, errCorrupt) || (err != nil && isCorruptionError(err)) {
		return &appliedState{}, nil
	}
	return state, err
}

// listsPeers reports whether e makes the node a member of a cluster with others.
func listsPeers(e *raft.Log) bool {
	return e.Type == raft.LogConfiguration && len(raft.DecodeConfiguration(e.Data).Servers) != 1
}

// mayChangeState reports whether e holds a command that can store something.
func mayChangeState(e *raft.Log) bool {
	if e.Type != raft.LogCommand {
		return false
	}
	cmds, err := decodeCommands(e.Data)
	return err != nil || slices.ContainsFunc(cmds, func(c *command) bool { return c.Op != opBegin && c.Op != opSalt })
}
