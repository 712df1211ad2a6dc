// This file serves Consul's KV API, in which a key is /v1/kv/NAMESPACE/KEY. It only translates and has
// no state of its own. Its routes are rows in server.routes. docs/consul.md lists what is supported.

package main

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
)

// The paths of Consul's API that Confman implements.
const (
	consulPrefix     = "/v1/"
	consulKVPath     = "/v1/kv/{key...}"
	consulLeaderPath = "/v1/status/leader"
	consulSelfPath   = "/v1/agent/self"
)

// isConsul reports whether r is a request to Consul's API.
func isConsul(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, consulPrefix) }

// translateConsul prepares a Consul request for the mux and for requireAuth. It copies the token to
// X-API-Key, and escapes the key so that the mux does not redirect one that contains "//" or "..".
func translateConsul(r *http.Request) error {
	params, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return errBadRequest.errorf("query: %v", err)
	}
	if token := cmp.Or(r.Header.Get("X-Consul-Token"), params.Get("token")); token != "" {
		r.Header["X-Api-Key"] = []string{token}
	}
	if r.Method == http.MethodGet && (r.URL.Path == consulLeaderPath || r.URL.Path == consulSelfPath) {
		return nil
	}

	const kv = "/v1/kv/"
	if !strings.HasPrefix(r.URL.EscapedPath()+"/", kv) {
		return errNotFound.quotef("Confman speaks Consul's KV API only: there is no %s", truncate(r.URL.Path, 200))
	}
	name := r.URL.Path[min(len(kv), len(r.URL.Path)):] // the last slash of kv is optional
	r.URL.Path = kv + name
	r.URL.RawPath = kv + strings.ReplaceAll(url.PathEscape(name), ".", "%2E")
	return nil
}

// sendConsulError answers an error as text. Some clients take JSON for a write that went well, and 401 for a server without
// keys.
func (c *request) sendConsulError(p *problem) {
	status := p.kind.status
	if status == http.StatusUnauthorized {
		status = http.StatusForbidden
	}
	c.w.Header().Del("WWW-Authenticate")
	c.w.Header()["Content-Type"] = []string{"text/plain; charset=utf-8"}
	c.w.WriteHeader(status)
	fmt.Fprintf(c.w, "%s\n", strings.ToValidUTF8(p.detail, "\uFFFD"))
}

// consulName returns the path after /v1/kv/: NAMESPACE/KEY, or a prefix of such names.
func consulName(c *request) string {
	return strings.TrimPrefix(c.r.PathValue("key"), "/") // Micronaut sends a leading %2F
}

// listsNamespaces reports whether a Consul read lists a prefix that can match several namespaces.
func listsNamespaces(c *request) bool {
	return !strings.Contains(consulName(c), "/") && isConsulList(c.r.URL.Query())
}

func isConsulList(params url.Values) bool { return params.Has("recurse") || params.Has("keys") }

// What Consul calls its first datacenter, and where its keys are unless a client names another place.
const (
	consulDatacenter = "dc1"
	consulDefault    = "default"
)

// checkConsulQuery rejects the parameters of a KV request that Confman cannot honor. In any other
// datacenter, namespace or partition, Consul would have different keys with the same names.
func checkConsulQuery(c *request) error {
	if c.route.pattern != consulKVPath {
		return nil
	}
	header, params := c.r.Header, c.r.URL.Query()
	for _, place := range []struct{ param, given, usual string }{
		{"dc", params.Get("dc"), consulDatacenter},
		{"datacenter", params.Get("datacenter"), consulDatacenter},
		{"ns", params.Get("ns"), consulDefault},
		{"ns", header.Get("X-Consul-Namespace"), consulDefault},
		{"partition", params.Get("partition"), consulDefault},
		{"partition", header.Get("X-Consul-Partition"), consulDefault},
	} {
		if place.given != "" && place.given != place.usual {
			return errBadRequest.errorf("%s can only be %s here; leave it out", place.param, place.usual)
		}
	}
	if !c.isWrite() {
		return nil
	}
	for _, p := range []string{"acquire", "release"} {
		if params.Has(p) {
			return errBadRequest.errorf("there are no sessions and locks, so %s cannot be done; use cas", p)
		}
	}
	// An empty cas is an error too, because a script may have lost the number.
	if _, err := strconv.ParseUint(params.Get("cas"), 10, 64); err != nil && params.Has("cas") {
		return errBadRequest.errorf("cas is not a whole number")
	}
	return nil
}

// consulLeader answers the address of the leader's API, which clients ask for to see whether the cluster works.
func consulLeader(c *request) error {
	_, api := c.s.node.leader()
	_, address, _ := strings.Cut(api, "://")
	return c.sendJSON(http.StatusOK, address)
}

// consulSelf answers the members of Consul's answer that its clients need before they use the KV store.
func consulSelf(c *request) error {
	type config struct {
		Datacenter string `json:"Datacenter"`
		NodeName   string `json:"NodeName"`
		Server     bool   `json:"Server"`
	}
	type agent struct {
		Config config `json:"Config"`
	}
	return c.sendJSON(http.StatusOK, agent{config{consulDatacenter, c.s.node.id, true}})
}

// consulGet returns a key or a list. With ?index it is a long poll (a blocking query).
func consulGet(c *request) error {
	q, err := parseConsulQuery(consulName(c), c.r.URL.Query())
	if err != nil {
		return err
	}
	if q.index > 0 && q.index != emptyStoreIndex {
		err := c.s.awaitClientRevision(c, q.index, q.wait)
		if err == errFutureRevision {
			q.index = 0 // the client's answer is of another cluster
		} else if err != nil {
			return err
		}
	}
	if q.index == 0 {
		_, err := q.respond(c, true)
		return err
	}
	return c.s.longPoll(c, q.subject(c), q.wait, func(last bool) (done bool, err error) {
		return q.respond(c, last)
	})
}

// A consulQuery is what a GET asks for.
type consulQuery struct {
	name      string    // NAMESPACE/KEY. Of a list, all names begin with it.
	isList    bool      // with ?recurse or ?keys
	keysOnly  bool      // ?keys
	separator string    // ?keys shows no more of a name than up to the first one after q.name
	raw       bool      // ?raw: the value alone
	level     readLevel // staleRead or consistentRead

	index uint64        // X-Consul-Index of an answer that the client has; 0 to be answered at once
	wait  time.Duration // how long the answer may be held until there is another one
}

// emptyStoreIndex is the index of a store without any change. No revision reaches it, so who has seen it hears of the first
// change.
const emptyStoreIndex = 1<<53 - 1

func parseConsulQuery(name string, params url.Values) (*consulQuery, error) {
	q := &consulQuery{
		name:      name,
		isList:    isConsulList(params),
		keysOnly:  params.Has("keys"),
		separator: cmp.Or(params.Get("separator"), params.Get("seperator")), // Consul takes both spellings
		raw:       params.Has("raw"),
		level:     consistentRead,
		wait:      maxLongPoll,
	}
	if params.Has("stale") {
		q.level = staleRead
		if params.Has("consistent") {
			return nil, errBadRequest.errorf("stale and consistent exclude each other; leave one out")
		}
	}

	if v := params.Get("index"); v != "" {
		index, err := strconv.ParseInt(v, 10, 64)
		if err != nil {
			return nil, errBadRequest.errorf("index is not a whole number")
		}
		q.index = uint64(max(index, 0)) // Spring sends -1 first
	}
	if v := params.Get("wait"); v != "" {
		wait, err := time.ParseDuration(v)
		if err != nil {
			return nil, errBadRequest.errorf("wait is not a time such as 55s or 5m")
		}
		if 0 < wait && wait < maxLongPoll {
			q.wait = wait
		}
	}
	return q, nil
}

// inOneNamespace reports whether all that q asks for is in one namespace.
func (q *consulQuery) inOneNamespace() bool { return !q.isList || strings.Contains(q.name, "/") }

// subject is what store.watches calls a change of what q asks for.
func (q *consulQuery) subject(c *request) string {
	if !q.isList {
		return entryTopic(c)
	}
	if q.inOneNamespace() {
		return namespaceTopic(c)
	}
	return "" // everything
}

// respond sends the current result. If the client already has it, it is sent only when last is set.
func (q *consulQuery) respond(c *request, last bool) (done bool, err error) {
	age, err := c.s.awaitConsistency(c, q.level)
	if err != nil {
		return false, err
	}
	if age.asOf == nil { // not even ?stale: from a 404 clients would write empty files
		return false, errStaleRead.errorf("this node does not know yet how old its state is; try again")
	}
	found, err := inView(c.s.store, func(v *view) consulResult { return q.find(v, c) })
	if err != nil {
		return false, err
	}
	if found.unchanged && !last {
		return false, nil
	}

	leader, _ := c.s.node.leader()
	h := c.w.Header()
	h["X-Consul-Index"] = []string{strconv.FormatUint(q.responseIndex(&found), 10)}
	h["X-Consul-Lastcontact"] = []string{strconv.FormatInt(age.stalenessMs(), 10)}
	h["X-Consul-Knownleader"] = []string{strconv.FormatBool(leader != "")}

	if q.isList {
		return true, q.sendList(c, &found)
	}
	if found.entry == nil {
		return true, c.sendNoContent(http.StatusNotFound)
	}
	if q.raw {
		return true, c.sendText(found.entry.Value)
	}
	return true, c.sendJSON(http.StatusOK, []consulEntry{newConsulEntry(found.entry)})
}

// A consulResult is what the store has for a query.
type consulResult struct {
	revision   uint64       // of the store
	unchanged  bool         // the client has the same answer already
	entry      *entry       // nil if it is not there
	namespaces []*namespace // in which the names of a list are
}

func (q *consulQuery) find(v *view, c *request) (found consulResult) {
	found.revision = v.appliedState().Revision

	if q.isList {
		found.namespaces = q.namespaces(v, c)
	} else {
		found.entry = v.entry(c.ns, c.key)
	}

	if q.index > 0 {
		found.unchanged = q.unchanged(v, c, &found)
	}
	return found
}

// namespaces returns those in which names of a list can be, as far as the client may see them.
func (q *consulQuery) namespaces(v *view, c *request) (all []*namespace) {
	if q.inOneNamespace() {
		n := v.namespace(c.ns)
		if n == nil {
			return nil
		}
		return []*namespace{n}
	}
	for n := range v.namespaces(q.name, "") {
		if c.caller.can(reader, n.Path) {
			all = append(all, n)
		}
	}
	return all
}

// unchanged reports whether the answer is what it was at q.index. found is what is there now.
func (q *consulQuery) unchanged(v *view, c *request, found *consulResult) bool {
	if found.entry != nil && found.entry.Revision == q.index {
		return true
	}
	seen := q.index
	if seen == emptyStoreIndex {
		seen = 0
	}
	if v.checkStreamStart("", revisionEnd(seen)) != nil {
		return false // a change may have been forgotten since
	}
	return q.lastChange(v, c) <= seen
}

// lastChange returns the newest revision that changed what q asks for, deletions included. It is 0 if there was none.
func (q *consulQuery) lastChange(v *view, c *request) uint64 {
	if !q.isList {
		return v.modRevision(c.ns, c.key)
	}
	if q.inOneNamespace() {
		return v.prefixRevision(c.ns, c.key)
	}
	newest := uint64(0)
	for n := range v.allNamespaces(q.name, "") {
		if c.caller.can(reader, n.Path) {
			newest = max(newest, n.Revision)
		}
	}
	return newest
}

// responseIndex returns the X-Consul-Index of an answer.
func (q *consulQuery) responseIndex(found *consulResult) uint64 {
	if found.unchanged {
		return q.index // any other one is a change to some clients
	}
	if found.entry != nil {
		return found.entry.Revision
	}
	if found.revision == 0 {
		return emptyStoreIndex
	}
	return found.revision
}

// A consulEntry is an entry as Consul shows it.
type consulEntry struct {
	LockIndex   int     `json:"LockIndex"`
	Key         string  `json:"Key"`
	Flags       int     `json:"Flags"`
	Value       *string `json:"Value"` // base64; null if it is empty
	CreateIndex uint64  `json:"CreateIndex"`
	ModifyIndex uint64  `json:"ModifyIndex"`
}

func newConsulEntry(e *entry) consulEntry {
	shown := consulEntry{Key: e.Namespace + "/" + e.Key, CreateIndex: e.Revision, ModifyIndex: e.Revision}
	if e.Value != "" {
		value := base64.StdEncoding.EncodeToString([]byte(e.Value))
		shown.Value = &value
	}
	return shown
}

// A consulStream is a list on its way to the client.
type consulStream struct {
	c        *request
	q        *consulQuery
	revision uint64 // at which the list is read
	buf      []byte // that are not sent yet, each with a comma in front
	lastName string // of ?keys
	started  bool   // a part is sent
}

// sendList sends the entries, or with ?keys the names. It reads and sends them piece by piece, so a long list takes
// little memory and no view waits for the client.
func (q *consulQuery) sendList(c *request, found *consulResult) error {
	l := &consulStream{c: c, q: q, revision: found.revision}
	for _, n := range found.namespaces {
		if err := l.sendNamespace(n.Path); err != nil {
			return err
		}
	}
	if l.started {
		return c.write([]byte("]\n"))
	}
	if q.name == "" && q.keysOnly {
		return c.sendJSON(http.StatusOK, []string{})
	}
	return c.sendNoContent(http.StatusNotFound)
}

func (l *consulStream) sendNamespace(ns string) error {
	from := ""
	for {
		next := ""
		err := l.c.s.store.view(func(v *view) (err error) {
			next, err = l.readChunk(v, ns, from)
			return err
		})
		if err != nil {
			return err
		}
		if err := l.flush(); err != nil {
			return err
		}
		if next == "" {
			return nil
		}
		from = next
	}
}

// readChunk adds the entries of a namespace from a key on. It returns the key with which the next piece begins, or nothing at
// the end.
func (l *consulStream) readChunk(v *view, ns, from string) (next string, err error) {
	records, err := v.entriesAt(ns, l.c.key, from, l.revision)
	if err != nil {
		return "", err
	}
	for r := range records {
		if len(l.buf) > streamChunkBytes {
			return r.name(), nil
		}
		if err := l.add(ns, r); err != nil {
			return "", err
		}
	}
	return "", nil
}

func (l *consulStream) add(ns string, r *record) error {
	var item any
	if l.q.keysOnly {
		name := l.q.cutAtSeparator(ns + "/" + r.name())
		if name == l.lastName {
			return nil
		}
		l.lastName = name
		item = name
	} else {
		item = newConsulEntry(r.entry())
	}
	text, err := json.Marshal(item)
	if err != nil {
		return err
	}
	l.buf = append(l.buf, ',')
	l.buf = append(l.buf, text...)
	return nil
}

// cutAtSeparator cuts a name behind the first separator after q.name.
func (q *consulQuery) cutAtSeparator(name string) string {
	if q.separator == "" {
		return name
	}
	rest := strings.TrimPrefix(name, q.name)
	i := strings.Index(rest, q.separator)
	if i < 0 {
		return name
	}
	return q.name + rest[:i+len(q.separator)]
}

// flush sends what has been read.
func (l *consulStream) flush() error {
	if len(l.buf) == 0 {
		return nil
	}
	if !l.started {
		l.started = true
		l.buf[0] = '[' // instead of the first comma
		l.c.extendDeadline(0)
		l.c.w.Header()["Content-Type"] = []string{"application/json"}
	}
	http.NewResponseController(l.c.w).SetWriteDeadline(time.Now().Add(responseTimeout))
	err := l.c.write(l.buf)
	l.buf = l.buf[:0]
	return err
}

// consulCondition returns the condition in ?cas: the ModifyIndex that the key must have, or 0 if it
// must not exist.
func consulCondition(c *request) condition {
	index, err := strconv.ParseUint(c.r.URL.Query().Get("cas"), 10, 64)
	switch {
	case err != nil: // absent; checkConsulQuery has rejected an invalid one
		return condition{}
	case index == 0:
		return condition{None: &etagList{Any: true}}
	}
	return condition{Match: &etagList{Revisions: []uint64{index}}}
}

// consulPut sets a key. The response is true, or false if ?cas does not match.
func consulPut(c *request) error {
	if len(c.rawBody) == 0 && isConsulFolder(consulName(c)) {
		return c.sendJSON(http.StatusOK, true)
	}
	if err := checkConsulName(c); err != nil {
		return err
	}
	value := string(c.rawBody)
	if !utf8.ValidString(value) {
		return errBadRequest.errorf("the value is not UTF-8; encode binary data, for example as base64")
	}
	set := change{Key: c.key, Value: &value}
	err := c.s.store.view(func(v *view) (err error) {
		set.Type, err = c.resolveType(v, c.key, value)
		return err
	})
	if err != nil {
		return err
	}

	_, err = c.s.propose(c, &command{Op: "set", NS: c.ns, Changes: []change{set}, If: consulCondition(c)})
	if errors.Is(err, errPrecondition) {
		return c.sendJSON(http.StatusOK, false)
	}
	if err != nil {
		return err
	}
	return c.sendJSON(http.StatusOK, true)
}

// isConsulFolder reports whether a name without a value is that of a folder, as Consul's page makes them. Nothing of it is
// stored. Old versions of "consul kv import" send it without the slash at its end.
func isConsulFolder(name string) bool {
	isNamespace := name != "" && !strings.Contains(name, "/")
	return isNamespace || strings.HasSuffix(name, "/")
}

// consulDelete deletes a key or a prefix. The response is true, or false if ?cas does not match.
func consulDelete(c *request) error {
	if c.r.URL.Query().Has("recurse") {
		return consulDeletePrefix(c)
	}
	if isConsulFolder(consulName(c)) {
		return c.sendJSON(http.StatusOK, true)
	}
	if err := checkConsulName(c); err != nil {
		return err
	}
	_, err := c.s.propose(c, &command{Op: "delete", NS: c.ns, Changes: []change{{Key: c.key}}, If: consulCondition(c)})
	if errors.Is(err, errPrecondition) {
		isGone := asProblem(err).current == nil
		return c.sendJSON(http.StatusOK, isGone)
	}
	if err != nil && !errors.Is(err, errNotFound) {
		return err
	}
	return c.sendJSON(http.StatusOK, true)
}

// consulDeletePrefix deletes the keys of a namespace that begin with c.key, in one revision.
func consulDeletePrefix(c *request) error {
	if c.r.URL.Query().Has("cas") {
		return errBadRequest.errorf("cas is for one key; leave it or recurse out")
	}
	if !strings.Contains(consulName(c), "/") {
		return errBadRequest.errorf("the prefix must hold a /, so that not all of several namespaces goes by mistake")
	}
	_, err := c.s.readModifyWrite(c, func(v *view) (changes []change, err error) {
		for r := range v.entries(c.ns, c.key, "") {
			if len(changes) == maxChanges {
				return nil, errWriteTooLarge
			}
			changes = append(changes, change{Key: r.name()})
		}
		return changes, nil
	})
	if err != nil {
		return err
	}
	return c.sendJSON(http.StatusOK, true)
}

// checkConsulName returns what is wrong with the name of a write.
func checkConsulName(c *request) error {
	if !validNamespace(c.ns) {
		const rule = "%q is not a namespace, which the first part of a key must be; " + namespaceSyntax
		return errBadRequest.quotef(rule, truncate(c.ns, 140))
	}
	return checkKey(c.key)
}
