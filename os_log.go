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
	// maxQueuedLogBytes is about 15,000 lines of the request log.
	maxQueuedLogBytes = 4 << 20
	// logChunkBytes is PIPE_BUF. A larger write to a pipe can be mixed with that of another process.
	logChunkBytes = 4096
	// logPatience is how long an orderly queue waits for a line before it assumes a stall.
	logPatience = time.Second
	// logFlushTimeout limits the wait for queued lines before an exit or an exec.
	logFlushTimeout = 2 * time.Second
)

// A logQueue passes lines on to a writer that may stall or fail. It drops the oldest lines when it is
// full, and those of a failed write. The next line that it writes has their number.
type logQueue struct {
	out     io.Writer
	gapLine func(dropped int) []byte
	onDrop  func(lines int) // optional

	// isOrderly makes Write wait for its line, unless the reader has stalled. The line then precedes
	// any later output, such as that of a child process, and survives a kill.
	isOrderly bool

	mu      sync.Mutex    // guards the fields below
	chunks  [][]byte      // whole lines, joined so that many callers cannot outrun the writes
	size    int           // of all chunks
	dropped int           // lines before the first chunk that no gapLine has counted yet
	drained chan struct{} // closed when drain returns; nil unless it is running
}

// Write queues whole lines, and never fails.
func (q *logQueue) Write(lines []byte) (int, error) {
	q.mu.Lock()
	last := len(q.chunks) - 1
	if last >= 0 && len(q.chunks[last])+len(lines) <= logChunkBytes {
		q.chunks[last] = append(q.chunks[last], lines...)
	} else {
		q.chunks = append(q.chunks, bytes.Clone(lines))
	}
	q.size += len(lines)
	q.trim(maxQueuedLogBytes)
	wasIdle := q.drained == nil
	if wasIdle {
		q.drained = make(chan struct{})
		go q.drain()
	}
	q.mu.Unlock()

	if wasIdle && q.isOrderly {
		q.wait(logPatience)
	}
	return len(lines), nil
}

// flush waits until the queue is empty, for at most logFlushTimeout. If the reader is too slow for
// that, it skips to the last lines, which tell why the process is exiting.
func (q *logQueue) flush() {
	const reserve = logFlushTimeout / 4
	q.wait(logFlushTimeout - reserve)
	q.mu.Lock()
	q.trim(2 * logChunkBytes)
	q.mu.Unlock()
	q.wait(reserve)
}

// wait waits until the queue is empty, for at most timeout.
func (q *logQueue) wait(timeout time.Duration) {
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

// drain writes until the queue is empty.
func (q *logQueue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.chunks) > 0 {
		chunk, dropped := q.pop(), q.dropped
		q.dropped = 0
		q.mu.Unlock()
		if dropped > 0 {
			if _, err := q.out.Write(q.gapLine(dropped)); err == nil {
				dropped = 0
			}
		}
		n, _ := q.out.Write(chunk)
		q.mu.Lock()
		q.dropped += dropped
		q.drop(chunk[n:])
	}
	close(q.drained)
	q.drained = nil
}

// trim drops the oldest chunks until the rest have at most limit bytes, or only one is left. Like pop
// and drop, it needs q.mu.
func (q *logQueue) trim(limit int) {
	for q.size > limit && len(q.chunks) > 1 {
		q.drop(q.pop())
	}
}

func (q *logQueue) pop() []byte {
	chunk := q.chunks[0]
	q.chunks[0] = nil
	q.chunks = q.chunks[1:]
	q.size -= len(chunk)
	return chunk
}

func (q *logQueue) drop(lines []byte) {
	n := bytes.Count(lines, []byte{'\n'})
	q.dropped += n
	if q.onDrop != nil {
		q.onDrop(n)
	}
}

// surviveBrokenPipe makes a write to standard output or error fail if its reader has exited. By
// default it kills the process. A child would inherit an ignored signal, so SIGPIPE is caught.
func surviveBrokenPipe() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// isPipeOrSocket reports whether another process reads what is written to f.
func isPipeOrSocket(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}
