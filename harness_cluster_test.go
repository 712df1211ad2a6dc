// Test helpers that administer a running cluster: API keys, JWTs, members, backups and metrics.

package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// putAPIKey creates or updates an API key and waits until every node has it. It returns the new
// secret, if any.
func (c *cluster) putAPIKey(name, body string) (key string) {
	c.tb.Helper()
	resp := mustDo(c.tb, "PUT", c.nodes[0].url+"/api/v1/keys/"+name, adminKey, body)
	var created struct{ Key string }
	if err := json.Unmarshal(resp.body, &created); err != nil || resp.status/100 != 2 {
		c.tb.Fatalf("key %s: %v (%v)", name, resp, err)
	}
	c.waitWriteApplied(resp)
	if created.Key != "" {
		c.waitKeyKnown(created.Key, true)
	}
	return created.Key
}

// waitKeyKnown waits until every node knows an API key or, if want is false, no longer does. Nodes
// reload their keys shortly after applying a write.
func (c *cluster) waitKeyKnown(key string, want bool) {
	c.tb.Helper()
	for _, n := range c.nodes {
		eventually(c.tb, waitTimeout, func() error {
			if resp := mustDo(c.tb, "GET", n.url+"/api/v1/whoami", key, ""); strings.Contains(string(resp.body), "unknown API key") == want {
				return fmt.Errorf("%s: %v", n.id, resp)
			}
			return nil
		})
	}
}

// deleteAPIKey deletes an API key and waits until every node has applied the change.
func (c *cluster) deleteAPIKey(name string) {
	c.tb.Helper()
	resp := mustDo(c.tb, "DELETE", c.nodes[0].url+"/api/v1/keys/"+name, adminKey, "")
	if resp.status != http.StatusNoContent {
		c.tb.Fatalf("key %s: %v", name, resp)
	}
	c.waitWriteApplied(resp)
}

// waitWriteApplied waits until every node has applied the write that returned resp.
func (c *cluster) waitWriteApplied(resp *httpResponse) {
	for _, n := range c.nodes {
		mustDo(c.tb, "GET", n.url+"/api/v1/namespaces?limit=1", adminKey, "", "Confman-Min-Revision", resp.header.Get("Confman-Revision"))
	}
}

// addKey creates an API key with a role in some namespaces, and returns its secret.
func (n *node) addKey(tb testing.TB, name, role string, namespaces ...string) string {
	tb.Helper()
	body, _ := json.Marshal(map[string]any{"role": role, "namespaces": namespaces})
	var created issuedKey
	if resp := n.request(tb, "PUT", "/api/v1/keys/"+name, string(body)); json.Unmarshal(resp.body, &created) != nil || created.Key == "" {
		tb.Fatalf("API key %s: %v", name, resp)
	}
	return created.Key
}

// configDigest returns the hashed form of an API key for the configuration file.
func configDigest(key string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(key))) }

// configKeys converts keys as if they were loaded from a configuration file.
func configKeys(keys ...keyConfig) []apiKey {
	c := new(config)
	c.Auth.ApiKeys = keys
	return c.apiKeys()
}

func newTestRing(keys []apiKey) *keyRing { return newKeyRing(newRingKeys(keys, nil), nil) }

// setKeys replaces the key ring, as a reload would.
func (a *authenticator) setKeys(keys []apiKey) {
	a.setRing(newKeyRing(newRingKeys(keys, a.ring.Load().keys), nil))
}

// otherSecret is a valid secret that test clusters do not have initially.
const otherSecret = "8d1f0c6a4be27395d08a1c5e7f3b6294c7e0a9d85b1432f6e4a7c8905d6b1f23"

// writeNodeConfigs gives each node its own copy of the configuration file, as modified by f.
func (c *cluster) writeNodeConfigs(f func(n *node, doc map[string]any)) {
	c.tb.Helper()
	text, err := json.Marshal(c.doc)
	if err != nil {
		c.tb.Fatal(err)
	}
	for _, n := range c.nodes {
		var doc map[string]any
		if err := json.Unmarshal(text, &doc); err != nil {
			c.tb.Fatal(err)
		}
		f(n, doc)
		nodeText, err := json.Marshal(doc)
		path := filepath.Join(c.dir, n.id+".json")
		if err := errors.Join(err, os.WriteFile(path, nodeText, 0o600)); err != nil {
			c.tb.Fatal(err)
		}
		n.args = []string{"-config", path, "-node", n.id}
	}
}

func (n *node) ports() (api, raft int) {
	_, a, _ := strings.Cut(n.api, ":")
	_, r, _ := strings.Cut(n.raft, ":")
	api, _ = strconv.Atoi(a)
	raft, _ = strconv.Atoi(r)
	return api, raft
}

// configEntry returns the node's entry for Cluster.Nodes.
func (n *node) configEntry(address string) map[string]any {
	api, raft := n.ports()
	return map[string]any{"Id": n.id, "Address": address, "ApiPort": api, "RaftPort": raft}
}

// waitForStatus waits until /health/ready returns status with a reason that contains part.
func (n *node) waitForStatus(tb testing.TB, status int, part string) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		if code, st, err := n.status(); err != nil || code != status || !strings.Contains(st.Reason, part) {
			return fmt.Errorf("%s: got %d %+v (%v), want %d and the reason %q", n.id, code, st, err, status, part)
		}
		return nil
	})
}

// wipe deletes the data directory of a stopped node.
func (n *node) wipe() {
	n.tb.Helper()
	if err := os.RemoveAll(n.data); err != nil {
		n.tb.Fatal(err)
	}
}

func (n *node) clusterStatus(tb testing.TB) (doc clusterDoc) {
	tb.Helper()
	a, err := do("GET", n.url+"/api/v1/cluster", readerKey, "")
	if err != nil || a.status != http.StatusOK {
		tb.Fatalf("GET /api/v1/cluster at %s: %v, %v", n.id, a, err)
	}
	if err := json.Unmarshal(a.body, &doc); err != nil {
		tb.Fatal(err)
	}
	return doc
}

// waitForMembers waits until the node lists exactly these members. A trailing "-" marks a nonvoter.
func (n *node) waitForMembers(tb testing.TB, want ...string) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		var got []string
		for _, row := range n.clusterStatus(tb).Nodes {
			if !row.Voter {
				row.ID += "-"
			}
			got = append(got, row.ID)
		}
		if !slices.Equal(want, got) {
			return fmt.Errorf("%s: got members %q, want %q", n.id, got, want)
		}
		return nil
	})
}

// moveLeader transfers leadership to target through n.
func (n *node) moveLeader(tb testing.TB, target *node) {
	tb.Helper()
	var a *httpResponse
	eventually(tb, waitTimeout, func() error { // the transfer can time out on a busy machine
		a = n.request(tb, "POST", "/api/v1/cluster/leader", `{"node":"`+target.id+`"}`)
		if a.status >= 500 {
			return fmt.Errorf("POST leader %s at %s: %v", target.id, n.id, a)
		}
		return nil
	})
	if a.status != http.StatusOK || !bytes.Contains(a.body, []byte(`{"leaderId":"`+target.id+`","term":`)) {
		tb.Fatalf("POST leader %s at %s: %v", target.id, n.id, a)
	}
}

// A testBackup is a backup file and the values in its header.
type testBackup struct {
	file, hash string
	revision   uint64
}

// backup downloads a backup and verifies its header line and HTTP headers.
func (n *node) backup(tb testing.TB, query string) (b testBackup) {
	tb.Helper()
	resp := n.request(tb, "GET", "/api/v1/backup"+query, "")
	line, state, _ := bytes.Cut(resp.body, []byte("\n"))
	size, sum := 0, ""
	_, err := fmt.Sscanf(string(line), "confman-backup 1 revision=%d hash=%s size=%d sha256=%s", &b.revision, &b.hash, &size, &sum)
	if err != nil || resp.status != http.StatusOK {
		tb.Fatalf("backup from %s: got %d %.300q (%v), want 200 and a header line", n.id, resp.status, line, err)
	}
	if got := sha256.Sum256(state); size != len(state) || sum != hex.EncodeToString(got[:]) {
		tb.Errorf("header %q does not match the %d bytes with SHA-256 %x that follow", line, len(state), got)
	}
	for name, want := range map[string]string{
		"Content-Type":        "application/octet-stream",
		"Content-Disposition": fmt.Sprintf(`attachment; filename="confman-%d.backup"`, b.revision),
		"Confman-Revision":    fmt.Sprint(b.revision),
		"Cache-Control":       "no-store",
	} {
		if got := resp.header.Get(name); got != want {
			tb.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	b.file = filepath.Join(tb.TempDir(), "confman.backup")
	if err := os.WriteFile(b.file, resp.body, 0o600); err != nil {
		tb.Fatal(err)
	}
	return b
}

// restore replaces the data of a stopped node with a backup.
func (n *node) restore(tb testing.TB, backup string) {
	tb.Helper()
	n.wipe()
	if code, _, stderr := runNode(tb, tb.TempDir(), append(slices.Clone(n.args), "-restore", backup)...); code != 0 {
		tb.Fatal(stderr)
	}
}

// startCopy starts a single server from a backup of n.
func (n *node) startCopy(tb testing.TB) *node {
	tb.Helper()
	c := newCluster(tb, 1)
	restored := c.nodes[0]
	restored.restore(tb, n.backup(tb, "").file)
	restored.forgetOldCluster(tb)
	c.start()
	return restored
}

// forgetOldCluster keeps a restored node from looking for the original cluster for several seconds.
func (n *node) forgetOldCluster(tb testing.TB) {
	tb.Helper()
	var identity dirIdentity
	if err := identity.open(n.data, n.id, true); err != nil {
		tb.Fatal(err)
	}
	if err := identity.setNoOldCluster(true); err != nil {
		tb.Fatal(err)
	}
}

// entriesByKey returns the node's local copy of a namespace.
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

// metricsOf scrapes a node. It returns the values by series (name and labels) and the types by
// metric name.
func metricsOf(t testing.TB, n *node) (values, types map[string]string) {
	t.Helper()
	resp, err := do("GET", n.url+"/metrics", readerKey, "")
	if err != nil || resp.status != http.StatusOK {
		t.Fatalf("/metrics: %v, %v", resp, err)
	}
	values, types = map[string]string{}, map[string]string{}
	for line := range strings.Lines(string(resp.body)) {
		if f := strings.Fields(line); f[0] == "#" && f[1] == "TYPE" {
			types[f[2]] = f[3]
		} else if f[0] != "#" {
			i := strings.LastIndexByte(line, ' ')
			values[line[:i]] = strings.TrimSpace(line[i:])
		}
	}
	return values, types
}

// clusterURL is the audience of the tokens in these tests.
const clusterURL = "https://confman.example.com"

// A fakeIssuer signs JWTs and serves OIDC discovery and a JWKS, as a CI system does.
type fakeIssuer struct {
	tb       testing.TB
	url      string
	requests atomic.Int32
	down     atomic.Bool
	mu       sync.Mutex // guards the fields below
	key      *ecdsa.PrivateKey
	keyID    string
}

func newFakeIssuer(tb testing.TB) *fakeIssuer {
	s := &fakeIssuer{tb: tb}
	s.rotate("first")
	srv := httptest.NewUnstartedServer(nil)
	srv.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.requests.Add(1)
		if s.down.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		if r.URL.Path == "/keys" {
			w.Write(s.jwks())
			return
		}
		json.NewEncoder(w).Encode(map[string]string{"issuer": srv.URL, "jwks_uri": srv.URL + "/keys"})
	})
	srv.Start()
	tb.Cleanup(srv.Close)
	s.url = srv.URL
	return s
}

// rotate replaces the signing key and removes the old one from the JWKS.
func (s *fakeIssuer) rotate(keyID string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		s.tb.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.key, s.keyID = key, keyID
}

func (s *fakeIssuer) jwks() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	text, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: s.key.Public(), KeyID: s.keyID, Algorithm: "ES256", Use: "sig"}}})
	if err != nil {
		s.tb.Error(err)
	}
	return text
}

// sign returns a JWT that is valid for five minutes. overrides alternates claim names and values; a
// nil value removes the claim.
func (s *fakeIssuer) sign(claimsJSON string, overrides ...any) string {
	s.tb.Helper()
	claims := map[string]any{}
	if err := json.Unmarshal([]byte(claimsJSON), &claims); err != nil {
		s.tb.Fatal(err)
	}
	now := time.Now().Unix()
	maps.Copy(claims, map[string]any{"iss": s.url, "aud": clusterURL, "iat": now, "nbf": now, "exp": now + 300})
	for i := 0; i < len(overrides); i += 2 {
		claims[overrides[i].(string)] = overrides[i+1]
		if overrides[i+1] == nil {
			delete(claims, overrides[i].(string))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return signToken(s.tb, jose.ES256, s.key, s.keyID, claims)
}
