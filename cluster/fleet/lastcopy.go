package fleet

import (
	"cmp"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// An in-sync replica normally has everything that any other has. That ends when some blocks are corrupt on
// all replicas that stay. A replica that leaves may then have the last copy of them: an intact one, or an
// older version that it retains. This file has the rule that keeps such a replica, whichever step would
// remove it, until the blocks are readable or an operator waives it.
//
// The rule works only if the corruption is known. A move finds it, because it reads all blocks, but
// lowering the replica count reads none. So a replica is also verified before it becomes the only one.
// The page cache can serve that verification while the disk hangs, so the disk must also complete its writes.

// lastCopies is the state of that rule.
type lastCopies struct {
	waivers []fsm.Waiver // cached from the metadata

	// As of the last decision.
	kept      map[copyID]bool                           // the replicas that were not removed
	verifying map[chunk.ChunkserverID][]chunk.CopysetID // the replicas that a removal waits for
}

// A Damage is what the leader knows of the unreadable blocks of one replica. The zero value has none.
type Damage struct {
	wire.DamagedCopyset
	Unknown bool // any of the replica's blocks may be unreadable
}

// DamageOf returns the damage of a replica according to its chunkserver's report.
func DamageOf(report *wire.Unreadable, id chunk.CopysetID) Damage {
	i, found := slices.BinarySearchFunc(report.Copysets, id, func(d wire.DamagedCopyset, id chunk.CopysetID) int { return cmp.Compare(d.Copyset, id) })
	if found {
		return Damage{DamagedCopyset: report.Copysets[i]}
	}
	return Damage{Unknown: report.Unlocated && !slices.Contains(report.Verified, id)}
}

func (d Damage) none() bool { return d.Blocks == 0 && !d.Partial && !d.Unknown }

// MayBeLastCopy reports whether a replica with damage d may have blocks that are missing on all the
// in-sync replicas that stay.
func (d Damage) MayBeLastCopy(staying []Damage) bool {
	if slices.ContainsFunc(staying, Damage.none) {
		return false
	}
	sameBlocks := func(o Damage) bool { return o.Blocks == d.Blocks && !o.Partial && !o.Unknown }
	sameRetained := func(o Damage) bool { return o.Retained == d.Retained }
	return d.Unknown || d.Partial || !slices.ContainsFunc(staying, sameBlocks) || d.Retained != 0 && !slices.ContainsFunc(staying, sameRetained)
}

// damage returns the damage of a member. It is unknown for a stale member, whose report says nothing about
// the current blocks.
func (f *Fleet) damage(id chunk.CopysetID, m chunk.Member) Damage {
	s := f.sessions[m.Chunkserver]
	if m.State != chunk.InSync || s == nil || s.Sign.Unreadable == nil { // its first heartbeat brings a report
		return Damage{Unknown: true}
	}
	return DamageOf(s.Sign.Unreadable, id)
}

// damages returns the damage of each in-sync member, except the given one.
func (f *Fleet) damages(config chunk.Copyset, except chunk.ChunkserverID) (all []Damage) {
	for _, m := range config.Members {
		if m.State == chunk.InSync && m.Chunkserver != except {
			all = append(all, f.damage(config.ID, m))
		}
	}
	return all
}

// keepLastCopies returns the planned configurations with the members that must not leave yet. It omits
// those that then change no member.
func (f *Fleet) keepLastCopies(planned []chunk.Copyset) (next []chunk.Copyset) {
	f.lastCopies.kept, f.lastCopies.verifying = nil, nil
	for _, config := range planned {
		before, members := f.copysets[config.ID], slices.Clip(config.Members)
		for _, m := range before.Members {
			if config.Member(m.Chunkserver) == nil && f.mustStay(before, config, m) {
				members = append(members, m)
			}
		}
		changed := len(members) != len(before.Members) || slices.ContainsFunc(members, func(m chunk.Member) bool { return !slices.Contains(before.Members, m) })
		if changed || len(members) == len(config.Members) {
			config.Members = members
			next = append(next, config)
		}
	}
	return next
}

// mustStay reports whether a member must not be removed, and records why.
func (f *Fleet) mustStay(before, next chunk.Copyset, m chunk.Member) bool {
	if f.damage(before.ID, m).MayBeLastCopy(f.damages(next, 0)) && !f.waived(before, m.Chunkserver) {
		set(&f.lastCopies.kept, copyID{before.ID, m.Chunkserver}, true)
		return true
	}
	if f.awaitsScrub(next) {
		return true
	}
	if countInSync(next) != 1 || f.sessions[m.Chunkserver] == nil {
		return false
	}
	sole := f.sessions[next.Primary]
	if sole == nil {
		return false
	}
	verified := sole.Sign.Unreadable == nil || slices.Contains(sole.Sign.Unreadable.Verified, next.ID)
	if verified && (sole.disk.advancing || m.State != chunk.InSync) {
		return false
	}
	if wanted := f.lastCopies.verifying[next.Primary]; !slices.Contains(wanted, next.ID) {
		set(&f.lastCopies.verifying, next.Primary, append(wanted, next.ID))
	}
	return true
}

// Verify returns the copysets whose replica a chunkserver should verify; see [wire.Heard].
func (f *Fleet) Verify(s *Session) []chunk.CopysetID { return f.lastCopies.verifying[s.Chunkserver.ID] }

// waived reports whether an operator has given up a replica of a copyset in its present state.
func (f *Fleet) waived(config chunk.Copyset, id chunk.ChunkserverID) bool {
	return slices.ContainsFunc(f.lastCopies.waivers, func(w fsm.Waiver) bool {
		return w.Copyset == config.ID && f.applies(w) && (w.Chunkserver == 0 || w.Chunkserver == id && f.metadata(id).Draining)
	})
}

// applies reports whether a copyset still has the damage for which a waiver was given. A waiver for surplus
// members also ends when a member joins, so that it does not cover a later move.
func (f *Fleet) applies(w fsm.Waiver) bool {
	if int(w.Copyset) >= len(f.copysets) {
		return false
	}
	config := f.copysets[w.Copyset]
	joined := slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return !slices.Contains(w.Members, m.Chunkserver) })
	return (w.Chunkserver != 0 || !joined) && slices.ContainsFunc(f.damages(config, 0), func(d Damage) bool { return d.Blocks == w.Blocks })
}

// A LastCopy is a replica that may have the last copy of some unreadable blocks.
type LastCopy struct {
	Copyset     chunk.CopysetID
	Chunkserver chunk.ChunkserverID
	Volumes     []chunk.VolumeID // the first few that have those blocks
	Kept        bool             // a removal has stopped because of it
}

// LastCopies lists the replicas whose removal needs an operator's waiver, even after a move.
func (f *Fleet) LastCopies() (copies []LastCopy) {
	for _, config := range f.Damaged() {
		var volumes []chunk.VolumeID
		all := f.damages(config, 0)
		for _, d := range all {
			volumes = append(volumes, d.Volumes...)
		}
		slices.Sort(volumes)
		volumes = slices.Compact(volumes)
		for _, m := range config.Members {
			// A newcomer gets all that the primary can read, but nothing that is retained.
			newcomer := f.damage(config.ID, *config.Member(config.Primary))
			newcomer.Retained = 0
			last := f.damage(config.ID, m).MayBeLastCopy(append(f.damages(config, m.Chunkserver), newcomer))
			kept := f.lastCopies.kept[copyID{config.ID, m.Chunkserver}]
			if (last || kept) && !f.waived(config, m.Chunkserver) {
				copies = append(copies, LastCopy{Copyset: config.ID, Chunkserver: m.Chunkserver, Volumes: volumes, Kept: kept})
			}
		}
	}
	return copies
}

// Damaged returns the copysets in which an in-sync member reports unreadable blocks, and that have a
// primary.
func (f *Fleet) Damaged() (configs []chunk.Copyset) {
	var damaged map[chunk.CopysetID]bool
	for id, s := range f.sessions {
		if s.Sign.Unreadable == nil {
			continue
		}
		for _, d := range s.Sign.Unreadable.Copysets {
			if int(d.Copyset) >= len(f.copysets) {
				continue
			}
			config := &f.copysets[d.Copyset]
			if m := config.Member(id); m != nil && m.State == chunk.InSync && config.Member(config.Primary) != nil {
				set(&damaged, d.Copyset, true)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(damaged)) {
		configs = append(configs, f.copysets[id])
	}
	return configs
}

// Waivers returns the waivers that still apply, with new ones for the copysets that match. The new waivers
// cover chunkserver id while it drains. If id is 0, they cover any surplus member.
func (f *Fleet) Waivers(id chunk.ChunkserverID, match func(chunk.Copyset) bool) (waivers []fsm.Waiver) {
	for _, w := range f.lastCopies.waivers {
		if f.applies(w) && (w.Chunkserver != id || !match(f.copysets[w.Copyset])) {
			waivers = append(waivers, w)
		}
	}
	for _, config := range f.Damaged() {
		if !match(config) {
			continue
		}
		w := fsm.Waiver{Copyset: config.ID, Chunkserver: id}
		for _, m := range config.Members {
			w.Members, w.Blocks = append(w.Members, m.Chunkserver), cmp.Or(w.Blocks, f.damage(config.ID, m).Blocks)
		}
		waivers = append(waivers, w)
	}
	return waivers
}
