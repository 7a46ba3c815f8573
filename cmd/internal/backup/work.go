package backup

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// Work limits the rate of a backup, restore or verification and tracks its progress. Progress may be
// called while the operation runs. The zero Work has no limit.
type Work struct {
	Limit uint64 // in bytes per second; 0 means unlimited

	// CheckPeriod is the time within which successive backups of a volume compare all its unchanged
	// blocks with the stored pieces; 0 turns that off. With Full, each backup compares all of them.
	// The backups that share a Work must go to one repository, because they do not download a piece again.
	CheckPeriod time.Duration
	Full        bool

	// Began is the start of a run of many backups, or zero. Their shares all end at that time, and not at the times of
	// their snapshots. Otherwise a piece that becomes due during the run would be downloaded by this run and by the next.
	Began time.Time

	mu    sync.Mutex
	total uint64
	done  uint64
	sent  uint64
	next  time.Time // when the rate limit admits the next piece

	volumes []string  // see Volumes
	found   *findings // nil until a backup needs it
	ahead   *forecast // nil until Expect is called
}

// Volumes returns the paths of the volumes that are being transferred, in the order in which they began.
func (w *Work) Volumes() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.volumes)
}

// begin records that a volume is being transferred, until the caller calls end.
func (w *Work) begin(volume string) (end func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.volumes = append(w.volumes, volume)
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		i := slices.Index(w.volumes, volume)
		w.volumes = slices.Delete(w.volumes, i, i+1)
	}
}

// Progress returns the bytes to process as far as known, the bytes processed, and the bytes uploaded. After
// [Work.Expect], total is an estimate, and the ratio of done to total never falls.
func (w *Work) Progress() (total, done, sent uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ahead == nil {
		return w.total, w.done, w.sent
	}
	return w.ahead.estimate(w.total, w.done), w.done, w.sent
}

// plan adds n bytes to the total.
func (w *Work) plan(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.total += uint64(n)
}

// planVolume is plan for bytes of the volume with an ID.
func (w *Work) planVolume(id string, n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.total += uint64(n)
	if w.ahead != nil {
		w.ahead.plan(id, uint64(n))
	}
}

// did records that n bytes were processed, for which sent bytes were uploaded.
func (w *Work) did(n, sent int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done += uint64(n)
	w.total = max(w.total, w.done)
	w.sent += uint64(sent)
}

// wait blocks until the rate limit admits n more bytes.
func (w *Work) wait(ctx context.Context, n int) error {
	if w.Limit == 0 {
		return ctx.Err()
	}
	w.mu.Lock()
	now := time.Now()
	if w.next.Before(now) {
		w.next = now
	}
	begin := w.next
	w.next = begin.Add(time.Duration(float64(n) / float64(w.Limit) * float64(time.Second)))
	w.mu.Unlock()
	return sleep.For(ctx, begin.Sub(now))
}
