//go:build integration

// Tests of "confman log" that wait for its timers or need a large audit log.

package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// TestForwarderWarnsOfHang checks that "confman log -f -state" reports a command that hangs.
func TestForwarderWarnsOfHang(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "forwarder-hang", "A", "1")
	s := newShell(t, adminKey, n)
	s.startForwarder("forwarder-hang", "-since", "0", "--", "sleep", "600")
	s.waitForText("stderr", "sleep is still running after 10s.*-timeout")
}

// TestAuthorScanLimit checks that a search for an author ends its page early, and misses nothing.
func TestAuthorScanLimit(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	var want []string
	for i := range maxAuthorScanBytes>>20 + 2 {
		rare := setCommand("web", "a", fmt.Sprint(i))
		rare.Actor = `"Ána"`
		results := ts.apply(setCommand("web", fmt.Sprint(i), strings.Repeat("v", 1<<20)), rare)
		want = slices.Insert(want, 0, fmt.Sprint(results[1].rev, "-0"))
	}
	got, pages := listEventIDs(t, newReadOnlyServer(ts), "/api/v1/audit?stale&by=%22%C3%A1N")
	if !slices.Equal(got, want) || pages != 2 {
		t.Errorf("got %v on %d pages, want %v on 2", got, pages, want)
	}
}
