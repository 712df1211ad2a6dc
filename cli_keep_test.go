package main

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestKeep: what -revert has changed takes itself back, unless somebody keeps it.
func TestKeep(t *testing.T) {
	notShort(t)
	t.Parallel()
	n := common(t).leader()
	s := newShell(t, adminKey, n)
	const ns = "keep-typed"
	s.ok("set", ns, "LEVEL=info", "POOL=20")

	code, out, log := s.call("", "set", ns, "LEVEL=debug", "-revert", "tomorrow 8:00")
	said := regexp.MustCompile(`^confman: this takes itself back at \d{4}-\d\d-\d\d 08:00; confman keep (\d+) keeps it\n$`).FindStringSubmatch(log)
	if code != 0 || said == nil {
		t.Fatalf("set -revert: exit status %d, %s%s", code, out, log)
	}
	if out := s.ok("keep"); !regexp.MustCompile(`(?m)^` + said[1] + ` +keep-typed +LEVEL +\d{4}-\d\d-\d\d 08:00 +ops@test`).MatchString(out) {
		t.Errorf("keep lists %s", out)
	}
	code, _, log = s.call("", "set", ns, "LEVEL=debug")
	if code != 0 || !strings.HasSuffix(log, "08:00, when change "+said[1]+" takes itself back; confman keep "+said[1]+" keeps it\n") {
		t.Errorf("set of a value that takes itself back: exit status %d, %s", code, log)
	}
	if code, out := s.terminal(nil, "keep"); code != 0 || !strings.Contains(out, said[1]+" ") {
		t.Errorf("keep on a terminal: exit status %d, %s", code, out)
	}
	if out := s.ok("keep", "@"+said[1]); out != "change "+said[1]+" stays\n" {
		t.Errorf("keep prints %q", out)
	}
	s.fails(1, said[1], "keep", said[1])

	// What somebody has taken back is no matter any more.
	s.saying("takes itself back", "", "set", ns, "POOL=30", "-revert", "1h")
	taken := fmt.Sprint(n.newest(t, ns).Revision)
	s.ok("undo", ns, taken, "-y")
	if out, _ := s.terminal(nil, "keep"); strings.Contains(fmt.Sprint(out), taken) {
		t.Errorf("keep lists a change that was taken back: %v", out)
	}
	s.fails(1, "change "+taken+" does not take itself back", "keep", taken)

	for _, args := range []string{"rm keep-typed POOL", "undo keep-typed " + said[1] + " -y", "copy keep-typed keep-copy LEVEL -y"} {
		if code, out, log := s.call("", append(strings.Fields(args), "-revert", "1s")...); code != 0 || !strings.Contains(log, "takes itself back at ") {
			t.Errorf("%s -revert 1s: exit status %d, %s%s", args, code, out, log)
		}
	}
	until(t, patience, func() error {
		if out := s.ok("get", ns); out != "LEVEL=debug\nPOOL=20\n" {
			return fmt.Errorf("it holds %q", out)
		}
		return nil
	})
	s.fails(2, "-revert is for single settings", "rm", ns, "-revert", "30m", "-y")
	s.fails(2, "\"someday\" is no time to come", "set", ns, "A=1", "-revert", "someday")

	if code, out := s.terminal(nil, "set", ns, "LEVEL=info", "-revert", "30m"); code != 0 || !strings.Contains(out, "takes itself back at "+clockTime(time.Now().Add(30 * time.Minute))[:10]) {
		t.Errorf("set -revert on a terminal: exit status %d, %q", code, out)
	}
}

// TestNotFoundWithoutArguments checks that a 404 is an ordinary error for commands that list.
func TestNotFoundWithoutArguments(t *testing.T) {
	t.Parallel()
	url, _ := answering(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `{"type":"not-found","status":404,"detail":"there is no key here"}`)
	})
	s := newShell(t, adminKey, &node{url: url})
	for _, verb := range []string{"keep", "ls", "log", "key"} {
		s.fails(1, "there is no key here", verb)
	}
}
