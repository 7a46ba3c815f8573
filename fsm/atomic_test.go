package fsm

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// inBothFormats runs a test in the first format that undoes all refusals, and in the one before it.
func inBothFormats(t *testing.T, test func(t *testing.T, f *FSM, format uint64)) {
	t.Parallel()
	for _, format := range []uint64{atomicFormat - 1, atomicFormat} {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) {
			f := open(t)
			do(t, f, InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: format},
				register(1, ""), CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 1, 1)},
				CreateVolume{User: "ann", Path: "/gold", Size: gib}, CreateSnapshot{User: "ann", Path: "/gold", Name: "s", UUID: id(2)})
			test(t, f, format)
		})
	}
}

// A commandFunc is a command that only a test has.
type commandFunc func(*State) error

func (c commandFunc) apply(s *State) (any, error) { return nil, c(s) }

// executeFunc executes c like a command of the log.
func executeFunc(f *FSM, c commandFunc) (refusal error) {
	must(f.change(func(s *State) error {
		s.index, f.pending.last = f.Applied(), f.Applied()
		_, refusal = s.execute(c)
		return nil
	}))
	must(f.commit())
	return refusal
}

func TestStandbyOfADeletedUserIsRefused(t *testing.T) {
	inBothFormats(t, func(t *testing.T, f *FSM, _ uint64) {
		do(t, f, DeleteUser{User: "bob"})
		empty := CreateStandby{Reserve: Reserve{User: Root, Path: "/disk", Machine: "m", Device: "d", UUID: id(3)}, Owner: "bob", Cluster: "c", Source: "s", Size: gib}
		clone := empty
		clone.Parent = id(2)
		for _, c := range []Command{empty, clone} {
			if _, err := apply(t, f, c); kind(t, err) != BadStatus || !strings.Contains(err.Error(), "bob is being deleted") {
				t.Errorf("%+v: %v", c, err)
			}
		}

		key := RequestKey{User: Root, Key: "k"}
		if result := applyAll(f, Once{RequestKey: key, Command: empty})[0]; kind(t, result.Err) != BadStatus {
			t.Errorf("with a key: %v", result.Err)
		}
		must(f.View(func(s *State) error {
			if _, exists := s.lookup("/disk"); exists || s.storedReceipt(key) == nil {
				t.Errorf("the volume exists: %v; the receipt is %q", exists, s.storedReceipt(key))
			}
			return nil
		}))
	})
}

var errTestRefusal = refuse(BadStatus, "the test refuses")

// changeEverything changes records, indexes, counters and receipts.
func changeEverything(s *State) {
	for _, c := range []Command{
		CreateVolume{User: "bob", Path: "/new", Size: gib},
		DeleteSnapshot{User: "ann", UUID: id(2)},
		Tick{Clock: 2 * receiptLife}, // drops the receipts
		Once{RequestKey: RequestKey{User: "bob", Key: "inner"}, Command: CreateDir{User: "bob", Path: "/inner"}},
	} {
		_, err := s.execute(c)
		mustExist(err)
	}
}

func TestRefusalUndoesAllChanges(t *testing.T) {
	inBothFormats(t, func(t *testing.T, f *FSM, format uint64) {
		key := RequestKey{User: "ann", Key: "k"}
		do(t, f, Once{RequestKey: key, Command: CreateDir{User: "ann", Path: "/d"}})
		before, size := dump(f), f.Size().Records

		refusal := executeFunc(f, func(s *State) error { changeEverything(s); must(errTestRefusal); return nil })
		if diff := cmp.Diff(before, dump(f)); refusal != error(errTestRefusal) || diff != "" || f.Size().Records != size {
			t.Fatalf("%v; the size has gone from %d to %d (-before +after):\n%s", refusal, size, f.Size().Records, diff)
		}
		if _, id := key.hashes(); len(f.receipts.clocks) != 1 || !hasKey(f.receipts.clocks, id) {
			t.Errorf("the index of the receipts is %v", f.receipts.clocks)
		}

		// Version 0.14.0 survives a refusal that is returned, and keeps the changes.
		executeFunc(f, func(s *State) error { changeEverything(s); return errTestRefusal })
		if undone := cmp.Equal(before, dump(f)); undone != (format >= atomicFormat) {
			t.Errorf("a returned refusal was undone: %v", undone)
		}
	})
}

func hasKey[K comparable, V any](m map[K]V, key K) bool {
	_, found := m[key]
	return found
}

func TestRefusedStepBlocksNoOther(t *testing.T) {
	inBothFormats(t, func(t *testing.T, f *FSM, _ uint64) {
		for i, path := range []string{"/a", "/stuck", "/z"} {
			do(t, f, Clone{User: "ann", Snapshot: id(2), Destination: path, Lazy: true, UUID: id(uint64(10 + i)), ExpiresIn: 1, Disposable: true})
		}
		do(t, f, Reserve{User: "ann", Path: "/stuck", Machine: "m", Device: "d", UUID: id(3)})

		// No command protects a disposable clone. So its expiry does not foresee this refusal of the deletion.
		protect := func(protection Protection) {
			executeFunc(f, func(s *State) error {
				v, err := s.Volume(Root, "/stuck")
				v.Protection = protection
				put(s, v)
				return err
			})
		}
		protect(Protected)
		do(t, f, Tick{Clock: 100})

		must(f.View(func(s *State) error {
			_, reserved := load[Reservation](s, Reservation{UUID: id(3)}.key())
			if len(s.Trashed()) != 2 || !reserved || s.HasUntriedClones() {
				t.Errorf("volumes %v have expired; the stuck one has its disk: %v", s.Trashed(), reserved)
			}
			return nil
		}))
		if step, found := f.RefusedStep(); !found || step.Clock != 100 || !strings.HasPrefix(step.Error(), "cannot expire clone /stuck: ") {
			t.Errorf("the refused step is %+v", step)
		}

		protect("")
		do(t, f, Tick{Clock: 200})
		if trashed := ask(t, f, func(s *State) ([]chunk.VolumeID, error) { return s.Trashed(), nil }); len(trashed) != 3 {
			t.Errorf("after the end of the obstacle, volumes %v have expired", trashed)
		}
	})
}

func TestPostponedPurgeIsNotDue(t *testing.T) {
	inBothFormats(t, func(t *testing.T, f *FSM, _ uint64) {
		const cutoff = 1000
		v := do(t, f, CreateVolume{User: "ann", Path: "/stuck", Size: gib}).(Volume)
		do(t, f, Delete{User: "ann", Path: v.Path})
		executeFunc(f, func(s *State) error { s.postponePurge(v.ID, cutoff); return nil })

		early, later := do(t, f, ExpireTrash{Clock: cutoff}), do(t, f, ExpireTrash{Clock: cutoff + purgeRetry})
		if early != 0 || later != 1 {
			t.Errorf("%v volumes expire at the cutoff, and %v after the pause", early, later)
		}
	})
}

func TestKeyThatBboltRejectsIsRefused(t *testing.T) {
	inBothFormats(t, func(t *testing.T, f *FSM, _ uint64) {
		long := RecordEvents{Events: []Event{{What: "x"}}, Actor: strings.Repeat("x", maxKeyLen)}
		if _, err := apply(t, f, long); kind(t, err) != InvalidArgument {
			t.Error(err)
		}
	})
}

// Only this server may have lost the record, so a refusal would let its state diverge.
func TestMissingRecordStopsTheEntry(t *testing.T) {
	t.Parallel()
	for name, lookUp := range map[string]func(*State){
		"volume":      func(s *State) { s.volume(99) },
		"snapshot":    func(s *State) { s.snapshot(id(99)) },
		"reservation": func(s *State) { s.reservation(id(99)) },
	} {
		f := open(t)
		err := f.change(func(s *State) error {
			s.index = 7
			_, failure := f.applyOrFail(commandFunc(func(s *State) error { s.tryStep("read", name, func() { lookUp(s) }); return nil }), s)
			return failure
		})
		must(f.pending.close()) // a change that succeeds stays open, and would block the cleanup

		failure, failed := errors.AsType[*EntryError](err)
		if !failed || failure.Index != 7 || !errors.Is(err, chunk.ErrDamaged) || strings.Contains(err.Error(), "damaged") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAdoptionKeepsTheReservationOfASnapshot(t *testing.T) {
	inBothFormats(t, func(t *testing.T, f *FSM, format uint64) {
		const successor = 1000
		tombstone := chunk.Tombstone{Volume: volume(t, f, "/gold").ID, Successor: successor, Range: chunk.CopysetRange{Count: 1}}
		do(t, f, Reserve{User: "ann", Path: "/gold", Snapshot: "s", Machine: "m", Device: "d", UUID: id(3)},
			Revive{Time: 1 << 40, Chunkservers: 1}, RegisterChunkserver{Store: id(1001), Address: "cs", Pools: true, Moves: true},
			RecordTombstones{Tombstones: []chunk.Tombstone{tombstone}})

		gold := volume(t, f, "/gold")
		if err := f.View(func(s *State) error { return s.CheckAdoptionIsSafe(gold) }); (err == nil) != (format >= atomicFormat) {
			t.Errorf("the leader's check gives %v", err)
		}
		do(t, f, AdoptMove{Path: "/gold"})

		if r := ask(t, f, func(s *State) (Reservation, error) { return s.Reservation("ann", id(3)) }); r.Volume != successor || r.Name != "s" {
			t.Errorf("the reservation is %+v", r)
		}
	})
}
