// The typed API client. Commands reach the server only through the client files: this one has a
// method for each operation, client_transport.go handles failover, retries and errors, and
// client_login.go chooses the server and the credentials.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

func configPath(ref reference) string { return "/api/v1/config/" + url.PathEscape(ref.String()) }

func entryPath(ref reference, key string) string {
	path := configPath(ref)
	for segment := range strings.SplitSeq(key, "/") {
		path += "/" + url.PathEscape(segment)
	}
	return path
}

func namespacePath(name string) string { return "/api/v1/namespaces/" + url.PathEscape(name) }

func apiKeyPath(name string) string { return "/api/v1/keys/" + url.PathEscape(name) }

func nodePath(id string) string { return "/api/v1/cluster/nodes/" + url.PathEscape(id) }

// auditPath is the path of a namespace's audit log, or of the whole log if ns is empty.
func auditPath(ns string) string {
	return strings.TrimSuffix("/api/v1/audit/"+url.PathEscape(ns), "/")
}

// A namespaceVersion identifies the state of a namespace that a response describes. The zero value
// represents a namespace that does not exist.
type namespaceVersion struct {
	etag     string
	revision string // the revision that the request's reference resolved to
}

func parseNamespaceVersion(h http.Header) namespaceVersion {
	return namespaceVersion{h.Get("ETag"), cmp.Or(h.Get("Confman-At"), h.Get("Confman-Revision"))}
}

func (v namespaceVersion) exists() bool { return v.etag != "" }

// isBeforeCreation reports whether a read of the past predates the namespace.
func (v namespaceVersion) isBeforeCreation() bool { return v.etag == `"0"` }

// pin replaces the time in ref with its revision, because a time such as -10m keeps moving.
func (v namespaceVersion) pin(ref reference) reference { return reference{ref.ns, v.revision} }

// A namespaceData is the content of a namespace at one revision, with its secrets still encrypted.
// The zero value represents a namespace that does not exist.
type namespaceData struct {
	version namespaceVersion
	entries map[string]entry // by key
	texts   []jsontext.Value // the entries as the server encoded them, sorted by key
}

// values returns the values by key.
func (d namespaceData) values() map[string]string { return textsOf(d.typedValues()) }

// typedValues returns the values and their types by key.
func (d namespaceData) typedValues() map[string]typedValue {
	values := make(map[string]typedValue, len(d.entries))
	for key, e := range d.entries {
		values[key] = typedValue{e.Value, e.Type}
	}
	return values
}

// readOptions tells readNamespace how to read.
type readOptions struct {
	level     consistency
	missingOK bool      // a namespace that does not exist is empty, instead of errNotFound
	noRetry   bool      // the caller retries on its own schedule; not with preferLinearizable
	poll      *longPoll // wait for a change, or return errUnchanged
}

// A longPoll makes a read wait until the namespace changes.
type longPoll struct {
	etag   string // the caller's current ETag; empty if the namespace was deleted
	wait   time.Duration
	report programReport
}

var errUnchanged = errors.New("not modified")

// readNamespace reads a whole namespace. All entries belong to the version that it returns: if the
// namespace changes between two pages, it starts again at that revision, which later writes cannot
// disturb.
func (c *apiClient) readNamespace(ctx context.Context, ref reference, opts readOptions) (d namespaceData, _ error) {
	for cursor := ""; ; opts.poll = nil {
		page, version, err := c.readEntryPage(ctx, ref, cursor, opts)
		if opts.missingOK && isNotFound(err) {
			return namespaceData{}, nil
		}
		if err != nil {
			return namespaceData{}, err
		}

		next := page.Pagination.NextCursor
		switch changed := version.etag != d.version.etag; {
		case cursor == "":
			d = namespaceData{version: version, entries: map[string]entry{}}
		case changed && !ref.isPast():
			cursor, ref.when = "", strings.Trim(version.etag, `"`)
			continue
		case changed || next == cursor:
			return namespaceData{}, unreachablef("the pages of %s do not match; check for a caching proxy", ref)
		}
		for _, text := range page.Items {
			var e entry
			if err := json.Unmarshal(text, &e); err != nil {
				return namespaceData{}, fmt.Errorf("parse the settings of %s: %w", ref, err)
			}
			d.entries[e.Key], d.texts = e, append(d.texts, text)
		}
		if cursor = next; cursor == "" {
			return d, nil
		}
	}
}

// readForUpdate reads the latest state of a namespace, which need not exist, for a write to depend on.
func (c *apiClient) readForUpdate(ctx context.Context, ns string) (namespaceData, error) {
	return c.readNamespace(ctx, reference{ns: ns}, readOptions{level: linearizable, missingOK: true})
}

// readEntryPage reads the page of a namespace that starts at cursor.
func (c *apiClient) readEntryPage(ctx context.Context, ref reference, cursor string, opts readOptions) (
	page listPage[jsontext.Value], version namespaceVersion, err error,
) {
	req := newGetRequest(configPath(ref), "limit", "10000")
	req.setParam("cursor", cursor)
	if poll := opts.poll; poll != nil {
		req.query.Set("wait", poll.wait.String())
		req.header.Set("Confman-Running", poll.report.header())
		if poll.etag != "" {
			req.header.Set("If-None-Match", poll.etag)
		}
	}
	var resp apiResponse
	if opts.noRetry {
		resp, err = c.do(ctx, req.withConsistency(opts.level))
	} else {
		resp, err = c.read(ctx, req, opts.level)
	}
	if err != nil {
		return page, version, err
	}
	if resp.status == http.StatusNotModified && opts.poll != nil {
		return page, version, errUnchanged
	}
	if page, err = decodeResponse[listPage[jsontext.Value]](resp, nil); err != nil && resp.status == http.StatusOK {
		return page, version, fmt.Errorf("parse the settings of %s: %w", ref, err)
	}
	version = parseNamespaceVersion(resp.header)
	needsETag := opts.noRetry || cursor != "" // to detect a change
	if resp.status != http.StatusOK || needsETag && !version.exists() {
		return page, version, unreachablef("%s returned status %d without an ETag; a proxy may be altering responses",
			c.urls[0], resp.status)
	}
	return page, version, nil
}

// getVersion resolves a reference without transferring its settings.
func (c *apiClient) getVersion(ctx context.Context, ref reference, level consistency) (namespaceVersion, error) {
	resp, err := c.read(ctx, newGetRequest(namespacePath(ref.String())+"/keys", "limit", "1"), level)
	return parseNamespaceVersion(resp.header), err
}

// getValue returns the value of a key, or its entry as JSON.
func (c *apiClient) getValue(ctx context.Context, ref reference, key string, asJSON bool) ([]byte, error) {
	req := newGetRequest(entryPath(ref, key))
	req.setFlag("raw", !asJSON)
	resp, err := c.read(ctx, req, preferLinearizable)
	return resp.body, err
}

// getEntry returns the entry of a key with a linearizable read.
func (c *apiClient) getEntry(ctx context.Context, ref reference, key string) (entry, error) {
	return decodeResponse[entry](c.read(ctx, newGetRequest(entryPath(ref, key)), linearizable))
}

func (c *apiClient) listKeyNames(ctx context.Context, ref reference, level consistency) ([]string, error) {
	req := newGetRequest(namespacePath(ref.String())+"/keys", "limit", "10000")
	return collect(listItems[string](ctx, c, req, level))
}

// hasKey reports whether a key exists, without transferring its value.
func (c *apiClient) hasKey(ctx context.Context, ref reference, key string) (bool, error) {
	req := newGetRequest(namespacePath(ref.String())+"/keys", "prefix", key, "limit", "1")
	p, err := decodeResponse[listPage[string]](c.read(ctx, req, preferLinearizable))
	return slices.Contains(p.Items, key), err
}

func (c *apiClient) listDifferences(ctx context.Context, from, to reference) ([]difference, error) {
	req := newGetRequest(configPath(to), "diff", from.String(), "limit", "10000")
	return collect(listItems[difference](ctx, c, req, preferLinearizable))
}

// searchEntries returns the entries of all readable namespaces that contain text.
func (c *apiClient) searchEntries(ctx context.Context, text string, level consistency) iter.Seq2[searchMatch, error] {
	return listItems[searchMatch](ctx, c, newGetRequest("/api/v1/search", "find", text, "limit", "1000"), level)
}

// listNamespaces returns the readable namespaces whose names start with prefix.
func (c *apiClient) listNamespaces(ctx context.Context, prefix string, level consistency) ([]namespace, error) {
	req := newGetRequest("/api/v1/namespaces", "limit", "10000")
	req.setParam("prefix", prefix)
	return collect(listItems[namespace](ctx, c, req, level))
}

// listRuleNamespaces returns the readable namespaces whose rules cover any of targets. An older
// server has to search the whole store, and yields every namespace that holds rules.
func (c *apiClient) listRuleNamespaces(ctx context.Context, targets []string) (names []string, err error) {
	for _, target := range targets {
		req := newGetRequest("/api/v1/namespaces", "rules-for", target, "limit", "10000")
		found, err := collect(listItems[namespace](ctx, c, req, preferLinearizable))
		if errors.Is(err, errBadRequest) {
			return c.searchRuleNamespaces(ctx)
		}
		if err != nil {
			return nil, err
		}
		for _, n := range found {
			names = append(names, n.Path)
		}
	}
	return names, nil
}

func (c *apiClient) searchRuleNamespaces(ctx context.Context) (names []string, err error) {
	for e, err := range c.searchEntries(ctx, rulesKey, preferLinearizable) {
		if err != nil {
			return nil, err
		}
		if e.Key == rulesKey {
			names = append(names, e.Namespace)
		}
	}
	return names, nil
}

// getNamespace returns the metadata of a namespace with a linearizable read.
func (c *apiClient) getNamespace(ctx context.Context, ns string) (namespace, namespaceVersion, error) {
	resp, err := c.read(ctx, newGetRequest(namespacePath(ns)), linearizable)
	n, err := decodeResponse[namespace](resp, err)
	return n, parseNamespaceVersion(resp.header), err
}

// deleteNamespace deletes an empty namespace and returns the new revision.
func (c *apiClient) deleteNamespace(ctx context.Context, ns string) (revision string, err error) {
	resp, err := c.mutate(ctx, newRequest(http.MethodDelete, namespacePath(ns)))
	return resp.header.Get("Confman-Revision"), err
}

// A writeRequest changes the settings of a namespace in one revision.
type writeRequest struct {
	ns      string
	replace bool // also delete the keys that the request omits

	// The new settings. At most one of these is set.
	file   []byte             // in any format that the server reads
	values map[string]string  // by key; existing keys keep their types
	patch  map[string]*string // by key; nil deletes the key, or excludes it from a copy
	undo   string             // the revision to roll back
	// typed is a parsed file. It is imported by the rules of planImport: AGE_RECIPIENTS stays, a
	// secret yields only to a ciphertext, and ancestors and descendants of its keys are deleted.
	typed map[string]typedValue

	valueType string // with file: the type of all NAME=VALUE lines

	from  reference // copy or restore from here
	keys  []string  // with from: only these keys
	start *string   // with from: one batch of a large restore, beginning at this key

	dryRun  bool
	revert  string            // revert automatically after this duration
	ifMatch *namespaceVersion // fail with errPrecondition if the namespace has changed
}

// deletions returns the patch that deletes keys.
func deletions(keys []string) map[string]*string {
	patch := map[string]*string{}
	for _, key := range keys {
		patch[key] = nil
	}
	return patch
}

func (w writeRequest) body() ([]byte, error) {
	switch {
	case w.values != nil:
		return importFile{ns: w.ns, isConsulExport: true}.marshalWith(w.values)
	case w.typed != nil:
		return marshalTyped(w.typed)
	case w.patch != nil:
		return json.Marshal(w.patch)
	}
	return w.file, nil
}

// A writeResult describes what a write changed, or what a dry run would change.
type writeResult struct {
	Revision uint64       `json:"revision"`
	Changed  uint64       `json:"changed"`
	Items    []difference `json:"items"` // only in a dry run
	responseExtras

	version   namespaceVersion
	revertsAt time.Time // zero unless a revert is scheduled
}

func (c *apiClient) writeSettings(ctx context.Context, w writeRequest) (writeResult, error) {
	result, err := c.sendWrite(ctx, w)
	if errors.Is(err, errBadRequest) && (w.typed != nil || w.valueType != "") {
		// A leader that rejects even a valid dry run does not know the parameter.
		probe := writeRequest{ns: w.ns, typed: map[string]typedValue{"probe": {Type: "string"}}, dryRun: true}
		if _, err := c.sendWrite(ctx, probe); errors.Is(err, errBadRequest) {
			return result, errors.New("the server is too old for imports and typed values, so nothing was changed; " +
				"upgrade every node")
		}
	}
	return result, err
}

func (c *apiClient) sendWrite(ctx context.Context, w writeRequest) (result writeResult, err error) {
	req := newRequest(http.MethodPatch, configPath(reference{ns: w.ns}))
	if w.replace {
		req.method = http.MethodPut
	}
	if req.body, err = w.body(); err != nil {
		return result, err
	}
	req.setFlag("raw", w.file != nil || w.values != nil || w.typed != nil)
	if w.typed != nil {
		req.query.Set("format", string(formatTyped))
	}
	req.setParam("type", w.valueType)
	req.setFlag("dry-run", w.dryRun)
	req.setParam("undo", w.undo)
	req.setParam("from", w.from.String())
	req.query["key"] = w.keys
	if w.start != nil {
		req.query.Set("start", *w.start)
	}
	if !w.dryRun {
		req.setParam("revert", w.revert)
	}
	switch {
	case w.ifMatch == nil:
	case w.ifMatch.exists():
		req.header.Set("If-Match", w.ifMatch.etag)
	default:
		req.header.Set("If-None-Match", "*")
	}

	resp, err := c.mutate(ctx, req)
	result, err = decodeResponse[writeResult](resp, err)
	result.version = parseNamespaceVersion(resp.header)
	result.revertsAt, _ = time.Parse(time.RFC3339, resp.header.Get("Confman-Reverts-At"))
	return result, err
}

func (c *apiClient) listPendingReverts(ctx context.Context) ([]pendingRevert, error) {
	return collect(listItems[pendingRevert](ctx, c, newGetRequest("/api/v1/reverts"), preferLinearizable))
}

func (c *apiClient) cancelRevert(ctx context.Context, revision string) error {
	_, err := c.mutate(ctx, newRequest(http.MethodDelete, "/api/v1/reverts/"+url.PathEscape(revision)))
	return err
}

// redactHistory redacts one batch of a key's past values.
func (c *apiClient) redactHistory(ctx context.Context, ns, key string, dryRun bool) (redactResponse, error) {
	req := newRequest(http.MethodPost, "/api/v1/redact/"+url.PathEscape(ns), "key", key)
	req.setFlag("dry-run", dryRun)
	return decodeResponse[redactResponse](c.mutate(ctx, req))
}

// listPrograms returns the programs that run with a namespace, once the node has applied
// minRevision. unread lists the nodes that could not be queried.
func (c *apiClient) listPrograms(ctx context.Context, ns string, minRevision uint64) (all []runningProgram, unread []string, err error) {
	req := newGetRequest(namespacePath(ns)+"/programs", "limit", "10000")
	req.header.Set("Confman-Min-Revision", strconv.FormatUint(minRevision, 10))
	for p, err := range listPages[runningProgram](ctx, c, req, allowStale) {
		if err != nil {
			return nil, nil, err
		}
		all = append(all, p.Items...)
		unread = append(unread, p.UnreadNodes...)
	}
	slices.Sort(unread)
	return all, slices.Compact(unread), nil
}

// An auditQuery selects events of the audit log. Empty fields match everything.
type auditQuery struct {
	ns, key      string
	since, until string // see parseWhen
	author       string // only for listEvents; an older server ignores it
	pageSize     string // empty for the server's default
}

func (q auditQuery) request() apiRequest {
	req := newGetRequest(auditPath(q.ns))
	req.setParam("key", q.key)
	req.setParam("since", q.since)
	req.setParam("until", q.until)
	req.setParam("limit", q.pageSize)
	return req
}

// listEvents iterates over the audit log, newest first. T is event, or jsontext.Value for the exact
// text.
func listEvents[T any](ctx context.Context, c *apiClient, filter auditQuery) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		req := filter.request()
		req.setParam("by", filter.author)
		for item, err := range listItems[T](ctx, c, req, preferLinearizable) {
			if errors.Is(err, errBadRequest) && req.query.Has("by") {
				req.query.Del("by") // req still has the cursor, if the client has just failed over
				listItems[T](ctx, c, req, preferLinearizable)(yield)
				return
			}
			if !yield(item, err) {
				return
			}
		}
	}
}

// An auditStream is an open stream of server-sent events.
type auditStream struct {
	io.ReadCloser
	revision  string // the node's current revision
	startHash string // of the event after which the stream starts; empty if unknown
}

// openEventStream opens a stream that resumes after lastID.
func (c *apiClient) openEventStream(ctx context.Context, filter auditQuery, lastID string) (auditStream, error) {
	req := filter.request()
	req.header.Set("Accept", "text/event-stream")
	req.header.Set("Last-Event-ID", lastID)
	resp, err := c.send(ctx, req)
	if err != nil {
		return auditStream{}, err
	}
	return auditStream{resp.Body, resp.Header.Get("Confman-Revision"), resp.Header.Get("Confman-Start-Hash")}, nil
}

// openBackup starts downloading a backup. A stale backup does not need a quorum.
func (c *apiClient) openBackup(ctx context.Context, stale bool) (io.ReadCloser, error) {
	req := newGetRequest("/api/v1/backup")
	req.setFlag("stale", stale)
	resp, err := c.send(ctx, req)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

func (c *apiClient) listAPIKeys(ctx context.Context) ([]keyInfo, error) {
	return collect(listItems[keyInfo](ctx, c, newGetRequest("/api/v1/keys"), preferLinearizable))
}

// getAPIKeyFields returns the editable fields of an API key, or nil if the cluster stores no such
// key. They are untyped so that an update preserves the fields that a newer server has added.
func (c *apiClient) getAPIKeyFields(ctx context.Context, name string) (map[string]any, error) {
	for fields, err := range listItems[map[string]any](ctx, c, newGetRequest("/api/v1/keys"), linearizable) {
		if err != nil {
			return nil, err
		}
		if fields["name"] == name && fields["source"] != "file" {
			delete(fields, "name")
			delete(fields, "source")
			delete(fields, "lastUsed")
			return fields, nil
		}
	}
	return nil, nil
}

// putAPIKey creates or updates an API key. With mustBeNew it fails if the name is taken.
func (c *apiClient) putAPIKey(ctx context.Context, name string, fields map[string]any, mustBeNew bool) (key issuedKey, err error) {
	req := newRequest(http.MethodPut, apiKeyPath(name))
	if req.body, err = json.Marshal(fields); err != nil {
		return key, err
	}
	if mustBeNew {
		req.header.Set("If-None-Match", "*")
	}
	return decodeResponse[issuedKey](c.mutate(ctx, req))
}

// rotateAPIKey replaces an API key. The old key stays valid for the grace period, such as "1h".
func (c *apiClient) rotateAPIKey(ctx context.Context, name, grace string) (issuedKey, error) {
	return decodeResponse[issuedKey](c.mutate(ctx, newRequest(http.MethodPut, apiKeyPath(name), "rotate", grace)))
}

func (c *apiClient) deleteAPIKey(ctx context.Context, name string) error {
	_, err := c.mutate(ctx, newRequest(http.MethodDelete, apiKeyPath(name)))
	return err
}

func (c *apiClient) whoami(ctx context.Context) (identity, error) {
	return decodeResponse[identity](c.do(ctx, newGetRequest("/api/v1/whoami")))
}

// getCluster returns the members and their status as one node sees them, even without a quorum.
func (c *apiClient) getCluster(ctx context.Context) (clusterStatus, error) {
	return decodeResponse[clusterStatus](c.do(ctx, newGetRequest("/api/v1/cluster")))
}

// putNode adds a node, or changes its address or whether it votes. force skips the quorum check.
func (c *apiClient) putNode(ctx context.Context, n nodeConfig, voter, force bool) (row nodeRow, err error) {
	req := newRequest(http.MethodPut, nodePath(n.Id))
	req.setFlag("force", force)
	fields := map[string]any{"address": n.Address, "apiPort": n.ApiPort, "raftPort": n.RaftPort, "voter": voter}
	if req.body, err = json.Marshal(fields); err != nil {
		return row, err
	}
	return decodeResponse[nodeRow](c.changeCluster(ctx, req))
}

// deleteNode removes a node from the cluster. force skips the quorum check.
func (c *apiClient) deleteNode(ctx context.Context, id string, force bool) error {
	req := newRequest(http.MethodDelete, nodePath(id))
	req.setFlag("force", force)
	_, err := c.changeCluster(ctx, req)
	return err
}

// moveLeader transfers leadership to a node.
func (c *apiClient) moveLeader(ctx context.Context, id string) (err error) {
	req := newRequest(http.MethodPost, "/api/v1/cluster/leader")
	req.header.Set("Content-Type", "application/json")
	if req.body, err = json.Marshal(map[string]string{"node": id}); err != nil {
		return err
	}
	_, err = c.changeCluster(ctx, req)
	return err
}

func (c *apiClient) getLoginProviders(ctx context.Context) (loginProviders, error) {
	return decodeResponse[loginProviders](c.do(ctx, newGetRequest("/api/v1/login")))
}

// browserURLs returns the address at which a user signs in with each identity provider.
func (p loginProviders) browserURLs(challenge string) (urls []string) {
	for _, issuer := range p.Issuers {
		query := url.Values{"challenge": {challenge}}
		if len(p.Issuers) > 1 {
			query.Set("issuer", issuer)
		}
		urls = append(urls, p.URL+"/login?"+query.Encode())
	}
	return urls
}

// redeemLoginCode exchanges the code from a browser login for an API key.
func (c *apiClient) redeemLoginCode(ctx context.Context, code, verifier string) (key issuedKey, err error) {
	req := newRequest(http.MethodPost, "/api/v1/login")
	req.header.Set("Content-Type", "application/json")
	if req.body, err = json.Marshal(map[string]string{"code": code, "verifier": verifier}); err != nil {
		return key, err
	}
	return decodeResponse[issuedKey](c.doWithRetry(ctx, req))
}

// signOut ends the client's SSO session. It succeeds if the session has already ended.
func (c *apiClient) signOut(ctx context.Context) error {
	_, err := c.doWithRetry(ctx, newRequest(http.MethodDelete, "/api/v1/login"))
	if errors.Is(err, errUnauthorized) {
		return nil
	}
	if errors.Is(err, errMethodNotAllowed) {
		return errors.New("the server does not support signing out")
	}
	return err
}

// A listPage is one page of a list.
type listPage[T any] struct {
	Items      []T `json:"items"`
	Pagination struct {
		NextCursor string `json:"nextCursor"`
	} `json:"pagination"`
	responseExtras
}

// listPages iterates over the pages of a list. An error ends the sequence.
func listPages[T any](ctx context.Context, c *apiClient, req apiRequest, level consistency) iter.Seq2[listPage[T], error] {
	return func(yield func(listPage[T], error) bool) {
		for {
			p, err := decodeResponse[listPage[T]](c.read(ctx, req, level))
			next := p.Pagination.NextCursor
			if !yield(p, err) || err != nil || next == "" {
				return
			}
			if next == req.query.Get("cursor") {
				yield(listPage[T]{}, errors.New("the server returned the same page twice; check for a caching proxy"))
				return
			}
			req.query.Set("cursor", next)
		}
	}
}

// listItems iterates over a list, fetching pages as needed. An error ends the sequence.
func listItems[T any](ctx context.Context, c *apiClient, req apiRequest, level consistency) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for p, err := range listPages[T](ctx, c, req, level) {
			if err != nil {
				var zero T
				yield(zero, err)
				return
			}
			for _, item := range p.Items {
				if !yield(item, nil) {
					return
				}
			}
		}
	}
}

// collect returns the items of a sequence, or its first error.
func collect[T any](seq iter.Seq2[T, error]) (all []T, err error) {
	for item, err := range seq {
		if err != nil {
			return nil, err
		}
		all = append(all, item)
	}
	return all, nil
}

// decodeResponse decodes the JSON body of a successful request. It ignores unknown fields, which a
// newer node may add.
func decodeResponse[T any](resp apiResponse, err error) (T, error) {
	var v T
	if err == nil {
		err = json.Unmarshal(resp.body, &v, json.MatchCaseInsensitiveNames(true))
	}
	return v, err
}
