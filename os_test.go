// Tests of the os family: standard error with a reader that stalls or exits, and files.

package main

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A moodyReader is the other end of a logQueue. It accepts writes, holds them, or fails them.
type moodyReader struct {
	mu       sync.Mutex
	resumed  chan struct{} // nil unless it has stalled
	isBroken bool
	text     bytes.Buffer
}

func (r *moodyReader) Write(b []byte) (int, error) {
	r.mu.Lock()
	resumed := r.resumed
	r.mu.Unlock()
	if resumed != nil {
		<-resumed
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isBroken {
		return 0, syscall.EPIPE
	}
	return r.text.Write(b)
}

func (r *moodyReader) set(isStalled, isBroken bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isBroken = isBroken
	if isStalled && r.resumed == nil {
		r.resumed = make(chan struct{})
	}
	if !isStalled && r.resumed != nil {
		close(r.resumed)
		r.resumed = nil
	}
}

// TestLogQueue plays random stalls and failures. Every line must arrive in order, or be counted at
// the place where it is missing. None may be missing without a cause, and no caller may wait long.
func TestLogQueue(t *testing.T) {
	t.Parallel()
	random := seededRand(t)
	padding := strings.Repeat(".", maxQueuedLogBytes/16)
	for round := range slowRounds(12, 100) {
		synctest.Test(t, func(t *testing.T) {
			reader := &moodyReader{}
			var mu sync.Mutex
			counted := 0
			q := &logQueue{
				out:       reader,
				gapLine:   func(dropped int) []byte { return fmt.Appendf(nil, "gap %d\n", dropped) },
				isOrderly: round%2 == 0,
				onDrop: func(lines int) {
					mu.Lock()
					defer mu.Unlock()
					counted += lines
				},
			}
			var mayBeLost []bool // by line
			write := func(isAtRisk bool) {
				start := time.Now()
				fmt.Fprintf(q, "line %d %s\n", len(mayBeLost), padding)
				mayBeLost = append(mayBeLost, isAtRisk)
				waited := time.Since(start)
				hasWaitedNeedlessly := waited > 0 && !q.isOrderly
				if waited > logPatience || hasWaitedNeedlessly {
					t.Fatalf("a write waited for %v", waited)
				}
				synctest.Wait()
			}
			for range 6 {
				mood := random.IntN(3)
				isStalled, isBroken := mood == 1, mood == 2
				reader.set(isStalled, isBroken)
				count := random.IntN(30)
				isFlushed := random.IntN(2) == 0
				kept := 15 // lines that fit in the queue
				if isFlushed {
					kept = 1
				}
				for i := range count {
					mayOverflow := isStalled && i > 0 && i < count-kept
					write(mayOverflow || isBroken)
				}
				start := time.Now()
				if isFlushed {
					q.flush()
				}
				if waited := time.Since(start); waited > logFlushTimeout {
					t.Fatalf("flush waited for %v", waited)
				}
				reader.set(false, false)
				synctest.Wait()
			}
			write(false)

			next, missing := 0, 0
			for line := range strings.Lines(reader.text.String()) {
				fields := strings.Fields(line)
				n, _ := strconv.Atoi(fields[1])
				if fields[0] == "line" && n != next {
					t.Fatalf("got line %d, want %d", n, next)
				}
				if fields[0] == "line" {
					next++
					continue
				}
				for range n {
					if !mayBeLost[next] {
						t.Fatalf("line %d was dropped although the queue had room", next)
					}
					next++
					missing++
				}
			}
			if next != len(mayBeLost) || counted != missing {
				t.Errorf("%d of %d lines are accounted for; %d are missing, and %d were counted", next, len(mayBeLost), missing, counted)
			}
		})
	}
}

// A slowReader takes 10 ms for each write, and records them.
type slowReader struct{ writes []string }

func (r *slowReader) Write(b []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	r.writes = append(r.writes, string(b))
	return len(b), nil
}

// TestLogQueueWithSlowReader checks that the last line and the size of the gap arrive before an exit,
// and that each write is atomic in a pipe.
func TestLogQueueWithSlowReader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const count = 10_000
		reader := &slowReader{}
		q := &logQueue{out: reader, gapLine: func(dropped int) []byte { return fmt.Appendf(nil, "gap %d\n", dropped) }}
		for i := range count {
			fmt.Fprintf(q, "%200d\n", i)
		}
		fmt.Fprintln(q, "last")
		q.flush()

		text := strings.Join(reader.writes, "")
		gaps := found(text, `gap (\d+)`)
		arrived := strings.Count(text, "\n") - 2
		if !strings.HasSuffix(text, "last\n") || !slices.Equal(gaps, []string{fmt.Sprint(count - arrived)}) {
			t.Errorf("got %d lines and the gaps %q, ending in %q", arrived, gaps, text[len(text)-20:])
		}
		if slices.ContainsFunc(reader.writes, func(w string) bool { return len(w) > 4096 || !strings.HasSuffix(w, "\n") }) {
			t.Error("a write is too large, or ends within a line")
		}
	})
}

// TestStalledLogReader gives a node a pipe that nobody reads, then a reader, and then none.
func TestStalledLogReader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, func(doc map[string]any) { doc["Audit"] = map[string]any{"LogReads": true} })
	n := c.nodes[0]
	logFile, pipe := n.log, filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	reader, err := os.OpenFile(pipe, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	writeFile(t, logFile, "")
	n.args = append(n.args, "-log", "json")
	n.log = pipe
	n.start()
	n.log = logFile
	eventually(t, waitTimeout, n.checkReady)
	dropped := func() int {
		values, _ := metricsOf(t, n)
		lines, _ := strconv.Atoi(values["confman_dropped_log_lines_total"])
		return lines
	}

	long := strings.Repeat("k", maxKeyBytes) // fills the queue sooner
	n.put(t, "app", long, "1")
	for i := 0; dropped() == 0; i++ {
		if i == 1000 {
			t.Fatal("no line was dropped")
		}
		for range 100 {
			n.request(t, "GET", keyPath("app", long), "")
		}
	}
	n.put(t, "app", "A", "2")

	atLeast := dropped() // a slow scrape is logged too
	// Go cannot poll a named pipe on macOS, so reads must block, and cannot have a deadline.
	if err := syscall.SetNonblock(int(reader.Fd()), false); err != nil {
		t.Fatal(err)
	}
	timeout := time.AfterFunc(waitTimeout, func() { n.cmd.Process.Kill() })
	defer timeout.Stop()
	var record struct {
		Dropped int `json:"dropped"`
	}
	for lines := bufio.NewReader(reader); record.Dropped == 0; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			t.Fatalf("no line counts the gap: %v", err)
		}
		if err := json.Unmarshal(line, &record); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
	}
	before := dropped()
	if record.Dropped < atLeast || record.Dropped > before {
		t.Errorf("the log counts %d dropped lines, and the metric %d to %d", record.Dropped, atLeast, before)
	}

	reader.Close()
	n.put(t, "app", "A", "3")
	eventually(t, waitTimeout, func() error {
		if dropped() == before {
			return errors.New("a line without a reader was not counted")
		}
		return nil
	})
	n.stop()
}

// fullPipe returns a pipe that has no room for another write.
func fullPipe(t *testing.T) (r, w *os.File) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); w.Close() })
	fd := int(w.Fd())
	if err := syscall.SetNonblock(fd, true); err != nil {
		t.Fatal(err)
	}
	defer syscall.SetNonblock(fd, false)
	filler := bytes.Repeat([]byte{'\n'}, 64<<10)
	for err == nil {
		_, err = syscall.Write(fd, filler)
	}
	if err != syscall.EAGAIN {
		t.Fatal(err)
	}
	return r, w
}

// TestRunOutlastsLogReader checks that run starts, restarts and stops its command, whatever has
// become of the reader of its messages.
func TestRunOutlastsLogReader(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	runConcurrently(t, []string{"stalled", "exited"}, func(t *testing.T, name string) {
		ns := "log-reader-" + name
		n.put(t, ns, "LEVEL", "first")
		r, w := fullPipe(t)
		if name == "exited" {
			r.Close()
		}
		s := newShell(t, adminKey, n)
		s.env = append(s.env, "CONFMAN_URL=http://user:password@"+n.api) // causes a message before all others

		job := s.command("run", "-once", ns, "--", "printenv", "LEVEL")
		job.Stderr = w
		defer time.AfterFunc(waitTimeout, func() { r.Close() }).Stop()
		if out, err := job.Output(); string(out) != "first\n" || err != nil {
			t.Errorf("the job printed %q, %v", out, err)
		}

		svc := s.prepareService("-healthy", "1s", ns, "--", "sh", "-c", noteScript)
		svc.cmd.Stderr = w
		if err := svc.cmd.Start(); err != nil {
			t.Fatal(err)
		}
		defer svc.cmd.Process.Kill()
		svc.waitForNote("first")
		n.put(t, ns, "LEVEL", "second")
		svc.waitForNote("second")
		svc.stop(7)
		if _, err := r.Stat(); err != nil && name == "stalled" {
			t.Error("run waited until the reader had exited")
		}
	})
}

// TestSyncOutlastsLogReader checks that sync writes its object although its messages have no reader.
func TestSyncOutlastsLogReader(t *testing.T) {
	t.Parallel()
	n, api := sharedNode(t), newFakeKubernetes()
	server := httptest.NewTLSServer(api)
	defer server.Close()
	s := newShell(t, adminKey, n)
	s.useKubernetes(server.Listener.Addr().String(), server.Certificate(), "shop", newFakeIssuer(t).sign(`{"sub": "system:serviceaccount:shop:sync"}`))
	n.put(t, "log-reader-sync", "A", "0")
	cmd := s.command("sync", "-serviceaccount", s.dir, "secret/web log-reader-sync")
	_, cmd.Stderr = fullPipe(t)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	for _, value := range []string{"1", "2"} {
		n.put(t, "log-reader-sync", "A", value)
		eventually(t, waitTimeout, func() error {
			api.mu.Lock()
			defer api.mu.Unlock()
			if got := api.data(kubeName{kubeSecret, "web"}); got["A"] != value {
				return fmt.Errorf("got the data %v, want A=%s", got, value)
			}
			return nil
		})
	}
}

// Tests of the atomic replacement of files. Those of -o are in testdata/script/output_file.txtar.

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

// TestIsDirLocked checks that only a node's lock counts, and not that of -salvage or of another command.
func TestIsDirLocked(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	lock, err := lockDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if !isDirLocked(dir) {
		t.Error("the node's lock is not seen")
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_SH); err != nil {
		t.Fatal(err)
	}
	if isDirLocked(dir) {
		t.Error("a shared lock passes for a node's")
	}
}
