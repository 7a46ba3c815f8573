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

// Finding is a problem that a check or scrub found.
type Finding struct {
	Ref    chunk.Ref // volume 0 for the whole store
	Seq    chunk.Seq
	Block  int // -1 for the whole layer
	Reason string
}

func (f Finding) String() string {
	if f.Ref.Volume == 0 {
		return f.Reason
	}
	if f.Block < 0 {
		return fmt.Sprintf("%v: %s", chunk.LayerID{Ref: f.Ref, Seq: f.Seq}, f.Reason)
	}
	return fmt.Sprintf("block %d of %v: %s", f.Block, chunk.LayerID{Ref: f.Ref, Seq: f.Seq}, f.Reason)
}

// Check verifies every block on disk against its checksum, and the layer files against the
// metadata. It passes each problem to report, and returns an error only if the check itself fails.
// It may run concurrently with any other method.
func (s *Store) Check(ctx context.Context, report func(Finding)) error {
	if err := s.Checkpoint(ctx); err != nil {
		return err
	}
	return s.check(ctx, report, unpaced)
}

func (s *Store) check(ctx context.Context, report func(Finding), pace func(context.Context, int) error) error {
	volumes, err := s.Volumes()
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

func (s *Store) checkVolume(ctx context.Context, volume chunk.VolumeID, report func(Finding), pace func(context.Context, int) error) error {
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
	indices, err := s.Chunks([]chunk.VolumeID{volume})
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
func (s *Store) orphaned(ctx context.Context, id chunk.LayerID) (bool, error) {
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
func (s *Store) ownsFile(id chunk.LayerID) (bool, error) {
	s.applying.Lock()
	defer s.applying.Unlock()
	return s.layers.Owns(id)
}

// checkChunk verifies the blocks of one chunk, and calls pace after each part.
func (s *Store) checkChunk(ctx context.Context, ref chunk.Ref, report func(Finding), pace func(context.Context, int) error) error {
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

// unpaced is a pace function without a rate limit.
func unpaced(ctx context.Context, _ int) error { return ctx.Err() }

// checkPart verifies the blocks of one part and returns their number. A mismatch may come from a
// concurrent write, so mismatched blocks are reread under the chunk's lock. Operations therefore
// wait for a disk read only where there is corruption. Findings are reported after the unlock,
// because report may repair them.
func (s *Store) checkPart(id chunk.LayerID, i int, report func(Finding)) (looked int, err error) {
	looked, wrong, err := s.verifyBlocks(id, i, ^uint64(0), func(Finding) {})
	if err != nil || wrong == 0 {
		return looked, err
	}
	var found []Finding
	lock := s.lock(id.Ref.Index)
	_, _, err = s.verifyBlocks(id, i, wrong, func(f Finding) { found = append(found, f) })
	lock.Unlock()
	for _, f := range found {
		report(f)
	}
	return looked, err
}

// verifyBlocks verifies the blocks of part i that are in mask. It returns the number verified and a
// bitmap of the corrupt ones.
func (s *Store) verifyBlocks(id chunk.LayerID, i int, mask uint64, report func(Finding)) (looked int, wrong uint64, err error) {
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
