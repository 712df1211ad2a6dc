// confman login and logout keep and forget API keys. Which server and which key a command uses is decided in cli_servers.go.

package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// loginCmd is "confman login".
type loginCmd struct {
	*cli
	caFile string
}

func (c *loginCmd) register(f *flag.FlagSet) {
	f.StringVar(&c.caFile, "ca", "", "trust the CA certificates in this PEM `file` for the server")
}

func (c *loginCmd) check(args []string) error {
	if len(args) == 0 {
		return c.rejectFlags("without an address", "ca")
	}
	if len(args) > 1 && !strings.Contains(args[0], "#key=") {
		return errors.New("pass only the address; login prompts for the API key to keep it out of your shell history")
	}
	return nil
}

// run signs in to a server, or lists those that one is signed in to.
func (c *loginCmd) run(args []string) error {
	if len(args) == 0 {
		return c.listLogins()
	}
	text := strings.Join(args, " ") // a link may have been wrapped
	server, err := parseAddresses(text)
	if err != nil {
		return err
	}
	logins, err := readLogins()
	if err != nil {
		return err
	}
	known, _ := loginOf(logins, server.urls)
	l := login{URLs: server.urls, Certificates: known.Certificates}
	if c.caFile != "" {
		b, err := readCertificates(c.caFile)
		if err != nil {
			return err
		}
		l.Certificates = string(b)
	}

	if l, err = c.meet(l, server); err != nil {
		return err
	}

	if err := c.use(l); err != nil {
		return err
	}
	who, err := c.whoami()
	if hasStatus(err, http.StatusUnauthorized) && isCutOff(l.Key) {
		return fmt.Errorf("%w; it is shorter than others, so copy it again, to its end", err)
	}
	if err != nil {
		return err
	}

	if nodes, err := c.otherNodes(l.URLs); err == nil { // one can work without them
		l.Nodes = nodes
		l.Asked = time.Now()
	}
	if logins, err = readLogins(); err != nil { // anew, because signing in takes its time, and another command may have changed them
		return err
	}
	logins = slices.DeleteFunc(logins, func(old login) bool { return slices.Equal(old.URLs, l.URLs) })
	if err := writeLogins(slices.Concat([]login{l}, logins)); err != nil {
		return fmt.Errorf("the key is right, but it cannot be kept: %w", err)
	}
	fmt.Printf("you are %v at %s\n", who, hostOf(l.URLs[0]))
	return nil
}

// meet looks whether the server is there, and only then asks for its key. It returns the login with the key and the certificates by which the server is known.
func (c *loginCmd) meet(l login, server serverName) (login, error) {
	if err := c.use(l); err != nil {
		return l, err
	}
	chain, unknown := c.chain(true)
	if unknown != nil {
		var err error
		if chain, err = c.chain(false); err != nil {
			return l, unknown // it is not the certificate
		}
	}

	isLinked := server.key != ""
	if !isLinked {
		if unknown != nil && terminal(os.Stdin) {
			warnf("%v", unknown)
		}
		var err error
		if server, err = c.askKey(server); err != nil {
			return l, err
		}
	}
	key, err := cleanKey(server.key)
	if err != nil {
		return l, err
	}
	if key == "" {
		return l, errors.New("no API key was given; somebody with an admin's key makes one with confman key add NAME")
	}
	l.Key = key

	if server.authority != "" {
		linked, err := authorityIn(chain, server)
		if err != nil && unknown == nil && chain != nil { // it has another certificate now, by which everybody knows it
			return l, nil
		}
		l.Certificates = linked
		return l, err
	}
	if unknown != nil && isLinked {
		return l, fmt.Errorf("%w; perhaps the link is cut off: copy it again, to its end", unknown)
	}
	return l, unknown
}

// askKey asks for the API key of a server. It takes a link to it as well, or the code of somebody who has signed in.
func (c *loginCmd) askKey(server serverName) (serverName, error) {
	prompt, verifier := c.offerLogin()
	text, err := askSecret(prompt)
	if err != nil {
		return server, err
	}
	if code := strings.TrimSpace(text); strings.HasPrefix(code, loginCode) {
		server.key, err = c.redeem(server, code, verifier)
		return server, err
	}
	if !strings.Contains(text, "#key=") {
		server.key = text
		return server, nil
	}
	linked, err := parseAddresses(text)
	if err != nil {
		return server, err
	}
	if !slices.Contains(server.urls, linked.urls[0]) {
		return server, fmt.Errorf("this link is for %s, and not for %s", linked.urls[0], server.urls[0])
	}
	return linked, nil
}

// chain returns the certificates that the server sends, its authority's last. Without TLS there are none. Nobody gets the API key, so verify may be false: then
// the server need not prove yet who it is.
func (r *remote) chain(verify bool) ([]*x509.Certificate, error) {
	var chain atomic.Pointer[[]*x509.Certificate]
	t := r.http.Transport.(*http.Transport).Clone()
	if t.TLSClientConfig == nil {
		t.TLSClientConfig = &tls.Config{}
	}
	t.TLSClientConfig.InsecureSkipVerify = !verify
	t.TLSClientConfig.VerifyConnection = func(state tls.ConnectionState) error {
		chain.Store(&state.PeerCertificates)
		return nil
	}

	stranger := remote{urls: r.urls, http: &http.Client{Transport: t, CheckRedirect: followNode}}
	_, _, err := stranger.exchange(http.MethodGet, "/api", url.Values{}, nil)
	_, answered := errors.AsType[*nodeError](err) // that it has no such route
	if err != nil && !answered {
		return nil, err
	}
	if chain.Load() == nil {
		return nil, nil
	}
	return *chain.Load(), nil
}

// authorityIn returns the certificate, PEM, whose fingerprint the link to a server has.
func authorityIn(chain []*x509.Certificate, server serverName) (string, error) {
	i := slices.IndexFunc(chain, func(cert *x509.Certificate) bool { return fingerprint(cert) == server.authority })
	if i < 0 {
		return "", fmt.Errorf("%s does not have the certificate that the link names, so it did not get the key; perhaps another machine answers there, or the link is old: ask for a new one",
			server.urls[0])
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: chain[i].Raw})), nil
}

// trustLinked makes the certificate known whose fingerprint is in the link of CONFMAN_URL. A node that does not have it gets no key.
func (r *remote) trustLinked(base string) error {
	stranger := remote{urls: []string{base}, http: r.http}
	chain, err := stranger.chain(false)
	if err != nil {
		return err
	}
	certificate, err := authorityIn(chain, serverName{urls: stranger.urls, authority: r.authority})
	if err != nil {
		if known, _ := stranger.chain(true); known == nil {
			return unreachedError(err.Error())
		}
	}
	r.authority = ""
	return r.use(login{URLs: r.urls, Key: r.key, Certificates: certificate})
}

// learnNodes asks the server of a login once a day which nodes it has, so that whoever has signed in at one also knows those that were added later.
func (r *remote) learnNodes(l login) {
	if time.Since(l.Asked) < 24*time.Hour || !hasOnlyHTTPS(l.URLs) {
		return
	}
	nodes, err := r.otherNodes(l.URLs)
	if err != nil {
		return // the command itself says what is wrong
	}
	logins, err := readLogins() // anew, because another command may have changed them
	i := slices.IndexFunc(logins, func(now login) bool { return slices.Equal(now.URLs, l.URLs) })
	if err != nil || i < 0 {
		return
	}
	logins[i].Nodes = nodes
	logins[i].Asked = time.Now()
	writeLogins(logins) // if that fails, the next command asks again
}

// otherNodes returns the nodes of the server that nobody has typed, as it names them itself. Without TLS anybody on the way could name them, so there are none.
func (r *remote) otherNodes(typed []string) (urls []string, err error) {
	if !hasOnlyHTTPS(typed) {
		return nil, nil
	}
	at, err := url.Parse(typed[0])
	if err != nil {
		return nil, err
	}
	hurried := *r
	hurried.until = time.Now().Add(3 * time.Second)
	_, b, err := hurried.exchange(http.MethodGet, "/api/v1/cluster", url.Values{}, nil)
	r.urls = hurried.urls // the one that answers is now the first
	if err != nil {
		return nil, err
	}
	var cluster struct {
		Nodes []nodeConfig `json:"nodes"`
	}
	if err := decodeAnswer(b, &cluster); err != nil {
		return nil, err
	}

	for _, n := range cluster.Nodes {
		node := "https://" + hostPort(n.Address, n.ApiPort)
		isElsewhere := isLoopback(n.Address) && !isLoopback(at.Hostname()) // behind a proxy
		if !isElsewhere && !slices.Contains(typed, node) {
			urls = append(urls, node)
		}
	}
	return urls, nil
}

func hasOnlyHTTPS(urls []string) bool {
	return !slices.ContainsFunc(urls, func(u string) bool { return !strings.HasPrefix(u, "https:") })
}

func (c *loginCmd) listLogins() error {
	logins, err := readLogins()
	if err != nil {
		return err
	}
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	for _, l := range logins {
		var r remote
		if err := r.use(l); err != nil {
			return err
		}
		r.until = time.Now().Add(3 * time.Second)
		who, err := r.whoami()
		said := who.String()
		if err != nil {
			said = err.Error()
		}
		fmt.Fprintf(w, "%s\t%s\n", strings.Join(l.URLs, ","), said)
	}
	if err := w.Flush(); err != nil {
		return err
	}

	if err := c.find(); err != nil {
		return err
	}
	fmt.Printf("here confman uses %s, the server %s\n", strings.Join(c.urls, ","), c.which)
	return nil
}

// logoutCmd is "confman logout".
type logoutCmd struct{ *cli }

// run forgets a server, or the one of the last login.
func (c *logoutCmd) run(args []string) error {
	logins, err := readLogins()
	if err != nil {
		return err
	}
	if len(logins) == 0 {
		return errors.New("you are signed in nowhere")
	}
	urls := logins[0].URLs
	if len(args) == 1 {
		server, err := parseAddresses(args[0])
		if err != nil {
			return err
		}
		urls = server.urls
	}
	l, ok := loginOf(logins, urls)
	if !ok {
		return fmt.Errorf("you are not signed in to %s; confman login lists the servers", strings.Join(urls, ","))
	}
	logins = slices.DeleteFunc(logins, func(other login) bool { return slices.Equal(other.URLs, l.URLs) })
	if err := writeLogins(logins); err != nil {
		return err
	}
	fmt.Printf("the key for %s is forgotten here; confman key rm NAME makes it invalid\n", hostOf(l.URLs[0]))
	return nil
}

// A caller's own view of a server: who he is there.
type identity struct {
	Actor      string   `json:"actor"`
	Role       string   `json:"role"`
	Namespaces []string `json:"namespaces"`
	NotAfter   string   `json:"notAfter"`
	Grants     []grant  `json:"grants"` // missing in the answer of an older node
}

// String says who somebody is: ana@ops (role admin, until 2027-01-31).
func (who identity) String() string {
	text := who.Actor + " (role " + who.Role
	if who.Namespaces != nil {
		text += " of " + strings.Join(who.Namespaces, ", ")
	}
	for _, also := range who.Grants[min(1, len(who.Grants)):] {
		text += fmt.Sprint(", ", also)
	}
	if who.NotAfter != "" {
		text += ", until " + who.NotAfter
	}
	return text + ")"
}

func (r *remote) whoami() (who identity, err error) {
	_, b, err := r.exchange(http.MethodGet, "/api/v1/whoami", url.Values{}, nil)
	if err != nil {
		return who, err
	}
	return who, decodeAnswer(b, &who)
}

// confman login with the company's login: somebody signs in with a browser, which shows a code, and the code becomes a key for this terminal.

// offerLogin prints where somebody on a terminal can sign in with a browser, if that is possible. It returns what to ask for then, and what only this command knows
// of the login.
func (c *loginCmd) offerLogin() (prompt, verifier string) {
	const usual = "Link or API key: "
	if !terminal(os.Stdin) {
		return usual, ""
	}
	hurried := c.remote
	hurried.until = time.Now().Add(3 * time.Second)
	_, answer, err := hurried.exchange(http.MethodGet, "/api/v1/login", url.Values{}, nil)
	var at struct {
		URL     string   `json:"url"`
		Issuers []string `json:"issuers"`
	}
	if err != nil || decodeAnswer(answer, &at) != nil || len(at.Issuers) == 0 {
		return usual, "" // an older node, perhaps
	}
	if !isOneOf(c.urls, at.URL) { // which takes no code from there
		fmt.Fprintf(safeStderr, "People sign in here with: confman login %s\n\n", at.URL)
		return usual, ""
	}

	verifier = rand.Text() + rand.Text()
	hash := sha256.Sum256([]byte(verifier))
	fmt.Fprintln(os.Stderr, "Open this in a browser and sign in. Then paste the code that the page shows:")
	for _, issuer := range at.Issuers {
		q := url.Values{"challenge": {base64.RawURLEncoding.EncodeToString(hash[:])}}
		if len(at.Issuers) > 1 {
			q.Set("issuer", issuer)
		}
		fmt.Fprintf(safeStderr, "\n  %s/login?%s\n", at.URL, q.Encode())
	}
	return "\nCode, link or API key: ", verifier
}

// isOneOf reports whether an address is one of those that somebody has typed.
func isOneOf(typed []string, address string) bool {
	return slices.ContainsFunc(typed, func(one string) bool { return sameAddress(one, address) })
}

// redeem gets the key for a code. Only the cluster that has made the code may see it: another server could send people there to sign in, and take the key.
func (c *loginCmd) redeem(server serverName, code, verifier string) (key string, err error) {
	_, maker, isWhole := strings.Cut(code, "@")
	if !isWhole {
		return "", errors.New("the code is cut off; copy it again, to its end")
	}
	if !isOneOf(server.urls, maker) {
		return "", fmt.Errorf("this code is for %s, and not for %s; sign in there with confman login %s", maker, server.urls[0], maker)
	}
	body, err := json.Marshal(map[string]string{"code": code, "verifier": verifier})
	if err != nil {
		return "", err
	}
	_, answer, err := c.insist(http.MethodPost, "/api/v1/login", url.Values{}, body, "Content-Type", "application/json")
	if err != nil {
		return "", err
	}
	var made struct {
		Key     string `json:"key"`
		Warning string `json:"warning"`
	}
	if err := decodeAnswer(answer, &made); err != nil {
		return "", err
	}
	if made.Key == "" {
		return "", errors.New("the server has made no key; sign in again")
	}
	if made.Warning != "" {
		warnf("%s", made.Warning)
	}
	return made.Key, nil
}

// removeKey removes a key. If it is somebody's who has signed in, it says what that means.
func (c *keyCmd) removeKey(name string) error {
	var issuer string
	each(&c.remote, "/api/v1/keys", url.Values{}, func(k keyRow) error {
		if k.Name == name && k.Through != nil {
			issuer = k.Issuer
		}
		return nil
	}) // if that fails, the next request says why
	if _, _, err := c.ask(http.MethodDelete, apiKeyPath(name), url.Values{}, nil); err != nil {
		return err
	}
	switch {
	case issuer != "":
		warnf("%s is signed out everywhere%s, and can sign in again unless %s says no", name, c.where(), issuer)
	case c.byLogin:
		warnf("%s is removed%s", name, c.where())
	}
	return nil
}

// Which server a command asks, and with which API key: CONFMAN_URL and CONFMAN_KEY, a node that was started here, or the last login.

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
		warnf("this is for %s, the server %s", hostOf(r.urls[0]), r.which)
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
