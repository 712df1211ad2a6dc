// Checks that the cost of a job grows with what it concerns, and with nothing else. The tests count
// work. BenchmarkScaling measures time.

package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
)

// A scalingJob is a job whose cost depends on a size.
type scalingJob struct {
	name string // ends with what the size counts
	size int    // the usual one
	// prepare builds the state for a size, and returns a function that runs the job and times it.
	prepare func(b *testing.B, size int) (run func() time.Duration)
}

// BenchmarkScaling runs each job at its usual size and at ten times that, and reports both median
// times and their ratio. A flat job has a ratio of 1, and a linear one of at most 10. The times of
// commands include starting the CLI.
func BenchmarkScaling(b *testing.B) {
	for _, job := range []scalingJob{
		{"log-by/events", 20_000, prepareLogBy},
		{"revert/reverts", 300, prepareReverts},
		{"apply-with-rule/values", 200, prepareApply(`https://\S+`)},
		{"apply-without-rule/values", 200, prepareApply("")},
		{"apply-one-file/other-keys", 10_000, prepareApplyOne},
		{"share/other-keys", 10_000, prepareShare},
		{"share-list/ruled-namespaces", 100, prepareRuled("share")},
		{"unshare/ruled-namespaces", 100, prepareRuled("unshare", "*", "ana", "-y")},
		{"secrets/ruled-namespaces", 100, prepareRuled("secrets")},
		{"set/keys", 10_000, prepareSet(asciiKey)},
		{"set/chinese-keys", 10_000, prepareSet(chineseKey)},
		{"add/keys", 300, prepareAdd(asciiKey)},
		{"add/chinese-keys", 300, prepareAdd(chineseKey)},
		{"diff/keys", 1000, prepareDiff("a", "b")},
		{"diff-who/keys", 1000, prepareDiff("a", "b", "-who")},
		{"diff/deleted-keys", 1000, prepareDiff("a", "emptied")},
		{"diff-who/deleted-keys", 1000, prepareDiff("a", "emptied", "-who")},
		{"log-key/events", 20_000, prepareHistory("log", "web", "A")},
		{"undo/events", 20_000, prepareHistory("undo", "web", "2", "-y")},
		{"run/secrets", 50, prepareRun},
		{"authenticate/api-keys", 1000, prepareAuthenticate},
		{"key-change/api-keys", 300, prepareKeyChange},
		{"teams-authenticate/api-keys", 200, prepareTeamAuthenticate(false)},
		{"teams-token/api-keys", 200, prepareTeamAuthenticate(true)},
		{"teams-admin-put/api-keys", 200, prepareTeamRequest("admin", "PUT")},
		{"teams-admin-list/api-keys", 200, prepareTeamRequest("admin", "GET")},
		{"teams-manager-put/api-keys", 200, prepareTeamRequest("manager", "PUT")},
		{"teams-manager-list/api-keys", 200, prepareTeamRequest("manager", "GET")},
	} {
		b.Run(job.name, func(b *testing.B) {
			size, runs := job.size, 5
			if testing.Short() {
				size, runs = size/50, 1
			}
			measure := func(size int) time.Duration {
				run := job.prepare(b, size)
				var times []time.Duration
				for range runs {
					times = append(times, run())
				}
				slices.Sort(times)
				return times[runs/2]
			}
			usual, tenfold := measure(size), measure(10*size)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(size), "size")
			b.ReportMetric(usual.Seconds()*1000, "ms-at-1x")
			b.ReportMetric(tenfold.Seconds()*1000, "ms-at-10x")
			b.ReportMetric(float64(tenfold)/float64(usual), "ratio")
		})
	}
}

// newScalingShell starts a node, and returns it with a shell that has a private key.
func newScalingShell(tb testing.TB) (*node, *shell, *age.X25519Identity) {
	n := startCluster(tb, 1).nodes[0]
	s, id := newShell(tb, adminKey, n), newIdentity(tb)
	s.writeText("age.key", id.String())
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(s.dir, "age.key"))
	return n, s, id
}

// timeCommand runs a command that must succeed and print phrase, and returns how long it took.
func (s *shell) timeCommand(phrase string, args ...string) time.Duration {
	s.tb.Helper()
	start := time.Now()
	code, stdout, stderr := s.run("", args...)
	took := time.Since(start)
	if code != 0 || !strings.Contains(stdout, phrase) {
		s.tb.Fatalf("confman %q: got exit code %d, stdout %.200q, stderr %q; want %q", args, code, stdout, stderr, phrase)
	}
	return took
}

// fillKeys sets count keys to value, which also adds count events.
func (n *node) fillKeys(tb testing.TB, ns string, count int, value string) {
	tb.Helper()
	n.fillNamedKeys(tb, ns, count, value, asciiKey)
}

func asciiKey(i int) string { return fmt.Sprintf("KEY_%06d", i) }

// chineseKey returns words of one length, which start with thousands of characters.
func chineseKey(i int) string { return fmt.Sprintf("名/%c%c", '一'+i%3000, '一'+i/3000) }

func (n *node) fillNamedKeys(tb testing.TB, ns string, count int, value string, key func(int) string) {
	tb.Helper()
	batch := min(5000, 1<<20/(len(value)+20))
	for first := 0; first < count; first += batch {
		var fields []string
		for i := first; i < min(first+batch, count); i++ {
			fields = append(fields, fmt.Sprintf("%q:%q", key(i), value))
		}
		n.patch(tb, ns, "{"+strings.Join(fields, ",")+"}")
	}
}

// storeSecrets fills a namespace with secrets for owner and other recipients. owner comes last.
func (n *node) storeSecrets(tb testing.TB, ns string, count, others int, owner *age.X25519Identity) {
	tb.Helper()
	var keys []string
	for range others {
		keys = append(keys, newIdentity(tb).Recipient().String())
	}
	to, err := recipientSet{}.startingWith(append(keys, owner.Recipient().String()))
	if err != nil {
		tb.Fatal(err)
	}
	secret, err := encryptSecret(to.keys, ns, "", "plaintext")
	if err != nil {
		tb.Fatal(err)
	}
	n.put(tb, ns, recipientsKey, to.initial)
	n.fillKeys(tb, ns, count, secret)
}

// writeAs sets a key with a new API key of the given name.
func (s *shell) writeAs(name string, n *node, ns string) {
	s.tb.Helper()
	_, stdout, _ := s.run("", "key", "add", name, "-role", "admin", "-namespaces", ns)
	key := regexp.MustCompile(`cm_[\w-]+`).FindString(stdout)
	newShell(s.tb, key, n).timeCommand("1 changed", "set", ns, "AUTHOR="+name)
}

func prepareLogBy(b *testing.B, size int) func() time.Duration {
	n, s, _ := newScalingShell(b)
	s.writeAs("ana", n, "web")
	n.fillKeys(b, "web", size, "v")
	return func() time.Duration { return s.timeCommand("AUTHOR", "log", "-by", "ana") }
}

// prepareReverts changes each key twice, so that half of the reverts are redirected. They become
// due while the node is down.
func prepareReverts(b *testing.B, size int) func() time.Duration {
	return func() time.Duration {
		n := startCluster(b, 1).nodes[0]
		defer n.stop()
		start, delay := time.Now(), time.Duration(1+size/200)*time.Second
		for i := range size {
			path := fmt.Sprintf("%s?raw&revert=%ds", keyPath("web", fmt.Sprint(i/2)), delay/time.Second)
			if resp := n.request(b, "PUT", path, fmt.Sprint(i)); resp.status >= 300 {
				b.Fatal(resp)
			}
		}
		n.stop()
		if time.Since(start) > delay && !testing.Short() {
			b.Fatal("the first reverts were due before the last was scheduled; use a faster disk")
		}
		time.Sleep(delay)
		n.start()
		eventually(b, waitTimeout, func() error {
			if _, status, err := n.status(); err != nil || int(status.Revision) < size+size/2 {
				return fmt.Errorf("at revision %d: %v", status.Revision, err)
			}
			return nil
		})
		var times []time.Time
		for _, e := range n.auditLog(b, "web") {
			at, _ := time.Parse(time.RFC3339, e.Timestamp)
			if e.Actor == "confman" {
				times = append(times, at)
			}
		}
		return slices.MaxFunc(times, time.Time.Compare).Sub(slices.MinFunc(times, time.Time.Compare))
	}
}

// prepareApply changes every value of a file. Unless rule is empty, it applies to all of them.
func prepareApply(rule string) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		n, s, _ := newScalingShell(b)
		if rule != "" {
			n.fillKeys(b, "web.rules", size, rule)
			n.put(b, "web.rules", rulesKey, "web")
		}
		round := 0
		return func() time.Duration {
			round++
			var file strings.Builder
			for i := range size {
				fmt.Fprintf(&file, "KEY_%06d=https://example.com/%d\n", i, round)
			}
			s.writeText("web.env", file.String())
			return s.timeCommand(fmt.Sprint(size, " changed"), "apply", "-y", "web.env")
		}
	}
}

func prepareApplyOne(b *testing.B, size int) func() time.Duration {
	n, s, _ := newScalingShell(b)
	n.fillKeys(b, "other", size, "v")
	return func() time.Duration {
		s.writeText("web.env", fmt.Sprintf("COUNT=%d\n", time.Now().UnixMilli()))
		return s.timeCommand("1 changed", "apply", "-y", "web.env")
	}
}

func prepareShare(b *testing.B, size int) func() time.Duration {
	n, s, id := newScalingShell(b)
	n.storeSecrets(b, "web", 5, 1, id)
	n.fillKeys(b, "other", size, "v")
	return func() time.Duration {
		return s.timeCommand("6 changed", "share", "web", "ana", newIdentity(b).Recipient().String(), "-y")
	}
}

// prepareRuled runs a command on namespaces that each have a secret, and a rule with its own key.
func prepareRuled(args ...string) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		n, s, _ := newScalingShell(b)
		var rules []string
		for i := range size {
			rules = append(rules, fmt.Sprintf(`"...rule/ns%d/host%[1]d":"%s"`, i, newIdentity(b).Recipient()))
		}
		n.patch(b, namesNamespace, "{"+strings.Join(rules, ",")+"}")
		for i := range size {
			n.request(b, "PATCH", fmt.Sprintf("/api/v1/config/ns%d?seal", i), `{"K":"v"}`)
		}
		return func() time.Duration {
			n.put(b, namesNamespace, "ana", newIdentity(b).Recipient().String())
			return s.timeCommand("", args...)
		}
	}
}

func prepareSet(key func(int) string) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		n, s, _ := newScalingShell(b)
		n.fillNamedKeys(b, "web", size, "v", key)
		return func() time.Duration {
			return s.timeCommand("1 changed", "set", "web", fmt.Sprint(key(size-1), "=", time.Now().UnixMilli()))
		}
	}
}

// prepareAdd adds as many keys as a namespace has, in one request.
func prepareAdd(key func(int) string) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		n, round := startCluster(b, 1).nodes[0], 0
		return func() time.Duration {
			round++
			n.fillNamedKeys(b, fmt.Sprint("web", round), size, "v", key)
			start := time.Now()
			n.fillNamedKeys(b, fmt.Sprint("web", round), size, "v", func(i int) string { return key(size + i) })
			return time.Since(start)
		}
	}
}

// prepareDiff compares namespaces. Every key differs between a and b, and all but one have been
// deleted from emptied.
func prepareDiff(args ...string) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		n, s, _ := newScalingShell(b)
		for _, ns := range []string{"a", "b", "emptied"} {
			n.fillKeys(b, ns, size, ns)
		}
		n.request(b, "PUT", "/api/v1/config/emptied?raw", "KEY_000000=kept")
		return func() time.Duration {
			start := time.Now()
			stdout := s.wantExit(1, "", "diff "+strings.Join(args, " "))
			took := time.Since(start)
			if got := strings.Count(stdout, args[0]+"@"); slices.Contains(args, "-who") && got != size {
				b.Fatalf("got %d authors, want %d", got, size)
			}
			return took
		}
	}
}

// prepareHistory runs a command on the key A, which changed in revision 2, before all other events.
// Only the first undo has anything to change, but each must find the revision.
func prepareHistory(args ...string) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		n, s, _ := newScalingShell(b)
		n.put(b, "web", "A", "1")
		n.put(b, "web", "A", "2")
		n.fillKeys(b, "web", size, "v")
		return func() time.Duration { return s.timeCommand("", args...) }
	}
}

func prepareRun(b *testing.B, size int) func() time.Duration {
	n, s, id := newScalingShell(b)
	n.storeSecrets(b, "web", size, 49, id)
	return func() time.Duration {
		return s.timeCommand("plaintext", "run", "-once", "web", "--", "printenv", "KEY_000000")
	}
}

func prepareAuthenticate(b *testing.B, size int) func() time.Duration {
	var keys []keyConfig
	for i := range size {
		keys = append(keys, keyConfig{Key: fmt.Sprint("key-", i), Name: fmt.Sprint("user", i), Role: "reader"})
	}
	ring := newTestRing(configKeys(keys...))
	r := newAdminRequest(b.Context(), "/", "X-API-Key", keys[size-1].Key)
	return timeAuthentication(b, 1000, ring.authenticate, r)
}

func timeAuthentication(b *testing.B, requests int, authenticate func(*http.Request) (caller, error), r *http.Request) func() time.Duration {
	return func() time.Duration {
		start := time.Now()
		for range requests {
			if _, err := authenticate(r); err != nil {
				b.Fatal(err)
			}
		}
		return time.Since(start) / time.Duration(requests)
	}
}

// scalingTeams is the number of managers. Their teams share the API keys evenly.
const scalingTeams = 40

// prepareTeamAuthenticate authenticates a manager by API key or by token. In the latter case, all the API
// keys are grants of the token's issuer.
func prepareTeamAuthenticate(byToken bool) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		issuer := newFakeIssuer(b)
		var keys []apiKey
		for i := range scalingTeams + size {
			name := fmt.Sprintf("team%d-%d", i%scalingTeams, i)
			k := apiKey{Name: name, Digest: hashKey(name)}
			k.keyPolicy = keyPolicy{Role: "app", Principal: name, Namespaces: patterns{fmt.Sprintf("team%d-*", i%scalingTeams)}}
			if i < scalingTeams {
				k.Role = "manager"
			}
			if byToken {
				k.Digest, k.Issuer, k.Claims = "", "ci", requiredClaims{"sub": name}
			}
			keys = append(keys, k)
		}
		a := new(authenticator)
		a.ring.Store(newTestRing(keys))
		a.issuers.Store(issuerSetFor(issuer, b.TempDir()))
		credential, requests := keys[0].Name, 1000
		if byToken {
			credential, requests = issuer.sign(githubClaims, "sub", keys[0].Name), 50
		}
		return timeAuthentication(b, requests, a.authenticate, newAdminRequest(b.Context(), "/", "X-API-Key", credential))
	}
}

// prepareTeamRequest changes the principal of a team's API key, or lists the API keys.
func prepareTeamRequest(role, method string) func(*testing.B, int) func() time.Duration {
	return func(b *testing.B, size int) func() time.Duration {
		n, key := startCluster(b, 1).nodes[0], adminKey
		for i := range scalingTeams {
			if manager := n.addKey(b, fmt.Sprint("lead", i), "manager", fmt.Sprintf("team%d-*", i)); i == 0 && role == "manager" {
				key = manager
			}
		}
		for i := range size {
			n.addKey(b, fmt.Sprintf("team%d-%d", i%scalingTeams, i), "app", fmt.Sprintf("team%d-api", i%scalingTeams))
		}
		return func() time.Duration {
			const requests = 20
			start := time.Now()
			for i := range requests {
				path, body := "/api/v1/keys?limit=10000", ""
				if method == "PUT" {
					path, body = "/api/v1/keys/team0-0", fmt.Sprintf(`{"role":"app","principal":"team0-p%d","namespaces":["team0-api"]}`, i)
				}
				r, _ := http.NewRequest(method, n.url+path, strings.NewReader(body))
				r.Header.Set("X-API-Key", key)
				resp, err := client.Do(r) // do would also time its check against openapi.json
				if err != nil || resp.StatusCode != http.StatusOK {
					b.Fatal(resp, err)
				}
				io.Copy(io.Discard, resp.Body)
				resp.Body.Close()
			}
			return time.Since(start) / requests
		}
	}
}

func prepareKeyChange(b *testing.B, size int) func() time.Duration {
	n := startCluster(b, 1).nodes[0]
	for i := range size {
		n.addKey(b, fmt.Sprint("user", i), "reader")
	}
	return func() time.Duration {
		const changes = 50
		start := time.Now()
		for i := range changes {
			body := fmt.Sprintf(`{"role":"reader","principal":"user0-%d"}`, i)
			if resp := n.request(b, "PUT", "/api/v1/keys/user0", body); resp.status != http.StatusOK {
				b.Fatal(resp)
			}
		}
		return time.Since(start) / changes
	}
}

// TestScalingAllocations checks that a job allocates about as much in a store of ten times the size.
// Each record that it reads costs an allocation. It is not parallel, because the count is global.
func TestScalingAllocations(t *testing.T) {
	measure := func(size int) map[string]float64 {
		ts := newTestStore(t, t.TempDir())
		ts.apply(setCommand("web", "a", "1"), setCommand("web", "a", "2"), setCommand("web", "b", "1"), setCommand("web", "b", "2"),
			&command{Op: "redact", NS: "web", Redact: &redactRequest{"b", 10, 10_000}}, patchRange("web", 0, size, "v"))
		next := ts.st.applied().Revision + 1
		var temporary []*command
		for i := range size {
			temporary = append(temporary, setCommand("temporary", "k", fmt.Sprint(i)))
			temporary[i].RevertsAt = 1
		}
		ts.apply(temporary...)
		rules := &command{Op: opPatch, NS: namesNamespace}
		for i := range size {
			rules.Changes = append(rules.Changes, change{fmt.Sprintf("...rule/ns%06d/hosts", i), new(fmt.Sprint("age1", i)), "string"})
		}
		ts.apply(&command{Op: opShare}, rules)
		setAPIKey := func(name string) *command {
			return &command{Op: opKey, KeyName: name, NewKey: keyConfig{Key: generateAPIKey(), Name: name, Role: "reader"}.apiKey()}
		}
		var apiKeys []*command
		for i := range size {
			apiKeys = append(apiKeys, setAPIKey(fmt.Sprint("user", i)))
		}
		ts.apply(apiKeys...)

		s := newReadOnlyServer(ts)
		inStore := func(f func(*view)) func() {
			return func() { ts.st.view(func(v *view) error { f(v); return nil }) }
		}
		allocs := map[string]float64{}
		for name, job := range map[string]func(){
			"log of a key": func() {
				s.ServeHTTP(httptest.NewRecorder(), newAdminRequest(t.Context(), "/api/v1/audit/web?stale&key=a"))
			},
			"recipients of a namespace": func() {
				s.ServeHTTP(httptest.NewRecorder(), newAdminRequest(t.Context(), "/api/v1/namespaces/ns000001/recipients?stale"))
			},
			"undo": inStore(func(v *view) { v.undoChanges("web", 2, newTestRestoration(v, "web", time.Now())) }),
			"restore a key": inStore(func(v *view) {
				v.copyChanges(nsRevision{"web", latestRevision}, nsRevision{"web", 1}, []string{"a"}, "", true)
			}),
			"set": inStore(func(v *view) { _ = slices.Collect(v.entriesByVariable("web", []string{"K000001"})) }),
			"change an API key": func() {
				ts.apply(setAPIKey("user0"))
				s.auth.loadAppliedKeys()
			},
			"revert": func() {
				ts.apply(&command{Op: "revert", Revert: next})
				next++
			},
		} {
			allocs[name] = testing.AllocsPerRun(3, job) // after a run that fills the caches
		}
		return allocs
	}
	usual, tenfold := measure(50), measure(500)
	for name := range usual {
		if tenfold[name] > usual[name]+200 {
			t.Errorf("%s: %v allocations among 500 records, and %v among 50", name, tenfold[name], usual[name])
		}
	}
}

// TestWordsOfOneLength checks that the leader's work on a new key does not grow with the number of keys that
// are as long, in a script with thousands of letters.
func TestWordsOfOneLength(t *testing.T) {
	measure := func(stored, added int) (allocs float64) {
		ts := newTestStore(t, t.TempDir())
		patch := func(first, count int) *command {
			cmd := &command{Op: opPatch, NS: "web"}
			for i := range count {
				cmd.Changes = append(cmd.Changes, change{chineseKey(first + i), new("v"), "string"})
			}
			return cmd
		}
		ts.apply(patch(0, stored))
		cmd := patch(stored, added)
		ts.st.view(func(v *view) error {
			allocs = testing.AllocsPerRun(1, func() {
				v.addedTwins(cmd)
				v.plaintextForSecrets(cmd.NS, cmd.Changes, nil)
				v.clashNotes(cmd, valueOrigin{})
			})
			return nil
		})
		return allocs
	}
	if usual, tenfold := measure(100, 1), measure(1000, 1); tenfold > usual+100 {
		t.Errorf("one key: %v allocations among 1,000, and %v among 100", tenfold, usual)
	}
	if usual, tenfold := measure(100, 100), measure(1000, 1000); tenfold > 15*usual {
		t.Errorf("%v allocations to double 1,000 keys, and %v to double 100", tenfold, usual)
	}
}

// TestImportOverRevert checks that finding the temporary keys of an import is linear, although each
// of them refers to a revert that holds them all. It is not parallel, because the count is global.
func TestImportOverRevert(t *testing.T) {
	const keys = 300
	ts := newTestStore(t, t.TempDir())
	temporary := patchRange("web", 0, keys, "v")
	temporary.RevertsAt = 1
	ts.apply(temporary)
	var found []temporaryValue
	allocs := testing.AllocsPerRun(1, func() {
		p := &pendingWrite{cmd: temporary}
		found, _ = inView(ts.st, func(v *view) []temporaryValue { return v.scheduleNotes(p, v.schedule(p)).Temporary })
	})
	if len(found) != keys || allocs > 100*keys {
		t.Errorf("found %d of %d keys with %v allocations, want at most 100 for each", len(found), keys, allocs)
	}
}

// A requestLog is a proxy's record of the URLs that it was asked for.
type requestLog struct {
	mu   sync.Mutex // guards urls
	urls []string
}

// newLoggingProxy returns a node whose URL is a proxy to n. It calls before with each request.
func newLoggingProxy(t *testing.T, n *node, before func(*http.Request)) (*node, *requestLog) {
	log, proxy := &requestLog{}, newNodeProxy(t, n)
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		log.mu.Lock()
		log.urls = append(log.urls, r.URL.String())
		log.mu.Unlock()
		before(r)
		proxy.ServeHTTP(w, r)
	})
	return &node{url: url}, log
}

// take returns the URLs since the last call, one per line.
func (l *requestLog) take() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	urls := strings.Join(l.urls, "\n")
	l.urls = nil
	return urls
}

// TestScalingRequests checks that commands do not ask for more than concerns them.
func TestScalingRequests(t *testing.T) {
	t.Parallel()
	n, s, id := newScalingShell(t)
	s.writeAs("ana", n, "web")
	n.storeSecrets(t, "shop", 1, 0, id)
	n.fillKeys(t, "web", 1100, "v")
	proxy, log := newLoggingProxy(t, n, func(*http.Request) {})
	s.env = append(s.env, "CONFMAN_URL="+proxy.url)
	s.writeText("password", "hunter2")

	for line, unwanted := range map[string]string{
		"log -by AN":                          "cursor=",
		"log web AUTHOR":                      "limit=10000",
		"share shop":                          "/search|/web",
		"share sh*":                           "/search|/web",
		"set shop -secret -f SECRET=password": `(?m)/shop\S*limit=10000$`,
	} {
		s.timeCommand("\n", strings.Fields(line)...)
		if urls := log.take(); regexp.MustCompile(unwanted).MatchString(urls) {
			t.Errorf("confman %s: got a request for %s:\n%s", line, unwanted, urls)
		}
	}
}

// TestDiffWhoRequests checks that -who bounds its requests for the history of deleted keys.
func TestDiffWhoRequests(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.fillKeys(t, "many", maxKeyLookups+2, "v")
	n.fillKeys(t, "few", 3, "v")
	n.fillKeys(t, "web", maxKeyLookups+2, "v")
	n.request(t, "PUT", "/api/v1/config/web?raw", "KEY_000000=v")
	proxy, log := newLoggingProxy(t, n, func(*http.Request) {})
	s := newShell(t, adminKey, proxy)
	for ns, want := range map[string][2]int{"many": {0, 0}, "few": {2, 2}} {
		out := s.wantExit(1, "", "diff -who web "+ns)
		if got := [2]int{strings.Count(out, "web@4"), strings.Count(log.take(), "key=")}; got != want {
			t.Errorf("%s: got %d deletions and requests for a key, want %d", ns, got, want)
		}
	}
}
