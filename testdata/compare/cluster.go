// This file starts the clusters and reads their resource use.

package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const clusterSize = 3

// A cluster is the three nodes of one system.
type cluster struct {
	name    string
	dir     string // holds the nodes' data directories
	hosts   []host
	nodes   []*exec.Cmd // one for each host
	clients []client    // likewise
}

// lastPort is below the ephemeral range, so that no outgoing connection holds a node's port.
var lastPort = 28100

func nextPort() int {
	lastPort++
	return lastPort
}

func (c *cluster) startConfman(binary string) error {
	if err := os.Mkdir(c.dir, 0o700); err != nil {
		return err
	}
	if err := c.addHosts(); err != nil {
		return err
	}
	var nodes []string
	for i, h := range c.hosts {
		port := nextPort()
		nodes = append(nodes, fmt.Sprintf(`{"Id":"n%d","Address":%q,"ApiPort":%d,"RaftPort":%d}`, i, h.address, port, nextPort()))
		c.clients = append(c.clients, confmanClient(h.url(port)))
	}
	config := filepath.Join(c.dir, "confman.json")
	text := fmt.Appendf(nil, `{"Cluster":{"Nodes":[%s]},"Auth":{"ApiKeys":[{"Key":%q,"Name":"compare","Role":"admin"}]}}`,
		strings.Join(nodes, ","), apiKey)
	if err := os.WriteFile(config, text, 0o600); err != nil {
		return err
	}
	for i := range clusterSize {
		if err := c.startNode(binary, "-config", config, "-node", fmt.Sprint("n", i), "-data", c.dir); err != nil {
			return err
		}
	}
	return nil
}

// startEtcd runs this program three times as etcd, which pins etcd's version in go.mod.
func (c *cluster) startEtcd() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := c.addHosts(); err != nil {
		return err
	}
	var peers []string
	for i, h := range c.hosts {
		peers = append(peers, fmt.Sprintf("e%d=%s", i, h.url(nextPort())))
	}
	for i, peer := range peers {
		name, peerURL, _ := strings.Cut(peer, "=")
		url := c.hosts[i].url(nextPort())
		err := c.startNode(self, "etcd", "--name", name, "--data-dir", filepath.Join(c.dir, name),
			"--listen-client-urls", url, "--advertise-client-urls", url,
			"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
			"--initial-cluster", strings.Join(peers, ","))
		if err != nil {
			return err
		}
		client, err := newEtcdClient(url)
		if err != nil {
			return err
		}
		c.clients = append(c.clients, client)
	}
	return nil
}

func (c *cluster) addHosts() error {
	for range clusterSize {
		h, err := newHost()
		if err != nil {
			return err
		}
		c.hosts = append(c.hosts, h)
	}
	return nil
}

// startNode starts a node on the next host.
func (c *cluster) startNode(binary string, args ...string) error {
	cmd := c.hosts[len(c.nodes)].command(binary, args...)
	if err := cmd.Start(); err != nil {
		return err
	}
	c.nodes = append(c.nodes, cmd)
	return nil
}

// restartNode starts a node again after it has exited.
func (c *cluster) restartNode(i int) error {
	cmd := newCommand(c.nodes[i].Path, c.nodes[i].Args[1:]...)
	if err := cmd.Start(); err != nil {
		return err
	}
	c.nodes[i] = cmd
	return nil
}

// newCommand returns a command that cannot outlive this program.
func newCommand(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	// Pass on only the settings of Go's runtime. Others may select a server or a proxy.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return !strings.HasPrefix(v, "GO") })
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (c *cluster) stop() {
	for _, cmd := range c.nodes {
		cmd.Process.Kill()
		cmd.Wait()
	}
}

// leader waits for a leader and returns its client.
func (c *cluster) leader() (client, error) {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		for _, client := range c.clients {
			if client.isLeader() {
				return client, nil
			}
		}
	}
	return nil, fmt.Errorf("no leader; check that ports 28101 to %d are free", lastPort)
}

// preload writes keyCount keys, in batches that are within etcd's limit for a transaction.
func (c *cluster) preload() error {
	const batchSize = 100
	leader, err := c.leader()
	for first := 0; first < keyCount && err == nil; first += batchSize {
		batch := map[string]string{}
		for i := range batchSize {
			batch[keyName(first+i)] = newValue()
		}
		err = leader.putAll(batch)
	}
	return err
}

// eventSize returns the mean size of a Confman cluster's latest events, which it stores as the API
// returns them. The size of a file would also show how many happen to fit a page.
func (c *cluster) eventSize() (int, error) {
	const count = 1000
	leader, err := c.leader()
	if err != nil {
		return 0, err
	}
	page, err := leader.(confmanClient).do(context.Background(), "GET", fmt.Sprint("/api/v1/audit?limit=", count), "")
	return len(page) / count, err
}

// warmCache reads the nodes' databases into the page cache. Some virtual machines evict the pages
// of a cluster while it waits for its turn.
func (c *cluster) warmCache() error {
	return filepath.WalkDir(c.dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "db") {
			return nil // a snapshot can disappear at any time
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = io.Copy(io.Discard, f)
		return err
	})
}

// cpuTime returns the user and system CPU time of all nodes.
func (c *cluster) cpuTime() (total time.Duration, err error) {
	for _, cmd := range c.nodes {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", cmd.Process.Pid))
		if err != nil {
			return 0, err
		}
		// utime and stime are fields 14 and 15 in proc(5), in ticks of 10 ms. Field 2 may have spaces.
		for _, field := range bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])[11:13] {
			ticks, err := strconv.Atoi(string(field))
			if err != nil {
				return 0, err
			}
			total += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return total, nil
}

// memory returns the largest value of a field of /proc/PID/status among the nodes, in megabytes.
func (c *cluster) memory(field string) (mb float64, err error) {
	for _, cmd := range c.nodes {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid))
		if err != nil {
			return 0, err
		}
		_, rest, _ := strings.Cut(string(status), field+":")
		var kb float64
		if _, err := fmt.Sscan(rest, &kb); err != nil {
			return 0, fmt.Errorf("read %s: %w", field, err)
		}
		mb = max(mb, kb/1024)
	}
	return mb, nil
}
