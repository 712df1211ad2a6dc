// This file decides what time it is, and compares the clocks of the nodes, which each status
// reports. Raft does not depend on them, but the leader's clock dates each change and ends
// temporary ones, and each node's clock expires credentials.

package main

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// wallClock returns the time without a monotonic reading. Tests replace it.
var wallClock = func() time.Time { return time.Now().UTC() }

// A leaderClock supplies the time for audit events, scheduled reverts and retention. It follows the
// system clock, but ignores a large forward jump for a grace period. Timestamps never decrease
// along the log, so following a mistaken jump would freeze them until real time caught up.
type leaderClock struct {
	log *slog.Logger

	mu       sync.Mutex    // guards the fields below
	bootTime time.Time     // the machine's boot time according to the last trusted reading
	jumpedAt time.Duration // uptime when the jump was detected; 0 while the clock is trusted
}

const (
	clockJumpThreshold = 5 * time.Minute  // smaller steps are accepted as corrections
	clockJumpGrace     = 10 * time.Minute // a jump that lasts longer is accepted
)

func (c *leaderClock) now() time.Time { return c.adjust(time.Now(), uptime()) }

// adjust returns the time to use, given the system clock and the machine's uptime.
func (c *leaderClock) adjust(wall time.Time, uptime time.Duration) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Strip the monotonic reading. Sub would prefer it, and it does not move when the clock is set.
	wall = wall.Round(0)
	bootTime := wall.Add(-uptime) // changes only when the clock is set
	ahead := bootTime.Sub(c.bootTime)
	jumped := !c.bootTime.IsZero() && ahead > clockJumpThreshold
	if jumped && c.jumpedAt == 0 {
		c.jumpedAt = uptime
		c.log.Error("system clock jumped ahead; ignoring the jump for now", "by", ahead, "for", clockJumpGrace)
	}
	if jumped && uptime < c.jumpedAt+clockJumpGrace {
		return c.bootTime.Add(uptime)
	}

	if jumped {
		c.log.Warn("system clock is still ahead; accepting the new time", "by", ahead)
	} else if c.jumpedAt != 0 {
		c.log.Info("system clock is back to normal")
	}
	c.bootTime, c.jumpedAt = bootTime, 0
	return wall
}

// maxClockSkew is how far a node's clock may be from the median without a warning. ConfmanClockSkew
// in deploy/alerts.yml has the same limit.
const maxClockSkew = time.Minute

// clockSkews returns how far the clock of each node that has reported its time is ahead of the
// median. An even number of nodes has two medians, and the farther one applies: of two clocks that
// differ, either may be wrong.
func clockSkews(statuses map[string]nodeStatus) map[string]time.Duration {
	offsets := map[string]time.Duration{}
	for id, status := range statuses {
		if !status.Time.IsZero() {
			offsets[id] = status.Time.Sub(status.receivedAt)
		}
	}
	sorted := slices.Sorted(maps.Values(offsets))
	skews := map[string]time.Duration{}
	for id, offset := range offsets {
		fromLower := offset - sorted[(len(sorted)-1)/2]
		fromUpper := offset - sorted[len(sorted)/2]
		skews[id] = fromLower
		if fromUpper.Abs() > fromLower.Abs() {
			skews[id] = fromUpper
		}
	}
	return skews
}

// clockWarnings returns the warning about a node with the given skew, or nil.
func clockWarnings(skew time.Duration) []string {
	if skew.Abs() <= maxClockSkew {
		return nil
	}
	direction := "ahead"
	if skew < 0 {
		direction = "behind"
	}
	return []string{fmt.Sprintf("clock is %v %s; check NTP", skew.Abs().Round(time.Second), direction)}
}

// clockSkews returns the skews as of the leader's latest poll. It returns nil on a follower.
func (ms *membership) clockSkews() map[string]time.Duration {
	statuses := ms.peerStatuses.Load()
	if statuses == nil || !ms.node.isLeader() {
		return nil
	}
	return clockSkews(*statuses)
}
