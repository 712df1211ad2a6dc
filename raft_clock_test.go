// Tests of the comparison of the nodes' clocks.

package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestClockSkews(t *testing.T) {
	t.Parallel()
	const unknown = time.Duration(-1) // an older node
	for _, tc := range []struct {
		offsets []time.Duration // from the clock of the node that asks
		warned  string          // their positions
	}{
		{[]time.Duration{0}, ""},
		{[]time.Duration{0, time.Minute, -time.Minute}, ""},
		{[]time.Duration{0, 0, 61 * time.Second}, "2"},
		{[]time.Duration{0, -61 * time.Second, 0}, "1"},
		{[]time.Duration{0, -2 * time.Hour, -2 * time.Hour}, "0"},
		{[]time.Duration{0, 90 * time.Second}, "01"},
		{[]time.Duration{0, 0, 0, time.Hour}, "3"},
		{[]time.Duration{0, unknown, unknown}, ""},
		{[]time.Duration{0, unknown, time.Hour}, "02"},
	} {
		now := time.Now()
		statuses := map[string]nodeStatus{}
		for i, offset := range tc.offsets {
			status := nodeStatus{receivedAt: now}
			if offset != unknown {
				status.Time = now.Add(offset)
			}
			statuses[strconv.Itoa(i)] = status
		}
		var warned []string
		for id, skew := range clockSkews(statuses) {
			if clockWarnings(skew) != nil {
				warned = append(warned, id)
			}
		}
		slices.Sort(warned)
		if got := strings.Join(warned, ""); got != tc.warned {
			t.Errorf("%v: got warnings about %q, want %q", tc.offsets, got, tc.warned)
		}
	}
}

// startSkewedCluster starts three nodes, of which node2 reports a time two hours ahead.
func startSkewedCluster(t *testing.T) *cluster {
	c := newCluster(t, 3, stableLeader)
	c.nodes[1].env = append(c.nodes[1].env, "TEST_CLOCK_OFFSET=2h")
	c.start()
	return c
}

// TestClockWarning checks that every node names the same one, and that released clients and scripts
// still find the cluster healthy.
func TestClockWarning(t *testing.T) {
	t.Parallel()
	c := startSkewedCluster(t)
	for _, n := range c.nodes {
		eventually(t, waitTimeout, func() error {
			code, stdout, stderr := newShell(t, adminKey, n).run("", "status")
			rows, warnings := found(stdout, `(?m)^(node\d) .*ahead`), found(stderr, `(node\d): clock`)
			if code != 0 || !slices.Equal(rows, []string{"node2"}) || !slices.Equal(warnings, rows) {
				return fmt.Errorf("through %s: got exit code %d, want 0 and a warning about node2:\n%s%s", n.id, code, stdout, stderr)
			}
			return nil
		})
	}
	eventually(t, waitTimeout, func() error {
		values, _ := metricsOf(t, c.leader())
		for id, want := range map[string]float64{"node1": 0, "node2": 7200, "node3": 0} {
			got, err := strconv.ParseFloat(values[`confman_clock_skew_seconds{peer="`+id+`"}`], 64)
			if err != nil || got < want-60 || got > want+60 {
				return fmt.Errorf("the skew of %s is %v (%v), want %v", id, got, err, want)
			}
		}
		return nil
	})
}
