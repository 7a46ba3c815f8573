package nemesis

import (
	"fmt"
	"math"
	"testing"
	"time"
)

const (
	// longPause is the write stall that at most one snapshot in a hundred may cause.
	longPause = 50 * time.Millisecond
	// pauseWindow is how long stalls are measured around a snapshot. It is longer than a snapshot
	// takes.
	pauseWindow = 200 * time.Millisecond
)

// Under full write load, snapshots do not stall writers, and each is a point-in-time image of
// the whole volume.
func TestSnapshotsDoNotStallWriters(t *testing.T) {
	needLong(t)
	const snapshots = 100
	f := startFleet(t, layout{chunkservers: 3, gateways: 1})
	f.createVolume(stampsVolume)
	w := startWriter(t, f.open(f.gateways[0], stampsVolume), newLedger(), 32)
	t.Cleanup(w.stop)
	t.Cleanup(w.disk.close)
	w.goOn()
	beside, without := stalls{name: "beside a snapshot"}, stalls{name: "without one"}
	for n := range snapshots {
		name := fmt.Sprint("s", n)
		without.watch(w, func() {})
		var asked, there uint64
		beside.watch(w, func() {
			asked = w.ledger.moment()
			f.snapshot(stampsVolume, name)
			there = w.ledger.moment()
		})
		if n > 0 {
			// Delete now, so that the purge I/O overlaps reading this snapshot and not a measurement
			// window.
			f.removeSnapshot(stampsVolume, fmt.Sprint("s", n-1))
		}
		ops := f.readSnapshot(w, name)
		if err := w.ledger.pointInTime(ops, asked, there); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	w.stop()
	w.checkAll()
	f.verify()
	t.Log(beside)
	t.Log(without)
	if beside.exceed(without) {
		t.Errorf("snapshots stall writers for %v or more", longPause)
	}
}

// stalls records write stalls in a series of time windows.
type stalls struct {
	name   string
	pauses []time.Duration // per window, the longest interval in which no write completed
	ops    []time.Duration // per window, the highest op latency
}

// watch measures one window, during which it calls do.
func (s *stalls) watch(w *writer, do func()) {
	w.reset()
	over := time.After(pauseWindow)
	do()
	<-over
	s.pauses = append(s.pauses, w.longestPause())
	s.ops = append(s.ops, w.longest())
}

// long returns the number of windows with a long pause.
func (s stalls) long() (n int) {
	for _, pause := range s.pauses {
		if pause >= longPause {
			n++
		}
	}
	return n
}

// exceed reports whether more than 1% of the windows had a long pause beyond the baseline
// disk, measured without snapshots. Both counts are random, so it allows two standard
// deviations of their difference: twice the square root of their sum.
func (s stalls) exceed(disk stalls) bool {
	chance := 2 * math.Sqrt(float64(s.long()+disk.long()))
	return float64(s.long()-disk.long()) > float64(len(s.pauses))/100+chance
}

func (s stalls) String() string {
	return fmt.Sprintf("%s: %d of %d windows had no write for %v; longest pause: median %v, p99 %v, max %v; longest op: median %v, p99 %v, max %v",
		s.name, s.long(), len(s.pauses), longPause,
		percentile(s.pauses, 50), percentile(s.pauses, 99), percentile(s.pauses, 100),
		percentile(s.ops, 50), percentile(s.ops, 99), percentile(s.ops, 100))
}

func TestStallsExceed(t *testing.T) {
	windows := func(long int) stalls {
		s := stalls{pauses: make([]time.Duration, 100)}
		for i := range long {
			s.pauses[i] = longPause
		}
		return s
	}
	for _, tt := range []struct {
		beside, without int
		want            bool
	}{
		{0, 0, false}, {1, 0, false}, {5, 0, false}, {6, 0, true}, {100, 0, true},
		{20, 10, false}, {30, 10, true}, {10, 30, false}, {100, 60, true},
	} {
		if got := windows(tt.beside).exceed(windows(tt.without)); got != tt.want {
			t.Errorf("%d long pauses beside snapshots, %d without: %v", tt.beside, tt.without, got)
		}
	}
}

// readSnapshot returns the op in each sector of a snapshot of the writer's volume.
func (f *fleet) readSnapshot(w *writer, name string) map[uint64]uint64 {
	f.t.Helper()
	d, err := openDisk(socket(f.gateways[0]), stampsVolume+"@"+name)
	must(f.t, err)
	defer d.close()
	ops, err := w.all(d)
	must(f.t, err)
	return ops
}
