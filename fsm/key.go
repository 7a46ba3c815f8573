package fsm

import "github.com/google/uuid"

// A key names a virtual machine's disk on whichever machine it runs, so that its definition need
// not change. The successive reservations of the disk share the key, and a gateway resolves it to
// that of its own machine. While the virtual machine is stopped, a parked reservation retains the
// key and the volume.
//
// # Invariants
//
//   - The reservations of a key have the same volume, snapshot and access mode.
//   - A machine has at most one of them, not counting a parked one.
//   - A key never resolves to a parked reservation, so a fenced guest cannot reconnect.

// keyed returns the reservations that have a key.
func (s *State) keyed(key uuid.UUID) (found []Reservation) {
	s.scan(byKey, string(key[:]), "", func(_, value []byte) bool {
		found = append(found, s.reservation(uuid.UUID(value)))
		return true
	})
	return found
}

// Keyed returns the reservations that have a key. Their volume must belong to user.
func (s *State) Keyed(user string, key uuid.UUID) ([]Reservation, error) {
	if err := checkUser(user); err != nil {
		return nil, err
	}
	found := s.keyed(key)
	if len(found) == 0 {
		return nil, refuse(NotExist, "no reservation has the key %s: it was deleted or taken over", key)
	}
	if !owns(user, found[0].Owner) {
		return nil, refuse(NotOwner, "the key %s does not belong to %s", key, user)
	}
	return found, nil
}

// Resolve returns the reservation that a key stands for on a machine.
func (s *State) Resolve(key uuid.UUID, machine string) (Reservation, error) {
	for _, r := range s.keyed(key) {
		if r.Machine == machine && !r.Parked {
			return r, nil
		}
	}
	return Reservation{}, refuse(NotExist, "the key has no reservation on %s: the libvirt hook creates one when the virtual machine starts; if the host was renamed, restart its gateway", machine)
}

// canUseKey returns an error if the new reservation r cannot have its key.
func (s *State) canUseKey(c Reserve, r Reservation) error {
	if r.Key == uuid.Nil {
		return nil
	}
	others := s.keyed(r.Key)
	if len(others) == 0 && (c.After != uuid.Nil || c.With != uuid.Nil) {
		return refuse(NotExist, "no reservation has the key %s: it was deleted or taken over", r.Key)
	}
	for _, other := range others {
		if other.Volume != r.Volume || other.Snapshot != r.Snapshot || other.ReadOnly != r.ReadOnly {
			return refuse(Exists, "the key %s is in use for a different volume, snapshot or access mode", r.Key)
		}
		if other.Machine == r.Machine && !other.Parked {
			return refuse(Reserved, "the key of %s is already in use on this machine, by %s", c.Path, other)
		}
	}
	return nil
}

// needsParking reports whether the end of r would lose its key and leave its volume unreserved.
func (s *State) needsParking(r Reservation) bool {
	alone := r.After == uuid.Nil && r.Next == uuid.Nil && r.Peer == uuid.Nil
	return alone && r.Key != uuid.Nil && s.count(byKey, string(r.Key[:])) == 1
}

// park replaces r with a parked reservation.
func (s *State) park(r Reservation, id uuid.UUID, time uint64) error {
	if _, ok := load[Reservation](s, id[:]); ok {
		return refuse(Exists, "another reservation has the UUID %s", id)
	}
	remove(s, r)
	put(s, Reservation{
		UUID: id, Volume: r.Volume, Snapshot: r.Snapshot, ReadOnly: r.ReadOnly, Owner: r.Owner, Key: r.Key, Parked: true,
		User: r.User, Machine: r.Machine, Device: id.String(), Purpose: r.Purpose, Time: time,
	})
	return nil
}
