package index

import (
	"hash/crc32"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A drive can lose the pages of both a directory and its member, and their older versions then confirm each other. For
// that, each page must have held the same keys before. That is likely only if the checkpoints write few pages. So it
// suffices that each checkpoint saves the checksums of a few directories that have changed lately, outside the index.

// Witnesses lists such directories, the newest first. Each entry is a chunk and the u32 CRC32C of its directory.
type Witnesses []byte

const (
	maxWitnesses = 24
	witnessLen   = 16
)

// all iterates over the chunks and their checksums.
func (w Witnesses) all(yield func(chunk.Ref, uint32) bool) {
	for entry := range slices.Chunk(w, witnessLen) {
		if !yield(parseChunkKey(entry), le.Uint32(entry[witnessLen-4:])) {
			return
		}
	}
}

// with returns w with one more entry, unless it is full.
func (w Witnesses) with(ref chunk.Ref, sum uint32) Witnesses {
	if len(w) == maxWitnesses*witnessLen {
		return w
	}
	return le.AppendUint32(appendChunk(w, ref), sum)
}

// Witnesses returns the list that the checkpoint with u must save. Call it once, after WritePages.
func (t *Table) Witnesses(u *Capture) (next Witnesses) {
	for i, step := 0, 1+len(u.chunks)/maxWitnesses; i < len(u.chunks); i += step {
		if c := &u.chunks[i]; len(c.layers) > 0 {
			next = next.with(c.ref, crc32.Checksum(c.encode(), castagnoli))
		}
	}

	byRef := func(c captured, ref chunk.Ref) int { return c.ref.Compare(ref) }
	for ref, sum := range t.witnesses.all {
		if _, changed := slices.BinarySearchFunc(u.chunks, ref, byRef); !changed {
			next = next.with(ref, sum)
		}
	}
	t.witnesses = next
	return next
}

// RestoreWitnesses takes over the list of the last checkpoint. It reports the database as corrupt if that has
// other directories.
func (t *Table) RestoreWitnesses(saved Witnesses) error {
	t.witnesses = saved
	return t.db.View(func(tx *bbolt.Tx) error {
		for ref, sum := range saved.all {
			if crc32.Checksum(confirmedDirectory(tx, ref), castagnoli) != sum {
				bucketChunks.Abort(chunkKey(ref))
			}
		}
		return nil
	})
}

// refute gives up the remnants that are outdated although they do not look so, and reports whether there are any. Their
// neighbors are then probably outdated too.
func (w Witnesses) refute(found remnants) (refuted bool) {
	for ref, sum := range w.all {
		r := found[ref]
		if r == nil {
			refuted = true
			continue
		}
		if claimed, known := r.checksum(); known && claimed != sum {
			found[ref], refuted = &remnant{copyset: r.copyset, layers: r.allLayers()}, true
		}
	}
	return refuted
}

// checksum returns that of the directory which seems to be current.
func (r *remnant) checksum() (sum uint32, known bool) {
	switch member, directory := r.current(); {
	case directory != nil:
		return crc32.Checksum(directory, castagnoli), true
	case member != nil:
		sum, _, known = cutChecksum(member)
	}
	return sum, known
}
