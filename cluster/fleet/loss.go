package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// An operator can continue copysets whose in-sync members are all lost (see fsm.AcceptLoss). The
// leader finds these with Stranded, seals their remaining replicas, and passes the results to
// Successors.

// badStatus returns the error for a command that the cluster's condition rules out.
func badStatus(format string, args ...any) error {
	return &fsm.Error{Kind: fsm.BadStatus, Detail: fmt.Sprintf(format, args...)}
}

// Stranded returns the copysets of one or two replicas that have no in-sync member other than the
// lost chunkservers. That includes those for which a restore has found no replica. A chunkserver
// that runs on an older copy of its directory counts as lost where it is behind, and there the number
// of replicas is irrelevant. Stranded returns an error if any other lost chunkserver may be running.
func (f *Fleet) Stranded(now time.Time, state *fsm.State, lost []chunk.ChunkserverID) (stranded []chunk.Copyset, err error) {
	rolledBack := make(map[chunk.ChunkserverID]bool)
	for c := range f.allBehind() {
		rolledBack[c.id] = true
	}
	for _, id := range lost {
		if id == 0 {
			continue // stands for the chunkservers that restored metadata does not list
		}
		if _, err := state.Chunkserver(id); err != nil {
			return nil, err
		}
		if !rolledBack[id] && (f.sessions[id] != nil || !f.Failed(now, id)) {
			return nil, badStatus("chunkserver %d is running, or was a moment ago: its replicas are not lost", id)
		}
	}
	for _, pool := range state.AllPools() {
		for _, config := range state.Copysets(pool.Name) {
			survives := slices.ContainsFunc(InSync(config), func(m chunk.Member) bool {
				return !slices.Contains(lost, m.Chunkserver) || rolledBack[m.Chunkserver] && !f.behind(config, m)
			})
			if orphaned(config) && pool.Replicas < fsm.MaxReplicas && state.Lost(pool.Name) || !orphaned(config) && (config.WriteMinimum() == 1 || f.rolledBack(config)) && !survives {
				stranded = append(stranded, config)
			}
		}
	}
	if len(stranded) == 0 {
		return nil, badStatus("no copyset that has one or two replicas, or was rolled back, has its current replicas only on chunkservers %v: run localsnap doctor", lost)
	}
	return stranded, nil
}

// rolledBack reports whether a member of a copyset is behind.
func (f *Fleet) rolledBack(config chunk.Copyset) bool {
	return slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return f.behind(config, m) })
}

// RolledBack returns fsm.AcceptLoss.RolledBack for stranded copysets.
func (f *Fleet) RolledBack(stranded []chunk.Copyset) (ids []chunk.CopysetID) {
	for _, config := range stranded {
		if f.rolledBack(config) {
			ids = append(ids, config.ID)
		}
	}
	return ids
}

// Successors chooses the members from which stranded copysets continue. found has the sealed replicas
// of their connected members, and of all connected chunkservers if a copyset has no members.
//
// A copyset that has a complete stale replica is never recreated. A replica whose resync had begun
// is not complete: it mixes old and new blocks, and was never a state of any volume.
func (f *Fleet) Successors(now time.Time, state *fsm.State, c fsm.AcceptLoss, stranded []chunk.Copyset,
	found map[chunk.CopysetID]map[chunk.Member]wire.Sealed) (successors []fsm.Successor, err error) {
	fallbacks, seen := state.Fallbacks(), f.statuses(now)
	replicas := make(map[chunk.ChunkserverID]int)
	for _, config := range f.copysets {
		for _, m := range config.Members {
			replicas[m.Chunkserver]++
		}
	}
	for _, config := range stranded {
		stale := slices.DeleteFunc(slices.Clone(fallbacks[config.ID].Chunkservers), func(id chunk.ChunkserverID) bool {
			return slices.Contains(c.Lost, id) || config.Member(id) == nil
		})
		if orphaned(config) {
			stale = slices.Sorted(maps.Keys(f.sessions))
		}
		if f.rolledBack(config) { // a member that is out may be newer than the copies
			stale = slices.DeleteFunc(members(config, config), func(id chunk.ChunkserverID) bool { return slices.Contains(c.Lost, id) && f.sessions[id] == nil })
		}
		next, complete, err := bestStale(config, stale, found[config.ID])
		switch {
		case err != nil:
			return nil, err
		case complete && (c.Recreate || orphaned(config)), !c.Recreate && (len(stale) == 0 || orphaned(config)):
			continue
		case !complete && !c.Recreate:
			return nil, badStatus("the stale replica of copyset %d on chunkserver %d is incomplete, because it was being resynced or has lost its journal: "+
				"start the lost chunkserver, or first give up such copysets with localsnap copyset recreate", config.ID, stale[0])
		case !complete:
			if next, err = f.emptyMember(state, config, seen, replicas); err != nil {
				return nil, err
			}
			replicas[next.Chunkserver]++
		}
		if err := f.guardLoss(now, config, next, c.Lost); err != nil {
			return nil, badStatus("copyset %d cannot continue from chunkserver %d, because %v: run localsnap doctor", config.ID, next.Chunkserver, err)
		}
		successors = append(successors, fsm.Successor{Copyset: config.ID, Epoch: config.Epoch, Chunkserver: next.Chunkserver, Incarnation: next.Incarnation})
	}
	switch {
	case len(successors) > 0:
		return successors, nil
	case c.Recreate:
		return nil, badStatus("all %d waiting copysets have a complete stale replica: continue from it with localsnap copyset accept-loss", len(stranded))
	}
	return nil, badStatus("none of the %d waiting copysets has a stale replica: give up their data with localsnap copyset recreate", len(stranded))
}

// bestStale returns the best complete replica on the given chunkservers, if there is one. It
// returns an error if any of them has not been sealed.
func bestStale(config chunk.Copyset, stale []chunk.ChunkserverID, found map[chunk.Member]wire.Sealed) (best chunk.Member, complete bool, err error) {
	sealed := slices.Collect(maps.Keys(found))
	for _, id := range stale {
		i := slices.IndexFunc(sealed, func(m chunk.Member) bool { return m.Chunkserver == id })
		if i < 0 {
			return best, false, badStatus("chunkserver %d may have a stale replica of copyset %d, but is down: start it, or name it as lost too", id, config.ID)
		}
		if end := found[sealed[i]]; end.Whole && (!complete || compareSuccessors(end, found[best]) > 0) {
			best, complete = sealed[i], true
		}
	}
	return best, complete, nil
}

// compareSuccessors orders complete replicas from worst to best. A store that could not rebuild its index exactly has
// both kinds of gap, and may lack old chunks. The resyncs would erase those everywhere, so any other replica is better.
func compareSuccessors(a, b wire.Sealed) int {
	const inexact = chunk.GapInContent | chunk.GapAtEnd
	return cmp.Or(count(a.Gap&inexact != inexact)-count(b.Gap&inexact != inexact), compareCopies(a, b))
}

// emptyMember chooses the chunkserver on which a copyset is recreated: the one of the pool's class
// that has the fewest replicas.
func (f *Fleet) emptyMember(state *fsm.State, config chunk.Copyset, seen map[chunk.ChunkserverID]serverStatus, replicas map[chunk.ChunkserverID]int) (chunk.Member, error) {
	pool, err := state.PoolOf(config.ID)
	if err != nil {
		return chunk.Member{}, err
	}
	candidates := slices.DeleteFunc(slices.Sorted(maps.Keys(seen)), func(id chunk.ChunkserverID) bool {
		return seen[id].standing != present || seen[id].draining || f.metadata(id).Class != pool.Class
	})
	if len(candidates) == 0 {
		return chunk.Member{}, badStatus("pool %s has no running chunkserver on which to recreate its copysets: start one of class %s", pool.Name, cmp.Or(pool.Class, fsm.DefaultClass))
	}
	id := slices.MinFunc(candidates, func(a, b chunk.ChunkserverID) int {
		return cmp.Or(count(seen[a].space >= marginal)-count(seen[b].space >= marginal), replicas[a]-replicas[b])
	})
	return chunk.Member{Chunkserver: id, Incarnation: seen[id].incarnation}, nil
}
