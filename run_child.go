// This file starts the child process of "confman run", passes on how it exited, and looks after the
// processes that it leaves behind.

package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A child is a process that the supervisor has started.
type child struct {
	cmd         *exec.Cmd
	exited      chan struct{} // closed when the process has exited
	exitedAt    time.Time     // set before that
	sharesGroup bool          // it has started in the supervisor's process group
	suSessions  []int         // on Linux, those that su or runuser has started for it; see descendants
	jobObject   jobObject     // on Windows, holds it and its descendants
	lifeline    lifeline      // on Linux, ties its process group to the supervisor
}

// newCommand returns a command that inherits the standard streams and the environment, plus env.
func newCommand(command []string, env map[string]string) *exec.Cmd {
	file := command[0]
	if path, ok := env["PATH"]; ok {
		file = lookPathIn(path, file)
	}
	cmd := exec.Command(file, command[1:]...)
	cmd.Args[0] = command[0]
	if errors.Is(cmd.Err, exec.ErrDot) { // honour "." in PATH, as a shell does
		cmd.Err = nil
	}
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Env = environWith(env, assignedVariables(command)...)
	return cmd
}

// environWith returns the environment of this process, plus env and nestedMark. assigned names the
// variables that the command will set itself.
func environWith(env map[string]string, assigned ...string) []string {
	environ := append(os.Environ(), nestedMark+"="+nestedMarkFor(env, assigned))
	for name, value := range env {
		environ = append(environ, name+"="+value)
	}
	return environ
}

// lookPathIn searches the directories in path for command. It returns command if there is no match.
func lookPathIn(path, command string) string {
	if strings.ContainsRune(command, os.PathSeparator) {
		return command
	}
	for _, dir := range filepath.SplitList(path) {
		file := filepath.Join(dir, command)
		if _, err := exec.LookPath(file); err == nil {
			return file
		}
	}
	return command
}

// shimGodebug holds the application's GODEBUG while a shim starts it. This binary would apply that to
// itself, and the Go runtime exits on a switch that it no longer has.
const shimGodebug = "CONFMAN_SHIM_GODEBUG"

// startThroughShim makes cmd run the executable exe, under a name that makes it start the command.
func startThroughShim(cmd *exec.Cmd, exe, name string) {
	cmd.Args = append([]string{name, cmd.Path}, cmd.Args...)
	cmd.Path = exe
	cmd.Env = renameVariable(cmd.Environ(), "GODEBUG", shimGodebug)
}

// shimmedCommand returns the command that a shim must start.
func shimmedCommand() *exec.Cmd {
	return &exec.Cmd{
		Path: os.Args[1], Args: os.Args[2:], Env: renameVariable(os.Environ(), shimGodebug, "GODEBUG"),
		Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
	}
}

// renameVariable renames a variable in environ, which it modifies.
func renameVariable(environ []string, from, to string) []string {
	for i, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		if name == from || !envCaseSensitive && strings.EqualFold(name, from) {
			environ[i] = to + "=" + value
		}
	}
	return environ
}

// startChild starts cmd. On a terminal the child stays in this process group, so that job control,
// make and scripts treat both processes as one. Otherwise it gets its own group, so that a signal
// to this group does not reach it twice.
//
// So does a server that stops on SIGWINCH or SIGQUIT. Otherwise a resize would stop it, and the
// supervisor could not tell whether the terminal has sent it a SIGQUIT already.
//
// With replacesExec, the child always stays in the group, so that a signal to the group reaches its
// descendants too, as when CI cancels a script. Without a terminal, this process leaves the group
// instead.
func startChild(cmd *exec.Cmd, stopSignal syscall.Signal, replacesExec bool) (*child, error) {
	needsOwnGroup := stopSignal == syscall.SIGQUIT || isResize(stopSignal)
	c := &child{cmd: cmd, exited: make(chan struct{}), sharesGroup: hasTerminal() && !needsOwnGroup}
	c.sharesGroup = c.sharesGroup || replacesExec
	setProcAttr(cmd, !c.sharesGroup)
	if err := c.start(); err != nil {
		return nil, err
	}
	if !c.sharesGroup {
		c.lifeline = newLifeline(c.pid())
	}
	if replacesExec && !hasTerminal() {
		leaveProcessGroup()
	}
	go func() {
		cmd.Wait()
		c.exitedAt = time.Now()
		close(c.exited)
	}()
	return c, nil
}

func (c *child) pid() int { return c.cmd.Process.Pid }

// noteSessions updates suSessions.
func (c *child) noteSessions() { c.descendants(nil) }

// exitError returns a signalError or an exitStatus, or nil if the child exited successfully.
func (c *child) exitError() error {
	status := c.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return signalError(status.Signal())
	}
	if status.ExitStatus() != 0 {
		return exitStatus(status.ExitStatus())
	}
	return nil
}

// reportStartError prints why a command could not be started, and returns the status that a shell
// would exit with. path is the file that its name resolves to.
func reportStartError(name, path string, err error) exitStatus {
	switch {
	case errors.Is(err, fs.ErrNotExist) && isCRLFScript(path):
		warnf("cannot start %s: its lines end in CRLF, as on Windows; save it with LF line endings", name)
	case errors.Is(err, fs.ErrNotExist) && fileExists(path):
		warnf("cannot start %s: its interpreter or a shared library is missing", name)
	case errors.Is(err, exec.ErrNotFound) && strings.Contains(name, " "):
		warnf("command not found: %[1]s; to run a shell command line, use sh -c %[1]s", shellQuote(name))
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		warnf("command not found: %s; check the spelling and PATH", name)
	case errors.Is(err, fs.ErrPermission):
		warnf("cannot start %s: permission denied; make it executable with chmod +x", name)
	case errors.Is(err, syscall.ENOEXEC):
		warnf("cannot start %s: not an executable; a script needs a first line such as #!/bin/sh", name)
	case errors.Is(err, syscall.E2BIG):
		warnf("cannot start %s: arguments and environment are too large; move some settings to a file", name)
	default:
		warnf("%v", err)
	}
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return 127
	}
	return 126
}

// isCRLFScript reports whether the kernel takes a carriage return for part of an interpreter's name.
func isCRLFScript(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	line, _ := bufio.NewReader(f).ReadSlice('\n')
	return bytes.HasPrefix(line, []byte("#!")) && bytes.HasSuffix(line, []byte("\r\n"))
}

// exitStatus is an error that makes the process exit with that status and print nothing.
type exitStatus int

func (e exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// signalError reports that a signal terminated the child.
type signalError syscall.Signal

func (e signalError) Error() string { return fmt.Sprintf("signal %d (%v)", int(e), syscall.Signal(e)) }

func isSignalError(err error) bool { return errors.As(err, new(signalError)) }

// reraise terminates this process with the same signal, so that scripts, make and systemd see what
// they would see without the supervisor. PID 1 cannot die from a signal, and a core dump of the
// supervisor would be useless, so in those cases it returns the shell's status, 128+n.
func (e signalError) reraise(isInit bool) error {
	sig := syscall.Signal(e)
	if !isInit && slices.Contains([]syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL}, sig) {
		flushStderr()
		raise(sig)
		time.Sleep(time.Second) // delivery is asynchronous, and the signal may be ignored
	}
	return exitStatus(128 + int(sig))
}

// A noticeQueue prints warnings. It holds them back while the child is drawing on the terminal or
// prompting for a password.
type noticeQueue struct {
	retry <-chan time.Time // receives when it is time to call tryFlush; see startRetrying

	mu    sync.Mutex // protects lines
	lines []string
}

// startRetrying must be called before a child can take over the terminal.
func (q *noticeQueue) startRetrying() {
	if hasTerminal() {
		q.retry = time.Tick(time.Second)
	}
}

func (q *noticeQueue) add(format string, args ...any) {
	q.mu.Lock()
	q.lines = append(q.lines, fmt.Sprintf(format, args...))
	q.mu.Unlock()
	q.tryFlush()
}

func (q *noticeQueue) tryFlush() {
	if canPrintNotice() {
		q.flush()
	}
}

func (q *noticeQueue) flush() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, line := range q.lines {
		warnf("%s", line)
	}
	q.lines = nil
}

// A reaper looks after the descendants of the child, which this process adopts when their parents
// exit.
type reaper struct {
	wake        chan os.Signal // receives when any child exits or stops, and when reap must try again
	preexisting []int          // descendants that the child did not start
	detached    map[int]string // as of the last call of warnAboutSurvivors
	probe       *healthProbe   // waits for its own commands; may be nil
	notices     *noticeQueue

	scanDue   <-chan time.Time // receives when it is time to call scan
	scanPause time.Duration
}

// newReaper must be called before the first child starts.
func newReaper(probe *healthProbe, notices *noticeQueue) reaper {
	return reaper{wake: becomeSubreaper(), preexisting: new(child).descendants(nil), detached: detachedOrphans(), probe: probe, notices: notices}
}

// beginScans must be called when a child has started.
func (r *reaper) beginScans() {
	r.scanPause = 50 * time.Millisecond
	r.scanDue = time.After(r.scanPause)
}

// scan looks for the sessions of su, which may exit without a signal from this process. The pause
// doubles, because su usually comes early, and each scan reads all of /proc.
func (r *reaper) scan(c *child) {
	c.noteSessions()
	r.scanPause *= 2
	r.scanDue = time.After(r.scanPause)
}

// reap reaps the orphans that have exited. No further SIGCHLD announces those that are hidden
// behind the child or a probe, so it arranges to be called again once that has been waited for.
func (r *reaper) reap(c *child) {
	if r.probe.reapOrphans(c.pid()) {
		return
	}
	time.AfterFunc(100*time.Millisecond, func() {
		select {
		case r.wake <- nil:
		default:
		}
	})
}

// stopDescendants ends the processes that the child left behind. Each gets SIGTERM once, when this
// process adopts it, so that a server can stop its own workers. Those that have had no signal by the
// timeout get it then, and the same time again.
func (r *reaper) stopDescendants(c *child, timeout time.Duration) {
	signalled := map[int]bool{}
	terminateNew := func(pids []int) (count int) {
		for _, pid := range pids {
			if !signalled[pid] {
				signalled[pid] = true
				terminate(pid)
				count++
			}
		}
		return count
	}
	remaining := r.awaitDescendants(c, timeout, func(pids []int) {
		terminateNew(slices.DeleteFunc(slices.Clone(pids), func(pid int) bool { return !isAdopted(pid) }))
	})
	if remaining == nil {
		return
	}
	r.notices.add("processes of the application are still running %v after SIGTERM; "+killAdvice, timeout)
	if terminateNew(remaining) > 0 {
		r.awaitDescendants(c, timeout, func([]int) {})
	}
	r.awaitDescendants(c, time.Second, func(pids []int) {
		for _, pid := range pids {
			signalProcess(pid, syscall.SIGKILL)
		}
	})
}

// awaitDescendants calls act with the descendants, at least once if there are any, until they have
// exited or the timeout has passed. It returns those that remain.
func (r *reaper) awaitDescendants(c *child, timeout time.Duration, act func(pids []int)) []int {
	start := time.Now()
	for isFirst := true; ; isFirst = false {
		reapOrphans() // the child and the probes have been waited for
		remaining := c.descendants(r.preexisting)
		if remaining == nil {
			return nil
		}
		if !isFirst && time.Since(start) > timeout {
			return remaining
		}
		act(remaining)
		time.Sleep(min(20*time.Millisecond+time.Since(start)/20, 250*time.Millisecond)) // each round reads all of /proc
	}
}

// warnAboutSurvivors names, once, each process of an earlier child that has a session of its own. It
// may hold the port that the next child needs.
func (r *reaper) warnAboutSurvivors() {
	current := detachedOrphans()
	for pid, name := range current {
		if _, isKnown := r.detached[pid]; !isKnown {
			r.notices.add("%s (PID %d) has survived the restart, because it has its own session; "+
				"if it is the server, stop it, and have your script start it with exec", name, pid)
		}
	}
	r.detached = current
}
