package coordinator

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// maxScheduled is the maximum number of concurrent scheduled snapshots. Some may be waiting for
	// a slow gateway.
	maxScheduled = 16
	// scheduledTimeout bounds one scheduled snapshot, so that it cannot starve the others.
	scheduledTimeout = 10 * time.Second
)

// due returns up to limit volumes whose schedules are due, starting at from.
func (s *scheduler) due(state *fsm.State, from chunk.VolumeID, limit int) []chunk.VolumeID {
	due := state.Due(now(), s.chunkservers.clock())
	first, _ := slices.BinarySearch(due, from)
	due = due[first:]
	return due[:min(len(due), limit)]
}

// runSchedule takes a volume's scheduled snapshot.
func (s *scheduler) runSchedule(ctx context.Context, id chunk.VolumeID) error {
	ctx, cancel := context.WithTimeout(ctx, scheduledTimeout)
	defer cancel()
	if err := s.checkIDsKnown(); err != nil {
		return err
	}
	volume := func(state *fsm.State) (fsm.Volume, error) { return state.VolumeByID(id) }
	var v fsm.Volume
	err := s.node.ReadLocal(func(state *fsm.State) (err error) {
		v, err = volume(state)
		return err
	})
	if refused(err, fsm.NotExist) || v.Schedule == nil {
		return nil
	}
	if err != nil {
		return err
	}
	run := fsm.RunSchedule{Volume: id, Next: v.Schedule.Next, Time: now(), Clock: s.chunkservers.clock(), UUID: uuid.New()}
	taken, err := s.writers.withCut(ctx, volume, func(writer chunk.Token) fsm.Command { run.Writer = writer; return run })
	if err == nil && taken != nil {
		s.log.Debug("took a scheduled snapshot", "volume", v.Path, "snapshot", taken.(fsm.Snapshot).Name)
	}
	return err
}
