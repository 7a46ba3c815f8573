package liveness

import (
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// apply executes operations as a replica does.
func apply(t *testing.T, tokens Tokens, ops ...chunk.Op) {
	t.Helper()
	for _, op := range ops {
		if err := op.Validate(); err != nil {
			t.Fatal(err)
		}
		if id, erases := Erased(&op); erases {
			delete(tokens, id)
		} else {
			Merge(tokens, Tokens{op.Ref.Volume: op.Token})
		}
	}
}

func TestRoundTrip(t *testing.T) {
	const restored = 1_800_000_000_000_000 // IDs and sequence numbers continue from the time of a restore
	records := []chunk.Liveness{
		{Volume: 1, Dead: []chunk.Range{{From: 1, To: 1}, {From: 3, To: restored}}, Flattened: true},
		{Volume: 2, Deleted: true},
		{Volume: 3},
		{Volume: restored, Rollback: 7, Size: 20 << 40, Resized: 9, Dead: []chunk.Range{{From: restored + 2, To: restored + 5}}},
	}

	tokens := make(Tokens)
	for _, record := range records {
		apply(t, tokens, slices.Concat(Stages(record)...)...)
	}

	// Version 0.13.0 has stored the same records as these tokens.
	released := Tokens{
		0x1000000000000002: {Seq: 2},
		0x2006651728988000: {Seq: 7},
		0x3006651728988000: {Attachment: 9, Seq: 20 << 40},
		0x4000000000000001: {Seq: 1},
		0x59e3779b97f4a7c2: {Seq: 1},
		0x59e3779b97f4a7c4: {Seq: 1},
		0x5ba4dbe23f110002: {Seq: restored},
		0x69e3779b97f4a7c2: {Seq: 1},
		0x69e3779b97f4a7c4: {Seq: restored},
		0x6ba4dbe23f110002: {Seq: restored + 5},
	}
	if diff := cmp.Diff(released, tokens); diff != "" {
		t.Errorf("(-released +now):\n%s", diff)
	}

	for _, want := range records {
		if diff := cmp.Diff(want, Decode(tokens).Of(want.Volume)); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
}

func TestHalfARangeStatesNothing(t *testing.T) {
	for _, half := range slices.Concat(Stages(chunk.Liveness{Volume: 1, Dead: []chunk.Range{{From: 2, To: 3}}})...) {
		tokens := make(Tokens)
		apply(t, tokens, half)
		if got := Decode(tokens).Of(1); !got.IsEmpty() {
			t.Errorf("%v alone gives %+v", half.Ref.Volume, got)
		}
	}
}

func TestOnlyRecordsCanBeErased(t *testing.T) {
	op := erase(5)
	if _, erases := Erased(&op); erases {
		t.Error("the fencing token of a volume can be erased")
	}
}

// Snapshots and volumes are deleted in a random order. A compaction may stop after any operation, and loses nothing.
func TestCompactionLosesNothing(t *testing.T) {
	const volumes, snapshots = 6, 12
	rng := testseed.Rand(t, 0)
	tokens, records := make(Tokens), make(map[chunk.VolumeID]chunk.Liveness)
	dead := make(map[chunk.VolumeID][snapshots + 1]bool)
	var deletedVolumes []chunk.VolumeRange

	for step, n := range rng.Perm(volumes * snapshots) {
		volume := chunk.VolumeID(1 + n/snapshots)
		if !records[volume].Deleted {
			marks := dead[volume]
			marks[1+n%snapshots] = true
			dead[volume], records[volume] = marks, chunk.Liveness{Volume: volume, Rollback: 3, Dead: rangesOf(marks[:])}
			apply(t, tokens, slices.Concat(Stages(records[volume])...)...)
		}
		if step == volumes*snapshots/2 {
			deletedVolumes = []chunk.VolumeRange{{First: 2, Last: 4}}
			for id := chunk.VolumeID(2); id <= 4; id++ {
				records[id] = chunk.Liveness{Volume: id, Deleted: true}
				apply(t, tokens, Stages(records[id])[0]...)
			}
		}

		plan := Compact(tokens, deletedVolumes)
		ops := slices.Concat(plan.Merges, plan.Erasures)
		apply(t, tokens, ops[:rng.IntN(len(ops)+1)]...)
		for id, want := range records {
			if diff := cmp.Diff(want, Decode(tokens).Of(id)); diff != "" {
				t.Fatalf("step %d (-want +got):\n%s", step, diff)
			}
		}
	}

	plan := Compact(tokens, deletedVolumes)
	apply(t, tokens, slices.Concat(plan.Merges, plan.Erasures)...)
	const liveVolumes, tokensOfEach = 3, 3
	if len(tokens) != 1+liveVolumes*tokensOfEach {
		t.Errorf("these tokens remain: %x", slices.Sorted(maps.Keys(tokens)))
	}
}

// rangesOf returns the runs of true in marks.
func rangesOf(marks []bool) (ranges []chunk.Range) {
	for i, marked := range marks {
		switch seq := chunk.Seq(i); {
		case marked && marks[i-1]:
			ranges[len(ranges)-1].To = seq
		case marked:
			ranges = append(ranges, chunk.Range{From: seq, To: seq})
		}
	}
	return ranges
}
