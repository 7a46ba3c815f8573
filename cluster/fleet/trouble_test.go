package fleet_test

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// troubles is how many there are at most.
const troubles = 12

// kinds is how many lots there are to draw a trouble from.
const kinds = 24

// trouble has things go wrong for some minutes.
func (w *world) trouble() {
	// Data is lost if a disk drops writes while the other replicas are permanently down.
	// So there are schedules of either kind.
	forgetful := w.rng.IntN(2) == 0 && !w.sparse
	w.forgetful = forgetful
	w.chooseJournalDevices()
	longest := 3 * w.replaceAfter
	if forgetful {
		longest = w.replaceAfter / 4
	}
	if w.rng.IntN(2) == 0 {
		w.plagues = []int{w.rng.IntN(kinds), w.rng.IntN(kinds)}
	}
	open := 0 // troubles that have yet to end
	begin := func(end func()) {
		open++
		w.disturb()
		w.after(w.between(100*time.Millisecond, longest), func() {
			open--
			w.disturb()
			end()
		})
	}
	pace := w.between(time.Second, 20*time.Second)
	for i := range 2 + w.rng.IntN(troubles-1) {
		noise, dice := w.rng, rand.New(rand.NewPCG(w.seed, uint64(i+1)))
		w.rng = dice
		pause := w.between(0, 2*pace)
		w.rng = noise
		w.run(w.now+pause, nil)
		w.watch()
		w.rng = dice
		if cs := w.some(); cs.shelf == nil {
			cs.shelve()
		}
		switch {
		case w.spared[i]:
		case forgetful && w.rng.IntN(3) == 0:
			w.swapDisk()
		case open < 4 && rand.New(rand.NewPCG(^w.seed, uint64(i))).IntN(kinds) == 0: // its own source leaves the other draws unchanged
			w.duplicate(w.some(), begin)
		case w.pooled && rand.New(rand.NewPCG(^w.seed, uint64(i+2*troubles))).IntN(3) == 0:
			w.changePools()
		case w.sparse && !w.pooled && rand.New(rand.NewPCG(^w.seed, uint64(i+troubles))).IntN(6) == 0:
			w.recount()
		case open < 4:
			w.happen(begin)
		}
		w.rng = rand.New(rand.NewPCG(^w.seed, uint64(i+3*troubles)))
		switch kind := w.rng.IntN(kinds); { // a second, mild trouble
		case w.spared[i]:
		case kind == 0:
			w.isolate(w.some().host, begin)
		case kind <= 3 && w.margin > 0:
			for range kind {
				w.approachMargin(w.some(), begin)
			}
		case kind >= kinds-3 && w.journalDevices > 0 && open < 4:
			w.troubleJournalDevice(w.some(), begin)
		}
		w.rng = noise
	}
	over := func() bool { return open == 0 && w.recovering == 0 }
	for began := w.now; !over(); {
		if w.now-began > longest+2*helped {
			w.fail(helpful, "%v after the last trouble has begun, people still see to a restore or to a chunkserver that is refused", w.now-began)
		}
		w.run(w.now+resumed, over)
		w.watch()
	}
	w.leaderless(0)
	for _, cs := range w.chunkservers {
		cs.start()
		w.drain(cs.id, false)
	}
	w.restock()
	w.after(complete/2, w.liftLimitForChurn)
	if w.pooled {
		w.after(resumed, w.acceptNarrowClasses)      // once the chunkservers have registered
		w.after(complete/2, w.acceptNarrowClasses)   // a copyset may have spread to another zone since
		w.after(complete*3/4, w.acceptNarrowClasses) // or after the longest backoff
	}
	unsure := func(cs *chunkserver) bool { return !cs.left && (cs.session == nil && cs.refused == nil || cs.pleading) }
	if w.strange && !w.run(w.now+complete, func() bool { return !slices.ContainsFunc(w.chunkservers, unsure) }) {
		cs := w.chunkservers[slices.IndexFunc(w.chunkservers, unsure)]
		w.fail(known, "after %v a chunkserver at %s is neither taken in nor refused permanently", complete, cs.address)
	}
}

// liftLimitForChurn ends the rebuild limit if a tenant replaces a volume's data every second. A limit below that
// rate of change prolongs a resync for minutes.
func (w *world) liftLimitForChurn() {
	if slices.ContainsFunc(w.volumes, (*volume).churns) {
		w.partTime = 0
	}
}

// leaderless has a new leader begin if there is none.
func (w *world) leaderless(after time.Duration) {
	w.after(after, func() {
		if w.leader == nil {
			w.elect()
		}
	})
}

// some returns a chunkserver that has not left.
func (w *world) some() *chunkserver {
	for {
		if cs := w.chunkservers[w.rng.IntN(len(w.chunkservers))]; !cs.left {
			return cs
		}
	}
}

// happen has one thing go wrong, and begin plan when it ends.
func (w *world) happen(begin func(end func())) {
	w.examine()
	if w.rng.IntN(8) == 0 {
		w.visit()
		return
	}
	cs := w.some()
	kind := w.rng.IntN(kinds)
	if len(w.plagues) > 0 && w.rng.IntN(3) > 0 {
		kind = w.plagues[w.rng.IntN(len(w.plagues))]
	}
	switch kind {
	case 0, 1:
		w.logf("chunkserver %d dies", cs.id)
		cs.die()
		begin(func() { w.logf("chunkserver %d starts", cs.id); cs.start() })
	case 2:
		w.logf("machine %s dies", cs.host)
		w.restart(begin, func(o *chunkserver) bool { return o.host == cs.host })
	case 3:
		if w.rng.IntN(3) == 0 {
			w.logf("all machines die")
			w.restart(begin, func(*chunkserver) bool { return true })
			w.depose(w.between(100*time.Millisecond, 4*time.Second))
		}
	case 4:
		long := w.between(100*time.Millisecond, 20*time.Second)
		w.logf("chunkserver %d is paused for %v", cs.id, long)
		w.halt(&cs.frozen, long)
		begin(func() { cs.frozen = min(cs.frozen, w.now) })
	case 5:
		w.depose(w.between(100*time.Millisecond, 4*time.Second))
		w.disturb()
	case 6:
		if w.leader != nil {
			long := w.between(100*time.Millisecond, 5*time.Second)
			w.logf("the leader is paused for %v", long)
			w.halt(&w.leader.frozen, long)
			w.disturb()
		}
	case 7:
		w.part(cs, begin)
	case 8, 22, 23:
		cs.alien = max(0, cs.space-w.rng.IntN(blocks*w.copysets+1))
		if w.rng.IntN(2) == 0 { // just about
			cs.alien = max(0, cs.space+w.orphaned-cs.used()-w.rng.IntN(3))
		}
		cs.littered = w.rng.IntN(4) == 0
		w.logf("the disk of chunkserver %d fills up: %d blocks are free", cs.id, cs.free())
		begin(func() { w.logf("the disk of chunkserver %d has room again", cs.id); cs.alien = 0 })
	case 9:
		cs.slow = w.between(50*time.Millisecond, 10*time.Second)
		if w.rng.IntN(5) == 0 {
			cs.slow = hanging
		}
		w.logf("the disk of chunkserver %d takes %v", cs.id, cs.slow)
		begin(func() { w.logf("the disk of chunkserver %d is fast again", cs.id); cs.slow = 0 })
	case 10, 11:
		w.drain(cs.id, true)
		id := cs.id
		begin(func() { w.drain(id, false) })
	case 12:
		w.restore()
	case 13:
		if len(w.chunkservers) < maxChunkservers {
			cs := w.newChunkserver(w.rng.IntN(w.machines + 1))
			w.logf("a chunkserver joins on machine %s", cs.host)
			w.tally.Added++
			w.disturb()
			if w.rng.IntN(4) == 0 {
				w.logf("its disk is of another cluster")
				cs.directory, w.strange = w.foreign(), true
			}
			cs.start()
		}
	case 14:
		w.move(cs)
	case 15:
		w.remove(cs)
	case 16, 17:
		w.exchange(cs, w.some())
	case 18, 19:
		w.rot(cs)
	case 20:
		w.intrude(cs, begin)
	case 21:
		if w.rng.IntN(2) == 0 {
			w.expire(cs, begin)
			break
		}
		cs.rename(true)
		begin(func() { cs.rename(false) })
	}
}

// halt pauses a process for a while. Resuming counts as a disturbance too.
func (w *world) halt(frozen *time.Duration, long time.Duration) {
	*frozen = w.now + long
	w.thawed = max(w.thawed, *frozen)
	w.after(long, w.disturb)
}

// move has a chunkserver go on at another address, and maybe on another machine.
func (w *world) move(cs *chunkserver) {
	if cs.guest != nil {
		return
	}
	cs.die()
	cs.moves++
	cs.listen()
	if w.rng.IntN(2) == 0 {
		other := w.some()
		cs.host, cs.zone = other.host, other.zone
	}
	w.logf("chunkserver %d moves to %s on machine %s", cs.id, cs.address, cs.host)
	w.tally.Moved++
	w.disturb()
	w.after(w.between(time.Millisecond, 5*time.Second), cs.start)
}

// rename restarts a chunkserver, with a wrong name of its machine or the right one.
func (cs *chunkserver) rename(wrongly bool) {
	cs.w.logf("chunkserver %d calls its machine by another name than the others: %v", cs.id, wrongly)
	cs.die()
	cs.misnamed = wrongly
	cs.start()
}

// exchange has two machines get each other's disks, with all that makes a chunkserver what it is.
func (w *world) exchange(a, b *chunkserver) {
	if a == b || a.class != b.class || a.leaving || b.leaving || a == w.doubtful || b == w.doubtful {
		return
	}
	w.logf("chunkservers %d and %d get each other's disks", a.id, b.id)
	w.tally.Exchanged++
	for _, cs := range []*chunkserver{a, b} {
		cs.die()
		w.after(w.between(time.Millisecond, 5*time.Second), cs.start)
	}
	a.directory, b.directory = b.directory, a.directory
	w.disturb()
}

// remove has an operator take a chunkserver out of the cluster when it is left by all
// copies, if enough others remain.
func (w *world) remove(cs *chunkserver) {
	if w.staying(cs.class) <= 4 || cs.id == 0 || cs.leaving {
		return
	}
	cs.leaving = true
	var leave func()
	leave = func() {
		if w.staying(cs.class) < 3 { // another operator has removed others
			cs.leaving = false
			w.drain(cs.id, false)
			return
		}
		w.drain(cs.id, true) // what was restored may not know it
		if slices.ContainsFunc(w.inUse(), func(c chunk.Copyset) bool { return len(c.Members) == 0 || c.Member(cs.id) != nil }) {
			w.after(10*time.Second, leave)
			return
		}
		cs.die()
		cs.left = true
		w.disturb()
		w.tally.Removed++
		_, err := w.apply(fsm.RemoveChunkserver{Chunkserver: cs.id})
		w.logf("chunkserver %d is removed: %v", cs.id, err)
		cs.id = 0
	}
	leave()
}

// staying counts the chunkservers of a class that are not being removed.
func (w *world) staying(class string) (n int) {
	for _, cs := range w.chunkservers {
		if cs.id != 0 && !cs.left && !cs.leaving && cs.class == class {
			n++
		}
	}
	return n
}

// drain is an operator who wants a chunkserver to be left, or no longer.
func (w *world) drain(id chunk.ChunkserverID, draining bool) {
	known, err := w.state.State().Chunkserver(id)
	if cs := w.byID(id); err != nil || known.Draining == draining || !draining && cs != nil && cs.leaving {
		return
	}
	w.logf("chunkserver %d is to be left: %v", id, draining)
	if _, err := w.apply(fsm.DrainChunkserver{Chunkserver: id, Draining: draining}); err != nil {
		w.fail(accepted, "drain chunkserver %d: %v", id, err)
	}
}

// restart has some chunkservers die at once, and start one after the other.
func (w *world) restart(begin func(end func()), which func(*chunkserver) bool) {
	for _, cs := range w.chunkservers {
		if which(cs) {
			cs.die()
			cs.dark = true
			begin(func() { w.logf("chunkserver %d starts", cs.id); cs.start() })
		}
	}
}

// depose ends a leader. The next one takes a while.
func (w *world) depose(while time.Duration) {
	if w.leader == nil {
		return
	}
	w.logf("the leader is gone")
	w.leader = nil
	for _, cs := range w.chunkservers {
		if s := cs.session; s != nil {
			cs.later(w.between(time.Millisecond, time.Second), func() {
				if cs.session == s {
					cs.session, cs.leader = nil, nil
					cs.seek(20 * time.Millisecond)
				}
			})
		}
	}
	w.leaderless(while)
}

// part cuts a chunkserver off from some others, in one direction or both.
func (w *world) part(cs *chunkserver, begin func(end func())) {
	var cut []way
	both, all := w.rng.IntN(2) == 0, w.rng.IntN(2) == 0
	other := w.rng.IntN(len(w.chunkservers)+1) - 1
	for i := theLeader; i < len(w.chunkservers); i++ {
		if i != cs.index && (i == other || all && w.rng.IntN(4) > 0) {
			cut = append(cut, way{cs.index, i})
			if both {
				cut = append(cut, way{i, cs.index})
			}
		}
	}
	w.sever(cs, cut, begin)
}

// expire has the certificate of a chunkserver end, so that all its connections fail.
func (w *world) expire(cs *chunkserver, begin func(end func())) {
	w.logf("the certificate of chunkserver %d ends", cs.id)
	cs.expired = true
	var cut []way
	for i := theLeader; i < len(w.chunkservers); i++ {
		cut = append(cut, way{cs.index, i}, way{i, cs.index})
	}
	w.sever(cs, cut, func(end func()) { begin(func() { cs.expired = false; end() }) })
}

// sever has some ways to and from a chunkserver carry nothing for a while.
func (w *world) sever(cs *chunkserver, cut []way, begin func(end func())) {
	w.logf("chunkserver %d is cut off: %v", cs.id, cut)
	for _, c := range cut {
		w.cuts[c]++
	}
	begin(func() {
		w.logf("chunkserver %d is cut off no more: %v", cs.id, cut)
		for _, c := range cut {
			w.cuts[c]--
			if w.cuts[c] == 0 {
				delete(w.cuts, c)
			}
		}
		for _, o := range w.chunkservers { // what was on connections may be lost
			if o.up && cs.up && o != cs && w.rng.IntN(2) == 0 {
				o.hangUpOn(cs)
				cs.hangUpOn(o)
			}
		}
	})
}

// swapDisk has a directory become what it once was, or a new one, while all others who know
// more are to stay. From time to time it remembers what it is.
func (w *world) swapDisk() {
	if cs := w.doubtful; cs != nil {
		if w.cured(cs) {
			w.doubtful = nil
		}
		return
	}
	cs := w.some()
	if cs.shelf == nil || w.rng.IntN(2) == 0 {
		cs.shelve()
		return
	}
	for _, config := range w.configs() {
		if len(config.Members) == 0 {
			return // it is looked for who has everything
		}
		if m := config.Member(cs.id); m != nil && m.State == chunk.InSync && !slices.ContainsFunc(config.Members, func(o chunk.Member) bool {
			return o.State == chunk.InSync && o.Chunkserver != cs.id
		}) {
			return // no other member is in sync
		}
	}
	w.doubtful = cs
	emptied := w.rng.IntN(2) == 0
	cs.forget(emptied)
	if !emptied && w.journalDevices > 0 && w.rng.IntN(2) == 0 && w.canSpare(cs) { // the shelf was its checkpoint
		cs.recordLoss()
	}
}

// cured reports whether all copysets have all their copies again, and a chunkserver what was
// answered.
func (w *world) cured(cs *chunkserver) bool {
	if !w.good() {
		return false
	}
	for _, c := range w.clients {
		if w.configs()[c.copyset].Member(cs.id) != nil && c.shownBy(cs.disks[c.copyset]).id < c.certain {
			return false
		}
	}
	return true
}
