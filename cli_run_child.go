// The command under confman run as a process: how it is started, told something, and how it has ended.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// newCommand returns a command with more environment variables than confman has.
func newCommand(command []string, variables map[string]string) *exec.Cmd {
	file := command[0]
	if path, given := variables["PATH"]; given {
		file = findIn(path, file)
	}
	cmd := exec.Command(file, command[1:]...)
	cmd.Args[0] = command[0]
	if errors.Is(cmd.Err, exec.ErrDot) { // who has the present directory in PATH means it
		cmd.Err = nil
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = os.Environ()
	for name, value := range variables {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	return cmd
}

// findIn returns the file of a command in a PATH, or the command itself if it is not there.
func findIn(path, command string) string {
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

// A child is a command while it runs.
type child struct {
	cmd    *exec.Cmd
	ended  chan struct{} // closed at its end
	shares bool          // it is in confman's process group, so a terminal and a shell send their signals to both
}

// startChild starts a command. On a terminal it stays in this process group, so that all keys, fg, make and scripts mean both. Elsewhere it has a group
// of its own, so that whoever tells this group something tells it only once.
func startChild(cmd *exec.Cmd) (*child, error) {
	c := &child{cmd: cmd, ended: make(chan struct{}), shares: hasTerminal()}
	tie(cmd, !c.shares)
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		cmd.Wait()
		close(c.ended)
	}()
	return c, nil
}

func (c *child) pid() int { return c.cmd.Process.Pid }

// tell sends the command a signal. What it has started hears of it from the command, as without confman.
func (c *child) tell(s syscall.Signal) { signalCommand(c.cmd, s) }

// status returns how the command has ended. nil is success.
func (c *child) status() error {
	status := c.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return endedBy(status.Signal())
	}
	if status.ExitStatus() != 0 {
		return exitStatus(status.ExitStatus())
	}
	return nil
}

// cannotStart says why a command cannot be started. It returns the status with which a shell would end.
func cannotStart(name string, err error) exitStatus {
	reason, status := err.Error(), exitStatus(126)
	switch {
	case errors.Is(err, fs.ErrNotExist) && fileExists(name):
		reason, status = fmt.Sprintf("%s cannot be started, because the program that its first line names, or a library, is not there", name), 127
	case errors.Is(err, exec.ErrNotFound) && strings.Contains(name, " "):
		reason, status = fmt.Sprintf("there is no command %s; a shell reads such a line: sh -c %s", quote(name), quote(name)), 127
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		reason, status = fmt.Sprintf("there is no command %s; look at its spelling and at PATH", name), 127
	case errors.Is(err, fs.ErrPermission):
		reason = fmt.Sprintf("%s cannot be started; chmod +x makes a file a command", name)
	case errors.Is(err, syscall.ENOEXEC):
		reason = fmt.Sprintf("%s is no program; a script begins with a line such as #!/bin/sh", name)
	case errors.Is(err, syscall.E2BIG):
		reason = fmt.Sprintf("%s cannot be started, because its arguments and settings are too long together; have it read some from a file", name)
	}
	fmt.Fprintf(safeStderr, "confman: %s\n", reason)
	return status
}

// exitStatus is an error that ends the process with a status and no word.
type exitStatus int

func (e exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// endedBy is the error of a command that a signal has ended.
type endedBy syscall.Signal

func (e endedBy) Error() string { return fmt.Sprintf("signal %d (%v)", int(e), syscall.Signal(e)) }

// repeat ends this process as the command has ended, so that scripts, make and systemd see what they would see without confman. Process 1 cannot end by
// a signal, and a core dump of confman would be of no use. They get the status that a shell has for it.
func (e endedBy) repeat(isFirst bool) error {
	s := syscall.Signal(e)
	if !isFirst && slices.Contains([]syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL}, s) {
		endBy(s)
		time.Sleep(time.Second) // it may take a moment, or this process ignores the signal
	}
	return exitStatus(128 + int(s))
}
