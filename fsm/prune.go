package fsm

import (
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A schedule's run applies its retention policy, and RemoveSchedule can delete all scheduled snapshots. Both must read
// each scheduled snapshot of a group, because a set is deleted only as a whole. All other changes would wait for that.
//
// So from format 16 on, those commands leave a large group's snapshots alone. The leader selects the expired sets in a
// view, and deletes them with PruneSets, a few at a time:
//
//   - After a run, it uses [State.PruneAfterRun]. If it fails, the next run makes up for that.
//   - RemoveSchedule marks the members as [Unscheduled], so that each leader continues with [State.PruneUnscheduled].

const (
	pruneFormat = 16
	// pruneRecords is the number of a group's system snapshots that one command may examine.
	pruneRecords = 1000
)

// Unscheduled marks a volume whose scheduled snapshots are still to be deleted.
type Unscheduled struct {
	At     uint64    // the log index of the RemoveSchedule, which all members of its group share
	Before chunk.Seq // later snapshots are those of a new schedule
}

func (v Volume) unscheduledEntries() []indexEntry {
	if v.Unscheduled.At == 0 || v.Purging {
		return nil
	}
	return []indexEntry{{byUnscheduled, "", number(v.Unscheduled.At) + number(v.ID), ""}}
}

// PruneSets deletes sets of scheduled snapshots. It skips a set of which one snapshot is in use by now.
type PruneSets struct {
	Sets [][]uuid.UUID

	// After a run, the command has an effect only while this member of the group has this policy.
	Volume chunk.VolumeID `json:",omitempty"`
	Keep   string         `json:",omitempty"`

	// Ends is set in the last PruneSets after a RemoveSchedule. The command then removes the marks whose Unscheduled.At
	// has this value.
	Ends uint64 `json:",omitempty"`
}

func (c PruneSets) apply(s *State) (any, error) {
	if c.Volume != 0 {
		if v, _ := s.VolumeByID(c.Volume); v.Schedule == nil || v.Schedule.Keep != c.Keep {
			return nil, nil
		}
	}

	for _, set := range c.Sets {
		s.deleteSet(set)
	}
	for _, v := range s.unscheduledAt(c.Ends) {
		v.Unscheduled = Unscheduled{}
		put(s, v)
	}
	return nil, nil
}

// deleteSet deletes those snapshots of a set that are left, unless one of them is in use.
func (s *State) deleteSet(set []uuid.UUID) {
	var left []Snapshot
	for _, id := range set {
		n, exists := load[Snapshot](s, id[:])
		if !exists || n.Status != SnapshotDone {
			continue
		}
		if n.MadeBy != BySchedule || !s.unused(n) {
			return
		}
		left = append(left, s.snapshot(id))
	}

	for _, n := range left {
		s.deleteSnapshot(n)
	}
}

// needsPrune reports whether the members of a group have too many snapshots for one command.
func (s *State) needsPrune(members []Volume) bool {
	if s.Format() < pruneFormat || len(members) < 2 {
		return false
	}

	records := 0
	for _, m := range members {
		records += s.count(bySeq, made(m.ID))
	}
	return records > pruneRecords
}

// PruneAfterRun returns the commands that apply the retention policy of a volume's group, if its run has not done that.
func (s *State) PruneAfterRun(id chunk.VolumeID) []PruneSets {
	v, _ := s.VolumeByID(id)
	if v.Schedule == nil {
		return nil
	}
	members := s.Members(v)
	if !s.needsPrune(members) {
		return nil
	}

	commands := splitSets(s.expired(members, v.Schedule.policy().Keep))
	for i := range commands {
		commands[i].Volume, commands[i].Keep = v.ID, v.Schedule.Keep
	}
	return commands
}

// PruneUnscheduled returns the commands that complete the oldest RemoveSchedule that has left snapshots, if there is one.
func (s *State) PruneUnscheduled() []PruneSets {
	var at uint64
	s.scan(byUnscheduled, "", "", func(key, _ []byte) bool {
		at = fromNumber(key)
		return false
	})
	if at == 0 {
		return nil
	}

	members := s.unscheduledAt(at)
	before := make(map[chunk.VolumeID]chunk.Seq, len(members))
	for _, m := range members {
		before[m.ID] = m.Unscheduled.Before
	}
	isNewer := func(n Snapshot) bool { return n.Seq >= before[n.Volume] }
	expired := slices.DeleteFunc(s.expired(members, keepNone), isNewer)
	return append(splitSets(expired), PruneSets{Ends: at})
}

// unscheduledAt returns the volumes that the RemoveSchedule with a log index has marked.
func (s *State) unscheduledAt(at uint64) (volumes []Volume) {
	for _, id := range s.ids(byUnscheduled, number(at)) {
		volumes = append(volumes, s.volume(id))
	}
	return volumes
}

// splitSets distributes snapshots over commands, in whole sets. Each command has at most pruneRecords of them.
func splitSets(snapshots []Snapshot) (commands []PruneSets) {
	var sets [][]uuid.UUID
	positions := make(map[uuid.UUID]int) // in sets
	for _, n := range snapshots {
		i, known := positions[n.Group]
		if !known || n.Group == uuid.Nil {
			i, sets = len(sets), append(sets, nil)
			positions[n.Group] = i
		}
		sets[i] = append(sets[i], n.UUID)
	}

	room := 0
	for _, set := range sets {
		if len(set) > room {
			commands, room = append(commands, PruneSets{}), pruneRecords
		}
		last := &commands[len(commands)-1]
		last.Sets, room = append(last.Sets, set), room-len(set)
	}
	return commands
}

// keepNone is the retention policy of a removed schedule.
func keepNone(times []time.Time) []bool { return make([]bool, len(times)) }

// retain applies a retention policy to the scheduled snapshots of each volume.
func (s *State) retain(volumes []Volume, keep func(times []time.Time) []bool) {
	for _, n := range s.expired(volumes, keep) {
		s.deleteSnapshot(n)
	}
}

// expired returns the scheduled snapshots that a retention policy deletes. A set expires only as a whole, once none of its
// snapshots is kept or in use.
func (s *State) expired(volumes []Volume, keep func(times []time.Time) []bool) (expired []Snapshot) {
	needed := make(map[uuid.UUID]bool) // sets
	for _, v := range volumes {
		snapshots := s.madeBy(v, BySchedule)
		times := make([]time.Time, len(snapshots))
		for i, n := range snapshots {
			times[i] = time.UnixMicro(int64(n.Time))
		}

		for i, stays := range keep(times) {
			if n := snapshots[i]; !stays && s.unused(n) {
				expired = append(expired, n)
			} else if n.Group != uuid.Nil {
				needed[n.Group] = true
			}
		}
	}
	return slices.DeleteFunc(expired, func(n Snapshot) bool { return needed[n.Group] })
}
