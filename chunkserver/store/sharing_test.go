package store

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// lastClone is the highest ID in the family that newFamily creates.
const lastClone = 12

// newFamily returns a store with an image of 1 MiB in volume 1, and its flattened clones. It calls each after each change.
func newFamily(t *testing.T, each func(*rig)) *rig {
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	for clone := chunk.VolumeID(2); clone <= lastClone; clone++ {
		r.flatten(clone, frozen(1, 1, nil))
		each(r)
		if clone%4 == 0 {
			r.save()
			each(r)
		}
	}
	return r
}

func (r *rig) expectUsed(blocks uint64) {
	r.t.Helper()
	usage, err := r.Usage()
	must(r.t, err)
	if got := usage.Used / chunk.BlockSize; got != blocks {
		r.t.Errorf("%d blocks count as used, want %d", got, blocks)
	}
}

func TestUsedCountsSharedBlocksOnce(t *testing.T) {
	t.Parallel()
	from, to := newFamily(t, func(r *rig) { r.expectUsed(mib) }), newRig(t)
	for volume := chunk.VolumeID(1); volume <= lastClone; volume++ {
		must(t, to.install(from.export(chunk.Ref{Volume: volume}, to.Store)))
		to.expectUsed(mib)
	}
	to.losePower(1)
	to.expectUsed(mib)

	from.apply(writeOp(chunk.Ref{Volume: lastClone}, 1, 0, stamped(7, 3)))
	from.reopen()
	for volume := chunk.VolumeID(1); volume < lastClone; volume++ {
		from.apply(deletion(chunk.Ref{Volume: volume}))
		from.expectUsed(mib + 3)
	}
	from.apply(deletion(chunk.Ref{Volume: lastClone}))
	from.expectUsed(0)
}

func TestSizeFollowsOnlyOtherFiles(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	size := func() uint64 {
		r.measureSize()
		usage, err := r.Usage()
		must(t, err)
		return usage.Size
	}

	r.disk.Leave(64 << 20)
	empty := size()
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	r.flatten(2, frozen(1, 1, nil))
	r.save()
	if got := size(); got != empty || empty == 0 {
		t.Errorf("the size was %d, and is %d with data", empty, got)
	}

	space, err := r.disk.Space()
	must(t, err)
	r.disk.Leave(int64(space.Free.Bytes) - 8<<20)
	if got := size(); got != empty-8<<20 {
		t.Errorf("the size was %d, and is %d after another program has taken 8 MiB", empty, got)
	}
}
