package index

import (
	"bytes"
	"cmp"
	"math"
	"math/bits"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// A Kin finds the volumes with smaller IDs that have the same blocks as one chunk. It lists them as it needs them, and
// first tries the one that has had the last blocks. So a search rarely depends on the number of clones. A Kin misses
// volumes that get the chunk later, and is not safe for concurrent use.
type Kin struct {
	table   *Table
	ref     chunk.Ref
	counter *blockspace.Counter
	entry   Entry // scratch space

	listed  listing
	volumes []chunk.VolumeID // in the order in which they are tried
}

// A listing tells which relatives a Kin has listed.
type listing int

const (
	noRelatives    listing = iota
	oldestRelative         // it is usually the image, so all clones use the same cached records
	nearRelatives          // clones of one snapshot tend to have adjacent IDs
	allRelatives
)

// nearIDs is the distance up to which the ID of a relative is near.
const nearIDs = 16

// Kin returns a new Kin for a chunk.
func (t *Table) Kin(ref chunk.Ref) *Kin { return &Kin{table: t, ref: ref} }

// Shares returns the blocks of one part of a layer that volumes with smaller IDs have too. The shares are disjoint.
func (k *Kin) Shares(seq chunk.Seq, part int) ([]chunk.Share, error) {
	own, shares, err := k.search(seq, part)
	for n := range shares {
		shares[n].Sums = own.sumsOf(shares[n].Blocks)
	}
	return shares, err
}

// SharedBlocks returns the blocks of all Shares.
func (k *Kin) SharedBlocks(seq chunk.Seq, part int) (uint64, error) {
	_, shares, err := k.search(seq, part)
	return blocksOf(shares), err
}

func blocksOf(shares []chunk.Share) (blocks uint64) {
	for _, s := range shares {
		blocks |= s.Blocks
	}
	return blocks
}

// search returns an entry of the chunk, and its shares without their checksums.
func (k *Kin) search(seq chunk.Seq, part int) (own rawEntry, shares []chunk.Share, err error) {
	t := k.table
	c, err := t.lock(k.ref, true)
	if err != nil {
		return own, nil, err
	}
	inherits, copyset, counted := c.inherits, c.copyset, !c.linked && !c.saving
	t.unlock()
	if !inherits || seq > chunk.FlattenSeq {
		return own, nil, nil
	}

	p, err := t.lookup(k.ref, part, true)
	if err != nil {
		return own, nil, err
	}
	own, _ = p.find(seq)
	shares, err = k.find(copyset, &own, part, own.data, counted)
	return own, shares, err
}

// decode returns the blocks of an entry. The result is valid until the next call. Its LSN may be wrong.
func (k *Kin) decode(e *rawEntry) *Entry {
	e.decode(&k.entry, 0)
	return &k.entry
}

// referencedElsewhere returns the blocks of an entry that had several references at a recent checkpoint.
func (k *Kin) referencedElsewhere(e *rawEntry) (blocks uint64) {
	if k.counter == nil || k.counter.Outdated() {
		k.counter = k.table.data.Counter()
	}

	for s := range k.decode(e).Spans() {
		blocks |= s.Among(k.counter.Shared(s.Slot))
	}
	return blocks
}

// find returns the shares among the wanted blocks of an entry, without their checksums. With useCounts, it asks only one
// volume for the blocks that the saved counts show as unshared. A clone's own writes would otherwise be looked for in all.
func (k *Kin) find(copyset chunk.CopysetID, own *rawEntry, part int, wanted uint64, useCounts bool) (shares []chunk.Share, err error) {
	for n := 0; wanted != 0; n++ {
		if more, err := k.list(copyset, n+1); !more {
			return shares, err
		}

		ref := chunk.Ref{Volume: k.volumes[n], Index: k.ref.Index}
		p, _ := k.table.lookup(ref, part, true) // an unreadable record only costs space
		for e := (rawEntry{}); wanted != 0 && p.next(&e); {
			if same := k.sameBlocks(own, &e, wanted); same != 0 {
				shares = append(shares, chunk.Share{From: chunk.LayerID{Ref: ref, Seq: e.seq}, Blocks: same})
				wanted &^= same
			}
		}
		if wanted == 0 {
			k.volumes[0], k.volumes[n] = k.volumes[n], k.volumes[0]
		} else if n == 0 && useCounts {
			wanted &= k.referencedElsewhere(own)
		}
	}
	return shares, nil
}

// sameBlocks returns those of the wanted blocks of own that other has too.
func (k *Kin) sameBlocks(own, other *rawEntry, wanted uint64) (same uint64) {
	if other.data&wanted == 0 {
		return 0
	}
	if identical := own.data == other.data && bytes.Equal(own.blocks(), other.blocks()); identical && own.isStored() {
		return wanted
	}

	decoded := k.decode(own)
	other.each(wanted, func(j int, at Location, sum uint32) {
		if at == decoded.Locations[j] && sum == decoded.Sums[j] && at.isShareable() {
			same |= 1 << j
		}
	})
	return same
}

// sumsOf returns the checksums of some data blocks.
func (e *rawEntry) sumsOf(blocks uint64) []uint32 {
	sums, encoded := make([]uint32, 0, bits.OnesCount64(blocks)), e.blocks()
	for j := range Each(blocks) {
		sums = append(sums, le.Uint32(encoded[4*rank(e.data, j):]))
	}
	return sums
}

// list lists further relatives, the newest first, until it has n. It reports false if there are fewer.
func (k *Kin) list(copyset chunk.CopysetID, n int) (bool, error) {
	for len(k.volumes) < n && k.listed < allRelatives {
		from, limit := chunk.VolumeID(0), math.MaxInt
		switch k.listed + 1 {
		case oldestRelative:
			limit = 1
		case nearRelatives:
			from = k.ref.Volume - min(nearIDs, k.ref.Volume)
		}
		found, err := k.table.relatives(copyset, k.ref, from, limit)
		if err != nil {
			return false, err
		}

		found = slices.DeleteFunc(found, func(volume chunk.VolumeID) bool { return slices.Contains(k.volumes, volume) })
		slices.Reverse(found)
		k.volumes, k.listed = append(k.volumes, found...), k.listed+1
	}
	return len(k.volumes) >= n, nil
}

// Relatives returns, in ascending order, the volumes before ref's that may have a chunk with its index in the copyset.
func (t *Table) Relatives(copyset chunk.CopysetID, ref chunk.Ref) ([]chunk.VolumeID, error) {
	return t.relatives(copyset, ref, 0, math.MaxInt)
}

// relatives returns up to limit Relatives whose IDs are at least from.
func (t *Table) relatives(copyset chunk.CopysetID, ref chunk.Ref, from chunk.VolumeID, limit int) (volumes []chunk.VolumeID, err error) {
	t.mu.Lock()
	for volume, of := range t.unsaved {
		if volume < from || volume >= ref.Volume {
			continue
		}
		if c := of[ref.Index]; c != nil && c.copyset == copyset {
			volumes = append(volumes, volume)
		}
	}
	t.mu.Unlock()

	prefix, saved := be.AppendUint32(nil, ref.Index), 0
	err = t.db.View(func(tx *bbolt.Tx) error {
		for key, value := range bucketRelatives.All(tx, prefix, relativeKey(chunk.Ref{Volume: from, Index: ref.Index})) {
			volume := chunk.VolumeID(be.Uint64(key[4:]))
			if volume >= ref.Volume || saved == limit {
				break
			}
			if chunk.CopysetID(le.Uint32(value)) == copyset {
				volumes, saved = append(volumes, volume), saved+1
			}
		}
		return nil
	})

	slices.SortFunc(volumes, cmp.Compare)
	volumes = slices.Compact(volumes)
	return volumes[:min(len(volumes), limit)], err
}
