package speed

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/internal/sleep"
)

// While the journal is on a device, its writes show nothing about the drive. The store then times a small durable
// write to a file of its own, but only while clients write, so that an idle drive stays idle.

const (
	syncProbeFile   = "probe"
	syncProbePeriod = time.Second
)

// A syncMeter holds the durations of the latest probes. It is safe for concurrent use.
type syncMeter struct {
	wanted chan struct{} // holds a token after an append to a journal device

	mu      sync.Mutex
	recent  []time.Duration // oldest first
	latency time.Duration   // their lower quartile, because the others may have waited for a write-back
	began   time.Time       // of the probe in flight; zero if there is none
}

// syncSamples is the number of probes that a syncMeter remembers.
const syncSamples = 8

func (m *syncMeter) begin() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.began = time.Now()
}

// end ends a probe, and reports whether the next should follow soon, because the kind of the drive is in doubt.
func (m *syncMeter) end(succeeded bool) (doubtful bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	took := time.Since(m.began)
	m.began = time.Time{}
	if !succeeded {
		return false
	}
	m.recent = append(m.recent, took)
	m.recent = m.recent[max(0, len(m.recent)-syncSamples):]
	m.latency = slices.Sorted(slices.Values(m.recent))[(len(m.recent)-1)/4]
	return len(m.recent) < syncSamples || m.latency < slowFlush && took >= diskAccess
}

// read returns the time of a small durable write, or 0 if that is not yet known, and the age of the probe in flight.
func (m *syncMeter) read() (latency, waiting time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.began.IsZero() {
		waiting = time.Since(m.began)
	}
	return m.latency, waiting
}

// runSyncProbes probes the drive after appends to a journal device.
func (m *Meter) runSyncProbes(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.syncs.wanted:
		}
		m.syncs.begin()
		pause := syncProbePeriod
		if m.syncs.end(m.probeSync() == nil) { // the drive's real writes report a lasting error
			pause = probePause
		}
		if sleep.For(ctx, pause) != nil {
			return
		}
	}
}

// probeSync durably writes one block to the drive.
func (m *Meter) probeSync() error {
	file, err := m.cfg.Dir.Open(syncProbeFile)
	if err != nil {
		file, err = m.cfg.Dir.Create(syncProbeFile)
	}
	if err != nil {
		return err
	}
	file.PassCache()
	return errors.Join(file.WriteThrough(vfs.Buffer(chunk.BlockSize), 0), file.Close())
}
