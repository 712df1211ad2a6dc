// confman login and logout keep and forget API keys. Which server and which key a command uses is decided in client_login.go.

package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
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
func (c *loginCmd) run(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return c.listLogins(ctx)
	}
	text := strings.Join(args, " ") // a link may have been wrapped
	server, err := parseServerSpec(text)
	if err != nil {
		return err
	}
	logins, err := readLogins()
	if err != nil {
		return err
	}
	known, _ := findLogin(logins, server.urls)
	l := savedLogin{URLs: server.urls, Certificates: known.Certificates}
	if c.caFile != "" {
		certs, err := readCertificates(c.caFile)
		if err != nil {
			return err
		}
		l.Certificates = encodeCertificates(certs...)
	}

	if l, err = c.obtainCredentials(ctx, l, server); err != nil {
		return err
	}

	if err := c.configure(l); err != nil {
		return err
	}
	who, err := c.whoami(ctx)
	if errors.Is(err, errUnauthorized) && isTruncatedKey(l.Key) {
		return fmt.Errorf("%w; it is shorter than others, so copy it again, to its end", err)
	}
	if err != nil {
		return err
	}

	if nodes, err := c.discoverNodes(ctx, l.URLs); err == nil { // one can work without them
		l.Nodes = nodes
		l.NodesFetched = time.Now()
	}
	err = updateLogins(func(logins []savedLogin) []savedLogin {
		return slices.Insert(slices.DeleteFunc(logins, l.sameServer), 0, l)
	})
	if err != nil {
		return fmt.Errorf("the key is right, but it cannot be kept: %w", err)
	}
	fmt.Printf("you are %v at %s\n", who, stripScheme(l.URLs[0]))
	return nil
}

// obtainCredentials looks whether the server is there, and only then asks for its key. It returns the login with the key and the certificates by which the server is known.
func (c *loginCmd) obtainCredentials(ctx context.Context, l savedLogin, server serverSpec) (savedLogin, error) {
	if err := c.configure(l); err != nil {
		return l, err
	}
	chain, unknown := c.fetchCertChain(ctx, true)
	if unknown != nil {
		var err error
		if chain, err = c.fetchCertChain(ctx, false); err != nil {
			return l, unknown // it is not the certificate
		}
	}

	isLinked := server.key != ""
	if !isLinked {
		if unknown != nil && isTerminal(os.Stdin) {
			warnf("%v", unknown)
		}
		var err error
		if server, err = c.promptForKey(ctx, server); err != nil {
			return l, err
		}
	}
	key, err := cleanAPIKey(server.key)
	if err != nil {
		return l, err
	}
	if key == "" {
		return l, errors.New("no API key was given; somebody with an admin's key makes one with confman key add NAME")
	}
	l.Key = key

	if server.caFingerprint != "" {
		linked, err := findPinnedCA(chain, server)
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

// promptForKey asks for the API key of a server. It takes a link to it as well, or the code of somebody who has signed in.
func (c *loginCmd) promptForKey(ctx context.Context, server serverSpec) (serverSpec, error) {
	prompt, verifier := c.offerSSO(ctx)
	text, err := readSecret(prompt)
	if err != nil {
		return server, err
	}
	if code := strings.TrimSpace(text); strings.HasPrefix(code, loginCodePrefix) {
		server.key, err = c.redeemCode(ctx, server, code, verifier)
		return server, err
	}
	if !strings.Contains(text, "#key=") {
		server.key = text
		return server, nil
	}
	linked, err := parseServerSpec(text)
	if err != nil {
		return server, err
	}
	if !slices.Contains(server.urls, linked.urls[0]) {
		return server, fmt.Errorf("this link is for %s, and not for %s", linked.urls[0], server.urls[0])
	}
	return linked, nil
}

func (c *loginCmd) listLogins(ctx context.Context) error {
	logins, err := readLogins()
	if err != nil {
		return err
	}
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	for _, l := range logins {
		var server apiClient
		if err := server.configure(l); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		who, err := server.whoami(ctx)
		cancel()
		said := who.String()
		if err != nil {
			said = err.Error()
		}
		fmt.Fprintf(w, "%s\t%s\n", strings.Join(l.URLs, ","), said)
	}
	if err := w.Flush(); err != nil {
		return err
	}

	if err := c.selectServer(ctx); err != nil {
		return err
	}
	fmt.Printf("here confman uses %s, the server %s\n", strings.Join(c.urls, ","), c.origin)
	return nil
}

// logoutCmd is "confman logout".
type logoutCmd struct{ *cli }

// run forgets a server, or the one of the last login.
func (c *logoutCmd) run(ctx context.Context, args []string) error {
	logins, err := readLogins()
	if err != nil {
		return err
	}
	if len(logins) == 0 {
		return errors.New("you are signed in nowhere")
	}
	urls := logins[0].URLs
	if len(args) == 1 {
		server, err := parseServerSpec(args[0])
		if err != nil {
			return err
		}
		urls = server.urls
	}
	l, ok := findLogin(logins, urls)
	if !ok {
		return fmt.Errorf("you are not signed in to %s; confman login lists the servers", strings.Join(urls, ","))
	}
	if err := updateLogins(func(logins []savedLogin) []savedLogin { return slices.DeleteFunc(logins, l.sameServer) }); err != nil {
		return err
	}
	fmt.Printf("the key for %s is forgotten here; confman key rm NAME makes it invalid\n", stripScheme(l.URLs[0]))
	return nil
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
	if who.NotAfter != nil {
		text += ", until " + *who.NotAfter
	}
	return text + ")"
}

// confman login with the company's login: somebody signs in with a browser, which shows a code, and the code becomes a key for this terminal.

// offerSSO prints where somebody on a terminal can sign in with a browser, if that is possible. It returns what to ask for then, and what only this command knows
// of the login.
func (c *loginCmd) offerSSO(ctx context.Context) (prompt, verifier string) {
	const usual = "Link or API key: "
	if !isTerminal(os.Stdin) {
		return usual, ""
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	at, err := c.getLoginProviders(ctx)
	if err != nil || len(at.Issuers) == 0 {
		return usual, "" // an older node, perhaps
	}
	if !containsAddress(c.urls, at.URL) { // which takes no code from there
		fmt.Fprintf(safeStderr, "People sign in here with: confman login %s\n\n", at.URL)
		return usual, ""
	}

	verifier = rand.Text() + rand.Text()
	hash := sha256.Sum256([]byte(verifier))
	fmt.Fprintln(os.Stderr, "Open this in a browser and sign in. Then paste the code that the page shows:")
	for _, address := range at.browserURLs(base64.RawURLEncoding.EncodeToString(hash[:])) {
		fmt.Fprintf(safeStderr, "\n  %s\n", address)
	}
	return "\nCode, link or API key: ", verifier
}

// containsAddress reports whether an address is one of those that somebody has typed.
func containsAddress(typed []string, address string) bool {
	return slices.ContainsFunc(typed, func(one string) bool { return sameURL(one, address) })
}

// redeemCode gets the key for a code. Only the cluster that has made the code may see it: another server could send people there to sign in, and take the key.
func (c *loginCmd) redeemCode(ctx context.Context, server serverSpec, code, verifier string) (key string, err error) {
	_, maker, isWhole := strings.Cut(code, "@")
	if !isWhole {
		return "", errors.New("the code is cut off; copy it again, to its end")
	}
	if !containsAddress(server.urls, maker) {
		return "", fmt.Errorf("this code is for %s, and not for %s; sign in there with confman login %s", maker, server.urls[0], maker)
	}
	made, err := c.redeemLoginCode(ctx, code, verifier)
	if err != nil {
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

// completeLinkPattern matches a link in which nothing is missing, and signs of the text around it.
var completeLinkPattern = regexp.MustCompile(`^['"(]*(https?://[^#,]+#key=cm_[\w-]{43}(?:/ca=[0-9a-f]{64})?)[.,;:!?'")]*$`)

// cleanPastedLink returns a link as it was before somebody has pasted it: on one line, and without what stood around it. Other text stays as it is.
func cleanPastedLink(text string) string {
	joined := strings.Map(func(c rune) rune {
		if unicode.IsSpace(c) || !unicode.IsPrint(c) || c == '<' || c == '>' {
			return -1
		}
		return c
	}, text)
	m := completeLinkPattern.FindStringSubmatch(joined)
	if m == nil || strings.Count(m[1], "://") > 1 { // several addresses
		return text
	}
	return m[1]
}

// parseLinkFragment returns what a link has behind #key=: the key, and the fingerprint of the server's authority if there is one.
func parseLinkFragment(text string) (key, authority string, err error) {
	key, authority, hasAuthority := strings.Cut(text, "/ca=")
	isPartOfFingerprint := hasAuthority && len(authority) != hex.EncodedLen(sha256.Size)
	isPartOfName := strings.HasPrefix(key, "cm_") && strings.Contains(key, "/") // of ca
	if isPartOfFingerprint || isPartOfName {
		return "", "", errTruncatedLink
	}
	return key, authority, nil
}

var errTruncatedLink = usageErrorf("the link is cut off; copy it again, to its end")

// isTruncatedKey reports whether a key is only the beginning of one that a server has made.
func isTruncatedKey(key string) bool {
	return strings.HasPrefix(key, "cm_") && len(key) < len(generateAPIKey())
}
