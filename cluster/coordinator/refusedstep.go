package coordinator

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/fsm"
)

// refusedStepLife is how long a refused step counts as failing, on the cluster clock. The state machine tries each such
// step again within about a minute, so a step that stays refused never gets this old.
const refusedStepLife = uint64(5 * time.Minute / time.Microsecond)

// checkSteps fails while a step of a background command is being refused. The command itself succeeds, so its own duty
// cannot show that. doctor reports a duty that keeps failing.
func (s *scheduler) checkSteps(context.Context) error {
	if step, found := s.node.RefusedStep(); found {
		return s.judgeStep(step)
	}
	return nil
}

// judgeStep returns a refused step as an error, unless it is old. It logs each step once.
func (s *scheduler) judgeStep(step fsm.RefusedStep) error {
	var clock uint64
	if err := s.node.Peek(func(state *fsm.State) error { clock = state.Clock(); return nil }); err != nil {
		return err
	}
	if clock > step.Clock+refusedStepLife {
		return nil
	}

	if step.Step != s.warnedOfStep {
		s.warnedOfStep = step.Step
		s.log.Warn("a background step was refused and undone, and will be tried again", "step", step.Step, "err", step.Refusal)
	}
	return step
}
