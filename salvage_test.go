// Tests of -salvage on a directory that it cannot use. See backup_test.go for a recovery.

package main

import (
	"io"
	"os"
	"path/filepath"
	"testing"
)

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
