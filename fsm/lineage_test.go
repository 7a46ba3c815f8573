package fsm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A sandbox is a volume with a model of its layers. Each layer is in a chunk of its own.
type sandbox struct {
	*Trial
	t       *testing.T
	layers  map[chunk.Seq]bool     // those that hold data
	content map[string][]chunk.Seq // the layers that each snapshot must show, and under "" the head
}

func newSandbox(t *testing.T) *sandbox {
	t.Parallel()
	b := &sandbox{Trial: NewTrial(), t: t, layers: map[chunk.Seq]bool{}, content: map[string][]chunk.Seq{}}
	b.do(Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/box", Size: gib})
	return b
}

func (b *sandbox) do(commands ...Command) {
	b.t.Helper()
	for _, c := range commands {
		if _, err := b.Apply(c); err != nil {
			b.t.Fatalf("%+v: %v", c, err)
		}
	}
}

func (b *sandbox) volume() Volume {
	v, err := b.State().Volume("ann", "/box")
	must(err)
	return v
}

func (b *sandbox) write() {
	v := b.volume()
	b.layers[v.Seq] = true
	b.content[""] = slices.Compact(append(slices.Clone(b.content[""]), v.Seq))
	v.Saved, v.Recovered = uuid.Nil, uuid.Nil // as a writer's attachment does
	put(b.State(), v)
}

func (b *sandbox) snapshot(name string) {
	b.do(CreateSnapshot{User: "ann", Path: "/box", Name: name, UUID: uuid.New()})
	b.content[name] = b.content[""]
}

func (b *sandbox) delete(name string) { b.do(DeleteSnapshot{User: "ann", Path: "/box", Name: name}) }

// rollBack checks that the head shows exactly the snapshot's layers.
func (b *sandbox) rollBack(name string) error {
	b.t.Helper()
	if _, err := b.Apply(Recover{User: "ann", Path: "/box", Name: name, UUID: uuid.New(), Undo: new(uint64)}); err != nil {
		return err
	}
	b.content[""] = b.content[name]

	head := b.volume().Lineage
	shown := slices.DeleteFunc(slices.Sorted(maps.Keys(b.layers)), func(seq chunk.Seq) bool { return !head.Sees(seq) })
	if !slices.Equal(shown, b.content[name]) {
		b.t.Fatalf("after a rollback to %s, the head shows the layers %v, want %v", name, shown, b.content[name])
	}
	return nil
}

// beginPurge returns the function that completes the job.
func (b *sandbox) beginPurge() (finish func()) {
	p, err := b.State().Purge(b.volume().ID)
	must(err)
	return func() {
		maps.DeleteFunc(b.layers, func(seq chunk.Seq, _ bool) bool {
			selected := seq <= p.UpTo && overlaps(p.Ranges, chunk.Range{From: seq, To: seq})
			return selected && !slices.ContainsFunc(p.Views, func(v *chunk.View) bool { return v.Lineage().Sees(seq) })
		})
		b.do(p.Done())
	}
}

// round takes a checkpoint, tries something, calls abandoned, and rolls back.
func (b *sandbox) round(i int, abandoned func()) error {
	b.write()
	b.snapshot(fmt.Sprint("s", i))
	b.delete(fmt.Sprint("s", i-1))
	b.write()
	abandoned()
	return b.rollBack(fmt.Sprint("s", i))
}

// Some abandoned branches keep a named or a hidden snapshot for a while, and purges lag.
func TestRollbacksDoNotRunOut(t *testing.T) {
	b, r := newSandbox(t), rand.New(rand.NewPCG(testSeed(t), 0))
	var branches []string
	finishPurge := b.beginPurge()
	for i := range 3 * maxRanges {
		must(b.round(i, func() {
			switch r.IntN(20) {
			case 0, 1:
				branches = append(branches, fmt.Sprint("branch", i))
				b.snapshot(branches[len(branches)-1])
			case 2:
				b.do(Clone{User: "ann", Path: "/box", Destination: fmt.Sprint("/clone", i), Lazy: true, UUID: uuid.New(), Hidden: uuid.New()})
			}
		}))

		if len(branches) > 16 { // the head is the last view of the oldest branch
			must(b.rollBack(branches[0]))
			b.delete(branches[0])
			branches = branches[1:]
			if r.IntN(2) == 0 {
				b.beginPurge()()
			}
			must(b.rollBack(fmt.Sprint("s", i)))
		}
		if r.IntN(3) == 0 {
			finishPurge()
			finishPurge = b.beginPurge()
		}
	}
}

func TestRollbackLimitEndsWithThePurge(t *testing.T) {
	b := newSandbox(t)
	for i := range maxRanges - 1 {
		must(b.round(i, func() {}))
	}
	if err := b.round(maxRanges-1, func() {}); kind(t, err) != Unsupported {
		t.Fatalf("without any purge: %v", err)
	}
	b.beginPurge()()

	s, v := b.State(), b.volume()
	moving := v
	moving.Move = new(Move)
	current := indexEntry{index: byCurrent, key: number(uint64(1))}
	s.addEntry(current)
	withCurrentMember := s.mergeGaps(v, v.Lineage)
	s.removeEntry(current)
	if len(withCurrentMember) < maxRanges || len(s.mergeGaps(moving, v.Lineage)) < maxRanges {
		t.Error("gaps were merged although their layers can come back")
	}

	job, _ := s.Purge(v.ID)
	must(b.rollBack(fmt.Sprint("s", maxRanges-1)))
	if n := len(b.volume().Lineage); n != keptGaps+2 {
		t.Errorf("the head has %d ranges", n)
	}
	if err := s.CheckPurge(job.Order(s.RangeOf(v))); kind(t, err) != Stale {
		t.Errorf("an order from before the merge: %v", err)
	}
}
