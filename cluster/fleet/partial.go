package fleet

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// withoutPartial returns those orphans of a pool that may resume. The error lists the others.
//
// Too old a source does not know the newer drives, so the pool does not wait for them. A copyset could then resume from
// an outdated replica, and serve old data. So it waits if some of its replicas are missing, and the others are not
// evidently current. It does not wait for drives that the operator has declared lost. The acceptance of the restore is
// no such declaration.
func (f *Fleet) withoutPartial(state *fsm.State, p fsm.Pool, orphans []chunk.Copyset,
	found map[chunk.CopysetID]map[chunk.Member]wire.Sealed, promised map[chunk.CopysetID]chunk.Epoch) (ready []chunk.Copyset, err error) {
	if state.Lost(p.Name) {
		return orphans, nil
	}

	expected := p.Replicas - state.RemovedAsLost(p.Name)
	var partial []chunk.CopysetID
	for _, c := range orphans {
		if countHeld(found[c.ID]) >= expected || f.evidentlyCurrent(p, found[c.ID], promised[c.ID]) {
			ready = append(ready, c)
		} else {
			partial = append(partial, c.ID)
		}
	}

	if len(partial) > 0 {
		err = fmt.Errorf("copysets %s of pool %s lack replicas, so chunkservers that the metadata does not know may have newer ones", fsm.Ranges(partial), p.Name)
	}
	return ready, err
}

// countHeld returns the number of chunkservers that hold a replica of a copyset. The others reply to a seal too.
func countHeld(found map[chunk.Member]wire.Sealed) (held int) {
	for _, end := range found {
		held += count(end.Whole || end.LSN > 0)
	}
	return held
}

// awaitsLate reports whether a chunkserver that the metadata does not know may still join, although some of its copysets
// have resumed without it. It may if others wait for it, and if its replicas of the resumed ones have nothing newer.
func (f *Fleet) awaitsLate(state *fsm.State, said wire.Register) bool {
	pools, copysets, accepted := state.AllPools(), state.AllCopysets(), f.acceptedRestores()
	awaited := false
	for _, c := range said.Recorded() {
		switch pool := slices.IndexFunc(pools, func(p fsm.Pool) bool { return p.Contains(c.ID) }); {
		case c.Empty || pool < 0:
		case orphaned(copysets[c.ID]):
			awaited = true
		case c.Gap, state.Lost(pools[pool].Name), accepted.rank(c.End, c.Resumption).After(f.resumedFrom(copysets[c.ID], accepted)):
			return false
		}
	}
	return awaited
}

// resumedFrom returns a position that a copyset is known to have had when it resumed after the restore.
func (f *Fleet) resumedFrom(config chunk.Copyset, accepted acceptedRestores) (from chunk.Position) {
	for _, m := range InSync(config) {
		s := f.sessions[m.Chunkserver]
		if s == nil {
			continue
		}

		recorded := s.Said.Recorded()
		switch i := slices.IndexFunc(recorded, func(c wire.PastCopyset) bool { return c.ID == config.ID }); {
		case i < 0:
		case f.revivals.follow(recorded[i].End.Epoch):
			from = from.Later(accepted.rank(recorded[i].End, recorded[i].Resumption))
		default: // the member has registered again since the copyset resumed, so it reports the position from which it resumed
			from = from.Later(recorded[i].Resumption.From)
		}
	}
	return from
}
