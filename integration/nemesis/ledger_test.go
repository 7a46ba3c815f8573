package nemesis

import (
	"errors"
	"fmt"
	"sync"
	"testing"
)

// A ledger records the writes issued to a volume's sectors and their acknowledgments. Each
// sector has at most one write in flight.
type ledger struct {
	mu     sync.Mutex
	now    uint64           // logical clock
	writes []write          // op n is at index n-1
	known  map[uint64]known // contents of each sector, unless a later write changed it
}

type write struct {
	sector             uint64
	issued, answeredAt uint64 // answeredAt is 0 if the write was not acknowledged
}

// known records that op was the latest write to its sector at a logical time, because it was
// acknowledged or read then.
type known struct{ op, at uint64 }

func newLedger() *ledger { return &ledger{known: make(map[uint64]known)} }

// issue begins a write and returns its op.
func (l *ledger) issue(sector uint64) (op uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now++
	l.writes = append(l.writes, write{sector: sector, issued: l.now})
	return uint64(len(l.writes))
}

// answered records that a write was acknowledged.
func (l *ledger) answered(op uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now++
	w := &l.writes[op-1]
	w.answeredAt = l.now
	l.known[w.sector] = known{op, l.now}
}

// moment returns a logical time after all past events and before all future ones.
func (l *ledger) moment() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now++
	return l.now
}

// errLost means that a sector does not hold the expected write.
var errLost = errors.New("lost, or changed by a late write")

// read checks the op found in a sector with no write in flight. It must be the known op or a
// later unacknowledged one, and becomes the known op.
func (l *ledger) read(sector, op uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := l.known[sector]
	if op == last.op {
		return nil
	}
	if op > uint64(len(l.writes)) || op > 0 && l.writes[op-1].sector != sector {
		return fmt.Errorf("sector %d holds op %d, which was never written to it", sector, op)
	}
	if op == 0 || l.writes[op-1].issued < last.at {
		return fmt.Errorf("sector %d holds op %d instead of %d: %w", sector, op, last.op, errLost)
	}
	l.now++
	l.known[sector] = known{op, l.now}
	return nil
}

var errNoPoint = errors.New("the snapshot is not point-in-time consistent")

// pointInTime checks a snapshot that was requested at time asked and complete at time there.
// It must contain every write acknowledged before asked and none issued after there. If it
// contains a write, it must also contain every write acknowledged before that one was issued.
// An overwritten write counts as contained.
func (l *ledger) pointInTime(snapshot map[uint64]uint64, asked, there uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := asked
	for sector, op := range snapshot {
		if op == 0 {
			continue
		}
		if op > uint64(len(l.writes)) || l.writes[op-1].sector != sector {
			return fmt.Errorf("sector %d holds op %d, which was never written to it", sector, op)
		}
		issued := l.writes[op-1].issued
		if issued > there {
			return fmt.Errorf("%w: op %d in sector %d was issued after the snapshot", errNoPoint, op, sector)
		}
		last = max(last, issued)
	}
	for i, w := range l.writes {
		op := uint64(i + 1)
		if w.answeredAt != 0 && w.answeredAt < last && snapshot[w.sector] < op {
			return fmt.Errorf("%w: op %d is missing from sector %d, which holds op %d, although later writes are present", errNoPoint, op, w.sector, snapshot[w.sector])
		}
	}
	return nil
}

func TestLedger(t *testing.T) {
	l := newLedger()
	first := l.issue(7)
	l.answered(first)
	second := l.issue(7)
	l.answered(second)
	for _, tc := range []struct {
		name       string
		sector, op uint64
		ok         bool
	}{
		{"the last write", 7, second, true},
		{"an old write", 7, first, false},
		{"no write", 7, 0, false},
		{"a write to come", 7, 99, false},
		{"another sector's write", 8, first, false},
		{"a sector without writes", 8, 0, true},
	} {
		if err := l.read(tc.sector, tc.op); (err == nil) != tc.ok {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
	// An unacknowledged write may or may not be visible, but reads must then agree.
	unanswered := l.issue(7)
	must(t, l.read(7, second))
	must(t, l.read(7, unanswered))
	if err := l.read(7, second); !errors.Is(err, errLost) {
		t.Errorf("read of an older op = %v, want errLost", err)
	}
	// An abandoned write must not land after the next write.
	late, next := l.issue(7), l.issue(7)
	l.answered(next)
	if err := l.read(7, late); !errors.Is(err, errLost) {
		t.Errorf("read of a late write = %v, want errLost", err)
	}
}

func TestPointInTime(t *testing.T) {
	l := newLedger()
	a := l.issue(1)
	l.answered(a)
	asked := l.moment()
	b := l.issue(2)
	l.answered(b)
	c, d := l.issue(3), l.issue(4) // concurrent
	l.answered(c)
	there := l.moment()
	l.answered(d)
	e := l.issue(1)
	l.answered(e)
	for _, tc := range []struct {
		name     string
		snapshot map[uint64]uint64
		ok       bool
	}{
		{"the earliest", map[uint64]uint64{1: a}, true},
		{"amid", map[uint64]uint64{1: a, 2: b}, true},
		{"one of two at the same time", map[uint64]uint64{1: a, 2: b, 4: d}, true},
		{"the latest", map[uint64]uint64{1: a, 2: b, 3: c, 4: d}, true},
		{"missing an acknowledged write", map[uint64]uint64{}, false},
		{"with a hole", map[uint64]uint64{1: a, 3: c}, false},
		{"with a later write", map[uint64]uint64{1: e, 2: b, 3: c, 4: d}, false},
		{"with another sector's write", map[uint64]uint64{1: b}, false},
	} {
		if err := l.pointInTime(tc.snapshot, asked, there); (err == nil) != tc.ok {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}
