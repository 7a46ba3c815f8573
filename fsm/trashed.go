package fsm

// TrashedChildren is like Children, but returns the clones in /RecycleBin. Deleting the snapshot
// that such a clone depends on, or that snapshot's volume, purges the clone.
func (s *State) TrashedChildren(user, path, name string) ([]Volume, error) {
	var snapshots []Snapshot
	if name != "" {
		n, err := s.Snapshot(user, path, name)
		if err != nil {
			return nil, err
		}
		snapshots = []Snapshot{n}
	} else {
		v, err := s.Volume(user, path)
		if err != nil {
			return nil, err
		}
		snapshots = s.snapshotsOf(v)
	}
	var clones []Volume
	for _, n := range snapshots {
		for _, id := range s.ids(byParent, children(n.UUID, false)) {
			clones = append(clones, s.volume(id))
		}
	}
	return clones, nil
}
