// Test helpers that start instances of "confman run", and wait for them and their rollouts.

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A service is a "confman run" process whose child appends what happens to it to a notes file.
type service struct {
	tb        testing.TB
	cmd       *exec.Cmd // the supervisor
	notesFile string
	stderr    string
}

// noteScript is a child that records $LEVEL when it starts, and "reloaded" on SIGUSR1. It exits
// with status 7 on SIGTERM, and with status 3 immediately if LEVEL is "bad".
const noteScript = `trap 'echo reloaded >>notes' USR1; trap 'kill $!; exit 7' TERM; ` +
	`echo "$LEVEL" >>notes; [ "$LEVEL" = bad ] && exit 3; while :; do sleep 600 & wait; done`

// cacheCopies is how many files run caches for one namespace at a loopback address: a shared one, and one
// for its API key.
const cacheCopies = 2

// startService runs "confman run" with args until the test ends.
func (s *shell) startService(args ...string) *service {
	s.tb.Helper()
	svc := s.prepareService(args...)
	svc.start()
	return svc
}

// startDetached starts a service that has no terminal.
func (s *shell) startDetached(args ...string) *service {
	s.tb.Helper()
	svc := s.prepareService(args...)
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	svc.start()
	return svc
}

// startOnTerminal starts a service in the foreground of a new terminal, and returns its keyboard.
func (s *shell) startOnTerminal(args ...string) (svc *service, keyboard *os.File) {
	s.tb.Helper()
	keyboard, tty := openTerminal(s.tb)
	s.tb.Cleanup(func() { keyboard.Close() })
	defer tty.Close()
	svc = s.prepareService(args...)
	svc.cmd.Stdin = tty
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	svc.start()
	return svc, keyboard
}

// prepareService returns a service that has not been started yet.
func (s *shell) prepareService(args ...string) *service {
	s.tb.Helper()
	dir := s.tb.TempDir()
	cmd := s.command(append([]string{"run"}, args...)...)
	cmd.Dir = dir
	return &service{s.tb, cmd, filepath.Join(dir, "notes"), filepath.Join(dir, "stderr")}
}

func (svc *service) start() {
	svc.tb.Helper()
	stderr, err := os.Create(svc.stderr)
	if err != nil {
		svc.tb.Fatal(err)
	}
	defer stderr.Close()
	svc.cmd.Stderr = stderr
	if err := svc.cmd.Start(); err != nil {
		svc.tb.Fatal(err)
	}
	svc.tb.Cleanup(func() {
		if svc.cmd.ProcessState == nil {
			svc.cmd.Process.Signal(syscall.SIGTERM)
			defer time.AfterFunc(waitTimeout, svc.killChild).Stop()
			svc.cmd.Wait()
		}
		if svc.tb.Failed() {
			svc.tb.Logf("%q: %v\nnotes: %q\n%s", svc.cmd.Args[1:], svc.cmd.ProcessState, svc.readNotes(), svc.errorOutput())
		}
	})
}

func (svc *service) readNotes() []string {
	b, _ := os.ReadFile(svc.notesFile)
	return strings.Fields(completeLines(string(b)))
}

// errorOutput returns the stderr of the supervisor and the child.
func (svc *service) errorOutput() string {
	b, _ := os.ReadFile(svc.stderr)
	return string(b)
}

// waitForNote waits until the last note is want.
func (svc *service) waitForNote(want string) {
	svc.tb.Helper()
	eventually(svc.tb, waitTimeout, func() error {
		notes := svc.readNotes()
		if len(notes) == 0 || notes[len(notes)-1] != want {
			return fmt.Errorf("got notes %q, want %q last; stderr: %q", notes, want, svc.errorOutput())
		}
		return nil
	})
}

// waitForStderr waits until the complete lines of stderr contain want.
func (svc *service) waitForStderr(want string) {
	svc.tb.Helper()
	eventually(svc.tb, waitTimeout, func() error {
		if got := svc.errorOutput(); !strings.Contains(completeLines(got), want) {
			return fmt.Errorf("got stderr %q, want it to contain %q", got, want)
		}
		return nil
	})
}

// stop sends SIGTERM to the supervisor and expects it to exit with status.
func (svc *service) stop(status int) {
	svc.tb.Helper()
	svc.cmd.Process.Signal(syscall.SIGTERM)
	svc.waitForExit(status)
}

// waitForExit expects the supervisor to exit with status.
func (svc *service) waitForExit(status int) {
	svc.tb.Helper()
	svc.cmd.Wait()
	if code := svc.cmd.ProcessState.ExitCode(); code != status {
		svc.tb.Errorf("got exit status %d, want %d; stderr: %q", code, status, svc.errorOutput())
	}
}

// checkFile expects a file in the service's directory to hold want.
func (svc *service) checkFile(name, want string) {
	svc.tb.Helper()
	if got, err := os.ReadFile(filepath.Join(svc.cmd.Dir, name)); string(got) != want {
		svc.tb.Errorf("%s holds %q (%v), want %q", name, got, err, want)
	}
}

// waitForState waits until ns has exactly one program, which is in state, and returns it.
func (n *node) waitForState(tb testing.TB, ns, state string) (p runningProgram) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		programs := n.listPrograms(tb, ns)
		if len(programs) != 1 || programs[0].State != state {
			return fmt.Errorf("got programs %+v, want one that is %s", programs, state)
		}
		p = programs[0]
		return nil
	})
	return p
}

// startRolling starts an instance of noteScript on a host of its own, and so without a cache.
func startRolling(t *testing.T, key string, n *node, args ...string) *service {
	t.Helper()
	s := newShell(t, key, n)
	return s.startService(slices.Concat([]string{"-rolling", "-healthy", "1s"}, args, []string{"--", "sh", "-c", noteScript})...)
}

// waitForStarts waits until the instances have noted exactly want, in any order.
func waitForStarts(t *testing.T, instances []*service, want ...string) {
	t.Helper()
	slices.Sort(want)
	eventually(t, waitTimeout, func() error {
		var got []string
		for _, svc := range instances {
			got = append(got, strings.Join(svc.readNotes(), " "))
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("got starts %q, want %q", got, want)
		}
		return nil
	})
}

// listPrograms returns the programs that n lists for a namespace.
func (n *node) listPrograms(tb testing.TB, ns string) (programs []runningProgram) {
	tb.Helper()
	resp := n.request(tb, "GET", "/api/v1/namespaces/"+ns+"/programs", "")
	var page struct{ Items []runningProgram }
	if err := json.Unmarshal(resp.body, &page); err != nil || resp.status != http.StatusOK {
		tb.Fatalf("programs of %s: %v (%v)", ns, resp, err)
	}
	return page.Items
}

// waitForPrograms waits until the output of "confman programs" matches a regular expression. It
// polls slowly to save CPU time, because some states take 10s to reach.
func (s *shell) waitForPrograms(ns, want string) {
	s.tb.Helper()
	eventually(s.tb, waitTimeout, func() error {
		if _, out, stderr := s.run("", "programs", ns); !regexp.MustCompile(want).MatchString(out) {
			time.Sleep(250 * time.Millisecond)
			return fmt.Errorf("confman programs: got stdout %q, stderr %q; want a match for %s", out, stderr, want)
		}
		return nil
	})
}

// rollouts returns the verdicts that an API key sees.
func (n *node) rollouts(tb testing.TB, key, query string) (list rolloutList) {
	tb.Helper()
	resp := mustDo(tb, "GET", n.url+rolloutsPath+"?"+query, key, "")
	if err := json.Unmarshal(resp.body, &list); err != nil || resp.status != http.StatusOK {
		tb.Fatalf("got %v (%v)", resp, err)
	}
	return list
}

// waitForRollout waits until the only group of a namespace has a state and a size, and has caught up
// with the namespace.
func (n *node) waitForRollout(tb testing.TB, ns string, state rolloutState, size int) (v rolloutVerdict) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		latest, list := n.lastEvent(tb, ns).Revision, n.rollouts(tb, adminKey, "namespace="+ns)
		if len(list.Items) == 1 {
			if v = list.Items[0]; v.State == state && v.Size == size && v.layer(ns).Target == latest {
				return nil
			}
		}
		return fmt.Errorf("got %+v, want a group of %d that is %s at revision %d", list, size, state, latest)
	})
	return v
}

// waitForWarmUp waits until the leader has had time to hear from every group.
func (n *node) waitForWarmUp(tb testing.TB) {
	tb.Helper()
	eventually(tb, waitTimeout, func() error {
		if !n.rollouts(tb, adminKey, "").Known {
			return fmt.Errorf("the leader is new")
		}
		return nil
	})
}
