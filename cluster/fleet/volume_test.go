package fleet_test

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/fsm"
)

// A volume has its blocks in one chunk. From time to time its writer is lost: the next one
// begins when the copyset refuses the last one. Some volumes are rolled back then, or deleted
// and created again.
type volume struct {
	w          *world
	copyset    chunk.CopysetID
	path       string
	ref        chunk.Ref
	cloned     bool        // and not created again when it is deleted
	view       *chunk.View // what its writer reads
	attachment uint64
	seq        chunk.Seq // at which that writes
	clients    []*client // that write on behalf of the present writer
	fencing    *caller   // of the leader, who ends attachments
	ages       int       // counts how long writers are to live
	losing     bool      // a writer is being replaced
	tidied     bool      // all was deleted, and little is written since

	reader    *client // of snapshots
	snapshots []*snapshot
	cutting   *snapshot // is being taken; nil: none
	changed   int       // how many commands there were when the volume last became what it is
	forgotten bool      // by the metadata, or that has it as it was before
	spoilt    bool      // some of its data is lost
}

// newVolume makes a volume in a copyset.
func (w *world) newVolume(copyset chunk.CopysetID) {
	v := w.addVolume(copyset)
	v.create()
	v.begin()
}

// addVolume adds a volume that clients use once it begins.
func (w *world) addVolume(copyset chunk.CopysetID) *volume {
	v := &volume{w: w, copyset: copyset, attachment: 1}
	add := func(c *client) *client {
		c.caller, c.volume = caller{w: w, copyset: copyset, asked: -1}, v
		c.prepare()
		w.callers = append(w.callers, &c.caller)
		return c
	}
	for block := range blocks {
		v.clients = append(v.clients, add(&client{block: block}))
	}
	w.clients = append(w.clients, v.clients...)
	v.reader = add(&client{})
	v.fencing = &caller{w: w, copyset: copyset, asked: -1}
	w.callers = append(w.callers, v.fencing)
	w.volumes = append(w.volumes, v)
	return v
}

// create has the metadata know a new volume, which has nothing yet.
func (v *volume) create() {
	w := v.w
	w.count++
	pool, _ := w.poolOf(v.copyset)
	made := w.must(fsm.CreateVolume{User: fsm.Root, Path: fmt.Sprint("/", w.count), Size: 10 << 30, Pool: pool.Name}).(fsm.Volume)
	copysets := w.state.State().RangeOf(made)
	v.relocate(copysets)
	v.path, v.ref = made.Path, chunk.Ref{Volume: made.ID}
	for copysets.Locate(made.Root, v.ref.Index) != v.copyset {
		v.ref.Index++
	}
	w.homes[made.Root] = home{v.copyset, v.ref.Index}
	w.logf("volume %d is made", made.ID)
	v.reader.rest() // who looks at a snapshot of what was here before
	v.snapshots, v.cutting, v.forgotten, v.spoilt = nil, nil, false, false
	v.becomes([blocks]uint64{})
}

// becomes notes that the volume has something else from now on.
func (v *volume) becomes(shown [blocks]uint64) {
	v.changed = len(v.w.log)
	for _, c := range v.clients {
		c.certain, c.settled, c.strays, c.forked, c.ended, c.void = shown[c.block], true, false, v.w.count, 0, v.w.count
	}
}

// begin gives the volume its next writer, who looks first at what is there.
func (v *volume) begin() {
	state := v.w.state.State()
	now, err := state.VolumeByID(v.ref.Volume)
	if err != nil {
		v.w.fail(accepted, "volume %d is to be attached: %v", v.ref.Volume, err)
	}
	v.seq, v.view = now.Seq, chunk.NewView(now.ID, now.Lineage, below(state, now))
	v.attachment = max(v.attachment, v.w.configs()[v.copyset].Loss.Attachment)
	if v.cutting != nil {
		v.seq++
	}
	for _, c := range v.clients {
		c.asked = v.w.now
		c.read()
	}
	v.age()
}

// below is the view that a volume reads through to, nil if it is flat.
func below(state *fsm.State, v fsm.Volume) *chunk.View {
	if v.Parent == uuid.Nil {
		return nil
	}
	views, err := state.FlattenViews(v.ID)
	if err != nil {
		panic(err)
	}
	return views[0].Parent()
}

// tidyUp has people delete what they don't need, and need little from then on.
func (w *world) tidyUp() {
	w.frugal = true
	for _, v := range w.volumes {
		v.age()
	}
}

// churns reports whether a tenant tries to delete the volume every second, and may roll it back if that fails.
func (v *volume) churns() bool { return v.w.frugal && !v.tidied || v.spoilt }

// age has the writer be lost some day.
func (v *volume) age() {
	pause := v.w.between(10*time.Second, 10*time.Minute)
	if v.churns() {
		pause = v.w.between(0, time.Second)
	}
	v.ages++
	age := v.ages
	v.w.after(pause, func() {
		if v.ages == age && !v.w.still {
			v.lose()
		}
	})
}

// lose has the writer be lost, with all that is in flight.
func (v *volume) lose() {
	w := v.w
	if v.losing {
		return
	}
	v.losing = true
	v.ages++
	var late []chunk.Op
	for _, c := range v.clients {
		if c.asked >= 0 {
			late = append(late, c.op(chunk.OpWrite))
		}
		c.rest()
		c.asked, c.ended, c.settled, c.strays = w.now, c.written, false, false
	}
	v.attachment++
	v.fencing.asked = w.now
	v.fencing.submit(chunk.Op{Kind: chunk.OpFence, Ref: v.ref, Token: chunk.Token{Attachment: v.attachment}}, func() {
		w.tally.Fenced++
		for _, op := range late {
			v.tryLate(op)
		}
		w.whenLed(v.succeed)
	})
}

// succeed decides what becomes of the volume when it has no writer.
func (v *volume) succeed() {
	w := v.w
	if !slices.Contains(w.volumes, v) {
		return // its copyset was forgotten
	}
	v.losing = false
	switch dice := w.rng.IntN(6); {
	case w.plain && !w.frugal:
	case v.forgotten, (dice == 0 && !v.tidied || w.frugal && !v.tidied || v.spoilt) && v.delete():
		if v.cloned {
			v.end()
			return
		}
		v.create()
		v.tidied = w.frugal
	case dice > 3 && len(v.snapshots) > 0 && v.cutting == nil:
		v.rollBack(v.snapshots[w.rng.IntN(len(v.snapshots))])
	}
	v.begin()
}

// tryLate has something arrive at the primary that the last writer has sent.
func (v *volume) tryLate(op chunk.Op) {
	s := v.fencing.primary()
	if s == nil {
		return
	}
	ticket := s.ticket(func(r replica.Reply) {
		if r.Err == nil {
			v.w.fail(fenced, "copyset %d takes write %d of attachment %d, when it is at %d", v.copyset, blockOf(&op).id, op.Token.Attachment, v.attachment)
		}
		if errors.Is(r.Err, chunk.ErrFenced) {
			v.w.tally.Late++
		}
	})
	s.step(replica.Submit{Ticket: ticket, Epoch: s.core.Config().Epoch, Op: op})
}
