package mover

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// claimTime is how long a move may be queued before a Follower mentions that.
const claimTime = 5 * time.Second

// A Follower waits for a move that a node runs. Set its exported fields, and call Wait once.
type Follower struct {
	API      *client.Client // with the rights of an administrator
	Target   uint64         // see client.BeginMoveReply
	Patience time.Duration  // how long to retry while the leader is unreachable
	Note     func(string)   // receives messages for the operator

	mu          sync.Mutex // guards the fields below
	total, done uint64
}

// Progress is like Mover.Progress, but omits the bytes that were done before Wait began.
func (f *Follower) Progress() (total, done uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.total, f.done
}

// failureError is the failure that a node has reported.
type failureError struct{ client.VolumeMove }

func (e failureError) Error() string        { return e.Failure }
func (e failureError) Is(target error) bool { return e.Differs && target == ErrDiffers }

// Wait returns what Mover.Run would. If ctx ends, it stops the move.
func (f *Follower) Wait(ctx context.Context) (Result, error) {
	result, err := f.await(ctx)
	if err == nil || ctx.Err() == nil {
		return result, err
	}
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportTimeout)
	defer cancel()
	if err := f.API.StopMove(stopping, client.StopMoveRequest{MoveRun: client.MoveRun{Target: f.Target}}); err != nil {
		return Result{}, errors.New("cannot stop the move, so it may continue (see localsnap status): " + describe(err))
	}

	result, err = f.await(stopping) // the move may have swapped the volume before StopMove arrived
	if err != nil && stopping.Err() != nil {
		return Result{}, errors.New("the move has neither stopped nor finished in time: run localsnap doctor")
	}
	return result, err
}

// await polls the move until it ends.
func (f *Follower) await(ctx context.Context) (result Result, err error) {
	var noted string
	var skipped uint64
	claimed, first := time.Now(), true
	err = sleep.Poll(ctx, pollPeriod, func() (done bool, err error) {
		found, err := f.get(ctx)
		if err != nil {
			return false, err
		}
		note := found.Move.Note
		switch found.Move.State {
		case client.MoveDone:
			result = Result{Moved: true, Pause: time.Duration(found.Pause) * time.Microsecond}
			return true, nil
		case client.MoveFailed:
			return false, unfinishedError{failureError{found.Move}}
		case client.MoveStopped:
			return false, unfinishedError{errors.New("the move was stopped")}
		case client.MoveRunning:
			claimed = time.Now()
		}

		if time.Since(claimed) > claimTime {
			note = "waiting for a node: each one with a metadata server and a gateway runs one move at a time"
		}
		if note != "" && note != noted {
			f.Note(note)
		}
		noted = note

		if first {
			skipped, first = found.Done, false
		}
		if found.Total > 0 { // after the swap, the leader reports no sizes
			f.mu.Lock()
			f.total, f.done = found.Total-min(found.Total, skipped), found.Done-min(found.Done, skipped)
			f.mu.Unlock()
		}
		return false, nil
	})
	return result, err
}

func (f *Follower) get(ctx context.Context) (client.MoveReply, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, f.Patience, errTimeout)
	defer cancel()
	return f.API.GetMove(ctx, client.GetMoveRequest{Target: f.Target})
}
