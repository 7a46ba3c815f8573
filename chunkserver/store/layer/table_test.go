package layer

import (
	"math/bits"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Memory use stays within the limit under any amount of reading, and is accounted correctly.
func TestMemoryIsBounded(t *testing.T) {
	const volumes, limit = 300, 1 << 20
	table := openTable(t, limit)
	for volume := chunk.VolumeID(1); volume <= volumes; volume++ {
		must(t, table.Write(chunk.LayerID{Ref: chunk.Ref{Volume: volume, Index: 3}, Seq: 1}, Stamp{}, 0, []uint32{uint32(volume)}))
	}
	save(t, table)
	for volume := chunk.VolumeID(1); volume <= volumes; volume++ {
		var places [2]Place
		must(t, table.Locate(chunk.NewView(volume, chunk.NewLineage(), nil), 3, 0, places[:]))
		if at := places[0]; at.Layer.Ref.Volume != volume || at.sum^mix(*at.Layer, 0) != uint32(volume) || places[1].Layer != nil {
			t.Errorf("volume %d shows %v", volume, places)
		}
		if table.Bytes() > limit+20<<10 {
			t.Fatalf("%d bytes in memory, %d allowed", table.Bytes(), limit)
		}
	}
	s := table.shard(3)
	sum := int64(0)
	for _, r := range s.resolutions {
		sum += r.size()
	}
	for c := range s.columns.all {
		sum += columnSize
		for _, l := range c.layers {
			sum += layerSize + int64(bits.OnesCount64(l.kept))*partSize
		}
	}
	if sum != s.bytes || sum != table.Bytes() {
		t.Errorf("%d bytes in the shard, counted %d there and %d in all", sum, s.bytes, table.Bytes())
	}
	if len(s.resolutions) < 20 {
		t.Errorf("only %d resolutions were kept", len(s.resolutions))
	}
}

// An unwritten chunk uses little memory until its first write.
func TestEmptyChunksAreSmall(t *testing.T) {
	const chunks = 1000
	table := openTable(t, 64<<20)
	parent := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
	view := chunk.NewView(2, chunk.NewLineage(), parent)
	written := chunk.Ref{Volume: 2, Index: 7}
	for index := range uint32(chunks) {
		if empty, err := table.Empty(view, index); !empty || err != nil {
			t.Fatalf("chunk %d: %t, %v", index, empty, err)
		}
	}
	if each := table.Bytes() / chunks; each > 2<<10 {
		t.Errorf("each takes %d bytes", each)
	}
	must(t, table.Write(chunk.LayerID{Ref: written, Seq: 1}, Stamp{}, 9, []uint32{77}))
	var places [3]Place
	must(t, table.Locate(view, written.Index, 8, places[:]))
	if places[0].Layer != nil || places[1].Layer == nil || places[2].Layer != nil {
		t.Errorf("block 9 was written, and is found at %v", places)
	}
	for _, index := range []uint32{6, 7, 8} {
		if empty, err := table.Empty(view, index); empty != (index != written.Index) || err != nil {
			t.Errorf("chunk %d: empty %t, %v", index, empty, err)
		}
	}
	if nowhere != (origins{}) {
		t.Error("all chunks without data have changed")
	}
}
