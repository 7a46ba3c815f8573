package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func inRanges(seq chunk.Seq, ranges []chunk.Range) bool {
	return slices.ContainsFunc(ranges, func(r chunk.Range) bool { return r.From <= seq && seq <= r.To })
}

// Each cause of garbage selects only the layers next to it. The random model test checks that the
// selection misses nothing.
func TestPurgeRanges(t *testing.T) {
	t.Parallel()
	f := open(t)
	snapshot := func(seq uint64) {
		do(t, f, CreateSnapshot{User: "ann", Path: "/v", Name: fmt.Sprint("s", seq), UUID: id(100 + seq)})
	}
	remove := func(seq uint64) { do(t, f, DeleteSnapshot{User: "ann", UUID: id(100 + seq)}) }
	do(t, f, CreateVolume{User: "ann", Path: "/v", Size: gib})
	v := volume(t, f, "/v").ID
	begin := func(when string, want ...chunk.Range) Purge {
		t.Helper()
		job := ask(t, f, func(s *State) (Purge, error) { return s.Purge(v) })
		if diff := cmp.Diff(want, job.Ranges); diff != "" {
			t.Fatalf("ranges %s (-want +got):\n%s", when, diff)
		}
		return job
	}
	only := func(seq chunk.Seq) chunk.Range { return chunk.Range{From: seq, To: seq} }
	for seq := range uint64(8) {
		snapshot(seq + 1)
	}
	do(t, f, Upgrade{Format: 5})
	remove(1)
	do(t, f, Upgrade{Format: Format})
	do(t, f, begin("of garbage from an earlier format", allLayers).Done())

	remove(2)
	job := begin("after deleting the oldest snapshot", only(3))
	remove(5)
	do(t, f, job.Done())
	do(t, f, begin("after a deletion during a purge", only(6)).Done())

	remove(4)
	do(t, f, begin("after deleting the snapshot before a gap", chunk.Range{From: 5, To: 6}).Done())

	do(t, f, Recover{User: "ann", Snapshot: id(107), UUID: id(200), Undo: new(uint64)})
	do(t, f, begin("after a rollback", chunk.Range{From: 8, To: 9}).Done())

	remove(8)
	do(t, f, begin("after deleting an abandoned branch", only(8), only(10)).Done())

	do(t, f, Attach{Path: "/v"})
	remove(7)
	do(t, f, begin("after deleting the head's base", only(10)).Done())
	do(t, f, Sweep{Time: 1})
	do(t, f, begin("after a sweep", only(10)).Done())
	if got := volume(t, f, "/v"); got.Garbage != 0 || len(got.Dirty) != 0 {
		t.Errorf("after all purges: Garbage = %d, Dirty = %v", got.Garbage, got.Dirty)
	}
}

// The ranges of many deletions are merged, and still cover each of them.
func TestPurgeRangesAreBounded(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/v", Size: gib})
	const n = 3 * maxDirty
	for seq := uint64(1); seq <= n; seq++ {
		do(t, f, CreateSnapshot{User: "ann", Path: "/v", Name: fmt.Sprint("s", seq), UUID: id(100 + seq)})
	}
	for seq := uint64(1); seq < n; seq += 2 {
		do(t, f, DeleteSnapshot{User: "ann", UUID: id(100 + seq)})
	}
	ranges := volume(t, f, "/v").dirtyRanges()
	for seq := chunk.Seq(2); seq <= n; seq += 2 {
		if len(ranges) > maxDirty || !inRanges(seq, ranges) {
			t.Fatalf("ranges %v: want at most %d that contain %d", ranges, maxDirty, seq)
		}
	}
}
