package fsm

import (
	"errors"
	"testing"
)

func lastChange(f *FSM) (last LastChange, unaccepted bool) {
	must(f.View(func(s *State) error {
		last, unaccepted = s.LastChange(), s.Unaccepted()
		return nil
	}))
	return last, unaccepted
}

func TestCommandsWaitForTheAcceptance(t *testing.T) {
	f := withRestoredImage(t)
	harmless := []Command{
		RevokeToken{}, DisableUser{}, UnshareSnapshot{}, RevokeMachine{}, ProtectVolume{}, Once{Command: RevokeToken{}},
		RemoveChunkserver{Lost: true}, CreateJoinToken{}, EnrollMachine{}, NoteServers{}, RetireNode{Dead: true},
		Attach{ReadOnly: true}, Reattach{ReadOnly: true}, Reserve{Snapshot: "s"}, Rescue{}, AdoptMove{}, AcceptLoss{}, SetPool{},
	}
	waiting := []Command{
		Delete{}, DeleteSnapshot{}, Recover{}, Flatten{}, Clone{}, BeginMove{}, BeginDraft{}, Once{Command: Delete{}},
		Attach{}, Reattach{}, Reserve{}, Claim{}, PurgeDone{}, FlattenDone{}, Sweep{}, ExpireTrash{}, RunSchedule{},
		AcceptLoss{Confirm: true}, SetPool{Confirm: true}, RetireNode{}, RemoveDrive{}, AddRange{}, DeletePool{}, DiscardCopysets{},
		SetBackupJob{}, PauseBackupJob{}, QueueBackupRun{},
	}
	expect := func(commands []Command, want error) {
		t.Helper()
		for _, c := range commands {
			if _, err := f.Admit(c); !errors.Is(err, want) {
				t.Errorf("%T%+[1]v: got %v, want %v", c, err, want)
			}
		}
	}

	expect(harmless, nil)
	do(t, f, Revive{Time: 1 << 50, Chunkservers: 1}, Tick{Clock: 1 << 60}) // neither accepts it
	expect(waiting, ErrUnaccepted)

	do(t, f, AcceptRestoredAccess{})
	expect(waiting, nil)
}

// An unaccepted restore must not look newer than its source, or the operator would prefer it to a better one.
func TestUnacceptedStateIsAsRecentAsItsSource(t *testing.T) {
	const created, later = 1 << 51, 1 << 52
	f := withImage(t)
	do(t, f, RegisterChunkserver{Store: id(1), Address: "a"}, CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 1, 1)},
		Tick{Clock: 5, Time: created - 1}, CreateVolume{User: Root, Path: "/new", Size: 1 << 30, Time: created})
	source, _ := lastChange(f)
	if want := (LastChange{Entry: f.Applied(), Time: created}); source != want {
		t.Fatalf("the source has %+v, want %+v", source, want)
	}

	do(t, f, Revive{Time: 1 << 50, Chunkservers: 1, Restore: true, Source: source}, Tick{Clock: 6, Time: later})
	if last, unaccepted := lastChange(f); last != source || !unaccepted {
		t.Errorf("the restore has %+v, unaccepted: %t", last, unaccepted)
	}

	do(t, f, AcceptRestoredAccess{})
	if last, unaccepted := lastChange(f); last.Time != later || unaccepted {
		t.Errorf("the accepted restore has %+v, unaccepted: %t", last, unaccepted)
	}
}

// Version 0.13.0 restores in format 16. Neither the upgrade nor a later revival makes that cluster wait.
func TestOlderRestoreNeverWaits(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 16}, RegisterChunkserver{Store: id(1), Address: "a"}, CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 1, 1)},
		Revive{Time: 1 << 40, Chunkservers: 1, Restore: true}, Upgrade{Format: Format}, Revive{Time: 1 << 50, Chunkservers: 1})
	if _, unaccepted := lastChange(f); unaccepted {
		t.Error("the restore waits for an acceptance")
	}
}
