package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// TestRequestLog looks at the line that each request leaves: who asked for what and what came of it. Writes, refusals and slow reads
// are at Info, other reads at Debug. A fault of ours is at Error with its cause, of which the client is told nothing.
func TestRequestLog(t *testing.T) {
	notShort(t)
	t.Parallel()
	w := newWriter(t, t.TempDir())
	w.apply(set("app", "k", "v"))
	s := newReader(w)
	var logged strings.Builder
	s.log = slog.New(slog.NewJSONHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug}))
	const entry = "/api/v1/config/{ns}/{key...}"
	cause := fmt.Errorf("open state.db: %w", io.ErrUnexpectedEOF)
	takes := func(d time.Duration, err error) func(http.ResponseWriter, *http.Request) {
		return func(w http.ResponseWriter, r *http.Request) {
			s.handle(w, r, func(c *call) error {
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
		{"GET", keyPath("app", "k") + "?stle", adminKey, s.ServeHTTP, "INFO", entry, 400, "the answer says why"},
		{"GET", keyPath("app", "k"), wrongKey, s.ServeHTTP, "INFO", entry, 401, "not known"},
		{"PUT", keyPath("app", "k"), adminKey, s.ServeHTTP, "INFO", entry, 503, "no leader is known"},
		{"GET", "/nowhere", adminKey, s.ServeHTTP, "INFO", "none", 404, "the answer says why"},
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

// TestOldAnswers: an answer that grew older than promised while it was made, because the process was paused, is not given: neither
// what is there nor that nothing is.
func TestOldAnswers(t *testing.T) {
	t.Parallel()
	s := newReader(newWriter(t, t.TempDir()))
	for _, m := range []struct {
		name  string
		found error // what reading the state gives
		want  int   // in time
	}{
		{"what is there", nil, 200},
		{"that it is the same", errNotModified, 304},
		{"that nothing is there", errNotFound.because("there is no key"), 404},
		{"that it is another one", preconditionFailed(nil, "it is another one"), 412},
		{"that it failed", errors.New("the disk"), 500},
	} {
		for _, late := range []bool{false, true} {
			rec, now := httptest.NewRecorder(), time.Now()
			c := s.newCall(rec, httptest.NewRequest("GET", keyPath("app", "k"), nil))
			s.node.fresh.since.Store(&now)
			age, err := s.awaitFreshness(c)
			if err != nil {
				t.Fatal(err)
			}
			want := m.want
			if late && want != http.StatusInternalServerError {
				want = http.StatusServiceUnavailable
			}
			err = s.look(c, age, func(*view) error {
				if late { // what the node has learned meanwhile does not make younger what was read before
					*age.asOf = now.Add(-time.Duration(s.cfg.Cluster.MaxStaleness+1) * time.Millisecond)
					newer := time.Now()
					s.node.fresh.since.Store(&newer)
				}
				return m.found
			})
			if err == nil {
				err = c.sendText("v")
			}
			c.finish(err)
			if a := (&answer{rec.Code, rec.Header(), rec.Body.Bytes()}); a.status != want || want == http.StatusServiceUnavailable && a.slug() != "stale-read" {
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
	s := newReader(newWriter(t, t.TempDir()))
	refuse := func(*call) error { return errBadRequest.because("%s", message) }
	for _, tc := range []struct {
		name, path string
		serve      func(*call) error
	}{
		{"problem", "/api/v1/x", refuse},
		{"Consul error", "/v1/kv/x", refuse},
		{"document", "/api/v1/x", func(c *call) error { return c.sendJSON(200, []string{message}) }},
		{"notes of a page", "/api/v1/x", func(c *call) error {
			return c.sendDifferences(nil, extras{Notes: []string{message}})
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
	c := &call{r: httptest.NewRequest("PATCH", "/?from=a&key=k&key=caf%e9", nil)}
	c.route = &route{method: "PATCH", params: "from key"}
	if err := c.readQuery([]*route{c.route}); !errors.Is(err, errBadRequest) {
		t.Errorf("got %v, want a bad request", err)
	}
}
