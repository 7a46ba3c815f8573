package resync

import (
	"cmp"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// changedParts returns the parts of a layer that either side changed after the trusted LSN, and those that only one
// side has because the other freed them. If there are none, any part can be the reason for unequal digests.
func changedParts(t, o chunk.LayerSurvey) uint64 {
	changed := t.Fresh | o.Fresh | (t.Parts ^ o.Parts)
	return cmp.Or(changed, unequalParts(t, o))
}

// unequalParts returns all parts of a layer, unless it has the same parts and digest on both sides.
func unequalParts(t, o chunk.LayerSurvey) uint64 {
	if t.Digest == o.Digest && t.Parts == o.Parts {
		return 0
	}
	return t.Parts | o.Parts
}

// unconfirmedParts returns the parts of a layer that may still differ after the changed ones are copied.
func unconfirmedParts(t, o chunk.LayerSurvey) uint64 { return unequalParts(t, o) &^ changedParts(t, o) }

// selectParts returns the parts that choose selects from each layer of a chunk. It passes an empty survey for a side
// that does not have the layer.
func selectParts(their, our chunk.Survey, choose func(t, o chunk.LayerSurvey) uint64) (parts []chunk.Part) {
	var absent chunk.LayerSurvey
	ours := our.Layers
	for _, t := range their.Layers {
		for len(ours) > 0 && ours[0].Seq < t.Seq {
			parts = appendParts(parts, our.Ref, ours[0].Seq, choose(absent, ours[0]))
			ours = ours[1:]
		}
		o := absent
		if len(ours) > 0 && ours[0].Seq == t.Seq {
			o, ours = ours[0], ours[1:]
		}
		parts = appendParts(parts, their.Ref, t.Seq, choose(t, o))
	}
	for _, o := range ours {
		parts = appendParts(parts, our.Ref, o.Seq, choose(absent, o))
	}
	return parts
}

// appendParts appends the parts of a layer whose bits are in set.
func appendParts(parts []chunk.Part, ref chunk.Ref, seq chunk.Seq, set uint64) []chunk.Part {
	for ; set != 0; set &= set - 1 {
		parts = append(parts, chunk.Part{Ref: ref, Seq: seq, Part: uint8(bits.TrailingZeros64(set))})
	}
	return parts
}

// A balance describes how a resync changes the space that a chunk uses on this replica.
type balance struct {
	needed chunk.Room // to be allocated
	stale  Shed       // the parts that hold blocks which the primary has freed
	freed  uint64     // bytes in those blocks
}

// account compares a local chunk with the primary's. The local survey must include the sizes of
// all parts.
func account(their, our chunk.Survey) (b balance) {
	has := make(map[chunk.Seq]chunk.LayerSurvey, len(our.Layers))
	for _, l := range our.Layers {
		has[l.Seq] = l
	}
	for _, t := range their.Layers {
		o := has[t.Seq]
		theirs, shared, ours := byPart(&t, t.Sizes), byPart(&t, t.Shared), byPart(&o, o.Sizes)
		for m := t.Fresh | t.Parts&^o.Parts; m != 0; m &= m - 1 {
			i := bits.TrailingZeros64(m)
			size := theirs[i]
			if size < 0 {
				size = chunk.PartBlocks
			}
			had := max(0, ours[i], min(shared[i], size)) // shared blocks are counted where they come from
			b.resize(chunk.Part{Ref: our.Ref, Seq: t.Seq, Part: uint8(i)}, had, size)
		}
		o.Parts &^= t.Parts
		has[t.Seq] = o
	}
	for _, l := range our.Layers {
		only, ours := has[l.Seq].Parts, byPart(&l, l.Sizes)
		b.stale.Parts = appendParts(b.stale.Parts, our.Ref, l.Seq, only)
		for m := only; m != 0; m &= m - 1 {
			b.freed += uint64(max(0, ours[bits.TrailingZeros64(m)])) * chunk.BlockSize
		}
	}
	return b
}

// resize accounts for a part that the primary has, given the number of data blocks on each
// side. A trimmed part still exists on the primary, as zeros that hide older layers.
func (b *balance) resize(part chunk.Part, ours, theirs int) {
	switch {
	case theirs >= ours:
		b.needed.Bytes += uint64(theirs-ours) * chunk.BlockSize
		return
	case theirs == 0:
		b.stale.Parts = append(b.stale.Parts, part)
	default: // some blocks are still live
		b.stale.Shrunk = append(b.stale.Shrunk, part)
	}
	b.freed += uint64(ours-theirs) * chunk.BlockSize
}

// byPart spreads the block counts that a survey reports for a layer's fresh parts over all its
// parts. The result is -1 where the survey has none.
func byPart(l *chunk.LayerSurvey, reported []byte) (sizes [chunk.Parts]int) {
	for i := range sizes {
		sizes[i] = -1
		if l.Fresh&(1<<i) != 0 && len(reported) > 0 {
			sizes[i], reported = int(reported[0]), reported[1:]
		}
	}
	return sizes
}
