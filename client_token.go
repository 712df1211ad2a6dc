// This file supplies the credential of each request: an API key, the content of a file that may be
// rotated, or a token from GitHub Actions.

package main

import (
	"encoding/base64"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"
)

// credentials are the source of the API key. At most one of key, keyFile and github is set.
type credentials struct {
	key       string
	keyFile   string
	github    *githubTokenSource
	keySource string // where the credentials were found, for error messages
}

// cleanAPIKey strips the byte order mark, whitespace and quotes that editors and shells add.
func cleanAPIKey(key string) (string, error) {
	key = strings.Trim(strings.TrimPrefix(key, byteOrderMark), " \t\r\n'\"")
	if strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", errors.New("the API key contains a space or another invalid character; copy it again")
	}
	return key, nil
}

// isTruncatedKey reports whether key looks like the beginning of a generated API key.
func isTruncatedKey(key string) bool {
	return strings.HasPrefix(key, "cm_") && len(key) < len(generateAPIKey())
}

// currentKey returns the API key or token for the next request.
func (c credentials) currentKey() (string, error) {
	if c.keyFile != "" {
		return readAPIKeyFile(c.keyFile)
	}
	if c.github != nil {
		return c.github.token()
	}
	return c.key, nil
}

// errKeyFile is wrapped by every error of readAPIKeyFile.
var errKeyFile = errors.New("CONFMAN_KEY_FILE")

// awaitsNewKey reports whether err may pass once the file that holds the credential is replaced.
func (c credentials) awaitsNewKey(err error) bool {
	if c.keyFile == "" {
		return false
	}
	isRejected := errors.Is(err, errUnauthorized) || errors.Is(err, errForbidden)
	return isRejected || errors.Is(err, errKeyFile)
}

// readAPIKeyFile reads CONFMAN_KEY_FILE. It runs for every request, because tokens are rotated in
// place; Kubernetes does so hourly.
func readAPIKeyFile(name string) (string, error) {
	b, err := readInputFile(name)
	if e, ok := errors.AsType[*os.PathError](err); ok && !errors.Is(err, os.ErrPermission) {
		// Do not echo the name. It may be an API key from the configuration, which can have any form.
		return "", fmt.Errorf("%w: %w; set it to a path, or set CONFMAN_KEY to the API key", errKeyFile, e.Err)
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errKeyFile, err)
	}
	text, err := decodeText(b)
	if err != nil {
		return "", fmt.Errorf("%w: %s: %v", errKeyFile, name, asProblem(err).detail)
	}
	key, err := cleanAPIKey(text)
	if err == nil && key == "" {
		err = errors.New("the file is empty")
	}
	if err != nil {
		return "", fmt.Errorf("%w: %s: %w", errKeyFile, name, err)
	}
	return key, nil
}

// A githubTokenSource requests and caches OIDC tokens in a GitHub Actions job.
type githubTokenSource struct {
	requestURL   string
	requestToken string
	audience     string

	mu      sync.Mutex // guards the fields below
	cached  string
	renewAt time.Time
}

// configureGitHub configures the client to authenticate with GitHub Actions tokens. It is the last
// resort, so outside a job it reports that there is no API key.
func (c *apiClient) configureGitHub(urls []string) error {
	requestURL, requestToken := os.Getenv("ACTIONS_ID_TOKEN_REQUEST_URL"), os.Getenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN")
	if requestURL != "" && requestToken != "" {
		c.github = &githubTokenSource{requestURL: requestURL, requestToken: requestToken, audience: urls[0]}
		c.keySource = "GitHub Actions, with the audience " + urls[0]
		return c.configure(savedLogin{URLs: urls})
	}
	server := strings.Join(urls, ",")
	if os.Getenv("GITHUB_ACTIONS") != "" {
		return fmt.Errorf(`no API key for %s; add "permissions: id-token: write" to this job, or set CONFMAN_KEY`, server)
	}
	return fmt.Errorf(`no API key for %s; set CONFMAN_KEY or run "confman login %s"`, server, urls[0])
}

// token returns a valid token. Tokens last only minutes, and are renewed at half their lifetime.
func (g *githubTokenSource) token() (string, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if now.Before(g.renewAt) {
		return g.cached, nil
	}
	token, err := g.fetch()
	if err != nil {
		return "", unreachablef("cannot get an OIDC token from GitHub: %v", err)
	}
	g.cached, g.renewAt = token, now.Add(jwtLifetime(token)/2)
	return token, nil
}

func (g *githubTokenSource) fetch() (string, error) {
	req, err := http.NewRequest(http.MethodGet, g.requestURL, nil)
	if err != nil {
		return "", fmt.Errorf("ACTIONS_ID_TOKEN_REQUEST_URL: %w", err)
	}
	query := req.URL.Query()
	query.Set("audience", g.audience)
	req.URL.RawQuery = query.Encode()
	req.Header.Set("Authorization", "Bearer "+g.requestToken)
	req.Close = true // a firewall may silently drop an idle connection
	resp, err := (&http.Client{Timeout: failoverTimeout}).Do(req)
	if err != nil {
		return "", networkCause(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s returned %s", req.URL.Host, resp.Status)
	}
	var result struct {
		Value string `json:"value"`
	}
	if json.UnmarshalRead(io.LimitReader(resp.Body, 1<<20), &result) != nil || result.Value == "" {
		return "", fmt.Errorf("%s returned no token", req.URL.Host)
	}
	return result.Value, nil
}

// jwtLifetime returns exp minus iat without verifying the token, or 0 if it has no iat claim.
func jwtLifetime(token string) time.Duration {
	_, rest, _ := strings.Cut(token, ".")
	encoded, _, _ := strings.Cut(rest, ".")
	payload, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil {
		return 0
	}

	var claims struct {
		IssuedAt float64 `json:"iat"`
		Expiry   float64 `json:"exp"`
	}
	err = json.Unmarshal(payload, &claims)
	if err != nil || claims.IssuedAt == 0 {
		return 0
	}
	return time.Duration(claims.Expiry-claims.IssuedAt) * time.Second
}
