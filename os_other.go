//go:build !linux

// This file holds fallbacks for the functions in os_linux.go.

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

// uptime follows the wall clock, so clock jumps go undetected.
func uptime() time.Duration { return time.Duration(time.Now().UnixNano()) }

func setReadAhead(uintptr, int64, bool) {}

// setTCPUserTimeout keeps the system's default timeout.
func setTCPUserTimeout(*net.TCPConn, time.Duration) {}

// dropNewConnections does nothing, so a connection that arrives during shutdown may be reset.
func dropNewConnections(net.Listener) {}

func acceptQueueLen(net.Listener) int { return 0 }

// mountFingerprint differs on every call, so a state file is trusted only after a clean shutdown.
func mountFingerprint(string) (string, error) {
	return fmt.Sprintf("unknown-%d\n", time.Now().UnixNano()), nil
}
