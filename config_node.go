// All nodes share one configuration file. This file finds out which of them this machine runs.

package main

import (
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// The directories of the systemd service.
const (
	serviceConfigDir = "/etc/confman"
	serviceDataDir   = "/var/lib/confman"
)

// serviceNodeDir returns the directory that the service uses when it runs as the given node.
func serviceNodeDir(id string) string { return filepath.Join(serviceDataDir, id) }

// nodeIDFile holds one line with the ID of the service's node, such as "node2". A DNS name or an address
// behind NAT does not reveal that, and resolving a name would not help, because it may point at several
// nodes. The file is outside serviceConfigDir, which operators copy between nodes.
const nodeIDFile = "/etc/confman.node"

// detectNodeID infers which node this machine runs, given the file at path: the only node, the node named
// after the short hostname, or the only node with a local address. It returns "" if none applies.
//
// If nodeIDFile disagrees with those, either may be wrong: the file may come from an image, machines may share
// a hostname, and an IP address can pass to another machine. The machine then stays the node that it last
// ran as. If it has run as none of them, an IP address beats the file, which beats a hostname.
func (c *config) detectNodeID(path string) string {
	if len(c.Cluster.Nodes) == 1 {
		return c.Cluster.Nodes[0].Id
	}
	namesake := c.node(shortHostname()).Id
	recorded, _ := c.recordedNodeID(path) // unknownNodeError reports the error
	if recorded == "" {
		return cmp.Or(namesake, c.localNodeID())
	}
	candidates := []string{c.onlyNodeAt(isLocalIP), recorded, c.onlyNodeAt(isLocalHostname), namesake}
	candidates = slices.DeleteFunc(candidates, func(id string) bool { return id == "" })
	byLastRun := func(a, b string) int { return c.lastRun(a).Compare(c.lastRun(b)) }
	return slices.MaxFunc(candidates, byLastRun) // of equal ones, it returns the first
}

// lastRun returns when the service last ran as the given node, or the zero time. The package's server does
// not count, because it runs as node1 on every machine. Nor does a node that has only waited to join, so
// that a wrong ID can still be corrected.
func (c *config) lastRun(id string) time.Time {
	dir := serviceNodeDir(id) // neither -check nor init is given the service's -data
	info, err := os.Stat(filepath.Join(dir, raftLogFile))
	if err != nil || readDirStatus(dir, c.Auth.ApiKeys).ranUnconfigured() || hasOnlyWaited(dir) {
		return time.Time{}
	}
	return info.ModTime()
}

// hasOnlyWaited reports whether the identityFile in dir shows that Raft has never started there.
func hasOnlyWaited(dir string) bool {
	text, err := os.ReadFile(filepath.Join(dir, identityFile))
	if err != nil {
		return false
	}
	var identity struct {
		Used bool `json:"used"`
	}
	err = json.Unmarshal(text, &identity)
	return err == nil && !identity.Used
}

// appliedRecord is recordedNodeID if this node's ID was inferred among several, and otherwise returns "".
func (c *config) appliedRecord() (string, error) {
	isInferred := len(c.Cluster.Nodes) > 1 && c.flags.nodeID == "" && !c.setsNodeID
	if !isInferred {
		return "", nil
	}
	return c.recordedNodeID(c.file)
}

// checkOwnAddress returns an error if this machine has stayed one node, but has the IP address of another.
// Like unknownNodeError, it is not a usage error, because the right address may return.
func (c *config) checkOwnAddress() error {
	self := c.Cluster.NodeId
	other := c.node(c.onlyNodeAt(isLocalIP))
	recorded, _ := c.appliedRecord() // nodeIDAdvice reports the error
	if recorded == "" || other.Id == "" || other.Id == self {
		return nil
	}
	return fmt.Errorf("this machine last ran as %s, but has the address %s, which %s lists for %s; "+
		"correct the address or that file; only if this disk is a copy of another machine's, move %s away and write %[4]s to %[6]s",
		self, other.Address, c.file, other.Id, serviceNodeDir(self), nodeIDFile)
}

// nodeIDAdvice returns what to do if detectNodeID has overruled nodeIDFile or could not use it, or else "".
func (c *config) nodeIDAdvice() string {
	recorded, err := c.appliedRecord()
	if err != nil {
		return fmt.Sprintf("%v; write this machine's ID there, with mode 644", err)
	}
	if recorded == "" || recorded == c.Cluster.NodeId {
		return ""
	}
	return fmt.Sprintf("%s holds %s, but this machine has the data or the IP address of %s; if it is that node, correct the file",
		nodeIDFile, recorded, c.Cluster.NodeId)
}

// localNodeID returns the ID of the only node with a local address, or "".
func (c *config) localNodeID() string { return c.onlyNodeAt(isLocalAddress) }

// onlyNodeAt returns the ID of the only node whose address matches, or "".
func (c *config) onlyNodeAt(matches func(address string) bool) string {
	var ids []string
	for _, n := range c.Cluster.Nodes {
		if matches(n.Address) {
			ids = append(ids, n.Id)
		}
	}
	if len(ids) != 1 {
		return ""
	}
	return ids[0]
}

// isLocalAddress reports whether address is this machine's hostname or one of its IP addresses.
func isLocalAddress(address string) bool { return isLocalHostname(address) || isLocalIP(address) }

// isLocalHostname reports whether address is a name whose first label is the short hostname.
func isLocalHostname(address string) bool {
	name, _, _ := strings.Cut(address, ".")
	return net.ParseIP(address) == nil && strings.EqualFold(name, shortHostname())
}

// isLocalIP reports whether address is one of this machine's IP addresses.
func isLocalIP(address string) bool {
	ip := net.ParseIP(address)
	if ip == nil {
		return false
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
	b, err := os.ReadFile(nodeIDFile)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	text, err := decodeText(b)
	if err != nil {
		return "", fmt.Errorf("%s: %v", nodeIDFile, asProblem(err).detail)
	}
	id := strings.TrimSpace(text)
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
