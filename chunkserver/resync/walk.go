package resync

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// maxInspected is the maximum number of chunks in one Inspect.
const maxInspected = 256

// A walk visits chunks in ascending order, with the surveys of both replicas. The zero value visits
// every chunk that either replica has.
type walk struct {
	theirs, ours side
	limited      bool        // visit only the chunks in left
	left         []chunk.Ref // ascending
	visited      chunk.Ref   // the latest chunk
}

// side iterates over the chunks of one replica in order, fetching them in batches.
type side struct {
	some     []chunk.Survey
	after    chunk.Ref // the next batch starts after this chunk
	inFlight bool      // a batch has been requested
	ended    bool
	purges   uint64 // comparison.purges when the latest batch was requested
}

func (w *walk) side(here bool) *side {
	if here {
		return &w.ours
	}
	return &w.theirs
}

// ahead reports whether the walk may still visit a chunk.
func (w *walk) ahead(ref chunk.Ref) bool {
	if !w.limited {
		return ref.Compare(w.visited) > 0
	}
	_, found := slices.BinarySearchFunc(w.left, ref, chunk.Ref.Compare)
	return found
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
	if len(s.some) == 0 {
		s.after = ref.Previous()
	}
}

// take returns the side's survey of ref, which has no layers unless ref is its next chunk.
func (s *side) take(ref chunk.Ref) chunk.Survey {
	if len(s.some) == 0 || s.some[0].Ref != ref {
		return chunk.Survey{Ref: ref}
	}
	next := s.some[0]
	s.some = s.some[1:]
	return next
}

// known reports whether a side's next chunk, or its end, is known. If not, it requests a batch.
func (a *Attempt) known(here bool) bool {
	w := &a.walk
	s := w.side(here)
	if w.limited {
		s.skipTo(w.left[0])
	}
	if len(s.some) > 0 || s.ended {
		return true
	}
	if s.inFlight {
		return false
	}
	s.inFlight, s.purges = true, a.purges
	trusted := a.opts.Trusted
	if here && !a.comparing {
		trusted = 0 // report the sizes of all parts
	}
	if w.limited {
		a.request(Inspect{Here: here, Refs: w.left[:min(len(w.left), maxInspected)], Trusted: trusted})
	} else {
		a.request(Survey{Here: here, After: s.after, Trusted: trusted})
	}
	return false
}

// nextChunk returns both sides' surveys of the walk's next chunk. known is false while a batch is
// pending. After the last chunk both have a zero Ref.
func (a *Attempt) nextChunk() (their, our chunk.Survey, known bool) {
	w := &a.walk
	if w.limited && len(w.left) == 0 {
		return their, our, true
	}
	if !a.known(false) || !a.known(true) {
		return their, our, false
	}
	switch theirs, ours := w.theirs.some, w.ours.some; {
	case w.limited:
		w.visited, w.left = w.left[0], w.left[1:]
	case len(theirs) == 0 && len(ours) == 0:
		return their, our, true
	case len(theirs) == 0, len(ours) > 0 && ours[0].Ref.Compare(theirs[0].Ref) < 0:
		w.visited = ours[0].Ref
	default:
		w.visited = theirs[0].Ref
	}
	return w.theirs.take(w.visited), w.ours.take(w.visited), true
}
