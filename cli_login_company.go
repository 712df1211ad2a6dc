// confman login with the company's login: somebody signs in with a browser, which shows a code, and the code becomes a key for this terminal.

package main

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// offerLogin prints where somebody on a terminal can sign in with a browser, if that is possible. It returns what to ask for then, and what only this command knows
// of the login.
func (c *cli) offerLogin() (prompt, verifier string) {
	const usual = "Link or API key: "
	if !terminal(os.Stdin) {
		return usual, ""
	}
	hurried := c.remote
	hurried.until = time.Now().Add(3 * time.Second)
	_, answer, err := hurried.exchange(http.MethodGet, "/api/v1/login", url.Values{}, nil)
	var at struct {
		URL     string
		Issuers []string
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
func (c *cli) redeem(server serverName, code, verifier string) (key string, err error) {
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
	var made struct{ Key, Warning string }
	if err := decodeAnswer(answer, &made); err != nil {
		return "", err
	}
	if made.Key == "" {
		return "", errors.New("the server has made no key; sign in again")
	}
	if made.Warning != "" {
		fmt.Fprintln(safeStderr, "confman: "+made.Warning)
	}
	return made.Key, nil
}

// removeKey removes a key. If it is somebody's who has signed in, it says what that means.
func (c *cli) removeKey(name string) error {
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
		fmt.Fprintf(safeStderr, "confman: %s is signed out everywhere%s, and can sign in again unless %s says no\n", name, c.where(), issuer)
	case c.byLogin:
		fmt.Fprintf(safeStderr, "confman: %s is removed%s\n", name, c.where())
	}
	return nil
}
