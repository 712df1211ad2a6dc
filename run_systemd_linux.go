// This file proxies the sd_notify protocol between systemd and the child of "confman run".
//
// systemd treats the supervisor as the service's main process: it accepts notifications only from
// it, puts its PID in LISTEN_PID and similar variables, and kills the service some time after
// STOPPING=1. The proxy hides restarts of the child from systemd, and the supervisor from the child.

package main

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// watchdogGrace is how long a restarted child may take to resume pinging the watchdog. It equals
// systemd's default start timeout.
const watchdogGrace = 90 * time.Second

// maxSocketPath is the longest path that fits in a sockaddr_un with its terminator.
const maxSocketPath = 107

// A systemdProxy relays the child's notifications to systemd. It cannot read the unit's
// NotifyAccess=, so it also relays those of the child's descendants, as NotifyAccess=all would.
type systemdProxy struct {
	address string        // systemd's socket; empty if notifications are not relayed
	socket  *net.UnixConn // the child's NOTIFY_SOCKET
	dir     string        // temporary directory of the socket, if any
	drained chan struct{} // closed when relay returns

	mu           sync.Mutex // protects the fields below
	stopping     bool       // the service is stopping, so the child will not be restarted
	heldStopping bool       // the child sent STOPPING=1, which has not been relayed
	pinging      bool       // the proxy is pinging the watchdog on the child's behalf
	childStarted time.Time  // zero during a restart

	watchdogUsec string       // the timeout that the child has last set, if any
	pingTicker   *time.Ticker // stopped while the watchdog is off
}

// newSystemdProxy starts relaying notifications if systemd expects any.
func newSystemdProxy() *systemdProxy {
	p := &systemdProxy{drained: make(chan struct{})}
	address := notifyAddress()
	if address == "" {
		return p
	}
	if err := p.listen(); err != nil {
		warnf("cannot relay notifications to systemd: %v", err)
		return p
	}
	p.address = address
	p.pingTicker = time.NewTicker(time.Hour)
	p.schedulePings(os.Getenv("WATCHDOG_USEC"))
	go p.relay()
	go p.pingWatchdog()
	return p
}

// notifyAddress returns the address of systemd's socket, or "". Other address types, such as vsock in
// a virtual machine, are left for the child to use.
func notifyAddress() string {
	address := os.Getenv("NOTIFY_SOCKET")
	if !strings.HasPrefix(address, "/") && !strings.HasPrefix(address, "@") {
		return ""
	}
	return address
}

// pingInterval returns how often to ping a watchdog with the given WATCHDOG_USEC, or 0 if it is off.
func pingInterval(usec string) time.Duration {
	timeout, err := time.ParseDuration(usec + "us")
	if err != nil || timeout <= 0 {
		return 0
	}
	return max(timeout/3, time.Millisecond)
}

// pingUntilStart keeps systemd's watchdog from firing while there is no application yet, as when
// the cluster is down. stop pings once more, so that the application has the whole timeout. It may
// be called repeatedly.
func pingUntilStart() (stop func()) {
	address, interval := notifyAddress(), pingInterval(os.Getenv("WATCHDOG_USEC"))
	if address == "" || interval == 0 {
		return func() {}
	}
	systemd, err := net.Dial("unixgram", address)
	if err != nil {
		return func() {} // systemd is not listening
	}
	ping := func() { systemd.Write([]byte("WATCHDOG=1")) }
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		for sleepContext(ctx, interval) {
			ping()
		}
	}()
	return sync.OnceFunc(func() {
		cancel()
		ping()
		systemd.Close()
	})
}

// listen creates the child's socket. Many programs do not support abstract sockets, so one is used
// only if there is no suitable temporary directory.
func (p *systemdProxy) listen() (err error) {
	address := fmt.Sprintf("@confman-run-%d", os.Getpid())
	for _, parent := range []string{os.TempDir(), "/tmp"} {
		dir, err := os.MkdirTemp(parent, "confman-run-")
		if err != nil {
			continue
		}
		if path := filepath.Join(dir, "notify"); filepath.IsAbs(path) && len(path) <= maxSocketPath {
			p.dir, address = dir, path
			break
		}
		os.Remove(dir)
	}
	p.socket, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: address, Net: "unixgram"})
	if err != nil {
		return err
	}
	if p.dir != "" { // the child may switch users; isTrustedSender checks each message
		os.Chmod(address, 0o777)
		os.Chmod(p.dir, 0o711)
	}
	controlSocket(p.socket, func(fd int) { err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1) })
	return err
}

// relay forwards notifications until close sends an empty one.
func (p *systemdProxy) relay() {
	defer close(p.drained)
	message, oob := make([]byte, 64<<10), make([]byte, 8<<10)
	for {
		n, oobn, _, _, err := p.socket.ReadMsgUnix(message, oob)
		if err != nil {
			warnf("stopped relaying notifications to systemd: %v", err)
			return
		}
		sender, fds := parseControlMessages(oob[:oobn])
		if n == 0 {
			isFromSelf := sender != nil && int(sender.Pid) == os.Getpid()
			if isFromSelf {
				return
			}
		}
		if isTrustedSender(sender) {
			p.forward(message[:n], fds)
		}
		for _, fd := range fds {
			syscall.Close(fd)
		}
	}
}

// parseControlMessages returns the credentials and file descriptors attached to a datagram.
func parseControlMessages(oob []byte) (sender *unix.Ucred, fds []int) {
	messages, _ := unix.ParseSocketControlMessage(oob)
	for _, m := range messages {
		if cred, err := unix.ParseUnixCredentials(&m); err == nil {
			sender = cred
		}
		if received, err := unix.ParseUnixRights(&m); err == nil {
			fds = append(fds, received...)
		}
	}
	return sender, fds
}

// isTrustedSender reports whether the sender is root, this user, or in this service's cgroup. Any
// local process can reach the socket.
func isTrustedSender(sender *unix.Ucred) bool {
	if sender == nil {
		return false
	}
	if sender.Uid == 0 || int(sender.Uid) == os.Getuid() {
		return true
	}
	theirs, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", sender.Pid))
	ours, _ := os.ReadFile("/proc/self/cgroup")
	return err == nil && bytes.Equal(theirs, ours)
}

// forward sends a notification to systemd, minus the lines that would expose a restart.
func (p *systemdProxy) forward(message []byte, fds []int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var lines []string
	for line := range strings.Lines(string(message)) {
		line = strings.TrimSuffix(line, "\n")
		if usec, ok := strings.CutPrefix(line, "WATCHDOG_USEC="); ok {
			p.followTimeout(usec)
		}
		switch {
		case strings.HasPrefix(line, "MAINPID"): // the supervisor remains the main process
		case line == "STOPPING=1" && !p.stopping:
			p.heldStopping = true
		default:
			lines = append(lines, line)
		}
	}
	if len(lines) > 0 {
		p.send(strings.Join(lines, "\n"), fds...)
	}

	// Hand the watchdog back once the new child shows a sign of life.
	alive := slices.Contains(lines, "WATCHDOG=1") || slices.Contains(lines, "READY=1")
	isRestarting := p.childStarted.IsZero()
	mayHandBack := alive && p.pinging && !isRestarting
	if mayHandBack {
		p.pinging = false
		p.send("WATCHDOG=1")
	}
}

// send notifies systemd if it is listening. Errors are ignored, since they mean that it no longer is.
func (p *systemdProxy) send(message string, fds ...int) {
	if p.address == "" {
		return
	}
	var oob []byte
	if len(fds) > 0 {
		oob = unix.UnixRights(fds...)
	}
	p.socket.WriteMsgUnix([]byte(message), oob, &net.UnixAddr{Name: p.address, Net: "unixgram"})
}

// followTimeout adopts a watchdog timeout that the child has sent. Like systemd, it ignores one that
// is not a number, and keeps a valid one for later children.
func (p *systemdProxy) followTimeout(usec string) {
	if _, err := strconv.ParseUint(usec, 10, 64); err != nil {
		return
	}
	p.watchdogUsec = usec
	p.schedulePings(usec)
}

func (p *systemdProxy) schedulePings(usec string) {
	if interval := pingInterval(usec); interval > 0 {
		p.pingTicker.Reset(interval)
	} else {
		p.pingTicker.Stop()
	}
}

// pingWatchdog keeps systemd's watchdog from firing while the child restarts.
func (p *systemdProxy) pingWatchdog() {
	for range p.pingTicker.C {
		p.mu.Lock()
		starting := p.childStarted.IsZero() || time.Since(p.childStarted) < watchdogGrace
		if p.pinging && starting {
			p.send("WATCHDOG=1")
		}
		p.mu.Unlock()
	}
}

// beginRestart takes over the watchdog from a child that is exiting and may be restarted.
func (p *systemdProxy) beginRestart() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.stopping {
		p.pinging, p.childStarted = true, time.Time{}
		p.send("WATCHDOG=1")
	}
}

// beginStop records that the child will not be restarted, so STOPPING=1 can be relayed.
func (p *systemdProxy) beginStop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopping = true
	if p.heldStopping {
		p.heldStopping = false
		p.send("STOPPING=1")
	}
}

// close relays the remaining notifications and removes the socket.
func (p *systemdProxy) close() {
	if p.address == "" {
		return
	}
	p.socket.WriteTo(nil, p.socket.LocalAddr())
	<-p.drained
	p.beginStop()
	p.socket.Close()
	if p.dir != "" {
		os.RemoveAll(p.dir)
	}
}

// pidVariables are the variables that a service compares with its own PID, to decide whether it
// owns the activation sockets and whether systemd started it directly.
var pidVariables = []string{"LISTEN_PID", "SYSTEMD_EXEC_PID"}

// pidShimName is the argv[0] that makes this binary set pidVariables to its own PID and then exec
// the command.
const pidShimName = "confman: a service of systemd starts"

// prepare gives cmd the environment that systemd would have given it.
func (p *systemdProxy) prepare(cmd *exec.Cmd) {
	p.mu.Lock()
	p.childStarted, p.heldStopping = time.Now(), false
	watchdogUsec := p.watchdogUsec
	p.mu.Unlock()

	holdsOurPID := func(name string) bool { return os.Getenv(name) == strconv.Itoa(os.Getpid()) }
	drop := map[string]bool{
		"WATCHDOG_PID":   holdsOurPID("WATCHDOG_PID"),
		"LISTEN_PIDFDID": holdsOurPID("LISTEN_PID"),
		"WATCHDOG_USEC":  watchdogUsec != "",
	}
	cmd.Env = slices.DeleteFunc(cmd.Env, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return drop[name]
	})
	if pingInterval(watchdogUsec) > 0 {
		cmd.Env = append(cmd.Env, "WATCHDOG_USEC="+watchdogUsec)
	}
	if p.address != "" { // os/exec keeps the last of duplicate entries
		cmd.Env = append(cmd.Env, "NOTIFY_SOCKET="+p.socket.LocalAddr().String())
	}
	// The child's PID is not known until after the fork, so start it through the shim.
	if slices.ContainsFunc(pidVariables, holdsOurPID) && cmd.Err == nil {
		startThroughShim(cmd, "/proc/self/exe", pidShimName)
	}
}

func init() {
	if os.Args[0] != pidShimName {
		return
	}
	for _, name := range pidVariables {
		if os.Getenv(name) == strconv.Itoa(os.Getppid()) {
			os.Setenv(name, strconv.Itoa(os.Getpid()))
		}
	}
	err := execCommand(shimmedCommand(), ignoredSignals())
	os.Exit(int(reportStartError(os.Args[1], os.Args[1], err)))
}
