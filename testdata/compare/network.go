// This file gives each node a network namespace, so that -failover can drop all of its packets.

package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
)

// isolatedVariable is set in the environment of the process that runIsolated starts.
const isolatedVariable = "COMPARE_ISOLATED"

func isIsolated() bool { return os.Getenv(isolatedVariable) != "" }

// runIsolated runs this program again in a user and a network namespace of its own. It can then set up
// a network without being root, and without changing that of the machine.
func runIsolated(binaries []string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	var args []string
	flag.Visit(func(f *flag.Flag) { args = append(args, fmt.Sprintf("-%s=%s", f.Name, f.Value)) })
	cmd := newCommand(self, append(args, binaries...)...)
	cmd.Env = append(cmd.Env, isolatedVariable+"=1", "PATH="+os.Getenv("PATH"), "TMPDIR="+os.TempDir())
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET
	cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
	cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("run in a user namespace: %w", err)
	}
	return nil
}

// A host is where a node runs: on the loopback interface or, after runIsolated, in a network namespace
// that is attached to a bridge.
type host struct {
	address   string
	namespace string // its path; "" on the loopback interface
	port      string // its interface on the bridge
}

const bridge = "switch"

var hostCount int

func newHost() (host, error) {
	if !isIsolated() {
		return host{address: "127.0.0.1"}, nil
	}
	holder := newCommand("sleep", "infinity") // keeps the namespace while the node restarts
	holder.SysProcAttr.Cloneflags = syscall.CLONE_NEWNET
	if err := holder.Start(); err != nil {
		return host{}, err
	}
	hostCount++
	pid := strconv.Itoa(holder.Process.Pid)
	h := host{fmt.Sprint("10.9.0.", hostCount), "/proc/" + pid + "/ns/net", fmt.Sprint("port", hostCount)}

	var steps []*exec.Cmd
	if hostCount == 1 {
		steps = append(steps,
			newCommand("ip", "link", "add", "name", bridge, "address", "02:00:00:00:00:01", "up", "type", "bridge"),
			newCommand("ip", "address", "add", "10.9.0.254/24", "dev", bridge))
	}
	return h, runAll(append(steps,
		newCommand("ip", "link", "add", "name", h.port, "master", bridge, "up", "type", "veth", "peer", "name", "eth0", "netns", pid),
		h.command("ip", "address", "add", h.address+"/24", "dev", "eth0"),
		h.command("ip", "link", "set", "eth0", "up"),
		h.command("ip", "link", "set", "lo", "up"))...)
}

func (h host) url(port int) string { return fmt.Sprintf("http://%s:%d", h.address, port) }

// command returns a command that runs on the host.
func (h host) command(name string, args ...string) *exec.Cmd {
	if h.namespace == "" {
		return newCommand(name, args...)
	}
	if path, err := exec.LookPath(name); err == nil { // nsenter gets no PATH
		name = path
	}
	return newCommand("nsenter", append([]string{"--net=" + h.namespace, name}, args...)...)
}

// disconnect silently drops all packets from and to the host. Its link stays up.
func (h host) disconnect() error { return runAll(newCommand("ip", "link", "set", h.port, "nomaster")) }

func (h host) reconnect() error {
	return runAll(newCommand("ip", "link", "set", h.port, "master", bridge))
}

func runAll(commands ...*exec.Cmd) error {
	for _, cmd := range commands {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%v: %w: %s", cmd, err, out)
		}
	}
	return nil
}
