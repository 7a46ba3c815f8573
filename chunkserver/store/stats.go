package store

import "github.com/localsnap/localsnap/chunkserver/meter"

// Stats holds a store's metrics. Counters start at Open.
type Stats struct {
	Usage

	Queued      uint64             // bytes accepted and not yet applied
	Journaled   uint64             // bytes written to the journal
	Backlog     int64              // upper bound on the bytes that a restart would replay
	Syncs       meter.Distribution // latency of journal writes
	Checkpoints meter.Distribution

	Scrub Scrub
}

// Stats returns the store's metrics.
func (s *Store) Stats() (Stats, error) {
	usage, err := s.Usage()
	return Stats{
		Usage:       usage,
		Queued:      s.journal.Load().Bytes,
		Journaled:   s.journal.Written(),
		Backlog:     s.journal.Backlog(),
		Syncs:       s.journal.Syncs(),
		Checkpoints: s.checkpoints.Seen(),
		Scrub:       s.Scrub(),
	}, err
}
