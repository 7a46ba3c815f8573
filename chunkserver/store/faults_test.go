package store

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// After an I/O error nothing is acknowledged, every call returns the cause, and acknowledged writes
// survive a restart.
func TestFailureIsFinal(t *testing.T) {
	t.Parallel()
	for failing, fault := range map[string]error{
		"sync journal": vfstest.ErrFault, "write journal": vfstest.ErrFault,
		"write slots": vfstest.ErrFault, "sync slots": vfstest.ErrFault, "write index": vfstest.ErrFault, "sync index": vfstest.ErrFault,
		"write index.db": unix.EPERM,
	} {
		t.Run(failing, func(t *testing.T) {
			t.Parallel()
			d := vfstest.NewDisk()
			s := mustOpen(t, "", onDisk(d))
			c := &client{Store: s}
			c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
			d.Fail(failing)
			err := c.do(writeOp(ref10, 2, 0, filled(1, 2)))
			acked := err == nil
			if acked {
				err = s.Checkpoint(context.Background())
			}
			if !errors.Is(err, ErrStopped) || !errors.Is(err, fault) {
				t.Fatalf("error %v, want the fault as the end of the store", err)
			}
			select {
			case <-s.Failed():
			default:
				t.Error("Failed is not closed")
			}
			d.Fail("")
			for what, err := range map[string]error{
				"Err":        s.Err(),
				"Append":     c.do(writeOp(ref10, 2, 0, filled(1, 3))),
				"ReadAt":     s.ReadAt(head(1), ref10, make([]byte, chunk.BlockSize), 0),
				"Checkpoint": s.Checkpoint(context.Background()),
			} {
				if !errors.Is(err, ErrStopped) || !errors.Is(err, fault) {
					t.Errorf("%s after the failure: %v", what, err)
				}
			}
			d.Kill(s)
			d.Heal()
			d.Lose(newRand(1))
			c.Store = mustOpen(t, "", onDisk(d))
			got := c.mustRead(t, head(1), 0, 0, 1)
			if acked && got[0] != 2 || got[0] != 1 && got[0] != 2 {
				t.Errorf("after a restart: block of %d", got[0])
			}
		})
	}
}

// A process is killed during a checkpoint, and the power fails after the next Open. That Open must
// not have relied on data that was only in the page cache.
func TestKilledInCheckpoint(t *testing.T) {
	t.Parallel()
	for n := range 6 {
		for seed := range testseed.Range(t, 4) {
			d := vfstest.NewDisk()
			opts := onDisk(d)
			opts.SegmentBytes = 32 << 10
			c := &client{Store: mustOpen(t, "", opts)}
			for c.journal.Last() < 3 {
				c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
			}
			c.Committed(0, c.lsn)
			d.CutAfter(1 + n)
			_ = c.Checkpoint(context.Background())
			d.Kill(c.Store)
			c.Store = mustOpen(t, "", opts)
			d.CutAfter(1)
			c.lsn = lastOf(c.Store, 0).Last
			_ = c.do(writeOp(ref10, 1, 0, filled(1, 1))) // now Close saves nothing
			c.Close()
			d.Lose(newRand(seed))
			s, err := Open("", opts)
			if err != nil {
				t.Fatalf("killed at operation %d, seed %d: %v", n, seed, err)
			}
			c.Store = s
			if got := c.mustRead(t, head(1), 0, 0, 1); !bytes.Equal(got, filled(1, 1)) {
				t.Error("the block is lost")
			}
			must(t, s.Close())
		}
	}
}

// A corrupt block is never returned, whatever the kind of corruption.
func TestDamagedBlocksAreNotReturned(t *testing.T) {
	for name, damage := range map[string]func(d *vfstest.Disk, off int64){
		"flipped bit":   func(d *vfstest.Disk, off int64) { d.Corrupt(files.SlotFile, off+17) },
		"lost write":    func(d *vfstest.Disk, off int64) { d.Poke(files.SlotFile, off, filled(1, 1)) },
		"zeros":         func(d *vfstest.Disk, off int64) { d.Poke(files.SlotFile, off, filled(1, 0)) },
		"another block": func(d *vfstest.Disk, off int64) { d.Poke(files.SlotFile, off, filled(1, 10)) },
		"bad sector":    func(d *vfstest.Disk, off int64) { d.Spoil(files.SlotFile, off/chunk.BlockSize) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := vfstest.NewDisk()
			s := mustOpen(t, "", onDisk(d))
			c := &client{Store: s}
			c.must(t, writeOp(ref10, 1, 1, filled(1, 1)))
			c.must(t, writeOp(ref10, 1, 0, filled(1, 10)))
			c.must(t, writeOp(ref10, 1, 1, filled(2, 11)))
			c.must(t, writeOp(ref10, 2, 1, filled(1, 11))) // as in layer 1, but another place
			must(t, s.Checkpoint(t.Context()))
			at := c.locate(t, ref10, 1, 1)
			must(t, s.Close())
			damage(d, at*chunk.BlockSize)
			s = mustOpen(t, "", onDisk(d))
			old := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
			p := make([]byte, 3*chunk.BlockSize)
			if err := s.ReadAt(old, ref10, p, 0); !errors.Is(err, ErrDamaged) {
				t.Errorf("read over the damaged block: %v", err)
			}
			var findings []Finding
			if err := s.Check(context.Background(), func(f Finding) { findings = append(findings, f) }); err != nil {
				t.Fatal(err)
			}
			if len(findings) != 1 || findings[0].Ref != ref10 || findings[0].Seq != 1 {
				t.Errorf("check found %v", findings)
			}
			if err := s.ReadAt(old, ref10, p[:chunk.BlockSize], 0); err != nil || p[0] != 10 {
				t.Errorf("the block beside it: %v, %v", p[0], err)
			}
			if err := s.ReadAt(head(1), ref10, p, 0); err != nil {
				t.Errorf("a view that does not show the damaged block: %v", err)
			}
		})
	}
}

// Repair accepts a corrupt block's original content, and nothing else.
func TestRepair(t *testing.T) {
	d := vfstest.NewDisk()
	s := mustOpen(t, "", onDisk(d))
	c := &client{Store: s}
	c.must(t, writeOp(ref10, 1, 5, filled(1, 1)))
	c.must(t, zeroOp(ref10, 1, 6, 1))
	must(t, s.Checkpoint(t.Context()))
	c.corrupt(t, d, ref10, 1, 5)
	must(t, s.Close())
	s = mustOpen(t, "", onDisk(d))
	c.Store = s
	for name, err := range map[string]error{
		"other content": s.Repair(ref10, 1, 5, filled(1, 2)),
		"zero block":    s.Repair(ref10, 1, 6, filled(1, 0)),
		"absent block":  s.Repair(ref10, 1, 7, filled(1, 1)),
		"other layer":   s.Repair(ref10, 2, 5, filled(1, 1)),
		"half a block":  s.Repair(ref10, 1, 5, filled(1, 1)[:100]),
		"no block":      s.Repair(ref10, 1, chunk.Blocks, filled(1, 1)),
	} {
		if !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	must(t, s.Repair(ref10, 1, 5, filled(1, 1)))
	for range 2 {
		only := chunk.NewView(1, chunk.Lineage{{From: 1, To: 1}}, nil)
		if got := c.mustRead(t, only, 0, 5, 1); !bytes.Equal(got, filled(1, 1)) {
			t.Error("the repaired block differs")
		}
		must(t, s.Check(context.Background(), func(f Finding) { t.Error(f) }))
		d.Kill(s)
		s = mustOpen(t, "", onDisk(d))
		c.Store = s
	}
}

// In a contiguous run, only the unreadable block counts as corrupt, for reads and for resync, and
// it can be repaired.
func TestUnreadableBlock(t *testing.T) {
	d := vfstest.NewDisk()
	c := &client{Store: mustOpen(t, "", onDisk(d))}
	c.must(t, writeOp(ref10, 1, 2, filled(8, 1)))
	must(t, c.Checkpoint(t.Context()))
	d.Spoil(files.SlotFile, c.locate(t, ref10, 1, 5))
	part := chunk.Part{Ref: ref10, Seq: 1}
	if has, err := c.Outline(part); err != nil || has.Data != 0b1111011100 {
		t.Errorf("outline %b, %v", has.Data, err)
	}
	if got, err := c.Block(ref10, 1, 4); err != nil || !bytes.Equal(got, filled(1, 1)) {
		t.Errorf("the preceding block is unreadable: %v", err)
	}
	_, _, differ := c.Differ(part, chunk.Outline{})
	for what, err := range map[string]error{
		"ReadAt": c.ReadAt(head(1), ref10, make([]byte, 16*chunk.BlockSize), 0),
		"Differ": differ,
	} {
		var damage *DamageError
		if !errors.As(err, &damage) || *damage != (DamageError{ref10, 1, 5}) {
			t.Errorf("%s: %v", what, err)
		}
	}
	must(t, c.Repair(ref10, 1, 5, filled(1, 1)))
	if got := c.mustRead(t, head(1), 0, 2, 8); !bytes.Equal(got, filled(8, 1)) {
		t.Error("the blocks differ")
	}
}

// A full store rejects new writes before they are ordered, applies ordered ones, and can delete
// data.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	d := vfstest.NewDisk()
	opts := onDisk(d)
	opts.ReserveBytes = 2 << 20
	s := mustOpen(t, "", opts)
	d.Leave(4 << 20)
	c := &client{Store: s}
	written := 0
	for s.Admit(16*chunk.BlockSize) == nil {
		c.must(t, writeOp(ref10, 1, written%4096, filled(16, 1)))
		written += 16
		if written > 10000 {
			t.Fatal("the disk never gets full")
		}
	}
	if err := s.Admit(16 * chunk.BlockSize); !errors.Is(err, ErrNoSpace) {
		t.Fatalf("error %v", err)
	}
	full, err := s.Usage()
	if err != nil || full.Used != uint64(written)*chunk.BlockSize {
		t.Errorf("usage %+v, %v; want %d used", full, err, written*chunk.BlockSize)
	}
	c.must(t, writeOp(ref10, 1, 0, filled(16, 2))) // ordered already
	if got := c.mustRead(t, head(1), 0, 0, 1); !bytes.Equal(got, filled(1, 2)) {
		t.Error("read differs")
	}
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: chunk.MaxSeq})
	s.Committed(0, c.lsn)
	if err := s.Checkpoint(context.Background()); err != nil {
		t.Fatal(err)
	}
	if err := s.Admit(written / 2 * chunk.BlockSize); err != nil {
		t.Errorf("after everything was deleted: %v", err)
	}
}

// A store can open, delete and trim on a disk that others have filled to the last byte.
func TestStoreOnFullDisk(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.ReserveBytes = 8 << 20 * reserveShare })
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	r.apply(writeOp(ref10, 1, mib, distinct(1, 40)))
	r.disk.Occupy(true)
	r.disk.Kill(r.Store)
	r.disk.Lose(newRand(1))
	r.Store = mustOpen(t, "", r.opts)
	if err := r.Admit(chunk.BlockSize); !errors.Is(err, ErrNoSpace) {
		t.Errorf("Admit = %v", err)
	}
	r.apply(zeroOp(ref10, 1, 0, mib))
	r.save()
	r.save()
	r.expect(head(1), 0, mib, distinct(1, 40))
	if n := r.allocated(files.SlotFile); n != 40 {
		t.Errorf("%d blocks are allocated", n)
	}
}
