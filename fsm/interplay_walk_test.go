package fsm

import (
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The table of TestInterplay has one operation in each cell. This test plays its rows in random orders, to reach
// the states that need several features at once.
func TestRandomOrdersOfTheTable(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const walks, length = 400, 40
	random := testseed.Rand(t, 0)
	pick := func(acts []act) act { return acts[random.IntN(len(acts))] }
	advanceMove := act{"a step of the move", (*scene).advanceMove}

	s := &scene{Trial: NewTrial(), t: t}
	for range walks {
		lifetime, condition := pick(lifetimes), pick(conditions)
		s.cell = lifetime.name + "; " + condition.name
		s.setUp(lifetime, condition)

		for range length {
			v, exists := s.current(s.v)
			if !exists {
				break
			}
			next := pick(slices.Concat(operations(v), conditions, automaticSteps))
			if v.Move != nil && random.IntN(3) == 0 {
				next = advanceMove
			}

			s.refusal = nil
			s.cell += "; " + next.name
			next.play(s)
		}

		s.checkInvariants()
		s.refusal = nil
		s.followUp()
		if t.Failed() {
			return
		}
	}
}

// advanceMove completes the mover's step. Between two rounds, it first takes the mover's snapshot.
func (s *scene) advanceMove() {
	v, _ := s.current(s.v)
	run := MoveRun{Target: v.Move.Target, Mover: v.Move.Mover}
	if v.Move.Step.Seq == 0 {
		s.do(SnapshotMove{MoveRun: run, UUID: uuid.New()})
	}
	s.do(AdvanceMove{MoveRun: run, Done: v.Move.Step.Reservation, Next: uuid.New()})
}
