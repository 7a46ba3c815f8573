package fsm

import "cmp"

// ChangeOwner gives a directory, or a volume with its snapshots and tasks, to another user. The
// entries of a directory and the clones of a volume keep their owners. The volume leaves its group.
// Its shares and downloads end. The new owner may end up over quota. If the former owner is disabled, a clone that expires
// gets the paused time back, as it would if that user were enabled.
type ChangeOwner struct {
	Path  string
	Owner string
	Clock uint64 `json:",omitempty" since:"13,drop"` // the leader's reading of the cluster clock
}

func (c ChangeOwner) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.Owner), s.checkNotDeleted(c.Owner)); err != nil {
		return nil, err
	}
	f, err := s.File(Root, c.Path)
	if err != nil || f.owner() == c.Owner {
		return nil, err
	}
	if d := f.Directory; d != nil {
		if d.ID == rootID || d.ID == recycleBinID {
			return nil, refuse(Unsupported, "directory %s is built in and always belongs to %s", d.Path, Root)
		}
		d.User = c.Owner
		put(s, *d)
		return nil, nil
	}
	v, err := s.liveVolume(Root, c.Path)
	if err := cmp.Or(err, v.checkNotLocal("change its owner")); err != nil {
		return nil, err
	}
	// The former owner's clients would keep their access, and could not release their reservations.
	if err := cmp.Or(s.checkIdle(v), s.checkOnlyDownloads(v, append(s.uuids(bySeq, visible(v.ID)), s.uuids(bySeq, made(v.ID))...))); err != nil {
		return nil, err
	}
	value := v.adopt(nil)
	if s.Format() >= 13 && s.Disabled(v.User) {
		v.Expiry.delay(s.account(v.User).pausedFor(max(s.Clock(), c.Clock)))
	}
	s.revokeDownloads(v)
	s.setOwner(v, c.Owner)
	return value, nil
}

// setOwner changes the owner of a live volume that has no reservations.
func (s *State) setOwner(v Volume, owner string) Volume {
	s.endShares(v)
	for _, n := range s.snapshotsOf(v) {
		n.User = owner
		put(s, n)
	}
	for _, t := range s.tasksAt(v.Path) {
		if t.Volume == v.ID {
			t.User = owner
			put(s, t)
		}
	}
	remove(s, v) // takes its size off the former owner's account
	v.User, v.Group = owner, ""
	if v.Origin != nil { // the new owner may never have been a guest of the source
		v.Origin = new(*v.Origin)
		v.Origin.SharedFrom = ""
	}
	put(s, v)
	return v
}
