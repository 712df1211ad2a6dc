// confman login and logout keep and forget API keys. Which server and which key a command uses is decided in cli_servers.go.

package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"text/tabwriter"
	"time"
)

// loginOptions are the flags of confman login.
type loginOptions struct{ caFile string }

func (c *cli) loginFlags(f *flag.FlagSet) {
	f.StringVar(&c.caFile, "ca", "", "file with the certificates by which the server is known")
}

// login signs in to a server, or lists those that one is signed in to.
func (c *cli) login(args []string) error {
	if len(args) == 0 {
		return c.listLogins()
	}
	text := strings.Join(args, " ") // a link may have been wrapped
	if len(args) > 1 && !strings.Contains(args[0], "#key=") {
		return mistaken("confman login takes an address, and asks for the API key, so that it does not stand in the history of your shell")
	}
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
func (c *cli) meet(l login, server serverName) (login, error) {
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
			fmt.Fprintf(safeStderr, "confman: %v\n", unknown)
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
func (c *cli) askKey(server serverName) (serverName, error) {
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
	var cluster struct{ Nodes []nodeConfig }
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

func (c *cli) listLogins() error {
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

// logout forgets a server, or the one of the last login.
func (c *cli) logout(args []string) error {
	logins, err := readLogins()
	if err != nil {
		return err
	}
	if len(args) > 1 {
		return c.wrong()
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
	Actor, Role string
	Namespaces  []string
	NotAfter    string
	Grants      []grant // missing in the answer of an older node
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
