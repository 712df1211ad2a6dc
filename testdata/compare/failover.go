// This file measures how long writes stall when the leader fails.

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"time"
)

// A fault is a way in which the leader fails.
type fault struct {
	name    operation
	signal  syscall.Signal // 0 drops the leader's packets instead
	clients int            // that write as fast as they can, through all nodes
}

var faults = []fault{
	{"kill -9", syscall.SIGKILL, 0},
	{"SIGSTOP", syscall.SIGSTOP, 0},
	{"Dropped packets", 0, 0},
	{"SIGTERM", syscall.SIGTERM, 0},
	{"SIGTERM under load", syscall.SIGTERM, 64},
}

const (
	probeInterval = 5 * time.Millisecond // between writes through the followers, whether or not they succeed
	writeTimeout  = time.Second
	retryPause    = 10 * time.Millisecond // of a client whose write has failed
	trialTimeout  = time.Minute
)

// compareFailover prints, for each fault, the trials' longest gaps between successful writes. The first
// cluster is etcd.
func compareFailover(clusters []*cluster, selected *regexp.Regexp) error {
	fmt.Println("| Fault | System | Median gap (ms) | Ratio | Shortest (ms) | Longest (ms) |")
	fmt.Println("|---|---|--:|--:|--:|--:|")
	for _, f := range faults {
		if !selected.MatchString(string(f.name)) {
			continue
		}
		results, err := takeTurns(clusters, f.name, f.runTrial)
		if err != nil {
			return err
		}
		for i, r := range results {
			fmt.Printf("| %s | %s | %.0f | %.2f | %.0f | %.0f |\n", f.name, clusters[i].name,
				r.quantile(0.5), r.quantile(0.5)/results[0].quantile(0.5), r.quantile(0), r.quantile(1))
		}
	}
	return nil
}

// runTrial makes the leader fail while clients write, adds the longest gap to r, and repairs the cluster.
func (f fault) runTrial(c *cluster, r *result) error {
	leader, err := c.awaitHealthy()
	if err != nil {
		return err
	}
	w := startWriters(c, leader, f.clients)
	defer w.stop()
	if err := w.awaitSuccess(); err != nil {
		return err
	}
	time.Sleep(turnLength/2 + rand.N(turnLength/2)) // at a random point between two heartbeats

	if err := f.inject(c, leader); err != nil {
		return err
	}
	time.Sleep(turnLength / 2) // a write may have been committed just before the fault
	if err := w.awaitSuccess(); err != nil {
		return err
	}
	w.stop()
	r.latencies = append(r.latencies, longestGap(w.successes))
	return f.repair(c, leader)
}

// inject applies the fault to a node. If that ends the node's process, it waits for the exit.
func (f fault) inject(c *cluster, node int) error {
	if f.signal == 0 {
		return c.hosts[node].disconnect()
	}
	if err := c.nodes[node].Process.Signal(f.signal); err != nil {
		return err
	}
	if f.signal != syscall.SIGSTOP {
		c.nodes[node].Wait() // reports the signal as an error
	}
	return nil
}

func (f fault) repair(c *cluster, node int) error {
	switch f.signal {
	case 0:
		return c.hosts[node].reconnect()
	case syscall.SIGSTOP:
		return c.nodes[node].Process.Signal(syscall.SIGCONT)
	}
	return c.restartNode(node)
}

// awaitHealthy waits until every node accepts a write, and returns the position of the leader.
func (c *cluster) awaitHealthy() (leader int, err error) {
	deadline := time.Now().Add(trialTimeout)
	for _, client := range c.clients {
		for err := writeOnce(context.Background(), client); err != nil; err = writeOnce(context.Background(), client) {
			if time.Now().After(deadline) {
				return 0, fmt.Errorf("a node accepts no write: %w", err)
			}
			time.Sleep(retryPause)
		}
	}
	client, err := c.leader()
	return slices.Index(c.clients, client), err
}

func writeOnce(ctx context.Context, c client) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	return c.put(ctx, keyName(rand.IntN(keyCount)), newValue())
}

// writers are the clients of one trial.
type writers struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu        sync.Mutex  // protects successes
	successes []time.Time // in order
}

// startWriters starts a probe, which writes through the followers in turn and never waits for a response,
// and a number of ordinary clients.
func startWriters(c *cluster, leader, clients int) *writers {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writers{cancel: cancel}
	w.wg.Go(func() {
		followers := slices.Delete(slices.Clone(c.clients), leader, leader+1)
		ticks := time.Tick(probeInterval)
		for i := 0; ctx.Err() == nil; i++ {
			w.wg.Go(func() { w.write(ctx, followers[i%len(followers)]) })
			<-ticks
		}
	})
	for i := range clients {
		w.wg.Go(func() {
			for node := i; ctx.Err() == nil; {
				if w.write(ctx, c.clients[node%clusterSize]) != nil {
					node++
					time.Sleep(retryPause)
				}
			}
		})
	}
	return w
}

func (w *writers) write(ctx context.Context, c client) error {
	if err := writeOnce(ctx, c); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.successes = append(w.successes, time.Now())
	return nil
}

// awaitSuccess waits until another write succeeds.
func (w *writers) awaitSuccess() error {
	count := func() int {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.successes)
	}
	before := count()
	for deadline := time.Now().Add(trialTimeout); count() == before; time.Sleep(retryPause) {
		if time.Now().After(deadline) {
			return errors.New("no write succeeds")
		}
	}
	return nil
}

func (w *writers) stop() {
	w.cancel()
	w.wg.Wait()
}

func longestGap(times []time.Time) (gap time.Duration) {
	for i := 1; i < len(times); i++ {
		gap = max(gap, times[i].Sub(times[i-1]))
	}
	return gap
}
