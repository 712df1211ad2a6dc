//go:build integration

// Tests of "confman log" that wait for its timers.

package main

import "testing"

// TestForwarderWarnsOfHang checks that "confman log -f -state" reports a command that hangs.
func TestForwarderWarnsOfHang(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "forwarder-hang", "A", "1")
	s := newShell(t, adminKey, n)
	s.startForwarder("forwarder-hang", "-since", "0", "--", "sleep", "600")
	s.waitForText("stderr", "sleep is still running after 10s.*-timeout")
}
