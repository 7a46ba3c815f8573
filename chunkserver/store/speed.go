package store

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/store/internal/speed"
)

// newMeter returns the meter of the store's drive. The data file and the journal must be open.
func (s *Store) newMeter() *speed.Meter {
	return speed.New(speed.Config{
		Medium:          s.opts.Medium,
		Data:            s.data,
		Dir:             s.reserve.FS, // a probe must not use up the reserve
		Log:             s.log,
		JournalLatency:  func() time.Duration { return s.opts.latency(s.journal) },
		JournalOnDevice: s.journal.OnDevice,
		FixedLatency:    s.opts.driveLatency,
	})
}

// Speed returns the time that the drive now needs for a small durable write, or 0 if that is not yet known. It also
// reports whether that is costly, and whether each change of position is. See [JournalStatus] for a
// journal device.
func (s *Store) Speed() (sync time.Duration, slow, seeks bool) {
	d := s.speed.Drive()
	return d.Latency(), d.Slow(), d.Seeks()
}

// journalDrive implements [journal.Drive].
type journalDrive struct{ store *Store }

func (j journalDrive) Seeks() bool { return j.store.speed.Drive().JournalSeeks() }
