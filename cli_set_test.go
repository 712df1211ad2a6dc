// Tests of the commands that read and write settings, where they need a terminal, signals, a mock
// server or generated input. The rest are scripts in testdata/script.

package main

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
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

	"filippo.io/age"
	"golang.org/x/sys/unix"
)

// TestSetRequestCount checks that set costs two requests, a read and the write, and only one
// append to the Raft log.
func TestSetRequestCount(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	proxy := newNodeProxy(t, n)
	url, count := newCountingServer(t, proxy.ServeHTTP)
	s := newShell(t, adminKey, &node{url: url})
	s.mustRun("set", "set-once", "A=0")

	appends := func() string {
		values, _ := metricsOf(t, n)
		return values["confman_log_append_seconds_count"]
	}
	value := 0
	eventually(t, waitTimeout, func() error { // the node may append entries of its own
		value++
		before, requests := appends(), count.Load()
		s.mustRun("set", "set-once", fmt.Sprint("A=", value))
		after := appends()
		if b, err := strconv.Atoi(before); err != nil || after != strconv.Itoa(b+1) || count.Load() != requests+2 {
			return fmt.Errorf("got %d requests and appends %s to %s, want 2 and one more", count.Load()-requests, before, after)
		}
		return nil
	})
}

// TestSetTerminalDiff checks that set prints a diff without passwords on a terminal, and no diff
// elsewhere.
func TestSetTerminalDiff(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	const ns = "set-shows"
	passwordNote := regexp.MustCompile(`confman: .*(-secret|are not encrypted).*\n`)
	check := func(want string, args ...string) {
		t.Helper()
		code, out := s.runInTerminal(nil, append([]string{"set", "-y", ns}, args...)...)
		diff, _, done := strings.Cut(strings.ReplaceAll(out, "\r", ""), "1 changed, revision ")
		if code != 0 || !done || passwordNote.ReplaceAllString(diff, "(note)\n") != want {
			t.Errorf("set %q: got exit code %d, %q; want %q", args, code, out, want)
		}
	}
	check("confman: set-shows is a new namespace\n+ URL='http://x/?a=1'\n", "URL=http://x/?a=1")
	check("- URL='http://x/?a=1'\n+ URL='http://x/?a=1&b=2'\n", "URL=http://x/?a=1&b=2")
	check("(note)\n+ SMTP_PASS='(hidden)'\n(note)\n", "SMTP_PASS=hunter2", "URL=http://x/?a=1&b=2")
	check("(note)\n- URL='http://x/?a=1&b=2'\n+ URL='(hidden)'\n(note)\n", "URL=http://x:hunter2@y/")
	if code, out := s.runInTerminal(nil, "set", ns, "SMTP_PASS=hunter2"); code != 0 || out != "nothing to change\r\n" {
		t.Errorf("set of the same value: got exit code %d, %q; want no change", code, out)
	}
	if out := s.mustRun("set", ns, "URL=x"); !strings.HasPrefix(out, "1 changed, revision ") {
		t.Errorf("without a terminal: got %q, want no diff", out)
	}
	args := []string{"set", ns}
	for i := range 30 {
		args = append(args, fmt.Sprintf("K%02d=%d", i, i))
	}
	if _, out := s.runInTerminal(nil, args...); !strings.Contains(out, "+ K19=19\r\n… and 10 more lines\r\n30 changed") {
		t.Errorf("got %q, want a diff truncated to 20 lines", out)
	}
}

// TestDiffTableRecipients checks that a terminal shows the number of recipients, and a pipe their keys.
func TestDiffTableRecipients(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	_, ana := newEncryptedValue(t, "")
	_, bo := newEncryptedValue(t, "")
	n.put(t, "table-one", recipientsKey, ana)
	n.put(t, "table-two", recipientsKey, bo+" "+ana)
	args := []string{"diff", "table-one", "table-two", "table-one,table-two"}
	if _, out := s.runInTerminal(nil, args...); !regexp.MustCompile(`AGE_RECIPIENTS +\(1 listed\) +\(2 listed\) +\(2 listed\)`).MatchString(out) {
		t.Errorf("on a terminal: got %q, want the number of recipients", out)
	}
	if _, out, _ := s.run("", args...); !strings.Contains(out, recipientsKey) || strings.Contains(out, "listed") {
		t.Errorf("in a pipe: got %q, want the row without a count", out)
	}
}

// TestPromptOnStderr checks that the y/N prompt stays out of redirected standard output.
func TestPromptOnStderr(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "prompt-from", "A=1")
	ptmx, tty := openTerminal(t)
	defer ptmx.Close()
	defer tty.Close()
	go io.Copy(io.Discard, ptmx) // on macOS, closing tty waits until the echo has been read
	if _, err := ptmx.WriteString("y\n"); err != nil {
		t.Fatal(err)
	}
	var stdout, stderr strings.Builder
	cmd := s.command("copy", "prompt-from", "prompt-to")
	cmd.Stdin = tty
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	if err != nil || strings.Contains(stdout.String(), "[y/N]") || !strings.Contains(stderr.String(), "[y/N]") {
		t.Errorf("copy: %v, stdout %q, stderr %q", err, &stdout, &stderr)
	}
}

// draftPathPattern matches the path of a draft that edit did not save.
var draftPathPattern = regexp.MustCompile(`/\S+/confman/edits/\d+-\d+/\S+\.env`)

// TestEditKilledKeepsDraft checks that the next edit reports the draft of one that was killed.
func TestEditKilledKeepsDraft(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "edit-killed", "A=1")
	s.env = append(s.env, `VISUAL=kill -9 $PPID; : `)
	s.run("", "edit", "edit-killed")
	s.env = append(s.env, "VISUAL=true")
	if _, _, stderr := s.run("", "edit", "edit-killed"); !draftPathPattern.MatchString(stderr) {
		t.Errorf("got stderr %q, want the path of the draft", stderr)
	}
	if files, err := filepath.Glob(filepath.Join(cacheDirIn(s.dir), "confman", "edits", "*", "*")); len(files) != 1 {
		t.Errorf("got drafts %q, %v; want one", files, err)
	}
}

// TestEditWaitsForGUIEditor checks that edit waits for Enter if the editor exits immediately.
func TestEditWaitsForGUIEditor(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "edit-window", "A=1")
	s.env = append(s.env, `VISUAL=sh -c 'echo "$1" >name' -`)
	reply := func(printed string) string {
		if !strings.Contains(printed, "Press Enter when you have saved. ") {
			return ""
		}
		name, err := os.ReadFile(filepath.Join(s.dir, "name"))
		if err != nil {
			t.Error(err)
		}
		writeFile(t, strings.TrimSpace(string(name)), "A=2\n")
		return "\n"
	}
	eventually(t, waitTimeout, func() error { // on a busy machine the editor may not exit quickly enough
		code, out := s.runInTerminal(reply, "edit", "edit-window")
		if code != 0 || s.mustRun("get", "edit-window", "A") != "2" {
			return fmt.Errorf("got exit code %d, %q; want the edit to be saved", code, out)
		}
		return nil
	})
}

// TestEditHangupKeepsDraft checks that a draft survives a hangup, and that the next edit reports
// it.
func TestEditHangupKeepsDraft(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "edit-cut", "A=1")
	s.env = append(s.env, `VISUAL=sh -c 'echo A=2 >"$1"; echo editing; sleep 600' -`)
	s.runInTerminal(func(printed string) string {
		if strings.Contains(printed, "editing") {
			s.ptmx.Close()
		}
		return ""
	}, "edit", "edit-cut")

	s.env = append(s.env, "VISUAL=true")
	_, _, stderr := s.run("", "edit", "edit-cut")
	draft := draftPathPattern.FindString(stderr)
	text, err := os.ReadFile(draft)
	if !strings.Contains(stderr, "unsaved draft") || string(text) != "A=2\n" {
		t.Errorf("got stderr %q and draft %q, %v; want a warning and A=2", stderr, text, err)
	}
}

// TestRevertOnTerminal checks that set reports a scheduled revert, and that keep lists it until it
// is undone.
func TestRevertOnTerminal(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "keep-terminal"
	n.put(t, ns, "LEVEL", "info")
	code, out := s.runInTerminal(nil, "set", ns, "LEVEL=debug", "-revert", "30m")
	if want := "reverts at " + time.Now().Add(30*time.Minute).Format(time.DateOnly); code != 0 || !strings.Contains(out, want) {
		t.Errorf("set -revert: got exit code %d, %q; want %q", code, out, want)
	}
	revision := fmt.Sprint(n.lastEvent(t, ns).Revision)
	if code, out := s.runInTerminal(nil, "keep"); code != 0 || !strings.Contains(out, "\n"+revision+" ") {
		t.Errorf("keep: got exit code %d, %q; want revision %s", code, out, revision)
	}
	s.mustRun("undo", ns, revision, "-y")
	if _, out := s.runInTerminal(nil, "keep"); strings.Contains(out, ns) {
		t.Errorf("keep after undo: got %q, want no revert for %s", out, ns)
	}
}

// TestNotFoundWithoutArguments checks that a 404 is an ordinary error for commands that list.
func TestNotFoundWithoutArguments(t *testing.T) {
	t.Parallel()
	url, _ := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `{"type":"not-found","status":404,"detail":"there is no key here"}`)
	})
	s := newShell(t, adminKey, &node{url: url})
	for _, name := range []string{"keep", "ls", "log", "key"} {
		s.mustFail(1, "there is no key here", name)
	}
}

// TestConfirmationPrompts checks the prompts of undo and apply, and that a confirmed change fails if
// the namespace was modified after the preview.
func TestConfirmationPrompts(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	const ns = "prompts"
	put := func(value string) (revision string) {
		n.put(t, ns, "A", value)
		return fmt.Sprint("@", n.lastEvent(t, ns).Revision)
	}
	first := put("first")
	const escapes = "60\r\x1b[1A"
	put(escapes)
	writeFile(t, filepath.Join(s.dir, ns+".env"), "A=file\n")

	// check runs a command and replies to its prompt, after setting A to concurrent if that is set.
	check := func(line, reply, concurrent string, wantCode int, wantOutput, wantValue string) {
		t.Helper()
		code, out := s.runInTerminal(func(printed string) string {
			if !strings.HasSuffix(printed, "[y/N] ") {
				return ""
			}
			if concurrent != "" {
				put(concurrent)
			}
			return reply + "\n"
		}, strings.Fields(line)...)
		if code != wantCode || !strings.Contains(out, wantOutput) {
			t.Errorf("%s: got exit code %d, %q; want %d and %q", line, code, out, wantCode, wantOutput)
		}
		if got := s.mustRun("get", ns, "A"); got != wantValue {
			t.Errorf("%s: got A=%q, want %q", line, got, wantValue)
		}
	}
	check("undo prompts"+first+" A", "n", "", 1, "nothing was changed", escapes)
	check("undo prompts"+first+" A", "y", "raced", 1, "", "raced")
	check("undo prompts"+first+" A", "y", "", 0, "1 changed", "first")
	put("later")
	check("undo prompts"+first, "y", "", 0, "to revision "+first[1:]+", undoing 4 later", "first")
	check("undo prompts "+put("mistake"), "y", "", 0, "changes to prompts? [y/N]", "first")
	check("apply prompts.env", "y", "raced", 1, "prompts was modified concurrently", "raced")
}

// TestGetFileIgnoresDefaultACL checks that replacing a file does not widen access to it.
func TestGetFileIgnoresDefaultACL(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "get-acl", "A=1")
	path := filepath.Join(s.dir, "old.env")
	writeFile(t, path, "old")
	if err := os.Chmod(path, 0o640); err != nil {
		t.Fatal(err)
	}
	// This default ACL lets user 1234 read new files.
	acl := "\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x02\x00\x04\x00\xd2\x04\x00\x00" +
		"\x04\x00\x05\x00\xff\xff\xff\xff" + "\x10\x00\x07\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff"
	if err := unix.Setxattr(s.dir, "system.posix_acl_default", []byte(acl), 0); err != nil {
		t.Logf("ACLs are not supported: %v", err)
	}
	s.mustRun("get", "get-acl", "-o", "old.env")
	if size, err := unix.Getxattr(path, "system.posix_acl_access", nil); err == nil {
		t.Errorf("got an ACL of %d bytes, want none", size)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("got %v, %v; want mode 0640", info, err)
	}
}

// TestPlainLineLimit checks that -plain refuses a line so long that kubectl would silently drop it
// and all that follow.
func TestPlainLineLimit(t *testing.T) {
	t.Parallel()
	format := func(length int) (string, error) {
		return formatEnvFile(map[string]string{"LONG": strings.Repeat("x", length-len("LONG=")), "PORT": "80"}, true)
	}
	if text, err := format(64<<10 - 1); err != nil || !strings.HasSuffix(text, "\nPORT=80\n") {
		t.Errorf("at the limit: got %d bytes, %v; want both lines", len(text), err)
	}
	if _, err := format(64 << 10); err == nil || !strings.Contains(asProblem(err).detail, "LONG") {
		t.Errorf("over the limit: got %v, want an error that names LONG", err)
	}
}

// TestGetOnTerminal checks that -where and -o behave the same on a terminal, and that only a
// terminal gets the names outside ASCII.
func TestGetOnTerminal(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedNode(t))
	s.mustRun("set", "where-common", "PORT=80", "TITLE=two words")
	s.mustRun("set", "where-shop", "db/host=a", "PORT=8080")
	want := "DB_HOST=a # where-shop\r\nPORT=8080 # where-shop\r\nTITLE='two words' # where-common\r\n"
	if code, out := s.runInTerminal(nil, "get", "where-common,where-shop", "-where"); code != 0 || out != want {
		t.Errorf("-where: got exit code %d, %q; want %q", code, out, want)
	}

	if code, out := s.runInTerminal(nil, "get", "where-common", "-o", "new.env"); code != 0 || out != "" {
		t.Errorf("-o: got exit code %d, %q; want silent success", code, out)
	}
	path := filepath.Join(s.dir, "new.env")
	if got, want := text(t, path), "PORT=80\nTITLE='two words'\n"; got != want {
		t.Errorf("-o: got %q, want %q", got, want)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("-o: got %v, %v; want mode 0600", info, err)
	}

	s.mustRun("set", "where-fees", "A=1", "fee/север=2")
	want = "A=1\r\nFEE_СЕВЕР=2\r\n"
	if code, out := s.runInTerminal(nil, "get", "where-fees"); code != 0 || out != want {
		t.Errorf("terminal: got exit code %d, %q; want %q", code, out, want)
	}
	if got, want := s.wantExit(0, "", "get where-fees", "FEE_СЕВЕР"), "A=1\n"; got != want {
		t.Errorf("pipe: got %q, want %q", got, want)
	}
}

// TestTerminalEscapes checks that control characters reach pipes and files only as data, and never a terminal.
func TestTerminalEscapes(t *testing.T) {
	t.Parallel()
	const ns, value = "escapes", "a\x1b[31m\u009b0m\amark"
	s := newShell(t, adminKey, sharedNode(t))
	s.okWithStderr("", "", "set", ns, "A="+value)
	writeFile(t, filepath.Join(s.dir, value), "")
	for _, line := range []string{
		"get escapes", "get escapes A", "get escapes -plain", "get escapes -where", "get escapes -map",
		"get escapes -map -show", "get escapes -json", "get escapes A -json", "get escapes,escapes",
		"get escapes,escapes -map", "log escapes -json",
		"get escapes,escapes " + value, // an error
		"set escapes-note B=@" + value, // a warning
	} {
		_, out := s.runInTerminal(nil, strings.Fields(line)...)
		if strings.ContainsAny(out, "\x1b\u009b\a") || !strings.Contains(out, "mark") {
			t.Errorf("%q: got %q, want the value without control characters", line, out)
		}
	}

	if out := s.mustRun("get", ns, "A"); out != value {
		t.Errorf("pipe: got %q, want %q", out, value)
	}
	s.mustFail(1, "a·[31m·0m·mark", "get", "escapes,escapes", value)
	s.runInTerminal(nil, "get", ns, "A", "-o", "out")
	if got := text(t, filepath.Join(s.dir, "out")); got != value {
		t.Errorf("file: got %q, want %q", got, value)
	}
}

// newEncryptedValue encrypts value for a new recipient.
func newEncryptedValue(t *testing.T, value string) (secret, recipient string) {
	t.Helper()
	id := newIdentity(t)
	secret, err := encryptSecret([]age.Recipient{id.Recipient()}, "web", "string", value)
	if err != nil {
		t.Fatal(err)
	}
	return secret, id.Recipient().String()
}

// TestConcurrentApply checks that each of several concurrent applies takes effect completely or not
// at all.
func TestConcurrentApply(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const ns = "apply-together"
	var wg sync.WaitGroup
	for pipeline := range 2 {
		s := newShell(t, adminKey, n)
		wg.Go(func() {
			for i := range 4 {
				value := fmt.Sprint(pipeline, "-", i)
				text := "A=" + value + "\nB=" + value + "\nOF_" + fmt.Sprint(pipeline) + "=1\n"
				name := filepath.Join(s.dir, ns+".env")
				writeFile(t, name, text)
				code, out, stderr := s.run("", "apply", name, "-y", "-delete")
				if code != 0 {
					if !strings.Contains(stderr, "modified concurrently") {
						t.Errorf("got exit code %d, %q; want success or a conflict", code, stderr)
					}
					continue
				}
				_, revision, _ := strings.Cut(out, "revision ")
				revision = strings.TrimSpace(revision)
				if revision == "" { // nothing to change
					continue
				}
				if got := s.mustRun("get", ns+"@"+revision); got != text {
					t.Errorf("at revision %s: got %q, want %q", revision, got, text)
				}
			}
		})
	}
	wg.Wait()
}

// TestApplyPlanMatchesServer checks with random files that the server makes exactly the changes
// that the client planned, and that nothing differs afterwards.
func TestApplyPlanMatchesServer(t *testing.T) {
	slowTest(t)
	t.Parallel()
	n := sharedNode(t)
	r := seededRand(t)
	secret, _ := newEncryptedValue(t, "hunter2")
	const ns = "apply-as-nodes"
	names := []string{"A", "a", "b.c", "B_C", "d/e", "D_E", "http_proxy", "HTTP_PROXY", "f", "G"}
	values := []string{"", "1", "20", "true", "two words", `{"x":[1, 2]}`, "line 1\nline 2", `C:\new`, "(x)", "it's", "'\"$x\\"}
	randomSettings := func(extra ...string) map[string]string {
		settings := map[string]string{}
		for _, name := range names {
			if r.IntN(2) == 0 {
				settings[name] = append(values, extra...)[r.IntN(len(values)+len(extra))]
			}
		}
		return settings
	}
	read := func() map[string]typedValue {
		existing := map[string]typedValue{}
		for _, item := range n.listAll(t, "/api/v1/config/"+ns, nil) {
			var e entryDoc
			if err := json.Unmarshal(item, &e); err != nil {
				t.Fatal(err)
			}
			existing[e.Key] = typedValue{Value: e.Value}
		}
		return existing
	}
	client := &apiClient{credentials: credentials{key: adminKey}, urls: []string{n.url}, http: http.DefaultClient}
	n.put(t, ns, "A", "1") // read needs the namespace
	changed := 0
	for range 60 {
		for key, value := range randomSettings(secret, secret) {
			// The server refuses plaintext for a variable that is a secret, so give each only one kind.
			for other, old := range read() {
				if strings.EqualFold(envName(other), envName(key)) && isEncrypted(old.Value) != isEncrypted(value) {
					n.delete(t, ns, other)
				}
			}
			// Only Consul's API adds the second spelling of a setting.
			if resp := n.request(t, "PUT", "/v1/kv/"+ns+"/"+key, value); resp.status != http.StatusOK {
				t.Fatal(resp)
			}
		}
		existing := read()
		text, err := formatEnvFile(randomSettings(), false)
		if err != nil {
			t.Fatal(err)
		}
		f, err := parseNamespaceFile("x.env", ns, []byte(text))
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		p, err := f.compare(existing)
		if err != nil { // the file sets a secret, or two keys share a variable name
			for key := range existing {
				n.delete(t, ns, key)
			}
			continue
		}
		if len(p.differences) == 0 {
			continue
		}
		if p.current, err = client.readForUpdate(t.Context(), ns); err != nil {
			t.Fatal(err)
		}
		w, _ := p.request()
		result, err := client.writeSettings(t.Context(), w)
		addsHiddenKey := slices.ContainsFunc(p.differences, func(d difference) bool {
			_, hasOwner := p.desired[envName(d.Key)]
			return d.From == nil && hasOwner && hides(envName(d.Key), d.Key)
		})
		if addsHiddenKey && errors.Is(err, errConflict) {
			continue
		}
		if err != nil || int(result.Changed) != len(p.differences) {
			t.Fatalf("%q over %q: got %+v, %v; want %d changes", text, existing, result, err, len(p.differences))
		}
		changed++
		after := read()
		if again, err := f.compare(after); err != nil || len(again.differences) > 0 {
			t.Fatalf("%q over %q: got %q, which still differs: %+v, %v", text, existing, after, again.differences, err)
		}
		for key, value := range existing {
			if isEncrypted(value.Value) && after[key] != value {
				t.Fatalf("%q over %q changed the secret %s", text, existing, key)
			}
		}
	}
	if changed < 5 {
		t.Errorf("only %d files changed something", changed)
	}
}

// TestApplyPlan checks the changes, or the error, that a file yields for existing settings.
func TestApplyPlan(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ file, existing, want, wantErr string }{
		{"A=1\n", "A=1", "", ""},
		{"A=1\n", "a=1", "", ""},
		{"A=1\n", "B=1 C=1", "+A -B -C", ""},
		{"\ufeffA=1\r\nB=2\r\n", "A=1 B=3", "+B", ""},
		{"S=(sealed)\n", "S=1", "+S", ""},
		{"A=1\na=2\n", "a=1", "", `^x.env: A and a both refer to the key a`},
		{"A: 1\nB\n", "", "", `^x.env: .*line 1.*NAME=VALUE.*\nx.env: .*line 2`},
		{"AGE_RECIPIENTS=\n", "", "", `AGE_RECIPIENTS is empty`},
		{"b.c=1\nb/c=1\n", "", "", `both map to the variable B_C`},
	} {
		existing := map[string]typedValue{}
		for word := range strings.FieldsSeq(tc.existing) {
			key, value, _ := strings.Cut(word, "=")
			existing[key] = typedValue{Value: value}
		}
		f, err := parseNamespaceFile("x.env", "x", []byte(tc.file))
		var p plan
		if err == nil {
			p, err = f.compare(existing)
		}
		if tc.wantErr != "" {
			if err == nil || !regexp.MustCompile(tc.wantErr).MatchString(err.Error()) {
				t.Errorf("%q over %q: got error %v, want a match for %s", tc.file, tc.existing, err, tc.wantErr)
			}
			continue
		}
		var changes []string
		for _, d := range p.differences {
			if d.To != nil {
				changes = append(changes, "+"+d.Key)
			} else {
				changes = append(changes, "-"+d.Key)
			}
		}
		if got := strings.Join(changes, " "); err != nil || got != tc.want {
			t.Errorf("%q over %q: got %q, %v; want %q", tc.file, tc.existing, got, err, tc.want)
		}
	}
}

// newWriteProxy returns a proxy that calls before ahead of each write.
func newWriteProxy(t *testing.T, n *node, before func()) *node {
	proxy, _ := newLoggingProxy(t, n, func(r *http.Request) {
		if isMutatingRequest(r) {
			before()
		}
	})
	return proxy
}

// TestConcurrentWrite changes a key between the read and the write of each command, and checks that
// the command does not overwrite it.
func TestConcurrentWrite(t *testing.T) {
	t.Parallel()
	const plain, secret = "concurrent", "a secret"
	cases := []struct {
		line       string // NS has A=2 (it was 1), a secret S and the recipient NS-ana; NS-from has A, B and c.d
		key, value string // the concurrent write to NS, or else to confman.names
		write      int    // how many of the command's writes precede it
		wantCode   int
	}{
		{"set NS A=mine", "A", secret, 0, 0}, // it starts again, and encrypts its value
		{"set NS license_code=mine", "LICENSE_CODE", secret, 0, 0},
		{"set NS A=mine", "OTHER", plain, 0, 0},
		{"import NS NS.env", "A", secret, 0, 0},
		{"edit NS", "A", plain, 0, 1},
		{"apply -y NS.env", "A", plain, 0, 1},
		{"rm NS A", "A", plain, 0, 1},
		{"rm NS A", "OTHER", plain, 0, 0},
		{"rm NS -y", "A", plain, 0, 1},
		{"copy NS-from NS -y", "A", secret, 0, 1},
		{"copy NS-from NS -y", "OTHER", plain, 0, 0},
		{"copy NS-from NS -y -missing", "B", plain, 0, 1},
		{"copy NS-from NS -y", "c/d", plain, 0, 1},
		{"copy NS-from NS -y A B", "A", secret, 0, 1},
		{"undo NS REVISION -y", "A", plain, 0, 1},
		{"undo NS@BEFORE", "A", plain, 0, 1},
		{"reseal NS -y", "S", secret, 0, 1},
		{"share NS NS-bo PUBLIC -y", "S", secret, 0, 1},
		{"share NS NS-bo PUBLIC -y", "NS-bo", "PUBLIC", 1, 1},
		{"unshare NS NS-ana -y", "S", secret, 0, 1},
		{"unshare * NS-ana -y", "NS-ana", "PUBLIC", 1, 1},
	}
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	own := s.newAgeKey("age.key")
	s.env = append(s.env, "VISUAL=sed -i.bak s/A=2/A=3/")
	for i, tc := range cases {
		ns := fmt.Sprint("race", i)
		_, ana := newEncryptedValue(t, "")
		_, public := newEncryptedValue(t, "")
		recipients, _ := parseRecipients(own + " " + ana)
		encrypt := func(ns string) string {
			value, _ := encryptSecret(recipients, ns, "", rand.Text())
			return value
		}
		patch := func(ns string, values map[string]string) {
			body, _ := json.Marshal(values)
			n.request(t, http.MethodPatch, "/api/v1/config/"+ns, string(body))
		}
		patch(namesNamespace, map[string]string{ns + "-ana": ana})
		patch(ns+"-from", map[string]string{"A": "copied", "B": "copied", "c.d": "copied"})
		patch(ns, map[string]string{"A": "1", "c/d": "1", "S": encrypt(ns), recipientsKey: own + " " + ana})
		n.put(t, ns, "A", "2")
		revision := n.lastEvent(t, ns).Revision
		s.writeText(ns+".env", "A=mine\n")
		expand := strings.NewReplacer("NS-", ns+"-", "NS", ns, "PUBLIC", public,
			"REVISION", fmt.Sprint(revision), "BEFORE", fmt.Sprint(revision-1)).Replace

		target := ns
		key := tc.key
		value := expand(tc.value)
		if strings.HasPrefix(key, "NS-") {
			target = namesNamespace
			key = expand(key)
			value = ana + " " + value
		} else if value == secret {
			value = encrypt(ns)
		}
		var writes atomic.Int32
		proxy := newWriteProxy(t, n, func() {
			if int(writes.Add(1)) == tc.write+1 {
				n.put(t, target, key, value)
			}
		})
		s.env = append(s.env, "CONFMAN_URL="+proxy.url)
		reply := replyTo("[y/N] ", "y\n")
		if strings.HasPrefix(tc.line, "import") { // it starts again, and offers to replace the new secret
			reply = replyTo("Replace them? [y/n] ", "n\n")
		}
		code, out := s.runInTerminal(reply, strings.Fields(expand(tc.line))...)

		got := n.get(t, target, key).Value
		hasExpectedValue := got == value
		isSet := strings.HasPrefix(tc.line, "set") && tc.value == secret
		if isSet {
			name, _, _ := strings.Cut(strings.Fields(tc.line)[2], "=")
			got = n.get(t, ns, name).Value
			hasExpectedValue = isEncrypted(got)
		}
		if code != tc.wantCode || !hasExpectedValue {
			t.Errorf("%s, with a write to %s: got exit code %d and the value %q, want %d\n%s", tc.line, key, code, got, tc.wantCode, out)
		}
	}
}

// TestConcurrentKeySet checks that "key set" does not undo a demotion or a removal.
func TestConcurrentKeySet(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	const path = "/api/v1/keys/ci"
	for method, body := range map[string]string{http.MethodPut: `{"role":"reader"}`, http.MethodDelete: ""} {
		n.request(t, http.MethodPut, path, `{"role":"admin"}`)
		proxy := newWriteProxy(t, n, func() { n.request(t, method, path, body) })
		newShell(t, adminKey, proxy).mustFail(1, "concurrently", "key", "set", "ci", "-expires", "90d")
		if keys := newShell(t, adminKey, n).mustRun("key"); regexp.MustCompile(`(?m)^ci +admin`).MatchString(keys) {
			t.Errorf("after a concurrent %s: got\n%s", method, keys)
		}
	}
}

// TestConcurrentBatchedUndo checks that a restore in several writes stops at a write in between.
func TestConcurrentBatchedUndo(t *testing.T) {
	slowTest(t)
	t.Parallel()
	n, ns := startCluster(t, 1, stableLeader).nodes[0], "web" // a full batch can take many seconds
	n.put(t, ns, "z", "old")
	past := fmt.Sprint(ns, "@", n.lastEvent(t, ns).Revision)
	values := map[string]string{}
	for i := range maxChanges {
		values[fmt.Sprint(i)] = ""
	}
	body, _ := json.Marshal(values)
	n.patch(t, ns, string(body))
	n.put(t, ns, "z", "new")
	before := n.lastEvent(t, ns).Revision

	proxy := newWriteProxy(t, n, func() {
		if n.lastEvent(t, ns).Revision == before+1 { // the first batch may have taken several attempts
			n.put(t, ns, "z", "concurrent")
		}
	})
	code, _, stderr := newShell(t, adminKey, proxy).run("", "undo", past, "-y")
	if got := n.get(t, ns, "z").Value; code != 1 || got != "concurrent" || !strings.Contains(stderr, "batch 2 of 2") {
		t.Errorf("got exit code %d, %q and the value %q; want the second batch to fail", code, stderr, got)
	}
}

// TestLongPaste checks that no command stores a line that the terminal has cut.
func TestLongPaste(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	s.mustRun("set", "long-paste", "AGE_RECIPIENTS="+s.newAgeKey("age.key"))
	paste := func(text string, args ...string) (code int, out string) {
		var typing sync.WaitGroup
		defer typing.Wait()
		ptmx, tty := openTerminal(t)
		defer ptmx.Close()
		defer tty.Close()
		go io.Copy(io.Discard, ptmx)
		typing.Go(func() { ptmx.WriteString(text) })
		cmd := s.command(args...)
		cmd.Stdin = tty
		output, _ := cmd.CombinedOutput()
		return cmd.ProcessState.ExitCode(), string(output)
	}

	limit := 4000
	long := strings.Repeat("k", 6000)
	if onMacOS {
		limit = 1000
		long = long[:1010] // a full line would not accept the newline either
	}
	const erase, endOfFile = "\x7f", "\x04"
	for _, tc := range []struct{ line, typed string }{
		{"set long-paste -secret A", long + "\n"},
		{"set long-paste -secret A", long + erase + erase + "\n"},
		{"set long-paste -f A=/dev/stdin", long + "\n" + endOfFile},
		{"import long-paste - -format env", "B=1\nA=" + long + "\n" + endOfFile},
		{"login " + n.url, long + "\n"},
	} {
		if code, out := paste(tc.typed, strings.Fields(tc.line)...); code == 0 || !strings.Contains(out, "<FILE") {
			t.Errorf("%s: got exit code %d, %.200q; want a refusal that recommends a file", tc.line, code, out)
		}
	}
	if entries := n.entriesByKey(t, "long-paste"); len(entries) != 1 {
		t.Errorf("got %d keys, want only the recipients", len(entries))
	}

	if code, out := paste(long[:limit]+"\n", "set", "long-paste", "-secret", "A"); code != 0 {
		t.Errorf("%d bytes: got exit code %d, %q", limit, code, out)
	}
	s.wantExit(0, long, "set long-paste -secret B")
	for key, want := range map[string]int{"A": limit, "B": len(long)} {
		if got := s.mustRun("get", "long-paste", key); strings.TrimSpace(got) != long[:want] {
			t.Errorf("%s has %d bytes, want %d", key, len(got), want)
		}
	}
}

// Tests of the requests that "confman apply" sends. Its other tests are in testdata/script.

// TestApplyRequests puts a proxy in front of a node. It checks that apply does not search the
// store, and that -rollback covers a write that fails after the dry runs have passed, and warns in
// advance about a node that is down.
func TestApplyRequests(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const first, second = "apply-requests-1", "apply-requests-2"
	n.put(t, "apply-requests-rules", rulesKey, first)
	n.put(t, "apply-requests-rules", "A", "1..2")
	n.put(t, first, "A", "1")
	n.put(t, second, "A", "1")

	var isNodeDown atomic.Bool
	target, _ := url.Parse(n.url)
	forward := httputil.NewSingleHostReverseProxy(target)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch query := r.URL.Query(); {
		case r.URL.Path == "/api/v1/search":
			t.Error("apply searched the store")
		case isNodeDown.Load() && strings.HasSuffix(r.URL.Path, "/programs"):
			w.Header().Set("Confman-Node", "node1")
			fmt.Fprint(w, `{"items":[],"unreadNodes":["node3"]}`)
			return
		case r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, second) && !query.Has("dry-run"):
			r.Header.Set("If-Match", `"1"`) // as after a concurrent write
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	s := newShell(t, adminKey, &node{url: proxy.URL})
	dir := t.TempDir()

	writeFile(t, filepath.Join(dir, first+".env"), "A=3\n")
	s.mustFailAfterPreview(t, 2, "A must be 1..2", "apply", "-n", dir)

	writeFile(t, filepath.Join(dir, first+".env"), "A=2\n")
	writeFile(t, filepath.Join(dir, second+".env"), "A=2\n")
	s.mustFailAfterPreview(t, 1, "undoing "+first+"; rolled back", "apply", "-y", dir, "-wait", "1m", "-rollback")
	if got := s.mustRun("get", first, "A"); got != "1" {
		t.Errorf("A = %q after the rollback, want 1", got)
	}
	s.mustFailAfterPreview(t, 1, "applied: "+first+"; remaining: "+second, "apply", "-y", dir)

	isNodeDown.Store(true)
	code, _, stderr := s.run("", "set", first, "A=1", "-wait", "1ms", "-rollback")
	if code != 1 || !strings.Contains(stderr, "node3; the rollout is not complete") || !strings.Contains(stderr, "node3; rolled back") {
		t.Errorf("with a node down: got exit status %d, stderr %q; want a warning and a rollback", code, stderr)
	}
}

// TestApplyCompilesRulesOnce counts allocations, of which compiling a rule takes dozens.
func TestApplyCompilesRulesOnce(t *testing.T) {
	rules := map[string]typedValue{rulesKey: {Value: "web"}}
	p := plan{namespaceFile: namespaceFile{ns: "web"}}
	const count = 200
	for i := range count {
		key := fmt.Sprint("URL_", i)
		rules[key] = typedValue{Value: `https://\S+`}
		p.differences = append(p.differences, difference{Key: key, To: &entry{Value: "https://example.com"}})
	}
	sets := []*ruleSet{newRuleSet("rules", rules)}
	check := func() { p.ruleProblems(sets, new(ruleCompiler)) }
	if allocs := testing.AllocsPerRun(1, check); allocs > 20*count {
		t.Errorf("checking %d values took %v allocations", count, allocs)
	}

	p.desired = rules // the same values are now checked as rules
	if allocs := testing.AllocsPerRun(1, check); allocs > 20*count {
		t.Errorf("checking %d rules took %v allocations", count, allocs)
	}
}

// Tests of import and export that testdata/script/import.txtar cannot express.

func TestSuggestImport(t *testing.T) {
	t.Parallel()
	for input, want := range map[string]fileFormat{
		`{"a":{"b":1}}`:                      formatJSON,
		"{\"a\":1, // why\n}":                formatJSON,
		"server:\n  port: 80\n":              formatYAML,
		"# why\r\n---\r\n- a\r\n":            formatYAML,
		"[server]\nport = 80\n":              formatTOML,
		"title = \"x\"\n":                    formatTOML,
		"spring.datasource.url=x\n":          formatProperties,
		`url=https\://shop`:                  formatProperties,
		"! why\nkey value\n":                 formatProperties,
		`{"a":1,"b":[{}]}`:                   "",
		`{"a":`:                              "",
		`[{"key":"web/a.b","value":"MQ=="}]`: "",
		"A=1\nexport b='x.y=1'\nC = \"3\"\n": "",
		"A='\nserver:\n[x]\na.b=1\n'\nB=2":   "",
		"A=1\ufeffB=2":                       "",
		"":                                   "",
	} {
		got := suggestImport("web", "", []byte(input))
		isExpected := got == ""
		if want != "" {
			isExpected = strings.Contains(got, "-format "+string(want))
		}
		if !isExpected {
			t.Errorf("%q: got %q, want the format %q", input, got, want)
		}
	}
}

// FuzzParseTyped checks that the body that clients send for an import decodes to what they encoded.
func FuzzParseTyped(f *testing.F) {
	f.Add(`{"a/b":{"value":"null","type":"json"},"c":{"value":""}}`)
	f.Add(`{"a":null}`)
	f.Fuzz(func(t *testing.T, body string) {
		values, err := parseTyped([]byte(body))
		if err != nil {
			return
		}
		b, err := marshalTyped(values)
		if again, _ := parseTyped(b); err != nil || !maps.Equal(values, again) {
			t.Errorf("got %v, %v; want %v", again, err, values)
		}
	})
}

func TestImportOffersEncryption(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	s.mustRun("set", "import-offer", recipientsKey+"="+"age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p")
	path := filepath.Join(t.TempDir(), "app.yaml")
	if err := os.WriteFile(path, []byte("db: {password: Tr0ub4dor3, host: h}"), 0o600); err != nil {
		t.Fatal(err)
	}
	accept := func(printed string) string {
		if strings.Contains(printed, "look like passwords: db/password. Encrypt them?") {
			return "y\n"
		}
		return ""
	}
	code, out := s.runInTerminal(accept, "import", "import-offer", path)
	if code != 0 || strings.Contains(out, "Tr0ub4dor3") || !isEncrypted(n.get(t, "import-offer", "db/password").Value) {
		t.Errorf("got exit code %d and %q, want db/password encrypted", code, out)
	}
}

// BenchmarkImportExport measures both commands, including process start, with the most keys that one
// revision can hold. The target is two seconds each.
func BenchmarkImportExport(b *testing.B) {
	keys := maxChanges
	if testing.Short() {
		keys = 100
	}
	values := map[string]typedValue{}
	for i := range keys {
		values[fmt.Sprintf("service%d/setting%d", i/50, i%50)] = typedValue{fmt.Sprintf("value number %d", i), "string"}
	}
	s := newShell(b, adminKey, startCluster(b, 1).leader())
	for _, name := range formatNames {
		text, err := renderDocument(fileFormat(name), values)
		if fileFormat(name) == formatEnv {
			text, err = exportEnvFile(values)
		}
		if err != nil {
			b.Fatal(err)
		}
		ns, round := "", 0
		b.Run("import/format="+name, func(b *testing.B) {
			for b.Loop() {
				ns, round = fmt.Sprint(name, round), round+1
				if code, _, stderr := s.run(string(text), "import", ns, "-", "-format", name); code != 0 {
					b.Fatal(stderr)
				}
			}
		})
		b.Run("export/format="+name, func(b *testing.B) {
			if ns == "" {
				b.Skip("needs the import")
			}
			for b.Loop() {
				if _, stdout, stderr := s.run("", "export", ns, "-format", name); len(stdout) != len(text) {
					b.Fatalf("got %d bytes, want %d: %s", len(stdout), len(text), stderr)
				}
			}
		})
	}
}
