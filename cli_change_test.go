package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestClientDaily goes through the commands that change many settings, and those that look at several namespaces.
func TestClientDaily(t *testing.T) {
	notShort(t)
	t.Parallel()
	c := newCluster(t, 1, addKey("cm_test_limited_2xTnVb7kQm5wRz", "Daily", "reader", "Namespaces", []string{"web", "common"}))
	c.start()
	n := c.nodes[0]
	s := newShell(t, adminKey, n)
	writeFile(t, filepath.Join(s.dir, "key.pem"), "line 1\nline 2\n")
	s.ok("set", "common", "LOG=info", "PORT=80")
	s.ok("set", "web", "PORT=8080", "db/host=a b", "-f", "KEY=key.pem")
	if e := n.get(t, "web", "KEY"); e.Value != "line 1\nline 2\n" {
		t.Errorf("-f has set %+v", e)
	}
	if code, _, log := s.call("", "set", "web", "FILE=@key.pem"); code != 0 || !strings.Contains(log, "-f FILE=key.pem") {
		t.Errorf("set FILE=@key.pem: %d, %s", code, log)
	}
	s.fails(2, `"world" is not KEY=VALUE`, "set", "web", "GREETING=hello", "world")

	if out := s.ok("get", "common,web", "-map"); out != `{"DB_HOST":"a b","FILE":"@key.pem","KEY":"line 1\nline 2\n","LOG":"info","PORT":"8080"}`+"\n" {
		t.Errorf("get of two layers prints %s", out)
	}
	if out := s.ok("get", "common,web", "PORT"); out != "8080" {
		t.Errorf("get of one setting of two layers prints %s", out)
	}
	if code, out, log := s.call("", "diff", "common", "common,web"); code != 1 || !strings.Contains(out, "- PORT=80\n+ PORT=8080\n") || strings.Contains(out, "LOG") {
		t.Errorf("diff of layers: %d, %q, %s", code, out, log)
	}

	// copy deletes nothing, and asks.
	s.ok("set", "live", "OWN=1", "PORT=1")
	s.fails2(t, 1, "-y", "copy", "web", "live")
	if out := s.ok("copy", "web", "live", "PORT", "DB_HOST", "-y"); !strings.HasSuffix(out, "2 changed, revision 5\n") {
		t.Errorf("copy prints %q", out)
	}
	if out := s.ok("get", "live"); out != "DB_HOST='a b'\nOWN=1\nPORT=8080\n" {
		t.Errorf("after copy there is %s", out)
	}

	s.ok("set", "own", "http_proxy=a", "HTTP_PROXY=b")
	if out := s.ok("get", "common,own", "http_proxy"); out != "a" {
		t.Errorf("get of a key with a name of its own prints %s", out)
	}
	s.fails(2, "the namespace is missing", "set", "EMAIL=ana@example.com")

	// rm takes several settings, or all.
	s.fails(1, "live has no setting NONE, so nothing was changed; confman get live lists those that there are", "rm", "live", "PORT", "NONE")
	if out := s.ok("rm", "live", "PORT", "DB_HOST"); !strings.HasPrefix(out, "2 changed") {
		t.Errorf("rm of two settings prints %q", out)
	}
	for from := range 2 { // more than one request may delete
		var lines strings.Builder
		for i := range maxChanges/2 + 1 {
			fmt.Fprintf(&lines, "K%d_%d=\n", from, i)
		}
		n.ask(t, "PATCH", "/api/v1/config/large?raw", lines.String())
	}
	if code, out, log := s.call("", "rm", "large", "-y"); code != 0 || !strings.Contains(out, "large is deleted") {
		t.Errorf("rm of a large namespace: %d, %.100q, %s", code, out, log)
	}
	s.fails2(t, 1, "-y", "rm", "web")
	if out := s.ok("rm", "web", "-y"); !strings.Contains(out, "web is deleted") {
		t.Errorf("rm of a namespace prints %q", out)
	}
	if out := s.ok("ls"); !strings.Contains(out, "common     2") || strings.Contains(out, "web") {
		t.Errorf("ls prints %q", out)
	}
	if out := s.ok("list", "comm"); !strings.Contains(out, "common") || strings.Contains(out, "live") {
		t.Errorf("ls of a prefix prints %q", out)
	}

	// Without a namespace log shows all that the key may read.
	if out := s.ok("log"); strings.Count(out, "\n") < 12 || !strings.Contains(out, "  live  PORT  ") || strings.Contains(out, " ago ") {
		t.Errorf("log of everything prints %q", out)
	}
	s.env[2] = "CONFMAN_KEY=cm_test_limited_2xTnVb7kQm5wRz"
	if out := s.ok("log"); !strings.Contains(out, "  common  LOG  ") || strings.Contains(out, "live") {
		t.Errorf("log of a limited key prints %q", out)
	}
	s.env[2] = "CONFMAN_KEY=" + adminKey

	// A backup replaces the file only when it is whole.
	file := filepath.Join(s.dir, "b.backup")
	writeFile(t, file, "old")
	s.ok("backup", file)
	good, err := os.ReadFile(file)
	if err != nil || !strings.HasPrefix(string(good), "confman-backup 1 ") {
		t.Errorf("the backup is %.40q, %v", good, err)
	}
	s.env[1] = "CONFMAN_URL=" + unreachable
	if code, _, _ := s.call("", "backup", file); code != 1 {
		t.Errorf("a backup of nothing: exit status %d", code)
	}
	if again, err := os.ReadFile(file); err != nil || len(again) != len(good) {
		t.Errorf("a failed backup leaves %d bytes of %d, %v", len(again), len(good), err)
	}
	s.env[1] = "CONFMAN_URL=" + n.url

	// A long reason is shortened.
	s.ok("set", "common", "LOG=debug", "--message", strings.Repeat("why\n", 300))
	if e := n.newest(t, "common"); len([]rune(e.Comment)) != 500 {
		t.Errorf("the trail has a comment of %d characters", len([]rune(e.Comment)))
	}
}

// unreachable is an address where nobody listens.
const unreachable = "http://127.0.0.1:1"

// fails2 is fails for a command that prints what it would do first.
func (s *shell) fails2(t *testing.T, want int, why string, args ...string) {
	t.Helper()
	code, out, log := s.call("", args...)
	if code != want || out == "" || !strings.Contains(log, why) {
		t.Errorf("confman %q: exit status %d, %q, %q; want %d and %q", args, code, out, log, want, fmt.Sprint(why))
	}
}

// TestLongComment checks that -m warns if, and only if, it truncates the comment.
func TestLongComment(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	for _, size := range []int{maxComment, maxComment + 1} {
		comment := strings.Repeat("é", size) + "\n"
		code, _, log := s.call("", "set", "long-comment", fmt.Sprint("A=", size), "-m", comment)
		if code != 0 || strings.Contains(log, "500 characters") != (size > maxComment) {
			t.Errorf("%d characters: exit status %d, %q", size, code, log)
		}
	}
}

// TestPromptOnStderr checks that the y/N prompt stays out of redirected standard output.
func TestPromptOnStderr(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, common(t).leader())
	s.ok("set", "prompt-from", "A=1")
	ptmx, tty := openTerminal(t)
	defer ptmx.Close()
	defer tty.Close()
	if _, err := ptmx.WriteString("y\n"); err != nil {
		t.Fatal(err)
	}
	var out, log strings.Builder
	cmd := s.command("copy", "prompt-from", "prompt-to")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, &out, &log
	err := cmd.Run()
	if err != nil || strings.Contains(out.String(), "[y/N]") || !strings.Contains(log.String(), "[y/N]") {
		t.Errorf("copy: %v, stdout %q, stderr %q", err, &out, &log)
	}
}
