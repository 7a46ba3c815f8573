package fsm

import (
	"cmp"
	"slices"
	"testing"

	"github.com/google/uuid"
	"pgregory.net/rapid"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// A reservation stays exclusive under any interleaving of disks, gateways and competing clients.
func TestReservations(t *testing.T) {
	t.Parallel()
	testseed.Check(t, func(rt *rapid.T) {
		play(t, rt, 50, func(p *player) {
			if !p.upgraded {
				p.apply(Upgrade{Format: Format})
				p.upgraded = true
			}
			p.time++
			if p.intn(4) > 0 {
				p.reservations()
			} else {
				p.step()
			}
		})
	})
}

// mReservation is a reservation in the model.
type mReservation struct {
	id       uuid.UUID
	device   string
	of       *mVolume
	snapshot *mSnapshot
	readOnly bool
	after    *mReservation // whose place it is to take
	peer     *mReservation
	whole    bool
	formats  bool
}

// next is the reservation that waits for r.
func (m *model) next(r *mReservation) *mReservation {
	for _, other := range m.reserved {
		if other.after == r {
			return other
		}
	}
	return nil
}

// barred returns the reason why reservations forbid using a head, or 0.
func (m *model) barred(v *mVolume, readOnly bool) Kind {
	for _, r := range m.reserved {
		if r.of == v && r.snapshot == nil && r.after == nil && !(r.readOnly && readOnly) {
			return Reserved
		}
	}
	return 0
}

// vacant returns the reason why attachments forbid using a head, or 0.
func (m *model) vacant(v *mVolume, readOnly bool) Kind {
	writer, readers := m.heads(v)
	return when(writer != nil || !readOnly && readers > 0, Occupied)
}

// reservation finds one that belongs to a user.
func (m *model) reservation(user string, id uuid.UUID) (*mReservation, Kind) {
	r := m.reserved[id]
	if r == nil {
		return nil, NotExist
	}
	return r, when(user != Root && user != r.of.user, NotOwner)
}

func (m *model) reserve(c Reserve) (Kind, func(any)) {
	v, k := m.live(c.User, c.Path)
	if k != 0 {
		return k, nil
	}
	r := &mReservation{id: c.UUID, device: c.Device, of: v, readOnly: c.ReadOnly, formats: c.Mark == Formatting}
	if c.Snapshot != "" {
		if r.snapshot = m.named(c.Path, c.Snapshot); r.snapshot == nil {
			return NotExist, nil
		}
		r.readOnly = true
	}
	for _, had := range m.reserved {
		if had.device == r.device && had.of == v && had.snapshot == r.snapshot {
			return when(had.readOnly != r.readOnly, Exists), func(any) {}
		}
	}
	k = when(r.snapshot == nil && v.mark == Restoring && c.Mark != Restoring, BadStatus)
	other := cmp.Or(c.After, c.With)
	switch before := m.reserved[other]; {
	case other != uuid.Nil && before == nil:
		k = firstOf(k, NotExist)
	case before != nil:
		k = firstOf(k,
			when(c.User != Root && c.User != before.of.user, NotOwner),
			when(before.of != v || before.snapshot != r.snapshot || before.readOnly != r.readOnly, Unsupported),
			when(before.after != nil, BadStatus),
			when(m.next(before) != nil || before.peer != nil && m.next(before.peer) != nil, Reserved),
		)
		r.after = before
		if c.With != uuid.Nil {
			return firstOf(k, m.pairable(r)), func(any) { m.reserved[r.id] = r; r.pair() }
		}
	case r.snapshot != nil:
		k = when(r.snapshot.deleting, InvalidSnapshot)
	default:
		k = firstOf(k, when(v.readOnly && !r.readOnly, Unsupported), m.barred(v, r.readOnly), m.vacant(v, r.readOnly))
	}
	return k, func(any) { m.reserved[r.id] = r }
}

// pairable returns the reason why r cannot be paired with the reservation that it waits for, or 0.
func (m *model) pairable(r *mReservation) Kind {
	writer, _ := m.heads(r.of)
	return firstOf(when(r.readOnly, Unsupported), when(r.after.peer != nil, Reserved),
		when(r.of.mark != "" || writer == nil || writer.reservation != r.after, BadStatus))
}

func (r *mReservation) pair() { r.peer, r.after.peer, r.after = r.after, r, nil }

func (m *model) pair(c Pair) (Kind, func(any)) {
	r, k := m.reservation(c.User, c.UUID)
	switch {
	case k != 0 || r.peer != nil:
		return k, func(any) {}
	case r.after == nil:
		return BadStatus, nil
	}
	return m.pairable(r), func(any) { r.pair() }
}

// end ends a reservation.
func (m *model) end(r *mReservation) {
	if next := m.next(r); next != nil {
		next.after = r.peer
	}
	if r.peer != nil {
		r.peer.peer = nil
	}
	delete(m.reserved, r.id)
}

func (m *model) unreserve(c Unreserve) (Kind, func(any)) {
	r, k := m.reservation(c.User, c.UUID)
	if k == NotExist {
		return 0, func(any) {}
	}
	return k, func(any) { m.end(r) }
}

func (m *model) takeOver(c TakeOver) (Kind, func(any)) {
	r, k := m.reservation(c.User, c.UUID)
	return k, func(any) {
		for r.after != nil {
			m.end(r.after)
		}
		if r.peer != nil {
			m.end(r.peer)
		}
	}
}

func (m *model) markVolume(c MarkVolume) (Kind, func(any)) {
	r, k := m.reservation(c.User, c.Reservation)
	if k != 0 {
		return k, nil
	}
	return firstOf(when(r.readOnly || r.after != nil, Unsupported), when(r.peer != nil && c.Mark != "", Reserved),
			when(c.Mark != r.of.mark && c.Mark != "" && r.whole, BadStatus)), func(any) {
			r.whole = r.whole || c.Mark == "" && r.of.mark != ""
			r.formats = r.formats || c.Mark == Formatting
			r.of.mark = c.Mark
		}
}

func (m *model) claim(c Claim) (Kind, func(any)) {
	r, k := m.reservation(Root, c.Reservation)
	switch {
	case k != 0:
		return k, nil
	case r.after != nil:
		return Reserved, nil
	case r.snapshot != nil:
		return 0, func(value any) { m.hold(value.(Grant), r.of, r.snapshot, true, 0).reservation = r }
	}
	return m.vacant(r.of, r.readOnly), func(value any) {
		r.of.overwrite(r.readOnly || r.formats)
		m.hold(value.(Grant), r.of, nil, r.readOnly, 0).reservation = r
	}
}

func (m *model) detach(c Detach) (Kind, func(any)) {
	a := m.attached[c.Attachment]
	return 0, func(any) {
		if a != nil && c.Closed && a.reservation != nil && m.reserved[a.reservation.id] == a.reservation && m.next(a.reservation) != nil {
			m.end(a.reservation)
		}
		delete(m.attached, c.Attachment)
	}
}

// overwrite records a new attachment of the head. A writer clears the Formatting mark.
func (v *mVolume) overwrite(leaves bool) {
	if v.mark == Formatting && !leaves {
		v.mark = ""
	}
}

// reservations applies a random command that concerns reservations.
func (p *player) reservations() {
	reserved := some(p, p.m.reserved, id(99), byBytes)
	switch p.intn(10) {
	case 0, 1, 2:
		c := Reserve{
			User: p.user(), Time: p.time, Path: p.existing(p.intn(10) == 0), Snapshot: pick(p, "", "", "", p.name()), ReadOnly: p.intn(3) == 0,
			Machine: "m", Device: pick(p, "1", "2", "3", "4"), Purpose: pick(p, "", "p"), UUID: p.uuid(),
		}
		if r := p.m.reserved[reserved]; r != nil && p.intn(2) == 0 {
			c.After, c.Path, c.ReadOnly = r.id, r.of.path, r.readOnly
			if r.snapshot != nil {
				c.Snapshot = r.snapshot.name
			}
			if p.intn(2) == 0 {
				c.After, c.With = uuid.Nil, r.id
			}
		}
		if !c.ReadOnly && c.Snapshot == "" {
			c.Mark = pick(p, "", "", "", Formatting, Restoring)
		}
		p.expect(c)(p.m.reserve(c))
	case 3:
		c := Unreserve{User: p.user(), UUID: reserved}
		p.expect(c)(p.m.unreserve(c))
	case 4:
		c := TakeOver{User: p.user(), UUID: reserved}
		p.expect(c)(p.m.takeOver(c))
	case 5:
		c := MarkVolume{User: p.user(), Reservation: reserved, Mark: pick(p, "", "", Formatting, Restoring)}
		p.expect(c)(p.m.markVolume(c))
	case 6:
		c := Pair{User: p.user(), UUID: reserved}
		p.expect(c)(p.m.pair(c))
	default:
		c := Claim{Reservation: reserved, Gateway: "g", Session: id(1)}
		p.expect(c)(p.m.claim(c))
	}
}

func (p *player) compareReservations(s *State) {
	all, total, err := s.Reservations(ReservationFilter{}, everything)
	if err != nil || total != len(p.m.reserved) {
		p.t.Fatalf("%d reservations, want %d: %v", total, len(p.m.reserved), err)
	}
	for _, r := range all {
		want := p.m.reserved[r.UUID]
		if want == nil || want.of.id != r.Volume || want.readOnly != r.ReadOnly || (want.after != nil) != (r.After != uuid.Nil) || want.of.mark != r.Mark ||
			(want.peer != nil) != (r.Peer != uuid.Nil) {
			p.t.Fatalf("there is a reservation %+v, want %+v", r, want)
		}
	}
	for _, user := range []string{"ann", "bob"} {
		own := slices.DeleteFunc(slices.Clone(all), func(r Reservation) bool { return p.m.reserved[r.UUID].of.user != user })
		for offset := range len(own) + 1 {
			page, total, err := s.Reservations(ReservationFilter{User: user}, Page{Offset: offset, Limit: 2})
			if want := own[offset:min(offset+2, len(own))]; err != nil || total != len(own) || !slices.Equal(page, want) {
				p.t.Fatalf("%s has %d reservations, from %d on %+v, want %+v: %v", user, total, offset, page, want, err)
			}
		}
	}
	for _, a := range p.m.attached {
		held, err := s.Grant(a.id)
		ended := a.reservation != nil && p.m.reserved[a.reservation.id] == nil
		if err != nil || s.Ended(held.Attachment) != ended {
			p.t.Fatalf("%+v has outlived its reservation: %v, want %v; %v", held.Attachment, !ended, ended, err)
		}
		if slices.Contains(s.Holders(a.of.id), held.Attachment) == (a.snapshot != nil) {
			p.t.Fatalf("%+v is not among the holders of its volume, or of a snapshot", held.Attachment)
		}
	}
}
