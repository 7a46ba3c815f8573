package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/internal/phrase"
)

// withImage returns a state in which ann shares /gold@v1 with bob.
func withImage(t *testing.T) *FSM {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/gold", Size: gib},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(1), Time: 10},
		ShareSnapshot{User: "ann", UUID: id(1), With: []string{"bob"}})
	return f
}

func TestNewestSharedSnapshot(t *testing.T) {
	f := withImage(t)
	first := Clone{User: "bob", Path: "/gold", Newest: true, Destination: "/first", Lazy: true, UUID: id(20)}
	do(t, f, first,
		CreateSnapshot{User: "ann", Path: "/gold", Name: "v2", UUID: id(2), Time: 20}, ShareSnapshot{User: "ann", UUID: id(2), All: true},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "for-eve", UUID: id(3), Time: 30}, ShareSnapshot{User: "ann", UUID: id(3), With: []string{"eve"}},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "private", UUID: id(4), Time: 40},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "restored-late", UUID: id(5), Time: 5}, ShareSnapshot{User: "ann", UUID: id(5), All: true},
		DeleteSnapshot{User: "ann", UUID: id(1), Deferred: true})

	first.UUID = id(21)
	if task := do(t, f, first).(Task); task.UUID != id(20) {
		t.Errorf("the repetition returned %+v", task)
	}

	do(t, f, Attach{Path: "/gold"}, Clone{User: "bob", Path: "/gold", Newest: true, Destination: "/second", Lazy: true, UUID: id(22)})
	if v := volume(t, f, "/second"); v.Parent != id(2) || v.User != "bob" {
		t.Errorf("the second clone is %+v", v)
	}

	do(t, f, SetQuota{User: "bob", Quota: 2 * gib})
	rejects(t, f, Clone{User: "bob", Path: "/gold", Newest: true, Destination: "/third", UUID: id(23)}, OverQuota)
}

func TestSharingIsNotInherited(t *testing.T) {
	f := withImage(t)
	do(t, f, Clone{User: "ann", Snapshot: id(1), Destination: "/copy", Lazy: true, UUID: id(20)},
		CreateSnapshot{User: "ann", Path: "/copy", Name: "v1", UUID: id(2)},
		DeleteSnapshot{User: "ann", UUID: id(1), Deferred: true},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(3)})

	for _, path := range []string{"/gold", "/copy"} {
		rejects(t, f, Clone{User: "bob", Path: path, Name: "v1", Destination: "/b", UUID: id(21)}, NotOwner)
		rejects(t, f, Clone{User: "bob", Path: path, Newest: true, Destination: "/b", UUID: id(21)}, NotExist)
	}
}

func TestShareHasALimit(t *testing.T) {
	f := withImage(t)
	var users []string
	for i := range maxGuests {
		users = append(users, fmt.Sprint("user", i))
	}
	rejects(t, f, ShareSnapshot{User: "ann", UUID: id(1), With: users}, InvalidArgument) // with bob, they are too many
	do(t, f, ShareSnapshot{User: "ann", UUID: id(1), With: users[1:]})
}

func TestChildrenOmitGuestClones(t *testing.T) {
	f := withImage(t)
	for i, user := range []string{"bob", "ann", "bob", "ann", "ann"} {
		do(t, f, Clone{User: user, Snapshot: id(1), Destination: fmt.Sprint("/", user, i), Lazy: true, UUID: id(uint64(20 + i))})
	}
	check := func(user, want string) {
		t.Helper()
		must(f.View(func(s *State) error {
			var paths []string
			for offset := range 5 {
				clones, _, err := s.ChildrenPage(ChildFilter{User: user, Path: "/gold"}, Page{Offset: offset, Limit: 1})
				must(err)
				for _, v := range clones {
					paths = append(paths, v.Path)
				}
			}
			guests, err := s.GuestClones(user, "/gold", "")
			if got := fmt.Sprint(strings.Join(paths, " "), " +", guests.Live); got != want {
				t.Errorf("%s sees %s, want %s", user, got, want)
			}
			return err
		}))
	}

	check("ann", "/ann1 /ann3 /ann4 +2")
	check(Root, "/bob0 /ann1 /bob2 /ann3 /ann4 +2")
	do(t, f, ChangeOwner{Path: "/bob0", Owner: "ann"})
	check("ann", "/bob0 /ann1 /ann3 /ann4 +1")
	do(t, f, ChangeOwner{Path: "/gold", Owner: "eve"})
	check("eve", "/ann1 /ann3 /ann4 +2")
}

func TestDeferredVolumeNeedsNoBackup(t *testing.T) {
	f := withImage(t)
	do(t, f, RecordBackup{User: "ann", Snapshot: id(1), Time: 10}, Delete{User: "ann", Path: "/gold", Deferred: true},
		CreateVolume{User: "ann", Path: "/new", Size: gib}, CreateSnapshot{User: "ann", Path: "/new", Name: "s", UUID: id(2)},
		Delete{User: "ann", Path: "/new", Deferred: true})

	must(f.View(func(s *State) error {
		for _, now := range []uint64{20, 2 * defaultBackupAge} {
			if gaps := s.BackupGaps(now); len(slices.Concat(gaps.Stale, gaps.Missing)) > 0 || gaps.Pending != 0 {
				t.Errorf("the gaps at %d are %+v", now, gaps)
			}
		}
		return nil
	}))
}

func TestDeferredDeletionOfAnImageOvertakesABackup(t *testing.T) {
	f := withImage(t)
	hold := func(owner string) Command {
		return HoldSnapshot{User: Root, Path: "/gold", Name: "v1", Owner: owner, Time: maxHoldTime}
	}
	retire := DeleteSnapshot{User: "ann", Path: "/gold", Name: "v1", Deferred: true}
	reader := do(t, f, hold(phrase.BackupHold+"/mnt"), hold("audit"), Attach{Path: "/gold", Snapshot: "v1", ReadOnly: true}).(Grant)
	rejects(t, f, retire, SnapshotInUse)

	do(t, f, ReleaseSnapshot{User: Root, UUID: id(1), Owner: "audit"})
	rejects(t, f, DeleteSnapshot{User: "ann", UUID: id(1)}, SnapshotInUse)
	do(t, f, retire)
	rejects(t, f, Delete{User: "ann", Path: "/gold"}, Occupied)

	// The backup of the next image has yet to connect.
	do(t, f, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(2)}, hold(phrase.BackupHold+"/mnt"))
	rejects(t, f, retire, SnapshotInUse)
	do(t, f, ShareSnapshot{User: "ann", UUID: id(2), All: true}, retire)

	do(t, f, Detach{Attachment: reader.Attachment.ID}, Delete{User: "ann", Path: "/gold"})
}

// The mover keeps a copy of a snapshot that is deleted while it reads it.
func TestDeletionDuringAMoveEndsTheShare(t *testing.T) {
	m := newMover(t)
	m.snapshot()
	m.round()
	image := m.do(snapshotOfV("image")).(Snapshot)
	m.do(ShareSnapshot{User: Root, UUID: image.UUID, All: true})
	m.snapshot()
	m.advance(MoveStep{})

	m.do(DeleteSnapshot{User: Root, UUID: image.UUID})
	rejects(t, m.f, Clone{User: "guest", Path: "/v", Newest: true, Destination: "/job", Lazy: true, UUID: id(90)}, NotExist)
}

func TestUnshareWarnsOfUsersThatTheShareLacks(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		format uint64
		with   []string
		want   string
	}{
		{Format, []string{"web"}, ""},
		{Format, nil, ""},
		{Format, []string{"Web", "db"}, `/gold@v1: it was not shared with "Web", and is still shared with "web"`},
		{12, []string{"Web"}, ""}, // a receipt of that format must equal that of version 0.9.0
	} {
		s := newCrowdScene(t, c.format)
		s.do(ShareSnapshot{User: "ann", UUID: id(2), With: []string{"db", "web"}})
		value, err := s.Apply(UnshareSnapshot{User: "ann", UUID: id(2), With: c.with})
		if got := WarningOf(value); got != c.want || err != nil {
			t.Errorf("format %d, %q: the warning is %q, %v; want %q", c.format, c.with, got, err, c.want)
		}
	}
}

func TestGuestIsToldToClone(t *testing.T) {
	t.Parallel()
	for _, format := range []uint64{12, Format} {
		s := newCrowdScene(t, format)
		s.do(ShareSnapshot{User: "ann", UUID: id(2), With: []string{"web"}})
		for _, user := range []string{"web", "eve"} {
			_, mount := s.Apply(Reserve{User: user, Path: "/gold", Snapshot: "v1", Machine: "m", Device: "d", UUID: id(3)})
			_, byName := s.State().Snapshot(user, "/gold", "v1")
			_, byUUID := s.State().SnapshotByUUID(user, id(2), "")
			for _, err := range []error{mount, byName, byUUID} {
				advised := strings.Contains(err.Error(), "localsnap clone create /gold@v1 NEW")
				if kind(t, err) != NotOwner || advised != (user == "web" && format == Format) {
					t.Errorf("in format %d, %s gets %v", format, user, err)
				}
			}
		}
	}
}
