// The configuration file, and what the program asks about it. config_check.go finds the mistakes in it.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/tailscale/hujson"
)

// A config is the configuration file. Times are milliseconds. The names of members are read without regard to case.
type config struct {
	Cluster struct {
		NodeId string // which of Nodes this is; -node overrides it
		Nodes  []nodeConfig
		Listen string // host to listen on; missing: the node's own Address
		// A follower that hears nothing from its leader for LowerElectionTimeout, or up to twice as long, stands for
		// election. See defaults.
		LowerElectionTimeout int
		UpperElectionTimeout int  // not used: it is always twice the lower one
		RequestTimeout       int  // how long a write may take
		MaxStaleness         int  // how far behind a plain read may be
		Forward              bool // a follower passes writes on to the leader; else it redirects
		// Secret is what the nodes prove to each other that they have, see nodeSecret. Secrets stands in its place while
		// it is changed: the first is shown and all are accepted.
		Secret  *string
		Secrets []string
		Join    bool // one of Nodes has data, so the others wait until it lets them in, as with -join
		// Bootstrap is bootstrapAll, or empty if a quorum of empty nodes may form a new cluster.
		Bootstrap string
	}
	Storage struct {
		DataPath   string
		MinFreeMiB int // with less free than this, or than twice the state, only deletes are taken
	}
	Auth struct {
		ApiKeys []keyConfig
		Url     string // of the cluster, as clients know it: tokens must be made for it
		Issuers []issuerConfig
	}
	Audit struct {
		// The leader trims events that are older than KeepDays or not among the newest KeepEvents. 0 is no limit.
		KeepDays, KeepEvents int
	}
	Tls struct {
		Cert, Key string // files of the API's certificate chain and key, PEM; both missing: plain text
	}
	Limits struct {
		MaxValueBytes         int
		MaxBodyBytes          int
		MaxHeaderBytes        int
		MaxConnections        int // of clients
		MaxStreams            int // streams and waits
		MaxStreamsPerKey      int
		MaxWait               string // how long an answer may be held
		AuthFailuresPerMinute int    // of one address
	}
	TrustedProxies []string // addresses and networks whose X-Forwarded-For is believed

	args    []string       // of the program
	file    string         // empty without one
	format  string         // of the log: text or json
	join    bool           // this node is new in a cluster that is there
	restore string         // the backup to make the data directory of; empty: be a node
	keygen  string         // what to print and end: key, secret or age; empty: be a node
	checks  bool           // say that the file is right and end
	version bool           // print which program this is and end
	ownsKey bool           // nobody has given this node API keys, and it makes one
	secrets []nodeSecret   // the cluster's
	proxies []netip.Prefix // TrustedProxies
}

// bootstrapAll is the value of Cluster.Bootstrap with which a new cluster forms only when every
// listed node is reachable and empty.
const bootstrapAll = "all"

// A nodeConfig says where a node is reached.
type nodeConfig struct {
	Id       string
	Address  string
	ApiPort  int
	RaftPort int
}

func defaults() *config {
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

// aloneConfig is the configuration of a node without a file.
func aloneConfig(id string) (*config, error) {
	c := defaults()
	c.Cluster.NodeId = cmp.Or(id, "node1")
	if !nodeID.MatchString(c.Cluster.NodeId) {
		return nil, mistaken("-node %q: must match %s", c.Cluster.NodeId, nodeID)
	}
	c.Cluster.Nodes = []nodeConfig{{Id: c.Cluster.NodeId, Address: "127.0.0.1", ApiPort: 5000, RaftPort: 5001}}
	c.ownsKey = true
	c.secrets = []nodeSecret{random256()} // the only node calls nobody, and others of this machine reach its Raft port, too
	return c, nil
}

// loadConfig reads a configuration file and checks it. id, if not empty, replaces Cluster.NodeId. The error names file
// and member, on one line.
func loadConfig(path, id string) (*config, error) {
	b, err := readInputFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, mistaken("%v; bring it back from a backup or another node, or for a new single node write %s into it", err, smallest)
	}
	if errors.Is(err, fs.ErrPermission) {
		return nil, mistaken("%v; the user who runs the node must be able to read it", err)
	}
	if err != nil {
		return nil, mistaken("%v", err)
	}
	c, err := parseConfig(path, b, id)
	if err != nil {
		return nil, err
	}
	if c.Cluster.NodeId == "" {
		// This is no mistake in the file: a new machine may get its name later. Then systemd has started the node
		// again.
		return nil, fmt.Errorf("%s: Cluster.NodeId: missing, and no node has the name of this machine, %q, or alone an address of it; give it here or with -node", path, hostName())
	}
	return c, nil
}

// parseConfig is loadConfig for a file whose text is known. Cluster.NodeId is empty if this machine is none of the nodes.
func parseConfig(path string, b []byte, id string) (*config, error) {
	b, err := withoutComments([]byte(plainText(b)))
	if err != nil {
		return nil, mistaken("%s: %v", path, err)
	}
	c := defaults()
	if err := json.Unmarshal(b, c, json.MatchCaseInsensitiveNames(true), json.RejectUnknownMembers(true)); err != nil {
		return nil, mistaken("%s: %s", path, explain(err, b))
	}
	if name := findNull(b); name != "" {
		return nil, mistaken("%s: %s: null; leave it out, or give it a value", path, name)
	}
	c.Cluster.NodeId = cmp.Or(id, c.Cluster.NodeId, c.nodeHere())
	if err := c.check(); err != nil {
		return nil, mistaken("%s: %v", path, err)
	}
	c.findFiles(filepath.Dir(path))
	return c, nil
}

// findFiles finds the files that the configuration names where they are: in the directory where the program was started, or else beside the configuration.
func (c *config) findFiles(dir string) {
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
		if issuer := &c.Auth.Issuers[i]; !isAddress(issuer.PublicKeys) {
			find(&issuer.PublicKeys)
		}
	}
}

// withoutComments makes plain JSON of a file that may have comments, and commas behind the last items. All else stays in its line.
func withoutComments(b []byte) ([]byte, error) {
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

// smallest is a whole configuration file. Its node makes its own admin key.
const smallest = `{"Cluster": {"Nodes": [{"Id": "node1", "Address": "127.0.0.1", "ApiPort": 5000, "RaftPort": 5001}]}}`

// nodeHere is the node that this machine runs if nobody says which: the only one, the one with the machine's short host name, or
// the only one at an address of this machine. It is empty if there is none.
func (c *config) nodeHere() string {
	if len(c.Cluster.Nodes) == 1 {
		return c.Cluster.Nodes[0].Id
	}
	if named := c.node(hostName()).Id; named != "" {
		return named
	}
	var here []string
	for _, n := range c.Cluster.Nodes {
		if isOwnAddress(n.Address) {
			here = append(here, n.Id)
		}
	}
	if len(here) != 1 {
		return ""
	}
	return here[0]
}

// isOwnAddress reports whether an address is this machine's: one of its IP addresses, or its name.
func isOwnAddress(address string) bool {
	ip := net.ParseIP(address)
	if ip == nil {
		name, _, _ := strings.Cut(address, ".")
		return strings.EqualFold(name, hostName())
	}
	own, _ := net.InterfaceAddrs() // without them it is none
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	})
}

// hostName is the short name of this machine.
func hostName() string {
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

// dir is the node's own data directory.
func (c *config) dir() string { return filepath.Join(c.Storage.DataPath, c.Cluster.NodeId) }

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

// logger writes to standard error. With CONFMAN_DEBUG set it writes the lines below Info, too.
func (c *config) logger() *slog.Logger {
	opts := &slog.HandlerOptions{}
	if os.Getenv("CONFMAN_DEBUG") != "" {
		opts.Level = slog.LevelDebug
	}
	var h slog.Handler = slog.NewTextHandler(os.Stderr, opts)
	if c.format == "json" {
		h = slog.NewJSONHandler(os.Stderr, opts)
	}
	return slog.New(h).With("node", c.Cluster.NodeId)
}

// ownFiles is how many open files are reserved for the node's own files and the connections between nodes.
const ownFiles = 1024

// connections is how many clients are let in at once: as many as Limits.MaxConnections allows, or fewer where the
// process may not open so many files. Without files for itself a node would leave its cluster.
func (c *config) connections() int {
	wanted := c.Limits.MaxConnections
	files, err := mostFiles()
	if err != nil || uint64(wanted+ownFiles) <= files {
		return wanted
	}
	return max(int(files)-ownFiles, int(files)/2)
}

// maxWait is the longest time for which an answer may be held, whatever Limits.MaxWait says.
const maxWait = 5 * time.Minute

// holdTime is how long an answer may be held until something changes. It is 0 if the member is none.
func (c *config) holdTime() time.Duration {
	d, _ := time.ParseDuration(c.Limits.MaxWait)
	return d
}

// clientIP is the client's address as the connection proves it. If that is a trusted proxy's, it is the last address in
// X-Forwarded-For that is no trusted proxy's. Clients can forge the addresses before it.
func (c *config) clientIP(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	client, err := netip.ParseAddr(host)
	if err != nil {
		return host
	}
	client = client.Unmap()

	said := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for _, text := range slices.Backward(said) {
		if !c.trusts(client) {
			break
		}
		before, ok := parseForwarded(text)
		if !ok {
			break // neither this is believed nor what stands before it
		}
		client = before
	}
	return client.String()
}

// parseForwarded reads an address in X-Forwarded-For. Some proxies add the client's port: 203.0.113.5:51234 and
// [2001:db8::1]:443.
func parseForwarded(text string) (netip.Addr, bool) {
	text = strings.Trim(text, " \t")
	a, err := netip.ParseAddr(strings.Trim(text, "[]"))
	if withPort, portErr := netip.ParseAddrPort(text); portErr == nil {
		a = withPort.Addr()
		err = nil
	}
	return a.Unmap(), err == nil && a.Zone() == ""
}

func (c *config) trusts(a netip.Addr) bool {
	return slices.ContainsFunc(c.proxies, func(p netip.Prefix) bool { return p.Contains(a) })
}

// adminKeyFile is where a node keeps the admin key that it has made itself.
const adminKeyFile = "admin.key"

// addressFile is where a node keeps the address of its API that has made its own admin key. Commands that use the key read it, and a node without a
// configuration file keeps its ports by it.
const addressFile = "address"

func (c *config) addressPath() string { return filepath.Join(c.dir(), addressFile) }

// keepPorts gives a node without a configuration file the ports that it had before.
func (c *config) keepPorts() {
	text, _ := os.ReadFile(c.addressPath())
	_, port, _ := strings.Cut(strings.TrimSpace(string(text)), "127.0.0.1:")
	if api, err := strconv.Atoi(port); err == nil {
		c.Cluster.Nodes[0].ApiPort = api
		c.Cluster.Nodes[0].RaftPort = api + 1
	}
}

// ownKey gives a node that is alone and has no API keys its admin key, and keeps the address at which the key counts. made says that the key was made now.
func (c *config) ownKey() (made bool, err error) {
	path := filepath.Join(c.dir(), adminKeyFile)
	if !c.ownsKey {
		return false, c.forgetOwnKey(path)
	}
	at := c.scheme() + hostPort(c.self().Address, c.self().ApiPort) + "\n"
	if err := writeFileSync(c.addressPath(), []byte(at)); err != nil {
		return false, err
	}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		b = []byte(newKey() + "\n")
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

// forgetOwnKey makes commands on this machine pass over the key that a node has made itself before it had a configuration with others.
func (c *config) forgetOwnKey(path string) error {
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

// errUsage is in every error that is a mistake in the arguments or in the configuration file: exit status 2.
var errUsage = errors.New("usage")

type mistake string

func (m mistake) Error() string { return string(m) }

func (m mistake) Is(e error) bool { return e == errUsage }

func mistaken(format string, args ...any) error { return mistake(fmt.Sprintf(format, args...)) }
