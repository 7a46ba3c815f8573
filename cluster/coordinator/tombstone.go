package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// fsm/tombstone.go explains which copysets get tombstones, and when.

// finishMove stores the first tombstones after a swap, and then admits the volume's clients.
func (l *leader) finishMove(ctx context.Context, id chunk.VolumeID) error {
	var v fsm.Volume
	var ranges []chunk.CopysetRange
	var record chunk.Liveness
	err := l.node.ReadLocal(func(state *fsm.State) (err error) {
		v, err = state.VolumeByID(id)
		if old, err := state.VolumeByID(v.Replaces); err == nil { // otherwise its purge has stored them
			ranges = append(ranges, state.RangeOf(old))
		}
		ranges, record = append(ranges, state.RangeOf(v)), state.Liveness(v)
		return err
	})
	if err != nil || v.Replaces == 0 {
		return err
	}
	t := chunk.Tombstone{Volume: v.First, Successor: id, Range: ranges[len(ranges)-1]}

	// The target lacks the snapshots that were deleted before their copy. Restored metadata that adopts it may still list them.
	if err := l.chunkservers.storeLivenessInAny(ctx, t.Range, record); err != nil {
		return err
	}
	for _, r := range ranges {
		if err := l.chunkservers.storeTombstoneInAny(ctx, r, t); err != nil {
			return err
		}
	}
	if _, err := l.node.Apply(ctx, fsm.FinishMove{Volume: id}); err != nil {
		return err
	}
	l.gateways.unpause(v.First)
	l.spaces.remeasure(id, v.Replaces)
	l.log.Info("moved", "volume", v.Path, "pool", v.Pool)
	return nil
}

// remeasure schedules the measurement of volumes whose owner has changed.
func (s *spaces) remeasure(ids ...chunk.VolumeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ledger.MarkStale(ids...)
}

// storeTombstoneInAny stores t in at least one copyset of a range. A client is waiting, so it tries several
// at once.
func (cs *chunkservers) storeTombstoneInAny(ctx context.Context, r chunk.CopysetRange, t chunk.Tombstone) error {
	stored := errors.New("stored") // stops the other attempts
	err := parallel(ctx, r.Count, jobWidth, func(ctx context.Context, i int) error {
		if cs.storeTombstone(ctx, r.First+chunk.CopysetID(i), t) == nil {
			return stored
		}
		return nil
	})
	if err == stored {
		return nil
	}
	return fmt.Errorf("%w: none of the copysets %v has stored the tombstone of volume %d", wire.ErrUnavailable, r, t.Volume)
}

// storeTombstone stores t in a copyset. A current member may miss it, but then misses the purge too,
// whose repetition stores it again.
func (cs *chunkservers) storeTombstone(ctx context.Context, copyset chunk.CopysetID, t chunk.Tombstone) error {
	return cs.retryOnPrimary(ctx, copyset, chunk.OpPurge, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
		for _, op := range t.Ops() {
			request := wire.Submit{Copyset: copyset, Epoch: epoch, Op: op}
			_, err := primary.Call(ctx, wire.KindSubmit, request.AppendHead(nil), nil)
			if err != nil && !errors.Is(err, chunk.ErrFenced) { // by the tombstone of a later move
				return err
			}
		}
		return nil
	})
}

// storeTombstones precedes the purge of a moved volume in a copyset. The tombstone of its ID makes reads fail,
// and that of its first ID leads metadata of any age to the successor.
func (p *purging) storeTombstones(ctx context.Context, copyset chunk.CopysetID) error {
	v := p.job.Volume
	if !v.Superseded() {
		return nil
	}
	for _, id := range slices.Compact([]chunk.VolumeID{v.FirstID(), v.ID}) {
		t := v.Tombstone
		t.Volume = id
		if err := p.chunkservers.storeTombstone(ctx, copyset, t); err != nil {
			return err
		}
	}
	return nil
}

// recordTombstones commits the tombstones of a registering chunkserver that are news to restored metadata.
func (cs *chunkservers) recordTombstones(ctx context.Context, past *wire.Past) error {
	if past == nil || past.Tombstones == nil {
		return nil
	}
	var news fsm.RecordTombstones
	err := cs.node.ReadLocal(func(state *fsm.State) error {
		for _, t := range *past.Tombstones {
			if state.Revived() > 0 && state.Supersedes(t) {
				news.Tombstones = append(news.Tombstones, t)
			}
		}
		return nil
	})
	if err == nil && len(news.Tombstones) > 0 {
		_, err = cs.node.Apply(ctx, news)
	}
	return err
}

// adoptMove adopts the successor of a volume, if the chunkservers have all of its range.
func (l *leader) adoptMove(ctx context.Context, c fsm.AdoptMove) error {
	var t chunk.Tombstone
	err := l.node.Read(ctx, func(state *fsm.State) error {
		v, err := state.Volume(fsm.Root, c.Path)
		if err != nil || !v.Superseded() {
			return err
		}
		t = v.Tombstone
		// A copyset of which no chunkserver has a record would start empty; see fleet.Unstarted.
		if _, unknown := state.PoolOf(t.Range.First); unknown != nil && !l.chunkservers.haveRecords(t.Range) {
			return &fsm.Error{Kind: fsm.BadStatus, Detail: fmt.Sprintf("some of the drives to which %s was moved are not connected: start their nodes", c.Path)}
		}
		return state.CheckAdoptionIsSafe(v)
	})
	if err != nil || t.Successor == 0 {
		return err
	}
	l.reconciler.placing.Lock()
	defer l.reconciler.placing.Unlock()
	if _, err := l.node.Apply(ctx, c); err != nil {
		return err
	}
	l.spaces.remeasure(t.Successor)
	return l.reconciler.reload()
}

// haveRecords reports whether each copyset of a range was reported by a connected chunkserver.
func (cs *chunkservers) haveRecords(r chunk.CopysetRange) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	recorded := make(map[chunk.CopysetID]bool)
	for _, s := range cs.fleet.Sessions() {
		for _, c := range s.Said.Recorded() {
			if r.Contains(c.ID) {
				recorded[c.ID] = true
			}
		}
	}
	return len(recorded) == r.Count
}
