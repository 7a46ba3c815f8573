package chunkserver

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The scrub reports a block that differs and a chunk that one replica lacks, although each replica
// matches its own checksums. It concludes while other chunks are written without a pause.
func TestScrubComparesReplicas(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		cell := filledCell(t, 3)
		var ops []chunk.Op
		for index := uint32(3); index < 2*peekedChunks; index++ {
			ops = append(ops, writeTo(index, 0, 1))
		}
		cell.order(1, ops)
		other := write(0, 9)
		wrong := []chunk.Copy{
			{Part: chunk.Part{Ref: other.Ref, Seq: 1}, Data: 1, Sent: 1, Sums: other.Sums, Content: other.Data},
			{Part: chunk.Part{Ref: chunk.Ref{Volume: volume, Index: 2*peekedChunks - 1}, Seq: 1}},
		}
		if err := cell.hosts[2].server.store.Install(t.Context(), 0, wrong, func(error) {}); err != nil {
			t.Fatal(err)
		}
		for id := range chunk.ChunkserverID(3) {
			cell.reopen(id+1, func(o *store.Options) { o.ScrubPeriod = 2 * time.Second })
		}
		cell.configure(cell.config(0, 2, 1))
		cell.client(1).expectChunk(2, 0)
		reported := func(id chunk.ChunkserverID) wire.Search {
			cell.mu.Lock()
			defer cell.mu.Unlock()
			return *cell.signs[id].Damage.Search
		}
		fill := byte(0)
		polltest.Await(t, "a comparison on each member", func() bool {
			for range 20 {
				fill++
				cell.order(2, []chunk.Op{writeTo(1, 0, fill), writeTo(2, 0, fill), writeTo(1, 0, fill+1)})
			}
			return reported(1).Compared > 0 && reported(2).Compared > 0 && reported(3).Compared > 0
		})
		for id, want := range map[chunk.ChunkserverID]uint64{1: 2, 2: 0, 3: 2} {
			if got := reported(id); got.Differing != want || got.Compared+got.Changing < 2*peekedChunks || got.Changing > 2 {
				t.Errorf("chunkserver %d reports %+v, want %d differing chunks of %d", id, got, want, 2*peekedChunks)
			}
		}
	})
}

// A chunk that changes during its comparison is not reported as different. It is counted unless it can
// be compared later.
func TestChangingChunksAreCounted(t *testing.T) {
	p := comparison{differing: make(map[chunk.Ref]bool)}
	pair := [2][]chunk.LayerSurvey{{{Seq: 1}}, {{Seq: 1, Digest: [16]byte{1}}}}
	for index := range uint32(maxChanging + 3) {
		p.judge(chunk.Ref{Volume: volume, Index: index}, pair, true)
	}
	if p.chunks != 0 || len(p.differing) != 0 || len(p.changing) != maxChanging || p.skipped != 3 {
		t.Errorf("%d chunks compared, %d differ, %d to retry, %d skipped", p.chunks, len(p.differing), len(p.changing), p.skipped)
	}
}
