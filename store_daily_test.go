// Tests of the backup that each node keeps in its directory.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

func (n *node) dailyBackup() string { return filepath.Join(n.data, "daily.backup") }

// readDailyBackup returns the node's file and its revision, or an error unless it is whole.
func (n *node) readDailyBackup() (content []byte, revision uint64, err error) {
	if content, err = os.ReadFile(n.dailyBackup()); err != nil {
		return nil, 0, err
	}
	h, err := verifyBackup(bytes.NewReader(content), io.Discard)
	return content, h.revision, err
}

// awaitDailyBackup waits for a file with at least the given revision, and returns it.
func (n *node) awaitDailyBackup(revision uint64) (content []byte) {
	n.tb.Helper()
	eventually(n.tb, waitTimeout, func() (err error) {
		var got uint64
		if content, got, err = n.readDailyBackup(); err == nil && got < revision {
			return fmt.Errorf("the backup of %s has revision %d, want %d", n.id, got, revision)
		}
		return err
	})
	return content
}

// ageDailyBackup makes the node's file look older, or newer if age is negative.
func (n *node) ageDailyBackup(age time.Duration) {
	n.tb.Helper()
	if err := os.Chtimes(n.dailyBackup(), time.Time{}, time.Now().Add(-age)); err != nil {
		n.tb.Fatal(err)
	}
}

// awaitBackupAge waits until the node's gauge shows a file of about the given age, which means that the
// node has looked at it.
func (n *node) awaitBackupAge(age time.Duration) {
	n.tb.Helper()
	eventually(n.tb, waitTimeout, func() error {
		values, _ := metricsOf(n.tb, n)
		seconds, _ := strconv.ParseFloat(values["confman_backup_time_seconds"], 64)
		if !(seconds > 0) || (time.Since(time.Unix(int64(seconds), 0))-age).Abs() > 20*time.Minute {
			return fmt.Errorf("got the time %s, want one %v ago", values["confman_backup_time_seconds"], age)
		}
		return nil
	})
}

// TestDailyBackup follows the file of each node from the first write to a restore.
func TestDailyBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader, followers := c.roles()
	s := newShell(t, adminKey, leader)
	if values, _ := metricsOf(t, leader); values["confman_backup_time_seconds"] != "NaN" || fileExists(leader.dailyBackup()) {
		t.Errorf("a node without data has a backup, from %s", values["confman_backup_time_seconds"])
	}
	leader.put(t, "app", "k", "first")
	for _, n := range c.nodes {
		n.awaitDailyBackup(1)
	}

	// Without a change, only the age of a day makes a file due.
	young, old := followers[0], followers[1]
	young.ageDailyBackup(23 * time.Hour)
	old.stop()
	old.ageDailyBackup(72 * time.Hour)
	old.start()
	leader.ageDailyBackup(-2 * time.Hour)
	eventually(t, waitTimeout, func() error {
		if resp, err := do("GET", old.url+"/api/v1/cluster", readerKey, ""); err == nil && strings.Contains(string(resp.body), "daily backup") {
			t.Fatalf("a node that has just started warns: %v", resp)
		}
		return old.checkReady()
	})
	old.awaitBackupAge(0)
	leader.awaitBackupAge(0)
	young.awaitBackupAge(23 * time.Hour)
	s.waitForStatusOutput(0, `^`+old.id+` .* ok$`)
	mustContain(t, s.mustRun("status", "-json"), `"backupTime":"20`)

	leader.put(t, "app", "k", "second")
	young.awaitDailyBackup(2)

	// The file alone keeps another backup out of a directory.
	c.checkAndStop()
	for _, name := range withoutStrings(globIn(old.data, "*"), []string{old.dailyBackup()}) {
		removeAll(t, name)
	}
	restore := func(file string) (code int, stderr string) {
		code, _, stderr = runNode(t, t.TempDir(), append(slices.Clone(old.args), "-restore", file)...)
		return code, stderr
	}
	if code, stderr := restore(young.dailyBackup()); code == 0 || !fileExists(old.dailyBackup()) {
		t.Fatalf("-restore into a directory with a backup: got exit code %d, %s", code, stderr)
	}
	if err := os.Rename(old.data, old.data+".old"); err != nil {
		t.Fatal(err)
	}
	if code, stderr := restore(filepath.Join(old.data+".old", "daily.backup")); code != 0 {
		t.Fatal(stderr)
	}
}

// TestDailyBackupFollowsChanges loses a new server two minutes after an import and a revocation.
func TestDailyBackupFollowsChanges(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	key := c.putAPIKey("leaver", `{"role":"reader"}`)
	n.awaitDailyBackup(1)
	n.fillKeys(t, "app", 100, "v")
	c.deleteAPIKey("leaver")
	n.ageDailyBackup(2 * time.Minute)
	content := n.awaitDailyBackup(c.converge().Revision)

	n.kill()
	saved := filepath.Join(t.TempDir(), "saved.backup")
	writeFile(t, saved, string(content))
	n.restore(t, saved)
	n.forgetOldCluster(t)
	c.start()
	if got := len(n.entriesByKey(t, "app")); got != 100 {
		t.Errorf("got %d keys, want 100", got)
	}
	awaitAccess(t, key, http.StatusUnauthorized, n)
}

// TestDailyBackupKeepsHigherRevision puts a backup back under a server that has already started empty.
func TestDailyBackupKeepsHigherRevision(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.stop()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("app", "k", "1"), setCommand("app", "k", "2"))
	if _, err := writeSalvagedBackup(ts.st, n.dailyBackup()); err != nil {
		t.Fatal(err)
	}
	saved := text(t, n.dailyBackup())
	c.start()
	newShell(t, adminKey, n).waitForStatusOutput(0, `^node1 .*daily\.backup has revision 2`)

	n.put(t, "app", "k", "new")
	n.ageDailyBackup(27 * time.Hour)
	newShell(t, adminKey, n).waitForStatusOutput(0, `^node1 .*26 hours.*daily\.backup has revision 2`)

	// The file is from another history, even once this one has a higher revision.
	attempts := strings.Count(n.logOutput(), "cannot write the daily backup")
	n.put(t, "app", "k", "newer")
	n.put(t, "app", "k", "newest")
	eventually(t, waitTimeout, func() error {
		if strings.Count(n.logOutput(), "cannot write the daily backup") == attempts {
			return errors.New("no further attempt has failed")
		}
		return nil
	})
	if text(t, n.dailyBackup()) != saved {
		t.Error("another history has replaced the file")
	}
	writeFile(t, n.dailyBackup(), "damaged")
	n.awaitDailyBackup(3)
	newShell(t, adminKey, n).waitForStatusOutput(0, `^node1 .* ok$`)
}

// TestDailyBackupAfterRedaction checks that the file loses a redacted value, also if the node is killed
// first, and also if only a proposal held it.
func TestDailyBackupAfterRedaction(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	s := newShell(t, adminKey, n)
	n.put(t, "app", "PIN", "stored-value")
	n.put(t, "app", "PIN", "other")
	n.propose(t, adminKey, "app", `{"PHONE":"proposed-value"}`)
	n.awaitDailyBackup(1)
	n.ageDailyBackup(25 * time.Hour)
	content := n.awaitDailyBackup(3)

	for _, tc := range []struct{ key, value string }{{"PIN", "stored-value"}, {"PHONE", "proposed-value"}} {
		if !bytes.Contains(content, []byte(tc.value)) {
			t.Fatalf("before its redaction, the backup lacks the value of %s", tc.key)
		}
		s.wantExit(0, "", "redact app -y "+tc.key)
		revision := c.converge().Revision
		n.kill()
		c.start()
		if content = n.awaitDailyBackup(revision); bytes.Contains(content, []byte(tc.value)) {
			t.Errorf("the backup still holds the value of %s", tc.key)
		}
	}
}

// newTestBackup returns the daily backup of a node that is not running.
func newTestBackup(t *testing.T) (*testStore, *dailyBackup) {
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("app", "k", "1"), setCommand("app", "k", "2"))
	b := newReadOnlyServer(ts).node.backups
	if _, err := b.write(); err != nil {
		t.Fatal(err)
	}
	return ts, b
}

// TestDailyBackupIsDue checks which events make a recent file due, with and without a restart.
func TestDailyBackupIsDue(t *testing.T) {
	t.Parallel()
	ts, b := newTestBackup(t)
	first := text(t, b.path())
	wantDue := func(after string, want bool) {
		t.Helper()
		for _, poller := range []*dailyBackup{b, {node: b.node}} {
			if got := !poller.poll().dueSince.IsZero(); got != want {
				t.Errorf("after %s: got due = %t, want %t", after, got, want)
			}
		}
		if want {
			b.write()
		}
	}
	ts.apply(setCommand("app", "k", "3"))
	wantDue("a write", false)
	ts.apply(patchRange("many", 0, maxEventsPerView, "v"), patchRange("more", 0, 2, "v"), redactCommand("app", "k", 100))
	wantDue("a redaction that follows many events", true)
	ts.apply(setCommand("app", "k", "4"))
	wantDue("a write that follows the redaction's backup", false)
	writeFile(t, b.path(), first)
	wantDue("the return of a file from before the redaction", true)
	if err := os.Truncate(b.path(), 1000); err != nil {
		t.Fatal(err)
	}
	wantDue("a truncation", true)
	ts.apply(redactCommand("app", "k", 100), setCommand("app", "k", "5"))
	ts.apply(ts.trimCommand(ts.st.applied().Revision))
	wantDue("a redaction whose event has been trimmed", true)
}

// TestDailyBackupPause checks how old the file must be before a change makes it due.
func TestDailyBackupPause(t *testing.T) {
	t.Parallel()
	ts, b := newTestBackup(t)
	wantDue := func(what string, age time.Duration, want bool) {
		t.Helper()
		if err := os.Chtimes(b.path(), time.Time{}, time.Now().Add(-age)); err != nil {
			t.Fatal(err)
		}
		b.node.disk.refreshUsage()
		if got := !b.poll().dueSince.IsZero(); got != want {
			t.Errorf("%s, with a file of %v: got due = %t, want %t", what, age, got, want)
		}
	}
	wantDue("no change", 23*time.Hour, false)
	wantDue("no change", 24*time.Hour, true)
	ts.apply(setCommand("app", "k", "3"))
	wantDue("a small store", 0, false)
	wantDue("a small store", time.Minute, true)
	ts.apply(patchRange("large", 0, 100, strings.Repeat("v", 50_000))) // once as a value, and once as an event
	wantDue("10 MB", 5*time.Minute, false)
	wantDue("10 MB", 20*time.Minute, true)

	if got := backupPause(2 << 30); got != backupInterval {
		t.Errorf("2 GB: got a pause of %v, want a day", got)
	}
}

// TestDailyBackupLeavesSpace checks that a backup does not start if it would leave writes too little space.
func TestDailyBackupLeavesSpace(t *testing.T) {
	t.Parallel()
	d := &disk{minFree: 256 << 20}
	d.free.Store(300 << 20)
	for _, size := range []uint64{50 << 20, 40 << 20} {
		release, err := d.reserveSpare(size)
		if fits := size < 44<<20; (err == nil) != fits {
			t.Fatalf("%d bytes: got %v, want success = %t", size, err, fits)
		} else if fits {
			release()
		}
	}
	if reserved := d.reserved.Load(); reserved != 0 {
		t.Errorf("%d bytes are still reserved", reserved)
	}

	ts, b := newTestBackup(t)
	ts.apply(setCommand("app", "k", "3"))
	b.node.disk.minFree = 1 << 60
	_, err := b.write()
	if saved, _, _ := b.inspect(); err == nil || saved != 2 {
		t.Errorf("on a full disk: got %v and revision %d, want an error and the old file", err, saved)
	}
}

func TestDailyBackupWarnings(t *testing.T) {
	t.Parallel()
	now, failure := time.Now(), errors.New("the cause")
	ago := func(hours time.Duration) time.Time { return now.Add(-hours * time.Hour) }
	for name, tc := range map[string]struct {
		status backupStatus
		want   string
	}{
		"no data":                 {backupStatus{}, ""},
		"just started":            {backupStatus{writtenAt: ago(72), dueSince: now}, ""},
		"first write":             {backupStatus{dueSince: now}, ""},
		"failed, but recent":      {backupStatus{writtenAt: ago(25), dueSince: ago(1), failure: failure}, ""},
		"failed for two hours":    {backupStatus{writtenAt: ago(27), dueSince: ago(3), failure: failure}, "the cause"},
		"the first one failed":    {backupStatus{dueSince: now, failure: failure}, "the cause"},
		"failed with a redaction": {backupStatus{writtenAt: ago(1), dueSince: now, isExposed: true, failure: failure}, "redacted"},
		"never attempted":         {backupStatus{writtenAt: ago(27), dueSince: ago(3)}, "current"},
	} {
		got := strings.Join(tc.status.warnings(now), "")
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

// TestDailyBackupSurvivesKill kills a node at random points of a backup.
func TestDailyBackupSurvivesKill(t *testing.T) {
	slowTest(t)
	t.Parallel()
	rng := seededRand(t)
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.fillKeys(t, "app", 200, strings.Repeat("v", 50_000))
	n.awaitDailyBackup(1)
	staged := func() []string { return globIn(n.data, stagedPrefix(dailyBackupFile)+"*") }
	for range rounds(5, 50) {
		n.ageDailyBackup(25 * time.Hour)
		before := staged()
		for start := time.Now(); containsAll(before, staged()) && time.Since(start) < 2*backupPollInterval; {
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Duration(rng.IntN(10)) * time.Millisecond)
		n.kill()
		if _, _, err := n.readDailyBackup(); err != nil {
			t.Fatal(err)
		}
		c.start()
	}
	n.put(t, "app", "k", "last")
	eventually(t, waitTimeout, func() error { // a backup in progress may replace the aged file
		n.ageDailyBackup(25 * time.Hour)
		if _, revision, err := n.readDailyBackup(); err != nil || revision < c.converge().Revision {
			return fmt.Errorf("got revision %d (%v), want the last write", revision, err)
		}
		return nil
	})
	n.stop()
	if left := staged(); len(left) > 0 {
		t.Errorf("killed backups have left %q", left)
	}
}
