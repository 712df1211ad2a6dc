// Which server the client talks to, and with which credentials: CONFMAN_URL and CONFMAN_KEY, a node
// that was started here, a saved login, a key file, or a token from GitHub Actions.

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// credentials are the source of the API key. At most one of key, keyFile and job is set.
type credentials struct {
	key       string
	keyFile   string             // read for each request
	github    *githubTokenSource // requests tokens
	keySource string             // where they were found, for error messages
}

// A serverChoice records how find chose the server.
type serverChoice struct {
	origin       string // completes "the server ...", such as "that was started here"
	fromLogin    bool   // only the last login identifies it
	ambiguous    bool   // the user may have meant another server
	localDataDir string // the data directory, if the node must be running on this machine
}

// selectServer finds out which server is meant, and what the key for it is.
func (c *apiClient) selectServer(ctx context.Context) error {
	given := os.Getenv("CONFMAN_URL")
	here, hereErr := findLocalServer("data")
	usual := defaultServerURL
	if here.dir != "" && isDirLocked(here.dir) {
		usual = here.url
	}
	named, err := parseServerSpec(cmp.Or(given, usual))
	if err != nil {
		return err
	}
	urls := named.urls
	key, err := cleanAPIKey(cmp.Or(os.Getenv("CONFMAN_KEY"), named.key))
	if err != nil {
		return err
	}
	c.keySource = "CONFMAN_KEY"
	if os.Getenv("CONFMAN_KEY") == "" {
		c.keySource = "the link in CONFMAN_URL"
	}
	if key == "" && os.Getenv("CONFMAN_KEY_FILE") != "" {
		c.keyFile = os.Getenv("CONFMAN_KEY_FILE")
		c.keySource = "the file " + c.keyFile + ", which CONFMAN_KEY_FILE names"
	}
	hasKey := key != "" || c.keyFile != ""
	logins, err := readLogins()
	if err != nil && !hasKey {
		return err
	}
	known, isKnown := findLogin(logins, urls)
	c.origin = "of CONFMAN_URL"
	if hasKey && given == "" {
		c.origin = "on this machine, because CONFMAN_KEY is set"
		if c.keyFile != "" {
			c.origin = "on this machine, because CONFMAN_KEY_FILE is set"
		}
		c.ambiguous = hasOtherLogin(logins, urls)
	}
	if hasKey {
		c.caFingerprint = named.caFingerprint
		return c.configure(savedLogin{URLs: urls, Key: key, Certificates: known.Certificates})
	}

	// A server that only CONFMAN_URL names gets the key with which somebody signed in to it.
	if given != "" && !isKnown {
		known, isKnown = findClusterLogin(logins, urls)
	}
	if given != "" && !isKnown {
		c.github = newGitHubTokenSource(urls[0])
		if c.github != nil {
			c.keySource = "GitHub, which has made it for " + urls[0]
			return c.configure(savedLogin{URLs: urls})
		}
		if os.Getenv("GITHUB_ACTIONS") != "" {
			return fmt.Errorf("there is no API key for %s: give this job permissions: id-token: write, so that it can prove what it is, or set CONFMAN_KEY", given)
		}
		return fmt.Errorf("there is no API key for %s: set CONFMAN_KEY, or sign in with confman login %s", given, urls[0])
	}
	if given != "" {
		c.keySource = loginKeySource
		return c.configure(savedLogin{URLs: urls, Key: known.Key, Certificates: known.Certificates})
	}

	// Without both it is the node that was started in this directory, else the last login, else the node that systemd runs here.
	c.keySource = "the directory data"
	isPassedOver := errors.Is(hereErr, errForeignDataDir) && len(logins) > 0 // perhaps no node has made it
	if hereErr != nil && !isPassedOver {
		return hereErr
	}
	if here.key != "" {
		c.origin, c.ambiguous = "that was started here", hasOtherLogin(logins, []string{here.url})
		c.localDataDir = here.dir
		return c.configure(savedLogin{URLs: []string{here.url}, Key: here.key, Certificates: known.Certificates})
	}
	if len(logins) > 0 {
		c.keySource, c.fromLogin = loginKeySource, true
		c.origin, c.ambiguous = "of the last login", hasOtherLogin(logins, logins[0].URLs) || isPassedOver
		if err := c.configure(logins[0]); err != nil {
			return err
		}
		c.refreshNodes(ctx, logins[0])
		return nil
	}
	c.keySource, c.origin = serviceDataDir, "that systemd runs here"
	service, err := findLocalServer(serviceDataDir)
	if err != nil {
		return err
	}
	if service.key == "" {
		return errors.New("there is no API key: sign in with confman login URL, set CONFMAN_KEY, or call confman where a single node was started")
	}
	c.localDataDir = service.dir
	return c.configure(savedLogin{URLs: []string{service.url}, Key: service.key})
}

// hasOtherLogin reports whether somebody is signed in to another server than the one that has some of these addresses.
func hasOtherLogin(logins []savedLogin, urls []string) bool {
	isOne := func(url string) bool { return slices.Contains(urls, url) }
	return slices.ContainsFunc(logins, func(l savedLogin) bool { return !slices.ContainsFunc(l.addresses(), isOne) })
}

// defaultServerURL is where a single node is if nothing else is said.
const defaultServerURL = "http://127.0.0.1:5000"

// loginKeySource says where the key of a login is from.
const loginKeySource = "your last confman login there; confman logout forgets it"

// serviceDataDir is where a node that systemd starts has its data.
const serviceDataDir = "/var/lib/confman"

// A localServer is a single node of this machine that has made its own key.
type localServer struct {
	key string
	url string
	dir string // of its data; empty if an older program has made it, which does not say where it listens
}

// findLocalServer finds the single node that has its data below a directory. Without one the key is empty.
func findLocalServer(dir string) (local localServer, err error) {
	files := globIn(dir, "*/"+adminKeyFile)
	if len(files) == 0 {
		if _, err := os.ReadDir(dir); errors.Is(err, os.ErrPermission) {
			return local, fmt.Errorf("%s %w", dir, errForeignDataDir)
		}
		return local, nil
	}
	// Anyone can create a data directory in a shared place such as /tmp, but not serviceDataDir.
	if dir != serviceDataDir && ownedByOtherUser(files[0]) {
		return local, fmt.Errorf("%s %w", dir, errForeignDataDir)
	}
	key, err := os.ReadFile(files[0])
	if errors.Is(err, os.ErrPermission) {
		return local, fmt.Errorf("%s belongs to another user: call confman as that user, with sudo, or set CONFMAN_KEY", files[0])
	}
	if err != nil {
		return local, err
	}
	local.key = strings.TrimSpace(string(key))
	local.url = defaultServerURL

	node := filepath.Dir(files[0])
	address := filepath.Join(node, addressFile)
	url, err := os.ReadFile(address)
	if errors.Is(err, os.ErrNotExist) {
		return local, nil
	}
	if err != nil || !haveSameOwner(address, files[0]) {
		return localServer{}, fmt.Errorf("%s does not belong to the user whose API key is beside it; remove it, and start the server again (%v)", address, err)
	}
	locks := globIn(dir, "*/lock")
	runsAsAnother := !isDirLocked(node) && slices.ContainsFunc(locks, func(lock string) bool { return isDirLocked(filepath.Dir(lock)) })
	hasOtherKeys := len(url) == 0 // its node says so, see retireAdminKey
	if runsAsAnother || hasOtherKeys {
		return localServer{}, nil // this was a first try, before the machine got its part in a cluster
	}
	local.url = strings.TrimSpace(string(url))
	local.dir = node
	return local, nil
}

var errForeignDataDir = errors.New("belongs to another user, who alone may read the API key in it: call confman as that user, with sudo, or set CONFMAN_KEY")

// cleanAPIKey returns an API key without what editors and Windows put around it.
func cleanAPIKey(key string) (string, error) {
	key = strings.Trim(strings.TrimPrefix(key, byteOrderMark), " \t\r\n'\"")
	if strings.ContainsFunc(key, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return "", errors.New("the API key holds a blank or another character that no key has; copy it again")
	}
	return key, nil
}

// A serverSpec is what somebody writes to name a server.
type serverSpec struct {
	urls          []string // of its nodes
	key           string   // of a link
	caFingerprint string   // the fingerprint in a link, see signInLink
}

// parseServerSpec reads the addresses of a server's nodes, separated by commas or blanks. One may be a link with a key.
func parseServerSpec(text string) (s serverSpec, err error) {
	addresses := strings.FieldsFunc(cleanPastedLink(text), func(c rune) bool { return c == ',' || c == ' ' || c == '\n' || c == '\r' })
	for _, address := range addresses {
		if strings.HasPrefix(address, "cm_") {
			return s, usageErrorf("an API key stands where the address of a server belongs; write it like http://10.0.1.11:5000")
		}
		base, fragment, _ := strings.Cut(address, "#")
		if linked, ok := strings.CutPrefix(fragment, "key="); ok {
			s.key, s.caFingerprint, err = parseLinkFragment(linked)
			isInPieces := isTruncatedKey(s.key) && len(addresses) > 1
			if err != nil || isInPieces {
				return s, errTruncatedLink
			}
		}
		u, err := url.Parse(completeURL(strings.TrimRight(base, "/")))
		isCut := strings.HasPrefix(base, "http:/") && !strings.HasPrefix(base, "http://") || strings.HasPrefix(base, "https:/") && !strings.HasPrefix(base, "https://")
		if isCut || err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return s, usageErrorf("%q is not the address of a server; write it like http://10.0.1.11:5000, and an IPv6 address in brackets", truncate(base, 200))
		}
		s.urls = append(s.urls, u.Scheme+"://"+u.Host+u.Path)
	}
	if s.urls == nil {
		return s, usageErrorf("there is no address; write it like http://10.0.1.11:5000")
	}
	return s, nil
}

// completeURL completes an address that has no scheme. Without a port it is the one that nodes have if nothing else is said.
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

// A savedLogin is a server that somebody has signed in to.
type savedLogin struct {
	URLs         []string  `json:"urls"`           // of its nodes, as somebody has typed them
	Nodes        []string  `json:"nodes,omitzero"` // the others, as the server itself has named them
	NodesFetched time.Time `json:"asked,omitzero"` // when it has named them
	Key          string    `json:"key"`
	Certificates string    `json:"certificates,omitzero"` // by which it is known, PEM
}

// addresses are those of all nodes, in the order in which they are asked.
func (l savedLogin) addresses() []string { return slices.Concat(l.URLs, l.Nodes) }

func (l savedLogin) sameServer(other savedLogin) bool { return slices.Equal(l.URLs, other.URLs) }

// loginsPath is where the logins of this user are, the last one first. Only he can read it.
func loginsPath() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "confman", "servers.json"), err
}

func readLogins() (logins []savedLogin, err error) {
	name, err := loginsPath()
	if err != nil {
		return nil, nil // without a home there are none
	}
	b, err := os.ReadFile(name)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, withChownHint(filepath.Dir(name), err)
	}
	if err := json.Unmarshal(b, &logins); err != nil {
		return nil, fmt.Errorf("%s is damaged; remove it and sign in again: %w", name, err)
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
	name, err := loginsPath()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return withChownHint(filepath.Dir(name), err)
	}
	b, err := json.Marshal(update(logins), jsontext.WithIndent("  "))
	if err != nil {
		return err
	}
	return withChownHint(filepath.Dir(name), writeFileSync(resolveSymlinks(name), append(b, '\n')))
}

// findLogin returns the login of the server that has all of these addresses. No other server may get its key.
func findLogin(logins []savedLogin, urls []string) (savedLogin, bool) {
	for _, l := range logins {
		if containsAll(l.URLs, urls) {
			return l, true
		}
	}
	return savedLogin{}, false
}

// findClusterLogin is findLogin also for nodes that only their cluster has named. It is for that cluster's own key: what a cluster says makes its certificates known for
// no other one.
func findClusterLogin(logins []savedLogin, urls []string) (savedLogin, bool) {
	for _, l := range logins {
		if containsAll(l.addresses(), urls) {
			return l, true
		}
	}
	return savedLogin{}, false
}

// containsAll reports whether a list has all of some words.
func containsAll(list, words []string) bool {
	isMissing := func(word string) bool { return !slices.Contains(list, word) }
	return !slices.ContainsFunc(words, isMissing)
}

// configure makes r the client of a server.
func (c *apiClient) configure(l savedLogin) error {
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		if c.localDataDir != "" && !isDirLocked(c.localDataDir) { // another program may have the port now, and must not get the key
			start := programName()
			if filepath.Dir(c.localDataDir) == serviceDataDir {
				start = "systemctl start confman"
			}
			return nil, fmt.Errorf("the server that has its data in %s does not run; %s starts it again", c.localDataDir, start)
		}
		return (&net.Dialer{Timeout: 3 * time.Second}).DialContext(ctx, network, address)
	}
	t.ResponseHeaderTimeout = failoverTimeout
	// After a time-out HTTP/2 would use the same dead connection again.
	t.Protocols = new(http.Protocols)
	t.Protocols.SetHTTP1(true)

	trusted := parseCertificates([]byte(l.Certificates))
	if file := os.Getenv("CONFMAN_CA"); file != "" {
		more, err := readCertificates(file)
		if err != nil {
			return fmt.Errorf("CONFMAN_CA: %w", err)
		}
		trusted = append(trusted, more...)
	}
	if len(trusted) > 0 {
		roots, err := x509.SystemCertPool()
		if err != nil {
			roots = x509.NewCertPool()
		}
		for _, cert := range trusted {
			roots.AddCert(cert)
		}
		t.TLSClientConfig = &tls.Config{RootCAs: roots}
	}
	c.http = &http.Client{Transport: t, CheckRedirect: followLeaderRedirect}
	c.urls, c.key = l.addresses(), l.Key
	c.clusterKey = slices.Min(l.URLs)
	return nil
}

// warnIfAmbiguous says once which server is changed, if another one could be meant.
func (c *apiClient) warnIfAmbiguous() {
	if c.ambiguous {
		warnf("this is for %s, the server %s", stripScheme(c.urls[0]), c.origin)
		c.ambiguous = false
	}
}

// serverSuffix names the server that was changed, if only a login says which one it is.
func (c *apiClient) serverSuffix() string {
	if !c.fromLogin {
		return ""
	}
	return " at " + stripScheme(c.urls[0])
}

func stripScheme(address string) string {
	_, host, _ := strings.Cut(address, "://")
	return host
}

// fetchCertChain returns the certificates that the server sends, its authority's last. Without TLS there are none. Nobody gets the API key, so verify may be false: then
// the server need not prove yet who it is.
func (c *apiClient) fetchCertChain(ctx context.Context, verify bool) ([]*x509.Certificate, error) {
	var chain atomic.Pointer[[]*x509.Certificate]
	t := c.http.Transport.(*http.Transport).Clone()
	if t.TLSClientConfig == nil {
		t.TLSClientConfig = &tls.Config{}
	}
	t.TLSClientConfig.InsecureSkipVerify = !verify
	t.TLSClientConfig.VerifyConnection = func(state tls.ConnectionState) error {
		chain.Store(&state.PeerCertificates)
		return nil
	}

	stranger := apiClient{urls: c.urls, http: &http.Client{Transport: t, CheckRedirect: followLeaderRedirect}}
	_, err := stranger.do(ctx, newGetRequest("/api"))
	_, answered := errors.AsType[*apiError](err) // that it has no such route
	if err != nil && !answered {
		return nil, err
	}
	if chain.Load() == nil {
		return nil, nil
	}
	return *chain.Load(), nil
}

// findPinnedCA returns the certificate, PEM, whose fingerprint the link to a server has.
func findPinnedCA(chain []*x509.Certificate, server serverSpec) (string, error) {
	i := slices.IndexFunc(chain, func(cert *x509.Certificate) bool { return fingerprint(cert) == server.caFingerprint })
	if i < 0 {
		return "", fmt.Errorf("%s does not have the certificate that the link names, so it did not get the key; perhaps another machine answers there, or the link is old: ask for a new one",
			server.urls[0])
	}
	return encodeCertificates(chain[i]), nil
}

// trustPinnedCA makes the certificate known whose fingerprint is in the link of CONFMAN_URL. A node that does not have it gets no key.
func (c *apiClient) trustPinnedCA(ctx context.Context, base string) error {
	stranger := apiClient{urls: []string{base}, http: c.http}
	chain, err := stranger.fetchCertChain(ctx, false)
	if err != nil {
		return err
	}
	certificate, err := findPinnedCA(chain, serverSpec{urls: stranger.urls, caFingerprint: c.caFingerprint})
	if err != nil {
		if known, _ := stranger.fetchCertChain(ctx, true); known == nil {
			return unreachableError(err.Error())
		}
	}
	c.caFingerprint = ""
	return c.configure(savedLogin{URLs: c.urls, Key: c.key, Certificates: certificate})
}

// refreshNodes asks the server of a login once a day which nodes it has, so that whoever has signed in at one also knows those that were added later.
func (c *apiClient) refreshNodes(ctx context.Context, l savedLogin) {
	if time.Since(l.NodesFetched) < 24*time.Hour || !allHTTPS(l.URLs) {
		return
	}
	nodes, err := c.discoverNodes(ctx, l.URLs)
	if err != nil {
		return // the command itself says what is wrong
	}
	updateLogins(func(logins []savedLogin) []savedLogin { // if this fails, the next command asks again
		if i := slices.IndexFunc(logins, l.sameServer); i >= 0 {
			logins[i].Nodes, logins[i].NodesFetched = nodes, time.Now()
		}
		return logins
	})
}

// discoverNodes returns the nodes of the server that nobody has typed, as it names them itself. Without TLS anybody on the way could name them, so there are none.
func (c *apiClient) discoverNodes(ctx context.Context, typed []string) (urls []string, err error) {
	if !allHTTPS(typed) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	nodes, err := c.listNodes(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		node := "https://" + hostPort(n.Address, n.ApiPort)
		isElsewhere := isLoopback(n.Address) && !isLoopbackURL(typed[0]) // behind a proxy
		if !isElsewhere && !slices.Contains(typed, node) {
			urls = append(urls, node)
		}
	}
	return urls, nil
}

func isLoopbackURL(address string) bool {
	u, err := url.Parse(address)
	return err == nil && isLoopback(u.Hostname())
}

func allHTTPS(urls []string) bool {
	return !slices.ContainsFunc(urls, func(u string) bool { return !strings.HasPrefix(u, "https:") })
}

// currentKey is the key for the next request.
func (c credentials) currentKey() (string, error) {
	if c.keyFile != "" {
		return readAPIKeyFile(c.keyFile)
	}
	if c.github != nil {
		return c.github.token()
	}
	return c.key, nil
}

// readAPIKeyFile reads the file that CONFMAN_KEY_FILE names. It is read for each request, because Kubernetes, for example, puts a new token there each hour.
func readAPIKeyFile(name string) (string, error) {
	text, err := readInputFile(name)
	if err != nil {
		return "", fmt.Errorf("CONFMAN_KEY_FILE: %w", err)
	}
	key, err := cleanAPIKey(string(text))
	if err == nil && key == "" {
		err = errors.New("the file is empty")
	}
	if err != nil {
		return "", fmt.Errorf("CONFMAN_KEY_FILE: %s: %w", name, err)
	}
	return key, nil
}

// A githubTokenSource is a job of GitHub Actions that may ask for tokens which say what it is.
type githubTokenSource struct {
	requestURL   string // where to ask
	requestToken string // of the job
	audience     string // for whom the tokens are

	mu      sync.Mutex // guards the rest
	cached  string
	renewAt time.Time
}

// newGitHubTokenSource returns the job that this process is in, or nil if there is none, or it has no permission id-token: write. Its tokens are for a server.
func newGitHubTokenSource(server string) *githubTokenSource {
	address, password := os.Getenv("ACTIONS_ID_TOKEN_REQUEST_URL"), os.Getenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN")
	if address == "" || password == "" {
		return nil
	}
	return &githubTokenSource{requestURL: address, requestToken: password, audience: server}
}

// token returns a token that is valid for a while. GitHub's last some minutes.
func (j *githubTokenSource) token() (string, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if time.Now().Before(j.renewAt) {
		return j.cached, nil
	}
	asked := time.Now()
	token, err := j.fetch()
	if err != nil {
		return "", unreachableError(fmt.Sprintf("GitHub gives this job no token: %v", err))
	}
	j.cached = token
	j.renewAt = asked.Add(jwtLifetime(token) / 2)
	return token, nil
}

func (j *githubTokenSource) fetch() (string, error) {
	u, err := url.Parse(j.requestURL)
	if err != nil {
		return "", fmt.Errorf("ACTIONS_ID_TOKEN_REQUEST_URL: %w", err)
	}
	q := u.Query()
	q.Set("audience", j.audience)
	u.RawQuery = q.Encode()
	req, err := http.NewRequest(http.MethodGet, u.String(), nil)
	if err != nil {
		return "", err
	}
	req.Header.Set("Authorization", "Bearer "+j.requestToken)
	resp, err := (&http.Client{Timeout: failoverTimeout}).Do(req)
	if err != nil {
		return "", networkCause(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return "", err
	}
	var answer struct {
		Value string `json:"value"`
	}
	if resp.StatusCode != http.StatusOK || json.Unmarshal(body, &answer) != nil || answer.Value == "" {
		return "", fmt.Errorf("%s answers %s", u.Host, resp.Status)
	}
	return answer.Value, nil
}

// jwtLifetime is how long a token lasts from its beginning, as it says itself; 0 if it does not.
func jwtLifetime(token string) time.Duration {
	_, rest, _ := strings.Cut(token, ".")
	body, _, _ := strings.Cut(rest, ".")
	text, err := base64.RawURLEncoding.DecodeString(body)
	if err != nil {
		return 0
	}
	var said struct {
		Iat float64 `json:"iat"`
		Exp float64 `json:"exp"`
	}
	if json.Unmarshal(text, &said) != nil || said.Iat == 0 {
		return 0
	}
	return time.Duration(said.Exp-said.Iat) * time.Second
}
