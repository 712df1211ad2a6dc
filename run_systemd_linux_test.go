// Tests of the watchdog pings of "confman run", with a socket in place of systemd.

package main

import (
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// A notifySocket receives what a service sends to systemd.
type notifySocket struct {
	t    *testing.T
	conn net.PacketConn
}

// listenAsSystemd gives the shell's commands a socket, and a watchdog with the given timeout.
func (s *shell) listenAsSystemd(t *testing.T, watchdogUsec string) notifySocket {
	address := "@confman-test-" + generateAPIKey()
	conn, err := net.ListenPacket("unixgram", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	s.env = append(s.env, "NOTIFY_SOCKET="+address, "WATCHDOG_USEC="+watchdogUsec)
	return notifySocket{t, conn}
}

// await waits until a message has arrived a number of times, and ignores all others.
func (s notifySocket) await(message string, times int) {
	s.t.Helper()
	s.conn.SetReadDeadline(time.Now().Add(waitTimeout))
	for b := make([]byte, 1000); times > 0; {
		n, _, err := s.conn.ReadFrom(b)
		if err != nil {
			s.t.Fatalf("still waiting for %d times %s: %v", times, message, err)
		}
		if string(b[:n]) == message {
			times--
		}
	}
}

// TestWatchdogBeforeStart checks that run pings while it waits for the server.
func TestWatchdogBeforeStart(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "watchdog-start", "LEVEL", "first")
	proxy, serving := newNodeProxy(t, n), make(chan struct{})
	url, _ := newCountingServer(t, func(w http.ResponseWriter, r *http.Request) {
		<-serving
		proxy.ServeHTTP(w, r)
	})
	serve := sync.OnceFunc(func() { close(serving) })
	defer serve()
	s := newShell(t, adminKey, &node{url: url})
	systemd := s.listenAsSystemd(t, "60000")
	svc := s.startService("-healthy", "1s", "watchdog-start", "--", "sh", "-c", noteScript)
	systemd.await("WATCHDOG=1", 5)
	serve()
	systemd.conn.Close() // or the pings would wait for room
	svc.waitForNote("first")
}

// TestWatchdogTimeoutOfApplication checks that the pings during a restart follow a timeout that the
// application has set, and that the next child learns it.
func TestWatchdogTimeoutOfApplication(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "watchdog-timeout", "LEVEL", "first")
	s := newShell(t, adminKey, n)
	systemd := s.listenAsSystemd(t, "3600000000")
	const script = `echo "$NOTIFY_SOCKET" >socket; echo "$LEVEL-$WATCHDOG_USEC" >>notes; exec sleep 600`
	svc := s.startService("-healthy", "1s", "watchdog-timeout", "--", "sh", "-c", script)
	svc.waitForNote("first-3600000000")

	address, _ := os.ReadFile(filepath.Join(svc.cmd.Dir, "socket"))
	child, err := net.Dial("unixgram", string(address[:len(address)-1]))
	if err != nil {
		t.Fatal(err)
	}
	defer child.Close()
	for _, message := range []string{"WATCHDOG_USEC=60000", "WATCHDOG_USEC=soon"} {
		child.Write([]byte(message))
		systemd.await(message, 1)
	}
	n.put(t, "watchdog-timeout", "LEVEL", "second")
	systemd.await("WATCHDOG=1", 5)
	systemd.conn.Close()
	svc.waitForNote("second-60000")
}

// TestWatchdogTurnedOff checks that a child gets no WATCHDOG_USEC=0, which libraries reject.
func TestWatchdogTurnedOff(t *testing.T) {
	t.Parallel()
	p := &systemdProxy{pingTicker: time.NewTicker(time.Hour)}
	p.forward([]byte("WATCHDOG_USEC=0"), nil)
	cmd := &exec.Cmd{Env: []string{"WATCHDOG_USEC=3000000"}}
	if p.prepare(cmd); len(cmd.Env) > 0 {
		t.Errorf("got the environment %q", cmd.Env)
	}
}
