package store

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// A resync may tell a stale replica that some blocks are lost. The replica's own version of them is not
// known to be current, so no read may return it. But it may be the best one left. The replica therefore
// moves it to a shadow of the chunk, where it stays for as long as those blocks are unreadable.
//
// A shadow is a chunk of a volume whose ID has the highest bit set. It is saved, counted, scrubbed and
// dropped like any other, but no view or survey includes it. It has two layers for each of the original.
// One has the retained blocks. The other is a mask of their positions, because an absent block is a
// version too. The LSN of a mask's entry is the one up to which the replica was trusted.

const shadowBit chunk.VolumeID = 1 << 63

func isShadow(volume chunk.VolumeID) bool { return volume&shadowBit != 0 }

// withoutShadows removes the shadows from refs. In ascending order, they follow all other chunks.
func withoutShadows(refs []chunk.Ref) []chunk.Ref {
	return slices.DeleteFunc(refs, func(ref chunk.Ref) bool { return isShadow(ref.Volume) })
}

// counterpart returns the shadow of a chunk, or the chunk of a shadow.
func counterpart(ref chunk.Ref) chunk.Ref {
	return chunk.Ref{Volume: ref.Volume ^ shadowBit, Index: ref.Index}
}

// shadowOf returns the parts that hold the retained blocks of a part, and their mask.
func shadowOf(of chunk.Part) (blocks, mask chunk.Part) {
	ref := counterpart(of.Ref)
	return chunk.Part{Ref: ref, Seq: 2 * of.Seq, Part: of.Part}, chunk.Part{Ref: ref, Seq: 2*of.Seq + 1, Part: of.Part}
}

// retain adds to the shadow the blocks that c is about to replace with lost ones. applying must be held.
func (s *Store) retain(c *chunk.Copy, copyset chunk.CopysetID) error {
	var old index.Entry
	if err := s.shareable(c.Part, c.Lost, &old); err != nil {
		return err
	}
	by := index.Stamp{Copyset: copyset, LSN: s.Trusted(copyset)}
	retained := c.Lost &^ old.Unknown() &^ old.Unstored()
	if by.LSN == 0 { // an absent block may just not have been copied yet
		retained &= old.Data | old.Zero
	}
	for j := range index.Each(retained & old.Data &^ unknownBlocks(c)) {
		if old.Sums[j] == lostSum(c, j) { // the block is current, and stays
			retained &^= 1 << j
		}
	}
	if retained == 0 {
		return nil
	}
	blocks, mask := shadowOf(c.Part)
	err := s.index.Edit(blocks, by, func(entry *index.Entry) error {
		entry.Data, entry.Zero = entry.Data&^retained, entry.Zero&^retained
		entry.SetZero(old.Zero & retained)
		for j := range index.Each(old.Data & retained) {
			entry.Set(j, old.Locations[j], old.Sums[j])
		}
		return nil
	})
	if err != nil {
		return err
	}
	return s.setZero(mask, retained, by)
}

// retained returns the blocks of a part that have a retained version, and the LSN up to which it is
// correct.
func (s *Store) retained(of chunk.Part) (blocks uint64, trusted chunk.LSN, err error) {
	_, mask := shadowOf(of)
	entry, err := s.entry(mask)
	if isLost(err) {
		return 0, 0, nil
	}
	return entry.Zero, entry.LSN, err
}

// Retained returns the older version of a part that a resync has replaced with lost blocks, and the LSN
// up to which it is correct. The state of all other blocks is unknown, as in [Store.Remains].
func (s *Store) Retained(of chunk.Part) (c chunk.Copy, trusted chunk.LSN, err error) {
	blocks, _ := shadowOf(of)
	retained, trusted, err := s.retained(of)
	if err != nil {
		return c, 0, err
	}
	p, content, wrong, err := s.readPart(blocks)
	if isLost(err) {
		return unknownCopy(of), 0, nil
	} else if err != nil {
		return c, 0, err
	}
	unknown := ^retained | wrong
	p.Data, p.Zero = p.Data|unknown, p.Zero&^unknown
	for j := range index.Each(unknown) {
		p.Sums[j] = unknownSum
	}
	c, _ = difference(of, p, content, unknown, chunk.Outline{})
	return c, trusted, nil
}

// unknownCopy returns a copy in which the state of all blocks is unknown.
func unknownCopy(of chunk.Part) chunk.Copy {
	return chunk.Copy{Part: of, Data: allBlocks, Lost: allBlocks, LostSums: make([]uint32, chunk.PartBlocks)}
}

// ReleaseRetained frees the retained versions of blocks that are no longer unreadable, because they
// were restored, overwritten or purged. It also frees those that are corrupt themselves.
func (s *Store) ReleaseRetained(ctx context.Context) error {
	volumes, err := s.index.VolumesFrom(shadowBit)
	if err != nil {
		return err
	}
	for _, volume := range volumes {
		for i, err := range s.index.ChunksWithin([]chunk.VolumeID{volume}, 0, math.MaxUint32) {
			if err := errors.Join(err, ctx.Err()); err != nil {
				return err
			}
			if err := s.releaseShadow(chunk.Ref{Volume: volume, Index: i}); err != nil {
				return err
			}
		}
	}
	return nil
}

// releaseShadow is ReleaseRetained for one shadow.
func (s *Store) releaseShadow(shadow chunk.Ref) error {
	lost, err := s.Lost(shadow)
	if err != nil {
		return err
	}
	layers, _, err := s.index.Survey(shadow, math.MaxUint64)
	if err != nil {
		return err
	}
	for _, l := range layers {
		for i := range index.Each(l.Parts) {
			of := chunk.Part{Ref: counterpart(shadow), Seq: l.Seq / 2, Part: uint8(i)}
			err := s.change(func() error {
				return s.freeing(func() error { return s.release(of, lost.Copyset) })
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// release frees the retained blocks of a part that are no longer needed. No view reads them, so that
// needs no journal record. applying must be held.
func (s *Store) release(of chunk.Part, copyset chunk.CopysetID) error {
	blocks, mask := shadowOf(of)
	var original, older, positions index.Entry
	if err := errors.Join(s.index.Source(of, &original), s.index.Source(blocks, &older), s.index.Source(mask, &positions)); err != nil {
		return err
	}
	corrupt := s.scrubber.CorruptIn(blocks)
	keep := positions.Zero & (original.Unknown() | original.Unstored()) &^ corrupt
	if older.Lost || positions.Lost {
		keep = 0
	}
	for j := range index.Each(keep & original.Unstored() &^ s.scrubber.CorruptIn(of)) { // a restart has forgotten them
		s.scrubber.MarkMissing(chunk.LayerID{Ref: of.Ref, Seq: of.Seq}, int(of.Part)*chunk.PartBlocks+j)
	}
	s.scrubber.MarkReplaced(blocks, corrupt)
	if keep != 0 && keep == positions.Zero {
		return nil
	}
	trim := func(entry *index.Entry) error {
		entry.Data, entry.Zero, entry.Lost = entry.Data&keep, entry.Zero&keep, false
		return nil
	}
	by := index.Stamp{Copyset: copyset}
	return errors.Join(s.index.Edit(blocks, by, trim), s.index.Edit(mask, by, trim))
}
