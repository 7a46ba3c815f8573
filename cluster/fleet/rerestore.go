package fleet

import (
	"fmt"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// An earlier restore may have resumed without some drives, which have returned for this one. The replicas that took
// part in it have the later epoch, but the returned ones may have the later writes. Which prevail depends on whether
// the earlier restore was accepted:
//
//   - It was accepted if this restore's source knows that, or if any replica has changed since. Its epochs then count.
//   - Otherwise a replica that proves to be unchanged counts as what it was before (see ancestry.Resumption).
//   - If a replica proves neither, the leader cannot tell. All copysets then wait, until an operator gives up one side.
//     They also wait if each side has had an accepted restore of its own.

// revivals is what the metadata knows about its own restores.
type revivals struct {
	current  chunk.Epoch // see fsm.State.Revived
	settled  bool        // see fsm.State.Settled
	accepted chunk.Epoch // see fsm.State.AcceptedRevival
}

func revivalsOf(state *fsm.State) revivals {
	return revivals{current: chunk.Epoch(state.Revived()), settled: state.Settled(), accepted: chunk.Epoch(state.AcceptedRevival())}
}

// follow reports whether the current restore is later than the entries of an epoch. Until it is settled, it is later
// than all entries, although they may have the larger epochs.
func (r revivals) follow(epoch chunk.Epoch) bool { return !r.settled || epoch < r.current }

// restoreSpan tells the epochs of two restores apart. Restores that share a drive are a chunk.Generation apart. But a
// restore on other drives cannot know of an earlier one, so only the microseconds between them separate their epochs.
// The span is about a second, which is less than that time, and more than a copyset ever uses.
const restoreSpan = 1 << 20

// sameRestore reports whether two epochs follow the same restore.
func sameRestore(a, b chunk.Epoch) bool { return max(a, b)-min(a, b) < restoreSpan }

// laterRestore reports whether epoch a follows a later restore than b.
func laterRestore(a, b chunk.Epoch) bool { return a.RestoredSince(0) && a > b && !sameRestore(a, b) }

// acceptedRestores has an epoch of each earlier restore that is known to have been accepted. Epoch 0 stands for the
// time before all restores.
type acceptedRestores []chunk.Epoch

// acceptedRestores collects the evidence of the metadata and of all connected chunkservers.
func (f *Fleet) acceptedRestores() acceptedRestores {
	accepted := acceptedRestores{0, f.revivals.accepted}
	for _, s := range f.sessions {
		for _, c := range s.Said.Recorded() {
			changed := c.Resumption.Changed
			if f.revivals.follow(changed) && !accepted.include(changed) {
				accepted = append(accepted, changed)
			}
		}
	}
	return accepted
}

// include reports whether an epoch belongs to one of the restores.
func (a acceptedRestores) include(epoch chunk.Epoch) bool {
	return slices.ContainsFunc(a, func(other chunk.Epoch) bool { return sameRestore(epoch, other) })
}

// rank returns the position by which a history compares with others: its end, without the fences of restores that were
// never accepted.
func (a acceptedRestores) rank(end chunk.Position, r ancestry.Resumption) chunk.Position {
	if r.Unchanged && !a.include(end.Epoch) {
		return r.From
	}
	return end
}

// discount returns the sealed replicas of a copyset, of which those that an unaccepted restore has promoted above a
// better one count as incomplete. It returns an error if only an incomplete replica is better, unless lost is set.
func (a acceptedRestores) discount(id chunk.CopysetID, found map[chunk.Member]wire.Sealed, lost bool) (map[chunk.Member]wire.Sealed, error) {
	ranks := make(map[chunk.Member]chunk.Position)
	var best chunk.Member // of the intact replicas
	for _, m := range bestFirst(found) {
		ranks[m] = a.rank(found[m].End(), found[m].Resumption)
		if isIntact(found[m]) && ranks[m].After(ranks[best]) {
			best = m
		}
	}

	discounted, promotedLeads := maps.Clone(found), false
	for m, end := range found {
		promoted := ranks[m] != end.End()
		hasLaterLoss := end.Loss.Attachment > found[best].Loss.Attachment // an operator has chosen this history
		if promoted && ranks[best].After(ranks[m]) && !hasLaterLoss {
			end.Whole, end.Epoch, end.LSN = false, ranks[m].Epoch, ranks[m].LSN
			discounted[m] = end
		}
		leads := isIntact(end) && ranks[m] == ranks[best]
		promotedLeads = promotedLeads || promoted && leads
	}

	// The epochs of the restore would hide such a replica from assemble.
	for _, m := range bestFirst(found) {
		if promotedLeads && !lost && ranks[m].Epoch > ranks[best].Epoch {
			return nil, errNewerPartial(m.Chunkserver, id)
		}
	}
	return discounted, nil
}

// isIntact reports whether a replica has all of its history.
func isIntact(end wire.Sealed) bool { return end.Whole && end.Gap == 0 }

// A Fork has the two sides of an earlier restore, of which either may have acknowledged writes that the other lacks.
type Fork struct {
	Resumed  []chunk.ChunkserverID // they took part in that restore
	Returned []chunk.ChunkserverID // they did not, and have replicas of the same copysets
}

func (k *Fork) Error() string {
	return fmt.Sprintf("an earlier restore resumed on chunkservers %v without chunkservers %v, and either may have the latest writes: run localsnap doctor", k.Resumed, k.Returned)
}

// Fork returns the sides between which an operator must choose before any orphan is sealed, or nil.
func (f *Fleet) Fork() *Fork {
	orphans := f.Orphans()
	if len(orphans) == 0 {
		return nil
	}

	accepted := f.acceptedRestores()
	restore, disputed := f.doubtfulRestore(orphans, accepted)
	tookPart := func(c wire.PastCopyset) bool {
		// A later epoch proves nothing, because it may be from a restore on the returned drives alone.
		endsThere := sameRestore(restore, c.End.Epoch)
		ranksThere := !laterRestore(restore, accepted.rank(c.End, c.Resumption).Epoch)
		return f.revivals.follow(c.End.Epoch) && (endsThere || ranksThere)
	}
	isRival := func(c wire.PastCopyset) bool { return disputed[c.ID] && !c.Empty }

	var fork Fork
	for _, id := range slices.Sorted(maps.Keys(f.sessions)) {
		switch recorded := f.sessions[id].Said.Recorded(); {
		case slices.ContainsFunc(recorded, tookPart):
			fork.Resumed = append(fork.Resumed, id)
		case slices.ContainsFunc(recorded, isRival):
			fork.Returned = append(fork.Returned, id)
		}
	}
	if len(fork.Returned) == 0 {
		return nil
	}
	return &fork
}

// doubtfulRestore returns the orphans whose latest epochs may not stand for their latest writes, and the latest of those epochs.
func (f *Fleet) doubtfulRestore(orphans []chunk.Copyset, accepted acceptedRestores) (latest chunk.Epoch, disputed map[chunk.CopysetID]bool) {
	replicas := make(map[chunk.CopysetID][]wire.PastCopyset)
	for _, s := range f.sessions {
		for _, c := range s.Said.Recorded() {
			replicas[c.ID] = append(replicas[c.ID], c)
		}
	}

	lastAccepted := slices.Max(accepted)
	for _, config := range orphans {
		for _, c := range replicas[config.ID] {
			epoch := accepted.rank(c.End, c.Resumption).Epoch
			isUnproven := laterRestore(epoch, lastAccepted)
			hasMissed := func(other wire.PastCopyset) bool { // c has skipped a restore after which the other has changed
				changed := other.Resumption.Changed
				return laterRestore(epoch, changed) && laterRestore(changed, c.Resumption.From.Epoch)
			}

			if isUnproven || slices.ContainsFunc(replicas[config.ID], hasMissed) {
				latest = max(latest, epoch)
				set(&disputed, c.ID, true)
			}
		}
	}
	return latest, disputed
}
