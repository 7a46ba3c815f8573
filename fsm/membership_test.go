package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/uuid"
)

// newGroup returns a state in which /db and /log form ann's group pg.
func newGroup(t *testing.T) *FSM {
	f := open(t)
	do(t, f, Upgrade{Format: Format})
	for _, path := range []string{"/db", "/log"} {
		do(t, f, CreateVolume{User: "ann", Path: path, Size: gib}, GroupVolume{User: "ann", Path: path, Group: "pg"})
	}
	return f
}

// touch opens a volume for writing and closes it.
func touch(t *testing.T, f *FSM, path string) {
	g := do(t, f, Attach{Path: path, Gateway: "g"}).(Grant)
	do(t, f, Detach{Attachment: g.Attachment.ID, Seq: g.Token.Seq})
}

func TestMembership(t *testing.T) {
	t.Parallel()
	f := newGroup(t)
	want := func(paths ...string) {
		t.Helper()
		var got []string
		for _, v := range ask(t, f, func(s *State) ([]Volume, error) { all, _, err := s.Grouped(Root, Page{Limit: 99}); return all, err }) {
			got = append(got, v.Path)
		}
		if err := f.Check(); err != nil || !slices.Equal(got, paths) {
			t.Fatalf("the members are %v, want %v: %v", got, paths, err)
		}
	}
	do(t, f, Rename{User: "ann", Path: "/log", Destination: "/wal"}, CreateSnapshot{User: "ann", Path: "/db", Name: "s", UUID: id(2)},
		Clone{User: "ann", Snapshot: id(2), Destination: "/clone", Lazy: true, UUID: id(1)})
	want("/db", "/wal")
	trash := join(RecycleBin, TrashName("wal", volume(t, f, "/wal").ID))
	do(t, f, Delete{User: "ann", Path: "/wal"}, SetSchedule{User: "ann", Path: "/db", Every: hour, Keep: "2"})
	want("/db")
	do(t, f, RestoreFile{User: "ann", Path: trash})
	want("/db", "/wal")
	do(t, f, ChangeOwner{Path: "/wal", Owner: "bob"})
	want("/db")
	for i := range maxGroupSize - 1 {
		do(t, f, CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: gib}, GroupVolume{User: "ann", Path: fmt.Sprint("/", i), Group: "pg"})
	}
	wantRefusal(t, f, BadStatus, GroupVolume{User: "ann", Path: "/clone", Group: "pg"})
}

// A schedule takes and deletes whole sets, and a rollback and its undo cover all members or none.
func TestScheduledSets(t *testing.T) {
	t.Parallel()
	f := newGroup(t)
	do(t, f, SetSchedule{User: "ann", Path: "/log", Every: hour, Keep: "1"})
	runs := uint64(0)
	run := func() []Snapshot {
		runs++
		return runGroup(t, f, runs)
	}
	want := func(n int) {
		t.Helper()
		for _, path := range []string{"/db", "/log"} {
			v := volume(t, f, path)
			if got := ask(t, f, func(s *State) ([]Snapshot, error) { return s.madeBy(v, BySchedule), nil }); len(got) != n {
				t.Fatalf("%s has %d scheduled snapshots, want %d", path, len(got), n)
			}
		}
	}
	first := run()
	if len(first) != 2 || first[0].Group == uuid.Nil || run() != nil {
		t.Fatalf("the first run took %v, or an unchanged group got a second set", first)
	}
	do(t, f, HoldSnapshot{User: "ann", UUID: first[0].UUID, Owner: "test", Time: 100 * hour})
	for range 2 {
		touch(t, f, "/log")
		run()
		want(2)
	}

	back := RecoverGroup{User: "ann", Path: "/db", Name: first[0].Name, UUID: id(1)}
	g := do(t, f, Attach{Path: "/log", Gateway: "g"}).(Grant)
	wantRefusal(t, f, Occupied, back)
	do(t, f, Detach{Attachment: g.Attachment.ID, Seq: g.Token.Seq})
	undo := do(t, f, back).(string)
	if again := do(t, f, back); undo == "" || again != undo || volume(t, f, "/log").Saved != first[1].UUID {
		t.Fatalf("the rollback returned %q and then %q, or missed /log", undo, again)
	}
	do(t, f, RecoverGroup{User: "ann", Path: "/log", Name: undo, UUID: id(2)}, ReleaseSnapshot{User: "ann", UUID: first[0].UUID, Owner: "test"})
	run()
	want(1)
}

// A member that cannot be snapshotted makes the run take and delete nothing. The group goes on without it.
func TestScheduleBlockedByMember(t *testing.T) {
	t.Parallel()
	f := newGroup(t)
	do(t, f, SetSchedule{User: "ann", Path: "/db", Every: hour, Keep: "1"})
	first := runGroup(t, f, 1)
	// Taking the UUID of the next snapshot is much cheaper than reaching the limit.
	do(t, f, CreateSnapshot{User: "ann", Path: "/log", Name: "s", UUID: derive(id(102), "snapshot", volume(t, f, "/log"))})
	touch(t, f, "/db")
	if set := runGroup(t, f, 2); set != nil || volume(t, f, "/db").Schedule.Missed != Exists {
		t.Fatalf("the run took %v, and recorded %+v", set, volume(t, f, "/db").Schedule)
	}
	kept := ask(t, f, func(s *State) ([]Snapshot, error) { return s.madeBy(s.volume(first[0].Volume), BySchedule), nil })
	do(t, f, GroupVolume{User: "ann", Path: "/log"})
	if set := runGroup(t, f, 3); len(kept) != 1 || len(set) != 1 || volume(t, f, "/db").Schedule.Missed != 0 {
		t.Errorf("the blocked run kept %v, and the next took %v", kept, set)
	}
}

// runGroup executes the nth hourly run of the group of /db, twice.
func runGroup(t *testing.T, f *FSM, n uint64) []Snapshot {
	t.Helper()
	c := ask(t, f, func(s *State) (RunGroupSchedule, error) {
		v, err := s.Volume(Root, "/db")
		c, _ := s.GroupRun(v, n*hour, n*hour, id(100+n))
		for i, m := range s.Members(v) {
			c.Set.Members[i].Left = m.Left
		}
		return c, err
	})
	set, _ := do(t, f, c).([]Snapshot)
	if again := do(t, f, c); again != nil {
		t.Fatalf("a run has taken effect twice: %v", again)
	}
	return set
}
