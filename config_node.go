// All nodes share one configuration file. This file finds out which of them this machine runs.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// serviceConfigDir is the configuration directory of the systemd service.
const serviceConfigDir = "/etc/confman"

// nodeIDFile holds one line with the ID of the service's node, such as "node2". A DNS name or an address
// behind NAT does not reveal that, and resolving a name would not help, because it may point at several
// nodes. The file is outside serviceConfigDir, which operators copy between nodes.
const nodeIDFile = "/etc/confman.node"

// detectNodeID infers which node this machine runs, given the file at path: the only node, the node named
// after the short hostname, the only node with a local address, or the one in nodeIDFile. It returns "" if
// none applies.
//
// Once an ID is recorded, the hostname no longer counts. init assigns IDs such as node1 without knowing the
// hostnames, and a machine that took itself for node1 would serve the package's data as a second cluster.
func (c *config) detectNodeID(path string) string {
	if len(c.Cluster.Nodes) == 1 {
		return c.Cluster.Nodes[0].Id
	}
	recorded, _ := c.recordedNodeID(path) // unknownNodeError reports the error
	if recorded != "" {
		return cmp.Or(c.localNodeID(), recorded)
	}
	return cmp.Or(c.node(shortHostname()).Id, c.localNodeID())
}

// localNodeID returns the ID of the only node with a local address, or "".
func (c *config) localNodeID() string {
	var local []string
	for _, n := range c.Cluster.Nodes {
		if isLocalAddress(n.Address) {
			local = append(local, n.Id)
		}
	}
	if len(local) != 1 {
		return ""
	}
	return local[0]
}

// isLocalAddress reports whether address is this machine's hostname or one of its IP addresses.
func isLocalAddress(address string) bool {
	ip := net.ParseIP(address)
	if ip == nil {
		name, _, _ := strings.Cut(address, ".")
		return strings.EqualFold(name, shortHostname())
	}
	ours, _ := net.InterfaceAddrs() // on error, nothing matches, and unknownNodeError says why
	return slices.ContainsFunc(ours, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	})
}

// shortHostname returns the hostname without its domain.
func shortHostname() string {
	name, _ := os.Hostname()
	short, _, _ := strings.Cut(name, ".")
	return short
}

// isServiceConfig reports whether the file at path is in serviceConfigDir.
func isServiceConfig(path string) bool {
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return false
	}
	service, err := os.Stat(serviceConfigDir)
	return err == nil && os.SameFile(dir, service)
}

// recordedNodeID returns the ID in nodeIDFile, or "" if that does not exist or does not apply to the
// configuration file at path.
func (c *config) recordedNodeID(path string) (string, error) {
	if !isServiceConfig(path) {
		return "", nil
	}
	text, err := os.ReadFile(nodeIDFile)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	id := strings.TrimSpace(normalizeText(text))
	if c.node(id).Id == "" {
		return "", fmt.Errorf("%s holds %.64q, which is not the ID of a node", nodeIDFile, id)
	}
	return id, nil
}

// recordNodeID writes nodeIDFile, which the service's user must be able to read whatever the umask.
func recordNodeID(id string) error {
	return replaceFile(nodeIDFile, func(f *os.File) error {
		if _, err := fmt.Fprintln(f, id); err != nil {
			return err
		}
		return f.Chmod(0o644)
	})
}

// unknownNodeError says why this machine matches no node of the file at path, and what to do. It must not
// suggest Cluster.NodeId, because init copies the file to every node.
//
// It is not a usage error. A new machine may receive its hostname or address later, so systemd should keep
// restarting the node.
func (c *config) unknownNodeError(path string) error {
	causes := fmt.Sprintf("cannot infer this node's ID from the hostname %q or the local addresses", shortHostname())
	if _, err := net.InterfaceAddrs(); err != nil {
		causes += fmt.Sprintf(", which cannot be listed (%v)", err)
	}
	if _, err := c.recordedNodeID(path); err != nil {
		causes += "; " + err.Error()
	}

	advice := "pass it with -node"
	if isServiceConfig(path) {
		advice = "write it to " + nodeIDFile + " with mode 644, or " + advice
	}
	var nodes []string
	for _, n := range c.Cluster.Nodes {
		nodes = append(nodes, n.Id+" for "+n.Address)
	}
	return fmt.Errorf("%s: %s; %s: %s", path, causes, advice, strings.Join(nodes, ", "))
}
