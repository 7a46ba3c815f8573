package fsm

import "github.com/google/uuid"

// During a live migration a virtual machine has a disk on two machines. Their reservations form a
// pair. Both may claim the volume, but it still has one attachment, which the leader hands to the
// disk that has a request (package lease).
//
// # Invariants
//
//   - a.Peer is b exactly if b.Peer is a. Both are active and writable, and of the same head.
//   - The volume of a pair has no Mark.
//   - At most one reservation waits for a pair. It is activated only when both have ended.
//   - A takeover leaves no peer, because a peer could take the volume back.

// Pair pairs a waiting reservation with the one that it waits for. Its value is the Reservation.
// Repeating the command succeeds while the pair lasts.
type Pair struct {
	User string
	UUID uuid.UUID
}

func (c Pair) apply(s *State) (any, error) {
	r, err := s.Reservation(c.User, c.UUID)
	switch {
	case err != nil:
		return nil, err
	case r.Peer != uuid.Nil:
		return r, nil
	case r.After == uuid.Nil:
		return nil, refuse(BadStatus, "disk %s cannot be paired: it is not waiting for another disk", r.UUID)
	}
	source := s.reservation(r.After)
	if err := s.canPair(r, source); err != nil {
		return nil, err
	}
	return s.pair(r, source), nil
}

// canPair returns an error if r, which may wait for source, cannot be paired with it.
func (s *State) canPair(r, source Reservation) error {
	switch v := s.volume(r.Volume); {
	case r.ReadOnly:
		return refuse(Unsupported, "disk %s is read-only, and readers need no pairing", source.UUID)
	case source.Peer != uuid.Nil:
		return refuse(Reserved, "%s is already open on two machines; the second is %s", v.Path, s.reservation(source.Peer))
	case source.Doubtful, r.Doubtful:
		return refuse(Reserved, "the metadata was restored, and disk %s may have been replaced since: confirm it with a takeover", source.UUID)
	case v.Mark != "":
		return v.unfinished()
	}
	if a, ok := s.Writer(r.Volume); !ok || a.Reservation != source.UUID {
		return NotInUse(source)
	}
	return nil
}

// NotInUse returns the error for pairing with a disk that no live gateway serves.
func NotInUse(source Reservation) error {
	return refuse(BadStatus, "%s cannot migrate, because %s, is not connected: start its gateway, or take the volume over if that machine has failed", source.Path, source)
}

// pair stores r and source as a pair, and returns r.
func (s *State) pair(r, source Reservation) Reservation {
	r.After, r.Peer = uuid.Nil, source.UUID
	source.Next, source.Peer = uuid.Nil, r.UUID
	writer, _ := s.Writer(source.Volume)
	source.Session, source.Gateway = writer.Session, writer.Gateway
	put(s, source)
	put(s, r)
	return s.complete(r)
}

// unpair makes the peer of the ended reservation r an ordinary reservation. A reservation that
// waited for r now waits for the peer.
func (s *State) unpair(r Reservation) {
	peer := s.reservation(r.Peer)
	peer.Peer, peer.Handovers = uuid.Nil, 0
	if r.Next != uuid.Nil {
		next := s.reservation(r.Next)
		next.After, peer.Next = peer.UUID, next.UUID
		put(s, next)
	}
	put(s, peer)
}

// endPeer ends the peer of a reservation, if it has one.
func (s *State) endPeer(id uuid.UUID) {
	if peer := s.reservation(id).Peer; peer != uuid.Nil {
		s.unreserve(s.reservation(peer))
	}
}

// checkUnpaired returns an error if r has a peer.
func (s *State) checkUnpaired(r Reservation) error {
	if r.Peer == uuid.Nil {
		return nil
	}
	return refuse(Reserved, "%s is also open as %s: wait for the migration to end", r.Path, s.reservation(r.Peer))
}

// recordClaim records that a gateway process attaches the volume for r.
func (s *State) recordClaim(r Reservation, c Claim) {
	if r.Peer == uuid.Nil && r.Session == uuid.Nil && (r.ReadOnly || s.volume(r.Volume).Move == nil) { // it will not yield
		return
	}
	r.Session, r.Gateway = c.Session, c.Gateway
	if r.Peer != uuid.Nil {
		r.Handovers++
	}
	put(s, r)
}

// Pairs returns the two reservations of each pair.
func (s *State) Pairs() (pairs [][2]Reservation) {
	s.scan(byPair, "", "", func(_, value []byte) bool {
		r := s.reservation(uuid.UUID(value))
		pairs = append(pairs, [2]Reservation{r, s.reservation(r.Peer)})
		return true
	})
	return pairs
}
