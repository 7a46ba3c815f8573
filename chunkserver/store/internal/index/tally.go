package index

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// The index counts each shard's blocks by lifetime (package space), and saves the counts with every
// checkpoint. A writer counts only the block positions that it changes. It assumes that the volume
// was never rolled back and shares no blocks; correction.go handles the chunks where that is wrong.
//
// Counts are sums of signed terms, so a uint64 count may hold a negative number.

// bucketLives maps a shard, u32 [space.Life.Sharing] and Until to ascending pairs of a uvarint From
// and a varint count. New writes change only the rows without an Until or with the head's.
const bucketLives kv.Bucket = "lives"

// A shard is the chunks of one volume in one copyset. Its key is u64 volume, u32 copyset.
type shard struct {
	volume  chunk.VolumeID
	copyset chunk.CopysetID
}

const shardKeyLen = 12

func volumeKey(volume chunk.VolumeID) []byte {
	return be.AppendUint64(make([]byte, 0, 32), uint64(volume))
}

func (s shard) key() []byte { return be.AppendUint32(volumeKey(s.volume), uint32(s.copyset)) }

func parseShard(key []byte) shard {
	return shard{chunk.VolumeID(be.Uint64(key)), chunk.CopysetID(be.Uint32(key[8:]))}
}

func (v *version) shard() shard { return shard{v.ref.Volume, v.copyset} }

// A lifetime is a [space.Life] in a history without branches. until is 0 if no layer hides the block.
type lifetime struct{ from, until chunk.Seq }

// A delta holds changes to the counts of one shard.
type delta struct {
	index  uint32 // of any chunk in the shard
	blocks map[lifetime]int64

	inherited *inheritance // subset of the new blocks
}

// An inheritance counts, by layer, the blocks that a volume has taken from other volumes.
type inheritance [chunk.FlattenSeq + 1]uint64

// deltaCellBytes estimates the memory of one element of delta.blocks.
const deltaCellBytes = 48

type deltas map[chunk.VolumeID]map[chunk.CopysetID]delta

// of returns the delta of a chunk's shard.
func (ds deltas) of(v *version) delta {
	d, known := ds[v.ref.Volume][v.copyset]
	if !known {
		if ds[v.ref.Volume] == nil {
			ds[v.ref.Volume] = make(map[chunk.CopysetID]delta)
		}
		d = delta{v.ref.Index, make(map[lifetime]int64), new(inheritance)}
		ds[v.ref.Volume][v.copyset] = d
	}
	return d
}

// count adds sign for each block with data that r has at the given positions.
func (d delta) count(r record, positions uint64, sign int64) {
	var hiddenBy [chunk.PartBlocks]chunk.Seq
	for e := (rawEntry{}); r.next(&e); {
		for data := e.data & positions; data != 0; {
			var (
				until chunk.Seq
				n     int64
			)
			for j := range Each(data) {
				if n == 0 || hiddenBy[j] == until {
					until, n, data = hiddenBy[j], n+1, data&^(1<<j)
				}
			}
			d.blocks[lifetime{e.seq, until}] += sign * n
		}
		for j := range Each(e.has() & positions) {
			hiddenBy[j] = e.seq
		}
	}
}

// addTo adds sign times d to lives.
func (d delta) addTo(lives space.Lives, sign int64) {
	for l, n := range d.blocks {
		life := space.Life{From: l.from}
		if l.until != 0 {
			life.Until = string(be.AppendUint64(nil, uint64(l.until)))
		}
		addLife(lives, life, uint64(sign*n))
	}
}

func addLife(lives space.Lives, life space.Life, n uint64) {
	n += lives[life]
	if n == 0 {
		delete(lives, life)
	} else {
		lives[life] = n
	}
}

// addLives adds sign times other to lives.
func addLives(lives, other space.Lives, sign int64) {
	for life, n := range other {
		addLife(lives, life, uint64(sign)*n)
	}
}

// decodeRow adds a row of bucketLives to lives.
func decodeRow(lives space.Lives, key, value []byte) {
	life := space.Life{Until: string(key[shardKeyLen+4:])}
	life.SetSharing(be.Uint32(key[shardKeyLen:]))
	for len(value) > 0 {
		from, rest := uvarint(value)
		n, length := binary.Varint(rest)
		life.From, value = chunk.Seq(from), rest[length:]
		addLife(lives, life, uint64(n))
	}
}

// addCounts adds the updates that add a change to the saved counts of a shard. Call it at most once
// per shard and batch.
func (b *batch) addCounts(tx *bbolt.Tx, s shard, change space.Lives) {
	rows := make(map[space.Life]space.Lives)
	for life, n := range change {
		id := space.Life{Until: life.Until, Owners: life.Owners, Rank: life.Rank}
		if rows[id] == nil {
			rows[id] = make(space.Lives)
		}
		rows[id][life] = n
	}
	for id, row := range rows {
		key := append(be.AppendUint32(s.key(), id.Sharing()), id.Until...)
		decodeRow(row, key, bucketLives.Get(tx, key))
		var value []byte
		for _, life := range slices.SortedFunc(maps.Keys(row), func(a, b space.Life) int { return cmp.Compare(a.From, b.From) }) {
			value = binary.AppendVarint(binary.AppendUvarint(value, uint64(life.From)), int64(row[life]))
		}
		b.set(bucketLives, key, value)
	}
}

// readCounts adds the saved counts of a shard to lives.
func readCounts(tx *bbolt.Tx, s shard, lives space.Lives) {
	for key, value := range bucketLives.All(tx, s.key(), s.key()) {
		decodeRow(lives, key, value)
	}
}

// saveCounts saves the captured deltas. It forgets the shards that have lost their last chunk, and
// with them the counts of records that were corrupt.
func (u *Capture) saveCounts(tx *bbolt.Tx) error {
	var b batch
	for volume, of := range u.counts {
		for copyset, d := range of {
			change := make(space.Lives)
			d.addTo(change, 1)
			b.addCounts(tx, shard{volume, copyset}, change)
		}
	}
	err := b.apply(tx)
	u.emptied = make(map[shard]bool)
	for i := range u.chunks {
		s := u.chunks[i].shard()
		if len(u.chunks[i].layers) > 0 || u.emptied[s] || hasLayers(tx, s.key()) {
			continue
		}
		u.emptied[s] = true
		for _, bucket := range []kv.Bucket{bucketLives, bucketCorrections, bucketStale} {
			err = errors.Join(err, bucket.DeletePrefix(tx, s.key()))
		}
		if !hasLayers(tx, volumeKey(s.volume)) {
			err = errors.Join(err, bucketTurns.Delete(tx, volumeKey(s.volume)))
		}
	}
	return err
}
