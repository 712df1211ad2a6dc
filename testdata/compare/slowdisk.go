// This file simulates a slow disk and measures latency on it.

package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// parseDelays parses the value of -sync.
func parseDelays(list string) ([]time.Duration, error) {
	if list == "" {
		return nil, nil
	}
	var delays []time.Duration
	for text := range strings.SplitSeq(list, ",") {
		delay, err := time.ParseDuration(text)
		if err != nil || delay < 0 {
			return nil, fmt.Errorf("invalid -sync delay %q; use a list such as 2ms,10ms", text)
		}
		delays = append(delays, delay)
	}
	return delays, nil
}

// A slowDisk holds each fsync and fdatasync before the kernel runs it. See seccomp_unotify(2).
type slowDisk struct {
	listener uintptr      // the file descriptor that reports syncs
	delay    atomic.Int64 // nanoseconds
}

// seccompNotification is the kernel's struct seccomp_notif.
type seccompNotification struct {
	id uint64
	_  [72]byte
}

// seccompResponse is the kernel's struct seccomp_notif_resp.
type seccompResponse struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// trapSyncs traps the syncs of all processes that the calling goroutine starts from now on.
func (d *slowDisk) trapSyncs() error {
	runtime.LockOSThread() // a process inherits the filter of the thread that starts it
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	rules := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // load the system call's number
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(rules)), Filter: &rules[0]}
	// Without WAIT_KILLABLE_RECV, a signal would restart the sync and its delay.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install a seccomp filter: %w; -sync requires Linux 5.19 or later", errno)
	}
	d.listener = listener
	go d.serve()
	return nil
}

// serve holds syncs until the program exits. Errors are fatal, because the servers would hang.
func (d *slowDisk) serve() {
	for {
		var call seccompNotification
		err := d.ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call))
		if err == unix.ENOENT { // the caller was interrupted
			continue
		}
		if err != nil {
			log.Fatalf("receive a sync: %v", err)
		}
		due := time.Now().Add(time.Duration(d.delay.Load()))
		go d.releaseAt(due, call.id)
	}
}

func (d *slowDisk) releaseAt(due time.Time, id uint64) {
	if err := sleepUntil(due); err != nil {
		log.Fatalf("hold a sync: %v", err)
	}
	response := seccompResponse{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	err := d.ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response))
	if err != nil && err != unix.ENOENT { // ENOENT means that the caller was killed
		log.Fatalf("release a sync: %v", err)
	}
}

func (d *slowDisk) ioctl(request uintptr, arg unsafe.Pointer) error {
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, d.listener, request, uintptr(arg))
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}

// sleepUntil waits on a timerfd, because time.Sleep returns up to a millisecond late.
func sleepUntil(due time.Time) error {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return fmt.Errorf("create a timer: %w", err)
	}
	timer := os.NewFile(uintptr(fd), "timer")
	defer timer.Close()
	wait := max(time.Until(due), time.Nanosecond) // zero would disarm the timer
	expiry := unix.ItimerSpec{Value: unix.NsecToTimespec(wait.Nanoseconds())}
	if err := unix.TimerfdSettime(fd, 0, &expiry, nil); err != nil {
		return fmt.Errorf("set a timer: %w", err)
	}
	_, err = timer.Read(make([]byte, 8))
	return err
}

// compare prints the latency of each cluster at each delay. The first cluster is etcd.
func (d *slowDisk) compare(clusters []*cluster, delays []time.Duration) error {
	fmt.Println("| Sync (ms) | System | One writer p50 (ms) | Ratio | Mixed write p50 (ms) | Mixed write p99 (ms) | Mixed read p99 (ms) |")
	fmt.Println("|--:|---|--:|--:|--:|--:|--:|")
	for _, delay := range delays {
		d.delay.Store(delay.Nanoseconds())
		single, err := takeTurns(clusters, write, workload{write, 1}.runTurn)
		if err != nil {
			return err
		}
		mixed, err := takeTurns(clusters, "Mixed load", runMixedTurn)
		if err != nil {
			return err
		}
		for i, r := range mixed {
			median := single[i].quantile(0.5)
			ratio := median / single[0].quantile(0.5)
			fmt.Printf("| %.6g | %s | %.1f | %.2f | %.1f | %.1f | %.1f |\n", delay.Seconds()*1000, clusters[i].name,
				median, ratio, r.writes.quantile(0.5), r.writes.quantile(0.99), r.reads.quantile(0.99))
		}
	}
	return nil
}

type mixedResult struct{ reads, writes result }

// runMixedTurn spreads 200 requests per second over all nodes, 20% of them writes. It sends each
// without waiting for earlier ones, and times it from when it was due.
func runMixedTurn(c *cluster, r *mixedResult) error {
	const interval = time.Second / 200
	if err := c.warmCache(); err != nil {
		return err
	}
	var (
		wg     sync.WaitGroup
		mu     sync.Mutex           // protects r
		length = turnLength * 9 / 4 // about 20 s over the default nine turns
		errs   = make([]error, length/interval)
		begin  = time.Now()
	)
	for i := range errs {
		node := c.clients[i%clusterSize]
		key := keyName(rand.IntN(keyCount))
		due := begin.Add(time.Duration(i) * interval)
		errs[i] = sleepUntil(due)
		if errs[i] != nil {
			break
		}
		wg.Go(func() {
			samples := &r.reads
			if i%5 == 0 {
				samples = &r.writes
				errs[i] = node.put(context.Background(), key, newValue())
			} else {
				errs[i] = node.get(key, false)
			}
			latency := time.Since(due)
			mu.Lock()
			defer mu.Unlock()
			samples.latencies = append(samples.latencies, latency)
		})
	}
	wg.Wait()
	time.Sleep(turnLength / 5) // keep deferred work out of the next turn
	return cmp.Or(errs...)
}
