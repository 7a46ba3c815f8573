package fleet

import (
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// This file has the rules for stores that have lost journal records (see chunk.Gap).
//
//   - A replica with a gap is behind, whatever positions are recorded (position.go). So the leader never names its
//     process as in sync, unless the replica was resynced or an operator has accepted the loss.
//   - A process that lacks acknowledged writes without a gap is told so. If its journal is on another device, it
//     restarts with a gap in every replica. Otherwise it scrubs them.
//   - After a lost journal, a replica may have unreadable blocks until it is scrubbed. Meanwhile it does not count
//     toward the replicas that permit the removal of another.
//   - After a metadata restore, a copyset waits for an operator if replicas with gaps may have had writes that the
//     others lack.

// hasGap reports whether a replica had a gap when its chunkserver registered.
func (s *Session) hasGap(id chunk.CopysetID) bool { return s.gaps[id] || s.lostJournal() }

// hasAnyGap is like hasGap for any replica.
func (s *Session) hasAnyGap() bool { return len(s.gaps) > 0 || s.lostJournal() }

func (s *Session) lostJournal() bool { return s.Said.Past != nil && s.Said.Past.LostJournal }

// noteLosses records the gaps and the unscrubbed replicas in a session's registration.
func (s *Session) noteLosses() {
	for _, c := range s.Said.Recorded() {
		if c.Gap {
			set(&s.gaps, c.ID, true)
		}
		if c.Unscrubbed {
			s.unscrubbed = append(s.unscrubbed, c.ID)
		}
	}
}

// Recovery returns the fields of a reply to a registration that concern lost writes. Call it right after
// [Fleet.Register], with a state that includes the registration.
func (f *Fleet) Recovery(state *fsm.State, s *Session) (lostWrites bool, copysets *map[chunk.CopysetID]chunk.Epoch) {
	id := s.Chunkserver.ID
	// Members that are out count too. Their positions are forgotten as soon as their resync starts.
	lacksWrites := func(config chunk.Copyset) bool {
		return config.Member(id) != nil && !s.hasGap(config.ID) && f.lacksRecorded(config.ID, id)
	}
	if slices.ContainsFunc(f.copysets, lacksWrites) {
		set(&f.truncated, id, s.Chunkserver.Incarnation)
	}
	if s.lostJournal() {
		copysets = new(possibleCopysets(state, id))
		for listed := range *copysets {
			set(&s.stores, listed, true) // so that it drops the gap if it is no member later
		}
	}
	return f.LostWrites(s), copysets
}

// possibleCopysets returns the copysets in which a chunkserver may have a replica, each with an epoch to promise. After
// a restore, that is any copyset whose members are not located yet. The seal makes the promise for those.
func possibleCopysets(state *fsm.State, id chunk.ChunkserverID) map[chunk.CopysetID]chunk.Epoch {
	epochs := make(map[chunk.CopysetID]chunk.Epoch)
	for _, p := range state.AllPools() {
		for _, config := range state.Copysets(p.Name) {
			switch {
			case orphaned(config):
				epochs[config.ID] = 0
			case config.Member(id) != nil:
				epochs[config.ID] = config.Epoch
			}
		}
	}
	return epochs
}

// LostWrites returns [wire.Heard].LostWrites for a session.
func (f *Fleet) LostWrites(s *Session) bool {
	process, found := f.truncated[s.Chunkserver.ID]
	return found && process == s.Chunkserver.Incarnation
}

// noteSuspect records that a primary has found a member to lack writes that it had acknowledged.
func (f *Fleet) noteSuspect(r wire.Report, id chunk.ChunkserverID) {
	f.everSuspect[id] = true
	if config := f.copysets[r.Copyset]; config.Epoch == r.Epoch { // otherwise it may name another process
		set(&f.truncated, id, memberOf(config, id).Incarnation)
	}
}

// unscrubbed reports whether a replica has not been read in full since its store lost its journal.
func (f *Fleet) unscrubbed(c copyID) bool {
	s := f.sessions[c.id]
	return s != nil && slices.Contains(s.unscrubbed, c.copyset)
}

// awaitsScrub reports whether a configuration would have its replicas only if the unscrubbed ones counted.
func (f *Fleet) awaitsScrub(config chunk.Copyset) bool {
	unscrubbed := 0
	for _, m := range config.Members {
		unscrubbed += count(m.State == chunk.InSync && f.unscrubbed(copyID{config.ID, m.Chunkserver}))
	}
	pools := outlook{spans: f.spans, copies: f.cfg.Copies}
	return unscrubbed > 0 && countInSync(config)-unscrubbed < pools.wanted(config)
}

// gapsMayHideWrites reports whether the sealed replicas with gaps may have been the only ones with some
// acknowledged writes. The copyset's pool has the given replica count.
func gapsMayHideWrites(found map[chunk.Member]wire.Sealed, replicas int) bool {
	var (
		latest  wire.Sealed // the best replica without a gap
		through chunk.Epoch // the last epoch in which such a one is known to have been in sync
	)
	for _, end := range found {
		if end.Whole && end.Gap == 0 {
			latest, through = slices.MaxFunc([]wire.Sealed{latest, end}, compareCopies), max(through, end.Through())
		}
	}
	witnesses, truncated, unknown := 0, 0, 0
	for _, end := range found {
		switch {
		case end.Gap == 0:
			witnesses += count(end.Whole && compareCopies(end, latest) == 0)
		case !latest.Whole, end.Epoch > through:
			return true
		case end.Gap&chunk.GapAtEnd == 0: // the end of its history is right
		case end.LSN > 0:
			truncated++
		default:
			unknown++
		}
	}
	// A store that has lost its journal may have joined any copyset since its checkpoint. Two replicas that agree are
	// evidence that it has not, as in evidentlyCurrent.
	if witnesses < redundant {
		truncated += unknown
	}
	// The truncated replicas may have been in sync in epochs that no other has seen. They could acknowledge writes
	// in those only if there were enough of them.
	var config chunk.Copyset
	config.SetReplicaCount(replicas)
	return truncated >= config.WriteMinimum()
}

// awaitAcceptance returns a configuration in which an orphan waits until an operator accepts the loss. Its only in-sync
// member is the best replica with a gap. The configuration names no process of it, so it is behind. The other members
// are out, and the operator's command continues from the best of all.
func awaitAcceptance(config chunk.Copyset, found map[chunk.Member]wire.Sealed, copies int) chunk.Copyset {
	members := bestFirst(found)
	first := slices.IndexFunc(members, func(m chunk.Member) bool { return found[m].Gap != 0 })
	config.Epoch++
	config.Primary = members[first].Chunkserver
	config.Members = []chunk.Member{{Chunkserver: config.Primary, State: chunk.InSync}}
	config.SetReplicaCount(copies)
	config.Loss = laterLoss(config.Loss, found[members[0]].Loss)
	for i, m := range members[:min(len(members), copies)] {
		if i != first {
			m.State = chunk.Out
			config.Members = append(config.Members, m)
		}
	}
	return config
}

// discountGaps returns the sealed replicas, of which those with a gap count as incomplete.
func discountGaps(found map[chunk.Member]wire.Sealed) map[chunk.Member]wire.Sealed {
	found = maps.Clone(found)
	for m, end := range found {
		end.Whole = end.Whole && end.Gap == 0
		found[m] = end
	}
	return found
}
