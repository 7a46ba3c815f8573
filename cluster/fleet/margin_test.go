package fleet_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
)

// Simulated disks report their margins, so the planner and the resyncs decide as they do in a real cluster. The disks
// do not limit a volume's growth in the margin. Package margin tests that.

const (
	leavesMargin promise = "a member in its margin is taken out if two members on two machines are outside theirs"
	keepsMargin  promise = "no member is taken out only for its margin unless two others are outside theirs"
	entersMargin promise = "a resync may use the margin if the copyset needs that member"
)

// chooseMargin gives the disks a margin in half of the schedules.
func (w *world) chooseMargin() {
	dice := rand.New(rand.NewPCG(w.seed, 1<<60))
	if dice.IntN(2) == 0 {
		w.margin = 2 + dice.IntN(2*blocks)
	}
}

func (cs *chunkserver) inMargin() bool { return cs.free() < cs.w.margin }

// fillTo puts other files on the disk until at most a number of blocks is free.
func (cs *chunkserver) fillTo(free int) {
	cs.alien += max(0, cs.spare()-free)
	cs.w.disturb()
}

// approachMargin fills a disk for a while, until it is in its margin or just outside.
func (w *world) approachMargin(cs *chunkserver, begin func(end func())) {
	cs.fillTo(1 + w.rng.IntN(w.margin+blocks))
	w.logf("the disk of chunkserver %d has %d free blocks, and its margin is %d", cs.id, cs.free(), w.margin)
	begin(func() {
		w.logf("the disk of chunkserver %d has room again", cs.id)
		cs.alien = 0
	})
}

// lacksSpace reports whether a heartbeat says that a replica does not fit outside the margin.
func lacksSpace(sign wire.Heartbeat, id chunk.CopysetID) bool {
	return sign.Full || sign.Free < sign.Margin || slices.Contains(sign.Crowded, id) || slices.Contains(sign.NeedMargin, id)
}

// checkLeavesMargin checks that a member does not stay in sync in its margin while the copyset can do without it.
func (w *world) checkLeavesMargin(config chunk.Copyset) {
	w.lasts(resumed, func() bool {
		inSync := fleet.InSync(config)
		var outside []chunk.Member
		for _, m := range inSync {
			cs := w.byID(m.Chunkserver)
			if cs == nil || !w.sound(cs) || w.lagged[cs.id] {
				return false
			}
			if !cs.inMargin() && !cs.full() {
				outside = append(outside, m)
			}
		}
		return len(outside) < len(inSync) && w.machinesOf(outside) >= 2 && w.configs()[config.ID].Epoch == config.Epoch
	}, func() {
		w.fail(leavesMargin, "copyset %d has been %s for %v", config.ID, shown(config), resumed)
	})
}

// checkKeepsMargin checks a decision that takes out a member whose only fault is that it is in its margin.
func (l *leader) checkKeepsMargin(before, next chunk.Copyset) {
	w := l.w
	if w.margin == 0 || len(fleet.InSync(next)) >= len(fleet.InSync(before)) {
		return
	}
	seen := l.fleet.Presences(l.time())
	left, outside := 0, 0
	for _, m := range fleet.InSync(before) {
		p, after := seen[m.Chunkserver], next.Member(m.Chunkserver)
		if !p.Present || p.Full || len(p.Unreachable) > 0 || w.forgot(m.Chunkserver) || w.lagged[m.Chunkserver] {
			return
		}
		takenOut := after != nil && after.State == chunk.Out
		slow := p.Latency > 0 // that is a second reason to take out this member, but not another one
		left += count(takenOut && p.Sign.Free < p.Sign.Margin && !slow)
	}
	for _, m := range fleet.InSync(next) {
		p := seen[m.Chunkserver]
		outside += count(p.Present && p.Sign.Free >= p.Sign.Margin)
	}
	if left > 0 && outside < 2 {
		w.fail(keepsMargin, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
	}
	w.tally.Marginal += left
}

// beginWithMargin starts three machines with one drive each. A margin can hold all that the clients write.
func (w *world) beginWithMargin() {
	const copysets = 2
	w.margin = 4 * blocks * copysets
	w.beginOn(3, copysets, 3, 1)
	w.load(time.Minute, nil)
}

func hasThree(config chunk.Copyset) bool { return len(fleet.InSync(config)) == 3 }

// One drive enters its margin, and is taken out. When a second one follows, the copysets need all three.
func TestMarginOfOneDriveAndThenTwo(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginWithMargin()
		first, second := w.chunkservers[w.seed], w.chunkservers[(w.seed+1)%3]
		first.fillTo(w.margin / 2)
		w.load(time.Minute, nil)
		if _, _, out := w.roles(first); out != w.copysets {
			w.fail(leavesMargin, "chunkserver %d is out in %d of %d copysets", first.id, out, w.copysets)
		}
		second.fillTo(w.margin / 2)
		if !w.load(time.Minute, func() bool { return hasThree(w.configs()[0]) && hasThree(w.configs()[1]) }) {
			w.fail(entersMargin, "the copysets are %s and %s", shown(w.configs()[0]), shown(w.configs()[1]))
		}
		first.alien, second.alien = 0, 0
		w.calm()
	})
}

// Drives of the same size enter their margins within a second, and leave them within ten. No replica is taken out,
// and doctor reports the pool instead of each drive.
func TestMarginOfAllDrives(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginWithMargin()
		epochs := w.tally.Epochs
		for _, cs := range w.chunkservers {
			cs.fillTo(w.margin / 2)
			w.run(w.now+400*time.Millisecond, nil)
		}
		w.load(time.Minute, nil)
		w.pooled = true // so that doctor gets the pools
		found := slices.DeleteFunc(w.examine(), func(f doctor.Finding) bool { return !strings.Contains(f.What, "full") })
		w.pooled = false
		if len(found) != 1 || !strings.Contains(found[0].What, "pool default is full") {
			w.fail(told, "all drives are in their margins, and doctor finds %+v", found)
		}
		for _, cs := range w.chunkservers {
			cs.alien = 0
			w.load(5*time.Second, nil)
		}
		w.load(time.Minute, nil)
		if w.tally.Epochs > epochs {
			w.fail(calm, "the copysets got %d configurations", w.tally.Epochs-epochs)
		}
	})
}

// Doctor warns of a drive before that reaches its margin.
func TestDoctorFindsNearlyFullDrive(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.margin = 1
		w.beginOn(3, 16, 3, 1)
		w.load(time.Minute, nil)
		w.still = true
		w.run(w.now+resumed, nil)
		w.chunkservers[0].fillTo(2)
		w.run(w.now+resumed, nil)
		w.checkFinds("has only 512.0 MiB free")
	})
}

// However often a drive has run full, its resync begins soon after plenty of space has returned. Until then, doctor
// names the delay.
func TestMarginAgainAndAgain(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginWithMargin()
		cs := w.chunkservers[w.seed]
		out := func() int {
			_, _, n := w.roles(cs)
			return n
		}
		for round := range 6 {
			cs.fillTo(w.margin / 2)
			if !w.load(time.Minute, func() bool { return out() == w.copysets }) {
				w.fail(leavesMargin, "round %d: chunkserver %d is out in %d copysets", round, cs.id, out())
			}
			cs.alien = 0
			w.load(3*time.Second, nil)
			explains := func(f doctor.Finding) bool { return strings.Contains(f.Why, "has lately run out of space") }
			if found := w.examine(); round > 0 && !slices.ContainsFunc(found, explains) {
				w.fail(told, "round %d: doctor finds %+v", round, found)
			}
			if !w.load(27*time.Second, func() bool { return out() == 0 }) {
				w.fail(entersMargin, "round %d: 30 s after space has returned, %d replicas are out", round, out())
			}
			w.load(time.Minute, nil)
		}
	})
}
