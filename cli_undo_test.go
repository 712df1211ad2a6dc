package main

import (
	"fmt"
	"strings"
	"testing"
)

// TestUndoTyped: a change may be named as log prints it. What goes back to a change says that it keeps it.
func TestUndoTyped(t *testing.T) {
	notShort(t)
	t.Parallel()
	n := common(t).leader()
	s := newShell(t, adminKey, n)
	const ns = "undo-typed"
	var changes []string
	for i := range 4 {
		n.put(t, ns, "A", fmt.Sprint(i))
		changes = append(changes, fmt.Sprint("@", n.newest(t, ns).Revision))
	}
	if out := s.ok("undo", ns, changes[3], "-y"); !strings.HasPrefix(out, "- A=3\n+ A=2\n1 changed, revision ") {
		t.Errorf("undo of one change prints %q", out)
	}
	code, out := s.terminal(func(printed string) string {
		if !strings.HasSuffix(printed, "[y/N] ") {
			return ""
		}
		return "y\n"
	}, "undo", ns+changes[0])
	if want := fmt.Sprintf("\nkeeps change %s, and takes back the 4 after it: change %s like this? [y/N] ", changes[0][1:], ns); code != 0 || !strings.Contains(strings.ReplaceAll(out, "\r", ""), want) {
		t.Errorf("undo to a change: exit status %d, %q, want %q", code, out, want)
	}
	if e := n.get(t, ns, "A"); e.Value != "0" {
		t.Errorf("after it A is %s", e.Value)
	}
	s.fails(2, "takes back change 32", "undo", ns, "@")

	// The same the other way round: one change on a terminal, and a moment in a script.
	n.put(t, ns, "A", "5")
	n.put(t, ns, "B", "6")
	change := n.newest(t, ns).Revision
	code, out = s.terminal(func(printed string) string {
		if !strings.HasSuffix(printed, "change "+ns+" like this? [y/N] ") {
			return ""
		}
		return "y\n"
	}, "undo", ns, fmt.Sprint("@", change))
	if code != 0 || s.ok("get", ns) != "A=5\n" {
		t.Errorf("undo of one change on a terminal: exit status %d, %q", code, out)
	}
	if out := s.ok("undo", fmt.Sprint(ns, "@", change), "-y"); !strings.HasPrefix(out, "+ B=6\n1 changed, revision ") {
		t.Errorf("undo to a change in a script prints %q", out)
	}

	// What others have changed since stays, and the line that takes it back as well is named.
	n.put(t, ns, "B", "7")
	code, out, log := s.call("", "undo", ns, fmt.Sprint(change), "-y")
	if want := fmt.Sprintf("confman undo %s@%d B also takes back what came later\n", ns, change-1); code != 0 || out != "nothing to change\n" || !strings.HasSuffix(log, want) {
		t.Errorf("undo of what was changed since: exit status %d, %q, %q, want %q", code, out, log, want)
	}
}

// TestLargeNamespace copies into, deletes and restores namespaces that exceed the limits of one
// write.
func TestLargeNamespace(t *testing.T) {
	notShort(t)
	t.Parallel()
	n := startCluster(t, 1).leader()
	n.put(t, "source", "added", "1")
	for _, tc := range []struct {
		ns                       string
		keys, keySize, valueSize int
	}{
		{"many-keys", maxChanges + 1, 6, 1},
		{"large-values", 17, 6, 1 << 20},
		{"long-keys", 4200, 512, 1},
	} {
		t.Run(tc.ns, func(t *testing.T) {
			s := newShell(t, adminKey, n)
			path := "/api/v1/config/" + tc.ns
			var lines strings.Builder
			for i := range tc.keys {
				fmt.Fprintf(&lines, "K%0*d=%s\n", tc.keySize-1, i, strings.Repeat("v", tc.valueSize))
				if lines.Len() >= 1<<20 || i%5000 == 0 || i == tc.keys-1 {
					if a := n.ask(t, "PATCH", path+"?raw", lines.String()); a.status != 200 {
						t.Fatal(a)
					}
					lines.Reset()
				}
			}
			full := fmt.Sprint(tc.ns, "@", n.newest(t, tc.ns).Revision)
			if a := n.ask(t, "PATCH", path+"?from=source", ""); a.status != 200 {
				t.Errorf("copy of one key: %v", a)
			}
			if code, _, log := s.call("", "rm", tc.ns, "-y"); code != 0 {
				t.Fatalf("rm: exit status %d, %s", code, log)
			}
			if code, _, _ := s.call("", "undo", full); code != 1 || n.ask(t, "GET", path, "").status != 404 {
				t.Errorf("undo without confirmation: exit status %d, want 1 and no change", code)
			}
			if code, _, log := s.call("", "undo", full, "-y"); code != 0 {
				t.Fatalf("undo: exit status %d, %s", code, log)
			}
			if left := listed(t, n.ask(t, "GET", path+"?diff="+full, "")); len(left) > 0 {
				t.Errorf("%d keys differ after undo", len(left))
			}
		})
	}
}
