package logqueue

import (
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A testLog records its lines. The test changes its faults only while the queue's goroutine is blocked or has ended.
type testLog struct {
	mu      sync.Mutex
	lines   []string
	blocked chan struct{} // writes wait until it is closed, unless it is nil
	delay   time.Duration
	err     error
}

func (l *testLog) Write(p []byte) (int, error) {
	if l.blocked != nil {
		<-l.blocked
	}
	time.Sleep(l.delay)
	if l.err != nil {
		return 0, l.err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(p))
	return len(p), nil
}

func (l *testLog) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.lines)
}

// capacity is the number of numbered lines that fill a queue.
const capacity = maxBytes / 1024

func numbered(i int) string { return fmt.Sprintf("%1023d\n", i) }

func writeNumbered(q *Queue, count int) {
	for i := range count {
		fmt.Fprint(q, numbered(i))
	}
}

func checkNote(t *testing.T, line string, count int) {
	t.Helper()
	if !strings.Contains(line, `level=WARN msg="dropped log lines`) || !strings.HasSuffix(line, fmt.Sprintf(" lines=%d\n", count)) {
		t.Errorf("got %.100q, want a note of %d lines", line, count)
	}
}

// A crash after any call of Write would lose nothing.
func TestLogThatKeepsUpHasEachLineAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &testLog{delay: time.Millisecond}
		q := New(log)
		for i := range 3 * capacity {
			fmt.Fprint(q, numbered(i))
			if log.count() != i+1 {
				t.Fatalf("the log has %d of %d lines", log.count(), i+1)
			}
		}
	})
}

func TestBlockedLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &testLog{blocked: make(chan struct{})}
		q, began := New(log), time.Now()
		writeNumbered(q, capacity+7)
		if took := time.Since(began); took != maxDelay || q.Dropped() != 7 {
			t.Errorf("the lines took %v, and %d were dropped", took, q.Dropped())
		}

		began = time.Now()
		q.Drain()
		if took := time.Since(began); took != drainTimeout {
			t.Errorf("Drain took %v", took)
		}

		close(log.blocked)
		q.Drain()
		if len(log.lines) != capacity+1 {
			t.Fatalf("the log has %d lines, want %d and a note", len(log.lines), capacity)
		}
		for i, line := range log.lines[:capacity] {
			if line != numbered(i) {
				t.Fatalf("line %d is %s", i, strings.TrimSpace(line))
			}
		}
		checkNote(t, log.lines[capacity], 7)

		log.delay = time.Millisecond
		fmt.Fprintln(q, "after")
		if log.count() != capacity+2 {
			t.Error("Write no longer waits for a log that keeps up")
		}
	})
}

// The log takes a hundredth of the lines, and never catches up.
func TestSlowLog(t *testing.T) {
	tier.Full(t)
	synctest.Test(t, func(t *testing.T) {
		log := &testLog{delay: 100 * time.Millisecond}
		q, began := New(log), time.Now()
		const lines = 100 * capacity
		for range lines {
			fmt.Fprint(q, numbered(0))
			time.Sleep(time.Millisecond)
		}
		if delay := time.Since(began) - lines*time.Millisecond; delay != maxDelay {
			t.Errorf("the log has delayed the lines by %v", delay)
		}

		time.Sleep(time.Hour)
		written, noted, notes := 0, 0, 0
		log.mu.Lock()
		defer log.mu.Unlock()
		for _, line := range log.lines {
			var count int
			if _, number, isNote := strings.Cut(line, " lines="); isNote {
				fmt.Sscan(number, &count)
				noted, notes = noted+count, notes+1
			} else {
				written++
			}
		}
		if written+noted != lines || uint64(noted) != q.Dropped() || notes > 3 {
			t.Errorf("of %d lines, %d were written, %d dropped, and %d counted in %d notes", lines, written, q.Dropped(), noted, notes)
		}
	})
}

func TestFullLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &testLog{err: syscall.ENOSPC}
		q := New(log)
		writeNumbered(q, 3)

		log.err = nil
		fmt.Fprintln(q, "after")
		if len(log.lines) != 2 || log.lines[1] != "after\n" || q.Dropped() != 3 {
			t.Fatalf("the log has %q, and %d lines were dropped", log.lines, q.Dropped())
		}
		checkNote(t, log.lines[0], 3)
	})
}
