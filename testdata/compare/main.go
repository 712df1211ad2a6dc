// Compare measures Confman and etcd side by side, and prints the tables in
// docs/reference/benchmarks.md.
//
// Each system runs three nodes on this machine, with default settings. Requests go to the leader
// unless a workload names a follower, through the client that the system's users would pick: net/http
// for Confman, and gRPC for etcd. The systems take short turns in random order, so that changes in
// the machine's speed affect them equally. It runs on Linux only.
//
// Usage:
//
//	go run . [-run REGEXP] [-sync DELAY,... | -failover] [-turns N] [-short] [BINARY...]
//
// Without arguments it builds Confman from this checkout. Several binaries are all measured in the
// same run, which shows the effect of a change.
//
// With -sync it measures latency on slow disks instead, and a ratio above 1 is slower than etcd.
// Each delay adds to the real disk's time, so set TMPDIR to a tmpfs to measure the delay alone.
//
// With -failover it measures how long writes stall when the leader fails. That needs the commands ip
// and nsenter, and permission to create a user namespace.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/server/v3/etcdmain"
)

const valueSize = 256 // bytes

var (
	filter   = flag.String("run", "", "measure only the workloads that match this `regexp`, such as Writes/64")
	syncs    = flag.String("sync", "", "measure latency with each of these `delays` per disk sync, such as 2ms,10ms")
	failover = flag.Bool("failover", false, "measure how long writes stall when the leader fails")
	turns    = flag.Int("turns", 9, "turns per system and workload")
	short    = flag.Bool("short", false, "only check that the program works")

	keyCount   = 100_000
	turnLength = time.Second
)

type operation string

const (
	read             operation = "Reads"
	linearizableRead operation = "Linearizable reads"
	write            operation = "Writes"
	followerWrite    operation = "Writes through a follower"
	followerWatch    operation = "Write until a follower's watch fires"
)

type workload struct {
	op      operation
	clients int
}

var workloads = []workload{
	{read, 1}, {read, 64}, {linearizableRead, 1}, {linearizableRead, 64}, {write, 1}, {write, 64}, {write, 256},
	{followerWrite, 1}, {followerWatch, 1},
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == "etcd" { // see startEtcd
		etcdmain.Main(os.Args[1:])
		return
	}
	flag.Parse()
	if *short {
		keyCount, turnLength, *turns = 1000, 100*time.Millisecond, 1
	}
	if err := run(flag.Args()); err != nil {
		log.Fatal(err)
	}
}

func run(binaries []string) error {
	selected, err := regexp.Compile(*filter)
	if err != nil {
		return err
	}
	delays, err := parseDelays(*syncs)
	if err != nil {
		return err
	}
	if len(delays) > 0 && (*filter != "" || *failover) {
		return errors.New("-sync cannot be combined with -run or -failover")
	}
	dir, err := os.MkdirTemp("", "confman-compare")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if len(binaries) == 0 {
		binaries = []string{filepath.Join(dir, "confman")}
		build := exec.Command("go", "build", "-C", "../..", "-trimpath", "-buildvcs=false", "-o", binaries[0])
		build.Env = append(os.Environ(), "CGO_ENABLED=0") // like a release
		if out, err := build.CombinedOutput(); err != nil {
			return fmt.Errorf("build Confman: %w\n%s", err, out)
		}
	}

	if *failover && !isIsolated() {
		return runIsolated(binaries)
	}

	var disk slowDisk
	if len(delays) > 0 {
		if err := disk.trapSyncs(); err != nil {
			return err
		}
	}
	etcd := &cluster{name: "etcd", dir: filepath.Join(dir, "etcd")}
	defer etcd.stop()
	if err := etcd.startEtcd(); err != nil {
		return err
	}
	clusters := []*cluster{etcd}
	for i, binary := range binaries {
		c := &cluster{name: filepath.Base(binary), dir: filepath.Join(dir, fmt.Sprint("cluster", i))}
		defer c.stop()
		if err := c.startConfman(binary); err != nil {
			return err
		}
		clusters = append(clusters, c)
	}
	for _, c := range clusters {
		if err := c.preload(); err != nil {
			return fmt.Errorf("%s: load keys: %w", c.name, err)
		}
	}

	fmt.Printf("etcd %s, %s, %d cores, %d keys\n\n", version.Version, runtime.Version(), runtime.NumCPU(), keyCount)
	if len(delays) > 0 {
		return disk.compare(clusters, delays)
	}
	if *failover {
		return compareFailover(clusters, selected)
	}
	for _, c := range clusters[1:] {
		size, err := c.eventSize()
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		fmt.Printf("%s: %d bytes per event\n\n", c.name, size)
	}
	fmt.Println("| Workload | Clients | System | Requests/s | Ratio | p50 (ms) | p99 (ms) | Server CPU (µs/request) |")
	fmt.Println("|---|--:|---|--:|--:|--:|--:|--:|")
	for _, w := range workloads {
		if !selected.MatchString(fmt.Sprintf("%s/%d", w.op, w.clients)) {
			continue
		}
		results, err := takeTurns(clusters, w.op, w.runTurn)
		if err != nil {
			return err
		}
		for i, r := range results {
			fmt.Printf("| %s | %d | %s | %.0f | %.2f | %.2f | %.2f | %.0f |\n", w.op, w.clients, clusters[i].name,
				r.rate(), r.rate()/results[0].rate(), r.quantile(0.5), r.quantile(0.99), r.cpuPerRequest())
		}
	}

	fmt.Println("\n| System | Largest node, without mapped files (MB) | With mapped files (MB) |\n|---|--:|--:|")
	for _, c := range clusters {
		anonymous, err1 := c.memory("RssAnon")
		total, err2 := c.memory("VmRSS")
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		fmt.Printf("| %s | %.0f | %.0f |\n", c.name, anonymous, total)
	}
	return nil
}

// A result accumulates the turns of one cluster under one workload.
type result struct {
	latencies []time.Duration
	elapsed   time.Duration
	cpu       time.Duration // of all three nodes
}

func (r *result) rate() float64 { return float64(len(r.latencies)) / r.elapsed.Seconds() }

func (r *result) cpuPerRequest() float64 {
	return float64(r.cpu.Microseconds()) / float64(len(r.latencies))
}

// quantile returns a latency in milliseconds.
func (r *result) quantile(q float64) float64 {
	slices.Sort(r.latencies)
	return r.latencies[int(q*float64(len(r.latencies)-1))].Seconds() * 1000
}

// takeTurns runs the clusters' turns in random order, and returns one result for each cluster.
func takeTurns[R any](clusters []*cluster, op operation, runTurn func(*cluster, *R) error) ([]R, error) {
	results := make([]R, len(clusters))
	warmUps := 1
	if *short {
		warmUps = 0
	}
	for turn := range warmUps + *turns {
		if turn == warmUps {
			clear(results)
		}
		for _, i := range rand.Perm(len(clusters)) {
			if err := runTurn(clusters[i], &results[i]); err != nil {
				return nil, fmt.Errorf("%s: %s: %w", clusters[i].name, op, err)
			}
		}
	}
	return results, nil
}

// runTurn sends requests for turnLength, and adds the measurements to r. Any failed request is an
// error, so failures never count as throughput.
func (w workload) runTurn(c *cluster, r *result) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	send, err := w.op.prepare(ctx, c)
	if err != nil {
		return err
	}
	if err := c.warmCache(); err != nil {
		return err
	}
	cpuBefore, err := c.cpuTime()
	if err != nil {
		return err
	}
	var (
		wg        sync.WaitGroup
		latencies = make([][]time.Duration, w.clients)
		errs      = make([]error, w.clients)
		begin     = time.Now()
	)
	for i := range w.clients {
		wg.Go(func() {
			for start := begin; start.Sub(begin) < turnLength && errs[i] == nil; start = time.Now() {
				errs[i] = send(keyName(rand.IntN(keyCount)))
				latencies[i] = append(latencies[i], time.Since(start))
			}
		})
	}
	wg.Wait()
	r.elapsed += time.Since(begin)
	r.latencies = append(r.latencies, slices.Concat(latencies...)...)

	// Both systems defer some work. Charge it to this turn, and keep it out of the next.
	time.Sleep(turnLength / 5)
	cpuAfter, err := c.cpuTime()
	r.cpu += cpuAfter - cpuBefore
	return errors.Join(err, errors.Join(errs...))
}

// prepare returns a function that performs the operation once, valid until ctx is canceled.
func (op operation) prepare(ctx context.Context, c *cluster) (send func(key string) error, err error) {
	leader, err := c.leader()
	if err != nil {
		return nil, err
	}
	follower := c.clients[(slices.Index(c.clients, leader)+1)%clusterSize]
	switch op {
	case write:
		return func(key string) error { return leader.put(ctx, key, newValue()) }, nil
	case followerWrite:
		return func(key string) error { return follower.put(ctx, key, newValue()) }, nil
	case followerWatch:
		await, err := follower.watch(ctx)
		return func(key string) error {
			value := newValue()
			if err := leader.put(ctx, key, value); err != nil {
				return err
			}
			return await(value)
		}, err
	}
	return func(key string) error { return leader.get(key, op == linearizableRead) }, nil
}

func keyName(i int) string { return fmt.Sprintf("k%06d", i) }

var padding = strings.Repeat("v", valueSize-16)

// newValue returns a random value, because Confman skips a write that changes nothing.
func newValue() string { return fmt.Sprintf("%016x%s", rand.Uint64(), padding) }
