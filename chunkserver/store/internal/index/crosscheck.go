package index

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// If a drive loses the write of a database page, that page can keep an older directory, whose own checksum is valid.
// Reads would then return old data. So a chunk's member, which is in another bucket, has the checksum of the
// current directory after its stamps:
//
//	0 0 0 | uvarint CRC32C of the directory | 0 0
//
// Versions up to 0.7.0 read these bytes as the stamps of two more layers, and ignore stamps that are 0. They drop the
// bytes when they change the directory, and only the LSNs can then be compared.

// appendChecksum appends the checksum of an encoded directory to a member with the stamps of at least one layer.
func appendChecksum(member, directory []byte) []byte {
	member = append(member, 0, 0, 0)
	member = binary.AppendUvarint(member, uint64(crc32.Checksum(directory, castagnoli)))
	return append(member, 0, 0)
}

// cutChecksum returns the checksum of the directory in an encoded member, if it has one, and the bytes that follow
// the checksum's two zeros.
func cutChecksum(member []byte) (sum uint32, after []byte, found bool) {
	rest := eachStamp(member, func(chunk.Seq, layerStamps) {})
	if len(rest) == 0 {
		return 0, nil, false
	}

	x, rest := uvarint(rest)
	return uint32(x), rest[2:], true
}

// confirms reports whether an encoded member, which may be nil, was saved together with an encoded directory.
func confirms(member, directory []byte) bool {
	if member == nil {
		return false
	}
	if sum, _, found := cutChecksum(member); found {
		return sum == crc32.Checksum(directory, castagnoli)
	}

	d, _ := decodeLayers(directory)
	m := decodeMember(member)
	return m.deleted == 0 && m.lsn == d.lsn
}

// confirmedDirectory is savedDirectory, but ends the transaction unless the chunk's member confirms the result.
func confirmedDirectory(tx *bbolt.Tx, ref chunk.Ref) []byte {
	value := savedDirectory(tx, ref)
	if value == nil {
		return nil
	}

	copyset, _ := uvarint(value)
	if !confirms(bucketMembers.Get(tx, memberKey(chunk.CopysetID(copyset), ref)), value) {
		bucketChunks.Abort(chunkKey(ref))
	}
	return value
}

// CheckLists reports the database as corrupt if its lists of chunks and layers omit a saved layer of a chunk. A diff
// or a purge would then skip that layer.
func (t *Table) CheckLists(ref chunk.Ref) error {
	return t.db.View(func(tx *bbolt.Tx) error {
		value := confirmedDirectory(tx, ref)
		if value == nil {
			return nil
		}
		if !bucketRelatives.Has(tx, relativeKey(ref)) {
			bucketRelatives.Abort(relativeKey(ref))
		}

		d, _ := decodeLayers(value)
		for _, l := range d.layers {
			g := layerGroup{shard{ref.Volume, d.copyset}, l.seq, ref.Index - ref.Index%groupChunks}
			if listed := slices.Collect(g.chunks(bucketLayers.Get(tx, g.key()))); !slices.Contains(listed, ref.Index) {
				bucketLayers.Abort(g.key())
			}
		}
		return nil
	})
}
