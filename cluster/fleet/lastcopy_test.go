package fleet_test

import (
	"fmt"
	"hash/fnv"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
)

const (
	retained promise = "no replica is removed that has the last copy of a block which the others report as unreadable"
	restored promise = "a replica that has lost index records is resynced from an intact one"
)

// allReadable is the report of a chunkserver that knows of no unreadable block.
var allReadable = new(wire.Unreadable)

// unreadable returns a chunkserver's report of its unreadable blocks. It knows all of them once it has met one.
func (cs *chunkserver) unreadable() *wire.Unreadable {
	if !cs.scrub.suspect && len(cs.verified) == 0 {
		return allReadable
	}
	report := &wire.Unreadable{Verified: cs.verified}
	for id, d := range cs.disks {
		if cs.scrub.suspect && d.rotten() {
			report.Copysets = append(report.Copysets, wire.DamagedCopyset{Copyset: chunk.CopysetID(id), Blocks: d.hashOfDamage()})
		}
	}
	return report
}

// hashOfDamage identifies the set of a replica's corrupt blocks.
func (d *disk) hashOfDamage() uint64 {
	h := fnv.New64()
	for _, l := range d.layers {
		for i, b := range l.blocks {
			if b.damaged {
				fmt.Fprint(h, l.LayerID, i)
			}
		}
	}
	return h.Sum64()
}

// hidesDamage reports whether a chunkserver knows of corrupt blocks in a replica that it has yet to report.
func (cs *chunkserver) hidesDamage(id chunk.CopysetID) bool {
	return !cs.old && cs.scrub.suspect && cs.disks[id].rotten() && !cs.reportedDamage(cs.session, id)
}

// reportedDamage reports whether a replica has corrupt blocks, and the last heartbeat of a session names them.
func (cs *chunkserver) reportedDamage(s *fleet.Session, id chunk.CopysetID) bool {
	return s != nil && s.Sign.Unreadable != nil && fleet.DamageOf(s.Sign.Unreadable, id).Blocks == cs.disks[id].hashOfDamage()
}

// verify reads the replicas that the leader has asked for.
func (cs *chunkserver) verify(ids []chunk.CopysetID) {
	if cs.old || slices.Equal(ids, cs.verified) {
		return
	}
	cs.verified = slices.Clone(ids)
	cs.w.stir()
	if slices.ContainsFunc(ids, func(id chunk.CopysetID) bool { return cs.disks[id].rotten() }) {
		cs.alarm()
	}
}

// checkLastCopies checks the members that a decision removes, if all that stay in sync have reported their
// present damage.
func (l *leader) checkLastCopies(before, next chunk.Copyset) {
	var staying []*disk
	for _, m := range next.Members {
		if m.State != chunk.InSync {
			continue
		}
		cs := l.w.byID(m.Chunkserver)
		if cs == nil || !cs.reportedDamage(l.fleet.Sessions()[m.Chunkserver], next.ID) {
			return
		}
		staying = append(staying, cs.disks[next.ID])
	}
	for _, m := range before.Members {
		if cs := l.w.byID(m.Chunkserver); cs != nil && next.Member(m.Chunkserver) == nil && cs.disks[next.ID].canRepair(staying) {
			l.w.fail(retained, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
		}
	}
}

// canRepair reports whether d has an intact copy of a block that is corrupt on all the others.
func (d *disk) canRepair(others []*disk) bool {
	for _, l := range d.layers {
		for i, b := range l.blocks {
			needless := func(o *disk) bool { return !o.at(l.LayerID, i).damaged || o.at(l.LayerID, i).id != b.id }
			if b.data && !b.damaged && !slices.ContainsFunc(others, needless) {
				return true
			}
		}
	}
	return false
}

// A member of two dies, and a block of the other turns out to be corrupt. The dead member's replacement then
// lacks that block too, so the dead member must stay listed until it returns.
func TestLastCopyStaysListed(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginOn(2, 1, 3, 1)
		w.load(time.Minute, nil)
		w.still = true
		w.run(w.now+time.Minute, nil)
		for _, c := range w.clients {
			c.rest() // a write would replace the corrupt block
		}
		members := w.configs()[0].Members
		corrupt, dead := w.byID(members[0].Chunkserver), w.byID(members[1].Chunkserver)
		dead.die()
		for !corrupt.rotten() {
			w.rot(corrupt)
		}
		w.run(w.now+2*w.replaceAfter, nil)
		if config := w.configs()[0]; len(fleet.InSync(config)) != 2 || config.Member(dead.id) == nil {
			w.fail(retained, "copyset 0 is %s", shown(config))
		}
		w.recoverAll()
		if w.tally.Lost > 0 {
			w.fail(retained, "%d blocks are lost", w.tally.Lost)
		}
	})
}

// loseRecords makes one replica of a chunkserver incomplete, as it would be beside a member of version 0.3.0.
func (w *world) loseRecords(cs *chunkserver) {
	if id := w.rng.IntN(len(cs.disks)); cs.disks[id].last > 0 {
		w.logf("chunkserver %d loses index records of copyset %d", cs.id, id)
		cs.disks[id].incomplete = true
		w.tally.Incomplete++
		w.disturb()
	}
}

// incomplete returns the copysets whose replica has lost index records.
func (cs *chunkserver) incomplete() (ids []chunk.CopysetID) {
	for id, d := range cs.disks[:cs.w.reached] {
		if d.incomplete {
			ids = append(ids, chunk.CopysetID(id))
		}
	}
	return ids
}

// heardIncomplete reports whether a member's last heartbeat says that it has lost index records.
func (l *leader) heardIncomplete(config chunk.Copyset, m chunk.Member) bool {
	s := l.fleet.Sessions()[m.Chunkserver]
	return s != nil && slices.Contains(s.Sign.Incomplete, config.ID)
}

// awaitsRecords reports whether a copyset has an incomplete member, an intact one, and no other fault.
func (w *world) awaitsRecords(config chunk.Copyset) bool {
	incomplete := 0
	for _, m := range config.Members {
		cs := w.byID(m.Chunkserver)
		if m.State != chunk.InSync || cs == nil {
			return false
		}
		incomplete += count(cs.disks[config.ID].incomplete)
	}
	return incomplete > 0 && incomplete < len(config.Members)
}
