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
	"github.com/localsnap/localsnap/fsm"
)

const (
	retained promise = "no replica is removed that has the last copy of a block which the others report as unreadable"
	released promise = "a replica that is due to leave does so if it has no last copy, or an operator has waived that"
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
			report.Copysets = append(report.Copysets, wire.DamagedCopyset{Copyset: chunk.CopysetID(id), Blocks: d.hashOfDamage(), Retained: cs.retained})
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
	return cs.scrub.suspect && cs.disks[id].rotten() && !cs.reportedDamage(cs.session, id)
}

// reportedDamage reports whether a replica has corrupt blocks, and the last heartbeat of a session names them.
func (cs *chunkserver) reportedDamage(s *fleet.Session, id chunk.CopysetID) bool {
	return s != nil && s.Sign.Unreadable != nil && fleet.DamageOf(s.Sign.Unreadable, id).Blocks == cs.disks[id].hashOfDamage()
}

// verify reads the replicas that the leader has asked for.
func (cs *chunkserver) verify(ids []chunk.CopysetID) {
	if slices.Equal(ids, cs.verified) {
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
		if cs := l.w.byID(m.Chunkserver); cs != nil && !cs.waived && next.Member(m.Chunkserver) == nil && cs.disks[next.ID].canRepair(staying) {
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

// beginWithLastCopy stages a copyset of two replicas. One member dies, and a block of the other turns out to be
// corrupt. The dead member's replacement then lacks that block too.
func (w *world) beginWithLastCopy(machines int) (corrupt, dead *chunkserver) {
	w.beginOn(2, 1, machines, 1)
	w.load(time.Minute, nil)
	w.still = true
	w.run(w.now+time.Minute, nil)
	for _, c := range w.clients {
		c.rest() // a write would replace the corrupt block
	}
	members := w.configs()[0].Members
	corrupt, dead = w.byID(members[0].Chunkserver), w.byID(members[1].Chunkserver)
	dead.die()
	for !corrupt.rotten() {
		w.rot(corrupt)
	}
	w.run(w.now+w.replaceAfter, nil)
	w.expectKept(dead, "it has the only intact copy")
	return corrupt, dead
}

// expectKept checks that copyset 0 does not remove a member, although it has two others in sync, and that the
// leader names that member to the operator.
func (w *world) expectKept(cs *chunkserver, why string) {
	w.run(w.now+w.replaceAfter, nil)
	config := w.configs()[0]
	others := slices.DeleteFunc(fleet.InSync(config), func(m chunk.Member) bool { return m.Chunkserver == cs.id })
	if len(others) != 2 || config.Member(cs.id) == nil {
		w.fail(retained, "chunkserver %d must stay, because %s, but copyset 0 is %s", cs.id, why, shown(config))
	}
	named := w.leader.fleet.LastCopies()
	if !slices.ContainsFunc(named, func(c fleet.LastCopy) bool { return c.Chunkserver == cs.id && c.Kept }) {
		w.fail(told, "chunkserver %d stays, and the last copies are %+v", cs.id, named)
	}
}

// expectReleased checks that copyset 0 removes a member.
func (w *world) expectReleased(cs *chunkserver) {
	cs.waived = true
	w.run(w.now+w.replaceAfter, nil)
	if w.configs()[0].Member(cs.id) != nil {
		w.fail(released, "chunkserver %d must leave, but copyset 0 is %s", cs.id, shown(w.configs()[0]))
	}
}

// waive is the coordinator's discardLastCopies for a chunkserver, or for the whole pool if id is 0.
func (w *world) waive(id chunk.ChunkserverID) {
	match := func(config chunk.Copyset) bool { return id == 0 || config.Member(id) != nil }
	w.leader.learn()
	w.must(fsm.DiscardLastCopies{Chunkserver: id, Waivers: w.leader.fleet.Waivers(id, match)})
	w.disturb()
}

// spoilAnother corrupts one more block on all in-sync members of copyset 0, and waits until they have found it.
func (w *world) spoilAnother() {
	members := fleet.InSync(w.configs()[0])
	for _, l := range w.byID(members[0].Chunkserver).disks[0].layers {
		i := slices.IndexFunc(l.blocks[:], func(b block) bool { return b.data && !b.damaged })
		if i < 0 {
			continue
		}
		for _, m := range members {
			d := w.byID(m.Chunkserver).disks[0]
			at, _ := d.find(l.LayerID)
			d.layers[at].blocks[i].damaged = true
		}
		w.disturb()
		w.run(w.now+time.Minute, nil)
		return
	}
	w.fail(retained, "the scenario needs a second block")
}

// The dead member stays listed until it returns, and then repairs the others.
func TestLastCopyStaysListed(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginWithLastCopy(3)
		w.recoverAll()
		if w.tally.Lost > 0 {
			w.fail(retained, "%d blocks are lost", w.tally.Lost)
		}
	})
}

// A waiver for a chunkserver covers only that one, only while it drains, and only the damage of that time.
func TestWaiverForChunkserver(t *testing.T) {
	scenario(t, 2, func(w *world) {
		_, dead := w.beginWithLastCopy(4)
		w.drain(dead.id, true)
		for _, other := range w.chunkservers {
			if other != dead {
				w.waive(other.id)
			}
		}
		w.expectKept(dead, "the waivers are for other chunkservers")
		w.drain(dead.id, false)
		w.waive(dead.id)
		w.expectKept(dead, "it does not drain")
		w.spoilAnother()
		w.drain(dead.id, true)
		w.expectKept(dead, "the waiver is for other damage")
		w.waive(dead.id)
		w.expectReleased(dead)
	})
}

// A waiver for a pool covers its surplus members, and ends when another member joins.
func TestWaiverForPool(t *testing.T) {
	scenario(t, 2, func(w *world) {
		corrupt, dead := w.beginWithLastCopy(4)
		w.waive(0)
		w.waive(0)
		if waivers := w.state.State().Waivers(); len(waivers) != 1 {
			w.fail(released, "a repeated command has left the waivers %+v", waivers)
		}
		w.expectReleased(dead)
		corrupt.retained = 1
		w.drain(corrupt.id, true)
		w.expectKept(corrupt, "it retains an older version, and the waiver does not cover a move")
	})
}

// A waiver for a chunkserver leaves the pool's waiver in force.
func TestWaiverKeepsEarlierOne(t *testing.T) {
	scenario(t, 2, func(w *world) {
		_, dead := w.beginWithLastCopy(4)
		w.waive(0)
		w.waive(dead.id) // it covers nothing, because that chunkserver does not drain
		w.expectReleased(dead)
	})
}

// A corrupt replica that retains nothing has no more than its replacement, and needs no waiver.
func TestLastCopyOfNothingLeaves(t *testing.T) {
	scenario(t, 2, func(w *world) {
		corrupt, dead := w.beginWithLastCopy(4)
		w.waive(0)
		w.expectReleased(dead)
		w.drain(corrupt.id, true)
		w.expectReleased(corrupt)
	})
}

// A member that stays only for its last copy does not keep the copyset from replacing another one.
func TestLastCopyBesideSecondFailure(t *testing.T) {
	scenario(t, 2, func(w *world) {
		corrupt, dead := w.beginWithLastCopy(4)
		corrupt.die()
		w.run(w.now+2*w.replaceAfter, nil)
		w.expectKept(dead, "it has the only intact copy")
		w.recoverAll()
	})
}

// The corrupt blocks of a member that is out are no loss, because the members in sync have all data.
func TestLastCopyIgnoresOutMember(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithMargin()
		out := w.chunkservers[w.seed]
		out.fillTo(w.margin / 2)
		w.load(time.Minute, func() bool { return !hasThree(w.configs()[0]) })
		reported := func() bool { return out.reportedDamage(out.session, 0) && out.disks[0].rotten() }
		for try := 0; !reported(); try++ {
			if try == 50 {
				w.fail(known, "chunkserver %d reports no damage", out.id)
			}
			w.rot(out)
			out.alarm()
			w.disturb()
			w.run(w.now+5*time.Second, reported)
		}
		if damaged := w.leader.fleet.Damaged(); len(damaged) > 0 {
			w.fail(truthful, "only chunkserver %d is corrupt, and copyset %d counts as damaged: %s", out.id, damaged[0].ID, shown(damaged[0]))
		}
	})
}
