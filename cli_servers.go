// Which server a command asks, and with which API key: CONFMAN_URL and CONFMAN_KEY, a node that was started here, or the last login.

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// find finds out which server is meant, and what the key for it is.
func (r *remote) find() error {
	given := os.Getenv("CONFMAN_URL")
	here, hereErr := localServerIn("data")
	usual := usualURL
	if here.dir != "" && isServed(here.dir) {
		usual = here.url
	}
	named, err := parseAddresses(cmp.Or(given, usual))
	if err != nil {
		return err
	}
	urls := named.urls
	key, err := cleanKey(cmp.Or(os.Getenv("CONFMAN_KEY"), named.key))
	if err != nil {
		return err
	}
	r.keyFrom = "CONFMAN_KEY"
	if os.Getenv("CONFMAN_KEY") == "" {
		r.keyFrom = "the link in CONFMAN_URL"
	}
	if key == "" && os.Getenv("CONFMAN_KEY_FILE") != "" {
		r.keyFile = os.Getenv("CONFMAN_KEY_FILE")
		r.keyFrom = "the file " + r.keyFile + ", which CONFMAN_KEY_FILE names"
	}
	hasKey := key != "" || r.keyFile != ""
	logins, err := readLogins()
	if err != nil && !hasKey {
		return err
	}
	known, isKnown := loginOf(logins, urls)
	r.which = "of CONFMAN_URL"
	if hasKey && given == "" {
		r.which = "on this machine, because CONFMAN_KEY is set"
		if r.keyFile != "" {
			r.which = "on this machine, because CONFMAN_KEY_FILE is set"
		}
		r.isUnsure = hasOther(logins, urls)
	}
	if hasKey {
		r.authority = named.authority
		return r.use(login{URLs: urls, Key: key, Certificates: known.Certificates})
	}

	// A server that only CONFMAN_URL names gets the key with which somebody signed in to it.
	if given != "" && !isKnown {
		known, isKnown = clusterOf(logins, urls)
	}
	if given != "" && !isKnown {
		r.job = jobHere(urls[0])
		if r.job != nil {
			r.keyFrom = "GitHub, which has made it for " + urls[0]
			return r.use(login{URLs: urls})
		}
		if os.Getenv("GITHUB_ACTIONS") != "" {
			return fmt.Errorf("there is no API key for %s: give this job permissions: id-token: write, so that it can prove what it is, or set CONFMAN_KEY", given)
		}
		return fmt.Errorf("there is no API key for %s: set CONFMAN_KEY, or sign in with confman login %s", given, urls[0])
	}
	if given != "" {
		r.keyFrom = ofLogin
		return r.use(login{URLs: urls, Key: known.Key, Certificates: known.Certificates})
	}

	// Without both it is the node that was started in this directory, else the last login, else the node that systemd runs here.
	r.keyFrom = "the directory data"
	isPassedOver := errors.Is(hereErr, errOthersData) && len(logins) > 0 // perhaps no node has made it
	if hereErr != nil && !isPassedOver {
		return hereErr
	}
	if here.key != "" {
		r.which, r.isUnsure = "that was started here", hasOther(logins, []string{here.url})
		r.dir = here.dir
		return r.use(login{URLs: []string{here.url}, Key: here.key, Certificates: known.Certificates})
	}
	if len(logins) > 0 {
		r.keyFrom, r.byLogin = ofLogin, true
		r.which, r.isUnsure = "of the last login", hasOther(logins, logins[0].URLs) || isPassedOver
		if err := r.use(logins[0]); err != nil {
			return err
		}
		r.learnNodes(logins[0])
		return nil
	}
	r.keyFrom, r.which = serviceData, "that systemd runs here"
	service, err := localServerIn(serviceData)
	if err != nil {
		return err
	}
	if service.key == "" {
		return errors.New("there is no API key: sign in with confman login URL, set CONFMAN_KEY, or call confman where a single node was started")
	}
	r.dir = service.dir
	return r.use(login{URLs: []string{service.url}, Key: service.key})
}

// hasOther reports whether somebody is signed in to another server than the one that has some of these addresses.
func hasOther(logins []login, urls []string) bool {
	isOne := func(url string) bool { return slices.Contains(urls, url) }
	return slices.ContainsFunc(logins, func(l login) bool { return !slices.ContainsFunc(l.addresses(), isOne) })
}

// usualURL is where a single node is if nothing else is said.
const usualURL = "http://127.0.0.1:5000"

// ofLogin says where the key of a login is from.
const ofLogin = "your last confman login there; confman logout forgets it"

// serviceData is where a node that systemd starts has its data.
const serviceData = "/var/lib/confman"

// A localServer is a single node of this machine that has made its own key.
type localServer struct {
	key string
	url string
	dir string // of its data; empty if an older program has made it, which does not say where it listens
}

// localServerIn finds the single node that has its data below a directory. Without one the key is empty.
func localServerIn(dir string) (local localServer, err error) {
	files := globIn(dir, "*/"+adminKeyFile)
	if len(files) == 0 {
		if _, err := os.ReadDir(dir); errors.Is(err, os.ErrPermission) {
			return local, fmt.Errorf("%s %w", dir, errOthersData)
		}
		return local, nil
	}
	// Anyone can create a data directory in a shared place such as /tmp, but not serviceData.
	if dir != serviceData && isForeign(files[0]) {
		return local, fmt.Errorf("%s %w", dir, errOthersData)
	}
	key, err := os.ReadFile(files[0])
	if errors.Is(err, os.ErrPermission) {
		return local, fmt.Errorf("%s belongs to another user: call confman as that user, with sudo, or set CONFMAN_KEY", files[0])
	}
	if err != nil {
		return local, err
	}
	local.key = strings.TrimSpace(string(key))
	local.url = usualURL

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
	runsAsAnother := !isServed(node) && slices.ContainsFunc(locks, func(lock string) bool { return isServed(filepath.Dir(lock)) })
	hasOtherKeys := len(url) == 0 // its node says so, see forgetOwnKey
	if runsAsAnother || hasOtherKeys {
		return localServer{}, nil // this was a first try, before the machine got its part in a cluster
	}
	local.url = strings.TrimSpace(string(url))
	local.dir = node
	return local, nil
}

var errOthersData = errors.New("belongs to another user, who alone may read the API key in it: call confman as that user, with sudo, or set CONFMAN_KEY")

// cleanKey returns an API key without what editors and Windows put around it.
func cleanKey(key string) (string, error) {
	key = strings.Trim(strings.TrimPrefix(key, byteOrderMark), " \t\r\n'\"")
	if strings.ContainsFunc(key, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return "", errors.New("the API key holds a blank or another character that no key has; copy it again")
	}
	return key, nil
}

// A serverName is what somebody writes to name a server.
type serverName struct {
	urls      []string // of its nodes
	key       string   // of a link
	authority string   // the fingerprint in a link, see signInLink
}

// parseAddresses reads the addresses of a server's nodes, separated by commas or blanks. One may be a link with a key.
func parseAddresses(text string) (s serverName, err error) {
	addresses := strings.FieldsFunc(tidyLink(text), func(c rune) bool { return c == ',' || c == ' ' || c == '\n' || c == '\r' })
	for _, address := range addresses {
		if strings.HasPrefix(address, "cm_") {
			return s, mistaken("an API key stands where the address of a server belongs; write it like http://10.0.1.11:5000")
		}
		base, fragment, _ := strings.Cut(address, "#")
		if linked, ok := strings.CutPrefix(fragment, "key="); ok {
			s.key, s.authority, err = splitLink(linked)
			isInPieces := isCutOff(s.key) && len(addresses) > 1
			if err != nil || isInPieces {
				return s, errCutOff
			}
		}
		u, err := url.Parse(withScheme(strings.TrimRight(base, "/")))
		isCut := strings.HasPrefix(base, "http:/") && !strings.HasPrefix(base, "http://") || strings.HasPrefix(base, "https:/") && !strings.HasPrefix(base, "https://")
		if isCut || err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return s, mistaken("%q is not the address of a server; write it like http://10.0.1.11:5000, and an IPv6 address in brackets", clip(base, 200))
		}
		s.urls = append(s.urls, u.Scheme+"://"+u.Host+u.Path)
	}
	if s.urls == nil {
		return s, mistaken("there is no address; write it like http://10.0.1.11:5000")
	}
	return s, nil
}

// withScheme completes an address that has no scheme. Without a port it is the one that nodes have if nothing else is said.
func withScheme(address string) string {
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

// A login is a server that somebody has signed in to.
type login struct {
	URLs         []string  `json:"urls"`           // of its nodes, as somebody has typed them
	Nodes        []string  `json:"nodes,omitzero"` // the others, as the server itself has named them
	Asked        time.Time `json:"asked,omitzero"` // when it has named them
	Key          string    `json:"key"`
	Certificates string    `json:"certificates,omitzero"` // by which it is known, PEM
}

// addresses are those of all nodes, in the order in which they are asked.
func (l login) addresses() []string { return slices.Concat(l.URLs, l.Nodes) }

// loginFile is where the logins of this user are, the last one first. Only he can read it.
func loginFile() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "confman", "servers.json"), err
}

func readLogins() (logins []login, err error) {
	name, err := loginFile()
	if err != nil {
		return nil, nil // without a home there are none
	}
	b, err := os.ReadFile(name)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, ownAgain(filepath.Dir(name), err)
	}
	if err := json.Unmarshal(b, &logins); err != nil {
		return nil, fmt.Errorf("%s is damaged; remove it and sign in again: %w", name, err)
	}
	return logins, nil
}

func writeLogins(logins []login) error {
	name, err := loginFile()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return ownAgain(filepath.Dir(name), err)
	}
	b, err := json.Marshal(logins, jsontext.WithIndent("  "))
	if err != nil {
		return err
	}
	return ownAgain(filepath.Dir(name), writeFileSync(linkTarget(name), append(b, '\n')))
}

// loginOf returns the login of the server that has all of these addresses. No other server may get its key.
func loginOf(logins []login, urls []string) (login, bool) {
	for _, l := range logins {
		if hasAll(l.URLs, urls) {
			return l, true
		}
	}
	return login{}, false
}

// clusterOf is loginOf also for nodes that only their cluster has named. It is for that cluster's own key: what a cluster says makes its certificates known for
// no other one.
func clusterOf(logins []login, urls []string) (login, bool) {
	for _, l := range logins {
		if hasAll(l.addresses(), urls) {
			return l, true
		}
	}
	return login{}, false
}

// hasAll reports whether a list has all of some words.
func hasAll(list, words []string) bool {
	isMissing := func(word string) bool { return !slices.Contains(list, word) }
	return !slices.ContainsFunc(words, isMissing)
}

// use makes r the client of a server.
func (r *remote) use(l login) error {
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		if r.dir != "" && !isServed(r.dir) { // another program may have the port now, and must not get the key
			start := calledAs()
			if filepath.Dir(r.dir) == serviceData {
				start = "systemctl start confman"
			}
			return nil, fmt.Errorf("the server that has its data in %s does not run; %s starts it again", r.dir, start)
		}
		return (&net.Dialer{Timeout: 3 * time.Second}).DialContext(ctx, network, address)
	}
	t.ResponseHeaderTimeout = silence
	// After a time-out HTTP/2 would use the same dead connection again.
	t.Protocols = new(http.Protocols)
	t.Protocols.SetHTTP1(true)

	certificates := []byte(l.Certificates)
	if file := os.Getenv("CONFMAN_CA"); file != "" {
		b, err := readCertificates(file)
		if err != nil {
			return fmt.Errorf("CONFMAN_CA: %w", err)
		}
		certificates = append(certificates, b...)
	}
	if len(certificates) > 0 {
		all, err := x509.SystemCertPool()
		if err != nil {
			all = x509.NewCertPool()
		}
		all.AppendCertsFromPEM(certificates)
		t.TLSClientConfig = &tls.Config{RootCAs: all}
	}
	r.http = &http.Client{Transport: t, CheckRedirect: followNode}
	r.urls, r.key = l.addresses(), l.Key
	r.server = slices.Min(l.URLs)
	return nil
}

func readCertificates(file string) ([]byte, error) {
	b, err := readInputFile(file)
	if err != nil {
		return nil, err
	}
	if !x509.NewCertPool().AppendCertsFromPEM(b) {
		return nil, fmt.Errorf("%s holds no certificate; it must have a part that begins with -----BEGIN CERTIFICATE-----", file)
	}
	return append(b, '\n'), nil
}

// sayWhere says once which server is changed, if another one could be meant.
func (r *remote) sayWhere() {
	if r.isUnsure {
		fmt.Fprintf(safeStderr, "confman: this is for %s, the server %s\n", hostOf(r.urls[0]), r.which)
		r.isUnsure = false
	}
}

// where names the server that was changed, if only a login says which one it is.
func (r *remote) where() string {
	if !r.byLogin {
		return ""
	}
	return " at " + hostOf(r.urls[0])
}

func hostOf(address string) string {
	_, host, _ := strings.Cut(address, "://")
	return host
}
