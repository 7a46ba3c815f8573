package fleet_test

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A scrub is what a chunkserver knows of damage to its disk.
type scrub struct {
	suspect         bool // some was met, and no search since has met none
	found, repaired uint64
	failed, damaged uint64 // how often a block could not be repaired; how many are damaged
}

// rot has some blocks of a disk become something else than was written.
func (w *world) rot(cs *chunkserver) {
	n := 0
	for range 1 + w.rng.IntN(3) {
		d := cs.disks[w.rng.IntN(len(cs.disks))]
		if len(d.layers) == 0 {
			continue
		}
		l, i := &d.layers[w.rng.IntN(len(d.layers))], w.rng.IntN(blocks)
		if b := l.blocks[i]; b.data && !b.damaged && w.volume(l.Ref.Volume) != nil {
			l.blocks[i].damaged = true
			n++
		}
	}
	if n == 0 {
		return
	}
	w.logf("%d blocks on the disk of chunkserver %d are damaged", n, cs.id)
	w.tally.Damaged += n
	cs.searchSoon()
}

// searchSoon has the chunkserver come to look at its disk.
func (cs *chunkserver) searchSoon() { cs.w.after(cs.w.between(time.Second, 5*time.Minute), cs.search) }

// volume returns the volume with an id, or nil.
func (w *world) volume(id chunk.VolumeID) *volume {
	i := slices.IndexFunc(w.volumes, func(v *volume) bool { return v.ref.Volume == id })
	if i < 0 {
		return nil
	}
	return w.volumes[i]
}

// search has the chunkserver look at its whole disk, and again until nothing is damaged.
func (cs *chunkserver) search() {
	w := cs.w
	if !cs.up || !cs.joined() || cs.frozen > w.now {
		if !cs.left {
			w.after(time.Minute, cs.search)
		}
		return
	}
	before := cs.scrub.found
	cs.scrub.damaged = 0
	for copyset, d := range cs.disks {
		for at := range d.layers {
			for i := range blocks {
				if l := &d.layers[at]; l.blocks[i].damaged && !cs.repair(chunk.CopysetID(copyset), l, i) {
					cs.scrub.damaged++
					w.mourn(chunk.CopysetID(copyset), l, i)
				}
			}
		}
	}
	cs.scrub.suspect = cs.scrub.found > before
	if cs.scrub.suspect {
		w.after(w.between(10*time.Second, time.Minute), cs.search)
	}
}

// repair repairs a corrupt block, if one of the others that can be asked has it.
func (cs *chunkserver) repair(copyset chunk.CopysetID, l *layer, i int) bool {
	cs.alarm()
	cs.scrub.found++
	for _, link := range cs.links {
		if !link.answers() {
			continue
		}
		if b := link.to.disks[copyset].at(l.LayerID, i); b.id == l.blocks[i].id && !b.damaged {
			l.blocks[i].damaged = false
			cs.scrub.repaired++
			cs.w.tally.Repaired++
			return true
		}
	}
	cs.scrub.failed++
	return false
}

// alarm notes that a block was found damaged: where one is there are others.
func (cs *chunkserver) alarm() {
	if !cs.scrub.suspect {
		cs.scrub.suspect = true
		cs.searchSoon()
	}
}

// mourn has people delete a volume if some of its data is lost.
func (w *world) mourn(copyset chunk.CopysetID, l *layer, i int) {
	for _, cs := range w.chunkservers {
		if b := cs.disks[copyset].at(l.LayerID, i); !cs.left && b.id == l.blocks[i].id && !b.damaged {
			return
		}
	}
	if v := w.volume(l.Ref.Volume); v == nil { // the block is unused, and it stays as it is
		for _, cs := range w.chunkservers {
			if at, found := cs.disks[copyset].find(l.LayerID); found {
				cs.disks[copyset].layers[at].blocks[i].damaged = false
			}
		}
	} else if !v.spoilt {
		w.logf("a block of volume %d is lost", v.ref.Volume)
		w.tally.Lost++
		for _, o := range w.volumes {
			if o == v || o.cloned { // it may need what is to be deleted
				o.spoilt = true
				o.age()
			}
		}
	}
}

// clean is what a chunkserver says that has met no damage.
var clean = wire.Damage{Search: &wire.Search{Done: 1}}

// said is what the chunkserver tells the leader.
func (s *scrub) said() wire.Damage {
	if s.found == 0 {
		return clean
	}
	return wire.Damage{Found: s.found, Mended: s.repaired, Unmended: s.failed, Search: &wire.Search{Suspect: s.suspect, Left: s.damaged, Done: 1}}
}

// rotten reports whether something is damaged on the disk, as far as is known or in truth.
func (cs *chunkserver) rotten() bool {
	return !cs.left && (cs.scrub.damaged > 0 || slices.ContainsFunc(cs.disks, (*disk).rotten))
}

func (d *disk) rotten() bool {
	return slices.ContainsFunc(d.layers, func(l layer) bool {
		return slices.ContainsFunc(l.blocks[:], func(b block) bool { return b.damaged })
	})
}
