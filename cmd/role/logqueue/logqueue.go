// Package logqueue keeps a blocked log from blocking the process that writes it.
//
// A service's standard error is a pipe, a socket or a file. A write to it blocks if its reader stalls or its disk
// hangs, and then every goroutine that logs blocks too. A [Queue] passes the lines to a goroutine instead, and
// drops them when too many are waiting. It counts those lines, and notes their number at their place in the log.
//
// While the log keeps up, Write returns only after its line is written. So a burst cannot fill the queue, and an
// exit that runs no code loses no line: a panic in any goroutine, a fatal error of the runtime, or a signal.
package logqueue

import (
	"bytes"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"
)

const (
	// maxBytes bounds the lines that wait. It holds about 20,000 of the usual length.
	maxBytes = 4 << 20
	// maxDelay is how long Write waits for the log. After one such wait, it waits no more until the log has caught up.
	maxDelay = 5 * time.Millisecond
	// drainTimeout is how long Drain waits for the log.
	drainTimeout = time.Second
)

// Stderr is the queue of the process's standard error.
var Stderr = New(os.Stderr)

// A Queue is a writer that never blocks for long. Each call of Write must have one line. It is safe for concurrent use.
type Queue struct {
	log io.Writer

	mu         sync.Mutex
	entries    []entry       // one goroutine runs forward while there are any; it is writing the first
	bytes      int           // of the entries
	emptied    chan struct{} // closed when the last of the entries is removed
	behind     bool          // a call of Write has timed out since the queue was last empty
	dropped    uint64        // all lines that were dropped
	unreported uint64        // those that no note counts yet
}

// An entry is a line, or a note of dropped lines.
type entry struct {
	text    []byte
	reports uint64 // the number of lines in a note; 0 for a line
}

// New returns a queue that writes to log.
func New(log io.Writer) *Queue { return &Queue{log: log} }

// Write queues or drops a line. It never fails.
func (q *Queue) Write(line []byte) (int, error) {
	if emptied := q.add(line); emptied != nil && !await(emptied, maxDelay) {
		q.mu.Lock()
		q.behind = len(q.entries) > 0
		q.mu.Unlock()
	}
	return len(line), nil
}

// add queues or drops a line. It returns a channel if the caller should wait for the log.
func (q *Queue) add(line []byte) (emptied <-chan struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()

	limit := maxBytes
	if q.unreported > 0 { // or a slow log would alternate between notes and single lines
		limit /= 2
	}
	idle := len(q.entries) == 0
	if !idle && q.bytes+len(line) > limit {
		q.dropped++
		q.unreported++
		return nil
	}

	q.reportLocked()
	q.appendLocked(entry{text: bytes.Clone(line)})
	if idle {
		q.emptied = make(chan struct{})
		go q.forward(q.entries[0]) // Drain waits for it
	}
	if q.behind {
		return nil
	}
	return q.emptied
}

func (q *Queue) appendLocked(e entry) {
	q.entries = append(q.entries, e)
	q.bytes += len(e.text)
}

// reportLocked queues a note if lines were dropped since the last one.
func (q *Queue) reportLocked() {
	if q.unreported == 0 {
		return
	}

	var note bytes.Buffer
	slog.New(slog.NewTextHandler(&note, nil)).Warn("dropped log lines, because the log was blocked or has failed", "lines", q.unreported)
	q.appendLocked(entry{text: note.Bytes(), reports: q.unreported})
	q.unreported = 0
}

// forward writes the first entry, and then the others, until none is left.
func (q *Queue) forward(first entry) {
	for e, more := first, true; more; {
		_, err := q.log.Write(e.text)
		e, more = q.remove(err == nil)
	}
}

// remove removes the first entry, and returns the next one.
func (q *Queue) remove(written bool) (next entry, more bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	first := q.entries[0]
	q.entries[0] = entry{} // the array would keep its text in memory
	q.entries = q.entries[1:]
	q.bytes -= len(first.text)

	switch {
	case !written && first.reports > 0:
		q.unreported += first.reports
	case !written:
		q.dropped++
		q.unreported++
	case len(q.entries) == 0: // the next line may not come for a long time
		q.reportLocked()
	}

	if len(q.entries) > 0 {
		return q.entries[0], true
	}
	q.entries, q.behind = nil, false
	close(q.emptied)
	return entry{}, false
}

// Dropped returns the number of lines that have found the queue full, or that the log has rejected.
func (q *Queue) Dropped() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dropped
}

// Drain waits until the log has all lines, but at most for a second. A process calls it before it exits.
func (q *Queue) Drain() {
	q.mu.Lock()
	idle, emptied := len(q.entries) == 0, q.emptied
	q.mu.Unlock()
	if !idle {
		await(emptied, drainTimeout)
	}
}

// await reports whether done is closed within limit.
func await(done <-chan struct{}, limit time.Duration) bool {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}
