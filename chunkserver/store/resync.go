package store

import (
	"context"
	"fmt"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// A member that has missed operations resyncs in four steps. It abandons its history for the
// primary's (Reset), compares its data with the primary's (Survey, Outline, Differ), receives the
// differences (Copy) while it already applies new operations, and becomes whole again (Trust). A
// replica is whole when its data matches its history.
//
// Each part records the LSN of its last change, which limits the comparison. When a whole replica
// abandons its history, its data is correct, or trusted, up to the commit point. A part that
// neither side has changed since then is equal on both. A replica that is not whole keeps its
// previous trusted LSN. Copied parts count as changed at the time of the copy, because a third
// member that returns later may have missed their content.
//
// All this holds only within one history. Reset therefore lowers the trusted LSN to the point up to which the two
// histories are provably equal, and distrusts the replica if it may have forked (package ancestry).
//
// After a metadata restore, a copyset continues from the most advanced whole replica. A replica
// that is not whole may hold later entries of an abandoned history, whose LSNs will be reused, so
// none of its data is trusted. The same goes for a whole replica that has no entry of the last epoch in which
// it was in sync. It may have committed its older entries alone, while a former primary had others in their place.

// Reset discards the copyset's history, which continues after lsn of epoch with exactly the given
// tokens and an empty tail. A member calls it to adopt the primary's history. Layers are unchanged.
// Reset calls done as Append does.
func (s *Store) Reset(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, lsn chunk.LSN, tokens map[chunk.VolumeID]chunk.Token, done func(error)) error {
	return s.journal.Reset(ctx, copyset, epoch, lsn, tokens, done)
}

// Trust records that the replica is whole, because the member is in sync in epoch. It calls done as
// Append does.
func (s *Store) Trust(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, done func(error)) error {
	return s.journal.Trust(ctx, copyset, epoch, done)
}

// Trusted returns the LSN up to which the replica's data is known to be correct. A Reset can only lower it.
func (s *Store) Trusted(copyset chunk.CopysetID) chunk.LSN {
	return s.histories.Trusted(copyset)
}

// Baseline returns the LSN after which a resync must read the parts that either side has changed. If the replica is
// distrusted, other parts may differ too, so the resync must also compare the digests of all layers.
func (s *Store) Baseline(copyset chunk.CopysetID) (lsn chunk.LSN, distrusted bool) {
	trust := s.histories.Trust(copyset)
	return trust.Baseline(), trust.Distrusted()
}

// Whole returns 0 if the replica's data does not match its history. Otherwise it returns the last
// epoch in which the member was in sync, or a lower bound if an older version, which did not record
// the epoch, wrote the state.
func (s *Store) Whole(copyset chunk.CopysetID) chunk.Epoch {
	return s.histories.Whole(copyset)
}

// Copy sets a part to the state that c describes, in order with appended entries, and calls done as
// Append does. If c omits a block that the store does not have, done receives [chunk.ErrNotReady]
// and nothing changes. The caller must have verified c, and must not modify it before done is
// called.
func (s *Store) Copy(ctx context.Context, copyset chunk.CopysetID, c *chunk.Copy, done func(error)) error {
	return s.Install(ctx, copyset, []chunk.Copy{*c}, done)
}

// Drop deletes the copyset's history and layers, and retains only its promised epoch. The space is
// freed as after a purge. Drop calls done as Append does.
func (s *Store) Drop(ctx context.Context, copyset chunk.CopysetID, done func(error)) error {
	return s.journal.Drop(ctx, copyset, done)
}

// Survey lists, in order, up to limit chunks of a copyset that follow after. The result is empty
// only at the end. Parts changed after LSN trusted are marked as fresh.
func (s *Store) Survey(copyset chunk.CopysetID, after chunk.Ref, limit int, trusted chunk.LSN) ([]chunk.Survey, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	for {
		refs, err := s.index.ChunksOf(copyset, after, limit)
		if refs = withoutShadows(refs); err != nil || len(refs) == 0 {
			return nil, err
		}
		var chunks []chunk.Survey
		for _, ref := range refs {
			layers, err := s.survey(ref, trusted)
			if err != nil {
				return nil, err
			}
			if len(layers) > 0 {
				chunks = append(chunks, chunk.Survey{Ref: ref, Layers: layers})
			}
		}
		if len(chunks) > 0 {
			return chunks, nil
		}
		after = refs[len(refs)-1] // all of these were purged meanwhile
	}
}

// Outline summarizes a part. Corrupt blocks count as absent.
func (s *Store) Outline(of chunk.Part) (chunk.Outline, error) {
	p, content, wrong, err := s.readPart(of)
	if isLost(err) { // equal to no part, so that the primary sends its own
		return chunk.Outline{Data: 1, Hashes: make([]chunk.Hash, 1)}, nil
	}
	if err != nil {
		return chunk.Outline{}, err
	}
	for m := wrong; m != 0; m &= m - 1 {
		s.markUnreadable(chunk.LayerID{Ref: of.Ref, Seq: of.Seq}, int(of.Part)*chunk.PartBlocks+bits.TrailingZeros64(m))
	}
	o := chunk.Outline{Data: p.Data &^ wrong, Zero: p.Zero}
	for m := o.Data; m != 0; m &= m - 1 {
		o.Hashes = append(o.Hashes, chunk.HashBlock(blockOf(content, bits.TrailingZeros64(m))))
	}
	if content != nil {
		buffer.Give(content)
	}
	return o, nil
}

// Differ returns the Copy that makes a replica with outline theirs equal to this one, and whether
// they differ. The part must not change meanwhile. Differ returns a [DamageError] if a block is
// corrupt. The Copy's Content is nil or comes from package buffer, to which the caller may return it.
func (s *Store) Differ(of chunk.Part, theirs chunk.Outline) (chunk.Copy, bool, error) {
	p, content, wrong, err := s.readPart(of)
	if err == nil && wrong != 0 {
		err = s.damagedAt(chunk.LayerID{Ref: of.Ref, Seq: of.Seq}, int(of.Part)*chunk.PartBlocks+bits.TrailingZeros64(wrong))
	}
	if err != nil {
		return chunk.Copy{}, false, err
	}
	c, differs := difference(of, p, content, 0, theirs)
	return c, differs, nil
}

// Remains is like Differ, for a part whose corrupt blocks or lost record no replica can repair. It
// marks the blocks as lost in the Copy, with checksum 0 if that is unknown too.
func (s *Store) Remains(of chunk.Part, theirs chunk.Outline) (chunk.Copy, bool, error) {
	p, content, wrong, err := s.readPart(of)
	if isLost(err) {
		p, content, wrong, err = s.readRemains(of)
	}
	if err != nil {
		return chunk.Copy{}, false, err
	}
	c, differs := difference(of, p, content, wrong, theirs)
	return c, differs, nil
}

// difference takes over content, which comes from readPart.
func difference(of chunk.Part, p layer.Part, content []byte, lost uint64, theirs chunk.Outline) (c chunk.Copy, differs bool) {
	c = chunk.Copy{Part: of, Data: p.Data, Zero: p.Zero, Lost: lost}
	for m := p.Data; m != 0; m &= m - 1 {
		in := bits.TrailingZeros64(m)
		bit := uint64(1) << in
		if lost&bit != 0 {
			c.LostSums = append(c.LostSums, p.Sums[in])
			continue
		}
		if theirs.Data&bit != 0 && theirs.Hashes[bits.OnesCount64(theirs.Data&(bit-1))] == chunk.HashBlock(blockOf(content, in)) {
			continue
		}
		c.Sent |= bit
		c.Sums = append(c.Sums, p.Sums[in])
	}
	c.Content = gather(content, c.Sent)
	return c, c.Sent != 0 || c.Data != theirs.Data || c.Zero != theirs.Zero
}

// gather returns some blocks of a part without gaps, and takes over the part's pooled content.
func gather(content []byte, blocks uint64) (some []byte) {
	if blocks == allBlocks || content == nil {
		return content
	}
	defer buffer.Give(content)
	if blocks != 0 {
		some = buffer.Take(bits.OnesCount64(blocks) * chunk.BlockSize)[:0]
	}
	for ; blocks != 0; blocks &= blocks - 1 {
		some = append(some, blockOf(content, bits.TrailingZeros64(blocks))...)
	}
	return some
}

// Block returns the verified content of one block of a layer, to repair another replica.
func (s *Store) Block(ref chunk.Ref, seq chunk.Seq, block int) ([]byte, error) {
	if block < 0 || block >= chunk.Blocks {
		return nil, fmt.Errorf("%w: block %d of a chunk", chunk.ErrInvalid, block)
	}
	of := chunk.Part{Ref: ref, Seq: seq, Part: uint8(block / chunk.PartBlocks)}
	p, content, wrong, err := s.readPart(of)
	bit := uint64(1) << (block % chunk.PartBlocks)
	switch {
	case err != nil:
		return nil, err
	case p.Data&bit == 0:
		return nil, fmt.Errorf("%w: %v has no data in block %d", chunk.ErrInvalid, chunk.LayerID{Ref: ref, Seq: seq}, block)
	case wrong&bit != 0:
		return nil, s.damagedAt(chunk.LayerID{Ref: ref, Seq: seq}, block)
	}
	return blockOf(content, block%chunk.PartBlocks), nil
}

// readPart reads a part's metadata and content, and returns a bitmap of the blocks that do not
// match their checksums. content is nil if the part has no data, and otherwise comes from package
// buffer.
func (s *Store) readPart(of chunk.Part) (p layer.Part, content []byte, wrong uint64, err error) {
	if err := s.Err(); err != nil {
		return p, nil, 0, err
	}
	return s.readFrom(of, s.entry)
}
