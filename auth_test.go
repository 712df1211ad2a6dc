package main

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

// configDigest is a key as a configuration file may hold it.
func configDigest(key string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(key))) }

// accessMatrix restates who may use each route of the program. A cell is what one of the callers, in their order, is answered: 1 is 401, 3 is 403 and + is
// status. In a target NS is a namespace, and WHO names the caller and the node that is asked, so that writes do not meet. The requests run in this order.
var accessMatrix = []struct {
	method, pattern string
	cells           string
	target, body    string
	status          int
}{
	{"PUT", "/api/v1/config/{ns}?raw", "1111 3+ 33 +3 +3", "/api/v1/config/NS?raw", "k=v", 200},
	{"PUT", "/api/v1/config/{ns}/{key...}", "1111 3+ 33 +3 +3", "/api/v1/config/NS/db/WHO", `{"value":"v"}`, 201},
	{"PATCH", "/api/v1/config/{ns}", "1111 3+ 33 +3 +3", "/api/v1/config/NS", `{"k":"v"}`, 200},
	{"PATCH", "/api/v1/config/{ns}?from", "1111 3+ 33 +3 +3", "/api/v1/config/NS?from=NS", "", 200},
	{"PATCH", "/api/v1/config/{ns}?raw", "1111 3+ 33 +3 +3", "/api/v1/config/NS?raw", "k=v", 200},
	{"PATCH", "/api/v1/config/{ns}?rename", "1111 3+ 33 +3 +3", "/api/v1/config/NS?rename=none&to=other", "", 404},
	{"PUT", "/api/v1/config/{ns}?from", "1111 3+ 33 +3 +3", "/api/v1/config/NS?from=NS", "", 200},
	{"PUT", "/api/v1/config/{ns}?undo", "1111 3+ 33 +3 +3", "/api/v1/config/NS?undo=1", "", 404},
	{"PUT", "/api/v1/namespaces/{ns}", "1111 3+ 33 +3 +3", "/api/v1/namespaces/NS-WHO", `{}`, 201},
	{"GET", "/api/v1/config/{ns}/{key...}", "1111 ++ +3 +3 ++", "/api/v1/config/NS/k", "", 200},
	{"GET", "/api/v1/config/{ns}", "1111 ++ +3 +3 ++", "/api/v1/config/NS", "", 200},
	{"GET", "/api/v1/config/{ns}?raw", "1111 ++ +3 +3 ++", "/api/v1/config/NS?raw", "", 200},
	{"GET", "/api/v1/config/{ns}?map", "1111 ++ +3 +3 ++", "/api/v1/config/NS?map", "", 200},
	{"GET", "/api/v1/config/{ns}?diff", "1111 ++ +3 +3 ++", "/api/v1/config/NS?diff=NS", "", 200},
	{"GET", "/api/v1/search", "1111 ++ ++ ++ ++", "/api/v1/search?find=access", "", 200},
	{"GET", "/api/v1/namespaces", "1111 ++ ++ ++ ++", "/api/v1/namespaces", "", 200},
	{"GET", "/api/v1/namespaces/{ns}", "1111 ++ +3 +3 ++", "/api/v1/namespaces/NS", "", 200},
	{"GET", "/api/v1/namespaces/{ns}/keys", "1111 ++ +3 +3 ++", "/api/v1/namespaces/NS/keys", "", 200},
	{"GET", "/api/v1/namespaces/{ns}/programs", "1111 ++ +3 +3 ++", "/api/v1/namespaces/NS/programs", "", 200},
	{"GET", "/api/v1/audit/{ns}", "1111 ++ +3 +3 ++", "/api/v1/audit/NS", "", 200},
	{"GET", "/api/v1/audit", "1111 ++ ++ ++ ++", "/api/v1/audit", "", 200},
	{"GET", "/api/v1/reverts", "1111 ++ ++ ++ ++", "/api/v1/reverts", "", 200},
	{"DELETE", "/api/v1/reverts/{revision}", "1111 3+ 33 ++ ++", "/api/v1/reverts/1", "", 404},
	{"GET", "/api/v1/whoami", "1111 ++ ++ ++ ++", "/api/v1/whoami", "", 200},
	{"GET", "/api/v1/login", "++++ ++ ++ ++ ++", "/api/v1/login", "", 200},
	{"POST", "/api/v1/login", "3333 33 33 33 33", "/api/v1/login", `{"code":"login_x","verifier":"x"}`, 403},
	{"GET", "/login", "++++ ++ ++ ++ ++", "/login?challenge=" + pkceChallenge("x"), "", 404},
	{"GET", "/login/callback", "3333 33 33 33 33", "/login/callback?state=x", "", 403},
	{"GET", "/api/v1/keys", "1111 3+ 33 33 33", "/api/v1/keys", "", 200},
	{"PUT", "/api/v1/keys/{name}", "1111 3+ 33 33 33", "/api/v1/keys/access-WHO", `{"role":"reader"}`, 201},
	{"DELETE", "/api/v1/keys/{name}", "1111 3+ 33 33 33", "/api/v1/keys/access-WHO", "", 204},
	{"GET", "/api/v1/verify", "1111 3+ 33 33 33", "/api/v1/verify", "", 200},
	{"GET", "/api/v1/cluster", "1111 ++ ++ ++ ++", "/api/v1/cluster", "", 200},
	{"PUT", "/api/v1/cluster/nodes/{id}", "1111 3+ 33 33 33", "/api/v1/cluster/nodes/none", "{}", 400},
	{"DELETE", "/api/v1/cluster/nodes/{id}", "1111 3+ 33 33 33", "/api/v1/cluster/nodes/none", "", 404},
	{"POST", "/api/v1/cluster/leader", "1111 3+ 33 33 33", "/api/v1/cluster/leader", `{"node":"none"}`, 404},
	{"GET", "/api/v1/backup", "1111 ++ 33 33 ++", "/api/v1/backup", "", 200},
	{"GET", "/metrics", "1111 ++ ++ ++ ++", "/metrics", "", 200},
	{"GET", "/health", "++++ ++ ++ ++ ++", "/health", "", 200},
	{"GET", "/health/ready", "++++ ++ ++ ++ ++", "/health/ready", "", 200},
	{"GET", "/openapi.json", "++++ ++ ++ ++ ++", "/openapi.json", "", 200},
	{"GET", "/{$}", "++++ ++ ++ ++ ++", "/", "", 200},
	{"GET", "/console/{file}", "++++ ++ ++ ++ ++", "/console/console.js", "", 200},
	{"GET", "/swagger", "++++ ++ ++ ++ ++", "/swagger", "", 200},
	{"GET", "/swagger/{file}", "++++ ++ ++ ++ ++", "/swagger/page.js", "", 200},
	{"DELETE", "/api/v1/config/{ns}/{key...}", "1111 3+ 33 +3 +3", "/api/v1/config/NS/db/WHO", "", 204},
	{"DELETE", "/api/v1/namespaces/{ns}", "1111 3+ 33 +3 +3", "/api/v1/namespaces/NS-WHO", "", 204},
}

// putAPIKey makes a key, or gives it other rights, through the API, and waits until all nodes know it. body is a JSON object.
func (c *cluster) putAPIKey(name, body string) (key string) {
	c.tb.Helper()
	a := mustDo(c.tb, "PUT", c.nodes[0].url+"/api/v1/keys/"+name, adminKey, body)
	var made struct{ Key string }
	if err := json.Unmarshal(a.body, &made); err != nil || a.status/100 != 2 {
		c.tb.Fatalf("key %s: %v (%v)", name, a, err)
	}
	c.waitWriteApplied(a)
	if made.Key != "" {
		c.waitKeyKnown(made.Key, true)
	}
	return made.Key
}

// waitKeyKnown waits until all nodes know a key, or no longer do: they look at the keys a moment after they have applied a write.
func (c *cluster) waitKeyKnown(key string, is bool) {
	c.tb.Helper()
	for _, n := range c.nodes {
		eventually(c.tb, waitTimeout, func() error {
			if a := mustDo(c.tb, "GET", n.url+"/api/v1/whoami", key, ""); strings.Contains(string(a.body), "unknown API key") == is {
				return fmt.Errorf("%s: %v", n.id, a)
			}
			return nil
		})
	}
}

// deleteAPIKey removes a key through the API.
func (c *cluster) deleteAPIKey(name string) {
	c.tb.Helper()
	a := mustDo(c.tb, "DELETE", c.nodes[0].url+"/api/v1/keys/"+name, adminKey, "")
	if a.status != http.StatusNoContent {
		c.tb.Fatalf("key %s: %v", name, a)
	}
	c.waitWriteApplied(a)
}

// waitWriteApplied waits until all nodes have applied a write.
func (c *cluster) waitWriteApplied(a *httpResponse) {
	for _, n := range c.nodes {
		mustDo(c.tb, "GET", n.url+"/api/v1/namespaces?limit=1", adminKey, "", "Confman-Min-Revision", a.header.Get("Confman-Revision"))
	}
}

// TestAccessMatrix walks every route with every kind of caller, on the leader and on a follower. A route that is not in the table fails the test, so nobody adds one
// without saying here who may use it. A refusal does not tell whether the thing that it is about exists.
func TestAccessMatrix(t *testing.T) {
	t.Parallel()
	var said, are []string
	for _, m := range accessMatrix {
		said = append(said, m.method+" "+m.pattern)
	}
	for _, rt := range nativeRoutes() {
		are = append(are, operationName(&rt))
		if strings.Contains(rt.pattern, "{ns}") != (rt.scope == oneNamespace) {
			t.Errorf("%s %s has scope %d", rt.method, rt.pattern, rt.scope)
		}
	}
	for _, operations := range nativeEndpoints() {
		for _, rt := range operations {
			if rt.role != operations[0].role {
				t.Errorf("%s needs another role than %s, and nobody looks at parameters before the caller is known", operationName(rt), operationName(operations[0]))
			}
		}
	}
	slices.Sort(said)
	slices.Sort(are)
	if d := cmp.Diff(said, are); d != "" {
		t.Fatalf("routes (-table +program):\n%s", d)
	}

	c := sharedCluster(t)
	const in, out = "access-in", "access-out"
	mine := `,"namespaces":["access-in","access-in-*"]}`
	expired := c.putAPIKey("access-expired", `{"role":"admin","notAfter":"2020-01-01T00:00:00Z"}`)
	revoked := c.putAPIKey("access-revoked", `{"role":"admin"}`)
	limitedReader, limitedAdmin := c.putAPIKey("access-reader", `{"role":"reader"`+mine), c.putAPIKey("access-admin", `{"role":"admin"`+mine)
	twoRights := c.putAPIKey("access-two", `{"role":"admin","reads":["*"]`+mine)
	callers := []struct{ name, key, ns string }{
		{"nobody", "", in}, {"wrong", wrongKey, in}, {"expired", expired, in}, {"revoked", revoked, in},
		{"reader", readerKey, in}, {"admin", adminKey, in},
		{"limited-reader", limitedReader, in}, {"limited-reader-outside", limitedReader, out},
		{"limited-admin", limitedAdmin, in}, {"limited-admin-outside", limitedAdmin, out},
		{"two-rights", twoRights, in}, {"two-rights-outside", twoRights, out}, // it may write one namespace and read all
	}
	leader, followers := c.roles()
	follower := followers[0]
	for _, n := range []*node{leader, follower} {
		if a := mustDo(t, "PUT", n.url+keyPath(out, "k"), revoked, `{"value":"v"}`); a.status/100 != 2 {
			t.Errorf("before it is revoked a key is answered %v at %s", a, n.id)
		}
	}
	c.deleteAPIKey("access-revoked")
	c.waitKeyKnown(revoked, false)

	// What is copied or compared wants a right of its own.
	for _, m := range []struct {
		method, path string
		status       int
	}{
		{"PUT", "/api/v1/config/access-in/of-other?from=access-out", 400}, {"PUT", "/api/v1/config/access-in?from=access-out", 200}, {"PUT", "/api/v1/config/access-out?from=access-in", 403},
		{"GET", "/api/v1/config/access-in?diff=access-out", 200},
	} {
		if a := mustDo(t, m.method, leader.url+m.path, twoRights, ""); a.status != m.status {
			t.Errorf("%s %s by a key that may write access-in and read all: %v, want %d", m.method, m.path, a, m.status)
		}
	}

	refusal := func(method, url, key, body string) string {
		var doc map[string]any
		if a := mustDo(t, method, url, key, body); json.Unmarshal(a.body, &doc) != nil || a.slug() == "" {
			t.Errorf("%s %s is refused without a problem: %v", method, url, a)
		}
		delete(doc, "instance")
		delete(doc, "correlationId")
		return fmt.Sprint(doc)
	}
	for _, m := range accessMatrix {
		cells := strings.ReplaceAll(m.cells, " ", "")
		for _, n := range []*node{follower, leader} {
			for i, who := range callers {
				want, ok := map[byte]int{'1': http.StatusUnauthorized, '3': http.StatusForbidden, '+': m.status}[cells[i]]
				if !ok {
					t.Fatalf("%s %s has a cell %q", m.method, m.pattern, cells[i])
				}
				target := strings.NewReplacer("NS", who.ns, "WHO", who.name+"-"+n.id).Replace(m.target)
				for _, method := range strings.Fields(strings.Replace(m.method, "GET", "GET HEAD", 1)) {
					a := mustDo(t, method, n.url+target, who.key, m.body)
					if a.status != want || (a.header.Get("WWW-Authenticate") != "") != (want == http.StatusUnauthorized) {
						t.Errorf("%s %s on %s by %s: %v, want %d", method, target, n.id, who.name, a, want)
					}
				}
				if cells[i] != '+' && strings.Contains(m.target, "NS") {
					there := refusal(m.method, n.url+strings.NewReplacer("NS", who.ns, "WHO", "admin-"+n.id).Replace(m.target), who.key, m.body)
					if missing := refusal(m.method, n.url+strings.NewReplacer("NS", who.ns+"-none", "WHO", "none").Replace(m.target), who.key, m.body); there != missing {
						t.Errorf("%s %s on %s by %s tells what exists: %s, and %s where nothing is", m.method, target, n.id, who.name, there, missing)
					}
				}
			}
		}
	}
	for _, name := range []string{"access-expired", "access-reader", "access-admin", "access-two"} {
		c.deleteAPIKey(name)
	}
}

// operationName is what access calls a route.
func operationName(rt *route) string {
	if rt.selector == "" {
		return rt.method + " " + rt.pattern
	}
	return rt.method + " " + rt.pattern + "?" + rt.selector
}

// TestNamespaceScopedKeys: a key that is limited to some namespaces sees no trace of others: not in the list of namespaces, page by page, not by how a request is
// refused, and not by a way around, such as copying from there.
func TestNamespaceScopedKeys(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.nodes[0]
	for _, ns := range strings.Fields("lk-a lk-m lk-m- lk-m-2 lk-m-3 lk-m-31 lk-m.x lk-ms lk-n lk-z lk-z9 lk-zz lk-zzz") {
		n.put(t, ns, "k", "v")
	}
	key := c.putAPIKey("lk", `{"role":"admin","namespaces":["lk-m-*","lk-zz","lk-never"]}`)
	want := []string{"lk-m-", "lk-m-2", "lk-m-3", "lk-m-31", "lk-zz"}
	for _, size := range []int{1, 2, 3, 5, 1000} {
		for _, prefix := range []string{"", "lk-m-", "lk-m", "lk-z"} {
			var mine, got []string
			for _, ns := range want {
				if strings.HasPrefix(ns, prefix) {
					mine = append(mine, ns)
				}
			}
			for path := fmt.Sprintf("/api/v1/namespaces?limit=%d&prefix=%s", size, prefix); path != ""; {
				var page struct {
					Items      []struct{ Path string }
					Pagination struct{ NextCursor *string }
				}
				a := mustDo(t, "GET", n.url+path, key, "")
				if err := json.Unmarshal(a.body, &page); err != nil || a.status != http.StatusOK {
					t.Fatalf("GET %s: %v", path, a)
				}
				for _, it := range page.Items {
					got = append(got, it.Path)
				}
				path, _, _ = strings.Cut(path, "&cursor=")
				if page.Pagination.NextCursor == nil {
					break
				}
				if len(page.Items) != size || len(got) == len(mine) {
					t.Errorf("GET %s has %d items and says that there are more", path, len(page.Items))
				}
				if at, err := parseCursor(*page.Pagination.NextCursor); err != nil || !slices.Contains(want, at.name) {
					t.Errorf("GET %s: the cursor is %+v (%v)", path, at, err)
				}
				path += "&cursor=" + *page.Pagination.NextCursor
			}
			if d := cmp.Diff(mine, got); d != "" {
				t.Errorf("namespaces with limit %d and prefix %q (-want +got):\n%s", size, prefix, d)
			}
		}
	}
	var found struct {
		Items    []entry
		Searched int
	}
	a := mustDo(t, "GET", n.url+"/api/v1/search?find=lk-+v", key, "")
	if err := json.Unmarshal(a.body, &found); err != nil || len(found.Items) != len(want) || found.Searched != len(want) {
		t.Errorf("a search in %v: %v", want, a)
	}
	// Nothing is looked at before the namespace is, whatever else is wrong or held.
	for _, path := range strings.Fields(`GET:config/% GET:config/%/k GET:config/%/k?wait=1m GET:config/%/k?bogus GET:config/%@1 GET:namespaces/% GET:namespaces/%/keys?cursor=x
		GET:audit/% GET:audit/%?since=999 PUT:config/%/k GET:config/lk-zz?diff=% PUT:config/lk-zz?from=% PUT:config/lk-zz?from=%@1`) {
		method, path, _ := strings.Cut(path, ":")
		for _, header := range []string{"Accept: text/event-stream", "If-None-Match: \"1\"", "If-None-Match: 1", "Confman-Min-Revision: 999999999"} {
			if strings.Contains(path, "lk-zz") && header != "Accept: text/event-stream" {
				continue // these headers are about a namespace that the key covers
			}
			name, value, _ := strings.Cut(header, ": ")
			for _, ns := range []string{"lk-a", "lk-m", "lk-none"} {
				at := "/api/v1/" + strings.Replace(path, "%", ns, 1)
				if a := mustDo(t, method, n.url+at, key, "", name, value); a.status != http.StatusForbidden || a.slug() != "forbidden" || a.header.Get("ETag") != "" {
					t.Errorf("%s %s with %s: %v, want 403", method, at, header, a)
				}
			}
		}
	}
	if a := mustDo(t, "GET", n.url+"/api/v1/config/lk-never", key, ""); a.status != http.StatusNotFound {
		t.Errorf("a namespace of its own that is not there: %v", a)
	}
	c.deleteAPIKey("lk")
}

// TestNamespacePatterns: a key covers the names that it lists and those that begin as it says.
func TestNamespacePatterns(t *testing.T) {
	t.Parallel()
	if old, new := (apiKey{Name: "ana"}), (apiKey{Name: "ana@acme.com"}); !old.fitsFormat1() || new.fitsFormat1() {
		t.Error("older programs get a key that they cannot remove, or none at all")
	}
	for _, m := range []struct {
		namespaces []string
		yes, no    string
	}{
		{nil, "a prod Z.9", ""},
		{[]string{"prod"}, "prod", "prod2 pro Prod prod-eu xprod"},
		{[]string{"team-*"}, "team- team-a team-a.b", "team Team-a ateam-a"},
		{[]string{"prod", "team-*"}, "prod team-x", "product team"},
		{[]string{"*"}, "a prod", ""},
		{[]string{"*-prod"}, "a-prod -prod a-b-prod", "prod a-prod2 aprod"},
		{[]string{"team-*-prod"}, "team-a-prod team--prod", "team-prod team-a-prod-b xteam-a-prod"},
		{[]string{}, "", "a prod"}, // no file can say so
	} {
		for want, names := range map[bool]string{true: m.yes, false: m.no} {
			for _, ns := range strings.Fields(names) {
				if patterns(m.namespaces).match(ns) != want {
					t.Errorf("%q covers %s: %t", m.namespaces, ns, !want)
				}
			}
		}
	}
}

// TestKeyConfigValidation: what is no key, no digest, no role, no namespace and no time is a mistake that names the member. A key and its digest are one key.
func TestKeyConfigValidation(t *testing.T) {
	t.Parallel()
	digest := configDigest("cm_test_mistaken")
	for _, m := range []struct{ members, want string }{
		{`"Key": "cm_test_mistaken"`, ""},
		{`"Key": "` + digest + `"`, ""},
		{`"Key": "` + strings.ToUpper(digest) + `"`, ""},
		{`"Key": "k", "Namespaces": ["a", "A.b_c-d", "team-*", "*", "*-prod", "a*b"], "Reads": ["*"], "NotAfter": "2027-01-31T12:00:00.5+02:00"`, ""},
		{`"Key": ""`, "Key: missing"},
		{`"Principal": "a"`, "Key: missing"},
		{`"Key": " k"`, "Key: missing, or not printable"},
		{`"Key": "k\n"`, "Key: missing, or not printable"},
		{`"Key": "k", "Principal": "a\nb"`, "Principal: holds a control character"},
		{`"Key": "k", "Role": "root"`, `Role: "root" must be`},
		{`"Key": "k", "Role": ""`, `Role: "" must be`},
		{`"Key": "` + digest[:len(digest)-1] + `"`, "Key: "},
		{`"Key": "` + digest + `00"`, "Key: "},
		{`"Key": "sha256:"`, "Key: "},
		{`"Key": "` + configDigest("") + `"`, "Key: sha256: is followed by the digest of nothing"},
		{`"Key": "SHA256:cm_test"`, "Key: "},
		{`"Key": "` + strings.Replace(digest, ":", ": ", 1) + `"`, "Key: "},
		{`"Key": "sha256:` + strings.Repeat("g", 64) + `"`, "Key: "},
		{`"Key": "confman_prod_abc123"`, "Key: duplicate of Auth.ApiKeys[0]"},
		{`"Key": "` + strings.ToUpper(configDigest("confman_prod_abc123")) + `"`, "Key: duplicate of Auth.ApiKeys[0]"},
		{`"Key": "k", "Namespaces": []`, "Namespaces: empty"},
		{`"Key": "k", "Namespaces": null`, "Namespaces: null"},
		{`"Key": "k", "Namespaces": "prod"`, "Namespaces: wrong kind"},
		{`"Key": "k", "Namespaces": [null]`, "Namespaces[0]: null"},
		{`"Key": "k", "Namespaces": ["a", ""]`, "Namespaces[1]: "},
		{`"Key": "k", "Namespaces": ["a", "b*c*d"]`, "Namespaces[1]: "},
		{`"Key": "k", "Namespaces": ["a*/b"]`, "Namespaces[0]: "},
		{`"Key": "k", "Reads": []`, "Reads: empty"},
		{`"Key": "k", "Reads": ["*", "a b"]`, "Reads[1]: "},
		{`"Key": "k", "Namespaces": ["a**"]`, "Namespaces[0]: "},
		{`"Key": "k", "Namespaces": ["-*"]`, "Namespaces[0]: "},
		{`"Key": "k", "Namespaces": ["a/b"]`, "Namespaces[0]: "},
		{`"Key": "k", "Namespaces": ["` + strings.Repeat("a", 129) + `"]`, "Namespaces[0]: "},
		{`"Key": "k", "NotAfter": ""`, "NotAfter: "},
		{`"Key": "k", "NotAfter": null`, "NotAfter: null"},
		{`"Key": "k", "NotAfter": "2027-01-31"`, "NotAfter: "},
		{`"Key": "k", "NotAfter": "2027-01-31T12:00:00"`, "NotAfter: "},
		{`"Key": "k", "NotAfter": 1800000000`, "NotAfter: wrong kind"},
	} {
		members := m.members + `, "Name": "b"`
		if !strings.Contains(members, `"Role"`) {
			members += `, "Role": "reader"`
		}
		_, err := loadSampleConfig(t, `"Role": "admin"}`, `"Role": "admin"}, {`+members+`}`)
		if m.want != "" {
			wantConfigError(t, err, "Auth.ApiKeys[1]."+m.want)
		} else if err != nil {
			t.Errorf("%s: %v", m.members, err)
		}
		if err != nil && strings.Contains(err.Error(), digest[20:]) {
			t.Errorf("%s: the error shows a digest: %v", m.members, err)
		}
	}
}

// A openWatches is a stream and a wait that one key holds on one node.
type openWatches struct {
	tb     testing.TB
	n      *node
	events chan error         // nil for an event; at last why there are no more
	poll   chan *httpResponse // of the wait
}

// startWatches opens a stream of a namespace, and a wait for its key awaited, which is not there.
func startWatches(tb testing.TB, n *node, ns, key string) *openWatches {
	tb.Helper()
	s, a, err := openStream(n, ns, "", "X-API-Key", key)
	if err != nil || a != nil {
		tb.Fatalf("a stream of %s on %s: %v, %v", ns, n.id, a, err)
	}
	tb.Cleanup(s.close)
	h := &openWatches{tb, n, make(chan error, 100), make(chan *httpResponse, 1)}
	go func() {
		for err := error(nil); err == nil; {
			_, err = s.next()
			h.events <- err
		}
	}()
	wait := newRawConn(tb, n)
	wait.send("GET", keyPath(ns, "awaited")+"?wait=5m", "", "X-API-Key", key)
	wait.conn.SetDeadline(time.Time{}) // expect has one
	go func() {
		a, err := wait.response()
		if err != nil {
			a = &httpResponse{body: []byte(err.Error())}
		}
		h.poll <- a
	}()
	return h
}

// expect waits for the answer to the wait, and for the end of the stream if that is to come, or else for an event.
func (h *openWatches) expect(status int) {
	h.tb.Helper()
	over := time.After(waitTimeout)
	for end := false; !end; {
		select {
		case err := <-h.events:
			if end = err != nil || status == http.StatusOK; err != nil && (err != io.EOF || status == http.StatusOK) {
				h.tb.Errorf("the stream on %s ends with %v", h.n.id, err)
			}
		case <-over:
			h.tb.Fatalf("nothing happens to the stream on %s", h.n.id)
		}
	}
	select {
	case a := <-h.poll:
		if a.status != status || (a.header.Get("WWW-Authenticate") != "") != (status == http.StatusUnauthorized) {
			h.tb.Errorf("the wait on %s is answered %v, want %d", h.n.id, a, status)
		}
	case <-over:
		h.tb.Fatalf("nothing happens to the wait on %s", h.n.id)
	}
}

// TestNoSecretsLeak sends keys and values in every place where they might be taken for something to report, through restarts, the loss of a majority and
// everything that a debugging log says. Then it looks for them in answers, logs, the list of processes, and for files that others can read.
func TestNoSecretsLeak(t *testing.T) {
	t.Parallel()
	const value = "s3cr3t-value-of-a-key"
	secrets := []string{adminKey, readerKey, value, clusterSecret}
	c := newCluster(t, 2)
	for _, n := range c.nodes {
		n.env = []string{"CONFMAN_DEBUG=1"}
	}
	c.nodes[1].args = append(c.nodes[1].args, "-log", "json")
	c.start()
	const path = "/api/v1/config/secrets/k"
	near := adminKey + "-nearly" // a log that quotes what was sent holds the key, too
	send := []struct{ method, target, key, body, header string }{
		{"PUT", path, adminKey, `{"value":"` + value + `"}`, ""},
		{"PUT", path, adminKey, `{"value":"` + value + `","type":"number"}`, ""},
		{"PUT", path, adminKey, `{"value":"` + value + `","type":"json"}`, ""},
		{"PUT", path, adminKey, `{"value":"` + value + `"`, ""},
		{"PUT", path, adminKey, `{"value":"` + value + `"} ` + value, ""},
		{"PUT", path, adminKey, `{"value":` + value + `}`, ""},
		{"PUT", path, adminKey, `{"value":"` + value + `","other":"` + value + `"}`, ""},
		{"PUT", path, adminKey, `{"value":"` + value + `\ud800"}`, ""},
		{"PUT", path, adminKey, `{"value":"\ud800` + value + `"}`, ""},
		{"GET", "/api/v1/audit/secrets?" + adminKey, adminKey, "", ""},
		{"GET", "/api/v1/audit/secrets?limit=" + adminKey, adminKey, "", ""},
		{"GET", path + "?wait=" + adminKey, adminKey, "", ""},
		{"PUT", path + "?raw&type=bool", adminKey, value, ""},
		{"PUT", path + "?raw", adminKey, value + "\xff", ""},
		{"PUT", path, adminKey, `{"value":"` + value + `"}`, "If-None-Match: *"},
		{"PATCH", "/api/v1/config/secrets", adminKey, `{"a":"` + value + `","b//c":"` + value + `"}`, ""},
		{"PATCH", "/api/v1/config/secrets", adminKey, `{"a":["` + value + `"],"b":}`, ""},
		{"PUT", path, readerKey, `{"value":"` + value + `"}`, ""},
		{"PUT", path, near, `{"value":"` + value + `"}`, ""},
		{"GET", path, "", "", "Authorization: Bearer " + adminKey + "x"},
		{"GET", path, "", "", "Authorization: Basic " + adminKey},
		{"GET", path, "", "", "Authorization: " + adminKey},
		{"GET", path + "?api_key=" + adminKey, readerKey, "", ""},
		{"GET", path + "?raw=" + readerKey, readerKey, "", ""},
		{"GET", path + "?raw=%zz" + readerKey, readerKey, "", ""},
		{"GET", "/v1/kv/secrets/k?token=" + adminKey, "", "", ""},
		{"GET", "/v1/kv/secrets/k?index=" + adminKey, adminKey, "", "X-Consul-Token: " + near},
		{"POST", path, adminKey, value, ""},
		{"GET", "/" + adminKey, near, "", ""}, // a key that was pasted into a path
		{"GET", "/api/v1/" + adminKey, adminKey, "", ""},
		{"GET", "/api/v1/config/_" + adminKey, adminKey, "", ""},
		{"GET", "/api/v1/config/app/" + adminKey + "//k", adminKey, "", ""},
		{"GET", "/api/v1/config/app/" + adminKey + "%0A", adminKey, "", ""},
		{"GET", "/api/v1/config/app/x%2F" + adminKey + "%2F..", adminKey, "", ""},
		{"DELETE", path, adminKey, "", "X-Other: " + adminKey},
	}
	// What stands where a name or a tag belongs is shown to who sent it, and to nobody else.
	named := len(send)
	send = append(send, []struct{ method, target, key, body, header string }{
		{"PUT", path, adminKey, `{"value":{"` + value + `":1,"` + value + `":2}}`, ""},
		{"PUT", path, adminKey, `{"` + value + `":"v"}`, ""},
		{"PUT", path, adminKey, `{"value":"v","type":"` + value + ` "}`, ""},
		{"GET", path, adminKey, "", "If-None-Match: " + value},
	}...)
	for _, n := range c.nodes {
		for i, s := range send {
			headers := []string{"X-Correlation-Id", fmt.Sprintf("secrets-%s-%d", n.id, i)}
			if name, v, ok := strings.Cut(s.header, ": "); ok {
				headers = append(headers, name, v)
			}
			a := mustDo(t, s.method, n.url+s.target, s.key, s.body, headers...)
			for _, secret := range secrets {
				if a.status >= 300 && strings.Contains(string(a.body), secret) && !strings.Contains(s.target, secret) && i < named {
					t.Errorf("%s %s: the answer holds %q: %v", s.method, s.target, secret, a)
				}
			}
		}
	}
	for _, n := range c.nodes {
		eventually(t, waitTimeout, func() error { // an answer does not wait for its line
			if last := fmt.Sprintf("secrets-%s-%d", n.id, len(send)-1); !strings.Contains(n.logOutput(), last) {
				return fmt.Errorf("the log of %s has no line of request %s", n.id, last)
			}
			return nil
		})
	}

	// What fails while a majority is missing, and what starts again behind that.
	stays, others := c.roles()
	goes := others[0]
	goes.kill()
	if a, err := do("PUT", stays.url+path+"?raw", adminKey, value+"-lost"); err != nil || a.status < 500 {
		t.Errorf("without a majority: %v, %v", a, err)
	}
	goes.start()
	c.waitReady()
	stays.stop()
	stays.start()
	c.waitReady()
	goes.put(t, "secrets", "k", value+"-again")
	c.converge()

	for _, n := range c.nodes {
		seen := map[string]string{"log": n.logOutput()}
		out, err := os.ReadFile(n.out)
		if err != nil {
			t.Fatal(err)
		}
		seen["output"] = string(out)
		for _, name := range []string{"cmdline", "environ", "comm", "status"} {
			text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", n.cmd.Process.Pid, name))
			if err != nil && !errors.Is(err, fs.ErrPermission) { // what nobody can read tells nobody
				t.Fatal(err)
			}
			seen[name] = string(text)
		}
		for where, text := range seen {
			for line := range strings.Lines(text) {
				if slices.ContainsFunc(secrets, func(s string) bool { return strings.Contains(line, s) }) {
					t.Errorf("the %s of %s holds a secret: %.500s", where, n.id, line)
				}
			}
		}
		if err := checkModes(n.data); err != nil {
			t.Error(err)
		}
	}
}

// configKeys returns keys as if a configuration file had them.
func configKeys(keys ...keyConfig) []apiKey {
	c := new(config)
	c.Auth.ApiKeys = keys
	return c.apiKeys()
}

// TestKeyRingAuthenticate: a caller is known by the whole key, wherever it is sent, and what a node keeps to compare keys with is not the keys.
func TestKeyRingAuthenticate(t *testing.T) {
	t.Parallel()
	const past = "cm_test_past_Tq1sVb7mXz0hLa"
	ended := time.Now().Add(-time.Hour).Format(time.RFC3339)
	keys := configKeys(
		keyConfig{Key: adminKey, Name: "Operators", Principal: "ops@test", Role: "admin"},
		keyConfig{Key: configDigest(readerKey), Name: "Service", Role: "reader"},
		keyConfig{Key: past, Name: "Past", Role: "admin", NotAfter: &ended},
	)
	a := newKeyRing(keys, nil)
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q"} {
		for _, v := range []any{a, a.keys, a.keys[0].caller} {
			if text := fmt.Sprintf(verb, v); strings.Contains(text, adminKey) {
				t.Errorf("%s of %T holds a key", verb, v)
			}
		}
	}
	header := func(pairs ...string) http.Header {
		h := http.Header{}
		for p := range slices.Chunk(pairs, 2) {
			h.Add(p[0], p[1])
		}
		return h
	}
	for _, m := range []struct {
		header http.Header
		who    string
		err    error
	}{
		{header(), "", errUnauthorized},
		{header("X-API-Key", adminKey), "ops@test", nil},
		{header("X-API-Key", readerKey), "Service", nil}, // no principal: the name
		{header("X-API-Key", past), "Past", errUnauthorized},
		{header("X-API-Key", configDigest(readerKey)), "", errUnauthorized},
		{header("X-API-Key", configDigest(readerKey)[7:]), "", errUnauthorized},
		{header("Authorization", "Bearer "+adminKey), "ops@test", nil},
		{header("Authorization", "bearer  "+adminKey), "ops@test", nil},
		{header("Authorization", "Basic "+adminKey), "", errUnauthorized},
		{header("Authorization", adminKey), "", errUnauthorized},
		{header("X-API-Key", wrongKey, "Authorization", "Bearer "+adminKey), "", errUnauthorized},
		{header("X-API-Key", adminKey, "Authorization", "Bearer "+wrongKey), "ops@test", nil},
	} {
		who, err := a.authenticate(&http.Request{Header: m.header})
		if !errors.Is(err, m.err) || err == nil && who.principal != m.who {
			t.Errorf("%v: %q, %v; want %q, %v", m.header, who.principal, err, m.who, m.err)
		}
	}
	// The answer to a wrong key does not tell how wrong it is.
	said := map[string]bool{}
	for _, key := range []string{
		wrongKey, "", "x", adminKey[:len(adminKey)-1], adminKey + "x", adminKey[1:], strings.ToLower(adminKey), adminKey + " " + adminKey, adminKey + "\t" + readerKey,
		strings.Repeat("k", 10_000), "*", "null", `"` + adminKey + `"`,
	} {
		for _, h := range []http.Header{header("X-API-Key", key), header("Authorization", "Bearer "+key)} {
			_, err := a.authenticate(&http.Request{Header: h})
			if !errors.Is(err, errUnauthorized) {
				t.Errorf("key %.60q: %v", key, err)
			}
			said[fmt.Sprint(err)] = true
		}
	}
	if len(said) != 1 {
		t.Errorf("wrong keys are told apart: %v", said)
	}
	// A key that has expired stays so when the clock is set back, because its streams have ended, until the file is read again.
	k := a.keys[2]
	k.cancel()
	k.caller.notAfter = time.Now().Add(time.Hour)
	later := k.caller.notAfter.Format(time.RFC3339)
	keys[2].NotAfter = &later
	for _, m := range []struct {
		a    *keyRing
		want error
	}{{a, errUnauthorized}, {newKeyRing(keys, a), nil}} {
		if _, err := m.a.authenticate(&http.Request{Header: header("X-API-Key", past)}); !errors.Is(err, m.want) {
			t.Errorf("a key that had expired before the clock was set back: %v, want %v", err, m.want)
		}
	}
}

// TestRevocationOnReload: what a key holds ends when SIGHUP finds that the key is gone, or may not have it any more, and when the key expires. What other keys hold goes
// on, and so does what a key holds that was changed and may still have it. TestRevocationTiming shows how soon.
func TestRevocationOnReload(t *testing.T) {
	t.Parallel()
	key := func(name string) string { return "cm_test_" + name + "_Xc7mPa2s" }
	names := []string{"gone", "narrowed", "renamed", "expiring", "staying"}
	c := newCluster(t, 1)
	for _, name := range names {
		c.configure(withAPIKey(key(name), name, "reader"))
	}
	c.start()
	n := c.nodes[0]
	n.put(t, "held", "k", "v")
	held := map[string]*openWatches{}
	for _, name := range names {
		held[name] = startWatches(t, n, "held", key(name))
	}
	notAfter := time.Now().Round(0).Add(time.Second)
	c.configure(withoutAPIKey("gone"), withoutAPIKey("narrowed"), withoutAPIKey("renamed"), withoutAPIKey("expiring"),
		withAPIKey(configDigest(key("narrowed")), "narrowed", "admin", "Namespaces", []string{"hel", "held-*"}),
		withAPIKey(configDigest(key("renamed")), "other name", "reader", "Namespaces", []string{"hel*"}),
		withAPIKey(key("expiring"), "expiring", "reader", "NotAfter", notAfter.Format(time.RFC3339Nano)))
	n.reload()
	held["gone"].expect(http.StatusUnauthorized)
	held["narrowed"].expect(http.StatusForbidden)
	held["expiring"].expect(http.StatusUnauthorized)
	if time.Now().Round(0).Before(notAfter) { // the clock on the wall: the machine may set it
		t.Error("what a key held has ended before the key expires")
	}
	if a, err := do("GET", n.url+keyPath("held", "k"), key("expiring"), ""); err != nil || a.status != http.StatusUnauthorized || !strings.Contains(string(a.body), "expired") {
		t.Errorf("a key that expired is answered %v, %v", a, err)
	}
	n.put(t, "held", "awaited", "v")
	held["renamed"].expect(http.StatusOK)
	held["staying"].expect(http.StatusOK)
	if times := strings.Count(n.logOutput(), `msg="an API key has expired" `); times != 1 {
		t.Errorf("the log says %d times that a key has expired, not once", times)
	}
}

// TestRevocationTiming: a wait and a stream end at the moment when their key is gone, and that of a client that takes nothing soon after. Time is made up here.
func TestRevocationTiming(t *testing.T) {
	t.Parallel()
	mine := keyConfig{Key: adminKey, Name: "Operators", Role: "admin"}
	renamed := keyConfig{Key: adminKey, Name: "Others", Role: "reader"}
	other := keyConfig{Key: readerKey, Name: "Service", Role: "reader"}
	const wait, stream = "/api/v1/config/app/awaited?stale&wait=4m", "/api/v1/audit/app?stale"
	for _, m := range []struct {
		name, target string
		stuck        time.Duration  // when the client stops to read, and an event is there for it
		keys         [2][]keyConfig // after 3 and after 5 seconds
		want         time.Duration
	}{
		{"a wait whose key is gone", wait, 0, [2][]keyConfig{{mine}, {other}}, 5 * time.Second},
		{"a wait of another key", wait, 0, [2][]keyConfig{{mine, other}, {mine}}, 4 * time.Minute},
		{"a stream whose key is gone", stream, 0, [2][]keyConfig{{mine}, {other}}, 5 * time.Second},
		{"a client that is stuck, its key is gone", stream, 2 * time.Second, [2][]keyConfig{{mine}, {other}}, 5*time.Second + revokedStreamGrace},
		{"a client that is stuck, its key was renamed before it is gone", stream, 4 * time.Second, [2][]keyConfig{{renamed}, {other}}, 5*time.Second + revokedStreamGrace},
		{"a client that is stuck, another key is gone", stream, 2 * time.Second, [2][]keyConfig{{mine, other}, {mine}}, 2*time.Second + responseTimeout},
	} {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			w := newTestStore(t, dir)
			w.apply(setCommand("app", "k", "v"))
			s := newReadOnlyServer(w)
			s.auth.setKeys(configKeys(mine, other))
			l, start := startRequest(s, m.target, "Accept", "text/event-stream, application/json;q=0.9"), time.Now()
			if m.stuck > 0 {
				time.AfterFunc(m.stuck, func() {
					l.setReading(false)
					w.apply(setCommand("app", "k", "w"))
				})
			}
			time.Sleep(3 * time.Second)
			s.auth.setKeys(configKeys(m.keys[0]...))
			time.Sleep(2 * time.Second)
			s.auth.setKeys(configKeys(m.keys[1]...))
			<-l.done
			if took := time.Since(start); took < m.want || took > m.want+100*time.Millisecond { // the listener looks that often
				t.Errorf("%s ends after %v, want %v", m.name, took, m.want)
			}
		})
	}
}

// TestAuthRateLimit: an address that has sent too many wrong keys is told to wait, and whoever has a right one is not, from the same address. Whatever
// strangers do, they leave a few lines in the log and none in the trail.
func TestAuthRateLimit(t *testing.T) {
	t.Parallel()
	const most, past = 20, "cm_test_past_Qm4xZs8vUc1eRt"
	c := startCluster(t, 1, withAPIKey(past, "Past", "reader", "NotAfter", "2020-01-01T00:00:00Z"), func(doc map[string]any) {
		doc["Limits"] = map[string]any{"AuthFailuresPerMinute": most}
	})
	n := c.nodes[0]
	n.put(t, "app", "k", "v")
	ask := func(from, key, method, target string) int {
		t.Helper()
		r := &rawRequest{node: n, from: from, method: method, target: target}
		if key != "" {
			r.header = []string{"X-API-Key: " + key}
		}
		a, err := r.send()
		if err != nil {
			t.Fatal(err)
		}
		if wait := a.header.Get("Retry-After"); a.status == http.StatusTooManyRequests && wait != "60" {
			t.Errorf("Retry-After is %q", wait)
		}
		return a.status
	}
	start, got, entry := time.Now(), map[int]int{}, keyPath("app", "k")
	for i := 0; i < 3*most || got[http.StatusTooManyRequests] == 0; i++ {
		got[ask("127.0.0.3", []string{wrongKey, "", past}[i%3], "GET", entry)]++
		if s := ask("127.0.0.3", adminKey, "GET", entry); s != http.StatusOK {
			t.Fatalf("a right key is answered %d after %v", s, got)
		}
	}
	if got[http.StatusUnauthorized] < most || len(got) != 2 {
		t.Errorf("wrong keys are answered %v, want %d times 401 before the first 429", got, most)
	}
	if s := ask("127.0.0.3", readerKey, "DELETE", entry); s != http.StatusForbidden {
		t.Errorf("a reader that writes is answered %d", s)
	}
	if s := ask("127.0.0.4", wrongKey, "GET", entry); s != http.StatusUnauthorized {
		t.Errorf("another address is answered %d", s)
	}
	for range 3 * maxLogLines {
		ask("127.0.0.5", "", "GET", "/nowhere")
		ask("127.0.0.5", "", "BREW", "/health")
		ask("127.0.0.5", "", "GET", "/api/v1/config/app//k")
	}
	minutes := 1 + int(time.Since(start)/rateWindow+1) // that have begun; one on any usual machine, or two
	for _, from := range []string{"127.0.0.3", "127.0.0.5"} {
		if lines := strings.Count(n.logOutput(), "source="+from+" "); lines < maxLogLines || lines > minutes*maxLogLines {
			t.Errorf("%d lines about %s, want at most %d in a minute", lines, from, maxLogLines)
		}
	}
	if trail := n.auditLog(t, ""); len(trail) != 1 {
		t.Errorf("the trail has %d events, want that of one write", len(trail))
	}
}

// TestRateLimiter: what is kept of those who are refused is bounded, whatever number of addresses they have, and the next minute begins anew.
func TestRateLimiter(t *testing.T) {
	t.Parallel()
	var r rateLimiter
	failed := func(addr string) bool { return r.add(addr, authFailures, 1) > 2 }
	for _, m := range []struct {
		addr string
		over bool
	}{
		{"192.0.2.1", false}, {"192.0.2.1", false}, {"192.0.2.1", true}, {"::ffff:192.0.2.1", true}, {"192.0.2.2", false},
		{"2001:db8::1", false}, {"2001:db8::ffff:0:0:1", false}, {"2001:db8::2", true}, {"2001:db8:0:1::2", false},
		{"fe80::1%a", false}, {"fe80::1%b", false}, {"fe80::2", true},
	} {
		if over := failed(m.addr); over != m.over {
			t.Errorf("%s has sent too many keys: %t", m.addr, over)
		}
	}
	for range 2 * maxFailedLogins {
		if r.add("192.0.2.1", failedLogins, 1) > maxFailedLogins {
			t.Fatal("logins that have not failed are too many")
		}
		r.add("192.0.2.1", failedLogins, -1)
	}
	logged := 0
	for i := range 2 * maxAddresses {
		addr := fmt.Sprintf("10.%d.%d.%d", i>>16, i>>8&0xff, i&0xff)
		failed(addr)
		if r.add(addr, logLines, 1) <= maxLogLines {
			logged++
		}
	}
	if len(r.counts) > maxAddresses+1 || logged > maxAddresses+maxLogLines {
		t.Errorf("%d addresses are kept, %d lines logged", len(r.counts), logged)
	}
	if !failed("203.0.113.1") {
		t.Error("an address for which there is no room has tries left that its like have used up")
	}
	r.start = r.start.Add(-rateWindow - time.Second)
	if failed("192.0.2.1") || len(r.counts) != 1 {
		t.Error("the next minute remembers the last one")
	}
}
