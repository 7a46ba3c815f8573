package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// After a metadata restore (see fsm.Revive), only the chunkservers know where the replicas are.
// Once all that may hold any are connected, each copyset resumes from its most recent replica.

// Seek returns an error while a chunkserver that may hold replicas is down, or fewer than expected
// have registered. outdone means that chunkservers have promised epochs that the restored metadata
// could reuse (see fsm.State.Outdone). The caller must then first advance its counters past beyond.
func (f *Fleet) Seek(state *fsm.State) (outdone bool, beyond chunk.Epoch, err error) {
	_, awaited := state.Seeking(fsm.DefaultPool)
	if err := f.complete(state.Chunkservers(), awaited); err != nil || state.Settled() {
		return false, 0, err
	}
	for _, s := range f.sessions {
		if past := s.Said.Past; past != nil {
			beyond, outdone = max(beyond, past.Promised), outdone || state.Outdone(past.Promised)
		}
	}
	return outdone, beyond, nil
}

func (f *Fleet) complete(known []fsm.Chunkserver, awaited int) error {
	with := 0
	var away []string
	for _, cs := range known {
		if !cs.Awaited {
			continue
		}
		with++
		if s := f.sessions[cs.ID]; s == nil || s.Chunkserver.Incarnation != cs.Incarnation {
			away = append(away, fmt.Sprintf("%d (%s)", cs.ID, cs.Address))
		}
	}
	switch {
	case len(away) > 0:
		return fmt.Errorf("chunkservers that may hold the latest replicas are down: %s", strings.Join(away, ", "))
	case with < awaited:
		return fmt.Errorf("%d of %d chunkservers with replicas have registered", with, awaited)
	}
	return nil
}

// Adopt builds configurations for orphaned copysets from their sealed replicas. The error lists the
// copysets without a usable one. If lost is set, the operator has declared all missing chunkservers
// lost, and the best remaining replicas are accepted.
func (f *Fleet) Adopt(orphans []chunk.Copyset, found map[chunk.CopysetID]map[chunk.Member]wire.Sealed, lost bool) (next []chunk.Copyset, err error) {
	var failures []error
	for _, config := range orphans {
		adopted, err := assemble(config, found[config.ID], f.cfg.Copies, lost)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		next = append(next, adopted)
	}
	return next, errors.Join(failures...)
}

// assemble builds a configuration from the replicas found. A whole replica has every write
// acknowledged in the epochs through which it was in sync, and histories with equal ends are equal.
// So the whole replicas with the longest history become in sync, and the others are resynced. The
// history decides, not the last in-sync epoch: a replica whose disk lost writes can have the latest
// such epoch and the shortest history.
//
// If an incomplete replica has an entry from an epoch later than any in which a whole replica was
// in sync, then some other member was in sync then and may hold acknowledged writes. (All in-sync
// members record an epoch before it has entries.) The copyset waits for that member unless lost is
// set.
func assemble(config chunk.Copyset, found map[chunk.Member]wire.Sealed, copies int, lost bool) (chunk.Copyset, error) {
	by := func(a, b chunk.Member) int {
		return cmp.Or(compareCopies(found[b], found[a]), cmp.Compare(a.Chunkserver, b.Chunkserver))
	}
	members := slices.SortedFunc(maps.Keys(found), by)
	if len(members) == 0 || !found[members[0]].Whole && !lost {
		return config, fmt.Errorf("no connected chunkserver has a complete replica of copyset %d", config.ID)
	}
	latest, inSync, through := found[members[0]], 0, chunk.Epoch(0)
	for _, end := range found {
		if end.Whole {
			through = max(through, end.Through())
		}
	}
	for i := range members {
		m := &members[i]
		switch end := found[*m]; {
		case i == 0, end.Whole && end.Epoch == latest.Epoch && end.LSN == latest.LSN:
			m.State = chunk.InSync
			inSync++
		case end.Epoch > through && !lost:
			return config, fmt.Errorf("chunkserver %d has a partial replica of copyset %d that is newer than any complete one", m.Chunkserver, config.ID)
		default:
			m.State = chunk.Syncing
		}
	}
	slices.SortStableFunc(members, func(a, b chunk.Member) int { return cmp.Compare(a.State, b.State) })
	config.Epoch++
	config.Members, config.Primary = members[:min(len(members), max(copies, inSync))], members[int(config.ID)%inSync].Chunkserver
	config.SetReplicaCount(copies)
	return config, nil
}

// compareCopies orders replicas from worst to best: first by whether they are whole, then by the
// end of their history.
func compareCopies(a, b wire.Sealed) int {
	if a.Whole != b.Whole {
		return count(a.Whole) - count(b.Whole)
	}
	return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.LSN, b.LSN), cmp.Compare(a.Through(), b.Through()))
}
