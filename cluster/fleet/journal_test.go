package fleet_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	unvouched promise = "a replica that has lost its journal is in sync again only after a resync or an accepted loss"
	scrubbed  promise = "a replica justifies no removal between the loss of its journal and the end of its scrub"
	detected  promise = "a chunkserver is told that it has lost writes if the leader has evidence, and only if it has lost some"
	unshared  promise = "two replicas share a journal device only if no other placement is as good, and doctor then reports that"
	together  promise = "drives behind a slow journal device are evicted together, and other drives are not slow beside a fast one"
)

// A recovery is what a store records after the loss of its journal.
type recovery struct {
	unlisted   bool // the leader has not listed its copysets yet
	unscrubbed []chunk.CopysetID
}

// journalDevice returns the name of the device on a chunkserver's machine that holds its journal, or "".
func (cs *chunkserver) journalDevice() string {
	w := cs.w
	if w.journalDevices == 0 || cs.plain {
		return ""
	}
	return fmt.Sprint("nvme", cs.index/w.machines%w.journalDevices)
}

// behindDeviceOf returns the chunkservers whose journals are on the same device as that of cs.
func (w *world) behindDeviceOf(cs *chunkserver) []*chunkserver {
	return slices.DeleteFunc(slices.Clone(w.chunkservers), func(o *chunkserver) bool {
		return o.left || o.host != cs.host || o.journalDevice() != cs.journalDevice()
	})
}

// chooseJournalDevices gives the machines of some random clusters one or two journal devices. Its own source leaves
// the other draws unchanged.
func (w *world) chooseJournalDevices() {
	if n := rand.New(rand.NewPCG(^w.seed, 1<<32)).IntN(8); n < 2 {
		w.journalDevices = 1 + n
	}
}

// troubleJournalDevice makes a journal device hang, slow down or fill up. A full one stops its stores.
func (w *world) troubleJournalDevice(cs *chunkserver, begin func(end func())) {
	drives := w.behindDeviceOf(cs)
	w.tally.JournalFaults++
	latency := []time.Duration{0, hanging, w.between(50*time.Millisecond, 10*time.Second)}[w.rng.IntN(3)]
	w.logf("journal device %s of machine %s takes %v, or is full if that is 0", cs.journalDevice(), cs.host, latency)
	for _, o := range drives {
		o.slow = latency
		if latency == 0 {
			o.die()
		}
	}
	begin(func() {
		w.logf("the journal device of chunkserver %d works again", cs.id)
		for _, o := range drives {
			o.slow = 0
			o.start()
		}
	})
}

// truncate is what a store does with a replica when it opens after the loss of its journal.
func (d *disk) truncate() {
	d.trusted = d.trust()
	d.commit, d.tail = d.last, nil
	d.tokens = maps.Clone(d.tokens)
	if d.tokens == nil {
		d.tokens = make(map[chunk.VolumeID]chunk.Token)
	}
	d.tokens[chunk.GapVolume] = (chunk.GapOf(d.tokens) | chunk.GapAtEnd).Token(d.tokens)
}

// recordLoss gives all replicas of a stopped chunkserver a gap.
func (cs *chunkserver) recordLoss() {
	cs.w.logf("chunkserver %d has lost its journal", cs.id)
	cs.w.tally.JournalsLost++
	cs.recovery = recovery{unlisted: true}
	for id, d := range cs.disks {
		if d.exists() {
			d.truncate()
		}
		if d.last > 0 {
			cs.recovery.unscrubbed = append(cs.recovery.unscrubbed, chunk.CopysetID(id))
		}
	}
}

// completeLoss gives a gap to the copysets that the leader has listed.
func (cs *chunkserver) completeLoss(listed *map[chunk.CopysetID]chunk.Epoch) {
	if !cs.recovery.unlisted {
		return
	}
	for id, epoch := range *listed {
		d := cs.disks[id]
		d.truncate()
		if epoch.RestoredSince(d.promised) {
			d.trusted = ancestry.Trust{}
		}
		d.promised = max(d.promised, epoch)
	}
	cs.recovery.unlisted = false
}

// handleLostWrites reports whether a chunkserver restarts, because the leader has told it that it lacks writes.
func (cs *chunkserver) handleLostWrites() bool {
	w := cs.w
	if !cs.forgot && !w.bereft {
		w.fail(detected, "chunkserver %d has never lost a write", cs.id)
	}
	// A random schedule has no operator who accepts a loss.
	if cs.journalDevice() == "" || w.forgetful && !w.canSpare(cs) {
		return false
	}
	cs.die()
	cs.recordLoss()
	w.after(time.Second, cs.start)
	return true
}

// canSpare reports whether each copyset has an in-sync member other than cs, and no other replica may lack writes.
func (w *world) canSpare(cs *chunkserver) bool {
	return w.doubtful == cs && !w.bereft && !slices.ContainsFunc(w.inUse(), func(config chunk.Copyset) bool {
		return !slices.ContainsFunc(fleet.InSync(config), func(m chunk.Member) bool { return m.Chunkserver != cs.id })
	})
}

// scrubLater ends the scrub of a replica some time after its gap has ended.
func (cs *chunkserver) scrubLater(id chunk.CopysetID) {
	w := cs.w
	cs.later(w.between(time.Second, time.Minute), func() {
		switch {
		case !slices.Contains(cs.recovery.unscrubbed, id):
		case w.scrubsHang || chunk.HasGap(cs.disks[id].tokens):
			cs.scrubLater(id)
		default:
			cs.recovery.unscrubbed = slices.DeleteFunc(slices.Clone(cs.recovery.unscrubbed), func(o chunk.CopysetID) bool { return o == id })
			w.stir()
		}
	})
}

func (cs *chunkserver) countGaps() (n int) {
	if cs.w.tally.JournalsLost == 0 {
		return 0
	}
	for _, d := range cs.disks {
		n += count(chunk.HasGap(d.tokens))
	}
	return n
}

// checkLostJournals checks a step against the chunkservers that the leader knows to have lost their journals.
func (l *leader) checkLostJournals(before, next chunk.Copyset) {
	w := l.w
	if w.tally.JournalsLost == 0 {
		return
	}
	usable := 0
	for _, m := range fleet.InSync(next) {
		cs, was := w.byID(m.Chunkserver), before.Member(m.Chunkserver)
		if cs == nil || !cs.up || cs.run != m.Incarnation {
			usable++
			continue
		}
		if chunk.HasGap(cs.disks[next.ID].tokens) && was != nil && *was != m {
			w.fail(unvouched, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
		}
		usable += count(!slices.Contains(cs.recovery.unscrubbed, next.ID) || l.fleet.Sessions()[cs.id] == nil)
	}
	removes := slices.ContainsFunc(before.Members, func(m chunk.Member) bool { return next.Member(m.Chunkserver) == nil })
	if removes && usable < min(len(fleet.InSync(next)), w.replicasOf(next)) {
		w.fail(scrubbed, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
	}
}

// beginWithJournals is beginWithLosses for machines that have some disks and journal devices each.
func (w *world) beginWithJournals(replicas, machines, disks, devices int) {
	w.journalDevices = devices
	w.beginOn(replicas, 8, machines, disks)
	for _, v := range w.volumes {
		v.ages++
	}
}

// loseJournals stops chunkservers, and starts them at the checkpoints that they have shelved.
func (w *world) loseJournals(chunkservers ...*chunkserver) {
	w.rollBack(chunkservers...)
	for _, cs := range chunkservers {
		cs.recordLoss()
		cs.start()
	}
}

// finds reports whether doctor has a finding of some severity whose text has a phrase.
func (w *world) finds(severity doctor.Severity, phrase string) bool {
	return slices.ContainsFunc(w.examine(), func(f doctor.Finding) bool { return f.Severity == severity && strings.Contains(f.What, phrase) })
}

// awaitRecovery waits until all replicas are resynced and scrubbed.
func (w *world) awaitRecovery() {
	w.calm()
	recovered := func() bool { return !w.finds(doctor.Note, "loss of its journal") }
	if !w.run(w.now+complete, recovered) {
		w.fail(whole, "doctor still finds %+v", w.examine())
	}
}

// One machine loses the journals of all its drives. They are resynced in place, and are not blamed for lost writes.
func TestJournalDeviceIsLost(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithJournals(2+int(w.seed%2), 3, 2, 1)
		drives := w.behindDeviceOf(w.chunkservers[0])
		w.shelveAndWrite(drives...)
		w.scrubsHang = true
		replaced, lost := w.tally.Replaced, w.tally.JournalsLost+len(drives)
		w.loseJournals(drives...)
		w.load(resumed, nil)
		if !w.good() || w.tally.Replaced > replaced || w.tally.JournalsLost != lost {
			w.fail(whole, "after %d losses the copysets are %v", w.tally.JournalsLost, w.configs())
		}
		if !w.finds(doctor.Note, "replicas to scrub") || w.leader.fleet.Presences(w.leader.time())[drives[0].id].Forgetful {
			w.fail(truthful, "doctor finds %+v", w.examine())
		}
		w.scrubsHang = false
		w.awaitRecovery()
	})
}

// A member loses its journal while it is current. The copyset must not continue from it when the primary fails too.
func TestJournalLostWhileCurrent(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginWithJournals(3, 3, 1, 1)
		down, lost, last := w.chunkservers[0], w.chunkservers[1], w.chunkservers[2]
		down.die()
		w.load(resumed, nil)
		w.shelveAndWrite(lost)
		lost.die()
		w.partTime = time.Minute // so that the mark lasts
		down.start()
		w.all(time.Minute, "mark a member as current", func(config chunk.Copyset) bool { return config.HasCurrent() })
		last.die()
		w.loseJournals(lost)
		w.checkWaits()
		w.partTime = 0
		last.start()
		w.awaitRecovery()
	})
}

// All replicas lose their journals. No position is recorded, and in half of the runs the checkpoints predate a copyset.
func TestJournalLostEverywhere(t *testing.T) {
	scenario(t, 6, func(w *world) {
		replicas := 1 + int(w.seed%3)
		w.beginWithJournals(replicas, 1, 3, 1)
		w.shelveAndWrite(w.chunkservers...)
		w.forgetPositions()
		unknown := w.seed >= 3
		for _, cs := range w.chunkservers {
			if unknown {
				cs.shelf[0] = new(disk)
			}
		}
		w.loseJournals(w.chunkservers...)
		w.checkWaits()
		if !w.finds(doctor.Problem, "journal records") {
			w.fail(told, "doctor finds %+v", w.examine())
		}
		if unknown {
			if w.acceptLossOf(w.chunkservers, false) == nil {
				w.fail(unreadable, "copyset 0 continues as %s", shown(w.configs()[0]))
			}
			if err := errors.Join(w.acceptLossOf(w.chunkservers, true), w.acceptLossLater()); err != nil {
				w.fail(helpful, "copyset 0 is not recreated, or the others do not continue: %v", err)
			}
			return
		}
		w.followAdvice()
		w.awaitRecovery()
	})
}

// acceptLossLater accepts the loss of the chunkservers that are still behind when the leader has learned of the last step.
func (w *world) acceptLossLater() error {
	w.run(w.now+resumed, nil)
	seen := w.leader.fleet.Presences(w.leader.time())
	return w.acceptLossOf(slices.DeleteFunc(slices.Clone(w.chunkservers), func(cs *chunkserver) bool { return len(seen[cs.id].Behind) == 0 }), false)
}

// forgetPositions deletes the recorded positions, as if all writes had been too recent for the leader.
func (w *world) forgetPositions() {
	w.depose(time.Second)
	log := w.log
	w.state.Undo()
	w.log = nil
	for _, c := range log {
		if _, positions := c.(fsm.RecordPositions); !positions {
			w.apply(c)
		}
	}
}

// A journal is rolled back, and its drive returns after it was taken out, or before. The recorded positions or the
// other members reveal that.
func TestJournalIsRolledBack(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginWithJournals(3, 3, 1, 1)
		cs := w.chunkservers[0]
		w.shelveAndWrite(cs)
		if w.seed == 2 {
			w.forgetPositions()
		}
		w.rollBack(cs)
		if w.seed == 0 {
			w.load(resumed, nil)
		}
		cs.start()
		w.load(resumed, nil)
		if w.tally.JournalsLost != 1 {
			w.fail(detected, "chunkserver %d has recorded %d losses", cs.id, w.tally.JournalsLost)
		}
		w.awaitRecovery()
	})
}

// A drive is drained while the only other replica is not scrubbed.
func TestJournalScrubDelaysRemoval(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginWithJournals(2, 3, 1, 1)
		lost, drained := w.chunkservers[0], w.chunkservers[1]
		w.shelveAndWrite(lost)
		w.scrubsHang = true
		w.loseJournals(lost)
		w.load(resumed, nil)
		w.drain(drained.id, true)
		w.depose(time.Second)
		w.load(time.Minute, nil)
		if _, inSync, _ := w.roles(drained); inSync == 0 {
			w.fail(scrubbed, "chunkserver %d has left: %v", drained.id, w.configs())
		}
		w.scrubsHang = false
		if !w.run(w.now+complete, func() bool { _, inSync, _ := w.roles(drained); return inSync == 0 }) {
			w.fail(whole, "chunkserver %d has not left: %v", drained.id, w.configs())
		}
	})
}

// The metadata is restored after a lost journal. With three replicas the other two have every write. With two, the
// drive has continued alone after its checkpoint, and nothing that is left shows that.
func TestJournalLostBeforeRestore(t *testing.T) {
	scenario(t, 4, func(w *world) {
		replicas, unknown := 2+int(w.seed%2), w.seed >= 2
		w.beginWithJournals(replicas, replicas, 1, 1)
		lost, other := w.chunkservers[0], w.chunkservers[1]
		w.shelveAndWrite(lost)
		if unknown {
			lost.shelf[0] = new(disk)
		}
		backup := slices.Clone(w.log)
		if replicas == 2 {
			other.die()
			w.load(resumed, nil)
		}
		w.rollBack(lost)
		lost.recordLoss()
		w.restoreTo(backup, nil, 0)
		lost.start()
		other.start()
		if replicas == 3 {
			w.awaitRecovery()
			return
		}
		w.checkWaits()
		if !w.advises(doctor.AcceptLoss, lost, "continuing loses the writes") {
			w.fail(told, "doctor finds %+v", w.examine())
		}
		if err := w.acceptLoss(lost, false); err != nil || w.configs()[0].Primary != other.id {
			w.fail(deliberate, "copyset 0 continues as %s: %v", shown(w.configs()[0]), err)
		}
	})
}

// countShared counts the copysets that have two members behind one journal device.
func (w *world) countShared() (n int) {
	for _, config := range w.configs() {
		devices := make(map[string]bool)
		for _, m := range config.Members {
			cs := w.byID(m.Chunkserver)
			devices[cs.host+cs.journalDevice()] = true
		}
		n += count(len(devices) < len(config.Members))
	}
	return n
}

// Three replicas on two machines need not share a journal device, once each machine has two.
func TestJournalDevicesAreSpread(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithJournals(3, 2, 4, 1+int(w.seed%2))
		if shared := w.journalDevices == 1; shared != w.finds(doctor.Note, "several replicas behind journal device nvme0") || !shared && w.tally.Replaced > 0 {
			w.fail(unshared, "after %d moves, doctor finds %+v", w.tally.Replaced, w.examine())
		}
		w.journalDevices = 2
		w.disturb()
		w.calm()
		if w.countShared() > 0 || w.finds(doctor.Note, "journal device") {
			w.fail(unshared, "the copysets are %v", w.configs())
		}
	})
}

// slowDevice gives all disks the baseline latency, and then makes one journal device slower.
func (w *world) slowDevice(latency time.Duration) (drives []*chunkserver) {
	for _, cs := range w.chunkservers {
		cs.slow = baseline
	}
	w.load(10*time.Second, nil)
	drives = w.behindDeviceOf(w.chunkservers[0])
	for _, cs := range drives {
		cs.slow = latency
	}
	return drives
}

// All drives behind a slow or hung device leave the in-sync sets, even if they are most of their class.
func TestJournalDeviceIsSlow(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginWithJournals(3, 3, 2, 1)
		if w.seed >= 2 {
			for _, cs := range w.chunkservers[4:] { // only one drive remains on each other machine
				w.drain(cs.id, true)
			}
			for range 2 {
				w.newChunkserver(0).start()
			}
			w.load(time.Minute, nil)
		}
		drives := w.slowDevice([]time.Duration{tenfold, hanging}[w.seed%2])
		inSync := func(cs *chunkserver) bool { _, n, _ := w.roles(cs); return n > 0 }
		if !w.load(time.Minute, func() bool { return !slices.ContainsFunc(drives, inSync) }) {
			w.fail(together, "some drives of machine %s are still in sync: %v", drives[0].host, w.configs())
		}
	})
}

// A pool moves to a class whose drives all lag, except for one. Its copyset does not keep trying one lagging drive after
// another, and still gets a replica on the healthy drive.
func TestMovesPauseBehindSlowJournalDevice(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.journalDevices = 1
		w.beginOn(3, 1, 3, 1)
		for range 12 {
			cs := w.newChunkserver(0)
			cs.class, cs.slow = otherClass, sluggish
			cs.start()
		}
		healthy := w.newChunkserver(0)
		healthy.class, healthy.plain = otherClass, true
		healthy.start()
		w.load(10*time.Second, nil)

		w.must(fsm.SetPool{Name: fsm.DefaultPool, Class: otherClass, Confirm: true})
		w.load(steady, nil) // the leader's commits check the number of configurations

		hasMoved := func() bool { _, inSync, _ := w.roles(healthy); return inSync > 0 }
		if !w.load(2*time.Hour, hasMoved) {
			w.fail(calm, "the healthy chunkserver %d has no replica: %v", healthy.id, w.configs())
		}
	})
}

// The last machine without a journal device is ten times slower than the others, and is healthy. It is slow once it
// takes longer than any hard disk should.
func TestJournalDeviceMakesNoOtherDriveSlow(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginWithJournals(3, 3, 1, 1)
		cs := w.chunkservers[0]
		cs.plain, cs.slow = true, 20*time.Millisecond
		if w.load(time.Minute, func() bool { return w.demoted(cs.id) }) {
			w.fail(together, "chunkserver %d is demoted", cs.id)
		}
		cs.slow = tenfold
		if !w.load(time.Minute, func() bool { return w.demoted(cs.id) }) {
			w.fail(demoted, "chunkserver %d is not demoted", cs.id)
		}
	})
}
