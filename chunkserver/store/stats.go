package store

import (
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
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

	Scrub Scrub
}

// Stats returns the store's metrics.
func (s *Store) Stats() (Stats, error) {
	usage, err := s.Usage()
	var records index.Stats
	if e := s.packed.Load(); e != nil {
		records = e.index.Stats()
	}
	return Stats{
		IndexReads:  records.PageReads,
		IndexStalls: records.Stalls,
		Usage:       usage,
		Queued:      s.journal.Load().Bytes,
		Journaled:   s.journal.Written(),
		Backlog:     s.journal.Backlog(),
		Syncs:       s.journal.Syncs(),
		Checkpoints: s.checkpoints.Seen(),
		Scrub:       s.Scrub(),
	}, err
}
