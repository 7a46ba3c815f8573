package measure

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// A swap deletes the source of a move, so it waits while the target is known to have unreadable data. The
// mover copies such ranges again; see fsm/moverepair.go.

// maxRepaired bounds the ranges of one repair, which the metadata stores. The next repair takes the others.
const maxRepaired = 256

// A DamagedCopyError names the first unreadable range of a target.
type DamagedCopyError fsm.ByteRange

func (e DamagedCopyError) Error() string {
	return fmt.Sprintf("the copy has unreadable data: %s at offset %d", bytesize.About(e.Length), e.Offset)
}

// CheckSwap returns an Occupied error if a fault of the new pool would make the volume less available or less
// redundant than it is. The copy of a sparse volume can succeed nonetheless. It returns a [DamagedCopyError] if the
// copy has unreadable data.
func (c Cluster) CheckSwap(run fsm.MoveRun) error {
	s, presences := c.state, c.presences
	source, err := s.MoveSource(run)
	if err != nil {
		return nil // the pause or swap decides, because a repeated swap succeeds
	}
	target, _ := s.VolumeByID(run.Target)
	pool, _ := s.Pool(target.Pool)
	copysets, disks := s.AllCopysets(), poolDisks(s, presences)
	wanted := pool.Replicas
	for _, set := range s.RangeOf(source).Of(copysets) {
		serving := slices.DeleteFunc(slices.Clone(set.Members), func(m chunk.Member) bool { return !disks[m.Chunkserver].serves(set, m) })
		wanted = min(wanted, len(serving))
	}
	health, full := client.Pool{Replicas: wanted}, false
	for _, set := range s.RangeOf(target).Of(copysets) {
		full = countCopyset(&health, set, disks) || full
	}
	var fault client.PoolHealth
	switch {
	case health.Waiting+health.Unavailable > 0:
		fault = client.PoolUnavailable
	case full:
		fault = client.PoolFull
	case health.Degraded > 0:
		fault = client.PoolDegraded
	default:
		return checkIntact(s, presences, target)
	}
	return &fsm.Error{Kind: fsm.Occupied, Detail: fmt.Sprintf("pool %s is %s (see localsnap doctor)", pool.Name, fault)}
}

// checkIntact returns a DamagedCopyError if the drives report unreadable data in a target. It returns an
// Occupied error if they report damage that may be in the target.
func checkIntact(s *fsm.State, presences map[chunk.ChunkserverID]cluster.Presence, target fsm.Volume) error {
	if damage := damageOf(presences, target); damage != nil {
		return DamagedCopyError(damage.Ranges[0])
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

// MoveDamage returns the first unreadable ranges of the target with an ID, or nil if none is known.
func (c Cluster) MoveDamage(id chunk.VolumeID) *fsm.MoveDamage {
	target, err := c.state.VolumeByID(id)
	if err != nil {
		return nil // the mover's command fails
	}
	return damageOf(c.presences, target)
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
