package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
)

// Stats holds a store's metrics. Counters start at Open.
type Stats struct {
	Usage

	Queued      uint64             // bytes accepted and not yet applied
	Journaled   uint64             // bytes written to the journal
	Backlog     int64              // upper bound on the bytes that a restart would replay
	Syncs       meter.Distribution // latency of journal writes
	Checkpoints meter.Distribution

	IndexReads  uint64 // index pages read; 0 in formats up to 6
	IndexStalls uint64 // lookups for which the journal had to wait

	Buffered    uint64             // bytes of small writes that await their write-back
	WrittenBack uint64             // bytes
	WriteBacks  meter.Distribution // duration of batches
	Compacted   uint64             // bytes moved
	Holes       uint64             // bytes that are free within partly used slots

	Scrub Scrub
}

// Stats returns the store's metrics.
func (s *Store) Stats() (Stats, error) {
	usage, err := s.Usage()
	stats := Stats{
		Usage:       usage,
		Queued:      s.journal.Load().Bytes,
		Journaled:   s.journal.Written(),
		Backlog:     s.journal.Backlog(),
		Syncs:       s.journal.Syncs(),
		Checkpoints: s.checkpoints.Seen(),
		Scrub:       s.Scrub(),
	}
	if e := s.packed.Load(); e != nil {
		records := e.index.Stats()
		stats.IndexReads, stats.IndexStalls = records.PageReads, records.Stalls
		stats.Buffered = uint64(e.buffer.Bytes())
		stats.WrittenBack, stats.WriteBacks = e.buffer.Written()
		stats.Compacted = e.compactedBlocks.Load() * chunk.BlockSize
		stats.Holes = uint64(e.data.Usage().Holes) * chunk.BlockSize
	}
	return stats, err
}
