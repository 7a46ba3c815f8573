package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// adopt assigns members to orphaned copysets after a metadata restore. It first seals the replicas
// on all chunkservers against earlier epochs.
func (r *reconciler) adopt(ctx context.Context) error {
	var orphans, unstarted []chunk.Copyset
	var waiting error // why some pools cannot resume yet
	present := make(map[chunk.Member]*wire.Conn)
	awaited, outdone, beyond := 0, false, chunk.Epoch(0)
	err := r.node.ReadLocal(func(state *fsm.State) (err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		for id, s := range r.connected() {
			present[chunk.Member{Chunkserver: id, Incarnation: s.Chunkserver.Incarnation}] = s.conn
		}
		awaited = state.Awaited()
		orphans, waiting = r.fleet.Sealable(state)
		unstarted = r.fleet.Unstarted(state)
		outdone, beyond, err = r.fleet.Seek(state)
		return err
	})
	if err != nil {
		return err
	}
	if outdone {
		r.log.Info("the cluster was restored before: advancing counters past the chunkservers' epochs")
		again := fsm.Revive{Time: fsm.Beyond(uint64(beyond), rand.Uint64()), Chunkservers: awaited}
		if _, err := r.node.Apply(ctx, again); err != nil {
			return fmt.Errorf("advance counters past the chunkservers' epochs: %w", err)
		}
		r.wake()
		return nil
	}
	if len(unstarted) > 0 {
		if err := r.commit(ctx, unstarted); err != nil {
			return err
		}
		r.wake() // for the other orphans
		return nil
	}
	found, err := seal(ctx, present, orphans)
	if errors.Is(err, chunk.ErrStaleEpoch) {
		return fmt.Errorf("%w: chunkservers have newer epochs than the metadata. If the clock was behind during the restore, correct it and restore again", err)
	}
	if err != nil {
		return err
	}
	var next []chunk.Copyset
	missing := r.node.ReadLocal(func(state *fsm.State) (err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		next, err = r.fleet.Resume(state, orphans, found)
		return err
	})
	return errors.Join(waiting, missing, r.commit(ctx, next))
}

// seal makes chunkservers reject the current epochs of copysets, and returns where each replica's
// history ends.
func seal(ctx context.Context, present map[chunk.Member]*wire.Conn, copysets []chunk.Copyset) (map[chunk.CopysetID]map[chunk.Member]wire.Sealed, error) {
	request := wire.Seal{Epochs: make(map[chunk.CopysetID]chunk.Epoch)}
	found := make(map[chunk.CopysetID]map[chunk.Member]wire.Sealed)
	for _, config := range copysets {
		request.Epochs[config.ID] = config.Epoch + 1
		found[config.ID] = make(map[chunk.Member]wire.Sealed)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	members := slices.Collect(maps.Keys(present))
	var mu sync.Mutex
	err := parallel(ctx, len(members), len(members), func(ctx context.Context, i int) error {
		var ends []wire.Sealed
		if err := wire.Ask(ctx, present[members[i]], wire.KindSeal, request, &ends); err != nil {
			return fmt.Errorf("seal at chunkserver %d: %w", members[i].Chunkserver, err)
		}
		mu.Lock()
		defer mu.Unlock()
		for _, end := range ends {
			if copies := found[end.Copyset]; copies != nil {
				copies[members[i]] = end
			}
		}
		return nil
	})
	return found, err
}
