// Tests of the leader's time, and of nodes whose clocks are wrong.

package main

import (
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"
)

// stepWallClock returns what time.Now would have returned instead of now had the system clock been
// stepped by d: the wall reading moves and the monotonic reading does not. Package time has no API
// for that, because Add moves both.
func stepWallClock(t *testing.T, now time.Time, d time.Duration) time.Time {
	t.Helper()
	type layout struct {
		wall      uint64
		monotonic int64
	}
	stepped := now.Add(d)
	(*layout)(unsafe.Pointer(&stepped)).monotonic = (*layout)(unsafe.Pointer(&now)).monotonic
	if stepped.Sub(now) != 0 || stepped.Round(0).Sub(now) != d {
		t.Fatal("the layout of time.Time has changed")
	}
	return stepped
}

// TestClockJump checks that leaderClock follows small corrections immediately, and large forward
// jumps only after the grace period.
func TestClockJump(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	began := time.Now() // has a monotonic reading, as in production
	c := &leaderClock{log: slog.New(slog.DiscardHandler)}
	for _, m := range []struct {
		after time.Duration // real time since the start
		ahead time.Duration // offset of the system clock
		want  time.Duration // offset of the leaderClock
	}{
		{0, 0, 0},
		{time.Hour, time.Minute, time.Minute},
		{2 * time.Hour, -time.Minute, -time.Minute},
		{3 * time.Hour, 2 * year, -time.Minute},
		{3*time.Hour + time.Minute, 2 * year, -time.Minute},
		{3*time.Hour + 2*time.Minute, 0, 0}, // the clock was corrected
		{5 * time.Hour, time.Hour, 0},
		{5*time.Hour + clockJumpGrace - 1, time.Hour, 0},
		{5*time.Hour + clockJumpGrace, time.Hour, time.Hour}, // the machine may have been suspended
		{6 * time.Hour, time.Hour, time.Hour},
		{7 * time.Hour, 0, 0},
	} {
		got := c.adjust(stepWallClock(t, began.Add(m.after), m.ahead), time.Minute+m.after)
		if got := got.Round(0).Sub(began) - m.after; got != m.want {
			t.Errorf("after %v with the system clock %v ahead: got offset %v, want %v", m.after, m.ahead, got, m.want)
		}
	}
}

// TestCommandTimestamp checks that commands are timestamped by the leaderClock.
func TestCommandTimestamp(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	n := s.node
	n.queue = make(chan *queuedCommand, 1)
	n.ctx = t.Context()
	ahead := 2 * 365 * 24 * time.Hour
	n.clock.adjust(stepWallClock(t, time.Now(), -ahead), uptime()) // the system clock now appears to have jumped

	go n.propose(setCommand("app", "k", "v"), time.Now().Add(time.Minute))
	p := <-n.queue
	p.done <- commitResult{res: &result{}}
	if off := time.Unix(0, p.cmd.Time).Sub(time.Now().Add(-ahead)).Abs(); off > clockJumpThreshold {
		t.Errorf("got timestamp %v, which is off by %v", time.Unix(0, p.cmd.Time), off)
	}
}

// Tests of the comparison of the nodes' clocks.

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
