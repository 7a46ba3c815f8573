package fsm

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

const (
	testHour = minRecycleTime
	testWeek = 7 * 24 * testHour
)

// withRecycleTime returns a state of some format with two pools, a long recycle time, and a quota for ann.
func withRecycleTime(t testing.TB, format, quota uint64) *FSM {
	f := open(t)
	do(t, f, InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: format}, register(1, ""), register(4, "ssd"),
		CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 2, 1)},
		AddPool{Name: "fast", Class: "ssd", Replicas: 1, Copysets: rangeOn(2, 2, 4, 1)},
		SetCluster{RecycleTime: testWeek}, SetQuota{User: "ann", Quota: quota})
	return f
}

func applyAll(f *FSM, commands ...Command) []Result {
	var batch []LogEntry
	for i, c := range commands {
		batch = append(batch, LogEntry{Index: f.Applied() + 1 + uint64(i), Data: Encode(c, Format)})
	}
	return f.Apply(batch)
}

// randomBinOrMoveCommand returns a command that may change the recycle bin or the moves of s.
func randomBinOrMoveCommand(rng *rand.Rand, s *State, now uint64) Command {
	path, deleted := fmt.Sprint("/", rng.IntN(8)), "/none"
	if ids := s.Trashed(); len(ids) > 0 {
		deleted = s.volume(ids[rng.IntN(len(ids))]).Path
	}
	var run MoveRun
	if moving := s.Moving(); len(moving) > 0 {
		m := moving[rng.IntN(len(moving))].Move
		run = MoveRun{Target: m.Target, Mover: m.Mover}
	}
	mover := id(100 + rng.Uint64N(20))
	create := CreateVolume{User: "ann", Path: path, Size: gib << rng.IntN(3)}
	commands := []Command{
		create, create, create,
		Delete{User: "ann", Path: path}, Delete{User: "ann", Path: deleted}, RestoreFile{User: "ann", Path: deleted},
		Tick{Clock: s.Clock() + rng.Uint64N(testHour)},
		BeginMove{Path: path, Pool: "fast", Mover: mover, ByNodes: rng.IntN(4) > 0, Total: rng.Uint64N(gib), Time: now},
		ClaimMove{Node: "n", Mover: mover, Time: now},
		RenewMove{MoveRun: run, Time: now, Progress: MoveProgress{Total: rng.Uint64N(gib)}},
		StopMove{Target: run.Target, MoveEnd: MoveEnd{Stopped: rng.IntN(2) == 0}},
		CancelMove{Path: path},
	}
	return commands[rng.IntN(len(commands))]
}

// The indexes and sums of format 10 give the results of the scans that they replace, whenever the upgrade happens.
func TestFormat10KeepsTheResults(t *testing.T) {
	t.Parallel()
	const steps = 300
	for seed := range testseed.Range(t, 6) {
		rng := rand.New(rand.NewPCG(seed, 0))
		scans, indexes := withRecycleTime(t, 9, 24*gib), withRecycleTime(t, 9, 24*gib)
		upgrade := rng.IntN(steps)
		for step := range steps {
			if step == upgrade {
				applyAll(scans, Upgrade{Format: 9})
				applyAll(indexes, Upgrade{Format: 10})
			}
			now := uint64(step+1) * runLease / 20
			c := ask(t, scans, func(s *State) (Command, error) { return randomBinOrMoveCommand(rng, s, now), nil })
			outcome := func(f *FSM) string {
				r := applyAll(f, c)[0]
				v, _ := r.Value.(Volume)
				return fmt.Sprint(kind(t, r.Err), v.ID, ask(t, f, func(s *State) (uint64, error) { return s.Lingering("ann"), nil }))
			}
			if want, got := outcome(scans), outcome(indexes); got != want {
				t.Fatalf("seed %d, step %d: %#v gives %s, want %s", seed, step, c, got, want)
			}
			if step%10 != 0 {
				continue
			}
			if err := indexes.Check(); err != nil {
				t.Fatalf("seed %d, step %d: %#v: %v", seed, step, c, err)
			}
		}
	}
}

// A restore of the metadata restarts the grace period of the deleted volumes.
func TestRestoreEndsLingering(t *testing.T) {
	t.Parallel()
	f := withRecycleTime(t, Format, gib)
	create := CreateVolume{User: "ann", Path: "/v", Size: gib}
	do(t, f, create, Delete{User: "ann", Path: "/v"}, Tick{Clock: 2 * testHour})
	refused(t, f, create, OverQuota)
	do(t, f, Revive{Time: testWeek, Chunkservers: 2}, create)
}

// An upgrade whose transaction does not commit leaves the state of the release, and its repetition gives the same
// state as an undisturbed one.
func TestInterruptedUpgrade(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for _, path := range fixtures(t, "*.json.gz") {
		log, released := releasedLog(t, path)
		interrupted, undisturbed := open(t), open(t)
		interrupted.Apply(log)
		undisturbed.Apply(log)
		crash := errors.New("crash before the commit")
		err := interrupted.committed().update(func(s *State) error {
			s.index = interrupted.Applied() + 1
			if _, err := (Upgrade{Format: Format}).apply(s); err != nil {
				return err
			}
			return crash
		})
		if err != crash {
			t.Fatalf("%s: %v", path, err)
		}
		if diff := cmp.Diff(released, dump(interrupted)); diff != "" {
			t.Fatalf("%s (-released +interrupted):\n%s", path, diff)
		}
		applyAll(interrupted, Upgrade{Format: Format})
		applyAll(undisturbed, Upgrade{Format: Format})
		if diff := cmp.Diff(dump(undisturbed), dump(interrupted)); diff != "" {
			t.Errorf("%s (-undisturbed +repeated):\n%s", path, diff)
		}
	}
}

// atSizes runs a benchmark in formats 9 and 10, on states in which each of n volumes has received a command.
func atSizes(b *testing.B, each func(path string, i uint64) Command, run func(b *testing.B, f *FSM)) {
	for _, format := range []uint64{9, 10} {
		for _, n := range []uint64{2_000, 20_000} {
			b.Run(fmt.Sprintf("format=%d/n=%d", format, n), func(b *testing.B) {
				f := withRecycleTime(b, 9, 0) // without a quota, the setup does not scan
				for i := range n {
					path := fmt.Sprint("/", i)
					for _, r := range applyAll(f, CreateVolume{User: "ann", Path: path, Size: gib}, each(path, i)) {
						if r.Err != nil {
							b.Fatal(r.Err)
						}
					}
				}
				applyAll(f, SetQuota{User: "ann", Quota: 1 << 60}, Tick{Clock: 2 * testHour}, Upgrade{Format: format})
				run(b, f)
			})
		}
	}
}

func BenchmarkCreateBesideRecycleBin(b *testing.B) {
	atSizes(b, func(path string, _ uint64) Command { return Delete{User: "ann", Path: path} }, func(b *testing.B, f *FSM) {
		for b.Loop() {
			applyAll(f, CreateVolume{User: "ann", Path: fmt.Sprint("/new", f.Applied()), Size: gib})
		}
	})
}

func BenchmarkClaimBesideMoves(b *testing.B) {
	queue := func(path string, i uint64) Command {
		return BeginMove{Path: path, Pool: "fast", Mover: id(i + 1), ByNodes: true, Total: gib}
	}
	atSizes(b, queue, func(b *testing.B, f *FSM) {
		for b.Loop() {
			v := applyAll(f, ClaimMove{Node: "n", Mover: uuid.New(), Time: 1})[0].Value.(Volume)
			applyAll(f, StopMove{Target: v.Move.Target})
		}
	})
}
