//go:build integration

// A store of the largest size that the manual promises, and the memory that large values take.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// peakMemory samples processes until stop is called, which returns the most memory that one of them
// has had, in MB. Mapped files do not count, because the kernel can drop their pages.
func peakMemory(pids ...int) (stop func() float64) {
	ctx, cancel := context.WithCancel(context.Background())
	var peak float64
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for running := true; running; running = sleepContext(ctx, 20*time.Millisecond) {
			for _, pid := range pids {
				mb, _ := anonRSS(pid) // 0 once it has exited
				peak = max(peak, mb)
			}
		}
	})
	return func() float64 {
		cancel()
		sampler.Wait()
		return peak
	}
}

// TestLargeValueMemory checks that a node does not keep the past updates of a large value in memory.
func TestLargeValueMemory(t *testing.T) {
	sequentialTest(t) // the race detector multiplies the memory
	skipWithoutProc(t)
	t.Parallel()
	c := newCluster(t, 1)
	n := c.nodes[0]
	n.env = []string{"GOGC=100"}
	c.start()
	c.waitReady()
	stop := peakMemory(n.cmd.Process.Pid)
	for i := range 120 {
		n.put(t, "app", "k", fmt.Sprint(i, strings.Repeat("v", 1_000_000)))
	}
	peak := stop()
	t.Logf("%.0f MB", peak)
	if peak >= 200 {
		t.Error("want under 200 MB")
	}
	n.stop()
}

// writeLargeBackup writes a backup with the given number of events, of about 2 KB each. Only the oldest
// are by ana, or concern a secret.
func writeLargeBackup(tb testing.TB, file string, events int) {
	const namespaces, keys = 10, 1000
	w := newTestStore(tb, tb.TempDir())
	w.applyShares("vault", 10, 1, 1)
	rare := setCommand("vault", "RARE", "1")
	rare.Actor = "ana"
	publicKey, _ := inView(w.st, func(v *view) string { return v.valueOrEmpty("vault", recipientsKey) })
	w.apply(rare, setCommand(namesNamespace, "ana", publicKey))
	for i := range events / keys {
		w.apply(patchRange(fmt.Sprint("app", i%namespaces), 0, keys, fmt.Sprint(i, strings.Repeat("v", 600))))
	}
	if _, err := writeSalvagedBackup(w.st, file); err != nil {
		tb.Fatal(err)
	}
	if err := errors.Join(w.st.db.Close(), os.Remove(w.st.path())); err != nil {
		tb.Fatal(err)
	}
}

// evictFiles removes a stopped node's files from the page cache, as a reboot does.
func (n *node) evictFiles() {
	runOrFail(n.tb, "find", n.data, "-type", "f", "-exec", "dd", "if={}", "iflag=nocache", "count=0", "status=none", ";")
}

// startSnapshot writes until the node is in the middle of a snapshot, or has finished a small one.
func (n *node) startSnapshot() {
	before := globIn(n.data, "snapshots/*")
	for i := 0; containsAll(before, globIn(n.data, "snapshots/*")); i++ {
		n.put(n.tb, "large", "k", fmt.Sprint(i, strings.Repeat("v", 1_000_000)))
	}
	half := totalFileSize(filepath.Join(n.data, "state.db")) / 2
	pollUntil(n.tb.Context(), func() bool {
		partial := globIn(n.data, "snapshots/*.tmp/state.bin")
		return len(partial) == 0 || totalFileSize(partial...) > half
	})
}

// untilDailyBackup calls step at least once, and then until the node has a recent daily backup.
func (n *node) untilDailyBackup(step func()) {
	for {
		step()
		if info, err := os.Stat(n.dailyBackup()); err == nil && time.Since(info.ModTime()) < time.Hour {
			return
		}
		if strings.Contains(n.logOutput(), "cannot write the daily backup") {
			n.tb.Fatal("the daily backup has failed")
		}
	}
}

// BenchmarkLargeStore runs an operator's jobs on a million events, which take 2 GB. It needs 25 GB of
// disk space. Each job on a running node starts with an empty page cache.
func BenchmarkLargeStore(b *testing.B) {
	skipWithoutProc(b)
	events := 1_000_000
	c := newCluster(b, 2)
	n, joiner := c.nodes[0], c.nodes[1]
	if testing.Short() {
		events = 5000
		n.env = []string{"TEST_SMALL_LOG=1"}
	}
	s := newShell(b, adminKey, n)
	file := filepath.Join(s.dir, "confman.backup")
	writeLargeBackup(b, file, events)
	b.ReportMetric(float64(totalFileSize(file))/1e9, "GB")
	b.ReportMetric(0, "ns/op")

	// measure reports the duration of a job, and the peak memory of the nodes and of other processes.
	measure := func(name string, job func(), pids ...int) {
		for _, live := range c.live() {
			pids = append(pids, live.cmd.Process.Pid)
		}
		stop := peakMemory(pids...)
		start := time.Now()
		job()
		b.ReportMetric(time.Since(start).Seconds(), name+"-s")
		b.ReportMetric(stop(), name+"-MB")
	}
	measureCommand := func(name, want string, args ...string) {
		var out strings.Builder
		cmd := s.command(args...)
		cmd.Stdout, cmd.Stderr = &out, &out
		if err := cmd.Start(); err != nil {
			b.Fatal(err)
		}
		measure(name, func() { cmd.Wait() }, cmd.Process.Pid)
		if !cmd.ProcessState.Success() || !strings.Contains(out.String(), want) {
			b.Fatalf("%s: got %v and %q, want %q", name, cmd.ProcessState, &out, want)
		}
	}
	reboot := func() {
		n.stop()
		n.evictFiles()
		n.start()
		measure("restart", c.waitReady)
	}

	measureCommand("restore", "restored", append(slices.Clone(n.args), "-restore", file)...)
	n.start()
	measure("rebuild", c.waitReady)
	n.untilDailyBackup(func() { time.Sleep(100 * time.Millisecond) })
	n.stop()
	n.ageDailyBackup(backupInterval)
	n.evictFiles()
	n.start()
	c.waitReady()
	var writes []time.Duration
	measure("daily-backup", func() {
		n.untilDailyBackup(func() {
			start := time.Now()
			n.put(b, "app0", "busy", fmt.Sprint(len(writes)))
			writes = append(writes, time.Since(start))
			time.Sleep(25 * time.Millisecond)
		})
	})
	slices.Sort(writes)
	b.ReportMetric(quantile(writes, 0.99).Seconds()*1000, "daily-backup-write-p99-ms")
	reboot()
	measureCommand("backup", "revision", "backup", file)
	reboot()
	measureCommand("secrets", "S0009", "secrets")
	reboot()
	measureCommand("log-by", "RARE", "log", "-by", "ana")
	reboot()
	measure("lost-response", func() { n.listAll(b, "/api/v1/audit", url.Values{"correlationId": {"never-sent"}}) })

	reboot()
	n.startSnapshot()
	measure("stop", n.stop)
	n.start()
	c.waitReady()
	reboot()
	joiner.start()
	measure("join", c.waitReady)
	n.waitForMembers(b, n.id, joiner.id)
	c.converge()
	c.stop()
}
