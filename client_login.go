// Server selection and saved logins. A command finds its server and API key in the environment, in
// the data directory of a local node, or in a saved login.

package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

const loginKeySource = `your saved login (remove it with "confman logout")`

// A serverChoice records how selectServer chose the server.
type serverChoice struct {
	origin       string // completes "the server ...", as in "started in this directory"
	fromLogin    bool   // only the last login identifies the server
	ambiguous    bool   // the user may have meant another server, and has not been told which it is
	hasWritten   bool   // see noteWrite
	localDataDir string // if set, connect only while a node has this directory locked

	lastLogin       savedLogin // set with fromLogin
	overriddenLogin string     // the address of the last login, if localDataDir takes precedence over it
}

// selectServer chooses the server and the credentials, and configures the client for them.
func (c *apiClient) selectServer() error {
	envURL, envKey := os.Getenv("CONFMAN_URL"), os.Getenv("CONFMAN_KEY")
	local, localErr := findLocalServer("data")
	defaultURL := defaultServerURL
	if local.dir != "" && isDirLocked(local.dir) {
		defaultURL = local.url
	}
	spec, err := parseServerSpec(cmp.Or(envURL, defaultURL))
	if err != nil {
		return err
	}
	key, err := cleanAPIKey(cmp.Or(envKey, spec.key))
	if err != nil {
		return err
	}
	keyVar := "CONFMAN_KEY"
	c.keySource = keyVar
	if envKey == "" {
		c.keySource = "the link in CONFMAN_URL"
	}
	if file := os.Getenv("CONFMAN_KEY_FILE"); key == "" && file != "" {
		keyVar = "CONFMAN_KEY_FILE"
		c.keyFile, c.keySource = file, file+" (CONFMAN_KEY_FILE)"
	}
	hasKey := key != "" || c.keyFile != ""
	logins, err := readLogins()
	if err != nil && !hasKey {
		return err
	}
	saved, isSaved := findLogin(logins, spec.urls)
	c.origin = "in CONFMAN_URL"

	// A key in the environment takes precedence.
	if hasKey {
		if envURL == "" {
			c.origin = "on this machine, because " + keyVar + " is set"
			c.ambiguous = hasOtherLogin(logins, spec.urls)
		}
		return c.configureKey(spec, key, saved)
	}

	// CONFMAN_URL alone uses the saved login for that server, or else a GitHub Actions token.
	if envURL != "" {
		if !isSaved {
			saved, isSaved = findClusterLogin(logins, spec.urls)
		}
		if !isSaved {
			err := c.configureGitHub(spec.urls)
			c.pinCA(spec.caFingerprint)
			return err
		}
		c.keySource = loginKeySource
		return c.configure(savedLogin{URLs: spec.urls, Key: saved.Key, Certificates: saved.Certificates})
	}

	// Otherwise try the node started in this directory, the last login, and the systemd service.
	// Another user's data directory may have nothing to do with Confman, so a login overrides it.
	c.keySource = "the data directory"
	skipLocal := errors.Is(localErr, errForeignDataDir) && len(logins) > 0
	if localErr != nil && !skipLocal {
		return localErr
	}
	if local.key != "" {
		c.origin, c.localDataDir = "started in this directory", local.dir
		c.ambiguous = hasOtherLogin(logins, []string{local.url})
		c.overriddenLogin = local.overrides(logins)
		return c.configure(savedLogin{URLs: []string{local.url}, Key: local.key, Certificates: saved.Certificates})
	}
	if len(logins) > 0 {
		c.keySource = loginKeySource
		c.origin = "from your last login"
		c.fromLogin = true
		c.ambiguous = hasOtherLogin(logins, logins[0].URLs) || skipLocal
		c.lastLogin = logins[0]
		return c.configure(logins[0])
	}
	c.keySource, c.origin = serviceDataDir, "managed by systemd on this machine"
	service, err := findLocalServer(serviceDataDir)
	if err != nil {
		return err
	}
	if service.key == "" {
		return errors.New(`no API key; run "confman login URL", set CONFMAN_KEY, or change to the directory where the server was started`)
	}
	c.localDataDir = service.dir
	return c.configure(savedLogin{URLs: []string{service.url}, Key: service.key})
}

// configureKey is configure for credentials from the environment. It trusts the CA of a saved login
// too, but that may be for another cluster behind the address, so any other CA selects the cache.
func (c *apiClient) configureKey(spec serverSpec, key string, saved savedLogin) error {
	if err := c.configure(savedLogin{URLs: spec.urls, Key: key, Certificates: saved.Certificates}); err != nil {
		return err
	}
	if os.Getenv("CONFMAN_CA") != "" {
		c.identity.cas = nil
	}
	c.pinCA(spec.caFingerprint)
	return nil
}

// pinCA makes a configured client trust the CA that has a fingerprint, unless that is "".
func (c *apiClient) pinCA(fingerprint string) {
	c.caFingerprint = fingerprint
	if fingerprint != "" {
		c.identity.cas = []string{fingerprint}
	}
}

// warnIfAmbiguous names the server, once, if the user may have meant another one.
func (c *apiClient) warnIfAmbiguous() {
	if c.ambiguous {
		warnf("using %s, the server %s", stripScheme(c.urls[0]), c.origin)
		c.ambiguous = false
	}
}

// describeOverride explains overriddenLogin. It must not advise deleting the directory, which may hold
// the only copy of the user's settings.
func (s serverChoice) describeOverride() string {
	move := "move"
	if isDirLocked(s.localDataDir) {
		move = "stop that server and move"
	}
	return fmt.Sprintf("commands in this directory use the server for %s instead of your login at %s; to use the login, %s %[1]s out of data/",
		s.localDataDir, s.overriddenLogin, move)
}

// noteWrite must follow each write. If only the last login identifies the server, most results name
// it with serverSuffix, so dispatchSubcommand warns at the end if none has.
func (c *apiClient) noteWrite() {
	c.hasWritten = true
	if !c.fromLogin {
		c.warnIfAmbiguous()
	}
}

// serverSuffix returns " at HOST" if only the last login identifies the server, and otherwise "". The
// caller must print it to out. Unless the user has redirected that, it replaces warnIfAmbiguous.
func (c *apiClient) serverSuffix(out *os.File) string {
	if !c.fromLogin {
		return ""
	}
	if isTerminal(out) == isTerminal(os.Stderr) {
		c.ambiguous = false
	}
	return " at " + stripScheme(c.urls[0])
}

func stripScheme(address string) string {
	_, host, _ := strings.Cut(address, "://")
	return host
}

// A localServer is a single node on this machine that generated its own admin key.
type localServer struct {
	key string
	url string
	dir string // the node's data; empty if that does not record the node's address
}

// overrides returns the address of the login that commands would use without this server. It returns ""
// if there is none, or if that leads to this server too.
func (s localServer) overrides(logins []savedLogin) string {
	if s.dir == "" || len(logins) == 0 {
		return ""
	}
	isThisServer := func(address string) bool {
		return strings.Replace(address, "//localhost:", "//127.0.0.1:", 1) == s.url
	}
	if slices.ContainsFunc(logins[0].addresses(), isThisServer) {
		return ""
	}
	return stripScheme(logins[0].URLs[0])
}

var errForeignDataDir = errors.New("belongs to another user; run confman as that user or with sudo, or set CONFMAN_KEY")

// isNodeDir reports whether dir has the files of a node, or of one that is creating its Raft log.
func isNodeDir(dir string) bool {
	has := func(name string) bool { return fileExists(filepath.Join(dir, name)) }
	hasStarted := has(dirLockFile) && has(addressFile)
	return hasStarted || has(raftLogFile)
}

// findLocalServer looks for a single node in a data directory. It returns the zero value if there
// is none.
func findLocalServer(dataDir string) (localServer, error) {
	keyFiles := globIn(dataDir, "*/"+adminKeyFile)
	keyFiles = slices.DeleteFunc(keyFiles, func(file string) bool { return !isNodeDir(filepath.Dir(file)) })
	if len(keyFiles) == 0 {
		if _, err := os.ReadDir(dataDir); errors.Is(err, os.ErrPermission) {
			return localServer{}, fmt.Errorf("%s %w", dataDir, errForeignDataDir)
		}
		return localServer{}, nil
	}
	keyFile := keyFiles[0]
	// Anyone can create a data directory in a shared place such as /tmp, but not serviceDataDir.
	if dataDir != serviceDataDir && ownedByOtherUser(keyFile) {
		return localServer{}, fmt.Errorf("%s %w", dataDir, errForeignDataDir)
	}
	nodeDir := filepath.Dir(keyFile)
	status := readDirStatus(nodeDir, nil)
	if err := checkLocalFiles(nodeDir, status); err != nil {
		return localServer{}, err
	}

	// A trial run may have left its files on a machine that has since joined a cluster as another
	// node.
	isHeld := func(lock string) bool { return isDirLocked(filepath.Dir(lock)) }
	superseded := !isDirLocked(nodeDir) && slices.ContainsFunc(globIn(dataDir, "*/"+dirLockFile), isHeld)
	switch {
	case status.state == dirClaimed:
		return localServer{key: status.key, url: defaultServerURL}, nil
	case status.state == dirUnconfigured && !superseded:
		return localServer{status.key, status.url, nodeDir}, nil
	}
	return localServer{}, nil
}

// checkLocalFiles returns an error unless this user can read a node's admin key and trust its
// address.
func checkLocalFiles(nodeDir string, status dirStatus) error {
	keyFile, urlFile := filepath.Join(nodeDir, adminKeyFile), filepath.Join(nodeDir, addressFile)
	cause := status.err
	if e, ok := errors.AsType[*os.PathError](cause); ok && e.Path == keyFile {
		if errors.Is(e, os.ErrPermission) {
			// Not wrapped: this is certainly a node's directory, so a login must not override it.
			return fmt.Errorf("%s %v", keyFile, errForeignDataDir)
		}
		return cause
	}
	if cause == nil && status.state == dirUnconfigured && !haveSameOwner(urlFile, keyFile) {
		cause = errors.New("it has a different owner than " + adminKeyFile)
	}
	if cause != nil {
		return fmt.Errorf("cannot use %s: %v; remove it and restart the server", urlFile, cause)
	}
	return nil
}

// A serverSpec is the parsed value of CONFMAN_URL, or the argument of "confman login".
type serverSpec struct {
	urls          []string
	key           string // from a sign-in link
	caFingerprint string // from a sign-in link; see signInLink
}

var errTruncatedLink = usageErrorf("the link is truncated; copy all of it")

// parseServerSpec parses node addresses separated by commas or spaces. One of them may be a
// sign-in link.
func parseServerSpec(text string) (spec serverSpec, err error) {
	const example = "use the form http://10.0.1.11:5000"
	addresses := strings.FieldsFunc(cleanPastedLink(text), func(r rune) bool { return strings.ContainsRune(", \n\r", r) })
	if len(addresses) == 0 {
		return spec, usageErrorf("missing server address; " + example)
	}
	if hasStrayAt(addresses) {
		return spec, usageErrorf("invalid server address; " + example + ", without user:password@")
	}
	hasUser := false
	for _, address := range addresses {
		base, fragment, _ := strings.Cut(address, "#")
		if strings.HasPrefix(address, "cm_") || hasCredential(base) { // a DNS query would disclose it
			return spec, usageErrorf("expected a server address, not an API key or a private key; " + example)
		}
		if strings.Contains(base, "/ca=") { // the end of a link that was split within its API key
			return serverSpec{}, errTruncatedLink
		}
		if rest, ok := strings.CutPrefix(fragment, "key="); ok {
			key, ca, hasCA := strings.Cut(rest, "/ca=")
			partialCA := hasCA && len(ca) != hex.EncodedLen(sha256.Size)
			partialSeparator := strings.HasPrefix(key, "cm_") && strings.Contains(key, "/")
			splitKey := (isTruncatedKey(key) || key == "c" || key == "cm") && len(addresses) > 1
			isNextAddress := strings.Contains(key, "://")
			if partialCA || partialSeparator || splitKey || isNextAddress {
				return spec, errTruncatedLink
			}
			spec.key, spec.caFingerprint = key, ca
		}
		u, isValid := parseServerURL(base)
		if !isValid { // not quoted, because it may have a password
			return spec, usageErrorf("invalid server address; " + example + ", with brackets around an IPv6 address")
		}
		hasUser = hasUser || u.User != nil
		spec.urls = append(spec.urls, u.Scheme+"://"+u.Host+u.Path)
	}
	if hasUser {
		warnf("ignoring user:password@ in the server address; Confman sends only an API key, so a proxy must not require a password")
	}
	return spec, nil
}

// parseServerURL parses the address of one node.
func parseServerURL(address string) (u *url.URL, isValid bool) {
	u, err := url.Parse(completeURL(strings.TrimRight(address, "/")))
	hasHost := err == nil && u.Host != ""
	if !hasHost || singleSlashScheme.MatchString(address) {
		return nil, false
	}
	return u, u.Scheme == "http" || u.Scheme == "https"
}

// throughUserinfo matches what precedes the host of an address.
var throughUserinfo = regexp.MustCompile(`^(\w+://)?([^/?#]*@)?`)

// hasStrayAt reports whether an @ may end a password that has a /, ?, #, comma or space. Part of that
// password would pass for a host or a path, and be printed.
func hasStrayAt(addresses []string) bool {
	hasAt, lacksScheme := false, false
	for _, address := range addresses {
		address, _, _ = strings.Cut(address, "#key=")
		if strings.Contains(throughUserinfo.ReplaceAllString(address, ""), "@") {
			return true
		}
		hasAt = hasAt || strings.Contains(address, "@")
		lacksScheme = lacksScheme || !strings.Contains(address, "://")
	}
	return hasAt && lacksScheme && len(addresses) > 1
}

// singleSlashScheme matches the typo "http:/host", which would otherwise parse as the host "http".
var singleSlashScheme = regexp.MustCompile(`^https?:/($|[^/])`)

// completeURL adds http:// and the default port to an address that has no scheme.
func completeURL(address string) string {
	if strings.Contains(address, "://") {
		return address
	}
	if port, ok := strings.CutPrefix(address, "::1:"); ok {
		address = "[::1]:" + port
	}
	if net.ParseIP(address) != nil {
		return "http://" + net.JoinHostPort(address, "5000")
	}
	host, path, _ := strings.Cut(address, "/")
	if _, _, err := net.SplitHostPort(host); err != nil && path == "" {
		address += ":5000"
	}
	return "http://" + address
}

// completeLinkPattern matches a complete sign-in link and any punctuation around it.
var completeLinkPattern = regexp.MustCompile(`^['"(]*(https?://[^#,]+#key=cm_[\w-]{43}(?:/ca=[0-9a-f]{64})?)[.,;:!?'")]*$`)

// cleanPastedLink removes the line breaks, quoting and punctuation that email and chat add to a
// sign-in link. In any other text, it only joins the halves of each link.
func cleanPastedLink(text string) string {
	text = joinLinks(text)
	joined := strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) || !unicode.IsPrint(r) || r == '<' || r == '>' {
			return -1
		}
		return r
	}, text)
	m := completeLinkPattern.FindStringSubmatch(joined)
	if m == nil || strings.Count(m[1], "://") > 1 { // several addresses
		return text
	}
	return m[1]
}

// A savedLogin is an entry of servers.json.
type savedLogin struct {
	URLs         []string  `json:"urls"`           // the nodes that the user specified
	Nodes        []string  `json:"nodes,omitzero"` // the other nodes, as reported by the cluster
	NodesFetched time.Time `json:"asked,omitzero"`
	Key          string    `json:"key"`
	Certificates string    `json:"certificates,omitzero"` // additional trusted CAs, in PEM
}

// addresses returns the URLs of all nodes, in failover order.
func (l savedLogin) addresses() []string { return slices.Concat(l.URLs, l.Nodes) }

func (l savedLogin) sameServer(other savedLogin) bool { return slices.Equal(l.URLs, other.URLs) }

// loginsPath returns the path of the user's saved logins. Only the user can read the file.
func loginsPath() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "confman", "servers.json"), err
}

// readLogins returns the saved logins, most recent first.
func readLogins() (logins []savedLogin, err error) {
	path, err := loginsPath()
	if err != nil {
		return nil, nil // no home directory
	}
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, withChownHint(filepath.Dir(path), err)
	}
	if err := json.Unmarshal(data, &logins); err != nil {
		return nil, fmt.Errorf("%s is corrupt: %w; remove it and sign in again", path, err)
	}
	return logins, nil
}

// updateLogins rewrites the saved logins. It reads them again first, because another command may
// have changed them while this one was waiting for a server or the user.
func updateLogins(update func([]savedLogin) []savedLogin) error {
	logins, err := readLogins()
	if err != nil {
		return err
	}
	path, err := loginsPath()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return withChownHint(filepath.Dir(path), err)
	}
	data, err := json.Marshal(update(logins), jsontext.WithIndent("  "))
	if err != nil {
		return err
	}
	err = fileOptions{private: true}.replace(resolveSymlinks(path), func(f *os.File) error {
		if old, err := os.Stat(path); err == nil {
			_ = copyOwner(f, old) // for "sudo -E"; any other user can only take the file over
		}
		_, err := f.Write(append(data, '\n'))
		return err
	})
	return withChownHint(filepath.Dir(path), err)
}

// findLogin returns the login for which the user specified all of urls. Requiring all of them keeps
// the API key from reaching any other server.
func findLogin(logins []savedLogin, urls []string) (savedLogin, bool) {
	for _, login := range logins {
		if containsAll(login.URLs, urls) {
			return login, true
		}
	}
	return savedLogin{}, false
}

// findClusterLogin is like findLogin, but also matches discovered nodes. Use the result only with
// its own API key: a cluster must not be able to get its CA trusted for another server by listing
// that server as a node.
func findClusterLogin(logins []savedLogin, urls []string) (savedLogin, bool) {
	for _, login := range logins {
		if containsAll(login.addresses(), urls) {
			return login, true
		}
	}
	return savedLogin{}, false
}

// hasOtherLogin reports whether some login shares no address with urls.
func hasOtherLogin(logins []savedLogin, urls []string) bool {
	return slices.ContainsFunc(logins, func(l savedLogin) bool { return !containsAny(l.addresses(), urls) })
}

const nodeRefreshInterval = 24 * time.Hour

// refreshNodes updates the discovered nodes of a login once a day, so that the client can fail over
// to nodes that were added later, and after the cluster has been rebuilt. Errors are ignored, because the
// next command tries again.
func (c *apiClient) refreshNodes(ctx context.Context) {
	if !c.fromLogin {
		return
	}
	login := c.lastLogin
	isCurrent := time.Since(login.NodesFetched) < nodeRefreshInterval && !c.cluster.state().isRebuilt()
	if isCurrent || !allHTTPS(login.URLs) {
		return
	}
	if nodes, err := c.discoverNodes(ctx, login.URLs); err == nil {
		c.saveNodes(nodes)
	}
}

// learnNodes adds the new nodes of a cluster to the login, without waiting for refreshNodes. A login
// can be older than a node by only seconds, as while a cluster grows or is restored.
func (c *apiClient) learnNodes(cluster clusterStatus) {
	if !c.fromLogin || !allHTTPS(c.lastLogin.URLs) {
		return
	}
	if nodes := c.otherNodes(cluster, c.lastLogin.URLs); !containsAll(c.lastLogin.Nodes, nodes) {
		c.saveNodes(nodes)
	}
}

// saveNodes stores the result of a discovery in the last login.
func (c *apiClient) saveNodes(discovered []string) {
	login := c.lastLogin
	nodes, fetched := c.replaceNodes(login.URLs, discovered, login.NodesFetched)
	updateLogins(func(logins []savedLogin) []savedLogin {
		if i := slices.IndexFunc(logins, login.sameServer); i >= 0 {
			logins[i].Nodes, logins[i].NodesFetched = nodes, fetched
		}
		return logins
	})
}

// replaceNodes returns the nodes that the host must remember after a discovery, and the time to store
// with them. lastFetched is the time that it has stored so far.
//
// A cluster that has fewer changes and no new node may be an old machine that has started from a
// snapshot. The host then keeps the other nodes as a last resort. It stores the zero time, so that it
// repeats the discovery at every start, until the cluster lists either those nodes or a new one.
func (c *apiClient) replaceNodes(given, discovered []string, lastFetched time.Time) (nodes []string, fetched time.Time) {
	unlisted := withoutStrings(c.urls, slices.Concat(given, discovered))
	hasNewNode := !containsAll(c.urls, discovered)
	isInDoubt := c.cluster.state().isRebuilt() || lastFetched.IsZero()
	c.dropReplacedNodes(given, discovered)
	if !isInDoubt || len(unlisted) == 0 {
		return discovered, time.Now()
	}
	if hasNewNode || c.cluster.state().isFallback() { // during a fallback, each read would wait for them
		c.urls = withoutStrings(c.urls, unlisted)
		return discovered, time.Now()
	}
	c.urls = uniqueStrings(c.urls, unlisted)
	return slices.Concat(discovered, unlisted), time.Time{}
}

// dropReplacedNodes limits the client of a rebuilt cluster to the given and the newly discovered nodes.
// Otherwise each linearizable read would first wait for the machines that are gone.
func (c *apiClient) dropReplacedNodes(given, discovered []string) {
	if !c.cluster.state().isRebuilt() {
		return
	}
	current := slices.Concat(given, discovered)
	gone := withoutStrings(c.urls, current)
	c.urls = uniqueStrings(withoutStrings(c.urls, gone), current) // the node that has responded stays first

	// If the only given address has responded, no address is left at which the old cluster could return.
	// Do not wait for the new nodes to confirm that: a firewall may hide them.
	if slices.Equal(given, c.urls[:1]) {
		c.cluster.endFallback()
	}
}

// discoverNodes returns the URLs of the cluster's nodes that are not in known. Without TLS it
// returns none, because anyone on the network path could forge the list. Nor does it if only a proxy
// has TLS, because a request to a node would expose the API key, or through a tunnel, which may lead
// to another cluster tomorrow.
func (c *apiClient) discoverNodes(ctx context.Context, known []string) (urls []string, err error) {
	if !allHTTPS(known) {
		return nil, nil
	}
	ctx, cancel := withSilenceTimeout(ctx, probeTimeout)
	defer cancel()
	cluster, err := c.getCluster(ctx)
	return c.otherNodes(cluster, known), err
}

// otherNodes is discoverNodes for a status that the client has just fetched over TLS.
func (c *apiClient) otherNodes(cluster clusterStatus, known []string) (urls []string) {
	source := known[0] // if a discovered node has responded, as for a login of an older version
	if slices.Contains(known, c.urls[0]) {
		source = c.urls[0]
	}
	if cluster.PlainHTTP || cluster.isTunnel(source) {
		return nil
	}
	for _, n := range cluster.Nodes {
		nodeURL := "https://" + hostPort(n.Address, n.APIPort)
		behindProxy := isLoopback(n.Address) && !isLoopbackURL(known[0])
		// A restored node lists those of the original cluster too, as unreachable nonvoters.
		hasJoined := n.Voter || n.isReachable()
		if hasJoined && !behindProxy && !slices.Contains(known, nodeURL) {
			urls = append(urls, nodeURL)
		}
	}
	return urls
}

// isTunnel reports whether an address is on this machine, although no node is listed there.
func (s clusterStatus) isTunnel(address string) bool {
	u, err := url.Parse(address)
	if err != nil || !isLoopback(u.Hostname()) {
		return false
	}
	isListed := func(n nodeRow) bool { return isLoopback(n.Address) && strconv.Itoa(n.APIPort) == u.Port() }
	return !slices.ContainsFunc(s.Nodes, isListed)
}

func isLoopbackURL(address string) bool {
	u, err := url.Parse(address)
	return err == nil && isLoopback(u.Hostname())
}

func allHTTPS(urls []string) bool {
	return !slices.ContainsFunc(urls, func(u string) bool { return !strings.HasPrefix(u, "https:") })
}
