package backup

import "slices"

// span is a range of blocks in a region.
type span struct{ at, count int }

func blocksInSpans(all []span) (n int) {
	for _, s := range all {
		n += s.count
	}
	return n
}

// Changed blocks go into new pieces. plan decides which blocks each new piece gets, and balances
// three goals:
//
//   - Unchanged blocks should not be read and uploaded again.
//   - Adjacent blocks should share a piece, so that restores are fast and other volumes can
//     deduplicate against it.
//   - A mostly overwritten piece wastes space for as long as the rest of it is referenced.
//
// Changed blocks are normally packed, up to 4 MiB per piece. If less than half of the aligned 4 MiB
// window around them would remain in one piece, the entire window is rewritten instead. A piece that is
// less than half live is dropped, and its live blocks are packed with the changed ones. Each of these
// rewrites costs no more than the earlier changes that caused it. The amortized cost is therefore at
// most a small multiple of the changed data, and usually about equal to it.

// plan returns the blocks of each new piece, in order, and the parts of base that remain in use.
// Changed holds the blocks that may differ from base. A damaged piece is rebuilt from its live blocks,
// which reproduces it exactly if none of them has changed.
func plan(base []stored, changed []span, damaged func(name string) bool) (pieces [][]span, kept []stored) {
	p := newPlanner(base, changed)
	for i, piece := range base {
		if damaged(piece.name) {
			pieces = append(pieces, p.rebuild(i))
		}
	}
	whole := p.defragment()
	for i, piece := range base {
		if 2*p.live[i] < piece.total {
			p.drop(i)
		}
	}
	return append(pieces, p.gather(whole)...), p.keep()
}

// planner tracks the blocks of a region during planning. Each block is either dirty, which means that
// it will be read from the volume, or held by a piece of base, or a hole.
type planner struct {
	base   []stored
	live   []int   // by piece: number of blocks still in use
	holder []int32 // by block: 1 + the index of its piece, or 0
	dirty  []bool  // by block
}

// newPlanner returns a planner in which the changed blocks are dirty.
func newPlanner(base []stored, changed []span) *planner {
	p := &planner{base: base, live: make([]int, len(base)), holder: make([]int32, regionBlocks), dirty: make([]bool, regionBlocks)}
	for i, piece := range base {
		for _, r := range piece.runs {
			for at := r.at; at < r.at+r.count; at++ {
				p.holder[at] = int32(i + 1)
			}
			p.live[i] += r.count
		}
	}
	for _, c := range changed {
		for at := c.at; at < c.at+c.count; at++ {
			p.markDirty(at)
		}
	}
	return p
}

// markDirty removes a block from its piece and schedules it to be read.
func (p *planner) markDirty(at int) {
	if h := p.holder[at]; h > 0 {
		p.live[h-1]--
		p.holder[at] = 0
	}
	p.dirty[at] = true
}

// blocksOf returns the live blocks of a piece, in their order within the piece.
func (p *planner) blocksOf(piece int) (blocks []int) {
	runs := slices.SortedFunc(slices.Values(p.base[piece].runs), func(a, b run) int { return a.from - b.from })
	for _, r := range runs {
		for at := r.at; at < r.at+r.count; at++ {
			if p.holder[at] == int32(piece+1) {
				blocks = append(blocks, at)
			}
		}
	}
	return blocks
}

// rebuild drops a piece, and returns its live blocks as the content of a replacement.
func (p *planner) rebuild(piece int) []span {
	blocks := p.blocksOf(piece)
	for _, at := range blocks {
		p.holder[at] = 0
	}
	p.live[piece] = 0
	return spans(blocks)
}

// drop marks all live blocks of a piece dirty.
func (p *planner) drop(piece int) {
	for _, at := range p.blocksOf(piece) {
		p.markDirty(at)
	}
}

// defragment marks all blocks of each fragmented 4 MiB window dirty, and reports which windows those are.
func (p *planner) defragment() (whole [regionBlocks / pieceBlocks]bool) {
	counts := make(map[int32]int)
	for i := range whole {
		dirty := 0
		clear(counts)
		for at := i * pieceBlocks; at < (i+1)*pieceBlocks; at++ {
			if p.dirty[at] {
				dirty++
			} else if h := p.holder[at]; h > 0 {
				counts[h]++
			}
		}
		if dirty == 0 {
			continue
		}
		all, together := dirty, 0
		for _, n := range counts {
			all, together = all+n, max(together, n)
		}
		if all < pieceBlocks/2 || 2*together >= all {
			continue
		}
		whole[i] = true
		for at := i * pieceBlocks; at < (i+1)*pieceBlocks; at++ {
			if p.holder[at] > 0 {
				p.markDirty(at)
			}
		}
	}
	return whole
}

// gather assigns the dirty blocks to new pieces: one per defragmented window, and the rest packed.
func (p *planner) gather(whole [regionBlocks / pieceBlocks]bool) (pieces [][]span) {
	var scattered []int
	for i := range whole {
		var blocks []int
		for at := i * pieceBlocks; at < (i+1)*pieceBlocks; at++ {
			if p.dirty[at] {
				blocks = append(blocks, at)
			}
		}
		if whole[i] {
			pieces = append(pieces, spans(blocks))
		} else {
			scattered = append(scattered, blocks...)
		}
	}
	for blocks := range slices.Chunk(scattered, pieceBlocks) {
		pieces = append(pieces, spans(blocks))
	}
	return pieces
}

// spans merges consecutive blocks into spans.
func spans(blocks []int) (all []span) {
	for _, at := range blocks {
		if last := len(all) - 1; last >= 0 && all[last].at+all[last].count == at {
			all[last].count++
		} else {
			all = append(all, span{at, 1})
		}
	}
	return all
}

// keep returns the pieces of base that have live blocks, with only the runs of those blocks.
func (p *planner) keep() (kept []stored) {
	for i, piece := range p.base {
		if p.live[i] == 0 {
			continue
		}
		left := stored{name: piece.name, total: piece.total}
		for _, r := range piece.runs {
			for j := range r.count {
				if p.holder[r.at+j] == int32(i+1) {
					left.add(r.at+j, r.from+j)
				}
			}
		}
		kept = append(kept, left)
	}
	return kept
}

// add maps block at of the region to block from of the piece, extending the last run if possible.
func (s *stored) add(at, from int) {
	if last := len(s.runs) - 1; last >= 0 && s.runs[last].at+s.runs[last].count == at && s.runs[last].from+s.runs[last].count == from {
		s.runs[last].count++
	} else {
		s.runs = append(s.runs, run{at, 1, from})
	}
}
