package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

func (s *legacy) check(ctx context.Context, report func(Finding), pace func(context.Context, int) error) error {
	volumes, err := s.layers.Volumes()
	if err != nil {
		return err
	}
	found, strange, err := s.files.Volumes()
	if err != nil {
		return fmt.Errorf("check: %w", err)
	}
	for _, name := range strange {
		report(Finding{Block: -1, Reason: fmt.Sprintf("unexpected directory %s", name)})
	}
	volumes = append(volumes, found...)
	slices.Sort(volumes)
	for _, volume := range slices.Compact(volumes) {
		if err := s.checkVolume(ctx, volume, report, pace); err != nil {
			return err
		}
	}
	return nil
}

func (s *legacy) checkVolume(ctx context.Context, volume chunk.VolumeID, report func(Finding), pace func(context.Context, int) error) error {
	layers, strange, err := s.files.Layers(volume)
	if err != nil {
		return fmt.Errorf("check: %w", err)
	}
	for _, name := range strange {
		report(Finding{Ref: chunk.Ref{Volume: volume}, Block: -1, Reason: fmt.Sprintf("unexpected file %q", name)})
	}
	for _, id := range layers {
		if orphaned, err := s.orphaned(ctx, id); errors.Is(err, ErrDamaged) {
			continue // the chunk's metadata is corrupt, which checkChunk reports
		} else if err != nil {
			return err
		} else if orphaned {
			report(Finding{id.Ref, id.Seq, -1, "file of a layer that does not exist"})
		}
	}
	indices, err := s.layers.Chunks([]chunk.VolumeID{volume})
	if err != nil {
		return err
	}
	for _, index := range indices {
		ref := chunk.Ref{Volume: volume, Index: index}
		if err := s.checkChunk(ctx, ref, report, pace); err != nil {
			return err
		}
	}
	return nil
}

// orphaned reports whether a layer has a file although it has neither data nor blocks waiting
// to be freed.
func (s *legacy) orphaned(ctx context.Context, id chunk.LayerID) (bool, error) {
	if owned, err := s.ownsFile(id); owned || err != nil {
		return false, err
	}
	// A checkpoint may be about to delete the file, or may have deleted it since it was listed.
	if err := s.lockCheckpoint(ctx); err != nil {
		return false, err
	}
	defer s.unlockCheckpoint()
	if owned, err := s.ownsFile(id); owned || err != nil {
		return false, err
	}
	if pending, err := s.layers.Needless(); slices.Contains(pending, id) || err != nil {
		return false, err
	}
	links, err := s.files.Owners(id)
	return links > 0, err
}

// ownsFile reports whether the layer has data, or blocks to free at the next checkpoint. It
// holds applying because a write creates the file before it updates the metadata.
func (s *legacy) ownsFile(id chunk.LayerID) (bool, error) {
	s.applying.Lock()
	defer s.applying.Unlock()
	return s.layers.Owns(id)
}

// checkChunk verifies the blocks of one chunk, and calls pace after each part.
func (s *legacy) checkChunk(ctx context.Context, ref chunk.Ref, report func(Finding), pace func(context.Context, int) error) error {
	if err := s.Err(); err != nil {
		return err
	}
	layers, err := s.layers.Layers(ref)
	if errors.Is(err, ErrDamaged) {
		report(Finding{Ref: ref, Block: -1, Reason: err.Error()})
		return nil
	}
	if err != nil {
		return err
	}
	for _, l := range layers {
		if !l.Sound {
			report(Finding{ref, l.Seq, -1, "the digest is not that of the blocks"})
		}
	}
	for _, l := range layers {
		for i := range chunk.Parts {
			looked, err := s.checkPart(chunk.LayerID{Ref: ref, Seq: l.Seq}, i, report)
			if err != nil {
				return err
			}
			if err := pace(ctx, looked); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkPart verifies the blocks of one part and returns their number. A mismatch may come from a
// concurrent write, so mismatched blocks are reread under the chunk's lock. Operations therefore
// wait for a disk read only where there is corruption. Findings are reported after the unlock,
// because report may repair them.
func (s *legacy) checkPart(id chunk.LayerID, i int, report func(Finding)) (looked int, err error) {
	looked, wrong, err := s.verifyBlocks(id, i, ^uint64(0), func(Finding) {})
	if err != nil || wrong == 0 {
		return looked, err
	}
	var found []Finding
	lock := s.lock(id.Ref.Index)
	_, _, err = s.verifyBlocks(id, i, wrong, func(f Finding) { found = append(found, f) })
	lock.Unlock()
	if s.retired() {
		return looked, nil // the blocks may have moved
	}
	for _, f := range found {
		report(f)
	}
	return looked, err
}

// verifyBlocks verifies the blocks of part i that are in mask. It returns the number verified and a
// bitmap of the corrupt ones.
func (s *legacy) verifyBlocks(id chunk.LayerID, i int, mask uint64, report func(Finding)) (looked int, wrong uint64, err error) {
	if err := s.Err(); err != nil {
		return 0, 0, err
	}
	p, err := s.layers.Part(id, i)
	p.Data &= mask
	if err != nil || p.Data == 0 {
		return 0, 0, err
	}
	found := func(in int, reason string) {
		wrong |= 1 << in
		report(Finding{id.Ref, id.Seq, i*chunk.PartBlocks + in, reason})
	}
	for _, spot := range p.Spots() {
		file, err := s.reading(id, spot.Slot)
		if vfs.WantsDescriptor(err) {
			return 0, 0, fmt.Errorf("read %v: %w", id, err)
		}
		if err != nil {
			reason := err.Error()
			if errors.Is(err, fs.ErrNotExist) {
				reason = "the file of the layer is missing"
			}
			found(bits.TrailingZeros64(spot.Blocks), reason)
			continue
		}
		file.Uncache(i*chunk.PartBlocks, chunk.PartBlocks)
		content := make([]byte, chunk.BlockSize)
		for m := spot.Blocks; m != 0; m &= m - 1 {
			in := bits.TrailingZeros64(m)
			if err := file.Read(content, i*chunk.PartBlocks+in); err != nil {
				found(in, err.Error())
			} else if chunk.Checksum(content) != p.Sums[in] {
				found(in, "content does not match the checksum")
			}
			looked++
		}
		s.files.Release(file)
	}
	return looked, wrong, nil
}
