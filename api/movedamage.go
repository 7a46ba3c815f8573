package api

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/size"
)

// A swap deletes the source of a move, so it waits while the target is known to have unreadable data. The
// mover copies such ranges again; see fsm/moverepair.go.

// maxRepaired bounds the ranges of one repair, which the metadata stores. The next repair takes the others.
const maxRepaired = 256

// A damagedCopyError names the first unreadable range of a target.
type damagedCopyError fsm.ByteRange

func (e damagedCopyError) Error() string {
	return fmt.Sprintf("the copy has unreadable data: %s at offset %d", size.About(e.Length), e.Offset)
}

// checkIntact returns a damagedCopyError if the drives report unreadable data in a target. It returns an
// Occupied error if they report damage that may be in the target.
func checkIntact(s *fsm.State, presences map[chunk.ChunkserverID]cluster.Presence, target fsm.Volume) error {
	if damage := damageOf(presences, target); damage != nil {
		return damagedCopyError(damage.Ranges[0])
	}
	for _, set := range s.RangeOf(target).Of(s.AllCopysets()) {
		if mayHideDamage(set, presences) {
			return &fsm.Error{Kind: fsm.Occupied, Detail: fmt.Sprintf("pool %s may have unreadable data that its drives have not listed yet (see localsnap doctor)", target.Pool)}
		}
	}
	return nil
}

// mayHideDamage reports whether a copyset may have unreadable ranges that its primary's presence omits.
func mayHideDamage(set chunk.Copyset, presences map[chunk.ChunkserverID]cluster.Presence) bool {
	omits := presences[set.Primary].MoreUnreadable
	for _, m := range set.Members {
		p := presences[m.Chunkserver]
		if m.State != chunk.InSync || !p.Connected {
			continue
		}
		if !p.Unlocated && !slices.Contains(p.Corrupt, set.ID) {
			return false
		}
		omits = omits || p.Unlocated
	}
	return omits
}

// damageOfCopy is damageOf for the target with an ID.
func damageOfCopy(m Metadata, id chunk.VolumeID) (damage *fsm.MoveDamage, err error) {
	presences, err := m.Presences()
	if err != nil {
		return nil, err
	}
	err = m.ReadLocal(func(s *fsm.State) error {
		if target, err := s.VolumeByID(id); err == nil { // otherwise the command fails
			damage = damageOf(presences, target)
		}
		return nil
	})
	return damage, err
}

// damageOf returns the first unreadable ranges of a target, or nil if none is known.
func damageOf(presences map[chunk.ChunkserverID]cluster.Presence, target fsm.Volume) *fsm.MoveDamage {
	var layers []chunk.Seq
	var ranges []client.UnreadableRange
	for _, p := range presences {
		for _, r := range p.Unreadable {
			if r.Chunk.Volume != target.ID {
				continue
			}
			for off, n := range target.Layout.Extents(r.Chunk.Index, r.Off, r.Len) {
				if off < target.Size { // a lost record covers its whole part
					layers = append(layers, r.Seq)
					ranges = append(ranges, client.UnreadableRange{Offset: off, Length: min(n, target.Size-off)})
				}
			}
		}
	}
	if len(ranges) == 0 {
		return nil
	}
	slices.Sort(layers)
	damage := &fsm.MoveDamage{Layers: slices.Compact(layers)}
	ranges = joinRanges(ranges)
	for _, r := range ranges[:min(len(ranges), maxRepaired)] {
		damage.Ranges = append(damage.Ranges, fsm.ByteRange{Offset: r.Offset, Length: r.Length})
	}
	return damage
}

// pageOfRepair returns the parts of ranges that are between two offsets.
func pageOfRepair(ranges []fsm.ByteRange, from, length uint64) *client.ChangedRangesReply {
	page := &client.ChangedRangesReply{FileLength: length, Ranges: []client.Range{}}
	for _, r := range ranges {
		if off, end := max(r.Offset, from), min(r.Offset+r.Length, length); off < end {
			page.Ranges = appendRange(page.Ranges, off, end-off)
		}
	}
	return page
}
