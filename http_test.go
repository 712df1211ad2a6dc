package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"
)

// nativeRoutes returns all routes except Consul's, which docs/consul.md and consul_test.go cover.
func nativeRoutes() []route {
	return slices.DeleteFunc(new(server).routes(), func(rt route) bool { return strings.HasPrefix(rt.pattern, consulPrefix) })
}

// nativeEndpoints returns the routes by method and path, as the manual and openapi.json list them.
func nativeEndpoints() []endpoint { return groupEndpoints(nativeRoutes()) }

// keyPattern is a key as the contract describes it, except for its length and the segments . and ..
var keyPattern = regexp.MustCompile(`^[^/\x00-\x1f\x7f-\x{9f}]+(/[^/\x00-\x1f\x7f-\x{9f}]+)*$`)

// FuzzPath sends targets of any form. Each is taken for what it says or refused, with no redirect and no fault of ours. Seeds are in testdata/fuzz.
func FuzzPath(f *testing.F) {
	w := newTestStore(f, f.TempDir())
	w.apply(setCommand("app", "k", "v"))
	s := newReadOnlyServer(w)
	namespace := regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$`)
	f.Fuzz(func(t *testing.T, target string) {
		r, err := http.ReadRequest(bufio.NewReader(strings.NewReader("GET " + target + " HTTP/1.1\r\nHost: test\r\nX-API-Key: " + adminKey + "\r\n\r\n")))
		if err != nil || r.Method != "GET" || len(r.Header) != 1 || r.Header.Get("X-API-Key") != adminKey || r.ContentLength != 0 || strings.Contains(target, "wait=") {
			return // net/http refuses it, or it is another request than was meant
		}
		rec := httptest.NewRecorder()
		s.ServeHTTP(rec, r)
		if err := documented("GET", r.RequestURI, &httpResponse{rec.Code, rec.Header(), rec.Body.Bytes()}); err != nil {
			t.Fatal(err)
		}
		if rec.Code != 200 && rec.Code/100 != 4 && rec.Code != 503 {
			t.Fatalf("%q: %d %s", target, rec.Code, rec.Body)
		}
		path, _, _ := strings.Cut(r.RequestURI, "?")
		ns, key, ok := strings.Cut(strings.TrimPrefix(path, "/api/v1/config/"), "/")
		if !ok || !strings.HasPrefix(path, "/api/v1/config/") {
			return
		}
		ns, nsErr := url.PathUnescape(ns)
		key, keyErr := url.PathUnescape(key)
		ns, _, _ = strings.Cut(ns, "@") // behind it stands a moment
		segs := strings.Split(key, "/")
		valid := nsErr == nil && keyErr == nil && namespace.MatchString(ns) && len(key) <= maxKeyBytes && utf8.ValidString(key) && keyPattern.MatchString(key) &&
			!slices.Contains(segs, ".") && !slices.Contains(segs, "..")
		if !valid && rec.Code != http.StatusBadRequest {
			t.Fatalf("%q is no path of an entry, and is answered %d %s", target, rec.Code, rec.Body)
		}
		if valid && !strings.ContainsAny(r.RequestURI, "@#?") { // a plain read, which nothing here can make fresh
			if want := map[bool]int{true: 200, false: 404}[ns == "app" && key == "k"]; rec.Code != want && rec.Code != 503 {
				t.Fatalf("%q names key %q of %s, and is answered %d %s", target, key, ns, rec.Code, rec.Body)
			}
		}
	})
}

// TestRequestLog looks at the line that each request leaves: who asked for what and what came of it. Writes, refusals and slow reads
// are at Info, other reads at Debug. A fault of ours is at Error with its cause, of which the client is told nothing.
func TestRequestLog(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("app", "k", "v"))
	s := newReadOnlyServer(w)
	var logged strings.Builder
	s.log = slog.New(slog.NewJSONHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug}))
	const entry = "/api/v1/config/{ns}/{key...}"
	cause := fmt.Errorf("open state.db: %w", io.ErrUnexpectedEOF)
	takes := func(d time.Duration, err error) func(http.ResponseWriter, *http.Request) {
		return func(w http.ResponseWriter, r *http.Request) {
			s.handle(w, r, func(c *request) error {
				if c.start = c.start.Add(-d); err != nil {
					return err
				}
				return c.sendText("")
			})
		}
	}
	for _, m := range []struct {
		method, target, key string
		serve               func(http.ResponseWriter, *http.Request)
		level, route        string
		status              int
		words               string // of the error
	}{
		{"GET", keyPath("app", "k") + "?stale", adminKey, s.ServeHTTP, "DEBUG", entry, 200, ""},
		{"GET", "/health", "", s.ServeHTTP, "DEBUG", "/health", 200, ""},
		{"GET", keyPath("app", "missing") + "?stale", adminKey, s.ServeHTTP, "INFO", entry, 404, "there is no key missing"},
		{"GET", keyPath("app", "k") + "?stle", adminKey, s.ServeHTTP, "INFO", entry, 400, "detail omitted"},
		{"GET", keyPath("app", "k"), wrongKey, s.ServeHTTP, "INFO", entry, 401, "not known"},
		{"PUT", keyPath("app", "k"), adminKey, s.ServeHTTP, "INFO", entry, 503, "no leader is known"},
		{"GET", "/nowhere", adminKey, s.ServeHTTP, "INFO", "none", 404, "detail omitted"},
		{"GET", "/slow", adminKey, takes(time.Hour, nil), "INFO", "none", 200, ""},
		{"PUT", "/written", adminKey, takes(0, nil), "INFO", "none", 200, ""},
		{"PUT", "/broken", adminKey, takes(0, cause), "ERROR", "none", 500, cause.Error()},
	} {
		logged.Reset()
		rec, r := httptest.NewRecorder(), httptest.NewRequest(m.method, m.target, nil)
		r.Header.Set("X-Correlation-Id", "id")
		r.Header.Set("X-API-Key", m.key)
		m.serve(rec, r)
		var line struct {
			Level, Msg, Method, Route, CorrelationID, Error string
			Status                                          int
		}
		if err := json.Unmarshal([]byte(logged.String()), &line); err != nil {
			t.Errorf("%s %s: not one line: %v in %q", m.method, m.target, err, logged.String())
		}
		if line.Level != m.level || line.Msg != "request" || line.Method != m.method || line.Route != m.route || line.Status != m.status || line.CorrelationID != "id" ||
			!strings.Contains(line.Error, m.words) {
			t.Errorf("%s %s is logged as %s", m.method, m.target, logged.String())
		}
		if rec.Code != m.status || strings.Contains(rec.Body.String(), "state.db") {
			t.Errorf("%s %s is answered %d %s", m.method, m.target, rec.Code, rec.Body)
		}
	}
}

// TestStalenessRecheckedAfterRead: an answer that grew older than promised while it was made, because the process was paused, is not given: neither
// what is there nor that nothing is.
func TestStalenessRecheckedAfterRead(t *testing.T) {
	t.Parallel()
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	for _, m := range []struct {
		name  string
		found error // what reading the state gives
		want  int   // in time
	}{
		{"what is there", nil, 200},
		{"that it is the same", errNotModified, 304},
		{"that nothing is there", errNotFound.errorf("there is no key"), 404},
		{"that it is another one", preconditionFailed(nil, "it is another one"), 412},
		{"that it failed", errors.New("the disk"), 500},
	} {
		for _, late := range []bool{false, true} {
			rec, now := httptest.NewRecorder(), time.Now()
			c := s.newRequest(rec, httptest.NewRequest("GET", keyPath("app", "k"), nil))
			s.node.readIndex.freshAsOf.Store(&now)
			age, err := s.awaitFreshness(c)
			if err != nil {
				t.Fatal(err)
			}
			want := m.want
			if late && want != http.StatusInternalServerError {
				want = http.StatusServiceUnavailable
			}
			err = s.viewFresh(c, age, func(*view) error {
				if late { // what the node has learned meanwhile does not make younger what was read before
					*age.asOf = now.Add(-time.Duration(s.cfg.Cluster.MaxStaleness+1) * time.Millisecond)
					newer := time.Now()
					s.node.readIndex.freshAsOf.Store(&newer)
				}
				return m.found
			})
			if err == nil {
				err = c.sendText("v")
			}
			c.finish(err)
			if a := (&httpResponse{rec.Code, rec.Header(), rec.Body.Bytes()}); a.status != want || want == http.StatusServiceUnavailable && a.slug() != "stale-read" {
				t.Errorf("%s, late %v: %v, want %d", m.name, late, a, want)
			}
		}
	}
}

// TestInvalidUTF8InResponse checks that invalid UTF-8 in a message is replaced, and neither
// truncates nor fails the response.
func TestInvalidUTF8InResponse(t *testing.T) {
	t.Parallel()
	const message = "caf\xe9 is closed"
	s := newReadOnlyServer(newTestStore(t, t.TempDir()))
	refuse := func(*request) error { return errBadRequest.errorf("%s", message) }
	for _, tc := range []struct {
		name, path string
		serve      func(*request) error
	}{
		{"problem", "/api/v1/x", refuse},
		{"Consul error", "/v1/kv/x", refuse},
		{"document", "/api/v1/x", func(c *request) error { return c.sendJSON(200, []string{message}) }},
		{"notes of a page", "/api/v1/x", func(c *request) error {
			return c.sendDiff(nil, responseExtras{Notes: []string{message}})
		}},
	} {
		rec := httptest.NewRecorder()
		s.handle(rec, httptest.NewRequest("GET", tc.path, nil), tc.serve)
		isJSON := strings.Contains(rec.Header().Get("Content-Type"), "json")
		if !strings.Contains(rec.Body.String(), "caf\uFFFD is closed") || isJSON && !json.Valid(rec.Body.Bytes()) {
			t.Errorf("%s: %d %q", tc.name, rec.Code, rec.Body)
		}
	}
	if header := (programReport{State: message}).header(); !json.Valid([]byte(header)) {
		t.Errorf("program report: %q", header)
	}
}

// TestInvalidUTF8InRepeatedParameter checks that every value of a query parameter is validated.
func TestInvalidUTF8InRepeatedParameter(t *testing.T) {
	t.Parallel()
	c := &request{r: httptest.NewRequest("PATCH", "/?from=a&key=k&key=caf%e9", nil)}
	c.route = &route{method: "PATCH", params: "from key"}
	if err := c.parseQuery([]*route{c.route}); !errors.Is(err, errBadRequest) {
		t.Errorf("got %v, want a bad request", err)
	}
}

// TestParseETags reads lists of entity tags as RFC 9110 writes them.
func TestParseETags(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]*etagList{
		`*`: {Any: true}, " *\t": {Any: true}, `"42"`: {Revisions: []uint64{42}}, `"1","2" , "3"`: {Revisions: []uint64{1, 2, 3}}, `, ,"1",,"2",`: {Revisions: []uint64{1, 2}},
		`"18446744073709551615"`: {Revisions: []uint64{1<<64 - 1}}, `"x", "5"`: {Revisions: []uint64{5}}, `W/"7"`: {Revisions: []uint64{7}},
		// As nginx, Apache and Jetty send them on when they compress an answer.
		`W/"35"`: {Revisions: []uint64{35}}, `"35-gzip"`: {Revisions: []uint64{35}}, `"35--gzip"`: {Revisions: []uint64{35}}, `W/"35;br"`: {Revisions: []uint64{35}},
		// Tags of other programs are well formed and match nothing.
		`"35a-62"`:               {},
		`"18446744073709551616"`: {}, `"042"`: {}, `"+1"`: {}, `"abc"`: {}, `""`: {}, `"*"`: {}, `"a,b"`: {}, `"a\"`: {}, "\"\u00fc\"": {},
		``: nil, ` , ,`: nil, `42`: nil, `"42`: nil, `42"`: nil, `"1" "2"`: nil, `"1";"2"`: nil, `w/"1"`: nil, `W/1`: nil, `W/ "1"`: nil, `*,"1"`: nil, `"1",*`: nil,
		`**`: nil, `"a b"`: nil, "\"a\x7f\"": nil, `'1'`: nil,
	} {
		got, err := parseETags(in)
		if diff := cmp.Diff(want, got); diff != "" || (err != nil) != (want == nil) {
			t.Errorf("%q: %v (-want +got):\n%s", in, err, diff)
		}
	}
}

// Requests and their answers as text: what the API says in testdata/api, and what strangers may send in testdata/hostile.txt.

// TestScripts runs the scripts in testdata/api; see scriptCase.
func TestScripts(t *testing.T) {
	t.Parallel()
	runAPIScripts(t, false)
}

// runAPIScripts runs the scripts in testdata/api on a new cluster. Those whose names start with
// "alone" run first, one at a time, so they can count the store's revisions. The others run
// concurrently, each in namespaces that start with its name. If forwarded is set, those go through
// a follower.
func runAPIScripts(t *testing.T, forwarded bool) {
	// The last node redirects writes, and is so patient that it never leads.
	const limited = "cm_test_limited_Vb7kQm2xTn5wRz"
	c := newCluster(t, 3, stableLeader, withAPIKey(limited, "Others", "reader", "Namespaces", []string{"other"}), withLimits("AuthFailuresPerMinute", 500),
		withConfig("Cluster", "Forward", false), withConfig("Cluster", "LowerElectionTimeout", 300_000), withConfig("Cluster", "UpperElectionTimeout", 600_000))
	own := filepath.Join(c.dir, "redirects.json")
	if err := os.Rename(c.config, own); err != nil {
		t.Fatal(err)
	}
	c.nodes[2].args[1] = own
	c.configure(stableLeader, withConfig("Cluster", "Forward", true))
	c.start()

	files, err := filepath.Glob("testdata/api/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts in testdata/api: %v", err)
	}
	run := func(t *testing.T, file, ns string, forwarded bool) {
		s := &script{t: t, c: c.forTest(t), forwarded: forwarded, seenByNode: map[string]uint64{}, vars: map[string]string{
			"ns": ns, "admin": adminKey, "reader": readerKey, "source": clientAddr,
		}}
		s.runFile(file)
	}
	var others []string
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".txt")
		if !strings.HasPrefix(name, "alone") {
			others = append(others, name)
			continue
		}
		t.Run(name, func(t *testing.T) { run(t, file, name, false) })
	}
	runConcurrently(t, others, func(t *testing.T, name string) { run(t, "testdata/api/"+name+".txt", name, forwarded) })
	if !forwarded {
		checkStatuses(t, c, limited)
	}
}

// A scriptCase is one paragraph of a script: a request, and what its answer must be.
//
// A script is text. Empty lines separate the paragraphs, which run in order, each on a connection of its own. A line that begins
// with # is a comment.
//
//	paragraph = request { header } { body } status { expect } [ json | { text } ]
//	request   = METHOD " " target { " @" note }
//	note      = "admin" | "reader" | "none" | "wrong"    whose key; admin if not said
//	          | "leader" | "follower" | "redirect"        which node; leader if not said. A redirect is a follower with "Forward": false
//	header    = name ":" [ " " value ]
//	body      = "> " bytes                                lines are joined by line feeds
//	status    = 3DIGIT [ " raw" | " " slug [ ": " regexp ] ]
//	expect    = name ": " pattern | name " ~ " regexp
//	json      = what the body is as JSON, to the end of the paragraph
//	text      = "< " pattern                              lines are joined by line feeds
//
// These are replaced everywhere but in a note or a status:
//
//	${name}      a variable: ns (a namespace of this file), leader (the leader's URL), admin and reader (keys), source (our address),
//	             or one that was captured
//	${name+1}    the number in a variable, plus one
//	${9*text}    text nine times
//	${\x00}      what the escape means in a Go string: any byte, anywhere
//
// A pattern, and any string in the expected JSON, may hold placeholders:
//
//	<rev> <int>     a number above 0, a number
//	<time> <hash>   RFC 3339 in UTC; 64 hexadecimal digits
//	<cursor> <id>   a cursor, a correlation id
//	<text> <any>    something, anything (in JSON: a string that is not empty, any value)
//	<absent>        no such header at all
//
// <rev r1> captures what is there in the variable r1, or compares it if r1 has a value. In JSON <rev> and <int> are numbers.
//
// The status of an error names its slug, and a regular expression that the detail must match. The JSON then holds some members of the problem
// document and not all. "raw" means that net/http refuses the request before the program sees it.
//
// For example, this makes a key and sees a writer with an old ETag refused:
//
//	# A stale writer is told what is there.
//	PUT /api/v1/config/${ns}/a%20b
//	> {"value":"${3*x}"}
//	201
//	ETag: "<rev r1>"
//	{"namespace":"${ns}","key":"a b","value":"xxx","type":"string","version":1,
//	 "revision":"<rev r1>","updatedAt":"<time>","updatedBy":"<text me>"}
//
//	PUT /api/v1/config/${ns}/a%20b @admin
//	If-Match: "0"
//	> {"value":"y"}
//	412 precondition-failed
//	{"current":{"revision":${r1},"updatedBy":"${me}","updatedAt":"<time>"}}
type scriptCase struct {
	line           int // where the request stands in the file
	method, target string
	caller, node   string
	header         []string // lines, as they are sent
	body           []string // lines; nil if the request has none

	status      int
	slug        string // of an error
	detail      string // regular expression
	wantHeaders []string
	json        string
	text        []string // lines; nil if the body is not compared as text
}

var (
	requestLine = regexp.MustCompile(`^[A-Z]+ \S+( @(admin|reader|none|wrong|leader|follower|redirect))*$`)
	headerLine  = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9-]*:`)
	statusLine  = regexp.MustCompile(`^([1-5][0-9][0-9])(?: ([a-z][a-z-]*)(?:: (.+))?)?$`)
	expectLine  = regexp.MustCompile(`^([A-Za-z][A-Za-z0-9-]*)(: | ~ )(.*)$`)
	expansion   = regexp.MustCompile(`\$\{(?:([a-z]\w*)(?:\+(\d+))?|(\d+)\*(.+?)|(\\.+?))\}`)
)

// parseScript reads the paragraphs of a script. It is strict, because an expectation that is not understood is not checked.
func parseScript(text string) ([]*scriptCase, error) {
	var cases []*scriptCase
	var c *scriptCase
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		switch {
		case line == "":
			if c != nil && c.status == 0 {
				return nil, fmt.Errorf("line %d: the paragraph ends without a status", i+1)
			}
			c = nil
		case line[0] == '#':
		case c == nil:
			if !requestLine.MatchString(line) {
				return nil, fmt.Errorf("line %d: not a request: %s", i+1, line)
			}
			f := strings.Fields(line)
			c = &scriptCase{line: i + 1, method: f[0], target: f[1], caller: "admin", node: "leader"}
			for _, note := range f[2:] {
				if note = note[1:]; note == "leader" || note == "follower" || note == "redirect" {
					c.node = note
				} else {
					c.caller = note
				}
			}
			cases = append(cases, c)
		case c.status == 0 && statusLine.MatchString(line):
			m := statusLine.FindStringSubmatch(line)
			c.status, _ = strconv.Atoi(m[1]) // three digits
			c.slug, c.detail = m[2], m[3]
			if (c.status >= 300 && c.status != http.StatusNotModified) != (c.slug != "") {
				return nil, fmt.Errorf("line %d: an error, and nothing else, has a slug: %s", i+1, line)
			}
		case c.status == 0 && (line == ">" || strings.HasPrefix(line, "> ")):
			c.body = append(c.body, strings.TrimPrefix(line[1:], " "))
		case c.status == 0 && c.body == nil && headerLine.MatchString(line):
			c.header = append(c.header, line)
		case c.status != 0 && (line == "<" || strings.HasPrefix(line, "< ")):
			c.text = append(c.text, strings.TrimPrefix(line[1:], " "))
		case c.status != 0 && c.text == nil && strings.ContainsAny(line[:1], `{["`):
			for ; i < len(lines) && lines[i] != ""; i++ {
				c.json += lines[i]
			}
			i-- // the empty line ends the paragraph
		case c.status != 0 && c.text == nil && expectLine.MatchString(line):
			c.wantHeaders = append(c.wantHeaders, line)
		default:
			return nil, fmt.Errorf("line %d: neither part of a request nor of an expectation: %s", i+1, line)
		}
	}
	return cases, nil
}

// A script is one file while it runs.
type script struct {
	t          *testing.T
	c          *cluster
	vars       map[string]string
	leader     *node             // nil if unknown
	seen       uint64            // highest Confman-Revision of an answer
	seenByNode map[string]uint64 // the same for each node

	forwarded bool // what is for the leader goes to a follower that forwards
}

// runFile runs the cases of file. It goes on after one that fails.
func (s *script) runFile(file string) {
	text, err := os.ReadFile(file)
	if err != nil {
		s.t.Fatal(err)
	}
	cases, err := parseScript(string(text))
	if err != nil {
		s.t.Fatalf("%s: %v", file, err)
	}
	for _, sc := range cases {
		if s.forwarded && sc.target == "/health/ready" {
			continue // only the leader says that it leads
		}
		if diffs := s.run(sc); len(diffs) > 0 {
			s.t.Errorf("%s:%d: %s %s\n%s", file, sc.line, sc.method, truncate(sc.target, 1000), strings.Join(diffs, "\n"))
		}
	}
}

// run sends one case and returns how the answer differs from what it must be. Leadership may move on a busy machine. So a case is repeated
// while the answer is that nothing was applied.
func (s *script) run(sc *scriptCase) (diffs []string) {
	eventually(s.t, waitTimeout, func() error {
		req, err := s.request(sc)
		var got *httpResponse
		if err == nil {
			got, err = req.send()
		}
		if err != nil {
			diffs = []string{err.Error()}
			return nil
		}
		if got.status != sc.status && (got.status == http.StatusTemporaryRedirect || got.status == http.StatusServiceUnavailable) {
			s.leader = nil
			return fmt.Errorf("line %d: %v", sc.line, got)
		}
		caught := map[string]string{}
		if diffs = s.compare(sc, got, caught); sc.slug != "raw" {
			diffs = append(diffs, s.checkInvariants(req, got)...)
		}
		maps.Copy(s.vars, caught)
		if len(diffs) > 0 {
			diffs = append(diffs, fmt.Sprintf("the answer: %v %v", got.header, got))
		}
		return nil
	})
	return diffs
}

// expand replaces the ${...} of a line.
func (s *script) expand(line string) (string, error) {
	var failed error
	out := expansion.ReplaceAllStringFunc(line, func(x string) string {
		m := expansion.FindStringSubmatch(x)
		name, plus, times, text, escape := m[1], m[2], m[3], m[4], m[5]
		switch {
		case escape != "":
			v, err := strconv.Unquote(`"` + escape + `"`)
			if err != nil {
				failed = fmt.Errorf("%s: %v", x, err)
			}
			return v
		case times != "":
			n, _ := strconv.Atoi(times) // digits
			return strings.Repeat(text, n)
		}
		v, ok := s.vars[name]
		if !ok {
			failed = fmt.Errorf("%s: no such variable (did the case that captures it fail?)", x)
		}
		if plus == "" {
			return v
		}
		n, err := strconv.Atoi(v)
		more, _ := strconv.Atoi(plus) // digits
		if err != nil {
			failed = fmt.Errorf("%s: %q is not a number", x, v)
		}
		return strconv.Itoa(n + more)
	})
	return out, failed
}

// request makes the request of a case, and waits until its node has applied what the script has seen.
func (s *script) request(sc *scriptCase) (*rawRequest, error) {
	if s.leader == nil || sc.node == "redirect" { // an election may come at any time
		s.leader = s.c.leader()
		s.vars["leader"] = s.leader.url
	}
	n := s.leader
	switch {
	case sc.node == "redirect":
		n = s.c.nodes[2]
	case sc.node == "follower" || s.forwarded:
		n = s.c.nodes[0]
		if n == s.leader {
			n = s.c.nodes[1]
		}
	}
	if s.seenByNode[n.api] < s.seen {
		eventually(s.t, waitTimeout, func() error {
			if _, st, err := n.status(); err != nil || st.Revision < s.seen {
				return fmt.Errorf("%s is at revision %d, the script has seen %d (%v)", n.id, st.Revision, s.seen, err)
			}
			return nil
		})
	}
	req := &rawRequest{node: n, method: sc.method}
	if key := map[string]string{"admin": adminKey, "reader": readerKey, "wrong": wrongKey}[sc.caller]; key != "" {
		req.header = append(req.header, "X-API-Key: "+key)
	}
	var errs [3]error
	req.target, errs[0] = s.expand(sc.target)
	if sc.header != nil {
		var lines string
		lines, errs[1] = s.expand(strings.Join(sc.header, "\n"))
		req.header = append(req.header, strings.Split(lines, "\n")...)
	}
	if sc.body != nil {
		var body string
		body, errs[2] = s.expand(strings.Join(sc.body, "\n"))
		req.body = []byte(body)
	}
	return req, errors.Join(errs[:]...)
}

// compare compares an answer with what the case says of it. What placeholders catch goes into caught.
func (s *script) compare(sc *scriptCase, got *httpResponse, caught map[string]string) (diffs []string) {
	say := func(format string, args ...any) { diffs = append(diffs, fmt.Sprintf(format, args...)) }
	if got.status != sc.status {
		say("status is %d, want %d", got.status, sc.status)
	}
	m := &matcher{known: s.vars, captured: caught}
	for _, line := range sc.wantHeaders {
		line, err := s.expand(line)
		if err != nil {
			say("%v", err)
			continue
		}
		f := expectLine.FindStringSubmatch(line)
		name, op, want := f[1], f[2], f[3]
		values, present := got.header[http.CanonicalHeaderKey(name)]
		switch is := strings.Join(values, ", "); {
		case want == "<absent>":
			if present {
				say("header %s is %q, want none", name, is)
			}
		case op == " ~ ":
			if !regexp.MustCompile(want).MatchString(is) {
				say("header %s is %q, want what matches %q", name, is, want)
			}
		case !present || !m.match(want, is):
			say("header %s is %q, want %q", name, values, want)
		}
	}
	if sc.text != nil {
		want, err := s.expand(strings.Join(sc.text, "\n"))
		if err != nil || !m.match(want, string(got.body)) {
			say("body is %q, want %q (%v)", truncate(string(got.body), 1000), truncate(want, 1000), err)
		}
	}
	problem := sc.slug != "" && sc.slug != "raw" && len(got.body) > 0 // HEAD has none
	if sc.json == "" && !problem {
		return diffs
	}
	is, err := decodeJSON(got.body)
	if err != nil {
		say("the body is not JSON: %v", err)
		return diffs
	}
	var want any = map[string]any{}
	if sc.json != "" {
		text, err := s.expand(sc.json)
		if err == nil {
			want, err = decodeJSON([]byte(text))
		}
		if err != nil {
			say("the expected JSON: %v", err)
			return diffs
		}
	}
	if all, ok := is.(map[string]any); ok && problem {
		if detail, _ := all["detail"].(string); got.slug() != sc.slug || !regexp.MustCompile(sc.detail).MatchString(detail) {
			say("the problem is %q: %q, want %q: %q", got.slug(), detail, sc.slug, sc.detail)
		}
		// documented has looked at the others.
		maps.DeleteFunc(all, func(name string, _ any) bool {
			_, wanted := want.(map[string]any)[name]
			return !wanted
		})
	}
	if d := cmp.Diff(m.resolve(want, is), is); d != "" {
		say("body (-want +got):\n%s", d)
	}
	return diffs
}

// checkInvariants says which of the rules for every answer this one breaks. Those that need nothing but the answer are in openapi.json.
func (s *script) checkInvariants(req *rawRequest, got *httpResponse) (broken []string) {
	say := func(format string, args ...any) { broken = append(broken, fmt.Sprintf(format, args...)) }
	id := got.header.Get("X-Correlation-Id")
	if sent, ok := req.headerValue("X-Correlation-Id"); ok && isID(sent, 128) != (sent == id) {
		say("X-Correlation-Id is %q after %q was sent", id, sent)
	}
	path := pathOf(req.target)
	var doc struct {
		Revision uint64
		Instance string
	}
	json.Unmarshal(got.body, &doc) // what is no object has neither
	// A URI may be written in more than one way, and some paths no URI can say.
	if want, err := url.PathUnescape(path); err == nil && utf8.ValidString(want) && strings.HasPrefix(got.header.Get("Content-Type"), "application/problem") && len(got.body) > 0 {
		if is, err := url.PathUnescape(doc.Instance); err != nil || is != want {
			say("instance is %q, the path was %q", doc.Instance, path)
		}
	}
	if !strings.HasPrefix(path, "/api/") {
		return broken
	}
	rev, err := strconv.ParseUint(got.header.Get("Confman-Revision"), 10, 64)
	if err != nil || rev < s.seenByNode[req.node.api] {
		say("Confman-Revision is %d (%v), and was %d before", rev, err, s.seenByNode[req.node.api])
	}
	s.seenByNode[req.node.api] = max(s.seenByNode[req.node.api], rev)
	s.seen = max(s.seen, rev)
	tag, _ := strconv.ParseUint(strings.Trim(got.header.Get("ETag"), `"`), 10, 64) // it may have none
	if made := max(tag, doc.Revision); made > rev {
		say("the answer is of revision %d, Confman-Revision only %d", made, rev)
	}
	return broken
}

// placeholder is what stands for a kind of text in an expectation, and forms is the regular expression of each kind.
var (
	placeholder         = regexp.MustCompile(`<(rev|int|time|hash|cursor|id|text|any|absent)(?: ([a-z]\w*))?>`)
	placeholderPatterns = map[string]string{
		"rev": `[1-9][0-9]*`, "int": `0|[1-9][0-9]*`, "hash": `[0-9a-f]{64}`,
		"time":   `\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z`,
		"cursor": `[A-Za-z0-9_-]+`, "id": `[A-Za-z0-9._-]{1,128}`, "text": `(?s:.+)`, "any": `(?s:.*)`,
	}
)

// decodeJSON decodes one JSON text, numbers as they are written.
func decodeJSON(b []byte) (v any, err error) {
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber()
	if err := d.Decode(&v); err != nil {
		return nil, err
	}
	if d.More() {
		return nil, errors.New("data after the JSON text")
	}
	return v, nil
}

// A matcher compares with patterns and keeps what their placeholders catch.
type matcher struct {
	known, captured map[string]string
}

// match reports whether is has the form of pattern. What it catches is kept only then, and a name that has a value matches nothing else.
func (m *matcher) match(pattern, is string) bool {
	var re strings.Builder
	var names []string
	at := 0
	for _, p := range placeholder.FindAllStringSubmatchIndex(pattern, -1) {
		re.WriteString(regexp.QuoteMeta(pattern[at:p[0]]))
		re.WriteString("(" + placeholderPatterns[pattern[p[2]:p[3]]] + ")")
		name := ""
		if p[4] >= 0 {
			name = pattern[p[4]:p[5]]
		}
		names = append(names, name)
		at = p[1]
	}
	if at == 0 {
		return pattern == is
	}
	re.WriteString(regexp.QuoteMeta(pattern[at:]))
	groups := regexp.MustCompile(`\A(?:` + re.String() + `)\z`).FindStringSubmatch(is)
	if groups == nil {
		return false
	}
	found := map[string]string{}
	for i, name := range names {
		if name == "" {
			continue
		}
		for _, vars := range []map[string]string{m.known, m.captured, found} {
			if v, ok := vars[name]; ok && v != groups[i+1] {
				return false
			}
		}
		found[name] = groups[i+1]
	}
	maps.Copy(m.captured, found)
	return true
}

// resolve returns want with what is there in place of each placeholder that matches it, so that comparing the two shows only what differs.
func (m *matcher) resolve(want, is any) any {
	switch w := want.(type) {
	case map[string]any:
		i, _ := is.(map[string]any)
		out := maps.Clone(w)
		for k, v := range w {
			if got, ok := i[k]; ok {
				out[k] = m.resolve(v, got)
			}
		}
		return out
	case []any:
		i, _ := is.([]any)
		out := slices.Clone(w)
		for k := range min(len(w), len(i)) {
			out[k] = m.resolve(w[k], i[k])
		}
		return out
	case string:
		number := placeholder.FindString(w) == w && (strings.HasPrefix(w, "<rev") || strings.HasPrefix(w, "<int"))
		text, isText := is.(string)
		if n, ok := is.(json.Number); ok && number {
			text, isText = n.String(), true
		} else if number {
			isText = false
		}
		if w == "<any>" || isText && m.match(w, text) {
			return is
		}
	}
	return want
}

// TestMatcher shows that a pattern refuses what it does not describe. A runner that takes everything would hide every defect.
func TestMatcher(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		want, is string
		ok       bool
	}{
		{`{"a":"<rev r>","b":"<rev r>"}`, `{"a":7,"b":7}`, true},
		{`{"a":"<rev r>","b":"<rev r>"}`, `{"a":7,"b":8}`, false},
		{`{"a":"<rev old>"}`, `{"a":4}`, false},
		{`{"a":"<rev>"}`, `{"a":0}`, false},
		{`{"a":"<rev>"}`, `{"a":"7"}`, false},
		{`{"a":"<int>"}`, `{"a":0}`, true},
		{`{"a":"<text>"}`, `{"a":""}`, false},
		{`{"a":"<text>"}`, `{"a":null}`, false},
		{`{"a":"<any>"}`, `{"a":null}`, true},
		{`{"a":"<any>"}`, `{}`, false},
		{`{"a":"<rev old>-0"}`, `{"a":"3-0"}`, true},
		{`{"a":"<rev old>-0"}`, `{"a":"33-0"}`, false},
		{`{"a":"<time>"}`, `{"a":"2026-01-02T03:04:05.000000001Z"}`, true},
		{`{"a":"<time>"}`, `{"a":"2026-01-02T03:04:05+01:00"}`, false},
		{`[1]`, `[1,2]`, false},
		{`{"a":1}`, `{"a":1,"b":2}`, false},
		{`{"a":1.0}`, `{"a":1}`, false},
	} {
		want, werr := decodeJSON([]byte(tt.want))
		is, err := decodeJSON([]byte(tt.is))
		if werr != nil || err != nil {
			t.Fatal(werr, err)
		}
		m := &matcher{known: map[string]string{"old": "3"}, captured: map[string]string{}}
		if ok := cmp.Equal(m.resolve(want, is), is); ok != tt.ok {
			t.Errorf("%s against %s: %v, want %v", tt.is, tt.want, ok, tt.ok)
		}
	}
}

// A hostileCase request is a paragraph of testdata/hostile.txt: what is sent, byte for byte, and what all answers to it must be.
//
//	paragraph = { "#" comment LF } answer { ", " answer } LF { line }
//	answer    = 3DIGIT [ " raw" | " " slug ]    "raw": net/http refuses it, in its own words
//	line      = ">" [ " " bytes ] LF
//
// Lines are joined by CR LF. If none of them is empty there is no body, and two more end the head. In a line ${...} means what it
// means in a scriptCase, and <crlf> is CR LF. The variables are host, admin and reader; head (Host, the administrator's key and
// Connection: close); smuggled, a whole request that deletes the key, and hidden, its length; length, how many bytes the body has.
type hostileCase struct {
	line      int
	responses string
	request   []string
}

// text is what is sent.
func (h *hostileCase) text(vars map[string]string) (string, error) {
	s := &script{vars: maps.Clone(vars)}
	head, body, _ := strings.Cut(strings.Join(h.request, "\r\n"), "\r\n\r\n")
	body, err := s.expand(body)
	body = strings.ReplaceAll(body, "<crlf>", "\r\n")
	s.vars["length"] = strconv.Itoa(len(body))
	head, herr := s.expand(head)
	return strings.ReplaceAll(head, "<crlf>", "\r\n") + "\r\n\r\n" + body, errors.Join(err, herr)
}

var hostileStatusLine = regexp.MustCompile(`^[1-5]\d\d( [a-z-]+)?(, [1-5]\d\d( [a-z-]+)?)*$`)

// parseHostile is strict, like parseScript.
func parseHostile(text string) (all []*hostileCase, err error) {
	var h *hostileCase
	for i, line := range strings.Split(text, "\n") {
		switch {
		case line == "":
			h = nil
		case line[0] == '#' && h == nil:
		case h == nil && hostileStatusLine.MatchString(line):
			h = &hostileCase{line: i + 1, responses: line}
			all = append(all, h)
		case h != nil && (line == ">" || strings.HasPrefix(line, "> ")):
			h.request = append(h.request, strings.TrimPrefix(line[1:], " "))
		default:
			return nil, fmt.Errorf("line %d: %q", i+1, line)
		}
	}
	return all, nil
}

// TestHostileRequests sends what no client of ours would. Each request of testdata/hostile.txt gets exactly the answers that it must, none
// of them is a fault of ours, and what is refused has changed nothing. Then slow clients come, who hold up nobody else.
func TestHostileRequests(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("testdata/hostile.txt")
	if err != nil {
		t.Fatal(err)
	}
	all, err := parseHostile(string(text))
	if err != nil || len(all) < 100 {
		t.Fatalf("testdata/hostile.txt: %d requests, %v", len(all), err)
	}
	c := startCluster(t, 1, stableLeader)
	n := c.nodes[0]
	n.put(t, "hostile", "k", "v")
	vars := map[string]string{"host": n.api, "admin": adminKey, "reader": readerKey}
	vars["head"] = "Host: " + n.api + "\r\nX-API-Key: " + adminKey + "\r\nConnection: close"
	vars["smuggled"] = "DELETE " + keyPath("hostile", "k") + " HTTP/1.1\r\n" + vars["head"] + "\r\n\r\n"
	vars["hidden"] = strconv.Itoa(len(vars["smuggled"]))
	made := 1 // events, that of the put above included
	for _, h := range all {
		at := fmt.Sprintf("testdata/hostile.txt:%d", h.line)
		request, err := h.text(vars)
		if err != nil {
			t.Fatalf("%s: %v", at, err)
		}
		got, err := exchange(n, clientAddr, request)
		if err != nil {
			t.Errorf("%s: %v", at, err)
		}
		var are []string
		for _, a := range got {
			is := strconv.Itoa(a.status)
			if a.status == http.StatusCreated {
				made++
			}
			if media := a.header.Get("Content-Type"); media == "application/problem+json" {
				is += " " + a.slug()
			} else if a.status >= 400 && strings.HasPrefix(media, "text/plain") {
				is += " raw" // of these 501 and 505 are what RFC 9110 and 9112 ask for
			}
			if a.status >= 500 && is != "501 raw" && is != "505 raw" {
				t.Errorf("%s: a fault of ours: %v", at, a)
			}
			for name := range a.header {
				if strings.Contains(name, "Inject") {
					t.Errorf("%s: an answer has the header %s", at, name)
				}
			}
			are = append(are, is)
		}
		if strings.Join(are, ", ") != h.responses {
			t.Errorf("%s: %s\nis answered %q, want %q\n%v", at, truncate(request, 300), are, h.responses, got)
		}
	}
	if a := n.request(t, "GET", keyPath("hostile", "k"), ""); !strings.Contains(string(a.body), `"value":"v"`) {
		t.Errorf("the key is now %v", a)
	}
	if events := n.auditLog(t, ""); len(events) != made {
		t.Errorf("the trail has %d events, want %d", len(events), made)
	}
	for line := range strings.Lines(n.logOutput()) { // one that a request wrote would not have the form of ours
		if !strings.HasPrefix(line, "time=20") || strings.Contains(line, "level=ERROR") {
			t.Errorf("the log holds the line %q", line)
		}
	}

	const slow = 200
	n.put(t, "hostile", "large", strings.Repeat("x", 1<<20))
	put := fmt.Sprintf("PUT %s HTTP/1.1\r\nHost: test\r\nX-API-Key: %s\r\nContent-Length: 1000\r\n\r\n{", keyPath("hostile", "slow"), adminKey)
	get := fmt.Sprintf("GET %s HTTP/1.1\r\nHost: test\r\nX-API-Key: %s\r\n\r\n", keyPath("hostile", "large"), readerKey)
	var clients [4][]*rawConn // those who send nothing, half a head, half a body, and those who take no answers
	for i := range slow {
		p := newRawConn(t, n)
		p.write([]string{"", "GET /health HTTP/1.1\r\nHost: te", put, strings.Repeat(get, 20)}[i%4])
		clients[i%4] = append(clients[i%4], p)
	}
	for range 200 {
		if a, err := do("GET", n.url+keyPath("hostile", "k"), readerKey, ""); err != nil || a.status != http.StatusOK {
			t.Fatalf("beside %d slow clients: %v, %v", slow, a, err)
		}
	}
	cut := func(what string, clients []*rawConn, most time.Duration, answers bool) {
		t.Helper()
		for _, p := range clients {
			p.conn.SetDeadline(time.Now().Add(most + waitTimeout))
			if b, err := io.ReadAll(p.r); errors.Is(err, os.ErrDeadlineExceeded) || len(b) > 0 != answers {
				t.Errorf("who sends %s: %.200q, %v, want the connection cut", what, b, err)
			}
		}
	}
	cut("nothing", clients[0], headerTimeout, false)
	cut("half a head", clients[1], headerTimeout, false)
	if os.Getenv("CONFMAN_LONG") != "" {
		cut("half a body", clients[2], bodyTimeout, true)
		time.Sleep(bodyTimeout + 20*time.Second + responseTimeout) // the fault's length: as long as a write may take here, and its answer
		for _, p := range clients[3] {
			p.conn.SetDeadline(time.Now().Add(waitTimeout))
			if got, err := io.Copy(io.Discard, p.r); errors.Is(err, os.ErrDeadlineExceeded) || got >= 20<<20 {
				t.Errorf("who takes no answers gets all %d bytes in the end (%v)", got, err)
			}
		}
	}
}

// TestETagsThroughProxy: a compressed answer has another tag, and it works like the node's own.
func TestETagsThroughProxy(t *testing.T) {
	t.Parallel()
	n := sharedCluster(t).followers()[0]
	for i, tag := range []string{`W/"%s"`, `"%s-gzip"`, `"%s--gzip"`} {
		checkThroughProxy(t, startProxy(t, n, tag), fmt.Sprint("proxy-tags-", i))
	}
}
