// The API: which requests there are, and how each finds its handler. Begin at routes. What comes in is read in http_request.go and
// http_auth.go, and what goes out is in http_answer.go.
//
// What the API promises to clients:
//
//   - A request does what its row in routes says, or is refused with a problem (problem.go) that says what to do. What it does not know, it
//     refuses: a typing mistake never changes a meaning in silence.
//   - Nobody reads or changes more than his API key allows, and a refusal does not tell what exists.
//   - A write that is answered 2xx is on the disks of a majority, and the node that answers shows it. One that is answered "not-applied" never
//     will be made. Of an "unknown" one the trail says what became of it.
//   - An answer says how old it can be. Without ?stale it is at most MaxStaleness old, and with ?consistent not older than the request.
//
// These guards keep a node serving, whatever clients do. Skip them at first:
//
//	what comes                               answer   guard
//	a path that others may read differently  400      checkPath
//	more than one request should have        413      readBody in http_request.go, server.propose in http_write.go
//	wrong API keys or logins without end     429      refusals in http_auth.go
//	too many waits and streams               429      server.admit in http_wait.go
//	too many backups at once                 429      getBackup in http_backup.go
//	a read while this node hears nothing     503      showAge in http_read.go
//	a write whose sender has given it up     503      call.deadline in http_forward.go
//	a write that the disks have no room for  507      server.propose in http_write.go
//	clients that are slow, or too many       waits    newHTTPServer and serveNode in main.go

package main

import (
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"
)

// A route is one operation of the API. Where several have the same method and path, a query parameter chooses. A route must name a role and a scope, so
// one that is open to everyone says so.
type route struct {
	method, pattern string
	by              string // the parameter that chooses it; empty if it needs none
	role            role
	scope           scope
	params          string // the other query parameters that it takes, separated by spaces; see also usualParams
	example         string // a correct body, if it takes JSON
	serve           func(*call) error
}

// usualParams are those that all routes of a kind take: reads of replicated state, changes of keys, and other writes.
func (rt *route) usualParams() string {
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

// routes is every route but those of Consul's API, see http_consul.go.
func (s *server) routes() []route {
	const (
		entry   = "/api/v1/config/{ns}/{key...}"
		entries = "/api/v1/config/{ns}"
		patch   = `{"pool/max":20,"pool/min":null}`
	)
	// Method, path and parameter choose the row. Then come the role, what the key must cover, the other parameters, an example of a body, and the handler.
	return []route{
		{"GET", entry, "", reader, oneNamespace, "raw version wait", "", s.waits(entrySubject, s.getEntry)},
		{"PUT", entry, "", admin, oneNamespace, "raw type seal", `{"value":"hello"}`, s.putEntry},
		{"DELETE", entry, "", admin, oneNamespace, "", "", s.deleteEntry},

		{"GET", entries, "", reader, oneNamespace, "prefix limit cursor wait", "", s.waits(namespaceSubject, s.listEntries)},
		{"GET", entries, "raw", reader, oneNamespace, "own plain wait", "", s.waits(namespaceSubject, s.getText)},
		{"GET", entries, "map", reader, oneNamespace, "wait", "", s.waits(namespaceSubject, s.getMap)},
		{"GET", entries, "diff", reader, oneNamespace, "prefix limit cursor", "", s.diff},
		{"PUT", entries, "from", admin, oneNamespace, "key start", "", s.takeFrom},
		{"PUT", entries, "raw", admin, oneNamespace, "", "", s.putFile},
		{"PUT", entries, "undo", admin, oneNamespace, "", "", s.undoChange},
		// key says something with from only, but has always been taken without it, too.
		{"PATCH", entries, "from", admin, oneNamespace, "key", patch, s.takeFrom},
		{"PATCH", entries, "raw", admin, oneNamespace, "key seal", "", s.putFile},
		{"PATCH", entries, "rename", admin, oneNamespace, "to", "", s.renameKey},
		{"PATCH", entries, "", admin, oneNamespace, "key seal", patch, s.patchEntries},

		{"GET", "/api/v1/search", "", reader, ownNamespaces, "find limit cursor", "", s.findEntries},
		{"GET", "/api/v1/namespaces", "", reader, ownNamespaces, "prefix limit cursor", "", s.listNamespaces},
		{"GET", "/api/v1/namespaces/{ns}", "", reader, oneNamespace, "wait", "", s.waits(namespaceSubject, s.getNamespace)},
		{"PUT", "/api/v1/namespaces/{ns}", "", admin, oneNamespace, "", `{"description":"the web shop","owner":"ana@ops"}`, s.putNamespace},
		{"DELETE", "/api/v1/namespaces/{ns}", "", admin, oneNamespace, "", "", s.deleteNamespace},
		{"GET", "/api/v1/namespaces/{ns}/keys", "", reader, oneNamespace, "prefix limit cursor wait", "", s.waits(namespaceSubject, s.listKeys)},
		{"GET", "/api/v1/namespaces/{ns}/programs", "", reader, oneNamespace, "limit cursor", "", s.listPrograms},
		{"GET", "/api/v1/audit/{ns}", "", reader, oneNamespace, "limit cursor each key actor correlationId since until", "", s.streamed(s.audit)},
		{"GET", "/api/v1/audit", "", reader, ownNamespaces, "limit cursor each key actor correlationId since until", "", s.streamed(s.audit)},
		{"GET", "/api/v1/reverts", "", reader, ownNamespaces, "limit cursor", "", s.listReverts},
		{"DELETE", "/api/v1/reverts/{revision}", "", admin, ownNamespaces, "", "", s.keepChange},
		{"GET", "/api/v1/whoami", "", reader, noNamespace, "", "", s.whoami},
		{"GET", "/api/v1/login", "", public, noNamespace, "", "", s.showLogins},
		{"POST", "/api/v1/login", "", public, noNamespace, "", `{"code":"login_...","verifier":"..."}`, s.redeemCode},
		{"GET", "/login", "", public, noNamespace, "challenge issuer", "", s.beginLogin},
		{"GET", callbackPath, "", public, noNamespace, "code state error error_description", "", s.endLogin},
		{"GET", "/api/v1/keys", "", admin, wholeStore, "limit cursor", "", s.listAPIKeys},
		{"PUT", "/api/v1/keys/{name}", "", admin, wholeStore, "rotate force", `{"role":"reader","namespaces":["web"]}`, s.putKey},
		{"DELETE", "/api/v1/keys/{name}", "", admin, wholeStore, "force", "", s.deleteKey},
		{"GET", "/api/v1/verify", "", admin, wholeStore, "from to", "", s.verify},
		{"GET", "/api/v1/cluster", "", reader, noNamespace, "", "", s.getCluster},
		{"PUT", "/api/v1/cluster/nodes/{id}", "", admin, wholeStore, "force", `{"address":"10.0.1.13","apiPort":5000,"raftPort":5001}`, s.putNode},
		{"DELETE", "/api/v1/cluster/nodes/{id}", "", admin, wholeStore, "force", "", s.deleteNode},
		{"POST", "/api/v1/cluster/leader", "", admin, wholeStore, "", `{"node":"node2"}`, s.moveLeader},
		{"GET", "/api/v1/backup", "", reader, wholeStore, "", "", s.getBackup},
		{"GET", "/{$}", "", public, noNamespace, "", "", s.console},
		{"GET", "/console/{file}", "", public, noNamespace, "", "", s.console},
		{"GET", "/metrics", "", reader, noNamespace, "", "", s.metrics},
		{"GET", "/health", "", public, noNamespace, "", "", s.health},
		{"GET", "/health/ready", "", public, noNamespace, "", "", s.ready},
		{"GET", "/openapi.json", "", public, noNamespace, "", "", s.openapi},
		{"GET", "/swagger", "", public, noNamespace, "", "", s.swagger},
		{"GET", "/swagger/{file}", "", public, noNamespace, "", "", s.swaggerFile},
	}
}

// A server answers the API of one node.
type server struct {
	cfg   *config
	log   *slog.Logger
	store *store
	node  *raftNode
	mux   *http.ServeMux

	auth       atomic.Pointer[auth] // replaced by setKeys
	issuers    atomic.Pointer[issuers]
	loading    sync.Mutex  // held by loadKeys; guards fileKeys
	fileKeys   []apiKey    // of the configuration file
	hasAllKeys atomic.Bool // those of the cluster, too: this node has caught up since it started
	keysChange sync.Mutex  // held while an API key is changed
	rules      rulebook    // which values settings may have
	refused    refusals

	streams  streams       // and waits that are open
	backups  chan struct{} // a token for each that is being sent
	counters sync.Map      // *counters by *route

	stage       atomic.Int32  // starting, serving, draining or handedOver
	writes      atomic.Int64  // writes that are being answered
	connections atomic.Int64  // of clients
	ending      chan struct{} // closed when waits and streams are to end
}

// The stages of a server.
const (
	starting = iota // the state is being opened, so store and node are not there
	serving
	draining   // readiness and new writes are answered with 503
	handedOver // new writes go to the new leader
)

// newServer makes a server that only says how the node is, until begin gives it the state.
func newServer(cfg *config, log *slog.Logger) *server {
	s := &server{cfg: cfg, log: log, mux: http.NewServeMux(), ending: make(chan struct{}), backups: make(chan struct{}, maxBackups)}
	s.fileKeys = cfg.apiKeys()
	s.auth.Store(newAuth(s.fileKeys, nil))
	s.issuers.Store(newIssuers(cfg, log))
	s.refused.most = cfg.Limits.AuthFailuresPerMinute

	byPath := map[string]map[string][]*route{} // and method
	for _, rt := range s.routes() {
		if byPath[rt.pattern] == nil {
			byPath[rt.pattern] = map[string][]*route{}
		}
		byPath[rt.pattern][rt.method] = append(byPath[rt.pattern][rt.method], &rt)
	}
	byPath["/"] = nil // the mux's own 404 is plain text
	for pattern, methods := range byPath {
		s.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			s.handle(w, r, func(c *call) error { return c.serve(methods) })
		})
	}
	return s
}

// begin has the server answer all requests from now on.
func (s *server) begin(st *store, n *raftNode) {
	s.store = st
	s.node = n
	s.loadKeys()
	s.stage.Store(serving)
}

// ServeHTTP looks at the path before the mux does. The mux would clean it by a redirect that keeps the method, so that
// a PUT to a//b could land on a/b.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s.stage.Load() == starting {
		s.handle(w, r, s.answerEarly)
		return
	}
	if strings.HasPrefix(r.URL.Path, consulPrefix) {
		s.handle(w, r, s.consul)
		return
	}
	if err := checkPath(r); err != nil {
		s.newCall(w, r).finish(err)
		return
	}
	s.mux.ServeHTTP(w, r)
}

// checkPath refuses what can be no path of the program. The mux deals with an empty last segment.
func checkPath(r *http.Request) error {
	escaped := r.URL.EscapedPath()
	isPath := strings.HasPrefix(escaped, "/") && strings.HasPrefix(r.URL.Path, "/")
	lacksHost := r.URL.Scheme != "" && r.URL.Host == ""
	switch {
	case strings.Contains(r.RequestURI, "#"):
		return errBadRequest.because("the request target holds a #; write %%23")
	case !isPath || lacksHost:
		return errBadRequest.because("the request target is not a path")
	case !utf8.ValidString(r.URL.Path):
		return errBadRequest.because("the path is not UTF-8")
	case strings.ContainsFunc(r.URL.Path, unicode.IsControl):
		return errBadRequest.because("the path holds a control character")
	case escaped == "/":
		return nil
	}
	for seg := range strings.SplitSeq(strings.TrimSuffix(escaped[1:], "/"), "/") {
		name, err := url.PathUnescape(seg)
		if err != nil || name == "" || name == "." || name == ".." {
			return errBadRequest.because("the path has an empty segment, or one that is . or ..")
		}
	}
	return nil
}

// handle answers a request by serve.
func (s *server) handle(w http.ResponseWriter, r *http.Request, serve func(*call) error) {
	c := s.newCall(w, r)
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

// A call is one request on its way through the server.
type call struct {
	s     *server
	w     *response
	r     *http.Request
	id    string // correlation id
	start time.Time

	// What the request asks for. serve fills this in.
	route   *route    // nil if nothing matched
	ns, key string    // of the path
	ref     reference // of the path: the namespace, and the moment if one is given
	q       url.Values
	who     caller
	payload []byte // the request's body

	// What the answer says about itself.
	rev     uint64 // its revision
	untimed bool   // not for the metrics of duration: the request was asked to wait
}

func (s *server) newCall(w http.ResponseWriter, r *http.Request) *call {
	c := &call{s: s, w: &response{ResponseWriter: w}, r: r, id: correlationID(r), start: time.Now()}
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
	if c.api() {
		h["Confman-Node"] = []string{s.cfg.Cluster.NodeId}
		newest := uint64(0)
		if stage != starting {
			newest = s.store.at().Revision
		}
		c.sawRevision(newest)
	}
	return c
}

// api reports whether the request is under /api, or passed on by another node, which needs the same headers.
func (c *call) api() bool {
	return strings.HasPrefix(c.r.URL.Path, "/api/") || c.r.URL.Path == "/api" || c.r.Header[headerForwarded] != nil
}

// writes reports whether the request would change something.
func (c *call) writes() bool { return c.r.Method != http.MethodGet && c.r.Method != http.MethodHead }

// isOpenWrite reports whether the request would change something, and needs no API key.
func (c *call) isOpenWrite() bool { return c.writes() && c.route.role == public }

// serve checks path, method, API key and query, passes a write on if another node leads, reads the body and calls the
// route's handler.
func (c *call) serve(methods map[string][]*route) error {
	if methods == nil {
		return errNotFound.quoting("there is no route %s; /swagger shows all", clip(c.r.URL.Path, 200))
	}
	if err := c.readPath(); err != nil {
		return err
	}
	operations, err := c.findOperations(methods)
	if err != nil {
		return err
	}
	c.route = operations[0] // rows with the same method and path have the same role and scope
	if err := c.identify(); err != nil {
		return err
	}
	if c.ref.when != "" {
		if err := c.checkMoment(); err != nil {
			return err
		}
	}
	if c.r.URL.RawQuery != "" {
		if err := c.readQuery(operations); err != nil {
			return err
		}
	}

	if c.isOpenWrite() { // a node that shuts down, and the leader, wait for writes, but for no stranger who takes his time
		if err := c.readBody(); err != nil {
			return err
		}
	}
	if c.writes() {
		c.s.writes.Add(1)
		defer c.s.writes.Add(-1)
		if done, err := c.s.toLeader(c); done || err != nil {
			return err
		}
	}
	if !c.isOpenWrite() {
		if err := c.readBody(); err != nil {
			return err
		}
	}
	if len(operations) > 1 {
		if err := c.chooseOperation(operations); err != nil {
			return err
		}
	}
	if c.q.Has("seal") {
		if err := c.s.seal(c); err != nil {
			return err
		}
	}
	return c.route.serve(c)
}

// readPath reads the names in the path.
func (c *call) readPath() (err error) {
	if strings.Contains(c.r.Pattern, "{ns}") {
		c.ref, err = parseReference(c.r.PathValue("ns"))
		if err != nil {
			return err
		}
	}
	c.ns = c.ref.ns
	c.key = c.r.PathValue("key")
	if strings.HasSuffix(c.r.Pattern, "{key...}") {
		return checkKey(c.key)
	}
	return nil
}

// findOperations returns the operations of the method, among which the query chooses. HEAD is served as GET.
func (c *call) findOperations(methods map[string][]*route) ([]*route, error) {
	method := c.r.Method
	if method == http.MethodHead {
		method = http.MethodGet
	}
	if methods[method] != nil {
		return methods[method], nil
	}
	names := slices.Collect(maps.Keys(methods))
	if methods[http.MethodGet] != nil {
		names = append(names, http.MethodHead)
	}
	slices.Sort(names)
	allowed := strings.Join(names, ", ")
	c.w.Header().Set("Allow", allowed)
	return nil, errMethodNotAllowed.because("%s is not for %s; allowed: %s", clip(c.r.Method, 20), c.r.Pattern, allowed)
}

// checkMoment refuses a moment in the path where only the present counts.
func (c *call) checkMoment() error {
	if c.writes() {
		return errBadRequest.because("the past cannot be changed; PUT /api/v1/config/%s?from=%s@%s brings it back", c.ns, c.ns, c.ref.when)
	}
	showsPast := strings.HasPrefix(c.r.Pattern, "/api/v1/config/") || strings.HasSuffix(c.r.Pattern, "/keys")
	if !showsPast {
		return errBadRequest.because("this route shows the present only; leave @%s out", c.ref.when)
	}
	return nil
}
