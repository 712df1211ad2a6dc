// The time by which the cluster goes.
// This is a guard against clocks that jump. Skip it at first.

package main

import (
	"log/slog"
	"sync"
	"time"
)

// A clock gives the time by which the cluster goes: that of events, of changes that take themselves back, and of the trail's end.
// It is the machine's, except after a jump ahead. Times never go back along the log, so events after a jump by mistake would all
// have the same time for as long as the jump was. Therefore the clock goes on from the time before for a while.
type clock struct {
	log *slog.Logger

	mu       sync.Mutex    // guards the rest
	started  time.Time     // when the machine started, as the clock had it when it was believed last
	jumpedAt time.Duration // since then, when the clock jumped; 0 if it is believed
}

const (
	mostJump = 5 * time.Minute  // what is less is a correction
	jumpTime = 10 * time.Minute // a clock that is ahead for longer is believed
)

func (c *clock) now() time.Time { return c.read(time.Now(), sinceStart()) }

// read returns the time that holds while the machine's clock says wall.
func (c *clock) read(wall time.Time, sinceStart time.Duration) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Strip the monotonic reading. Sub would prefer it, and it does not move when the clock is set.
	wall = wall.Round(0)
	started := wall.Add(-sinceStart) // another time only when somebody sets the clock
	ahead := started.Sub(c.started)
	isJump := !c.started.IsZero() && ahead > mostJump
	if isJump && c.jumpedAt == 0 {
		c.jumpedAt = sinceStart
		c.log.Error("the clock has jumped ahead; changes get the time before the jump for now", "by", ahead, "for", jumpTime)
	}
	if isJump && sinceStart < c.jumpedAt+jumpTime {
		return c.started.Add(sinceStart)
	}

	if isJump {
		c.log.Warn("the clock is still ahead; changes get its time from now on", "by", ahead)
	} else if c.jumpedAt != 0 {
		c.log.Info("the clock is right again")
	}
	c.started = started
	c.jumpedAt = 0
	return wall
}
