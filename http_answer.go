// How a request is answered: with JSON, text or a problem, and with the headers that say how new that is. Each answer is counted and logged.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/go-json-experiment/json"
)

// A response remembers the status that went out.
type response struct {
	http.ResponseWriter
	status int
}

func (w *response) WriteHeader(status int) {
	w.status = cmp.Or(w.status, status)
	w.ResponseWriter.WriteHeader(status)
}

func (w *response) Write(b []byte) (int, error) {
	w.status = cmp.Or(w.status, http.StatusOK)
	return w.ResponseWriter.Write(b)
}

// Unwrap serves http.ResponseController.
func (w *response) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// finish ends a request. It is the only place where an error becomes an answer.
func (c *call) finish(err error) {
	if err == errNotModified {
		err = c.sendNothing(http.StatusNotModified)
	}
	readerIsGone := !c.writes() && c.r.Context().Err() != nil
	if readerIsGone && err != nil && problemOf(err).kind.status == http.StatusServiceUnavailable {
		// The client went away while it waited. That is no failure of this node.
		err = &problem{kind: errClosed, detail: "the client went away", cause: err}
	}
	c.observe(err)
	if err == nil {
		return
	}
	if c.w.status != 0 {
		panic(http.ErrAbortHandler) // half an answer is out: cut the connection, so that nobody takes it for a whole one
	}
	if strings.HasPrefix(c.r.URL.Path, consulPrefix) {
		c.consulError(problemOf(err))
		return
	}
	if strings.HasPrefix(c.r.URL.Path, "/login") && c.prefers("text/html") {
		c.sendPage(problemOf(err))
		return
	}
	c.sendProblem(problemOf(err))
}

// errNotModified ends a read whose client has what is there. It becomes a 304.
var errNotModified = errors.New("not modified")

// sendProblem answers a problem.
func (c *call) sendProblem(p *problem) {
	doc := problemDocument{
		Type:          "https://confman/errors/" + p.kind.slug,
		Title:         p.kind.title,
		Status:        p.kind.status,
		Detail:        p.detail,
		Instance:      c.r.URL.EscapedPath(),
		CorrelationID: c.id,
	}
	if p.kind == errPrecondition {
		doc.Current = &p.current
	}
	if c.writes() {
		doc.Outcome = cmp.Or(p.kind.outcome, "not-applied")
	}
	b, _ := json.Marshal(doc, replaceInvalidUTF8) // strings and numbers

	h := c.w.Header()
	h.Del("ETag")
	h.Del("Confman-At")
	h["Content-Type"] = []string{"application/problem+json"}
	h["Content-Length"] = []string{strconv.Itoa(len(b) + 1)}
	if p.kind == errUnauthorized {
		h["Www-Authenticate"] = []string{`Bearer realm="confman"`}
	}
	if again := c.retryAfter(p.kind.status); again > 0 && h["Retry-After"] == nil {
		h["Retry-After"] = []string{strconv.Itoa(again)}
	}
	c.w.WriteHeader(p.kind.status)
	c.w.Write(append(b, '\n'))
}

// retryAfter is after how many seconds a request is worth trying again that failed with a status. 0 means that it is
// not.
func (c *call) retryAfter(status int) int {
	switch status {
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		return 1
	case http.StatusGatewayTimeout: // then the trail can decide
		return int(c.s.cfg.requestTimeout()/time.Second) + 1
	}
	return 0
}

// sendJSON answers with v, which is encoded unless it is JSON text already.
func (c *call) sendJSON(status int, v any) error {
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

func (c *call) sendText(s string) error {
	c.w.Header()["X-Content-Type-Options"] = []string{"nosniff"} // a value may look like a page
	return c.send(http.StatusOK, "text/plain; charset=utf-8", []byte(s))
}

// sendNothing answers with a status that has no body.
func (c *call) sendNothing(status int) error {
	c.w.WriteHeader(status)
	return nil
}

func (c *call) send(status int, media string, b []byte) error {
	h := c.w.Header()
	h["Content-Type"] = []string{media}
	h["Content-Length"] = []string{strconv.Itoa(len(b))}
	c.w.WriteHeader(status)
	return c.write(b)
}

// write sends the body of an answer.
func (c *call) write(b []byte) error {
	if _, err := c.w.Write(b); err != nil {
		return errClosed.because("%v", err)
	}
	return nil
}

// setETag says which revision made the thing that is answered.
func (c *call) setETag(rev uint64) {
	c.w.Header()["Etag"] = []string{`"` + strconv.FormatUint(rev, 10) + `"`}
	c.sawRevision(rev)
}

// sawRevision makes the answer's Confman-Revision at least rev.
func (c *call) sawRevision(rev uint64) {
	if c.api() && (rev > c.rev || c.rev == 0) {
		c.rev = rev
		c.w.Header()["Confman-Revision"] = []string{strconv.FormatUint(rev, 10)}
	}
}

// wantsText reports whether the client would rather have lines than JSON.
func (c *call) wantsText() bool {
	c.w.Header().Set("Vary", "Accept")
	return c.prefers("text/plain")
}

// prefers reports whether the client would rather have a media type than JSON. Where it likes both alike it gets JSON,
// unless it names only the other.
func (c *call) prefers(media string) bool {
	quality, isNamed := c.quality(media)
	ofJSON, namesJSON := c.quality("application/json")
	if !isNamed || quality == 0 {
		return false
	}
	return quality > ofJSON || quality == ofJSON && !namesJSON
}

// quality returns how much the client wants a media type, from 0 to 1, and whether it names the type (RFC 9110, section
// 12.5.1).
func (c *call) quality(media string) (quality float64, isNamed bool) {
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

// observe counts a request and logs it.
func (c *call) observe(err error) {
	took := time.Since(c.start)
	status := c.w.status
	if status == 0 {
		status = http.StatusOK
		if err != nil {
			status = problemOf(err).kind.status
		}
	}
	name := "none"
	if c.route != nil {
		name = c.route.pattern
	}
	c.count(name, status, took, err)

	level := c.logLevel(err, took)
	if !c.s.log.Enabled(context.Background(), level) {
		return
	}
	attrs := []slog.Attr{
		slog.String("method", clip(c.r.Method, 20)), slog.String("route", name), slog.Int("status", status),
		slog.Duration("duration", took), slog.String("correlationId", c.id), slog.String("principal", c.who.principal),
		slog.Uint64("revision", c.rev), slog.String("source", c.source()),
	}
	if err != nil {
		attrs = append(attrs, slog.String("error", err.Error()))
	}
	c.s.log.LogAttrs(context.Background(), level, "request", attrs...)
}

// slow is how long a successful read may take before it is logged at Info.
const slow = 100 * time.Millisecond

// logLevel is Info for writes, errors and slow reads. Refusals of keys, and requests without one, are logged at Debug
// after the first few of an address, so that nobody can fill the log with them.
func (c *call) logLevel(err error, took time.Duration) slog.Level {
	isStranger := c.who.principal == ""
	if err == nil {
		isSlow := took > slow && !c.untimed
		if !c.writes() && !isSlow {
			return slog.LevelDebug
		}
	} else {
		switch problemOf(err).kind {
		case errInternal:
			return slog.LevelError
		case errUnauthorized, errForbidden, errTooMany:
			isStranger = true
		}
	}
	if isStranger && !c.s.refused.worthLogging(c.source()) {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// counters are those of one route, so that no request has to put their names together.
type counters struct {
	labels   string
	took     *metrics.PrometheusHistogram
	statuses sync.Map // *metrics.Counter by status
}

// count counts the answer to a request.
func (c *call) count(name string, status int, took time.Duration, err error) {
	of := c.s.countersOf(c.route, name)
	n, ok := of.statuses.Load(status)
	if !ok {
		n, _ = of.statuses.LoadOrStore(status, metrics.GetOrCreateCounter(fmt.Sprintf(`confman_requests_total{%s,status="%d"}`, of.labels, status)))
	}
	n.(*metrics.Counter).Inc()
	if !c.untimed {
		of.took.Update(took.Seconds())
	}
	if err != nil && c.writes() && problemOf(err).kind.outcome == "unknown" {
		unknownOutcomes.Inc()
	}
}

// countersOf returns the counters of a route, which is nil if nothing matched.
func (s *server) countersOf(rt *route, name string) *counters {
	if of, ok := s.counters.Load(rt); ok {
		return of.(*counters)
	}
	method := "none"
	if rt != nil {
		method = rt.method
	}
	labels := fmt.Sprintf(`method="%s",route="%s"`, method, name)
	of, _ := s.counters.LoadOrStore(rt, &counters{labels: labels, took: seconds("confman_request_seconds{" + labels + "}")})
	return of.(*counters)
}
