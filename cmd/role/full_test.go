package role

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	fillSeed  = testseed.Flag("fill-seed", "first seed of TestFullDrives")
	fillSeeds = flag.Uint64("fill-seeds", 1, "number of seeds of TestFullDrives")
)

// smallReserve is the reserve of a small drive. It has the same ratio to the journal's backlog as by default.
const smallReserve = 32 * mib

// A smallDrive is a drive in memory that records the least free space that it has had.
type smallDrive struct {
	*vfstest.Disk
	least atomic.Uint64
}

// startSmall starts a fleet whose drives have space for so many MiB each, above the part that makes them full.
func startSmall(t *testing.T, sizes ...int64) (*views, []*smallDrive) {
	f := startServers(t, Server{}, nil)
	f.chunkservers, f.stores, f.hosts = make([]*running, len(sizes)), make(map[int]store.Options), make(map[int]string)
	var drives []*smallDrive
	for i, size := range sizes {
		d := &smallDrive{Disk: vfstest.NewDisk()}
		d.Leave(smallReserve + (size+16)*mib)
		d.least.Store(smallReserve)
		drives = append(drives, d)
		f.hosts[i] = fmt.Sprint("m", i)
		f.stores[i] = store.Options{FS: d, SegmentBytes: 2 * mib, CheckpointBytes: 2 * mib, QueueBytes: 2 * mib, ReserveBytes: smallReserve, ScrubBytes: -1}
		f.startChunkserver(i)
		f.awaitRegistered(chunk.ChunkserverID(i + 1))
		d.Interrupt(func(string, string) {
			if space, _ := d.Space(); space.Free.Bytes < d.least.Load() {
				d.least.Store(space.Free.Bytes)
			}
		})
	}
	f.session = connectGateway(t, address.Controls(f.addresses), "gateway", nil)
	v := f.views(t.Context())
	v.awaitPool("default", "to start", inPlace)
	return v, drives
}

// stamped returns n blocks that have the same stamp.
func stamped(stamp uint64, n int) []byte { return bytes.Repeat(block(stamp), n) }

// grow appends to a volume in steps of 256 KiB until a write fails, and returns the end of its data.
func (v *views) grow(path string, from uint64) (end uint64) {
	v.t.Helper()
	return from + v.appendUntilFull(v.attach(path).writer, from, chunk.PartSize)
}

// appendUntilFull appends steps to a volume from an offset until a write fails, and returns the bytes that it has added.
func (v *views) appendUntilFull(writer *volume.Volume, from, step uint64) (added uint64) {
	v.t.Helper()
	for ; ; added += step {
		err := writer.WriteAt(v.ctx, stamped(1, int(step/chunk.BlockSize)), from+added)
		if errors.Is(err, chunk.ErrNoSpace) {
			return added
		}
		v.must(err, "append at %d", from+added)
	}
}

// A log fills the pool and stops. A database keeps writing, and the log's owner gets out with a new attachment.
func TestFullPoolStopsOneVolume(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v, _ := startSmall(t, 48, 48, 48)
		v.places = []uint64{0, 4096, 100 * mib}
		v.create("/log", 1)
		v.create("/db", 1)
		v.write("/db", 0, 4096)
		end := v.grow("/log", 200*mib)
		v.awaitPool("default", "to keep its replicas", func(p client.Pool) bool { return p.Degraded == 0 })

		v.write("/db", v.places...)
		for range 256 { // twice the reserve
			v.must(v.attach("/log").writer.WriteAt(v.ctx, stamped(2, chunk.PartBlocks), 200*mib), "overwrite the log")
		}
		v.snapshot("/log", "s")
		if grown := v.grow("/log", 200*mib) - 200*mib; grown > mib/2 {
			t.Errorf("after a snapshot, the log has overwritten %d bytes", grown)
		}
		v.deleteSnapshot("/log", "s")

		v.detach("/log")
		if grown := v.grow("/log", end) - end; grown < mib {
			t.Errorf("a new attachment has added only %d bytes", grown)
		}
		v.discard("/log", 200*mib, 100*mib)
		v.gone("/log", "s")
		v.awaitPool("default", "to have space", func(p client.Pool) bool {
			if p.Degraded > 0 {
				t.Fatal("the last drive to leave its margin has lost replicas")
			}
			return inPlace(p)
		})
		v.await("the trim to free space", func() bool { return v.used(0) < mib })
		if again := v.grow("/log", 200*mib); again < end-4*mib {
			t.Errorf("the log now ends at %d MiB, and ended at %d MiB before", again/mib, end/mib)
		}
		v.compare()
	})
}

// The replicas on a small drive leave while the others have space, and rejoin within its margin once those are in theirs.
func TestDriveInItsMargin(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v, drives := startSmall(t, 48, 112, 112)
		v.create("/log", 1)
		if end := v.grow("/log", 0); end < 72*mib {
			t.Errorf("the log ends at %d MiB, although two drives have more space", end/mib)
		}
		if used := v.used(0); used > 40*mib {
			t.Errorf("the small drive has %d MiB, which is far into its margin", used/mib)
		}
		v.discard("/log", 0, 200*mib)
		drives[0].Leave(smallReserve + 100*mib)
		v.awaitPool("default", "to recover", inPlace)
	})
}

// In a pool that is full everywhere, a member that has restarted is resynced into its margin.
func TestRestartInFullPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v, _ := startSmall(t, 144, 144, 144)
		v.places = []uint64{0}
		v.create("/log", 1)
		v.create("/db", 1)
		v.grow("/log", mib)
		v.stop(&v.chunkservers[0])
		v.write("/db", 0)
		v.startChunkserver(0)
		v.awaitPool("default", "to have all replicas", func(p client.Pool) bool { return p.Degraded == 0 && p.Unavailable == 0 })
		v.compare()
	})
}

// In a full pool, a flattened clone overwrites its own blocks right after any flatten, although it gets no new space.
func TestOverwriteAfterFlattenInFullPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		const inherited, own = 0, mib // in one chunk

		v, _ := startSmall(t, 48, 48, 48)
		v.places = []uint64{inherited, own}
		v.create("/image", 1)
		v.write("/image", inherited)
		v.snapshot("/image", "s")
		for _, clone := range []string{"/old", "/new"} {
			v.clone("/image", "s", clone)
			v.write(clone, own)
		}
		v.flatten("/old")
		v.flattened("/old")

		// Use up the whole portion of /old. Its writes have then waited so long that the next refusal is final.
		v.grow("/old", 200*mib)
		v.appendUntilFull(v.attach("/old").writer, 2*own, chunk.BlockSize)

		v.flatten("/new")
		v.flattened("/new")
		v.write("/old", own)
		v.write("/new", own)
		v.compare()
	})
}

// A disk's write that waits for space ends in the pool to which its volume moves.
func TestMoveEndsTheWaitForSpace(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v, _ := startSmall(t, 32, 32, 32)
		v.places = []uint64{0}
		m := &moving{views: v, at: func(string) {}}
		m.diskGateway.name, m.moverGateway.name = "disk", "mover"
		m.diskGateway.restart(v.fleet)
		m.moverGateway.restart(v.fleet)
		m.addDisk("large")
		m.createPool("large", "large", 1)
		m.create("/v", 1)
		m.store(0)
		m.disk.Close(false)
		disk, err := m.diskGateway.open(m.ctx, m.reservation.Export()+"//io-timeout=3600")
		m.must(err, "open the disk")
		m.disk = disk
		t.Cleanup(m.closeDisk)

		written := make(chan error)
		go func() {
			defer close(written)
			for off := int64(mib); off < 40*mib; off += chunk.PartSize {
				written <- disk.WriteAt(m.ctx, stamped(1, chunk.PartBlocks), off)
			}
		}()
		for waits := false; !waits; {
			select {
			case err := <-written:
				m.must(err, "fill the pool")
			case <-time.After(time.Minute):
				waits = true
			}
		}
		started := make(chan error, 1)
		if !disk.(nbd.Prompt).StartWrite(m.ctx, stamped(1, chunk.PartBlocks), 100*mib, func(err error) { started <- err }) {
			t.Fatal("the write does not start")
		}
		m.move("large")
		m.must(<-started, "the write that was started")
		for err := range written {
			m.must(err, "write after the move")
		}
		m.verify()
		m.await("the purge of the old replicas", m.idle)
	})
}

// The volume of TestFullDrives that is trimmed, but never written.
const emptyVolume, emptyGiB = "/empty", 20 << 10

// fillSpan is the part of each volume that TestFullDrives writes to.
const fillSpan = 48 * mib

// An image lists the stamps that each block of a view may have. A block has several after a write that has failed.
type image [fillSpan / chunk.BlockSize][]uint64

// A fillStory is one seed of TestFullDrives.
type fillStory struct {
	*views
	rng    *rand.Rand
	drives []*smallDrive
	images map[string]*image // by PATH or PATH@NAME
	names  int
	cloned map[string]bool // the snapshots that have clones, by PATH@NAME

	tripwire tripwire // of the gateways' connections to chunkservers
	crashing bool     // writes may fail, because their gateway is being killed

	refused, overwritten int // writes that have failed, and those that have succeeded since the first failure
}

// TestFullDrives fills drives of unequal size with writes, snapshots and clones, among trims, rollbacks, resyncs, power
// failures, crashes of writers and broken connections. No store may run out of its reserve, fail to start, or lose an
// acknowledged write. No overwrite of unshared blocks and no trim may fail. The test then asserts each row of the
// manual's table about a full pool (fulltable_test.go).
func TestFullDrives(t *testing.T) {
	tier.Full(t)
	parallelOnManyCores(t)
	for seed := *fillSeed; seed < *fillSeed+*fillSeeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				s := &fillStory{rng: rand.New(rand.NewPCG(seed, 0)), images: make(map[string]*image), cloned: make(map[string]bool)}
				sizes := make([]int64, 3+s.rng.IntN(2))
				for i := range sizes {
					sizes[i] = 32 + s.rng.Int64N(32)
				}
				s.views, s.drives = startSmall(t, sizes...)
				s.tell()
			})
		})
	}
}

func (s *fillStory) tell() {
	s.session = s.connect("gateway")
	s.create(emptyVolume, emptyGiB)
	for _, path := range []string{"/a", "/b"} {
		s.create(path, 1)
		s.images[path] = new(image)
	}
	steps := []func(){
		s.writeSome, s.writeSome, s.writeSome, s.writeSome, s.writeSome, s.overwrite, s.overwrite, s.overwrite,
		s.snapshotOne, s.deleteOne, s.cloneOne, s.rollBackOne, s.trim, s.trimEmpty,
		s.reattach, s.failPower, s.crashWriters, s.breakConnection,
	}
	for step := 0; step < 60 || s.refused == 0 || s.overwritten == 0; step++ {
		if step == 300 {
			s.t.Fatalf("%d writes have failed, and %d have succeeded since", s.refused, s.overwritten)
		}
		pick(s.rng, steps)()
	}
	s.assertTable()
	for i, d := range s.drives {
		if least := d.least.Load(); least < smallReserve/4 {
			s.t.Errorf("drive %d had only %d bytes of its reserve left", i, least)
		}
	}
	s.failPowerOf(s.rng.Perm(len(s.drives)))
	for name, want := range s.images {
		s.verify(name, want)
	}
}

// written returns the volumes that the story writes to.
func (s *fillStory) written() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.volumes)), func(path string) bool { return s.images[path] == nil })
}

func (s *fillStory) someVolume() string { return pick(s.rng, s.written()) }

// writeSome writes about 4 MiB at random places, and overwrite the blocks that a volume already has.
func (s *fillStory) writeSome() { s.writeWhere(s.someVolume(), func([]uint64) bool { return true }) }
func (s *fillStory) overwrite() { s.writeWhere(s.someVolume(), hasData) }

// hasData reports whether a block is known to have data.
func hasData(stamps []uint64) bool { return len(stamps) == 1 }

// writeWhere issues concurrent writes to different parts of a volume, whose first blocks satisfy a condition.
func (s *fillStory) writeWhere(path string, selects func(stamps []uint64) bool) {
	writer, img := s.attach(path).writer, s.images[path]
	var writes sync.WaitGroup
	var mu sync.Mutex
	left := 24
	for _, part := range s.rng.Perm(fillSpan / chunk.PartSize) {
		blocks := img[part*chunk.PartBlocks:][:min(1+s.rng.IntN(2*chunk.PartBlocks), chunk.PartBlocks)]
		if left == 0 || !selects(blocks[0]) {
			continue
		}
		left--
		owned := s.owned(path, part*chunk.PartBlocks, len(blocks))
		if owned > 0 && s.rng.IntN(2) == 0 {
			blocks = blocks[:owned]
		}
		s.stamp++
		stamp := s.stamp
		writes.Go(func() {
			err := writer.WriteAt(s.ctx, stamped(stamp, len(blocks)), uint64(part)*chunk.PartSize)
			if len(blocks) == owned && errors.Is(err, chunk.ErrNoSpace) {
				s.t.Errorf("overwrite of unshared blocks of %s: %v", path, err)
			}
			mu.Lock()
			defer mu.Unlock()
			s.record(blocks, stamp, err)
		})
	}
	writes.Wait()
}

// owned returns how many consecutive blocks of a volume, up to n, have data that no snapshot or clone may share.
func (s *fillStory) owned(path string, first, n int) int {
	for i := range n {
		stamps := s.images[path][first+i]
		if !hasData(stamps) {
			return i
		}
		for name, other := range s.images {
			if name != path && slices.Contains(other[first+i], stamps[0]) {
				return i
			}
		}
	}
	return n
}

// record applies the result of a write to some blocks of an image.
func (s *fillStory) record(blocks [][]uint64, stamp uint64, err error) {
	switch {
	case errors.Is(err, chunk.ErrNoSpace):
		s.refused++
	case err != nil && !s.crashing:
		s.t.Errorf("write: %v", err)
	case err == nil && s.refused > 0:
		s.overwritten++
	}
	for i, stamps := range blocks {
		if err == nil {
			blocks[i] = []uint64{stamp}
			continue
		}
		if stamps == nil {
			stamps = []uint64{0}
		}
		blocks[i] = append(slices.Clip(stamps), stamp)
	}
}

func (s *fillStory) snapshotOne() { s.freeze(s.someVolume()) }

// freeze takes a snapshot, and returns its name.
func (s *fillStory) freeze(path string) string {
	s.names++
	name := fmt.Sprintf("s%03d", s.names)
	s.snapshot(path, name)
	s.images[path+"@"+name] = new(*s.images[path])
	return name
}

// deleteOne deletes the snapshots of a volume that have no clones.
func (s *fillStory) deleteOne() {
	path := s.someVolume()
	for _, name := range slices.Sorted(maps.Keys(s.volumes[path].snapshots)) {
		if !s.cloned[path+"@"+name] {
			s.forget(path, name)
		}
	}
}

// forget deletes a snapshot, and waits until it is gone.
func (s *fillStory) forget(path, name string) {
	s.deleteSnapshot(path, name)
	delete(s.images, path+"@"+name)
	s.gone(path, name)
}

func (s *fillStory) rollBackOne() {
	path := s.someVolume()
	if names := slices.Sorted(maps.Keys(s.volumes[path].snapshots)); len(names) > 0 {
		s.rollBack(path, pick(s.rng, names))
	}
}

// rollBack rolls a volume back without an undo snapshot.
func (s *fillStory) rollBack(path, name string) {
	s.undo = new(uint64)
	s.rollback(path, name, false)
	s.images[path] = new(*s.images[path+"@"+name])
}

// cloneOne clones the oldest snapshot of a volume, and flattens the clone unless the drives are full.
func (s *fillStory) cloneOne() {
	path := s.someVolume()
	names := slices.Sorted(maps.Keys(s.volumes[path].snapshots))
	if len(names) == 0 || len(s.written()) == 4 {
		return
	}
	s.names++
	clone := fmt.Sprint("/c", s.names)
	s.clone(path, names[0], clone)
	s.cloned[path+"@"+names[0]] = true
	s.images[clone] = new(*s.images[path+"@"+names[0]])
	if s.refused == 0 {
		s.flatten(clone)
		s.flattened(clone)
	}
}

// trim discards 2 MiB of a volume or, now and then, everything from there to its end.
func (s *fillStory) trim() {
	const blocks = 2 * mib / chunk.BlockSize
	path := s.someVolume()
	first := s.rng.IntN(len(image{}) - blocks)
	off, trimmed := uint64(first)*chunk.BlockSize, s.images[path][first:]
	if s.rng.IntN(4) == 0 {
		s.discard(path, off, 1<<30-off)
	} else {
		trimmed = trimmed[:blocks]
		s.discard(path, off, blocks*chunk.BlockSize)
	}
	clear(trimmed)
}

func (s *fillStory) reattach() { s.detach(s.someVolume()) }

// failPower cuts the power of one drive during some writes. It misses further writes, and so needs a resync.
func (s *fillStory) failPower() {
	i := s.rng.IntN(len(s.drives))
	s.drives[i].CutAfter(1 + s.rng.IntN(20))
	written := make(chan struct{})
	rng := rand.New(rand.NewPCG(s.rng.Uint64(), 0))
	go func() {
		defer close(written)
		s.overwrite()
		s.writeSome()
	}()
	select {
	case <-written:
	case <-time.After(10 * time.Second): // the writes need this drive
	}
	s.cut(i)
	s.drives[i].Lose(rng)
	s.startChunkserver(i)
	<-written
}

// failPowerOf cuts the power of several drives at once, and starts them again.
func (s *fillStory) failPowerOf(drives []int) {
	for _, i := range drives {
		s.drives[i].CutAfter(1)
	}
	for _, i := range drives {
		s.cut(i)
		s.drives[i].Lose(s.rng)
		s.startChunkserver(i)
	}
}

// cut ends a chunkserver as a power failure does. It must not have failed for another reason.
func (s *fillStory) cut(i int) {
	if !s.drives[i].Lost() {
		s.drives[i].CutAfter(1)
	}
	if err := s.chunkservers[i].Stop(); err != nil && !s.drives[i].Lost() {
		s.t.Errorf("chunkserver %d has failed: %v", i, err)
	}
}

// verify reads a volume or a snapshot in full.
func (s *fillStory) verify(name string, want *image) {
	ctx, cancel := context.WithTimeout(s.ctx, 10*time.Minute)
	defer cancel()
	var view *volume.Volume
	if path, snapshot := chunk.SplitSnapshot(name); snapshot == "" {
		view = s.attach(path).writer
	} else {
		var err error
		view, err = s.session.Attach(ctx, wire.Open{Path: path, Snapshot: snapshot})
		s.must(err, "attach %s", name)
		defer view.Close(ctx)
	}
	for off := 0; off < fillSpan; off += chunk.MaxOp {
		data, err := view.Read(ctx, uint64(off), chunk.MaxOp)
		s.must(err, "read %s at %d", name, off)
		for at := 0; at < len(data); at += chunk.BlockSize {
			got, stamps := data[at:][:chunk.BlockSize], want[(off+at)/chunk.BlockSize]
			stamp := binary.LittleEndian.Uint64(got) >> 16
			if known := slices.Contains(stamps, stamp) || stamps == nil && stamp == 0; !known || !bytes.Equal(got, block(stamp)) {
				s.t.Fatalf("%s at %d has the stamp %d, want one of %v", name, off+at, stamp, stamps)
			}
		}
		buffer.Give(data)
	}
}
