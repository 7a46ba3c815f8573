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

// due returns up to limit volumes whose schedules are due, starting at from. After an outage all schedules can be due,
// so it lists them again only when it reaches the end of the last list. Schedules pause while the state is full.
func (s *scheduler) due(state *fsm.State, from chunk.VolumeID, limit int) []chunk.VolumeID {
	if s.isFull() {
		return nil
	}
	if from > 0 {
		if runs := s.dueInBacklog(state, from, limit); len(runs) == limit {
			return runs
		}
	}

	s.backlog = state.Due(now(), s.chunkservers.clock())
	return s.dueInBacklog(state, from, limit)
}

// dueInBacklog is like due for the volumes of the last list that are still due. One member stands for its group.
func (s *scheduler) dueInBacklog(state *fsm.State, from chunk.VolumeID, limit int) []chunk.VolumeID {
	wall, clock := now(), s.chunkservers.clock()
	isDue := func(id chunk.VolumeID) bool { return state.IsDue(id, wall, clock) }
	first, _ := slices.BinarySearch(s.backlog, from)

	var runs []chunk.VolumeID
	for _, id := range s.backlog[first:] {
		if len(runs) >= limit {
			break
		}
		if !isDue(id) {
			continue
		}

		v, _ := state.VolumeByID(id) // it exists, because it is due
		members := state.MemberIDs(v)
		if i := slices.IndexFunc(members, isDue); i < 0 || v.Deleting || members[i] == id {
			runs = append(runs, id)
		}
	}
	return runs
}

// runSchedule takes a volume's scheduled snapshot, or those of its group.
func (s *scheduler) runSchedule(ctx context.Context, id chunk.VolumeID) error {
	ctx, cancel := context.WithTimeout(ctx, scheduledTimeout)
	defer cancel()
	if err := s.checkIDsKnown(); err != nil {
		return err
	}
	volume := func(state *fsm.State) (fsm.Volume, error) { return state.VolumeByID(id) }
	var v fsm.Volume
	var group fsm.RunGroupSchedule
	var grouped bool
	err := s.node.ReadLocal(func(state *fsm.State) (err error) {
		v, err = volume(state)
		group, grouped = state.GroupRun(v, now(), s.chunkservers.clock(), uuid.New())
		return err
	})
	if refused(err, fsm.NotExist) || v.Schedule == nil {
		return nil
	}
	if err != nil {
		return err
	}
	if grouped {
		taken, err := s.writers.snapshotGroup(ctx, group.Set, func(set fsm.CreateSnapshots) fsm.Command { group.Set = set; return group })
		if err != nil || taken == nil {
			return err
		}
		return s.prune(ctx, func(state *fsm.State) []fsm.PruneSets { return state.PruneAfterRun(id) })
	}
	run := fsm.RunSchedule{Volume: id, Next: v.Schedule.Next, Time: now(), Clock: s.chunkservers.clock(), UUID: uuid.New()}
	taken, err := s.writers.withCut(ctx, volume, func(writer chunk.Token) fsm.Command { run.Writer = writer; return run })
	if err == nil && taken != nil {
		s.log.Debug("took a scheduled snapshot", "volume", v.Path, "snapshot", taken.(fsm.Snapshot).Name)
	}
	return err
}

// pruneUnscheduled deletes the snapshots that the removal of a large group's schedule has left.
func (s *scheduler) pruneUnscheduled(ctx context.Context) error {
	return s.prune(ctx, (*fsm.State).PruneUnscheduled)
}

// prune applies the commands that plan returns, one at a time, so that other changes run between them.
func (s *scheduler) prune(ctx context.Context, plan func(*fsm.State) []fsm.PruneSets) error {
	var commands []fsm.PruneSets
	err := s.node.ReadLocal(func(state *fsm.State) error {
		commands = plan(state)
		return nil
	})
	if err != nil {
		return err
	}

	for _, command := range commands {
		if _, err := s.node.Apply(ctx, command); err != nil {
			return err
		}
	}
	return nil
}
