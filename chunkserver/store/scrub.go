package store

import (
	"context"
	"errors"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Scrub is the state of a store's scrub.
type Scrub struct {
	Began time.Time // start of the current or last pass; zero before the first
	Next  chunk.Ref // next chunk of the current pass; volume 0 between passes

	Done    float64 // completed fraction of the current pass, by volumes; 1 between passes
	Blocks  uint64  // blocks verified since Open
	Damaged uint64  // corrupt blocks among them

	Suspect bool   // corruption was found, and no full pass has been clean since
	Left    uint64 // known corrupt or missing blocks that are not yet repaired

	Found time.Time // when corruption was last found; zero if none was since Open
}

// Scrub returns the state of the scrub.
func (s *Store) Scrub() Scrub { return Scrub(s.scrubber.State()) }

// errorPause is the delay before a pass resumes after an error.
const errorPause = time.Minute

// runScrub runs scrub passes until the store stops.
func (s *Store) runScrub() {
	ctx := s.untilClosed()
	var ended time.Time
	for {
		if s.Scrub().Next.Volume == 0 {
			if s.scrubber.AwaitPass(ctx, ended, s.retry) != nil {
				return
			}
			s.scrubber.BeginPass()
		}
		err := s.scrub(ctx)
		if ctx.Err() != nil || s.failure() != nil {
			return
		}
		if err != nil {
			s.log.Error("scrub interrupted", "err", err)
			if sleep.For(ctx, errorPause) != nil {
				return
			}
			continue
		}
		ended = time.Now()
		at := s.Scrub()
		s.log.Info("scrub pass complete", "blocks", at.Blocks, "damaged", at.Damaged, "left", at.Left)
	}
}

// scrub runs the current pass to its end. Volumes created meanwhile wait for the next pass.
func (s *Store) scrub(ctx context.Context) error {
	if err := s.meta.KV().Check(ctx.Err); err != nil {
		return err
	}
	volumes, err := s.index.Volumes()
	if err != nil {
		return err
	}
	s.scrubber.Adjust(uint64(s.index.Distinct())*chunk.BlockSize + s.storedBytes()/blocksPerIndexBlock)
	next, verified := s.Scrub().Next, newVerifiedBlocks(paceOfRecords(s.scrubber.Pace))
	for i, volume := range volumes {
		if volume < next.Volume {
			continue
		}
		indices, err := s.Chunks([]chunk.VolumeID{volume})
		if err != nil {
			return err
		}
		for j, index := range indices {
			ref := chunk.Ref{Volume: volume, Index: index}
			if volume == next.Volume && index < next.Index {
				continue
			}
			if s.recoveryOf(ref) == awaitsResync { // no peer may have the old content of its overwritten blocks
				continue
			}
			done := (float64(i) + float64(j)/float64(len(indices))) / float64(len(volumes))
			s.scrubber.Advance(ref, done)
			if err := s.checkInPass(ctx, ref, verified, s.damage, s.scrubber.Pace); err != nil {
				return err
			}
			if err := s.retry(ctx); err != nil {
				return err
			}
		}
	}
	s.scrubber.EndPass()
	return s.scrubber.Save()
}

// damage records and reports a finding of the scrub.
func (s *Store) damage(f Finding) {
	id := chunk.LayerID{Ref: f.Ref, Seq: f.Seq}
	switch {
	case f.Ref.Volume == 0:
		s.record(f)
	case f.Block < 0, // the index has reported the record if it was lost on this disk
		s.isMissing(id, f.Block), s.recoveryOf(f.Ref) != recovered:
		s.scrubber.MarkMissing(id, f.Block)
	default:
		s.record(f)
	}
	if !isShadow(f.Ref.Volume) { // ReleaseRetained gives up a corrupt block of a shadow
		s.notify(f)
	}
}

// record logs and counts a finding, and makes the disk suspect.
func (s *Store) record(f Finding) {
	s.log.Error("damage found", "where", f)
	s.scrubber.CountFinding()
	s.scrubber.MarkDamaged(chunk.LayerID{Ref: f.Ref, Seq: f.Seq}, f.Block)
}

// notify passes a finding to Options.Damaged, which attempts a repair.
func (s *Store) notify(f Finding) {
	if s.opts.Damaged != nil {
		s.opts.Damaged(f)
	}
}

// retry attempts the outstanding repairs again, if their backoff has expired.
func (s *Store) retry(ctx context.Context) error {
	for _, b := range s.scrubber.Due() {
		if volume := b.Layer.Ref.Volume; volume == 0 || isShadow(volume) { // no other replica has these
			continue
		}
		if b.Index < 0 {
			_, _ = s.Lost(b.Layer.Ref) // forgets the chunk if a copy has restored it
			continue
		}
		_, err := s.Block(b.Layer.Ref, b.Layer.Seq, b.Index)
		var damage *DamageError
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.As(err, &damage):
			s.notify(Finding{b.Layer.Ref, b.Layer.Seq, b.Index, "still damaged"})
		case err == nil || errors.Is(err, chunk.ErrInvalid): // overwritten or deleted
			s.scrubber.MarkRepaired(b.Layer, b.Index)
		}
	}
	return nil
}
