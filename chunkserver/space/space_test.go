package space

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// history is a volume of one chunk, with all that was written to it.
type history struct {
	rng       *rand.Rand
	seq       chunk.Seq
	head      chunk.Lineage
	snapshots []chunk.Lineage
	layers    map[chunk.Seq]*Layer
}

// blocks that the test uses: some of one part, and one of another
var blocks = []int{0, 1, 2, 3, 62, 63, 64}

func (h *history) step() {
	switch at := h.rng.IntN(10); {
	case at < 5:
		l := h.layers[h.seq]
		if l == nil {
			l = &Layer{Seq: h.seq}
			h.layers[h.seq] = l
		}
		block := blocks[h.rng.IntN(len(blocks))]
		part, bit := block/chunk.PartBlocks, uint64(1)<<(block%chunk.PartBlocks)
		l.Data[part] |= bit
		l.Zero[part] &^= bit
		if h.rng.IntN(4) == 0 {
			l.Data[part] &^= bit
			l.Zero[part] |= bit
		}
	case at < 8:
		h.snapshots = append(h.snapshots, h.head.Freeze(h.seq))
		h.seq++
	case len(h.snapshots) > 0:
		i := h.rng.IntN(len(h.snapshots))
		if at == 8 {
			h.seq++
			h.head = h.snapshots[i].Rollback(h.seq)
		} else {
			h.snapshots = slices.Delete(h.snapshots, i, i+1)
		}
	}
}

// sources tells for each block that a view shows the layer that it comes from.
func (h *history) sources(view chunk.Lineage) map[int]chunk.Seq {
	found := make(map[int]chunk.Seq)
	for _, block := range blocks {
		part, bit := block/chunk.PartBlocks, uint64(1)<<(block%chunk.PartBlocks)
		for seq := int(h.seq); seq >= 0; seq-- {
			l := h.layers[chunk.Seq(seq)]
			if l == nil || !view.Sees(l.Seq) || (l.Data[part]|l.Zero[part])&bit == 0 {
				continue
			}
			if l.Data[part]&bit != 0 {
				found[block] = l.Seq
			}
			break
		}
	}
	return found
}

// After random writes, trims, snapshots, deletions and rollbacks, each view's total and exclusive
// usage matches a model.
func TestShares(t *testing.T) {
	t.Parallel()
	alone := uint64(0)
	for seed := range testseed.Range(t, 3000) {
		h := &history{rng: rand.New(rand.NewPCG(seed, 0)), seq: 1, head: chunk.NewLineage(), layers: make(map[chunk.Seq]*Layer)}
		for range 5 + h.rng.IntN(40) {
			h.step()
		}
		views := append([]chunk.Lineage{h.head}, h.snapshots...)
		var layers []Layer
		for _, seq := range slices.Sorted(maps.Keys(h.layers)) {
			layers = append(layers, *h.layers[seq])
		}
		want := make([]Share, len(views))
		shown := make([]map[int]chunk.Seq, len(views))
		for i, view := range views {
			shown[i] = h.sources(view)
		}
		for i := range views {
			for block, from := range shown[i] {
				want[i].Shown++
				others := 0
				for j := range views {
					if other, ok := shown[j][block]; ok && other == from && j != i {
						others++
					}
				}
				if others == 0 {
					want[i].Alone++
					alone++
				}
				if first, ok := shown[0][block]; ok && first == from {
					want[i].First++
				}
			}
		}
		lives, err := Parse(Of(layers, Turns(views)).Encode())
		if err != nil {
			t.Fatal(err)
		}
		if got := lives.Shares(views); !slices.Equal(got, want) {
			t.Fatalf("seed %d: views %v of layers %+v: got %+v, want %+v", seed, views, lives, got, want)
		}
	}
	if alone < 1000 {
		t.Errorf("only %d blocks were needed by one view", alone)
	}
}

// Blocks in shared files count once in total, and are exclusive to no view.
func TestSharedFiles(t *testing.T) {
	t.Parallel()
	lives := Lives{{From: 1}: 10, {From: 2, Owners: 2}: 6}
	if all, shared, part := lives.Blocks(); all != 16 || shared != 6 || part != 13 {
		t.Errorf("%d blocks, %d of them shared, %d as the volume's part", all, shared, part)
	}
	if got := lives.Shares([]chunk.Lineage{chunk.NewLineage()}); got[0] != (Share{Shown: 16, Alone: 10, First: 16}) {
		t.Errorf("the only view has %+v", got[0])
	}
}

func TestParseRefuses(t *testing.T) {
	t.Parallel()
	whole := Lives{{From: 300, Until: encodeSeq(7)}: 1000}.Encode()
	for n := 1; n < len(whole); n++ {
		if lives, err := Parse(whole[:n]); err == nil {
			t.Errorf("%d of %d bytes are taken for %v", n, len(whole), lives)
		}
	}
	if _, err := Parse([]byte{1, 0, 0xff, 0xff, 0xff, 0xff, 0x0f}); err == nil {
		t.Error("four thousand million sequence numbers are expected in nothing")
	}
}
