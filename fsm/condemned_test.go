package fsm

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// manyClones needs three commands.
const manyClones = 2*trashRecords + trashRecords/2

// withDeletedClones returns a state in which the snapshot id(1) of /gold has manyClones clones in /RecycleBin.
func withDeletedClones(t *testing.T, format uint64, by Maker) (f *FSM, lastClone string) {
	f = open(t)
	commands := []Command{
		InitCluster{Time: 1, Settings: DefaultSettings(id(500))}, Upgrade{Format: format},
		CreateVolume{User: "ann", Path: "/gold", Size: gib},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "s", UUID: id(1), MadeBy: by},
	}
	for range manyClones {
		commands = append(commands, Clone{User: "ann", Snapshot: id(1), Destination: "/c", Lazy: true, UUID: uuid.New()}, Delete{User: "ann", Path: "/c"})
	}
	mustApplyAll(t, f, commands...)

	f.View(func(s *State) error {
		lastClone = s.volume(slices.Max(s.Trashed())).Path
		return nil
	})
	return f, lastClone
}

func mustApplyAll(t *testing.T, f *FSM, commands ...Command) {
	t.Helper()
	for batch := range slices.Chunk(commands, 50) { // bbolt is slow in a long transaction
		for i, result := range applyAll(f, batch...) {
			if result.Err != nil {
				t.Fatalf("%#v: %v", batch[i], result.Err)
			}
		}
	}
}

// viewsKept returns the views that a purge of a volume would preserve, including the head's.
func viewsKept(t *testing.T, f *FSM, volume chunk.VolumeID) int {
	return len(ask(t, f, func(s *State) (Purge, error) { return s.Purge(volume) }).Views)
}

func trashed(t *testing.T, f *FSM) int {
	return ask(t, f, func(s *State) (int, error) { return len(s.Trashed()), nil })
}

func isBehind(t *testing.T, f *FSM) bool {
	return ask(t, f, func(s *State) (bool, error) { return s.TrashIsBehind(), nil })
}

func TestLargeDeletionFinishesInLaterCommands(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, c := range map[string]struct {
		by        Maker
		deletions func(gold chunk.VolumeID) []Command
		waiting   int // volumes in /RecycleBin beside the clones
		views     int // at the end
	}{
		"snapshot": {ByUser, func(chunk.VolumeID) []Command { return []Command{DeleteSnapshot{User: "ann", UUID: id(1)}} }, 0, 1},
		"snapshot, and then its volume": {ByUser, func(gold chunk.VolumeID) []Command {
			return []Command{DeleteSnapshot{User: "ann", UUID: id(1)}, Delete{User: "ann", Path: "/gold", Volume: gold, Permanent: true}}
		}, 1, 0},
		"volume, and then its system snapshot": {ByBackup, func(gold chunk.VolumeID) []Command {
			return []Command{Delete{User: "ann", Path: "/gold", Volume: gold, Permanent: true}, ExpireTrash{}, DeleteSnapshot{User: "ann", UUID: id(1)}}
		}, 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, lastClone := withDeletedClones(t, Format, c.by)
			gold := volume(t, f, "/gold").ID
			deletions := c.deletions(gold)
			mustApplyAll(t, f, deletions...)
			if left := trashed(t, f); left != manyClones-min(2, len(deletions))*trashRecords+c.waiting {
				t.Errorf("%d volumes are left after %d commands", left, len(deletions))
			}

			// The work survives the loss of all servers.
			var backup bytes.Buffer
			must(f.CompactBackupContext(t.Context(), &backup))
			must(CheckBackup(&backup, func(s *State) error {
				if !s.TrashIsBehind() {
					t.Error("a backup does not have the remaining work")
				}
				return nil
			}))

			for f = copyOfState(t, f); isBehind(t, f); mustApplyAll(t, f, ExpireTrash{}) {
				if viewsKept(t, f, gold) != 2 {
					t.Error("a purge would free the snapshot's data before its last clone")
				}
				for _, path := range []string{lastClone, join(RecycleBin, TrashName("gold", gold))} {
					if err := applyAll(f, RestoreFile{User: "ann", Path: path})[0].Err; (err == nil) && (path == lastClone || c.waiting > 0) {
						t.Errorf("%s was restored", path)
					}
				}
			}
			if left, views := trashed(t, f), viewsKept(t, f, gold); left != 0 || views != c.views {
				t.Errorf("at the end, %d volumes and %d views are left", left, views)
			}
		})
	}
}

func TestFormat14DeletesAllAtOnce(t *testing.T) {
	t.Parallel()
	f, _ := withDeletedClones(t, trashBudgetFormat-1, ByUser)
	mustApplyAll(t, f, DeleteSnapshot{User: "ann", UUID: id(1)})
	if left := trashed(t, f); left != 0 || isBehind(t, f) {
		t.Errorf("%d volumes are left", left)
	}
}

func TestLaterCloneIsNotCondemned(t *testing.T) {
	t.Parallel()
	f, _ := withDeletedClones(t, trashedSourceFormat-1, ByBackup) // later formats condemn no clones of a source that can return
	gold := volume(t, f, "/gold").ID
	mustApplyAll(t, f, Delete{User: "ann", Path: "/gold"}, Upgrade{Format: Format}, RestoreFile{User: "ann", Path: join(RecycleBin, TrashName("gold", gold))},
		Clone{User: "ann", Snapshot: id(1), Destination: "/later", Lazy: true, UUID: uuid.New()})
	later := join(RecycleBin, TrashName("later", volume(t, f, "/later").ID))

	mustApplyAll(t, f, Delete{User: "ann", Path: "/later"}, RestoreFile{User: "ann", Path: later}, Delete{User: "ann", Path: "/later"})
	mustApplyAll(t, f, ExpireTrash{}, ExpireTrash{}, RestoreFile{User: "ann", Path: later})
	if isBehind(t, f) || trashed(t, f) != 0 {
		t.Error("condemned clones are left")
	}
}

// TestRandomDeletionsWithTinyBudgets leaves deletions of nested clones unfinished, and runs other commands between their steps.
func TestRandomDeletionsWithTinyBudgets(t *testing.T) {
	t.Parallel()
	unfinished := 0
	for seed := range testseed.Range(t, 30) {
		random, trial := testseed.Rand(t, seed), NewTrial()
		view := trial.State()
		view.setMeta(metaApplied, 1)
		run := func(c Command) error {
			s := &State{trial: trial, receipts: view.receipts, index: 1, trash: &recordBudget{1 + random.IntN(2)}}
			_, err := c.apply(s)
			return err
		}
		for _, c := range []Command{InitCluster{Time: 1, Settings: DefaultSettings(id(500))}, Upgrade{Format: Format}} {
			must(run(c))
		}

		doomed := map[chunk.VolumeID]bool{}
		for step := range 50 {
			volumes, snapshots := slices.DeleteFunc(all[Volume](view), func(v Volume) bool { return v.Purging }), all[Snapshot](view)
			if len(volumes) == 0 {
				must(run(CreateVolume{User: "ann", Path: fmt.Sprint("/", step), Size: gib}))
				continue
			}
			v, n := volumes[random.IntN(len(volumes))], Snapshot{}
			if len(snapshots) > 0 {
				slices.SortFunc(snapshots, func(a, b Snapshot) int { return bytes.Compare(a.UUID[:], b.UUID[:]) })
				n = snapshots[random.IntN(len(snapshots))]
			}

			fresh := func(kind uint64) uuid.UUID { return uuid.NewSHA1(id(kind), []byte(fmt.Sprint(step))) }
			switch random.IntN(8) {
			case 0:
				run(CreateSnapshot{User: "ann", Path: v.Path, Name: fmt.Sprint(step), UUID: fresh(0), MadeBy: []Maker{ByUser, ByBackup}[random.IntN(2)]})
			case 1, 2:
				for i := range uint64(4) {
					path := fmt.Sprint("/", step, "-", i)
					clone := Clone{User: "ann", Snapshot: n.UUID, Destination: path, Lazy: true, UUID: fresh(1 + i)}
					if i%2 == 1 {
						clone.Snapshot, clone.Path, clone.Hidden = uuid.Nil, v.Path, fresh(10+i)
					}
					run(clone)
					if random.IntN(8) > 0 {
						run(Delete{User: "ann", Path: path})
					}
				}
			case 3:
				clones := view.ids(byParent, children(n.UUID, false))
				if run(DeleteSnapshot{User: "ann", UUID: n.UUID}) == nil && !n.Hidden {
					for _, id := range clones {
						doomed[id] = true
					}
				}
			case 4, 5:
				permanent := random.IntN(2) == 0
				if run(Delete{User: "ann", Path: v.Path, Volume: v.ID, Permanent: permanent}) == nil && (permanent || v.Trash != nil) {
					doomed[v.ID] = true
				}
			case 6:
				if run(RestoreFile{User: "ann", Path: v.Path}) == nil && doomed[v.ID] {
					t.Fatalf("seed %d: the condemned %s was restored", seed, v.Path)
				}
			case 7:
				must(run(ExpireTrash{}))
			}

			c := checker{State: view}
			c.run(c.invariants)
			if err := c.result(); err != nil {
				t.Fatalf("seed %d, step %d: %v", seed, step, err)
			}
			if view.TrashIsBehind() {
				unfinished++
			}
		}

		for left := 1000; view.TrashIsBehind(); left-- {
			must(run(ExpireTrash{}))
			if left == 0 {
				t.Fatalf("seed %d: the deletions never end", seed)
			}
		}
		for id := range doomed {
			if !view.volume(id).Purging {
				t.Fatalf("seed %d: the condemned volume %d is not being purged", seed, id)
			}
		}
	}
	if unfinished == 0 {
		t.Error("no deletion was unfinished")
	}
}

func TestManyVolumesLingerInSteps(t *testing.T) {
	t.Parallel()
	f, settings := open(t), DefaultSettings(id(500))
	settings.RecycleTime = 10 * settings.Retention
	commands := []Command{InitCluster{Time: 1, Settings: settings}, Upgrade{Format: Format}}
	for range trashRecords + 1 {
		commands = append(commands, CreateVolume{User: "ann", Path: "/v", Size: gib}, Delete{User: "ann", Path: "/v"})
	}
	mustApplyAll(t, f, commands...)

	for i, c := range []Command{Tick{Clock: 2 * settings.Retention}, ExpireTrash{}} {
		mustApplyAll(t, f, c)
		counted := ask(t, f, func(s *State) (uint64, error) { return s.Lingering("ann") / gib, nil })
		if counted != uint64(trashRecords+i) || isBehind(t, f) != (i == 0) {
			t.Errorf("after %T, %d volumes count", c, counted)
		}
	}
}

func TestLargeSweepContinues(t *testing.T) {
	t.Parallel()
	f := open(t)
	commands := []Command{Upgrade{Format: Format}}
	for i := range trashRecords + 1 {
		path, snapshot := fmt.Sprint("/", i), uuid.New()
		commands = append(commands, CreateVolume{User: "ann", Path: path, Size: gib}, CreateSnapshot{User: "ann", Path: path, Name: "s", UUID: snapshot},
			Attach{Path: path, Gateway: "g"}, DeleteSnapshot{User: "ann", UUID: snapshot})
	}
	mustApplyAll(t, f, commands...)

	for _, want := range []int{trashRecords, 1, trashRecords} {
		swept := applyAll(f, Sweep{Time: 1, Clock: math.MaxInt32})[0].Value
		last := ask(t, f, func(s *State) (uint64, error) { last, _ := s.Swept(); return last, nil })
		if finished := last != 0; swept != want || finished != (want == 1) {
			t.Errorf("a sweep has flagged %v volumes, want %d; finished: %t", swept, want, finished)
		}
	}
}
