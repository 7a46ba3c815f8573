package fleet_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster/fleet"
)

// Some disks are of another cluster, and have numbers that exist here, too. Others are from before a
// restore, and were not waited for.
const (
	ours    promise = "a chunkserver with another cluster's disk is neither admitted nor counted"
	noticed promise = "doctor reports every rejected chunkserver, and what to do"
)

// foreign is a directory of another cluster, which may have the same id as one that is here.
func (w *world) foreign() directory {
	d := w.some().directory
	d.id, d.cluster, d.shelf, d.scrub = 0, w.uuid().String(), nil, scrub{}
	if w.rng.IntN(2) == 0 {
		d.store = w.uuid()
	}
	d.disks = slices.Clone(d.disks)
	for i := range d.disks {
		d.disks[i] = d.disks[i].clone()
	}
	return d
}

// intrude has the disk of another cluster be in a machine, in the place of its own.
func (w *world) intrude(cs *chunkserver, begin func(end func())) {
	if cs.guest != nil {
		return
	}
	cs.die()
	cs.dark = true // another process listens there
	guest := &chunkserver{w: w, index: cs.index, host: cs.host, zone: cs.zone, address: cs.address, directory: w.foreign(), owner: cs}
	cs.guest = guest
	w.logf("the machine of chunkserver %d gets the disk of another cluster", cs.id)
	w.tally.Intruded++
	start := guest.start
	if w.rng.IntN(3) == 0 {
		w.logf("it serves that cluster, with the same number")
		start = func() {
			guest.up, guest.self, guest.links, guest.cores = !guest.left, cs.self, slices.Clone(cs.links), make([]*shell, w.ids())
		}
	}
	w.after(w.between(time.Millisecond, 5*time.Second), start)
	begin(guest.leave)
}

// leave has a machine get its own disk back.
func (cs *chunkserver) leave() {
	if owner := cs.owner; owner.guest == cs {
		cs.w.logf("the machine of chunkserver %d gets its disk back", owner.id)
		cs.die()
		cs.left, owner.guest = true, nil
		cs.w.after(time.Second, owner.start)
	}
}

// refuse notes that a leader does not take the chunkserver in, which keeps trying.
func (cs *chunkserver) refuse(s *fleet.Stranger) {
	w := cs.w
	if !cs.pleading {
		w.logf("a chunkserver at %s is refused: %v", cs.address, s.Refusal())
		w.tally.Foreign++
		w.recovering++
		cs.pleading = true
		w.after(w.between(stale, 3*time.Minute), cs.plead)
	}
	cs.refused = s
	cs.calling()
	run := cs.run
	w.chore(time.Second, func() {
		if cs.up && cs.run == run {
			cs.seek(time.Second)
		}
	})
}

// plead has an operator do what doctor says of a chunkserver that is refused.
func (cs *chunkserver) plead() {
	w := cs.w
	switch l := w.leader; {
	case cs.left || cs.session != nil:
		cs.pleading = false
		w.recovering--
		return
	case l == nil || l.frozen > w.now || cs.refused == nil || cs.frozen > w.now || !w.talks(cs.index, theLeader) || w.now-w.disturbed < stale:
		w.after(stale, cs.plead)
		return
	}
	advised := false
	for _, f := range w.examine() {
		for _, a := range f.Actions {
			if a.Do == doctor.Start && cs.owner != nil && slices.Contains(a.IDs, fmt.Sprint(cs.owner.id)) && w.addresses[cs.owner.id] == cs.address {
				w.fail(truthful, "chunkserver %d is to be started, and one with another disk runs there", cs.owner.id)
			}
			if a.Do == doctor.Mend && slices.Contains(a.On, cs.address) {
				w.logf("doctor finds a %s: %s -> %s", f.Severity, f.What, f.Do)
				advised = true
			}
		}
	}
	if !advised {
		w.fail(noticed, "a chunkserver at %s is refused, and doctor does not find that", cs.address)
	}
	cs.comply()
	cs.pleading = false
	w.recovering--
}

// comply gives a chunkserver that is refused its own disk, or an empty one if it has none.
func (cs *chunkserver) comply() {
	if cs.owner != nil {
		cs.leave()
		return
	}
	cs.w.logf("chunkserver %d gets an empty directory", cs.id)
	cs.die()
	cs.format()
	cs.w.after(time.Second, cs.start)
}
