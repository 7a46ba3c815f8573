package nemesis

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// writerSectors returns the size of the working set, which is spread over the volume to
// involve all copysets. Each fault lasts until the whole set has been rewritten.
func writerSectors() uint64 {
	if *long {
		return 1024
	}
	return 256
}

// A writer keeps several writes to distinct sectors in flight, reads back its data between
// writes, and records everything in its ledger.
type writer struct {
	t      *testing.T
	disk   *disk
	ledger *ledger
	volume uint64
	size   uint64

	stopped atomic.Bool
	workers sync.WaitGroup
	ops     atomic.Int64 // completed operations
	mayFail atomic.Bool  // set when the gateway is about to be killed
	thrifty atomic.Bool  // slow down while the test waits for something other than ops, to save CPU time
	awaited atomic.Int64 // the value of ops that the test last waited for

	mu    sync.Mutex
	times []time.Duration // op latencies since the last reset
	wrote time.Time       // when the last write completed, or the first one started
	pause time.Duration   // longest finished interval without a completed write since the last reset
}

// mostTimes limits the length of times. It exceeds the number of ops in a story.
const mostTimes = 4 << 20

// startWriter starts a writer, which runs until stop is called or the gateway dies.
func startWriter(t *testing.T, d *disk, l *ledger, depth int) *writer {
	w := &writer{t: t, disk: d, ledger: l, volume: 1, size: d.size, wrote: time.Now()}
	for i := range depth {
		w.workers.Go(func() { w.work(uint64(i), uint64(depth)) })
	}
	return w
}

// offset returns the volume offset of one of the writer's sectors.
func (w *writer) offset(sector uint64) uint64 {
	stride := w.size / writerSectors() / sectorSize
	return (sector*stride + sector%stride) * sectorSize
}

// work writes every step'th sector, beginning with the first.
func (w *writer) work(first, step uint64) {
	p := make([]byte, sectorSize)
	for !w.stopped.Load() {
		for sector := first; sector < writerSectors() && !w.stopped.Load(); sector += step {
			err := w.timed(func() error { return w.write(p, sector) })
			if err == nil && sector%4 == 0 {
				err = w.timed(func() error { return w.check(p, sector) })
			}
			if err != nil {
				if !w.mayFail.Load() {
					w.t.Error(err)
				}
				return
			}
			// One more pass runs at full speed, so that a fault right after goOn hits ops in flight.
			if w.thrifty.Load() && w.ops.Load() > w.awaited.Load()+int64(writerSectors()) {
				time.Sleep(40 * time.Millisecond)
			}
		}
	}
}

func (w *writer) timed(do func() error) error {
	began := time.Now()
	err := do()
	took := time.Since(began)
	w.mu.Lock()
	if len(w.times) < mostTimes {
		w.times = append(w.times, took)
	}
	w.mu.Unlock()
	w.ops.Add(1)
	return err
}

func (w *writer) write(p []byte, sector uint64) error {
	op := w.ledger.issue(sector)
	stamp{w.volume, sector, op}.fill(p)
	if err := w.disk.writeAt(p, w.offset(sector)); err != nil {
		return fmt.Errorf("write sector %d: %w", sector, err)
	}
	w.ledger.answered(op)
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	w.pause, w.wrote = max(w.pause, now.Sub(w.wrote)), now
	return nil
}

// check compares a sector with the ledger. The sector must have no write in flight.
func (w *writer) check(p []byte, sector uint64) error {
	op, err := w.stampOf(w.disk, p, sector)
	if err != nil {
		return err
	}
	return w.ledger.read(sector, op)
}

// stampOf returns the op stamped in a sector of d, which is the volume or a snapshot.
func (w *writer) stampOf(d *disk, p []byte, sector uint64) (op uint64, err error) {
	if err := d.readAt(p, w.offset(sector)); err != nil {
		return 0, fmt.Errorf("read sector %d: %w", sector, err)
	}
	return readStamp(p, w.volume, sector)
}

// checkAll compares every sector with the ledger. No write may be in flight.
func (w *writer) checkAll() {
	w.t.Helper()
	p := make([]byte, sectorSize)
	for sector := range writerSectors() {
		if err := w.check(p, sector); err != nil {
			w.t.Error(err)
		}
	}
}

// all reads the ops of all sectors of a disk.
func (w *writer) all(d *disk) (map[uint64]uint64, error) {
	const depth = 32
	found := make([]uint64, writerSectors())
	var g errgroup.Group
	for first := range uint64(depth) {
		g.Go(func() error {
			p := make([]byte, sectorSize)
			for sector := first; sector < writerSectors(); sector += depth {
				op, err := w.stampOf(d, p, sector)
				if err != nil {
					return err
				}
				found[sector] = op
			}
			return nil
		})
	}
	err := g.Wait()
	ops := make(map[uint64]uint64, writerSectors())
	for sector, op := range found {
		ops[uint64(sector)] = op
	}
	return ops, err
}

// reset clears the recorded latencies and pauses.
func (w *writer) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.times, w.pause = w.times[:0], 0
}

// longest returns the highest op latency since reset.
func (w *writer) longest() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.times) == 0 {
		return 0
	}
	return slices.Max(w.times)
}

// longestPause returns the longest interval without a completed write since reset, including
// the current one.
func (w *writer) longestPause() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.pause, time.Since(w.wrote))
}

// median returns the median op latency since reset.
func (w *writer) median() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return percentile(w.times, 50)
}

// percentile returns the nth percentile, or 0 for an empty slice.
func percentile(of []time.Duration, n int) time.Duration {
	if len(of) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(of))
	return sorted[(len(sorted)*n+99)/100-1]
}

// goOn waits for twice as many ops as there are sectors, which includes every op that a fault
// delayed.
func (w *writer) goOn() {
	w.t.Helper()
	w.goOnFor(2 * int64(writerSectors()))
}

// goOnFor waits for the given number of additional ops.
func (w *writer) goOnFor(ops int64) {
	w.t.Helper()
	enough := w.ops.Load() + ops
	w.awaited.Store(enough)
	polltest.AwaitWithin(w.t, patient, "writes to continue", func() bool { return w.t.Failed() || w.ops.Load() >= enough })
}

// stop stops the writer and waits for in-flight ops.
func (w *writer) stop() {
	w.stopped.Store(true)
	w.workers.Wait()
}

func TestPercentile(t *testing.T) {
	var of []time.Duration
	for i := range 200 {
		of = append(of, time.Duration(200-i))
	}
	for n, want := range map[int]time.Duration{50: 100, 99: 198, 100: 200} {
		if got := percentile(of, n); got != want {
			t.Errorf("percentile %d is %d, want %d", n, got, want)
		}
	}
	if got := percentile(nil, 50); got != 0 {
		t.Errorf("percentile of an empty slice = %d, want 0", got)
	}
}
