// Keys that change by themselves: a file that somebody else renews, and the tokens that GitHub gives its jobs.

package main

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/go-json-experiment/json"
)

// currentKey is the key for the next request.
func (r *remote) currentKey() (string, error) {
	if r.keyFile != "" {
		return keyInFile(r.keyFile)
	}
	if r.job != nil {
		return r.job.token()
	}
	return r.key, nil
}

// keyInFile reads the file that CONFMAN_KEY_FILE names. It is read for each request, because Kubernetes, for example, puts a new token there each hour.
func keyInFile(name string) (string, error) {
	text, err := readInputFile(name)
	if err != nil {
		return "", fmt.Errorf("CONFMAN_KEY_FILE: %w", err)
	}
	key, err := cleanKey(string(text))
	if err == nil && key == "" {
		err = errors.New("the file is empty")
	}
	if err != nil {
		return "", fmt.Errorf("CONFMAN_KEY_FILE: %s: %w", name, err)
	}
	return key, nil
}

// A githubJob is a job of GitHub Actions that may ask for tokens which say what it is.
type githubJob struct {
	address  string // where to ask
	password string // of the job
	audience string // for whom the tokens are

	mu      sync.Mutex // guards the rest
	current string
	renewAt time.Time
}

// jobHere returns the job that this process is in, or nil if there is none, or it has no permission id-token: write. Its tokens are for a server.
func jobHere(server string) *githubJob {
	address, password := os.Getenv("ACTIONS_ID_TOKEN_REQUEST_URL"), os.Getenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN")
	if address == "" || password == "" {
		return nil
	}
	return &githubJob{address: address, password: password, audience: server}
}

// token returns a token that is valid for a while. GitHub's last some minutes.
func (j *githubJob) token() (string, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if time.Now().Before(j.renewAt) {
		return j.current, nil
	}
	asked := time.Now()
	token, err := j.ask()
	if err != nil {
		return "", unreachedError(fmt.Sprintf("GitHub gives this job no token: %v", err))
	}
	j.current = token
	j.renewAt = asked.Add(lifetimeOf(token) / 2)
	return token, nil
}

func (j *githubJob) ask() (string, error) {
	u, err := url.Parse(j.address)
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
	req.Header.Set("Authorization", "Bearer "+j.password)
	client := http.Client{Timeout: silence}
	resp, err := client.Do(req)
	if err != nil {
		return "", causeOf(err)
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

// lifetimeOf is how long a token lasts from its beginning, as it says itself; 0 if it does not.
func lifetimeOf(token string) time.Duration {
	_, rest, _ := strings.Cut(token, ".")
	body, _, _ := strings.Cut(rest, ".")
	text, err := base64.RawURLEncoding.DecodeString(body)
	if err != nil {
		return 0
	}
	var said struct{ Iat, Exp float64 }
	if json.Unmarshal(text, &said, json.MatchCaseInsensitiveNames(true)) != nil || said.Iat == 0 {
		return 0
	}
	return time.Duration(said.Exp-said.Iat) * time.Second
}
