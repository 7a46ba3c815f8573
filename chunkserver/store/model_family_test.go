package store

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A family is the model of many clones of one image with two layers. It finds faults in the sharing of index pages,
// which the other model's few volumes rarely reach.
type family struct {
	*rig
	rng    *rand.Rand
	image  []uint64 // the stamp of each block; 0 for zeros
	clones map[chunk.VolumeID]*familyClone
	last   chunk.VolumeID
	stamp  uint64
}

type familyClone struct {
	blocks  []uint64
	left    []chunk.Op // of its flatten
	started bool       // its flatten has begun
	changed [chunk.Parts]chunk.LSN
}

func TestRandomFamilies(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const steps = 150
	for n := range uint64(max(1, *histCount/25)) {
		t.Logf("seed %d", *histSeed+n)
		f := startFamily(t, *histSeed+n)
		for range steps {
			f.step()
		}

		f.losePower(f.rng.Uint64())
		for _, id := range f.ids() {
			f.verify(id)
			f.apply(deletion(chunk.Ref{Volume: id}))
		}
		f.apply(deletion(ref10))
		f.expectPages("without volumes", 0)
		f.expectUsed(0)
	}
}

func startFamily(t *testing.T, seed uint64) *family {
	f := &family{rig: newImage(t), rng: newRand(seed), clones: make(map[chunk.VolumeID]*familyClone), last: 1}
	for range imageMiB * mib {
		f.stamp++
		f.image = append(f.image, f.stamp)
	}

	for range 5 {
		f.stamp++
		block := f.rng.IntN(len(f.image))
		f.image[block] = f.stamp
		f.apply(writeOp(ref10, 2, block, stamped(f.stamp, 1)))
	}
	return f
}

func (f *family) ids() []chunk.VolumeID { return slices.Sorted(maps.Keys(f.clones)) }

func (f *family) view(id chunk.VolumeID) *chunk.View {
	if c := f.clones[id]; c.started && len(c.left) == 0 {
		return frozen(id, 1, nil)
	}
	return frozen(id, 1, frozen(1, 2, nil))
}

func (f *family) step() {
	if len(f.clones) == 0 || f.rng.IntN(6) == 0 {
		f.last++
		f.clones[f.last] = &familyClone{blocks: slices.Clone(f.image)}
	}

	id := f.ids()[f.rng.IntN(len(f.clones))]
	switch n := f.rng.IntN(40); {
	case n < 16:
		f.continueFlatten(id)
	case n < 26:
		f.write(id)
	case n < 30:
		f.verify(id)
	case n < 32:
		f.apply(deletion(chunk.Ref{Volume: id}))
		delete(f.clones, id)
	case n < 38:
		f.save()
		must(f.t, f.change(func() error { return f.index.Audit(func(err error) { f.t.Error(err) }) }))
	case n < 39:
		f.index.SetCacheLimit(0)
	default:
		f.losePower(f.rng.Uint64())
	}
}

func (f *family) continueFlatten(id chunk.VolumeID) {
	c := f.clones[id]
	if !c.started {
		ops, err := f.Lacking(chunk.Ref{Volume: id}, []*chunk.View{f.view(id)})
		must(f.t, err)
		c.left, c.started = ops, true
	}

	n := min(len(c.left), 1+f.rng.IntN(2*imageMiB))
	for _, op := range c.left[:n] {
		f.apply(op)
		for off := op.Off; off < op.Off+op.Len; off += chunk.PartSize {
			c.changed[off/chunk.PartSize] = f.lsn
		}
	}
	c.left = c.left[n:]
}

func (f *family) write(id chunk.VolumeID) {
	c, ref := f.clones[id], chunk.Ref{Volume: id}
	block := f.rng.IntN(len(c.blocks))
	if f.rng.IntN(4) == 0 {
		c.blocks[block] = 0
		f.apply(zeroOp(ref, 1, block, 1))
	} else {
		f.stamp++
		c.blocks[block] = f.stamp
		f.apply(writeOp(ref, 1, block, stamped(f.stamp, 1)))
	}
	c.changed[block/chunk.PartBlocks] = f.lsn
}

// verify checks a clone's content, and that a resync would compare each part that has changed.
func (f *family) verify(id chunk.VolumeID) {
	c := f.clones[id]
	for first := 0; first < len(c.blocks); first += mib {
		want := make([]byte, chunk.MaxOp)
		for i, stamp := range c.blocks[first:][:mib] {
			if stamp != 0 {
				copy(blockOf(want, i), stamped(stamp, 1))
			}
		}
		f.expect(f.view(id), 0, first, want)
	}

	for part, lsn := range c.changed {
		if lsn == 0 {
			continue
		}
		surveys, err := f.SurveyChunks([]chunk.Ref{{Volume: id}}, lsn-1)
		must(f.t, err)
		if !slices.ContainsFunc(surveys[0].Layers, func(l chunk.LayerSurvey) bool { return l.Fresh>>part&1 != 0 }) {
			f.t.Fatalf("part %d of clone %d has changed at LSN %d, but a resync would skip it", part, id, lsn)
		}
	}
}
