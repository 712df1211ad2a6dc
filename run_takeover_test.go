// Tests that "confman run -file" loses no file and exposes no secret. See also testdata/script/run_file.txtar.

package main

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
)

// A project is a directory with a .env file that every user may read.
type project struct {
	*shell
	t    *testing.T
	n    *node
	ns   string
	path string
}

const ownEnvFile = "MINE=1\n"

func newProject(t *testing.T, ns string, secrets map[string]string) project {
	t.Parallel()
	n := sharedNode(t)
	p := project{shell: newMaskShell(t, n, ns, secrets), t: t, n: n, ns: ns}
	n.put(t, ns, "A", "1")
	p.path = filepath.Join(p.dir, ".env")
	p.writeText(".env", ownEnvFile)
	p.chmod(0o644)
	return p
}

func (p project) chmod(mode fs.FileMode) {
	if err := os.Chmod(p.path, mode); err != nil {
		p.t.Fatal(err)
	}
}

// install writes the file, and returns the copy that it has announced, or "".
func (p project) install(wantCode int, wantMode fs.FileMode, flags ...string) (saved, stderr string) {
	p.t.Helper()
	code, _, stderr := p.run("", append([]string{"run", "-once", "-file", ".env", p.ns}, flags...)...)
	info, err := os.Stat(p.path)
	if code != wantCode || err != nil || info.Mode() != wantMode {
		p.t.Fatalf("got exit code %d, %v, %v; want %d and %v: %s", code, info, err, wantCode, wantMode, stderr)
	}
	if paths := found(stderr, `(?m)[ '](/[^']*?replaced-[^\s']+)'?$`); paths != nil {
		saved = paths[0][strings.LastIndex(paths[0], " /")+1:]
	}
	return saved, stderr
}

// decrypt opens a copy with the shell's private key, without any of Confman's code.
func (p project) decrypt(saved string) string {
	p.t.Helper()
	identities, err := age.ParseIdentities(strings.NewReader(text(p.t, filepath.Join(p.dir, "age.key"))))
	if err != nil {
		p.t.Fatal(err)
	}
	r, err := age.Decrypt(strings.NewReader(text(p.t, saved)), identities...)
	if err != nil {
		p.t.Fatal(err)
	}
	b, _ := io.ReadAll(r)
	return string(b)
}

func TestTakeoverWithSecrets(t *testing.T) {
	p := newProject(t, "takeover-secrets", map[string]string{"PASSWORD": "hunter2"})
	saved, stderr := p.install(0, 0o640)
	if command := "age -d -i " + shellPath(filepath.Join(p.dir, "age.key")); !strings.Contains(stderr, command) {
		t.Errorf("got %q, want %s", stderr, command)
	}
	if got := p.decrypt(saved); got != ownEnvFile {
		t.Errorf("the copy has %q, want %q", got, ownEnvFile)
	}

	// Its own file needs no copy, and keeps a mode that was set afterwards.
	p.chmod(0o644)
	p.n.put(t, p.ns, "A", "2")
	if saved, _ := p.install(0, 0o644); saved != "" {
		t.Errorf("got the copy %s of an earlier run's file", saved)
	}

	// An edited one has secrets, even if the new contents have none.
	edited := text(t, p.path) + ownEnvFile
	p.writeText(".env", edited)
	p.mustRun("rm", p.ns, "PASSWORD")
	if saved, _ = p.install(0, 0o644); p.decrypt(saved) != edited {
		t.Errorf("the copy has %q, want %q", p.decrypt(saved), edited)
	}
	checkNoPlaintext(t, cacheDirIn(p.dir))
}

// TestTakeoverWithoutPrivateKey checks that a copy which cannot be encrypted stays out of the cache if
// it may hold secrets, and that only its owner can read it.
func TestTakeoverWithoutPrivateKey(t *testing.T) {
	p := newProject(t, "takeover-keyless", map[string]string{"PASSWORD": "hunter2"})
	p.install(0, 0o640)
	edited := text(t, p.path) + ownEnvFile
	p.writeText(".env", edited)
	p.mustRun("rm", p.ns, "PASSWORD")
	removeAll(t, filepath.Join(p.dir, "age.key"))

	saved, _ := p.install(0, 0o640)
	if info, err := os.Stat(saved); err != nil || info.Mode() != 0o600 || text(t, saved) != edited {
		t.Errorf("the copy %q: got %v, %v; want mode 0600 and %q", saved, info, err, edited)
	}
	checkNoPlaintext(t, cacheDirIn(p.dir))
}

// TestTakeoverBeforeSecrets checks that an inherited mode is no choice, even once the file is run's own.
func TestTakeoverBeforeSecrets(t *testing.T) {
	p := newProject(t, "takeover-later", nil)
	if saved, _ := p.install(0, 0o644); p.decrypt(saved) != ownEnvFile { // it may be another run's output
		t.Errorf("the copy has %q, want %q", p.decrypt(saved), ownEnvFile)
	}
	p.okWithStderr("", "hunter2", "set", p.ns, "-secret", "PASSWORD")
	p.install(0, 0o640)
}

func TestTakeoverOfLongName(t *testing.T) {
	p := newProject(t, "takeover-long", nil)
	name := strings.Repeat("n", 240) + ".env"
	p.writeText(name, ownEnvFile)
	p.wantExit(0, "", "run -once -file "+name+" "+p.ns, "replaced-")
}

func TestTakeoverKeepsGrantedMode(t *testing.T) {
	newProject(t, "takeover-mode", map[string]string{"PASSWORD": "hunter2"}).install(0, 0o644, "-mode", "0644")
}

// TestTakeoverRejected checks that the file is as it was if validation fails, and that not even its staged
// copy was public.
func TestTakeoverRejected(t *testing.T) {
	p := newProject(t, "takeover-rejected", map[string]string{"PASSWORD": "hunter2"})
	for _, file := range []string{`.env`, `"$CONFMAN_FILE"`} {
		_, stderr := p.install(1, 0o644, "-validate", "ls -l "+file+"; false")
		if got := text(t, p.path); got != ownEnvFile || !strings.Contains(stderr, "-rw-r-----") {
			t.Errorf("%s: got the contents %q, and %q", file, got, stderr)
		}
	}
	if saved, _ := p.install(0, 0o640); p.decrypt(saved) != ownEnvFile {
		t.Errorf("the copy has %q, want %q", p.decrypt(saved), ownEnvFile)
	}
}

// TestTakeoverWithoutCache checks that a service still starts and loses nothing, and copies the file once.
func TestTakeoverWithoutCache(t *testing.T) {
	p := newProject(t, "takeover-uncached", nil)
	p.env = append(p.env, homeEnv(p.path)...) // not a directory
	svc := p.startService("-healthy", "0s", "-file", p.path, p.ns, "--", "sh", "-c", `. "$0"; LEVEL=$A; `+noteScript, p.path)
	svc.waitForNote("1")
	p.n.put(t, p.ns, "A", "2")
	svc.waitForNote("2")
	if copies := globIn(p.dir, ".replaced-*"); len(copies) != 1 || p.decrypt(copies[0]) != ownEnvFile {
		t.Errorf("got the copies %q, want one of the original", copies)
	}
}

// TestJobsWithoutCache checks that one job after another copies only what someone else has written.
func TestJobsWithoutCache(t *testing.T) {
	p := newProject(t, "takeover-jobs", nil)
	p.env = append(p.env, homeEnv(p.path)...) // not a directory
	wantCopies := func(value string, want int) {
		t.Helper()
		p.n.put(t, p.ns, "A", value)
		p.wantExit(0, "", "run -once -file .env "+p.ns)
		if copies := globIn(p.dir, "*.bak"); len(copies) != want {
			t.Errorf("after A=%s: got the copies %q, want %d", value, copies, want)
		}
	}
	for _, value := range []string{"2", "3", "4"} {
		wantCopies(value, 1)
	}
	p.writeText(".env", "EDITED=1\n")
	wantCopies("5", 2)
	wantCopies("6", 2)
}

func TestIsPublicFile(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("/tmp", "confman") // the test's own directory may be below a private one
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	file, link := filepath.Join(dir, "sub", "file"), filepath.Join(t.TempDir(), "link")
	os.Mkdir(filepath.Dir(file), 0o700)
	os.Chmod(filepath.Dir(file), 0o755)
	writeFile(t, file, "")
	os.Symlink(file, link)
	for _, tc := range []struct {
		dir, file fs.FileMode
		want      bool
	}{{0o755, 0o644, true}, {0o711, 0o604, true}, {0o755, 0o640, false}, {0o750, 0o644, false}} {
		os.Chmod(dir, tc.dir)
		os.Chmod(file, tc.file)
		if isPublicFile(file) != tc.want || isPublicFile(link) != tc.want {
			t.Errorf("%v in %v: got %t, and %t through a link", tc.file, tc.dir, isPublicFile(file), isPublicFile(link))
		}
	}
}
