// What may stand in the configuration file, and what is allowed but unwise.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

// check finds the first mistake. The error begins with the member's name.
func (c *config) check() error {
	if err := c.checkCluster(); err != nil {
		return err
	}
	if err := c.checkNumbers(); err != nil {
		return err
	}
	if c.Storage.DataPath == "" {
		return errors.New("Storage.DataPath: empty; leave it out for ./data")
	}
	if (c.Tls.Cert == "") != (c.Tls.Key == "") {
		return errors.New("Tls.Cert and Tls.Key go together; one is missing")
	}
	if err := c.checkKeys(); err != nil {
		return err
	}
	if err := c.checkIssuers(); err != nil {
		return err
	}
	if err := c.checkLogins(); err != nil {
		return err
	}
	var err error
	c.secrets, err = c.readSecrets()
	if err != nil {
		return err
	}
	if c.ownsKey && len(c.secrets) == 0 {
		c.secrets = []nodeSecret{random256()} // as without a file
	}
	c.proxies, err = c.readProxies()
	return err
}

func (c *config) checkCluster() error {
	nodes := c.Cluster.Nodes
	if len(nodes) == 0 {
		return errors.New("Cluster.Nodes: missing; list every node with Id, Address, ApiPort and RaftPort")
	}
	for i, n := range nodes {
		if err := n.check(nodes[:i]); err != nil {
			return fmt.Errorf("Cluster.Nodes[%d].%w", i, err)
		}
	}
	if c.Cluster.NodeId != "" && c.self().Id == "" {
		return fmt.Errorf("Cluster.NodeId: %q is not one of Cluster.Nodes", c.Cluster.NodeId)
	}
	if b := c.Cluster.Bootstrap; b != "" && b != bootstrapAll {
		return fmt.Errorf("Cluster.Bootstrap: invalid value %q; use %q or omit the field", b, bootstrapAll)
	}
	listen := c.Cluster.Listen
	if listen == "" || net.ParseIP(listen) != nil {
		return nil
	}
	if err := checkHost(listen); err != nil {
		return fmt.Errorf("Cluster.Listen: %w", err)
	}
	return nil
}

func (c *config) checkNumbers() error {
	for _, m := range []struct {
		name               string
		value, least, most int
	}{
		{"Cluster.LowerElectionTimeout", c.Cluster.LowerElectionTimeout, 10, 600_000},
		{"Cluster.RequestTimeout", c.Cluster.RequestTimeout, 100, 600_000},
		{"Cluster.MaxStaleness", c.Cluster.MaxStaleness, 100, 600_000},
		{"Storage.MinFreeMiB", c.Storage.MinFreeMiB, 1, 1 << 30},
		{"Audit.KeepDays", c.Audit.KeepDays, 0, 36_500},
		{"Audit.KeepEvents", c.Audit.KeepEvents, 0, min(1_000_000_000_000, math.MaxInt)},
		{"Limits.MaxValueBytes", c.Limits.MaxValueBytes, 1, maxValue},
		{"Limits.MaxBodyBytes", c.Limits.MaxBodyBytes, 1, 8 << 20},
		{"Limits.MaxHeaderBytes", c.Limits.MaxHeaderBytes, 4 << 10, 1 << 20},
		{"Limits.MaxConnections", c.Limits.MaxConnections, 16, 1_000_000},
		{"Limits.MaxStreams", c.Limits.MaxStreams, 1, 1_000_000},
		{"Limits.MaxStreamsPerKey", c.Limits.MaxStreamsPerKey, 1, 1_000_000},
		{"Limits.AuthFailuresPerMinute", c.Limits.AuthFailuresPerMinute, 1, 1_000_000},
	} {
		if m.value < m.least || m.value > m.most {
			return fmt.Errorf("%s: %d must be %d to %d", m.name, m.value, m.least, m.most)
		}
	}
	if c.holdTime() < time.Second || c.holdTime() > maxWait {
		return fmt.Errorf("Limits.MaxWait: %q must be a time such as 55s, from 1s to 5m", c.Limits.MaxWait)
	}
	if c.Limits.MaxBodyBytes < c.Limits.MaxValueBytes {
		return fmt.Errorf("Limits.MaxBodyBytes: %d is less than MaxValueBytes, %d", c.Limits.MaxBodyBytes, c.Limits.MaxValueBytes)
	}
	return nil
}

func (c *config) checkKeys() error {
	isAlone := len(c.Cluster.Nodes) == 1 && isLoopback(c.self().Address)
	c.ownsKey = isAlone && len(c.Auth.ApiKeys) == 0
	if len(c.Auth.ApiKeys) == 0 && !c.ownsKey {
		return errors.New("Auth.ApiKeys: missing; without a key nobody can use the API")
	}
	places := map[string]int{} // by digest
	for i, k := range c.Auth.ApiKeys {
		if err := k.check(fmt.Sprintf("Auth.ApiKeys[%d]", i)); err != nil {
			return err
		}
		digest := k.apiKey().Digest
		first, isTwice := places[digest]
		if isTwice {
			return fmt.Errorf("Auth.ApiKeys[%d].Key: the same key as that of Auth.ApiKeys[%d]", i, first)
		}
		places[digest] = i
	}
	return nil
}

// check finds what is wrong with a node, or what it has in common with one of others. The error begins with the
// member's name.
func (n nodeConfig) check(others []nodeConfig) error {
	if !nodeID.MatchString(n.Id) {
		return fmt.Errorf("%s: %q must match %s", "Id", n.Id, nodeID)
	}
	if err := checkHost(n.Address); err != nil {
		return fmt.Errorf("%s: %w", "Address", err)
	}
	if err := n.checkPort("ApiPort", n.ApiPort, others); err != nil {
		return err
	}
	if err := n.checkPort("RaftPort", n.RaftPort, others); err != nil {
		return err
	}
	if n.ApiPort == n.RaftPort {
		return fmt.Errorf("RaftPort: %d is the ApiPort, too", n.RaftPort)
	}
	for _, o := range others {
		if strings.EqualFold(o.Id, n.Id) { // ids name directories, and some file systems ignore case
			return fmt.Errorf("%s: there is a node %s already", "Id", o.Id)
		}
	}
	return nil
}

func (n nodeConfig) checkPort(name string, port int, others []nodeConfig) error {
	if port < 1 || port > 65535 {
		return fmt.Errorf("%s: %d must be 1 to 65535", name, port)
	}
	for _, o := range others {
		isSameHost := strings.EqualFold(o.Address, n.Address)
		if isSameHost && (port == o.ApiPort || port == o.RaftPort) {
			return fmt.Errorf("%s: %s is an address of node %s", name, hostPort(n.Address, port), o.Id)
		}
	}
	return nil
}

// nodeID is what a node may be called. It names a directory.
var nodeID = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// checkHost refuses an address by which other nodes cannot find this one.
func checkHost(host string) error {
	ip := net.ParseIP(host)
	if ip != nil && ip.IsUnspecified() {
		return fmt.Errorf("%s is no node's own address; listen on it with Cluster.Listen", host)
	}
	if ip != nil {
		return nil
	}
	isTooLong := len(host) > 253
	if isTooLong || invalidLabel.MatchString(host) || !validHost.MatchString(host) || mistypedIP.MatchString(host) {
		return fmt.Errorf("%q is neither an IP address nor a host name", host)
	}
	return nil
}

var validHost = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_])?\.?$`)

// invalidLabel matches a host name with a label that is empty or exceeds the DNS limit of 63 bytes.
var invalidLabel = regexp.MustCompile(`\.\.|[^.]{64}`)

// mistypedIP matches what no name ends in: a last part of digits alone, as in 10.0.1.300.
var mistypedIP = regexp.MustCompile(`(^|\.)[0-9]+\.?$`)

// readProxies returns the addresses and networks of TrustedProxies.
func (c *config) readProxies() (all []netip.Prefix, err error) {
	for i, text := range c.TrustedProxies {
		one, err := netip.ParseAddr(text)
		isOne := err == nil && one.Zone() == ""
		p := netip.PrefixFrom(one, one.BitLen())
		if !isOne {
			p, err = netip.ParsePrefix(text)
		}
		if err != nil || p.Addr().Is4In6() {
			return nil, fmt.Errorf("TrustedProxies[%d]: %q is neither an IP address nor a network such as 10.0.0.0/8", i, text)
		}
		if p.Bits() == 0 {
			return nil, fmt.Errorf("TrustedProxies[%d]: %s trusts everyone; list only your proxies", i, text)
		}
		all = append(all, p.Masked())
	}
	return all, nil
}

// readSecrets returns the secrets of Cluster.Secret or Cluster.Secrets, or none if both are missing. The error begins
// with the member's name.
func (c *config) readSecrets() ([]nodeSecret, error) {
	one, several := c.Cluster.Secret, c.Cluster.Secrets
	if one != nil && several != nil {
		return nil, errors.New("Cluster.Secrets: excludes Cluster.Secret; put the new one first in Secrets")
	}
	if one != nil {
		s, err := parseSecret(*one)
		if err != nil {
			return nil, fmt.Errorf("Cluster.Secret: %w", err)
		}
		return []nodeSecret{s}, nil
	}
	if several != nil && len(several) == 0 {
		return nil, errors.New("Cluster.Secrets: empty; leave it out for a cluster without a secret")
	}

	var all []nodeSecret
	for i, text := range several {
		s, err := parseSecret(text)
		if err != nil {
			return nil, fmt.Errorf("Cluster.Secrets[%d]: %w", i, err)
		}
		first := slices.IndexFunc(all, func(other nodeSecret) bool { return string(other) == string(s) })
		if first >= 0 {
			return nil, fmt.Errorf("Cluster.Secrets[%d]: the same as Cluster.Secrets[%d]", i, first)
		}
		all = append(all, s)
	}
	return all, nil
}

// bootstrapAdvice returns what -check prints about Cluster.Bootstrap, or "".
func (c *config) bootstrapAdvice() string {
	switch {
	case c.Cluster.Bootstrap != "":
		return "older versions reject Cluster.Bootstrap; remove it before a rollback"
	case len(c.Cluster.Nodes) > 1 && !c.Cluster.Join:
		return `a quorum of empty nodes can form a second cluster; add "Bootstrap": "all" to Cluster after upgrading every node, and remove it before a rollback`
	}
	return ""
}

// warn logs what is allowed in a configuration but unwise.
func (c *config) warn(log *slog.Logger) {
	upper, lower := c.Cluster.UpperElectionTimeout, c.Cluster.LowerElectionTimeout
	if upper != 0 && upper != 2*lower {
		log.Warn("Cluster.UpperElectionTimeout is not used: it is always twice LowerElectionTimeout; leave it out")
	}

	listens := cmp.Or(c.Cluster.Listen, c.self().Address)
	hasRemoteNode := slices.ContainsFunc(c.Cluster.Nodes, func(n nodeConfig) bool { return !isLoopback(n.Address) })
	if len(c.secrets) == 0 && (!isLoopback(listens) || hasRemoteNode) {
		log.Warn("the nodes talk in plain text: whoever reaches a Raft port owns the data; give the cluster a secret, Cluster.Secret")
	}
	if c.Tls.Cert == "" && !isLoopback(listens) {
		log.Warn("the API is served as plain text: keys and values can be read on the way; set Tls", "address", listens)
	}

	for _, i := range c.Auth.Issuers {
		from := cmp.Or(i.PublicKeys, i.Url)
		if u, err := url.Parse(from); err == nil && u.Scheme == "http" && !isLoopback(u.Hostname()) {
			log.Warn("the public keys of an issuer come in plain text: whoever is on the way can sign tokens; use https", "issuer", i.Name, "address", from)
		}
	}

	for _, file := range []string{c.file, c.Tls.Cert, c.Tls.Key} {
		if isMount(file) {
			log.Warn("a file is mounted by itself, so the node does not see another one that replaces it; mount its directory", "file", file)
		}
	}
	hasSecret := c.Cluster.Secret != nil || c.Cluster.Secrets != nil || slices.ContainsFunc(c.Auth.ApiKeys, keyConfig.isPlaintext) ||
		slices.ContainsFunc(c.Auth.Issuers, func(i issuerConfig) bool { return i.ClientSecret != "" })
	file, err := os.Stat(c.file)
	if hasSecret && err == nil && file.Mode()&0o004 != 0 {
		log.Warn("every user of this machine can read the configuration file, and it holds secrets in clear", "do", "chmod o-rwx "+c.file)
	}
}

// warnOfLoopback logs that the other nodes do not reach this one where it listens, because this machine takes its own
// name for a loopback address. Debian's /etc/hosts says so: 127.0.1.1.
func (c *config) warnOfLoopback(log *slog.Logger, listens net.Addr) {
	own := c.self().Address
	isOwnName := c.Cluster.Listen == "" && net.ParseIP(own) == nil && !isLoopback(own)
	at, ok := listens.(*net.TCPAddr)
	if !ok || !at.IP.IsLoopback() || !isOwnName {
		return
	}
	isElsewhere := func(n nodeConfig) bool { return n.Id != c.Cluster.NodeId && n.isElsewhere() }
	if slices.ContainsFunc(c.Cluster.Nodes, isElsewhere) {
		log.Warn("the other nodes do not reach this one, because this machine takes its own name for a loopback address; "+
			"set Cluster.Listen, for example to 0.0.0.0", "address", own, "listens", at.IP.String())
	}
}

// isElsewhere reports whether a node is at an address of another machine, as far as this one knows.
func (n nodeConfig) isElsewhere() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	places, _ := net.DefaultResolver.LookupIPAddr(ctx, n.Address)
	return slices.ContainsFunc(places, func(a net.IPAddr) bool { return !a.IP.IsLoopback() })
}

// isLoopback reports whether only this machine reaches a host.
func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback() || strings.EqualFold(host, "localhost")
}
