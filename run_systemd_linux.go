// What systemd and a service tell each other while confman run stands between them. systemd takes confman for the service: it listens to confman alone,
// names confman's process number in variables, and ends everything some time after it has heard that the service stops. But at a change only the program
// stops, and another one follows.

package main

import (
	"bytes"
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

// A systemd is the service manager as confman run sees it.
type systemd struct {
	address string        // where it listens to messages; empty if it does not
	socket  *net.UnixConn // where the program sends them
	dir     string        // of the socket's file, or empty
	passed  chan struct{} // closed when all messages of the program were passed on

	mu      sync.Mutex // protects what follows
	isOver  bool       // the service ends, and no program follows
	stops   bool       // the program has said that it stops, and systemd does not know
	pings   bool       // confman pings the watchdog, because there may be no program that does
	started time.Time  // when the program has started, if confman has to ping; zero while there is none
}

// startTime is how long a program may take, after a change, until it pings the watchdog itself. systemd gives a service as long to start.
const startTime = 90 * time.Second

// newSystemdProxy begins to take the messages of the program.
func newSystemdProxy() *systemd {
	s := &systemd{passed: make(chan struct{})}
	address := os.Getenv("NOTIFY_SOCKET")
	if !strings.HasPrefix(address, "/") && !strings.HasPrefix(address, "@") { // in a virtual machine it may be another kind, which the program can use itself
		return s
	}
	if err := s.listen(); err != nil {
		warnf("the program tells systemd nothing: %v", err)
		return s
	}
	s.address = address
	go s.passMessages()

	interval, _ := strconv.Atoi(os.Getenv("WATCHDOG_USEC"))
	if interval > 0 {
		go s.ping(time.Duration(interval) * time.Microsecond / 3)
	}
	return s
}

// listen makes the socket. Many programs know only sockets with a file, but where there is no place for one, another has to do.
func (s *systemd) listen() error {
	address := fmt.Sprintf("@confman-run-%d", os.Getpid())
	dir, err := os.MkdirTemp("", "confman-run-")
	if err == nil {
		s.dir, address = dir, filepath.Join(dir, "notify")
	}
	s.socket, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: address, Net: "unixgram"})
	if err != nil {
		return err
	}
	if s.dir != "" { // the program may run as another user; isOfService looks at who sends
		os.Chmod(address, 0o777)
		os.Chmod(dir, 0o711)
	}
	controlSocket(s.socket, func(fd int) { err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1) })
	return err
}

// passMessages passes on what the program says, until confman itself sends an empty message.
func (s *systemd) passMessages() {
	defer close(s.passed)
	message, control := make([]byte, 64<<10), make([]byte, 8<<10)
	for {
		n, oobn, _, _, err := s.socket.ReadMsgUnix(message, control)
		if err != nil {
			warnf("the program tells systemd nothing more: %v", err)
			return
		}
		sender, files := parseControl(control[:oobn])
		if n == 0 && sender != nil && int(sender.Pid) == os.Getpid() {
			return
		}
		if isOfService(sender) {
			s.pass(message[:n], files)
		}
		for _, fd := range files {
			syscall.Close(fd)
		}
	}
}

// parseControl returns who has sent a message, and the files that came with it.
func parseControl(b []byte) (sender *unix.Ucred, files []int) {
	parts, _ := unix.ParseSocketControlMessage(b)
	for _, part := range parts {
		if cred, err := unix.ParseUnixCredentials(&part); err == nil {
			sender = cred
		}
		if fds, err := unix.ParseUnixRights(&part); err == nil {
			files = append(files, fds...)
		}
	}
	return sender, files
}

// isOfService reports whether a process may speak for the service: others on this machine can reach the socket too.
func isOfService(sender *unix.Ucred) bool {
	if sender == nil {
		return false
	}
	if sender.Uid == 0 || int(sender.Uid) == os.Getuid() {
		return true
	}
	its, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", sender.Pid))
	own, _ := os.ReadFile("/proc/self/cgroup")
	return err == nil && bytes.Equal(its, own)
}

// pass sends systemd what it may know of a message.
func (s *systemd) pass(message []byte, files []int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var lines []string
	for line := range strings.Lines(string(message)) {
		line = strings.TrimSuffix(line, "\n")
		switch {
		case strings.HasPrefix(line, "MAINPID"): // confman is the main process, and stays it
		case line == "STOPPING=1" && !s.isOver:
			s.stops = true
		default:
			lines = append(lines, line)
		}
	}
	if len(lines) > 0 {
		s.send(strings.Join(lines, "\n"), files)
	}

	isNew := s.pings && !s.started.IsZero()
	if isNew && (slices.Contains(lines, "WATCHDOG=1") || slices.Contains(lines, "READY=1")) {
		s.pings = false
		s.send("WATCHDOG=1", nil)
	}
}

// send sends systemd a message. If it does not listen any more, there is nobody who would want to know.
func (s *systemd) send(message string, files []int) {
	var rights []byte
	if len(files) > 0 {
		rights = unix.UnixRights(files...)
	}
	s.socket.WriteMsgUnix([]byte(message), rights, &net.UnixAddr{Name: s.address, Net: "unixgram"})
}

// ping tells the watchdog regularly that all is well while no program can.
func (s *systemd) ping(interval time.Duration) {
	for range time.Tick(interval) {
		s.mu.Lock()
		isStarting := s.started.IsZero() || time.Since(s.started) < startTime
		if s.pings && isStarting {
			s.send("WATCHDOG=1", nil)
		}
		s.mu.Unlock()
	}
}

// beginRestart says that the program ends, and another one may follow.
func (s *systemd) beginRestart() {
	if s.address == "" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isOver {
		s.pings, s.started = true, time.Time{}
		s.send("WATCHDOG=1", nil)
	}
}

// leave says that no other program follows, so systemd may know that this one stops.
func (s *systemd) leave() {
	if s.address == "" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isOver = true
	if s.stops {
		s.stops = false
		s.send("STOPPING=1", nil)
	}
}

// end passes on what the program has said last.
func (s *systemd) end() {
	if s.address == "" {
		return
	}
	s.socket.WriteTo(nil, s.socket.LocalAddr())
	<-s.passed
	s.leave()
	s.socket.Close()
	if s.dir != "" {
		os.RemoveAll(s.dir)
	}
}

// numbering is how confman is called to become the program after it has put its own process number into variables.
const numbering = "confman: a service of systemd starts"

// prepare gives a program the variables that systemd would give it.
func (s *systemd) prepare(cmd *exec.Cmd) {
	s.mu.Lock()
	s.started, s.stops = time.Now(), false
	s.mu.Unlock()

	own := strconv.Itoa(os.Getpid())
	isOurs := func(variable string) bool { return os.Getenv(variable) == own }
	cmd.Env = slices.DeleteFunc(cmd.Env, func(line string) bool {
		name, _, _ := strings.Cut(line, "=")
		return name == "WATCHDOG_PID" && isOurs(name) || name == "LISTEN_PIDFDID" && isOurs("LISTEN_PID") || name == "NOTIFY_SOCKET" && s.address != ""
	})
	if s.address != "" {
		cmd.Env = append(cmd.Env, "NOTIFY_SOCKET="+s.socket.LocalAddr().String())
	}
	// Only the new process knows its number, so it is confman for a moment.
	if slices.ContainsFunc(numbers, isOurs) && cmd.Err == nil {
		cmd.Args = append([]string{numbering, cmd.Path}, cmd.Args...)
		cmd.Path = "/proc/self/exe"
	}
}

// numbers are variables by which a program knows that it is the one that systemd has started: it gets sockets, or logs in another way.
var numbers = []string{"LISTEN_PID", "SYSTEMD_EXEC_PID"}

func init() {
	if os.Args[0] != numbering {
		return
	}
	for _, name := range numbers {
		if os.Getenv(name) == strconv.Itoa(os.Getppid()) {
			os.Setenv(name, strconv.Itoa(os.Getpid()))
		}
	}
	err := execCommand(&exec.Cmd{Path: os.Args[1], Args: os.Args[2:]})
	os.Exit(int(reportStartError(os.Args[1], err)))
}
