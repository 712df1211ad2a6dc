// How commands ask the nodes: the next one if one does not answer, again while there is no leader, and the audit trail if an answer to a change is lost.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/go-json-experiment/json"
)

// A remote is the nodes as a command sees them.
type remote struct {
	urls      []string // of the nodes; the first one is asked first
	server    string   // the smallest address that was typed, by which its last settings are kept
	key       string
	keyFile   string     // has the key in its place, see currentKey
	job       *githubJob // asks for tokens in its place
	authority string     // the fingerprint in a link, until a node has shown the certificate
	http      *http.Client
	comment   string    // why something is changed, for the audit trail
	until     time.Time // when a request must have its answer; zero if there is time
	byLogin   bool      // only the last login says which server it is
	which     string    // which server this is: "that was started here"
	isUnsure  bool      // another server could be meant, too
	keyFrom   string    // where the key was found
	readsOld  bool      // no leader confirms what is new, so reads do without
	dir       string    // the data of the node that is asked, if it must run on this machine
}

const (
	// longWait is how long a node may hold an answer until something changes.
	longWait = 10 * time.Second
	// silence is how long a node may say nothing. After that it is taken for dead, and the next one is asked.
	silence = 15 * time.Second
	// bodySilence is the same within an answer. It is longer than keepAlive, after which a stream gives a sign of life.
	bodySilence = 25 * time.Second
	// settleTime is how long the trail may need to know of a change, if no node says so: RequestTimeout, 5 s, and a bit.
	settleTime = 6 * time.Second
)

// ask sends a request and returns the answer to it. An unknown outcome of a change is settled by the trail: a write that is not there after a while never
// will be, and is sent again.
func (r *remote) ask(method, path string, q url.Values, body []byte, headers ...string) (http.Header, []byte, error) {
	if method == http.MethodGet {
		return r.read(path, q, headers...)
	}
	if r.comment != "" {
		q.Set("comment", r.comment)
	}
	id := rand.Text()
	headers = append(headers, "X-Correlation-Id", id)
	for range 3 {
		resp, b, err := r.insist(method, path, q, body, headers...)
		if err == nil {
			if mayChange(method, q) {
				r.sayWhere()
			}
			return resp.Header, b, nil
		}
		failed, ok := errors.AsType[*nodeError](err)
		if !ok || !failed.unknown {
			return nil, nil, err
		}

		warnf("it is not known yet whether the change was made; looking into the audit trail in %v", failed.settled)
		time.Sleep(failed.settled)
		changed, revision, err := r.lookUp(path, id)
		if err != nil {
			return nil, nil, fmt.Errorf("it is not known whether the change was made: %w", err)
		}
		if changed > 0 {
			r.sayWhere()
			return http.Header{"Confman-Revision": {strconv.FormatUint(revision, 10)}}, fmt.Appendf(nil, `{"revision":%d,"changed":%d}`, revision, changed), nil
		}
		if failed.lost {
			return nil, nil, errors.New("no answer came, and the audit trail does not have the change; look again in a minute before you repeat it, because it may still arrive")
		}
	}
	return nil, nil, errors.New("nothing was changed in three tries; try again later")
}

// newestTime is how long a command waits for the newest state. A majority of the nodes must confirm that it is the newest.
const newestTime = time.Second

// read reads the newest state. If nobody can confirm in time that it is, it takes what a node has, and says once how old that may be.
func (r *remote) read(path string, q url.Values, headers ...string) (http.Header, []byte, error) {
	saysHowNew := q.Has("consistent") || q.Has("stale")
	if !saysHowNew && !r.readsOld {
		hurried, newest := *r, maps.Clone(q)
		newest.Set("consistent", "")
		hurried.until = time.Now().Add(newestTime)
		resp, b, err := hurried.exchange(http.MethodGet, path, newest, nil, headers...)
		r.urls = hurried.urls
		if err == nil {
			return resp.Header, b, nil
		}
		if !errors.Is(err, errUnreached) {
			return nil, nil, err
		}
	}

	resp, b, err := r.insist(http.MethodGet, path, q, nil, headers...)
	if err != nil {
		if isMissing(err) && !saysHowNew { // it may be there already
			r.sayOld(http.Header{})
		}
		return nil, nil, err
	}
	if !saysHowNew {
		r.sayOld(resp.Header)
	}
	return resp.Header, b, nil
}

// sayOld says once that what is read may be old. answer has the age, if it is known.
func (r *remote) sayOld(answer http.Header) {
	if r.readsOld {
		return
	}
	r.readsOld = true
	age := "old"
	ms, err := strconv.Atoi(answer.Get("Confman-Staleness-Ms"))
	if err == nil && ms >= 0 {
		age = fmt.Sprintf("%d s old", ms/1000+1)
	}
	warnf("the newest state was not to be had within %v, so this may be %s", newestTime, age)
}

// insist is exchange, again and again while the nodes elect a leader.
func (r *remote) insist(method, path string, q url.Values, body []byte, headers ...string) (resp *http.Response, b []byte, err error) {
	err = insist(func() error {
		resp, b, err = r.exchange(method, path, q, body, headers...)
		return err
	})
	return resp, b, err
}

// insist calls a function that asks the nodes until one can serve it, but not for longer than silence. Where no node is reached it fails at once.
func insist(ask func() error) error {
	began, said := time.Now(), false
	for {
		err := ask()
		_, answered := errors.AsType[*nodeError](err)
		cannotServeNow := answered && errors.Is(err, errUnreached)
		if !cannotServeNow || time.Since(began) >= silence {
			return err
		}
		if !said && time.Since(began) > silence/5 {
			said = true
			warnf("%v; trying for %v", err, silence)
		}
		time.Sleep(500 * time.Millisecond)
	}
}

// lookUp asks the audit trail what a write to path has changed, and in which revision. id is the write's correlation id.
func (r *remote) lookUp(path, id string) (changed int, revision uint64, err error) {
	trail := "/api/v1/audit" // of everything: API keys are in no namespace
	for _, of := range []string{"/api/v1/config/", "/api/v1/namespaces/"} {
		if rest, ok := strings.CutPrefix(path, of); ok {
			ns, _, _ := strings.Cut(rest, "/")
			trail += "/" + ns
		}
	}

	err = each(r, trail, url.Values{"consistent": {""}, "correlationId": {id}}, func(e event) error {
		changed++
		revision = e.Revision
		return nil
	})
	if hasStatus(err, http.StatusNotFound) { // the change would have made the namespace
		return 0, 0, nil
	}
	return changed, revision, err
}

// each calls f for each item of a list, page by page.
func each[T any](r *remote, path string, q url.Values, f func(item T) error, headers ...string) error {
	return eachWithExtras(r, path, q, f, func(extras) {}, headers...)
}

// eachWithExtras is like each, and also calls onPage with the additional fields of every page.
func eachWithExtras[T any](r *remote, path string, q url.Values, f func(item T) error, onPage func(extras), headers ...string) error {
	for {
		_, b, err := r.ask(http.MethodGet, path, q, nil, headers...)
		if err != nil {
			return err
		}
		var page struct {
			Items      []T `json:"items"`
			Pagination struct {
				NextCursor string `json:"nextCursor"`
			} `json:"pagination"`
			extras
		}
		if err := decodeAnswer(b, &page); err != nil {
			return err
		}
		onPage(page.extras)
		for _, item := range page.Items {
			if err := f(item); err != nil {
				return err
			}
		}
		next := page.Pagination.NextCursor
		if next == "" {
			return nil
		}
		if next == q.Get("cursor") {
			return errors.New("the list does not go on; does a cache stand between confman and the nodes?")
		}
		q.Set("cursor", next)
	}
}

// decodeAnswer decodes the JSON that a node answers. Members that a newer node adds are passed over.
func decodeAnswer(b []byte, to any) error {
	return json.Unmarshal(b, to, json.MatchCaseInsensitiveNames(true))
}

// configPath is the path of a reference, or of a key in it.
func configPath(ref string, key ...string) string {
	path := "/api/v1/config/" + url.PathEscape(ref)
	for _, k := range key {
		for seg := range strings.SplitSeq(k, "/") {
			path += "/" + url.PathEscape(seg)
		}
	}
	return path
}

// exchange sends a request once and reads the whole answer.
func (r *remote) exchange(method, path string, q url.Values, body []byte, headers ...string) (*http.Response, []byte, error) {
	resp, err := r.send(method, path, q, body, headers...)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, nil, &nodeError{status: http.StatusBadGateway, text: err.Error(), unknown: mayChange(method, q), settled: settleTime}
	}
	return resp, b, nil
}

// send sends a request to the nodes, one after the other, until one takes it.
func (r *remote) send(method, path string, q url.Values, body []byte, headers ...string) (*http.Response, error) {
	var refused error
	var unreached []string
	for i, base := range r.urls {
		until := r.until
		isLast := i == len(r.urls)-1
		if !until.IsZero() && !isLast { // each node has half of the time that is left
			until = time.Now().Add(time.Until(until) / 2)
		}
		resp, err := r.sendTo(base, until, method, path, q, body, headers...)
		if err == nil {
			r.urls = append(slices.Clone(r.urls[i:]), r.urls[:i]...) // this one answers
			return resp, nil
		}

		answer, answered := errors.AsType[*nodeError](err)
		hasNoRoom := answered && answer.status == http.StatusTooManyRequests
		if !errors.Is(err, errUnreached) && !hasNoRoom {
			return nil, err
		}
		if answered {
			refused = err
		} else {
			unreached = append(unreached, err.Error())
		}
	}
	if refused != nil {
		return nil, refused
	}
	return nil, unreachedError(strings.Join(unreached, "; "))
}

// sendTo sends a request to one node, which has until then to answer if that is not zero. An answer counts only if it is a node's.
func (r *remote) sendTo(base string, until time.Time, method, path string, q url.Values, body []byte, headers ...string) (*http.Response, error) {
	if r.authority != "" {
		if err := r.trustLinked(base); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	if !until.IsZero() {
		ctx, cancel = context.WithDeadline(context.Background(), until)
	}
	var connected atomic.Bool // to the last one that was asked, if a node names the leader
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	req, err := http.NewRequestWithContext(ctx, method, base+path+"?"+q.Encode(), bytes.NewReader(body))
	if err != nil {
		cancel()
		return nil, err
	}
	key, err := r.currentKey()
	if err != nil {
		cancel()
		return nil, err
	}
	req.Header.Set("X-API-Key", key)
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}

	resp, err := r.http.Do(req)
	if err != nil {
		cancel()
		r.http.CloseIdleConnections() // they may be as dead as this one
		return nil, r.unanswered(req, base, err.(*url.Error), connected.Load())
	}

	resp.Body = &answerBody{resp.Body, time.AfterFunc(bodySilence, cancel), cancel}
	if err := refusedBy(resp, base); err != nil {
		resp.Body.Close()
		return nil, err
	}
	tag := resp.Header.Get("ETag")
	if tag != "" {
		resp.Header.Set("ETag", changedTag.ReplaceAllString(tag, `"$1"`))
	}
	return resp, nil
}

// unanswered says what it means that no answer came to a request. If there was no connection, nobody has it.
func (r *remote) unanswered(req *http.Request, base string, err *url.Error, wasConnected bool) error {
	isBroken := wasConnected && !err.Timeout()
	if isBroken && strings.HasPrefix(base, "http:") && r.wantsHTTPS(base) { // so the server has not read the request
		return speaksHTTPS(base)
	}
	if wasConnected && mayChange(req.Method, req.URL.Query()) {
		return &nodeError{text: err.Error(), unknown: true, lost: err.Timeout(), settled: settleTime}
	}
	return unreachedError(fmt.Sprintf("no answer from %s: %v%s%s", base, causeOf(err), hintOn(err), proxyHint(req)))
}

func speaksHTTPS(base string) error {
	return unreachedError(fmt.Sprintf("%s speaks HTTPS; write %s", base, strings.Replace(base, "http:", "https:", 1)))
}

// followNode follows a redirect only if a node sends it, to the leader. Go would follow any other one too, with the API key, and would make a read of a write.
func followNode(next *http.Request, before []*http.Request) error {
	namesLeader := isNode(next.Response) && next.Response.StatusCode == http.StatusTemporaryRedirect
	if namesLeader && len(before) < 3 {
		return nil
	}
	return http.ErrUseLastResponse
}

// changedTag matches a node's ETag, also as a proxy changes it that compresses the answer: W/"35" or "35-gzip".
var changedTag = regexp.MustCompile(`^(?:W/)?"([0-9]+)(?:[^0-9"][^"]*)?"$`)

// An answerBody is the body of an answer. Reading it fails if nothing comes for bodySilence.
type answerBody struct {
	io.ReadCloser
	timer  *time.Timer // ends the request
	cancel func()
}

func (b *answerBody) Read(p []byte) (int, error) {
	b.timer.Reset(bodySilence)
	return b.ReadCloser.Read(p)
}

func (b *answerBody) Close() error {
	b.timer.Stop()
	b.cancel()
	return b.ReadCloser.Close()
}

// refusedBy returns the error in an answer, or nil if a node has done what it was asked for.
func refusedBy(resp *http.Response, base string) error {
	redirects := resp.StatusCode >= 300 && resp.StatusCode < 400 && resp.StatusCode != http.StatusNotModified
	if isNode(resp) && redirects {
		return &nodeError{status: http.StatusServiceUnavailable, text: "the nodes do not agree yet which of them leads; try again"}
	}
	if resp.StatusCode >= 500 || isNode(resp) && resp.StatusCode >= 400 {
		return refusal(resp, base)
	}
	if isNode(resp) {
		return nil
	}

	to, err := resp.Location()
	if redirects && err == nil {
		to.Path, _, _ = strings.Cut(to.Path, "/api/")
		to.RawPath, to.RawQuery, to.Fragment = "", "", ""
		return unreachedError(fmt.Sprintf("%s sends confman on to %s, where it does not go with the API key; if Confman is there, set CONFMAN_URL=%s%s",
			base, to.Redacted(), to.Redacted(), proxyHint(resp.Request)))
	}
	page, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
	if resp.StatusCode == http.StatusBadRequest && httpsWanted.Match(page) {
		return speaksHTTPS(base)
	}
	text := fmt.Sprintf("%s answers %s, but not as Confman does: the header Confman-Node is missing, so a sign-in page, a proxy or another program answers there%s",
		base, resp.Status, proxyHint(resp.Request))
	if mayChange(resp.Request.Method, resp.Request.URL.Query()) && resp.StatusCode < 300 {
		// It may have been a node all the same, whose headers got lost.
		return errors.New(text + "; it is not known whether the change was made")
	}
	return unreachedError(text)
}

// isNode reports whether an answer is a node's. Others may stand in between: a proxy, a load balancer, the sign-in page of a network.
func isNode(resp *http.Response) bool { return resp.Header.Get("Confman-Node") != "" }

// refusal is the error in an answer.
func refusal(resp *http.Response, base string) *nodeError {
	b, _ := io.ReadAll(resp.Body)
	var p problemDocument
	if json.Unmarshal(b, &p) != nil || p.Detail == "" {
		p.Detail = base + " answers " + resp.Status + proxyHint(resp.Request)
	}

	if p.TrimmedThrough == 0 {
		// An older server has the revision only in the detail. Any other text leaves the field zero.
		fmt.Sscanf(p.Detail, frozenTrimmed, &p.TrimmedThrough)
	}

	e := &nodeError{status: resp.StatusCode, text: p.Detail, settled: settleTime, trimmedThrough: p.TrimmedThrough}
	e.unknown = mayChange(resp.Request.Method, resp.Request.URL.Query()) && resp.StatusCode >= 500 && p.Outcome != "not-applied"
	seconds, err := strconv.Atoi(resp.Header.Get("Retry-After"))
	if err == nil {
		e.settled = min(max(time.Duration(seconds)*time.Second, time.Second), time.Minute)
	}
	return e
}

// mayChange reports whether a request changes something, if a node gets it.
func mayChange(method string, q url.Values) bool {
	return method != http.MethodGet && !q.Has("dry-run")
}

// A nodeError is the answer of a node that did not do what it was asked for. Its text is the node's.
type nodeError struct {
	status  int
	text    string
	unknown bool          // the change may have been made all the same
	lost    bool          // no answer came, so the request may still be on its way
	settled time.Duration // how long until the trail knows

	trimmedThrough uint64 // for a 410: the newest revision removed from the audit log
}

func (e *nodeError) Error() string { return e.text }

// Is makes a node that cannot serve now the same as one that is not reached.
func (e *nodeError) Is(err error) bool {
	cannotServe := e.status >= 500 && e.status != http.StatusInsufficientStorage
	return err == errUnreached && cannotServe && !e.unknown
}

// hasStatus reports whether an error is an answer with a status.
func hasStatus(err error, status int) bool {
	e, ok := errors.AsType[*nodeError](err)
	return ok && e.status == status
}

// errUnreached says that no node took a request, so nothing was changed.
var errUnreached = errors.New("no answer from a node")

// An unreachedError is errUnreached with its cause.
type unreachedError string

func (e unreachedError) Error() string { return string(e) }

func (e unreachedError) Is(err error) bool { return err == errUnreached }

// causeOf returns what went wrong with a request, without the request.
func causeOf(err error) error {
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "dial" {
		err = e.Err
	}
	return err
}

// hintOn says what to do about a server that is not running, speaks HTTP instead of HTTPS, or has a certificate that this machine does not know.
func hintOn(err error) string {
	if errors.Is(err, syscall.ECONNREFUSED) {
		return "; is the server running?"
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return "; write http:// instead of https://"
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "; the link that confman key add prints makes its certificate known, and so does confman login URL -ca FILE, or CONFMAN_CA"
	}
	return ""
}

// proxyHint names the proxy through which a request goes, and how to leave it out. It is empty if there is none.
func proxyHint(req *http.Request) string {
	proxy, err := http.ProxyFromEnvironment(req)
	if err != nil || proxy == nil {
		return ""
	}
	return fmt.Sprintf("; the request went to the proxy %s; NO_PROXY=%s leaves the proxy out", proxy.Redacted(), req.URL.Hostname())
}

// wantsHTTPS reports whether a server refuses requests without TLS. It may do so before it has read a whole request, and then only the connection breaks.
func (r *remote) wantsHTTPS(base string) bool {
	resp, err := r.http.Get(base + "/health")
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	page, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
	return resp.StatusCode == http.StatusBadRequest && httpsWanted.Match(page)
}

// httpsWanted matches what Go and nginx answer to a request without TLS.
var httpsWanted = regexp.MustCompile(`HTTP request .*HTTPS`)

// Keys that change by themselves: a file that somebody else renews, and the tokens that GitHub gives its jobs.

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
	var said struct {
		Iat float64 `json:"iat"`
		Exp float64 `json:"exp"`
	}
	if json.Unmarshal(text, &said) != nil || said.Iat == 0 {
		return 0
	}
	return time.Duration(said.Exp-said.Iat) * time.Second
}
