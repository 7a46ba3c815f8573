package fsm

import (
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// disk returns the command that reserves /v for machine number n, with the UUID id(n).
func disk(n uint64) Reserve {
	return Reserve{User: "ann", Path: "/v", Machine: string(rune('a' + n)), Device: "d", UUID: id(n)}
}

// openPair returns a state in which disks 1 and 2 are paired, and disk 1 has attachment 1.
func openPair(t *testing.T) *FSM {
	f, second := open(t), disk(2)
	second.With = id(1)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/v", Size: gib}, disk(1))
	refused(t, f, second, BadStatus)
	do(t, f, Claim{Reservation: id(1), Gateway: "g", Session: id(11)}, second)
	return f
}

func reservationsOf(f *FSM) (all []Reservation) {
	f.View(func(s *State) (err error) {
		all, _, err = s.Reservations(ReservationFilter{}, everything)
		return err
	})
	return all
}

// Without its new fields, a Reserve would create a different reservation.
func TestPairsAndKeysNeedFormat7(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 6})
	for _, c := range []Command{Reserve{With: id(1)}, Reserve{Key: id(1)}, Pair{}} {
		if _, err := f.Admit(c); kind(t, err) != Unsupported {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// A connection that has yielded must not deliver old requests after its client has moved on.
func TestAbandonedConnectionCannotClaimAgain(t *testing.T) {
	t.Parallel()
	f := openPair(t)
	again := Claim{Reservation: id(1), Gateway: "g", Session: id(11), Again: true}
	do(t, f, Detach{Attachment: 1}, again, Detach{Attachment: 2})
	do(t, f, Claim{Reservation: id(1), Gateway: "h", Session: id(12)}, Detach{Attachment: 3})
	refused(t, f, again, Stale)
	do(t, f, Unreserve{User: "ann", UUID: id(2)})
	refused(t, f, again, Stale)
}

func TestRestoredPairIsDoubtful(t *testing.T) {
	t.Parallel()
	f := openPair(t)
	refused(t, f, BeginUpdate{User: "ann", Reservation: id(1), Cluster: "c", Source: "s", Size: gib, Overwrite: true}, Reserved)
	member := chunk.Member{Chunkserver: 1, State: chunk.InSync}
	do(t, f, RegisterChunkserver{Store: id(50), Address: "1", Incarnation: 1},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{member}}}}, Revive{Time: 1e15, Chunkservers: 1})
	refused(t, f, Claim{Reservation: id(1), Gateway: "g", Session: id(11)}, Reserved)
	refused(t, f, Claim{Reservation: id(2), Gateway: "g", Session: id(11)}, Reserved)
	do(t, f, TakeOver{User: "ann", UUID: id(2)})
	if all := reservationsOf(f); len(all) != 1 || all[0].UUID != id(2) || all[0].Doubtful || all[0].Peer != uuid.Nil {
		t.Errorf("after the takeover: %+v", all)
	}
}

// A key follows a virtual machine through a start, a migration and the end of both its QEMUs.
func TestKey(t *testing.T) {
	t.Parallel()
	f, key := open(t), id(99)
	keyed := func(n, after uint64) Reserve {
		c := disk(n)
		c.Key = key
		if after != 0 {
			c.After = id(after)
		}
		return c
	}
	resolves := func(n uint64, want bool) {
		t.Helper()
		f.View(func(s *State) error {
			if r, err := s.Resolve(key, disk(n).Machine); (err == nil) != want || want && r.UUID != id(n) {
				t.Errorf("on machine %d the key resolves to %+v, %v", n, r, err)
			}
			return nil
		})
	}
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/v", Size: gib}, CreateVolume{User: "bob", Path: "/w", Size: gib}, keyed(1, 0))
	resolves(1, false)
	refused(t, f, Reserve{User: "bob", Path: "/w", Machine: "m", Device: "d", Key: key, UUID: id(9)}, Exists)
	do(t, f, keyed(2, 1), TakeOver{User: "ann", UUID: id(2)}, Claim{Reservation: id(2), Gateway: "g", Session: id(11)})
	twin := keyed(3, 2)
	twin.Machine, twin.Device = disk(2).Machine, "other"
	refused(t, f, twin, Reserved)
	do(t, f, keyed(3, 2), Pair{User: "ann", UUID: id(3)})
	resolves(2, true)
	resolves(3, true)
	do(t, f, Unreserve{User: "ann", UUID: id(2), Park: id(4)}, Unreserve{User: "ann", UUID: id(3), Park: id(5)})
	resolves(2, false)
	resolves(3, false)
	if all := reservationsOf(f); len(all) != 1 || all[0].UUID != id(5) || !all[0].Parked || all[0].Key != key {
		t.Errorf("after both have stopped: %+v", all)
	}
	f.View(func(s *State) error {
		if _, err := s.Keyed("bob", key); kind(t, err) != NotOwner {
			t.Errorf("bob lists ann's key: %v", err)
		}
		return nil
	})
}
