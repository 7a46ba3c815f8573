package fleet

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// withoutPartial returns those orphans of a pool that may resume before the restore is accepted. The error lists the others.
//
// Too old a source does not know the newer drives, so the leader does not wait for them. If a copyset resumed from an
// outdated replica, that replica would get the latest epoch, and a restore of the right source would prefer it too. So
// a copyset waits if some of its replicas are missing, and the others are not evidently current. It does not wait for
// drives that the operator has declared lost.
func (f *Fleet) withoutPartial(state *fsm.State, p fsm.Pool, orphans []chunk.Copyset,
	found map[chunk.CopysetID]map[chunk.Member]wire.Sealed, promised map[chunk.CopysetID]chunk.Epoch) (ready []chunk.Copyset, err error) {
	if !state.Unaccepted() || state.Lost(p.Name) {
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
