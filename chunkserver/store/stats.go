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

	IndexReads  uint64 // index pages read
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
	records := s.index.Stats()
	writtenBack, writeBacks := s.buffer.Written()
	return Stats{
		Usage:       usage,
		Queued:      s.journal.Load().Bytes,
		Journaled:   s.journal.Written(),
		Backlog:     s.journal.Backlog(),
		Syncs:       s.journal.Syncs(),
		Checkpoints: s.checkpoints.Seen(),
		IndexReads:  records.PageReads,
		IndexStalls: records.Stalls,
		Buffered:    uint64(s.buffer.Bytes()),
		WrittenBack: writtenBack,
		WriteBacks:  writeBacks,
		Compacted:   s.compactor.moved.Load() * chunk.BlockSize,
		Holes:       uint64(s.data.Usage().Holes) * chunk.BlockSize,
		Scrub:       s.Scrub(),
	}, err
}
