package chunkserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// An in-sync member restores lost index records from other members, and stays in sync meanwhile. Taking
// it out for a resync would not do: it may have the only intact record of another range.

// maxRestoreAttempts bounds the attempts at one chunk that purges or shared blocks interrupt.
const maxRestoreAttempts = 8

var (
	errInterrupted = fmt.Errorf("%w: the chunk changed while it was restored", chunk.ErrNotReady)
	errUnshared    = fmt.Errorf("%w: the blocks that a copy shares are not here", chunk.ErrNotReady)
)

// restore restores the lost records of a chunk. It returns [chunk.ErrDamaged] only if every in-sync
// and syncing member has replied, and some records are still lost.
func (c *copyset) restore(ctx context.Context, ref chunk.Ref) (err error) {
	share := true
	for range maxRestoreAttempts {
		err = c.restoreOnce(ctx, ref, share)
		if lost, ok := lostRecord(err); ok && lost.Ref.Volume < ref.Volume {
			share = c.restore(ctx, lost.Ref) == nil // it has blocks that ref shares
		} else if errors.Is(err, errUnshared) {
			share = false
		} else if !errors.Is(err, errInterrupted) {
			return err
		}
	}
	return errInterrupted
}

// restoreOnce makes one attempt, if any record of the chunk is lost.
func (c *copyset) restoreOnce(ctx context.Context, ref chunk.Ref, share bool) error {
	if lost, err := c.server.store.Lost(ref); err != nil || len(lost.Parts) == 0 {
		return err
	}
	return c.restoreWith(ctx, ref, func(r *restoration) error {
		r.share = share
		return r.askMembers(ctx)
	})
}

// restoreWith calls fn with a restoration of a chunk. A copyset runs only one restoration at a time.
func (c *copyset) restoreWith(ctx context.Context, ref chunk.Ref, fn func(*restoration) error) error {
	if err := c.restoring.Acquire(ctx, 1); err != nil {
		return err
	}
	defer c.restoring.Release(1)
	w, err := c.watch(ctx, func(other chunk.Ref) bool { return other == ref })
	if err != nil {
		return err
	}
	defer c.unwatch(w)
	return fn(&restoration{copyset: c, watch: w, peek: w.Peek, ref: ref})
}

// askMembers asks one member after the other, until no record of the chunk is lost.
func (r *restoration) askMembers(ctx context.Context) error {
	s := r.server
	lost, err := s.store.Lost(r.ref)
	if err != nil || len(lost.Parts) == 0 {
		return err
	}
	var unanswered error
	inSync := r.partners(chunk.InSync)
	for _, id := range append(inSync, r.partners(chunk.Syncing)...) {
		var err error
		if slices.Contains(inSync, id) {
			err = r.copyFrom(ctx, id, lost)
		} else {
			err = r.copyUnchanged(ctx, id, lost)
		}
		_, local := lostRecord(err)
		switch {
		case local, errors.Is(err, errInterrupted), errors.Is(err, errUnshared):
			return err
		case err != nil:
			unanswered = fmt.Errorf("%w: restore the index records of chunk %v from chunkserver %d: %v", chunk.ErrNotReady, r.ref, id, err)
		}
		if lost, err = s.store.Lost(r.ref); err != nil {
			return err
		}
		if len(lost.Parts) == 0 {
			s.restored.Add(1)
			s.log.Warn("index records restored", "chunk", r.ref, "from", id)
			return nil
		}
	}
	if unanswered != nil {
		return unanswered
	}
	return fmt.Errorf("%w: no replica has the lost index records of chunk %v", chunk.ErrDamaged, r.ref)
}

// A restoration is one attempt to restore the records of a chunk.
type restoration struct {
	*copyset
	watch *watch
	peek  wire.Peek
	ref   chunk.Ref
	share bool
}

// copyFrom copies the lost parts from one member.
func (r *restoration) copyFrom(ctx context.Context, id chunk.ChunkserverID, lost store.Lost) error {
	s, req := r.server, wire.PeekLayers{Peek: r.peek, Chunks: []chunk.Ref{r.ref}}
	var theirs wire.PeekedLayers
	if err := s.callPeer(ctx, id, wire.KindPeekLayers, req, &theirs); err != nil {
		return err
	}
	ours, err := s.layers(&req)
	if err != nil {
		return err
	}
	if len(theirs.Chunks) != 1 {
		return fmt.Errorf("chunkserver %d listed %d chunks, want 1", id, len(theirs.Chunks))
	}
	for parts := partsToRestore(lost, ours[0], theirs.Chunks[0]); len(parts) > 0; {
		reply, err := r.fetch(ctx, id, parts[:min(len(parts), resync.MaxPullParts)])
		if err != nil {
			return err
		}
		if err := r.install(ctx, reply); err != nil {
			return err
		}
		parts = parts[len(reply.Copies):]
	}
	if len(theirs.LostAt) == 0 {
		return nil
	}
	// The local entries that are still lost now have every change that the member's entries have. If the
	// member lost its entries at an earlier LSN, that LSN applies here too, and more stale replicas can then
	// supply the blocks. Request the LSNs again, in case the member has lost more meanwhile.
	var after wire.PeekedLayers
	if err := s.callPeer(ctx, id, wire.KindPeekLayers, req, &after); err != nil {
		return err
	}
	return s.store.Backdate(r.ref, lost.At, after.LostAt)
}

// partsToRestore returns the parts to copy, by position. If the peer has the record of a lost part,
// they include that position in all other layers, because a purge cannot tell what a lost entry hid.
// Those come first, so that a crash leaves the position marked as lost.
func partsToRestore(lost store.Lost, ours, theirs chunk.Survey) (parts []chunk.Part) {
	has, unknown := make(map[chunk.Seq]uint64), make(map[chunk.Seq]uint64)
	for _, l := range ours.Layers {
		has[l.Seq] = l.Parts
	}
	for _, l := range theirs.Layers {
		has[l.Seq] |= l.Parts
		unknown[l.Seq] = l.Fresh
	}
	var restorable uint64
	for seq, positions := range lost.Parts {
		restorable |= positions &^ unknown[seq]
	}
	seqs := slices.Sorted(maps.Keys(has))
	for i := range uint8(chunk.Parts) {
		for _, seq := range seqs {
			if (has[seq]&restorable&^lost.Parts[seq])>>i&1 != 0 {
				parts = append(parts, chunk.Part{Ref: ours.Ref, Seq: seq, Part: i})
			}
		}
		for _, seq := range seqs {
			if lost.Parts[seq]>>i&1 != 0 {
				parts = append(parts, chunk.Part{Ref: ours.Ref, Seq: seq, Part: i})
			}
		}
	}
	return parts
}

// fetch returns a member's copies of the first few parts.
func (r *restoration) fetch(ctx context.Context, id chunk.ChunkserverID, parts []chunk.Part) (wire.PeekedParts, error) {
	return r.call(ctx, id, wire.KindPeekParts, wire.PeekParts{Peek: r.peek, Parts: parts, Share: r.share}, parts)
}

// call sends a JSON request to which a member replies with copies of the first few parts.
func (r *restoration) call(ctx context.Context, id chunk.ChunkserverID, kind wire.Kind, request any, parts []chunk.Part) (reply wire.PeekedParts, err error) {
	conn := r.server.link(id)
	if conn == nil {
		return reply, fmt.Errorf("%w: no connection to chunkserver %d", wire.ErrUnavailable, id)
	}
	req, err := json.Marshal(request)
	if err != nil {
		return reply, err
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	b, err := conn.Call(ctx, kind, req, nil)
	if err != nil {
		return reply, err
	}
	reply, err = wire.ParsePeekedParts(b)
	n := len(reply.Copies)
	if err != nil || n == 0 || n > len(parts) || !slices.EqualFunc(reply.Copies, parts[:n], func(c chunk.Copy, p chunk.Part) bool { return c.Part == p }) {
		return reply, fmt.Errorf("chunkserver %d sent other parts than requested: %v", id, err)
	}
	return reply, nil
}

// install stores a member's copies, except for the blocks that were written since the watch began.
func (r *restoration) install(ctx context.Context, reply wire.PeekedParts) error {
	s, bytes := r.server, 0
	copies := slices.DeleteFunc(slices.Clone(reply.Copies), isUnknown)
	if len(copies) == 0 {
		return nil
	}
	for i := range copies {
		bytes += len(copies[i].Content)
		if err := s.checkShares(&copies[i]); err != nil {
			return err
		}
	}
	if err := s.store.Admit(bytes); err != nil {
		return err
	}
	stored := make(chan error, 1)
	err := r.whenPassed(ctx, r.watch, reply.Until, func() error {
		changed := cmp.Or(r.watch.changes[r.ref], new(change))
		for i := range copies {
			if changed.reshaped || !keepWritten(&copies[i], changed.written[copies[i].Part]) {
				return errInterrupted
			}
		}
		return s.store.Install(s.ctx, r.id, copies, func(err error) { stored <- err })
	})
	if err != nil {
		return err
	}
	err = <-stored // the store always calls done
	if errors.Is(err, chunk.ErrNotReady) {
		return errUnshared
	}
	s.copied.Add(uint64(bytes))
	r.restoredBytes.Add(uint64(bytes))
	return err
}

// isUnknown reports whether the sender of c has lost the part's record too, and knows none of its
// blocks. See [store.Store.Remains].
func isUnknown(c chunk.Copy) bool { return slices.Equal(c.LostSums, make([]uint32, chunk.PartBlocks)) }

// checkShares returns a [store.LostError] if c shares blocks whose local record is lost.
func (s *Server) checkShares(c *chunk.Copy) error {
	for _, share := range c.Shared {
		if _, err := s.store.DataBlocks(chunk.Part{Ref: share.From.Ref, Seq: share.From.Seq, Part: c.Part.Part}); err != nil {
			return err
		}
	}
	return nil
}

// keepWritten changes c so that it leaves the written blocks as they are. It reports false if some of
// them are lost or shared in c.
func keepWritten(c *chunk.Copy, written writtenBlocks) bool {
	blocks := written.data | written.zero
	if blocks&(c.Lost|c.SharedBlocks()) != 0 {
		return false
	}
	omit(c, blocks)
	c.Data = c.Data&^blocks | written.data
	c.Zero = c.Zero&^blocks | written.zero
	return true
}
