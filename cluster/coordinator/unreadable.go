package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// acceptPause is the delay before a chunkserver that was not ready is asked again to accept older blocks.
const acceptPause = 100 * time.Millisecond

// acceptOlderBlocks applies an operator's command, and instructs the in-sync members of each affected
// copyset. The primary comes first, because the others copy from it.
func (r *reconciler) acceptOlderBlocks(ctx context.Context, c fsm.AcceptOlderBlocks) error {
	if _, err := r.node.Apply(ctx, c); err != nil {
		return err
	}
	r.mu.Lock()
	configs, sessions := r.fleet.DamagedIn(c.Volume), r.connected()
	r.mu.Unlock()
	r.log.Warn("an operator accepted older blocks", "volume", c.Volume)
	for _, config := range configs {
		ids := []chunk.ChunkserverID{config.Primary}
		for _, m := range fleet.InSync(config) {
			if !slices.Contains(ids, m.Chunkserver) {
				ids = append(ids, m.Chunkserver)
			}
		}
		for _, id := range ids {
			err := errors.New("it is not connected")
			if s := sessions[id]; s != nil {
				err = acceptOlder(ctx, s.conn, wire.AcceptOlder{Copyset: config.ID, Volume: c.Volume})
			}
			if err != nil {
				return &fsm.Error{Kind: fsm.BadStatus, Detail: fmt.Sprintf("chunkserver %d has not accepted all older blocks (%v): repeat the command", id, err)}
			}
		}
	}
	return nil
}

// acceptOlder continues a request until it is done. Each step may be retried for callTimeout.
func acceptOlder(ctx context.Context, conn *wire.Conn, req wire.AcceptOlder) error {
	for {
		var next wire.Continued
		step, cancel := context.WithTimeout(ctx, callTimeout)
		err := sleep.Until(step, acceptPause, func() (bool, error) {
			err := wire.Ask(step, conn, wire.KindAcceptOlder, req, &next)
			if errors.Is(err, chunk.ErrNotReady) {
				return false, nil
			}
			return true, err
		})
		cancel()
		if err != nil || next == (wire.Continued{}) {
			return err
		}
		req.After = next.After
	}
}

// discardLastCopies adds the waivers to an operator's command, and applies it.
func (r *reconciler) discardLastCopies(ctx context.Context, c fsm.DiscardLastCopies) error {
	r.placing.Lock()
	defer r.placing.Unlock()
	if err := r.reload(); err != nil {
		return err
	}
	match := func(config chunk.Copyset) bool { return config.Member(c.Chunkserver) != nil }
	err := r.node.Read(ctx, func(state *fsm.State) error {
		if c.Chunkserver == 0 {
			p, err := state.Pool(c.Pool)
			if err != nil {
				return err
			}
			match = func(config chunk.Copyset) bool { return p.Contains(config.ID) }
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		c.Waivers = r.fleet.Waivers(c.Chunkserver, match)
		return nil
	})
	if err != nil {
		return err
	}
	if _, err := r.node.Apply(ctx, c); err != nil {
		return err
	}
	r.log.Warn("an operator gave up the last copies of unreadable blocks", "chunkserver", c.Chunkserver, "pool", c.Pool)
	return r.reload()
}
