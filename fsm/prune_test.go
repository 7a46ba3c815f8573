package fsm

import (
	"fmt"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A largeGroup has so many scheduled snapshots that no command examines them all.
type largeGroup struct {
	t    *testing.T
	f    *FSM
	runs uint64
}

const largeGroupSize = 32

func newLargeGroup(t *testing.T, sets int) *largeGroup {
	g := &largeGroup{t: t, f: open(t)}
	g.do(Upgrade{Format: Format})
	for i := range largeGroupSize {
		path := fmt.Sprint("/", i)
		g.do(CreateVolume{User: "ann", Path: path, Size: gib})
		g.do(GroupVolume{User: "ann", Path: path, Group: "g"})
	}

	g.do(SetSchedule{User: "ann", Path: "/0", Every: minEvery, Keep: fmt.Sprint(sets)})
	for range sets {
		g.run()
	}
	return g
}

// do applies a command, and returns the number of records that it has read.
func (g *largeGroup) do(c Command) uint64 {
	g.t.Helper()
	before, _ := g.f.Accesses()
	if err := g.f.Apply([]LogEntry{{Index: g.f.Applied() + 1, Data: Encode(c, Format)}})[0].Err; err != nil {
		g.t.Fatalf("%T: %v", c, err)
	}
	after, _ := g.f.Accesses()
	return after - before
}

func (g *largeGroup) view(fn func(*State)) {
	must(g.f.View(func(s *State) error { fn(s); return nil }))
}

// run changes a member, and takes a set. It returns the reads of the run.
func (g *largeGroup) run() uint64 {
	g.runs++
	g.do(Extend{User: "ann", Path: "/0", Size: (1 + g.runs) * gib})

	var c RunGroupSchedule
	v := volume(g.t, g.f, "/0")
	g.view(func(s *State) { c, _ = s.GroupRun(v, g.runs*minEvery, 0, id(1000+g.runs)) })
	c.Set.Members[0].Left = v.Left
	return g.do(c)
}

// sets returns the sets that are not deleted, newest first. It checks that each one is whole.
func (g *largeGroup) sets() (newestFirst []Snapshot) {
	g.t.Helper()
	g.view(func(s *State) {
		sizes := make(map[uuid.UUID]int)
		for _, v := range all[Volume](s) {
			for _, n := range s.madeBy(v, BySchedule) {
				sizes[n.Group]++
				if sizes[n.Group] == 1 {
					newestFirst = append(newestFirst, n)
				}
			}
		}
		for set, size := range sizes {
			if size != largeGroupSize {
				g.t.Fatalf("set %s has %d snapshots", set, size)
			}
		}
	})
	return newestFirst
}

func (g *largeGroup) afterRun() (commands []PruneSets) {
	id := volume(g.t, g.f, "/0").ID
	g.view(func(s *State) { commands = s.PruneAfterRun(id) })
	return commands
}

func (g *largeGroup) unscheduled() (commands []PruneSets) {
	g.view(func(s *State) { commands = s.PruneUnscheduled() })
	return commands
}

func TestCommandsOfLargeGroupsReadLittle(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	reads := func(sets int) (run, removal, prune uint64) {
		g := newLargeGroup(t, sets)
		run = g.run()
		removal = g.do(RemoveSchedule{User: "ann", Path: "/0", Snapshots: true})
		for _, c := range g.unscheduled() {
			prune = max(prune, g.do(c))
		}
		if left := g.sets(); len(left) > 0 {
			t.Errorf("%d of %d sets are left", len(left), sets)
		}
		return run, removal, prune
	}

	run, removal, prune := reads(35)
	laterRun, laterRemoval, laterPrune := reads(140)
	if laterRun > 2*run || laterRemoval > 2*removal || laterPrune > 2*prune {
		t.Errorf("with four times the sets, a run reads %d instead of %d, a removal %d instead of %d, and a prune %d instead of %d",
			laterRun, run, laterRemoval, removal, laterPrune, prune)
	}
}

func TestPruneAfterRunKeepsThePolicy(t *testing.T) {
	t.Parallel()
	g := newLargeGroup(t, 40)
	g.run()
	outdated := g.afterRun()
	g.do(SetSchedule{User: "ann", Path: "/0", Every: minEvery, Keep: "41"})
	g.do(outdated[0])
	if sets := g.sets(); len(sets) != 41 {
		t.Fatalf("the prune of an earlier policy has left %d of 41 sets", len(sets))
	}

	g.run()
	newest := g.sets()[0]
	for _, c := range g.afterRun() {
		g.do(c)
	}
	if sets := g.sets(); len(sets) != 41 || sets[0].UUID != newest.UUID {
		t.Errorf("%d sets are left, and the newest one is %s", len(sets), sets[0].Name)
	}
}

// The leader ends after its first command. Meanwhile a user clones a snapshot, and sets a new schedule.
func TestRemovalOfScheduleSurvivesItsLeader(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	g := newLargeGroup(t, 70)
	oldest := g.sets()[69]
	g.do(RemoveSchedule{User: "ann", Path: "/0", Snapshots: true})
	planned := g.unscheduled()
	g.do(planned[0])

	g.do(Clone{User: "ann", Path: "/7", Name: oldest.Name, Destination: "/copy", Lazy: true, UUID: id(1)})
	g.do(planned[len(planned)-2]) // it has the cloned set
	g.do(SetSchedule{User: "ann", Path: "/0", Every: minEvery, Keep: "100"})
	g.run()
	for _, c := range g.unscheduled() {
		g.do(c)
	}

	if sets := g.sets(); len(sets) != 2 || sets[1].UUID != oldest.UUID {
		t.Errorf("%d sets are left, want the new one and the cloned one", len(sets))
	}
	if commands := g.unscheduled(); commands != nil {
		t.Errorf("the removal goes on with %v", commands)
	}
}
