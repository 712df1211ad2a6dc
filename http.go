// This file holds the route table and the path that every request takes: routing, parsing,
// authorization (requireAuth, in auth.go), the handler, and the response. Start at routes.
//
// The API guarantees the following:
//
//   - A request does what its row in routes says, or fails with a problem document that names the
//     next step. Unknown input is rejected, so a typo never silently changes a request's meaning.
//   - A caller can read and write only what its API key allows, and a denial does not reveal what
//     exists.
//   - A write that returns 2xx is on the disks of a quorum, and visible on the node that responded.
//     A "not-applied" write will never be applied. The audit log settles an "unknown" one.
//   - A response reports its maximum age. Without ?stale that is at most MaxStaleness, and with
//     ?consistent the response is no older than the request.
//
// These guards keep a node available whatever its clients do:
//
//	input                                    status   guard
//	an ambiguous path                        400      checkPath
//	an oversized request                     413      call.readBody, server.propose
//	repeated bad API keys or failed logins   429      rateLimiter
//	too many long polls and streams          429      server.admit
//	too many concurrent backups              429      server.getBackup
//	a read on a partitioned node             503      call.checkStaleness
//	a write that its sender has abandoned    503      call.deadline
//	a write that does not fit on the disks   507      server.propose
//	slow clients, or too many                waits    newHTTPServer, serveNode

package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"net/url"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
)

// A route is one operation of the API. Where several have the same method and path, a query parameter chooses. A route must name a role and a scope, so
// one that is open to everyone says so.
type route struct {
	method, pattern string
	selector        string // the parameter that chooses it; empty if it needs none
	role            role
	scope           scope
	params          string // the other query parameters that it takes, separated by spaces; see also commonParams
	example         string // a correct body, if it takes JSON
	handler         handler
}

// A handler serves a request. If it returns an error, call.finish writes the response.
type handler = func(*request) error

// routes returns the route table.
func (s *server) routes() []route {
	const (
		entry   = "/api/v1/config/{ns}/{key...}"
		entries = "/api/v1/config/{ns}"
		patch   = `{"pool/max":20,"pool/min":null}`
	)
	// Method, path and parameter choose the row. Then come the role, what the key must cover, the other parameters, an example of a body, and the handler.
	return []route{
		{"GET", entry, "", reader, oneNamespace, "raw version wait", "", s.withLongPoll(entryTopic, s.getEntry)},
		{"PUT", entry, "", admin, oneNamespace, "raw type seal", `{"value":"hello"}`, s.putEntry},
		{"DELETE", entry, "", admin, oneNamespace, "", "", s.deleteEntry},

		{"GET", entries, "", reader, oneNamespace, "prefix limit cursor wait", "", s.withLongPoll(namespaceTopic, s.listEntries)},
		{"GET", entries, "raw", reader, oneNamespace, "own plain wait", "", s.withLongPoll(namespaceTopic, s.getEnvFile)},
		{"GET", entries, "map", reader, oneNamespace, "wait", "", s.withLongPoll(namespaceTopic, s.getMap)},
		{"GET", entries, "diff", reader, oneNamespace, "prefix limit cursor", "", s.diff},
		{"PUT", entries, "from", admin, oneNamespace, "key start", "", s.copyFrom},
		{"PUT", entries, "raw", admin, oneNamespace, "", "", s.putFile},
		{"PUT", entries, "undo", admin, oneNamespace, "", "", s.undo},
		// key says something with from only, but has always been taken without it, too.
		{"PATCH", entries, "from", admin, oneNamespace, "key", patch, s.copyFrom},
		{"PATCH", entries, "raw", admin, oneNamespace, "key seal", "", s.putFile},
		{"PATCH", entries, "rename", admin, oneNamespace, "to", "", s.renameKey},
		{"PATCH", entries, "", admin, oneNamespace, "key seal", patch, s.patchEntries},

		{"GET", "/api/v1/search", "", reader, ownNamespaces, "find limit cursor", "", s.searchEntries},
		{"GET", "/api/v1/namespaces", "", reader, ownNamespaces, "prefix limit cursor", "", s.listNamespaces},
		{"GET", "/api/v1/namespaces/{ns}", "", reader, oneNamespace, "wait", "", s.withLongPoll(namespaceTopic, s.getNamespace)},
		{"PUT", "/api/v1/namespaces/{ns}", "", admin, oneNamespace, "", `{"description":"the web shop","owner":"ana@ops"}`, s.putNamespace},
		{"DELETE", "/api/v1/namespaces/{ns}", "", admin, oneNamespace, "", "", s.deleteNamespace},
		{"GET", "/api/v1/namespaces/{ns}/keys", "", reader, oneNamespace, "prefix limit cursor wait", "", s.withLongPoll(namespaceTopic, s.listKeys)},
		{"GET", "/api/v1/namespaces/{ns}/programs", "", reader, oneNamespace, "limit cursor", "", s.listPrograms},
		{"GET", "/api/v1/audit/{ns}", "", reader, oneNamespace, "limit cursor each key actor correlationId since until", "", s.withEventStream(s.listEvents)},
		{"GET", "/api/v1/audit", "", reader, ownNamespaces, "limit cursor each key actor correlationId since until", "", s.withEventStream(s.listEvents)},
		{"GET", "/api/v1/reverts", "", reader, ownNamespaces, "limit cursor", "", s.listReverts},
		{"DELETE", "/api/v1/reverts/{revision}", "", admin, ownNamespaces, "", "", s.cancelRevert},
		{"GET", "/api/v1/whoami", "", reader, noNamespace, "", "", whoami},
		{"GET", "/api/v1/login", "", public, noNamespace, "", "", s.auth.listLoginProviders},
		{"POST", "/api/v1/login", "", public, noNamespace, "", `{"code":"login_...","verifier":"..."}`, s.auth.redeemCode},
		{"GET", "/login", "", public, noNamespace, "challenge issuer", "", s.auth.beginLogin},
		{"GET", callbackPath, "", public, noNamespace, "code state error error_description", "", s.auth.loginCallback},
		{"GET", "/api/v1/keys", "", admin, wholeStore, "limit cursor", "", s.auth.listAPIKeys},
		{"PUT", "/api/v1/keys/{name}", "", admin, wholeStore, "rotate force", `{"role":"reader","namespaces":["web"]}`, s.auth.putKey},
		{"DELETE", "/api/v1/keys/{name}", "", admin, wholeStore, "force", "", s.auth.deleteKey},
		{"GET", "/api/v1/verify", "", admin, wholeStore, "from to", "", s.verifyAuditLog},
		{"GET", "/api/v1/cluster", "", reader, noNamespace, "", "", s.getCluster},
		{"PUT", "/api/v1/cluster/nodes/{id}", "", admin, wholeStore, "force", `{"address":"10.0.1.13","apiPort":5000,"raftPort":5001}`, s.putNode},
		{"DELETE", "/api/v1/cluster/nodes/{id}", "", admin, wholeStore, "force", "", s.deleteNode},
		{"POST", "/api/v1/cluster/leader", "", admin, wholeStore, "", `{"node":"node2"}`, s.moveLeader},
		{"GET", "/api/v1/backup", "", reader, wholeStore, "", "", s.getBackup},
		{"GET", "/{$}", "", public, noNamespace, "", "", serveUI},
		{"GET", "/console/{file}", "", public, noNamespace, "", "", serveUI},
		{"GET", "/metrics", "", reader, noNamespace, "", "", s.serveMetrics},
		{"GET", "/health", "", public, noNamespace, "", "", serveHealth},
		{"GET", "/health/ready", "", public, noNamespace, "", "", s.serveReady},
		{"GET", "/openapi.json", "", public, noNamespace, "", "", serveOpenAPI},
		{"GET", "/swagger", "", public, noNamespace, "", "", serveSwagger},
		{"GET", "/swagger/{file}", "", public, noNamespace, "", "", serveSwaggerFile},

		// Consul's API ignores unknown parameters, so these rows list none.
		{"GET", consulKVPath, "", reader, namespaceOrPrefix, "", "", consulGet},
		{"PUT", consulKVPath, "", admin, oneNamespace, "", "", consulPut},
		{"DELETE", consulKVPath, "", admin, oneNamespace, "", "", consulDelete},
		{"GET", consulLeaderPath, "", public, noNamespace, "", "", consulLeader},
		{"GET", consulSelfPath, "", reader, noNamespace, "", "", consulSelf},
	}
}

// A server answers the API of one node.
type server struct {
	cfg   *config
	log   *slog.Logger
	store *store
	node  *raftNode
	mux   *http.ServeMux
	auth  *authenticator
	rules ruleCache // which values settings may have

	streams  watchLimiter  // and waits that are open
	backups  chan struct{} // a token for each that is being sent
	requests requestMetrics

	stage       atomic.Int32  // starting, serving, draining or leadershipTransferred
	writes      atomic.Int64  // writes that are being answered
	connections atomic.Int64  // of clients
	closing     chan struct{} // closed when waits and streams are to end
}

// The stages of a server.
const (
	starting = iota // the state is being opened, so store and node are not there
	serving
	draining              // readiness and new writes are answered with 503
	leadershipTransferred // new writes go to the new leader
)

// newServer returns a server that serves only health checks until begin is called.
func newServer(cfg *config, log *slog.Logger) *server {
	s := &server{
		cfg:     cfg,
		log:     log,
		mux:     http.NewServeMux(),
		auth:    newAuthenticator(cfg, log),
		closing: make(chan struct{}),
		backups: make(chan struct{}, maxConcurrentBackups),
	}
	s.registerRoutes()
	return s
}

// startServing has the server answer all requests from now on.
func (s *server) startServing(st *store, n *raftNode) {
	s.store = st
	s.node = n
	s.auth.attach(st, n)
	s.stage.Store(serving)
}

// registerRoutes adds every route to the mux, behind requireAuth. It also replaces the mux's own
// 404 and 405 responses, which are plain text.
func (s *server) registerRoutes() {
	register := func(pattern string, h handler) {
		s.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { s.handle(w, r, h) })
	}
	methods := map[string][]string{} // by path pattern
	for _, e := range groupEndpoints(s.routes()) {
		rt := e[0]
		register(rt.method+" "+rt.pattern, withRoute(rt, requireAuth(rt.role, rt.scope, e.serve)))
		methods[rt.pattern] = append(methods[rt.pattern], rt.method)
	}
	for pattern, allowed := range methods {
		register(pattern, methodNotAllowed(pattern, allowed))
	}
	register("/", notFound)
}

// An endpoint is the routes that share a method and a path. They also share a role and a scope,
// because the caller is authorized before the query selects one of them.
type endpoint []*route

// groupEndpoints groups routes by method and path.
func groupEndpoints(routes []route) (all []endpoint) {
	for _, rt := range routes {
		i := slices.IndexFunc(all, func(e endpoint) bool { return e[0].method == rt.method && e[0].pattern == rt.pattern })
		if i < 0 {
			i = len(all)
			all = append(all, nil)
		}
		all[i] = append(all[i], &rt)
	}
	return all
}

// withRoute parses the path, records the matched route and calls next.
func withRoute(rt *route, next handler) handler {
	return func(c *request) error {
		if err := c.parsePath(rt.pattern); err != nil {
			return err
		}
		c.route = rt
		return next(c)
	}
}

// serve handles an authorized request. The order of its steps decides which error wins when a
// request has several, and is part of the API (testdata/api/order.txt).
func (e endpoint) serve(c *request) error {
	if err := c.parseQuery(e); err != nil {
		return err
	}
	if c.isWrite() {
		// Shutdown and the leader wait for writes in progress, but must not wait for the body of a
		// slow, unauthenticated client.
		if c.isPublicWrite() {
			if err := c.readBody(); err != nil {
				return err
			}
		}
		c.s.writes.Add(1)
		defer c.s.writes.Add(-1)
		if done, err := c.s.routeWrite(c); done || err != nil {
			return err
		}
	}
	if err := c.readBody(); err != nil {
		return err
	}
	if err := c.selectRoute(e); err != nil {
		return err
	}
	if err := c.encryptBody(); err != nil {
		return err
	}
	return c.route.handler(c)
}

// methodNotAllowed returns the handler for all methods that a path does not support.
func methodNotAllowed(pattern string, methods []string) handler {
	if slices.Contains(methods, http.MethodGet) {
		methods = append(methods, http.MethodHead)
	}
	slices.Sort(methods)
	allow := strings.Join(methods, ", ")
	return func(c *request) error {
		if err := c.parsePath(pattern); err != nil { // a malformed path wins over the method
			return err
		}
		c.w.Header().Set("Allow", allow)
		return errMethodNotAllowed.errorf("%s is not for %s; allowed: %s", truncate(c.r.Method, 20), pattern, allow)
	}
}

func notFound(c *request) error {
	return errNotFound.quotef("there is no route %s; /swagger shows all", truncate(c.r.URL.Path, 200))
}

// ServeHTTP looks at the path before the mux does. The mux would clean it by a redirect that keeps the method, so that
// a PUT to a//b could land on a/b.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s.stage.Load() == starting {
		s.handle(w, r, s.serveStarting)
		return
	}
	prepare := checkPath
	if isConsul(r) {
		prepare = translateConsul
	}
	if err := prepare(r); err != nil {
		s.newRequest(w, r).finish(err)
		return
	}
	s.mux.ServeHTTP(w, r)
}

// handle answers a request by serve.
func (s *server) handle(w http.ResponseWriter, r *http.Request, serve handler) {
	c := s.newRequest(w, r)
	defer func() {
		p := recover()
		if p == http.ErrAbortHandler {
			panic(p)
		}
		if p != nil {
			c.finish(fmt.Errorf("panic: %v\n%s", p, debug.Stack()))
		}
	}()
	c.finish(serve(c))
}

// checkPath refuses what can be no path of the program. The mux deals with an empty last segment.
func checkPath(r *http.Request) error {
	escaped := r.URL.EscapedPath()
	isPath := strings.HasPrefix(escaped, "/") && strings.HasPrefix(r.URL.Path, "/")
	lacksHost := r.URL.Scheme != "" && r.URL.Host == ""
	switch {
	case strings.Contains(r.RequestURI, "#"):
		return errBadRequest.errorf("the request target holds a #; write %%23")
	case !isPath || lacksHost:
		return errBadRequest.errorf("the request target is not a path")
	case !utf8.ValidString(r.URL.Path):
		return errBadRequest.errorf("the path is not UTF-8")
	case strings.ContainsFunc(r.URL.Path, unicode.IsControl):
		return errBadRequest.errorf("the path holds a control character")
	case escaped == "/":
		return nil
	}
	for seg := range strings.SplitSeq(strings.TrimSuffix(escaped[1:], "/"), "/") {
		name, err := url.PathUnescape(seg)
		if err != nil || name == "" || name == "." || name == ".." {
			return errBadRequest.errorf("the path has an empty segment, or one that is . or ..")
		}
	}
	return nil
}

// A request is one request on its way through the server.
type request struct {
	s     *server
	w     *statusRecorder
	r     *http.Request
	id    string // correlation id
	start time.Time

	// The parsed request.
	route   *route    // nil if nothing matched
	ns, key string    // of the path
	ref     reference // of the path: the namespace, and the moment if one is given
	query   url.Values
	caller  caller
	rawBody []byte // the request's body

	// What the answer says about itself.
	rev     uint64 // its revision
	untimed bool   // not for the metrics of duration: the request was asked to wait
}

func (s *server) newRequest(w http.ResponseWriter, r *http.Request) *request {
	c := &request{s: s, w: &statusRecorder{ResponseWriter: w}, r: r, id: correlationID(r), start: time.Now()}
	h := w.Header()
	h["X-Correlation-Id"] = []string{c.id}
	h["Cache-Control"] = []string{"no-store"} // a cache does not know that X-API-Key decides who may see an answer
	// The server closes the connection after a chunked request, because a proxy may see its end elsewhere (RFC 9112,
	// section 6.1).
	stage := s.stage.Load()
	isLast := r.TransferEncoding != nil || stage != serving
	if isLast {
		h["Connection"] = []string{"close"}
	}
	if c.isAPI() {
		h["Confman-Node"] = []string{s.cfg.Cluster.NodeId}
		newest := uint64(0)
		if stage != starting {
			newest = s.store.applied().Revision
		}
		c.setRevision(newest)
	}
	return c
}

// isAPI reports whether the request is under /api, or passed on by another node, which needs the same headers.
func (c *request) isAPI() bool {
	return strings.HasPrefix(c.r.URL.Path, "/api/") || c.r.URL.Path == "/api" || c.r.Header[headerForwarded] != nil
}

// isWrite reports whether the request would change something.
func (c *request) isWrite() bool {
	return c.r.Method != http.MethodGet && c.r.Method != http.MethodHead
}

// isPublicWrite reports whether the request would change something, and needs no API key.
func (c *request) isPublicWrite() bool { return c.isWrite() && c.route.role == public }

// parsePath parses the namespace and the key in a path that matches pattern.
func (c *request) parsePath(pattern string) (err error) {
	if pattern == consulKVPath { // only writes validate the name; a read finds nothing
		c.ns, c.key, _ = strings.Cut(consulName(c), "/")
		return nil
	}
	if strings.Contains(pattern, "{ns}") {
		c.ref, err = parseReference(c.r.PathValue("ns"))
		if err != nil {
			return err
		}
	}
	c.ns = c.ref.ns
	c.key = c.r.PathValue("key")
	if strings.HasSuffix(pattern, "{key...}") {
		return checkKey(c.key)
	}
	return nil
}

// checkPastAllowed refuses a moment in the path where only the present counts.
func (c *request) checkPastAllowed() error {
	if c.ref.when == "" {
		return nil
	}
	if c.isWrite() {
		return errBadRequest.errorf("the past cannot be changed; PUT /api/v1/config/%s?from=%s@%s brings it back", c.ns, c.ns, c.ref.when)
	}
	showsPast := strings.HasPrefix(c.route.pattern, "/api/v1/config/") || strings.HasSuffix(c.route.pattern, "/keys")
	if !showsPast {
		return errBadRequest.errorf("this route shows the present only; leave @%s out", c.ref.when)
	}
	return nil
}

// traceparent is a header of W3C's Trace Context: version, trace, span and flags.
var traceparent = regexp.MustCompile(`^[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}(?:-.*)?$`)

// correlationID returns the id that a request brings, or that of its trace and span, or a new one.
func correlationID(r *http.Request) string {
	if given := r.Header["X-Correlation-Id"]; len(given) == 1 && isID(given[0], 128) {
		return given[0]
	}
	ids := traceparent.FindStringSubmatch(r.Header.Get("Traceparent"))
	if ids == nil {
		return rand.Text()
	}
	trace, span := ids[1], ids[2]
	if strings.Trim(trace, "0") == "" || strings.Trim(span, "0") == "" { // which is no id
		return rand.Text()
	}
	return trace + "-" + span
}

// boolParams are the parameters that are on or off. Without a value they are on.
var boolParams = []string{"raw", "own", "plain", "map", "stale", "consistent", "force", "dry-run", "seal"}

// parseQuery refuses parameters that the route does not take, so that a typing mistake never changes a meaning in
// silence.
func (c *request) parseQuery(operations endpoint) error {
	if isConsul(c.r) { // c.q stays empty, so that parameters such as ?revert have no effect
		return checkConsulQuery(c)
	}
	if err := c.checkPastAllowed(); err != nil || c.r.URL.RawQuery == "" {
		return err
	}
	q, err := url.ParseQuery(c.r.URL.RawQuery)
	if err != nil {
		return errBadRequest.errorf("query: %v", err)
	}
	c.query = q
	for name, values := range q {
		isKnown := slices.ContainsFunc(operations, func(rt *route) bool { return rt.acceptsParam(name) })
		mayRepeat := name == "key" && (q.Has("from") || q.Has("seal"))
		isFlag := slices.Contains(boolParams, name)
		switch {
		case !isKnown && c.route.pattern == callbackPath:
			q.Del(name) // issuers add what they like
		case !isKnown:
			known := strings.Join(acceptedParams(operations...), " ")
			return errBadRequest.quotef("unknown query parameter %q; %s takes: %s", truncate(name, 60), c.route.pattern, cmp.Or(known, "none"))
		case len(values) > 1 && !mayRepeat:
			return errBadRequest.errorf("the query parameter %s is given twice", name)
		case slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }):
			return errBadRequest.errorf("the query parameter %s is not UTF-8", name)
		case isFlag && values[0] != "":
			isOn, err := strconv.ParseBool(values[0])
			if err != nil {
				return errBadRequest.quotef("%s is true or false, not %q; without a value it is true", name, truncate(values[0], 40))
			}
			if !isOn {
				q.Del(name)
			}
		}
	}
	return c.checkQuery()
}

// checkQuery checks the parameters that several routes take.
func (c *request) checkQuery() error {
	if c.query.Has("stale") && c.query.Has("consistent") {
		return errBadRequest.errorf("stale and consistent exclude each other; leave one out")
	}
	if c.ref.when != "" && (c.query.Has("wait") || c.query.Has("version")) {
		return errBadRequest.errorf("wait and version are for the present; a past state never changes")
	}
	comment := c.query.Get("comment")
	if utf8.RuneCountInString(comment) > maxCommentLen || strings.ContainsFunc(comment, unicode.IsControl) {
		return errBadRequest.errorf("comment must have at most %d characters and no control characters", maxCommentLen)
	}
	if c.query.Has("revert") {
		seconds := parseAPIDuration(c.query.Get("revert"))
		if seconds < 1 || seconds > 30*86400 {
			return errBadRequest.quotef("revert must be a time such as 15m, from 1s to 30d, not %q", truncate(c.query.Get("revert"), 40))
		}
	}
	if c.query.Has("type") && !c.query.Has("raw") {
		return errBadRequest.errorf("type goes with raw; in a JSON body it is the member type")
	}
	return nil
}

// acceptsParam reports whether a route accepts a query parameter.
func (rt *route) acceptsParam(param string) bool {
	return hasWord(rt.selector, param) || hasWord(rt.params, param) || hasWord(rt.commonParams(), param)
}

// commonParams are those that all routes of a kind take: reads of replicated state, changes of keys, and other writes.
func (rt *route) commonParams() string {
	switch {
	case rt.method == http.MethodGet && rt.scope == noNamespace:
		return ""
	case rt.method == http.MethodGet:
		return "stale consistent"
	case strings.HasPrefix(rt.pattern, "/api/v1/config/"):
		return "dry-run revert comment"
	}
	return "comment"
}

// hasWord reports whether a list of words that are separated by spaces has one.
func hasWord(list, word string) bool {
	for w := range strings.FieldsSeq(list) {
		if w == word {
			return true
		}
	}
	return false
}

// acceptedParams returns the query parameters that some operations of a method and path take.
func acceptedParams(operations ...*route) (names []string) {
	own := ""
	for _, rt := range operations {
		own += " " + rt.selector + " " + rt.params
	}
	for _, name := range strings.Fields(own + " " + operations[0].commonParams()) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// renameUsage is also what is missing if only one of the names is there.
const renameUsage = "to rename a key give both names and nothing else: rename=db/host&to=db/primary/host"

// paramConflicts says what to do instead if a request has parameters of several operations: by chooses one, which does not take the others. The first row that
// fits counts, and an empty cell fits everything.
var paramConflicts = []struct{ method, by, others, detail string }{
	{"GET", "raw", "diff", "diff and raw exclude each other; for text send Accept: text/plain"},
	{"GET", "", "map diff", "map answers one JSON object; leave raw and diff out"},
	{"GET", "", "own plain", "own and plain are about lines NAME=VALUE; add raw"},
	{"GET", "diff", "", "diff does not wait; wait for a change of the namespace, and then ask for the difference"},
	{"GET", "raw", "", "with raw the whole namespace is answered; leave limit, cursor and prefix out"},
	{"GET", "map", "", "with map the whole namespace is answered; leave limit, cursor and prefix out"},
	{"PUT", "", "from raw undo", "give either from, such as from=NS@-10m, or raw and a body of lines NAME=VALUE, or undo, such as undo=32"},
	{"PUT", "", "start", "start requires from, such as from=NS@-10m&start="},
	{"PUT", "undo", "", "undo takes back a whole change; for some keys use from, such as from=NS@31&key=log"},
	{"PUT", "raw", "", "key goes with from; PATCH with raw changes only the keys that its body names"},
	{"PATCH", "", "rename to key", renameUsage},
}

// selectRoute finds the operation that the parameters ask for. It refuses those that this one does not take, although others do.
func (c *request) selectRoute(operations endpoint) error {
	if len(operations) == 1 {
		return nil
	}
	for _, rt := range operations {
		if rt.selector == "" {
			c.route = rt
		} else if c.query.Has(rt.selector) {
			c.route = rt
			break
		}
	}

	rt := c.route
	var others []string
	for name := range c.query {
		if !rt.acceptsParam(name) {
			others = append(others, name)
		}
	}
	if rt.selector != "" && !c.query.Has(rt.selector) {
		others = append(others, rt.selector) // a parameter must choose, and none does
	}
	if others == nil {
		return nil
	}

	isAbout := func(names string) bool {
		return names == "" || slices.ContainsFunc(others, func(name string) bool { return hasWord(names, name) })
	}
	for _, a := range paramConflicts {
		if a.method == rt.method && (a.by == "" || a.by == rt.selector) && isAbout(a.others) {
			return errBadRequest.errorf("%s", strings.ReplaceAll(a.detail, "NS", c.ns))
		}
	}
	return errBadRequest.errorf("%s and %s exclude each other; leave one out", rt.selector, others[0])
}

// uintParam reads a parameter that is a whole number.
func (c *request) uintParam(name string, missing uint64) (uint64, error) {
	if !c.query.Has(name) {
		return missing, nil
	}
	n, err := strconv.ParseUint(c.query.Get(name), 10, 64)
	if err != nil {
		return 0, errBadRequest.quotef("%s must be a whole number, not %q", name, truncate(c.query.Get(name), 40))
	}
	return n, nil
}

// How long a client may take.
const (
	headerTimeout   = 5 * time.Second  // to send the head of a request
	bodyTimeout     = 30 * time.Second // to send all of it
	responseTimeout = 30 * time.Second // to accept an answer or a part of a stream
)

// maxPublicBodyBytes is how many bytes a body may have for which nobody needs an API key.
const maxPublicBodyBytes = 16 << 10

// readBody reads the request body into payload, unless it has done so already.
func (c *request) readBody() error {
	isConsulRead := isConsul(c.r) && !c.isWrite() // its body is ignored
	if c.r.ContentLength == 0 || c.rawBody != nil || isConsulRead {
		return nil
	}
	most := int64(c.s.cfg.Limits.MaxBodyBytes)
	advice := "change fewer keys at a time, or raise Limits.MaxBodyBytes"
	if c.isPublicWrite() {
		most = min(most, maxPublicBodyBytes)
		advice = "a login needs less"
	}
	if c.r.ContentLength > most {
		c.w.Header()["Connection"] = []string{"close"} // rather than read what is refused
		return errTooLarge.errorf("the body has %d bytes; at most %d are allowed: %s", c.r.ContentLength, most, advice)
	}
	if c.r.Header["Content-Encoding"] != nil {
		return errUnsupportedMediaType.errorf("Content-Encoding is not supported; send the body as it is")
	}

	b, err := io.ReadAll(http.MaxBytesReader(c.w.ResponseWriter, c.r.Body, most))
	if _, isTooLarge := errors.AsType[*http.MaxBytesError](err); isTooLarge {
		return errTooLarge.errorf("the body has more than %d bytes: %s", most, advice)
	}
	if err != nil {
		return errBadRequest.errorf("the body did not arrive whole within %v: %v", bodyTimeout, err)
	}
	c.rawBody = b
	return c.reauthorize() // the body may have taken its time
}

// hasBody reports whether there is a body, where it may be missing. Some clients send null instead.
func (c *request) hasBody() bool {
	sent := bytes.TrimSpace(c.rawBody)
	return len(sent) > 0 && string(sent) != "null"
}

// decodeBody decodes the JSON of the body. The error names the place and shows a correct body.
func (c *request) decodeBody(to any) error {
	mistake := decodeStrict(c.rawBody, to)
	if mistake == "" {
		return nil
	}
	hint := ""
	switch c.route.pattern {
	case "/api/v1/config/{ns}/{key...}":
		hint = ", or the value itself with ?raw"
	case "/api/v1/config/{ns}":
		hint = ", or lines NAME=VALUE with ?raw"
	}
	return errBadRequest.quotef("the body is not valid: %s; send, for example, %s%s", mistake, c.route.example, hint)
}

// A statusRecorder remembers the status that went out.
type statusRecorder struct {
	http.ResponseWriter
	status int
}

func (w *statusRecorder) WriteHeader(status int) {
	w.status = cmp.Or(w.status, status)
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusRecorder) Write(b []byte) (int, error) {
	w.status = cmp.Or(w.status, http.StatusOK)
	return w.ResponseWriter.Write(b)
}

// Unwrap serves http.ResponseController.
func (w *statusRecorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// finish ends a request. It is the only place where an error becomes an answer.
func (c *request) finish(err error) {
	if err == errNotModified {
		err = c.sendNoContent(http.StatusNotModified)
	}
	readerIsGone := !c.isWrite() && c.r.Context().Err() != nil
	if readerIsGone && err != nil && asProblem(err).kind.status == http.StatusServiceUnavailable {
		// The client went away while it waited. That is no failure of this node.
		err = &problem{kind: errClientClosed, detail: "the client went away", cause: err}
	}
	c.observe(err)
	if err == nil {
		return
	}
	if c.w.status != 0 {
		panic(http.ErrAbortHandler) // half an answer is out: cut the connection, so that nobody takes it for a whole one
	}
	if isConsul(c.r) {
		c.sendConsulError(asProblem(err))
		return
	}
	if strings.HasPrefix(c.r.URL.Path, "/login") && c.prefers("text/html") {
		c.sendErrorPage(asProblem(err))
		return
	}
	c.sendProblem(asProblem(err))
}

// errNotModified ends a read whose client has what is there. It becomes a 304.
var errNotModified = errors.New("not modified")

// sendProblem answers a problem.
func (c *request) sendProblem(p *problem) {
	doc := problemDocument{
		Type:           "https://confman/errors/" + p.kind.slug,
		Title:          p.kind.title,
		Status:         p.kind.status,
		Detail:         p.detail,
		Instance:       c.r.URL.EscapedPath(),
		CorrelationID:  c.id,
		TrimmedThrough: p.trimmedThrough,
	}
	if p.kind == errPrecondition {
		doc.Current = &p.current
	}
	if c.isWrite() {
		doc.Outcome = cmp.Or(p.kind.outcome, "not-applied")
	}
	b, _ := json.Marshal(doc, replaceInvalidUTF8) // strings and numbers

	h := c.w.Header()
	h.Del("ETag")
	h.Del("Confman-At")
	if p.kind == errUnauthorized {
		h["Www-Authenticate"] = []string{`Bearer realm="confman"`}
	}
	if again := c.retryAfter(p.kind.status); again > 0 && h["Retry-After"] == nil {
		h["Retry-After"] = []string{strconv.Itoa(again)}
	}
	c.send(p.kind.status, "application/problem+json", append(b, '\n'))
}

// retryAfter is after how many seconds a request is worth trying again that failed with a status. 0 means that it is
// not.
func (c *request) retryAfter(status int) int {
	switch status {
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		return 1
	case http.StatusGatewayTimeout: // then the trail can decide
		return int(c.s.cfg.requestTimeout()/time.Second) + 1
	}
	return 0
}

// sendJSON answers with v, which is encoded unless it is JSON text already.
func (c *request) sendJSON(status int, v any) error {
	text, ok := v.([]byte)
	if !ok {
		var err error
		text, err = json.Marshal(v, replaceInvalidUTF8)
		if err != nil {
			return err
		}
	}
	return c.send(status, "application/json", append(text, '\n'))
}

func (c *request) sendText(s string) error {
	c.w.Header()["X-Content-Type-Options"] = []string{"nosniff"} // a value may look like a page
	return c.send(http.StatusOK, "text/plain; charset=utf-8", []byte(s))
}

// sendNoContent answers with a status that has no body.
func (c *request) sendNoContent(status int) error {
	c.w.WriteHeader(status)
	return nil
}

func (c *request) send(status int, media string, b []byte) error {
	h := c.w.Header()
	h["Content-Type"] = []string{media}
	h["Content-Length"] = []string{strconv.Itoa(len(b))}
	c.w.WriteHeader(status)
	return c.write(b)
}

// write sends the body of an answer.
func (c *request) write(b []byte) error {
	if _, err := c.w.Write(b); err != nil {
		return errClientClosed.errorf("%v", err)
	}
	return nil
}

// setETag says which revision made the thing that is answered.
func (c *request) setETag(rev uint64) {
	c.w.Header()["Etag"] = []string{`"` + strconv.FormatUint(rev, 10) + `"`}
	c.setRevision(rev)
}

// setRevision makes the answer's Confman-Revision at least rev.
func (c *request) setRevision(rev uint64) {
	if c.isAPI() && (rev > c.rev || c.rev == 0) {
		c.rev = rev
		c.w.Header()["Confman-Revision"] = []string{strconv.FormatUint(rev, 10)}
	}
}

// wantsText reports whether the client would rather have lines than JSON.
func (c *request) wantsText() bool {
	c.w.Header().Set("Vary", "Accept")
	return c.prefers("text/plain")
}

// prefers reports whether the client would rather have a media type than JSON. Where it likes both alike it gets JSON,
// unless it names only the other.
func (c *request) prefers(media string) bool {
	quality, isNamed := c.acceptQuality(media)
	ofJSON, namesJSON := c.acceptQuality("application/json")
	if !isNamed || quality == 0 {
		return false
	}
	return quality > ofJSON || quality == ofJSON && !namesJSON
}

// acceptQuality returns how much the client wants a media type, from 0 to 1, and whether it names the type (RFC 9110, section
// 12.5.1).
func (c *request) acceptQuality(media string) (quality float64, isNamed bool) {
	kind, _, _ := strings.Cut(media, "/")
	ranges := []string{"*/*", kind + "/*", media} // the most precise one counts
	best := -1
	for item := range strings.SplitSeq(strings.Join(c.r.Header["Accept"], ","), ",") {
		name, params, err := mime.ParseMediaType(item)
		precision := slices.Index(ranges, name)
		if err != nil || precision <= best {
			continue
		}
		best = precision
		quality = 1
		if q, err := strconv.ParseFloat(params["q"], 64); err == nil {
			quality = q
		}
	}
	return quality, best == len(ranges)-1
}
