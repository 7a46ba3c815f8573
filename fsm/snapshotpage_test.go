package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func TestPagesByStatusMatchAScan(t *testing.T) {
	t.Parallel()
	random, f := testseed.Rand(t, 0), open(t)
	commands := []Command{Upgrade{Format: Format}}
	for v := range 6 {
		user, path := []string{"ann", "bob"}[v%2], fmt.Sprint("/", v)
		commands = append(commands, CreateVolume{User: user, Path: path, Size: gib})
		for n := range 20 {
			c := CreateSnapshot{User: user, Path: path, Name: fmt.Sprint(n), UUID: uuid.New(), MadeBy: []Maker{ByUser, ByUser, ByBackup}[random.IntN(3)]}
			commands = append(commands, c)
			if random.IntN(6) < v {
				commands = append(commands, DeleteSnapshot{User: user, UUID: c.UUID})
			}
		}
	}
	mustApplyAll(t, f, commands...)

	same := func(a, b Snapshot) bool { return a.UUID == b.UUID && a.Path == b.Path }
	f.View(func(s *State) error {
		for _, user := range []string{"", "ann", "eve"} {
			for _, status := range []SnapshotStatus{SnapshotDone, 1, SnapshotDeleting} {
				want, _ := s.snapshots(SnapshotFilter{User: user}, Page{Limit: 1000})
				want = slices.DeleteFunc(want, func(n Snapshot) bool { return n.Status != status })

				for offset := range len(want) + 2 {
					p := Page{Offset: offset, Limit: offset % 5}
					got, total := s.snapshots(SnapshotFilter{User: user, Status: &status}, p)
					rest := want[min(offset, len(want)):]
					if total != len(want) || !slices.EqualFunc(got, rest[:min(p.Limit, len(rest))], same) {
						t.Errorf("user %q, status %d, %+v: %d of %d snapshots, want a page of %d", user, status, p, len(got), total, len(want))
					}
				}
			}
		}
		return nil
	})
}

// checkListOfMade compares the list of all snapshots, including system snapshots, with the lists of the volumes.
func checkListOfMade(t failer, s *State, paths []string) {
	for _, f := range []SnapshotFilter{{}, {User: "ann"}, {Status: new(SnapshotDone)}, {User: "bob", Status: new(SnapshotDeleting)}} {
		f.Made = true
		var want []Snapshot
		for _, path := range paths {
			found, _ := s.snapshots(SnapshotFilter{User: f.User, Path: path, Status: f.Status, Made: true}, everything)
			want = append(want, found...)
		}
		slices.SortStableFunc(want, func(a, b Snapshot) int { return int(a.Volume) - int(b.Volume) })

		page := Page{Offset: len(want) / 3, Limit: 3}
		got, total := s.snapshots(f, page)
		same := func(a, b Snapshot) bool { return a.UUID == b.UUID && a.Path == b.Path }
		if total != len(want) || !slices.EqualFunc(got, PageOf(want, page), same) {
			t.Fatalf("%+v, %+v: got %+v of %d, want a page of %+v", f, page, got, total, want)
		}
	}
}
