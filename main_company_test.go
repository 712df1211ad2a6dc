//go:build integration

// A company with many services that share one layer, and what its daily jobs cost.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A company has three namespaces for each service, with an API key and five secrets in each. A
// group of three instances runs with common and each production namespace.
type company struct {
	b        *testing.B
	cluster  *cluster
	services int
	meter    *meter // in front of a follower, if there is one
	admin    *shell // uses meter
}

func companyNamespace(service int, environment string) string {
	return fmt.Sprintf("team%02d-svc%03d-%s", service/13, service, environment)
}

// startCompany returns once every group is up to date.
func startCompany(b *testing.B, nodes, services int, probation time.Duration) *company {
	c := &company{b: b, cluster: startCluster(b, nodes, stableLeader), services: services}
	leader, followers := c.cluster.roles()
	c.meter = startMeter(b, append(followers, leader)[0])
	c.admin = newShell(b, adminKey, c.meter.node)

	// Ana can decrypt two environments of the first team.
	ops := c.admin.newAgeKey("age.key")
	ana := newIdentity(b).Recipient().String()
	leader.patch(b, namesNamespace, fmt.Sprintf(
		`{"ops":%q,"ana":%q,"...rule/team*/ops":%[1]q,"...rule/team00-*-dev/ana":%[2]q,"...rule/team00-*-staging/ana":%[2]q}`, ops, ana))
	for person := range services * 2 / 5 {
		leader.addKey(b, fmt.Sprint("person", person), "admin", "*-dev")
	}
	common := leader.put(b, "common", "LEVEL", "first").Revision
	var instances []*benchInstance
	for service := range services {
		c.addNamespace(leader, companyNamespace(service, "dev"))
		c.addNamespace(leader, companyNamespace(service, "staging"))
		ns := companyNamespace(service, "production")
		key, own := c.addNamespace(leader, ns)
		c.cluster.waitKeyKnown(key, true)
		for i := range 3 {
			p := newBenchInstance(c.cluster.nodes[i%nodes], key, len(instances), []string{"common", ns}, revisions{common, own})
			p.probation = probation
			p.latest = slices.Clone(p.in.Running)
			instances = append(instances, p)
		}
	}

	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	ctx := b.Context()
	for _, p := range instances {
		running.Go(func() { p.play(ctx, b) })
		running.Go(func() { p.watch(ctx, 0) })
		running.Go(func() { p.watch(ctx, 1) })
		time.Sleep(longPollWait / 1500) // so that the polls of the largest company do not end together
	}
	c.waitUntilPassed(common)
	return c
}

// addNamespace returns the API key and the revision of a new namespace.
func (c *company) addNamespace(leader *node, ns string) (key string, revision uint64) {
	var changes []string
	for i := range 5 {
		changes = append(changes, fmt.Sprintf(`"TOKEN_%d":{"value":"hunter2","seal":true},"LIMIT_%[1]d":{"value":"1"}`, i))
	}
	resp := leader.request(c.b, "POST", "/api/v1/batch/"+ns, `{"changes":{`+strings.Join(changes, ",")+`}}`)
	if resp.status != http.StatusOK {
		c.b.Fatal(resp)
	}
	return leader.addKey(c.b, ns, "app", "common", ns), leader.get(c.b, ns, "LIMIT_0").Revision
}

// watch long-polls one layer with the instance's report, until ctx ends.
func (p *benchInstance) watch(ctx context.Context, layer int) {
	for ctx.Err() == nil {
		p.mu.Lock()
		in := p.in
		seen := p.latest[layer]
		p.mu.Unlock()
		report := programReport{ID: in.ID, Name: in.Name, State: stateRunning, Health: in.Health, Revision: in.Running[layer], Seen: seen}
		if in.Health == healthTrying {
			report.State = stateStarting
		} else if report.Revision < seen {
			report.State = stateWaiting
		}
		poll := &longPoll{etag: fmt.Sprintf(`"%d"`, seen), wait: longPollWait, report: report}
		data, err := p.client.readNamespace(ctx, reference{ns: in.Layers[layer]}, readOptions{level: allowStale, noRetry: true, poll: poll})
		if err == nil {
			p.mu.Lock()
			p.latest[layer] = data.version.lastChange()
			p.mu.Unlock()
			nudge(p.wake)
		} else if !errors.Is(err, errUnchanged) {
			sleepContext(ctx, time.Second)
		}
	}
}

// waitUntilPassed waits until every instance has passed a revision of common.
func (c *company) waitUntilPassed(revision uint64) {
	isBehind := func(v rolloutVerdict) bool { return v.Passed < 3 || v.layer("common").Good < revision }
	eventually(c.b, waitTimeout, func() error {
		time.Sleep(time.Duration(c.services) * 2 * time.Millisecond) // the list is large
		list := c.cluster.leader().rollouts(c.b, adminKey, "")
		if passed := len(slices.DeleteFunc(list.Items, isBehind)); !list.Known || passed < c.services {
			return fmt.Errorf("%d groups have passed", passed)
		}
		return nil
	})
}

// metric sums the leader's metrics that start with prefix.
func (c *company) metric(prefix string) (sum float64) {
	values, _ := metricsOf(c.b, c.cluster.leader())
	for name, text := range values {
		if strings.HasPrefix(name, prefix) {
			value, _ := strconv.ParseFloat(text, 64)
			sum += value
		}
	}
	return sum
}

// A meter is a proxy that counts responses and their bytes, with headers.
type meter struct {
	node  *node
	bytes atomic.Int64
}

func startMeter(tb testing.TB, n *node) *meter {
	m := &meter{}
	proxy := newNodeProxy(tb, n)
	proxy.ModifyResponse = func(r *http.Response) error {
		isStream := r.Header.Get("Content-Type") == "text/event-stream"
		dump, err := httputil.DumpResponse(r, !isStream)
		m.bytes.Add(int64(len(dump)))
		return err
	}
	server := httptest.NewServer(proxy)
	tb.Cleanup(func() {
		server.CloseClientConnections() // the web UI keeps an event stream open
		server.Close()
	})
	m.node = &node{id: "proxy", url: server.URL, api: server.Listener.Addr().String()}
	return m
}

// growth returns how much a counter grows during a job.
func growth(counter *atomic.Int64, job func()) float64 {
	before := counter.Load()
	job()
	return float64(counter.Load() - before)
}

// BenchmarkCompany measures the jobs whose cost could grow with the number of services.
func BenchmarkCompany(b *testing.B) {
	sizes := []int{50, 500}
	nodes := 3
	period := probationPeriod
	if testing.Short() {
		sizes = []int{2}
		nodes = 1
		period = 100 * time.Millisecond
	}
	for _, services := range sizes {
		b.Run(fmt.Sprint("services=", services), func(b *testing.B) {
			c := startCompany(b, nodes, services, period)
			c.measurePages(period)
			c.measureCommands()
			c.measureCheckIns(period)
			b.ReportMetric(0, "ns/op")
		})
	}
}

// measurePages leaves each page open for a period, with one write to another namespace.
func (c *company) measurePages(period time.Duration) {
	p := openBrowser(c.b).openSignedIn(c.meter.node, adminKey, "")
	report := func(unit, js string) {
		value, err := strconv.ParseFloat(p.evalString(js), 64)
		if err != nil {
			c.b.Fatal(err)
		}
		c.b.ReportMetric(value, unit)
	}
	idle := func(page, address string) {
		p.visit(address)
		time.Sleep(period / 2)
		bytes := growth(&c.meter.bytes, func() {
			c.cluster.leader().put(c.b, companyNamespace(1, "dev"), "LIMIT_1", page)
			time.Sleep(period)
		})
		c.b.ReportMetric(bytes/1000/period.Seconds()*5, "idle-"+page+"-KB/5s")
	}
	p.waitText("healthy", ".activity")
	time.Sleep(period) // for the first list of secrets
	idle("home", "#/")
	idle("service", "#/-/service/team00-svc000")
	idle("common", "#/common")
	idle("access", "#/-/access")
	report("applications-ms", `(async () => {
		const start = performance.now()
		location.hash = '#/-/applications/common'
		while (!document.querySelector('.rollout')) await sleep(1)
		await new Promise(resolve => requestAnimationFrame(() => setTimeout(resolve))) // after layout and paint
		return performance.now() - start
	})()`)
	idle("applications", "#/-/applications/common")
	p.call(p.session, "Page.navigate", map[string]any{"url": "about:blank"})
}

func (c *company) measureCommands() {
	bytes := growth(&c.meter.bytes, func() { c.admin.wantExit(0, "", "status") })
	c.b.ReportMetric(bytes/1000, "status-KB")
}

// measureCheckIns compares an idle period with the whole rollout of a change to common.
func (c *company) measureCheckIns(period time.Duration) {
	rate := func(wait func()) float64 {
		const checkIns = `confman_requests_total{method="POST",route="` + rolloutsPath
		start := time.Now()
		before := c.metric(checkIns)
		wait()
		return (c.metric(checkIns) - before) / time.Since(start).Seconds()
	}
	c.b.ReportMetric(rate(func() { time.Sleep(period) }), "idle-check-ins/s")
	start := time.Now()
	change := func() { c.waitUntilPassed(c.cluster.leader().put(c.b, "common", "LEVEL", "second").Revision) }
	c.b.ReportMetric(rate(change), "change-check-ins/s")
	c.b.ReportMetric(time.Since(start).Seconds(), "change-s")
}
