package backup

import (
	"math"
	"math/bits"
)

// A backup or restore learns the work for a volume only when it gets there. Its progress would approach 100% at the end
// of each volume, and fall again with the next. So the caller estimates all volumes first.

// volumeCost is the work, in bytes, for which a volume counts besides its data. It stands for its snapshot, lock and manifest.
const volumeCost = 1 << 20

// A forecast holds the work that a Work expects, in bytes.
type forecast struct {
	unplanned map[string]uint64 // by the ID of each unfinished volume, without volumeCost
	pending   uint64            // the sum of those, with volumeCost
	spared    uint64            // what was left of pending for the finished volumes

	total, done uint64 // the last result of estimate, and its argument
}

// Expect announces a volume, and about how many bytes its backups or restores will process. Call it for all volumes
// before the first begins, and call Finish for each. It ignores a volume that is already expected.
func (w *Work) Expect(id string, bytes uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ahead == nil {
		w.ahead = &forecast{unplanned: make(map[string]uint64)}
	}

	if _, expected := w.ahead.unplanned[id]; !expected {
		w.ahead.unplanned[id] = bytes
		w.ahead.pending += bytes + volumeCost
	}
}

// Finish records that a volume needs no more work, even if it has failed.
func (w *Work) Finish(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ahead == nil {
		return
	}

	if left, expected := w.ahead.unplanned[id]; expected {
		w.ahead.pending -= left + volumeCost
		w.ahead.spared += left + volumeCost
		delete(w.ahead.unplanned, id)
	}
}

// plan records that the Work's total now has some bytes of a volume.
func (f *forecast) plan(id string, bytes uint64) {
	if left, expected := f.unplanned[id]; expected {
		f.unplanned[id] -= min(left, bytes)
		f.pending -= min(left, bytes)
	}
}

// estimate returns the total of which done is the same fraction as the finished work is of all work. If more work has
// turned up, the fraction stays as it was.
func (f *forecast) estimate(planned, done uint64) uint64 {
	if done == 0 {
		return planned + f.pending
	}

	total := scale(done, planned+f.spared+f.pending, done+f.spared)
	if f.done > 0 {
		total = min(total, scale(done, f.total, f.done))
	}
	f.total, f.done = total, done
	return total
}

// scale returns n times a divided by b, rounded down.
func scale(n, a, b uint64) uint64 {
	high, low := bits.Mul64(n, a)
	if high >= b {
		return math.MaxUint64
	}

	scaled, _ := bits.Div64(high, low, b)
	return scaled
}
