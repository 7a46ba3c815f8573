package fsm

import (
	"maps"
	"slices"
)

// tick advances the clock, which expires holds.
func (m *model) tick(c Tick) {
	m.clock = max(m.clock, c.Clock)
	for _, n := range m.snapshots {
		maps.DeleteFunc(n.holds, func(_ string, until uint64) bool { return until <= m.clock })
		if n.until != 0 && n.until <= m.clock && !n.deleting {
			n.deleting = !m.needed(n)
			n.until = m.clock + undoRetry
		}
	}
}

func (m *model) holdSnapshot(c HoldSnapshot) (Kind, func(any)) {
	n, k := m.snapshot(c.User, c.UUID, c.Path, c.Name)
	if k != 0 {
		return k, nil
	}
	return firstOf(
			when(c.User != Root && c.User != n.of.user, NotOwner),
			when(n.deleting, InvalidSnapshot),
		), func(any) {
			if n.holds == nil {
				n.holds = map[string]uint64{}
			}
			n.holds[c.Owner] = max(m.clock, c.Clock) + c.Time
		}
}

func (m *model) releaseSnapshot(c ReleaseSnapshot) (Kind, func(any)) {
	n, k := m.snapshot(c.User, c.UUID, c.Path, c.Name)
	if k == NotExist {
		return 0, func(any) {}
	}
	return firstOf(k, when(n != nil && c.User != Root && c.User != n.of.user, NotOwner)), func(any) { delete(n.holds, c.Owner) }
}

// holds applies a random command that concerns holds.
func (p *player) holds() {
	path, name, id := p.existing(p.intn(10) == 0), p.name(), p.snapshot()
	if p.intn(2) == 0 {
		path = ""
	} else {
		id = [16]byte{}
	}
	switch owner := pick(p, "a", "b"); p.intn(5) {
	case 0:
		c := ReleaseSnapshot{User: p.user(), UUID: id, Path: path, Name: name, Owner: owner}
		p.expect(c)(p.m.releaseSnapshot(c))
	case 1:
		c := Tick{Clock: p.time - min(p.time, uint64(p.intn(3)))}
		p.apply(c)
		p.m.tick(c)
	default:
		c := HoldSnapshot{User: p.user(), UUID: id, Path: path, Name: name, Owner: owner, Time: uint64(1 + p.intn(50)), Clock: p.time}
		p.expect(c)(p.m.holdSnapshot(c))
	}
}

func (p *player) compareHolds(got Snapshot, want *mSnapshot) {
	holds := map[string]uint64{}
	for _, h := range got.Holds {
		holds[h.Owner] = h.Until
	}
	if len(holds) != len(got.Holds) || !maps.Equal(holds, want.holds) {
		p.t.Fatalf("snapshot %s of %s has the holds %v, want %v", got.Name, got.Path, got.Holds, want.holds)
	}
	if slices.ContainsFunc(got.Holds, func(h Hold) bool { return h.Until <= p.m.clock }) {
		p.t.Fatalf("a hold has outlived its time: %v at %d", got.Holds, p.m.clock)
	}
}
