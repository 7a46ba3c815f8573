package fsm

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const hour = 3600 * 1_000_000

// schedule is a volume /v with a schedule, and a leader that runs it.
type schedule struct {
	t     *testing.T
	f     *FSM
	runs  uint64
	wall  uint64
	clock uint64
}

func newSchedule(t *testing.T, keep string) *schedule {
	d := &schedule{t: t, f: open(t), wall: 500_000 * hour, clock: 1}
	do(t, d.f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/v", Size: gib},
		SetSchedule{User: "ann", Time: d.wall, Path: "/v", Every: hour, Keep: keep, Clock: d.clock})
	return d
}

// pass advances time, runs the schedules that are due and returns the number of snapshots
// taken.
func (d *schedule) pass(wall, clock uint64) (taken int) {
	d.t.Helper()
	d.wall, d.clock = d.wall+wall, d.clock+clock
	for _, id := range ask(d.t, d.f, func(s *State) ([]chunk.VolumeID, error) { return s.Due(d.wall, d.clock), nil }) {
		d.runs++
		v := ask(d.t, d.f, func(s *State) (Volume, error) { return s.VolumeByID(id) })
		c := RunSchedule{Volume: id, Next: v.Schedule.Next, Time: d.wall, Clock: d.clock, UUID: id2(d.runs)}
		if do(d.t, d.f, c) != nil {
			taken++
		}
		c.UUID = id2(d.runs + 1000)
		if again := do(d.t, d.f, c); again != nil { // by the next leader, who had not heard of it
			d.t.Errorf("a run has taken effect twice: %+v", again)
		}
	}
	return taken
}

func id2(n uint64) [16]byte { return id(10_000 + n) }

// write attaches and detaches a writer.
func (d *schedule) write() {
	a := do(d.t, d.f, Attach{Path: "/v", Gateway: "g"}).(Grant)
	do(d.t, d.f, Detach{Attachment: a.Attachment.ID, Seq: a.Token.Seq})
}

// left lists the snapshots of the volume, by name.
func (d *schedule) left() (names []string) {
	for _, n := range ask(d.t, d.f, func(s *State) ([]Snapshot, error) {
		list, _, err := s.Snapshots(SnapshotFilter{Path: "/v", Made: true}, everything)
		return list, err
	}) {
		if n.Status == SnapshotDone {
			names = append(names, n.Name)
		}
	}
	return names
}

func TestScheduleRuns(t *testing.T) {
	t.Parallel()
	d := newSchedule(t, "100")
	for i, step := range []struct {
		what        string
		wall, clock uint64
		write       bool
		taken       int
	}{
		{"at once", 0, 0, false, 1},
		{"not again", 0, 0, true, 0},
		{"after an hour", hour, hour, true, 1},
		{"after a night without power", 9 * hour, 0, true, 1},
		{"its missed runs are made up by one", 0, 0, true, 0},
		{"a clock jumps ahead", 9000 * hour, 0, true, 1},
		{"and is set back", -9000 * hour & (1<<64 - 1), 0, true, 0},
		{"the next run is late by an eighth at most", hour, hour, true, 0},
		{"as the state's clock says", hour / 8, hour / 8, true, 1},
		{"in step again", hour, hour, true, 1},
		{"no writes", 3 * hour, 3 * hour, true, 1},
		{"since then", hour, hour, false, 1},
		{"so there is nothing to take", hour, hour, false, 0},
		{"for a long time", 100 * hour, 100 * hour, false, 0},
	} {
		if got := d.pass(step.wall, step.clock); got != step.taken {
			t.Errorf("step %d, %s: %d snapshots were taken, want %d", i, step.what, got, step.taken)
		}
		if step.write {
			d.write()
		}
	}
}

// A schedule keeps a snapshot that is in use until the first run after that use, and never deletes
// other snapshots.
func TestScheduleSparesWhatIsNeeded(t *testing.T) {
	t.Parallel()
	d := newSchedule(t, "1")
	run := func() string {
		t.Helper()
		d.write()
		if d.pass(2*hour, 2*hour) != 1 {
			t.Fatal("no snapshot was taken")
		}
		left := d.left()
		return left[len(left)-1]
	}
	do(t, d.f, CreateSnapshot{User: "ann", Path: "/v", Name: "mine", UUID: id(1)}, CreateSnapshot{User: "ann", Path: "/v", Name: "backup", UUID: id(2), MadeBy: ByBackup})
	held := run()
	do(t, d.f, HoldSnapshot{User: "ann", Path: "/v", Name: held, Owner: "o", Time: hour, Clock: d.clock})
	cloned := run()
	do(t, d.f, Clone{User: "ann", Path: "/v", Name: cloned, Destination: "/clone", Lazy: true, UUID: id(3)})
	trashed := run()
	do(t, d.f, Clone{User: "ann", Path: "/v", Name: trashed, Destination: "/trashed", Lazy: true, UUID: id(4)}, Delete{User: "ann", Path: "/trashed", Clock: d.clock})
	reserved := run()
	do(t, d.f, Reserve{User: "ann", Path: "/v", Snapshot: reserved, Machine: "m", Device: "d", UUID: id(5)})
	read := run()
	reader := do(t, d.f, Attach{Path: "/v", Snapshot: read, ReadOnly: true, Gateway: "g"}).(Grant).Attachment.ID
	if diff := cmp.Diff([]string{"mine", "backup", held, cloned, trashed, reserved, read, run()}, d.left()); diff != "" {
		t.Errorf("retained snapshots (-want +got):\n%s", diff)
	}
	do(t, d.f, Tick{Clock: d.clock}, Delete{User: "ann", Path: "/clone"}, ExpireTrash{Clock: 1 << 60}, Unreserve{User: "ann", UUID: id(5)}, Detach{Attachment: reader})
	if diff := cmp.Diff([]string{"mine", "backup", run()}, d.left()); diff != "" {
		t.Errorf("after the snapshots are released (-want +got):\n%s", diff)
	}
}

// Scheduled snapshots do not prevent the deletion of their volume.
func TestScheduledSnapshotsGoWithTheirVolume(t *testing.T) {
	t.Parallel()
	d := newSchedule(t, "10")
	d.pass(0, 0)
	d.write()
	d.pass(2*hour, 2*hour)
	before := d.left()
	trash := TrashName("v", volume(t, d.f, "/v").ID)
	do(t, d.f, Delete{User: "ann", Path: "/v", Clock: d.clock})
	if taken := d.pass(9*hour, 0); taken != 0 {
		t.Error("a snapshot was taken of a deleted volume")
	}
	do(t, d.f, RestoreFile{User: "ann", Path: RecycleBin + "/" + trash})
	if got := d.left(); len(got) != 2 || !slices.Equal(got, before) {
		t.Errorf("with the volume came back %q, want %q", got, before)
	}
	d.write()
	if taken := d.pass(0, 0); taken != 1 {
		t.Error("a volume that was restored has lost its schedule")
	}
	do(t, d.f, Delete{User: "ann", Path: "/v"}, Delete{User: "ann", Path: RecycleBin + "/" + trash})
	if n := ask(t, d.f, func(s *State) (int, error) { return len(all[Snapshot](s)), nil }); n != 0 {
		t.Errorf("%d snapshots have outlived their volume", n)
	}
}

// Volumes with the same schedule are staggered, and finding the due ones does not read the others.
func TestSchedulesAreStaggered(t *testing.T) {
	t.Parallel()
	const volumes, parts = 6000, 60
	var each [parts]int
	for id := range chunk.VolumeID(volumes) {
		next := Schedule{Every: hour}.after(id, 1000*hour+7, 1).Next
		if next <= 1000*hour+7 || next > 1001*hour+7 {
			t.Fatalf("volume %d runs next at %d", id, next)
		}
		each[next%hour*parts/hour]++
	}
	if least, most := slices.Min(each[:]), slices.Max(each[:]); least < volumes/parts*9/10 || most > volumes/parts*11/10 {
		t.Errorf("in a minute there are %d to %d runs, of %d in all", least, most, volumes)
	}
}

func TestLateSchedulesAreReported(t *testing.T) {
	t.Parallel()
	d := newSchedule(t, "10")
	late := func(want int) {
		t.Helper()
		got := ask(t, d.f, func(s *State) ([]chunk.VolumeID, error) { return s.Late(d.wall, d.clock), nil })
		if len(got) != want {
			t.Errorf("%d schedules are late, want %d", len(got), want)
		}
	}
	late(0)
	d.pass(0, 0)
	d.write()
	d.wall += 2 * hour
	late(1) // no leader has run it
	do(t, d.f, Reserve{User: "ann", Path: "/v", Machine: "m", Device: "d", UUID: id(1)}, MarkVolume{User: "ann", Reservation: id(1), Mark: Restoring})
	if d.pass(0, 0) != 0 {
		t.Error("a snapshot was taken of a partially restored volume")
	}
	late(1)
	do(t, d.f, MarkVolume{User: "ann", Reservation: id(1)})
	do(t, d.f, Unreserve{User: "ann", UUID: id(1)})
	d.write()
	if d.pass(hour, hour) != 1 {
		t.Error("no snapshot was taken")
	}
	late(0)
}

// A rollback can be undone for the requested time, regardless of the snapshot limit. An existing
// snapshot with the same content is reused.
func TestRollbackCanBeUndone(t *testing.T) {
	t.Parallel()
	d := newSchedule(t, "1")
	settings := DefaultSettings(id(1))
	settings.SnapshotLimit = 1
	do(t, d.f, InitCluster{Time: 1, Settings: settings}, RemoveSchedule{User: "ann", Path: "/v"},
		CreateSnapshot{User: "ann", Path: "/v", Name: "monday", UUID: id(1)})
	tasks := uint64(100)
	roll := func(to string, undo *uint64) string {
		t.Helper()
		tasks++
		return do(t, d.f, Recover{User: "ann", Time: d.wall, Path: "/v", Name: to, UUID: id(tasks), Undo: undo, Clock: d.clock}).(Task).Undo
	}
	if undo := roll("monday", nil); undo != "" {
		t.Errorf("unchanged since Monday, but the undo snapshot is %q", undo)
	}
	d.write()
	never, brief := uint64(0), uint64(hour)
	if undo := roll("monday", &never); undo != "" || len(d.left()) != 1 {
		t.Errorf("nothing was to be kept, and there is %q", undo)
	}
	d.write()
	undo := roll("monday", &brief)
	if undo == "" || len(d.left()) != 2 {
		t.Fatalf("nothing is kept: %q", d.left())
	}
	if redo := roll(undo, nil); redo != "monday" {
		t.Errorf("undoing the rollback saved the state as %q, want monday", redo)
	}
	if again := roll("monday", nil); again != undo {
		t.Errorf("state already saved as %q was saved again as %q", undo, again)
	}
	do(t, d.f, Tick{Clock: d.clock + defaultUndo - 1})
	if left := d.left(); len(left) != 2 {
		t.Errorf("within a day there are left %q", left)
	}
	do(t, d.f, Tick{Clock: d.clock + defaultUndo})
	if left := d.left(); len(left) != 1 {
		t.Errorf("after a day there are left %q", left)
	}
	for range 2 * maxUndo {
		d.write()
		roll("monday", nil)
	}
	if left := d.left(); len(left) != 1+maxUndo {
		t.Errorf("after many rollbacks there are left %q", left)
	}
}

func TestScheduleSkipsADeletedSource(t *testing.T) {
	t.Parallel()
	d := newSchedule(t, "24h")
	do(t, d.f, Clone{User: "ann", Path: "/v", Destination: "/clone", Lazy: true, UUID: id(1), Hidden: id(2)}, Delete{User: "ann", Path: "/v", Deferred: true})
	if taken := d.pass(hour, hour); taken != 0 || volume(t, d.f, "/v").IsLate(d.wall, d.clock) {
		t.Errorf("the schedule of a deleted volume took %d snapshots, and is now %+v", taken, volume(t, d.f, "/v").Schedule)
	}

	do(t, d.f, RestoreFile{User: "ann", Path: "/v"})
	if taken := d.pass(hour, hour); taken != 1 {
		t.Errorf("the schedule took %d snapshots after the restore, want 1", taken)
	}
}
