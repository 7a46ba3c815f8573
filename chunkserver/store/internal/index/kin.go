package index

import (
	"cmp"
	"math/bits"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// A Kin finds the volumes with smaller IDs that have the same blocks as one chunk. It lists them once, and first
// tries the one that has had the last blocks. So a search rarely depends on the number of clones. A Kin misses
// volumes that get the chunk later, and is not safe for concurrent use.
type Kin struct {
	table   *Table
	ref     chunk.Ref
	counter *blockspace.Counter

	listed  bool
	volumes []chunk.VolumeID // in the order in which they are tried
}

// Kin returns a new Kin for a chunk.
func (t *Table) Kin(ref chunk.Ref) *Kin { return &Kin{table: t, ref: ref, counter: t.data.Counter()} }

// Shares returns the blocks of one part of a layer that volumes with smaller IDs have too. The shares are disjoint.
func (k *Kin) Shares(seq chunk.Seq, part int) ([]chunk.Share, error) {
	t := k.table
	c, err := t.lock(k.ref, true)
	if err != nil {
		return nil, err
	}
	inherits, copyset, counted := c.inherits, c.copyset, !c.linked && !c.saving
	t.unlock()
	if !inherits || seq > chunk.FlattenSeq {
		return nil, nil
	}

	own, err := t.Entry(chunk.Part{Ref: k.ref, Seq: seq, Part: uint8(part)})
	if err != nil {
		return nil, err
	}
	return k.find(copyset, &own, part, own.Data, counted)
}

// referencedElsewhere returns the blocks of an entry that had several references at a recent checkpoint.
func (k *Kin) referencedElsewhere(e *Entry) (blocks uint64) {
	if k.counter.Outdated() {
		k.counter = k.table.data.Counter()
	}

	for j := range Each(e.Data) {
		if a, stored := e.Locations[j].Addr(); stored && k.counter.Count(a) > 1 {
			blocks |= 1 << j
		}
	}
	return blocks
}

// find returns the shares among the wanted blocks of an entry. With useCounts, it asks only one volume for
// the blocks that the saved counts show as unshared. A clone's own writes would otherwise be looked for in all.
func (k *Kin) find(copyset chunk.CopysetID, own *Entry, part int, wanted uint64, useCounts bool) (shares []chunk.Share, err error) {
	if wanted == 0 {
		return nil, nil
	}
	if err := k.list(copyset); err != nil {
		return nil, err
	}

	for n := 0; n < len(k.volumes) && wanted != 0; n++ {
		ref := chunk.Ref{Volume: k.volumes[n], Index: k.ref.Index}
		p, _ := k.table.lookup(ref, part, true) // an unreadable record only costs space
		for e := (rawEntry{}); wanted != 0 && p.next(&e); {
			s := chunk.Share{From: chunk.LayerID{Ref: ref, Seq: e.seq}}
			e.each(wanted, func(j int, at Location, sum uint32) {
				if at == own.Locations[j] && sum == own.Sums[j] && at.isShareable() {
					s.Blocks |= 1 << j
				}
			})
			if s.Blocks != 0 {
				s.Sums = own.sumsOf(s.Blocks)
				shares, wanted = append(shares, s), wanted&^s.Blocks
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

// sumsOf returns the checksums of some blocks.
func (e *Entry) sumsOf(blocks uint64) []uint32 {
	sums := make([]uint32, 0, bits.OnesCount64(blocks))
	for j := range Each(blocks) {
		sums = append(sums, e.Sums[j])
	}
	return sums
}

// list lists the relatives. The oldest comes first, because all its clones then use the same cached records. The
// others follow newest first, because clones of one snapshot tend to have adjacent IDs.
func (k *Kin) list(copyset chunk.CopysetID) (err error) {
	if k.listed {
		return nil
	}
	if k.volumes, err = k.table.Relatives(copyset, k.ref); err != nil {
		return err
	}

	k.listed = true
	slices.Reverse(k.volumes[min(1, len(k.volumes)):])
	return nil
}

// Relatives returns the volumes before ref's that may have a chunk with its index in the copyset.
func (t *Table) Relatives(copyset chunk.CopysetID, ref chunk.Ref) (volumes []chunk.VolumeID, err error) {
	t.mu.Lock()
	for volume, of := range t.unsaved {
		if c := of[ref.Index]; c != nil && c.copyset == copyset && volume < ref.Volume {
			volumes = append(volumes, volume)
		}
	}
	t.mu.Unlock()
	prefix := be.AppendUint32(nil, ref.Index)
	err = t.db.View(func(tx *bbolt.Tx) error {
		for key, value := range bucketRelatives.All(tx, prefix, prefix) {
			volume := chunk.VolumeID(be.Uint64(key[4:]))
			if volume >= ref.Volume {
				break
			}
			if chunk.CopysetID(le.Uint32(value)) == copyset {
				volumes = append(volumes, volume)
			}
		}
		return nil
	})
	slices.SortFunc(volumes, cmp.Compare)
	return slices.Compact(volumes), err
}
