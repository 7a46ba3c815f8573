package store

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// suspicious is a store with corrupt blocks, which a peer repairs unless away is set.
type suspicious struct {
	client
	disk *vfstest.Disk
	away atomic.Bool
}

// open opens the store, killed if it was open.
func (s *suspicious) open(t *testing.T) {
	t.Helper()
	if s.Store != nil {
		s.disk.Kill(s.Store)
	}
	opts := onDisk(s.disk)
	opts.ScrubBytes = 16 << 20
	opts.Damaged = func(f Finding) {
		if !s.away.Load() {
			must(t, s.Repair(f.Ref, f.Seq, f.Block, filled(1, 1)))
		}
	}
	s.Store = mustOpen(t, "", opts)
}

func (s *suspicious) damage(t *testing.T, index uint32, block int) {
	s.corrupt(t, s.disk, chunk.Ref{Volume: 1, Index: index}, 1, block)
}

func (s *suspicious) expect(t *testing.T, suspect bool, left uint64) {
	t.Helper()
	if at := s.Scrub(); at.Suspect != suspect || at.Left != left {
		t.Errorf("suspect %t, %d blocks left; want %t, %d", at.Suspect, at.Left, suspect, left)
	}
}

// The first corrupt block, however it is found, starts full scrubs that repeat until a pass is
// clean.
func TestSuspectDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &suspicious{disk: vfstest.NewDisk()}
		s.open(t)
		for index := range uint32(4) {
			s.must(t, writeOp(chunk.Ref{Volume: 1, Index: index}, 1, 0, filled(8, 1)))
		}
		must(t, s.Checkpoint(t.Context())) // or a replay would write them again
		time.Sleep(time.Hour)
		s.expect(t, false, 0)
		s.damage(t, 0, 3)
		s.damage(t, 2, 5)
		s.damage(t, 2, 7)
		time.Sleep(time.Hour)
		s.expect(t, false, 0) // no read has found them yet

		s.away.Store(true)
		err := s.ReadAt(head(1), ref10, make([]byte, 8*chunk.BlockSize), 0)
		if !errors.Is(err, ErrDamaged) {
			t.Fatalf("read: %v", err)
		}
		time.Sleep(time.Second)
		s.expect(t, true, 3)
		s.open(t)
		s.expect(t, true, 3)
		time.Sleep(2 * 7 * 24 * time.Hour)
		s.expect(t, true, 3)

		s.away.Store(false)
		time.Sleep(2 * time.Hour) // twice the longest pause between repairs
		s.expect(t, false, 0)
		must(t, s.ReadAt(head(1), ref10, make([]byte, 8*chunk.BlockSize), 0))
		s.open(t)
		s.expect(t, false, 0)
	})
}

// A disk stays suspect across a restart, even if all its blocks were repaired just before.
func TestSuspicionOutlastsRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &suspicious{disk: vfstest.NewDisk()}
		s.open(t)
		s.must(t, writeOp(ref10, 1, 0, filled(8, 1)))
		must(t, s.Checkpoint(t.Context()))
		time.Sleep(time.Minute)
		s.damage(t, 0, 3)
		s.away.Store(true)
		if err := s.ReadAt(head(1), ref10, make([]byte, 8*chunk.BlockSize), 0); !errors.Is(err, ErrDamaged) {
			t.Fatalf("read: %v", err)
		}
		must(t, s.Repair(ref10, 1, 3, filled(1, 1)))
		must(t, s.Checkpoint(t.Context()))
		before := s.Scrub()
		s.open(t)
		if at := s.Scrub(); !at.Suspect {
			t.Errorf("%+v after %+v", at, before)
		}
		time.Sleep(time.Minute)
		s.expect(t, false, 0)
	})
}

// Unrepairable blocks do not cause continuous scrubbing.
func TestUnrepairableBlocksSlowTheScrub(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &suspicious{disk: vfstest.NewDisk()}
		s.open(t)
		s.must(t, writeOp(ref10, 1, 0, filled(8, 1)))
		must(t, s.Checkpoint(t.Context()))
		time.Sleep(time.Minute)
		s.damage(t, 0, 3)
		s.away.Store(true)
		if err := s.ReadAt(head(1), ref10, make([]byte, 8*chunk.BlockSize), 0); !errors.Is(err, ErrDamaged) {
			t.Fatalf("read: %v", err)
		}
		time.Sleep(24 * time.Hour)
		s.expect(t, true, 1)
		if at := s.Scrub(); at.Blocks < 8*24 || at.Blocks > 8*26 {
			t.Errorf("%d blocks were scrubbed in a day", at.Blocks)
		}
		s.must(t, writeOp(ref10, 1, 3, filled(1, 1)))
		time.Sleep(2 * time.Hour)
		s.expect(t, false, 0)
	})
}

// A known corrupt block is a gap, and its repair is retried. That of a shadow is not, because no other replica has it.
// A chunk whose records are complete again is forgotten.
func TestRetryOfRepairs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var retried []chunk.Ref
		r := newRig(t, func(o *Options) { o.Damaged = func(f Finding) { retried = append(retried, f.Ref) } })
		for _, ref := range []chunk.Ref{ref10, {Volume: 2 | shadowBit}} {
			r.apply(writeOp(ref, 1, 0, filled(8, 1)))
			r.save()
			r.corrupt(t, r.disk, ref, 1, 3)
			r.scrubber.MarkDamaged(layerOf(ref, 1), 3)
		}
		r.scrubber.MarkMissing(chunk.LayerID{Ref: ref10}, -1)
		if gaps, err := r.Gaps(partOf(layerOf(ref10, 1), 0)); gaps.Corrupt != 1<<3 || err != nil {
			t.Errorf("gaps %+v, %v", gaps, err)
		}

		time.Sleep(time.Minute)
		must(t, r.retry(t.Context()))
		if left := r.Scrub().Left; left != 2 || !slices.Equal(retried, []chunk.Ref{ref10}) {
			t.Errorf("retried the repair of %v, and %d blocks are left", retried, left)
		}
	})
}
