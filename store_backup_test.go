// Tests of backup, restore and salvage, and of rejecting the data of a newer version or another
// node.

package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"

	"filippo.io/age"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// TestBackup takes a backup from each node under load, and checks that each is consistent with one
// revision. A cluster restored from one must have that revision's keys, audit log and hashes. The
// last surviving node must still provide a complete backup.
func TestBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	n := c.nodes[0]
	n.put(t, "app", "k", "one")
	n.put(t, "app", "k", "two ☃\n")
	n.put(t, "app", "gone", "x")
	n.delete(t, "app", "gone")
	for _, req := range []struct{ method, path, body string }{
		{"PATCH", "/api/v1/config/app", `{"number":1.50,"json":{"a":[1]},"bool":true}`},
		{"PUT", "/api/v1/namespaces/app", `{"description":"d","owner":"o"}`},
	} {
		if resp := n.request(t, req.method, req.path, req.body); resp.status != http.StatusOK {
			t.Fatalf("%s %s: got %v, want 200", req.method, req.path, resp)
		}
	}
	load := startWorkload(c, 4)
	load.awaitWrites(50)
	var all []testBackup
	for _, n := range c.nodes {
		all = append(all, n.backup(t, ""))
		load.awaitWrites(20)
	}
	load.check()
	events := n.auditLog(t, "")
	// eventsIn returns the prefix of the audit log that a backup contains.
	eventsIn := func(b testBackup) []eventDoc {
		t.Helper()
		i := slices.IndexFunc(events, func(e eventDoc) bool { return e.Revision > b.revision })
		if i < 1 || events[i-1].Revision != b.revision || events[i-1].Hash != b.hash {
			t.Fatalf("backup at revision %d with hash %s matches no event (%d events, cut at index %d)", b.revision, b.hash, len(events), i)
		}
		return events[:i]
	}
	for _, b := range all {
		eventsIn(b)
	}
	b := all[1]
	backedUp := eventsIn(b)
	want := map[string]map[string]entryDoc{"app": n.entriesByKey(t, "app"), "load": {}} // app has not changed since the backup
	for _, e := range backedUp {
		if e.Namespace != "load" {
			continue
		}
		delete(want["load"], e.Key)
		if e.NewValue != nil {
			want["load"][e.Key] = entryDoc{"load", e.Key, *e.NewValue, e.Type, e.Timestamp, e.Actor, e.Version, e.Revision}
		}
	}

	restored := newCluster(t, 3)
	first := restored.nodes[0]
	code, out, stderr := runNode(t, t.TempDir(), append(slices.Clone(first.args), "-restore", b.file)...)
	summary := fmt.Sprintf("revision %d, %d keys, %d events", b.revision, len(want["app"])+len(want["load"]), len(backedUp))
	if code != 0 || strings.Count(stderr, "\n") != 1 || !strings.Contains(out, summary) {
		t.Fatalf("-restore: got status %d, %s%s, want %q", code, out, stderr, summary)
	}
	first.start()
	restored.waitReady()
	for _, n := range restored.nodes[1:] {
		n.start()
	}
	restored.waitReady()
	for _, n := range restored.nodes {
		for ns, want := range want {
			if got := n.entriesByKey(t, ns); !maps.Equal(got, want) {
				t.Errorf("restored %s, namespace %s: got %+v, want %+v", n.id, ns, got, want)
			}
		}
	}
	old, now := n.request(t, "GET", "/api/v1/namespaces/app", ""), restored.nodes[2].request(t, "GET", "/api/v1/namespaces/app", "")
	if !bytes.Equal(old.body, now.body) {
		t.Errorf("restored namespace: got %v, want %v", now, old)
	}
	got := restored.nodes[2].auditLog(t, "")
	same := func(resp, b eventDoc) bool { return resp.raw == b.raw }
	if len(got) <= len(backedUp) || !slices.EqualFunc(got[:len(backedUp)], backedUp, same) {
		t.Errorf("the %d restored events do not start with the backup's %d", len(got), len(backedUp))
	} else if e := got[len(backedUp)]; e.Action != "store.restore" || e.Revision != b.revision+1_000_000_000 {
		t.Errorf("first event after the backup: got %s, want store.restore", e.raw)
	}
	if resp, err := do("GET", fmt.Sprintf("%s/api/v1/config/app@%d", first.url, b.revision+1), adminKey, ""); err != nil || resp.status != http.StatusGone {
		t.Errorf("revision that only the old cluster had: got %v, %v, want 410", resp, err)
	}
	first.put(t, "app", "k", "new")

	last := c.followers()[0]
	for _, n := range c.nodes {
		if n != last {
			n.kill()
		}
	}
	last.waitForStatus(t, http.StatusServiceUnavailable, "")
	if b := last.backup(t, "?stale"); b.revision != events[len(events)-1].Revision || b.hash != events[len(events)-1].Hash {
		t.Errorf("backup from the last node: got revision %d, hash %s, want those of %s", b.revision, b.hash, events[len(events)-1].raw)
	}
}

// TestRestoreErrors checks that -restore rejects an invalid or truncated backup, and a directory
// that has data or is in use, with a one-line error. After a failed restore, the node must refuse
// to start, and restoring a valid backup must succeed.
func TestRestoreErrors(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	for i := range 100 {
		w.apply(setCommand("app", fmt.Sprint("k", i), "the value of a key"))
	}
	s := newReadOnlyServer(w)
	good := serveGet(t, s, "/api/v1/backup?stale").body
	s.node.disk.free.Store(1 << 20)
	if resp := serveGet(t, s, "/api/v1/backup?stale"); resp.slug() != "no-space" {
		t.Errorf("backup with a full disk: got %v, want no-space", resp)
	}
	snap, err := (&fsm{store: w.st, disk: s.node.disk, log: s.log}).Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	if err := snap.Persist(&memorySink{}); err == nil {
		t.Error("snapshot with a full disk succeeded, want an error")
	}
	snap.Release()
	s.node.disk.free.Store(1 << 40)
	for range maxConcurrentBackups {
		s.backups <- struct{}{}
	}
	if resp := serveGet(t, s, "/api/v1/backup?stale"); resp.status != http.StatusTooManyRequests || resp.header.Get("Retry-After") == "" {
		t.Errorf("too many backups: got %v, want 429 with Retry-After", resp)
	}

	c := newCluster(t, 1)
	n, file := c.nodes[0], filepath.Join(t.TempDir(), "confman.backup")
	restore := func(b []byte) (code int, stdout, stderr string) {
		t.Helper()
		if err := os.WriteFile(file, b, 0o600); err != nil {
			t.Fatal(err)
		}
		return runNode(t, t.TempDir(), append(slices.Clone(n.args), "-restore", file)...)
	}
	wantError := func(name string, b []byte, phrases ...string) {
		t.Helper()
		if code, out, stderr := restore(b); code != 1 || out != "" {
			t.Errorf("%s: got status %d, want 1 and no output: %s%s", name, code, out, stderr)
		} else {
			mustContain(t, stderr, phrases...)
		}
	}
	line, state, _ := bytes.Cut(good, []byte("\n"))
	// withChecksum returns a backup of state with a matching checksum.
	withChecksum := func(state []byte) []byte {
		head, _, _ := bytes.Cut(line, []byte("sha256="))
		return fmt.Appendf(nil, "%ssha256=%x\n%s", head, sha256.Sum256(state), state)
	}
	flipped := bytes.Clone(good)
	flipped[len(line)+1+seededRand(t).IntN(len(state))] ^= 1
	for _, tc := range []struct {
		name string
		b    []byte
		want string
	}{
		{"empty", nil, "not a backup"},
		{"no header", state, "not a backup"},
		{"newer format", bytes.Replace(good, []byte("backup 1"), []byte("backup 2"), 1), "not a backup"},
		{"truncated header", line[:len(line)-1], "not a backup"},
		{"header only", append(line[:len(line):len(line)], '\n'), "corrupt"},
		{"half", good[:len(good)/2], "corrupt"},
		{"one byte short", good[:len(good)-1], "corrupt"},
		{"one extra byte", append(good[:len(good):len(good)], 0), "corrupt"},
		{"flipped bit", flipped, "corrupt"},
		{"wrong revision", bytes.Replace(good, []byte("revision=100"), []byte("revision=101"), 1), "header specifies 101"},
		{"modified value", withChecksum(bytes.ReplaceAll(state, []byte("the value of a key"), []byte("the value of a kex"))), "corrupt"},
	} {
		wantError(tc.name, tc.b, file, tc.want)
	}
	if code, _, stderr := runNode(t, t.TempDir(), n.args...); code != 1 {
		t.Errorf("start after a failed restore: want status 1, got output: %s", stderr)
	} else {
		mustContain(t, stderr, n.data, "run confman -restore again")
	}
	if code, out, stderr := restore(good); code != 0 || !strings.Contains(out, "revision 100, 100 keys, 100 events") {
		t.Fatalf("valid backup: got status %d, want 0: %s%s", code, out, stderr)
	}
	wantError("second restore", good, n.data, "is not empty")
	c.start()
	wantError("node is running", good, n.data, "in use by process", fmt.Sprint(n.cmd.Process.Pid))
	if e := n.get(t, "app", "k99"); e.Value != "the value of a key" || e.Revision != 100 {
		t.Errorf("restored key: got %+v, want the original at revision 100", e)
	}
}

// TestRestoreFromPipe restores from standard input, as a container must. A stream that breaks off must
// fail, and must not prevent the next attempt.
func TestRestoreFromPipe(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	value := strings.Repeat("x", 200_000) // more than a pipe holds
	w.apply(setCommand("app", "k", value))
	backup := string(serveGet(t, newReadOnlyServer(w), "/api/v1/backup?stale").body)

	c := newCluster(t, 1)
	n := c.nodes[0]
	s := newHomeShell(t)
	args := append(slices.Clone(n.args), "-restore", "/dev/stdin")
	for _, partial := range []string{"", backup[:len(backup)/2]} {
		if code, _, stderr := s.run(partial, args...); code != 1 {
			t.Errorf("%d of %d bytes: got exit code %d, want 1: %s", len(partial), len(backup), code, stderr)
		}
	}
	if code, _, stderr := s.run(backup, args...); code != 0 {
		t.Fatalf("got exit code %d, want 0: %s", code, stderr)
	}
	c.start()
	if e := n.get(t, "app", "k"); e.Value != value {
		t.Errorf("got a value of %d bytes, want the original %d", len(e.Value), len(value))
	}
}

// TestRestoreKeepsData repeats a restore that has failed. It must never delete data that the operator
// has put back, and no leftover either until it has verified the backup.
func TestRestoreKeepsData(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "k", "in the backup")
	good := n.backup(t, "").file
	want := n.put(t, "app", "k", "only in the old data")
	c.stop()
	old := filepath.Join(t.TempDir(), "old")
	if err := os.Rename(n.data, old); err != nil {
		t.Fatal(err)
	}

	truncated := filepath.Join(t.TempDir(), "truncated")
	writeFile(t, truncated, text(t, good)[:1000])
	mislabelled := filepath.Join(t.TempDir(), "mislabelled") // its checksum is correct
	writeFile(t, mislabelled, strings.Replace(text(t, good), "revision=", "revision=9", 1))
	marker := filepath.Join(n.data, restoreMarker)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	run := func(wantCode int, phrase string, args ...string) {
		t.Helper()
		code, out, log := runNode(t, c.dir, slices.Concat(n.args, args)...)
		if code != wantCode || !strings.Contains(out+log, phrase) {
			t.Fatalf("%q: got status %d, %s%s; want %d and %q", args, code, out, log, wantCode, phrase)
		}
	}
	wantKept := func(file, phrase string) {
		t.Helper()
		describe := func() string {
			return describeTree(t, filepath.Join(n.data, "raft.db")) + describeTree(t, filepath.Join(n.data, "snapshots"))
		}
		before := describe()
		run(1, phrase, "-restore", file)
		if describe() != before {
			t.Fatalf("-restore %s changed the data", file)
		}
	}
	putBack := func() {
		t.Helper()
		must(exec.Command("cp", "-Rp", old+"/.", n.data).Run())
	}

	// A node can rebuild state.db, so the other files are data too.
	for _, bad := range []string{truncated, mislabelled} {
		run(1, bad, "-restore", bad)
		putBack()
		// Without these files, only the marker tells the others from the leftovers of a restore.
		for _, name := range []string{"state.db", "state.mark", "usage"} {
			must(os.RemoveAll(filepath.Join(n.data, name)))
		}
		wantKept(bad, "not empty")
		wantKept(good, "not empty")
		must(os.RemoveAll(n.data))
	}

	// An empty marker is that of a restore which was killed while writing, or of an earlier release.
	run(0, "restored", "-restore", good)
	writeFile(t, marker, "")
	wantKept(truncated, "corrupt")
	wantKept(mislabelled, "header specifies")
	run(1, "move "+n.data)
	nested := filepath.Join(n.data, "old") // as after "mv old node1"
	must(os.Rename(old, nested))
	wantKept(good, "not empty")
	must(os.Rename(nested, old))
	run(0, "restored", "-restore", good)
	if snapshots := globIn(n.data, "snapshots/*"); len(snapshots) != 1 || fileExists(marker) {
		t.Errorf("got the snapshots %q, and a marker: %t; want one and no marker", snapshots, fileExists(marker))
	}
	must(os.RemoveAll(n.data))

	// These were killed while they wrote the marker, and while they read the backup.
	run(1, "corrupt", "-restore", truncated)
	run(1, "-restore again")
	writeFile(t, filepath.Join(n.data, stagedPrefix(marker)+"RANDOM"), "")
	writeFile(t, filepath.Join(n.data, "state.db"+restoreSuffix), "half")
	run(0, "restored", "-restore", good)
	must(os.RemoveAll(n.data))

	// Whatever the marker holds, the node starts with its old data once the marker is gone.
	run(1, "corrupt", "-restore", truncated)
	putBack()
	wantKept(good, "not empty")
	run(1, marker+"; remove")
	writeFile(t, marker, "")
	wantKept(good, "not empty")
	run(1, marker)
	must(os.Remove(marker))
	c.start()
	if got := n.get(t, "app", "k"); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// TestBackupSkipsFullNode checks that the command tries the next address if a node lacks disk space.
func TestBackupSkipsFullNode(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	full := n.withResponse(t, "/api/v1/backup", http.StatusInsufficientStorage, `{"detail":"free some space"}`)
	newShell(t, adminKey, full, n).wantPrefix("revision ", "backup", "file")
	newShell(t, adminKey, full, full).mustFail(1, "free some space", "backup", "file")
}

// TestRestoreKeepsReverts checks that the scheduled reverts of a backup or a salvage carry over to
// the restored cluster, although their revisions are from before its gap.
func TestRestoreKeepsReverts(t *testing.T) {
	t.Parallel()
	old := startCluster(t, 1).leader()
	old.patch(t, "web", `{"MAINTENANCE":"off","DEBUG":"off","POOL":"off"}`)
	turnOn := func(key, duration string) (revision string) {
		return old.request(t, "PUT", "/api/v1/config/web/"+key+"?raw&revert="+duration, "on").header.Get("Confman-Revision")
	}
	overdue, pending := turnOn("MAINTENANCE", "1h"), turnOn("DEBUG", "24h")
	turnOn("POOL", "1h")
	old.put(t, "web", "POOL", "20") // supersedes its revert
	backup, salvaged := old.backup(t, "").file, filepath.Join(t.TempDir(), "last.backup")
	old.stop()
	if code, _, stderr := runNode(t, old.cwd, append(old.args, "-salvage", salvaged)...); code != 0 {
		t.Fatal(stderr)
	}

	c := newCluster(t, 1)
	n := c.nodes[0]
	for _, file := range []string{salvaged, backup} {
		n.wipe()
		code, stdout, stderr := runNode(t, c.dir, append(n.args, "-restore", file)...)
		const keys = `(MAINTENANCE|DEBUG|POOL)`
		if code != 0 || !slices.Equal(found(stderr, keys), []string{"DEBUG", "MAINTENANCE"}) || len(found(stdout, keys)) > 0 {
			t.Fatalf("-restore %s: got status %d and %s%s, want the two active reverts on stderr", file, code, stdout, stderr)
		}
	}
	n.forgetOldCluster(t)
	n.env = []string{"TEST_CLOCK_OFFSET=2h"}
	c.start()
	eventually(t, waitTimeout, func() error {
		if e := n.get(t, "web", "MAINTENANCE"); e.Value != "off" {
			return fmt.Errorf("got %+v, want the reverted value", e)
		}
		return nil
	})
	revert := n.lastEvent(t, "web")
	if revert.Revision <= restoreGap || !slices.Contains(strings.Fields(revert.Comment), overdue) {
		t.Errorf("got %s, want the revert of revision %s, after the gap", revert.raw, overdue)
	}

	s := newShell(t, adminKey, n)
	s.wantExit(0, "", "log web", fmt.Sprint(revert.Revision), "MAINTENANCE")
	if list := s.mustRun("keep"); !strings.Contains(list, "DEBUG") || strings.Contains(list, "MAINTENANCE") {
		t.Errorf("got the reverts\n%swant only that of DEBUG", list)
	}
	s.wantExit(0, "", "keep "+pending, "DEBUG")
	s.wantExit(1, "", "keep "+pending)
	s.wantExit(0, "", "get web", "MAINTENANCE=off", "DEBUG=on", "POOL=20")
	s.mustRun("undo", "web", pending, "-y")
	s.wantExit(0, "", fmt.Sprintf("undo web %d -y -revert 1h", revert.Revision))
	s.wantExit(0, "", "get web", "MAINTENANCE=on", "DEBUG=off")
}

// TestQuorumLossAfterPowerFailure checks that a survivor that has discarded state.db serves nothing,
// and that -salvage recovers every write from its log. With a snapshot, the survivor holds values
// that have been overwritten and an API key that has been revoked.
func TestQuorumLossAfterPowerFailure(t *testing.T) {
	t.Parallel()
	// A restored cluster starts from a snapshot.
	origin := startCluster(t, 1)
	origin.nodes[0].put(t, "app", "k", "old")
	var revoked struct{ Key string }
	json.Unmarshal(origin.nodes[0].request(t, "PUT", "/api/v1/keys/revoked", `{"role":"reader"}`).body, &revoked)
	c := newCluster(t, 2, fastElections)
	survivor, lost := c.nodes[0], c.nodes[1]
	if code, _, log := runNode(t, c.dir, append(survivor.args, "-restore", origin.nodes[0].backup(t, "").file)...); code != 0 {
		t.Fatal(log)
	}
	survivor.start()
	c.waitReady()
	lost.start()
	c.waitReady()
	survivor.waitForMembers(t, "node1", "node2")
	if resp := survivor.request(t, "DELETE", "/api/v1/keys/revoked", ""); resp.status >= 300 {
		t.Fatal(resp)
	}
	want := survivor.put(t, "app", "k", "new")
	lost.kill()

	restart := func() {
		t.Helper()
		survivor.kill()
		survivor.start()
		survivor.waitForStatus(t, http.StatusServiceUnavailable, "no leader")
	}
	if onMacOS {
		survivor.stop() // a kill would count as a power failure
	}
	restart()
	if got := survivor.entriesByKey(t, "app")["k"]; got != want {
		t.Errorf("after a normal restart: got %+v, want %+v", got, want)
	}

	if err := os.WriteFile(filepath.Join(survivor.data, "state.mark"), []byte("boot 0"), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second start keeps state.db
		restart()
		for _, path := range []string{"/api/v1/backup", keyPath("app", "k"), "/api/v1/audit", "/api/v1/keys"} {
			resp, err := do("GET", survivor.url+path+"?stale", adminKey, "")
			if err != nil || resp.status != http.StatusServiceUnavailable || !bytes.Contains(resp.body, []byte("-salvage")) {
				t.Errorf("%s: got %v, want a 503 that names -salvage", path, resp)
			}
		}
		if resp, err := do("GET", survivor.url+"/api/v1/whoami", revoked.Key, ""); err != nil || resp.status != http.StatusServiceUnavailable {
			t.Errorf("a revoked API key: got %v, want 503", resp)
		}
		survivor.clusterStatus(t)
	}

	file := filepath.Join(t.TempDir(), "last.backup")
	wantFailure := func(n *node, file, part string) {
		t.Helper()
		code, _, log := runNode(t, c.dir, append(n.args, "-salvage", file)...)
		mustContain(t, log, part)
		if code == 0 {
			t.Errorf("-salvage %s succeeded", file)
		}
	}
	wantFailure(survivor, file, "stop the node first")
	survivor.kill()
	lost.wipe()
	wantFailure(lost, file, "has no Raft log")
	wantFailure(survivor, filepath.Join(survivor.data, "raft.db"), "inside the node's data directory")

	before := describeTree(t, survivor.data)
	restored := survivor.salvageAndRestore(t, file)
	if after := describeTree(t, survivor.data); after != before {
		t.Errorf("the data directory changed from\n%s\nto\n%s", before, after)
	}
	if got := restored.get(t, "app", "k"); got != want {
		t.Errorf("after the restore: got %+v, want %+v", got, want)
	}
	if resp := mustDo(t, "GET", restored.url+"/api/v1/whoami", revoked.Key, ""); resp.status != http.StatusUnauthorized {
		t.Errorf("a revoked API key after the restore: got %v, want 401", resp)
	}
	if left, _ := os.ReadDir(filepath.Dir(file)); len(left) != 1 {
		t.Errorf("-salvage left %v, want only the backup", left)
	}
}

// salvageAndRestore salvages a stopped node into file, and returns a new node restored from that.
func (n *node) salvageAndRestore(t *testing.T, file string) *node {
	t.Helper()
	code, out, log := runNode(t, n.cwd, append(n.args, "-salvage", file)...)
	if code != 0 || len(found(out, `the log ends at (term [1-9]\d*, index [1-9]\d*)`)) != 1 || !strings.Contains(out, "never have been acknowledged") {
		t.Fatalf("-salvage: exit status %d, %s%s", code, out, log)
	}
	c := newCluster(t, 1, fastElections)
	if code, _, log := runNode(t, c.dir, append(c.nodes[0].args, "-restore", file)...); code != 0 {
		t.Fatal(log)
	}
	c.start()
	return c.nodes[0]
}

// describeTree lists the files and directories below dir, with their modification times and hashes.
func describeTree(t *testing.T, dir string) (list string) {
	t.Helper()
	err := filepath.Walk(dir, func(path string, info os.FileInfo, err error) error {
		if err == nil {
			data, _ := os.ReadFile(path) // fails for a directory
			list += fmt.Sprintf("%s %v %x\n", path, info.ModTime(), sha256.Sum256(data))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// TestIncompatibleDataDirectory checks that a node rejects data of a newer format or another node
// with a one-line error, and leaves that data intact.
func TestIncompatibleDataDirectory(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "a", "1")
	c.stop()

	setFormat := func(number uint32) {
		t.Helper()
		db, err := bbolt.Open(filepath.Join(n.data, "state.db"), 0o600, nil)
		if err != nil {
			t.Fatal(err)
		}
		err = db.Update(func(tx *bbolt.Tx) error {
			return tx.Bucket(bucketMeta).Put(keyFormat, binary.BigEndian.AppendUint32(nil, number))
		})
		if err := errors.Join(err, db.Close()); err != nil {
			t.Fatal(err)
		}
	}
	wantStartupError := func(want ...string) {
		t.Helper()
		code, _, log := runNode(t, c.dir, n.args...)
		_, last, _ := strings.Cut("\n"+log, "\nconfman: ")
		if code != 1 || strings.Count(last, "\n") != 1 {
			t.Errorf("got status %d and %q, want 1 and one line", code, log)
		}
		mustContain(t, last, want...)
	}

	setFormat(storeFormat + 1)
	wantStartupError("unsupported format")
	setFormat(storeFormat)

	// Simulate a directory copied from another node.
	other := filepath.Join(filepath.Dir(n.data), "node7")
	if err := os.Rename(n.data, other); err != nil {
		t.Fatal(err)
	}
	rename := func(old, new string) {
		c.configure(func(doc map[string]any) {
			doc["Cluster"].(map[string]any)["Nodes"].([]any)[0].(map[string]any)["Id"] = new
		})
		n.args[len(n.args)-1] = new
	}
	rename("node1", "node7")
	wantStartupError(other+" holds the data of node node1", "start it as node1")
	rename("node7", "node1")
	if err := os.Rename(other, n.data); err != nil {
		t.Fatal(err)
	}

	c.start()
	if resp := n.request(t, "GET", keyPath("app", "a"), ""); !strings.Contains(string(resp.body), `"value":"1"`) {
		t.Errorf("got %v, want the original value", resp)
	}
}

// TestBackupKeepsNewerFile backs up a server that has started without its data.
func TestBackupKeepsNewerFile(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	n.put(t, "app", "A", "1")
	s.mustRun("backup", "daily")
	s.mustRun("backup", "daily") // the same revision
	n.put(t, "app", "A", "2")
	s.mustRun("backup", "daily")
	good := text(t, filepath.Join(s.dir, "daily"))
	if err := os.Symlink("daily", filepath.Join(s.dir, "link")); err != nil {
		t.Fatal(err)
	}

	s.env = append(s.env, "CONFMAN_URL="+startCluster(t, 1).nodes[0].url)
	s.mustFail(1, "-restore", "backup", "daily")
	s.mustFail(1, "-restore", "backup", "-stale", "daily")
	s.mustFail(1, "-restore", "backup", "link")
	if text(t, filepath.Join(s.dir, "daily")) != good || len(globIn(s.dir, ".daily*")) > 0 {
		t.Error("the backup has changed, or the download remains")
	}

	if err := protectBackup(filepath.Join(s.dir, "daily", "unreadable"), 0); err == nil { // even for root
		t.Error("a file that cannot be opened passed for an older backup")
	}

	s.writeText("daily", good[:len(good)-1]) // cannot be restored
	s.wantExit(0, "", "backup daily", "revision 0")
}

// TestBackupKeepsPrivateKey checks that backup refuses to replace a private key, and nothing else.
func TestBackupKeepsPrivateKey(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	s.newAgeKey("age.key")
	ageKey := text(t, filepath.Join(s.dir, "age.key"))
	certFile, keyFile := writeCertificate(t, t.TempDir(), 1)
	cert, pemKey := text(t, certFile), text(t, keyFile)
	postQuantum, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(s.dir, "file")

	for name, content := range map[string]string{
		"age":          ageKey,
		"post-quantum": postQuantum.String(),
		"variable":     "CONFMAN_AGE_KEY=" + newIdentity(t).String() + "\n",
		"UTF-16":       "\xff\xfe" + strings.Join(strings.Split(ageKey, ""), "\x00") + "\x00",
		"PEM":          pemKey,
		"OpenSSH":      "-----BEGIN OPENSSH PRIVATE KEY-----\r\nAAAA\r\n-----END OPENSSH PRIVATE KEY-----\r\n",
		"after a CA":   strings.Repeat(cert, 300) + pemKey,
	} {
		writeFile(t, file, content)
		s.mustFail(1, "private key", "backup", "file")
		if text(t, file) != content || len(globIn(s.dir, ".file*")) > 0 {
			t.Errorf("%s: the private key has changed, or the download remains", name)
		}
	}
	if err := os.Symlink("age.key", filepath.Join(s.dir, "link")); err != nil {
		t.Fatal(err)
	}
	s.mustFail(1, "private key", "backup", "link")

	n.put(t, "app", "AGE", ageKey)
	n.put(t, "app", "PEM", pemKey)
	backup := text(t, n.backup(t, "").file)
	if !strings.Contains(backup, "AGE-SECRET-KEY-") || !strings.Contains(backup, "PRIVATE KEY-----") {
		t.Fatal("the backup does not show the private keys")
	}
	var encrypted strings.Builder
	w, err := age.Encrypt(&encrypted, postQuantum.Recipient())
	if err != nil {
		t.Fatal(err)
	}
	io.WriteString(w, backup)
	w.Close()
	armored, err := encryptSecret([]age.Recipient{postQuantum.Recipient()}, "app", "", backup)
	if err != nil {
		t.Fatal(err)
	}
	n.put(t, "app", "k", "later")
	for name, content := range map[string]string{
		"backup":           backup,
		"truncated backup": backup[:len(backup)-1],
		"newer format":     strings.Replace(backup, "backup 1", "backup 2", 1),
		"encrypted":        encrypted.String(),
		"armored":          armored,
		"empty":            "",
		"certificate":      cert,
		"notes":            "A private key starts with AGE-SECRET-KEY-1.\nAGE-SECRET-KEY-...\n",
	} {
		writeFile(t, file, content)
		s.wantExit(0, "", "backup file")
		if text(t, file) == content {
			t.Errorf("%s: the file was not replaced", name)
		}
	}
}

// TestBackupTruncatedDownload checks that the previous backup survives a download that ends early,
// whether or not HTTP reveals that.
func TestBackupTruncatedDownload(t *testing.T) {
	t.Parallel()
	server := newReadOnlyServer(newTestStore(t, t.TempDir()))
	previous := string(serveGet(t, server, "/api/v1/backup?stale").body)
	sent := previous[:len(previous)/2]
	for name, contentLength := range map[string]int{"connection cut": len(previous), "short response": len(sent)} {
		url, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Confman-Node", "node1")
			w.Header().Set("Content-Length", fmt.Sprint(contentLength))
			io.WriteString(w, sent)
		})
		s := newShell(t, adminKey, &node{url: url})
		s.writeText("daily", previous)
		s.mustFail(1, "daily is unchanged", "backup", "daily")
		if text(t, filepath.Join(s.dir, "daily")) != previous {
			t.Errorf("%s: the previous backup has changed", name)
		}
		if left := globIn(s.dir, ".daily*"); len(left) > 0 {
			t.Errorf("%s: the download remains in %s", name, left)
		}
	}
}

// Tests of -salvage and of startup on a damaged directory.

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

// TestSalvageBeforeUpgrade checks the backup of a store that no leader of this version has raised to
// its format. The sample has the record of a group, which a backup omits.
func TestSalvageBeforeUpgrade(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	extractSample(t, "5-single", c.dir, true)
	restored := c.nodes[0].salvageAndRestore(t, filepath.Join(t.TempDir(), "last.backup"))
	if got := restored.get(t, "web", "GREETING").Value; got != "hello" {
		t.Errorf("got %q, want hello", got)
	}
	restored.put(t, "web", "GREETING", "restored")
	if e := restored.lastEvent(t, "web"); e.Salt == "" {
		t.Errorf("got %s, want a salt", e.raw)
	}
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
			isRefused := code == 1 && strings.Contains(log, "-salvage")
			hasTouchedState := func() bool { return name != "lost log" && describeTree(t, state) != before }
			if !isRefused || text(t, mark) != marker || hasTouchedState() {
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

// TestBackupHeaderErrors checks that a failure to read the first line is not blamed on the backup.
func TestBackupHeaderErrors(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{syscall.ENOSPC, io.ErrUnexpectedEOF} {
		r := io.MultiReader(strings.NewReader(backupMagic), iotest.ErrReader(cause))
		if _, err := verifyBackup(r, io.Discard); !errors.Is(err, cause) {
			t.Errorf("got %v, want %v", err, cause)
		}
	}
	for _, file := range []string{"", backupMagic, strings.Repeat("x", 1<<16)} {
		_, err := verifyBackup(strings.NewReader(file), io.Discard)
		mustContain(t, fmt.Sprint(err), "not a backup")
	}
}
