// This file keeps a long-running process independent of whatever reads its standard error.

package main

import (
	"bytes"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// maxQueuedLogBytes is about 15,000 lines of the request log. As much again can be in a write.
	maxQueuedLogBytes = 4 << 20
	// logPatience is how long an orderly queue waits for a line before it takes the reader for stalled.
	logPatience = time.Second
	// logFlushTimeout limits the wait for queued lines before an exit or an exec.
	logFlushTimeout = 2 * time.Second
)

// A logQueue passes lines on to a writer that may stall or fail. When the queue is full or a write
// fails, it drops lines, and the next line that it writes has their number.
type logQueue struct {
	out     io.Writer
	gapLine func(dropped int) []byte
	onDrop  func(lines int) // optional

	// isOrderly makes Write wait for its line, unless the reader has stalled. The line then precedes
	// any later output, such as that of a child process, and survives a kill.
	isOrderly bool

	unreported int // dropped lines that no gapLine has counted yet; used only by drain

	mu      sync.Mutex // guards the fields below
	pending []byte
	dropped int           // lines that would have followed pending
	drained chan struct{} // closed when drain returns; nil unless it is running
}

// Write queues whole lines, and never fails.
func (q *logQueue) Write(lines []byte) (int, error) {
	q.mu.Lock()
	if len(q.pending) < maxQueuedLogBytes {
		q.pending = append(q.pending, lines...)
	} else {
		q.dropped += q.countDropped(lines)
	}
	wasIdle := q.drained == nil
	if wasIdle {
		q.drained = make(chan struct{})
		go q.drain()
	}
	q.mu.Unlock()

	if wasIdle && q.isOrderly {
		q.flush(logPatience)
	}
	return len(lines), nil
}

// flush waits until the queue is empty, for at most timeout.
func (q *logQueue) flush(timeout time.Duration) {
	q.mu.Lock()
	drained := q.drained
	q.mu.Unlock()
	if drained == nil {
		return
	}
	select {
	case <-drained:
	case <-time.After(timeout):
	}
}

// drain writes until the queue is empty. It takes all pending lines for each write, so that any
// number of callers cannot outrun it.
func (q *logQueue) drain() {
	for {
		lines, dropped := q.take()
		if lines == nil {
			return
		}
		q.reportGap()
		n, _ := q.out.Write(lines)
		q.unreported += q.countDropped(lines[n:]) + dropped
		if dropped > 0 {
			q.reportGap()
		}
	}
}

// take empties the queue. If it was empty already, drain must return.
func (q *logQueue) take() (lines []byte, dropped int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	lines, dropped = q.pending, q.dropped
	q.pending = nil
	q.dropped = 0
	if lines == nil {
		close(q.drained)
		q.drained = nil
	}
	return lines, dropped
}

func (q *logQueue) reportGap() {
	if q.unreported == 0 {
		return
	}
	if _, err := q.out.Write(q.gapLine(q.unreported)); err == nil {
		q.unreported = 0
	}
}

// countDropped passes the number of lines to onDrop, and returns it.
func (q *logQueue) countDropped(lines []byte) int {
	n := bytes.Count(lines, []byte{'\n'})
	if q.onDrop != nil {
		q.onDrop(n)
	}
	return n
}

// surviveBrokenPipe makes a write to standard output or error fail if its reader has exited. By
// default it kills the process. A child would inherit an ignored signal, so SIGPIPE is caught.
func surviveBrokenPipe() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// isPipeOrSocket reports whether another process reads what is written to f.
func isPipeOrSocket(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}
