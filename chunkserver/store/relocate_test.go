package store

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// withDeletedSnapshots returns a store in which each of some snapshots was followed by small writes,
// and then deleted. It also returns the volume's content.
func withDeletedSnapshots(t *testing.T, mibs, snapshots, writes int) (*rig, []byte) {
	r, rng, content := newRig(t), newRand(4), distinct(1, mibs*mib)
	for i := range mibs {
		r.apply(writeOp(ref10, 1, i*mib, content[i*chunk.MaxOp:][:chunk.MaxOp]))
	}
	last := chunk.Seq(1 + snapshots)
	for seq := chunk.Seq(2); seq <= last; seq++ {
		r.scribble(rng, seq, content, writes)
		r.save()
	}
	r.apply(chunk.Op{Kind: chunk.OpPurge, Ref: ref10, Views: []*chunk.View{frozen(1, last, nil)}, UpTo: last})
	return r, content
}

// Deleting snapshots writes only the changed blocks, and leaves one read per MiB.
func TestDeletedSnapshotCostsItsChanges(t *testing.T) {
	t.Parallel()
	const mibs, writes = 4, 13
	for _, snapshots := range []int{1, 4} {
		r, content := withDeletedSnapshots(t, mibs, snapshots, writes)
		work := r.workOf(func() { must(t, r.Compact(t.Context())) })
		if work.dataBytes > snapshots*writes*chunk.BlockSize || work.dataSyncs != 1 {
			t.Errorf("%d snapshots with %d changed blocks each took %+v", snapshots, writes, work)
		}
		r.losePower(1)
		r.reads.Store(0)
		r.expect(head(1), 0, 0, content)
		if n := r.reads.Load(); n != mibs {
			t.Errorf("after %d snapshots, %d MiB take %d reads", snapshots, mibs, n)
		}
		r.expectSound()
	}
}

// The power fails at each step of the return of blocks to their holes.
func TestInterruptedReturn(t *testing.T) {
	t.Parallel()
	for step, failed := 1, true; failed; step++ {
		r, content := withDeletedSnapshots(t, 1, 1, 4)
		r.disk.CutAfter(step)
		failed = r.Compact(t.Context()) != nil
		r.losePower(uint64(step))
		r.expect(head(1), 0, 0, content)
		r.expectSound()
	}
}

// Another volume takes the holes while compaction reads the blocks that should return to them.
func TestTakenHoleIsKept(t *testing.T) {
	t.Parallel()
	r, content := withDeletedSnapshots(t, 1, 1, 40)
	r.save()
	other := distinct(1000, 40)
	takeHoles := func() {
		r.apply(writeOp(chunk.Ref{Volume: 2}, 1, 0, other))
		must(t, r.change(r.Store.writeBack))
	}
	r.beforeRead.Store(&takeHoles)
	must(t, r.Compact(t.Context()))
	r.expect(head(1), 0, 0, content)
	r.expect(head(2), 0, 0, other)
	r.expectSound()
}
