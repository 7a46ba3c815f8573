package chunkserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// If no in-sync replica can read some blocks, a stale one may still have them. Its version is current in
// two cases:
//
//   - It has the checksum that the current record specifies (repair.go).
//   - The record is lost, and both sides vouch for it. The stale replica vouches that its entry is as it
//     was at its trusted LSN. The primary vouches that the layer had no later change before the loss, and
//     has the blocks that were written after the loss.
//
// A layer's sequence number and age prove nothing, because a delayed write or a flatten can change any
// layer. So in all other cases the stale replica only retains its version, which no read returns unless
// an operator accepts it.

// continueAfter is how long a request that works through chunks runs before it returns its progress.
const continueAfter = time.Second

// peekOlder sends an older state of some parts to another member.
func (s *Server) peekOlder(r *wire.Request) {
	var req wire.PeekOlder
	_, err := r.Decode(s.ctx, &req)
	if err == nil && (len(req.Parts) == 0 || slices.ContainsFunc(req.Parts, outsideChunk)) {
		err = fmt.Errorf("%w: request for no parts, or for one outside the chunk", chunk.ErrInvalid)
	}
	c := s.targetCopyset(r, req.Copyset, err)
	if c == nil {
		return
	}
	r.Go(func(ctx context.Context) {
		read := c.unchangedParts
		if req.Retained {
			read = c.retainedPart
		}
		reply, err := read(ctx, &req)
		if err != nil {
			r.Refuse(err)
			return
		}
		r.Reply(nil, reply.Append(nil))
	})
}

func outsideChunk(of chunk.Part) bool { return of.Part >= chunk.Parts }

// unchangedParts returns the first few parts of req as they were at the trusted LSN. The replica must be
// on the primary's stream: its trusted LSN is then in the primary's history.
func (c *copyset) unchangedParts(ctx context.Context, req *wire.PeekOlder) (reply wire.PeekedParts, err error) {
	if err := cmp.Or(c.checkPulling(req.Epoch), c.awaitVisible(ctx, req.Epoch)); err != nil {
		return reply, err
	}
	reply.Until = c.server.store.Trusted(c.id)
	bytes := 0
	for _, of := range req.Parts[:min(len(req.Parts), resync.MaxPullParts)] {
		copied, err := c.server.store.Unchanged(of, reply.Until)
		if err != nil {
			return reply, err
		}
		reply.Copies = append(reply.Copies, copied)
		bytes += copied.EncodedLen()
		if bytes >= resync.MaxPullBytes {
			break
		}
	}
	return reply, c.checkPulling(req.Epoch)
}

// checkPulling returns an error unless this member is on the primary's stream in the given epoch.
func (c *copyset) checkPulling(epoch chunk.Epoch) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, current, _, pulling := c.core.Pulling(); !pulling || current != epoch {
		return fmt.Errorf("%w: the resync of epoch %d is not running", chunk.ErrNotReady, epoch)
	}
	return nil
}

// retainedPart returns the retained version of the first part of req.
func (c *copyset) retainedPart(_ context.Context, req *wire.PeekOlder) (wire.PeekedParts, error) {
	copied, trusted, err := c.server.store.Retained(req.Parts[0])
	return wire.PeekedParts{Copies: []chunk.Copy{copied}, Until: trusted}, err
}

// copyUnchanged restores lost entries from a syncing member. It copies only those that neither that member
// nor this one has changed since the member's trusted LSN.
func (r *restoration) copyUnchanged(ctx context.Context, id chunk.ChunkserverID, lost store.Lost) error {
	for parts := lostParts(r.ref, lost); len(parts) > 0; {
		asked := parts[:min(len(parts), resync.MaxPullParts)]
		reply, err := r.call(ctx, id, wire.KindPeekOlder, wire.PeekOlder{Peek: r.peek, Parts: asked}, asked)
		if err != nil {
			return err
		}
		gaps, err := r.gapsOf(reply.Copies)
		if err != nil {
			return err
		}
		if lost, err = r.server.store.Lost(r.ref); err != nil { // read this after the gaps, so that it covers every loss in them
			return err
		}
		changed := func(of chunk.Part) bool { return lost.At[of.Seq] > reply.Until }
		var copies []chunk.Copy
		for i, c := range reply.Copies {
			if !changed(c.Part) && fillGaps(&c, gaps[i], gaps[i].Unknown) {
				copies = append(copies, c)
			}
		}
		if err := r.install(ctx, wire.PeekedParts{Copies: copies}); err != nil {
			return err
		}
		parts = slices.DeleteFunc(parts[len(reply.Copies):], changed)
	}
	return nil
}

// lostParts lists the lost parts of a chunk, by layer and position.
func lostParts(ref chunk.Ref, lost store.Lost) (parts []chunk.Part) {
	for _, seq := range slices.Sorted(maps.Keys(lost.Parts)) {
		for m := lost.Parts[seq]; m != 0; m &= m - 1 {
			parts = append(parts, chunk.Part{Ref: ref, Seq: seq, Part: uint8(bits.TrailingZeros64(m))})
		}
	}
	return parts
}

// gapsOf returns the local gaps in the part of each copy.
func (r *restoration) gapsOf(copies []chunk.Copy) (gaps []store.Gaps, err error) {
	gaps = make([]store.Gaps, len(copies))
	for i := 0; i < len(copies) && err == nil; i++ {
		gaps[i], err = r.server.store.Gaps(copies[i].Part)
	}
	return gaps, err
}

// fillGaps changes c so that it supplies only the wanted blocks, and keeps the local state of the others.
// It reports whether c supplies any.
func fillGaps(c *chunk.Copy, local store.Gaps, wanted uint64) bool {
	var sums [chunk.PartBlocks]uint32
	supplied := wanted &^ c.Lost
	for i, m := 0, c.Lost; m != 0; i, m = i+1, m&(m-1) {
		if sum := c.LostSums[i]; sum != 0 && m&-m&wanted&local.Unknown != 0 { // the checksum permits a repair
			sums[bits.TrailingZeros64(m)], supplied = sum, supplied|m&-m
		}
	}
	omit(c, ^supplied)
	c.Data = c.Data&supplied | (local.Data|local.Unknown)&^supplied
	c.Zero = c.Zero&supplied | local.Zero&^supplied
	c.Lost, c.LostSums = c.Lost&supplied|local.Unknown&^supplied, nil
	for m := c.Lost; m != 0; m &= m - 1 {
		c.LostSums = append(c.LostSums, sums[bits.TrailingZeros64(m)])
	}
	return supplied != 0
}

// fill replaces the unreadable blocks of a part with those that reply has.
func (r *restoration) fill(ctx context.Context, reply wire.PeekedParts) error {
	c := &reply.Copies[0]
	gaps, err := r.server.store.Gaps(c.Part)
	if err != nil || !fillGaps(c, gaps, gaps.Unreadable()) {
		return err
	}
	return r.install(ctx, reply)
}

// copyReadable replaces the unreadable blocks of a part with those of in-sync members, whatever their
// checksums. The checksums differ only if a member has accepted older blocks.
func (r *restoration) copyReadable(ctx context.Context, of chunk.Part) error {
	for _, id := range r.partners(chunk.InSync) {
		reply, err := r.fetch(ctx, id, []chunk.Part{of})
		if err == nil {
			err = r.fill(ctx, reply)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// copyRetained replaces the unreadable blocks of a part with the newest versions that this member or
// another in-sync one retains. The other members then copy them from the primary.
func (r *restoration) copyRetained(ctx context.Context, of chunk.Part) error {
	req := wire.PeekOlder{Peek: r.peek, Parts: []chunk.Part{of}, Retained: true}
	own, err := r.retainedPart(ctx, &req)
	if err != nil {
		return err
	}
	versions := []wire.PeekedParts{own}
	for _, id := range r.partners(chunk.InSync) {
		reply, err := r.call(ctx, id, wire.KindPeekOlder, req, req.Parts)
		if err != nil {
			return err
		}
		versions = append(versions, reply)
	}
	slices.SortStableFunc(versions, func(a, b wire.PeekedParts) int { return cmp.Compare(b.Until, a.Until) })
	for _, v := range versions {
		if err := r.fill(ctx, wire.PeekedParts{Copies: v.Copies}); err != nil {
			return err
		}
	}
	return nil
}

// acceptOlder makes the unreadable blocks of a volume readable, as far as older versions are retained.
// The leader sends it to the primary, and then to the secondaries. If the leader is interrupted, the
// secondaries still copy the primary's version when they next try to repair the blocks.
func (s *Server) acceptOlder(ctx context.Context, req wire.AcceptOlder) (wire.Continued, error) {
	c := s.known(req.Copyset)
	if c == nil || c.inSyncEpoch() == 0 {
		return wire.Continued{}, errNotInSync
	}
	damaged, _, err := s.store.Damaged()
	if err != nil {
		return wire.Continued{}, err
	}
	refs := slices.DeleteFunc(damaged[c.id], func(ref chunk.Ref) bool { return ref.Volume != req.Volume || ref.Compare(req.After) <= 0 })
	next, err := workThrough(refs, func(ref chunk.Ref) error { return c.acceptChunk(ctx, ref) })
	if err == nil && next == (wire.Continued{}) {
		err = s.publishDamage(ctx)
	}
	return next, err
}

// workThrough calls fn for some chunks, until it fails or continueAfter has passed.
func workThrough(refs []chunk.Ref, fn func(chunk.Ref) error) (wire.Continued, error) {
	began := time.Now()
	for _, ref := range refs {
		if err := fn(ref); err != nil || time.Since(began) > continueAfter {
			return wire.Continued{After: ref}, err
		}
	}
	return wire.Continued{}, nil
}

// acceptChunk is acceptOlder for one chunk. It first makes a last attempt to get the current blocks.
func (c *copyset) acceptChunk(ctx context.Context, ref chunk.Ref) error {
	if err := c.repairChunk(ctx, ref); err != nil || c.serving.Load() == 0 {
		return err
	}
	gaps, err := c.server.store.ChunkGaps(ref)
	if err != nil || len(gaps) == 0 {
		return err
	}
	c.server.log.Warn("accepting older blocks", "chunk", ref)
	if err := c.advanceHistory(ctx); err != nil {
		return err
	}
	return c.restoreWith(ctx, ref, func(r *restoration) error {
		for _, g := range gaps {
			if err := r.copyRetained(ctx, g.Part); err != nil {
				return err
			}
		}
		_, err := c.server.store.Lost(ref) // the store stops counting the records as unrepaired
		return err
	})
}

// advanceHistory orders an operation that changes nothing, and waits for its acknowledgment. Copies count as
// changed by the last operation, so a resync of any member that is stale by now compares the later ones.
func (c *copyset) advanceHistory(ctx context.Context) error {
	epoch := chunk.Epoch(c.serving.Load())
	return c.await(ctx, func(t replica.Ticket) replica.Event {
		return replica.Submit{Ticket: t, Epoch: epoch, Op: chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: math.MaxUint64}}}
	})
}

// repairChunk attempts to restore and repair all known gaps of a chunk. It is no error if no replica has
// their content.
func (c *copyset) repairChunk(ctx context.Context, ref chunk.Ref) error {
	if err := c.restore(ctx, ref); failed(err) {
		return err
	}
	gaps, err := c.server.store.ChunkGaps(ref)
	for _, g := range gaps {
		for m := g.Corrupt; m != 0; m &= m - 1 {
			block := &store.DamageError{Ref: ref, Seq: g.Seq, Block: int(g.Part.Part)*chunk.PartBlocks + bits.TrailingZeros64(m)}
			if err := c.server.repair(ctx, block); failed(err) {
				return err
			}
		}
	}
	return err
}

// failed reports whether a repair has failed. It does not count as a failure that no replica has the data.
func failed(err error) bool { return err != nil && !errors.Is(err, chunk.ErrDamaged) }
