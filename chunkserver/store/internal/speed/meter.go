// Package speed measures what a flush and a seek cost on a store's drive, and derives the decisions that depend on
// those costs: the size of batches, the steps of a write-back and the estimate of a replay.
//
// # Invariants
//
//   - No decision affects durability, and a failed probe does not stop the store.
//   - Probes follow appends, so an idle drive stays idle.
//   - Only a series of measurements reverses a verdict on seeks, and a latency near a threshold does not alternate
//     between two modes.
//   - Only [Meter.Run] waits for the drive.
package speed

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Config describes the drive that a [Meter] measures.
type Config struct {
	Medium string   // "hdd" or "ssd" if that is certain; otherwise the meter measures seeks
	Data   DataFile // for the probes of seeks
	Dir    vfs.FS   // for the file that the probes of syncs write
	Log    *slog.Logger

	JournalLatency  func() time.Duration // of a small durable write, or 0 before the first
	JournalOnDevice func() bool
	FixedLatency    time.Duration // replaces the probes of syncs, unless it is 0
}

// A DataFile is the file with a store's blocks; see [blockspace.Files].
type DataFile interface {
	Length() (blocks int64)
	ReadDirect(p []byte, at blockspace.Addr) error
}

// A Meter measures one drive. It is safe for concurrent use.
type Meter struct {
	cfg      Config
	gauge    gauge
	syncs    syncMeter
	appended chan struct{} // wakes runProbes, but only while that is waiting
}

// New returns a meter. It makes no probes until [Meter.Run] is called.
func New(cfg Config) *Meter {
	return &Meter{
		cfg:      cfg,
		gauge:    gauge{medium: cfg.Medium},
		syncs:    syncMeter{wanted: make(chan struct{}, 1)},
		appended: make(chan struct{}),
	}
}

// Run probes the drive until ctx ends. It returns at once if the configuration leaves nothing to measure.
func (m *Meter) Run(ctx context.Context) {
	var probes sync.WaitGroup
	if m.gauge.measures() {
		probes.Go(func() { m.runProbes(ctx) })
	}
	if m.cfg.FixedLatency == 0 {
		probes.Go(func() { m.runSyncProbes(ctx) })
	}
	probes.Wait()
}

// Drive returns the drive as the latest measurements show it.
func (m *Meter) Drive() Drive {
	ofJournal, hasJournal := m.cfg.JournalLatency(), !m.cfg.JournalOnDevice()
	latency := ofJournal
	if !hasJournal {
		probed, _ := m.syncs.read()
		latency = cmp.Or(m.cfg.FixedLatency, probed)
	}

	d := m.gauge.update(latency)
	d.hasJournal, d.replaying = hasJournal, ofJournal == 0
	return d
}

// Appended records that the journal has accepted an entry, which permits the probes that are due.
func (m *Meter) Appended() {
	select {
	case m.appended <- struct{}{}:
	default:
	}
	if m.cfg.JournalOnDevice() {
		select {
		case m.syncs.wanted <- struct{}{}:
		default:
		}
	}
}

// Stepped records the duration of one step of a write-back.
func (m *Meter) Stepped(requests int, took time.Duration) { m.gauge.addStep(requests, took) }

// Waiting returns the time for which a probe of a sync has been in flight, or 0 if none is.
func (m *Meter) Waiting() time.Duration {
	_, waiting := m.syncs.read()
	return waiting
}
