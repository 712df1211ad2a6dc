package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
)

func TestServerAddresses(t *testing.T) {
	t.Parallel()
	for _, m := range []struct{ text, want, key string }{
		{"http://127.0.0.1:5000/#key=cm_x", "http://127.0.0.1:5000", "cm_x"},
		{"http://a:5000 http://b:5000", "http://a:5000 http://b:5000", ""},
		{"a:5000, b:5000/", "http://a:5000 http://b:5000", ""},
		{"127.0.0.1", "http://127.0.0.1:5000", ""},
		{"::1:5000", "http://[::1]:5000", ""},
		{"::1", "http://[::1]:5000", ""},
		{"https://intranet/confman/", "https://intranet/confman", ""},
		{"confman.example.com", "http://confman.example.com:5000", ""},
		{"ftp://a", "", ""},
		{"", "", ""},
		{"2001:db8::1:5000:http", "", ""},
	} {
		server, err := parseAddresses(m.text)
		if diff := gocmp.Diff(m.want, strings.Join(server.urls, " ")); diff != "" || server.key != m.key || (err != nil) != (m.want == "") {
			t.Errorf("%q: key %q, %v (-want +got):\n%s", m.text, server.key, err, diff)
		}
	}
}

// TestServerMeant: if more than one server could be meant, a change names the one that it was made at, and an error says why that one was asked.
func TestServerMeant(t *testing.T) {
	t.Parallel()
	n := common(t).leader()
	s := newHome(t)
	s.call(adminKey, "login", n.url)
	host := strings.TrimPrefix(n.url, "http://")
	if out := s.ok("set", "server-meant", "A=1"); !strings.HasSuffix(out, " at "+host+"\n") { // and nothing on standard error
		t.Errorf("with one login set prints %q", out)
	}

	other, _ := answering(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Write([]byte(`{"actor":"ana","role":"admin"}`))
	})
	s.call(adminKey, "login", other)
	s.call(adminKey, "login", n.url)
	const which = "confman: this is for %s, the server of the last login\n"
	code, out, log := s.call("", "set", "server-meant", "A=2")
	if code != 0 || !strings.HasSuffix(out, " at "+host+"\n") || log != fmt.Sprintf(which, host) {
		t.Errorf("with two logins set ends with %d, %q, %q", code, out, log)
	}
	code, out = s.terminal(func(printed string) string {
		if strings.HasSuffix(printed, "[y/N] ") && strings.Contains(printed, "this is for "+host) {
			return "y\n"
		}
		return ""
	}, "undo", "server-meant@-0s", "A")
	if code != 0 || !strings.Contains(out, "nothing to change") {
		t.Errorf("undo on a terminal: exit status %d, %q", code, out)
	}

	// A server was tried here once.
	if err := os.MkdirAll(filepath.Join(s.dir, "data", "node1"), 0o700); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(s.dir, "data", "node1", adminKeyFile), wrongKey)
	writeFile(t, filepath.Join(s.dir, "data", "node1", addressFile), unreachable)
	code, _, log = s.call("", "set", "server-meant", "A=3")
	if code != 1 || !strings.Contains(log, "; this is the server that was started here, and CONFMAN_URL names another one\n") {
		t.Errorf("where a server was started once, set ends with %d, %q", code, log)
	}
}

// TestOthersDataDirectory checks that only its owner and root use the server found in ./data.
func TestOthersDataDirectory(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("needs root to run as other users")
	}
	const owner, other = 65533, 65534
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	url, asked := answering(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		fmt.Fprint(w, `{"items":[]}`)
	})
	s := newHome(t)
	dir := filepath.Join(s.dir, "data", "node1")
	must(os.MkdirAll(dir, 0o755))
	held, err := lockDir(dir)
	must(err)
	defer held.Close()
	writeFile(t, filepath.Join(dir, adminKeyFile), adminKey)
	writeFile(t, filepath.Join(dir, addressFile), url)
	for _, name := range []string{adminKeyFile, addressFile, "lock"} {
		must(os.Chmod(filepath.Join(dir, name), 0o644))
		must(os.Chown(filepath.Join(dir, name), owner, owner))
	}
	for _, path := range []string{dir, filepath.Dir(dir), s.dir, filepath.Dir(s.dir)} {
		must(os.Chmod(path, 0o755))
	}
	program := filepath.Join(s.dir, "confman")
	if err := os.Link(s.command().Path, program); err != nil {
		t.Skip(err)
	}

	for uid, isUsed := range map[uint32]bool{0: true, owner: true, other: false} {
		asked.Store(0)
		cmd := s.command("ls")
		cmd.Path = program
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		out, _ := cmd.CombinedOutput()
		if (asked.Load() > 0) != isUsed || strings.Contains(string(out), "another user") == isUsed {
			t.Errorf("user %d: %d requests, %q", uid, asked.Load(), out)
		}
	}
}
