package fsm

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// CreateSnapshots snapshots several volumes atomically at one point in time. If write A was
// acknowledged before write B was sent to another volume, and B is in its snapshot, then A is in
// its snapshot too. The command's value is the []Snapshot, in the order of Members.
//
// The proposer must hold back the acknowledgments of all writers while it advances them one by one.
// The command is Stale if any of the volumes has had another writer since.
type CreateSnapshots struct {
	User    string
	Time    uint64
	Group   uuid.UUID // shared by the new snapshots
	Members []Member

	MadeBy Maker `json:",omitempty" since:"7,drop"` // ByUser or ByBackup

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// Member is one volume of a CreateSnapshots command.
type Member struct {
	Path   string
	Name   string
	UUID   uuid.UUID
	Writer chunk.Token // as in CreateSnapshot
	Left   uint64      // Volume.Left before the first writer advanced

	Volume chunk.VolumeID `json:",omitempty"` // as in Delete; only State.ObstacleTo sets it, from format 11 on
}

// maxGroupSize is the maximum number of members of a CreateSnapshots command, and of a group.
const maxGroupSize = 64

// Writers returns the volumes of c's members and the grants of their writers, with nil for a volume
// that has none. It returns any error that c would return regardless of the writers. If c has
// already taken effect, Writers returns only its snapshots, as done.
func (s *State) Writers(c CreateSnapshots) (volumes []Volume, writers []*Grant, done []Snapshot, err error) {
	if volumes, done, err = s.members(c); err != nil || done != nil {
		return nil, nil, done, err
	}
	writers = make([]*Grant, len(volumes))
	for i, v := range volumes {
		if a, ok := s.Writer(v.ID); ok {
			grant := s.grant(a)
			writers[i] = &grant
		}
	}
	return volumes, writers, nil, nil
}

// members validates c and returns its volumes, or its snapshots if it has already taken effect.
func (s *State) members(c CreateSnapshots) (volumes []Volume, done []Snapshot, err error) {
	if len(c.Members) == 0 || len(c.Members) > maxGroupSize {
		return nil, nil, refuse(InvalidArgument, "snapshots of %d volumes: must be 1 to %d", len(c.Members), maxGroupSize)
	}
	for _, m := range c.Members {
		if err := cmp.Or(checkUser(c.User), checkPath(m.Path), checkSnapshot(m.Name), checkUUID(m.UUID), checkUUID(c.Group)); err != nil {
			return nil, nil, err
		}
	}
	seen := make(map[chunk.VolumeID]bool)
	for _, m := range c.Members {
		v, err := s.liveVolume(c.User, m.Path)
		if err := cmp.Or(err, v.checkExpected(m.Volume)); err != nil {
			return nil, nil, err
		}
		if seen[v.ID] {
			return nil, nil, refuse(InvalidArgument, "%s is named twice", m.Path)
		}
		seen[v.ID] = true
		volumes = append(volumes, v)
		if id := s.find(bySnapshot, number(v.ID), m.Name); id != nil {
			done = append(done, s.snapshot(uuid.UUID(id)))
		}
	}
	if len(done) > 0 {
		for _, n := range done {
			if len(done) < len(volumes) || n.Status != SnapshotDone || n.Group == uuid.Nil || n.Group != done[0].Group || n.MadeBy != c.MadeBy {
				return nil, nil, refuse(Exists, "%s already has a snapshot %s that is not part of this group", n.Path, n.Name)
			}
		}
		return nil, done, nil
	}
	for i, v := range volumes {
		if err := s.canSnapshot(v, c.Members[i].UUID, c.MadeBy, c.ByAdmin); err != nil {
			return nil, nil, err
		}
	}
	return volumes, nil, nil
}

func (c CreateSnapshots) apply(s *State) (any, error) {
	if err := checkMaker(c.MadeBy); err != nil {
		return nil, err
	}
	volumes, snapshots, err := s.members(c)
	if err != nil {
		return nil, err
	}
	if repeated := snapshots != nil; repeated {
		if snapshots[0].Warning, err = s.admitRepeatedSet(snapshots, c.Time); err != nil {
			return nil, err
		}
		return snapshots, nil
	}
	if err := s.checkWriters(c, volumes); err != nil {
		return nil, err
	}
	return s.freezeAll(c, volumes), nil
}

// checkWriters returns a Stale error unless c has advanced the writers of its volumes.
func (s *State) checkWriters(c CreateSnapshots, volumes []Volume) error {
	for i, v := range volumes {
		if err := s.checkWriter(v, c.Members[i].Writer); err != nil {
			return err
		}
		if v.Left != c.Members[i].Left {
			return refuse(Stale, "%s has had another writer in the meantime", v.Path)
		}
	}
	return nil
}

func (s *State) freezeAll(c CreateSnapshots, volumes []Volume) (snapshots []Snapshot) {
	for i, v := range volumes {
		m := c.Members[i]
		snapshots = append(snapshots, s.freeze(v, Snapshot{UUID: m.UUID, Name: m.Name, Time: c.Time, Group: c.Group, MadeBy: c.MadeBy}))
	}
	return snapshots
}
