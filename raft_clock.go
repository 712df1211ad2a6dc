// This file compares the clocks of the nodes. Raft does not depend on them, but the leader's clock
// dates each change and ends temporary ones, and each node's clock expires credentials.

package main

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// maxClockSkew is how far a node's clock may be from the median without a warning. ConfmanClockSkew
// in deploy/alerts.yml has the same limit.
const maxClockSkew = time.Minute

// wallClock returns the time without a monotonic reading. Tests replace it.
var wallClock = func() time.Time { return time.Now().UTC() }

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
