package main

// openapi.json is what other programs are written against. So every answer that a test gets is compared with it, by documented. An answer that the
// document does not allow is an error of the request. It also fails the run as a whole, see TestMain, because some tests expect requests to fail.
//
// The document is for programs that generate clients. It has the usual answer of each operation, and leaves room for later releases. The tests know
// more, and add it: testdata/strict.json, a merge patch (RFC 7396), has what the values of this release look like, otherForms what a parameter asks
// for, errorsOf which errors an operation answers, and moreHeaders what is said to browsers and proxies. An answer has no member and no header that
// none of them names.

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pb33f/jsonschema/v6"
)

// A document is openapi.json, compiled once for the process.
type document struct {
	doc     map[string]any
	schemas *jsonschema.Compiler
	paths   []*docPath
	general map[int]*described // answers to what is no operation: 400, 404 and 405
	event   *jsonschema.Schema
	events  atomic.Int64
}

// A docPath is a path of the document.
type docPath struct {
	path       string
	segments   []string
	operations map[string]*operation // by method, HEAD too
}

// An operation is a method of a path.
type operation struct {
	name    string // "GET /api/v1/namespaces"
	answers map[int]*described
}

// A described is what is known of an operation's answers with one status.
type described struct {
	headers  map[string]*jsonschema.Schema
	required []string
	media    map[string]*media            // noBody if there is none
	asked    map[string]map[string]*media // instead of media, by the parameter that asks for it
	seen     *atomic.Int64
}

// A media is a body in one media type.
type media struct {
	schema *jsonschema.Schema        // nil if there is no body
	http   map[string]*regexp.Regexp // what the headers say that the document does not list
	always []string                  // which of them are never missing
	seen   atomic.Int64
}

// noBody stands for the media type of an answer without a body.
const noBody = "-/-"

// otherForms are the answers of a good status that a parameter asks for, by media type and with the name of their schema. An empty parameter stands
// for the header Accept, which a client may send or not.
var otherForms = []struct {
	operations, param string // the first is a regular expression
	forms             map[string]string
}{
	{`^GET /api/v1/config/{ns}/{key}$`, "raw", map[string]string{"text/plain": "Text", "application/json": "Anything"}},
	{`^GET /api/v1/config/{ns}$`, "raw", map[string]string{"text/plain": "Text"}},
	{`^GET /api/v1/config/{ns}$`, "map", map[string]string{"application/json": "Settings"}},
	{`^GET /api/v1/config/{ns}$`, "diff", map[string]string{"application/json": "DifferencePage", "text/plain": "Text"}},
	{`^[^G]\w+ /api/v1/config/`, "dry-run", map[string]string{"application/json": "DifferencePage", "text/plain": "Text"}},
	{`^GET /api/v1/namespaces/{ns}/keys$`, "", map[string]string{"text/plain": "Text"}},
	{`^GET /api/v1/audit`, "", map[string]string{"text/event-stream": "Text"}},
}

// ownErrors are the errors that an operation answers beside those that errorsOf finds in its route.
var ownErrors = map[string][]int{
	"GET /api/v1/config/{ns}/{key}":     {404, 410, 412},
	"PUT /api/v1/config/{ns}/{key}":     {409, 412, 422},
	"DELETE /api/v1/config/{ns}/{key}":  {404, 412, 422},
	"GET /api/v1/config/{ns}":           {404, 409, 410, 412},
	"PUT /api/v1/config/{ns}":           {404, 409, 410, 412, 422},
	"PATCH /api/v1/config/{ns}":         {404, 409, 410, 412, 422},
	"GET /api/v1/namespaces/{ns}":       {404, 412},
	"PUT /api/v1/namespaces/{ns}":       {412},
	"DELETE /api/v1/namespaces/{ns}":    {404, 409, 412},
	"GET /api/v1/namespaces/{ns}/keys":  {404, 410, 412},
	"GET /api/v1/audit/{ns}":            {404, 410},
	"GET /api/v1/audit":                 {410},
	"GET /api/v1/verify":                {410},
	"DELETE /api/v1/reverts/{revision}": {404, 412},
	"PUT /api/v1/keys/{name}":           {404, 409, 412, 422},
	"DELETE /api/v1/keys/{name}":        {404, 409, 412},
	"PUT /api/v1/cluster/nodes/{id}":    {409, 412, 422},
	"DELETE /api/v1/cluster/nodes/{id}": {404, 409, 412},
	"POST /api/v1/cluster/leader":       {404, 409, 412},
	"POST /api/v1/login":                {403, 409},
	"GET /login":                        {404},
	"GET /login/callback":               {403, 429},
	"GET /api/v1/backup":                {507},
	"GET /console/{file}":               {404},
	"GET /swagger/{file}":               {404},

	"GET /api/v1/namespaces/{ns}/programs": {404},
}

// errorsOf returns the statuses of the errors that an operation may answer.
func errorsOf(rt *route, name string) []int {
	all := append([]int{400, 413, 415, 500}, ownErrors[name]...)
	if rt.role != public {
		all = append(all, 401, 403, 429)
	}
	if rt.method != http.MethodGet {
		all = append(all, 307, 504, 507)
	}
	if !strings.HasPrefix(rt.pattern, "/health") {
		all = append(all, 503)
	}
	return all
}

// letsAllKeysIn reports whether an operation refuses no key, so that only a token that no key fits, or a login, is answered 403.
func letsAllKeysIn(name string) bool {
	return slices.ContainsFunc((&server{}).routes(), func(rt route) bool {
		return strings.Replace(name, "HEAD ", "GET ", 1) == rt.method+" "+strings.NewReplacer("...", "", "{$}", "").Replace(rt.pattern) &&
			(rt.role == public || rt.role == reader && (rt.scope == ownNamespaces || rt.scope == noNamespace))
	})
}

// problemKinds are the errors that a client may read.
var problemKinds = []*kind{
	errBadRequest, errUnauthorized, errForbidden, errNotFound, errMethodNotAllowed, errConflict, errGone, errPrecondition, errTooLarge,
	errUnsupportedMediaType, errInvalidValue, errTooMany, errNotLeader, errNoLeader, errStaleRead, errBehind, errUnavailable, errUnknown, errNoSpace, errInternal,
}

// moreHeaders are the headers of answers that the document does not list, or does not promise: what they say, and in which answers they stand. An
// answer is, for example, "200 GET /api/v1/config/{ns}?raw text/plain".
var moreHeaders = []struct {
	name, value, answers string // regular expressions, but for the name
	always               bool   // in these answers
}{
	{"Allow", `[A-Z]+(, [A-Z]+)*`, `^405 `, true},
	{"Www-Authenticate", `Bearer realm="confman"`, `^401 `, true},
	{"Location", `https?://[^/]+/.*`, `^30[37] `, true},
	{"Retry-After", `[1-9][0-9]*`, `^(429|503|504) `, true},
	{"Etag", `"\d+"`, `^20\d (GET|PUT) /api/v1/(config/{ns}/{key}(\?raw)?|namespaces/{ns}(/keys)?) `, true},
	{"Vary", `Accept`, ` /api/v1/(config/{ns}|namespaces/{ns}/keys|audit)`, false},
	{"Link", `<\?[^>]*>; rel="next"`, `^200 GET /api/\S+ text/plain$`, false},
	{"X-Accel-Buffering", `no`, ` text/event-stream$`, true},
	{"Content-Disposition", `attachment; filename="confman-[0-9]+[.]backup"`, ` application/octet-stream$`, true},
	{"X-Content-Type-Options", `nosniff`, `^200 \S+ /api/\S+ text/plain$`, true},
	{"X-Content-Type-Options", `nosniff`, documents, true},
	{"Content-Security-Policy", `default-src 'none'; .*connect-src 'self'.*`, documents, true},
	{"Referrer-Policy", `no-referrer`, `^(200 GET /(console/\S*)?|303 .*) `, true},
	{"Content-Encoding", `gzip`, `^200 GET /swagger/`, false},
	{"Cache-Control", `no-cache`, documents, true},
	{"Cache-Control", `no-store`, ``, true},
	{"Connection", `.*`, ``, false},
	{"Content-Length", `\d+`, ``, false},
	{"Content-Type", `.*`, ``, false},
	{"Date", `.*`, ``, false},
	{"Transfer-Encoding", `chunked`, ``, false},
}

const documents = `^200 GET /(console/\S*|swagger\S*|openapi.json)? `

// Status, names of headers and media type of every answer are checked. Bodies and the values of headers cost more. They are checked in the first
// answers of each operation, status and media type, and then in one of sampled, because load tests get the same answer ten thousand times.
const (
	firstAnswers = 50
	sampled      = 100
	largeBody    = 64 << 10 // of these only firstLarge are checked
	firstLarge   = 5
)

// docURL names the document where a schema is named.
const docURL = "https://confman/openapi.json"

// apiDocument is the document as this process checks by it.
var apiDocument = sync.OnceValue(func() *document {
	d, err := newDocument(openapiJSON)
	if err != nil {
		panic(err) // nothing can be tested
	}
	return d
})

// newDocument compiles an OpenAPI document, and what the tests add to it.
func newDocument(text []byte) (*document, error) {
	doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	strict, err := os.ReadFile("testdata/strict.json")
	if err != nil {
		return nil, err
	}
	more, err := jsonschema.UnmarshalJSON(bytes.NewReader(strict))
	if err != nil {
		return nil, fmt.Errorf("testdata/strict.json: %v", err)
	}
	doc = mergePatch(doc, more)
	closeObjects(doc)
	d := &document{doc: doc.(map[string]any), schemas: jsonschema.NewCompiler(), general: map[int]*described{}}
	d.schemas.DefaultDraft(jsonschema.Draft2020)
	d.schemas.AssertFormat()
	if err := d.schemas.AddResource(docURL, doc); err != nil {
		return nil, err
	}

	routes := map[string]*route{}
	for _, operations := range operationsByPath() {
		rt := operations[0]
		routes[rt.method+" "+strings.NewReplacer("{key...}", "{key}", "{$}", "").Replace(rt.pattern)] = rt
	}
	paths, _ := d.at("/paths")
	for path, item := range paths.(map[string]any) {
		p := &docPath{path: path, segments: strings.Split(path, "/")[1:], operations: map[string]*operation{}}
		d.paths = append(d.paths, p)
		for method := range item.(map[string]any) {
			if method == "parameters" {
				continue
			}
			name := strings.ToUpper(method) + " " + path
			op, err := d.operation(name, "/paths/"+pointer(path)+"/"+method+"/responses", routes[name])
			if err != nil {
				return nil, fmt.Errorf("%s: %v", name, err)
			}
			p.operations[strings.ToUpper(method)] = op
			if method == "get" { // HEAD is answered in the same way, without a body
				head := &operation{"HEAD " + path, map[int]*described{}}
				for status, a := range op.answers {
					head.answers[status] = &described{a.headers, a.required, a.media, a.asked, new(atomic.Int64)}
				}
				p.operations["HEAD"] = head
			}
		}
	}
	for _, status := range []int{400, 404, 405} {
		if d.general[status], err = d.failure(status, "- -"); err != nil {
			return nil, err
		}
	}
	d.event, err = d.compile("/components/schemas/Event")
	return d, err
}

// mergePatch returns what a patch makes of a JSON value (RFC 7396).
func mergePatch(to, patch any) any {
	members, ok := patch.(map[string]any)
	if !ok {
		return patch
	}
	object, ok := to.(map[string]any)
	if !ok {
		object = map[string]any{}
	}
	for name, value := range members {
		if value == nil {
			delete(object, name)
			continue
		}
		object[name] = mergePatch(object[name], value)
	}
	return object
}

// closeObjects forbids members that a schema does not name.
func closeObjects(v any) {
	schema, _ := v.(map[string]any)
	for _, member := range schema {
		closeObjects(member)
	}
	if schema["type"] == "object" && schema["properties"] != nil && schema["additionalProperties"] == nil {
		schema["additionalProperties"] = false
	}
}

// operation compiles the answers of an operation, which stand at ptr.
func (d *document) operation(name, ptr string, rt *route) (*operation, error) {
	op := &operation{name, map[int]*described{}}
	all, _ := d.at(ptr)
	for status := range all.(map[string]any) {
		if status == "default" {
			continue
		}
		code, err := strconv.Atoi(status)
		if err != nil {
			return nil, fmt.Errorf("status %q", status)
		}
		if op.answers[code], err = d.describe(ptr+"/"+status, code, name); err != nil {
			return nil, err
		}
	}
	if rt != nil {
		for _, status := range errorsOf(rt, name) {
			if op.answers[status] != nil {
				continue
			}
			a, err := d.failure(status, name)
			if err != nil {
				return nil, err
			}
			op.answers[status] = a
		}
	}

	for _, other := range otherForms {
		if !regexp.MustCompile(other.operations).MatchString(name) {
			continue
		}
		if op.answers[200] == nil { // the usual answer has no body
			op.answers[200] = &described{headers: op.answers[204].headers, asked: map[string]map[string]*media{}, seen: new(atomic.Int64)}
		}
		a := op.answers[200]
		asking := name
		if other.param != "" {
			asking += "?" + other.param
		}
		forms := map[string]*media{}
		for kind, schema := range other.forms {
			m, err := d.body("/components/schemas/"+schema, 200, asking, kind)
			if err != nil {
				return nil, err
			}
			forms[kind] = m
		}
		if other.param == "" {
			maps.Copy(a.media, forms)
		} else {
			a.asked[other.param] = forms
		}
	}
	return op, nil
}

// pointer escapes a segment of a JSON pointer.
func pointer(segment string) string {
	return strings.NewReplacer("~", "~0", "/", "~1").Replace(segment)
}

// at finds what a JSON pointer, or what it refers to, leads to, and where that really stands.
func (d *document) at(ptr string) (any, string) {
	var v any = d.doc
	for seg := range strings.SplitSeq(ptr[1:], "/") {
		m, _ := v.(map[string]any)
		v = m[strings.NewReplacer("~1", "/", "~0", "~").Replace(seg)]
	}
	if m, ok := v.(map[string]any); ok && len(m) == 1 {
		if ref, ok := m["$ref"].(string); ok {
			return d.at(strings.TrimPrefix(ref, "#"))
		}
	}
	return v, ptr
}

// describe compiles the response at ptr, an operation's answer with a good status.
func (d *document) describe(ptr string, status int, name string) (*described, error) {
	v, ptr := d.at(ptr)
	response, ok := v.(map[string]any)
	if !ok {
		return nil, fmt.Errorf("openapi.json has no %s", ptr)
	}
	a := &described{map[string]*jsonschema.Schema{}, nil, map[string]*media{}, map[string]map[string]*media{}, new(atomic.Int64)}
	headers, _ := response["headers"].(map[string]any)
	for name := range headers {
		h, at := d.at(ptr + "/headers/" + name)
		sch, err := d.compile(at + "/schema")
		if err != nil {
			return nil, err
		}
		name = http.CanonicalHeaderKey(name)
		a.headers[name] = sch
		if h.(map[string]any)["required"] == true {
			a.required = append(a.required, name)
		}
	}
	content, _ := response["content"].(map[string]any)
	for kind := range content {
		m, err := d.body(ptr+"/content/"+pointer(kind)+"/schema", status, name, kind)
		if err != nil {
			return nil, err
		}
		a.media[kind] = m
	}
	if content == nil {
		a.media[noBody] = newMedia(status, name, noBody)
	}
	return a, nil
}

// failure is what is known of an error with a status.
func (d *document) failure(status int, name string) (*described, error) {
	a, err := d.describe("/components/responses/Failure", status, name)
	if err != nil {
		return nil, err
	}
	a.required = []string{"X-Correlation-Id"} // the request may have been refused before there was more to say
	return a, nil
}

// body compiles the schema at ptr for a body of an operation's answer.
func (d *document) body(ptr string, status int, name, kind string) (m *media, err error) {
	m = newMedia(status, name, kind)
	m.schema, err = d.compile(ptr)
	return m, err
}

func newMedia(status int, name, kind string) *media {
	m := &media{http: map[string]*regexp.Regexp{}}
	for _, h := range moreHeaders {
		if m.http[h.name] != nil || !regexp.MustCompile(h.answers).MatchString(fmt.Sprint(status, " ", name, " ", kind)) {
			continue
		}
		m.http[h.name] = regexp.MustCompile("^(" + h.value + ")$")
		if h.always {
			m.always = append(m.always, h.name)
		}
	}
	return m
}

func (d *document) compile(ptr string) (*jsonschema.Schema, error) {
	return d.schemas.Compile(docURL + "#" + ptr)
}

// path finds the path of the document that a request target belongs to, or nil. It cleans nothing, like the program. A key's / may be escaped or not.
func (d *document) path(target string) *docPath {
	path := pathOf(target)
	if !strings.HasPrefix(path, "/") {
		return nil
	}
	segs := strings.Split(path[1:], "/")
	for i := range segs {
		if name, err := url.PathUnescape(segs[i]); err == nil {
			segs[i] = name
		}
	}
	var found *docPath
	literals := -1 // in found; /namespaces/{ns}/keys rather than what would take keys for a name
	for _, p := range d.paths {
		if n := p.match(segs); n > literals {
			found, literals = p, n
		}
	}
	return found
}

// pathOf is the path of a request target, which may name a scheme and a host, too.
func pathOf(target string) string {
	if u, err := url.ParseRequestURI(target); err == nil {
		return u.EscapedPath()
	}
	path, _, _ := strings.Cut(target, "?")
	return path
}

// match returns how many literal segments of p are in segs, -1 if segs are not of p.
func (p *docPath) match(segs []string) (literals int) {
	last := p.segments[len(p.segments)-1]
	if len(segs) < len(p.segments) || len(segs) > len(p.segments) && last != "{key}" {
		return -1
	}
	for i, want := range p.segments {
		switch {
		case !strings.HasPrefix(want, "{"):
			if segs[i] != want {
				return -1
			}
			literals++
		case want != "{key}" && segs[i] == "":
			return -1
		}
	}
	return literals
}

// beforeUs are the statuses with which net/http refuses what is no request.
var beforeUs = []int{400, 417, 431, 501, 505}

// check returns what the document does not allow in an answer.
func (d *document) check(method, target string, a *answer) error {
	if a.status < 200 || strings.HasPrefix(pathOf(target), consulPrefix) {
		return nil // the answer is still to come, or it is Consul's API, which docs/consul.md describes
	}
	kind, _, err := mime.ParseMediaType(cmp.Or(a.header.Get("Content-Type"), noBody))
	if err != nil {
		return fmt.Errorf("Content-Type %q: %v", a.header.Get("Content-Type"), err)
	}
	if a.header["X-Correlation-Id"] == nil && (kind == "text/plain" || kind == noBody) && slices.Contains(beforeUs, a.status) {
		return nil
	}
	p := d.path(target)
	var is *described
	switch {
	case p != nil && p.operations[method] != nil:
		is = p.operations[method].answers[a.status]
	case a.status == http.StatusBadRequest, a.status == http.StatusNotFound && p == nil, a.status == http.StatusMethodNotAllowed && p != nil:
		is = d.general[a.status]
	}
	if is == nil {
		return fmt.Errorf("status %d is not documented", a.status)
	}
	is.seen.Add(1)
	m := is.form(target)[kind]
	if m == nil {
		return fmt.Errorf("a body of type %s is not documented", kind)
	}

	required := slices.Concat(is.required, m.always)
	if strings.HasPrefix(pathOf(target), "/api/") { // the description of errors is shared with other paths
		required = append(required, "Confman-Node", "Confman-Revision")
	}
	for _, name := range required {
		if a.header[name] == nil {
			return fmt.Errorf("the header %s is missing", name)
		}
	}
	for name := range a.header {
		if is.headers[name] == nil && m.http[name] == nil {
			return fmt.Errorf("the header %s is not documented", name)
		}
	}
	n := m.seen.Add(1)
	if n > firstAnswers && n%sampled != 0 || n > firstLarge && len(a.body) > largeBody {
		return nil
	}
	if err := is.checkValues(m, a.header); err != nil {
		return err
	}
	if method == http.MethodHead || m.schema == nil {
		if len(a.body) > 0 {
			return fmt.Errorf("a body where there is none: %.200q", a.body)
		}
		return nil
	}

	var body any = string(a.body)
	if strings.HasSuffix(kind, "json") {
		if body, err = jsonschema.UnmarshalJSON(bytes.NewReader(a.body)); err != nil {
			return fmt.Errorf("the body is not JSON: %v", err)
		}
	}
	if err := m.schema.Validate(body); err != nil {
		return fmt.Errorf("the body: %v", err)
	}
	if kind != "application/problem+json" {
		return nil
	}
	return checkProblem(method, a.status, body.(map[string]any))
}

// form returns what an answer to a target may be, by media type.
func (is *described) form(target string) map[string]*media {
	_, query, _ := strings.Cut(target, "?")
	params, _ := url.ParseQuery(query) // what it does not understand has asked for nothing
	for param, forms := range is.asked {
		isOff := slices.Contains(flags, param) && params.Get(param) != "" && !isTrue(params.Get(param))
		if params.Has(param) && !isOff {
			return forms
		}
	}
	return is.media
}

func isTrue(s string) bool {
	on, err := strconv.ParseBool(s)
	return err == nil && on
}

// checkValues checks the values of headers.
func (is *described) checkValues(m *media, header http.Header) error {
	for name, values := range header {
		said := strings.Join(values, ", ")
		if is.headers[name] == nil {
			if !m.http[name].MatchString(said) {
				return fmt.Errorf("the header %s: %q is not %v", name, said, m.http[name])
			}
			continue
		}
		err := is.headers[name].Validate(said)
		if number, notNumber := strconv.ParseInt(said, 10, 64); err != nil && notNumber == nil {
			err = is.headers[name].Validate(number)
		}
		if err != nil {
			return fmt.Errorf("the header %s: %v", name, err)
		}
	}
	return nil
}

// checkProblem compares an error with the kinds that the program has.
func checkProblem(method string, status int, problem map[string]any) error {
	slug := strings.TrimPrefix(problem["type"].(string), "https://confman/errors/")
	i := slices.IndexFunc(problemKinds, func(k *kind) bool { return k.slug == slug })
	if i < 0 {
		return fmt.Errorf("there is no error %s", slug)
	}
	k := problemKinds[i]
	if said := fmt.Sprint(problem["status"]); k.status != status || said != strconv.Itoa(status) {
		return fmt.Errorf("%s has status %d, not %d and %s", slug, k.status, status, said)
	}
	if _, has := problem["current"]; has != (k == errPrecondition) {
		return fmt.Errorf("%s has current: %t", slug, has)
	}
	var outcome any // only a write has one
	if method != http.MethodGet {
		outcome = cmp.Or(k.outcome, "not-applied")
	}
	if problem["outcome"] != outcome {
		return fmt.Errorf("the outcome is %v, want %v", problem["outcome"], outcome)
	}
	return nil
}

// undocumented has the answers of this process that the document does not allow.
var undocumented struct {
	sync.Mutex // guards all
	all        []error
}

// documented checks an answer that a test got. The error is for the test; TestMain has it too.
func documented(method, target string, a *answer) error {
	return noted(method, target, a.status, apiDocument().check(method, target, a))
}

// documentedEvent checks the data of an event of a stream.
func documentedEvent(data string) error {
	d := apiDocument()
	if n := d.events.Add(1); n > firstAnswers && n%sampled != 0 {
		return nil
	}
	v, err := jsonschema.UnmarshalJSON(strings.NewReader(data))
	if err == nil {
		err = d.event.Validate(v)
	}
	return noted("GET", "an event", 200, err)
}

func noted(method, target string, status int, err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("not as openapi.json says: %s %s: %d: %w", method, clip(target, 200), status, err)
	undocumented.Lock()
	defer undocumented.Unlock()
	if len(undocumented.all) < 20 {
		undocumented.all = append(undocumented.all, err)
	}
	return err
}
