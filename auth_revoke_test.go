// Tests that a revoked API key stays revoked, wherever it was defined and whatever it was doing.
// testdata/script/key_file.txtar has the refusals.

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// awaitAccess waits until a stale backup with an API key has the given status on each node.
func awaitAccess(t *testing.T, key string, status int, nodes ...*node) {
	t.Helper()
	for _, n := range nodes {
		eventually(t, waitTimeout, func() error {
			if resp, err := do("HEAD", n.url+"/api/v1/backup?stale", key, ""); err != nil || resp.status != status {
				return fmt.Errorf("backup from %s: got %v (%v), want %d", n.id, resp, err, status)
			}
			return nil
		})
	}
}

// TestRevokeFileKey revokes a name under which the nodes' files hold different secrets.
func TestRevokeFileKey(t *testing.T) {
	t.Parallel()
	const name = "Ana / ops"
	c := newCluster(t, 3, stableLeader)
	secrets := map[string]string{"node1": "cm_first", "node2": "cm_second", "node3": "cm_third"}
	listOwnSecrets := func() {
		c.writeNodeConfigs(func(n *node, doc map[string]any) { withAPIKey(secrets[n.id], name, "admin")(doc) })
	}
	listOwnSecrets()
	c.start()
	leader, followers := c.roles()
	up, down := followers[0], followers[1]
	s := newShell(t, adminKey, up)
	up.put(t, "app", "k", "v")
	watches := startWatches(t, up, "app", secrets[up.id])

	// revoke repeats "key rm" until it names exactly the given silent node, or none, because on a busy
	// machine a running one can respond too late. One of the attempts must succeed.
	revoke := func(name, silent string) {
		t.Helper()
		hasSucceeded := false
		eventually(t, waitTimeout, func() error {
			code, _, stderr := s.run("", "key", "rm", name)
			hasSucceeded = hasSucceeded || code == 0
			if named := strings.Join(found(stderr, `(node\d(?:, node\d)*) did not report`), ""); named != silent {
				return fmt.Errorf("got %q, want it to name %q", stderr, silent)
			}
			return nil
		})
		if !hasSucceeded {
			t.Errorf("key rm %s never exited with 0", name)
		}
	}

	down.stop()
	revoke(name, down.id)
	watches.expect(http.StatusUnauthorized)
	awaitAccess(t, secrets[leader.id], http.StatusUnauthorized, leader)
	s.mustFail(1, down.id, "key", "rm", name)
	up.addKey(t, "stored", "reader", "app")
	revoke("stored", down.id)

	down.start()
	awaitAccess(t, secrets[down.id], http.StatusOK, down)
	revoke(name, "")
	awaitAccess(t, secrets[down.id], http.StatusUnauthorized, down)
	s.waitForStatusOutput(0, `^`+down.id+` .*revoked.*`+name)

	// Every secret stays revoked in every file, and under another name.
	revoked := slices.Sorted(maps.Values(secrets))
	c.writeNodeConfigs(func(_ *node, doc map[string]any) {
		for i, secret := range revoked {
			withAPIKey(configDigest(secret), fmt.Sprint("renamed", i), "admin")(doc)
		}
	})
	for _, n := range c.nodes {
		n.reload()
		for _, secret := range revoked {
			awaitAccess(t, secret, http.StatusUnauthorized, n)
		}
	}

	// A new secret works under the old name, without a quorum.
	c.stop()
	c.writeNodeConfigs(func(_ *node, doc map[string]any) {
		withAPIKey(revoked[0], name, "admin")(doc)
		withAPIKey("cm_new", name, "admin")(doc)
	})
	leader.start()
	awaitAccess(t, "cm_new", http.StatusOK, leader)
	awaitAccess(t, revoked[0], http.StatusUnauthorized, leader)

	c.writeNodeConfigs(func(*node, map[string]any) {})
	leader.reload()
	up.start()
	down.start()
	c.waitReady()
	s.waitForStatusOutput(0, `^`+leader.id+` .* ok$`)
}

// TestRevokeNamesakes checks that one request revokes a stored API key and the file's of the same name,
// whichever of them the caller uses, and that an entry without a name goes by its principal.
func TestRevokeNamesakes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	for i, name := range []string{"uses-stored", "uses-file"} {
		keys := []string{c.putAPIKey(name, `{"role":"admin"}`), generateAPIKey()}
		c.configure(withAPIKey(keys[1], "", "admin", "Principal", name))
		n.reload()
		if resp := mustDo(t, "DELETE", n.url+"/api/v1/keys/"+name, keys[i], ""); resp.status != http.StatusConflict {
			t.Errorf("%s without ?force: got %v, want 409", name, resp)
		}
		if resp := mustDo(t, "DELETE", n.url+"/api/v1/keys/"+name+"?force", keys[i], ""); resp.status != http.StatusNoContent {
			t.Errorf("%s: got %v, want 204", name, resp)
		}
		for _, key := range keys {
			if resp := mustDo(t, "GET", n.url+"/api/v1/whoami", key, ""); resp.status != http.StatusUnauthorized {
				t.Errorf("%s: got %v after the revocation, want 401", name, resp)
			}
		}
	}
}

// TestRevokeWithoutClusterSecret checks which revocations warn that nodes may be refused.
func TestRevokeWithoutClusterSecret(t *testing.T) {
	t.Parallel()
	keys := []edit{
		withAPIKey("cm_admin", "admin", "admin"), withAPIKey("cm_later", "later", "admin"),
		withAPIKey("cm_limited", "limited", "admin", "Namespaces", []string{"web"}), withAPIKey("cm_reader", "reader", "reader"),
		withAPIKey("cm_expired", "expired", "admin", "NotAfter", "2001-01-01T00:00:00Z"),
	}
	wantNote := func(n *node, name string, want bool) {
		t.Helper()
		code, _, stderr := newShell(t, adminKey, n).run("", "key", "rm", name)
		if code != 0 || strings.Contains(stderr, "Cluster.Secret") != want {
			t.Errorf("%s: got exit code %d and %q, want 0 and a note = %t", name, code, stderr, want)
		}
	}
	wantNote(startCluster(t, 1, keys...).nodes[0], "admin", false)

	c := startCluster(t, 2, append(keys, plaintext, fastElections)...)
	c.putAPIKey("stored", `{"role":"admin"}`)
	for _, name := range []string{"admin", "limited", "reader", "expired", "stored"} {
		wantNote(c.nodes[0], name, name == "admin")
	}
	c.stop()
	c.configure(withConfig("Cluster", "Secret", clusterSecret))
	c.start()
	wantNote(c.nodes[0], "later", false)
}

// TestRevokeGeneratedKey checks that a server keeps the admin key that it has generated, although
// another admin exists.
func TestRevokeGeneratedKey(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, func(doc map[string]any) { delete(doc, "Auth") })
	n := c.nodes[0]
	c.start()
	defer n.stop() // the final checks would use adminKey
	generated, err := os.ReadFile(n.data + "/admin.key")
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t, strings.TrimSpace(string(generated)), n)
	second := strings.TrimSpace(s.wantExit(0, "", "key add second -role admin"))
	newShell(t, second, n).mustFail(1, "admin.key", "key", "rm", "admin")
	s.wantExit(0, "", "key rm second")

	// Once configured API keys have replaced it, it does not return without them.
	c.configure(func(doc map[string]any) { doc["Auth"] = map[string]any{"ApiKeys": []any{}} }, withAPIKey(adminKey, "ops", "admin"))
	n.reload()
	c.configure(func(doc map[string]any) { delete(doc, "Auth") })
	n.reload()
	awaitAccess(t, strings.TrimSpace(string(generated)), http.StatusUnauthorized, n)
	awaitAccess(t, strings.TrimSpace(text(t, n.data+"/admin.key")), http.StatusOK, n)
}

// TestRemovedNodeServesNothing checks every read of a node that has been removed, as an admin of its own
// file, and that a member without a quorum still serves stale reads.
func TestRemovedNodeServesNothing(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, stableLeader)
	leader, followers := c.roles()
	told, member := followers[0], followers[1]
	leader.put(t, "app", "k", "v")
	c.converge()
	wantRefusals := func(n *node) {
		t.Helper()
		paths := []string{"/v1/kv/app/k?stale", "/v1/kv/?recurse&stale", keyPath("app", "k") + "?consistent", keyPath("app", "k")}
		for _, rt := range nativeRoutes() {
			if rt.method == "GET" && rt.scope != noNamespace {
				path := strings.NewReplacer("{ns}", "app", "{key...}", "k", "{id}", "1").Replace(rt.pattern)
				if rt.acceptsParam("stale") {
					path += "?stale"
				}
				paths = append(paths, path)
			}
		}
		for _, path := range paths {
			resp, err := do("GET", n.url+path, adminKey, "")
			if err != nil || resp.status/100 != 5 || !strings.Contains(string(resp.body), "-salvage") {
				t.Fatalf("%s on %s: got %v (%v), want a refusal that names -salvage", path, n.id, resp, err)
			}
		}
		n.waitForStatus(t, http.StatusServiceUnavailable, "removed")
		metricsOf(t, n)
	}

	events, resp, err := openStream(told, "app", "?stale")
	if err != nil || resp != nil {
		t.Fatalf("open a stream: %v, %v", resp, err)
	}
	defer events.close()
	watches := startWatches(t, told, "app", adminKey)
	s := newShell(t, adminKey, leader)
	s.wantExit(0, "", "node rm "+told.id)
	watches.expect(http.StatusServiceUnavailable)
	wantRefusals(told)
	if event, err := events.next(); err == nil {
		t.Errorf("the stale stream: got %+v, want its end", event)
	}

	told.stop()
	leader.stop()
	member.waitForStatus(t, http.StatusServiceUnavailable, "")
	if resp := member.request(t, "GET", keyPath("app", "k")+"?stale", ""); resp.status != http.StatusOK {
		t.Errorf("a member without a quorum: got %v, want the value", resp)
	}
	member.stop()

	// After a restart, no leader is there to tell it.
	told.start()
	awaitAccess(t, adminKey, http.StatusServiceUnavailable, told)
	told.waitForStatus(t, http.StatusServiceUnavailable, "removed")
	wantRefusals(told)
	told.stop()
	if code, _, stderr := runNode(t, t.TempDir(), append(slices.Clone(told.args), "-salvage", "saved")...); code != 0 {
		t.Errorf("-salvage: got exit code %d: %s", code, stderr)
	}
}

// A leaver uses an API key as fast as it can. The values that it must not see are "after-N", where N is
// its own number or a later one.
type leaver struct {
	number    int
	name, key string
	isRevoked atomic.Bool // "key rm" has succeeded
	successes atomic.Int32
}

var afterValue = regexp.MustCompile(`after-(\d+)`)

// try sends one request, and reports a value that was set after the revocation.
func (l *leaver) try(t *testing.T, n *node, method, path, body string, headers ...string) {
	resp, err := do(method, n.url+path, l.key, body, headers...)
	if err != nil {
		return // the node may be down
	}
	if resp.status < 300 {
		l.successes.Add(1)
	}
	for _, match := range afterValue.FindAllSubmatch(resp.body, -1) {
		if number, _ := strconv.Atoi(string(match[1])); number >= l.number && l.isRevoked.Load() {
			t.Errorf("%s %s on %s gave %s the value %s", method, path, n.id, l.name, match[0])
		}
	}
}

// tryAny sends a random kind of read, write or dry run.
func (l *leaver) tryAny(t *testing.T, n *node) {
	value := fmt.Sprintf(`{"value":"%d"}`, rand.Uint32())
	switch rand.N(7) {
	case 0:
		l.try(t, n, "GET", keyPath("app", "k")+"?stale", "")
	case 1:
		l.try(t, n, "PUT", keyPath("app", "k")+"?dry-run", value)
	case 2:
		l.try(t, n, "PUT", "/api/v1/config/copy?from=app&dry-run", "")
	case 3:
		l.try(t, n, "PUT", keyPath("app", "k"), value, "If-None-Match", "*")
	case 4:
		l.try(t, n, "PUT", "/api/v1/config/copy?from=app", "")
	default:
		l.try(t, n, "PUT", keyPath("own", l.name), value)
	}
}

// start keeps the leaver busy on the nodes until stop is called.
func (l *leaver) start(t *testing.T, clients int, nodes ...*node) (stop func()) {
	var isStopped atomic.Bool
	var all sync.WaitGroup
	for i := range clients {
		all.Go(func() {
			for !isStopped.Load() {
				before := l.successes.Load()
				l.tryAny(t, nodes[i%len(nodes)])
				if l.successes.Load() == before {
					time.Sleep(time.Millisecond)
				}
			}
		})
	}
	stop = func() {
		isStopped.Store(true)
		all.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// checkNoWriteAfterRevocation reads the audit log, in which each leaver's name is also its principal.
func checkNoWriteAfterRevocation(t *testing.T, n *node) {
	t.Helper()
	events := n.auditLog(t, "")
	slices.SortStableFunc(events, func(a, b eventDoc) int { return int(a.Revision) - int(b.Revision) })
	revokedIn := map[string]uint64{}
	for _, e := range events {
		if revision := revokedIn[e.Actor]; revision != 0 {
			t.Errorf("revision %d is by %s, whose API key was revoked in revision %d", e.Revision, e.Actor, revision)
		}
		if name, isRevocation := strings.CutPrefix(e.Key, "revoked:"); isRevocation || e.Action == "key.delete" {
			revokedIn[name] = e.Revision
		}
	}
}

// TestWritesDuringRevocation revokes stored API keys and those of the file while their writes and dry
// runs wait in the leader.
func TestWritesDuringRevocation(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, stableLeader, withLimits("AuthFailuresPerMinute", 1_000_000))
	leavers := make([]*leaver, slowRounds(80, 1000))
	for i := range leavers {
		leavers[i] = &leaver{number: i, name: fmt.Sprint("leaver", i)}
		if i%2 == 0 {
			leavers[i].key = generateAPIKey()
			c.configure(withAPIKey(leavers[i].key, leavers[i].name, "admin"))
		}
	}
	c.start()
	n := c.nodes[0]
	n.put(t, "app", "k", "before")
	for _, l := range leavers {
		if l.key == "" {
			l.key = c.putAPIKey(l.name, `{"role":"admin"}`)
		}
		stop := l.start(t, 16, n)
		eventually(t, waitTimeout, func() error {
			if l.successes.Load() < 16 {
				return errors.New("too few requests have succeeded")
			}
			return nil
		})
		if resp := n.request(t, "DELETE", "/api/v1/keys/"+l.name, ""); resp.status != http.StatusNoContent {
			t.Fatal(resp)
		}
		l.isRevoked.Store(true)
		n.put(t, "app", "k", fmt.Sprint("after-", l.number))
		stop()
	}
	checkNoWriteAfterRevocation(t, n)
}

// A waitHook is a context that calls a function when a wait with a timeout is derived from it.
type waitHook struct {
	context.Context
	onWait func()
}

func (h waitHook) Deadline() (time.Time, bool) {
	h.onWait()
	return h.Context.Deadline()
}

// TestChangeWhileWriteWaits revokes or restricts an API key while its write waits for the read index.
// Neither the result of a dry run nor a refusal may show the state after that.
func TestChangeWhileWriteWaits(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		path, body, ifMatch string
		keeps               patterns // nil for a revocation
		want                int
	}{
		{keyPath("app", "k") + "?dry-run", `{"value":"x"}`, "", nil, http.StatusUnauthorized},
		{"/api/v1/config/app?from=other", "", `"99"`, nil, http.StatusUnauthorized},
		{"/api/v1/config/other?from=app&dry-run", "", "", patterns{"other"}, http.StatusServiceUnavailable},
		{keyPath("app", "k") + "?dry-run", `{"value":"x"}`, "", patterns{"other"}, http.StatusForbidden},
	} {
		ts := newTestStore(t, t.TempDir())
		key := keyConfig{Key: wrongKey, Name: "leaver", Role: "admin"}.apiKey()
		for _, cmd := range []*command{
			setCommand("app", "k", "before"), setCommand("other", "k", "before"), {Op: opKey, KeyName: key.Name, NewKey: key},
		} {
			ts.apply(cmd)
		}
		s := newReadOnlyServer(ts)
		s.cfg.Cluster.RequestTimeout = 60_000
		startInmemLeader(t, s.node)
		change := &command{Op: opKey, KeyName: key.Name}
		if tc.keeps != nil {
			change.NewKey = keyConfig{Key: wrongKey, Name: key.Name, Role: "admin", Namespaces: tc.keeps}.apiKey()
		}

		ctx := waitHook{t.Context(), sync.OnceFunc(func() { ts.apply(change, setCommand("app", "k", "afterwards")) })}
		r := httptest.NewRequestWithContext(ctx, "PUT", tc.path, strings.NewReader(tc.body))
		r.Header.Set("X-API-Key", wrongKey)
		if tc.ifMatch != "" {
			r.Header.Set("If-Match", tc.ifMatch)
		}
		rec := httptest.NewRecorder()
		s.ServeHTTP(rec, r)
		if rec.Code != tc.want || strings.Contains(rec.Body.String(), "afterwards") {
			t.Errorf("PUT %s: got %d %s, want %d", tc.path, rec.Code, rec.Body, tc.want)
		}
	}
}

// TestRevocationSchedules revokes API keys of the files among stale files, reloads, restarts, partitions,
// the removal of a node, and restores of later backups.
func TestRevocationSchedules(t *testing.T) {
	slowTest(t)
	t.Parallel()
	rng := seededRand(t)
	c, links := newLinkedCluster(t, nil, fastElections, withLimits("AuthFailuresPerMinute", 1_000_000))
	leavers := make([]*leaver, rounds(12, 120))
	var allKeys []edit
	for i := range leavers {
		leavers[i] = &leaver{number: i, name: fmt.Sprint("leaver", i), key: generateAPIKey()}
		allKeys = append(allKeys, withAPIKey(leavers[i].key, leavers[i].name, "admin"))
	}
	originals := map[*node]string{}
	// copyFile gives a node a file that lists most leavers, whether or not they have been revoked.
	copyFile := func(n *node) {
		var entries string
		for _, l := range leavers {
			if rng.IntN(4) > 0 {
				entries += fmt.Sprintf(`{"Key":%q,"Name":%q,"Role":"admin"},`, l.key, l.name)
			}
		}
		writeFile(t, n.args[1], strings.Replace(originals[n], `"ApiKeys":[`, `"ApiKeys":[`+entries, 1))
	}
	for _, n := range c.nodes {
		originals[n] = text(t, n.args[1])
		copyFile(n)
	}
	c.start()
	c.nodes[0].put(t, "app", "k", "before")
	members := slices.Clone(c.nodes)
	// mustWrite repeats a write through the members until it has one of the statuses.
	mustWrite := func(through []*node, method, path, body string, statuses ...int) (resp *httpResponse) {
		eventually(t, waitTimeout, func() (err error) {
			resp, err = do(method, through[rand.N(len(through))].url+path, adminKey, body)
			if err == nil && !slices.Contains(statuses, resp.status) {
				return fmt.Errorf("%s %s: %v", method, path, resp)
			}
			return err
		})
		return resp
	}
	probe := func(nodes ...*node) {
		for _, n := range nodes {
			for _, l := range leavers {
				l.try(t, n, "GET", "/api/v1/config/app?stale", "")
			}
			leavers[rng.IntN(len(leavers))].try(t, n, "GET", "/api/v1/backup?stale", "")
		}
	}

	revoked := 0
	removalRound := len(leavers)/2 + rng.IntN(len(leavers)/2)
	for round, l := range leavers {
		stop := l.start(t, 3, c.nodes...)
		victim := members[rng.IntN(len(members))]
		others := slices.DeleteFunc(slices.Clone(members), func(n *node) bool { return n == victim })
		reachable, heal := members, func() {}
		switch fault := rng.IntN(4); {
		case round == removalRound:
			mustWrite(others, "DELETE", "/api/v1/cluster/nodes/"+victim.id, "", http.StatusNoContent, http.StatusNotFound)
			members, reachable = others, others
		case fault == 0 && len(members) == 3:
			links.partition(victim, true)
			reachable, heal = others, func() { links.partition(victim, false) }
		case fault == 1 && len(members) == 3:
			victim.kill()
			if rng.IntN(2) == 0 {
				victim.wipe()
			}
			reachable, heal = others, victim.start
		case fault == 2:
			victim.kill()
			victim.start()
		}

		resp := mustWrite(reachable, "DELETE", "/api/v1/keys/"+l.name, "", http.StatusNoContent, http.StatusNotFound)
		if resp.status == http.StatusNoContent {
			l.isRevoked.Store(true)
			revoked++
		}
		mustWrite(reachable, "PUT", keyPath("app", "k"), fmt.Sprintf(`{"value":"after-%d"}`, round), http.StatusOK)
		probe(c.nodes...)

		for _, n := range c.nodes {
			copyFile(n)
		}
		heal()
		probe(c.nodes...)
		for _, n := range members {
			eventually(t, waitTimeout, n.checkReady)
		}
		for _, n := range members {
			if len(members) == 3 {
				n.waitForMembers(t, "node1", "node2", "node3")
			}
			if rng.IntN(2) == 0 {
				n.reload()
			}
		}
		stop()
		probe(c.nodes...)

		if round%6 == 5 {
			restored := newCluster(t, 1, allKeys...)
			mustWrite(members[:1], "GET", "/api/v1/namespaces?consistent", "", http.StatusOK)
			restored.nodes[0].restore(t, members[0].backup(t, "?stale").file)
			restored.start()
			probe(restored.nodes[0])
			for _, l := range leavers {
				if l.number > round {
					awaitAccess(t, l.key, http.StatusOK, restored.nodes[0])
				}
			}
			restored.checkAndStop()
		}
	}
	if revoked < len(leavers)/3 {
		t.Errorf("only %d of %d API keys were revoked", revoked, len(leavers))
	}
	for _, n := range c.nodes {
		if !slices.Contains(members, n) {
			n.stop()
		}
	}
	checkNoWriteAfterRevocation(t, c.leader())
}
