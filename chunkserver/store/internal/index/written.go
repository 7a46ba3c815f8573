package index

import (
	"iter"
	"maps"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// bucketLayers lists the chunks that have a layer. It maps a shard, u64 sequence number and u32
// first index of a group to the ascending u16 offsets of the chunks in that group. A key for each
// layer would take more space than the layer's records.
const bucketLayers kv.Bucket = "layers"

// groupChunks is the number of chunk indices in a group, of which a shard has about one in 64.
const groupChunks = 4096

type layerGroup struct {
	shard
	seq   chunk.Seq
	first uint32
}

func (g layerGroup) key() []byte {
	return be.AppendUint32(be.AppendUint64(g.shard.key(), uint64(g.seq)), g.first)
}

func parseLayerGroup(key []byte) layerGroup {
	return layerGroup{parseShard(key), chunk.Seq(be.Uint64(key[shardKeyLen:])), be.Uint32(key[shardKeyLen+8:])}
}

// chunks iterates over the indices in the value of g.
func (g layerGroup) chunks(value []byte) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for len(value) > 0 && yield(g.first+uint32(le.Uint16(value))) {
			value = value[2:]
		}
	}
}

// layerChanges collects the chunks that have gained or lost a layer.
type layerChanges map[layerGroup]map[uint16]bool

func (c layerChanges) set(s shard, seq chunk.Seq, index uint32, present bool) {
	g := layerGroup{s, seq, index - index%groupChunks}
	if c[g] == nil {
		c[g] = make(map[uint16]bool)
	}
	c[g][uint16(index%groupChunks)] = present
}

// addLayers adds the updates for changes.
func (b *batch) addLayers(tx *bbolt.Tx, changes layerChanges) {
	for g, changed := range changes {
		key := g.key()
		var offsets []uint16
		for old := bucketLayers.Get(tx, key); len(old) > 0; old = old[2:] {
			if _, replaced := changed[le.Uint16(old)]; !replaced {
				offsets = append(offsets, le.Uint16(old))
			}
		}
		for offset, present := range changed {
			if present {
				offsets = append(offsets, offset)
			}
		}
		slices.Sort(offsets)
		var value []byte
		for _, offset := range offsets {
			value = le.AppendUint16(value, offset)
		}
		b.set(bucketLayers, key, value)
	}
}

// hasLayers reports whether the volume or shard with that key has a saved chunk.
func hasLayers(tx *bbolt.Tx, key []byte) bool { return bucketLayers.HasPrefix(tx, key) }

// shardsOf iterates over the copysets in which a volume has saved chunks, each with the index of
// one of them.
func shardsOf(tx *bbolt.Tx, volume chunk.VolumeID) iter.Seq2[chunk.CopysetID, uint32] {
	return func(yield func(chunk.CopysetID, uint32) bool) {
		for s, found := (shard{volume: volume}), true; found; s.copyset++ {
			found = false
			for key, value := range bucketLayers.All(tx, volumeKey(volume), s.key()) {
				g := parseLayerGroup(key)
				s.copyset = g.copyset
				found = yield(s.copyset, g.first+uint32(le.Uint16(value))) && s.copyset < math.MaxUint32
				break
			}
		}
	}
}

// eachWritten calls fn, possibly several times, for each saved chunk of a shard that has a layer in
// any of the ranges.
func eachWritten(tx *bbolt.Tx, s shard, ranges []chunk.Range, fn func(index uint32)) {
	for _, r := range ranges {
		for key, value := range bucketLayers.All(tx, s.key(), layerGroup{shard: s, seq: r.From}.key()) {
			g := parseLayerGroup(key)
			if g.seq > r.To {
				break
			}
			for index := range g.chunks(value) {
				fn(index)
			}
		}
	}
}

// hasLayerIn reports whether a layer's sequence number is in any of the ranges.
func (d *directory) hasLayerIn(ranges []chunk.Range) bool {
	return slices.ContainsFunc(ranges, func(r chunk.Range) bool {
		n, _ := d.find(r.From)
		return n < len(d.layers) && d.layers[n].seq <= r.To
	})
}

// Written returns the ascending indices of a volume's chunks in a copyset that have a layer in any
// of the ranges.
func (t *Table) Written(copyset chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) (indices []uint32, err error) {
	unsaved := t.unsavedIn(volume, func(c *state) bool { return c.copyset == copyset && c.hasLayerIn(ranges) })
	found := maps.Clone(unsaved)
	err = t.db.View(func(tx *bbolt.Tx) error {
		eachWritten(tx, shard{volume, copyset}, ranges, func(index uint32) {
			if _, known := unsaved[index]; !known {
				found[index] = true
			}
		})
		return nil
	})
	maps.DeleteFunc(found, func(_ uint32, written bool) bool { return !written })
	return slices.Sorted(maps.Keys(found)), err
}

// Unwritten returns those of the copysets for which Written would return no chunk.
func (t *Table) Unwritten(copysets []chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) ([]chunk.CopysetID, error) {
	written := make(map[chunk.CopysetID]bool)
	unsaved := t.unsavedIn(volume, func(c *state) bool {
		if c.hasLayerIn(ranges) {
			written[c.copyset] = true
		}
		return true
	})

	err := t.db.View(func(tx *bbolt.Tx) error {
		for _, copyset := range copysets {
			eachWritten(tx, shard{volume, copyset}, ranges, func(index uint32) {
				if !unsaved[index] {
					written[copyset] = true
				}
			})
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(copysets), func(id chunk.CopysetID) bool { return written[id] }), nil
}
