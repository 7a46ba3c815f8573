package fleet_test

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// A home is where a chunk is.
type home struct {
	copyset chunk.CopysetID
	index   uint32
}

// A job is work of one kind that the metadata has for its leader, on one volume after the other.
type job struct {
	caller
	latest chunk.VolumeID // that work was begun on; the next ones have their turn first
	by     *leader        // the leader running it, or nil
}

// next returns the volume that has its turn.
func (j *job) next(list func(from chunk.VolumeID, limit int) []chunk.VolumeID) (id chunk.VolumeID, ok bool) {
	ids := list(j.latest+1, 1)
	if len(ids) == 0 {
		ids = list(0, 1)
	}
	if len(ids) == 0 {
		return 0, false
	}
	j.latest = ids[0]
	return ids[0], true
}

// submit has an operation committed, and then the metadata told, unless there is another leader by then.
func (j *job) submit(l *leader, root chunk.VolumeID, op chunk.Op, done func()) {
	at := l.w.homes[root]
	j.by, j.copyset, op.Ref.Index = l, at.copyset, at.index
	j.caller.submit(op, func() {
		l.later(l.w.delay(), func() {
			if j.by == l {
				j.by = nil
				done()
			}
		})
	})
}

// work begins what there is to be done: it is package coordinator's jobs.
func (l *leader) work() {
	w, state := l.w, l.w.state.State()
	if flatten, purge := state.Jobs(); flatten+purge == 0 {
		return
	}
	for i := range w.purging { // one may have to wait
		j, other := &w.purging[i], &w.purging[1-i]
		if j.by == l {
			continue
		}
		if id, ok := j.next(state.Purges); ok && (other.by != l || other.latest != id) {
			purge, err := state.Purge(id)
			if err != nil {
				w.fail(accepted, "volume %d is to be purged: %v", id, err)
			}
			j.rest() // an earlier leader may have been at it
			j.asked = w.now
			j.submit(l, purge.Volume.Root, chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: id}, Views: purge.Views, UpTo: purge.UpTo}, func() {
				w.logf("volume %d is purged, but for %d views up to %d", id, len(purge.Views), purge.UpTo)
				w.tally.Purged++
				w.must(purge.Done())
			})
		}
	}
	if j := &w.flattening; j.by != l {
		if id, ok := j.next(state.Flattening); ok {
			clone, err := state.VolumeByID(id)
			views, viewsErr := state.FlattenViews(id)
			if err != nil || viewsErr != nil {
				w.fail(accepted, "volume %d is to be flattened: %v, %v", id, err, viewsErr)
			}
			j.rest()
			j.submit(l, clone.Root, chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: id}, Len: chunk.Size, Views: views}, func() {
				w.tally.Flattened++
				w.must(fsm.FlattenDone{Volume: id})
				for _, v := range w.volumes {
					if v.ref.Volume == id {
						v.changed = len(w.log)
					}
				}
			})
		}
	}
}
