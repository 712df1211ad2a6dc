package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// TestAPIKeyLifecycle: a key that is made through the API works on every node, its old form works as long as a rotation says, and what it holds ends on every node
// when it is gone. It is in no trail and no log.
func TestAPIKeyLifecycle(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	c.nodes[0].put(t, "cluster-keys", "k", "v")
	first := c.putAPIKey("cluster-keys", `{"role":"reader","principal":"svc@keys"}`)
	status := func(key string, want int) {
		t.Helper()
		for _, n := range c.nodes {
			eventually(t, waitTimeout, func() error {
				if a := mustDo(t, "GET", n.url+"/api/v1/whoami", key, ""); a.status != want || want == http.StatusOK && !strings.Contains(string(a.body), `"svc@keys"`) {
					return fmt.Errorf("on %s: %v, want %d", n.id, a, want)
				}
				return nil
			})
		}
	}
	status(first, http.StatusOK)
	second := c.putAPIKey("cluster-keys?rotate=1h", "")
	status(first, http.StatusOK)
	status(second, http.StatusOK)
	var held []*openWatches
	for _, n := range c.nodes {
		held = append(held, startWatches(t, n, "cluster-keys", first), startWatches(t, n, "cluster-keys", second))
	}
	c.deleteAPIKey("cluster-keys")
	for _, h := range held {
		h.expect(http.StatusUnauthorized)
	}
	status(first, http.StatusUnauthorized)
	status(second, http.StatusUnauthorized)
	expired := c.putAPIKey("cluster-keys", `{"role":"reader","notAfter":"2020-01-01T00:00:00Z"}`)
	c.putAPIKey("cluster-keys?rotate=1h", "")
	status(expired, http.StatusUnauthorized) // a rotation gives a key no more time than it had
	c.deleteAPIKey("cluster-keys")
	for _, e := range c.nodes[0].auditLog(t, "") {
		if strings.Contains(e.raw, first) || strings.Contains(e.raw, second) {
			t.Errorf("the trail holds a key: %s", e.raw)
		}
	}
	for _, n := range c.nodes {
		if log := n.logOutput(); strings.Contains(log, first) || strings.Contains(log, second) {
			t.Errorf("the log of %s holds a key", n.id)
		}
	}
}

// TestAPIKeyErrors: what would lock somebody out is refused, and what is probably a mistake is said.
func TestAPIKeyErrors(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	boss := c.putAPIKey("boss", `{"role":"admin"}`)
	for _, m := range []struct {
		method, target, key, body string
		status                    int
		says                      string
	}{
		{"PUT", "Operators", adminKey, `{"role":"reader"}`, 409, "configuration file"},
		{"DELETE", "Operators", adminKey, "", 409, "configuration file"},
		{"PUT", "ci", adminKey, `{"role":"root"}`, 422, "root"},
		{"PUT", "ci", adminKey, `{}`, 422, "Role"},
		{"PUT", "ci", adminKey, `{"role":"reader","namespaces":[]}`, 422, "Namespaces"},
		{"PUT", "ci", adminKey, `{"role":"reader","notAfter":"tomorrow"}`, 422, "NotAfter"},
		{"PUT", "ci", adminKey, `{"role":"reader","key":"mine"}`, 400, "key"},
		{"PUT", "-ci", adminKey, `{"role":"reader"}`, 400, "name"},
		{"PUT", "ci?rotate=1h", adminKey, "", 404, "no key ci"},
		{"PUT", "boss?rotate=soon", adminKey, "", 400, "rotate"},
		{"DELETE", "ci", adminKey, "", 404, "no key ci"},
		{"PUT", "ci", adminKey, `{"role":"reader","namespaces":["web","team-*"]}`, 201, "there is no namespace web yet; there is no namespace team-* yet"},
		{"DELETE", "boss", boss, "", 409, "?force"},
		{"PUT", "boss", boss, `{"role":"reader"}`, 409, "?force"},
		{"PUT", "boss", boss, `{"role":"admin","principal":"ana@ops"}`, 200, "ana@ops"},
	} {
		a, err := do(m.method, n.url+"/api/v1/keys/"+m.target, m.key, m.body)
		if err != nil || a.status != m.status || !strings.Contains(string(a.body), m.says) {
			t.Errorf("%s %s %s: %v (%v), want %d and %q", m.method, m.target, m.body, a, err, m.status, m.says)
		}
	}

	// Once the file has no admin's key, boss is the last one that can do everything.
	c.configure(withoutAPIKey("Operators"))
	n.reload()
	for _, target := range []string{"DELETE boss?force", "PUT boss?force"} {
		method, name, _ := strings.Cut(target, " ")
		if a, err := do(method, n.url+"/api/v1/keys/"+name, boss, strings.Repeat(`{"role":"reader"}`, len(method)/3%2)); err != nil || a.status != 409 || !strings.Contains(string(a.body), "last one") {
			t.Errorf("%s of the last key: %v, %v", method, a, err)
		}
	}
	c.configure(withAPIKey(adminKey, "Operators", "admin"))
	n.reload()
	if a, err := do("DELETE", n.url+"/api/v1/keys/boss?force", boss, ""); err != nil || a.status != http.StatusNoContent {
		t.Errorf("a key removes itself with ?force: %v, %v", a, err)
	}
}

// TestAPIKeyUpdates: requests that change keys at the same time do not undo each other, and a key that is gone does nothing more.
func TestAPIKeyUpdates(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	ask := func(method, target, key, body string) *httpResponse {
		t.Helper()
		a, err := do(method, n.url+"/api/v1/"+target, key, body)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	works := func(key string) bool { return ask("GET", "whoami", key, "").status == http.StatusOK }

	// A request that began with a key, and sent its body when the key was gone.
	thief := c.putAPIKey("thief", `{"role":"admin"}`)
	const body = `{"role":"admin"}`
	p := newRawConn(t, n)
	p.send("PUT", "/api/v1/keys/backdoor", "", "X-API-Key", thief, "Expect", "100-continue", "Content-Length", strconv.Itoa(len(body)))
	if a, err := p.response(); err != nil || a.status != http.StatusContinue { // the node has let the key in
		t.Fatalf("%v, %v", a, err)
	}
	c.deleteAPIKey("thief")
	p.write(body)
	if a, err := p.response(); err != nil || a.status != http.StatusUnauthorized {
		t.Errorf("the end of a request whose key is gone: %v, %v", a, err)
	}

	// Whatever comes first, a removed key does not come back.
	for range rounds(5, 100) {
		old := c.putAPIKey("ci", `{"role":"reader"}`)
		var both sync.WaitGroup
		both.Go(func() { do("DELETE", n.url+"/api/v1/keys/ci", adminKey, "") })
		both.Go(func() { do("PUT", n.url+"/api/v1/keys/ci", adminKey, `{"role":"reader","principal":"other"}`) })
		both.Wait()
		if works(old) {
			t.Fatal("a key that was removed works again")
		}
		ask("DELETE", "keys/ci", adminKey, "")
	}

	// Each rotation lets the keys before it work for their time.
	first := c.putAPIKey("ci", `{"role":"reader"}`)
	second := c.putAPIKey("ci?rotate=1h", "")
	third := c.putAPIKey("ci?rotate=7d", "")
	if !works(first) || !works(second) || !works(third) {
		t.Error("a rotation ends a key before its time")
	}
	fourth := c.putAPIKey("ci?rotate=0s", "")
	if works(third) || !works(fourth) {
		t.Error("rotate=0s does not end the old key at once")
	}
	if e := n.lastEvent(t, ""); !strings.Contains(e.raw, "oldUntil") {
		t.Errorf("the trail does not show the rotation: %s", e.raw)
	}

	// What changes nothing makes no revision.
	ask("PUT", "keys/ci", adminKey, `{"role":"reader","principal":"dev@test"}`)
	was := n.lastEvent(t, "").Revision
	if a := ask("PUT", "keys/ci", adminKey, `{"role":"reader","principal":"dev@test"}`); a.status != http.StatusOK || n.lastEvent(t, "").Revision != was {
		t.Errorf("the same rights again: %v", a)
	}

	// Two admins who remove each other.
	admins := []string{c.putAPIKey("a0", body), c.putAPIKey("a1", body)}
	c.configure(withoutAPIKey("Operators"))
	n.reload()
	for range rounds(5, 100) {
		gone := make([]bool, 2)
		var both sync.WaitGroup
		for i, key := range admins {
			both.Go(func() {
				a, err := do("DELETE", fmt.Sprint(n.url, "/api/v1/keys/a", 1-i), key, "")
				gone[1-i] = err == nil && a.status == http.StatusNoContent
			})
		}
		both.Wait()
		if gone[0] == gone[1] {
			t.Fatalf("of two admins who remove each other, are gone: %v", gone)
		}
		i := 0
		if gone[1] {
			i = 1
		}
		var made struct{ Key string }
		if err := json.Unmarshal(ask("PUT", fmt.Sprint("keys/a", i), admins[1-i], body).body, &made); err != nil {
			t.Fatal(err)
		}
		admins[i] = made.Key
	}
	c.configure(withAPIKey(adminKey, "Operators", "admin", "NotAfter", "2099-01-01T00:00:00Z"))
	n.reload()
	ask("DELETE", "keys/a0?force", admins[1], "")
	// No key is for ever and for everything now but a1, and of the others none is the last one.
	if a := ask("DELETE", "keys/ci", adminKey, ""); a.status != http.StatusNoContent {
		t.Errorf("a reader's key is not removed: %v", a)
	}
	if a := ask("DELETE", "keys/a1", adminKey, ""); a.status != http.StatusConflict {
		t.Errorf("the last key that can do everything for ever: %v", a)
	}
}

// TestAPIKeyRotationUnderLoad: while a key is rotated again and again, no request of a program that takes up the new one fails.
func TestAPIKeyRotationUnderLoad(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	c.nodes[0].put(t, "key-rotation", "k", "v")
	var mu sync.Mutex
	key := c.putAPIKey("key-rotation", `{"role":"reader","namespaces":["key-rotation"]}`)
	stop, asked := make(chan struct{}), make(chan int)
	for _, n := range c.nodes {
		go func() {
			times := 0
			defer func() { asked <- times }()
			for ; ; times++ {
				select {
				case <-stop:
					return
				default:
				}
				mu.Lock()
				now := key
				mu.Unlock()
				if a, err := do("GET", n.url+keyPath("key-rotation", "k")+"?stale", now, ""); err != nil || a.status != http.StatusOK {
					t.Errorf("on %s: %v, %v", n.id, a, err)
					return
				}
			}
		}()
	}
	for range 5 {
		next := c.putAPIKey("key-rotation?rotate=1h", "")
		mu.Lock()
		key = next
		mu.Unlock()
	}
	close(stop)
	for range c.nodes {
		if times := <-asked; times < 5 {
			t.Errorf("only %d requests were made meanwhile", times)
		}
	}
	c.deleteAPIKey("key-rotation")
}

// TestAPIKeysDuringLogReplay: a node whose state is being made again from the log refuses no key before it knows them all.
func TestAPIKeysDuringLogReplay(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	key := c.putAPIKey("made", `{"role":"reader"}`)
	c.stop()
	n := c.nodes[0]
	if err := os.Remove(filepath.Join(n.data, "state.db")); err != nil {
		t.Fatal(err)
	}
	who := func(key string) int {
		t.Helper()
		a, err := do("GET", n.url+"/api/v1/whoami", key, "")
		if err != nil {
			t.Fatal(err)
		}
		return a.status
	}

	n.start() // alone it cannot learn what was committed
	eventually(t, waitTimeout, func() error {
		a, err := do("GET", n.url+"/api/v1/whoami", readerKey, "")
		if err == nil && a.status != http.StatusOK {
			err = fmt.Errorf("a key of the file is answered %v", a)
		}
		return err
	})
	if made, wrong := who(key), who(wrongKey); made != http.StatusServiceUnavailable || wrong != made {
		t.Errorf("before the node has caught up, a key that was made is answered %d, and one that never was %d", made, wrong)
	}
	c.nodes[1].start()
	c.waitReady()
	if made, wrong := who(key), who(wrongKey); made != http.StatusOK || wrong != http.StatusUnauthorized {
		t.Errorf("after that they are answered %d and %d", made, wrong)
	}
}

// TestAPIKeysInBackup: a cluster that is made from a backup has the keys, and the client lists, makes and removes them.
func TestAPIKeysInBackup(t *testing.T) {
	t.Parallel()
	old := startCluster(t, 1)
	s := newShell(t, adminKey, old.nodes[0])
	old.nodes[0].put(t, "web", "k", "v")
	key := strings.TrimSpace(s.mustRun("key", "add", "ci", "-role", "reader", "-namespaces", "web"))
	s.mustFail(1, "there is a key ci already", "key", "add", "ci")
	s.mustRun("key", "add", "gone", "-role", "admin")
	s.mustRun("key", "rm", "gone")
	rows := strings.Split(s.mustRun("key"), "\n")
	if len(rows) != 5 || strings.Join(strings.Fields(rows[0]), " ") != "NAME ROLE NAMESPACES EXPIRES LAST USED ON THIS NODE" || strings.Join(strings.Fields(rows[3]), " ") != "ci reader web never not since its start" {
		t.Errorf("confman key prints\n%s", strings.Join(rows, "\n"))
	}
	backup := filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(backup, old.nodes[0].request(t, "GET", "/api/v1/backup", "").body, 0o600); err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, 1)
	n := c.nodes[0]
	if code, _, log := runNode(t, c.dir, append(n.args[:len(n.args):len(n.args)], "-restore", backup)...); code != 0 {
		t.Fatalf("-restore: %s", log)
	}
	c.start()
	if a, err := do("GET", n.url+keyPath("web", "k"), key, ""); err != nil || a.status != http.StatusOK {
		t.Errorf("the key in the new cluster: %v, %v", a, err)
	}
	if a, err := do("GET", n.url+keyPath("other", "k"), key, ""); err != nil || a.status != http.StatusForbidden {
		t.Errorf("the key in the new cluster, outside its namespaces: %v, %v", a, err)
	}
	for _, e := range n.auditLog(t, "") {
		if strings.Contains(e.raw, key) {
			t.Errorf("the trail holds the key: %s", e.raw)
		}
	}
}

// TestConditionsWithoutETag checks conditional writes to resources that have no ETag: only "*" can
// match, and a failed condition changes nothing.
func TestConditionsWithoutETag(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).leader()
	n.request(t, "PUT", "/api/v1/config/app/k?revert=1h", `{"value":"v"}`)
	revert := fmt.Sprint("reverts/", n.lastEvent(t, "app").Revision)
	const reader, node = `{"role":"reader"}`, `{"address":"127.0.0.1","apiPort":1,"raftPort":2}`
	for _, r := range []struct {
		method, path, body, header, tag string
		want                            int
	}{
		{"PUT", "keys/ci", reader, "If-Match", "*", 412},
		{"PUT", "keys/ci", reader, "If-None-Match", "*", 201},
		{"PUT", "keys/ci", reader, "If-None-Match", "*", 409},
		{"PUT", "keys/ci", `{"role":"admin"}`, "If-Match", `"1"`, 412},
		{"PUT", "keys/ci", reader, "If-Match", "1", 400},
		{"PUT", "keys/ci?rotate=0s", "", "If-Match", `"1"`, 412},
		{"PUT", "keys/ci", reader, "If-Match", "*", 200},
		{"DELETE", "keys/ci", "", "If-Match", `"1"`, 412},
		{"DELETE", "keys/ci", "", "If-None-Match", "*", 412},
		{"DELETE", "keys/ci", "", "If-Match", "*", 204},
		{"DELETE", revert, "", "If-Match", `"1"`, 412},
		{"DELETE", revert, "", "If-Match", "*", 204},
		{"PUT", "cluster/nodes/other", node, "If-Match", "*", 412},
		{"PUT", "cluster/nodes/" + n.id, node, "If-None-Match", "*", 412},
		{"DELETE", "cluster/nodes/" + n.id, "", "If-Match", `"1"`, 412},
		{"POST", "cluster/leader", `{"node":"` + n.id + `"}`, "If-Match", `"1"`, 412},
	} {
		if a := n.request(t, r.method, "/api/v1/"+r.path, r.body, r.header, r.tag); a.status != r.want {
			t.Errorf("%s %s with %s: %s: %v, want %d", r.method, r.path, r.header, r.tag, a, r.want)
		}
	}
}
