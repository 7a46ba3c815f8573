package fleet_test

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// A snapshot is what a volume was. A reader sees nothing else, whatever becomes of the
// volume.
type snapshot struct {
	id    uuid.UUID
	view  *chunk.View
	shows [blocks]uint64
	taken int // how many commands there were then

	passed   [blocks]bool // whose writers have come as far as the cut
	complete bool         // all have
}

const (
	// maxSnapshots is how many a volume has at most.
	maxSnapshots = 2
	// maxClones is how many there are at most, of all volumes.
	maxClones = 1
)

// people take snapshots, read them, make clones of them, and delete them.
func (w *world) people() {
	w.after(w.between(2*time.Second, 4*time.Minute), func() {
		if w.frugal || w.plain || w.still {
			return
		}
		w.people()
		if len(w.volumes) == 0 {
			return
		}
		v, most, kinds := w.volumes[w.rng.IntN(len(w.volumes))], maxSnapshots, 4
		if w.tight {
			v, most, kinds = w.volumes[0], 1, 3
		}
		if n := len(v.snapshots); n == 0 || n < most && w.rng.IntN(3) == 0 {
			v.cut()
			return
		}
		n := v.snapshots[w.rng.IntN(len(v.snapshots))]
		switch w.rng.IntN(kinds) {
		case 0, 1:
			v.look(n)
		case 2:
			w.whenLed(func() { v.drop(n) })
		case 3:
			w.whenLed(func() {
				if len(w.volumes) < w.busy+maxClones {
					v.clone(n)
				} else {
					w.apply(fsm.Flatten{User: fsm.Root, Path: w.volumes[len(w.volumes)-1].path})
				}
			})
		}
	})
}

// whenLed has something happen when there is a leader who carries out commands of people.
func (w *world) whenLed(do func()) {
	if w.leader == nil || w.leader.frozen > w.now || !w.state.State().Settled() {
		w.after(time.Second, func() { w.whenLed(do) })
		return
	}
	do()
}

// uuid returns an unused UUID.
func (w *world) uuid() (id uuid.UUID) {
	w.count++
	for i := range 8 {
		id[i] = byte(w.count >> (8 * i))
	}
	return id
}

// cut has a snapshot be taken: the writer goes on with the next sequence number, and the metadata
// is told when all that it had begun before has an outcome.
func (v *volume) cut() {
	if v.losing || v.cutting != nil {
		return
	}
	v.cutting = new(snapshot)
	v.seq++
	for _, c := range v.clients {
		if c.asked < 0 {
			c.rest()
			if !v.holds(c) {
				c.goOn()
			}
		}
	}
}

// holds reports whether a client has to wait until others have come as far as a cut, if there is one.
func (v *volume) holds(c *client) bool {
	n := v.cutting
	if n == nil || n.complete || !c.settled {
		return false
	}
	n.shows[c.block], n.passed[c.block] = c.certain, !c.strays
	if slices.Contains(n.passed[:], false) {
		return true
	}
	n.complete = true
	for _, o := range v.clients {
		if o != c {
			o.goOn()
		}
	}
	v.w.whenLed(func() {
		if v.cutting == n {
			v.freeze(n)
		}
	})
	return false
}

func (v *volume) freeze(n *snapshot) {
	w := v.w
	n.id = w.uuid()
	made := w.must(fsm.CreateSnapshot{User: fsm.Root, Path: v.path, Name: n.id.String(), UUID: n.id}).(fsm.Snapshot)
	w.logf("snapshot %d of volume %d", made.Seq, v.ref.Volume)
	w.tally.Snapshots++
	n.view, n.taken = chunk.NewView(made.Volume, made.Lineage, v.view.Parent()), len(w.log)
	v.cutting, v.snapshots = nil, append(v.snapshots, n)
}

// look reads a snapshot.
func (v *volume) look(n *snapshot) {
	c := v.reader
	if c.asked >= 0 {
		return
	}
	c.of, c.block, c.asked = n, v.w.rng.IntN(blocks), v.w.now
	c.certain, c.settled, c.forked, c.void = n.shows[c.block], true, math.MaxUint64, math.MaxUint64
	c.read()
}

// drop has people delete a snapshot, unless it has clones.
func (v *volume) drop(n *snapshot) bool {
	if _, err := v.w.apply(fsm.DeleteSnapshot{User: fsm.Root, UUID: n.id}); err != nil {
		return false
	}
	v.snapshots = slices.DeleteFunc(v.snapshots, func(o *snapshot) bool { return o == n })
	if v.reader.of == n {
		v.reader.rest()
	}
	return true
}

// rollBack makes the volume what it was.
func (v *volume) rollBack(n *snapshot) {
	w, undo := v.w, uint64(0)
	done, err := w.apply(fsm.Recover{User: fsm.Root, Snapshot: n.id, UUID: w.uuid(), Undo: &undo})
	if err != nil {
		return // it is being flattened
	}
	w.must(fsm.CleanTask{User: fsm.Root, UUID: done.(fsm.Task).UUID}) // else the next one would be taken for a repetition
	w.logf("volume %d is rolled back", v.ref.Volume)
	w.tally.RolledBack++
	v.becomes(n.shows)
}

// clone makes a volume that goes on from a snapshot.
func (v *volume) clone(n *snapshot) {
	w := v.w
	if !slices.Contains(v.snapshots, n) || v.spoilt || w.seeking() {
		return
	}
	task := w.must(fsm.Clone{User: fsm.Root, Snapshot: n.id, Destination: fmt.Sprint(v.path, ".", w.count), UUID: w.uuid(), Lazy: w.rng.IntN(3) == 0}).(fsm.Task)
	w.logf("volume %d is a clone of volume %d", task.Volume, v.ref.Volume)
	w.tally.Cloned++
	c := w.addVolume(v.copyset)
	c.path, c.ref, c.cloned = task.Destination, chunk.Ref{Volume: task.Volume, Index: v.ref.Index}, true
	c.becomes(n.shows)
	c.begin()
}

// delete has people delete the volume, and reports whether they can yet: not while it is in use.
func (v *volume) delete() bool {
	for _, n := range slices.Clone(v.snapshots) {
		if !v.drop(n) {
			return false
		}
	}
	_, err := v.w.apply(fsm.Delete{User: fsm.Root, Path: v.path})
	if err == nil {
		v.w.logf("volume %d is deleted", v.ref.Volume)
		v.w.tally.Deleted++
		v.cutting = nil // its snapshot may still wait for a leader
	}
	return err == nil
}

// end records that a volume is no longer used.
func (v *volume) end() {
	w := v.w
	v.ages++
	mine := func(c *caller) bool {
		return c == v.fencing || c == &v.reader.caller || slices.ContainsFunc(v.clients, func(o *client) bool { return c == &o.caller })
	}
	for _, c := range w.callers {
		if mine(c) {
			c.rest()
		}
	}
	w.callers = slices.DeleteFunc(slices.Clone(w.callers), mine) // the slice may be being iterated
	w.clients = slices.DeleteFunc(slices.Clone(w.clients), func(c *client) bool { return c.volume == v })
	w.volumes = slices.DeleteFunc(slices.Clone(w.volumes), func(o *volume) bool { return o == v })
}

// restored has volumes go on after the metadata has forgotten all commands but some. What was
// made since is gone, and what was deleted since is back, but not its data.
func (w *world) restored(kept int) {
	for _, v := range w.volumes {
		if v.changed > kept {
			v.forgotten = true
			w.orphaned += blocks * (1 + len(v.snapshots)) // blocks without a volume cannot be freed
		}
		v.cutting = nil
		v.reader.rest()
		v.snapshots = slices.DeleteFunc(v.snapshots, func(n *snapshot) bool { return n.taken > kept })
		v.lose()
	}
	if w.estate != nil {
		w.estate.restored()
	}
	w.whenLed(func() { w.vacate(); w.bury() })
}

// bury has people delete the volumes and snapshots that are back.
func (w *world) bury() {
	state, again := w.state.State(), false
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(state.Roots()))) { // clones first
		found, err := state.VolumeByID(id)
		if err != nil || found.Purging || w.rented(id) {
			continue
		}
		i := slices.IndexFunc(w.volumes, func(v *volume) bool { return v.ref.Volume == id })
		snapshots, _, err := state.Snapshots(fsm.SnapshotFilter{Path: found.Path}, fsm.Page{Limit: math.MaxInt})
		if err != nil {
			w.fail(accepted, "what is back after a restore: %v", err)
		}
		for _, n := range snapshots {
			if i < 0 || !slices.ContainsFunc(w.volumes[i].snapshots, func(o *snapshot) bool { return o.id == n.UUID }) {
				w.apply(fsm.DeleteSnapshot{User: fsm.Root, UUID: n.UUID}) // refused while it has clones
			}
		}
		if i < 0 {
			_, err := w.apply(fsm.Delete{User: fsm.Root, Path: found.Path})
			again = again || err != nil
		} else {
			again = again || w.volumes[i].forgotten
		}
		state = w.state.State()
	}
	if again {
		w.after(time.Minute, func() { w.whenLed(w.bury) })
	}
}
