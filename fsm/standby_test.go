package fsm

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/google/uuid"
)

func wantRefusal(t *testing.T, f *FSM, want Kind, c Command) {
	t.Helper()
	if _, err := apply(t, f, c); kind(t, err) != want {
		t.Errorf("%+v: %v, want kind %d", c, err, want)
	}
}

func TestBackupGaps(t *testing.T) {
	t.Parallel()
	f := open(t)
	const day = defaultBackupAge / 2
	do(t, f, Upgrade{Format: 5}, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateVolume{User: "ann", Path: "/b", Size: gib, Time: day},
		CreateSnapshot{User: "ann", Path: "/a", Name: "old", UUID: id(1), Time: day}, CreateSnapshot{User: "ann", Path: "/a", Name: "new", UUID: id(2), Time: 2 * day},
		CreateSnapshot{User: "ann", Path: "/a", Name: "future", UUID: id(3), Time: 99 * day}, Upgrade{Format: Format})
	want := func(now uint64, stale, missing, pending int) {
		t.Helper()
		got := ask(t, f, func(s *State) (BackupGaps, error) { return s.BackupGaps(now), nil })
		if len(got.Stale) != stale || len(got.Missing) != missing || got.Pending != pending {
			t.Errorf("on day %d: %+v, want %d stale, %d missing and %d pending", now/day, got, stale, missing, pending)
		}
	}
	want(9*day, 0, 0, 0)
	for _, n := range []uint64{3, 2, 1} {
		do(t, f, RecordBackup{User: "ann", Time: 2 * day, Snapshot: id(n)})
	}
	want(3*day, 0, 0, 1)
	want(4*day, 0, 1, 0)
	want(5*day, 1, 1, 0)
	do(t, f, ExpectBackup{User: "ann", Path: "/a", MaxAge: 8 * day}, ExpectBackup{User: "ann", Path: "/b", MaxAge: NoBackup})
	want(10*day, 0, 0, 0)
	want(11*day, 1, 0, 0)
}

// A user's backup makes only that user's volumes due. An administrator's, or one from before format 18, makes all due.
func TestBackupsOfUserAlarmNoOther(t *testing.T) {
	t.Parallel()
	record := RecordBackup{User: "ann", Time: 1, Snapshot: id(1)}
	update := []Command{
		CreateStandby{Reserve: Reserve{User: "ann", Path: "/copy", Machine: "m", Device: "d", UUID: id(2)}, Owner: "ann", Cluster: "c", Source: "s", Size: gib},
		CommitUpdate{User: "ann", Reservation: id(2), Time: 1, Size: gib},
	}
	for _, c := range []struct {
		name     string
		format   uint64
		commands []Command
		ofAll    bool
		missing  int
	}{
		{"a user's record", 18, []Command{record}, false, 1},
		{"a user's update", 18, update, false, 2},
		{"an administrator's record", 18, []Command{record, ByAdmin(record), record}, true, 2},
		{"a record before the upgrade", 17, []Command{record, Upgrade{Format: 18}, record}, true, 2},
	} {
		f := open(t)
		do(t, f, Upgrade{Format: c.format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateVolume{User: "ann", Path: "/b", Size: gib},
			CreateVolume{User: "bob", Path: "/c", Size: gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1), Time: 1})
		do(t, f, c.commands...)

		f.View(func(s *State) error {
			early, late := s.BackupGaps(2), s.BackupGaps(2*defaultBackupAge)
			if early.Pending != c.missing || len(late.Missing) != c.missing || len(late.Stale) != 1 || !s.ExpectsBackups("ann") || s.ExpectsBackups("bob") != c.ofAll {
				t.Errorf("after %s: the gaps are %+v and then %+v, want %d without a backup", c.name, early, late, c.missing)
			}
			return nil
		})
	}
}

func TestStandbyRefusesWritersFromFormat18(t *testing.T) {
	t.Parallel()
	f := open(t)
	disk := Reserve{User: "ann", Path: "/a", Machine: "m", Device: "d", UUID: id(2)}
	do(t, f, Upgrade{Format: 17},
		CreateStandby{Reserve: Reserve{User: "ann", Path: "/a", Machine: "m", Device: "d", UUID: id(1)}, Owner: "ann", Cluster: "c", Source: "s", Size: gib},
		CommitUpdate{User: "ann", Reservation: id(1), Time: 1, Size: gib},
		disk, Unreserve{User: "ann", UUID: id(2)}, Upgrade{Format: 18})

	wantRefusal(t, f, Unsupported, disk)
	wantRefusal(t, f, Unsupported, Attach{Path: "/a", Gateway: "g"})

	do(t, f, Reserve{User: "ann", Path: "/a", Machine: "m", Device: "update", Mark: Restoring, UUID: id(3)})
	disk.After = id(3)
	wantRefusal(t, f, Unsupported, disk)
	do(t, f, Unreserve{User: "ann", UUID: id(3)}, Attach{Path: "/a", Gateway: "g", ReadOnly: true})
}

func TestMinExpiryIsReportedFromFormat18(t *testing.T) {
	t.Parallel()
	report := ReportRunner{Runner: Runner{Name: "r", Repositories: []AllowedRepository{{Location: "/r", MinExpiry: new(uint64(1))}}}}
	for _, format := range []uint64{17, 18} {
		c, err := admit(report, format)
		if err != nil {
			t.Fatal(err)
		}
		if reported := c.(ReportRunner).Runner.Repositories[0].MinExpiry != nil; reported != (format == 18) {
			t.Errorf("in format %d, the report is %+v", format, c)
		}
	}
}

func TestHealedBackupsAreReportedForAWeek(t *testing.T) {
	t.Parallel()
	f := open(t)
	const day = defaultBackupAge / 2
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1), Time: day},
		RecordBackup{User: "ann", Time: day, Snapshot: id(1), Healed: 99 * day}, RecordBackup{User: "ann", Time: day, Snapshot: id(1)})
	for now, want := range map[uint64]int{day: 1, 8 * day: 1, 9 * day: 0} {
		if got := ask(t, f, func(s *State) (BackupGaps, error) { return s.BackupGaps(now), nil }); len(got.Doubtful) != want {
			t.Errorf("on day %d: %+v, want %d doubtful", now/day, got, want)
		}
	}
}

func TestOnlyPurgesAreRecordedAsDeletions(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib, Time: 7}, CreateVolume{User: "ann", Path: "/b", Size: gib},
		CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1), Time: 8, MadeBy: ByBackup}, RecordBackup{User: "ann", Time: 9, Snapshot: id(1)})
	a := volume(t, f, "/a")
	want := func(user string, want ...Deletion) {
		t.Helper()
		got := ask(t, f, func(s *State) ([]Deletion, error) { return s.Deletions(user, 0, 10) })
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("deletions of %s (-want +got):\n%s", user, diff)
		}
	}
	do(t, f, Delete{User: "ann", Path: "/a"}, Delete{User: "ann", Path: "/b"})
	want(Root)
	do(t, f, ExpireTrash{Clock: 1 << 60})
	want(Root, Deletion{1, a.ID, 7, "ann"})
	want("ann", Deletion{1, a.ID, 7, "ann"})
	want("bob")
}

// The check at the end of the test verifies the accounts, the indexes and the owners of snapshots.
func TestChangeOwner(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateDir{User: "ann", Path: "/d"}, CreateVolume{User: "ann", Path: "/d/a", Size: gib},
		Clone{User: "ann", Path: "/d/a", Destination: "/d/c", Lazy: true, UUID: id(1), Hidden: id(2)},
		CreateSnapshot{User: "ann", Path: "/d/c", Name: "s", UUID: id(3)}, SetSchedule{User: "ann", Path: "/d/c", Every: minEvery, Keep: "1"},
		Reserve{User: "ann", Path: "/d/c", Snapshot: "s", Machine: "m", Device: "d", UUID: id(4)})
	wantRefusal(t, f, Reserved, ChangeOwner{Path: "/d/c", Owner: "bob"})
	do(t, f, Unreserve{User: "ann", UUID: id(4)}, ChangeOwner{Path: "/d/c", Owner: "bob"}, ChangeOwner{Path: "/d/a", Owner: "eve"}, ChangeOwner{Path: "/d", Owner: "bob"})
	wantRefusal(t, f, NotOwner, DeleteSnapshot{User: "ann", UUID: id(3)})
	wantRefusal(t, f, NotOwner, Flatten{User: "ann", UUID: id(1)})
	do(t, f, Flatten{User: "bob", UUID: id(1)}, CreateDir{User: "bob", Path: "/d/e"})
}

func TestStandby(t *testing.T) {
	t.Parallel()
	f := open(t)
	reserve := func(n uint64) Reserve {
		return Reserve{User: Root, Path: "/a", Machine: "m", Device: "d", Mark: Restoring, UUID: id(n)}
	}
	begin := func(n, size uint64) BeginUpdate {
		return BeginUpdate{User: Root, Reservation: id(n), Cluster: "c", Source: "s", Size: size}
	}
	commit := func(n, size uint64) CommitUpdate {
		return CommitUpdate{User: Root, Reservation: id(n), Time: n * 1e6, Size: size}
	}
	wantSnapshots := func(want ...uuid.UUID) {
		t.Helper()
		done := SnapshotDone
		var got []uuid.UUID
		f.View(func(s *State) error {
			found, _ := s.snapshots(SnapshotFilter{Path: "/a", Made: true, Status: &done}, Page{Limit: 9})
			for _, n := range found {
				got = append(got, n.UUID)
			}
			return nil
		})
		if !slices.Equal(got, want) {
			t.Errorf("snapshots %v, want %v", got, want)
		}
	}
	due := func() int {
		return ask(t, f, func(s *State) (int, error) { return len(s.Due(1<<60, 1<<60)), nil })
	}

	// The owner is over quota throughout.
	do(t, f, Upgrade{Format: Format}, SetQuota{User: "ann", Quota: gib}, CreateStandby{Reserve: reserve(1), Owner: "ann", Cluster: "c", Source: "s", Size: 2 * gib})
	base := do(t, f, CommitUpdate{User: Root, Reservation: id(1), Time: 5, Size: 2 * gib, Base: true, Name: "v1"}).(Snapshot)
	if base.Name != "v1" || base.MadeBy != ByUser || base.Time != 5 {
		t.Errorf("base snapshot %+v", base)
	}
	wantRefusal(t, f, BadStatus, ActivateStandby{User: Root, Path: "/a"})
	g := do(t, f, reserve(2), begin(2, 3*gib), Claim{Reservation: id(2), Gateway: "g"}).(Grant)
	wantRefusal(t, f, Occupied, commit(2, 3*gib))
	first := do(t, f, Detach{Attachment: g.Attachment.ID}, commit(2, 3*gib)).(Snapshot)
	do(t, f, SetSchedule{User: Root, Path: "/a", Every: minEvery, Keep: "1", At: "02:00"})
	wantRefusal(t, f, SnapshotInUse, DeleteSnapshot{User: Root, UUID: first.UUID})
	second := do(t, f, reserve(3), begin(3, gib), commit(3, gib)).(Snapshot)
	wantSnapshots(base.UUID, second.UUID)

	// Each interrupted update can be discarded, even one that wrote nothing.
	none := uint64(0)
	for n := uint64(4); n < 6; n++ {
		do(t, f, reserve(n), begin(n, 4*gib), Unreserve{User: Root, UUID: id(n)})
		wantRefusal(t, f, BadStatus, Attach{Path: "/a"})
		do(t, f, Recover{User: Root, Snapshot: volume(t, f, "/a").Restored.Snapshot, Undo: &none, UUID: id(10 + n)})
		if v := volume(t, f, "/a"); v.Mark != "" || v.Size != gib || v.Restored.Time != 3e6 {
			t.Fatalf("after the rollback: %+v", v)
		}
	}
	if due() != 0 {
		t.Error("the schedule of a standby volume is due")
	}
	do(t, f, ActivateStandby{User: Root, Path: "/a", Failover: true}, reserve(6))
	if due() != 1 {
		t.Error("the schedule is not due after the failover")
	}
	if at := volume(t, f, "/a").Schedule.At; at != "02:00" {
		t.Errorf("after the failover, the schedule has the time %q", at)
	}
	wantRefusal(t, f, BadStatus, begin(6, gib))
	overwrite := begin(6, gib)
	overwrite.Overwrite = true
	do(t, f, overwrite)
	if volume(t, f, "/a").Restored.Snapshot != uuid.Nil {
		t.Error("a failover would return to the content from before the volume was in service")
	}
	do(t, f, Tick{Clock: 2 * updateRetention})
	wantSnapshots(base.UUID)
}

// The quota of Root does not limit the standby volumes that it creates. That of another user does.
func TestStandbyIgnoresQuotaOfRoot(t *testing.T) {
	t.Parallel()
	f := open(t)
	standby := func(user, path string, n uint64, parent uuid.UUID) CreateStandby {
		return CreateStandby{Reserve: Reserve{User: user, Path: path, Machine: "m", Device: "d", UUID: id(n)}, Owner: "ann", Cluster: "c", Source: path, Size: 2 * gib, Parent: parent}
	}
	do(t, f, Upgrade{Format: 6}, CreateVolume{User: "ann", Path: "/a", Size: 2 * gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)},
		SetQuota{User: Root, Quota: gib}, SetQuota{User: "ann", Quota: gib})
	wantRefusal(t, f, OverQuota, standby(Root, "/empty", 2, uuid.Nil))
	do(t, f, Upgrade{Format: 7}, standby(Root, "/empty", 2, uuid.Nil), standby(Root, "/clone", 3, id(1)))
	wantRefusal(t, f, OverQuota, standby("ann", "/own", 4, uuid.Nil))
}

func TestBaseTakesItsNameFromAnEarlierSnapshot(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint64][]string{11: {"image", "1970-01-01T00:00:02Z"}, 12: {"1970-01-01T00:00:01Z", "image"}} {
		f := open(t)
		do(t, f, Upgrade{Format: format}, CreateVolume{User: "ann", Path: "/a", Size: gib},
			CreateSnapshot{User: "ann", Path: "/a", Name: "image", UUID: id(1), Time: 1e6},
			Reserve{User: "ann", Path: "/a", Snapshot: "image", ReadOnly: true, Machine: "m", Device: "reader", UUID: id(2)},
			Reserve{User: Root, Path: "/a", Machine: "m", Device: "d", Mark: Restoring, UUID: id(3)},
			BeginUpdate{User: Root, Reservation: id(3), Cluster: "c", Source: "s", Size: gib, Overwrite: true})

		commit := CommitUpdate{User: Root, Reservation: id(3), Time: 2e6, Size: gib, Base: true, Name: "image"}
		base := do(t, f, commit, commit).(Snapshot)
		old := ask(t, f, func(s *State) (Snapshot, error) { return s.SnapshotByUUID("ann", id(1), "") })
		if got := []string{old.Name, base.Name}; !slices.Equal(got, want) {
			t.Errorf("format %d: the names are %v, want %v", format, got, want)
		}
	}
}

// A snapshot is newer than the restored image, but older than the backup of that image.
func TestActivationKeepsTheImageOfTheUpdate(t *testing.T) {
	s := newJobScene(t)
	s.do(CreateVolume{User: "ann", Path: cachePath, Size: gib}, CreateSnapshot{User: "ann", Path: cachePath, Name: "stale", UUID: uuid.New(), Time: 20})
	image := s.do(CommitUpdate{User: "ann", Reservation: s.beginUpdate(cachePath), Size: gib, Time: 10, Base: true, Name: "image"}).(Snapshot)
	s.do(CommitUpdate{User: "ann", Reservation: s.beginUpdate(cachePath), Size: gib, Time: 30, ImageTime: image.Time},
		ShareSnapshot{User: "ann", UUID: image.UUID, With: []string{"web"}},
		ConvertToImages{User: "ann", Path: cachePath, UUID: uuid.New(), AtActivation: true})
	s.wantCopyOf("ann", image)

	s.do(ActivateStandby{User: "ann", Path: cachePath, Time: 40})
	newest, _ := s.State().NewestImage(s.volume(cachePath))
	if newest.Time != 40 {
		t.Errorf("the newest image is %+v, want one of the restored content", newest)
	}
	s.wantCopyOf("web", newest)
}

func TestHealedBackupOfAnOldImageIsReported(t *testing.T) {
	s := newJobScene(t)
	const now = 2 * doubtTime
	s.do(RecordBackup{User: "ann", Time: now, Snapshot: s.save(newDraft()).UUID, Healed: now})
	if gaps := s.State().BackupGaps(now); len(gaps.Doubtful) != 1 {
		t.Errorf("the gaps are %+v, want one doubtful volume", gaps)
	}
}
