// Tests of "confman log -f -state", which pipes each change to a command.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// startForwarder runs "confman log -f -state state" in the background until stop is called or the
// test ends. Its standard error goes to the file stderr.
func (s *shell) startForwarder(args ...string) (stop func()) {
	s.tb.Helper()
	cmd := s.command(append([]string{"log", "-f", "-state", "state"}, args...)...)
	log, err := os.Create(filepath.Join(s.dir, "stderr"))
	if err != nil {
		s.tb.Fatal(err)
	}
	defer log.Close()
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		s.tb.Fatal(err)
	}
	stop = func() {
		cmd.Process.Kill()
		cmd.Wait()
	}
	s.tb.Cleanup(stop)
	return stop
}

// waitForText waits until the complete lines of a file in the shell's directory match a pattern,
// and returns the match.
func (s *shell) waitForText(name, pattern string) (match string) {
	s.tb.Helper()
	eventually(s.tb, waitTimeout, func() error {
		b, _ := os.ReadFile(filepath.Join(s.dir, name))
		lines := completeLines(string(b))
		if match = regexp.MustCompile(pattern).FindString(lines); match == "" {
			return fmt.Errorf("%s: got %q, want a match for %q", name, b, pattern)
		}
		return nil
	})
	return match
}

// TestForwarderTimeout checks that -timeout kills a command with its children, and then retries.
// Stopping the forwarder kills them too.
func TestForwarderTimeout(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	s.mustFail(2, "without -state", "log", "-f", "-timeout", "1s")
	s.mustFail(2, "positive", "log", "-f", "-state", "state", "-timeout", "0s", "--", "cat")

	n.put(t, "forwarder-timeout", "A", "1")
	const script = "if [ -s pid ]; then cat >received; else sleep 600 & echo $! >pid; wait; fi"
	s.startForwarder("forwarder-timeout", "-since", "0", "-timeout", "1s", "--", "sh", "-c", script)
	s.waitForText("stderr", "killed after the -timeout of 1s; retrying")
	s.waitForText("received", `"key":"A"`)
	waitForChildExit := func() {
		pid, _ := strconv.Atoi(s.waitForText("pid", `\d+`))
		eventually(t, waitTimeout, func() error {
			if isProcessAlive(pid) {
				return errors.New("the command's child is still running")
			}
			return nil
		})
	}
	waitForChildExit()

	s = newShell(t, adminKey, n)
	const stopping = "sleep 600 >/dev/null 2>&1 & echo $! >pid; kill $PPID; wait"
	cmd := s.command("log", "forwarder-timeout", "-f", "-state", "state", "-since", "0", "-timeout", "1h", "--", "sh", "-c", stopping)
	if err := cmd.Run(); fmt.Sprint(err) != "signal: terminated" {
		t.Errorf("after SIGTERM: got %v", err)
	}
	waitForChildExit()
	s.waitForText("state", `^0-`) // the event was not accepted
}

// TestForwarderOtherCluster checks that a state file is refused by a cluster that has reached the
// same event ID, whether or not the forwarder has delivered anything yet.
func TestForwarderOtherCluster(t *testing.T) {
	t.Parallel()
	first, second := startCluster(t, 1).nodes[0], startCluster(t, 1).nodes[0]
	for i := range 5 {
		second.put(t, "web", "B", fmt.Sprint(i))
	}
	first.put(t, "web", "A", "1")
	s := newShell(t, adminKey, first)
	other := newShell(t, adminKey, second)
	other.dir = s.dir
	for _, step := range []func(){
		func() {},
		func() { first.put(t, "web", "A", "2") },
		func() { writeFile(t, filepath.Join(s.dir, "state"), "2-0\n") }, // as older versions write it
	} {
		step()
		stop := s.startForwarder("--", "true")
		s.waitForText("state", fmt.Sprintf("\n%d-0 [0-9a-f]{64}\n", first.get(t, "web", "A").Revision))
		stop()
		other.mustFail(1, "belongs to another cluster", "log", "-f", "-state", "state", "--", "true")
	}
}

// TestForwarder checks that a command receives every change in order, even if the command fails,
// confman is killed or the node restarts.
func TestForwarder(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	path := func(name string) string { return filepath.Join(s.dir, name) }
	writeFile(t, path("receiver"), "[ ! -e broken ] || exit 3\ncat >>received\n")
	s.mustFail(2, "-state requires", "log", "-f", "-state", "state")
	s.mustFail(127, "not found: none", "log", "-f", "-state", "state", "--", "none")

	start := func() (stop func()) { return s.startForwarder("forwarded", "--", "sh", "receiver") }
	value := 0
	put := func() string {
		value++
		return fmt.Sprintf(`"newValue":"%s"`, n.put(t, "forwarded", "A", fmt.Sprint(value)).Value)
	}

	put() // predates the forwarder, so it is not delivered
	stop := start()
	s.waitForText("state", "\n")
	put()
	s.waitForText("received", put())
	writeFile(t, path("broken"), "")
	put()
	s.waitForText("stderr", "sh: exit status 3; retrying")
	stop()
	put()
	if err := os.Remove(path("broken")); err != nil {
		t.Fatal(err)
	}
	start()
	s.waitForText("received", put())
	n.kill()
	n.start()
	eventually(t, waitTimeout, n.checkReady)
	s.waitForText("received", put())

	text, err := os.ReadFile(path("received"))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for line := range strings.Lines(string(text)) {
		var e eventDoc
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		got = append(got, *e.NewValue)
	}
	if want := []string{"2", "3", "4", "5", "6", "7"}; !slices.Equal(slices.Compact(got), want) {
		t.Errorf("received %q, want %q", got, want)
	}
}

// receiveRuns is a command that appends a line to the file received for each of its runs, with the
// IDs of the events. While the file broken exists, it fails instead.
const receiveRuns = `[ ! -e broken ] || exit 3; echo $(cut -d '"' -f 4) >>received`

// runOf returns the line that receiveRuns writes for the first events of a revision.
func runOf(revision, count int) string {
	var ids []string
	for i := range count {
		ids = append(ids, fmt.Sprintf("%d-%d", revision, i))
	}
	return strings.Join(ids, " ") + "\n"
}

// wantRuns waits until receiveRuns has written the last line of want, and checks the others.
func (s *shell) wantRuns(want ...string) {
	s.tb.Helper()
	got := s.waitForText("received", "(?s).*"+want[len(want)-1])
	if got != strings.Join(want, "") {
		s.tb.Errorf("got runs with\n%.500s\nwant\n%.500s", got, strings.Join(want, ""))
	}
}

// TestForwarderPerRevision checks that a command gets each revision whole and once, even if it is
// larger than a page, a request or the command fails, or confman is killed.
func TestForwarderPerRevision(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	s.mustFail(2, "without -state", "log", "-f", "-per-revision")
	n.fillKeys(t, "web", 1100, "1")
	n.patch(t, "other", `{"A":"1","db/host":"a"}`)
	n.patch(t, "web", `{"A":"1","B":"1","DB_HOST":"b"}`)

	var hasFailed atomic.Bool
	proxy := newNodeProxy(t, n)
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("cursor") && !hasFailed.Swap(true) {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		proxy.ServeHTTP(w, r)
	})
	start := func(s *shell, args ...string) (stop func()) {
		return s.startForwarder(append(args, "-since", "0", "-per-revision", "--", "sh", "-c", receiveRuns)...)
	}
	s = newShell(t, adminKey, &node{url: url})
	stop := start(s)
	s.waitForText("state", "\n3-2 [0-9a-f]{64}\n")
	s.writeText("broken", "")
	n.patch(t, "web", `{"A":"2","B":"2"}`)
	s.waitForText("stderr", "revision 4: sh: exit status 3")
	stop()
	if err := os.Remove(filepath.Join(s.dir, "broken")); err != nil {
		t.Fatal(err)
	}
	start(s)
	n.put(t, "web", "DB_HOST", "c")
	s.wantRuns(runOf(1, 1100), runOf(2, 2), runOf(3, 3), runOf(4, 2), "5-0\n")

	for _, test := range []struct {
		args, state string
		want        []string
	}{
		{"web DB_HOST", "", []string{"3-2\n", "5-0\n"}},
		{"* DB_HOST", "", []string{"2-1\n", "3-2\n", "5-0\n"}},
		{"w* -by ops", "1-1099\n", []string{runOf(3, 3), runOf(4, 2), "5-0\n"}},
		{"", "3-1\n", []string{runOf(3, 3), runOf(4, 2), "5-0\n"}}, // written without the flag
	} {
		s := newShell(t, adminKey, n)
		s.writeText("state", test.state)
		start(s, strings.Fields(test.args)...)
		s.wantRuns(test.want...)
	}
}

// TestForwarderRevisionTrimmed checks that a revision which retention deletes after the stream has
// sent it is reported and skipped, instead of being delivered in part or holding up the others.
func TestForwarderRevisionTrimmed(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, func(doc map[string]any) { doc["Audit"] = map[string]any{"KeepEvents": 200} }).nodes[0]
	n.fillKeys(t, "web", 600, "1")
	fetching, trimmed := make(chan struct{}), make(chan struct{})
	startFetch := sync.OnceFunc(func() { close(fetching) })
	proxy, _ := newLoggingProxy(t, n, func(r *http.Request) {
		if r.URL.Query().Has("until") {
			startFetch()
			select {
			case <-trimmed:
			case <-r.Context().Done():
			}
		}
	})
	s := newShell(t, adminKey, proxy)
	s.startForwarder("web", "-since", "0", "-per-revision", "--", "sh", "-c", receiveRuns)
	select {
	case <-fetching:
	case <-time.After(waitTimeout):
		t.Fatal("the revision was not fetched")
	}
	n.fillKeys(t, "web", 200, "2")
	eventually(t, waitTimeout, func() error {
		if events := n.auditLog(t, "web"); len(events) > 200 {
			return fmt.Errorf("got %d events, want 200", len(events))
		}
		return nil
	})
	close(trimmed)
	s.wantRuns(runOf(2, 200))
	s.waitForText("stderr", "through revision 1; sh will miss")
}

// TestForwarderStateFile checks parsing of the state file, and that trimmed events are skipped.
func TestForwarderStateFile(t *testing.T) {
	t.Parallel()
	hash := strings.Repeat("ab", 32)
	for text, want := range map[string]string{
		"": "", "42-0\n": "42-0", "42-0\n-17\n": "42-0", "7-65535\n": "7-65535", "42-0\n42-0 \n": "42-0",
		"42-0\n42-0 " + hash + "\n": "42-0" + hash, "42-0\n42-0 " + hash + "\nab\n": "42-0" + hash,
		"43-0\n42-0 " + hash + "\n": "43-0", "100-0\n2-0 " + hash + "\n": "100-0", // advanced by an older version
		"42-0": "error", "42\n": "error", "\n42-0\n": "error", "A=1\n": "error", "4 2-0\n": "error",
		strings.Repeat("1", 21) + "-0\n": "error",
	} {
		pos, err := parseStateFile(text)
		got := pos.id + pos.hash
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("parseStateFile(%q) = %q, want %q", text, got, want)
		}
	}

	f := &forwarder{command: []string{"true"}, last: logPosition{"3-1", hash}}
	gone := &apiError{status: http.StatusGone, trimmedThrough: 7}
	if err := f.skipTrimmed(gone); err != nil || f.last != (logPosition{id: "7-65535"}) {
		t.Errorf("after a trim through revision 7: got %v, %v; want the end of that revision", f.last, err)
	}
}

// FuzzParseStateFile checks that any accepted ID is well-formed.
func FuzzParseStateFile(f *testing.F) {
	f.Add("42-0\n-17\n")
	f.Add("42-0\n42-0 " + strings.Repeat("ab", 32) + "\n")
	f.Fuzz(func(t *testing.T, text string) {
		pos, err := parseStateFile(text)
		if err == nil && pos.id != "" && (!strings.HasPrefix(text, pos.id+"\n") || strings.Trim(pos.id, "0123456789-") != "") {
			t.Errorf("parseStateFile(%q) = %q, want the ID on the first line", text, pos.id)
		}
	})
}

// TestForwarderKeepsPrivateKey checks that a hook does not inherit CONFMAN_AGE_KEY.
func TestForwarderKeepsPrivateKey(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "forwarder-key", "A", "1")
	s := newShell(t, adminKey, n)
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE=", "CONFMAN_AGE_KEY=private")
	s.startForwarder("forwarder-key", "-since", "0", "--", "sh", "-c", `echo "[$CONFMAN_AGE_KEY]" >received`)
	if got := s.waitForText("received", `\[.*\]`); got != "[]" {
		t.Errorf("the hook received %s", got)
	}
}

// TestForwarderAwaitsNewKey checks that a rejected credential ends "log -f" only if it cannot change.
func TestForwarderAwaitsNewKey(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.put(t, "new-key", "A", "0")
	key := n.addKey(t, "new-key-1", "reader", "new-key")
	fixed := newShell(t, key, n).command("log", "-f", "-since", "0", "new-key")
	printed, _ := fixed.StdoutPipe()
	if err := fixed.Start(); err != nil {
		t.Fatal(err)
	}
	defer time.AfterFunc(waitTimeout, func() { fixed.Process.Kill() }).Stop()
	printed.Read(make([]byte, 1))

	s := newShell(t, "", n)
	s.env = append(s.env, "CONFMAN_KEY_FILE=token")
	s.writeText("token", "wrong")
	s.mustFail(1, "unknown API key", "log", "-f")
	s.writeText("token", key)
	s.startForwarder("new-key", "--", "sh", "-c", "cat >>received")
	s.waitForText("state", "\n")

	n.request(t, "DELETE", "/api/v1/keys/new-key-1", "")
	s.waitForText("stderr", "API key.*retrying")
	n.put(t, "new-key", "A", "missed")
	s.writeText("token", "")
	s.waitForText("stderr", "empty.*retrying")
	s.replaceFile("token", n.addKey(t, "new-key-other", "reader", "other"))
	s.waitForText("stderr", "other namespaces.*retrying")
	s.replaceFile("token", n.addKey(t, "new-key-2", "reader", "new-key"))
	s.waitForText("received", "missed")

	if fixed.Wait(); fixed.ProcessState.ExitCode() != 1 {
		t.Errorf("with CONFMAN_KEY: got %v, want exit code 1", fixed.ProcessState)
	}
}

// TestForwarderLosesLayer checks that "log -f" does not pass over the events of a layer that it can
// no longer read.
func TestForwarderLosesLayer(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	admin := newShell(t, adminKey, n)
	n.put(t, "common", "A", "0")
	n.put(t, "web", "A", "0")
	n.put(t, "other", "A", "0")
	s := newShell(t, "", n)
	s.env = append(s.env, "CONFMAN_KEY_FILE=token")
	s.writeText("token", admin.mustRun("key", "add", "notify", "-namespaces", "common,web,other"))
	s.startForwarder("common,web", "--", "sh", "-c", "cat >>received")
	s.waitForText("state", "\n")

	admin.wantExit(0, "", "key set notify -namespaces common,web")
	n.put(t, "common", "A", "first")
	s.waitForText("received", "first")

	admin.wantExit(0, "", "key set notify -namespaces web")
	n.put(t, "common", "A", "second")
	n.put(t, "web", "A", "third")
	s.waitForText("stderr", "common: .*retrying")
	admin.wantExit(0, "", "key set notify -namespaces common,web")
	s.waitForText("received", "(?s)first.*second.*third")
}

// startTrimmed starts a node whose retention has deleted the history of "old", and none of "young".
func startTrimmed(t *testing.T) *node {
	t.Helper()
	n := startCluster(t, 1, func(doc map[string]any) { doc["Audit"] = map[string]any{"KeepEvents": 200} }).nodes[0]
	n.put(t, "old", "A", "1")
	for i := range 8 {
		var fields []string
		for k := range 100 {
			fields = append(fields, fmt.Sprintf(`"k%d":%d`, k, i))
		}
		n.request(t, "PATCH", "/api/v1/config/busy", "{"+strings.Join(fields, ",")+"}")
	}
	n.put(t, "young", "A", "1")
	eventually(t, waitTimeout, func() error {
		if events := n.auditLog(t, "old"); len(events) > 0 {
			return fmt.Errorf("got %+v, want no events", events)
		}
		return nil
	})
	return n
}

// TestLogAfterRetention checks that log mentions retention if, and only if, its list is incomplete.
func TestLogAfterRetention(t *testing.T) {
	t.Parallel()
	n := startTrimmed(t)
	n.put(t, "younger", "A", "1")
	limited := newShell(t, n.addKey(t, "young", "reader", "young"), n)
	if _, _, stderr := limited.run("", "log"); stderr != "" {
		t.Errorf("got %q for an API key that reads only young", stderr)
	}
	s := newShell(t, adminKey, n)
	for line, want := range map[string]bool{
		"log old -since 1h": true, "log old A": true, "log busy -since 1 -json": true,
		"log -since 1h": true, "log old,young": true, "log young,younger": false,
		"log old A -since 1": false, "log young -since 1h": false, "log -since 9": false, "log young* -since 1": false,
		"log old -since 1": true, "log old,young -since 1": true, // a rollout of old may have followed
	} {
		code, _, stderr := s.run("", strings.Fields(line)...)
		if code != 0 || strings.Contains(stderr, "retention") != want {
			t.Errorf("%s: got %d and %q, want a note about retention: %t", line, code, stderr, want)
		}
	}
	s.wantExit(1, "", "diff old busy -who", "old@1", "busy@9") // an entry keeps its author
}

// TestFollowKeyFromOutage checks that -f waits for the server before it looks up the spelling of its key.
func TestFollowKeyFromOutage(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.put(t, "web", "db/host", "a")
	n.stop()
	s := newShell(t, adminKey, n)
	s.startForwarder("web", "db:host", "-since", "0", "--", "tee", "received")
	s.waitForText("stderr", "retrying")
	n.start()
	s.waitForText("received", "db/host")
}

// TestLogCannotBeReordered checks that no author, key or comment can reorder a line.
func TestLogCannotBeReordered(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withAPIKey(boKey, "b\u202eo", "admin")).nodes[0]
	s := newShell(t, boKey, n)
	if resp := mustDo(t, "PUT", n.url+"/api/v1/config/web/K\u202eEY?raw&comment=wh%E2%80%AEy", boKey, "1"); resp.status != 201 {
		t.Fatal(resp)
	}
	mustContain(t, s.wantInTerminal(0, "", nil, "log", "web"), "b·o", "K·EY", "wh·y")
	s.wantExit(0, "", "log web", "b·o", "K·EY", "wh·y")
}
