package resync

import (
	"math"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// side iterates over the chunks of one replica in order, fetching them in batches.
type side struct {
	some     []chunk.Survey
	after    chunk.Ref // the next batch starts after this chunk
	inFlight bool      // a Survey is in flight
	ended    bool
}

func (a *Attempt) side(here bool) *side {
	if here {
		return &a.ours
	}
	return &a.theirs
}

// add stores the next batch.
func (s *side) add(chunks []chunk.Survey) {
	s.some, s.inFlight, s.ended = chunks, false, len(chunks) == 0
	if !s.ended {
		s.after = chunks[len(chunks)-1].Ref
	}
}

// skipTo skips the chunks before ref.
func (s *side) skipTo(ref chunk.Ref) {
	i, _ := slices.BinarySearchFunc(s.some, ref, func(c chunk.Survey, ref chunk.Ref) int { return c.Ref.Compare(ref) })
	s.some = s.some[i:]
	before := chunk.Ref{Volume: ref.Volume, Index: ref.Index - 1}
	if ref.Index == 0 {
		before = chunk.Ref{Volume: ref.Volume - 1, Index: math.MaxUint32}
	}
	if len(s.some) == 0 && s.after.Compare(before) < 0 {
		s.after = before
	}
}

// known reports whether a side's next chunk, or its end, is known. If not, it issues a Survey.
func (a *Attempt) known(here bool) bool {
	s := a.side(here)
	if len(s.some) > 0 || s.ended {
		return true
	}
	if !s.inFlight {
		s.inFlight = true
		survey := Survey{Here: here, After: s.after, Trusted: a.trusted}
		if here && !a.comparing {
			survey.Trusted = 0 // report the sizes of all parts
		}
		a.request(survey)
	}
	return false
}

// next returns both sides' view of the next chunk that either has. known is false while a Survey is
// pending. After the last chunk both have a zero Ref.
func (a *Attempt) next() (their, our chunk.Survey, known bool) {
	if !a.known(false) || !a.known(true) {
		return their, our, false
	}
	theirs, ours := a.theirs.some, a.ours.some
	order := 0
	switch {
	case len(theirs) == 0 && len(ours) == 0:
		return their, our, true
	case len(theirs) == 0:
		order = 1
	case len(ours) == 0:
		order = -1
	default:
		order = theirs[0].Ref.Compare(ours[0].Ref)
	}
	if order <= 0 {
		their, our.Ref = theirs[0], theirs[0].Ref
		a.theirs.some = theirs[1:]
	}
	if order >= 0 {
		our, their.Ref = ours[0], ours[0].Ref
		a.ours.some = ours[1:]
	}
	return their, our, true
}

// nextOpen is like next, but returns only the chunks of the current pass.
func (a *Attempt) nextOpen() (their, our chunk.Survey, known bool) {
	for {
		if a.open != nil {
			if len(a.again) == 0 {
				return their, our, true
			}
			a.theirs.skipTo(a.again[0])
			a.ours.skipTo(a.again[0])
		}
		their, our, known = a.next()
		if !known || a.open == nil || their.Ref == (chunk.Ref{}) {
			return their, our, known
		}
		i, found := slices.BinarySearchFunc(a.again, their.Ref, chunk.Ref.Compare)
		if a.again = a.again[i:]; found {
			a.again = a.again[1:]
			return their, our, true
		}
	}
}

// differing returns the parts of a chunk that may differ: those that either side changed after the
// trusted LSN, and those that only one side has because the other freed them.
func differing(their, our chunk.Survey) (parts []chunk.Part) {
	ours := our.Layers
	for _, t := range their.Layers {
		for len(ours) > 0 && ours[0].Seq < t.Seq {
			parts = appendParts(parts, our.Ref, ours[0].Seq, ours[0].Parts)
			ours = ours[1:]
		}
		var o chunk.LayerSurvey
		if len(ours) > 0 && ours[0].Seq == t.Seq {
			o, ours = ours[0], ours[1:]
		}
		differ := t.Fresh | o.Fresh | (t.Parts ^ o.Parts)
		if differ == 0 && t.Digest != o.Digest {
			differ = t.Parts // happens only if the trusted LSN is wrong
		}
		parts = appendParts(parts, their.Ref, t.Seq, differ)
	}
	for _, o := range ours {
		parts = appendParts(parts, our.Ref, o.Seq, o.Parts)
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
		o, known := has[t.Seq]
		lacked := b.needed.Bytes
		theirs, ours := sizes(&t), sizes(&o)
		for m := t.Fresh | t.Parts&^o.Parts; m != 0; m &= m - 1 {
			i := bits.TrailingZeros64(m)
			size := theirs[i]
			if size < 0 && o.Parts&(1<<i) != 0 {
				size = ours[i] // an older primary omits sizes: assume no change
			} else if size < 0 {
				size = chunk.PartBlocks
			}
			b.resize(chunk.Part{Ref: our.Ref, Seq: t.Seq, Part: uint8(i)}, max(0, ours[i]), size)
		}
		if !known && b.needed.Bytes > lacked { // a layer of only zeros has no file
			b.needed.Files++
		}
		o.Parts &^= t.Parts
		has[t.Seq] = o
	}
	for _, l := range our.Layers {
		only, ours := has[l.Seq].Parts, sizes(&l)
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

// sizes returns the number of data blocks in each part of a layer, or -1 where the survey omits it.
func sizes(l *chunk.LayerSurvey) (sizes [chunk.Parts]int) {
	reported := l.Sizes
	for i := range sizes {
		if sizes[i] = -1; l.Fresh&(1<<i) != 0 && len(reported) > 0 {
			sizes[i], reported = int(reported[0]), reported[1:]
		}
	}
	return sizes
}
