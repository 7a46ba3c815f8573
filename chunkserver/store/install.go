package store

import (
	"cmp"
	"context"
	"fmt"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/slotwrite"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Shared returns the blocks of a part that are shared with layers of volumes with smaller IDs. The
// shares are disjoint. It reads only metadata.
func (s *Store) Shared(of chunk.Part) ([]chunk.Share, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	return s.index.Kin(of.Ref).Shares(of.Seq, int(of.Part))
}

// SharedCopies returns the copies of those parts of one chunk whose blocks are all shared, as [Store.Shared] describes
// them. It reads only metadata, so the cost of a resync follows the distinct data. The parts must not change meanwhile.
// It omits a part after any error, which [Store.Differ] then reports.
func (s *Store) SharedCopies(parts []chunk.Part) map[chunk.Part]chunk.Copy {
	if len(parts) == 0 || s.Err() != nil {
		return nil
	}

	copies, kin := make(map[chunk.Part]chunk.Copy), s.index.Kin(parts[0].Ref)
	for _, of := range parts {
		shares, err := kin.Shares(of.Seq, int(of.Part))
		if err != nil || len(shares) == 0 || of.Ref != parts[0].Ref {
			continue
		}
		entry, err := s.entry(of)
		c := chunk.Copy{Part: of, Data: entry.Data, Zero: entry.Zero, Shared: shares}
		if err == nil && c.SharedBlocks() == c.Data {
			copies[of] = c
		}
	}
	return copies
}

// Install is like [Store.Copy] for several parts, which it applies in order. It calls done once,
// with the first error. A part fails with [chunk.ErrNotReady], and stays unchanged, if a block that it
// omits is missing or a block that it shares has another checksum. The other parts are applied.
//
// Content of about a part or more is written once, to slots, like a large write.
func (s *Store) Install(ctx context.Context, copyset chunk.CopysetID, copies []chunk.Copy, done func(error)) error {
	if len(copies) == 0 {
		return fmt.Errorf("%w: no parts to install", chunk.ErrInvalid)
	}
	blocks := 0
	for i := range copies {
		if err := copies[i].Validate(); err != nil {
			return err
		}
		blocks += len(copies[i].Sums)
	}
	var (
		plan    *slotPlan
		pending *journal.Placement
	)
	if blocks >= nearlyWhole {
		plan = planSlots(copies)
		if plan.slots = s.data.Claim(len(plan.used)); plan.slots != nil {
			pending = new(journal.Placement)
		}
	}
	done, applied := slotwrite.Signaling(done)
	if err := s.journal.Install(ctx, copyset, copies, pending, done); err != nil {
		if pending != nil {
			s.slotWriter.Release(plan.slots)
		}
		return err
	}
	for i := range copies {
		s.prefetchParts(copies[i].Ref, 1<<copies[i].Part.Part)
	}
	if pending != nil {
		s.slotWriter.Start(applied, slotwrite.Write{
			Slots: plan.slots,
			Fill:  func(to []byte) { plan.fill(to, copies) },
			Placed: func(inSlots bool) {
				var addrs [][]uint64
				if inSlots {
					plan.releaseGaps(s.data)
					addrs = plan.addrs()
				}
				s.journal.Installed(pending, addrs)
			},
		})
	}
	return nil
}

// nearlyWhole is the number of blocks that deserve a slot of their own.
const nearlyWhole = chunk.PartBlocks * 3 / 4

// A slotPlan lays out the content of copies in slots. The newest blocks of a nearly whole part are
// at their own positions in one slot, so a rebuilt replica needs no compaction. The other blocks
// fill the gaps and further slots.
type slotPlan struct {
	used      []uint64 // the blocks of each slot that get content
	positions [][]int  // for each copy, the position of each sent block: 64 times the slot, plus the block
	slots     []slots.ID
}

func planSlots(copies []chunk.Copy) *slotPlan {
	p := &slotPlan{positions: make([][]int, len(copies))}
	order, sent := make([]int, len(copies)), make(map[chunk.Part]uint64)
	inAnyLayer := func(i int) chunk.Part { return chunk.Part{Ref: copies[i].Ref, Part: copies[i].Part.Part} }
	for i := range copies {
		order[i] = i
		sent[inAnyLayer(i)] |= copies[i].Sent
	}
	slices.SortStableFunc(order, func(a, b int) int {
		x, y := &copies[a], &copies[b]
		return cmp.Or(x.Ref.Compare(y.Ref), cmp.Compare(x.Part.Part, y.Part.Part), cmp.Compare(y.Seq, x.Seq))
	})
	var others []*int
	for n, i := range order {
		own := bits.OnesCount64(sent[inAnyLayer(i)]) >= nearlyWhole
		if own && (n == 0 || inAnyLayer(order[n-1]) != inAnyLayer(i)) {
			p.used = append(p.used, 0)
		}
		p.positions[i] = make([]int, 0, len(copies[i].Sums))
		for j := range index.Each(copies[i].Sent) {
			slot := len(p.used) - 1
			p.positions[i] = append(p.positions[i], slot*chunk.PartBlocks+j)
			if own && p.used[slot]>>j&1 == 0 {
				p.used[slot] |= 1 << j
			} else {
				others = append(others, &p.positions[i][len(p.positions[i])-1])
			}
		}
	}
	for slot := 0; len(others) > 0; slot++ {
		if slot == len(p.used) {
			p.used = append(p.used, 0)
		}
		for j := range index.Each(^p.used[slot]) {
			if len(others) > 0 {
				*others[0], others = slot*chunk.PartBlocks+j, others[1:]
				p.used[slot] |= 1 << j
			}
		}
	}
	return p
}

// fill assembles the content of the slots.
func (p *slotPlan) fill(content []byte, copies []chunk.Copy) {
	for i, positions := range p.positions {
		for n, at := range positions {
			copy(blockOf(content, at), blockOf(copies[i].Content, n))
		}
	}
	for slot, used := range p.used {
		for j := range index.Each(^used) {
			clear(blockOf(content, slot*chunk.PartBlocks+j))
		}
	}
}

// addrs returns the addresses of each copy's sent blocks.
func (p *slotPlan) addrs() [][]uint64 {
	addrs := make([][]uint64, len(p.positions))
	for i, positions := range p.positions {
		for _, at := range positions {
			addrs[i] = append(addrs[i], uint64(blockspace.First(p.slots[at/chunk.PartBlocks]))+uint64(at%chunk.PartBlocks))
		}
	}
	return addrs
}

// releaseGaps releases the blocks of the slots that have no content.
func (p *slotPlan) releaseGaps(space *blockspace.Space) {
	for slot, used := range p.used {
		space.Release(p.slots[slot], ^used)
	}
}
