// This file supports reads whose cost grows with the store. They can be interrupted, run in steps, and
// have the kernel read ahead.

package main

import (
	"io"
	"sync"
	"time"
)

func (v *view) abortIfInterrupted() {
	if v.interrupt != nil {
		abortOn(v.interrupt())
	}
}

// An interruptibleWriter calls interrupt, if that is set, before each write, and fails with its error.
type interruptibleWriter struct {
	w         io.Writer
	interrupt func() error
}

func (w interruptibleWriter) Write(b []byte) (int, error) {
	if w.interrupt != nil {
		if err := w.interrupt(); err != nil {
			return 0, err
		}
	}
	return w.w.Write(b)
}

// These limit how much of the audit log one view scans. A long transaction prevents bbolt from reusing
// freed pages, and could exceed MaxStaleness.
const (
	maxEventsPerView = 10_000
	maxBytesPerView  = 8 << 20
	maxTimePerView   = 100 * time.Millisecond // each event may wait for the disk
)

// A scanBudget counts the events that one view has scanned. The zero value is ready to use.
type scanBudget struct {
	events, bytes int
	started       time.Time
}

// take counts an event, unless the budget is spent. It always takes the first.
func (b *scanBudget) take(e *eventRecord) bool {
	if b.events == 0 {
		b.started = time.Now()
	} else if b.events == maxEventsPerView || b.bytes >= maxBytesPerView || time.Since(b.started) >= maxTimePerView {
		return false
	}
	b.events++
	b.bytes += len(e.json)
	return true
}

// readingAhead counts the views that are in readAhead. They share one mapping.
var readingAhead struct {
	sync.Mutex
	views int
}

// readAhead has the kernel read the neighbors of each page that is not cached, until stop is called
// within the view. bbolt turns that off, which suits single records.
func (v *view) readAhead() (stop func()) {
	add := func(views int) {
		readingAhead.Lock()
		defer readingAhead.Unlock()
		readingAhead.views += views
		setReadAhead(v.tx.DB().Info().Data, v.tx.Size(), readingAhead.views > 0)
	}
	add(1)
	return func() { add(-1) }
}
