// This file checks openapi.json against the server's routes, headers and errors. It also holds the
// validator that checks the responses received by all other tests against the spec.

package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"errors"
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
	"github.com/google/jsonschema-go/jsonschema"
)

// TestOpenAPIRoutes checks that the route table and the spec agree on each operation's parameters,
// authentication and example body.
func TestOpenAPIRoutes(t *testing.T) {
	t.Parallel()
	spec := sharedSpec()
	type row struct {
		Params, Security string
		Example          any
	}
	inServer, inSpec := map[string]row{}, map[string]row{}
	for _, operations := range nativeEndpoints() {
		rt := operations[0]
		name := specName(rt)
		names := acceptedParams(operations...)
		for _, m := range regexp.MustCompile(`\{(\w+)`).FindAllStringSubmatch(rt.pattern, -1) {
			names = append(names, "path "+m[1])
		}
		slices.Sort(names)
		r := row{Params: strings.Join(names, ", "), Security: `[{"ApiKey":[]},{"Bearer":[]}]`}
		if rt.role == rolePublic {
			r.Security = "[]"
		}
		if rt.example != "" {
			var err error
			if r.Example, err = decodeAny([]byte(rt.example)); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		inServer[name] = r
	}
	for _, p := range spec.paths {
		item := "/paths/" + escapePointer(p.path)
		for method, op := range p.operations {
			if method == "HEAD" {
				continue
			}
			ptr := item + "/" + strings.ToLower(method)
			var names []string
			for _, list := range []string{item + "/parameters", ptr + "/parameters"} {
				all, _ := spec.resolve(list)
				params, _ := all.([]any)
				for _, param := range params {
					m := param.(map[string]any)
					if ref, ok := m["$ref"].(string); ok {
						v, _ := spec.resolve(strings.TrimPrefix(ref, "#"))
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
			security, _ := spec.resolve(ptr + "/security")
			text, err := json.Marshal(security)
			if err != nil {
				t.Fatal(err)
			}
			example, _ := spec.resolve(ptr + "/requestBody/content/application~1json/example")
			inSpec[op.name] = row{strings.Join(names, ", "), string(text), example}
		}
	}
	if diff := gocmp.Diff(inServer, inSpec); diff != "" {
		t.Errorf("routes differ (-server +spec):\n%s", diff)
	}
}

// TestOpenAPIExamples sends each example body as Swagger UI would. Trying out an example must never
// store garbage.
func TestOpenAPIExamples(t *testing.T) {
	t.Parallel()
	n, spec := sharedCluster(t).nodes[0], sharedSpec()
	coveredBy := map[string]string{ // these change the cluster
		"PUT /api/v1/cluster/nodes/{id}": "TestScripts",
		"POST /api/v1/cluster/leader":    "TestScripts",
		"POST /api/v1/login":             "TestOIDCLogin",
	}
	for _, p := range spec.paths {
		for method, op := range p.operations {
			ptr := "/paths/" + escapePointer(p.path) + "/" + strings.ToLower(method) + "/requestBody/content"
			all, _ := spec.resolve(ptr)
			types, _ := all.(map[string]any)
			for mediaType, m := range types {
				example := m.(map[string]any)["example"]
				compiled, err := spec.compile(ptr + "/" + escapePointer(mediaType) + "/schema")
				if err == nil {
					err = compiled.Validate(example)
				}
				if err != nil {
					t.Errorf("%s: invalid %s example: %v", op.name, mediaType, err)
				}
				body, ok := example.(string)
				target := strings.NewReplacer("{ns}", "examples", "{key}", "k", "{name}", "examples").Replace(p.path)
				if ok {
					// Without ?raw, a text body must be rejected rather than stored.
					resp := n.request(t, method, target, body, "Content-Type", mediaType)
					if resp.status != http.StatusBadRequest || !strings.Contains(string(resp.body), "raw") {
						t.Errorf("%s, %s example without ?raw: got %v, want a 400 that mentions raw", op.name, mediaType, resp)
					}
					target += "?raw"
				} else if text, err := json.Marshal(example); err != nil {
					t.Fatal(err)
				} else {
					body = string(text)
				}
				if coveredBy[op.name] != "" {
					continue
				}
				if resp := n.request(t, method, target, body, "Content-Type", mediaType); resp.status/100 != 2 {
					t.Errorf("%s, %s example: got %v, want 2xx", op.name, mediaType, resp)
				}
			}
		}
	}
}

// TestOpenAPIProblems checks that the spec and problemKinds list every error type that a client can
// receive.
func TestOpenAPIProblems(t *testing.T) {
	t.Parallel()
	var known []string
	for _, k := range problemKinds {
		known = append(known, fmt.Sprintf("%s (%d)", k.slug, k.status))
	}
	slices.Sort(known)
	var inServer []string
	for _, m := range regexp.MustCompile(`problemKind\{slug: "([a-z-]+)", status: (\d+)`).FindAllStringSubmatch(sources(t, false), -1) {
		if m[1] != errClientClosed.slug { // never reaches a client
			inServer = append(inServer, fmt.Sprintf("%s (%s)", m[1], m[2]))
		}
	}
	slices.Sort(inServer)
	description, _ := sharedSpec().resolve("/components/schemas/Problem/properties/type/description")
	same(t, "problemKinds", inServer, known)
	same(t, "error types", inServer, found(description.(string), `([a-z-]+ \(\d+\))`))
}

// TestOpenAPIHeaders checks that the spec lists exactly the request headers that the server reads,
// and that it has no unused components.
func TestOpenAPIHeaders(t *testing.T) {
	t.Parallel()
	inServer := map[string]bool{}
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") || name == "http_consul.go" {
			continue
		}
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`\br\.Header(?:\[|\.Get\(|\.Values\()"([^"]+)"`).FindAllSubmatch(text, -1) {
			inServer[string(m[1])] = true
		}
	}
	inSpec := map[string]bool{
		// These are security schemes.
		"X-Api-Key": true, "Authorization": true,
		// Accept is expressed through the media types of responses.
		"Accept": true,
		// These are covered in prose.
		"Content-Encoding": true, "X-Forwarded-For": true, "Traceparent": true,
	}
	spec := sharedSpec()
	params, _ := spec.resolve("/components/parameters")
	for _, p := range params.(map[string]any) {
		if p := p.(map[string]any); p["in"] == "header" {
			inSpec[http.CanonicalHeaderKey(p["name"].(string))] = true
		}
	}
	if diff := gocmp.Diff(inServer, inSpec); diff != "" {
		t.Errorf("request headers differ (-server +spec):\n%s", diff)
	}
	// Every component must be referenced, or be the schema of an alternate response.
	var parsed struct{ Components map[string]map[string]any }
	if err := json.Unmarshal(openapiJSON, &parsed); err != nil {
		t.Fatal(err)
	}
	alternate := map[string]bool{}
	for _, alt := range alternateResponses {
		for _, schema := range alt.schemas {
			alternate[schema] = true
		}
	}
	for _, kind := range []string{"parameters", "headers", "responses", "schemas", "securitySchemes"} {
		for name := range parsed.Components[kind] {
			ref := fmt.Sprintf(`"#/components/%s/%s"`, kind, name)
			if kind == "securitySchemes" {
				ref = fmt.Sprintf(`{"%s": []}`, name)
			}
			if !bytes.Contains(openapiJSON, []byte(ref)) && !alternate[name] {
				t.Errorf("components/%s/%s is unused", kind, name)
			}
		}
	}
}

// publishedSpec returns the spec as clients see it, without the constraints that compileSpec adds.
func publishedSpec(t *testing.T) *apiSpec {
	t.Helper()
	doc, err := decodeAny(openapiJSON)
	if err != nil {
		t.Fatal(err)
	}
	return &apiSpec{doc: doc.(map[string]any)}
}

// TestOpenAPIGenerators checks what client generators depend on: each operation has one response
// type, later releases can extend that type, and every error is a Problem. TestClients runs the
// generators themselves.
func TestOpenAPIGenerators(t *testing.T) {
	t.Parallel()
	spec := publishedSpec(t)

	// Generators create a type for each component, and some of them ignore case.
	names := map[string]string{}
	for _, kind := range []string{"parameters", "responses", "schemas"} {
		all, _ := spec.resolve("/components/" + kind)
		for name := range all.(map[string]any) {
			lower := strings.ToLower(name)
			if names[lower] != "" {
				t.Errorf("components/%s/%s collides with a name in components/%s", kind, name, names[lower])
			}
			names[lower] = kind
		}
	}

	paths, _ := spec.resolve("/paths")
	for path, item := range paths.(map[string]any) {
		for method, operation := range item.(map[string]any) {
			if method == "parameters" {
				continue
			}
			// They also name types after each operation.
			id := operation.(map[string]any)["operationId"].(string)
			for _, suffix := range []string{"Response", "Params"} {
				if kind := names[strings.ToLower(id+suffix)]; kind != "" {
					t.Errorf("the type %s%s collides with a name in components/%s", id, suffix, kind)
				}
			}
			ptr := "/paths/" + escapePointer(path) + "/" + method + "/responses"
			all, _ := spec.resolve(ptr)
			types := map[string]bool{}
			for status := range all.(map[string]any) {
				content, ptr := spec.resolve(ptr + "/" + status)
				mediaTypes, _ := content.(map[string]any)["content"].(map[string]any)
				for mediaType := range mediaTypes {
					schema := mediaTypes[mediaType].(map[string]any)["schema"]
					if status != "default" {
						types[fmt.Sprint(schema)] = true
					}
					spec.checkResponseSchema(t, ptr+"/content/"+escapePointer(mediaType)+"/schema", schema)
				}
			}
			if failure := all.(map[string]any)["default"]; fmt.Sprint(failure) != "map[$ref:#/components/responses/Failure]" {
				t.Errorf("%s %s: default response is %v, want Failure", method, path, failure)
			}
			if len(types) > 1 {
				t.Errorf("%s %s: got response types %v, want one", method, path, slices.Collect(maps.Keys(types)))
			}
		}
	}
}

// checkResponseSchema reports schema features that would break client generation, or cause a
// generated client to reject responses from a later release.
func (spec *apiSpec) checkResponseSchema(t *testing.T, ptr string, v any) {
	t.Helper()
	schema, ok := v.(map[string]any)
	if !ok {
		t.Errorf("%s is %v, want an object", ptr, v)
		return
	}
	for keyword, value := range schema {
		switch keyword {
		case "description", "required":
		case "type":
			if _, ok := value.(string); !ok {
				t.Errorf("%s has types %v, want one", ptr, value)
			}
		case "format":
		case "additionalProperties":
			if value != true {
				t.Errorf("%s must allow additional properties", ptr)
			}
		case "properties":
			for name, property := range value.(map[string]any) {
				spec.checkResponseSchema(t, ptr+"/properties/"+name, property)
			}
		case "items":
			spec.checkResponseSchema(t, ptr+"/items", value)
		case "oneOf":
			variants := value.([]any)
			if len(variants) != 2 || fmt.Sprint(variants[1]) != "map[type:null]" {
				t.Errorf("%s has oneOf %v, want one schema and null", ptr, value)
			}
			spec.checkResponseSchema(t, ptr+"/oneOf/0", variants[0])
		case "$ref":
			target, ptr := spec.resolve(strings.TrimPrefix(value.(string), "#"))
			spec.checkResponseSchema(t, ptr, target)
		default:
			t.Errorf("%s uses %s; move it to testdata/strict.json", ptr, keyword)
		}
	}
	if schema["type"] == "integer" && schema["format"] != "int64" {
		t.Errorf("%s is an integer without format int64", ptr)
	}
	if schema["type"] == "array" && schema["items"] == nil {
		t.Errorf("%s is an array without items", ptr)
	}
}

// TestOpenAPIValidator checks that the validator accepts real responses and rejects each of them
// after a single mutation.
func TestOpenAPIValidator(t *testing.T) {
	t.Parallel()
	spec, err := compileSpec(openapiJSON)
	if err != nil {
		t.Fatal(err)
	}
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "k", "v"))
	s := newReadOnlyServer(w)
	serve := func(method, target, key string) *httpResponse {
		r, rec := httptest.NewRequest(method, target, nil), httptest.NewRecorder()
		r.Header.Set("X-API-Key", key)
		s.ServeHTTP(rec, r)
		if method == http.MethodHead {
			rec.Body.Reset() // as net/http would
		}
		return &httpResponse{rec.Code, rec.Header(), rec.Body.Bytes()}
	}
	const (
		entry   = "/api/v1/config/app/%6b?stale"
		ready   = "/health/ready"
		unknown = "/nowhere"
	)
	header := func(name, value string) func(*httpResponse) {
		return func(resp *httpResponse) {
			resp.header.Del(name)
			if value != "" {
				resp.header.Set(name, value)
			}
		}
	}
	body := func(old, new string) func(*httpResponse) {
		return func(resp *httpResponse) {
			changed := strings.Replace(string(resp.body), old, new, 1)
			if changed == string(resp.body) {
				t.Errorf("%q not found in %s", old, resp.body)
			}
			resp.body = []byte(changed)
		}
	}
	status := func(n int) func(*httpResponse) { return func(resp *httpResponse) { resp.status = n } }
	for _, tt := range []struct {
		method, target, key string
		name, wantErr       string
		mutate              func(*httpResponse)
	}{
		{"GET", entry, adminKey, "extra field", "additional properties", body(`{`, `{"more":1,`)},
		{"GET", entry, adminKey, "missing field", "missing properties", body(`"type":"string",`, ``)},
		{"GET", entry, adminKey, "wrong field type", `want "string"`, body(`"value":"v"`, `"value":1`)},
		{"GET", entry, adminKey, "invalid time", "updatedAt", body(`"updatedAt":"`, `"updatedAt":"on `)},
		{"GET", entry, adminKey, "invalid JSON", "not JSON", body(`}`, ``)},
		{"GET", entry, adminKey, "unlisted status", "status 202", status(202)},
		{"GET", entry, adminKey, "error status with a success body", "type application/json", func(resp *httpResponse) {
			resp.status = 404
			resp.header.Del("ETag")
			resp.header.Del("Vary")
		}},
		{"GET", entry, adminKey, "304 with a body", "type application/json", status(304)},
		{"GET", entry, adminKey, "no ETag", "Etag is missing", header("ETag", "")},
		{"GET", entry, adminKey, "weak ETag", "header Etag", header("ETag", `W/"1"`)},
		{"GET", entry, adminKey, "no node", "Confman-Node is missing", header("Confman-Node", "")},
		{"GET", entry, adminKey, "no revision", "Confman-Revision is missing", header("Confman-Revision", "")},
		{"GET", entry, adminKey, "no staleness", "Confman-Staleness-Ms is missing", header("Confman-Staleness-Ms", "")},
		{"GET", entry, adminKey, "no correlation ID", "X-Correlation-Id is missing", header("X-Correlation-Id", "")},
		{"GET", entry, adminKey, "extra header", "Confman-Other is not documented", header("Confman-Other", "1")},
		{"GET", entry, adminKey, "wrong media type", "type text/html", header("Content-Type", "text/html")},
		{"GET", entry, adminKey, "no media type", "type -/-", header("Content-Type", "")},
		{"HEAD", entry, adminKey, "extra header", "Confman-Other is not documented", header("Confman-Other", "1")},
		{"HEAD", entry, adminKey, "unlisted status", "status 202", status(202)},
		{"GET", entry, "", "wrong problem type", "has status", body(`errors/unauthorized`, `errors/forbidden`)},
		{"GET", entry, "", "no problem type", "missing properties", body(`"type":"https://confman/errors/unauthorized",`, ``)},
		{"GET", entry, "", "outcome on a read", "outcome", body(`{`, `{"outcome":"not-applied",`)},
		{"GET", entry, "", "no challenge", "Www-Authenticate is missing", header("WWW-Authenticate", "")},
		{"GET", entry, "", "status differs from body", "has status", func(resp *httpResponse) {
			resp.status = 403
			resp.header.Del("WWW-Authenticate")
		}},
		{"DELETE", entry, "", "no outcome on a write", "outcome is <nil>", body(`,"outcome":"not-applied"`, ``)},
		{"DELETE", entry, "", "wrong outcome on a write", "outcome is unknown",
			body(`"outcome":"not-applied"`, `"outcome":"unknown"`)},
		{"GET", "/api/v1/config/app?stale", adminKey, "extra nested field", "additional properties",
			body(`"items":[{`, `"items":[{"more":1,`)},
		{"GET", "/api/v1/audit/app?stale", adminKey, "unknown action", "enum", body(`config.set`, `config.get`)},
		{"GET", "/openapi.json", "", "no CSP", "Content-Security-Policy is missing", header("Content-Security-Policy", "")},
		{"GET", ready, "", "200 with a not-ready body", "", func(resp *httpResponse) { resp.status = 200 }},
		{"GET", unknown, "", "200 for an unknown path", "status 200", status(200)},
		{"POST", entry, adminKey, "no Allow", "Allow is missing", header("Allow", "")},
		{"POST", entry, adminKey, "404 for an unsupported method", "status 404", status(404)},
	} {
		resp := serve(tt.method, tt.target, tt.key)
		if err := spec.check(tt.method, tt.target, resp); err != nil {
			t.Errorf("%s %s: %v (%v, %v)", tt.method, tt.target, err, resp, resp.header)
			continue
		}
		tt.mutate(resp)
		if err := spec.check(tt.method, tt.target, resp); err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s %s, %s: got %v, want an error containing %q", tt.method, tt.target, tt.name, err, tt.wantErr)
		}
	}
}

// TestOpenAPISampling checks that invalid responses are still caught once the validator has
// switched to sampling.
func TestOpenAPISampling(t *testing.T) {
	t.Parallel()
	spec, err := compileSpec(openapiJSON)
	if err != nil {
		t.Fatal(err)
	}
	good := &httpResponse{200, http.Header{
		"Content-Type": {"application/json"}, "X-Correlation-Id": {"x"}, "Cache-Control": {"no-store"},
	}, []byte(`{"status":"healthy"}`)}
	bad := &httpResponse{200, good.header, []byte(`{"status":"ill"}`)}
	rejected := 0
	for range sampleAfter {
		if err := spec.check("GET", "/health", good); err != nil {
			t.Fatal(err)
		}
	}
	for range 10 * sampleInterval {
		if spec.check("GET", "/health", bad) != nil {
			rejected++
		}
	}
	if rejected != 10 {
		t.Errorf("rejected %d of %d invalid responses, want 10", rejected, 10*sampleInterval)
	}
}

// checkStatuses runs on the cluster of TestScripts. It provokes the errors that all operations
// share, and reports any other documented status below 500 that this process has not seen.
// scopedKey is an API key without access to the namespace "statuses".
func checkStatuses(t *testing.T, c *cluster, scopedKey string) {
	t.Helper()
	spec, leader := sharedSpec(), c.leader()
	// Scripts cannot send this request, because they do not know the leader's ID.
	resp := leader.request(t, "POST", "/api/v1/cluster/leader", `{"node":"`+leader.id+`"}`)
	if resp.status != http.StatusOK {
		t.Errorf("transferring leadership to the leader: got %v, want 200", resp)
	}
	leader.request(t, "GET", "/api/v1/cluster", "") // request validates the response
	const otherClient = "127.0.0.9"
	// These statuses are covered outside the scripts, as is the 410 for a trimmed audit log.
	coveredBy := map[string]string{
		"200 PUT /api/v1/cluster/nodes/{id}":    "the membership tests",
		"201 PUT /api/v1/cluster/nodes/{id}":    "the membership tests",
		"204 DELETE /api/v1/cluster/nodes/{id}": "the membership tests",
		"409 DELETE /api/v1/cluster/nodes/{id}": "the membership tests",
		"409 POST /api/v1/cluster/leader":       "the membership tests",
		"304 GET /":                             "TestUIRevalidation",
		"304 GET /console/{file}":               "TestUIRevalidation",
		"412 PUT /api/v1/keys/{name}":           "TestConditionsWithoutETag",
		"412 DELETE /api/v1/keys/{name}":        "TestConditionsWithoutETag",
		"412 PUT /api/v1/cluster/nodes/{id}":    "TestConditionsWithoutETag",
		"412 DELETE /api/v1/cluster/nodes/{id}": "TestConditionsWithoutETag",
		"412 POST /api/v1/cluster/leader":       "TestConditionsWithoutETag",
		"412 DELETE /api/v1/reverts/{revision}": "TestConditionsWithoutETag",
		"422 DELETE /api/v1/config/{ns}/{key}":  "TestRulesExemption",
		"409 PUT /api/v1/config/{ns}/{key}":     "TestServerSideEncryption",
		"200 POST /api/v1/redact/{ns}":          "the redact script",
		"404 POST /api/v1/redact/{ns}":          "the redact script",
		"412 POST /api/v1/redact/{ns}":          "the redact script",
		"409 POST /api/v1/redact/{ns}":          "TestRedactCluster",
		"200 POST /api/v1/login":                "TestOIDCLogin",
		"409 POST /api/v1/login":                "TestOIDCLogin",
		"204 DELETE /api/v1/login":              "TestSignOut",
		"304 GET /api/v1/rollouts":              "TestBriefLists",
		"304 GET /api/v1/programs":              "TestBriefLists",
		"303 GET /login":                        "TestOIDCLogin",
		"303 GET /login/callback":               "TestOIDCLogin",
	}
	fill := strings.NewReplacer(
		"{ns}", "statuses", "{key}", "k", "{file}", "page.js", "{id}", "node9", "{name}", "k", "{revision}", "1")
	for _, p := range spec.paths {
		for method, op := range p.operations {
			for status, declared := range op.responses {
				r := &rawRequest{node: leader, method: method, target: fill.Replace(p.path)}
				r.header = []string{"X-API-Key: " + adminKey}
				switch status {
				case http.StatusTemporaryRedirect:
					r.node = c.nodes[2]
				case http.StatusBadRequest:
					r.target += "?unknown"
					if p.path == callbackPath { // ignores unknown parameters
						r.target += "=%zz"
					}
				case http.StatusUnauthorized:
					r.header = nil
				case http.StatusForbidden:
					if acceptsAnyKey(op.name) {
						continue // covered by TestJWTAuth and TestOIDCLogin
					}
					r.header[0] = "X-API-Key: " + scopedKey
				case http.StatusTooManyRequests:
					if p.path == callbackPath {
						continue // covered by TestOIDCLogin
					}
					if onMacOS {
						continue // limiting the only address would turn every later 401 into a 429
					}
					r.from, r.header[0] = otherClient, "X-API-Key: "+wrongKey
				case http.StatusRequestEntityTooLarge:
					r.header = append(r.header, "Content-Length: 999999999")
				case http.StatusUnsupportedMediaType:
					r.header = append(r.header, "Content-Encoding: gzip")
					r.body = []byte("{}")
				default:
					name := fmt.Sprintf("%d %s", status, op.name)
					exempt := method == "HEAD" || status >= 500 || status == http.StatusGone || coveredBy[name] != ""
					if !exempt && declared.seen.Load() == 0 {
						t.Errorf("no script covers the documented response %s; add it to testdata/api/statuses.txt", name)
					}
					continue
				}
				resp, err := r.send()
				// The rate limit allows a number of failed authentications per minute.
				for status == http.StatusTooManyRequests && err == nil && resp.status == http.StatusUnauthorized {
					resp, err = r.send()
				}
				if err != nil || resp.status != status {
					t.Errorf("%s %s: got %v, want %d (%v)", method, r.target, resp, status, err)
				}
			}
		}
	}
}

// TestSwagger fetches Swagger UI and its assets, with and without compression.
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
	assets := regexp.MustCompile(`(?:src|href)="([^"]*)"`).FindAllStringSubmatch(page, -1)
	for _, m := range assets {
		got := get("/"+m[1], "br, gzip") // URLs are relative, so the page works under any prefix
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
			t.Errorf("%s: got %d, %d bytes, headers %v; want 200 with content and nosniff", m[1], got.Code, len(text), got.Header())
		}
	}
	if len(assets) != 4 {
		t.Errorf("got assets %q, want 4", assets)
	}
	if rec := get("/swagger/swagger-ui.js", ""); rec.Code != http.StatusNotFound {
		t.Errorf("unused asset: got status %d, want 404", rec.Code)
	}
	if rec := get("/openapi.json", ""); !bytes.Equal(rec.Body.Bytes(), openapiJSON) {
		t.Errorf("/openapi.json: got %d bytes, want the embedded file", rec.Body.Len())
	}
}

// An apiSpec is openapi.json, compiled for validating responses.
type apiSpec struct {
	doc      map[string]any
	schemas  map[string]*jsonschema.Resolved // by their text; only one goroutine at a time may call compile
	paths    []*specPath
	unrouted map[int]*specResponse // 400, 404 and 405 for requests that match no operation
	event    *jsonschema.Resolved
	events   atomic.Int64
}

// A specPath is one entry of the spec's paths object.
type specPath struct {
	path       string
	segments   []string
	operations map[string]*specOperation // by method, including HEAD
}

// A specOperation is one method on one path.
type specOperation struct {
	name      string // "GET /api/v1/namespaces"
	responses map[int]*specResponse
}

// A specResponse describes an operation's responses with one status code.
type specResponse struct {
	headers  map[string]*jsonschema.Resolved
	required []string
	media    map[string]*specMedia            // by media type, or noBody
	byParam  map[string]map[string]*specMedia // replaces media if that query parameter is set
	seen     *atomic.Int64
}

// A specMedia describes a response in one media type.
type specMedia struct {
	schema       *jsonschema.Resolved      // nil if there is no body
	extraHeaders map[string]*regexp.Regexp // allowed values of headers that the spec omits
	required     []string                  // extraHeaders that must be present
	seen         atomic.Int64
}

// noBody is the placeholder media type of a response without a body.
const noBody = "-/-"

// alternateResponses lists the success responses that a query parameter selects. An empty param
// means that the Accept header selects the response instead.
var alternateResponses = []struct {
	operations, param string            // operations is a regular expression
	schemas           map[string]string // schema names by media type
}{
	{`^GET /api/v1/config/{ns}/{key}$`, "raw", map[string]string{"text/plain": "Text", "application/json": "Anything"}},
	{`^GET /api/v1/config/{ns}$`, "raw", map[string]string{"text/plain": "Text"}},
	{`^GET /api/v1/config/{ns}$`, "format", map[string]string{"application/json": "Anything", "text/plain": "Text"}},
	{`^GET /api/v1/config/{ns}$`, "map", map[string]string{"application/json": "Settings"}},
	{`^GET /api/v1/config/{ns}$`, "diff", map[string]string{"application/json": "DifferencePage", "text/plain": "Text"}},
	{`^[^G]\w+ /api/v1/(config/|batch/|proposals/.*/approve)`, "dry-run", map[string]string{"application/json": "DifferencePage", "text/plain": "Text"}},
	{`^GET /api/v1/namespaces/{ns}/keys$`, "", map[string]string{"text/plain": "Text"}},
	{`^GET /api/v1/audit`, "", map[string]string{"text/event-stream": "Text"}},
}

// extraErrorStatuses lists each operation's error statuses beyond those that errorStatuses derives
// from its route.
var extraErrorStatuses = map[string][]int{
	"GET /api/v1/config/{ns}/{key}":     {404, 410, 412},
	"PUT /api/v1/config/{ns}/{key}":     {409, 412, 422},
	"DELETE /api/v1/config/{ns}/{key}":  {404, 409, 412, 422},
	"GET /api/v1/config/{ns}":           {404, 409, 410, 412},
	"PUT /api/v1/config/{ns}":           {404, 409, 410, 412, 422},
	"PATCH /api/v1/config/{ns}":         {404, 409, 410, 412, 422},
	"POST /api/v1/batch/{ns}":           {409, 412, 422},
	"GET /api/v1/namespaces/{ns}":       {404, 412},
	"PUT /api/v1/namespaces/{ns}":       {412},
	"DELETE /api/v1/namespaces/{ns}":    {404, 409, 412},
	"GET /api/v1/namespaces/{ns}/keys":  {404, 410, 412},
	"GET /api/v1/audit/{ns}":            {404, 410},
	"GET /api/v1/variables":             {404, 409, 410, 412},
	"GET /api/v1/audit":                 {410},
	"POST /api/v1/redact/{ns}":          {404, 409, 412},
	"GET /api/v1/verify":                {410},
	"DELETE /api/v1/reverts/{revision}": {404, 412},
	"PUT /api/v1/keys/{name}":           {404, 409, 412, 422},
	"DELETE /api/v1/keys/{name}":        {404, 409, 412},
	"PUT /api/v1/cluster/nodes/{id}":    {409, 412, 422},
	"DELETE /api/v1/cluster/nodes/{id}": {404, 409, 412},
	"POST /api/v1/cluster/leader":       {404, 409, 412},
	"POST /api/v1/login":                {403, 409},
	"DELETE /api/v1/login":              {409},
	"GET /login":                        {404},
	"GET /login/callback":               {403, 429},
	"GET /api/v1/backup":                {507},
	"GET /console/{file}":               {404},
	"GET /swagger/{file}":               {404},

	"GET /api/v1/namespaces/{ns}/programs": {404},
	"GET /api/v1/namespaces/{ns}/readers":  {404},

	"GET /api/v1/proposals/{id}":          {404},
	"DELETE /api/v1/proposals/{id}":       {404, 412},
	"POST /api/v1/proposals/{id}/approve": {404, 409, 412, 422},
}

// specName returns a route's method and path as the spec writes them.
func specName(rt *route) string {
	return rt.method + " " + strings.NewReplacer("{key...}", "{key}", "{$}", "").Replace(rt.pattern)
}

// errorStatuses returns the error statuses that an operation may return.
func errorStatuses(rt *route, name string) []int {
	all := append([]int{400, 413, 415, 500}, extraErrorStatuses[name]...)
	if rt.role != rolePublic {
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

// acceptsAnyKey reports whether every valid API key may call an operation. Such an operation
// returns 403 only for a JWT or an SSO login that matches no key.
func acceptsAnyKey(name string) bool {
	return slices.ContainsFunc(nativeRoutes(), func(rt route) bool {
		if strings.Replace(name, "HEAD ", "GET ", 1) != specName(&rt) {
			return false
		}
		if rt.role == roleReader {
			return rt.scope == ownNamespaces || rt.scope == noNamespace || rt.scope == ownSession
		}
		return rt.role == rolePublic
	})
}

// problemKinds lists the errors that a client can receive.
var problemKinds = []*problemKind{
	errBadRequest, errUnauthorized, errForbidden, errNotFound, errMethodNotAllowed, errConflict,
	errGone, errPrecondition, errTooLarge, errUnsupportedMediaType, errInvalidValue,
	errTooManyRequests, errNotLeader, errNoLeader, errStaleRead, errBehind, errUnavailable,
	errOutcomeUnknown, errNoSpace, errInternal,
}

// extraHeaderRules covers the response headers that the spec omits or leaves optional. A rule gives
// a header's allowed values and the responses that it applies to, which are matched against strings
// such as "200 GET /api/v1/config/{ns}?raw text/plain".
var extraHeaderRules = []struct {
	name, value, responses string // value and responses are regular expressions
	required               bool
}{
	{"Allow", `[A-Z]+(, [A-Z]+)*`, `^405 `, true},
	{"Www-Authenticate", `Bearer realm="confman"`, `^401 `, true},
	{"Location", `https?://[^/]+/.*`, `^30[37] `, true},
	{"Retry-After", `[1-9][0-9]*`, `^(429|503|504) `, true},
	{"Etag", `"\d+"`, `^20[01] (GET|PUT) /api/v1/(config/{ns}/{key}(\?raw)?|namespaces/{ns}(/keys)?) `, true},
	{"Vary", `Accept`, ` /api/v1/(config/{ns}|namespaces/{ns}/keys|audit|batch|proposals/{id}/approve)`, false},
	{"Link", `<\?[^>]*>; rel="next"`, `^200 GET /api/\S+ text/plain$`, false},
	{"X-Accel-Buffering", `no`, ` text/event-stream$`, true},
	{"Content-Disposition", `attachment; filename="confman-[0-9]+[.]backup"`, ` application/octet-stream$`, true},
	{"X-Content-Type-Options", `nosniff`, `^200 \S+ /api/\S+ text/plain$`, true},
	{"X-Content-Type-Options", `nosniff`, staticResponses, true},
	{"Content-Security-Policy", `default-src 'none'; .*connect-src 'self'.*`, staticResponses, true},
	{"Referrer-Policy", `no-referrer`, `^((200|304) GET /(console/\S*)?|303 .*) `, true},
	{"Content-Encoding", `gzip`, `^200 GET /swagger/`, false},
	{"Cache-Control", `no-cache`, staticResponses, true},
	{"Cache-Control", `no-store, no-transform`, ` text/event-stream$`, true},
	{"Cache-Control", `no-store`, ``, true},
	{"Connection", `.*`, ``, false},
	{"Content-Length", `\d+`, ``, false},
	{"Content-Type", `.*`, ``, false},
	{"Date", `.*`, ``, false},
	{"Transfer-Encoding", `chunked`, ``, false},
}

const staticResponses = `^(200|304) GET /(console/\S*|swagger\S*|openapi.json)? `

// The validator checks the status, header names and media type of every response. Bodies and header
// values cost more, and load tests receive the same response thousands of times. So for each
// operation, status and media type it checks the first sampleAfter responses in full, and then one
// in every sampleInterval.
const (
	sampleAfter    = 50
	sampleInterval = 100
	largeBody      = 64 << 10 // larger bodies are checked only in the first maxLargeChecks responses
	maxLargeChecks = 5
)

// sharedSpec returns the compiled spec that all tests in this process share.
var sharedSpec = sync.OnceValue(func() *apiSpec {
	spec, err := compileSpec(openapiJSON)
	if err != nil {
		panic(err) // no test can run without it
	}
	return spec
})

// compileSpec compiles an OpenAPI document, tightened by testdata/strict.json and closeObjects.
func compileSpec(text []byte) (*apiSpec, error) {
	doc, err := decodeAny(text)
	if err != nil {
		return nil, err
	}
	strict, err := os.ReadFile("testdata/strict.json")
	if err != nil {
		return nil, err
	}
	patch, err := decodeAny(strict)
	if err != nil {
		return nil, fmt.Errorf("testdata/strict.json: %v", err)
	}
	doc = mergePatch(doc, patch)
	closeObjects(doc)
	spec := &apiSpec{doc: doc.(map[string]any), schemas: map[string]*jsonschema.Resolved{}, unrouted: map[int]*specResponse{}}

	routes := map[string]*route{}
	for _, operations := range nativeEndpoints() {
		rt := operations[0]
		routes[specName(rt)] = rt
	}
	paths, _ := spec.resolve("/paths")
	for path, item := range paths.(map[string]any) {
		p := &specPath{path: path, segments: strings.Split(path, "/")[1:], operations: map[string]*specOperation{}}
		spec.paths = append(spec.paths, p)
		for method := range item.(map[string]any) {
			if method == "parameters" {
				continue
			}
			name := strings.ToUpper(method) + " " + path
			op, err := spec.compileOperation(name, "/paths/"+escapePointer(path)+"/"+method+"/responses", routes[name])
			if err != nil {
				return nil, fmt.Errorf("%s: %v", name, err)
			}
			p.operations[strings.ToUpper(method)] = op
			if method == "get" { // HEAD returns the same responses, without a body
				head := &specOperation{"HEAD " + path, map[int]*specResponse{}}
				for status, resp := range op.responses {
					head.responses[status] = &specResponse{resp.headers, resp.required, resp.media, resp.byParam, new(atomic.Int64)}
				}
				p.operations["HEAD"] = head
			}
		}
	}
	for _, status := range []int{400, 404, 405} {
		if spec.unrouted[status], err = spec.compileError(status, "- -"); err != nil {
			return nil, err
		}
	}
	spec.event, err = spec.compile("/components/schemas/Event")
	return spec, err
}

// mergePatch applies a JSON merge patch (RFC 7396) to target.
func mergePatch(target, patch any) any {
	fields, ok := patch.(map[string]any)
	if !ok {
		return patch
	}
	object, ok := target.(map[string]any)
	if !ok {
		object = map[string]any{}
	}
	for name, value := range fields {
		if value == nil {
			delete(object, name)
			continue
		}
		object[name] = mergePatch(object[name], value)
	}
	return object
}

// closeObjects makes every object schema in v reject unknown fields.
func closeObjects(v any) {
	schema, _ := v.(map[string]any)
	for _, child := range schema {
		closeObjects(child)
	}
	if schema["type"] == "object" && schema["properties"] != nil && schema["additionalProperties"] == nil {
		schema["additionalProperties"] = false
	}
}

// compileOperation compiles the responses object at ptr, and adds the operation's errors and
// alternate responses.
func (spec *apiSpec) compileOperation(name, ptr string, rt *route) (*specOperation, error) {
	op := &specOperation{name, map[int]*specResponse{}}
	all, _ := spec.resolve(ptr)
	for status := range all.(map[string]any) {
		if status == "default" {
			continue
		}
		code, err := strconv.Atoi(status)
		if err != nil {
			return nil, fmt.Errorf("invalid status %q", status)
		}
		if op.responses[code], err = spec.compileResponse(ptr+"/"+status, code, name); err != nil {
			return nil, err
		}
	}
	if rt != nil {
		for _, status := range errorStatuses(rt, name) {
			if op.responses[status] != nil {
				continue
			}
			resp, err := spec.compileError(status, name)
			if err != nil {
				return nil, err
			}
			op.responses[status] = resp
		}
	}

	if rt != nil && rt.acceptsParam("propose") { // the spec omits it where it would be a second type
		resp, err := spec.compileResponse("/components/responses/Proposed", http.StatusAccepted, name)
		if err != nil {
			return nil, err
		}
		op.responses[http.StatusAccepted] = resp
	}
	for _, alt := range alternateResponses {
		if !regexp.MustCompile(alt.operations).MatchString(name) {
			continue
		}
		if op.responses[200] == nil { // the default response is a 204
			op.responses[200] = &specResponse{
				headers: op.responses[204].headers,
				byParam: map[string]map[string]*specMedia{},
				seen:    new(atomic.Int64),
			}
		}
		resp := op.responses[200]
		label := name
		if alt.param != "" {
			label += "?" + alt.param
		}
		byType := map[string]*specMedia{}
		for mediaType, schema := range alt.schemas {
			m, err := spec.compileBody("/components/schemas/"+schema, 200, label, mediaType)
			if err != nil {
				return nil, err
			}
			byType[mediaType] = m
		}
		if alt.param == "" {
			maps.Copy(resp.media, byType)
		} else {
			resp.byParam[alt.param] = byType
		}
	}
	return op, nil
}

// escapePointer escapes one segment of a JSON pointer.
func escapePointer(segment string) string {
	return strings.NewReplacer("~", "~0", "/", "~1").Replace(segment)
}

// resolve returns the value at a JSON pointer, following $ref, and the pointer to where that value
// is defined.
func (spec *apiSpec) resolve(ptr string) (any, string) {
	var v any = spec.doc
	for seg := range strings.SplitSeq(ptr[1:], "/") {
		m, _ := v.(map[string]any)
		v = m[strings.NewReplacer("~1", "/", "~0", "~").Replace(seg)]
	}
	if m, ok := v.(map[string]any); ok && len(m) == 1 {
		if ref, ok := m["$ref"].(string); ok {
			return spec.resolve(strings.TrimPrefix(ref, "#"))
		}
	}
	return v, ptr
}

// compileResponse compiles the response object at ptr.
func (spec *apiSpec) compileResponse(ptr string, status int, name string) (*specResponse, error) {
	v, ptr := spec.resolve(ptr)
	response, ok := v.(map[string]any)
	if !ok {
		return nil, fmt.Errorf("openapi.json has no %s", ptr)
	}
	resp := &specResponse{
		headers: map[string]*jsonschema.Resolved{},
		media:   map[string]*specMedia{},
		byParam: map[string]map[string]*specMedia{},
		seen:    new(atomic.Int64),
	}
	headers, _ := response["headers"].(map[string]any)
	for name := range headers {
		h, headerPtr := spec.resolve(ptr + "/headers/" + name)
		compiled, err := spec.compile(headerPtr + "/schema")
		if err != nil {
			return nil, err
		}
		name = http.CanonicalHeaderKey(name)
		resp.headers[name] = compiled
		if h.(map[string]any)["required"] == true {
			resp.required = append(resp.required, name)
		}
	}
	content, _ := response["content"].(map[string]any)
	for mediaType := range content {
		m, err := spec.compileBody(ptr+"/content/"+escapePointer(mediaType)+"/schema", status, name, mediaType)
		if err != nil {
			return nil, err
		}
		resp.media[mediaType] = m
	}
	if content == nil {
		resp.media[noBody] = newMedia(status, name, noBody)
	}
	return resp, nil
}

// compileError compiles the shared Failure response for one status.
func (spec *apiSpec) compileError(status int, name string) (*specResponse, error) {
	resp, err := spec.compileResponse("/components/responses/Failure", status, name)
	if err != nil {
		return nil, err
	}
	resp.required = []string{"X-Correlation-Id"} // a request can be rejected before the other headers are set
	return resp, nil
}

// compileBody compiles the schema at ptr for a response body.
func (spec *apiSpec) compileBody(ptr string, status int, name, mediaType string) (m *specMedia, err error) {
	m = newMedia(status, name, mediaType)
	m.schema, err = spec.compile(ptr)
	return m, err
}

func newMedia(status int, name, mediaType string) *specMedia {
	m := &specMedia{extraHeaders: map[string]*regexp.Regexp{}}
	response := fmt.Sprint(status, " ", name, " ", mediaType)
	for _, h := range extraHeaderRules {
		if m.extraHeaders[h.name] != nil || !regexp.MustCompile(h.responses).MatchString(response) {
			continue
		}
		m.extraHeaders[h.name] = regexp.MustCompile("^(" + h.value + ")$")
		if h.required {
			m.required = append(m.required, h.name)
		}
	}
	return m
}

// compile compiles the schema at ptr.
func (spec *apiSpec) compile(ptr string) (*jsonschema.Resolved, error) {
	schema, _ := spec.resolve(ptr)
	if schema == nil {
		return nil, fmt.Errorf("openapi.json has no %s", ptr)
	}
	text, err := json.Marshal(spec.inline(schema))
	if err != nil {
		return nil, err
	}
	if spec.schemas[string(text)] == nil {
		spec.schemas[string(text)], err = compileSchema(text)
	}
	return spec.schemas[string(text)], err
}

// inline returns a copy of a schema that refers to nothing outside itself. It also gives each
// date-time a pattern, because the validator ignores formats.
func (spec *apiSpec) inline(v any) any {
	switch v := v.(type) {
	case []any:
		list := make([]any, len(v))
		for i, item := range v {
			list[i] = spec.inline(item)
		}
		return list
	case map[string]any:
		schema := map[string]any{}
		if v["format"] == "date-time" {
			schema["pattern"] = `^\d{4}-(0[1-9]|1[0-2])-(0[1-9]|[12]\d|3[01])T([01]\d|2[0-3])(:[0-5]\d){2}(\.\d+)?(Z|[-+]\d\d:\d\d)$`
		}
		for keyword, value := range v {
			schema[keyword] = spec.inline(value)
		}
		if ref, ok := v["$ref"].(string); ok {
			target, _ := spec.resolve(strings.TrimPrefix(ref, "#"))
			others, _ := schema["allOf"].([]any)
			schema["allOf"] = append(others, spec.inline(target))
			delete(schema, "$ref")
		}
		return schema
	}
	return v
}

// compileSchema compiles a JSON Schema. Every node and CLI process of the tests initializes this
// library, so it must be one that does no work at startup.
func compileSchema(text []byte) (*jsonschema.Resolved, error) {
	var schema jsonschema.Schema
	if err := json.Unmarshal(text, &schema); err != nil {
		return nil, err
	}
	return schema.Resolve(nil)
}

func decodeAny(text []byte) (v any, err error) {
	err = json.Unmarshal(text, &v)
	if _, isHugeNumber := errors.AsType[*json.UnmarshalTypeError](err); isHugeNumber {
		return v, nil // a setting may be 1e999, and the rest has been decoded
	}
	return v, err
}

// findPath returns the spec path that matches a request target, or nil. Like the server, it does
// not clean the path, and accepts both / and %2F in a key.
func (spec *apiSpec) findPath(target string) *specPath {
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
	literals := -1 // prefer the match with the most literal segments
	for _, p := range spec.paths {
		if n := p.match(segs); n > literals {
			found, literals = p, n
		}
	}
	return found
}

// targetPath returns the path of a request target, which may be in absolute form.
func targetPath(target string) string {
	if u, err := url.ParseRequestURI(target); err == nil {
		return u.EscapedPath()
	}
	path, _, _ := strings.Cut(target, "?")
	return path
}

// match returns the number of literal segments in p, or -1 if segs does not match p.
func (p *specPath) match(segs []string) (literals int) {
	last := p.segments[len(p.segments)-1]
	isTooShort := len(segs) < len(p.segments)
	isTooLong := len(segs) > len(p.segments) && last != "{key}"
	if isTooShort || isTooLong {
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

// netHTTPStatuses lists the statuses with which net/http rejects a malformed request before it
// reaches the handler.
var netHTTPStatuses = []int{400, 417, 431, 501, 505}

// check returns an error if a response violates the spec.
func (spec *apiSpec) check(method, target string, resp *httpResponse) error {
	if resp.status < 200 || strings.HasPrefix(targetPath(target), consulPrefix) {
		return nil // an interim response, or the Consul API, which the spec does not cover
	}
	mediaType, _, err := mime.ParseMediaType(cmp.Or(resp.header.Get("Content-Type"), noBody))
	if err != nil {
		return fmt.Errorf("Content-Type %q: %v", resp.header.Get("Content-Type"), err)
	}
	if resp.header["X-Correlation-Id"] == nil &&
		(mediaType == "text/plain" || mediaType == noBody) && slices.Contains(netHTTPStatuses, resp.status) {
		return nil
	}
	p := spec.findPath(target)
	var declared *specResponse
	switch {
	case p != nil && p.operations[method] != nil:
		declared = p.operations[method].responses[resp.status]
	case resp.status == http.StatusBadRequest,
		resp.status == http.StatusNotFound && p == nil,
		resp.status == http.StatusMethodNotAllowed && p != nil:
		declared = spec.unrouted[resp.status]
	}
	if declared == nil {
		return fmt.Errorf("status %d is not documented; list an error in extraErrorStatuses, and a success in openapi.json", resp.status)
	}
	declared.seen.Add(1)
	m := declared.mediaTypes(target)[mediaType]
	if m == nil {
		return fmt.Errorf("body of type %s is not documented", mediaType)
	}

	required := slices.Concat(declared.required, m.required)
	if strings.HasPrefix(targetPath(target), "/api/") { // optional in Failure, which other paths share
		required = append(required, "Confman-Node", "Confman-Revision")
	}
	for _, name := range required {
		if resp.header[name] == nil {
			return fmt.Errorf("header %s is missing", name)
		}
	}
	for name := range resp.header {
		if declared.headers[name] == nil && m.extraHeaders[name] == nil {
			return fmt.Errorf("header %s is not documented", name)
		}
	}
	n := m.seen.Add(1)
	isOutsideSample := n > sampleAfter && n%sampleInterval != 0
	isTooLarge := n > maxLargeChecks && len(resp.body) > largeBody
	if isOutsideSample || isTooLarge {
		return nil
	}
	if err := declared.checkHeaderValues(m, resp.header); err != nil {
		return err
	}
	if method == http.MethodHead || m.schema == nil {
		if len(resp.body) > 0 {
			return fmt.Errorf("unexpected body: %.200q", resp.body)
		}
		return nil
	}

	var body any = string(resp.body)
	if strings.HasSuffix(mediaType, "json") {
		if body, err = decodeAny(resp.body); err != nil {
			return fmt.Errorf("body is not JSON: %v", err)
		}
	}
	if err := m.schema.Validate(body); err != nil {
		return fmt.Errorf("invalid body: %v", err)
	}
	if mediaType != "application/problem+json" {
		return nil
	}
	return checkProblem(method, resp.status, body.(map[string]any))
}

// mediaTypes returns the responses allowed for a request target, by media type.
func (r *specResponse) mediaTypes(target string) map[string]*specMedia {
	_, query, _ := strings.Cut(target, "?")
	params, _ := url.ParseQuery(query) // malformed parameters select nothing
	for param, byType := range r.byParam {
		disabled := slices.Contains(boolParams, param) && params.Get(param) != "" && !isTrue(params.Get(param))
		if params.Has(param) && !disabled {
			return byType
		}
	}
	return r.media
}

func isTrue(s string) bool {
	on, err := strconv.ParseBool(s)
	return err == nil && on
}

// checkHeaderValues validates each header against the spec or extraHeaderRules.
func (r *specResponse) checkHeaderValues(m *specMedia, header http.Header) error {
	for name, values := range header {
		value := strings.Join(values, ", ")
		if r.headers[name] == nil {
			if !m.extraHeaders[name].MatchString(value) {
				return fmt.Errorf("header %s: got %q, want a match for %v", name, value, m.extraHeaders[name])
			}
			continue
		}
		err := r.headers[name].Validate(value)
		if number, parseErr := strconv.ParseInt(value, 10, 64); err != nil && parseErr == nil {
			err = r.headers[name].Validate(number)
		}
		if err != nil {
			return fmt.Errorf("header %s: %v", name, err)
		}
	}
	return nil
}

// checkProblem checks that an error body is consistent with its type, status and request method.
func checkProblem(method string, status int, problem map[string]any) error {
	slug := strings.TrimPrefix(problem["type"].(string), "https://confman/errors/")
	i := slices.IndexFunc(problemKinds, func(k *problemKind) bool { return k.slug == slug })
	if i < 0 {
		return fmt.Errorf("unknown problem type %s", slug)
	}
	k := problemKinds[i]
	if inBody := fmt.Sprint(problem["status"]); k.status != status || inBody != strconv.Itoa(status) {
		return fmt.Errorf("%s has status %d, but got %d in the header and %s in the body", slug, k.status, status, inBody)
	}
	if _, has := problem["current"]; has != (k == errPrecondition) {
		return fmt.Errorf("%s: presence of current is %t, want %t", slug, has, !has)
	}
	var outcome any // set only for writes
	if method != http.MethodGet {
		outcome = cmp.Or(k.outcome, "not-applied")
	}
	if problem["outcome"] != outcome {
		return fmt.Errorf("outcome is %v, want %v", problem["outcome"], outcome)
	}
	return nil
}

// undocumented collects the first spec violations in this process, for TestMain to report.
var undocumented struct {
	sync.Mutex // guards all
	all        []error
}

// documented validates a response that a test received. A violation is both returned and recorded,
// so it fails the run even if the caller ignores it.
func documented(method, target string, resp *httpResponse) error {
	return recordViolation(method, target, resp.status, sharedSpec().check(method, target, resp))
}

// documentedEvent validates the data of a Server-Sent Event.
func documentedEvent(data string) error {
	spec := sharedSpec()
	if n := spec.events.Add(1); n > sampleAfter && n%sampleInterval != 0 {
		return nil
	}
	v, err := decodeAny([]byte(data))
	if err == nil {
		err = spec.event.Validate(v)
	}
	return recordViolation("GET", "an event", 200, err)
}

// recordViolation adds a non-nil err to undocumented and returns it with the request as context.
func recordViolation(method, target string, status int, err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("response violates openapi.json: %s %s: %d: %w", method, truncate(target, 200), status, err)
	undocumented.Lock()
	defer undocumented.Unlock()
	if len(undocumented.all) < 20 {
		undocumented.all = append(undocumented.all, err)
	}
	return err
}
