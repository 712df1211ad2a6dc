package main

import (
	"log/slog"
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

// TestClock: a jump of the machine's clock is not followed before it has lasted, and a correction is.
func TestClock(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	began := time.Now() // has a monotonic reading, as in production
	c := &clock{log: slog.New(slog.DiscardHandler)}
	for _, m := range []struct {
		after, ahead, want time.Duration // since the beginning, and how far the clock and the time of changes are ahead
	}{
		{0, 0, 0},
		{time.Hour, time.Minute, time.Minute},
		{2 * time.Hour, -time.Minute, -time.Minute},
		{3 * time.Hour, 2 * year, -time.Minute},
		{3*time.Hour + time.Minute, 2 * year, -time.Minute},
		{3*time.Hour + 2*time.Minute, 0, 0}, // somebody has set it right
		{5 * time.Hour, time.Hour, 0},
		{5*time.Hour + jumpTime - 1, time.Hour, 0},
		{5*time.Hour + jumpTime, time.Hour, time.Hour}, // the machine may have stood still
		{6 * time.Hour, time.Hour, time.Hour},
		{7 * time.Hour, 0, 0},
	} {
		got := c.read(stepWallClock(t, began.Add(m.after), m.ahead), time.Minute+m.after)
		if got := got.Round(0).Sub(began) - m.after; got != m.want {
			t.Errorf("after %v, with a clock that is %v ahead, the time is %v ahead, want %v", m.after, m.ahead, got, m.want)
		}
	}
}

// TestClockOfChanges: a leader gives changes the time of its clock.
func TestClockOfChanges(t *testing.T) {
	t.Parallel()
	s := newReader(newWriter(t, t.TempDir()))
	n := s.node
	n.proposals = make(chan *proposal, 1)
	n.ctx = t.Context()
	ahead := 2 * 365 * 24 * time.Hour
	n.clock.read(stepWallClock(t, time.Now(), -ahead), sinceStart()) // so the machine's clock has jumped since

	go n.propose(set("app", "k", "v"), time.Now().Add(time.Minute))
	p := <-n.proposals
	p.done <- outcome{res: &result{}}
	if off := time.Unix(0, p.cmd.At).Sub(time.Now().Add(-ahead)).Abs(); off > mostJump {
		t.Errorf("the change is dated %v, %v off", time.Unix(0, p.cmd.At), off)
	}
}
