// This file holds the health checks (/health and /health/ready), the Prometheus metrics and the
// request log.

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/VictoriaMetrics/metrics"
)

// serveHealth is the liveness check. It succeeds as long as the process serves requests.
func serveHealth(c *request) error {
	return c.sendJSON(http.StatusOK, []byte(`{"status":"healthy"}`))
}

// serveReady is the readiness check.
func (s *server) serveReady(c *request) error { return s.checkReadiness().send(c) }

// send responds with 200 if the node is ready, and with 503 otherwise.
func (r readiness) send(c *request) error {
	if r.Reason == "" {
		return c.sendJSON(http.StatusOK, r)
	}
	c.w.Header().Set("Retry-After", "1")
	return c.sendJSON(http.StatusServiceUnavailable, r)
}

// checkReadiness returns the node's status. A node is ready if it knows a leader and can serve a
// read with the default consistency.
func (s *server) checkReadiness() readiness {
	n := s.node
	pos := s.store.applied()
	r := readiness{
		Status:      "ready",
		Node:        n.id,
		Role:        n.role(),
		Term:        n.term(),
		Revision:    pos.Revision,
		Hash:        hex.EncodeToString(pos.Hash[:]),
		StalenessMs: n.readIndex.staleness(),
		Transport:   n.network.securityMode(),
	}
	r.LeaderID, r.Leader = n.leader()
	r.Reason = s.notReadyReason(r)
	if r.Reason != "" {
		r.Status = "not-ready"
	}
	return r
}

// notReadyReason returns the most important reason why clients should use another node, or "".
func (s *server) notReadyReason(r readiness) string {
	n := s.node
	waitReason := "" // set while the node is looking for a leader
	if reason := n.members.waitReason.Load(); reason != nil {
		waitReason = *reason
	}
	conflict := n.histories.anyConflict()
	isCutOff := func() bool { return r.LeaderID == "" || n.readIndex.isTooStale() }
	switch {
	case s.stage.Load() != serverServing:
		return "shutting down"
	case n.disk.logLost.Load():
		return errLogLost.Error()
	case n.raft.Load() == nil:
		return cmp.Or(waitReason, "starting")
	case n.oldCluster.blockReason() != "":
		return n.oldCluster.blockReason()
	case conflict != nil && isCutOff():
		return conflict.Error()
	case n.members.removed.Load():
		return "this node was removed from the cluster; stop it, or start it with -join and a new data directory and add it again"
	case r.LeaderID == "":
		return cmp.Or(waitReason, "no leader is known")
	case r.StalenessMs < 0:
		return cmp.Or(n.readIndex.syncFailure(), "not yet synchronized with the leader")
	case r.StalenessMs > int64(s.cfg.Cluster.MaxStaleness):
		return cmp.Or(n.readIndex.syncFailure(), "too far behind the leader")
	case !s.auth.keysSynced.Load():
		return "loading API keys"
	}
	return ""
}

// serveStarting handles requests while the node opens its store and starts Raft, which can take
// minutes. Only the liveness check succeeds.
func (s *server) serveStarting(c *request) error {
	const reason = "starting: opening the store or rebuilding it from the log"
	switch {
	case c.isWrite():
	case c.r.URL.Path == "/health":
		return serveHealth(c)
	case c.r.URL.Path == "/health/ready":
		transport := "tls"
		if len(s.cfg.secrets) == 0 {
			transport = "plaintext"
		}
		return readiness{
			Status: "not-ready", Reason: reason, Node: s.cfg.Cluster.NodeId, Role: "nonvoter",
			Hash: strings.Repeat("0", 64), StalenessMs: -1, Transport: transport,
		}.send(c)
	}
	return errUnavailable.errorf("this node is %s; try again or use another node", reason)
}

// serveMetrics serves /metrics in the Prometheus text format, whether or not the node is ready.
func (s *server) serveMetrics(c *request) error {
	var total storeTotals
	expiring := 0
	err := s.store.view(func(v *view) error {
		now := wallClock()
		for n := range v.allNamespaces("", "") { // once, because decoding them is most of the work
			total.add(n)
			expiring += s.expiries.countDue(v, n, now)
		}
		return nil
	})
	if err != nil {
		return err
	}
	set := metrics.NewSet()
	gauge := func(name string, value float64) {
		set.NewGauge("confman_"+name, func() float64 { return value })
	}
	boolGauge := func(name string, on bool) {
		if on {
			gauge(name, 1)
		} else {
			gauge(name, 0)
		}
	}

	n := s.node
	ready := s.checkReadiness()
	boolGauge(fmt.Sprintf(`build_info{version="%s",goversion="%s"}`, version(), runtime.Version()), true)
	boolGauge("ready", ready.Reason == "")
	gauge("revision", float64(ready.Revision))
	gauge("term", float64(ready.Term))
	for _, role := range []string{"leader", "follower", "candidate", "nonvoter"} {
		boolGauge(`role{role="`+role+`"}`, ready.Role == role)
	}
	if ready.StalenessMs < 0 {
		gauge("staleness_seconds", math.NaN())
	} else {
		gauge("staleness_seconds", float64(ready.StalenessMs)/1000)
	}
	for id, entries := range n.members.lag() {
		gauge(`follower_lag_entries{peer="`+id+`"}`, float64(entries))
	}
	for id, skew := range n.members.clockSkews() {
		gauge(`clock_skew_seconds{peer="`+id+`"}`, skew.Seconds())
	}

	for _, i := range s.auth.issuers.Load().all {
		boolGauge(`issuer_up{issuer="`+i.Name+`"}`, i.isUp())
	}

	gauge("api_key_expiry_seconds", s.auth.ring.Load().nextExpiry())
	gauge("expiring_values", float64(expiring))
	paused, failed, down := countTroubles(s.rollouts.troubledVerdicts())
	gauge(`rollouts{state="paused"}`, float64(paused))
	gauge(`rollouts{state="failed"}`, float64(failed))
	gauge(`rollouts{state="down"}`, float64(down))
	gauge("failed_programs", float64(s.programs.countFailed()))
	gauge("keys", float64(total.keys))
	gauge("namespaces", float64(total.namespaces))
	s.streams.mu.Lock()
	gauge("streams", float64(s.streams.streams))
	gauge("waits", float64(s.streams.polls))
	s.streams.mu.Unlock()

	gauge("backup_time_seconds", n.backups.unixTime())
	gauge("disk_free_bytes", float64(n.disk.free.Load()))
	gauge("disk_needed_bytes", float64(n.disk.requiredFree()))
	gauge(`file_bytes{file="state.db"}`, float64(n.disk.stateSize.Load()))
	gauge(`file_bytes{file="raft.db"}`, float64(n.disk.raftSize.Load()))
	gauge(`file_bytes{file="snapshots"}`, float64(n.disk.snapshotsSize.Load()))

	var b bytes.Buffer
	set.WritePrometheus(&b)
	metrics.WritePrometheus(&b, true)
	text := b.Bytes()
	if _, err := os.ReadFile("/proc/self/io"); err != nil {
		text = processIOLines.ReplaceAll(text, nil)
	}
	return c.send(http.StatusOK, "text/plain; version=0.0.4; charset=utf-8", text)
}

// processIOLines matches the process I/O metrics. The library reports them as 0 if it cannot read
// /proc/self/io, which only root can after disableDumping.
var processIOLines = regexp.MustCompile(`(?m)^.*process_io_.*\n`)

// Some scrapers treat a counter without a TYPE line as a gauge.
func init() { metrics.ExposeMetadata(true) }

// requestMetrics caches the series of each route and status, so that a request does not have to
// format their names.
type requestMetrics struct {
	series sync.Map // requestKey to *requestSeries
}

type requestKey struct {
	route  *route
	status int
}

type requestSeries struct {
	total   *metrics.Counter
	seconds *metrics.PrometheusHistogram
}

// get returns the series for responses of a route with a status.
func (m *requestMetrics) get(rt *route, status int) *requestSeries {
	key := requestKey{rt, status}
	if s, ok := m.series.Load(key); ok {
		return s.(*requestSeries)
	}
	labels := fmt.Sprintf(`method="%s",route="%s"`, rt.method, rt.pattern)
	s := &requestSeries{
		total:   metrics.GetOrCreateCounter(fmt.Sprintf(`confman_requests_total{%s,status="%d"}`, labels, status)),
		seconds: latencyHistogram("confman_request_seconds{" + labels + "}"),
	}
	m.series.Store(key, s)
	return s
}

var (
	unknownOutcomes = metrics.NewCounter("confman_unknown_outcomes_total")
	expiredKeyUses  = metrics.NewCounter("confman_expired_api_key_requests_total")
)

// observe counts, records and logs a request.
func (c *request) observe(err error) {
	took := time.Since(c.start)
	status := c.w.status
	if status == 0 {
		status = http.StatusOK
		if err != nil {
			status = asProblem(err).kind.status
		}
	}
	rt := cmp.Or(c.route, unmatchedRoute)
	series := c.s.requests.get(rt, status)
	series.total.Inc()
	if !c.untimed {
		series.seconds.Update(took.Seconds())
	}
	isFailedWrite := err != nil && c.isWrite() && !c.isCheckIn()
	if isFailedWrite && asProblem(err).kind.outcome == "unknown" {
		unknownOutcomes.Inc()
	}
	if c.caller.hasExpired && isRefusal(err) {
		expiredKeyUses.Inc()
	}

	c.recordUse(status)

	level := c.logLevel(err, took)
	logsDenial := status == http.StatusForbidden && c.loggedNamespaces(status) != nil
	if c.logsRead(status) || logsDenial {
		level = max(level, slog.LevelInfo)
	}
	c.logRequest(level, status, err)
}

// logRequest writes the request's log line, which never includes a value.
func (c *request) logRequest(level slog.Level, status int, err error) {
	if !c.s.log.Enabled(context.Background(), level) {
		return
	}
	rt := cmp.Or(c.route, unmatchedRoute)
	attrs := []slog.Attr{
		slog.String("method", truncate(c.r.Method, 20)), slog.String("route", rt.pattern), slog.Int("status", status),
		slog.Duration("duration", time.Since(c.start)), slog.String("correlationId", c.id), slog.String("principal", c.caller.principal),
		slog.Uint64("revision", c.rev), slog.String("source", c.clientAddr()),
	}
	if namespaces := c.loggedNamespaces(status); namespaces != nil {
		attrs = append(attrs, slog.String("namespace", c.hideCredentials(strings.Join(namespaces, ","))),
			slog.String("key", c.hideCredentials(truncate(c.key, maxKeyBytes))))
		if c.ref.isPast() {
			attrs = append(attrs, slog.String("at", c.ref.when))
		}
	}
	if err != nil {
		attrs = append(attrs, slog.String("error", c.hideCredentials(err.Error())))
	}
	record := slog.NewRecord(time.Now(), level, "request", 0) // LogAttrs would walk the stack for a source line
	record.AddAttrs(attrs...)
	c.s.log.Handler().Handle(context.Background(), record)
}

// unmatchedRoute labels the metrics and log lines of requests that match no route.
var unmatchedRoute = &route{method: "none", pattern: "none"}

// slowRequest is the duration above which a successful read is logged at Info.
const slowRequest = 100 * time.Millisecond

// logLevel returns Error for internal errors, and Info for writes, other errors and slow reads.
// Unauthenticated and rejected requests drop to Debug after the first few from an address, so that
// they cannot flood the log.
func (c *request) logLevel(err error, took time.Duration) slog.Level {
	if c.isCheckIn() {
		isRoutine := err == nil || errors.Is(err, errNotLeader) || asProblem(err).kind.status > errInternal.status
		if isRoutine {
			return slog.LevelDebug
		}
	}
	isSuccessfulRead := err == nil && !c.isWrite()
	isSlow := took > slowRequest && !c.untimed
	if isSuccessfulRead && !isSlow {
		return slog.LevelDebug
	}
	if err != nil && asProblem(err).kind == errInternal {
		return slog.LevelError
	}

	throttle := c.caller.principal == "" || isRefusal(err)
	if throttle {
		lines := c.s.auth.limiter.add(c.clientAddr(), logLines, 1)
		if lines > maxLogLines {
			return slog.LevelDebug
		}
	}
	return slog.LevelInfo
}

// isRefusal reports whether err rejects the caller, as opposed to the request.
func isRefusal(err error) bool {
	return err != nil && slices.Contains([]*problemKind{errUnauthorized, errForbidden, errTooManyRequests}, asProblem(err).kind)
}
