package coordinator

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/backoff"
)

const (
	// obstaclePatience is how long a command waits for an obstacle that may be ending.
	obstaclePatience = 2 * time.Second
	// maxObstructed bounds the commands that wait. It is half the API's concurrency limit.
	maxObstructed = 256
)

// awaitObstacles waits briefly if a command would be refused for a reason that may be ending (see
// fsm.State.Obstructed). It returns the command to execute, whether or not the obstacle has ended.
func (l *leader) awaitObstacles(ctx context.Context, command fsm.Command) (fsm.Command, error) {
	var bound fsm.Command
	var obstructed bool
	check := func(s *fsm.State) error {
		bound, obstructed = s.Obstructed(command)
		return nil
	}
	if err := l.node.ReadLocal(check); err != nil || !obstructed {
		return command, err
	}

	command = bound
	waiters := l.obstructed.Add(1)
	defer l.obstructed.Add(-1)
	if waiters > maxObstructed {
		return command, nil
	}

	patience, cancel := context.WithTimeout(ctx, obstaclePatience)
	defer cancel()
	delays := backoff.Delays{Min: time.Millisecond, Max: 25 * time.Millisecond}
	for obstructed && sleep.For(patience, delays.Next()) == nil {
		if err := l.node.ReadLocal(check); err != nil {
			return nil, err
		}
	}
	return command, nil
}
