package index

import (
	"iter"
	"maps"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A changed chunk stays in memory until it is saved. The queries in this file therefore look at the
// unsaved chunks first, and then at the database for the others.

// unsavedIn reports for each unsaved chunk of a volume whether it satisfies is.
func (t *Table) unsavedIn(volume chunk.VolumeID, is func(*state) bool) map[uint32]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	found := make(map[uint32]bool, len(t.unsaved[volume]))
	for index, c := range t.unsaved[volume] {
		found[index] = is(c)
	}
	return found
}

// listBatch is the number of chunks that one transaction lists.
const listBatch = 4096

// chunksFrom returns the ascending indices of a volume's chunks in [from, next), where next is at
// most until.
func (t *Table) chunksFrom(volume chunk.VolumeID, from uint32, until uint64, limit int) (indices []uint32, next uint64, err error) {
	unsaved := t.unsavedIn(volume, func(c *state) bool { return len(c.layers) > 0 })
	start := chunkKey(chunk.Ref{Volume: volume, Index: from})
	next = until
	err = t.db.View(func(tx *bbolt.Tx) error {
		for key := range bucketChunks.All(tx, start[:8], start) {
			index := be.Uint32(key[8:])
			if uint64(index) >= until || len(indices) == limit {
				next = min(until, uint64(index))
				break
			}
			if _, known := unsaved[index]; !known {
				indices = append(indices, index)
			}
		}
		return nil
	})
	for index, exists := range unsaved {
		if exists && index >= from && uint64(index) < next {
			indices = append(indices, index)
		}
	}
	slices.Sort(indices)
	return indices, next, err
}

// ChunksWithin iterates in ascending order over the indices in [from, until) at which any of the
// volumes has a chunk. It ends after an error.
func (t *Table) ChunksWithin(volumes []chunk.VolumeID, from, until uint32) iter.Seq2[uint32, error] {
	return t.chunksWithin(volumes, uint64(from), uint64(until))
}

func (t *Table) chunksWithin(volumes []chunk.VolumeID, from, until uint64) iter.Seq2[uint32, error] {
	return func(yield func(uint32, error) bool) {
		for from < until {
			var indices []uint32
			next := until
			for _, volume := range volumes {
				some, end, err := t.chunksFrom(volume, uint32(from), next, listBatch)
				if err != nil {
					yield(0, err)
					return
				}
				indices, next = append(indices, some...), end
			}
			slices.Sort(indices)
			for _, index := range slices.Compact(indices) {
				if uint64(index) < next && !yield(index, nil) {
					return
				}
			}
			from = next
		}
	}
}

const allIndices = math.MaxUint32 + 1

// Chunks returns the ascending indices at which any of the volumes has a chunk.
func (t *Table) Chunks(volumes []chunk.VolumeID) (indices []uint32, err error) {
	indices = []uint32{}
	for index, err := range t.chunksWithin(volumes, 0, allIndices) {
		if err != nil {
			return nil, err
		}
		indices = append(indices, index)
	}
	return indices, nil
}

// Volumes returns the volumes that have chunks, in ascending order.
func (t *Table) Volumes() ([]chunk.VolumeID, error) { return t.VolumesFrom(0) }

// VolumesFrom is like Volumes, but omits those before first.
func (t *Table) VolumesFrom(first chunk.VolumeID) (volumes []chunk.VolumeID, err error) {
	t.mu.Lock()
	candidates := slices.Collect(maps.Keys(t.unsaved))
	t.mu.Unlock()
	candidates = slices.DeleteFunc(candidates, func(id chunk.VolumeID) bool { return id < first })
	err = t.db.View(func(tx *bbolt.Tx) error {
		for next, found := first, true; found; next++ {
			found = false
			for key := range bucketChunks.All(tx, nil, volumeKey(next)) {
				next = chunk.VolumeID(be.Uint64(key))
				candidates, found = append(candidates, next), next < math.MaxUint64
				break
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(candidates)
	for _, volume := range slices.Compact(candidates) {
		indices, _, err := t.chunksFrom(volume, 0, allIndices, 1)
		if err != nil {
			return nil, err
		}
		if len(indices) > 0 {
			volumes = append(volumes, volume)
		}
	}
	return volumes, nil
}

// A member is the value of a chunk in the list of its copyset.
type member struct {
	lsn     chunk.LSN // of the last change
	lost    bool      // some entry is lost
	deleted int64     // Unix time at which the chunk became a tombstone, or 0
}

func (d *directory) member(now int64) member {
	_, lost := d.parts()
	if len(d.layers) > 0 {
		now = 0
	}
	return member{d.lsn, lost != 0, now}
}

// members returns, in order, up to limit chunks of a copyset that follow after and satisfy is.
func (t *Table) members(copyset chunk.CopysetID, after chunk.Ref, limit int, is func(member) bool) (refs []chunk.Ref, err error) {
	unsaved := make(map[chunk.Ref]bool)
	t.mu.Lock()
	for volume, of := range t.unsaved {
		if volume < after.Volume {
			continue
		}
		for _, c := range of {
			if c.copyset != copyset || c.ref.Compare(after) <= 0 {
				continue
			}
			unsaved[c.ref] = true
			if is(c.member(1)) {
				refs = append(refs, c.ref)
			}
		}
	}
	t.mu.Unlock()
	start, end := memberKey(copyset, after), len(refs)+min(limit, math.MaxInt32)
	err = t.db.View(func(tx *bbolt.Tx) error {
		for key, value := range bucketMembers.All(tx, start[:4], start) {
			if ref := parseChunkKey(key[4:]); ref != after && !unsaved[ref] && is(decodeMember(value)) {
				refs = append(refs, ref)
			}
			if len(refs) >= end {
				break
			}
		}
		return nil
	})
	slices.SortFunc(refs, chunk.Ref.Compare)
	return refs[:min(len(refs), limit)], err
}

// ChunksOf returns, in order, up to limit chunks of a copyset that follow after.
func (t *Table) ChunksOf(copyset chunk.CopysetID, after chunk.Ref, limit int) ([]chunk.Ref, error) {
	return t.members(copyset, after, limit, func(m member) bool { return m.deleted == 0 })
}

// LostIn is like ChunksOf for the chunks with lost entries.
func (t *Table) LostIn(copyset chunk.CopysetID, after chunk.Ref, limit int) ([]chunk.Ref, error) {
	return t.members(copyset, after, limit, func(m member) bool { return m.lost })
}

// Changed is like ChunksOf for the chunks that changed after since, including deleted ones, and
// those with lost entries. It reads about 50 bytes per chunk of the copyset, and 5 per layer. complete is false if since
// is before the copyset's horizon, up to which deletions are not recorded.
func (t *Table) Changed(copyset chunk.CopysetID, since chunk.LSN, after chunk.Ref, limit int) (refs []chunk.Ref, complete bool, err error) {
	refs, err = t.members(copyset, after, limit, func(m member) bool { return m.lsn > since || m.lost })
	t.mu.Lock()
	defer t.mu.Unlock()
	return refs, since >= t.horizons[copyset], err
}

// SetHorizon records that the copyset's deletions up to lsn are not recorded. It is a writer.
func (t *Table) SetHorizon(copyset chunk.CopysetID, lsn chunk.LSN) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.horizons[copyset] = lsn
}

// Incomplete returns the copysets that have lost entries, in ascending order.
func (t *Table) Incomplete() (copysets []chunk.CopysetID, err error) {
	unsaved := make(map[chunk.Ref]bool)
	t.mu.Lock()
	for _, of := range t.unsaved {
		for _, c := range of {
			if !c.hasLost && len(c.layers) > 0 {
				continue
			}
			unsaved[c.ref] = true
			if c.member(1).lost {
				copysets = append(copysets, c.copyset)
			}
		}
	}
	t.mu.Unlock()
	err = t.db.View(func(tx *bbolt.Tx) error {
		for key := range bucketLost.All(tx, nil, nil) {
			if !unsaved[parseChunkKey(key[4:])] {
				copysets = append(copysets, chunk.CopysetID(be.Uint32(key)))
			}
		}
		return nil
	})
	slices.Sort(copysets)
	return slices.Compact(copysets), err
}
