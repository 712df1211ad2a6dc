//go:build !linux

package main

import (
	"fmt"
	"io/fs"
	"net"
	"time"
)

func hideMemory() {}

func processSpace() string { return "" }

func isMount(string) bool { return false }

func changeOf(info fs.FileInfo) string {
	return fmt.Sprint(info.ModTime().UnixNano(), info.Size(), info.Mode())
}

// sinceStart goes with the clock, so no jump of it is noticed.
func sinceStart() time.Duration { return time.Duration(time.Now().UnixNano()) }

// endSilence leaves it to the system when a connection to a machine ends that does not answer.
func endSilence(*net.TCPConn, time.Duration) {}

// ignoreNew and waiting do nothing, so a connection may break that comes while a node ends.
func ignoreNew(net.Listener) {}

func waiting(net.Listener) int { return 0 }

// mountMark is different each time, so that a state file is kept only if it was closed.
func mountMark(string) (string, error) {
	return fmt.Sprintf("unknown-%d\n", time.Now().UnixNano()), nil
}
