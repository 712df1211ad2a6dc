//go:build !linux

package main

import (
	"fmt"
	"io/fs"
	"net"
	"time"
)

func disableDumping() {}

func pidNamespace() string { return "" }

func isMountPoint(string) bool { return false }

func fileStamp(info fs.FileInfo) string {
	return fmt.Sprint(info.ModTime().UnixNano(), info.Size(), info.Mode())
}

// uptime goes with the clock, so no jump of it is noticed.
func uptime() time.Duration { return time.Duration(time.Now().UnixNano()) }

// setTCPUserTimeout leaves it to the system when a connection to a machine ends that does not answer.
func setTCPUserTimeout(*net.TCPConn, time.Duration) {}

// dropNewConnections and waiting do nothing, so a connection may break that comes while a node ends.
func dropNewConnections(net.Listener) {}

func acceptQueueLen(net.Listener) int { return 0 }

// mountFingerprint is different each time, so that a state file is kept only if it was closed.
func mountFingerprint(string) (string, error) {
	return fmt.Sprintf("unknown-%d\n", time.Now().UnixNano()), nil
}
