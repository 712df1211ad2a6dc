package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/pb33f/jsonschema/v6"
	"github.com/pb33f/libopenapi/datamodel"
)

// TestOpenAPIRoutes compares the routes of the program with the document: their parameters, who may use them, and the example of a body.
func TestOpenAPIRoutes(t *testing.T) {
	t.Parallel()
	d := sharedSpec()
	type row struct {
		Params, Security string
		Example          any
	}
	are, said := map[string]row{}, map[string]row{}
	for _, operations := range nativeEndpoints() {
		rt := operations[0]
		name := rt.method + " " + strings.NewReplacer("{key...}", "{key}", "{$}", "").Replace(rt.pattern)
		names := acceptedParams(operations...)
		for _, m := range regexp.MustCompile(`\{(\w+)`).FindAllStringSubmatch(rt.pattern, -1) {
			names = append(names, "path "+m[1])
		}
		slices.Sort(names)
		r := row{Params: strings.Join(names, ", "), Security: `[{"ApiKey":[]},{"Bearer":[]}]`}
		if rt.role == public {
			r.Security = "[]"
		}
		if rt.example != "" {
			var err error
			if r.Example, err = jsonschema.UnmarshalJSON(strings.NewReader(rt.example)); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		are[name] = r
	}
	for _, p := range d.paths {
		item := "/paths/" + escapePointer(p.path)
		for method, op := range p.operations {
			if method == "HEAD" {
				continue
			}
			at := item + "/" + strings.ToLower(method)
			var names []string
			for _, list := range []string{item + "/parameters", at + "/parameters"} {
				all, _ := d.resolve(list)
				params, _ := all.([]any)
				for _, param := range params {
					m := param.(map[string]any)
					if ref, ok := m["$ref"].(string); ok {
						v, _ := d.resolve(strings.TrimPrefix(ref, "#"))
						m = v.(map[string]any)
					}
					switch name := m["name"].(string); m["in"] {
					case "query":
						names = append(names, name)
					case "path":
						names = append(names, "path "+name)
					}
				}
			}
			slices.Sort(names)
			security, _ := d.resolve(at + "/security")
			text, err := json.Marshal(security)
			if err != nil {
				t.Fatal(err)
			}
			example, _ := d.resolve(at + "/requestBody/content/application~1json/example")
			said[op.name] = row{strings.Join(names, ", "), string(text), example}
		}
	}
	if diff := gocmp.Diff(are, said); diff != "" {
		t.Errorf("routes (-program +document):\n%s", diff)
	}
}

// TestOpenAPIExamples sends each example of a body as the page of Swagger UI does. A person who tries a request out must not write nonsense.
func TestOpenAPIExamples(t *testing.T) {
	t.Parallel()
	n, d := sharedCluster(t).nodes[0], sharedSpec()
	elsewhere := map[string]string{ // these change the cluster
		"PUT /api/v1/cluster/nodes/{id}": "TestScripts",
		"POST /api/v1/cluster/leader":    "TestScripts",
		"POST /api/v1/login":             "TestPeopleSignIn",
	}
	for _, p := range d.paths {
		for method, op := range p.operations {
			at := "/paths/" + escapePointer(p.path) + "/" + strings.ToLower(method) + "/requestBody/content"
			all, _ := d.resolve(at)
			types, _ := all.(map[string]any)
			for kind, m := range types {
				example := m.(map[string]any)["example"]
				sch, err := d.compile(at + "/" + escapePointer(kind) + "/schema")
				if err == nil {
					err = sch.Validate(example)
				}
				if err != nil {
					t.Errorf("%s: the example as %s: %v", op.name, kind, err)
				}
				body, ok := example.(string)
				target := strings.NewReplacer("{ns}", "examples", "{key}", "k", "{name}", "examples").Replace(p.path)
				if ok {
					// Whoever forgets raw changes nothing.
					if a := n.request(t, method, target, body, "Content-Type", kind); a.status != http.StatusBadRequest || !strings.Contains(string(a.body), "raw") {
						t.Errorf("%s with the example as %s and without raw: %v", op.name, kind, a)
					}
					target += "?raw"
				} else if text, err := json.Marshal(example); err != nil {
					t.Fatal(err)
				} else {
					body = string(text)
				}
				if elsewhere[op.name] != "" {
					continue
				}
				if a := n.request(t, method, target, body, "Content-Type", kind); a.status/100 != 2 {
					t.Errorf("%s with the example as %s: %v", op.name, kind, a)
				}
			}
		}
	}
}

// TestOpenAPIProblems: the document and the tests name each error that a client may read.
func TestOpenAPIProblems(t *testing.T) {
	t.Parallel()
	var known []string
	for _, k := range problemKinds {
		known = append(known, fmt.Sprintf("%s (%d)", k.slug, k.status))
	}
	slices.Sort(known)
	var are []string
	for _, m := range regexp.MustCompile(`kind\{slug: "([a-z-]+)", status: (\d+)`).FindAllStringSubmatch(sources(t, false), -1) {
		if m[1] != errClientClosed.slug { // nobody reads that one
			are = append(are, fmt.Sprintf("%s (%s)", m[1], m[2]))
		}
	}
	slices.Sort(are)
	kind, _ := sharedSpec().resolve("/components/schemas/Problem/properties/type/description")
	same(t, "errors that the tests know", are, known)
	same(t, "errors", are, found(kind.(string), `([a-z-]+ \(\d+\))`))
}

// TestOpenAPIHeaders looks for the headers that the program reads in the document, and for parts of the document that nothing uses.
func TestOpenAPIHeaders(t *testing.T) {
	t.Parallel()
	are := map[string]bool{}
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") || name == "consul.go" {
			continue
		}
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`\br\.Header(?:\[|\.Get\(|\.Values\()"([^"]+)"`).FindAllSubmatch(text, -1) {
			are[string(m[1])] = true
		}
	}
	said := map[string]bool{
		// These are security schemes.
		"X-Api-Key": true, "Authorization": true,
		// This is the media type of an answer.
		"Accept": true,
		// These are in the text.
		"Content-Encoding": true, "X-Forwarded-For": true, "Traceparent": true,
	}
	d := sharedSpec()
	params, _ := d.resolve("/components/parameters")
	for _, p := range params.(map[string]any) {
		if p := p.(map[string]any); p["in"] == "header" {
			said[http.CanonicalHeaderKey(p["name"].(string))] = true
		}
	}
	if diff := gocmp.Diff(are, said); diff != "" {
		t.Errorf("headers of requests (-program +document):\n%s", diff)
	}
	// Each parameter, header, response and schema is used somewhere, if only in the words of an operation.
	var own struct{ Components map[string]map[string]any }
	if err := json.Unmarshal(openapiJSON, &own); err != nil {
		t.Fatal(err)
	}
	inWords := map[string]bool{}
	for _, other := range alternateResponses {
		for _, schema := range other.forms {
			inWords[schema] = true
		}
	}
	for _, kind := range []string{"parameters", "headers", "responses", "schemas", "securitySchemes"} {
		for name := range own.Components[kind] {
			ref := fmt.Sprintf(`"#/components/%s/%s"`, kind, name)
			if kind == "securitySchemes" {
				ref = fmt.Sprintf(`{"%s": []}`, name)
			}
			if !bytes.Contains(openapiJSON, []byte(ref)) && !inWords[name] {
				t.Errorf("nothing uses components/%s/%s", kind, name)
			}
		}
	}
}

// TestOpenAPIValid checks that the document is OpenAPI 3.1, that its references lead somewhere, and that no two operations have one name.
func TestOpenAPIValid(t *testing.T) {
	t.Parallel()
	rules, err := jsonschema.UnmarshalJSON(strings.NewReader(datamodel.OpenAPI31SchemaData))
	if err != nil {
		t.Fatal(err)
	}
	const rulesURL = "https://spec.openapis.org/oas/3.1/schema"
	compiler := jsonschema.NewCompiler()
	if err := compiler.AddResource(rulesURL, rules); err != nil {
		t.Fatal(err)
	}
	d := publishedSpec(t)
	if err := compiler.MustCompile(rulesURL).Validate(d.doc); err != nil {
		t.Error(err)
	}
	for _, m := range regexp.MustCompile(`"\$ref": "#([^"]+)"`).FindAllSubmatch(openapiJSON, -1) {
		if to, _ := d.resolve(string(m[1])); to == nil {
			t.Errorf("%s leads nowhere", m[0])
		}
	}
	ids := map[string]bool{}
	for _, m := range regexp.MustCompile(`"operationId": "(\w+)"`).FindAllSubmatch(openapiJSON, -1) {
		if ids[string(m[1])] {
			t.Errorf("two operations are called %s", m[1])
		}
		ids[string(m[1])] = true
	}
}

// publishedSpec is the document as others read it, without what the tests add.
func publishedSpec(t *testing.T) *apiSpec {
	t.Helper()
	doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(openapiJSON))
	if err != nil {
		t.Fatal(err)
	}
	return &apiSpec{doc: doc.(map[string]any)}
}

// TestOpenAPIGenerators holds what the programs need that generate clients: each operation answers one type, a later release may add to it, and
// whatever fails is a Problem. TestClients tries these programs.
func TestOpenAPIGenerators(t *testing.T) {
	t.Parallel()
	d := publishedSpec(t)

	// They make a type of each, and some ignore letter case.
	names := map[string]string{}
	for _, kind := range []string{"parameters", "responses", "schemas"} {
		all, _ := d.resolve("/components/" + kind)
		for name := range all.(map[string]any) {
			lower := strings.ToLower(name)
			if names[lower] != "" {
				t.Errorf("components/%s/%s has a name that components/%s has, too", kind, name, names[lower])
			}
			names[lower] = kind
		}
	}

	paths, _ := d.resolve("/paths")
	for path, item := range paths.(map[string]any) {
		for method := range item.(map[string]any) {
			if method == "parameters" {
				continue
			}
			at := "/paths/" + escapePointer(path) + "/" + method + "/responses"
			all, _ := d.resolve(at)
			types := map[string]bool{}
			for status := range all.(map[string]any) {
				content, at := d.resolve(at + "/" + status)
				kinds, _ := content.(map[string]any)["content"].(map[string]any)
				for kind := range kinds {
					schema := kinds[kind].(map[string]any)["schema"]
					if status != "default" {
						types[fmt.Sprint(schema)] = true
					}
					d.checkResponseSchema(t, at+"/content/"+escapePointer(kind)+"/schema", schema)
				}
			}
			if failure := all.(map[string]any)["default"]; fmt.Sprint(failure) != "map[$ref:#/components/responses/Failure]" {
				t.Errorf("%s %s: default is %v", method, path, failure)
			}
			if len(types) > 1 {
				t.Errorf("%s %s answers several types: %v", method, path, slices.Collect(maps.Keys(types)))
			}
		}
	}
}

// checkResponseSchema looks for what a schema of an answer must not have, because a client would refuse the next release or could not be generated.
func (d *apiSpec) checkResponseSchema(t *testing.T, at string, v any) {
	t.Helper()
	schema, ok := v.(map[string]any)
	if !ok {
		t.Errorf("%s is %v", at, v)
		return
	}
	for word, value := range schema {
		switch word {
		case "description", "required":
		case "type":
			if _, ok := value.(string); !ok {
				t.Errorf("%s has the types %v", at, value)
			}
		case "format":
		case "additionalProperties":
			if value != true {
				t.Errorf("%s does not take other members", at)
			}
		case "properties":
			for name, member := range value.(map[string]any) {
				d.checkResponseSchema(t, at+"/properties/"+name, member)
			}
		case "items":
			d.checkResponseSchema(t, at+"/items", value)
		case "oneOf":
			forms := value.([]any)
			if len(forms) != 2 || fmt.Sprint(forms[1]) != "map[type:null]" {
				t.Errorf("%s is one of %v", at, value)
			}
			d.checkResponseSchema(t, at+"/oneOf/0", forms[0])
		case "$ref":
			to, at := d.resolve(strings.TrimPrefix(value.(string), "#"))
			d.checkResponseSchema(t, at, to)
		default:
			t.Errorf("%s says %s: put it into testdata/strict.json", at, word)
		}
	}
	if schema["type"] == "integer" && schema["format"] != "int64" {
		t.Errorf("%s is an integer, and no int64", at)
	}
	if schema["type"] == "array" && schema["items"] == nil {
		t.Errorf("%s does not say of what it is an array", at)
	}
}

// TestOpenAPIValidator shows that check takes an answer of the program as it is, and refuses it if one thing is changed.
func TestOpenAPIValidator(t *testing.T) {
	t.Parallel()
	d, err := compileSpec(openapiJSON)
	if err != nil {
		t.Fatal(err)
	}
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "k", "v"))
	s := newReadOnlyServer(w)
	ask := func(method, target, key string) *httpResponse {
		r, rec := httptest.NewRequest(method, target, nil), httptest.NewRecorder()
		r.Header.Set("X-API-Key", key)
		s.ServeHTTP(rec, r)
		if method == http.MethodHead {
			rec.Body.Reset() // net/http does it
		}
		return &httpResponse{rec.Code, rec.Header(), rec.Body.Bytes()}
	}
	const entry, ready, none = "/api/v1/config/app/%6b?stale", "/health/ready", "/nowhere"
	header := func(name, value string) func(*httpResponse) {
		return func(a *httpResponse) {
			if a.header.Del(name); value != "" {
				a.header.Set(name, value)
			}
		}
	}
	body := func(old, new string) func(*httpResponse) {
		return func(a *httpResponse) {
			changed := strings.Replace(string(a.body), old, new, 1)
			if changed == string(a.body) {
				t.Errorf("%q is not in %s", old, a.body)
			}
			a.body = []byte(changed)
		}
	}
	status := func(n int) func(*httpResponse) { return func(a *httpResponse) { a.status = n } }
	for _, m := range []struct {
		method, target, key string
		what, says          string
		change              func(*httpResponse)
	}{
		{"GET", entry, adminKey, "another member", "additional properties", body(`{`, `{"more":1,`)},
		{"GET", entry, adminKey, "a missing member", "missing property", body(`"type":"string",`, ``)},
		{"GET", entry, adminKey, "a value of another kind", "want string", body(`"value":"v"`, `"value":1`)},
		{"GET", entry, adminKey, "a time of another form", "date-time", body(`"updatedAt":"`, `"updatedAt":"on `)},
		{"GET", entry, adminKey, "no JSON", "not JSON", body(`}`, ``)},
		{"GET", entry, adminKey, "another status", "status 202", status(202)},
		{"GET", entry, adminKey, "a status of another body", "type application/json", func(a *httpResponse) {
			a.status = 404
			a.header.Del("ETag")
			a.header.Del("Vary")
		}},
		{"GET", entry, adminKey, "a status without a body", "type application/json", status(304)},
		{"GET", entry, adminKey, "no tag", "Etag is missing", header("ETag", "")},
		{"GET", entry, adminKey, "a weak tag", "header Etag", header("ETag", `W/"1"`)},
		{"GET", entry, adminKey, "no node", "Confman-Node is missing", header("Confman-Node", "")},
		{"GET", entry, adminKey, "no revision", "Confman-Revision is missing", header("Confman-Revision", "")},
		{"GET", entry, adminKey, "no age", "Confman-Staleness-Ms is missing", header("Confman-Staleness-Ms", "")},
		{"GET", entry, adminKey, "no id", "X-Correlation-Id is missing", header("X-Correlation-Id", "")},
		{"GET", entry, adminKey, "another header", "Confman-Other is not documented", header("Confman-Other", "1")},
		{"GET", entry, adminKey, "another type", "type text/html", header("Content-Type", "text/html")},
		{"GET", entry, adminKey, "no type", "type -/-", header("Content-Type", "")},
		{"HEAD", entry, adminKey, "another header", "Confman-Other is not documented", header("Confman-Other", "1")},
		{"HEAD", entry, adminKey, "another status", "status 202", status(202)},
		{"GET", entry, "", "a problem of another kind", "has status", body(`errors/unauthorized`, `errors/forbidden`)},
		{"GET", entry, "", "a problem without a kind", "missing property", body(`"type":"https://confman/errors/unauthorized",`, ``)},
		{"GET", entry, "", "an outcome of a read", "outcome", body(`{`, `{"outcome":"not-applied",`)},
		{"GET", entry, "", "no challenge", "Www-Authenticate is missing", header("WWW-Authenticate", "")},
		{"GET", entry, "", "another status than the problem's", "has status", func(a *httpResponse) {
			a.status = 403
			a.header.Del("WWW-Authenticate")
		}},
		{"DELETE", entry, "", "no outcome of a write", "the outcome is <nil>", body(`,"outcome":"not-applied"`, ``)},
		{"DELETE", entry, "", "another outcome of a write", "the outcome is unknown", body(`"outcome":"not-applied"`, `"outcome":"unknown"`)},
		{"GET", "/api/v1/config/app?stale", adminKey, "another member within", "additional properties", body(`"items":[{`, `"items":[{"more":1,`)},
		{"GET", "/api/v1/audit/app?stale", adminKey, "another action", "must be one of", body(`config.set`, `config.get`)},
		{"GET", "/openapi.json", "", "no policy", "Content-Security-Policy is missing", header("Content-Security-Policy", "")},
		{"GET", ready, "", "a reason to be ready", "", func(a *httpResponse) { a.status = 200 }},
		{"GET", none, "", "a status of no route", "status 200", status(200)},
		{"POST", entry, adminKey, "no Allow", "Allow is missing", header("Allow", "")},
		{"POST", entry, adminKey, "another status for a method", "status 404", status(404)},
	} {
		a := ask(m.method, m.target, m.key)
		if err := d.check(m.method, m.target, a); err != nil {
			t.Errorf("%s %s: %v (%v, %v)", m.method, m.target, err, a, a.header)
			continue
		}
		m.change(a)
		if err := d.check(m.method, m.target, a); err == nil || !strings.Contains(err.Error(), m.says) {
			t.Errorf("%s %s with %s: %v, want an error that says %q", m.method, m.target, m.what, err, m.says)
		}
	}
}

// TestOpenAPISampling shows that a wrong answer is found, although most of many equal answers are not looked into.
func TestOpenAPISampling(t *testing.T) {
	t.Parallel()
	d, err := compileSpec(openapiJSON)
	if err != nil {
		t.Fatal(err)
	}
	good := &httpResponse{200, http.Header{"Content-Type": {"application/json"}, "X-Correlation-Id": {"x"}, "Cache-Control": {"no-store"}}, []byte(`{"status":"healthy"}`)}
	bad := &httpResponse{200, good.header, []byte(`{"status":"ill"}`)}
	refused := 0
	for range sampleAfter {
		if err := d.check("GET", "/health", good); err != nil {
			t.Fatal(err)
		}
	}
	for range 10 * sampleInterval {
		if d.check("GET", "/health", bad) != nil {
			refused++
		}
	}
	if refused != 10 {
		t.Errorf("%d of %d were refused", refused, 10*sampleInterval)
	}
}

// checkStatuses makes every refusal that operations have in common, in the cluster of TestScripts, and then looks for documented statuses below 500
// that no answer of this process had. A limited key has no rights to the namespace "statuses".
func checkStatuses(t *testing.T, c *cluster, limited string) {
	t.Helper()
	d, leader := sharedSpec(), c.leader()
	if a := leader.request(t, "POST", "/api/v1/cluster/leader", `{"node":"`+leader.id+`"}`); a.status != http.StatusOK { // no script knows its name
		t.Errorf("the leader is asked to lead: %v", a)
	}
	leader.request(t, "GET", "/api/v1/cluster", "") // documented looks at it
	const stranger = "127.0.0.9"
	// What the scripts do not do, and who does. A trail that was trimmed, and so is gone, has its own tests.
	elsewhere := map[string]string{
		"200 PUT /api/v1/cluster/nodes/{id}":    "TestMembers",
		"201 PUT /api/v1/cluster/nodes/{id}":    "TestMembers",
		"204 DELETE /api/v1/cluster/nodes/{id}": "TestMembers",
		"409 DELETE /api/v1/cluster/nodes/{id}": "TestMembers",
		"409 POST /api/v1/cluster/leader":       "TestMembers",
		"412 PUT /api/v1/keys/{name}":           "TestConditionsWithoutETag",
		"412 DELETE /api/v1/keys/{name}":        "TestConditionsWithoutETag",
		"412 PUT /api/v1/cluster/nodes/{id}":    "TestConditionsWithoutETag",
		"412 DELETE /api/v1/cluster/nodes/{id}": "TestConditionsWithoutETag",
		"412 POST /api/v1/cluster/leader":       "TestConditionsWithoutETag",
		"412 DELETE /api/v1/reverts/{revision}": "TestConditionsWithoutETag",
		"422 DELETE /api/v1/config/{ns}/{key}":  "TestRulesExemption",
		"409 PUT /api/v1/config/{ns}/{key}":     "TestSeal",
		"200 POST /api/v1/login":                "TestPeopleSignIn",
		"409 POST /api/v1/login":                "TestPeopleSignIn",
		"303 GET /login":                        "TestPeopleSignIn",
		"303 GET /login/callback":               "TestPeopleSignIn",
	}
	fill := strings.NewReplacer("{ns}", "statuses", "{key}", "k", "{file}", "page.js", "{id}", "node9", "{name}", "k", "{revision}", "1")
	for _, p := range d.paths {
		for method, op := range p.operations {
			for status, is := range op.responses {
				r := &rawRequest{node: leader, method: method, target: fill.Replace(p.path), header: []string{"X-API-Key: " + adminKey}}
				switch status {
				case http.StatusTemporaryRedirect:
					r.node = c.nodes[2]
				case http.StatusBadRequest:
					r.target += "?unknown"
					if p.path == callbackPath { // which passes over what it does not know
						r.target += "=%zz"
					}
				case http.StatusUnauthorized:
					r.header = nil
				case http.StatusForbidden:
					if acceptsAnyKey(op.name) {
						continue // TestJWTAuth and TestOIDCLogin are answered so
					}
					r.header[0] = "X-API-Key: " + limited
				case http.StatusTooManyRequests:
					if p.path == callbackPath {
						continue // TestOIDCLogin is answered so
					}
					r.from, r.header[0] = stranger, "X-API-Key: "+wrongKey
				case http.StatusRequestEntityTooLarge:
					r.header = append(r.header, "Content-Length: 999999999")
				case http.StatusUnsupportedMediaType:
					r.header = append(r.header, "Content-Encoding: gzip")
					r.body = []byte("{}")
				default:
					name := fmt.Sprintf("%d %s", status, op.name)
					if method != "HEAD" && status < 500 && status != http.StatusGone && is.seen.Load() == 0 && elsewhere[name] == "" {
						t.Errorf("no script is answered %s, as openapi.json says; add it to testdata/api/statuses.txt", name)
					}
					continue
				}
				a, err := r.send()
				for status == http.StatusTooManyRequests && err == nil && a.status == http.StatusUnauthorized { // each minute a stranger may fail so often
					a, err = r.send()
				}
				if err != nil || a.status != status {
					t.Errorf("%s %s is answered %v, want %d (%v)", method, r.target, a, status, err)
				}
			}
		}
	}
}

// TestSwagger gets the page and what it loads from a node, compressed and not.
func TestSwagger(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	get := func(target, encoding string) *httptest.ResponseRecorder {
		r, rec := httptest.NewRequest("GET", target, nil), httptest.NewRecorder()
		if encoding != "" {
			r.Header.Set("Accept-Encoding", encoding)
		}
		s.ServeHTTP(rec, r)
		if err := documented("GET", target, &httpResponse{rec.Code, rec.Header(), rec.Body.Bytes()}); err != nil {
			t.Error(err)
		}
		return rec
	}
	page := get("/swagger", "").Body.String()
	loads := regexp.MustCompile(`(?:src|href)="([^"]*)"`).FindAllStringSubmatch(page, -1)
	for _, m := range loads {
		got := get("/"+m[1], "br, gzip") // relative, so that the page works below any path
		text := got.Body.Bytes()
		if got.Header().Get("Content-Encoding") == "gzip" {
			zr, err := gzip.NewReader(got.Body)
			if err != nil {
				t.Fatal(err)
			}
			if text, err = io.ReadAll(zr); err != nil {
				t.Fatal(err)
			}
		}
		if got.Code != http.StatusOK || got.Header().Get("X-Content-Type-Options") != "nosniff" || len(text) < 100 {
			t.Errorf("%s: %d, %d bytes, %v", m[1], got.Code, len(text), got.Header())
		}
	}
	if len(loads) != 4 {
		t.Errorf("the page loads %q", loads)
	}
	if a := get("/swagger/swagger-ui.js", ""); a.Code != http.StatusNotFound {
		t.Errorf("a file that the page does not use: %d", a.Code)
	}
	if a := get("/openapi.json", ""); !bytes.Equal(a.Body.Bytes(), openapiJSON) {
		t.Errorf("/openapi.json is %d bytes", a.Body.Len())
	}
}

// A apiSpec is openapi.json, compiled once for the process.
type apiSpec struct {
	doc      map[string]any
	schemas  *jsonschema.Compiler
	paths    []*specPath
	unrouted map[int]*specResponse // answers to what is no operation: 400, 404 and 405
	event    *jsonschema.Schema
	events   atomic.Int64
}

// A specPath is a path of the document.
type specPath struct {
	path       string
	segments   []string
	operations map[string]*specOperation // by method, HEAD too
}

// An specOperation is a method of a path.
type specOperation struct {
	name      string // "GET /api/v1/namespaces"
	responses map[int]*specResponse
}

// A specResponse is what is known of an operation's answers with one status.
type specResponse struct {
	headers  map[string]*jsonschema.Schema
	required []string
	media    map[string]*specMedia            // noBody if there is none
	byParam  map[string]map[string]*specMedia // instead of media, by the parameter that asks for it
	seen     *atomic.Int64
}

// A specMedia is a body in one media type.
type specMedia struct {
	schema       *jsonschema.Schema        // nil if there is no body
	extraHeaders map[string]*regexp.Regexp // what the headers say that the document does not list
	required     []string                  // which of them are never missing
	seen         atomic.Int64
}

// noBody stands for the media type of an answer without a body.
const noBody = "-/-"

// alternateResponses are the answers of a good status that a parameter asks for, by media type and with the name of their schema. An empty parameter stands
// for the header Accept, which a client may send or not.
var alternateResponses = []struct {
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

// extraErrorStatuses are the errors that an operation answers beside those that errorStatuses finds in its route.
var extraErrorStatuses = map[string][]int{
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

// errorStatuses returns the statuses of the errors that an operation may answer.
func errorStatuses(rt *route, name string) []int {
	all := append([]int{400, 413, 415, 500}, extraErrorStatuses[name]...)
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

// acceptsAnyKey reports whether an operation refuses no key, so that only a token that no key fits, or a login, is answered 403.
func acceptsAnyKey(name string) bool {
	return slices.ContainsFunc(nativeRoutes(), func(rt route) bool {
		return strings.Replace(name, "HEAD ", "GET ", 1) == rt.method+" "+strings.NewReplacer("...", "", "{$}", "").Replace(rt.pattern) &&
			(rt.role == public || rt.role == reader && (rt.scope == ownNamespaces || rt.scope == noNamespace))
	})
}

// problemKinds are the errors that a client may read.
var problemKinds = []*problemKind{
	errBadRequest, errUnauthorized, errForbidden, errNotFound, errMethodNotAllowed, errConflict, errGone, errPrecondition, errTooLarge,
	errUnsupportedMediaType, errInvalidValue, errTooManyRequests, errNotLeader, errNoLeader, errStaleRead, errBehind, errUnavailable, errOutcomeUnknown, errNoSpace, errInternal,
}

// extraHeaderRules are the headers of answers that the document does not list, or does not promise: what they say, and in which answers they stand. An
// answer is, for example, "200 GET /api/v1/config/{ns}?raw text/plain".
var extraHeaderRules = []struct {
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
	{"X-Content-Type-Options", `nosniff`, staticResponses, true},
	{"Content-Security-Policy", `default-src 'none'; .*connect-src 'self'.*`, staticResponses, true},
	{"Referrer-Policy", `no-referrer`, `^(200 GET /(console/\S*)?|303 .*) `, true},
	{"Content-Encoding", `gzip`, `^200 GET /swagger/`, false},
	{"Cache-Control", `no-cache`, staticResponses, true},
	{"Cache-Control", `no-store`, ``, true},
	{"Connection", `.*`, ``, false},
	{"Content-Length", `\d+`, ``, false},
	{"Content-Type", `.*`, ``, false},
	{"Date", `.*`, ``, false},
	{"Transfer-Encoding", `chunked`, ``, false},
}

const staticResponses = `^200 GET /(console/\S*|swagger\S*|openapi.json)? `

// Status, names of headers and media type of every answer are checked. Bodies and the values of headers cost more. They are checked in the first
// answers of each operation, status and media type, and then in one of sampled, because load tests get the same answer ten thousand times.
const (
	sampleAfter    = 50
	sampleInterval = 100
	largeBody      = 64 << 10 // of these only maxLargeChecks are checked
	maxLargeChecks = 5
)

// specURL names the document where a schema is named.
const specURL = "https://confman/openapi.json"

// sharedSpec is the document as this process checks by it.
var sharedSpec = sync.OnceValue(func() *apiSpec {
	d, err := compileSpec(openapiJSON)
	if err != nil {
		panic(err) // nothing can be tested
	}
	return d
})

// compileSpec compiles an OpenAPI document, and what the tests add to it.
func compileSpec(text []byte) (*apiSpec, error) {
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
	d := &apiSpec{doc: doc.(map[string]any), schemas: jsonschema.NewCompiler(), unrouted: map[int]*specResponse{}}
	d.schemas.DefaultDraft(jsonschema.Draft2020)
	d.schemas.AssertFormat()
	if err := d.schemas.AddResource(specURL, doc); err != nil {
		return nil, err
	}

	routes := map[string]*route{}
	for _, operations := range nativeEndpoints() {
		rt := operations[0]
		routes[rt.method+" "+strings.NewReplacer("{key...}", "{key}", "{$}", "").Replace(rt.pattern)] = rt
	}
	paths, _ := d.resolve("/paths")
	for path, item := range paths.(map[string]any) {
		p := &specPath{path: path, segments: strings.Split(path, "/")[1:], operations: map[string]*specOperation{}}
		d.paths = append(d.paths, p)
		for method := range item.(map[string]any) {
			if method == "parameters" {
				continue
			}
			name := strings.ToUpper(method) + " " + path
			op, err := d.compileOperation(name, "/paths/"+escapePointer(path)+"/"+method+"/responses", routes[name])
			if err != nil {
				return nil, fmt.Errorf("%s: %v", name, err)
			}
			p.operations[strings.ToUpper(method)] = op
			if method == "get" { // HEAD is answered in the same way, without a body
				head := &specOperation{"HEAD " + path, map[int]*specResponse{}}
				for status, a := range op.responses {
					head.responses[status] = &specResponse{a.headers, a.required, a.media, a.byParam, new(atomic.Int64)}
				}
				p.operations["HEAD"] = head
			}
		}
	}
	for _, status := range []int{400, 404, 405} {
		if d.unrouted[status], err = d.compileError(status, "- -"); err != nil {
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

// compileOperation compiles the answers of an operation, which stand at ptr.
func (d *apiSpec) compileOperation(name, ptr string, rt *route) (*specOperation, error) {
	op := &specOperation{name, map[int]*specResponse{}}
	all, _ := d.resolve(ptr)
	for status := range all.(map[string]any) {
		if status == "default" {
			continue
		}
		code, err := strconv.Atoi(status)
		if err != nil {
			return nil, fmt.Errorf("status %q", status)
		}
		if op.responses[code], err = d.compileResponse(ptr+"/"+status, code, name); err != nil {
			return nil, err
		}
	}
	if rt != nil {
		for _, status := range errorStatuses(rt, name) {
			if op.responses[status] != nil {
				continue
			}
			a, err := d.compileError(status, name)
			if err != nil {
				return nil, err
			}
			op.responses[status] = a
		}
	}

	for _, other := range alternateResponses {
		if !regexp.MustCompile(other.operations).MatchString(name) {
			continue
		}
		if op.responses[200] == nil { // the usual answer has no body
			op.responses[200] = &specResponse{headers: op.responses[204].headers, byParam: map[string]map[string]*specMedia{}, seen: new(atomic.Int64)}
		}
		a := op.responses[200]
		asking := name
		if other.param != "" {
			asking += "?" + other.param
		}
		forms := map[string]*specMedia{}
		for kind, schema := range other.forms {
			m, err := d.compileBody("/components/schemas/"+schema, 200, asking, kind)
			if err != nil {
				return nil, err
			}
			forms[kind] = m
		}
		if other.param == "" {
			maps.Copy(a.media, forms)
		} else {
			a.byParam[other.param] = forms
		}
	}
	return op, nil
}

// escapePointer escapes a segment of a JSON pointer.
func escapePointer(segment string) string {
	return strings.NewReplacer("~", "~0", "/", "~1").Replace(segment)
}

// resolve finds what a JSON pointer, or what it refers to, leads to, and where that really stands.
func (d *apiSpec) resolve(ptr string) (any, string) {
	var v any = d.doc
	for seg := range strings.SplitSeq(ptr[1:], "/") {
		m, _ := v.(map[string]any)
		v = m[strings.NewReplacer("~1", "/", "~0", "~").Replace(seg)]
	}
	if m, ok := v.(map[string]any); ok && len(m) == 1 {
		if ref, ok := m["$ref"].(string); ok {
			return d.resolve(strings.TrimPrefix(ref, "#"))
		}
	}
	return v, ptr
}

// compileResponse compiles the response at ptr, an operation's answer with a good status.
func (d *apiSpec) compileResponse(ptr string, status int, name string) (*specResponse, error) {
	v, ptr := d.resolve(ptr)
	response, ok := v.(map[string]any)
	if !ok {
		return nil, fmt.Errorf("openapi.json has no %s", ptr)
	}
	a := &specResponse{map[string]*jsonschema.Schema{}, nil, map[string]*specMedia{}, map[string]map[string]*specMedia{}, new(atomic.Int64)}
	headers, _ := response["headers"].(map[string]any)
	for name := range headers {
		h, at := d.resolve(ptr + "/headers/" + name)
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
		m, err := d.compileBody(ptr+"/content/"+escapePointer(kind)+"/schema", status, name, kind)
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

// compileError is what is known of an error with a status.
func (d *apiSpec) compileError(status int, name string) (*specResponse, error) {
	a, err := d.compileResponse("/components/responses/Failure", status, name)
	if err != nil {
		return nil, err
	}
	a.required = []string{"X-Correlation-Id"} // the request may have been refused before there was more to say
	return a, nil
}

// compileBody compiles the schema at ptr for a body of an operation's answer.
func (d *apiSpec) compileBody(ptr string, status int, name, kind string) (m *specMedia, err error) {
	m = newMedia(status, name, kind)
	m.schema, err = d.compile(ptr)
	return m, err
}

func newMedia(status int, name, kind string) *specMedia {
	m := &specMedia{extraHeaders: map[string]*regexp.Regexp{}}
	for _, h := range extraHeaderRules {
		if m.extraHeaders[h.name] != nil || !regexp.MustCompile(h.answers).MatchString(fmt.Sprint(status, " ", name, " ", kind)) {
			continue
		}
		m.extraHeaders[h.name] = regexp.MustCompile("^(" + h.value + ")$")
		if h.always {
			m.required = append(m.required, h.name)
		}
	}
	return m
}

func (d *apiSpec) compile(ptr string) (*jsonschema.Schema, error) {
	return d.schemas.Compile(specURL + "#" + ptr)
}

// findPath finds the path of the document that a request target belongs to, or nil. It cleans nothing, like the program. A key's / may be escaped or not.
func (d *apiSpec) findPath(target string) *specPath {
	path := targetPath(target)
	if !strings.HasPrefix(path, "/") {
		return nil
	}
	segs := strings.Split(path[1:], "/")
	for i := range segs {
		if name, err := url.PathUnescape(segs[i]); err == nil {
			segs[i] = name
		}
	}
	var found *specPath
	literals := -1 // in found; /namespaces/{ns}/keys rather than what would take keys for a name
	for _, p := range d.paths {
		if n := p.match(segs); n > literals {
			found, literals = p, n
		}
	}
	return found
}

// targetPath is the path of a request target, which may name a scheme and a host, too.
func targetPath(target string) string {
	if u, err := url.ParseRequestURI(target); err == nil {
		return u.EscapedPath()
	}
	path, _, _ := strings.Cut(target, "?")
	return path
}

// match returns how many literal segments of p are in segs, -1 if segs are not of p.
func (p *specPath) match(segs []string) (literals int) {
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

// netHTTPStatuses are the statuses with which net/http refuses what is no request.
var netHTTPStatuses = []int{400, 417, 431, 501, 505}

// check returns what the document does not allow in an answer.
func (d *apiSpec) check(method, target string, a *httpResponse) error {
	if a.status < 200 || strings.HasPrefix(targetPath(target), consulPrefix) {
		return nil // the answer is still to come, or it is Consul's API, which docs/consul.md describes
	}
	kind, _, err := mime.ParseMediaType(cmp.Or(a.header.Get("Content-Type"), noBody))
	if err != nil {
		return fmt.Errorf("Content-Type %q: %v", a.header.Get("Content-Type"), err)
	}
	if a.header["X-Correlation-Id"] == nil && (kind == "text/plain" || kind == noBody) && slices.Contains(netHTTPStatuses, a.status) {
		return nil
	}
	p := d.findPath(target)
	var is *specResponse
	switch {
	case p != nil && p.operations[method] != nil:
		is = p.operations[method].responses[a.status]
	case a.status == http.StatusBadRequest, a.status == http.StatusNotFound && p == nil, a.status == http.StatusMethodNotAllowed && p != nil:
		is = d.unrouted[a.status]
	}
	if is == nil {
		return fmt.Errorf("status %d is not documented", a.status)
	}
	is.seen.Add(1)
	m := is.mediaTypes(target)[kind]
	if m == nil {
		return fmt.Errorf("a body of type %s is not documented", kind)
	}

	required := slices.Concat(is.required, m.required)
	if strings.HasPrefix(targetPath(target), "/api/") { // the description of errors is shared with other paths
		required = append(required, "Confman-Node", "Confman-Revision")
	}
	for _, name := range required {
		if a.header[name] == nil {
			return fmt.Errorf("the header %s is missing", name)
		}
	}
	for name := range a.header {
		if is.headers[name] == nil && m.extraHeaders[name] == nil {
			return fmt.Errorf("the header %s is not documented", name)
		}
	}
	n := m.seen.Add(1)
	if n > sampleAfter && n%sampleInterval != 0 || n > maxLargeChecks && len(a.body) > largeBody {
		return nil
	}
	if err := is.checkHeaderValues(m, a.header); err != nil {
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

// mediaTypes returns what an answer to a target may be, by media type.
func (is *specResponse) mediaTypes(target string) map[string]*specMedia {
	_, query, _ := strings.Cut(target, "?")
	params, _ := url.ParseQuery(query) // what it does not understand has asked for nothing
	for param, forms := range is.byParam {
		isOff := slices.Contains(boolParams, param) && params.Get(param) != "" && !isTrue(params.Get(param))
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

// checkHeaderValues checks the values of headers.
func (is *specResponse) checkHeaderValues(m *specMedia, header http.Header) error {
	for name, values := range header {
		said := strings.Join(values, ", ")
		if is.headers[name] == nil {
			if !m.extraHeaders[name].MatchString(said) {
				return fmt.Errorf("the header %s: %q is not %v", name, said, m.extraHeaders[name])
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
	i := slices.IndexFunc(problemKinds, func(k *problemKind) bool { return k.slug == slug })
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
func documented(method, target string, a *httpResponse) error {
	return recordViolation(method, target, a.status, sharedSpec().check(method, target, a))
}

// documentedEvent checks the data of an event of a stream.
func documentedEvent(data string) error {
	d := sharedSpec()
	if n := d.events.Add(1); n > sampleAfter && n%sampleInterval != 0 {
		return nil
	}
	v, err := jsonschema.UnmarshalJSON(strings.NewReader(data))
	if err == nil {
		err = d.event.Validate(v)
	}
	return recordViolation("GET", "an event", 200, err)
}

func recordViolation(method, target string, status int, err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("not as openapi.json says: %s %s: %d: %w", method, truncate(target, 200), status, err)
	undocumented.Lock()
	defer undocumented.Unlock()
	if len(undocumented.all) < 20 {
		undocumented.all = append(undocumented.all, err)
	}
	return err
}
