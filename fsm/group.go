package fsm

import (
	"cmp"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// CreateSnapshots takes snapshots of several volumes at one moment: what was written to any of
// them, and answered, before something else was written to another one, is in its snapshot if that
// is. All are taken or none. The value of the command is the []Snapshot, in the order of Members.
//
// Whoever proposes it has held back the answers of all writers while they went on, one after the
// other. If any volume has had another writer since, the command is Stale.
type CreateSnapshots struct {
	User    string
	Time    uint64
	Group   uuid.UUID // of these snapshots
	Members []Member
}

// Member is a volume of which a snapshot is taken together with others.
type Member struct {
	Path   string
	Name   string
	UUID   uuid.UUID
	Writer chunk.Token // as in CreateSnapshot
	Left   uint64      // Volume.Left before the first writer went on
}

// maxTogether bounds how many snapshots are taken at one moment.
const maxTogether = 64

// Writers returns the volumes of which c takes snapshots, in the order of its members, and what
// their writers work with, if they have any. It refuses what the command would be refused
// whoever writes. done is what the command has made already.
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

// members returns the volumes of which c takes snapshots, or else these snapshots, if they were
// taken together.
func (s *State) members(c CreateSnapshots) (volumes []Volume, done []Snapshot, err error) {
	if len(c.Members) == 0 || len(c.Members) > maxTogether {
		return nil, nil, refuse(InvalidArgument, "snapshots of %d volumes: must be 1 to %d", len(c.Members), maxTogether)
	}
	for _, m := range c.Members {
		if err := cmp.Or(checkUser(c.User), checkPath(m.Path), checkSnapshot(m.Name), checkUUID(m.UUID), checkUUID(c.Group)); err != nil {
			return nil, nil, err
		}
	}
	seen := make(map[chunk.VolumeID]bool)
	for _, m := range c.Members {
		v, err := s.liveVolume(c.User, m.Path)
		if err != nil {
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
			if len(done) < len(volumes) || n.Status != SnapshotDone || n.Group == uuid.Nil || n.Group != done[0].Group {
				return nil, nil, refuse(Exists, "%s has a snapshot %s already, which was not taken together with the others", n.Path, n.Name)
			}
		}
		return nil, done, nil
	}
	for i, v := range volumes {
		if err := cmp.Or(s.checkQuota(v.User, 0), s.canFreeze(v, c.Members[i].UUID, ByUser)); err != nil {
			return nil, nil, err
		}
	}
	return volumes, nil, nil
}

func (c CreateSnapshots) apply(s *State) (any, error) {
	volumes, snapshots, err := s.members(c)
	if err != nil || snapshots != nil {
		return snapshots, err
	}
	for i, v := range volumes {
		if err := s.goneOn(v, c.Members[i].Writer); err != nil {
			return nil, err
		}
		if v.Left != c.Members[i].Left {
			return nil, refuse(Stale, "%s has had another writer meanwhile", v.Path)
		}
	}
	for i, v := range volumes {
		m := c.Members[i]
		snapshots = append(snapshots, s.freeze(v, Snapshot{UUID: m.UUID, Name: m.Name, Time: c.Time, Group: c.Group}))
	}
	return snapshots, nil
}
