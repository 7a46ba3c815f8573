package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A group is the volumes of one owner that have the same Volume.Group. It has no record of its own, and
// exists while it has members. A deleted volume keeps the name, but is not a member until it is restored.
//
// All members have the same schedule. A set is the snapshots of the members that one command has
// taken. They share their Name, Time and Snapshot.Group.

// GroupVolume moves a volume to a group of its owner, or out of its group if Group is empty. If only
// the volume or only the group has a schedule, both get it. Different schedules are an error.
type GroupVolume struct {
	User  string
	Time  uint64
	Path  string
	Group string

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// RecoverGroup rolls all members of a volume's group back to one set, or none of them. Its value is
// the name of the set that undoes it, or "". The fields are as in Recover.
type RecoverGroup struct {
	User  string
	Time  uint64
	Path  string // of any member
	Name  string
	UUID  uuid.UUID
	Undo  *uint64 `json:",omitempty"`
	Clock uint64

	Volume chunk.VolumeID `json:",omitempty" since:"11,drop"` // as in Delete
}

// grouped reports whether v is a member of a group.
func (v Volume) grouped() bool { return v.Group != "" && !v.Purging && v.Trash == nil && !v.Deleting }

// groupKey returns the prefix that the members of v's group share in the index byGroup.
func (v Volume) groupKey() string { return text(v.User) + text(v.Group) }

// groupEntries returns the index entries for a volume's membership.
func (v Volume) groupEntries() []indexEntry {
	if !v.grouped() {
		return nil
	}
	id := number(v.ID)
	return []indexEntry{{byGroup, allUsers, v.groupKey() + id, id}, {byGroup, text(v.User), v.groupKey() + id, id}}
}

// Grouped returns one page of a user's volumes that are in a group, sorted by owner, group and ID, and
// their total number. Root sees those of all users.
func (s *State) Grouped(user string, p Page) ([]Volume, int, error) {
	return s.pageByUser(byGroup, user, p)
}

// MemberIDs returns the members of the group that v names, in ascending order.
func (s *State) MemberIDs(v Volume) []chunk.VolumeID { return s.ids(byGroup, allUsers+v.groupKey()) }

// allMemberIDs returns the members of all groups.
func (s *State) allMemberIDs() (ids []chunk.VolumeID) {
	s.scan(byGroup, allUsers, "", func(_, value []byte) bool {
		ids = append(ids, chunk.VolumeID(fromNumber(value)))
		return true
	})
	return ids
}

// Members returns the members of v's group, or only v if it is in none.
func (s *State) Members(v Volume) []Volume {
	if !v.grouped() {
		return []Volume{v}
	}
	var members []Volume
	for _, id := range s.MemberIDs(v) {
		members = append(members, s.volume(id))
	}
	return members
}

// member returns the volume at path, which must be in a group.
func (s *State) member(user, path string) (Volume, error) {
	v, err := s.liveVolume(user, path)
	if err == nil && !v.grouped() {
		err = refuse(BadStatus, "%s is not in a group", path)
	}
	return v, err
}

func (c GroupVolume) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkGiven(c.Group, checkGroup)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil || v.Group == c.Group {
		return nil, err
	}
	const change = "change its group"
	leaveErr := s.checkMayChangeGroup(v, c.ByAdmin, change)
	v.Group = c.Group
	joinErr := s.checkMayChangeGroup(v, c.ByAdmin, change)
	if err := cmp.Or(v.checkOrdinary("be in a group"), leaveErr, joinErr); err != nil {
		return nil, err
	}

	if c.Group == "" {
		put(s, v)
		return nil, nil
	}
	value := v.adopt(nil)
	ids := s.MemberIDs(v)
	switch {
	case v.Deleting:
		return nil, refuse(BadStatus, "%s is deleted", v.Path)
	case len(ids) >= maxGroupSize:
		return nil, refuse(BadStatus, "group %s has %d volumes, which is the limit", c.Group, len(ids))
	case len(ids) == 0:
		put(s, v)
		return value, nil
	}
	other := s.volume(ids[0])
	shared := cmp.Or(other.Schedule, v.Schedule)
	if v.Schedule != nil && !s.sameSchedule(*v.Schedule, *shared) {
		return nil, refuse(BadStatus, "%s and group %s have different schedules: remove one of them first", v.Path, c.Group)
	}
	if extendsSchedule(c.User, v, other) {
		if err := s.checkQuota(v.User, 0); err != nil {
			return nil, err
		}
	}
	put(s, v)
	if shared != nil {
		s.shareSchedule(v, shared.dueAt(c.Time, s.Clock()))
	}
	return value, nil
}

// extendsSchedule reports whether grouping two volumes gives one a schedule that its quota must allow.
func extendsSchedule(user string, a, b Volume) bool {
	return a.Schedule == nil && b.Schedule != nil && a.quotaApplies(user) || b.Schedule == nil && a.Schedule != nil && b.quotaApplies(user)
}

// rejoin prepares a deleted volume for its return. It gets the schedule that its group has by now, or
// leaves a group that has become full.
func (s *State) rejoin(v *Volume) {
	switch ids := s.MemberIDs(*v); {
	case len(ids) >= maxGroupSize:
		v.Group = ""
	case len(ids) > 0:
		v.Schedule = s.volume(ids[0]).Schedule
	}
}

// GroupSnapshot returns the command that takes a set of the group of the volume at path. It leaves out
// the members that are incomplete or on standby. The UUIDs are derived from id.
func (s *State) GroupSnapshot(user, path, name string, time uint64, id uuid.UUID) (CreateSnapshots, error) {
	v, err := s.member(user, path)
	if err != nil {
		return CreateSnapshots{}, err
	}
	c := newSet(user, s.Members(v), name, time, id)
	if len(c.Members) == 0 {
		return c, refuse(BadStatus, "all volumes of group %s are incomplete or on standby", v.Group)
	}
	return c, nil
}

func newSet(user string, members []Volume, name string, time uint64, id uuid.UUID) CreateSnapshots {
	c := CreateSnapshots{User: user, Time: time, Group: id}
	for _, v := range members {
		if v.Mark == "" && v.Restored.State != Standby {
			c.Members = append(c.Members, Member{Path: v.Path, Name: name, UUID: derive(id, "snapshot", v)})
		}
	}
	return c
}

// derive returns the UUID of an object that a command creates for one of several volumes.
func derive(id uuid.UUID, kind string, v Volume) uuid.UUID {
	return uuid.NewSHA1(id, []byte(kind+number(v.ID)))
}

func (c RecoverGroup) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkSnapshot(c.Name), checkUUID(c.UUID)); err != nil {
		return nil, err
	}
	named, err := s.member(c.User, c.Path)
	if err := cmp.Or(err, named.checkExpected(c.Volume)); err != nil {
		return nil, err
	}
	members := s.Members(named)
	set, err := s.setOf(members, c.Path, c.Name)
	if err != nil {
		return nil, err
	}
	step := func(v Volume) Recover {
		return Recover{User: c.User, Time: c.Time, UUID: derive(c.UUID, "task", v), Undo: c.Undo, Clock: c.Clock}
	}
	var undo []string // of the members that are already rolled back
	var growth uint64
	for i, v := range members {
		if t, ok := s.recovered(step(v), v, set[i]); ok {
			undo = append(undo, t.Undo)
		} else if err := s.canRecover(step(v), v, set[i], s.checkIdle); err != nil {
			return nil, err
		}
		growth += max(set[i].Size, v.Size) - v.Size
	}
	if len(undo) == len(members) {
		return common(undo), nil
	}
	if growth > 0 {
		if err := s.checkSizeQuota(named.User, growth); err != nil {
			return nil, err
		}
	}
	name := s.keepGroupUndo(c, members)
	for i, v := range members {
		s.rollBack(step(v), s.volume(v.ID), set[i])
	}
	return name, nil
}

// setOf returns each member's snapshot of the set that includes path@name.
func (s *State) setOf(members []Volume, path, name string) ([]Snapshot, error) {
	named, err := s.Snapshot(Root, path, name)
	if err != nil {
		return nil, err
	}
	set := make([]Snapshot, len(members))
	for i, v := range members {
		set[i], err = s.Snapshot(Root, v.Path, name)
		if err != nil || v.Path != path && (set[i].Group != named.Group || named.Group == uuid.Nil) {
			return nil, refuse(BadStatus, "%s has no snapshot from the same instant as %s@%s: select another one, or remove the volume from group %s",
				v.Path, path, name, v.Group)
		}
	}
	return set, nil
}

// common returns the name that all elements have, or "".
func common(names []string) string {
	if len(slices.Compact(names)) > 1 {
		return ""
	}
	return names[0]
}

// keepGroupUndo takes the set that undoes a rollback, if all members can be snapshotted, and returns
// its name. The rollback of each member then finds the content saved, and takes no snapshot of its own.
func (s *State) keepGroupUndo(c RecoverGroup, members []Volume) (name string) {
	last := undoTime(c.Undo)
	if last == 0 || slices.ContainsFunc(members, func(v Volume) bool { return s.canKeepUndo(v, derive(c.UUID, "undo", v)) != nil }) {
		return ""
	}
	n := Snapshot{Name: s.timestampName(c.Time, members...), Time: c.Time, Until: max(s.Clock(), c.Clock) + last, Group: c.UUID}
	for _, v := range members {
		n.UUID = derive(c.UUID, "undo", v)
		s.freezeUndo(v, n)
	}
	return n.Name
}
