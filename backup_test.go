package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
)

// A testBackup backup is a file and what its first line says.
type testBackup struct {
	file, hash string
	revision   uint64
}

// backup takes a backup from a node and checks its first line and its headers.
func (n *node) backup(tb testing.TB, query string) (b testBackup) {
	tb.Helper()
	a := n.request(tb, "GET", "/api/v1/backup"+query, "")
	line, state, _ := bytes.Cut(a.body, []byte("\n"))
	size, sum := 0, ""
	if _, err := fmt.Sscanf(string(line), "confman-backup 1 revision=%d hash=%s size=%d sha256=%s", &b.revision, &b.hash, &size, &sum); err != nil || a.status != http.StatusOK {
		tb.Fatalf("%s gives the backup %d %.300q (%v)", n.id, a.status, line, err)
	}
	if got := sha256.Sum256(state); size != len(state) || sum != hex.EncodeToString(got[:]) {
		tb.Errorf("%q, and behind it are %d bytes with the SHA-256 %x", line, len(state), got)
	}
	for name, want := range map[string]string{"Content-Type": "application/octet-stream", "Confman-Revision": fmt.Sprint(b.revision), "Cache-Control": "no-store",
		"Content-Disposition": fmt.Sprintf(`attachment; filename="confman-%d.backup"`, b.revision)} {
		if got := a.header.Get(name); got != want {
			tb.Errorf("%s: %q, want %q", name, got, want)
		}
	}
	b.file = filepath.Join(tb.TempDir(), "confman.backup")
	if err := os.WriteFile(b.file, a.body, 0o600); err != nil {
		tb.Fatal(err)
	}
	return b
}

// entriesByKey returns the entries of a namespace by key, as a node has them.
func (n *node) entriesByKey(tb testing.TB, ns string) map[string]entryDoc {
	tb.Helper()
	all := map[string]entryDoc{}
	for _, raw := range n.listAll(tb, "/api/v1/config/"+ns, url.Values{"stale": {""}}) {
		var e entryDoc
		if err := json.Unmarshal(raw, &e); err != nil {
			tb.Fatal(err)
		}
		all[e.Key] = e
	}
	return all
}

// TestBackup takes a backup from each node under load. Each is the state of one revision. A new cluster that is made from one has the keys, the trail and
// the hashes of that revision. When all nodes but one are gone, the last one still gives a backup of all it has.
func TestBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	n := c.nodes[0]
	n.put(t, "app", "k", "one")
	n.put(t, "app", "k", "two ☃\n")
	n.put(t, "app", "gone", "x")
	n.delete(t, "app", "gone")
	for path, body := range map[string]string{"/api/v1/config/app": `{"number":1.50,"json":{"a":[1]},"bool":true}`, "/api/v1/namespaces/app": `{"description":"d","owner":"o"}`} {
		method := map[bool]string{true: "PATCH", false: "PUT"}[strings.Contains(path, "config")]
		if a := n.request(t, method, path, body); a.status != http.StatusOK {
			t.Fatalf("%s %s: %v", method, path, a)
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
	trail := n.auditLog(t, "")
	// until returns the part of the trail that a backup has.
	upTo := func(b testBackup) []eventDoc {
		t.Helper()
		i := slices.IndexFunc(trail, func(e eventDoc) bool { return e.Revision > b.revision })
		if i < 1 || trail[i-1].Revision != b.revision || trail[i-1].Hash != b.hash {
			t.Fatalf("a backup under load is of revision %d, hash %s; the trail has %d events, %d of them up to there", b.revision, b.hash, len(trail), i)
		}
		return trail[:i]
	}
	for _, b := range all {
		upTo(b)
	}
	b := all[1]
	was := upTo(b)
	want := map[string]map[string]entryDoc{"app": n.entriesByKey(t, "app"), "load": {}} // nobody has changed app since
	for _, e := range was {
		if e.Namespace != "load" {
			continue
		}
		delete(want["load"], e.Key)
		if e.NewValue != nil {
			want["load"][e.Key] = entryDoc{"load", e.Key, *e.NewValue, e.Type, e.Timestamp, e.Actor, e.Version, e.Revision}
		}
	}

	made := newCluster(t, 3)
	first := made.nodes[0]
	code, out, stderr := runNode(t, t.TempDir(), append(slices.Clone(first.args), "-restore", b.file)...)
	said := fmt.Sprintf("revision %d, %d keys, %d events", b.revision, len(want["app"])+len(want["load"]), len(was))
	if code != 0 || stderr != "" || !strings.Contains(out, said) {
		t.Fatalf("-restore: exit status %d, %s%s, want %q", code, out, stderr, said)
	}
	first.start()
	made.waitReady()
	for _, n := range made.nodes[1:] {
		n.start()
	}
	made.waitReady()
	for _, n := range made.nodes {
		for ns, want := range want {
			if got := n.entriesByKey(t, ns); !maps.Equal(got, want) {
				t.Errorf("%s of the new cluster has in %s %+v, want %+v", n.id, ns, got, want)
			}
		}
	}
	old, now := n.request(t, "GET", "/api/v1/namespaces/app", ""), made.nodes[2].request(t, "GET", "/api/v1/namespaces/app", "")
	if !bytes.Equal(old.body, now.body) {
		t.Errorf("the namespace was %v and is %v", old, now)
	}
	got := made.nodes[2].auditLog(t, "")
	same := func(a, b eventDoc) bool { return a.raw == b.raw }
	if len(got) <= len(was) || !slices.EqualFunc(got[:len(was)], was, same) {
		t.Errorf("the new trail has %d events and does not begin with the %d of the backup", len(got), len(was))
	} else if e := got[len(was)]; e.Action != "store.restore" || e.Revision != b.revision+1_000_000_000 {
		t.Errorf("behind the backup comes %s", e.raw)
	}
	if a, err := do("GET", fmt.Sprintf("%s/api/v1/config/app@%d", first.url, b.revision+1), adminKey, ""); err != nil || a.status != http.StatusGone {
		t.Errorf("a revision that only the old cluster had: %v, %v", a, err)
	}
	first.put(t, "app", "k", "new")

	last := c.followers()[0]
	for _, n := range c.nodes {
		if n != last {
			n.kill()
		}
	}
	last.waitForStatus(t, http.StatusServiceUnavailable, "")
	if b := last.backup(t, "?stale"); b.revision != trail[len(trail)-1].Revision || b.hash != trail[len(trail)-1].Hash {
		t.Errorf("the last node gives a backup of revision %d, hash %s; the trail ends with %s", b.revision, b.hash, trail[len(trail)-1].raw)
	}
}

// TestRestoreErrors: a backup that is damaged, cut or none is refused in one line that names it, and so is a directory that holds data or is in use. What
// is refused leaves a directory that does not start as an empty node, and into which a good backup can be restored.
func TestRestoreErrors(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	for i := range 100 {
		w.apply(setCommand("app", fmt.Sprint("k", i), "the value of a key"))
	}
	s := newReadOnlyServer(w)
	good := serveGet(t, s, "/api/v1/backup?stale").body
	s.node.disk.free.Store(1 << 20)
	if a := serveGet(t, s, "/api/v1/backup?stale"); a.slug() != "no-space" {
		t.Errorf("a backup without room for a copy: %v", a)
	}
	snap, err := (&fsm{store: w.st, disk: s.node.disk, log: s.log}).Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	if err := snap.Persist(&memorySink{}); err == nil {
		t.Error("a snapshot is written without room for it")
	}
	snap.Release()
	s.node.disk.free.Store(1 << 40)
	for range maxConcurrentBackups {
		s.backups <- struct{}{}
	}
	if a := serveGet(t, s, "/api/v1/backup?stale"); a.status != http.StatusTooManyRequests || a.header.Get("Retry-After") == "" {
		t.Errorf("one backup too many: %v", a)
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
	refused := func(what string, b []byte, words ...string) {
		t.Helper()
		if code, out, stderr := restore(b); code != 1 || out != "" {
			t.Errorf("%s: exit status %d, %s%s", what, code, out, stderr)
		} else {
			mustContain(t, stderr, words...)
		}
	}
	line, state, _ := bytes.Cut(good, []byte("\n"))
	// resealed makes the first line fit other bytes.
	resealed := func(state []byte) []byte {
		head, _, _ := bytes.Cut(line, []byte("sha256="))
		return fmt.Appendf(nil, "%ssha256=%x\n%s", head, sha256.Sum256(state), state)
	}
	bit := bytes.Clone(good)
	bit[len(line)+1+seededRand(t).IntN(len(state))] ^= 1
	for _, m := range []struct {
		what  string
		b     []byte
		words string
	}{
		{"nothing", nil, "no backup"},
		{"the state alone", state, "no backup"},
		{"a newer form", bytes.Replace(good, []byte("backup 1"), []byte("backup 2"), 1), "no backup"},
		{"a cut first line", line[:len(line)-1], "no backup"},
		{"the first line", append(line[:len(line):len(line)], '\n'), "damaged"},
		{"half", good[:len(good)/2], "damaged"},
		{"all but a byte", good[:len(good)-1], "damaged"},
		{"a byte more", append(good[:len(good):len(good)], 0), "damaged"},
		{"another bit", bit, "damaged"},
		{"another revision", bytes.Replace(good, []byte("revision=100"), []byte("revision=101"), 1), "its first line says 101"},
		{"another value", resealed(bytes.ReplaceAll(state, []byte("the value of a key"), []byte("the value of a kex"))), "damaged"},
	} {
		refused(m.what, m.b, file, m.words)
	}
	if code, _, stderr := runNode(t, t.TempDir(), n.args...); code != 1 {
		t.Errorf("a node that is half restored starts: %s", stderr)
	} else {
		mustContain(t, stderr, n.data, "run confman -restore again")
	}
	if code, out, stderr := restore(good); code != 0 || !strings.Contains(out, "revision 100, 100 keys, 100 events") {
		t.Fatalf("a good one: exit status %d, %s%s", code, out, stderr)
	}
	refused("a second time", good, n.data, "is not empty")
	c.start()
	refused("beside the node", good, n.data, "in use by process", fmt.Sprint(n.cmd.Process.Pid))
	if e := n.get(t, "app", "k99"); e.Value != "the value of a key" || e.Revision != 100 {
		t.Errorf("the restored key is %+v", e)
	}
}

// TestRestoreDropsReverts: in a cluster that is made from a backup nothing takes itself back.
func TestRestoreDropsReverts(t *testing.T) {
	t.Parallel()
	old, made := startCluster(t, 1), newCluster(t, 1)
	n, file := old.leader(), filepath.Join(t.TempDir(), "all.backup")
	n.put(t, "web", "k", "1")
	n.request(t, "PUT", "/api/v1/config/web/k?revert="+shortWait.String(), `{"value":"2"}`)
	if err := os.WriteFile(file, n.request(t, "GET", "/api/v1/backup", "").body, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, waitTimeout, func() error { // here it does, so its time has come there, too
		if e := n.get(t, "web", "k"); e.Value != "1" {
			return fmt.Errorf("it has not taken itself back: %+v", e)
		}
		return nil
	})
	if code, _, log := runNode(t, made.dir, "-restore", file, "-config", made.config, "-node", "node1"); code != 0 {
		t.Fatalf("-restore: status %d, %s", code, log)
	}
	made.start()
	if a := made.leader().request(t, "GET", "/api/v1/reverts?consistent", ""); !strings.HasPrefix(string(a.body), `{"items":[],`) {
		t.Errorf("the new cluster has reverts: %v", a)
	}
	if e := made.leader().get(t, "web", "k"); e.Value != "2" {
		t.Errorf("the new cluster has %+v", e)
	}
}

// TestReleasedFormat1: what format 1 holds is there, also where the state file was lost, and in a cluster that is made from a backup.
// testdata/released/1.tar.gz has the data of a node of commit a39086f, a backup of it, and what is expected: the settings now and at revision 3, and the hashes of the events.
func TestReleasedFormat1(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"kept", "rebuilt", "restored"} {
		t.Run(way, func(t *testing.T) {
			c := newCluster(t, 1)
			n := c.nodes[0]
			extractArchive(t, "testdata/released/1.tar.gz", c.dir)
			expected := text(t, filepath.Join(c.dir, "expected"))

			var err error
			switch way {
			case "rebuilt":
				err = os.Remove(filepath.Join(n.data, "state.db"))
			case "restored":
				err = os.RemoveAll(n.data)
				if code, _, log := runNode(t, c.dir, append(n.args, "-restore", "backup")...); code != 0 {
					t.Fatalf("the backup is not restored: %s", log)
				}
			}
			if err != nil {
				t.Fatal(err)
			}
			c.start()

			got := ""
			for _, path := range []string{"/api/v1/config/web?raw", "/api/v1/config/web@3?raw"} {
				got += string(n.request(t, "GET", path, "").body)
			}
			trail := n.request(t, "GET", "/api/v1/audit/web?limit=1000", "").body
			got += strings.Join(found(string(trail), `"hash":"([0-9a-f]+)"`), "\n") + "\n"
			if got != expected {
				t.Errorf("what was stored\n%s\nis now\n%s", expected, got)
			}
		})
	}
}

// TestIncompatibleDataDirectory: a node says in one line whose data it was given, and changes nothing there.
func TestIncompatibleDataDirectory(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "app", "a", "1")
	c.stop()

	format := func(number uint32) {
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
	refuses := func(want ...string) {
		t.Helper()
		code, _, log := runNode(t, c.dir, n.args...)
		_, last, _ := strings.Cut("\n"+log, "\nconfman: ")
		if code != 1 || strings.Count(last, "\n") != 1 {
			t.Errorf("status %d and %q, want 1 and one line", code, log)
		}
		mustContain(t, last, want...)
	}

	format(storeFormat + 1)
	refuses("start the newer one that wrote it")
	format(storeFormat)

	// The directory of another machine's node.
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
	refuses(other+" holds the data of node node1", "start it as node1")
	rename("node7", "node1")
	if err := os.Rename(other, n.data); err != nil {
		t.Fatal(err)
	}

	c.start()
	if a := n.request(t, "GET", keyPath("app", "a"), ""); !strings.Contains(string(a.body), `"value":"1"`) {
		t.Errorf("the value is %v", a)
	}
}

// extractArchive unpacks the directories and regular files of a .tar.gz archive into dir.
func extractArchive(t *testing.T, archive, dir string) {
	t.Helper()
	unzipped, err := gzip.NewReader(strings.NewReader(text(t, archive)))
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(unzipped); ; {
		header, err := r.Next()
		if err == io.EOF {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		path, info := filepath.Join(dir, header.Name), header.FileInfo()
		if info.IsDir() {
			err = os.MkdirAll(path, info.Mode().Perm())
		} else {
			err = os.WriteFile(path, content, info.Mode().Perm())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
