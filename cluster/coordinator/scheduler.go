package coordinator

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// scheduler runs time-based tasks: scheduled snapshots, expiry of deleted volumes, and garbage
// sweeps.
type scheduler struct {
	*term
	chunkservers *chunkservers // provides the metadata clock
	writers      *writers

	backlog []chunk.VolumeID // a recent result of fsm.State.Due; owned by due

	warnedOfStep string // the last refused step in the log; owned by checkSteps
}

// sweepPeriod is the minimum interval between sweeps. It is a trade-off: a volume that stays
// attached may use up to twice its size meanwhile, and each sweep costs one operation per chunk.
const sweepPeriod = time.Hour

// urgentSweepPeriod replaces sweepPeriod while a drive is full. If an owner deletes a volume's snapshots and
// then trims it, only a sweep frees the trimmed blocks.
const urgentSweepPeriod = 30 * time.Second

// sweep schedules purges of volumes whose writers create garbage without any metadata command.
func (s *scheduler) sweep(ctx context.Context) error {
	wall, clock, due := now(), s.chunkservers.clock(), false
	period := sweepPeriod
	if s.anyDriveFull() {
		period = urgentSweepPeriod
	}
	err := s.node.ReadLocal(func(state *fsm.State) error {
		last, eroding := state.Swept()
		due = eroding && (last == 0 || last+uint64(period.Microseconds()) <= state.Time(wall, clock))
		return nil
	})
	if err != nil || !due {
		return err
	}
	volumes, err := s.node.Apply(ctx, fsm.Sweep{Time: wall, Clock: clock})
	if err != nil {
		return err
	}
	s.log.Info("swept", "volumes", volumes)
	s.wake()
	return nil
}

func (s *scheduler) anyDriveFull() bool {
	s.chunkservers.mu.Lock()
	defer s.chunkservers.mu.Unlock()
	for _, session := range s.chunkservers.fleet.Sessions() {
		if outOfSpace(session) {
			return true
		}
	}
	return false
}

// expireTrash purges volumes whose retention in the recycle bin has expired, and continues large deletions.
func (s *scheduler) expireTrash(ctx context.Context) error {
	var retention uint64
	wall, clock, due := now(), s.chunkservers.clock(), false
	err := s.node.ReadLocal(func(state *fsm.State) error {
		oldest, ok := state.OldestTrash()
		retention = state.Settings().Retention
		expired := ok && oldest+retention <= state.Time(wall, clock)
		due = expired || state.TrashIsBehind()
		return nil
	})
	if err != nil || !due {
		return err
	}
	_, err = s.node.Apply(ctx, fsm.ExpireTrash{Before: wall - retention, Clock: clock - min(clock, retention)})
	s.wake()
	return err
}
