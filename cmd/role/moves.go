package role

import (
	"context"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/mover"
	"github.com/localsnap/localsnap/fsm"
)

// RunsMoves reports whether this server's process runs queued moves.
func (m *metadata) RunsMoves() bool { return m.runsMoves }

// WakeMover makes this server's worker look for a queued move.
func (m *metadata) WakeMover() {
	select {
	case m.moveQueued <- struct{}{}:
	default:
	}
}

// runMoves runs queued moves until ctx ends, if the server's process has a gateway.
func (s *Server) runMoves(ctx context.Context, api *client.Client) {
	if s.gatewaySocket == "" {
		return
	}
	gateway := nbd.Client{Address: s.gatewaySocket}
	if !filepath.IsAbs(gateway.Address) {
		gateway.Address = "./" + gateway.Address // without a slash, it would be a TCP address
	}
	w := mover.Worker{
		Node: s.ID, API: api, Queued: s.hasQueuedMove, Wakeup: s.metadata.moveQueued, Log: s.log,
		Open: func(ctx context.Context, export string) (nbd.Device, error) { return gateway.Open(ctx, export) },
	}
	if s.machine != nil {
		w.Node = s.machine.name()
	}
	w.Run(ctx)
}

// hasQueuedMove reads this server's own state, so that an idle worker sends no requests.
func (s *Server) hasQueuedMove() (queued bool) {
	_ = s.node.ReadLocal(func(state *fsm.State) error { // the server exits if its state stays unreadable
		_, queued = state.NextMove(uint64(time.Now().UnixMicro()))
		return nil
	})
	return queued
}
