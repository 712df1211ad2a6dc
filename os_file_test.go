// Tests of the atomic replacement of files. Those of -o are in testdata/script/output_file.txtar.

package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// TestOverlappingBackups runs one backup while another to the same file is half done.
func TestOverlappingBackups(t *testing.T) {
	t.Parallel()
	newBackup := func(n int) string {
		state := strings.Repeat(fmt.Sprint(n), 1<<16)
		return fmt.Sprintf("confman-backup 1 revision=1 hash=%064x size=%d sha256=%x\n%s",
			n, len(state), sha256.Sum256([]byte(state)), state)
	}
	var requests atomic.Int32
	resume := make(chan struct{})
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		if requests.Add(1) > 1 {
			fmt.Fprint(w, newBackup(2))
			return
		}
		fmt.Fprint(w, newBackup(1)[:1<<15])
		w.(http.Flusher).Flush()
		select {
		case <-resume:
			fmt.Fprint(w, newBackup(1)[1<<15:])
		case <-r.Context().Done():
		}
	})
	s, dir := newShell(t, adminKey, &node{url: url}), t.TempDir()
	file := filepath.Join(dir, "confman.backup")
	slow := s.command("backup", file)
	if err := slow.Start(); err != nil {
		t.Fatal(err)
	}
	defer slow.Process.Kill()
	eventually(t, waitTimeout, func() error {
		if names := filesIn(dir); len(names) == 0 || len(text(t, filepath.Join(dir, names[0]))) < 1<<15 {
			return errors.New("the first backup has not written its first half")
		}
		return nil
	})

	s.mustRun("backup", file)
	if text(t, file) != newBackup(2) {
		t.Error("the second backup succeeded, but the file does not hold it")
	}
	close(resume)
	if err := slow.Wait(); err != nil || text(t, file) != newBackup(1) {
		t.Errorf("the first backup returned %v; want success, and the file to hold it", err)
	}
	if names := filesIn(dir); len(names) != 1 {
		t.Errorf("got files %q, want only the backup", names)
	}
}

// TestConcurrentReplacements checks that writers of one file neither mix their contents nor remove
// each other's staged files.
func TestConcurrentReplacements(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), strings.Repeat("é", 127)) // the longest name
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for range 50 {
				err := writeFileSync(path, []byte(strings.Repeat(fmt.Sprint(i), i)))
				got, _ := os.ReadFile(path)
				if err != nil || string(got) != strings.Repeat(fmt.Sprint(len(got)), len(got)) {
					t.Errorf("got %q, %v; want one writer's contents", got, err)
				}
			}
		})
	}
	wg.Wait()
	if names := filesIn(filepath.Dir(path)); len(names) != 1 {
		t.Errorf("got files %q, want one", names)
	}
}

// TestAbandonedStagedFile checks that the next start of run removes the decrypted file that a
// killed one left behind, even if it has nothing to write.
func TestAbandonedStagedFile(t *testing.T) {
	t.Parallel()
	n, dir := sharedNode(t), t.TempDir()
	n.put(t, "file-abandoned", "conf", "1")
	path := filepath.Join(dir, "conf")
	writeFile(t, path, "1")
	writeFile(t, filepath.Join(dir, ".conf.1"), "the user's own")
	stage := func() *stagedFile {
		f, err := stageFile(path, fileOptions{}, writeBytes([]byte("secret")))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	live, killed := stage(), stage()
	defer live.discard()
	killed.lock.Close()

	newShell(t, adminKey, n).mustRun("run", "-once", "-file", "conf="+path, "file-abandoned")
	if got, want := filesIn(dir), []string{".conf.1", filepath.Base(live.tmp), "conf"}; !slices.Equal(got, want) {
		t.Errorf("got files %q, want %q", got, want)
	}
}
