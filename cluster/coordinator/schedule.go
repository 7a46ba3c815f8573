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
func (c *calendar) due(state *fsm.State, from chunk.VolumeID, limit int) []chunk.VolumeID {
	due := state.Due(now(), c.chunkservers.clock())
	first, _ := slices.BinarySearch(due, from)
	due = due[first:]
	return due[:min(len(due), limit)]
}

// runSchedule takes a volume's scheduled snapshot.
func (c *calendar) runSchedule(ctx context.Context, id chunk.VolumeID) error {
	ctx, cancel := context.WithTimeout(ctx, scheduledTimeout)
	defer cancel()
	if err := c.checkIDsKnown(); err != nil {
		return err
	}
	volume := func(s *fsm.State) (fsm.Volume, error) { return s.VolumeByID(id) }
	var v fsm.Volume
	err := c.node.ReadLocal(func(s *fsm.State) (err error) {
		v, err = volume(s)
		return err
	})
	if refused(err, fsm.NotExist) || v.Schedule == nil {
		return nil
	}
	if err != nil {
		return err
	}
	run := fsm.RunSchedule{Volume: id, Next: v.Schedule.Next, Time: now(), Clock: c.chunkservers.clock(), UUID: uuid.New()}
	taken, err := c.writers.withCut(ctx, volume, func(writer chunk.Token) fsm.Command { run.Writer = writer; return run })
	if err == nil && taken != nil {
		c.log.Debug("took a scheduled snapshot", "volume", v.Path, "snapshot", taken.(fsm.Snapshot).Name)
	}
	return err
}
