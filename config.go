// This file loads, validates and reloads the configuration file.

package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/tailscale/hujson"
)

// A config is the configuration file. Times are milliseconds. The names of members are read without regard to case.
type config struct {
	Cluster struct {
		NodeId string       `json:"NodeId"` // which of Nodes this is; -node overrides it
		Nodes  []nodeConfig `json:"Nodes"`
		Listen string       `json:"Listen"` // host to listen on; missing: the node's own Address
		// A follower that hears nothing from its leader for LowerElectionTimeout, or up to twice as long, stands for
		// election. See defaults.
		LowerElectionTimeout int  `json:"LowerElectionTimeout"`
		UpperElectionTimeout int  `json:"UpperElectionTimeout"` // not used: it is always twice the lower one
		RequestTimeout       int  `json:"RequestTimeout"`       // how long a write may take
		MaxStaleness         int  `json:"MaxStaleness"`         // how far behind a plain read may be
		Forward              bool `json:"Forward"`              // a follower passes writes on to the leader; else it redirects
		// Secret is what the nodes prove to each other that they have, see nodeSecret. Secrets stands in its place while
		// it is changed: the first is shown and all are accepted.
		Secret  *string  `json:"Secret"`
		Secrets []string `json:"Secrets"`
		Join    bool     `json:"Join"` // one of Nodes has data, so the others wait until it lets them in, as with -join
		// Bootstrap is bootstrapAll, or empty if a quorum of empty nodes may form a new cluster.
		Bootstrap string `json:"Bootstrap"`
	} `json:"Cluster"`
	Storage struct {
		DataPath   string `json:"DataPath"`
		MinFreeMiB int    `json:"MinFreeMiB"` // with less free than this, or than twice the state, only deletes are taken
	} `json:"Storage"`
	Auth struct {
		ApiKeys []keyConfig    `json:"ApiKeys"`
		Url     string         `json:"Url"` // of the cluster, as clients know it: tokens must be made for it
		Issuers []issuerConfig `json:"Issuers"`
	} `json:"Auth"`
	Audit struct {
		// The leader trims events that are older than KeepDays or not among the newest KeepEvents. 0 is no limit.
		KeepDays   int `json:"KeepDays"`
		KeepEvents int `json:"KeepEvents"`
	} `json:"Audit"`
	Tls struct {
		// PEM files of the API's certificate chain and private key. Without them, the API is plain HTTP.
		Cert string `json:"Cert"`
		Key  string `json:"Key"`
	} `json:"Tls"`
	Limits struct {
		MaxValueBytes         int    `json:"MaxValueBytes"`
		MaxBodyBytes          int    `json:"MaxBodyBytes"`
		MaxHeaderBytes        int    `json:"MaxHeaderBytes"`
		MaxConnections        int    `json:"MaxConnections"` // of clients
		MaxStreams            int    `json:"MaxStreams"`     // streams and waits
		MaxStreamsPerKey      int    `json:"MaxStreamsPerKey"`
		MaxWait               string `json:"MaxWait"`               // how long an answer may be held
		AuthFailuresPerMinute int    `json:"AuthFailuresPerMinute"` // of one address
	} `json:"Limits"`
	TrustedProxies []string `json:"TrustedProxies"` // addresses and networks whose X-Forwarded-For is believed

	args              []string       // of the program
	file              string         // empty without one
	logFormat         string         // of the log: text or json
	join              bool           // this node is new in a cluster that is there
	restoreFile       string         // the backup to make the data directory of; empty: be a node
	keygen            string         // what to print and end: key, secret or age; empty: be a node
	checkOnly         bool           // say that the file is right and end
	printVersion      bool           // print which program this is and end
	generatesAdminKey bool           // nobody has given this node API keys, and it makes one
	secrets           []nodeSecret   // the cluster's
	proxies           []netip.Prefix // TrustedProxies
}

// bootstrapAll is the value of Cluster.Bootstrap with which a new cluster forms only when every
// listed node is reachable and empty.
const bootstrapAll = "all"

// A nodeConfig says where a node is reached.
type nodeConfig struct {
	Id       string `json:"Id"`
	Address  string `json:"Address"`
	ApiPort  int    `json:"ApiPort"`
	RaftPort int    `json:"RaftPort"`
}

func defaultConfig() *config {
	c := &config{}
	// BenchmarkService found it: with four busy loops and 200 requests a second on two cores no election came in ten
	// minutes, and followers heard from the leader at least every 300 ms. The rest is for slow disks.
	c.Cluster.LowerElectionTimeout = 500
	c.Cluster.RequestTimeout = 5000
	c.Cluster.MaxStaleness = 5000
	c.Cluster.Forward = true
	c.Storage.DataPath = "./data"
	c.Storage.MinFreeMiB = 256
	c.Limits.MaxValueBytes = 1 << 20
	c.Limits.MaxBodyBytes = defaultMaxBodyBytes
	c.Limits.MaxHeaderBytes = 64 << 10
	c.Limits.MaxConnections = 16384
	c.Limits.MaxStreams = 16000
	c.Limits.MaxStreamsPerKey = 8192
	c.Limits.MaxWait = "5m"
	c.Limits.AuthFailuresPerMinute = 6000
	return c
}

// standaloneConfig is the configuration of a node without a file.
func standaloneConfig(id string) (*config, error) {
	c := defaultConfig()
	c.Cluster.NodeId = cmp.Or(id, "node1")
	if !validNodeID.MatchString(c.Cluster.NodeId) {
		return nil, usageErrorf("-node %q: must match %s", c.Cluster.NodeId, validNodeID)
	}
	c.Cluster.Nodes = []nodeConfig{{Id: c.Cluster.NodeId, Address: "127.0.0.1", ApiPort: 5000, RaftPort: 5001}}
	c.generatesAdminKey = true
	c.secrets = []nodeSecret{random256()} // the only node calls nobody, and others of this machine reach its Raft port, too
	return c, nil
}

// loadConfig reads a configuration file and checks it. id, if not empty, replaces Cluster.NodeId. The error names file
// and member, on one line.
func loadConfig(path, id string) (*config, error) {
	b, err := readInputFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, usageErrorf("%v; bring it back from a backup or another node, or for a new single node write %s into it", err, minimalConfig)
	}
	if errors.Is(err, fs.ErrPermission) {
		return nil, usageErrorf("%v; the user who runs the node must be able to read it", err)
	}
	if err != nil {
		return nil, usageErrorf("%v", err)
	}
	c, err := parseConfig(path, b, id)
	if err != nil {
		return nil, err
	}
	if c.Cluster.NodeId == "" {
		// This is no mistake in the file: a new machine may get its name later. Then systemd has started the node
		// again.
		return nil, fmt.Errorf("%s: Cluster.NodeId: missing, and no node has the name of this machine, %q, or alone an address of it; give it here or with -node", path, shortHostname())
	}
	return c, nil
}

// parseConfig is loadConfig for a file whose text is known. Cluster.NodeId is empty if this machine is none of the nodes.
func parseConfig(path string, b []byte, id string) (*config, error) {
	b, err := standardizeJSON([]byte(normalizeText(b)))
	if err != nil {
		return nil, usageErrorf("%s: %v", path, err)
	}
	c := defaultConfig()
	if err := json.Unmarshal(b, c, json.MatchCaseInsensitiveNames(true), json.RejectUnknownMembers(true)); err != nil {
		return nil, usageErrorf("%s: %s", path, describeJSONError(err, b))
	}
	// The decoder treats null as an absent field, and an API key with absent limits is unrestricted.
	if name := findToken(b, func(kind jsontext.Kind, _ int) bool { return kind == 'n' }); name != "" {
		return nil, usageErrorf("%s: %s: null; leave it out, or give it a value", path, name)
	}
	c.Cluster.NodeId = cmp.Or(id, c.Cluster.NodeId, c.detectNodeID())
	if err := c.validate(); err != nil {
		return nil, usageErrorf("%s: %v", path, err)
	}
	c.resolvePaths(filepath.Dir(path))
	return c, nil
}

// resolvePaths finds the files that the configuration names where they are: in the directory where the program was started, or else beside the configuration.
func (c *config) resolvePaths(dir string) {
	find := func(names ...*string) {
		if !slices.ContainsFunc(names, func(name *string) bool { return !fileExists(*name) }) {
			return
		}
		for _, name := range names {
			if *name != "" && !filepath.IsAbs(*name) {
				*name = filepath.Join(dir, *name)
			}
		}
	}
	find(&c.Tls.Cert, &c.Tls.Key)
	for i := range c.Auth.Issuers {
		if issuer := &c.Auth.Issuers[i]; !isHTTPURL(issuer.PublicKeys) {
			find(&issuer.PublicKeys)
		}
	}
}

// standardizeJSON makes plain JSON of a file that may have comments, and commas behind the last items. All else stays in its line.
func standardizeJSON(b []byte) ([]byte, error) {
	plain, err := hujson.Standardize(slices.Clone(b)) // it writes into what it reads
	if err == nil {
		return plain, nil
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, errors.New("not JSON: it ends early")
	}
	line, cause, _ := strings.Cut(strings.TrimPrefix(err.Error(), "hujson: "), ", column ")
	_, cause, _ = strings.Cut(cause, ": ")
	cause, _, _ = strings.Cut(cause, "literal: ") // which may be a secret without its quotes
	return nil, fmt.Errorf("%s: not JSON: %s", line, strings.TrimSpace(cause))
}

// minimalConfig is a whole configuration file. Its node makes its own admin key.
const minimalConfig = `{"Cluster": {"Nodes": [{"Id": "node1", "Address": "127.0.0.1", "ApiPort": 5000, "RaftPort": 5001}]}}`

// detectNodeID is the node that this machine runs if nobody says which: the only one, the one with the machine's short host name, or
// the only one at an address of this machine. It is empty if there is none.
func (c *config) detectNodeID() string {
	if len(c.Cluster.Nodes) == 1 {
		return c.Cluster.Nodes[0].Id
	}
	if named := c.node(shortHostname()).Id; named != "" {
		return named
	}
	var here []string
	for _, n := range c.Cluster.Nodes {
		if isLocalAddress(n.Address) {
			here = append(here, n.Id)
		}
	}
	if len(here) != 1 {
		return ""
	}
	return here[0]
}

// isLocalAddress reports whether an address is this machine's: one of its IP addresses, or its name.
func isLocalAddress(address string) bool {
	ip := net.ParseIP(address)
	if ip == nil {
		name, _, _ := strings.Cut(address, ".")
		return strings.EqualFold(name, shortHostname())
	}
	own, _ := net.InterfaceAddrs() // without them it is none
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	})
}

// shortHostname is the short name of this machine.
func shortHostname() string {
	name, _ := os.Hostname()
	short, _, _ := strings.Cut(name, ".")
	return short
}

// self is the node that this process is.
func (c *config) self() nodeConfig { return c.node(c.Cluster.NodeId) }

// node finds one of Nodes.
func (c *config) node(id string) nodeConfig {
	i := slices.IndexFunc(c.Cluster.Nodes, func(n nodeConfig) bool { return n.Id == id })
	if i < 0 {
		return nodeConfig{}
	}
	return c.Cluster.Nodes[i]
}

// addresses are those of all nodes.
func (c *config) addresses() (all []string) {
	for _, n := range c.Cluster.Nodes {
		all = append(all, n.Address)
	}
	return all
}

// nodeDir is the node's own data directory.
func (c *config) nodeDir() string { return filepath.Join(c.Storage.DataPath, c.Cluster.NodeId) }

// scheme is that of the API's URLs.
func (c *config) scheme() string {
	if c.Tls.Cert != "" {
		return "https://"
	}
	return "http://"
}

// requestTimeout is how long a request may take.
func (c *config) requestTimeout() time.Duration {
	return time.Duration(c.Cluster.RequestTimeout) * time.Millisecond
}

// newLogger writes to standard error. With CONFMAN_DEBUG set it writes the lines below Info, too.
func (c *config) newLogger() *slog.Logger {
	opts := &slog.HandlerOptions{}
	if os.Getenv("CONFMAN_DEBUG") != "" {
		opts.Level = slog.LevelDebug
	}
	var h slog.Handler = slog.NewTextHandler(os.Stderr, opts)
	if c.logFormat == "json" {
		h = slog.NewJSONHandler(os.Stderr, opts)
	}
	return slog.New(h).With("node", c.Cluster.NodeId)
}

// reservedFiles is how many open files are reserved for the node's own files and the connections between nodes.
const reservedFiles = 1024

// connectionLimit is how many clients are let in at once: as many as Limits.MaxConnections allows, or fewer where the
// process may not open so many files. Without files for itself a node would leave its cluster.
func (c *config) connectionLimit() int {
	wanted := c.Limits.MaxConnections
	files, err := maxOpenFiles()
	if err != nil || uint64(wanted+reservedFiles) <= files {
		return wanted
	}
	return max(int(files)-reservedFiles, int(files)/2)
}

// maxLongPoll is the longest time for which an answer may be held, whatever Limits.MaxWait says.
const maxLongPoll = 5 * time.Minute

// longPollLimit is how long an answer may be held until something changes. It is 0 if the member is none.
func (c *config) longPollLimit() time.Duration {
	d, _ := time.ParseDuration(c.Limits.MaxWait)
	return d
}

// adminKeyFile is where a node keeps the admin key that it has made itself.
const adminKeyFile = "admin.key"

// addressFile is where a node keeps the address of its API that has made its own admin key. Commands that use the key read it, and a node without a
// configuration file keeps its ports by it.
const addressFile = "address"

func (c *config) addressPath() string { return filepath.Join(c.nodeDir(), addressFile) }

// restorePorts gives a node without a configuration file the ports that it had before.
func (c *config) restorePorts() {
	text, _ := os.ReadFile(c.addressPath())
	_, port, _ := strings.Cut(strings.TrimSpace(string(text)), "127.0.0.1:")
	if api, err := strconv.Atoi(port); err == nil {
		c.Cluster.Nodes[0].ApiPort = api
		c.Cluster.Nodes[0].RaftPort = api + 1
	}
}

// loadAdminKey gives a node that is alone and has no API keys its admin key, and keeps the address at which the key counts. made says that the key was made now.
func (c *config) loadAdminKey() (made bool, err error) {
	path := filepath.Join(c.nodeDir(), adminKeyFile)
	if !c.generatesAdminKey {
		return false, c.retireAdminKey(path)
	}
	at := c.scheme() + hostPort(c.self().Address, c.self().ApiPort) + "\n"
	if err := writeFileSync(c.addressPath(), []byte(at)); err != nil {
		return false, err
	}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		b = []byte(generateAPIKey() + "\n")
		made = true
		err = writeFileSync(path, b)
	}
	if err != nil {
		return false, err
	}
	key := strings.TrimSpace(string(b))
	if key == "" {
		return false, fmt.Errorf("%s is empty; remove it and a new key is made", path)
	}
	c.Auth.ApiKeys = []keyConfig{{Key: key, Name: "admin", Principal: "admin", Role: "admin"}}
	return made, nil
}

// retireAdminKey makes commands on this machine pass over the key that a node has made itself before it had a configuration with others.
func (c *config) retireAdminKey(path string) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	own := keyConfig{Key: strings.TrimSpace(string(text))}.apiKey().Digest
	if slices.ContainsFunc(c.Auth.ApiKeys, func(k keyConfig) bool { return k.apiKey().Digest == own }) {
		return nil
	}
	return writeFileSync(c.addressPath(), nil)
}

// validate validates c and fills in its derived fields. The error starts with the invalid field.
func (c *config) validate() error {
	for _, check := range []func() error{
		c.validateCluster, c.validateRanges, c.validatePaths, c.validateAPIKeys, c.validateIssuers, c.parseSecrets, c.parseProxies,
	} {
		if err := check(); err != nil {
			return err
		}
	}
	if c.generatesAdminKey && len(c.secrets) == 0 {
		c.secrets = []nodeSecret{random256()} // as without a file
	}
	return nil
}

func (c *config) validatePaths() error {
	if c.Storage.DataPath == "" {
		return errors.New("Storage.DataPath: empty; leave it out for ./data")
	}
	if (c.Tls.Cert == "") != (c.Tls.Key == "") {
		return errors.New("Tls.Cert and Tls.Key go together; one is missing")
	}
	return nil
}

// hasSecret reports whether the file gives the cluster a secret.
func (c *config) hasSecret() bool { return c.Cluster.Secret != nil || c.Cluster.Secrets != nil }

func (c *config) validateCluster() error {
	nodes := c.Cluster.Nodes
	if len(nodes) == 0 {
		return errors.New("Cluster.Nodes: missing; list every node with Id, Address, ApiPort and RaftPort")
	}
	for i, n := range nodes {
		if err := n.validate(nodes[:i]); err != nil {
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
	if err := validateHost(listen); err != nil {
		return fmt.Errorf("Cluster.Listen: %w", err)
	}
	return nil
}

func (c *config) validateRanges() error {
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
		{"Limits.MaxValueBytes", c.Limits.MaxValueBytes, 1, maxValueBytes},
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
	if c.longPollLimit() < time.Second || c.longPollLimit() > maxLongPoll {
		return fmt.Errorf("Limits.MaxWait: %q must be a time such as 55s, from 1s to 5m", c.Limits.MaxWait)
	}
	if c.Limits.MaxBodyBytes < c.Limits.MaxValueBytes {
		return fmt.Errorf("Limits.MaxBodyBytes: %d is less than MaxValueBytes, %d", c.Limits.MaxBodyBytes, c.Limits.MaxValueBytes)
	}
	return nil
}

func (c *config) validateAPIKeys() error {
	isAlone := len(c.Cluster.Nodes) == 1 && isLoopback(c.self().Address)
	c.generatesAdminKey = isAlone && len(c.Auth.ApiKeys) == 0
	if len(c.Auth.ApiKeys) == 0 && !c.generatesAdminKey {
		return errors.New("Auth.ApiKeys: missing; without a key nobody can use the API")
	}
	places := map[string]int{} // by digest
	for i, k := range c.Auth.ApiKeys {
		if err := k.validate(fmt.Sprintf("Auth.ApiKeys[%d]", i)); err != nil {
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

// validate finds what is wrong with a node, or what it has in common with one of others. The error begins with the
// member's name.
func (n nodeConfig) validate(others []nodeConfig) error {
	if !validNodeID.MatchString(n.Id) {
		return fmt.Errorf("Id: %q must match %s", n.Id, validNodeID)
	}
	if err := validateHost(n.Address); err != nil {
		return fmt.Errorf("Address: %w", err)
	}
	if err := n.validatePort("ApiPort", n.ApiPort, others); err != nil {
		return err
	}
	if err := n.validatePort("RaftPort", n.RaftPort, others); err != nil {
		return err
	}
	if n.ApiPort == n.RaftPort {
		return fmt.Errorf("RaftPort: %d is the ApiPort, too", n.RaftPort)
	}
	for _, o := range others {
		if strings.EqualFold(o.Id, n.Id) { // ids name directories, and some file systems ignore case
			return fmt.Errorf("Id: there is a node %s already", o.Id)
		}
	}
	return nil
}

func (n nodeConfig) validatePort(name string, port int, others []nodeConfig) error {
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

// validNodeID is what a node may be called. It names a directory.
var validNodeID = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// validateHost refuses an address by which other nodes cannot find this one.
func validateHost(host string) error {
	ip := net.ParseIP(host)
	if ip != nil && ip.IsUnspecified() {
		return fmt.Errorf("%s is no node's own address; listen on it with Cluster.Listen", host)
	}
	if ip != nil {
		return nil
	}
	isTooLong := len(host) > 253
	if isTooLong || invalidLabel.MatchString(host) || !validHost.MatchString(host) || numericTLD.MatchString(host) {
		return fmt.Errorf("%q is neither an IP address nor a host name", host)
	}
	return nil
}

var validHost = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_])?\.?$`)

// invalidLabel matches a host name with a label that is empty or exceeds the DNS limit of 63 bytes.
var invalidLabel = regexp.MustCompile(`\.\.|[^.]{64}`)

// numericTLD matches what no name ends in: a last part of digits alone, as in 10.0.1.300.
var numericTLD = regexp.MustCompile(`(^|\.)[0-9]+\.?$`)

// parseProxies parses TrustedProxies into c.proxies.
func (c *config) parseProxies() error {
	for i, text := range c.TrustedProxies {
		one, err := netip.ParseAddr(text)
		isOne := err == nil && one.Zone() == ""
		p := netip.PrefixFrom(one, one.BitLen())
		if !isOne {
			p, err = netip.ParsePrefix(text)
		}
		if err != nil || p.Addr().Is4In6() {
			return fmt.Errorf("TrustedProxies[%d]: %q is neither an IP address nor a network such as 10.0.0.0/8", i, text)
		}
		if p.Bits() == 0 {
			return fmt.Errorf("TrustedProxies[%d]: %s trusts everyone; list only your proxies", i, text)
		}
		c.proxies = append(c.proxies, p.Masked())
	}
	return nil
}

// parseSecrets parses Cluster.Secret or Cluster.Secrets, which may both be absent, into c.secrets.
func (c *config) parseSecrets() error {
	one, several := c.Cluster.Secret, c.Cluster.Secrets
	switch {
	case one != nil && several != nil:
		return errors.New("Cluster.Secrets: excludes Cluster.Secret; put the new one first in Secrets")
	case several != nil && len(several) == 0:
		return errors.New("Cluster.Secrets: empty; leave it out for a cluster without a secret")
	case one != nil:
		s, err := parseNodeSecret(*one)
		if err != nil {
			return fmt.Errorf("Cluster.Secret: %w", err)
		}
		c.secrets = []nodeSecret{s}
	}
	for i, text := range several {
		s, err := parseNodeSecret(text)
		if err != nil {
			return fmt.Errorf("Cluster.Secrets[%d]: %w", i, err)
		}
		if first := slices.IndexFunc(c.secrets, func(other nodeSecret) bool { return bytes.Equal(other, s) }); first >= 0 {
			return fmt.Errorf("Cluster.Secrets[%d]: the same as Cluster.Secrets[%d]", i, first)
		}
		c.secrets = append(c.secrets, s)
	}
	return nil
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

// logWarnings logs what is allowed in a configuration but unwise.
func (c *config) logWarnings(log *slog.Logger) {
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
		if isMountPoint(file) {
			log.Warn("a file is mounted by itself, so the node does not see another one that replaces it; mount its directory", "file", file)
		}
	}
	hasSecret := c.hasSecret() || slices.ContainsFunc(c.Auth.ApiKeys, keyConfig.isPlaintext) ||
		slices.ContainsFunc(c.Auth.Issuers, func(i issuerConfig) bool { return i.ClientSecret != "" })
	file, err := os.Stat(c.file)
	if hasSecret && err == nil && file.Mode()&0o004 != 0 {
		log.Warn("every user of this machine can read the configuration file, and it holds secrets in clear", "do", "chmod o-rwx "+c.file)
	}
}

// warnIfBoundToLoopback logs that the other nodes do not reach this one where it listens, because this machine takes its own
// name for a loopback address. Debian's /etc/hosts says so: 127.0.1.1.
func (c *config) warnIfBoundToLoopback(log *slog.Logger, listens net.Addr) {
	own := c.self().Address
	isOwnName := c.Cluster.Listen == "" && net.ParseIP(own) == nil && !isLoopback(own)
	at, ok := listens.(*net.TCPAddr)
	if !ok || !at.IP.IsLoopback() || !isOwnName {
		return
	}
	isElsewhere := func(n nodeConfig) bool { return n.Id != c.Cluster.NodeId && n.isRemote() }
	if slices.ContainsFunc(c.Cluster.Nodes, isElsewhere) {
		log.Warn("the other nodes do not reach this one, because this machine takes its own name for a loopback address; "+
			"set Cluster.Listen, for example to 0.0.0.0", "address", own, "listens", at.IP.String())
	}
}

// isRemote reports whether a node is at an address of another machine, as far as this one knows.
func (n nodeConfig) isRemote() bool {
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

// A nodeSecret is known to the nodes of a cluster and to nobody else. From it every node makes a key for each node, and so
// knows everyone's public key: there is no CA, nothing to hand out and nothing that expires. Each node has a key of its
// own so that a connection to a wrong address fails. That does not protect from a treacherous node: whoever has the
// nodeSecret can be every node.
type nodeSecret []byte

// minSecretBytes is how many bytes a secret has at least, as many as the keys that are made of it.
const minSecretBytes = 32

// parseNodeSecret reads a secret in hex or in base64 of either alphabet, padded or not. A text that can be both is hex. The
// error holds nothing of the text.
func parseNodeSecret(text string) (nodeSecret, error) {
	b, err := hex.DecodeString(text)
	if err != nil {
		usual := strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(text, "="))
		b, err = base64.RawStdEncoding.Strict().DecodeString(usual)
	}
	if err != nil || strings.ContainsAny(text, "\r\n") { // base64 skips line ends
		return nil, errors.New("neither base64 nor hex")
	}
	if len(b) < minSecretBytes {
		return nil, fmt.Errorf("%d bytes; at least %d are needed, drawn at random", len(b), minSecretBytes)
	}
	return b, nil
}

// deriveKey makes the key of a node.
func (s nodeSecret) deriveKey(id string) ed25519.PrivateKey {
	seed, err := hkdf.Key(sha256.New, s, nil, "confman node key 1 "+id, ed25519.SeedSize)
	if err != nil {
		panic(err) // the length is wrong, and it is a constant
	}
	return ed25519.NewKeyFromSeed(seed)
}

// Format implements fmt.Formatter. No verb shows a secret.
func (nodeSecret) Format(w fmt.State, _ rune) { io.WriteString(w, "(secret)") }

// reload reads the arguments and the configuration file again and puts the members of reloaded into effect: all of
// them, or none if something is wrong.
func (s *server) reload() {
	if s.cfg.file == "" {
		s.log.Warn("SIGHUP: there is no configuration file to read again")
		return
	}
	next, err := s.reloadConfig()
	if err != nil {
		s.log.Error("the configuration file has a mistake; what was read before stays in effect", "error", err)
		return
	}
	next.logWarnings(s.log)
	s.auth.reconfigure(next)

	changed := changedFields("", reflect.ValueOf(*s.cfg), reflect.ValueOf(*next))
	if len(changed) > 0 {
		s.log.Warn("changed in the configuration file, but in effect after the next start only", "members", strings.Join(changed, " "))
	}
	s.log.Info("configuration file read again", "keys", len(next.Auth.ApiKeys), "secrets", len(next.secrets))
}

// reloadableFields are the members that SIGHUP puts into effect. Whatever else has changed in the file waits for the next
// start.
var reloadableFields = []string{"Auth", "Cluster.Secret", "Cluster.Secrets"}

// reloadConfig reads the configuration file, and makes its secrets the ones that the nodes prove to each other.
func (s *server) reloadConfig() (*config, error) {
	next, err := parseServerArgs(s.cfg.args)
	if err != nil {
		return nil, err
	}
	if _, err := next.loadAdminKey(); err != nil {
		return nil, err
	}
	if s.cfg.generatesAdminKey && len(next.secrets) == 0 {
		next.secrets = s.cfg.secrets // its own, which no other node needs to know
	}
	hadSecret := s.node.network.keyring.Load() != nil
	if hadSecret && len(next.secrets) == 0 {
		return nil, fmt.Errorf("%s: Cluster.Secret: missing; without it everybody could use the Raft port, so a running node keeps it", next.file)
	}
	return next, s.node.network.setSecrets(next.secrets)
}

// changedFields names the members that differ between a and b, except those in reloaded. path is the name of the struct
// itself.
func changedFields(path string, a, b reflect.Value) (names []string) {
	for i := range a.NumField() {
		f := a.Type().Field(i)
		name := strings.TrimPrefix(path+"."+f.Tag.Get("json"), ".")
		switch {
		case !f.IsExported() || slices.Contains(reloadableFields, name):
		case f.Type.Kind() == reflect.Struct:
			names = append(names, changedFields(name, a.Field(i), b.Field(i))...)
		case !reflect.DeepEqual(a.Field(i).Interface(), b.Field(i).Interface()):
			names = append(names, name)
		}
	}
	return names
}
