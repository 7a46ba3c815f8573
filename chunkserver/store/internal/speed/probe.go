package speed

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A probe times a few reads of random blocks, on a drive whose medium is unknown. The reads of clients
// cannot replace it: there may be none, and they may be sequential or wait for each other.

const (
	probeReads       = 8
	maxProbeAttempts = 16 * probeReads // for a file with many holes
	probePeriod      = time.Minute
	// probePause is the least time between two probes.
	probePause = 100 * time.Millisecond
	// minProbeBlocks is the least length of the data file. A hard disk's read-ahead would cover a shorter one.
	minProbeBlocks = 16 << 20 / chunk.BlockSize
)

// runProbes probes the drive when that is due. It does so only after an append, so an idle drive stays idle.
func (m *Meter) runProbes(ctx context.Context) {
	seeks := false
	for sleep.For(ctx, probePause) == nil {
		select {
		case <-ctx.Done():
			return
		case <-m.appended:
		}
		if d := m.Drive(); d.seeks != seeks {
			seeks = d.seeks
			m.cfg.Log.Info("drive measured", "seeks", d.seeks, "flush", d.latency)
		}
		if !m.gauge.wantsProbe(time.Now()) {
			continue
		}
		if blocks := m.cfg.Data.Length(); blocks >= minProbeBlocks {
			reads := m.probe(ctx, blocks)
			m.gauge.addProbe(time.Now(), reads)
		}
	}
}

// probe returns the durations of up to probeReads reads among the first blocks of the data file. It has one
// read in flight, so a flush waits for at most one. It leaves errors to the scrub.
func (m *Meter) probe(ctx context.Context, blocks int64) (reads []time.Duration) {
	block := vfs.Buffer(chunk.BlockSize)
	for attempt := 0; attempt < maxProbeAttempts && len(reads) < probeReads && ctx.Err() == nil; attempt++ {
		began := time.Now()
		if m.cfg.Data.ReadDirect(block, blockspace.First(1)+blockspace.Addr(rand.Int64N(blocks))) != nil {
			return nil
		}
		took := time.Since(began)
		// A quick read of zeros proves nothing. It may have hit a hole in the file, or in a thin device.
		if took >= shortSeek || slices.Max(block) != 0 {
			reads = append(reads, took)
		}
	}
	return reads
}
