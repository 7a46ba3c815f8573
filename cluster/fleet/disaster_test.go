package fleet_test

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
)

// shelve saves a copy of the directory as it is now.
func (cs *chunkserver) shelve() { cs.shelf = cs.copyOfDisks() }

// forget makes the directory of a chunkserver an empty one, or what it was when it was shelved.
func (cs *chunkserver) forget(all bool) {
	w := cs.w
	cs.die()
	if all {
		w.logf("chunkserver %d gets an empty directory", cs.id)
		w.tally.Emptied++
		cs.format()
	} else {
		w.logf("chunkserver %d gets its directory back as it was", cs.id)
		w.tally.Forgotten++
		cs.disks, cs.shelf, cs.forgot = cs.shelf, nil, true
	}
	w.disturb()
	w.after(w.between(time.Millisecond, 5*time.Second), func() { w.logf("chunkserver %d starts", cs.id); cs.start() })
}

// ravage has what has destroyed the metadata take disks, too, and reports whether it has. Where no
// member in sync is spared, people give up their volumes. The cluster has to go on all the same,
// with copies that are equal.
func (w *world) ravage() bool {
	spared := w.some()
	if w.rng.IntN(3) > 0 || w.sparse || w.doubtful != nil || w.recovering > 0 || spared.session == nil || spared.leaving {
		return false
	}
	hit := make(map[chunk.ChunkserverID]bool)
	for _, cs := range w.chunkservers {
		if cs != spared && !cs.leaving && cs.id != 0 && w.rng.IntN(4) > 0 {
			hit[cs.id], w.bereft = true, true
			cs.forget(cs.shelf == nil || w.rng.IntN(4) == 0)
		}
	}
	for _, config := range w.configs() {
		if slices.ContainsFunc(fleet.InSync(config), func(m chunk.Member) bool {
			cs := w.byID(m.Chunkserver)
			return !hit[m.Chunkserver] && cs != nil && cs.disks[config.ID].whole != 0
		}) {
			continue
		}
		w.logf("copyset %d has lost all members in sync", config.ID)
		w.tally.Ruined++
		w.orphaned += blocks * (1 + maxSnapshots) * (1 + maxClones) // what was purged may be back
		for _, v := range w.volumes {
			if v.copyset == config.ID {
				v.forgotten, v.snapshots = true, nil
			}
		}
	}
	return true
}
