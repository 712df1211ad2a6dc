// Test helpers that run the CLI, with or without a terminal, and give it private keys.

package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"
)

// A shell runs the CLI as a subprocess, with its own directory and environment.
type shell struct {
	tb   testing.TB
	dir  string // working directory and home directory
	env  []string
	ptmx *os.File // the user's side of the latest terminal
}

// newShell returns a shell that uses the given API key and nodes.
func newShell(tb testing.TB, key string, nodes ...*node) *shell {
	tb.Helper()
	skipIfShort(tb)
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.url)
	}
	dir := tb.TempDir()
	env := []string{
		"CONFMAN_NODE=" + manualNode, "CONFMAN_URL=" + strings.Join(urls, ","), "CONFMAN_KEY=" + key,
		"CI=",
	}
	return &shell{tb: tb, dir: dir, env: append(env, homeEnv(dir)...)}
}

// homeEnv returns the variables that put all of a user's files in home. Go ignores XDG_* on macOS.
func homeEnv(home string) []string {
	return []string{"HOME=" + home, "XDG_CONFIG_HOME=" + configDirIn(home), "XDG_CACHE_HOME=" + cacheDirIn(home)}
}

// configDirIn returns what os.UserConfigDir returns under homeEnv.
func configDirIn(home string) string {
	if onMacOS {
		return filepath.Join(home, "Library", "Application Support")
	}
	return filepath.Join(home, "config")
}

// cacheDirIn returns what os.UserCacheDir returns under homeEnv.
func cacheDirIn(home string) string {
	if onMacOS {
		return filepath.Join(home, "Library", "Caches")
	}
	return filepath.Join(home, "cache")
}

// command returns a CLI command that has not been started.
func (s *shell) command(args ...string) *exec.Cmd {
	s.tb.Helper()
	exe := executable(s.tb)
	cmd := exec.Command(exe, args...)
	cmd.Dir, cmd.Env = s.dir, slices.Concat(os.Environ(), childRuntimeEnv(s.tb), s.env)
	return cmd
}

// run runs the CLI and returns its exit code and output. It retries after a response timeout, which
// a busy machine can cause.
func (s *shell) run(stdin string, args ...string) (code int, stdout, stderr string) {
	s.tb.Helper()
	for range 3 {
		var outBuf, errBuf bytes.Buffer
		cmd := s.command(args...)
		cmd.Stdin = strings.NewReader(stdin)
		cmd.Stdout = &outBuf
		cmd.Stderr = &errBuf
		if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
			s.tb.Fatal(err)
		}
		code = cmd.ProcessState.ExitCode()
		stdout = outBuf.String()
		stderr = errBuf.String()
		if !strings.Contains(stderr, "timeout awaiting response headers") {
			break
		}
	}
	return code, stdout, stderr
}

// slowServerPattern matches the notes that commands print when the server is slow.
const slowServerPattern = `write outcome unknown.*|.*; retrying for .*|.*the result may be stale.*`

// benignNotes matches the notes that a successful command may print.
var benignNotes = regexp.MustCompile(`(?m)^confman: (?:\S+ is a new namespace|without -probe, .*|this command ignores changes, because it has no terminal .*|` + slowServerPattern + `)\n`)

// errorText returns stderr without benign notes and without the usage text.
func errorText(stderr string) string {
	text, _, _ := strings.Cut(benignNotes.ReplaceAllString(stderr, ""), "Usage: confman ")
	return text
}

// isOneLineError reports whether a command printed nothing but a one-line error containing phrase.
func isOneLineError(stdout, stderr, phrase string) bool {
	text := errorText(stderr)
	return stdout == "" && strings.Count(text, "\n") == 1 && strings.Contains(text, phrase)
}

// mustRun runs a command that must succeed without warnings, and returns its standard output.
func (s *shell) mustRun(args ...string) string {
	s.tb.Helper()
	code, stdout, stderr := s.run("", args...)
	if code != 0 || benignNotes.ReplaceAllString(stderr, "") != "" {
		s.tb.Errorf("confman %q: got exit code %d, stderr %q; want silent success", args, code, stderr)
	}
	return stdout
}

// mustFail runs a command that must exit with wantCode and a one-line error containing phrase.
func (s *shell) mustFail(wantCode int, phrase string, args ...string) {
	s.tb.Helper()
	code, stdout, stderr := s.run("", args...)
	if code != wantCode || !isOneLineError(stdout, stderr, phrase) {
		s.tb.Errorf("confman %q: got exit code %d, stdout %q, stderr %q; want %d and one line with %q",
			args, code, stdout, stderr, wantCode, phrase)
	}
}

// mustFailAfterPreview is like mustFail, for a command that prints to standard output first.
func (s *shell) mustFailAfterPreview(t *testing.T, wantCode int, phrase string, args ...string) {
	t.Helper()
	code, stdout, stderr := s.run("", args...)
	if code != wantCode || stdout == "" || !strings.Contains(stderr, phrase) {
		t.Errorf("confman %q: got exit code %d, stdout %q, stderr %q; want %d, some output and %q",
			args, code, stdout, stderr, wantCode, phrase)
	}
}

// openTerminal opens a pseudoterminal. The test types on ptmx, and the program uses tty.
func openTerminal(tb testing.TB) (ptmx, tty *os.File) {
	tb.Helper()
	// os.OpenFile would add it to Go's poller, which cannot watch it on macOS.
	fd, err := syscall.Open("/dev/ptmx", syscall.O_RDWR|syscall.O_NOCTTY|syscall.O_CLOEXEC, 0)
	if err != nil {
		tb.Fatal(err)
	}
	ptmx = os.NewFile(uintptr(fd), "/dev/ptmx")
	path, err := unlockTerminal(fd)
	if err != nil {
		tb.Fatal(err)
	}
	tty, err = os.OpenFile(path, os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		tb.Fatal(err)
	}
	return ptmx, tty
}

// runInTerminal runs the CLI on a terminal. It calls reply with the output so far until reply
// returns some text, and then types that text.
func (s *shell) runInTerminal(reply func(printed string) string, args ...string) (code int, out string) {
	s.tb.Helper()
	return s.runInTerminalWithStdin(nil, reply, args...)
}

// runInTerminalWithStdin is like runInTerminal, but redirects standard input unless stdin is nil.
func (s *shell) runInTerminalWithStdin(stdin io.Reader, reply func(printed string) string, args ...string) (code int, out string) {
	s.tb.Helper()
	ptmx, tty := openTerminal(s.tb)
	defer ptmx.Close()
	s.ptmx = ptmx
	cmd := s.command(args...)
	cmd.Stdin = tty
	cmd.Stdout = tty
	cmd.Stderr = tty
	if stdin != nil {
		cmd.Stdin = stdin
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: 1}
	err := cmd.Start()
	tty.Close()
	if err != nil {
		s.tb.Fatal(err)
	}
	defer time.AfterFunc(waitTimeout, func() { cmd.Process.Kill() }).Stop() // in case of an unexpected prompt
	for b := make([]byte, 4096); ; {                                        // until every process has closed the terminal
		n, err := ptmx.Read(b)
		out += string(b[:n])
		if reply != nil {
			if text := reply(out); text != "" {
				ptmx.WriteString(text)
				reply = nil
			}
		}
		if err != nil {
			break
		}
	}
	cmd.Wait()
	return cmd.ProcessState.ExitCode(), out
}

// binDir returns a directory for $PATH that holds confman and four helpers for shell scripts:
//
//	note TEXT    append a line to the file "notes"
//	noted TEXT   wait until that file contains TEXT
//	ready        signal that the test may change a setting
//	go           wait until the test has done so
func (s *shell) binDir() string {
	s.tb.Helper()
	exe := executable(s.tb)
	dir := filepath.Join(s.dir, "bin")
	if err := os.Mkdir(dir, 0o700); errors.Is(err, os.ErrExist) {
		return dir
	}
	if err := os.Symlink(exe, filepath.Join(dir, "confman")); err != nil {
		s.tb.Fatal(err)
	}
	for name, script := range map[string]string{
		"note":  `echo "$*" >>notes`,
		"ready": `note ready`,
		"go":    `until [ -e gone ]; do sleep 0.1; done`,
		"noted": `until grep -qs "$1" notes; do sleep 0.1; done`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			s.tb.Fatal(err)
		}
	}
	return dir
}

// wantExit runs a command, and checks its exit code and phrases in its output.
func (s *shell) wantExit(code int, stdin, line string, phrases ...string) (stdout string) {
	s.tb.Helper()
	got, stdout, stderr := s.run(stdin, strings.Fields(line)...)
	if got != code {
		s.tb.Fatalf("confman %s: got exit code %d, want %d\n%s%s", line, got, code, stdout, stderr)
	}
	for _, phrase := range phrases {
		if !strings.Contains(stdout+stderr, phrase) {
			s.tb.Errorf("confman %s: want %q in\n%s%s", line, phrase, stdout, stderr)
		}
	}
	return stdout
}

// newHomeShell returns a shell with an empty home directory and no server or API key.
func newHomeShell(t *testing.T) *shell {
	home := t.TempDir()
	env := []string{"CONFMAN_NODE=" + manualNode, "CONFMAN_URL=", "CONFMAN_KEY="}
	return &shell{tb: t, dir: home, env: append(env, homeEnv(home)...)}
}

// replaceFile replaces a file in the shell's directory atomically, as a kubelet does.
func (s *shell) replaceFile(name, content string) {
	path := filepath.Join(s.dir, name)
	writeFile(s.tb, path+".new", content)
	if err := os.Rename(path+".new", path); err != nil {
		s.tb.Fatal(err)
	}
}

func (s *shell) writeText(name, text string) { writeFile(s.tb, filepath.Join(s.dir, name), text) }

// newAgeKey switches the shell to a private key file, creating it if necessary, and returns the
// public key.
func (s *shell) newAgeKey(name string) (public string) {
	s.tb.Helper()
	file := filepath.Join(s.dir, name)
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE="+file)
	_, public, _ = s.run("", "-keygen", "age")
	if !strings.HasPrefix(public, "age1") {
		s.tb.Fatalf("-keygen age: got %q, want a public key", public)
	}
	if again := s.mustRun("-keygen", "age"); again != public {
		s.tb.Errorf("second -keygen age: got %q, want %q", again, public)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		s.tb.Errorf("private key file: got %v, %v; want mode 0600", info, err)
	}
	return strings.TrimSpace(public)
}

// okWithStderr runs a command that must succeed and print a phrase to standard error.
func (s *shell) okWithStderr(phrase, stdin string, args ...string) {
	s.tb.Helper()
	if code, _, stderr := s.run(stdin, args...); code != 0 || !strings.Contains(stderr, phrase) {
		s.tb.Errorf("confman %q: got exit code %d, %q; want 0 and %q", args, code, stderr, phrase)
	}
}

// resetHome gives the shell an empty home directory, outside CI and containers.
func (s *shell) resetHome() {
	home := s.tb.TempDir()
	s.env = append(s.env, "HOME="+home, "XDG_CONFIG_HOME="+configDirIn(home),
		"CI=", "TEST_IS_HOST=1", "KUBERNETES_SERVICE_HOST=", "CONFMAN_AGE_KEY_FILE=")
}

// replyTo returns a callback for runInTerminal that types reply once prompt has appeared.
func replyTo(prompt, reply string) func(string) string {
	return func(printed string) string {
		if strings.Contains(printed, prompt) {
			return reply
		}
		return ""
	}
}

// wantInTerminal runs a command on a terminal, checks its exit code and a phrase in its output, and
// returns the output.
func (s *shell) wantInTerminal(wantCode int, phrase string, reply func(string) string, args ...string) string {
	s.tb.Helper()
	code, out := s.runInTerminal(reply, args...)
	if code != wantCode || !strings.Contains(out, phrase) {
		s.tb.Errorf("confman %q: got exit code %d, %q; want %d and %q", args, code, out, wantCode, phrase)
	}
	return out
}

// These match what "key add" prints on a terminal: a sign-in link, and the two lines for a host.
var (
	printedLinkPattern   = regexp.MustCompile(`https?://[^\s,]*#key= ?cm_[\w/=-]+`)
	hostVariablesPattern = regexp.MustCompile(`(?m)^(CONFMAN_URL=\S+)\r?\n(CONFMAN_KEY=\S+)`)
)

// helpText returns the output of confman -help.
func helpText(t *testing.T) string {
	t.Helper()
	exe := executable(t)
	cmd := exec.Command(exe, "-help")
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+manualNode)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

func newIdentity(tb testing.TB) *age.X25519Identity {
	tb.Helper()
	//lint:ignore SA1019 This is what "confman -keygen age" generates.
	id, err := age.GenerateX25519Identity()
	if err != nil {
		tb.Fatal(err)
	}
	return id
}

// openWith decrypts a secret without any of Confman's code.
func openWith(id age.Identity, secret string) (plaintext string, ok bool) {
	r, err := age.Decrypt(armor.NewReader(strings.NewReader(secret)), id)
	if err != nil {
		return "", false
	}
	b, err := io.ReadAll(r)
	return string(b), err == nil
}
