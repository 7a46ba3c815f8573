package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A member of a copyset that has missed operations leaves its history for
// that of the primary (Reset), compares what both have (Survey, Outline,
// Differ), takes in what differs (Copy) while it already executes new
// operations, and is whole again (Trust).
//
// What need not be compared is known by the LSN of the last change of a part.
// When a copyset that is whole leaves its history, its content is right as of
// the commit point: up to there it is trusted. A part that was changed by no
// later operation here, nor at the primary, is the same at both. A copyset
// that is not whole is trusted up to where it was before; and what has been
// copied meanwhile counts as changed just now, as a third member that returns
// later may have missed what it shows.
//
// After a restore of the metadata, a copyset goes on from the whole copy that reaches furthest.
// One that is not whole may have more, of a history that is given up, and whose LSNs are used
// again. So nothing of it is trusted from then on.

// Reset forgets where the history of the copyset ended and lets it go on
// behind lsn of epoch, with these tokens and no others: for a member that joins
// a history or has to leave its own. Layers stay as they are; there is no tail
// afterwards. done as for Append.
func (s *Store) Reset(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, lsn chunk.LSN, tokens map[chunk.VolumeID]chunk.Token, done func(error)) error {
	return s.journal.Reset(ctx, copyset, epoch, lsn, tokens, done)
}

// Trust says that what is here of the copyset is what its history says, as the member is in
// sync in epoch. done as for Append.
func (s *Store) Trust(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, done func(error)) error {
	return s.journal.Trust(ctx, copyset, epoch, done)
}

// Trusted returns the LSN up to which a copyset is trusted, or would be if it left its
// history now.
func (s *Store) Trusted(copyset chunk.CopysetID) chunk.LSN {
	s.histories.mu.Lock()
	defer s.histories.mu.Unlock()
	h := s.histories.of(copyset)
	if h.whole != 0 {
		return h.commit
	}
	return h.trusted
}

// Whole returns 0 if what is here of the copyset is not what its history says. Else it is the
// last epoch in which the member was in sync, or an earlier one: an earlier version has not
// noted which.
func (s *Store) Whole(copyset chunk.CopysetID) chunk.Epoch {
	s.histories.mu.Lock()
	defer s.histories.mu.Unlock()
	return s.histories.of(copyset).whole
}

// Copy makes a part of a layer what c says, in order with what is appended.
// done as for Append; its error is [chunk.ErrNotReady], and nothing was changed,
// if a block that c does not bring is not here. c must not be changed before
// done, and its content must match its sums: the caller has verified them.
func (s *Store) Copy(ctx context.Context, copyset chunk.CopysetID, c *chunk.Copy, done func(error)) error {
	if err := c.Validate(); err != nil {
		return err
	}
	return s.journal.Copy(ctx, copyset, c, done)
}

// Drop forgets the copyset: its history, but for what it has promised, and its
// layers, whose space is freed like that of purged ones. done as for Append.
func (s *Store) Drop(ctx context.Context, copyset chunk.CopysetID, done func(error)) error {
	return s.journal.Drop(ctx, copyset, done)
}

// replace executes a copy. What it does not bring must be here.
func (s *Store) replace(c *chunk.Copy, by layer.Stamp) error {
	id := chunk.LayerID{Ref: c.Ref, Seq: c.Seq}
	defer s.lock(c.Ref.Index).Unlock()
	has, err := s.layers.Part(id, int(c.Part.Part))
	if err != nil {
		return err
	}
	if missing := c.Data &^ c.Sent &^ c.Lost &^ has.Data; missing != 0 {
		return fmt.Errorf("%w: copy of %v without the blocks %x, which are not here", ErrNotReady, c.Part, missing)
	}
	if err := s.writeSent(id, c); err != nil {
		return err
	}
	if err := s.layers.Replace(c, by); err != nil {
		return err
	}
	for m := c.Lost; m != 0; m &= m - 1 { // it is to be put right as soon as somebody is back who has it
		s.scrubber.met(id, int(c.Part.Part)*chunk.PartBlocks+bits.TrailingZeros64(m))
	}
	return nil
}

// writeSent puts the blocks that a copy brings into the layer's file. The chunk must be
// locked.
func (s *Store) writeSent(id chunk.LayerID, c *chunk.Copy) error {
	if c.Sent == 0 {
		return nil
	}
	file, err := s.files.Writing(id)
	if err != nil {
		return err
	}
	defer s.files.Wrote(file)
	content := c.Content
	return layer.InPart(int(c.Part.Part), c.Sent).Runs(func(first, n int) error {
		run := content[:n*chunk.BlockSize]
		content = content[len(run):]
		return file.Write(run, first)
	})
}

// Survey tells which chunks of a copyset have layers: those behind after, in
// order, at most limit, and none only if there are none. Of their parts it
// tells which operations behind trusted have changed.
func (s *Store) Survey(copyset chunk.CopysetID, after chunk.Ref, limit int, trusted chunk.LSN) ([]chunk.Survey, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	for {
		refs, err := s.layers.ChunksOf(copyset, after, limit)
		if err != nil || len(refs) == 0 {
			return nil, err
		}
		var chunks []chunk.Survey
		for _, ref := range refs {
			layers, err := s.layers.Survey(ref, trusted)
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
		after = refs[len(refs)-1] // all of these have vanished meanwhile
	}
}

// Outline tells what a part has. A block that is damaged counts as not there.
func (s *Store) Outline(of chunk.Part) (chunk.Outline, error) {
	p, content, wrong, err := s.readPart(of)
	if err != nil {
		return chunk.Outline{}, err
	}
	for m := wrong; m != 0; m &= m - 1 {
		s.scrubber.met(chunk.LayerID{Ref: of.Ref, Seq: of.Seq}, int(of.Part)*chunk.PartBlocks+bits.TrailingZeros64(m))
	}
	o := chunk.Outline{Data: p.Data &^ wrong, Zero: p.Zero}
	for m := o.Data; m != 0; m &= m - 1 {
		o.Hashes = append(o.Hashes, chunk.HashBlock(blockOf(content, bits.TrailingZeros64(m))))
	}
	return o, nil
}

// Differ returns what somebody who has theirs must be copied to have the same
// as is here; false if that is nothing. Nobody may be changing the part. The
// error is a [DamageError] if a block that is needed is damaged.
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

// Remains is Differ for when nobody has what is damaged here: that is lost to the member that gets the copy, too.
func (s *Store) Remains(of chunk.Part, theirs chunk.Outline) (chunk.Copy, bool, error) {
	p, content, wrong, err := s.readPart(of)
	if err != nil {
		return chunk.Copy{}, false, err
	}
	c, differs := difference(of, p, content, wrong, theirs)
	return c, differs, nil
}

func difference(of chunk.Part, p layer.Part, content []byte, lost uint64, theirs chunk.Outline) (c chunk.Copy, differs bool) {
	c = chunk.Copy{Part: of, Data: p.Data, Zero: p.Zero, Lost: lost}
	for m := p.Data; m != 0; m &= m - 1 {
		in := bits.TrailingZeros64(m)
		bit, block := uint64(1)<<in, blockOf(content, in)
		if lost&bit != 0 {
			c.LostSums = append(c.LostSums, p.Sums[in])
			continue
		}
		if theirs.Data&bit != 0 && theirs.Hashes[bits.OnesCount64(theirs.Data&(bit-1))] == chunk.HashBlock(block) {
			continue
		}
		c.Sent |= bit
		c.Sums = append(c.Sums, p.Sums[in])
		c.Content = append(c.Content, block...)
	}
	return c, c.Sent != 0 || c.Data != theirs.Data || c.Zero != theirs.Zero
}

// readPart reads the blocks of a part, and tells which of them don't match
// their checksums.
func (s *Store) readPart(of chunk.Part) (p layer.Part, content []byte, wrong uint64, err error) {
	id := chunk.LayerID{Ref: of.Ref, Seq: of.Seq}
	if p, content, wrong, err = s.tryPart(id, int(of.Part)); err != nil || wrong == 0 {
		return p, content, wrong, err
	}
	// It may have changed between the looks at metadata and file.
	defer s.lock(of.Ref.Index).Unlock()
	return s.tryPart(id, int(of.Part))
}

func (s *Store) tryPart(id chunk.LayerID, i int) (p layer.Part, content []byte, wrong uint64, err error) {
	if err := s.Err(); err != nil {
		return p, nil, 0, err
	}
	if p, err = s.layers.Part(id, i); err != nil || p.Data == 0 {
		return p, nil, 0, err
	}
	content = make([]byte, chunk.PartSize)
	for _, spot := range p.Spots() {
		err := s.salvage(id, i, spot, content)
		if errors.Is(err, fs.ErrNotExist) {
			wrong |= spot.Blocks
		} else if err != nil {
			return p, nil, 0, fmt.Errorf("read %v: %w", id, err)
		}
	}
	for m := p.Data; m != 0; m &= m - 1 {
		in := bits.TrailingZeros64(m)
		if chunk.Checksum(blockOf(content, in)) != p.Sums[in] {
			wrong |= 1 << in
		}
	}
	return p, content, wrong, nil
}

// salvage reads blocks of part i of a layer, which lie together, into the content of the part.
// Those that can't be read don't match their checksums then. A whole slot goes past the cache.
func (s *Store) salvage(id chunk.LayerID, i int, spot layer.Spot, content []byte) error {
	if spot.Slot != 0 && spot.Blocks == ^uint64(0) && vfs.IsWhole(content) && s.files.ReadPast(spot.Slot, content) == nil {
		return nil
	}
	file, err := s.reading(id, spot.Slot)
	if err != nil {
		return err
	}
	defer s.files.Release(file)
	return layer.InPart(i, spot.Blocks).Runs(func(first, n int) error {
		off := (first - i*chunk.PartBlocks) * chunk.BlockSize
		file.Salvage(content[off:off+n*chunk.BlockSize], first)
		return nil
	})
}

// Block returns the content of a block of a layer, for somebody whose copy is
// damaged.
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
