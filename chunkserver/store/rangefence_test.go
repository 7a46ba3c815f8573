package store

import (
	"maps"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/rangefence"
)

// The power fails at each step of the checkpoint that deletes the tokens below a range fence.
func TestInterruptedDeletionOfTokens(t *testing.T) {
	t.Parallel()
	const volumes = 300
	token := chunk.Token{Attachment: 4, Seq: 1}
	for step, failed := 1, true; failed; step++ {
		r := newRig(t)
		for id := range chunk.VolumeID(volumes) {
			r.apply(chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: 1 + id}, Token: token})
			if id == volumes-10 { // the last tokens never reach the database
				r.save()
			}
		}
		ops, _, err := rangefence.Plan(r.histories.States()[0].Tokens, []chunk.VolumeRange{{First: 2, Last: volumes}}, 9)
		must(t, err)
		r.apply(ops[0])
		if !r.urgent.Load() {
			t.Error("the range fence requests no checkpoint")
		}

		r.disk.CutAfter(step)
		failed = r.Checkpoint(t.Context()) != nil
		r.losePower(uint64(step))
		r.save()

		must(t, r.meta.UpdateMirror())
		saved, err := r.meta.Load()
		must(t, err)
		want := map[chunk.VolumeID]chunk.Token{1: token, ops[0].Ref.Volume: ops[0].Token}
		if got := saved.Copysets[0].Tokens; !maps.Equal(got, want) {
			t.Fatalf("step %d: the database has the tokens %v, want %v", step, got, want)
		}
		r.expectSound()
	}
}
