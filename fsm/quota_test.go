package fsm

import (
	"fmt"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The upgrade to format 5 accounts for existing volumes.
func TestAccounts(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, InitCluster{Time: 1, Settings: DefaultSettings(id(1))}, Upgrade{Format: 4},
		CreateVolume{User: "ann", Path: "/a", Size: 3 * gib}, CreateVolume{User: "ann", Path: "/gone", Size: 2 * gib}, CreateVolume{User: "bob", Path: "/b", Size: gib})
	trashed := "/RecycleBin/" + TrashName("gone", volume(t, f, "/gone").ID)
	do(t, f, Delete{User: "ann", Time: 1, Path: "/gone"}, Upgrade{Format: 5})
	has := func(user string, size, quota uint64) {
		t.Helper()
		f.View(func(s *State) error {
			if a, err := s.Account(user); err != nil || a != (Account{User: user, Size: size * gib, Quota: quota * gib}) {
				t.Errorf("%+v, %v; want %d GiB of %d", a, err, size, quota)
			}
			return nil
		})
	}
	has("ann", 3, 0)
	has("bob", 1, 0)
	do(t, f, SetQuota{User: "ann", Quota: 4 * gib})
	refused := func(c Command) {
		t.Helper()
		if _, err := apply(t, f, c); kind(t, err) != OverQuota {
			t.Errorf("%#v: %v", c, err)
		}
	}
	refused(RestoreFile{User: "ann", Path: trashed})
	refused(Extend{User: Root, Path: "/a", Size: 5 * gib})
	do(t, f, Extend{User: "ann", Path: "/a", Size: 4 * gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(2)})
	has("ann", 4, 4)
	refused(Clone{User: "ann", Path: "/a", Name: "s", Destination: "/c", UUID: id(3)})
	do(t, f, SetQuota{User: "ann", Quota: gib})
	refused(CreateSnapshot{User: "ann", Path: "/a", Name: "t", UUID: id(4)})
	do(t, f, SetQuota{User: "ann"}, RestoreFile{User: "ann", Path: trashed}, Delete{User: "bob", Time: 1, Path: "/b"})
	has("ann", 6, 0)
	has("bob", 0, 0)
	f.View(func(s *State) error {
		if accounts := s.Accounts(); len(accounts) != 1 {
			t.Errorf("accounts %+v, want that of ann", accounts)
		}
		return nil
	})
	if err := f.Check(); err != nil {
		t.Error(err)
	}
}

// A user at the quota on used space can create nothing. Usage is recorded only for users with that
// quota.
func TestQuotaOfSpace(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, InitCluster{Time: 1, Settings: DefaultSettings(id(1))}, Upgrade{Format: 5},
		CreateVolume{User: "ann", Path: "/a", Size: 3 * gib}, LimitSpace{User: "ann", Quota: gib}, NoteSpace{[]Taken{{"ann", gib - 1}, {"bob", gib}}},
		CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(2)}, NoteSpace{[]Taken{{"ann", gib}}})
	for _, c := range []Command{CreateVolume{User: "ann", Path: "/b", Size: gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "t", UUID: id(3)}, Extend{User: "ann", Path: "/a", Size: 4 * gib}} {
		if _, err := apply(t, f, c); kind(t, err) != OverQuota {
			t.Errorf("%#v: %v", c, err)
		}
	}
	do(t, f, NoteSpace{[]Taken{{"ann", 5}}}, CreateVolume{User: "ann", Path: "/b", Size: gib},
		NoteSpace{[]Taken{{"ann", gib}}}, LimitSpace{User: "ann"}, CreateVolume{User: "ann", Path: "/c", Size: gib})
	f.View(func(s *State) error {
		if accounts := s.Accounts(); len(accounts) != 1 || accounts[0] != (Account{User: "ann", Size: 5 * gib}) {
			t.Errorf("accounts %+v", accounts)
		}
		return nil
	})
}

// A user over quota can pin only a few of the snapshots that the quota does not reject.
func TestSystemSnapshotsOverQuota(t *testing.T) {
	t.Parallel()
	hold := func(name string) Command {
		return HoldSnapshot{User: "ann", Path: "/a", Name: name, Owner: "o", Time: 1}
	}
	// Each function tries to add the i-th snapshot, and returns the kind of its refusal.
	for name, add := range map[string]func(t *testing.T, f *FSM, i uint64) Kind{
		"backup": func(t *testing.T, f *FSM, i uint64) Kind {
			_, err := apply(t, f, CreateSnapshot{User: "ann", Path: "/a", Name: fmt.Sprint(i), UUID: id(100 + i), MadeBy: ByBackup})
			return kind(t, err)
		},
		"backup deleted while open": func(t *testing.T, f *FSM, i uint64) Kind {
			_, err := apply(t, f, CreateSnapshot{User: "ann", Path: "/a", Name: fmt.Sprint(i), UUID: id(100 + i), MadeBy: ByBackup})
			if err == nil {
				do(t, f, Attach{Path: "/a", Snapshot: fmt.Sprint(i), ReadOnly: true}, DeleteSnapshot{User: "ann", UUID: id(100 + i)})
			}
			return kind(t, err)
		},
		"schedule": func(t *testing.T, f *FSM, i uint64) Kind {
			v := do(t, f, SetSchedule{User: "ann", Time: i, Path: "/a", Every: minEvery + i, Keep: "1"}).(Volume)
			if n, ok := do(t, f, RunSchedule{Volume: v.ID, Next: v.Schedule.Next, Time: i, UUID: id(100 + i)}).(Snapshot); ok {
				do(t, f, hold(n.Name))
			}
			return volume(t, f, "/a").Schedule.Missed
		},
		"undo": func(t *testing.T, f *FSM, i uint64) Kind {
			task, err := apply(t, f, Recover{User: "ann", Time: i, Path: "/a", Name: "s", UUID: id(100 + i)})
			if err == nil {
				do(t, f, hold(task.(Task).Undo))
			} else {
				do(t, f, Recover{User: "ann", Time: i, Path: "/a", Name: "s", UUID: id(100 + i), Undo: new(uint64)})
			}
			return kind(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := open(t)
			do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: 2 * gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)},
				SetSchedule{User: "ann", Path: "/a", Every: maxEvery, Keep: "1"}, SetQuota{User: "ann", Quota: gib})
			for i := range uint64(maxPinnedOverQuota + 2) {
				if i > maxPinnedOverQuota {
					do(t, f, SetQuota{User: "ann"})
				}
				writer := do(t, f, Attach{Path: "/a"}).(Grant) // so that the content may have changed
				do(t, f, Detach{Attachment: writer.Attachment.ID})
				if got, want := add(t, f, i), when(i == maxPinnedOverQuota, OverQuota); got != want {
					t.Fatalf("snapshot %d: refusal of kind %d, want %d", i+1, got, want)
				}
			}
		})
	}
}

// A user over quota can shorten a schedule's retention, but not extend it or start a new schedule.
func TestSetScheduleOverQuota(t *testing.T) {
	t.Parallel()
	f := open(t)
	set := func(keep string) Command { return SetSchedule{User: "ann", Path: "/a", Every: minEvery, Keep: keep} }
	refused := func(keep string) {
		t.Helper()
		if _, err := apply(t, f, set(keep)); kind(t, err) != OverQuota {
			t.Errorf("keep %s: %v, want OverQuota", keep, err)
		}
	}
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: 2 * gib}, set("3"), SetQuota{User: "ann", Quota: gib}, set("3"), set("2"))
	refused("3")
	do(t, f, RemoveSchedule{User: "ann", Path: "/a"})
	refused("2")
}

// A deleted volume already counts as used space, so that quota does not prevent its restore.
func TestRestoreAtSpaceQuota(t *testing.T) {
	t.Parallel()
	f := open(t)
	v := do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}).(Volume)
	do(t, f, Delete{User: "ann", Path: "/a"}, LimitSpace{User: "ann", Quota: gib}, NoteSpace{[]Taken{{"ann", gib}}},
		RestoreFile{User: "ann", Path: join(RecycleBin, TrashName("a", v.ID))})
}

func TestCloneInheritsRateLimit(t *testing.T) {
	t.Parallel()
	f := open(t)
	limit := chunk.Limit{IOPS: 100}
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)},
		LimitVolume{User: Root, Path: "/a", Limit: limit},
		Clone{User: "ann", Path: "/a", Name: "s", Destination: "/of-snapshot", UUID: id(2)},
		Clone{User: "ann", Path: "/a", Destination: "/of-volume", UUID: id(3), Hidden: id(4)})
	for _, path := range []string{"/of-snapshot", "/of-volume"} {
		if got := volume(t, f, path).Limit; got != limit {
			t.Errorf("%s has the limit %+v, want %+v", path, got, limit)
		}
	}
}
