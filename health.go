// How this node is: /health, /health/ready and /metrics.

package main

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"math"
	"net/http"
	"os"
	"regexp"
	"runtime"
	"strings"
	"sync"

	"github.com/VictoriaMetrics/metrics"
)

// health answers while the process serves.
func (s *server) health(c *call) error {
	return c.sendJSON(http.StatusOK, []byte(`{"status":"healthy"}`))
}

// ready serves the readiness check.
func (s *server) ready(c *call) error { return s.checkReadiness().send(c) }

// send responds with 200 if the node is ready, and with 503 otherwise.
func (r readiness) send(c *call) error {
	if r.Reason == "" {
		return c.sendJSON(http.StatusOK, r)
	}
	c.w.Header()["Retry-After"] = []string{"1"}
	return c.sendJSON(http.StatusServiceUnavailable, r)
}

// A readiness is the answer of /health/ready.
type readiness struct {
	Status      string `json:"status"` // ready or not-ready
	Node        string `json:"node"`
	Role        string `json:"role"`     // leader, follower, candidate or nonvoter
	Leader      string `json:"leader"`   // base URL of the leader's API; empty if unknown
	LeaderID    string `json:"leaderId"` // empty if unknown
	Term        uint64 `json:"term"`
	Revision    uint64 `json:"revision"`
	Hash        string `json:"hash"` // of the newest event, 64 zeros before the first
	StalenessMs int64  `json:"stalenessMs"`
	Transport   string `json:"transport"`       // between nodes: tls or plaintext
	Reason      string `json:"reason,omitzero"` // why not ready
}

// checkReadiness says how the node is. There is no Reason only if a plain read would be answered here and a leader is
// known.
func (s *server) checkReadiness() readiness {
	n := s.node
	pos := s.store.at()
	r := readiness{
		Status:      "ready",
		Node:        n.id,
		Role:        n.role(),
		Term:        n.term(),
		Revision:    pos.Revision,
		Hash:        hex.EncodeToString(pos.Hash[:]),
		StalenessMs: n.fresh.staleness(),
		Transport:   n.network.transport(),
	}
	r.LeaderID, r.Leader = n.leader()
	r.Reason = s.whyNotReady(r)
	if r.Reason != "" {
		r.Status = "not-ready"
	}
	return r
}

// whyNotReady returns the first reason why clients should ask another node, or "".
func (s *server) whyNotReady(r readiness) string {
	n := s.node
	waitsFor := "" // what the node itself says, if it looks for a leader
	if why := n.members.waitsFor.Load(); why != nil {
		waitsFor = *why
	}
	conflict := n.histories.anyConflict()
	switch {
	case s.stage.Load() != serving:
		return "shutting down"
	case n.raft.Load() == nil:
		return cmp.Or(waitsFor, "starting")
	case n.old.whyNotLead() != "":
		return n.old.whyNotLead()
	case conflict != nil && (r.LeaderID == "" || n.fresh.tooOld()):
		return conflict.Error()
	case n.members.removed.Load():
		return "this node was removed from the cluster; stop it, and to take it back start it with -join and an empty directory and add it again"
	case r.LeaderID == "":
		return cmp.Or(waitsFor, "no leader is known")
	case r.StalenessMs < 0:
		return "this node has not compared itself with the leader yet"
	case r.StalenessMs > int64(s.cfg.Cluster.MaxStaleness):
		return "too far behind the leader"
	case !s.auth.hasAllKeys.Load():
		return "the API keys are being read"
	}
	return ""
}

// answerEarly answers while the node opens its state and starts raft, which can take minutes. The process lives, and can do
// nothing else yet.
func (s *server) answerEarly(c *call) error {
	const reason = "starting: the state is being opened, or made again from the log"
	switch {
	case c.writes():
	case c.r.URL.Path == "/health":
		return s.health(c)
	case c.r.URL.Path == "/health/ready":
		transport := "tls"
		if len(s.cfg.secrets) == 0 {
			transport = "plaintext"
		}
		return readiness{
			Status: "not-ready", Node: s.cfg.Cluster.NodeId, Role: "nonvoter", Hash: strings.Repeat("0", 64), StalenessMs: -1,
			Transport: transport, Reason: reason,
		}.send(c)
	}
	return errUnavailable.because("this node is %s; try again, or use another node", reason)
}

// metrics answers in Prometheus' text format, whether the node is ready or not.
func (s *server) metrics(c *call) error {
	keys, namespaces, err := s.countKeys()
	if err != nil {
		return err
	}
	now := metrics.NewSet()
	gauge := func(name string, value float64) {
		now.NewGauge("confman_"+name, func() float64 { return value })
	}
	flag := func(name string, holds bool) {
		if holds {
			gauge(name, 1)
		} else {
			gauge(name, 0)
		}
	}

	n := s.node
	ready := s.checkReadiness()
	flag(fmt.Sprintf(`build_info{version="%s",goversion="%s"}`, version(), runtime.Version()), true)
	flag("ready", ready.Reason == "")
	gauge("revision", float64(ready.Revision))
	gauge("term", float64(ready.Term))
	for _, role := range []string{"leader", "follower", "candidate", "nonvoter"} {
		flag(`role{role="`+role+`"}`, ready.Role == role)
	}
	if ready.StalenessMs < 0 {
		gauge("staleness_seconds", math.NaN())
	} else {
		gauge("staleness_seconds", float64(ready.StalenessMs)/1000)
	}
	for id, entries := range n.members.lag() {
		gauge(`follower_lag_entries{peer="`+id+`"}`, float64(entries))
	}

	gauge("keys", float64(keys))
	gauge("namespaces", float64(namespaces))
	s.streams.mu.Lock()
	gauge("streams", float64(s.streams.open))
	gauge("waits", float64(s.streams.waits))
	s.streams.mu.Unlock()

	gauge("disk_free_bytes", float64(n.disk.free.Load()))
	gauge("disk_needed_bytes", float64(n.disk.needed()))
	gauge(`file_bytes{file="state.db"}`, float64(n.disk.state.Load()))
	gauge(`file_bytes{file="raft.db"}`, float64(n.disk.raft.Load()))
	gauge(`file_bytes{file="snapshots"}`, float64(n.disk.snapshots.Load()))

	var b bytes.Buffer
	now.WritePrometheus(&b)
	metrics.WritePrometheus(&b, true)
	text := b.Bytes()
	if _, err := os.ReadFile("/proc/self/io"); err != nil {
		text = processIOLines.ReplaceAll(text, nil)
	}
	return c.send(http.StatusOK, "text/plain; version=0.0.4; charset=utf-8", text)
}

// processIOLines matches the metrics of the process's I/O. The library reports them as 0 if it
// cannot read /proc/self/io, which after hideMemory only root can.
var processIOLines = regexp.MustCompile(`(?m)^.*process_io_.*\n`)

// countKeys returns how many keys and namespaces there are.
func (s *server) countKeys() (keys, namespaces int, err error) {
	err = s.store.view(func(v *view) error {
		keys, namespaces = v.count()
		return nil
	})
	return keys, namespaces, err
}

// What is counted where it happens. The API's metrics adds what is read when somebody asks.

// These are counted where they happen. The others are read when somebody asks for the metrics, see metrics.
var (
	leaderChanges    = metrics.NewCounter("confman_leader_changes_total")
	unknownOutcomes  = metrics.NewCounter("confman_unknown_outcomes_total")
	snapshotsTaken   = metrics.NewCounter("confman_snapshots_total")
	snapshotFailures = metrics.NewCounter("confman_snapshot_failures_total")
	commitSeconds    = seconds("confman_commit_seconds")
	applySeconds     = seconds("confman_apply_seconds")
	appendSeconds    = seconds("confman_log_append_seconds")
)

// seconds makes a histogram of times. A read takes a tenth of a millisecond, and at RequestTimeout a request is over.
func seconds(name string) *metrics.PrometheusHistogram {
	return metrics.GetOrCreatePrometheusHistogramExt(name, []float64{
		.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10,
	})
}

// Some programs take a counter without its type for a gauge.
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
		seconds: seconds("confman_request_seconds{" + labels + "}"),
	}
	m.series.Store(key, s)
	return s
}
