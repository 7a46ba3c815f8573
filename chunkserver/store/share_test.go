package store

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

var stride = flag.Int("stride", 2, "in tests of shared files, crash at every Nth disk operation; at least 16 with -short")

func crashStride() int { return weight(*stride, max(*stride, 16)) }

// family is a volume with a snapshot and a clone of that, in a store that loses
// power or is killed now and then.
type family struct {
	client
	disk     *vfstest.Disk
	rng      *rand.Rand
	restarts int
}

var (
	snapshotOf1 = chunk.NewView(1, chunk.NewLineage().Freeze(2), nil)
	flatClone   = head(2)
)

// newFamily creates a fully checkpointed family. The snapshot has blocks 0 to 9, the last in a
// separate layer; the clone has overwritten block 1.
func newFamily(t *testing.T, rng *rand.Rand) *family {
	f := &family{disk: vfstest.NewDisk(), rng: rng}
	f.Store = mustOpen(t, "", shortLived(f.disk))
	f.must(t, writeOp(ref10, 1, 0, filled(10, 1)))
	f.must(t, writeOp(ref10, 2, chunk.Blocks-1, filled(1, 2)))
	f.must(t, writeOp(chunk.Ref{Volume: 2}, 1, 1, filled(1, 3)))
	must(t, f.Checkpoint(context.Background()))
	return f
}

// through does a step, again after each restart that it takes.
func (f *family) through(t *testing.T, step func() error) {
	t.Helper()
	for {
		err := step()
		if err == nil {
			return
		}
		if !f.disk.Lost() {
			t.Fatal(err)
		}
		f.restart(t)
	}
}

func (f *family) restart(t *testing.T) {
	t.Helper()
	for err := vfstest.ErrPowerLoss; err != nil; {
		f.restarts++
		f.Close()
		if f.rng.IntN(2) == 0 {
			f.disk.Killed()
			f.disk.CutAfter(1 + f.rng.IntN(60)) // what was not synced may be lost yet
		} else {
			f.disk.Lose(f.rng)
		}
		var s *Store
		if s, err = Open("", shortLived(f.disk)); err == nil {
			f.Store = s
		} else if !f.disk.Lost() {
			t.Fatal(err)
		}
	}
	f.lsn = lastOf(f.Store, 0).Last
}

func (f *family) flatten(t *testing.T) {
	t.Helper()
	frozen := chunk.NewView(2, chunk.NewLineage().Freeze(1), snapshotOf1)
	for off := uint32(0); off < chunk.Size; off += chunk.MaxOp {
		op := chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Off: off, Len: chunk.MaxOp, Views: []*chunk.View{frozen}}
		f.through(t, func() error { return f.do(op) })
	}
}

func (f *family) purge(t *testing.T, volume chunk.VolumeID) {
	t.Helper()
	f.through(t, func() error {
		return f.do(chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: volume}, UpTo: chunk.MaxSeq})
	})
}

// overwrite gives some of the first blocks of a layer another content, as for a
// member of the copyset that has missed it.
func (f *family) overwrite(id chunk.LayerID, some uint64, content byte) error {
	p, err := f.legacy.layers.Part(id, 0)
	if err != nil {
		return err
	}
	data := filled(bits.OnesCount64(p.Data&some), content)
	c := chunk.Copy{
		Part: chunk.Part{Ref: id.Ref, Seq: id.Seq}, Data: p.Data, Sent: p.Data & some,
		Sums: chunk.Checksums(nil, data), Content: data,
	}
	return await(func(done func(error)) error { return f.Copy(context.Background(), 0, &c, done) })
}

func (f *family) checkpoint(t *testing.T) {
	t.Helper()
	f.through(t, func() error { return f.Checkpoint(context.Background()) })
}

// calm saves everything, and the power stays from here on.
func (f *family) calm(t *testing.T) {
	t.Helper()
	for before := -1; before != f.restarts; { // a restart may let the power go once more
		before = f.restarts
		f.disk.CutAfter(0)
		f.checkpoint(t)
	}
}

// shows compares the first ten blocks of a view, and the last one.
func (f *family) shows(t *testing.T, v *chunk.View, want ...[]byte) {
	t.Helper()
	got := make([]byte, 10*chunk.BlockSize)
	f.through(t, func() error { return f.ReadAt(v, chunk.Ref{Volume: v.Volume()}, got, 0) })
	last := make([]byte, chunk.BlockSize)
	f.through(t, func() error {
		return f.ReadAt(v, chunk.Ref{Volume: v.Volume()}, last, chunk.Size-chunk.BlockSize)
	})
	if !bytes.Equal(got, bytes.Join(want, nil)) || !bytes.Equal(last, filled(1, 2)) {
		t.Errorf("volume %d has the wrong content", v.Volume())
	}
}

// A clone is flattened and shares its parent's files; then one of them is deleted, or both are
// overwritten. A crash is injected at each disk operation. Neither may see the other's data or leak
// space.
func TestSharedFilesThroughLossOfPower(t *testing.T) {
	const all = ^uint64(0)
	base, layer := layerOf(chunk.Ref{Volume: 2}, 0), layerOf(ref10, 1)
	for name, after := range map[string]func(*testing.T, *family){
		"parent deleted": func(t *testing.T, f *family) {
			f.purge(t, 1)
			f.checkpoint(t)
			f.shows(t, flatClone, filled(1, 1), filled(1, 3), filled(8, 1))
		},
		"clone deleted": func(t *testing.T, f *family) {
			f.purge(t, 2)
			f.checkpoint(t)
			f.shows(t, snapshotOf1, filled(10, 1))
		},
		"parent and clone overwritten": func(t *testing.T, f *family) {
			f.checkpoint(t) // a replay of the flattening would copy what comes now
			f.through(t, func() error { return f.overwrite(layer, 1, 4) })
			f.through(t, func() error { return f.overwrite(base, all, 5) })
			f.shows(t, flatClone, filled(1, 5), filled(1, 3), filled(8, 5))
			f.shows(t, snapshotOf1, filled(1, 4), filled(9, 1))
		},
		"clone and parent overwritten": func(t *testing.T, f *family) {
			f.checkpoint(t)
			f.through(t, func() error { return f.overwrite(base, 1, 5) })
			f.through(t, func() error { return f.overwrite(layer, all, 4) })
			f.checkpoint(t)
			f.shows(t, flatClone, filled(1, 5), filled(1, 3), filled(8, 1))
			f.shows(t, snapshotOf1, filled(10, 4))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rng := seeded(t)
			for n, restarts := 1+rng.IntN(crashStride()), 1; restarts > 0 && !t.Failed(); n += crashStride() {
				f := newFamily(t, rng)
				f.disk.CutAfter(n)
				f.flatten(t)
				after(t, f)
				restarts = f.restarts
				f.calm(t)
				if err := wasted(f.disk, f.Store); err != nil {
					t.Error(err)
				}
				must(t, f.Check(context.Background(), func(found Finding) { t.Error(found) }))
				f.purge(t, 1)
				f.purge(t, 2)
				f.checkpoint(t)
				if usage, err := f.Usage(); err != nil || usage.Used != 0 || len(f.disk.Names(files.Dir)) > 0 {
					t.Errorf("after everything was deleted: %+v, %v, %v", usage, err, f.disk.Names(files.Dir))
				}
				must(t, f.Close())
				if t.Failed() {
					t.Logf("the power failed at operation %d", n)
				}
			}
		})
	}
}

// A process is killed while it unshares a layer's file. The next one writes to the file that the
// clone kept, and then the power fails. The layer must not revert to that file.
func TestKilledWhileUnsharing(t *testing.T) {
	t.Parallel()
	for n := rand.IntN(crashStride()); n < 16; n += crashStride() {
		for seed := range uint64(6) {
			f := newFamily(t, newRand(seed))
			f.flatten(t)
			f.checkpoint(t)
			f.disk.CutAfter(1 + n)
			_ = f.overwrite(layerOf(ref10, 1), 1, 4)
			f.disk.Kill(f.Store)
			f.Store = mustOpen(t, "", shortLived(f.disk))
			f.lsn = lastOf(f.Store, 0).Last
			must(t, f.overwrite(layerOf(chunk.Ref{Volume: 2}, 0), ^uint64(0), 5))
			f.disk.CutAfter(1)
			f.Close()
			f.disk.Lose(f.rng)
			f.Store = mustOpen(t, "", shortLived(f.disk))
			if got := f.mustRead(t, snapshotOf1, 0, 1, 9); !bytes.Equal(got, filled(9, 1)) {
				t.Errorf("killed at operation %d, seed %d: the snapshot differs", n, seed)
			}
			must(t, f.Close())
		}
	}
}

// wasted returns an error for unreferenced space in layer files, and for files that were
// modified while shared by several layers.
func wasted(d *vfstest.Disk, s *Store) error {
	if misused := d.Misuses(); len(misused) > 0 {
		return fmt.Errorf("files were changed while other layers had them: %q", misused)
	}
	if e := s.packed.Load(); e != nil {
		return miscounted(e)
	}
	failure := wastedSlots(d, s)
	for name, pages := range d.Unshared() {
		id, ok := files.ParseName(name)
		if !ok {
			continue
		}
		for _, n := range pages {
			has, err := s.legacy.layers.Part(id, int(n/chunk.PartBlocks))
			if failure = errors.Join(failure, err); (has.Data&^has.Apart)>>(n%chunk.PartBlocks)&1 == 0 {
				failure = errors.Join(failure, fmt.Errorf("block %d of %v still takes space", n, id))
			}
		}
	}
	return failure
}

// wastedSlots returns an error for slots that the store has lost track of, and for
// unreferenced space in slots.
func wastedSlots(d *vfstest.Disk, s *Store) error {
	volumes, err := s.Volumes()
	if err != nil {
		return err
	}
	var failure error
	names, data := make(map[slots.ID]int), make(map[slots.ID]uint64)
	for _, volume := range volumes {
		indices, err := s.Chunks([]chunk.VolumeID{volume})
		if err != nil {
			return err
		}
		for _, index := range indices {
			ref := chunk.Ref{Volume: volume, Index: index}
			layers, err := s.legacy.layers.Layers(ref)
			if err != nil {
				return err
			}
			for _, l := range layers {
				if l.Data == 0 {
					continue
				}
				for i := range chunk.Parts {
					has, err := s.legacy.layers.Part(layerOf(ref, l.Seq), i)
					if err != nil {
						return err
					}
					if has.Apart != 0 {
						names[has.Slot]++
						data[has.Slot] = has.Data
					}
				}
			}
		}
	}
	unnamed, _ := s.legacy.layers.Unnamed()
	for id := range slots.ID(4096) {
		if unnamed(id) != (names[id] == 0) {
			failure = errors.Join(failure, fmt.Errorf("%d parts reference slot %d, but Unnamed reports %t", names[id], id, unnamed(id)))
		}
	}
	s.histories.mu.Lock()
	sent := s.histories.sent()
	s.histories.mu.Unlock()
	for _, page := range d.Unshared()[files.SlotFile] {
		id, in := slots.ID(page/chunk.PartBlocks+1), page%chunk.PartBlocks
		if _, needed := sent[id]; !needed && names[id] == 1 && data[id]>>in&1 == 0 {
			failure = errors.Join(failure, fmt.Errorf("block %d of slot %d still takes space", in, id))
		}
	}
	return failure
}

// Repairing a shared file repairs it for all its layers.
func TestRepairOfSharedFile(t *testing.T) {
	f := newFamily(t, newRand(0))
	f.flatten(t)
	f.disk.Corrupt(fileOf(ref10, 1), 5*chunk.BlockSize)
	if err := f.ReadAt(flatClone, chunk.Ref{Volume: 2}, make([]byte, chunk.BlockSize), 5*chunk.BlockSize); !errors.Is(err, ErrDamaged) {
		t.Fatalf("read of the clone = %v, want ErrDamaged from the shared file", err)
	}
	must(t, f.Repair(ref10, 1, 5, filled(1, 1)))
	f.shows(t, flatClone, filled(1, 1), filled(1, 3), filled(8, 1))
	f.shows(t, snapshotOf1, filled(10, 1))
}

// Unreadable blocks do not prevent unsharing a file, since the write may be replacing them.
func TestUnreadableFileIsUnshared(t *testing.T) {
	f := newFamily(t, newRand(0))
	f.flatten(t)
	f.disk.Fail("read " + fileOf(ref10, 1))
	must(t, f.overwrite(layerOf(ref10, 1), ^uint64(0), 4))
	f.disk.Fail("")
	f.shows(t, snapshotOf1, filled(10, 4))
	f.shows(t, flatClone, filled(1, 1), filled(1, 3), filled(8, 1))
}

// Without hard links, a flatten copies the blocks.
func TestFlattenWithoutLinks(t *testing.T) {
	f := newFamily(t, newRand(0))
	f.disk.RefuseLinks(true)
	f.flatten(t)
	f.purge(t, 1)
	f.checkpoint(t)
	f.shows(t, flatClone, filled(1, 1), filled(1, 3), filled(8, 1))
	must(t, wasted(f.disk, f.Store))
}

// Unreadable blocks prevent neither a flatten nor Open. The clone inherits them as corrupt.
func TestUnreadableBlocksAreFlattened(t *testing.T) {
	f := newFamily(t, newRand(0))
	f.disk.RefuseLinks(true)
	f.disk.Fail("read " + fileOf(ref10, 1))
	f.flatten(t)
	f.disk.Fail("")
	clone := chunk.Ref{Volume: 2}
	if err := f.ReadAt(flatClone, clone, make([]byte, chunk.BlockSize), 0); !errors.Is(err, ErrDamaged) {
		t.Errorf("read of a block that could not be copied: %v", err)
	}
	for block := range 10 {
		if block != 1 { // the clone's own
			must(t, f.Repair(clone, 0, block, filled(1, 1)))
		}
	}
	f.shows(t, flatClone, filled(1, 1), filled(1, 3), filled(8, 1))
}

// Inspect replays a flatten correctly whether or not its hard link already exists.
func TestInspectSharedFiles(t *testing.T) {
	t.Parallel()
	for _, named := range []bool{true, false} {
		running := quickDir(t)
		c := &client{Store: mustOpen(t, running, small)}
		c.must(t, writeOp(ref10, 1, 0, filled(10, 1)))
		must(t, c.Checkpoint(context.Background()))
		frozen := chunk.NewView(2, chunk.NewLineage().Freeze(1), snapshotOf1)
		c.must(t, chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Len: chunk.MaxOp, Views: []*chunk.View{frozen}})
		awaitSegment(c.Store, running) // or cp misses the file that becomes it
		dir := filepath.Join(quickDir(t), "killed")
		must(t, exec.Command("cp", "-a", running, dir).Run())
		if !named {
			must(t, exec.Command("rm", "-r", filepath.Join(dir, filepath.Dir(fileOf(chunk.Ref{Volume: 2}, 0)))).Run())
		}
		before := fingerprints(t, dir)
		i := mustInspect(t, dir)
		if found := verify(t, i); len(found) > 0 || i.Used != 20*chunk.BlockSize {
			t.Errorf("named: %t: found %v, %d bytes", named, found, i.Used)
		}
		if same, err := i.store.fs.Same(fileOf(ref10, 1), fileOf(chunk.Ref{Volume: 2}, 0)); !same || err != nil {
			t.Errorf("named: %t: blocks were copied, %v", named, err)
		}
		if after := fingerprints(t, dir); len(after) != len(before) {
			t.Error("the directory was changed")
		}
	}
}
