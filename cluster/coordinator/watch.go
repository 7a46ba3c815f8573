package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// probeTimeout bounds the attempt to connect to a chunkserver that may be dead.
const probeTimeout = time.Second

// probeLost dials the chunkservers whose sessions have ended. A refused connection proves that the
// process is dead, so failover need not wait for the heartbeat timeout.
func (cs *chunkservers) probeLost(ctx context.Context) error {
	cs.mu.Lock()
	lost := cs.fleet.Lost()
	cs.mu.Unlock()
	ids := slices.Collect(maps.Keys(lost))
	return parallel(ctx, len(ids), len(ids), func(ctx context.Context, i int) error {
		if refuses(ctx, lost[ids[i]]) {
			cs.lose(ids[i])
		}
		return nil
	})
}

// refuses reports whether connecting to address fails with ECONNREFUSED.
func refuses(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := wire.DialTCP(ctx, address)
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

// lose records that a chunkserver's process is dead, unless it has reconnected.
func (cs *chunkservers) lose(id chunk.ChunkserverID) {
	cs.mu.Lock()
	gone := cs.fleet.Lose(id)
	cs.mu.Unlock()
	if gone {
		cs.log.Info("chunkserver is down: connection refused", "chunkserver", id)
		cs.wake()
	}
}

// awaitGone waits until a chunkserver counts as failed. It returns an error for a connected one,
// which after removal would just register again under a new ID. A disconnected one may still be
// running and about to reconnect after a leader change.
func (cs *chunkservers) awaitGone(ctx context.Context, id chunk.ChunkserverID) error {
	for {
		cs.mu.Lock()
		connected, gone := false, cs.fleet.Failed(time.Now(), id)
		for s := range cs.sessions { // one that a duplicate has superseded resumes with its next heartbeat
			connected = connected || s.Chunkserver.ID == id
		}
		cs.mu.Unlock()
		switch {
		case connected:
			return &fsm.Error{Kind: fsm.BadStatus, Detail: fmt.Sprintf("chunkserver %d is connected: stop it first", id)}
		case gone:
			return nil
		case sleep.For(ctx, 10*time.Millisecond) != nil:
			return fmt.Errorf("check whether chunkserver %d is running: %w", id, context.Cause(ctx))
		}
	}
}

// markRunning records that this process is running.
func (cs *chunkservers) markRunning() {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.fleet.Stir(time.Now())
}

// clock returns the metadata clock in microseconds, or 0 if the metadata has none yet.
func (cs *chunkservers) clock() uint64 {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.fleet.Clock(time.Now())
}
