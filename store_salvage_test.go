// Tests of -salvage and of startup on a damaged directory. See store_backup_test.go for a quorum
// loss.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// salvagedRevision salvages dir, and returns the revision of the backup, or 0 if there is none.
func salvagedRevision(t *testing.T, dir string) (revision uint64, complete bool) {
	t.Helper()
	name, before := filepath.Join(t.TempDir(), "backup"), describeTree(t, dir)
	var out strings.Builder
	err := salvage(dir, name, &out)
	if describeTree(t, dir) != before {
		t.Error("salvage changed the data directory")
	}
	if complete = err == nil; complete != fileExists(name) || complete != (out.Len() > 0) {
		t.Fatalf("got %q and error %v, but the backup exists: %t", &out, err, fileExists(name))
	}
	if !complete {
		name += ".partial"
		if !fileExists(name) {
			return 0, false
		}
	}
	h, verifyErr := verifyBackup(strings.NewReader(text(t, name)), io.Discard)
	if verifyErr != nil {
		t.Fatal(verifyErr)
	}
	if complete {
		mustContain(t, strings.Split(out.String(), "\n")[0], fmt.Sprintf("revision %d is", h.revision), "term 2,")
	} else {
		mustContain(t, err.Error(), fmt.Sprintf("%s has only the changes through revision %d", name, h.revision))
	}
	return h.revision, complete
}

// TestSalvageMode checks that only its owner can read a salvaged backup, also if it replaces another.
func TestSalvageMode(t *testing.T) {
	t.Parallel()
	n, name := startCluster(t, 1).nodes[0], filepath.Join(t.TempDir(), "backup")
	n.put(t, "app", "k", "v")
	n.stop()
	os.Remove(filepath.Join(n.data, "lock")) // a fork of this process could hold it after the first call
	for range 2 {
		if err := salvage(n.data, name, io.Discard); err != nil {
			t.Fatal(err)
		}
		if info, err := os.Stat(name); err != nil || info.Mode() != 0o600 {
			t.Errorf("got %v, %v; want mode 0600", info.Mode(), err)
		}
		os.Chmod(name, 0o644)
	}
}

// damageFile changes a byte of each occurrence of part in a file.
func damageFile(t *testing.T, path, part string) {
	t.Helper()
	good := text(t, path)
	if !strings.Contains(good, part) {
		t.Fatalf("%s does not contain %q", path, part)
	}
	writeFile(t, path, strings.ReplaceAll(good, part, "#"+part[1:]))
}

// TestSalvageGetsFurthest damages random parts of random data directories, in which entry n is
// revision n. The backup must reach as far as the intact parts allow, and no further.
func TestSalvageGetsFurthest(t *testing.T) {
	t.Parallel()
	rng, quiet := seededRand(t), slog.New(slog.DiscardHandler)
	for range slowRounds(40, 2000) {
		last := 2 + rng.IntN(8)
		applied := 1 + rng.IntN(last)
		snapshot := rng.IntN(applied + 1) // 0 for none
		badEntry := rng.IntN(last + 1)    // 0 for none
		badSnapshot, lostLog := snapshot > 0 && rng.IntN(3) == 0, rng.IntN(8) == 0
		state := []string{"clean", "clean", "killed", "rebooted", "damaged", "lost"}[rng.IntN(6)]

		dir := t.TempDir()
		ts := newTestStore(t, dir)
		files, err := openRaftFiles(newDisk(dir, 0, quiet, nil), quiet)
		if err != nil {
			t.Fatal(err)
		}
		for i := 1; i <= last; i++ {
			e := ts.entry(setCommand("app", "k", fmt.Sprintf("value-%d.", i)))
			e.Term = 2
			err = errors.Join(err, files.logs.StoreLog(e))
			if i <= applied {
				_, applyErr := ts.st.apply([]*raft.Log{e})
				err = errors.Join(err, applyErr)
			}
			if i == snapshot {
				sink, _ := files.snapshots.Create(1, e.Index, e.Term, raft.Configuration{}, 1, nil)
				err = errors.Join(err, ts.st.view(func(v *view) error { _, err := v.copyTo(sink); return err }), sink.Close())
			}
		}
		stop := ts.st.Close
		if state == "killed" || state == "rebooted" {
			stop = ts.st.db.Close
		}
		if err := errors.Join(err, files.logs.db.Close(), stop()); err != nil {
			t.Fatal(err)
		}

		want := 0
		if badSnapshot {
			damageFile(t, globIn(dir, "snapshots/*/state.bin")[0], "value-1.")
		} else {
			want = snapshot
		}
		switch state {
		case "killed":
			if !onMacOS { // which trusts state.db only after a clean stop
				want = applied
			}
		case "rebooted":
			if !onMacOS {
				damageFile(t, filepath.Join(dir, "state.mark"), "boot")
			}
		case "damaged":
			damageFile(t, ts.st.path(), "value-1.")
		case "lost":
			os.Remove(ts.st.path())
		default:
			want = applied
		}
		if badEntry > 0 {
			damageFile(t, files.logs.path, fmt.Sprintf("value-%d.", badEntry))
		}
		if lostLog {
			os.Remove(files.logs.path)
		}
		for !lostLog && want >= snapshot && want < last && want+1 != badEntry {
			want++
		}
		if lostLog && state == "lost" {
			want = 0 // it is taken for the wrong directory
		}
		if got, complete := salvagedRevision(t, dir); got != uint64(want) || complete != (want == last && !lostLog) {
			t.Errorf("snapshot at %d (damaged: %t), %s state.db at %d, log to %d (entry %d damaged, lost: %t): got revision %d, complete %t; want %d",
				snapshot, badSnapshot, state, applied, last, badEntry, lostLog, got, complete, want)
		}
	}
}

// TestDamagedRaftFilesSpareState checks that a node with a damaged snapshot or log exits without
// endangering state.db, from which -salvage then saves everything.
func TestDamagedRaftFilesSpareState(t *testing.T) {
	t.Parallel()
	origin := startCluster(t, 1).nodes[0]
	origin.put(t, "app", "k", "in the snapshot")
	c := newCluster(t, 1)
	n := c.nodes[0]
	if code, _, log := runNode(t, c.dir, append(n.args, "-restore", origin.backup(t, "").file)...); code != 0 {
		t.Fatal(log)
	}
	c.start()
	n.put(t, "app", "k", "in the log")
	want := n.put(t, "app", "k", "last")
	c.stop()

	for name, damage := range map[string]func(dir string){
		"entry":    func(dir string) { damageFile(t, filepath.Join(dir, "raft.db"), "in the log") },
		"snapshot": func(dir string) { damageFile(t, globIn(dir, "snapshots/*/state.bin")[0], "in the snapshot") },
		"meta":     func(dir string) { damageFile(t, globIn(dir, "snapshots/*/meta.json")[0], "Index") },
		"lost log": func(dir string) { os.Remove(filepath.Join(dir, "raft.db")) },
	} {
		data := t.TempDir()
		dir := filepath.Join(data, n.id)
		if err := os.CopyFS(dir, os.DirFS(n.data)); err != nil {
			t.Fatal(err)
		}
		damage(dir)
		args := append(n.args, "-data", data)
		mark := filepath.Join(dir, "state.mark")
		state := filepath.Join(dir, "state.db")
		marks := []string{"boot 0\n", markerClean} // without the damage, the first would discard state.db
		if name == "lost log" {
			marks = marks[1:] // only state.db reveals this damage, so it is opened and closed
		}
		for _, marker := range marks {
			writeFile(t, mark, marker)
			before := describeTree(t, state)
			code, _, log := runNode(t, c.dir, args...)
			if code != 1 || !strings.Contains(log, "-salvage") || text(t, mark) != marker || name != "lost log" && describeTree(t, state) != before {
				t.Errorf("%s: got exit status %d, mark %q and %s; want 1 and an untouched state.db with mark %q", name, code, text(t, mark), log, marker)
			}
		}

		file := filepath.Join(t.TempDir(), "backup")
		wantCode := 0
		code, _, log := runNode(t, c.dir, append(args, "-salvage", file)...)
		if name == "lost log" {
			file, wantCode = file+".partial", 1
		}
		var saved bytes.Buffer
		h, err := verifyBackup(strings.NewReader(text(t, file)), &saved)
		if code != wantCode || err != nil || h.revision != uint64(want.Revision) || !bytes.Contains(saved.Bytes(), []byte(`"value":"last"`)) {
			t.Errorf("%s: got exit status %d, %s, revision %d, %v; want %d and revision %d", name, code, log, h.revision, err, wantCode, want.Revision)
		}
	}

	// The calls below run in this process, whose forks share a lock until they exec. Without the lock
	// file, one call cannot appear to be still running during the next.
	os.Remove(filepath.Join(n.data, "lock"))

	// Salvage replaces an earlier backup or an empty file, and nothing else.
	file := filepath.Join(t.TempDir(), "backup")
	for content, mayReplace := range map[string]bool{"": true, text(t, origin.backup(t, "").file): true, text(t, c.config): false, "\n": false} {
		writeFile(t, file, content)
		if err := salvage(n.data, file, io.Discard); (err == nil) != mayReplace || (text(t, file) != content) != mayReplace {
			t.Errorf("over %.20q: got %v, want it replaced: %t", content, err, mayReplace)
		}
	}
	c.finished = true
	os.Remove(file)
	writeFile(t, file+".partial", "notes")
	writeFile(t, filepath.Join(n.data, "raft.db"), "")
	if err := salvage(n.data, file, io.Discard); err == nil || !strings.Contains(err.Error(), "not a backup") || text(t, file+".partial") != "notes" {
		t.Errorf("over another file named .partial: got %v, want a refusal", err)
	}
}

func TestSalvageUnusableLog(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	log, backup := filepath.Join(dir, "raft.db"), filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(log, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]string{
		dir: "has been truncated",
		log: "not a directory", // like a lack of permission, this does not mean that there is no log
	} {
		err := salvage(dir, backup, io.Discard)
		if err == nil || fileExists(backup) {
			t.Fatalf("%s: got a backup, want an error", dir)
		}
		mustContain(t, err.Error(), want)
	}
}
