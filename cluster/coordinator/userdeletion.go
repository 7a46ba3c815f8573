package coordinator

import (
	"context"

	"github.com/localsnap/localsnap/fsm"
)

// advanceUserDeletion takes one step of the deletion of a user, if one is due. The step wakes the duty again, and other
// commands get their turn in between.
func (s *scheduler) advanceUserDeletion(ctx context.Context) error {
	step, due := fsm.AdvanceUserDeletion{Clock: s.chunkservers.clock(), Time: now()}, false
	err := s.node.ReadLocal(func(state *fsm.State) error {
		step.User, due = state.DueUserDeletion(step.Clock)
		return nil
	})
	if err != nil || !due {
		return err
	}

	_, err = s.node.Apply(ctx, step)
	s.wake()
	return err
}
