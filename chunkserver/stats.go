package chunkserver

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Stats holds a chunkserver's metrics. Counters start at New.
type Stats struct {
	Store store.Stats

	Clients meter.Amounts      // client I/O served as the primary
	Writes  meter.Distribution // write latency, until durable on all in-sync replicas

	Primaries int       // copysets served as the primary
	InSync    int       // in-sync replicas
	Syncing   int       // replicas being resynced
	Lag       chunk.LSN // largest lag, in entries, of a member behind a local primary

	Supplied uint64 // bytes sent for resyncs
	Copied   uint64 // bytes received for resyncs

	Damage   wire.Damage
	Restored uint64 // chunks whose lost index records another replica has supplied

	Format     int // of the directory
	Conversion store.Conversion
}

// Stats returns the chunkserver's metrics.
func (s *Server) Stats() (Stats, error) {
	kept, err := s.store.Stats()
	stats := Stats{
		Store:    kept,
		Clients:  s.clients.Seen(),
		Writes:   s.writes.Seen(),
		Supplied: s.supplied.Load(),
		Copied:   s.copied.Load(),
		Damage:   s.damage(),
		Restored: s.restored.Load(),

		Format: s.store.Format(), Conversion: s.store.Conversion(),
	}
	for _, c := range s.all() {
		c.mu.Lock()
		stats.Lag = max(stats.Lag, c.core.Lag())
		if c.core.Serving() != 0 {
			stats.Primaries++
		}
		switch c.core.Standing() {
		case chunk.InSync:
			stats.InSync++
		case chunk.Syncing:
			stats.Syncing++
		}
		c.mu.Unlock()
	}
	return stats, err
}

// isClientWrite reports whether an operation counts as client traffic.
func isClientWrite(op *chunk.Op) bool { return op.Kind == chunk.OpWrite || op.Kind == chunk.OpZero }

// storedWrites returns wire.Heartbeat.Stored.
func (s *Server) storedWrites() meter.Amounts {
	return s.stored.Seen().Plus(meter.Amounts{WrittenBytes: s.copied.Load()})
}

// recentDamage is how long a chunkserver reports corruption although a scrub has passed since. The
// repair and the scrub can end within a second, and a new leader must still learn of the corruption.
const recentDamage = time.Minute

func (s *Server) damage() wire.Damage {
	at, last := s.store.Scrub(), s.compared.Load()
	return wire.Damage{
		Found: at.Damaged, Mended: s.repairs.Load(), Unmended: s.failures.Load(),
		Search: &wire.Search{
			Suspect: at.Suspect, Recent: time.Since(at.Found) < recentDamage, Left: at.Left, Done: at.Done,
			Compared: last.chunks, Differing: last.differing, Changing: last.changing,
		},
	}
}
