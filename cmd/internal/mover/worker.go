package mover

import (
	"context"
	"log/slog"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// pollPeriod is the interval between two looks for a queued move. Only the leader's worker is woken earlier.
	pollPeriod = 250 * time.Millisecond
	// claimPause follows a claim that has failed.
	claimPause = 5 * time.Second
	// workerPatience is the Patience of a worker's movers.
	workerPatience = 10 * time.Minute
)

// A Worker runs queued moves on a node. It runs one at a time, which bounds its memory.
type Worker struct {
	Node   string
	API    *client.Client // with the rights of an administrator
	Open   func(ctx context.Context, export string) (nbd.Device, error)
	Queued func() bool     // whether a move waits for a node; it must be cheap, and may be out of date
	Wakeup <-chan struct{} // starts the next look early
	Log    *slog.Logger
}

// Run works until ctx ends. It then gives up its lease, so that another node continues at once.
func (w *Worker) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
		case <-w.Wakeup:
		case <-time.After(pollPeriod):
		}
		if ctx.Err() != nil {
			return
		}

		if !w.Queued() {
			continue
		}
		if err := w.runNext(ctx); err != nil && ctx.Err() == nil {
			w.Log.Warn("cannot claim a queued move; retrying", "err", err)
			_ = sleep.For(ctx, claimPause) // the loop ends with ctx
		}
	}
}

// runNext claims a move and runs it. It returns an error only if the claim fails.
func (w *Worker) runNext(ctx context.Context) error {
	m := &Mover{API: w.API, Open: w.Open, Patience: workerPatience}
	if err := m.reachGateway(ctx); err != nil {
		return err
	}
	request := client.ClaimMoveRequest{Node: w.Node, Mover: uuid.NewString()}
	claim, err := call(ctx, m, w.API.ClaimMove, request)
	if err != nil || claim.Target == 0 {
		return err
	}
	log := w.Log.With("volume", claim.File)
	log.Info("move claimed")
	m.Fill, m.reached = claim.Fill, true // the gateway is this node's own
	m.Note = func(text string) { log.Info("move continues", "note", text) }
	m.total.Store(claim.Total)
	m.done.Store(claim.Done)

	result, err := m.resume(ctx, client.MoveRun{Target: claim.Target, Mover: request.Mover})
	switch {
	case err == nil:
		log.Info("move finished", "pause", result.Pause)
	case ctx.Err() != nil:
		m.sendStop(ctx, client.StopMoveRequest{Release: true})
	default:
		log.Warn("move ended", "err", err)
		m.Stop(ctx, err)
	}
	return nil
}
